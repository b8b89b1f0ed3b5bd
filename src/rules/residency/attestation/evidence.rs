//! The inputs of an attestation, as observed during one reconciliation.
//!
//! Error texts in these types must not vary between reconciliations, or each attestation would
//! differ from the previous one.

use std::collections::{BTreeMap, BTreeSet};

use crate::residency::violations::Affinity;
use crate::residency::{NodeFacts, Permissions};
use domicile_api::store_backup::RestoreRecord;
use domicile_api::{Region, ResidencyPolicy};

/// The observed state of one store.
#[derive(Clone, Debug)]
pub struct Evidence<'a> {
    /// The store's name, from which its instance names are derived.
    pub store: &'a str,
    pub deleting: bool,
    /// The policy and what it permits, or why none applies.
    pub policy: Result<(&'a ResidencyPolicy, &'a Permissions), String>,
    pub regions: Vec<&'a Region>,
    pub nodes: &'a [NodeFacts],
    /// The primary, as the instances report it.
    pub primary: Option<&'a str>,
    /// Whether the spec requests only one instance. Any other copy is then left over from a former
    /// standby or primary.
    pub alone: bool,
    /// The pod name and node name of each of the store's pods that is bound to a node.
    pub bound: Vec<(String, String)>,
    /// The store's PVCs that are bound to a volume.
    pub volumes: Vec<VolumeSeen>,
    /// The report or error of each instance that is bound to a node.
    pub reports: BTreeMap<String, Result<InstanceReport, String>>,
    /// The addresses in the store's EndpointSlices.
    pub endpoints: Vec<EndpointSeen>,
    /// What the store was restored from.
    pub restored: Option<&'a RestoreRecord>,
}

/// A volume of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSeen {
    /// The name of the PVC.
    pub claim: String,
    /// The name of the PersistentVolume.
    pub volume: String,
    /// The volume's node affinity. `Ok(None)` if it has none, and `Err` if the volume could not be
    /// read.
    pub affinity: Result<Option<Affinity>, String>,
}

/// An instance's report of its replication clients and slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstanceReport {
    /// The names of the streaming clients. `None` on a standby, which does not report them.
    pub streams: Option<BTreeSet<String>>,
    /// The physical replication slots, and whether each is active.
    pub slots: BTreeMap<String, bool>,
}

/// One address in an EndpointSlice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointSeen {
    /// The name of the slice: `STORE-rw` or `STORE-ro`.
    pub slice: String,
    pub address: String,
    /// The store's pod that has this address, if any.
    pub pod: Option<String>,
}
