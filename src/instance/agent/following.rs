//! Configures the standby to stream from the upstream that the protocol has chosen.
//!
//! If the upstream's address is not known yet, the configuration is deferred until it is.

use tracing::warn;

use super::early_receiver::Expected;
use super::{Agent, voter_names};
use crate::postgres::conninfo::Upstream;
use crate::postgres::settings;
use crate::replication::relay::{Level, Other};
use domicile_failover::Local;
use domicile_shared::clock::boottime_ms;

/// The standby's configured or pending upstream.
#[derive(Default)]
pub(super) struct Following {
    /// The upstream that PostgreSQL is configured with.
    pub(super) upstream: Option<Upstream>,
    /// The elected primary that this instance will follow once it is promoted.
    pub(super) expected: Option<Expected>,
    /// The end of the local WAL when configuring the upstream failed. No WAL has been received
    /// since.
    copy_end: Option<Level>,
}

impl Agent {
    /// Makes `voter` the upstream.
    pub(super) fn begin_following(&mut self, voter: &str) {
        let copy_end = self.copy_end();
        self.following = Following {
            copy_end,
            ..Following::default()
        };
        self.follow(voter, copy_end);
    }

    /// Configures the upstream if an earlier attempt failed because its address was unknown or
    /// PostgreSQL was not running.
    pub(super) fn follow_at_last(&mut self) {
        if !self.operations.running()
            && self.following.upstream.is_none()
            && let Local::Following { upstream, .. } = self.node.local()
            && self.postgres.server.process().is_some()
        {
            let voter = upstream.clone();
            let instance = voter_names::instance_of(&voter);
            if self.directory.addresses().contains_key(instance) {
                self.follow(&voter, self.following.copy_end);
            }
        }
    }

    /// Reconfigures replication if `instance`, whose address has changed, is the upstream.
    pub(super) fn follow_to_new_address(&mut self, instance: &str) {
        if let Some(upstream) = &self.following.upstream
            && upstream.name == instance
            && let Local::Following { upstream, .. } = self.node.local()
        {
            let voter = upstream.clone();
            self.follow(&voter, None);
        }
    }

    /// Reconnects a WAL receiver that started without its slot during an election, if its upstream is the serving primary by now.
    pub(super) fn follow_with_slot(&mut self) {
        if !self.operations.running()
            && self.following.upstream.is_some()
            && let Local::Following { upstream, .. } = self.node.local()
            && self.node.primary(boottime_ms()) == Some(upstream)
        {
            let voter = upstream.clone();
            self.follow(&voter, None);
        }
    }

    /// Points PostgreSQL at `voter`. Pass `wal_end` only if it is certain: WAL that was received in
    /// the meantime may end in a partial record.
    fn follow(&mut self, voter: &str, copy_end: Option<Level>) {
        let instance = voter_names::instance_of(voter);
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
        // Only a serving primary is certain to have a slot for every standby. A catch-up source or
        // a primary that is not yet promoted may be too new to have one, and would reject a request
        // for a missing slot.
        let slot = self
            .node
            .primary(boottime_ms())
            .is_some_and(|p| voter_names::instance_of(p) == instance);
        match self
            .postgres
            .follow(&certificate, &upstream, timeout, slot, copy_end)
        {
            Ok(()) => {
                self.following.upstream = Some(upstream);
                self.following.copy_end = None;
            }
            Err(e) => warn!(
                error = format!("{e:#}"),
                "failed to configure this standby to stream WAL from its upstream instance"
            ),
        }
    }

    /// Returns the end of the local WAL, and the timeline on which the upstream continues from
    /// there.
    fn copy_end(&self) -> Option<Level> {
        let Local::Following { end, .. } = self.node.local() else {
            return None;
        };
        Level::of(&self.node.durable().history, *end)
    }

    /// Tells the relay to open connections in advance to the instances that could become the
    /// upstream.
    pub(super) fn prepare_sessions(&self) {
        let upstream = self.following.upstream.as_ref().map(|u| u.name.as_str());
        let leads = self.node.local() == &Local::Leading;
        let voters = self.node.durable().configuration.iter();
        let others = voters
            .flat_map(|c| &c.voters)
            .map(|voter| voter_names::instance_of(voter))
            .filter(|name| *name != self.config.instance)
            .filter_map(|name| {
                let at = *self.directory.addresses().get(name)?;
                let next = !leads && Some(name) != upstream;
                Some((name.to_owned(), Other { at, next }))
            })
            .collect();
        let silence = settings::replication_timeout(self.directory.detection_seconds());
        self.postgres.relay.attend(others, silence);
    }
}
