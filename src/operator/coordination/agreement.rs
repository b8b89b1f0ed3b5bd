//! Computes the `ClustersAgree` condition of a multi-cluster store, which names each cluster whose
//! manifest or release differs from the local one. This module is pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::CoordinationError;
use domicile_api::PrivacyDataStore;
use domicile_api::conditions::{CLUSTERS_AGREE, ConditionDraft, reasons};
use domicile_api::privacy_data_store::PrivacyDataStoreSpec;
use domicile_coordination::ClusterView;
use domicile_coordination::store_declaration::{self, StoreDeclaration};

/// The fields that affect the whole store. The others, such as images, resources, credentials and
/// the pooler, may differ between clusters.
const COMPARED_FIELDS: [&str; 16] = [
    "/database/name",
    "/database/owner",
    "/databases",
    "/roles",
    "/durability",
    "/failover",
    "/postgres/parameters",
    "/postgres/hba",
    "/postgres/personalDataInLogs",
    "/maintenanceWindow",
    "/backup/locationRef",
    "/backup/schedule",
    "/backup/keepDays",
    "/backup/tailSeconds",
    "/backup/recoveryRecipient",
    "/backup/drill",
];

/// Returns a short digest for comparing a field between clusters.
#[must_use]
pub fn digest(value: &Value) -> String {
    hex::encode(&Sha256::digest(value.to_string())[..8])
}

/// Returns the digest of each compared field, by field path.
#[must_use]
pub fn spec_digests(spec: &PrivacyDataStoreSpec) -> BTreeMap<String, String> {
    let fields = json!(spec);
    let digests = COMPARED_FIELDS.map(|pointer| {
        let value = fields.pointer(pointer).unwrap_or(&Value::Null);
        (format!("spec{}", pointer.replace('/', ".")), digest(value))
    });
    let clusters = spec.clusters.iter();
    let clusters: BTreeMap<_, _> = clusters
        .map(|c| (&c.name, (c.first(), &c.placement)))
        .collect();
    let clusters = ("spec.clusters".to_owned(), digest(&json!(clusters)));
    digests.into_iter().chain([clusters]).collect()
}

/// Returns the condition, or `None` for a single-cluster store. `connection_error` takes precedence
/// over `view`, which is then outdated.
#[must_use]
pub fn condition(
    store: &PrivacyDataStore,
    view: &Result<ClusterView, CoordinationError>,
    connection_error: Option<&CoordinationError>,
) -> Option<ConditionDraft> {
    if !store.spec.is_multi_cluster() {
        return None;
    }
    let compared = match (connection_error, view) {
        (Some(error), _) | (None, Err(error)) => Err(error.clone()),
        (None, Ok(view)) => compare(store, view),
    };
    Some(compared.unwrap_or_else(|error| {
        ConditionDraft::unknown(CLUSTERS_AGREE, reasons::NOT_COORDINATED, error.to_string())
    }))
}

fn compare(
    store: &PrivacyDataStore,
    view: &ClusterView,
) -> Result<ConditionDraft, CoordinationError> {
    if view.is_excluded() {
        return Err(CoordinationError::Excluded);
    }
    let local = StoreDeclaration::new(store, spec_digests(&store.spec));
    let declarations = view.declarations::<StoreDeclaration>(store_declaration::RECORD)?;
    let (mut differences, mut absent) = (Vec::new(), Vec::new());
    for cluster in view.members().into_iter().filter(|c| *c != view.local()) {
        let declaration = declarations.get(cluster);
        if declaration.is_none() || !view.is_connected(cluster) {
            absent.push(cluster);
        }
        let Some(remote) = declaration else {
            continue;
        };
        if remote.version != local.version {
            differences.push(format!(
                "cluster {cluster} runs Domicile {} instead of {}",
                remote.version, local.version
            ));
        }
        // Another release may compare other fields.
        let fields: BTreeSet<&str> = local
            .spec_digests
            .iter()
            .filter(|(field, own)| remote.spec_digests.get(*field).is_some_and(|d| d != *own))
            .map(|(field, _)| field.as_str())
            .collect();
        if !fields.is_empty() {
            let fields = Vec::from_iter(fields).join(", ");
            differences.push(format!("cluster {cluster} has a different {fields}"));
        }
    }
    Ok(if !differences.is_empty() {
        let message = format!(
            "{}: apply the same manifest and release in every cluster",
            differences.join("; ")
        );
        ConditionDraft::new(CLUSTERS_AGREE, false, reasons::CLUSTERS_DIFFER, message)
    } else if !absent.is_empty() {
        let message = format!(
            "no operator is connected from cluster {}: check that it is running, has the same release, and can reach the primary",
            absent.join(", ")
        );
        ConditionDraft::unknown(CLUSTERS_AGREE, reasons::CLUSTER_UNREACHABLE, message)
    } else {
        let message = "all clusters have the same release and store-wide settings";
        ConditionDraft::new(CLUSTERS_AGREE, true, reasons::AS_SPECIFIED, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store_in(local: &str) -> PrivacyDataStore {
        let mut store: PrivacyDataStore = serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": {
                "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" },
                "backup": { "locationRef": { "name": "vault" } },
                "clusters": [{ "name": "west", "placement": [] }, { "name": "east", "placement": [] }],
            },
        }))
        .unwrap();
        store.spec.set_local_cluster(|c| c.name == local);
        store
    }

    fn in_west(east: &PrivacyDataStore, version: &str, connected: &[&str]) -> ConditionDraft {
        let mut declaration = StoreDeclaration::new(east, spec_digests(&east.spec));
        declaration.version = version.to_owned();
        let mut view = ClusterView::local_only(east);
        view.declare(store_declaration::RECORD, &declaration)
            .unwrap();
        let (west, connected) = (store_in("west"), connected.iter().map(ToString::to_string));
        let view = ClusterView::new(&west, view.document().clone(), connected.collect());
        condition(&west, &Ok(view), None).unwrap()
    }

    #[test]
    fn names_the_cluster_and_the_field_that_differ() {
        let (mut east, version) = (store_in("east"), env!("CARGO_PKG_VERSION"));
        east.spec.storage.size = "2Gi".into();
        let reason = |connected| in_west(&east, version, connected).reason;
        assert_eq!(reason(&["west", "east"][..]), reasons::AS_SPECIFIED);
        assert_eq!(reason(&["west"]), reasons::CLUSTER_UNREACHABLE);

        east.spec.backup.as_mut().unwrap().keep_days += 1;
        let differing = in_west(&east, "9.9.9", &["west"]);
        assert_eq!(differing.reason, reasons::CLUSTERS_DIFFER);
        for part in [
            "east runs Domicile 9.9.9",
            "east has a different spec.backup.keepDays:",
        ] {
            assert!(differing.message.contains(part), "{}", differing.message);
        }
    }
}
