//! Tests which objects are adopted, and when an owner releases them.

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde_json::{Value, from_value, json};

use super::*;

const CREATED_AT: &str = "2026-01-02T00:00:00Z";
const LATER: &str = "2026-01-02T00:00:01Z";
const ANCHOR: &str = "s.store-anchor";
const MARKER: &str = "s.store-marker";

fn store_reference(uid: &str) -> Value {
    json!({ "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "name": "s", "uid": uid, "controller": true })
}

fn anchor_reference(uid: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": ANCHOR, "uid": uid })
}

/// Returns an object whose UID is its name.
fn object(name: &str, owners: &[Value]) -> Value {
    json!({
        "name": name, "uid": name, "creationTimestamp": CREATED_AT, "ownerReferences": owners,
        "labels": { labels::MANAGED_BY: labels::MANAGED_BY_VALUE },
    })
}

fn store() -> Value {
    json!({ "name": "s", "uid": "new", "creationTimestamp": CREATED_AT })
}

fn deleted_store(finalizers: &[&str]) -> Value {
    let mut store = store();
    (store["deletionTimestamp"], store["finalizers"]) = (json!(LATER), json!(finalizers));
    store
}

fn identity(meta: &ObjectMeta) -> OwnerIdentity<'_> {
    OwnerIdentity {
        kind: "PrivacyDataStore",
        noun: "store",
        meta,
    }
}

/// The store creates only the Secret `s-app`.
fn assess(store: Value, objects: &[Value]) -> Ownership {
    let metas: Vec<ObjectMeta> = from_value(json!(objects)).unwrap();
    let labeled = metas.iter().map(|meta| LabeledObject {
        resource: match meta.name.as_deref() {
            Some(ANCHOR | MARKER) => ApiResource::erase::<ConfigMap>(&()),
            _ => ApiResource::erase::<Secret>(&()),
        },
        meta,
    });
    let (store, labeled): (ObjectMeta, Vec<_>) = (from_value(store).unwrap(), labeled.collect());
    Ownership::assess(identity(&store), &labeled, |_, name| name == "s-app")
}

fn assess_with_anchor(store: Value, secret: Value) -> Ownership {
    let marker = object(MARKER, &[store_reference("new")]);
    assess(store, &[object(ANCHOR, &[]), marker, secret])
}

fn upkeep(ownership: &Ownership) -> Vec<String> {
    let steps = ownership.upkeep(false);
    steps.iter().map(ToString::to_string).collect()
}

fn release(orphan: bool) -> Option<OwnershipStep> {
    let uid = ANCHOR.to_owned();
    Some(OwnershipStep::DeleteAnchor { uid, orphan })
}

/// Returns an owner with an anchor and one Secret that only the anchor owns.
pub(crate) fn after_foreground_propagation() -> Ownership {
    let secret = object("s-app", &[anchor_reference(ANCHOR)]);
    assess(deleted_store(&[]), &[object(ANCHOR, &[]), secret])
}

#[test]
fn owner_without_dependents_gets_an_anchor_only_when_it_starts() {
    let ownership = assess(store(), &[]);
    assert_eq!(ownership.upkeep(false), []);
    assert_eq!(
        ownership.upkeep(true),
        [OwnershipStep::CreateMarker, OwnershipStep::CreateAnchor]
    );
}

#[test]
fn adopts_restored_objects_and_those_of_an_earlier_release() {
    let mut restored = object("s-app", &[store_reference("old"), anchor_reference("old")]);
    restored["creationTimestamp"] = json!(LATER);
    let unanchored = object("s-app", &[store_reference("new")]);
    for secret in [object("s-app", &[]), restored, unanchored] {
        let ownership = assess_with_anchor(store(), secret);
        assert_eq!(upkeep(&ownership), ["adopt Secret s-app"]);
        assert_eq!(ownership.leftovers, [""; 0]);
    }
}

#[test]
fn adopts_no_object_of_another_party() {
    let mut unmanaged = object("s-app", &[]);
    unmanaged["labels"] = json!({});
    let mut controller = store_reference("other");
    controller["kind"] = json!("ExternalSecret");
    let copy = object("s-app-copy", &[]);
    for secret in [unmanaged, copy, object("s-app", &[controller])] {
        let ownership = assess_with_anchor(store(), secret);
        assert_eq!(ownership.upkeep(true), []);
        assert_eq!(ownership.leftovers, [""; 0]);
    }
}

#[test]
fn leaves_the_objects_of_a_deleted_owner_to_the_garbage_collector() {
    for owner in [store_reference("old"), anchor_reference("old")] {
        let ownership = assess_with_anchor(store(), object("s-app", &[owner]));
        assert_eq!(ownership.upkeep(true), []);
        assert_eq!(ownership.leftovers, ["Secret s-app"]);
    }
}

#[test]
fn adoption_replaces_stale_references_and_keeps_foreign_ones() {
    let foreign = json!({ "apiVersion": "v1", "kind": "Service", "name": "mine", "uid": "mine" });
    let owners = [anchor_reference("old"), foreign, store_reference("old")];
    let store: ObjectMeta = from_value(store()).unwrap();
    let adopted = |name: &str| from_value::<ObjectMeta>(object(name, &owners)).unwrap();
    let uids = |name: &str| -> Vec<String> {
        let references = identity(&store).desired_references(&adopted(name), Some(ANCHOR));
        references.into_iter().map(|r| r.uid).collect()
    };
    assert_eq!(uids("s-app"), ["new", ANCHOR, "mine"]);
    assert_eq!(uids(MARKER), ["new", "mine"]);
}

#[test]
fn restores_references_after_foreground_propagation_has_ended() {
    let secret = object("s-app", &[anchor_reference(ANCHOR)]);
    let propagating = assess_with_anchor(deleted_store(&[FOREGROUND_FINALIZER]), secret);
    assert_eq!(upkeep(&propagating), [""; 0]);
    let ended = after_foreground_propagation();
    assert_eq!(
        upkeep(&ended),
        ["create the marker ConfigMap", "adopt Secret s-app"]
    );
    assert_eq!(
        [propagating.release, ended.release],
        [false; 2].map(release)
    );
}

#[test]
fn orphaned_objects_are_not_adopted_again_and_outlive_the_anchor() {
    let secret = || object("s-app", &[anchor_reference(ANCHOR)]);
    let objects = [object(ANCHOR, &[]), object(MARKER, &[]), secret()];
    let propagating = assess_with_anchor(deleted_store(&[ORPHAN_FINALIZER]), secret());
    for ownership in [propagating, assess(deleted_store(&[]), &objects)] {
        assert_eq!(upkeep(&ownership), [""; 0]);
        assert_eq!(ownership.release, release(true));
    }
    assert_eq!(
        upkeep(&assess(store(), &objects)),
        ["adopt ConfigMap s.store-marker", "adopt Secret s-app"]
    );
}

#[test]
fn object_created_after_orphan_propagation_is_orphaned_too() {
    let secret = object("s-app", &[store_reference("new"), anchor_reference(ANCHOR)]);
    let objects = [object(ANCHOR, &[]), object(MARKER, &[]), secret];
    let ownership = assess(deleted_store(&[]), &objects);
    assert_eq!(upkeep(&ownership), ["adopt Secret s-app"]);
}

#[test]
fn blocked_deletion_replaces_a_lost_anchor() {
    let owned = [store_reference("new")];
    for owners in [&owned[..], &[]] {
        let objects = [object(MARKER, owners), object("s-app", owners)];
        assert_eq!(
            upkeep(&assess(deleted_store(&[]), &objects)),
            ["create the anchor ConfigMap", "adopt Secret s-app"]
        );
    }
}

#[test]
fn deleted_owner_without_a_marker_gets_no_anchor() {
    let ownership = assess(deleted_store(&[]), &[object("s-app", &[])]);
    assert_eq!((ownership.upkeep(true), ownership.release), (vec![], None));
}
