//! Decides which owner references the objects of a store or workflow (the *owner*) need. This
//! module is pure, and `apply` executes its steps.
//!
//! A finalizer delays only the owner's removal. After a deletion with foreground propagation, the
//! garbage collector deletes the owner's dependents at once, unless they have another owner. Each
//! dependent is therefore also owned by the *anchor*, a ConfigMap that the operator deletes only when
//! the deletion may proceed.
//!
//! Foreground and orphan propagation both leave the dependents with only the anchor as their owner.
//! The *marker*, a ConfigMap that the anchor does not own, tells the two apart even if the operator
//! was down: foreground propagation deletes the marker, and orphan propagation leaves it without an
//! owner.

pub mod apply;

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::Resource;
use kube::api::ApiResource;

use domicile_api::{GROUP, VERSION, labels};

const CONFIG_MAP: &str = "ConfigMap";
const ORPHAN_FINALIZER: &str = "orphan";
const FOREGROUND_FINALIZER: &str = "foregroundDeletion";

/// One write that maintains or ends the ownership of an owner's objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnershipStep {
    CreateMarker,
    CreateAnchor,
    /// Gives an object the owner references that it needs.
    Adopt {
        resource: ApiResource,
        name: String,
        uid: String,
    },
    /// Deletes the anchor. With `orphan`, its dependents remain.
    DeleteAnchor {
        uid: String,
        orphan: bool,
    },
}

impl OwnershipStep {
    /// Returns whether the steps that follow may run if this one fails.
    #[must_use]
    pub fn is_independent(&self) -> bool {
        !matches!(self, Self::DeleteAnchor { .. })
    }
}

impl fmt::Display for OwnershipStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateMarker => f.write_str("create the marker ConfigMap"),
            Self::CreateAnchor => f.write_str("create the anchor ConfigMap"),
            Self::Adopt { resource, name, .. } => write!(f, "adopt {} {name}", resource.kind),
            Self::DeleteAnchor { .. } => f.write_str("delete the anchor ConfigMap"),
        }
    }
}

/// An object that has an owner's label.
pub struct LabeledObject<'a> {
    pub resource: ApiResource,
    pub meta: &'a ObjectMeta,
}

impl<'a> LabeledObject<'a> {
    pub fn new<K: Resource<DynamicType = ()>>(object: &'a K) -> Self {
        Self {
            resource: ApiResource::erase::<K>(&()),
            meta: object.meta(),
        }
    }

    fn name(&self) -> &str {
        self.meta.name.as_deref().unwrap_or_default()
    }
}

/// Identifies a store or a workflow. The metadata of one that no longer exists has no UID.
#[derive(Clone, Copy)]
pub struct OwnerIdentity<'a> {
    pub kind: &'a str,
    /// The noun for the owner in messages and names, such as "store".
    pub noun: &'a str,
    pub meta: &'a ObjectMeta,
}

fn references(object: &ObjectMeta) -> &[OwnerReference] {
    object.owner_references.as_deref().unwrap_or_default()
}

fn has_reference(object: &ObjectMeta, uid: Option<&str>) -> bool {
    references(object).iter().any(|r| Some(&*r.uid) == uid)
}

fn has_finalizer(object: &ObjectMeta, name: &str) -> bool {
    object.finalizers.iter().flatten().any(|f| f == name)
}

fn is_managed(object: &ObjectMeta) -> bool {
    let manager = object
        .labels
        .as_ref()
        .and_then(|l| l.get(labels::MANAGED_BY));
    manager.is_some_and(|manager| manager == labels::MANAGED_BY_VALUE)
}

impl OwnerIdentity<'_> {
    fn name(&self) -> &str {
        self.meta.name.as_deref().unwrap_or_default()
    }

    fn anchor_name(&self) -> String {
        format!("{}.{}-anchor", self.name(), self.noun)
    }

    fn marker_name(&self) -> String {
        format!("{}.{}-marker", self.name(), self.noun)
    }

    fn owns(&self, object: &ObjectMeta) -> bool {
        has_reference(object, self.meta.uid.as_deref())
    }

    /// Returns whether a reference names this owner or an earlier one of the same name.
    fn is_owner_reference(&self, reference: &OwnerReference) -> bool {
        reference.kind == self.kind && reference.name == self.name()
    }

    /// Returns whether a reference names the anchor or an earlier one.
    fn is_anchor_reference(&self, reference: &OwnerReference) -> bool {
        reference.kind == CONFIG_MAP && reference.name == self.anchor_name()
    }

    fn has_foreign_controller(&self, object: &ObjectMeta) -> bool {
        let mut owners = references(object).iter();
        owners.any(|r| r.controller == Some(true) && !self.is_owner_reference(r))
    }

    /// Returns whether the garbage collector has yet to process the owner's dependents.
    fn is_propagating(&self) -> bool {
        self.meta.deletion_timestamp.is_some()
            && [ORPHAN_FINALIZER, FOREGROUND_FINALIZER]
                .iter()
                .any(|finalizer| has_finalizer(self.meta, finalizer))
    }

    /// Returns whether the owner was deleted with orphan propagation.
    fn is_orphaning(&self, marker: Option<&ObjectMeta>) -> bool {
        has_finalizer(self.meta, ORPHAN_FINALIZER)
            || marker.is_some_and(|marker| references(marker).is_empty())
    }

    /// Returns whether the owner's objects must outlive it, and so must not refer to it.
    fn has_orphaned(&self, marker: Option<&ObjectMeta>) -> bool {
        self.meta.deletion_timestamp.is_some() && self.is_orphaning(marker)
    }

    /// Returns the owner references that an object needs. Those of other parties are kept.
    fn desired_references(&self, object: &ObjectMeta, anchor: Option<&str>) -> Vec<OwnerReference> {
        let mut desired = vec![OwnerReference {
            api_version: format!("{GROUP}/{VERSION}"),
            kind: self.kind.to_owned(),
            name: self.name().to_owned(),
            uid: self.meta.uid.clone().unwrap_or_default(),
            controller: Some(true),
            block_owner_deletion: Some(true),
        }];
        let is_marker = object.name.as_ref() == Some(&self.marker_name());
        desired.extend(anchor.filter(|_| !is_marker).map(|uid| OwnerReference {
            api_version: "v1".to_owned(),
            kind: CONFIG_MAP.to_owned(),
            name: self.anchor_name(),
            uid: uid.to_owned(),
            ..OwnerReference::default()
        }));
        let others = references(object).iter();
        let others = others.filter(|r| !self.is_owner_reference(r) && !self.is_anchor_reference(r));
        desired.extend(others.cloned());
        desired
    }

    /// Returns whether an object belongs to a deleted owner of the same name. The garbage collector
    /// is deleting such objects, so adopting them would keep an arbitrary subset. An object that is
    /// newer than this owner was restored instead.
    fn is_leftover(&self, object: &ObjectMeta, anchor: Option<&str>) -> bool {
        let mut owners = references(object).iter();
        owners.any(|r| self.is_owner_reference(r) || self.is_anchor_reference(r))
            && !self.owns(object)
            && !has_reference(object, anchor)
            && object.creation_timestamp <= self.meta.creation_timestamp
    }
}

/// The ownership of an owner's objects. The default value has nothing to do.
#[derive(Clone, Debug, Default)]
pub struct Ownership {
    upkeep: Vec<OwnershipStep>,
    has_dependents: bool,
    /// The step that lets the owner's deletion take effect on its dependents.
    pub release: Option<OwnershipStep>,
    /// Whether the garbage collector has yet to process a dependent that only the anchor owns.
    pub awaits_dependents: bool,
    /// Describes the objects of a deleted owner of the same name that await garbage collection.
    pub leftovers: Vec<String>,
}

impl Ownership {
    /// Assesses the objects that have the owner's label.
    ///
    /// Users copy objects together with their labels. An object without an owner is therefore adopted
    /// only if `is_child`, given its kind and name, confirms that the operator creates that object.
    pub fn assess(
        owner: OwnerIdentity<'_>,
        objects: &[LabeledObject<'_>],
        is_child: impl Fn(&str, &str) -> bool,
    ) -> Self {
        let (anchor_name, marker_name) = (owner.anchor_name(), owner.marker_name());
        let find = |name: &str| {
            let mut config_maps = objects.iter().filter(|o| o.resource.kind == CONFIG_MAP);
            config_maps.find(|o| o.name() == name && is_managed(o.meta))
        };
        let (anchor, marker) = (find(&anchor_name), find(&marker_name));
        let anchor_uid = anchor.and_then(|anchor| anchor.meta.uid.as_deref());
        let adopt = |object: &LabeledObject<'_>| OwnershipStep::Adopt {
            resource: object.resource.clone(),
            name: object.name().to_owned(),
            uid: object.meta.uid.clone().unwrap_or_default(),
        };

        let marker_meta = marker.map(|marker| marker.meta);
        let should_own = !owner.has_orphaned(marker_meta);

        let mut ownership = Self::default();
        match marker {
            None => ownership.upkeep.push(OwnershipStep::CreateMarker),
            Some(marker) if should_own && !owner.owns(marker.meta) => {
                ownership.upkeep.push(adopt(marker));
            }
            Some(_) => {}
        }
        if anchor.is_none() {
            ownership.upkeep.push(OwnershipStep::CreateAnchor);
        }
        for object in objects {
            let (meta, kind, name) = (object.meta, &object.resource.kind, object.name());
            if name == anchor_name || name == marker_name {
                continue;
            }
            let (is_owned, is_anchored) = (owner.owns(meta), has_reference(meta, anchor_uid));
            ownership.awaits_dependents |= !is_owned
                && references(meta)
                    .iter()
                    .any(|r| owner.is_anchor_reference(r));
            if owner.is_leftover(meta, anchor_uid) {
                ownership.leftovers.push(format!("{kind} {name}"));
            } else if is_managed(meta)
                && !owner.has_foreign_controller(meta)
                && (is_owned || is_anchored || is_child(kind, name))
            {
                ownership.has_dependents = true;
                if (is_owned != should_own || !is_anchored) && meta.deletion_timestamp.is_none() {
                    ownership.upkeep.push(adopt(object));
                }
            }
        }

        let is_live = |object: &&LabeledObject<'_>| object.meta.deletion_timestamp.is_none();
        let live_anchor = anchor.filter(is_live);
        ownership.release = live_anchor.map(|anchor| OwnershipStep::DeleteAnchor {
            uid: anchor.meta.uid.clone().unwrap_or_default(),
            orphan: owner.is_orphaning(marker_meta),
        });
        // Without either ConfigMap, nothing shows whether a deleted owner orphaned its dependents.
        let is_propagation_unknown =
            owner.meta.deletion_timestamp.is_some() && anchor.is_none() && marker.is_none();
        let is_releasing = anchor.is_some() && live_anchor.is_none();
        if is_propagation_unknown || is_releasing || owner.is_propagating() {
            ownership.upkeep.clear();
        }
        ownership
    }

    /// Returns the steps for an owner that must keep its dependents, which precede all other steps.
    /// `is_starting` is whether the owner is about to get its first dependents.
    #[must_use]
    pub fn upkeep(&self, is_starting: bool) -> Vec<OwnershipStep> {
        match is_starting || self.has_dependents {
            true => self.upkeep.clone(),
            false => Vec::new(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
