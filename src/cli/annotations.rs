//! Sets the annotations through which `kubectl domicile` commands, such as `switchover` and `fence`,
//! request an action on a custom resource. Concurrent updates of the resource are not overwritten.

use std::fmt::Debug;

use anyhow::bail;
use kube::api::{Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;

/// Maximum number of attempts to patch an object that is being updated concurrently.
const MAX_PATCH_ATTEMPTS: usize = 4;
const FIELD_MANAGER: &str = "kubectl-domicile";

async fn patch_annotation<K>(
    api: &Api<K>,
    object: &K,
    annotation: &str,
    value: Option<String>,
) -> kube::Result<K>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    // The UID and `resourceVersion` keep the patch from applying to a recreated object or
    // overwriting a concurrent request.
    let patch = json!({ "metadata": {
        "uid": object.uid(), "resourceVersion": object.resource_version(), "annotations": { annotation: value },
    } });
    let params = PatchParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    };
    api.patch(&object.name_any(), &params, &Patch::Merge(patch))
        .await
}

/// Sets an annotation to `value(object)`, or removes it if that is `None`. On a conflict, fetches
/// the object again and retries.
pub(super) async fn set_annotation<K>(
    api: &Api<K>,
    mut object: K,
    annotation: &str,
    value: impl Fn(&K) -> Option<String>,
) -> anyhow::Result<K>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    for _ in 0..MAX_PATCH_ATTEMPTS {
        let new_value = value(&object);
        match patch_annotation(api, &object, annotation, new_value).await {
            Ok(object) => return Ok(object),
            Err(kube::Error::Api(status)) if status.is_conflict() => {
                object = api.get(&object.name_any()).await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    bail!(
        "failed to annotate {}: {MAX_PATCH_ATTEMPTS} attempts conflicted with concurrent updates; try again",
        object.name_any()
    )
}
