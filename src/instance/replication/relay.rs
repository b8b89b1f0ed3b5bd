//! The relay: a proxy in a standby's instance manager that lets PostgreSQL resume streaming quickly
//! after a failover to a distant upstream (the instance that it streams WAL from).
//!
//! Terms used in this module:
//!
//! - A voter is an instance that votes in elections of the primary.
//! - A route is the relay's Unix socket for one upstream.
//!
//! The relay keeps idle replication sessions open to instances in other regions, and listens on a
//! Unix socket for PostgreSQL's WAL receiver. It is not used for nearby upstreams. It forwards
//! nothing after [`Relay::close`], and never makes up WAL or an acknowledgment.
//!
//! # Motivation
//! A new primary cannot acknowledge a commit until a standby streams from it. Between regions, this
//! dominates the failover time. A WAL receiver needs ten round trips to a new upstream (TCP, TLS,
//! startup, and five sequential commands). It then receives the current segment from its start,
//! over a connection in TCP slow start (RFC 5681), and does so twice: once for the old timeline and
//! once for the new. At a round-trip time (RTT) of 80 ms, that takes 1.3 s.
//!
//! Each instance therefore keeps a replication session with every distant voter, and connects its
//! receiver to that session when it has to follow the voter. If there is no session, for example
//! after a network outage, one is opened on demand. The relay pipelines the commands that the
//! receiver will send, and serves WAL that the standby already has from local files. This takes a
//! single round trip.
//!
//! # Correctness
//! Only the WAL receiver acknowledges, and only WAL that it has on disk. The relay can lose an
//! acknowledgment, as can any connection that ends, but never creates one.
//!
//! Before a standby votes, it detaches from its upstream: it closes the route and terminates the
//! receiver process. The closed route locks out a receiver that starts late with a stale
//! `primary_conninfo`, as the removed client key does for direct connections. A receiver that is
//! still waiting for its upstream needs no detaching, because nothing has been forwarded for it.
//!
//! Locally served WAL is a prefix of the upstream's WAL. Two checks ensure this. The upstream's
//! timeline must fork from the local timeline exactly at the local end of WAL. The two instances
//! must also agree on their eras (the WAL ranges that each elected primary wrote). Unlike timeline
//! IDs, eras are unique.
//!
//! # Why only for distant upstreams
//! For a nearby upstream, the relay would save a few milliseconds per failover and add two hops to
//! every commit ([`super::wal_receiver`]). For a distant one, those hops are negligible.
//!
//! # Modules
//! - `session`: opens a replication session in advance
//! - `proxy`: connects a WAL receiver to such a session
//! - `protocol`: encodes and decodes PostgreSQL's wire messages
//! - `slot_sync`: forwards the connection of PostgreSQL's slot sync worker

mod protocol;
mod proxy;
#[cfg(test)]
mod proxy_tests;
mod session;
mod slot_sync;

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::future::join_all;
use rustls::ClientConfig;
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::{SetOnce, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use crate::peers;
use crate::postgres::conninfo::Upstream;
use crate::postgres::wal;
use domicile_shared::lsn::format_lsn;
use domicile_shared::tls::{self, Certificate};
pub use proxy::LocalWalEnd;
use proxy::RouteState;
use session::RelaySession;

/// Interval between RTT measurements and session health checks.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Number of RTT samples kept per peer. The minimum counts, because load can only make a peer seem
/// more distant.
const RTT_SAMPLES: usize = 3;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(CONNECT_TIMEOUT_SECONDS as u64);
const CONNECT_TIMEOUT_SECONDS: u32 = 3;

/// Another voter of the same PostgreSQL cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelayPeer {
    pub address: IpAddr,
    /// Whether this instance may have to follow the peer next. If so, an idle session is kept open.
    /// Otherwise only the RTT is measured.
    pub is_candidate: bool,
}

/// The static configuration of a [`Relay`].
pub struct RelayConfig {
    /// This instance's voter name, as it appears in an upstream's `synchronous_standby_names`.
    pub voter_name: String,
    /// The directory for Unix sockets.
    pub run_dir: PathBuf,
    pub pgdata: PathBuf,
    /// PostgreSQL's port.
    pub port: u16,
    /// The instance managers' peer port. The RTT is measured against it, so that PostgreSQL does
    /// not have to fork a process.
    pub peer_port: u16,
    /// The RTT from which a peer counts as distant.
    pub min_rtt: Duration,
}

/// Manages the idle sessions and the WAL receiver's route to its upstream. Dropping it closes all
/// connections.
pub struct Relay {
    shared: Arc<RelayState>,
    _maintenance_task: AbortOnDropHandle<()>,
}

struct RelayState {
    config: RelayConfig,
    certificate: watch::Receiver<Option<Certificate>>,
    peers: watch::Sender<BTreeMap<String, RelayPeer>>,
    /// The distant peers by name, with the address at which they were measured.
    distant: Mutex<BTreeMap<String, IpAddr>>,
    idle_sessions: Mutex<BTreeMap<String, RelaySession>>,
    route: Mutex<Option<OpenRoute>>,
    /// Seconds without traffic after which a connection counts as dead, as for direct connections.
    timeout_seconds: AtomicU32,
}

/// An open route and its accept task. Dropping it closes the route.
struct OpenRoute {
    state: Arc<RouteState>,
    upstream: Upstream,
    socket_dir: PathBuf,
    _task: AbortOnDropHandle<()>,
}

impl Drop for OpenRoute {
    fn drop(&mut self) {
        // An aborted task keeps running until its next await point.
        self.state.closed.store(true, Ordering::SeqCst);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // Break the reference cycle: the route's task holds the shared state that owns the route.
        self.close();
        lock(&self.shared.idle_sessions).clear();
    }
}

impl Relay {
    /// Starts the background task that keeps sessions with the peers from [`Relay::set_peers`],
    /// once a certificate is available.
    #[must_use]
    pub fn start(config: RelayConfig, certificate: watch::Receiver<Option<Certificate>>) -> Self {
        let shared = Arc::new(RelayState {
            config,
            certificate,
            peers: watch::Sender::default(),
            distant: Mutex::default(),
            idle_sessions: Mutex::default(),
            route: Mutex::default(),
            timeout_seconds: AtomicU32::new(CONNECT_TIMEOUT_SECONDS),
        });
        let task = tokio::spawn(maintain_sessions(shared.clone()));
        Self {
            shared,
            _maintenance_task: AbortOnDropHandle::new(task),
        }
    }

    /// Sets the other voters, and the seconds without traffic after which a connection counts as
    /// dead.
    pub fn set_peers(&self, peers: BTreeMap<String, RelayPeer>, timeout_seconds: u32) {
        self.shared
            .timeout_seconds
            .store(timeout_seconds, Ordering::Relaxed);
        self.shared.peers.send_if_modified(|current| {
            let changed = *current != peers;
            *current = peers;
            changed
        });
    }

    /// Opens the route to `upstream` if it is distant or a WAL receiver is already waiting for it,
    /// and closes any other route.
    ///
    /// Returns the socket directory to use as the receiver's `host`. `local_end` is the end of the
    /// local WAL, which must be a prefix of the upstream's WAL.
    pub fn open(
        &self,
        upstream: &Upstream,
        slot: &str,
        local_end: Option<LocalWalEnd>,
    ) -> Option<PathBuf> {
        let prepared_dir = lock(&self.shared.route).as_ref().and_then(|route| {
            let same = route.upstream == *upstream && route.state.slot == slot;
            (same && route.state.local_end.get().is_none()).then(|| route.socket_dir.clone())
        });
        let socket_dir = match prepared_dir {
            Some(socket_dir) => socket_dir,
            None => self.prepare(upstream, slot, None)?,
        };
        if let Some(route) = &*lock(&self.shared.route) {
            let _ = route.state.local_end.set(local_end);
        }
        info!(
            upstream = upstream.name,
            end = local_end.map(|l| format_lsn(l.lsn)),
            begins = local_end.and_then(|l| l.next_timeline),
            "this standby is streaming through the replication relay, a local proxy for its connection to a distant upstream"
        );
        Some(socket_dir)
    }

    /// Starts listening for a WAL receiver that will follow `upstream`, if that is distant. Returns
    /// the socket directory to use as its `host`.
    ///
    /// No command is forwarded to the upstream before [`Relay::open`]. `timeline` is the local
    /// timeline.
    pub fn prepare(
        &self,
        upstream: &Upstream,
        slot: &str,
        timeline: Option<u32>,
    ) -> Option<PathBuf> {
        self.close();
        let session = self.shared.take_session(upstream);
        if session.is_none() && !self.shared.is_distant(upstream) {
            return None;
        }
        match self.listen(upstream, slot, timeline, session) {
            Ok(socket_dir) => Some(socket_dir),
            Err(e) => {
                warn!(
                    upstream = upstream.name,
                    error = format!("{e:#}"),
                    "failed to start the relay (a local proxy for replication from a distant instance)"
                );
                None
            }
        }
    }

    fn listen(
        &self,
        upstream: &Upstream,
        slot: &str,
        timeline: Option<u32>,
        session: Option<RelaySession>,
    ) -> anyhow::Result<PathBuf> {
        let config = &self.shared.config;
        // PostgreSQL reports its upstream by the configured host, which is this directory, so name
        // it after the upstream.
        let socket_dir = config.run_dir.join("relay").join(&upstream.name);
        tls::create_private_dir(&socket_dir)?;
        let path = socket_dir.join(format!(".s.PGSQL.{}", upstream.port));
        let _ = std::fs::remove_file(&path);
        let listener = UnixListener::bind(&path)
            .with_context(|| format!("failed to listen on {}", path.display()))?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
        let route_state = Arc::new(RouteState {
            // PostgreSQL uses the newest history file, even if it has no WAL of that timeline, and
            // rejects an upstream on an older timeline.
            timeline: timeline.max(timeline.and(wal::latest_timeline(&config.pgdata))),
            local_end: SetOnce::new(),
            local_end_used: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            slot: slot.to_owned(),
        });
        let task = tokio::spawn(accept_loop(
            self.shared.clone(),
            listener,
            upstream.clone(),
            route_state.clone(),
            session,
        ));
        *lock(&self.shared.route) = Some(OpenRoute {
            state: route_state,
            upstream: upstream.clone(),
            socket_dir: socket_dir.clone(),
            _task: AbortOnDropHandle::new(task),
        });
        Ok(socket_dir)
    }

    /// Returns the names of the peers with which an idle session is open.
    #[must_use]
    pub fn connected_peers(&self) -> Vec<String> {
        lock(&self.shared.idle_sessions).keys().cloned().collect()
    }

    /// Closes the route. No WAL receiver reaches an upstream through the relay until another route
    /// is opened.
    pub fn close(&self) {
        *lock(&self.shared.route) = None;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn keep_if_open(mut session: RelaySession) -> Option<RelaySession> {
    (!session.is_closed()).then_some(session)
}

impl RelayState {
    /// Takes the idle session with `upstream` if it is still open and has the same address. At
    /// another address, the name may belong to a different volume.
    fn take_session(&self, upstream: &Upstream) -> Option<RelaySession> {
        let session = lock(&self.idle_sessions).remove(&upstream.name)?;
        keep_if_open(session).filter(|session| session.address == upstream.address)
    }

    fn is_distant(&self, upstream: &Upstream) -> bool {
        lock(&self.distant).get(&upstream.name) == Some(&upstream.address)
    }

    /// Returns whether a usable session with `upstream` exists. Drops a session that is closed or
    /// has an outdated address.
    fn check_session(&self, upstream: &Upstream) -> bool {
        let mut sessions = lock(&self.idle_sessions);
        let is_usable = sessions
            .get_mut(&upstream.name)
            .map(|session| session.address == upstream.address && !session.is_closed());
        if is_usable == Some(false) {
            sessions.remove(&upstream.name);
        }
        is_usable == Some(true)
    }

    async fn connect(
        &self,
        upstream: &Upstream,
        connect_timeout: Duration,
    ) -> anyhow::Result<RelaySession> {
        let certificate = self.certificate.borrow().clone();
        let certificate = certificate.context("this instance has no certificate yet")?;
        let tls: ClientConfig = peers::tls_client_config(&certificate)?;
        let connecting = RelaySession::open(
            upstream,
            &self.config.voter_name,
            Arc::new(tls),
            self.connection_timeout(),
        );
        timeout(connect_timeout, Box::pin(connecting))
            .await
            .with_context(|| format!("timed out after {connect_timeout:?}"))?
    }

    fn connection_timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_seconds.load(Ordering::Relaxed).into())
    }

    /// Measures the RTT to `upstream`, and ensures an idle session with it if it is distant and a
    /// candidate to follow.
    async fn maintain_peer(
        &self,
        upstream: Upstream,
        is_candidate: bool,
        rtt_samples: &mut VecDeque<Duration>,
    ) {
        let is_usable = self.check_session(&upstream);
        let started = Instant::now();
        let peer_address = SocketAddr::new(upstream.address, self.config.peer_port);
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(peer_address)).await {
            Ok(Ok(_)) => rtt_samples.push_back(started.elapsed()),
            // The peer is unreachable, so no session can be opened either.
            _ => return,
        }
        while rtt_samples.len() > RTT_SAMPLES {
            rtt_samples.pop_front();
        }
        let is_distant = rtt_samples.len() == RTT_SAMPLES
            && rtt_samples.iter().all(|rtt| *rtt >= self.config.min_rtt);
        let name = upstream.name.clone();
        if is_distant {
            lock(&self.distant).insert(name.clone(), upstream.address);
        } else {
            lock(&self.distant).remove(&name);
            lock(&self.idle_sessions).remove(&name);
        }
        if is_usable || !is_distant || !is_candidate {
            return;
        }
        match self.connect(&upstream, CONNECT_TIMEOUT).await {
            Ok(session) => {
                debug!(
                    upstream = name,
                    "opened an idle replication connection to a distant instance, to resume streaming faster after a failover"
                );
                lock(&self.idle_sessions).insert(name, session);
            }
            Err(e) => debug!(
                upstream = name,
                error = format!("{e:#}"),
                "failed to open an idle replication connection to a distant instance; the connection only serves to speed up a failover"
            ),
        }
    }
}

/// Periodically measures the RTT to all peers and maintains the idle sessions.
async fn maintain_sessions(shared: Arc<RelayState>) {
    let mut peers_rx = shared.peers.subscribe();
    let mut certificate = shared.certificate.clone();
    let mut rtt_samples: BTreeMap<String, VecDeque<Duration>> = BTreeMap::new();
    loop {
        let peers = peers_rx.borrow_and_update().clone();
        rtt_samples.retain(|name, _| peers.contains_key(name));
        if certificate.has_changed().unwrap_or(false) {
            // Sessions must not outlive the certificate that authenticated them.
            certificate.mark_unchanged();
            lock(&shared.idle_sessions).clear();
        }
        lock(&shared.idle_sessions)
            .retain(|name, _| peers.get(name).is_some_and(|peer| peer.is_candidate));
        for name in peers.keys() {
            rtt_samples.entry(name.clone()).or_default();
        }
        let checks = rtt_samples.iter_mut().filter_map(|(name, rtt_samples)| {
            let peer = peers.get(name)?;
            let upstream = Upstream {
                name: name.clone(),
                address: peer.address,
                port: shared.config.port,
            };
            Some(shared.maintain_peer(upstream, peer.is_candidate, rtt_samples))
        });
        join_all(checks).await;
        let _ = timeout(PROBE_INTERVAL, peers_rx.changed()).await;
    }
}

/// Accepts WAL receivers and proxies them to the upstream, one at a time. The first one uses the
/// idle session, if there is one.
async fn accept_loop(
    shared: Arc<RelayState>,
    listener: UnixListener,
    upstream: Upstream,
    route_state: Arc<RouteState>,
    session: Option<RelaySession>,
) {
    let mut proxy_tasks = JoinSet::new();
    let proxy = |session, receiver: oneshot::Receiver<UnixStream>| {
        let (shared, route_state, upstream) =
            (shared.clone(), route_state.clone(), upstream.clone());
        async move {
            let session = match session {
                Some(session) => Ok(session),
                // Use PostgreSQL's own, longer timeout, because many clients connect at once after
                // a failover.
                None => shared.connect(&upstream, shared.connection_timeout()).await,
            };
            let result = match session {
                Ok(session) => {
                    let incoming = async { receiver.await.context("no WAL receiver connected") };
                    proxy::serve(incoming, session, &route_state, &shared.config.pgdata).await
                }
                // PostgreSQL will start another WAL receiver.
                Err(e) => Err(e.context("failed to connect to the upstream")),
            };
            if let Err(e) = result {
                info!(
                    upstream = upstream.name,
                    error = format!("{e:#}"),
                    "this standby's proxied replication connection to the upstream instance ended with an error"
                );
            }
        }
    };
    let (first_tx, incoming) = oneshot::channel();
    proxy_tasks.spawn(proxy(session, incoming));
    let mut first_tx = Some(first_tx);
    let mut _slot_sync = None;
    loop {
        let receiver = match listener.accept().await {
            Ok((receiver, _)) => receiver,
            Err(e) => {
                warn!(error = %e, "the relay (a local replication proxy) failed to accept a connection from this standby's WAL receiver");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        if route_state.closed.load(Ordering::SeqCst) {
            return;
        }
        if slot_sync::is_worker(&receiver) {
            let forward = slot_sync::forward(shared.clone(), upstream.clone(), receiver);
            _slot_sync = Some(AbortOnDropHandle::new(tokio::spawn(forward)));
            continue;
        }
        let receiver = match first_tx.take() {
            Some(first_tx) => match first_tx.send(receiver) {
                Ok(()) => continue,
                // The session has ended in the meantime.
                Err(receiver) => receiver,
            },
            None => receiver,
        };
        // PostgreSQL runs only one WAL receiver, so the previous one has exited or is about to.
        proxy_tasks.shutdown().await;
        let (next_tx, incoming) = oneshot::channel();
        proxy_tasks.spawn(proxy(None, incoming));
        drop(next_tx.send(receiver));
    }
}

/// Returns the upstream's name if `host` is a relay socket directory.
#[must_use]
pub fn upstream_from_host(host: &str) -> Option<&str> {
    let path = Path::new(host);
    let parent = path.parent()?.file_name()?;
    (path.is_absolute() && parent == "relay").then(|| path.file_name()?.to_str())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_upstream_name_from_socket_dir() {
        assert_eq!(upstream_from_host("/run/domicile/relay/s-1"), Some("s-1"));
        for host in ["s-1", "relay/s-1", "/run/domicile", "/", ""] {
            assert_eq!(upstream_from_host(host), None, "{host}");
        }
    }
}
