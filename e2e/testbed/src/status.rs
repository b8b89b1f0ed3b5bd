//! Renders the table that `testbed status` prints.
//!
//! The command is read-only, and also works when the test bed is partially started or its API
//! server is down.

use crate::addons::{self, PROVISIONER};
use crate::control_plane::{self, COMPONENTS};
use crate::daemon;
use crate::faults::{Faults, RELAY};
use crate::layout::Layout;
use crate::node;
use crate::topology::{Cluster, Region};
use crate::{cgroups, lifecycle};
use anyhow::Result;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

/// Returns the names of the daemons that have a log, in the form that `testbed logs` accepts.
#[must_use]
pub fn components(layout: &Layout) -> Vec<String> {
    let mut components = daemon::list_names(&layout.for_cluster(Cluster::ALL_REGIONS));
    for layout in lifecycle::cluster_layouts(layout) {
        if let Some(region) = layout.cluster().region {
            let names = daemon::list_names(&layout).into_iter();
            components.extend(names.map(|name| format!("{region}/{name}")));
        }
    }
    components
}

/// Renders the status of the nodes, control planes and injected faults.
pub async fn render_table(layout: &Layout) -> Result<String> {
    let mut out = String::new();
    if !layout.root().exists() {
        return Ok("down\n".into());
    }
    if !layout.completion_marker().exists() {
        let _ = writeln!(out, "partially started: 'testbed up' has not finished");
    }
    let faults = Faults::read(layout)?;
    let clusters = lifecycle::cluster_layouts(layout);
    let (mut ready, mut pods) = (BTreeMap::new(), Vec::new());
    for layout in &clusters {
        let cluster_id = layout.cluster();
        let response = tokio::time::timeout(Duration::from_secs(5), query_cluster(layout)).await;
        let reason = match response {
            Ok(Ok((names, cluster_pods))) => {
                ready.extend(
                    cluster_id
                        .nodes()
                        .map(|n| (n.name, names.iter().any(|r| r == n.name))),
                );
                pods.extend(cluster_pods);
                continue;
            }
            Ok(Err(e)) => format!(": {e:#}"),
            Err(_) => " within 5 s".to_owned(),
        };
        let _ = writeln!(
            out,
            "the API server for {cluster_id} did not respond{reason}"
        );
    }

    let _ = writeln!(
        out,
        "{:<6}{:<11}{:<12}{:<15}{:<8}{:<5}DEAD",
        "NODE", "READY", "REGION", "ZONE", "CUT", "PODS"
    );
    for (layout, n) in clusters
        .iter()
        .flat_map(|l| l.cluster().nodes().map(move |n| (l, n)))
    {
        let state = match ready.get(n.name) {
            None => "?",
            Some(true) => "Ready",
            Some(false) => "NotReady",
        };
        let dead: Vec<_> = node::daemon_names(n)
            .into_iter()
            .filter(|d| !daemon::is_running(layout, d))
            .collect();
        let cut = faults
            .nodes
            .get(n.name)
            .map(ToString::to_string)
            .unwrap_or_default();
        let count = pods
            .iter()
            .filter(|p| p.spec.as_ref().and_then(|s| s.node_name.as_deref()) == Some(n.name))
            .count();
        let line = format!(
            "{:<6}{state:<11}{:<12}{:<15}{:<8}{count:<5}{}",
            n.name,
            n.region.name,
            n.zone_label(),
            if cut.is_empty() { "-" } else { &cut },
            dead.join(" ")
        );
        let _ = writeln!(out, "{}", line.trim_end());
    }
    let _ = writeln!(out);
    let describe_daemon = |layout: &Layout, component: &str| {
        let dead = if daemon::is_running(layout, component) {
            ""
        } else {
            " (DEAD)"
        };
        format!("{component}{dead}")
    };
    for layout in &clusters {
        let parts = COMPONENTS.into_iter().chain([PROVISIONER]);
        let descriptions: Vec<_> = parts.map(|p| describe_daemon(layout, p)).collect();
        let cluster_id = layout
            .cluster()
            .region
            .map_or(String::new(), |r| format!(" of {r}"));
        let _ = writeln!(
            out,
            "control plane{cluster_id}  {}",
            descriptions.join(", ")
        );
    }
    if !faults.latencies.is_empty() {
        let _ = writeln!(out, "latency relay  {}", describe_daemon(layout, RELAY));
    }
    if !faults.regions.is_empty() {
        let names: Vec<_> = faults
            .regions
            .iter()
            .filter_map(|r| Region::find(r))
            .map(|r| r.name)
            .collect();
        let _ = writeln!(out, "partitioned    {}", names.join(", "));
    }
    for (pair, ms) in &faults.latencies {
        let _ = writeln!(
            out,
            "latency        {} {ms} ms one way",
            pair.replace(' ', " <-> ")
        );
    }
    for uid in cgroups::frozen_pods()? {
        let pod = pods
            .iter()
            .find(|p| p.metadata.uid.as_deref() == Some(&uid));
        let name = pod.map_or_else(
            || uid.clone(),
            |p| format!("{}/{}", p.namespace().unwrap_or_default(), p.name_any()),
        );
        let _ = writeln!(out, "frozen         {name}");
    }
    Ok(out)
}

/// Returns the names of a cluster's ready nodes, and its pods that have not terminated.
async fn query_cluster(layout: &Layout) -> Result<(Vec<String>, Vec<Pod>)> {
    let client = control_plane::client(&layout.kubeconfig()).await?;
    let ready = addons::ready_nodes(&client).await?;
    let pods: Api<Pod> = Api::all(client);
    let mut pods = pods.list(&ListParams::default()).await?.items;
    pods.retain(|p| {
        !matches!(
            p.status.as_ref().and_then(|s| s.phase.as_deref()),
            Some("Succeeded" | "Failed")
        )
    });
    Ok((ready, pods))
}
