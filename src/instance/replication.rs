//! Manages streaming replication between the instances of a PostgreSQL cluster.
//!
//! - `wal_receiver`: connects a standby to the instance that it streams from, and detaches it
//! - `relay`: a local proxy that lets streaming from a distant instance resume quickly
//! - `synchronous_standbys`: sets `synchronous_standby_names`
//! - `unauthorized_clients`: detects replication clients that are not instances of this cluster
//! - `overlapping_wal`: removes a short WAL segment that would hide a longer one at startup

pub mod overlapping_wal;
pub mod relay;
pub mod synchronous_standbys;
pub mod unauthorized_clients;
pub mod wal_receiver;
