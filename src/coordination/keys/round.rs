//! One round of the key replication protocol. An operator reads its Secrets, runs the round in a
//! transaction, and writes the Secrets once the transaction has committed. It may crash at any
//! point. No step needs a leader, because the transactions are serializable.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use super::registry::{AcceptedLoss, Holdings, KeyId, KeyRequest, Proposal, Role};
use super::status::KeyStatus;

/// How long a new key waits for all participants before fewer holders suffice.
pub(super) const PROPOSAL_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
/// How long before its day a key is activated even with one holder, so that it reaches the pods in
/// time.
const URGENCY_MARGIN: SignedDuration = SignedDuration::from_hours(1);
/// For how long after the start of its day a public key is published. Each one takes 2 kB.
const PUBLIC_KEY_PERIOD: SignedDuration = SignedDuration::from_hours(4 * 24);
/// How much longer it stays, so that operators whose clocks differ do not undo each other's writes.
const PUBLIC_KEY_GRACE: SignedDuration = SignedDuration::from_hours(1);
/// The number of tombstones that are kept after every cluster has deleted their keys.
pub(super) const RETAINED_TOMBSTONES: usize = 32;

/// Key material.
pub type Keys = BTreeMap<KeyId, Vec<u8>>;

/// The cryptography of the protocol.
pub trait Cipher {
    /// A key pair that must exist only in memory.
    type OneTimeKey: Clone;

    fn generate(&self) -> Self::OneTimeKey;
    fn recipient<'a>(&self, key: &'a Self::OneTimeKey) -> &'a str;
    /// Returns an envelope, or `None` if the recipient is invalid.
    fn encrypt(&self, recipient: &str, keys: &[&[u8]]) -> Option<String>;
    /// Returns the keys in an envelope by their computed fingerprints, or `None` if the envelope is
    /// not for `key`.
    fn decrypt(&self, key: &Self::OneTimeKey, envelope: &str) -> Option<BTreeMap<String, Vec<u8>>>;
    /// Returns the public half of a replicated key, or `None` if the key is symmetric.
    fn public_key(&self, key: &[u8]) -> Option<String>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SecretKind {
    /// The Secret that a single-cluster store also has. Any key in it may be in use.
    Mounted,
    /// The Secret for proposed keys.
    Staged,
}

/// The local state and the requested changes.
#[derive(Default)]
pub struct RoundInput {
    pub role: Role,
    pub mounted: Keys,
    pub staged: Keys,
    /// New keys. Each is discarded if its slot already has a key that is not lost.
    pub create: Keys,
    /// The names of the keys to destroy in all clusters.
    pub destroy: BTreeSet<String>,
    pub accepted_loss: Option<AcceptedLoss>,
    /// The removed clusters whose disposal an administrator has confirmed.
    pub destroyed_clusters: BTreeSet<String>,
    pub now: Timestamp,
}

pub struct RoundOutcome<K> {
    /// The desired content of the Secrets, which must be written in this order.
    pub secrets: [(SecretKind, Keys); 2],
    /// The one-time key for the next round. The caller must forget the previous one.
    pub one_time_key: Option<K>,
}

impl KeyStatus {
    pub fn run_round<C: Cipher>(
        &mut self,
        input: &RoundInput,
        one_time_key: Option<&C::OneTimeKey>,
        cipher: &C,
    ) -> RoundOutcome<C::OneTimeKey> {
        let previous = std::mem::take(self.local_holdings());
        let role = match (previous.role, input.role) {
            // The handover continues after the workflow is gone.
            (Role::Leaving, Role::Bystander) => Role::Leaving,
            (_, role) => role,
        };
        let mut unmounted = input.staged.clone();
        if input.role == Role::Participant {
            unmounted.extend(receive(&previous, one_time_key, cipher).unwrap_or_default());
        }
        self.report(role, input, &unmounted);
        self.register_existing(input);
        self.destroy(&input.destroy);
        self.drop_proposals(input.now);
        self.propose(input, &mut unmounted);
        self.activate_proposals(input);
        self.serve_others(input, cipher);
        self.publish_public_keys(input, cipher);
        self.prune_tombstones();

        let (mut mounted, mut staged) = self.place_keys(input, unmounted);
        // A leaving cluster's request is empty, and only proves that a release is current. A
        // rollback could otherwise revive a release by a cluster that has left since.
        let recipient = previous.request.as_ref().map(|r| r.recipient.as_str());
        let is_current = one_time_key.is_some_and(|key| Some(cipher.recipient(key)) == recipient);
        if role == Role::Leaving && is_current {
            for keys in [&mut mounted, &mut staged] {
                keys.retain(|key, _| !previous.released.contains(key));
            }
        }
        let awaits_release = role == Role::Leaving
            && mounted.len() + staged.len() > 0
            && self.participants().next().is_some();
        let missing = self.missing_keys(role, &mounted, &staged);
        let local = self.local_holdings();
        // The cluster announces each key before it can obtain it, so that no copy is unknown.
        let obtainable = mounted.keys().chain(staged.keys()).chain(&missing);
        local.unconfirmed = obtainable
            .filter(|key| !local.holds(key))
            .cloned()
            .collect();

        // A one-time key serves one request. Otherwise it could decrypt an old envelope, from the
        // WAL, with a key that has been destroyed since.
        let unanswered = previous.request.filter(|_| previous.envelope.is_none());
        let request_with = |key: &C::OneTimeKey| KeyRequest {
            keys: missing.clone(),
            recipient: cipher.recipient(key).to_owned(),
        };
        let one_time_key = match one_time_key {
            _ if missing.is_empty() && !awaits_release => None,
            Some(key) if unanswered == Some(request_with(key)) => Some(key.clone()),
            _ => Some(cipher.generate()),
        };
        local.request = one_time_key.as_ref().map(request_with);
        RoundOutcome {
            // An activated key is mounted before it leaves the staging Secret.
            secrets: [(SecretKind::Mounted, mounted), (SecretKind::Staged, staged)],
            one_time_key,
        }
    }

    fn local_holdings(&mut self) -> &mut Holdings {
        self.registry
            .clusters
            .entry(self.local.clone())
            .or_default()
    }

    fn report(&mut self, role: Role, input: &RoundInput, unmounted: &Keys) {
        *self.local_holdings() = Holdings {
            role,
            mounted: input.mounted.keys().cloned().collect(),
            staged: input.staged.keys().cloned().collect(),
            unconfirmed: unmounted.keys().cloned().collect(),
            ..Holdings::default()
        };
        let registry = &mut self.registry;
        for cluster in input.destroyed_clusters.difference(&self.members) {
            registry.clusters.remove(cluster);
        }
        registry.accepted_loss = registry
            .accepted_loss
            .take()
            .max(input.accepted_loss.clone());
    }

    /// Activates the mounted keys that the record lacks, because they may already be in use.
    fn register_existing(&mut self, input: &RoundInput) {
        for key in input.mounted.keys() {
            let is_known =
                self.registry.active.contains(key) || self.registry.tombstones.contains(key);
            if !is_known && !self.is_held(&key.name) {
                self.registry.activate(key);
            }
        }
    }

    fn destroy(&mut self, names: &BTreeSet<String>) {
        let registry = &mut self.registry;
        let held = registry.clusters.values().flat_map(Holdings::keys);
        let named = registry
            .registered()
            .chain(held)
            .filter(|key| names.contains(&key.name));
        let keys: BTreeSet<KeyId> = named
            .filter(|key| !registry.tombstones.contains(key))
            .cloned()
            .collect();
        registry.active.retain(|key| !keys.contains(key));
        registry
            .proposals
            .retain(|proposal| !keys.contains(&proposal.key));
        // Every participant must confirm, because a forced promotion may have lost its last report.
        for (name, holdings) in &mut registry.clusters {
            if holdings.role == Role::Participant && self.members.contains(name) {
                holdings.unconfirmed.extend(keys.iter().cloned());
            }
        }
        registry.tombstones.extend(keys);
    }

    /// Drops the proposals that an active key has superseded, or that no cluster can send.
    fn drop_proposals(&mut self, now: Timestamp) {
        let mut proposals = std::mem::take(&mut self.registry.proposals);
        proposals.retain(|Proposal { key, at }| {
            let is_reachable = self.holders(key).any(|name| self.connected.contains(name));
            let is_superseded = self.live_keys().any(|other| other.slot() == key.slot());
            !is_superseded && !self.is_lost(key) && (is_reachable || !has_timed_out(*at, now))
        });
        self.registry.proposals = proposals;
    }

    fn propose(&mut self, input: &RoundInput, unmounted: &mut Keys) {
        let proposal = |key: &KeyId| Proposal {
            key: key.clone(),
            at: input.now,
        };
        // If the record was reset, a staged key may be the last copy of a key that was in use.
        for key in input.staged.keys() {
            let is_free = self
                .registry
                .registered()
                .all(|other| other.slot() != key.slot());
            if is_free && !self.registry.tombstones.contains(key) {
                self.registry.proposals.insert(proposal(key));
            }
        }
        for (key, material) in &input.create {
            let is_free = self
                .registry
                .registered()
                .all(|other| other.slot() != key.slot() || self.is_lost(other));
            if is_free && self.accepts_proposals() {
                self.registry.proposals.insert(proposal(key));
                unmounted.insert(key.clone(), material.clone());
            }
        }
    }

    fn activate_proposals(&mut self, input: &RoundInput) {
        for Proposal { key, at } in self.registry.proposals.clone() {
            let has_timed_out = has_timed_out(at, input.now);
            let is_replicated = self.unreported().is_empty()
                && (self
                    .participants()
                    .all(|(_, holdings)| holdings.holds(&key))
                    || has_timed_out && self.holders(&key).count() >= 2);
            let is_urgent = key
                .starts_at()
                .is_none_or(|start| start.duration_since(input.now) <= URGENCY_MARGIN);
            if input.staged.contains_key(&key) && (is_replicated || has_timed_out && is_urgent) {
                self.registry.activate(&key);
            }
        }
    }

    /// Responds to the other members' requests for keys, and releases the keys of leaving members.
    fn serve_others(&mut self, input: &RoundInput, cipher: &impl Cipher) {
        let registry = &mut self.registry;
        for (name, other) in &mut registry.clusters {
            if !self.members.contains(name) {
                continue;
            }
            if other.role == Role::Leaving && input.role == Role::Participant {
                let copies = input.mounted.keys().filter(|key| other.holds(key));
                let copies: Vec<KeyId> = copies.cloned().collect();
                other.released.extend(copies);
            }
            if let (Some(request), None) = (&other.request, &other.envelope) {
                let requested = request.keys.difference(&registry.tombstones);
                let held =
                    requested.filter_map(|key| input.mounted.get(key).or(input.staged.get(key)));
                let held: Vec<&[u8]> = held.map(Vec::as_slice).collect();
                if !held.is_empty() {
                    other.envelope = cipher.encrypt(&request.recipient, &held);
                }
            }
        }
    }

    /// Publishes the public halves of the recent keys, and always that of the newest key.
    fn publish_public_keys(&mut self, input: &RoundInput, cipher: &impl Cipher) {
        let registry = &mut self.registry;
        let mut published = std::mem::take(&mut registry.public_keys);
        for key in &registry.active {
            let is_within = |period| {
                registry.active.last() == Some(key)
                    || key
                        .starts_at()
                        .is_some_and(|start| input.now.duration_since(start) < period)
            };
            let public = match (published.remove(&key.fingerprint), input.mounted.get(key)) {
                (Some(public), _) if is_within(PUBLIC_KEY_PERIOD + PUBLIC_KEY_GRACE) => {
                    Some(public)
                }
                (None, Some(private)) if is_within(PUBLIC_KEY_PERIOD) => cipher.public_key(private),
                _ => None,
            };
            registry
                .public_keys
                .extend(public.map(|public| (key.fingerprint.clone(), public)));
        }
    }

    /// A key that reappears after its tombstone was pruned is registered, and expires again.
    fn prune_tombstones(&mut self) {
        let registry = &mut self.registry;
        if let Some(cutoff) = registry
            .tombstones
            .iter()
            .nth_back(RETAINED_TOMBSTONES)
            .cloned()
        {
            let is_pending = |key: &KeyId| {
                registry
                    .clusters
                    .values()
                    .any(|holdings| holdings.may_hold(key))
            };
            registry
                .tombstones
                .retain(|key| *key > cutoff || is_pending(key));
        }
    }

    /// Returns the keys to mount and the keys to stage. A mounted key is never overwritten.
    fn place_keys(&self, input: &RoundInput, unmounted: Keys) -> (Keys, Keys) {
        let (mut mounted, mut staged) = (input.mounted.clone(), Keys::new());
        mounted.retain(|key, _| !self.registry.tombstones.contains(key));
        for (key, material) in unmounted {
            let is_mountable =
                input.role == Role::Participant && self.registry.active.contains(&key);
            if is_mountable && mounted.keys().all(|other| other.name != key.name) {
                mounted.insert(key, material);
            } else if !mounted.contains_key(&key)
                && self.registry.registered().any(|other| *other == key)
            {
                staged.insert(key, material);
            }
        }
        (mounted, staged)
    }

    fn missing_keys(&self, role: Role, mounted: &Keys, staged: &Keys) -> BTreeSet<KeyId> {
        let is_missing = |key: &&KeyId| {
            role == Role::Participant
                && !mounted.contains_key(key)
                && !staged.contains_key(key)
                && self.holders(key).next().is_some()
        };
        self.registry
            .registered()
            .filter(is_missing)
            .cloned()
            .collect()
    }
}

/// A proposal from the future also times out, so that a wrong clock cannot block its slot.
fn has_timed_out(proposed_at: Timestamp, now: Timestamp) -> bool {
    now.duration_since(proposed_at).abs() >= PROPOSAL_TIMEOUT
}

/// Returns the keys in the cluster's envelope that have a requested fingerprint.
fn receive<C: Cipher>(
    holdings: &Holdings,
    one_time_key: Option<&C::OneTimeKey>,
    cipher: &C,
) -> Option<Keys> {
    let received = cipher.decrypt(one_time_key?, holdings.envelope.as_ref()?)?;
    let requested = holdings.request.as_ref()?.keys.iter();
    let verified =
        requested.filter_map(|key| Some((key.clone(), received.get(&key.fingerprint)?.clone())));
    Some(verified.collect())
}
