//! Parses OpenSearch responses and verifies that they are complete.
//!
//! A search counts only if it succeeded on every shard and did not end early. An incomplete
//! response is an error, never an empty result.

use reqwest::StatusCode;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::fault::{answered, failure, odd};
use super::server::NAME_HEADER;
use domicile_ledger::failure::{TargetError, FailureReason};

/// The result of a delete or update by query.
#[derive(Debug, PartialEq, Eq)]
pub struct Deleted {
    /// Number of documents that were skipped because they changed after the search.
    pub conflicts: u64,
    /// The first other failure that left documents in place.
    pub failure: Option<TargetError>,
}

/// One page of a scroll search.
pub struct Portion {
    pub search: String,
    /// Number of matching documents across all pages.
    pub all: u64,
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

#[derive(Deserialize)]
struct Found {
    #[serde(rename = "_scroll_id")]
    search: String,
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
    total: Total,
    hits: Vec<Document>,
}

#[derive(Deserialize)]
struct Total {
    value: u64,
}

/// Returns the ID of the task that was started with this `X-Opaque-Id`.
pub fn task_of<'a>(listed: &'a Value, name: &str) -> Option<&'a str> {
    let nodes = listed.get("nodes")?.as_object()?.values();
    let tasks = nodes.filter_map(|node| node.get("tasks")?.as_object());
    let mut tasks = tasks.flatten();
    let (id, _) = tasks.find(|(_, task)| {
        let headers = task.get("headers");
        headers.and_then(|h| h.get(NAME_HEADER)?.as_str()) == Some(name)
    })?;
    Some(id)
}

/// Returns the document count per data subject from a complete search response.
pub fn counts(answer: &Value, expected: usize, index: &str) -> Result<Vec<u64>, TargetError> {
    is_whole(answer, index)?;
    let buckets = answer.pointer("/aggregations/people/buckets");
    let buckets = buckets.and_then(Value::as_array).map(Vec::as_slice);
    let counts = buckets.unwrap_or_default().iter();
    let counts: Option<Vec<u64>> = counts.map(|b| b.get("doc_count")?.as_u64()).collect();
    counts
        .filter(|counts| counts.len() == expected)
        .ok_or_else(|| {
            odd(
                index,
                "it does not have a document count for each data subject",
            )
        })
}

/// Parses one page of a scroll search, and fails if the search was incomplete.
pub fn portion(status: StatusCode, body: &[u8], index: &str) -> Result<Portion, TargetError> {
    if !status.is_success() {
        answered(status, body, index)?;
    }
    let found: Found =
        serde_json::from_slice(body).map_err(|_| odd(index, "it is not a valid search result"))?;
    let reached = json!({
        "_shards": found.shards,
        "timed_out": found.timed_out,
        "terminated_early": found.terminated_early,
    });
    is_whole(&reached, index)?;
    Ok(Portion {
        search: found.search,
        all: found.hits.total.value,
        documents: found.hits.hits,
    })
}

/// Fails unless the search ran to completion on every shard.
fn is_whole(answer: &Value, index: &str) -> Result<(), TargetError> {
    let shards = |name: &str| answer.pointer(&format!("/_shards/{name}"))?.as_u64();
    let (total, successful) = (shards("total"), shards("successful"));
    if total.is_none_or(|n| n == 0) || total != successful || shards("failed") != Some(0) {
        let words = format!("the search of index {index} did not succeed on all shards");
        return Err(TargetError::new(FailureReason::Unreachable, words));
    }
    if answer.get("timed_out") != Some(&Value::Bool(false))
        || answer.get("terminated_early") == Some(&Value::Bool(true))
    {
        let words =
            format!("the search of index {index} timed out or terminated early on the server");
        return Err(TargetError::new(FailureReason::Timeout, words));
    }
    Ok(())
}

/// Parses the response to a delete or update by query. If some documents failed, the HTTP status is
/// that of the first failure.
pub fn deleted(status: StatusCode, body: &[u8], index: &str) -> Result<Deleted, TargetError> {
    let answer: Option<Value> = serde_json::from_slice(body).ok();
    let failures = answer.as_ref().and_then(|a| a.get("failures")?.as_array());
    let (Some(answer), Some(failures)) = (&answer, failures) else {
        return match answered(status, body, index) {
            Ok(_) => Err(odd(
                index,
                "it does not report the result of the delete or update by query",
            )
            .mark_maybe_applied()),
            Err(failure) => Err(failure),
        };
    };
    let conflicts = answer.get("version_conflicts").and_then(Value::as_u64);
    let Some(conflicts) = conflicts else {
        return Err(odd(
            index,
            "it does not report the result of the delete or update by query",
        )
        .mark_maybe_applied());
    };
    let failure = failures.first().map(|first| {
        let status = first.get("status").and_then(Value::as_u64);
        let status = status.and_then(|s| StatusCode::from_u16(u16::try_from(s).ok()?).ok());
        let cause = first.get("cause").or_else(|| first.get("reason"));
        failure(
            status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            cause,
            index,
        )
    });
    let cancelled =
        answer.get("canceled").is_some() || answer.get("timed_out") == Some(&json!(true));
    let given_up = cancelled.then(|| {
        let words = format!(
            "the delete or update by query on index {index} was canceled or timed out on the server"
        );
        TargetError::new(FailureReason::Timeout, words)
    });
    Ok(Deleted {
        conflicts,
        failure: failure.or(given_up),
    })
}

#[cfg(test)]
mod tests;
