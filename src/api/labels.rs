//! Labels, annotations and finalizers that Domicile sets or reads. All are defined here, so that a
//! search for a constant finds every use.
//!
//! A store is a PostgreSQL cluster, and a workflow processes privacy requests. A term is the number
//! of a primary election, as in Raft.

/// Standard label for the tool that manages an object. Always set to [`MANAGED_BY_VALUE`].
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// Value of [`MANAGED_BY`] and of an EndpointSlice's own managed-by label.
pub const MANAGED_BY_VALUE: &str = "domicile.dev";
/// Name of the store that an object belongs to.
pub const STORE: &str = "domicile.dev/store";
/// Name of the instance that an object belongs to.
pub const INSTANCE: &str = "domicile.dev/instance";
/// On an attestation ConfigMap: the name of the attested store. [`STORE`] is not used, because
/// objects with that label are deleted with the store.
pub const ATTESTATIONS_OF: &str = "domicile.dev/attestations-of";
/// On a pod or PVC: the Region in which the instance is placed.
pub const REGION: &str = "domicile.dev/region";
/// On a PVC: the zone in which the instance is placed, if a zone was chosen.
pub const ZONE: &str = "domicile.dev/zone";
/// On a deleted worker pod that its node did not start. Other workers avoid that node while the pod
/// exists.
pub const UNSTARTED_WORKER: &str = "domicile.dev/unstarted-worker";
/// Hash of the template from which a pod was built. A pod with a different hash is outdated.
pub const TEMPLATE_HASH: &str = "domicile.dev/template-hash";
/// Annotation on a pod of a store with a maintenance window: the last `metadata.generation` of the
/// store at which the pod was up to date.
pub const STORE_GENERATION: &str = "domicile.dev/store-generation";
/// Annotation with the keys of the labels and annotations that come from the store's spec.
pub const CUSTOM_METADATA: &str = "domicile.dev/custom-metadata";
/// Hash of a pod's node requirements, excluding the zone. An unscheduled pod is recreated when this
/// hash changes.
pub const NODES_HASH: &str = "domicile.dev/nodes-hash";
/// Hash of the PostgreSQL parameters with which a pod was created. It limits restarts to one per
/// parameter change.
pub const PARAMETERS_HASH: &str = "domicile.dev/parameters-hash";
/// On a node: the Region in which the operator verified it to be. Kubelets cannot set this label,
/// because the NodeRestriction admission plugin reserves its prefix; see
/// <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/#noderestriction>.
pub const NODE_REGION: &str = "node-restriction.kubernetes.io/domicile-region";
/// On a namespace: the ResidencyPolicy that limits everything in the namespace. Pods are bound only
/// to nodes that it permits, and a store's policy must be at least as restrictive.
pub const RESIDENCY: &str = "domicile.dev/residency";
/// On a Region: confirms a change that makes running instances violate their residency policy. The
/// value is the generation that the change replaces. Admission rejects such a change without it.
pub const CONFIRM: &str = "domicile.dev/confirm";
/// Standard label for the application that an object is part of. Set to [`NAME_VALUE`] on
/// Domicile's admission policies.
pub const NAME: &str = "app.kubernetes.io/name";
/// Value of [`NAME`].
pub const NAME_VALUE: &str = "domicile";
/// Well-known node label for the zone.
pub const NODE_ZONE: &str = "topology.kubernetes.io/zone";
/// Well-known node label for the cloud region.
pub const NODE_TOPOLOGY_REGION: &str = "topology.kubernetes.io/region";
/// Well-known node label for the host name.
pub const NODE_HOSTNAME: &str = "kubernetes.io/hostname";
/// On a PVC: the highest term in which its instance was the primary. A store that adopts retained
/// PVCs starts from the one with the highest term.
pub const PRIMARY_TERM: &str = "domicile.dev/primary-term";
/// On a pooler pod: the name of its store.
pub const POOLER: &str = "domicile.dev/pooler";
/// On a PVC: marks a spare, the extra standby that the operator adds during a node drain.
pub const SPARE: &str = "domicile.dev/spare";
/// On a PVC: the StorageClass that the spec named explicitly when the PVC was created.
pub const STORAGE_CLASS: &str = "domicile.dev/storage-class";
/// On a PodDisruptionBudget: why evictions are blocked, and the remedy.
pub const EXPLANATION: &str = "domicile.dev/explanation";
/// On the `-rw` and `-ro` EndpointSlices: the term of the primary that wrote them. It never
/// decreases.
pub const TERM: &str = "domicile.dev/term";
/// On a StorageClass: `"true"` declares that its volumes stay in the region of the node for which
/// they were provisioned, even though they have no node affinity.
pub const STAYS_IN_REGION: &str = "domicile.dev/stays-in-region";
/// On a PVC: the time at which its instance was marked for removal because of a residency
/// violation.
pub const LEAVES_SINCE: &str = "domicile.dev/leaves-since";
/// On a PVC: the time since which a change to the residency rules forbids its instance's location.
/// The instance keeps running for a grace period.
pub const TOLERATED_SINCE: &str = "domicile.dev/tolerated-since";
/// On a store: requests that the instances that violate the residency policy be stopped now. The
/// value is the confirmation code from the `Resident` condition, so it applies to that violation
/// only. The operator removes the annotation.
pub const STOP_OUTSIDE: &str = "domicile.dev/stop-outside";
/// On a store: pauses reconciliation while set to `"true"`.
pub const PAUSE_RECONCILIATION: &str = "domicile.dev/pause";
/// On a store: while set to `"true"`, the PodDisruptionBudget allows one eviction without waiting
/// for a temporary standby or for the turn of the local Kubernetes cluster. The eviction can block
/// writes until the instance is back.
pub const NODE_MAINTENANCE: &str = "domicile.dev/node-maintenance";
/// Finalizer that blocks a store's deletion until its deletion policy has been applied to its PVCs.
pub const STORE_FINALIZER: &str = "domicile.dev/store";
/// On a store: requests a switchover to the named instance. The current primary performs it. The
/// operator removes the annotation afterward, or reports why the switchover is not possible.
pub const PROMOTE: &str = "domicile.dev/promote";
/// On a store: a comma-separated list of instances to fence. While listed, an instance keeps
/// PostgreSQL stopped and is not a candidate in elections.
pub const FENCE: &str = "domicile.dev/fence";
/// On a store: the instances that a failover drill suspends, and until when, as a JSON
/// [`StandStill`](crate::suspension::StandStill). The suspension ends at that time, or earlier if
/// the operator removes the annotation.
pub const STAND_STILL: &str = "domicile.dev/stand-still";
/// On a store: `INSTANCE@TERM` forces the promotion of that instance, which can lose acknowledged
/// commits. The promotion does not wait for the instances that know which commits were
/// acknowledged. It applies only if `TERM` is the instance's current term. An administrator sets it
/// as a last resort; the operator removes it and records an event.
pub const ACCEPT_DATA_LOSS: &str = "domicile.dev/accept-data-loss";
/// On a store: starts a CA rotation. The value, such as `10m`, is how long clients may keep using
/// their current CA bundle. The operator creates a new CA, adds it to every bundle, then switches
/// signing to it and removes the annotation.
pub const ROTATE_AUTHORITY: &str = "domicile.dev/rotate-authority";
/// On a store: `now` requests a base backup, `drill` requests a restore test, and `forget` deletes
/// the backups that no key can decrypt. The operator removes the annotation once the action has
/// started.
pub const BACKUP: &str = "domicile.dev/backup";
/// On an instance or worker pod: the latest version of its mounted Secrets and ConfigMaps. Updating
/// it makes the kubelet refresh the files immediately, which otherwise takes up to two minutes.
pub const FILES_CHANGED: &str = "domicile.dev/files-changed";
/// On a restore test pod: the name of the store whose backups it tests. [`STORE`] is not used,
/// because a pod with that label is an instance.
pub const DRILL_OF: &str = "domicile.dev/drill-of";
/// Name of the FailoverDrill that an object belongs to.
pub const FAILOVER_DRILL: &str = "domicile.dev/failover-drill";
/// On a ConfigMap of signed reports: the name of the FailoverDrill. [`FAILOVER_DRILL`] is not used,
/// because objects with that label are deleted when a run ends.
pub const DRILL_REPORTS_OF: &str = "domicile.dev/drill-reports-of";
/// Finalizer that blocks a FailoverDrill's deletion until its temporary resources are removed.
pub const FAILOVER_DRILL_FINALIZER: &str = "domicile.dev/failover-drill";
/// On a ConfigMap of audit log signatures: the name of the RightsWorkflow. [`WORKFLOW`] is not
/// used, because objects with that label are deleted with the workflow.
pub const RECORD_OF: &str = "domicile.dev/record-of";
/// Name of the RightsWorkflow that an object belongs to.
pub const WORKFLOW: &str = "domicile.dev/workflow";
/// Standard label for an object's component within its application. Set to `gateway`, `worker` or
/// `desk` on the objects of a RightsWorkflow.
pub const COMPONENT: &str = "app.kubernetes.io/component";
/// Finalizer that blocks a RightsWorkflow's deletion until its requests are closed.
pub const RIGHTS_FINALIZER: &str = "domicile.dev/rights";
/// On a RightsWorkflow: an administrator sets `"true"` to allow deletion while requests are still
/// open.
pub const ABANDON_REQUESTS: &str = "domicile.dev/abandon-requests";
/// On a RightsWorkflow: an administrator sets `"true"` to reject new requests while the deletion
/// waits for the open ones.
pub const DRAIN_REQUESTS: &str = "domicile.dev/drain-requests";
/// On a RightsWorkflow: an administrator accepts that lost keys are unrecoverable, so that the
/// workflow continues with new keys. The value is `REASON@TIME` of the `KeysPresent` condition, so
/// it applies to that loss only. The operator removes the annotation and records an event.
pub const ACCEPT_LOST_KEYS: &str = "domicile.dev/accept-lost-keys";
/// On a RightsWorkflow: an administrator accepts that its ledger lacks the legal holds and opt-outs of
/// an earlier one. The `Ready` condition gives the value, which identifies that one loss.
pub const ACCEPT_LOST_LEDGER: &str = "domicile.dev/accept-lost-ledger";
/// On a workflow's key Secret: a JSON record of the ledger in which the workflow has stored data.
pub const LEDGER: &str = "domicile.dev/ledger";
/// On a store's backup keys Secret: a JSON record of the events after which the erasure journal in the
/// bucket may be incomplete.
pub const ERASURE_HISTORY: &str = "domicile.dev/erasure-history";
/// On a RightsWorkflow: a comma-separated list of regions in which the operator should resume
/// scaling the workers, although a user or another controller last set their number. An
/// administrator sets it, and the operator removes it after taking over.
pub const TAKE_REPLICAS: &str = "domicile.dev/take-replicas";
/// On a multi-cluster store: a comma-separated list of clusters that were removed from
/// `spec.clusters`, and whose copies of the encryption keys an administrator confirms as destroyed.
pub const CLUSTER_DESTROYED: &str = "domicile.dev/cluster-destroyed";
/// On a workflow's key Secret: requests submitted before this time can no longer be decrypted,
/// because their keys are lost.
pub const KEYS_LOST_AT: &str = "domicile.dev/keys-lost-at";
/// Like [`KEYS_LOST_AT`], but for the keys of individual days: a JSON object that maps each day to
/// the time at which an administrator accepted the loss.
pub const LOST_DAYS: &str = "domicile.dev/keys-lost-days";
