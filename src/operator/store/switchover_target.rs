//! Selects the standby to propose as the new primary in a switchover of a store, from its status
//! alone.
//!
//! The choice is only a proposal: the instances reject a switchover that is unsafe.

use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::InstanceStatus;

use super::annotations::is_fenced;
use super::primary::{self, instance_name};

fn instance_statuses(store: &PrivacyDataStore) -> &[InstanceStatus] {
    store
        .status
        .as_ref()
        .map_or(&[], |s| s.instances.as_slice())
}

/// Returns the reason why an instance cannot be the target of a switchover, judging from the store
/// object alone.
#[must_use]
pub fn switchover_blocker(store: &PrivacyDataStore, name: &str) -> Option<String> {
    let Some(entry) = instance_statuses(store).iter().find(|e| e.name == name) else {
        let names: Vec<&str> = instance_statuses(store)
            .iter()
            .map(|e| e.name.as_str())
            .collect();
        return Some(format!(
            "the store has no such instance; its instances are {}",
            names.join(", ")
        ));
    };
    if entry.may_be_primary == Some(false) {
        let region = entry.region.as_deref().unwrap_or("?");
        return Some(format!(
            "the residency policy does not permit a primary in region {region}, or the location of the instance cannot be verified"
        ));
    }
    if entry.leaving == Some(true) {
        return Some("the instance is being removed from the store".to_owned());
    }
    if is_fenced(store, name) {
        return Some("the instance is fenced; unfence it first".to_owned());
    }
    if entry.volume_full == Some(true) {
        return Some("the volume of the instance is full; increase spec.storage.size".to_owned());
    }
    if entry.ready != Some(true) {
        let message = entry.message.as_deref().unwrap_or("no reason reported");
        return Some(format!("the instance is not ready: {message}"));
    }
    None
}

/// Counts the primary's failover slots (logical replication slots with the `failover` option) that
/// an instance has not synchronized. A switchover to it would lose them.
#[must_use]
pub fn count_missing_slots(store: &PrivacyDataStore, name: &str) -> i32 {
    let slots = |name: &str| {
        let entry = instance_statuses(store).iter().find(|e| e.name == name);
        entry.and_then(|e| e.failover_slots).unwrap_or(0)
    };
    primary::current(store).map_or(0, |primary| (slots(primary.name) - slots(name)).max(0))
}

/// Returns the best eligible standby for a switchover.
///
/// The primary accepts only a synchronous standby, so no other is proposed while the status lists
/// any. Prefers the fewest missing failover slots, then the primary's region.
#[must_use]
pub fn best_switchover_target(store: &PrivacyDataStore) -> Option<&str> {
    let primary = primary::current(store).map(|l| l.name.to_owned());
    let region = |name: Option<&str>| {
        let entry = instance_statuses(store)
            .iter()
            .find(|e| Some(e.name.as_str()) == name);
        entry.and_then(|e| e.region.clone())
    };
    let primary_region = region(primary.as_deref());
    let configuration = store.status.as_ref().and_then(|s| s.configuration.as_ref());
    let synchronous = configuration.map_or(&[][..], |c| &c.sync_members);
    let may_be_synchronous =
        |name: &str| synchronous.is_empty() || synchronous.iter().any(|m| instance_name(m) == name);
    instance_statuses(store)
        .iter()
        .filter(|e| Some(&e.name) != primary.as_ref() && e.may_be_primary == Some(true))
        .filter(|e| may_be_synchronous(&e.name) && switchover_blocker(store, &e.name).is_none())
        .min_by_key(|e| {
            (
                count_missing_slots(store, &e.name),
                e.region != primary_region,
                e.name.clone(),
            )
        })
        .map(|e| e.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::labels;
    use kube::ResourceExt;
    use serde_json::json;

    fn store() -> PrivacyDataStore {
        let instance = |n: u32, region: &str, role: &str, may_be_primary: bool| json!({ "name": format!("s-{n}"), "region": region, "role": role, "ready": true, "term": 4, "mayBePrimary": may_be_primary });
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" } },
            "status": { "primary": "s-2", "term": 4, "instances": [
                instance(1, "east", "Standby", true), instance(2, "west", "Primary", true),
                instance(3, "west", "Standby", true), instance(4, "west", "Standby", false) ],
                "configuration": { "term": 4, "syncMembers": ["s-1/a", "s-3/c"] } },
        }))
        .unwrap()
    }

    #[test]
    fn prefers_standby_with_failover_slots() {
        let mut s = store();
        let instances = &mut s.status.as_mut().unwrap().instances;
        for instance in &mut instances[..2] {
            instance.failover_slots = Some(1);
        }
        assert_eq!(
            ["s-1", "s-3"].map(|name| count_missing_slots(&s, name)),
            [0, 1]
        );
        assert_eq!(best_switchover_target(&s), Some("s-1"));
    }

    #[test]
    fn never_proposes_an_asynchronous_standby() {
        let mut s = store();
        let status = s.status.as_mut().unwrap();
        status.configuration.as_mut().unwrap().sync_members = vec!["s-3/c".into()];
        for instance in &mut status.instances[..2] {
            instance.failover_slots = Some(1);
        }
        assert_eq!(best_switchover_target(&s), Some("s-3"));
        s.annotations_mut()
            .insert(labels::FENCE.into(), "s-3".into());
        assert_eq!(best_switchover_target(&s), None);
    }

    #[test]
    fn prefers_eligible_synchronous_standby_in_same_region() {
        let mut s = store();
        assert_eq!(best_switchover_target(&s), Some("s-3"));
        s.status
            .as_mut()
            .unwrap()
            .configuration
            .as_mut()
            .unwrap()
            .sync_members = vec!["s-1/a".into()];
        assert_eq!(best_switchover_target(&s), Some("s-1"));
        s.annotations_mut()
            .insert(labels::FENCE.into(), "s-1, s-3".into());
        assert_eq!(best_switchover_target(&s), None);
        assert!(switchover_blocker(&s, "s-1").unwrap().contains("fenced"));
        assert!(
            switchover_blocker(&s, "s-4")
                .unwrap()
                .contains("region west")
        );
        assert!(switchover_blocker(&s, "s-9").unwrap().contains("s-1, s-2"));
    }
}
