//! Deletes the ClusterRoleBindings of a workflow that was removed without its finalizer.
//!
//! A namespaced object cannot own them, so the garbage collector leaves them. Anyone who can create a
//! ServiceAccount with the gateway's name could then review tokens and permissions.

use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::api::{ApiResource, DynamicObject};
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt};

use super::observe::has_owner_labels;
use super::step::Frontend;
use crate::common::context::Context;
use crate::common::object_cache::Owner;
use crate::common::owned_objects;
use crate::common::reader::Reader;
use crate::common::references::ReferenceCaches;
use crate::common::work_queue::{ObjectKey, Priority, WorkQueue};
use domicile_api::labels;

/// Queues the workflows that were removed while no operator ran, and have left a binding.
pub(super) fn queue_at_startup(ctx: &Context, references: &ReferenceCaches, queue: &WorkQueue) {
    for key in ctx
        .caches
        .objects
        .owners("ClusterRoleBinding", labels::WORKFLOW)
    {
        let workflow = ObjectRef::new(&key.1).within(&key.0);
        if !key.0.is_empty() && references.workflows.get(&workflow).is_none() {
            queue.add(key, Priority::Urgent);
        }
    }
}

/// Deletes the bindings of a workflow that no longer exists.
pub(super) async fn delete(ctx: &Context, (namespace, name): &ObjectKey) -> anyhow::Result<()> {
    let owner = Owner {
        label: labels::WORKFLOW,
        namespace,
        name,
    };
    let bindings = Api::<ClusterRoleBinding>::all(ctx.client.clone());
    let resource = ApiResource::erase::<ClusterRoleBinding>(&());
    let untyped = Api::<DynamicObject>::all_with(ctx.client.clone(), &resource);
    for component in [Frontend::Gateway, Frontend::Desk] {
        let binding = component.binding_name(namespace, name);
        let found =
            Reader::cached(ctx).get_owned("get a ClusterRoleBinding", &bindings, owner, &binding);
        let found = found
            .await?
            .filter(|b| has_owner_labels(b.labels(), labels::WORKFLOW, name));
        if let Some(uid) = found.and_then(|binding| binding.uid()) {
            owned_objects::delete(&untyped, &binding, &uid).await?;
        }
    }
    Ok(())
}
