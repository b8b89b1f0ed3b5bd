//! Keeps the typed cache of one kind current, and reports each change after it is in the cache.
//!
//! An object that fails to parse is treated as deleted. It can therefore neither stop the watch nor
//! leave an earlier version in the cache, which may permit more than the current one.

use std::collections::HashSet;
use std::fmt::Debug;

use futures::StreamExt;
use futures::stream::BoxStream;
use kube::core::{DeserializeGuard, ObjectMeta};
use kube::runtime::WatchStreamExt;
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use crate::common::work_queue::{ObjectKey, object_key};

/// A change to one object.
pub struct Change<'a, K> {
    pub key: ObjectKey,
    pub old: Option<&'a K>,
    /// `None` if the object was deleted or failed to parse.
    pub new: Option<&'a K>,
    pub deleted: bool,
}

impl<'a, K> Change<'a, K> {
    /// Returns whether the change affects the given part of the object.
    pub fn affects<P: PartialEq>(&self, part: impl Fn(&'a K) -> P) -> bool {
        self.old.map(&part) != self.new.map(&part)
    }
}

/// Removes the metadata that is larger than most objects' content.
pub fn strip_metadata(metadata: &mut ObjectMeta) {
    metadata.managed_fields = None;
    if let Some(annotations) = &mut metadata.annotations {
        annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
    }
}

/// Starts a watch and returns its cache. `prepare` modifies each object before it is cached.
pub fn spawn<K>(
    client: &Client,
    config: watcher::Config,
    prepare: impl Fn(&mut K) + Send + 'static,
    on_change: impl Fn(&Change<'_, K>) + Send + 'static,
) -> Store<K>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
{
    let (store, writer) = reflector::store();
    let events = watcher(Api::all(client.clone()), config)
        .default_backoff()
        .modify(move |guard: &mut DeserializeGuard<K>| match &mut guard.0 {
            Ok(object) => prepare(object),
            Err(error) => tracing::error!(
                kind = %K::kind(&()),
                object = error.metadata.name.as_deref().unwrap_or_default(),
                error = %error.error,
                "failed to parse a Kubernetes object; treating it as deleted"
            ),
        });
    tokio::spawn(reflect(events.boxed(), writer, on_change));
    store
}

async fn reflect<K>(
    mut events: BoxStream<'static, watcher::Result<Event<DeserializeGuard<K>>>>,
    mut writer: reflector::store::Writer<K>,
    on_change: impl Fn(&Change<'_, K>),
) where
    K: Resource<DynamicType = ()> + Clone + 'static,
{
    let store = writer.as_reader();
    // A relist updates the cache in place, because a second copy would double its memory.
    let (mut synced, mut unconfirmed) = (false, HashSet::new());
    while let Some(event) = events.next().await {
        // The key and the new version of each affected object, and whether it was deleted.
        let updates: Vec<(ObjectKey, Option<K>, bool)> = match event {
            Err(error) => {
                tracing::warn!(kind = %K::kind(&()), %error, "watch failed; restarting it");
                continue;
            }
            Ok(Event::Init) => {
                writer.apply_watcher_event(&Event::Init);
                unconfirmed = store
                    .state()
                    .iter()
                    .map(|object| object_key(&**object))
                    .collect();
                continue;
            }
            Ok(Event::InitDone) if !synced => {
                writer.apply_watcher_event(&Event::InitDone);
                synced = true;
                // Reported only now, because the first list enters the cache all at once.
                for object in store.state() {
                    on_change(&Change {
                        key: object_key(&*object),
                        old: None,
                        new: Some(&*object),
                        deleted: false,
                    });
                }
                continue;
            }
            Ok(Event::InitApply(DeserializeGuard(Ok(object)))) if !synced => {
                writer.apply_watcher_event(&Event::InitApply(object));
                continue;
            }
            Ok(Event::InitDone) => unconfirmed.drain().map(|key| (key, None, true)).collect(),
            Ok(Event::Apply(guard) | Event::InitApply(guard)) => {
                vec![(object_key(&guard), guard.0.ok(), false)]
            }
            Ok(Event::Delete(guard)) => vec![(object_key(&guard), None, true)],
        };
        for (key, new, deleted) in updates {
            unconfirmed.remove(&key);
            // The lookup ignores the empty namespace of a cluster-scoped object.
            let reference = ObjectRef::new(&key.1).within(&key.0);
            let old = store.get(&reference);
            match (new, &old) {
                (Some(new), Some(old)) if new.resource_version() == old.resource_version() => {
                    continue;
                }
                (Some(new), _) => writer.apply_watcher_event(&Event::Apply(new)),
                (None, Some(old)) => writer.apply_watcher_event(&Event::Delete(K::clone(old))),
                (None, None) => {}
            }
            let new = store.get(&reference);
            on_change(&Change {
                key,
                old: old.as_deref(),
                new: new.as_deref(),
                deleted,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use k8s_openapi::api::core::v1::Node;
    use serde_json::{Value, json};

    use super::*;

    #[tokio::test]
    async fn relist_drops_deleted_and_unparsable_objects_and_skips_unchanged_ones() {
        let listed = |name: &str, spec: Value| {
            let node = json!({ "metadata": { "name": name, "resourceVersion": spec.to_string() }, "spec": spec });
            Event::InitApply(serde_json::from_value(node).unwrap())
        };
        let mut events = vec![Event::Init];
        events.extend(["same", "broken", "deleted"].map(|name| listed(name, json!({}))));
        events.extend([
            Event::InitDone,
            Event::Init,
            listed("same", json!({})),
            listed("broken", json!(1)),
            Event::InitDone,
        ]);
        let ((store, writer), changes) = (reflector::store::<Node>(), Mutex::new(Vec::new()));
        reflect(
            futures::stream::iter(events).map(Ok).boxed(),
            writer,
            |change| {
                changes
                    .lock()
                    .unwrap()
                    .push((change.key.1.clone(), change.deleted));
            },
        )
        .await;
        assert_eq!(
            changes.lock().unwrap()[3..],
            [("broken".into(), false), ("deleted".into(), true)]
        );
        assert_eq!(
            store
                .state()
                .iter()
                .map(|node| node.name_any())
                .collect::<Vec<_>>(),
            ["same"]
        );
    }
}
