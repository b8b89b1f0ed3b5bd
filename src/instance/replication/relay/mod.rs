//! A local replication proxy that lets a standby resume streaming from a distant upstream quickly
//! after a failover.
//!
//! The relay keeps idle replication sessions open to instances in other regions, and listens on a
//! Unix socket for PostgreSQL's WAL receiver. It is not used for nearby upstreams, forwards nothing
//! after [`Relay::close`], and never originates WAL for an upstream or an acknowledgment.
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
//! Detaching closes the route and terminates the receiver process. The closed route locks out a
//! receiver that starts late with a stale `primary_conninfo`, as the removed client key does for
//! direct connections. A receiver that is still waiting for its upstream needs no detaching,
//! because nothing has been forwarded for it.
//!
//! Locally served WAL is a prefix of the upstream's WAL. The upstream's timeline history must fork
//! from the local timeline exactly at the local end of WAL, and the failover protocol's eras, which
//! unlike timeline IDs are unique, must agree.
//!
//! # Why only for distant upstreams
//! For a nearby upstream, the relay would save a few milliseconds per failover and add two hops to
//! every commit ([`super::wal_receiver`]). For a distant one, those hops are negligible.

mod passage;
#[cfg(test)]
mod scripted;
mod session;
mod slot_sync;
mod wire;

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
use domicile_shared::tls::{self, Certificate};
pub use passage::Level;
use passage::Way;
use session::RelaySession;

/// Interval between RTT measurements and session health checks.
const EVERY: Duration = Duration::from_secs(5);
/// Number of RTT samples kept per peer. The minimum counts, because load can only make a peer seem
/// more distant.
const MEASUREMENTS: usize = 3;
const LIMIT: Duration = Duration::from_secs(LIMIT_SECONDS as u64);
const LIMIT_SECONDS: u32 = 3;

/// Another voter of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Other {
    pub at: IpAddr,
    /// Whether this instance may have to follow the peer next. If so, an idle session is kept open.
    /// Otherwise only the RTT is measured.
    pub next: bool,
}

/// The static configuration of a [`Relay`].
pub struct RelayConfig {
    /// This instance's voter name, as it appears in an upstream's `synchronous_standby_names`.
    pub me: String,
    /// The directory for Unix sockets.
    pub run: PathBuf,
    pub data: PathBuf,
    /// PostgreSQL's port.
    pub port: u16,
    /// The instance managers' peer port. The RTT is measured against it, so that PostgreSQL does
    /// not have to fork a process.
    pub peers: u16,
    /// The RTT from which a peer counts as distant.
    pub beyond: Duration,
}

/// Manages the idle sessions and the WAL receiver's route to its upstream. Dropping it closes all
/// connections.
pub struct Relay {
    shared: Arc<Shared>,
    _keeper: AbortOnDropHandle<()>,
}

struct Shared {
    config: RelayConfig,
    certificate: watch::Receiver<Option<Certificate>>,
    others: watch::Sender<BTreeMap<String, Other>>,
    /// The distant peers by name, with the address at which they were measured.
    far: Mutex<BTreeMap<String, IpAddr>>,
    ready: Mutex<BTreeMap<String, RelaySession>>,
    way: Mutex<Option<Open>>,
    /// Seconds without traffic after which a connection counts as dead, as for direct connections.
    silence: AtomicU32,
}

/// An open route and its accept task. Dropping it closes the route.
struct Open {
    way: Arc<Way>,
    upstream: Upstream,
    folder: PathBuf,
    _task: AbortOnDropHandle<()>,
}

impl Drop for Open {
    fn drop(&mut self) {
        // An aborted task keeps running until its next await point.
        self.way.closed.store(true, Ordering::SeqCst);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // Break the reference cycle: the route's task holds the shared state that owns the route.
        self.close();
        lock(&self.shared.ready).clear();
    }
}

impl Relay {
    /// Starts the background task that keeps sessions with the peers from [`Relay::set_peers`],
    /// once a certificate is available.
    #[must_use]
    pub fn start(config: RelayConfig, certificate: watch::Receiver<Option<Certificate>>) -> Self {
        let shared = Arc::new(Shared {
            config,
            certificate,
            others: watch::Sender::default(),
            far: Mutex::default(),
            ready: Mutex::default(),
            way: Mutex::default(),
            silence: AtomicU32::new(LIMIT_SECONDS),
        });
        let keeper = tokio::spawn(keep(shared.clone()));
        Self {
            shared,
            _keeper: AbortOnDropHandle::new(keeper),
        }
    }

    /// Sets the other voters, and the seconds without traffic after which a connection counts as
    /// dead.
    pub fn attend(&self, others: BTreeMap<String, Other>, silence: u32) {
        self.shared.silence.store(silence, Ordering::Relaxed);
        self.shared.others.send_if_modified(|now| {
            let differs = *now != others;
            *now = others;
            differs
        });
    }

    /// Opens the route to `upstream` if it is distant or a WAL receiver is already waiting for it,
    /// and closes any other route.
    ///
    /// Returns the socket directory to use as the receiver's `host`. `local_end` is the end of the
    /// local WAL, which must be a prefix of the upstream's WAL.
    pub fn open(&self, upstream: &Upstream, slot: &str, level: Option<Level>) -> Option<PathBuf> {
        let awaited = lock(&self.shared.way).as_ref().and_then(|open| {
            let same = open.upstream == *upstream && open.way.slot == slot;
            (same && open.way.level.get().is_none()).then(|| open.folder.clone())
        });
        let folder = match awaited {
            Some(folder) => folder,
            None => self.expect(upstream, slot, None)?,
        };
        if let Some(open) = &*lock(&self.shared.way) {
            let _ = open.way.level.set(level);
        }
        info!(
            upstream = upstream.name,
            end = level.map(|l| wal::show_lsn(l.at)),
            begins = level.and_then(|l| l.begins),
            "this standby is streaming through the replication relay, a local proxy for its connection to a distant upstream"
        );
        Some(folder)
    }

    /// Starts listening for a WAL receiver that will follow `upstream`, if that is distant. Returns
    /// the socket directory to use as its `host`.
    ///
    /// No command is forwarded to the upstream before [`Relay::open`]. `timeline` is the local
    /// timeline.
    pub fn expect(
        &self,
        upstream: &Upstream,
        slot: &str,
        timeline: Option<u32>,
    ) -> Option<PathBuf> {
        self.close();
        let session = self.shared.take(upstream);
        if session.is_none() && !self.shared.is_far(upstream) {
            return None;
        }
        match self.listen(upstream, slot, timeline, session) {
            Ok(folder) => Some(folder),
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
        let folder = config.run.join("relay").join(&upstream.name);
        tls::make_private(&folder)?;
        let path = folder.join(format!(".s.PGSQL.{}", upstream.port));
        let _ = std::fs::remove_file(&path);
        let listener = UnixListener::bind(&path)
            .with_context(|| format!("failed to listen on {}", path.display()))?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
        let way = Arc::new(Way {
            // PostgreSQL uses the newest history file, even if it has no WAL of that timeline, and
            // rejects an upstream on an older timeline.
            timeline: timeline.max(timeline.and(wal::newest_history(&config.data))),
            level: SetOnce::new(),
            spent: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            slot: slot.to_owned(),
        });
        let task = tokio::spawn(accept(
            self.shared.clone(),
            listener,
            upstream.clone(),
            way.clone(),
            session,
        ));
        *lock(&self.shared.way) = Some(Open {
            way,
            upstream: upstream.clone(),
            folder: folder.clone(),
            _task: AbortOnDropHandle::new(task),
        });
        Ok(folder)
    }

    /// Returns the names of the peers with which an idle session is open.
    #[must_use]
    pub fn ready(&self) -> Vec<String> {
        lock(&self.shared.ready).keys().cloned().collect()
    }

    /// Closes the route. No WAL receiver reaches an upstream through the relay until another route
    /// is opened.
    pub fn close(&self) {
        *lock(&self.shared.way) = None;
    }
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

fn standing(mut session: RelaySession) -> Option<RelaySession> {
    (!session.ended()).then_some(session)
}

impl Shared {
    /// Takes the idle session with `upstream` if it is still open and has the same address. At
    /// another address, the name may belong to a different volume.
    fn take(&self, upstream: &Upstream) -> Option<RelaySession> {
        let session = lock(&self.ready).remove(&upstream.name)?;
        standing(session).filter(|session| session.address == upstream.address)
    }

    fn is_far(&self, upstream: &Upstream) -> bool {
        lock(&self.far).get(&upstream.name) == Some(&upstream.address)
    }

    /// Returns whether a usable session with `upstream` exists. Drops a session that is closed or
    /// has an outdated address.
    fn holds(&self, upstream: &Upstream) -> bool {
        let mut ready = lock(&self.ready);
        let stands = ready
            .get_mut(&upstream.name)
            .map(|session| session.address == upstream.address && !session.ended());
        if stands == Some(false) {
            ready.remove(&upstream.name);
        }
        stands == Some(true)
    }

    async fn connect(&self, upstream: &Upstream, limit: Duration) -> anyhow::Result<RelaySession> {
        let certificate = self.certificate.borrow().clone();
        let certificate = certificate.context("this instance has no certificate yet")?;
        let tls: ClientConfig = peers::client_of(&certificate)?;
        let open = RelaySession::open(upstream, &self.config.me, Arc::new(tls), self.silence());
        timeout(limit, Box::pin(open))
            .await
            .with_context(|| format!("timed out after {limit:?}"))?
    }

    fn silence(&self) -> Duration {
        Duration::from_secs(self.silence.load(Ordering::Relaxed).into())
    }

    /// Measures the RTT to `upstream`, and ensures an idle session with it if it is distant and a
    /// candidate to follow.
    async fn tend(&self, upstream: Upstream, next: bool, ways: &mut VecDeque<Duration>) {
        let stands = self.holds(&upstream);
        let begun = Instant::now();
        let at = SocketAddr::new(upstream.address, self.config.peers);
        match timeout(LIMIT, TcpStream::connect(at)).await {
            Ok(Ok(_)) => ways.push_back(begun.elapsed()),
            // The peer is unreachable, so no session can be opened either.
            _ => return,
        }
        while ways.len() > MEASUREMENTS {
            ways.pop_front();
        }
        let far = ways.len() == MEASUREMENTS && ways.iter().all(|took| *took >= self.config.beyond);
        let name = upstream.name.clone();
        if far {
            lock(&self.far).insert(name.clone(), upstream.address);
        } else {
            lock(&self.far).remove(&name);
            lock(&self.ready).remove(&name);
        }
        if stands || !far || !next {
            return;
        }
        match self.connect(&upstream, LIMIT).await {
            Ok(session) => {
                debug!(
                    upstream = name,
                    "opened an idle replication connection to a distant instance, to resume streaming faster after a failover"
                );
                lock(&self.ready).insert(name, session);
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
async fn keep(shared: Arc<Shared>) {
    let mut others = shared.others.subscribe();
    let mut certificate = shared.certificate.clone();
    let mut ways: BTreeMap<String, VecDeque<Duration>> = BTreeMap::new();
    loop {
        let all = others.borrow_and_update().clone();
        ways.retain(|name, _| all.contains_key(name));
        if certificate.has_changed().unwrap_or(false) {
            // Sessions must not outlive the certificate that authenticated them.
            certificate.mark_unchanged();
            lock(&shared.ready).clear();
        }
        lock(&shared.ready).retain(|name, _| all.get(name).is_some_and(|other| other.next));
        for name in all.keys() {
            ways.entry(name.clone()).or_default();
        }
        let tended = ways.iter_mut().filter_map(|(name, ways)| {
            let other = all.get(name)?;
            let upstream = Upstream {
                name: name.clone(),
                address: other.at,
                port: shared.config.port,
            };
            Some(shared.tend(upstream, other.next, ways))
        });
        join_all(tended).await;
        let _ = timeout(EVERY, others.changed()).await;
    }
}

/// Accepts WAL receivers and proxies them to the upstream, one at a time. The first one uses the
/// idle session, if there is one.
async fn accept(
    shared: Arc<Shared>,
    listener: UnixListener,
    upstream: Upstream,
    way: Arc<Way>,
    session: Option<RelaySession>,
) {
    let mut served = JoinSet::new();
    let bring = |session, receiver: oneshot::Receiver<UnixStream>| {
        let (shared, way, upstream) = (shared.clone(), way.clone(), upstream.clone());
        async move {
            let session = match session {
                Some(session) => Ok(session),
                // Use PostgreSQL's own, longer timeout, because many clients connect at once after
                // a failover.
                None => shared.connect(&upstream, shared.silence()).await,
            };
            let ended = match session {
                Ok(session) => {
                    let comes = async { receiver.await.context("no WAL receiver connected") };
                    passage::serve(comes, session, &way, &shared.config.data).await
                }
                // PostgreSQL will start another WAL receiver.
                Err(e) => Err(e.context("failed to connect to the upstream")),
            };
            if let Err(e) = ended {
                info!(
                    upstream = upstream.name,
                    error = format!("{e:#}"),
                    "this standby's proxied replication connection to the upstream instance ended with an error"
                );
            }
        }
    };
    let (first, comes) = oneshot::channel();
    served.spawn(bring(session, comes));
    let mut first = Some(first);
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
        if way.closed.load(Ordering::SeqCst) {
            return;
        }
        if slot_sync::is_worker(&receiver) {
            let forward = slot_sync::forward(shared.clone(), upstream.clone(), receiver);
            _slot_sync = Some(AbortOnDropHandle::new(tokio::spawn(forward)));
            continue;
        }
        let receiver = match first.take() {
            Some(first) => match first.send(receiver) {
                Ok(()) => continue,
                // The session has ended in the meantime.
                Err(receiver) => receiver,
            },
            None => receiver,
        };
        // PostgreSQL runs only one WAL receiver, so the previous one has exited or is about to.
        served.shutdown().await;
        let (next, comes) = oneshot::channel();
        served.spawn(bring(None, comes));
        drop(next.send(receiver));
    }
}

/// Returns the upstream's name if `host` is a relay socket directory.
#[must_use]
pub fn upstream_of(host: &str) -> Option<&str> {
    let path = Path::new(host);
    let parent = path.parent()?.file_name()?;
    (path.is_absolute() && parent == "relay").then(|| path.file_name()?.to_str())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_names_its_upstream() {
        assert_eq!(upstream_of("/run/domicile/relay/s-1"), Some("s-1"));
        for other in ["s-1", "relay/s-1", "/run/domicile", "/", ""] {
            assert_eq!(upstream_of(other), None, "{other}");
        }
    }
}
