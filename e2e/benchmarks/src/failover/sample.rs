//! Defines the result of one failover run, and saves results as JSON Lines so that an interrupted
//! benchmark can resume.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailoverSample {
    pub case: String,
    /// One-way latency between regions, in milliseconds.
    pub latency: u64,
    /// The run number, starting at 1.
    pub run: usize,
    /// The variant of the fault, if the case has several.
    pub variant: String,
    /// The longest time without an acknowledged commit by the writer or a probe, in seconds.
    pub gap: f64,
    /// The longest time without an acknowledged commit by the writer alone, in seconds.
    #[serde(rename = "writer")]
    pub writer_gap: f64,
    /// The longest time without a commit by psql, in seconds, if it was measured.
    #[serde(rename = "libpq")]
    pub libpq_gap: Option<f64>,
    /// The longest commit latency during the fault, in seconds.
    #[serde(rename = "longest")]
    pub longest_commit: f64,
    /// The longest commit latency in an equally long period before the fault, if it was measured.
    #[serde(rename = "usual")]
    pub baseline_longest_commit: Option<f64>,
    /// Acknowledged commits of all clients.
    pub commits: usize,
    /// Commits with an unknown outcome.
    pub unknown: usize,
    /// Acknowledged rows that are missing.
    pub lost: usize,
    /// Rows that exist more than once.
    pub duplicates: usize,
    /// Commits that the old primary acknowledged after the new primary's first commit.
    #[serde(rename = "dual")]
    pub split_brain_commits: usize,
    /// How long the old primary kept serving reads after that commit, in seconds.
    #[serde(rename = "stale")]
    pub stale_read_window: f64,
    /// Seconds from the end of the fault until the affected instances had rejoined.
    #[serde(rename = "back")]
    pub recovery_time: Option<f64>,
    /// Seconds from the end of the fault to the next commit by the writer or a probe.
    #[serde(rename = "again")]
    pub time_to_next_commit: Option<f64>,
    /// The number of promotions, derived from the timelines that acknowledged commits.
    pub failovers: usize,
    /// Commits that a client canceled, and that were acknowledged with a warning.
    pub cancelled: usize,
    /// How many of the canceled commits were lost.
    pub cancelled_lost: usize,
    /// A message for each violated invariant.
    pub violations: Vec<String>,
}

fn samples_path(dir: &Path, case: &str, latency: u64) -> PathBuf {
    dir.join(format!("{case}@{latency}ms.jsonl"))
}

/// Loads the saved samples of a case at a latency. Returns an empty list if there is no file.
pub fn load(dir: &Path, case: &str, latency: u64) -> Result<Vec<FailoverSample>> {
    let path = samples_path(dir, case, latency);
    let text = match std::fs::read_to_string(&path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.with_context(|| format!("failed to read {}", path.display()))?,
    };
    // An interrupted benchmark can leave a partial line. It is skipped, so that run is repeated.
    Ok(text
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect())
}

/// Deletes the saved samples of a case at a latency.
pub fn discard(dir: &Path, case: &str, latency: u64) -> Result<()> {
    let path = samples_path(dir, case, latency);
    match std::fs::remove_file(&path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(e).with_context(|| format!("failed to remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Appends a sample to the file for its case and latency.
pub fn append(dir: &Path, sample: &FailoverSample) -> Result<()> {
    let path = samples_path(dir, &sample.case, sample.latency);
    std::fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let mut file = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(&path)
        .with_context(|| format!("failed to open {}", path.display()))?;
    file.write_all((serde_json::to_string(sample)? + "\n").as_bytes())
        .with_context(|| format!("failed to write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_samples_and_skips_partial_line() {
        let dir = tempfile::tempdir().unwrap();
        assert!(load(dir.path(), "x", 0).unwrap().is_empty());
        let sample = FailoverSample {
            case: "x".into(),
            run: 1,
            gap: 0.5,
            recovery_time: Some(2.0),
            ..FailoverSample::default()
        };
        append(dir.path(), &sample).unwrap();
        let path = samples_path(dir.path(), "x", 0);
        let truncated = std::fs::read_to_string(&path).unwrap() + "{\"case\":\"x";
        std::fs::write(&path, truncated).unwrap();
        assert_eq!(load(dir.path(), "x", 0).unwrap(), [sample]);
        assert!(load(dir.path(), "x", 40).unwrap().is_empty());
    }
}
