//! Confirms that an HTTP client has received a whole streamed response. The gateway needs this for
//! export ZIPs (a data subject's personal data), which are deleted once their delivery is
//! confirmed.
//!
//! A completed write proves little, because megabytes may still be in kernel buffers after the
//! client has gone. The response is therefore the last one on its connection, and delivery is
//! confirmed only if the client then closes the connection cleanly. A timeout never counts as
//! delivery. Behind a proxy, this confirms only that the proxy received the response.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::server::TlsStream;

/// How long to wait for the client to close first. The response has `Connection: close`, so most
/// clients close as soon as they have read it.
const CLIENT_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait after shutting down the write side, for a client that is slow or waits for the
/// server to close first.
const SLOW_CLOSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the TCP reset from a client that closed before it had read everything.
const RESET_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of bytes to read and discard while waiting for the client to close.
const MAX_DRAIN_BYTES: u64 = 64 << 10;

/// Tracks the progress of a streamed response. It is shared by the response's extensions and the
/// body stream.
#[derive(Clone, Debug)]
pub struct DeliveryTracker(Arc<DeliveryState>);

#[derive(Debug)]
struct DeliveryState {
    last_progress: Mutex<Instant>,
    fully_written: AtomicBool,
    delivered_tx: Mutex<Option<oneshot::Sender<()>>>,
}

impl DeliveryTracker {
    /// Creates a tracker, and a receiver that completes successfully if delivery is confirmed.
    #[must_use]
    pub fn new() -> (Self, oneshot::Receiver<()>) {
        let (delivered_tx, delivered_rx) = oneshot::channel();
        let state = DeliveryState {
            last_progress: Mutex::new(Instant::now()),
            fully_written: AtomicBool::new(false),
            delivered_tx: Mutex::new(Some(delivered_tx)),
        };
        (Self(Arc::new(state)), delivered_rx)
    }

    /// Records that the connection accepted more of the body.
    pub fn record_progress(&self) {
        *self
            .0
            .last_progress
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Returns when the connection last accepted more of the body.
    #[must_use]
    pub fn last_progress(&self) -> Instant {
        *self
            .0
            .last_progress
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the whole body was written.
    pub fn mark_written(&self) {
        self.0.fully_written.store(true, Ordering::Release);
    }

    /// Waits for the client to close the connection, and signals delivery if the client received
    /// everything. The tracked response must be the last one on `stream`.
    pub async fn confirm(&self, stream: &mut impl ClientStream) {
        if self.0.fully_written.load(Ordering::Acquire) && client_closed_cleanly(stream).await {
            let sender = self.0.delivered_tx.lock();
            let sender = sender.unwrap_or_else(PoisonError::into_inner).take();
            // The receiver may have been dropped.
            let _ = sender.map(|sender| sender.send(()));
        }
    }
}

/// A TCP connection, with or without TLS.
pub trait ClientStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Returns the underlying TCP stream.
    fn tcp(&self) -> &TcpStream;
}

impl ClientStream for TcpStream {
    fn tcp(&self) -> &TcpStream {
        self
    }
}

impl ClientStream for TlsStream<TcpStream> {
    fn tcp(&self) -> &TcpStream {
        self.get_ref().0
    }
}

/// Returns whether the client closed the connection without resetting it, which means that it left
/// no data unread.
async fn client_closed_cleanly(stream: &mut impl ClientStream) -> bool {
    let closed = match timeout(CLIENT_CLOSE_TIMEOUT, drain_to_eof(stream)).await {
        Ok(closed) => closed,
        Err(_) => {
            stream.shutdown().await.is_ok()
                && timeout(SLOW_CLOSE_TIMEOUT, drain_to_eof(stream))
                    .await
                    .unwrap_or(false)
        }
    };
    if !closed {
        return false;
    }
    sleep(RESET_WAIT).await;
    matches!(stream.tcp().take_error(), Ok(None))
}

/// Discards input until EOF. Returns false if the connection fails or the client sends too much
/// data.
async fn drain_to_eof(stream: &mut impl ClientStream) -> bool {
    let mut sink = tokio::io::sink();
    match tokio::io::copy(&mut stream.take(MAX_DRAIN_BYTES), &mut sink).await {
        Ok(read) => read < MAX_DRAIN_BYTES,
        // Many clients close the TCP connection without a TLS `close_notify`.
        Err(error) => error.kind() == std::io::ErrorKind::UnexpectedEof,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    const RESPONSE_BYTES: usize = 100_000;

    /// Returns whether delivery is confirmed when `client` handles a connection with a small
    /// receive window.
    async fn is_delivered(client: impl AsyncFnOnce(TcpStream)) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(8_000).unwrap();
        let connecting = socket.connect(listener.local_addr().unwrap());
        let (connected, accepted) = tokio::join!(connecting, listener.accept());
        let (connected, (mut server_stream, _)) = (connected.unwrap(), accepted.unwrap());
        let (delivery, delivered) = DeliveryTracker::new();
        let server = async move {
            // The send buffer accepts the whole response, however little the client reads.
            server_stream
                .write_all(&vec![7; RESPONSE_BYTES])
                .await
                .unwrap();
            delivery.mark_written();
            delivery.confirm(&mut server_stream).await;
        };
        tokio::join!(server, client(connected));
        delivered.await.is_ok()
    }

    #[tokio::test]
    async fn confirms_delivery_only_if_client_read_everything() {
        let read = async |mut stream: TcpStream, bytes: usize| {
            stream.read_exact(&mut vec![0; bytes]).await.unwrap();
        };
        assert!(is_delivered(async |stream| read(stream, RESPONSE_BYTES).await).await);
        assert!(!is_delivered(async |stream| read(stream, RESPONSE_BYTES / 2).await).await);
        assert!(!is_delivered(async |stream| drop(stream)).await);
    }

    #[tokio::test]
    async fn does_not_confirm_partially_written_response() {
        let (delivery, delivered) = DeliveryTracker::new();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        delivery.confirm(&mut stream).await;
        drop(delivery);
        assert!(delivered.await.is_err());
    }
}
