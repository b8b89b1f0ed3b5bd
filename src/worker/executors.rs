//! The executors of the [step loop](crate::step_loop). Each instance has its own connector.

pub mod erasure;
pub mod export;
pub mod operation;
mod operation_batch;
