//! Computes what an instance manager reports to its local API server about the instances in other
//! Kubernetes clusters. This applies when one store spans several Kubernetes clusters. A store is a
//! replicated PostgreSQL cluster. The functions here are pure.
//!
//! Each Kubernetes cluster has its own store object, Services and operator. One local instance, the
//! *reporter*, writes the remote state for them. It is the lowest-numbered ready instance. A local
//! primary always reports too.
//!
//! The failover configuration (primary, voters and quorum) is reported only once a majority has
//! accepted it, because the operator deletes pods based on it.

use std::collections::BTreeSet;

use crate::agent::voter_ids::instance_of;
use crate::apiserver::store_view::Endpoints;
use domicile_api::privacy_data_store::{InstanceElsewhere, InstanceStatus};
use domicile_api::{PrivacyDataStore, names};
use domicile_failover::Configuration;

/// The state of the remote clusters, as reported to the local API server.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RemoteStatus {
    pub(super) instances: Vec<InstanceElsewhere>,
    /// The configuration that the remote primary has agreed on with the voters.
    pub(super) configuration: Option<Configuration<String>>,
    /// The endpoint of the remote primary.
    pub(super) read_write: Option<Endpoints>,
    /// The endpoints that serve reads for the local cluster.
    pub(super) read_only: Option<Endpoints>,
}

fn is_in_local_cluster(store: &str, me: &str, instance: &str) -> bool {
    names::cluster_of(store, instance) == names::cluster_of(store, me)
}

/// Returns the status that `me` must report, if it is the reporter or the `serving` primary.
/// Returns `None` otherwise, and for a store without remote clusters. `primary_configuration` comes
/// from the current primary's heartbeats.
pub(super) fn build_remote_status(
    merged_store: &PrivacyDataStore,
    me: &str,
    serving: bool,
    primary_configuration: Option<&Configuration<String>>,
) -> Option<RemoteStatus> {
    let store = merged_store.metadata.name.as_deref()?;
    if !merged_store.spec.is_multi_cluster() {
        return None;
    }
    let instances = &merged_store.status.as_ref()?.instances;
    let (local, remote): (Vec<&InstanceStatus>, Vec<_>) = instances
        .iter()
        .partition(|entry| is_in_local_cluster(store, me, &entry.name));
    let primary_configuration =
        primary_configuration.filter(|c| !is_in_local_cluster(store, me, instance_of(&c.primary)));
    if !serving && select_reporter(store, &local) != Some(me) {
        return None;
    }
    let mut status = RemoteStatus {
        instances: remote
            .iter()
            .map(|entry| to_remote_instance(entry))
            .collect(),
        ..RemoteStatus::default()
    };
    status.instances.sort_by(|a, b| a.name.cmp(&b.name));
    if let Some(configuration) = primary_configuration.filter(|_| !serving) {
        let address = |entry: &InstanceStatus| entry.address.as_deref()?.parse().ok();
        let term = i64::try_from(configuration.term).unwrap_or(i64::MAX);
        let name = instance_of(&configuration.primary);
        let primary = remote.iter().find(|entry| entry.name == name);
        let primary = primary.and_then(|entry| address(entry));
        status.read_write = primary.map(|ip| Endpoints {
            addresses: BTreeSet::from([ip]),
            term,
        });
        let is_ready_standby =
            |entry: &&&InstanceStatus| entry.ready == Some(true) && entry.name != name;
        // If no local standby is ready, remote standbys serve the reads.
        let has_local_standby = local.iter().any(|entry| is_ready_standby(&entry));
        let standbys = if has_local_standby { &local } else { &remote };
        let standbys = standbys.iter().filter(is_ready_standby);
        status.read_only = Some(Endpoints {
            addresses: standbys.filter_map(|entry| address(entry)).collect(),
            term,
        });
        status.configuration = Some(configuration.clone());
    }
    Some(status)
}

/// Returns the lowest-numbered ready instance, or the lowest-numbered instance if none is ready.
fn select_reporter<'a>(store: &str, local: &[&'a InstanceStatus]) -> Option<&'a str> {
    let first = local
        .iter()
        .min_by_key(|entry| (entry.ready != Some(true), names::slot(store, &entry.name)));
    first.map(|entry| entry.name.as_str())
}

fn to_remote_instance(entry: &InstanceStatus) -> InstanceElsewhere {
    InstanceElsewhere {
        name: entry.name.clone(),
        region: entry.region.clone(),
        role: entry.role,
        ready: entry.ready,
        durable: entry.durable,
        commits_wait: entry.commits_wait,
        volume_full: entry.volume_full,
        term: entry.term,
        system_identifier: entry.system_identifier.clone(),
        restore_id: entry.restore_id.clone(),
        volume_wanted: entry.volume_wanted.clone(),
        declared: entry.declared.clone(),
        feature_level: entry.feature_level,
        records_erasures: entry.records_erasures,
        archive_trouble: entry.archive_trouble.clone(),
        upgrade: entry.upgrade.clone(),
        witness_silent: entry.witness_silent,
        shared_secret: entry.shared_secret.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_failover::{Durability, SyncQuorum};
    use serde_json::json;

    fn store(clusters: &[i32]) -> PrivacyDataStore {
        let cluster = |first: &i32| json!({ "name": format!("c{first}"), "firstInstance": first, "placement": [] });
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" },
                      "clusters": clusters.iter().map(cluster).collect::<Vec<_>>() },
            "status": { "instances": [
                { "name": "s-101", "ready": false, "address": "10.0.0.1" }, { "name": "s-102", "ready": true, "address": "10.0.0.2" },
                { "name": "s-1", "ready": true, "role": "Primary", "address": "192.0.2.1" },
            ] },
        }))
        .unwrap()
    }

    fn configuration_with_primary(primary: &str) -> Configuration<String> {
        Configuration {
            term: 4,
            version: 2,
            primary: primary.to_owned(),
            voters: BTreeSet::new(),
            witness: None,
            sync: SyncQuorum::default(),
            durability: Durability::Required,
            may_be_primary: BTreeSet::new(),
        }
    }

    #[test]
    fn first_ready_instance_routes_to_remote_primary() {
        let (merged_store, remote_configuration) =
            (store(&[101, 1]), configuration_with_primary("s-1/x"));
        assert_eq!(
            build_remote_status(&merged_store, "s-101", false, Some(&remote_configuration)),
            None
        );
        let status =
            build_remote_status(&merged_store, "s-102", false, Some(&remote_configuration))
                .unwrap();
        let endpoints = |ip: [u8; 4]| {
            Some(Endpoints {
                addresses: BTreeSet::from([ip.into()]),
                term: 4,
            })
        };
        assert_eq!(status.read_write, endpoints([192, 0, 2, 1]));
        assert_eq!(status.read_only, endpoints([10, 0, 0, 2]));
        assert_eq!(status.instances.len(), 1);
        // Without heartbeats from a remote primary, no primary is reported.
        let silent = build_remote_status(&merged_store, "s-102", false, None).unwrap();
        assert_eq!((silent.configuration, silent.read_write), (None, None));
        // A local primary reports the configuration and endpoints by itself.
        let from_primary = build_remote_status(&merged_store, "s-101", true, None).unwrap();
        assert_eq!(
            (from_primary.instances.len(), from_primary.read_write),
            (1, None)
        );
        assert_eq!(
            build_remote_status(&store(&[101]), "s-102", false, Some(&remote_configuration)),
            None
        );
    }
}
