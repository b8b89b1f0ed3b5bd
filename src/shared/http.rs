//! Small HTTP servers with connection limits.
//!
//! The plain HTTP server answers Kubernetes health probes and metrics requests. The mutual TLS
//! server accepts commands from a single known client. The operator uses it to control the load
//! generator of a failover drill (a chaos test).

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

/// A connection is closed after this time, even if it is active.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(60);
const MAX_CONNECTIONS: usize = 32;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves `app` indefinitely. Connections are limited in number and duration, so that other clients
/// cannot block the probes for long.
pub async fn serve_routes(listener: TcpListener, app: Router) {
    serve(listener, app, |stream| async { Some(stream) }.boxed()).await;
}

/// Like [`serve_routes`], but over TLS and only to a client that presents exactly the certificate
/// `peer`. `tls` must request a client certificate.
pub async fn serve_pinned_peer(
    listener: TcpListener,
    app: Router,
    tls: Arc<ServerConfig>,
    peer: CertificateDer<'static>,
) {
    let acceptor = TlsAcceptor::from(tls);
    let admit = move |stream| {
        let (handshake, peer) = (acceptor.accept(stream), peer.clone());
        async move {
            let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await else {
                debug!("TLS handshake failed");
                return None;
            };
            let peer_certificates = stream.get_ref().1.peer_certificates();
            if peer_certificates.and_then(<[_]>::first) != Some(&peer) {
                warn!("rejected a client that did not present the expected certificate");
                return None;
            }
            Some(stream)
        }
        .boxed()
    };
    serve(listener, app, admit).await;
}

/// Runs the accept loop. `admit` wraps each connection, or returns `None` to reject it.
async fn serve<S>(
    listener: TcpListener,
    app: Router,
    admit: impl Fn(TcpStream) -> BoxFuture<'static, Option<S>>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    // Connections are aborted with the server. One that outlived it would keep reporting stale
    // state.
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok(permit) = permits.clone().acquire_owned().await else {
            return;
        };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(e) => {
                // Usually caused by running out of file descriptors, so an immediate retry would
                // fail too.
                warn!(error = %e, "failed to accept an HTTP connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let service = TowerToHyperService::new(app.clone());
        let admitted = admit(stream);
        connections.spawn(async move {
            let _permit = permit;
            let Some(stream) = admitted.await else {
                return;
            };
            let connection = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(Duration::from_secs(5))
                .max_buf_size(16 << 10)
                .serve_connection(TokioIo::new(stream), service);
            match tokio::time::timeout(MAX_CONNECTION_AGE, connection).await {
                Ok(Ok(())) | Err(_) => {}
                Ok(Err(e)) => debug!(error = %e, "HTTP connection failed"),
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn connections_end_with_the_server() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let app = Router::new().route("/", get(async || "healthy"));
        let server = tokio::spawn(serve_routes(listener, app));
        let request = b"GET / HTTP/1.1\r\nhost: test\r\n\r\n";
        stream.write_all(request).await.unwrap();
        let mut response = Vec::new();
        while !response.ends_with(b"healthy") {
            assert!(stream.read_buf(&mut response).await.unwrap() > 0);
        }
        server.abort();
        assert!(server.await.unwrap_err().is_cancelled());
        // A surviving connection would answer this request. A closed one may be reset instead, so
        // I/O errors are expected.
        let last_request = b"GET / HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n";
        let _ = stream.write_all(last_request).await;
        let mut rest = Vec::new();
        let closed = tokio::time::timeout(Duration::from_secs(60), stream.read_to_end(&mut rest));
        assert!(closed.await.is_ok(), "the connection is still open");
        assert!(rest.is_empty(), "the connection outlived the server");
    }
}
