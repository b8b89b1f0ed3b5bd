//! Reads all documents that an OpenSearch query matches.
//!
//! A scroll search sees a consistent snapshot and reports the total. A result that falls short of
//! the total is an error.

use serde_json::{Value, json};

use super::client::OpenSearchClient;
use super::error::unexpected_response;
use super::responses::Document;
use domicile_cloud::http::MAX_RESPONSE_BYTES;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Page sizes to try in order, as (documents, maximum bytes). If a page is too large, documents are
/// read one at a time.
const PAGE_LIMITS: [(usize, usize); 2] = [(100, 2 << 20), (1, MAX_RESPONSE_BYTES)];

/// A scroll search, which the caller must close.
pub struct Scroll<'a> {
    client: &'a OpenSearchClient,
    index: &'a str,
    body: Value,
    primary_only: bool,
    /// The current position in `PAGE_LIMITS`.
    attempt: usize,
    /// Set while the server has a scroll context.
    id: Option<String>,
    /// The number of documents that the server has yet to return.
    remaining: i128,
}

impl<'a> Scroll<'a> {
    /// `body` is the search request, without a size or an order.
    pub fn new(
        client: &'a OpenSearchClient,
        index: &'a str,
        mut body: Value,
        primary_only: bool,
    ) -> Self {
        body["sort"] = json!(["_doc"]);
        Self {
            client,
            index,
            body,
            primary_only,
            attempt: 0,
            id: None,
            remaining: 0,
        }
    }

    /// Returns `None` after the last page. A page that is too large restarts the search, so
    /// documents can repeat.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Document>>, TargetError> {
        let (client, index) = (self.client, self.index);
        while let Some(&(page_size, max_bytes)) = PAGE_LIMITS.get(self.attempt) {
            let page = if let Some(id) = &self.id {
                client.continue_scroll(index, id, max_bytes).await?
            } else {
                self.body["size"] = json!(page_size);
                let request = client.start_scroll(index, &self.body, max_bytes, self.primary_only);
                request.await?
            };
            let Some(page) = page else {
                self.close().await;
                self.attempt += 1;
                continue;
            };
            if self.id.replace(page.scroll_id).is_none() {
                self.remaining = page.total.into();
            }
            self.remaining -= page.documents.len() as i128;
            if page.documents.is_empty() && self.remaining != 0 {
                return Err(unexpected_response(
                    index,
                    "the number of documents returned differs from the reported total",
                ));
            }
            return Ok((!page.documents.is_empty()).then_some(page.documents));
        }
        let message = format!(
            "failed to read index {index}: a document exceeds {} MiB; export or erase it manually",
            MAX_RESPONSE_BYTES >> 20
        );
        Err(TargetError::new(FailureReason::Refused, message))
    }

    pub async fn close(&mut self) {
        if let Some(id) = self.id.take() {
            self.client.clear_scroll(&id).await;
        }
    }
}
