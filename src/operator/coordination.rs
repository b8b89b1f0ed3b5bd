//! Connects the operator to the coordination database of each multi-cluster store, through which it
//! exchanges state with the operators of the other Kubernetes clusters.
//!
//! Controllers read the state with [`view`] and change it with [`transact`]. For a single-cluster
//! store, both use an empty document in memory, so the controllers need no second code path.
//!
//! - `connection`: reads and swaps the document
//! - `credentials`: the client certificates and the MAC keys
//! - [`local_cluster`]: finds the operator's cluster in `spec.clusters`
//! - [`poll`]: declares each store, and triggers reconciliations when the document changes
//! - [`agreement`]: the `ClustersAgree` condition
//! - [`keys`]: replicates encryption keys

pub mod agreement;
mod connection;
mod credentials;
pub mod keys;
pub mod local_cluster;
pub mod poll;
#[cfg(test)]
mod released;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kube::ResourceExt;
use kube::runtime::reflector::ObjectRef;

use self::connection::Connection;
use crate::common::context::{Context, format_error};
use crate::common::lock;
use crate::coordination::local_cluster::{ClusterMismatchError, select_local_cluster};
use domicile_api::PrivacyDataStore;
use domicile_coordination::{ClusterView, Document, RecordError};

/// The timeout of a transaction, including the connection attempt and retries after conflicts.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(8);

/// Why the state of the other clusters is unknown or cannot be changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CoordinationError {
    #[error("the operator has not read the store's coordination database yet")]
    NotRead,
    /// If a transaction fails with this error, it may still have committed.
    #[error("failed to access the store's coordination database: {0}")]
    Unavailable(String),
    #[error(
        "the store's coordination database was not written by an operator that holds the store's CA: \
         check that spec.sharedSecretRef names the same Secret in every cluster. If the database was \
         edited by hand, reset it as described in docs/multi-cluster/operations.md"
    )]
    NotAuthentic,
    #[error(
        "no other cluster lists this cluster in spec.clusters: add it there, or delete the store \
         from this cluster"
    )]
    Excluded,
    #[error(transparent)]
    ClusterMismatch(#[from] ClusterMismatchError),
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The transaction's function failed, and nothing was written.
    #[error("{0}")]
    Aborted(String),
}

/// The connections to the coordination databases, by store UID.
#[derive(Default)]
pub struct Coordinators {
    by_store: Mutex<HashMap<String, Arc<Coordinator>>>,
    /// The stores that the last scan of [`poll::run`] found.
    polled: Mutex<Vec<ObjectRef<PrivacyDataStore>>>,
    /// Replaces the instances' host names and port, for an operator that runs outside Kubernetes.
    address: Mutex<Option<(Vec<String>, u16)>>,
}

impl Coordinators {
    #[must_use]
    pub fn of(ctx: &Context) -> Arc<Self> {
        let slot = &ctx.caches.coordinators;
        let coordinators = slot.get_or_init(|| Arc::<Self>::default()).clone();
        // Only this function fills the slot, so the type always matches.
        coordinators.downcast().unwrap_or_default()
    }

    /// Connects to these hosts instead of the instances' DNS names.
    pub fn override_address(&self, hosts: Vec<String>, port: u16) {
        *lock(&self.address) = Some((hosts, port));
    }

    fn get(&self, store: &PrivacyDataStore) -> Arc<Coordinator> {
        let uid = store.uid().unwrap_or_default();
        lock(&self.by_store).entry(uid).or_default().clone()
    }
}

#[derive(Default)]
struct Coordinator {
    connection: tokio::sync::Mutex<Option<Connection>>,
    latest: Mutex<LatestRead>,
    key_sets: keys::KeySetStates,
    /// The values of [`poll::keep_declared`], by record name.
    kept_declarations: Mutex<HashMap<&'static str, serde_json::Value>>,
}

#[derive(Clone, Default, PartialEq, Eq)]
struct LatestRead {
    /// The last authentic document. It is kept while the database is unavailable.
    document: Option<Arc<Document>>,
    connected: BTreeSet<String>,
    error: Option<CoordinationError>,
}

/// Returns the store with the operator's cluster first in `spec.clusters`.
fn localize(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> Result<PrivacyDataStore, ClusterMismatchError> {
    let mut store = store.clone();
    select_local_cluster(&mut store.spec, &ctx.settings.cluster)?;
    Ok(store)
}

/// Returns the last known state without any I/O. It is a few seconds old, or arbitrarily old if the
/// view does not show the local cluster as connected. Base an irreversible action on the result of
/// [`transact`] instead.
pub fn view(ctx: &Context, store: &PrivacyDataStore) -> Result<ClusterView, CoordinationError> {
    if !store.spec.is_multi_cluster() {
        return Ok(ClusterView::local_only(store));
    }
    let store = localize(ctx, store)?;
    let latest = lock(&Coordinators::of(ctx).get(&store).latest).clone();
    match latest.document {
        Some(document) => Ok(ClusterView::new(&store, document, latest.connected)),
        None => Err(latest.error.unwrap_or(CoordinationError::NotRead)),
    }
}

/// Returns why the operator is not connected to the store's coordination database.
#[must_use]
pub fn connection_error(ctx: &Context, store: &PrivacyDataStore) -> Option<CoordinationError> {
    let coordinators = Coordinators::of(ctx);
    let by_store = lock(&coordinators.by_store);
    lock(&by_store.get(&store.uid()?)?.latest).error.clone()
}

/// Applies `change` to the current document, and returns its result once a quorum of the instances
/// has stored the new document. An unchanged document is not written.
///
/// Transactions are serializable across clusters. `change` runs again if another operator wrote
/// first, so it must have no side effects.
pub async fn transact<R: Send>(
    ctx: &Context,
    store: &PrivacyDataStore,
    mut change: impl FnMut(&mut ClusterView) -> anyhow::Result<R> + Send,
) -> Result<R, CoordinationError> {
    let mut change = move |view: &mut ClusterView| {
        change(view).map_err(|error| CoordinationError::Aborted(format_error(&error)))
    };
    if !store.spec.is_multi_cluster() {
        return change(&mut ClusterView::local_only(store));
    }
    let store = Box::new(localize(ctx, store)?);
    let coordinator = Coordinators::of(ctx).get(&store);
    let (mut slot, has_waited) = match coordinator.connection.try_lock() {
        Ok(slot) => (slot, false),
        Err(_) => (coordinator.connection.lock().await, true),
    };
    // During an outage, the waiting callers would otherwise each add their own timeout.
    if has_waited && let Some(error) = lock(&coordinator.latest).error.clone() {
        return Err(error);
    }
    // A connection that fails, or whose caller is canceled, is not put back.
    let existing = slot.take().filter(Connection::is_open);
    let attempt = Box::pin(async {
        let mut connection = match existing {
            Some(connection) => connection,
            None => {
                let address = lock(&Coordinators::of(ctx).address).clone();
                Connection::open(ctx, &store, address).await?
            }
        };
        let outcome = connection.apply(ctx, &store, &mut change).await?;
        Ok((connection, outcome))
    });
    let attempt = tokio::time::timeout(TRANSACTION_TIMEOUT, attempt).await;
    let attempt = attempt.unwrap_or_else(|_| {
        let cause = format!("timed out after {TRANSACTION_TIMEOUT:?}");
        Err(CoordinationError::Unavailable(cause))
    });
    let mut latest = lock(&coordinator.latest);
    match attempt {
        Ok((connection, outcome)) => {
            *latest = LatestRead {
                document: Some(connection.document.clone()),
                connected: connection.connected.clone(),
                error: None,
            };
            *slot = Some(connection);
            outcome
        }
        Err(error) => {
            latest.connected.clear();
            latest.error = Some(error.clone());
            Err(error)
        }
    }
}
