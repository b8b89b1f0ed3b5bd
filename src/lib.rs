//! Domicile: a Kubernetes operator for highly available PostgreSQL that holds personal data.
//!
//! Every directory in `src/` is a separate crate, described in docs/dev/architecture.md. This crate
//! re-exports them for the `domicile` binary and the tests.

pub use domicile_api as api;
pub use domicile_backup as backup;
pub use domicile_buckets as buckets;
pub use domicile_cli as cli;
pub use domicile_cloud as cloud;
pub use domicile_connectors as connectors;
pub use domicile_desk as desk;
pub use domicile_drill as drill;
pub use domicile_erasure as erasure;
pub use domicile_failover as failover;
pub use domicile_gateway as gateway;
pub use domicile_instance as instance;
pub use domicile_ledger as ledger;
pub use domicile_operator as operator;
pub use domicile_pooler as pooler;
pub use domicile_portal as portal;
pub use domicile_requests as requests;
pub use domicile_rules as rules;
pub use domicile_shared as shared;
pub use domicile_spreadsheet as spreadsheet;
pub use domicile_worker as worker;
