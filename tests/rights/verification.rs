//! Tests data maps and content scans through a gateway, a desk and a worker process.

mod content_scan;
pub mod deployment;
mod desk;
pub mod late_rules;
