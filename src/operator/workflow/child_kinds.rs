//! The kinds of Kubernetes objects, other than Secrets, that the operator creates for a
//! `RightsWorkflow`.

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::{ConfigMap, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::core::ApiResource;

/// A kind of child object that the operator reconciles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChildKind {
    /// The identities of the gateways, the workers and the desk.
    ServiceAccount,
    /// The resolved workflow configuration, the gateway's CA bundle and the desk's configuration.
    ConfigMap,
    /// Restricts ingress to the workflow's pods.
    NetworkPolicy,
    /// The endpoints of the gateway and the desk.
    Service,
    /// Limits evictions to one pod per Deployment at a time.
    PodDisruptionBudget,
    /// The gateways, the desk, and the workers of each region.
    Deployment,
    /// Scales the gateways by CPU load.
    HorizontalPodAutoscaler,
}

impl ChildKind {
    /// All kinds, in creation order: the objects that pods depend on come first.
    pub const ALL: [Self; 7] = [
        Self::ServiceAccount,
        Self::ConfigMap,
        Self::NetworkPolicy,
        Self::Service,
        Self::PodDisruptionBudget,
        Self::Deployment,
        Self::HorizontalPodAutoscaler,
    ];

    /// Returns the API resource of this kind.
    #[must_use]
    pub fn resource(self) -> ApiResource {
        match self {
            Self::ServiceAccount => ApiResource::erase::<ServiceAccount>(&()),
            Self::ConfigMap => ApiResource::erase::<ConfigMap>(&()),
            Self::NetworkPolicy => ApiResource::erase::<NetworkPolicy>(&()),
            Self::Service => ApiResource::erase::<Service>(&()),
            Self::PodDisruptionBudget => ApiResource::erase::<PodDisruptionBudget>(&()),
            Self::Deployment => ApiResource::erase::<Deployment>(&()),
            Self::HorizontalPodAutoscaler => ApiResource::erase::<HorizontalPodAutoscaler>(&()),
        }
    }
}
