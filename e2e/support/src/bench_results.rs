//! Summarizes benchmark samples, prints them as a table and writes them to
//! `target/figures/NAME.json`.
//!
//! The file holds an array of `{name, unit, runs, min, p50, p95, max}`. No run is ever discarded: a
//! failed run fails the benchmark.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

/// Summary statistics of one measured quantity.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BenchResult {
    pub name: String,
    pub unit: String,
    /// Number of samples.
    pub runs: usize,
    pub min: f64,
    pub p50: f64,
    /// Equals `max` if there are fewer than 20 samples.
    pub p95: f64,
    pub max: f64,
}

impl BenchResult {
    /// Summarizes `samples`. Fails if there are none.
    pub fn new(name: &str, unit: &str, samples: &[f64]) -> Result<Self> {
        let rank = |percent| percentile(samples, percent).with_context(|| name.to_owned());
        Ok(Self {
            name: name.to_owned(),
            unit: unit.to_owned(),
            runs: samples.len(),
            min: rank(0)?,
            p50: rank(50)?,
            p95: rank(95)?,
            max: rank(100)?,
        })
    }
}

/// Returns the nearest-rank percentile: the minimum for 0, and the maximum if there are too few
/// samples for `percent`. Fails if there are no samples.
pub fn percentile(samples: &[f64], percent: usize) -> Result<f64> {
    ensure!(!samples.is_empty(), "nothing was measured");
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (sorted.len() * percent).div_ceil(100);
    Ok(sorted[rank.clamp(1, sorted.len()) - 1])
}

/// Adds `rows` to the result file at `path`, replacing rows with the same name, and prints the
/// whole file as a table.
pub fn merge(path: &Path, rows: &[BenchResult]) -> Result<()> {
    let mut merged: Vec<BenchResult> = match std::fs::read(path) {
        Ok(text) => serde_json::from_slice(&text)
            .with_context(|| format!("failed to read {}", path.display()))?,
        Err(_) => Vec::new(),
    };
    merged.retain(|f| rows.iter().all(|row| f.name != row.name));
    merged.extend_from_slice(rows);
    print!("{}", format_table(&merged));
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)
            .with_context(|| format!("failed to create {}", dir.display()))?;
    }
    std::fs::write(path, serde_json::to_string_pretty(&merged)? + "\n")
        .with_context(|| format!("failed to write {}", path.display()))
}

#[must_use]
pub fn format_table(results: &[BenchResult]) -> String {
    let mut out = format!(
        "{:<32} {:>6} {:>5} {:>9} {:>9} {:>9} {:>9}\n",
        "", "unit", "runs", "min", "p50", "p95", "max"
    );
    // Durations are mostly below one second, while rates are mostly in the thousands.
    let format_number = |n: f64| match n.abs() {
        100.0.. => format!("{n:.1}"),
        _ => format!("{n:.4}"),
    };
    for f in results {
        let [min, p50, p95, max] = [f.min, f.p50, f.p95, f.max].map(format_number);
        out += &format!(
            "{:<32} {:>6} {:>5} {min:>9} {p50:>9} {p95:>9} {max:>9}\n",
            f.name, f.unit, f.runs
        );
    }
    out
}

/// Reads the results that were published under `name`.
pub fn read(name: &str) -> Result<Vec<BenchResult>> {
    let path = results_path(name);
    let text =
        std::fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("failed to read {}", path.display()))
}

fn results_path(name: &str) -> PathBuf {
    Path::new("target/figures").join(format!("{name}.json"))
}

/// Prints the results and writes them to `target/figures/NAME.json`, relative to the working
/// directory.
pub fn publish(name: &str, results: &[BenchResult]) -> Result<PathBuf> {
    print!("{}", format_table(results));
    let path = results_path(name);
    std::fs::create_dir_all("target/figures").context("failed to create target/figures")?;
    std::fs::write(&path, serde_json::to_string_pretty(results)? + "\n")
        .with_context(|| format!("failed to write {}", path.display()))?;
    println!("written to {}", path.display());
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_nearest_rank() {
        let samples: Vec<f64> = (1..=20).rev().map(f64::from).collect();
        let result = BenchResult::new("x", "s", &samples).unwrap();
        assert_eq!(
            (result.min, result.p50, result.p95, result.max),
            (1.0, 10.0, 19.0, 20.0)
        );
        let single = BenchResult::new("x", "s", &[3.0]).unwrap();
        assert_eq!(
            (single.min, single.p50, single.p95, single.max),
            (3.0, 3.0, 3.0, 3.0)
        );
        assert!(BenchResult::new("x", "s", &[]).is_err());
    }
}
