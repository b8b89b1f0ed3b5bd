//! An in-memory cluster for planner tests. It applies a plan's steps and simulates the API server,
//! the scheduler, the kubelets, the store and the ledger.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use kube::ResourceExt;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::super::build::{DESK, GATEWAY};
use super::super::child_kinds::ChildKind;
use super::super::observe::{Binding, Observed, Signers};
use super::super::plan::{Plan, plan};
use super::super::step::{Asker, Object, Step};
use super::super::tally::{Tally, TallyReading};
use super::super::{keys, report};
use crate::common::certificates::{Authorities, CertificateFacts, KnownAuthority};
use crate::common::selectors;
use crate::common::settings::Settings;
use domicile_api::names::rights as names;
use domicile_api::region::{NodeWitnesses, RegionSpec};
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow, labels};
use domicile_rules::residency::NodeFacts;
use domicile_rules::residency::violations::reaching;

fn settings() -> Settings {
    Settings {
        image: "domicile:test".into(),
        ..Settings::default()
    }
}

/// Returns the initial simulated time.
pub(super) fn begin() -> Timestamp {
    "2026-12-04T12:00:00Z".parse().unwrap()
}

pub(super) fn node(name: &str, region: &str) -> NodeFacts {
    let labels = [
        (labels::NODE_TOPOLOGY_REGION, region),
        (labels::NODE_REGION, region),
    ];
    NodeFacts {
        name: name.into(),
        labels: labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
        provider_id: None,
        usable: true,
    }
}

fn region(name: &str) -> Arc<Region> {
    let nodes = NodeWitnesses {
        labels: [(labels::NODE_TOPOLOGY_REGION.to_owned(), name.to_owned())].into(),
        provider_id_prefix: None,
        ..NodeWitnesses::default()
    };
    let spec = RegionSpec {
        buckets: None,
        jurisdictions: vec![],
        nodes,
    };
    Arc::new(Region::new(name, spec))
}

pub(super) fn policy(gateway: &[&str], worker: &[&str]) -> Arc<ResidencyPolicy> {
    let spec = json!({
        "basis": "Policy", "citation": "Records policy 12",
        "permits": [{ "data": "Gateway", "regions": gateway }, { "data": "Worker", "regions": worker }],
    });
    Arc::new(ResidencyPolicy::new(
        "records",
        serde_json::from_value(spec).unwrap(),
    ))
}

pub(super) fn store(name: &str, regions: &[&str]) -> PrivacyDataStore {
    let placement: Vec<Value> = regions
        .iter()
        .map(|r| json!({ "region": r, "instances": 1 }))
        .collect();
    let instances: Vec<Value> = regions
        .iter()
        .zip(1..)
        .map(|(r, n)| json!({ "name": format!("{name}-{n}"), "region": r, "trusts": ["ca-1"], "mayBePrimary": true }))
        .collect();
    serde_json::from_value(json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
        "metadata": { "name": name, "namespace": "ns", "uid": format!("{name}-uid") },
        "spec": {
            "residencyPolicyRef": { "name": "records" }, "placement": placement, "storage": { "size": "1Gi" },
        },
        "status": { "instances": instances },
    }))
    .unwrap()
}

pub(super) fn spec(pools: &[(&str, i32)]) -> Value {
    let pools: Vec<Value> = pools
        .iter()
        .map(|(r, n)| json!({ "region": r, "min": n, "max": 9 }))
        .collect();
    json!({
        "ledgerRef": { "name": "main" }, "residencyPolicyRef": { "name": "records" },
        "regimes": ["eu-gdpr"], "identifiers": ["id"],
        "targets": [
            { "name": "accounts", "type": "PostgreSQL", "postgresql": {
                "storeRef": { "name": "main" },
                "erase": [
                    { "table": "customer", "where": { "id": "id" } },
                    { "table": "orders", "where": { "customer": "id" }, "clearColumns": ["name"] },
                ],
            } },
            { "name": "sessions", "type": "Redis", "region": "us-west", "settleSeconds": 30, "redis": {
                "urlFrom": { "secretKeyRef": { "name": "sessions", "key": "address" } }, "keys": ["session:{id}:*"],
            } },
        ],
        "workers": { "pools": pools },
    })
}

pub(super) fn signers() -> Signers {
    let active = KnownAuthority {
        id: "ca-1".into(),
        not_after: Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24 * 3650),
    };
    Signers {
        known: Authorities {
            active,
            next: None,
            old: vec![],
            switch_after: None,
            bundle: "b-1".into(),
        },
        bundle: "PEM 1".into(),
    }
}

#[derive(Clone, Debug)]
pub(super) struct World {
    pub(super) seen: Observed,
    uids: u32,
    pub(super) now: Timestamp,
    pub(super) told: Vec<String>,
    /// The summary that a read of the ledger returns.
    pub(super) ledger: Tally,
    pub(super) answers: bool,
}

impl World {
    pub(super) fn new(pools: &[(&str, i32)]) -> Self {
        let mut workflow =
            RightsWorkflow::new("consumers", serde_json::from_value(spec(pools)).unwrap());
        workflow.metadata.namespace = Some("ns".into());
        workflow.metadata.uid = Some("uid".into());
        workflow.metadata.generation = Some(1);
        let stores = [store("main", &["us-west", "us-east"])];
        Self {
            seen: Observed {
                workflow: Arc::new(workflow),
                namespace_labels: BTreeMap::new(),
                namespace_ending: false,
                policy: Some(policy(&["us-west", "us-east"], &["us-west", "us-east"])),
                ceiling: None,
                regions: ["eu-central", "us-east", "us-west"].map(region).into(),
                nodes: vec![
                    node("c1", "eu-central"),
                    node("e1", "us-east"),
                    node("w1", "us-west"),
                ],
                stores: stores.map(|s| (s.name_any(), Arc::new(s))).into(),
                authorities: [("main".to_owned(), signers())].into(),
                pods: vec![],
                children: BTreeMap::new(),
                keys: None,
                keys_unlabelled: false,
                certificates: BTreeMap::new(),
                secrets: BTreeMap::new(),
                binding: None,
                desk_binding: None,
                cookie_keys: None,
                named_secrets: [("sessions".to_owned(), Some(["address".to_owned()].into()))]
                    .into(),
                reading: TallyReading::Never,
                workers: None,
            },
            uids: 0,
            now: begin(),
            told: vec![],
            ledger: Tally {
                empty: true,
                ..Tally::default()
            },
            answers: true,
        }
    }

    pub(super) fn plan(&self) -> Plan {
        plan(&self.seen, &settings(), self.now)
    }

    fn uid(&mut self) -> String {
        self.uids += 1;
        format!("uid-{}", self.uids)
    }

    pub(super) fn workflow(&mut self, change: impl FnOnce(&mut RightsWorkflow)) {
        let mut workflow = (*self.seen.workflow).clone();
        change(&mut workflow);
        if workflow.spec != self.seen.workflow.spec {
            // The API server increments the generation on every spec change.
            workflow.metadata.generation = workflow.metadata.generation.map(|g| g + 1);
        }
        self.seen.workflow = Arc::new(workflow);
    }

    fn store(&mut self, name: &str, change: impl FnOnce(&mut PrivacyDataStore)) {
        let mut store = (*self.seen.stores[name]).clone();
        change(&mut store);
        self.seen.stores.insert(name.to_owned(), Arc::new(store));
    }

    pub(super) fn execute(&mut self, step: &Step) {
        let uid = self.uid();
        let name = self.seen.workflow.name_any();
        let keys_secret = names::keys(&name);
        match step.clone() {
            Step::AddFinalizer => {
                self.workflow(|w| w.finalizers_mut().push(labels::RIGHTS_FINALIZER.into()));
            }
            Step::RemoveFinalizer => self.workflow(|w| w.finalizers_mut().clear()),
            Step::GrantAccess { store, access, .. } => self.store(&store, |s| {
                let rights = &mut s.status.as_mut().unwrap().rights;
                rights.retain(|r| r.workflow != access.workflow);
                rights.push(*access);
            }),
            Step::WithdrawAccess { store, .. } => self.store(&store, |s| {
                let rights = &mut s.status.as_mut().unwrap().rights;
                rights.retain(|r| r.workflow != name);
            }),
            Step::CreateKeys { epochs, accepted } => {
                assert!(self.seen.keys.is_none(), "existing keys must not be replaced");
                match &accepted {
                    None => assert!(self.ledger.empty, "requests were encrypted with other keys"),
                    Some(_) => assert!(!self.has_gateways(), "running gateways encrypt with the old keys"),
                }
                self.seen.keys = Some(keys::KeysSeen {
                    hash: true,
                    epochs,
                    damaged: BTreeSet::new(),
                    lost_at: accepted.as_ref().and_then(|a| a.lost_at),
                    lost_days: BTreeMap::new(),
                    accepted: accepted.map(|a| a.word),
                    version: uid.clone(),
                });
                self.seen.secrets.insert(keys_secret, uid);
            }
            Step::MendKeys {
                damaged,
                epochs,
                accepted,
                version,
            } => {
                assert!(!self.has_gateways(), "running gateways encrypt with the old keys");
                let keys = self.seen.keys.as_mut().unwrap();
                assert_eq!(keys.version, version);
                keys.damaged.retain(|name| !damaged.contains(name));
                keys.hash = true;
                keys.epochs.extend(epochs);
                keys.lost_at = accepted.lost_at;
                keys.lost_days = accepted.lost_days;
                keys.accepted = Some(accepted.word);
                keys.version = uid;
            }
            Step::RemoveAnnotation { name, value } => self.workflow(|w| {
                assert_eq!(w.annotations_mut().remove(name), Some(value));
            }),
            Step::AddEpochs { epochs, version } => {
                let keys = self.seen.keys.as_mut().unwrap();
                assert_eq!(keys.version, version);
                assert!(epochs.is_disjoint(&keys.epochs), "existing keys must not be overwritten");
                keys.epochs.extend(epochs);
                keys.version = uid;
            }
            Step::DestroyEpochs { epochs, version } => {
                let keys = self.seen.keys.as_mut().unwrap();
                assert_eq!(keys.version, version);
                assert!(
                    epochs.is_disjoint(&self.ledger.epochs),
                    "an open request needs the key"
                );
                keys.epochs.retain(|day| !epochs.contains(day));
                keys.version = uid;
            }
            Step::RenewCookieKeys { epochs } => {
                let secret = names::desk_cookie_keys("consumers");
                self.seen.cookie_keys = Some(keys::KeysSeen {
                    hash: true,
                    epochs,
                    ..keys::KeysSeen::default()
                });
                self.seen.secrets.insert(secret, uid);
            }
            Step::IssueCertificate(wanted) => {
                let signers = &self.seen.authorities[&wanted.store].known;
                let facts = CertificateFacts {
                    not_before: self.now,
                    not_after: self.now + SignedDuration::from_hours(24 * 90),
                    bundle: signers.bundle.clone(),
                    signer: Some(signers.active.id.clone()),
                    names: wanted.names.clone(),
                };
                self.seen.certificates.insert(wanted.secret.clone(), facts);
                self.seen.secrets.insert(wanted.secret, uid);
            }
            Step::Entrust(wanted) => {
                let bundle = self.seen.authorities[&wanted.store].known.bundle.clone();
                self.seen
                    .certificates
                    .get_mut(&wanted.secret)
                    .unwrap()
                    .bundle = bundle;
            }
            Step::Create(kind, mut value) => {
                value["metadata"]["uid"] = json!(uid);
                let object: kube::api::DynamicObject = serde_json::from_value(*value).unwrap();
                if kind == ChildKind::Deployment {
                    self.mounted(&object);
                }
                let key = (kind, object.name_any());
                assert!(!self.seen.children.contains_key(&key));
                self.seen.children.insert(key, object);
            }
            Step::Update(kind, object) => {
                let found = self
                    .seen
                    .children
                    .get_mut(&(kind, object.name_any()))
                    .unwrap();
                let replicas = found.data["spec"]["replicas"].clone();
                *found = *object;
                if kind == ChildKind::Deployment && found.data["spec"]["replicas"].is_null() {
                    // A merge keeps the existing replica count.
                    found.data["spec"]["replicas"] = replicas;
                }
            }
            Step::Fence { name, uid } => {
                assert!(!uid.is_empty(), "fencing needs a UID precondition");
                self.seen.pods.retain(|p| p.name_any() != name);
            }
            Step::Delete { object, name, uid } => {
                assert!(!uid.is_empty(), "a delete needs a UID precondition");
                match object {
                    Object::Secret => {
                        assert_ne!(name, keys_secret, "keys are never deleted");
                        if name == names::desk_cookie_keys("consumers") {
                            self.seen.cookie_keys = None;
                        }
                        self.seen.secrets.remove(&name);
                        self.seen.certificates.remove(&name);
                    }
                    Object::Child(kind) => {
                        self.seen.children.remove(&(kind, name));
                    }
                }
            }
            Step::Bind(asker) => {
                *self.binding(asker) = Some(Binding {
                    uid,
                    right: true,
                    ours: true,
                });
            }
            Step::Unbind { asker, .. } => *self.binding(asker) = None,
            Step::Tell { note, .. } => self.told.push(note),
        }
    }

    fn binding(&mut self, asker: Asker) -> &mut Option<Binding> {
        match asker {
            Asker::Gateway => &mut self.seen.binding,
            Asker::Desk => &mut self.seen.desk_binding,
        }
    }

    /// Asserts that the objects that a Deployment's pods depend on already exist.
    fn mounted(&self, deployment: &kube::api::DynamicObject) {
        let pod = &deployment.data["spec"]["template"]["spec"];
        for volume in pod["volumes"].as_array().unwrap() {
            if let Some(secret) = volume["secret"]["secretName"].as_str()
                && volume["secret"]["optional"] != true
            {
                assert!(
                    self.seen.secrets.contains_key(secret),
                    "{secret} before pods"
                );
            }
            if let Some(config) = volume["configMap"]["name"].as_str()
                && volume["configMap"]["optional"] != true
            {
                let key = (ChildKind::ConfigMap, config.to_owned());
                assert!(
                    self.seen.children.contains_key(&key),
                    "{config} before pods"
                );
            }
        }
        let account = pod["serviceAccountName"].as_str().unwrap().to_owned();
        let key = (ChildKind::ServiceAccount, account);
        assert!(self.seen.children.contains_key(&key), "account before pods");
    }

    /// Simulates the Deployment controller, the scheduler and a ledger poll. Pods are scheduled on
    /// a node that matches their affinity, and the ledger responds once its store has the
    /// workflow's access request.
    pub(super) fn run(&mut self) {
        let deployments: Vec<_> = self
            .seen
            .children
            .iter()
            .filter(|((kind, _), _)| *kind == ChildKind::Deployment)
            .map(|((_, name), d)| (name.clone(), d.data.clone()))
            .collect();
        let mut wanted: BTreeMap<String, Pod> = BTreeMap::new();
        for (name, data) in deployments {
            for n in 0..data["spec"]["replicas"].as_i64().unwrap() {
                let mut pod: Pod = serde_json::from_value(json!({
                    "metadata": data["spec"]["template"]["metadata"], "spec": data["spec"]["template"]["spec"],
                }))
                .unwrap();
                let name = format!("{name}-{n}");
                pod.metadata.name = Some(name.clone());
                wanted.insert(name, pod);
            }
        }
        self.seen
            .pods
            .retain(|p| wanted.contains_key(&p.name_any()));
        for (name, mut pod) in wanted {
            if self.seen.pods.iter().any(|p| p.name_any() == name) {
                continue;
            }
            pod.metadata.uid = Some(self.uid());
            if let Some(node) = self.seen.nodes.iter().find(|n| fits(&pod, n)) {
                pod.spec.as_mut().unwrap().node_name = Some(node.name.clone());
                pod.status = Some(PodStatus {
                    conditions: Some(vec![PodCondition {
                        type_: "Ready".into(),
                        status: "True".into(),
                        ..PodCondition::default()
                    }]),
                    ..PodStatus::default()
                });
            }
            self.seen.pods.push(pod);
        }
        let prepared = self.seen.stores.get("main").is_some_and(|s| {
            let rights = s.status.as_ref().map(|s| s.rights.clone());
            rights.unwrap_or_default().iter().any(|r| r.ledger)
        });
        let last = self.seen.reading.tally().cloned();
        self.ledger.at = self.now;
        self.seen.reading = if self.answers && prepared {
            TallyReading::Known(self.ledger.clone())
        } else if last.is_some() {
            TallyReading::Failed { why: "away", last }
        } else {
            TallyReading::Never
        };
    }

    pub(super) fn say(&mut self, plan: &Plan) {
        let new = report::status(&self.seen.workflow, &plan.draft, self.now);
        self.workflow(|w| w.status = Some(new));
    }

    /// Reconciles until the plan is empty.
    pub(super) fn settle(&mut self) {
        for _ in 0..50 {
            let plan = self.plan();
            for step in &plan.steps {
                self.execute(step);
            }
            self.run();
            self.say(&plan);
            if plan.steps.is_empty() && self.plan().steps.is_empty() {
                let last = self.plan();
                self.say(&last);
                return;
            }
        }
        panic!("did not converge: {:?}", self.steps());
    }

    pub(super) fn steps(&self) -> Vec<String> {
        self.plan().steps.iter().map(ToString::to_string).collect()
    }

    pub(super) fn condition(&self, kind: &str) -> (String, String, String) {
        let status = self.seen.workflow.status.clone().unwrap();
        let all = status.conditions.into_iter();
        let c = all.into_iter().find(|c| c.type_ == kind).unwrap();
        (c.status, c.reason, c.message)
    }

    /// Returns a sorted description of all objects, without UIDs and timestamps.
    pub(super) fn digest(&self) -> Vec<String> {
        let seen = &self.seen;
        let mut all: Vec<String> = seen.children.keys().map(|k| format!("{k:?}")).collect();
        all.extend(seen.secrets.keys().map(|s| format!("secret {s}")));
        all.extend(seen.pods.iter().map(|p| format!("pod {}", p.name_any())));
        let stores = seen.stores.values().filter_map(|s| s.status.as_ref());
        all.extend(stores.map(|s| format!("{:?}", s.rights)));
        all.extend(seen.keys.iter().map(|k| format!("{:?}", k.epochs)));
        let bindings = [&seen.binding, &seen.desk_binding].into_iter().flatten();
        all.extend(bindings.map(|b| format!("bound {}", b.right)));
        all.sort();
        all
    }

    pub(super) fn pods(&self) -> Vec<(String, Option<String>)> {
        let place = |p: &Pod| {
            (
                p.name_any(),
                p.spec.as_ref().and_then(|s| s.node_name.clone()),
            )
        };
        self.seen.pods.iter().map(place).collect()
    }

    pub(super) fn deleted(&mut self) {
        let now = k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(self.now);
        self.workflow(|w| w.metadata.deletion_timestamp = Some(now));
    }

    /// Returns whether any gateway or desk pod exists.
    pub(super) fn has_gateways(&self) -> bool {
        let component = |p: &Pod| p.labels().get(labels::COMPONENT).cloned();
        self.seen
            .pods
            .iter()
            .any(|p| matches!(component(p).as_deref(), Some(GATEWAY | DESK)))
    }
}

/// Returns whether a node satisfies the pod's required node affinity.
fn fits(pod: &Pod, node: &NodeFacts) -> bool {
    let found = reaching(&selectors::required_by(pod), std::slice::from_ref(node));
    !found.unwrap().is_empty()
}
