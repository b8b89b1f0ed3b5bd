//! Executes the steps that maintain owner references, and gives new objects theirs.

use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::api::{ApiResource, DeleteParams, DynamicObject};
use kube::core::PartialObjectMetaExt;
use kube::{Api, Resource, ResourceExt};
use serde_json::json;

use super::{OwnerIdentity, OwnershipStep};
use crate::common::context::{Context, call_api};
use crate::common::owned_objects::{OwnedObjects, delete_with, ignore_stale, merge_patch};
use crate::common::work_queue::ObjectKey;
use domicile_api::labels;

/// A restored anchor would own nothing, and a restored marker would look like an orphaned one.
const VELERO_EXCLUDE_LABEL: &str = "velero.io/exclude-from-backup";

fn config_maps() -> ApiResource {
    ApiResource::erase::<ConfigMap>(&())
}

/// Deletes the anchor of an owner that no longer exists. An anchor outlives an owner whose finalizer
/// was removed by hand, and would keep the owner's pods running.
pub async fn delete_remaining_anchor<K: Resource<DynamicType = ()>>(
    ctx: &Context,
    (namespace, name): &ObjectKey,
    owner_noun: &'static str,
    owner_label: &'static str,
) -> anyhow::Result<()> {
    let meta = ObjectMeta {
        name: Some(name.clone()),
        namespace: Some(namespace.clone()),
        ..ObjectMeta::default()
    };
    let removed = meta.into_request_partial::<K>();
    let owned = OwnedObjects::new(ctx, &removed, owner_noun, owner_label);
    let (Some(uid), owner) = (owned.anchor_uid().await?, owned.identity()) else {
        return Ok(());
    };
    let marker = owned.get_config_map(&owner.marker_name()).await?;
    owned
        .delete_anchor(uid, owner.is_orphaning(marker.as_ref()))
        .await
}

impl OwnedObjects<'_> {
    fn identity(&self) -> OwnerIdentity<'_> {
        OwnerIdentity {
            kind: &self.resource.kind,
            noun: self.owner_noun,
            meta: self.meta,
        }
    }

    pub async fn apply_ownership(&self, step: &OwnershipStep) -> anyhow::Result<()> {
        let owner = self.identity();
        match step {
            OwnershipStep::CreateMarker => {
                let mut marker = self.new_config_map(&owner.marker_name());
                let references = owner.desired_references(&marker.metadata, None);
                marker.metadata.owner_references = Some(references);
                self.create_unanchored(&config_maps(), &marker).await
            }
            OwnershipStep::CreateAnchor => {
                let anchor = self.new_config_map(&owner.anchor_name());
                self.create_unanchored(&config_maps(), &anchor).await
            }
            OwnershipStep::Adopt {
                resource,
                name,
                uid,
            } => Box::pin(self.adopt(resource, name, uid)).await,
            OwnershipStep::DeleteAnchor { uid, orphan } => self.delete_anchor(uid, *orphan).await,
        }
    }

    /// Adds the anchor to the owners of an object that is about to be created.
    pub(in crate::common) async fn add_anchor(
        &self,
        object: &mut ObjectMeta,
    ) -> anyhow::Result<()> {
        let owner = self.identity();
        // The deletion of a drill is never blocked.
        if owner.owns(object) && self.owner_label != labels::FAILOVER_DRILL {
            object.owner_references = Some(self.references_for(object).await?);
        }
        Ok(())
    }

    /// Returns the owner references that an object needs. An orphan keeps only the anchor, which
    /// releases it when the deletion proceeds.
    async fn references_for(&self, object: &ObjectMeta) -> anyhow::Result<Vec<OwnerReference>> {
        let owner = self.identity();
        let mut references = owner.desired_references(object, self.anchor_uid().await?);
        if self.meta.deletion_timestamp.is_some() {
            let marker = Box::pin(self.get_config_map(&owner.marker_name())).await?;
            if owner.has_orphaned(marker.as_ref()) {
                references.retain(|reference| !owner.is_owner_reference(reference));
            }
        }
        Ok(references)
    }

    /// Makes the owner and its anchor the owners of the object with this UID.
    ///
    /// An object that was deleted or changed is not an error, because a change triggers another
    /// reconcile.
    pub async fn adopt(&self, resource: &ApiResource, name: &str, uid: &str) -> anyhow::Result<()> {
        let (api, owner) = (self.api(resource), self.identity());
        let found = call_api("read the object", api.get_opt(name)).await?;
        let is_adoptable = |object: &DynamicObject| {
            object.uid().as_deref() == Some(uid) && !owner.has_foreign_controller(&object.metadata)
        };
        let Some(object) = found.filter(is_adoptable) else {
            return Ok(());
        };
        // The object may have no owner because the owner has just been deleted with orphan
        // propagation. Only a read that follows the object's can rule that out.
        if !owner.owns(&object.metadata) && !self.is_deletion_unchanged().await? {
            return Ok(());
        }
        let references = self.references_for(&object.metadata).await?;
        let action = "update the owner references";
        let patch = json!({ "metadata": { "resourceVersion": object.resource_version(), "ownerReferences": references } });
        ignore_stale(merge_patch(action, &api, name, patch).await)
    }

    async fn delete_anchor(&self, uid: &str, orphan: bool) -> anyhow::Result<()> {
        let params = match orphan {
            true => DeleteParams::orphan(),
            false => DeleteParams::background(),
        };
        let (api, name) = (self.api(&config_maps()), self.identity().anchor_name());
        delete_with(&api, &name, uid, params).await.map(drop)
    }

    /// Returns whether the owner still exists, and has not been deleted since it was observed.
    async fn is_deletion_unchanged(&self) -> anyhow::Result<bool> {
        let api = self.api(&self.resource);
        let latest = call_api("read the owner", api.get_metadata_opt(self.name())).await?;
        Ok(latest.is_some_and(|latest| {
            let meta = &latest.metadata;
            meta.uid == self.meta.uid
                && meta.deletion_timestamp == self.meta.deletion_timestamp
                && (meta.deletion_timestamp.is_none() || meta.finalizers == self.meta.finalizers)
        }))
    }

    async fn anchor_uid(&self) -> anyhow::Result<Option<&str>> {
        let read = || async {
            let anchor = self.get_config_map(&self.identity().anchor_name()).await?;
            let live = anchor.filter(|anchor| anchor.deletion_timestamp.is_none());
            anyhow::Ok(live.and_then(|anchor| anchor.uid))
        };
        Ok(Box::pin(self.anchor.get_or_try_init(read))
            .await?
            .as_deref())
    }

    /// Returns the metadata of the anchor or the marker, if it exists and has the owner's labels.
    async fn get_config_map(&self, name: &str) -> anyhow::Result<Option<ObjectMeta>> {
        let api: Api<ConfigMap> = Api::namespaced(self.ctx.client.clone(), self.namespace());
        let found = call_api("read the anchor or marker ConfigMap", api.get_opt(name)).await?;
        let is_own = |c: &ConfigMap| {
            self.check_ownership("ConfigMap", name, c.labels(), &[])
                .is_ok()
        };
        Ok(found.filter(is_own).map(|found| found.metadata))
    }

    fn new_config_map(&self, name: &str) -> DynamicObject {
        let purpose = format!(
            "Domicile uses this ConfigMap to keep the objects of {} {} while its deletion is blocked. Do not delete it.",
            self.owner_noun,
            self.name()
        );
        let mut object = DynamicObject::new(name, &config_maps())
            .within(self.namespace())
            .data(json!({ "data": { "purpose": purpose } }));
        let object_labels = [
            (labels::MANAGED_BY, labels::MANAGED_BY_VALUE),
            (self.owner_label, self.name()),
            (VELERO_EXCLUDE_LABEL, "true"),
        ];
        object
            .labels_mut()
            .extend(object_labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
        object
    }
}
