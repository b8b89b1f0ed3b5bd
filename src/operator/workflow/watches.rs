//! Watches the child objects of workflows, so that an edit or a deletion is corrected immediately
//! and not at the next resync.
//!
//! These watches fetch metadata only. They ignore status updates, which controllers such as the HPA
//! write constantly.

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

use super::backlog::Poke;
use super::build::WORKER;
use super::child_kinds::ChildKind;
use domicile_api::labels;
use domicile_api::names::rights as names;

type Meta = PartialObjectMeta<DynamicObject>;

/// Returns a stream of the workflows whose child objects were created, edited or deleted.
/// Deployments are excluded, because `workflow::run` watches them through `Controller::owns`.
pub fn touched(
    client: &Client,
    config: &watcher::Config,
) -> impl Stream<Item = Poke> + Send + use<> {
    let children = ChildKind::ALL.into_iter();
    let resources = children
        .filter(|kind| *kind != ChildKind::Deployment)
        .map(ChildKind::resource)
        .chain([ApiResource::erase::<ClusterRoleBinding>(&())]);
    let watches = resources.map(|resource| follow(client, &resource, config.clone()));
    stream::select_all(watches.collect::<Vec<_>>())
}

fn follow(
    client: &Client,
    resource: &ApiResource,
    config: watcher::Config,
) -> BoxStream<'static, Poke> {
    let api: Api<Meta> = Api::all_with(client.clone(), resource);
    let mut edits = Edits::default();
    watcher(api, config)
        .default_backoff()
        .filter_map(move |event| std::future::ready(event.ok().and_then(|e| edits.concerned(e))))
        .boxed()
}

/// Returns a cache of the worker Deployments and the future that must be polled to keep it current.
/// Pod templates are dropped, because scaling does not need them.
pub fn worker_pools(client: &Client) -> (Store<Deployment>, impl Future<Output = ()> + use<>) {
    let (store, writer) = reflector::store();
    let workers = format!("{},{}={WORKER}", labels::WORKFLOW, labels::COMPONENT);
    let config = watcher::Config::default().labels(&workers).timeout(60);
    let all = Api::<Deployment>::all(client.clone());
    let slim = watcher(all, config).default_backoff().modify(|deployment| {
        deployment.spec.template = PodTemplateSpec::default();
    });
    let followed = slim.reflect(writer).for_each(|_| std::future::ready(()));
    (store, followed)
}

/// Detects changes to objects of one kind, ignoring status updates.
#[derive(Default)]
struct Edits {
    seen: HashMap<Option<String>, u64>,
    /// The UIDs returned so far by the current relist. All other objects were deleted.
    listed: HashSet<Option<String>>,
}

impl Edits {
    /// Returns the workflow to reconcile for a watch event, if any.
    fn concerned(&mut self, event: Event<Meta>) -> Option<Poke> {
        if let Event::InitApply(object) = &event {
            self.listed.insert(object.uid());
        }
        match event {
            Event::Apply(object) | Event::InitApply(object) => {
                let edition = edition(&object);
                let before = self.seen.insert(object.uid(), edition);
                (before != Some(edition))
                    .then(|| workflow(&object))
                    .flatten()
            }
            Event::Delete(object) => {
                self.seen.remove(&object.uid());
                workflow(&object)
            }
            Event::Init => {
                self.listed.clear();
                None
            }
            // The next resync notices objects that were deleted while the watch was down.
            Event::InitDone => {
                self.seen.retain(|uid, _| self.listed.contains(uid));
                None
            }
        }
    }
}

/// Returns a hash that changes with every write other than a status update.
fn edition(object: &Meta) -> u64 {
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
fn workflow(object: &Meta) -> Option<Poke> {
    let name = object.labels().get(labels::WORKFLOW)?;
    let namespace = match object.namespace() {
        Some(namespace) => namespace,
        // A cluster-scoped binding has the workflow's namespace in its name.
        None => {
            let own = object.name_any();
            let namespace = own.split(':').nth(1)?.to_owned();
            (names::gateway_binding(&namespace, name) == own).then_some(namespace)?
        }
    };
    Some(ObjectRef::new(name).within(&namespace))
}

#[cfg(test)]
mod tests;
