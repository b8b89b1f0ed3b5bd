//! Tests for parsing OpenSearch responses.

use super::*;

fn searched(change: impl FnOnce(&mut Value)) -> Result<Vec<u64>, FailureReason> {
    let mut answer = json!({
        "timed_out": false,
        "_shards": {"total": 2, "successful": 2, "skipped": 0, "failed": 0},
        "aggregations": {"people": {"buckets": [{"doc_count": 3}, {"doc_count": 0}]}},
    });
    change(&mut answer);
    counts(&answer, 2, "orders").map_err(|failure| failure.reason)
}

#[test]
fn only_a_search_that_reached_everything_counts() {
    assert_eq!(searched(|_| ()), Ok(vec![3, 0]));
    for (reason, pointer, value) in [
        (FailureReason::Unreachable, "/_shards/successful", json!(1)),
        (FailureReason::Unreachable, "/_shards/failed", json!(1)),
        (FailureReason::Unreachable, "/_shards/failed", json!(null)),
        (FailureReason::Unreachable, "/_shards", json!({})),
        (
            FailureReason::Unreachable,
            "/_shards",
            json!({"total": 0, "successful": 0, "failed": 0}),
        ),
        (FailureReason::Timeout, "/timed_out", json!(true)),
        (FailureReason::Timeout, "/timed_out", json!(null)),
        (FailureReason::Protocol, "/aggregations", json!({})),
        (FailureReason::Protocol, "/aggregations/people/buckets", json!([])),
        (
            FailureReason::Protocol,
            "/aggregations/people/buckets/1/doc_count",
            json!("0"),
        ),
        (
            FailureReason::Protocol,
            "/aggregations/people/buckets/1",
            json!(null),
        ),
    ] {
        let changed = searched(|answer| *answer.pointer_mut(pointer).unwrap() = value.clone());
        assert_eq!(changed, Err(reason), "{pointer} {value}");
    }
    let early = searched(|answer| answer["terminated_early"] = json!(true));
    assert_eq!(early, Err(FailureReason::Timeout));
}

fn after(status: u16, answer: &Value) -> Result<Deleted, TargetError> {
    let status = StatusCode::from_u16(status).unwrap();
    deleted(status, answer.to_string().as_bytes(), "orders")
}

#[test]
fn a_deletion_says_what_was_kept() {
    let whole = json!({"timed_out": false, "deleted": 3, "version_conflicts": 0, "failures": []});
    let nothing_kept = Deleted {
        conflicts: 0,
        failure: None,
    };
    assert_eq!(after(200, &whole), Ok(nothing_kept));
    let mut conflicts = whole.clone();
    conflicts["version_conflicts"] = json!(2);
    assert_eq!(after(200, &conflicts).unwrap().conflicts, 2);
    // The response for a read-only index.
    let mut kept = whole.clone();
    kept["failures"] = json!([{"index": "orders", "id": "secret", "status": 403, "cause": {
        "type": "cluster_block_exception", "reason": "index [orders] blocked by: [FORBIDDEN/8/index write (api)];"}}]);
    let failure = after(403, &kept).unwrap().failure.unwrap();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(failure.detail.contains("read-only") && !failure.detail.contains("secret"));
    kept["failures"][0]["status"] = json!(429);
    let full = after(429, &kept).unwrap().failure.unwrap();
    assert_eq!(full.reason, FailureReason::Unreachable);
    let mut cancelled = whole;
    cancelled["canceled"] = json!("by user request");
    assert!(after(200, &cancelled).unwrap().failure.is_some());
}

#[test]
fn a_deletion_that_says_nothing_may_have_been_done() {
    for odd in [json!({}), json!({"failures": []}), json!({"deleted": 3})] {
        let failure = after(200, &odd).unwrap_err();
        assert!(failure.maybe_applied, "{odd}");
        assert_eq!(failure.reason, FailureReason::Protocol);
    }
}

#[test]
fn our_task_is_found_among_others() {
    let task = |name: &str| json!({"headers": {"X-Opaque-Id": name}});
    let listed = json!({"nodes": {
        "a": {"tasks": {"a:1": task("x"), "a:2": {"headers": {}}}},
        "b": {"tasks": {"b:7": task("ours")}},
        "c": {},
    }});
    assert_eq!(task_of(&listed, "ours"), Some("b:7"));
    assert_eq!(task_of(&listed, "theirs"), None);
    assert_eq!(task_of(&json!({}), "ours"), None);
}
