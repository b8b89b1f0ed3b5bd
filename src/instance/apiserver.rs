//! Connects a PostgreSQL instance to the Kubernetes API server. It watches the instance's
//! `PrivacyDataStore`, writes the instance's status, and accesses the ConfigMap of the witness, the
//! tie-breaking voter in elections of the primary.
//!
//! `writer` decides when to write the status and the two EndpointSlices, and `endpoint_slices`
//! updates the slices. `store_view` defines the channels to the rest of the instance, and accessors
//! for the `PrivacyDataStore`. The content of the witness belongs to `agent::witness`. Every call
//! has a timeout, and failures are retried with exponential backoff. PostgreSQL never waits for the
//! API server, except when an election needs the witness's vote or a current permission.

mod endpoint_slices;
pub mod store_view;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, PostParams};
use kube::runtime::watcher;
use kube::{Client, Resource};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{info, warn};

use self::store_view::StatusPatch;
use self::writer::StatusWriter;
use super::config::InstanceConfig;
use domicile_api::{PrivacyDataStore, names};
use domicile_shared::backoff::Backoff;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The watch is restarted at this interval. A dead connection is detected slightly later.
const WATCH_TIMEOUT_SECONDS: u32 = 45;
/// Has jitter, so that instances that lost the same API server do not all reconnect at once.
const RETRY_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(250), Duration::from_secs(10)).with_jitter();
/// Interval at which an unchanged EndpointSlice is read again, in case another client has emptied
/// it.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);

/// Connects to the API server in the background. Dropping the returned set aborts the tasks.
#[must_use]
pub fn connect(config: &InstanceConfig) -> (store_view::ApiChannels, JoinSet<()>) {
    let (store_tx, store_rx) = watch::channel(None);
    let (desired_tx, desired_rx) = watch::channel(None);
    let mut tasks = JoinSet::new();
    let (client_tx, client) = watch::channel(None);
    let object = |name| ApiObject {
        client: client.clone(),
        namespace: config.namespace.clone(),
        name,
    };
    let run = run(
        config.clone(),
        client_tx,
        store_tx,
        store_rx.clone(),
        desired_rx,
    );
    tasks.spawn(run);
    let api = store_view::ApiChannels {
        store: store_rx,
        desired_status: desired_tx,
        witness: Arc::new(object(names::witness(&config.store))),
        store_reader: Arc::new(object(config.store.clone())),
    };
    (api, tasks)
}

/// An object that is accessed without a watch: the witness ConfigMap, or the store.
struct ApiObject {
    client: watch::Receiver<Option<Client>>,
    namespace: String,
    name: String,
}

impl std::fmt::Debug for ApiObject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ApiObject")
            .field("name", &self.name)
            .finish()
    }
}

impl ApiObject {
    fn api<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(
        &self,
    ) -> anyhow::Result<Api<K>> {
        let client = self.client.borrow().clone();
        let client = client.context("the API server client is not initialized yet")?;
        Ok(Api::namespaced(client, &self.namespace))
    }
}

impl store_view::StoreReader for ApiObject {
    fn read(&self) -> BoxFuture<'_, anyhow::Result<Arc<PrivacyDataStore>>> {
        async {
            let store =
                tokio::time::timeout(REQUEST_TIMEOUT, self.api()?.get(&self.name)).await??;
            Ok(Arc::new(store))
        }
        .boxed()
    }
}

/// The caller applies the timeout.
impl store_view::WitnessStorage for ApiObject {
    fn read(&self) -> BoxFuture<'_, anyhow::Result<Option<ConfigMap>>> {
        async { Ok(self.api()?.get_opt(&self.name).await?) }.boxed()
    }

    fn replace(&self, object: ConfigMap) -> BoxFuture<'_, anyhow::Result<bool>> {
        async move {
            let params = PostParams::default();
            match self.api()?.replace(&self.name, &params, &object).await {
                Ok(_) => Ok(true),
                Err(kube::Error::Api(status)) if status.is_conflict() || status.is_not_found() => {
                    Ok(false)
                }
                Err(e) => Err(e.into()),
            }
        }
        .boxed()
    }
}

type StoreView = Option<Arc<PrivacyDataStore>>;

async fn run(
    config: InstanceConfig,
    client_tx: watch::Sender<Option<Client>>,
    store_tx: watch::Sender<StoreView>,
    store_rx: watch::Receiver<StoreView>,
    desired: watch::Receiver<Option<StatusPatch>>,
) {
    let mut backoff = RETRY_BACKOFF;
    let client = loop {
        match create_client().await {
            Ok(client) => break client,
            Err(e) => warn!(
                error = format!("{e:#}"),
                "failed to create the API server client"
            ),
        }
        backoff.wait().await;
    };
    client_tx.send_replace(Some(client.clone()));
    let stores: Api<PrivacyDataStore> = Api::namespaced(client.clone(), &config.namespace);
    let writer = StatusWriter::new(client, config.clone());
    tokio::join!(
        watch_store(stores, &config.store, store_tx),
        writer.run(desired, store_rx)
    );
}

async fn create_client() -> anyhow::Result<Client> {
    let mut config = if std::env::var_os("KUBECONFIG").is_some() {
        kube::Config::from_kubeconfig(&kube::config::KubeConfigOptions::default()).await?
    } else {
        kube::Config::incluster()?
    };
    // This module does its own retries. The client's retries would delay a newer status behind an
    // older one.
    config.default_retry = false;
    config.connect_timeout = Some(Duration::from_secs(5));
    Ok(Client::try_from(config)?)
}

/// Watches this instance's store forever, and publishes each update.
async fn watch_store(
    stores: Api<PrivacyDataStore>,
    name: &str,
    store_tx: watch::Sender<StoreView>,
) {
    let selector = format!("metadata.name={name}");
    let config = watcher::Config::default()
        .fields(&selector)
        .timeout(WATCH_TIMEOUT_SECONDS);
    let mut backoff = RETRY_BACKOFF;
    loop {
        let mut events = watcher(stores.clone(), config.clone()).boxed();
        loop {
            match events.try_next().await {
                Ok(Some(watcher::Event::Apply(store) | watcher::Event::InitApply(store))) => {
                    backoff.reset();
                    let store = Arc::new(store_view::prune(store));
                    store_tx.send_if_modified(|current| {
                        match store_view::accept_unless_stale(current.as_ref(), &store) {
                            Some(newer) => {
                                *current = Some(newer);
                                true
                            }
                            None => false,
                        }
                    });
                }
                Ok(Some(watcher::Event::Delete(_))) => {
                    info!("the PrivacyDataStore was deleted; continuing with its last known state");
                }
                Ok(Some(watcher::Event::InitDone)) => backoff.reset(),
                // The list request is only starting, so this does not show that the server
                // responds.
                Ok(Some(watcher::Event::Init)) => {}
                Ok(None) => break,
                Err(e) => {
                    warn!(error = %truncate_error(&e), "failed to watch the PrivacyDataStore");
                    // The watcher resumes where it left off.
                    backoff.wait().await;
                }
            }
        }
        backoff.wait().await;
    }
}

/// Formats an error and truncates it, because it may embed a whole object.
fn truncate_error(error: &impl std::fmt::Display) -> String {
    error.to_string().chars().take(300).collect()
}
