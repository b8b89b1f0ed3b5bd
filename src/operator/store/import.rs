//! Derives the `Imported` condition from the primary's report, and lets a deleted store release its source.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::recorded_status::instance_status;
use super::step::Step;
use domicile_api::conditions::{ConditionDraft, IMPORTED, reasons};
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
    let reported = reported.filter(|status| opened.is_none() || is_open(status));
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
