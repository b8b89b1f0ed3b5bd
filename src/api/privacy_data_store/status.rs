//! The status of a `PrivacyDataStore`, which is one replicated PostgreSQL cluster.
//!
//! The operator writes the status, and each instance applies the fields that describe its own
//! state.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, MicroTime};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{InstanceElsewhere, InstanceStatus, RightsAccess};
use crate::names::BUCKET_WITNESS_UID_PREFIX;
use crate::schema::{conditions_schema, date_time_schema};
use crate::store_backup::{BackupStatus, RestoreRecord};

/// Observed state of the store, written by the operator and the instances.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PrivacyDataStoreStatus {
    /// Conditions of the store. `Ready`: the store matches its spec. `Reconciling`: the operator is applying the spec. `Stalled`: manual
    /// intervention is required. `Available`: the primary accepts writes, and commits are not blocked by a missing standby. `Resident`: the
    /// residency policy permits the location of every data copy. `Durable`: acknowledged commits survive the loss of an instance.
    /// `FaultTolerant`: the instances are placed so that the store keeps accepting writes after the loss of any one node or zone.
    /// `Attested`: the latest residency attestation is signed and stored in the ConfigMap `STORE-attestations`. `Certified`: the instance
    /// certificates are valid and not about to expire. `Provisioned`: the volumes match `spec.storage`. `BackedUp`: point-in-time recovery
    /// is possible for the last `spec.backup.keepDays` days. `Declared`: the databases, roles and extensions in the spec exist. `PoolsFit`:
    /// the connection pools fit within `max_connections`. `Hardened`: no known vulnerability or privilege weakens the store's access
    /// boundaries. `Imported`: the import in `spec.import` is complete.
    /// Multi-cluster stores also have these conditions. `ClustersAgree`: all Kubernetes
    /// clusters have the same release and store-wide settings. `KeysReplicated`: at least two clusters hold each encryption key.
    /// `KeysDestroyed`: every cluster has deleted the expired keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "conditions_schema")]
    pub conditions: Vec<Condition>,

    /// The `metadata.generation` that this status is based on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub observed_generation: Option<i64>,

    /// Number of ready instances and number of desired instances, for example `3/3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16))]
    pub summary: Option<String>,

    /// Election term of the current primary. The term increases with each election and never decreases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub term: Option<i64>,

    /// Name of the current primary instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub primary: Option<String>,

    /// Size of the store's largest volume. `spec.storage.size` cannot be reduced below this value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub volume_size: Option<String>,

    /// Retained PersistentVolumeClaims (PVCs) of instances that were removed from the store. Until you delete them, they keep their old
    /// data, including data that has since been erased from the store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub kept_volumes: Vec<String>,

    /// Set if `spec.postgres.image` was rejected because it cannot run or upgrade the store's data. The instances keep running their
    /// previous image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub refused_image: Option<RefusedImage>,

    /// PostgreSQL system identifier of the store, set after initialization. While it is set, no instance runs `initdb` to create an empty
    /// database. It stays the same after a major version upgrade, although PostgreSQL then reports another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub system_identifier: Option<String>,

    /// Random identifier of the restore that initialized the store, set together with `systemIdentifier`. It distinguishes two restores of
    /// the same backup, which have the same system identifier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub restore_id: Option<String>,

    /// Status of each instance in this Kubernetes cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub instances: Vec<InstanceStatus>,

    /// Last known status of the instances in the other Kubernetes clusters of a multi-cluster store. Reported by an instance in this
    /// cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub elsewhere: Vec<InstanceElsewhere>,

    /// Failover configuration that the instances have agreed on. It lists the voters, the synchronous standbys, and the instances that can
    /// be promoted. Reported by the primary. If the primary is in another Kubernetes cluster, a local instance that is in contact with the
    /// primary reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    // Uses `MapMerge` because kube's `StructMerge` emits a key that CRD schemas do not support.
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub configuration: Option<AgreedConfiguration>,

    /// Cause and timing of the most recent failover or switchover. Reported by the new primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    // Uses `MapMerge` because kube's `StructMerge` emits a key that CRD schemas do not support.
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub last_failover: Option<LastFailover>,

    /// Access that each RightsWorkflow needs in this store: a ledger database for its privacy requests, and privileges on the tables that
    /// it erases from. The operator writes one entry per workflow, and the primary applies it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["workflow".into()]))]
    pub rights: Vec<RightsAccess>,

    /// Names of the temporary databases that running failover drills need in this store. The operator writes the list. The primary creates
    /// each database and drops it when its name is removed from the list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 4),
        inner(length(max = 63), regex(pattern = r"^drill-[0-9a-f]{8}$"))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub drills: Vec<String>,

    /// Status of base backups, WAL archiving and restore tests. Set by the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub backup: Option<BackupStatus>,

    /// Result of the restore that initialized this store, including the erasures that were re-applied. Set by the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub restored: Option<RestoreRecord>,

    /// Time by which an import had opened the store. No earlier time can be used as a recovery target. Set by the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub imported_at: Option<MicroTime>,
}

/// An image that was rejected because it cannot run or upgrade the store's data.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RefusedImage {
    /// The rejected image from `spec.postgres.image`.
    #[schemars(length(max = 512))]
    pub image: String,

    /// Why the image was rejected.
    #[serde(default)]
    pub reason: ImageRefusal,

    /// PostgreSQL major version of the rejected image, or empty if it is unknown.
    #[schemars(length(max = 8))]
    pub version: String,

    /// Image that the instances run instead of the rejected one.
    #[schemars(length(max = 512))]
    pub instead: String,
}

/// Reason for rejecting an image.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageRefusal {
    /// The image has another major version than the data, and `spec.postgres.upgrade` does not lead to it.
    #[default]
    OtherMajorVersion,
    /// The PostgreSQL of `spec.postgres.upgrade.fromImage` does not run in the image.
    FromImageUnusable,
    /// `spec.postgres.upgrade.fromImage` does not have an older major version than the image.
    FromImageNotOlder,
}

impl PrivacyDataStoreStatus {
    /// Returns the newest failover configuration in the status, which is also known while there is no primary.
    #[must_use]
    pub fn newest_configuration(&self) -> Option<&AgreedConfiguration> {
        let reported = self.instances.iter().flat_map(|i| &i.configuration);
        reported
            .chain(&self.configuration)
            .max_by_key(|c| (c.term, c.version))
    }
}

/// Quorum configuration that the instances have agreed on: voters, synchronous standbys and candidates for primary. A voter is identified
/// by its instance and its volume, as in `consumers-2/k3x9`, so an instance on a new volume is a new voter.
///
/// A new primary replaces the whole value atomically, so that no field of the previous primary remains.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AgreedConfiguration {
    /// Election term in which this configuration was agreed. The term is a number that increases with every election, and each term has at
    /// most one primary.
    #[schemars(range(min = 0))]
    pub term: i64,

    /// Version of this configuration. It increases each time that the configuration changes within one election term, for example when a
    /// voter is added.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub version: i64,

    /// The primary in this election term, as its instance name and volume ID, for example `consumers-2/k3x9`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128))]
    pub primary: Option<String>,

    /// Members that vote in failover elections, including the witness. An instance is listed as `INSTANCE/VOLUME-ID`, for example
    /// `consumers-2/k3x9`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 128)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub voters: Vec<String>,

    /// The witness, a voter that holds no data. Unset if the configuration has no witness.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128))]
    pub witness: Option<String>,

    /// Voters that count toward the synchronous replication quorum.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 128)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub sync_members: Vec<String>,

    /// Number of `syncMembers` that must flush a commit before it is acknowledged. If fewer are available, commits block.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub acks: i32,

    /// Voters that can be promoted because the residency policy permits a primary in their region.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 128)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub may_be_primary: Vec<String>,
}

impl AgreedConfiguration {
    /// Returns whether the witness is stored in a bucket.
    #[must_use]
    pub fn has_witness_in_bucket(&self) -> bool {
        let uid = self.witness.as_deref().and_then(|w| w.split_once('/'));
        uid.is_some_and(|(_, uid)| uid.starts_with(BUCKET_WITNESS_UID_PREFIX))
    }
}

/// Cause and timing of a failover or switchover. Times are from the new primary's clock, and unknown times are omitted.
///
/// Atomic, for the same reason as [`AgreedConfiguration`].
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastFailover {
    /// Election term that started with this failover or switchover.
    #[schemars(range(min = 0))]
    pub term: i64,

    /// Name of the instance that became the primary.
    #[schemars(length(min = 1, max = 63))]
    pub primary: String,

    /// Name of the previous primary instance, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub previous_primary: Option<String>,

    /// Cause of the change of primary. `PrimarySilent`: the primary was unresponsive for `spec.failover.detectionSeconds`. `PrimaryDead`:
    /// the primary was observed to have stopped. `HandOver`: the primary initiated a switchover. `ByHand`: an administrator forced the
    /// promotion and accepted data loss. `Founding`: the store elected its first primary.
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[A-Z][A-Za-z]*$"))]
    pub reason: String,

    /// Time at which the previous primary was considered unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub detected_at: Option<MicroTime>,

    /// Time at which the previous primary was fenced: it could no longer acknowledge commits, because too many voters had disconnected from
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub fenced_at: Option<MicroTime>,

    /// Time at which a majority of voters had accepted the new primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub elected_at: Option<MicroTime>,

    /// Time at which PostgreSQL on the new primary started to accept writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub promoted_at: Option<MicroTime>,

    /// Time at which the Service `STORE-rw` started to route to the new primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub routed_at: Option<MicroTime>,

    /// Number of logical replication slots that the previous primary had and the new primary lacks. Unset if none were lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub lost_logical_slots: Option<i32>,
}

/// Values of [`LastFailover::reason`].
pub mod failover_reasons {
    /// The primary was unresponsive for `detectionSeconds`.
    pub const PRIMARY_SILENT: &str = "PrimarySilent";
    /// The primary was observed to have stopped: it refused connections, or PostgreSQL exited while
    /// its instance manager kept running.
    pub const PRIMARY_DEAD: &str = "PrimaryDead";
    /// The primary initiated the change, for a requested switchover or because its pod was stopped.
    pub const HAND_OVER: &str = "HandOver";
    /// An administrator forced the promotion and accepted data loss.
    pub const BY_HAND: &str = "ByHand";
    /// The store elected its first primary.
    pub const FOUNDING: &str = "Founding";
}
