//! Watches the Kubernetes child objects of each `RightsWorkflow`, so that the operator corrects an
//! edit or a deletion immediately and not at the next resync. Also caches the Deployments of the
//! workers (the pods that execute privacy requests) for the autoscaler.
//!
//! The watches of child objects fetch metadata only. They ignore status updates, which controllers
//! such as the HPA write constantly.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::core::{ApiResource, DynamicObject, PartialObjectMeta};
use kube::runtime::WatchStreamExt;
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client, ResourceExt};

use super::backlog::WorkflowRef;
use super::child_kinds::ChildKind;
use super::components::WORKER;
use domicile_api::labels;
use domicile_api::names::rights as names;

type ObjectMetadata = PartialObjectMeta<DynamicObject>;

/// Returns a stream of the workflows whose child objects were created, edited or deleted.
/// Deployments are excluded, because `workflow::run` watches them through `Controller::owns`.
pub fn child_changes(
    client: &Client,
    config: &watcher::Config,
) -> impl Stream<Item = WorkflowRef> + Send + use<> {
    let children = ChildKind::ALL.into_iter();
    let resources = children
        .filter(|kind| *kind != ChildKind::Deployment)
        .map(ChildKind::resource)
        .chain([ApiResource::erase::<ClusterRoleBinding>(&())]);
    let watches = resources.map(|resource| watch_resource(client, &resource, config.clone()));
    stream::select_all(watches.collect::<Vec<_>>())
}

fn watch_resource(
    client: &Client,
    resource: &ApiResource,
    config: watcher::Config,
) -> BoxStream<'static, WorkflowRef> {
    let api: Api<ObjectMetadata> = Api::all_with(client.clone(), resource);
    let mut tracker = ChangeTracker::default();
    watcher(api, config)
        .default_backoff()
        .filter_map(move |event| {
            std::future::ready(event.ok().and_then(|e| tracker.affected_workflow(e)))
        })
        .boxed()
}

/// Returns a cache of the worker Deployments and the future that must be polled to keep it current.
/// Pod templates are dropped, because scaling does not need them.
pub fn worker_deployment_reflector(
    client: &Client,
) -> (Store<Deployment>, impl Future<Output = ()> + use<>) {
    let (store, writer) = reflector::store();
    let selector = format!("{},{}={WORKER}", labels::WORKFLOW, labels::COMPONENT);
    let config = watcher::Config::default().labels(&selector).timeout(60);
    let api = Api::<Deployment>::all(client.clone());
    let events = watcher(api, config).default_backoff().modify(|deployment| {
        deployment.spec.template = PodTemplateSpec::default();
    });
    let task = events.reflect(writer).for_each(|_| std::future::ready(()));
    (store, task)
}

/// Detects changes to objects of one kind, ignoring status updates.
#[derive(Default)]
struct ChangeTracker {
    /// The last `fingerprint` of each object, by UID.
    fingerprints: HashMap<Option<String>, u64>,
    /// The UIDs returned so far by the current relist. All other objects were deleted.
    listed: HashSet<Option<String>>,
}

impl ChangeTracker {
    /// Returns the workflow to reconcile for a watch event, if any.
    fn affected_workflow(&mut self, event: Event<ObjectMetadata>) -> Option<WorkflowRef> {
        if let Event::InitApply(object) = &event {
            self.listed.insert(object.uid());
        }
        match event {
            Event::Apply(object) | Event::InitApply(object) => {
                let current = fingerprint(&object);
                let before = self.fingerprints.insert(object.uid(), current);
                (before != Some(current))
                    .then(|| owning_workflow(&object))
                    .flatten()
            }
            Event::Delete(object) => {
                self.fingerprints.remove(&object.uid());
                owning_workflow(&object)
            }
            Event::Init => {
                self.listed.clear();
                None
            }
            // The next resync notices objects that were deleted while the watch was down.
            Event::InitDone => {
                self.fingerprints.retain(|uid, _| self.listed.contains(uid));
                None
            }
        }
    }
}

/// Returns a hash that changes with every write other than a status update.
fn fingerprint(object: &ObjectMetadata) -> u64 {
    let mut hasher = DefaultHasher::new();
    let writes = object.metadata.managed_fields.iter().flatten();
    for write in writes.filter(|w| w.subresource.as_deref() != Some("status")) {
        (&write.manager, &write.operation).hash(&mut hasher);
        write.time.as_ref().map(|t| t.0).hash(&mut hasher);
        let fields = write.fields_v1.as_ref().map(|f| f.0.to_string());
        fields.hash(&mut hasher);
    }
    object.labels().hash(&mut hasher);
    hasher.finish()
}

/// Returns the workflow that an object's label names.
fn owning_workflow(object: &ObjectMetadata) -> Option<WorkflowRef> {
    let name = object.labels().get(labels::WORKFLOW)?;
    let namespace = match object.namespace() {
        Some(namespace) => namespace,
        // A cluster-scoped binding has the workflow's namespace in its name.
        None => {
            let object_name = object.name_any();
            let namespace = object_name.split(':').nth(1)?.to_owned();
            (names::gateway_binding(&namespace, name) == object_name).then_some(namespace)?
        }
    };
    Some(ObjectRef::new(name).within(&namespace))
}

#[cfg(test)]
mod tests;
