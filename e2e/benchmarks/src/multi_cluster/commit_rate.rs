//! Measures the commit rate of a three-cluster store, and of the same store across the same regions
//! in a single cluster.
//!
//! The two test bed shapes cannot run at once, so they are measured one after the other with the
//! same latencies.

use anyhow::{Context as _, Result};
use domicile_test_support::harness::{Harness, TestNamespace, instances};
use domicile_testbed::topology::REGIONS;
use serde_json::json;

use super::{POLICY_NAME, STORE, apply_policy};
use crate::commit::parse_tps;

const CLIENT_POD: &str = "pgbench";
const RUNS: usize = 5;
/// Commits one row per transaction from 16 clients, for long enough that a single checkpoint does
/// not skew the result.
const PGBENCH_SCRIPT: &str = "pgbench -n -f /tmp/insert.sql -c 16 -j 2 -T 20 \"$URI\"";
const SETUP_SCRIPT: &str = "psql \"$URI\" -XAtqv ON_ERROR_STOP=1 -c 'create table if not exists rate (id bigserial primary key, payload text)' && \
    echo 'insert into rate (payload) values (md5(random()::text));' >/tmp/insert.sql";

/// Creates the equivalent store in a single cluster and waits until it is Ready.
pub async fn create_single_cluster_store(
    harness: &Harness,
    namespace: &str,
) -> Result<TestNamespace> {
    let scope = harness.fresh_namespace(namespace).await?;
    apply_policy(harness).await?;
    let placement = REGIONS.map(|region| (region.name, 1));
    let store = scope.store_manifest(STORE, &placement, |store| {
        store["spec"]["residencyPolicyRef"]["name"] = json!(POLICY_NAME);
    });
    scope.apply(&store).await?;
    scope.wait_for_ready(STORE).await?;
    Ok(scope)
}

/// Runs pgbench in the primary's region and returns the commits per second of each run. `scope`
/// must belong to the primary's cluster.
pub async fn measure_commit_rates(scope: &TestNamespace) -> Result<Vec<f64>> {
    let instances = instances(&scope.stores().get(STORE).await?)?;
    let primary = instances.iter().find(|i| i.role == "Primary");
    let node = &primary.context("no primary is in this cluster")?.node;
    let mut regions = REGIONS.iter();
    let region = regions.find(|region| region.nodes().any(|n| n.name == node));
    let region = region.with_context(|| format!("no region has {node}"))?;
    scope.start_client(CLIENT_POD, region.label, STORE).await?;
    let run = async |script: &str| scope.exec(CLIENT_POD, &["sh", "-ec", script]).await;
    run(SETUP_SCRIPT).await?;
    let mut rates = Vec::new();
    for _ in 0..RUNS {
        let output = run(PGBENCH_SCRIPT).await?;
        let rate = parse_tps(&output);
        rates.push(rate.with_context(|| format!("unexpected pgbench output: {output}"))?);
    }
    println!("commits per second: {rates:.0?}");
    Ok(rates)
}
