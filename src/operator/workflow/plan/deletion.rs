//! Decides when a `RightsWorkflow` that is being deleted may be finalized, and plans the cleanup.
//!
//! The finalizer is not removed while the workflow's ledger has open requests, unless an
//! administrator abandons them with an annotation. The *frontends*, which can submit new requests,
//! are the gateways and the desk.
//!
//! A blocked deletion may be a mistake, so the frontends keep accepting requests. They stop once
//! nothing blocks it, and the ledger is then read again. If that read finds a request, they restart.
//!
//! If several Kubernetes clusters share the workflow, one can leave the open requests to the others.

use jiff::Timestamp;
use kube::ResourceExt;

use super::access::{delete_binding, stores_with_access};
use crate::workflow::child_kinds::ChildKind;
use crate::workflow::clusters::Withdrawal;
use crate::workflow::ledger_identity;
use crate::workflow::ledger_summary::LedgerState;
use crate::workflow::observe::ObservedState;
use crate::workflow::step::{Frontend, Step};
use domicile_api::labels;
use domicile_api::names::rights as names;
use domicile_coordination::workflow::{self as records, MergedWorkflow};

/// Returns whether the deletion would have to wait even if the frontends were stopped.
pub(super) fn is_blocked(observed: &ObservedState) -> bool {
    !matches!(observed.ledger, LedgerState::Known(_))
        || observed.awaits_coordination()
        || must_complete_requests(observed)
}

/// Returns whether the frontends reject new requests, without which a busy workflow would never run
/// out of open ones.
pub(super) fn is_draining(observed: &ObservedState) -> bool {
    let workflow = &observed.workflow;
    let drain = workflow.annotations().get(labels::DRAIN_REQUESTS);
    workflow.metadata.deletion_timestamp.is_some() && drain.is_some_and(|v| v == "true")
}

/// Returns whether no frontend runs or is about to start.
pub fn are_frontends_stopped(observed: &ObservedState) -> bool {
    let workflow = observed.workflow.name_any();
    let mut deployments = [names::gateway(&workflow), names::desk(&workflow)]
        .into_iter()
        .filter_map(|name| observed.children.get(&(ChildKind::Deployment, name)));
    observed.frontend_pod_count() == 0 && deployments.all(|d| d.data["spec"]["replicas"] == 0)
}

/// Returns whether requests are open, or legal holds active, that no other cluster can take over.
fn must_complete_requests(observed: &ObservedState) -> bool {
    (observed.has_open_requests() || observed.has_legal_holds() && !observed.namespace_terminating)
        && !can_others_continue(observed)
}

/// Returns whether other clusters have the keys, and workers for every step that the local workers
/// could execute.
fn can_others_continue(observed: &ObservedState) -> bool {
    let name = observed.workflow.name_any();
    let (Some(Ok(view)), Some(summary)) = (observed.shared_view(), observed.ledger.summary())
    else {
        return false;
    };
    let (Ok(peers), Ok(Some(merged))) = (
        records::active_peers(view, &name),
        MergedWorkflow::read(view, &name),
    ) else {
        return false;
    };
    let mut pending = summary
        .pending_targets
        .iter()
        .filter_map(|t| merged.targets.get(t));
    !peers.is_empty()
        && (observed.keys.is_none() || observed.clusters.keys_held_elsewhere)
        && pending.all(|target| {
            !target.clusters.contains(view.local())
                || peers.keys().any(|peer| target.clusters.contains(peer))
        })
}

fn is_abandoned(observed: &ObservedState) -> bool {
    let abandoned = observed
        .workflow
        .annotations()
        .get(labels::ABANDON_REQUESTS);
    abandoned.is_some_and(|v| v == "true")
}

/// Returns the step that withdraws a shared workflow from the other clusters.
fn withdrawal_step(observed: &ObservedState) -> Option<Step> {
    let (view, store) = (
        observed.shared_view()?.ok(),
        observed.ledger_store()?.clone(),
    );
    let never_served = view.is_none() && observed.keys.is_none();
    // Clusters whose namespaces are deleted together must not leave open requests to each other.
    let is_drained = observed.namespace_terminating && !observed.has_open_requests();
    let withdrawal = if never_served || is_abandoned(observed) || is_drained {
        Withdrawal::Forced
    } else {
        let declared =
            view.and_then(|v| records::declarations(v, &observed.workflow.name_any()).ok());
        Withdrawal::IfDeclaredBy(declared.unwrap_or_default().into_keys().collect())
    };
    Some(Step::Withdraw { store, withdrawal })
}

/// Returns whether a workflow that is being deleted can be released: no request is open, or an
/// administrator has abandoned the open ones. A shadow workflow (a chaos test's temporary copy) is
/// always released, because its requests are synthetic.
pub(super) fn can_finalize(observed: &ObservedState) -> bool {
    let workflow = &observed.workflow;
    if is_abandoned(observed) || workflow.is_shadow() {
        return true;
    }
    let is_own_finalizer = |f: &String| f == labels::RIGHTS_FINALIZER;
    if !workflow.finalizers().iter().any(is_own_finalizer) {
        return true;
    }
    let ledger = observed.stores.get(&workflow.spec.ledger_ref.name);
    // Without a ledger there is nothing to wait for, and no request can be submitted before the
    // keys exist. Lost keys, however, can leave open requests behind.
    if ledger.is_none() || (observed.keys.is_none() && !observed.has_open_requests()) {
        return true;
    }
    match &observed.ledger {
        LedgerState::Known(_) if observed.namespace_terminating => {
            !must_complete_requests(observed)
        }
        // `observe` has read the ledger after the last gateway or desk pod terminated.
        LedgerState::Known(_) => are_frontends_stopped(observed) && !is_blocked(observed),
        // The ledger's pods are deleted with the namespace, so rely on the last successful read.
        LedgerState::Failed {
            last: Some(summary),
            ..
        } => observed.namespace_terminating && (summary.open == 0 || can_others_continue(observed)),
        LedgerState::Failed { last: None, .. } | LedgerState::Unread => {
            let reported = workflow.status.as_ref().and_then(|s| s.backlog.as_ref());
            observed.namespace_terminating && reported.is_some_and(|b| b.open == 0)
        }
    }
}

/// Withdraws store access, deletes the ClusterRoleBindings and the anchor, and removes the finalizer.
///
/// Garbage collection deletes all other objects except the keys Secret, which the ledger still
/// needs.
pub(super) fn finalization_steps(observed: &ObservedState, now: Timestamp) -> Vec<Step> {
    let workflow = &observed.workflow;
    let is_own_finalizer = |f: &String| f == labels::RIGHTS_FINALIZER;
    if !workflow.finalizers().iter().any(is_own_finalizer) {
        return Vec::new();
    }
    let has_keys = observed.keys.is_some() && !observed.namespace_terminating;
    let mut steps =
        Vec::from_iter(ledger_identity::plan_record(observed, Some(now)).filter(|_| has_keys));
    steps.extend(withdrawal_step(observed));
    steps.extend(
        stores_with_access(observed).map(|(store, uid)| Step::WithdrawAccess { store, uid }),
    );
    steps.extend(delete_binding(
        Frontend::Gateway,
        observed.gateway_binding.as_ref(),
    ));
    steps.extend(delete_binding(
        Frontend::Desk,
        observed.desk_binding.as_ref(),
    ));
    steps.extend(observed.ownership.release.clone().map(Step::Ownership));
    steps.push(Step::RemoveFinalizer);
    steps
}
