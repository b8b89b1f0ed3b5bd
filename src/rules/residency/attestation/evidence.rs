//! The inputs of an attestation (the operator's signed statement of where a store's data is
//! located), as observed during one reconciliation of the store, a PostgreSQL cluster.
//!
//! Error texts in these types must not vary between reconciliations, or each attestation would
//! differ from the previous one.

use std::collections::{BTreeMap, BTreeSet};

use crate::residency::violations::NodeAffinityTerms;
use crate::residency::{NodeFacts, ResidencyPermissions};
use domicile_api::store_backup::RestoreRecord;
use domicile_api::{Region, ResidencyPolicy};

/// Why a piece of evidence is unavailable. The message becomes part of the signed attestation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct EvidenceError(pub String);

impl From<String> for EvidenceError {
    fn from(message: String) -> Self {
        Self(message)
    }
}

impl From<&str> for EvidenceError {
    fn from(message: &str) -> Self {
        Self(message.to_owned())
    }
}

/// The observed state of one store.
#[derive(Clone, Debug)]
pub struct StoreEvidence<'a> {
    /// The store's name, from which its instance names are derived.
    pub store: &'a str,
    /// Whether the store is being deleted.
    pub deleting: bool,
    /// The residency policy and the regions that it permits, or why no policy applies.
    pub policy: Result<(&'a ResidencyPolicy, &'a ResidencyPermissions), EvidenceError>,
    pub regions: Vec<&'a Region>,
    pub nodes: &'a [NodeFacts],
    /// The primary, as the instances report it.
    pub primary: Option<&'a str>,
    /// Whether the spec requests only one instance. Any other copy is then left over from a former
    /// standby or primary.
    pub single_instance: bool,
    /// The pod name and node name of each of the store's pods that is bound to a node.
    pub bound_pods: Vec<(String, String)>,
    /// The store's PVCs that are bound to a volume.
    pub volumes: Vec<ObservedVolume>,
    /// The report or error of each instance that is bound to a node.
    pub reports: BTreeMap<String, Result<ReplicationReport, EvidenceError>>,
    /// The addresses in the store's EndpointSlices.
    pub endpoints: Vec<ObservedEndpoint>,
    /// What the store was restored from.
    pub restored: Option<&'a RestoreRecord>,
}

/// A volume of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedVolume {
    /// The name of the PVC.
    pub pvc: String,
    /// The name of the PersistentVolume.
    pub volume: String,
    /// The volume's node affinity. `Ok(None)` if it has none, and `Err` if the volume could not be
    /// read.
    pub affinity: Result<Option<NodeAffinityTerms>, EvidenceError>,
}

/// An instance's report of its replication clients and replication slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationReport {
    /// The names of the streaming clients. `None` on a standby, which does not report them.
    pub clients: Option<BTreeSet<String>>,
    /// The physical replication slots, and whether each is active.
    pub slots: BTreeMap<String, bool>,
}

/// One address in an EndpointSlice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedEndpoint {
    /// The name of the slice: `STORE-rw` or `STORE-ro`.
    pub slice: String,
    pub address: String,
    /// The store's pod that has this address, if any.
    pub pod: Option<String>,
}
