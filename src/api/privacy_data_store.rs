//! `PrivacyDataStore`: a PostgreSQL store whose copies stay inside the regions of a policy.
//!
//! Owns what people ask for; `status` has what is seen. What the operator makes of it is `operator::store`.

mod clusters;
mod declared;
mod pooler;
mod status;

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use self::clusters::{Cluster, ExternalService, ExternalServiceKind};
pub use self::declared::{
    DeclaredDatabase, DeclaredRole, PERMITTED_GROUPS, fingerprint as declared_fingerprint,
};
pub use self::pooler::Pooler;
pub use self::status::{
    AgreedConfiguration, FailedBackup, InstanceElsewhere, InstanceRole, InstanceStatus,
    LastFailover, PrivacyDataStoreStatus, RefusedImage, RightsAccess, RightsTrouble, TableAccess,
    failover_reasons,
};
use super::backup_location::S3Location;
use super::parameters::LIBRARIES;
use super::region::NameRef;
use super::scheduling::Toleration;
use super::schema::{cpu_schema, memory_schema, parameters_schema, volume_size_schema};
use super::secrets::{PasswordRef, SecretRef};
use super::store_backup::{Backup, Restore};
use super::text;

/// Up to this size, indexes and long values included, a table is rewritten: in some 0.2 s, during which nobody can read it.
/// Vacuum alone leaves bytes in the free space of pages, nearly always those of long values.
pub const REWRITTEN_UP_TO: u64 = 16 << 20;

/// The rule by which storage never shrinks below what the volumes have. What was asked for and never came to be (a slip, or a
/// StorageClass whose volumes can't grow) may be taken back.
const NEVER_SMALLER: &str = "!has(self.status) || !has(self.status.volumeSize) || !isQuantity(string(self.spec.storage.size)) \
    || quantity(string(self.spec.storage.size)).compareTo(quantity(string(oldSelf.spec.storage.size))) >= 0 \
    || quantity(string(self.spec.storage.size)).compareTo(quantity(self.status.volumeSize)) >= 0";
/// What isn't an amount is said by the field's own rule.
const GROWS_UPWARDS: &str = "!has(self.growTo) || !isQuantity(string(self.size)) || !isQuantity(string(self.growTo)) \
    || quantity(string(self.growTo)).compareTo(quantity(string(self.size))) >= 0";

/// The rule by which nothing is asked for that wouldn't be carried out: a store is restored before it begins, or never.
const RESTORED_FIRST: &str = "!has(self.spec.restore) || !has(self.status) || !has(self.status.systemIdentifier) \
    || (has(oldSelf.spec.restore) && self.spec.restore == oldSelf.spec.restore)";
/// The rule by which a restore that has begun isn't dropped: who applies an older file would get an empty store.
const RESTORED_TO_THE_END: &str = "has(self.spec.restore) || !has(oldSelf.spec.restore) || !has(self.status) || has(self.status.systemIdentifier) \
    || !has(self.status.backup) || !has(self.status.backup.reason) || self.status.backup.reason != 'Restoring'";
/// The rule by which the application's database and role stay what they are. Those of a backup can be put right until it is restored.
const SAME_DATABASE: &str = "(self.spec.database.name == oldSelf.spec.database.name && self.spec.database.owner == oldSelf.spec.database.owner) \
    || (has(self.spec.restore) && (!has(self.status) || !has(self.status.systemIdentifier)))";

/// How many instances a specification asks for, in whichever of the two fields it does.
const INSTANCES: &str = "(has(self.placement) ? self.placement.map(p, p.instances).sum() : 0) \
    + (has(self.clusters) ? self.clusters.map(c, c.placement.map(p, p.instances).sum()).sum() : 0)";

/// A PostgreSQL store with replicas in several regions, all of them permitted by a ResidencyPolicy.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "domicile.dev",
    version = "v1alpha1",
    kind = "PrivacyDataStore",
    plural = "privacydatastores",
    namespaced,
    status = "PrivacyDataStoreStatus",
    category = "domicile",
    shortname = "pds",
    derive = "PartialEq",
    doc = "PrivacyDataStore is a PostgreSQL store for personal data: its copies are placed only in regions that its ResidencyPolicy permits, replicate synchronously, and are kept there. Connect with the Secret STORE-app, or through the Services STORE-rw and STORE-ro.",
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status", description = "Whether every instance is up and as specified"),
    printcolumn(name = "Instances", type_ = "string", json_path = ".status.summary", description = "Ready of desired instances"),
    printcolumn(name = "Primary", type_ = "string", json_path = ".status.primary", description = "The instance that accepts writes"),
    printcolumn(name = "Resident", type_ = "string", json_path = ".status.conditions[?(@.type==\"Resident\")].status", description = "Whether every copy is where the policy permits"),
    printcolumn(name = "Durable", type_ = "string", json_path = ".status.conditions[?(@.type==\"Durable\")].status", description = "Whether a commit survives the loss of an instance"),
    printcolumn(name = "Policy", type_ = "string", json_path = ".spec.residencyPolicyRef.name", priority = 1, description = "The ResidencyPolicy"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].message", priority = 1, description = "Why it is or is not Ready"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp", description = "Time since creation"),
    validation = Rule::new("self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')").message("a PrivacyDataStore's name becomes part of the names of pods, Services and certificates: begin with a letter and use at most 40 lower-case letters, digits and '-'"),
    validation = Rule::new(NEVER_SMALLER).message(Message::Expression("'storage can grow but not shrink, and the volumes have ' + self.status.volumeSize + ' already: set storage.size to that or more, or make a smaller store and move the data'".into())).field_path(".spec.storage.size"),
    validation = Rule::new(RESTORED_FIRST).message("this store has begun, and nothing is restored over its data: a restore is another store. Apply spec.restore with another name, or delete this store and its volumes first").field_path(".spec.restore"),
    validation = Rule::new(RESTORED_TO_THE_END).message("a backup is being restored, and without spec.restore the store would begin empty: leave it there until the store is Ready. To restore another moment, change it; to begin empty, delete the store and its volumes first").field_path(".spec.restore"),
    validation = Rule::new(clusters::NOT_EXTENDED_WHILE_IN_USE).message("a RightsWorkflow uses this store (see status.rights), and a failover to another cluster would revoke its database roles: keep the store in one cluster, or first stop using it in the workflow").field_path(".spec.clusters"),
    validation = Rule::new(SAME_DATABASE).message("the database's name and owner can't be changed: make another database with SQL, or another store").field_path(".spec.database")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.placement) != has(self.clusters)").message("spec.placement says how many instances are in which region, or spec.clusters does, each for its cluster: write one of the two").field_path(".placement"),
    validation = Rule::new("!has(self.clusters) || size(self.clusters) == 1 || (has(self.sharedSecretRef) && self.clusters.all(c, has(c.address)))").message("instances of several clusters reach each other by names, and know each other by one authority: give each cluster an address, and name a Secret in sharedSecretRef (kubectl domicile shared-secret makes it)").field_path(".clusters"),
    validation = Rule::new(clusters::numbers_differ()).message("two clusters have the same firstInstance, which is 1 where it isn't written: give each its own").field_path(".clusters"),
    validation = Rule::new(clusters::numbers_stay()).message("instances keep their numbers: leave each cluster's firstInstance as it was").field_path(".clusters"),
    validation = Rule::new("!has(self.witness) || (has(self.clusters) && size(self.clusters) > 1)").message("a witness in a bucket is for a store over several clusters; in one, the API server has it: leave witness out").field_path(".witness"),
    validation = Rule::new("!has(self.clusters) || size(self.clusters) == 1 || (!has(self.pooler) && !has(self.backup) && !has(self.restore))").message("a store over several clusters can't have a pooler, backups or a restore yet: leave them out").field_path(".clusters"),
    validation = Rule::new(format!("{INSTANCES} <= 9")).message("a store has at most 9 instances: more would only slow its quorum down").field_path(".placement"),
    validation = Rule::new(format!("self.durability != 'Required' || {INSTANCES} != 1")).message("durability Required needs at least 2 instances, since a commit is acknowledged only when a standby has it too: add an instance, or choose durability Preferred").field_path(".durability"),
    validation = Rule::new("!has(self.databases) || self.databases.all(d, d.name != self.database.name)").message("a database of spec.databases has the name of the application's, spec.database: name its extensions there, or choose another name").field_path(".databases"),
    validation = Rule::new("!has(self.roles) || self.roles.all(r, r.name != self.database.owner)").message("a role of spec.roles has the name of the application's, spec.database.owner, whose Secret is STORE-app: choose another name").field_path(".roles"),
    validation = Rule::new("!has(self.databases) || self.databases.all(d, !has(d.owner) || d.owner == self.database.owner || (has(self.roles) && self.roles.exists(r, r.name == d.owner)))").message("a database of spec.databases has an owner that isn't declared: add it to spec.roles, or name the application's role").field_path(".databases")
)]
pub struct PrivacyDataStoreSpec {
    /// The ResidencyPolicy that says where copies may be.
    pub residency_policy_ref: NameRef,

    /// How many instances in which region. Every region must be permitted by the policy for Standby, and at
    /// least one also for Primary; a request for any other region is refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 9))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["region".into()]))]
    pub placement: Vec<RegionPlacement>,

    /// The Kubernetes clusters that the store is in, instead of placement: if there are several, or if clients outside are to reach it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 5))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub clusters: Vec<Cluster>,

    /// What the clusters of a store have in common: its certificate authority, and what passwords are made from. The same Secret in each
    /// cluster; `kubectl domicile shared-secret` makes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_secret_ref: Option<SecretRef>,

    /// A bucket that holds votes and no data, for a store whose clusters have half of the instances each: it lets one half go on without the
    /// other. It may be anywhere but in their regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<Witness>,

    /// The PostgreSQL that every instance runs.
    #[serde(default)]
    pub postgres: Postgres,

    /// The database made for the application.
    #[serde(default)]
    pub database: Database,

    /// Further databases. Nobody but their owner and its members may connect. One that leaves the list stays as it is.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub databases: Vec<DeclaredDatabase>,

    /// Further roles, each with a Secret of its own, STORE-role-NAME. One that leaves the list can't log in any more; what it owns stays.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub roles: Vec<DeclaredRole>,

    /// Required: a commit is acknowledged only when enough standbys (half of the instances, at least one)
    /// have flushed it; if they are away, writes wait. Preferred: writes go on with fewer, down to none.
    #[serde(default)]
    pub durability: Durability,

    /// How failures are detected.
    #[serde(default)]
    pub failover: Failover,

    /// What happens to the volumes when the store is deleted.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,

    /// The volume of each instance.
    pub storage: Storage,

    /// What each instance may use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Taints in spite of which instances may run on a node. Residency is not among them: where the policy forbids it, nothing
    /// is tolerated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub tolerations: Vec<Toleration>,

    /// PriorityClass of instances: who stays, and who is scheduled first, where there isn't room for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub priority_class_name: Option<String>,

    /// What applications connect to instead, if they are to notice no failover. Absent: there is nothing between them and PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pooler: Option<Pooler>,

    /// Backups. Absent: none are made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,

    /// The backup that the store begins with. Once it has begun, this can only be taken out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
}

/// Where the witness's votes are.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Witness {
    /// The bucket, the same with the same prefix in each cluster. The object store has to keep to conditions (If-Match), which is tried.
    pub s3: S3Location,
}

/// How many instances in one region.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RegionPlacement {
    /// Name of a Region object.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub region: String,

    /// How many instances there. They are spread over the region's zones and hosts.
    #[schemars(range(min = 1, max = 9))]
    pub instances: i32,
}

/// Which PostgreSQL, with which parameters.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Postgres {
    /// A container image with PostgreSQL 15 to 18. Any will do: Domicile brings its own instance manager
    /// along and needs nothing but the server's programs. The major version can't be changed by changing the
    /// image: the store then goes on with the one that it has.
    #[serde(default = "default_image")]
    #[schemars(length(min = 1, max = 512))]
    pub image: String,

    /// Secrets in the store's namespace with which to pull the image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub image_pull_secrets: Vec<SecretRef>,

    /// PostgreSQL parameters (postgresql.conf), for example max_connections: 200 or shared_buffers: 1GB. YAML reads off, on,
    /// yes and no as something else than text, and 1.1, too: put them in quotes, as in jit: "off". Those on which
    /// Domicile's promises rest can't be set.
    #[serde(
        default,
        deserialize_with = "text::each",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    #[schemars(schema_with = "parameters_schema")]
    #[x_kube(
        validation = Rule::new("self.all(k, k.matches('^[a-z_][a-z0-9_]*([.][a-z_][a-z0-9_]*)?$') && size(k) <= 63)").message("a parameter's name has lower-case letters, digits and '_'"),
        validation = Rule::new(super::parameters::rule()).message(Message::Expression(super::parameters::message()))
    )]
    pub parameters: BTreeMap<String, String>,

    /// Libraries that PostgreSQL loads at its start, in this order, for extensions that need it: pg_cron, for example. What the image
    /// lacks is left out, and the condition Ready says so. pg_stat_statements is loaded anyway.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 16),
        inner(
            length(min = 1, max = 63),
            regex(pattern = r"^[A-Za-z0-9_][-A-Za-z0-9_]*$")
        )
    )]
    #[x_kube(
        merge_strategy = ListMerge::Atomic,
        validation = Rule::new(super::parameters::libraries_rule()).message(super::parameters::LOGGED)
    )]
    pub libraries: Vec<String>,
}

impl Postgres {
    /// The parameters with which PostgreSQL is to run: the libraries are one of them, if there are any.
    #[must_use]
    pub fn with_libraries(&self) -> BTreeMap<String, String> {
        let mut all = self.parameters.clone();
        // An object may be older than the schema that refuses it there.
        all.remove(LIBRARIES);
        if !self.libraries.is_empty() {
            all.insert(LIBRARIES.to_owned(), self.libraries.join(", "));
        }
        all
    }
}

impl Default for Postgres {
    fn default() -> Self {
        Self {
            image: default_image(),
            image_pull_secrets: Vec::new(),
            parameters: BTreeMap::new(),
            libraries: Vec::new(),
        }
    }
}

fn default_image() -> String {
    "postgres:17".to_owned()
}

/// The database made for the application.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!(self.owner in ['postgres', 'domicile', 'domicile_replication', 'domicile_monitor']) && !self.owner.startsWith('pg_') && !(self.name in ['postgres', 'template0', 'template1', 'domicile'])").message("that database or role name is PostgreSQL's or Domicile's own: choose another"))]
pub struct Database {
    /// Name of the database.
    #[serde(default = "default_database")]
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new(declared::SQL_NAME_RULE).message(declared::SQL_NAME_MESSAGE))]
    pub name: String,

    /// Role that owns it and with which the application connects.
    #[serde(default = "default_database")]
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new(declared::SQL_NAME_RULE).message(declared::SQL_NAME_MESSAGE))]
    pub owner: String,

    /// Where the role's password comes from. Absent: one is made. Applications connect with the Secret STORE-app in
    /// either case, which follows within a minute when the password changes. May name STORE-app itself, if that is
    /// there before the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_secret_ref: Option<PasswordRef>,

    /// Extensions that it has, such as vector. They are made by PostgreSQL's administrator. One that leaves the list stays.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        inner(
            length(min = 1, max = 63),
            regex(pattern = r"^[A-Za-z0-9_][-A-Za-z0-9_]*$")
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub extensions: Vec<String>,
}

impl Default for Database {
    fn default() -> Self {
        Self {
            name: default_database(),
            owner: default_database(),
            password_secret_ref: None,
            extensions: Vec::new(),
        }
    }
}

fn default_database() -> String {
    "app".to_owned()
}

/// Whether a commit waits for standbys.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Durability {
    /// A commit is acknowledged only when enough standbys have flushed it.
    #[default]
    Required,
    /// A commit waits for the standbys that are there.
    Preferred,
}

/// How failures are detected.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failover {
    /// Seconds of silence after which an instance counts as dead.
    #[serde(default = "default_detection")]
    #[schemars(range(min = 1, max = 300))]
    pub detection_seconds: i32,
}

impl Default for Failover {
    fn default() -> Self {
        Self {
            detection_seconds: default_detection(),
        }
    }
}

fn default_detection() -> i32 {
    3
}

/// What happens to the volumes when the store is deleted.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionPolicy {
    /// The volumes stay; a store of the same name takes them up again.
    #[default]
    Retain,
    /// The volumes are deleted with the store.
    Delete,
}

/// The volume of each instance.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(GROWS_UPWARDS).message("volumes can't grow to less than they begin with: set growTo to more than size, or leave it out").field_path(".growTo")
)]
pub struct Storage {
    /// Size of each volume, for example 10Gi. It can grow, and the volumes then grow with it while they are used, if
    /// their StorageClass allows that (allowVolumeExpansion). The condition Provisioned says how far that is.
    #[serde(deserialize_with = "text::one")]
    #[schemars(schema_with = "volume_size_schema")]
    pub size: String,

    /// How far the volumes may grow by themselves, for example 200Gi, before they are full. They never grow beyond it, and
    /// `size` stays as it was written. Absent: they have the size that is written.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "text::perhaps"
    )]
    #[schemars(schema_with = "volume_size_schema")]
    pub grow_to: Option<String>,

    /// StorageClass of the volumes; absent: the cluster's default. It should bind on first use
    /// (WaitForFirstConsumer), so that the volume is made where the instance may be. Volumes that exist stay on theirs:
    /// a change holds for those that are made from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
}

/// What each pod requests and may use at most.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Resources {
    /// What the scheduler sets aside.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<ResourceAmounts>,

    /// What can't be exceeded. Set the memory limit equal to its request, or a busy node may kill the pod for
    /// its memory at any time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<ResourceAmounts>,
}

/// Amounts of CPU and memory.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ResourceAmounts {
    /// CPU: processors, for example 2, or thousandths of one, for example 250m.
    #[serde(
        default,
        deserialize_with = "text::perhaps",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(schema_with = "cpu_schema")]
    pub cpu: Option<String>,

    /// Memory, for example 512Mi or 2Gi.
    #[serde(
        default,
        deserialize_with = "text::perhaps",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(schema_with = "memory_schema")]
    pub memory: Option<String>,
}
