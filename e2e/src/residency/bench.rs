//! Runs the selected residency cases and failover rounds, saving each sample as it is measured.
//!
//! The benchmark continues after a violation or a failed run, and reports all of them at the end.

use std::path::Path;

use anyhow::{Context, Result, bail};

use super::case::Case;
use super::ground::{Ground, STORES};
use super::sample::{self, FOLDER, Failover, Sample};
use super::{drift, failovers, refused, stranger, volume, worker};
use crate::figures::{Figure, merge};
use crate::harness::Harness;

/// The name under which failover samples are saved.
const FAILOVERS: &str = "failovers";
/// The random seed of the first failover round.
const SEED: u64 = 1;
/// The number of consecutive failed runs after which a case is abandoned.
const PATIENCE: usize = 3;

/// The parameters of the residency benchmark.
#[derive(Clone, Debug)]
pub struct Plan {
    pub cases: Vec<Case>,
    /// The number of samples per case.
    pub runs: usize,
    /// The number of failover samples.
    pub failovers: usize,
    /// Whether to discard the samples of earlier runs.
    pub fresh: bool,
}

/// Measures the samples that are not saved yet and reports the results. Fails if there was a
/// violation or a failed run.
pub async fn residency(plan: &Plan) -> Result<()> {
    let folder = Path::new(FOLDER);
    if plan.fresh {
        for case in &plan.cases {
            sample::forget(folder, case.name())?;
        }
        sample::forget(folder, FAILOVERS)?;
    }
    let harness = Harness::attach().await?;
    let ground = Ground::make(harness).await?;
    let outcome = tokio::select! {
        outcome = Box::pin(measure(&ground, plan, folder)) => outcome,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted; run the same command again to resume")),
    };
    ground.heal().await?;
    let mut wrong = match outcome {
        Ok(wrong) => {
            ground.leave().await?;
            wrong
        }
        Err(e) => vec![format!("{e:#}")],
    };
    wrong.extend(report(folder)?);
    if wrong.is_empty() {
        println!(
            "\nok    all violations were detected and fenced, and no instance was promoted in a forbidden region"
        );
        return Ok(());
    }
    bail!(
        "{} violations:\n!!!!  {}",
        wrong.len(),
        wrong.join("\n!!!!  ")
    )
}

fn count(folder: &Path, case: Case) -> Result<usize> {
    Ok(sample::kept::<Sample>(folder, case.name())?.len())
}

/// Performs the runs that are not saved yet. Returns a message for each failed run.
async fn measure(ground: &Ground, plan: &Plan, folder: &Path) -> Result<Vec<String>> {
    let mut failures = Vec::new();
    let mut in_a_row = 0;
    for case in &plan.cases {
        let workflow = *case == Case::WorkerRelabelled && count(folder, *case)? < plan.runs;
        if workflow && let Err(e) = worker::begin(ground).await {
            failures.push(failed(ground, case.name(), &e).await?);
            in_a_row = PATIENCE;
        }
        while count(folder, *case)? < plan.runs && in_a_row < PATIENCE {
            let number = count(folder, *case)?;
            match Box::pin(once(ground, *case, number)).await {
                Ok(samples) => {
                    in_a_row = 0;
                    for (case, sample) in samples {
                        println!(
                            "{:<22} found {:>6.2} fenced {:>6.2}  {}",
                            case.name(),
                            sample.found,
                            sample.fenced,
                            sample.what
                        );
                        sample::keep(folder, case.name(), &sample)?;
                    }
                }
                Err(e) => {
                    in_a_row += 1;
                    failures.push(failed(ground, case.name(), &e).await?);
                }
            }
        }
        in_a_row = 0;
        if workflow && let Err(e) = worker::end(ground).await {
            failures.push(failed(ground, case.name(), &e).await?);
        }
    }
    loop {
        let kept = sample::kept::<Failover>(folder, FAILOVERS)?;
        if kept.len() >= plan.failovers || in_a_row >= PATIENCE {
            break;
        }
        let seed = kept.iter().map(|f| f.seed + 1).max().unwrap_or(SEED) + in_a_row as u64;
        match Box::pin(failovers::round(ground, seed)).await {
            Ok(all) => {
                in_a_row = 0;
                for one in all {
                    println!(
                        "  mislabeled {:?}, promoted {:?}, no eligible primary: {}, reported after {:?} s, violations {:?}",
                        one.spoilt, one.promoted, one.nowhere, one.said, one.violations
                    );
                    sample::keep(folder, FAILOVERS, &one)?;
                }
            }
            Err(e) => {
                in_a_row += 1;
                failures.push(failed(ground, FAILOVERS, &e).await?);
            }
        }
    }
    Ok(failures)
}

/// Prints a failed run's error, restores the cluster and returns the message.
async fn failed(ground: &Ground, what: &str, error: &anyhow::Error) -> Result<String> {
    let words = format!("{what} failed: {error:#}");
    println!("!!!!  {words}");
    ground
        .heal()
        .await
        .context("failed to restore the cluster after a failed case")?;
    Ok(words)
}

async fn once(ground: &Ground, case: Case, number: usize) -> Result<Vec<(Case, Sample)>> {
    match case {
        Case::PrimaryRelabelled | Case::StandbyRelabelled | Case::HungRelabelled => {
            drift::run(ground, case).await
        }
        Case::VolumeElsewhere => {
            let each = STORES.map(|store| volume::run(ground, store));
            let all = futures::future::try_join_all(each).await?;
            Ok(all.into_iter().map(|s| (case, s)).collect())
        }
        Case::WorkerRelabelled => {
            let all = worker::run(ground, number).await?;
            Ok(all.into_iter().map(|s| (case, s)).collect())
        }
        Case::StolenCertificate => {
            // Rotate through the pairs of instances, because a store reports each unauthorized
            // client for a minute.
            let copies = ground.copies().await?;
            let mut pairs = Vec::new();
            for victim in &copies {
                let others = copies
                    .iter()
                    .filter(|c| c.store == victim.store && c.name != victim.name);
                pairs.extend(others.map(|thief| (victim, thief.name.clone())));
            }
            if number >= pairs.len() {
                // Every pair has been used. Wait until the earlier reports expire, so that a new
                // one can be detected.
                ground.whole().await?;
            }
            let (victim, thief) = pairs
                .get(number % pairs.len().max(1))
                .context("no instances")?;
            Ok(vec![(case, stranger::run(ground, victim, thief).await?)])
        }
        _ => Ok(vec![(case, refused::run(ground, case, number).await?)]),
    }
}

/// Saves the metrics and returns the violations in all saved samples.
fn report(folder: &Path) -> Result<Vec<String>> {
    let (mut rows, mut wrong) = (Vec::new(), Vec::new());
    let (mut found, mut fenced) = (Vec::new(), Vec::new());
    for case in Case::ALL {
        let kept = sample::kept::<Sample>(folder, case.name())?;
        if kept.is_empty() {
            continue;
        }
        let of = |number: fn(&Sample) -> f64| kept.iter().map(number).collect::<Vec<f64>>();
        let (one, other) = (of(|s| s.found), of(|s| s.fenced));
        if case.refused() {
            rows.push(Figure::new(&format!("refused/{}", case.name()), "s", &one)?);
        } else {
            rows.push(Figure::new(&format!("found/{}", case.name()), "s", &one)?);
            let name = format!("fenced/{}", case.name());
            rows.push(Figure::new(&name, "s", &other)?);
            found.extend(one);
            fenced.extend(other);
        }
        wrong.extend(kept.into_iter().flat_map(|s| s.violations));
    }
    if !found.is_empty() {
        rows.push(Figure::new("found", "s", &found)?);
        rows.push(Figure::new("fenced", "s", &fenced)?);
    }
    let kept = sample::kept::<Failover>(folder, FAILOVERS)?;
    let number = |outside: bool, race: bool| -> Vec<f64> {
        let all = kept.iter().filter(|f| f.race == race);
        all.map(|f| if outside { f.outside.len() } else { f.promoted.len() } as f64).collect()
    };
    for (name, samples) in [
        ("failovers/outside", number(true, false)),
        ("failovers/promotions", number(false, false)),
        ("failovers/outside-before-said", number(true, true)),
    ] {
        if !samples.is_empty() {
            let total: f64 = samples.iter().sum();
            println!("{name}: {total} in {} failovers", samples.len());
            rows.push(Figure::new(name, "promotions", &samples)?);
        }
    }
    wrong.extend(kept.into_iter().flat_map(|f| f.violations));
    // Merge with the metrics that the `api` test suite wrote.
    merge(Path::new("target/figures/residency.json"), &rows)?;
    Ok(wrong)
}
