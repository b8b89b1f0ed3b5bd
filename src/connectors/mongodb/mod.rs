//! MongoDB: documents that have a person's identifiers in their fields.
//!
//! Owns what an erasure and a probe answer. What was erased stays for a while in the oplog, the journal and the files of every
//! member, so nobody is gone without a time by which bytes may remain. Never: deletes anything before all of a target's
//! collections were looked at.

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
    Answer, Connector, Limits, Presence, Residue, Subject, residue_of, residue_or_assumed,
};
use domicile_erasure::export::ExportWriter;
use domicile_erasure::needs::check_requirements;
use domicile_ledger::failure::Failure;
use domicile_ledger::model::{Evidence, Finding};
use domicile_ledger::workflow_file::Target;

/// What a secondary that is away may still hold, and for how long, unless the target says more (residueDays).
const AWAY_DAYS: u32 = 30;
/// How evidence names the place in the log of the replica set.
const POSITION: &str = "position";

/// A database of a MongoDB deployment.
pub struct MongoDb {
    /// A directory with `url`, and maybe `ca.crt`.
    credentials: PathBuf,
    rules: Vec<CollectionErasure>,
    requirements: IdentifierRequirements,
    residue: Option<Residue>,
    limits: Limits,
    eraser: Kept,
    prober: Kept,
}

/// Somebody who can be looked for.
struct Person {
    /// What finds their documents, by rule.
    queries: Vec<Query>,
    /// How many were there, by rule.
    found: Vec<u64>,
    failure: Option<Failure>,
}

/// One per subject, in the same order. An error: who lacks an identifier.
type People = Vec<Result<Person, Failure>>;

impl MongoDb {
    /// A connector that hasn't connected yet.
    ///
    /// # Errors
    /// If a rule would find everybody, or nobody.
    pub fn new(
        target: &Target,
        rules: &[CollectionErasure],
        credentials: &Path,
        limits: Limits,
    ) -> anyhow::Result<Self> {
        valid(rules)?;
        Ok(Self {
            credentials: credentials.join(&target.name),
            rules: rules.to_vec(),
            requirements: target.system.requirements(),
            residue: residue_of(target),
            limits,
            eraser: Kept::default(),
            prober: Kept::default(),
        })
    }

    /// The server, once it is sure that it is the primary and has all that the rules name.
    async fn server(&self, kept: &Kept) -> Result<(Server, Standing), Failure> {
        let server = Server::open(&self.credentials, kept, &self.limits).await?;
        let standing = server.standing(&self.limits).await?;
        let collections = server.collections(&self.rules, &self.limits).await?;
        for rule in &self.rules {
            usable(rule, &collections, server.database.name())?;
        }
        Ok((server, standing))
    }

    /// A data subject's query for each rule.
    fn queries(&self, subject: Subject<'_>) -> Result<Vec<Query>, Failure> {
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
            limit: self.limits.answer,
            ..Reading::default()
        }
    }

    async fn erase_all(&self, subjects: &[Subject<'_>]) -> Result<Answer<Evidence>, Failure> {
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
            // Also if there is nothing: whoever answers may not be the primary any more, and then this fails.
            let clearing = server.clear_all(rule, &queries, expected, &self.limits);
            let cleared = clearing.await.map_err(Failure::perhaps_done)?;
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

    /// `unseen`: documents went that were written since they were counted, and nobody knows whose.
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
            // Several rules may be about the same.
            let others = documents.get(&rule.collection).and_then(Value::as_u64);
            documents.insert(rule.collection.clone(), json!(count + others.unwrap_or(0)));
        }
        documents.into()
    }

    async fn probe_all(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<Answer<Presence>, Failure> {
        let (server, standing) = self.server(&self.prober).await?;
        let mut people = self.people(subjects);
        let mut present: Vec<&mut Person> = people.iter_mut().flatten().collect();
        let how = Reading {
            // A primary that was replaced and doesn't know it yet never comes so far. A router has a clock of its own.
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
            Presence::StillThere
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
                Presence::StillThere
            } else {
                absent.clone()
            })
        });
        Ok(answers.collect())
    }

    /// What is said of somebody who was in no collection just now.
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
        let mut days = residue_or_assumed(self.residue, &mut said).days;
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
            // A single server has none.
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
            bounded: Some(Residue { days }.until(now)),
        }
    }

    async fn export_one(
        &self,
        subject: Subject<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<Evidence, Failure> {
        let queries = self.queries(subject)?;
        let (server, _) = self.server(&self.prober).await?;
        let found = server
            .export(&self.rules, &queries, to, &self.limits)
            .await?;
        Ok(self.evidence(&found, None, false))
    }
}

/// What finds each of these people by the rule of this number.
fn by_rule<'p>(people: &'p [&mut Person], number: usize) -> Vec<&'p Query> {
    people
        .iter()
        .filter_map(|person| person.queries.get(number))
        .collect()
}

/// Where an erasure stands in the log.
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
    ) -> BoxFuture<'a, Result<Answer<Evidence>, Failure>> {
        self.limits.in_time(self.erase_all(subjects)).boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<Answer<Presence>, Failure>> {
        self.limits
            .in_time(self.probe_all(subjects, erased))
            .boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, Failure>> {
        self.export_one(subject, to).boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, Failure>> {
        self.limits.in_time(self.look_at_rules()).boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
