//! Executes, in order, the steps that the operator has planned for one reconciliation of a store.
//! Each step is a write to the Kubernetes API.
//!
//! All writes to a store's child objects happen here. The submodule `secrets` has the writes that
//! need private keys or randomness. This module makes no planning decisions, always deletes with a
//! UID precondition, and never adopts an object that belongs to something else.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, Patch, PatchParams, PostParams, Preconditions,
};
use kube::{Api, Resource, ResourceExt};
use serde_json::{Value, json};

use std::collections::BTreeMap;

use super::controller_state::StoreControllerState;
use super::failover_events::FailoverEvent;
use super::step::{ObjectKind, Step};
use super::violation_mark::ViolationMark;
use crate::common::context::{Context, call_api, format_error};
use crate::common::manifests::hash;
use crate::common::owned_objects::{
    EVENT_ACTION, EVENT_REPORTER, OwnedObjects, ignore_stale, is_already_exists, is_invalid,
    is_not_found, merge_patch, truncate_note,
};
use domicile_api::conditions::{event_reasons, reasons};
use domicile_api::{PrivacyDataStore, labels, names};

pub use crate::common::owned_objects::ApplyError;

mod secrets;

/// Executes `steps` in order.
///
/// A failure normally skips the remaining steps, because they depend on the earlier ones. The
/// failures below are exceptions: execution continues. If no other kind of failure follows, the
/// first of them is returned at the end.
///
/// - The API server rejects a new pod. Otherwise, a quota could block certificate renewal for the
///   other instances.
/// - An existing application Secret cannot be updated.
/// - A step that only affects clients fails.
/// - An object cannot be adopted, or the anchor cannot be created.
pub async fn apply(
    stores: &StoreControllerState,
    store: &PrivacyDataStore,
    steps: &[Step],
) -> Result<(), ApplyError> {
    let ctx = &*stores.ctx;
    let executor = StepExecutor {
        stores,
        ctx,
        store,
        namespace: store.namespace().unwrap_or_default(),
        name: store.name_any(),
        owned: OwnedObjects::new(ctx, store, "store", labels::STORE),
    };
    let mut deferred_error = None;
    for step in steps {
        tracing::info!(store = %executor.name, namespace = %executor.namespace, step = %step, "applying a reconciliation step");
        match executor.execute(step).await {
            Ok(()) => {}
            Err(source) => {
                let error = ApplyError::new(step.to_string(), source);
                let creates_pod = matches!(step, Step::Create(ObjectKind::Pod, _));
                // Applications keep using the existing Secret, so certificates and pods must not
                // wait for it.
                let has_previous_secret = matches!(step, Step::WriteAppSecret(_))
                    && error.reason != reasons::NAME_TAKEN
                    && executor.has_app_secret().await;
                // Some errors, such as resource requests above the limits, appear only when the pod
                // is created.
                let pod_rejected =
                    creates_pod && (error.reason == reasons::REFUSED || is_invalid(&error.source));
                if !(has_previous_secret
                    || pod_rejected
                    || matches!(step, Step::Ownership(step) if step.is_independent())
                    || step.is_client_access_only(&executor.name))
                {
                    return Err(error);
                }
                deferred_error.get_or_insert(error);
            }
        }
    }
    deferred_error.map_or(Ok(()), Err)
}

/// Executes the steps for one store.
struct StepExecutor<'a> {
    stores: &'a StoreControllerState,
    ctx: &'a Context,
    store: &'a PrivacyDataStore,
    namespace: String,
    name: String,
    owned: OwnedObjects<'a>,
}

impl StepExecutor<'_> {
    async fn execute(&self, step: &Step) -> anyhow::Result<()> {
        match step {
            Step::AddFinalizer => {
                self.owned
                    .add_finalizer(labels::STORE_FINALIZER, FINALIZER_MANAGER)
                    .await
            }
            Step::RemoveFinalizer => self.owned.remove_finalizer(labels::STORE_FINALIZER).await,
            Step::Ownership(step) => self.owned.apply_ownership(step).await,
            Step::RecordPrimary {
                name,
                term,
                previous: expected_primary,
            } => {
                self.record_primary(name, *term, expected_primary.as_deref())
                    .await
            }
            Step::SetPvcZone {
                name,
                uid,
                resource_version: version,
                zone,
            } => self.set_pvc_zone(name, uid, version, zone).await,
            Step::DeleteUnboundPvc {
                name,
                uid,
                resource_version: version,
            } => self.delete_unbound_pvc(name, uid, version).await,
            Step::ExpandPvc { name, uid, size } => {
                self.expand_pvc(name, uid, size).await;
                Ok(())
            }
            Step::CreateCa => self.create_ca().await,
            Step::AddNextCa { switch_after } => self.add_next_ca(*switch_after).await,
            Step::ActivateNextCa { next, retire_after } => {
                self.activate_next_ca(next, *retire_after).await
            }
            Step::RemoveNextCa => self.remove_next_ca().await,
            Step::DeclareCaProgress(declaration) => {
                self.declare_ca_progress(declaration).await;
                Ok(())
            }
            Step::RetireOldCas { active } => self.retire_old_cas(active).await,
            Step::UpdateCaBundle { instance } => self.update_ca_bundle(instance).await,
            Step::IssueCertificate { instance, names } => {
                self.issue_certificate(instance, names).await
            }
            Step::WriteAppSecret(secret) => self.write_app_secret(secret).await,
            Step::WriteVariantSecret(secret) => self.write_variant_secret(secret).await,
            Step::WriteRoleSecret(secret) => self.write_role_secret(secret).await,
            Step::SyncRolePasswords => self.sync_role_passwords().await,
            Step::WriteProxySecret => self.write_proxy_secret().await,
            Step::WriteWitnessSecret => self.write_witness_secret().await,
            Step::Create(object, value) => self.owned.create(&Self::resource(*object), value).await,
            Step::Update(kind, object) => self.update(&kind.resource(), object).await,
            Step::Delete { object, name, uid } => {
                self.owned.delete(&Self::resource(*object), name, uid).await
            }
            Step::Fence { name, uid } => self.owned.fence(name, uid).await,
            Step::AnnotatePrimaryPvc { name, uid, term } => {
                self.annotate_primary_pvc(name, uid, *term).await
            }
            Step::AnnotateViolation { name, uid, mark } => {
                self.annotate_pvc(
                    name,
                    uid,
                    &BTreeMap::from(ViolationMark::annotations(*mark)),
                )
                .await
            }
            Step::PatchMetadata {
                object,
                name,
                metadata,
            } => self.patch_metadata(*object, name, metadata).await,
            Step::MakePvcPermanent { name, uid } => {
                self.annotate_pvc(name, uid, &BTreeMap::from([(labels::SPARE, None)]))
                    .await
            }
            Step::EmitEvent {
                reason: reasons::ERASED,
                note,
                ..
            } => self.record_erasure(note).await,
            Step::EmitEvent {
                reason,
                warning,
                note,
            } => {
                self.owned.emit_event(reason, *warning, note).await;
                Ok(())
            }
            Step::EmitFailoverEvent(failover) => self.emit_failover_event(failover).await,
            Step::RemoveAnnotation { name, value } => {
                self.owned.remove_annotation(name, value).await
            }
            Step::RemoveInstanceStatus { name } => self.remove_instance_status(name).await,
        }
    }

    fn store_api(&self) -> Api<PrivacyDataStore> {
        Api::namespaced(self.ctx.client.clone(), &self.namespace)
    }

    fn secrets(&self) -> Api<Secret> {
        self.owned.secrets()
    }

    /// Writes the store's first primary and its term (election number, as in Raft) to the status.
    /// Fails unless the status still names `expected_primary`.
    async fn record_primary(
        &self,
        name: &str,
        term: i64,
        expected_primary: Option<&str>,
    ) -> anyhow::Result<()> {
        // Compare and swap, so that two operator replicas, or a stale one, cannot both choose a
        // bootstrap primary.
        let current = call_api("read the store", self.store_api().get(&self.name)).await?;
        anyhow::ensure!(
            current.uid() == self.store.uid(),
            "the store was deleted and recreated under the same name"
        );
        let recorded_primary = current.status.as_ref().and_then(|s| s.primary.as_deref());
        anyhow::ensure!(
            recorded_primary == expected_primary,
            "another operator replica has already recorded a primary"
        );
        let patch = json!({
            "metadata": { "uid": current.uid(), "resourceVersion": current.resource_version() },
            "status": { "primary": name, "term": term },
        });
        let params = PatchParams {
            field_manager: Some(names::OPERATOR_FIELD_MANAGER.to_owned()),
            ..Default::default()
        };
        call_api(
            "record the primary",
            self.store_api()
                .patch_status(&self.name, &params, &Patch::Merge(patch)),
        )
        .await?;
        Ok(())
    }

    fn resource(object: ObjectKind) -> ApiResource {
        match object {
            ObjectKind::Pod => ApiResource::erase::<Pod>(&()),
            ObjectKind::Pvc => ApiResource::erase::<PersistentVolumeClaim>(&()),
            ObjectKind::Secret => ApiResource::erase::<Secret>(&()),
            ObjectKind::Child(kind) => kind.resource(),
        }
    }

    fn api(&self, object: ObjectKind) -> Api<DynamicObject> {
        self.owned.api(&Self::resource(object))
    }

    async fn update(&self, resource: &ApiResource, desired: &DynamicObject) -> anyhow::Result<()> {
        let mut desired = desired.clone();
        if resource.kind == "EndpointSlice" {
            // The primary manages the endpoints.
            if let Value::Object(data) = &mut desired.data {
                data.remove("endpoints");
            }
        }
        if resource.kind == "Deployment" {
            let actual = call_api(
                "read the Deployment",
                self.owned.api(resource).get(&desired.name_any()),
            )
            .await?;
            super::custom_metadata::clear_removed(
                &mut desired.data["spec"]["template"]["metadata"],
                &actual.data["spec"]["template"]["metadata"],
            );
        }
        self.owned.update(resource, &desired).await
    }

    /// Records on a PVC that it holds the primary's data in `term`.
    async fn annotate_primary_pvc(&self, name: &str, uid: &str, term: i64) -> anyhow::Result<()> {
        let patch = json!({ "metadata": { "uid": uid, "annotations": { labels::PRIMARY_TERM: term.to_string() } } });
        let api = self.api(ObjectKind::Pvc);
        merge_patch("annotate the PVC of the primary", &api, name, patch).await
    }

    /// Sets annotations on a PVC. A value of `None` removes the annotation.
    async fn annotate_pvc(
        &self,
        name: &str,
        uid: &str,
        annotations: &BTreeMap<&str, Option<String>>,
    ) -> anyhow::Result<()> {
        let patch = json!({ "metadata": { "uid": uid, "annotations": annotations } });
        let api = self.api(ObjectKind::Pvc);
        merge_patch("annotate the PVC", &api, name, patch).await
    }

    async fn patch_metadata(
        &self,
        object: ObjectKind,
        name: &str,
        metadata: &Value,
    ) -> anyhow::Result<()> {
        let (api, patch) = (self.api(object), json!({ "metadata": metadata }));
        match merge_patch("update the labels and annotations", &api, name, patch).await {
            // An earlier step may have deleted the object.
            Err(error) if !is_not_found(&error) => Err(error),
            _ => Ok(()),
        }
    }

    async fn set_pvc_zone(
        &self,
        name: &str,
        uid: &str,
        version: &str,
        zone: &str,
    ) -> anyhow::Result<()> {
        let patch = json!({
            "metadata": { "uid": uid, "resourceVersion": version, "labels": { labels::ZONE: zone } },
        });
        let api = self.api(ObjectKind::Pvc);
        merge_patch("update the zone label of the PVC", &api, name, patch).await
    }

    async fn delete_unbound_pvc(&self, name: &str, uid: &str, version: &str) -> anyhow::Result<()> {
        let params = DeleteParams {
            preconditions: Some(Preconditions {
                uid: Some(uid.to_owned()),
                resource_version: Some(version.to_owned()),
            }),
            ..DeleteParams::default()
        };
        let api = self.api(ObjectKind::Pvc);
        // A conflict can mean that the PVC has just been bound, in which case it is kept.
        ignore_stale(call_api("delete the unbound PVC", api.delete(name, &params)).await)
    }

    /// Requests a larger size for a PVC. A failure, for example from a quota or a driver without
    /// expansion support, only emits an event, because the store keeps serving with its current
    /// volume.
    async fn expand_pvc(&self, name: &str, uid: &str, size: &str) {
        let patch = json!({
            "metadata": { "uid": uid }, "spec": { "resources": { "requests": { "storage": size } } },
        });
        let api = self.api(ObjectKind::Pvc);
        let result = merge_patch("update the storage request", &api, name, patch).await;
        if let Err(error) = result {
            let note = format!(
                "failed to expand PVC {name} to {size}: {}",
                format_error(&error)
            );
            tracing::warn!(store = %self.name, namespace = %self.namespace, error = note, "failed to expand a PVC");
            self.owned
                .emit_event(reasons::VOLUME_CANNOT_GROW, true, &note)
                .await;
        }
    }

    /// Creates an event with the given metadata, which the recorder would choose itself.
    async fn create_event(
        &self,
        metadata: Value,
        reason: &str,
        warning: bool,
        note: &str,
    ) -> anyhow::Result<Event> {
        let event = json!({
            "apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": metadata,
            "type": if warning { "Warning" } else { "Normal" },
            "reason": reason, "action": EVENT_ACTION, "note": truncate_note(note),
            "eventTime": MicroTime(jiff::Timestamp::now()),
            "reportingController": EVENT_REPORTER, "reportingInstance": self.ctx.identity,
            "regarding": self.store.object_ref(&()),
        });
        let events: Api<Event> = Api::namespaced(self.ctx.client.clone(), &self.namespace);
        let event: Event = serde_json::from_value(event)?;
        call_api(
            "create the event",
            events.create(&PostParams::default(), &event),
        )
        .await
    }

    /// Records the decision to delete a PVC. An error postpones the deletion.
    async fn record_erasure(&self, note: &str) -> anyhow::Result<()> {
        let name = format!(
            "{}-erased-{}",
            self.name,
            hash(&json!([self.store.uid(), note]))
        );
        let created = self.create_event(json!({ "name": name }), reasons::ERASED, true, note);
        if let Err(error) = created.await
            && !is_already_exists(&error)
        {
            if self
                .stores
                .evidence_retries
                .should_retry(&name, jiff::Timestamp::now())
            {
                return Err(error);
            }
            tracing::warn!(
                error = format_error(&error),
                "failed to record a Kubernetes event"
            );
        }
        Ok(())
    }

    /// Creates the failover event. Its name is deterministic, so that another replica or a
    /// restarted operator does not create a duplicate.
    async fn emit_failover_event(&self, failover: &FailoverEvent) -> anyhow::Result<()> {
        let (metadata, reason) = (json!({ "name": failover.name }), event_reasons::FAILOVER);
        match self
            .create_event(metadata, reason, failover.warning, &failover.note)
            .await
        {
            Err(error) if !is_already_exists(&error) => {
                tracing::warn!(store = %self.name, namespace = %self.namespace, error = format_error(&error), "failed to record a \
                     Kubernetes event");
            }
            _ => {
                let uid = self.store.uid().unwrap_or_default();
                self.stores.record_reported_failover(&uid, failover.term);
            }
        }
        Ok(())
    }

    /// Removes the status fields that an instance reported, by applying an empty status as that
    /// instance's field manager.
    async fn remove_instance_status(&self, name: &str) -> anyhow::Result<()> {
        let empty = json!({ "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "status": {} });
        let params = PatchParams::apply(&names::instance_field_manager(name)).force();
        call_api(
            "remove the instance from the status",
            self.store_api()
                .patch_status(&self.name, &params, &Patch::Apply(empty)),
        )
        .await?;
        Ok(())
    }
}

/// A separate field manager for the finalizer, so that applying the status does not remove it.
const FINALIZER_MANAGER: &str = "domicile-operator-finalizer";
