//! Updates, from the instance manager, the EndpointSlices behind PostgreSQL's read-write and
//! read-only Services.
//!
//! Each slice is annotated with the *term* (election number) of the primary that it was written
//! for. An update never overwrites a slice from a later term, or one that has changed since it was
//! read.

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointSlice};

use anyhow::{Context as _, anyhow};
use kube::ResourceExt as _;
use kube::api::{Api, PostParams};
use tokio::time::Instant;
use tracing::info;

use super::{REQUEST_TIMEOUT, RESYNC_INTERVAL};
use crate::apiserver::store_view::Endpoints;
use domicile_api::labels;

/// Updates an EndpointSlice if its content differs from `desired`. Returns whether it was written.
/// `last_synced` holds the endpoints of the last successful sync and its time. The same endpoints
/// are not checked again within `RESYNC_INTERVAL`.
pub(super) async fn sync_slice(
    slices: &Api<EndpointSlice>,
    name: &str,
    desired: &Endpoints,
    last_synced: &mut Option<(Endpoints, Instant)>,
) -> anyhow::Result<bool> {
    if last_synced
        .as_ref()
        .is_some_and(|(e, at)| e == desired && at.elapsed() < RESYNC_INTERVAL)
    {
        return Ok(false);
    }
    // Try twice, because a concurrent write, such as the operator setting labels, can cause a
    // conflict.
    for _ in 0..2 {
        let slice = tokio::time::timeout(REQUEST_TIMEOUT, slices.get_opt(name))
            .await
            .with_context(|| {
                format!("timed out after {REQUEST_TIMEOUT:?} reading EndpointSlice {name}")
            })??
            .ok_or_else(|| anyhow!("EndpointSlice {name} does not exist yet"))?;
        let Some(changed) = updated_slice(slice, desired) else {
            *last_synced = Some((desired.clone(), Instant::now()));
            return Ok(false);
        };
        // Conditional on the resourceVersion that was read.
        let params = PostParams::default();
        let call = slices.replace(name, &params, &changed);
        match tokio::time::timeout(REQUEST_TIMEOUT, call)
            .await
            .with_context(|| {
                format!("timed out after {REQUEST_TIMEOUT:?} updating EndpointSlice {name}")
            })? {
            Ok(_) => {
                info!(
                    slice = name,
                    count = desired.addresses.len(),
                    "updated the EndpointSlice"
                );
                *last_synced = Some((desired.clone(), Instant::now()));
                return Ok(true);
            }
            Err(kube::Error::Api(status)) if status.is_conflict() => {}
            Err(e) => return Err(e).context(format!("failed to update EndpointSlice {name}")),
        }
    }
    Err(anyhow!(
        "failed to update EndpointSlice {name}: repeated write conflicts"
    ))
}

/// Returns the slice with the desired endpoints, or `None` if it already has them or belongs to a
/// later term.
pub(super) fn updated_slice(
    mut slice: EndpointSlice,
    desired: &Endpoints,
) -> Option<EndpointSlice> {
    let term = slice
        .annotations()
        .get(labels::TERM)
        .and_then(|t| t.parse::<i64>().ok());
    if term.is_some_and(|t| t > desired.term) {
        return None;
    }
    let endpoints: Vec<Endpoint> = desired
        .addresses
        .iter()
        // A slice holds only one address family.
        .filter(|a| (slice.address_type == "IPv6") == a.is_ipv6())
        .map(|a| Endpoint {
            addresses: vec![a.to_string()],
            conditions: Some(EndpointConditions {
                ready: Some(true),
                ..EndpointConditions::default()
            }),
            ..Endpoint::default()
        })
        .collect();
    let current: Vec<_> = slice
        .endpoints
        .iter()
        .flatten()
        .map(|e| {
            let ready = e.conditions.as_ref().and_then(|c| c.ready);
            (e.addresses.clone(), ready)
        })
        .collect();
    let same = current.len() == endpoints.len()
        && endpoints
            .iter()
            .all(|e| current.contains(&(e.addresses.clone(), Some(true))));
    if same && term == Some(desired.term) {
        return None;
    }
    slice
        .annotations_mut()
        .insert(labels::TERM.to_owned(), desired.term.to_string());
    slice.metadata.managed_fields = None;
    slice.endpoints = Some(endpoints);
    Some(slice)
}
