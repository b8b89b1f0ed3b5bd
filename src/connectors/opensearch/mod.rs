//! Connector for OpenSearch and Elasticsearch. Finds a data subject's documents by exact matches on
//! identifier fields.
//!
//! Erasures and probes count each data subject's documents on every shard after a refresh. Deleted
//! documents remain in segment files until a merge, so a successful probe always reports a residue
//! period. Nothing is deleted before the indices of all rules have been validated.

mod answers;
mod deleting;
mod elements;
mod exporting;
mod fault;
mod fields;
mod indices;
mod queries;
mod rules;
mod samples;
mod server;
mod validity;

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use self::deleting::{Clearing, Left};
use self::indices::Indices;
use self::queries::{Query, of_person};
use self::server::Server;
use self::validity::valid;
use domicile_api::rights_targets::{IdentifierRequirements, IndexErasure};
use domicile_erasure::connector::{
    SubjectResults, Connector, ConnectorLimits, Presence, Residue, Subject, merge_results, declared_residue, residue_or_default,
};
use domicile_erasure::credentials::read_url_and_ca;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::needs::check_requirements;
use domicile_ledger::failure::TargetError;
use domicile_ledger::model::{Evidence, Finding};
use domicile_ledger::workflow_file::Target;

/// The connector for one cluster.
pub struct OpenSearch {
    /// The directory that holds `url` and optionally `ca.crt`.
    credentials: PathBuf,
    rules: Vec<IndexErasure>,
    requirements: IdentifierRequirements,
    residue: Option<Residue>,
    limits: ConnectorLimits,
    eraser: Mutex<Option<Server>>,
    prober: Mutex<Option<Server>>,
}

/// The queries and results for one data subject of a batch.
struct Person {
    /// One query per rule.
    queries: Vec<Query>,
    /// Number of matching documents per rule.
    found: Vec<u64>,
    failure: Option<TargetError>,
}

impl OpenSearch {
    /// Creates the connector without connecting. Fails if a rule would match every document or miss
    /// part of a data subject's data.
    pub fn new(
        target: &Target,
        rules: &[IndexErasure],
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
            eraser: Mutex::new(None),
            prober: Mutex::new(None),
        })
    }

    /// Returns the slot's client, and replaces it first if the credentials have changed. Each slot
    /// has its own connection pool.
    fn server(&self, slot: &Mutex<Option<Server>>) -> Result<Server, TargetError> {
        let (url, authority) = read_url_and_ca(&self.credentials)?;
        let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = slot.take();
        let kept = kept.filter(|server| server.is_of(&url, authority.as_deref()));
        let server = match kept {
            Some(server) => server,
            None => Server::new(url, authority, &self.limits)?,
        };
        *slot = Some(server.clone());
        Ok(server)
    }

    /// Resolves the indices of every rule.
    async fn all_indices(&self, server: &Server) -> Result<Vec<Indices>, TargetError> {
        let mut all_indices = Vec::with_capacity(self.rules.len());
        for rule in &self.rules {
            all_indices.push(Indices::of(server, rule).await?);
        }
        Ok(all_indices)
    }

    /// Builds the queries for the data subjects with usable identifiers. Also returns one optional
    /// failure per input subject.
    fn people(
        &self,
        all_indices: &[Indices],
        subjects: &[Subject<'_>],
    ) -> (Vec<Person>, Vec<Option<TargetError>>) {
        let mut people = Vec::with_capacity(subjects.len());
        let mut failures = Vec::with_capacity(subjects.len());
        for subject in subjects {
            let rules = self.rules.iter().zip(all_indices);
            let queries = rules.map(|(rule, at)| of_person(rule, &at.fields, subject.identifiers));
            let met = check_requirements(subject.identifiers, &self.requirements);
            match met.and_then(|()| queries.collect::<Result<Vec<Query>, TargetError>>()) {
                Ok(queries) => {
                    people.push(Person {
                        queries,
                        found: Vec::new(),
                        failure: None,
                    });
                    failures.push(None);
                }
                Err(failure) => failures.push(Some(failure)),
            }
        }
        (people, failures)
    }

    /// Refreshes the indices and counts each data subject's documents per rule.
    async fn count(
        &self,
        server: &Server,
        all_indices: &[Indices],
        people: &mut [Person],
    ) -> Result<(), TargetError> {
        for (number, (rule, indices)) in self.rules.iter().zip(all_indices).enumerate() {
            server.refresh(&rule.index).await?;
            let queries: Vec<&Value> = people
                .iter()
                .filter_map(|p| Some(&p.queries.get(number)?.filter))
                .collect();
            let counts = server
                .count(&rule.index, &queries, None, indices.by_segments)
                .await?;
            for (person, count) in people.iter_mut().zip(counts) {
                person.found.push(count);
            }
        }
        Ok(())
    }

    async fn erase_all(&self, subjects: &[Subject<'_>]) -> Result<SubjectResults<Evidence>, TargetError> {
        let server = self.server(&self.eraser)?;
        let all_indices = self.all_indices(&server).await?;
        let (mut people, failures) = self.people(&all_indices, subjects);
        self.count(&server, &all_indices, &mut people).await?;
        let rules = self.rules.iter().zip(&all_indices).enumerate();
        let (taking, deleting): (Vec<_>, Vec<_>) =
            rules.partition(|(_, (rule, _))| rule.take_out.is_some());
        // Delete documents first: their rules may match on the arrays from which the other rules
        // remove elements.
        for (number, (rule, indices)) in deleting.into_iter().chain(taking) {
            let left = people.iter().enumerate().filter_map(|(i, person)| {
                let (query, count) = (person.queries.get(number)?, *person.found.get(number)?);
                (count > 0).then_some(Left {
                    place: i,
                    query,
                    count,
                })
            });
            let left = left.collect();
            let limits = &self.limits;
            let clearing = Clearing {
                server: &server,
                rule,
                indices,
                limits,
            };
            let failed = clearing.go(left).await.map_err(TargetError::mark_maybe_applied)?;
            for (place, failure) in failed {
                if let Some(person) = people.get_mut(place) {
                    person.failure = Some(failure.mark_maybe_applied());
                }
            }
        }
        Ok(each(people, failures, |found| self.evidence(found)))
    }

    fn evidence(&self, found: &[u64]) -> Evidence {
        let mut documents: Map<String, Value> = Map::new();
        for (rule, count) in self.rules.iter().zip(found) {
            // Several rules may name the same index.
            let others = documents.get(&rule.index).and_then(Value::as_u64);
            documents.insert(rule.index.clone(), json!(count + others.unwrap_or(0)));
        }
        let mut evidence = Map::new();
        evidence.insert("documents".into(), documents.into());
        let any = found.iter().any(|count| *count > 0);
        evidence.insert(Evidence::FOUND.into(), json!(any));
        Evidence(evidence)
    }

    async fn probe_all(&self, subjects: &[Subject<'_>]) -> Result<SubjectResults<Presence>, TargetError> {
        let server = self.server(&self.prober)?;
        let all_indices = self.all_indices(&server).await?;
        for (rule, indices) in self.rules.iter().zip(&all_indices) {
            if indices.unsynced {
                // With an asynchronous translog, a crash could undo acknowledged deletes.
                server.flush(&rule.index).await?;
            }
        }
        let (mut people, failures) = self.people(&all_indices, subjects);
        self.count(&server, &all_indices, &mut people).await?;
        let absent = self.absent(&all_indices);
        Ok(each(people, failures, |found| {
            if found.iter().any(|count| *count > 0) {
                Presence::Present
            } else {
                absent.clone()
            }
        }))
    }

    /// Returns the probe result for a data subject without matching documents.
    fn absent(&self, all_indices: &[Indices]) -> Presence {
        let now = Timestamp::now();
        let shards = if all_indices.iter().any(|indices| indices.by_segments) {
            "primary shards"
        } else {
            "every shard"
        };
        let mut said = Map::new();
        said.insert("readFrom".into(), json!(shards));
        said.insert("readAt".into(), json!(now));
        let Residue { days } = residue_or_default(self.residue, &mut said);
        let kept = all_indices.iter().map(|indices| indices.kept_days).max();
        let days = days.max(kept.unwrap_or(0));
        Presence::Absent {
            evidence: Evidence(said),
            residue_until: Some(Residue { days }.expires_at(now)),
        }
    }
}

/// Returns one result per data subject, in input order.
fn each<T>(
    people: Vec<Person>,
    failures: Vec<Option<TargetError>>,
    mut answer: impl FnMut(&[u64]) -> T,
) -> SubjectResults<T> {
    let answers = people.into_iter().map(|person| match person.failure {
        Some(failure) => Err(failure),
        None => Ok(answer(&person.found)),
    });
    merge_results(failures, answers)
}

impl Connector for OpenSearch {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.limits.with_timeout(self.erase_all(subjects)).boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        _: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.limits.with_timeout(self.probe_all(subjects)).boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.limits.with_timeout(self.export_all(subject, to)).boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.limits.with_timeout(self.look_at_rules()).boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
