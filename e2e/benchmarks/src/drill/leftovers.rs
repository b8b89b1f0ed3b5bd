//! Finds the resources that a drill left behind, by comparing inventories from before and after the
//! drill.
//!
//! An inventory covers every kind of object in the namespace, the store's annotations, field
//! managers and status entries, and all databases and roles. It makes no assumptions about the
//! names that a drill uses, so it also finds unanticipated leftovers.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use domicile_test_support::harness::TestNamespace;
use kube::api::{DynamicObject, ListParams};
use kube::core::PartialObjectMeta;
use kube::discovery::{Discovery, Scope, verbs};
use kube::{Api, ResourceExt};
use tokio::time::{Instant, sleep};

/// How long Kubernetes garbage collection may take to delete dependent objects.
const GC_TIMEOUT: Duration = Duration::from_secs(30);
/// There is no event for the end of garbage collection, so it is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Objects owned by these kinds are ignored, because they are routinely replaced under new names.
/// They are deleted with their owner, and a leftover owner is detected.
const IGNORED_OWNER_KINDS: [&str; 3] = ["Deployment", "ReplicaSet", "Service"];
/// A drill is expected to leave its own object and its reports ConfigMap.
const DRILL_KIND: &str = "FailoverDrill";
const REPORTS_SUFFIX: &str = "-reports";

/// Lists databases and roles. The drills' group role is excluded: it stays for the next drill, and
/// cannot log in.
const LIST_DATABASES_AND_ROLES_SQL: &str = "select 'database ' || datname from pg_database \
    union all select 'role ' || rolname from pg_roles where rolname <> 'domicile_drills'";

/// Returns a short description of every resource in and around a store.
pub async fn inventory(scope: &TestNamespace, store: &str) -> Result<BTreeSet<String>> {
    let mut items = list_objects(scope).await?;
    items.extend(list_store_entries(scope, store).await?);
    let primary = scope.primary(store).await?;
    let rows = scope
        .sql(&primary, "postgres", LIST_DATABASES_AND_ROLES_SQL)
        .await?;
    items.extend(rows.lines().map(str::to_owned));
    Ok(items)
}

/// Returns the resources that are not in the inventory `before`, after waiting up to `GC_TIMEOUT`
/// for them to be deleted.
pub async fn find(
    scope: &TestNamespace,
    store: &str,
    before: &BTreeSet<String>,
) -> Result<Vec<String>> {
    let deadline = Instant::now() + GC_TIMEOUT;
    loop {
        let timed_out = Instant::now() >= deadline;
        match inventory(scope, store).await {
            Ok(current) => {
                let leftovers: Vec<String> = current.difference(before).cloned().collect();
                if leftovers.is_empty() || timed_out {
                    return Ok(leftovers);
                }
            }
            Err(e) if timed_out => return Err(e.context("failed to check for leftover resources")),
            // The primary may have changed since its name was read, so retry.
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn list_objects(scope: &TestNamespace) -> Result<BTreeSet<String>> {
    let client = scope.harness().client();
    let discovery = Discovery::new(client.clone())
        .exclude(&["events.k8s.io", "metrics.k8s.io"])
        .run()
        .await
        .context("failed to discover the API resources")?;
    let mut items = BTreeSet::new();
    for (kind, capabilities) in discovery.groups().flat_map(|g| g.recommended_resources()) {
        if capabilities.scope != Scope::Namespaced
            || !capabilities.supports_operation(verbs::LIST)
            || kind.kind == "Event"
        {
            continue;
        }
        let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), &scope.namespace, &kind);
        let list = api.list_metadata(&ListParams::default()).await;
        let list = list.with_context(|| format!("failed to list {}", kind.plural))?;
        items.extend(
            list.iter()
                .filter_map(|object| inventory_entry(&kind.kind, object)),
        );
    }
    Ok(items)
}

/// Returns an object's inventory entry, or `None` if a drill may leave the object behind.
fn inventory_entry(kind: &str, object: &PartialObjectMeta<DynamicObject>) -> Option<String> {
    let name = object.name_any();
    if kind == DRILL_KIND {
        // A drill keeps its finalizer until it has deleted all its resources.
        return (!object.finalizers().is_empty()).then(|| format!("finalizer of {kind}/{name}"));
    }
    let has_ignored_owner = object
        .owner_references()
        .iter()
        .any(|owner| IGNORED_OWNER_KINDS.contains(&owner.kind.as_str()));
    let is_report = kind == "ConfigMap" && name.ends_with(REPORTS_SUFFIX);
    (!has_ignored_owner && !is_report).then(|| format!("{kind}/{name}"))
}

/// Lists a store's annotations, its field managers, and the drill and workflow entries in its
/// status.
async fn list_store_entries(scope: &TestNamespace, store: &str) -> Result<Vec<String>> {
    let store = scope.stores().get(store).await?;
    let annotations = store.annotations().keys();
    let mut items: Vec<String> = annotations.map(|key| format!("annotation {key}")).collect();
    let managers = store.managed_fields().iter();
    let managers = managers.filter_map(|entry| entry.manager.as_ref());
    items.extend(managers.map(|name| format!("fields managed by {name}")));
    let status = &store.data["status"];
    let list = |value: &serde_json::Value| value.as_array().cloned().unwrap_or_default();
    for run in list(&status["drills"]) {
        items.push(format!("status.drills: {run}"));
    }
    for workflow in list(&status["rights"]) {
        items.push(format!("status.rights: {}", workflow["workflow"]));
    }
    let is_primary = |entry: &serde_json::Value| entry["name"] == status["primary"];
    for entry in list(&status["instances"]).iter().filter(|e| is_primary(e)) {
        let runs = list(&entry["drills"]).into_iter();
        items.extend(runs.map(|run| format!("the primary's drills: {run}")));
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn entry_for(kind: &str, metadata: &Value) -> Option<String> {
        let object =
            json!({ "apiVersion": "v1", "kind": "PartialObjectMetadata", "metadata": metadata });
        inventory_entry(kind, &serde_json::from_value(object).unwrap())
    }

    #[test]
    fn only_finalized_drill_and_its_reports_may_remain() {
        let run = json!({ "name": "drill-3f9a1c2e" });
        assert_eq!(entry_for("Secret", &run).unwrap(), "Secret/drill-3f9a1c2e");
        assert_eq!(entry_for("FailoverDrill", &json!({ "name": "d" })), None);
        let with_finalizer = json!({ "name": "d", "finalizers": ["domicile.dev/failover-drill"] });
        assert_eq!(
            entry_for("FailoverDrill", &with_finalizer).unwrap(),
            "finalizer of FailoverDrill/d"
        );
        assert_eq!(
            entry_for("ConfigMap", &json!({ "name": "d-reports" })),
            None
        );
    }

    #[test]
    fn ignores_pods_owned_by_replica_sets() {
        let owner =
            |kind: &str| json!({ "apiVersion": "v1", "kind": kind, "name": "o", "uid": "u" });
        let owned_by = |kind: &str| json!({ "name": "p", "ownerReferences": [owner(kind)] });
        assert_eq!(entry_for("Pod", &owned_by("ReplicaSet")), None);
        assert_eq!(
            entry_for("Pod", &owned_by("PrivacyDataStore")).unwrap(),
            "Pod/p"
        );
    }
}
