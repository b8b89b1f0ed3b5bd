//! Computes the desired size of a store's volumes: `spec.storage.size`, or more with automatic
//! growth up to `growTo`.
//!
//! The primary reports the size that it needs, because only it knows how fast its volume fills.
//! With `growTo` set, all volumes follow the largest one up to that limit, because they hold the
//! same data.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use super::instances::bound;
use super::lifecycle::ending;
use super::storage::{amount, asked};
use domicile_api::PrivacyDataStore;

/// Returns the largest size that an instance in any cluster reports as needed. A former primary may
/// have needed more than the current one.
fn needed(store: &PrivacyDataStore) -> Option<&str> {
    let instances = store.status.iter().flat_map(|s| &s.instances);
    let elsewhere = store.status.iter().flat_map(|s| &s.elsewhere);
    instances
        .filter_map(|i| i.volume_wanted.as_deref())
        .chain(elsewhere.filter_map(|i| i.volume_wanted.as_deref()))
        .max_by_key(|text| amount(text))
}

/// Returns the size that all volumes should have.
#[must_use]
pub fn wanted_size<'a>(
    store: &'a PrivacyDataStore,
    claims: &'a [PersistentVolumeClaim],
) -> &'a str {
    let storage = &store.spec.storage;
    let Some(most) = storage.grow_to.as_deref() else {
        return &storage.size;
    };
    let volumes = claims.iter().filter(|c| bound(c) && !ending(c)).map(asked);
    needed(store)
        .into_iter()
        .chain(volumes)
        .map(|text| {
            if amount(text) > amount(most) {
                most
            } else {
                text
            }
        })
        // `max_by_key` returns the last of equal values, so the notation in the spec wins.
        .chain([storage.size.as_str()])
        .max_by_key(|text| amount(text))
        .unwrap_or(&storage.size)
}

/// Returns a message with a remedy if the volumes need more space than `growTo` permits.
#[must_use]
pub fn lacks_room(store: &PrivacyDataStore) -> Option<String> {
    let most = store.spec.storage.grow_to.as_deref()?;
    let needed = needed(store).filter(|text| amount(text) > amount(most))?;
    Some(format!(
        "the volumes need to grow to {needed}, but spec.storage.growTo limits them to {most}: raise the limit, or free up disk space \
         before the volumes are full"
    ))
}
