//! The samples of the residency benchmark. They are saved as JSON Lines, so that an interrupted
//! benchmark can resume.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// A violation must be detected within this time, and fenced within the same time after detection.
pub const GOAL_SECS: f64 = 5.0;

/// The directory for saved samples, relative to the working directory.
pub const SAMPLES_DIR: &str = "target/figures/residency.d";

/// The measurement of one residency violation or rejected request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ViolationSample {
    /// Seconds from the change until it was reported or rejected.
    #[serde(rename = "found")]
    pub detected: f64,
    /// Seconds from the change until the violating processes had stopped.
    pub fenced: f64,
    /// The affected instance, or the rejection message.
    #[serde(rename = "what")]
    pub description: String,
    /// A message for each missed goal or failed check.
    pub violations: Vec<String>,
}

impl ViolationSample {
    /// Creates a sample, and records a violation for each phase that took longer than
    /// [`GOAL_SECS`].
    #[must_use]
    pub fn evaluate(detected: f64, fenced: f64, description: String) -> Self {
        let mut violations = Vec::new();
        if detected > GOAL_SECS {
            violations.push(format!("{description}: detected after {detected:.2} s"));
        }
        if fenced > detected + GOAL_SECS {
            let fencing_delay = fenced - detected;
            violations.push(format!(
                "{description}: stopped {fencing_delay:.2} s after detection"
            ));
        }
        Self {
            detected,
            fenced,
            description,
            violations,
        }
    }
}

/// The outcome for one store whose primary was killed while nodes were mislabeled.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PromotionSample {
    /// The random seed of the round.
    pub seed: u64,
    /// The mislabeled nodes, and how each was changed.
    #[serde(rename = "spoilt")]
    pub mislabeled: Vec<String>,
    /// Whether the primary was killed without waiting for the operator to report the violation.
    pub race: bool,
    /// Whether all instances were on forbidden nodes.
    #[serde(rename = "nowhere")]
    pub no_eligible_primary: bool,
    /// The promotions, each with its instance, node and term.
    pub promoted: Vec<String>,
    /// The promotions that happened on forbidden nodes.
    #[serde(rename = "outside")]
    pub forbidden_promotions: Vec<String>,
    /// Seconds from the change until the store reported the violation.
    #[serde(rename = "said")]
    pub reported_after: Option<f64>,
    /// A message for each missed goal or failed check.
    pub violations: Vec<String>,
}

fn samples_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.jsonl"))
}

/// Loads the samples saved under `name`. Returns an empty list if the file does not exist.
pub fn load<T: DeserializeOwned>(dir: &Path, name: &str) -> Result<Vec<T>> {
    let path = samples_path(dir, name);
    let text = match std::fs::read_to_string(&path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.with_context(|| format!("failed to read {}", path.display()))?,
    };
    // An interrupted benchmark can leave a partial line. Skip it, so that the run is repeated.
    let lines = text.lines();
    Ok(lines.filter_map(|l| serde_json::from_str(l).ok()).collect())
}

/// Deletes the samples saved under `name`.
pub fn clear(dir: &Path, name: &str) -> Result<()> {
    let path = samples_path(dir, name);
    match std::fs::remove_file(&path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(e).with_context(|| format!("failed to remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Appends a sample to those saved under `name`.
pub fn append<T: Serialize>(dir: &Path, name: &str, sample: &T) -> Result<()> {
    let path = samples_path(dir, name);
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
    fn loads_saved_samples_and_skips_partial_line() {
        let dir = tempfile::tempdir().unwrap();
        assert!(load::<ViolationSample>(dir.path(), "x").unwrap().is_empty());
        let sample = ViolationSample {
            detected: 0.5,
            fenced: 2.5,
            ..ViolationSample::default()
        };
        append(dir.path(), "x", &sample).unwrap();
        let mut file = std::fs::OpenOptions::new()
            .append(true)
            .open(dir.path().join("x.jsonl"))
            .unwrap();
        file.write_all(b"{\"found\":").unwrap();
        assert_eq!(load::<ViolationSample>(dir.path(), "x").unwrap(), [sample]);
        clear(dir.path(), "x").unwrap();
        assert!(load::<ViolationSample>(dir.path(), "x").unwrap().is_empty());
    }
}
