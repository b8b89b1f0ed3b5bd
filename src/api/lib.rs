//! Custom resources of the API group `domicile.dev`, and the names and messages that Domicile's
//! components share. The main resources are `PrivacyDataStore`, a replicated PostgreSQL cluster
//! ("store"), and `RightsWorkflow`, which processes data subjects' erasure and access requests
//! ("workflow").
//!
//! Each resource type has a schema with limits, CEL rules and descriptions.
//!
//! - `privacy_data_store`: stores, with their backup settings in `store_backup` and the reserved
//!   PostgreSQL parameters in `parameters`
//! - `rights_workflow`: workflows, with the systems to erase from in `rights_targets`, the web
//!   console in `rights_desk` and the SMTP relay in `rights_mail`
//! - `region`, `residency_policy`: geographic locations, and the data that each may hold
//! - `backup_location`, `object_storage`: the buckets for backups, and the settings of any bucket
//! - `authentication`: cloud identities, client certificates and OAuth clients
//! - `failover_drill`: chaos tests of a store
//! - `drill_progress`, `drill_record`, `suspension`: a drill's load generator API, signed report
//!   and request to freeze instances
//! - `instance_status`, `pooling`: the HTTP responses of a PostgreSQL instance
//! - `conditions`, `labels`, `names`: the names of conditions, reasons, labels, annotations and
//!   child objects
//! - `secrets`, `scheduling`, `https_service`: Secret references, tolerations and Service settings
//! - `crds`, `schema`: CRD generation and shared schemas
//! - `quantity`, `table_name`, `schema_pattern`, `text`: parsers and string helpers for field
//!   values
//!
//! This crate performs no I/O, reads no clock and makes no decisions. A value that parses here is
//! only well-formed. `domicile-rules` decides whether the residency policy permits it and whether
//! it can be placed.

#![deny(missing_docs)]

pub mod authentication;
pub mod backup_location;
pub mod conditions;
pub mod crds;
pub mod drill_progress;
pub mod drill_record;
pub mod failover_drill;
pub mod https_service;
pub mod instance_status;
pub mod labels;
pub mod names;
pub mod object_storage;
pub mod parameters;
pub mod pooling;
pub mod privacy_data_store;
pub mod quantity;
pub mod region;
pub mod residency_policy;
pub mod rights_desk;
pub mod rights_mail;
pub mod rights_portal;
pub mod rights_targets;
pub mod rights_workflow;
pub mod scheduling;
pub mod schema;
pub mod schema_pattern;
pub mod secrets;
pub mod store_backup;
pub mod suspension;
pub mod table_name;
pub mod text;

pub use backup_location::{BackupLocation, BackupLocationSpec, BackupLocationStatus};
pub use failover_drill::{FailoverDrill, FailoverDrillSpec, FailoverDrillStatus};
pub use privacy_data_store::{PrivacyDataStore, PrivacyDataStoreSpec, PrivacyDataStoreStatus};
pub use region::{Region, RegionSpec, RegionStatus};
pub use residency_policy::{ResidencyPolicy, ResidencyPolicySpec, ResidencyPolicyStatus};
pub use rights_workflow::{RightsWorkflow, RightsWorkflowSpec, RightsWorkflowStatus};

/// API group of all Domicile resources.
pub const GROUP: &str = "domicile.dev";
/// API version that is served and stored.
pub const VERSION: &str = "v1alpha1";
