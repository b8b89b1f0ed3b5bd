//! Finds the resources that a drill left behind, by comparing inventories from before and after the
//! drill.
//!
//! An inventory covers every kind of object in the namespace, the store's annotations, field
//! managers and status entries, and all databases and roles. It makes no assumptions about the
//! names that a drill uses, so it also finds unanticipated leftovers.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use kube::api::{DynamicObject, ListParams};
use kube::core::PartialObjectMeta;
use kube::discovery::{Discovery, Scope as Reach, verbs};
use kube::{Api, ResourceExt};
use tokio::time::{Instant, sleep};

use crate::harness::Scope;

/// How long Kubernetes garbage collection may take to delete dependent objects.
const COLLECTED: Duration = Duration::from_secs(30);
/// There is no event for the end of garbage collection, so it is polled.
const AGAIN: Duration = Duration::from_secs(1);
/// Objects owned by these kinds are ignored, because they are routinely replaced under new names.
/// They are deleted with their owner, and a leftover owner is detected.
const REPLACED: [&str; 3] = ["Deployment", "ReplicaSet", "Service"];
/// A drill is expected to leave its own object and its reports ConfigMap.
const DRILL: &str = "FailoverDrill";
const REPORTS: &str = "-reports";

/// Lists databases and roles. The drills' group role is excluded: it stays for the next drill, and
/// cannot log in.
const HELD: &str = "select 'database ' || datname from pg_database \
    union all select 'role ' || rolname from pg_roles where rolname <> 'domicile_drills'";

/// Returns a short description of every resource in and around a store.
pub async fn inventory(scope: &Scope, store: &str) -> Result<BTreeSet<String>> {
    let mut all = objects(scope).await?;
    all.extend(told(scope, store).await?);
    let primary = scope.primary(store).await?;
    let held = scope.sql(&primary, "postgres", HELD).await?;
    all.extend(held.lines().map(str::to_owned));
    Ok(all)
}

/// Returns the resources that are not in the inventory `before`, after waiting up to [`GC_TIMEOUT`]
/// for them to be deleted.
pub async fn left(scope: &Scope, store: &str, before: &BTreeSet<String>) -> Result<Vec<String>> {
    let until = Instant::now() + COLLECTED;
    loop {
        let over = Instant::now() >= until;
        match inventory(scope, store).await {
            Ok(now) => {
                let left: Vec<String> = now.difference(before).cloned().collect();
                if left.is_empty() || over {
                    return Ok(left);
                }
            }
            Err(e) if over => return Err(e.context("failed to check for leftover resources")),
            // The primary may have changed since its name was read, so retry.
            Err(_) => {}
        }
        sleep(AGAIN).await;
    }
}

async fn objects(scope: &Scope) -> Result<BTreeSet<String>> {
    let client = scope.harness().client();
    let known = Discovery::new(client.clone())
        .exclude(&["events.k8s.io", "metrics.k8s.io"])
        .run()
        .await
        .context("failed to discover the API resources")?;
    let mut all = BTreeSet::new();
    for (kind, may) in known.groups().flat_map(|g| g.recommended_resources()) {
        if may.scope != Reach::Namespaced
            || !may.supports_operation(verbs::LIST)
            || kind.kind == "Event"
        {
            continue;
        }
        let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), &scope.namespace, &kind);
        let found = api.list_metadata(&ListParams::default()).await;
        let found = found.with_context(|| format!("failed to list {}", kind.plural))?;
        all.extend(found.iter().filter_map(|object| word(&kind.kind, object)));
    }
    Ok(all)
}

/// Returns an object's inventory entry, or `None` if a drill may leave the object behind.
fn word(kind: &str, object: &PartialObjectMeta<DynamicObject>) -> Option<String> {
    let name = object.name_any();
    if kind == DRILL {
        // A drill keeps its finalizer until it has deleted all its resources.
        return (!object.finalizers().is_empty()).then(|| format!("finalizer of {kind}/{name}"));
    }
    let replaced = object
        .owner_references()
        .iter()
        .any(|owner| REPLACED.contains(&owner.kind.as_str()));
    let reports = kind == "ConfigMap" && name.ends_with(REPORTS);
    (!replaced && !reports).then(|| format!("{kind}/{name}"))
}

/// Lists a store's annotations, its field managers, and the drill and workflow entries in its
/// status.
async fn told(scope: &Scope, store: &str) -> Result<Vec<String>> {
    let store = scope.stores().get(store).await?;
    let annotations = store.annotations().keys();
    let mut all: Vec<String> = annotations.map(|key| format!("annotation {key}")).collect();
    let managers = store.managed_fields().iter();
    let managers = managers.filter_map(|entry| entry.manager.as_ref());
    all.extend(managers.map(|name| format!("fields managed by {name}")));
    let status = &store.data["status"];
    let list = |value: &serde_json::Value| value.as_array().cloned().unwrap_or_default();
    for run in list(&status["drills"]) {
        all.push(format!("status.drills: {run}"));
    }
    for workflow in list(&status["rights"]) {
        all.push(format!("status.rights: {}", workflow["workflow"]));
    }
    let serves = |entry: &serde_json::Value| entry["name"] == status["primary"];
    for entry in list(&status["instances"]).iter().filter(|e| serves(e)) {
        let runs = list(&entry["drills"]).into_iter();
        all.extend(runs.map(|run| format!("the primary's drills: {run}")));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn said(kind: &str, metadata: &Value) -> Option<String> {
        let object =
            json!({ "apiVersion": "v1", "kind": "PartialObjectMetadata", "metadata": metadata });
        word(kind, &serde_json::from_value(object).unwrap())
    }

    #[test]
    fn a_drill_may_leave_itself_and_its_reports_and_nothing_else() {
        let run = json!({ "name": "drill-3f9a1c2e" });
        assert_eq!(said("Secret", &run).unwrap(), "Secret/drill-3f9a1c2e");
        assert_eq!(said("FailoverDrill", &json!({ "name": "d" })), None);
        let held = json!({ "name": "d", "finalizers": ["domicile.dev/failover-drill"] });
        assert_eq!(
            said("FailoverDrill", &held).unwrap(),
            "finalizer of FailoverDrill/d"
        );
        assert_eq!(said("ConfigMap", &json!({ "name": "d-reports" })), None);
    }

    #[test]
    fn pods_that_a_deployment_replaces_are_no_remains() {
        let owner =
            |kind: &str| json!({ "apiVersion": "v1", "kind": kind, "name": "o", "uid": "u" });
        let of = |kind: &str| json!({ "name": "p", "ownerReferences": [owner(kind)] });
        assert_eq!(said("Pod", &of("ReplicaSet")), None);
        assert_eq!(said("Pod", &of("PrivacyDataStore")).unwrap(), "Pod/p");
    }
}
