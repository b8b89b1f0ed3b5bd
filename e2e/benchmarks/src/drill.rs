//! Benchmarks failover drills: checks that a drill's measurements agree with the other benchmarks,
//! and that it cleans up even if it is disrupted.
//!
//! [`failover_drill`] creates drills and reads their status. [`leftovers`] finds resources that a
//! drill left behind, and [`freeze_monitor`] detects instances that stay frozen for too long.
//! [`runner`] combines these for a single drill. The cases are in [`downtime`], [`killed`],
//! [`unsurvivable`] and [`spike`]. [`sample`] defines the saved results, and [`mod@bench`] runs all
//! cases.
//!
//! The benchmark uses only what a user or the host's administrator can observe. It does not rely on
//! a drill's own report of its cleanup.

pub mod bench;
pub mod case;
pub mod downtime;
pub mod failover_drill;
pub mod freeze_monitor;
pub mod killed;
pub mod leftovers;
pub mod runner;
pub mod sample;
pub mod spike;
pub mod unsurvivable;
