//! The OpenSearch connector's HTTP client for the OpenSearch and Elasticsearch REST API.
//!
//! Every request carries a unique `X-Opaque-Id`, and a response with a different ID is rejected.

use std::path::Path;
use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::{Method, RequestBuilder, Url};
use serde::Deserialize as _;
use serde_json::{Value, json};
use tracing::debug;

use super::error::{parse_response, unexpected_response};
use super::login::OpenSearchLogin;
use super::queries::merge_terms;
use super::responses::{
    DocumentVersion, OPAQUE_ID_HEADER, ScrollPage, WriteResult, find_task_id, parse_bulk_result,
    parse_by_query_result, parse_counts, parse_index_names, parse_scroll_page,
};
use crate::login::credentials_error;
use domicile_api::rights_targets::{TargetLogin, files};
use domicile_cloud::http::{BufferedResponse, HttpClient};
use domicile_erasure::connector::ConnectorLimits;
use domicile_erasure::credentials::{CredentialsVersion, read_secret, read_target_ca};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Expands patterns to hidden and closed indices too, so that a search fails instead of silently
/// skipping an index.
const EXPAND_ALL_INDICES: &str =
    "expand_wildcards=open,closed,hidden&allow_no_indices=false&ignore_unavailable=false";
/// The index settings that determine whether an erasure is possible and verifiable.
const RELEVANT_SETTINGS: &str = "index.uuid,index.blocks.*,index.translog.durability,index.soft_deletes.retention_lease.period,\
                        index.number_of_shards,index.max_result_window,index.replication.type,index.mapping.ignore_*,\
                        index.mapping.total_fields.ignore_dynamic_beyond_limit,index.store.type,index.frozen,\
                        index.search.throttled,index.xpack.ccr.following_index,index.plugins.replication.follower.*";
/// How long the server keeps a scroll context between two pages.
const SCROLL_KEEP_ALIVE: &str = "5m";
/// Counting this many queries separately costs less than an additional request.
const MAX_SEPARATE_COUNTS: usize = 16;

/// A client for one cluster, with the credentials that were current when it was created.
#[derive(Clone)]
pub struct OpenSearchClient {
    pub version: CredentialsVersion,
    login: OpenSearchLogin,
    base_url: Url,
    http: HttpClient,
    /// Timeout for best-effort cleanup requests.
    cleanup_timeout: Duration,
}

impl OpenSearchClient {
    /// Creates a client without connecting.
    pub fn new(
        credentials_dir: &Path,
        login: &TargetLogin,
        limits: &ConnectorLimits,
    ) -> Result<Self, TargetError> {
        let version = CredentialsVersion::read(credentials_dir);
        let url = read_secret(credentials_dir, files::URL)?;
        let ca = read_target_ca(credentials_dir, login)?;
        let base_url = parse_url(&url)?;
        Ok(Self {
            version,
            login: OpenSearchLogin::read(credentials_dir, login, &base_url)?,
            base_url,
            http: HttpClient::new(ca.as_deref(), limits.connect, limits.response)?,
            cleanup_timeout: limits.connect,
        })
    }

    async fn build_request(
        &self,
        method: Method,
        path: &[&str],
        query: &str,
        body: Option<&Value>,
        opaque_id: &str,
    ) -> Result<RequestBuilder, TargetError> {
        let mut url = self.base_url.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path);
        }
        url.set_query((!query.is_empty()).then_some(query));
        let request = self.http.client().request(method, url);
        let request = request.header(OPAQUE_ID_HEADER, opaque_id);
        let request = match body {
            None => request,
            // The bulk API takes one JSON value per line.
            Some(Value::String(lines)) => request
                .header(CONTENT_TYPE, "application/x-ndjson")
                .body(lines.clone()),
            Some(body) => request
                .header(CONTENT_TYPE, "application/json")
                .body(body.to_string()),
        };
        let (client, request) = request.build_split();
        let mut request = request.map_err(|_| invalid_url_error())?;
        self.login.authenticate(&mut request).await?;
        Ok(RequestBuilder::from_parts(client, request))
    }

    /// Sends a request and returns the response with any status, unless the login fails.
    async fn send(
        &self,
        method: Method,
        path: &[&str],
        query: &str,
        body: Option<&Value>,
    ) -> Result<BufferedResponse, TargetError> {
        self.send_with_id(&new_opaque_id(), method, path, query, body)
            .await
    }

    async fn send_with_id(
        &self,
        opaque_id: &str,
        method: Method,
        path: &[&str],
        query: &str,
        body: Option<&Value>,
    ) -> Result<BufferedResponse, TargetError> {
        let request = self
            .build_request(method.clone(), path, query, body, opaque_id)
            .await?;
        let reply = self.http.send(request).await?;
        verify_opaque_id(&reply, opaque_id)?;
        self.login.check_response(&method, &reply)?;
        Ok(reply)
    }

    /// Sends a request for the index that `path` starts with, and fails unless the response is
    /// successful.
    async fn index_request(
        &self,
        method: Method,
        path: &[&str],
        query: &str,
        body: Option<&Value>,
    ) -> Result<Value, TargetError> {
        let reply = self.send(method, path, query, body).await?;
        let index = path.first().copied().unwrap_or_default();
        parse_response(reply.status, &reply.body, index, &self.login.identity)
    }

    /// Returns the relevant settings of each matching index, keyed by index name.
    pub async fn settings(&self, index: &str) -> Result<Value, TargetError> {
        let query = format!("flat_settings=true&{EXPAND_ALL_INDICES}");
        self.index_request(
            Method::GET,
            &[index, "_settings", RELEVANT_SETTINGS],
            &query,
            None,
        )
        .await
    }

    /// Returns the mapping of each matching index, limited to fields that start with one of
    /// `prefixes`.
    pub async fn mappings(&self, index: &str, prefixes: &[&str]) -> Result<Value, TargetError> {
        let mut filter_paths = vec!["*.mappings.dynamic,*.mappings.enabled".to_owned()];
        let fields = prefixes.iter();
        filter_paths
            .extend(fields.map(|b| format!("*.mappings.properties.{b}*,*.mappings.runtime.{b}*")));
        let query = format!(
            "filter_path={}&{EXPAND_ALL_INDICES}",
            filter_paths.join(",")
        );
        self.index_request(Method::GET, &[index, "_mapping"], &query, None)
            .await
    }

    /// Runs a search and returns a single page. Hits from unavailable shards are missing.
    pub async fn search(&self, index: &str, body: &Value) -> Result<Value, TargetError> {
        self.index_request(
            Method::POST,
            &[index, "_search"],
            EXPAND_ALL_INDICES,
            Some(body),
        )
        .await
    }

    /// Calls an API that the server may not support or the user may not be allowed to use. Returns
    /// `None` on any failure.
    pub async fn try_request(
        &self,
        method: Method,
        path: &[&str],
        body: Option<&Value>,
    ) -> Option<Value> {
        let reply = self.send(method, path, "", body).await.ok()?;
        let success = reply.status.is_success();
        success
            .then(|| serde_json::from_slice(&reply.body).ok())
            .flatten()
    }

    /// Returns the aliases of each matching index, keyed by index name.
    pub async fn aliases(&self, index: &str) -> Result<Value, TargetError> {
        self.index_request(Method::GET, &[index, "_alias"], "", None)
            .await
    }

    /// Makes all previous writes visible to searches.
    pub async fn refresh(&self, index: &str) -> Result<(), TargetError> {
        self.run_on_shards(index, "_refresh").await
    }

    /// Persists all previous writes to disk.
    pub async fn flush(&self, index: &str) -> Result<(), TargetError> {
        self.run_on_shards(index, "_flush").await
    }

    async fn run_on_shards(&self, index: &str, endpoint: &str) -> Result<(), TargetError> {
        let response = self
            .index_request(Method::POST, &[index, endpoint], EXPAND_ALL_INDICES, None)
            .await?;
        let shards = |name: &str| response.pointer(&format!("/_shards/{name}"))?.as_u64();
        // Unassigned shard copies count as neither successful nor failed.
        match (shards("successful"), shards("failed")) {
            (Some(1..), Some(0)) => Ok(()),
            (Some(_), Some(_)) => Err(TargetError::new(
                FailureReason::Unreachable,
                format!("the {endpoint} request failed on a shard of index {index}"),
            )),
            _ => Err(unexpected_response(index, "it has no shard counts")),
        }
    }

    /// Counts the documents that each query matches, across all shards. `primary_only` avoids
    /// replicas, which may lag. `only` is an additional filter for all queries.
    pub async fn count(
        &self,
        index: &str,
        queries: &[&Value],
        only: Option<&Value>,
        primary_only: bool,
    ) -> Result<Vec<u64>, TargetError> {
        // After an erasure nothing matches, which one query shows at a fraction of the cost.
        if let Some(union) = merge_terms(queries).filter(|_| queries.len() > MAX_SEPARATE_COUNTS)
            && self
                .count_each(index, &[&union], only, primary_only)
                .await?
                == [0]
        {
            return Ok(vec![0; queries.len()]);
        }
        self.count_each(index, queries, only, primary_only).await
    }

    async fn count_each(
        &self,
        index: &str,
        queries: &[&Value],
        only: Option<&Value>,
        primary_only: bool,
    ) -> Result<Vec<u64>, TargetError> {
        if queries.is_empty() {
            return Ok(Vec::new());
        }
        let aggregations = json!({"people": {"filters": {"filters": queries}}});
        let response = self
            .aggregate(index, aggregations, only, primary_only)
            .await?;
        parse_counts(&response, queries.len(), index)
    }

    /// Runs aggregations. The caller must check that the response is complete.
    pub async fn aggregate(
        &self,
        index: &str,
        aggregations: Value,
        only: Option<&Value>,
        primary_only: bool,
    ) -> Result<Value, TargetError> {
        // Request one hit without its source: with size 0, OpenSearch 3 always reports early
        // termination.
        let mut body = json!({
            "size": 1,
            "_source": false,
            "track_total_hits": false,
            "aggs": aggregations,
        });
        if let Some(only) = only {
            body["query"] = json!({"bool": {"filter": [only]}});
        }
        let preference = shard_preference(primary_only);
        let query = format!(
            "allow_partial_search_results=false&request_cache=false{preference}&{EXPAND_ALL_INDICES}"
        );
        self.index_request(Method::POST, &[index, "_search"], &query, Some(&body))
            .await
    }

    /// Restricts `query` to at most `max_indices` of the indices in which it matches, so that the
    /// server opens no scroll context on the shards of the others. Naming those indices in the URL
    /// instead would bypass an alias's filter and permissions.
    pub async fn restrict_to_matching_indices(
        &self,
        index: &str,
        query: &Value,
        max_indices: usize,
        primary_only: bool,
    ) -> Result<Value, TargetError> {
        let aggregations = json!({"indices": {"terms": {"field": "_index", "size": max_indices}}});
        let response = self
            .aggregate(index, aggregations, Some(query), primary_only)
            .await?;
        let names = parse_index_names(&response, index)?;
        Ok(json!({"bool": {"filter": [query, {"terms": {"_index": names}}]}}))
    }

    /// Returns the versions of up to `max_docs` matching documents.
    pub async fn read_versions(
        &self,
        index: &str,
        query: &Value,
        max_docs: u64,
        primary_only: bool,
    ) -> Result<Vec<DocumentVersion>, TargetError> {
        let body = json!({
            "query": query,
            "size": max_docs,
            "sort": ["_doc"],
            "_source": false,
            "seq_no_primary_term": true,
        });
        let preference = shard_preference(primary_only);
        let options =
            format!("allow_partial_search_results=false{preference}&{EXPAND_ALL_INDICES}");
        let response = self
            .index_request(Method::POST, &[index, "_search"], &options, Some(&body))
            .await?;
        let hits = response.pointer("/hits/hits");
        hits.and_then(|hits| Vec::deserialize(hits).ok())
            .ok_or_else(|| {
                unexpected_response(index, "it does not list the documents' sequence numbers")
            })
    }

    /// Deletes documents of the rule for `index`. Those that have another version by now are skipped
    /// and counted as conflicts.
    pub async fn delete_versions(
        &self,
        index: &str,
        versions: &[DocumentVersion],
    ) -> Result<WriteResult, TargetError> {
        if versions.is_empty() {
            return Ok(WriteResult::default());
        }
        let actions = versions
            .iter()
            .map(|v| json!({"delete": v}).to_string() + "\n");
        let body = Value::String(actions.collect());
        let options = "filter_path=error,items.*.status,items.*.error";
        let reply = self
            .send(Method::POST, &["_bulk"], options, Some(&body))
            .await?;
        let response = parse_response(reply.status, &reply.body, index, &self.login.identity)?;
        parse_bulk_result(&response, index, &self.login.identity)
    }

    /// Runs a script on up to `max_docs` matching documents. Documents that are updated
    /// concurrently are skipped and counted as conflicts.
    pub async fn update_by_query(
        &self,
        index: &str,
        query: &Value,
        script: &Value,
        max_docs: u64,
        primary_only: bool,
    ) -> Result<WriteResult, TargetError> {
        let body = json!({"query": query, "script": script});
        let opaque_id = new_opaque_id();
        let preference = shard_preference(primary_only);
        let options = format!(
            "conflicts=proceed&max_docs={max_docs}&scroll_size={max_docs}{preference}&{EXPAND_ALL_INDICES}"
        );
        let path = [index, "_update_by_query"];
        let request = self.send_with_id(&opaque_id, Method::POST, &path, &options, Some(&body));
        match request.await {
            Ok(reply) => {
                parse_by_query_result(reply.status, &reply.body, index, &self.login.identity)
            }
            Err(failure) => {
                if failure.reason == FailureReason::Timeout {
                    // The task would otherwise keep running on the server.
                    let canceled =
                        tokio::time::timeout(self.cleanup_timeout, self.cancel_task(&opaque_id))
                            .await;
                    debug!(done = ?canceled.ok().flatten(), "requested cancellation of a timed-out OpenSearch task");
                }
                Err(failure)
            }
        }
    }

    /// Cancels an update by query. Returns `None` if the task is not found or the user may not cancel
    /// it.
    async fn cancel_task(&self, opaque_id: &str) -> Option<()> {
        let query = "actions=*/byquery";
        let task_list = self.send(Method::GET, &["_tasks"], query, None).await;
        let task_list: Value = serde_json::from_slice(&task_list.ok()?.body).ok()?;
        let id = find_task_id(&task_list, opaque_id)?;
        let path = ["_tasks", id, "_cancel"];
        let request = self.send(Method::POST, &path, "", None);
        request.await.ok()?.status.is_success().then_some(())
    }

    /// Starts a scroll search over a snapshot of the matching documents. Returns `None` if the
    /// first page exceeds `max_bytes`.
    pub async fn start_scroll(
        &self,
        index: &str,
        body: &Value,
        max_bytes: usize,
        primary_only: bool,
    ) -> Result<Option<ScrollPage>, TargetError> {
        let preference = shard_preference(primary_only);
        let options = format!(
            "scroll={SCROLL_KEEP_ALIVE}&allow_partial_search_results=false{preference}&{EXPAND_ALL_INDICES}"
        );
        self.fetch_page(&[index, "_search"], &options, body, max_bytes, index)
            .await
    }

    /// Returns the next page. Returns `None` if it exceeds `max_bytes`, in which case the scroll
    /// has moved past that page.
    pub async fn continue_scroll(
        &self,
        index: &str,
        scroll_id: &str,
        max_bytes: usize,
    ) -> Result<Option<ScrollPage>, TargetError> {
        let body = json!({"scroll": SCROLL_KEEP_ALIVE, "scroll_id": scroll_id});
        self.fetch_page(&["_search", "scroll"], "", &body, max_bytes, index)
            .await
    }

    async fn fetch_page(
        &self,
        path: &[&str],
        options: &str,
        body: &Value,
        max_bytes: usize,
        index: &str,
    ) -> Result<Option<ScrollPage>, TargetError> {
        let opaque_id = new_opaque_id();
        let request = self
            .build_request(Method::POST, path, options, Some(body), &opaque_id)
            .await?;
        let Some(reply) = self.http.send_with_size_limit(request, max_bytes).await? else {
            return Ok(None);
        };
        verify_opaque_id(&reply, &opaque_id)?;
        self.login.check_response(&Method::POST, &reply)?;
        parse_scroll_page(reply.status, &reply.body, index, &self.login.identity).map(Some)
    }

    /// Releases a scroll context. Errors are ignored, because the context also expires by itself.
    pub async fn clear_scroll(&self, scroll_id: &str) {
        let body = json!({"scroll_id": [scroll_id]});
        let path = ["_search", "scroll"];
        let request = self.send(Method::DELETE, &path, "", Some(&body));
        let result = tokio::time::timeout(self.cleanup_timeout, request).await;
        debug!(
            done = matches!(result, Ok(Ok(_))),
            "cleared an OpenSearch scroll context"
        );
    }
}

fn parse_url(url: &str) -> Result<Url, TargetError> {
    let url = Url::parse(url.trim()).map_err(|_| invalid_url_error())?;
    let host = url.host_str().ok_or_else(invalid_url_error)?;
    if !matches!(url.scheme(), "http" | "https") || url.query().is_some() {
        return Err(invalid_url_error());
    }
    if host.contains(".aoss.") && (host.contains(".amazonaws.com") || host.ends_with(".on.aws")) {
        return Err(credentials_error(
            "Amazon OpenSearch Serverless is not supported, because it lacks the _update_by_query, _refresh and scroll APIs; use a \
             managed domain or a Webhook target",
        ));
    }
    Ok(url)
}

fn invalid_url_error() -> TargetError {
    credentials_error(
        "failed to parse the OpenSearch URL: expected https://USER:PASSWORD@HOST:9200, with special characters in the password \
         percent-encoded",
    )
}

/// Sends every search to the same copy of a shard. Copies refresh independently, so a check could
/// otherwise see an older version of a document than [`OpenSearchClient::read_versions`] did.
fn shard_preference(primary_only: bool) -> &'static str {
    if primary_only {
        "&preference=_primary"
    } else {
        "&preference=domicile"
    }
}

fn new_opaque_id() -> String {
    format!("domicile-{:032x}", rand::random::<u128>())
}

/// Fails if the response has the ID of another request, as a proxy may replay an earlier response.
/// A missing header is accepted, because a proxy may strip it.
fn verify_opaque_id(reply: &BufferedResponse, opaque_id: &str) -> Result<(), TargetError> {
    match reply.headers.get(OPAQUE_ID_HEADER) {
        Some(other) if other.as_bytes() != opaque_id.as_bytes() => {
            let message = "the OpenSearch response belongs to a different request (X-Opaque-Id mismatch); check any proxy in front of the \
                 cluster";
            Err(TargetError::new(FailureReason::Protocol, message).mark_maybe_applied())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
