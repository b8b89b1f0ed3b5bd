//! The HTTP/1.1 server of the gateway (the API for privacy requests): accepts connections and
//! serves an axum router on them, with TLS, connection limits and graceful shutdown.
//!
//! The handshake has a timeout, `activity` sets all later ones, and each connection has a maximum
//! age. Without that age limit, clients would keep their connections and a new replica would get no
//! traffic. A response on an old connection therefore carries `Connection: close`. The client then
//! closes the connection, so no request is lost.
//!
//! Draining never interrupts a request in progress. After a body is rejected, the server keeps
//! reading only long enough for the response to reach the client.

mod activity;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, header};
use futures::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::Service as _;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use rand::Rng as _;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

use self::activity::{Activity, RequestGuard, TrackedStream};
use super::auth::{Peer, PeerCertificate};
use super::delivery::DeliveryTracker;
use super::metrics::Metrics;

const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_HEADER_BYTES: usize = 32 << 10;
const MAX_HEADERS: usize = 64;
/// How long the server keeps reading after the last response. Closing immediately would make the
/// kernel reset the connection if the client is still sending, and the client would lose the error
/// response.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_LINGER_BYTES: usize = 256 << 10;

/// The shutdown phase of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerPhase {
    /// Serves requests normally.
    Serving,
    /// Still serves requests, but closes each connection after its next response, so that clients
    /// move to other replicas.
    Draining,
    /// Accepts no new connections, and closes idle ones.
    Closing,
}

#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    pub max_connections: usize,
    /// The age after which a connection is closed with its next response.
    pub max_age: Duration,
}

/// An HTTP or HTTPS server on one listener.
pub struct HttpServer {
    pub listener: TcpListener,
    /// The current TLS configuration, or `None` for plain HTTP (used for probes).
    pub tls: Option<watch::Receiver<Arc<ServerConfig>>>,
    pub app: Router,
    pub limits: ConnectionLimits,
    pub phase: watch::Receiver<ServerPhase>,
    /// Where open connections are counted. `None` for the probe server.
    pub metrics: Option<Arc<Metrics>>,
}

impl HttpServer {
    /// Serves until [`ServerPhase::Closing`], and then waits for the open connections to end.
    pub async fn run(self) {
        let Self {
            listener,
            tls,
            app,
            limits,
            mut phase,
            metrics,
        } = self;
        let connection_permits = Arc::new(Semaphore::new(limits.max_connections));
        let (at_limit_tx, at_limit) = watch::channel(false);
        let mut tasks = JoinSet::new();
        loop {
            let is_full = connection_permits.available_permits() == 0;
            at_limit_tx
                .send_if_modified(|was_full| std::mem::replace(was_full, is_full) != is_full);
            // At the connection limit, stop accepting. The kernel queues new connections in the
            // listen backlog, and then refuses them.
            let next = async {
                let permit = connection_permits.clone().acquire_owned().await.ok()?;
                Some((permit, listener.accept().await))
            };
            let (permit, accepted) = tokio::select! {
                next = next => match next {
                    Some(next) => next,
                    None => break,
                },
                _ = phase.wait_for(|p| *p == ServerPhase::Closing) => break,
                // Reap finished tasks, so that the set holds only open connections.
                Some(_) = tasks.join_next() => continue,
            };
            let (stream, remote_addr) = match accepted {
                Ok(accepted) => accepted,
                Err(e) => {
                    // This usually means that file descriptors are exhausted, so an immediate retry
                    // would fail too.
                    warn!(error = %e, "failed to accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let handler = ConnectionHandler {
                app: app.clone(),
                max_age: limits.max_age,
                phase: phase.clone(),
                at_limit: at_limit.clone(),
            };
            let acceptor = tls
                .as_ref()
                .map(|tls| TlsAcceptor::from(tls.borrow().clone()));
            let gauge_guard = metrics.as_ref().map(|m| m.track_connection());
            tasks.spawn(async move {
                let _guards = (permit, gauge_guard);
                handler.serve(stream, remote_addr, acceptor).await;
            });
        }
        // Close the listener first, so that new clients fail fast instead of waiting in the
        // backlog.
        drop(listener);
        while tasks.join_next().await.is_some() {}
    }
}

/// Serves a single connection.
struct ConnectionHandler {
    app: Router,
    max_age: Duration,
    phase: watch::Receiver<ServerPhase>,
    /// Whether the server is at its connection limit.
    at_limit: watch::Receiver<bool>,
}

impl ConnectionHandler {
    /// Performs the TLS handshake if there is an `acceptor`, and then serves HTTP.
    async fn serve(
        self,
        stream: TcpStream,
        remote_addr: SocketAddr,
        acceptor: Option<TlsAcceptor>,
    ) {
        // Responses are small and the client waits for each one, so disable Nagle's algorithm.
        let _ = stream.set_nodelay(true);
        let mut peer = Peer {
            address: remote_addr.ip(),
            certificate: PeerCertificate::None,
        };
        let Some(acceptor) = acceptor else {
            return self.serve_http(stream, peer).await;
        };
        match timeout(TLS_HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => {
                if let Some([leaf, ..]) = stream.get_ref().1.peer_certificates() {
                    peer.certificate = PeerCertificate::from_der(leaf);
                }
                self.serve_http(stream, peer).await;
            }
            Ok(Err(e)) => debug!(error = %e, "TLS handshake failed"),
            Err(_) => debug!("TLS handshake timed out"),
        }
    }

    /// Serves requests until the connection ends or stalls.
    async fn serve_http(
        self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        peer: Peer,
    ) {
        // Jitter keeps connections that opened together from closing together.
        let jitter = rand::rng().random_range(0.75..1.25);
        let close_after = Instant::now() + self.max_age.mul_f64(jitter);
        let (app, phase) = (TowerToHyperService::new(self.app), self.phase.clone());
        // The tracker of the most recent streamed response, if any.
        let last_delivery: Arc<Mutex<Option<DeliveryTracker>>> = Arc::default();
        let delivery_slot = last_delivery.clone();
        let (activity_tx, mut activity) = watch::channel(Activity::new());
        let stream = TrackedStream::new(stream, activity_tx.clone());
        let handle = move |mut request: Request<Incoming>| {
            let guard = RequestGuard::new(activity_tx.clone());
            request.extensions_mut().insert(peer.clone());
            let (handle, phase, delivery_slot) =
                (app.call(request), phase.clone(), delivery_slot.clone());
            async move {
                let Ok(mut response) = handle.await;
                if let Some(delivery) = response.extensions_mut().remove() {
                    *delivery_slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(delivery);
                }
                if Instant::now() >= close_after || *phase.borrow() != ServerPhase::Serving {
                    let close = HeaderValue::from_static("close");
                    response.headers_mut().insert(header::CONNECTION, close);
                }
                // The request is in progress until its response body is dropped.
                let hold_guard = move |error: axum::Error| {
                    let _guard = &guard;
                    error
                };
                let response = response.map(|body| Body::new(body.map_err(hold_guard)));
                Ok::<Response<Body>, Infallible>(response)
            }
            .boxed()
        };
        let mut connection = hyper::server::conn::http1::Builder::new()
            // This timeout would also apply to idle connections.
            .header_read_timeout(None)
            .max_headers(MAX_HEADERS)
            .max_buf_size(MAX_HEADER_BYTES)
            .serve_connection(TokioIo::new(stream), hyper::service::service_fn(handle));
        let (mut phase, mut at_limit) = (self.phase, self.at_limit);
        let mut closing = false;
        let output = activity.clone();
        let last_delivery = || {
            last_delivery
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone()
        };
        let result = loop {
            let current = *activity.borrow_and_update();
            let last_progress = last_delivery().map(|delivery| delivery.last_progress());
            let deadline =
                current.deadline(close_after, last_progress, *at_limit.borrow_and_update());
            if deadline <= Instant::now() {
                if current.is_idle() {
                    break Err("timed out waiting for a request");
                }
                return debug!("closing a stalled client connection");
            }
            // hyper finishes a connection with its last response, even if that is still buffered.
            let serve = poll_fn(|cx| match connection.poll_without_shutdown(cx) {
                Poll::Ready(Ok(())) if output.borrow().has_unsent_output => Poll::Pending,
                result => result,
            });
            tokio::select! {
                result = serve => break result.map_err(|e| redact_error(&e)),
                _ = phase.wait_for(|p| *p == ServerPhase::Closing), if !closing => {
                    closing = true;
                    // Requests in progress still complete.
                    std::pin::Pin::new(&mut connection).graceful_shutdown();
                }
                Ok(()) = activity.changed() => {}
                Ok(()) = at_limit.changed() => {}
                () = sleep_until(deadline) => {}
            }
        };
        if let Err(reason) = result {
            debug!(reason, "client connection failed");
        }
        lingering_close(connection.into_parts().io.into_inner().into_inner()).await;
    }
}

/// Returns a static description of the error. The original message could quote a header.
fn redact_error(e: &hyper::Error) -> &'static str {
    if e.is_parse() {
        "malformed HTTP request"
    } else if e.is_incomplete_message() {
        "connection closed in the middle of a message"
    } else {
        "connection interrupted"
    }
}

/// Shuts down the write side, and briefly discards further input so that the client can read the
/// last response.
async fn lingering_close(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let drain = async {
        stream.shutdown().await?;
        let mut buffer = vec![0; 16 << 10];
        let mut read = 0;
        while read < MAX_LINGER_BYTES {
            match stream.read(&mut buffer).await? {
                0 => break,
                n => read += n,
            }
        }
        Ok::<(), std::io::Error>(())
    };
    // A client that keeps sending is disconnected.
    let _ = timeout(LINGER_TIMEOUT, drain).await;
}
