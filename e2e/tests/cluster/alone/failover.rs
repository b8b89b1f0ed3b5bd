//! Runs each of the most common faults once and checks the failover invariants.
//!
//! No acknowledged commit is lost or duplicated, there are never two primaries, terms only
//! increase, another instance takes over, and the old primary rejoins. Failover time is measured by
//! `make bench-failover` instead, because test machines are shared.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::failover::bench::{between_regions, clean, ground};
use e2e::failover::cases::{Case, Shape};
use e2e::failover::client::Pace;
use e2e::failover::report::line;
use e2e::harness::{Harness, PATIENCE, Scope};
use e2e::run::until;
use kube::api::DynamicObject;

/// The longest acceptable gap between commits, even on a busy machine.
const FAR_TOO_LONG: f64 = 30.0;

/// The fault's name, the run number that selects its variant, and the inter-region latency in
/// milliseconds.
type Run = (&'static str, usize, u64);

#[tokio::test]
async fn nothing_acknowledged_is_lost_and_there_are_never_two_primaries() -> Result<()> {
    hold(&[("graceful", 1, 0), ("node-cut", 1, 0), ("pod-kill", 2, 0)]).await
}

#[tokio::test]
#[ignore = "make soak: four more faults, which the instance tests also cover"]
async fn whatever_else_happens_to_a_primary_nothing_acknowledged_is_lost() -> Result<()> {
    hold(&[
        ("postmaster-kill", 1, 0),
        ("pod-freeze", 1, 0),
        ("api-down", 1, 0),
        // With high latency, replication between regions takes a different path.
        ("pod-kill", 1, 40),
    ])
    .await
}

async fn hold(runs: &[Run]) -> Result<()> {
    let harness = Harness::attach().await?;
    let program = Path::new(env!("CARGO_BIN_EXE_bench"));
    let ground = Box::pin(ground(&harness, program, Pace::PROBE, Shape::Home)).await?;
    let mut wrong = Vec::new();
    for &(name, number, latency) in runs {
        between_regions(&harness, latency).await?;
        let sample = Box::pin(ground.run(Case::parse(name)?, latency, number)).await?;
        println!("{}", line(&sample));
        let mut said = sample.violations.clone();
        if sample.back.is_none() {
            said.push("the old primary did not rejoin".to_owned());
        }
        if sample.gap > FAR_TOO_LONG {
            said.push(format!("no commit for {:.1} s", sample.gap));
        }
        if sample.commits < 100 {
            said.push(format!("only {} commits: too few for a meaningful test", sample.commits));
        }
        let at = format!("{name} at {latency} ms");
        wrong.extend(said.into_iter().map(|w| format!("{at}: {w}")));
    }
    between_regions(&harness, 0).await?;
    if let Err(e) = told(&ground.scope, &ground.store).await {
        wrong.push(format!("{e:#}"));
    }
    Box::pin(clean(&harness, false)).await?;
    ground.scope.leave().await?;
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

/// Checks that the store's status and the new primary's metrics report the milestones of the last
/// failover.
async fn told(scope: &Scope, store: &str) -> Result<()> {
    let routed = |s: &DynamicObject| s.data["status"]["lastFailover"]["routedAt"].is_string();
    let store = scope.wait(store, PATIENCE, routed).await?;
    let primary = store.data["status"]["lastFailover"]["primary"].as_str();
    let primary = primary.context("lastFailover has no primary")?;
    let namespace = &scope.namespace;
    let path = format!("/api/v1/namespaces/{namespace}/pods/{primary}:8008/proxy/metrics");
    // The primary derives these metrics from the status that it wrote, so they lag behind it.
    until(
        "the failover metrics",
        Duration::from_secs(30),
        Duration::from_millis(200),
        || async {
            let text = scope
                .harness()
                .bed
                .kubectl(&["get", "--raw", &path])
                .await?;
            for milestone in ["fenced", "elected", "promoted", "routed"] {
                let line = format!(
                    "domicile_instance_failover_duration_seconds{{milestone=\"{milestone}\"}}"
                );
                ensure!(text.contains(&line), "no {line} in\n{text}");
            }
            Ok(())
        },
    )
    .await
}
