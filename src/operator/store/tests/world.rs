//! Simulates the cluster around one store in memory: the API server, the scheduler, the kubelets
//! and the instances.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodCondition, PodStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::super::lost_volumes::VolumeInfo;
use super::super::observed_state::ObservedState;
use super::super::plan::{Plan, plan};
use super::super::primary::{self, Leader};
use super::super::pvc::is_bound;
use super::super::remote_clusters;
use super::super::report;
use super::super::step::{ObjectKind, Step};
use super::super::violation_mark::ViolationMark;
use crate::common::certificates::{CaInfo, CaSet, CertificateInfo};
use crate::common::pods::is_pod_ready;
use crate::common::selectors;
use crate::common::settings::Settings;
use domicile_api::privacy_data_store::{AgreedConfiguration, InstanceRole, InstanceStatus};
use domicile_api::region::{NodeCriteria, RegionSpec};
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, labels, names};
use domicile_rules::residency::NodeFacts;
use domicile_rules::residency::violations::{Requirement, matching_nodes};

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
        state.topology.nodes = nodes;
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

    fn new_ca(&mut self) -> CaInfo {
        self.ca_counter += 1;
        CaInfo {
            id: format!("ca-{}", self.ca_counter),
            not_after: self.now + SignedDuration::from_hours(24 * 3650),
        }
    }

    fn set_cas(&mut self, active: CaInfo, next: Option<CaInfo>, mut old: Vec<String>) {
        old.retain(|id| *id != active.id);
        let next_id = next.as_ref().map(|n| n.id.clone());
        let ids = [active.id.clone()]
            .into_iter()
            .chain(next_id)
            .chain(old.clone());
        self.observed.secrets.cas = Some(CaSet {
            bundle_fingerprint: ids.collect::<Vec<_>>().join("+"),
            active,
            next,
            old,
            switch_after: None,
        });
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

    pub(super) fn execute(&mut self, step: &Step) {
        let uid = self.next_uid();
        match step.clone() {
            Step::AddFinalizer => {
                self.update_store(|s| s.finalizers_mut().push(labels::STORE_FINALIZER.into()));
            }
            Step::RemoveFinalizer => self.update_store(|s| s.finalizers_mut().clear()),
            Step::RecordPrimary {
                name,
                term,
                previous: instead_of,
            } => self.update_store(|s| {
                let status = s.status.get_or_insert_default();
                assert_eq!(
                    status.primary, instead_of,
                    "the recorded primary changed since planning"
                );
                assert!(
                    status.term.is_none_or(|t| t < term),
                    "the term must increase"
                );
                status.primary = Some(name);
                status.term = Some(term);
            }),
            Step::CreateCa => {
                let active = self.new_ca();
                let certificates = self.observed.secrets.certificates.values();
                let old: BTreeSet<String> = certificates
                    .flat_map(|f| f.bundle_fingerprint.split('+').map(str::to_owned))
                    .collect();
                self.set_cas(active, None, old.into_iter().collect());
                self.observed
                    .secrets
                    .uids
                    .insert(names::ca_secret(&self.observed.store.name_any()), uid);
            }
            Step::AddNextCa { switch_after } => {
                let cas = self.observed.secrets.cas.clone().unwrap();
                assert_eq!(cas.next, None, "a CA rotation is already in progress");
                let next = self.new_ca();
                self.set_cas(cas.active, Some(next), cas.old);
                self.observed.secrets.cas.as_mut().unwrap().switch_after = Some(switch_after);
            }
            Step::ActivateNextCa { next } => {
                let mut cas = self.observed.secrets.cas.clone().unwrap();
                let successor = cas.next.take().unwrap();
                assert_eq!(successor.id, next);
                cas.old.push(cas.active.id);
                self.set_cas(successor, None, cas.old);
            }
            Step::RetireOldCas { active } => {
                let cas = self.observed.secrets.cas.clone().unwrap();
                assert_eq!(cas.active.id, active);
                self.set_cas(cas.active, cas.next, vec![]);
            }
            Step::UpdateCaBundle { instance } => {
                let bundle = self
                    .observed
                    .secrets
                    .cas
                    .as_ref()
                    .unwrap()
                    .bundle_fingerprint
                    .clone();
                self.observed
                    .secrets
                    .certificates
                    .get_mut(&instance)
                    .unwrap()
                    .bundle_fingerprint = bundle;
            }
            Step::IssueCertificate { instance, names } => {
                let cas = self.observed.secrets.cas.as_ref();
                let cas = cas.expect("the CA must exist before a certificate is issued");
                let mut certificate = certificate_info(cas, &names);
                certificate.not_before = self.now;
                certificate.not_after = self.now + SignedDuration::from_hours(24 * 90);
                self.observed
                    .secrets
                    .certificates
                    .insert(instance.clone(), certificate);
                self.observed
                    .secrets
                    .uids
                    .insert(names::tls_secret(&instance), uid);
            }
            Step::WriteAppSecret(secret) => {
                let bundle = &self
                    .observed
                    .secrets
                    .cas
                    .as_ref()
                    .unwrap()
                    .bundle_fingerprint;
                self.observed.secrets.app_secret_hash = Some(secret.hash(bundle));
                self.observed
                    .secrets
                    .uids
                    .insert(names::app_secret(&self.observed.store.name_any()), uid);
            }
            Step::WriteVariantSecret(secret) => {
                let bundle = &self
                    .observed
                    .secrets
                    .cas
                    .as_ref()
                    .unwrap()
                    .bundle_fingerprint;
                let hash = secret.hash(bundle);
                self.observed
                    .secrets
                    .variant_secret_hashes
                    .insert(secret.variant, hash);
                let name = secret.variant.secret_name(&self.observed.store.name_any());
                self.observed.secrets.uids.insert(name, uid);
            }
            Step::WriteRoleSecret(secret) => {
                let bundle = &self
                    .observed
                    .secrets
                    .cas
                    .as_ref()
                    .unwrap()
                    .bundle_fingerprint;
                let role_entry = self
                    .observed
                    .secrets
                    .roles
                    .by_role
                    .entry(secret.username.clone());
                role_entry.or_default().secret_hash = Some(secret.hash(bundle));
                self.observed.secrets.roles.passwords_synced = false;
            }
            Step::SyncRolePasswords => self.observed.secrets.roles.passwords_synced = true,
            Step::WriteWitnessSecret => self.observed.secrets.witness = Some(Ok(true)),
            Step::Create(object, mut value) => {
                value["metadata"]["uid"] = json!(uid);
                self.create(object, *value);
            }
            Step::Update(kind, object) => {
                self.observed
                    .children
                    .insert((kind, object.name_any()), *object);
            }
            Step::Delete { object, name, uid } => self.delete(object, &name, &uid),
            Step::Fence { name, uid } => self.delete(ObjectKind::Pod, &name, &uid),
            Step::AnnotatePrimaryPvc { name, term, .. } => {
                let pvc = self
                    .observed
                    .workload
                    .pvcs
                    .iter_mut()
                    .find(|c| c.name_any() == name)
                    .unwrap();
                pvc.annotations_mut()
                    .insert(labels::PRIMARY_TERM.into(), term.to_string());
            }
            Step::AnnotateViolation { name, mark, .. } => {
                let pvcs = self.observed.workload.pvcs.iter_mut();
                for pvc in pvcs.filter(|c| c.name_any() == name) {
                    for (key, value) in ViolationMark::annotations(mark) {
                        match value {
                            Some(value) => drop(pvc.annotations_mut().insert(key.into(), value)),
                            None => drop(pvc.annotations_mut().remove(key)),
                        }
                    }
                }
            }
            Step::MakePvcPermanent { name, .. } => {
                let mut pvcs = self.observed.workload.pvcs.iter_mut();
                let pvc = pvcs.find(|c| c.name_any() == name).unwrap();
                pvc.annotations_mut().remove(labels::SPARE).unwrap();
            }
            Step::SetPvcZone { name, zone, .. } => {
                let pvc = self
                    .observed
                    .workload
                    .pvcs
                    .iter_mut()
                    .find(|c| c.name_any() == name)
                    .unwrap();
                pvc.labels_mut().insert(labels::ZONE.into(), zone);
            }
            Step::DeleteUnboundPvc { name, .. } => {
                let should_keep = |c: &PersistentVolumeClaim| c.name_any() != name || is_bound(c);
                self.observed.workload.pvcs.retain(should_keep);
            }
            Step::ExpandPvc { name, size, .. } => {
                let mut pvcs = self.observed.workload.pvcs.iter_mut();
                set_size(pvcs.find(|c| c.name_any() == name).unwrap(), &size);
            }
            Step::EmitEvent { reason, note, .. } => self.events.push((reason.to_owned(), note)),
            Step::EmitFailoverEvent(event) => {
                self.observed.reported_failover_term = Some(event.term);
                self.events.push(("Failover".into(), event.note));
            }
            Step::RemoveAnnotation { name, value } => self.update_store(|s| {
                if s.annotations().get(name) == Some(&value) {
                    s.annotations_mut().remove(name);
                }
            }),
            Step::RemoveInstanceStatus { name } => self.update_store(|s| {
                for entry in s
                    .status
                    .iter_mut()
                    .flat_map(|s| &mut s.instances)
                    .filter(|e| e.name == name)
                {
                    *entry = InstanceStatus {
                        name: name.clone(),
                        region: entry.region.clone(),
                        ..Default::default()
                    };
                }
            }),
        }
    }

    pub(super) fn create(&mut self, object: ObjectKind, value: serde_json::Value) {
        match object {
            ObjectKind::Pod => {
                let pod: Pod = serde_json::from_value(value).unwrap();
                assert!(
                    self.observed
                        .store
                        .status
                        .as_ref()
                        .unwrap()
                        .primary
                        .is_some(),
                    "the primary must be recorded before a pod is created"
                );
                assert!(
                    self.observed
                        .workload
                        .pvcs
                        .iter()
                        .any(|c| c.name_any() == pod.name_any()),
                    "the PVC must exist before its pod"
                );
                assert!(
                    self.observed
                        .secrets
                        .uids
                        .contains_key(&names::tls_secret(&pod.name_any())),
                    "the certificate must exist before its pod"
                );
                assert!(
                    self.observed
                        .workload
                        .pods
                        .iter()
                        .all(|p| p.name_any() != pod.name_any())
                );
                self.observed.workload.pods.push(pod);
            }
            ObjectKind::Pvc => {
                let pvc: PersistentVolumeClaim = serde_json::from_value(value).unwrap();
                assert!(
                    pvc.owner_references().is_empty(),
                    "a PVC must have no owner, so that it outlives the store"
                );
                self.observed.workload.pvcs.push(pvc);
            }
            ObjectKind::Secret => unreachable!("Secrets have steps of their own"),
            ObjectKind::Child(kind) => {
                let object: kube::api::DynamicObject = serde_json::from_value(value).unwrap();
                self.observed
                    .children
                    .insert((kind, object.name_any()), object);
            }
        }
    }

    pub(super) fn delete(&mut self, object: ObjectKind, name: &str, uid: &str) {
        assert!(
            !uid.is_empty() || matches!(object, ObjectKind::Child(_)),
            "a delete must have a UID precondition"
        );
        match object {
            ObjectKind::Pod => self.observed.workload.pods.retain(|p| p.name_any() != name),
            ObjectKind::Pvc => {
                self.observed.workload.pvcs.retain(|c| c.name_any() != name);
                if self.local_volumes {
                    self.observed.workload.volumes.remove(name);
                }
            }
            ObjectKind::Secret => {
                self.observed.secrets.uids.remove(name);
                if let Some(instance) = name.strip_suffix("-tls") {
                    self.observed.secrets.certificates.remove(instance);
                }
            }
            ObjectKind::Child(kind) => {
                self.observed.children.remove(&(kind, name.to_owned()));
            }
        }
    }

    /// Simulates the scheduler, volume binding and the instances.
    ///
    /// A pod starts if a usable node matches its affinity and can reach its volume. With local
    /// volumes, a scheduled pod stays on its node even if the node's labels change.
    pub(super) fn run_pods(&mut self) {
        let nodes = self.observed.topology.nodes.clone();
        let volumes = self.observed.workload.volumes.clone();
        for pod in &mut self.observed.workload.pods {
            let name = pod.name_any();
            let required = selectors::required_node_affinity(pod);
            let current_node = pod.spec.as_ref().and_then(|s| s.node_name.clone());
            if current_node.is_none()
                && self
                    .observed
                    .workload
                    .pvcs
                    .iter()
                    .all(|c| c.name_any() != name)
            {
                continue;
            }
            let affinity = volumes.get(&name).and_then(|v| v.affinity.as_ref());
            let reaches_volume = |n: &NodeFacts| {
                affinity.is_none_or(|a| {
                    !matching_nodes(a, std::slice::from_ref(n))
                        .unwrap()
                        .is_empty()
                })
            };
            let Some(node) = nodes
                .iter()
                .find(|n| self.local_volumes && Some(&n.name) == current_node.as_ref())
                .or_else(|| {
                    nodes.iter().find(|n| {
                        let matching = matching_nodes(&required, std::slice::from_ref(*n)).unwrap();
                        n.usable && !matching.is_empty() && reaches_volume(n)
                    })
                })
            else {
                continue;
            };
            if self.local_volumes {
                self.observed
                    .workload
                    .volumes
                    .entry(name)
                    .or_insert_with(|| volume_on_node(&node.name));
            }
            pod.spec.as_mut().unwrap().node_name = Some(node.name.clone());
            pod.status = Some(PodStatus {
                phase: Some("Running".into()),
                conditions: Some(vec![ready_condition()]),
                ..PodStatus::default()
            });
            for pvc in self
                .observed
                .workload
                .pvcs
                .iter_mut()
                .filter(|c| c.name_any() == pod.metadata.name.clone().unwrap_or_default())
            {
                pvc.spec.as_mut().unwrap().volume_name = Some("pv".into());
            }
        }
        self.elect_and_report();
    }

    /// Simulates the election among the ready instances and their status reports.
    fn elect_and_report(&mut self) {
        let ready_pods: Vec<String> = self
            .observed
            .workload
            .pods
            .iter()
            .filter(|p| is_pod_ready(Some(p)))
            .map(ResourceExt::name_any)
            .collect();
        let Some(Leader { name, term }) = primary::current(&self.observed.store) else {
            return;
        };
        let (old, term) = (name.to_owned(), term.max(2));
        let has_remote_primary = remote_clusters::is_remote(&self.observed.store, &old);
        let certificates = self.observed.secrets.certificates.clone();
        let stale_tls = self.stale_tls.clone();
        self.update_store(|s| {
            let status = s.status.get_or_insert_default();
            for name in &ready_pods {
                if status.instances.iter().all(|i| i.name != *name) {
                    status.instances.push(InstanceStatus {
                        name: name.clone(),
                        ..Default::default()
                    });
                }
            }
            let voters: Vec<String> = status
                .instances
                .iter()
                .filter(|i| i.leaving != Some(true))
                .map(|i| i.name.clone())
                .collect();
            if has_remote_primary {
                for entry in status
                    .instances
                    .iter_mut()
                    .filter(|i| ready_pods.contains(&i.name))
                {
                    let primary_ready = status
                        .elsewhere
                        .iter()
                        .any(|e| e.name == old && e.ready == Some(true));
                    entry.role = Some(InstanceRole::Standby);
                    entry.ready = Some(primary_ready);
                    entry.system_identifier = primary_ready.then(|| "7".into());
                }
                return;
            }
            let keeps_role = ready_pods.contains(&old) && voters.contains(&old);
            let next = status.instances.iter().find(|i| {
                i.may_be_primary == Some(true)
                    && i.system_identifier.is_some()
                    && ready_pods.contains(&i.name)
                    && voters.contains(&i.name)
            });
            let (primary, term) = match next {
                Some(next) if !keeps_role => (next.name.clone(), term + 1),
                _ if ready_pods.contains(&old) => (old, term),
                _ => return,
            };
            for entry in status
                .instances
                .iter_mut()
                .filter(|i| ready_pods.contains(&i.name))
            {
                let is_primary = entry.name == primary;
                entry.role = Some(if is_primary {
                    InstanceRole::Primary
                } else {
                    InstanceRole::Standby
                });
                entry.ready = Some(true);
                if let Some(certificate) = certificates.get(&entry.name)
                    && !stale_tls.contains(&entry.name)
                {
                    entry.trusts = certificate
                        .bundle_fingerprint
                        .split('+')
                        .map(str::to_owned)
                        .collect();
                    entry.signed_by.clone_from(&certificate.signer);
                }
                entry.term = Some(term);
                entry.durable = is_primary.then_some(true);
                entry.system_identifier = Some("7".into());
            }
            let id = |name: &String| format!("{name}/v");
            status.configuration = Some(AgreedConfiguration {
                term,
                primary: Some(id(&primary)),
                voters: voters.iter().map(id).collect(),
                ..AgreedConfiguration::default()
            });
        });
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
                    *entry = InstanceStatus {
                        region: entry.region.clone(),
                        zone: entry.zone.clone(),
                        node: entry.node.clone(),
                        may_be_primary: entry.may_be_primary,
                        leaving: entry.leaving,
                        ..reported.clone()
                    };
                }
            }
            let is_reported_only = |i: &&InstanceStatus| {
                i.role.is_some() && merged.instances.iter().all(|m| m.name != i.name)
            };
            let others: Vec<InstanceStatus> = old
                .instances
                .iter()
                .filter(is_reported_only)
                .cloned()
                .collect();
            merged
                .instances
                .extend(others.into_iter().map(|o| InstanceStatus {
                    region: None,
                    zone: None,
                    node: None,
                    may_be_primary: None,
                    leaving: None,
                    ..o
                }));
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

pub(super) fn ready_condition() -> PodCondition {
    PodCondition {
        type_: "Ready".into(),
        status: "True".into(),
        ..PodCondition::default()
    }
}

pub(super) fn certificate_info(cas: &CaSet, names: &[String]) -> CertificateInfo {
    CertificateInfo {
        not_before: NOW,
        not_after: NOW + SignedDuration::from_hours(24 * 90),
        bundle_fingerprint: cas.bundle_fingerprint.clone(),
        signer: Some(cas.active.id.clone()),
        dns_names: names.to_vec(),
    }
}

/// Returns a world with a new store that has two instances in us-west and one in us-east.
pub(super) fn sample_world() -> World {
    World::new(&[("us-west", 2), ("us-east", 1)])
}
