//! Executes the steps of a plan as the API server would, and asserts their preconditions.

use std::collections::BTreeSet;

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use serde_json::json;

use super::{NOW, World, set_size};
use crate::common::certificates::{CaInfo, CaSet, CertificateInfo};

use crate::store::pvc::is_bound;
use crate::store::step::{ObjectKind, Step};
use crate::store::violation_mark::ViolationMark;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::{labels, names};

impl World {
    pub fn execute(&mut self, step: &Step) {
        let uid = self.next_uid();
        match step.clone() {
            Step::AddFinalizer => {
                self.update_store(|s| s.finalizers_mut().push(labels::STORE_FINALIZER.into()));
            }
            Step::RemoveFinalizer => self.update_store(|s| s.finalizers_mut().clear()),
            Step::Ownership(_) => unreachable!("the world has no garbage collector"),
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
                let (active, next) = self.shared_cas().unwrap_or_else(|| (self.new_ca(), None));
                let certificates = self.observed.secrets.certificates.values();
                let old: BTreeSet<String> = certificates
                    .flat_map(|f| f.bundle_fingerprint.split('+').map(str::to_owned))
                    .collect();
                self.set_cas(active, next, old.into_iter().collect());
                self.observed
                    .secrets
                    .uids
                    .insert(names::ca_secret(&self.observed.store.name_any()), uid);
            }
            Step::AddNextCa { switch_after } => {
                let cas = self.observed.secrets.cas.clone().unwrap();
                assert_eq!(cas.next, None, "a CA rotation is already in progress");
                let next = self
                    .shared_cas()
                    .map_or_else(|| self.new_ca(), |cas| cas.1.unwrap());
                self.set_cas(cas.active, Some(next), cas.old);
                self.observed.secrets.cas.as_mut().unwrap().switch_after = Some(switch_after);
            }
            Step::ActivateNextCa { next, retire_after } => {
                let mut cas = self.observed.secrets.cas.clone().unwrap();
                let successor = cas.next.take().unwrap();
                assert_eq!(successor.id, next);
                cas.old.push(cas.active.id);
                self.set_cas(successor, None, cas.old);
                self.observed.secrets.cas.as_mut().unwrap().switch_after = retire_after;
            }
            Step::RemoveNextCa => {
                let cas = self.observed.secrets.cas.clone().unwrap();
                self.set_cas(cas.active, None, cas.old);
            }
            Step::DeclareCaProgress(declaration) => {
                declaration
                    .record(self.observed.clusters.as_mut().unwrap())
                    .unwrap();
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
            Step::WriteProxySecret => {
                self.observed.secrets.proxy = self.settings.network_env.proxy_secret.fingerprint();
            }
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
            Step::PatchMetadata { name, metadata, .. } => {
                let pods = self
                    .observed
                    .workload
                    .pods
                    .iter_mut()
                    .map(|pod| &mut pod.metadata);
                for meta in pods
                    .chain(&mut self.observed.secrets.metadata)
                    .filter(|meta| meta.name.as_ref() == Some(&name))
                {
                    for (field, map) in [
                        ("labels", &mut meta.labels),
                        ("annotations", &mut meta.annotations),
                    ] {
                        for (key, value) in metadata[field].as_object().into_iter().flatten() {
                            let map = map.get_or_insert_default();
                            map.remove(key);
                            map.extend(value.as_str().map(|value| (key.clone(), value.to_owned())));
                        }
                    }
                }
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

    pub fn create(&mut self, object: ObjectKind, value: serde_json::Value) {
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

    pub fn delete(&mut self, object: ObjectKind, name: &str, uid: &str) {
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

    /// Returns the CA and the next CA of the shared Secret.
    fn shared_cas(&self) -> Option<(CaInfo, Option<CaInfo>)> {
        let shared = self.observed.secrets.usable_shared()?.clone();
        let not_after = self.now + SignedDuration::from_hours(24 * 3650);
        let info = |id| CaInfo { id, not_after };
        Some((info(shared.ca_id), shared.next_ca_id.map(info)))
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
}

fn certificate_info(cas: &CaSet, names: &[String]) -> CertificateInfo {
    CertificateInfo {
        not_before: NOW,
        not_after: NOW + SignedDuration::from_hours(24 * 90),
        bundle_fingerprint: cas.bundle_fingerprint.clone(),
        signer: Some(cas.active.id.clone()),
        dns_names: names.to_vec(),
    }
}
