//! Connector for S3-compatible object stores. Covers every version and incomplete upload of a data
//! subject's objects.
//!
//! Only objects that a listing has shown to belong to the data subject are deleted. The connector
//! never bypasses Object Lock.

mod connection;
mod copies;
mod ending;
mod erasing;
mod exporting;
mod locks;
mod names;
mod reading;
mod rules;
mod settings;
mod walking;

use std::path::{Path, PathBuf};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use self::connection::{Kept, open};
use self::copies::Copied;
use self::ending::Known;
use self::erasing::{Erased, erase};
use self::exporting::{Exported, export};
use self::names::{Name, fill};
use self::reading::{Stop, read};
use self::settings::{removes_old, replicas};
use self::walking::Person;
use domicile_buckets::ObjectStoreClient;
use domicile_erasure::connector::{
    SubjectResults, Connector, ConnectorLimits, Presence, Residue, Subject, merge_results, declared_residue,
};
use domicile_erasure::export::ExportWriter;
use domicile_ledger::failure::TargetError;
use domicile_ledger::model::{Evidence, Finding};
use domicile_ledger::workflow_file::{ObjectStore, Target};

/// The connector for one bucket.
pub struct S3 {
    place: ObjectStore,
    /// The directory that holds `access-key-id`, `secret-access-key` and optionally `ca.crt`.
    credentials: PathBuf,
    names: Vec<Name>,
    residue: Option<Residue>,
    limits: ConnectorLimits,
    eraser: Kept,
    prober: Kept,
}

impl S3 {
    /// Creates the connector without connecting. Fails if a prefix or object template is invalid.
    pub fn new(
        target: &Target,
        place: &ObjectStore,
        credentials: &Path,
        limits: ConnectorLimits,
    ) -> anyhow::Result<Self> {
        let prefixes = place.prefixes.iter().map(|text| Name::parse(text, true));
        let objects = place.objects.iter().map(|text| Name::parse(text, false));
        Ok(Self {
            place: place.clone(),
            credentials: credentials.join(&target.name),
            names: prefixes.chain(objects).collect::<anyhow::Result<_>>()?,
            residue: declared_residue(target),
            limits,
            eraser: Kept::default(),
            prober: Kept::default(),
        })
    }

    async fn store(&self, kept: &Kept) -> Result<ObjectStoreClient, TargetError> {
        open(&self.place, &self.credentials, kept, &self.limits).await
    }

    /// Expands the templates for the data subjects with usable identifiers. Also returns one
    /// optional failure per input subject.
    fn people(&self, subjects: &[Subject<'_>]) -> (Vec<Person>, Vec<Option<TargetError>>) {
        let mut people = Vec::with_capacity(subjects.len());
        let mut failures = Vec::with_capacity(subjects.len());
        for subject in subjects {
            match fill(&self.names, subject.identifiers) {
                Ok(places) => {
                    people.push(Person { places });
                    failures.push(None);
                }
                Err(failure) => failures.push(Some(failure)),
            }
        }
        (people, failures)
    }

    async fn erase_all(&self, subjects: &[Subject<'_>]) -> Result<SubjectResults<Evidence>, TargetError> {
        let (people, failures) = self.people(subjects);
        if people.is_empty() {
            return Ok(merge_results(failures, []));
        }
        let store = self.store(&self.eraser).await?;
        // Some objects may have been deleted before the failure.
        let erased = erase(&store, &people, self.names.len(), self.limits.operation).await;
        let erased = erased.map_err(TargetError::mark_maybe_applied)?;
        let answers = erased.into_iter().map(|erased| {
            let erased = erased?;
            let mut evidence = self.evidence(&erased);
            // Only Amazon S3 is known to retain nothing else, so the replication status matters
            // only there.
            if store.is_aws {
                evidence.0.extend([erased.copied.evidence()]);
            }
            Ok(evidence)
        });
        Ok(merge_results(failures, answers))
    }

    fn evidence(&self, erased: &Erased) -> Evidence {
        let found = erased.uploads + erased.locked + erased.versions.iter().sum::<u64>() > 0;
        let mut evidence = Map::new();
        evidence.insert("versions".into(), self.by_name(&erased.versions));
        evidence.insert("unfinishedUploads".into(), json!(erased.uploads));
        evidence.insert(Evidence::FOUND.into(), json!(found));
        Evidence(evidence)
    }

    fn by_name(&self, counts: &[u64]) -> Value {
        let counts = self.names.iter().zip(counts);
        let counts = counts.map(|(name, count)| (name.text.clone(), json!(count)));
        Value::Object(counts.collect())
    }

    async fn export_one(
        &self,
        subject: Subject<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let places = fill(&self.names, subject.identifiers)?;
        let store = self.store(&self.prober).await?;
        let Exported { versions, bytes } = export(&store, &places, self.names.len(), to).await?;
        let mut evidence = Map::new();
        evidence.insert("versions".into(), self.by_name(&versions));
        evidence.insert("bytes".into(), json!(bytes));
        let found = versions.iter().any(|count| *count > 0);
        evidence.insert(Evidence::FOUND.into(), json!(found));
        Ok(Evidence(evidence))
    }

    async fn probe_all(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let (people, failures) = self.people(subjects);
        let asked = failures.iter().enumerate().filter(|(_, f)| f.is_none());
        let copied = asked.map(|(place, _)| Copied::read(erased.get(place)));
        let copied: Vec<Copied> = copied.collect();
        if people.is_empty() {
            return Ok(merge_results(failures, []));
        }
        let store = self.store(&self.prober).await?;
        let at = Timestamp::now();
        let seen = read(&store, &people, self.limits.operation).await?;
        let locked = seen.iter().flatten().any(|left| left.until.is_some());
        let known = Known {
            at,
            amazon: store.is_aws,
            replicas: replicas(&store, &self.names).await?,
            removes_old: if locked {
                removes_old(&store, &self.names).await?
            } else {
                None
            },
            residue: self.residue,
        };
        let answers = seen
            .into_iter()
            .zip(copied)
            .map(|(left, copied)| match left {
                Ok(left) => known.ending(left, copied),
                Err(Stop::There) => Ok(Presence::Present),
                Err(Stop::Failed(failure)) => Err(failure),
            });
        Ok(merge_results(failures, answers))
    }
}

impl Connector for S3 {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_all(subjects).boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.probe_all(subjects, erased).boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_one(subject, to).boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.look_at_rules().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
