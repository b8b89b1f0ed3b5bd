//! The connector for S3, GCS and Azure Blob Storage, with which a worker erases and exports a data
//! subject's objects. The target lists key and prefix templates, such as `uploads/{customerId}/`.
//! An erasure covers every version and incomplete upload.
//!
//! Only objects that a listing has shown to belong to the data subject are deleted. The connector
//! never bypasses a lock.
//!
//! A probe is the listing that verifies an erasure. Evidence is the JSON record of an operation,
//! which is stored with the request.
//!
//! - `erase`: deletes versions and aborts uploads
//! - `probe`: lists what remains after an erasure
//! - `probe_result`: derives how long erased data may remain
//! - `export`: exports object contents
//! - `key_templates`: expands the templates for one data subject
//! - `listing`: lists the versions and uploads of a batch
//! - `object_lock`: reads retention periods and legal holds
//! - `replication`: reads whether individual versions were replicated
//! - `bucket_config`: evaluates the bucket's replication and lifecycle rules
//! - `checks`: finds problems in permissions and bucket settings
//! - `connection`: builds the client from the mounted credentials

mod bucket_config;
mod checks;
mod connection;
mod erase;
mod export;
mod key_templates;
mod listing;
mod object_lock;
mod probe;
mod probe_result;
mod replication;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use tokio::sync::Mutex;

use self::bucket_config::{find_obstacle, find_replication, noncurrent_expiration_days};
use self::connection::{CachedClient, open_bucket};
use self::erase::{ErasureSummary, erase_objects};
use self::export::{ExportSummary, export_objects};
use self::key_templates::{ObjectKeyTemplate, ObjectLocation, expand_locations};
use self::listing::SubjectObjects;
use self::probe::{ProbeStop, probe_objects};
use self::probe_result::BucketState;
use self::replication::ReplicationStatus;
use crate::templates::OvermatchGuard;
use domicile_api::object_storage::Provider;
use domicile_buckets::{BucketError, BucketSettings, ObjectStoreClient, Setting};
use domicile_erasure::connector::{
    Connector, ConnectorLimits, Presence, Residue, Subject, SubjectResults, declared_residue,
    merge_results,
};
use domicile_erasure::export::ExportWriter;
use domicile_erasure::guards::{ErasureGuards, held_data_error};
use domicile_requests::evidence::{Counts, Evidence, Fact};
use domicile_requests::model::{Finding, Identifiers};
use domicile_requests::residue::ResidueBound;
use domicile_requests::workflow_file::{ObjectStore, Target, TargetLogin};
use domicile_shared::target_error::{FailureReason, TargetError};

/// How long probes reuse the settings of an Azure storage account. Azure Resource Manager allows a
/// subscription only about 100 list requests in five minutes.
const ACCOUNT_SETTINGS_TTL: Duration = Duration::from_secs(60);

/// The connector for one bucket.
pub struct S3Connector {
    config: ObjectStore,
    /// The directory that holds the credential files and optionally `ca.crt`.
    credentials: PathBuf,
    login: TargetLogin,
    templates: Vec<ObjectKeyTemplate>,
    overmatches: OvermatchGuard,
    /// The target's `residueDays`: how long erased data is declared to remain in files and backups.
    residue: Option<Residue>,
    limits: ConnectorLimits,
    erase_client: CachedClient,
    probe_client: CachedClient,
    account_settings: Mutex<Option<(Instant, BucketSettings)>>,
}

impl S3Connector {
    /// Creates the connector without connecting. Fails if a prefix or object template is invalid.
    pub fn new(
        target: &Target,
        config: &ObjectStore,
        credentials: &Path,
        limits: ConnectorLimits,
    ) -> anyhow::Result<Self> {
        let prefixes = config
            .prefixes
            .iter()
            .map(|text| ObjectKeyTemplate::parse(text, true));
        let objects = config
            .objects
            .iter()
            .map(|text| ObjectKeyTemplate::parse(text, false));
        let templates: Vec<_> = prefixes.chain(objects).collect::<anyhow::Result<_>>()?;
        let overmatches = templates.iter().flat_map(ObjectKeyTemplate::overmatches);
        Ok(Self {
            config: config.clone(),
            credentials: credentials.join(&target.name),
            login: target.login.clone(),
            overmatches: OvermatchGuard(overmatches.collect()),
            templates,
            residue: declared_residue(target),
            limits,
            erase_client: CachedClient::default(),
            probe_client: CachedClient::default(),
            account_settings: Mutex::default(),
        })
    }

    /// Returns a client for the bucket with the current credentials.
    async fn open_store(&self, cache: &CachedClient) -> Result<ObjectStoreClient, TargetError> {
        open_bucket(
            &self.config,
            &self.credentials,
            &self.login,
            cache,
            &self.limits,
        )
        .await
    }

    async fn read_settings(
        &self,
        store: &ObjectStoreClient,
        requested: &[Setting],
    ) -> Result<BucketSettings, BucketError> {
        let settings = store.read_settings(requested).await?;
        if store.is_azure() {
            *self.account_settings.lock().await = Some((Instant::now(), settings.clone()));
        }
        Ok(settings)
    }

    /// Returns the settings that every probe needs. Fails if they rule out a verified erasure.
    async fn read_probe_settings(
        &self,
        store: &ObjectStoreClient,
    ) -> Result<BucketSettings, TargetError> {
        let cached = self.account_settings.lock().await.clone();
        let settings = match cached {
            Some((read_at, settings)) if read_at.elapsed() < ACCOUNT_SETTINGS_TTL => settings,
            _ => self.read_settings(store, &[Setting::Replication]).await?,
        };
        match find_obstacle(&settings, store.identity()) {
            Some(message) => Err(TargetError::new(FailureReason::Refused, message)),
            None => Ok(settings),
        }
    }

    fn locate_objects(
        &self,
        identifiers: &Identifiers,
    ) -> Result<Vec<ObjectLocation>, TargetError> {
        let locations = expand_locations(&self.templates, identifiers)?;
        // A listing would not find these blobs, and the stored name may be another data subject's.
        let is_azure = matches!(self.config.provider, Provider::AzureBlob(_));
        if is_azure && locations.iter().any(|at| at.path.path.contains('\\')) {
            return Err(TargetError::new(
                FailureReason::Identifier,
                "a blob name of the data subject contains a backslash, which Azure stores as a slash. Erase this data subject from the \
                 container manually",
            ));
        }
        Ok(locations)
    }

    /// Expands the templates for the data subjects with usable identifiers. The second list has one
    /// entry per input: the error if its identifiers are unusable or select `held` objects, and otherwise `None`.
    fn prepare_batch(
        &self,
        subjects: &[Subject<'_>],
        held: &[Identifiers],
    ) -> (Vec<SubjectObjects>, Vec<Option<TargetError>>) {
        let held = Vec::from_iter(self.templates.iter().flat_map(|t| t.expand_held(held)));
        let is_held = |ObjectLocation { path: own, .. }: &ObjectLocation| {
            (held.iter()).any(|held| held.matches(&own.path) || own.matches(&held.path))
        };
        let mut batch = Vec::with_capacity(subjects.len());
        let mut failures = Vec::with_capacity(subjects.len());
        for subject in subjects {
            match self.locate_objects(subject.identifiers) {
                Ok(locations) if locations.iter().any(is_held) => {
                    failures.push(Some(held_data_error("objects")));
                }
                Ok(locations) => {
                    batch.push(SubjectObjects { locations });
                    failures.push(None);
                }
                Err(failure) => failures.push(Some(failure)),
            }
        }
        (batch, failures)
    }

    /// Deletes each data subject's object versions and uploads, and returns their evidence or
    /// error.
    async fn erase_batch(
        &self,
        subjects: &[Subject<'_>],
        held: &[Identifiers],
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let (batch, failures) = self.prepare_batch(subjects, held);
        if batch.is_empty() {
            return Ok(merge_results(failures, []));
        }
        let store = self.open_store(&self.erase_client).await?;
        // Some objects may have been deleted before the failure.
        let erased =
            erase_objects(&store, &batch, self.templates.len(), self.limits.operation).await;
        let erased = erased.map_err(TargetError::mark_maybe_applied)?;
        let results = erased.into_iter().map(|erased| {
            let erased = erased?;
            let mut evidence = self.evidence(&erased);
            // Only Amazon S3 is known to retain nothing else, so the replication status matters
            // only there.
            if store.is_aws() {
                evidence.record(erased.replication.to_fact());
            }
            Ok(evidence)
        });
        Ok(merge_results(failures, results))
    }

    fn evidence(&self, erased: &ErasureSummary) -> Evidence {
        let found = erased.uploads + erased.locked + erased.versions.iter().sum::<u64>() > 0;
        Evidence::from([
            Fact::ObjectVersions(self.counts_by_template(&erased.versions)),
            Fact::IncompleteUploads(erased.uploads),
            Fact::Found(found),
        ])
    }

    fn counts_by_template(&self, counts: &[u64]) -> Counts {
        let templates = self.templates.iter().map(|template| template.text.clone());
        templates.zip(counts.iter().copied()).collect()
    }

    async fn export_subject(
        &self,
        subject: Subject<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let locations = self.locate_objects(subject.identifiers)?;
        let store = self.open_store(&self.probe_client).await?;
        let ExportSummary { versions, bytes } =
            export_objects(&store, &locations, self.templates.len(), writer).await?;
        let found = versions.iter().any(|count| *count > 0);
        Ok(Evidence::from([
            Fact::ObjectVersions(self.counts_by_template(&versions)),
            Fact::ExportedBytes(bytes),
            Fact::Found(found),
        ]))
    }

    /// Reports for each data subject whether objects remain, and until when locked versions or
    /// replicas may. `erased` is the evidence of the erasures, in the order of `subjects`.
    async fn probe_batch(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let (batch, failures) = self.prepare_batch(subjects, &[]);
        let valid_subjects = failures.iter().enumerate().filter(|(_, f)| f.is_none());
        let replication = valid_subjects
            .map(|(position, _)| ReplicationStatus::from_evidence(erased.get(position)));
        let replication: Vec<ReplicationStatus> = replication.collect();
        if batch.is_empty() {
            return Ok(merge_results(failures, []));
        }
        let store = self.open_store(&self.probe_client).await?;
        let read_at = Timestamp::now();
        let mut settings = self.read_probe_settings(&store).await?;
        let probed = probe_objects(&store, &settings, &batch, self.limits.operation).await?;
        let any_locked = probed
            .iter()
            .flatten()
            .any(|remaining| remaining.retained_until.is_some());
        // The other providers return all settings at once.
        if any_locked && store.is_s3() {
            settings.lifecycle = store.read_settings(&[Setting::Lifecycle]).await?.lifecycle;
        }
        let bucket_state = BucketState {
            read_at,
            is_amazon: store.is_aws(),
            terms: store.terms(),
            soft_delete_days: settings.soft_delete_days,
            unlisted_soft_delete_until: settings.unlisted_soft_delete_until,
            replication: find_replication(&settings, &self.templates),
            noncurrent_expiration_days: noncurrent_expiration_days(&settings, &self.templates),
            residue: self.residue,
        };
        let results = probed
            .into_iter()
            .zip(replication)
            .map(|(remaining, replication)| match remaining {
                Ok(remaining) => bucket_state.presence(remaining, replication),
                Err(ProbeStop::Present) => Ok(Presence::Present),
                Err(ProbeStop::Failed(failure)) => Err(failure),
            });
        Ok(merge_results(failures, results))
    }
}

impl Connector for S3Connector {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_batch(subjects, &[]).boxed()
    }

    fn erase_guarded<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        guards: ErasureGuards<'a>,
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        async move {
            let (passed, refusals) = self.overmatches.screen(subjects, guards);
            let erased = self.erase_batch(&passed, guards.held).await?;
            Ok(merge_results(refusals, erased))
        }
        .boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.probe_batch(subjects, erased).boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_subject(subject, writer).boxed()
    }

    fn export_guarded<'a>(
        &'a self,
        subject: Subject<'a>,
        guards: ErasureGuards<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.overmatches
            .export(self, subject, guards, writer)
            .boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.check_target().boxed()
    }

    fn read_residue_bounds(&self) -> BoxFuture<'_, Result<Vec<ResidueBound>, TargetError>> {
        self.read_lifecycle_bounds().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
