//! Messaging over mutual TLS between the instance managers of a store (one replicated PostgreSQL
//! cluster). The failover agent uses it for heartbeats, votes and status reports.
//!
//! This module manages connections, authenticates peers and detects that a peer's process has
//! exited. Message bodies are opaque to it. Peer names come only from certificates of the store's
//! CA. Sending never blocks, stale messages are dropped instead of delivered late, and a peer that
//! floods or stops reading affects only its own connection.
//!
//! # Connections
//! Each instance dials every peer whose address it knows and sends its messages on that connection.
//! It receives messages only on accepted connections. Both sides verify the certificate chain and
//! name (`identity`), then exchange a hello (`frames`). The hello confirms to the dialer that a
//! running process has accepted it, and gives the accepting side the dialer's listen address. A pod
//! that returns with a new address is therefore found without the API server.
//!
//! When the certificate or the peer's address changes, the dialer opens a new connection and closes
//! the old one once the new one is established. An accepting side with a new certificate requests
//! the same with an empty frame, and closes its old connections after a grace period.
//!
//! # Failure detection A refused dial, or a connection that the peer closes (end of stream, reset,
//! failed write), suggests that the peer has exited. One more dial follows immediately, and
//! [`PeerEvent::Down`] is emitted if it fails too. A timeout never counts as such evidence. The
//! failover protocol handles unresponsive peers.
//!
//! # Modules
//! - `dial`: opens a connection to a peer
//! - `outgoing`: maintains that connection, sends on it, and reports a peer as down
//! - `incoming`: accepts connections and reads their messages
//! - `pooler_polls`: answers the connection poolers of other Kubernetes clusters
//! - `peer`: each peer's addresses and queue of outgoing messages
//! - `identity`: TLS configuration and peer names
//! - `frames`: message framing and the hello, which is the first frame of each side
//! - `socket`: TCP options that detect a dead connection

mod dial;
mod frames;
mod identity;
mod incoming;
mod outgoing;
mod peer;
mod pooler_polls;
pub(super) mod socket;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinHandle};

use crate::poolers::PollResponder;
use domicile_api::names;
use domicile_shared::{clock, tls};
pub use frames::MAX_MESSAGE_BYTES;
use identity::PeerIdentity;
pub(super) use identity::tls_client_config;
use peer::Peer;

/// A store has far fewer instances than this.
const MAX_PEERS: usize = 64;

/// The configuration of [`Peers`].
#[derive(Clone, Debug)]
pub struct PeersConfig {
    /// Name of the store.
    pub store: String,
    /// Name of this instance.
    pub instance: String,
    /// The local address to bind.
    pub listen: SocketAddr,
    /// The address at which peers can reach this instance.
    pub advertise: SocketAddr,
    /// The failure detection timeout. It limits dials, writes and the time to notice a dead link.
    pub detection_timeout: Duration,
}

/// A received message, or a change in a peer's reachability.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerEvent {
    /// A message from a peer.
    Message {
        /// The sender's name, from its certificate.
        from: String,
        body: Vec<u8>,
    },
    /// A peer has become reachable, for the first time or after an outage.
    Up { name: String },
    /// A peer's process has evidently exited. Repeated at most once per second while dials are
    /// refused.
    Down {
        name: String,
        /// The connection error that was observed.
        reason: String,
    },
}

/// The peer connections of an instance. Dropping this value closes all of them.
#[derive(Debug)]
pub struct Peers {
    shared: Arc<SharedState>,
    tasks: Vec<JoinHandle<()>>,
}

impl Peers {
    /// Binds the listener and starts the background tasks. Peers are dialed after
    /// [`Peers::set_peers`] lists them. No connection is accepted or dialed until a certificate is
    /// available.
    ///
    /// While the bounded `events` channel is full, the connections stop reading and wait for
    /// capacity in order.
    pub fn start(
        config: PeersConfig,
        certificate: watch::Receiver<Option<tls::Certificate>>,
        events: mpsc::Sender<PeerEvent>,
    ) -> io::Result<Self> {
        let socket = socket::socket_for(config.listen)?;
        // Allow a restarted manager to bind while connections of the previous process are in
        // `TIME_WAIT`.
        socket.set_reuseaddr(true)?;
        socket.bind(config.listen)?;
        let listener = socket.listen(128)?;
        let (identity_tx, identity) = watch::channel(None);
        let shared = Arc::new(SharedState {
            store: config.store,
            instance: config.instance,
            advertise: config.advertise,
            detection_timeout_ms: AtomicU64::new(millis(config.detection_timeout)),
            identity,
            events,
            poll_responder: OnceLock::new(),
            peers: Mutex::default(),
            routable_clusters: Mutex::default(),
            connected_addresses: watch::channel(BTreeMap::new()).0,
        });
        Ok(Self {
            tasks: vec![
                tokio::spawn(identity::watch_certificate(certificate, identity_tx)),
                tokio::spawn(incoming::run(shared.clone(), listener)),
            ],
            shared,
        })
    }

    /// Starts accepting the store's poolers. Only the first call has an effect.
    pub fn serve_poolers(&self, responder: PollResponder) {
        self.shared.poll_responder.get_or_init(|| responder);
    }

    /// Queues a message for a peer without blocking. The message is dropped if it cannot be sent
    /// promptly, and the oldest messages are dropped when the queue is full. Returns `false` if the
    /// peer is unknown or the message exceeds [`MAX_MESSAGE_BYTES`].
    pub fn send(&self, to: &str, body: &[u8]) -> bool {
        let Some(frame) = frames::encode_frame(body) else {
            return false;
        };
        let peers = self.shared.peers();
        let Some(entry) = peers.get(to) else {
            return false;
        };
        entry.peer.outbox.push(frame, clock::boottime_ms());
        true
    }

    /// Sets the peers and their configured addresses. Learned addresses are kept, except those that
    /// this call withdraws from a peer whose pod is not routable. A peer that was listed before and
    /// is now missing is no longer dialed.
    pub fn set_peers(&self, peers: BTreeMap<String, BTreeSet<SocketAddr>>) {
        let removed: Vec<String> = {
            let current = self.shared.peers();
            let is_removed = |(name, entry): &(&String, &PeerEntry)| {
                entry.peer.addresses().listed && !peers.contains_key(*name)
            };
            current
                .iter()
                .filter(is_removed)
                .map(|(n, _)| n.clone())
                .collect()
        };
        for name in removed {
            if let Some(entry) = self.shared.peers().remove(&name) {
                entry.task.abort();
            }
        }
        let routable = self.shared.routable_clusters();
        for (name, addresses) in peers {
            if let Some(peer) = self.shared.get_or_add_peer(&name) {
                // A routable peer announces its own address, which is more recent than DNS.
                if !self.shared.is_routable(&name, &routable) {
                    peer.forget_withdrawn_addresses(&addresses);
                }
                peer.set_configured_addresses(addresses);
            }
        }
    }

    /// Sets the numbers of the other Kubernetes clusters whose pod addresses are routable from this
    /// one. Their peers are also dialed at the address in their hello, which is known before DNS
    /// has it.
    pub fn set_routable_clusters(&self, clusters: BTreeSet<u32>) {
        let mut routable = self.shared.routable_clusters();
        *routable = clusters;
        for (name, entry) in self.shared.peers().iter() {
            if self.shared.is_routable(name, &routable) {
                let advertised = entry.peer.addresses().unroutable.take();
                if let Some(address) = advertised {
                    entry.peer.learn_address(address);
                }
            }
        }
    }

    /// Returns the address of the latest outgoing connection to each peer. The peer has
    /// authenticated itself at that address. The value changes before [`PeerEvent::Up`] is emitted.
    #[must_use]
    pub fn connected_addresses(&self) -> watch::Receiver<BTreeMap<String, IpAddr>> {
        self.shared.connected_addresses.subscribe()
    }

    /// Changes [`PeersConfig::detection_timeout`] for future connections.
    pub fn set_detection_timeout(&self, timeout: Duration) {
        let ms = millis(timeout);
        self.shared
            .detection_timeout_ms
            .store(ms, Ordering::Relaxed);
    }

    /// Closes all connections and waits until the port is released.
    pub async fn shutdown(mut self) {
        self.abort();
        for task in std::mem::take(&mut self.tasks) {
            let _ = task.await;
        }
    }

    fn abort(&self) {
        for task in &self.tasks {
            task.abort();
        }
        for (_, entry) in std::mem::take(&mut *self.shared.peers()) {
            entry.task.abort();
        }
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        self.abort();
    }
}

#[derive(Debug)]
struct PeerEntry {
    peer: Arc<Peer>,
    task: AbortHandle,
}

/// State shared by all connection tasks.
#[derive(Debug)]
struct SharedState {
    store: String,
    instance: String,
    advertise: SocketAddr,
    detection_timeout_ms: AtomicU64,
    identity: watch::Receiver<Option<Arc<PeerIdentity>>>,
    events: mpsc::Sender<PeerEvent>,
    poll_responder: OnceLock<PollResponder>,
    peers: Mutex<BTreeMap<String, PeerEntry>>,
    /// Must be locked before `peers`.
    routable_clusters: Mutex<BTreeSet<u32>>,
    connected_addresses: watch::Sender<BTreeMap<String, IpAddr>>,
}

impl SharedState {
    fn peers(&self) -> MutexGuard<'_, BTreeMap<String, PeerEntry>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn routable_clusters(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        let clusters = self.routable_clusters.lock();
        clusters.unwrap_or_else(PoisonError::into_inner)
    }

    fn is_in_local_cluster(&self, name: &str) -> bool {
        names::cluster_of(&self.store, name) == names::cluster_of(&self.store, &self.instance)
    }

    /// Returns whether the address of the peer's pod leads to that pod from here.
    fn is_routable(&self, name: &str, routable_clusters: &BTreeSet<u32>) -> bool {
        self.is_in_local_cluster(name)
            || names::cluster_of(&self.store, name).is_some_and(|c| routable_clusters.contains(&c))
    }

    fn record_connected_address(&self, name: &str, address: IpAddr) {
        self.connected_addresses
            .send_if_modified(|all| all.insert(name.to_owned(), address) != Some(address));
    }

    fn detection_timeout(&self) -> Duration {
        Duration::from_millis(self.detection_timeout_ms.load(Ordering::Relaxed))
    }

    /// Returns the timeout of a dial, including the TLS handshake and the hello.
    fn dial_timeout(&self) -> Duration {
        (self.detection_timeout() / 4).max(Duration::from_millis(250))
    }

    /// Returns the peer with this name, and starts dialing it if it is new. Returns `None` if the
    /// name is not that of another instance of the store, or if [`MAX_PEERS`] is reached.
    fn get_or_add_peer(self: &Arc<Self>, name: &str) -> Option<Arc<Peer>> {
        if name == self.instance || names::slot(&self.store, name).is_none() {
            return None;
        }
        let mut peers = self.peers();
        if let Some(entry) = peers.get(name) {
            return Some(entry.peer.clone());
        }
        if peers.len() >= MAX_PEERS {
            return None;
        }
        let peer = Arc::new(Peer::new(name));
        let task = tokio::spawn(outgoing::run(self.clone(), peer.clone())).abort_handle();
        let entry = PeerEntry {
            peer: peer.clone(),
            task,
        };
        peers.insert(name.to_owned(), entry);
        Some(peer)
    }

    /// Records the address that an authenticated peer advertises. An address that is not routable
    /// is not dialed, because here it would belong to a different pod.
    fn learn_address(self: &Arc<Self>, name: &str, address: SocketAddr) {
        let routable = self.routable_clusters();
        let Some(peer) = self.get_or_add_peer(name) else {
            return;
        };
        if self.is_routable(name, &routable) {
            peer.learn_address(address);
        } else {
            peer.addresses().unroutable = Some(address);
        }
    }

    /// Sends an event, waiting for channel capacity. Returns `false` if the receiver has been
    /// dropped.
    async fn emit(&self, event: PeerEvent) -> bool {
        self.events.send(event).await.is_ok()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
