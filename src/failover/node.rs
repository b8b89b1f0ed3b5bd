//! `Node`, one instance's state in the failover protocol, with which PostgreSQL instances elect
//! their primary. This file has its fields, accessors and shared helpers; [`Node::step`] is the
//! entry point.
//!
//! A *configuration* is the record that the voters agree on: the primary, the voters and the
//! synchronous standbys. A *term* is an election number, as in Raft, and a voter votes by
//! *promising* it to a candidate. An *era* is the WAL range that one term's primary wrote. To
//! *detach* is to stop the WAL receiver (or PostgreSQL, on a primary). To *rebuild* is to rewind or
//! re-clone the data directory. The *witness* is a tie-breaking voter without data.
//!
//! Only [`PersistentState`] survives a crash. It is written to disk before any effect that depends
//! on it.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{Era, EraHistory, MAX_ERAS, newest_eras};
use super::message::{DesiredConfiguration, Effect, FailoverMilestone, Message};
use super::mutations::Mutation;
use super::persistent_state::PersistentState;
use super::rebuild::RebuildSource;
use super::role::{CandidacyHoldoff, ElectionPhase, Role};
use super::timing::Timing;
use super::types::{Configuration, Durability, Lsn, Millis, SyncQuorum, Term, VoterId};

/// The known state of the local PostgreSQL server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum LocalState<I: VoterId> {
    /// PostgreSQL is not running, or has not finished replaying its WAL.
    Down {
        /// The end of the WAL, which is known after a clean shutdown.
        end: Option<Lsn>,
    },
    /// A standby that has no upstream and has replayed all of its WAL.
    Detached {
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
    Primary,
}

/// The mode in which PostgreSQL should run. This is level-triggered state, which the instance
/// manager reads before it starts PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DesiredMode<I: VoterId> {
    /// A standby, started with no upstream.
    Standby,
    /// PostgreSQL is the primary, is being promoted, or has just stopped for a switchover. It is
    /// never started in this mode.
    Primary,
    /// Rebuild the data directory from [`Node::rebuild_voter`], or else as soon as a primary is
    /// serving.
    Rebuild,
    /// Upgrade the data directory to the major version of the given instance.
    RelinkFrom(I),
    /// Stay stopped, because an administrator has fenced the instance.
    Stopped,
}

/// Why an [`Effect::Detach`] is in progress, which determines the action that follows it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum DetachReason<I: VoterId> {
    Vote {
        term: Term,
        to: I,
    },
    Accept {
        configuration: Configuration<I>,
        history: EraHistory,
    },
    /// No action follows the detach.
    Reset,
}

/// The contents of the latest heartbeat from the serving primary.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct LastHeartbeat {
    pub term: Term,
    pub history: EraHistory,
    pub position: Lsn,
}

/// The protocol state machine of one instance.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node<I: VoterId> {
    pub(super) me: I,
    pub(super) timing: Timing,
    pub(super) persistent: PersistentState<I>,
    pub(super) role: Role<I>,
    pub(super) local: LocalState<I>,
    /// When this instance last had contact with the primary.
    pub(super) last_primary_contact: Millis,
    /// When this instance restarted, if that happened between proposing itself as primary and its
    /// promotion. It has forgotten whether the previous primary has stopped. It therefore assumes
    /// that the previous primary, or its leftover processes, can serve for another detection
    /// timeout.
    pub(super) predecessor_unknown_since: Option<Millis>,
    /// The term whose primary is known to be down.
    pub(super) dead_primary_term: Option<Term>,
    /// The term whose primary announced that it has stopped or is stopping, and the successor that
    /// it named.
    pub(super) step_down_notice: Option<(Term, Option<I>)>,
    /// The term in the latest [`Message::SteppedDown`], and the standbys that were streaming from
    /// that primary when it began to stop.
    pub(super) final_followers: (Term, BTreeSet<I>),
    /// The term and identity of a primary that is known to be stopping, and when that became known.
    /// Cleared once that primary is known to have stopped. A newer configuration can be accepted in
    /// the meantime.
    pub(super) stopping_primary: Option<(Term, I, Millis)>,
    /// After a switchover, PostgreSQL stays stopped until this instance has voted, but at most
    /// until this time.
    pub(super) restart_deferred_until: Option<Millis>,
    /// Set while this instance does not run for election, because it waits for another one.
    pub(super) holdoff: Option<CandidacyHoldoff<I>>,
    /// When the primary was first considered down, and how long after that this instance runs for
    /// election.
    pub(super) suspicion: Option<(Millis, Millis)>,
    /// When this instance, while it cannot run for election, next asks for the voters' configuration.
    pub(super) next_inquiry_at: Millis,
    /// The number of this instance's failed elections since a primary last served, capped at the
    /// backoff limit.
    pub(super) failed_elections: u32,
    pub(super) detach_reason: Option<DetachReason<I>>,
    /// The arrival time, sender and content of a vote or pre-vote request that was denied because
    /// the primary still seemed alive.
    pub(super) deferred_request: Option<(Millis, I, Message<I>)>,
    /// The term that this voter promised to a serving primary that is raising its own term (a term
    /// renewal, rule 9 in `docs/dev/protocol.md`).
    pub(super) renewal_term: Option<Term>,
    /// Whether a detach is in progress. Until it completes, this instance does not follow, vote or
    /// promote.
    pub(super) detaching: bool,
    /// The newest known configuration, accepted or not. It determines which voters to contact.
    pub(super) latest_configuration: Option<Configuration<I>>,
    pub(super) last_heartbeat: Option<LastHeartbeat>,
    /// The highest term seen so far.
    pub(super) highest_term: Term,
    /// The candidate, term and target position of the [`Message::CatchUp`] in progress.
    pub(super) catch_up_target: Option<(I, Term, Lsn)>,
    pub(super) desired: Option<DesiredConfiguration<I>>,
    /// Whether an administrator has fenced this instance, which then does not run for election.
    pub(super) fenced: bool,
    /// Whether this instance's volume is full. It then runs for election after all others.
    pub(super) volume_full: bool,
    /// The term in which this instance's promotion failed or its PostgreSQL exited as primary. The
    /// peers are notified once the detach has stopped all remaining processes.
    pub(super) pending_step_down_notice: Option<Term>,
    /// The source of the [`Effect::Rebuild`] in progress.
    pub(super) rebuild: Option<RebuildSource<I>>,
    /// Whether a standby could not stream the WAL that this instance lacks.
    pub(super) is_stranded: bool,
    /// The voter from which this candidate last failed to stream or rebuild.
    pub(super) failed_source: Option<I>,
    /// The (term, version) in the [`super::Event::PermissionConfirmed`] for the current attempt.
    pub(super) confirmed_permission: Option<(Term, u64)>,
    /// Whether an upgrade may have changed the data directory since PostgreSQL last ran.
    pub(super) upgrading: bool,
    /// The WAL end with which PostgreSQL has started after an upgrade, during a detach.
    pub(super) end_after_upgrade: Option<Lsn>,
    /// The upgraded instance from which this standby is being relinked.
    pub(super) relink_source: Option<I>,
    pub(super) rng_state: u64,
    /// The number of eras that a history retains.
    pub(super) max_eras: usize,
    #[cfg(test)]
    pub(super) mutation: Option<Mutation>,
    /// Disables timer-driven actions as a voter, so that the model checker decides when an election
    /// starts.
    #[cfg(test)]
    pub(super) passive: bool,
    /// The effects collected so far, which the current `step` call returns.
    pub(super) effects: Vec<Effect<I>>,
}

impl<I: VoterId> Node<I> {
    /// Creates the node of a newly started instance from the state on its volume. `seed` determines
    /// its random delays.
    #[must_use]
    pub fn new(
        me: I,
        mut persistent: PersistentState<I>,
        timing: Timing,
        now: Millis,
        seed: u64,
    ) -> Self {
        // Earlier versions retained all eras.
        persistent.history = newest_eras(persistent.history, MAX_ERAS);
        // An era that was only planned has no timeline yet. The initial era never has one.
        let last_begun = |era: &&Era| era.timeline > 0 || era.start == 0;
        let last_begun = persistent.history.iter().rev().find(last_begun);
        let last_begun = last_begun.map_or(0, |era| era.term);
        // A term renewal also raises the term without a new era, but its version is not 1.
        let promotion_interrupted = persistent
            .configuration
            .as_ref()
            .is_some_and(|c| c.primary == me && c.term > last_begun && c.version == 1);
        Self {
            highest_term: persistent.promised.max(persistent.term_version().0),
            me,
            timing,
            latest_configuration: persistent.configuration.clone(),
            persistent,
            role: Role::Voter,
            local: LocalState::Down { end: None },
            // This voter may have acknowledged a heartbeat just before the restart, and the
            // primary's lease relies on that.
            last_primary_contact: now,
            predecessor_unknown_since: promotion_interrupted.then_some(now),
            dead_primary_term: None,
            step_down_notice: None,
            final_followers: (0, BTreeSet::new()),
            stopping_primary: None,
            restart_deferred_until: None,
            holdoff: None,
            suspicion: None,
            next_inquiry_at: 0,
            failed_elections: 0,
            detach_reason: None,
            deferred_request: None,
            renewal_term: None,
            detaching: false,
            last_heartbeat: None,
            catch_up_target: None,
            desired: None,
            fenced: false,
            volume_full: false,
            pending_step_down_notice: None,
            rebuild: None,
            is_stranded: false,
            failed_source: None,
            confirmed_permission: None,
            upgrading: false,
            end_after_upgrade: None,
            relink_source: None,
            rng_state: seed | 1,
            max_eras: MAX_ERAS,
            #[cfg(test)]
            mutation: None,
            #[cfg(test)]
            passive: false,
            effects: Vec::new(),
        }
    }

    /// Returns the initial state of a new store's first instance, which is the only voter and
    /// elects itself. Used once per store.
    #[must_use]
    pub fn bootstrap_state(me: &I, durability: Durability) -> PersistentState<I> {
        let mut configuration = Configuration {
            term: 1,
            version: 1,
            primary: me.clone(),
            voters: BTreeSet::from([me.clone()]),
            witness: None,
            sync: SyncQuorum::default(),
            durability,
            may_be_primary: BTreeSet::from([me.clone()]),
        };
        configuration.sync.acks = configuration.required_acks(0);
        PersistentState {
            promised: 1,
            coordinator: Some(me.clone()),
            configuration: Some(configuration),
            history: vec![Era {
                term: 1,
                timeline: 0,
                start: 0,
            }],
            ..PersistentState::default()
        }
    }

    /// Returns the state that is on disk or in a pending [`Effect::Persist`].
    #[must_use]
    pub fn persistent_state(&self) -> &PersistentState<I> {
        &self.persistent
    }

    #[must_use]
    pub fn role(&self) -> &Role<I> {
        &self.role
    }

    #[must_use]
    pub fn local_state(&self) -> &LocalState<I> {
        &self.local
    }

    /// Returns the committed configuration if this instance is serving as the primary.
    #[must_use]
    pub fn serving_configuration(&self) -> Option<&Configuration<I>> {
        match &self.role {
            Role::Primary(primary) => Some(&primary.committed),
            _ => None,
        }
    }

    /// Returns the target of the switchover that this primary is performing.
    #[must_use]
    pub fn switchover_target(&self) -> Option<&I> {
        match &self.role {
            Role::Primary(primary) => primary.switchover.as_ref()?.as_ref(),
            _ => None,
        }
    }

    /// Returns the synchronous quorum that PostgreSQL must enforce: the primary's, or that of this
    /// candidate's pending proposal.
    #[must_use]
    pub fn sync_quorum(&self) -> Option<&SyncQuorum<I>> {
        match &self.role {
            Role::Primary(primary) => Some(&primary.requested_quorum),
            Role::Electing(election) => match &election.phase {
                ElectionPhase::Accepting { configuration, .. } => Some(&configuration.sync),
                _ => None,
            },
            _ => None,
        }
    }

    /// Returns the serving primary: this instance, or one that sent a heartbeat within the
    /// detection timeout.
    #[must_use]
    pub fn primary(&self, now: Millis) -> Option<&I> {
        let configuration = self.persistent.configuration.as_ref()?;
        let is_alive = self
            .last_heartbeat
            .as_ref()
            .is_some_and(|s| s.term == configuration.term)
            && !self.is_primary_silent(now);
        (self.serving_configuration().is_some() || is_alive).then_some(&configuration.primary)
    }

    /// Returns the mode in which PostgreSQL should run.
    #[must_use]
    pub fn desired_mode(&self) -> DesiredMode<I> {
        match &self.relink_source {
            _ if self.local == LocalState::Primary => DesiredMode::Primary,
            _ if self.fenced => DesiredMode::Stopped,
            Some(source) => DesiredMode::RelinkFrom(source.clone()),
            // The vote must include the WAL end, which is unknown while PostgreSQL starts. Without
            // it, the candidate would have to wait for a more distant voter.
            _ if self.restart_deferred_until.is_some() => DesiredMode::Primary,
            _ if self.rebuild.is_some() => DesiredMode::Rebuild,
            _ if self.persistent.rebuilding && self.persistent.history.is_empty() => {
                DesiredMode::Rebuild
            }
            _ => DesiredMode::Standby,
        }
    }

    pub(super) fn persist(&mut self) {
        self.effects.push(Effect::Persist(self.persistent.clone()));
    }

    pub(super) fn send(&mut self, to: &I, message: Message<I>) {
        if *to != self.me {
            self.effects.push(Effect::Send(to.clone(), message));
        }
    }

    pub(super) fn report(&mut self, milestone: FailoverMilestone<I>) {
        self.effects.push(Effect::Report(milestone));
    }

    /// Starts to detach. A new reason replaces the previous one, whose requester will retry.
    /// [`DetachReason::Reset`] has no follow-up action, so it never replaces another reason.
    pub(super) fn detach(&mut self, reason: DetachReason<I>) {
        if !(reason == DetachReason::Reset && self.detach_reason.is_some()) {
            self.detach_reason = Some(reason);
        }
        // A detach in progress also serves the new reason, because this instance neither follows
        // nor promotes before it completes.
        if !self.detaching {
            self.detaching = true;
            self.effects.push(Effect::Detach);
        }
    }

    pub(super) fn observe_term(&mut self, term: Term) {
        self.highest_term = self.highest_term.max(term);
    }

    /// Returns the lowest term that is not known to have been promised.
    pub(super) fn next_term(&self) -> Term {
        self.highest_term.max(self.persistent.promised) + 1
    }

    pub(super) fn observe_configuration(&mut self, configuration: &Configuration<I>) {
        self.observe_term(configuration.term);
        if self
            .latest_configuration
            .as_ref()
            .is_none_or(|l| l.term_version() < configuration.term_version())
        {
            self.latest_configuration = Some(configuration.clone());
        }
    }

    /// Returns whether the primary has been silent for the detection timeout or is known to be
    /// down.
    pub(super) fn is_primary_silent(&self, now: Millis) -> bool {
        let Some(configuration) = &self.persistent.configuration else {
            return true;
        };
        if configuration.primary == self.me {
            return !matches!(self.role, Role::Primary(_))
                && self
                    .predecessor_unknown_since
                    .is_none_or(|since| now >= since + self.timing.detection_timeout);
        }
        self.dead_primary_term == Some(configuration.term)
            || now >= self.last_primary_contact + self.timing.detection_timeout
    }

    /// Returns the time until this instance must act. A primary sends its next heartbeat. If the
    /// primary stays silent, a standby first sends its pre-vote and then runs for election. Returns
    /// `None` if the primary is already considered down.
    #[must_use]
    pub fn time_until_next_action(&self, now: Millis) -> Option<Millis> {
        if let Role::Primary(primary) = &self.role {
            return Some(primary.next_heartbeat_at.saturating_sub(now));
        }
        let configuration = self.persistent.configuration.as_ref()?;
        if configuration.primary == self.me || self.is_primary_silent(now) {
            return None;
        }
        let timeout_at = self.last_primary_contact + self.timing.detection_timeout;
        let pre_vote_at = timeout_at.saturating_sub(self.timing.pre_vote_lead);
        Some(
            if now < pre_vote_at {
                pre_vote_at
            } else {
                timeout_at
            } - now,
        )
    }

    /// Returns the witness if this standby may become primary and has missed two heartbeats. The
    /// witness votes only after it has been observed without a heartbeat for a detection timeout.
    /// Starting to read it this early lets that wait overlap with the standby's own.
    #[must_use]
    pub fn witness_to_read(&self, now: Millis) -> Option<&I> {
        let configuration = self.persistent.configuration.as_ref()?;
        let is_eligible =
            configuration.may_be_primary.contains(&self.me) || self.is_permitted_by_operator();
        let is_eligible_standby = configuration.primary != self.me && is_eligible;
        let missed_heartbeats =
            now >= self.last_primary_contact + self.timing.heartbeat_interval * 2;
        (is_eligible_standby && missed_heartbeats).then_some(configuration.witness.as_ref())?
    }

    /// Returns whether there is direct evidence, as opposed to a timeout, that the primary of
    /// `term` is down. The witness can then vote without waiting for the timeout.
    #[must_use]
    pub fn is_known_dead(&self, term: Term) -> bool {
        self.dead_primary_term == Some(term)
    }

    /// Returns a pseudorandom number below `limit`. The sequence differs between instances.
    pub(super) fn random_below(&mut self, limit: Millis) -> Millis {
        // xorshift64* is good enough for jitter.
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        self.rng_state.wrapping_mul(0x2545_F491_4F6C_DD1D) % limit.max(1)
    }

    /// Returns the end of the local WAL, if it is stable and the instance is not rebuilding.
    pub(super) fn known_wal_end(&self) -> Option<Lsn> {
        if self.persistent.rebuilding {
            return None;
        }
        match &self.local {
            LocalState::Detached { end } => Some(*end),
            LocalState::Down { end } => *end,
            LocalState::Following { .. } | LocalState::Primary => None,
        }
    }

    /// Returns the recipients of heartbeats: all other current and desired voters.
    pub(super) fn peers(&self) -> BTreeSet<I> {
        let mut peers = BTreeSet::new();
        if let Some(configuration) = &self.persistent.configuration {
            peers.extend(configuration.voters.iter().cloned());
        }
        if let Role::Primary(primary) = &self.role {
            peers.extend(primary.committed.voters.iter().cloned());
        }
        if let Some(desired) = &self.desired {
            peers.extend(desired.voters.iter().cloned());
        }
        peers.remove(&self.me);
        peers
    }

    /// Starts streaming from `upstream`. Its `history` is persisted before any WAL is received.
    pub(super) fn follow(&mut self, upstream: &I, history: &EraHistory, end: Lsn) {
        if self.persistent.history != *history {
            self.persistent.history.clone_from(history);
            self.persist();
        }
        self.local = LocalState::Following {
            upstream: upstream.clone(),
            end,
        };
        self.effects.push(Effect::Follow(upstream.clone()));
    }

    /// Returns the newest known configuration, whose voters an election contacts.
    pub(super) fn latest_configuration(&self) -> Option<&Configuration<I>> {
        self.latest_configuration.as_ref()
    }

    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    pub fn set_volume_full(&mut self, is_full: bool) {
        self.volume_full = is_full;
    }

    /// Returns whether a candidate is waiting for this instance to catch up.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        self.catch_up_target.is_some()
    }

    /// Returns the serving primary's eras, from its latest heartbeat.
    #[must_use]
    pub fn primary_history(&self) -> Option<&EraHistory> {
        self.last_heartbeat.as_ref().map(|s| &s.history)
    }

    /// Returns the last reported progress of the streaming standbys. Empty unless this instance is
    /// the primary.
    #[must_use]
    pub fn streaming_standbys(&self) -> BTreeMap<I, super::message::StandbyProgress> {
        match &self.role {
            Role::Primary(primary) => primary.streaming.clone(),
            _ => BTreeMap::new(),
        }
    }
}

impl<I: VoterId> Node<I> {
    /// Returns whether a mutation test has enabled this bug.
    #[cfg(test)]
    pub(super) fn has_mutation(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// Always returns false, because mutations exist only in tests.
    #[cfg(not(test))]
    #[allow(clippy::unused_self)]
    pub(super) const fn has_mutation(&self, _: Mutation) -> bool {
        false
    }
}
