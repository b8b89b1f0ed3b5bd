//! Streaming replication: a standby's connection to its upstream, and the primary's synchronous
//! standby configuration.

pub mod overlapping_wal;
pub mod receiver;
pub mod relay;
pub mod synchronous_rule;
pub mod unknown_receivers;
