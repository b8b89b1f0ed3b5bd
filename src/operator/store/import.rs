//! Derives the `Imported` condition from the primary's report, and lets a deleted store release its source.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::recorded_status::instance_status;
use super::step::Step;
use domicile_api::conditions::{AVAILABLE, ConditionDraft, IMPORTED, reasons};
use domicile_api::privacy_data_store::{ImportPhase, ImportStatus};
use domicile_api::{PrivacyDataStore, names};
use domicile_rules::import::CANCEL_SQL;

/// How long the deletion of a store waits for the primary to release the source.
const RELEASE_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

/// Returns the progress of the store's import, if it has one.
#[must_use]
pub fn status(store: &PrivacyDataStore) -> Option<ImportStatus> {
    let recorded = store.status.as_ref();
    let reported =
        recorded.and_then(|s| instance_status(store, s.primary.as_ref()?)?.import.clone());
    if store.spec.import.is_none() {
        return reported.filter(|status| !is_open(status));
    }
    // An open store stays open while a new primary has not reported.
    let earlier = recorded.and_then(|s| s.conditions.iter().find(|c| c.type_ == IMPORTED));
    let opened = earlier.and_then(|c| {
        Some((
            ImportPhase::OPEN
                .into_iter()
                .find(|phase| phase.reason() == c.reason)?,
            c.message.clone(),
        ))
    });
    // The last report of a lost primary would show no lag while the source piles up WAL.
    let has_no_primary = recorded.is_some_and(|s| {
        let mut conditions = s.conditions.iter();
        conditions.any(|c| c.type_ == AVAILABLE && c.reason == reasons::NO_PRIMARY)
    });
    let reported = reported.filter(|status| match status.phase {
        _ if opened.is_some() => is_open(status),
        ImportPhase::Copying | ImportPhase::Synchronizing | ImportPhase::Synchronized => {
            !has_no_primary
        }
        _ => true,
    });
    let (phase, message) = opened.unwrap_or_else(|| {
        let is_cutting_over =
            earlier.is_some_and(|c| c.reason == ImportPhase::CuttingOver.reason());
        (
            if is_cutting_over {
                ImportPhase::CuttingOver
            } else {
                ImportPhase::Checking
            },
            "waiting for the primary and its standbys".to_owned(),
        )
    });
    reported.or(Some(ImportStatus {
        phase,
        message,
        ..ImportStatus::default()
    }))
}

#[must_use]
pub fn is_open(status: &ImportStatus) -> bool {
    ImportPhase::OPEN.contains(&status.phase)
}

/// Returns whether the application database is, or will be, an import's unfinished copy.
#[must_use]
pub fn is_unfinished(store: &PrivacyDataStore) -> bool {
    let imported_at = store.status.as_ref().and_then(|s| s.imported_at.as_ref());
    imported_at.is_none() && status(store).is_some()
}

/// Returns the next whole second if an import has opened the store.
#[must_use]
pub fn opening_time(store: &PrivacyDataStore, now: Timestamp) -> Option<MicroTime> {
    status(store).filter(is_open)?;
    Timestamp::from_second(now.as_second() + 1)
        .ok()
        .map(MicroTime)
}

#[must_use]
pub fn condition(store: &PrivacyDataStore) -> Option<ConditionDraft> {
    let ImportStatus {
        phase,
        mut message,
        blockers,
        ..
    } = status(store)?;
    if let Some(first) = blockers.first() {
        message += &format!("; blocker 1 of {}: {first}", blockers.len());
    }
    Some(ConditionDraft::new(
        IMPORTED,
        matches!(phase, ImportPhase::Completed | ImportPhase::Unverified),
        phase.reason(),
        message,
    ))
}

/// Mounts the source's credentials. This is not part of the pod hash, so removing `spec.import` restarts no pod.
pub fn mount_secret(pod: &mut Value, store: &PrivacyDataStore) {
    let volume = json!({ "name": "import", "secret": { "secretName": names::import_secret(&store.name_any()), "defaultMode": 0o440, "optional": true } });
    let mount = json!({ "name": "import", "mountPath": names::paths::IMPORT, "readOnly": true });
    for (list, entry) in [
        ("/spec/volumes", volume),
        ("/spec/containers/0/volumeMounts", mount),
    ] {
        if let Some(Value::Array(list)) = pod
            .pointer_mut(list)
            .filter(|_| store.spec.import.is_some())
        {
            list.push(entry);
        }
    }
}

/// Returns the steps that precede the deletion of a store, or `None` while it must wait for the primary.
#[must_use]
pub fn release_source(store: &PrivacyDataStore, now: Timestamp) -> Option<Vec<Step>> {
    let is_released = status(store).is_none_or(|status| {
        matches!(
            status.phase,
            ImportPhase::Completed
                | ImportPhase::Unverified
                | ImportPhase::Mismatch
                | ImportPhase::Canceled
        ) && status.blockers.is_empty()
    });
    if is_released || store.spec.import.is_none() || !super::recorded_status::is_initialized(store)
    {
        return Some(Vec::new());
    }
    let note =
        format!("the import's source may still be closed, or retain WAL: run {CANCEL_SQL} there");
    (now.duration_since(store.metadata.deletion_timestamp.as_ref()?.0) >= RELEASE_TIMEOUT).then(
        || {
            vec![Step::EmitEvent {
                reason: reasons::IMPORTING,
                warning: true,
                note,
            }]
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(has_import: bool, phase: &str, availability: &str) -> PrivacyDataStore {
        let import = json!({"uriFrom": {"secretKeyRef": {"name": "s", "key": "uri"}}});
        let available = json!({"type": AVAILABLE, "status": "False", "reason": availability, "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let store = json!({"metadata": {}, "spec": {
            "residencyPolicyRef": {"name": "p"}, "placement": [], "storage": {"size": "1Gi"}, "import": has_import.then_some(import)},
            "status": {"primary": "s-1", "conditions": [available],
                "instances": [{"name": "s-1", "import": {"phase": phase, "message": "", "lagSeconds": 0}}]}});
        serde_json::from_value(store).unwrap()
    }

    #[test]
    fn lost_primary_is_not_synchronized() {
        for (availability, expected) in [
            (reasons::NO_PRIMARY, (ImportPhase::Checking, None)),
            (
                reasons::STANDBYS_MISSING,
                (ImportPhase::Synchronized, Some(0)),
            ),
        ] {
            let status = status(&store(true, "Synchronized", availability)).unwrap();
            assert_eq!((status.phase, status.lag_seconds), expected);
        }
    }

    #[test]
    fn restored_copy_is_unfinished_without_an_import_in_the_spec() {
        for (phase, expected) in [("Blocked", true), ("Completed", false)] {
            let store = store(false, phase, reasons::AS_SPECIFIED);
            assert_eq!(is_unfinished(&store), expected);
        }
    }
}
