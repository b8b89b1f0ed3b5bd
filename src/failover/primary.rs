//! Failover protocol: sends the heartbeats and extends the lease of an instance that is the
//! PostgreSQL primary or is being promoted (rule 6 in `docs/dev/protocol.md`).
//!
//! The *lease* is the time until which the primary may serve clients. Each heartbeat that a
//! majority of the voters acknowledges extends the lease. A primary that has stopped never resumes
//! its *term* (election number). A voter's responses stop counting once it has voted for another
//! candidate in a higher term.
//!
//! A *configuration* is the record that the voters agree on: the primary, the voters and the
//! synchronous standbys. The *witness* is a tie-breaking voter that is only a stored object, so
//! each heartbeat to it costs a write.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{Effect, Message};
use super::mutations::Mutation;
use super::node::Node;
use super::role::{ElectionPhase, PrimaryState, Role};
use super::types::{Configuration, Lsn, Millis, SyncQuorum, Term, VoterId};

/// The number of recent heartbeats whose send times are retained.
const MAX_TRACKED_HEARTBEATS: usize = 64;
/// The lease of a primary that is the only voter: a century. No other instance can be elected, so
/// an expiry would only end the clients' sessions.
const SOLE_VOTER_LEASE: Millis = 100 * 365 * 24 * 3_600_000;

impl<I: VoterId> PrimaryState<I> {
    /// Creates the state of an election winner. The voters in `accepted` have accepted the proposal
    /// that was sent at `sent_at`, which starts the first lease.
    pub(super) fn new(
        committed: Configuration<I>,
        accepted: &BTreeSet<I>,
        sent_at: Millis,
        position: Lsn,
    ) -> Self {
        Self {
            requested_quorum: committed.sync.clone(),
            last_acked: accepted.iter().map(|v| (v.clone(), sent_at)).collect(),
            committed,
            reconfiguration: None,
            era_acked_by: BTreeSet::new(),
            sent_heartbeats: BTreeMap::new(),
            witness_has_configuration: false,
            configuration_first_seq: 1,
            next_seq: 1,
            next_heartbeat_at: 0,
            position,
            streaming: BTreeMap::new(),
            lease_expiry: 0,
            competing_term: None,
            renewal: None,
            switchover: None,
        }
    }

    /// Returns the state after PostgreSQL has been promoted. Earlier acknowledgments do not prove
    /// that a peer has persisted the new era (the WAL range that this primary writes, from `start`
    /// on).
    pub(super) fn after_promotion(&self, start: Lsn) -> Self {
        Self {
            position: start,
            era_acked_by: BTreeSet::new(),
            sent_heartbeats: BTreeMap::new(),
            next_heartbeat_at: 0,
            lease_expiry: 0,
            ..self.clone()
        }
    }

    /// Adopts a configuration that a majority has accepted.
    pub(super) fn commit(&mut self, new: Configuration<I>) {
        self.committed = new;
        self.witness_has_configuration = false;
        self.configuration_first_seq = self.next_seq;
        self.next_heartbeat_at = 0;
    }

    fn is_sole_voter(&self) -> bool {
        self.committed.voters.len() == 1 && self.proposed().is_none_or(|c| c.voters.len() == 1)
    }

    /// Returns whether to send the witness a heartbeat, which costs a write. There are two reasons:
    /// - The lease depends on the witness, because too few other voters respond.
    /// - The witness lacks the current configuration, which it needs to recognize a step-down.
    fn needs_witness(&self, me: &I, now: Millis, lease: Millis) -> bool {
        let acked_without_witness = |config: &Configuration<I>| {
            self.majority_ack_time(me, now, config, config.witness.as_ref())
        };
        let mut acked_at = acked_without_witness(&self.committed);
        if let Some(proposed) = self.proposed() {
            acked_at = acked_at.min(acked_without_witness(proposed));
        }
        !self.witness_has_configuration || now >= acked_at + lease / 2
    }

    /// Returns the latest time since which a majority of `config` has acknowledged this primary.
    /// The lease starts at that time. Acknowledgments from `excluded` are ignored.
    fn majority_ack_time(
        &self,
        me: &I,
        now: Millis,
        config: &Configuration<I>,
        excluded: Option<&I>,
    ) -> Millis {
        let mut times: Vec<Millis> = config
            .voters
            .iter()
            .map(|v| {
                if v == me {
                    now
                } else if excluded == Some(v) {
                    0
                } else {
                    self.last_acked.get(v).copied().unwrap_or(0)
                }
            })
            .collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        times.get(config.voters.len() / 2).copied().unwrap_or(0)
    }
}

impl<I: VoterId> Node<I> {
    pub(super) fn primary_mut(&mut self) -> Option<&mut PrimaryState<I>> {
        match &mut self.role {
            Role::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    /// Returns the primary state if this instance is the primary or is being promoted.
    fn primary_or_promoting_mut(&mut self) -> Option<&mut PrimaryState<I>> {
        match &mut self.role {
            Role::Primary(primary) => Some(primary),
            Role::Electing(election) => match &mut election.phase {
                ElectionPhase::Promoting { primary } => Some(primary),
                _ => None,
            },
            _ => None,
        }
    }

    /// Returns whether this instance is the primary or is being promoted, in which case it grants
    /// no votes.
    pub(super) fn is_primary_or_promoting(&self) -> bool {
        match &self.role {
            Role::Primary(_) => true,
            Role::Electing(election) => matches!(election.phase, ElectionPhase::Promoting { .. }),
            _ => false,
        }
    }

    /// Steps down if the lease has expired. Otherwise sends due heartbeats, and advances a term
    /// renewal or a reconfiguration.
    pub(super) fn tick_primary(&mut self, now: Millis) {
        if !matches!(self.role, Role::Primary(_)) {
            return;
        }
        if !self.renew_lease(now) {
            return self.step_down(
                now,
                "the primary lease expired because no majority of voters responded",
                false,
            );
        }
        self.send_heartbeats(now);
        self.tick_renewal(now);
        self.tick_reconfiguration(now);
        // Proposing a second voter limits the lease.
        self.renew_lease(now);
    }

    /// Sets the lease to what the majority's acknowledgments allow. Returns whether the lease is
    /// still valid.
    pub(super) fn renew_lease(&mut self, now: Millis) -> bool {
        let lease = if self.has_mutation(Mutation::LeaseTooLong) {
            self.timing.detection_timeout * 2
        } else {
            self.timing.lease_duration
        };
        // A sole voter's lease advances on every tick, so small extensions are skipped.
        let min_extension = self.timing.heartbeat_interval / 2;
        let me = self.me.clone();
        let Some(primary) = self.primary_or_promoting_mut() else {
            return false;
        };
        let lease = match primary.is_sole_voter() {
            true => SOLE_VOTER_LEASE,
            false => lease,
        };
        let mut acked_at = primary.majority_ack_time(&me, now, &primary.committed, None);
        // Once a configuration has been proposed, an election can be based on either one.
        if let Some(proposed) = primary.proposed() {
            acked_at = acked_at.min(primary.majority_ack_time(&me, now, proposed, None));
        }
        let until = acked_at + lease;
        let is_shortened = primary.lease_expiry > now + lease;
        if (until > primary.lease_expiry + min_extension || is_shortened) && now < until {
            primary.lease_expiry = until;
            self.effects.push(Effect::ExtendLease { until });
        }
        now < until
    }

    pub(super) fn send_heartbeats(&mut self, now: Millis) {
        let heartbeat = self.timing.heartbeat_interval;
        let history = self.persistent.history.clone();
        let peers = self.peers();
        let (me, lease) = (self.me.clone(), self.timing.lease_duration);
        let desired_witness = self.desired.as_ref().and_then(|w| w.witness.clone());
        let Some(primary) = self.primary_or_promoting_mut() else {
            return;
        };
        if now < primary.next_heartbeat_at {
            return;
        }
        primary.next_heartbeat_at = now + heartbeat;
        let seq = primary.next_seq;
        primary.next_seq += 1;
        primary.sent_heartbeats.insert(seq, now);
        while primary.sent_heartbeats.len() > MAX_TRACKED_HEARTBEATS {
            primary.sent_heartbeats.pop_first();
        }
        let message = Message::Heartbeat {
            configuration: primary.committed.clone(),
            seq,
            history,
            position: primary.position,
        };
        // Write to the witness only when necessary, so that a healthy store causes no writes.
        let needs_witness = primary.needs_witness(&me, now, lease);
        let voting_witnesses = [Some(&primary.committed), primary.proposed()]
            .into_iter()
            .flatten()
            .filter_map(|c| c.witness.clone())
            .collect::<BTreeSet<I>>();
        for peer in peers {
            let is_witness =
                desired_witness.as_ref() == Some(&peer) || voting_witnesses.contains(&peer);
            if !is_witness || (needs_witness && voting_witnesses.contains(&peer)) {
                self.send(&peer, message.clone());
            }
        }
    }

    /// Counts an acknowledgment toward the lease. If the voter has instead promised a higher term
    /// to another candidate (`coordinator`), schedules a term renewal, in which this primary raises
    /// its own term.
    pub(super) fn on_heartbeat_ack(
        &mut self,
        now: Millis,
        from: I,
        seq: u64,
        term: Term,
        promised: Term,
        coordinator: Option<&I>,
    ) {
        self.observe_term(promised);
        let me = self.me.clone();
        // A joining voter's higher promise also triggers a renewal. Otherwise, it could never
        // accept a configuration.
        let joining = self
            .desired
            .as_ref()
            .is_some_and(|w| w.voters.contains(&from));
        let Some(primary) = self.primary_or_promoting_mut() else {
            return;
        };
        if term != primary.committed.term {
            return;
        }
        if promised > term && coordinator != Some(&me) {
            let is_voter = joining || primary.committed.voters.contains(&from);
            if is_voter && primary.competing_term.is_none_or(|c| c < promised) {
                primary.competing_term = Some(promised);
            }
        } else if let Some(sent_at) = primary.sent_heartbeats.get(&seq).copied() {
            primary.era_acked_by.insert(from.clone());
            if primary.committed.witness.as_ref() == Some(&from)
                && seq >= primary.configuration_first_seq
            {
                primary.witness_has_configuration = true;
            }
            let last_acked = primary.last_acked.entry(from).or_insert(0);
            *last_acked = sent_at.max(*last_acked);
        }
        self.tick_primary(now);
    }

    /// Requests that PostgreSQL enforce `quorum`, unless that was the last request.
    pub(super) fn request_quorum(&mut self, quorum: &SyncQuorum<I>) {
        if let Some(primary) = self.primary_mut()
            && primary.requested_quorum != *quorum
        {
            primary.requested_quorum = quorum.clone();
            self.effects.push(Effect::EnforceQuorum(quorum.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Durability;

    #[test]
    fn writes_to_witness_only_when_needed() {
        let configuration = Configuration {
            term: 1,
            version: 2,
            primary: 1_u8,
            voters: BTreeSet::from([1, 2, 9]),
            witness: Some(9),
            sync: SyncQuorum::default(),
            durability: Durability::Required,
            may_be_primary: BTreeSet::from([1, 2]),
        };
        let mut primary = PrimaryState::new(configuration.clone(), &BTreeSet::from([1]), 0, 0);
        primary.last_acked.insert(2, 10_000);
        let needs_witness = |p: &PrimaryState<u8>, now| p.needs_witness(&1, now, 2_000);
        assert!(
            needs_witness(&primary, 10_001),
            "the witness lacks the configuration"
        );
        primary.witness_has_configuration = true;
        assert!(!needs_witness(&primary, 10_999));
        assert!(
            needs_witness(&primary, 11_000),
            "half of the lease has elapsed"
        );
        // The witness stays necessary while only its acknowledgments renew the lease.
        primary.last_acked.insert(9, 11_900);
        assert!(needs_witness(&primary, 12_000));
        primary.last_acked.insert(2, 11_950);
        assert!(!needs_witness(&primary, 12_000));
        primary.commit(Configuration {
            version: 3,
            ..configuration
        });
        assert!(
            needs_witness(&primary, 12_000),
            "the witness lacks the new configuration"
        );
    }
}
