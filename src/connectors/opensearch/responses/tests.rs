//! Tests for parsing OpenSearch responses.

use super::*;

fn counts_after(change: impl FnOnce(&mut Value)) -> Result<Vec<u64>, FailureReason> {
    let mut response = json!({
        "timed_out": false,
        "_shards": {"total": 2, "successful": 2, "skipped": 0, "failed": 0},
        "aggregations": {"people": {"buckets": [{"doc_count": 3}, {"doc_count": 0}]}},
    });
    change(&mut response);
    parse_counts(&response, 2, "orders").map_err(|failure| failure.reason)
}

#[test]
fn rejects_incomplete_search_response() {
    assert_eq!(counts_after(|_| ()), Ok(vec![3, 0]));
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
        (
            FailureReason::Protocol,
            "/aggregations/people/buckets",
            json!([]),
        ),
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
        let result =
            counts_after(|response| *response.pointer_mut(pointer).unwrap() = value.clone());
        assert_eq!(result, Err(reason), "{pointer} {value}");
    }
    let early = counts_after(|response| response["terminated_early"] = json!(true));
    assert_eq!(early, Err(FailureReason::Timeout));
}

fn parse_result(status: u16, response: &Value) -> Result<WriteResult, TargetError> {
    let status = StatusCode::from_u16(status).unwrap();
    parse_by_query_result(status, response.to_string().as_bytes(), "orders", "user")
}

#[test]
fn by_query_result_reports_conflicts_and_failures() {
    let complete =
        json!({"timed_out": false, "deleted": 3, "version_conflicts": 0, "failures": []});
    let success = WriteResult {
        conflicts: 0,
        failure: None,
    };
    assert_eq!(parse_result(200, &complete), Ok(success));
    let mut conflicts = complete.clone();
    conflicts["version_conflicts"] = json!(2);
    assert_eq!(parse_result(200, &conflicts).unwrap().conflicts, 2);
    // The response for a read-only index.
    let mut blocked = complete.clone();
    blocked["failures"] = json!([{"index": "orders", "id": "secret", "status": 403, "cause": {
        "type": "cluster_block_exception", "reason": "index [orders] blocked by: [FORBIDDEN/8/index write (api)];"}}]);
    let failure = parse_result(403, &blocked).unwrap().failure.unwrap();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(failure.detail.contains("read-only") && !failure.detail.contains("secret"));
    blocked["failures"][0]["status"] = json!(429);
    let disk_full = parse_result(429, &blocked).unwrap().failure.unwrap();
    assert_eq!(disk_full.reason, FailureReason::Unreachable);
    let mut canceled = complete;
    canceled["canceled"] = json!("by user request");
    assert!(parse_result(200, &canceled).unwrap().failure.is_some());
}

#[test]
fn malformed_by_query_response_has_unknown_outcome() {
    for malformed in [json!({}), json!({"failures": []}), json!({"deleted": 3})] {
        let failure = parse_result(200, &malformed).unwrap_err();
        assert!(failure.maybe_applied, "{malformed}");
        assert_eq!(failure.reason, FailureReason::Protocol);
    }
}

#[test]
fn finds_task_by_opaque_id() {
    let task = |name: &str| json!({"headers": {"X-Opaque-Id": name}});
    let task_list = json!({"nodes": {
        "a": {"tasks": {"a:1": task("x"), "a:2": {"headers": {}}}},
        "b": {"tasks": {"b:7": task("ours")}},
        "c": {},
    }});
    assert_eq!(find_task_id(&task_list, "ours"), Some("b:7"));
    assert_eq!(find_task_id(&task_list, "theirs"), None);
    assert_eq!(find_task_id(&json!({}), "ours"), None);
}
