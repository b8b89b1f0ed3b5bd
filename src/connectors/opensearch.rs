//! The connector for OpenSearch and Elasticsearch, with which a worker erases and exports a data
//! subject's documents. Each rule of the target names an index or pattern, and the fields that must
//! exactly match the data subject's identifiers.
//!
//! Erasures and probes (the reads that verify an erasure) count each data subject's documents on
//! every shard after a refresh. Deleted documents remain in segment files until a merge, so a
//! successful probe always reports until when this residue remains. Nothing is deleted before the
//! indices of all rules have been validated.
//!
//! - `erase`: deletes documents, or removes elements from them
//! - `export`: exports matching documents
//! - `queries`: builds the query for one data subject
//! - `array_elements`: selects a data subject's elements in a shared array
//! - `shared_arrays`: stops an erasure or export that would affect the others in such an array
//! - `scroll`: reads all documents that a query matches
//! - `indices`: resolves a rule's index pattern and reads the index settings
//! - `mappings`: determines whether a field supports exact matching
//! - `validation`: rejects invalid rules without connecting
//! - `checks`: tests the rules against the live cluster
//! - `coverage`: finds data that a rule would miss or wrongly erase
//! - `client`: sends requests to the REST API
//! - `login`: authenticates requests
//! - `responses`: parses responses and rejects incomplete ones
//! - `error`: classifies error responses

mod array_elements;
mod checks;
mod client;
mod coverage;
mod erase;
mod error;
mod export;
mod indices;
mod login;
mod mappings;
mod queries;
mod responses;
mod scroll;
mod shared_arrays;
mod validation;

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::Value;

use self::client::OpenSearchClient;
use self::erase::{PendingSubject, RuleEraser};
use self::indices::ResolvedIndices;
use self::queries::{SubjectQuery, any_of, subject_query, subjects_within_limit};
use self::validation::validate_rules;
use domicile_api::rights_targets::{IdentifierRequirements, IndexErasure};
use domicile_erasure::connector::{
    Connector, ConnectorLimits, Presence, Residue, Subject, SubjectResults, declared_residue,
    merge_results, residue_or_unbounded,
};
use domicile_erasure::credentials::CredentialsVersion;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::guards::ErasureGuards;
use domicile_erasure::identifiers::check_requirements;
use domicile_requests::evidence::{Counts, Evidence, Fact};
use domicile_requests::model::Finding;
use domicile_requests::workflow_file::{Target, TargetLogin};
use domicile_shared::target_error::{FailureReason, TargetError};

/// The connector for one cluster.
pub struct OpenSearchConnector {
    /// The directory with the target's credential files.
    credentials: PathBuf,
    login: TargetLogin,
    rules: Vec<IndexErasure>,
    /// The identifiers that a request must carry for these rules.
    requirements: IdentifierRequirements,
    /// The target's `residueDays`: how long erased data is declared to remain in files and backups.
    residue: Option<Residue>,
    limits: ConnectorLimits,
    erase_client: Mutex<Option<OpenSearchClient>>,
    probe_client: Mutex<Option<OpenSearchClient>>,
}

/// The queries and results for one data subject of a batch.
struct BatchMember {
    /// One query per rule.
    queries: Vec<SubjectQuery>,
    /// Number of matching documents per rule.
    counts: Vec<u64>,
    failure: Option<TargetError>,
}

impl OpenSearchConnector {
    /// Creates the connector without connecting. Fails if a rule would match every document or miss
    /// part of a data subject's data.
    pub fn new(
        target: &Target,
        rules: &[IndexErasure],
        credentials: &Path,
        limits: ConnectorLimits,
    ) -> anyhow::Result<Self> {
        validate_rules(rules)?;
        Ok(Self {
            credentials: credentials.join(&target.name),
            login: target.login.clone(),
            rules: rules.to_vec(),
            requirements: target.system.requirements(),
            residue: declared_residue(target),
            limits,
            erase_client: Mutex::new(None),
            probe_client: Mutex::new(None),
        })
    }

    /// Returns the client that is cached in `slot`, and replaces it first if the credentials have
    /// changed. Each cached client has its own connection pool.
    fn client(
        &self,
        slot: &Mutex<Option<OpenSearchClient>>,
    ) -> Result<OpenSearchClient, TargetError> {
        let version = CredentialsVersion::read(&self.credentials);
        let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = slot.take();
        let cached = cached.filter(|client| client.version == version);
        let client = match cached {
            Some(client) => client,
            None => OpenSearchClient::new(&self.credentials, &self.login, &self.limits)?,
        };
        *slot = Some(client.clone());
        Ok(client)
    }

    /// Resolves the indices of every rule.
    async fn resolve_indices(
        &self,
        client: &OpenSearchClient,
    ) -> Result<Vec<ResolvedIndices>, TargetError> {
        let mut all_indices = Vec::with_capacity(self.rules.len());
        for rule in &self.rules {
            all_indices.push(ResolvedIndices::fetch(client, rule).await?);
        }
        Ok(all_indices)
    }

    /// Builds the queries for the data subjects with usable identifiers. The second list has one
    /// entry per input: the error if its identifiers are unusable, and otherwise `None`.
    fn prepare_batch(
        &self,
        all_indices: &[ResolvedIndices],
        subjects: &[Subject<'_>],
    ) -> (Vec<BatchMember>, Vec<Option<TargetError>>) {
        let mut batch = Vec::with_capacity(subjects.len());
        let mut failures = Vec::with_capacity(subjects.len());
        for subject in subjects {
            let rules = self.rules.iter().zip(all_indices);
            let queries = rules
                .map(|(rule, indices)| subject_query(rule, &indices.fields, subject.identifiers));
            let validation = check_requirements(subject.identifiers, &self.requirements);
            match validation
                .and_then(|()| queries.collect::<Result<Vec<SubjectQuery>, TargetError>>())
            {
                Ok(queries) => {
                    batch.push(BatchMember {
                        queries,
                        counts: Vec::new(),
                        failure: None,
                    });
                    failures.push(None);
                }
                Err(failure) => failures.push(Some(failure)),
            }
        }
        (batch, failures)
    }

    /// Refreshes the indices and counts each data subject's documents per rule. For an erasure,
    /// which has `erasers`, fails those with a held or shared document and resets their counts, so
    /// that nothing of theirs is erased.
    async fn count_documents(
        &self,
        client: &OpenSearchClient,
        all_indices: &[ResolvedIndices],
        batch: &mut [BatchMember],
        erasers: &[RuleEraser<'_>],
    ) -> Result<(), TargetError> {
        for (rule_index, (rule, indices)) in self.rules.iter().zip(all_indices).enumerate() {
            client.refresh(&rule.index).await?;
            let queries = Vec::from_iter(batch.iter().filter_map(|p| p.queries.get(rule_index)));
            let counts: Vec<Result<u64, TargetError>> = if let Some(eraser) =
                erasers.get(rule_index)
            {
                eraser.check(&queries).await?
            } else {
                let filters = Vec::from_iter(queries.iter().map(|query| &query.filter));
                let counts = client.count(&rule.index, &filters, None, indices.segment_replication);
                counts.await?.into_iter().map(Ok).collect()
            };
            for (member, count) in batch.iter_mut().zip(counts) {
                member.counts.push(*count.as_ref().unwrap_or(&0));
                // A hold is reported first, because no change to the workflow lifts it.
                member.failure = match count {
                    Err(hold) if hold.reason == FailureReason::LegalHold => Some(hold),
                    count => member.failure.take().or(count.err()),
                };
                if member.failure.is_some() {
                    member.counts.fill(0);
                }
            }
        }
        Ok(())
    }

    /// Returns an eraser for each rule, with the held documents of all rules for the same indices.
    fn erasers<'a>(
        &'a self,
        client: &'a OpenSearchClient,
        all_indices: &'a [ResolvedIndices],
        guards: ErasureGuards<'a>,
    ) -> Result<Vec<RuleEraser<'a>>, TargetError> {
        let mut erasers = Vec::new();
        for (rule, indices) in self.rules.iter().zip(all_indices) {
            let mut held = Vec::new();
            for (held_rule, held_indices) in self.rules.iter().zip(all_indices) {
                // Removing one data subject's elements leaves those of another intact.
                let is_separate = rule.take_out.is_some() && held_rule.take_out.is_some();
                if !is_separate && indices.names.iter().any(|n| held_indices.names.contains(n)) {
                    held.extend(held_filters(held_rule, held_indices, guards)?);
                }
            }
            erasers.push(RuleEraser {
                client,
                rule,
                indices,
                limits: &self.limits,
                guards,
                held,
            });
        }
        Ok(erasers)
    }

    /// Counts and then erases each data subject's documents, rule by rule.
    async fn erase_batch(
        &self,
        subjects: &[Subject<'_>],
        guards: ErasureGuards<'_>,
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let client = self.client(&self.erase_client)?;
        let all_indices = self.resolve_indices(&client).await?;
        let (mut batch, failures) = self.prepare_batch(&all_indices, subjects);
        let erasers = self.erasers(&client, &all_indices, guards)?;
        self.count_documents(&client, &all_indices, &mut batch, &erasers)
            .await?;
        let (element_rules, document_rules): (Vec<_>, Vec<_>) = erasers
            .iter()
            .enumerate()
            .partition(|(_, eraser)| eraser.rule.take_out.is_some());
        // Delete documents first: their rules may match on the arrays from which the other rules
        // remove elements.
        for (rule_index, eraser) in document_rules.into_iter().chain(element_rules) {
            let pending = batch.iter().enumerate().filter_map(|(i, member)| {
                let (query, count) = (
                    member.queries.get(rule_index)?,
                    *member.counts.get(rule_index)?,
                );
                (count > 0).then_some(PendingSubject {
                    position: i,
                    query,
                    count,
                })
            });
            let pending = pending.collect();
            let failed = eraser
                .run(pending)
                .await
                .map_err(TargetError::mark_maybe_applied)?;
            for (position, failure) in failed {
                if let Some(member) = batch.get_mut(position) {
                    member.failure = Some(failure.mark_maybe_applied());
                }
            }
        }
        Ok(collect_results(batch, failures, |counts| {
            self.evidence(counts)
        }))
    }

    /// Builds the evidence (the stored JSON record of an erasure or export) from the document
    /// counts per rule.
    fn evidence(&self, counts: &[u64]) -> Evidence {
        let mut documents = Counts::new();
        for (rule, count) in self.rules.iter().zip(counts) {
            // Several rules may name the same index.
            *documents.entry(rule.index.clone()).or_default() += count;
        }
        let any_found = counts.iter().any(|count| *count > 0);
        Evidence::from([Fact::Documents(documents), Fact::Found(any_found)])
    }

    /// Reports for each data subject whether any rule still matches a document.
    async fn probe_batch(
        &self,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let client = self.client(&self.probe_client)?;
        let all_indices = self.resolve_indices(&client).await?;
        for (rule, indices) in self.rules.iter().zip(&all_indices) {
            if indices.async_translog {
                // With an asynchronous translog, a crash could undo acknowledged deletes.
                client.flush(&rule.index).await?;
            }
        }
        let (mut batch, failures) = self.prepare_batch(&all_indices, subjects);
        self.count_documents(&client, &all_indices, &mut batch, &[])
            .await?;
        let absent = self.probe_result_without_data(&all_indices);
        Ok(collect_results(batch, failures, |counts| {
            if counts.iter().any(|count| *count > 0) {
                Presence::Present
            } else {
                absent.clone()
            }
        }))
    }

    /// Returns the probe result for a data subject without matching documents.
    fn probe_result_without_data(&self, all_indices: &[ResolvedIndices]) -> Presence {
        let now = Timestamp::now();
        let shards = if all_indices
            .iter()
            .any(|indices| indices.segment_replication)
        {
            "primary shards"
        } else {
            "every shard"
        };
        let mut evidence = Evidence::from([Fact::ReadFrom(shards.into()), Fact::ReadAt(now)]);
        let Residue { days } = residue_or_unbounded(self.residue, &mut evidence);
        let retention_days = all_indices
            .iter()
            .map(|indices| indices.retention_lease_days)
            .max();
        let days = days.max(retention_days.unwrap_or(0));
        Presence::Absent {
            evidence,
            residue_until: Some(Residue { days }.expires_at(now)),
        }
    }
}

/// Returns queries that together match the held data subjects' documents of a rule, each within
/// the server's limit on clauses.
fn held_filters(
    rule: &IndexErasure,
    indices: &ResolvedIndices,
    guards: ErasureGuards<'_>,
) -> Result<Vec<Value>, TargetError> {
    let mut queries = Vec::new();
    for held in guards.held {
        // No erasure could find a document by a value that the field cannot search for.
        let is_searchable = |(name, value): &(&str, &str)| {
            subject_query(
                rule,
                &indices.fields,
                &[(*name, *value)].into_iter().collect(),
            )
            .is_ok()
        };
        let searchable = held.iter().filter(is_searchable).collect();
        queries.push(subject_query(rule, &indices.fields, &searchable)?);
    }
    let clauses = queries.iter().map(|query| query.address_clauses).max();
    let size = subjects_within_limit(rule, clauses.unwrap_or(0));
    let filters: Vec<&Value> = queries.iter().map(|query| &query.filter).collect();
    Ok(filters.chunks(size).map(any_of).collect())
}

/// Returns one result per data subject, in input order.
fn collect_results<T>(
    batch: Vec<BatchMember>,
    failures: Vec<Option<TargetError>>,
    mut to_result: impl FnMut(&[u64]) -> T,
) -> SubjectResults<T> {
    let results = batch.into_iter().map(|member| match member.failure {
        Some(failure) => Err(failure),
        None => Ok(to_result(&member.counts)),
    });
    merge_results(failures, results)
}

impl Connector for OpenSearchConnector {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_guarded(subjects, ErasureGuards::default())
    }

    fn erase_guarded<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        guards: ErasureGuards<'a>,
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        let erasure = self.erase_batch(subjects, guards);
        self.limits.with_timeout(erasure).boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        _: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.limits.with_timeout(self.probe_batch(subjects)).boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_guarded(subject, ErasureGuards::default(), to)
    }

    fn export_guarded<'a>(
        &'a self,
        subject: Subject<'a>,
        guards: ErasureGuards<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.limits
            .with_timeout(self.export_subject(subject, guards, to))
            .boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.limits.with_timeout(self.check_target()).boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
