//! Derives a store's `BackedUp` condition, and the conditions of a store that is being restored.
//!
//! The only input is the store itself: the backup controller writes its findings to
//! `status.backup`, so the store controller never has to contact the bucket. Performs no I/O.

use domicile_api::PrivacyDataStore;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::store_backup::BackupSpan;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

use crate::common::progress::Progress;

/// All reasons that the backup controller writes to `status.backup.reason`.
const REASONS: [&str; 25] = [
    reasons::APPLY_FAILED,
    reasons::BACKUP_DAMAGED,
    reasons::BACKUP_OVERDUE,
    reasons::BEYOND_CEILING,
    reasons::BUCKET_FAILS,
    reasons::CREDENTIALS_MISSING,
    reasons::FIRST_BACKUP,
    reasons::INVALID,
    reasons::KEYS_LOST,
    reasons::LIST_INCOMPLETE,
    reasons::LOCATION_NOT_FOUND,
    reasons::LOG_BEHIND,
    reasons::LOG_GAP,
    reasons::NAME_TAKEN,
    reasons::NAMESPACE_NOT_PERMITTED,
    reasons::NOT_A_TARGET,
    reasons::OBJECTS_EXPIRE,
    reasons::OUTSIDE,
    reasons::POLICY_NOT_FOUND,
    reasons::REFUSED,
    reasons::REGION_NOT_PERMITTED,
    reasons::RESTORE_FAILS,
    reasons::RESTORING,
    reasons::STARTING,
    reasons::WHEREABOUTS_UNKNOWN,
];

/// Maps a reason from the status to its static string, or to `Unknown`.
fn reason(said: &str) -> &'static str {
    let known = REASONS.into_iter().find(|reason| *reason == said);
    known.unwrap_or(reasons::UNKNOWN)
}

/// Returns the `BackedUp` condition, which is true if point-in-time recovery (PITR) is possible
/// throughout the retention window. Returns `None` if backups are disabled.
#[must_use]
pub fn backed_up(store: &PrivacyDataStore) -> Option<ConditionDraft> {
    store.spec.backup.as_ref()?;
    let kind = conditions::BACKED_UP;
    let known = store.status.as_ref().and_then(|s| s.backup.clone());
    let known = known.unwrap_or_default();
    if let Some(said) = &known.reason {
        let words = known.message.unwrap_or_default();
        return Some(ConditionDraft::new(kind, false, reason(said), words));
    }
    let Some(earliest) = &known.earliest else {
        let words = "the operator has not checked the backup bucket yet";
        return Some(ConditionDraft::unknown(kind, reasons::UNKNOWN, words));
    };
    let mut words = format!(
        "point-in-time recovery is possible to any time since {}",
        show(earliest)
    );
    // The spans are sorted newest first.
    if let Some(span) = known.spans.iter().find(|span| span.to.0 < earliest.0) {
        words = format!("{words}; {}", before(store, span));
    }
    if let Some(note) = known.message {
        words = format!("{words}; {note}");
    }
    Some(ConditionDraft::new(
        kind,
        true,
        reasons::AS_SPECIFIED,
        words,
    ))
}

fn show(at: &MicroTime) -> String {
    at.0.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Describes an earlier restorable range. A store that is recreated after losing its volumes starts
/// empty, and this message shows the user that the old data is still in the bucket.
fn before(store: &PrivacyDataStore, span: &BackupSpan) -> String {
    let made = store.metadata.creation_timestamp.as_ref();
    let whose = match made.is_some_and(|made| span.to.0 < made.0) {
        true => " (from a previous store with the same name)",
        false => "",
    };
    let (from, to) = (show(&span.from), show(&span.to));
    format!("recovery is also possible within an earlier time range{whose}: {from} to {to}")
}

/// Returns the Ready, Reconciling and Stalled conditions of a store whose restore has not finished.
/// Returns `None` for any other store.
#[must_use]
pub fn restoring(store: &PrivacyDataStore) -> Option<[ConditionDraft; 3]> {
    store.spec.restore.as_ref()?;
    let status = store.status.as_ref()?;
    if status.system_identifier.is_some() {
        return None;
    }
    let known = status.backup.as_ref()?;
    let reason = reason(known.reason.as_deref()?);
    let progress = match reason {
        // The store controller reports what the pod is waiting for.
        reasons::STARTING => return None,
        reasons::RESTORING => Progress::Reconciling,
        _ => Progress::Stalled,
    };
    let words = known.message.clone().unwrap_or_default();
    Some(progress.conditions(reason, &words))
}

/// Merges the restore conditions and `BackedUp` into a store's conditions.
pub fn add(store: &PrivacyDataStore, verdicts: &mut Vec<ConditionDraft>) {
    for of_restore in restoring(store).into_iter().flatten() {
        let told = verdicts.iter_mut().find(|v| v.kind == of_restore.kind);
        // Replace only the generic startup reasons. A problem that prevents pod creation takes
        // precedence.
        if let Some(told) = told
            .filter(|told| told.reason == reasons::STARTING || told.reason == reasons::NO_PRIMARY)
        {
            *told = of_restore;
        }
    }
    verdicts.extend(backed_up(store));
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn store(spec: &Value, status: &Value) -> PrivacyDataStore {
        let mut store = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s", "namespace": "n" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" } }, "status": status,
        });
        for (key, value) in spec.as_object().unwrap() {
            store["spec"][key] = value.clone();
        }
        serde_json::from_value(store).unwrap()
    }

    #[test]
    fn a_store_says_since_when_it_can_be_restored_or_why_not() {
        let backup = json!({ "backup": { "locationRef": { "name": "w" } } });
        let said = |spec: &Value, status: &Value| {
            backed_up(&store(spec, status)).map(|c| (c.status, c.reason, c.message))
        };
        assert_eq!(said(&json!({}), &json!({})), None);
        assert_eq!(said(&backup, &json!({})).unwrap().0, None);
        let good = json!({ "backup": { "earliest": "2026-11-08T02:10:00Z" } });
        let words =
            "point-in-time recovery is possible to any time since 2026-11-08T02:10:00Z".to_owned();
        assert_eq!(
            said(&backup, &good),
            Some((Some(true), reasons::AS_SPECIFIED, words))
        );
        let noted =
            json!({ "backup": { "earliest": "2026-11-08T02:10:00Z", "message": "mind this" } });
        let (is, _, words) = said(&backup, &noted).unwrap();
        assert!(is == Some(true) && words.ends_with("since 2026-11-08T02:10:00Z; mind this"));
        let before = json!({ "backup": { "earliest": "2026-11-08T02:10:00Z", "spans": [
            { "from": "2026-11-08T02:10:00Z", "to": "2026-11-09T02:10:00Z" }, { "from": "2026-11-02T00:00:00Z", "to": "2026-11-07T00:00:00Z" },
            { "from": "2026-11-01T00:00:00Z", "to": "2026-11-01T01:00:00Z" },
        ] } });
        let mut anew = store(&backup, &before);
        for (made, whose) in [
            ("2026-11-01T00:00:00Z", ""),
            (
                "2026-11-08T02:00:00Z",
                " (from a previous store with the same name)",
            ),
        ] {
            anew.metadata.creation_timestamp = Some(serde_json::from_value(json!(made)).unwrap());
            let words = backed_up(&anew).unwrap().message;
            let told = format!(
                "since 2026-11-08T02:10:00Z; recovery is also possible within an earlier time range{whose}: \
                 2026-11-02T00:00:00Z to 2026-11-07T00:00:00Z"
            );
            assert!(words.ends_with(&told), "{words}");
        }
        let bad = json!({ "backup": { "earliest": "2026-11-08T02:10:00Z", "reason": "LogGap", "message": "m" } });
        assert_eq!(
            said(&backup, &bad),
            Some((Some(false), reasons::LOG_GAP, "m".into()))
        );
    }

    #[test]
    fn a_restore_is_told_until_the_store_is_founded() {
        let spec = json!({ "restore": { "locationRef": { "name": "w" }, "store": "old" } });
        let told = json!({ "backup": { "reason": "NotATarget", "message": "m" } });
        let mut verdicts = Progress::Reconciling
            .conditions(reasons::STARTING, "s")
            .to_vec();
        add(&store(&spec, &told), &mut verdicts);
        let stalled = verdicts
            .iter()
            .find(|v| v.kind == conditions::STALLED)
            .unwrap();
        assert_eq!(
            (stalled.status, stalled.reason),
            (Some(true), reasons::NOT_A_TARGET)
        );
        // The store controller reports why the pod has not started.
        let waits = json!({ "backup": { "reason": "Starting", "message": "m" } });
        assert!(restoring(&store(&spec, &waits)).is_none());
        let founded = json!({ "systemIdentifier": "7", "backup": { "reason": "NotATarget", "message": "m" } });
        assert!(restoring(&store(&spec, &founded)).is_none());
    }
}
