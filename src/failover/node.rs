//! The protocol state of one instance, its accessors, and helpers that several rules share.
//!
//! Only [`PersistentState`] survives a crash. It is written to disk before any effect that depends
//! on it.

use std::collections::{BTreeMap, BTreeSet};

use super::durable::Durable;
use super::history::{Era, History, KEPT, newest};
use super::message::{Effect, Message, Story, WantedConfiguration};
use super::planted::Mistake;
use super::role::{Phase, Role};
use super::standing_back::Successor;
use super::timing::Timing;
use super::types::{Configuration, Durability, Id, Lsn, Millis, Rule, Term};

/// The known state of the local PostgreSQL server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Local<I: Id> {
    /// PostgreSQL is not running, or has not finished replaying its WAL.
    Down {
        /// The end of the WAL, which is known after a clean shutdown.
        end: Option<Lsn>,
    },
    /// A standby that has no upstream and has replayed all of its WAL.
    Standing {
        /// The end of the WAL.
        end: Lsn,
    },
    /// A standby that is streaming or trying to connect.
    Following {
        upstream: I,
        /// The receive position.
        end: Lsn,
    },
    /// PostgreSQL is a primary or is being promoted.
    Leading,
}

/// The mode in which PostgreSQL should run. This is level-triggered state, which the instance
/// manager reads before it starts PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Wanted<I: Id> {
    /// A standby, started with no upstream.
    Standby,
    /// PostgreSQL is the primary, is being promoted, or has just stopped for a switchover. It is
    /// never started in this mode.
    Primary,
    /// Rebuild the data directory from the given instance.
    Copy(I),
    /// Rebuild the data directory as soon as a primary is serving.
    CopyOfAnyone,
    /// Stay stopped, because an administrator has fenced the instance.
    Nothing,
}

/// Why an [`Effect::Detach`] is in progress, which determines the action that follows it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum CutReason<I: Id> {
    Vote {
        term: Term,
        to: I,
    },
    Accept {
        configuration: Configuration<I>,
        history: History,
    },
    /// No action follows the detach.
    Retreat,
}

/// The contents of the latest heartbeat from the serving primary.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PrimarySeen {
    pub term: Term,
    pub history: History,
    pub position: Lsn,
}

/// The protocol state machine of one instance.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node<I: Id> {
    pub(super) me: I,
    pub(super) timing: Timing,
    pub(super) durable: Durable<I>,
    pub(super) role: Role<I>,
    pub(super) local: Local<I>,
    /// When this instance last had contact with the primary.
    pub(super) heard_at: Millis,
    /// The start time, if this instance restarted between proposing itself as primary and its
    /// promotion. It no longer knows whether the previous primary has stopped, so it must assume
    /// that this primary or its leftover processes can serve for another detection timeout.
    pub(super) predecessor_unknown_since: Option<Millis>,
    /// The term whose primary is known to be down.
    pub(super) known_dead: Option<Term>,
    /// The term whose primary announced that it has stopped or is stopping, and the successor that
    /// it named.
    pub(super) farewell: Option<(Term, Option<I>)>,
    /// The term and the followers from the latest [`Message::SteppedDown`].
    pub(super) followers: (Term, BTreeSet<I>),
    /// The term and identity of a primary that is known to be stopping, and when that became known.
    /// Cleared once that primary is known to have stopped. A newer configuration can be accepted in
    /// the meantime.
    pub(super) ending: Option<(Term, I, Millis)>,
    /// After a switchover, PostgreSQL stays stopped until this instance has voted, but at most
    /// until this time.
    pub(super) yields_until: Option<Millis>,
    /// Set while this instance leaves the election to its switchover target.
    pub(super) successor: Option<Successor<I>>,
    /// When the primary was first considered down, and how long after that this instance runs for
    /// election.
    pub(super) suspected: Option<(Millis, Millis)>,
    /// The number of this instance's failed elections since a primary last served, capped at the
    /// backoff limit.
    pub(super) elections_in_vain: u32,
    pub(super) cut_reason: Option<CutReason<I>>,
    /// The arrival time, sender and content of a vote or pre-vote request that was denied because
    /// the primary still seemed alive.
    pub(super) postponed_question: Option<(Millis, I, Message<I>)>,
    /// The term that this voter promised to the serving primary in a renewal (rule 9).
    pub(super) renewing: Option<Term>,
    /// Whether a detach is in progress. Until it completes, this instance does not follow, vote or
    /// promote.
    pub(super) cutting: bool,
    /// The newest known configuration, accepted or not. It determines which voters to contact.
    pub(super) latest_configuration: Option<Configuration<I>>,
    pub(super) primary_seen: Option<PrimarySeen>,
    /// The highest term seen so far.
    pub(super) highest_term: Term,
    /// The candidate, term and target position of the [`Message::CatchUp`] in progress.
    pub(super) levelling: Option<(I, Term, Lsn)>,
    pub(super) wish: Option<WantedConfiguration<I>>,
    pub(super) fenced: bool,
    /// The term in which this instance's promotion failed or its PostgreSQL exited as primary. The
    /// peers are notified once the detach has stopped all remaining processes.
    pub(super) failure_to_announce: Option<Term>,
    /// Whether an [`Effect::Rebuild`] is in progress.
    pub(super) copying: bool,
    pub(super) random: u64,
    /// The number of eras that a history retains.
    pub(super) eras_kept: usize,
    #[cfg(test)]
    pub(super) planted: Option<Mistake>,
    /// Disables timer-driven actions as a voter, so that the model checker decides when an election
    /// starts.
    #[cfg(test)]
    pub(super) passive: bool,
    pub(super) effects: Vec<Effect<I>>,
}

impl<I: Id> Node<I> {
    /// Creates the node of a newly started instance from the state on its volume. `seed` determines
    /// its random delays.
    #[must_use]
    pub fn new(me: I, mut durable: Durable<I>, timing: Timing, now: Millis, seed: u64) -> Self {
        // Earlier versions retained all eras.
        durable.history = newest(durable.history, KEPT);
        // An era that was only planned has no timeline yet. The initial era never has one.
        let began = |era: &&Era| era.timeline > 0 || era.start == 0;
        let began = durable.history.iter().rev().find(began);
        let began = began.map_or(0, |era| era.term);
        // A term renewal also raises the term without a new era, but its version is not 1.
        let unfinished = durable
            .configuration
            .as_ref()
            .is_some_and(|c| c.primary == me && c.term > began && c.version == 1);
        Self {
            highest_term: durable.promised.max(durable.at().0),
            me,
            timing,
            latest_configuration: durable.configuration.clone(),
            durable,
            role: Role::Voter,
            local: Local::Down { end: None },
            // This voter may have acknowledged a heartbeat just before the restart, and the
            // primary's lease relies on that.
            heard_at: now,
            predecessor_unknown_since: unfinished.then_some(now),
            known_dead: None,
            farewell: None,
            followers: (0, BTreeSet::new()),
            ending: None,
            yields_until: None,
            successor: None,
            suspected: None,
            elections_in_vain: 0,
            cut_reason: None,
            postponed_question: None,
            renewing: None,
            cutting: false,
            primary_seen: None,
            levelling: None,
            wish: None,
            fenced: false,
            failure_to_announce: None,
            copying: false,
            random: seed | 1,
            eras_kept: KEPT,
            #[cfg(test)]
            planted: None,
            #[cfg(test)]
            passive: false,
            effects: Vec::new(),
        }
    }

    /// Returns the initial state of a new store's first instance, which is the only voter and
    /// elects itself. Used once per store.
    #[must_use]
    pub fn founding(me: &I, durability: Durability) -> Durable<I> {
        let mut configuration = Configuration {
            term: 1,
            version: 1,
            primary: me.clone(),
            voters: BTreeSet::from([me.clone()]),
            witness: None,
            sync: Rule::default(),
            durability,
            may_be_primary: BTreeSet::from([me.clone()]),
        };
        configuration.sync.acks = configuration.acks(0);
        Durable {
            promised: 1,
            coordinator: Some(me.clone()),
            configuration: Some(configuration),
            rebuilding: false,
            history: vec![Era {
                term: 1,
                timeline: 0,
                start: 0,
            }],
        }
    }

    /// Returns the state that is on disk or in a pending [`Effect::Persist`].
    #[must_use]
    pub fn durable(&self) -> &Durable<I> {
        &self.durable
    }

    #[must_use]
    pub fn role(&self) -> &Role<I> {
        &self.role
    }

    #[must_use]
    pub fn local(&self) -> &Local<I> {
        &self.local
    }

    /// Returns the committed configuration if this instance is serving as the primary.
    #[must_use]
    pub fn serving(&self) -> Option<&Configuration<I>> {
        match &self.role {
            Role::Primary(primary) => Some(&primary.committed),
            _ => None,
        }
    }

    /// Returns the target of the switchover that this primary is performing.
    #[must_use]
    pub fn heir(&self) -> Option<&I> {
        match &self.role {
            Role::Primary(primary) => primary.handing.as_ref()?.as_ref(),
            _ => None,
        }
    }

    /// Returns the synchronous quorum that PostgreSQL must enforce: the primary's, or that of this
    /// candidate's pending proposal.
    #[must_use]
    pub fn rule(&self) -> Option<&Rule<I>> {
        match &self.role {
            Role::Primary(primary) => Some(&primary.rule),
            Role::Electing(election) => match &election.phase {
                Phase::Accepting { configuration, .. } => Some(&configuration.sync),
                _ => None,
            },
            _ => None,
        }
    }

    /// Returns the serving primary: this instance, or one that sent a heartbeat within the
    /// detection timeout.
    #[must_use]
    pub fn primary(&self, now: Millis) -> Option<&I> {
        let configuration = self.durable.configuration.as_ref()?;
        let heard = self
            .primary_seen
            .as_ref()
            .is_some_and(|s| s.term == configuration.term)
            && !self.silent(now);
        (self.serving().is_some() || heard).then_some(&configuration.primary)
    }

    /// Returns the mode in which PostgreSQL should run.
    #[must_use]
    pub fn wanted(&self) -> Wanted<I> {
        match &self.role {
            _ if self.local == Local::Leading => Wanted::Primary,
            _ if self.fenced => Wanted::Nothing,
            // The vote must include the WAL end, which is unknown while PostgreSQL starts. Without
            // it, the candidate would have to wait for a more distant voter.
            _ if self.yields_until.is_some() => Wanted::Primary,
            _ if self.durable.rebuilding && self.copying => self
                .durable
                .configuration
                .as_ref()
                .map_or(Wanted::CopyOfAnyone, |c| Wanted::Copy(c.primary.clone())),
            _ if self.durable.rebuilding && self.durable.history.is_empty() => Wanted::CopyOfAnyone,
            _ => Wanted::Standby,
        }
    }

    pub(super) fn persist(&mut self) {
        self.effects.push(Effect::Persist(self.durable.clone()));
    }

    pub(super) fn send(&mut self, to: &I, message: Message<I>) {
        if *to != self.me {
            self.effects.push(Effect::Send(to.clone(), message));
        }
    }

    pub(super) fn tell(&mut self, story: Story<I>) {
        self.effects.push(Effect::Tell(story));
    }

    /// Starts to detach. A new reason replaces the previous one, whose requester will retry.
    /// [`DetachReason::Reset`] has no follow-up action, so it never replaces another reason.
    pub(super) fn cut(&mut self, reason: CutReason<I>) {
        if !(reason == CutReason::Retreat && self.cut_reason.is_some()) {
            self.cut_reason = Some(reason);
        }
        // A detach in progress also serves the new reason, because this instance neither follows
        // nor promotes before it completes.
        if !self.cutting {
            self.cutting = true;
            self.effects.push(Effect::Cut);
        }
    }

    pub(super) fn note_term(&mut self, term: Term) {
        self.highest_term = self.highest_term.max(term);
    }

    /// Returns the lowest term that is not known to have been promised.
    pub(super) fn next_term(&self) -> Term {
        self.highest_term.max(self.durable.promised) + 1
    }

    pub(super) fn note_configuration(&mut self, configuration: &Configuration<I>) {
        self.note_term(configuration.term);
        if self
            .latest_configuration
            .as_ref()
            .is_none_or(|l| l.at() < configuration.at())
        {
            self.latest_configuration = Some(configuration.clone());
        }
    }

    /// Returns whether the primary has been silent for the detection timeout or is known to be
    /// down.
    pub(super) fn silent(&self, now: Millis) -> bool {
        let Some(configuration) = &self.durable.configuration else {
            return true;
        };
        if configuration.primary == self.me {
            return !matches!(self.role, Role::Primary(_))
                && self
                    .predecessor_unknown_since
                    .is_none_or(|since| now >= since + self.timing.detection);
        }
        self.known_dead == Some(configuration.term) || now >= self.heard_at + self.timing.detection
    }

    /// Returns how much longer the primary can stay silent before this instance must act, first to
    /// send its pre-vote and then to run for election. Returns `None` if the primary is already
    /// considered down or is this instance.
    #[must_use]
    pub fn until_due(&self, now: Millis) -> Option<Millis> {
        let configuration = self.durable.configuration.as_ref()?;
        if configuration.primary == self.me || self.silent(now) {
            return None;
        }
        let dead = self.heard_at + self.timing.detection;
        let asks = dead.saturating_sub(self.timing.early);
        Some(if now < asks { asks } else { dead } - now)
    }

    /// Returns the witness once this eligible standby has missed two heartbeats. Reading the
    /// witness from then on avoids having to observe it for a full detection timeout after the
    /// primary is considered down. Earlier reads are unnecessary.
    #[must_use]
    pub fn witness_to_read(&self, now: Millis) -> Option<&I> {
        let configuration = self.durable.configuration.as_ref()?;
        let follows =
            configuration.primary != self.me && configuration.may_be_primary.contains(&self.me);
        let unheard = now >= self.heard_at + self.timing.heartbeat * 2;
        (follows && unheard).then_some(configuration.witness.as_ref())?
    }

    /// Returns whether there is direct evidence, as opposed to a timeout, that the primary of
    /// `term` is down. The witness can then vote without waiting for the timeout.
    #[must_use]
    pub fn knows_dead(&self, term: Term) -> bool {
        self.known_dead == Some(term)
    }

    /// Returns a pseudorandom number below `limit`. The sequence differs between instances.
    pub(super) fn random_below(&mut self, bound: Millis) -> Millis {
        // xorshift64* is good enough for jitter.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random.wrapping_mul(0x2545_F491_4F6C_DD1D) % bound.max(1)
    }

    /// Returns the end of the local WAL, if it is stable and the instance is not rebuilding.
    pub(super) fn known_end(&self) -> Option<Lsn> {
        if self.durable.rebuilding {
            return None;
        }
        match &self.local {
            Local::Standing { end } => Some(*end),
            Local::Down { end } => *end,
            Local::Following { .. } | Local::Leading => None,
        }
    }

    /// Returns the recipients of heartbeats: all other current and desired voters.
    pub(super) fn audience(&self) -> BTreeSet<I> {
        let mut all = BTreeSet::new();
        if let Some(configuration) = &self.durable.configuration {
            all.extend(configuration.voters.iter().cloned());
        }
        if let Role::Primary(primary) = &self.role {
            all.extend(primary.committed.voters.iter().cloned());
        }
        if let Some(wish) = &self.wish {
            all.extend(wish.voters.iter().cloned());
        }
        all.remove(&self.me);
        all
    }

    /// Starts streaming from `upstream`. Its `history` is persisted before any WAL is received.
    pub(super) fn follow(&mut self, upstream: &I, history: &History, end: Lsn) {
        if self.durable.history != *history {
            self.durable.history.clone_from(history);
            self.persist();
        }
        self.local = Local::Following {
            upstream: upstream.clone(),
            end,
        };
        self.effects.push(Effect::Follow(upstream.clone()));
    }

    /// Returns the newest known configuration, whose voters an election contacts.
    pub(super) fn basis(&self) -> Option<&Configuration<I>> {
        self.latest_configuration.as_ref()
    }

    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    /// Returns whether a candidate is waiting for this instance to catch up.
    #[must_use]
    pub fn levelling(&self) -> bool {
        self.levelling.is_some()
    }

    /// Returns the serving primary's eras, from its latest heartbeat.
    #[must_use]
    pub fn seen_history(&self) -> Option<&History> {
        self.primary_seen.as_ref().map(|s| &s.history)
    }

    /// Returns the last reported progress of the streaming standbys. Empty unless this instance is
    /// the primary.
    #[must_use]
    pub fn streaming(&self) -> BTreeMap<I, super::message::Streaming> {
        match &self.role {
            Role::Primary(primary) => primary.streaming.clone(),
            _ => BTreeMap::new(),
        }
    }
}

impl<I: Id> Node<I> {
    /// Returns whether a mutation test has enabled this bug.
    #[cfg(test)]
    pub(super) fn errs(&self, mistake: Mistake) -> bool {
        self.planted == Some(mistake)
    }

    /// Always returns false, because mutations exist only in tests.
    #[cfg(not(test))]
    #[allow(clippy::unused_self)]
    pub(super) const fn errs(&self, _: Mistake) -> bool {
        false
    }
}
