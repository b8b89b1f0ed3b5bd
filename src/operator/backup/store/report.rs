//! Writes `status.backup` and `status.restored` of a store.
//!
//! The fields have their own field manager, so that this controller and the store controller never
//! overwrite each other. An unchanged status is not written.

use domicile_api::PrivacyDataStore;
use domicile_api::store_backup::{BackupSeen, BackupSpan, BackupStatus, RestoreRecord};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::contents::Contents;
use super::spans::Span;
use crate::common::context::{Context, bounded};
use crate::common::owned_objects::{is_conflict, is_not_found};
use crate::common::policy_use::Problem;

const MANAGER: &str = "domicile-backup";
/// Maximum number of base backups, and of restorable ranges, in the status.
const MOST: usize = 32;
const MESSAGE_MAX: usize = 1024;

/// The fields of a store's status that the backup controller owns.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Part {
    pub backup: Option<BackupStatus>,
    pub restored: Option<RestoreRecord>,
}

impl Part {
    #[must_use]
    pub fn of(store: &PrivacyDataStore) -> Self {
        let status = store.status.as_ref();
        Self {
            backup: status.and_then(|s| s.backup.clone()),
            restored: status.and_then(|s| s.restored.clone()),
        }
    }

    /// Clears any problem, and sets an optional informational message.
    pub fn note(&mut self, words: Option<String>) {
        self.say(None);
        let backup = self.backup.get_or_insert_default();
        backup.message = words.map(|words| domicile_api::text::cut(&words, MESSAGE_MAX).to_owned());
    }

    /// Sets or clears the reason and message.
    pub fn say(&mut self, problem: Option<Problem>) {
        let backup = self.backup.get_or_insert_default();
        backup.reason = problem.as_ref().map(|p| p.reason.to_owned());
        let words = problem.map(|p| domicile_api::text::cut(&p.message, MESSAGE_MAX).to_owned());
        backup.message = words;
    }
}

/// Rounds up to a whole second, because a backup cannot restore to a time before its end.
#[must_use]
pub fn second(at: Timestamp) -> MicroTime {
    let more = i64::from(at.subsec_nanosecond() > 0);
    let whole = Timestamp::from_second(at.as_second().saturating_add(more));
    MicroTime(whole.unwrap_or(at))
}

/// Copies the base backups and the restorable ranges from the inventory into the status.
pub fn fill(status: &mut BackupStatus, contents: &Contents) {
    let seen = contents.backups.iter().take(MOST).map(|done| BackupSeen {
        id: done.id.clone(),
        finished_at: second(done.finished_at),
        bytes: i64::try_from(done.bytes).unwrap_or(i64::MAX),
    });
    status.backups = seen.collect();
    status.earliest = contents.earliest.map(second);
    let end = contents.tail.as_ref().map(|tail| tail.written);
    // WAL that was uploaded since the last full listing extends the range that contains the newest
    // backup. The status lists the ranges newest first.
    let grown = |span: &Span| {
        let newest = contents.newest.as_ref().filter(|_| !contents.gap);
        let present =
            newest.is_some_and(|d| span.from <= d.finished_at && d.finished_at <= span.to);
        end.filter(|_| present)
            .map_or(span.to, |end| end.max(span.to))
    };
    let spans = contents.spans.iter().rev().take(MOST);
    status.spans = spans
        .map(|span| BackupSpan {
            from: second(span.from),
            to: second(grown(span)),
        })
        .collect();
    // The last WAL upload may precede the end of the first backup if there has been no commit
    // since.
    let latest = contents.earliest.zip(end);
    status.latest = latest.map(|(earliest, end)| second(end.max(earliest)));
}

/// Writes the fields if they changed. A store that was deleted or replaced is not an error.
pub async fn write(ctx: &Context, store: &PrivacyDataStore, new: &Part) -> anyhow::Result<()> {
    if *new == Part::of(store) {
        return Ok(());
    }
    let mut status = serde_json::Map::new();
    if let Some(backup) = &new.backup {
        status.insert("backup".to_owned(), serde_json::to_value(backup)?);
    }
    if let Some(restored) = &new.restored {
        status.insert("restored".to_owned(), serde_json::to_value(restored)?);
    }
    let patch = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
        // The UID keeps the status of a deleted store from being applied to a new one with the same
        // name.
        "metadata": { "uid": store.uid() }, "status": Value::Object(status),
    });
    let namespace = store.namespace().unwrap_or_default();
    let api: Api<PrivacyDataStore> = Api::namespaced(ctx.client.clone(), &namespace);
    let (params, patch) = (PatchParams::apply(MANAGER).force(), Patch::Apply(patch));
    let name = store.name_any();
    let written = api.patch_status(&name, &params, &patch);
    match bounded("update the store's backup status", written).await {
        Err(error) if !is_not_found(&error) && !is_conflict(&error) => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::contents::LogTail;
    use super::*;

    #[test]
    fn the_last_moment_is_never_before_the_first() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let finished = at("2026-11-22T02:10:05Z");
        for (written, latest) in [
            ("2026-11-22T02:10:00Z", finished),
            ("2026-11-22T02:11:00Z", at("2026-11-22T02:11:00Z")),
        ] {
            let contents = Contents {
                earliest: Some(finished),
                tail: Some(LogTail {
                    folder: "f".into(),
                    segment_bytes: 1,
                    last: "l".into(),
                    end: 1,
                    written: at(written),
                }),
                ..Contents::default()
            };
            let mut status = BackupStatus::default();
            fill(&mut status, &contents);
            assert_eq!(status.latest, Some(MicroTime(latest)));
        }
    }

    #[test]
    fn a_moment_is_never_told_before_it_can_be_restored() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let told = |text: &str| second(at(text)).0;
        assert_eq!(told("2026-11-22T02:10:00Z"), at("2026-11-22T02:10:00Z"));
        assert_eq!(told("2026-11-22T02:10:00.001Z"), at("2026-11-22T02:10:01Z"));
    }
}
