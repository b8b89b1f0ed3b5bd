//! What is seen of a store.
//!
//! Owns the types only. The operator writes them, and each instance what it says of itself.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, MicroTime};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::names::IN_BUCKET;
use crate::schema::{conditions_schema, date_time_schema};
use crate::store_backup::{BackupStatus, RestoreRecord};

/// What was seen of a store. The operator writes everything but what an instance reports of itself.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PrivacyDataStoreStatus {
    /// Ready (all as specified), Reconciling, Stalled (a person must act), Available (writes are accepted, and wait for no
    /// standby that is missing), Resident (every copy is where the policy permits), Durable (a commit survives the loss of
    /// an instance), Attested (what was seen last is signed and kept in the ConfigMap STORE-attestations), Certified
    /// (instances have certificates that last), Provisioned (their volumes are as spec.storage asks), BackedUp (any second of the last
    /// spec.backup.keepDays can be restored), Declared (it has the databases, roles and extensions of the spec).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "conditions_schema")]
    pub conditions: Vec<Condition>,

    /// The generation that this status speaks of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub observed_generation: Option<i64>,

    /// Ready of desired instances, as "3/3".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16))]
    pub summary: Option<String>,

    /// The term of the present primary. It only ever rises.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub term: Option<i64>,

    /// The instance that accepts writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub primary: Option<String>,

    /// What the largest of its volumes has. Storage can't be asked to be smaller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub volume_size: Option<String>,

    /// Volume claims of instances that the store has no more. They keep the data of then, people who were erased since
    /// included, until they are deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub kept_volumes: Vec<String>,

    /// The image in spec.postgres that can't be used, and which the instances go on with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub refused_image: Option<RefusedImage>,

    /// PostgreSQL's identifier of the database cluster, once it is initialised. While it is set, no instance
    /// ever initialises another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub system_identifier: Option<String>,

    /// The instances.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub instances: Vec<InstanceStatus>,

    /// The instances in other clusters, as those in this one have heard. By one of these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub elsewhere: Vec<InstanceElsewhere>,

    /// What the instances have agreed on, as their primary knows it. By the primary, or one who hears it in another cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    // kube's StructMerge writes a key that definitions don't have.
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub configuration: Option<AgreedConfiguration>,

    /// The latest change of the primary, by its milestones. By the new primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    // kube's StructMerge writes a key that definitions don't have.
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub last_failover: Option<LastFailover>,

    /// What RightsWorkflows need of this store: a database for requests, and rights to the tables from which people are
    /// erased. By the operator, one entry per workflow; the primary makes it so.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["workflow".into()]))]
    pub rights: Vec<RightsAccess>,

    /// Failover drills that need a database of their own here, by its name. By the operator; the primary makes it, and drops it when it
    /// isn't named any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 4),
        inner(length(max = 63), regex(pattern = r"^drill-[0-9a-f]{8}$"))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub drills: Vec<String>,

    /// What is known of its backups. By the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub backup: Option<BackupStatus>,

    /// What it was restored from, and whom that brought back: nobody. By the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub restored: Option<RestoreRecord>,
}

/// An image with another major version of PostgreSQL than the store's data.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RefusedImage {
    /// The image.
    #[schemars(length(max = 512))]
    pub image: String,

    /// The major version that it has.
    #[schemars(length(max = 8))]
    pub version: String,

    /// The image that the instances have.
    #[schemars(length(max = 512))]
    pub instead: String,
}

/// What one RightsWorkflow needs of a store.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RightsAccess {
    /// Name of the RightsWorkflow.
    #[schemars(
        length(min = 1, max = 40),
        regex(pattern = r"^[a-z]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub workflow: String,

    /// Whether its requests are kept here.
    #[serde(default)]
    pub ledger: bool,

    /// The tables of the application's database from which its workers erase.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1024))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub tables: Vec<TableAccess>,

    /// Whether it is the twin of a workflow, which takes invented people's requests while the failover drill of the same name goes on.
    /// Then all of this is in the drill's database, and nothing in the application's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
}

/// A table from which a workflow's workers erase.
#[derive(
    KubeSchema, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "camelCase")]
pub struct TableAccess {
    /// Name of the table, with its schema if that isn't public.
    #[schemars(length(min = 1, max = 140))]
    pub table: String,

    /// Whether rows are deleted.
    #[serde(default)]
    pub delete: bool,

    /// Columns that are set to NULL.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 64)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub clear_columns: Vec<String>,

    /// Whether a referencedBy rule erases from the table. Workers may then read the foreign key columns of all tables that refer
    /// to it, to check whether a row is shared.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub referenced: bool,
}

/// What the instances have agreed on: who votes, whom a commit waits for, who may become primary. A voter is
/// named by its instance and its volume, as "consumers-2/k3x9": on another volume it is another voter.
///
/// Atomic: an instance that becomes primary writes all of it, so that nothing of its predecessor's is mixed in.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AgreedConfiguration {
    /// The term: one election, one primary.
    #[schemars(range(min = 0))]
    pub term: i64,

    /// Counts changes within the term.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub version: i64,

    /// The voter that is primary in this term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128))]
    pub primary: Option<String>,

    /// Who votes, the witness included.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 128)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub voters: Vec<String>,

    /// The voter without data, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128))]
    pub witness: Option<String>,

    /// Whose flush a commit waits for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 128)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub sync_members: Vec<String>,

    /// How many of syncMembers must have flushed a commit before it is acknowledged. More than there are: commits
    /// wait until there are.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub acks: i32,

    /// Which voters may become primary: those where the residency policy permits one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 128)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub may_be_primary: Vec<String>,
}

impl AgreedConfiguration {
    /// Whether a bucket has the witness.
    #[must_use]
    pub fn has_witness_in_bucket(&self) -> bool {
        let uid = self.witness.as_deref().and_then(|w| w.split_once('/'));
        uid.is_some_and(|(_, uid)| uid.starts_with(IN_BUCKET))
    }
}

/// A change of the primary. Times are those of the new primary's clock; a milestone that isn't known is absent.
///
/// Atomic, for the same reason as [`AgreedConfiguration`].
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastFailover {
    /// The term that began with it.
    #[schemars(range(min = 0))]
    pub term: i64,

    /// The new primary.
    #[schemars(length(min = 1, max = 63))]
    pub primary: String,

    /// The primary before it, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub previous_primary: Option<String>,

    /// Why, as one word: PrimarySilent (nothing was heard for detectionSeconds), PrimaryDead (its end was seen),
    /// HandOver (it asked for it itself), ByHand (a person accepted the loss of data), Founding (the store began).
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[A-Z][A-Za-z]*$"))]
    pub reason: String,

    /// When the primary before counted as gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub detected_at: Option<MicroTime>,

    /// When enough voters had cut themselves off from it: it could acknowledge nothing any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub fenced_at: Option<MicroTime>,

    /// When a majority had accepted the new primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub elected_at: Option<MicroTime>,

    /// When its PostgreSQL accepted writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub promoted_at: Option<MicroTime>,

    /// When the Service STORE-rw led to it.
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
    /// Nothing was heard of the primary for `detectionSeconds`.
    pub const PRIMARY_SILENT: &str = "PrimarySilent";
    /// The primary's end was seen: connections refused, or PostgreSQL gone under a live manager.
    pub const PRIMARY_DEAD: &str = "PrimaryDead";
    /// The primary asked for it itself: a switchover, or its pod was stopped.
    pub const HAND_OVER: &str = "HandOver";
    /// A person accepted the loss of data.
    pub const BY_HAND: &str = "ByHand";
    /// The store began.
    pub const FOUNDING: &str = "Founding";
}

/// One instance. Where it is, the operator says; how it is, the instance says of itself.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InstanceStatus {
    /// Name of the instance, its pod, its volume claim and its Service.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// The Region it is placed in. By the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub region: Option<String>,

    /// The zone it is placed in. By the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub zone: Option<String>,

    /// The node it runs on. By the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub node: Option<String>,

    /// A mark of the disk that its volume is on, if the store is in several clusters. By the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub disk: Option<String>,

    /// The identity of its volume's content: it changes when a volume is lost. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub id: Option<String>,

    /// Whether it serves as Primary or Standby, or is Starting. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<InstanceRole>,

    /// Whether it serves: a primary accepts writes, a standby streams from the primary. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,

    /// Whether a commit now waits for enough standbys (primary only). By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<bool>,

    /// Whether commits stand still until a standby that is missing comes back (primary only). By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits_wait: Option<bool>,

    /// The address it is reached at by the other instances. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 45))]
    pub address: Option<String>,

    /// PostgreSQL's identifier of the database cluster it holds. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub system_identifier: Option<String>,

    /// PostgreSQL's version, such as "17.6". By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub postgres_version: Option<String>,

    /// The term of the configuration that it knows. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub term: Option<i64>,

    /// Whether it is a voter of that configuration. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voter: Option<bool>,

    /// Whether it hears of no primary, and isn't one itself. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_primary: Option<bool>,

    /// Whether it has stopped PostgreSQL as the annotation domicile.dev/fence asks. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fenced: Option<bool>,

    /// Whether a changed parameter takes effect only when PostgreSQL is started again. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_restart: Option<bool>,

    /// A fingerprint of the spec.postgres.parameters that PostgreSQL has read last. Empty: it doesn't start with those asked for,
    /// and runs with others. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub parameters: Option<String>,

    /// Which of the parameters asked for aren't in force, and don't come to be by themselves. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub parameters_trouble: Option<String>,

    /// How large its volume should become, since it will soon be full. By the primary, if spec.storage.growTo is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub volume_wanted: Option<String>,

    /// Number of usable logical replication slots on this instance. Unset if there are none. Written by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub logical_slots: Option<i32>,

    /// How many of logicalSlots have the failover option (PostgreSQL 17 and later). A standby counts a slot once it is synchronized
    /// and would survive a promotion. Written by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub failover_slots: Option<i32>,

    /// The certificate authorities that it trusts, by their key identifiers. By the instance.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(max = 128)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub trusts: Vec<String>,

    /// The authority that signed the certificate which it uses. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128))]
    pub signed_by: Option<String>,

    /// Who replicated from it within the last minute and is none of the store's instances. By the instance, which cuts
    /// them off.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4), inner(length(max = 512)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub strangers: Vec<String>,

    /// What keeps workers of RightsWorkflows from erasing here what they are to. By the primary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub rights_troubles: Vec<RightsTrouble>,

    /// The databases of failover drills that are there, each with its role. By the primary: while it is ready, none is missing here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub drills: Vec<String>,

    /// A fingerprint of the databases, roles and extensions of the spec that it has seen to last. By the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub declared: Option<String>,

    /// Which of them aren't there, why, and what to do. By the primary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 512)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub declared_troubles: Vec<String>,

    /// Databases that spec.databases had once, and that are left alone. By the primary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub left_databases: Vec<String>,

    /// What keeps the log from the bucket of backups. By the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub archive_trouble: Option<String>,

    /// The last base backup that it was asked for and couldn't make. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub failed_backup: Option<FailedBackup>,

    /// Whether the policy permits a primary where it is, and where it is is certain. By the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub may_be_primary: Option<bool>,

    /// Whether it is to go: it is taken out of the voters first, and hands over if it is the primary. By the
    /// operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leaving: Option<bool>,

    /// Whether the witness in a bucket doesn't answer it now. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness_silent: Option<bool>,

    /// A fingerprint of the Secret that the clusters of a store share, as this one has it. By the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub shared_secret: Option<String>,

    /// What it is doing or why it can't, in words, without personal data. By the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub message: Option<String>,
}

/// An instance in another cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InstanceElsewhere {
    /// Its name, as in status.instances of its own cluster.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// The Region it is placed in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub region: Option<String>,

    /// Whether it serves as Primary or Standby, or is Starting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<InstanceRole>,

    /// Whether it serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,

    /// Whether a commit now waits for enough standbys (primary only).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<bool>,

    /// Whether commits stand still until a standby that is missing comes back (primary only).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits_wait: Option<bool>,

    /// The term of the configuration that it knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub term: Option<i64>,

    /// PostgreSQL's identifier of the database cluster it holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub system_identifier: Option<String>,

    /// How large its volume is or should become, and with it all others (primary only).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub volume_wanted: Option<String>,

    /// A fingerprint of the databases, roles and extensions that it has made (primary only).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub declared: Option<String>,

    /// Whether the witness in a bucket doesn't answer it now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness_silent: Option<bool>,

    /// A fingerprint of the Secret that the clusters share, as its cluster has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub shared_secret: Option<String>,
}

/// What keeps a RightsWorkflow's workers from erasing in a store.
#[derive(
    KubeSchema, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "camelCase")]
pub struct RightsTrouble {
    /// Name of the RightsWorkflow.
    #[schemars(length(min = 1, max = 40))]
    pub workflow: String,

    /// What it can't do, why, and what to do about that, in words, without personal data.
    #[schemars(length(min = 1, max = 512))]
    pub message: String,

    /// Whether no request can end here before a person has acted. Otherwise some wait, for a table that isn't made yet, say.
    #[serde(default)]
    pub blocks: bool,
}

/// What an instance is.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum InstanceRole {
    /// Not serving yet, or not any more.
    #[default]
    Starting,
    /// Accepts writes.
    Primary,
    /// Streams from the primary.
    Standby,
    /// Can't go on without a person; `message` says why.
    Failed,
}

/// A base backup that an instance couldn't make.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailedBackup {
    /// Its name: when it was asked for, as 20261122T020000Z.
    #[schemars(length(min = 1, max = 32))]
    pub id: String,

    /// Why it couldn't make it.
    #[schemars(length(max = 512))]
    pub message: String,
}
