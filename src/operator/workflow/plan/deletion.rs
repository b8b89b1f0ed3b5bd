//! Decides when a `RightsWorkflow` that is being deleted may be finalized, and plans the cleanup.
//!
//! The finalizer is not removed while the workflow's ledger (its database of privacy requests) has
//! open requests, unless an administrator abandons them with an annotation. The *frontends*, which
//! can submit new requests, are the gateways (the requests API) and the desk (the web console).

use kube::ResourceExt;

use super::access::{delete_binding, stores_with_access};
use crate::workflow::ledger_summary::LedgerState;
use crate::workflow::observe::ObservedState;
use crate::workflow::step::{Frontend, Step};
use domicile_api::labels;

/// Returns whether any request is open, according to the last ledger read or else the status. The
/// gateway must keep running while one is, because manual decisions are submitted through it.
pub(super) fn has_open_requests(observed: &ObservedState) -> bool {
    match observed.ledger.summary() {
        Some(summary) => summary.open > 0,
        None => {
            let status = observed.workflow.status.as_ref();
            let reported = status.and_then(|s| s.backlog.as_ref());
            reported.is_some_and(|backlog| backlog.open > 0)
        }
    }
}

/// Returns whether a workflow that is being deleted can be released: no request is open, or an
/// administrator has abandoned the open ones. A shadow workflow (a chaos test's temporary copy) is
/// always released, because its requests are synthetic.
pub(super) fn can_finalize(observed: &ObservedState) -> bool {
    let workflow = &observed.workflow;
    let abandoned = workflow.annotations().get(labels::ABANDON_REQUESTS);
    if abandoned.is_some_and(|v| v == "true") || workflow.is_shadow() {
        return true;
    }
    let is_own_finalizer = |f: &String| f == labels::RIGHTS_FINALIZER;
    if !workflow.finalizers().iter().any(is_own_finalizer) {
        return true;
    }
    let ledger = observed.stores.get(&workflow.spec.ledger_ref.name);
    // Without a ledger there is nothing to wait for, and no request can be submitted before the
    // keys exist. Lost keys, however, can leave open requests behind.
    let open = observed.ledger.summary().is_some_and(|t| t.open > 0);
    if ledger.is_none() || (observed.keys.is_none() && !open) {
        return true;
    }
    let has_frontends = observed.frontend_pod_count() > 0;
    match &observed.ledger {
        // `observe` has read the ledger after the last gateway or desk pod terminated.
        LedgerState::Known(summary) => {
            summary.open == 0 && (!has_frontends || observed.namespace_terminating)
        }
        // The ledger's pods are deleted with the namespace, so rely on the last successful read.
        LedgerState::Failed {
            last: Some(summary),
            ..
        } => observed.namespace_terminating && summary.open == 0,
        LedgerState::Failed { last: None, .. } | LedgerState::Unread => {
            let reported = workflow.status.as_ref().and_then(|s| s.backlog.as_ref());
            observed.namespace_terminating && reported.is_some_and(|b| b.open == 0)
        }
    }
}

/// Withdraws store access, deletes the ClusterRoleBindings and removes the finalizer.
///
/// Garbage collection deletes all other objects except the keys Secret, which the ledger still
/// needs.
pub(super) fn finalization_steps(observed: &ObservedState) -> Vec<Step> {
    let workflow = &observed.workflow;
    let is_own_finalizer = |f: &String| f == labels::RIGHTS_FINALIZER;
    if !workflow.finalizers().iter().any(is_own_finalizer) {
        return Vec::new();
    }
    let mut steps: Vec<Step> = stores_with_access(observed)
        .map(|(store, uid)| Step::WithdrawAccess { store, uid })
        .collect();
    steps.extend(delete_binding(
        Frontend::Gateway,
        observed.gateway_binding.as_ref(),
    ));
    steps.extend(delete_binding(
        Frontend::Desk,
        observed.desk_binding.as_ref(),
    ));
    steps.push(Step::RemoveFinalizer);
    steps
}
