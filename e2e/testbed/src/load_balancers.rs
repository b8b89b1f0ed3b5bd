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
pub fn ingress_address(service: &Service) -> Option<Ipv4Addr> {
    let status = service.status.as_ref()?.load_balancer.as_ref()?;
    status.ingress.as_ref()?.first()?.ip.as_ref()?.parse().ok()
}

fn needs_load_balancer(service: &Service) -> bool {
    let kind = service.spec.as_ref().and_then(|s| s.type_.as_deref());
    kind == Some("LoadBalancer") && service.metadata.deletion_timestamp.is_none()
}

/// Watches Services and assigns addresses until the future is dropped or a request fails.
pub async fn serve(client: Client, cluster: Cluster) -> Result<()> {
    let services: Api<Service> = Api::all(client.clone());
    let events = watcher(services.clone(), watcher::Config::default());
    let mut events = events.default_backoff().applied_objects().boxed();
    while let Some(service) = events.try_next().await? {
        if needs_load_balancer(&service) && ingress_address(&service).is_none() {
            assign_address(&client, cluster, &services, &service).await?;
        }
    }
    Ok(())
}

async fn assign_address(
    client: &Client,
    cluster: Cluster,
    services: &Api<Service>,
    service: &Service,
) -> Result<()> {
    let existing = services.list(&ListParams::default()).await;
    let existing = existing.context("failed to list the Services")?;
    let in_use: BTreeSet<Ipv4Addr> = existing.iter().filter_map(ingress_address).collect();
    let free = (1..=254)
        .map(|n| cluster.balancer(n))
        .find(|a| !in_use.contains(a));
    let free = free.context("no free load balancer address is available")?;
    let namespace = service.namespace().unwrap_or_default();
    let status = json!({ "status": { "loadBalancer": { "ingress": [{ "ip": free }] } } });
    let api: Api<Service> = Api::namespaced(client.clone(), &namespace);
    let (params, patch) = (PatchParams::default(), Patch::Merge(status));
    match api.patch_status(&service.name_any(), &params, &patch).await {
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(()),
        result => result
            .map(drop)
            .context("failed to assign a load balancer address to a Service"),
    }
}
