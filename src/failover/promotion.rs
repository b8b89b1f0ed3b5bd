//! The candidate's proposal and promotion (rule 4), and forced promotion (rule 11).
//!
//! A candidate proposes at most one configuration per term. It is never promoted after it has
//! promised a higher term, before PostgreSQL enforces the new quorum, or unless it is in
//! `may_be_primary`.

use std::collections::BTreeSet;

use super::history::History;
use super::message::{Effect, Message, Story};
use super::node::{Local, Node};
use super::planted::Mistake;
use super::role::{Phase, Primary, Role};
use super::types::{Configuration, Durability, Id, Lsn, Millis, Rule, Term};

impl<I: Id> Node<I> {
    pub(super) fn propose(&mut self, now: Millis) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        let (Phase::Levelling { level, behind }, term) = (&election.phase, election.term) else {
            return;
        };
        let Some(basis) = self.outcome(election).ok().flatten().map(|o| o.basis) else {
            return self.give_up(
                now,
                "the votes that this instance collected are no longer valid",
            );
        };
        let acks = basis.acks(level.len());
        let mut members = level.clone();
        let (reign, followers) = &self.followers;
        if basis.durability == Durability::Required && *reign == basis.term && level.len() >= acks {
            // As in `carried_over_members`, any later election includes a member that has caught
            // up. Lagging followers are added because the old primary waited only for its
            // successor, and cannot confirm commits until it has restarted. Other lagging voters
            // are left out: they could need hours to catch up, during which no election could
            // succeed without them.
            members.extend(behind.intersection(followers).cloned());
        }
        let configuration = Configuration {
            term,
            version: 1,
            primary: self.me.clone(),
            sync: Rule { members, acks },
            ..basis
        };
        self.put_forward(now, configuration);
    }

    pub(super) fn put_forward(&mut self, now: Millis, configuration: Configuration<I>) {
        // Do not propose after a higher promise, or while one is being made.
        let own = self.durable.promised == configuration.term
            && self.durable.coordinator.as_ref() == Some(&self.me)
            && !self.cutting;
        if !own {
            return self.give_up(now, "another election is in progress");
        }
        self.note_configuration(&configuration);
        self.durable.configuration = Some(configuration.clone());
        self.persist();
        self.effects
            .push(Effect::Enforce(configuration.sync.clone()));
        self.enter_phase(
            now,
            Phase::Accepting {
                configuration,
                accepted: BTreeSet::from([self.me.clone()]),
                enforced: false,
                sent: now,
            },
        );
        self.ask_acceptance(now);
    }

    pub(super) fn planned(&self, term: Term) -> History {
        // Omits recorded eras of which no WAL was received.
        self.own_copy()
            .map_or_else(History::new, |own| self.upto(&own, term))
    }

    pub(super) fn ask_acceptance(&mut self, now: Millis) {
        let Role::Electing(election) = &mut self.role else {
            return;
        };
        election.asked = now;
        let Phase::Accepting {
            configuration,
            accepted,
            ..
        } = &election.phase
        else {
            return;
        };
        let (configuration, accepted) = (configuration.clone(), accepted.clone());
        let history = self.planned(configuration.term);
        for voter in configuration.voters.difference(&accepted) {
            self.send(
                voter,
                Message::Accept {
                    configuration: configuration.clone(),
                    history: history.clone(),
                },
            );
        }
    }

    pub(super) fn on_accepted(&mut self, now: Millis, from: I, term: Term, version: u64) {
        match &mut self.role {
            Role::Electing(election) => {
                if let Phase::Accepting {
                    configuration,
                    accepted,
                    ..
                } = &mut election.phase
                    && configuration.at() == (term, version)
                {
                    accepted.insert(from);
                    self.try_promote(now);
                }
            }
            Role::Primary(_) => self.on_change_accepted(now, from, term, version),
            _ => {}
        }
    }

    pub(super) fn election_enforced(&mut self, now: Millis, rule: &Rule<I>) {
        if let Role::Electing(election) = &mut self.role
            && let Phase::Accepting {
                configuration,
                enforced,
                ..
            } = &mut election.phase
            && configuration.sync == *rule
        {
            *enforced = true;
            self.try_promote(now);
        }
    }

    pub(super) fn try_promote(&mut self, now: Millis) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        let Phase::Accepting {
            configuration,
            accepted,
            enforced,
            sent,
        } = &election.phase
        else {
            return;
        };
        let ruled = *enforced || self.errs(Mistake::PromotedUnruled);
        let half =
            self.errs(Mistake::HalfIsEnough) && accepted.len() * 2 >= configuration.voters.len();
        if !ruled || !(configuration.majority(accepted) || half) {
            return;
        }
        // Leftover processes of the old primary may still serve clients. Wait for its step-down
        // notice, or until its lease has certainly expired.
        if self.is_ending(now) && !self.errs(Mistake::PromotedBesideRemains) {
            return;
        }
        let still = self.durable.promised == configuration.term
            && self.durable.coordinator.as_ref() == Some(&self.me)
            && !self.cutting;
        if !still && !self.errs(Mistake::PromotedAfterHigherVote) {
            return self.give_up(now, "another election is in progress");
        }
        let mut primary = Primary::new(configuration.clone(), accepted, *sent, 0);
        primary.due = sent + self.timing.heartbeat;
        let term = configuration.term;
        self.tell(Story::Elected { term });
        // The era must be on disk before its first WAL record is written.
        self.durable.history = self.planned(term);
        self.persist();
        self.enter_phase(
            now,
            Phase::Promoting {
                primary: Box::new(primary),
            },
        );
        self.local = Local::Leading;
        // The lease must apply as soon as PostgreSQL can accept writes, which is before the first
        // heartbeat.
        self.renew_lease(now);
        self.effects.push(Effect::Promote);
    }

    pub(super) fn tick_promotion(&mut self, now: Millis, since: Millis) {
        if now >= since + self.timing.promotion {
            // Otherwise, a hung disk on this instance would block the election of a healthy one.
            self.give_up(now, "the promotion of this instance timed out");
        } else if self.renew_lease(now) {
            self.send_heartbeats(now);
        } else {
            // The lease has expired, so the voters may be electing another instance.
            self.give_up(now, "no majority of voters responded during the promotion");
        }
    }

    pub(super) fn on_promoted(&mut self, now: Millis, timeline: u32, start: Lsn) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        let Phase::Promoting { primary } = &election.phase else {
            return;
        };
        let primary = primary.promoted(start);
        let term = primary.committed.term;
        if let Some(era) = self.durable.history.last_mut()
            && era.term == term
        {
            era.timeline = timeline;
            era.start = start;
        }
        self.persist();
        self.role = Role::Primary(Box::new(primary));
        self.known_dead = None;
        self.successor = None;
        self.farewell = None;
        self.ending = None;
        self.suspected = None;
        self.forget_elections_in_vain();
        self.tell(Story::Promoted { term });
        self.tick_primary(now);
        if self.fenced {
            // An administrator fenced this instance during the promotion.
            self.hand_over(now, None);
        }
    }

    // --- Forced promotion

    /// Promotes this instance at an administrator's request, regardless of the WAL on other
    /// instances (rule 11). It becomes the only voter, and the other instances rejoin.
    pub(super) fn accept_loss(&mut self, now: Millis) {
        let whole = matches!(self.local, Local::Standing { .. } | Local::Following { .. });
        if matches!(self.role, Role::Primary(_)) || self.durable.configuration.is_none() || !whole {
            return;
        }
        // Even a data directory that is marked as rebuilding is used, because no other is left.
        self.durable.rebuilding = false;
        // Jump well past the term of any election that this instance may have missed.
        let term = self.highest_term.max(self.durable.promised) + 1_000;
        // No votes are requested from other instances.
        self.begin_election(now, term, true);
    }

    pub(super) fn propose_alone(&mut self, now: Millis) {
        let (Role::Electing(election), Some(basis)) =
            (&self.role, self.durable.configuration.clone())
        else {
            return;
        };
        if self.own_copy().is_none() {
            return self.give_up(now, "the data directory of this instance is incomplete");
        }
        // The accepted configuration may predate a policy change that permits this instance.
        let wished = self.wish.as_ref();
        let permitted = basis.may_be_primary.contains(&self.me)
            || wished.is_some_and(|w| w.may_be_primary.contains(&self.me));
        if !permitted || self.barred(&self.me) {
            return self.give_up(
                now,
                "the residency policy does not permit this instance to be the primary",
            );
        }
        let mut configuration = Configuration {
            term: election.term,
            version: 1,
            primary: self.me.clone(),
            voters: BTreeSet::from([self.me.clone()]),
            witness: None,
            may_be_primary: BTreeSet::from([self.me.clone()]),
            ..basis
        };
        configuration.sync = Rule {
            members: BTreeSet::new(),
            acks: configuration.acks(0),
        };
        self.put_forward(now, configuration);
    }
}
