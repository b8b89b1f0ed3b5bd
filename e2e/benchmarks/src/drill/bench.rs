//! Implements `bench drill`: creates the store for each selected case, runs its drills and saves
//! each sample as it completes.
//!
//! The benchmark continues after a drill that fails or violates an invariant, and reports all of
//! them at the end.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use domicile_test_support::bench_results::publish;
use domicile_test_support::harness::Harness;
use tokio::signal::unix::{SignalKind, signal};

use super::case::DrillCase;
use super::sample::{DrillSample, aggregate, check_goals};
use super::{downtime, killed, spike, unsurvivable};
use crate::failover::bench::{clean_up, ensure_fixture, set_region_latency};
use crate::failover::cases::StoreTopology;
use crate::failover::client::ClientTiming;
use crate::failover::run::StoreFixture;
use crate::residency::sample::{append, clear, load};

/// Directory of the saved samples, relative to the working directory.
const SAMPLES_DIR: &str = "target/figures/drill.d";
/// A case is abandoned after this many failed drills in a row.
const MAX_CONSECUTIVE_FAILURES: usize = 3;

/// Options of `bench drill`.
#[derive(Clone, Debug)]
pub struct DrillBenchOptions {
    pub cases: Vec<DrillCase>,
    /// Number of drills per case. If unset, each case's default applies.
    pub runs: Option<usize>,
    /// Number of erasure requests for synthetic data subjects in the spike case.
    pub requests: usize,
    /// Determines which component is killed and when, and is incremented for each drill. If unset,
    /// it is random.
    pub seed: Option<u32>,
    /// Whether to discard the saved samples of the selected cases.
    pub fresh: bool,
    /// Path of the `bench` binary.
    pub binary: PathBuf,
    /// Probe timing of the failover benchmark that drills are compared with.
    pub probe: ClientTiming,
}

/// Runs the drills that have no saved sample yet and publishes the results. Fails if any drill
/// failed or violated an invariant.
pub async fn run(options: &DrillBenchOptions) -> Result<()> {
    let dir = Path::new(SAMPLES_DIR);
    if options.fresh {
        for case in &options.cases {
            clear(dir, case.name())?;
        }
    }
    let harness = Harness::attach().await?;
    let mut terminated = signal(SignalKind::terminate()).context("failed to listen for SIGTERM")?;
    let outcome = tokio::select! {
        outcome = Box::pin(run_missing_drills(&harness, options, dir)) => outcome,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted; run the same command again to resume")),
        _ = terminated.recv() => Err(anyhow::anyhow!("terminated by SIGTERM; run the same command again to resume")),
    };
    let cleaned = clean_up(&harness, true).await;
    let mut problems = outcome?;
    cleaned.context("failed to clean up")?;

    let mut samples_by_case = Vec::new();
    for case in DrillCase::ALL {
        let samples: Vec<DrillSample> = load(dir, case.name())?;
        let violations = samples.iter().flat_map(|s| {
            let describe = |violation| format!("{}: {violation}", s.description);
            s.violations.iter().map(describe)
        });
        problems.extend(violations);
        samples_by_case.push((case, samples));
    }
    publish("drill", &aggregate(&samples_by_case)?)?;
    println!("\n{}", check_goals(&samples_by_case)?.join("\n"));
    if problems.is_empty() {
        println!(
            "\nok    no data was lost, no resources were left behind, and no fault lasted beyond its scheduled end"
        );
        return Ok(());
    }
    bail!(
        "{} violations:\n!!!!  {}",
        problems.len(),
        problems.join("\n!!!!  ")
    )
}

/// Runs the drills that have no saved sample yet. Returns an error message for each failed drill.
async fn run_missing_drills(
    harness: &Harness,
    options: &DrillBenchOptions,
    dir: &Path,
) -> Result<Vec<String>> {
    let mut failures = Vec::new();
    set_region_latency(harness, 0).await?;
    for case in &options.cases {
        let runs = options.runs.unwrap_or(case.default_runs());
        let (mut reusable, mut consecutive_failures) = (None, 0);
        let mut seeds = options.seed.unwrap_or_else(rand::random)..=u32::MAX;
        while consecutive_failures < MAX_CONSECUTIVE_FAILURES {
            let number = load::<DrillSample>(dir, case.name())?.len() + 1;
            if number > runs {
                break;
            }
            let fixture = match reusable.take() {
                Some(fixture) => fixture,
                None => Box::pin(create_fixture(harness, options, *case)).await?,
            };
            let seed = seeds.next().unwrap_or_default();
            match Box::pin(run_drill(&fixture, options, *case, number, seed)).await {
                Ok(sample) => {
                    consecutive_failures = 0;
                    reusable = Some(fixture);
                    // There is no sample if the drill ended before a component could be killed.
                    if let Some(sample) = sample {
                        println!("{}", sample.summary());
                        append(dir, case.name(), &sample)?;
                    }
                }
                Err(e) => {
                    consecutive_failures += 1;
                    let message = format!("{} {number} failed: {e:#}", case.name());
                    println!("!!!!  {message}");
                    failures.push(message);
                    // The next drill starts with a new store.
                    clean_up(harness, true).await?;
                }
            }
        }
        if reusable.is_some() {
            clean_up(harness, true).await?;
        }
    }
    Ok(failures)
}

/// Creates the store that a case needs and waits until it is ready.
async fn create_fixture(
    harness: &Harness,
    options: &DrillBenchOptions,
    case: DrillCase,
) -> Result<StoreFixture> {
    let topology = match case {
        DrillCase::Spike => return spike::create_fixture(harness, &options.binary).await,
        DrillCase::Frozen | DrillCase::Zone => downtime::topology(case),
        DrillCase::Unsurvivable | DrillCase::Killed => StoreTopology::OnePrimaryRegion,
    };
    ensure_fixture(harness, &options.binary, options.probe, topology).await
}

async fn run_drill(
    fixture: &StoreFixture,
    options: &DrillBenchOptions,
    case: DrillCase,
    number: usize,
    seed: u32,
) -> Result<Option<DrillSample>> {
    match case {
        DrillCase::Frozen | DrillCase::Zone => downtime::run(fixture, case, number).await.map(Some),
        DrillCase::Unsurvivable => unsurvivable::run(fixture, number).await.map(Some),
        DrillCase::Killed => killed::run(fixture, seed).await,
        DrillCase::Spike => spike::run(fixture, options.requests).await.map(Some),
    }
}
