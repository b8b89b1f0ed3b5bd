//! Holds the in-memory state that the operator's controller for stores keeps between
//! reconciliations.
//!
//! All of it may be lost on a restart, because the next operator process recovers it from the
//! cluster.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::reflector::Store;

use super::attest::Attestor;
use super::evidence_retries::EvidenceRetries;
use super::residency_violations;
use super::stop_limiter::{StopLimiter, StopMode, StoreId};
use crate::common::context::Context;
use crate::common::lock;
use domicile_api::PrivacyDataStore;

/// The state shared by the reconciliations of all stores.
pub struct StoreControllerState {
    /// The context shared with the other controllers.
    pub ctx: Arc<Context>,
    /// The last known attestation (signed statement of where the data is located) of each store.
    pub attestor: Attestor,
    pub evidence_retries: EvidenceRetries,
    /// The reflector cache of all stores.
    cache: Store<PrivacyDataStore>,
    /// Rate-limits stopping stores for residency violations (running in a forbidden region).
    stop_limiter: Mutex<Option<StopLimiter>>,
    /// The term (election number, as in Raft) of the last reported failover, by store UID. It only
    /// avoids retrying the event on every reconciliation.
    reported_failovers: Mutex<HashMap<String, i64>>,
}

impl StoreControllerState {
    #[must_use]
    pub fn new(ctx: Arc<Context>, cache: Store<PrivacyDataStore>, attestor: Attestor) -> Self {
        Self {
            ctx,
            attestor,
            evidence_retries: EvidenceRetries::default(),
            cache,
            stop_limiter: Mutex::default(),
            reported_failovers: Mutex::default(),
        }
    }

    /// Returns the term of the last failover that was reported for the store with this UID.
    #[must_use]
    pub fn reported_failover_term(&self, uid: &str) -> Option<i64> {
        lock(&self.reported_failovers).get(uid).copied()
    }

    /// Records that the failover of this term has been reported.
    pub fn record_reported_failover(&self, uid: &str, term: i64) {
        lock(&self.reported_failovers).insert(uid.to_owned(), term);
    }

    /// Returns whether a serving store may be stopped now for a residency violation. If so, the
    /// stop counts against the rate limit.
    #[must_use]
    pub fn try_acquire_stop_permit(
        &self,
        store: &PrivacyDataStore,
        mode: StopMode,
        now: Timestamp,
    ) -> bool {
        let mut limiter = lock(&self.stop_limiter);
        let stores = self.cache.state();
        let id = |store: &PrivacyDataStore| StoreId {
            namespace: store.namespace().unwrap_or_default(),
            uid: store.uid().unwrap_or_default(),
        };
        // The statuses are read only once, because a store's users can make it fail again and again.
        let limiter = limiter.get_or_insert_with(|| {
            let stopped = stores
                .iter()
                .filter_map(|other| Some((id(other), residency_violations::stopped_since(other)?)));
            StopLimiter::new(stopped, now)
        });
        if mode == StopMode::Immediate {
            limiter.record_confirmed(id(store), now);
            return true;
        }
        let percent = self.ctx.settings.enforcement_limits.max_stopped_percent;
        limiter.try_acquire(&id(store), stores.len(), percent, now)
    }
}
