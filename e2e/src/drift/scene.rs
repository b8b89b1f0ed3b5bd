//! Creates and deletes the objects of one drift case: nodes, Regions, a policy and a store.
//!
//! Fake nodes run no containers, so the fixture also simulates the status reports of the store's
//! instances.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{FutureExt as _, StreamExt as _};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::cases::{self, Request};
use crate::corpus::{self, Trial};
use crate::harness::wait_for;

/// Timeout for every wait. It is generous enough for a busy machine and is not a performance
/// target.
pub const PATIENCE: Duration = Duration::from_secs(180);
/// Delay before the simulated instances report. Changes within this time are handled together.
const TURN: Duration = Duration::from_millis(100);
/// How often the simulation runs without a change, in case a status patch was rejected.
const AGAIN: Duration = Duration::from_secs(2);
pub const STORE: &str = "s";

/// The cluster objects that belong to one case.
pub struct Scene<'a> {
    /// A client with administrator credentials.
    pub client: &'a Client,
    /// The prefix of all object names, and the name of the namespace and the policy.
    pub prefix: String,
}

/// Returns the API resource of a Domicile kind.
pub fn kind(name: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk("domicile.dev", "v1alpha1", name))
}

impl Scene<'_> {
    pub(super) fn stores(&self) -> Api<DynamicObject> {
        Api::namespaced_with(self.client.clone(), &self.prefix, &kind("PrivacyDataStore"))
    }

    pub(super) fn pods(&self) -> Api<Pod> {
        Api::namespaced(self.client.clone(), &self.prefix)
    }

    pub(super) fn nodes(&self) -> [(String, &'static str, String); 5] {
        cases::nodes(&self.prefix)
    }

    pub(super) async fn make(&self, world: &str) -> Result<()> {
        for (name, region, zone) in self.nodes() {
            self.node(&name, region, &zone).await?;
        }
        for object in cases::scene(world, &self.prefix)? {
            if object["kind"] == "PrivacyDataStore" {
                // The operator places instances on the nodes that it knows. Creating the store too
                // early could put two instances on one node.
                self.surveyed().await?;
            }
            self.send(Request::make(object)?).await?;
        }
        Ok(())
    }

    /// Creates a fake node in one of the fixture's regions.
    pub(super) async fn node(&self, name: &str, region: &str, zone: &str) -> Result<()> {
        let node = cases::node(&self.prefix, name, region, zone);
        self.send(Request::make(node)?).await
    }

    /// Waits until all nodes are schedulable and the operator has assigned them to their Regions.
    async fn surveyed(&self) -> Result<()> {
        let nodes: Api<Node> = Api::all(self.client.clone());
        for (name, _, _) in self.nodes() {
            let free = |n: &Node| {
                let taints = n.spec.iter().flat_map(|s| &s.taints).flatten().next();
                let ready = n.status.iter().flat_map(|s| &s.conditions).flatten();
                taints.is_none()
                    && ready
                        .into_iter()
                        .any(|c| c.type_ == "Ready" && c.status == "True")
            };
            let free = timeout(PATIENCE, wait_for(nodes.clone(), &name, free)).await;
            free.with_context(|| format!("{name} never was ready without a taint"))??;
        }
        for (region, nodes) in [("west", 3), ("east", 1), ("abroad", 1)] {
            let name = format!("{}-{region}", self.prefix);
            let regions: Api<DynamicObject> = Api::all_with(self.client.clone(), &kind("Region"));
            let known = wait_for(regions, &name, |r: &DynamicObject| {
                r.data["status"]["nodes"] == nodes
            });
            let known = timeout(PATIENCE, known).await;
            known.with_context(|| format!("{name} never had {nodes} node(s)"))??;
        }
        Ok(())
    }

    /// Reports the status of each instance whose pod is ready, as its instance manager would,
    /// including primary elections. Runs until a request fails.
    pub(super) async fn play(&self) -> Result<()> {
        let all = watcher::Config::default;
        let stores = watcher(self.stores(), all()).map(drop);
        let pods = watcher(self.pods(), all()).map(drop);
        let mut changes = std::pin::pin!(futures::stream::select(stores, pods));
        loop {
            drop(timeout(AGAIN, changes.next()).await);
            sleep(TURN).await;
            while let Some(Some(())) = changes.next().now_or_never() {}
            let Some(store) = self.stores().get_opt(STORE).await? else {
                continue;
            };
            let status = &store.data["status"];
            let pods = self.pods().list(&ListParams::default()).await?;
            let up: BTreeSet<String> = pods
                .iter()
                .filter(|p| p.metadata.deletion_timestamp.is_none() && ready(p))
                .map(ResourceExt::name_any)
                .filter(|name| name.starts_with("s-"))
                .collect();
            for (name, said) in decide(status, &up) {
                let params = PatchParams::apply(&format!("domicile-instance/{name}")).force();
                let patch = json!({ "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "status": said });
                // The patch can fail if the store or the instance is being deleted. The next
                // iteration handles that.
                let _ = self
                    .stores()
                    .patch_status(STORE, &params, &Patch::Apply(patch))
                    .await;
            }
        }
    }

    /// Waits until the store satisfies `predicate`. The timeout error includes the last status.
    pub(super) async fn until(
        &self,
        wanted: impl Fn(&DynamicObject) -> bool,
    ) -> Result<DynamicObject> {
        let mut last = Value::Null;
        let found = timeout(
            PATIENCE,
            wait_for(self.stores(), STORE, |s: &DynamicObject| {
                last = s.data["status"].clone();
                wanted(s)
            }),
        )
        .await;
        found.map_err(|_| anyhow::anyhow!("after {PATIENCE:?}: {last}"))?
    }

    /// Returns the UIDs of the instance pods that are not terminating, by pod name.
    pub(super) async fn uids(&self) -> Result<BTreeMap<String, String>> {
        let pods = self.pods().list(&ListParams::default()).await?;
        Ok(pods
            .iter()
            .filter(|p| p.metadata.deletion_timestamp.is_none() && p.name_any().starts_with("s-"))
            .map(|p| (p.name_any(), p.uid().unwrap_or_default()))
            .collect())
    }

    pub(super) async fn send(&self, request: Request) -> Result<()> {
        let Request { method, path, body } = request;
        let trial = Trial::new(&path, method, path.clone(), body);
        let (code, message, _) = corpus::send(self.client, &trial, false).await?;
        ensure!(
            (200..300).contains(&code),
            "{method} {path}: {code} {message}"
        );
        Ok(())
    }

    /// Deletes the fixture's objects without waiting for them to disappear.
    pub(super) async fn clear(&self) -> Result<()> {
        let gone = DeleteParams::background();
        let all = |name: &str| Api::<DynamicObject>::all_with(self.client.clone(), &kind(name));
        let namespaces: Api<Namespace> = Api::all(self.client.clone());
        let nodes: Api<Node> = Api::all(self.client.clone());
        let mine =
            |name: &str| name == self.prefix || name.starts_with(&format!("{}-", self.prefix));
        drop(namespaces.delete(&self.prefix, &gone).await);
        for name in ["ResidencyPolicy", "Region"] {
            for object in all(name).list(&ListParams::default()).await? {
                if mine(&object.name_any()) {
                    drop(all(name).delete(&object.name_any(), &gone).await);
                }
            }
        }
        for node in nodes.list_metadata(&ListParams::default()).await? {
            if mine(&node.name_any()) {
                drop(nodes.delete(&node.name_any(), &gone).await);
            }
        }
        Ok(())
    }
}

fn ready(pod: &Pod) -> bool {
    let status = pod.status.as_ref();
    let mut conditions = status
        .into_iter()
        .flat_map(|s| s.conditions.iter().flatten());
    conditions.any(|c| c.type_ == "Ready" && c.status == "True")
}

/// Returns the status patch of each running instance whose reported status is out of date.
///
/// The primary keeps its role while it is running and not leaving. Otherwise an eligible voter
/// becomes primary in the next term.
fn decide(status: &Value, up: &BTreeSet<String>) -> Vec<(String, Value)> {
    let entries: Vec<&Value> = status["instances"]
        .as_array()
        .into_iter()
        .flatten()
        .collect();
    let entry = |name: &str| entries.iter().find(|e| e["name"] == name).copied();
    let Some(old) = status["primary"].as_str() else {
        return Vec::new();
    };
    let term = status["term"].as_i64().unwrap_or_default().max(2);
    let stays = |name: &str| entry(name).is_none_or(|e| e["leaving"] != true);
    let voters: BTreeSet<&String> = entries
        .iter()
        .filter_map(|e| e["name"].as_str())
        .filter(|n| stays(n))
        .filter_map(|n| up.get(n))
        .collect();
    let successor = voters.iter().find(|n| {
        entry(n).is_some_and(|e| e["mayBePrimary"] == true && e["systemIdentifier"].is_string())
    });
    let (primary, term) = match successor {
        Some(next) if !voters.iter().any(|v| *v == old) => (next.as_str(), term + 1),
        _ if up.contains(old) => (old, term),
        _ => return Vec::new(),
    };
    let ids: Vec<String> = voters.iter().map(|v| format!("{v}/v")).collect();
    let mut said = Vec::new();
    for name in up {
        let is_primary = name == primary;
        let mut own = json!({
            "name": name, "id": "v", "role": if is_primary { "Primary" } else { "Standby" }, "ready": true, "term": term,
            "systemIdentifier": "7", "voter": voters.contains(name),
        });
        if is_primary {
            own["durable"] = json!(true);
        }
        let mut all = json!({ "instances": [own] });
        if is_primary {
            all["configuration"] = json!({
                "term": term, "version": 1, "primary": format!("{name}/v"), "voters": ids, "syncMembers": [], "acks": 1,
                "mayBePrimary": [],
            });
        }
        let known = entry(name).cloned().unwrap_or_default();
        let own = &all["instances"][0];
        let same = own
            .as_object()
            .is_some_and(|o| o.iter().all(|(k, v)| known[k] == *v))
            && (is_primary || known["durable"].is_null());
        let agreed = &all["configuration"];
        let told = agreed.is_null()
            || (status["configuration"]["term"] == agreed["term"]
                && status["configuration"]["voters"] == agreed["voters"]);
        if !(same && told) {
            said.push((name.clone(), all));
        }
    }
    said
}
