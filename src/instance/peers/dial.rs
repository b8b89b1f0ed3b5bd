//! Opens a mutual TLS connection to a peer (the instance manager of another PostgreSQL instance),
//! trying all of its known addresses.
//!
//! A failure is classified as either refused or unreachable. `outgoing` decides whether the peer is
//! down.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rustls::pki_types::ServerName;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use super::SharedState;
use super::frames::{FrameReader, Hello};
use super::identity::PeerIdentity;
use super::peer::Peer;
use super::socket::{configure_keepalive, enable_linear_retransmits, socket_for};

/// The timeout of the dial that confirms a peer failure. It is raised for peers with a higher
/// latency.
pub(super) const MIN_CONFIRM_TIMEOUT: Duration = Duration::from_millis(150);

pub(super) const CLOSED_BY_PEER: &str = "the peer closed the connection";

pub(super) struct PeerConnection {
    pub(super) stream: TlsStream<TcpStream>,
    pub(super) reader: FrameReader,
    pub(super) address: SocketAddr,
    /// How long it took to establish the connection, including the handshake.
    pub(super) connect_duration: Duration,
    pub(super) generations: Generations,
}

/// The change counters of (the local certificate, the peer's preferred address). A connection that
/// was opened under other values is replaced.
pub(super) type Generations = (u64, u64);

#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("{0}")]
    Refused(String),
    /// Any failure other than a refused connection. The peer may still be running.
    #[error("{0}")]
    Unreachable(String),
}

/// Returns the generations that a connection opened now would have.
pub(super) fn current_generations(shared: &SharedState, peer: &Peer) -> Generations {
    let identity = shared.identity.borrow().as_ref().map(|i| i.generation);
    (identity.unwrap_or(0), peer.addresses().generation)
}

/// Which of a peer's addresses to dial.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DialScope {
    AllAddresses,
    /// Only the last authenticated address, if there is one. A process at another address is no
    /// evidence about the one that may have exited, and a dial to the address of an earlier pod
    /// usually runs into the timeout.
    LastKnownAddress,
}

/// Dials the peer's addresses concurrently and returns the first connection that is established.
/// The last authenticated address gets a head start, because the peer's previous pod may still be
/// running at another one. Each address then gets the whole `dial_timeout`, which a distant peer
/// needs. The preferred address is dialed until the others time out, so that consecutive dials
/// leave no gap in which its recovery would go unnoticed.
pub(super) async fn dial(
    shared: Arc<SharedState>,
    peer: Arc<Peer>,
    dial_timeout: Duration,
    scope: DialScope,
) -> Result<PeerConnection, DialError> {
    let generations = current_generations(&shared, &peer);
    let Some(identity) = shared.identity.borrow().clone() else {
        return Err(DialError::Unreachable(
            "this instance has no certificate yet".to_owned(),
        ));
    };
    let (mut addresses, authenticated) = {
        let addresses = peer.addresses();
        (addresses.candidates(), !addresses.learned.is_empty())
    };
    if scope == DialScope::LastKnownAddress && authenticated {
        addresses.truncate(1);
    }
    let (shared, name) = (&shared, &peer.name);
    let head_start = if authenticated && addresses.len() > 1 {
        dial_timeout / 2
    } else {
        Duration::ZERO
    };
    let preferred_done = &CancellationToken::new();
    let hello_lock = &Mutex::new(());
    let mut dials: FuturesUnordered<_> = addresses
        .into_iter()
        .zip(0u32..)
        .map(|(address, index)| {
            let identity = identity.clone();
            async move {
                let dial_timeout = if index == 0 {
                    head_start + dial_timeout
                } else {
                    let _ = timeout(head_start, preferred_done.cancelled()).await;
                    dial_timeout
                };
                let dial = dial_address(shared, &identity, name, address, generations, hello_lock);
                let result = match timeout(dial_timeout, Box::pin(dial)).await {
                    Ok(result) => result,
                    Err(_) => Err(DialError::Unreachable(format!(
                        "timed out after {dial_timeout:?}"
                    ))),
                };
                if index == 0 {
                    preferred_done.cancel();
                }
                (index, address, result)
            }
        })
        .collect();
    let mut reported_error = None;
    while let Some((index, address, result)) = dials.next().await {
        let error = match result {
            Ok(result) => {
                // Prefer this address without bumping the generation, which would force a
                // reconnect.
                peer.addresses().prefer(address);
                shared.record_connected_address(name, address.ip());
                return Ok(result);
            }
            Err(DialError::Refused(reason)) => DialError::Refused(format!("{address}: {reason}")),
            Err(DialError::Unreachable(reason)) => {
                DialError::Unreachable(format!("{address}: {reason}"))
            }
        };
        // Report the error of the last authenticated address. Without one, prefer `Unreachable`,
        // because an address that does not respond may be the right one.
        let takes_precedence = match &reported_error {
            None => true,
            Some(_) if authenticated => index == 0,
            Some(_) => matches!(error, DialError::Unreachable(_)),
        };
        if takes_precedence {
            reported_error = Some(error);
        }
    }
    Err(reported_error
        .unwrap_or_else(|| DialError::Unreachable("the address of the peer is unknown".to_owned())))
}

/// Opens a TCP connection, starting further attempts in parallel until one completes. The kernel
/// would retransmit a lost SYN only after one second (RFC 6298, section 2.1).
async fn connect(shared: &SharedState, address: SocketAddr) -> io::Result<TcpStream> {
    let retry_interval = (shared.dial_timeout() / 2).max(MIN_CONFIRM_TIMEOUT);
    let mut attempts = FuturesUnordered::new();
    loop {
        let socket = socket_for(address)?;
        configure_keepalive(&socket, shared.detection_timeout())?;
        enable_linear_retransmits(&socket);
        attempts.push(socket.connect(address));
        if let Ok(Some(first)) = timeout(retry_interval, attempts.next()).await {
            return first;
        }
    }
}

async fn dial_address(
    shared: &SharedState,
    identity: &PeerIdentity,
    name: &str,
    address: SocketAddr,
    generations: Generations,
    hello_lock: &Mutex<()>,
) -> Result<PeerConnection, DialError> {
    let started_at = Instant::now();
    let to_unreachable = |e: io::Error| DialError::Unreachable(e.to_string());
    let stream = match connect(shared, address).await {
        Ok(stream) => stream,
        Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => {
            return Err(DialError::Refused(e.to_string()));
        }
        Err(e) => return Err(to_unreachable(e)),
    };
    let server = ServerName::try_from(name.to_owned())
        .map_err(|_| DialError::Unreachable(format!("{name:?} is not a valid TLS server name")))?;
    let mut stream = TlsConnector::from(identity.client.clone())
        .connect(server, stream)
        .await
        .map_err(to_unreachable)?;
    // Several addresses can lead to the peer, which keeps only the latest connections that sent a
    // hello. Concurrent hellos would therefore evict the connection that wins here.
    let _hello_guard = hello_lock.lock().await;
    let hello = Hello {
        address: shared.advertise,
    };
    stream
        .write_all(&hello.to_frame().map_err(to_unreachable)?)
        .await
        .map_err(to_unreachable)?;
    stream.flush().await.map_err(to_unreachable)?;
    // In TLS 1.3 the client finishes the handshake before the server has verified the client
    // certificate. Only the server's hello confirms that it was accepted.
    let mut reader = FrameReader::default();
    match reader
        .read_frame(&mut stream)
        .await
        .map_err(to_unreachable)?
    {
        Some(body) => Hello::parse(&body).map_err(to_unreachable)?,
        None => return Err(DialError::Unreachable(CLOSED_BY_PEER.to_owned())),
    };
    Ok(PeerConnection {
        stream,
        reader,
        address,
        connect_duration: started_at.elapsed(),
        generations,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::atomic::AtomicU64;

    use rustls::server::ResolvesServerCertUsingSni;
    use rustls::{ClientConfig, RootCertStore, ServerConfig};
    use tokio::net::TcpListener;
    use tokio::sync::{mpsc, watch};

    use super::*;

    /// Returns a state whose TLS configuration suffices to start a handshake.
    fn shared_state(advertise: SocketAddr) -> Arc<SharedState> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let client = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let server = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        let identity = PeerIdentity {
            client: Arc::new(client),
            server: Arc::new(server),
            generation: 1,
        };
        Arc::new(SharedState {
            store: "s".into(),
            instance: "s-1".into(),
            advertise,
            detection_timeout_ms: AtomicU64::new(60_000),
            identity: watch::channel(Some(Arc::new(identity))).1,
            events: mpsc::channel(1).0,
            poll_responder: std::sync::OnceLock::new(),
            peers: std::sync::Mutex::default(),
            routable_clusters: std::sync::Mutex::default(),
            connected_addresses: watch::channel(BTreeMap::new()).0,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn dials_preferred_address_until_other_addresses_time_out() {
        let peer = Arc::new(Peer::new("s-2"));
        let mut unresponsive = Vec::new();
        // The second round has two addresses, and the first one is stale.
        for expected in ["2s", "3s"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            unresponsive.push(listener);
            peer.addresses().prefer(address);
            let (limit, scope) = (Duration::from_secs(2), DialScope::AllAddresses);
            let result = Box::pin(dial(shared_state(address), peer.clone(), limit, scope)).await;
            assert_eq!(
                result.err().unwrap().to_string(),
                format!("{address}: timed out after {expected}")
            );
        }
    }
}
