//! Decides what one step has achieved, from its evidence.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};

use super::{Limitation, Retention, RetentionScope};
use crate::evidence::{Evidence, Fact, FactKind, RetirementReason, TaskResult};
use crate::model::FinalOutcome;
use crate::view::StepView;

/// For binary logs that are never purged, the MySQL connector records a longer residue period than this.
const MAX_BINARY_LOG_RETENTION: SignedDuration = SignedDuration::from_hours(3_659 * 24);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepOutcome {
    pub result: StepResult,
    pub residue: Residue,
    pub(super) limitations: BTreeSet<Limitation>,
    /// The identifiers by which some rule could not search.
    pub(super) unsearched: BTreeSet<String>,
    pub(super) retained: Vec<Retention>,
    /// Also true if the result of an erasure was lost, or the step was ended after an erasure.
    pub(super) may_have_deleted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepResult {
    Pending,
    /// A connector has carried out the step's operation.
    Done,
    NoMatch,
    RetainedInPart,
    Retained,
    Attested(TaskResult),
    Skipped(Option<RetirementReason>),
}

/// Copies of erased data in files, replicas or backups. A later variant or time is the weaker promise.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Residue {
    None,
    Until(Timestamp),
    /// The places in which copies can remain without a time limit.
    Unbounded(BTreeSet<&'static str>),
}

impl Residue {
    pub(super) fn extend(&mut self, other: Self) {
        match (&mut *self, other) {
            (Self::Unbounded(places), Self::Unbounded(more)) => places.extend(more),
            (_, other) => *self = other.max(self.clone()),
        }
    }

    #[must_use]
    pub fn until(&self) -> Option<Timestamp> {
        match self {
            Self::Until(until) => Some(*until),
            Self::None | Self::Unbounded(_) => None,
        }
    }

    #[must_use]
    pub fn unbounded_in(&self) -> Vec<String> {
        match self {
            Self::Unbounded(places) => places.iter().map(ToString::to_string).collect(),
            Self::None | Self::Until(_) => Vec::new(),
        }
    }
}

impl StepOutcome {
    #[must_use]
    pub fn of(step: &StepView) -> Self {
        let no_evidence = Evidence::default();
        let evidence = step.evidence.as_ref().unwrap_or(&no_evidence);
        let result = classify(step.outcome.as_ref(), evidence);
        let mut outcome = Self {
            result,
            residue: Residue::None,
            limitations: BTreeSet::new(),
            unsearched: BTreeSet::new(),
            retained: Vec::new(),
            may_have_deleted: match result {
                StepResult::Done
                | StepResult::RetainedInPart
                | StepResult::Attested(TaskResult::Done)
                | StepResult::Skipped(Some(RetirementReason::ErasedManually)) => true,
                StepResult::Pending | StepResult::NoMatch | StepResult::Retained => false,
                StepResult::Attested(_) | StepResult::Skipped(_) => has_erasure(evidence),
            },
        };
        match &step.outcome {
            Some(FinalOutcome::Bounded { .. }) if step.residue_overdue => {
                outcome.leave_unbounded("files or backups past their date");
            }
            Some(FinalOutcome::Bounded { until }) => outcome.residue = Residue::Until(*until),
            Some(FinalOutcome::Excepted { section }) => outcome.retain(
                step,
                Some(section.clone()),
                RetentionScope::Target(evidence.exception()),
            ),
            _ => {}
        }
        if let StepResult::Skipped(reason) = result {
            outcome.limitations.extend(match reason {
                // The step under the new name, or of the new request, covers the system.
                Some(RetirementReason::Renamed | RetirementReason::Resubmitted) => None,
                Some(RetirementReason::Unresolved) => Some(Limitation::MissingIdentifier),
                Some(RetirementReason::ErasedManually) => Some(Limitation::Unverified),
                Some(RetirementReason::Decommissioned | RetirementReason::RuleRemoved) | None => {
                    Some(Limitation::RemovedSystem)
                }
            });
        }
        for accepted in step
            .omissions
            .iter()
            .map(|omission| omission.accepted.as_ref())
        {
            match accepted.map(|a| (a.reason.as_str(), a.because.clone())) {
                Some(("NobodyInIt", _)) => {}
                Some(("KeptKnowingly", ground)) => {
                    outcome.retain(step, ground, RetentionScope::Omission);
                }
                Some(("ErasedOtherwise", _)) => outcome.limit(Limitation::ErasedSeparately),
                _ => outcome.limit(Limitation::NotCovered),
            }
        }
        outcome.account_for(step, evidence);
        outcome
    }

    /// The match has no wildcard, so that a new fact does not compile until it has a place here.
    fn account_for(&mut self, step: &StepView, evidence: &Evidence) {
        use Fact::*;
        for fact in evidence.facts() {
            match fact {
                Erasures(parts) | Shards(parts) => {
                    parts.iter().for_each(|part| self.account_for(step, part));
                }
                Probe(probe) => self.account_for(step, &probe),
                Retained(tables) => {
                    for kept in tables {
                        self.retain(step, Some(kept.basis), RetentionScope::Table(kept.table));
                    }
                }
                SharedIdentifiers(_) => self.limit(Limitation::SharedIdentifier),
                SharedRowsKept(_) | PartlyExportedTables(_) | ExcludedInReview(_) => {
                    self.limit(Limitation::SharedRecords);
                }
                MissingIdentifiers(by_rule) => {
                    self.unsearched.extend(by_rule.into_values().flatten());
                }
                RetentionOnlyTopics(_) => self.limit(Limitation::ErasedSeparately),
                UnreadableTables(_) | Withheld(_) => self.limit(Limitation::NotCovered),
                NotSearched(_) => self.limit(Limitation::PossibleArchive),
                Attestation(TaskResult::Notified) => self.limit(Limitation::Unconfirmed),
                Attestation(TaskResult::Done | TaskResult::NothingHeld) => {
                    self.limit(Limitation::Unverified);
                }
                BackupsSuspended(_) => self.leave_unbounded("suspended backups"),
                RetainedVolumes(_) => self.leave_unbounded("retained volumes"),
                UndeliveredExport(_) => self.leave_unbounded("undelivered export"),
                StatementLogs(_) => self.leave_unbounded("database logs"),
                FreeSpaceResidue(_) => self.leave_unbounded("free space of tables"),
                StaleViews(_) | StaleViewsUnknown(_) => self.leave_unbounded("materialized views"),
                DefaultResidue(_) => self.leave_unbounded("files or backups without residueDays"),
                BinaryLogs(_) => {
                    if let Some(FinalOutcome::Bounded { until }) = &step.outcome
                        && let Some(read_at) = evidence.read_at()
                        && until.duration_since(read_at) > MAX_BINARY_LOG_RETENTION
                    {
                        self.leave_unbounded("binary logs");
                    }
                }
                // These decide the result of the step, or the conclusion of the request.
                Found(_) | Rows(_) | Accounts(_) | SelectedAccounts(_) | RetirementReason(_)
                | Exception(_) => {}
                // The ledger lists these among the omissions of the step.
                LateRules(_) => {}
                // The connector has included these in the residue period.
                Replicated(_)
                | ReplicationUnknown(_)
                | ReplicaBuckets(_)
                | ReplicaBucketsUnknown(_)
                | StreamStorage(_)
                | PersistenceFiles(_)
                | OplogUnread(_)
                | OplogDays(_)
                | LockedVersions(_)
                | LockedUntil(_)
                | SoftDeletedUntil(_)
                | PurgeResidue(_)
                | BackupResidueDays(_)
                | RewriteDays(_)
                | Assumption(_)
                | Standbys(_)
                | StandbysNote(_)
                | Secondaries(_)
                | Replicas(_)
                | ReplicasNote(_)
                | ConnectedReplicas(_)
                | AcknowledgedReplicas(_)
                | LaggingReplicas(_) => {}
                // These say how much was done, when, where and by whom, or describe unfinished work.
                RedisKeys(_)
                | Messages(_)
                | Documents(_)
                | Records(_)
                | RecordCount(_)
                | Files(_)
                | ObjectVersions(_)
                | IncompleteUploads(_)
                | Tombstones(_)
                | AwaitsSelection(_)
                | EarlierDeletion(_)
                | Contradictory(_)
                | SelectOnlyOne(_)
                | Approved(_)
                | ResponseLost(_)
                | Lsn(_)
                | OplogTimestamp(_)
                | TransactionId(_)
                | SystemIdentifier(_)
                | ServerId(_)
                | EndOffsets(_)
                | ErasedAt(_)
                | RespondedAt(_)
                | JournalEntry(_)
                | JournalUnarchived(_)
                | RuleDigests(_)
                | IncompatibleTables(_)
                | RedisCounters(_)
                | RowKeys(_)
                | EncryptedRowKeys(_)
                | FormerSteps(_)
                | ReadAt(_)
                | ReadFrom(_)
                | Coverage(_)
                | ExportedBytes(_)
                | PossibleSecrets(_)
                | AttestedBy(_)
                | ExceptedBy(_)
                | RetiredBy(_)
                | RetiredAt(_)
                | Unknown(..) => {}
            }
        }
    }

    fn limit(&mut self, limitation: Limitation) {
        self.limitations.insert(limitation);
    }

    fn leave_unbounded(&mut self, place: &'static str) {
        self.residue.extend(Residue::Unbounded([place].into()));
    }

    fn retain(&mut self, step: &StepView, ground: Option<String>, scope: RetentionScope) {
        let target = step.target.clone();
        self.retained.push(Retention {
            ground,
            target,
            scope,
        });
    }
}

fn classify(outcome: Option<&FinalOutcome>, evidence: &Evidence) -> StepResult {
    let retained = |in_part| {
        if in_part {
            StepResult::RetainedInPart
        } else {
            StepResult::Retained
        }
    };
    match outcome {
        None => StepResult::Pending,
        Some(FinalOutcome::Retired) => StepResult::Skipped(evidence.retirement_reason()),
        Some(FinalOutcome::Attested) => {
            StepResult::Attested(evidence.attestation().unwrap_or(TaskResult::Notified))
        }
        // Without a reason code, a connector has reported the exception for what it could not erase.
        Some(FinalOutcome::Excepted { .. }) => {
            retained(has_erasure(evidence) || !evidence.has(FactKind::Exception))
        }
        Some(FinalOutcome::Absent | FinalOutcome::Bounded { .. }) if keeps_rows(evidence) => {
            let changed_no_row = |erasure: &Evidence| {
                erasure
                    .rows()
                    .is_some_and(|rows| rows.values().all(|count| *count == 0))
            };
            retained(
                !evidence
                    .erasures()
                    .is_some_and(|erasures| erasures.iter().all(changed_no_row)),
            )
        }
        Some(
            FinalOutcome::Absent
            | FinalOutcome::Bounded { .. }
            | FinalOutcome::Exported
            | FinalOutcome::Applied,
        ) => match evidence.found() {
            Some(false) => StepResult::NoMatch,
            Some(true) | None => StepResult::Done,
        },
    }
}

fn keeps_rows(evidence: &Evidence) -> bool {
    let erasures = evidence.erasures().unwrap_or_default();
    evidence.has(FactKind::Retained)
        || erasures
            .iter()
            .chain([evidence])
            .any(|part| part.has(FactKind::SharedRowsKept))
}

fn has_erasure(evidence: &Evidence) -> bool {
    evidence.has(FactKind::Erasures) && evidence.found() != Some(false)
}
