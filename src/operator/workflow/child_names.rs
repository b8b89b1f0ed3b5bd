//! Recognizes by name the objects that the operator creates for a `RightsWorkflow` and deletes with
//! it.

use kube::ResourceExt;

use crate::common::proxy_secret;
use domicile_api::RightsWorkflow;
use domicile_api::names::{rights as names, staged_keys};

/// Returns whether the workflow may adopt the object of this kind and name. The encryption keys and
/// the signed audit log checkpoints outlive the workflow.
#[must_use]
pub fn is_child(workflow: &RightsWorkflow, kind: &str, name: &str) -> bool {
    let workflow_name = &workflow.name_any();
    let is_one_of = |names: &[fn(&str) -> String]| names.iter().any(|f| f(workflow_name) == name);
    if kind == "Secret" {
        let store = name.strip_prefix(&format!("{}-", names::workers(workflow_name)));
        store.is_some_and(|store| store.ends_with("-tls"))
            || is_one_of(&[
                names::serving,
                names::gateway_tls,
                names::desk_serving,
                names::desk_tls,
                names::desk_cookie_keys,
                names::portal_serving,
                proxy_secret::name_for_workflow,
                |workflow| staged_keys(&names::keys(workflow)),
                |workflow| staged_keys(&names::desk_cookie_keys(workflow)),
            ])
    } else {
        let mut pools = workflow.spec.workers.pools.iter();
        pools.any(|pool| names::worker(workflow_name, &pool.region) == name)
            || is_one_of(&[
                names::config,
                names::gateway,
                names::gateway_service,
                names::gateway_ca,
                names::workers,
                names::desk,
                names::desk_service,
                names::portal,
                names::portal_service,
            ])
    }
}
