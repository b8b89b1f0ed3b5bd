//! Defines the result of one failover run, and saves results as JSON Lines so that an interrupted
//! benchmark can resume.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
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
    pub writer: f64,
    /// The longest commit latency during the fault, in seconds.
    pub longest: f64,
    /// The longest commit latency in an equally long period before the fault, if it was measured.
    pub usual: Option<f64>,
    /// Acknowledged commits of all clients.
    pub commits: usize,
    /// Commits with an unknown outcome.
    pub unknown: usize,
    /// Acknowledged rows that are missing.
    pub lost: usize,
    /// Rows that exist more than once.
    pub duplicates: usize,
    /// Commits that the old primary acknowledged after the new primary's first commit.
    pub dual: usize,
    /// How long the old primary kept serving reads after that commit, in seconds.
    pub stale: f64,
    /// Seconds from the end of the fault until the affected instances had rejoined.
    pub back: Option<f64>,
    /// Seconds from the end of the fault to the next commit by the writer or a probe.
    pub again: Option<f64>,
    /// The number of promotions, derived from the timelines that acknowledged commits.
    pub failovers: usize,
    /// Commits that a client canceled, and that were acknowledged with a warning.
    pub cancelled: usize,
    /// How many of the canceled commits were lost.
    pub cancelled_lost: usize,
    /// A message for each violated invariant.
    pub violations: Vec<String>,
}

fn file(folder: &Path, case: &str, latency: u64) -> PathBuf {
    folder.join(format!("{case}@{latency}ms.jsonl"))
}

/// Loads the saved samples of a case at a latency. Returns an empty list if there is no file.
pub fn kept(folder: &Path, case: &str, latency: u64) -> Result<Vec<Sample>> {
    let path = file(folder, case, latency);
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
pub fn forget(folder: &Path, case: &str, latency: u64) -> Result<()> {
    let path = file(folder, case, latency);
    match std::fs::remove_file(&path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(e).with_context(|| format!("failed to remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Appends a sample to the file for its case and latency.
pub fn keep(folder: &Path, sample: &Sample) -> Result<()> {
    let path = file(folder, &sample.case, sample.latency);
    std::fs::create_dir_all(folder)
        .with_context(|| format!("failed to create {}", folder.display()))?;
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
    fn samples_are_kept_and_half_a_line_is_not_one() {
        let folder = tempfile::tempdir().unwrap();
        assert!(kept(folder.path(), "x", 0).unwrap().is_empty());
        let sample = Sample {
            case: "x".into(),
            run: 1,
            gap: 0.5,
            back: Some(2.0),
            ..Sample::default()
        };
        keep(folder.path(), &sample).unwrap();
        let path = file(folder.path(), "x", 0);
        let half = std::fs::read_to_string(&path).unwrap() + "{\"case\":\"x";
        std::fs::write(&path, half).unwrap();
        assert_eq!(kept(folder.path(), "x", 0).unwrap(), [sample]);
        assert!(kept(folder.path(), "x", 40).unwrap().is_empty());
    }
}
