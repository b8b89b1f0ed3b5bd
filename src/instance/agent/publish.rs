//! Builds the [`AgentView`], a snapshot of the failover agent's state (such as who is primary, the
//! quorum and the upstream), and publishes it to the instance manager whenever it changes.

use std::collections::BTreeMap;

use tracing::info;

use super::view::AgentView;
use super::{Agent, voter_ids};
use crate::postgres::rewind::UpstreamSource;
use crate::replication::synchronous_standbys;
use domicile_failover::{DesiredMode, Node, last_common_era};
use domicile_shared::clock::boottime_ms;

impl AgentView {
    /// Builds a view of voter `me` from the election state machine alone.
    pub(super) fn from_node(node: &Node<String>, me: &str) -> Self {
        Self {
            me: me.to_owned(),
            desired_mode: node.desired_mode(),
            serving: node.serving_configuration().is_some(),
            configuration: node.persistent_state().configuration.clone(),
            primary_configuration: None,
            history: node.persistent_state().history.clone(),
            primary: None,
            clone_source: None,
            relink_source: None,
            upgrading: node.is_upgrading(),
            upstream: None,
            sync_standby_names: synchronous_standbys::UNSATISFIABLE_QUORUM.to_owned(),
            quorum_effective_since: None,
            rebuilding: node.persistent_state().rebuilding,
            lacks_wal: node.persistent_state().rebuilding
                && node.persistent_state().complete_wal.is_none(),
            is_wal_needed: node.is_wal_needed(),
            is_obtaining_wal: node.is_obtaining_wal(),
            has_held_data: node.persistent_state().rebuilding
                || !node.persistent_state().history.is_empty(),
            addresses: BTreeMap::new(),
            relay_sessions: Vec::new(),
            fenced: false,
            freeze_message: None,
            stall_message: None,
            witness_error: None,
            failover: None,
            may_shut_down: false,
        }
    }
}

impl Agent {
    pub(super) fn publish(&mut self) {
        let primary = self.node.primary(boottime_ms());
        let primary = primary.map(|p| voter_ids::instance_of(p).to_owned());
        if primary.is_some() {
            self.failover_tracker.clear_stall_reason();
        }
        let serving = self.node.serving_configuration().is_some();
        let witness_error = match serving {
            true => self.witness.bucket_error().map(str::to_owned),
            false => self.witness.storage_error(),
        };
        let view = AgentView {
            clone_source: self.clone_source(primary.as_deref()),
            relink_source: match self.node.desired_mode() {
                DesiredMode::RelinkFrom(voter) => self
                    .directory
                    .upstream(voter_ids::instance_of(&voter), self.config.port),
                _ => None,
            },
            primary_configuration: self.clusters.configuration_of_primary(primary.as_deref()),
            primary,
            upstream: self.following.upstream.clone(),
            sync_standby_names: self.applied_quorum.standby_names().to_owned(),
            quorum_effective_since: self
                .applied_quorum
                .effective_since(self.operations.is_changing_quorum()),
            addresses: self.directory.addresses().clone(),
            relay_sessions: self.postgres.relay.connected_peers(),
            fenced: self.requests.fenced,
            stall_message: self.stall_message(),
            witness_error,
            failover: self.failover_tracker.last().cloned(),
            may_shut_down: self
                .shutdown_state
                .may_shut_down(self.node.serving_configuration().is_some()),
            ..AgentView::from_node(&self.node, &self.postgres.me)
        };
        self.view.send_if_modified(|current| {
            let differs = *current != view;
            if current.configuration != view.configuration
                && let Some(c) = &view.configuration
            {
                info!(
                    term = c.term,
                    version = c.version,
                    voters = ?c.voters,
                    acks = c.sync.acks,
                    members = ?c.sync.members,
                    "quorum configuration changed"
                );
            }
            if differs {
                *current = view;
            }
            differs
        });
    }

    /// Returns the source for a clone or rewind: the voter that this candidate has chosen, or else
    /// the primary, unless that is this instance.
    fn clone_source(&self, primary: Option<&str>) -> Option<UpstreamSource> {
        let voter = self.node.rebuild_voter();
        let (name, history) = match voter {
            Some((voter, history)) => (voter_ids::instance_of(voter), history),
            None => (
                primary.filter(|name| *name != self.config.instance)?,
                self.node.primary_history()?,
            ),
        };
        let upstream = self.directory.upstream(name, self.config.port)?;
        let shared = last_common_era(&self.node.persistent_state().history, history);
        Some(UpstreamSource {
            upstream,
            is_standby: voter.is_some(),
            major: self.majors.get(name).copied(),
            shared_timeline: shared.map(|era| era.timeline),
            history: history.clone(),
        })
    }

    /// Describes why there is no primary, as far as this instance knows, including any error of the
    /// witness (the tie-breaking voter).
    fn stall_message(&self) -> Option<String> {
        let reason = self.failover_tracker.stall_reason()?;
        let witness = self
            .node
            .persistent_state()
            .configuration
            .as_ref()?
            .witness
            .as_ref();
        let error = self.witness.error().filter(|_| witness.is_some());
        Some(match error.or(self.witness.bucket_error()) {
            Some(error) => format!("{reason}; the witness is unavailable: {error}"),
            None => reason.to_owned(),
        })
    }
}
