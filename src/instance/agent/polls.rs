//! Schedules the queries with which the failover agent polls the local PostgreSQL's replication
//! state.
//!
//! Tracks when PostgreSQL last responded and how long each standby has been streaming. No poll
//! starts while another operation is running or queued.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::Agent;
use super::hang_detector::HangDetector;
use super::operations::Operation;
use super::postgres::ReplicationStatus;
use super::tick::BUSY_TICK_INTERVAL;
use domicile_failover::{LocalState, Role, StandbyProgress};

/// Poll interval while no transition is in progress.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// State that is kept between polls.
pub(super) struct PollState {
    last_poll_at: Option<Instant>,
    pub(super) hang_detector: HangDetector,
    streaming_since: BTreeMap<String, Instant>,
}

impl PollState {
    pub(super) fn new() -> Self {
        Self {
            last_poll_at: None,
            hang_detector: HangDetector::new(Instant::now()),
            streaming_since: BTreeMap::new(),
        }
    }

    /// Makes the next poll due at once. Called after PostgreSQL has started.
    pub(super) fn poll_immediately(&mut self) {
        self.last_poll_at = None;
    }

    /// Resets the standbys' streaming durations. Called after a promotion.
    pub(super) fn reset_standbys(&mut self) {
        self.streaming_since.clear();
    }

    pub(super) fn record_response(&mut self) {
        self.hang_detector = HangDetector::new(Instant::now());
    }

    /// Records which standbys are streaming, and returns the flush LSN and streaming duration of
    /// each.
    pub(super) fn update_streaming(
        &mut self,
        status: &ReplicationStatus,
    ) -> BTreeMap<String, StandbyProgress> {
        let now = Instant::now();
        self.streaming_since
            .retain(|name, _| status.flushed.contains_key(name));
        status
            .flushed
            .iter()
            .map(|(name, flushed)| {
                let since = *self.streaming_since.entry(name.clone()).or_insert(now);
                let streaming = StandbyProgress {
                    flush_lsn: *flushed,
                    streaming_for: u64::try_from((now - since).as_millis()).unwrap_or(u64::MAX),
                };
                (name.clone(), streaming)
            })
            .collect()
    }
}

impl Agent {
    /// Queues the next poll if it is due.
    pub(super) fn poll_postgres(&mut self) {
        if self.operations.is_running() || self.operations.has_queued() {
            return;
        }
        let Some((operation, interval)) = self.next_poll() else {
            return;
        };
        // Check for the process last: that reads /proc, and this function runs ten times per
        // second.
        if self
            .polls
            .last_poll_at
            .is_some_and(|at| at.elapsed() < interval)
            || self.postgres.server.live_postmaster().is_none()
        {
            return;
        }
        self.polls.last_poll_at = Some(Instant::now());
        self.operations.push(operation);
    }

    /// Returns the query to poll with and its interval, which is shorter while the failover
    /// protocol is waiting for the result.
    fn next_poll(&self) -> Option<(Operation, Duration)> {
        let rebuilding = self.node.persistent_state().rebuilding;
        match self.node.local_state() {
            LocalState::Down { .. } if !self.postgres.server.is_writable() => {
                Some((Operation::WaitForReplay, Duration::from_millis(20)))
            }
            LocalState::Following { upstream, .. } => {
                let catching_up =
                    matches!(self.node.role(), Role::Electing(_)) || self.node.is_catching_up();
                let interval = match (catching_up, rebuilding) {
                    (true, _) => BUSY_TICK_INTERVAL,
                    (false, true) => Duration::from_millis(100),
                    (false, false) => IDLE_POLL_INTERVAL,
                };
                Some((Operation::QueryReceivedLsn(upstream.clone()), interval))
            }
            LocalState::Primary => {
                let changing =
                    matches!(self.node.role(), Role::Primary(p) if p.reconfiguration.is_some());
                let streaming = &self.polls.streaming_since;
                let standby_missing = self.node.serving_configuration().is_some_and(|c| {
                    c.data_voters()
                        .any(|v| *v != self.postgres.me && !streaming.contains_key(v))
                });
                let interval = match (changing, standby_missing) {
                    (true, _) => Duration::from_millis(20),
                    (false, true) => Duration::from_millis(200),
                    (false, false) => IDLE_POLL_INTERVAL,
                };
                // Limit the query's duration, so that a hanging PostgreSQL is detected in time.
                let detector = &self.polls.hang_detector;
                let remaining = detector.remaining(Instant::now(), self.unresponsive_timeout());
                let timeout = remaining.max(Duration::from_millis(500));
                Some((Operation::QueryStandbys(timeout), interval))
            }
            _ => None,
        }
    }

    /// Records a failed query on the primary, and returns whether PostgreSQL hangs.
    pub(super) fn detect_hang(&mut self) -> bool {
        let tree = self.postgres.server.process_tree();
        let is_busy = tree.is_some_and(|mut tree| tree.is_busy());
        let timeout = self.unresponsive_timeout();
        let detector = &mut self.polls.hang_detector;
        detector.record_failure(Instant::now(), is_busy, timeout)
    }

    /// Returns how long a primary's PostgreSQL may be unresponsive without being busy.
    fn unresponsive_timeout(&self) -> Duration {
        self.directory.io_timeout() * 2
    }
}
