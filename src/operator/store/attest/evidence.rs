//! Converts the observed state of a store into the content of an attestation.
//!
//! This module also fetches the instance reports (the replication clients and slots of each
//! PostgreSQL instance), which only attestations need. It never fails: a failed read is itself
//! recorded as evidence.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::status_client::fetch_status;
use crate::store::child_kinds::ChildKind;
use crate::store::observed_state::{ChildObjects, ObservedState, Workload};
use crate::store::primary;
use crate::store::remote_clusters;
use crate::store::validate::{ValidationInput, validate};
use domicile_api::instance_status::Status;
use domicile_api::privacy_data_store::InstanceRole;
use domicile_api::{PrivacyDataStore, names};
use domicile_rules::residency::attestation::evaluate::evaluate_evidence;
use domicile_rules::residency::attestation::evidence::{
    EvidenceError, ObservedEndpoint, ObservedVolume, ReplicationReport, StoreEvidence,
};
use domicile_rules::residency::attestation::{
    AttestationContent, AttestedKind, ClusterScope, Unobserved,
};

/// The report of each instance, or the reason why it is unavailable, by instance name.
pub type InstanceReports = BTreeMap<String, Result<ReplicationReport, EvidenceError>>;

/// Returns the PersistentVolumes that are bound to the store's PVCs.
fn observed_volumes(workload: &Workload) -> Vec<ObservedVolume> {
    let bound_volumes = workload.pvcs.iter().filter_map(|pvc| {
        let volume = pvc.spec.as_ref()?.volume_name.clone()?;
        (!volume.is_empty()).then(|| (pvc.name_any(), volume))
    });
    bound_volumes
        .map(|(pvc, volume)| ObservedVolume {
            affinity: match workload.volumes.get(&pvc) {
                Some(info) if !info.missing => Ok(info.affinity.clone()),
                _ => Err(EvidenceError(format!(
                    "PersistentVolume {volume} was not found in the Kubernetes API"
                ))),
            },
            pvc,
            volume,
        })
        .collect()
}

/// Fetches the reports of all scheduled instances concurrently.
pub async fn fetch_reports(pods: &[Pod]) -> InstanceReports {
    let requests = pods
        .iter()
        .filter(|p| node_name(p).is_some())
        .map(|pod| async move {
            let name = pod.name_any();
            let result = match pod_ip(pod) {
                None => {
                    Err("the instance was not queried because its pod has no IP address yet".into())
                }
                // Omit the exact error, which varies between attempts and would make every
                // attestation differ.
                Some(address) => match fetch_status(address).await {
                    Ok(status) if status.instance == name => replication_report(&status),
                    Ok(_) => {
                        Err("a different instance responded at the IP address of the pod".into())
                    }
                    Err(_) => Err("the instance did not respond to the status request".into()),
                },
            };
            (name, result)
        });
    join_all(requests).await.into_iter().collect()
}

/// Extracts the replication connections and replication slots from an instance status.
fn replication_report(status: &Status) -> Result<ReplicationReport, EvidenceError> {
    let Some(slots) = &status.slots else {
        return Err("PostgreSQL on the instance did not respond".into());
    };
    let streams: BTreeSet<String> = status.replication.iter().map(|r| r.name.clone()).collect();
    let may_have_streams = status.role == InstanceRole::Primary || !streams.is_empty();
    Ok(ReplicationReport {
        clients: may_have_streams.then_some(streams),
        slots: slots.iter().map(|s| (s.name.clone(), s.active)).collect(),
    })
}

fn node_name(pod: &Pod) -> Option<String> {
    let name = pod.spec.as_ref()?.node_name.clone()?;
    (!name.is_empty()).then_some(name)
}

fn pod_ip(pod: &Pod) -> Option<IpAddr> {
    pod.status.as_ref()?.pod_ip.as_deref()?.parse().ok()
}

/// Evaluates the observed state and the instance reports, and returns the content to attest.
pub fn attestation_content(
    observed: &ObservedState,
    reports: InstanceReports,
) -> AttestationContent {
    let store = observed.store.name_any();
    let validated = validate(&observed.store, &ValidationInput::new(observed));
    let policy = match (&validated, &observed.residency.policy) {
        (Ok(validated), Some(policy)) => Ok((policy.as_ref(), &validated.permissions)),
        (Err(problem), _) => Err(problem.message.as_str().into()),
        (Ok(_), None) => Err("the store has no residency policy".into()),
    };
    let scheduled_pods = observed
        .workload
        .pods
        .iter()
        .filter_map(|p| Some((p.name_any(), node_name(p)?)));
    // Each cluster attests its own instances. A client chooses its own name, so only instances that
    // their cluster has reported are left out.
    let is_remote = |name: &str| {
        remote_clusters::is_remote(&observed.store, name)
            && remote_clusters::remote_status(&observed.store, name).is_some()
    };
    let scope = cluster_scope(&observed.store, &reports);
    let reports = reports.into_iter().map(|(name, report)| {
        let report = report.map(|mut report| {
            let remote_slots: BTreeSet<String> =
                remote_clusters::replication_slots(&observed.store);
            report.slots.retain(|slot, _| !remote_slots.contains(slot));
            if let Some(streams) = &mut report.clients {
                streams.retain(|name| !is_remote(name));
            }
            report
        });
        (name, report)
    });
    let reports = reports.collect();
    let mut content = evaluate_evidence(&StoreEvidence {
        store: &store,
        deleting: observed.store.metadata.deletion_timestamp.is_some(),
        policy,
        regions: observed
            .topology
            .regions
            .iter()
            .map(AsRef::as_ref)
            .collect(),
        nodes: &observed.topology.nodes,
        primary: primary::current(&observed.store).map(|l| l.name),
        single_instance: observed.store.spec.instances() < 2,
        bound_pods: scheduled_pods.collect(),
        volumes: observed_volumes(&observed.workload),
        reports,
        endpoints: observed_endpoints(&observed.store, &observed.workload.pods, &observed.children),
        restored: observed
            .store
            .status
            .as_ref()
            .and_then(|s| s.restored.as_ref()),
    });
    content.scope = scope;
    if content.scope.is_some() {
        content.unobserved.push(Unobserved {
            kind: AttestedKind::Endpoint,
            subject: None,
            reason: "addresses outside this cluster are not checked; each cluster attests its own instances".to_owned(),
            out_of_scope: true,
        });
        content.unobserved.sort();
    }
    content
}

/// Returns the clusters and standbys that other operators must attest, or `None` for a
/// single-cluster store.
fn cluster_scope(store: &PrivacyDataStore, reports: &InstanceReports) -> Option<ClusterScope> {
    let others = store.spec.other_clusters();
    let local = store.spec.cluster().filter(|_| !others.is_empty())?;
    let is_streaming = |name: &String| {
        reports.values().flatten().any(|report| {
            report.clients.as_ref().is_some_and(|c| c.contains(name))
                || report.slots.get(&names::replication_slot(name)) == Some(&true)
        })
    };
    let remote = store.status.iter().flat_map(|status| &status.elsewhere);
    Some(ClusterScope {
        cluster: local.name.clone(),
        other_clusters: others.iter().map(|c| c.name.clone()).collect(),
        remote_standbys: remote
            .map(|i| i.name.clone())
            .filter(is_streaming)
            .collect(),
    })
}

/// Returns the addresses in the store's read-write and read-only EndpointSlices.
fn observed_endpoints(
    store: &PrivacyDataStore,
    pods: &[Pod],
    children: &ChildObjects,
) -> Vec<ObservedEndpoint> {
    let store_name = store.name_any();
    let slice_names = [names::rw(&store_name), names::ro(&store_name)];
    let slices = children.iter().filter(|((kind, name), _)| {
        *kind == ChildKind::EndpointSlice && slice_names.contains(name)
    });
    let mut observed_addresses = Vec::new();
    for ((_, slice), object) in slices {
        let endpoints = object.data["endpoints"].as_array();
        let addresses = endpoints
            .into_iter()
            .flatten()
            .flat_map(|e| e["addresses"].as_array().into_iter().flatten())
            .filter_map(|a| a.as_str());
        for text in addresses {
            let multi_cluster = store.spec.is_multi_cluster();
            let has_address = |p: &&Pod| match (pod_ip(p), text.parse::<IpAddr>()) {
                (Some(pod_address), Ok(endpoint_address)) => pod_address == endpoint_address,
                _ => false,
            };
            let pod = pods.iter().find(has_address).map(ResourceExt::name_any);
            if pod.is_some() || !multi_cluster {
                observed_addresses.push(ObservedEndpoint {
                    slice: slice.clone(),
                    address: text.to_owned(),
                    pod,
                });
            }
        }
    }
    observed_addresses
}
