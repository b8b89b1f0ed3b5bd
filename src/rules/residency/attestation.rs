//! Attestations: statements that the operator signs for auditors. Each states where the data of a
//! store (a PostgreSQL cluster) was observed, by which evidence, and whether the store's
//! `ResidencyPolicy` permits those regions.
//!
//! This module defines the document ([`AttestationStatement`]). [`evidence`] holds the inputs,
//! [`evaluate`] derives the findings, [`signing`] signs a statement, and [`chain`] links it to the
//! previous one. [`store_wide`] combines the attestations of several Kubernetes clusters.
//!
//! An attestation claims only what was observed: uncertain findings are `Unknown`, and what cannot
//! be observed is listed. It contains no personal data: names that Domicile did not assign, such as
//! those of unknown standbys and addresses, are hashed.

pub mod chain;
pub mod evaluate;
pub mod evidence;
pub mod signing;
pub mod store_wide;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::permissions::RegionNotPermittedError;
use domicile_api::residency_policy::{Basis, Data, ResolvedPermit};
use domicile_api::store_backup::RestoreRecord;

/// One entry of a store's attestation chain. The signature covers the bytes of its JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AttestationStatement {
    /// The position in the store's chain, starting at 1.
    pub sequence: u64,
    /// The [`signing::Envelope::hash`] of the previous entry. `None` if there is no previous entry
    /// that the operator can vouch for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<String>,
    /// Explains a discontinuity to the reader: why this entry starts a chain, or that the previous
    /// signing key was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The time of observation, by the operator's clock.
    pub observed_at: Timestamp,
    /// The name and version of the observing binary.
    pub program: String,
    /// The name of the observing operator pod.
    pub operator: String,
    pub store: StoreRef,
    /// Announces the key that signs the next entry, during a key rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub introduces: Option<signing::NamedKey>,
    /// The latest known entry of each other cluster. This is not part of the content, because each
    /// entry would then cause another one in the other clusters.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub received: BTreeMap<String, ReceivedEntry>,
    pub content: StatementBody,
}

/// A reference to an entry in another cluster's chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReceivedEntry {
    pub hash: String,
    pub observed_at: Timestamp,
}

/// A cluster's latest entry, in a form that can be verified without its chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedEntry {
    /// The key that signed `entry`.
    pub key: signing::NamedKey,
    pub entry: signing::Envelope,
    /// The full entry that `entry` refers to, if its content is unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full: Option<signing::Envelope>,
}

/// The part of a multi-cluster store that an attestation covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterScope {
    /// The Kubernetes cluster that was observed.
    pub cluster: String,
    pub other_clusters: BTreeSet<String>,
    /// The instances of other clusters that stream WAL from this cluster. They have no finding
    /// here, so their own clusters must attest them.
    pub remote_standbys: BTreeSet<String>,
}

/// Identifies a store to readers who have only the document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreRef {
    pub namespace: String,
    pub name: String,
    /// Distinguishes stores that had the same name.
    pub uid: String,
}

/// The observed content, either in full or as a reference to an earlier entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StatementBody {
    Full(Box<AttestationContent>),
    /// The content is identical to that of the referenced entry.
    Same(EntryRef),
}

/// A reference to another entry of the same chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EntryRef {
    pub sequence: u64,
    /// The entry's [`signing::Envelope::hash`].
    pub hash: String,
}

/// The observed state of a store. Contains no timestamps, so two values are equal if nothing has
/// changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AttestationContent {
    /// The overall verdict on whether the store's data is where the policy permits.
    pub verdict: ResidencyVerdict,
    /// Whether the store is being deleted. Set in the final entry of a chain.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleting: bool,
    /// The applicable policy. If `None`, `not_applied` gives the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<PolicyRef>,
    /// Why no residency policy applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_applied: Option<String>,
    /// The Regions that the policy permits or that contain a finding, as defined at the time.
    pub regions: Vec<RegionRef>,
    /// One finding for each data copy (an instance or volume) and each channel (a path by which
    /// data flows to a copy).
    pub findings: Vec<AttestedFinding>,
    /// What could not be observed.
    pub unobserved: Vec<Unobserved>,
    /// The backup that the store was restored from, and the erasures that were replayed before it
    /// accepted connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Box<RestoreRecord>>,
    /// `None` for a single-cluster store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<ClusterScope>,
}

/// A ResidencyPolicy at the time of observation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyRef {
    pub name: String,
    pub uid: String,
    pub generation: i64,
    /// The hex SHA-256 of the spec's JSON.
    pub spec_digest: String,
    /// The kind of obligation behind the policy.
    pub basis: Basis,
    /// The source of that obligation.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub citation: String,
    /// The permitted regions, with jurisdictions resolved.
    pub permits: Vec<PermittedRegions>,
}

/// The regions in which one kind of data is permitted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PermittedRegions {
    pub data: Data,
    /// Region names, sorted.
    pub regions: Vec<String>,
}

impl From<ResolvedPermit> for PermittedRegions {
    fn from(permit: ResolvedPermit) -> Self {
        Self {
            data: permit.data,
            regions: permit.regions,
        }
    }
}

/// A Region at the time of observation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RegionRef {
    pub name: String,
    pub uid: String,
    pub generation: i64,
    /// The hex SHA-256 of the spec's JSON.
    pub spec_digest: String,
    /// The jurisdictions that the Region declares.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jurisdictions: Vec<String>,
}

/// The finding for one data copy (an instance or volume) or one channel (a path by which data flows
/// to a copy).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AttestedFinding {
    pub kind: AttestedKind,
    pub name: String,
    /// The kind of data that the copy was evaluated as. `None` for a channel, which is evaluated by
    /// its destination.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Data>,
    /// Where the copy is, or where the channel leads.
    pub place: AttestedLocation,
    /// The evidence for the location.
    pub observed: Vec<Observation>,
    /// Whether the policy permits that location.
    pub verdict: ResidencyVerdict,
    /// The explanation of an `Outside` or `Unknown` verdict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "because")]
    pub reason: Option<String>,
}

/// The observed location of a finding. All fields are `None` if it could not be determined.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AttestedLocation {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The Region (a named location). Set only if the node matches all of the Region's location
    /// signals (labels and provider ID).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The value of the node's zone label.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// For a channel, the destination copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leads_to: Option<String>,
}

/// A kind of data copy or channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AttestedKind {
    /// A PostgreSQL instance of the store, in a pod on a node.
    Instance,
    /// A volume that holds a data copy, whether or not a pod uses it.
    Volume,
    /// A replication client of the primary.
    Standby,
    /// A replication slot that retains WAL for a consumer.
    ReplicationSlot,
    /// An endpoint of one of the store's Services.
    Endpoint,
    /// A replication client of a standby.
    CascadedStandby,
    /// Logical replication and its slots.
    LogicalReplication,
    /// A client that reads by SQL, such as a dump, an export or an application.
    SqlClient,
    /// An unrelated pod that mounts one of the store's volumes.
    ForeignPod,
    /// A volume snapshot or clone.
    Snapshot,
    /// Base backups and archived WAL.
    Backup,
    /// A worker: a pod that executes privacy requests.
    Worker,
    /// A gateway: a pod that accepts privacy requests over HTTPS.
    Gateway,
    /// A destination of logs and metrics.
    Sink,
}

impl fmt::Display for AttestedKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Instance => "instance",
            Self::Volume => "volume",
            Self::Standby => "standby",
            Self::ReplicationSlot => "replication slot",
            Self::Endpoint => "endpoint",
            Self::CascadedStandby => "cascading standby",
            Self::LogicalReplication => "logical replication",
            Self::SqlClient => "SQL clients",
            Self::ForeignPod => "other pods using the volumes",
            Self::Snapshot => "volume snapshots",
            Self::Backup => "backups",
            Self::Worker => "privacy request workers",
            Self::Gateway => "privacy request gateways",
            Self::Sink => "logs and metrics",
        })
    }
}

/// One piece of evidence for a finding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Observation {
    #[serde(rename = "by")]
    pub source: EvidenceSource,
    /// The object that was read, such as "node w1".
    #[serde(rename = "of")]
    pub object: String,
    /// The observed value.
    #[serde(rename = "says")]
    pub value: String,
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            source,
            object,
            value,
        } = self;
        match source {
            EvidenceSource::PodBinding => write!(f, "{object} is bound to {value}"),
            EvidenceSource::NodeLabel => write!(f, "label {value} of {object}"),
            EvidenceSource::NodeStamp => write!(f, "verified region label {value} of {object}"),
            EvidenceSource::ProviderId => write!(f, "providerID {value} of {object}"),
            EvidenceSource::VolumeAffinity => write!(f, "node affinity {value} of {object}"),
            EvidenceSource::VolumeClaim => write!(f, "{object} is bound to {value}"),
            EvidenceSource::PgStatReplication => {
                write!(f, "pg_stat_replication of {object}: {value}")
            }
            EvidenceSource::PgReplicationSlots => {
                write!(f, "pg_replication_slots of {object}: {value}")
            }
            EvidenceSource::EndpointSlice => write!(f, "{object} points to {value}"),
        }
    }
}

/// A source of evidence. An instance's own report is fetched over plain HTTP from the pod address
/// that the API server provides, and is not signed by the instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EvidenceSource {
    /// `spec.nodeName` of a pod.
    PodBinding,
    /// A node label that a Region uses as a location signal, or the zone label.
    NodeLabel,
    /// The operator's verified region label on a node, which a kubelet cannot set.
    NodeStamp,
    /// `spec.providerID` of a node.
    #[serde(rename = "ProviderID")]
    ProviderId,
    /// `spec.nodeAffinity` of a PersistentVolume.
    VolumeAffinity,
    /// `spec.volumeName` of a PersistentVolumeClaim.
    VolumeClaim,
    /// `pg_stat_replication`, as the primary reports it.
    PgStatReplication,
    /// `pg_replication_slots`, as an instance reports it.
    PgReplicationSlots,
    /// An EndpointSlice of the store.
    EndpointSlice,
}

/// A data copy or channel that could not be observed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Unobserved {
    pub kind: AttestedKind,
    /// The affected instance. `None` if the entry applies to the whole kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    #[serde(rename = "why")]
    pub reason: String,
    /// Whether this version of Domicile never observes this kind. If `false`, an observation
    /// failed, and the verdict is at best `Unknown`.
    #[serde(rename = "standing")]
    pub out_of_scope: bool,
}

/// Whether data is in a permitted location. Ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ResidencyVerdict {
    /// The policy permits the location.
    Within,
    /// The location could not be determined.
    Unknown,
    /// The policy does not permit the location, or the data is in no single Region.
    Outside,
}

impl fmt::Display for ResidencyVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Within => "within",
            Self::Unknown => "unknown",
            Self::Outside => "OUTSIDE",
        })
    }
}

impl ResidencyVerdict {
    /// Converts the result of a permission check into a verdict and its reason.
    fn from_check(result: Result<(), Box<RegionNotPermittedError>>) -> (Self, Option<String>) {
        match result {
            Ok(()) => (Self::Within, None),
            Err(error) => (Self::Outside, Some(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests;
