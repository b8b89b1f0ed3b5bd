//! Tests that the ledger reports no erasure and no missing match that it cannot be sure of: after a
//! rule change, after a failover that lost a claim, or when a step cannot run.

use domicile::ledger::model::{Evidence, FinalOutcome, RequestState};
use domicile::ledger::workflow_file::{System, Target};
use domicile::ledger::{RequestAction, ActionOutcome, ClaimedStep, FinishedStep, AttemptResult, StepState};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::time::Duration;

use super::bed::*;
use super::desk::*;
use super::{HERE, claim, finished};
use crate::bounded;

fn cache(keys: &[&str]) -> Target {
    let keys = keys.iter().map(|key| (*key).to_owned()).collect();
    Target {
        system: System::Redis { keys },
        ..target("a", &[HERE])
    }
}

/// Returns evidence in the format that a worker reports.
fn proof(found: bool) -> Evidence {
    let proof = json!({"erased": [{"keys": 1}], "found": found, "probed": {"keys": 0}});
    Evidence(proof.as_object().unwrap().clone())
}

/// Returns a successful result from a worker that uses the rules of `target_config`.
fn done(claimed: &ClaimedStep, by: &Target, found: bool) -> FinishedStep {
    let until = Timestamp::now() + Duration::from_secs(60);
    let how = AttemptResult::Done(FinalOutcome::Bounded { until }, proof(found));
    FinishedStep {
        rules_digest: Some(by.rules_digest().into()),
        ..finished(claimed, how)
    }
}

fn failed(reason: &'static str, after: Duration) -> AttemptResult {
    AttemptResult::Retry {
        after,
        reason,
        detail: "why".to_owned(),
    }
}

/// Fails the next step of `target` with a backoff of one hour.
async fn fail(desk: &Desk, target: &str, reason: &'static str) {
    let how = failed(reason, Duration::from_secs(3_600));
    desk.end_first(target, how).await;
}

/// Reports an erasure for the next step of `target` that is to be verified after one minute.
async fn settle(desk: &Desk, target: &str, erasure: Evidence) {
    let after = Duration::from_secs(60);
    let how = AttemptResult::Settle { after, erasure };
    desk.end_first(target, how).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_target_whose_rules_change_is_done_again_by_the_new_ones() {
    bounded(async {
        let desk = Desk::new().await;
        let (old, new, b) = (cache(&["a"]), cache(&["a", "b"]), target("b", &[HERE]));
        let (before, after) = ([old.clone(), b.clone()], [new.clone(), b]);
        desk.worker.publish_targets(1, &before).await.unwrap();
        let id = desk.file(&reviewed(false), &before).await;
        let first = claim(&desk.worker, "a", 1).await;
        desk.end(done(&first[0], &old, true)).await;
        // A different settle time is not a rule change.
        let mut slower = before.clone();
        slower[0].settle_seconds = 60;
        desk.worker.publish_targets(2, &slower).await.unwrap();
        desk.worker.publish_targets(3, &after).await.unwrap();
        assert_eq!(desk.finish("b", Some(false)).await, 1);
        let view = desk.read(id).await;
        assert_eq!(
            (view.state, view.steps[0].state),
            (RequestState::Open, StepState::Ready)
        );

        // A worker that still has the old rules finishes the step. The step is requeued with a
        // delay.
        let again = claim(&desk.worker, "a", 1).await;
        let kept = again[0].prior_evidence.clone().unwrap();
        assert_eq!(kept.found(), Some(true), "the match under the old rules is preserved");
        assert_eq!(kept.0.get("probed"), None);
        desk.end(done(&again[0], &old, true)).await;
        assert_eq!(desk.state(id).await, RequestState::Open);
        assert_eq!(claim(&desk.worker, "a", 1).await, []);
        assert_eq!(desk.worker.retry_failed_steps("a").await, Ok(1));
        let last = claim(&desk.worker, "a", 1).await;
        desk.end(done(&last[0], &new, true)).await;
        assert_eq!(desk.state(id).await, RequestState::Closed);

        // A request that was searched only with outdated rules cannot be closed manually.
        let id = desk.file(&reviewed(true), &after).await;
        let claimed = claim(&desk.worker, "a", 1).await;
        desk.end(done(&claimed[0], &new, false)).await;
        desk.finish("b", Some(false)).await;
        assert_eq!(desk.state(id).await, RequestState::InReview);
        desk.worker.publish_targets(4, &before).await.unwrap();
        assert_eq!(
            desk.gateway
                .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                .await,
            Ok(ActionOutcome::TooLate)
        );
        assert_eq!(desk.state(id).await, RequestState::Open);
    })
    .await;
}

/// A claim does not wait for the synchronous standbys. The new primary may not know of a claim
/// under which data was erased.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_failover_nobody_is_said_to_be_found_nowhere_who_may_have_been_erased() {
    bounded(async {
        let desk = Desk::new().await;
        let targets = [target("a", &[HERE])];
        let failed = desk.file(&reviewed(false), &targets).await;
        fail(&desk, "a", "refused").await;
        let old = desk.file(&reviewed(false), &targets).await;
        let untried = desk.file(&reviewed(false), &targets).await;
        let mut waits = reviewed(false);
        waits.needs_approval = true;
        let waits = desk.file(&waits, &targets).await;
        desk.bed.kill();
        std::fs::write(desk.bed.path("data").join("standby.signal"), "").unwrap();
        desk.bed.run().await;
        let root = desk.bed.superuser("postgres").await;
        root.batch_execute("SELECT pg_promote()").await.unwrap();

        // A step that was attempted before may have been claimed again without a trace. A request
        // that was never attempted can still be withdrawn.
        assert_eq!(
            desk.gateway.apply_action(failed, "ben", &RequestAction::Withdraw).await,
            Ok(ActionOutcome::TooLate)
        );
        assert_eq!(
            desk.gateway.apply_action(untried, "ben", &RequestAction::Withdraw).await,
            Ok(ActionOutcome::Applied)
        );
        let new = desk.file(&reviewed(false), &targets).await;
        assert_eq!(
            desk.gateway.apply_action(waits, "ben", &RequestAction::Approve).await,
            Ok(ActionOutcome::Applied)
        );
        let claimed = claim(&desk.worker, "a", 9).await;
        assert_eq!(claimed.len(), 3);
        for step in &claimed {
            let doubted = step.prior_evidence.as_ref().map(|erasure| &erasure.0["erased"][0]);
            let expected = json!({"unanswered": true});
            let expected = (step.step.request == old).then_some(&expected);
            assert_eq!(doubted, expected, "the other steps were not claimable before the failover");
        }
        let results: Vec<_> = claimed
            .iter()
            .map(|c| {
                let found = c.prior_evidence.is_none().then_some(false);
                finished(c, AttemptResult::Done(FinalOutcome::Absent, said(found)))
            })
            .collect();
        assert_eq!(desk.worker.finish_steps(&results).await, Ok(vec![true; 3]));
        assert_eq!(desk.state(old).await, RequestState::Closed);
        for id in [waits, new] {
            assert_eq!(desk.state(id).await, RequestState::NobodyFound);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_lacks_an_identifier_ends_by_the_word_that_the_person_was_filed_anew() {
    bounded(async {
        let both = both();
        let desk = Desk::with(&both).await;
        let id = desk.file(&reviewed(false), &both).await;
        assert_eq!(
            desk.gateway.apply_action(id, "desk", &RequestAction::Supersede).await,
            Ok(ActionOutcome::TooLate)
        );
        fail(&desk, "a", "refused").await;
        fail(&desk, "b", "identifier").await;
        assert_eq!(
            desk.gateway.apply_action(id, "desk", &RequestAction::Supersede).await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(
            desk.gateway.apply_action(id, "desk", &RequestAction::Supersede).await,
            Ok(ActionOutcome::AlreadyApplied)
        );
        let view = desk.read(id).await;
        assert_eq!(view.steps[0].state, StepState::Waiting, "the step failed for another reason");
        assert_eq!(view.steps[1].outcome, Some(FinalOutcome::Retired));
        let record = &view.steps[1].evidence.as_ref().unwrap().0;
        assert_eq!(
            (&record["by"], &record["reason"]),
            (&Value::from("desk"), &Value::from("filed-anew"))
        );
        // Target `b` is still in the workflow, but its step is not recreated for this request.
        assert_eq!(desk.worker.retry_failed_steps("a").await, Ok(1));
        assert_eq!(desk.finish("a", Some(true)).await, 1);
        assert_eq!(desk.state(id).await, RequestState::Closed);
        assert_eq!(
            desk.gateway.apply_action(id, "desk", &RequestAction::Supersede).await,
            Ok(ActionOutcome::AlreadyApplied)
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_settles_fails_no_more_and_a_target_that_moved_says_why_it_fails() {
    bounded(async {
        let desk = Desk::new().await;
        let there = [target("a", &["there"])];
        let here = [target("a", &[HERE])];
        let id = desk.file(&reviewed(false), &there).await;
        desk.worker.publish_targets(1, &here).await.unwrap();
        let failing = async || {
            let listed = desk
                .gateway
                .list_requests(&Default::default(), None, 9)
                .await
                .unwrap();
            let steps = &desk.counts().await.steps[0];
            (
                listed[0].steps_failing,
                steps.failing,
                steps.last_failure.is_some(),
            )
        };
        desk.end_first("a", failed("refused", Duration::ZERO)).await;
        assert_eq!(failing().await, (1, 1, true));
        settle(&desk, "a", proof(true)).await;
        assert_eq!(failing().await, (0, 0, false));

        let trouble = Some(("unreachable", "nobody answers"));
        let lasts = Duration::from_secs(60);
        desk.worker.report_target_health("a", HERE, trouble, lasts).await.unwrap();
        let held_up = desk.read(id).await.steps[0].target_failure.clone().unwrap();
        assert_eq!(held_up.detail, "nobody answers");
    })
    .await;
}

/// Rules can change together with an upgrade, and workers of the previous release do not report
/// which rules they used.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_older_worker_did_counts_only_once_it_must_know_the_rules() {
    bounded(async {
        let desk = Desk::new().await;
        let both = both();
        let id = desk.file(&reviewed(false), &both).await;
        let older = async || {
            let claimed = claim(&desk.worker, "a", 1).await;
            let step = FinishedStep {
                rules_digest: None,
                ..finished(&claimed[0], AttemptResult::Done(FinalOutcome::Absent, said(None)))
            };
            desk.end(step).await;
        };
        older().await;
        desk.worker.publish_targets(1, &both).await.unwrap();
        assert_eq!(desk.finish("b", Some(false)).await, 1);
        assert_eq!(desk.read(id).await.steps[0].state, StepState::Ready);

        // The worker may still have the old rules. The step is delayed, so that the worker does not
        // claim it in a loop.
        older().await;
        let step = &desk.read(id).await.steps[0];
        assert_eq!(step.state, StepState::Waiting);
        assert!(step.due_at.unwrap() > Timestamp::now() + Duration::from_secs(60));
        let sql = "UPDATE ledger.target SET ruled_at = ruled_at - interval '2 minutes'; \
                   UPDATE ledger.step SET due_at = now() WHERE state = 'waiting'";
        desk.root.batch_execute(sql).await.unwrap();
        older().await;
        assert_eq!(desk.state(id).await, RequestState::Closed);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_was_filed_anew_can_be_tried_again_and_is_not_called_nobody_unread() {
    bounded(async {
        let both = both();
        let desk = Desk::with(&both).await;
        let id = desk.file(&reviewed(true), &both).await;
        assert_eq!(desk.finish("a", Some(false)).await, 1);
        fail(&desk, "b", "identifier").await;
        assert_eq!(
            desk.gateway.apply_action(id, "desk", &RequestAction::Supersede).await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(desk.state(id).await, RequestState::InReview);
        assert_eq!(
            desk.gateway.apply_action(id, "ben", &RequestAction::Retry).await,
            Ok(ActionOutcome::Applied)
        );
        for target in ["a", "b"] {
            assert_eq!(desk.state(id).await, RequestState::Open);
            assert_eq!(desk.finish(target, Some(false)).await, 1);
        }
        assert_eq!(desk.state(id).await, RequestState::InReview);

        let unread = desk.file(&reviewed(true), &both).await;
        fail(&desk, "a", "identifier").await;
        fail(&desk, "b", "identifier").await;
        assert_eq!(
            desk.gateway.apply_action(unread, "desk", &RequestAction::Supersede).await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(desk.state(unread).await, RequestState::Closed);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_was_erased_from_a_target_that_is_gone_was_found() {
    bounded(async {
        let desk = Desk::new().await;
        let both = both();
        let cases = [
            // The evidence format of the previous release.
            (json!({"erased": [{"rows": {"a": 1}}]}), RequestState::Closed),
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
            desk.worker.publish_targets(revision, &both).await.unwrap();
            let id = desk.file(&reviewed(false), &both).await;
            settle(&desk, "a", Evidence(erased.as_object().unwrap().clone())).await;
            desk.worker.publish_targets(revision + 1, &both[1..]).await.unwrap();
            let retired = desk.gateway.retire_target("a", "switched-off", "desk").await;
            assert_eq!(retired, Ok(Some(1)));
            assert_eq!(desk.finish("b", Some(false)).await, 1);
            assert_eq!(desk.state(id).await, expected, "{erased}");
        }
    })
    .await;
}

/// After the API server is restored from a backup, the workflow's revisions continue from a lower
/// number.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_state_of_the_workflow_counts_once_nobody_says_the_later_one() {
    bounded(async {
        let desk = Desk::new().await;
        let both = both();
        desk.worker.publish_targets(9, &both).await.unwrap();
        for (minutes, known) in [(4, 2), (6, 1)] {
            let sql = format!(
                "UPDATE ledger.revision SET said_at = now() - interval '{minutes} minutes'"
            );
            desk.root.batch_execute(&sql).await.unwrap();
            desk.worker.publish_targets(3, &both[..1]).await.unwrap();
            let sql = "SELECT count(*) FROM ledger.target";
            let count: i64 = desk.root.query_one(sql, &[]).await.unwrap().get(0);
            assert_eq!(count, known, "after {minutes} minutes");
        }
    })
    .await;
}
