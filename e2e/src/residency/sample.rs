//! The samples of the residency benchmark. They are saved as JSON Lines, so that an interrupted
//! benchmark can resume.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// A violation must be detected within this time, and fenced within the same time after detection.
pub const GOAL: f64 = 5.0;

/// The directory for saved samples, relative to the working directory.
pub const FOLDER: &str = "target/figures/residency.d";

/// The measurement of one residency violation or rejected request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// Seconds from the change until it was reported or rejected.
    pub found: f64,
    /// Seconds from the change until the violating processes had stopped.
    pub fenced: f64,
    /// The affected instance, or the rejection message.
    pub what: String,
    /// A message for each missed goal or failed check.
    pub violations: Vec<String>,
}

impl Sample {
    /// Creates a sample, and records a violation for each phase that took longer than
    /// [`GOAL_SECS`].
    #[must_use]
    pub fn judged(found: f64, fenced: f64, what: String) -> Self {
        let mut violations = Vec::new();
        if found > GOAL {
            violations.push(format!("{what}: detected after {found:.2} s"));
        }
        if fenced > found + GOAL {
            let late = fenced - found;
            violations.push(format!("{what}: stopped {late:.2} s after detection"));
        }
        Self {
            found,
            fenced,
            what,
            violations,
        }
    }
}

/// The outcome for one store whose primary was killed while nodes were mislabeled.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Failover {
    /// The random seed of the round.
    pub seed: u64,
    /// The mislabeled nodes, and how each was changed.
    pub spoilt: Vec<String>,
    /// Whether the primary was killed without waiting for the operator to report the violation.
    pub race: bool,
    /// Whether all instances were on forbidden nodes.
    pub nowhere: bool,
    /// The promotions, each with its instance, node and term.
    pub promoted: Vec<String>,
    /// The promotions that happened on forbidden nodes.
    pub outside: Vec<String>,
    /// Seconds from the change until the store reported the violation.
    pub said: Option<f64>,
    /// A message for each missed goal or failed check.
    pub violations: Vec<String>,
}

fn file(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{name}.jsonl"))
}

/// Loads the samples saved under `name`. Returns an empty list if the file does not exist.
pub fn kept<T: DeserializeOwned>(folder: &Path, name: &str) -> Result<Vec<T>> {
    let path = file(folder, name);
    let text = match std::fs::read_to_string(&path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.with_context(|| format!("failed to read {}", path.display()))?,
    };
    // An interrupted benchmark can leave a partial line. Skip it, so that the run is repeated.
    let lines = text.lines();
    Ok(lines.filter_map(|l| serde_json::from_str(l).ok()).collect())
}

/// Deletes the samples saved under `name`.
pub fn forget(folder: &Path, name: &str) -> Result<()> {
    let path = file(folder, name);
    match std::fs::remove_file(&path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(e).with_context(|| format!("failed to remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Appends a sample to those saved under `name`.
pub fn keep<T: Serialize>(folder: &Path, name: &str, sample: &T) -> Result<()> {
    let path = file(folder, name);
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
        assert!(kept::<Sample>(folder.path(), "x").unwrap().is_empty());
        let sample = Sample {
            found: 0.5,
            fenced: 2.5,
            ..Sample::default()
        };
        keep(folder.path(), "x", &sample).unwrap();
        let mut file = std::fs::OpenOptions::new()
            .append(true)
            .open(folder.path().join("x.jsonl"))
            .unwrap();
        file.write_all(b"{\"found\":").unwrap();
        assert_eq!(kept::<Sample>(folder.path(), "x").unwrap(), [sample]);
        forget(folder.path(), "x").unwrap();
        assert!(kept::<Sample>(folder.path(), "x").unwrap().is_empty());
    }
}
