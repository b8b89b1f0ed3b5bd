//! Enforces the residency policy of a store's namespace while the store is otherwise left alone.
//!
//! The store's editors can pause it or name a policy that does not exist. The namespace's policy is
//! an administrator's, so neither may turn it off. Violating instances are fenced, but not replaced.

use jiff::Timestamp;

use super::Plan;
use crate::store::observed_state::ObservedState;
use crate::store::residency_violations::ResidencyViolations;
use crate::store::step::Step;
use crate::store::validate::ValidatedSpec;
use crate::store::{primary, remote_clusters};
use domicile_api::conditions;
use domicile_api::residency_policy::Data;
use domicile_rules::residency::ResidencyPermissions;

/// Adds the enforcement to the `plan` of a store that is on hold.
pub(super) fn enforce(mut plan: Plan, observed: &ObservedState, now: Timestamp) -> Plan {
    let ObservedState {
        store,
        workload,
        topology,
        residency,
        ..
    } = observed;
    let (Some(policy), Some(leader)) = (&residency.namespace_policy, primary::current(store))
    else {
        return plan;
    };
    let validated = ValidatedSpec {
        permissions: ResidencyPermissions::resolve(
            policy,
            topology.regions.iter().map(AsRef::as_ref),
        ),
        placements: Vec::new(),
        problems: Vec::new(),
    };
    let violations = ResidencyViolations::detect(
        store,
        workload,
        topology,
        residency,
        &validated,
        Some(leader.name),
        now,
    );
    // Fencing comes before the steps that can fail.
    let mut steps = Vec::new();
    let fencing_delay = violations.plan_fencing(store, workload, leader, now, &mut steps);
    violations.plan_pvc_annotations(store, &workload.pvcs, now, &mut steps);
    // Other marks may belong to violations of the store's own policy.
    steps.retain(|step| !matches!(step, Step::AnnotateViolation { mark: None, .. }));
    if violations.confirmed {
        violations.consume_confirmation(store, &mut steps);
    }
    plan.steps.splice(..0, steps);
    plan.requeue_after = fencing_delay
        .into_iter()
        .chain(violations.tolerated.remaining(now))
        .min();
    plan.stop_mode = violations.stop_mode();

    let resident = violations.resident_condition(store, &validated);
    // Compliance with the namespace's policy says nothing about the store's own.
    if resident.status == Some(false) {
        plan.draft
            .conditions
            .retain(|c| c.kind != conditions::RESIDENT);
        plan.draft.conditions.push(resident);
        plan.residency = Some(violations.summary(&workload.pvcs, &validated, now));
    }
    let instances = &mut plan.draft.instances;
    let forbids_primary = |name: &str, region: Option<&str>| {
        violations.tolerated.contains(name)
            || !region.is_some_and(|r| validated.permissions.permits(Data::Primary, r))
    };
    let mut remote = remote_clusters::ready_instances(store);
    let has_alternative = remote.any(|i| !forbids_primary(&i.name, i.region.as_deref()))
        || instances
            .iter()
            .any(|i| !forbids_primary(&i.name, i.region.as_deref()));
    let regions = topology.regions.iter().map(AsRef::as_ref);
    let own_policy = residency.policy.as_ref();
    let own_policy = own_policy.map(|policy| ResidencyPermissions::resolve(policy, regions));
    for instance in instances {
        let is_forbidden = forbids_primary(&instance.name, instance.region.as_deref());
        let node = topology
            .nodes
            .iter()
            .find(|n| Some(&n.name) == instance.node.as_ref());
        let location = node.map(|node| topology.locate(node));
        let region = location.as_ref().and_then(|location| location.region());
        if violations.to_stop.contains_key(&instance.name) || (has_alternative && is_forbidden) {
            instance.may_be_primary = Some(false);
        } else if let (Some(own_policy), Some(region)) = (&own_policy, region)
            && !is_forbidden
            && instance.region.as_deref() == Some(region)
            && own_policy.permits(Data::Primary, region)
        {
            // A mistaken policy may have been reverted.
            instance.may_be_primary = Some(true);
        }
    }
    plan
}
