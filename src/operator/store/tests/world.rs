//! Simulates the cluster around one store in memory: the API server, the scheduler, the kubelets
//! and the instances.

mod api_server;
mod instances;

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use serde_json::json;

use super::super::child_kinds::ChildKind;
use super::super::lost_volumes::VolumeInfo;
use super::super::observed_state::ObservedState;
use super::super::plan::{Plan, plan};
use super::super::report;
use crate::common::settings::Settings;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::region::{NodeCriteria, RegionSpec};
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, labels};
use domicile_rules::residency::NodeFacts;
use domicile_rules::residency::violations::Requirement;

pub(super) const NOW: Timestamp = Timestamp::UNIX_EPOCH;

pub(super) fn settings() -> Settings {
    Settings {
        image: "domicile:test".into(),
        ..Settings::default()
    }
}

pub(super) fn node(name: &str, region: &str, zone: &str) -> NodeFacts {
    let labels = [
        (labels::NODE_TOPOLOGY_REGION, region),
        (labels::NODE_ZONE, zone),
        (labels::NODE_REGION, region),
    ];
    NodeFacts {
        name: name.into(),
        labels: labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
        provider_id: None,
        usable: true,
    }
}

pub(super) fn region(name: &str) -> Arc<Region> {
    let labels = [(labels::NODE_TOPOLOGY_REGION.to_owned(), name.to_owned())].into();
    let nodes = NodeCriteria {
        labels,
        provider_id_prefix: None,
        ..NodeCriteria::default()
    };
    Arc::new(Region::new(
        name,
        RegionSpec {
            buckets: None,
            jurisdictions: vec![],
            nodes,
        },
    ))
}

pub(super) fn policy(primary: &[&str], standby: &[&str]) -> Arc<ResidencyPolicy> {
    let spec = json!({
        "basis": "Policy", "citation": "Records policy 12",
        "permits": [{ "data": "Primary", "regions": primary }, { "data": "Standby", "regions": standby }],
    });
    Arc::new(ResidencyPolicy::new(
        "records",
        serde_json::from_value(spec).unwrap(),
    ))
}

pub(super) fn store(placement: &[(&str, i32)]) -> PrivacyDataStore {
    let placement: Vec<_> = placement
        .iter()
        .map(|(r, n)| json!({ "region": r, "instances": n }))
        .collect();
    let spec = json!({
        "residencyPolicyRef": { "name": "records" }, "placement": placement, "storage": { "size": "1Gi" },
        // The default that the API server stored in the stores of released versions.
        "postgres": { "image": "postgres:17" },
    });
    let mut store = PrivacyDataStore::new("consumers", serde_json::from_value(spec).unwrap());
    store.metadata.namespace = Some("ns".into());
    store.metadata.uid = Some("store-uid".into());
    store.metadata.generation = Some(1);
    store
}

/// An in-memory cluster that executes the steps of a plan.
#[derive(Clone, Debug)]
pub(super) struct World {
    pub(super) observed: ObservedState,
    pub(super) settings: Settings,
    uid_counter: u32,
    /// The simulated time.
    pub(super) now: Timestamp,
    /// Whether each volume is pinned to the node that first used it.
    pub(super) local_volumes: bool,
    /// The emitted events, as reason and note.
    pub(super) events: Vec<(String, String)>,
    /// The number of CAs created so far.
    ca_counter: u32,
    /// The instances that have not yet received their updated TLS Secret.
    pub(super) stale_tls: BTreeSet<String>,
}

impl World {
    pub(super) fn new(placement: &[(&str, i32)]) -> Self {
        let nodes = vec![
            node("w1", "us-west", "a"),
            node("w2", "us-west", "b"),
            node("e1", "us-east", "a"),
            node("c1", "eu-central", "a"),
        ];
        let mut state = ObservedState::new(store(placement));
        state.residency.policy = Some(policy(&["us-west"], &["us-west", "us-east"]));
        state.topology.regions = ["eu-central", "us-east", "us-west"].map(region).into();
        *state.topology.nodes = nodes;
        state.secrets.roles.passwords_synced = true;
        Self {
            observed: state,
            settings: settings(),
            uid_counter: 0,
            now: NOW,
            local_volumes: false,
            events: vec![],
            ca_counter: 0,
            stale_tls: BTreeSet::new(),
        }
    }

    pub(super) fn plan(&self) -> Plan {
        plan(&self.observed, &self.settings, self.now)
    }

    pub(super) fn next_uid(&mut self) -> String {
        self.uid_counter += 1;
        format!("uid-{}", self.uid_counter)
    }

    pub(super) fn update_store(&mut self, change: impl FnOnce(&mut PrivacyDataStore)) {
        let mut store = (*self.observed.store).clone();
        change(&mut store);
        self.observed.store = Arc::new(store);
    }

    /// Sets the annotation that opens the PodDisruptionBudget.
    pub(super) fn set_node_maintenance(&mut self, value: &str) {
        self.update_store(|s| {
            let annotations = s.annotations_mut();
            annotations.insert(labels::NODE_MAINTENANCE.into(), value.into());
        });
    }

    /// Returns `minAvailable` of the PodDisruptionBudget.
    pub(super) fn min_available(&self) -> i64 {
        let key = (ChildKind::PodDisruptionBudget, "consumers".to_owned());
        let budget = &self.observed.children[&key].data["spec"];
        budget["minAvailable"].as_i64().unwrap()
    }

    /// Makes every instance report this PostgreSQL version.
    pub(super) fn report_version(&mut self, version: &str) {
        self.update_store(|s| {
            for entry in s.status.iter_mut().flat_map(|s| &mut s.instances) {
                entry.postgres_version = Some(version.to_owned());
            }
        });
    }

    /// Returns the PostgreSQL image of each pod, ordered by pod name.
    pub(super) fn images(&self) -> Vec<String> {
        let mut pods: Vec<&Pod> = self.observed.workload.pods.iter().collect();
        pods.sort_by_key(|p| p.name_any());
        let image = |p: &&Pod| p.spec.as_ref().unwrap().containers[0].image.clone();
        pods.iter().filter_map(image).collect()
    }

    /// Reconciles until the plan is empty, and returns the number of reconciliations.
    pub(super) fn settle(&mut self) -> usize {
        for round in 1..50 {
            let plan = self.plan();
            for step in &plan.steps {
                self.execute(step);
            }
            self.write_status(&plan);
            self.run_pods();
            if plan.steps.is_empty() && self.plan().steps.is_empty() {
                return round;
            }
        }
        panic!(
            "reconciliation did not converge: {:?}",
            self.plan()
                .steps
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
        );
    }

    /// Writes the plan's status as the operator does, preserving the fields that the instances own.
    pub(super) fn write_status(&mut self, plan: &Plan) {
        let new = report::build_status(&self.observed.store, &plan.draft, self.now);
        self.update_store(|s| {
            let old = s.status.get_or_insert_default();
            let mut merged = new;
            for entry in &mut merged.instances {
                if let Some(reported) = old.instances.iter().find(|i| i.name == entry.name) {
                    *entry = reported.clone().with_operator_fields_of(entry);
                }
            }
            let is_reported_only = |i: &&InstanceStatus| {
                i.role.is_some() && merged.instances.iter().all(|m| m.name != i.name)
            };
            let others: Vec<InstanceStatus> = old
                .instances
                .iter()
                .filter(is_reported_only)
                .map(InstanceStatus::instance_fields)
                .collect();
            merged.instances.extend(others);
            merged.configuration.clone_from(&old.configuration);
            merged.last_failover.clone_from(&old.last_failover);
            merged.elsewhere.clone_from(&old.elsewhere);
            *old = merged;
        });
    }

    /// Returns the status, reason and message of a condition.
    pub(super) fn condition(&self, kind: &str) -> (String, String, String) {
        let status = self.observed.store.status.clone().unwrap();
        let c = status
            .conditions
            .into_iter()
            .find(|c| c.type_ == kind)
            .unwrap();
        (c.status, c.reason, c.message)
    }

    /// Returns a sorted list of all objects, without UIDs and timestamps, for comparing states.
    pub(super) fn snapshot(&self) -> Vec<String> {
        let mut lines: Vec<String> = self
            .observed
            .workload
            .pods
            .iter()
            .map(|p| format!("pod {}", p.name_any()))
            .collect();
        lines.extend(self.observed.workload.pvcs.iter().map(|c| {
            format!(
                "pvc {} {:?} {:?}",
                c.name_any(),
                c.labels(),
                c.annotations()
            )
        }));
        lines.extend(self.observed.children.keys().map(|k| format!("{k:?}")));
        lines.extend(
            self.observed
                .secrets
                .uids
                .keys()
                .map(|s| format!("secret {s}")),
        );
        lines.sort();
        lines
    }
}

/// Sets the storage request of a PVC.
pub(super) fn set_size(pvc: &mut PersistentVolumeClaim, size: &str) {
    let spec = pvc.spec.as_mut().unwrap();
    let requests = [("storage".to_owned(), Quantity(size.to_owned()))].into();
    spec.resources.get_or_insert_default().requests = Some(requests);
}

/// Returns a volume that only this node can reach.
pub(super) fn volume_on_node(node: &str) -> VolumeInfo {
    let requirement = Requirement {
        key: String::new(),
        operator: "In".into(),
        values: vec![node.to_owned()],
    };
    VolumeInfo {
        affinity: Some(vec![vec![requirement]]),
        ..VolumeInfo::default()
    }
}

/// Returns a world with a new store that has two instances in us-west and one in us-east.
pub(super) fn sample_world() -> World {
    World::new(&[("us-west", 2), ("us-east", 1)])
}
