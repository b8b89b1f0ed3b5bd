//! Converts the observed state of a store into evidence for an attestation.
//!
//! This module also fetches the instance reports, which only attestations need. It never fails: a
//! failed read is itself recorded as evidence.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::super::assess::desired;
use super::super::child_kinds::ChildKind;
use super::super::elsewhere;
use super::super::observe::Observed;
use super::super::primary;
use super::super::validate::validate;
use super::ask::ask;
use domicile_api::instance_status::Status;
use domicile_api::names;
use domicile_api::privacy_data_store::InstanceRole;
use domicile_rules::residency::attestation::evidence::{
    EndpointSeen, Evidence, InstanceReport, VolumeSeen,
};
use domicile_rules::residency::attestation::judge::judge;
use domicile_rules::residency::attestation::{AttestedKind, Content, Unobserved};

/// The report of each instance, or the reason why it is unavailable, by instance name.
pub type Reports = BTreeMap<String, Result<InstanceReport, String>>;

/// Returns the PersistentVolumes that are bound to the store's PVCs.
fn volumes(observed: &Observed) -> Vec<VolumeSeen> {
    let named = observed.claims.iter().filter_map(|claim| {
        let volume = claim.spec.as_ref()?.volume_name.clone()?;
        (!volume.is_empty()).then(|| (claim.name_any(), volume))
    });
    named
        .map(|(claim, volume)| VolumeSeen {
            affinity: match observed.volumes.get(&claim) {
                Some(seen) if !seen.gone => Ok(seen.affinity.clone()),
                _ => Err(format!(
                    "PersistentVolume {volume} was not found in the Kubernetes API"
                )),
            },
            claim,
            volume,
        })
        .collect()
}

/// Fetches the reports of all scheduled instances concurrently.
pub async fn reports(observed: &Observed) -> Reports {
    let asked = observed
        .pods
        .iter()
        .filter(|p| node(p).is_some())
        .map(|pod| async move {
            let name = pod.name_any();
            let said = match address(pod) {
                None => Err(
                    "the instance was not queried because its pod has no IP address yet".to_owned(),
                ),
                // Omit the exact error, which varies between attempts and would make every
                // attestation differ.
                Some(address) => match ask(address).await {
                    Ok(status) if status.instance == name => report(&status),
                    Ok(_) => Err(
                        "a different instance responded at the IP address of the pod".to_owned(),
                    ),
                    Err(_) => Err("the instance did not respond to the status request".to_owned()),
                },
            };
            (name, said)
        });
    join_all(asked).await.into_iter().collect()
}

/// Extracts the replication connections and slots from an instance status.
fn report(status: &Status) -> Result<InstanceReport, String> {
    let Some(slots) = &status.slots else {
        return Err("PostgreSQL on the instance did not respond".to_owned());
    };
    let streams: BTreeSet<String> = status.replication.iter().map(|r| r.name.clone()).collect();
    let leads = status.role == InstanceRole::Primary || !streams.is_empty();
    Ok(InstanceReport {
        streams: leads.then_some(streams),
        slots: slots.iter().map(|s| (s.name.clone(), s.active)).collect(),
    })
}

fn node(pod: &Pod) -> Option<String> {
    let name = pod.spec.as_ref()?.node_name.clone()?;
    (!name.is_empty()).then_some(name)
}

fn address(pod: &Pod) -> Option<IpAddr> {
    pod.status.as_ref()?.pod_ip.as_deref()?.parse().ok()
}

/// Evaluates the observed state and the instance reports, and returns the content to attest.
pub fn content(observed: &Observed, reports: Reports) -> Content {
    let store = observed.store.name_any();
    let lawful = validate(observed);
    let policy = match (&lawful, &observed.policy) {
        (Ok(lawful), Some(policy)) => Ok((policy.as_ref(), &lawful.permissions)),
        (Err(problem), _) => Err(problem.message.clone()),
        (Ok(_), None) => Err("the store has no residency policy".to_owned()),
    };
    let bound = observed
        .pods
        .iter()
        .filter_map(|p| Some((p.name_any(), node(p)?)));
    // Each cluster attests its own instances. A client chooses its own name, so only instances that their cluster has reported are
    // left out.
    let is_remote = |name: &str| {
        elsewhere::is_elsewhere(&observed.store, name)
            && elsewhere::entry(&observed.store, name).is_some()
    };
    let reports = reports.into_iter().map(|(name, report)| {
        let report = report.map(|mut report| {
            let far: BTreeSet<String> = elsewhere::slots(&observed.store);
            report.slots.retain(|slot, _| !far.contains(slot));
            if let Some(streams) = &mut report.streams {
                streams.retain(|name| !is_remote(name));
            }
            report
        });
        (name, report)
    });
    let reports = reports.collect();
    let mut content = judge(&Evidence {
        store: &store,
        deleting: observed.store.metadata.deletion_timestamp.is_some(),
        policy,
        regions: observed.regions.iter().map(AsRef::as_ref).collect(),
        nodes: &observed.nodes,
        primary: primary::of(&observed.store).map(|l| l.name),
        alone: desired(observed) < 2,
        bound: bound.collect(),
        volumes: volumes(observed),
        reports,
        endpoints: endpoints(observed),
        restored: observed
            .store
            .status
            .as_ref()
            .and_then(|s| s.restored.as_ref()),
    });
    if !observed.store.spec.other_clusters().is_empty() {
        content.unobserved.push(Unobserved {
            kind: AttestedKind::Endpoint,
            subject: None,
            why: "addresses outside this cluster are not checked; each cluster attests its own instances".to_owned(),
            standing: true,
        });
        content.unobserved.sort();
    }
    content
}

/// Returns the addresses in the store's read-write and read-only EndpointSlices.
fn endpoints(observed: &Observed) -> Vec<EndpointSeen> {
    let store = observed.store.name_any();
    let ours = [names::rw(&store), names::ro(&store)];
    let slices = observed
        .children
        .iter()
        .filter(|((kind, name), _)| *kind == ChildKind::EndpointSlice && ours.contains(name));
    let mut all = Vec::new();
    for ((_, slice), object) in slices {
        let endpoints = object.data["endpoints"].as_array();
        let addresses = endpoints
            .into_iter()
            .flatten()
            .flat_map(|e| e["addresses"].as_array().into_iter().flatten())
            .filter_map(|a| a.as_str());
        for text in addresses {
            let far = !observed.store.spec.other_clusters().is_empty();
            let has = |p: &&Pod| match (address(p), text.parse::<IpAddr>()) {
                (Some(own), Ok(wanted)) => own == wanted,
                _ => false,
            };
            let pod = observed.pods.iter().find(has).map(ResourceExt::name_any);
            if pod.is_some() || !far {
                all.push(EndpointSeen {
                    slice: slice.clone(),
                    address: text.to_owned(),
                    pod,
                });
            }
        }
    }
    all
}
