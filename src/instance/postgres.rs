//! Low-level control of PostgreSQL: its binaries, processes, files, configuration and roles.
//!
//! These modules provide mechanisms only. `manager` (the reconcile loop) and `agent` (the task that
//! runs elections and failovers) decide when PostgreSQL starts, stops or changes its upstream, the
//! instance that it streams WAL from.
//!
//! # Processes
//! - `binaries`: finds and runs PostgreSQL's programs
//! - `postmaster`: starts, signals and awaits the postmaster
//! - `process_state`: the server's state that `manager` and `agent` share
//! - `process_tree`: finds and kills all processes of a server
//! - `process_kind`: recognizes WAL receivers and other children of the postmaster
//! - `priority`: lowers the CPU priority of the clients' backends
//! - `freeze`: suspends and resumes a server
//! - `watchdog`: kills a primary whose lease has expired
//! - `procfs`: reads `/proc`
//! - `reaper`: reaps orphaned zombie processes
//! - `logs`: forwards PostgreSQL's log without personal data
//!
//! # Files
//! - `volume`: the layout of the data volume
//! - `volume_growth`: decides when to expand that volume
//! - `volume_space`: decides whether that volume is full
//! - `data_directory`: inspects PGDATA
//! - `wal`: reads WAL positions and timeline histories
//! - `jobs`: runs `initdb`, clones the primary and validates parameters
//! - `rewind`: runs `pg_rewind`, and `rewind_wal` completes the WAL that its result needs
//!
//! # Configuration
//! - `settings`: renders `postgresql.conf`
//! - `wal_size`: derives size limits from the volume's size
//! - `hba`: renders `pg_hba.conf` and `pg_ident.conf`
//! - `conninfo`: builds a standby's connection strings
//!
//! # SQL
//! - `session`: opens all local connections
//! - `peer_session`: connects to another instance
//! - `logins`: prepares the unprivileged roles that work on users' tables
//! - `server_status`: polls the recovery and replication state
//! - `usage`: reads resource usage for monitoring
//! - `roles`: creates the replication role, and the application's role and database
//! - `scram`: checks a password against its stored verifier
//! - `stat_statements`: keeps personal data from lingering in `pg_stat_statements`

pub mod binaries;
pub mod conninfo;
pub mod data_directory;
pub mod freeze;
pub mod hba;
pub mod jobs;
pub mod locale;
pub mod logins;
pub mod logs;
pub(crate) mod peer_session;
pub mod postmaster;
pub mod priority;
pub mod process_kind;
pub mod process_state;
pub mod process_tree;
pub mod procfs;
pub mod reaper;
pub mod rewind;
mod rewind_wal;
pub mod roles;
mod scram;
pub mod server_status;
pub mod session;
pub mod settings;
pub mod stat_statements;
pub mod usage;
pub mod volume;
pub mod volume_growth;
pub mod volume_space;
pub mod wal;
pub mod wal_size;
pub mod watchdog;
