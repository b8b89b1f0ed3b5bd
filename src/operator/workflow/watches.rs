//! Watches the Kubernetes child objects of each `RightsWorkflow`, so that the operator corrects an
//! edit or a deletion immediately and not at the next resync. Also caches the Deployments of the
//! workers for the autoscaler.

use futures::StreamExt;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec};
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::core::ApiResource;
use kube::runtime::reflector::{self, Store};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use super::child_kinds::ChildKind;
use crate::common::context::{Context, watch_config};
use crate::common::metadata::WORKER;
use crate::common::work_queue::WorkQueue;
use domicile_api::labels;

/// Starts to cache the objects of all workflows, and queues a workflow when one of them changes.
pub fn watch_children(ctx: &Context, queue: &WorkQueue) {
    let others = [
        ApiResource::erase::<Pod>(&()),
        ApiResource::erase::<Secret>(&()),
        ApiResource::erase::<ClusterRoleBinding>(&()),
    ];
    for resource in others
        .iter()
        .chain(&ChildKind::ALL.map(ChildKind::resource))
    {
        ctx.caches
            .objects
            .watch_owned(&ctx.client, resource, labels::WORKFLOW, queue);
    }
}

/// Returns a cache of the worker Deployments and the future that must be polled to keep it current.
/// Scaling needs no pod templates, and only the managed fields that cover the replica count.
pub fn worker_deployment_reflector(
    client: &Client,
) -> (Store<Deployment>, impl Future<Output = ()> + use<>) {
    let (store, writer) = reflector::store();
    let selector = format!("{},{}={WORKER}", labels::WORKFLOW, labels::COMPONENT);
    let api = Api::<Deployment>::all(client.clone());
    let events = watcher(api, watch_config().labels(&selector))
        .default_backoff()
        .modify(|deployment| {
            deployment.spec = DeploymentSpec {
                replicas: deployment.spec.replicas,
                ..DeploymentSpec::default()
            };
            (deployment.metadata.labels, deployment.metadata.annotations) = (None, None);
            deployment.managed_fields_mut().retain_mut(|entry| {
                let fields = entry
                    .fields_v1
                    .as_mut()
                    .filter(|f| f.0["f:spec"].get("f:replicas").is_some());
                fields
                    .map(|f| f.0 = json!({ "f:spec": { "f:replicas": {} } }))
                    .is_some()
            });
        });
    let task = events.reflect(writer).for_each(|_| std::future::ready(()));
    (store, task)
}
