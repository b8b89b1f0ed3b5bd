//! Builds the JSON output of `kubectl domicile backups`: the recovery windows, base backups and
//! last restore test of a store (a replicated PostgreSQL cluster), or a summary of several stores.
//!
//! In the store's status, `last_drill` is the last restore test (an automated trial restore),
//! `wanted` the base backup in progress, and `spans` the recovery windows.

use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::has_unescrowed_keys;
use domicile_api::store_backup::RestoreRecord;
use domicile_api::{PrivacyDataStore, conditions, names};

/// Returns one summary per store.
pub(super) fn list(stores: &[PrivacyDataStore]) -> Value {
    let items = stores.iter().map(|store| {
        let backup_status = store.status.as_ref().and_then(|status| status.backup.as_ref());
        let (backed_up, message) = backup_state(store);
        json!({
            "namespace": store.namespace(),
            "name": store.name_any(),
            "enabled": store.spec.backup.is_some(),
            "backedUp": backed_up,
            "message": message,
            "recoverableFrom": backup_status.and_then(|backup_status| backup_status.earliest.as_ref()).map(|at| at.0),
            "lastRestoreTestAt": backup_status.and_then(|backup_status| backup_status.last_drill.as_ref()).map(|test| test.finished_at.0),
        })
    });
    let items: Vec<Value> = items.collect();
    json!({ "items": items })
}

/// Returns the backups of one store.
pub(super) fn details(store: &PrivacyDataStore) -> Value {
    let status = store.status.clone().unwrap_or_default();
    let backup_status = status.backup.unwrap_or_default();
    let spec = store.spec.backup.as_ref();
    let (backed_up, message) = backup_state(store);
    let current = backup_status
        .earliest
        .as_ref()
        .zip(backup_status.latest.as_ref());
    let older = backup_status
        .spans
        .iter()
        .filter(|span| backup_status.earliest.as_ref() != Some(&span.from));
    let windows = current
        .into_iter()
        .chain(older.map(|span| (&span.from, &span.to)));
    let windows: Vec<Value> = windows
        .map(|(from, to)| json!({ "from": from.0, "to": to.0 }))
        .collect();
    let backups = backup_status.backups.iter();
    let backups: Vec<Value> = backups
        .map(|b| json!({ "id": b.id, "finishedAt": b.finished_at.0, "bytes": b.bytes }))
        .collect();
    let running = backup_status
        .wanted
        .as_ref()
        .map(|backup| json!({ "id": backup.id, "instance": backup.instance }));
    let last_test = backup_status.last_drill.as_ref().map(|test| {
        json!({
            "finishedAt": test.finished_at.0,
            "passed": test.passed,
            "message": test.message,
            "rpoSeconds": test.lost_seconds,
            "restore": test.record.as_ref().map(restore_json),
        })
    });
    json!({
        "namespace": store.namespace(),
        "name": store.name_any(),
        "enabled": spec.is_some(),
        "location": spec.map(|spec| &spec.location_ref.name),
        "retentionDays": spec.map(|spec| spec.keep_days),
        "backedUp": backed_up,
        "message": message,
        "note": backup_status.message.as_ref().filter(|_| backup_status.reason.is_none()),
        "recoveryWindows": windows,
        "baseBackups": backups,
        "backupInProgress": running,
        "lastRestoreTest": last_test,
        "keysOnlyInSecret": has_unescrowed_keys(store).then(|| names::backup_keys(&store.name_any())),
        "restoredFrom": status.restored.as_ref().map(restore_json),
    })
}

/// Returns (whether the store is backed up, why it is not). The first is `None` until the operator
/// reports it. The second is the message of the status condition.
fn backup_state(store: &PrivacyDataStore) -> (Option<bool>, Option<&str>) {
    if store.spec.backup.is_none() {
        return (Some(false), None);
    }
    let mut store_conditions = store.status.iter().flat_map(|status| &status.conditions);
    match store_conditions.find(|c| c.type_ == conditions::BACKED_UP) {
        None => (None, None),
        Some(condition) if condition.status == "True" => (Some(true), None),
        Some(condition) => (Some(false), Some(condition.message.as_str())),
    }
}

/// Describes a restore, including the erasures of personal data that it repeated because they were
/// made after the recovery target.
fn restore_json(record: &RestoreRecord) -> Value {
    json!({
        "store": record.store,
        "lastCommit": record.last_commit.as_ref().map(|at| at.0),
        "erasuresReplayed": record.listed,
        "subjectsErased": record.erased,
        "subjectsRemaining": record.left,
        "skippedRules": record.skipped_rules,
        "skippedEntries": record.skipped_entries.unwrap_or(0),
        "unkeyedTables": record.unkeyed_tables,
        "durationSeconds": record.fetch_seconds + record.replay_seconds + record.erase_seconds,
    })
}
