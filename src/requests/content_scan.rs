//! The state and the results of content scans, as the ledger stores them. They name tables and columns,
//! and never contain a value.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// What a scan has read so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScanProgress {
    /// The scan covers the rows that were last written before this time. A later write can put a row behind its position.
    pub started_at: Option<Timestamp>,
    pub tables: usize,
    pub tables_done: usize,
    pub rows: u64,
    pub bytes: u64,
    /// Why the scan is partial.
    pub limitations: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FindingKind {
    /// Identifiers of data subjects who were erased.
    ErasedSubjects,
    /// Identifiers of current data subjects that their erasure would not reach.
    UncoveredIdentifiers,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScanFinding {
    pub kind: FindingKind,
    pub table: String,
    pub column: String,
    pub rows: u64,
    /// The first few deletion requests of the data subjects in these rows.
    pub requests: Vec<Uuid>,
    /// Changes with the set of rows, which ends a dismissal.
    pub fingerprint: i64,
    /// The user who has stated that the rows are not an erased data subject's.
    #[serde(default)]
    pub dismissed_by: Option<String>,
}

/// A finding with the primary keys of its first rows, which can be personal data.
#[derive(Clone, Serialize, Deserialize)]
pub struct LocatedFinding {
    pub finding: ScanFinding,
    pub row_keys: Vec<String>,
}

/// Everything that another worker needs to resume a scan. It is stored encrypted.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ScanCheckpoint {
    pub progress: ScanProgress,
    /// The schema and the name of the table that is being read, and the position in it.
    pub table: (String, String),
    pub cursor: Vec<String>,
    pub findings: Vec<LocatedFinding>,
    /// The tables that were not read completely. They keep their earlier findings.
    pub unread: Vec<String>,
}

/// The latest completed deletion request with an identifier.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Erasure {
    pub request: Uuid,
    pub at: Timestamp,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ScanState {
    #[default]
    Idle,
    /// The scan waits for a worker.
    Pending,
    Running,
    /// The scan has stopped with an error, and is resumed every minute.
    Failed,
}

/// The scans of one target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScanStatus {
    pub target: String,
    pub state: ScanState,
    pub error: Option<String>,
    /// The scan that has started and not finished.
    pub current: Option<ScanProgress>,
    /// The last finished scan, which has produced the `findings`.
    pub last: Option<ScanProgress>,
    pub finished_at: Option<Timestamp>,
    pub findings: Vec<ScanFinding>,
}

impl ScanStatus {
    /// Returns the status of each of `targets`, including those that have never been scanned.
    #[must_use]
    pub fn of_targets(stored: &[Self], targets: Vec<String>) -> Vec<Self> {
        let find = |target: String| {
            stored
                .iter()
                .find(|status| status.target == target)
                .cloned()
                .unwrap_or(Self {
                    target,
                    ..Self::default()
                })
        };
        targets.into_iter().map(find).collect()
    }

    /// Returns the findings about erased data subjects that staff have yet to resolve.
    pub fn open_tasks(&self) -> impl Iterator<Item = &ScanFinding> {
        self.findings
            .iter()
            .filter(|f| f.kind == FindingKind::ErasedSubjects && f.dismissed_by.is_none())
    }

    /// Returns why the findings may not be all that there are.
    #[must_use]
    pub fn shortfall(&self) -> Option<String> {
        match (&self.error, &self.last) {
            (Some(error), _) => Some(format!("the scan has failed: {error}")),
            (None, None) => Some("no scan has finished yet".to_owned()),
            (None, Some(last)) if last.limitations.is_empty() => None,
            (None, Some(last)) => Some(format!(
                "the last scan was partial: {}",
                last.limitations.join("; ")
            )),
        }
    }
}
