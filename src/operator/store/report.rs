//! Writes the operator's part of the status of a store, and emits Kubernetes events for condition
//! changes.
//!
//! An unchanged status is not written, so a failing store does not cause a hot loop and an idle
//! store causes no API writes. The fields that instances report about themselves are never written
//! here.

use jiff::Timestamp;
use kube::api::PatchParams;
use kube::{Api, Resource, ResourceExt};
use serde_json::json;

use super::assess::StatusDraft;
use super::declared;
use super::pool_capacity;
use crate::common::context::{Context, call_api, format_error};
use crate::common::events::readiness_event;
use crate::common::owned_objects::{is_conflict, is_not_found};
use crate::common::status_patch::{apply_status, apply_status_by_name};
use crate::store::backup_conditions::backed_up_condition;
use domicile_api::conditions::reasons;
use domicile_api::privacy_data_store::{InstanceStatus, PrivacyDataStoreStatus};
use domicile_api::{PrivacyDataStore, conditions, labels, names};

/// Builds the store controller's part of the status from `draft`.
#[must_use]
pub fn build_status(
    store: &PrivacyDataStore,
    draft: &StatusDraft,
    now: Timestamp,
) -> PrivacyDataStoreStatus {
    let mut old = store.status.clone().unwrap_or_default();
    if backed_up_condition(store).is_none() {
        old.conditions.retain(|c| c.type_ != conditions::BACKED_UP);
    }
    if !declared::has_declarations(store) {
        old.conditions.retain(|c| c.type_ != conditions::DECLARED);
    }
    if super::import::status(store).is_none() {
        old.conditions.retain(|c| c.type_ != conditions::IMPORTED);
    }
    if !draft
        .conditions
        .iter()
        .any(|c| c.kind == conditions::UPGRADED)
    {
        old.conditions.retain(|c| c.type_ != conditions::UPGRADED);
    }
    if super::upgrade::version_condition(store).is_none() {
        old.conditions
            .retain(|c| c.type_ != conditions::VERSION_TESTED);
    }
    if store.spec.pooler.is_none() {
        old.conditions.retain(|c| c.type_ != conditions::POOLS_FIT);
    }
    if !store.spec.is_multi_cluster() {
        let multi_cluster = [
            conditions::CLUSTERS_AGREE,
            conditions::KEYS_REPLICATED,
            conditions::KEYS_DESTROYED,
        ];
        // A condition that is still reported must keep its transition time.
        let is_reported = |kind: &str| draft.conditions.iter().any(|c| c.kind == kind);
        old.conditions
            .retain(|c| !multi_cluster.contains(&c.type_.as_str()) || is_reported(&c.type_));
    }
    PrivacyDataStoreStatus {
        conditions: conditions::merge(
            &old.conditions,
            &draft.conditions,
            store.metadata.generation,
            now,
        ),
        observed_generation: store.metadata.generation,
        summary: draft.summary.clone(),
        term: draft.term,
        primary: draft.primary.clone(),
        volume_size: draft.volume_size.clone(),
        kept_volumes: draft.retained_volumes.clone(),
        refused_image: draft.refused_image.clone(),
        system_identifier: draft.system_identifier.clone(),
        restore_id: draft.restore_id.clone(),
        imported_at: old
            .imported_at
            .or_else(|| super::import::opening_time(store, now)),
        instances: draft.instances.clone(),
        // Owned by the instances.
        elsewhere: Vec::new(),
        configuration: None,
        last_failover: None,
        // Owned by the workflow controller.
        rights: Vec::new(),
        // Owned by the drill controller.
        drills: Vec::new(),
        // Owned by the backup controller.
        backup: None,
        restored: None,
    }
}

/// Extracts the fields that the store controller owns, in a form that can be compared.
pub(super) fn owned_fields(status: &PrivacyDataStoreStatus) -> PrivacyDataStoreStatus {
    let mut owned = PrivacyDataStoreStatus {
        instances: status
            .instances
            .iter()
            .filter(|i| i.region.is_some())
            .map(InstanceStatus::operator_fields)
            .collect(),
        elsewhere: Vec::new(),
        configuration: None,
        last_failover: None,
        rights: Vec::new(),
        drills: Vec::new(),
        backup: None,
        restored: None,
        ..status.clone()
    };
    // The API server keeps entries in insertion order, which is not significant.
    owned.instances.sort_by(|a, b| a.name.cmp(&b.name));
    owned.conditions.sort_by(|a, b| a.type_.cmp(&b.type_));
    owned
}

/// Returns whether `new` newly tells an instance to leave, or not to become the primary.
pub(super) fn is_urgent(store: &PrivacyDataStore, new: &[InstanceStatus]) -> bool {
    let mut recorded = store.status.iter().flat_map(|status| &status.instances);
    recorded.any(|old| {
        new.iter().filter(|new| new.name == old.name).any(|new| {
            loses_eligibility(old, new) || (new.leaving == Some(true) && old.leaving != Some(true))
        })
    })
}

fn loses_eligibility(old: &InstanceStatus, new: &InstanceStatus) -> bool {
    old.may_be_primary == Some(true) && new.may_be_primary == Some(false)
}

/// Returns the recorded status with `mayBePrimary: false` for the instances that `draft` finds on a
/// forbidden node, or `None` if that is nothing new. Only the conditions that give the reason change
/// with it, so `draft` may have been planned from the caches.
pub(super) fn status_after_revocation(
    store: &PrivacyDataStore,
    draft: &StatusDraft,
    now: Timestamp,
) -> Option<PrivacyDataStoreStatus> {
    let mut planned_conditions = draft.conditions.iter();
    planned_conditions.find(|c| c.kind == conditions::RESIDENT && c.reason == reasons::OUTSIDE)?;
    // A cached pod on another node than the recorded one has already been replaced.
    let is_revoked = |old: &InstanceStatus| {
        let mut planned = draft.instances.iter();
        planned
            .any(|new| new.name == old.name && new.node == old.node && loses_eligibility(old, new))
    };
    let recorded = store.status.as_ref();
    let mut status = owned_fields(recorded.filter(|s| s.instances.iter().any(is_revoked))?);
    for instance in status.instances.iter_mut().filter(|i| is_revoked(i)) {
        instance.may_be_primary = Some(false);
    }
    let mut drafts = draft.conditions.clone();
    drafts.retain(|c| {
        [conditions::READY, conditions::RESIDENT].contains(&c.kind) && c.status != Some(true)
    });
    status.conditions =
        conditions::merge(&status.conditions, &drafts, store.metadata.generation, now);
    Some(status)
}

/// Patches the store status if it has changed. Returns the store if it was patched.
pub async fn update_status(
    ctx: &Context,
    store: &PrivacyDataStore,
    draft: &StatusDraft,
    now: Timestamp,
) -> anyhow::Result<Option<PrivacyDataStore>> {
    let new = build_status(store, draft, now);
    let old = store.status.clone().unwrap_or_default();
    if owned_fields(&old) == owned_fields(&new) {
        return Ok(None);
    }
    Box::pin(write_status(ctx, store, &new)).await
}

/// Patches the store status, emits the resulting events, and returns the patched store. A store
/// that was deleted or replaced in the meantime is not an error.
pub(super) async fn write_status(
    ctx: &Context,
    store: &PrivacyDataStore,
    new: &PrivacyDataStoreStatus,
) -> anyhow::Result<Option<PrivacyDataStore>> {
    let namespace = store.namespace().unwrap_or_default();
    let api: Api<PrivacyDataStore> = Api::namespaced(ctx.client.clone(), &namespace);
    let patch = json!({ "status": new });
    let params = PatchParams::apply(names::OPERATOR_FIELD_MANAGER).force();
    // During a failover, a conditional write can lose to the instances' writes for seconds. The
    // condition guards against a recreated store, which the finalizer rules out here, because only
    // this controller removes it.
    let is_unconditional = is_urgent(store, &new.instances)
        && store
            .finalizers()
            .iter()
            .any(|f| f == labels::STORE_FINALIZER);
    let request = async {
        if is_unconditional {
            apply_status_by_name(&api, &store.name_any(), &params, patch).await
        } else {
            apply_status(&api, &store.metadata, &params, patch).await
        }
    };
    let result = call_api("update the store status", Box::pin(request)).await;
    let updated = match result {
        Ok(updated) => updated,
        Err(error) if is_not_found(&error) || is_conflict(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    let old = store.status.as_ref().map_or(&[][..], |s| &s.conditions);
    let events = [
        readiness_event(old, &new.conditions),
        pool_capacity::warning(old, &new.conditions),
    ];
    for event in events.into_iter().flatten() {
        // A failure to record an event must not fail the reconciliation.
        let result = call_api(
            "create the event",
            ctx.recorder.publish(&event, &store.object_ref(&())),
        )
        .await;
        if let Err(error) = result {
            tracing::warn!(store = %store.name_any(), %namespace, error = format_error(&error), "failed to record a Kubernetes event");
        }
    }
    Ok(Some(updated))
}
