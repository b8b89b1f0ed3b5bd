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
