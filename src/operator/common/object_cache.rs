//! Watches and caches the objects that reconciliations read, so that an unchanged store or workflow
//! causes no API requests.
//!
//! A kind is served only while its watch is healthy. Otherwise `reader` falls back to the API
//! server.
//!
//! - `events`: the list and the watch of one kind
//! - `index`: the objects of one kind, by owner
//! - `compact`: their representation in memory

mod compact;
mod events;
mod index;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use kube::core::ApiResource;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client};
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::context::watch_config;
use super::lock;
use super::work_queue::{ObjectKey, Priority, WorkQueue};
use compact::RawObject;
use index::KindIndex;

/// How long a kind is not served after its watch failed, unless an event arrives. A watch that is
/// still failing is retried, and fails again, within this time.
const FAILURE_PERIOD: Duration = Duration::from_secs(70);
/// How long a controller waits for the caches before it starts without them.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// Identifies the objects that belong to a store or a workflow.
#[derive(Clone, Copy, Debug)]
pub struct Owner<'a> {
    /// The label that holds the owner's name.
    pub label: &'static str,
    pub namespace: &'a str,
    pub name: &'a str,
}

struct KindState {
    index: KindIndex,
    /// False during a list, and after an event could not be applied.
    complete: bool,
    failed_at: Option<Instant>,
}

struct KindWatch {
    kind: String,
    owner_label: Option<&'static str>,
    state: Arc<Mutex<KindState>>,
    /// Canceled once the first list has finished or failed.
    first_list: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

/// The watched kinds. Dropping the cache stops the watches.
#[derive(Default)]
pub struct ObjectCache(Mutex<Vec<KindWatch>>);

impl ObjectCache {
    /// Watches the objects of a kind that have the owner label, and queues the owner of each object
    /// that changes.
    pub fn watch_owned(
        &self,
        client: &Client,
        resource: &ApiResource,
        owner_label: &'static str,
        queue: &WorkQueue,
    ) {
        self.watch(client, resource, Some(owner_label), Some(queue.clone()));
    }

    /// Watches the objects of a kind that have the owner label, unless they are already watched.
    pub fn watch_labeled(
        &self,
        client: &Client,
        resource: &ApiResource,
        owner_label: &'static str,
    ) {
        self.watch(client, resource, Some(owner_label), None);
    }

    /// Watches all objects of a cluster-scoped kind, unless they are already watched.
    pub fn watch_all(&self, client: &Client, resource: &ApiResource) {
        self.watch(client, resource, None, None);
    }

    fn watch(
        &self,
        client: &Client,
        resource: &ApiResource,
        owner_label: Option<&'static str>,
        queue: Option<WorkQueue>,
    ) {
        let (mut watches, kind) = (lock(&self.0), resource.kind.clone());
        if watches
            .iter()
            .any(|w| w.kind == kind && w.owner_label == owner_label)
        {
            return;
        }
        let state = Arc::new(Mutex::new(KindState {
            index: KindIndex::new(&kind, owner_label),
            complete: false,
            failed_at: None,
        }));
        let first_list = CancellationToken::new();
        let config = watcher::Config {
            label_selector: owner_label.map(str::to_owned),
            ..watch_config()
        };
        let api = Api::all_with(client.clone(), resource);
        let task = tokio::spawn(run_watch(
            api,
            config,
            state.clone(),
            first_list.clone(),
            queue,
        ));
        watches.push(KindWatch {
            kind,
            owner_label,
            state,
            first_list,
            _task: AbortOnDropHandle::new(task),
        });
    }

    /// Waits until the first list of each watched kind has finished or failed.
    pub async fn wait_for_sync(&self) {
        let lists: Vec<_> = lock(&self.0)
            .iter()
            .map(|w| w.first_list.clone().cancelled_owned())
            .collect();
        if tokio::time::timeout(SYNC_TIMEOUT, futures::future::join_all(lists))
            .await
            .is_err()
        {
            tracing::warn!(timeout = ?SYNC_TIMEOUT, "timed out filling the caches; reading from the API server in the meantime");
        }
    }

    /// Returns an owner's objects of one kind, or `None` if the kind is not being served.
    #[must_use]
    pub fn list<K: DeserializeOwned>(&self, kind: &str, owner: Owner<'_>) -> Option<Vec<K>> {
        self.read(kind, Some(owner.label), owner.namespace, owner.name)
    }

    /// Returns the owners that have a cached object of this kind.
    #[must_use]
    pub fn owners(&self, kind: &str, label: &str) -> BTreeSet<ObjectKey> {
        let watches = lock(&self.0);
        let watch = watches
            .iter()
            .find(|w| w.kind == kind && w.owner_label == Some(label));
        watch
            .map(|watch| lock(&watch.state).index.owners())
            .unwrap_or_default()
    }

    /// Returns a cluster-scoped object, if it is cached.
    #[must_use]
    pub fn get<K: DeserializeOwned>(&self, kind: &str, name: &str) -> Option<K> {
        self.read(kind, None, "", name)?.pop()
    }

    fn read<K: DeserializeOwned>(
        &self,
        kind: &str,
        label: Option<&str>,
        namespace: &str,
        owner: &str,
    ) -> Option<Vec<K>> {
        let state = lock(&self.0)
            .iter()
            .find(|w| w.kind == kind && w.owner_label == label)?
            .state
            .clone();
        let mut state = lock(&state);
        if !state.complete
            || state
                .failed_at
                .is_some_and(|at| at.elapsed() < FAILURE_PERIOD)
        {
            return None;
        }
        let objects = state.index.list(namespace, owner).ok()?;
        drop(state);
        objects
            .iter()
            .map(|json| serde_json::from_slice(json).ok())
            .collect()
    }
}

async fn run_watch(
    api: Api<RawObject>,
    config: watcher::Config,
    state: Arc<Mutex<KindState>>,
    first_list: CancellationToken,
    queue: Option<WorkQueue>,
) {
    let resource = api.resource_url().to_owned();
    let mut events = events::watch_events(api, config).boxed();
    while let Some(event) = events.next().await {
        let mut state = lock(&state);
        state.failed_at = event.is_err().then(Instant::now);
        let event = match event {
            Ok(event) => event,
            Err(error) => {
                tracing::warn!(resource, %error, "watch failed; restarting it");
                first_list.cancel();
                continue;
            }
        };
        let changed = state.index.apply(&event);
        state.complete = changed.is_ok() && !matches!(event, Event::Init | Event::InitApply(_));
        let owners = match changed {
            Ok(owners) => owners,
            Err(error) => {
                tracing::error!(resource, %error, "failed to cache an object; reading its kind from the API server");
                first_list.cancel();
                return;
            }
        };
        // Every owner is reconciled at startup anyway.
        if let Some(queue) = queue.as_ref().filter(|_| first_list.is_cancelled()) {
            for owner in owners {
                queue.add(owner, Priority::Urgent);
            }
        }
        if state.complete {
            first_list.cancel();
        }
    }
}
