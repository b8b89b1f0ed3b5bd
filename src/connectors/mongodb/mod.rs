//! The MongoDB connector, which erases and exports documents whose fields hold a data subject's
//! identifiers.
//!
//! Erased data remains for some time in the oplog, the journal and the data files of every member,
//! so a probe always reports a residue deadline. All of a target's collections are validated before
//! the first write.

mod collections;
mod elements;
mod erasing;
mod exporting;
mod fault;
mod json;
mod queries;
mod reading;
mod rules;
mod samples;
mod server;
mod validity;
mod values;

use std::path::{Path, PathBuf};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use mongodb::bson;
use serde_json::{Map, Value, json};

use self::collections::usable;
use self::queries::Query;
use self::reading::Reading;
use self::server::{Kept, Server, Standing};
use self::validity::valid;
use domicile_api::rights_targets::{CollectionErasure, IdentifierRequirements};
use domicile_erasure::connector::{
    SubjectResults, Connector, ConnectorLimits, Presence, Residue, Subject, declared_residue, residue_or_default,
};
use domicile_erasure::export::ExportWriter;
use domicile_erasure::needs::check_requirements;
use domicile_ledger::failure::TargetError;
use domicile_ledger::model::{Evidence, Finding};
use domicile_ledger::workflow_file::Target;

/// Minimum residue period if a secondary is unavailable or lagging. A longer `residueDays` takes
/// precedence.
const AWAY_DAYS: u32 = 30;
/// The evidence key for the erasure's oplog timestamp.
const POSITION: &str = "position";

/// The connector for one MongoDB database.
pub struct MongoDb {
    /// The directory with `url` and, optionally, `ca.crt`.
    credentials: PathBuf,
    rules: Vec<CollectionErasure>,
    requirements: IdentifierRequirements,
    residue: Option<Residue>,
    limits: ConnectorLimits,
    eraser: Kept,
    prober: Kept,
}

/// The state of one data subject during an erasure or a probe.
struct Person {
    /// One query per rule.
    queries: Vec<Query>,
    /// The number of matching documents for each rule.
    found: Vec<u64>,
    failure: Option<TargetError>,
}

/// One entry per data subject, in input order. An entry is an error if an identifier is missing or
/// invalid.
type People = Vec<Result<Person, TargetError>>;

impl MongoDb {
    /// Creates the connector without connecting. Fails if a rule is invalid.
    pub fn new(
        target: &Target,
        rules: &[CollectionErasure],
        credentials: &Path,
        limits: ConnectorLimits,
    ) -> anyhow::Result<Self> {
        valid(rules)?;
        Ok(Self {
            credentials: credentials.join(&target.name),
            rules: rules.to_vec(),
            requirements: target.system.requirements(),
            residue: declared_residue(target),
            limits,
            eraser: Kept::default(),
            prober: Kept::default(),
        })
    }

    /// Connects, and checks that the server is the primary and that every rule's collection is
    /// usable.
    async fn server(&self, kept: &Kept) -> Result<(Server, Standing), TargetError> {
        let server = Server::open(&self.credentials, kept, &self.limits).await?;
        let standing = server.standing(&self.limits).await?;
        let collections = server.collections(&self.rules, &self.limits).await?;
        for rule in &self.rules {
            usable(rule, &collections, server.database.name())?;
        }
        Ok((server, standing))
    }

    /// Builds a data subject's query for each rule.
    fn queries(&self, subject: Subject<'_>) -> Result<Vec<Query>, TargetError> {
        check_requirements(subject.identifiers, &self.requirements)?;
        let rules = self.rules.iter();
        rules
            .map(|rule| Query::of(rule, subject.identifiers))
            .collect()
    }

    fn people(&self, subjects: &[Subject<'_>]) -> People {
        let people = subjects.iter().map(|subject| {
            Ok(Person {
                queries: self.queries(*subject)?,
                found: Vec::new(),
                failure: None,
            })
        });
        people.collect()
    }

    fn reading(&self) -> Reading {
        Reading {
            limit: self.limits.response,
            ..Reading::default()
        }
    }

    async fn erase_all(&self, subjects: &[Subject<'_>]) -> Result<SubjectResults<Evidence>, TargetError> {
        let (server, _) = self.server(&self.eraser).await?;
        let mut people = self.people(subjects);
        let mut present: Vec<&mut Person> = people.iter_mut().flatten().collect();
        let (mut written, mut unseen) = (None, false);
        for (number, rule) in self.rules.iter().enumerate() {
            if present.is_empty() {
                break;
            }
            let queries = by_rule(&present, number);
            let counts = server.count(rule, &queries, &self.reading()).await?;
            let expected = counts.iter().sum();
            // Write even if nothing matched. If the server is no longer the primary, the count may
            // be stale, and the write then fails.
            let clearing = server.clear_all(rule, &queries, expected, &self.limits);
            let cleared = clearing.await.map_err(TargetError::mark_maybe_applied)?;
            written = written.max(cleared.written);
            unseen |= cleared.documents > expected;
            for (person, count) in present.iter_mut().zip(counts) {
                person.found.push(count);
            }
            for (place, failure) in cleared.failed {
                if let Some(person) = present.get_mut(place) {
                    person.failure.get_or_insert(failure);
                }
            }
        }
        let answers = people.into_iter().map(|person| {
            let person = person?;
            match person.failure {
                Some(failure) => Err(failure),
                None => Ok(self.evidence(&person.found, written, unseen)),
            }
        });
        Ok(answers.collect())
    }

    /// Builds the evidence from the document counts per rule. `erased_uncounted` means that
    /// documents written after the count were erased too, and cannot be attributed to a data
    /// subject.
    fn evidence(&self, found: &[u64], written: Option<bson::Timestamp>, unseen: bool) -> Evidence {
        let mut evidence = Map::new();
        evidence.insert("documents".into(), self.by_collection(found));
        let any = found.iter().any(|count| *count > 0);
        if any || !unseen {
            evidence.insert(Evidence::FOUND.into(), json!(any));
        }
        if let Some(written) = written {
            evidence.insert(POSITION.into(), json!([written.time, written.increment]));
        }
        Evidence(evidence)
    }

    fn by_collection(&self, found: &[u64]) -> Value {
        let mut documents: Map<String, Value> = Map::new();
        for (rule, count) in self.rules.iter().zip(found) {
            // Several rules can name the same collection.
            let others = documents.get(&rule.collection).and_then(Value::as_u64);
            documents.insert(rule.collection.clone(), json!(count + others.unwrap_or(0)));
        }
        documents.into()
    }

    async fn probe_all(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let (server, standing) = self.server(&self.prober).await?;
        let mut people = self.people(subjects);
        let mut present: Vec<&mut Person> = people.iter_mut().flatten().collect();
        let how = Reading {
            // A stale primary never reaches the erasure's oplog position, so it cannot answer. On a
            // sharded cluster, mongos has its own clock.
            after: erased
                .iter()
                .filter_map(position)
                .max()
                .filter(|_| !standing.sharded),
            ..self.reading()
        };
        for (number, rule) in self.rules.iter().enumerate() {
            let counts = server.count(rule, &by_rule(&present, number), &how).await?;
            for (person, count) in present.iter_mut().zip(counts) {
                person.found.push(count);
            }
        }
        present.retain(|person| person.found.iter().all(|count| *count == 0));
        let absent = if present.is_empty() {
            Presence::Present
        } else {
            let queries: Vec<Vec<&Query>> = (0..self.rules.len())
                .map(|number| by_rule(&present, number))
                .collect();
            let following = server.followers(&self.rules, &queries, &standing, &self.limits);
            let followers = following.await;
            let oplog = if standing.sharded {
                None
            } else {
                server.oplog_days(&self.limits).await?
            };
            self.absent(&standing, followers, oplog)
        };
        let answers = people.into_iter().map(|person| {
            let there = person?.found.iter().any(|count| *count > 0);
            Ok(if there {
                Presence::Present
            } else {
                absent.clone()
            })
        });
        Ok(answers.collect())
    }

    /// Builds the probe result for a data subject without matching documents, including the time by
    /// which the residue is gone.
    fn absent(&self, standing: &Standing, followers: usize, oplog: Option<u32>) -> Presence {
        let now = Timestamp::now();
        let mut said = Map::new();
        let from = if standing.sharded {
            "primary of every shard"
        } else {
            "primary"
        };
        said.insert("readFrom".into(), json!(from));
        said.insert("readAt".into(), json!(now));
        let mut days = residue_or_default(self.residue, &mut said).days;
        if self.residue.is_none() {
            days = days.max(standing.assumed_days());
        }
        let behind = standing.secondaries.len().saturating_sub(followers);
        if !standing.secondaries.is_empty() {
            let secondaries = json!({"showIt": followers, "awayOrBehind": behind});
            said.insert("secondaries".into(), secondaries);
        }
        if behind > 0 {
            days = days.max(AWAY_DAYS);
        }
        match oplog {
            Some(oplog) => {
                said.insert("oplogDays".into(), json!(oplog));
                days = days.max(oplog);
            }
            // A standalone server has no oplog.
            None if standing.sharded || standing.written.is_some() => {
                said.insert("oplog".into(), json!("not read"));
            }
            None => {}
        }
        if standing.atlas {
            said.insert("notRead".into(), json!(["Online Archive"]));
        }
        Presence::Absent {
            evidence: Evidence(said),
            residue_until: Some(Residue { days }.expires_at(now)),
        }
    }

    async fn export_one(
        &self,
        subject: Subject<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let queries = self.queries(subject)?;
        let (server, _) = self.server(&self.prober).await?;
        let found = server
            .export(&self.rules, &queries, to, &self.limits)
            .await?;
        Ok(self.evidence(&found, None, false))
    }
}

/// Returns each data subject's query for one rule.
fn by_rule<'p>(people: &'p [&mut Person], number: usize) -> Vec<&'p Query> {
    people
        .iter()
        .filter_map(|person| person.queries.get(number))
        .collect()
}

/// Reads the oplog timestamp from an erasure's evidence.
fn position(erased: &Evidence) -> Option<bson::Timestamp> {
    let [time, increment] = erased.0.get(POSITION)?.as_array()?.as_slice() else {
        return None;
    };
    let number = |value: &Value| u32::try_from(value.as_u64()?).ok();
    Some(bson::Timestamp {
        time: number(time)?,
        increment: number(increment)?,
    })
}

impl Connector for MongoDb {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.limits.with_timeout(self.erase_all(subjects)).boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.limits
            .with_timeout(self.probe_all(subjects, erased))
            .boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_one(subject, to).boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.limits.with_timeout(self.look_at_rules()).boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
