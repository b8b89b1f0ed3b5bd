//! Opens an authenticated connection to a peer, trying all of its known addresses.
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
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use super::Shared;
use super::frames::{Hello, Reader};
use super::identity::PeerIdentity;
use super::peer::Peer;
use super::socket::{retransmit_steadily, socket_for, tune};

/// The timeout of the dial that confirms a peer failure. It is raised for peers with a higher
/// latency.
pub(super) const CONFIRM: Duration = Duration::from_millis(150);

pub(super) const CLOSED: &str = "the peer closed the connection";

pub(super) struct PeerConnection {
    pub(super) stream: TlsStream<TcpStream>,
    pub(super) reader: Reader,
    pub(super) address: SocketAddr,
    /// How long it took to establish the connection, including the handshake.
    pub(super) took: Duration,
    pub(super) made_for: Generations,
}

/// The generations of the local certificate and of the peer's preferred address.
pub(super) type Generations = (u64, u64);

#[derive(Debug)]
pub(super) enum DialFailure {
    Refused(String),
    /// Any failure other than a refused connection. The peer may still be running.
    Silent(String),
}

impl DialFailure {
    pub(super) fn words(&self) -> &str {
        match self {
            Self::Refused(why) | Self::Silent(why) => why,
        }
    }
}

/// Returns the generations that a connection opened now would have.
pub(super) fn generations(shared: &Shared, peer: &Peer) -> Generations {
    let identity = shared.identity.borrow().as_ref().map(|i| i.generation);
    (identity.unwrap_or(0), peer.addresses().generation)
}

/// Which of a peer's addresses to dial.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Where {
    Any,
    /// Only the last authenticated address, if there is one. A process at another address is no
    /// evidence about the one that may have exited, and a dial to the address of an earlier pod
    /// usually runs into the timeout.
    Last,
}

/// Dials the peer's addresses concurrently and returns the first connection that is established.
/// The last authenticated address gets a head start, because the peer's previous pod may still be
/// running at another one.
pub(super) async fn dial(
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    bound: Duration,
    at: Where,
) -> Result<PeerConnection, DialFailure> {
    let made_for = generations(&shared, &peer);
    let Some(identity) = shared.identity.borrow().clone() else {
        return Err(DialFailure::Silent(
            "this instance has no certificate yet".to_owned(),
        ));
    };
    let (mut addresses, authenticated) = {
        let addresses = peer.addresses();
        (addresses.list(), !addresses.learned.is_empty())
    };
    if at == Where::Last && authenticated {
        addresses.truncate(1);
    }
    let (shared, name) = (&shared, &peer.name);
    let head_start = if authenticated {
        bound / 2
    } else {
        Duration::ZERO
    };
    let best_failed = &CancellationToken::new();
    let deadline = Instant::now() + bound;
    let mut dials: FuturesUnordered<_> = addresses
        .into_iter()
        .zip(0u32..)
        .map(|(address, nth)| {
            let identity = identity.clone();
            async move {
                if nth > 0 {
                    let _ = timeout(head_start, best_failed.cancelled()).await;
                }
                let dial = Box::pin(dial_one(shared, &identity, name, address, made_for));
                let made = match timeout_at(deadline, dial).await {
                    Ok(made) => made,
                    Err(_) => Err(DialFailure::Silent(format!("timed out after {bound:?}"))),
                };
                if nth == 0 {
                    best_failed.cancel();
                }
                (nth, address, made)
            }
        })
        .collect();
    let mut verdict = None;
    while let Some((nth, address, made)) = dials.next().await {
        let failure = match made {
            Ok(made) => {
                // Prefer this address without bumping the generation, which would force a
                // reconnect.
                peer.addresses().prefer(address);
                return Ok(made);
            }
            Err(DialFailure::Refused(why)) => DialFailure::Refused(format!("{address}: {why}")),
            Err(DialFailure::Silent(why)) => DialFailure::Silent(format!("{address}: {why}")),
        };
        // Report the error of the last authenticated address. Without one, prefer `Unreachable`,
        // because an address that does not respond may be the right one.
        let counts = match &verdict {
            None => true,
            Some(_) if authenticated => nth == 0,
            Some(_) => matches!(failure, DialFailure::Silent(_)),
        };
        if counts {
            verdict = Some(failure);
        }
    }
    Err(verdict
        .unwrap_or_else(|| DialFailure::Silent("the address of the peer is unknown".to_owned())))
}

/// Opens a TCP connection, starting further attempts in parallel until one completes. The kernel
/// would retransmit a lost SYN only after one second (RFC 6298, section 2.1).
async fn connect(shared: &Shared, address: SocketAddr) -> io::Result<TcpStream> {
    let again = (shared.dial() / 2).max(CONFIRM);
    let mut asked = FuturesUnordered::new();
    loop {
        let socket = socket_for(address)?;
        tune(&socket, shared.detection())?;
        retransmit_steadily(&socket);
        asked.push(socket.connect(address));
        if let Ok(Some(first)) = timeout(again, asked.next()).await {
            return first;
        }
    }
}

async fn dial_one(
    shared: &Shared,
    identity: &PeerIdentity,
    name: &str,
    address: SocketAddr,
    made_for: Generations,
) -> Result<PeerConnection, DialFailure> {
    let begun = Instant::now();
    let silent = |e: io::Error| DialFailure::Silent(e.to_string());
    let stream = match connect(shared, address).await {
        Ok(stream) => stream,
        Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => {
            return Err(DialFailure::Refused(e.to_string()));
        }
        Err(e) => return Err(silent(e)),
    };
    let server = ServerName::try_from(name.to_owned())
        .map_err(|_| DialFailure::Silent(format!("{name:?} is not a valid TLS server name")))?;
    let mut stream = TlsConnector::from(identity.client.clone())
        .connect(server, stream)
        .await
        .map_err(silent)?;
    let own = Hello {
        address: shared.advertise,
    };
    stream
        .write_all(&own.frame().map_err(silent)?)
        .await
        .map_err(silent)?;
    stream.flush().await.map_err(silent)?;
    // In TLS 1.3 the client finishes the handshake before the server has verified the client
    // certificate. Only the server's hello confirms that it was accepted.
    let mut reader = Reader::default();
    match reader.next(&mut stream).await.map_err(silent)? {
        Some(body) => Hello::parse(&body).map_err(silent)?,
        None => return Err(DialFailure::Silent(CLOSED.to_owned())),
    };
    Ok(PeerConnection {
        stream,
        reader,
        address,
        took: begun.elapsed(),
        made_for,
    })
}
