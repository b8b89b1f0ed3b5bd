//! Confirms that a client has received a whole response. An export is deleted once its delivery is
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
const PROMPT: Duration = Duration::from_secs(5);
/// How long to wait after shutting down the write side, for a client that is slow or waits for the
/// server to close first.
const SLOW: Duration = Duration::from_secs(60);
/// How long to wait for the TCP reset from a client that closed before it had read everything.
const REFUSAL: Duration = Duration::from_secs(1);
/// Maximum number of bytes to read and discard while waiting for the client to close.
const CHATTER: u64 = 64 << 10;

/// Tracks the progress of a streamed response. It is shared by the response's extensions and the
/// body stream.
#[derive(Clone, Debug)]
pub struct Delivery(Arc<DeliveryState>);

#[derive(Debug)]
struct DeliveryState {
    moved: Mutex<Instant>,
    written: AtomicBool,
    arrived: Mutex<Option<oneshot::Sender<()>>>,
}

impl Delivery {
    /// Creates a tracker, and a receiver that completes successfully if delivery is confirmed.
    #[must_use]
    pub fn new() -> (Self, oneshot::Receiver<()>) {
        let (arrived, hears) = oneshot::channel();
        let state = DeliveryState {
            moved: Mutex::new(Instant::now()),
            written: AtomicBool::new(false),
            arrived: Mutex::new(Some(arrived)),
        };
        (Self(Arc::new(state)), hears)
    }

    /// Records that the connection accepted more of the body.
    pub fn moves(&self) {
        *self.0.moved.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Returns when the connection last accepted more of the body.
    #[must_use]
    pub fn moved(&self) -> Instant {
        *self.0.moved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the whole body was written.
    pub fn written(&self) {
        self.0.written.store(true, Ordering::Release);
    }

    /// Waits for the client to close the connection, and signals delivery if the client received
    /// everything. The tracked response must be the last one on `stream`.
    pub async fn look(&self, wire: &mut impl Wire) {
        if self.0.written.load(Ordering::Acquire) && has_everything(wire).await {
            let arrived = self.0.arrived.lock();
            let arrived = arrived.unwrap_or_else(PoisonError::into_inner).take();
            // The receiver may have been dropped.
            let _ = arrived.map(|arrived| arrived.send(()));
        }
    }
}

/// A TCP connection, with or without TLS.
pub trait Wire: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Returns the underlying TCP stream.
    fn tcp(&self) -> &TcpStream;
}

impl Wire for TcpStream {
    fn tcp(&self) -> &TcpStream {
        self
    }
}

impl Wire for TlsStream<TcpStream> {
    fn tcp(&self) -> &TcpStream {
        self.get_ref().0
    }
}

/// Returns whether the client closed the connection without resetting it, which means that it left
/// no data unread.
async fn has_everything(wire: &mut impl Wire) -> bool {
    let closed = match timeout(PROMPT, hear_out(wire)).await {
        Ok(closed) => closed,
        Err(_) => {
            wire.shutdown().await.is_ok() && timeout(SLOW, hear_out(wire)).await.unwrap_or(false)
        }
    };
    if !closed {
        return false;
    }
    sleep(REFUSAL).await;
    matches!(wire.tcp().take_error(), Ok(None))
}

/// Discards input until EOF. Returns false if the connection fails or the client sends too much
/// data.
async fn hear_out(wire: &mut impl Wire) -> bool {
    let mut nowhere = tokio::io::sink();
    match tokio::io::copy(&mut wire.take(CHATTER), &mut nowhere).await {
        Ok(read) => read < CHATTER,
        // Many clients close the TCP connection without a TLS `close_notify`.
        Err(error) => error.kind() == std::io::ErrorKind::UnexpectedEof,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    const ANSWER: usize = 100_000;

    /// Returns whether delivery is confirmed when `client` handles a connection with a small
    /// receive window.
    async fn arrives(client: impl AsyncFnOnce(TcpStream)) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(8_000).unwrap();
        let connecting = socket.connect(listener.local_addr().unwrap());
        let (connected, accepted) = tokio::join!(connecting, listener.accept());
        let (connected, (mut wire, _)) = (connected.unwrap(), accepted.unwrap());
        let (delivery, arrived) = Delivery::new();
        let server = async move {
            // The send buffer accepts the whole response, however little the client reads.
            wire.write_all(&vec![7; ANSWER]).await.unwrap();
            delivery.written();
            delivery.look(&mut wire).await;
        };
        tokio::join!(server, client(connected));
        arrived.await.is_ok()
    }

    #[tokio::test]
    async fn only_who_has_read_everything_has_it() {
        let read = async |mut stream: TcpStream, bytes: usize| {
            stream.read_exact(&mut vec![0; bytes]).await.unwrap();
        };
        assert!(arrives(async |stream| read(stream, ANSWER).await).await);
        assert!(!arrives(async |stream| read(stream, ANSWER / 2).await).await);
        assert!(!arrives(async |stream| drop(stream)).await);
    }

    #[tokio::test]
    async fn what_wasnt_written_whole_has_not_arrived() {
        let (delivery, arrived) = Delivery::new();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut wire = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        delivery.look(&mut wire).await;
        drop(delivery);
        assert!(arrived.await.is_err());
    }
}
