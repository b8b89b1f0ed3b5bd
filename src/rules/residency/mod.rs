//! Data residency: where nodes are located, and where a policy permits data.
//!
//! [`node_location`] resolves a node's Region, and [`permissions`] resolves the regions that a
//! policy permits for each kind of data. These are applied to pod bindings ([`binding`]),
//! StorageClasses ([`storage_class`]) and existing data copies ([`violations`], [`policy_report`],
//! [`attestation`]).
//!
//! A node whose location is uncertain is in no Region, and data is never permitted on such a node.

pub mod attestation;
pub mod binding;
pub mod policy_report;
pub mod permissions;
pub mod violations;
pub mod storage_class;
pub mod node_location;

pub use permissions::{ResidencyPermissions, RegionNotPermittedError};
pub use node_location::{
    SignalCheck, NodeFacts, RegionMatch, check_signals, has_provider_id_prefix, locate_node, is_identified_by_labels,
};
