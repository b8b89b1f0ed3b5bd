//! The operator's installation-wide settings, mostly from its command line. The `PrivacyDataStore`
//! and `RightsWorkflow` controllers read them when they plan changes and build manifests.

use domicile_api::labels;
use domicile_api::secrets::SecretRef;
use jiff::SignedDuration;

use super::allowed_buckets::AllowedBucket;
use super::network_env::NetworkEnv;

/// Installation-wide inputs for planning and for building manifests.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The operator's own image, from which an init container copies the instance manager.
    pub image: String,
    /// Whether the cluster's Services have IPv6 addresses.
    pub ipv6: bool,
    /// Whether the platform assigns user IDs to pods, and rejects pods that set their own.
    pub assigned_users: bool,
    /// The default image pull Secrets, for resources that name none.
    pub pull_secrets: Vec<SecretRef>,
    /// Whether to create NetworkPolicies that allow the traffic of stores and workflows in a
    /// default-deny cluster.
    pub create_network_policies: bool,
    /// Whether failover drills (chaos tests of a store) are disabled. A drill then reports the
    /// refusal in its status.
    pub drills_disabled: bool,
    /// Whether the verified region label is neither set on nodes nor named in pods, as platforms
    /// such as GKE Autopilot require.
    pub without_node_labels: bool,
    /// The name of this Kubernetes cluster in the stores' cluster lists. Empty if it is not
    /// configured.
    pub cluster: String,
    pub enforcement_limits: EnforcementLimits,
    /// The backup buckets for which the operator may use its own cloud identity.
    pub allowed_buckets: Vec<AllowedBucket>,
    /// The identity providers that desks may use. Empty allows all.
    pub allowed_issuers: Vec<String>,
    pub network_env: NetworkEnv,
    /// Whether writing a pod's address to an EndpointSlice needs an extra permission, as on
    /// OpenShift.
    pub restricted_endpoints: bool,
}

impl Settings {
    /// Returns the user ID for a pod's security context, or `None` if the platform assigns it.
    #[must_use]
    pub fn run_as_user(&self, image_uid: i64) -> Option<i64> {
        (!self.assigned_users).then_some(image_uid)
    }

    /// Returns the node label by which pods are spread across regions.
    #[must_use]
    pub fn region_topology_key(&self) -> &'static str {
        if self.without_node_labels {
            labels::NODE_TOPOLOGY_REGION
        } else {
            labels::NODE_REGION
        }
    }

    /// Returns `configured`, or the default pull Secrets if it is empty.
    #[must_use]
    pub fn pull_secrets<'a>(&'a self, configured: &'a [SecretRef]) -> &'a [SecretRef] {
        if configured.is_empty() {
            &self.pull_secrets
        } else {
            configured
        }
    }
}

/// Limits on how quickly the operator stops pods and stores that run in a region that their
/// residency policy forbids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EnforcementLimits {
    /// How long a pod keeps running after a change to a residency policy, Region or namespace label
    /// forbids its location.
    pub grace: SignedDuration,
    /// The percentage of stores that may be stopped within 15 minutes.
    pub max_stopped_percent: u8,
}

impl Default for EnforcementLimits {
    fn default() -> Self {
        Self {
            grace: SignedDuration::from_mins(10),
            max_stopped_percent: 10,
        }
    }
}
