//! Finds the primary for the connection pooler by polling the HTTP status of each instance of a
//! store (a replicated PostgreSQL cluster) ten times per second. Each poll also reports whether
//! this pooler has drained its pools for a switchover.
//!
//! The poller keeps one connection to each instance, and reads the list of instances from the
//! store's Secret. It never contacts the API server or the operator, which may be unavailable while
//! the store keeps running.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tracing::info;

use domicile_api::pooling::{PRIMARY, PrimaryStatus};

use crate::routing::{InstanceStatuses, Route};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for a DNS lookup, and for a poll including its connection setup.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_RESPONSE_BYTES: usize = 4096;
/// Interval at which the list of instances is read again.
const LIST_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The source of the instances' addresses.
#[derive(Clone, Debug)]
pub struct InstanceList {
    /// The mounted Secret key `hosts`: comma-separated host names with PostgreSQL's port.
    pub file: PathBuf,
    pub http_port: u16,
}

impl InstanceList {
    fn read(&self) -> anyhow::Result<Vec<String>> {
        let text = std::fs::read_to_string(&self.file);
        let text = text.with_context(|| format!("failed to read {}", self.file.display()))?;
        let hosts = text.trim().split(',').filter(|host| !host.is_empty());
        Ok(hosts.map(str::to_owned).collect())
    }
}

/// The ID and drain state that this pooler reports with each poll. During a switchover, the primary
/// waits until all poolers have paused.
#[derive(Clone, Debug)]
pub struct PoolerIdentity {
    id: u64,
    paused: Arc<AtomicBool>,
}

impl Default for PoolerIdentity {
    fn default() -> Self {
        Self {
            id: RandomState::new().hash_one(()),
            paused: Arc::default(),
        }
    }
}

impl PoolerIdentity {
    /// Records whether the pools are drained: all transactions have ended, and no new ones start.
    pub fn set_paused(&self, paused: bool) {
        self.paused.store(paused, Ordering::Relaxed);
    }

    fn poll_path(&self) -> String {
        let paused = self.paused.load(Ordering::Relaxed);
        format!("{PRIMARY}?pooler={}&paused={paused}", self.id)
    }
}

/// The result of polling one instance.
struct PollResult {
    instance: String,
    address: SocketAddr,
    /// The instance's response with its time of receipt, or `None` if the poll failed.
    status: Option<(PrimaryStatus, Instant)>,
}

/// Polls the instances and keeps `route` up to date. Returns only if the list of instances cannot
/// be read at startup.
pub async fn track_primary(
    list: InstanceList,
    identity: PoolerIdentity,
    route: watch::Sender<Route>,
) -> anyhow::Result<()> {
    let (results, mut incoming) = mpsc::channel(64);
    let mut pollers: BTreeMap<String, tokio::task::AbortHandle> = BTreeMap::new();
    let mut tasks = JoinSet::new();
    let mut statuses = InstanceStatuses::default();
    let (mut refresh, mut tick) = (interval(LIST_REFRESH_INTERVAL), interval(POLL_INTERVAL));
    let mut hosts = list.read()?;
    loop {
        tokio::select! {
            answer = incoming.recv() => if let Some(PollResult { instance, address, status }) = answer
                // Ignore a late result from an instance that has left the store.
                && pollers.contains_key(&instance)
            {
                statuses.record(&instance, address, status);
            },
            _ = tick.tick() => {}
            _ = refresh.tick() => {
                // The file may be missing while the Secret is being updated.
                hosts = list.read().unwrap_or(hosts);
                pollers.retain(|name, task| {
                    let listed = hosts.contains(name);
                    if !listed {
                        task.abort();
                    }
                    listed
                });
                statuses.retain(&hosts);
                for name in hosts.iter().filter(|name| !pollers.contains_key(*name)).cloned().collect::<Vec<_>>() {
                    let task = tasks.spawn(poll_loop(name.clone(), list.http_port, identity.clone(), results.clone()));
                    pollers.insert(name, task);
                }
            }
        }
        route.send_if_modified(|current| {
            let updated = statuses.route(*current, Instant::now());
            let changed = updated != *current;
            if updated.primary != current.primary {
                info!(
                    to = updated.primary.map(tracing::field::display),
                    "primary changed, updating the route for new connections"
                );
            }
            *current = updated;
            changed
        });
    }
}

/// Polls one instance in a loop, and reuses the connection until a poll fails.
async fn poll_loop(
    instance: String,
    http_port: u16,
    identity: PoolerIdentity,
    results: mpsc::Sender<PollResult>,
) {
    loop {
        let Ok(Ok(Some(address))) = timeout(POLL_TIMEOUT, resolve(&instance)).await else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let mut connection = None;
        loop {
            let status = timeout(
                POLL_TIMEOUT,
                fetch_status(
                    &mut connection,
                    SocketAddr::new(address.ip(), http_port),
                    &identity,
                ),
            )
            .await;
            let status = status
                .ok()
                .and_then(Result::ok)
                .map(|status| (status, Instant::now()));
            let failed = status.is_none();
            let instance = instance.clone();
            if results
                .send(PollResult {
                    instance,
                    address,
                    status,
                })
                .await
                .is_err()
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
            if failed {
                // Resolve the name again, because the instance may have a new address.
                break;
            }
        }
    }
}

async fn resolve(host: &str) -> std::io::Result<Option<SocketAddr>> {
    Ok(lookup_host(host).await?.next())
}

async fn fetch_status(
    connection: &mut Option<SendRequest<Body>>,
    address: SocketAddr,
    identity: &PoolerIdentity,
) -> anyhow::Result<PrimaryStatus> {
    let mut sender = match connection.take().filter(|sender| !sender.is_closed()) {
        Some(sender) => sender,
        None => {
            let stream = TcpStream::connect(address).await?;
            let (sender, task) = handshake::<_, Body>(TokioIo::new(stream)).await?;
            // The task ends when the sender is dropped.
            tokio::spawn(task);
            sender
        }
    };
    sender.ready().await?;
    let request = Request::get(identity.poll_path())
        .header(header::HOST, address.to_string())
        .body(Body::empty())?;
    let response = sender.send_request(request).await?;
    ensure!(
        response.status() == StatusCode::OK,
        "the instance returned HTTP status {}",
        response.status()
    );
    let body = to_bytes(Body::new(response.into_body()), MAX_RESPONSE_BYTES).await?;
    *connection = Some(sender);
    Ok(serde_json::from_slice(&body)?)
}
