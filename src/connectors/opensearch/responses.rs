//! Parses OpenSearch responses and verifies that they are complete.
//!
//! A search counts only if it succeeded on every shard and did not end early. An incomplete
//! response is an error, never an empty result.

use reqwest::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::error::{classify_error, parse_response, unexpected_response};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Identifies a request in the server's task list and in the response.
pub const OPAQUE_ID_HEADER: &str = "X-Opaque-Id";

/// The result of a bulk deletion or an update by query.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct WriteResult {
    /// Number of documents that were skipped because they changed after the search.
    pub conflicts: u64,
    /// The first other failure that left documents in place.
    pub failure: Option<TargetError>,
}

impl WriteResult {
    pub fn absorb(&mut self, later: Self) {
        self.conflicts += later.conflicts;
        self.failure = self.failure.take().or(later.failure);
    }
}

/// One page of a scroll search.
pub struct ScrollPage {
    pub scroll_id: String,
    /// Number of matching documents across all pages.
    pub total: u64,
    pub documents: Vec<Document>,
}

/// A search hit.
#[derive(Deserialize)]
pub struct Document {
    #[serde(rename = "_index")]
    pub index: String,
    #[serde(rename = "_id")]
    pub id: String,
    /// The custom routing value, if the shard was not chosen by ID.
    #[serde(rename = "_routing")]
    pub routing: Option<String>,
    /// The original JSON. `None` if `_source` is disabled.
    #[serde(rename = "_source")]
    pub source: Option<Box<RawValue>>,
}

/// One version of a document. Every write to the document gives it a new sequence number.
///
/// It is read from a search hit, and written as the parameters of a bulk action.
#[derive(Deserialize, Serialize)]
pub struct DocumentVersion {
    #[serde(rename = "_index")]
    pub index: String,
    #[serde(rename = "_id")]
    pub id: String,
    #[serde(
        rename(deserialize = "_routing"),
        skip_serializing_if = "Option::is_none"
    )]
    pub routing: Option<String>,
    #[serde(rename(deserialize = "_seq_no", serialize = "if_seq_no"))]
    pub seq_no: u64,
    #[serde(rename(deserialize = "_primary_term", serialize = "if_primary_term"))]
    pub primary_term: u64,
}

#[derive(Deserialize)]
struct ScrollResponse {
    #[serde(rename = "_scroll_id")]
    scroll_id: String,
    #[serde(rename = "_shards", default)]
    shards: Value,
    #[serde(default)]
    timed_out: Value,
    #[serde(default)]
    terminated_early: Value,
    hits: Hits,
}

#[derive(Deserialize)]
struct Hits {
    total: TotalHits,
    hits: Vec<Document>,
}

#[derive(Deserialize)]
struct TotalHits {
    value: u64,
}

/// Returns the ID of the task that was started with this `X-Opaque-Id`.
pub fn find_task_id<'a>(task_list: &'a Value, opaque_id: &str) -> Option<&'a str> {
    let nodes = task_list.get("nodes")?.as_object()?.values();
    let tasks = nodes.filter_map(|node| node.get("tasks")?.as_object());
    let mut tasks = tasks.flatten();
    let (id, _) = tasks.find(|(_, task)| {
        let headers = task.get("headers");
        headers.and_then(|h| h.get(OPAQUE_ID_HEADER)?.as_str()) == Some(opaque_id)
    })?;
    Some(id)
}

/// Returns the document count per data subject from a complete search response. The counts are the
/// buckets of the aggregation named `people`. Fails unless there are `expected` buckets, one per
/// query.
pub fn parse_counts(
    response: &Value,
    expected: usize,
    index: &str,
) -> Result<Vec<u64>, TargetError> {
    ensure_complete(response, index)?;
    let buckets = response.pointer("/aggregations/people/buckets");
    let buckets = buckets.and_then(Value::as_array).map(Vec::as_slice);
    let counts = buckets.unwrap_or_default().iter();
    let counts: Option<Vec<u64>> = counts.map(|b| b.get("doc_count")?.as_u64()).collect();
    counts
        .filter(|counts| counts.len() == expected)
        .ok_or_else(|| {
            unexpected_response(
                index,
                "it does not have a document count for each data subject",
            )
        })
}

/// Returns the keys of the aggregation named `indices` from a complete search response.
pub fn parse_index_names<'a>(
    response: &'a Value,
    index: &str,
) -> Result<Vec<&'a str>, TargetError> {
    ensure_complete(response, index)?;
    let buckets = response
        .pointer("/aggregations/indices/buckets")
        .and_then(Value::as_array);
    buckets
        .and_then(|buckets| buckets.iter().map(|b| b.get("key")?.as_str()).collect())
        .ok_or_else(|| unexpected_response(index, "it does not list the matching indices"))
}

/// Parses one page of a scroll search, and fails if the search was incomplete.
pub fn parse_scroll_page(
    status: StatusCode,
    body: &[u8],
    index: &str,
    identity: &str,
) -> Result<ScrollPage, TargetError> {
    if !status.is_success() {
        parse_response(status, body, index, identity)?;
    }
    let response: ScrollResponse = serde_json::from_slice(body)
        .map_err(|_| unexpected_response(index, "it is not a valid search result"))?;
    let completeness = json!({
        "_shards": response.shards,
        "timed_out": response.timed_out,
        "terminated_early": response.terminated_early,
    });
    ensure_complete(&completeness, index)?;
    Ok(ScrollPage {
        scroll_id: response.scroll_id,
        total: response.hits.total.value,
        documents: response.hits.hits,
    })
}

/// Fails unless the search ran to completion on every shard.
fn ensure_complete(response: &Value, index: &str) -> Result<(), TargetError> {
    let shards = |name: &str| response.pointer(&format!("/_shards/{name}"))?.as_u64();
    let (total, successful) = (shards("total"), shards("successful"));
    if total.is_none_or(|n| n == 0) || total != successful || shards("failed") != Some(0) {
        let message = format!("the search of index {index} did not succeed on all shards");
        return Err(TargetError::new(FailureReason::Unreachable, message));
    }
    if response.get("timed_out") != Some(&Value::Bool(false))
        || response.get("terminated_early") == Some(&Value::Bool(true))
    {
        let message =
            format!("the search of index {index} timed out or terminated early on the server");
        return Err(TargetError::new(FailureReason::Timeout, message));
    }
    Ok(())
}

/// Parses the response to a bulk deletion.
pub fn parse_bulk_result(
    response: &Value,
    index: &str,
    identity: &str,
) -> Result<WriteResult, TargetError> {
    let items = response.get("items").and_then(Value::as_array);
    let items = items.ok_or_else(|| {
        unexpected_response(index, "it does not report the result of the deletion")
            .mark_maybe_applied()
    })?;
    let (mut conflicts, mut failure) = (0, None);
    for item in items.iter().filter_map(|item| item.get("delete")) {
        let Some(error) = item.get("error") else {
            continue;
        };
        match failure_status(item) {
            StatusCode::CONFLICT => conflicts += 1,
            // The index was deleted after the search.
            StatusCode::NOT_FOUND => {}
            // Only the configuration check omits the routing.
            _ if error["type"] == "routing_missing_exception" => {}
            status => {
                failure.get_or_insert_with(|| classify_error(status, Some(error), index, identity));
            }
        }
    }
    Ok(WriteResult { conflicts, failure })
}

/// Returns the HTTP status with which the write of one document failed.
fn failure_status(failure: &Value) -> StatusCode {
    let status = failure.get("status").and_then(Value::as_u64);
    let status = status.and_then(|s| StatusCode::from_u16(u16::try_from(s).ok()?).ok());
    status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Parses the response to an update by query. If some documents failed, the HTTP status is
/// that of the first failure.
pub fn parse_by_query_result(
    status: StatusCode,
    body: &[u8],
    index: &str,
    identity: &str,
) -> Result<WriteResult, TargetError> {
    let response: Option<Value> = serde_json::from_slice(body).ok();
    let failures = response
        .as_ref()
        .and_then(|a| a.get("failures")?.as_array());
    let (Some(response), Some(failures)) = (&response, failures) else {
        return match parse_response(status, body, index, identity) {
            Ok(_) => Err(unexpected_response(
                index,
                "it does not report the result of the update by query",
            )
            .mark_maybe_applied()),
            Err(failure) => Err(failure),
        };
    };
    let conflicts = response.get("version_conflicts").and_then(Value::as_u64);
    let Some(conflicts) = conflicts else {
        return Err(unexpected_response(
            index,
            "it does not report the result of the update by query",
        )
        .mark_maybe_applied());
    };
    let failure = failures.first().map(|first| {
        let cause = first.get("cause").or_else(|| first.get("reason"));
        classify_error(failure_status(first), cause, index, identity)
    });
    let is_canceled =
        response.get("canceled").is_some() || response.get("timed_out") == Some(&json!(true));
    let aborted = is_canceled.then(|| {
        let message =
            format!("the update by query on index {index} was canceled or timed out on the server");
        TargetError::new(FailureReason::Timeout, message)
    });
    Ok(WriteResult {
        conflicts,
        failure: failure.or(aborted),
    })
}

#[cfg(test)]
mod tests;
