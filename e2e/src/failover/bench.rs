//! Implements `bench failover`: sets up the namespace, policy, stores and latency, runs the
//! selected cases on one store at a time, and saves each sample as it completes.
//!
//! The benchmark continues after a run that fails or violates an invariant, and reports all of them
//! at the end.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::cases::{self, Case, Shape};
use super::client::Pace;
use super::inject;
use super::report;
use super::run::Ground;
use super::sample::{self, Sample};
use crate::figures::publish;
use crate::harness::{Harness, POLICY, Scope};
use crate::topology::REGIONS;

/// Parent directory of the saved samples, relative to the working directory.
const FOLDER: &str = "target/figures";
/// The namespace of the benchmark's stores.
pub const NAMESPACE: &str = "bench-failover";
/// Name of the policy that permits a primary in every region.
const ANYWHERE: &str = "e2e-anywhere";
/// Size of a size-limited volume: enough for 30 seconds of WAL and the checkpoints.
const BOUND: &str = "512m";

/// Options of `bench failover`.
#[derive(Clone, Debug)]
pub struct Plan {
    pub cases: Vec<Case>,
    /// The one-way latencies between regions to test, in milliseconds.
    pub latencies: Vec<u64>,
    /// Number of runs per case and latency.
    pub runs: usize,
    /// Whether to discard the saved samples of the selected cases.
    pub fresh: bool,
    /// Path of the `bench` binary.
    pub program: PathBuf,
    /// Interval and timeout of the probe connections.
    pub probe: Pace,
    /// Base name of the result file.
    pub into: String,
}

/// Returns the name of the result file. A non-default probe interval changes the load, so its
/// results are stored separately.
#[must_use]
pub fn called(into: &str, probe: Pace) -> String {
    match probe {
        Pace::PROBE => into.to_owned(),
        Pace { every_ms, .. } => format!("{into}-probe{every_ms}ms"),
    }
}

/// Executes the runs that have no saved sample yet and publishes the results. Fails if any run
/// failed or violated an invariant.
pub async fn failover(plan: &Plan) -> Result<()> {
    let name = called(&plan.into, plan.probe);
    let folder = &Path::new(FOLDER).join(format!("{name}.d"));
    if plan.fresh {
        for (case, latency) in pairs(plan) {
            sample::forget(folder, &case.to_string(), latency)?;
        }
    }
    let harness = Harness::attach().await?;
    let mut terminated = signal(SignalKind::terminate()).context("failed to listen for SIGTERM")?;
    let outcome = tokio::select! {
        outcome = Box::pin(measure(&harness, plan, folder)) => outcome,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted; run the same command again to resume")),
        _ = terminated.recv() => Err(anyhow::anyhow!("terminated by SIGTERM; run the same command again to resume")),
    };
    let cleaned = clean(&harness, outcome.is_ok()).await;
    let mut wrong = outcome?;
    cleaned.context("failed to clean up")?;

    let mut figures = Vec::new();
    let mut verdicts = Vec::new();
    for (case, latency) in known(plan) {
        let kept = sample::kept(folder, &case.to_string(), latency)?;
        if kept.is_empty() {
            continue;
        }
        let rows = report::figures(case, latency, &kept)?;
        verdicts.extend(report::verdict(case, latency, &rows));
        figures.extend(rows);
        for sample in &kept {
            let Sample { run, .. } = sample;
            let of = |v: &String| format!("{case}@{latency}ms run {run}: {v}");
            wrong.extend(sample.violations.iter().map(of));
        }
    }
    publish(&name, &figures)?;
    println!("\n{}", verdicts.join("\n"));
    if wrong.is_empty() {
        println!("\nok    no acknowledged row was lost or duplicated, and no split brain occurred");
        return Ok(());
    }
    bail!(
        "{} violations:\n!!!!  {}",
        wrong.len(),
        wrong.join("\n!!!!  ")
    )
}

fn pairs(plan: &Plan) -> Vec<(Case, u64)> {
    let each = |case: &Case| {
        let case = *case;
        plan.latencies.iter().map(move |latency| (case, *latency))
    };
    plan.cases.iter().flat_map(each).collect()
}

/// Returns every combination of case and latency that may have saved samples, because the report
/// includes earlier invocations.
fn known(plan: &Plan) -> Vec<(Case, u64)> {
    let mut latencies: BTreeSet<u64> = plan.latencies.iter().copied().collect();
    latencies.extend([0, 40]);
    let each = |case: Case| latencies.iter().map(move |latency| (case, *latency));
    cases::all().into_iter().flat_map(each).collect()
}

/// Executes the runs that have no saved sample yet. Returns an error message for each failed run.
async fn measure(harness: &Harness, plan: &Plan, folder: &Path) -> Result<Vec<String>> {
    let mut failures = Vec::new();
    let mut there: Option<(Shape, Ground)> = None;
    for (case, latency) in pairs(plan) {
        let name = format!("{case}@{latency}ms");
        let kept = sample::kept(folder, &case.to_string(), latency)?;
        let done: BTreeSet<usize> = kept.iter().map(|s| s.run).collect();
        for number in (1..=plan.runs).filter(|n| !done.contains(n)) {
            let ground = match there.take() {
                Some((shape, ground)) if shape == case.shape() => ground,
                other => {
                    if let Some((_, ground)) = other {
                        ground.scope.delete_store(&ground.store).await?;
                    }
                    ground(harness, &plan.program, plan.probe, case.shape()).await?
                }
            };
            between_regions(harness, latency).await?;
            match Box::pin(ground.run(case, latency, number)).await {
                Ok(sample) => {
                    println!("{}", report::line(&sample));
                    sample::keep(folder, &sample)?;
                    there = Some((case.shape(), ground));
                }
                Err(e) => {
                    println!("!!!!  {name} run {number} failed: {e:#}");
                    failures.push(format!("{name} run {number} failed: {e:#}"));
                    // The next run starts with a new store.
                    clean(harness, true).await?;
                }
            }
        }
    }
    Ok(failures)
}

/// Sets the same one-way latency, in milliseconds, between all regions.
pub async fn between_regions(harness: &Harness, latency: u64) -> Result<()> {
    let [west, east, central] = REGIONS.map(|r| r.name);
    for (a, b) in [(west, east), (west, central), (east, central)] {
        harness.bed.latency(a, b, latency).await?;
    }
    Ok(())
}

/// Creates a store with the given topology, or reuses one from an earlier benchmark, and waits
/// until it is Ready.
pub async fn ground(
    harness: &Harness,
    program: &Path,
    probe: Pace,
    shape: Shape,
) -> Result<Ground> {
    let scope = harness.keep_namespace(NAMESPACE).await?;
    if shape == Shape::Anywhere {
        let regions = REGIONS.map(|r| r.name);
        let policy = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy",
            "metadata": { "name": ANYWHERE },
            "spec": { "basis": "Policy", "citation": "End-to-end tests", "permits": [
                { "data": "Primary", "regions": regions },
                { "data": "Standby", "regions": regions },
            ] },
        });
        scope.apply(&policy).await?;
    }
    let ground = Ground {
        bed: harness.bed.clone(),
        scope: scope.clone(),
        store: shape.store().to_owned(),
        program: program.to_owned(),
        probe,
    };
    ground.mend(inject::operators(&harness.bed).await?).await?;
    let policy = if shape == Shape::Anywhere {
        ANYWHERE
    } else {
        POLICY
    };
    let manifest = scope.manifest(shape.store(), shape.placement(), |s| {
        s["spec"]["residencyPolicyRef"]["name"] = json!(policy);
        s["spec"]["failover"] = json!({ "detectionSeconds": 3 });
        // Request CPU as a production database would, so that the instances are not starved.
        s["spec"]["resources"]["requests"]["cpu"] = json!("500m");
    });
    scope.apply(&manifest).await?;
    scope.wait_ready(shape.store()).await?;
    if shape == Shape::Bounded {
        bound(harness, &scope, shape).await?;
    }
    Ok(ground)
}

/// Limits the volume size of the instances that can become primary.
async fn bound(harness: &Harness, scope: &Scope, shape: Shape) -> Result<()> {
    inject::unbound_volumes(&harness.bed).await?;
    let operators = inject::operators(&harness.bed).await?;
    inject::scale_operator(&harness.bed, 0).await?;
    let mut bounded = Ok(());
    for number in [1, 2] {
        let pod = format!("{}-{number}", shape.store());
        bounded = inject::bound_volume(scope, &harness.bed, &pod, BOUND).await;
        if bounded.is_err() {
            break;
        }
    }
    inject::scale_operator(&harness.bed, operators).await?;
    bounded?;
    scope.wait_ready(shape.store()).await?;
    Ok(())
}

/// Removes all injected faults and, if `delete_stores` is set, the stores.
pub async fn clean(harness: &Harness, all: bool) -> Result<()> {
    harness.bed.heal_all().await?;
    inject::start_api(&harness.bed).await?;
    inject::scale_operator(&harness.bed, inject::operators(&harness.bed).await?.max(2)).await?;
    if all {
        harness.keep_namespace(NAMESPACE).await?.remove().await?;
        inject::unbound_volumes(&harness.bed).await?;
    }
    Ok(())
}
