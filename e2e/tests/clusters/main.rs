//! End-to-end tests on a test bed in which each region is a separate Kubernetes cluster
//! (`testbed up --shape …`).
//!
//! `make soak` starts the test bed, and stops it afterward.

mod ca_rotation;
mod changes;
mod cluster_loss;
mod drills;
mod request_lifecycle;
mod restore;
mod store;

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use domicile_testbed::addons::ready_nodes;
use domicile_testbed::external_dns::HOSTNAME_ANNOTATION;
use domicile_testbed::layout::Layout;
use domicile_testbed::lifecycle::current_shape;
use domicile_testbed::load_balancers::{CROSS_ZONE_ANNOTATION, dns_addresses};
use domicile_testbed::run::wait_until;
use domicile_testbed::testbed::TestBed;
use domicile_testbed::topology::{REGIONS, Shape};
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn pod_manifest(name: &str, image: &str, command: &[&str]) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name, "namespace": "default", "labels": { "app": name } },
        "spec": {
            "terminationGracePeriodSeconds": 0, "securityContext": { "runAsNonRoot": true, "runAsUser": 10002 },
            "containers": [{ "name": name, "image": image, "imagePullPolicy": "IfNotPresent", "command": command }],
        },
    })
}

fn service_manifest(name: &str, spec: Value) -> Value {
    let mut spec = spec;
    spec["selector"] = json!({ "app": "server" });
    spec["ports"] = json!([{ "port": 8080 }]);
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": name, "namespace": "default",
            "annotations": { HOSTNAME_ANNOTATION: format!("{name}.east.example.com"), CROSS_ZONE_ANNOTATION: "true" },
        },
        "spec": spec,
    })
}

/// Requests `/hostname` from `address` in us-east, using the client pod in us-west.
async fn fetch_hostname(west: &TestBed, address: &str) -> Result<String> {
    let get = format!(
        "exec 3<>/dev/tcp/{address}/8080 && printf 'GET /hostname HTTP/1.0\\r\\n\\r\\n' >&3 && tail -n 1 <&3"
    );
    let command = ["timeout", "3", "bash", "-c", &get];
    let output = west.exec("default", "client", &command).await?;
    Ok(output.trim().to_owned())
}

/// Checks that a load balancer forwards nothing while its first port is closed, and never at its
/// address in the empty zone. Requires the server and client pods.
async fn load_balancer_drops_connections(west: &TestBed, east: &TestBed) -> Result<()> {
    let mut service = service_manifest("zonal", json!({ "type": "LoadBalancer" }));
    service["metadata"]["annotations"][CROSS_ZONE_ANNOTATION] = json!("false");
    service["spec"]["externalTrafficPolicy"] = json!("Local");
    let open = json!({ "name": "open", "port": 8080 });
    let closed = json!({ "name": "closed", "port": 8081 });
    service["spec"]["ports"] = json!([open, closed]);
    east.apply(&service.to_string()).await?;
    let services = Api::<Service>::namespaced(east.client(), "default");
    let (empty_zone, serving) = wait_until(
        "a response through the zonal load balancer",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            let addresses = dns_addresses(&services.get("zonal").await?);
            let [empty_zone, serving] = addresses[..] else {
                bail!("the addresses are {addresses:?}");
            };
            fetch_hostname(west, &serving.to_string()).await?;
            Ok((empty_zone.to_string(), serving.to_string()))
        },
    )
    .await?;
    let response = fetch_hostname(west, &empty_zone).await;
    ensure!(response.is_err(), "the empty zone returned {response:?}");

    let patch = json!({ "spec": { "ports": [closed, open] } });
    services
        .patch("zonal", &PatchParams::default(), &Patch::Merge(patch))
        .await?;
    wait_until(
        "the load balancer to stop forwarding",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            let response = fetch_hostname(west, &serving).await;
            ensure!(response.is_err(), "{response:?}");
            Ok(())
        },
    )
    .await
}

#[tokio::test]
#[ignore = "make soak: three clusters, each with a control plane"]
async fn each_region_is_a_cluster_with_expected_connectivity() -> Result<()> {
    for region in REGIONS {
        let testbed = TestBed::attach_in_region(region.name).await?;
        let mut actual_nodes = ready_nodes(&testbed.client()).await?;
        actual_nodes.sort();
        let expected_nodes: Vec<&str> = region.nodes().map(|n| n.name).collect();
        ensure!(
            actual_nodes == expected_nodes,
            "{region} has nodes {actual_nodes:?}"
        );
    }

    let west = TestBed::attach_in_region("us-west").await?;
    let east = TestBed::attach_in_region("us-east").await?;
    west.apply(&pod_manifest("client", "postgres:17", &["sleep", "infinity"]).to_string())
        .await?;
    let serve = ["httpd", "-f", "-p", "8080", "-h", "/etc"];
    for manifest in [
        pod_manifest("server", "busybox:1", &serve),
        service_manifest("balanced", json!({ "type": "LoadBalancer" })),
        service_manifest("headless", json!({ "clusterIP": "None" })),
    ] {
        east.apply(&manifest.to_string()).await?;
    }
    let is_reachable = || async {
        let response = fetch_hostname(&west, "balanced.east.example.com").await?;
        ensure!(response == "server", "{response}");
        Ok(())
    };
    wait_until(
        "a response through the load balancer",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        is_reachable,
    )
    .await?;

    let server = Api::<Pod>::namespaced(east.client(), "default")
        .get("server")
        .await?;
    let address = server.status.and_then(|s| s.pod_ip).context("no address")?;
    let routed = current_shape(&Layout::system()) == Shape::Routed;
    for host in [address.as_str(), "headless.east.example.com"] {
        let response = fetch_hostname(&west, host).await;
        ensure!(response.is_ok() == routed, "{host}: {response:?}");
    }

    load_balancer_drops_connections(&west, &east).await?;

    // Partition the whole cluster, including its API server.
    west.partition_region("us-east").await?;
    let partitioned = (
        fetch_hostname(&west, "balanced.east.example.com").await,
        ready_nodes_with_timeout(&east).await,
    );
    west.heal_region("us-east").await?;
    ensure!(
        partitioned.0.is_err() && partitioned.1.is_err(),
        "{partitioned:?}"
    );
    wait_until(
        "a response after the partition heals",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        is_reachable,
    )
    .await
}

async fn ready_nodes_with_timeout(testbed: &TestBed) -> Result<Vec<String>> {
    let client = testbed.client();
    let request = tokio::time::timeout(Duration::from_secs(5), ready_nodes(&client));
    request.await.context("the API server did not respond")?
}
