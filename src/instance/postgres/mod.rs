//! Low-level control of PostgreSQL: its binaries, processes, files, configuration and roles.
//!
//! These modules provide mechanisms only. `manager` and `agent` decide when PostgreSQL starts,
//! stops or changes its upstream.

pub mod conninfo;
pub mod data_directory;
pub mod growth;
pub mod halt;
pub mod hba;
pub mod jobs;
pub mod kill;
pub mod log_size;
pub mod logs;
pub mod postmaster;
pub mod proc;
pub mod processes;
pub mod programs;
pub mod reaper;
pub mod rewind;
pub mod roles;
mod scram;
pub mod server;
pub mod session;
pub mod settings;
pub mod statements;
pub mod usage;
pub mod vitals;
pub mod volume;
pub mod wal;
pub mod watchdog;
