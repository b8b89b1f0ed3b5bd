//! Computes the conditions `KeysReplicated` and `KeysDestroyed` of a multi-cluster store. They cover
//! the backup keys, and the keys of every workflow whose ledger is in the store.

use domicile_api::conditions::{ConditionDraft, KEYS_DESTROYED, KEYS_REPLICATED, reasons};
use domicile_api::{PrivacyDataStore, labels};

use super::registry::KeySetId;
use super::status::KeyStatus;
use crate::{ClusterView, RecordError};

/// Returns both conditions, or none for a store that has never replicated a key. A store that has
/// shrunk to one cluster reports at most `KeysDestroyed`.
#[must_use]
pub fn key_conditions(store: &PrivacyDataStore, view: Option<&ClusterView>) -> Vec<ConditionDraft> {
    if !store.spec.is_multi_cluster() {
        return removed_clusters_condition(store).into_iter().collect();
    }
    let sets = view.map(KeySetId::list).unwrap_or_default();
    let mut reported = store.status.iter().flat_map(|status| &status.conditions);
    if sets.is_empty() && reported.all(|c| c.type_ != KEYS_REPLICATED) {
        return Vec::new();
    }
    let unknown = |message: &str| {
        let condition = |kind| ConditionDraft::unknown(kind, reasons::NOT_COORDINATED, message);
        vec![condition(KEYS_REPLICATED), condition(KEYS_DESTROYED)]
    };
    let Some(view) = view.filter(|view| view.is_connected(view.local())) else {
        return unknown("the operator is not connected to the store's coordination database");
    };
    let name = store.metadata.name.as_deref().unwrap_or_default();
    let read = |set: &KeySetId| Ok((set.secret_name(name), KeyStatus::read(view, set)?));
    match sets
        .iter()
        .map(read)
        .collect::<Result<Vec<_>, RecordError>>()
    {
        Ok(sets) => vec![replicated_condition(&sets), destroyed_condition(&sets)],
        Err(error) => unknown(&error.to_string()),
    }
}

/// Keeps `KeysDestroyed` until a user confirms that all removed clusters have lost their keys. Their
/// names were dropped with the coordination database, so a list of names cannot confirm that.
fn removed_clusters_condition(store: &PrivacyDataStore) -> Option<ConditionDraft> {
    let reported = &store.status.as_ref()?.conditions;
    let previous = reported.iter().find(|c| c.type_ == KEYS_DESTROYED)?;
    let annotations = store.metadata.annotations.as_ref();
    let confirmed = annotations.and_then(|all| all.get(labels::CLUSTER_DESTROYED));
    if confirmed.is_some_and(|value| value == "*") {
        return None;
    }
    let message = format!(
        "the store has shrunk to one cluster, and the removed clusters may still hold encryption \
         keys: delete their key Secrets, and then annotate the store with '{}=*'",
        labels::CLUSTER_DESTROYED
    );
    Some(if previous.status == "False" {
        ConditionDraft::new(KEYS_DESTROYED, false, reasons::KEYS_REMAIN, message)
    } else {
        ConditionDraft::unknown(KEYS_DESTROYED, reasons::KEYS_REMAIN, message)
    })
}

/// A key set with the name of its Secret.
type NamedSet = (String, KeyStatus);

fn replicated_condition(sets: &[NamedSet]) -> ConditionDraft {
    let (reason, message) = if let Some(message) = sets.iter().find_map(describe_conflict) {
        (reasons::KEY_CONFLICT, message)
    } else if let Some(message) = sets.iter().find_map(describe_unreported) {
        (reasons::KEYS_PENDING, message)
    } else if let Some(message) = sets.iter().find_map(describe_single_copy) {
        (reasons::KEYS_PENDING, message)
    } else {
        let message = "each encryption key is held by at least two clusters, or by the only cluster that uses it";
        (reasons::AS_SPECIFIED, message.to_owned())
    };
    ConditionDraft::new(
        KEYS_REPLICATED,
        reason == reasons::AS_SPECIFIED,
        reason,
        message,
    )
}

fn destroyed_condition(sets: &[NamedSet]) -> ConditionDraft {
    let pending: Vec<String> = sets.iter().filter_map(describe_pending_deletions).collect();
    if !pending.is_empty() {
        let message = format!(
            "expired encryption keys may remain in {}. A cluster's operator deletes them when it \
             reconnects. If a cluster was destroyed, remove it from spec.clusters and annotate the \
             store with {}=CLUSTER",
            pending.join("; "),
            labels::CLUSTER_DESTROYED
        );
        ConditionDraft::new(KEYS_DESTROYED, false, reasons::KEYS_REMAIN, message)
    } else if let Some(message) = sets.iter().find_map(describe_unreported) {
        ConditionDraft::unknown(KEYS_DESTROYED, reasons::CLUSTER_UNREACHABLE, message)
    } else {
        let message = "every cluster has deleted the expired encryption keys";
        ConditionDraft::new(KEYS_DESTROYED, true, reasons::AS_SPECIFIED, message)
    }
}

fn describe_conflict((secret, status): &NamedSet) -> Option<String> {
    let (cluster, key) = status.find_conflict()?;
    Some(format!(
        "key {} in Secret {secret} of cluster {cluster} differs from the key that the other clusters \
         use: save a copy of the entry and remove it, and the operator replaces it",
        key.name
    ))
}

fn describe_unreported((secret, status): &NamedSet) -> Option<String> {
    let clusters = status.unreported().join(", ");
    (!clusters.is_empty()).then(|| {
        format!("cluster {clusters} has not reported the keys in its Secret {secret}: check the log of its operator")
    })
}

fn describe_single_copy((secret, status): &NamedSet) -> Option<String> {
    status.live_keys().find_map(|key| {
        let lacking = status.participants().filter(|(_, holdings)| !holdings.holds(key));
        let lacking: Vec<&str> = lacking.map(|(name, _)| name.as_str()).collect();
        (status.holders(key).count() < 2 && !lacking.is_empty()).then(|| {
            format!(
                "key {} in Secret {secret} has no second copy, because it has not reached cluster {}: \
                 check that the operators of all clusters are running and can reach the primary",
                key.name,
                lacking.join(", ")
            )
        })
    })
}

fn describe_pending_deletions((secret, status): &NamedSet) -> Option<String> {
    let clusters = status.pending_deletions().join(", ");
    (!clusters.is_empty()).then(|| format!("Secret {secret} of cluster {clusters}"))
}
