//! The parts of a store object that its other clusters need, and the rules for merging them.
//!
//! Privileges, drill databases and retained volumes are united, so a failover to another cluster
//! revokes nothing, and a removal takes effect when the last cluster has applied it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{ClusterView, RecordError};
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::{InstanceStatus, RightsAccess, TableAccess};

pub const RECORD: &str = "store";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StoreDeclaration {
    /// The operator's release.
    pub version: String,
    /// A digest of each spec field that should be equal in all clusters, by field path.
    pub spec_digests: BTreeMap<String, String>,
    pub rights: Vec<RightsAccess>,
    pub drills: Vec<String>,
    pub retained_volumes: Vec<String>,
    /// See [`pool_size`].
    pub pool_size: u64,
    /// The fields that `status.elsewhere` lacks. None of them changes while the store is idle.
    pub instances: Vec<InstanceStatus>,
}

impl StoreDeclaration {
    #[must_use]
    pub fn new(store: &PrivacyDataStore, spec_digests: BTreeMap<String, String>) -> Self {
        let status = store.status.clone().unwrap_or_default();
        let name_and_reports = |instance: InstanceStatus| {
            let name = instance.name.clone();
            let named = InstanceStatus {
                name,
                ..InstanceStatus::default()
            };
            with_reports(named, instance)
        };
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            spec_digests,
            rights: status.rights,
            drills: status.drills,
            retained_volumes: status.kept_volumes,
            pool_size: pool_size(store),
            instances: status.instances.into_iter().map(name_and_reports).collect(),
        }
    }
}

/// Returns how many connections the local poolers together can open per role and database.
#[must_use]
pub fn pool_size(store: &PrivacyDataStore) -> u64 {
    let unsigned = |number: i32| u64::try_from(number).unwrap_or(0);
    let pooler = store.spec.pooler.as_ref();
    pooler.map_or(0, |p| unsigned(p.instances) * unsigned(p.connections))
}

fn with_reports(instance: InstanceStatus, reports: InstanceStatus) -> InstanceStatus {
    InstanceStatus {
        zone: reports.zone.or(instance.zone.clone()),
        trusts: reports.trusts,
        signed_by: reports.signed_by,
        rights_troubles: reports.rights_troubles,
        cleaned_before: reports.cleaned_before,
        drills: reports.drills,
        failed_backup: reports.failed_backup,
        ..instance
    }
}

/// Adds the other clusters' privileges, drill databases and retained volumes to the status, and
/// completes the remote instances that are in `status.instances`.
pub fn merge_into(store: &mut PrivacyDataStore, view: &ClusterView) -> Result<(), RecordError> {
    let mut declarations = view.declarations::<StoreDeclaration>(RECORD)?;
    declarations.remove(view.local());
    for remote in declarations.into_values() {
        let status = store.status.get_or_insert_default();
        for access in remote.rights {
            let mut entries = status.rights.iter_mut();
            match entries.find(|entry| entry.workflow == access.workflow) {
                Some(entry) => {
                    entry.ledger |= access.ledger;
                    entry.owner_login |= access.owner_login;
                    entry.content_scan |= access.content_scan;
                    entry.databases.extend(access.databases);
                    entry.databases.sort();
                    entry.databases.dedup();
                    entry.ledger_login |= access.ledger_login;
                    entry.tables = merge_table_access(entry.tables.drain(..).chain(access.tables));
                }
                None => status.rights.push(access),
            }
        }
        for (names, added) in [
            (&mut status.drills, remote.drills),
            (&mut status.kept_volumes, remote.retained_volumes),
        ] {
            names.extend(added);
            names.sort();
            names.dedup();
        }
        for reports in remote.instances {
            if let Some(entry) = status.instances.iter_mut().find(|i| i.name == reports.name) {
                *entry = with_reports(std::mem::take(entry), reports);
            }
        }
    }
    // The primary drops the database of an expired run, even if its coordinator never returns.
    if let Some(status) = store
        .status
        .as_mut()
        .filter(|s| view.is_multi_cluster() && !s.drills.is_empty())
    {
        let open = crate::drill::current_run(view)?.map(|run| run.name);
        status.drills.retain(|run| Some(run) == open.as_ref());
    }
    Ok(())
}

/// Returns the store with the instances, privileges and retained volumes of all clusters.
pub fn whole_store(
    store: &PrivacyDataStore,
    view: &ClusterView,
) -> Result<PrivacyDataStore, RecordError> {
    let mut whole = store.with_remote_instances();
    merge_into(&mut whole, view)?;
    Ok(whole)
}

/// Unites the privileges on each table, and sorts them by table.
pub fn merge_table_access(entries: impl IntoIterator<Item = TableAccess>) -> Vec<TableAccess> {
    let mut by_name: BTreeMap<String, TableAccess> = BTreeMap::new();
    for entry in entries {
        let table = by_name.entry(entry.table.clone()).or_insert(TableAccess {
            table: entry.table,
            ..TableAccess::default()
        });
        table.delete |= entry.delete;
        table.referenced |= entry.referenced;
        table.clear_columns.extend(entry.clear_columns);
        table.clear_columns.sort();
        table.clear_columns.dedup();
    }
    by_name.into_values().collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::{from_value, json};

    use super::*;
    use crate::view::tests::store_in;

    #[test]
    fn the_whole_store_unites_the_clusters() {
        let (mut west, mut east) = (store_in(&["west", "east"]), store_in(&["east", "west"]));
        let trouble = json!([{ "workflow": "w", "message": "no table", "blocks": true }]);
        east.status = from_value(json!({
            "rights": [
                { "workflow": "w", "ledger": true, "tables": [{ "table": "t", "delete": true }] },
                { "workflow": "only-east" },
            ],
            "keptVolumes": ["s-102"],
            "instances": [{ "name": "s-101", "ready": true, "rightsTroubles": trouble }],
        }))
        .unwrap();
        west.status = from_value(json!({
            "rights": [{ "workflow": "w", "tables": [{ "table": "t", "clearColumns": ["c"] }] }],
            "elsewhere": [{ "name": "s-101", "ready": false }],
        }))
        .unwrap();
        let mut view = ClusterView::local_only(&east);
        let declaration = StoreDeclaration::new(&east, BTreeMap::new());
        view.declare(RECORD, &declaration).unwrap();

        let view = ClusterView::new(&west, view.document().clone(), BTreeSet::new());
        let expected = from_value(json!({
            "rights": [
                { "workflow": "w", "ledger": true, "tables": [{ "table": "t", "delete": true, "clearColumns": ["c"] }] },
                { "workflow": "only-east" },
            ],
            "keptVolumes": ["s-102"],
            "instances": [{ "name": "s-101", "ready": false, "rightsTroubles": trouble }],
        }));
        assert_eq!(whole_store(&west, &view).unwrap().status, expected.unwrap());
    }
}
