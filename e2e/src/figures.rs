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
pub struct Figure {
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

impl Figure {
    /// Summarizes `samples`. Fails if there are none.
    pub fn new(name: &str, unit: &str, samples: &[f64]) -> Result<Self> {
        let at = |hundredths| hundredth(samples, hundredths).with_context(|| name.to_owned());
        Ok(Self {
            name: name.to_owned(),
            unit: unit.to_owned(),
            runs: samples.len(),
            min: at(0)?,
            p50: at(50)?,
            p95: at(95)?,
            max: at(100)?,
        })
    }
}

/// Returns the nearest-rank percentile: the minimum for 0, and the maximum if there are too few
/// samples for `percent`. Fails if there are no samples.
pub fn hundredth(samples: &[f64], hundredths: usize) -> Result<f64> {
    ensure!(!samples.is_empty(), "nothing was measured");
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    let place = (sorted.len() * hundredths).div_ceil(100);
    Ok(sorted[place.clamp(1, sorted.len()) - 1])
}

/// Adds `rows` to the result file at `path`, replacing rows with the same name, and prints the
/// whole file as a table.
pub fn merge(path: &Path, rows: &[Figure]) -> Result<()> {
    let mut all: Vec<Figure> = match std::fs::read(path) {
        Ok(text) => serde_json::from_slice(&text)
            .with_context(|| format!("failed to read {}", path.display()))?,
        Err(_) => Vec::new(),
    };
    all.retain(|f| rows.iter().all(|row| f.name != row.name));
    all.extend_from_slice(rows);
    print!("{}", table(&all));
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)
            .with_context(|| format!("failed to create {}", folder.display()))?;
    }
    std::fs::write(path, serde_json::to_string_pretty(&all)? + "\n")
        .with_context(|| format!("failed to write {}", path.display()))
}

#[must_use]
pub fn table(figures: &[Figure]) -> String {
    let mut out = format!(
        "{:<32} {:>6} {:>5} {:>9} {:>9} {:>9} {:>9}\n",
        "", "unit", "runs", "min", "p50", "p95", "max"
    );
    // Durations are mostly below one second, while rates are mostly in the thousands.
    let number = |n: f64| match n.abs() {
        n if n >= 100.0 => format!("{n:.1}"),
        n => format!("{n:.4}"),
    };
    for f in figures {
        let [min, p50, p95, max] = [f.min, f.p50, f.p95, f.max].map(number);
        out += &format!(
            "{:<32} {:>6} {:>5} {min:>9} {p50:>9} {p95:>9} {max:>9}\n",
            f.name, f.unit, f.runs
        );
    }
    out
}

/// Reads the results that were published under `name`.
pub fn read(name: &str) -> Result<Vec<Figure>> {
    let path = path(name);
    let text =
        std::fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("failed to read {}", path.display()))
}

fn path(name: &str) -> PathBuf {
    Path::new("target/figures").join(format!("{name}.json"))
}

/// Prints the results and writes them to `target/figures/NAME.json`, relative to the working
/// directory.
pub fn publish(name: &str, figures: &[Figure]) -> Result<PathBuf> {
    print!("{}", table(figures));
    let path = path(name);
    std::fs::create_dir_all("target/figures").context("failed to create target/figures")?;
    std::fs::write(&path, serde_json::to_string_pretty(figures)? + "\n")
        .with_context(|| format!("failed to write {}", path.display()))?;
    println!("written to {}", path.display());
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_samples() {
        let samples: Vec<f64> = (1..=20).rev().map(f64::from).collect();
        let figure = Figure::new("x", "s", &samples).unwrap();
        assert_eq!(
            (figure.min, figure.p50, figure.p95, figure.max),
            (1.0, 10.0, 19.0, 20.0)
        );
        let one = Figure::new("x", "s", &[3.0]).unwrap();
        assert_eq!((one.min, one.p50, one.p95, one.max), (3.0, 3.0, 3.0, 3.0));
        assert!(Figure::new("x", "s", &[]).is_err());
    }
}
