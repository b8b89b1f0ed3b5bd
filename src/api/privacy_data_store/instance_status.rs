//! The status of a store's instances, in this cluster and in others.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::AgreedConfiguration;
use crate::schema::date_time_schema;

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

    /// Whether the instance is ready. A primary is ready when it serves clients. A standby is ready when it streams WAL from the primary.
    /// Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,

    /// Whether commits are currently replicated synchronously to enough standbys. Reported by the primary only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<bool>,

    /// Whether commits are blocked until a missing synchronous standby returns. Reported by the primary only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits_wait: Option<bool>,

    /// Whether the instance's volume is full, so that writes to it fail. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_full: Option<bool>,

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

    /// Latest failover configuration that the instance has received, because a primary that steps down withdraws `status.configuration`.
    /// Reported by the instance, and only with `noPrimary` or while it shuts down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub configuration: Option<AgreedConfiguration>,

    /// Whether the instance's WAL does not count in the election, because a rewind or clone from the last primary is unfinished. Reported
    /// by the instance, and only with `noPrimary`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuilding: Option<bool>,

    /// Whether the instance is working toward an end of an outage: it is starting, rewinding, cloning or fetching WAL without repeated
    /// failures, or is a primary whose commits wait for a standby that is catching up. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovering: Option<bool>,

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

    /// Time before which all erased data has been cleaned from the instances' files. Reported by the primary, once its cleanup has run
    /// for six to seven hours without a problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub cleaned_before: Option<Time>,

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

    /// Whether the instance's own report is out of date: it claims to be ready, but its pod is no longer ready. Set by the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<bool>,

    /// Whether the witness bucket is currently unreachable from this instance. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness_silent: Option<bool>,

    /// Fingerprint of this cluster's copy of the Secret in `spec.sharedSecretRef`, used to detect a mismatch between clusters. Set by the
    /// operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub shared_secret: Option<String>,

    /// Number that identifies which features the instance's Domicile release supports. Unset for a release that supports only
    /// replication and failover across clusters. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub feature_level: Option<i32>,

    /// Human-readable description of the instance's current activity or error. Contains no personal data. Reported by the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub message: Option<String>,
}

impl InstanceStatus {
    /// Returns the name and the fields that the operator sets.
    #[must_use]
    pub fn operator_fields(&self) -> Self {
        let named = Self {
            name: self.name.clone(),
            ..Self::default()
        };
        named.with_operator_fields_of(self)
    }

    /// Returns the name and the fields that the instance reports.
    #[must_use]
    pub fn instance_fields(&self) -> Self {
        self.clone().with_operator_fields_of(&Self::default())
    }

    /// Replaces the fields that the operator sets.
    #[must_use]
    pub fn with_operator_fields_of(self, other: &Self) -> Self {
        Self {
            region: other.region.clone(),
            zone: other.zone.clone(),
            node: other.node.clone(),
            may_be_primary: other.may_be_primary,
            leaving: other.leaving,
            stale: other.stale,
            disk: other.disk.clone(),
            shared_secret: other.shared_secret.clone(),
            ..self
        }
    }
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

    /// Whether the remote instance is ready. A primary is ready when it serves clients. A standby is ready when it streams WAL from the
    /// primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,

    /// Whether commits are currently replicated synchronously to enough standbys. Set for the primary only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<bool>,

    /// Whether commits are blocked until a missing synchronous standby returns. Set for the primary only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits_wait: Option<bool>,

    /// Whether the remote instance's volume is full, so that writes to it fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_full: Option<bool>,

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

    /// Number that identifies which features the remote instance's Domicile release supports.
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

/// The value of [`InstanceStatus::feature_level`]. The previous release's instances do not promote
/// an instance that lacks it. From level 2 on, a CPU limit extends the failure detection time.
pub const FEATURE_LEVEL: i32 = 2;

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
