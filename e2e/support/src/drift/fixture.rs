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

use super::cases::{self, ApiRequest};
use crate::corpus::{self, AdmissionCase};
use crate::harness::wait_for;

/// Timeout for every wait. It is generous enough for a busy machine and is not a performance
/// target.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
/// Delay before the simulated instances report. Changes within this time are handled together.
const REPORT_DELAY: Duration = Duration::from_millis(100);
/// How often the simulation runs without a change, in case a status patch was rejected.
const RESYNC_INTERVAL: Duration = Duration::from_secs(2);
pub const STORE: &str = "s";

/// The cluster objects that belong to one case.
pub struct DriftFixture<'a> {
    /// A client with administrator credentials.
    pub client: &'a Client,
    /// The prefix of all object names, and the name of the namespace and the policy.
    pub prefix: String,
}

/// Returns the API resource of a Domicile kind.
pub fn api_resource(name: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk("domicile.dev", "v1alpha1", name))
}

impl DriftFixture<'_> {
    pub(super) fn stores(&self) -> Api<DynamicObject> {
        Api::namespaced_with(
            self.client.clone(),
            &self.prefix,
            &api_resource("PrivacyDataStore"),
        )
    }

    pub(super) fn pods(&self) -> Api<Pod> {
        Api::namespaced(self.client.clone(), &self.prefix)
    }

    pub(super) fn nodes(&self) -> [(String, &'static str, String); 5] {
        cases::nodes(&self.prefix)
    }

    pub(super) async fn create(&self, world: &str) -> Result<()> {
        for (name, region, zone) in self.nodes() {
            self.create_node(&name, region, &zone).await?;
        }
        for object in cases::fixture_objects(world, &self.prefix)? {
            if object["kind"] == "PrivacyDataStore" {
                // The operator places instances on the nodes that it knows. Creating the store too
                // early could put two instances on one node.
                self.wait_for_nodes().await?;
            }
            self.send(ApiRequest::create(object)?).await?;
        }
        Ok(())
    }

    /// Creates a fake node in one of the fixture's regions.
    pub(super) async fn create_node(&self, name: &str, region: &str, zone: &str) -> Result<()> {
        let node = cases::node_manifest(&self.prefix, name, region, zone);
        self.send(ApiRequest::create(node)?).await
    }

    /// Waits until all nodes are schedulable and the operator has assigned them to their Regions.
    async fn wait_for_nodes(&self) -> Result<()> {
        let nodes: Api<Node> = Api::all(self.client.clone());
        for (name, _, _) in self.nodes() {
            let schedulable = |n: &Node| {
                let taints = n.spec.iter().flat_map(|s| &s.taints).flatten().next();
                let ready = n.status.iter().flat_map(|s| &s.conditions).flatten();
                taints.is_none()
                    && ready
                        .into_iter()
                        .any(|c| c.type_ == "Ready" && c.status == "True")
            };
            let schedulable =
                timeout(WAIT_TIMEOUT, wait_for(nodes.clone(), &name, schedulable)).await;
            schedulable.with_context(|| format!("{name} never was ready without a taint"))??;
        }
        for (region, nodes) in [("west", 3), ("east", 1), ("abroad", 1)] {
            let name = format!("{}-{region}", self.prefix);
            let regions: Api<DynamicObject> =
                Api::all_with(self.client.clone(), &api_resource("Region"));
            let counted = wait_for(regions, &name, |r: &DynamicObject| {
                r.data["status"]["nodes"] == nodes
            });
            let counted = timeout(WAIT_TIMEOUT, counted).await;
            counted.with_context(|| format!("{name} never had {nodes} node(s)"))??;
        }
        Ok(())
    }

    /// Reports the status of each instance whose pod is ready, as its instance manager would,
    /// including primary elections. Runs until a request fails.
    pub(super) async fn simulate_instances(&self) -> Result<()> {
        let config = watcher::Config::default;
        let stores = watcher(self.stores(), config()).map(drop);
        let pods = watcher(self.pods(), config()).map(drop);
        let mut changes = std::pin::pin!(futures::stream::select(stores, pods));
        loop {
            drop(timeout(RESYNC_INTERVAL, changes.next()).await);
            sleep(REPORT_DELAY).await;
            while let Some(Some(())) = changes.next().now_or_never() {}
            let Some(store) = self.stores().get_opt(STORE).await? else {
                continue;
            };
            let status = &store.data["status"];
            let pods = self.pods().list(&ListParams::default()).await?;
            let running: BTreeSet<String> = pods
                .iter()
                .filter(|p| p.metadata.deletion_timestamp.is_none() && is_ready(p))
                .map(ResourceExt::name_any)
                .filter(|name| name.starts_with("s-"))
                .collect();
            for (name, report) in pending_reports(status, &running) {
                let params = PatchParams::apply(&format!("domicile-instance/{name}")).force();
                let patch = json!({ "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "status": report });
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
    pub(super) async fn wait_for_store(
        &self,
        predicate: impl Fn(&DynamicObject) -> bool,
    ) -> Result<DynamicObject> {
        let mut last_status = Value::Null;
        let result = timeout(
            WAIT_TIMEOUT,
            wait_for(self.stores(), STORE, |s: &DynamicObject| {
                last_status = s.data["status"].clone();
                predicate(s)
            }),
        )
        .await;
        result.map_err(|_| anyhow::anyhow!("after {WAIT_TIMEOUT:?}: {last_status}"))?
    }

    /// Triggers a reconciliation of the store and waits until the operator has applied its steps.
    ///
    /// A check that nothing happened calls this first, so that it cannot pass merely because the
    /// operator is slow. The operator restores `observedGeneration` at the end of a reconciliation.
    pub(super) async fn wait_for_reconcile(&self) -> Result<()> {
        let patch = Patch::Merge(json!({ "status": { "observedGeneration": null } }));
        self.stores()
            .patch_status(STORE, &PatchParams::default(), &patch)
            .await?;
        self.wait_for_store(|store| store.data["status"]["observedGeneration"].is_i64())
            .await
            .context("the operator did not reconcile the store")
            .map(drop)
    }

    /// Returns the UIDs of the instance pods that are not terminating, by pod name.
    pub(super) async fn pod_uids(&self) -> Result<BTreeMap<String, String>> {
        let pods = self.pods().list(&ListParams::default()).await?;
        Ok(pods
            .iter()
            .filter(|p| p.metadata.deletion_timestamp.is_none() && p.name_any().starts_with("s-"))
            .map(|p| (p.name_any(), p.uid().unwrap_or_default()))
            .collect())
    }

    pub(super) async fn send(&self, request: ApiRequest) -> Result<()> {
        let ApiRequest { method, path, body } = request;
        let request_case = AdmissionCase::new(&path, method, path.clone(), body);
        let (code, message, _) = corpus::send(self.client, &request_case, false).await?;
        ensure!(
            (200..300).contains(&code),
            "{method} {path}: {code} {message}"
        );
        Ok(())
    }

    /// Deletes the fixture's objects without waiting for them to disappear.
    pub(super) async fn delete(&self) -> Result<()> {
        let params = DeleteParams::background();
        let api =
            |name: &str| Api::<DynamicObject>::all_with(self.client.clone(), &api_resource(name));
        let namespaces: Api<Namespace> = Api::all(self.client.clone());
        let nodes: Api<Node> = Api::all(self.client.clone());
        let is_owned =
            |name: &str| name == self.prefix || name.starts_with(&format!("{}-", self.prefix));
        drop(namespaces.delete(&self.prefix, &params).await);
        for name in ["ResidencyPolicy", "Region"] {
            for object in api(name).list(&ListParams::default()).await? {
                if is_owned(&object.name_any()) {
                    drop(api(name).delete(&object.name_any(), &params).await);
                }
            }
        }
        for node in nodes.list_metadata(&ListParams::default()).await? {
            if is_owned(&node.name_any()) {
                drop(nodes.delete(&node.name_any(), &params).await);
            }
        }
        Ok(())
    }
}

fn is_ready(pod: &Pod) -> bool {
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
fn pending_reports(status: &Value, running: &BTreeSet<String>) -> Vec<(String, Value)> {
    let entries: Vec<&Value> = status["instances"]
        .as_array()
        .into_iter()
        .flatten()
        .collect();
    let entry = |name: &str| entries.iter().find(|e| e["name"] == name).copied();
    let Some(current_primary) = status["primary"].as_str() else {
        return Vec::new();
    };
    let term = status["term"].as_i64().unwrap_or_default().max(2);
    let is_staying = |name: &str| entry(name).is_none_or(|e| e["leaving"] != true);
    let voters: BTreeSet<&String> = entries
        .iter()
        .filter_map(|e| e["name"].as_str())
        .filter(|n| is_staying(n))
        .filter_map(|n| running.get(n))
        .collect();
    let successor = voters.iter().find(|n| {
        entry(n).is_some_and(|e| e["mayBePrimary"] == true && e["systemIdentifier"].is_string())
    });
    let (primary, term) = match successor {
        Some(next) if !voters.iter().any(|v| *v == current_primary) => (next.as_str(), term + 1),
        _ if running.contains(current_primary) => (current_primary, term),
        _ => return Vec::new(),
    };
    let ids: Vec<String> = voters.iter().map(|v| format!("{v}/v")).collect();
    let mut reports = Vec::new();
    for name in running {
        let is_primary = name == primary;
        let mut instance = json!({
            "name": name, "id": "v", "role": if is_primary { "Primary" } else { "Standby" }, "ready": true, "term": term,
            "systemIdentifier": "7", "voter": voters.contains(name),
        });
        if is_primary {
            instance["durable"] = json!(true);
        }
        let mut report = json!({ "instances": [instance] });
        if is_primary {
            report["configuration"] = json!({
                "term": term, "version": 1, "primary": format!("{name}/v"), "voters": ids, "syncMembers": [], "acks": 1,
                "mayBePrimary": [],
            });
        }
        let reported = entry(name).cloned().unwrap_or_default();
        let instance = &report["instances"][0];
        let instance_is_current = instance
            .as_object()
            .is_some_and(|o| o.iter().all(|(k, v)| reported[k] == *v))
            && (is_primary || reported["durable"].is_null());
        let configuration = &report["configuration"];
        let configuration_is_current = configuration.is_null()
            || (status["configuration"]["term"] == configuration["term"]
                && status["configuration"]["voters"] == configuration["voters"]);
        if !(instance_is_current && configuration_is_current) {
            reports.push((name.clone(), report));
        }
    }
    reports
}
