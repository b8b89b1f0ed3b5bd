//! Tests that the ledger reports no erasure and no missing match that it cannot be sure of: after a
//! rule change, after a failover that lost a claim, or when a step cannot run.

use domicile::ledger::{ActionOutcome, AttemptResult, ClaimedStep, FinishedStep};
use domicile::requests::actions::RequestAction;
use domicile::requests::evidence::Evidence;
use domicile::requests::model::{FinalOutcome, RequestState};
use domicile::requests::view::StepState;
use domicile::requests::workflow_file::{System, Target};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::time::Duration;

use super::fixture::*;
use super::ledger_fixture::*;
use super::{REGION, claim_steps, step_result};
use crate::with_timeout;

fn redis_target(keys: &[&str]) -> Target {
    let keys = keys.iter().map(|key| (*key).to_owned()).collect();
    Target {
        system: System::Redis {
            keys,
            managed: false,
        },
        ..target("a", &[REGION])
    }
}

/// Returns evidence in the format that a worker reports.
fn erasure_evidence(found: bool) -> Evidence {
    let evidence = json!({"erased": [{"keys": 1}], "found": found, "probed": {"keys": 0}});
    serde_json::from_value(evidence).unwrap()
}

/// Returns a successful result from a worker that uses the rules of `target_config`.
fn done_result(claimed: &ClaimedStep, target_config: &Target, found: bool) -> FinishedStep {
    let until = Timestamp::now() + Duration::from_secs(60);
    let result = AttemptResult::Done(FinalOutcome::Bounded { until }, erasure_evidence(found));
    FinishedStep {
        rules_digest: Some(target_config.rules_digest().into()),
        ..step_result(claimed, result)
    }
}

fn retry_result(reason: &'static str, after: Duration) -> AttemptResult {
    AttemptResult::Retry {
        after,
        reason,
        detail: "why".to_owned(),
    }
}

/// Fails the next step of `target` with a backoff of one hour.
async fn fail_next_step(fixture: &LedgerFixture, target: &str, reason: &'static str) {
    let result = retry_result(reason, Duration::from_secs(3_600));
    fixture.finish_next_step(target, result).await;
}

/// Reports an erasure for the next step of `target` that is to be verified after one minute.
async fn settle_next_step(fixture: &LedgerFixture, target: &str, erasure: Evidence) {
    let after = Duration::from_secs(60);
    let result = AttemptResult::Settle { after, erasure };
    fixture.finish_next_step(target, result).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn step_repeated_at_a_moved_target_has_the_earlier_erasures() {
    with_timeout(async {
        let mut targets = [redis_target(&["a"]), target("b", &[REGION])];
        let fixture = LedgerFixture::with_targets(&targets).await;
        fixture.submit(&unique_deletion(false), &targets).await;
        let first = claim_steps(&fixture.worker, "a", 1).await;
        fixture
            .report_result(done_result(&first[0], &targets[0], true))
            .await;
        targets[0] = Target {
            system: redis_target(&["a", "b"]).system,
            ..target("a", &[REGION, "there"])
        };
        fixture.worker.publish_targets(2, &targets).await.unwrap();
        assert_eq!(fixture.finish_steps("b", Some(false)).await, 1);
        let second = claim_steps(&fixture.worker, "a", 1).await;
        assert_ne!(second[0].step.queue, first[0].step.queue);
        let prior = second[0].prior_evidence.as_ref().unwrap();
        assert_eq!(prior.erasures(), erasure_evidence(true).erasures());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeats_finished_step_when_target_rules_change() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let (old, new, b) = (
            redis_target(&["a"]),
            redis_target(&["a", "b"]),
            target("b", &[REGION]),
        );
        let (before, after) = ([old.clone(), b.clone()], [new.clone(), b]);
        fixture.worker.publish_targets(1, &before).await.unwrap();
        let id = fixture.submit(&unique_deletion(false), &before).await;
        let first = claim_steps(&fixture.worker, "a", 1).await;
        fixture
            .report_result(done_result(&first[0], &old, true))
            .await;
        // A different settle time is not a rule change.
        let mut slower = before.clone();
        slower[0].settle_seconds = 60;
        fixture.worker.publish_targets(2, &slower).await.unwrap();
        fixture.worker.publish_targets(3, &after).await.unwrap();
        assert_eq!(fixture.finish_steps("b", Some(false)).await, 1);
        let view = fixture.get_request(id).await;
        assert_eq!(
            (view.state, view.steps[0].state),
            (RequestState::Open, StepState::Ready)
        );

        // A worker that still has the old rules finishes the step. The step is requeued with a
        // delay.
        let reclaimed = claim_steps(&fixture.worker, "a", 1).await;
        let prior_evidence = reclaimed[0].prior_evidence.clone().unwrap();
        assert_eq!(
            prior_evidence.found(),
            Some(true),
            "the match under the old rules is preserved"
        );
        assert_eq!(prior_evidence.get("probed"), None);
        let reported_at = database_time(&fixture.superuser).await;
        fixture
            .report_result(done_result(&reclaimed[0], &old, true))
            .await;
        // The delay is only 10 seconds, so extend it to keep it from expiring during the test.
        let extend_delay = "UPDATE ledger.step SET due_at = now() + interval '1 hour' \
                            WHERE state = 'waiting' AND extract(epoch FROM due_at)::float8 > $1::float8 + 9";
        let delayed = fixture.superuser.execute(extend_delay, &[&reported_at]).await;
        assert_eq!(delayed.unwrap(), 1);
        assert_eq!(fixture.state(id).await, RequestState::Open);
        assert_eq!(claim_steps(&fixture.worker, "a", 1).await, []);
        assert_eq!(fixture.worker.retry_failed_steps("a").await, Ok(1));
        let last = claim_steps(&fixture.worker, "a", 1).await;
        fixture
            .report_result(done_result(&last[0], &new, true))
            .await;
        assert_eq!(fixture.state(id).await, RequestState::Closed);

        // A request that was searched only with outdated rules cannot be closed manually.
        let id = fixture.submit(&unique_deletion(true), &after).await;
        let claimed = claim_steps(&fixture.worker, "a", 1).await;
        fixture
            .report_result(done_result(&claimed[0], &new, false))
            .await;
        fixture.finish_steps("b", Some(false)).await;
        assert_eq!(fixture.state(id).await, RequestState::InReview);
        fixture.worker.publish_targets(4, &before).await.unwrap();
        assert_eq!(
            fixture
                .gateway
                .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                .await,
            Ok(ActionOutcome::TooLate)
        );
        assert_eq!(fixture.state(id).await, RequestState::Open);
    })
    .await;
}

/// A claim does not wait for the synchronous standbys. The new primary may not know of a claim
/// under which data was erased.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn possible_erasure_before_failover_is_not_reported_as_no_match() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let targets = [target("a", &[REGION])];
        let failed = fixture.submit(&unique_deletion(false), &targets).await;
        fail_next_step(&fixture, "a", "refused").await;
        let old = fixture.submit(&unique_deletion(false), &targets).await;
        let untried = fixture.submit(&unique_deletion(false), &targets).await;
        let mut pending = unique_deletion(false);
        pending.needs_approval = true;
        let pending = fixture.submit(&pending, &targets).await;
        fixture.postgres.kill();
        std::fs::write(fixture.postgres.path("data").join("standby.signal"), "").unwrap();
        fixture.postgres.start_process().await;
        let superuser = fixture.postgres.superuser("postgres").await;
        superuser
            .batch_execute("SELECT pg_promote()")
            .await
            .unwrap();

        // A step that was attempted before may have been claimed again without a trace. A request
        // that was never attempted can still be withdrawn.
        assert_eq!(
            fixture
                .gateway
                .apply_action(failed, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::TooLate)
        );
        assert_eq!(
            fixture
                .gateway
                .apply_action(untried, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::Applied)
        );
        let stopped = fixture.submit(&unique_deletion(false), &targets).await;
        let withdrawal = fixture
            .gateway
            .apply_action(stopped, "ben", &RequestAction::Withdraw);
        assert_eq!(withdrawal.await, Ok(ActionOutcome::Applied));
        for (id, expected) in [(untried, Some("failover")), (stopped, None)] {
            assert_eq!(
                fixture.get_request(id).await.steps[0]
                    .last_failure
                    .as_deref(),
                expected
            );
        }
        let new = fixture.submit(&unique_deletion(false), &targets).await;
        assert_eq!(
            fixture
                .gateway
                .apply_action(pending, "ben", &RequestAction::Approve)
                .await,
            Ok(ActionOutcome::Applied)
        );
        let claimed = claim_steps(&fixture.worker, "a", 9).await;
        assert_eq!(claimed.len(), 3);
        for step in &claimed {
            let prior_evidence = step
                .prior_evidence
                .as_ref()
                .map(|erasure| &erasure["erased"][0]);
            let expected = json!({"unanswered": true});
            let expected = (step.step.request == old).then_some(&expected);
            assert_eq!(
                prior_evidence, expected,
                "the other steps were not claimable before the failover"
            );
        }
        let results: Vec<_> = claimed
            .iter()
            .map(|c| {
                let found = c.prior_evidence.is_none().then_some(false);
                step_result(
                    c,
                    AttemptResult::Done(FinalOutcome::Absent, found_evidence(found)),
                )
            })
            .collect();
        assert_eq!(
            fixture.worker.finish_steps(&results).await,
            Ok(vec![true; 3])
        );
        assert_eq!(fixture.state(old).await, RequestState::Closed);
        for id in [pending, new] {
            assert_eq!(fixture.state(id).await, RequestState::NobodyFound);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn supersede_needs_an_identifier_failure_and_retires_all_unfinished_steps() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        let id = fixture.submit(&unique_deletion(false), &targets).await;
        assert_eq!(
            fixture
                .gateway
                .apply_action(id, "desk", &RequestAction::Supersede { replacement: None })
                .await,
            Ok(ActionOutcome::TooLate)
        );
        fail_next_step(&fixture, "a", "refused").await;
        fail_next_step(&fixture, "b", "identifier").await;
        // It has the same customer ID.
        fixture.submit(&unique_deletion(false), &targets).await;
        assert_eq!(
            fixture
                .gateway
                .apply_action(id, "desk", &RequestAction::Supersede { replacement: None })
                .await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(
            fixture
                .gateway
                .apply_action(id, "desk", &RequestAction::Supersede { replacement: None })
                .await,
            Ok(ActionOutcome::AlreadyApplied)
        );
        assert_eq!(fixture.state(id).await, RequestState::Closed);
        for step in fixture.get_request(id).await.steps {
            assert_eq!(step.outcome, Some(FinalOutcome::Retired));
            let evidence = step.evidence.unwrap();
            assert_eq!(
                (&evidence["by"], &evidence["reason"]),
                (&Value::from("desk"), &Value::from("filed-anew"))
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settling_clears_failure_and_moved_target_reports_its_failure() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let before_move = [target("a", &["there"])];
        let after_move = [target("a", &[REGION])];
        let id = fixture.submit(&unique_deletion(false), &before_move).await;
        fixture
            .worker
            .publish_targets(1, &after_move)
            .await
            .unwrap();
        let failing = async || {
            let listed = fixture
                .gateway
                .list_requests(&Default::default(), None, 9)
                .await
                .unwrap();
            let steps = &fixture.counts().await.steps[0];
            (
                listed[0].steps_failing,
                steps.failing,
                steps.last_failure.is_some(),
            )
        };
        fixture
            .finish_next_step("a", retry_result("refused", Duration::ZERO))
            .await;
        assert_eq!(failing().await, (1, 1, true));
        settle_next_step(&fixture, "a", erasure_evidence(true)).await;
        assert_eq!(failing().await, (0, 0, false));

        let failure = Some(("unreachable", "nobody answers"));
        let ttl = Duration::from_secs(600);
        fixture
            .worker
            .report_target_health("a", REGION, failure, ttl)
            .await
            .unwrap();
        let target_failure = fixture.get_request(id).await.steps[0]
            .target_failure
            .clone()
            .unwrap();
        assert_eq!(target_failure.detail, "nobody answers");
    })
    .await;
}

/// Ledgers of schema version 5 did not store the rules under which a step finished.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn step_without_rules_digest_is_repeated() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let targets = two_targets();
        let id = fixture.submit(&unique_deletion(false), &targets).await;
        assert_eq!(fixture.finish_steps("a", Some(true)).await, 1);
        let forget_digest = "UPDATE ledger.step SET rules = NULL";
        fixture
            .superuser
            .batch_execute(forget_digest)
            .await
            .unwrap();
        fixture.worker.publish_targets(1, &targets).await.unwrap();
        assert_eq!(fixture.finish_steps("b", Some(false)).await, 1);
        assert_eq!(
            fixture.get_request(id).await.steps[0].state,
            StepState::Ready
        );
        assert_eq!(fixture.finish_steps("a", Some(true)).await, 1);
        assert_eq!(fixture.state(id).await, RequestState::Closed);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn superseded_request_runs_at_no_new_target_and_is_an_erasure_only_if_it_erased() {
    with_timeout(async {
        for found in [false, true] {
            let targets = two_targets();
            let fixture = LedgerFixture::with_targets(&targets).await;
            let id = fixture.submit(&unique_deletion(true), &targets).await;
            assert_eq!(fixture.finish_steps("a", Some(found)).await, 1);
            fail_next_step(&fixture, "b", "identifier").await;
            fixture.submit(&unique_deletion(true), &targets).await;
            let extended = ["a", "b", "c"].map(|name| target(name, &[REGION]));
            fixture.worker.publish_targets(2, &extended).await.unwrap();
            assert_eq!(
                fixture
                    .gateway
                    .apply_action(id, "desk", &RequestAction::Supersede { replacement: None })
                    .await,
                Ok(ActionOutcome::Applied)
            );
            assert_eq!(fixture.state(id).await, RequestState::Closed);
            assert_eq!(fixture.get_request(id).await.steps.len(), 2);
            let erased = fixture.superuser.execute("SELECT FROM ledger.erased", &[]);
            assert_eq!(erased.await.unwrap() > 0, found);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_in_retired_target_counts_as_match() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let targets = two_targets();
        let cases = [
            // The evidence format of schema version 5.
            (
                json!({"erased": [{"rows": {"a": 1}}]}),
                RequestState::Closed,
            ),
            (
                json!({"erased": [{"rows": {"a": 0}}], "found": false}),
                RequestState::NobodyFound,
            ),
            (
                json!({"erased": [{"unanswered": true}]}),
                RequestState::NobodyFound,
            ),
        ];
        for (revision, (erased, expected)) in (1..).step_by(2).zip(cases) {
            fixture
                .worker
                .publish_targets(revision, &targets)
                .await
                .unwrap();
            let id = fixture.submit(&unique_deletion(false), &targets).await;
            settle_next_step(
                &fixture,
                "a",
                serde_json::from_value(erased.clone()).unwrap(),
            )
            .await;
            fixture
                .worker
                .publish_targets(revision + 1, &targets[1..])
                .await
                .unwrap();
            let retired = fixture
                .gateway
                .retire_target("a", "switched-off", "desk")
                .await;
            assert_eq!(retired, Ok(Some(1)));
            assert_eq!(fixture.finish_steps("b", Some(false)).await, 1);
            assert_eq!(fixture.state(id).await, expected, "{erased}");
        }
    })
    .await;
}

/// After the API server is restored from a backup, the workflow's revisions continue from a lower
/// number.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepts_older_revision_once_newer_one_is_no_longer_published() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let targets = two_targets();
        fixture.worker.publish_targets(9, &targets).await.unwrap();
        for (minutes, expected) in [(4, 2), (6, 1)] {
            let sql = format!(
                "UPDATE ledger.revision SET reported_at = now() - interval '{minutes} minutes'"
            );
            fixture.superuser.batch_execute(&sql).await.unwrap();
            fixture
                .worker
                .publish_targets(3, &targets[..1])
                .await
                .unwrap();
            let sql = "SELECT count(*) FROM ledger.target";
            let count: i64 = fixture.superuser.query_one(sql, &[]).await.unwrap().get(0);
            assert_eq!(count, expected, "after {minutes} minutes");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_a_request_does_not_change_its_steps() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let targets = ["absent", "bounded", "retried", "last"].map(|name| target(name, &[REGION]));
        let id = fixture.submit(&unique_deletion(false), &targets).await;
        let failure = retry_result("timeout", Duration::ZERO);
        fixture.finish_next_step("retried", failure).await;
        let until = Timestamp::now() + Duration::from_secs(60);
        for (name, outcome) in [
            ("absent", FinalOutcome::Absent),
            ("bounded", FinalOutcome::Bounded { until }),
            ("retried", FinalOutcome::Absent),
        ] {
            let result = AttemptResult::Done(outcome, erasure_evidence(true));
            fixture.finish_next_step(name, result).await;
        }
        let mut open = fixture.get_request(id).await;
        fixture.finish_steps("last", Some(true)).await;
        let mut closed = fixture.get_request(id).await;
        assert_eq!(closed.state, RequestState::Closed);
        for view in [&mut open, &mut closed] {
            view.steps.retain(|step| step.target != "last");
        }
        assert_eq!(open.steps, closed.steps);
    })
    .await;
}
