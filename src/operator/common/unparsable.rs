//! Handles custom resources that the operator cannot deserialize, because a newer version wrote
//! them or they bypassed schema validation.
//!
//! The operator only reports the error in their conditions, and removes its finalizer when they are
//! deleted. It changes nothing else.

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{ApiResource, DynamicObject, Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use serde_json::json;

use super::context::{Context, call_api};
use super::owned_objects::{finalizer_removal, merge_patch};
use domicile_api::conditions::{self, ConditionDraft, reasons};

/// Reports the parse error in the object's conditions. If the object is being deleted and
/// `can_finalize` returns true, removes `finalizer` instead.
pub async fn report_parse_error<K>(
    ctx: &Context,
    namespace: &str,
    name: &str,
    error: &str,
    finalizer: &str,
    can_finalize: impl Fn(&DynamicObject) -> bool,
) -> anyhow::Result<()>
where
    K: Resource<Scope = NamespaceResourceScope>,
    K::DynamicType: Default,
{
    let resource = ApiResource::erase::<K>(&K::DynamicType::default());
    let api: Api<DynamicObject> = Api::namespaced_with(ctx.client.clone(), namespace, &resource);
    let Some(object) = call_api("read the object", api.get_opt(name)).await? else {
        return Ok(());
    };
    if object.metadata.deletion_timestamp.is_some() && can_finalize(&object) {
        return remove_finalizer(&api, &object, finalizer).await;
    }
    let old: Vec<Condition> =
        serde_json::from_value(object.data["status"]["conditions"].clone()).unwrap_or_default();
    let message =
        format!("the operator failed to parse this object and does not reconcile it: {error}");
    let drafts = [
        ConditionDraft::new(conditions::READY, false, reasons::INVALID, message.clone()),
        ConditionDraft::new(conditions::STALLED, true, reasons::INVALID, message),
    ];
    let new = conditions::merge(
        &old,
        &drafts,
        object.meta().generation,
        jiff::Timestamp::now(),
    );
    if new == old {
        return Ok(());
    }
    let patch = json!({ "metadata": { "resourceVersion": object.resource_version() }, "status": { "conditions": new } });
    call_api(
        "update the status",
        api.patch_status(name, &PatchParams::default(), &Patch::Merge(patch)),
    )
    .await?;
    Ok(())
}

async fn remove_finalizer(
    api: &Api<DynamicObject>,
    object: &DynamicObject,
    finalizer: &str,
) -> anyhow::Result<()> {
    if !object.finalizers().iter().any(|f| f == finalizer) {
        return Ok(());
    }
    let patch = finalizer_removal(&object.metadata, finalizer);
    merge_patch("remove the finalizer", api, &object.name_any(), patch).await
}
