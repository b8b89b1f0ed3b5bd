//! Runs each of the most common faults once and checks the failover invariants.
//!
//! No acknowledged commit is lost or duplicated, there are never two primaries, terms only
//! increase, another instance takes over, and the old primary rejoins. Failover time is measured by
//! `make bench-failover` instead, because test machines are shared.

use anyhow::{Context, Result, ensure};
use domicile_benchmarks::failover::bench::{
    DEFAULT_DETECTION_SECONDS, clean_up, ensure_fixture_with_detection, set_region_latency,
};
use domicile_benchmarks::failover::cases::{FailoverCase, StoreTopology};
use domicile_benchmarks::failover::client::ClientTiming;
use domicile_benchmarks::failover::report::format_sample;
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, TestNamespace};
use domicile_testbed::run::{wait_until, workspace_binary};
use kube::api::DynamicObject;

use crate::POLL_INTERVAL;

/// The longest acceptable gap between commits, even on a busy machine.
const MAX_COMMIT_GAP_SECONDS: f64 = 30.0;

/// The fault's name, the run number that selects its variant, and the inter-region latency in
/// milliseconds.
type FaultRun = (&'static str, usize, u64);

#[tokio::test]
async fn common_faults_cause_no_data_loss_or_split_brain() -> Result<()> {
    run_faults(
        DEFAULT_DETECTION_SECONDS,
        &[("graceful", 1, 0), ("node-cut", 1, 0), ("pod-kill", 2, 0)],
    )
    .await
}

#[tokio::test]
#[ignore = "make soak: four more faults, which the instance tests also cover"]
async fn other_primary_faults_cause_no_data_loss() -> Result<()> {
    run_faults(
        DEFAULT_DETECTION_SECONDS,
        &[
            ("postmaster-kill", 1, 0),
            ("pod-freeze", 1, 0),
            ("api-down", 1, 0),
            // With high latency, replication between regions takes a different path.
            ("pod-kill", 1, 40),
        ],
    )
    .await
}

#[tokio::test]
#[ignore = "make soak: a minute of pauses under load"]
async fn shortest_detection_tolerates_pauses_and_replaces_lost_primary() -> Result<()> {
    run_faults(1, &[("needless", 1, 0), ("node-cut", 1, 0)]).await
}

async fn run_faults(detection_seconds: u32, runs: &[FaultRun]) -> Result<()> {
    let harness = Harness::attach().await?;
    let bench_binary = workspace_binary("bench")?;
    let fixture = Box::pin(ensure_fixture_with_detection(
        &harness,
        &bench_binary,
        ClientTiming::LIGHT_PROBE,
        StoreTopology::OnePrimaryRegion,
        detection_seconds,
    ))
    .await?;
    let mut failures = Vec::new();
    for &(name, number, latency) in runs {
        set_region_latency(&harness, latency).await?;
        let sample = Box::pin(fixture.run(FailoverCase::parse(name)?, latency, number)).await?;
        println!("{}", format_sample(&sample));
        let mut problems = sample.violations.clone();
        if sample.recovery_time.is_none() {
            problems.push("the old primary did not rejoin".to_owned());
        }
        if sample.gap > MAX_COMMIT_GAP_SECONDS {
            problems.push(format!("no commit for {:.1} s", sample.gap));
        }
        if sample.commits < 100 {
            problems.push(format!(
                "only {} commits: too few for a meaningful test",
                sample.commits
            ));
        }
        let run_label = format!("{name} at {latency} ms");
        failures.extend(problems.into_iter().map(|w| format!("{run_label}: {w}")));
    }
    set_region_latency(&harness, 0).await?;
    if let Err(e) = ensure_failover_reported(&fixture.scope, &fixture.store).await {
        failures.push(format!("{e:#}"));
    }
    Box::pin(clean_up(&harness, false)).await?;
    fixture.scope.remove_in_background().await?;
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Checks that the store's status and the new primary's metrics report the milestones of the last
/// failover.
async fn ensure_failover_reported(scope: &TestNamespace, store: &str) -> Result<()> {
    let routed = |s: &DynamicObject| s.data["status"]["lastFailover"]["routedAt"].is_string();
    let store = scope.wait_for_store(store, DEFAULT_TIMEOUT, routed).await?;
    let primary = store.data["status"]["lastFailover"]["primary"].as_str();
    let primary = primary.context("lastFailover has no primary")?;
    let namespace = &scope.namespace;
    let path = format!("/api/v1/namespaces/{namespace}/pods/{primary}:8008/proxy/metrics");
    // The primary derives these metrics from the status that it wrote, so they lag behind it.
    wait_until(
        "the failover metrics",
        DEFAULT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            let text = scope
                .harness()
                .testbed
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
