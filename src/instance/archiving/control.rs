//! Defines the two JSON files through which the instance manager communicates with the archiver,
//! the process that uploads WAL and base backups. `orders.json` holds the manager's instructions,
//! and `state.json` the archiver's status.
//!
//! Both are in the in-memory run directory and are replaced atomically, so neither process ever
//! waits for the other.

use std::io;
use std::path::{Path, PathBuf};

use domicile_coordination::backup::InstanceSettings;
use domicile_failover::EraHistory;
use domicile_shared::files;
use domicile_shared::progress::Progress;
use serde::{Deserialize, Serialize};

/// The manager's instructions to the archiver (`orders.json`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiverDirective {
    /// Whether this instance is the primary.
    #[serde(rename = "leads")]
    pub is_primary: bool,
    /// The current election term, which increases with every election of a primary, as in Raft.
    pub term: u64,
    /// The term that wrote each part of the local WAL. Timeline IDs alone are ambiguous.
    #[serde(default)]
    pub eras: EraHistory,
    /// The application's database.
    pub database: String,
    /// The other databases from which workflows erase.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub additional_databases: Vec<String>,
    /// The role that owns the application's database.
    #[serde(default)]
    pub owner: Option<String>,
    /// The ID of the base backup that this instance must take.
    pub backup: Option<String>,
    /// The settings of a multi-cluster store, which take precedence over the backup Secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared: Option<InstanceSettings>,
}

/// The archiver's status (`state.json`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiverStatus {
    /// The LSN up to which WAL is archived (primary only).
    pub archived: Option<u64>,
    /// Bytes of durable WAL that are not archived yet (primary only).
    pub behind: u64,
    /// Bytes of WAL that have been uploaded.
    pub sent: u64,
    /// Why archiving is failing.
    #[serde(rename = "trouble")]
    pub error: Option<String>,
    /// The status of the requested base backup.
    pub base: Option<BaseBackupStatus>,
    /// The progress of the running base backup.
    pub progress: Option<Progress>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BaseBackupStatus {
    Running {
        id: String,
    },
    /// The backup is complete in the bucket.
    Done {
        id: String,
    },
    /// The last attempt failed, and the archiver will retry.
    Failed {
        id: String,
        #[serde(rename = "why")]
        error: String,
    },
}

fn file_path(run_dir: &Path, name: &str) -> PathBuf {
    run_dir.join("archiving").join(name)
}

fn write_json<T: Serialize>(run_dir: &Path, name: &str, value: &T) -> io::Result<()> {
    let path = file_path(run_dir, name);
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    files::replace(&path, &serde_json::to_vec(value)?, 0o600)
}

fn read_json<T: for<'de> Deserialize<'de>>(run_dir: &Path, name: &str) -> Option<T> {
    let bytes = files::read_bounded(&file_path(run_dir, name), 64 << 10).ok()??;
    serde_json::from_slice(&bytes).ok()
}

pub fn write_directive(run_dir: &Path, directive: &ArchiverDirective) -> io::Result<()> {
    write_json(run_dir, "orders.json", directive)
}

/// Returns the manager's directive, or `None` if there is no valid one yet.
#[must_use]
pub fn read_directive(run_dir: &Path) -> Option<ArchiverDirective> {
    read_json(run_dir, "orders.json")
}

pub fn write_status(run_dir: &Path, status: &ArchiverStatus) -> io::Result<()> {
    write_json(run_dir, "state.json", status)
}

/// Returns the archiver's status, or `None` if there is no valid one yet.
#[must_use]
pub fn read_status(run_dir: &Path) -> Option<ArchiverStatus> {
    read_json(run_dir, "state.json")
}
