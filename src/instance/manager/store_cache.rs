//! Holds the instance manager's latest copy of the store (the `PrivacyDataStore` resource of its
//! PostgreSQL cluster), and caches it on the data volume.
//!
//! The cache ensures that a restart during an API server outage does not fall back to an older
//! version. Writes happen in the background: the manager shares a thread with the failover agent,
//! which sends the primary's heartbeats. A disk that stalls for seconds would otherwise let the
//! primary's lease (its time limit for serving) expire.

use std::path::Path;
use std::sync::Arc;

use futures::FutureExt as _;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::warn;

use crate::apiserver::store_view;
use crate::multi_cluster::StoreSnapshot;
use crate::multi_cluster::coordination::SharedDocument;
use crate::multi_cluster::remote_clusters::PendingClusters;
use crate::postgres::volume::{self, Volume};
use domicile_api::PrivacyDataStore;

const CACHE_FILE: &str = "store.json";

/// The latest store, and the state of its copy on the volume.
pub(super) struct StoreCache {
    /// `None` if this instance has never received the store.
    pub(super) store: Option<Arc<PrivacyDataStore>>,
    /// The remote Kubernetes clusters that the bootstrap of a new store is still waiting for, read
    /// together with `store`.
    pub(super) pending: PendingClusters,
    /// The operators' state that is merged into `store`.
    pub(super) document: SharedDocument,
    /// Whether the API server has responded since this process started.
    pub(super) live: bool,
    /// The latest version has not been written to the volume yet.
    dirty: bool,
    write_task: Option<JoinHandle<anyhow::Result<()>>>,
    write_error_logged: bool,
}

impl StoreCache {
    /// Loads the cached store from the volume.
    pub(super) fn load(volume: &Volume) -> Self {
        // An unreadable cache is treated as missing, because the API server also has the store.
        let store: Option<PrivacyDataStore> = volume.read_state(CACHE_FILE).unwrap_or_else(|e| {
            warn!(
                error = format!("{e:#}"),
                "failed to load the cached PrivacyDataStore"
            );
            None
        });
        Self {
            store: store.map(Arc::new),
            pending: PendingClusters::default(),
            document: None,
            live: false,
            dirty: false,
            write_task: None,
            write_error_logged: false,
        }
    }

    /// Takes the latest store from the watch. Returns it if a field that the instance reads has
    /// changed.
    pub(super) fn update(
        &mut self,
        snapshots: &mut watch::Receiver<Option<StoreSnapshot>>,
        root: &Path,
    ) -> Option<Arc<PrivacyDataStore>> {
        self.persist_if_dirty(root);
        let snapshot = snapshots.borrow_and_update().clone()?;
        self.live = true;
        self.pending = snapshot.pending;
        let newer = store_view::accept_unless_stale(self.store.as_ref(), &snapshot.store)?;
        self.document = snapshot.document;
        let old = self.store.replace(newer.clone());
        if old.is_some_and(|old| store_view::is_equivalent(&old, &newer)) {
            return None;
        }
        self.dirty = true;
        self.persist_if_dirty(root);
        Some(newer)
    }

    /// Starts writing the store to the volume if it is dirty. A failed write, usually due to a full
    /// volume, is retried.
    fn persist_if_dirty(&mut self, root: &Path) {
        if let Some(task) = self.write_task.take_if(|k| k.is_finished()) {
            match task.now_or_never() {
                Some(Ok(Ok(()))) => self.write_error_logged = false,
                // The version in memory remains valid.
                Some(Ok(Err(e))) if !self.write_error_logged => {
                    warn!(
                        error = format!("{e:#}"),
                        "failed to cache the PrivacyDataStore on the volume"
                    );
                    (self.dirty, self.write_error_logged) = (true, true);
                }
                _ => self.dirty = true,
            }
        }
        if self.dirty
            && self.write_task.is_none()
            && let Some(store) = self.store.clone()
        {
            self.dirty = false;
            let root = root.to_owned();
            let write = move || volume::write_state(&root, CACHE_FILE, store.as_ref());
            self.write_task = Some(tokio::task::spawn_blocking(write));
        }
    }

    /// Returns the failure detection time, or 3 if the store is unknown.
    pub(super) fn detection_seconds(&self) -> u32 {
        self.store
            .as_ref()
            .map_or(3, |s| s.spec.detection_seconds())
    }
}
