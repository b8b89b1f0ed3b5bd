//! Writes the status of a custom resource, but never that of a later object with the same name.
//!
//! The API server ignores `metadata.uid` in a patch of a custom resource's status, and checks only
//! `metadata.resourceVersion`. A recreated store could otherwise inherit the primary and the system
//! identifier of the deleted one, and wait for its volume forever.

use kube::api::{ObjectMeta, Patch, PatchParams};
use kube::core::Status;
use kube::{Api, Resource};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Server-side applies `patch` to the status of `object` and returns the updated object. Fails
/// with `NotFound` if the object was deleted or replaced. Retries while other writers change the
/// object, so the caller must set a timeout.
pub async fn apply_status<K>(
    api: &Api<K>,
    object: &ObjectMeta,
    params: &PatchParams,
    mut patch: Value,
) -> kube::Result<K>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug,
{
    let name = object.name.as_deref().unwrap_or_default();
    let fetch_version = || async {
        let current = api.get_metadata(name).await?.metadata;
        if current.uid == object.uid {
            return Ok(current.resource_version);
        }
        let message = format!("{} {name} was deleted and created again", K::kind(&()));
        let status = Status::failure(&message, "NotFound").with_code(404);
        Err(kube::Error::Api(status.boxed()))
    };
    let mut version = object.resource_version.clone();
    if version.is_none() {
        version = fetch_version().await?;
    }
    loop {
        patch["metadata"] = json!({ "resourceVersion": version });
        let conflict = match apply_status_by_name(api, name, params, patch.clone()).await {
            Err(kube::Error::Api(status)) if status.is_conflict() => status,
            result => return result,
        };
        let current = fetch_version().await?;
        // If the object is unchanged, the conflict is with another field manager.
        if current == version {
            return Err(kube::Error::Api(conflict));
        }
        version = current;
    }
}

/// Like [`apply_status`], but never loses to other writers. The caller must know that the object
/// cannot have been replaced.
pub async fn apply_status_by_name<K>(
    api: &Api<K>,
    name: &str,
    params: &PatchParams,
    mut patch: Value,
) -> kube::Result<K>
where
    K: Resource<DynamicType = ()> + DeserializeOwned,
{
    patch["apiVersion"] = json!(K::api_version(&()));
    patch["kind"] = json!(K::kind(&()));
    api.patch_status(name, params, &Patch::Apply(patch)).await
}
