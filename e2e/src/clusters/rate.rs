//! Measures the commit rate of a three-cluster store, and of the same store across the same regions
//! in a single cluster.
//!
//! The two test bed shapes cannot run at once, so they are measured one after the other with the
//! same latencies.

use anyhow::{Context as _, Result};
use serde_json::json;

use super::{EVERYWHERE, STORE, policy};
use crate::commit::transactions_per_second;
use crate::harness::{Harness, Scope, instances};
use crate::topology::REGIONS;

const CLIENT: &str = "pgbench";
const RUNS: usize = 5;
/// Commits one row per transaction from 16 clients, for long enough that a single checkpoint does
/// not skew the result.
const MEASURE: &str = "pgbench -n -f /tmp/insert.sql -c 16 -j 2 -T 20 \"$URI\"";
const PREPARE: &str = "psql \"$URI\" -XAtqv ON_ERROR_STOP=1 -c 'create table if not exists rate (id bigserial primary key, payload text)' && \
    echo 'insert into rate (payload) values (md5(random()::text));' >/tmp/insert.sql";

/// Creates the equivalent store in a single cluster and waits until it is Ready.
pub async fn found_in_one(harness: &Harness, namespace: &str) -> Result<Scope> {
    let scope = harness.namespace(namespace).await?;
    scope.apply(&policy()).await?;
    let placement = REGIONS.map(|region| (region.name, 1));
    let store = scope.manifest(STORE, &placement, |store| {
        store["spec"]["residencyPolicyRef"]["name"] = json!(EVERYWHERE);
    });
    scope.apply(&store).await?;
    scope.wait_ready(STORE).await?;
    Ok(scope)
}

/// Runs pgbench in the primary's region and returns the commits per second of each run. `scope`
/// must belong to the primary's cluster.
pub async fn commits(scope: &Scope) -> Result<Vec<f64>> {
    let instances = instances(&scope.stores().get(STORE).await?)?;
    let primary = instances.iter().find(|i| i.role == "Primary");
    let node = &primary.context("no primary is in this cluster")?.node;
    let mut regions = REGIONS.iter();
    let region = regions.find(|region| region.nodes().any(|n| n.name == node));
    let region = region.with_context(|| format!("no region has {node}"))?;
    scope.client(CLIENT, region.label, STORE).await?;
    let run = async |script: &str| scope.exec(CLIENT, &["sh", "-ec", script]).await;
    run(PREPARE).await?;
    let mut rates = Vec::new();
    for _ in 0..RUNS {
        let said = run(MEASURE).await?;
        let rate = transactions_per_second(&said);
        rates.push(rate.with_context(|| format!("unexpected pgbench output: {said}"))?);
    }
    println!("commits per second: {rates:.0?}");
    Ok(rates)
}
