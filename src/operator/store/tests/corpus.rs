//! Runs the drift and residency corpora against the planner, with a minimal in-memory API server.
//!
//! For each case in `corpus/drift/`, exactly the violating instances must be reported and stopped.
//! For each store in `corpus/residency/` that admission rejects, the operator must report the same
//! message.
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

use super::super::lost_volumes::VolumeReach;
use super::world::World;
use crate::common::context::node_facts;
use crate::geography::plan as geography;
use domicile_api::conditions::{self, reasons};
use domicile_api::{PrivacyDataStore, labels};
use drifts::{Drift, Request, Task};

#[allow(
    dead_code,
    reason = "some of it is for the tests on an API server alone"
)]
#[path = "../../../../e2e/src/drift/cases.rs"]
mod drifts;
#[path = "../../../../e2e/src/objects.rs"]
mod objects;
#[allow(
    dead_code,
    reason = "some of it is for the tests on an API server alone"
)]
#[path = "../../../../e2e/src/corpus/cases.rs"]
mod requests;

/// The prefix of the object names in the drift fixture.
const PREFIX: &str = "d";
/// The simulated time between two reconciliations. `RECONCILE_COUNT` of them outlast the fencing
/// grace period.
const PACE: SignedDuration = SignedDuration::from_secs(1);
const PASSES: usize = 5;

/// The objects of a fake API server, by path, and the simulated world of one store among them.
#[derive(Clone)]
struct Scene {
    kept: BTreeMap<String, Value>,
    store: String,
    world: World,
}

fn read<T: DeserializeOwned>(object: &Value) -> T {
    serde_json::from_value(object.clone()).unwrap()
}

fn file(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path);
    std::fs::read_to_string(path).unwrap()
}

impl Scene {
    fn new(store: &str) -> Self {
        Self {
            kept: BTreeMap::new(),
            store: store.to_owned(),
            world: World::new(&[]),
        }
    }

    /// Returns the initial state for the drift cases: a ready store with the primary and one
    /// standby in the west and another standby in the east, each on its own node.
    fn of_drifts() -> Self {
        let store = format!("/apis/domicile.dev/v1alpha1/namespaces/{PREFIX}/privacydatastores/s");
        let mut scene = Self::new(&store);
        for (name, region, zone) in drifts::nodes(PREFIX) {
            let node = drifts::node(PREFIX, &name, region, &zone);
            scene.send(&Request::make(node).unwrap());
        }
        let objects = file("corpus/drift/_world.yaml");
        for object in drifts::scene(&objects, PREFIX).unwrap() {
            scene.send(&Request::make(object).unwrap());
        }
        scene.stamp();
        scene.world.local = true;
        scene.world.settle();
        for (name, node) in [("s-1", "d-w1"), ("s-2", "d-w2"), ("s-3", "d-e1")] {
            let pods = &mut scene.world.seen.pods;
            let pod = pods.iter_mut().find(|p| p.name_any() == name).unwrap();
            pod.spec.as_mut().unwrap().node_name = Some(node.to_owned());
            let volume: PersistentVolume = read(&json!({
                "metadata": {}, "spec": { "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [
                    { "key": "kubernetes.io/hostname", "operator": "In", "values": [node] },
                ] }] } } },
            }));
            let volumes = &mut scene.world.seen.volumes;
            volumes.insert(name.to_owned(), VolumeReach::of(&volume));
        }
        scene.world.settle();
        assert_eq!(scene.world.condition(conditions::READY).0, "True");
        assert_eq!(scene.world.condition(conditions::RESIDENT).0, "True");
        scene
    }

    /// Applies a request as an API server would, and updates the observed state.
    fn send(&mut self, request: &Request) {
        let Request { method, path, body } = request;
        match *method {
            "POST" => {
                let mut object = body.clone();
                let name = object["metadata"]["name"].as_str().unwrap().to_owned();
                object["metadata"]["uid"] = json!(self.world.uid());
                object["metadata"]["generation"] = json!(1);
                if object["kind"] == "Node" {
                    object["status"]["conditions"] = json!([{ "type": "Ready", "status": "True" }]);
                }
                let before = self.kept.insert(format!("{path}/{name}"), object);
                assert!(before.is_none(), "{path}/{name} already exists");
            }
            "PATCH" => {
                let object = self.kept.get_mut(path);
                let object = object.unwrap_or_else(|| panic!("no {path}"));
                let before = object["spec"].clone();
                json_patch::merge(object, body);
                if object["spec"] != before {
                    let generation = object["metadata"]["generation"].as_i64().unwrap();
                    object["metadata"]["generation"] = json!(generation + 1);
                }
            }
            _ => assert!(self.kept.remove(path).is_some(), "no {path}"),
        }
        self.show();
    }

    fn all<T: DeserializeOwned>(&self, kind: &str) -> Vec<T> {
        let all = self.kept.values().filter(|o| o["kind"] == kind);
        all.map(read).collect()
    }

    /// Copies the stored objects into the observed state, as the operator's caches would.
    fn show(&mut self) {
        let nodes: Vec<Node> = self.all("Node");
        let seen = &mut self.world.seen;
        seen.nodes = nodes.iter().map(node_facts).collect();
        seen.nodes.sort();
        self.world.seen.regions = self.all("Region").into_iter().map(Arc::new).collect();
        let Some(store) = self.kept.get(&self.store) else {
            return;
        };
        let mut store: PrivacyDataStore = read(store);
        let policy = |name: &String| {
            let path = format!("/apis/domicile.dev/v1alpha1/residencypolicies/{name}");
            self.kept.get(&path).map(|p| Arc::new(read(p)))
        };
        let seen = &mut self.world.seen;
        seen.policy = policy(&store.spec.residency_policy_ref.name);
        let namespace = store.namespace().unwrap();
        let namespace: Namespace = read(&self.kept[&format!("/api/v1/namespaces/{namespace}")]);
        seen.namespace_labels = namespace.metadata.labels.unwrap_or_default();
        seen.ceiling = seen
            .namespace_labels
            .get(labels::RESIDENCY)
            .and_then(policy);
        store.status.clone_from(&seen.store.status);
        let finalizers = &seen.store.metadata.finalizers;
        store.metadata.finalizers.clone_from(finalizers);
        seen.store = Arc::new(store);
    }

    /// Updates the nodes' verified region labels with the topology controller's planner.
    fn stamp(&mut self) {
        let seen = geography::ClusterSeen {
            regions: self.world.seen.regions.clone(),
            nodes: self.world.seen.nodes.clone(),
            ..geography::ClusterSeen::default()
        };
        for write in geography::plan(&seen, self.world.now) {
            if let geography::Write::Stamp { node, region } = write {
                self.send(&Request {
                    method: "PATCH",
                    path: format!("/api/v1/nodes/{node}"),
                    body: json!({ "metadata": { "labels": { labels::NODE_REGION: region } } }),
                });
            }
        }
    }

    /// Runs one reconciliation and lets the instances react.
    fn pass(&mut self) {
        let plan = self.world.plan();
        for step in &plan.steps {
            self.world.execute(step);
        }
        self.world.say(&plan);
        self.world.run_pods();
    }

    /// Returns the UID of each instance's pod.
    fn uids(&self) -> BTreeMap<String, Option<String>> {
        let pods = self.world.seen.pods.iter();
        pods.map(|p| (p.name_any(), p.uid())).collect()
    }

    /// Runs a drift case and describes the first mismatch. The store is reconciled before the
    /// verified region labels are updated, which is the harder order.
    fn play(mut self, drift: &Drift) -> Result<(), String> {
        let status = serde_json::to_value(&self.world.seen.store.status).unwrap();
        let task = drift.within(PREFIX, &status);
        let Task {
            requests,
            outside,
            may_stop,
            after_grace,
            words,
            unknown,
        } = task.map_err(|e| format!("{e:#}"))?;
        let before = self.uids();
        for request in &requests {
            self.send(request);
        }
        self.pass();
        let (status, _, said) = self.world.condition(conditions::RESIDENT);
        let wanted = match (&words, &unknown) {
            (Some(words), _) => ("False", words.as_str()),
            (None, Some(words)) => ("Unknown", words.as_str()),
            (None, None) => ("True", ""),
        };
        if status != wanted.0 || !said.contains(wanted.1) {
            return Err(format!("{wanted:?} was expected, but the condition is {status}: {said}"));
        }
        for _ in 0..PASSES {
            self.stamp();
            self.world.now += PACE;
            self.pass();
        }
        if let Some(wanted) = &after_grace {
            if self.uids() != before {
                return Err(format!("stopped at once: {:?}", self.world.told));
            }
            self.world.now += self.world.seen.forbearance.grace;
            for _ in 0..PASSES {
                self.world.now += PACE;
                self.pass();
            }
            let after = self.uids();
            let gone = before.iter().filter(|(n, uid)| after.get(*n) != Some(*uid));
            let gone: BTreeSet<String> = gone.map(|(n, _)| n.clone()).collect();
            return if gone == *wanted {
                Ok(())
            } else {
                Err(format!(
                    "after the grace period {gone:?} are stopped, not {wanted:?}"
                ))
            };
        }
        let after = self.uids();
        for (name, uid) in &before {
            let stopped = after.get(name) != Some(uid);
            if outside.contains(name) && !stopped {
                return Err(format!("{name} isn't stopped"));
            }
            if !outside.contains(name) && !may_stop.contains(name) && stopped {
                return Err(format!("{name} is stopped: {:?}", self.world.told));
            }
        }
        let (status, _, said) = self.world.condition(conditions::RESIDENT);
        // If no instance has to be stopped, the primary has switched over and is compliant as a
        // standby.
        let rests = match (&words, &unknown) {
            (Some(_), _) => !outside.is_empty() || status == "True",
            (None, _) => status == wanted.0 && said.contains(wanted.1),
        };
        if rests {
            Ok(())
        } else {
            Err(format!("unexpected final condition: {status}: {said}"))
        }
    }
}

#[test]
fn what_drifts_outside_is_stopped_and_nothing_else_is() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join("corpus/drift");
    let drifts = drifts::read(&folder).unwrap();
    assert!(drifts.len() > 110, "only {}", drifts.len());
    let scene = Scene::of_drifts();
    let mut wrong = Vec::new();
    for drift in &drifts {
        if let Err(how) = scene.clone().play(drift) {
            wrong.push(format!("{}: {how}", drift.name));
        }
    }
    assert!(wrong.is_empty(), "{}:\n{}", wrong.len(), wrong.join("\n"));
}

/// Covers stores that were created without passing through admission.
#[test]
fn what_admission_refuses_is_refused_in_the_same_words() {
    let mut scene = Scene::new("");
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
        scene.send(&Request::make(node).unwrap());
    }
    let objects = file("corpus/residency/_world.yaml");
    for object in drifts::scene(&objects, "").unwrap() {
        scene.send(&Request::make(object).unwrap());
    }
    scene.stamp();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join("corpus/residency");
    let mut trials = requests::read(&folder).unwrap();
    trials.retain(|t| t.name.starts_with("a store is placed") && t.method == "POST");
    let (mut refused, mut lawful, mut wrong) = (0, 0, Vec::new());
    for trial in trials {
        let mut scene = scene.clone();
        scene.store = format!("{}/case", trial.path);
        scene.send(&Request::make(trial.body).unwrap());
        let plan = scene.world.plan();
        scene.world.say(&plan);
        let said = scene.world.condition(conditions::STALLED);
        let right = if let Some(words) = &trial.refused {
            refused += 1;
            said.0 == "True" && said.2.contains(words) && plan.steps.is_empty()
        } else {
            lawful += 1;
            // A store whose policy does not exist waits for it.
            said.0 != "True" || said.1 == reasons::POLICY_NOT_FOUND
        };
        if !right {
            wrong.push(format!("{}: {said:?}, {:?}", trial.name, plan.steps));
        }
    }
    assert!(refused > 40 && lawful > 20, "{refused} and {lawful}");
    assert!(wrong.is_empty(), "{}:\n{}", wrong.len(), wrong.join("\n"));
}
