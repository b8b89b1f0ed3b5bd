//! The status of a `PrivacyDataStore`, which is one replicated PostgreSQL cluster.
//!
//! The operator writes the status, and each instance applies the fields that describe its own
//! state.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, MicroTime};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::names::BUCKET_WITNESS_UID_PREFIX;
use crate::rights_targets::TableErasure;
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

/// Access that one RightsWorkflow needs in the store.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RightsAccess {
    /// Name of the RightsWorkflow.
    #[schemars(
        length(min = 1, max = 40),
        regex(pattern = r"^[a-z]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub workflow: String,

    /// Whether this store hosts the workflow's ledger, the database of its privacy requests.
    #[serde(default)]
    pub ledger: bool,

    /// Tables in the application database that the workflow's workers read or erase from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4096))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub tables: Vec<TableAccess>,

    /// Whether this entry is for a shadow workflow, which erases synthetic data subjects during a failover drill. A shadow workflow keeps
    /// its ledger and tables in the drill's temporary database, and has no access to the application database.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,

    /// Whether a target of the workflow reaches the application database through `urlFrom` instead of `storeRef`. The owner of the
    /// database can then add entries to the erasure journal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub owner_login: bool,

    /// The store's additional databases from which the workflow erases through `urlFrom`. Each gets its own erasure journal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub databases: Vec<DatabaseAccess>,

    /// Whether the workers log in to the ledger as `rights-WORKFLOW-ledger`. The role `rights-WORKFLOW-worker`, which runs the
    /// application's triggers, then cannot connect to the ledger. Unset for the workers of earlier releases.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ledger_login: bool,

    /// Whether the workflow scans the content of the application database. The role `rights-WORKFLOW-scanner` can then read all of its
    /// tables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub content_scan: bool,
}

impl RightsAccess {
    /// Returns whether the workflow erases from any database of the store.
    #[must_use]
    pub fn erases(&self) -> bool {
        !self.drill && (!self.tables.is_empty() || self.owner_login || !self.databases.is_empty())
    }
}

/// An additional database from which a workflow erases.
#[derive(
    KubeSchema, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct DatabaseAccess {
    /// Name of the database, from `spec.databases`.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// The role in the target's URL, which can add entries to the database's erasure journal.
    #[schemars(length(min = 1, max = 63))]
    pub role: String,
}

/// Privileges that a workflow's workers need on one table.
#[derive(
    KubeSchema, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "camelCase")]
pub struct TableAccess {
    /// Name of the table, qualified with its schema unless that is `public`.
    #[schemars(length(min = 1, max = 140))]
    pub table: String,

    /// Whether workers delete rows from the table.
    #[serde(default)]
    pub delete: bool,

    /// Columns that workers overwrite when a rule clears a row's personal data instead of deleting the row, or records an opt-out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1600), inner(length(min = 1, max = 64)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub clear_columns: Vec<String>,

    /// Whether a `referencedBy` rule erases from the table. If so, workers can also read the foreign key columns that reference this table.
    /// They use them to check whether another data subject still references a row.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub referenced: bool,
}

impl From<&TableErasure> for TableAccess {
    fn from(rule: &TableErasure) -> Self {
        Self {
            table: rule.table.clone(),
            delete: rule.clear_columns.is_empty(),
            clear_columns: rule.clear_columns.clone(),
            referenced: !rule.referenced_by.is_empty(),
        }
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

/// Status of one PostgreSQL instance. The operator sets its placement, and the instance reports its own state.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InstanceStatus {
    /// Name of the instance, which is also the name of its pod, PersistentVolumeClaim and Service.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// Region in which the instance is placed. Set by the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub region: Option<String>,

    /// Zone in which the instance is placed. Set by the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub zone: Option<String>,

    /// Node on which the instance runs. Set by the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub node: Option<String>,

    /// Fingerprint of the disk that backs the instance's volume, used to detect a volume that was restored from a snapshot. Set by the
    /// operator, for multi-cluster stores only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub disk: Option<String>,

    /// Identifier of the data on the instance's volume. It changes when the volume is lost or replaced. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub id: Option<String>,

    /// Current role of the instance. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<InstanceRole>,

    /// Whether the instance is ready. A primary is ready when it accepts writes. A standby is ready when it streams WAL from the primary.
    /// Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,

    /// Whether commits are currently replicated synchronously to enough standbys. Reported by the primary only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<bool>,

    /// Whether commits are blocked until a missing synchronous standby returns. Reported by the primary only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits_wait: Option<bool>,

    /// IP address at which the other instances reach this instance. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 45))]
    pub address: Option<String>,

    /// PostgreSQL system identifier that the instance's data had before any major version upgrade. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub system_identifier: Option<String>,

    /// Identifier of the restore from which the instance's data originates. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub restore_id: Option<String>,

    /// PostgreSQL version that the instance runs, such as `17.6`. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub postgres_version: Option<String>,

    /// Election term of the latest failover configuration (`status.configuration`) that the instance has received. Reported by the
    /// instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub term: Option<i64>,

    /// Whether the instance votes in failover elections, according to the latest failover configuration that it has received. Reported by
    /// the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voter: Option<bool>,

    /// Whether the instance has no contact with a primary and is not the primary itself. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_primary: Option<bool>,

    /// Whether the instance has stopped PostgreSQL because the annotation `domicile.dev/fence` lists it. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fenced: Option<bool>,

    /// Whether a changed parameter requires a PostgreSQL restart to take effect. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_restart: Option<bool>,

    /// Whether a parameter such as `max_connections` stays higher than requested until the primary has restarted with the lower value.
    /// Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_decrease: Option<bool>,

    /// Fingerprint of the `spec.postgres.parameters` that PostgreSQL last loaded. Empty if PostgreSQL failed to start with the requested
    /// parameters and runs with different ones. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub parameters: Option<String>,

    /// Error message about entries of `spec.postgres.parameters` that cannot take effect until you intervene. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub parameters_trouble: Option<String>,

    /// Size to which the volumes should be expanded because they are nearly full. Reported by the primary if `spec.storage.growTo` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub volume_wanted: Option<String>,

    /// Number of usable logical replication slots on this instance. Unset if there are none. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub logical_slots: Option<i32>,

    /// Number of logical replication slots on this instance that have the `failover` option (PostgreSQL 17 and later). On a standby, only
    /// slots that are synchronized and would survive a promotion are counted. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub failover_slots: Option<i32>,

    /// Key identifiers of the certificate authorities (CAs) that the instance trusts. Reported by the instance.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(max = 128)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub trusts: Vec<String>,

    /// Key identifier of the certificate authority (CA) that signed the instance's current certificate. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128))]
    pub signed_by: Option<String>,

    /// Progress of the import in `spec.import`. Reported by the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub import: Option<super::ImportStatus>,

    /// Whether `postgresVersion` is that of `spec.postgres.upgrade.fromImage`, and not of the pod's image. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs_previous_version: Option<bool>,

    /// Whether the instance needs the PostgreSQL of `spec.postgres.upgrade.fromImage`, which does not run in the pod's image. Reported by
    /// the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_version_unusable: Option<bool>,

    /// Progress of the upgrade in `spec.postgres.upgrade`. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub upgrade: Option<super::UpgradeStatus>,

    /// Version to which the instance's Domicile release migrates the schemas of ledgers. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub ledger_schema: Option<i32>,

    /// Unauthorized replication clients that connected to the instance within the last minute. Reported by the instance, which disconnects
    /// them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4), inner(length(max = 512)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub strangers: Vec<String>,

    /// Problems that prevent RightsWorkflow workers from erasing data in this store. Reported by the primary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub rights_troubles: Vec<RightsTrouble>,

    /// Temporary databases of failover drills that currently exist, each with a role of the same name. Reported by the primary. The list
    /// may be incomplete while the primary is not ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub drills: Vec<String>,

    /// Fingerprint of the declared databases, roles and extensions, as the primary last applied them from the spec. Reported by the
    /// primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub declared: Option<String>,

    /// Errors that occurred while creating the declared databases, roles and extensions. Each error states its cause and remedy. Reported
    /// by the primary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 512)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub declared_troubles: Vec<String>,

    /// Databases that were removed from `spec.databases` but still exist and are no longer managed. Reported by the primary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub left_databases: Vec<String>,

    /// Owners and privileges that expose an erasure journal or the superuser, each with its remedy. Reported by the primary once it has
    /// checked the databases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 8), inner(length(max = 512)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub security_findings: Option<Vec<String>>,

    /// Oldest PgBouncer version among the connection poolers that poll the instance, such as `1.26.1`. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub pooler_version: Option<String>,

    /// Error that currently prevents WAL archiving to the backup bucket. Reported by the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub archive_trouble: Option<String>,

    /// The most recent base backup that failed on this instance. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub failed_backup: Option<FailedBackup>,

    /// Progress of the base backup that the instance is taking, with the estimated time remaining. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128))]
    pub backup_progress: Option<String>,

    /// True if the instance has the public key for the erasure journal, from which a restore re-applies erasures. An instance of a
    /// multi-cluster store with backups needs the key to become eligible for promotion. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records_erasures: Option<bool>,

    /// Whether the instance can be promoted: its location is verified, and the residency policy permits a primary there. Set by the
    /// operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub may_be_primary: Option<bool>,

    /// Whether the instance is being removed from the store. Before its removal, the instance stops being a voter. If it is the primary, it
    /// also performs a switchover. Set by the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leaving: Option<bool>,

    /// Whether the witness bucket is currently unreachable from this instance. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness_silent: Option<bool>,

    /// Fingerprint of this cluster's copy of the Secret in `spec.sharedSecretRef`, used to detect a mismatch between clusters. Set by the
    /// operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub shared_secret: Option<String>,

    /// Number that identifies which multi-cluster features the instance's Domicile release supports. Unset for a release that supports only
    /// replication and failover across clusters. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub feature_level: Option<i32>,

    /// Human-readable description of the instance's current activity or error. Contains no personal data. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub message: Option<String>,
}

/// Last known status of an instance in another Kubernetes cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InstanceElsewhere {
    /// Name of the remote instance, as listed in `status.instances` in its own cluster.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// Region in which the remote instance is placed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub region: Option<String>,

    /// Current role of the remote instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<InstanceRole>,

    /// Whether the remote instance is ready. A primary is ready when it accepts writes. A standby is ready when it streams WAL from the
    /// primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,

    /// Whether commits are currently replicated synchronously to enough standbys. Set for the primary only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<bool>,

    /// Whether commits are blocked until a missing synchronous standby returns. Set for the primary only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits_wait: Option<bool>,

    /// Election term of the latest failover configuration (`status.configuration`) that the remote instance has received.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub term: Option<i64>,

    /// PostgreSQL system identifier of the remote instance's data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub system_identifier: Option<String>,

    /// Identifier of the restore from which the remote instance's data originates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub restore_id: Option<String>,

    /// Size of the primary's volume, or the size requested for it if it is being expanded. The volumes of all other instances are expanded
    /// to this size. Set for the primary only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub volume_wanted: Option<String>,

    /// Fingerprint of the declared databases, roles and extensions, as the primary last applied them from the spec. Set for the primary
    /// only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub declared: Option<String>,

    /// Progress of a major version upgrade on the remote instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub upgrade: Option<super::UpgradeStatus>,

    /// Whether the witness bucket is currently unreachable from the remote instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness_silent: Option<bool>,

    /// Fingerprint of the remote cluster's copy of the Secret in `spec.sharedSecretRef`, used to detect a mismatch between clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub shared_secret: Option<String>,

    /// Number that identifies which multi-cluster features the remote instance's Domicile release supports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub feature_level: Option<i32>,

    /// True if the instance has the public key for the erasure journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records_erasures: Option<bool>,

    /// Error that currently prevents WAL archiving to the backup bucket. Set only for the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub archive_trouble: Option<String>,
}

/// The values of [`InstanceStatus::feature_level`].
pub mod feature_level {
    /// The instance reads the coordination database, and reports its role to the poolers of other clusters.
    pub const COORDINATION: i32 = 1;
    /// The level of this release.
    pub const CURRENT: i32 = COORDINATION;
}

/// A problem that prevents the workers of a RightsWorkflow from erasing data in the store.
#[derive(
    KubeSchema, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "camelCase")]
pub struct RightsTrouble {
    /// Name of the affected RightsWorkflow.
    #[schemars(length(min = 1, max = 40))]
    pub workflow: String,

    /// Human-readable description of the problem, with its cause and remedy. Contains no personal data.
    #[schemars(length(min = 1, max = 512))]
    pub message: String,

    /// Whether the problem prevents all of the workflow's privacy requests from completing until an administrator fixes it. If true, the
    /// workflow is not `Ready`. If false, the problem delays only some privacy requests, such as those that need a table that does not
    /// exist yet.
    #[serde(default)]
    pub blocks: bool,
}

/// Current role of the instance: `Primary`, `Standby`, `Starting` (not serving), or `Failed` (needs manual intervention).
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum InstanceRole {
    /// The instance is not serving.
    #[default]
    Starting,
    /// The instance accepts writes.
    Primary,
    /// The instance streams WAL from the primary.
    Standby,
    /// The instance needs manual intervention; `message` has the cause.
    Failed,
}

/// A base backup that failed on an instance.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailedBackup {
    /// ID of the failed base backup: the UTC time at which it was requested, for example `20261122T020000Z`.
    #[schemars(length(min = 1, max = 32))]
    pub id: String,

    /// Error message that explains why the base backup failed.
    #[schemars(length(max = 512))]
    pub message: String,
}
