//! Benchmarks how fast residency violations are detected and fenced on the test bed
//! (`bench residency`).
//!
//! Each case measures two times from the moment the change is sent to the API server, which is the
//! earliest it can be visible:
//!
//! - Detection: until the request is rejected, or the store's `Resident` condition reports the
//!   violation. Rejections are reported as separate metrics.
//! - Fencing: until no PostgreSQL process of the instance is running. This is read from the host's
//!   process list, never from Domicile's own status.
//!
//! A change to a node or policy affects three stores at once, and each violating instance is a
//! separate sample. The extra load makes the times err on the high side.

pub mod admission;
pub mod bench;
pub mod case;
pub mod drift;
pub mod failovers;
pub mod fixture;
pub mod history;
pub mod sample;
pub mod stolen_certificate;
pub mod volume;
pub mod worker;
