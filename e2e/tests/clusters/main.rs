//! End-to-end tests on a test bed in which each region is a separate Kubernetes cluster
//! (`testbed up --shape …`).
//!
//! `make soak PART=each_region` starts the test bed once in each shape, and stops it afterward.

mod changes;
mod store;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use e2e::addons::ready_nodes;
use e2e::cluster::shape_of;
use e2e::layout::Layout;
use e2e::run::until;
use e2e::testbed::TestBed;
use e2e::topology::{REGIONS, Shape};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use serde_json::{Value, json};

const WAIT: Duration = Duration::from_secs(60);
const EVERY: Duration = Duration::from_millis(200);

fn pod(name: &str, image: &str, command: &[&str]) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name, "namespace": "default", "labels": { "app": name } },
        "spec": {
            "terminationGracePeriodSeconds": 0, "securityContext": { "runAsNonRoot": true, "runAsUser": 10002 },
            "containers": [{ "name": name, "image": image, "imagePullPolicy": "IfNotPresent", "command": command }],
        },
    })
}

fn service(name: &str, spec: Value) -> Value {
    let mut spec = spec;
    spec["selector"] = json!({ "app": "server" });
    spec["ports"] = json!([{ "port": 8080 }]);
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": name, "namespace": "default",
            "annotations": { "external-dns.alpha.kubernetes.io/hostname": format!("{name}.east.example.com") },
        },
        "spec": spec,
    })
}

/// Requests `/hostname` from `address` in us-east, using the client pod in us-west.
async fn ask(west: &TestBed, address: &str) -> Result<String> {
    let get = format!(
        "exec 3<>/dev/tcp/{address}/8080 && printf 'GET /hostname HTTP/1.0\\r\\n\\r\\n' >&3 && tail -n 1 <&3"
    );
    let command = ["timeout", "3", "bash", "-c", &get];
    let said = west.exec("default", "client", &command).await?;
    Ok(said.trim().to_owned())
}

#[tokio::test]
#[ignore = "make soak: three clusters, each with a control plane"]
async fn each_region_is_a_cluster_that_reaches_others_as_its_shape_says() -> Result<()> {
    for region in REGIONS {
        let bed = TestBed::attach_in(region.name).await?;
        let mut known = ready_nodes(&bed.client()).await?;
        known.sort();
        let own: Vec<&str> = region.nodes().map(|n| n.name).collect();
        ensure!(known == own, "{region} has nodes {known:?}");
    }

    let west = TestBed::attach_in("us-west").await?;
    let east = TestBed::attach_in("us-east").await?;
    west.apply(&pod("client", "postgres:17", &["sleep", "infinity"]).to_string())
        .await?;
    let serve = ["httpd", "-f", "-p", "8080", "-h", "/etc"];
    for made in [
        pod("server", "busybox:1", &serve),
        service("balanced", json!({ "type": "LoadBalancer" })),
        service("headless", json!({ "clusterIP": "None" })),
    ] {
        east.apply(&made.to_string()).await?;
    }
    let answered = || async {
        let answer = ask(&west, "balanced.east.example.com").await?;
        ensure!(answer == "server", "{answer}");
        Ok(())
    };
    until("a response through the load balancer", WAIT, EVERY, answered).await?;

    let server = Api::<Pod>::namespaced(east.client(), "default")
        .get("server")
        .await?;
    let address = server.status.and_then(|s| s.pod_ip).context("no address")?;
    let routed = shape_of(&Layout::system()) == Shape::Routed;
    for way in [address.as_str(), "headless.east.example.com"] {
        let answer = ask(&west, way).await;
        ensure!(answer.is_ok() == routed, "{way}: {answer:?}");
    }

    // Partition the whole cluster, including its API server.
    west.cut_region("us-east").await?;
    let lost = (
        ask(&west, "balanced.east.example.com").await,
        ready(&east).await,
    );
    west.heal_region("us-east").await?;
    ensure!(lost.0.is_err() && lost.1.is_err(), "{lost:?}");
    until("a response after the partition heals", WAIT, EVERY, answered).await
}

async fn ready(bed: &TestBed) -> Result<Vec<String>> {
    let client = bed.client();
    let asked = tokio::time::timeout(Duration::from_secs(5), ready_nodes(&client));
    asked.await.context("the API server did not respond")?
}
