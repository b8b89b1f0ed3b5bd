//! Plans the immediate deletion ("fencing") of the pods of a `RightsWorkflow` that run on nodes
//! that its residency policy forbids. If a change to the policy or to a `Region` caused the
//! violation, the pod first gets a grace period (`--residency-grace`).

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::{Plan, PlanFindings};
use crate::common::metadata::{DESK, GATEWAY, PORTAL, WORKER};
use crate::common::owned_objects::needs_fencing;
use crate::common::selectors;
use crate::common::settings::Settings;
use crate::store::pod::is_pod_finished;
use crate::workflow::assess;
use crate::workflow::build::NO_EXPORTS_FLAG;
use crate::workflow::child_kinds::ChildKind;
use crate::workflow::observe::ObservedState;
use crate::workflow::step::{ObjectKind, Step};
use crate::workflow::validate::ValidatedSpec;
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;
use domicile_api::names::rights as names;
use domicile_api::residency_policy::Data;
use domicile_rules::residency::ResidencyPermissions;
use domicile_rules::residency::violations::{Compliance, ViolationFinder};

/// Returns whether the grace period for correcting a mistaken policy or Region change has expired.
pub(super) fn is_grace_expired(
    observed: &ObservedState,
    settings: &Settings,
    now: Timestamp,
) -> bool {
    let conditions = observed.workflow.status.iter().flat_map(|s| &s.conditions);
    // This uses `Respected`, because `Resident` may already have been false for another reason.
    let mut violated =
        conditions.filter(|c| c.type_ == conditions::RESPECTED && c.status == "False");
    violated.next().is_some_and(|c| {
        now.duration_since(c.last_transition_time.0) >= settings.enforcement_limits.grace
    })
}

fn serves_exports(pod: &Pod) -> bool {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let mut arguments = containers.flat_map(|c| c.command.iter().flatten());
    !is_pod_finished(pod) && !arguments.any(|argument| argument == NO_EXPORTS_FLAG)
}

/// Fences pods that violate the residency policy. A pod that is forbidden only by a policy or
/// Region change is fenced once `grace_expired` is set.
///
/// The Deployment cannot recreate a pod in the same location, because its node affinity is
/// required.
pub(super) fn fence_violating_pods(
    observed: &ObservedState,
    validated: &ValidatedSpec<'_>,
    grace_expired: bool,
    findings: &mut PlanFindings,
    steps: &mut Vec<Step>,
) {
    let finder = ViolationFinder {
        permissions: &validated.permissions,
        regions: observed.regions.iter().map(AsRef::as_ref).collect(),
        nodes: &observed.nodes,
    };
    for pod in &observed.pods {
        let name = pod.name_any();
        let component = pod.labels().get(labels::COMPONENT).map(String::as_str);
        let data = match component {
            Some(GATEWAY | DESK | PORTAL) => Data::Gateway,
            Some(WORKER) => Data::Worker,
            // A user's own pod may also carry the workflow label.
            _ => continue,
        };
        let node = pod.spec.as_ref().and_then(|s| s.node_name.as_deref());
        let Some(node) = node.filter(|n| !n.is_empty()) else {
            continue;
        };
        let node_unchanged =
            || finder.is_node_unchanged(node, &selectors::required_node_affinity(pod));
        let mut compliance = finder.check_node(node, data);
        let checks_exports =
            data == Data::Gateway && compliance == Compliance::Within && serves_exports(pod);
        if checks_exports {
            compliance = finder.check_node(node, Data::Export);
        }
        match compliance {
            Compliance::Within => {}
            // Requests and opt-outs must still be accepted, so the pod runs until the rollout
            // replaces it with one that refuses exports.
            Compliance::Outside(location) if checks_exports && !validated.may_serve_exports() => {
                findings
                    .violations
                    .push(format!("pod {name} is on {location}"));
                findings.spared_pods.insert(name);
            }
            Compliance::Outside(location) if !grace_expired && node_unchanged() => {
                findings
                    .tolerated
                    .push(format!("pod {name} is on {location}"));
                findings.spared_pods.insert(name);
            }
            Compliance::Unknown(location) => {
                findings
                    .unverified
                    .push(format!("pod {name} is bound to {location}"));
                findings.spared_pods.insert(name);
            }
            Compliance::Outside(location) => {
                findings
                    .violations
                    .push(format!("pod {name} is on {location}"));
                if needs_fencing(pod) {
                    steps.push(Step::EmitEvent {
                        reason: reasons::FENCED,
                        note: format!("stopping pod {name} because of a residency violation: the pod is on {location}"),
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

/// Adds the enforcement of the namespace's policy to the `plan` of a workflow that is on hold. The
/// workflow's editors can pause it or name a missing policy, which must not turn that off.
pub(super) fn enforce_namespace_policy(
    mut plan: Plan,
    observed: &ObservedState,
    settings: &Settings,
    now: Timestamp,
) -> Plan {
    let Some(policy) = &observed.namespace_policy else {
        return plan;
    };
    let regions = observed.regions.iter().map(AsRef::as_ref);
    let validated = ValidatedSpec::new(ResidencyPermissions::resolve(policy, regions));
    let (mut findings, mut steps) = (PlanFindings::default(), Vec::new());
    let grace_expired = is_grace_expired(observed, settings, now);
    fence_violating_pods(
        observed,
        &validated,
        grace_expired,
        &mut findings,
        &mut steps,
    );
    // Their node affinity is not updated during the hold, so they would replace the fenced pods.
    for region in observed.regions.iter().map(|region| region.name_any()) {
        let name = names::worker(&observed.workflow.name_any(), &region);
        let deployment = observed
            .children
            .get(&(ChildKind::Deployment, name.clone()));
        if let Some(uid) = deployment.and_then(ResourceExt::uid)
            && grace_expired
            && !validated.permissions.permits(Data::Worker, &region)
        {
            let object = ObjectKind::Child(ChildKind::Deployment);
            steps.push(Step::Delete { object, name, uid });
        }
    }
    plan.steps.splice(..0, steps);
    assess::report_violations_on_hold(&mut plan.draft, &validated, &findings);
    plan
}
