//! `kubectl domicile backups [STORE]`: shows the point-in-time recovery windows and base backups of
//! a store (PostgreSQL cluster), and the result of its last automated restore test. Without
//! `STORE`, it lists the backup state of all stores.
//!
//! All data comes from the store's status, so the user needs no access to the backup bucket. In the
//! status, `last_drill` is the last restore test, `wanted` the base backup in progress, and `spans`
//! the recovery windows.

mod json;

use std::fmt::Write as _;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};

use super::ClusterArgs;
use super::durations::format_duration;
use super::lookup::get_store;
use super::output::{OutputArgs, OutputFormat, print_text};
use domicile_api::store_backup::{BackupSpan, BackupStatus, RestoreRecord, RestoreTestResult};
use domicile_api::{PrivacyDataStore, conditions, names};

/// The command line of `backups`.
#[derive(Debug, clap::Args)]
pub struct BackupsCommand {
    /// Name of the PrivacyDataStore.
    store: Option<String>,
    /// List the stores in all namespaces.
    #[arg(short = 'A', long, conflicts_with_all = ["store", "namespace"])]
    all_namespaces: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl BackupsCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        let format = self.output.format;
        let text = match &self.store {
            Some(store) => describe(client, &namespace, store, format).await?,
            None if self.all_namespaces => list(client, None, format).await?,
            None => list(client, Some(&namespace), format).await?,
        };
        print_text(&text)
    }
}

/// Fetches a store and renders its backups.
pub async fn describe(
    client: Client,
    namespace: &str,
    name: &str,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let store = get_store(&client, namespace, name).await?;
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
        || render_table(&stores, namespace.is_none(), Timestamp::now()),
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
    let has_backups = status.backup.as_ref();
    let has_backups = has_backups.is_some_and(|backup_status| !backup_status.backups.is_empty());
    match &store.spec.backup {
        None if has_backups => out.push_str("backups are disabled; existing backups are kept\n"),
        None => {
            out.push_str(
                "backups are not configured; see docs/backups/backups.md to enable them\n",
            );
        }
        Some(backup) => {
            let _ = writeln!(
                out,
                "backup location {}, retention {} days",
                backup.location_ref.name, backup.keep_days
            );
            let condition = status
                .conditions
                .iter()
                .find(|c| c.type_ == conditions::BACKED_UP);
            if let Some(condition) = condition.filter(|c| c.status != "True") {
                let _ = writeln!(out, "BackedUp: {}  {}", condition.status, condition.message);
            }
        }
    }
    if let Some(backup_status) = &status.backup {
        out.push_str(&render_backup_status(
            backup_status,
            store.spec.backup.is_some(),
            now,
        ));
    }
    if has_unescrowed_keys(store) {
        let _ = writeln!(
            out,
            "\nwarning: Secret {} holds the only copy of the backup encryption keys. Deleting the Secret or its namespace makes all \
             backups unreadable. Set spec.backup.recoveryRecipient to keep a second copy (see docs/operations/keys.md)",
            names::backup_keys(&store.name_any())
        );
    }
    if let Some(record) = &status.restored {
        let _ = writeln!(out, "\nrestored from {}", describe_restore(record));
    }
    out
}

/// Returns whether the store has or takes backups whose encryption keys exist only in its Secret,
/// with no second copy for `spec.backup.recoveryRecipient`.
fn has_unescrowed_keys(store: &PrivacyDataStore) -> bool {
    let backup_status = store
        .status
        .as_ref()
        .and_then(|status| status.backup.as_ref());
    let has_backups = backup_status.is_some_and(|backup_status| !backup_status.backups.is_empty());
    store
        .spec
        .backup
        .as_ref()
        .map_or(has_backups, |spec| spec.recovery_recipient.is_none())
}

/// Renders the recovery windows, base backups and last restore test. `enabled` is whether backups
/// are still being taken.
fn render_backup_status(backup_status: &BackupStatus, enabled: bool, now: Timestamp) -> String {
    let mut out = String::new();
    if let Some(note) = backup_status
        .message
        .as_ref()
        .filter(|_| backup_status.reason.is_none())
    {
        let _ = writeln!(out, "note: {note}");
    }
    match (&backup_status.earliest, &backup_status.latest) {
        (Some(from), Some(to)) => {
            let suffix = match backup_status.reason {
                _ if !enabled => "",
                None => "; commits after this window are archived within seconds",
                Some(_) => {
                    "; commits after this window may not be recoverable until the store's condition BackedUp is True"
                }
            };
            let (from, to, age) = (format_time(from), format_time(to), format_age(to, now));
            let _ = writeln!(out, "recovery window: {from} to {to} ({age} ago){suffix}");
        }
        _ if backup_status.spans.is_empty() => out.push_str("no recovery point is available yet\n"),
        _ => {}
    }
    let is_older_window = |span: &&BackupSpan| backup_status.earliest.as_ref() != Some(&span.from);
    for span in backup_status.spans.iter().filter(is_older_window) {
        let (from, to) = (format_time(&span.from), format_time(&span.to));
        let _ = writeln!(out, "recovery window: {from} to {to}");
    }
    if !backup_status.backups.is_empty() {
        let _ = writeln!(
            out,
            "\n{:<18} {:<21} {:>9}",
            "BASE BACKUP", "FINISHED", "MIB"
        );
    }
    for backup in &backup_status.backups {
        let _ = writeln!(
            out,
            "{:<18} {:<21} {:>9}",
            backup.id,
            format_time(&backup.finished_at),
            (backup.bytes + (1 << 20) - 1) >> 20
        );
    }
    if let Some(running) = &backup_status.wanted {
        let _ = writeln!(
            out,
            "{:<18} in progress on {}",
            running.id, running.instance
        );
    }
    if let Some(restore_test) = &backup_status.last_drill {
        out.push_str(&render_restore_test(restore_test, now));
    }
    out
}

fn render_restore_test(restore_test: &RestoreTestResult, now: Timestamp) -> String {
    let mut out = format!(
        "\nlast restore test, {} ago: {}",
        format_age(&restore_test.finished_at, now),
        if restore_test.passed {
            "passed"
        } else {
            "FAILED"
        }
    );
    if let Some(message) = &restore_test.message {
        let _ = write!(out, ": {message}");
    }
    out.push('\n');
    if let Some(record) = &restore_test.record {
        let seconds = record.fetch_seconds + record.replay_seconds + record.erase_seconds;
        let _ = writeln!(out, "  {}; took {seconds} s", describe_restore(record));
    }
    if let Some(lost) = restore_test.lost_seconds {
        let _ = writeln!(
            out,
            "  measured RPO: losing all instances would have lost the last {lost} s of commits"
        );
    }
    out
}

/// Summarizes a restore: its source, its last commit and the erasures that were replayed. A restore
/// repeats the erasures of personal data that were made after the recovery target.
fn describe_restore(record: &RestoreRecord) -> String {
    let commit = record.last_commit.as_ref();
    let commit = commit.map_or_else(String::new, |at| format!(" as of {}", format_time(at)));
    let warning = record.skipped_rules_warning();
    let warning = warning.map_or_else(String::new, |warning| format!("; {warning}"));
    format!(
        "{}{commit}: {} erasures replayed from the erasure journal, {} data subjects erased again, {} still found by the final \
         check{warning}",
        record.store, record.listed, record.erased, record.left
    )
}

/// Renders one row per store. `all_namespaces` adds a namespace column.
fn render_table(stores: &[PrivacyDataStore], all_namespaces: bool, now: Timestamp) -> String {
    if stores.is_empty() {
        return "no stores found\n".to_owned();
    }
    let mut out = String::new();
    let namespace_column = if all_namespaces {
        format!("{:<20} ", "NAMESPACE")
    } else {
        String::new()
    };
    let _ = writeln!(
        out,
        "{namespace_column}{:<24} {:<9} {:<21} {:<10} MESSAGE",
        "STORE", "BACKED UP", "RECOVERABLE FROM", "LAST TEST"
    );
    for store in stores {
        let namespace_column = if all_namespaces {
            format!("{:<20} ", store.namespace().unwrap_or_default())
        } else {
            String::new()
        };
        let status = store.status.clone().unwrap_or_default();
        let condition = status
            .conditions
            .iter()
            .find(|c| c.type_ == conditions::BACKED_UP);
        let backup_status = status.backup.unwrap_or_default();
        let last_test_age = backup_status
            .last_drill
            .map(|d| format_age(&d.finished_at, now));
        let (backed_up, message) = match (&store.spec.backup, condition) {
            (None, _) => ("no", "spec.backup is not set"),
            (Some(_), None) => ("-", ""),
            (Some(_), Some(condition)) if condition.status == "True" => ("yes", ""),
            (Some(_), Some(condition)) => ("NO", condition.message.as_str()),
        };
        let line = format!(
            "{namespace_column}{:<24} {backed_up:<9} {:<21} {:<10} {message}",
            store.name_any(),
            backup_status
                .earliest
                .as_ref()
                .map_or_else(|| "-".into(), format_time),
            last_test_age.unwrap_or_else(|| "-".into()),
        );
        let _ = writeln!(out, "{}", line.trim_end());
    }
    out
}

fn format_time(at: &MicroTime) -> String {
    at.0.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

fn format_age(at: &MicroTime, now: Timestamp) -> String {
    format_duration(now.duration_since(at.0))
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
    fn renders_recovery_windows_and_last_restore_test() {
        let now: Timestamp = "2026-11-22T12:00:00Z".parse().unwrap();
        let record = json!({
            "store": "shelf/books", "backup": "20261120T020000Z", "lastCommit": "2026-11-21T09:41:00.5Z", "lsn": "1/3000028",
            "listed": 40, "erased": 12, "left": 0, "fetchSeconds": 3, "replaySeconds": 5, "eraseSeconds": 1,
            "finishedAt": "2026-11-22T11:00:00Z",
        });
        let status = json!({"backup": {
            "earliest": "2026-11-08T02:10:00Z", "latest": "2026-11-22T11:58:00Z",
            "backups": [{"id": "20261122T020000Z", "finishedAt": "2026-11-22T02:10:00Z", "bytes": 5_000_000}],
            "spans": [{"from": "2026-11-08T02:10:00Z", "to": "2026-11-22T11:58:00Z"}, {"from": "2026-11-01T02:10:00Z", "to": "2026-11-07T09:00:00Z"}],
            "lastDrill": {"finishedAt": "2026-11-22T11:00:00Z", "passed": true, "record": record, "lostSeconds": 4},
        }});
        let backup = json!({"locationRef": {"name": "west"}});
        let mut lagging = status.clone();
        lagging["backup"]["reason"] = json!("LogBehind");
        let text = render(&store(&backup, &lagging), now);
        assert!(
            text.contains("(2 min ago); commits after this window may not be recoverable"),
            "{text}"
        );
        let text = render(&store(&backup, &status), now);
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
             makes all backups unreadable. Set spec.backup.recoveryRecipient to keep a second copy (see docs/operations/keys.md)\n"
        );
        let document = json::details(&store(&backup, &status));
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
        let escrowed = json!({"locationRef": {"name": "west"}, "recoveryRecipient": "age1pq1a"});
        let text = render(&store(&escrowed, &status), now);
        assert!(
            !text.contains("the only copy of the backup encryption keys"),
            "{text}"
        );
        // Existing backups remain restorable after backups are disabled.
        let text = render(&store(&json!(null), &status), now);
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
    fn reports_unconfigured_and_failing_backups() {
        let now = Timestamp::UNIX_EPOCH;
        let unconfigured = store(&json!(null), &json!({}));
        assert!(render(&unconfigured, now).contains("backups are not configured"));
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
        let table = render_table(&[unconfigured, failing], false, now);
        assert!(table.contains("books                    NO        -                     -          there is no bucket x\n"), "{table}");
        assert!(table.contains(" no "), "{table}");
    }
}
