//! The NATS JetStream connector, with which a worker erases and exports a data subject's messages
//! in one stream. Each rule of the target is a NATS subject template, such as
//! `orders.{customerId}.>`. The type `Subject` is a data subject (a person), not a NATS subject.
//!
//! The server overwrites messages that are deleted individually, but leaves purged messages in its
//! files. The connector therefore prefers deletion if the stream allows it. It never reads from a
//! mirror that has stopped following its origin.
//!
//! A probe is the read that verifies an erasure. Evidence is the JSON record of an operation, which
//! is stored with the request.
//!
//! - `subjects`: expands the templates into one data subject's filters
//! - `jetstream`: reads, deletes and purges messages through the JetStream API
//! - `stream`: derives from a stream's state how to erase, and where erased messages may remain
//! - `export`: exports a data subject's messages
//! - `checks`: finds problems in permissions, stream settings and related streams
//! - `connection`: connects and sends API requests
//! - `login`: selects the credentials
//! - `url`: parses the server URL

mod checks;
mod connection;
mod export;
mod jetstream;
mod login;
mod stream;
mod subjects;
mod url;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use jiff::Timestamp;
use tokio::sync::Mutex;

use self::connection::NatsConnection;
use self::jetstream::EraseCounts;
use self::stream::{ResidueState, StreamInfo};
use self::subjects::{SubjectFilters, SubjectTemplates, matches, overlaps};
use domicile_erasure::connector::{
    Connector, ConnectorLimits, Presence, Residue, Subject, SubjectResults, declared_residue,
    merge_results, residue_or_unbounded,
};
use domicile_erasure::credentials::CredentialsVersion;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::guards::{ErasureGuards, held_data_error};
use domicile_requests::evidence::{Evidence, Fact, ReplicaCounts};
use domicile_requests::model::{Finding, Identifiers};
use domicile_requests::workflow_file::{Target, TargetLogin};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Maximum number of data subjects that are processed concurrently. Each may hold one message in
/// memory.
const MAX_CONCURRENT_SUBJECTS: usize = 16;
/// Up to this many wildcard filters are sent to the server individually. With more, the stream's
/// subjects are listed and matched locally, because the server scans all subjects for each wildcard
/// filter.
const MAX_WILDCARD_FILTERS: usize = 4;

/// The connector for one JetStream stream.
pub struct NatsConnector {
    credentials_dir: PathBuf,
    login: TargetLogin,
    stream: Arc<str>,
    /// The streams that the workflow also erases from.
    target_streams: Vec<String>,
    /// The NATS subject templates, one per rule.
    subjects: SubjectTemplates,
    /// The target's `residueDays`: how long erased data is declared to remain in files and backups.
    residue: Option<Residue>,
    limits: ConnectorLimits,
    erase_connection: Mutex<Option<NatsConnection>>,
    probe_connection: Mutex<Option<NatsConnection>>,
}

/// A data subject's NATS subject filters, or the error that prevented building them.
type FiltersResult = Result<SubjectFilters, TargetError>;

impl NatsConnector {
    /// Creates the connector without connecting. Fails if a subject template is invalid.
    pub fn new(
        target: &Target,
        stream: &str,
        subjects: &[String],
        target_streams: &[String],
        credentials_dir: &Path,
        limits: ConnectorLimits,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            credentials_dir: credentials_dir.join(&target.name),
            login: target.login.clone(),
            stream: stream.into(),
            target_streams: target_streams.to_vec(),
            subjects: SubjectTemplates::parse(subjects, target.system.required())?,
            residue: declared_residue(target),
            limits,
            erase_connection: Mutex::new(None),
            probe_connection: Mutex::new(None),
        })
    }

    /// Takes the connection out of the cache `slot`, or connects, and then fetches and validates
    /// the stream's current state.
    async fn connect_and_validate(
        &self,
        slot: &mut Option<NatsConnection>,
    ) -> Result<(NatsConnection, StreamInfo), TargetError> {
        let version = CredentialsVersion::read(&self.credentials_dir);
        let mut cached = slot.take().filter(|cached| cached.is_usable(&version));
        loop {
            let fresh = cached.is_none();
            let connection = match cached.take() {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            match connection.stream_info().await {
                Ok(stream) => {
                    self.ensure_templates_fit_stream(&stream)?;
                    stream.ensure_mirror_connected()?;
                    return Ok((connection, stream));
                }
                // The server may have restarted since the last use.
                Err(e) if !fresh && e.reason == FailureReason::Unreachable => {}
                Err(e) => return Err(e),
            }
        }
    }

    /// Fails if a rule's subject cannot occur in the stream, because every data subject would then
    /// appear to be erased.
    fn ensure_templates_fit_stream(&self, stream: &StreamInfo) -> Result<(), TargetError> {
        let Some(stream_subjects) = stream.stored_subjects() else {
            return Ok(());
        };
        // Messages from other streams keep their original subjects.
        if stream.origins().next().is_some() {
            return Ok(());
        }
        match self.subjects.first_unmatched(&stream_subjects) {
            None => Ok(()),
            Some(subject) => Err(TargetError::new(
                FailureReason::Missing,
                format!(
                    "the NATS subject {subject} matches none of the subjects of stream {} ({}); correct it in the workflow",
                    self.stream,
                    stream_subjects.join(", ")
                ),
            )),
        }
    }

    /// Builds each data subject's filters. If the batch has many wildcard filters, replaces them
    /// with the matching subjects that exist.
    async fn resolve_filters(
        &self,
        connection: &NatsConnection,
        subjects: &[Subject<'_>],
    ) -> Result<Vec<FiltersResult>, TargetError> {
        let filters_for = |subject: &Subject<'_>| self.subjects.expand(subject.identifiers);
        let mut batch: Vec<FiltersResult> = subjects.iter().map(filters_for).collect();
        let rules = self.subjects.rules.iter().enumerate();
        let wildcard_rules: Vec<_> = rules.filter(|(_, rule)| rule.has_wildcard()).collect();
        let is_wildcard = |rule_index: &usize| {
            wildcard_rules
                .iter()
                .any(|(wildcard_rules, _)| wildcard_rules == rule_index)
        };
        let filters = batch.iter().flatten().flatten();
        if filters
            .filter(|(rule_index, _)| is_wildcard(rule_index))
            .count()
            <= MAX_WILDCARD_FILTERS
        {
            return Ok(batch);
        }
        for (rule_index, rule) in wildcard_rules {
            let mut filters_by_key: HashMap<String, Vec<(usize, String)>> = HashMap::new();
            for (subject_index, filters) in batch.iter_mut().enumerate() {
                let Ok(filters) = filters else { continue };
                let previous = std::mem::take(filters).into_iter();
                let (by_rule, others): (SubjectFilters, _) =
                    previous.partition(|(filters_for, _)| *filters_for == rule_index);
                *filters = others;
                for (_, filter) in by_rule {
                    let entries = filters_by_key.entry(rule.owner_key(&filter)).or_default();
                    entries.push((subject_index, filter));
                }
            }
            let visit = |subject: &str| {
                for (subject_index, filter) in filters_by_key
                    .get(&rule.owner_key(subject))
                    .into_iter()
                    .flatten()
                {
                    if matches(filter, subject)
                        && let Some(Ok(filters)) = batch.get_mut(*subject_index)
                    {
                        filters.insert((rule_index, subject.to_owned()));
                    }
                }
            };
            connection
                .for_each_subject(&rule.wildcard_filter, visit)
                .await?;
        }
        Ok(batch)
    }

    /// Deletes or purges each data subject's messages, and returns their evidence or error.
    async fn erase_subjects(
        &self,
        subjects: &[Subject<'_>],
        held: &[Identifiers],
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let mut slot = self.erase_connection.lock().await;
        let (connection, stream) = self.connect_and_validate(&mut slot).await?;
        let methods = stream.erasure_methods()?;
        let batch = self.resolve_filters(&connection, subjects).await?;
        let rule_count = self.subjects.rules.len();
        let held = Arc::new(self.subjects.expand_held(held));
        let tasks = batch.into_iter().map(|filters| {
            let (connection, held) = (connection.clone(), held.clone());
            async move {
                let mut by_rule = vec![EraseCounts::default(); rule_count];
                for (rule_index, filter) in check_holds(&connection, filters?, &held).await? {
                    let erased = connection.erase(&filter, methods).await;
                    let partly_erased = by_rule.iter().any(|erased| erased.total() > 0);
                    let erased = erased.map_err(|f| {
                        if partly_erased {
                            f.mark_maybe_applied()
                        } else {
                            f
                        }
                    })?;
                    if let Some(counts) = by_rule.get_mut(rule_index) {
                        counts.deleted += erased.deleted;
                        counts.purged += erased.purged;
                    }
                }
                Ok(by_rule)
            }
            .boxed()
        });
        // Some messages may have been erased before the error.
        let erased = run_concurrently(tasks.collect())
            .await
            .map_err(TargetError::mark_maybe_applied)?;
        release_connection(&mut slot, connection, &erased);
        let evidence = |by_rule: Vec<EraseCounts>| self.erasure_evidence(&by_rule, &stream);
        Ok(erased.into_iter().map(|e| e.map(evidence)).collect())
    }

    fn erasure_evidence(&self, by_rule: &[EraseCounts], stream: &StreamInfo) -> Evidence {
        let rules = self.subjects.rules.iter().zip(by_rule);
        let messages = rules
            .map(|(rule, erased)| (rule.text.clone(), erased.total()))
            .collect();
        let found = by_rule.iter().any(|erased| erased.total() > 0);
        let mut evidence = Evidence::from([Fact::Messages(messages)]);
        evidence.record(Fact::Found(found));
        evidence.record(Fact::ErasedAt(Timestamp::now()));
        if stream.has_files() && by_rule.iter().any(|erased| erased.purged > 0) {
            let message = "purged messages were not overwritten; their bytes remain until JetStream removes the stream's file blocks \
                that hold them";
            evidence.record(Fact::PurgeResidue(message.into()));
        }
        evidence
    }

    /// Reports for each data subject whether a message still matches one of their filters. `erased`
    /// is the evidence of the erasures, in the order of `subjects`.
    async fn probe_subjects(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let mut slot = self.probe_connection.lock().await;
        let (connection, stream) = self.connect_and_validate(&mut slot).await?;
        let batch = self.resolve_filters(&connection, subjects).await?;
        let tasks = batch.into_iter().map(|filters| {
            let connection = connection.clone();
            async move {
                for (_, filter) in filters? {
                    if connection.has_message(&filter).await? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            .boxed()
        });
        let present = run_concurrently(tasks.collect()).await?;
        release_connection(&mut slot, connection, &present);
        let results = present.into_iter().enumerate().map(|(index, present)| {
            if present? {
                return Ok(Presence::Present);
            }
            self.probe_result_without_data(&stream, erased.get(index))
        });
        Ok(results.collect())
    }

    /// Builds the probe result for a data subject without matching messages.
    fn probe_result_without_data(
        &self,
        stream: &StreamInfo,
        erased: Option<&Evidence>,
    ) -> Result<Presence, TargetError> {
        let now = Timestamp::now();
        let erased_at = erased.and_then(Evidence::erased_at);
        let elapsed = erased_at.map(|erased_at: Timestamp| {
            let elapsed = now.duration_since(erased_at);
            Duration::try_from(elapsed).unwrap_or_default()
        });
        let mut evidence = Evidence::from([Fact::ReadAt(now)]);
        let storage = if stream.has_files() {
            "files"
        } else {
            "memory"
        };
        evidence.record(Fact::StreamStorage(storage.into()));
        if stream.replica_count() > 0 {
            let (total, lagging) = (stream.replica_count(), stream.lagging_replica_count());
            let confirmed = total - lagging;
            evidence.record(Fact::Replicas(ReplicaCounts { confirmed, lagging }));
        }
        let residue_until = match stream.residue_state(elapsed) {
            ResidueState::Unknown => {
                let message = "failed to verify the erasure: the time of the erasure was not recorded. The stream's files, replicas or \
                 sources may still hold the erased messages, so the erasure must be repeated";
                return Err(TargetError::new(FailureReason::Protocol, message));
            }
            ResidueState::MayReappear(again) => {
                return Ok(Presence::NotDurable {
                    evidence,
                    retry_after: again,
                });
            }
            ResidueState::Nothing => None,
            ResidueState::Unserved => {
                Some(residue_or_unbounded(self.residue, &mut evidence).expires_at(now))
            }
        };
        Ok(Presence::Absent {
            evidence,
            residue_until,
        })
    }
}

/// Fails if a stored subject matches one of `filters` and one of `held`. A filter that could match such a subject
/// is replaced by the subjects that were checked, so that the erasure spares a held message that arrives later.
async fn check_holds(
    connection: &NatsConnection,
    filters: SubjectFilters,
    held: &[String],
) -> FiltersResult {
    let mut checked = SubjectFilters::new();
    for (rule_index, filter) in filters {
        if !held.iter().any(|held| overlaps(held, &filter)) {
            checked.insert((rule_index, filter));
            continue;
        }
        let mut is_held = false;
        let visit = |subject: &str| {
            is_held |= held.iter().any(|held| matches(held, subject));
            checked.insert((rule_index, subject.to_owned()));
        };
        connection.for_each_subject(&filter, visit).await?;
        if is_held {
            return Err(held_data_error("messages"));
        }
    }
    Ok(checked)
}

fn timeout_message(seconds: u64) -> String {
    format!(
        "timed out after {seconds}s searching the JetStream stream; use NATS subjects without wildcards where possible"
    )
}

/// Runs the tasks with bounded concurrency, and returns their results in order. Stops at the first
/// error that affects the whole target.
async fn run_concurrently<T>(
    tasks: Vec<BoxFuture<'static, Result<T, TargetError>>>,
) -> Result<Vec<Result<T, TargetError>>, TargetError> {
    let mut results = Vec::with_capacity(tasks.len());
    let mut running = futures::stream::iter(tasks).buffered(MAX_CONCURRENT_SUBJECTS);
    while let Some(result) = running.next().await {
        match result {
            Err(error) if error.reason.is_target_wide() => return Err(error),
            result => results.push(result),
        }
    }
    Ok(results)
}

/// Caches a connection, unless a request was denied. The permission may be granted later, but this
/// connection would remember the denial.
fn release_connection<T>(
    slot: &mut Option<NatsConnection>,
    connection: NatsConnection,
    results: &[Result<T, TargetError>],
) {
    let is_denied = |a: &Result<T, TargetError>| {
        a.as_ref()
            .is_err_and(|f| f.reason == FailureReason::Refused)
    };
    if !results.iter().any(is_denied) {
        *slot = Some(connection);
    }
}

impl Connector for NatsConnector {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.limits
            .with_timeout_message(self.erase_subjects(subjects, &[]), timeout_message)
            .boxed()
    }

    fn erase_guarded<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        guards: ErasureGuards<'a>,
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        async move {
            let (passed, refusals) = self.subjects.overmatches.screen(subjects, guards);
            let erasure = self.erase_subjects(&passed, guards.held);
            let erased = self
                .limits
                .with_timeout_message(erasure, timeout_message)
                .await?;
            Ok(merge_results(refusals, erased))
        }
        .boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.limits
            .with_timeout_message(self.probe_subjects(subjects, erased), timeout_message)
            .boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.limits
            .with_timeout_message(self.export_subject(subject, writer), timeout_message)
            .boxed()
    }

    fn export_guarded<'a>(
        &'a self,
        subject: Subject<'a>,
        guards: ErasureGuards<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        let overmatches = &self.subjects.overmatches;
        overmatches.export(self, subject, guards, writer).boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.check_target().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
