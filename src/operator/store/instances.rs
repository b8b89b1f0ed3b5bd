//! Matches each desired instance of a `PrivacyDataStore` with its existing pod and PVC, for
//! planning a reconciliation.

use std::cell::OnceCell;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;

use super::observed_state::Workload;
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_rules::placement::SlotAssignment;

/// The desired placement of an instance, with its existing pod and PVC.
#[derive(Clone, Debug)]
pub struct Instance<'a> {
    pub name: String,
    /// The instance's number (its slot, the N in `STORE-N`), region and zone.
    pub placement: SlotAssignment,
    pub pod: Option<&'a Pod>,
    pub pvc: Option<&'a PersistentVolumeClaim>,
    /// Whether the pod is outdated, once `pending_changes` has checked. Several phases of a plan need
    /// the result, and each check builds the whole pod.
    pub(super) pod_outdated: OnceCell<bool>,
}

/// Matches each placed instance with its pod and PVC.
pub(super) fn collect_instances<'a>(
    store: &PrivacyDataStore,
    pods: &'a [Pod],
    pvcs: &'a [PersistentVolumeClaim],
    placed: &[SlotAssignment],
) -> Vec<Instance<'a>> {
    let store_name = store.name_any();
    placed
        .iter()
        .map(|placement| {
            let name = names::instance(&store_name, placement.slot);
            Instance {
                placement: placement.clone(),
                pod: pods.iter().find(|p| p.name_any() == name),
                pvc: pvcs.iter().find(|c| c.name_any() == name),
                pod_outdated: OnceCell::new(),
                name,
            }
        })
        .collect()
}

/// Returns the instances that have a pod but are not among `placed`. They keep running until all
/// placed instances are ready.
pub(super) fn surplus_instances<'a>(
    store: &PrivacyDataStore,
    workload: &'a Workload,
    placed: &[Instance<'_>],
) -> Vec<Instance<'a>> {
    let store_name = store.name_any();
    let surplus: Vec<SlotAssignment> = workload
        .pods
        .iter()
        .filter_map(|pod| {
            Some(SlotAssignment {
                slot: names::slot(&store_name, &pod.name_any())?,
                region: pod.labels().get(labels::REGION)?.clone(),
                zone: pod.labels().get(labels::ZONE).cloned().unwrap_or_default(),
            })
        })
        .filter(|found| placed.iter().all(|i| i.placement.slot != found.slot))
        .collect();
    collect_instances(store, &workload.pods, &workload.pvcs, &surplus)
}
