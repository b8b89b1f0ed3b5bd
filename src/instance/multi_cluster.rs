//! Gives an instance manager a merged view of a store (a `PrivacyDataStore`) that spans several
//! Kubernetes clusters. Below, "cluster" means a Kubernetes cluster.
//!
//! Each cluster's API server lists only the local instances. The instances exchange the rest as
//! [`report`]s, and [`remote_clusters`] merges them into one store object that the other modules
//! read. This module also resolves the DNS names of remote instances, and [`addresses`] selects one
//! address for each. The reports are cached on the volume, so that an instance that restarts while
//! other clusters are unreachable does not forget them.
//!
//! The merged store also has the privileges that the other clusters' operators have declared in the
//! [`coordination`] database.
//!
//! A store in a single cluster is passed through unchanged.
//!
//! Two further modules concern elections of the primary:
//! - `bucket_witness` stores the tie-breaking voter in a bucket that all clusters share.
//! - `disk_identity` discards an instance's votes if its disk was replaced, as by a snapshot
//!   restore.

pub mod addresses;
pub mod bucket_witness;
pub mod coordination;
pub mod disk_identity;
pub mod remote_clusters;
pub mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::lookup_host;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{interval, timeout};
use tracing::{info, warn};

use self::addresses::{ResolvedAddresses, select_addresses};
use self::coordination::SharedDocument;
use self::remote_clusters::{PendingClusters, RemoteClusters};
use self::report::ClusterReport;
use crate::config::InstanceConfig;
use crate::postgres::volume::{self, Volume};
use domicile_api::{PrivacyDataStore, names};
use domicile_coordination::{ClusterView, store_declaration};

/// The file on the volume that caches the reports of other clusters.
const CACHE_FILE: &str = "clusters.json";
/// Interval at which the names of remote instances are resolved.
const DNS_REFRESH_INTERVAL: Duration = Duration::from_secs(15);
const DNS_TIMEOUT: Duration = Duration::from_secs(5);

type StoreView = Option<Arc<PrivacyDataStore>>;

/// The store as merged from all clusters, and which clusters are missing from it.
///
/// Both are published as one value. A reader that combined an older store with a newer `pending`
/// would conclude that every cluster has responded and none has data, and would run `initdb` for a
/// store that already exists.
#[derive(Clone, Debug, PartialEq)]
pub struct StoreSnapshot {
    /// The store, with the instances of all clusters.
    pub store: Arc<PrivacyDataStore>,
    /// The clusters that a new store is still waiting for.
    pub pending: PendingClusters,
    /// The operators' state that is merged into `store`.
    pub document: SharedDocument,
}

impl StoreSnapshot {
    fn merge(
        local: &PrivacyDataStore,
        remotes: &RemoteClusters,
        addresses: &BTreeMap<String, IpAddr>,
        now: Instant,
    ) -> Self {
        let mut store = remotes.merge(local, addresses, now);
        let is_multi_cluster = local.spec.is_multi_cluster();
        if is_multi_cluster {
            coordination::require_erasure_journal(&mut store);
        }
        let mut document = remotes.document.clone().filter(|_| is_multi_cluster);
        if let Some(shared) = document.clone() {
            let view = ClusterView::new(local, shared, BTreeSet::new());
            if let Err(error) = store_declaration::merge_into(&mut store, &view) {
                warn!(%error, "failed to merge the privileges that other clusters need");
                // The snapshot is then never current, so the primary revokes nothing.
                document = None;
            }
        }
        Self {
            store: Arc::new(store),
            pending: remotes.pending_clusters(local, now),
            document,
        }
    }
}

/// Channels to the task that merges the clusters' views. Dropping this value aborts the task.
pub struct MultiClusterView {
    /// The latest snapshot, or `None` until the API server has responded.
    pub snapshot: watch::Receiver<Option<StoreSnapshot>>,
    /// The failure detection time of each remote cluster.
    pub remote_detection_seconds: watch::Receiver<Vec<u32>>,
    /// The encoded report to send to remote instances.
    pub local_report: watch::Receiver<Option<Arc<Vec<u8>>>>,
    /// Accepts the reports of remote instances, with the sender's name.
    pub remote_reports: mpsc::Sender<(String, ClusterReport)>,
    /// The addresses that DNS has for each remote instance.
    pub resolved_addresses: watch::Receiver<ResolvedAddresses>,
    /// Accepts the address of the latest peer connection to each remote instance.
    pub connected_addresses: watch::Sender<BTreeMap<String, IpAddr>>,
    /// Accepts the contents of the local coordination database.
    pub documents: watch::Sender<SharedDocument>,
    task: JoinHandle<()>,
}

impl Drop for MultiClusterView {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Spawns the task that merges the local store with the reports of other clusters.
#[must_use]
pub fn start(
    config: &InstanceConfig,
    volume: &Volume,
    local: watch::Receiver<StoreView>,
) -> MultiClusterView {
    let cached = volume.read_state(CACHE_FILE).unwrap_or_else(|e| {
        warn!(
            error = format!("{e:#}"),
            "failed to load the cached state of the store's instances in other Kubernetes clusters"
        );
        None
    });
    let mut remotes: RemoteClusters = cached.unwrap_or_default();
    let initial = local
        .borrow()
        .clone()
        .map(|local| remotes.localize(&config.instance, local));
    let (now, no_addresses) = (Instant::now(), BTreeMap::new());
    // Compute the initial values here, so that a multi-cluster store never appears to be a
    // single-cluster store, even briefly.
    let detections = initial
        .as_ref()
        .map(|local| remotes.detection_seconds(local, now));
    let (detections_tx, detections) = watch::channel(detections.unwrap_or_default());
    let (snapshot_tx, snapshot) = watch::channel(
        initial.map(|local| StoreSnapshot::merge(&local, &remotes, &no_addresses, now)),
    );
    let (documents_tx, documents) = watch::channel(remotes.document.clone());
    let (report_tx, report) = watch::channel(None);
    let (reports_tx, reports_rx) = mpsc::channel(64);
    let (resolved_tx, resolved) = watch::channel(ResolvedAddresses::new());
    let (connected_tx, connected) = watch::channel(BTreeMap::new());
    let merger = MergeTask {
        config: config.clone(),
        volume_root: volume.root().to_owned(),
        remotes,
        resolved_addresses: resolved_tx,
        connected_addresses: connected,
        documents,
        snapshot: snapshot_tx,
        remote_detection_seconds: detections_tx,
        local_report: report_tx,
        cache_write: None,
        cache_dirty: false,
    };
    MultiClusterView {
        snapshot,
        remote_detection_seconds: detections,
        local_report: report,
        remote_reports: reports_tx,
        resolved_addresses: resolved,
        connected_addresses: connected_tx,
        documents: documents_tx,
        task: tokio::spawn(merger.run(local, reports_rx)),
    }
}

struct MergeTask {
    config: InstanceConfig,
    volume_root: PathBuf,
    remotes: RemoteClusters,
    resolved_addresses: watch::Sender<ResolvedAddresses>,
    connected_addresses: watch::Receiver<BTreeMap<String, IpAddr>>,
    documents: watch::Receiver<SharedDocument>,
    snapshot: watch::Sender<Option<StoreSnapshot>>,
    remote_detection_seconds: watch::Sender<Vec<u32>>,
    local_report: watch::Sender<Option<Arc<Vec<u8>>>>,
    cache_write: Option<JoinHandle<anyhow::Result<()>>>,
    /// Whether the latest reports still have to be written to the volume.
    cache_dirty: bool,
}

impl MergeTask {
    async fn run(
        mut self,
        mut local: watch::Receiver<StoreView>,
        mut reports_rx: mpsc::Receiver<(String, ClusterReport)>,
    ) {
        let mut tick = interval(DNS_REFRESH_INTERVAL);
        let mut lookups: JoinSet<(String, Vec<IpAddr>)> = JoinSet::new();
        loop {
            self.publish(&local.borrow_and_update().clone());
            self.persist_if_dirty();
            tokio::select! {
                () = wait_for_change(&mut local) => {}
                Ok(()) = self.connected_addresses.changed() => {}
                Ok(()) = self.documents.changed() => {
                    self.remotes.document = self.documents.borrow().clone();
                    self.cache_dirty = true;
                }
                received = reports_rx.recv() => match received {
                    Some((from, report)) => self.cache_dirty |= self.remotes.record_report(&from, report, Instant::now()),
                    None => return,
                },
                Some(lookup) = lookups.join_next(), if !lookups.is_empty() => if let Ok((instance, found)) = lookup {
                    self.record_lookup(instance, &found);
                },
                _ = tick.tick() => {
                    let local = local.borrow().clone();
                    let local = local.map(|local| self.remotes.localize(&self.config.instance, local));
                    for (instance, name) in local.iter().flat_map(|local| self.remotes.hosts_to_resolve(local)) {
                        let static_addresses = self.config.hosts.get(&name).cloned();
                        lookups.spawn(async move {
                            let found = match static_addresses {
                                Some(static_addresses) => static_addresses,
                                None => resolve(&name).await,
                            };
                            (instance, found)
                        });
                    }
                }
            }
        }
    }

    fn publish(&mut self, local: &StoreView) {
        let Some(local) = local.clone() else {
            return;
        };
        let previous_list = self.remotes.last_cluster_list.clone();
        let local = self.remotes.localize(&self.config.instance, local);
        self.cache_dirty |= self.remotes.last_cluster_list != previous_list;
        let now = Instant::now();
        let report = ClusterReport::from_store(&local).and_then(|report| report.encode().ok());
        let Some(report) = report else {
            // This also covers a store that used to span several clusters: the other clusters no
            // longer count.
            self.local_report.send_replace(None);
            send_if_changed(&self.remote_detection_seconds, Vec::new());
            let snapshot = StoreSnapshot {
                store: local,
                pending: PendingClusters::default(),
                document: None,
            };
            send_if_changed(&self.snapshot, Some(snapshot));
            return;
        };
        self.local_report.send_if_modified(|current| {
            let changed = current.as_deref() != Some(&report);
            if changed {
                *current = Some(Arc::new(report));
            }
            changed
        });
        send_if_changed(
            &self.remote_detection_seconds,
            self.remotes.detection_seconds(&local, now),
        );
        let addresses = select_addresses(
            &self.resolved_addresses.borrow(),
            &self.connected_addresses.borrow(),
        );
        let snapshot = StoreSnapshot::merge(&local, &self.remotes, &addresses, now);
        send_if_changed(&self.snapshot, Some(snapshot));
    }

    /// Records the addresses of a remote instance. After a failed lookup, the previous ones are
    /// kept.
    fn record_lookup(&self, instance: String, found: &[IpAddr]) {
        let found: BTreeSet<IpAddr> = found.iter().copied().collect();
        self.resolved_addresses.send_if_modified(|resolved| {
            let changed = !found.is_empty() && resolved.get(&instance) != Some(&found);
            if changed {
                info!(instance, addresses = ?found, "resolved the address of an instance in a remote cluster");
                resolved.insert(instance, found);
            }
            changed
        });
    }

    /// Starts writing the cache to the volume, if it is dirty and no write is in progress.
    fn persist_if_dirty(&mut self) {
        if self
            .cache_write
            .as_ref()
            .is_some_and(|task| !task.is_finished())
            || !self.cache_dirty
        {
            return;
        }
        self.cache_dirty = false;
        let (root, snapshot) = (self.volume_root.clone(), self.remotes.clone());
        let write = move || volume::write_state(&root, CACHE_FILE, &snapshot);
        self.cache_write = Some(tokio::task::spawn_blocking(write));
    }
}

/// Updates the channel, and notifies receivers only if the value differs.
fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| {
        let changed = *current != value;
        *current = value;
        changed
    });
}

async fn wait_for_change(local: &mut watch::Receiver<StoreView>) {
    if local.changed().await.is_err() {
        // The API server watch has ended, so its last value remains valid.
        std::future::pending::<()>().await;
    }
}

/// Resolves a host name. Returns no addresses on failure or timeout.
async fn resolve(name: &str) -> Vec<IpAddr> {
    let found = timeout(DNS_TIMEOUT, lookup_host((name, names::PEER_PORT))).await;
    let found = found.ok().and_then(Result::ok);
    found
        .into_iter()
        .flatten()
        .map(|address| address.ip())
        .collect()
}
