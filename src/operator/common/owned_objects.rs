//! Lets the operator's controllers create, update and delete the Kubernetes objects that belong to
//! one custom resource (the *owner*), manage the owner's finalizers and events, and classify
//! Kubernetes API errors.
//!
//! Every call has a timeout, every deletion has a UID precondition, and an existing object is
//! checked for ownership before it is used. An object of another owner is never adopted. The
//! callers decide what to write.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ObjectReference, Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, Patch, PatchParams, PostParams, Preconditions,
};
use kube::runtime::events::EventType;
use kube::{Api, Resource, ResourceExt};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tokio::sync::OnceCell;

use super::context::{Context, call_api, format_error};
use super::service_accounts;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::{labels, names, text};

/// The `action` field of the operator's events.
pub const EVENT_ACTION: &str = "Reconcile";
/// The grace period for a fenced pod: one that is stopped because it runs in a region that the
/// residency policy forbids. The pod's own grace period allows for a switchover, and a hanging
/// process would violate the policy for all of that time.
const FENCE_GRACE_SECONDS: u32 = 2;
/// The reporting controller of the operator's events.
pub const EVENT_REPORTER: &str = "domicile.dev/operator";

/// The result of writing a Secret.
pub struct SecretWriteResult {
    /// The Secret before the write, if it existed.
    pub previous: Option<Secret>,
    /// Whether the Secret was created or modified.
    pub changed: bool,
}

/// Returns Domicile's own annotations and labels of a Secret. Other controllers may add theirs.
fn managed_metadata(secret: &Secret) -> Vec<(&String, &String)> {
    let entries = secret.annotations().iter().chain(secret.labels());
    entries
        .filter(|(key, _)| key.contains(labels::MANAGED_BY_VALUE))
        .collect()
}

/// A failed step of a reconcile plan.
#[derive(Debug, thiserror::Error)]
#[error("failed to {step}: {}", step_cause(.step, .source))]
pub struct ApplyError {
    /// The step, as a verb phrase that follows "failed to".
    pub step: String,
    /// The reason for the condition and the metric.
    pub reason: &'static str,
    pub source: anyhow::Error,
}

/// Describes why `step` failed. Omits the API call's own "failed to …" when it repeats the verb of the step.
fn step_cause(step: &str, source: &anyhow::Error) -> String {
    let message = format_error(source);
    let verb = step.split(' ').next().unwrap_or_default();
    match message.split_once(": ") {
        Some((call, cause)) if call.starts_with(&format!("failed to {verb} ")) => cause.to_owned(),
        _ => message,
    }
}

impl ApplyError {
    /// Wraps the error of a step, and derives the condition reason from it.
    #[must_use]
    pub fn new(step: String, source: anyhow::Error) -> Self {
        let reason = if source.is::<NameConflictError>() {
            reasons::NAME_TAKEN
        } else if is_admission_denied(&source) {
            reasons::REFUSED
        } else {
            reasons::APPLY_FAILED
        };
        Self {
            step,
            reason,
            source,
        }
    }
}

/// Overrides the Ready, Reconciling and Stalled conditions to report a failed step. Only a name
/// conflict stalls the object.
pub fn report_apply_error(drafts: &mut [ConditionDraft], error: &ApplyError) {
    let is_name_conflict = error.reason == reasons::NAME_TAKEN;
    for draft in drafts {
        let status = match draft.kind {
            conditions::READY => false,
            conditions::RECONCILING => !is_name_conflict,
            conditions::STALLED => is_name_conflict,
            _ => continue,
        };
        *draft = ConditionDraft::new(draft.kind, status, error.reason, error.to_string());
    }
}

/// An object with a required name exists but belongs to another owner.
#[derive(Debug, thiserror::Error)]
#[error("{kind} {name} already exists and does not belong to this {owner}: {remedy}")]
pub struct NameConflictError {
    kind: String,
    name: String,
    owner: &'static str,
    /// How the user can resolve the conflict.
    pub remedy: String,
}

/// A handle for writing the objects that belong to one custom resource, the owner.
pub struct OwnedObjects<'a> {
    pub ctx: &'a Context,
    /// The owner's API resource.
    pub resource: ApiResource,
    /// The noun for the owner in messages, such as "store".
    pub owner_noun: &'static str,
    /// The label that holds the owner's name on its objects.
    pub owner_label: &'static str,
    /// The owner's metadata, as observed.
    pub meta: &'a ObjectMeta,
    /// The reference to the owner in events.
    pub reference: ObjectReference,
    /// The UID of the owner's anchor (see `ownership`), once it has been read.
    pub(super) anchor: OnceCell<Option<String>>,
}

impl<'a> OwnedObjects<'a> {
    pub fn new<K: Resource<DynamicType = ()>>(
        ctx: &'a Context,
        owner: &'a K,
        owner_noun: &'static str,
        owner_label: &'static str,
    ) -> Self {
        Self {
            ctx,
            resource: ApiResource::erase::<K>(&()),
            owner_noun,
            owner_label,
            meta: owner.meta(),
            reference: owner.object_ref(&()),
            anchor: OnceCell::new(),
        }
    }

    /// Returns the owner's namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.meta.namespace.as_deref().unwrap_or_default()
    }

    /// Returns the owner's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.meta.name.as_deref().unwrap_or_default()
    }

    /// Returns the API for a resource kind in the owner's namespace.
    #[must_use]
    pub fn api(&self, resource: &ApiResource) -> Api<DynamicObject> {
        Api::namespaced_with(self.ctx.client.clone(), self.namespace(), resource)
    }

    /// Returns the Secret API in the owner's namespace.
    #[must_use]
    pub fn secrets(&self) -> Api<Secret> {
        Api::namespaced(self.ctx.client.clone(), self.namespace())
    }

    /// Adds a finalizer to the owner.
    pub async fn add_finalizer(&self, finalizer: &str, manager: &str) -> anyhow::Result<()> {
        // Server-side apply merges with the finalizers of other controllers. The UID protects a
        // recreated object with the same name.
        let patch = json!({
            "apiVersion": self.resource.api_version, "kind": self.resource.kind,
            "metadata": { "uid": self.meta.uid, "finalizers": [finalizer] },
        });
        let params = PatchParams::apply(manager).force();
        call_api(
            "add the finalizer",
            self.api(&self.resource)
                .patch(self.name(), &params, &Patch::Apply(patch)),
        )
        .await?;
        Ok(())
    }

    /// Removes a finalizer from the owner, if the owner is unchanged since it was observed.
    ///
    /// An owner that was deleted or changed is not an error, because a change triggers another
    /// reconcile.
    pub async fn remove_finalizer(&self, finalizer: &str) -> anyhow::Result<()> {
        let patch = finalizer_removal(self.meta, finalizer);
        let api = self.api(&self.resource);
        ignore_stale(merge_patch("remove the finalizer", &api, self.name(), patch).await)
    }

    /// Removes an annotation from the owner, if it still has the value that was handled.
    ///
    /// An owner that was deleted or changed is not an error, because a change triggers another
    /// reconcile.
    pub async fn remove_annotation(&self, name: &str, value: &str) -> anyhow::Result<()> {
        let api = self.api(&self.resource);
        let latest = call_api("read the annotated object", api.get_opt(self.name())).await?;
        let unchanged = |o: &DynamicObject| {
            o.uid() == self.meta.uid && o.annotations().get(name).is_some_and(|v| v == value)
        };
        let Some(current) = latest.filter(unchanged) else {
            // The annotation or the owner has changed in the meantime.
            return Ok(());
        };
        let patch = json!({ "metadata": {
            "uid": current.uid(), "resourceVersion": current.resource_version(), "annotations": { name: null },
        } });
        ignore_stale(merge_patch("remove the annotation", &api, self.name(), patch).await)
    }

    /// Creates an object. An existing object with that name is an error only if it belongs to
    /// another owner.
    pub async fn create(&self, resource: &ApiResource, value: &Value) -> anyhow::Result<()> {
        let mut desired: DynamicObject = serde_json::from_value(value.clone())?;
        self.add_anchor(&mut desired.metadata).await?;
        self.create_unanchored(resource, &desired).await
    }

    pub(super) async fn create_unanchored(
        &self,
        resource: &ApiResource,
        desired: &DynamicObject,
    ) -> anyhow::Result<()> {
        let api = self.api(resource);
        let params = PostParams {
            field_manager: Some(names::OPERATOR_FIELD_MANAGER.to_owned()),
            ..Default::default()
        };
        match call_api("create the object", api.create(&params, desired)).await {
            Ok(_) => Ok(()),
            // The object may be ours, created by a client retry or by a recent reconcile.
            Err(error) if is_already_exists(&error) => {
                let name = desired.name_any();
                let existing = call_api("read the existing object", api.get(&name)).await?;
                self.check_ownership(
                    &resource.kind,
                    &name,
                    existing.labels(),
                    existing.owner_references(),
                )
            }
            Err(error) => Err(error),
        }
    }

    /// Fails with [`NameConflictError`] unless the labels and owner references show that an object
    /// belongs to this owner.
    pub fn check_ownership(
        &self,
        kind: &str,
        name: &str,
        object_labels: &BTreeMap<String, String>,
        owners: &[OwnerReference],
    ) -> anyhow::Result<()> {
        let labeled = object_labels.get(self.owner_label).map(String::as_str)
            == self.meta.name.as_deref()
            && object_labels
                .get(labels::MANAGED_BY)
                .is_some_and(|v| v == labels::MANAGED_BY_VALUE);
        let uid = self.meta.uid.as_ref();
        let foreign = owners
            .iter()
            .any(|o| o.controller == Some(true) && Some(&o.uid) != uid);
        if labeled && !foreign {
            Ok(())
        } else {
            Err(NameConflictError {
                kind: kind.to_owned(),
                name: name.to_owned(),
                owner: self.owner_noun,
                remedy: format!(
                    "use another name for the {}, or delete the existing object if it is not needed",
                    self.owner_noun
                ),
            }
            .into())
        }
    }

    /// Patches an observed object to the desired state. `desired` must carry the observed UID.
    pub async fn update(
        &self,
        resource: &ApiResource,
        desired: &DynamicObject,
    ) -> anyhow::Result<()> {
        // Use a merge patch, which replaces whole lists. Server-side apply would keep a port that a
        // user renumbered next to ours, and the API server would reject the duplicate name forever.
        let params = PatchParams {
            field_manager: Some(names::OPERATOR_FIELD_MANAGER.to_owned()),
            ..Default::default()
        };
        let (api, name) = (self.api(resource), desired.name_any());
        let mut patch = serde_json::to_value(desired)?;
        if let Some(metadata) = patch["metadata"].as_object_mut() {
            // `ownership` maintains the references of existing objects.
            metadata.remove("ownerReferences");
        }
        service_accounts::clear_removed_pod_label(&mut patch);
        if resource.kind == "ServiceAccount" {
            let actual = call_api("read the ServiceAccount", api.get(&name)).await?;
            service_accounts::clear_removed_annotations(&mut patch, &actual);
        }
        let patch = Patch::Merge(patch);
        call_api("update the object", api.patch(&name, &params, &patch)).await?;
        Ok(())
    }

    /// Deletes the object with this UID. An object that was already deleted or replaced is not an
    /// error.
    pub async fn delete(
        &self,
        resource: &ApiResource,
        name: &str,
        uid: &str,
    ) -> anyhow::Result<()> {
        delete(&self.api(resource), name, uid).await
    }

    /// Deletes the pod with this UID with a grace period of two seconds, even if it has a longer
    /// one or is already terminating. A pod that was already deleted or replaced is not an error.
    pub async fn fence(&self, name: &str, uid: &str) -> anyhow::Result<()> {
        let pods = self.api(&ApiResource::erase::<Pod>(&()));
        let params = DeleteParams::default().grace_period(FENCE_GRACE_SECONDS);
        delete_with(&pods, name, uid, params).await.map(drop)
    }

    /// Force-deletes the pod with this UID, as if its node had failed. Returns whether the pod
    /// existed.
    pub async fn kill(&self, name: &str, uid: &str) -> anyhow::Result<bool> {
        let pods = self.api(&ApiResource::erase::<Pod>(&()));
        delete_with(&pods, name, uid, DeleteParams::default().grace_period(0)).await
    }

    /// Creates a Secret or replaces its contents. Fails if the Secret belongs to another owner.
    /// `metadata` must not have a `resourceVersion`.
    pub async fn put_secret(
        &self,
        metadata: Value,
        content: impl IntoIterator<Item = (String, Vec<u8>)>,
    ) -> anyhow::Result<SecretWriteResult> {
        let data = content.into_iter().map(|(k, v)| (k, ByteString(v)));
        let mut desired = Secret {
            metadata: serde_json::from_value(metadata)?,
            data: Some(data.collect()),
            type_: Some("Opaque".to_owned()),
            ..Secret::default()
        };
        let name = desired.name_any();
        let previous = call_api("read the Secret", self.secrets().get_opt(&name)).await?;
        let mut changed = true;
        match &previous {
            None => {
                let resource = ApiResource::erase::<Secret>(&());
                self.create(&resource, &serde_json::to_value(&desired)?)
                    .await?;
            }
            Some(existing) => {
                self.check_ownership(
                    "Secret",
                    &name,
                    existing.labels(),
                    existing.owner_references(),
                )?;
                changed = existing.data != desired.data
                    || managed_metadata(existing) != managed_metadata(&desired);
                if changed {
                    desired.metadata.resource_version = existing.resource_version();
                    *desired.owner_references_mut() = existing.owner_references().to_vec();
                    let (api, params) = (self.secrets(), PostParams::default());
                    let replaced = api.replace(&name, &params, &desired);
                    call_api("update the Secret", replaced).await?;
                }
            }
        }
        Ok(SecretWriteResult { previous, changed })
    }

    /// Publishes an event on the owner. A failure is only logged, because the operator's logs have
    /// the same information.
    pub async fn emit_event(&self, reason: &str, warning: bool, note: &str) {
        let event = kube::runtime::events::Event {
            type_: event_type(warning),
            reason: reason.to_owned(),
            note: Some(truncate_note(note)),
            action: EVENT_ACTION.to_owned(),
            secondary: None,
        };
        self.publish(&event).await;
    }

    /// Like [`Self::emit_event`], for a prepared event.
    pub async fn publish(&self, event: &kube::runtime::events::Event) {
        let request = call_api(
            "create the event",
            self.ctx.recorder.publish(event, &self.reference),
        );
        if let Err(error) = request.await {
            tracing::warn!(object = %self.name(), namespace = %self.namespace(), error = format_error(&error), "failed to record a \
                 Kubernetes event");
        }
    }
}

/// Deletes the object with this UID. An object that was already deleted or replaced is not an
/// error.
pub async fn delete(api: &Api<DynamicObject>, name: &str, uid: &str) -> anyhow::Result<()> {
    delete_with(api, name, uid, DeleteParams::default())
        .await
        .map(drop)
}

/// Returns whether `OwnedObjects::fence` still has to be called for a pod that must stop. Returns
/// false once the pod is terminating with a grace period of at most `FENCE_GRACE_SECONDS`.
#[must_use]
pub fn needs_fencing(pod: &Pod) -> bool {
    let is_terminating = pod.metadata.deletion_timestamp.is_some();
    !is_terminating
        || pod
            .metadata
            .deletion_grace_period_seconds
            .is_none_or(|s| s > i64::from(FENCE_GRACE_SECONDS))
}

/// Deletes an object with a UID precondition. Returns whether the object existed.
pub(super) async fn delete_with(
    api: &Api<DynamicObject>,
    name: &str,
    uid: &str,
    params: DeleteParams,
) -> anyhow::Result<bool> {
    let preconditions = Preconditions {
        uid: Some(uid.to_owned()),
        resource_version: None,
    };
    let params = params.preconditions(preconditions);
    match call_api("delete the object", api.delete(name, &params)).await {
        Err(error) if is_not_found(&error) => Ok(false),
        // A conflict does not prove that the UID differs: an admission webhook can also return one.
        // The caller may be about to remove a finalizer, after which nothing repeats the deletion.
        Err(error) if is_conflict(&error) => {
            match call_api("read the object", api.get_opt(name)).await? {
                Some(current) if current.uid().as_deref() == Some(uid) => Err(error),
                _ => Ok(false),
            }
        }
        Err(error) => Err(error),
        Ok(_) => Ok(true),
    }
}

#[must_use]
pub fn event_type(warning: bool) -> EventType {
    if warning {
        EventType::Warning
    } else {
        EventType::Normal
    }
}

/// The API server rejects an event whose note is longer than this.
const MAX_EVENT_NOTE_BYTES: usize = 1024;

/// Truncates a note to the length that an event allows.
#[must_use]
pub fn truncate_note(note: &str) -> String {
    text::truncate(note, MAX_EVENT_NOTE_BYTES).to_owned()
}

#[must_use]
pub fn is_already_exists(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref::<kube::Error>(), Some(kube::Error::Api(status)) if status.is_already_exists())
}

/// Returns whether admission rejected the object, for example because of a quota, a LimitRange, Pod
/// Security or a policy. Excludes RBAC denials, which have the same status code.
#[must_use]
pub fn is_admission_denied(error: &anyhow::Error) -> bool {
    let Some(kube::Error::Api(status)) = error.downcast_ref::<kube::Error>() else {
        return false;
    };
    // A ValidatingAdmissionPolicy chooses its own status code.
    let forbidden = status.is_forbidden() || status.message.contains(" is forbidden: ");
    forbidden && !status.message.contains(" is forbidden: User ")
}

#[must_use]
pub fn is_not_found(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref::<kube::Error>(), Some(kube::Error::Api(status)) if status.is_not_found())
}

/// Returns whether the object failed validation.
#[must_use]
pub fn is_invalid(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref::<kube::Error>(), Some(kube::Error::Api(status)) if status.is_invalid())
}

/// Returns whether the API server responded with Forbidden, typically because the operator lacks an
/// RBAC permission.
#[must_use]
pub fn is_forbidden(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref::<kube::Error>(), Some(kube::Error::Api(status)) if status.is_forbidden())
}

/// Returns whether the object was changed, or replaced by another with the same name.
#[must_use]
pub fn is_conflict(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref::<kube::Error>(), Some(kube::Error::Api(status)) if status.is_conflict())
}

/// Applies a merge patch. A Secret is read and replaced, because the operator may not patch Secrets.
pub async fn merge_patch(
    action: &'static str,
    api: &Api<DynamicObject>,
    name: &str,
    patch: Value,
) -> anyhow::Result<()> {
    if api.resource_url().ends_with("/secrets") {
        let mut secret = serde_json::to_value(call_api(action, api.get(name)).await?)?;
        json_patch::merge(&mut secret, &patch);
        let secret = serde_json::from_value(secret)?;
        call_api(action, api.replace(name, &PostParams::default(), &secret)).await?;
    } else {
        let (params, patch) = (PatchParams::default(), Patch::Merge(patch));
        call_api(action, api.patch(name, &params, &patch)).await?;
    }
    Ok(())
}

/// Ignores the failure of a write to an object that was deleted or changed since it was read.
pub fn ignore_stale<T>(result: anyhow::Result<T>) -> anyhow::Result<()> {
    match result {
        Err(error) if !is_not_found(&error) && !is_conflict(&error) => Err(error),
        _ => Ok(()),
    }
}

pub(super) fn finalizer_removal(meta: &ObjectMeta, finalizer: &str) -> Value {
    let finalizers = meta.finalizers.iter().flatten();
    let remaining: Vec<&String> = finalizers.filter(|f| *f != finalizer).collect();
    json!({ "metadata": { "uid": meta.uid, "resourceVersion": meta.resource_version, "finalizers": remaining } })
}
#[cfg(test)]
mod tests {
    use super::ApplyError;

    #[test]
    fn apply_error_names_each_failed_action_once() {
        let message = |step: &str, call: &'static str| {
            let source = anyhow::anyhow!("quota exceeded").context(call);
            ApplyError::new(step.to_owned(), source).to_string()
        };
        assert_eq!(
            message("create Pod s-1", "failed to create the object"),
            "failed to create Pod s-1: quota exceeded"
        );
        assert_eq!(
            message("activate CA 2", "failed to update the Secret"),
            "failed to activate CA 2: failed to update the Secret: quota exceeded"
        );
    }
}
