//! Lists the kinds of Kubernetes objects that the operator creates for a store, other than pods,
//! PVCs and Secrets.

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Service, ServiceAccount};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use kube::core::ApiResource;

/// A kind of child object that the operator reconciles. The `Debug` output appears in messages as
/// the Kubernetes kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChildKind {
    /// The identity of the store's pods.
    ServiceAccount,
    /// Allows the pods to read their store and to write its status and endpoints.
    Role,
    RoleBinding,
    Service,
    /// The endpoints of the `-rw` and `-ro` Services. The primary manages their content.
    EndpointSlice,
    /// The state of the witness, a tie-breaking voter in primary elections. The instances manage
    /// its content.
    ConfigMap,
    /// Allows at most one eviction at a time.
    PodDisruptionBudget,
    /// Allows the store's traffic in namespaces with a default-deny policy.
    NetworkPolicy,
    /// The connection pooler.
    Deployment,
}

impl ChildKind {
    /// All kinds in creation order. The kinds that pods need in order to start come first.
    pub const ALL: [Self; 9] = [
        Self::ServiceAccount,
        Self::Role,
        Self::RoleBinding,
        Self::Service,
        Self::EndpointSlice,
        Self::ConfigMap,
        Self::PodDisruptionBudget,
        Self::NetworkPolicy,
        Self::Deployment,
    ];

    #[must_use]
    pub fn resource(self) -> ApiResource {
        match self {
            Self::ServiceAccount => ApiResource::erase::<ServiceAccount>(&()),
            Self::Role => ApiResource::erase::<Role>(&()),
            Self::RoleBinding => ApiResource::erase::<RoleBinding>(&()),
            Self::Service => ApiResource::erase::<Service>(&()),
            Self::EndpointSlice => ApiResource::erase::<EndpointSlice>(&()),
            Self::ConfigMap => ApiResource::erase::<ConfigMap>(&()),
            Self::PodDisruptionBudget => ApiResource::erase::<PodDisruptionBudget>(&()),
            Self::NetworkPolicy => ApiResource::erase::<NetworkPolicy>(&()),
            Self::Deployment => ApiResource::erase::<Deployment>(&()),
        }
    }
}
