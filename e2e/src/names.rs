//! Emulates ExternalDNS: resolves the hostname in a Service's annotation to its load balancer, or
//! to its pods if the Service is headless.
//!
//! All per-region clusters share one zone and one DNS server. Each cluster's daemon writes its own
//! records to a file, and then merges the records of all clusters into the zone file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::ListParams;
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Client, ResourceExt as _};

use crate::balancers::address_of;
use crate::cgroups;
use crate::daemon::{self, Daemon};
use crate::layout::{Layout, write_atomically};
use crate::tools::{self, COREDNS};
use crate::topology::{Cluster, REGIONS, ROUTER_NS};

/// The name of the DNS server daemon.
pub const NAMES: &str = "names";
/// The annotation that gives a Service an external hostname.
pub const HOSTNAME: &str = "external-dns.alpha.kubernetes.io/hostname";
const SLICES_OF: &str = "kubernetes.io/service-name";

/// IP addresses by hostname.
type Records = BTreeMap<String, BTreeSet<String>>;

fn zone(layout: &Layout) -> PathBuf {
    layout.of(Cluster::WHOLE).root().join("zone")
}

fn own(layout: &Layout) -> PathBuf {
    layout.root().join("names.json")
}

/// Starts the DNS server, which reloads the zone file every second.
pub async fn start(layout: &Layout) -> Result<()> {
    let zone = zone(layout);
    if !zone.exists() {
        write_atomically(&zone, written(&Records::new(), 1).as_bytes())?;
    }
    let config = layout.root().join("names.conf");
    let text = format!(
        ".:53 {{\n    errors\n    file {} . {{\n        reload 1s\n    }}\n}}\n",
        zone.display()
    );
    write_atomically(&config, text.as_bytes())?;
    let server = Daemon {
        name: NAMES.into(),
        netns: Some(ROUTER_NS.into()),
        command: vec![
            COREDNS.path("coredns")?.display().to_string(),
            "-conf".into(),
            config.display().to_string(),
        ],
        cgroup: Some(cgroups::SYSTEM.into()),
    };
    daemon::ensure(layout, &server).await
}

/// Watches a cluster's Services and EndpointSlices and publishes their records, until the future is
/// dropped or an error occurs.
pub async fn serve(client: Client, layout: &Layout) -> Result<()> {
    if layout.cluster() == Cluster::WHOLE {
        // With a single cluster, there are no external clients.
        return std::future::pending().await;
    }
    let services: Api<Service> = Api::all(client.clone());
    let slices: Api<EndpointSlice> = Api::all(client);
    let seen = watcher(services.clone(), watcher::Config::default());
    let moved = watcher(slices.clone(), watcher::Config::default());
    let seen = seen.default_backoff().touched_objects().map_ok(drop);
    let moved = moved.default_backoff().touched_objects().map_ok(drop);
    let mut changes = stream::select(seen, moved).boxed();
    while changes.try_next().await?.is_some() {
        let all = ListParams::default();
        let (services, slices) = tokio::try_join!(services.list(&all), slices.list(&all))?;
        publish(layout, &records(&services.items, &slices.items)).await?;
    }
    Ok(())
}

fn records(services: &[Service], slices: &[EndpointSlice]) -> Records {
    let mut all = Records::new();
    for service in services {
        let Some(name) = service.annotations().get(HOSTNAME) else {
            continue;
        };
        let headless = service.spec.as_ref().and_then(|s| s.cluster_ip.as_deref()) == Some("None");
        let its = |slice: &&EndpointSlice| {
            headless
                && slice.namespace() == service.namespace()
                && slice.labels().get(SLICES_OF) == Some(&service.name_any())
        };
        let pods = slices
            .iter()
            .filter(its)
            .flat_map(|s| s.endpoints.iter().flatten());
        let pods = pods.flat_map(|endpoint| endpoint.addresses.clone());
        let balancer = address_of(service).map(|address| address.to_string());
        let addresses: BTreeSet<String> = pods.chain(balancer).collect();
        if !addresses.is_empty() {
            all.entry(name.clone()).or_default().extend(addresses);
        }
    }
    all
}

async fn publish(layout: &Layout, records: &Records) -> Result<()> {
    let (own, text) = (own(layout), serde_json::to_vec(records)?);
    if fs::read(&own).is_ok_and(|before| before == text) {
        return Ok(());
    }
    let zone = zone(layout);
    let _lock = tools::lock(&zone.with_extension("lock"), "another cluster's DNS update").await?;
    write_atomically(&own, &text)?;
    let mut all = Records::new();
    for region in REGIONS {
        let file = self::own(&layout.of(Cluster::of(region)));
        let known = fs::read(file).ok();
        let known = known.and_then(|text| serde_json::from_slice::<Records>(&text).ok());
        all.extend(known.unwrap_or_default());
    }
    let before = fs::read_to_string(&zone).unwrap_or_default();
    let serial = before.split(' ').nth(6).and_then(|s| s.parse().ok());
    write_atomically(&zone, written(&all, serial.unwrap_or(0_u32) + 1).as_bytes())
}

/// Renders the zone file. All records have a TTL of one second.
fn written(records: &Records, serial: u32) -> String {
    let mut text = format!(". 1 IN SOA names. nobody. {serial} 1 1 1 1\n. 1 IN NS names.\n");
    for (name, addresses) in records {
        for address in addresses {
            let _ = writeln!(text, "{name}. 1 IN A {address}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn names_lead_to_balancers_and_to_pods_of_headless_services() {
        let service = |name: &str, spec: serde_json::Value, ip: Option<&str>| {
            serde_json::from_value::<Service>(json!({
                "metadata": { "name": name, "namespace": "n", "annotations": { HOSTNAME: format!("{name}.example.com") } },
                "spec": spec, "status": { "loadBalancer": { "ingress": ip.map(|ip| [json!({ "ip": ip })]) } },
            }))
            .unwrap()
        };
        let services = [
            service("a", json!({ "type": "LoadBalancer" }), Some("198.18.129.1")),
            service("b", json!({ "clusterIP": "None" }), None),
            service("c", json!({ "type": "LoadBalancer" }), None),
        ];
        let slice = |of: &str| {
            serde_json::from_value::<EndpointSlice>(json!({
                "metadata": { "name": of, "namespace": "n", "labels": { SLICES_OF: of } },
                "addressType": "IPv4", "endpoints": [{ "addresses": ["198.19.1.7"] }],
            }))
            .unwrap()
        };
        let zone = written(&records(&services, &[slice("a"), slice("b")]), 4);
        assert!(zone.starts_with(". 1 IN SOA names. nobody. 4 "), "{zone}");
        assert!(
            zone.ends_with(
                "\na.example.com. 1 IN A 198.18.129.1\nb.example.com. 1 IN A 198.19.1.7\n"
            ),
            "{zone}"
        );
    }
}
