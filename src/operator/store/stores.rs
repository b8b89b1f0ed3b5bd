//! Holds the in-memory state that the store controller keeps between reconciliations.
//!
//! All of it may be lost on a restart, because the next operator process recovers it from the
//! cluster.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::reflector::Store;

use super::attest::Attestor;
use super::outside_copies;
use super::plan::StopOrder;
use super::turns::Turns;
use crate::common::context::Context;
use domicile_api::PrivacyDataStore;

/// The state shared by the reconciliations of all stores.
pub struct Stores {
    /// The context shared with the other controllers.
    pub ctx: Arc<Context>,
    /// The in-memory state of the attestation chains.
    pub attestor: Attestor,
    /// The reflector cache of all stores.
    all: Store<PrivacyDataStore>,
    /// Rate-limits stopping stores for residency violations.
    turns: Mutex<Turns>,
    /// The term of the last reported failover, by store UID. It only avoids retrying the event on
    /// every reconciliation.
    announced: Mutex<HashMap<String, i64>>,
}

impl Stores {
    #[must_use]
    pub fn new(ctx: Arc<Context>, all: Store<PrivacyDataStore>, attestor: Attestor) -> Self {
        Self {
            ctx,
            attestor,
            all,
            turns: Mutex::default(),
            announced: Mutex::default(),
        }
    }

    /// Returns the term of the last failover that was reported for the store with this UID.
    #[must_use]
    pub fn announced_failover(&self, uid: &str) -> Option<i64> {
        let announced = self.announced.lock();
        let announced = announced.unwrap_or_else(PoisonError::into_inner);
        announced.get(uid).copied()
    }

    /// Records that the failover of this term has been reported.
    pub fn remember_announced(&self, uid: &str, term: i64) {
        let announced = self.announced.lock();
        let mut announced = announced.unwrap_or_else(PoisonError::into_inner);
        announced.insert(uid.to_owned(), term);
    }

    /// Returns whether a serving store may be stopped now for a residency violation. If so, the
    /// stop counts against the rate limit.
    #[must_use]
    pub fn may_stop(&self, store: &PrivacyDataStore, word: StopOrder, now: Timestamp) -> bool {
        let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
        let all = self.all.state();
        // Also count the stores that a previous operator process stopped.
        for other in &all {
            if let Some(at) = outside_copies::stopped_since(other) {
                turns.see(&other.uid().unwrap_or_default(), at);
            }
        }
        let uid = store.uid().unwrap_or_default();
        if word == StopOrder::Now {
            turns.grant(&uid, now);
            return true;
        }
        let percent = self.ctx.settings.forbearance.most_stopped;
        turns.take(&uid, all.len(), percent, now)
    }
}
