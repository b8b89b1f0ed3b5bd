//! Finds the primary for the connection pooler by polling the status of each instance of a store
//! (a replicated PostgreSQL cluster) ten times per second. Each poll also reports whether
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

use anyhow::Context as _;
use tokio::net::lookup_host;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};
use tracing::{info, warn};

use domicile_api::names;
use domicile_api::pooling::{PgBouncerVersion, PoolerPoll, PrimaryStatus};

use crate::routing::{InstanceStatuses, Route};
use crate::status_client::{InstanceDialer, Transport};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An instance that cannot be polled for this long is logged as a warning, at this interval.
const WARN_INTERVAL: Duration = Duration::from_secs(30);
/// Interval at which the list of instances is read again.
const LIST_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The source of the instances' addresses.
#[derive(Clone, Debug)]
pub struct InstanceList {
    /// The mounted Secret key `hosts`: comma-separated host names with PostgreSQL's port.
    pub file: PathBuf,
    /// The host name of the store's read-write Service, `STORE-rw.NAMESPACE.svc`.
    pub service: String,
    /// Further host names of instances in the local Kubernetes cluster.
    pub local_hosts: Vec<String>,
    pub http_port: u16,
    pub peer_port: u16,
    pub tls_dir: PathBuf,
}

impl InstanceList {
    fn read(&self) -> anyhow::Result<Vec<String>> {
        let text = std::fs::read_to_string(&self.file);
        let text = text.with_context(|| format!("failed to read {}", self.file.display()))?;
        let hosts = text.trim().split(',').filter(|host| !host.is_empty());
        Ok(hosts.map(str::to_owned).collect())
    }

    fn select_transport(&self, entry: &str) -> Transport {
        let host = entry.rsplit_once(':').map_or(entry, |(host, _)| host);
        if is_instance_service(host, &self.service) || self.local_hosts.iter().any(|h| h == host) {
            return Transport::Http {
                port: self.http_port,
            };
        }
        Transport::MutualTls {
            port: self.peer_port,
            server_name: host.to_owned(),
            tls_dir: self.tls_dir.clone(),
        }
    }
}

/// Returns whether `host` is `STORE-N.NAMESPACE.svc`. Local instances are recognized by name, so
/// that adding or removing a cluster does not restart the poolers.
fn is_instance_service(host: &str, rw_service: &str) -> bool {
    let parts = host.split_once('.').zip(rw_service.split_once("-rw."));
    parts.is_some_and(|((instance, domain), (store, local_domain))| {
        domain == local_domain && names::slot(store, instance).is_some()
    })
}

/// The ID and drain state that this pooler reports with each poll. During a switchover, the primary
/// waits until all poolers have paused.
#[derive(Clone, Debug)]
pub struct PoolerIdentity {
    id: u64,
    version: PgBouncerVersion,
    paused: Arc<AtomicBool>,
}

impl PoolerIdentity {
    #[must_use]
    pub fn new(version: PgBouncerVersion) -> Self {
        Self {
            id: RandomState::new().hash_one(()),
            version,
            paused: Arc::default(),
        }
    }

    /// Records whether the pools are drained: all transactions have ended, and no new ones start.
    pub fn set_paused(&self, paused: bool) {
        self.paused.store(paused, Ordering::Relaxed);
    }

    fn next_poll(&self) -> PoolerPoll {
        PoolerPoll {
            pooler: self.id,
            version: Some(self.version),
            paused: self.paused.load(Ordering::Relaxed),
        }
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
                    let task = tasks.spawn(poll_loop(name.clone(), list.select_transport(&name), identity.clone(), results.clone()));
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
    transport: Transport,
    identity: PoolerIdentity,
    results: mpsc::Sender<PollResult>,
) {
    let mut dialer = InstanceDialer::new(transport);
    let mut warn_at = Instant::now() + WARN_INTERVAL;
    loop {
        let lookup = async { Ok(lookup_host(&instance).await?.collect()) };
        let error = match dialer.connect(lookup).await {
            Err(error) => error,
            Ok(mut connection) => loop {
                let status = connection.fetch_status(identity.next_poll()).await;
                let result = PollResult {
                    instance: instance.clone(),
                    address: connection.address,
                    status: status.as_ref().ok().map(|status| (*status, Instant::now())),
                };
                if results.send(result).await.is_err() {
                    return;
                }
                if let Err(error) = status {
                    break error;
                }
                warn_at = Instant::now() + WARN_INTERVAL;
                sleep(POLL_INTERVAL).await;
            },
        };
        if Instant::now() >= warn_at {
            warn_at = Instant::now() + WARN_INTERVAL;
            warn!(
                instance,
                error = format!("{error:#}"),
                "failed to poll an instance"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_instance_services_in_the_own_namespace_are_local() {
        let is_local = |host| is_instance_service(host, "s-rw.ns.svc");
        assert!(is_local("s-1.ns.svc") && is_local("s-102.ns.svc"));
        for remote in [
            "s-1.west.example.com",
            "s-1-west.ns.svc",
            "s-1.west.svc",
            "s-1.ns.svc.clusterset.local",
        ] {
            assert!(!is_local(remote), "{remote}");
        }
    }
}
