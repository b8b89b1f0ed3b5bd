//! The kinds of group `domicile.dev`: what users write and what Domicile reports.
//!
//! Owns: the types, their schemas (bounds, CEL rules, descriptions), the names of conditions, reasons,
//! labels and annotations, and the names of a store's child objects.
//! Never: does I/O, reads a clock, or decides anything. A value that parses here is well-formed; whether it
//! is *lawful* or can be *placed* is decided in `rules/`.

pub mod backup_location;
pub mod conditions;
pub mod crds;
pub mod drill_progress;
pub mod drill_record;
pub mod failover_drill;
pub mod instance_status;
pub mod labels;
pub mod names;
pub mod parameters;
pub mod pooling;
pub mod privacy_data_store;
pub mod quantity;
pub mod region;
pub mod residency_policy;
pub mod rights_desk;
pub mod rights_targets;
pub mod rights_workflow;
pub mod scheduling;
pub mod schema;
pub mod schema_pattern;
pub mod secrets;
pub mod stand_still;
pub mod store_backup;
pub mod table_name;
pub mod text;

pub use backup_location::{BackupLocation, BackupLocationSpec, BackupLocationStatus};
pub use failover_drill::{FailoverDrill, FailoverDrillSpec, FailoverDrillStatus};
pub use privacy_data_store::{PrivacyDataStore, PrivacyDataStoreSpec, PrivacyDataStoreStatus};
pub use region::{Region, RegionSpec, RegionStatus};
pub use residency_policy::{ResidencyPolicy, ResidencyPolicySpec, ResidencyPolicyStatus};
pub use rights_workflow::{RightsWorkflow, RightsWorkflowSpec, RightsWorkflowStatus};

/// API group of every kind.
pub const GROUP: &str = "domicile.dev";
/// The served and stored version.
pub const VERSION: &str = "v1alpha1";
