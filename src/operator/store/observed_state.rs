//! Defines the snapshot of a store and its environment from which the operator plans a
//! reconciliation. The fields are grouped by topic, so that each phase of the plan takes only the
//! groups that it needs.
//!
//! The state contains no keys or passwords, only whether they exist and when they expire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::DynamicObject;

use super::app_secret::UnusablePassword;
use super::child_kinds::ChildKind;
use super::connection_variants::ConnectionVariant;
use super::lost_volumes::VolumeInfo;
use super::role_secrets::RoleSecrets;
use super::shared_secret::{SharedSecretError, SharedSecretInfo};
use crate::common::certificates::{CaSet, CertificateInfo};
use crate::common::effective_policy::Problem;
use crate::common::node_list::NodeList;
use crate::common::ownership::Ownership;
use crate::common::proxy_secret;
use crate::common::settings::EnforcementLimits;
use crate::coordination::CoordinationError;
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy};
use domicile_coordination::ClusterView;
use domicile_rules::residency::storage_class::StorageClassFacts;
use domicile_rules::residency::{NodeFacts, RegionMatch, is_identified_by_labels, locate_node};

/// The state of a store and its environment at the start of a reconciliation.
#[derive(Clone, Debug)]
pub struct ObservedState {
    pub store: Arc<PrivacyDataStore>,
    pub workload: Workload,
    pub children: ChildObjects,
    pub secrets: ObservedSecrets,
    pub ownership: Ownership,
    pub topology: NodeTopology,
    pub residency: ResidencyInputs,
    pub storage_classes: StorageClasses,
    pub blockers: Blockers,
    /// The last known state of all of the store's Kubernetes clusters.
    pub clusters: Result<ClusterView, CoordinationError>,
    /// Why `clusters` is outdated.
    pub coordination_error: Option<CoordinationError>,
    /// The term (election number, as in Raft) of the last failover for which this operator has
    /// emitted an event.
    pub reported_failover_term: Option<i64>,
}

impl ObservedState {
    /// Returns the state of a store that has no objects, in an empty cluster.
    #[must_use]
    pub fn new(store: PrivacyDataStore) -> Self {
        Self {
            clusters: Ok(ClusterView::local_only(&store)),
            coordination_error: None,
            store: Arc::new(store),
            workload: Workload::default(),
            children: ChildObjects::new(),
            secrets: ObservedSecrets::default(),
            ownership: Ownership::default(),
            topology: NodeTopology::default(),
            residency: ResidencyInputs::default(),
            storage_classes: StorageClasses::default(),
            blockers: Blockers::default(),
            reported_failover_term: None,
        }
    }
}

/// The pods and volumes of a store's instances.
#[derive(Clone, Debug, Default)]
pub struct Workload {
    pub pods: Vec<Pod>,
    /// The store's PVCs, including those retained from an earlier store of the same name.
    pub pvcs: Vec<PersistentVolumeClaim>,
    /// The volumes bound to `pvcs`, by PVC name.
    pub volumes: BTreeMap<String, VolumeInfo>,
}

impl Workload {
    /// Returns whether any of the pods is bound to the named node.
    #[must_use]
    pub fn runs_on(&self, node: &str) -> bool {
        let mut specs = self.pods.iter().filter_map(|pod| pod.spec.as_ref());
        specs.any(|spec| spec.node_name.as_deref() == Some(node))
    }
}

/// The objects of a store other than its pods, PVCs and Secrets, by kind and name.
pub type ChildObjects = BTreeMap<(ChildKind, String), DynamicObject>;

/// Non-sensitive facts about a store's certificates and credentials.
#[derive(Clone, Debug, Default)]
pub struct ObservedSecrets {
    /// The store's CAs, if it has an active one.
    pub cas: Option<CaSet>,
    /// The instance certificates, by instance name.
    pub certificates: BTreeMap<String, CertificateInfo>,
    /// The hash annotation of the application Secret, if the Secret exists. Empty if the Secret
    /// must be rewritten.
    pub app_secret_hash: Option<String>,
    /// The hash annotations of the pooler and external connection Secrets that exist and have the
    /// application's password.
    pub variant_secret_hashes: BTreeMap<ConnectionVariant, String>,
    /// The problem with a user-supplied application password, if any.
    pub unusable_password: Option<UnusablePassword>,
    /// The Secrets of the roles in `spec.roles`.
    pub roles: RoleSecrets,
    /// Facts about the Secret that the store's clusters share, or why it is unusable. `None` if the
    /// spec references none.
    pub shared: Option<Result<SharedSecretInfo, SharedSecretError>>,
    /// Whether the instances have the current credentials for the bucket of the witness (a
    /// tie-breaking voter in primary elections), or why those are unavailable. `None` if the spec
    /// names no bucket.
    pub witness: Option<Result<bool, Problem>>,
    /// The content of the Secret with the HTTP proxy's credentials, if it exists.
    pub proxy: Option<proxy_secret::Fingerprint>,
    /// The UIDs of the store's Secrets, by name.
    pub uids: BTreeMap<String, String>,
    pub metadata: Vec<kube::api::ObjectMeta>,
}

impl ObservedSecrets {
    /// Returns the facts about the shared Secret, if the spec references one and it is usable.
    #[must_use]
    pub fn usable_shared(&self) -> Option<&SharedSecretInfo> {
        self.shared.as_ref()?.as_ref().ok()
    }
}

/// The nodes on which instances can be placed, and the Regions that locate them.
#[derive(Clone, Debug, Default)]
pub struct NodeTopology {
    /// All Regions, sorted by name.
    pub regions: Vec<Arc<Region>>,
    pub nodes: NodeList,
    /// The names of the store's nodes that are being drained, or are waiting to be.
    pub draining_nodes: BTreeSet<String>,
}

impl NodeTopology {
    /// Returns the Regions that match the node.
    #[must_use]
    pub fn locate(&self, node: &NodeFacts) -> RegionMatch {
        locate_node(node, self.regions.iter().map(AsRef::as_ref))
    }

    /// Returns whether any of the pods is on a node that is being drained.
    #[must_use]
    pub fn is_draining(&self, pods: &[Pod]) -> bool {
        pods.iter()
            .filter_map(|pod| pod.spec.as_ref()?.node_name.as_ref())
            .any(|node| self.draining_nodes.contains(node))
    }

    /// Returns whether the named Region exists and node labels alone identify its nodes.
    #[must_use]
    pub fn labels_identify(&self, region: &str) -> bool {
        let regions = || self.regions.iter().map(AsRef::as_ref);
        regions().any(|r: &Region| r.name_any() == region && is_identified_by_labels(r, regions()))
    }
}

/// The residency policies (lists of permitted regions) that apply to a store, and the limits on
/// enforcing them.
#[derive(Clone, Debug, Default)]
pub struct ResidencyInputs {
    /// The store's residency policy, if it exists.
    pub policy: Option<Arc<ResidencyPolicy>>,
    /// The policy that the namespace names as the upper bound for its stores, if it exists.
    pub namespace_policy: Option<Arc<ResidencyPolicy>>,
    pub namespace_labels: BTreeMap<String, String>,
    /// The grace period and the rate limit for stopping instances that violate the residency
    /// policy.
    pub enforcement_limits: EnforcementLimits,
    /// Whether the store must not be stopped for a residency violation now, because other stores
    /// were stopped recently.
    pub stop_deferred: bool,
    /// Whether the operator sets no verified region labels, so that a Region is usable only if
    /// other node labels identify it.
    pub without_node_labels: bool,
}

/// The StorageClasses that matter for creating and expanding a store's volumes.
#[derive(Clone, Debug, Default)]
pub struct StorageClasses {
    /// The StorageClass for the PVCs that have yet to be created.
    pub for_new_pvcs: ObservedStorageClass,
    /// Whether each StorageClass allows volume expansion. Covers only the classes of volumes that
    /// need to grow.
    pub expandable: BTreeMap<String, bool>,
}

/// The StorageClass that new PVCs would use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ObservedStorageClass {
    /// Every instance already has a PVC.
    #[default]
    NotNeeded,
    /// The named class does not exist, or, for `None`, the cluster has no default class.
    Missing(Option<String>),
    Found(StorageClassFacts),
}

/// Circumstances outside a store that hold up its creation, reconciliation or deletion.
#[derive(Clone, Debug, Default)]
pub struct Blockers {
    /// Why the store cannot run in this cluster, if `spec.clusters` does not match the operator's
    /// cluster name.
    pub cluster_mismatch: Option<String>,
    /// Whether the namespace is being deleted, so that no objects can be created in it.
    pub namespace_terminating: bool,
    /// The `RightsWorkflow`s whose ledger (database of privacy requests) is in the store and blocks
    /// its deletion. Read only while the store is being deleted.
    pub workflows: Vec<String>,
}
