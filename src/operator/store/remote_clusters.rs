//! Gives the operator its view of the other Kubernetes clusters when a store spans several.
//! `status.elsewhere` lists the instances in those clusters. Each Kubernetes cluster has a range of
//! 100 instance numbers. The bootstrap cluster is the Kubernetes cluster that runs `initdb`.
//!
//! Each operator manages only the instances in its own cluster, and knows remote instances only
//! from what the local ones report. It never creates, assesses or removes anything in another
//! cluster. To avoid simultaneous disruptions, the clusters replace instances in rotating time
//! slots. This module is pure.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use kube::ResourceExt;

use super::build::is_in_node_maintenance;
use super::primary::instance_name;
use crate::coordination::CoordinationError;
use domicile_api::privacy_data_store::InstanceElsewhere;
use domicile_api::{PrivacyDataStore, names};
use domicile_coordination::{ClusterView, drill};

/// The length of each cluster's time slot for replacing an instance.
const TIME_SLOT_SECS: i64 = 60;
/// A replacement may start only this early in a time slot, so that the other clusters learn of it
/// before their own slots. The rest of the slot also absorbs some clock skew.
const START_WINDOW_SECS: i64 = 20;

/// Returns whether `instance` names an instance in another cluster. Returns false for a name that
/// is not of the form `STORE-N`.
#[must_use]
pub fn is_remote(store: &PrivacyDataStore, instance: &str) -> bool {
    let local = store.spec.cluster().map(|cluster| cluster.first() / 100);
    store.spec.is_multi_cluster()
        && names::cluster_of(&store.name_any(), instance)
            .is_some_and(|cluster| Some(cluster) != local)
}

/// Returns the remote instances that are ready.
pub fn ready_instances(store: &PrivacyDataStore) -> impl Iterator<Item = &InstanceElsewhere> {
    let remote = store.status.iter().flat_map(|s| &s.elsewhere);
    remote.filter(|entry| entry.ready == Some(true))
}

/// Returns an instance with data in the bootstrap cluster, if that cluster is remote. Any of its
/// instances may have run `initdb`, not only the expected one.
#[must_use]
pub fn initialized_bootstrap_instance(store: &PrivacyDataStore) -> Option<&InstanceElsewhere> {
    let bootstrap_cluster = names::cluster_of(&store.name_any(), &remote_bootstrap_primary(store)?);
    let remote = store.status.iter().flat_map(|s| &s.elsewhere);
    let mut candidates =
        remote.filter(|e| names::cluster_of(&store.name_any(), &e.name) == bootstrap_cluster);
    candidates.find(|e| e.system_identifier.is_some())
}

/// Returns whether any local or remote instance cannot reach the witness, a tie-breaking voter in
/// primary elections whose state is in a bucket.
fn is_witness_unreachable(store: &PrivacyDataStore) -> bool {
    let status = store.status.iter();
    let local = status.clone().flat_map(|s| &s.instances);
    let remote = status.flat_map(|s| &s.elsewhere);
    let mut silent_flags = local
        .map(|e| e.witness_silent)
        .chain(remote.map(|e| e.witness_silent));
    silent_flags.any(|silent| silent == Some(true))
}

/// Returns a message if the store needs its bucket witness but the witness is not voting, so that
/// losing half of the instances would lose the quorum.
#[must_use]
pub fn missing_witness_message(store: &PrivacyDataStore) -> Option<String> {
    store.spec.witness.as_ref()?;
    let configuration = store.status.as_ref()?.configuration.as_ref()?;
    let instances = configuration
        .voters
        .iter()
        .filter(|v| Some(*v) != configuration.witness.as_ref());
    let witness_votes = configuration.has_witness_in_bucket() && !is_witness_unreachable(store);
    let needed = instances.count().is_multiple_of(2);
    (needed && !witness_votes).then(|| {
        "the bucket witness is not voting yet, or is not reachable from every instance. Without it, the store loses its quorum if \
         half of the instances fail. See status.instances[].message for the cause"
            .to_owned()
    })
}

/// Returns the last known status of a remote instance.
#[must_use]
pub fn remote_status<'a>(
    store: &'a PrivacyDataStore,
    instance: &str,
) -> Option<&'a InstanceElsewhere> {
    let mut remote = store.status.iter().flat_map(|s| &s.elsewhere);
    remote.find(|entry| entry.name == instance)
}

/// Returns the instance that is expected to run `initdb` for a new store, if that instance is in
/// another Kubernetes cluster. The local status records it as the primary only after a local
/// instance has had contact with it.
#[must_use]
pub fn remote_bootstrap_primary(store: &PrivacyDataStore) -> Option<String> {
    let bootstrap_cluster = store.spec.bootstrap_cluster()?;
    let is_remote_cluster =
        Some(&bootstrap_cluster.name) != store.spec.cluster().map(|local| &local.name);
    is_remote_cluster.then(|| names::instance(&store.name_any(), bootstrap_cluster.first()))
}

/// Returns the names of the replication slots of remote instances.
#[must_use]
pub fn replication_slots(store: &PrivacyDataStore) -> BTreeSet<String> {
    let remote = store.status.iter().flat_map(|s| &s.elsewhere);
    remote
        .map(|entry| names::replication_slot(&entry.name))
        .collect()
}

/// Returns whether the other clusters allow a local instance to be taken down now: all remote
/// voters are ready, and this cluster's time slot has just started.
///
/// Time slots are used because each operator has only a delayed view of the others, so they cannot
/// agree on one disruption at a time.
#[must_use]
pub fn allows_disruption(store: &PrivacyDataStore, now: Timestamp) -> bool {
    let Some(local) = store.spec.cluster() else {
        return true;
    };
    let others = store.spec.other_clusters();
    if others.is_empty() {
        return true;
    }
    let position = others.iter().filter(|c| c.first() < local.first()).count();
    let clusters = i64::try_from(others.len() + 1).unwrap_or(1);
    let now_secs = now.as_second();
    let is_local_slot =
        (now_secs / TIME_SLOT_SECS) % clusters == i64::try_from(position).unwrap_or(0);
    is_local_slot && now_secs % TIME_SLOT_SECS < START_WINDOW_SECS && are_remote_voters_ready(store)
}

/// Returns whether the voters in the other clusters are ready, and a voting witness is reachable.
fn are_remote_voters_ready(store: &PrivacyDataStore) -> bool {
    // Only voters are considered. An instance that is still joining blocks nothing.
    let configuration = store.status.as_ref().and_then(|s| s.configuration.as_ref());
    let Some(configuration) = configuration else {
        return false;
    };
    // If a voting witness is unreachable, replacing an instance would lose a second vote. A witness
    // that does not vote yet must not block replacements, because older pods lack its credentials.
    if configuration.has_witness_in_bucket() && is_witness_unreachable(store) {
        return false;
    }
    let voters = configuration.voters.iter();
    let instances = voters.filter(|voter| Some(*voter) != configuration.witness.as_ref());
    let mut voter_names = instances.map(|voter| instance_name(voter));
    let is_local_or_ready = |name: &str| {
        !is_remote(store, name) || remote_status(store, name).is_some_and(|e| e.ready == Some(true))
    };
    voter_names.all(is_local_or_ready)
}

/// Returns whether an instance may be evicted. A multi-cluster store allows this only while one of
/// its nodes is `draining` and [`allows_disruption`] is true. During node maintenance, it suffices
/// that the remote voters are ready.
#[must_use]
pub fn allows_eviction(store: &PrivacyDataStore, draining: bool, now: Timestamp) -> bool {
    !store.spec.is_multi_cluster()
        || (is_in_node_maintenance(store) && are_remote_voters_ready(store))
        || (draining && allows_disruption(store, now))
}

/// Returns the requeue delay if a pod must wait for this cluster's time slot to be replaced or
/// evicted.
#[must_use]
pub fn time_slot_requeue_delay(
    store: &PrivacyDataStore,
    disruption_pending: bool,
) -> Option<Duration> {
    let waits_for_slot = disruption_pending && store.spec.is_multi_cluster();
    // Shorter than the start window, so that no time slot is missed.
    waits_for_slot.then(|| Duration::from_secs(10))
}

/// Returns whether a drill forbids replacing or evicting an instance of a multi-cluster store.
///
/// An unavailable coordination database does not, because a rolling update may be what creates it.
pub(super) fn drill_blocks_disruption(
    view: &Result<ClusterView, CoordinationError>,
    now: Timestamp,
) -> bool {
    match view {
        Ok(view) => drill::blocks_disruption(view, now),
        Err(error) => *error == CoordinationError::NotRead,
    }
}
