//! Streams an export archive to the client, building it from the encrypted chunks in the ledger.
//!
//! The archive is never held in memory whole. If building fails, the body ends with an error, so a
//! truncated archive cannot be mistaken for a complete one.

use std::collections::VecDeque;
use std::io::{self, Write};

use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use futures::future::BoxFuture;
use futures::stream;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tracing::Span;
use zeroize::Zeroizing;

use super::archive::{ArchivePieces, Contents, write};
use super::delivery::Delivery;
use domicile_ledger::sealing::ChunkKey;

/// Output is buffered until it reaches this size.
const CHUNK: usize = 64 << 10;

/// Fetches a page of encrypted chunks and their numbers, given a queue and the number of the first
/// chunk.
pub type FetchPieces =
    Box<dyn Fn(i32, i32) -> BoxFuture<'static, Result<Vec<(i32, Vec<u8>)>, String>> + Send>;

/// Returns a response that streams the archive, and a receiver that completes successfully once
/// delivery is confirmed. `permit` is held until the archive has been written.
#[must_use]
pub fn send(
    contents: Contents,
    key: ChunkKey,
    fetch: FetchPieces,
    place: OwnedSemaphorePermit,
) -> (Response, oneshot::Receiver<()>) {
    let name = format!("attachment; filename=\"{}.zip\"", contents.request);
    let mut pieces = FromLedger {
        fetch,
        runtime: Handle::current(),
        key,
        ahead: VecDeque::new(),
    };
    let (out, body) = mpsc::channel(2);
    // Use a blocking thread, because the writer compresses data and blocks on a slow client.
    let span = Span::current();
    tokio::task::spawn_blocking(move || {
        let (_place, _span) = (place, span.entered());
        let written = write(ToClient::new(out), &contents, &mut pieces);
        match written.and_then(ToClient::end) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                tracing::info!("export archive download was interrupted; the client can retry it");
            }
            Err(error) => tracing::warn!(%error, "failed to send the export archive"),
        }
    });
    let (delivery, arrived) = Delivery::new();
    let headers = [
        (header::CONTENT_TYPE, "application/zip".to_owned()),
        (header::CONTENT_DISPOSITION, name),
        // Delivery is confirmed by the way in which the client closes the connection.
        (header::CONNECTION, "close".to_owned()),
    ];
    let mut response = (headers, body_of(body, delivery.clone())).into_response();
    response.extensions_mut().insert(delivery);
    (response, arrived)
}

/// A message from the archive writer to the response body.
enum Sent {
    Bytes(Bytes),
    /// The archive is complete.
    End,
}

/// Builds a body that fails if the channel closes before `End`, so that the client detects the
/// truncation.
fn body_of(sent: mpsc::Receiver<Sent>, delivery: Delivery) -> Body {
    let next = async |(mut sent, delivery): (mpsc::Receiver<Sent>, Delivery)| {
        delivery.moves();
        match sent.recv().await {
            Some(Sent::Bytes(bytes)) => Ok(Some((bytes, (sent, delivery)))),
            Some(Sent::End) => {
                delivery.written();
                Ok(None)
            }
            None => Err(io::Error::other("the export archive download was aborted")),
        }
    };
    Body::from_stream(stream::try_unfold((sent, delivery), next))
}

/// A blocking writer that sends its output to the response body.
struct ToClient {
    out: mpsc::Sender<Sent>,
    chunk: Vec<u8>,
}

impl ToClient {
    fn new(out: mpsc::Sender<Sent>) -> Self {
        let chunk = Vec::with_capacity(CHUNK);
        Self { out, chunk }
    }

    fn send(&mut self, what: Sent) -> io::Result<()> {
        let sent = self.out.blocking_send(what);
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn end(mut self) -> io::Result<()> {
        self.flush()?;
        self.send(Sent::End)
    }
}

impl Write for ToClient {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.chunk.extend_from_slice(bytes);
        if self.chunk.len() >= CHUNK {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::replace(&mut self.chunk, Vec::with_capacity(CHUNK));
        self.send(Sent::Bytes(chunk.into()))
    }
}

/// Reads chunks from the ledger a page at a time, and decrypts them.
struct FromLedger {
    fetch: FetchPieces,
    runtime: Handle,
    key: ChunkKey,
    /// Chunks that have been fetched but not yet read.
    ahead: VecDeque<(i32, Vec<u8>)>,
}

impl ArchivePieces for FromLedger {
    fn piece(&mut self, lane: i32, number: i32) -> io::Result<Zeroizing<Vec<u8>>> {
        // Every part numbers its chunks from 0, so a prefetched chunk with that number may belong
        // to another part.
        if number == 0 || self.ahead.front().is_none_or(|(next, _)| *next != number) {
            let fetched = self.runtime.block_on((self.fetch)(lane, number));
            self.ahead = fetched.map_err(io::Error::other)?.into();
        }
        let next = self.ahead.pop_front();
        let (_, sealed) = next
            .filter(|(next, _)| *next == number)
            .ok_or_else(|| io::Error::other("the export was deleted during the download"))?;
        let opened = self.key.decrypt(lane, number, &sealed);
        opened.map_err(|why| io::Error::other(why.to_string()))
    }
}
