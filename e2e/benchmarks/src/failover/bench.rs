//! Implements `bench failover`: sets up the namespace, policy, stores and latency, runs the
//! selected cases on one store at a time, and saves each sample as it completes.
//!
//! The benchmark continues after a run that fails or violates an invariant, and reports all of them
//! at the end.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use domicile_test_support::bench_results::publish;
use domicile_test_support::harness::{Harness, POLICY, TestNamespace};
use domicile_testbed::topology::REGIONS;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::cases::{self, FailoverCase, FaultKind, StoreTopology};
use super::client::ClientTiming;
use super::inject;
use super::report;
use super::run::StoreFixture;
use super::sample::{self, FailoverSample};

/// Parent directory of the saved samples, relative to the working directory.
const RESULTS_DIR: &str = "target/figures";
/// The namespace of the benchmark's stores.
pub const NAMESPACE: &str = "bench-failover";
/// Name of the policy that permits a primary in every region.
const ANY_REGION_POLICY: &str = "e2e-anywhere";
/// Size of a size-limited volume: enough for 30 seconds of WAL and the checkpoints.
const VOLUME_SIZE_LIMIT: &str = "512m";
/// The default of `spec.failover.detectionSeconds`.
pub const DEFAULT_DETECTION_SECONDS: u32 = 3;

/// Options of `bench failover`.
#[derive(Clone, Debug)]
pub struct FailoverBenchOptions {
    pub cases: Vec<FailoverCase>,
    /// The one-way latencies between regions to test, in milliseconds.
    pub latencies: Vec<u64>,
    /// Number of runs per case and latency.
    pub runs: usize,
    /// The stores' `spec.failover.detectionSeconds`.
    pub detection_seconds: u32,
    /// The total duration of the runs of the case `needless`, per latency.
    pub quiet_seconds: u64,
    /// Whether to discard the saved samples of the selected cases.
    pub fresh: bool,
    /// Path of the `bench` binary.
    pub binary: PathBuf,
    /// Interval and timeout of the probe connections.
    pub probe: ClientTiming,
    /// Base name of the result file.
    pub output_name: String,
}

/// Returns the name of the result file. A non-default probe interval changes the load, so its
/// results are stored separately.
#[must_use]
pub fn results_name(base_name: &str, probe: ClientTiming) -> String {
    match probe {
        ClientTiming::PROBE => base_name.to_owned(),
        ClientTiming { interval_ms, .. } => format!("{base_name}-probe{interval_ms}ms"),
    }
}

/// Executes the runs that have no saved sample yet and publishes the results. Fails if any run
/// failed or violated an invariant.
pub async fn run_failover_bench(options: &FailoverBenchOptions) -> Result<()> {
    let detection = options.detection_seconds;
    let mut name = results_name(&options.output_name, options.probe);
    if detection != DEFAULT_DETECTION_SECONDS {
        name += &format!("-detection{detection}s");
    }
    let dir = &Path::new(RESULTS_DIR).join(format!("{name}.d"));
    if options.fresh {
        for (case, latency) in selected_combinations(options) {
            sample::discard(dir, &case.to_string(), latency)?;
        }
    }
    let harness = Harness::attach().await?;
    let mut terminated = signal(SignalKind::terminate()).context("failed to listen for SIGTERM")?;
    let outcome = tokio::select! {
        outcome = Box::pin(run_missing(&harness, options, dir)) => outcome,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted; run the same command again to resume")),
        _ = terminated.recv() => Err(anyhow::anyhow!("terminated by SIGTERM; run the same command again to resume")),
    };
    let cleaned = clean_up(&harness, outcome.is_ok()).await;
    let mut problems = outcome?;
    cleaned.context("failed to clean up")?;

    let mut results = Vec::new();
    let mut verdicts = Vec::new();
    for (case, latency) in reported_combinations(options) {
        let saved = sample::load(dir, &case.to_string(), latency)?;
        if saved.is_empty() {
            continue;
        }
        let rows = report::aggregate(case, latency, &saved)?;
        verdicts.extend(report::check_goals(case, latency, detection, &rows));
        results.extend(rows);
        for sample in &saved {
            let FailoverSample { run, .. } = sample;
            let describe = |v: &String| format!("{case}@{latency}ms run {run}: {v}");
            problems.extend(sample.violations.iter().map(describe));
        }
    }
    publish(&name, &results)?;
    println!("\n{}", verdicts.join("\n"));
    if problems.is_empty() {
        println!("\nok    no acknowledged row was lost or duplicated, and no split brain occurred");
        return Ok(());
    }
    bail!(
        "{} violations:\n!!!!  {}",
        problems.len(),
        problems.join("\n!!!!  ")
    )
}

fn selected_combinations(options: &FailoverBenchOptions) -> Vec<(FailoverCase, u64)> {
    let with_latencies = |case: &FailoverCase| {
        let case = *case;
        options
            .latencies
            .iter()
            .map(move |latency| (case, *latency))
    };
    options.cases.iter().flat_map(with_latencies).collect()
}

/// Returns every combination of case and latency that may have saved samples, because the report
/// includes earlier invocations.
fn reported_combinations(options: &FailoverBenchOptions) -> Vec<(FailoverCase, u64)> {
    let mut latencies: BTreeSet<u64> = options.latencies.iter().copied().collect();
    latencies.extend([0, 40]);
    let with_latencies = |case: FailoverCase| latencies.iter().map(move |latency| (case, *latency));
    cases::all_with_variants()
        .into_iter()
        .flat_map(with_latencies)
        .collect()
}

/// Executes the runs that have no saved sample yet. Returns an error message for each failed run.
async fn run_missing(
    harness: &Harness,
    options: &FailoverBenchOptions,
    dir: &Path,
) -> Result<Vec<String>> {
    let mut failures = Vec::new();
    let mut reusable: Option<(StoreTopology, StoreFixture)> = None;
    for (case, latency) in selected_combinations(options) {
        let name = format!("{case}@{latency}ms");
        let saved = sample::load(dir, &case.to_string(), latency)?;
        let done: BTreeSet<usize> = saved.iter().map(|s| s.run).collect();
        let runs = if case.kind == FaultKind::Pauses {
            usize::try_from(options.quiet_seconds.div_ceil(case.duration().as_secs()))?
        } else {
            options.runs
        };
        for number in (1..=runs).filter(|n| !done.contains(n)) {
            let fixture = match reusable.take() {
                Some((topology, fixture)) if topology == case.topology() => fixture,
                other => {
                    if let Some((_, fixture)) = other {
                        fixture.scope.delete_store(&fixture.store).await?;
                    }
                    ensure_fixture_with_detection(
                        harness,
                        &options.binary,
                        options.probe,
                        case.topology(),
                        options.detection_seconds,
                    )
                    .await?
                }
            };
            set_region_latency(harness, latency).await?;
            match Box::pin(fixture.run(case, latency, number)).await {
                Ok(sample) => {
                    println!("{}", report::format_sample(&sample));
                    sample::append(dir, &sample)?;
                    reusable = Some((case.topology(), fixture));
                }
                Err(e) => {
                    println!("!!!!  {name} run {number} failed: {e:#}");
                    failures.push(format!("{name} run {number} failed: {e:#}"));
                    // The next run starts with a new store.
                    clean_up(harness, true).await?;
                }
            }
        }
    }
    Ok(failures)
}

/// Sets the same one-way latency, in milliseconds, between all regions.
pub async fn set_region_latency(harness: &Harness, latency: u64) -> Result<()> {
    let [west, east, central] = REGIONS.map(|r| r.name);
    for (a, b) in [(west, east), (west, central), (east, central)] {
        harness.testbed.set_latency(a, b, latency).await?;
    }
    Ok(())
}

/// Creates a store with the given topology, or reuses one from an earlier benchmark, and waits
/// until it is Ready.
pub async fn ensure_fixture(
    harness: &Harness,
    binary: &Path,
    probe: ClientTiming,
    topology: StoreTopology,
) -> Result<StoreFixture> {
    ensure_fixture_with_detection(harness, binary, probe, topology, DEFAULT_DETECTION_SECONDS).await
}

/// Like [`ensure_fixture`], with the given `spec.failover.detectionSeconds`.
pub async fn ensure_fixture_with_detection(
    harness: &Harness,
    binary: &Path,
    probe: ClientTiming,
    topology: StoreTopology,
    detection_seconds: u32,
) -> Result<StoreFixture> {
    let scope = harness.ensure_namespace(NAMESPACE).await?;
    if topology == StoreTopology::AnyPrimaryRegion {
        let regions = REGIONS.map(|r| r.name);
        let policy = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy",
            "metadata": { "name": ANY_REGION_POLICY },
            "spec": { "basis": "Policy", "citation": "End-to-end tests", "permits": [
                { "data": "Primary", "regions": regions },
                { "data": "Standby", "regions": regions },
            ] },
        });
        scope.apply(&policy).await?;
    }
    let fixture = StoreFixture {
        testbed: harness.testbed.clone(),
        scope: scope.clone(),
        store: topology.store_name().to_owned(),
        binary: binary.to_owned(),
        probe,
    };
    fixture
        .remove_faults(inject::operator_replicas(&harness.testbed).await?)
        .await?;
    let policy = if topology == StoreTopology::AnyPrimaryRegion {
        ANY_REGION_POLICY
    } else {
        POLICY
    };
    let manifest = scope.store_manifest(topology.store_name(), topology.placement(), |s| {
        s["spec"]["residencyPolicyRef"]["name"] = json!(policy);
        s["spec"]["failover"] = json!({ "detectionSeconds": detection_seconds });
        // Request CPU as a production database would, so that the instances are not starved.
        s["spec"]["resources"]["requests"]["cpu"] = json!("500m");
    });
    scope.apply(&manifest).await?;
    scope.wait_for_ready(topology.store_name()).await?;
    if topology == StoreTopology::LimitedVolumes {
        limit_volume_sizes(harness, &scope, topology).await?;
    }
    Ok(fixture)
}

/// Limits the volume size of the instances that can become primary.
async fn limit_volume_sizes(
    harness: &Harness,
    scope: &TestNamespace,
    topology: StoreTopology,
) -> Result<()> {
    inject::unmount_limited_volumes(&harness.testbed).await?;
    let operator_replicas = inject::operator_replicas(&harness.testbed).await?;
    inject::scale_operator(&harness.testbed, 0).await?;
    let mut result = Ok(());
    for number in [1, 2] {
        let pod = format!("{}-{number}", topology.store_name());
        result = inject::limit_volume_size(scope, &harness.testbed, &pod, VOLUME_SIZE_LIMIT).await;
        if result.is_err() {
            break;
        }
    }
    inject::scale_operator(&harness.testbed, operator_replicas).await?;
    result?;
    scope.wait_for_ready(topology.store_name()).await?;
    Ok(())
}

/// Removes all injected faults and, if `delete_stores` is set, the stores.
pub async fn clean_up(harness: &Harness, delete_stores: bool) -> Result<()> {
    harness.testbed.heal_all().await?;
    inject::start_api_server(&harness.testbed).await?;
    inject::scale_operator(
        &harness.testbed,
        inject::operator_replicas(&harness.testbed).await?.max(2),
    )
    .await?;
    if delete_stores {
        harness.ensure_namespace(NAMESPACE).await?.remove().await?;
        inject::unmount_limited_volumes(&harness.testbed).await?;
    }
    Ok(())
}
