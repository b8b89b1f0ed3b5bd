//! Condition types and reasons, and the one way to set a condition.
//!
//! Owns the rule that a condition's transition time moves only when its status does; without it a failing
//! object would be written, seen and reconciled again for ever.
//! Never reads a clock: the time is an argument.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

use super::text::cut;

/// Everything is as specified (kstatus).
pub const READY: &str = "Ready";
/// Domicile is working towards what is specified (kstatus).
pub const RECONCILING: &str = "Reconciling";
/// A person must act before anything goes on (kstatus).
pub const STALLED: &str = "Stalled";
/// Writes are accepted.
pub const AVAILABLE: &str = "Available";
/// Every copy is where the policy permits.
pub const RESIDENT: &str = "Resident";
/// A commit survives the loss of an instance.
pub const DURABLE: &str = "Durable";
/// What was seen last is signed and kept.
pub const ATTESTED: &str = "Attested";

/// Instances have certificates that last, of an authority that lasts.
pub const CERTIFIED: &str = "Certified";

/// Every instance has a volume of the size and class asked for.
pub const PROVISIONED: &str = "Provisioned";

/// Any second of the days that backups are kept for can be restored.
pub const BACKED_UP: &str = "BackedUp";

/// The store has the databases, roles and extensions that its spec declares.
pub const DECLARED: &str = "Declared";

/// The poolers' connection pools, when full, leave part of `max_connections` for direct clients.
pub const POOLS_FIT: &str = "PoolsFit";

/// Of a policy: the API server refuses pods outside in namespaces that are labelled with it.
pub const ENFORCED: &str = "Enforced";
/// Of a policy: every copy of the stores under it is where it permits. Of a workflow: no changed rule forbids a pod where it is.
pub const RESPECTED: &str = "Respected";

/// Of a workflow: the ledger of requests could be read.
pub const BACKLOG_KNOWN: &str = "BacklogKnown";
/// Of a workflow: nothing is known that keeps requests from ending at its targets.
pub const TARGETS_READY: &str = "TargetsReady";
/// Of a workflow: the keys are there with which its requests are read, and people known again.
pub const KEYS_PRESENT: &str = "KeysPresent";
/// Of a workflow: as far as the targets show, nothing of a person is where no rule looks, but for what somebody has accepted.
pub const RULES_COMPLETE: &str = "RulesComplete";
/// Of a workflow: no request waits for a person to look at it, since nobody was found under it.
pub const REVIEWED: &str = "Reviewed";
/// Of a workflow: every legal deadline of an open request holds.
pub const DEADLINES_FEASIBLE: &str = "DeadlinesFeasible";
/// Of a workflow: its regions have as many workers as the deadlines need, within their limits.
pub const SCALED: &str = "Scaled";

/// Of a failover drill: it is over, and nothing of it is left. The reason is the verdict.
pub const ENDED: &str = "Ended";

/// Reasons, one word each. They are part of the interface: alerts and scripts match them.
pub mod reasons {
    /// As specified.
    pub const AS_SPECIFIED: &str = "AsSpecified";
    /// Instances are being made or are starting.
    pub const STARTING: &str = "Starting";
    /// Some instances are not ready.
    pub const DEGRADED: &str = "Degraded";
    /// No primary serves.
    pub const NO_PRIMARY: &str = "NoPrimary";
    /// The referenced policy doesn't exist.
    pub const POLICY_NOT_FOUND: &str = "PolicyNotFound";
    /// The policy doesn't permit this namespace.
    pub const NAMESPACE_NOT_PERMITTED: &str = "NamespaceNotPermitted";
    /// A region is asked for that the policy doesn't permit.
    pub const REGION_NOT_PERMITTED: &str = "RegionNotPermitted";
    /// A named Region doesn't exist.
    pub const REGION_NOT_FOUND: &str = "RegionNotFound";
    /// No node is lawful for an instance that is needed.
    pub const NO_LAWFUL_NODE: &str = "NoLawfulNode";
    /// A copy is where it may not be.
    pub const OUTSIDE: &str = "Outside";
    /// A changed rule forbids a copy where it is; it goes on for a while.
    pub const RULES_CHANGED: &str = "RulesChanged";
    /// A person's word was about something else.
    pub const NOT_CONFIRMED: &str = "NotConfirmed";
    /// A copy that was outside is stopped there; its volume is kept.
    pub const FENCED: &str = "Fenced";
    /// Somebody who is none of the store's instances replicates from it, and is cut off.
    pub const STRANGER: &str = "Stranger";
    /// The volume of a copy outside was erased, as its policy says.
    pub const ERASED: &str = "Erased";
    /// What was seen could not be signed or kept.
    pub const NOT_ATTESTED: &str = "NotAttested";
    /// One certificate authority takes the place of another.
    pub const ROTATING: &str = "Rotating";
    /// A certificate ends soon and could not be renewed.
    pub const ENDS_SOON: &str = "EndsSoon";
    /// The scheduler can't place a pod.
    pub const UNSCHEDULABLE: &str = "Unschedulable";
    /// The primary's volume claim is gone.
    pub const VOLUME_LOST: &str = "VolumeLost";
    /// What was asked for is being brought into force, one instance after another.
    pub const UPDATING: &str = "Updating";
    /// PostgreSQL doesn't run with the parameters asked for.
    pub const PARAMETERS_REFUSED: &str = "ParametersRefused";
    /// A database, role or extension that is declared can't be made.
    pub const DECLARATION_REFUSED: &str = "DeclarationRefused";
    /// The poolers can open as many connections as PostgreSQL has for applications, or more.
    pub const POOLS_TOO_LARGE: &str = "PoolsTooLarge";
    /// An instance can't go on by itself.
    pub const INSTANCE_FAILED: &str = "InstanceFailed";
    /// An object of a needed name belongs to somebody else.
    pub const NAME_TAKEN: &str = "NameTaken";
    /// The cluster's rules forbid an object that is needed: a quota, a LimitRange, Pod Security, a policy.
    pub const REFUSED: &str = "Refused";
    /// The API server couldn't be asked for something, or didn't do it; it is tried again.
    pub const APPLY_FAILED: &str = "ApplyFailed";
    /// The object can't be understood or is contradictory.
    pub const INVALID: &str = "Invalid";
    /// Left alone as the pause annotation asks.
    pub const PAUSED: &str = "Paused";
    /// Too few standbys stream.
    pub const STANDBYS_MISSING: &str = "StandbysMissing";
    /// Being deleted.
    pub const DELETING: &str = "Deleting";
    /// No node carries the witnesses of the region.
    pub const NO_NODES: &str = "NoNodes";
    /// The store's policy permits more than its namespace's.
    pub const BEYOND_CEILING: &str = "BeyondCeiling";
    /// A volume could be made anywhere.
    pub const STORAGE_CLASS_NOT_PERMITTED: &str = "StorageClassNotPermitted";
    /// The password that a person has set can't be used.
    pub const PASSWORD_UNUSABLE: &str = "PasswordUnusable";
    /// The StorageClass doesn't exist.
    pub const STORAGE_CLASS_NOT_FOUND: &str = "StorageClassNotFound";
    /// Volumes grow.
    pub const RESIZING: &str = "Resizing";
    /// Volumes are smaller than asked for, and their class doesn't let them grow.
    pub const VOLUME_CANNOT_GROW: &str = "VolumeCannotGrow";
    /// Volumes that exist are of another class than asked for, and stay so.
    pub const STORAGE_CLASS_KEPT: &str = "StorageClassKept";
    /// The admission policies are not installed.
    pub const ADMISSION_MISSING: &str = "AdmissionMissing";
    /// This version of Kubernetes doesn't show admission where a pod is bound.
    pub const KUBERNETES_TOO_OLD: &str = "KubernetesTooOld";
    /// A PrivacyDataStore that is referred to doesn't exist.
    pub const STORE_NOT_FOUND: &str = "StoreNotFound";
    /// This release has no connector for a target's type.
    pub const TARGET_NOT_SUPPORTED: &str = "TargetNotSupported";
    /// A target is where no pool of workers is.
    pub const NO_POOL: &str = "NoPool";
    /// A Secret that a target names isn't there, or lacks the key.
    pub const CREDENTIALS_MISSING: &str = "CredentialsMissing";
    /// The primary of a store says what keeps a workflow from erasing there.
    pub const STORE_HINDERS: &str = "StoreHinders";
    /// Workers can erase nobody from a target.
    pub const TARGET_FAILS: &str = "TargetFails";
    /// Requests of some people fail at a target.
    pub const REQUESTS_FAIL: &str = "RequestsFail";
    /// Workers have looked at a target, and find that requests can't end there as it is.
    pub const TARGET_NOT_READY: &str = "TargetNotReady";
    /// Open requests wait for a target that the workflow doesn't have any more.
    pub const TARGET_RETIRED: &str = "TargetRetired";
    /// Something of a person may be where no rule of a target looks.
    pub const RULES_LEAVE_OUT: &str = "RulesLeaveOut";
    /// Nobody was found under some requests, and a person is to look at them.
    pub const IN_REVIEW: &str = "InReview";
    /// The keys of a ledger that holds requests are gone or damaged.
    pub const KEYS_LOST: &str = "KeysLost";
    /// Some of them are.
    pub const KEYS_DAMAGED: &str = "KeysDamaged";
    /// A person has decided to go on without lost keys, and new ones are made.
    pub const LOST_KEYS_ACCEPTED: &str = "LostKeysAccepted";
    /// The ledger doesn't answer.
    pub const LEDGER_UNREACHABLE: &str = "LedgerUnreachable";
    /// Requests are open.
    pub const REQUESTS_OPEN: &str = "RequestsOpen";
    /// Open requests are past their legal deadline.
    pub const OVERDUE: &str = "Overdue";
    /// Requests will miss their legal deadline with as many workers as there may be.
    pub const TOO_FEW_WORKERS: &str = "TooFewWorkers";
    /// The ledger can be read, but not what is due.
    pub const DEMAND_UNKNOWN: &str = "DemandUnknown";
    /// Somebody else sets the number of workers.
    pub const SET_ELSEWHERE: &str = "SetElsewhere";
    /// A store's server has no connections for more workers.
    pub const NO_CONNECTIONS: &str = "NoConnections";
    /// The number of workers is only reported, as asked for.
    pub const RECOMMENDED: &str = "Recommended";
    /// No forecast is made.
    pub const NOT_PROJECTED: &str = "NotProjected";
    /// A BackupLocation that is referred to doesn't exist.
    pub const LOCATION_NOT_FOUND: &str = "LocationNotFound";
    /// A bucket can't be used.
    pub const BUCKET_FAILS: &str = "BucketFails";
    /// Where a bucket is, or who gets copies of it, can't be known.
    pub const WHEREABOUTS_UNKNOWN: &str = "WhereaboutsUnknown";
    /// No base backup is finished yet.
    pub const FIRST_BACKUP: &str = "FirstBackup";
    /// The last base backup is too old, or failed.
    pub const BACKUP_OVERDUE: &str = "BackupOverdue";
    /// A part of the log isn't in the bucket.
    pub const LOG_GAP: &str = "LogGap";
    /// Something of the newest base backup isn't in the bucket any more.
    pub const BACKUP_DAMAGED: &str = "BackupDamaged";
    /// The bucket deletes objects, or archives them, before they are done with.
    pub const OBJECTS_EXPIRE: &str = "ObjectsExpire";
    /// The log doesn't get into the bucket.
    pub const LOG_BEHIND: &str = "LogBehind";
    /// A backup is being restored.
    pub const RESTORING: &str = "Restoring";
    /// A backup can't be restored.
    pub const RESTORE_FAILS: &str = "RestoreFails";
    /// A store that people were erased from is restored, and no workflow erases from the new one.
    pub const NOT_A_TARGET: &str = "NotATarget";
    /// Nobody can say yet who was erased from a store that is restored.
    pub const LIST_INCOMPLETE: &str = "ListIncomplete";
    /// It can't be known at present.
    pub const UNKNOWN: &str = "Unknown";
    /// A failover drill waits for a good moment.
    pub const WAITING: &str = "Waiting";
    /// A failover drill is under way, or cleans up.
    pub const UNDER_WAY: &str = "UnderWay";
    /// A failover drill went as expected.
    pub const PASSED: &str = "Passed";
    /// A failover drill didn't go as expected, or couldn't have.
    pub const FAILED: &str = "Failed";
    /// A failover drill was ended before its end.
    pub const STOPPED: &str = "Stopped";
    /// It can't be said how a failover drill went.
    pub const UNCLEAR: &str = "Unclear";
    /// No good moment came for a failover drill.
    pub const SKIPPED: &str = "Skipped";
}

/// Reasons of events that are no condition's. As much a part of the interface.
pub mod event_reasons {
    /// Another instance is primary.
    pub const FAILOVER: &str = "Failover";
    /// A switchover can't be.
    pub const PROMOTE_REFUSED: &str = "PromoteRefused";
    /// A person accepted that data is lost, and it was acted on.
    pub const DATA_LOSS_ACCEPTED: &str = "DataLossAccepted";
    /// A person accepted that data is lost, and it wasn't acted on.
    pub const DATA_LOSS_NOT_ACCEPTED: &str = "DataLossNotAccepted";
    /// Clients get to know the next certificate authority.
    pub const AUTHORITY_ANNOUNCED: &str = "AuthorityAnnounced";
    /// The next certificate authority signs.
    pub const AUTHORITY_SWITCHED: &str = "AuthoritySwitched";
    /// A former certificate authority isn't trusted any more.
    pub const AUTHORITY_RETIRED: &str = "AuthorityRetired";
    /// A certificate authority can't be replaced as asked.
    pub const ROTATION_REFUSED: &str = "RotationRefused";
    /// Somebody else changed or removed attestations.
    pub const ATTESTATIONS_BROKEN: &str = "AttestationsBroken";
    /// A workflow's record lacks entries that were signed.
    pub const RECORD_BROKEN: &str = "RecordBroken";
    /// A region has another number of workers.
    pub const SCALED: &str = "Scaled";
    /// A store is broken on purpose, by a failover drill.
    pub const DRILL_BREAKS: &str = "DrillBreaks";
    /// A failover drill is over.
    pub const DRILL_ENDED: &str = "DrillEnded";
}

/// A condition as decided, without times: what `plan` and `report` speak in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConditionDraft {
    /// The type.
    pub kind: &'static str,
    /// True, False or Unknown.
    pub status: Option<bool>,
    /// One word.
    pub reason: &'static str,
    /// A sentence.
    pub message: String,
}

impl ConditionDraft {
    /// A condition that holds or doesn't.
    pub fn new(
        kind: &'static str,
        status: bool,
        reason: &'static str,
        message: impl Into<String>,
    ) -> Self {
        Self {
            kind,
            status: Some(status),
            reason,
            message: message.into(),
        }
    }

    /// A condition of which nothing can be said.
    pub fn unknown(kind: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            kind,
            status: None,
            reason,
            message: message.into(),
        }
    }
}

/// The longest message that is kept, in bytes.
const MESSAGE_MAX: usize = 2048;

/// The new condition list: `verdicts` in their order, transition times kept wherever the status is unchanged,
/// conditions of other types (set by others) kept at the end.
#[must_use]
pub fn merge(
    old: &[Condition],
    verdicts: &[ConditionDraft],
    generation: Option<i64>,
    now: Timestamp,
) -> Vec<Condition> {
    let mut new: Vec<Condition> = verdicts
        .iter()
        .map(|v| {
            let status = match v.status {
                Some(true) => "True",
                Some(false) => "False",
                None => "Unknown",
            };
            let since = old
                .iter()
                .find(|c| c.type_ == v.kind && c.status == status)
                .map_or_else(|| Time(now), |c| c.last_transition_time.clone());
            Condition {
                type_: v.kind.to_owned(),
                status: status.to_owned(),
                reason: v.reason.to_owned(),
                message: cut(&v.message, MESSAGE_MAX).to_owned(),
                last_transition_time: since,
                observed_generation: generation,
            }
        })
        .collect();
    new.extend(
        old.iter()
            .filter(|c| verdicts.iter().all(|v| v.kind != c.type_))
            .cloned(),
    );
    new
}

/// Whether a condition of this type is True.
#[must_use]
pub fn is_true(conditions: &[Condition], kind: &str) -> bool {
    conditions
        .iter()
        .any(|c| c.type_ == kind && c.status == "True")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn an_unchanged_verdict_gives_identical_bytes_whatever_the_time() {
        let verdicts = [ConditionDraft::new(READY, false, reasons::STARTING, "x")];
        let first = merge(&[], &verdicts, Some(1), at(1));
        assert_eq!(first, merge(&first, &verdicts, Some(1), at(99)));
    }

    #[test]
    fn the_transition_time_moves_with_the_status_only() {
        let first = merge(
            &[],
            &[ConditionDraft::new(READY, false, reasons::STARTING, "x")],
            Some(1),
            at(1),
        );
        let reworded = merge(
            &first,
            &[ConditionDraft::new(READY, false, reasons::DEGRADED, "y")],
            Some(2),
            at(5),
        );
        assert_eq!(reworded[0].last_transition_time, Time(at(1)));
        let turned = merge(
            &reworded,
            &[ConditionDraft::new(READY, true, reasons::AS_SPECIFIED, "z")],
            Some(2),
            at(9),
        );
        assert_eq!(turned[0].last_transition_time, Time(at(9)));
    }

    #[test]
    fn a_long_message_is_cut_at_a_character() {
        let long = "é".repeat(MESSAGE_MAX);
        let cut = merge(
            &[],
            &[ConditionDraft::new(READY, false, reasons::INVALID, long)],
            None,
            at(1),
        );
        assert!(cut[0].message.len() <= MESSAGE_MAX && cut[0].message.ends_with('é'));
    }
}
