//! Resolves the hosts through which the operator and the pods of a `RightsWorkflow` reach a
//! database in a store.

use kube::ResourceExt;

use domicile_api::privacy_data_store::{Cluster, InstanceElsewhere};
use domicile_api::{PrivacyDataStore, names};
use domicile_shared::postgres::StoreDatabase;

/// Returns the connection settings for the database `name`, with every instance (PostgreSQL server)
/// of the store as a candidate host. The local cluster must be first in `spec.clusters`. Returns
/// `None` while the store has no local instances.
#[must_use]
pub fn store_database(store: &PrivacyDataStore, name: String) -> Option<StoreDatabase> {
    let namespace = store.namespace().unwrap_or_default();
    let mut instances: Vec<_> = store.status.iter().flat_map(|s| &s.instances).collect();
    // An entry without a region belongs to an instance that no longer exists.
    instances.retain(|i| i.region.is_some());
    // Sort by instance number. All hosts are tried concurrently, and an order that followed the
    // primary would restart all pods on every failover.
    instances.sort_by_key(|i| names::slot(&store.name_any(), &i.name));
    // Use namespace-qualified names, as in the application's Secret, because the operator connects
    // from another namespace.
    let mut hosts: Vec<String> = instances
        .iter()
        .map(|i| format!("{}.{namespace}.svc", i.name))
        .collect();
    if hosts.is_empty() {
        return None;
    }
    hosts.extend(remote_hosts(store));
    let port = names::POSTGRES_PORT;
    Some(StoreDatabase {
        hosts,
        port,
        name,
        kept_volumes: Vec::new(),
    })
}

/// Narrows the hosts of `database` to the primary in the store's status. Returns `None` if that
/// instance is not one of the hosts.
#[must_use]
pub fn on_recorded_primary(
    store: &PrivacyDataStore,
    database: &StoreDatabase,
) -> Option<StoreDatabase> {
    let primary = store.status.as_ref()?.primary.as_deref()?;
    let host = database
        .hosts
        .iter()
        .find(|host| host.split('.').next() == Some(primary))?;
    Some(StoreDatabase {
        hosts: vec![host.clone()],
        ..database.clone()
    })
}

/// Returns the host names of the remote instances.
#[must_use]
pub fn remote_hosts(store: &PrivacyDataStore) -> Vec<String> {
    let name = store.name_any();
    let mut others: Vec<&Cluster> = store.spec.other_clusters().iter().collect();
    others.sort_by_key(|cluster| cluster.first());
    let cluster_hosts = |cluster: &&Cluster| {
        // Prefer the reported instance names, because an instance may have been given another
        // number.
        let is_in_cluster = |e: &&InstanceElsewhere| {
            names::cluster_of(&name, &e.name) == Some(cluster.first() / 100)
        };
        let remote = store
            .status
            .iter()
            .flat_map(|s| &s.elsewhere)
            .filter(is_in_cluster);
        let mut instance_names: Vec<String> = remote.map(|e| e.name.clone()).collect();
        if instance_names.is_empty() {
            instance_names = cluster.instances(&name).collect();
        }
        instance_names.sort_by_key(|instance| names::slot(&name, instance));
        let addresses = instance_names.iter().filter_map(|i| cluster.address_of(i));
        addresses.collect::<Vec<_>>()
    };
    others.iter().flat_map(cluster_hosts).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn narrows_the_hosts_to_the_recorded_primary() {
        let hosts = |primary: Option<&str>| {
            let store = serde_json::from_value(json!({
                "metadata": { "name": "s", "namespace": "ns" },
                "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "placement": [] },
                "status": { "primary": primary, "instances": [{ "name": "s-2", "region": "r" }, { "name": "s-10", "region": "r" }] },
            }))
            .unwrap();
            let database = store_database(&store, "ledger".into()).unwrap();
            on_recorded_primary(&store, &database).map(|database| database.hosts)
        };
        assert_eq!(hosts(Some("s-10")).unwrap(), ["s-10.ns.svc"]);
        assert_eq!(hosts(Some("s-1")), None);
        assert_eq!(hosts(None), None);
    }
}
