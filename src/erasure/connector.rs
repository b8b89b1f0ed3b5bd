//! Defines the [`Connector`] trait, its result types, and the settings that all connectors share.
//!
//! A connector is the driver with which a worker erases or exports a data subject's data in one
//! type of target. After an erasure, a probe reads the target again to verify that the data is
//! gone. Each operation returns evidence: a JSON record of what was done.
//!
//! A connector reports [`Presence::Absent`] only after a successful read, never because a response
//! is missing. It never puts an identifier, or a value from the target, into a [`TargetError`], an
//! [`Evidence`] or a log.

use std::time::Duration;

use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};

use crate::content_scan::reader::ContentReader;
use crate::export::{ExportWriter, TableColumns};
use crate::guards::{ErasureGuards, TargetVersion};
use crate::schema::Schema;
use domicile_api::rights_targets::{OptOutPurpose, RulesFile};
use domicile_requests::evidence::{Counts, Evidence, Fact};
use domicile_requests::model::{CorrectionValues, Finding, Identifiers, Severity};
use domicile_requests::residue::ResidueBound;
use domicile_requests::workflow_file::{Resolution, Target};
use domicile_shared::target_error::{FailureReason, TargetError};

/// The data subject of a request.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// The subject's identifiers. Their `Debug` output omits the values.
    pub identifiers: &'a Identifiers,
}

/// One result for each data subject, in input order.
pub type SubjectResults<T> = Vec<Result<T, TargetError>>;

/// Merges early failures and later results into one result for each data subject, in input order.
/// `results` has no entry for a subject who already has a failure.
pub fn merge_results<T>(
    failures: Vec<Option<TargetError>>,
    results: impl IntoIterator<Item = Result<T, TargetError>>,
) -> SubjectResults<T> {
    let mut results = results.into_iter();
    let merged = failures.into_iter().map(|failure| match failure {
        Some(failure) => Err(failure),
        None => results
            .next()
            .unwrap_or_else(|| Err(missing_result_error())),
    });
    merged.collect()
}

/// Returns the row counts of an erasure. For a large schema, it omits the tables without rows, which would
/// be most of each request's record.
pub(crate) fn erased_rows(mut counts: Counts) -> Fact {
    if counts.len() > RulesFile::MAX_INLINE_RULES {
        counts.retain(|_, count| *count > 0);
    }
    Fact::Rows(counts)
}

/// Returns the error for a data subject without a result, who must not count as erased.
pub fn missing_result_error() -> TargetError {
    TargetError::new(
        FailureReason::Protocol,
        "the connector returned no result for this data subject",
    )
}

/// The result of probing a target for a data subject's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The probe read the target and found no data.
    Absent {
        /// What was read, when, and from where.
        evidence: Evidence,
        /// The time until which erased bytes may remain in copies that serve no queries. `None` if
        /// no such copy is known.
        residue_until: Option<Timestamp>,
    },
    /// The probe found no data, but the target could still lose the erasure, for example in a
    /// crash. The worker probes again before it counts the erasure as complete.
    NotDurable {
        /// What was read, when, and from where.
        evidence: Evidence,
        /// The delay before the next probe.
        retry_after: Duration,
    },
    /// The data is still present, or has reappeared.
    Present,
}

/// The residue period: how long erased bytes may remain in a target's own copies, such as backups,
/// snapshots and log segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Residue {
    /// Days after the erasure.
    pub days: u32,
}

impl Residue {
    /// Returns the latest time until which data that was erased at `erased_at` may remain.
    #[must_use]
    pub fn expires_at(self, erased_at: Timestamp) -> Timestamp {
        erased_at
            .checked_add(SignedDuration::from_hours(i64::from(self.days) * 24))
            .unwrap_or(Timestamp::MAX)
    }
}

/// Erases, verifies and exports data subjects' data in one target system.
///
/// Every method is safe to retry with the same subjects, whatever the previous outcome, and
/// enforces its own timeout. An outer error applies to all given subjects. After any error, outer
/// or per subject, it is unknown what was erased.
pub trait Connector: Send + Sync {
    /// Erases the data of `subjects`, and returns the evidence for each.
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>>;

    /// Like [`Self::erase`], but commits only what `guards` allow. SQL targets apply all of
    /// them. The others apply at most the holds and the accepted omissions.
    fn erase_guarded<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        _guards: ErasureGuards<'a>,
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase(subjects)
    }

    /// Reads the identity of a SQL target's database and schema.
    fn read_version(&self) -> BoxFuture<'_, Result<Option<TargetVersion>, TargetError>> {
        match self.inner() {
            Some(inner) => inner.read_version(),
            None => Box::pin(std::future::ready(Ok(None))),
        }
    }

    /// Reads all tables and keys of a SQL target.
    fn read_schema(&self) -> BoxFuture<'_, Result<Schema, TargetError>> {
        match self.inner() {
            Some(inner) => inner.read_schema(),
            None => unsupported("this type of target has no tables"),
        }
    }

    /// Connects to a SQL target to read all of its rows. `role` is the read-only login at a store.
    fn open_reader<'a>(
        &'a self,
        role: &'a str,
    ) -> BoxFuture<'a, Result<Box<dyn ContentReader>, TargetError>> {
        match self.inner() {
            Some(inner) => inner.open_reader(role),
            None => unsupported("this type of target has no tables"),
        }
    }

    /// Checks whether any data of `subjects` remains, using a different connection than the
    /// erasure. `erased` is the evidence that [`Connector::erase`] returned for each subject. It
    /// may be empty if it is no longer known, which weakens the proof.
    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>>;

    /// Streams all of a data subject's data to `writer`, and returns evidence of how much was
    /// exported. Uses the erasure rules, and includes rows that an erasure keeps. A retry starts
    /// again from the first chunk.
    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>>;

    /// Like [`Self::export`], but applies the accepted omissions of `guards`. Without one, it fails where a
    /// pattern or a shared document would disclose other people's data.
    fn export_guarded<'a>(
        &'a self,
        subject: Subject<'a>,
        _guards: ErasureGuards<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export(subject, writer)
    }

    /// Returns the connector that this one wraps. Resolutions, opt-outs and corrections are
    /// forwarded to it by default.
    fn inner(&self) -> Option<&dyn Connector> {
        None
    }

    /// Looks up the accounts that match each subject on the primary, and returns the identifiers
    /// that each account yields, with the details of any `displayColumns` attached.
    fn resolve<'a>(
        &'a self,
        resolution: &'a Resolution,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Vec<Identifiers>>, TargetError>> {
        match self.inner() {
            Some(inner) => inner.resolve(resolution, subjects),
            None => unsupported(
                "this type of target cannot look up accounts: correct spec.resolve.target",
            ),
        }
    }

    /// Applies an opt-out from `purposes`. A successful result means that the change is durable and
    /// was read back.
    fn opt_out<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        purposes: &'a [OptOutPurpose],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        match self.inner() {
            Some(inner) => inner.opt_out(subjects, purposes),
            None => unsupported("this type of target cannot apply opt-outs"),
        }
    }

    /// Applies corrections. `values` has one element for each subject.
    fn correct<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        values: &'a [CorrectionValues],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        match self.inner() {
            Some(inner) => inner.correct(subjects, values),
            None => unsupported("this type of target cannot apply corrections"),
        }
    }

    /// Reads the columns of the exported tables, and of the tables with these names in any schema.
    /// Only SQL targets have a catalog.
    fn table_columns<'a>(
        &'a self,
        _tables: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<TableColumns>, TargetError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Checks the target's rules (the configured entries that select a data subject's data), and
    /// returns findings: errors, omissions (data that no rule covers) and advice. Involves no data
    /// subject. A worker calls this when it starts serving the target and then periodically, so
    /// that problems surface before a request's deadline is at risk.
    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Reads the settings other than `residueDays` from which [`Self::probe`] derives its date. While
    /// they are unchanged, no period may exceed the one that the probe used.
    fn read_residue_bounds(&self) -> BoxFuture<'_, Result<Vec<ResidueBound>, TargetError>> {
        match self.inner() {
            Some(inner) => inner.read_residue_bounds(),
            None => Box::pin(std::future::ready(Ok(Vec::new()))),
        }
    }

    /// Returns how long erased bytes may remain, if the target is declared to keep copies.
    fn residue(&self) -> Option<Residue>;
}

fn unsupported<'a, T: Send + 'a>(message: &'static str) -> BoxFuture<'a, Result<T, TargetError>> {
    let error = TargetError::new(FailureReason::Refused, message);
    Box::pin(std::future::ready(Err(error)))
}

/// A connector's timeouts. Every wait in a connector is bounded by these, and by no other limit.
#[derive(Clone, Copy, Debug)]
pub struct ConnectorLimits {
    /// The timeout for establishing a connection.
    pub connect: Duration,
    /// The timeout for one response, including that to a commit.
    pub response: Duration,
    /// The timeout for acquiring a lock that another session holds.
    pub lock: Duration,
    /// The time budget for optional work: isolating the subject that made a batch fail, or finding
    /// out which subjects have any data. When it runs out, the remaining subjects are left for the
    /// next attempt, or are all processed.
    pub bisection: Duration,
    /// How long to wait for standbys and replicas to catch up with the primary.
    pub replication: Duration,
    /// The timeout for an entire erasure or probe that takes many round trips, such as a keyspace
    /// scan.
    pub operation: Duration,
}

impl Default for ConnectorLimits {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(5),
            response: Duration::from_secs(30),
            lock: Duration::from_secs(2),
            bisection: Duration::from_secs(15),
            replication: Duration::from_secs(2),
            operation: Duration::from_secs(300),
        }
    }
}

/// Converts an error in a target's rules to a blocking finding. Returns any other error unchanged,
/// because it means that the rules could not be checked.
pub fn rule_error_to_finding(error: TargetError) -> Result<Finding, TargetError> {
    match error.reason {
        FailureReason::Missing | FailureReason::Refused => {
            Ok(Finding::new(Severity::Blocking, error.detail))
        }
        _ => Err(error),
    }
}

/// A cached connection that has been idle for this long is pinged before it is reused.
pub const PING_AFTER_IDLE: Duration = Duration::from_secs(1);

impl ConnectorLimits {
    /// Returns whether a cached connection was used recently or responds to `ping`.
    ///
    /// A partitioned or frozen primary does not close its connections. After a failover, each of
    /// them would otherwise delay a step by the whole response timeout.
    pub async fn is_connection_alive<E>(
        &self,
        idle_since: tokio::time::Instant,
        ping: impl Future<Output = Result<(), E>>,
    ) -> bool {
        idle_since.elapsed() < PING_AFTER_IDLE
            || matches!(tokio::time::timeout(self.connect, ping).await, Ok(Ok(())))
    }

    /// Runs an entire erasure or probe under the operation timeout.
    pub fn with_timeout<T>(
        &self,
        work: impl Future<Output = Result<T, TargetError>> + Send,
    ) -> impl Future<Output = Result<T, TargetError>> {
        self.with_timeout_message(work, |seconds| {
            format!("the operation on the target timed out after {seconds}s")
        })
    }

    /// Like [`Self::with_timeout`], but `message` builds the error message from the timeout in
    /// seconds.
    pub async fn with_timeout_message<T>(
        &self,
        work: impl Future<Output = Result<T, TargetError>> + Send,
        message: fn(u64) -> String,
    ) -> Result<T, TargetError> {
        let result = tokio::time::timeout(self.operation, Box::pin(work)).await;
        result.unwrap_or_else(|_| {
            let message = message(self.operation.as_secs());
            Err(TargetError::new(FailureReason::Timeout, message).mark_maybe_applied())
        })
    }
}

/// Returns the residue period that the target declares in `residueDays`.
pub fn declared_residue(target: &Target) -> Option<Residue> {
    let days = target.residue_days.and_then(|d| u32::try_from(d).ok())?;
    Some(Residue { days })
}

/// The ledger stores a time with every erasure that leaves copies. Where none is known, it gets this
/// period, which no outcome or letter shows.
const PLACEHOLDER_RESIDUE: Residue = Residue { days: 30 };

/// Returns the declared residue period of copies that the connector cannot inspect, such as an
/// append-only log or a replica's files. Without one, records in `evidence` that they have no time limit.
pub fn residue_or_unbounded(residue: Option<Residue>, evidence: &mut Evidence) -> Residue {
    residue.unwrap_or_else(|| {
        let message = "no time limit is known, because the target does not set residueDays";
        evidence.record(Fact::DefaultResidue(message.into()));
        PLACEHOLDER_RESIDUE
    })
}
