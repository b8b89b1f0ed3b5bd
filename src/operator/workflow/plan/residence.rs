//! Fences workflow pods that violate the residency policy. Violations caused by a policy or Region
//! change get a grace period.

use jiff::Timestamp;
use kube::ResourceExt;

use super::Obstacles;
use crate::common::owned_objects::lingers;
use crate::common::selectors;
use crate::common::settings::Settings;
use crate::workflow::build::{DESK, GATEWAY, WORKER};
use crate::workflow::observe::Observed;
use crate::workflow::step::Step;
use crate::workflow::validate::Lawful;
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;
use domicile_api::residency_policy::Data;
use domicile_rules::residency::violations::{Finder, Standing};

/// Returns whether the grace period for correcting a mistaken policy or Region change has expired.
pub(super) fn grace_is_over(observed: &Observed, settings: &Settings, now: Timestamp) -> bool {
    let conditions = observed.workflow.status.iter().flat_map(|s| &s.conditions);
    // This uses `Respected`, because `Resident` may already have been false for another reason.
    let mut outside =
        conditions.filter(|c| c.type_ == conditions::RESPECTED && c.status == "False");
    outside
        .next()
        .is_some_and(|c| now.duration_since(c.last_transition_time.0) >= settings.forbearance.grace)
}

/// Fences pods that violate the residency policy. A pod that is forbidden only by a policy or
/// Region change is fenced once `grace_expired` is set.
///
/// The Deployment cannot recreate a pod in the same location, because its node affinity is
/// required.
pub(super) fn stop_outside(
    observed: &Observed,
    lawful: &Lawful<'_>,
    over: bool,
    obstacles: &mut Obstacles,
    steps: &mut Vec<Step>,
) {
    let finder = Finder {
        permissions: &lawful.permissions,
        regions: observed.regions.iter().map(AsRef::as_ref).collect(),
        nodes: &observed.nodes,
    };
    for pod in &observed.pods {
        let name = pod.name_any();
        let component = pod.labels().get(labels::COMPONENT).map(String::as_str);
        let data = match component {
            Some(GATEWAY | DESK) => Data::Gateway,
            Some(WORKER) => Data::Worker,
            // A user's own pod may also carry the workflow label.
            _ => continue,
        };
        let node = pod.spec.as_ref().and_then(|s| s.node_name.as_deref());
        let Some(node) = node.filter(|n| !n.is_empty()) else {
            continue;
        };
        let stayed = || finder.has_stayed(node, &selectors::required_by(pod));
        match finder.on(node, data) {
            Standing::Within => {}
            Standing::Outside(words) if !over && stayed() => {
                obstacles
                    .tolerated
                    .push(format!("pod {name} is on {words}"));
                obstacles.spared.insert(name);
            }
            Standing::Unknown(words) => {
                obstacles
                    .unsure
                    .push(format!("pod {name} is bound to {words}"));
                obstacles.spared.insert(name);
            }
            Standing::Outside(words) => {
                obstacles.outside.push(format!("pod {name} is on {words}"));
                if lingers(pod) {
                    steps.push(Step::Tell {
                        reason: reasons::FENCED,
                        note: format!("stopping pod {name} because of a residency violation: the pod is on {words}"),
                    });
                    steps.push(Step::Fence {
                        name,
                        uid: pod.uid().unwrap_or_default(),
                    });
                }
            }
        }
    }
}
