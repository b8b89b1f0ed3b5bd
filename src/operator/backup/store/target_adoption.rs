//! Delays the restore of a new store until erasure requests are certain to reach it. The restore
//! re-applies only past erasures. Later ones are executed by the worker pods of a workflow, so the
//! workers must know the store first.
//!
//! Here a *target* is a system that a workflow erases from, not a backup bucket. The workflow has
//! *adopted* a target once the ledger requires every request to run there. The restore waits for
//! each workflow that lists the new store as a target.

use std::collections::BTreeSet;
use std::time::Duration;

use domicile_api::conditions::reasons;
use domicile_api::{PrivacyDataStore, RightsWorkflow, labels, names};
use domicile_requests::workflow_file::Workflow;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::ListParams;
use kube::{Api, ResourceExt};

use crate::common::context::call_api;
use crate::common::effective_policy::Problem;
use crate::common::metadata::WORKER;
use crate::common::mounted_files::refresh_mounted_files;
use crate::common::references::ReferenceCaches;
use crate::common::work_queue::object_key;
use crate::store::recorded_status::is_initialized;
use crate::store::restore_container::{DataSource, data_source};
use crate::workflow::backlog::connect_to_ledger;
use crate::workflow::build::CONFIG_KEY;
use crate::workflow::controller_state::WorkflowControllerState;

/// A primary whose cluster is lost does not close its connections.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

enum Adoption {
    Adopted,
    /// The workflow has no workers, or its ledger is unavailable, so the restore does not wait. The
    /// ledger may have been lost together with the store that made the backups.
    CannotCompleteRequests,
    ConfigOutdated,
    AwaitingWorkers,
    /// With a ledger in a multi-cluster store, the workers of another Kubernetes cluster may be
    /// completing requests, even if this one has no workers or cannot reach the ledger.
    AwaitingSharedLedger,
    SharedLedgerUnavailable,
}

/// Returns a problem if a workflow could still complete requests without executing them on `store`.
pub async fn find_pending_adoption(
    workflows: &WorkflowControllerState,
    references: &ReferenceCaches,
    namespace: &str,
    store: &str,
) -> anyhow::Result<Option<Problem>> {
    for workflow in references.workflows.state() {
        let mut store_targets = targets_for_store(&workflow, store);
        store_targets.extend(role_targets(&workflow, store).map(|(target, _)| target.to_owned()));
        if workflow.namespace().as_deref() != Some(namespace) || store_targets.is_empty() {
            continue;
        }
        let name = workflow.name_any();
        let adoption = check_adoption(workflows, references, &workflow, store, &store_targets);
        let message = match adoption.await? {
            Adoption::Adopted | Adoption::CannotCompleteRequests => continue,
            Adoption::AwaitingSharedLedger => format!(
                "waiting for the ledger of RightsWorkflow {name} to list store {store} as a target; if this persists, check the \
                 workflow's Ready condition"
            ),
            Adoption::SharedLedgerUnavailable => format!(
                "failed to read the targets from the ledger of RightsWorkflow {name}, so other clusters may be closing requests \
                 without store {store}. Make store {} available, or remove its lost clusters from its spec.clusters",
                workflow.spec.ledger_ref.name
            ),
            Adoption::ConfigOutdated => format!(
                "store {store} is a target of RightsWorkflow {name}, but the operator cannot update the configuration of the \
                 workflow's workers. Fix the problem that the workflow's Ready condition reports (for example, remove any target whose \
                 store no longer exists)"
            ),
            Adoption::AwaitingWorkers => format!(
                "waiting for the workers of RightsWorkflow {name} to load store {store} as a target"
            ),
        };
        return Ok(Some(Problem::new(reasons::NOT_A_TARGET, message)));
    }
    Ok(None)
}

/// Also makes the kubelet refresh the configuration of workers that have not loaded it.
async fn check_adoption(
    workflows: &WorkflowControllerState,
    references: &ReferenceCaches,
    workflow: &RightsWorkflow,
    store: &str,
    store_targets: &BTreeSet<String>,
) -> anyhow::Result<Adoption> {
    let ledger = references.ledger_store(workflow);
    if let Some(shared_ledger) = ledger.filter(|ledger| ledger.spec.is_multi_cluster()) {
        if shared_ledger.name_any() == store || is_being_restored(&shared_ledger) {
            return Ok(Adoption::CannotCompleteRequests);
        }
        return match adopted_targets(workflows, references, workflow).await {
            Some(adopted) if store_targets.is_subset(&adopted) => Ok(Adoption::Adopted),
            Some(_) => Ok(Adoption::AwaitingSharedLedger),
            None => Ok(Adoption::SharedLedgerUnavailable),
        };
    }
    let (client, (namespace, name)) = (&workflows.ctx.client, object_key(workflow));
    let config_maps: Api<ConfigMap> = Api::namespaced(client.clone(), &namespace);
    let config = names::rights::config(&name);
    let config = call_api("get the workflow's ConfigMap", config_maps.get_opt(&config));
    // A workflow without a ConfigMap has no workers yet, and its first worker will load the store.
    let Some(config) = config.await? else {
        return Ok(Adoption::CannotCompleteRequests);
    };
    if !store_targets.is_subset(&configured_targets(&config)) {
        return Ok(Adoption::ConfigOutdated);
    }
    let pods: Api<Pod> = Api::namespaced(client.clone(), &namespace);
    let workers = format!("{}={name},{}={WORKER}", labels::WORKFLOW, labels::COMPONENT);
    let workers = ListParams::default().labels(&workers);
    let workers = call_api("list worker Pods", pods.list(&workers)).await?;
    if workers.items.is_empty() {
        return Ok(Adoption::CannotCompleteRequests);
    }
    match adopted_targets(workflows, references, workflow).await {
        Some(adopted) if store_targets.is_subset(&adopted) => Ok(Adoption::Adopted),
        Some(_) => {
            let version = config.resource_version().unwrap_or_default();
            refresh_mounted_files(&pods, &workers.items, &version).await;
            Ok(Adoption::AwaitingWorkers)
        }
        None => Ok(Adoption::CannotCompleteRequests),
    }
}

/// Returns whether the store is known to have no data in any cluster yet.
fn is_being_restored(store: &PrivacyDataStore) -> bool {
    store.spec.restore.is_some()
        && !is_initialized(store)
        && data_source(store) == DataSource::Backup
}

/// Returns the names of the workflow's targets that refer to `store`. A shadow workflow (a chaos
/// test's temporary copy) has none, because it erases only synthetic data.
pub(super) fn targets_for_store(workflow: &RightsWorkflow, store: &str) -> BTreeSet<String> {
    if workflow.is_shadow() {
        return BTreeSet::new();
    }
    let targets = workflow.spec.targets.iter();
    let matching = targets.filter(|target| {
        let postgresql = target.postgresql.as_ref();
        let store_ref = postgresql.and_then(|p| p.store_ref.as_ref());
        store_ref.is_some_and(|store_ref| store_ref.name == store)
    });
    matching.map(|target| target.name.clone()).collect()
}

/// Returns the targets that use the Secret of a role that `store` declares, as those in additional
/// databases do. Each comes with the role's name as that Secret spells it.
pub(super) fn role_targets<'w>(
    workflow: &'w RightsWorkflow,
    store: &str,
) -> impl Iterator<Item = (&'w str, &'w str)> + use<'w> {
    let prefix = names::role_secret(store, "");
    let targets = workflow
        .spec
        .targets
        .iter()
        .filter(|_| !workflow.is_shadow());
    targets.filter_map(move |target| {
        let secret = &target
            .postgresql
            .as_ref()?
            .url_from
            .as_ref()?
            .secret_key_ref
            .name;
        Some((target.name.as_str(), secret.strip_prefix(&prefix)?))
    })
}

/// Returns the target names in the workers' ConfigMap.
fn configured_targets(config: &ConfigMap) -> BTreeSet<String> {
    let text = config.data.as_ref().and_then(|data| data.get(CONFIG_KEY));
    let workflow = text.and_then(|text| Workflow::from_json(text).ok());
    let targets = workflow.into_iter().flat_map(|workflow| workflow.targets);
    targets.map(|target| target.name).collect()
}

/// Returns the targets on which the ledger requires a request to run before it completes. Returns
/// `None` if the ledger is unavailable.
async fn adopted_targets(
    workflows: &WorkflowControllerState,
    references: &ReferenceCaches,
    workflow: &RightsWorkflow,
) -> Option<BTreeSet<String>> {
    let ledger = references.ledger_store(workflow)?;
    let session = connect_to_ledger(workflows, workflow, &ledger).await.ok()?;
    let query = session.client.query_one("SELECT observer.targets()", &[]);
    let row = tokio::time::timeout(QUERY_TIMEOUT, query).await.ok()?;
    let targets: Vec<String> = row.ok()?.try_get(0).ok()?;
    Some(targets.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn finds_workflow_targets_by_store() {
        let target = |name: &str, store: &str| json!({ "name": name, "type": "PostgreSQL", "postgresql": { "storeRef": { "name": store }, "erase": [] } });
        let workflow = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow", "metadata": { "name": "w" },
            "spec": { "ledgerRef": { "name": "old" }, "residencyPolicyRef": { "name": "p" }, "regimes": ["eu-gdpr"],
                      "identifiers": ["id"], "targets": [target("accounts", "old"), target("again", "new")], "workers": { "pools": [] } },
        });
        let workflow: RightsWorkflow = serde_json::from_value(workflow).unwrap();
        assert_eq!(
            targets_for_store(&workflow, "new"),
            ["again".to_owned()].into()
        );
        assert!(targets_for_store(&workflow, "other").is_empty());
        assert!(configured_targets(&ConfigMap::default()).is_empty());
    }
}
