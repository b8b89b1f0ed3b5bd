//! Builds the [`AgentView`] and publishes it to the rest of the instance whenever it changes.

use std::collections::BTreeMap;

use tracing::info;

use super::view::{AgentView, Origin};
use super::{Agent, voter_names};
use crate::replication::synchronous_rule;
use domicile_failover::{Node, shared};
use domicile_shared::clock::boottime_ms;

impl AgentView {
    /// Builds a view of voter `me` from the protocol's state alone.
    pub(super) fn of(node: &Node<String>, me: &str) -> Self {
        Self {
            me: me.to_owned(),
            wanted: node.wanted(),
            serving: node.serving().is_some(),
            configuration: node.durable().configuration.clone(),
            told: None,
            history: node.durable().history.clone(),
            primary: None,
            source: None,
            following: None,
            rule: synchronous_rule::NOBODY.to_owned(),
            ruled: None,
            rebuilding: node.durable().rebuilding,
            held: node.durable().rebuilding || !node.durable().history.is_empty(),
            addresses: BTreeMap::new(),
            sessions: Vec::new(),
            fenced: false,
            stands_still: None,
            stuck: None,
            no_witness: None,
            failover: None,
            left: false,
        }
    }
}

impl Agent {
    pub(super) fn publish(&mut self) {
        let primary = self.node.primary(boottime_ms());
        let primary = primary.map(|p| voter_names::instance_of(p).to_owned());
        if primary.is_some() {
            self.story.note_primary();
        }
        let serves = self.node.serving().is_some();
        let no_witness = match serves {
            true => self.witness.bucket_trouble().map(str::to_owned),
            false => self.witness.standbys_trouble(),
        };
        let view = AgentView {
            source: primary.as_deref().and_then(|name| self.source(name)),
            told: self.clusters.told(primary.as_deref()),
            primary,
            following: self.following.upstream.clone(),
            rule: self.sync_rule.text().to_owned(),
            ruled: self.sync_rule.since(self.operations.changing_rule()),
            addresses: self.directory.addresses().clone(),
            sessions: self.postgres.relay.ready(),
            fenced: self.requests.fenced,
            stuck: self.why_stuck(),
            no_witness,
            failover: self.story.last().cloned(),
            left: self.departure.complete(self.node.serving().is_some()),
            ..AgentView::of(&self.node, &self.postgres.me)
        };
        self.view.send_if_modified(|now| {
            let differs = *now != view;
            if now.configuration != view.configuration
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
                *now = view;
            }
            differs
        });
    }

    /// Returns the primary as a source for cloning or rewinding, unless this instance is the
    /// primary.
    fn source(&self, primary: &str) -> Option<Origin> {
        if primary == self.config.instance {
            return None;
        }
        let upstream = self.directory.upstream(primary, self.config.port)?;
        let history = self.node.seen_history()?.clone();
        let shared = shared(&self.node.durable().history, &history);
        Some(Origin {
            upstream,
            shared: shared.map(|era| era.timeline),
            history,
        })
    }

    /// Describes why there is no primary, as far as this instance knows.
    fn why_stuck(&self) -> Option<String> {
        let stuck = self.story.stuck()?;
        let witness = self.node.durable().configuration.as_ref()?.witness.as_ref();
        let trouble = self.witness.trouble().filter(|_| witness.is_some());
        Some(match trouble.or(self.witness.bucket_trouble()) {
            Some(trouble) => format!("{stuck}; the witness is unavailable: {trouble}"),
            None => stuck.to_owned(),
        })
    }
}
