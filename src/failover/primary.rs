//! Heartbeats and the lease (rule 6), for an instance that is the primary or is being promoted.
//!
//! The primary serves only while a majority has responded within the lease duration, and never
//! resumes a term after it stops. Acknowledgments from a voter that has promised a higher term to
//! another candidate do not count.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{Effect, Message};
use super::node::Node;
use super::planted::Mistake;
use super::role::{Phase, Primary, Role};
use super::types::{Configuration, Id, Lsn, Millis, Rule, Term};

/// The number of recent heartbeats whose send times are retained.
const REMEMBERED: usize = 64;

impl<I: Id> Primary<I> {
    pub(super) fn new(
        committed: Configuration<I>,
        accepted: &BTreeSet<I>,
        sent: Millis,
        position: Lsn,
    ) -> Self {
        Self {
            rule: committed.sync.clone(),
            answered: accepted.iter().map(|v| (v.clone(), sent)).collect(),
            committed,
            change: None,
            informed: BTreeSet::new(),
            sent: BTreeMap::new(),
            witnessed: (false, 1),
            seq: 1,
            due: 0,
            position,
            streaming: BTreeMap::new(),
            until: 0,
            challenged: None,
            renewal: None,
            handing: None,
        }
    }

    /// Returns the state after PostgreSQL has been promoted. Earlier acknowledgments do not prove
    /// that a peer has persisted the new era.
    pub(super) fn promoted(&self, start: Lsn) -> Self {
        Self {
            position: start,
            informed: BTreeSet::new(),
            sent: BTreeMap::new(),
            due: 0,
            until: 0,
            ..self.clone()
        }
    }

    /// Adopts a configuration that a majority has accepted.
    pub(super) fn commit(&mut self, new: Configuration<I>) {
        self.committed = new;
        self.witnessed = (false, self.seq);
        self.due = 0;
    }

    /// Returns whether a heartbeat to the witness justifies a write. It does if the other voters
    /// alone are not renewing the lease, or if the witness lacks the current configuration, which
    /// it needs to recognize the primary's step-down.
    fn needs_witness(&self, me: &I, now: Millis, lease: Millis) -> bool {
        let others = |c: &Configuration<I>| self.supported(me, now, c, c.witness.as_ref());
        let mut since = others(&self.committed);
        if let Some(proposed) = self.proposed() {
            since = since.min(others(proposed));
        }
        !self.witnessed.0 || now >= since + lease / 2
    }

    /// Returns the latest time since which a majority of `config` has acknowledged this primary.
    /// The lease starts at that time. Acknowledgments from `excluded` are ignored.
    fn supported(&self, me: &I, now: Millis, of: &Configuration<I>, without: Option<&I>) -> Millis {
        let mut times: Vec<Millis> = of
            .voters
            .iter()
            .map(|v| {
                if v == me {
                    now
                } else if without == Some(v) {
                    0
                } else {
                    self.answered.get(v).copied().unwrap_or(0)
                }
            })
            .collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        times.get(of.voters.len() / 2).copied().unwrap_or(0)
    }
}

impl<I: Id> Node<I> {
    pub(super) fn primary_mut(&mut self) -> Option<&mut Primary<I>> {
        match &mut self.role {
            Role::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    /// Returns the primary state if this instance is the primary or is being promoted.
    fn reign(&mut self) -> Option<&mut Primary<I>> {
        match &mut self.role {
            Role::Primary(primary) => Some(primary),
            Role::Electing(election) => match &mut election.phase {
                Phase::Promoting { primary } => Some(primary),
                _ => None,
            },
            _ => None,
        }
    }

    /// Returns whether this instance is the primary or is being promoted, in which case it grants
    /// no votes.
    pub(super) fn reigns(&self) -> bool {
        match &self.role {
            Role::Primary(_) => true,
            Role::Electing(election) => matches!(election.phase, Phase::Promoting { .. }),
            _ => false,
        }
    }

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
        self.tick_change(now);
    }

    /// Extends the lease as far as the majority's acknowledgments allow. Returns whether the lease
    /// is still valid.
    pub(super) fn renew_lease(&mut self, now: Millis) -> bool {
        let lease = if self.errs(Mistake::LeaseTooLong) {
            self.timing.detection * 2
        } else {
            self.timing.lease
        };
        // A sole voter's lease advances on every tick, so small extensions are skipped.
        let worth = self.timing.heartbeat / 2;
        let me = self.me.clone();
        let Some(primary) = self.reign() else {
            return false;
        };
        let mut supported = primary.supported(&me, now, &primary.committed, None);
        // Once a configuration has been proposed, an election can be based on either one.
        if let Some(proposed) = primary.proposed() {
            supported = supported.min(primary.supported(&me, now, proposed, None));
        }
        let until = supported + lease;
        if until > primary.until + worth && now < until {
            primary.until = until;
            self.effects.push(Effect::Serve { until });
        }
        now < until
    }

    pub(super) fn send_heartbeats(&mut self, now: Millis) {
        let heartbeat = self.timing.heartbeat;
        let history = self.durable.history.clone();
        let audience = self.audience();
        let (me, lease) = (self.me.clone(), self.timing.lease);
        let wished = self.wish.as_ref().and_then(|w| w.witness.clone());
        let Some(primary) = self.reign() else {
            return;
        };
        if now < primary.due {
            return;
        }
        primary.due = now + heartbeat;
        let seq = primary.seq;
        primary.seq += 1;
        primary.sent.insert(seq, now);
        while primary.sent.len() > REMEMBERED {
            primary.sent.pop_first();
        }
        let message = Message::Heartbeat {
            configuration: primary.committed.clone(),
            seq,
            history,
            position: primary.position,
        };
        // Write to the witness only when necessary, so that a healthy store causes no writes.
        let needed = primary.needs_witness(&me, now, lease);
        let voting = [Some(&primary.committed), primary.proposed()]
            .into_iter()
            .flatten()
            .filter_map(|c| c.witness.clone())
            .collect::<BTreeSet<I>>();
        for peer in audience {
            let witness = wished.as_ref() == Some(&peer) || voting.contains(&peer);
            if !witness || (needed && voting.contains(&peer)) {
                self.send(&peer, message.clone());
            }
        }
    }

    pub(super) fn on_heard(
        &mut self,
        now: Millis,
        from: I,
        seq: u64,
        term: Term,
        promised: Term,
        coordinator: Option<&I>,
    ) {
        self.note_term(promised);
        let me = self.me.clone();
        // A joining voter's higher promise also triggers a renewal. Otherwise, it could never
        // accept a configuration.
        let joining = self.wish.as_ref().is_some_and(|w| w.voters.contains(&from));
        let Some(primary) = self.reign() else {
            return;
        };
        if term != primary.committed.term {
            return;
        }
        if promised > term && coordinator != Some(&me) {
            let voter = joining || primary.committed.voters.contains(&from);
            if voter && primary.challenged.is_none_or(|c| c < promised) {
                primary.challenged = Some(promised);
            }
        } else if let Some(sent) = primary.sent.get(&seq).copied() {
            primary.informed.insert(from.clone());
            if primary.committed.witness.as_ref() == Some(&from) && seq >= primary.witnessed.1 {
                primary.witnessed.0 = true;
            }
            let answered = primary.answered.entry(from).or_insert(0);
            *answered = sent.max(*answered);
        }
        self.tick_primary(now);
    }

    pub(super) fn enforce(&mut self, rule: &Rule<I>) {
        if let Some(primary) = self.primary_mut()
            && primary.rule != *rule
        {
            primary.rule = rule.clone();
            self.effects.push(Effect::Enforce(rule.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Durability;

    #[test]
    fn the_witness_is_written_to_only_while_it_is_needed() {
        let configuration = Configuration {
            term: 1,
            version: 2,
            primary: 1_u8,
            voters: BTreeSet::from([1, 2, 9]),
            witness: Some(9),
            sync: Rule::default(),
            durability: Durability::Required,
            may_be_primary: BTreeSet::from([1, 2]),
        };
        let mut primary = Primary::new(configuration.clone(), &BTreeSet::from([1]), 0, 0);
        primary.answered.insert(2, 10_000);
        let needs = |p: &Primary<u8>, now| p.needs_witness(&1, now, 2_000);
        assert!(needs(&primary, 10_001), "the witness lacks the configuration");
        primary.witnessed.0 = true;
        assert!(!needs(&primary, 10_999));
        assert!(needs(&primary, 11_000), "half of the lease has elapsed");
        // The witness stays necessary while only its acknowledgments renew the lease.
        primary.answered.insert(9, 11_900);
        assert!(needs(&primary, 12_000));
        primary.answered.insert(2, 11_950);
        assert!(!needs(&primary, 12_000));
        primary.commit(Configuration {
            version: 3,
            ..configuration
        });
        assert!(needs(&primary, 12_000), "the witness lacks the new configuration");
    }
}
