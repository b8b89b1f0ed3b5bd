//! The MongoDB connector, with which a worker erases and exports the documents whose fields hold a
//! data subject's identifiers. Each rule of the target names a collection and the fields to match,
//! and deletes documents, clears fields or removes array elements.
//!
//! Erased data remains for some time in the oplog, the journal and the data files of every member.
//! A successful probe (the read that verifies an erasure) therefore always reports until when this
//! residue remains. All of a target's collections are validated before the first write. Each
//! operation returns evidence: a JSON record of what it did, which is stored with the request.
//!
//! - `erase`: runs the write commands
//! - `count`: counts matching documents before and after an erasure
//! - `export`: exports matching documents
//! - `json`: converts BSON documents for an export
//! - `queries`: builds filters and write statements from a rule
//! - `array_elements`: builds them for arrays that several data subjects share
//! - `shared_arrays`: stops an erasure or export that would affect the others in such an array
//! - `addresses`: finds email addresses in any letter case
//! - `values`: converts identifiers to BSON values
//! - `validation`: rejects invalid rules without connecting
//! - `collections`: rejects missing or unusable collections, such as views
//! - `checks`: tests the rules against the live database
//! - `sampling`: samples documents to find rules that would erase other data subjects' data
//! - `client`: connects and discovers the topology
//! - `login`: configures TLS and X.509 authentication
//! - `error`: classifies MongoDB's errors

mod addresses;
mod array_elements;
mod checks;
mod client;
mod collections;
mod count;
mod erase;
mod error;
mod export;
mod json;
mod login;
mod queries;
mod sampling;
mod shared_arrays;
mod validation;
mod values;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use mongodb::bson::{self, Document};

use self::client::{ClientCache, MongoClient, Topology};
use self::collections::validate_collection;
use self::count::ReadOptions;
use self::erase::WriteResult;
use self::export::DocumentExporter;
use self::queries::{SubjectQuery, any_case_filter, batch_filter};
use self::validation::validate_rules;
use domicile_api::rights_targets::{CollectionErasure, IdentifierRequirements};
use domicile_erasure::connector::{
    Connector, ConnectorLimits, Presence, Residue, Subject, SubjectResults, declared_residue,
    residue_or_unbounded,
};
use domicile_erasure::export::ExportWriter;
use domicile_erasure::guards::{ErasureGuards, held_data_error};
use domicile_erasure::identifiers::check_requirements;
use domicile_requests::evidence::{Counts, Evidence, Fact, StandbyCounts};
use domicile_requests::model::{Finding, Identifiers};
use domicile_requests::residue::ResidueBound;
use domicile_requests::workflow_file::{Target, TargetLogin};
use domicile_shared::target_error::TargetError;

/// Minimum residue period if a secondary is unavailable or lagging. A longer `residueDays` takes
/// precedence.
const LAGGING_SECONDARY_RESIDUE_DAYS: u32 = 30;

/// The number of rules whose commands may run at once.
const MAX_CONCURRENT_RULES: usize = 2;

/// The connector for one MongoDB database.
pub struct MongoDbConnector {
    credentials_dir: PathBuf,
    login: TargetLogin,
    rules: Vec<CollectionErasure>,
    /// The identifiers that a request must carry for these rules.
    requirements: IdentifierRequirements,
    /// The target's `residueDays`: how long erased data is declared to remain in files and backups.
    residue: Option<Residue>,
    limits: ConnectorLimits,
    erase_client: ClientCache,
    /// The cached client for probes, exports and configuration checks.
    probe_client: ClientCache,
}

/// The state of one data subject during an erasure or a probe.
struct SubjectState {
    /// One query per rule.
    queries: Vec<SubjectQuery>,
    /// The number of matching documents for each rule.
    counts: Vec<u64>,
    error: Option<TargetError>,
}

/// One entry per data subject, in input order. An entry is an error if an identifier is missing or
/// invalid.
type SubjectStates = Vec<Result<SubjectState, TargetError>>;

impl MongoDbConnector {
    /// Creates the connector without connecting. Fails if a rule is invalid.
    pub fn new(
        target: &Target,
        rules: &[CollectionErasure],
        credentials_dir: &Path,
        limits: ConnectorLimits,
    ) -> anyhow::Result<Self> {
        validate_rules(rules)?;
        Ok(Self {
            credentials_dir: credentials_dir.join(&target.name),
            login: target.login.clone(),
            rules: rules.to_vec(),
            requirements: target.system.requirements(),
            residue: declared_residue(target),
            limits,
            erase_client: ClientCache::default(),
            probe_client: ClientCache::default(),
        })
    }

    async fn connect(&self, cache: &ClientCache) -> Result<MongoClient, TargetError> {
        MongoClient::open(&self.credentials_dir, &self.login, cache, &self.limits).await
    }

    /// Connects, and checks that the server is the primary and that every rule's collection is
    /// usable.
    async fn connect_and_validate(
        &self,
        cache: &ClientCache,
    ) -> Result<(MongoClient, Topology), TargetError> {
        let client = self.connect(cache).await?;
        let topology = client.topology(&self.limits).await?;
        let collections = client.list_collections(&self.rules, &self.limits).await?;
        for rule in &self.rules {
            validate_collection(rule, &collections, client.database.name())?;
        }
        Ok((client, topology))
    }

    /// Builds a data subject's query for each rule.
    fn subject_queries(&self, subject: Subject<'_>) -> Result<Vec<SubjectQuery>, TargetError> {
        check_requirements(subject.identifiers, &self.requirements)?;
        let rules = self.rules.iter();
        rules
            .map(|rule| SubjectQuery::new(rule, subject.identifiers))
            .collect()
    }

    /// Builds the queries of each data subject, with the spellings that the collections have now.
    async fn subject_states(
        &self,
        client: &MongoClient,
        subjects: &[Subject<'_>],
        options: &ReadOptions,
    ) -> Result<SubjectStates, TargetError> {
        let states = subjects.iter().map(|subject| {
            Ok(SubjectState {
                queries: self.subject_queries(*subject)?,
                counts: Vec::new(),
                error: None,
            })
        });
        let mut states: SubjectStates = states.collect();
        for (rule_index, rule) in self.rules.iter().enumerate() {
            let active = states.iter_mut().flatten();
            let queries = active.filter_map(|state| state.queries.get_mut(rule_index));
            let queries = queries.collect();
            client.add_stored_spellings(rule, queries, options).await?;
        }
        Ok(states)
    }

    /// Returns the held data subjects' queries for each rule, or none without a hold.
    async fn held_queries(
        &self,
        client: &MongoClient,
        held: &[Identifiers],
    ) -> Result<Vec<Vec<SubjectQuery>>, TargetError> {
        let mut by_rule = Vec::new();
        if held.is_empty() {
            return Ok(by_rule);
        }
        let options = self.primary_read_options();
        for rule in &self.rules {
            let mut queries = Vec::new();
            for identifiers in held {
                queries.push(SubjectQuery::new(rule, identifiers)?);
            }
            client
                .add_stored_spellings(rule, Vec::from_iter(&mut queries), &options)
                .await?;
            by_rule.push(queries);
        }
        Ok(by_rule)
    }

    /// Fails the data subjects whose erasure would affect others in an array, or change a document that a
    /// held one's would change too, before anything of theirs is erased.
    ///
    /// Returns for each rule the filters that its writes must exclude, because a document can change after this check.
    async fn guard_documents(
        &self,
        client: &MongoClient,
        states: &mut SubjectStates,
        guards: ErasureGuards<'_>,
    ) -> Result<Vec<Vec<Document>>, TargetError> {
        let options = self.primary_read_options();
        let held_queries = self.held_queries(client, guards.held).await?;
        let mut exclusions = Vec::new();
        for (rule_index, rule) in self.rules.iter().enumerate() {
            let (mut held, mut excluded) = (Vec::new(), Vec::new());
            for (held_rule, queries) in self.rules.iter().zip(&held_queries) {
                // Removing one data subject's elements leaves those of another intact.
                let is_separate = rule.take_out.is_some() && held_rule.take_out.is_some();
                if rule.collection == held_rule.collection && !is_separate {
                    let queries = Vec::from_iter(queries);
                    held.push(batch_filter(&queries));
                    excluded.push(any_case_filter(&queries));
                }
            }
            let mut queries: Vec<&SubjectQuery> = Vec::new();
            for state in states.iter().flatten() {
                queries.extend(state.queries.get(rule_index));
            }
            let is_held = client.find_shared(rule, &queries, &held, &options).await?;
            let arrays = client
                .guard_shared_arrays(rule, &queries, guards, &options)
                .await?;
            let active = states.iter_mut().filter(|state| state.is_ok());
            for ((state, refusal), is_held) in active.zip(arrays.refusals).zip(is_held) {
                let hold = || held_data_error(&format!("documents of {}", rule.collection));
                if let Some(error) = refusal.or_else(|| is_held.then(hold)) {
                    *state = Err(error);
                }
            }
            exclusions.push([excluded, arrays.unchecked].concat());
        }
        Ok(exclusions)
    }

    fn primary_read_options(&self) -> ReadOptions {
        ReadOptions {
            timeout: self.limits.response,
            ..ReadOptions::default()
        }
    }

    /// Counts each data subject's documents for each rule, several rules at a time.
    async fn count_by_rule(
        &self,
        client: &MongoClient,
        states: &[&mut SubjectState],
        options: &ReadOptions,
    ) -> Result<Vec<Vec<u64>>, TargetError> {
        let counts = Vec::from_iter(self.rules.iter().enumerate().map(
            |(rule_index, rule)| async move {
                client
                    .count_documents(rule, &queries_for_rule(states, rule_index), options)
                    .await
            },
        ));
        stream::iter(counts)
            .buffered(MAX_CONCURRENT_RULES)
            .try_collect()
            .await
    }

    /// Applies one collection's rules in order. Returns each rule's index, each data subject's
    /// number of documents, and the result of the write.
    async fn erase_collection(
        &self,
        client: &MongoClient,
        collection: &str,
        states: &[&mut SubjectState],
        exclusions: &[Vec<Document>],
        has_written: &AtomicBool,
    ) -> Result<Vec<(usize, Vec<u64>, WriteResult)>, TargetError> {
        let mut results = Vec::new();
        for (rule_index, (rule, excluded)) in self.rules.iter().zip(exclusions).enumerate() {
            if rule.collection != collection {
                continue;
            }
            let queries = queries_for_rule(states, rule_index);
            let counts = client
                .count_documents(rule, &queries, &self.primary_read_options())
                .await?;
            has_written.store(true, Ordering::Relaxed);
            // Write even if nothing matched. If the server is no longer the primary, the count may
            // be stale, and the write then fails.
            let result = client
                .erase_batch(rule, &queries, excluded, counts.iter().sum(), &self.limits)
                .await?;
            results.push((rule_index, counts, result));
        }
        Ok(results)
    }

    /// Applies each rule to the whole batch, and returns each data subject's evidence or error.
    async fn erase_subjects(
        &self,
        subjects: &[Subject<'_>],
        guards: ErasureGuards<'_>,
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let (client, _) = self.connect_and_validate(&self.erase_client).await?;
        let options = self.primary_read_options();
        let mut states = self.subject_states(&client, subjects, &options).await?;
        let exclusions = self.guard_documents(&client, &mut states, guards).await?;
        let mut active: Vec<&mut SubjectState> = states.iter_mut().flatten().collect();
        let (mut operation_time, mut erased_uncounted) = (None, false);
        let collections = BTreeSet::from_iter(
            self.rules
                .iter()
                .map(|rule| &rule.collection)
                .filter(|_| !active.is_empty()),
        );
        let has_written = AtomicBool::new(false);
        let erasures =
            Vec::from_iter(collections.into_iter().map(|name| {
                self.erase_collection(&client, name, &active, &exclusions, &has_written)
            }));
        let erased = stream::iter(erasures)
            .buffer_unordered(MAX_CONCURRENT_RULES)
            .try_concat();
        let mut erased = erased.await.map_err(|error| TargetError {
            maybe_applied: has_written.load(Ordering::Relaxed),
            ..error
        })?;
        erased.sort_by_key(|(rule_index, ..)| *rule_index);
        for (_, counts, result) in erased {
            operation_time = operation_time.max(result.operation_time);
            erased_uncounted |= result.documents > counts.iter().sum();
            for (state, count) in active.iter_mut().zip(counts) {
                state.counts.push(count);
            }
            for (index, error) in result.errors {
                if let Some(state) = active.get_mut(index) {
                    state.error.get_or_insert(error);
                }
            }
        }
        let results = states.into_iter().map(|state| {
            let state = state?;
            match state.error {
                Some(error) => Err(error),
                None => Ok(self.build_evidence(&state.counts, operation_time, erased_uncounted)),
            }
        });
        Ok(results.collect())
    }

    /// Builds the evidence from the document counts per rule. `erased_uncounted` means that
    /// documents written after the count were erased too, and cannot be attributed to a data
    /// subject.
    fn build_evidence(
        &self,
        counts: &[u64],
        operation_time: Option<bson::Timestamp>,
        erased_uncounted: bool,
    ) -> Evidence {
        let any_found = counts.iter().any(|count| *count > 0);
        let mut evidence = Evidence::from([Fact::Documents(self.counts_by_collection(counts))]);
        if any_found || !erased_uncounted {
            evidence.record(Fact::Found(any_found));
        }
        evidence.extend(operation_time.map(|at| Fact::OplogTimestamp([at.time, at.increment])));
        evidence
    }

    fn counts_by_collection(&self, counts: &[u64]) -> Counts {
        let mut documents = Counts::new();
        for (rule, count) in self.rules.iter().zip(counts) {
            // Several rules can name the same collection.
            *documents.entry(rule.collection.clone()).or_default() += count;
        }
        documents
    }

    /// Reports for each data subject whether the primary still has unerased documents. Secondaries
    /// are read too, but affect only the evidence and the residue period.
    async fn probe_subjects(
        &self,
        subjects: &[Subject<'_>],
        erasure_evidence: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let (client, topology) = self.connect_and_validate(&self.probe_client).await?;
        let options = ReadOptions {
            // A stale primary never reaches the erasure's oplog position, so it cannot answer. On a
            // sharded cluster, mongos has its own clock.
            after: erasure_evidence
                .iter()
                .filter_map(oplog_position)
                .max()
                .filter(|_| !topology.sharded),
            ..self.primary_read_options()
        };
        let mut states = self.subject_states(&client, subjects, &options).await?;
        let mut active: Vec<&mut SubjectState> = states.iter_mut().flatten().collect();
        let counts_by_rule = self.count_by_rule(&client, &active, &options).await?;
        for counts in counts_by_rule {
            for (state, count) in active.iter_mut().zip(counts) {
                state.counts.push(count);
            }
        }
        active.retain(|state| state.counts.iter().all(|count| *count == 0));
        let absent = if active.is_empty() {
            Presence::Present
        } else {
            let queries: Vec<Vec<&SubjectQuery>> = (0..self.rules.len())
                .map(|rule_index| queries_for_rule(&active, rule_index))
                .collect();
            let counting =
                client.count_confirmed_secondaries(&self.rules, &queries, &topology, &self.limits);
            let confirmed_secondaries = counting.await;
            let oplog_days = if topology.sharded {
                None
            } else {
                client.oplog_window_days(&self.limits).await?
            };
            self.probe_result_without_data(&topology, confirmed_secondaries, oplog_days)
        };
        let results = states.into_iter().map(|state| {
            let is_present = state?.counts.iter().any(|count| *count > 0);
            Ok(if is_present {
                Presence::Present
            } else {
                absent.clone()
            })
        });
        Ok(results.collect())
    }

    /// Builds the probe result for a data subject without matching documents, including the time by
    /// which the residue is gone.
    fn probe_result_without_data(
        &self,
        topology: &Topology,
        confirmed_secondaries: usize,
        oplog_days: Option<u32>,
    ) -> Presence {
        let now = Timestamp::now();
        let mut evidence = Evidence::default();
        let read_from = if topology.sharded {
            "primary of every shard"
        } else {
            "primary"
        };
        evidence.record(Fact::ReadFrom(read_from.into()));
        evidence.record(Fact::ReadAt(now));
        let mut days = residue_or_unbounded(self.residue, &mut evidence).days;
        let lagging = topology
            .secondaries
            .len()
            .saturating_sub(confirmed_secondaries);
        if !topology.secondaries.is_empty() {
            let secondaries = StandbyCounts {
                confirmed: confirmed_secondaries,
                lagging,
            };
            evidence.record(Fact::Secondaries(secondaries));
        }
        if lagging > 0 {
            days = days.max(LAGGING_SECONDARY_RESIDUE_DAYS);
        }
        match oplog_days {
            Some(oplog_days) => {
                evidence.record(Fact::OplogDays(oplog_days));
                days = days.max(oplog_days);
            }
            // A standalone server has no oplog.
            None if topology.sharded || topology.operation_time.is_some() => {
                evidence.record(Fact::OplogUnread("not read".into()));
            }
            None => {}
        }
        record_unsearched(topology, &mut evidence);
        Presence::Absent {
            evidence,
            residue_until: Some(Residue { days }.expires_at(now)),
        }
    }

    async fn export_subject(
        &self,
        subject: Subject<'_>,
        guards: ErasureGuards<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let mut queries = self.subject_queries(subject)?;
        let (client, topology) = self.connect_and_validate(&self.probe_client).await?;
        let options = self.primary_read_options();
        for (rule, query) in self.rules.iter().zip(&mut queries) {
            client
                .add_stored_spellings(rule, vec![query], &options)
                .await?;
        }
        let mut exporter = DocumentExporter {
            client: &client,
            guards,
            writer,
            limits: &self.limits,
        };
        let counts = exporter.export(&self.rules, &queries).await?;
        let mut evidence = self.build_evidence(&counts, None, false);
        record_unsearched(&topology, &mut evidence);
        Ok(evidence)
    }
}

/// Records the storage that neither an erasure nor an export can search.
fn record_unsearched(topology: &Topology, evidence: &mut Evidence) {
    if topology.atlas {
        evidence.record_names(Fact::NotSearched, ["Online Archive"]);
    }
}

/// Returns each data subject's query for one rule.
fn queries_for_rule<'p>(
    states: &'p [&mut SubjectState],
    rule_index: usize,
) -> Vec<&'p SubjectQuery> {
    states
        .iter()
        .filter_map(|state| state.queries.get(rule_index))
        .collect()
}

/// Reads the oplog timestamp from an erasure's evidence.
fn oplog_position(erasure_evidence: &Evidence) -> Option<bson::Timestamp> {
    let [time, increment] = erasure_evidence.oplog_timestamp()?;
    Some(bson::Timestamp { time, increment })
}

impl Connector for MongoDbConnector {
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
        self.limits
            .with_timeout(self.erase_subjects(subjects, guards))
            .boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erasure_evidence: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.limits
            .with_timeout(self.probe_subjects(subjects, erasure_evidence))
            .boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_guarded(subject, ErasureGuards::default(), writer)
    }

    fn export_guarded<'a>(
        &'a self,
        subject: Subject<'a>,
        guards: ErasureGuards<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_subject(subject, guards, writer).boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.limits.with_timeout(self.check_target()).boxed()
    }

    fn read_residue_bounds(&self) -> BoxFuture<'_, Result<Vec<ResidueBound>, TargetError>> {
        self.read_oplog_bound().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
