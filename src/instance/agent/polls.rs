//! Schedules the queries that poll PostgreSQL's replication state.
//!
//! Tracks when PostgreSQL last responded and how long each standby has been streaming. No poll
//! starts while another operation is running or queued.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::operations::Operation;
use super::postgres::Standbys;
use super::{Agent, BUSY};
use domicile_failover::{Local, Role, Streaming};

/// Poll interval while no transition is in progress.
const QUIET: Duration = Duration::from_secs(1);

/// State that is kept between polls.
pub(super) struct Polls {
    asked_at: Option<Instant>,
    answered_at: Instant,
    streaming_since: BTreeMap<String, Instant>,
}

impl Polls {
    pub(super) fn new() -> Self {
        Self {
            asked_at: None,
            answered_at: Instant::now(),
            streaming_since: BTreeMap::new(),
        }
    }

    /// Makes the next poll due at once. Called after PostgreSQL has started.
    pub(super) fn restart(&mut self) {
        self.asked_at = None;
    }

    /// Resets the standbys' streaming durations. Called after a promotion.
    pub(super) fn forget_standbys(&mut self) {
        self.streaming_since.clear();
    }

    pub(super) fn note_answer(&mut self) {
        self.answered_at = Instant::now();
    }

    pub(super) fn unanswered(&self) -> Duration {
        self.answered_at.elapsed()
    }

    /// Records which standbys are streaming, and returns the flush LSN and streaming duration of
    /// each.
    pub(super) fn streaming(&mut self, seen: &Standbys) -> BTreeMap<String, Streaming> {
        let now = Instant::now();
        self.streaming_since
            .retain(|name, _| seen.flushed.contains_key(name));
        seen.flushed
            .iter()
            .map(|(name, flushed)| {
                let since = *self.streaming_since.entry(name.clone()).or_insert(now);
                let streaming = Streaming {
                    flushed: *flushed,
                    since: u64::try_from((now - since).as_millis()).unwrap_or(u64::MAX),
                };
                (name.clone(), streaming)
            })
            .collect()
    }
}

impl Agent {
    /// Queues the next poll if it is due.
    pub(super) fn poll_postgres(&mut self) {
        if self.operations.running() || self.operations.waiting() {
            return;
        }
        let Some((question, every)) = self.next_poll() else {
            return;
        };
        // Check for the process last: that reads /proc, and this function runs ten times per
        // second.
        if self.polls.asked_at.is_some_and(|at| at.elapsed() < every)
            || self.postgres.server.process().is_none()
        {
            return;
        }
        self.polls.asked_at = Some(Instant::now());
        self.operations.push(question);
    }

    /// Returns the query to poll with and its interval, which is shorter while the protocol is
    /// waiting for the result.
    fn next_poll(&self) -> Option<(Operation, Duration)> {
        let rebuilding = self.node.durable().rebuilding;
        match self.node.local() {
            Local::Down { .. } if !self.postgres.server.leads() => {
                Some((Operation::Settle, Duration::from_millis(20)))
            }
            Local::Following { upstream, .. } => {
                let catching =
                    matches!(self.node.role(), Role::Electing(_)) || self.node.levelling();
                let every = match (catching, rebuilding) {
                    (true, _) => BUSY,
                    (false, true) => Duration::from_millis(100),
                    (false, false) => QUIET,
                };
                Some((Operation::ReadReceived(upstream.clone()), every))
            }
            Local::Leading => {
                let changing = matches!(self.node.role(), Role::Primary(p) if p.change.is_some());
                let streaming = &self.polls.streaming_since;
                let missing = self.node.serving().is_some_and(|c| {
                    c.copies()
                        .any(|v| *v != self.postgres.me && !streaming.contains_key(v))
                });
                let every = match (changing, missing) {
                    (true, _) => Duration::from_millis(20),
                    (false, true) => Duration::from_millis(200),
                    (false, false) => QUIET,
                };
                // Limit the query's duration, so that a hanging PostgreSQL is detected in time.
                let left = self.patience().saturating_sub(self.polls.unanswered());
                let limit = left.max(Duration::from_millis(500));
                Some((Operation::ReadStandbys(limit), every))
            }
            _ => None,
        }
    }

    /// Returns how long a primary's PostgreSQL may be unresponsive before it is treated as dead.
    pub(super) fn patience(&self) -> Duration {
        Duration::from_secs(u64::from(self.directory.detection_seconds()) * 2)
    }
}
