//! HTTP client for the OpenSearch and Elasticsearch REST API.
//!
//! Every request carries a unique `X-Opaque-Id`, and a response with a different ID is rejected.

use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::{Method, RequestBuilder, Url};
use serde_json::{Value, json};
use tracing::debug;

use super::answers::{Deleted, Portion, counts, deleted, portion, task_of};
use super::fault::{answered, odd};
use domicile_buckets::http::{HttpClient, BufferedResponse};
use domicile_erasure::connector::ConnectorLimits;
use domicile_ledger::failure::{TargetError, FailureReason};

/// Expands patterns to hidden and closed indices too, so that a search fails instead of silently
/// skipping an index.
const ALL: &str =
    "expand_wildcards=open,closed,hidden&allow_no_indices=false&ignore_unavailable=false";
/// The index settings that determine whether an erasure is possible and verifiable.
const SETTINGS: &str = "index.uuid,index.blocks.*,index.translog.durability,index.soft_deletes.retention_lease.period,\
                        index.replication.type,index.mapping.ignore_*,\
                        index.mapping.total_fields.ignore_dynamic_beyond_limit,index.store.type,index.frozen,\
                        index.search.throttled,index.xpack.ccr.following_index,index.plugins.replication.follower.*";
/// Identifies a request in the server's task list and in the response.
pub const NAME_HEADER: &str = "X-Opaque-Id";
/// How long the server keeps a scroll context between two pages.
const KEPT: &str = "5m";

/// A client for one cluster, with the credentials that were current when it was created.
#[derive(Clone)]
pub struct Server {
    /// The URL and CA bundle from which the client was created.
    secret: (String, Option<Vec<u8>>),
    base: Url,
    http: HttpClient,
    /// Timeout for best-effort cleanup requests.
    short: Duration,
}

impl Server {
    /// Creates a client without connecting.
    pub fn new(url: String, authority: Option<Vec<u8>>, limits: &ConnectorLimits) -> Result<Self, TargetError> {
        let unusable = |words: &str| TargetError::new(FailureReason::Credentials, words);
        let base = Url::parse(url.trim()).ok().filter(|base| {
            matches!(base.scheme(), "http" | "https") && base.query().is_none() && base.has_host()
        });
        let base = base.ok_or_else(|| {
            unusable(
                "failed to parse the OpenSearch URL: expected https://USER:PASSWORD@HOST:9200, with special characters in the password \
                 percent-encoded",
            )
        })?;
        let http = HttpClient::new(authority.as_deref(), limits.connect, limits.response)?;
        Ok(Self {
            secret: (url, authority),
            base,
            http,
            short: limits.connect,
        })
    }

    /// Returns whether the client was created from this URL and CA bundle.
    #[must_use]
    pub fn is_of(&self, url: &str, authority: Option<&[u8]>) -> bool {
        self.secret.0 == url && self.secret.1.as_deref() == authority
    }

    fn request(
        &self,
        method: Method,
        path: &[&str],
        query: &str,
        body: Option<&Value>,
        name: &str,
    ) -> RequestBuilder {
        let mut url = self.base.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path);
        }
        url.set_query((!query.is_empty()).then_some(query));
        let request = self.http.client().request(method, url);
        let request = request.header(NAME_HEADER, name);
        match body {
            None => request,
            Some(body) => request
                .header(CONTENT_TYPE, "application/json")
                .body(body.to_string()),
        }
    }

    /// Sends a request and returns the response regardless of its status.
    async fn ask(
        &self,
        method: Method,
        path: &[&str],
        query: &str,
        body: Option<&Value>,
    ) -> Result<BufferedResponse, TargetError> {
        self.ask_as(&new_name(), method, path, query, body).await
    }

    async fn ask_as(
        &self,
        name: &str,
        method: Method,
        path: &[&str],
        query: &str,
        body: Option<&Value>,
    ) -> Result<BufferedResponse, TargetError> {
        let request = self.request(method, path, query, body, name);
        let reply = self.http.send(request).await?;
        belongs(&reply, name)?;
        Ok(reply)
    }

    /// Sends a request for the index that `path` starts with, and fails unless the response is
    /// successful.
    async fn about(
        &self,
        method: Method,
        path: &[&str],
        query: &str,
        body: Option<&Value>,
    ) -> Result<Value, TargetError> {
        let reply = self.ask(method, path, query, body).await?;
        let index = path.first().copied().unwrap_or_default();
        answered(reply.status, &reply.body, index)
    }

    /// Returns the relevant settings of each matching index, keyed by index name.
    pub async fn settings(&self, index: &str) -> Result<Value, TargetError> {
        let query = format!("flat_settings=true&{ALL}");
        self.about(Method::GET, &[index, "_settings", SETTINGS], &query, None)
            .await
    }

    /// Returns the mapping of each matching index, limited to fields that start with one of
    /// `prefixes`.
    pub async fn mappings(&self, index: &str, beginnings: &[&str]) -> Result<Value, TargetError> {
        let mut parts = vec!["*.mappings.dynamic,*.mappings.enabled".to_owned()];
        let fields = beginnings.iter();
        parts.extend(fields.map(|b| format!("*.mappings.properties.{b}*,*.mappings.runtime.{b}*")));
        let query = format!("filter_path={}&{ALL}", parts.join(","));
        self.about(Method::GET, &[index, "_mapping"], &query, None)
            .await
    }

    /// Runs a search and returns a single page. Hits from unavailable shards are missing.
    pub async fn search(&self, index: &str, body: &Value) -> Result<Value, TargetError> {
        self.about(Method::POST, &[index, "_search"], ALL, Some(body))
            .await
    }

    /// Calls an API that the server may not support or the user may not be allowed to use. Returns
    /// `None` on any failure.
    pub async fn perhaps(
        &self,
        method: Method,
        path: &[&str],
        body: Option<&Value>,
    ) -> Option<Value> {
        let reply = self.ask(method, path, "", body).await.ok()?;
        let success = reply.status.is_success();
        success
            .then(|| serde_json::from_slice(&reply.body).ok())
            .flatten()
    }

    /// Returns the aliases of each matching index, keyed by index name.
    pub async fn aliases(&self, index: &str) -> Result<Value, TargetError> {
        self.about(Method::GET, &[index, "_alias"], "", None).await
    }

    /// Makes all previous writes visible to searches.
    pub async fn refresh(&self, index: &str) -> Result<(), TargetError> {
        self.of_shards(index, "_refresh").await
    }

    /// Persists all previous writes to disk.
    pub async fn flush(&self, index: &str) -> Result<(), TargetError> {
        self.of_shards(index, "_flush").await
    }

    async fn of_shards(&self, index: &str, verb: &str) -> Result<(), TargetError> {
        let answer = self.about(Method::POST, &[index, verb], ALL, None).await?;
        let shards = |name: &str| answer.pointer(&format!("/_shards/{name}"))?.as_u64();
        // Unassigned shard copies count as neither successful nor failed.
        match (shards("successful"), shards("failed")) {
            (Some(1..), Some(0)) => Ok(()),
            (Some(_), Some(_)) => Err(TargetError::new(
                FailureReason::Unreachable,
                format!("the {verb} request failed on a shard of index {index}"),
            )),
            _ => Err(odd(index, "it has no shard counts")),
        }
    }

    /// Counts the documents that each query matches, across all shards. `primary_only` avoids
    /// replicas, which may lag.
    pub async fn count(
        &self,
        index: &str,
        queries: &[&Value],
        only: Option<&Value>,
        primary: bool,
    ) -> Result<Vec<u64>, TargetError> {
        if queries.is_empty() {
            return Ok(Vec::new());
        }
        // Request one hit without its source: with size 0, OpenSearch 3 always reports early
        // termination.
        let mut body = json!({
            "size": 1,
            "_source": false,
            "track_total_hits": false,
            "aggs": {"people": {"filters": {"filters": queries}}},
        });
        if let Some(only) = only {
            body["query"] = json!({"bool": {"filter": [only]}});
        }
        let preference = if primary { "&preference=_primary" } else { "" };
        let query =
            format!("allow_partial_search_results=false&request_cache=false{preference}&{ALL}");
        let answer = self
            .about(Method::POST, &[index, "_search"], &query, Some(&body))
            .await?;
        counts(&answer, queries.len(), index)
    }

    /// Deletes up to `max_docs` matching documents. Documents that are updated concurrently are
    /// skipped and counted as conflicts.
    pub async fn delete(
        &self,
        index: &str,
        query: &Value,
        most: u64,
        primary: bool,
    ) -> Result<Deleted, TargetError> {
        let body = json!({"query": query});
        let verb = "_delete_by_query";
        self.by_query(index, verb, &body, most, primary).await
    }

    /// Runs a script on up to `max_docs` matching documents. Documents that are updated
    /// concurrently are skipped and counted as conflicts.
    pub async fn change(
        &self,
        index: &str,
        query: &Value,
        script: &Value,
        most: u64,
        primary: bool,
    ) -> Result<Deleted, TargetError> {
        let body = json!({"query": query, "script": script});
        let verb = "_update_by_query";
        self.by_query(index, verb, &body, most, primary).await
    }

    async fn by_query(
        &self,
        index: &str,
        verb: &str,
        body: &Value,
        most: u64,
        primary: bool,
    ) -> Result<Deleted, TargetError> {
        let task = new_name();
        let preference = if primary { "&preference=_primary" } else { "" };
        let options = format!("conflicts=proceed&max_docs={most}{preference}&{ALL}");
        let path = [index, verb];
        let asked = self.ask_as(&task, Method::POST, &path, &options, Some(body));
        match asked.await {
            Ok(reply) => deleted(reply.status, &reply.body, index),
            Err(failure) => {
                if failure.reason == FailureReason::Timeout {
                    // The task would otherwise keep running on the server.
                    let cancelled = tokio::time::timeout(self.short, self.cancel(&task)).await;
                    debug!(done = ?cancelled.ok().flatten(), "requested cancellation of a timed-out OpenSearch task");
                }
                Err(failure)
            }
        }
    }

    /// Cancels a delete or update by query. Returns `None` if the task is not found or the user may
    /// not cancel it.
    async fn cancel(&self, task: &str) -> Option<()> {
        let query = "actions=*/byquery";
        let listed = self.ask(Method::GET, &["_tasks"], query, None).await;
        let listed: Value = serde_json::from_slice(&listed.ok()?.body).ok()?;
        let id = task_of(&listed, task)?;
        let path = ["_tasks", id, "_cancel"];
        let cancelled = self.ask(Method::POST, &path, "", None);
        cancelled.await.ok()?.status.is_success().then_some(())
    }

    /// Starts a scroll search over a snapshot of the matching documents. Returns `None` if the
    /// first page exceeds `max_bytes`.
    pub async fn read(
        &self,
        index: &str,
        query: &Value,
        (count, bytes): (usize, usize),
        primary: bool,
    ) -> Result<Option<Portion>, TargetError> {
        let body = json!({"size": count, "sort": ["_doc"], "query": query});
        let preference = if primary { "&preference=_primary" } else { "" };
        let options = format!("scroll={KEPT}&allow_partial_search_results=false{preference}&{ALL}");
        self.portion(&[index, "_search"], &options, &body, bytes, index)
            .await
    }

    /// Returns the next page. Returns `None` if it exceeds `max_bytes`, in which case the scroll
    /// has moved past that page.
    pub async fn read_on(
        &self,
        index: &str,
        search: &str,
        bytes: usize,
    ) -> Result<Option<Portion>, TargetError> {
        let body = json!({"scroll": KEPT, "scroll_id": search});
        self.portion(&["_search", "scroll"], "", &body, bytes, index)
            .await
    }

    async fn portion(
        &self,
        path: &[&str],
        options: &str,
        body: &Value,
        bytes: usize,
        index: &str,
    ) -> Result<Option<Portion>, TargetError> {
        let name = new_name();
        let request = self.request(Method::POST, path, options, Some(body), &name);
        let Some(reply) = self.http.send_with_size_limit(request, bytes).await? else {
            return Ok(None);
        };
        belongs(&reply, &name)?;
        portion(reply.status, &reply.body, index).map(Some)
    }

    /// Releases a scroll context. Errors are ignored, because the context also expires by itself.
    pub async fn close(&self, search: &str) {
        let body = json!({"scroll_id": [search]});
        let path = ["_search", "scroll"];
        let closing = self.ask(Method::DELETE, &path, "", Some(&body));
        let closed = tokio::time::timeout(self.short, closing).await;
        debug!(
            done = matches!(closed, Ok(Ok(_))),
            "cleared an OpenSearch scroll context"
        );
    }
}

fn new_name() -> String {
    format!("domicile-{:032x}", rand::random::<u128>())
}

/// Fails if the response has the ID of another request, as a proxy may replay an earlier response.
/// A missing header is accepted, because a proxy may strip it.
fn belongs(reply: &BufferedResponse, name: &str) -> Result<(), TargetError> {
    match reply.headers.get(NAME_HEADER) {
        Some(other) if other.as_bytes() != name.as_bytes() => {
            let words = "the OpenSearch response belongs to a different request (X-Opaque-Id mismatch); check any proxy in front of the \
                 cluster";
            Err(TargetError::new(FailureReason::Protocol, words).mark_maybe_applied())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
