//! Computes the desired size of the volumes of a store: `spec.storage.size`, or more with automatic
//! growth up to `spec.storage.growTo`.
//!
//! The primary reports the size that it needs, because only it knows how fast its volume fills.
//! With `growTo` set, all volumes grow to the size of the largest one, because they hold the same
//! data. Automatic growth never exceeds `growTo`.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use super::pvc::{is_bound, is_pvc_terminating, parse_quantity, requested_size};
use domicile_api::PrivacyDataStore;
use domicile_api::quantity::Quantity;

/// A local instance's request is ignored unless it exceeds the largest volume by this much. An
/// instance always asks for a larger increase, so a smaller one comes from a restart or failover
/// during an expansion. Following it would use up one of the few expansions that a provider allows
/// per day. A size from another cluster is exempt, because it can be the primary's actual size.
const MIN_GROWTH_PERCENT: u8 = 10;

/// Returns the largest size that an instance in any cluster reports as needed, except for local
/// requests below `threshold`. A former primary may have needed more than the current one.
fn required_size(store: &PrivacyDataStore, threshold: Option<Quantity>) -> Option<&str> {
    let instances = store.status.iter().flat_map(|s| &s.instances);
    let remote = store.status.iter().flat_map(|s| &s.elsewhere);
    instances
        .filter_map(|i| i.volume_wanted.as_deref())
        .filter(|text| Some(parse_quantity(text)) >= threshold)
        .chain(remote.filter_map(|i| i.volume_wanted.as_deref()))
        .max_by_key(|text| parse_quantity(text))
}

/// Returns the size that all volumes should have.
#[must_use]
pub fn desired_size<'a>(store: &'a PrivacyDataStore, pvcs: &'a [PersistentVolumeClaim]) -> &'a str {
    let storage = &store.spec.storage;
    let Some(limit) = storage.grow_to.as_deref() else {
        return &storage.size;
    };
    let volumes = pvcs
        .iter()
        .filter(|c| is_bound(c) && !is_pvc_terminating(c))
        .map(requested_size);
    let largest = volumes.clone().map(parse_quantity).max();
    let threshold = largest.map(|size| size.increased_by_percent(MIN_GROWTH_PERCENT));
    required_size(store, threshold)
        .into_iter()
        .chain(volumes)
        .map(|text| {
            if parse_quantity(text) > parse_quantity(limit) {
                limit
            } else {
                text
            }
        })
        // `max_by_key` returns the last of equal values, so the notation in the spec wins.
        .chain([storage.size.as_str()])
        .max_by_key(|text| parse_quantity(text))
        .unwrap_or(&storage.size)
}

/// Returns a message with a remedy if the volumes need more space than `growTo` permits.
#[must_use]
pub fn growth_limit_message(store: &PrivacyDataStore) -> Option<String> {
    let limit = store.spec.storage.grow_to.as_deref()?;
    let needed =
        required_size(store, None).filter(|text| parse_quantity(text) > parse_quantity(limit))?;
    Some(format!(
        "the volumes need to grow to {needed}, but spec.storage.growTo limits them to {limit}: raise the limit, or free up disk space \
         before the volumes are full"
    ))
}
