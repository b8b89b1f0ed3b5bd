//! Data residency: where nodes are located, and where a `ResidencyPolicy` permits personal data. A
//! Region is the custom resource that defines a named location by the nodes that belong to it.
//!
//! - [`node_location`]: which Region a node is in
//! - [`permissions`]: the regions that a policy permits for each kind of data, such as primary,
//!   standby or backup
//! - [`binding`]: whether a pod may be scheduled onto a node
//! - [`storage_class`]: whether a StorageClass could provision a volume in a forbidden region
//! - [`violations`]: whether a running pod or existing volume is in a forbidden region
//! - [`policy_report`]: messages about the stores and workflows that violate a policy
//! - [`attestation`]: signed statements for auditors of where data was observed
//!
//! A node whose location is uncertain is in no Region, and data is never permitted on such a node.

pub mod attestation;
pub mod binding;
pub mod node_location;
pub mod permissions;
pub mod policy_report;
pub mod storage_class;
pub mod violations;

pub use node_location::{
    NodeFacts, RegionMatch, SignalCheck, check_signals, has_provider_id_prefix,
    is_identified_by_labels, locate_node,
};
pub use permissions::{RegionNotPermittedError, ResidencyPermissions};
