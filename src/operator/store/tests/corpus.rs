//! Runs the drift and residency corpora against the planner, with a minimal in-memory API server.
//!
//! For each case in `tests/corpus/drift/`, exactly the violating instances must be reported and
//! stopped. For each store in `tests/corpus/residency/` that admission rejects, the operator must
//! report the same message.
//!
//! `e2e/tests/api/` runs some of these cases against a real API server, and `make soak` runs all
//! drift cases there.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume};
use kube::ResourceExt;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::super::lost_volumes::VolumeInfo;
use super::world::World;
use crate::common::context::node_facts;
use crate::topology::plan as topology_plan;
use domicile_api::conditions::{self, reasons};
use domicile_api::{PrivacyDataStore, labels};
use domicile_test_support::corpus::load_admission_cases;
use domicile_test_support::drift::{
    self, ApiRequest, DriftCase, ResolvedCase, fixture_objects, load_drift_cases, node_manifest,
};

/// The prefix of the object names in the drift fixture.
const PREFIX: &str = "d";
/// The simulated time between two reconciliations. `RECONCILE_COUNT` of them outlast the fencing
/// grace period.
const RECONCILE_INTERVAL: SignedDuration = SignedDuration::from_secs(1);
const RECONCILE_COUNT: usize = 5;

/// The objects of a fake API server, by path, and the simulated world of one store among them.
#[derive(Clone)]
struct CorpusFixture {
    objects: BTreeMap<String, Value>,
    store_path: String,
    world: World,
}

fn deserialize<T: DeserializeOwned>(object: &Value) -> T {
    serde_json::from_value(object.clone()).unwrap()
}

fn read_repo_file(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path);
    std::fs::read_to_string(path).unwrap()
}

impl CorpusFixture {
    fn new(store: &str) -> Self {
        Self {
            objects: BTreeMap::new(),
            store_path: store.to_owned(),
            world: World::new(&[]),
        }
    }

    /// Returns the initial state for the drift cases: a ready store with the primary and one
    /// standby in the west and another standby in the east, each on its own node.
    fn for_drift_cases() -> Self {
        let store = format!("/apis/domicile.dev/v1alpha1/namespaces/{PREFIX}/privacydatastores/s");
        let mut fixture = Self::new(&store);
        for (name, region, zone) in drift::nodes(PREFIX) {
            let node = node_manifest(PREFIX, &name, region, &zone);
            fixture.send(&ApiRequest::create(node).unwrap());
        }
        let objects = read_repo_file("tests/corpus/drift/_world.yaml");
        for object in fixture_objects(&objects, PREFIX).unwrap() {
            fixture.send(&ApiRequest::create(object).unwrap());
        }
        fixture.sync_region_labels();
        fixture.world.local_volumes = true;
        fixture.world.settle();
        for (name, node) in [("s-1", "d-w1"), ("s-2", "d-w2"), ("s-3", "d-e1")] {
            let pods = &mut fixture.world.observed.workload.pods;
            let pod = pods.iter_mut().find(|p| p.name_any() == name).unwrap();
            pod.spec.as_mut().unwrap().node_name = Some(node.to_owned());
            let volume: PersistentVolume = deserialize(&json!({
                "metadata": {}, "spec": { "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [
                    { "key": "kubernetes.io/hostname", "operator": "In", "values": [node] },
                ] }] } } },
            }));
            let volumes = &mut fixture.world.observed.workload.volumes;
            volumes.insert(name.to_owned(), VolumeInfo::from_volume(&volume));
        }
        fixture.world.settle();
        assert_eq!(fixture.world.condition(conditions::READY).0, "True");
        assert_eq!(fixture.world.condition(conditions::RESIDENT).0, "True");
        fixture
    }

    /// Applies a request as an API server would, and updates the observed state.
    fn send(&mut self, request: &ApiRequest) {
        let ApiRequest { method, path, body } = request;
        match *method {
            "POST" => {
                let mut object = body.clone();
                let name = object["metadata"]["name"].as_str().unwrap().to_owned();
                object["metadata"]["uid"] = json!(self.world.next_uid());
                object["metadata"]["generation"] = json!(1);
                if object["kind"] == "Node" {
                    object["status"]["conditions"] = json!([{ "type": "Ready", "status": "True" }]);
                }
                let before = self.objects.insert(format!("{path}/{name}"), object);
                assert!(before.is_none(), "{path}/{name} already exists");
            }
            "PATCH" => {
                let object = self.objects.get_mut(path);
                let object = object.unwrap_or_else(|| panic!("no {path}"));
                let before = object["spec"].clone();
                json_patch::merge(object, body);
                if object["spec"] != before {
                    let generation = object["metadata"]["generation"].as_i64().unwrap();
                    object["metadata"]["generation"] = json!(generation + 1);
                }
            }
            _ => assert!(self.objects.remove(path).is_some(), "no {path}"),
        }
        self.sync_observed();
    }

    fn list<T: DeserializeOwned>(&self, kind: &str) -> Vec<T> {
        let matching = self.objects.values().filter(|o| o["kind"] == kind);
        matching.map(deserialize).collect()
    }

    /// Copies the stored objects into the observed state, as the operator's caches would.
    fn sync_observed(&mut self) {
        let nodes: Vec<Node> = self.list("Node");
        let observed = &mut self.world.observed;
        *observed.topology.nodes = nodes.iter().map(node_facts).collect();
        observed.topology.nodes.sort();
        self.world.observed.topology.regions =
            self.list("Region").into_iter().map(Arc::new).collect();
        let Some(store) = self.objects.get(&self.store_path) else {
            return;
        };
        let mut store: PrivacyDataStore = deserialize(store);
        let policy = |name: &String| {
            let path = format!("/apis/domicile.dev/v1alpha1/residencypolicies/{name}");
            self.objects.get(&path).map(|p| Arc::new(deserialize(p)))
        };
        let observed = &mut self.world.observed;
        observed.residency.policy = policy(&store.spec.residency_policy_ref.name);
        let namespace = store.namespace().unwrap();
        let namespace: Namespace =
            deserialize(&self.objects[&format!("/api/v1/namespaces/{namespace}")]);
        observed.residency.namespace_labels = namespace.metadata.labels.unwrap_or_default();
        observed.residency.namespace_policy = observed
            .residency
            .namespace_labels
            .get(labels::RESIDENCY)
            .and_then(policy);
        store.status.clone_from(&observed.store.status);
        let finalizers = &observed.store.metadata.finalizers;
        store.metadata.finalizers.clone_from(finalizers);
        observed.store = Arc::new(store);
    }

    /// Updates the nodes' verified region labels with the topology controller's planner.
    fn sync_region_labels(&mut self) {
        let topology = topology_plan::ClusterSnapshot {
            regions: self.world.observed.topology.regions.clone(),
            nodes: self.world.observed.topology.nodes.to_vec(),
            ..topology_plan::ClusterSnapshot::default()
        };
        for write in topology_plan::plan(&topology, self.world.now) {
            if let topology_plan::TopologyWrite::LabelNode { node, region } = write {
                self.send(&ApiRequest {
                    method: "PATCH",
                    path: format!("/api/v1/nodes/{node}"),
                    body: json!({ "metadata": { "labels": { labels::NODE_REGION: region } } }),
                });
            }
        }
    }

    /// Runs one reconciliation and lets the instances react.
    fn reconcile(&mut self) {
        let plan = self.world.plan();
        for step in &plan.steps {
            self.world.execute(step);
        }
        self.world.write_status(&plan);
        self.world.run_pods();
    }

    /// Returns the UID of each instance's pod.
    fn pod_uids(&self) -> BTreeMap<String, Option<String>> {
        let pods = self.world.observed.workload.pods.iter();
        pods.map(|p| (p.name_any(), p.uid())).collect()
    }

    /// Runs a drift case and describes the first mismatch. The store is reconciled before the
    /// verified region labels are updated, which is the harder order.
    fn run_case(mut self, drift: &DriftCase) -> Result<(), String> {
        let status = serde_json::to_value(&self.world.observed.store.status).unwrap();
        let resolved = drift.resolve(PREFIX, &status);
        let ResolvedCase {
            requests,
            must_stop,
            may_stop,
            after_grace,
            violation_message,
            unknown_message,
        } = resolved.map_err(|e| format!("{e:#}"))?;
        let before = self.pod_uids();
        for request in &requests {
            self.send(request);
        }
        self.reconcile();
        let (status, _, message) = self.world.condition(conditions::RESIDENT);
        let expected = match (&violation_message, &unknown_message) {
            (Some(text), _) => ("False", text.as_str()),
            (None, Some(text)) => ("Unknown", text.as_str()),
            (None, None) => ("True", ""),
        };
        if status != expected.0 || !message.contains(expected.1) {
            return Err(format!(
                "{expected:?} was expected, but the condition is {status}: {message}"
            ));
        }
        for _ in 0..RECONCILE_COUNT {
            self.sync_region_labels();
            self.world.now += RECONCILE_INTERVAL;
            self.reconcile();
        }
        if let Some(expected) = &after_grace {
            if self.pod_uids() != before {
                return Err(format!("stopped at once: {:?}", self.world.events));
            }
            self.world.now += self.world.observed.residency.enforcement_limits.grace;
            for _ in 0..RECONCILE_COUNT {
                self.world.now += RECONCILE_INTERVAL;
                self.reconcile();
            }
            let after = self.pod_uids();
            let replaced = before.iter().filter(|(n, uid)| after.get(*n) != Some(*uid));
            let replaced: BTreeSet<String> = replaced.map(|(n, _)| n.clone()).collect();
            return if replaced == *expected {
                Ok(())
            } else {
                Err(format!(
                    "after the grace period {replaced:?} are stopped, not {expected:?}"
                ))
            };
        }
        let after = self.pod_uids();
        for (name, uid) in &before {
            let stopped = after.get(name) != Some(uid);
            if must_stop.contains(name) && !stopped {
                return Err(format!("{name} isn't stopped"));
            }
            if !must_stop.contains(name) && !may_stop.contains(name) && stopped {
                return Err(format!("{name} is stopped: {:?}", self.world.events));
            }
        }
        let (status, _, message) = self.world.condition(conditions::RESIDENT);
        // If no instance has to be stopped, the primary has switched over and is compliant as a
        // standby.
        let is_final_state_expected = match (&violation_message, &unknown_message) {
            (Some(_), _) => !must_stop.is_empty() || status == "True",
            (None, _) => status == expected.0 && message.contains(expected.1),
        };
        if is_final_state_expected {
            Ok(())
        } else {
            Err(format!("unexpected final condition: {status}: {message}"))
        }
    }
}

#[test]
fn drift_corpus_stops_exactly_the_violating_instances() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join("tests/corpus/drift");
    let drifts = load_drift_cases(&dir).unwrap();
    assert!(drifts.len() > 110, "only {}", drifts.len());
    let fixture = CorpusFixture::for_drift_cases();
    let mut failures = Vec::new();
    for drift in &drifts {
        if let Err(error) = fixture.clone().run_case(drift) {
            failures.push(format!("{}: {error}", drift.name));
        }
    }
    assert!(
        failures.is_empty(),
        "{}:\n{}",
        failures.len(),
        failures.join("\n")
    );
}

/// Covers stores that were created without passing through admission.
#[test]
fn operator_rejects_stores_with_same_message_as_admission() {
    let mut fixture = CorpusFixture::new("");
    for (name, region) in [
        ("w1", "us-west-2"),
        ("w2", "us-west-2"),
        ("w3", "us-west-2"),
        ("e1", "us-east-1"),
        ("e2", "us-east-1"),
        ("c1", "eu-central-1"),
    ] {
        let node = json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": { "name": name, "labels": { "topology.kubernetes.io/region": region } },
            "spec": { "providerID": format!("testbed:///{region}/{name}") },
        });
        fixture.send(&ApiRequest::create(node).unwrap());
    }
    let objects = read_repo_file("tests/corpus/residency/_world.yaml");
    for object in fixture_objects(&objects, "").unwrap() {
        fixture.send(&ApiRequest::create(object).unwrap());
    }
    fixture.sync_region_labels();
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join("tests/corpus/residency");
    let mut cases = load_admission_cases(&dir).unwrap();
    cases.retain(|t| t.name.starts_with("a store is placed") && t.method == "POST");
    let (mut rejected, mut permitted, mut failures) = (0, 0, Vec::new());
    for case in cases {
        let mut fixture = fixture.clone();
        fixture.store_path = format!("{}/case", case.path);
        fixture.send(&ApiRequest::create(case.body).unwrap());
        let plan = fixture.world.plan();
        fixture.world.write_status(&plan);
        let stalled = fixture.world.condition(conditions::STALLED);
        let as_expected = if let Some(expected) = &case.expected_rejection {
            rejected += 1;
            stalled.0 == "True" && stalled.2.contains(expected) && plan.steps.is_empty()
        } else {
            permitted += 1;
            // A store whose policy does not exist waits for it.
            stalled.0 != "True" || stalled.1 == reasons::POLICY_NOT_FOUND
        };
        if !as_expected {
            failures.push(format!("{}: {stalled:?}, {:?}", case.name, plan.steps));
        }
    }
    assert!(
        rejected > 40 && permitted > 20,
        "{rejected} and {permitted}"
    );
    assert!(
        failures.is_empty(),
        "{}:\n{}",
        failures.len(),
        failures.join("\n")
    );
}
