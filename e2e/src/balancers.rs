//! Emulates a cloud load balancer controller: assigns each `LoadBalancer` Service an address that
//! is reachable from the host and from pods.
//!
//! The `net` module sets up the routes to these addresses, and kube-proxy forwards the traffic.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::Service;
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Client, ResourceExt as _};
use serde_json::json;

use crate::topology::Cluster;

/// Returns the ingress address of a Service's load balancer, if one is assigned.
#[must_use]
pub fn address_of(service: &Service) -> Option<Ipv4Addr> {
    let status = service.status.as_ref()?.load_balancer.as_ref()?;
    status.ingress.as_ref()?.first()?.ip.as_ref()?.parse().ok()
}

fn asks(service: &Service) -> bool {
    let kind = service.spec.as_ref().and_then(|s| s.type_.as_deref());
    kind == Some("LoadBalancer") && service.metadata.deletion_timestamp.is_none()
}

/// Watches Services and assigns addresses until the future is dropped or a request fails.
pub async fn serve(client: Client, cluster: Cluster) -> Result<()> {
    let services: Api<Service> = Api::all(client.clone());
    let seen = watcher(services.clone(), watcher::Config::default());
    let mut seen = seen.default_backoff().applied_objects().boxed();
    while let Some(service) = seen.try_next().await? {
        if asks(&service) && address_of(&service).is_none() {
            give(&client, cluster, &services, &service).await?;
        }
    }
    Ok(())
}

async fn give(
    client: &Client,
    cluster: Cluster,
    services: &Api<Service>,
    service: &Service,
) -> Result<()> {
    let all = services.list(&ListParams::default()).await;
    let all = all.context("failed to list the Services")?;
    let taken: BTreeSet<Ipv4Addr> = all.iter().filter_map(address_of).collect();
    let free = (1..=254)
        .map(|n| cluster.balancer(n))
        .find(|a| !taken.contains(a));
    let free = free.context("no free load balancer address is available")?;
    let namespace = service.namespace().unwrap_or_default();
    let status = json!({ "status": { "loadBalancer": { "ingress": [{ "ip": free }] } } });
    let api: Api<Service> = Api::namespaced(client.clone(), &namespace);
    let (params, patch) = (PatchParams::default(), Patch::Merge(status));
    match api.patch_status(&service.name_any(), &params, &patch).await {
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(()),
        given => given
            .map(drop)
            .context("failed to assign a load balancer address to a Service"),
    }
}
