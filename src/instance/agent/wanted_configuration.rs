//! Derives the desired set of voters from the store. The functions here are pure.

use std::collections::BTreeSet;

use super::voter_names;
use crate::clusters::word::number;
use domicile_api::{PrivacyDataStore, names};
use domicile_failover::{Configuration, Durability, WantedConfiguration};

/// Returns the desired voters and primary candidates: the instances that the operator lists, with
/// the volume IDs that they report. The result excludes the witness.
///
/// `me` is this instance's voter ID, and `current` is its current configuration.
pub(super) fn wanted_configuration(
    store: &PrivacyDataStore,
    present: Option<&Configuration<String>>,
    me: &str,
    durability: Durability,
) -> WantedConfiguration<String> {
    let mut wanted = WantedConfiguration {
        durability,
        ..WantedConfiguration::default()
    };
    for entry in store.status.iter().flat_map(|s| &s.instances) {
        let ids = match &entry.id {
            // This instance knows its own volume ID. The one in the status may be stale.
            _ if entry.name == voter_names::instance_of(me) => vec![me.to_owned()],
            Some(id) => vec![voter_names::voter(&entry.name, id)],
            // No volume ID was reported, so keep the current voter.
            None => present
                .into_iter()
                .flat_map(|c| &c.voters)
                .filter(|v| voter_names::instance_of(v) == entry.name)
                .cloned()
                .collect(),
        };
        if entry.may_be_primary == Some(false) {
            wanted.barred.extend(ids.iter().cloned());
        }
        if entry.leaving == Some(true) {
            continue;
        }
        for id in ids {
            let may = match entry.may_be_primary {
                Some(may) => may,
                // Unset, so keep the current eligibility.
                None => present.is_some_and(|c| c.may_be_primary.contains(&id)),
            };
            if may {
                wanted.may_be_primary.insert(id.clone());
            }
            wanted.voters.insert(id);
        }
    }
    for (voter, may) in unheard(store, present) {
        wanted.voters.insert(voter.clone());
        if may {
            wanted.may_be_primary.insert(voter);
        }
    }
    wanted.voters.insert(me.to_owned());
    wanted
}

/// Returns the current voters of the clusters that have never reported, each with its current
/// eligibility as a primary.
fn unheard(
    store: &PrivacyDataStore,
    present: Option<&Configuration<String>>,
) -> Vec<(String, bool)> {
    let name = store.metadata.name.as_deref().unwrap_or_default();
    let cluster = |instance: &str| names::cluster_of(name, instance);
    let entries = store.status.iter().flat_map(|s| &s.instances);
    let heard: BTreeSet<Option<u32>> = entries
        .filter(|entry| entry.id.is_some())
        .map(|entry| cluster(&entry.name))
        .collect();
    let others = store.spec.other_clusters().iter().map(number);
    let silent: BTreeSet<Option<u32>> = others.map(Some).filter(|c| !heard.contains(c)).collect();
    let voters = present.into_iter().flat_map(|c| {
        let each = c.voters.iter();
        each.map(|voter| (voter, c.may_be_primary.contains(voter)))
    });
    voters
        .filter(|(voter, _)| silent.contains(&cluster(voter_names::instance_of(voter))))
        .map(|(voter, may)| (voter.clone(), may))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_failover::Rule;
    use serde_json::json;

    /// With incomplete reports, the voters of silent clusters must be kept. The former primary may
    /// be among them, and removing it would allow a majority without it.
    #[test]
    fn who_was_never_heard_of_stays_and_who_is_dismissed_goes() {
        let all = ["s-1/a", "s-101/b", "s-201/c"].map(str::to_owned);
        let present = Configuration {
            term: 4,
            version: 1,
            primary: all[0].clone(),
            voters: BTreeSet::from(all.clone()),
            witness: None,
            sync: Rule::default(),
            durability: Durability::Required,
            may_be_primary: BTreeSet::from(all.clone()),
        };
        let cluster = |first: i32| json!({ "name": format!("c{first}"), "firstInstance": first, "placement": [] });
        let wanted = |instances: serde_json::Value| {
            let store: PrivacyDataStore = serde_json::from_value(json!({
                "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
                "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" },
                          "clusters": [cluster(101), cluster(1), cluster(201)] },
                "status": { "instances": instances },
            }))
            .unwrap();
            wanted_configuration(&store, Some(&present), &all[1], Durability::Required)
        };
        let alone = wanted(json!([{ "name": "s-101", "id": "b", "mayBePrimary": true }]));
        assert_eq!(
            (alone.voters, alone.may_be_primary),
            (BTreeSet::from(all.clone()), BTreeSet::from(all.clone()))
        );
        // One cluster reports, and its instance now has a different volume.
        let heard = wanted(json!([{ "name": "s-101", "id": "b" }, { "name": "s-1", "id": "z" }]));
        let left = ["s-1/z", "s-101/b", "s-201/c"].map(str::to_owned);
        assert_eq!(heard.voters, BTreeSet::from(left));
    }
}
