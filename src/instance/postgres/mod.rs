//! Low-level control of PostgreSQL: its binaries, processes, files, configuration and roles.
//!
//! These modules provide mechanisms only. `manager` and `agent` decide when PostgreSQL starts,
//! stops or changes its upstream.

pub mod conninfo;
pub mod data_directory;
pub mod volume_growth;
pub mod freeze;
pub mod hba;
pub mod jobs;
pub mod process_tree;
pub mod wal_size;
pub mod logs;
pub mod postmaster;
pub mod procfs;
pub mod process_kind;
pub mod binaries;
pub mod reaper;
pub mod rewind;
pub mod roles;
mod scram;
pub mod process_state;
pub mod session;
pub mod settings;
pub mod stat_statements;
pub mod usage;
pub mod server_status;
pub mod volume;
pub mod wal;
pub mod watchdog;
