//! The values of the [`COMPONENT`](domicile_api::labels::COMPONENT) label on a workflow's objects.

pub const GATEWAY: &str = "gateway";
pub const WORKER: &str = "worker";
pub const DESK: &str = "desk";
