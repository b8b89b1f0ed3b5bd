//! Checks that workflows have adopted a new store as a target before its restore starts.
//!
//! The restore replays earlier erasures from the erasure journal. Any request that completes later
//! must be executed on the new store by the workers, so they need to know the store first. The
//! restore does not wait for a workflow that cannot complete any request, such as one whose ledger
//! was lost with the source store.

use std::collections::BTreeSet;

use domicile_api::conditions::reasons;
use domicile_api::{RightsWorkflow, labels, names};
use domicile_ledger::workflow_file::Workflow;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::ListParams;
use kube::{Api, ResourceExt};

use crate::common::context::bounded;
use crate::common::mounted_files::bring_files;
use crate::common::policy_use::Problem;
use crate::geography::References;
use crate::workflow::backlog::reach;
use crate::workflow::build::{CONFIG_KEY, WORKER};
use crate::workflow::workflows::Workflows;

/// Returns a problem if a workflow could still complete requests without executing them on `store`.
pub async fn pending(
    workflows: &Workflows,
    references: &References,
    namespace: &str,
    store: &str,
) -> anyhow::Result<Option<Problem>> {
    for workflow in references.workflows.state() {
        let ours = targets_of(&workflow, store);
        if workflow.namespace().as_deref() != Some(namespace) || ours.is_empty() {
            continue;
        }
        let name = workflow.name_any();
        let client = &workflows.ctx.client;
        let maps: Api<ConfigMap> = Api::namespaced(client.clone(), namespace);
        let config = names::rights::config(&name);
        let config = bounded("get the workflow's ConfigMap", maps.get_opt(&config));
        // A workflow without a ConfigMap has no workers yet, and its first worker will load the
        // store.
        let Some(config) = config.await? else {
            continue;
        };
        let problem = |message| {
            Ok(Some(Problem {
                reason: reasons::NOT_A_TARGET,
                message,
            }))
        };
        if !ours.is_subset(&told(&config)) {
            return problem(format!(
                "store {store} is a target of RightsWorkflow {name}, but the operator cannot update the configuration of the \
                 workflow's workers. Fix the problem that the workflow's Ready condition reports (for example, remove any target whose \
                 store no longer exists)"
            ));
        }
        let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
        let workers = format!("{}={name},{}={WORKER}", labels::WORKFLOW, labels::COMPONENT);
        let workers = ListParams::default().labels(&workers);
        let workers = bounded("list worker Pods", pods.list(&workers))
            .await?
            .items;
        if workers.is_empty() {
            continue;
        }
        if let Some(known) = adopted(workflows, references, &workflow).await
            && !ours.is_subset(&known)
        {
            let version = config.resource_version().unwrap_or_default();
            bring_files(&pods, &workers, &version).await;
            return problem(format!(
                "waiting for the workers of RightsWorkflow {name} to load store {store} as a target"
            ));
        }
    }
    Ok(None)
}

/// Returns the names of the workflow's targets that refer to `store`. A shadow workflow has none,
/// because it erases only synthetic data.
pub(super) fn targets_of(workflow: &RightsWorkflow, store: &str) -> BTreeSet<String> {
    if workflow.is_twin() {
        return BTreeSet::new();
    }
    let targets = workflow.spec.targets.iter();
    let ours = targets.filter(|target| {
        let postgresql = target.postgresql.as_ref();
        let named = postgresql.and_then(|p| p.store_ref.as_ref());
        named.is_some_and(|named| named.name == store)
    });
    ours.map(|target| target.name.clone()).collect()
}

/// Returns the target names in the workers' ConfigMap.
fn told(config: &ConfigMap) -> BTreeSet<String> {
    let text = config.data.as_ref().and_then(|data| data.get(CONFIG_KEY));
    let workflow = text.and_then(|text| Workflow::from_json(text).ok());
    let targets = workflow.into_iter().flat_map(|workflow| workflow.targets);
    targets.map(|target| target.name).collect()
}

/// Returns the targets on which the ledger requires a request to run before it completes. Returns
/// `None` if the ledger is unavailable, in which case no request can complete.
async fn adopted(
    workflows: &Workflows,
    references: &References,
    workflow: &RightsWorkflow,
) -> Option<BTreeSet<String>> {
    let ledger = references.ledger_of(workflow)?;
    let session = reach(workflows, workflow, &ledger).await.ok()?;
    let row = session
        .client
        .query_one("SELECT observer.targets()", &[])
        .await;
    let all: Vec<String> = row.ok()?.try_get(0).ok()?;
    Some(all.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_workflow_s_targets_are_found_by_their_store() {
        let target = |name: &str, store: &str| json!({ "name": name, "type": "PostgreSQL", "postgresql": { "storeRef": { "name": store }, "erase": [] } });
        let workflow = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow", "metadata": { "name": "w" },
            "spec": { "ledgerRef": { "name": "old" }, "residencyPolicyRef": { "name": "p" }, "regimes": ["eu-gdpr"],
                      "identifiers": ["id"], "targets": [target("accounts", "old"), target("again", "new")], "workers": { "pools": [] } },
        });
        let workflow: RightsWorkflow = serde_json::from_value(workflow).unwrap();
        assert_eq!(targets_of(&workflow, "new"), ["again".to_owned()].into());
        assert!(targets_of(&workflow, "other").is_empty());
        assert!(told(&ConfigMap::default()).is_empty());
    }
}
