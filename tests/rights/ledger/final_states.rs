//! Tests which final state a request reaches (closed, no match or unreadable), including while the
//! workflow's targets change.

use std::time::Duration;

use domicile::ledger::{ActionOutcome, AttemptResult};
use domicile::requests::actions::RequestAction;
use domicile::requests::model::{FinalOutcome, Finding, RequestState, Severity};
use domicile::requests::view::StepState;
use domicile::requests::workflow_file::LostKeys;
use jiff::tz::TimeZone;

use super::fixture::*;
use super::ledger_fixture::*;
use super::{REGION, claim_steps, step_result};
use crate::claiming::Claiming as _;
use crate::servers::wait_until;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn distinguishes_no_match_from_completed_erasure() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let targets = two_targets();
        let second_found = |found| (Some(false), found);
        for (case, (first, second), review, expected) in [
            (
                "no match, with manual review",
                second_found(Some(false)),
                true,
                RequestState::InReview,
            ),
            (
                "no match",
                second_found(Some(false)),
                false,
                RequestState::NobodyFound,
            ),
            (
                "a match in one target",
                second_found(Some(true)),
                false,
                RequestState::Closed,
            ),
            (
                "unknown match, from a lost response or an earlier release",
                second_found(None),
                false,
                RequestState::Closed,
            ),
        ] {
            let id = fixture.submit(&unique_deletion(review), &targets).await;
            assert_eq!(fixture.finish_steps("a", first).await, 1);
            assert_eq!(fixture.state(id).await, RequestState::Open);
            assert_eq!(fixture.finish_steps("b", second).await, 1);
            assert_eq!(fixture.state(id).await, expected, "{case}");
            if expected == RequestState::InReview {
                // A reviewer retries the request, which again finds no match, and then closes it.
                assert_eq!(
                    fixture
                        .gateway
                        .apply_action(id, "ben", &RequestAction::Retry)
                        .await,
                    Ok(ActionOutcome::Applied)
                );
                assert!(
                    fixture
                        .get_request(id)
                        .await
                        .steps
                        .iter()
                        .all(|s| s.state == StepState::Ready)
                );
                fixture.finish_steps("a", Some(false)).await;
                assert_eq!(
                    fixture
                        .gateway
                        .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                        .await,
                    Ok(ActionOutcome::TooLate)
                );
                fixture.finish_steps("b", Some(false)).await;
                assert_eq!(
                    fixture
                        .gateway
                        .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                        .await,
                    Ok(ActionOutcome::Applied)
                );
                assert_eq!(
                    fixture
                        .gateway
                        .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                        .await,
                    Ok(ActionOutcome::AlreadyApplied)
                );
                let view = fixture.get_request(id).await;
                assert_eq!(view.state, RequestState::NobodyFound);
                assert_eq!(view.decision.unwrap().by, "desk");
                assert!(
                    view.steps
                        .iter()
                        .all(|s| s.outcome.is_some() && s.evidence.is_some())
                );
            }
        }
        let counts = fixture.counts().await;
        assert_eq!(
            (
                closed_count(&counts, RequestState::NobodyFound),
                closed_count(&counts, RequestState::Closed)
            ),
            (2, 2)
        );

        // A worker that crashed during a step may have erased data, so the ledger can no longer
        // report that there was no match.
        let id = fixture.submit(&unique_deletion(false), &targets[..1]).await;
        let short_lease = Duration::from_millis(50);
        let crashed = fixture
            .worker
            .claim_erasures("a", REGION, "dead", 1, short_lease)
            .await
            .unwrap();
        let mut next = Vec::new();
        wait_until("the lease has expired", async || {
            next = claim_steps(&fixture.worker, "a", 1).await;
            !next.is_empty()
        })
        .await;
        assert_eq!(crashed[0].prior_evidence, None);
        let prior_evidence = next[0].prior_evidence.clone().unwrap();
        assert!(!prior_evidence.is_empty() && prior_evidence.found().is_none());
        // Releasing the step does not clear the possible erasure.
        fixture
            .report_result(step_result(&next[0], AttemptResult::Release))
            .await;
        assert_eq!(
            fixture
                .gateway
                .apply_action(id, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::TooLate)
        );
        let reclaimed = claim_steps(&fixture.worker, "a", 1).await;
        assert_eq!(reclaimed[0].prior_evidence, Some(prior_evidence));

        // A request can be withdrawn if every finished step reports no match, because nothing was
        // erased.
        for (found, expected) in [
            (Some(false), ActionOutcome::Applied),
            (None, ActionOutcome::TooLate),
        ] {
            let id = fixture.submit(&unique_deletion(true), &targets).await;
            assert_eq!(fixture.finish_steps("b", found).await, 1);
            assert_eq!(
                fixture
                    .gateway
                    .apply_action(id, "ben", &RequestAction::Withdraw)
                    .await,
                Ok(expected)
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_closes_only_when_done_in_all_current_targets() {
    with_timeout(async {
        let targets = two_targets();
        let [a, b] = targets.clone();
        let only_a = [a];
        let fixture = LedgerFixture::with_targets(&only_a).await;
        let mut pending = unique_deletion(false);
        pending.needs_approval = true;
        let pending = fixture.submit(&pending, &only_a).await;
        let open = fixture.submit(&unique_deletion(false), &only_a).await;
        let review = fixture.submit(&unique_deletion(true), &only_a).await;
        fixture.finish_steps("a", Some(false)).await;
        assert_eq!(fixture.state(review).await, RequestState::InReview);
        assert_eq!(fixture.state(open).await, RequestState::NobodyFound);
        let open = fixture.submit(&unique_deletion(false), &only_a).await;

        // Target `b` is added to the workflow.
        fixture.worker.publish_targets(2, &targets).await.unwrap();
        // A worker with the older revision has no effect.
        fixture.worker.publish_targets(1, &only_a).await.unwrap();
        assert_eq!(
            fixture
                .gateway
                .apply_action(pending, "ben", &RequestAction::Approve)
                .await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(fixture.get_request(pending).await.steps.len(), 2);
        assert_eq!(fixture.finish_steps("a", Some(true)).await, 2);
        assert_eq!(
            fixture.state(open).await,
            RequestState::Open,
            "target b is still pending"
        );
        // Target `b` has not been searched yet, so the request cannot be closed as having no match.
        assert_eq!(
            fixture
                .gateway
                .apply_action(review, "desk", &RequestAction::Close { outcome: None })
                .await,
            Ok(ActionOutcome::TooLate)
        );
        assert_eq!(fixture.state(review).await, RequestState::Open);
        assert_eq!(fixture.finish_steps("b", Some(true)).await, 3);
        for id in [pending, open, review] {
            let view = fixture.get_request(id).await;
            assert_eq!((view.state, view.steps.len()), (RequestState::Closed, 2));
        }

        // Target `b` is decommissioned. Its pending steps end only when a user retires it.
        let stuck = fixture.submit(&unique_deletion(false), &targets).await;
        let only_in_b = fixture.submit(&unique_deletion(false), &[b]).await;
        fixture.finish_steps("a", Some(false)).await;
        assert_eq!(
            fixture
                .gateway
                .retire_target("b", "switched-off", "desk")
                .await,
            Ok(None)
        );
        fixture.worker.publish_targets(3, &only_a).await.unwrap();
        assert!(fixture.get_request(stuck).await.steps[1].retired);
        assert!(
            fixture
                .counts()
                .await
                .steps
                .iter()
                .any(|s| s.target == "b" && s.retired)
        );
        assert_eq!(
            fixture
                .gateway
                .retire_target("b", "switched-off", "desk")
                .await,
            Ok(Some(2))
        );
        assert_eq!(
            fixture
                .gateway
                .retire_target("b", "switched-off", "desk")
                .await,
            Ok(Some(0))
        );
        let view = fixture.get_request(stuck).await;
        // None of the remaining targets had a match.
        assert_eq!(view.state, RequestState::NobodyFound);
        assert_eq!(view.steps[1].outcome, Some(FinalOutcome::Retired));
        let evidence = view.steps[1].evidence.as_ref().unwrap();
        assert_eq!(
            (evidence["by"].as_str(), evidence["reason"].as_str()),
            (Some("desk"), Some("switched-off"))
        );
        // A request whose only target was retired runs against the current targets, and against the
        // retired one again if it is added back.
        assert_eq!(fixture.state(only_in_b).await, RequestState::Open);
        fixture.worker.publish_targets(4, &targets).await.unwrap();
        assert_eq!(fixture.finish_steps("a", Some(false)).await, 1);
        assert_eq!(fixture.state(only_in_b).await, RequestState::Open);
        assert_eq!(fixture.finish_steps("b", Some(true)).await, 1);
        assert_eq!(fixture.state(only_in_b).await, RequestState::Closed);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_in_progress_does_not_count_as_failing() {
    with_timeout(async {
        let targets = [target("a", &[REGION])];
        let fixture = LedgerFixture::with_targets(&targets).await;
        fixture.submit(&unique_deletion(false), &targets).await;
        for (reason, failing) in [("in-progress", 0), ("refused", 1)] {
            let retry = AttemptResult::Retry {
                after: Duration::ZERO,
                reason,
                detail: "why".into(),
            };
            fixture.finish_next_step("a", retry).await;
            assert_eq!(fixture.counts().await.steps[0].failing, failing, "{reason}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moved_target_keeps_its_steps_and_failed_steps_can_be_retried() {
    with_timeout(async {
        let before_move = [target("a", &["there"])];
        let fixture = LedgerFixture::with_targets(&before_move).await;
        let id = fixture.submit(&unique_deletion(false), &before_move).await;
        assert_eq!(claim_steps(&fixture.worker, "a", 1).await, []);
        // The workflow's revision is unchanged, because it is the target's store that moved.
        fixture
            .worker
            .publish_targets(1, &[target("a", &[REGION])])
            .await
            .unwrap();
        let retry = AttemptResult::Retry {
            after: Duration::from_secs(3_600),
            reason: "refused",
            detail: "x".repeat(600),
        };
        fixture.finish_next_step("a", retry).await;
        // The failure's detail is reported with its reason, truncated to 500 characters.
        let step = &fixture.get_request(id).await.steps[0];
        assert_eq!(step.detail.as_ref().map(String::len), Some(500));
        let counts = fixture.counts().await;
        let example = counts.steps[0].last_failure.as_ref().unwrap();
        assert_eq!(
            (example.reason.as_str(), example.detail.len()),
            ("refused", 500)
        );
        assert_eq!(claim_steps(&fixture.worker, "a", 1).await, []);
        assert_eq!(fixture.worker.retry_failed_steps("a").await, Ok(1));
        assert_eq!(fixture.worker.retry_failed_steps("a").await, Ok(0));
        assert_eq!(claim_steps(&fixture.worker, "a", 1).await.len(), 1);

        // Only findings from the target's current regions are kept, until a worker there stops
        // reporting them.
        let finding = Finding::new(Severity::Blocking, "table a isn't there");
        let rules = target("a", &[REGION]).rules_digest();
        for region in [REGION, "there"] {
            fixture
                .worker
                .report_findings("a", region, &rules, std::slice::from_ref(&finding))
                .await
                .unwrap();
        }
        fixture
            .worker
            .publish_targets(2, &[target("a", &[REGION])])
            .await
            .unwrap();
        let findings = fixture.counts().await.findings;
        assert_eq!(
            (
                findings.len(),
                &findings[0].finding,
                findings[0].region.as_str()
            ),
            (1, &finding, REGION)
        );
        fixture
            .worker
            .report_findings("a", REGION, &rules, &[])
            .await
            .unwrap();
        assert_eq!(fixture.counts().await.findings, []);

        // No worker has checked the target for several minutes, for example because its pods cannot
        // start.
        assert_eq!(fixture.get_request(id).await.steps[0].target_failure, None);
        fixture
            .superuser
            .batch_execute(
                "UPDATE ledger.target SET since = now() - interval '6 minutes'; \
                 UPDATE ledger.finding SET scanned_at = now() - interval '6 minutes'",
            )
            .await
            .unwrap();
        let target_failure = fixture.get_request(id).await.steps[0]
            .target_failure
            .clone()
            .unwrap();
        assert_eq!(target_failure.reason, "no-worker");
        assert_eq!(
            fixture.counts().await.steps[0].target_failure,
            Some(target_failure)
        );
        fixture
            .worker
            .report_findings("a", REGION, &rules, &[])
            .await
            .unwrap();
        assert_eq!(fixture.get_request(id).await.steps[0].target_failure, None);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_keys_close_requests_as_unreadable_and_spare_later_ones() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let targets = two_targets();
        let mut pending = unique_deletion(true);
        pending.needs_approval = true;
        let old = [
            fixture.submit(&pending, &targets).await,
            fixture.submit(&unique_deletion(true), &targets).await,
        ];
        // One of the requests is half done and has a leased step.
        fixture.finish_steps("a", Some(true)).await;
        let claimed = claim_steps(&fixture.worker, "b", 1).await;
        let accepted_at = fixture.counts().await.at;
        let new = fixture.submit(&unique_deletion(true), &targets).await;
        // Losing another day's key affects no request.
        let today = accepted_at.to_zoned(TimeZone::UTC).date();
        let lost_keys = |day| LostKeys { day, accepted_at };
        let yesterday = lost_keys(today.yesterday().ok());
        assert_eq!(
            fixture.worker.close_unreadable_requests(&yesterday).await,
            Ok(0)
        );
        let sql = "UPDATE ledger.request SET epoch = epoch - 1 WHERE id = $1";
        assert_eq!(fixture.superuser.execute(sql, &[&old[0]]).await.unwrap(), 1);
        assert_eq!(
            fixture.worker.close_unreadable_requests(&yesterday).await,
            Ok(1)
        );
        assert_eq!(fixture.state(old[1]).await, RequestState::Open);
        assert_eq!(
            fixture
                .worker
                .close_unreadable_requests(&lost_keys(None))
                .await,
            Ok(1)
        );
        assert_eq!(
            fixture
                .worker
                .close_unreadable_requests(&lost_keys(None))
                .await,
            Ok(0)
        );
        for id in old {
            assert_eq!(fixture.state(id).await, RequestState::Unreadable);
            assert_eq!(
                fixture
                    .gateway
                    .apply_action(id, "ben", &RequestAction::Withdraw)
                    .await,
                Ok(ActionOutcome::TooLate)
            );
        }
        assert_eq!(fixture.state(new).await, RequestState::Open);
        let late = step_result(
            &claimed[0],
            AttemptResult::Done(FinalOutcome::Absent, found_evidence(Some(true))),
        );
        assert_eq!(fixture.worker.finish_steps(&[late]).await, Ok(vec![false]));
        assert_eq!(
            closed_count(&fixture.counts().await, RequestState::Unreadable),
            2
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_finishes_add_missing_step_exactly_once() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let targets = two_targets();
        fixture
            .worker
            .publish_targets(
                1,
                &[targets.clone().into(), vec![target("c", &[REGION])]].concat(),
            )
            .await
            .unwrap();
        for _ in 0..10 {
            let submissions: Vec<_> = (0..40)
                .map(|_| encrypt_submission(&fixture.keyring, &unique_deletion(false), 30))
                .collect();
            fixture
                .gateway
                .submit(&submissions, &targets)
                .await
                .unwrap();
            let (a, b) = tokio::join!(
                fixture.finish_steps("a", Some(false)),
                fixture.finish_steps("b", Some(false))
            );
            assert_eq!((a, b), (40, 40));
            // Each request has received the missing step for target `c` exactly once.
            assert_eq!(fixture.finish_steps("c", Some(false)).await, 40);
        }
        let counts = fixture.counts().await;
        assert_eq!(
            (
                counts.open(),
                closed_count(&counts, RequestState::NobodyFound)
            ),
            (0, 400)
        );
    })
    .await;
}
