//! Records and logs the milestones of a failover, and the reason why an election is stalled. The
//! milestones include failure detected, old primary fenced (unable to acknowledge commits),
//! elected and promoted.
//!
//! This state is for reporting only and does not influence the election.

use jiff::Timestamp;
use tracing::{info, warn};

use super::view::FailoverMilestones;
use super::voter_ids;
use domicile_api::privacy_data_store::failover_reasons;
use domicile_failover::{FailoverMilestone, Message, Term};

/// The failover in progress, and the last failover that made this instance the primary.
#[derive(Default)]
pub(super) struct FailoverTracker {
    current: FailoverMilestones,
    last: Option<FailoverMilestones>,
    /// Why no election is being held, or why the last one failed.
    stall_reason: Option<&'static str>,
    /// Whether the primary has announced a switchover.
    switchover_announced: bool,
    /// The term of the last election that an administrator forced.
    forced_term: Option<Term>,
}

impl FailoverTracker {
    /// Tracks, from the primary's messages, whether its step-down is a switchover.
    pub(super) fn observe_message(&mut self, message: &Message<String>) {
        match message {
            Message::SteppedDown { successor, .. } => {
                self.switchover_announced = successor.is_some();
            }
            // Any earlier announcement came from a previous primary's switchover.
            Message::Heartbeat { .. } | Message::Stopping { .. } => {
                self.switchover_announced = false;
            }
            _ => {}
        }
    }

    pub(super) fn clear_stall_reason(&mut self) {
        self.stall_reason = None;
    }

    /// Returns the last failover that made this instance the primary.
    pub(super) fn last(&self) -> Option<&FailoverMilestones> {
        self.last.as_ref()
    }

    pub(super) fn stall_reason(&self) -> Option<&'static str> {
        self.stall_reason
    }

    /// Records and logs a milestone. `term` is the term (election number) of this instance's
    /// configuration.
    pub(super) fn record(&mut self, milestone: FailoverMilestone<String>, term: Term) {
        let now = Some(Timestamp::now());
        match milestone {
            FailoverMilestone::FailureDetected { primary, direct } => {
                let reason = self.failover_reason(term, direct);
                info!(
                    primary,
                    reason, "no active primary; a new one must be elected"
                );
                self.current = FailoverMilestones {
                    previous_primary: primary.map(|p| voter_ids::instance_of(&p).to_owned()),
                    reason,
                    detected_at: now,
                    ..FailoverMilestones::default()
                };
            }
            FailoverMilestone::Forced { term } => self.forced_term = Some(term),
            FailoverMilestone::Fenced { term, primary } => {
                info!(
                    term,
                    "the former primary is fenced: enough voters no longer accept it as the primary"
                );
                self.current.fenced_at = now;
                // The votes can reveal a primary that this instance never had contact with.
                let primary = Some(voter_ids::instance_of(&primary).to_owned());
                if self.current.previous_primary.is_some()
                    && self.current.previous_primary != primary
                {
                    self.current.previous_primary = primary;
                    self.current.detected_at = None;
                }
            }
            FailoverMilestone::Elected { term } => {
                info!(term, "elected as primary by a majority of voters");
                self.current.elected_at = now;
            }
            FailoverMilestone::Promoted { term } => {
                info!(term, "promoted to primary");
                self.current.promoted_at = now;
                self.current.term = term;
                if self.forced_term == Some(term) {
                    self.current.reason = failover_reasons::BY_HAND;
                } else if self.current.reason.is_empty() {
                    // Without a reason, the API server would reject the primary's whole status.
                    self.current.reason = self.failover_reason(term, false);
                }
                self.switchover_announced = false;
                self.last = Some(std::mem::take(&mut self.current));
                self.stall_reason = None;
            }
            FailoverMilestone::SteppedDown {
                term,
                reason: cause,
            } => {
                // The watchdog stays on guard until PostgreSQL is gone: this process may be frozen
                // before that.
                warn!(term, reason = cause, "stepping down as primary");
            }
            FailoverMilestone::Blocked(cause) => {
                if self.stall_reason != Some(cause) {
                    info!(reason = cause, "no new primary was elected");
                }
                self.stall_reason = Some(cause);
            }
        }
    }

    /// Returns the reason for the failover, as the API names it. `direct` means that the primary's
    /// failure was observed, rather than inferred from a timeout. `FOUNDING` is the first election
    /// after `initdb`, and `HAND_OVER` is a switchover.
    fn failover_reason(&self, term: Term, direct: bool) -> &'static str {
        if term <= 1 {
            failover_reasons::FOUNDING
        } else if self.switchover_announced {
            failover_reasons::HAND_OVER
        } else if direct {
            failover_reasons::PRIMARY_DEAD
        } else {
            failover_reasons::PRIMARY_SILENT
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_primary_in_the_votes_as_the_predecessor() {
        let mut tracker = FailoverTracker::default();
        let (primary, direct) = (Some("s-2/b".to_owned()), false);
        tracker.record(FailoverMilestone::FailureDetected { primary, direct }, 5);
        let primary = "s-1/a".to_owned();
        tracker.record(FailoverMilestone::Fenced { term: 7, primary }, 5);
        tracker.record(FailoverMilestone::Promoted { term: 7 }, 7);
        let last = tracker.last().unwrap();
        assert_eq!(
            (last.previous_primary.as_deref(), last.detected_at),
            (Some("s-1"), None)
        );
    }

    fn reason_of_term_7(milestones: &[&FailoverMilestone<String>]) -> &'static str {
        let mut tracker = FailoverTracker::default();
        for &milestone in milestones {
            tracker.record(milestone.clone(), 5);
        }
        tracker.record(FailoverMilestone::Promoted { term: 7 }, 7);
        tracker.last().unwrap().reason
    }

    #[test]
    fn every_promotion_has_a_reason() {
        let crashed = FailoverMilestone::FailureDetected {
            primary: None,
            direct: true,
        };
        let forced = |term| FailoverMilestone::Forced { term };
        assert_eq!(reason_of_term_7(&[]), "PrimarySilent");
        assert_eq!(reason_of_term_7(&[&crashed]), "PrimaryDead");
        assert_eq!(reason_of_term_7(&[&crashed, &forced(7)]), "ByHand");
        assert_eq!(reason_of_term_7(&[&crashed, &forced(6)]), "PrimaryDead");
    }
}
