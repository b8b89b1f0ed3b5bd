//! Matches a pod's tolerations against node taints, following the Kubernetes rules, to determine
//! which nodes can host the pod.

use k8s_openapi::api::core::v1::Taint;

use domicile_api::scheduling::{TaintEffect, Toleration, TolerationOperator};

/// Returns whether a pod can be scheduled onto a node with these taints and stay there. Tolerations
/// with `tolerationSeconds` do not count, because the pod would be evicted later.
#[must_use]
pub fn tolerates(tolerations: &[Toleration], taints: &[Taint]) -> bool {
    taints
        .iter()
        .filter(|taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute"))
        .all(|taint| {
            let mut matching = tolerations.iter().filter(|t| matches_taint(t, taint));
            matching.any(|t| t.toleration_seconds.is_none())
        })
}

fn matches_taint(toleration: &Toleration, taint: &Taint) -> bool {
    let effect = toleration.effect.is_none_or(|effect| {
        taint.effect
            == match effect {
                TaintEffect::NoSchedule => "NoSchedule",
                TaintEffect::PreferNoSchedule => "PreferNoSchedule",
                TaintEffect::NoExecute => "NoExecute",
            }
    });
    let key = toleration.key.as_ref().is_none_or(|key| *key == taint.key);
    let value = match toleration.operator {
        TolerationOperator::Exists => true,
        TolerationOperator::Equal => {
            toleration.value.as_deref().unwrap_or_default()
                == taint.value.as_deref().unwrap_or_default()
        }
    };
    effect && key && value
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn tolerates(tolerations: Value, taints: Value) -> bool {
        super::tolerates(
            &serde_json::from_value::<Vec<Toleration>>(tolerations).unwrap(),
            &serde_json::from_value::<Vec<Taint>>(taints).unwrap(),
        )
    }

    #[test]
    fn matches_taints_like_kubernetes() {
        let database = json!([{ "key": "dedicated", "value": "database", "effect": "NoSchedule" }]);
        for (toleration, tolerated) in [
            (json!({ "key": "dedicated", "value": "database" }), true),
            (
                json!({ "key": "dedicated", "value": "database", "effect": "NoSchedule" }),
                true,
            ),
            (
                json!({ "key": "dedicated", "value": "database", "effect": "NoExecute" }),
                false,
            ),
            (json!({ "key": "dedicated", "value": "web" }), false),
            (json!({ "key": "dedicated" }), false),
            (json!({ "key": "dedicated", "operator": "Exists" }), true),
            (json!({ "operator": "Exists" }), true),
            (json!({ "key": "other", "operator": "Exists" }), false),
        ] {
            assert_eq!(
                tolerates(json!([toleration]), database.clone()),
                tolerated,
                "{toleration}"
            );
        }
        assert!(!tolerates(json!([]), database));
    }

    #[test]
    fn requires_permanent_toleration_of_every_hard_taint() {
        let gpu = json!({ "key": "gpu", "operator": "Exists" });
        let taints = json!([{ "key": "gpu", "effect": "NoSchedule" }, { "key": "old", "effect": "NoExecute" }]);
        assert!(!tolerates(json!([gpu]), taints.clone()));
        let old = json!({ "key": "old", "operator": "Exists", "effect": "NoExecute" });
        assert!(tolerates(json!([gpu, old]), taints.clone()));
        let mut temporary = old;
        temporary["tolerationSeconds"] = json!(300);
        assert!(!tolerates(json!([gpu, temporary]), taints));
        let preferred = json!([{ "key": "slow", "effect": "PreferNoSchedule" }]);
        assert!(tolerates(json!([]), preferred));
    }
}
