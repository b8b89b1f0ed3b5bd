//! Data residency: where nodes are located, and where a `ResidencyPolicy` permits personal data. A
//! Region is the custom resource that defines a named location by the nodes that belong to it.
//!
//! [`node_location`] resolves a node's Region, and [`permissions`] resolves the regions that a
//! policy permits for each kind of data (such as primary, standby or backup). These are applied to
//! pod-to-node bindings ([`binding`]), StorageClasses ([`storage_class`]), and existing pods and
//! volumes ([`violations`], [`policy_report`]). [`attestation`] records the result in signed
//! statements for auditors.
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
