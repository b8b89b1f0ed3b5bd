//! The local operator's view of the other Kubernetes clusters of a multi-cluster store.
//!
//! Each operator manages only the instances in its own cluster, and knows remote instances only
//! from what the local ones report. It never creates, assesses or removes anything in another
//! cluster. To avoid simultaneous disruptions, the clusters replace instances in rotating time
//! slots. This module is pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::observe::Observed;
use super::primary::instance_of;
use domicile_api::privacy_data_store::{Cluster, InstanceElsewhere, PrivacyDataStoreSpec};
use domicile_api::{PrivacyDataStore, names};

/// The length of each cluster's time slot for replacing an instance.
const TURN: i64 = 60;
/// A replacement may start only this early in a slot, so that the other clusters learn of it before
/// their own slots. The rest of the slot also absorbs some clock skew.
const BEGINNING: i64 = 20;

/// Moves the local cluster to the front of `spec.clusters`.
///
/// Fails with a user-facing message if the cluster is not listed or the operator has no cluster
/// name.
pub fn look_from_here(spec: &mut PrivacyDataStoreSpec, here: &str) -> Result<(), String> {
    let listed: Vec<String> = spec.clusters.iter().map(|c| c.name.clone()).collect();
    match (listed.len(), here) {
        (0, _) => Ok(()),
        // A single entry only configures external access, so its name is irrelevant unless more
        // clusters are planned.
        (1, here) if here.is_empty() || spec.shared_secret_ref.is_none() => Ok(()),
        (_, "") => Err(format!(
            "the store spans several Kubernetes clusters ({}), but the operator has no cluster name configured: set the Helm value cluster",
            listed.join(", ")
        )),
        (_, here) if spec.look_from(|cluster| cluster.name == here) => Ok(()),
        (_, here) => Err(format!(
            "spec.clusters lists {} but not this cluster ({here}), so the operator creates nothing here: add this cluster to \
             spec.clusters, or delete the store from this cluster",
            listed.join(", ")
        )),
    }
}

/// Returns whether `instance` names an instance in another cluster. Returns false for a name that
/// is not of the form `STORE-N`.
#[must_use]
pub fn is_elsewhere(store: &PrivacyDataStore, instance: &str) -> bool {
    let here = store.spec.cluster().map(|cluster| cluster.first() / 100);
    !store.spec.other_clusters().is_empty()
        && names::cluster_of(&store.name_any(), instance)
            .is_some_and(|cluster| Some(cluster) != here)
}

/// Returns the remote instances that are ready.
pub fn serving(store: &PrivacyDataStore) -> impl Iterator<Item = &InstanceElsewhere> {
    let all = store.status.iter().flat_map(|s| &s.elsewhere);
    all.filter(|entry| entry.ready == Some(true))
}

/// Returns the system identifier of the bootstrap cluster, if that cluster is remote. Any of its
/// instances may have run `initdb`, not only the expected one.
#[must_use]
pub fn database(store: &PrivacyDataStore) -> Option<String> {
    let founder = names::cluster_of(&store.name_any(), &founder(store)?);
    let all = store.status.iter().flat_map(|s| &s.elsewhere);
    let mut there = all.filter(|e| names::cluster_of(&store.name_any(), &e.name) == founder);
    there.find_map(|e| e.system_identifier.clone())
}

/// Returns the fingerprint of the shared Secret of a multi-cluster store.
#[must_use]
pub fn shared_secret(observed: &Observed) -> Option<&str> {
    let several = !observed.store.spec.other_clusters().is_empty();
    let shared = observed.shared.as_ref().filter(|_| several)?;
    shared.as_ref().ok().map(|s| s.fingerprint.as_str())
}

/// Returns a message if the shared Secret has different passwords in another cluster.
#[must_use]
pub fn differing_secret(observed: &Observed) -> Option<String> {
    let (store, ours) = (&observed.store, shared_secret(observed)?);
    let all = store.status.iter().flat_map(|s| &s.elsewhere);
    let differs = |e: &&InstanceElsewhere| e.shared_secret.as_deref().is_some_and(|s| s != ours);
    let numbers: BTreeSet<_> = all
        .filter(differs)
        .map(|e| names::cluster_of(&store.name_any(), &e.name))
        .collect();
    let others = store.spec.other_clusters().iter();
    let others = others.filter(|c| numbers.contains(&Some(c.first() / 100)));
    let others: Vec<&str> = others.map(|c| c.name.as_str()).collect();
    (!others.is_empty()).then(|| {
        format!(
            "the Secret named in spec.sharedSecretRef has different passwords in this cluster and in {}, so some clients will fail to \
             authenticate: apply the same Secret in every cluster",
            others.join(", ")
        )
    })
}

/// Returns whether any local or remote instance cannot reach the bucket witness.
fn is_witness_silent(store: &PrivacyDataStore) -> bool {
    let status = store.status.iter();
    let here = status.clone().flat_map(|s| &s.instances);
    let elsewhere = status.flat_map(|s| &s.elsewhere);
    let mut all = here
        .map(|e| e.witness_silent)
        .chain(elsewhere.map(|e| e.witness_silent));
    all.any(|silent| silent == Some(true))
}

/// Returns a message if the store needs its bucket witness but the witness is not voting, so that
/// losing half of the instances would lose the quorum.
#[must_use]
pub fn lacks_witness(store: &PrivacyDataStore) -> Option<String> {
    store.spec.witness.as_ref()?;
    let agreed = store.status.as_ref()?.configuration.as_ref()?;
    let instances = agreed
        .voters
        .iter()
        .filter(|v| Some(*v) != agreed.witness.as_ref());
    let votes = agreed.has_witness_in_bucket() && !is_witness_silent(store);
    let needed = instances.count().is_multiple_of(2);
    (needed && !votes).then(|| {
        "the bucket witness is not voting yet, or is not reachable from every instance. Without it, the store loses its quorum if \
         half of the instances fail. See status.instances[].message for the cause"
            .to_owned()
    })
}

/// Describes the workflows that would lose their roles at a failover to another cluster. The CRD refuses such an extension, but a store
/// may have been extended under an older CRD.
#[must_use]
pub fn workflow_conflict(store: &PrivacyDataStore) -> Option<String> {
    let grants = store.status.iter().flat_map(|status| &status.rights);
    let workflows: BTreeSet<&str> = grants.map(|grant| grant.workflow.as_str()).collect();
    (!workflows.is_empty() && !store.spec.other_clusters().is_empty()).then(|| {
        format!(
            "RightsWorkflow {} cannot use a multi-cluster store, because a failover to another cluster would revoke its database \
             roles: remove the other clusters from spec.clusters, or stop using this store in the workflow",
            Vec::from_iter(workflows).join(", ")
        )
    })
}

/// Returns the last known status of a remote instance.
#[must_use]
pub fn entry<'a>(store: &'a PrivacyDataStore, instance: &str) -> Option<&'a InstanceElsewhere> {
    let mut all = store.status.iter().flat_map(|s| &s.elsewhere);
    all.find(|entry| entry.name == instance)
}

/// Returns the expected bootstrap primary of a new store, if it is in another cluster. It is not
/// recorded as the primary here until a local instance has had contact with it.
#[must_use]
pub fn founder(store: &PrivacyDataStore) -> Option<String> {
    let founding = store.spec.founding_cluster()?;
    let elsewhere = Some(&founding.name) != store.spec.cluster().map(|here| &here.name);
    elsewhere.then(|| names::instance(&store.name_any(), founding.first()))
}

/// Returns the names of the replication slots of remote instances.
#[must_use]
pub fn slots(store: &PrivacyDataStore) -> BTreeSet<String> {
    let all = store.status.iter().flat_map(|s| &s.elsewhere);
    all.map(|entry| names::replication_slot(&entry.name))
        .collect()
}

/// Returns the host names of the remote instances.
#[must_use]
pub fn hosts(store: &PrivacyDataStore) -> Vec<String> {
    let name = store.name_any();
    let mut others: Vec<&Cluster> = store.spec.other_clusters().iter().collect();
    others.sort_by_key(|cluster| cluster.first());
    let of_cluster = |cluster: &&Cluster| {
        // Prefer the reported instance names, because an instance may have been given another
        // number.
        let its = |e: &&InstanceElsewhere| {
            names::cluster_of(&name, &e.name) == Some(cluster.first() / 100)
        };
        let all = store.status.iter().flat_map(|s| &s.elsewhere).filter(its);
        let mut said: Vec<String> = all.map(|e| e.name.clone()).collect();
        if said.is_empty() {
            said = cluster.instances(&name).collect();
        }
        said.sort_by_key(|instance| names::slot(&name, instance));
        let addresses = said.iter().filter_map(|i| cluster.address_of(i));
        addresses.collect::<Vec<_>>()
    };
    others.iter().flat_map(of_cluster).collect()
}

/// Returns whether the other clusters allow a local instance to be taken down now: all remote
/// voters are ready, and this cluster's time slot has just started.
///
/// Time slots are used because each operator has only a delayed view of the others, so they cannot
/// agree on one disruption at a time.
#[must_use]
pub fn lets_one_go(observed: &Observed, now: Timestamp) -> bool {
    let store = &observed.store;
    let Some(here) = store.spec.cluster() else {
        return true;
    };
    let others = store.spec.other_clusters();
    if others.is_empty() {
        return true;
    }
    let before = others.iter().filter(|c| c.first() < here.first()).count();
    let clusters = i64::try_from(others.len() + 1).unwrap_or(1);
    let at = now.as_second();
    let ours = (at / TURN) % clusters == i64::try_from(before).unwrap_or(0);
    // Only voters are considered. An instance that is still joining blocks nothing.
    let agreed = store.status.as_ref().and_then(|s| s.configuration.as_ref());
    let Some(agreed) = agreed else {
        return false;
    };
    // If a voting witness is unreachable, replacing an instance would lose a second vote. A witness
    // that does not vote yet must not block replacements, because older pods lack its credentials.
    if agreed.has_witness_in_bucket() && is_witness_silent(store) {
        return false;
    }
    let voters = agreed.voters.iter();
    let instances = voters.filter(|voter| Some(*voter) != agreed.witness.as_ref());
    let mut away = instances.map(|voter| instance_of(voter));
    let serves = |name: &str| {
        !is_elsewhere(store, name) || entry(store, name).is_some_and(|e| e.ready == Some(true))
    };
    ours && at % TURN < BEGINNING && away.all(serves)
}

/// Returns whether an instance may be evicted. A multi-cluster store allows this only while one of
/// its nodes is cordoned and [`allows_disruption`] is true.
#[must_use]
pub fn lets_one_be_evicted(observed: &Observed, now: Timestamp) -> bool {
    observed.store.spec.other_clusters().is_empty()
        || (is_being_emptied(observed) && lets_one_go(observed, now))
}

fn is_being_emptied(observed: &Observed) -> bool {
    let node = |pod: &Pod| pod.spec.as_ref()?.node_name.clone();
    let mut nodes = observed.pods.iter().filter_map(node);
    nodes.any(|node| observed.emptied.contains(&node))
}

/// Returns the requeue delay if the store is waiting for this cluster's time slot.
#[must_use]
pub fn until_turn(observed: &Observed, outdated: bool) -> Option<std::time::Duration> {
    let several = !observed.store.spec.other_clusters().is_empty();
    let several = several && (outdated || is_being_emptied(observed));
    // Shorter than the start window, so that no slot is missed.
    several.then(|| std::time::Duration::from_secs(10))
}
