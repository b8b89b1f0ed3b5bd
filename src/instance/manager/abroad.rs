//! Computes what an instance reports to its local API server about the store's remote clusters. The
//! functions here are pure.
//!
//! Each Kubernetes cluster has its own store object, Services and operator. They learn of a remote
//! primary from the first ready local instance. A configuration that was only proposed is never
//! reported, because the operator deletes pods based on it.

use std::collections::BTreeSet;

use crate::agent::voter_names::instance_of;
use crate::apiserver::store_view::Endpoints;
use domicile_api::privacy_data_store::{InstanceElsewhere, InstanceStatus};
use domicile_api::{PrivacyDataStore, names};
use domicile_failover::Configuration;

/// The state of the remote clusters, as reported to the local API server.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Abroad {
    pub(super) instances: Vec<InstanceElsewhere>,
    /// The configuration that the remote primary has agreed on with the voters.
    pub(super) configuration: Option<Configuration<String>>,
    /// The endpoint of the remote primary.
    pub(super) read_write: Option<Endpoints>,
    /// The endpoints that serve reads for the local cluster.
    pub(super) read_only: Option<Endpoints>,
}

fn is_here(store: &str, me: &str, instance: &str) -> bool {
    names::cluster_of(store, instance) == names::cluster_of(store, me)
}

/// Returns the status that `me` must report, or `None` if the store has no remote clusters or
/// another instance is the reporter. `primary_configuration` comes from the current primary's
/// heartbeats.
pub(super) fn tell(
    known: &PrivacyDataStore,
    me: &str,
    serving: bool,
    told: Option<&Configuration<String>>,
) -> Option<Abroad> {
    let store = known.metadata.name.as_deref()?;
    if known.spec.other_clusters().is_empty() {
        return None;
    }
    let all = &known.status.as_ref()?.instances;
    let (here, elsewhere): (Vec<&InstanceStatus>, Vec<_>) = all
        .iter()
        .partition(|entry| is_here(store, me, &entry.name));
    let told = told.filter(|c| !is_here(store, me, instance_of(&c.primary)));
    if !serving && speaker(store, &here) != Some(me) {
        return None;
    }
    let mut abroad = Abroad {
        instances: elsewhere.iter().map(|entry| seen(entry)).collect(),
        ..Abroad::default()
    };
    abroad.instances.sort_by(|a, b| a.name.cmp(&b.name));
    if let Some(configuration) = told.filter(|_| !serving) {
        let address = |entry: &InstanceStatus| entry.address.as_deref()?.parse().ok();
        let term = i64::try_from(configuration.term).unwrap_or(i64::MAX);
        let name = instance_of(&configuration.primary);
        let primary = elsewhere.iter().find(|entry| entry.name == name);
        let primary = primary.and_then(|entry| address(entry));
        abroad.read_write = primary.map(|at| Endpoints {
            addresses: BTreeSet::from([at]),
            term,
        });
        let standby = |entry: &&&InstanceStatus| entry.ready == Some(true) && entry.name != name;
        // If no local standby is ready, remote standbys serve the reads.
        let any = here.iter().any(|entry| standby(&entry));
        let standbys = if any { &here } else { &elsewhere };
        let standbys = standbys.iter().filter(standby);
        abroad.read_only = Some(Endpoints {
            addresses: standbys.filter_map(|entry| address(entry)).collect(),
            term,
        });
        abroad.configuration = Some(configuration.clone());
    }
    Some(abroad)
}

/// Returns the lowest-numbered ready instance, or the lowest-numbered instance if none is ready.
fn speaker<'a>(store: &str, here: &[&'a InstanceStatus]) -> Option<&'a str> {
    let first = here
        .iter()
        .min_by_key(|entry| (entry.ready != Some(true), names::slot(store, &entry.name)));
    first.map(|entry| entry.name.as_str())
}

fn seen(entry: &InstanceStatus) -> InstanceElsewhere {
    InstanceElsewhere {
        name: entry.name.clone(),
        region: entry.region.clone(),
        role: entry.role,
        ready: entry.ready,
        durable: entry.durable,
        commits_wait: entry.commits_wait,
        term: entry.term,
        system_identifier: entry.system_identifier.clone(),
        volume_wanted: entry.volume_wanted.clone(),
        declared: entry.declared.clone(),
        witness_silent: entry.witness_silent,
        shared_secret: entry.shared_secret.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_failover::{Durability, Rule};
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

    fn by(primary: &str) -> Configuration<String> {
        Configuration {
            term: 4,
            version: 2,
            primary: primary.to_owned(),
            voters: BTreeSet::new(),
            witness: None,
            sync: Rule::default(),
            durability: Durability::Required,
            may_be_primary: BTreeSet::new(),
        }
    }

    #[test]
    fn the_first_that_serves_leads_its_cluster_to_a_primary_elsewhere() {
        let (known, far) = (store(&[101, 1]), by("s-1/x"));
        assert_eq!(tell(&known, "s-101", false, Some(&far)), None);
        let abroad = tell(&known, "s-102", false, Some(&far)).unwrap();
        let to = |at: [u8; 4]| {
            Some(Endpoints {
                addresses: BTreeSet::from([at.into()]),
                term: 4,
            })
        };
        assert_eq!(abroad.read_write, to([192, 0, 2, 1]));
        assert_eq!(abroad.read_only, to([10, 0, 0, 2]));
        assert_eq!(abroad.instances.len(), 1);
        // Without heartbeats from a remote primary, no primary is reported.
        let silent = tell(&known, "s-102", false, None).unwrap();
        assert_eq!((silent.configuration, silent.read_write), (None, None));
        // A local primary reports the configuration and endpoints by itself.
        let own = tell(&known, "s-101", true, None).unwrap();
        assert_eq!((own.instances.len(), own.read_write), (1, None));
        assert_eq!(tell(&store(&[101]), "s-102", false, Some(&far)), None);
    }
}
