//! Simulates the instances of all stores on an API server with fake nodes, so that the stores
//! become ready.
//!
//! Each ready pod reports its status under the field manager of the real instance. The primary
//! maintains the voters, and a standby takes over if the primary leaves or loses its pod. A restore
//! succeeds as soon as its Secret exists. The simulator writes nothing while a store is unchanged.
//! It does not serve `/status`, publish endpoints or host a ledger.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use kube::runtime::controller::{Action, Config};
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::{Controller, WatchStreamExt, watcher};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const DEBOUNCE: Duration = Duration::from_millis(20);
const MAX_CONCURRENT_STORES: u16 = 16;

struct Simulator {
    client: Client,
    stores: ApiResource,
    pods: Store<Pod>,
}

/// Runs the simulator until the future is dropped.
pub async fn run(client: Client) {
    let kind = GroupVersionKind::gvk("domicile.dev", "v1alpha1", "PrivacyDataStore");
    let stores = ApiResource::from_gvk(&kind);
    let (pods, writer) = reflector::store();
    let instances = watcher::Config::default().labels("domicile.dev/instance");
    let pod_changes = watcher(Api::<Pod>::all(client.clone()), instances)
        .default_backoff()
        .modify(|pod| (pod.spec, pod.metadata.managed_fields) = (None, None))
        .reflect(writer)
        .touched_objects();
    let api = Api::<DynamicObject>::all_with(client.clone(), &stores);
    let config = Config::default().concurrency(MAX_CONCURRENT_STORES);
    Controller::new_with(api, watcher::Config::default(), stores.clone())
        .owns_stream(pod_changes)
        .with_config(config.debounce(DEBOUNCE))
        .run(
            simulate_store,
            |_, _, _| Action::requeue(RETRY_INTERVAL),
            Arc::new(Simulator {
                client,
                stores,
                pods,
            }),
        )
        .for_each(|_| async {})
        .boxed()
        .await;
}

async fn simulate_store(
    store: Arc<DynamicObject>,
    simulator: Arc<Simulator>,
) -> kube::Result<Action> {
    let Simulator {
        client,
        stores,
        pods,
    } = &*simulator;
    if pods.wait_until_ready().now_or_never().is_none() {
        return Ok(Action::requeue(RETRY_INTERVAL));
    }
    let (namespace, status) = (store.namespace().unwrap_or_default(), &store.data["status"]);
    let mut running = BTreeMap::new();
    for name in items(&status["instances"]).map(instance_name) {
        let pod = pods.get(&ObjectRef::new(name).within(&namespace));
        if let Some(pod) = pod.filter(|pod| is_running(pod)) {
            complete_restore(client, &store, &pod).await?;
            running.insert(name, format!("{name}/{:.8}", pod.uid().unwrap_or_default()));
        }
    }
    let api = Api::<DynamicObject>::namespaced_with(client.clone(), &namespace, stores);
    // The version keeps a stale cache from repeating an election.
    let mut version = store.resource_version();
    for report in pending_reports(status, &running).unwrap_or_default() {
        let manager = format!(
            "domicile-instance/{}",
            instance_name(&report["instances"][0])
        );
        let patch = Patch::Apply(json!({
            "apiVersion": stores.api_version, "kind": stores.kind,
            "metadata": { "resourceVersion": version }, "status": report,
        }));
        let params = PatchParams::apply(&manager).force();
        let updated = api.patch_status(&store.name_any(), &params, &patch).await?;
        version = updated.resource_version();
    }
    Ok(Action::await_change())
}

/// Returns the reports that `status` does not contain yet, or `None` if there is no primary.
/// `running` holds the ID of each running instance, which changes with its pod.
fn pending_reports(status: &Value, running: &BTreeMap<&str, String>) -> Option<Vec<Value>> {
    let (primary, term) = elect_primary(status, running)?;
    let voters: Vec<&str> = items(&status["instances"])
        .filter(|entry| entry["leaving"] != true)
        .filter_map(|entry| match running.get(instance_name(entry)) {
            Some(id) => Some(id.as_str()),
            None => items(&status["configuration"]["voters"])
                .find(|id| **id == entry["id"])?
                .as_str(),
        })
        .collect();
    let configuration = json!({ "term": term, "version": 1, "primary": running.get(primary)?, "voters": voters, "acks": 1 });
    let mut reports = Vec::new();
    for recorded in items(&status["instances"]) {
        let name = instance_name(recorded);
        let Some(id) = running.get(name) else {
            continue;
        };
        let mut entry = json!({ "name": name, "id": id, "role": "Standby", "ready": true, "term": term, "systemIdentifier": "7" });
        if name == primary {
            (entry["role"], entry["durable"]) = (json!("Primary"), json!(true));
            if !contains(recorded, &entry) || !contains(&status["configuration"], &configuration) {
                // First, because the previous primary's report withdraws its configuration.
                reports.insert(
                    0,
                    json!({ "instances": [entry], "configuration": configuration }),
                );
            }
        } else if !contains(recorded, &entry) {
            reports.push(json!({ "instances": [entry] }));
        }
    }
    Some(reports)
}

/// Returns the primary and its term.
fn elect_primary<'a>(
    status: &'a Value,
    running: &BTreeMap<&str, String>,
) -> Option<(&'a str, i64)> {
    let Some(id) = status["configuration"]["primary"].as_str() else {
        return Some((status["primary"].as_str()?, 2));
    };
    let (current, term) = (
        id.split('/').next()?,
        status["configuration"]["term"].as_i64()?,
    );
    let remaining = || items(&status["instances"]).filter(|entry| entry["leaving"] != true);
    // As in a real instance, an unset `mayBePrimary` keeps the current eligibility.
    let keeps_role = running.get(current).is_some_and(|running| running == id)
        && remaining().any(|entry| entry["name"] == current && entry["mayBePrimary"] != false);
    let candidates = remaining()
        .filter(|entry| entry["mayBePrimary"] == true)
        .map(instance_name)
        .filter(|name| running.contains_key(name) && *name != current);
    match candidates.min() {
        Some(successor) if !keeps_role => Some((successor, term + 1)),
        _ => Some((current, term)),
    }
}

/// Reports the result of the pod's restore container, if it has one. Fails until the Secret that
/// the container mounts exists.
async fn complete_restore(client: &Client, store: &DynamicObject, pod: &Pod) -> kube::Result<()> {
    let status = pod.status.as_ref();
    let mut containers = status
        .and_then(|s| s.init_container_statuses.clone())
        .unwrap_or_default();
    let restore = containers.iter_mut().find(|c| c.name == "restore");
    let result = restore.and_then(|c| c.state.as_mut()?.terminated.as_mut());
    let Some(result) = result.filter(|result| result.message.is_none()) else {
        return Ok(());
    };
    let namespace = store.namespace().unwrap_or_default();
    let secrets = Api::<Secret>::namespaced(client.clone(), &namespace);
    secrets
        .get_metadata(&format!("{}-restore", store.name_any()))
        .await?;
    let record = json!({
        "store": store.data["spec"]["restore"]["store"], "backup": "simulated", "lsn": "0/1", "listed": 0, "erased": 0, "left": 0,
        "fetchSeconds": 0, "replaySeconds": 0, "eraseSeconds": 0, "finishedAt": format!("{:.6}", jiff::Timestamp::now()),
    });
    result.message = Some(record.to_string());
    let patch = Patch::Merge(json!({ "status": { "initContainerStatuses": containers } }));
    let pods = Api::<Pod>::namespaced(client.clone(), &namespace);
    pods.patch_status(&pod.name_any(), &PatchParams::default(), &patch)
        .await?;
    Ok(())
}

fn is_running(pod: &Pod) -> bool {
    let mut conditions = pod
        .status
        .iter()
        .flat_map(|s| s.conditions.iter().flatten());
    pod.metadata.deletion_timestamp.is_none()
        && conditions.any(|c| c.type_ == "Ready" && c.status == "True")
}

fn contains(object: &Value, fields: &Value) -> bool {
    let mut fields = fields.as_object().into_iter().flatten();
    fields.all(|(name, value)| object[name] == *value)
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn instance_name(entry: &Value) -> &str {
    entry["name"].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_primary_until_the_operator_bars_it() {
        let running = BTreeMap::from([("db-1", "db-1/a".into()), ("db-2", "db-2/b".into())]);
        for (may_be_primary, expected) in [
            (json!(true), ("db-1", 2)),
            // The operator can see the standby's node before the primary's.
            (Value::Null, ("db-1", 2)),
            (json!(false), ("db-2", 3)),
        ] {
            let status = json!({
                "configuration": { "primary": "db-1/a", "term": 2 },
                "instances": [
                    { "name": "db-1", "mayBePrimary": may_be_primary },
                    { "name": "db-2", "mayBePrimary": true },
                ],
            });
            assert_eq!(elect_primary(&status, &running), Some(expected), "{status}");
        }
    }
}
