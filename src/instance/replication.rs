//! Streaming replication: a standby's connection to its upstream, the primary's synchronous standby
//! configuration, and the detection of unauthorized replication clients.

pub mod overlapping_wal;
pub mod relay;
pub mod synchronous_standbys;
pub mod unauthorized_clients;
pub mod wal_receiver;
