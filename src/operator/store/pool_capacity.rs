//! Computes the `PoolsFit` condition of a store: whether the connections that its PgBouncer poolers
//! can open stay below PostgreSQL's `max_connections`.
//!
//! The condition does not affect `Ready`: oversized pools do no harm until they are all busy at the
//! same time. A limit that Domicile's own connections exhaust does affect it.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::runtime::events::{Event, EventType};

use super::image;
use crate::common::owned_objects::{EVENT_ACTION, truncate_note};
use crate::coordination::CoordinationError;
use domicile_api::conditions::{ConditionDraft, POOLS_FIT, reasons};
use domicile_api::privacy_data_store::PrivacyDataStoreSpec;
use domicile_api::{PrivacyDataStore, parameters};
use domicile_coordination::ClusterView;
use domicile_coordination::store_declaration::{self, StoreDeclaration};

/// The sessions of the instance manager and of an idle workflow with one worker. PostgreSQL hands
/// out the unreserved connections first, even to roles that may use the reserved ones.
const IDLE_CONNECTIONS: u64 = 10;

/// Returns the `PoolsFit` condition, or `None` for a store without poolers in this cluster.
#[must_use]
pub fn condition(
    store: &PrivacyDataStore,
    clusters: &Result<ClusterView, CoordinationError>,
) -> Option<ConditionDraft> {
    let spec = &store.spec;
    spec.pooler.as_ref()?;
    let remote = match remote_pool_size(clusters) {
        Ok(size) => size,
        Err(error) => {
            let message = format!("failed to count the poolers of the other clusters: {error}");
            return Some(ConditionDraft::unknown(
                POOLS_FIT,
                reasons::NOT_COORDINATED,
                message,
            ));
        }
    };
    let unsigned = |number: i32| u64::try_from(number).unwrap_or(0);
    let per_database = store_declaration::pool_size(store) + remote;
    let declared = spec.roles.iter();
    let pooled: u64 = declared
        .map(|role| (role.name.as_str(), role.connection_limit))
        .chain([(spec.database.owner.as_str(), None)])
        .map(|(role, limit)| {
            (count_databases(spec, role) * per_database).min(limit.map_or(u64::MAX, unsigned))
        })
        .sum();
    let max = parameters::max_connections(&spec.postgres.parameters);
    let available = max.saturating_sub(count_reserved(store, max));
    let scope = if remote > 0 { " of all clusters" } else { "" };
    let summary = format!(
        "the poolers{scope} can open {pooled} connections, and PostgreSQL has {available} for applications (max_connections is {max})"
    );
    Some(if pooled < available {
        ConditionDraft::new(POOLS_FIT, true, reasons::AS_SPECIFIED, summary)
    } else {
        let message = format!(
            "{summary}, so busy pools can lock out direct clients: lower spec.pooler.connections, set connectionLimit on roles, or raise max_connections"
        );
        ConditionDraft::new(POOLS_FIT, false, reasons::POOLS_TOO_LARGE, message)
    })
}

/// Returns why applications cannot connect to a store whose workflow holds all their connections.
#[must_use]
pub fn lockout_message(store: &PrivacyDataStore) -> Option<String> {
    let mut grants = store.status.iter().flat_map(|status| &status.rights);
    let workflow = &grants.find(|grant| grant.ledger)?.workflow;
    let max = parameters::max_connections(&store.spec.postgres.parameters);
    let available = max.saturating_sub(count_reserved(store, max));
    // The instances skip and report a value that their own two sessions would exhaust.
    (3..=IDLE_CONNECTIONS).contains(&available).then(|| {
        format!(
            "max_connections {max} leaves {available} connections for applications, and Domicile uses about {IDLE_CONNECTIONS} of them \
             while RightsWorkflow {workflow} runs a worker: raise it in spec.postgres.parameters"
        )
    })
}

/// Sums the pool sizes of the other clusters, whose poolers connect to the same primary.
fn remote_pool_size(
    clusters: &Result<ClusterView, CoordinationError>,
) -> Result<u64, CoordinationError> {
    let view = clusters.as_ref().map_err(Clone::clone)?;
    let mut declarations = view.declarations::<StoreDeclaration>(store_declaration::RECORD)?;
    declarations.remove(view.local());
    Ok(declarations.values().map(|remote| remote.pool_size).sum())
}

/// Counts the databases that the spec lets `role` connect to: the application's, and those that it
/// owns directly or through `memberOf`.
fn count_databases(spec: &PrivacyDataStoreSpec, role: &str) -> u64 {
    let (mut groups, mut pending) = (BTreeSet::new(), vec![role]);
    while let Some(name) = pending.pop() {
        if groups.insert(name) {
            let declared = spec.roles.iter().filter(|role| role.name == name);
            pending.extend(
                declared
                    .flat_map(|role| &role.member_of)
                    .map(String::as_str),
            );
        }
    }
    let owners = spec.databases.iter();
    let owners = owners.map(|database| database.owner.as_deref().unwrap_or(&spec.database.owner));
    1 + owners
        .map(|owner| u64::from(groups.contains(owner)))
        .sum::<u64>()
}

/// Counts the connections that applications cannot use. Until an instance reports its version,
/// assumes one with `reserved_connections`.
fn count_reserved(store: &PrivacyDataStore, max_connections: u64) -> u64 {
    let instances = store.status.iter().flat_map(|status| &status.instances);
    let reserved = match instances.filter_map(image::major_version).min() {
        Some(..16) => 0,
        _ => parameters::reserved_connections(max_connections),
    };
    parameters::SUPERUSER_CONNECTIONS + reserved
}

/// Returns a warning event when `PoolsFit` has become False.
#[must_use]
pub fn warning(old: &[Condition], new: &[Condition]) -> Option<Event> {
    let too_large = |c: &&Condition| c.type_ == POOLS_FIT && c.status == "False";
    let condition = new.iter().find(too_large)?;
    (!old.iter().any(|c| too_large(&c))).then(|| Event {
        type_: EventType::Warning,
        reason: condition.reason.clone(),
        note: Some(truncate_note(&condition.message)),
        action: EVENT_ACTION.to_owned(),
        secondary: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn assess(version: &str, extra: &Value) -> ConditionDraft {
        let mut store = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": {
                "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" },
                "placement": [{ "region": "a", "instances": 2 }], "pooler": { "image": "pgbouncer:1" },
            },
            "status": { "instances": [{ "name": "s-1", "postgresVersion": version }] },
        });
        for (field, value) in extra.as_object().unwrap() {
            store["spec"][field] = value.clone();
        }
        let store = serde_json::from_value(store).unwrap();
        condition(&store, &Ok(ClusterView::local_only(&store))).unwrap()
    }

    #[test]
    fn compares_total_pool_size_with_unreserved_connections() {
        let second_role = json!({ "roles": [{ "name": "billing" }] });
        let limited =
            |limit: i32| json!({ "roles": [{ "name": "billing", "connectionLimit": limit }] });
        let inherited = json!({
            "databases": [{ "name": "invoices", "owner": "a" }],
            "roles": [{ "name": "a" }, { "name": "b", "memberOf": ["a", "c"] }, { "name": "c", "memberOf": ["b"] }],
            "postgres": { "parameters": { "max_connections": "400" } },
        });
        for (version, spec, pooled, available, fits) in [
            ("17.6", json!({}), 40, 72, true),
            ("17.6", second_role.clone(), 80, 72, false),
            ("15.14", second_role, 80, 90, true),
            (
                "17.6",
                json!({ "databases": [{ "name": "other" }] }),
                80,
                72,
                false,
            ),
            ("17.6", limited(31), 71, 72, true),
            ("17.6", limited(32), 72, 72, false),
            ("17.6", inherited, 280, 372, true),
        ] {
            let condition = assess(version, &spec);
            let numbers = format!("open {pooled} connections, and PostgreSQL has {available} for");
            assert!(
                condition.message.contains(&numbers),
                "{spec}: {condition:?}"
            );
            assert_eq!(condition.status, Some(fits), "{spec}");
        }
    }
}
