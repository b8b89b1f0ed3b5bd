//! The caches in which the controllers look up stores, workflows and the objects around them.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::admissionregistration::v1::{
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt;
use kube::core::PartialObjectMeta;
use kube::runtime::reflector::{ObjectRef, Store};

use domicile_api::{PrivacyDataStore, RightsWorkflow};

/// The cache of all stores, which is set once this process becomes the leader.
pub type SharedStoreCache = Arc<OnceLock<Store<PrivacyDataStore>>>;

pub struct ReferenceCaches {
    pub stores: Store<PrivacyDataStore>,
    pub workflows: Store<RightsWorkflow>,
    pub namespaces: Store<PartialObjectMeta<Namespace>>,
    /// Domicile's admission policies.
    pub admission_policies: Store<ValidatingAdmissionPolicy>,
    /// The bindings of `admission_policies`.
    pub bindings: Store<ValidatingAdmissionPolicyBinding>,
}

impl ReferenceCaches {
    /// Returns the store that holds a workflow's ledger.
    #[must_use]
    pub fn ledger_store(&self, workflow: &RightsWorkflow) -> Option<Arc<PrivacyDataStore>> {
        self.stores
            .get(&ObjectRef::new(&workflow.spec.ledger_ref.name).within(&workflow.namespace()?))
    }

    #[must_use]
    pub fn is_namespace_terminating(&self, workflow: &RightsWorkflow) -> bool {
        let name = workflow.namespace().unwrap_or_default();
        let namespace = self.namespaces.get(&ObjectRef::new(&name));
        namespace.is_some_and(|namespace| namespace.metadata.deletion_timestamp.is_some())
    }
}

/// Returns the names of the stores that hold the workflow's ledger and targets.
#[must_use]
pub fn referenced_stores(workflow: &RightsWorkflow) -> BTreeSet<&str> {
    let targets = workflow.spec.targets.iter();
    let target_stores = targets
        .filter_map(|t| t.postgresql.as_ref()?.store_ref.as_ref())
        .map(|r| r.name.as_str());
    target_stores
        .chain(std::iter::once(workflow.spec.ledger_ref.name.as_str()))
        .collect()
}
