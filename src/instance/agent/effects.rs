//! Executes the effects that the election state machine returns to the failover agent: disk writes,
//! peer messages, PostgreSQL operations and log events.
//!
//! Effects are applied strictly in order. In particular, nothing follows a vote until that vote is
//! on disk.

use std::time::Duration;

use tracing::{error, info, warn};

use super::clean_shutdown::Urgency;
use super::envelope::Envelope;
use super::operations::Operation;
use super::upstream::UpstreamState;
use super::{Agent, voter_ids};
use crate::apiserver::store_view;
use crate::postgres::volume_space::SpaceLevel;
use domicile_failover::{Effect, FailoverMilestone, Message, PersistentState};

/// A logical replication slot survives an upgrade only if its consumer has read all changes.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(10);

impl Agent {
    /// Executes one effect. Slow PostgreSQL operations are only queued or started, and report their
    /// results later.
    pub(super) async fn apply_effect(&mut self, effect: Effect<String>) {
        match effect {
            Effect::Persist(state) => self.persist(state).await,
            Effect::Send(to, message) => self.send(to, message),
            Effect::Detach => {
                self.following = UpstreamState::default();
                self.operations.cancel_and_detach(&mut self.postgres).await;
            }
            Effect::Follow(upstream) => self.start_following(&upstream),
            Effect::Rebuild { from, .. } => {
                info!(
                    from,
                    "this standby cannot stream the WAL that it needs; the standby's data directory will be rewound or re-cloned"
                );
                self.following.upstream = None;
            }
            Effect::ConfirmPermission(version) => {
                if let Some(store) = self.directory.store() {
                    self.permission
                        .start(store, self.config.instance.clone(), version);
                }
            }
            Effect::EnforceQuorum(quorum) => self.operations.push(Operation::EnforceQuorum(quorum)),
            Effect::Promote => self.operations.push(Operation::Promote),
            Effect::ExtendLease { until } => {
                if let Some(postmaster) = self.postgres.server.live_postmaster() {
                    // Arm the watchdog first, because a restart resumes PostgreSQL once it has a
                    // deadline.
                    let is_armed = self.lease_guard.extend(postmaster, until);
                    if is_armed || !self.operations.is_restarting() {
                        self.postgres.server.set_lease_deadline(until);
                    }
                }
            }
            // An instance manager that is shutting down would never finish the restart.
            Effect::StopCleanly if self.operations.is_restarting() => {
                let postmaster = self.postgres.server.last_postmaster();
                self.operations
                    .cancel_and_terminate(postmaster, &mut self.postgres)
                    .await;
            }
            Effect::StopCleanly => {
                let successor = self.node.switchover_target().cloned();
                let is_forbidden = self.directory.store().is_some_and(|store| {
                    store_view::is_forbidden_as_primary(&store, &self.config.instance)
                });
                let urgency = if is_forbidden && self.shutdown_state.is_requested() {
                    Urgency::Urgent
                } else {
                    Urgency::Normal
                };
                self.operations
                    .push(Operation::ShutDownCleanly(successor, urgency));
            }
            Effect::Upgrade => {
                info!("stopping PostgreSQL on this primary for a major version upgrade");
                self.operations.push(Operation::Restart(CONSUMER_TIMEOUT));
            }
            Effect::Report(milestone) => {
                if matches!(milestone, FailoverMilestone::Promoted { .. }) {
                    self.polls.reset_standbys();
                    self.shutdown_state.record_promoted();
                }
                self.failover_tracker
                    .record(milestone, self.node.persistent_state().term_version().0);
            }
        }
    }

    /// Writes the durable state, and retries until it succeeds. The agent sends no vote or
    /// heartbeat in the meantime. If the write takes too long, the primary's lease expires and the
    /// watchdog process kills PostgreSQL.
    pub(super) async fn persist(&mut self, state: PersistentState<String>) {
        loop {
            match self.state_file.write(&state) {
                Ok(()) => return,
                Err(e) => error!(
                    error = format!("{e:#}"),
                    "failed to write the election state to the volume; retrying"
                ),
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    fn send(&self, to: String, message: Message<String>) {
        if voter_ids::is_witness(&to) {
            return self.witness.send(to, message);
        }
        let name = voter_ids::instance_of(&to).to_owned();
        let envelope = Envelope {
            from: self.postgres.me.clone(),
            to,
            address: self.config.address,
            major: self.majors.get(&self.config.instance).copied(),
            low_space: self.space.level != SpaceLevel::Ample,
            detection: Some(self.directory.shortest_detection_seconds()),
            message,
        };
        match envelope.encode() {
            Ok(bytes) => {
                self.peers.send(&name, &bytes);
            }
            Err(e) => warn!(error = %e, "failed to encode a message to another instance"),
        }
    }
}
