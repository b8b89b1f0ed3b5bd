//! The values of the [`COMPONENT`](domicile_api::labels::COMPONENT) label on the Kubernetes objects
//! of a `RightsWorkflow`, which processes privacy requests.

/// The HTTPS API through which clients submit requests.
pub const GATEWAY: &str = "gateway";
/// The pods that execute requests, by erasing or exporting personal data.
pub const WORKER: &str = "worker";
/// The web console in which staff review and answer requests.
pub const DESK: &str = "desk";
