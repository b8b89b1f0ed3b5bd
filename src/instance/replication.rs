//! Streaming replication: a standby's connection to its upstream, and the primary's synchronous
//! standby configuration.

pub mod overlapping_wal;
pub mod relay;
pub mod synchronous_standbys;
pub mod unauthorized_clients;
pub mod wal_receiver;
