//! Runs consecutive seeds, each on a new store, until enough faults have been injected.

use std::sync::mpsc;
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::plan::{self, Plan};
use crate::runner::Outcome;
use crate::summary::Summary;

const FAULTS_PER_SEED: usize = 25;

pub struct Campaign {
    pub first_seed: u64,
    pub faults: usize,
    pub concurrent_stores: usize,
}

/// Returns the value of an environment variable, or `default` if it is unset.
pub fn setting<T: std::str::FromStr>(name: &str, default: T) -> Result<T> {
    std::env::var(name).map_or(Ok(default), |value| {
        let parsed = value.parse().ok();
        parsed.ok_or_else(|| anyhow::anyhow!("failed to parse {name}={value}"))
    })
}

impl Campaign {
    /// Reads the first seed and the number of faults from the environment.
    pub fn from_env(default_faults: usize, concurrent_stores: usize) -> Result<Self> {
        Ok(Self {
            first_seed: setting("DOMICILE_SEED", rand::random::<u32>().into())?,
            faults: setting("DOMICILE_FAULTS", default_faults)?,
            concurrent_stores,
        })
    }

    /// Calls `run_plan` on a new thread for each seed. A failed seed does not stop the others.
    pub fn run(&self, run_plan: fn(&Plan) -> Result<Outcome>) -> Result<()> {
        let started_at = Instant::now();
        let (sender, finished) = mpsc::channel();
        let (mut total, mut failed_seeds) = (Summary::default(), Vec::new());
        let (mut next_seed, mut running, mut remaining) = (self.first_seed, 0, self.faults);
        while running > 0 || remaining > 0 {
            if running < self.concurrent_stores && remaining > 0 {
                let (seed, planned) = (next_seed, remaining.min(FAULTS_PER_SEED));
                let sender = sender.clone();
                std::thread::spawn(move || {
                    let plan = plan::generate(seed, planned);
                    let outcome = std::panic::catch_unwind(|| run_plan(&plan));
                    let outcome = outcome.unwrap_or_else(|_| anyhow::bail!("the run panicked"));
                    let _ = sender.send((seed, planned, outcome));
                });
                (next_seed, running, remaining) = (seed + 1, running + 1, remaining - planned);
                continue;
            }
            let (seed, planned, outcome) = finished.recv()?;
            running -= 1;
            let summary = outcome.and_then(|outcome| {
                total.add(&outcome.summary);
                outcome.into_result()
            });
            match summary {
                Ok(summary) => {
                    // The runner skips a fault that has no possible victim.
                    remaining += planned - summary.fault_count();
                    println!("seed {seed}: ok, {summary}");
                }
                Err(error) => {
                    println!("seed {seed}: FAILED, {error:#}");
                    failed_seeds.push(seed);
                }
            }
            let (injected, elapsed) = (total.fault_count(), started_at.elapsed());
            println!("{injected} of {} faults after {elapsed:.0?}", self.faults);
        }
        println!("seeds {:?}: {total}", self.first_seed..next_seed);
        ensure!(
            failed_seeds.is_empty(),
            "these seeds failed: {failed_seeds:?}; repeat one with DOMICILE_SEED=N DOMICILE_FAULTS={FAULTS_PER_SEED}"
        );
        Ok(())
    }
}
