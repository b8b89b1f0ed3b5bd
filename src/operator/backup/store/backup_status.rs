//! Writes the backup controller's part of the status of a store. `status.backup` holds base
//! backups, restorable time ranges and problems, and `status.restored` the result of a restore.
//!
//! The fields have their own field manager, so that this controller and the store controller never
//! overwrite each other. An unchanged status is not written.

use domicile_api::PrivacyDataStore;
use domicile_api::conditions::reasons;
use domicile_api::store_backup::{BackupSeen, BackupSpan, BackupStatus, RestoreRecord};
use domicile_coordination::backup::BackupAgreement;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::PatchParams;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::inventory::BackupInventory;
use super::spans::RestorableSpan;
use crate::common::context::{Context, call_api};
use crate::common::effective_policy::Problem;
use crate::common::owned_objects::{is_conflict, is_not_found};
use crate::common::status_patch::apply_status;
use crate::store::import;

const FIELD_MANAGER: &str = "domicile-backup";
/// Maximum number of base backups, and of restorable ranges, in the status.
const MAX_LIST_ENTRIES: usize = 32;
const MAX_MESSAGE_BYTES: usize = 1024;

/// The fields of a store's status that the backup controller owns.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BackupStatusFields {
    pub backup: Option<BackupStatus>,
    pub restored: Option<RestoreRecord>,
}

impl BackupStatusFields {
    #[must_use]
    pub fn from_store(store: &PrivacyDataStore) -> Self {
        let status = store.status.as_ref();
        Self {
            backup: status.and_then(|s| s.backup.clone()),
            restored: status.and_then(|s| s.restored.clone()),
        }
    }

    /// Copies the agreed fields. They outlive the coordination database here.
    pub fn adopt(&mut self, agreed: &BackupAgreement, is_multi_cluster: bool) {
        if agreed.spec.is_none() && agreed.instances.is_none() {
            return;
        }
        let backup = self.backup.get_or_insert_default();
        backup.wanted.clone_from(&agreed.wanted);
        backup.last_drill.clone_from(&agreed.last_test);
        if is_multi_cluster {
            backup.archive = Some(agreed.archive.clone());
        }
    }

    /// Keeps only the fields that describe existing backups, which can still be restored.
    pub fn set_disabled(&mut self, is_enabled_locally: bool) {
        self.set_problem(is_enabled_locally.then(|| Problem {
            reason: reasons::CLUSTERS_DIFFER,
            message: "backups are disabled until a majority of the store's clusters set spec.backup; apply the same manifest in every \
                      cluster".to_owned(),
        }));
        let backup = self.backup.get_or_insert_default();
        backup.wanted = None;
        // Archived WAL is a copy even without a base backup.
        let has_copies = !backup.backups.is_empty() || backup.readable_since.is_some();
        if !has_copies && backup.archive.is_none() && !is_enabled_locally {
            self.backup = None;
        }
    }

    /// Clears any problem, and sets an optional informational message.
    pub fn set_healthy(&mut self, message: Option<String>) {
        self.set_problem(None);
        let backup = self.backup.get_or_insert_default();
        backup.message = message
            .map(|message| domicile_api::text::truncate(&message, MAX_MESSAGE_BYTES).to_owned());
    }

    /// Sets or clears the reason and message.
    pub fn set_problem(&mut self, problem: Option<Problem>) {
        let backup = self.backup.get_or_insert_default();
        backup.reason = problem.as_ref().map(|p| p.reason.to_owned());
        let message =
            problem.map(|p| domicile_api::text::truncate(&p.message, MAX_MESSAGE_BYTES).to_owned());
        backup.message = message;
    }
}

/// Rounds up to a whole second, because a backup cannot restore to a time before its end.
#[must_use]
pub fn ceil_to_second(at: Timestamp) -> MicroTime {
    let carry = i64::from(at.subsec_nanosecond() > 0);
    let rounded = Timestamp::from_second(at.as_second().saturating_add(carry));
    MicroTime(rounded.unwrap_or(at))
}

/// Copies the base backups and the restorable time ranges (`spans`) from the inventory, which is
/// the evaluated listing of the bucket, into the status.
pub fn fill_from_inventory(status: &mut BackupStatus, inventory: &BackupInventory) {
    let entries = inventory
        .backups
        .iter()
        .take(MAX_LIST_ENTRIES)
        .map(|backup| BackupSeen {
            id: backup.id.clone(),
            finished_at: ceil_to_second(backup.finished_at),
            bytes: i64::try_from(backup.bytes).unwrap_or(i64::MAX),
        });
    status.backups = entries.collect();
    status.major_version = inventory
        .newest
        .as_ref()
        .and(inventory.major)
        .map(u32::cast_signed);
    status.earliest = inventory.earliest.map(ceil_to_second);
    let end = inventory
        .wal_end
        .as_ref()
        .map(|wal_end| wal_end.uploaded_at);
    // WAL that was uploaded since the last full listing extends the range that contains the newest
    // backup. The status lists the ranges newest first.
    let extended_end = |span: &RestorableSpan| {
        let newest = inventory.newest.as_ref().filter(|_| !inventory.has_wal_gap);
        let is_current =
            newest.is_some_and(|d| span.from <= d.finished_at && d.finished_at <= span.to);
        end.filter(|_| is_current)
            .map_or(span.to, |end| end.max(span.to))
    };
    let spans = inventory.spans.iter().rev().take(MAX_LIST_ENTRIES);
    status.spans = spans
        .map(|span| BackupSpan {
            from: ceil_to_second(span.from),
            to: ceil_to_second(extended_end(span)),
        })
        .collect();
    // The last WAL upload may precede the end of the first backup if there has been no commit
    // since.
    let latest = inventory.earliest.zip(end);
    status.latest = latest.map(|(earliest, end)| ceil_to_second(end.max(earliest)));
}

/// Removes the time of the store's import from the recovery window, because a restore refuses it.
pub fn exclude_import(status: &mut BackupStatus, store: &PrivacyDataStore) {
    let imported_at = store.status.as_ref().and_then(|s| s.imported_at.clone());
    if imported_at.is_none() && !import::is_unfinished(store) {
        return;
    }
    // The ranges of a former store of the same name are usually those of an earlier attempt.
    status.spans.retain_mut(|span| match &imported_at {
        Some(at) if span.to >= *at => {
            span.from.0 = span.from.0.max(at.0);
            true
        }
        _ => false,
    });
    status.earliest = status
        .earliest
        .take()
        .zip(imported_at)
        .map(|(from, at)| from.max(at));
    status
        .latest
        .take_if(|to| status.earliest.as_ref().is_none_or(|from| *to < *from));
}

/// Writes the fields if they changed. A store that was deleted or replaced is not an error.
pub async fn write(
    ctx: &Context,
    store: &PrivacyDataStore,
    new: &BackupStatusFields,
) -> anyhow::Result<()> {
    if *new == BackupStatusFields::from_store(store) {
        return Ok(());
    }
    let mut status = serde_json::Map::new();
    if let Some(backup) = &new.backup {
        status.insert("backup".to_owned(), serde_json::to_value(backup)?);
    }
    if let Some(restored) = &new.restored {
        status.insert("restored".to_owned(), serde_json::to_value(restored)?);
    }
    let patch = json!({ "status": Value::Object(status) });
    let namespace = store.namespace().unwrap_or_default();
    let api: Api<PrivacyDataStore> = Api::namespaced(ctx.client.clone(), &namespace);
    let params = PatchParams::apply(FIELD_MANAGER).force();
    let request = Box::pin(apply_status(&api, &store.metadata, &params, patch));
    match call_api("update the store's backup status", request).await {
        Err(error) if !is_not_found(&error) && !is_conflict(&error) => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::inventory::WalArchiveEnd;
    use super::*;

    #[test]
    fn latest_target_never_precedes_earliest() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let finished = at("2026-11-22T02:10:05Z");
        for (written, latest) in [
            ("2026-11-22T02:10:00Z", finished),
            ("2026-11-22T02:11:00Z", at("2026-11-22T02:11:00Z")),
        ] {
            let inventory = BackupInventory {
                earliest: Some(finished),
                wal_end: Some(WalArchiveEnd {
                    dir: "f".into(),
                    segment_bytes: 1,
                    last_object: "l".into(),
                    end_lsn: 1,
                    uploaded_at: at(written),
                }),
                ..BackupInventory::default()
            };
            let mut status = BackupStatus::default();
            fill_from_inventory(&mut status, &inventory);
            assert_eq!(status.latest, Some(MicroTime(latest)));
        }
    }

    #[test]
    fn recovery_window_starts_at_the_cutover() {
        let at = |hour: u32| format!("2026-11-22T0{hour}:00:00.000000Z");
        let window = |from| json!({"earliest": at(from), "latest": at(5), "spans": [{"from": at(from), "to": at(5)}]});
        for (imported_at, expected) in [
            (None, json!({})),
            (Some(1), window(2)),
            (Some(3), window(3)),
            (Some(6), json!({"earliest": at(6)})),
        ] {
            let store = json!({"metadata": {"creationTimestamp": "2026-11-22T01:00:00Z"}, "status": {"importedAt": imported_at.map(at)},
                "spec": {"residencyPolicyRef": {"name": "p"}, "placement": [], "storage": {"size": "1Gi"},
                    "import": {"uriFrom": {"secretKeyRef": {"name": "s", "key": "uri"}}}}});
            let mut status = window(2);
            let earlier_attempt = json!({"from": at(0), "to": at(0)});
            status["spans"]
                .as_array_mut()
                .unwrap()
                .push(earlier_attempt);
            let mut status = serde_json::from_value(status).unwrap();
            exclude_import(&mut status, &serde_json::from_value(store).unwrap());
            assert_eq!(json!(status), expected);
        }
    }

    #[test]
    fn rounds_recovery_targets_up() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let rounded = |text: &str| ceil_to_second(at(text)).0;
        assert_eq!(rounded("2026-11-22T02:10:00Z"), at("2026-11-22T02:10:00Z"));
        assert_eq!(
            rounded("2026-11-22T02:10:00.001Z"),
            at("2026-11-22T02:10:01Z")
        );
    }
}
