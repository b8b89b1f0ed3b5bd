//! Accepts, authenticates and reads the TLS connections that peers (the instance managers of the
//! other PostgreSQL instances) open to this instance.
//!
//! The numbers of connections and of pending handshakes are limited. No message is read before its
//! sender is authenticated.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use rand::Rng as _;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::{debug, warn};

use super::frames::{FrameReader, Hello, RENEW_FRAME};
use super::identity::{PeerIdentity, client_instance_name, ensure_pooler};
use super::pooler_polls::PoolerConnection;
use super::socket::configure_keepalive;
use super::{PeerEvent, SharedState};
use crate::poolers::MAX_POOLERS;
use domicile_api::pooling;

const MAX_CONNECTIONS: usize = 64;
/// The connection in use, plus its replacement.
const MAX_CONNECTIONS_PER_PEER: usize = 2;
/// After a restart, all remote poolers connect at once. They must not evict a peer's handshake.
const MAX_PENDING_HANDSHAKES: usize = 64;
/// Covers the TLS handshake and the exchange of hellos.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long connections that were accepted under the previous certificate stay open. The kubelets
/// deliver new Secrets to the other pods within this time. Until then, after a change of CA, the
/// old connections are the only ones that work.
const OLD_CERTIFICATE_GRACE_PERIOD: Duration = Duration::from_secs(120);
/// The minimum time between two log messages about rejected connections.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);

enum Client {
    Peer(IncomingConnection),
    Pooler(PoolerConnection),
}

struct IncomingConnection {
    name: String,
    stream: TlsStream<TcpStream>,
    reader: FrameReader,
    /// Reports a change once the identity under which this connection was accepted is replaced.
    identity: watch::Receiver<Option<Arc<PeerIdentity>>>,
}

/// Accepts connections until the task is aborted.
pub(super) async fn run(shared: Arc<SharedState>, listener: TcpListener) {
    let mut identity = shared.identity.clone();
    if identity.wait_for(Option::is_some).await.is_err() {
        return;
    }
    let mut handshakes: JoinSet<anyhow::Result<Option<Client>>> = JoinSet::new();
    let mut pending: VecDeque<AbortHandle> = VecDeque::new();
    let mut readers = JoinSet::new();
    // Counted separately, so that poolers never take a peer's connection.
    let mut poolers = JoinSet::new();
    let mut open: VecDeque<(String, AbortHandle)> = VecDeque::new();
    let mut rejections = RejectionLog::default();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    pending.retain(|s| !s.is_finished());
                    // Evict the oldest handshake. A real peer needs only milliseconds, so the
                    // slowest client is unlikely to be one.
                    if pending.len() >= MAX_PENDING_HANDSHAKES && let Some(oldest) = pending.pop_front() {
                        oldest.abort();
                    }
                    pending.push_back(handshakes.spawn(handshake_with_timeout(shared.clone(), stream)));
                }
                Err(e) => {
                    // Usually the file descriptors are exhausted, and an immediate retry would fail
                    // again.
                    warn!(error = %e, "failed to accept a connection on the port that instance managers use to reach each other");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            },
            Some(handshake) = handshakes.join_next(), if !handshakes.is_empty() => match handshake {
                Ok(Ok(None)) => {}
                Ok(Ok(Some(Client::Pooler(connection)))) => {
                    if poolers.len() < MAX_POOLERS {
                        poolers.spawn(connection.serve());
                    }
                }
                Ok(Ok(Some(Client::Peer(incoming)))) => {
                    open.retain(|(_, task)| !task.is_finished());
                    let peer_connections = open.iter().filter(|(name, _)| *name == incoming.name).count();
                    if peer_connections >= MAX_CONNECTIONS_PER_PEER
                        && let Some(index) = open.iter().position(|(name, _)| *name == incoming.name)
                        && let Some((_, oldest)) = open.remove(index)
                    {
                        oldest.abort();
                    }
                    if open.len() < MAX_CONNECTIONS {
                        let name = incoming.name.clone();
                        open.push_back((name, readers.spawn(read_messages(shared.clone(), incoming))));
                    }
                }
                Ok(Err(error)) => rejections.record(&error),
                // The handshake was evicted.
                Err(_) => {}
            },
            Some(_) = readers.join_next(), if !readers.is_empty() => {}
            Some(_) = poolers.join_next(), if !poolers.is_empty() => {}
        }
    }
}

/// Logs rejected connections with a rate limit.
#[derive(Default)]
struct RejectionLog {
    logged_at: Option<Instant>,
    suppressed: u32,
}

impl RejectionLog {
    fn record(&mut self, error: &anyhow::Error) {
        if self
            .logged_at
            .is_some_and(|last| last.elapsed() < REJECTION_LOG_INTERVAL)
        {
            self.suppressed = self.suppressed.saturating_add(1);
            return;
        }
        warn!(
            before = self.suppressed,
            reason = format!("{error:#}"),
            "rejected a connection to the peer port, which instance managers use to reach each other"
        );
        self.logged_at = Some(Instant::now());
        self.suppressed = 0;
    }
}

async fn handshake_with_timeout(
    shared: Arc<SharedState>,
    stream: TcpStream,
) -> anyhow::Result<Option<Client>> {
    let from = stream
        .peer_addr()
        .map(|a| a.to_string())
        .unwrap_or_default();
    timeout(HANDSHAKE_TIMEOUT, Box::pin(handshake(&shared, stream)))
        .await
        .unwrap_or_else(|_| {
            Err(anyhow!(
                "the handshake timed out after {HANDSHAKE_TIMEOUT:?}"
            ))
        })
        .context(from)
}

/// Authenticates the client and exchanges hellos (the first frames, with each side's listen
/// address). Returns `None` if the client closed the connection without sending anything, or after
/// it was authenticated.
async fn handshake(shared: &Arc<SharedState>, stream: TcpStream) -> anyhow::Result<Option<Client>> {
    configure_keepalive(&stream, shared.detection_timeout())?;
    let mut identity = shared.identity.clone();
    let server = match &*identity.borrow_and_update() {
        Some(identity) => identity.server.clone(),
        None => bail!("this instance has no certificate yet"),
    };
    // A latency probe or a load balancer's health check closes or resets the connection without
    // sending anything. Do not log it as a rejection.
    if matches!(stream.peek(&mut [0]).await, Ok(0) | Err(_)) {
        return Ok(None);
    }
    let mut stream = TlsAcceptor::from(server).accept(stream).await?;
    let session = stream.get_ref().1;
    if session.alpn_protocol() == Some(pooling::ALPN_PROTOCOL) {
        ensure_pooler(&shared.store, session.peer_certificates())?;
        let responder = shared.poll_responder.get().cloned();
        return Ok(responder.map(|responder| {
            Client::Pooler(PoolerConnection {
                stream,
                responder,
                identity,
            })
        }));
    }
    let name = client_instance_name(&shared.store, &shared.instance, session.peer_certificates())?;
    let mut reader = FrameReader::default();
    let Some(hello) = parse_first_frame(reader.read_frame(&mut stream).await)? else {
        return Ok(None);
    };
    let own_hello = Hello {
        address: shared.advertise,
    };
    stream.write_all(&own_hello.to_frame()?).await?;
    stream.flush().await?;
    shared.learn_address(&name, hello.address);
    Ok(Some(Client::Peer(IncomingConnection {
        name,
        stream,
        reader,
        identity,
    })))
}

/// Parses the hello of an authenticated client. Returns `None` if the client closed the connection
/// instead. A peer that dials several addresses of this instance drops all connections but one,
/// without a TLS `close_notify`.
fn parse_first_frame(frame: io::Result<Option<Vec<u8>>>) -> io::Result<Option<Hello>> {
    use io::ErrorKind::{ConnectionReset, UnexpectedEof};
    match frame {
        Err(e) if matches!(e.kind(), UnexpectedEof | ConnectionReset) => Ok(None),
        frame => frame?.map(|body| Hello::parse(&body)).transpose(),
    }
}

/// Forwards the peer's messages as events. After the local certificate changes, asks the peer to
/// reconnect, and closes the connection after a grace period.
async fn read_messages(shared: Arc<SharedState>, incoming: IncomingConnection) {
    let IncomingConnection {
        name,
        mut stream,
        mut reader,
        mut identity,
    } = incoming;
    let mut close_at: Option<Instant> = None;
    loop {
        tokio::select! {
            frame = reader.read_frame(&mut stream) => match frame {
                Ok(Some(body)) => {
                    let event = PeerEvent::Message { from: name.clone(), body };
                    if !shared.emit(event).await {
                        return;
                    }
                }
                Ok(None) => return,
                Err(e) => {
                    debug!(peer = name, error = %e, "incoming connection from another instance manager closed");
                    return;
                }
            },
            changed = identity.changed(), if close_at.is_none() => {
                let jitter_ms = rand::rng().random_range(0..10_000);
                close_at = Some(Instant::now() + OLD_CERTIFICATE_GRACE_PERIOD + Duration::from_millis(jitter_ms));
                if changed.is_ok() {
                    let request_renewal = async {
                        stream.write_all(&RENEW_FRAME).await?;
                        stream.flush().await
                    };
                    if !matches!(timeout(Duration::from_secs(1), request_renewal).await, Ok(Ok(()))) {
                        return;
                    }
                }
            }
            () = sleep_until_deadline(close_at) => return,
        }
    }
}

async fn sleep_until_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_before_hello_is_no_rejection_but_invalid_hello_is() {
        let fail = |kind: io::ErrorKind| parse_first_frame(Err(kind.into()));
        assert!(matches!(parse_first_frame(Ok(None)), Ok(None)));
        assert!(matches!(fail(io::ErrorKind::UnexpectedEof), Ok(None)));
        assert!(matches!(fail(io::ErrorKind::ConnectionReset), Ok(None)));
        assert!(fail(io::ErrorKind::InvalidData).is_err());
        assert!(parse_first_frame(Ok(Some(b"not a hello".to_vec()))).is_err());
    }
}
