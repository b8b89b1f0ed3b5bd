//! The channels between a PostgreSQL instance and the API server, and accessors for the store (the
//! `PrivacyDataStore` resource).
//!
//! The parent module connects the channels to a real API server; tests feed them directly. The last
//! known store is kept while the API server is unreachable, and is never replaced by one with an
//! older term (the number of the latest election of a primary).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::sync::watch;

use crate::config::InstanceConfig;
use crate::manager::plan::{Freshness, ObservedStore};
use crate::multi_cluster::remote_clusters::PendingClusters;
use crate::replication::synchronous_standbys;
use domicile_api::privacy_data_store::{
    AgreedConfiguration, InstanceElsewhere, InstanceStatus, LastFailover,
};
use domicile_api::suspension::StandStill;
use domicile_api::{PrivacyDataStore, labels};

/// The channels between an instance and the API server. Each holds only the latest value, so an
/// outage uses no additional memory, and the current state is written when it ends.
#[derive(Debug)]
pub struct ApiChannels {
    /// The latest store, or `None` until it has been received.
    pub store: watch::Receiver<Option<Arc<PrivacyDataStore>>>,
    /// The status and endpoints to write.
    pub desired_status: watch::Sender<Option<StatusPatch>>,
    pub witness: Arc<dyn WitnessStorage>,
    pub store_reader: Arc<dyn StoreReader>,
}

/// Reads the store, bypassing any cache.
pub trait StoreReader: Send + Sync + std::fmt::Debug {
    fn read(&self) -> BoxFuture<'_, anyhow::Result<Arc<PrivacyDataStore>>>;
}

/// Storage for the witness object (the tie-breaking voter in elections), with compare-and-swap.
pub trait WitnessStorage: Send + Sync + std::fmt::Debug {
    /// Reads the object, bypassing any cache. Returns `None` if it does not exist.
    fn read(&self) -> BoxFuture<'_, anyhow::Result<Option<ConfigMap>>>;

    /// Replaces the object if its UID and `resourceVersion` are unchanged. Returns `false`
    /// otherwise.
    fn replace(&self, object: ConfigMap) -> BoxFuture<'_, anyhow::Result<bool>>;

    /// Returns why the object cannot be read, if that is known without trying.
    fn known_error(&self) -> Option<String> {
        None
    }

    /// Describes the storage, for error messages.
    fn location(&self) -> &'static str {
        "the API server"
    }
}

/// The state that an instance wants to write to the API server.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StatusPatch {
    /// The store's UID. It prevents a write to another store with the same name.
    pub uid: Option<String>,
    /// The instance's entry in the store's status, with only the fields that the instance owns.
    pub entry: InstanceStatus,
    /// Whether a missing entry may be created. This is `false` during shutdown, because the
    /// instance may just have been removed from the store.
    pub may_create_entry: bool,
    /// The configuration that the instances have agreed on (primary only).
    pub configuration: Option<AgreedConfiguration>,
    /// The failover that promoted this instance (primary only).
    pub failover: Option<LastFailover>,
    /// The instances in other Kubernetes clusters, if this instance reports them.
    pub remote_instances: Option<Vec<InstanceElsewhere>>,
    /// The endpoints of the read-write Service (primary only).
    pub read_write: Option<Endpoints>,
    /// The endpoints of the read-only Service (primary only).
    pub read_only: Option<Endpoints>,
}

/// The content of an EndpointSlice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoints {
    pub addresses: BTreeSet<IpAddr>,
    /// The term in which these addresses are valid.
    pub term: i64,
}

/// Returns `new`, or `None` if it has the same UID as `old` but a lower term. Such a version is
/// stale (from a restored API server or an outdated cache), and acting on it could create two
/// primaries.
#[must_use]
pub fn accept_unless_stale(
    old: Option<&Arc<PrivacyDataStore>>,
    new: &Arc<PrivacyDataStore>,
) -> Option<Arc<PrivacyDataStore>> {
    let term = |s: &PrivacyDataStore| s.status.as_ref().and_then(|s| s.term).unwrap_or(0);
    match old {
        Some(old) if old.metadata.uid == new.metadata.uid && term(old) > term(new) => None,
        _ => Some(new.clone()),
    }
}

/// Returns whether two versions of the store agree in every field that an instance reads.
#[must_use]
pub fn is_equivalent(a: &PrivacyDataStore, b: &PrivacyDataStore) -> bool {
    let relevant_status = |s: &PrivacyDataStore| {
        s.status.as_ref().map(|s| {
            (
                s.term,
                s.primary.clone(),
                s.system_identifier.clone(),
                s.restore_id.clone(),
                s.instances.clone(),
                s.configuration.is_some(),
                s.rights.clone(),
                s.drills.clone(),
            )
        })
    };
    let annotations = |s: &PrivacyDataStore| s.metadata.annotations.clone().unwrap_or_default();
    a.metadata.uid == b.metadata.uid
        && a.spec == b.spec
        && relevant_status(a) == relevant_status(b)
        && annotations(a) == annotations(b)
}

/// Removes the metadata that an instance does not need, before the store is cached.
#[must_use]
pub fn prune(mut store: PrivacyDataStore) -> PrivacyDataStore {
    store.metadata.managed_fields = None;
    let relevant = [
        labels::PROMOTE,
        labels::FENCE,
        labels::ACCEPT_DATA_LOSS,
        labels::STAND_STILL,
    ];
    if let Some(annotations) = &mut store.metadata.annotations {
        annotations.retain(|name, _| relevant.contains(&name.as_str()));
    }
    store.metadata.labels = None;
    store
}

/// Returns an instance's entry in the store's status.
#[must_use]
pub fn instance_status<'a>(
    store: &'a PrivacyDataStore,
    instance: &str,
) -> Option<&'a InstanceStatus> {
    store
        .status
        .as_ref()?
        .instances
        .iter()
        .find(|i| i.name == instance)
}

/// Returns the seconds from detecting the old primary's failure to routing clients to `instance`,
/// if the status records that for the failover of `term`.
#[must_use]
pub fn routing_delay_seconds(store: &PrivacyDataStore, instance: &str, term: i64) -> Option<f64> {
    let last = store.status.as_ref()?.last_failover.as_ref()?;
    let (Some(from), Some(to)) = (&last.detected_at, &last.routed_at) else {
        return None;
    };
    let is_match = last.term == term && last.primary == instance;
    is_match.then(|| to.0.duration_since(from.0).as_secs_f64())
}

/// Returns the name of the current primary.
#[must_use]
pub fn primary(store: &PrivacyDataStore) -> Option<&str> {
    store.status.as_ref()?.primary.as_deref()
}

/// Returns the term from the status, or 0 if it is unset.
#[must_use]
pub fn term(store: &PrivacyDataStore) -> i64 {
    store.status.as_ref().and_then(|s| s.term).unwrap_or(0)
}

/// Returns the store's PostgreSQL system identifier. Falls back to the primary's until the operator
/// has recorded it.
#[must_use]
pub fn system_identifier(store: &PrivacyDataStore) -> Option<&str> {
    let status = store.status.as_ref()?;
    status.system_identifier.as_deref().or_else(|| {
        instance_status(store, status.primary.as_deref()?)?
            .system_identifier
            .as_deref()
    })
}

/// Returns the number of instances that the spec requests.
#[must_use]
pub fn desired_instance_count(store: &PrivacyDataStore) -> usize {
    usize::try_from(store.spec.instances()).unwrap_or(0)
}

/// Returns the names of the instances in the status.
#[must_use]
pub fn listed_instances(store: &PrivacyDataStore) -> BTreeSet<String> {
    store
        .status
        .iter()
        .flat_map(|s| &s.instances)
        .map(|i| i.name.clone())
        .collect()
}

#[must_use]
pub fn all_instances_ready(store: &PrivacyDataStore) -> bool {
    let instances = store.status.as_ref().map(|s| &s.instances);
    instances.is_some_and(|instances| instances.iter().all(|i| i.ready == Some(true)))
}

/// Returns the names of the store's other instances, or an empty set while the store is unknown.
#[must_use]
pub fn other_instances(
    store: Option<&PrivacyDataStore>,
    config: &InstanceConfig,
) -> BTreeSet<String> {
    store.map_or_else(BTreeSet::new, |s| {
        synchronous_standbys::other_instances(
            &config.store,
            &config.instance,
            &listed_instances(s),
            desired_instance_count(s),
        )
    })
}

fn annotation<'a>(store: &'a PrivacyDataStore, name: &str) -> Option<&'a str> {
    store
        .metadata
        .annotations
        .as_ref()?
        .get(name)
        .map(String::as_str)
}

/// Returns the instance that the promote annotation names.
#[must_use]
pub fn switchover_target(store: &PrivacyDataStore) -> Option<String> {
    annotation(store, labels::PROMOTE).map(|v| v.trim().to_owned())
}

/// Returns whether the fence annotation names the instance.
#[must_use]
pub fn is_fenced(store: &PrivacyDataStore, instance: &str) -> bool {
    annotation(store, labels::FENCE).is_some_and(|v| v.split(',').any(|n| n.trim() == instance))
}

/// Returns a failover drill's request to suspend the instance (the `stand-still` annotation), even
/// if it has expired.
#[must_use]
pub fn freeze_request(store: &PrivacyDataStore, instance: &str) -> Option<StandStill> {
    let request = StandStill::read(annotation(store, labels::STAND_STILL)?)?;
    request
        .instances
        .iter()
        .any(|n| n == instance)
        .then_some(request)
}

/// Returns the term for which a user has allowed this instance to be promoted despite data loss.
#[must_use]
pub fn accepted_loss_term(store: &PrivacyDataStore, instance: &str) -> Option<u64> {
    let (name, term) = annotation(store, labels::ACCEPT_DATA_LOSS)?.split_once('@')?;
    (name.trim() == instance).then_some(())?;
    term.trim().parse().ok()
}

/// Returns whether the operator is removing the instance from the store.
#[must_use]
pub fn is_leaving(store: &PrivacyDataStore, instance: &str) -> bool {
    instance_status(store, instance).is_some_and(|e| e.leaving == Some(true))
}

/// Returns whether the operator has found that the instance must not be the primary.
#[must_use]
pub fn is_forbidden_as_primary(store: &PrivacyDataStore, instance: &str) -> bool {
    instance_status(store, instance).is_some_and(|e| e.may_be_primary == Some(false))
}

/// Extracts the parts of the store that the manager's planner needs.
#[must_use]
pub fn summarize(
    store: &PrivacyDataStore,
    freshness: Freshness,
    missing_clusters: PendingClusters,
) -> ObservedStore {
    let status = store.status.clone().unwrap_or_default();
    ObservedStore {
        freshness,
        system_identifier: system_identifier(store).map(str::to_owned),
        any_identifier: status.system_identifier.is_some()
            || status
                .instances
                .iter()
                .any(|i| i.system_identifier.is_some()),
        has_configuration: status.configuration.is_some()
            || status.instances.iter().any(|i| i.term.is_some()),
        restore_id: status.restore_id,
        requests_restore: store.spec.restore.is_some(),
        primary: status.primary,
        missing_clusters,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[allow(clippy::needless_pass_by_value, reason = "called with literals")]
    fn store(status: serde_json::Value) -> PrivacyDataStore {
        serde_json::from_value(serde_json::json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": {"name": "s", "uid": "u"},
            "spec": {"residencyPolicyRef": {"name": "p"}, "placement": [{"region": "r", "instances": 3}],
                     "storage": {"size": "1Gi"}},
            "status": status,
        }))
        .unwrap()
    }

    #[test]
    fn rejects_store_with_older_term() {
        let store_at = |term: i64, uid: &str| {
            let mut s = store(serde_json::json!({"term": term}));
            s.metadata.uid = Some(uid.into());
            Arc::new(s)
        };
        assert!(accept_unless_stale(Some(&store_at(2, "u")), &store_at(1, "u")).is_none());
        assert!(accept_unless_stale(Some(&store_at(2, "u")), &store_at(2, "u")).is_some());
        assert!(accept_unless_stale(Some(&store_at(2, "u")), &store_at(1, "other")).is_some());
        assert!(accept_unless_stale(None, &store_at(1, "u")).is_some());
    }

    #[test]
    fn system_identifier_falls_back_to_primary() {
        let s = store(serde_json::json!({"primary": "s-1", "instances": [
            {"name": "s-1"}, {"name": "s-2", "systemIdentifier": "8"}]}));
        let view = summarize(&s, Freshness::Live, PendingClusters::default());
        assert_eq!(view.system_identifier, None);
        assert!(view.any_identifier && !view.has_configuration);
        let s = store(serde_json::json!({"primary": "s-1", "instances": [
            {"name": "s-1", "systemIdentifier": "7", "ready": true, "address": "10.0.0.1"}]}));
        let view = summarize(&s, Freshness::Live, PendingClusters::default());
        assert_eq!(view.system_identifier.as_deref(), Some("7"));
        assert_eq!(
            (desired_instance_count(&s), listed_instances(&s).len()),
            (3, 1)
        );
    }

    #[test]
    fn equivalence_ignores_fields_that_instances_do_not_read() {
        let a = store(serde_json::json!({"primary": "s-1", "summary": "1/3"}));
        let mut b = store(serde_json::json!({"primary": "s-1", "summary": "2/3"}));
        b.metadata.resource_version = Some("9".into());
        assert!(is_equivalent(&a, &b));
        assert!(!is_equivalent(
            &a,
            &store(serde_json::json!({"primary": "s-2"}))
        ));
    }

    #[test]
    fn routing_delay_requires_matching_instance_and_term() {
        let failover = |routed_at: &str| {
            let mut last = serde_json::json!({"term": 5, "primary": "s-2", "reason": "PrimaryDead",
                "detectedAt": "2026-01-02T03:04:05.000000Z"});
            if !routed_at.is_empty() {
                last["routedAt"] = routed_at.into();
            }
            store(serde_json::json!({"lastFailover": last}))
        };
        let (before, after) = (failover(""), failover("2026-01-02T03:04:05.250000Z"));
        assert_eq!(routing_delay_seconds(&after, "s-2", 5), Some(0.25));
        assert_eq!(routing_delay_seconds(&before, "s-2", 5), None);
        assert_eq!(routing_delay_seconds(&after, "s-2", 6), None);
        assert_eq!(routing_delay_seconds(&after, "s-1", 5), None);
    }
}
