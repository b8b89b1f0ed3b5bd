//! Translates the failover agent's inputs into events for the state machine that elects the
//! PostgreSQL primary. The inputs are messages from other instances, from the witness (the
//! tie-breaking voter without data) and from the instance manager's reconcile loop, which also
//! forwards updates of the store (the `PrivacyDataStore` resource).
//!
//! A sender's instance name is trusted only if it matches the peer's certificate.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tracing::{debug, info, warn};

use super::desired_configuration::desired_configuration;
use super::envelope::Envelope;
use super::operations::Operation;
use super::view::AgentInput;
use super::witness::WitnessEvent;
use super::{Agent, voter_ids};
use crate::apiserver::store_view;
use crate::multi_cluster::report::ClusterReport;
use crate::peers::PeerEvent;
use crate::postgres::settings;
use domicile_api::PrivacyDataStore;
use domicile_failover::{DesiredConfiguration, Effect, Event, Message, Node, Role};
use domicile_shared::clock::boottime_ms;

impl Agent {
    /// Handles a message from another instance, or a change in its reachability. Returns the event
    /// for the state machine, if any.
    pub(super) fn on_peer(&mut self, event: PeerEvent) -> Option<Event<String>> {
        match event {
            PeerEvent::Message { from, body } => {
                let Ok(envelope) = Envelope::decode(&body) else {
                    match ClusterReport::decode(&body) {
                        Some(report) => self.clusters.forward_report(&from, report),
                        None => debug!(from, "failed to decode a message from another instance"),
                    }
                    return None;
                };
                // The certificate identifies only the instance. Also drop messages that are
                // addressed to this instance's previous volume.
                if voter_ids::instance_of(&envelope.from) != from || envelope.to != self.postgres.me
                {
                    return None;
                }
                if self.is_in_local_cluster(&from) {
                    self.learn_address(&from, envelope.address);
                }
                self.majors
                    .extend(envelope.major.map(|major| (from, major)));
                self.space.record_peer(&envelope.from, envelope.low_space);
                let starts_lease = matches!(
                    envelope.message,
                    Message::Heartbeat { .. } | Message::Accept { .. }
                );
                if starts_lease
                    && self
                        .directory
                        .set_primary_detection_seconds(envelope.detection.unwrap_or(0))
                {
                    self.apply_timing();
                }
                self.clusters.record_heartbeat(&envelope.message);
                self.failover_tracker.observe_message(&envelope.message);
                Some(Event::Message {
                    from: envelope.from,
                    message: envelope.message,
                })
            }
            // Behind a load balancer, a refused connection proves nothing. Rely on timeouts and on
            // the instance's own messages.
            PeerEvent::Down { name, .. } if !self.is_directly_reachable(&name) => None,
            PeerEvent::Down { name, reason } => {
                let configuration = self.node.persistent_state().configuration.as_ref()?;
                let voter = configuration
                    .voters
                    .iter()
                    .find(|v| voter_ids::instance_of(v) == name)?
                    .clone();
                debug!(name, why = reason, "another voting instance is down");
                Some(Event::PeerDown(voter))
            }
            PeerEvent::Up { name } => {
                self.send_report_to(&name);
                None
            }
        }
    }

    pub(super) fn on_witness(&mut self, event: WitnessEvent) -> Option<Event<String>> {
        match event {
            WitnessEvent::Response { from, message } => {
                return Some(Event::Message { from, message });
            }
            WitnessEvent::Error(error) => self.witness.set_error(error),
            WitnessEvent::Observed(voter) => {
                if self.witness.record_voter(voter) {
                    let store = self.directory.store()?;
                    return Some(Event::SpecChanged(
                        self.compute_desired_configuration(&store),
                    ));
                }
            }
        }
        None
    }

    pub(super) fn learn_address(&mut self, name: &str, address: IpAddr) {
        if self.directory.set_address(name, address) {
            self.update_peer_addresses();
            self.follow_to_new_address(name);
        }
    }

    pub(super) fn update_peer_addresses(&self) {
        let port = self.config.peers.port();
        let peers = self.directory.peers(&self.config.instance, port);
        self.peers.set_peers(peers);
    }

    /// Handles a message from the instance manager. Returns the event for the state machine, if
    /// any.
    pub(super) async fn on_input(&mut self, input: AgentInput) -> Option<Event<String>> {
        match input {
            AgentInput::Store(store) => return self.on_store_update(store).await,
            AgentInput::Certificate(new) => {
                // The WAL receiver loads the certificate when it next connects.
                if self.following.upstream.is_some()
                    && let Err(e) = new.install_client(&self.config.run_dir)
                {
                    warn!(error = %e, "failed to write the replication client certificate");
                }
                self.certificate.send_replace(Some(new));
            }
            AgentInput::Upgrade if self.operations.is_restarting() => {}
            AgentInput::Upgrade => return Some(Event::Upgrade),
            AgentInput::RelinkEnded => return Some(Event::UpgradeEnded),
            AgentInput::Started { major } => {
                self.majors.insert(self.config.instance.clone(), major);
                self.polls.poll_immediately();
                // A restarted primary stays suspended until the watchdog guards it.
                if let Role::Primary(primary) = self.node.role()
                    && self.operations.is_restarting()
                {
                    let until = primary.lease_expiry;
                    self.apply_effect(Effect::ExtendLease { until }).await;
                }
            }
            AgentInput::RestartPrimary => {
                if self.node.serving_configuration().is_some()
                    && !self.is_busy()
                    && !self.operations.is_restarting()
                {
                    info!("restarting PostgreSQL on this primary to lower parameters");
                    self.operations.push(Operation::Restart(Duration::ZERO));
                }
            }
            AgentInput::Exited {
                postmaster,
                by_agent,
            } => {
                self.postgres.reset_session();
                // If the agent stopped PostgreSQL, the operation that did so reports the exit.
                if !by_agent {
                    if self.node.serving_configuration().is_some() {
                        // The detach that follows kills any remaining processes, while the standbys
                        // detach in parallel.
                        return Some(Event::PostgresLost { wiped: false });
                    }
                    self.operations
                        .cancel_and_terminate(postmaster, &mut self.postgres)
                        .await;
                }
            }
            AgentInput::Space(level) => self.set_space_level(level),
            AgentInput::Wiped => {
                if !self.node.persistent_state().history.is_empty()
                    || !self.node.persistent_state().rebuilding
                {
                    return Some(Event::PostgresLost { wiped: true });
                }
            }
            AgentInput::Bootstrapped => {
                if self.node.persistent_state().configuration.is_none() {
                    info!("bootstrapping a new store with this instance as its first voter");
                    let durable =
                        Node::bootstrap_state(&self.postgres.me, self.directory.durability());
                    self.persist(durable.clone()).await;
                    let now = boottime_ms();
                    let me = self.postgres.me.clone();
                    self.node =
                        Node::new(me, durable, self.directory.timing(), now, rand::random());
                    if let Some(store) = self.directory.store() {
                        return self.on_store_update(store).await;
                    }
                }
            }
            AgentInput::Rebuilt(history) => {
                return Some(Event::Rebuilt { history });
            }
            AgentInput::RebuildFailed => return Some(Event::PostgresLost { wiped: false }),
            AgentInput::DataUnusable => return Some(Event::DataUnusable),
            AgentInput::Stranded => return Some(Event::StreamingRejected),
            AgentInput::UseSlot => self.follow_with_slot(),
            AgentInput::SlotsReadyOn(target) => {
                self.requests.slots_ready_on = Some(target);
                return self.process_requests();
            }
            AgentInput::Shutdown => {
                self.shutdown_state.request_shutdown();
                if self.node.serving_configuration().is_some() {
                    return Some(Event::Switchover(None));
                }
            }
        }
        None
    }

    /// Applies an updated store: peer addresses, timing, the desired configuration and pending
    /// requests.
    async fn on_store_update(&mut self, new: Arc<PrivacyDataStore>) -> Option<Event<String>> {
        let moved = self.directory.replace_store(&new);
        let others = store_view::other_instances(Some(&new), &self.config);
        self.postgres.slots = others.iter().map(|o| settings::slot_name(o)).collect();
        self.postgres.statement_timeout =
            self.config.timing.throttled_statement_timeout(Some(&new));
        self.apply_timing();
        for (name, address) in moved {
            // For a remote instance, the store lags behind the peer connection.
            let is_connected = self.connected_addresses.borrow().contains_key(&name);
            if self.is_in_local_cluster(&name) || !is_connected {
                self.learn_address(&name, address);
            }
        }
        self.peers.set_routable_clusters(self.routable_clusters());
        self.update_peer_addresses();
        let desired = self.compute_desired_configuration(&new);
        self.step(Event::SpecChanged(desired)).await;
        let fence = store_view::is_fenced(&new, &self.config.instance);
        if fence != self.requests.fenced {
            self.requests.fenced = fence;
            self.step(Event::Fence(fence)).await;
        }
        self.process_requests()
    }

    /// Passes the directory's current timing to the protocol and the peer connections.
    pub(super) fn apply_timing(&mut self) {
        self.node.set_timing(self.directory.timing());
        self.peers
            .set_detection_timeout(self.directory.io_timeout());
    }

    /// Returns the voters and primary candidates that `store` calls for, including a witness if one
    /// is needed.
    fn compute_desired_configuration(
        &mut self,
        store: &PrivacyDataStore,
    ) -> DesiredConfiguration<String> {
        self.clusters.desired_computed_for = Some(self.node.persistent_state().term_version());
        // Prefer the configuration in effect over one that the primary has only proposed.
        let current = self.node.serving_configuration();
        let current = current.or(self.node.persistent_state().configuration.as_ref());
        let durability = self.directory.durability();
        let mut desired = desired_configuration(store, current, &self.postgres.me, durability);
        // A witness in the API server would be lost together with this cluster, so it is used only
        // until a remote instance votes.
        let mut voters = current.into_iter().flat_map(|c| &c.voters);
        let is_remote = |v: &String| {
            !voter_ids::is_witness(v) && !self.is_in_local_cluster(voter_ids::instance_of(v))
        };
        let in_bucket = store.spec.witness.is_some();
        if in_bucket || !store.spec.is_multi_cluster() || !voters.any(is_remote) {
            self.witness
                .add_to_configuration(&mut desired, current, in_bucket);
        }
        desired
    }

    /// Recomputes the desired configuration of a multi-cluster store after the current
    /// configuration has changed.
    ///
    /// The voters of a cluster that has not reported yet are taken from the current configuration.
    /// Without this refresh, a new primary would remove voters that joined while it received no
    /// reports.
    pub(super) async fn refresh_desired_configuration(&mut self) {
        if let Some(store) = self.directory.store()
            && store.spec.is_multi_cluster()
            && self.clusters.desired_computed_for
                != Some(self.node.persistent_state().term_version())
        {
            let desired = self.compute_desired_configuration(&store);
            self.step(Event::SpecChanged(desired)).await;
        }
    }
}
