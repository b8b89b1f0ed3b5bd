//! Streams an export archive (the ZIP file of a data subject's personal data) as an HTTP response.
//! The archive is built during the download, from encrypted chunks in the ledger.
//!
//! The archive is never held in memory whole. If building fails, the body ends with an error, so a
//! truncated archive cannot be mistaken for a complete one.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use futures::future::BoxFuture;
use futures::stream;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_util::sync::CancellationToken;
use tracing::Span;
use zeroize::Zeroizing;

use super::archive::{ArchiveContents, ChunkSource, write_archive};
use super::delivery::DeliveryTracker;
use domicile_ledger::encryption::ChunkKey;

/// Output is buffered until it reaches this size.
const SEND_BUFFER_BYTES: usize = 64 << 10;

/// Fetches a page of encrypted chunks of one exported system's data. The arguments are the ID of
/// that part of the archive (`ArchivePart::queue`) and the number of the first chunk. Returns
/// `(chunk number, ciphertext)` pairs.
pub type FetchChunks =
    Box<dyn Fn(i32, i32) -> BoxFuture<'static, anyhow::Result<Vec<(i32, Vec<u8>)>>> + Send>;

/// Runs once the whole archive is written, before the response ends. Its failure aborts the response.
pub type Completion = BoxFuture<'static, anyhow::Result<()>>;

/// Returns a response that streams the archive. `permit` is held until the archive has been written,
/// or `abort` is canceled.
#[must_use]
pub fn stream_archive(
    contents: ArchiveContents,
    mut chunks: LedgerChunkSource,
    permit: OwnedSemaphorePermit,
    abort: Arc<CancellationToken>,
) -> Response {
    let disposition = format!("attachment; filename=\"{}.zip\"", contents.request);
    let (out, body_rx) = mpsc::channel(2);
    // Use a blocking thread, because the writer compresses data and blocks on a slow client.
    let span = Span::current();
    tokio::task::spawn_blocking(move || {
        let (_permit, _span) = (permit, span.entered());
        let result = write_archive(BodyWriter::new(out, abort), &contents, &mut chunks);
        match result.and_then(|writer| writer.finish(chunks.completion)) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                tracing::info!("export archive download was interrupted; the client can retry it");
            }
            Err(error) => tracing::warn!(%error, "failed to send the export archive"),
        }
    });
    let delivery = DeliveryTracker::default();
    let headers = [
        (header::CONTENT_TYPE, "application/zip".to_owned()),
        (header::CONTENT_DISPOSITION, disposition),
    ];
    let mut response = (headers, body_from_channel(body_rx, delivery.clone())).into_response();
    response.extensions_mut().insert(delivery);
    response
}

/// A message from the archive writer to the response body.
enum BodyMessage {
    Bytes(Bytes),
    /// The archive is complete.
    End,
}

/// Builds a body that fails if the channel closes before `End`, so that the client detects the
/// truncation.
fn body_from_channel(messages: mpsc::Receiver<BodyMessage>, delivery: DeliveryTracker) -> Body {
    let next = async |(mut messages, delivery): (mpsc::Receiver<BodyMessage>, DeliveryTracker)| {
        delivery.record_progress();
        match messages.recv().await {
            Some(BodyMessage::Bytes(bytes)) => Ok(Some((bytes, (messages, delivery)))),
            Some(BodyMessage::End) => Ok(None),
            None => Err(io::Error::other("the export archive download was aborted")),
        }
    };
    Body::from_stream(stream::try_unfold((messages, delivery), next))
}

/// A blocking writer that sends its output to the response body.
struct BodyWriter {
    out: mpsc::Sender<BodyMessage>,
    buffer: Vec<u8>,
    abort: Arc<CancellationToken>,
}

impl BodyWriter {
    fn new(out: mpsc::Sender<BodyMessage>, abort: Arc<CancellationToken>) -> Self {
        let buffer = Vec::with_capacity(SEND_BUFFER_BYTES);
        Self { out, buffer, abort }
    }

    fn send(&mut self, message: BodyMessage) -> io::Result<()> {
        let sent =
            Handle::current().block_on(self.abort.run_until_cancelled(self.out.send(message)));
        sent.and_then(Result::ok)
            .ok_or(io::ErrorKind::BrokenPipe.into())
    }

    fn finish(mut self, completion: Option<Completion>) -> io::Result<()> {
        self.flush()?;
        if let Some(completion) = completion {
            Handle::current()
                .block_on(completion)
                .map_err(io::Error::other)?;
        }
        self.send(BodyMessage::End)
    }
}

impl Write for BodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= SEND_BUFFER_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::replace(&mut self.buffer, Vec::with_capacity(SEND_BUFFER_BYTES));
        self.send(BodyMessage::Bytes(chunk.into()))
    }
}

/// Reads chunks from the ledger a page at a time, and decrypts them. Use it only on a blocking thread.
pub struct LedgerChunkSource {
    fetch: FetchChunks,
    key: ChunkKey,
    /// The number and ciphertext of each chunk that has been fetched but not yet read.
    prefetched: VecDeque<(i32, Vec<u8>)>,
    pub(crate) completion: Option<Completion>,
}

impl LedgerChunkSource {
    #[must_use]
    pub fn new(key: ChunkKey, fetch: FetchChunks) -> Self {
        Self {
            fetch,
            key,
            prefetched: VecDeque::new(),
            completion: None,
        }
    }
}

impl ChunkSource for LedgerChunkSource {
    fn read_chunk(&mut self, queue: i32, number: i32) -> io::Result<Zeroizing<Vec<u8>>> {
        // Every part numbers its chunks from 0, so a prefetched chunk with that number may belong
        // to another part.
        if number == 0
            || self
                .prefetched
                .front()
                .is_none_or(|(next, _)| *next != number)
        {
            let fetched = Handle::current().block_on((self.fetch)(queue, number));
            self.prefetched = fetched.map_err(io::Error::other)?.into();
        }
        let next = self.prefetched.pop_front();
        let (_, ciphertext) = next
            .filter(|(next, _)| *next == number)
            .ok_or_else(|| io::Error::other("the export was deleted during the download"))?;
        let plaintext = self.key.decrypt(queue, number, &ciphertext);
        plaintext.map_err(|error| io::Error::other(error.to_string()))
    }
}
