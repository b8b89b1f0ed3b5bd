//! Tests which final state a request reaches (closed, no match or unreadable), including while the
//! workflow's targets change.

use std::time::Duration;

use domicile::ledger::model::{Finding, FinalOutcome, RequestState, Severity};
use domicile::ledger::workflow_file::LostKeys;
use domicile::ledger::{RequestAction, ActionOutcome, AttemptResult, StepState};
use jiff::tz::TimeZone;

use super::bed::*;
use super::desk::*;
use super::{HERE, claim, finished};
use crate::bounded;
use crate::servers::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_was_found_nowhere_ends_apart_from_who_was_erased() {
    bounded(async {
        let desk = Desk::new().await;
        let both = both();
        let one = |found| (Some(false), found);
        for (what, (first, second), review, expected) in [
            (
                "no match, with manual review",
                one(Some(false)),
                true,
                RequestState::InReview,
            ),
            (
                "no match",
                one(Some(false)),
                false,
                RequestState::NobodyFound,
            ),
            ("a match in one target", one(Some(true)), false, RequestState::Closed),
            (
                "unknown match, from a lost response or an earlier release",
                one(None),
                false,
                RequestState::Closed,
            ),
        ] {
            let id = desk.file(&reviewed(review), &both).await;
            assert_eq!(desk.finish("a", first).await, 1);
            assert_eq!(desk.state(id).await, RequestState::Open);
            assert_eq!(desk.finish("b", second).await, 1);
            assert_eq!(desk.state(id).await, expected, "{what}");
            if expected == RequestState::InReview {
                // A reviewer retries the request, which again finds no match, and then closes it.
                assert_eq!(
                    desk.gateway.apply_action(id, "ben", &RequestAction::Retry).await,
                    Ok(ActionOutcome::Applied)
                );
                assert!(
                    desk.read(id)
                        .await
                        .steps
                        .iter()
                        .all(|s| s.state == StepState::Ready)
                );
                desk.finish("a", Some(false)).await;
                assert_eq!(
                    desk.gateway
                        .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                        .await,
                    Ok(ActionOutcome::TooLate)
                );
                desk.finish("b", Some(false)).await;
                assert_eq!(
                    desk.gateway
                        .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                        .await,
                    Ok(ActionOutcome::Applied)
                );
                assert_eq!(
                    desk.gateway
                        .apply_action(id, "desk", &RequestAction::Close { outcome: None })
                        .await,
                    Ok(ActionOutcome::AlreadyApplied)
                );
                let view = desk.read(id).await;
                assert_eq!(view.state, RequestState::NobodyFound);
                assert_eq!(view.decision.unwrap().by, "desk");
                assert!(
                    view.steps
                        .iter()
                        .all(|s| s.outcome.is_some() && s.evidence.is_some())
                );
            }
        }
        let counts = desk.counts().await;
        assert_eq!(
            (
                ended(&counts, RequestState::NobodyFound),
                ended(&counts, RequestState::Closed)
            ),
            (2, 2)
        );

        // A worker that crashed during a step may have erased data, so the ledger can no longer
        // report that there was no match.
        let id = desk.file(&reviewed(false), &both[..1]).await;
        let short = Duration::from_millis(50);
        let dead = desk
            .worker
            .claim_erasures("a", HERE, "dead", 1, short)
            .await
            .unwrap();
        let mut next = Vec::new();
        until("the lease has expired", async || {
            next = claim(&desk.worker, "a", 1).await;
            !next.is_empty()
        })
        .await;
        assert_eq!(dead[0].prior_evidence, None);
        let left = next[0].prior_evidence.clone().unwrap();
        assert!(!left.0.is_empty() && left.found().is_none());
        // Releasing the step does not clear the possible erasure.
        desk.end(finished(&next[0], AttemptResult::Release)).await;
        assert_eq!(
            desk.gateway.apply_action(id, "ben", &RequestAction::Withdraw).await,
            Ok(ActionOutcome::TooLate)
        );
        let again = claim(&desk.worker, "a", 1).await;
        assert_eq!(again[0].prior_evidence, Some(left));

        // A request can be withdrawn if every finished step reports no match, because nothing was
        // erased.
        for (found, expected) in [(Some(false), ActionOutcome::Applied), (None, ActionOutcome::TooLate)] {
            let id = desk.file(&reviewed(true), &both).await;
            assert_eq!(desk.finish("b", found).await, 1);
            assert_eq!(
                desk.gateway.apply_action(id, "ben", &RequestAction::Withdraw).await,
                Ok(expected)
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_ends_only_when_it_is_done_in_every_target_that_the_workflow_has_then() {
    bounded(async {
        let both = both();
        let [a, b] = both.clone();
        let one = [a];
        let desk = Desk::with(&one).await;
        let mut waits = reviewed(false);
        waits.needs_approval = true;
        let waits = desk.file(&waits, &one).await;
        let open = desk.file(&reviewed(false), &one).await;
        let review = desk.file(&reviewed(true), &one).await;
        desk.finish("a", Some(false)).await;
        assert_eq!(desk.state(review).await, RequestState::InReview);
        assert_eq!(desk.state(open).await, RequestState::NobodyFound);
        let open = desk.file(&reviewed(false), &one).await;

        // Target `b` is added to the workflow.
        desk.worker.publish_targets(2, &both).await.unwrap();
        // A worker with the older revision has no effect.
        desk.worker.publish_targets(1, &one).await.unwrap();
        assert_eq!(
            desk.gateway.apply_action(waits, "ben", &RequestAction::Approve).await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(desk.read(waits).await.steps.len(), 2);
        assert_eq!(desk.finish("a", Some(true)).await, 2);
        assert_eq!(
            desk.state(open).await,
            RequestState::Open,
            "target b is still pending"
        );
        // Target `b` has not been searched yet, so the request cannot be closed as having no match.
        assert_eq!(
            desk.gateway
                .apply_action(review, "desk", &RequestAction::Close { outcome: None })
                .await,
            Ok(ActionOutcome::TooLate)
        );
        assert_eq!(desk.state(review).await, RequestState::Open);
        assert_eq!(desk.finish("b", Some(true)).await, 3);
        for id in [waits, open, review] {
            let view = desk.read(id).await;
            assert_eq!((view.state, view.steps.len()), (RequestState::Closed, 2));
        }

        // Target `b` is decommissioned. Its pending steps end only when a user retires it.
        let stuck = desk.file(&reviewed(false), &both).await;
        let alone = desk.file(&reviewed(false), &[b]).await;
        desk.finish("a", Some(false)).await;
        assert_eq!(
            desk.gateway.retire_target("b", "switched-off", "desk").await,
            Ok(None)
        );
        desk.worker.publish_targets(3, &one).await.unwrap();
        assert!(desk.read(stuck).await.steps[1].retired);
        assert!(
            desk.counts()
                .await
                .steps
                .iter()
                .any(|s| s.target == "b" && s.retired)
        );
        assert_eq!(
            desk.gateway.retire_target("b", "switched-off", "desk").await,
            Ok(Some(2))
        );
        assert_eq!(
            desk.gateway.retire_target("b", "switched-off", "desk").await,
            Ok(Some(0))
        );
        let view = desk.read(stuck).await;
        // None of the remaining targets had a match.
        assert_eq!(view.state, RequestState::NobodyFound);
        assert_eq!(view.steps[1].outcome, Some(FinalOutcome::Retired));
        let record = &view.steps[1].evidence.as_ref().unwrap().0;
        assert_eq!(
            (record["by"].as_str(), record["reason"].as_str()),
            (Some("desk"), Some("switched-off"))
        );
        // A request whose only target was retired runs against the current targets, and against the
        // retired one again if it is added back.
        assert_eq!(desk.state(alone).await, RequestState::Open);
        desk.worker.publish_targets(4, &both).await.unwrap();
        assert_eq!(desk.finish("a", Some(false)).await, 1);
        assert_eq!(desk.state(alone).await, RequestState::Open);
        assert_eq!(desk.finish("b", Some(true)).await, 1);
        assert_eq!(desk.state(alone).await, RequestState::Closed);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_target_that_moved_takes_its_steps_along_and_what_failed_is_hurried() {
    bounded(async {
        let there = [target("a", &["there"])];
        let desk = Desk::with(&there).await;
        let id = desk.file(&reviewed(false), &there).await;
        assert_eq!(claim(&desk.worker, "a", 1).await, []);
        // The workflow's revision is unchanged, because it is the target's store that moved.
        desk.worker.publish_targets(1, &[target("a", &[HERE])]).await.unwrap();
        let retry = AttemptResult::Retry {
            after: Duration::from_secs(3_600),
            reason: "refused",
            detail: "x".repeat(600),
        };
        desk.end_first("a", retry).await;
        // The failure's detail is reported with its reason, truncated to 500 characters.
        let step = &desk.read(id).await.steps[0];
        assert_eq!(step.detail.as_ref().map(String::len), Some(500));
        let counts = desk.counts().await;
        let example = counts.steps[0].last_failure.as_ref().unwrap();
        assert_eq!(
            (example.reason.as_str(), example.detail.len()),
            ("refused", 500)
        );
        assert_eq!(claim(&desk.worker, "a", 1).await, []);
        assert_eq!(desk.worker.retry_failed_steps("a").await, Ok(1));
        assert_eq!(desk.worker.retry_failed_steps("a").await, Ok(0));
        assert_eq!(claim(&desk.worker, "a", 1).await.len(), 1);

        // Only findings from the target's current regions are kept, until a worker there stops
        // reporting them.
        let finding = Finding::new(Severity::Blocking, "table a isn't there");
        for region in [HERE, "there"] {
            desk.worker
                .report_findings("a", region, None, std::slice::from_ref(&finding))
                .await
                .unwrap();
        }
        desk.worker.publish_targets(2, &[target("a", &[HERE])]).await.unwrap();
        let found = desk.counts().await.findings;
        assert_eq!(
            (found.len(), &found[0].finding, found[0].region.as_str()),
            (1, &finding, HERE)
        );
        desk.worker.report_findings("a", HERE, None, &[]).await.unwrap();
        assert_eq!(desk.counts().await.findings, []);

        // No worker has checked the target for several minutes, for example because its pods cannot
        // start.
        assert_eq!(desk.read(id).await.steps[0].target_failure, None);
        desk.root
            .batch_execute(
                "UPDATE ledger.target SET since = now() - interval '6 minutes'; \
                 UPDATE ledger.finding SET looked_at = now() - interval '6 minutes'",
            )
            .await
            .unwrap();
        let held_up = desk.read(id).await.steps[0].target_failure.clone().unwrap();
        assert_eq!(held_up.reason, "no-worker");
        assert_eq!(desk.counts().await.steps[0].target_failure, Some(held_up));
        desk.worker.report_findings("a", HERE, None, &[]).await.unwrap();
        assert_eq!(desk.read(id).await.steps[0].target_failure, None);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_whose_keys_are_lost_end_as_that_and_later_ones_go_on() {
    bounded(async {
        let desk = Desk::new().await;
        let targets = both();
        let mut waits = reviewed(true);
        waits.needs_approval = true;
        let old = [
            desk.file(&waits, &targets).await,
            desk.file(&reviewed(true), &targets).await,
        ];
        // One of the requests is half done and has a leased step.
        desk.finish("a", Some(true)).await;
        let held = claim(&desk.worker, "b", 1).await;
        let accepted_at = desk.counts().await.at;
        let new = desk.file(&reviewed(true), &targets).await;
        // Losing another day's key affects no request.
        let today = accepted_at.to_zoned(TimeZone::UTC).date();
        let of = |day| LostKeys { day, accepted_at };
        let other = of(today.yesterday().ok());
        assert_eq!(desk.worker.close_unreadable_requests(&other).await, Ok(0));
        let sql = "UPDATE ledger.request SET epoch = epoch - 1 WHERE id = $1";
        assert_eq!(desk.root.execute(sql, &[&old[0]]).await.unwrap(), 1);
        assert_eq!(desk.worker.close_unreadable_requests(&other).await, Ok(1));
        assert_eq!(desk.state(old[1]).await, RequestState::Open);
        assert_eq!(desk.worker.close_unreadable_requests(&of(None)).await, Ok(1));
        assert_eq!(desk.worker.close_unreadable_requests(&of(None)).await, Ok(0));
        for id in old {
            assert_eq!(desk.state(id).await, RequestState::Unreadable);
            assert_eq!(
                desk.gateway.apply_action(id, "ben", &RequestAction::Withdraw).await,
                Ok(ActionOutcome::TooLate)
            );
        }
        assert_eq!(desk.state(new).await, RequestState::Open);
        let late = finished(&held[0], AttemptResult::Done(FinalOutcome::Absent, said(Some(true))));
        assert_eq!(desk.worker.finish_steps(&[late]).await, Ok(vec![false]));
        assert_eq!(ended(&desk.counts().await, RequestState::Unreadable), 2);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn two_workers_that_finish_the_last_two_steps_at_once_leave_none_open() {
    bounded(async {
        let desk = Desk::new().await;
        let targets = both();
        desk.worker
            .publish_targets(
                1,
                &[targets.clone().into(), vec![target("c", &[HERE])]].concat(),
            )
            .await
            .unwrap();
        for _ in 0..10 {
            let filings: Vec<_> = (0..40)
                .map(|_| sealed(&desk.keyring, &reviewed(false), 30))
                .collect();
            desk.gateway.submit(&filings, &targets).await.unwrap();
            let (a, b) = tokio::join!(desk.finish("a", Some(false)), desk.finish("b", Some(false)));
            assert_eq!((a, b), (40, 40));
            // Each request has received the missing step for target `c` exactly once.
            assert_eq!(desk.finish("c", Some(false)).await, 40);
        }
        let counts = desk.counts().await;
        assert_eq!(
            (counts.open(), ended(&counts, RequestState::NobodyFound)),
            (0, 400)
        );
    })
    .await;
}

/// Gateways and workers of the previous release keep running against the new schema.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_older_gateway_filed_and_an_older_worker_finished_ends_as_before() {
    bounded(async {
        let desk = Desk::new().await;
        let one = "'00000000-0000-7000-8000-000000000001'";
        let file = format!(
            "SELECT how FROM gateway.file(ARRAY[{one}]::uuid[], '{{deletion}}', '{{eu-gdpr}}', '{{api}}', '{{f}}', \
             ARRAY[now()], ARRAY[NULL]::timestamptz[], ARRAY[now() + interval '1 day'], ARRAY[sha256('a')], \
             ARRAY[NULL]::bytea[], ARRAY[sha256('x')], ARRAY[current_date], ARRAY[repeat('k', 61)::bytea], \
             ARRAY[repeat('s', 93)::bytea], '{{email}}', ARRAY[sha256('a')], '{{a}}', '{{{HERE}}}')"
        );
        let finish = format!(
            "SELECT worker.finish(array_agg(request), array_agg(lane), array_agg(lease), array_agg('done'::text), \
             array_agg(0::float8), array_agg(NULL::text), array_agg('absent'::text), array_agg(NULL::timestamptz), \
             array_agg(NULL::text), array_agg('{{\"erased\": [{{\"rows\": 0}}]}}'::jsonb))::text \
             FROM worker.claim('a', '{HERE}', 'old', 1, 30)"
        );
        for (sql, answer) in [(&file, "new"), (&file, "same"), (&finish, "{t}")] {
            let said: String = desk.root.query_one(sql.as_str(), &[]).await.unwrap().get(0);
            assert_eq!(said, answer);
        }
        let id = one.trim_matches('\'').parse().unwrap();
        assert_eq!(desk.state(id).await, RequestState::Closed, "the older evidence does not claim that there was no match");

        // If a newer worker finds no match, the request goes to review, because the older gateway
        // cannot opt out of it.
        let file = file.replace("000001", "000002");
        desk.root.batch_execute(&file).await.unwrap();
        desk.finish("a", Some(false)).await;
        assert_eq!(desk.counts().await.requests[0].state, RequestState::InReview);
        drop(desk.bed);
    })
    .await;
}
