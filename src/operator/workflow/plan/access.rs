//! Plans a workflow's permissions: access to the tables of its stores, and the ClusterRoleBindings
//! for authenticating and authorizing users.

use kube::ResourceExt;

use crate::common::policy_use::Problem;
use crate::workflow::observe::{Binding, Observed};
use crate::workflow::step::{Asker, Step};
use crate::workflow::validate::Lawful;
use domicile_api::conditions::reasons;

/// Returns the name and UID of each store whose status has an access request from this workflow.
pub(super) fn granted(observed: &Observed) -> impl Iterator<Item = (String, String)> {
    let name = observed.workflow.name_any();
    observed.stores.values().filter_map(move |store| {
        let rights = &store.status.as_ref()?.rights;
        rights.iter().find(|r| r.workflow == name)?;
        Some((store.name_any(), store.uid()?))
    })
}

/// Requests the required access from each store, and withdraws requests that are no longer needed.
pub(super) fn grant(observed: &Observed, lawful: &Lawful<'_>, steps: &mut Vec<Step>) {
    let name = observed.workflow.name_any();
    for (store, wanted) in &lawful.access {
        let Some(found) = observed.stores.get(store) else {
            continue;
        };
        let said = found.status.iter().flat_map(|s| &s.rights);
        let said = said.into_iter().find(|r| r.workflow == name);
        if said != Some(wanted)
            && let Some(uid) = found.uid()
        {
            steps.push(Step::GrantAccess {
                store: store.clone(),
                uid,
                access: Box::new(wanted.clone()),
            });
        }
    }
    let not_any_more = granted(observed).filter(|(store, _)| !lawful.access.contains_key(store));
    steps.extend(not_any_more.map(|(store, uid)| Step::WithdrawAccess { store, uid }));
}

/// Plans the ClusterRoleBindings of the gateway and the desk.
pub(super) fn bind(observed: &Observed, problems: &mut Vec<Problem>, steps: &mut Vec<Step>) {
    bind_one(observed, Asker::Gateway, &observed.binding, problems, steps);
    if observed.workflow.spec.desk.is_some() {
        bind_one(
            observed,
            Asker::Desk,
            &observed.desk_binding,
            problems,
            steps,
        );
    } else {
        steps.extend(unbind(Asker::Desk, observed.desk_binding.as_ref()));
    }
}

fn bind_one(
    observed: &Observed,
    asker: Asker,
    found: &Option<Binding>,
    problems: &mut Vec<Problem>,
    steps: &mut Vec<Step>,
) {
    match found {
        None => steps.push(Step::Bind(asker)),
        Some(binding) if binding.right => {}
        Some(binding) if binding.ours => {
            // Recreate the binding: updating it in place would require permission to update every
            // ClusterRoleBinding.
            steps.extend(unbind(asker, Some(binding)));
            steps.push(Step::Bind(asker));
        }
        Some(_) => {
            let namespace = observed.workflow.namespace().unwrap_or_default();
            let name = asker.binding(&namespace, &observed.workflow.name_any());
            problems.push(Problem {
                reason: reasons::NAME_TAKEN,
                message: format!(
                    "ClusterRoleBinding {name} already exists and does not belong to this workflow: delete it so that the operator \
                     can create the binding for the workflow's {}",
                    asker.component()
                ),
            });
        }
    }
}

/// Returns the step that deletes a binding, if the workflow owns it.
pub(super) fn unbind(asker: Asker, found: Option<&Binding>) -> Option<Step> {
    let uid = found.filter(|binding| binding.ours)?.uid.clone();
    Some(Step::Unbind { asker, uid })
}
