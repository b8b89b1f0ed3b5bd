//! Computes the regions in which a store or workflow may keep data. Two policies must permit a
//! region: the `ResidencyPolicy` that the resource references, and the policy of its namespace.
//! Also defines `Problem`, the reason and message of a failed condition.
//!
//! The checks run in this order: the referenced policy exists, the namespace may use it, and it
//! permits no more than the namespace's policy. Violations use the same messages as admission.
//! Resolution fails closed: without a policy, nothing is permitted. Performs no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use domicile_api::conditions::reasons;
use domicile_api::{Region, ResidencyPolicy, labels};
use domicile_rules::residency::ResidencyPermissions;
use domicile_rules::residency::permissions::{exceeds_limit_message, is_namespace_permitted};

/// A reason why a spec cannot be fulfilled, as reported in a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The condition reason.
    pub reason: &'static str,
    /// What is wrong, where, and how to fix it.
    pub message: String,
}

impl Problem {
    pub fn new(reason: &'static str, message: String) -> Self {
        Self { reason, message }
    }
}

/// Returns the reason of the first problem, and the messages of all problems joined together.
#[must_use]
pub fn summarize_problems(problems: &[Problem]) -> (&'static str, String) {
    let messages: Vec<&str> = problems.iter().map(|p| p.message.as_str()).collect();
    let reason = problems.first().map_or(reasons::UNKNOWN, |p| p.reason);
    (reason, messages.join("; "))
}

/// An object's reference to a residency policy, with the cluster state that is needed to resolve
/// it.
#[derive(Clone, Copy, Debug)]
pub struct PolicyUsage<'a> {
    pub policy_name: &'a str,
    /// The referenced policy, if it exists.
    pub policy: Option<&'a ResidencyPolicy>,
    /// The policy that limits the namespace, if the namespace names one and it exists.
    pub namespace_policy: Option<&'a ResidencyPolicy>,
    pub namespace: &'a str,
    pub namespace_labels: &'a BTreeMap<String, String>,
    /// All Regions in the cluster.
    pub regions: &'a [Arc<Region>],
}

/// The permissions that result from a policy in a namespace.
#[derive(Clone, Debug)]
pub struct EffectivePolicy {
    /// What the referenced policy permits on its own.
    pub policy_permissions: ResidencyPermissions,
    /// What both the referenced policy and the namespace's policy permit.
    pub permissions: ResidencyPermissions,
    /// Set if the referenced policy permits more than the namespace's policy (condition reason
    /// `BeyondCeiling`).
    pub exceeds_namespace_policy: Option<Problem>,
}

impl PolicyUsage<'_> {
    /// Resolves the effective permissions.
    ///
    /// Fails if a policy is missing or the namespace may not use it. In that case, no region is
    /// permitted.
    pub fn resolve(&self) -> Result<EffectivePolicy, Problem> {
        let name = self.policy_name;
        let Some(policy) = self.policy else {
            return Err(Problem {
                reason: reasons::POLICY_NOT_FOUND,
                message: format!(
                    "ResidencyPolicy {name} does not exist, so no region is permitted: create the policy, or correct \
                     spec.residencyPolicyRef.name"
                ),
            });
        };
        let selector = policy.spec.namespaces.as_ref();
        if !is_namespace_permitted(selector, self.namespace_labels) {
            let required_labels: Vec<String> = selector
                .into_iter()
                .flat_map(|s| &s.match_labels)
                .map(|(k, v)| format!("{k}={v}"))
                .collect();
            return Err(Problem {
                reason: reasons::NAMESPACE_NOT_PERMITTED,
                message: format!(
                    "namespace {} may not use ResidencyPolicy {name}: the policy is restricted to namespaces labeled {}",
                    self.namespace,
                    required_labels.join(", ")
                ),
            });
        }
        let regions = || self.regions.iter().map(AsRef::as_ref);
        let policy_permissions = ResidencyPermissions::resolve(policy, regions());
        let namespace_limit = self
            .required_namespace_policy()?
            .map(|policy| ResidencyPermissions::resolve(policy, regions()));
        let Some(namespace_limit) = namespace_limit else {
            return Ok(EffectivePolicy {
                permissions: policy_permissions.clone(),
                policy_permissions,
                exceeds_namespace_policy: None,
            });
        };
        let exceeds_namespace_policy =
            (!policy_permissions.is_subset_of(&namespace_limit)).then(|| Problem {
                reason: reasons::BEYOND_CEILING,
                message: exceeds_limit_message(name, namespace_limit.policy_name(), self.namespace),
            });
        Ok(EffectivePolicy {
            permissions: policy_permissions.clone().limited_by(namespace_limit),
            policy_permissions,
            exceeds_namespace_policy,
        })
    }

    /// Returns the policy that the namespace's label names, if it has that label. Fails if the
    /// policy does not exist.
    fn required_namespace_policy(&self) -> Result<Option<&ResidencyPolicy>, Problem> {
        let Some(name) = self.namespace_labels.get(labels::RESIDENCY) else {
            return Ok(None);
        };
        match self.namespace_policy {
            Some(policy) => Ok(Some(policy)),
            None => Err(Problem {
                reason: reasons::POLICY_NOT_FOUND,
                message: format!(
                    "namespace {} is limited to ResidencyPolicy {name} by its label {}, but that policy does not exist, so no region \
                     is permitted: create the policy, or correct the label",
                    self.namespace,
                    labels::RESIDENCY
                ),
            }),
        }
    }
}
