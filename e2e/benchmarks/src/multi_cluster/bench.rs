//! Implements `bench clusters`, which measures a multi-cluster store while a whole cluster is lost,
//! including its API server and operator.

mod privacy;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use domicile_test_support::bench_results::{BenchResult, merge, read};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, TestNamespace};
use domicile_testbed::external_dns::HOSTNAME_ANNOTATION;
use domicile_testbed::layout::Layout;
use domicile_testbed::lifecycle::current_shape;
use domicile_testbed::load_balancers::ingress_address;
use domicile_testbed::testbed::TestBed;
use domicile_testbed::topology::{REGIONS, Region, Shape};
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::ResourceExt as _;
use kube::api::{DynamicObject, ListParams};
use tokio::time::sleep;

use super::commit_rate::{create_single_cluster_store, measure_commit_rates};
use super::{STORE, create_store, create_store_with_witness, instance_region, wait_for_ready};
use crate::failover::bench::set_region_latency;
use crate::failover::cases::select_cases;
use crate::failover::client::{ClientSpec, ClientTiming};
use crate::failover::event::monotonic_nanos;
use crate::failover::history::CommitHistory;
use crate::failover::process::{ClientProcess, named_netns_path};
use crate::failover::table;
use crate::failover::target::ConnectionTarget;

const NAMESPACE: &str = "bench-clusters";
const RESULTS_NAME: &str = "clusters";
/// How long the clients run before the fault, and again after the failover.
const WARMUP: Duration = Duration::from_secs(2);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long each brief partition lasts.
const FLAP_DURATION: Duration = Duration::from_secs(1);
const PAUSE_BETWEEN_FLAPS: Duration = Duration::from_secs(9);

/// A benchmark case for a test bed with three clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MultiClusterCase {
    /// The commit rate.
    CommitRate,
    /// One of three clusters is lost.
    LostCluster,
    /// One of two clusters is lost, with a witness in a bucket.
    LostClusterWithWitness,
    /// No failover may happen without faults, or during one-second partitions.
    SpuriousFailover,
    /// One of three clusters is lost while privacy requests arrive, and a survivor restores backups.
    Requests,
    /// A key that was replicated and destroyed must not be recoverable.
    DestroyedKeys,
}

impl MultiClusterCase {
    const ALL: [Self; 6] = [
        Self::Requests,
        Self::DestroyedKeys,
        Self::CommitRate,
        Self::LostCluster,
        Self::LostClusterWithWitness,
        Self::SpuriousFailover,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::CommitRate => "commit",
            Self::LostCluster => "lost-cluster",
            Self::LostClusterWithWitness => "lost-of-two",
            Self::SpuriousFailover => "needless",
            Self::Requests => "requests",
            Self::DestroyedKeys => "keys",
        }
    }
}

/// Options of `bench clusters`.
#[derive(Clone, Debug)]
pub struct MultiClusterOptions {
    pub cases: Vec<MultiClusterCase>,
    /// Number of cluster losses per case, and number of brief partitions.
    pub runs: usize,
    /// Number of requests that the gateways receive in all runs together.
    pub requests: usize,
    /// Number of point-in-time recoveries.
    pub restores: usize,
    /// One-way latency between regions, in milliseconds.
    pub latency: u64,
    /// How long to observe without faults before the brief partitions start.
    pub quiet_period: Duration,
    /// Path of the `bench` binary.
    pub binary: PathBuf,
}

/// Parses case names separated by commas or spaces. An empty list selects all cases.
pub fn parse_cases(list: &str) -> Result<Vec<MultiClusterCase>> {
    select_cases(&MultiClusterCase::ALL, MultiClusterCase::name, list)
}

/// Runs the selected cases, and fails if a guarantee is violated. On a single-cluster test bed,
/// measures only the baseline commit rate.
pub async fn bench(options: &MultiClusterOptions) -> Result<()> {
    if current_shape(&Layout::system()) == Shape::One {
        return measure_single_cluster(options).await;
    }
    TestBed::attach().await?.heal_all().await?;
    let harness = Harness::attach_in_region(REGIONS[0].name).await?;
    set_region_latency(&harness, options.latency).await?;
    let result = Box::pin(run_cases(options)).await;
    set_region_latency(&harness, 0).await?;
    result
}

/// Each case has its own store, and publishes its rows before the next case starts.
async fn run_cases(options: &MultiClusterOptions) -> Result<()> {
    let mut lost = Vec::new();
    for &case in &options.cases {
        match case {
            MultiClusterCase::CommitRate => {
                let scopes = create_store(NAMESPACE).await?;
                let primary_region = term_and_primary_region(&scopes).await?.1;
                let mut clusters = scopes.iter().zip(REGIONS);
                let primary = clusters.find(|(_, region)| *region == primary_region);
                let rates = measure_commit_rates(primary.context("no primary")?.0).await?;
                publish(&[BenchResult::new("commit/clusters", "1/s", &rates)?])?;
                remove_namespaces(&scopes).await?;
            }
            MultiClusterCase::LostCluster => {
                let scopes = create_store(NAMESPACE).await?;
                measure_cluster_losses(options, case, &scopes, &mut lost).await?;
                remove_namespaces(&scopes).await?;
            }
            MultiClusterCase::LostClusterWithWitness => {
                let (scopes, witness_scope) = create_store_with_witness(NAMESPACE).await?;
                measure_cluster_losses(options, case, &scopes, &mut lost).await?;
                remove_namespaces(&scopes).await?;
                witness_scope.remove().await?;
            }
            MultiClusterCase::SpuriousFailover => {
                let scopes = create_store(NAMESPACE).await?;
                let counts = count_spurious_failovers(options, &scopes).await?;
                publish(&[BenchResult::new("needless", "failovers", &counts)?])?;
                remove_namespaces(&scopes).await?;
            }
            MultiClusterCase::Requests => Box::pin(privacy::measure_requests(options)).await?,
            MultiClusterCase::DestroyedKeys => Box::pin(privacy::measure_keys()).await?,
        }
    }
    Ok(())
}

fn publish(rows: &[BenchResult]) -> Result<()> {
    let file = Path::new("target/figures/clusters.json");
    merge(file, rows)?;
    // The two rates come from separate invocations on different test beds.
    let results = read(RESULTS_NAME)?;
    let rate = |name: &str| {
        results
            .iter()
            .find(|row| row.name == name)
            .map(|row| row.p50)
    };
    match rate("commit/clusters").zip(rate("commit/one")) {
        Some((multi_rate, single_rate)) => merge(
            file,
            &[BenchResult::new(
                "commit/ratio",
                "",
                &[multi_rate / single_rate],
            )?],
        ),
        None => Ok(()),
    }
}

async fn remove_namespaces(scopes: &[TestNamespace]) -> Result<()> {
    for scope in scopes {
        scope.remove().await?;
    }
    Ok(())
}

/// Measures the baseline commit rate of the same store in a single cluster.
async fn measure_single_cluster(options: &MultiClusterOptions) -> Result<()> {
    let harness = Harness::attach().await?;
    set_region_latency(&harness, options.latency).await?;
    let scope = create_single_cluster_store(&harness, NAMESPACE).await?;
    let rates = measure_commit_rates(&scope).await?;
    scope.remove().await?;
    set_region_latency(&harness, 0).await?;
    publish(&[BenchResult::new("commit/one", "1/s", &rates)?])
}

/// `lost` collects, for each cluster loss of all cases, the number of rows that were lost,
/// duplicated or acknowledged by a deposed primary.
async fn measure_cluster_losses(
    options: &MultiClusterOptions,
    case: MultiClusterCase,
    scopes: &[TestNamespace],
    lost: &mut Vec<f64>,
) -> Result<()> {
    let mut gaps = Vec::new();
    for run in 1..=options.runs {
        let run = format!("{}-{run}", case.name());
        let (gap, bad_rows) = lose_primary_cluster(options, scopes, &run).await?;
        println!(
            "{run}: {gap:.2} s of write downtime, {bad_rows} rows lost, duplicated or written to a deposed primary"
        );
        gaps.push(gap);
        lost.push(bad_rows);
    }
    publish(&[
        BenchResult::new(&format!("{}/gap", case.name()), "s", &gaps)?,
        BenchResult::new("lost", "rows", lost)?,
    ])?;
    ensure!(
        lost.iter().all(|n| *n == 0.0),
        "acknowledged rows were lost"
    );
    Ok(())
}

/// Returns the connection settings for clients outside the clusters.
async fn external_target(scopes: &[TestNamespace]) -> Result<ConnectionTarget> {
    let mut addresses: BTreeMap<String, IpAddr> = BTreeMap::new();
    for scope in scopes {
        let services = scope.api::<Service>().list(&ListParams::default()).await?;
        let host_addresses = services.iter().filter_map(|service| {
            let name = service.annotations().get(HOSTNAME_ANNOTATION)?;
            Some((name.clone(), ingress_address(service)?.into()))
        });
        addresses.extend(host_addresses);
    }
    let first = scopes.first().context("no cluster")?;
    let secret = first
        .api::<Secret>()
        .get(&format!("{STORE}-external"))
        .await?;
    let data = secret.data.unwrap_or_default();
    let text = |key: &str| -> Result<String> {
        let bytes = data
            .get(key)
            .with_context(|| format!("the Secret has no {key}"))?;
        Ok(String::from_utf8(bytes.0.clone())?)
    };
    ConnectionTarget::from_uri(&text("uri")?, &text("ca.crt")?, &addresses)
}

/// Returns the current term and the primary's region.
async fn term_and_primary_region(scopes: &[TestNamespace]) -> Result<(i64, Region)> {
    let first = scopes.first().context("no cluster")?;
    let store: DynamicObject = first.stores().get(STORE).await?;
    let status = &store.data["status"];
    let primary = status["primary"].as_str().unwrap_or_default();
    let term = status["term"].as_i64().unwrap_or_default();
    Ok((term, instance_region(primary)?))
}

/// Partitions the primary's cluster. Returns the write downtime in seconds, and the number of rows
/// that were lost, duplicated or acknowledged by a deposed primary.
async fn lose_primary_cluster(
    options: &MultiClusterOptions,
    scopes: &[TestNamespace],
    run: &str,
) -> Result<(f64, f64)> {
    wait_for_ready(scopes).await?;
    let (_, primary_region) = term_and_primary_region(scopes).await?;
    let first = scopes.first().context("no cluster")?;
    let (testbed, target) = (&first.harness().testbed, external_target(scopes).await?);
    table::prepare(&target).await?;
    let client_region = REGIONS.iter().find(|region| **region != primary_region);
    let node = client_region
        .and_then(|region| region.nodes().next())
        .context("no other region")?;
    let spec = ClientSpec {
        target: target.clone(),
        run: run.to_owned(),
        writer: Some(ClientTiming::WRITER),
        probe: Some(ClientTiming::LIGHT_PROBE),
        inside: None,
        cancelling: None,
    };
    let mut client = ClientProcess::start(
        &options.binary,
        Some(&named_netns_path(&node.netns())),
        &spec,
    )
    .await?;
    let more_commits_than = |count: usize| {
        move |events: &[_]| CommitHistory::new(events.to_vec()).acknowledged().len() > count
    };
    client
        .wait_until(
            "waiting for the first commit",
            DEFAULT_TIMEOUT,
            more_commits_than(0),
        )
        .await?;
    sleep(WARMUP).await;

    let start = monotonic_nanos()?;
    testbed.partition_region(primary_region.name).await?;
    let failover_result = client
        .wait_until("waiting for a new primary", FAILOVER_TIMEOUT, |events| {
            CommitHistory::new(events.to_vec())
                .first_commit_by_timeline()
                .len()
                > 1
        })
        .await;
    sleep(WARMUP).await;
    let end = monotonic_nanos()?;
    testbed.heal_region(primary_region.name).await?;
    failover_result?;
    wait_for_ready(scopes).await?;
    let history = CommitHistory::new(client.finish().await?);
    let anomalies = history.find_anomalies(&table::read_row_counts(&target).await?);
    let events =
        anomalies.lost.len() + anomalies.duplicates.len() + history.split_brain_commits(None).len();
    Ok((history.gap(start, end), f64::from(u32::try_from(events)?)))
}

/// Counts the failovers during a period without faults, and then while the primary's cluster is
/// partitioned for one second in every ten.
async fn count_spurious_failovers(
    options: &MultiClusterOptions,
    scopes: &[TestNamespace],
) -> Result<[f64; 2]> {
    let first = scopes.first().context("no cluster")?;
    let testbed = &first.harness().testbed;
    let (initial_term, _) = term_and_primary_region(scopes).await?;
    sleep(options.quiet_period).await;
    wait_for_ready(scopes).await?;
    let (term_after_quiet, _) = term_and_primary_region(scopes).await?;
    let (quiet_failovers, seconds) = (
        term_after_quiet - initial_term,
        options.quiet_period.as_secs(),
    );
    println!("failovers in {seconds} s without faults: {quiet_failovers}");
    for _ in 0..options.runs {
        let (_, primary_region) = term_and_primary_region(scopes).await?;
        testbed.partition_region(primary_region.name).await?;
        sleep(FLAP_DURATION).await;
        testbed.heal_region(primary_region.name).await?;
        sleep(PAUSE_BETWEEN_FLAPS).await;
        wait_for_ready(scopes).await?;
    }
    let flap_failovers = term_and_primary_region(scopes).await?.0 - term_after_quiet;
    println!(
        "failovers during {} brief network partitions: {flap_failovers}",
        options.runs
    );
    Ok([
        i32::try_from(quiet_failovers)?,
        i32::try_from(flap_failovers)?,
    ]
    .map(f64::from))
}
