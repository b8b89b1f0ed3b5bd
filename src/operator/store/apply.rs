//! Executes the steps of a plan in order.
//!
//! All writes to a store's child objects happen here; [`secrets`] has those that need keys or
//! randomness. This module makes no planning decisions, always deletes with a UID precondition, and
//! never adopts an object that belongs to something else.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, Patch, PatchParams, PostParams, Preconditions,
};
use kube::{Api, Resource, ResourceExt};
use serde_json::{Value, json};

use std::collections::BTreeMap;

use super::failover_events::Announcement;
use super::step::{Object, Step};
use super::stores::Stores;
use super::tolerated_copies::Mark;
use crate::common::context::{Context, bounded, words};
use crate::common::owned_objects::{
    ACTION, OwnedObjects, REPORTER, already_exists, is_conflict, is_invalid, is_not_found, short,
};
use domicile_api::conditions::{event_reasons, reasons};
use domicile_api::{PrivacyDataStore, labels, names};

pub use crate::common::owned_objects::ApplyError;

mod secrets;

/// Executes `steps` in order and returns the first error.
///
/// A failure normally skips the remaining steps, because they depend on the earlier ones. Execution
/// continues after a failure that no other step depends on: a rejected pod, an update of an
/// existing application Secret, or a step that only affects clients. Otherwise a quota could
/// eventually prevent certificate renewal for the other instances.
pub async fn apply(
    stores: &Stores,
    store: &PrivacyDataStore,
    steps: &[Step],
) -> Result<(), ApplyError> {
    let ctx = &*stores.ctx;
    let writer = Writer {
        stores,
        ctx,
        store,
        namespace: store.namespace().unwrap_or_default(),
        name: store.name_any(),
        owned: OwnedObjects::of(ctx, store, "store", labels::STORE),
    };
    let mut refused = None;
    for step in steps {
        tracing::info!(store = %writer.name, namespace = %writer.namespace, step = %step, "applying a reconciliation step");
        match writer.run(step).await {
            Ok(()) => {}
            Err(source) => {
                let error = ApplyError::new(step.to_string(), source);
                let pod = matches!(step, Step::Create(Object::Pod, _));
                // Applications keep using the existing Secret, so certificates and pods must not
                // wait for it.
                let kept = matches!(step, Step::WriteAppSecret(_))
                    && error.reason != reasons::NAME_TAKEN
                    && writer.has_app_secret().await;
                // Some errors, such as resource requests above the limits, appear only when the pod
                // is created.
                let refusal =
                    pod && (error.reason == reasons::REFUSED || is_invalid(&error.source));
                if !(kept || refusal || step.is_for_clients(&writer.name)) {
                    return Err(error);
                }
                refused.get_or_insert(error);
            }
        }
    }
    refused.map_or(Ok(()), Err)
}

/// Executes the steps for one store.
struct Writer<'a> {
    stores: &'a Stores,
    ctx: &'a Context,
    store: &'a PrivacyDataStore,
    namespace: String,
    name: String,
    owned: OwnedObjects<'a>,
}

impl Writer<'_> {
    async fn run(&self, step: &Step) -> anyhow::Result<()> {
        match step {
            Step::AddFinalizer => {
                self.owned
                    .add_finalizer(labels::STORE_FINALIZER, FINALIZER_MANAGER)
                    .await
            }
            Step::RemoveFinalizer => self.owned.remove_finalizer(labels::STORE_FINALIZER).await,
            Step::RecordPrimary {
                name,
                term,
                instead_of,
            } => {
                self.record_primary(name, *term, instead_of.as_deref())
                    .await
            }
            Step::MoveClaim {
                name,
                uid,
                version,
                zone,
            } => self.move_claim(name, uid, version, zone).await,
            Step::DiscardClaim { name, uid, version } => {
                self.discard_claim(name, uid, version).await
            }
            Step::EnlargeVolume { name, uid, size } => {
                self.enlarge_volume(name, uid, size).await;
                Ok(())
            }
            Step::CreateAuthority => self.create_authority().await,
            Step::AnnounceAuthority { switch_after } => self.announce(*switch_after).await,
            Step::SwitchAuthority { next } => self.switch_authority(next).await,
            Step::RetireAuthorities { active } => self.retire_authorities(active).await,
            Step::Entrust { instance } => self.entrust(instance).await,
            Step::IssueCertificate { instance, names } => {
                self.issue_certificate(instance, names).await
            }
            Step::WriteAppSecret(secret) => self.write_app_secret(secret).await,
            Step::WriteWaySecret(secret) => self.write_way_secret(secret).await,
            Step::WriteRoleSecret(secret) => self.write_role_secret(secret).await,
            Step::HandOverPasswords => self.hand_over_passwords().await,
            Step::WriteWitnessSecret => self.write_witness_secret().await,
            Step::Create(object, value) => self.owned.create(&Self::resource(*object), value).await,
            Step::Update(kind, object) => self.update(&kind.resource(), object).await,
            Step::Delete { object, name, uid } => {
                self.owned.delete(&Self::resource(*object), name, uid).await
            }
            Step::Fence { name, uid } => self.owned.fence(name, uid).await,
            Step::MarkPrimaryVolume { name, uid, term } => {
                self.mark_primary_volume(name, uid, *term).await
            }
            Step::MarkClaim { name, uid, mark } => {
                self.annotate_claim(name, uid, &BTreeMap::from(Mark::annotations(*mark)))
                    .await
            }
            Step::KeepVolume { name, uid } => {
                self.annotate_claim(name, uid, &BTreeMap::from([(labels::SPARE, None)]))
                    .await
            }
            Step::Tell {
                reason,
                warning,
                note,
            } => {
                self.owned.tell(reason, *warning, note).await;
                Ok(())
            }
            Step::AnnounceFailover(failover) => self.announce_failover(failover).await,
            Step::RemoveAnnotation { name, value } => {
                self.owned.remove_annotation(name, value).await
            }
            Step::ForgetInstance { name } => self.forget_instance(name).await,
        }
    }

    fn api_of_stores(&self) -> Api<PrivacyDataStore> {
        Api::namespaced(self.ctx.client.clone(), &self.namespace)
    }

    fn secrets(&self) -> Api<Secret> {
        self.owned.secrets()
    }

    async fn record_primary(
        &self,
        name: &str,
        term: i64,
        instead_of: Option<&str>,
    ) -> anyhow::Result<()> {
        // Compare and swap, so that two operator replicas, or a stale one, cannot both choose a
        // bootstrap primary.
        let current = bounded("read the store", self.api_of_stores().get(&self.name)).await?;
        anyhow::ensure!(
            current.uid() == self.store.uid(),
            "the store was deleted and recreated under the same name"
        );
        let on_record = current.status.as_ref().and_then(|s| s.primary.as_deref());
        anyhow::ensure!(
            on_record == instead_of,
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
        bounded(
            "record the primary",
            self.api_of_stores()
                .patch_status(&self.name, &params, &Patch::Merge(patch)),
        )
        .await?;
        Ok(())
    }

    fn resource(object: Object) -> ApiResource {
        match object {
            Object::Pod => ApiResource::erase::<Pod>(&()),
            Object::Claim => ApiResource::erase::<PersistentVolumeClaim>(&()),
            Object::Secret => ApiResource::erase::<Secret>(&()),
            Object::Child(kind) => kind.resource(),
        }
    }

    fn api(&self, object: Object) -> Api<DynamicObject> {
        self.owned.api(&Self::resource(object))
    }

    async fn update(&self, resource: &ApiResource, wanted: &DynamicObject) -> anyhow::Result<()> {
        let mut wanted = wanted.clone();
        if resource.kind == "EndpointSlice" {
            // The primary manages the endpoints.
            if let Value::Object(data) = &mut wanted.data {
                data.remove("endpoints");
            }
        }
        self.owned.update(resource, &wanted).await
    }

    async fn mark_primary_volume(&self, name: &str, uid: &str, term: i64) -> anyhow::Result<()> {
        let patch = json!({ "metadata": { "uid": uid, "annotations": { labels::PRIMARY_TERM: term.to_string() } } });
        let api = self.api(Object::Claim);
        bounded(
            "annotate the PVC of the primary",
            api.patch(name, &PatchParams::default(), &Patch::Merge(patch)),
        )
        .await?;
        Ok(())
    }

    async fn annotate_claim(
        &self,
        name: &str,
        uid: &str,
        annotations: &BTreeMap<&str, Option<String>>,
    ) -> anyhow::Result<()> {
        let patch = json!({ "metadata": { "uid": uid, "annotations": annotations } });
        let api = self.api(Object::Claim);
        bounded(
            "annotate the PVC",
            api.patch(name, &PatchParams::default(), &Patch::Merge(patch)),
        )
        .await?;
        Ok(())
    }

    async fn move_claim(
        &self,
        name: &str,
        uid: &str,
        version: &str,
        zone: &str,
    ) -> anyhow::Result<()> {
        let patch = json!({
            "metadata": { "uid": uid, "resourceVersion": version, "labels": { labels::ZONE: zone } },
        });
        let api = self.api(Object::Claim);
        bounded(
            "update the zone label of the PVC",
            api.patch(name, &PatchParams::default(), &Patch::Merge(patch)),
        )
        .await?;
        Ok(())
    }

    async fn discard_claim(&self, name: &str, uid: &str, version: &str) -> anyhow::Result<()> {
        let params = DeleteParams {
            preconditions: Some(Preconditions {
                uid: Some(uid.to_owned()),
                resource_version: Some(version.to_owned()),
            }),
            ..DeleteParams::default()
        };
        let done = bounded(
            "delete the unbound PVC",
            self.api(Object::Claim).delete(name, &params),
        )
        .await;
        match done {
            // A conflict can mean that the PVC has just been bound, in which case it is kept.
            Err(error) if !is_not_found(&error) && !is_conflict(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Requests a larger size for a PVC. A failure, for example from a quota or a driver without
    /// expansion support, only emits an event, because the store keeps serving with its current
    /// volume.
    async fn enlarge_volume(&self, name: &str, uid: &str, size: &str) {
        let patch = json!({
            "metadata": { "uid": uid }, "spec": { "resources": { "requests": { "storage": size } } },
        });
        let api = self.api(Object::Claim);
        let done = bounded(
            "update the storage request",
            api.patch(name, &PatchParams::default(), &Patch::Merge(patch)),
        )
        .await;
        if let Err(error) = done {
            let note = format!("failed to expand PVC {name} to {size}: {}", words(&error));
            tracing::warn!(store = %self.name, namespace = %self.namespace, error = note, "failed to expand a PVC");
            self.owned
                .tell(reasons::VOLUME_CANNOT_GROW, true, &note)
                .await;
        }
    }

    /// Creates the failover event. Its name is deterministic, so that another replica or a
    /// restarted operator does not create a duplicate.
    async fn announce_failover(&self, failover: &Announcement) -> anyhow::Result<()> {
        let event = json!({
            "apiVersion": "events.k8s.io/v1", "kind": "Event",
            "metadata": { "name": failover.name, "namespace": self.namespace },
            "type": if failover.warning { "Warning" } else { "Normal" },
            "reason": event_reasons::FAILOVER, "action": ACTION, "note": short(&failover.note),
            "eventTime": MicroTime(jiff::Timestamp::now()),
            "reportingController": REPORTER, "reportingInstance": self.ctx.identity,
            "regarding": self.store.object_ref(&()),
        });
        let events: Api<Event> = Api::namespaced(self.ctx.client.clone(), &self.namespace);
        let event: Event = serde_json::from_value(event)?;
        match bounded(
            "create the event",
            events.create(&PostParams::default(), &event),
        )
        .await
        {
            Err(error) if !already_exists(&error) => {
                tracing::warn!(store = %self.name, namespace = %self.namespace, error = words(&error), "failed to record a \
                     Kubernetes event");
            }
            _ => {
                let uid = self.store.uid().unwrap_or_default();
                self.stores.remember_announced(&uid, failover.term);
            }
        }
        Ok(())
    }

    async fn forget_instance(&self, name: &str) -> anyhow::Result<()> {
        let empty = json!({ "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "status": {} });
        let params = PatchParams::apply(&names::instance_field_manager(name)).force();
        bounded(
            "remove the instance from the status",
            self.api_of_stores()
                .patch_status(&self.name, &params, &Patch::Apply(empty)),
        )
        .await?;
        Ok(())
    }
}

/// A separate field manager for the finalizer, so that applying the status does not remove it.
const FINALIZER_MANAGER: &str = "domicile-operator-finalizer";
