//! Benchmarks worker autoscaling. Simulates thousands of days, and compares Domicile with KEDA and
//! with an oracle that knows each day in advance.
//!
//! - [`trace`] generates the workloads.
//! - [`simulation`] simulates one day with any autoscaler.
//! - [`domicile`], [`keda`] and [`oracle`] are the autoscalers.
//! - [`compare`] scores the results.
//! - [`live`] measures on the test bed instead of simulating.

use std::path::Path;

use anyhow::Result;
use domicile_test_support::bench_results::merge;

pub mod compare;
pub mod domicile;
pub mod keda;
pub mod live;
pub mod oracle;
pub mod simulation;
pub mod trace;

#[cfg(test)]
mod tests;

/// The file to which the results are written.
pub const RESULTS_PATH: &str = "target/figures/scaling.json";

/// Simulates the given number of days and saves the results. Needs no test bed.
pub fn simulate(days: u32) -> Result<()> {
    println!("{days} simulated days");
    let days = compare::simulate_days(days)?;
    merge(Path::new(RESULTS_PATH), &compare::summarize(&days)?)
}

/// Measures the autoscaler's reaction time `runs` times on the running test bed, and then a bulk
/// submission of `burst` requests. Saves the results.
pub async fn measure(runs: usize, burst: usize) -> Result<()> {
    merge(Path::new(RESULTS_PATH), &live::measure(runs, burst).await?)
}
