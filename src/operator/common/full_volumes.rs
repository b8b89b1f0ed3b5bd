//! Describes the instances of a store that report a full volume, in any of its Kubernetes clusters.

use domicile_api::{PrivacyDataStore, conditions};

/// Returns the names of the instances whose volumes are full, in alphabetical order.
pub(crate) fn full_instances(store: &PrivacyDataStore) -> Vec<&str> {
    let local = store.status.iter().flat_map(|s| &s.instances);
    let remote = store.status.iter().flat_map(|s| &s.elsewhere);
    let mut names: Vec<&str> = local
        .map(|e| (&e.name, e.volume_full))
        .chain(remote.map(|e| (&e.name, e.volume_full)))
        .filter(|(_, is_full)| *is_full == Some(true))
        .map(|(name, _)| name.as_str())
        .collect();
    names.sort_unstable();
    names
}

/// Returns a message with a remedy if any volume is full.
pub(crate) fn full_volumes_message(store: &PrivacyDataStore) -> Option<String> {
    let full = full_instances(store);
    // A full standby does not receive the change, whose commit may then wait for it.
    let primary = store.status.as_ref()?.primary.as_deref();
    let alternative = match full.iter().all(|name| Some(*name) == primary) {
        true => ", or drop or truncate tables",
        false => "",
    };
    let subject = match full.as_slice() {
        [] => return None,
        [name] => format!("the volume of {name} is"),
        names => format!("the volumes of {} are", names.join(", ")),
    };
    Some(format!(
        "{subject} full: increase spec.storage.size (now {}){alternative}",
        store.spec.storage.size
    ))
}

/// Like `full_volumes_message`, but only while they keep the store from accepting writes.
#[must_use]
pub fn full_volumes_outage(store: &PrivacyDataStore) -> Option<String> {
    let mut store_conditions = store.status.iter().flat_map(|s| &s.conditions);
    let outage =
        store_conditions.find(|c| c.type_ == conditions::AVAILABLE && c.status == "False")?;
    let primary = store.status.as_ref()?.primary.as_deref();
    let is_cause = outage.reason == conditions::reasons::VOLUME_FULL
        || primary.is_some_and(|primary| full_instances(store).contains(&primary));
    full_volumes_message(store).filter(|_| is_cause)
}
