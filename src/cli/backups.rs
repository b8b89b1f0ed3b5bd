//! `kubectl domicile backups [STORE]`: shows recovery windows, base backups and the result of the
//! last restore test.
//!
//! All data comes from the store's status, so the user needs no access to the backup bucket.

mod json;

use std::fmt::Write as _;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};

use super::output::OutputFormat;
use super::status;
use domicile_api::store_backup::{BackupSpan, BackupStatus, RestoreTestResult, RestoreRecord};
use domicile_api::{PrivacyDataStore, conditions, names};

/// Fetches a store and renders its backups.
pub async fn one(
    client: Client,
    namespace: &str,
    name: &str,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let store = status::get(&client, namespace, name).await?;
    Ok(format.render(
        || render(&store, Timestamp::now()),
        || json::details(&store),
    ))
}

/// Renders the backup state of all stores in `namespace`, or in all namespaces if it is `None`.
pub async fn list(
    client: Client,
    namespace: Option<&str>,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let stores: Api<PrivacyDataStore> = match namespace {
        Some(namespace) => Api::namespaced(client, namespace),
        None => Api::all(client),
    };
    let stores = stores.list(&ListParams::default()).await?.items;
    Ok(format.render(
        || table(&stores, namespace.is_none(), Timestamp::now()),
        || json::list(&stores),
    ))
}

/// Renders the backups of one store as text.
#[must_use]
pub fn render(store: &PrivacyDataStore, now: Timestamp) -> String {
    let mut out = format!(
        "{}/{}  ",
        store.namespace().unwrap_or_default(),
        store.name_any()
    );
    let status = store.status.clone().unwrap_or_default();
    let there = status.backup.as_ref();
    let there = there.is_some_and(|known| !known.backups.is_empty());
    match &store.spec.backup {
        None if there => out.push_str("backups are disabled; existing backups are kept\n"),
        None => out.push_str("backups are not configured; see docs/backups.md to enable them\n"),
        Some(backup) => {
            let _ = writeln!(
                out,
                "backup location {}, retention {} days",
                backup.location_ref.name, backup.keep_days
            );
            let told = status
                .conditions
                .iter()
                .find(|c| c.type_ == conditions::BACKED_UP);
            if let Some(told) = told.filter(|c| c.status != "True") {
                let _ = writeln!(out, "BackedUp: {}  {}", told.status, told.message);
            }
        }
    }
    if let Some(known) = &status.backup {
        out.push_str(&backups(known, store.spec.backup.is_some(), now));
    }
    if has_unescrowed_keys(store) {
        let _ = writeln!(
            out,
            "\nwarning: Secret {} holds the only copy of the backup encryption keys. Deleting the Secret or its namespace makes all \
             backups unreadable. Set spec.backup.recoveryRecipient to keep a second copy (see docs/backups.md)",
            names::backup_keys(&store.name_any())
        );
    }
    if let Some(record) = &status.restored {
        let _ = writeln!(out, "\nrestored from {}", told(record));
    }
    out
}

/// Returns whether the store has or takes backups whose keys exist only in its Secret.
fn has_unescrowed_keys(store: &PrivacyDataStore) -> bool {
    let known = store
        .status
        .as_ref()
        .and_then(|status| status.backup.as_ref());
    let has_backups = known.is_some_and(|known| !known.backups.is_empty());
    store
        .spec
        .backup
        .as_ref()
        .map_or(has_backups, |spec| spec.recovery_recipient.is_none())
}

/// Renders the recovery windows, base backups and last restore test. `enabled` is whether backups
/// are still being taken.
fn backups(known: &BackupStatus, goes_on: bool, now: Timestamp) -> String {
    let mut out = String::new();
    if let Some(note) = known.message.as_ref().filter(|_| known.reason.is_none()) {
        let _ = writeln!(out, "note: {note}");
    }
    match (&known.earliest, &known.latest) {
        (Some(from), Some(to)) => {
            let since = match known.reason {
                _ if !goes_on => "",
                None => "; commits after this window are archived within seconds",
                Some(_) => {
                    "; commits after this window may not be recoverable until the store's condition BackedUp is True"
                }
            };
            let (from, to, ago) = (show(from), show(to), ago(to, now));
            let _ = writeln!(out, "recovery window: {from} to {to} ({ago} ago){since}");
        }
        _ if known.spans.is_empty() => out.push_str("no recovery point is available yet\n"),
        _ => {}
    }
    let told = |span: &&BackupSpan| known.earliest.as_ref() != Some(&span.from);
    for span in known.spans.iter().filter(told) {
        let (from, to) = (show(&span.from), show(&span.to));
        let _ = writeln!(out, "recovery window: {from} to {to}");
    }
    if !known.backups.is_empty() {
        let _ = writeln!(
            out,
            "\n{:<18} {:<21} {:>9}",
            "BASE BACKUP", "FINISHED", "MIB"
        );
    }
    for backup in &known.backups {
        let _ = writeln!(
            out,
            "{:<18} {:<21} {:>9}",
            backup.id,
            show(&backup.finished_at),
            (backup.bytes + (1 << 20) - 1) >> 20
        );
    }
    if let Some(wanted) = &known.wanted {
        let _ = writeln!(out, "{:<18} in progress on {}", wanted.id, wanted.instance);
    }
    if let Some(drill) = &known.last_drill {
        out.push_str(&drilled(drill, now));
    }
    out
}

fn drilled(drill: &RestoreTestResult, now: Timestamp) -> String {
    let mut out = format!(
        "\nlast restore test, {} ago: {}",
        ago(&drill.finished_at, now),
        if drill.passed { "passed" } else { "FAILED" }
    );
    if let Some(why) = &drill.message {
        let _ = write!(out, ": {why}");
    }
    out.push('\n');
    if let Some(record) = &drill.record {
        let seconds = record.fetch_seconds + record.replay_seconds + record.erase_seconds;
        let _ = writeln!(out, "  {}; took {seconds} s", told(record));
    }
    if let Some(lost) = drill.lost_seconds {
        let _ = writeln!(
            out,
            "  measured RPO: losing all instances would have lost the last {lost} s of commits"
        );
    }
    out
}

/// Summarizes a restore: its source, its last commit and the erasures that were replayed.
fn told(record: &RestoreRecord) -> String {
    let commit = record.last_commit.as_ref();
    let commit = commit.map_or_else(String::new, |at| format!(" as of {}", show(at)));
    let warning = record.skipped_rules_warning();
    let warning = warning.map_or_else(String::new, |warning| format!("; {warning}"));
    format!(
        "{}{commit}: {} erasures replayed from the erasure journal, {} data subjects erased again, {} still found by the final \
         check{warning}",
        record.store, record.listed, record.erased, record.left
    )
}

fn table(stores: &[PrivacyDataStore], all: bool, now: Timestamp) -> String {
    if stores.is_empty() {
        return "no stores found\n".to_owned();
    }
    let mut out = String::new();
    let place = if all {
        format!("{:<20} ", "NAMESPACE")
    } else {
        String::new()
    };
    let _ = writeln!(
        out,
        "{place}{:<24} {:<9} {:<21} {:<10} MESSAGE",
        "STORE", "BACKED UP", "RECOVERABLE FROM", "LAST TEST"
    );
    for store in stores {
        let place = if all {
            format!("{:<20} ", store.namespace().unwrap_or_default())
        } else {
            String::new()
        };
        let status = store.status.clone().unwrap_or_default();
        let told = status
            .conditions
            .iter()
            .find(|c| c.type_ == conditions::BACKED_UP);
        let known = status.backup.unwrap_or_default();
        let drilled = known.last_drill.map(|d| ago(&d.finished_at, now));
        let (is, why) = match (&store.spec.backup, told) {
            (None, _) => ("no", "spec.backup is not set"),
            (Some(_), None) => ("-", ""),
            (Some(_), Some(told)) if told.status == "True" => ("yes", ""),
            (Some(_), Some(told)) => ("NO", told.message.as_str()),
        };
        let line = format!(
            "{place}{:<24} {is:<9} {:<21} {:<10} {why}",
            store.name_any(),
            known.earliest.as_ref().map_or_else(|| "-".into(), show),
            drilled.unwrap_or_else(|| "-".into()),
        );
        let _ = writeln!(out, "{}", line.trim_end());
    }
    out
}

fn show(at: &MicroTime) -> String {
    at.0.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

fn ago(at: &MicroTime, now: Timestamp) -> String {
    in_one_unit(now.duration_since(at.0))
}

/// Formats a duration in a single unit, such as "3 days" or "90 s". Negative durations count as
/// zero.
pub(super) fn in_one_unit(passed: SignedDuration) -> String {
    let passed = passed.max(SignedDuration::ZERO);
    let (days, hours, minutes) = (passed.as_hours() / 24, passed.as_hours(), passed.as_mins());
    match (days, hours, minutes) {
        (2.., _, _) => format!("{days} days"),
        (_, 2.., _) => format!("{hours} h"),
        (_, _, 2..) => format!("{minutes} min"),
        _ => format!("{} s", passed.as_secs()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn store(spec: &serde_json::Value, status: &serde_json::Value) -> PrivacyDataStore {
        let mut store = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": {"name": "books", "namespace": "shelf"},
            "spec": {"residencyPolicyRef": {"name": "p"}, "placement": [], "storage": {"size": "1Gi"}},
            "status": status,
        });
        if !spec.is_null() {
            store["spec"]["backup"] = spec.clone();
        }
        serde_json::from_value(store).unwrap()
    }

    #[test]
    fn a_store_shows_what_can_be_restored() {
        let now: Timestamp = "2026-11-22T12:00:00Z".parse().unwrap();
        let record = json!({
            "store": "shelf/books", "backup": "20261120T020000Z", "lastCommit": "2026-11-21T09:41:00.5Z", "lsn": "1/3000028",
            "listed": 40, "erased": 12, "left": 0, "fetchSeconds": 3, "replaySeconds": 5, "eraseSeconds": 1,
            "finishedAt": "2026-11-22T11:00:00Z",
        });
        let known = json!({"backup": {
            "earliest": "2026-11-08T02:10:00Z", "latest": "2026-11-22T11:58:00Z",
            "backups": [{"id": "20261122T020000Z", "finishedAt": "2026-11-22T02:10:00Z", "bytes": 5_000_000}],
            "spans": [{"from": "2026-11-08T02:10:00Z", "to": "2026-11-22T11:58:00Z"}, {"from": "2026-11-01T02:10:00Z", "to": "2026-11-07T09:00:00Z"}],
            "lastDrill": {"finishedAt": "2026-11-22T11:00:00Z", "passed": true, "record": record, "lostSeconds": 4},
        }});
        let backup = json!({"locationRef": {"name": "west"}});
        let mut troubled = known.clone();
        troubled["backup"]["reason"] = json!("LogBehind");
        let text = render(&store(&backup, &troubled), now);
        assert!(
            text.contains("(2 min ago); commits after this window may not be recoverable"),
            "{text}"
        );
        let text = render(&store(&backup, &known), now);
        assert_eq!(
            text,
            "shelf/books  backup location west, retention 14 days\n\
             recovery window: 2026-11-08T02:10:00Z to 2026-11-22T11:58:00Z (2 min ago); commits after this window are archived within \
             seconds\n\
             recovery window: 2026-11-01T02:10:00Z to 2026-11-07T09:00:00Z\n\
             \n\
             BASE BACKUP        FINISHED                    MIB\n\
             20261122T020000Z   2026-11-22T02:10:00Z          5\n\
             \n\
             last restore test, 60 min ago: passed\n  \
             shelf/books as of 2026-11-21T09:41:00Z: 40 erasures replayed from the erasure journal, 12 data subjects erased again, 0 still \
             found by the final check; took 9 s\n  \
             measured RPO: losing all instances would have lost the last 4 s of commits\n\
             \n\
             warning: Secret books-backup-keys holds the only copy of the backup encryption keys. Deleting the Secret or its namespace \
             makes all backups unreadable. Set spec.backup.recoveryRecipient to keep a second copy (see docs/backups.md)\n"
        );
        let document = json::details(&store(&backup, &known));
        assert_eq!(
            (&document["location"], &document["retentionDays"]),
            (&json!("west"), &json!(14))
        );
        assert_eq!(
            document["recoveryWindows"],
            json!([
                {"from": "2026-11-08T02:10:00Z", "to": "2026-11-22T11:58:00Z"},
                {"from": "2026-11-01T02:10:00Z", "to": "2026-11-07T09:00:00Z"},
            ])
        );
        assert_eq!(
            document["baseBackups"],
            json!([{"id": "20261122T020000Z", "finishedAt": "2026-11-22T02:10:00Z", "bytes": 5_000_000}])
        );
        assert_eq!(document["lastRestoreTest"]["rpoSeconds"], 4);
        assert_eq!(document["lastRestoreTest"]["restore"]["durationSeconds"], 9);
        assert_eq!(document["keysOnlyInSecret"], "books-backup-keys");
        let kept = json!({"locationRef": {"name": "west"}, "recoveryRecipient": "age1pq1a"});
        let text = render(&store(&kept, &known), now);
        assert!(
            !text.contains("the only copy of the backup encryption keys"),
            "{text}"
        );
        // Existing backups remain restorable after backups are disabled.
        let text = render(&store(&json!(null), &known), now);
        for part in [
            "backups are disabled",
            "to 2026-11-22T11:58:00Z (2 min ago)\n",
            "recovery window: 2026-11-01T02:10:00Z",
            "the only copy of the backup encryption keys",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn who_has_no_backups_is_told_so() {
        let now = Timestamp::UNIX_EPOCH;
        let without = store(&json!(null), &json!({}));
        assert!(render(&without, now).contains("backups are not configured"));
        let failing = json!({"conditions": [{
            "type": "BackedUp", "status": "False", "reason": "BucketFails", "message": "there is no bucket x",
            "lastTransitionTime": "2026-11-22T11:00:00Z",
        }]});
        let failing = store(&json!({"locationRef": {"name": "west"}}), &failing);
        assert!(render(&failing, now).contains("BackedUp: False  there is no bucket x"));
        assert_eq!(
            json::list(std::slice::from_ref(&failing)),
            json!({"items": [{
                "namespace": "shelf", "name": "books", "enabled": true, "backedUp": false, "message": "there is no bucket x",
                "recoverableFrom": null, "lastRestoreTestAt": null,
            }]})
        );
        let table = table(&[without, failing], false, now);
        assert!(table.contains("books                    NO        -                     -          there is no bucket x\n"), "{table}");
        assert!(table.contains(" no "), "{table}");
    }
}
