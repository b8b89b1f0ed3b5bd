//! An in-memory cluster for planner tests. It applies a plan's steps and simulates the API server,
//! the scheduler, the kubelets, the store and the ledger.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use kube::ResourceExt;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::super::child_kinds::ChildKind;
use super::super::ledger_summary::{LedgerState, LedgerSummary};
use super::super::observe::{ObservedBinding, ObservedState, StoreCa};
use super::super::plan::{Plan, plan};
use super::super::step::{Frontend, ObjectKind, Step};
use super::super::{keys, report};
use crate::common::certificates::{CaInfo, CaSet, CertificateInfo};
use crate::common::metadata::{DESK, GATEWAY};
use crate::common::selectors;
use crate::common::settings::Settings;
use domicile_api::names::rights as names;
use domicile_api::region::{NodeCriteria, RegionSpec};
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow, labels};
use domicile_rules::residency::NodeFacts;
use domicile_rules::residency::violations::matching_nodes;

fn settings() -> Settings {
    Settings {
        image: "domicile:test".into(),
        ..Settings::default()
    }
}

/// Returns the initial simulated time.
pub(super) fn start_time() -> Timestamp {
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
    let nodes = NodeCriteria {
        labels: [(labels::NODE_TOPOLOGY_REGION.to_owned(), name.to_owned())].into(),
        provider_id_prefix: None,
        ..NodeCriteria::default()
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

pub(super) fn store_ca() -> StoreCa {
    let active = CaInfo {
        id: "ca-1".into(),
        not_after: Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24 * 3650),
    };
    StoreCa {
        info: CaSet {
            active,
            next: None,
            old: vec![],
            switch_after: None,
            bundle_fingerprint: "b-1".into(),
        },
        bundle: "PEM 1".into(),
    }
}

#[derive(Clone, Debug)]
pub(super) struct FakeCluster {
    pub(super) observed: ObservedState,
    pub(super) settings: Settings,
    uid_counter: u32,
    pub(super) now: Timestamp,
    pub(super) events: Vec<String>,
    /// The summary that a read of the ledger returns.
    pub(super) ledger: LedgerSummary,
    pub(super) ledger_reachable: bool,
    /// Whether workers check the rules in the ConfigMap before each read of the ledger.
    pub(super) checks_rules: bool,
    pub(super) rules_files: crate::workflow::effective_rules::FileContents,
}

impl FakeCluster {
    pub(super) fn new(pools: &[(&str, i32)]) -> Self {
        let mut workflow =
            RightsWorkflow::new("consumers", serde_json::from_value(spec(pools)).unwrap());
        workflow.metadata.namespace = Some("ns".into());
        workflow.metadata.uid = Some("uid".into());
        workflow.metadata.generation = Some(1);
        let stores = [store("main", &["us-west", "us-east"])];
        Self {
            observed: ObservedState {
                policy: Some(policy(&["us-west", "us-east"], &["us-west", "us-east"])),
                regions: ["eu-central", "us-east", "us-west"].map(region).into(),
                nodes: vec![
                    node("c1", "eu-central"),
                    node("e1", "us-east"),
                    node("w1", "us-west"),
                ]
                .into(),
                stores: stores.map(|s| (s.name_any(), Arc::new(s))).into(),
                store_cas: [("main".to_owned(), store_ca())].into(),
                referenced_secrets: [("sessions".to_owned(), Some(["address".to_owned()].into()))]
                    .into(),
                ..ObservedState::new(Arc::new(workflow))
            },
            settings: settings(),
            uid_counter: 0,
            now: start_time(),
            events: vec![],
            ledger: LedgerSummary {
                empty: true,
                ..LedgerSummary::default()
            },
            ledger_reachable: true,
            checks_rules: true,
            rules_files: Default::default(),
        }
    }

    pub(super) fn plan(&self) -> Plan {
        let mut observed = self.observed.clone();
        observed.load_rules_files(&self.rules_files);
        plan(&observed, &self.settings, self.now)
    }

    fn next_uid(&mut self) -> String {
        self.uid_counter += 1;
        format!("uid-{}", self.uid_counter)
    }

    pub(super) fn update_workflow(&mut self, change: impl FnOnce(&mut RightsWorkflow)) {
        let mut workflow = (*self.observed.workflow).clone();
        change(&mut workflow);
        if workflow.spec != self.observed.workflow.spec {
            // The API server increments the generation on every spec change.
            workflow.metadata.generation = workflow.metadata.generation.map(|g| g + 1);
        }
        self.observed.workflow = Arc::new(workflow);
    }

    pub(super) fn update_store(&mut self, name: &str, change: impl FnOnce(&mut PrivacyDataStore)) {
        let mut store = (*self.observed.stores[name]).clone();
        change(&mut store);
        self.observed
            .stores
            .insert(name.to_owned(), Arc::new(store));
    }

    pub(super) fn apply_step(&mut self, step: &Step) {
        let uid = self.next_uid();
        let name = self.observed.workflow.name_any();
        let keys_secret = names::keys(&name);
        match step.clone() {
            Step::AddFinalizer => {
                self.update_workflow(|w| w.finalizers_mut().push(labels::RIGHTS_FINALIZER.into()));
            }
            Step::RemoveFinalizer => self.update_workflow(|w| w.finalizers_mut().clear()),
            Step::Ownership(_) => unreachable!("the cluster has no garbage collector"),
            Step::GrantAccess { store, access, .. } => self.update_store(&store, |s| {
                let rights = &mut s.status.as_mut().unwrap().rights;
                rights.retain(|r| r.workflow != access.workflow);
                rights.push(*access);
            }),
            Step::WithdrawAccess { store, .. } => self.update_store(&store, |s| {
                let rights = &mut s.status.as_mut().unwrap().rights;
                rights.retain(|r| r.workflow != name);
            }),
            Step::CreateKeys { epochs, accepted } => {
                assert!(
                    self.observed.keys.is_none(),
                    "existing keys must not be replaced"
                );
                match &accepted {
                    None => assert!(self.ledger.empty, "requests were encrypted with other keys"),
                    Some(_) => assert!(
                        !self.has_frontends(),
                        "running gateways encrypt with the old keys"
                    ),
                }
                self.observed.keys = Some(keys::KeyInventory {
                    has_hash_key: true,
                    epochs,
                    lost_epochs: BTreeSet::new(),
                    damaged: BTreeSet::new(),
                    lost_at: accepted.as_ref().and_then(|a| a.lost_at),
                    lost_days: BTreeMap::new(),
                    accepted_code: accepted.map(|a| a.confirmation_code),
                    ledger: None,
                    version: uid.clone(),
                });
                self.observed.secrets.insert(keys_secret, uid);
            }
            Step::ReplaceLostKeys {
                damaged,
                epochs,
                accepted,
                version,
            } => {
                assert!(
                    !self.has_frontends(),
                    "running gateways encrypt with the old keys"
                );
                let keys = self.observed.keys.as_mut().unwrap();
                assert_eq!(keys.version, version);
                keys.damaged.retain(|name| !damaged.contains(name));
                keys.has_hash_key = true;
                keys.epochs.extend(epochs);
                keys.lost_at = accepted.lost_at;
                keys.lost_days = accepted.lost_days;
                keys.accepted_code = Some(accepted.confirmation_code);
                keys.version = uid;
            }
            Step::RemoveAnnotation { name, value } => self.update_workflow(|w| {
                assert_eq!(w.annotations_mut().remove(name), Some(value));
            }),
            Step::AddDailyKeys { epochs, version } => {
                let keys = self.observed.keys.as_mut().unwrap();
                assert_eq!(keys.version, version);
                assert!(
                    epochs.is_disjoint(&keys.epochs),
                    "existing keys must not be overwritten"
                );
                keys.epochs.extend(epochs);
                keys.version = uid;
            }
            Step::DestroyDailyKeys { epochs, version } => {
                let keys = self.observed.keys.as_mut().unwrap();
                assert_eq!(keys.version, version);
                assert!(
                    epochs.is_disjoint(&self.ledger.epochs),
                    "an open request needs the key"
                );
                keys.epochs.retain(|day| !epochs.contains(day));
                keys.version = uid;
            }
            Step::RecordLedger(record) => {
                self.observed.keys.as_mut().unwrap().ledger = Some(record);
            }
            Step::WriteProxySecret => {
                self.observed.proxy_secret = self.settings.network_env.proxy_secret.fingerprint();
            }
            Step::RenewCookieKeys { epochs } => {
                let secret = names::desk_cookie_keys("consumers");
                self.observed.cookie_keys = Some(keys::KeyInventory {
                    has_hash_key: true,
                    epochs,
                    ..keys::KeyInventory::default()
                });
                self.observed.secrets.insert(secret, uid);
            }
            Step::IssueCertificate(desired) => {
                let ca = &self.observed.store_cas[&desired.store].info;
                let facts = CertificateInfo {
                    not_before: self.now,
                    not_after: self.now + SignedDuration::from_hours(24 * 90),
                    bundle_fingerprint: ca.bundle_fingerprint.clone(),
                    signer: Some(ca.active.id.clone()),
                    dns_names: desired.dns_names.clone(),
                };
                self.observed
                    .certificates
                    .insert(desired.secret.clone(), facts);
                self.observed.secrets.insert(desired.secret, uid);
            }
            Step::UpdateCaBundle(desired) => {
                let bundle = self.observed.store_cas[&desired.store]
                    .info
                    .bundle_fingerprint
                    .clone();
                self.observed
                    .certificates
                    .get_mut(&desired.secret)
                    .unwrap()
                    .bundle_fingerprint = bundle;
            }
            Step::Create(kind, mut value) => {
                value["metadata"]["uid"] = json!(uid);
                let object: kube::api::DynamicObject = serde_json::from_value(*value).unwrap();
                if kind == ChildKind::Deployment {
                    self.assert_dependencies_exist(&object);
                }
                let key = (kind, object.name_any());
                assert!(!self.observed.children.contains_key(&key));
                self.observed.children.insert(key, object);
            }
            Step::Update(kind, object) => {
                let existing = self
                    .observed
                    .children
                    .get_mut(&(kind, object.name_any()))
                    .unwrap();
                let replicas = existing.data["spec"]["replicas"].clone();
                *existing = *object;
                if kind == ChildKind::Deployment && existing.data["spec"]["replicas"].is_null() {
                    // A merge keeps the existing replica count.
                    existing.data["spec"]["replicas"] = replicas;
                }
            }
            Step::Fence { name, uid } => {
                assert!(!uid.is_empty(), "fencing needs a UID precondition");
                self.observed.pods.retain(|p| p.name_any() != name);
            }
            Step::ReplaceWorker { name, uid } => {
                assert!(!uid.is_empty(), "a replacement needs a UID precondition");
                self.observed.pods.retain(|p| p.name_any() != name);
            }
            Step::Delete { object, name, uid } => {
                assert!(!uid.is_empty(), "a delete needs a UID precondition");
                match object {
                    ObjectKind::Secret => {
                        assert_ne!(name, keys_secret, "keys are never deleted");
                        if name == names::desk_cookie_keys("consumers") {
                            self.observed.cookie_keys = None;
                        }
                        self.observed.secrets.remove(&name);
                        self.observed.certificates.remove(&name);
                    }
                    ObjectKind::Child(kind) => {
                        self.observed.children.remove(&(kind, name));
                    }
                }
            }
            Step::CreateBinding(component) => {
                *self.binding_mut(component) = Some(ObservedBinding {
                    uid,
                    up_to_date: true,
                    owned: true,
                });
            }
            Step::DeleteBinding { component, .. } => *self.binding_mut(component) = None,
            Step::Declare { .. } | Step::Withdraw { .. } => panic!("one cluster must not {step}"),
            Step::EmitEvent { note, .. } => self.events.push(note),
        }
    }

    fn binding_mut(&mut self, component: Frontend) -> &mut Option<ObservedBinding> {
        match component {
            Frontend::Gateway => &mut self.observed.gateway_binding,
            Frontend::Desk => &mut self.observed.desk_binding,
        }
    }

    /// Asserts that the objects that a Deployment's pods depend on already exist.
    fn assert_dependencies_exist(&self, deployment: &kube::api::DynamicObject) {
        let pod = &deployment.data["spec"]["template"]["spec"];
        for volume in pod["volumes"].as_array().unwrap() {
            if let Some(secret) = volume["secret"]["secretName"].as_str()
                && volume["secret"]["optional"] != true
            {
                assert!(
                    self.observed.secrets.contains_key(secret),
                    "{secret} before pods"
                );
            }
            if let Some(config) = volume["configMap"]["name"].as_str()
                && volume["configMap"]["optional"] != true
            {
                let key = (ChildKind::ConfigMap, config.to_owned());
                assert!(
                    self.observed.children.contains_key(&key),
                    "{config} before pods"
                );
            }
        }
        let account = pod["serviceAccountName"].as_str().unwrap().to_owned();
        let key = (ChildKind::ServiceAccount, account);
        assert!(
            self.observed.children.contains_key(&key),
            "account before pods"
        );
    }

    /// Simulates the Deployment controller, the scheduler and a ledger poll. Pods are scheduled on
    /// a node that matches their affinity, and the ledger responds once its store has the
    /// workflow's access request.
    pub(super) fn tick(&mut self) {
        let deployments: Vec<_> = self
            .observed
            .children
            .iter()
            .filter(|((kind, _), _)| *kind == ChildKind::Deployment)
            .map(|((_, name), d)| (name.clone(), d.data.clone()))
            .collect();
        let mut desired: BTreeMap<String, Pod> = BTreeMap::new();
        for (name, data) in deployments {
            for n in 0..data["spec"]["replicas"].as_i64().unwrap() {
                let mut pod: Pod = serde_json::from_value(json!({
                    "metadata": data["spec"]["template"]["metadata"], "spec": data["spec"]["template"]["spec"],
                }))
                .unwrap();
                let name = format!("{name}-{n}");
                pod.metadata.name = Some(name.clone());
                desired.insert(name, pod);
            }
        }
        self.observed
            .pods
            .retain(|p| desired.contains_key(&p.name_any()));
        for (name, mut pod) in desired {
            if self.observed.pods.iter().any(|p| p.name_any() == name) {
                continue;
            }
            pod.metadata.uid = Some(self.next_uid());
            if let Some(node) = self
                .observed
                .nodes
                .iter()
                .find(|n| matches_affinity(&pod, n))
            {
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
            self.observed.pods.push(pod);
        }
        let ledger_exists = self.observed.stores.get("main").is_some_and(|s| {
            let rights = s.status.as_ref().map(|s| s.rights.clone());
            rights.unwrap_or_default().iter().any(|r| r.ledger)
        });
        let last = self.observed.ledger.summary().cloned();
        self.ledger.read_at = self.now;
        if let Some(config) = self.observed.running_config().filter(|_| self.checks_rules) {
            let targets = config.targets.iter();
            self.ledger.checked_rules = targets
                .map(|t| (t.name.clone(), t.rules_digest()))
                .collect();
        }
        self.observed.ledger = if self.ledger_reachable && ledger_exists {
            LedgerState::Known(self.ledger.clone())
        } else if last.is_some() {
            LedgerState::Failed {
                cause: "no primary is reachable",
                last,
            }
        } else {
            LedgerState::Unread
        };
    }

    pub(super) fn write_status(&mut self, plan: &Plan) {
        let new = report::build_status(&self.observed.workflow, &plan.draft, self.now);
        self.update_workflow(|w| w.status = Some(new));
    }

    /// Reconciles until the plan is empty.
    pub(super) fn settle(&mut self) {
        for _ in 0..50 {
            let plan = self.plan();
            for step in &plan.steps {
                self.apply_step(step);
            }
            self.tick();
            self.write_status(&plan);
            if plan.steps.is_empty() && self.plan().steps.is_empty() {
                let last = self.plan();
                self.write_status(&last);
                return;
            }
        }
        panic!("did not converge: {:?}", self.planned_steps());
    }

    pub(super) fn planned_steps(&self) -> Vec<String> {
        self.plan().steps.iter().map(ToString::to_string).collect()
    }

    pub(super) fn condition(&self, kind: &str) -> (String, String, String) {
        let status = self.observed.workflow.status.clone().unwrap();
        let conditions = status.conditions.into_iter();
        let c = conditions.into_iter().find(|c| c.type_ == kind).unwrap();
        (c.status, c.reason, c.message)
    }

    /// Returns a sorted description of all objects, without UIDs and timestamps.
    pub(super) fn snapshot(&self) -> Vec<String> {
        let observed = &self.observed;
        let mut lines: Vec<String> = observed.children.keys().map(|k| format!("{k:?}")).collect();
        lines.extend(observed.secrets.keys().map(|s| format!("secret {s}")));
        lines.extend(
            observed
                .pods
                .iter()
                .map(|p| format!("pod {}", p.name_any())),
        );
        let stores = observed.stores.values().filter_map(|s| s.status.as_ref());
        lines.extend(stores.map(|s| format!("{:?}", s.rights)));
        lines.extend(observed.keys.iter().map(|k| format!("{:?}", k.epochs)));
        let bindings = [&observed.gateway_binding, &observed.desk_binding]
            .into_iter()
            .flatten();
        lines.extend(bindings.map(|b| format!("bound {}", b.up_to_date)));
        lines.sort();
        lines
    }

    pub(super) fn pod_placements(&self) -> Vec<(String, Option<String>)> {
        let placement = |p: &Pod| {
            (
                p.name_any(),
                p.spec.as_ref().and_then(|s| s.node_name.clone()),
            )
        };
        self.observed.pods.iter().map(placement).collect()
    }

    pub(super) fn delete_workflow(&mut self) {
        let now = k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(self.now);
        self.update_workflow(|w| w.metadata.deletion_timestamp = Some(now));
    }

    pub(super) fn drain_requests(&mut self) {
        self.update_workflow(|w| {
            w.annotations_mut()
                .insert(labels::DRAIN_REQUESTS.into(), "true".into());
        });
    }

    /// Returns whether any gateway or desk pod exists.
    pub(super) fn has_frontends(&self) -> bool {
        let component = |p: &Pod| p.labels().get(labels::COMPONENT).cloned();
        self.observed
            .pods
            .iter()
            .any(|p| matches!(component(p).as_deref(), Some(GATEWAY | DESK)))
    }
}

/// Returns whether a node satisfies the pod's required node affinity.
fn matches_affinity(pod: &Pod, node: &NodeFacts) -> bool {
    let matching = matching_nodes(
        &selectors::required_node_affinity(pod),
        std::slice::from_ref(node),
    );
    !matching.unwrap().is_empty()
}
