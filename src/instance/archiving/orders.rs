//! The two files through which the instance manager and the archiver communicate.
//!
//! Both are in the in-memory run directory and are replaced atomically, so neither process ever
//! waits for the other.

use std::io;
use std::path::{Path, PathBuf};

use domicile_failover::History;
use domicile_shared::files;
use serde::{Deserialize, Serialize};

/// The manager's instructions to the archiver (`orders.json`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orders {
    /// Whether this instance is the primary.
    pub leads: bool,
    /// The store's term.
    pub term: u64,
    /// The term that wrote each part of the local WAL. Timeline IDs alone are ambiguous.
    #[serde(default)]
    pub eras: History,
    /// The application's database.
    pub database: String,
    /// The role that owns the application's database.
    #[serde(default)]
    pub owner: Option<String>,
    /// The ID of the base backup that this instance must take.
    pub backup: Option<String>,
}

/// The archiver's status (`state.json`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchivingState {
    /// The LSN up to which WAL is archived (primary only).
    pub archived: Option<u64>,
    /// Bytes of durable WAL that are not archived yet (primary only).
    pub behind: u64,
    /// Bytes of WAL that have been uploaded.
    pub sent: u64,
    /// Why archiving is failing.
    pub trouble: Option<String>,
    /// The status of the requested base backup.
    pub base: Option<BaseState>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BaseState {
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
        why: String,
    },
}

fn path(run: &Path, name: &str) -> PathBuf {
    run.join("archiving").join(name)
}

fn write<T: Serialize>(run: &Path, name: &str, what: &T) -> io::Result<()> {
    let path = path(run, name);
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    files::replace(&path, &serde_json::to_vec(what)?, 0o600)
}

fn read<T: for<'de> Deserialize<'de>>(run: &Path, name: &str) -> Option<T> {
    let bytes = files::read_bounded(&path(run, name), 64 << 10).ok()??;
    serde_json::from_slice(&bytes).ok()
}

pub fn write_orders(run: &Path, orders: &Orders) -> io::Result<()> {
    write(run, "orders.json", orders)
}

/// Returns the manager's directive, or `None` if there is no valid one yet.
#[must_use]
pub fn read_orders(run: &Path) -> Option<Orders> {
    read(run, "orders.json")
}

pub fn write_state(run: &Path, state: &ArchivingState) -> io::Result<()> {
    write(run, "state.json", state)
}

/// Returns the archiver's status, or `None` if there is no valid one yet.
#[must_use]
pub fn read_state(run: &Path) -> Option<ArchivingState> {
    read(run, "state.json")
}
