//! Plans the ValidatingAdmissionPolicyBindings that enforce data residency. A namespace's label can
//! name a `ResidencyPolicy`. The API server then lets that namespace's pods be scheduled only to
//! nodes that the ResidencyPolicy permits.
//!
//! Two ValidatingAdmissionPolicies are installed with Domicile. The operator manages their
//! bindings: one per ResidencyPolicy, and a *catch-all* that rejects all pods in namespaces that
//! name an unknown ResidencyPolicy.
//!
//! Planning is pure and fails closed. An enforced ResidencyPolicy stays under the catch-all until
//! its own binding has been observed.

use k8s_openapi::api::admissionregistration::v1::{
    MatchResources, ParamRef, ValidatingAdmissionPolicyBinding,
    ValidatingAdmissionPolicyBindingSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use kube::ResourceExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::TopologyWrite;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::labels;
use domicile_rules::residency::binding::MAX_PUBLISHED_NODES;

/// The admission policy that checks a pod's assignment to a node (a pod `Binding`) against the
/// status of a ResidencyPolicy.
pub const POD_BINDING_POLICY: &str = "domicile-binding";
/// The admission policy that rejects all pods in a namespace that names a nonexistent
/// ResidencyPolicy.
pub const UNKNOWN_RESIDENCY_POLICY: &str = "domicile-unknown-residency";

/// The first Kubernetes version that exposes the node's region to admission control when a pod is
/// bound.
const MIN_VERSION_WITH_NODE_REGION: (u32, u32) = (1, 35);

/// The admission control features that the API server provides.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdmissionSupport {
    /// Whether both admission policies are installed.
    pub installed: bool,
    /// The Kubernetes version as (major, minor).
    pub version: (u32, u32),
}

impl AdmissionSupport {
    fn exposes_node_region(&self) -> bool {
        self.version >= MIN_VERSION_WITH_NODE_REGION
    }

    /// Returns whether a policy that permits `nodes` can be enforced when pods are bound. `None`
    /// means that there are too many nodes to list.
    #[must_use]
    pub fn can_enforce(&self, nodes: Option<&[String]>) -> bool {
        self.installed && (nodes.is_some() || self.exposes_node_region())
    }
}

/// Parses a Kubernetes version into (major, minor), ignoring vendor suffixes such as the `+` in
/// `35+`.
#[must_use]
pub fn parse_version(major: &str, minor: &str) -> Option<(u32, u32)> {
    let number = |text: &str| {
        let end = text
            .find(|c: char| !c.is_ascii_digit())
            .unwrap_or(text.len());
        text[..end].parse().ok()
    };
    Some((number(major)?, number(minor)?))
}

/// Returns the policy's `Enforced` condition, which reports whether the API server rejects pods
/// that violate it.
#[must_use]
pub fn enforced_condition(
    support: &AdmissionSupport,
    policy: &str,
    nodes: Option<&[String]>,
) -> ConditionDraft {
    let enforced_message = format!(
        "in namespaces labeled {}={policy}, admission control rejects pods on nodes that this policy does not permit",
        labels::RESIDENCY
    );
    let (major, minor) = support.version;
    let own_pods_note = "Domicile still places its own pods only on permitted nodes";
    let (enforced, reason, message) = match (
        support.installed,
        support.exposes_node_region(),
        nodes,
    ) {
        (false, ..) => (
            false,
            reasons::ADMISSION_MISSING,
            format!(
                "the ValidatingAdmissionPolicies {POD_BINDING_POLICY} and {UNKNOWN_RESIDENCY_POLICY} are not installed (Helm value admission.enabled), so other \
                 workloads in namespaces labeled {}={policy} can run on nodes that this policy does not permit; {own_pods_note}",
                labels::RESIDENCY
            ),
        ),
        (true, true, Some(_)) => (true, reasons::AS_SPECIFIED, enforced_message),
        (true, false, Some(_)) => (
            true,
            reasons::AS_SPECIFIED,
            format!(
                "{enforced_message}. The check uses only the node name, because Kubernetes {major}.{minor} does not expose the node's region when \
                 a pod is bound (1.35 and later do). A pod can therefore still be bound to a node that was relabeled moments earlier"
            ),
        ),
        (true, true, None) => (
            true,
            reasons::AS_SPECIFIED,
            format!(
                "{enforced_message}. The check uses only the node label topology.kubernetes.io/region, because the policy permits more than \
                 {MAX_PUBLISHED_NODES} nodes. The check does not detect that a node's other labels or providerID contradict that label"
            ),
        ),
        (true, false, None) => (
            false,
            reasons::KUBERNETES_TOO_OLD,
            format!(
                "admission control cannot enforce this policy: it permits more than {MAX_PUBLISHED_NODES} nodes, too many to list by name, and \
                 Kubernetes {major}.{minor} does not expose the node's region when a pod is bound (1.35 and later do). Other \
                 workloads in namespaces labeled {}={policy} can run on any node; {own_pods_note}",
                labels::RESIDENCY
            ),
        ),
    };
    ConditionDraft::new(conditions::ENFORCED, enforced, reason, message)
}

/// Returns the name of a policy's binding. Policy names cannot contain `.`, so the names cannot
/// collide.
#[must_use]
pub fn binding_name(policy: &str) -> String {
    format!("{POD_BINDING_POLICY}.{policy}")
}

fn new_binding(
    name: &str,
    spec: ValidatingAdmissionPolicyBindingSpec,
) -> ValidatingAdmissionPolicyBinding {
    let mut binding = ValidatingAdmissionPolicyBinding {
        spec,
        ..ValidatingAdmissionPolicyBinding::default()
    };
    binding.metadata.name = Some(name.to_owned());
    binding.metadata.labels = Some(BTreeMap::from([
        (labels::NAME.to_owned(), labels::NAME_VALUE.to_owned()),
        (
            labels::MANAGED_BY.to_owned(),
            labels::MANAGED_BY_VALUE.to_owned(),
        ),
    ]));
    binding
}

/// Builds a binding spec with all server-side defaults set explicitly, so that it compares equal to
/// the stored object.
fn binding_spec(
    admission_policy: &str,
    params: Option<ParamRef>,
    namespaces: LabelSelector,
) -> ValidatingAdmissionPolicyBindingSpec {
    ValidatingAdmissionPolicyBindingSpec {
        policy_name: admission_policy.to_owned(),
        param_ref: params,
        match_resources: Some(MatchResources {
            namespace_selector: Some(namespaces),
            object_selector: Some(LabelSelector::default()),
            match_policy: Some("Equivalent".to_owned()),
            ..MatchResources::default()
        }),
        validation_actions: vec!["Deny".to_owned()],
    }
}

fn policy_binding(policy: &str) -> ValidatingAdmissionPolicyBinding {
    let params = ParamRef {
        name: Some(policy.to_owned()),
        parameter_not_found_action: Some("Deny".to_owned()),
        ..ParamRef::default()
    };
    let selector = LabelSelector {
        match_labels: Some([(labels::RESIDENCY.to_owned(), policy.to_owned())].into()),
        ..LabelSelector::default()
    };
    new_binding(
        &binding_name(policy),
        binding_spec(POD_BINDING_POLICY, Some(params), selector),
    )
}

/// Builds the binding that rejects all pods in namespaces that name any ResidencyPolicy other than
/// the `excluded` ones.
fn catch_all_binding(excluded: &BTreeSet<&str>) -> ValidatingAdmissionPolicyBinding {
    let requirement = |operator: &str, values: Option<Vec<String>>| LabelSelectorRequirement {
        key: labels::RESIDENCY.to_owned(),
        operator: operator.to_owned(),
        values,
    };
    let mut expressions = vec![requirement("Exists", None)];
    if !excluded.is_empty() {
        let values = excluded.iter().map(|k| (*k).to_owned()).collect();
        expressions.push(requirement("NotIn", Some(values)));
    }
    let selector = LabelSelector {
        match_expressions: Some(expressions),
        ..LabelSelector::default()
    };
    new_binding(
        UNKNOWN_RESIDENCY_POLICY,
        binding_spec(UNKNOWN_RESIDENCY_POLICY, None, selector),
    )
}

/// Returns the writes after which exactly the policies in `enforced` have a binding.
///
/// The policies in `unenforceable` get no binding, and are also excluded from the catch-all
/// binding.
#[must_use]
pub fn plan(
    support: &AdmissionSupport,
    enforced: &BTreeSet<String>,
    unenforceable: &BTreeSet<String>,
    existing: &[Arc<ValidatingAdmissionPolicyBinding>],
) -> Vec<TopologyWrite> {
    let mut desired: BTreeMap<String, ValidatingAdmissionPolicyBinding> = BTreeMap::new();
    let find_existing = |name: &str| existing.iter().find(|b| b.name_any() == name);
    let is_up_to_date = |desired: &ValidatingAdmissionPolicyBinding| {
        find_existing(&desired.name_any())
            .is_some_and(|b| b.spec == desired.spec && b.metadata.deletion_timestamp.is_none())
    };
    if support.installed {
        let mut excluded: BTreeSet<&str> = unenforceable.iter().map(String::as_str).collect();
        for policy in enforced {
            let binding = policy_binding(policy);
            if is_up_to_date(&binding) {
                excluded.insert(policy);
            }
            desired.insert(binding.name_any(), binding);
        }
        desired.insert(
            UNKNOWN_RESIDENCY_POLICY.to_owned(),
            catch_all_binding(&excluded),
        );
    }
    let mut writes: Vec<TopologyWrite> = desired
        .values()
        .filter(|b| !is_up_to_date(b))
        .map(|b| TopologyWrite::ApplyBinding(Box::new(b.clone())))
        .collect();
    let is_managed = |b: &ValidatingAdmissionPolicyBinding| {
        b.labels().get(labels::MANAGED_BY).map(String::as_str) == Some(labels::MANAGED_BY_VALUE)
    };
    let obsolete = existing
        .iter()
        .filter(|b| is_managed(b) && !desired.contains_key(&b.name_any()))
        .filter(|b| b.metadata.deletion_timestamp.is_none());
    // Delete obsolete bindings only after the catch-all binding covers their namespaces.
    let catch_all_ready = !support.installed
        || desired
            .get(UNKNOWN_RESIDENCY_POLICY)
            .is_some_and(is_up_to_date);
    writes.extend(
        obsolete
            .filter(|_| catch_all_ready)
            .map(|b| TopologyWrite::DeleteBinding {
                name: b.name_any(),
                uid: b.uid().unwrap_or_default(),
            }),
    );
    writes
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const FULL_SUPPORT: AdmissionSupport = AdmissionSupport {
        installed: true,
        version: (1, 37),
    };

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|n| (*n).to_owned()).collect()
    }

    fn apply_write(
        existing: &mut Vec<Arc<ValidatingAdmissionPolicyBinding>>,
        write: &TopologyWrite,
    ) {
        match write {
            TopologyWrite::ApplyBinding(b) => {
                existing.retain(|t| t.name_any() != b.name_any());
                existing.push(Arc::new((**b).clone()));
            }
            TopologyWrite::DeleteBinding { name, .. } => existing.retain(|t| t.name_any() != *name),
            other => panic!("{other:?}"),
        }
    }

    /// Returns whether any binding matches a namespace with this residency label.
    fn is_covered(existing: &[Arc<ValidatingAdmissionPolicyBinding>], label: &str) -> bool {
        existing.iter().any(|b| {
            let resources = b.spec.match_resources.clone().unwrap();
            let selector = resources.namespace_selector.unwrap();
            let labels = selector.match_labels.unwrap_or_default();
            let expressions = selector.match_expressions.unwrap_or_default();
            labels.values().all(|v| v == label)
                && expressions.iter().all(|e| {
                    e.operator == "Exists" || !e.values.iter().flatten().any(|v| v == label)
                })
        })
    }

    #[test]
    fn parses_versions_with_vendor_suffix() {
        assert_eq!(parse_version("1", "34+"), Some((1, 34)));
        assert_eq!(parse_version("1", "35"), Some((1, 35)));
        assert_eq!(parse_version("1", ""), None);
    }

    #[test]
    fn condition_reports_enforcement_gaps() {
        let old = AdmissionSupport {
            version: (1, 34),
            ..FULL_SUPPORT
        };
        let nodes = vec!["n".to_owned()];
        let condition = |support: &AdmissionSupport, nodes| {
            let v = enforced_condition(support, "records", nodes);
            (v.status, v.reason, v.message)
        };
        assert_eq!(
            condition(&FULL_SUPPORT, Some(&nodes[..])).2,
            "in namespaces labeled domicile.dev/residency=records, admission control rejects pods on nodes that this policy does not permit"
        );
        assert!(
            condition(&old, Some(&nodes[..]))
                .2
                .contains("uses only the node name")
        );
        assert!(
            condition(&FULL_SUPPORT, None)
                .2
                .contains("uses only the node label topology.kubernetes.io/region")
        );
        let too_old = condition(&old, None);
        assert_eq!(
            (too_old.0, too_old.1),
            (Some(false), reasons::KUBERNETES_TOO_OLD)
        );
        let missing = condition(&AdmissionSupport::default(), Some(&nodes[..]));
        assert_eq!(
            (missing.0, missing.1),
            (Some(false), reasons::ADMISSION_MISSING)
        );
        assert!(
            !old.can_enforce(None)
                && old.can_enforce(Some(&nodes))
                && FULL_SUPPORT.can_enforce(None)
        );
    }

    #[test]
    fn removes_bindings_without_admission_policies() {
        let initial_writes = plan(&FULL_SUPPORT, &set(&["a"]), &set(&[]), &[]);
        assert_eq!(initial_writes.len(), 2);
        let mut bindings = vec![];
        initial_writes
            .iter()
            .for_each(|w| apply_write(&mut bindings, w));
        let writes = plan(
            &AdmissionSupport::default(),
            &set(&["a"]),
            &set(&[]),
            &bindings,
        );
        assert!(
            writes.len() == 2
                && writes
                    .iter()
                    .all(|w| matches!(w, TopologyWrite::DeleteBinding { .. }))
        );
    }

    #[test]
    fn ignores_unmanaged_binding_and_reverts_manual_edit() {
        let mut changed = policy_binding("a");
        changed.spec.validation_actions = vec!["Audit".to_owned()];
        let mut unmanaged = policy_binding("b");
        unmanaged.metadata.labels = None;
        let writes = plan(
            &FULL_SUPPORT,
            &set(&["a"]),
            &set(&[]),
            &[Arc::new(changed), Arc::new(unmanaged)],
        );
        assert!(writes.contains(&TopologyWrite::ApplyBinding(Box::new(policy_binding("a")))));
        assert!(
            writes
                .iter()
                .all(|w| matches!(w, TopologyWrite::ApplyBinding(_)))
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        /// While policies are added and removed, and only a prefix of each plan is executed, every
        /// labeled namespace stays covered by a binding and the bindings converge.
        #[test]
        fn labeled_namespaces_are_always_covered(
            steps in proptest::collection::vec((proptest::sample::subsequence(&["a", "b", "c"][..], 0..=3), 0usize..4), 1..8),
        ) {
            let mut existing = vec![];
            let mut bootstrapping = true;
            for (policies, count) in steps {
                let enforced = set(&policies);
                for write in plan(&FULL_SUPPORT, &enforced, &set(&[]), &existing).iter().take(count) {
                    apply_write(&mut existing, write);
                }
                bootstrapping &= existing.iter().all(|b| b.name_any() != UNKNOWN_RESIDENCY_POLICY);
                for label in ["a", "b", "c", "typo"] {
                    prop_assert!(bootstrapping || is_covered(&existing, label), "{}", label);
                }
            }
            for _ in 0..4 {
                for write in plan(&FULL_SUPPORT, &set(&["a"]), &set(&["old"]), &existing) {
                    apply_write(&mut existing, &write);
                }
            }
            prop_assert_eq!(plan(&FULL_SUPPORT, &set(&["a"]), &set(&["old"]), &existing), vec![]);
            prop_assert_eq!(existing.len(), 2);
            prop_assert!(is_covered(&existing, "a") && is_covered(&existing, "typo") && !is_covered(&existing, "old"));
        }
    }
}
