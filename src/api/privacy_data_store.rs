//! The `PrivacyDataStore` resource: a PostgreSQL cluster whose data stays in the regions that a
//! residency policy permits. The code calls it a *store*, and each of its PostgreSQL servers an
//! *instance*.
//!
//! This module defines the spec. The operator's store controller reconciles the resource.
//!
//! - `clusters`: the Kubernetes clusters that run the store, and external access to them
//! - `declared`: additional databases, roles and extensions
//! - `hba`, `maintenance`, `metadata`: authentication rules, the maintenance window, and custom labels
//! - `import`: the import of an existing database
//! - `pooler`: the PgBouncer settings
//! - `status`: the observed state

mod clusters;
mod declared;
mod hba;
mod import;
mod instance_status;
mod maintenance;
mod metadata;
mod pooler;
mod rights_access;
mod status;
mod upgrade;

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use self::clusters::{Cluster, ExternalService, ExternalServiceKind, ExternalTrafficPolicy};
pub use self::declared::{
    DatabaseLocale, DeclaredDatabase, DeclaredRole, PERMITTED_GROUPS, RolePrivileges,
    fingerprint as declared_fingerprint,
};
pub use self::hba::{HbaMethod, HbaRule};
pub use self::import::{
    Import, ImportMode, ImportPhase, ImportStage, ImportStatus, ImportVerification,
};
pub use self::instance_status::{
    FEATURE_LEVEL, FailedBackup, InstanceElsewhere, InstanceRole, InstanceStatus, RightsTrouble,
};
pub use self::maintenance::{MaintenanceWindow, TableRewrites};
pub use self::metadata::CustomMetadata;
pub use self::pooler::Pooler;
pub use self::rights_access::{DatabaseAccess, RightsAccess, TableAccess};
pub use self::status::{
    AgreedConfiguration, ImageRefusal, LastFailover, PrivacyDataStoreStatus, RefusedImage,
    failover_reasons,
};
pub use self::upgrade::{
    NEWEST_TESTED_MAJOR_VERSION, SUPPORTED_MAJOR_VERSIONS, Upgrade, UpgradeMode, UpgradePhase,
    UpgradeStatus, short_image_name,
};
use super::authentication::ServiceAccountSettings;
use super::backup_location::{AzureBlobLocation, GcsLocation, S3Location};
use super::object_storage::BucketRef;
use super::parameters::{HBA_RULES, LIBRARIES, STATEMENT_LOGGING};
use super::quantity::Quantity;
use super::region::NameRef;
use super::scheduling::Toleration;
use super::schema::{cpu_schema, memory_schema, parameters_schema, volume_size_schema};
use super::secrets::{PasswordRef, SecretRef};
use super::store_backup::{Backup, Restore};
use super::text;

/// Maximum size of a table, including indexes and TOAST data, that is rewritten after an erasure.
/// At this size, the rewrite blocks reads for about 0.2 seconds. VACUUM alone leaves erased bytes
/// in the free space of pages, nearly always those of TOASTed values.
pub const MAX_TABLE_REWRITE_BYTES: u64 = 16 << 20;

/// CEL rule: the storage size cannot be reduced below the actual volume size. An increase that
/// never took effect (a typo, or a StorageClass without volume expansion) can be reverted.
const NO_SHRINK_RULE: &str = "!has(self.status) || !has(self.status.volumeSize) || !isQuantity(string(self.spec.storage.size)) \
    || quantity(string(self.spec.storage.size)).compareTo(quantity(string(oldSelf.spec.storage.size))) >= 0 \
    || quantity(string(self.spec.storage.size)).compareTo(quantity(self.status.volumeSize)) >= 0";
/// CEL rule: `growTo` is at least `size`. Invalid quantities pass here, because each field's own
/// rule reports them.
const GROW_TO_AT_LEAST_SIZE_RULE: &str = "!has(self.growTo) || !isQuantity(string(self.size)) || !isQuantity(string(self.growTo)) \
    || quantity(string(self.growTo)).compareTo(quantity(string(self.size))) >= 0";

/// CEL rule: `spec.restore` cannot be added or changed after initialization, because it would have
/// no effect.
const RESTORE_BEFORE_INIT_RULE: &str = "!has(self.spec.restore) || !has(self.status) || !has(self.status.systemIdentifier) \
    || (has(oldSelf.spec.restore) && self.spec.restore == oldSelf.spec.restore)";
/// CEL rule: `spec.restore` cannot be removed during a restore. Otherwise, applying an older
/// manifest would produce an empty store.
const KEEP_ACTIVE_RESTORE_RULE: &str = "has(self.spec.restore) || !has(oldSelf.spec.restore) || !has(self.status) || has(self.status.systemIdentifier) \
    || !has(self.status.backup) || !has(self.status.backup.reason) || self.status.backup.reason != 'Restoring'";
/// CEL rule: the application database and its owner are immutable. A store with `spec.restore` can
/// correct them until it is restored.
const IMMUTABLE_DATABASE_RULE: &str = "(self.spec.database.name == oldSelf.spec.database.name && self.spec.database.owner == oldSelf.spec.database.owner) \
    || (has(self.spec.restore) && (!has(self.status) || !has(self.status.systemIdentifier)))";

/// CEL rule: `spec.import` cannot be added later. `import` is a reserved word in CEL.
const IMPORT_AT_CREATION_RULE: &str = "!has(self.spec.__import__) || has(oldSelf.spec.__import__)";

/// CEL rule: `spec.import` stays until the store is open, because releasing the source needs its credentials.
const KEEP_ACTIVE_IMPORT_RULE: &str = "has(self.spec.__import__) || !has(oldSelf.spec.__import__) || (has(self.status) && has(self.status.conditions) \
    && self.status.conditions.exists(c, c.type == 'Imported' && c.reason in ['Completed', 'Unverified', 'Mismatch', 'Releasing']))";

/// CEL expression for the total number of instances in `spec.placement` or `spec.clusters`.
const TOTAL_INSTANCES_CEL: &str = "(has(self.placement) ? self.placement.map(p, p.instances).sum() : 0) \
    + (has(self.clusters) ? self.clusters.map(c, c.placement.map(p, p.instances).sum()).sum() : 0)";

/// Desired state of the store: a replicated PostgreSQL cluster whose instances run only in regions that its ResidencyPolicy permits.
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
    doc = "PrivacyDataStore is a highly available PostgreSQL cluster for personal data. Its instances replicate synchronously, fail over automatically, and run only in regions that its ResidencyPolicy permits. Applications connect with the credentials in the Secret `STORE-app`, through the Services `STORE-rw` (primary) and `STORE-ro` (standbys), where STORE is the name of the store.",
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status", description = "Whether all instances are ready and match the spec"),
    printcolumn(name = "Instances", type_ = "string", json_path = ".status.summary", description = "Number of ready instances and number of desired instances"),
    printcolumn(name = "Primary", type_ = "string", json_path = ".status.primary", description = "Name of the current primary instance"),
    printcolumn(name = "Resident", type_ = "string", json_path = ".status.conditions[?(@.type==\"Resident\")].status", description = "Whether all data copies are in regions that the residency policy permits"),
    printcolumn(name = "Durable", type_ = "string", json_path = ".status.conditions[?(@.type==\"Durable\")].status", description = "Whether acknowledged commits survive the loss of an instance"),
    printcolumn(name = "Policy", type_ = "string", json_path = ".spec.residencyPolicyRef.name", priority = 1, description = "Name of the ResidencyPolicy"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].message", priority = 1, description = "Message of the Ready condition"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp", description = "Time since creation"),
    validation = Rule::new("self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')").message("a PrivacyDataStore's name must start with a letter, end with a letter or digit, and have at most 40 lowercase letters, digits and '-'. The name becomes part of the names of pods, Services and certificates"),
    validation = Rule::new(NO_SHRINK_RULE).message(Message::Expression("'volumes cannot shrink, and their current size is ' + self.status.volumeSize + ': set spec.storage.size to at least that size, or create a smaller store and migrate the data'".into())).field_path(".spec.storage.size"),
    validation = Rule::new(RESTORE_BEFORE_INIT_RULE).message("spec.restore cannot be added or changed after the store is initialized, because a restore never overwrites existing data: restore into a new store with a different name, or delete this store and its PVCs first").field_path(".spec.restore"),
    validation = Rule::new(KEEP_ACTIVE_RESTORE_RULE).message("spec.restore cannot be removed during a restore, because the store would start with an empty database: keep it until the store is Ready. To use a different recovery target, change spec.restore.to. To start with an empty database, delete the store and its PVCs first").field_path(".spec.restore"),
    validation = Rule::new(IMPORT_AT_CREATION_RULE).message("spec.import cannot be added to an existing store, because an import never overwrites data: create a new store"),
    validation = Rule::new(KEEP_ACTIVE_IMPORT_RULE).message("spec.import cannot be removed before the import has finished: to cancel it, set spec.import.until to Checked or delete the store"),
    validation = Rule::new(IMMUTABLE_DATABASE_RULE).message("spec.database.name and spec.database.owner cannot be changed: add another database in spec.databases, or create a new store").field_path(".spec.database")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.placement) != has(self.clusters)").message("exactly one of spec.placement and spec.clusters must be set: use spec.placement for a single Kubernetes cluster, or spec.clusters with a placement for each cluster").field_path(".placement"),
    validation = Rule::new("!has(self.clusters) || size(self.clusters) == 1 || (has(self.sharedSecretRef) && self.clusters.all(c, has(c.address)))").message("a multi-cluster store requires an address for each cluster and a shared CA: set address in every entry of spec.clusters, and set spec.sharedSecretRef to a Secret generated by `kubectl domicile shared-secret`").field_path(".clusters"),
    validation = Rule::new("!has(self.__import__) || (!has(self.restore) && (!has(self.clusters) || size(self.clusters) == 1))").message("spec.import cannot be combined with spec.restore or with several clusters: import into one cluster, remove spec.import, and then add the others"),
    validation = Rule::new(clusters::unique_first_instance_rule()).message("two clusters have the same firstInstance (the default is 1): set a different value for each cluster").field_path(".clusters"),
    validation = Rule::new(clusters::immutable_first_instance_rule()).message("firstInstance cannot be changed for an existing cluster: restore its previous value").field_path(".clusters"),
    validation = Rule::new("!has(self.witness) || (has(self.clusters) && size(self.clusters) > 1)").message("spec.witness applies only to multi-cluster stores: remove it, because a single-cluster store uses the Kubernetes API server as its witness").field_path(".witness"),
    validation = Rule::new(format!("{TOTAL_INSTANCES_CEL} <= 9")).message("a store can have at most 9 instances in total: reduce the number of instances in the placement").field_path(".placement"),
    validation = Rule::new(format!("self.durability != 'Required' || {TOTAL_INSTANCES_CEL} != 1")).message("durability Required needs at least 2 instances, because each commit must be confirmed by a standby: add an instance, or set spec.durability to Preferred").field_path(".durability"),
    validation = Rule::new("!has(self.databases) || self.databases.all(d, d.name != self.database.name)").message("an entry in spec.databases has the same name as the application database (spec.database.name): rename the entry, or remove it and list its extensions in spec.database.extensions").field_path(".databases"),
    validation = Rule::new("!has(self.roles) || self.roles.all(r, r.name != self.database.owner)").message("an entry in spec.roles has the same name as the application role (spec.database.owner): rename the entry, or remove it and connect with the store's application Secret (STORE-app)").field_path(".roles"),
    validation = Rule::new("!has(self.databases) || self.databases.all(d, !has(d.owner) || d.owner == self.database.owner || (has(self.roles) && self.roles.exists(r, r.name == d.owner)))").message("an entry in spec.databases has an owner that is not declared: add the role to spec.roles, or use the role in spec.database.owner").field_path(".databases")
)]
pub struct PrivacyDataStoreSpec {
    /// Reference to the ResidencyPolicy that defines the regions in which the store's instances and backups may be located.
    pub residency_policy_ref: NameRef,

    /// Number of PostgreSQL instances per region, at most 9 in total. The residency policy must permit `Standby` in every listed region,
    /// and `Primary` in at least one of them. Otherwise, the placement is rejected. Set either `placement` or `clusters`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 9))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["region".into()]))]
    pub placement: Vec<RegionPlacement>,

    /// Kubernetes clusters that run the store, each with its own placement. Use this field instead of `placement` if the store spans
    /// several Kubernetes clusters, or if clients connect from outside the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 5))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub clusters: Vec<Cluster>,

    /// Reference to the Secret that all Kubernetes clusters of a multi-cluster store share. It holds the store's certificate authority (CA)
    /// and the key from which passwords are derived, and must be identical in every cluster. Generate it with
    /// `kubectl domicile shared-secret`. Required if `clusters` has more than one entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_secret_ref: Option<SecretRef>,

    /// Quorum witness for a multi-cluster store: a bucket that holds failover votes and no database data. If two clusters each run half
    /// of the instances, the witness lets one continue when the other is lost. The bucket can be located anywhere except in the regions of
    /// those clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<Witness>,

    /// PostgreSQL image and configuration for all instances.
    #[serde(default)]
    pub postgres: Postgres,

    /// The application database and its owner role, which are created with the store.
    #[serde(default)]
    pub database: Database,

    /// Additional databases to create. Only a database's owner and the members of that role can connect to it. Removing an entry does not
    /// drop the database.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub databases: Vec<DeclaredDatabase>,

    /// Additional PostgreSQL roles to create. The credentials of each role are in the Secret `STORE-role-NAME`, where STORE is the store's
    /// name and NAME is the role's name. Removing an entry disables login for the role and keeps the objects that it owns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    #[x_kube(validation = Rule::new("self.all(a, self.exists_one(b, a.name.replace('_', '-') == b.name.replace('_', '-')))")
        .message("two role names differ only in '-' and '_', so they would share a Secret: rename one of them"))]
    pub roles: Vec<DeclaredRole>,

    /// Synchronous replication mode. With `Required`, a commit is acknowledged only after a quorum of standbys has flushed it, and writes
    /// block while too few standbys are available. The quorum is half the number of instances, rounded down: one standby for 2 or 3
    /// instances, and two for 4 or 5. With `Preferred`, writes continue with fewer standbys or none, so a failover can lose acknowledged
    /// commits. `Required` needs at least 2 instances. Defaults to `Required`.
    #[serde(default)]
    pub durability: Durability,

    /// Failure detection settings for automatic failover.
    #[serde(default)]
    pub failover: Failover,

    /// What happens to an instance's PersistentVolumeClaim (PVC) when you delete the store or remove the instance by scaling down. `Retain`
    /// keeps the PVC, and a new store with the same name reuses it. `Delete` deletes the PVC. Defaults to `Retain`.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,

    /// Persistent storage for each instance.
    pub storage: Storage,

    /// CPU and memory requests and limits for each instance pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Settings for the ServiceAccount of the instance pods, which gives them a cloud identity for backups, restores and the witness.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<ServiceAccountSettings>,

    /// Tolerations for the instance, pooler and restore test pods. They never override the residency policy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub tolerations: Vec<Toleration>,

    /// Name of the PriorityClass for the instance, pooler and restore test pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub priority_class_name: Option<String>,

    /// Labels and annotations for the instance and pooler pods. A change does not restart the instances.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_metadata: Option<CustomMetadata>,

    /// Labels and annotations for the connection Secrets, such as `STORE-app`. Secrets with private keys do not get them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_metadata: Option<CustomMetadata>,

    /// Period in which the instances restart after an upgrade of Domicile. Changes to this spec do not wait for it. If unset, the instances
    /// restart as soon as the operator is upgraded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance_window: Option<MaintenanceWindow>,

    /// PgBouncer connection pooler in front of the primary. It keeps client connections open during a failover and queues their queries
    /// until a new primary is available. If unset, no pooler is deployed and applications connect directly to PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pooler: Option<Pooler>,

    /// Scheduled base backups and continuous WAL archiving, for point-in-time recovery (PITR). If unset, the store is not backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,

    /// Initializes the store from a backup instead of with an empty database. Once the store is initialized, this field can be removed but
    /// not added or changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,

    /// Fills the application database from an existing PostgreSQL server. The database accepts no clients until the cutover. This field
    /// can be set only on a new store in one Kubernetes cluster, and removed after the cutover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<Import>,
}

/// Location of the quorum witness of a multi-cluster store.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("[has(self.s3), has(self.gcs), has(self.azureBlob)].exists_one(set, set)").message("a witness needs exactly one bucket: set s3, gcs or azureBlob")
)]
pub struct Witness {
    /// S3 bucket that holds the witness's votes. Use the same bucket and prefix in every cluster. The object store must support conditional
    /// writes (`If-Match`), which Domicile verifies.
    #[serde(default, skip_serializing_if = "S3Location::is_unset")]
    pub s3: S3Location,

    /// Google Cloud Storage bucket that holds the witness's votes. Use the same bucket and prefix in every cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gcs: Option<GcsLocation>,

    /// Azure Blob Storage container that holds the witness's votes. Use the same container and prefix in every cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub azure_blob: Option<AzureBlobLocation>,
}

impl Witness {
    /// Returns the bucket that holds the votes.
    #[must_use]
    pub fn bucket(&self) -> BucketRef<'_> {
        (self.gcs.as_ref().map(GcsLocation::to_ref))
            .or_else(|| self.azure_blob.as_ref().map(AzureBlobLocation::to_ref))
            .unwrap_or_else(|| self.s3.to_ref())
    }
}

/// Number of PostgreSQL instances to run in one region.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RegionPlacement {
    /// Name of the Region in which the instances run.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub region: String,

    /// Number of instances in this region. The operator spreads them across the region's zones and nodes.
    #[schemars(range(min = 1, max = 9))]
    pub instances: i32,

    /// Zones over which new instances are spread, as values of the node label `topology.kubernetes.io/zone`. An instance is assigned to a
    /// listed zone even if the zone has no node, so that an autoscaler adds one. The node must still belong to the Region. Instances that
    /// have a volume do not move. Defaults to the zones in which the Region has a usable node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 9),
        inner(
            length(min = 1, max = 63),
            regex(pattern = r"^[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$")
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub zones: Vec<String>,
}

/// PostgreSQL image and configuration.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(super::parameters::logging_rule()).message(super::parameters::LOGGING_LIBRARIES_MESSAGE))]
pub struct Postgres {
    /// Container image with PostgreSQL 15 to 19. Any image that contains the PostgreSQL server binaries works, because Domicile injects its
    /// own instance manager. If you switch to an image with a different PostgreSQL major version without `upgrade`, the store rejects it and
    /// keeps running its current image. Defaults to `docker.io/library/postgres:17`.
    #[serde(default = "default_image")]
    #[schemars(length(min = 1, max = 512))]
    pub image: String,

    /// Upgrades the data in place to the major version of `image`. Remove it once the `Upgraded` condition is `True`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Upgrade>,

    /// Secrets in the store's namespace that are used to pull the PostgreSQL image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub image_pull_secrets: Vec<SecretRef>,

    /// PostgreSQL configuration parameters (`postgresql.conf`), for example `max_connections: 200` or `shared_buffers: 1GB`. Quote values
    /// that YAML would parse as booleans or floats (on, off, yes, no, 1.1), as in `jit: "off"`. Parameters that Domicile manages, such as
    /// those for replication and TLS, are rejected. Statement logging requires `personalDataInLogs`.
    #[serde(
        default,
        deserialize_with = "text::int_or_string_map",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    #[schemars(schema_with = "parameters_schema")]
    #[x_kube(
        validation = Rule::new("self.all(k, k.matches('^[a-z_][a-z0-9_]*([.][a-z_][a-z0-9_]*)?$') && size(k) <= 63)").message("a parameter name must have at most 63 lowercase letters, digits and '_', with one optional '.' after an extension prefix"),
        validation = Rule::new(super::parameters::rule()).message(Message::Expression(super::parameters::message()))
    )]
    pub parameters: BTreeMap<String, String>,

    /// Libraries to add to `shared_preload_libraries`, in load order, for extensions such as `pg_cron`. A library that the image lacks is
    /// skipped and reported in the `Ready` condition. `pg_stat_statements` is always loaded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 16),
        inner(
            length(min = 1, max = 63),
            regex(pattern = r"^[A-Za-z0-9_][-A-Za-z0-9_]*$")
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub libraries: Vec<String>,

    /// Set to `Acknowledged` to allow `pgaudit`, `auto_explain` and parameters such as `log_min_duration_statement`. The pods' logs can then
    /// hold personal data that no erasure reaches, and the evidence of each erasure states that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub personal_data_in_logs: Option<Acknowledgment>,

    /// Client authentication rules (`pg_hba.conf`) for application roles. The first matching rule applies. A client that matches none needs
    /// its password. TLS is always required.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub hba: Vec<HbaRule>,
}

/// Explicit acceptance of a risk.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Acknowledgment {
    /// The risk is accepted.
    Acknowledged,
}

impl Postgres {
    /// Returns the parameters, with `libraries` added as `shared_preload_libraries` unless it is
    /// empty. Further entries stand for `personal_data_in_logs` and `hba`, so that the fingerprint covers them.
    #[must_use]
    pub fn with_libraries(&self) -> BTreeMap<String, String> {
        let mut parameters = self.parameters.clone();
        // The object may predate the schema rule that rejects this parameter.
        parameters.remove(LIBRARIES);
        parameters.remove(STATEMENT_LOGGING);
        parameters.extend(
            self.personal_data_in_logs
                .map(|_| (STATEMENT_LOGGING.to_owned(), "on".to_owned())),
        );
        if !self.hba.is_empty() {
            parameters.insert(
                HBA_RULES.to_owned(),
                serde_json::json!(self.hba).to_string(),
            );
        }
        if !self.libraries.is_empty() {
            parameters.insert(LIBRARIES.to_owned(), self.libraries.join(", "));
        }
        parameters
    }
}

impl Default for Postgres {
    fn default() -> Self {
        Self {
            image: default_image(),
            upgrade: None,
            image_pull_secrets: Vec::new(),
            parameters: BTreeMap::new(),
            libraries: Vec::new(),
            personal_data_in_logs: None,
            hba: Vec::new(),
        }
    }
}

fn default_image() -> String {
    // Fully qualified, because CRI-O rejects a short name that several registries could resolve.
    "docker.io/library/postgres:17".to_owned()
}

/// The application database and its owner role.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!(self.owner in ['postgres', 'domicile', 'domicile_replication', 'domicile_monitor']) && !self.owner.startsWith('pg_') && !(self.name in ['postgres', 'template0', 'template1', 'domicile'])").message("the database or owner name is reserved by PostgreSQL or Domicile: choose a different name"))]
pub struct Database {
    /// Name of the application database. Cannot be changed later. Defaults to `app`.
    #[serde(default = "default_database")]
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new(declared::SQL_NAME_RULE).message(declared::SQL_NAME_MESSAGE))]
    pub name: String,

    /// Name of the role that owns the application database and that applications connect as. Cannot be changed later. Defaults to `app`.
    #[serde(default = "default_database")]
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new(declared::SQL_NAME_RULE).message(declared::SQL_NAME_MESSAGE))]
    pub owner: String,

    /// Reference to a Secret with the owner's password. If unset, the operator generates a password. In both cases, applications connect
    /// with the Secret `STORE-app`, which is updated within a minute of a password change. You can also reference `STORE-app` itself, if
    /// you create that Secret before you create the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_secret_ref: Option<PasswordRef>,

    /// Extensions to create in the application database, such as `vector`. They are created as the PostgreSQL superuser. Removing an entry
    /// does not drop the extension.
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

    /// Locale of the database, which determines its sort order. It applies only when the database is created. Defaults to `C.UTF-8`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale: Option<DatabaseLocale>,
}

impl Default for Database {
    fn default() -> Self {
        Self {
            name: default_database(),
            owner: default_database(),
            password_secret_ref: None,
            extensions: Vec::new(),
            locale: None,
        }
    }
}

fn default_database() -> String {
    "app".to_owned()
}

/// Synchronous replication mode of a store.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Durability {
    /// A commit is acknowledged only after a quorum of standbys has flushed it.
    #[default]
    Required,
    /// A commit waits only for the standbys that are available.
    Preferred,
}

/// Failure detection settings.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failover {
    /// Time in seconds after which an unresponsive instance is considered failed. If that instance is the primary, a failover starts.
    /// The value 1 is extended to 1.2 seconds, to tolerate a pause of half a second. A CPU limit in `resources` extends the time to
    /// 1 second divided by the limit in cores, up to 20 seconds. Defaults to 3.
    #[serde(default = "default_detection")]
    #[schemars(range(min = 1, max = 300))]
    pub detection_seconds: i32,
}

/// The longest failure detection time that a CPU limit causes.
const MAX_THROTTLING_SECONDS: u32 = 20;

impl PrivacyDataStoreSpec {
    /// Returns the time in which the CPU limit grants an instance one second of CPU time, or 0
    /// without a limit.
    ///
    /// The kernel throttles the instance manager together with PostgreSQL. Whatever its priority,
    /// the manager can then wait until each busy backend has had a time slice. With 100 backends,
    /// that is 0.4 seconds of CPU time.
    #[must_use]
    pub fn throttling_seconds(&self) -> u32 {
        let limits = self.resources.as_ref().and_then(|r| r.limits.as_ref());
        let cores = limits.and_then(|l| l.cpu.as_ref()?.parse::<Quantity>().ok());
        let seconds = cores.and_then(Quantity::reciprocal);
        seconds.unwrap_or(0).min(MAX_THROTTLING_SECONDS)
    }

    /// Returns the failure detection time in effect, which allows for CPU throttling.
    #[must_use]
    pub fn detection_seconds(&self) -> u32 {
        let configured = self.failover.detection_seconds.unsigned_abs();
        configured.max(self.throttling_seconds())
    }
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

/// Whether a store's PVCs are deleted with the store.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionPolicy {
    /// The PVCs are kept, and a new store with the same name reuses them.
    #[default]
    Retain,
    /// The PVCs are deleted with the store.
    Delete,
}

/// Persistent storage for each instance.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(GROW_TO_AT_LEAST_SIZE_RULE).message("growTo must not be less than size: increase growTo, or remove it").field_path(".growTo")
)]
pub struct Storage {
    /// Size of each instance's volume, for example `10Gi`. Increasing it expands the volumes online if their StorageClass sets
    /// `allowVolumeExpansion`; the `Provisioned` condition reports the progress. Volumes cannot shrink.
    #[serde(deserialize_with = "text::int_or_string")]
    #[schemars(schema_with = "volume_size_schema")]
    pub size: String,

    /// Upper limit for automatic volume expansion, for example `200Gi`. If set, the operator expands the volumes before they fill up,
    /// without modifying `size`. Must be at least `size`. If unset, volumes are not expanded automatically.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "text::optional_int_or_string"
    )]
    #[schemars(schema_with = "volume_size_schema")]
    pub grow_to: Option<String>,

    /// Name of the StorageClass for the instances' volumes. It should use the binding mode `WaitForFirstConsumer`, so that each volume is
    /// provisioned in a region where its instance is permitted. A change applies only to new volumes. Defaults to the cluster's default
    /// StorageClass.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
}

/// CPU and memory requests and limits for each pod.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Resources {
    /// CPU and memory that the scheduler reserves for each pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<ResourceAmounts>,

    /// Maximum CPU and memory that each pod can use. Set the memory limit equal to the memory request; otherwise, a node under memory
    /// pressure can kill the pod at any time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<ResourceAmounts>,
}

/// Quantities of CPU and memory.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ResourceAmounts {
    /// CPU quantity in cores, such as `2`, or in millicores, such as `250m`.
    #[serde(
        default,
        deserialize_with = "text::optional_int_or_string",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(schema_with = "cpu_schema")]
    pub cpu: Option<String>,

    /// Memory quantity, such as `512Mi` or `2Gi`.
    #[serde(
        default,
        deserialize_with = "text::optional_int_or_string",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(schema_with = "memory_schema")]
    pub memory: Option<String>,
}
