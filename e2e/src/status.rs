//! Renders the table that `testbed status` prints.
//!
//! The command is read-only, and also works when the test bed is partially started or its API
//! server is down.

use crate::addons::{self, PROVISIONER};
use crate::control::{self, PARTS};
use crate::daemon;
use crate::faults::{Faults, RELAY};
use crate::layout::Layout;
use crate::node;
use crate::topology::{Cluster, Region};
use crate::{cgroups, cluster};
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
    let mut all = daemon::names(&layout.of(Cluster::WHOLE));
    for layout in cluster::clusters(layout) {
        if let Some(region) = layout.cluster().region {
            let names = daemon::names(&layout).into_iter();
            all.extend(names.map(|name| format!("{region}/{name}")));
        }
    }
    all
}

/// Renders the status of the nodes, control planes and injected faults.
pub async fn table(layout: &Layout) -> Result<String> {
    let mut out = String::new();
    if !layout.root().exists() {
        return Ok("down\n".into());
    }
    if !layout.complete().exists() {
        let _ = writeln!(out, "partially started: 'testbed up' has not finished");
    }
    let faults = Faults::read(layout)?;
    let clusters = cluster::clusters(layout);
    let (mut ready, mut pods) = (BTreeMap::new(), Vec::new());
    for layout in &clusters {
        let of = layout.cluster();
        let asked = tokio::time::timeout(Duration::from_secs(5), ask(layout)).await;
        let trouble = match asked {
            Ok(Ok((names, more))) => {
                ready.extend(
                    of.nodes()
                        .map(|n| (n.name, names.iter().any(|r| r == n.name))),
                );
                pods.extend(more);
                continue;
            }
            Ok(Err(e)) => format!(": {e:#}"),
            Err(_) => " within 5 s".to_owned(),
        };
        let _ = writeln!(out, "the API server for {of} did not respond{trouble}");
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
        let dead: Vec<_> = node::daemons(n)
            .into_iter()
            .filter(|d| !daemon::alive(layout, d))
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
    let said = |layout: &Layout, part: &str| {
        let dead = if daemon::alive(layout, part) {
            ""
        } else {
            " (DEAD)"
        };
        format!("{part}{dead}")
    };
    for layout in &clusters {
        let parts = PARTS.into_iter().chain([PROVISIONER]);
        let shown: Vec<_> = parts.map(|p| said(layout, p)).collect();
        let of = layout
            .cluster()
            .region
            .map_or(String::new(), |r| format!(" of {r}"));
        let _ = writeln!(out, "control plane{of}  {}", shown.join(", "));
    }
    if !faults.latencies.is_empty() {
        let _ = writeln!(out, "latency relay  {}", said(layout, RELAY));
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
        let known = pods
            .iter()
            .find(|p| p.metadata.uid.as_deref() == Some(&uid));
        let name = known.map_or_else(
            || uid.clone(),
            |p| format!("{}/{}", p.namespace().unwrap_or_default(), p.name_any()),
        );
        let _ = writeln!(out, "frozen         {name}");
    }
    Ok(out)
}

/// Returns the names of a cluster's ready nodes, and its pods that have not terminated.
async fn ask(layout: &Layout) -> Result<(Vec<String>, Vec<Pod>)> {
    let client = control::client(&layout.kubeconfig()).await?;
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
