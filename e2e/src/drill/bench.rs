//! Implements `bench drill`: creates the store for each selected case, runs its drills and saves
//! each sample as it completes.
//!
//! The benchmark continues after a drill that fails or violates an invariant, and reports all of
//! them at the end.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use tokio::signal::unix::{SignalKind, signal};

use super::case::Case;
use super::sample::{Sample, figures, goals};
use super::{gaps, hopeless, killed, spike};
use crate::failover::bench::{between_regions, clean, ground};
use crate::failover::cases::Shape;
use crate::failover::client::Pace;
use crate::failover::run::Ground;
use crate::figures::publish;
use crate::harness::Harness;
use crate::residency::sample::{forget, keep, kept};

/// Directory of the saved samples, relative to the working directory.
const FOLDER: &str = "target/figures/drill.d";
/// A case is abandoned after this many failed drills in a row.
const PATIENCE: usize = 3;

/// Options of `bench drill`.
#[derive(Clone, Debug)]
pub struct Plan {
    pub cases: Vec<Case>,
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
    pub program: PathBuf,
    /// Probe timing of the failover benchmark that drills are compared with.
    pub probe: Pace,
}

/// Runs the drills that have no saved sample yet and publishes the results. Fails if any drill
/// failed or violated an invariant.
pub async fn drill(plan: &Plan) -> Result<()> {
    let folder = Path::new(FOLDER);
    if plan.fresh {
        for case in &plan.cases {
            forget(folder, case.name())?;
        }
    }
    let harness = Harness::attach().await?;
    let mut terminated = signal(SignalKind::terminate()).context("failed to listen for SIGTERM")?;
    let outcome = tokio::select! {
        outcome = Box::pin(measure(&harness, plan, folder)) => outcome,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted; run the same command again to resume")),
        _ = terminated.recv() => Err(anyhow::anyhow!("terminated by SIGTERM; run the same command again to resume")),
    };
    let cleaned = clean(&harness, true).await;
    let mut wrong = outcome?;
    cleaned.context("failed to clean up")?;

    let mut all = Vec::new();
    for case in Case::ALL {
        let samples: Vec<Sample> = kept(folder, case.name())?;
        let violations = samples.iter().flat_map(|s| {
            let of = |violation| format!("{}: {violation}", s.what);
            s.violations.iter().map(of)
        });
        wrong.extend(violations);
        all.push((case, samples));
    }
    publish("drill", &figures(&all)?)?;
    println!("\n{}", goals(&all)?.join("\n"));
    if wrong.is_empty() {
        println!(
            "\nok    no data was lost, no resources were left behind, and no fault lasted beyond its scheduled end"
        );
        return Ok(());
    }
    bail!(
        "{} violations:\n!!!!  {}",
        wrong.len(),
        wrong.join("\n!!!!  ")
    )
}

/// Runs the drills that have no saved sample yet. Returns an error message for each failed drill.
async fn measure(harness: &Harness, plan: &Plan, folder: &Path) -> Result<Vec<String>> {
    let mut failures = Vec::new();
    between_regions(harness, 0).await?;
    for case in &plan.cases {
        let wanted = plan.runs.unwrap_or(case.runs());
        let (mut there, mut in_a_row) = (None, 0);
        let mut seeds = plan.seed.unwrap_or_else(rand::random)..=u32::MAX;
        while in_a_row < PATIENCE {
            let number = kept::<Sample>(folder, case.name())?.len() + 1;
            if number > wanted {
                break;
            }
            let ground = match there.take() {
                Some(ground) => ground,
                None => Box::pin(make(harness, plan, *case)).await?,
            };
            let seed = seeds.next().unwrap_or_default();
            match Box::pin(once(&ground, plan, *case, number, seed)).await {
                Ok(sample) => {
                    in_a_row = 0;
                    there = Some(ground);
                    // There is no sample if the drill ended before a component could be killed.
                    if let Some(sample) = sample {
                        println!("{}", sample.line());
                        keep(folder, case.name(), &sample)?;
                    }
                }
                Err(e) => {
                    in_a_row += 1;
                    let words = format!("{} {number} failed: {e:#}", case.name());
                    println!("!!!!  {words}");
                    failures.push(words);
                    // The next drill starts with a new store.
                    clean(harness, true).await?;
                }
            }
        }
        if there.is_some() {
            clean(harness, true).await?;
        }
    }
    Ok(failures)
}

/// Creates the store that a case needs and waits until it is ready.
async fn make(harness: &Harness, plan: &Plan, case: Case) -> Result<Ground> {
    let shape = match case {
        Case::Spike => return spike::ground(harness, &plan.program).await,
        Case::Frozen | Case::Zone => gaps::shape(case),
        Case::Hopeless | Case::Killed => Shape::Home,
    };
    ground(harness, &plan.program, plan.probe, shape).await
}

async fn once(
    ground: &Ground,
    plan: &Plan,
    case: Case,
    number: usize,
    seed: u32,
) -> Result<Option<Sample>> {
    match case {
        Case::Frozen | Case::Zone => gaps::run(ground, case, number).await.map(Some),
        Case::Hopeless => hopeless::run(ground, number).await.map(Some),
        Case::Killed => killed::run(ground, seed).await,
        Case::Spike => spike::run(ground, plan.requests).await.map(Some),
    }
}
