//! Holds the cached objects of one kind, indexed by their owner, and applies watch events to them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use kube::ResourceExt;
use kube::runtime::watcher::Event;

use super::compact::{Codec, CompactObject, RawObject};
use crate::common::work_queue::ObjectKey;

struct Entry {
    object: CompactObject,
    /// Set from the start of a relist until the relist returns the object.
    unconfirmed: bool,
}

/// The objects by `NAMESPACE/OWNER/NAME`. Without an owner label, an object is its own owner.
type Entries = BTreeMap<Box<str>, Entry>;

pub struct KindIndex {
    kind: String,
    owner_label: Option<&'static str>,
    entries: Entries,
    codec: Option<Codec>,
}

fn with_prefix<'a>(
    entries: &'a Entries,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a str, &'a Entry)> {
    let following = entries.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    following
        .map(|(path, entry)| (&**path, entry))
        .take_while(move |(path, _)| path.starts_with(prefix))
}

fn owner_of(path: &str) -> ObjectKey {
    let mut parts = path.split('/').map(str::to_owned);
    (
        parts.next().unwrap_or_default(),
        parts.next().unwrap_or_default(),
    )
}

impl KindIndex {
    pub fn new(kind: &str, owner_label: Option<&'static str>) -> Self {
        Self {
            kind: kind.to_owned(),
            owner_label,
            entries: Entries::new(),
            codec: None,
        }
    }

    /// Returns the JSON of an owner's objects, sorted by name.
    pub fn list(&mut self, namespace: &str, owner: &str) -> std::io::Result<Vec<Vec<u8>>> {
        let Some(codec) = &mut self.codec else {
            return Ok(Vec::new());
        };
        with_prefix(&self.entries, &format!("{namespace}/{owner}/"))
            .map(|(_, entry)| codec.decompress(&entry.object))
            .collect()
    }

    pub fn owners(&self) -> BTreeSet<ObjectKey> {
        self.entries.keys().map(|path| owner_of(path)).collect()
    }

    /// Applies a watch event, and returns the owners whose objects have changed.
    pub fn apply(&mut self, event: &Event<RawObject>) -> std::io::Result<Vec<ObjectKey>> {
        let mut changed = Vec::new();
        match event {
            Event::Init => self
                .entries
                .values_mut()
                .for_each(|entry| entry.unconfirmed = true),
            Event::InitDone => self.entries.retain(|path, entry| {
                changed.extend(entry.unconfirmed.then(|| owner_of(path)));
                !entry.unconfirmed
            }),
            Event::InitApply(object) => changed.extend(self.insert(object)?),
            Event::Apply(object) => {
                if self.owner_label.is_some() && !self.entries.contains_key(&self.path(object)) {
                    changed.extend(self.remove(object));
                }
                // Only an owner's first change is urgent. Keep that for the removal, after which a pod
                // can be recreated.
                changed.extend(self.insert(object)?.filter(|_| !object.is_removal_imminent));
            }
            Event::Delete(object) => changed.extend(self.remove(object)),
        }
        Ok(changed)
    }

    fn path(&self, object: &RawObject) -> Box<str> {
        let name = object.name_any();
        let Some(label) = self.owner_label else {
            return format!("/{name}/").into();
        };
        let owner = object.labels().get(label).map_or("", String::as_str);
        // A workflow's ClusterRoleBindings have its namespace in their name.
        let namespace = object.namespace();
        let namespace = namespace.as_deref().or(name.split(':').nth(1));
        [namespace.unwrap_or_default(), owner, &name]
            .join("/")
            .into()
    }

    /// Stores an object, and returns its owner if the content has changed.
    fn insert(&mut self, raw: &RawObject) -> std::io::Result<Option<ObjectKey>> {
        let path = self.path(raw);
        let codec = match &mut self.codec {
            Some(codec) => codec,
            unset => unset.insert(Codec::new(&self.kind, raw)?),
        };
        let object = codec.compress(raw)?;
        let is_changed = self
            .entries
            .get(&path)
            .is_none_or(|old| old.object != object);
        let owner = is_changed.then(|| owner_of(&path));
        self.entries.insert(
            path,
            Entry {
                object,
                unconfirmed: false,
            },
        );
        Ok(owner)
    }

    /// Removes an object, even if it was stored under another owner, and returns that owner.
    fn remove(&mut self, object: &RawObject) -> Option<ObjectKey> {
        let mut path = self.path(object);
        if !self.entries.contains_key(&path) {
            let (namespace, name) = (
                format!("{}/", owner_of(&path).0),
                format!("/{}", object.name_any()),
            );
            let (found, _) =
                with_prefix(&self.entries, &namespace).find(|(path, _)| path.ends_with(&name))?;
            path = found.into();
        }
        self.entries.remove(&path).map(|_| owner_of(&path))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn object(owner: &str, name: &str, patch: &Value) -> RawObject {
        let mut object = json!({ "metadata": { "name": name, "namespace": "ns", "labels": { "owner": owner } } });
        json_patch::merge(&mut object, patch);
        serde_json::from_str(&object.to_string()).unwrap()
    }

    fn plain(owner: &str, name: &str) -> RawObject {
        object(owner, name, &json!({}))
    }

    fn apply(index: &mut KindIndex, events: &[Event<RawObject>]) -> String {
        let owners = events.iter().flat_map(|event| index.apply(event).unwrap());
        owners
            .map(|(namespace, owner)| format!("{namespace}/{owner}"))
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn reports_edits_but_not_bookkeeping_or_autoscaler_status() {
        let mut index = KindIndex::new("HorizontalPodAutoscaler", Some("owner"));
        let mut update = |patch| apply(&mut index, &[Event::Apply(object("a", "x", &patch))]);
        assert_eq!(update(json!({})), "ns/a");
        assert_eq!(
            update(
                json!({ "kind": "K", "status": 1, "metadata": { "resourceVersion": "2", "managedFields": [] } })
            ),
            ""
        );
        assert_eq!(update(json!({ "spec": 1 })), "ns/a");
    }

    #[test]
    fn forced_deletion_is_reported_once_unless_a_finalizer_delays_it() {
        for (metadata, expected) in [
            (json!({ "deletionGracePeriodSeconds": 0 }), "ns/a"),
            (json!({ "deletionGracePeriodSeconds": 30 }), "ns/a ns/a"),
            (
                json!({ "deletionGracePeriodSeconds": 0, "finalizers": ["f"] }),
                "ns/a ns/a",
            ),
        ] {
            let mut index = KindIndex::new("Pod", Some("owner"));
            let pod = object("a", "x", &json!({ "metadata": metadata }));
            let events = [Event::Apply(pod.clone()), Event::Delete(pod)];
            assert_eq!(apply(&mut index, &events), expected);
        }
    }

    #[test]
    fn relist_reports_only_what_changed_while_the_watch_was_down() {
        let mut index = KindIndex::new("Pod", Some("owner"));
        apply(
            &mut index,
            &[
                Event::Apply(plain("a", "x")),
                Event::Apply(plain("ab", "y")),
            ],
        );
        assert_eq!(index.list("ns", "a").unwrap().len(), 1);
        assert_eq!(
            apply(
                &mut index,
                &[
                    Event::Init,
                    Event::InitApply(plain("a", "x")),
                    Event::InitDone
                ]
            ),
            "ns/ab"
        );
        assert!(index.list("ns", "ab").unwrap().is_empty());
    }

    #[test]
    fn relabeled_object_leaves_its_previous_owner() {
        let mut index = KindIndex::new("Pod", Some("owner"));
        apply(&mut index, &[Event::Apply(plain("a", "x"))]);
        assert_eq!(
            apply(&mut index, &[Event::Apply(plain("b", "x"))]),
            "ns/a ns/b"
        );
        assert_eq!(apply(&mut index, &[Event::Delete(plain("", "x"))]), "ns/b");
        assert!(index.entries.is_empty());
    }

    #[test]
    fn oversized_object_is_tracked_but_not_served() {
        let mut index = KindIndex::new("Secret", Some("owner"));
        for filler in ["x", "y"] {
            let large = object("a", "x", &json!({ "data": filler.repeat(1 << 18) }));
            assert_eq!(apply(&mut index, &[Event::Apply(large)]), "ns/a");
            assert!(index.list("ns", "a").is_err());
        }
    }

    #[test]
    fn maps_cluster_role_binding_to_its_workflow() {
        let mut index = KindIndex::new("ClusterRoleBinding", Some("owner"));
        let name = domicile_api::names::rights::desk_binding("records", "a");
        let binding = object("a", &name, &json!({ "metadata": { "namespace": null } }));
        assert_eq!(apply(&mut index, &[Event::Apply(binding)]), "records/a");
    }
}
