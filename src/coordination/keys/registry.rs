//! The shared record of one set of keys. It identifies keys by fingerprint, and holds key material
//! only in envelopes that are encrypted to a one-time key.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};

use crate::ClusterView;
use domicile_api::names;

/// A set of keys, which each cluster keeps in one Secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeySetId {
    Backup,
    /// The keys for the privacy requests of the named workflow.
    Requests(String),
    /// The keys for the desk's session cookies of the named workflow.
    Cookies(String),
}

impl KeySetId {
    /// Returns the sets that have a record.
    #[must_use]
    pub fn list(view: &ClusterView) -> BTreeSet<Self> {
        let parse = |record: &String| match record.split('/').collect::<Vec<_>>()[..] {
            [_, "backup"] => Some(Self::Backup),
            [_, "requests", workflow] => Some(Self::Requests(workflow.to_owned())),
            [_, "cookies", workflow] => Some(Self::Cookies(workflow.to_owned())),
            _ => None,
        };
        view.record_names("keys/")
            .iter()
            .filter_map(parse)
            .collect()
    }

    pub(super) fn record(&self) -> String {
        match self {
            Self::Backup => "keys/backup".to_owned(),
            Self::Requests(workflow) => format!("keys/requests/{workflow}"),
            Self::Cookies(workflow) => format!("keys/cookies/{workflow}"),
        }
    }

    #[must_use]
    pub fn workflow(&self) -> Option<&str> {
        match self {
            Self::Backup => None,
            Self::Requests(workflow) | Self::Cookies(workflow) => Some(workflow),
        }
    }

    #[must_use]
    pub fn secret_name(&self, store: &str) -> String {
        match self {
            Self::Backup => names::backup_keys(store),
            Self::Requests(workflow) => names::rights::keys(workflow),
            Self::Cookies(workflow) => names::rights::desk_cookie_keys(workflow),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyId {
    /// The name in the Secret: `hash`, `epoch-DAY`, `DAY` or `DAY.SUFFIX`.
    pub name: String,
    pub fingerprint: String,
}

impl KeyId {
    /// Returns the name without the suffix of a backup key. Only one key is created for each slot.
    pub(super) fn slot(&self) -> &str {
        self.name.split('.').next().unwrap_or_default()
    }

    /// Returns the start of a daily key's day.
    pub(super) fn starts_at(&self) -> Option<Timestamp> {
        let day: Date = self.slot().trim_start_matches("epoch-").parse().ok()?;
        Some(day.to_zoned(TimeZone::UTC).ok()?.timestamp())
    }
}

/// A cluster's relation to a set of keys. In every role, the cluster reports its keys, sends them
/// to the clusters that lack them, and deletes the destroyed ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Role {
    /// The cluster does not run the workflow, but may still have its Secret.
    #[default]
    Bystander,
    /// The cluster fetches and mounts every key.
    Participant,
    /// The cluster deletes each key once a participant has confirmed its own copy.
    Leaving,
}

/// The Secret annotations that record an accepted key loss. The latest acceptance includes the
/// earlier ones, and is the greatest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AcceptedLoss {
    pub at: Timestamp,
    pub annotations: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct KeyRegistry {
    /// The keys that may be in use, at most one for each name.
    pub active: BTreeSet<KeyId>,
    pub proposals: BTreeSet<Proposal>,
    pub tombstones: BTreeSet<KeyId>,
    /// The public halves of the recent backup keys, by fingerprint.
    pub public_keys: BTreeMap<String, String>,
    pub accepted_loss: Option<AcceptedLoss>,
    /// By cluster name. These are not declarations, because a cluster keeps its keys when it is
    /// removed from the store.
    pub clusters: BTreeMap<String, Holdings>,
}

/// A new key that is not in use yet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Proposal {
    pub key: KeyId,
    pub at: Timestamp,
}

/// The keys of one cluster, as of its last round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Holdings {
    pub role: Role,
    pub mounted: BTreeSet<KeyId>,
    pub staged: BTreeSet<KeyId>,
    /// The other keys that the cluster may have obtained since that round.
    pub unconfirmed: BTreeSet<KeyId>,
    pub request: Option<KeyRequest>,
    /// Another cluster's response to `request`.
    pub envelope: Option<String>,
    /// The keys that a participant has permitted this leaving cluster to delete.
    pub released: BTreeSet<KeyId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct KeyRequest {
    pub keys: BTreeSet<KeyId>,
    /// The public half of a one-time key.
    pub recipient: String,
}

impl Holdings {
    pub fn keys(&self) -> impl Iterator<Item = &KeyId> {
        self.mounted.iter().chain(&self.staged)
    }

    pub fn holds(&self, key: &KeyId) -> bool {
        self.mounted.contains(key) || self.staged.contains(key)
    }

    pub fn may_hold(&self, key: &KeyId) -> bool {
        self.holds(key) || self.unconfirmed.contains(key)
    }
}

impl KeyRegistry {
    /// Iterates over the active and the proposed keys.
    pub fn registered(&self) -> impl Iterator<Item = &KeyId> {
        self.active
            .iter()
            .chain(self.proposals.iter().map(|p| &p.key))
    }

    pub fn activate(&mut self, key: &KeyId) {
        self.proposals.retain(|proposal| proposal.key != *key);
        self.active.retain(|other| other.name != key.name);
        self.active.insert(key.clone());
    }
}
