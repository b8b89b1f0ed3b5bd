//! Accepts and serves HTTP/1.1 connections, with TLS, connection limits and graceful shutdown.
//!
//! The handshake, the headers and the age of a connection are all limited. Clients reuse
//! connections, so a new replica would get no traffic unless old connections end. A response on an
//! old connection therefore carries `Connection: close`. The client then closes the connection, so
//! no request is lost.
//!
//! Draining never interrupts a request in progress. After a body is rejected, the server keeps
//! reading only long enough for the response to reach the client.

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, header};
use futures::FutureExt as _;
use hyper::body::Incoming;
use hyper::service::Service as _;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rand::Rng as _;
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

use super::auth::{Peer, PeerCertificate};
use super::delivery::{Delivery, Wire};
use super::metrics::Metrics;

const HANDSHAKE: Duration = Duration::from_secs(5);
/// Timeout from the handshake or the previous response until the next request's headers are
/// complete.
const HEADERS: Duration = Duration::from_secs(20);
const HEADER_BYTES: usize = 32 << 10;
const HEADER_COUNT: usize = 64;
/// A connection is closed as stalled this long after it reached its maximum age, or after its
/// download last made progress.
const STUCK: Duration = Duration::from_secs(60);
/// How long the server keeps reading after the last response. Closing immediately would make the
/// kernel reset the connection if the client is still sending, and the client would lose the error
/// response.
const LINGER: Duration = Duration::from_millis(500);
const LINGER_BYTES: usize = 256 << 10;

/// The shutdown phase of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Serves requests normally.
    Serving,
    /// Still serves requests, but closes each connection after its next response, so that clients
    /// move to other replicas.
    Leaving,
    /// Accepts no new connections, and closes idle ones.
    Closing,
}

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub connections: usize,
    /// The age after which a connection is closed with its next response.
    pub age: Duration,
}

/// An HTTP or HTTPS server on one listener.
pub struct Server {
    pub listener: TcpListener,
    /// The current TLS configuration, or `None` for plain HTTP (used for probes).
    pub tls: Option<watch::Receiver<Arc<ServerConfig>>>,
    pub app: Router,
    pub bounds: Bounds,
    pub phase: watch::Receiver<Phase>,
    /// Where open connections are counted. `None` for the probe server.
    pub metrics: Option<Arc<Metrics>>,
}

impl Server {
    /// Serves until [`ServerPhase::Closing`], and then waits for the open connections to end.
    pub async fn run(self) {
        let Self {
            listener,
            tls,
            app,
            bounds,
            mut phase,
            metrics,
        } = self;
        let room = Arc::new(Semaphore::new(bounds.connections));
        let mut tasks = JoinSet::new();
        loop {
            // At the connection limit, stop accepting. The kernel queues new connections in the
            // listen backlog, and then refuses them.
            let next = async {
                let permit = room.clone().acquire_owned().await.ok()?;
                Some((permit, listener.accept().await))
            };
            let (permit, accepted) = tokio::select! {
                next = next => match next {
                    Some(next) => next,
                    None => break,
                },
                _ = phase.wait_for(|p| *p == Phase::Closing) => break,
                // Reap finished tasks, so that the set holds only open connections.
                Some(_) = tasks.join_next() => continue,
            };
            let (stream, from) = match accepted {
                Ok(accepted) => accepted,
                Err(e) => {
                    // This usually means that file descriptors are exhausted, so an immediate retry
                    // would fail too.
                    warn!(error = %e, "failed to accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let one = One {
                app: app.clone(),
                age: bounds.age,
                phase: phase.clone(),
            };
            let acceptor = tls
                .as_ref()
                .map(|tls| TlsAcceptor::from(tls.borrow().clone()));
            let up = metrics.as_ref().map(|m| m.connection());
            tasks.spawn(async move {
                let _held = (permit, up);
                one.serve(stream, from, acceptor).await;
            });
        }
        // Close the listener first, so that new clients fail fast instead of waiting in the
        // backlog.
        drop(listener);
        while tasks.join_next().await.is_some() {}
    }
}

/// Serves a single connection.
struct One {
    app: Router,
    age: Duration,
    phase: watch::Receiver<Phase>,
}

impl One {
    async fn serve(self, stream: TcpStream, from: SocketAddr, acceptor: Option<TlsAcceptor>) {
        // Responses are small and the client waits for each one, so disable Nagle's algorithm.
        let _ = stream.set_nodelay(true);
        let mut peer = Peer {
            address: from.ip(),
            certificate: PeerCertificate::None,
        };
        let Some(acceptor) = acceptor else {
            return self.speak(stream, peer).await;
        };
        match timeout(HANDSHAKE, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => {
                if let Some([leaf, ..]) = stream.get_ref().1.peer_certificates() {
                    peer.certificate = PeerCertificate::of(leaf);
                }
                self.speak(stream, peer).await;
            }
            Ok(Err(e)) => debug!(error = %e, "TLS handshake failed"),
            Err(_) => debug!("TLS handshake timed out"),
        }
    }

    async fn speak(self, stream: impl Wire, peer: Peer) {
        // Jitter keeps connections that opened together from closing together.
        let jitter = rand::rng().random_range(0.75..1.25);
        let last_after = Instant::now() + self.age.mul_f64(jitter);
        let (app, phase) = (TowerToHyperService::new(self.app), self.phase.clone());
        // The tracker of the most recent streamed response, if any.
        let last: Arc<Mutex<Option<Delivery>>> = Arc::default();
        let begun = last.clone();
        let answer = move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(peer.clone());
            let (answer, phase, begun) = (app.call(request), phase.clone(), begun.clone());
            async move {
                let Ok(mut response) = answer.await;
                if let Some(delivery) = response.extensions_mut().remove() {
                    *begun.lock().unwrap_or_else(PoisonError::into_inner) = Some(delivery);
                }
                if Instant::now() >= last_after || *phase.borrow() != Phase::Serving {
                    let close = HeaderValue::from_static("close");
                    response.headers_mut().insert(header::CONNECTION, close);
                }
                Ok::<Response<Body>, Infallible>(response)
            }
            .boxed()
        };
        let mut connection = hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADERS)
            .max_headers(HEADER_COUNT)
            .max_buf_size(HEADER_BYTES)
            .serve_connection(TokioIo::new(stream), hyper::service::service_fn(answer));
        let mut phase = self.phase;
        let mut closing = false;
        let end = tokio::time::sleep_until(last_after + STUCK);
        tokio::pin!(end);
        let last = || last.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let ended = loop {
            tokio::select! {
                ended = poll_fn(|cx| connection.poll_without_shutdown(cx)) => break ended,
                _ = phase.wait_for(|p| *p == Phase::Closing), if !closing => {
                    closing = true;
                    // Requests in progress still complete.
                    std::pin::Pin::new(&mut connection).graceful_shutdown();
                }
                () = &mut end => {
                    // A large download may continue as long as it makes progress.
                    let until = last().map(|delivery| delivery.moved() + STUCK);
                    match until.filter(|until| *until > Instant::now()) {
                        Some(until) => end.as_mut().reset(until),
                        None => return debug!("closing a stalled client connection"),
                    }
                }
            }
        };
        if let Err(e) = &ended {
            debug!(reason = kind_of(e), "client connection failed");
        }
        let mut stream = connection.into_parts().io.into_inner();
        if let (Ok(()), Some(delivery)) = (ended, last()) {
            delivery.look(&mut stream).await;
        }
        linger(stream).await;
    }
}

/// Returns a static description of the error. The original message could quote a header.
fn kind_of(e: &hyper::Error) -> &'static str {
    if e.is_timeout() {
        "timed out reading the request headers"
    } else if e.is_parse() {
        "malformed HTTP request"
    } else if e.is_incomplete_message() {
        "connection closed in the middle of a message"
    } else {
        "connection interrupted"
    }
}

/// Shuts down the write side, and briefly discards further input so that the client can read the
/// last response.
async fn linger(mut stream: impl Wire) {
    let farewell = async {
        stream.shutdown().await?;
        let mut room = vec![0; 16 << 10];
        let mut read = 0;
        while read < LINGER_BYTES {
            match stream.read(&mut room).await? {
                0 => break,
                n => read += n,
            }
        }
        Ok::<(), std::io::Error>(())
    };
    // A client that keeps sending is disconnected.
    let _ = timeout(LINGER, farewell).await;
}
