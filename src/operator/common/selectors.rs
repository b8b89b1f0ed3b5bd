//! Converts Kubernetes node selectors and pod node affinities to `NodeAffinityTerms`, the form in
//! which the operator's data residency checks match them against nodes.

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorTerm, Pod};

use domicile_rules::residency::violations::{NodeAffinityTerms, Requirement};

/// Converts a node selector. A node matches if it meets all requirements of any one term.
#[must_use]
pub fn to_affinity(selector: &NodeSelector) -> NodeAffinityTerms {
    selector
        .node_selector_terms
        .iter()
        .map(term_requirements)
        .collect()
}

fn term_requirements(term: &NodeSelectorTerm) -> Vec<Requirement> {
    let labels = term.match_expressions.iter().flatten();
    let fields = term.match_fields.iter().flatten();
    labels
        .map(|e| (e.key.clone(), e))
        // `matchFields` supports only the node name, which is represented by an empty key.
        .chain(fields.map(|e| (String::new(), e)))
        .map(|(key, e)| Requirement {
            key,
            operator: e.operator.clone(),
            values: e.values.clone().unwrap_or_default(),
        })
        .collect()
}

/// Returns the pod's required node affinity. An empty result means that any node matches.
#[must_use]
pub fn required_node_affinity(pod: &Pod) -> NodeAffinityTerms {
    let affinity = pod.spec.as_ref().and_then(|s| s.affinity.as_ref());
    let nodes = affinity.and_then(|a| a.node_affinity.as_ref());
    nodes
        .and_then(|n| {
            n.required_during_scheduling_ignored_during_execution
                .as_ref()
        })
        .map(to_affinity)
        .unwrap_or_default()
}
