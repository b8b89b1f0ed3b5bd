//! Applies the failover protocol's effects: disk writes, messages, PostgreSQL operations and log
//! events.
//!
//! Effects are applied strictly in order. In particular, nothing follows a promise until that
//! promise is on disk.

use std::time::Duration;

use tracing::{error, info, warn};

use super::envelope::Envelope;
use super::following::Following;
use super::operations::Operation;
use super::{Agent, voter_names};
use domicile_failover::{Durable, Effect, Message, Story};

impl Agent {
    pub(super) async fn carry_out(&mut self, effect: Effect<String>) {
        match effect {
            Effect::Persist(state) => self.persist(state).await,
            Effect::Send(to, message) => self.send(to, message),
            Effect::Cut => {
                self.following = Following::default();
                self.operations.cut(&mut self.postgres).await;
            }
            Effect::Follow(upstream) => self.begin_following(&upstream),
            Effect::Rebuild { from, .. } => {
                info!(
                    from,
                    "this standby cannot replicate from the primary; the standby's data directory will be rewound or re-cloned"
                );
                self.following.upstream = None;
            }
            Effect::Enforce(rule) => self.operations.push(Operation::Enforce(rule)),
            Effect::Promote => self.operations.push(Operation::Promote),
            Effect::Serve { until } => {
                if let Some(postmaster) = self.postgres.server.process() {
                    self.postgres.server.may_serve(until);
                    self.lease_guard.extend(postmaster, until);
                }
            }
            Effect::StopCleanly => {
                let heir = self.node.heir().cloned();
                self.operations.push(Operation::StopCleanly(heir));
            }
            Effect::Tell(story) => {
                if matches!(story, Story::Promoted { .. }) {
                    self.polls.forget_standbys();
                    self.departure.note_promoted();
                }
                self.story.record(story, self.node.durable().at().0);
            }
        }
    }

    /// Writes the durable state, and retries until it succeeds. The agent sends no vote or
    /// heartbeat in the meantime. If the write takes too long, the lease expires and the watchdog
    /// kills PostgreSQL.
    pub(super) async fn persist(&mut self, state: Durable<String>) {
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
        if voter_names::is_witness(&to) {
            return self.witness.ask(to, message);
        }
        let name = voter_names::instance_of(&to).to_owned();
        let envelope = Envelope {
            from: self.postgres.me.clone(),
            to,
            address: self.config.address,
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
