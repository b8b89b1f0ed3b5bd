//! Derives from the `PrivacyDataStore` resource which PostgreSQL instances should vote in elections
//! of the primary, and which may be elected. The failover agent passes the result to the election
//! state machine. The functions here are pure.

use std::collections::BTreeSet;

use super::voter_ids;
use crate::multi_cluster::report::cluster_number;
use domicile_api::{PrivacyDataStore, names};
use domicile_failover::{Configuration, DesiredConfiguration, Durability};

/// Returns the desired voters and primary candidates: the instances that the operator lists, with
/// the volume IDs that they report. The result excludes the witness (the tie-breaking voter without
/// data).
///
/// `me` is this instance's voter ID (`NAME/VOLUME`), and `current` holds the voters and candidates
/// agreed on so far.
pub(super) fn desired_configuration(
    store: &PrivacyDataStore,
    current: Option<&Configuration<String>>,
    me: &str,
    durability: Durability,
) -> DesiredConfiguration<String> {
    let mut desired = DesiredConfiguration {
        durability,
        ..DesiredConfiguration::default()
    };
    for entry in store.status.iter().flat_map(|s| &s.instances) {
        let ids = match &entry.id {
            // This instance knows its own volume ID. The one in the status may be stale.
            _ if entry.name == voter_ids::instance_of(me) => vec![me.to_owned()],
            Some(id) => vec![voter_ids::instance_voter_id(&entry.name, id)],
            // No volume ID was reported, so keep the current voter.
            None => current
                .into_iter()
                .flat_map(|c| &c.voters)
                .filter(|v| voter_ids::instance_of(v) == entry.name)
                .cloned()
                .collect(),
        };
        if entry.may_be_primary == Some(false) {
            desired.barred.extend(ids.iter().cloned());
        }
        if entry.leaving == Some(true) {
            continue;
        }
        for id in ids {
            let eligible = match entry.may_be_primary {
                Some(eligible) => eligible,
                // Unset, so keep the current eligibility.
                None => current.is_some_and(|c| c.may_be_primary.contains(&id)),
            };
            if eligible {
                desired.may_be_primary.insert(id.clone());
            }
            desired.voters.insert(id);
        }
    }
    for (voter, eligible) in voters_of_unreported_clusters(store, current) {
        desired.voters.insert(voter.clone());
        if eligible {
            desired.may_be_primary.insert(voter);
        }
    }
    desired.voters.insert(me.to_owned());
    desired
}

/// Returns the current voters of the remote Kubernetes clusters that have never reported, as pairs
/// of (voter ID, whether it may currently become primary).
fn voters_of_unreported_clusters(
    store: &PrivacyDataStore,
    current: Option<&Configuration<String>>,
) -> Vec<(String, bool)> {
    let name = store.metadata.name.as_deref().unwrap_or_default();
    let cluster = |instance: &str| names::cluster_of(name, instance);
    let entries = store.status.iter().flat_map(|s| &s.instances);
    let reported: BTreeSet<Option<u32>> = entries
        .filter(|entry| entry.id.is_some())
        .map(|entry| cluster(&entry.name))
        .collect();
    let others = store.spec.other_clusters().iter().map(cluster_number);
    let silent: BTreeSet<Option<u32>> =
        others.map(Some).filter(|c| !reported.contains(c)).collect();
    let voters = current.into_iter().flat_map(|c| {
        let voter_ids = c.voters.iter();
        voter_ids.map(|voter| (voter, c.may_be_primary.contains(voter)))
    });
    voters
        .filter(|(voter, _)| silent.contains(&cluster(voter_ids::instance_of(voter))))
        .map(|(voter, eligible)| (voter.clone(), eligible))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_failover::SyncQuorum;
    use serde_json::json;

    /// With incomplete reports, the voters of silent clusters must be kept. The former primary may
    /// be among them, and removing it would allow a majority without it.
    #[test]
    fn keeps_voters_of_silent_clusters_and_drops_replaced_volumes() {
        let voters = ["s-1/a", "s-101/b", "s-201/c"].map(str::to_owned);
        let current = Configuration {
            term: 4,
            version: 1,
            primary: voters[0].clone(),
            voters: BTreeSet::from(voters.clone()),
            witness: None,
            sync: SyncQuorum::default(),
            durability: Durability::Required,
            may_be_primary: BTreeSet::from(voters.clone()),
        };
        let cluster = |first: i32| json!({ "name": format!("c{first}"), "firstInstance": first, "placement": [] });
        let desired_for = |instances: serde_json::Value| {
            let store: PrivacyDataStore = serde_json::from_value(json!({
                "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
                "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" },
                          "clusters": [cluster(101), cluster(1), cluster(201)] },
                "status": { "instances": instances },
            }))
            .unwrap();
            desired_configuration(&store, Some(&current), &voters[1], Durability::Required)
        };
        let without_reports =
            desired_for(json!([{ "name": "s-101", "id": "b", "mayBePrimary": true }]));
        assert_eq!(
            (without_reports.voters, without_reports.may_be_primary),
            (
                BTreeSet::from(voters.clone()),
                BTreeSet::from(voters.clone())
            )
        );
        // One cluster reports, and its instance now has a different volume.
        let with_report =
            desired_for(json!([{ "name": "s-101", "id": "b" }, { "name": "s-1", "id": "z" }]));
        let expected = ["s-1/z", "s-101/b", "s-201/c"].map(str::to_owned);
        assert_eq!(with_report.voters, BTreeSet::from(expected));
    }
}
