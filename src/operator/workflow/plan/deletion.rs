//! Plans the deletion of a workflow.
//!
//! The finalizer is not removed while requests are open, unless an administrator abandons them.

use kube::ResourceExt;

use super::access::{granted, unbind};
use crate::workflow::observe::Observed;
use crate::workflow::step::{Asker, Step};
use crate::workflow::tally::TallyReading;
use domicile_api::labels;

/// Returns whether requests were open according to the latest available information. Some requests
/// need a manual decision, which is submitted through the gateway.
pub(super) fn has_open_requests(observed: &Observed) -> bool {
    match observed.reading.tally() {
        Some(tally) => tally.open > 0,
        None => {
            let status = observed.workflow.status.as_ref();
            let said = status.and_then(|s| s.backlog.as_ref());
            said.is_some_and(|backlog| backlog.open > 0)
        }
    }
}

/// Returns whether a workflow that is being deleted can be released: no request is open, or an
/// administrator has abandoned the open ones. A shadow workflow is always released, because its
/// requests are synthetic.
pub(super) fn may_go(observed: &Observed) -> bool {
    let workflow = &observed.workflow;
    let abandoned = workflow.annotations().get(labels::ABANDON_REQUESTS);
    if abandoned.is_some_and(|v| v == "true") || workflow.is_twin() {
        return true;
    }
    let ours = |f: &String| f == labels::RIGHTS_FINALIZER;
    if !workflow.finalizers().iter().any(ours) {
        return true;
    }
    let ledger = observed.stores.get(&workflow.spec.ledger_ref.name);
    // Without a ledger there is nothing to wait for, and no request can be submitted before the
    // keys exist. Lost keys, however, can leave open requests behind.
    let open = observed.reading.tally().is_some_and(|t| t.open > 0);
    if ledger.is_none() || (observed.keys.is_none() && !open) {
        return true;
    }
    let filers = observed.filers() > 0;
    match &observed.reading {
        // `observe` has read the ledger after the last gateway or desk pod terminated.
        TallyReading::Known(tally) => tally.open == 0 && (!filers || observed.namespace_ending),
        // The ledger's pods are deleted with the namespace, so rely on the last successful read.
        TallyReading::Failed {
            last: Some(tally), ..
        } => observed.namespace_ending && tally.open == 0,
        TallyReading::Failed { last: None, .. } | TallyReading::Never => {
            let said = workflow.status.as_ref().and_then(|s| s.backlog.as_ref());
            observed.namespace_ending && said.is_some_and(|b| b.open == 0)
        }
    }
}

/// Withdraws store access, deletes the ClusterRoleBindings and removes the finalizer.
///
/// Garbage collection deletes all other objects except the keys Secret, which the ledger still
/// needs.
pub(super) fn steps_of_deletion(observed: &Observed) -> Vec<Step> {
    let workflow = &observed.workflow;
    let ours = |f: &String| f == labels::RIGHTS_FINALIZER;
    if !workflow.finalizers().iter().any(ours) {
        return Vec::new();
    }
    let mut steps: Vec<Step> = granted(observed)
        .map(|(store, uid)| Step::WithdrawAccess { store, uid })
        .collect();
    steps.extend(unbind(Asker::Gateway, observed.binding.as_ref()));
    steps.extend(unbind(Asker::Desk, observed.desk_binding.as_ref()));
    steps.push(Step::RemoveFinalizer);
    steps
}
