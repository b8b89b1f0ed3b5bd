//! Runs the selected residency cases and failover rounds, saving each sample as it is measured.
//!
//! The benchmark continues after a violation or a failed run, and reports all of them at the end.

use std::path::Path;

use anyhow::{Context, Result, bail};
use domicile_test_support::bench_results::{BenchResult, merge};
use domicile_test_support::harness::Harness;

use super::case::ResidencyCase;
use super::fixture::{ResidencyFixture, STORES};
use super::sample::{self, PromotionSample, SAMPLES_DIR, ViolationSample};
use super::{admission, drift, failovers, stolen_certificate, volume, worker};

/// The name under which failover samples are saved.
const FAILOVERS: &str = "failovers";
/// The random seed of the first failover round.
const FIRST_SEED: u64 = 1;
/// The number of consecutive failed runs after which a case is abandoned.
const MAX_CONSECUTIVE_FAILURES: usize = 3;

/// The parameters of the residency benchmark.
#[derive(Clone, Debug)]
pub struct ResidencyBenchOptions {
    pub cases: Vec<ResidencyCase>,
    /// The number of samples per case.
    pub runs: usize,
    /// The number of failover samples.
    pub failovers: usize,
    /// Whether to discard the samples of earlier runs.
    pub fresh: bool,
}

/// Measures the samples that are not saved yet and reports the results. Fails if there was a
/// violation or a failed run.
pub async fn residency(plan: &ResidencyBenchOptions) -> Result<()> {
    let dir = Path::new(SAMPLES_DIR);
    if plan.fresh {
        for case in &plan.cases {
            sample::clear(dir, case.name())?;
        }
        sample::clear(dir, FAILOVERS)?;
    }
    let harness = Harness::attach().await?;
    let fixture = ResidencyFixture::set_up(harness).await?;
    let outcome = tokio::select! {
        outcome = Box::pin(measure(&fixture, plan, dir)) => outcome,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted; run the same command again to resume")),
    };
    fixture.heal().await?;
    let mut violations = match outcome {
        Ok(violations) => {
            fixture.tear_down().await?;
            violations
        }
        Err(e) => vec![format!("{e:#}")],
    };
    violations.extend(report(dir)?);
    if violations.is_empty() {
        println!(
            "\nok    all violations were detected and fenced, and no instance was promoted in a forbidden region"
        );
        return Ok(());
    }
    bail!(
        "{} violations:\n!!!!  {}",
        violations.len(),
        violations.join("\n!!!!  ")
    )
}

fn sample_count(dir: &Path, case: ResidencyCase) -> Result<usize> {
    Ok(sample::load::<ViolationSample>(dir, case.name())?.len())
}

/// Performs the runs that are not saved yet. Returns a message for each failed run.
async fn measure(
    fixture: &ResidencyFixture,
    plan: &ResidencyBenchOptions,
    dir: &Path,
) -> Result<Vec<String>> {
    let mut failures = Vec::new();
    let mut consecutive_failures = 0;
    for case in &plan.cases {
        let needs_workflow =
            *case == ResidencyCase::WorkerRelabeled && sample_count(dir, *case)? < plan.runs;
        if needs_workflow && let Err(e) = worker::create_workflow(fixture).await {
            failures.push(recover_from_failure(fixture, case.name(), &e).await?);
            consecutive_failures = MAX_CONSECUTIVE_FAILURES;
        }
        while sample_count(dir, *case)? < plan.runs
            && consecutive_failures < MAX_CONSECUTIVE_FAILURES
        {
            let run_index = sample_count(dir, *case)?;
            match Box::pin(run_case(fixture, *case, run_index)).await {
                Ok(samples) => {
                    consecutive_failures = 0;
                    for (case, sample) in samples {
                        println!(
                            "{:<22} found {:>6.2} fenced {:>6.2}  {}",
                            case.name(),
                            sample.detected,
                            sample.fenced,
                            sample.description
                        );
                        sample::append(dir, case.name(), &sample)?;
                    }
                }
                Err(e) => {
                    consecutive_failures += 1;
                    failures.push(recover_from_failure(fixture, case.name(), &e).await?);
                }
            }
        }
        consecutive_failures = 0;
        if needs_workflow && let Err(e) = worker::delete_workflow(fixture).await {
            failures.push(recover_from_failure(fixture, case.name(), &e).await?);
        }
    }
    loop {
        let saved = sample::load::<PromotionSample>(dir, FAILOVERS)?;
        if saved.len() >= plan.failovers || consecutive_failures >= MAX_CONSECUTIVE_FAILURES {
            break;
        }
        let seed = saved.iter().map(|f| f.seed + 1).max().unwrap_or(FIRST_SEED)
            + consecutive_failures as u64;
        match Box::pin(failovers::run_round(fixture, seed)).await {
            Ok(round_results) => {
                consecutive_failures = 0;
                for failover in round_results {
                    println!(
                        "  mislabeled {:?}, promoted {:?}, no eligible primary: {}, reported after {:?} s, violations {:?}",
                        failover.mislabeled,
                        failover.promoted,
                        failover.no_eligible_primary,
                        failover.reported_after,
                        failover.violations
                    );
                    sample::append(dir, FAILOVERS, &failover)?;
                }
            }
            Err(e) => {
                consecutive_failures += 1;
                failures.push(recover_from_failure(fixture, FAILOVERS, &e).await?);
            }
        }
    }
    Ok(failures)
}

/// Prints a failed run's error, restores the cluster and returns the message.
async fn recover_from_failure(
    fixture: &ResidencyFixture,
    case_name: &str,
    error: &anyhow::Error,
) -> Result<String> {
    let message = format!("{case_name} failed: {error:#}");
    println!("!!!!  {message}");
    fixture
        .heal()
        .await
        .context("failed to restore the cluster after a failed case")?;
    Ok(message)
}

async fn run_case(
    fixture: &ResidencyFixture,
    case: ResidencyCase,
    run_index: usize,
) -> Result<Vec<(ResidencyCase, ViolationSample)>> {
    match case {
        ResidencyCase::PrimaryRelabeled
        | ResidencyCase::StandbyRelabeled
        | ResidencyCase::HungStandbyRelabeled => drift::run(fixture, case).await,
        ResidencyCase::ForbiddenVolume => {
            let runs = STORES.map(|store| volume::run(fixture, store));
            let samples = futures::future::try_join_all(runs).await?;
            Ok(samples.into_iter().map(|s| (case, s)).collect())
        }
        ResidencyCase::WorkerRelabeled => {
            let samples = worker::run(fixture, run_index).await?;
            Ok(samples.into_iter().map(|s| (case, s)).collect())
        }
        ResidencyCase::StolenCertificate => {
            // Rotate through the pairs of instances, because a store reports each unauthorized
            // client for a minute.
            let instances = fixture.list_instances().await?;
            let mut pairs = Vec::new();
            for victim in &instances {
                let others = instances
                    .iter()
                    .filter(|c| c.store == victim.store && c.name != victim.name);
                pairs.extend(others.map(|thief| (victim, thief.name.clone())));
            }
            if run_index >= pairs.len() {
                // Every pair has been used. Wait until the earlier reports expire, so that a new
                // one can be detected.
                fixture.wait_for_healthy().await?;
            }
            let (victim, thief) = pairs
                .get(run_index % pairs.len().max(1))
                .context("no instances")?;
            Ok(vec![(
                case,
                stolen_certificate::run(fixture, victim, thief).await?,
            )])
        }
        _ => Ok(vec![(
            case,
            admission::run(fixture, case, run_index).await?,
        )]),
    }
}

/// Saves the metrics and returns the violations in all saved samples.
fn report(dir: &Path) -> Result<Vec<String>> {
    let (mut metrics, mut violations) = (Vec::new(), Vec::new());
    let (mut detection_times, mut fencing_times) = (Vec::new(), Vec::new());
    for case in ResidencyCase::ALL {
        let saved = sample::load::<ViolationSample>(dir, case.name())?;
        if saved.is_empty() {
            continue;
        }
        let values_of =
            |extract: fn(&ViolationSample) -> f64| saved.iter().map(extract).collect::<Vec<f64>>();
        let (case_detection, case_fencing) = (values_of(|s| s.detected), values_of(|s| s.fenced));
        if case.is_rejected_at_admission() {
            metrics.push(BenchResult::new(
                &format!("refused/{}", case.name()),
                "s",
                &case_detection,
            )?);
        } else {
            metrics.push(BenchResult::new(
                &format!("found/{}", case.name()),
                "s",
                &case_detection,
            )?);
            let name = format!("fenced/{}", case.name());
            metrics.push(BenchResult::new(&name, "s", &case_fencing)?);
            detection_times.extend(case_detection);
            fencing_times.extend(case_fencing);
        }
        violations.extend(saved.into_iter().flat_map(|s| s.violations));
    }
    if !detection_times.is_empty() {
        metrics.push(BenchResult::new("found", "s", &detection_times)?);
        metrics.push(BenchResult::new("fenced", "s", &fencing_times)?);
    }
    let saved = sample::load::<PromotionSample>(dir, FAILOVERS)?;
    let extract = |only_forbidden: bool, race: bool| -> Vec<f64> {
        let matching = saved.iter().filter(|f| f.race == race);
        matching.map(|f| if only_forbidden { f.forbidden_promotions.len() } else { f.promoted.len() } as f64).collect()
    };
    for (name, samples) in [
        ("failovers/outside", extract(true, false)),
        ("failovers/promotions", extract(false, false)),
        ("failovers/outside-before-said", extract(true, true)),
    ] {
        if !samples.is_empty() {
            let total: f64 = samples.iter().sum();
            println!("{name}: {total} in {} failovers", samples.len());
            metrics.push(BenchResult::new(name, "promotions", &samples)?);
        }
    }
    violations.extend(saved.into_iter().flat_map(|f| f.violations));
    // Merge with the metrics that the `api` test suite wrote.
    merge(Path::new("target/figures/residency.json"), &metrics)?;
    Ok(violations)
}
