//! Defines the [`Connector`] trait, its result types, and the settings that all connectors share.
//!
//! A connector reports [`Presence::Absent`] only after a successful read, never because a response
//! is missing. It never puts an identifier, or a value from the target, into a [`TargetError`], an
//! [`Evidence`] or a log.

use std::time::Duration;

use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};

use crate::export::{ExportWriter, TableColumns};
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Evidence, Finding, Identifiers};
use domicile_ledger::workflow_file::Target;

/// The data subject of a request.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// The subject's identifiers. Their `Debug` output omits the values.
    pub identifiers: &'a Identifiers,
}

/// One result for each data subject, in input order.
pub type Answer<T> = Vec<Result<T, TargetError>>;

/// Merges early failures and later results into one result for each data subject, in input order.
/// `results` has no entry for a subject who already has a failure.
pub fn in_order<T>(
    failures: Vec<Option<TargetError>>,
    answers: impl IntoIterator<Item = Result<T, TargetError>>,
) -> Answer<T> {
    let mut answers = answers.into_iter();
    let all = failures.into_iter().map(|failure| match failure {
        Some(failure) => Err(failure),
        None => answers.next().unwrap_or_else(|| Err(unanswered())),
    });
    all.collect()
}

/// Returns the error for a data subject without a result, who must not count as erased.
pub fn unanswered() -> TargetError {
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
        bounded: Option<Timestamp>,
    },
    /// The probe found no data, but the target could still lose the erasure, for example in a
    /// crash. The step stays open and is probed again.
    Unsettled {
        /// What was read, when, and from where.
        evidence: Evidence,
        /// The delay before the next probe.
        again: Duration,
    },
    /// The data is still present, or has reappeared.
    StillThere,
}

/// How long erased bytes may remain in a target's own copies, such as backups, snapshots and log
/// segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Residue {
    /// Days after the erasure.
    pub days: u32,
}

impl Residue {
    /// Returns the latest time until which data that was erased at `erased_at` may remain.
    #[must_use]
    pub fn until(self, erased: Timestamp) -> Timestamp {
        erased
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
    ) -> BoxFuture<'a, Result<Answer<Evidence>, TargetError>>;

    /// Checks whether any data of `subjects` remains, using a different connection than the
    /// erasure. `erased` is the evidence that [`Connector::erase`] returned for each subject. It
    /// may be empty if it is no longer known, which weakens the proof.
    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<Answer<Presence>, TargetError>>;

    /// Streams all of a data subject's data to `writer`, and returns evidence of how much was
    /// exported. Uses the erasure rules, and includes rows that an erasure keeps. A retry starts
    /// again from the first chunk.
    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>>;

    /// Reads the columns of the exported tables, and of the tables with these names in any schema. Only SQL targets have a catalog.
    fn table_columns<'a>(
        &'a self,
        _tables: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<TableColumns>, TargetError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Checks the target's rules, and returns findings: errors, omissions and advice. Involves no
    /// data subject. A worker calls this when it starts serving the target and then periodically,
    /// so that problems surface before a request's deadline is at risk.
    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Returns how long erased bytes may remain, if the target is declared to keep copies.
    fn residue(&self) -> Option<Residue>;
}

/// A connector's timeouts. Every wait in a connector is bounded by these, and by no other limit.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The timeout for establishing a connection.
    pub connect: Duration,
    /// The timeout for one response, including that to a commit.
    pub answer: Duration,
    /// The timeout for acquiring a lock that another session holds.
    pub lock: Duration,
    /// The time budget for optional work: isolating the subject that made a batch fail, or finding
    /// out which subjects have any data. When it runs out, the remaining subjects are left for the
    /// next attempt, or are all processed.
    pub halving: Duration,
    /// How long to wait for standbys and replicas to catch up with the primary.
    pub standbys: Duration,
    /// The timeout for an entire erasure or probe that takes many round trips, such as a keyspace
    /// scan.
    pub whole: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(5),
            answer: Duration::from_secs(30),
            lock: Duration::from_secs(2),
            halving: Duration::from_secs(15),
            standbys: Duration::from_secs(2),
            whole: Duration::from_secs(300),
        }
    }
}

impl Limits {
    /// Runs an entire erasure or probe under the operation timeout.
    pub async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, TargetError>> + Send,
    ) -> Result<T, TargetError> {
        let done = tokio::time::timeout(self.whole, Box::pin(work)).await;
        done.unwrap_or_else(|_| {
            let words = format!(
                "the operation on the target timed out after {}s",
                self.whole.as_secs()
            );
            Err(TargetError::new(FailureReason::Timeout, words).mark_maybe_applied())
        })
    }
}

/// Returns the residue period that the target declares in `residueDays`.
pub fn residue_of(target: &Target) -> Option<Residue> {
    let days = target.residue_days.and_then(|d| u32::try_from(d).ok())?;
    Some(Residue { days })
}

/// The residue period, in days, for a target that does not set `residueDays`. It covers data that
/// no query returns, for example in an append-only log that awaits its rewrite, in the blocks of a
/// stream, or in a replica's files.
pub const ASSUMED_DAYS: u32 = 30;

/// Returns the declared residue period, or else the default. Records in `evidence` when the default
/// is used.
pub fn residue_or_assumed(
    residue: Option<Residue>,
    evidence: &mut serde_json::Map<String, serde_json::Value>,
) -> Residue {
    residue.unwrap_or_else(|| {
        let words =
            "the default residue period is assumed, because the target does not set residueDays";
        evidence.insert("residue".into(), words.into());
        Residue { days: ASSUMED_DAYS }
    })
}
