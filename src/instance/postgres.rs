//! Low-level control of PostgreSQL: its binaries, processes, files, configuration and roles.
//!
//! These modules provide mechanisms only. `manager` (the reconcile loop) and `agent` (the task that
//! runs elections and failovers) decide when PostgreSQL starts, stops or changes its upstream.

pub mod binaries;
pub mod conninfo;
pub mod data_directory;
pub mod freeze;
pub mod hba;
pub mod jobs;
pub mod logs;
pub mod postmaster;
pub mod process_kind;
pub mod process_state;
pub mod process_tree;
pub mod procfs;
pub mod reaper;
pub mod rewind;
pub mod roles;
mod scram;
pub mod server_status;
pub mod session;
pub mod settings;
pub mod stat_statements;
pub mod usage;
pub mod volume;
pub mod volume_growth;
pub mod wal;
pub mod wal_size;
pub mod watchdog;
