//! Streams the hash-chained audit log from the ledger database as a JSON Lines download: a header,
//! one line per entry, and a trailer. Both the gateway and the desk use this module.
//!
//! The log is never held in memory whole. If a read fails, the body ends with an error and without
//! a trailer, so a truncated log cannot be mistaken for a complete one.

use std::io;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use futures::future::BoxFuture;
use futures::stream;
use tracing::warn;

use super::delivery::DeliveryTracker;
use domicile_rules::audit_log::export::{
    ExportEntry, ExportHeader, ExportPage, ExportTrailer, to_json_line,
};

/// Fetches the next page of entries after the given sequence number. An empty page marks the end of
/// the log.
pub type FetchEntries<E> =
    Box<dyn Fn(u64) -> BoxFuture<'static, Result<ExportPage, E>> + Send + Sync>;

/// Returns a response that streams the workflow's audit log. Fails if the first page cannot be
/// fetched.
pub async fn stream_audit_log<E: Send + 'static>(
    namespace: &str,
    workflow: &str,
    fetch: FetchEntries<E>,
) -> Result<Response, E> {
    let ExportPage {
        entries,
        has_cluster_signatures,
    } = fetch(0).await?;
    let delivery = DeliveryTracker::default();
    let state = StreamState {
        header: Some(ExportHeader::new(
            namespace,
            workflow,
            has_cluster_signatures,
        )),
        has_cluster_signatures,
        entries: Some(entries),
        trailer: ExportTrailer::default(),
        fetch,
        delivery: delivery.clone(),
    };
    let disposition = format!("attachment; filename=\"{workflow}-record.jsonl\"");
    let headers = [
        (header::CONTENT_TYPE, "application/jsonl".to_owned()),
        (header::CONTENT_DISPOSITION, disposition),
    ];
    let body = Body::from_stream(stream::try_unfold(state, StreamState::next_chunk));
    let mut response = (headers, body).into_response();
    // The tracker exempts the download from the connection's age limit as long as it makes
    // progress.
    response.extensions_mut().insert(delivery);
    Ok(response)
}

/// The state of the body stream.
struct StreamState<E> {
    header: Option<ExportHeader>,
    /// Whether the format in the header allows the clusters' signatures.
    has_cluster_signatures: bool,
    /// The page to send next. If it is empty, the trailer is next. `None` once the trailer has been
    /// sent.
    entries: Option<Vec<ExportEntry>>,
    trailer: ExportTrailer,
    fetch: FetchEntries<E>,
    delivery: DeliveryTracker,
}

impl<E: Send + 'static> StreamState<E> {
    /// Returns the next lines of the body and the new state, or `None` after the trailer.
    async fn next_chunk(mut self) -> io::Result<Option<(String, Self)>> {
        self.delivery.record_progress();
        if let Some(header) = self.header.take() {
            return Ok(Some((to_json_line(&header)?, self)));
        }
        let Some(entries) = self.entries.take() else {
            return Ok(None);
        };
        if entries.is_empty() {
            return Ok(Some((to_json_line(&self.trailer)?, self)));
        }
        let mut lines = String::new();
        for mut entry in entries {
            if !self.has_cluster_signatures {
                // The first of them may have been made since the download started.
                entry.signatures.clear();
            }
            self.trailer.add_entry(&entry);
            lines += &to_json_line(&entry)?;
        }
        let next_page = (self.fetch)(self.trailer.entries).await;
        self.entries = Some(next_page.map(|page| page.entries).map_err(|_| {
            warn!("aborting the audit log download: failed to read from the ledger");
            io::Error::other("the audit log download was aborted")
        })?);
        Ok(Some((lines, self)))
    }
}
