//! Failover protocol: replacing a data directory that cannot continue the store's WAL, by a rewind
//! or a clone (rule 8 in `docs/dev/protocol.md`).
//!
//! The source is the serving primary or, if there is none, the voter whose WAL the rebuilding
//! instance chose as a candidate. The instance is marked as rebuilding before its data directory is
//! modified. Its WAL counts in elections again once it has every acknowledged commit.

use super::history::EraHistory;
use super::message::{Effect, WalState};
use super::node::{LocalState, Node};
use super::persistent_state::RebuildStage;
use super::role::{ElectionPhase, HoldoffReason, Role};
use super::types::{Millis, Term, VoterId};

/// Where a rebuild in progress copies from.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum RebuildSource<I: VoterId> {
    Primary,
    /// A voter in this instance's election.
    Voter {
        id: I,
        /// The WAL in its vote.
        wal: WalState,
        /// The eras of that WAL, and a planned one that covers whatever the voter receives later.
        history: EraHistory,
    },
}

impl<I: VoterId> Node<I> {
    /// Returns the voter from which this instance is being rebuilt without a primary, and its eras.
    #[must_use]
    pub fn rebuild_voter(&self) -> Option<(&I, &EraHistory)> {
        match self.rebuild.as_ref()? {
            RebuildSource::Voter { id, history, .. } => Some((id, history)),
            RebuildSource::Primary => None,
        }
    }

    /// Returns whether an election may need this instance's WAL position. Without a configuration,
    /// it may be about to hold the store's first data.
    #[must_use]
    pub fn is_wal_needed(&self) -> bool {
        self.latest_configuration().is_none_or(|config| {
            let is_counted = config.primary == self.me || config.sync.members.contains(&self.me);
            is_counted && !self.persistent.rebuilding
        })
    }

    /// Returns whether only a rebuild can make this instance's WAL valid. A mark of unknown cause
    /// counts, because the WAL may then differ from its recorded eras.
    pub(super) fn needs_rebuild(&self) -> bool {
        self.persistent.rebuilding && !self.is_rebuilt() && self.relink_source.is_none()
    }

    fn is_rebuilt(&self) -> bool {
        self.persistent.rebuild_stage == RebuildStage::Rebuilt
    }

    /// Returns whether this candidate is obtaining WAL from a source that has not failed.
    #[must_use]
    pub fn is_obtaining_wal(&self) -> bool {
        self.persistent.complete_wal.is_some() && self.failed_source.is_none()
    }

    /// Returns the WAL that a completed rebuild has left, which does not count in elections yet.
    pub(super) fn rebuilt_wal(&self) -> Option<WalState> {
        let LocalState::Detached { end } = self.local else {
            return None;
        };
        self.is_rebuilt().then(|| WalState {
            end,
            history: self.persistent.history.clone(),
        })
    }

    /// Persists that this instance votes without a WAL position from now on.
    pub(super) fn invalidate_wal(&mut self) {
        if self.is_rebuilt() {
            self.persistent.rebuild_stage = RebuildStage::Unknown;
        } else if self.persistent.rebuilding {
            return;
        }
        self.persistent.rebuilding = true;
        self.persist();
    }

    /// Lets this instance's WAL count in elections again.
    pub(super) fn validate_wal(&mut self) {
        self.persistent.rebuild_stage = RebuildStage::Unknown;
        self.persistent.rebuilding = false;
        self.persist();
    }

    /// Decides whether the WAL of a detached standby counts in elections. WAL of unknown origin must
    /// not, and a rebuilt one does once it includes what this instance's last election found.
    pub(super) fn check_detached_wal(&mut self) {
        let LocalState::Detached { end } = self.local else {
            return;
        };
        let complete = self.persistent.complete_wal.as_ref();
        if self.persistent.has_unknown_wal(end) {
            self.invalidate_wal();
        } else if complete
            .zip(self.rebuilt_wal())
            .is_some_and(|(c, own)| c.is_included_in(&own))
        {
            self.validate_wal();
        }
    }

    /// Rebuilds from the upstream if that is the primary. Otherwise, the local WAL stays valid,
    /// because an election may need this instance's position.
    pub(super) fn on_streaming_rejected(&mut self, now: Millis) {
        let LocalState::Following { upstream, .. } = &self.local else {
            return;
        };
        if self.primary(now) == Some(upstream) {
            return self.rebuild_from_primary();
        }
        self.is_stranded = self.persistent.complete_wal.is_some();
        if matches!(&self.role, Role::Electing(e) if matches!(e.phase, ElectionPhase::FetchingWal { .. }))
        {
            self.abort_election(
                now,
                "this instance is too far behind to stream the missing WAL",
            );
        }
    }

    pub(super) fn on_data_unusable(&mut self, now: Millis) {
        if self.is_primary_or_promoting() {
            return;
        }
        self.abort_election_up_to(now, Term::MAX);
        if self.persistent.rebuild_stage != RebuildStage::Unusable {
            self.persistent.rebuilding = true;
            self.persistent.rebuild_stage = RebuildStage::Unusable;
            self.persist();
        }
        self.rebuild_from_primary();
    }

    /// Marks this instance as rebuilding, and starts the rebuild if a primary is known.
    pub(super) fn rebuild_from_primary(&mut self) {
        if self.role != Role::Voter
            || self.rebuild == Some(RebuildSource::Primary)
            || self.relink_source.is_some()
        {
            return;
        }
        self.invalidate_wal();
        // A primary whose term this instance has abandoned must not displace a voter as the source.
        let is_superseded =
            self.rebuild.is_some() && self.persistent.promised > self.persistent.term_version().0;
        if let Some(config) = &self.persistent.configuration
            && let Some(heartbeat) = &self.last_heartbeat
            && heartbeat.term == config.term
            && config.primary != self.me
            && !is_superseded
        {
            let (from, history) = (config.primary.clone(), heartbeat.history.clone());
            self.start_rebuild(RebuildSource::Primary, from, history);
        }
    }

    /// Ends this instance's election, and rebuilds from the voter `id`, whose vote had `wal`. The
    /// instance runs again when the rebuild ends or the voter stops responding. Others are free to
    /// run in the meantime, because a clone can take hours.
    pub(super) fn rebuild_from_voter(
        &mut self,
        now: Millis,
        id: I,
        wal: WalState,
        history: EraHistory,
    ) {
        self.retry_later(now);
        self.begin_holdoff(id.clone(), now, HoldoffReason::Rebuild);
        self.invalidate_wal();
        // `complete_wal` must be on disk even if the instance was marked before.
        self.persist();
        let is_running = matches!(&self.rebuild, Some(RebuildSource::Voter { id: i, wal: w, .. }) if *i == id && *w == wal);
        if !is_running {
            let source = RebuildSource::Voter {
                id: id.clone(),
                wal,
                history: history.clone(),
            };
            self.start_rebuild(source, id, history);
        }
    }

    fn start_rebuild(&mut self, source: RebuildSource<I>, from: I, history: EraHistory) {
        self.local = LocalState::Down { end: None };
        self.catch_up_target = None;
        self.is_stranded = false;
        self.rebuild = Some(source);
        self.effects.push(Effect::Rebuild { from, history });
    }

    fn end_rebuild(&mut self) {
        self.rebuild = None;
        self.holdoff
            .take_if(|holdoff| holdoff.reason == HoldoffReason::Rebuild);
        self.local = LocalState::Down { end: None };
    }

    pub(super) fn on_rebuilt(&mut self, history: EraHistory) {
        self.end_rebuild();
        self.persistent.rebuild_stage = RebuildStage::Rebuilt;
        self.persistent.rebuilding = true;
        self.persistent.history = history;
        self.persist();
        // Only a heartbeat that arrives after the rebuild can show that this standby has caught up.
        self.last_heartbeat = None;
    }

    /// Steps down or aborts the election after PostgreSQL has exited or a rebuild has failed.
    /// `wiped` means that the data directory is gone too.
    pub(super) fn on_postgres_lost(&mut self, now: Millis, wiped: bool) {
        match &self.role {
            Role::Primary(_) => self.step_down(now, "PostgreSQL stopped on this instance", true),
            Role::Electing(_) => self.abort_election(now, "PostgreSQL stopped on this instance"),
            Role::Voter | Role::PreVoting { .. } => {}
        }
        if let Some((voter, _)) = self.rebuild_voter() {
            self.failed_source = Some(voter.clone());
        }
        self.end_rebuild();
        self.catch_up_target = None;
        if !wiped {
            return;
        }
        self.role = Role::Voter;
        if !self.persistent.rebuilding || !self.persistent.history.is_empty() {
            self.persistent.rebuilding = true;
            self.persistent.rebuild_stage = RebuildStage::Unknown;
            self.persistent.history.clear();
            self.persist();
        }
        if self.primary(now).is_some() {
            self.rebuild_from_primary();
        }
    }
}
