//! Resolves the residency policies that apply to a store's backups and restore tests.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, ResourceExt};

use crate::common::context::{Context, call_api};
use crate::common::effective_policy::{PolicyUsage, Problem};
use domicile_api::{PrivacyDataStore, labels};
use domicile_rules::residency::ResidencyPermissions;

pub(super) struct StorePolicies {
    /// What both the store's policy and its namespace's permit.
    pub effective: Result<ResidencyPermissions, Problem>,
    /// What the namespace's policy permits. It holds even while the store is paused or has no valid
    /// policy, because the store's editors control both.
    pub namespace: Option<ResidencyPermissions>,
}

impl StorePolicies {
    pub(super) async fn read(ctx: &Context, store: &PrivacyDataStore) -> anyhow::Result<Self> {
        let namespace = store.namespace().unwrap_or_default();
        let namespaces: Api<Namespace> = Api::all(ctx.client.clone());
        let object = call_api("get the namespace", namespaces.get_opt(&namespace)).await?;
        let labels: BTreeMap<_, _> = object.and_then(|n| n.metadata.labels).unwrap_or_default();
        let name = &store.spec.residency_policy_ref.name;
        let namespace_policy = labels
            .get(labels::RESIDENCY)
            .and_then(|name| ctx.policy(name));
        let (policy, regions) = (ctx.policy(name), ctx.regions.state());
        let usage = PolicyUsage {
            policy_name: name,
            policy: policy.as_deref(),
            namespace_policy: namespace_policy.as_deref(),
            namespace: &namespace,
            namespace_labels: &labels,
            regions: &regions,
        };
        Ok(Self {
            effective: usage.resolve().map(|policy| policy.permissions),
            namespace: namespace_policy
                .map(|p| ResidencyPermissions::resolve(&p, regions.iter().map(AsRef::as_ref))),
        })
    }

    /// Returns the permissions to which existing data is held. Without any policy it is left alone,
    /// because the policy may reappear shortly.
    pub(super) fn enforced(&self) -> Option<&ResidencyPermissions> {
        self.effective.as_ref().ok().or(self.namespace.as_ref())
    }
}
