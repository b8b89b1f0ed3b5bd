//! The failover agent's response to full volumes: a primary switches over to a standby with space,
//! and a standby that has used up its reserve does not stream.
//!
//! Every peer message states whether the sender is short of space, so neither response needs the
//! API server.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::{Agent, voter_ids};
use crate::apiserver::store_view;
use crate::postgres::volume_space::SpaceLevel;
use domicile_api::PrivacyDataStore;
use domicile_failover::Role;

/// The standbys receive the writes that filled the primary's volume. This is the time in which they
/// measure their own volumes and report the result.
const SWITCHOVER_DELAY: Duration = Duration::from_secs(3);

/// The space on the volumes of this instance and its peers.
#[derive(Default)]
pub(super) struct KnownSpace {
    pub(super) level: SpaceLevel,
    full_since: Option<Instant>,
    /// The voters whose last message stated that they are short of space.
    short_peers: BTreeSet<String>,
}

impl KnownSpace {
    pub(super) fn record_peer(&mut self, voter: &str, is_short: bool) {
        if is_short {
            self.short_peers.insert(voter.to_owned());
        } else {
            self.short_peers.remove(voter);
        }
    }
}

impl Agent {
    pub(super) fn set_space_level(&mut self, level: SpaceLevel) {
        let since = self.space.full_since.unwrap_or_else(Instant::now);
        self.space.full_since = level.is_full().then_some(since);
        self.space.level = level;
        self.node.set_volume_full(level.is_full());
    }

    /// Returns the instance that should take over because this primary's volume is full. Its space
    /// is ample, so each such switchover lets writes resume, and equally full volumes cause none.
    pub(super) fn successor_with_space(&self, store: &PrivacyDataStore) -> Option<String> {
        if self.space.full_since?.elapsed() < SWITCHOVER_DELAY {
            return None;
        }
        let name = |voter: &String| voter_ids::instance_of(voter).to_owned();
        let successors = self.node.possible_successors().into_iter();
        successors
            .filter(|voter| !self.space.short_peers.contains(voter))
            .map(|voter| name(&voter))
            .find(|name| !store_view::is_leaving(store, name))
    }

    /// Returns whether streaming could leave this instance unable to replay its WAL, and thus
    /// without a WAL position in the next election. A candidate streams anyway: it runs last, so no
    /// instance with space has won.
    pub(super) fn lacks_space_to_stream(&self) -> bool {
        self.space.level == SpaceLevel::Exhausted && !matches!(self.node.role(), Role::Electing(_))
    }
}
