//! Failover protocol: the last phases of an election. The candidate proposes a configuration that
//! names it as the primary, and promotes PostgreSQL once a majority has accepted it. An
//! administrator can also force a promotion (rules 4 and 11 in `docs/dev/protocol.md`).
//!
//! A *configuration* is the record that the voters agree on: the primary, the voters and the
//! *quorum* (the synchronous standbys that confirm commits). A *term* is an election number.
//!
//! A candidate proposes at most one configuration per term. Promotion also requires that:
//! - the candidate's latest vote is still the one for itself in this term,
//! - PostgreSQL enforces the new quorum, and
//! - the configuration lists the candidate in `may_be_primary`.

use std::collections::BTreeSet;

use super::history::EraHistory;
use super::message::{Effect, FailoverMilestone, Message};
use super::mutations::Mutation;
use super::node::{LocalState, Node};
use super::role::{ElectionPhase, PrimaryState, Role};
use super::types::{Configuration, Durability, Lsn, Millis, SyncQuorum, Term, VoterId};

impl<I: VoterId> Node<I> {
    /// Builds and proposes the new term's configuration, in which the voters that have caught up
    /// are the synchronous standbys.
    pub(super) fn propose_configuration(&mut self, now: Millis) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        let (ElectionPhase::AwaitingCatchUp { caught_up, lagging }, term) =
            (&election.phase, election.term)
        else {
            return;
        };
        let Some(base) = self.tally_votes(election).ok().flatten().map(|o| o.base) else {
            return self.abort_election(
                now,
                "the votes that this instance collected are no longer valid",
            );
        };
        let acks = base.required_acks(caught_up.len());
        let mut members = caught_up.clone();
        let (notice_term, followers) = &self.final_followers;
        if base.durability == Durability::Required
            && *notice_term == base.term
            && caught_up.len() >= acks
        {
            // As in `carried_over_members`, any later election includes a member that has caught
            // up. Lagging followers are added because the old primary waited only for its
            // successor, and cannot confirm commits until it has restarted. Other lagging voters
            // are left out: they could need hours to catch up, during which no election could
            // succeed without them.
            members.extend(lagging.intersection(followers).cloned());
        }
        let mut configuration = Configuration {
            term,
            version: 1,
            primary: self.me.clone(),
            sync: SyncQuorum { members, acks },
            ..base
        };
        // The operator may have permitted this instance since the last primary served.
        configuration.may_be_primary.insert(self.me.clone());
        self.submit_proposal(now, configuration);
    }

    /// Persists `configuration`, has PostgreSQL load its quorum, and asks the voters to accept it.
    pub(super) fn submit_proposal(&mut self, now: Millis, configuration: Configuration<I>) {
        // Do not propose after a higher promise, or while one is being made.
        let holds_term = self.persistent.promised == configuration.term
            && self.persistent.coordinator.as_ref() == Some(&self.me)
            && !self.detaching;
        if !holds_term {
            return self.abort_election(now, "another election is in progress");
        }
        self.observe_configuration(&configuration);
        self.persistent.configuration = Some(configuration.clone());
        self.persistent.complete_wal = None;
        self.persist();
        self.effects
            .push(Effect::EnforceQuorum(configuration.sync.clone()));
        self.enter_phase(
            now,
            ElectionPhase::Accepting {
                configuration,
                accepted: BTreeSet::from([self.me.clone()]),
                enforced: false,
                sent_at: now,
            },
        );
        self.request_acceptance(now);
    }

    /// Returns the eras of the candidate's WAL, followed by the era that it would begin in `term`.
    /// An era is the WAL range that one term's primary wrote.
    pub(super) fn planned_history(&self, term: Term) -> EraHistory {
        // Omits recorded eras of which no WAL was received.
        self.own_wal().map_or_else(EraHistory::new, |own_wal| {
            self.history_with_planned_era(&own_wal, term)
        })
    }

    pub(super) fn request_acceptance(&mut self, now: Millis) {
        let Role::Electing(election) = &mut self.role else {
            return;
        };
        election.requested_at = now;
        let ElectionPhase::Accepting {
            configuration,
            accepted,
            ..
        } = &election.phase
        else {
            return;
        };
        let (configuration, accepted) = (configuration.clone(), accepted.clone());
        let history = self.planned_history(configuration.term);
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
                if let ElectionPhase::Accepting {
                    configuration,
                    accepted,
                    ..
                } = &mut election.phase
                    && configuration.term_version() == (term, version)
                {
                    accepted.insert(from);
                    self.try_promote(now);
                }
            }
            Role::Primary(_) => self.on_reconfiguration_accepted(now, from, term, version),
            _ => {}
        }
    }

    pub(super) fn on_proposed_quorum_enforced(&mut self, now: Millis, quorum: &SyncQuorum<I>) {
        if let Role::Electing(election) = &mut self.role
            && let ElectionPhase::Accepting {
                configuration,
                enforced,
                ..
            } = &mut election.phase
            && configuration.sync == *quorum
        {
            *enforced = true;
            self.try_promote(now);
        }
    }

    /// Promotes PostgreSQL once a majority has accepted the proposal and the new quorum is
    /// enforced. If the old primary has announced that it is stopping, first waits until it has
    /// stopped or its lease has expired.
    pub(super) fn try_promote(&mut self, now: Millis) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        let ElectionPhase::Accepting {
            configuration,
            accepted,
            enforced,
            sent_at,
        } = &election.phase
        else {
            return;
        };
        let quorum_enforced =
            *enforced || self.has_mutation(Mutation::PromotedBeforeQuorumEnforced);
        let half_suffices = self.has_mutation(Mutation::HalfIsEnough)
            && accepted.len() * 2 >= configuration.voters.len();
        if !quorum_enforced || !(configuration.is_majority(accepted) || half_suffices) {
            return;
        }
        // Leftover processes of the old primary may still serve clients. Wait for its step-down
        // notice, or until its lease has certainly expired.
        if self.is_old_primary_stopping(now)
            && !self.has_mutation(Mutation::PromotedBeforeOldPrimaryExits)
        {
            return;
        }
        let holds_term = self.persistent.promised == configuration.term
            && self.persistent.coordinator.as_ref() == Some(&self.me)
            && !self.detaching;
        if !holds_term && !self.has_mutation(Mutation::PromotedAfterHigherVote) {
            return self.abort_election(now, "another election is in progress");
        }
        let mut primary = PrimaryState::new(configuration.clone(), accepted, *sent_at, 0);
        primary.next_heartbeat_at = sent_at + self.timing.heartbeat_interval;
        let term = configuration.term;
        self.report(FailoverMilestone::Elected { term });
        // The era must be on disk before its first WAL record is written.
        self.persistent.history = self.planned_history(term);
        self.persist();
        self.enter_phase(
            now,
            ElectionPhase::Promoting {
                primary: Box::new(primary),
            },
        );
        self.local = LocalState::Primary;
        // The lease must apply as soon as PostgreSQL can accept writes, which is before the first
        // heartbeat.
        self.renew_lease(now);
        self.effects.push(Effect::Promote);
    }

    pub(super) fn tick_promotion(&mut self, now: Millis, started_at: Millis) {
        if now >= started_at + self.timing.promotion_timeout {
            // Otherwise, a hung disk on this instance would block the election of a healthy one.
            self.abort_election(now, "the promotion of this instance timed out");
        } else if self.renew_lease(now) {
            self.send_heartbeats(now);
        } else {
            // The lease has expired, so the voters may be electing another instance.
            self.abort_election(now, "no majority of voters responded during the promotion");
        }
    }

    /// Starts serving as the primary. PostgreSQL has forked `timeline` at the LSN `start`.
    pub(super) fn on_promoted(&mut self, now: Millis, timeline: u32, start: Lsn) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        let ElectionPhase::Promoting { primary } = &election.phase else {
            return;
        };
        let primary = primary.after_promotion(start);
        let term = primary.committed.term;
        if let Some(era) = self.persistent.history.last_mut()
            && era.term == term
        {
            era.timeline = timeline;
            era.start = start;
        }
        self.persist();
        self.role = Role::Primary(Box::new(primary));
        self.dead_primary_term = None;
        self.holdoff = None;
        self.failed_source = None;
        self.is_stranded = false;
        self.step_down_notice = None;
        self.stopping_primary = None;
        self.suspicion = None;
        self.reset_election_backoff();
        self.report(FailoverMilestone::Promoted { term });
        self.tick_primary(now);
        if self.fenced {
            // An administrator fenced this instance during the promotion.
            self.start_switchover(now, None);
        }
    }

    // --- Forced promotion

    /// Promotes this instance at an administrator's request, regardless of the WAL on other
    /// instances (rule 11). It becomes the only voter, and the other instances rejoin.
    pub(super) fn force_promotion(&mut self, now: Millis) {
        let is_standby = matches!(
            self.local,
            LocalState::Detached { .. } | LocalState::Following { .. }
        );
        if matches!(self.role, Role::Primary(_))
            || self.persistent.configuration.is_none()
            || !is_standby
        {
            return;
        }
        // Even a data directory that is marked as rebuilding is used, because no other is left.
        self.validate_wal();
        // Jump well past the term of any election that this instance may have missed.
        let term = self.highest_term.max(self.persistent.promised) + 1_000;
        // No votes are requested from other instances.
        self.begin_election(now, term, true);
    }

    /// Proposes the configuration of a forced promotion, in which this instance is the only voter.
    pub(super) fn propose_as_sole_voter(&mut self, now: Millis) {
        let (Role::Electing(election), Some(base)) =
            (&self.role, self.persistent.configuration.clone())
        else {
            return;
        };
        if self.own_wal().is_none() {
            return self.abort_election(now, self.missing_wal_reason());
        }
        // The accepted configuration may predate a policy change that permits this instance.
        let permitted = base.may_be_primary.contains(&self.me) || self.is_permitted_by_operator();
        if !permitted || self.is_barred(&self.me) {
            return self.abort_election(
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
            ..base
        };
        configuration.sync = SyncQuorum {
            members: BTreeSet::new(),
            acks: configuration.required_acks(0),
        };
        self.submit_proposal(now, configuration);
    }
}
