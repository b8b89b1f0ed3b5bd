//! Runs failover drills on the test bed, as an administrator would.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile_benchmarks::drill::failover_drill::FailoverDrill;
use domicile_benchmarks::drill::leftovers::{find, inventory};
use domicile_test_support::harness::{Harness, instances};
use serde_json::{Value, json};

use crate::DEFAULT_PLACEMENT;

/// Includes the 30 seconds that the store must be healthy before a drill starts.
const DRILL_TIMEOUT: Duration = Duration::from_secs(600);

/// Kills the primary. No commit may be lost, and the drill must leave nothing behind in PostgreSQL.
#[tokio::test]
#[ignore = "make soak: takes over a minute, and the demo runs the same drill"]
async fn pod_kill_drill_loses_no_commits_and_cleans_up() -> Result<()> {
    run_passing_drills("e2e-drills", &[("killed", json!({ "type": "PodKilled" }))]).await
}

#[tokio::test]
#[ignore = "make soak: switchover, freeze and zone loss drills take minutes"]
async fn other_drill_faults_lose_no_commits_and_clean_up() -> Result<()> {
    let faults = [
        ("switchover", json!({ "type": "HandOver" })),
        ("frozen", json!({ "type": "Frozen", "seconds": 15 })),
        ("zone-lost", json!({ "type": "ZoneLost", "seconds": 15 })),
    ];
    run_passing_drills("e2e-all-drills", &faults).await
}

async fn run_passing_drills(namespace: &str, faults: &[(&str, Value)]) -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace(namespace).await?;
    scope
        .apply(&scope.store_manifest("consumers", &DEFAULT_PLACEMENT, |_| {}))
        .await?;
    scope.wait_for_ready("consumers").await?;
    for (name, fault) in faults {
        let before = scope.primary("consumers").await?;
        let baseline = inventory(&scope, "consumers").await?;
        // Use a generous limit. Test machines are shared, so the benchmarks measure the actual
        // time.
        let spec = json!({
            "storeRef": { "name": "consumers" }, "fault": fault, "expect": { "writesAgainSeconds": 120 },
        });
        let drill = FailoverDrill::create(&scope, name, &spec).await?;
        let status = drill.wait_for_end(DRILL_TIMEOUT).await?;
        ensure!(status.verdict == "Passed", "{name}: {status:?}");
        let commits = status.measured.context("nothing was measured")?;
        ensure!(commits.lost == 0 && commits.doubled == 0, "{commits:?}");
        ensure!(commits.acknowledged > 200, "{commits:?}");
        assert_eq!(status.broken.as_ref(), Some(&before));
        let after = scope.primary("consumers").await?;
        assert_eq!(commits.primary, after);
        ensure!(after != before, "{before} is still the primary");

        let leftovers = find(&scope, "consumers", &baseline).await?;
        ensure!(leftovers.is_empty(), "left behind: {leftovers:?}");
        let store = scope.stores().get("consumers").await?;
        ensure!(
            instances(&store)?.iter().all(|i| i.ready),
            "an instance is not ready"
        );
    }
    scope.remove_in_background().await
}
