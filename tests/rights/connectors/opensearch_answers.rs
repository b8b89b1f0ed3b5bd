//! Tests which requests the OpenSearch connector sends and how it handles the responses, using a
//! fake server.

use std::time::{Duration, Instant};

use domicile::connectors::{ConnectorLimits, Presence, FailureReason};
use domicile::ledger::model::{Identifiers, Severity};

use super::opensearch_fake::{Fake, Odd};
use super::suite::{
    LIMITS, Piece, erase, erased, export, exported, identifiers, is_absent, probe, proven, subjects,
};

fn person(id: u64) -> Identifiers {
    identifiers(&[("customerId", &id.to_string())])
}

/// Drains the recorded requests and returns the method and path of each, omitting settings and
/// mapping lookups.
fn paths(fake: &Fake) -> Vec<String> {
    let asked = fake.asked();
    let paths = asked.iter().map(|a| a.line.split('?').next().unwrap());
    paths
        .filter(|path| !path.contains("/_settings/") && !path.ends_with("/_mapping"))
        .map(str::to_owned)
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn people_are_counted_deleted_and_counted_again() {
    let fake = Fake::with(&[7_301_994_001, 7_301_994_002, 7_301_994_003]).await;
    let c = fake.connector(LIMITS);
    let people = [7_301_994_001, 7_301_994_002, 7_301_994_009].map(person);
    let evidence = erased(&*c, &people).await;
    assert_eq!(fake.left(), [7_301_994_003]);
    assert_eq!(evidence[0].0["documents"]["orders"], 1);
    assert_eq!(
        [evidence[1].found(), evidence[2].found()],
        [Some(true), Some(false)]
    );
    let asked = fake.asked();
    for one in &asked {
        assert_eq!(one.authorization, "Basic d29ya2VyOnBAc3M=");
        assert!(one.line.contains(" /below/orders/"), "{}", one.line);
        assert!(!one.line.contains("7301994"), "{}", one.line);
    }
    let deletion = asked.iter().find(|a| a.line.contains("_delete_by_query"));
    let deletion = deletion.unwrap();
    // The deletion is limited to the counted documents, and omits subjects who had none.
    assert!(deletion.line.contains("max_docs=2&"), "{}", deletion.line);
    assert!(!deletion.body.to_string().contains("7301994009"));
    proven(&*c, &people, &evidence).await;
    assert_eq!(
        paths(&fake),
        ["POST /below/orders/_refresh", "POST /below/orders/_search"]
    );
    let still = probe(&*c, &[person(7_301_994_003)], &[]).await.unwrap();
    assert_eq!(still, [Ok(Presence::Present)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conflicts_are_tried_again_and_then_a_failure() {
    let fake = Fake::with(&[1, 2]).await;
    let c = fake.connector(LIMITS);
    fake.conflicts(2);
    erased(&*c, &[person(1)]).await;
    assert_eq!(fake.left(), [2]);
    fake.conflicts(99);
    let answers = erase(&*c, &[person(2), person(3)]).await.unwrap();
    let failure = answers[0].as_ref().unwrap_err();
    assert_eq!(
        (failure.reason, failure.maybe_applied),
        (FailureReason::Locked, true)
    );
    assert!(answers[1].is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_person_whose_documents_stay_doesnt_keep_the_others() {
    let fake = Fake::with(&(1..=400).collect::<Vec<_>>()).await;
    // The server aborts the deletion at this subject, leaving most of the batch undone.
    fake.sticks(5);
    let people: Vec<Identifiers> = (1..=400).map(person).collect();
    let answers = erase(&*fake.connector(LIMITS), &people).await.unwrap();
    for (n, answer) in answers.iter().enumerate() {
        assert_eq!(answer.is_err(), n == 4, "{n}: {answer:?}");
    }
    let failure = answers[4].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert_eq!(fake.left(), [5]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn odd_answers_are_failures_of_the_target() {
    let cases: [(FailureReason, Odd); 9] = [
        (FailureReason::Credentials, |_| Some((401, "Unauthorized".into()))),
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
        (FailureReason::Unreachable, |asked| {
            let shards =
                r#"{"timed_out": false, "_shards": {"total": 2, "successful": 1, "failed": 1}}"#;
            asked.line.contains("_search").then(|| (200, shards.into()))
        }),
        (FailureReason::Unreachable, |asked| {
            let shards = r#"{"_shards": {"total": 2, "successful": 1, "failed": 1}}"#;
            asked
                .line
                .contains("_refresh")
                .then(|| (200, shards.into()))
        }),
    ];
    for (n, (reason, odd)) in cases.into_iter().enumerate() {
        let fake = Fake::with(&[1]).await;
        fake.answers(odd);
        let c = fake.connector(LIMITS);
        let failures = [
            erase(&*c, &[person(1)]).await.unwrap_err(),
            probe(&*c, &[person(1)], &[]).await.unwrap_err(),
        ];
        for failure in failures {
            assert_eq!(failure.reason, reason, "{n}: {failure}");
            assert!(!failure.detail.contains("7301994"), "{failure}");
        }
        assert_eq!(fake.left(), [1]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_that_takes_too_long_is_cancelled() {
    let fake = Fake::with(&[1]).await;
    fake.answers(|asked| {
        asked
            .line
            .contains("_delete_by_query")
            .then(|| (0, String::new()))
    });
    let answer = Duration::from_millis(500);
    let c = fake.connector(ConnectorLimits { response: answer, ..LIMITS });
    let failure = erase(&*c, &[person(1)]).await.unwrap_err();
    assert_eq!(
        (failure.reason, failure.maybe_applied),
        (FailureReason::Timeout, true)
    );
    let last = paths(&fake).pop();
    assert_eq!(last.as_deref(), Some("POST /below/_tasks/n:7/_cancel"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_server_costs_a_bounded_time() {
    let fake = Fake::with(&[1]).await;
    fake.answers(|_| Some((0, String::new())));
    let whole = Duration::from_millis(500);
    let c = fake.connector(ConnectorLimits { operation: whole, ..LIMITS });
    let begun = Instant::now();
    let failure = probe(&*c, &[person(1)], &[]).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Timeout);
    assert!(begun.elapsed() < LIMITS.response);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proof_rests_on_what_is_on_disk_and_on_primary_shards() {
    let fake = Fake::with(&[]).await;
    fake.set("index.translog.durability", "async");
    fake.set("index.replication.type", "SEGMENT");
    let c = fake.connector(LIMITS);
    let seen = probe(&*c, &[person(1)], &[]).await.unwrap();
    assert!(is_absent(&seen[0]));
    let asked = fake.asked();
    let lines: Vec<&str> = asked.iter().map(|a| a.line.as_str()).collect();
    let at = |what: &str| lines.iter().position(|line| line.contains(what)).unwrap();
    assert!(at("_flush") < at("_refresh") && at("_refresh") < at("preference=_primary"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_tried_in_a_read_only_index() {
    let fake = Fake::with(&[1]).await;
    fake.set("index.blocks.read_only_allow_delete", "true");
    let c = fake.connector(LIMITS);
    let answers = c.erase(&subjects(&[person(1), person(2)])).await.unwrap();
    let failure = answers[0].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(
        failure.detail.contains("flood-stage watermark"),
        "{failure}"
    );
    assert!(answers[1].is_ok());
    assert!(
        !paths(&fake)
            .iter()
            .any(|path| path.contains("_delete_by_query"))
    );
    let findings = c.check().await.unwrap();
    let weights: Vec<Severity> = findings.iter().map(|f| f.severity).collect();
    assert_eq!(weights, [Severity::Blocking, Severity::Advice], "{findings:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_user_may_not_is_found_before_anybody_asks() {
    let fake = Fake::with(&[]).await;
    let c = fake.connector(LIMITS);
    assert_eq!(c.check().await.unwrap().len(), 1);
    fake.answers(|asked| {
        let error = r#"{"error": {"type": "security_exception"}, "status": 403}"#;
        asked
            .line
            .contains("_delete_by_query")
            .then(|| (403, error.into()))
    });
    let findings = c.check().await.unwrap();
    assert_eq!(findings[0].severity, Severity::Blocking);
    assert!(
        findings[0].detail.contains("is not authorized"),
        "{findings:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documents_are_handed_on_in_portions_that_fit() {
    let fake = Fake::with(&[2]).await;
    // Transferring 17 MiB can be slow on a loaded machine.
    let c = fake.connector(ConnectorLimits {
        response: 4 * LIMITS.operation,
        operation: 4 * LIMITS.operation,
        ..LIMITS
    });
    // A page of 100 large documents would exceed the size limit, but a single document does not.
    for (count, length) in [(250, 10), (5, 700_000), (0, 0)] {
        fake.plant(1, count, length);
        let (evidence, pieces) = exported(&*c, &person(1)).await;
        let ids = pieces.iter().map(|piece| match piece {
            Piece::Record(index, record) if index == "orders" && record["id"] == 1 => {
                record["_id"].as_str().unwrap().to_owned()
            }
            other => panic!("{other:?}"),
        });
        let expected: Vec<String> = (0..count).map(|n| format!("1-{n}")).collect();
        assert_eq!(ids.collect::<Vec<_>>(), expected);
        assert_eq!(evidence.0["documents"]["orders"], count);
        assert_eq!(evidence.found(), Some(count > 0));
    }
    fake.plant(1, 1, 17 << 20);
    let failure = export(&*c, &person(1), 9).await.0.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(failure.detail.contains("16 MiB"), "{failure}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_portion_that_is_missing_isnt_the_end() {
    let fake = Fake::with(&[]).await;
    fake.plant(1, 250, 10);
    fake.answers(|asked| {
        let nothing = r#"{"_scroll_id": "a", "timed_out": false, "_shards": {"total": 1, "successful": 1, "failed": 0},
                          "hits": {"total": {"value": 250}, "hits": []}}"#;
        let is_next = asked.line.starts_with("POST") && asked.line.ends_with("/_search/scroll");
        is_next.then(|| (200, nothing.into()))
    });
    let c = fake.connector(LIMITS);
    let failure = export(&*c, &person(1), 999).await.0.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Protocol);
}
