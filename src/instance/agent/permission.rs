//! Reads from the API server whether this instance may be the primary, when the failover protocol
//! cannot rely on the watched copy of the store (the `PrivacyDataStore` resource).

use std::sync::Arc;

use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use crate::apiserver::store_view::{self, StoreReader};
use domicile_api::PrivacyDataStore;
use domicile_failover::{Event, Term};

/// Runs at most one read at a time.
pub(super) struct PermissionCheck {
    reader: Arc<dyn StoreReader>,
    read: Option<AbortOnDropHandle<Option<Event<String>>>>,
}

impl PermissionCheck {
    pub(super) fn new(reader: Arc<dyn StoreReader>) -> Self {
        Self { reader, read: None }
    }

    /// Starts a read, unless one is in progress. `known` is the watched copy, and `version`
    /// identifies the request.
    pub(super) fn start(
        &mut self,
        known: Arc<PrivacyDataStore>,
        instance: String,
        version: (Term, u64),
    ) {
        let reader = self.reader.clone();
        let read = async move {
            let current = reader.read().await.inspect_err(|e| {
                warn!(
                    error = format!("{e:#}"),
                    "failed to check whether this instance may be the primary"
                );
            });
            let current = current.ok()?;
            // With several clusters, `known` has the highest term of any, which the local object may lack.
            if !known.spec.is_multi_cluster() {
                store_view::accept_unless_stale(Some(&known), &current)?;
            }
            let entry = store_view::instance_status(&current, &instance)?;
            let is_permitted = current.metadata.uid == known.metadata.uid
                && entry.may_be_primary == Some(true)
                && entry.leaving != Some(true);
            is_permitted.then_some(Event::PermissionConfirmed(version))
        };
        self.read
            .get_or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(read)));
    }

    /// Waits for the read, and returns the confirmation, if any. Never completes if no read is in
    /// progress. Cancel-safe.
    pub(super) async fn next_event(&mut self) -> Option<Event<String>> {
        let Some(read) = &mut self.read else {
            return std::future::pending().await;
        };
        let event = read.await.ok().flatten();
        self.read = None;
        event
    }
}
