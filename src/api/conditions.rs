//! The types and reasons of the status conditions of Domicile's custom resources, and the [`merge`]
//! function through which all conditions are set.
//!
//! A condition's transition time changes only when its status does. Otherwise, each status update
//! of a failing object would trigger another reconcile, in an endless loop. Callers pass in the
//! current time.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

use super::text::truncate;

/// The object matches its spec (kstatus).
pub const READY: &str = "Ready";
/// The operator is applying the spec (kstatus).
pub const RECONCILING: &str = "Reconciling";
/// Reconciliation cannot proceed without manual intervention (kstatus).
pub const STALLED: &str = "Stalled";
/// The store accepts writes.
pub const AVAILABLE: &str = "Available";
/// The residency policy permits the location of every data copy.
pub const RESIDENT: &str = "Resident";
/// Acknowledged commits survive the loss of an instance.
pub const DURABLE: &str = "Durable";
/// The instances are placed so that the store keeps accepting writes after the loss of any one node or zone.
pub const FAULT_TOLERANT: &str = "FaultTolerant";
/// The latest residency attestation is signed and stored.
pub const ATTESTED: &str = "Attested";

/// The instance certificates and their CA are valid and not about to expire.
pub const CERTIFIED: &str = "Certified";

/// Every instance has a volume of the requested size and StorageClass.
pub const PROVISIONED: &str = "Provisioned";

/// Point-in-time recovery is possible throughout the retention window.
pub const BACKED_UP: &str = "BackedUp";

/// The databases, roles and extensions in the store's spec exist.
pub const DECLARED: &str = "Declared";

/// The poolers' connection pools, when full, leave part of `max_connections` for direct clients.
pub const POOLS_FIT: &str = "PoolsFit";

/// No known vulnerability, privilege or compatibility setting weakens the store's or workflow's access boundaries.
pub const HARDENED: &str = "Hardened";
/// The import in `spec.import` is complete.
pub const IMPORTED: &str = "Imported";
/// The major version upgrade in `spec.postgres.upgrade` is complete.
pub const UPGRADED: &str = "Upgraded";
/// Domicile is tested with the PostgreSQL version of the store. Only present while it is not.
pub const VERSION_TESTED: &str = "VersionTested";

/// All Kubernetes clusters of a multi-cluster store or workflow have the same release and shared settings.
pub const CLUSTERS_AGREE: &str = "ClustersAgree";
/// At least two Kubernetes clusters hold each encryption key that is in use.
pub const KEYS_REPLICATED: &str = "KeysReplicated";
/// Every Kubernetes cluster that held an expired encryption key has deleted it.
pub const KEYS_DESTROYED: &str = "KeysDestroyed";

/// ResidencyPolicy: in namespaces labeled with the policy, the API server rejects pods on nodes that the policy does not permit.
pub const ENFORCED: &str = "Enforced";
/// ResidencyPolicy: Domicile can enforce every entry of `spec.permits` completely.
pub const ENFORCEABLE: &str = "Enforceable";
/// ResidencyPolicy: all data of the stores that use the policy is in permitted regions. RightsWorkflow: no change to the policy or a Region
/// has put a running pod in violation.
pub const RESPECTED: &str = "Respected";

/// RightsWorkflow: the operator could read the backlog from the ledger.
pub const BACKLOG_KNOWN: &str = "BacklogKnown";
/// RightsWorkflow: no known problem prevents requests from completing in a target.
pub const TARGETS_READY: &str = "TargetsReady";
/// RightsWorkflow: the keys that decrypt requests and recognize returning data subjects are available.
pub const KEYS_PRESENT: &str = "KeysPresent";
/// RightsWorkflow: the coverage scan found no omissions other than the accepted ones.
pub const RULES_COMPLETE: &str = "RulesComplete";
/// RightsWorkflow: the last content scans were complete and found no erased data subject.
pub const ERASURES_VERIFIED: &str = "ErasuresVerified";
/// RightsWorkflow: no request is waiting for manual review because it matched no data.
pub const REVIEWED: &str = "Reviewed";
/// RightsWorkflow: every open request can complete by its legal deadline.
pub const DEADLINES_FEASIBLE: &str = "DeadlinesFeasible";
/// RightsWorkflow: each region has the workers needed to meet the deadlines, within the pool limits.
pub const SCALED: &str = "Scaled";

/// FailoverDrill: the run has finished, and its temporary resources are removed. The reason is the verdict.
pub const ENDED: &str = "Ended";

/// Condition reasons. They are part of the public interface: alerts and scripts match on them.
pub mod reasons {
    /// The application database is closed until its import is complete.
    pub const IMPORTING: &str = "Importing";
    /// The preflight is running.
    pub const IMPORT_CHECKING: &str = "Checking";
    /// The import cannot continue until the blockers are resolved.
    pub const IMPORT_BLOCKED: &str = "Blocked";
    /// The preflight has passed, and the source is unchanged.
    pub const IMPORT_CHECKED: &str = "Checked";
    /// The data is being copied.
    pub const IMPORT_COPYING: &str = "Copying";
    /// The store is catching up with the source's changes.
    pub const IMPORT_SYNCHRONIZING: &str = "Synchronizing";
    /// The store is less than a second behind the source.
    pub const IMPORT_SYNCHRONIZED: &str = "Synchronized";
    /// The source is closed to applications, and the store is not open yet.
    pub const IMPORT_CUTTING_OVER: &str = "CuttingOver";
    /// The store is open, and the data is being compared.
    pub const IMPORT_VERIFYING: &str = "Verifying";
    /// The store is open, but the import has not released its source.
    pub const IMPORT_RELEASING: &str = "Releasing";
    /// The store is open, and its data matched the source.
    pub const IMPORT_COMPLETED: &str = "Completed";
    /// The store is open, but the comparison was interrupted.
    pub const IMPORT_UNVERIFIED: &str = "Unverified";
    /// The store is open, but its data differed from the source.
    pub const IMPORT_MISMATCH: &str = "Mismatch";
    /// The store is being deleted, and has released the source.
    pub const IMPORT_CANCELED: &str = "Canceled";

    /// The pods are being replaced with ones that have both major versions.
    pub const UPGRADE_INSTALLING: &str = "Installing";
    /// The upgrade is being rehearsed.
    pub const UPGRADE_CHECKING: &str = "Checking";
    /// The rehearsal has found blockers.
    pub const UPGRADE_BLOCKED: &str = "Blocked";
    /// The rehearsal has passed.
    pub const UPGRADE_CHECKED: &str = "Checked";
    /// The upgrade begins once the store is healthy and idle in the way that the message names.
    pub const UPGRADE_WAITING: &str = "Waiting";
    /// A major version upgrade is in progress.
    pub const UPGRADING: &str = "Upgrading";
    /// The primary runs the new version, but the upgrade is not complete.
    pub const UPGRADE_FINISHING: &str = "Finishing";
    /// All instances run the new version.
    pub const UPGRADE_COMPLETED: &str = "Completed";
    /// The upgrade failed, and the store runs the old version.
    pub const UPGRADE_FAILED: &str = "Failed";
    /// Support for the PostgreSQL version is based on its release notes.
    pub const UNTESTED: &str = "Untested";

    /// The observed state matches the spec.
    pub const AS_SPECIFIED: &str = "AsSpecified";
    /// The manifest or the Domicile release differs between Kubernetes clusters.
    pub const CLUSTERS_DIFFER: &str = "ClustersDiffer";
    /// The operator of another Kubernetes cluster is not connected to the store's primary.
    pub const CLUSTER_UNREACHABLE: &str = "ClusterUnreachable";
    /// This operator cannot use the coordination database of a multi-cluster store.
    pub const NOT_COORDINATED: &str = "NotCoordinated";
    /// An encryption key has not reached a second Kubernetes cluster.
    pub const KEYS_PENDING: &str = "KeysPending";
    /// Two Kubernetes clusters hold different encryption keys under the same name.
    pub const KEY_CONFLICT: &str = "KeyConflict";
    /// A Kubernetes cluster has not confirmed the deletion of an expired encryption key.
    pub const KEYS_REMAIN: &str = "KeysRemain";
    /// Instances are being created or are starting.
    pub const STARTING: &str = "Starting";
    /// Some instances are not ready.
    pub const DEGRADED: &str = "Degraded";
    /// The store has no primary that accepts writes.
    pub const NO_PRIMARY: &str = "NoPrimary";
    /// The referenced ResidencyPolicy does not exist.
    pub const POLICY_NOT_FOUND: &str = "PolicyNotFound";
    /// The residency policy cannot be used in this namespace.
    pub const NAMESPACE_NOT_PERMITTED: &str = "NamespaceNotPermitted";
    /// A requested region is not permitted by the residency policy.
    pub const REGION_NOT_PERMITTED: &str = "RegionNotPermitted";
    /// A referenced Region does not exist.
    pub const REGION_NOT_FOUND: &str = "RegionNotFound";
    /// No node that the residency policy permits is available for a required instance.
    pub const NO_LAWFUL_NODE: &str = "NoLawfulNode";
    /// A data copy is in a location that the residency policy does not permit.
    pub const OUTSIDE: &str = "Outside";
    /// A change to the policy or a Region has put a data copy in violation. It keeps running for a grace period.
    pub const RULES_CHANGED: &str = "RulesChanged";
    /// A confirmation annotation does not match the current state and was ignored.
    pub const NOT_CONFIRMED: &str = "NotConfirmed";
    /// An instance that violated the residency policy is stopped. Its volume is kept.
    pub const FENCED: &str = "Fenced";
    /// An unauthorized replication client connected to the store and was disconnected.
    pub const STRANGER: &str = "Stranger";
    /// The PVC of an instance that violated the residency policy was deleted (`FenceAndErase`).
    pub const ERASED: &str = "Erased";
    /// The residency attestation could not be signed or stored.
    pub const NOT_ATTESTED: &str = "NotAttested";
    /// A CA rotation is in progress.
    pub const ROTATING: &str = "Rotating";
    /// A certificate expires soon and could not be renewed.
    pub const ENDS_SOON: &str = "EndsSoon";
    /// A pod cannot be scheduled.
    pub const UNSCHEDULABLE: &str = "Unschedulable";
    /// The primary's PVC no longer exists.
    pub const VOLUME_LOST: &str = "VolumeLost";
    /// The volume of an instance is full.
    pub const VOLUME_FULL: &str = "VolumeFull";
    /// A rolling update of the instances is in progress.
    pub const UPDATING: &str = "Updating";
    /// PostgreSQL is not running with the requested parameters.
    pub const PARAMETERS_REFUSED: &str = "ParametersRefused";
    /// A database, role or extension in the spec could not be created.
    pub const DECLARATION_REFUSED: &str = "DeclarationRefused";
    /// The poolers can use up all the connections that PostgreSQL has for applications.
    pub const POOLS_TOO_LARGE: &str = "PoolsTooLarge";
    /// A pooler runs a PgBouncer version with a known vulnerability.
    pub const POOLER_VULNERABLE: &str = "PoolerVulnerable";
    /// An owner or a privilege in the application database exposes the erasure journal or the superuser.
    pub const UNSAFE_PRIVILEGES: &str = "UnsafePrivileges";
    /// The store uses a name that Domicile reserves.
    pub const RESERVED_NAME: &str = "ReservedName";
    /// The gateway accepts the token audience that all workflows share.
    pub const SHARED_AUDIENCE: &str = "SharedAudience";
    /// The desk's identity provider is not on the administrator's list.
    pub const ISSUER_NOT_ALLOWED: &str = "IssuerNotAllowed";
    /// A workflow would hold a store's data in a region that the store's residency policy forbids.
    pub const LAXER_THAN_STORE: &str = "LaxerThanStore";
    /// An instance has failed and needs manual intervention.
    pub const INSTANCE_FAILED: &str = "InstanceFailed";
    /// An object with a required name already exists and has a different owner.
    pub const NAME_TAKEN: &str = "NameTaken";
    /// A quota, LimitRange, Pod Security level or admission policy rejected a required object.
    pub const REFUSED: &str = "Refused";
    /// A request to the API server failed and will be retried.
    pub const APPLY_FAILED: &str = "ApplyFailed";
    /// The object cannot be parsed, or its spec is inconsistent.
    pub const INVALID: &str = "Invalid";
    /// Reconciliation is paused by the annotation `domicile.dev/pause`.
    pub const PAUSED: &str = "Paused";
    /// Too few standbys are streaming from the primary.
    pub const STANDBYS_MISSING: &str = "StandbysMissing";
    /// The loss of one node would stop the store from accepting writes.
    pub const DEPENDS_ON_NODE: &str = "DependsOnNode";
    /// The loss of one zone would stop the store from accepting writes.
    pub const DEPENDS_ON_ZONE: &str = "DependsOnZone";
    /// The object is being deleted.
    pub const DELETING: &str = "Deleting";
    /// No node matches the Region's criteria.
    pub const NO_NODES: &str = "NoNodes";
    /// The referenced residency policy permits more than the namespace's policy does.
    pub const BEYOND_CEILING: &str = "BeyondCeiling";
    /// The StorageClass could provision volumes outside the permitted regions.
    pub const STORAGE_CLASS_NOT_PERMITTED: &str = "StorageClassNotPermitted";
    /// A user-provided password cannot be used.
    pub const PASSWORD_UNUSABLE: &str = "PasswordUnusable";
    /// The StorageClass does not exist.
    pub const STORAGE_CLASS_NOT_FOUND: &str = "StorageClassNotFound";
    /// Volumes are being expanded.
    pub const RESIZING: &str = "Resizing";
    /// Volumes are smaller than requested, and their StorageClass does not allow expansion.
    pub const VOLUME_CANNOT_GROW: &str = "VolumeCannotGrow";
    /// Existing volumes keep a StorageClass that differs from the requested one.
    pub const STORAGE_CLASS_KEPT: &str = "StorageClassKept";
    /// The admission policies are not installed.
    pub const ADMISSION_MISSING: &str = "AdmissionMissing";
    /// This Kubernetes version does not expose the node of a pod binding to admission policies.
    pub const KUBERNETES_TOO_OLD: &str = "KubernetesTooOld";
    /// A residency policy lists a kind of data that can exist where Domicile cannot observe it.
    pub const UNOBSERVABLE_DATA: &str = "UnobservableData";
    /// A referenced PrivacyDataStore does not exist.
    pub const STORE_NOT_FOUND: &str = "StoreNotFound";
    /// This release has no connector for a target's type.
    pub const TARGET_NOT_SUPPORTED: &str = "TargetNotSupported";
    /// A target is in a region that has no worker pool.
    pub const NO_POOL: &str = "NoPool";
    /// A Secret that a target references does not exist or lacks the referenced key.
    pub const CREDENTIALS_MISSING: &str = "CredentialsMissing";
    /// A store's primary reports a problem that prevents the workflow from erasing data in it.
    pub const STORE_HINDERS: &str = "StoreHinders";
    /// All requests fail in a target.
    pub const TARGET_FAILS: &str = "TargetFails";
    /// Some requests fail in a target.
    pub const REQUESTS_FAIL: &str = "RequestsFail";
    /// The workers' check of a target found a problem that prevents requests from completing.
    pub const TARGET_NOT_READY: &str = "TargetNotReady";
    /// No worker has checked the current rules of a target yet.
    pub const RULES_UNCHECKED: &str = "RulesUnchecked";
    /// Open requests are waiting for a target that was removed from the workflow.
    pub const TARGET_RETIRED: &str = "TargetRetired";
    /// A target may hold personal data that is not covered by the rules.
    pub const RULES_LEAVE_OUT: &str = "RulesLeaveOut";
    /// The file in a target's `rulesFrom` does not exist, or has another digest.
    pub const RULES_FILE_MISSING: &str = "RulesFileMissing";
    /// The file in a target's `rulesFrom` is malformed or too large.
    pub const RULES_FILE_INVALID: &str = "RulesFileInvalid";
    /// A content scan found identifiers of data subjects who were erased.
    pub const ERASED_SUBJECTS_FOUND: &str = "ErasedSubjectsFound";
    /// A target has had no content scan, or its last one failed or skipped data.
    pub const SCAN_INCOMPLETE: &str = "ScanIncomplete";
    /// Some requests matched no data and are waiting for manual review.
    pub const IN_REVIEW: &str = "InReview";
    /// The encryption keys of a ledger that holds requests are missing or corrupt.
    pub const KEYS_LOST: &str = "KeysLost";
    /// Some of the ledger's encryption keys are missing or corrupt.
    pub const KEYS_DAMAGED: &str = "KeysDamaged";
    /// The workflow has used another ledger, whose legal holds and opt-outs the current one lacks.
    pub const LEDGER_REPLACED: &str = "LedgerReplaced";
    /// Another workflow erases the same data, and neither knows the other's legal holds.
    pub const WORKFLOWS_OVERLAP: &str = "WorkflowsOverlap";
    /// An administrator accepted the loss of the keys, and new keys are being generated.
    pub const LOST_KEYS_ACCEPTED: &str = "LostKeysAccepted";
    /// The ledger is unreachable.
    pub const LEDGER_UNREACHABLE: &str = "LedgerUnreachable";
    /// Deletion is blocked by privacy requests that are still open.
    pub const REQUESTS_OPEN: &str = "RequestsOpen";
    /// Open requests are past their legal deadline.
    pub const OVERDUE: &str = "Overdue";
    /// Requests will miss their legal deadline even with the maximum number of workers.
    pub const TOO_FEW_WORKERS: &str = "TooFewWorkers";
    /// Workers that the backlog needs are not ready.
    pub const WORKERS_MISSING: &str = "WorkersMissing";
    /// The ledger can be read, but its store does not accept writes.
    pub const LEDGER_NOT_WRITABLE: &str = "LedgerNotWritable";
    /// The ledger is reachable, but the backlog by deadline could not be read.
    pub const DEMAND_UNKNOWN: &str = "DemandUnknown";
    /// Another controller or a user sets the number of workers.
    pub const SET_ELSEWHERE: &str = "SetElsewhere";
    /// A store has no free PostgreSQL connections for additional workers.
    pub const NO_CONNECTIONS: &str = "NoConnections";
    /// The number of workers is reported but not set, because the scaling mode is `Recommend`.
    pub const RECOMMENDED: &str = "Recommended";
    /// The operator currently cannot project whether the deadlines will be met.
    pub const NOT_PROJECTED: &str = "NotProjected";
    /// A referenced BackupLocation does not exist.
    pub const LOCATION_NOT_FOUND: &str = "LocationNotFound";
    /// A bucket is unreachable or rejects requests.
    pub const BUCKET_FAILS: &str = "BucketFails";
    /// The location of a bucket or of its replication destinations cannot be determined.
    pub const WHEREABOUTS_UNKNOWN: &str = "WhereaboutsUnknown";
    /// A bucket is in its Region, but the object store does not report replication to other buckets.
    pub const REPLICATION_UNKNOWN: &str = "ReplicationUnknown";
    /// The first base backup has not completed yet.
    pub const FIRST_BACKUP: &str = "FirstBackup";
    /// The latest base backup is overdue or failed.
    pub const BACKUP_OVERDUE: &str = "BackupOverdue";
    /// The WAL archive has a gap.
    pub const LOG_GAP: &str = "LogGap";
    /// Objects of the latest base backup are missing from the bucket.
    pub const BACKUP_DAMAGED: &str = "BackupDamaged";
    /// A lifecycle rule of the bucket deletes objects that are still needed, or moves them to an
    /// archive storage class.
    pub const OBJECTS_EXPIRE: &str = "ObjectsExpire";
    /// WAL archiving is failing or behind.
    pub const LOG_BEHIND: &str = "LogBehind";
    /// A backup is being restored.
    pub const RESTORING: &str = "Restoring";
    /// A backup cannot be restored.
    pub const RESTORE_FAILS: &str = "RestoreFails";
    /// The source store of a restore has erasures, and no workflow erases from the restored store yet.
    pub const NOT_A_TARGET: &str = "NotATarget";
    /// The complete erasure journal of a restore's source store is not available yet.
    pub const LIST_INCOMPLETE: &str = "ListIncomplete";
    /// The state currently cannot be determined.
    pub const UNKNOWN: &str = "Unknown";
    /// A failover drill is waiting for its preconditions.
    pub const WAITING: &str = "Waiting";
    /// A failover drill is running or cleaning up.
    pub const UNDER_WAY: &str = "UnderWay";
    /// A failover drill met all its criteria.
    pub const PASSED: &str = "Passed";
    /// A failover drill missed a criterion, or the store would not have survived the fault.
    pub const FAILED: &str = "Failed";
    /// A failover drill was aborted.
    pub const STOPPED: &str = "Stopped";
    /// The result of a failover drill could not be determined.
    pub const UNCLEAR: &str = "Unclear";
    /// The preconditions of a failover drill were not met in time.
    pub const SKIPPED: &str = "Skipped";
}

/// Reasons that are used only in events. They are also part of the public interface.
pub mod event_reasons {
    /// Another instance became the primary.
    pub const FAILOVER: &str = "Failover";
    /// A requested switchover was rejected.
    pub const PROMOTE_REFUSED: &str = "PromoteRefused";
    /// An administrator accepted data loss, and the forced promotion was applied.
    pub const DATA_LOSS_ACCEPTED: &str = "DataLossAccepted";
    /// An administrator accepted data loss, but the forced promotion was not applied.
    pub const DATA_LOSS_NOT_ACCEPTED: &str = "DataLossNotAccepted";
    /// CA rotation: the new CA was added to the CA bundle that clients trust.
    pub const AUTHORITY_ANNOUNCED: &str = "AuthorityAnnounced";
    /// CA rotation: the new CA now signs certificates.
    pub const AUTHORITY_SWITCHED: &str = "AuthoritySwitched";
    /// CA rotation: the previous CA is no longer trusted.
    pub const AUTHORITY_RETIRED: &str = "AuthorityRetired";
    /// A requested CA rotation was rejected.
    pub const ROTATION_REFUSED: &str = "RotationRefused";
    /// Attestations were modified or removed by something other than the operator.
    pub const ATTESTATIONS_BROKEN: &str = "AttestationsBroken";
    /// A workflow's audit log lacks entries that were previously signed.
    pub const RECORD_BROKEN: &str = "RecordBroken";
    /// The number of workers in a region changed.
    pub const SCALED: &str = "Scaled";
    /// A worker was replaced because its node did not start it.
    pub const WORKER_REPLACED: &str = "WorkerReplaced";
    /// A failover drill injects its fault into a store.
    pub const DRILL_BREAKS: &str = "DrillBreaks";
    /// A failover drill has finished.
    pub const DRILL_ENDED: &str = "DrillEnded";
}

/// A condition without its transition time and observed generation, which [`merge`] adds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConditionDraft {
    /// Condition type, such as [`READY`].
    pub kind: &'static str,
    /// Condition status. `None` means `Unknown`.
    pub status: Option<bool>,
    /// Machine-readable reason, in CamelCase.
    pub reason: &'static str,
    /// Human-readable explanation.
    pub message: String,
}

impl ConditionDraft {
    /// Creates a condition with the status `True` or `False`.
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

    /// Creates a condition with the status `Unknown`.
    pub fn unknown(kind: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            kind,
            status: None,
            reason,
            message: message.into(),
        }
    }
}

/// Longer condition messages are truncated to this length.
const MAX_MESSAGE_BYTES: usize = 2048;

/// Returns the condition list that results from applying `drafts` to `existing`.
///
/// The drafts come first, in order, and keep their transition time if their status is unchanged.
/// Existing conditions of other types, which other writers set, are kept at the end.
#[must_use]
pub fn merge(
    existing: &[Condition],
    drafts: &[ConditionDraft],
    generation: Option<i64>,
    now: Timestamp,
) -> Vec<Condition> {
    let mut merged: Vec<Condition> = drafts
        .iter()
        .map(|draft| {
            let status = match draft.status {
                Some(true) => "True",
                Some(false) => "False",
                None => "Unknown",
            };
            let transition_time = existing
                .iter()
                .find(|c| c.type_ == draft.kind && c.status == status)
                .map_or_else(|| Time(now), |c| c.last_transition_time.clone());
            Condition {
                type_: draft.kind.to_owned(),
                status: status.to_owned(),
                reason: draft.reason.to_owned(),
                message: truncate(&draft.message, MAX_MESSAGE_BYTES).to_owned(),
                last_transition_time: transition_time,
                observed_generation: generation,
            }
        })
        .collect();
    merged.extend(
        existing
            .iter()
            .filter(|c| drafts.iter().all(|draft| draft.kind != c.type_))
            .cloned(),
    );
    merged
}

/// Returns whether the condition of type `kind` has the status `True`.
#[must_use]
pub fn is_true(conditions: &[Condition], kind: &str) -> bool {
    conditions
        .iter()
        .any(|c| c.type_ == kind && c.status == "True")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timestamp(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn merging_unchanged_condition_later_is_a_no_op() {
        let drafts = [ConditionDraft::new(READY, false, reasons::STARTING, "x")];
        let first = merge(&[], &drafts, Some(1), timestamp(1));
        assert_eq!(first, merge(&first, &drafts, Some(1), timestamp(99)));
    }

    #[test]
    fn transition_time_changes_only_with_status() {
        let first = merge(
            &[],
            &[ConditionDraft::new(READY, false, reasons::STARTING, "x")],
            Some(1),
            timestamp(1),
        );
        let reason_changed = merge(
            &first,
            &[ConditionDraft::new(READY, false, reasons::DEGRADED, "y")],
            Some(2),
            timestamp(5),
        );
        assert_eq!(reason_changed[0].last_transition_time, Time(timestamp(1)));
        let status_changed = merge(
            &reason_changed,
            &[ConditionDraft::new(READY, true, reasons::AS_SPECIFIED, "z")],
            Some(2),
            timestamp(9),
        );
        assert_eq!(status_changed[0].last_transition_time, Time(timestamp(9)));
    }

    #[test]
    fn truncates_long_message_at_char_boundary() {
        let long = "é".repeat(MAX_MESSAGE_BYTES);
        let merged = merge(
            &[],
            &[ConditionDraft::new(READY, false, reasons::INVALID, long)],
            None,
            timestamp(1),
        );
        assert!(merged[0].message.len() <= MAX_MESSAGE_BYTES && merged[0].message.ends_with('é'));
    }
}
