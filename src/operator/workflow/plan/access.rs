//! Plans the permissions of a `RightsWorkflow`:
//!
//! - SQL privileges in the stores that it uses. It requests them with an entry in each store's
//!   `status.rights`.
//! - The ClusterRoleBindings that let its gateway and its desk authenticate and authorize users
//!   through the API server.

use kube::ResourceExt;

use crate::common::effective_policy::Problem;
use crate::workflow::observe::{ObservedBinding, ObservedState};
use crate::workflow::step::{Frontend, Step};
use crate::workflow::validate::ValidatedSpec;
use domicile_api::conditions::reasons;

/// Returns the name and UID of each store whose status has an access request from this workflow.
pub(super) fn stores_with_access(
    observed: &ObservedState,
) -> impl Iterator<Item = (String, String)> {
    let name = observed.workflow.name_any();
    observed.stores.values().filter_map(move |store| {
        let rights = &store.status.as_ref()?.rights;
        rights.iter().find(|r| r.workflow == name)?;
        Some((store.name_any(), store.uid()?))
    })
}

/// Requests the required access from each store, and withdraws requests that are no longer needed.
pub(super) fn ensure_store_access(
    observed: &ObservedState,
    validated: &ValidatedSpec<'_>,
    steps: &mut Vec<Step>,
) {
    let name = observed.workflow.name_any();
    for (store, desired) in &validated.access {
        let Some(existing) = observed.stores.get(store) else {
            continue;
        };
        let current = existing.status.iter().flat_map(|s| &s.rights);
        let current = current.into_iter().find(|r| r.workflow == name);
        if current != Some(desired)
            && let Some(uid) = existing.uid()
        {
            steps.push(Step::GrantAccess {
                store: store.clone(),
                uid,
                access: Box::new(desired.clone()),
            });
        }
    }
    let obsolete =
        stores_with_access(observed).filter(|(store, _)| !validated.access.contains_key(store));
    steps.extend(obsolete.map(|(store, uid)| Step::WithdrawAccess { store, uid }));
}

/// Plans the ClusterRoleBindings of the gateway and the desk.
pub(super) fn ensure_bindings(
    observed: &ObservedState,
    problems: &mut Vec<Problem>,
    steps: &mut Vec<Step>,
) {
    ensure_binding(
        observed,
        Frontend::Gateway,
        &observed.gateway_binding,
        problems,
        steps,
    );
    if observed.workflow.spec.desk.is_some() {
        ensure_binding(
            observed,
            Frontend::Desk,
            &observed.desk_binding,
            problems,
            steps,
        );
    } else {
        steps.extend(delete_binding(
            Frontend::Desk,
            observed.desk_binding.as_ref(),
        ));
    }
}

fn ensure_binding(
    observed: &ObservedState,
    component: Frontend,
    existing: &Option<ObservedBinding>,
    problems: &mut Vec<Problem>,
    steps: &mut Vec<Step>,
) {
    match existing {
        None => steps.push(Step::CreateBinding(component)),
        Some(binding) if binding.up_to_date => {}
        Some(binding) if binding.owned => {
            // Recreate the binding: updating it in place would require permission to update every
            // ClusterRoleBinding.
            steps.extend(delete_binding(component, Some(binding)));
            steps.push(Step::CreateBinding(component));
        }
        Some(_) => {
            let namespace = observed.workflow.namespace().unwrap_or_default();
            let name = component.binding_name(&namespace, &observed.workflow.name_any());
            problems.push(Problem {
                reason: reasons::NAME_TAKEN,
                message: format!(
                    "ClusterRoleBinding {name} already exists and does not belong to this workflow: delete it so that the operator \
                     can create the binding for the workflow's {}",
                    component.label_value()
                ),
            });
        }
    }
}

/// Returns the step that deletes a binding, if the workflow owns it.
pub(super) fn delete_binding(
    component: Frontend,
    existing: Option<&ObservedBinding>,
) -> Option<Step> {
    let uid = existing.filter(|binding| binding.owned)?.uid.clone();
    Some(Step::DeleteBinding { component, uid })
}
