//! Handles the requests that a user or the operator makes on the `PrivacyDataStore`: switchover,
//! forced promotion with accepted data loss, and fencing an instance with the fence annotation.
//! Runs in the failover agent.
//!
//! A request that had no effect is retried after a delay. Requests for another term (election
//! number) or another instance are ignored.

use std::time::{Duration, Instant};

use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::{Agent, voter_ids};
use crate::apiserver::store_view;
use crate::postgres::session::PostgresSocket;
use domicile_api::PrivacyDataStore;
use domicile_failover::{Event, LocalState, Role};

/// Delay before a request that had no effect is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a requested switchover waits for its target's failover slots (logical replication slots
/// that are synchronized to standbys). A slot without a consumer may never synchronize.
const SLOT_SYNC_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a requested switchover waits for its preliminary checkpoint.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(300);

/// The requests that the agent has acted on.
#[derive(Default)]
pub(super) struct RequestState {
    /// Target instance (empty for any standby), term and time of the last switchover attempt.
    last_switchover: Option<(String, u64, Instant)>,
    /// When the agent last acted on a request to accept data loss.
    loss_accepted_at: Option<Instant>,
    /// Whether this instance is fenced by the fence annotation, and therefore not a candidate.
    pub(super) fenced: bool,
    /// The target of the pending switchover request, and when this primary first saw it.
    pending_switchover: Option<(String, Instant)>,
    /// The target for which the manager has confirmed that it has all failover slots.
    pub(super) slots_ready_on: Option<String>,
    /// The checkpoint that precedes the pending switchover.
    pub(super) checkpoint: Option<AbortOnDropHandle<()>>,
}

impl RequestState {
    /// Records the current switchover request, and returns whether it is still waiting for slot
    /// synchronization.
    fn is_waiting_for_slots(&mut self, target: Option<&str>, now: Instant) -> bool {
        self.pending_switchover
            .take_if(|(pending, _)| Some(pending.as_str()) != target);
        self.slots_ready_on
            .take_if(|ready| Some(ready.as_str()) != target);
        let Some(target) = target else {
            return false;
        };
        let (_, since) = self
            .pending_switchover
            .get_or_insert_with(|| (target.to_owned(), now));
        self.slots_ready_on.is_none() && now.duration_since(*since) < SLOT_SYNC_TIMEOUT
    }
}

impl Agent {
    /// Returns the event for a request that is due, if any. Called repeatedly.
    pub(super) fn process_requests(&mut self) -> Option<Event<String>> {
        let store = self.directory.store()?;
        if let Some(term) = store_view::accepted_loss_term(&store, &self.config.instance)
            && self.node.persistent_state().term_version().0 == term
            && matches!(self.node.role(), Role::Voter | Role::PreVoting { .. })
            && matches!(
                self.node.local_state(),
                LocalState::Detached { .. } | LocalState::Following { .. }
            )
            && self
                .requests
                .loss_accepted_at
                .is_none_or(|at| at.elapsed() >= RETRY_INTERVAL)
        {
            warn!(
                term,
                "forcing a promotion: a user has accepted the loss of acknowledged commits"
            );
            self.requests.loss_accepted_at = Some(Instant::now());
            return Some(Event::AcceptDataLoss);
        }
        self.next_switchover_event(&store)
    }

    /// Returns the event for a switchover that the store requests or a full volume calls for, at
    /// most once per `RETRY_INTERVAL` for the same target and term.
    fn next_switchover_event(&mut self, store: &PrivacyDataStore) -> Option<Event<String>> {
        let checkpoint = self.requests.checkpoint.take();
        // A switchover would abort the restart and become a failover to any standby.
        if self.operations.is_restarting() {
            return None;
        }
        let requested = self
            .node
            .serving_configuration()
            .and(store_view::switchover_target(store));
        let waiting_for_slots = self
            .requests
            .is_waiting_for_slots(requested.as_deref(), Instant::now());
        let configuration = self.node.serving_configuration()?;
        let target = if store_view::is_leaving(store, &self.config.instance) {
            None
        } else if let Some(successor) = self.successor_with_space(store) {
            Some(successor)
        } else {
            let target = store_view::switchover_target(store)?;
            if target == self.config.instance || waiting_for_slots {
                return None;
            }
            Some(target)
        };
        let attempt = (target.clone().unwrap_or_default(), configuration.term);
        let last_attempt = self.requests.last_switchover.as_ref();
        if last_attempt.is_some_and(|(target, term, at)| {
            (target, *term) == (&attempt.0, attempt.1) && at.elapsed() < RETRY_INTERVAL
        }) {
            return None;
        }
        let voter = match &target {
            None => None,
            Some(name) => Some(
                configuration
                    .voters
                    .iter()
                    .find(|v| voter_ids::instance_of(v) == name)?
                    .clone(),
            ),
        };
        let checkpoint = checkpoint.unwrap_or_else(|| {
            let socket = PostgresSocket {
                run_dir: self.config.run_dir.clone(),
                port: self.config.port,
            };
            AbortOnDropHandle::new(tokio::spawn(socket.checkpoint(CHECKPOINT_TIMEOUT)))
        });
        if !checkpoint.is_finished() {
            self.requests.checkpoint = Some(checkpoint);
            return None;
        }
        self.requests.last_switchover = Some((attempt.0, attempt.1, Instant::now()));
        let volume_full = self.space.level.is_full();
        info!(target, volume_full, "starting a switchover");
        Some(Event::Switchover(voter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switchover_waits_for_slots_per_target_until_timeout() {
        let (mut requests, start) = (RequestState::default(), Instant::now());
        assert!(requests.is_waiting_for_slots(Some("s-2"), start));
        requests.slots_ready_on = Some("s-2".into());
        assert!(!requests.is_waiting_for_slots(Some("s-2"), start));
        let later = start + SLOT_SYNC_TIMEOUT;
        assert!(requests.is_waiting_for_slots(Some("s-3"), later));
        assert!(!requests.is_waiting_for_slots(Some("s-3"), later + SLOT_SYNC_TIMEOUT));
    }
}
