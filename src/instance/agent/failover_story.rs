//! Records and logs the milestones of a failover, and the reason why an election is stalled.
//!
//! This state is for reporting only and does not influence the protocol.

use jiff::Timestamp;
use tracing::{info, warn};

use super::view::Failover;
use super::voter_names;
use domicile_api::privacy_data_store::failover_reasons;
use domicile_failover::{Message, Story, Term};

/// The failover in progress, and the last failover that made this instance the primary.
#[derive(Default)]
pub(super) struct FailoverStory {
    current: Failover,
    last: Option<Failover>,
    /// Why no election is being held, or why the last one failed.
    stuck: Option<&'static str>,
    /// Whether the primary has announced a switchover.
    hand_over_announced: bool,
}

impl FailoverStory {
    /// Tracks, from the primary's messages, whether its step-down is a switchover.
    pub(super) fn hear(&mut self, message: &Message<String>) {
        match message {
            Message::Farewell { successor, .. } => self.hand_over_announced = successor.is_some(),
            // Any earlier announcement came from a previous primary's switchover.
            Message::Heartbeat { .. } | Message::Ending { .. } => self.hand_over_announced = false,
            _ => {}
        }
    }

    pub(super) fn note_primary(&mut self) {
        self.stuck = None;
    }

    /// Returns the last failover that made this instance the primary.
    pub(super) fn last(&self) -> Option<&Failover> {
        self.last.as_ref()
    }

    pub(super) fn stuck(&self) -> Option<&'static str> {
        self.stuck
    }

    /// Records and logs a milestone. `term` is the term of this instance's configuration.
    pub(super) fn record(&mut self, story: Story<String>, term: Term) {
        let now = Some(Timestamp::now());
        match story {
            Story::Detected { primary, direct } => {
                let reason = self.reason(term, direct);
                info!(
                    primary,
                    reason, "no active primary; a new one must be elected"
                );
                self.current = Failover {
                    previous: primary.map(|p| voter_names::instance_of(&p).to_owned()),
                    reason,
                    detected: now,
                    ..Failover::default()
                };
            }
            Story::Fenced { term } => {
                info!(
                    term,
                    "the former primary is fenced: enough voters no longer accept it as the primary"
                );
                self.current.fenced = now;
            }
            Story::Elected { term } => {
                info!(term, "elected as primary by a majority of voters");
                self.current.elected = now;
            }
            Story::Promoted { term } => {
                info!(term, "promoted to primary");
                self.current.promoted = now;
                self.current.term = term;
                self.hand_over_announced = false;
                self.last = Some(std::mem::take(&mut self.current));
                self.stuck = None;
            }
            Story::SteppedDown { term, why } => {
                // The watchdog stays on guard until PostgreSQL is gone: this process may be frozen before that.
                warn!(term, reason = why, "stepping down as primary");
            }
            Story::Stuck(why) => {
                if self.stuck != Some(why) {
                    info!(reason = why, "no new primary was elected");
                }
                self.stuck = Some(why);
            }
        }
    }

    /// Returns the reason for the failover, as the API names it. `direct` means that the primary's
    /// failure was observed, rather than inferred from a timeout.
    fn reason(&self, term: Term, direct: bool) -> &'static str {
        if term <= 1 {
            failover_reasons::FOUNDING
        } else if self.hand_over_announced {
            failover_reasons::HAND_OVER
        } else if direct {
            failover_reasons::PRIMARY_DEAD
        } else {
            failover_reasons::PRIMARY_SILENT
        }
    }
}
