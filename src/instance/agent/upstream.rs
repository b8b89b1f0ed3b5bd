//! The failover agent's control of `primary_conninfo`: configures this standby to stream WAL from
//! the upstream instance that the failover protocol has chosen.
//!
//! If the upstream's address is not known yet, the configuration is deferred until it is. It is also
//! deferred while the volume has no space for more WAL.

use tracing::warn;

use super::early_receiver::ExpectedUpstream;
use super::{Agent, voter_ids};
use crate::postgres::conninfo::Upstream;
use crate::postgres::settings;
use crate::replication::relay::{LocalWalEnd, RelayPeer};
use domicile_failover::{Event, LocalState};
use domicile_shared::clock::boottime_ms;

/// The standby's configured or pending upstream.
#[derive(Default)]
pub(super) struct UpstreamState {
    /// The upstream that PostgreSQL is configured with.
    pub(super) upstream: Option<Upstream>,
    /// The elected primary that this instance will follow after that primary's promotion.
    pub(super) expected: Option<ExpectedUpstream>,
    /// The end of the local WAL, kept for a retry until the upstream has been configured. It stays
    /// valid, because no WAL arrives without an upstream.
    wal_end: Option<LocalWalEnd>,
}

impl Agent {
    /// Makes the instance with the voter ID `voter` (`NAME/VOLUME`) the upstream.
    pub(super) fn start_following(&mut self, voter: &str) {
        let wal_end = self.local_wal_end();
        self.following = UpstreamState {
            wal_end,
            ..UpstreamState::default()
        };
        if !self.lacks_space_to_stream() {
            self.follow(voter, wal_end);
        }
    }

    pub(super) async fn relink_if_upstream_upgraded(&mut self) {
        let LocalState::Following { upstream, .. } = self.node.local_state() else {
            return;
        };
        let majors = [&self.config.instance, voter_ids::instance_of(upstream)];
        if let [Some(own), Some(other)] = majors.map(|name| self.majors.get(name))
            && own < other
        {
            self.step(Event::PeerUpgraded(upstream.clone())).await;
        }
    }

    /// Configures the upstream if an earlier attempt failed because its address was unknown,
    /// PostgreSQL was not running or the volume was full.
    pub(super) fn retry_pending_follow(&mut self) {
        if !self.operations.is_running()
            && self.following.upstream.is_none()
            && !self.lacks_space_to_stream()
            && let LocalState::Following { upstream, .. } = self.node.local_state()
            && self.postgres.server.live_postmaster().is_some()
        {
            let voter = upstream.clone();
            let instance = voter_ids::instance_of(&voter);
            if self.directory.addresses().contains_key(instance) {
                self.follow(&voter, self.following.wal_end);
            }
        }
    }

    /// Reconfigures replication if `instance`, whose address has changed, is the upstream.
    pub(super) fn follow_to_new_address(&mut self, instance: &str) {
        if let Some(upstream) = &self.following.upstream
            && upstream.name == instance
            && let LocalState::Following { upstream, .. } = self.node.local_state()
        {
            let voter = upstream.clone();
            self.follow(&voter, None);
        }
    }

    /// Reconnects a WAL receiver that started without its replication slot during an election, if
    /// its upstream is the serving primary by now.
    pub(super) fn follow_with_slot(&mut self) {
        if !self.operations.is_running()
            && self.following.upstream.is_some()
            && let LocalState::Following { upstream, .. } = self.node.local_state()
            && self.node.primary(boottime_ms()) == Some(upstream)
        {
            let voter = upstream.clone();
            self.follow(&voter, None);
        }
    }

    /// Points PostgreSQL at `voter`. Pass `wal_end` only if it is certain: WAL that was received in
    /// the meantime may end in a partial record.
    fn follow(&mut self, voter: &str, wal_end: Option<LocalWalEnd>) {
        let instance = voter_ids::instance_of(voter);
        let (Some(upstream), Some(certificate)) = (
            self.directory.upstream(instance, self.config.port),
            self.certificate.borrow().clone(),
        ) else {
            warn!(
                upstream = voter,
                "this standby cannot stream WAL yet: the upstream instance's address is unknown, or this standby has no TLS certificate"
            );
            return;
        };
        let timeout = settings::replication_timeout(self.directory.detection_seconds());
        // Only a serving primary is certain to have a replication slot for every standby. A
        // catch-up source or a primary that is not yet promoted may be too new to have one, and
        // would reject a request for a missing slot.
        let use_slot = self
            .node
            .primary(boottime_ms())
            .is_some_and(|p| voter_ids::instance_of(p) == instance);
        match self
            .postgres
            .follow(&certificate, &upstream, timeout, use_slot, wal_end)
        {
            Ok(()) => {
                self.following.upstream = Some(upstream);
                self.following.wal_end = None;
            }
            Err(e) => warn!(
                error = format!("{e:#}"),
                "failed to configure this standby to stream WAL from its upstream instance"
            ),
        }
    }

    /// Returns the end of the local WAL, and the timeline on which the upstream continues from
    /// there.
    fn local_wal_end(&self) -> Option<LocalWalEnd> {
        let LocalState::Following { end, .. } = self.node.local_state() else {
            return None;
        };
        LocalWalEnd::from_history(&self.node.persistent_state().history, *end)
    }

    /// Tells the relay (the local proxy for replication from distant instances) to open connections
    /// in advance to the instances that could become the upstream.
    pub(super) fn prepare_relay_sessions(&self) {
        let upstream = self.following.upstream.as_ref().map(|u| u.name.as_str());
        let is_primary = self.node.local_state() == &LocalState::Primary;
        let voters = self.node.persistent_state().configuration.iter();
        let others = voters
            .flat_map(|c| &c.voters)
            .map(|voter| voter_ids::instance_of(voter))
            .filter(|name| *name != self.config.instance)
            .filter_map(|name| {
                let address = *self.directory.addresses().get(name)?;
                let next = !is_primary && Some(name) != upstream;
                Some((
                    name.to_owned(),
                    RelayPeer {
                        address,
                        is_candidate: next,
                    },
                ))
            })
            .collect();
        let timeout = settings::replication_timeout(self.directory.detection_seconds());
        self.postgres.relay.set_peers(others, timeout);
    }
}
