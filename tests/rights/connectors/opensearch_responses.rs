//! Tests which requests the OpenSearch connector sends and how it handles the responses, using a
//! fake server.

use std::time::Duration;

use domicile::connectors::{ConnectorLimits, FailureReason, Presence};
use domicile::requests::model::{Identifiers, Severity};
use serde_json::json;

use super::opensearch::rule;
use super::opensearch_fake::{FakeOpenSearch, ResponseOverride};
use super::suite::{
    ExportItem, TEST_LIMITS, as_subjects, assert_absent, assert_finishes, erase, erase_ok,
    expire_response_timeout, export, export_ok, identifiers, is_absent, probe,
};

fn subject_with_id(id: u64) -> Identifiers {
    identifiers(&[("customerId", &id.to_string())])
}

/// Drains the recorded requests and returns the method and path of each, omitting settings and
/// mapping lookups.
fn take_request_paths(fake: &FakeOpenSearch) -> Vec<String> {
    let requests = fake.take_requests();
    let paths = requests
        .iter()
        .map(|request| request.line.split('?').next().unwrap());
    paths
        .filter(|path| !path.contains("/_settings/") && !path.ends_with("/_mapping"))
        .map(str::to_owned)
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_counts_deletes_and_recounts_documents() {
    let fake = FakeOpenSearch::start(&[7_301_994_001, 7_301_994_002, 7_301_994_003]).await;
    let connector = fake.connector(TEST_LIMITS);
    let subjects = [7_301_994_001, 7_301_994_002, 7_301_994_009].map(subject_with_id);
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(fake.remaining_subjects(), [7_301_994_003]);
    assert_eq!(evidence[0]["documents"]["orders"], 1);
    assert_eq!(
        [evidence[1].found(), evidence[2].found()],
        [Some(true), Some(false)]
    );
    let requests = fake.take_requests();
    for request in &requests {
        assert_eq!(request.authorization, "Basic d29ya2VyOnBAc3M=");
        let paths = [" /below/orders/", " /below/_bulk?"];
        assert!(
            paths.iter().any(|path| request.line.contains(path)),
            "{}",
            request.line
        );
        assert!(!request.line.contains("7301994"), "{}", request.line);
    }
    // Documents with a single value need no search besides the two counts, the versions and their
    // check.
    let searches = requests.iter().filter(|r| r.line.contains("/_search"));
    assert_eq!(searches.count(), 4);
    let deletion = requests.iter().find(|r| r.line.contains("_bulk"));
    let versions = ["7301994001-0", "7301994002-0"].map(|id| {
        json!({"delete": {"_index": "orders", "_id": id, "if_seq_no": 0, "if_primary_term": 1}})
    });
    assert_eq!(deletion.unwrap().body, json!(versions));
    assert_absent(&*connector, &subjects, &evidence).await;
    assert_eq!(
        take_request_paths(&fake),
        ["POST /below/orders/_refresh", "POST /below/orders/_search"]
    );
    let presences = probe(&*connector, &[subject_with_id(7_301_994_003)], &[])
        .await
        .unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_version_conflicts_then_fails() {
    let fake = FakeOpenSearch::start(&[1, 2]).await;
    let connector = fake.connector(TEST_LIMITS);
    fake.inject_conflicts(2);
    erase_ok(&*connector, &[subject_with_id(1)]).await;
    assert_eq!(fake.remaining_subjects(), [2]);
    fake.inject_conflicts(99);
    let results = erase(&*connector, &[subject_with_id(2), subject_with_id(3)])
        .await
        .unwrap();
    let failure = results[0].as_ref().unwrap_err();
    assert_eq!(
        (failure.reason, failure.maybe_applied),
        (FailureReason::Locked, true)
    );
    assert!(results[1].is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undeletable_subject_does_not_block_batch() {
    let fake = FakeOpenSearch::start(&(1..=400).collect::<Vec<_>>()).await;
    fake.make_undeletable(5);
    let subjects: Vec<Identifiers> = (1..=400).map(subject_with_id).collect();
    let results = erase(&*fake.connector(TEST_LIMITS), &subjects)
        .await
        .unwrap();
    for (n, result) in results.iter().enumerate() {
        assert_eq!(result.is_err(), n == 4, "{n}: {result:?}");
    }
    let failure = results[4].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert_eq!(fake.remaining_subjects(), [5]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maps_unexpected_responses_to_failure_reasons() {
    let cases: [(FailureReason, ResponseOverride); 9] = [
        (FailureReason::Credentials, |_| {
            Some((401, "Unauthorized".into()))
        }),
        (FailureReason::Protocol, |_| Some((200, "<html>".into()))),
        (FailureReason::Protocol, |_| Some((200, "[]".into()))),
        (FailureReason::Protocol, |_| Some((302, String::new()))),
        (FailureReason::Unreachable, |_| Some((503, "{}".into()))),
        (FailureReason::Unreachable, |_| {
            Some((429, r#"{"error": "busy"}"#.into()))
        }),
        (FailureReason::Missing, |_| {
            let error = r#"{"error": {"type": "index_not_found_exception", "reason": "7301994"}}"#;
            Some((404, error.into()))
        }),
        (FailureReason::Unreachable, |request| {
            let shards =
                r#"{"timed_out": false, "_shards": {"total": 2, "successful": 1, "failed": 1}}"#;
            request
                .line
                .contains("_search")
                .then(|| (200, shards.into()))
        }),
        (FailureReason::Unreachable, |request| {
            let shards = r#"{"_shards": {"total": 2, "successful": 1, "failed": 1}}"#;
            request
                .line
                .contains("_refresh")
                .then(|| (200, shards.into()))
        }),
    ];
    for (n, (reason, handler)) in cases.into_iter().enumerate() {
        let fake = FakeOpenSearch::start(&[1]).await;
        fake.override_responses(handler);
        let connector = fake.connector(TEST_LIMITS);
        let failures = [
            erase(&*connector, &[subject_with_id(1)]).await.unwrap_err(),
            probe(&*connector, &[subject_with_id(1)], &[])
                .await
                .unwrap_err(),
        ];
        for failure in failures {
            assert_eq!(failure.reason, reason, "{n}: {failure}");
            assert!(!failure.detail.contains("7301994"), "{failure}");
        }
        assert_eq!(fake.remaining_subjects(), [1]);
    }
}

#[tokio::test]
async fn cancels_update_task_after_timeout() {
    let fake = FakeOpenSearch::start(&[1]).await;
    fake.override_responses(|request| {
        request
            .line
            .contains("_update_by_query")
            .then(|| (0, String::new()))
    });
    let mut take_out = rule("orders", &[("id", "customerId")]);
    take_out.take_out = Some("id".into());
    let connector = fake.connector_for_rule(take_out, TEST_LIMITS);
    let subjects = [subject_with_id(1)];
    let is_updating = async || fake.has_received("_update_by_query");
    let failure = expire_response_timeout(erase(&*connector, &subjects), is_updating)
        .await
        .unwrap_err();
    assert_eq!(
        (failure.reason, failure.maybe_applied),
        (FailureReason::Timeout, true)
    );
    let last = take_request_paths(&fake).pop();
    assert_eq!(last.as_deref(), Some("POST /below/_tasks/n:7/_cancel"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probe_times_out_on_unresponsive_server() {
    let fake = FakeOpenSearch::start(&[1]).await;
    fake.override_responses(|_| Some((0, String::new())));
    // Only the operation timeout can end the probe.
    let connector = fake.connector(ConnectorLimits {
        response: Duration::from_secs(3_600),
        operation: Duration::from_millis(500),
        ..TEST_LIMITS
    });
    let failure = assert_finishes(probe(&*connector, &[subject_with_id(1)], &[]))
        .await
        .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Timeout);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probe_flushes_refreshes_and_reads_primary_shards() {
    let fake = FakeOpenSearch::start(&[]).await;
    fake.set_index_setting("index.translog.durability", "async");
    fake.set_index_setting("index.replication.type", "SEGMENT");
    let connector = fake.connector(TEST_LIMITS);
    let presences = probe(&*connector, &[subject_with_id(1)], &[])
        .await
        .unwrap();
    assert!(is_absent(&presences[0]));
    let requests = fake.take_requests();
    let lines: Vec<&str> = requests.iter().map(|a| a.line.as_str()).collect();
    let position = |needle: &str| lines.iter().position(|line| line.contains(needle)).unwrap();
    assert!(
        position("_flush") < position("_refresh")
            && position("_refresh") < position("preference=_primary")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skips_deletion_in_read_only_index() {
    let fake = FakeOpenSearch::start(&[1]).await;
    fake.set_index_setting("index.blocks.read_only_allow_delete", "true");
    let connector = fake.connector(TEST_LIMITS);
    let results = connector
        .erase(&as_subjects(&[subject_with_id(1), subject_with_id(2)]))
        .await
        .unwrap();
    let failure = results[0].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(
        failure.detail.contains("flood-stage watermark"),
        "{failure}"
    );
    assert!(results[1].is_ok());
    assert!(
        !take_request_paths(&fake)
            .iter()
            .any(|path| path.contains("_bulk"))
    );
    let findings = connector.check().await.unwrap();
    let severities: Vec<Severity> = findings.iter().map(|f| f.severity).collect();
    assert_eq!(
        severities,
        [Severity::Blocking, Severity::Advice],
        "{findings:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_reports_missing_permissions() {
    let fake = FakeOpenSearch::start(&[]).await;
    let connector = fake.connector(TEST_LIMITS);
    assert_eq!(connector.check().await.unwrap().len(), 1);
    fake.override_responses(|request| {
        let error = r#"{"error": {"type": "security_exception"}, "status": 403}"#;
        request.line.contains("_bulk").then(|| (403, error.into()))
    });
    let findings = connector.check().await.unwrap();
    assert_eq!(findings[0].severity, Severity::Blocking);
    assert!(
        findings[0].detail.contains("is not authorized"),
        "{findings:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_pages_stay_within_response_size_limit() {
    let fake = FakeOpenSearch::start(&[2]).await;
    let connector = fake.connector(TEST_LIMITS);
    // A page of 100 large documents would exceed the size limit, but a single document does not.
    for (count, length) in [(250, 10), (5, 700_000), (0, 0)] {
        fake.insert_documents(1, count, length);
        let (evidence, items) = export_ok(&*connector, &subject_with_id(1)).await;
        let ids = items.iter().map(|item| match item {
            ExportItem::Record(index, record) if index == "orders" && record["id"] == 1 => {
                record["_id"].as_str().unwrap().to_owned()
            }
            other => panic!("{other:?}"),
        });
        let expected: Vec<String> = (0..count).map(|n| format!("1-{n}")).collect();
        assert_eq!(ids.collect::<Vec<_>>(), expected);
        assert_eq!(evidence["documents"]["orders"], count);
        assert_eq!(evidence.found(), Some(count > 0));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: transfers a document of 17 MiB"]
async fn export_rejects_document_above_response_size_limit() {
    let fake = FakeOpenSearch::start(&[2]).await;
    let connector = fake.connector(TEST_LIMITS);
    fake.insert_documents(1, 1, 17 << 20);
    let failure = export(&*connector, &subject_with_id(1), 9)
        .await
        .0
        .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(failure.detail.contains("16 MiB"), "{failure}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_fails_if_scroll_ends_early() {
    let fake = FakeOpenSearch::start(&[]).await;
    fake.insert_documents(1, 250, 10);
    fake.override_responses(|request| {
        let empty_page = r#"{"_scroll_id": "a", "timed_out": false, "_shards": {"total": 1, "successful": 1, "failed": 0},
                          "hits": {"total": {"value": 250}, "hits": []}}"#;
        let is_next_page = request.line.starts_with("POST") && request.line.ends_with("/_search/scroll");
        is_next_page.then(|| (200, empty_page.into()))
    });
    let connector = fake.connector(TEST_LIMITS);
    let failure = export(&*connector, &subject_with_id(1), 999)
        .await
        .0
        .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Protocol);
}
