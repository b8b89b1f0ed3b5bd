//! Resolves the hosts through which the operator and the pods of a `RightsWorkflow` reach a
//! database in a store (PostgreSQL cluster).

use kube::ResourceExt;

use domicile_api::{PrivacyDataStore, names};
use domicile_shared::postgres::StoreDatabase;

/// Returns the connection settings for the database `name`, with every instance (PostgreSQL server)
/// of the store as a candidate host. Returns `None` while the store has no instances.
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
    let hosts: Vec<String> = instances
        .iter()
        .map(|i| format!("{}.{namespace}.svc", i.name))
        .collect();
    let port = names::POSTGRES_PORT;
    (!hosts.is_empty()).then_some(StoreDatabase {
        hosts,
        port,
        name,
        kept_volumes: Vec::new(),
    })
}
