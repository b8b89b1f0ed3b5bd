//! Tests step claims: the earliest deadline goes first, each step goes to one worker, and only the
//! current lease can finish it.

use std::collections::HashSet;
use std::time::Duration;

use domicile::api::names::rights::Role;
use domicile::ledger::{ActionOutcome, AttemptResult, ClaimedStep, Lease};
use domicile::requests::actions::RequestAction;
use domicile::requests::evidence::Evidence;
use domicile::requests::model::FinalOutcome;
use uuid::Uuid;

use super::fixture::*;
use super::{LEASE_DURATION, REGION, absent_result, claim_steps, sample_evidence, step_result};
use crate::claiming::Claiming as _;
use crate::servers::wait_until;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_claims_are_disjoint_and_ordered_by_deadline() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let (_dir, keyring) = test_keyring();
        let gateway = fixture.ledger("w", Role::Gateway);
        let targets = [target("crm", &[REGION])];
        let received = now();
        for batch in 0..4_u64 {
            let submissions: Vec<_> = (0..500_u64)
                .map(|n| {
                    let mut request = new_deletion(&format!("{batch}-{n}@example.org"));
                    request.received_at = received;
                    let due =
                        received + Duration::from_secs(86_400 + (n * 7_919 + batch * 13) % 5_000);
                    keyring.encrypt_submission(&request, None, due).unwrap()
                })
                .collect();
            gateway.submit(&submissions, &targets).await.unwrap();
        }
        let worker = fixture.ledger("w", Role::Worker);
        let mut tasks = Vec::new();
        for n in 0..8 {
            let worker = worker.clone();
            tasks.push(tokio::spawn(async move {
                let mut worker_steps: Vec<ClaimedStep> = Vec::new();
                loop {
                    let steps = worker
                        .claim_erasures("crm", REGION, &format!("w{n}"), 10, LEASE_DURATION)
                        .await
                        .unwrap();
                    if steps.is_empty() {
                        break worker_steps;
                    }
                    worker_steps.extend(steps);
                }
            }));
        }
        let mut claimed_ids = HashSet::new();
        for task in tasks {
            let worker_steps = task.await.unwrap();
            // No request was submitted in the meantime, so each worker receives deadlines in
            // ascending order.
            assert!(
                worker_steps
                    .windows(2)
                    .all(|w| w[0].deadline <= w[1].deadline)
            );
            for claimed in worker_steps {
                assert!(claimed_ids.insert(claimed.step), "a step was claimed twice");
            }
        }
        assert_eq!(claimed_ids.len(), 2_000);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_by_deadline_then_receipt_across_region_changes() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let (_dir, keyring) = test_keyring();
        let (gateway, worker) = (
            fixture.ledger("w", Role::Gateway),
            fixture.ledger("w", Role::Worker),
        );
        let now = now();
        let mut expected = Vec::new();
        for (n, (due, received)) in [(3, 0), (1, 9), (2, 5), (1, 4), (2, 8), (3, 1)]
            .into_iter()
            .enumerate()
        {
            let mut request = new_deletion(&format!("{n}@example.org"));
            request.received_at = now + Duration::from_secs(received);
            let due = now + Duration::from_secs(86_400 * due);
            let request = keyring.encrypt_submission(&request, None, due).unwrap();
            // The target's regions change between submissions and are listed in a different order.
            let regions: &[&str] = if n % 2 == 0 {
                &[REGION]
            } else {
                &["there", REGION]
            };
            gateway
                .submit(std::slice::from_ref(&request), &[target("crm", regions)])
                .await
                .unwrap();
            expected.push((due, request.received_at, request.id));
        }
        expected.sort();
        let mut claimed_ids = Vec::new();
        for _ in 0..3 {
            claimed_ids.extend(
                claim_steps(&worker, "crm", 2)
                    .await
                    .iter()
                    .map(|c| c.step.request),
            );
        }
        assert_eq!(
            claimed_ids,
            expected.iter().map(|e| e.2).collect::<Vec<_>>()
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_lease_is_reassigned_and_cannot_finish_step() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let (_dir, keyring) = test_keyring();
        let (gateway, worker) = (
            fixture.ledger("w", Role::Gateway),
            fixture.ledger("w", Role::Worker),
        );
        let request = encrypt_submission(&keyring, &new_deletion("a@example.org"), 30);
        gateway
            .submit(std::slice::from_ref(&request), &[target("crm", &[REGION])])
            .await
            .unwrap();
        let short_lease = Duration::from_millis(100);
        let stalled = worker
            .claim_erasures("crm", REGION, "stalled", 1, short_lease)
            .await
            .unwrap();
        let mut second = Vec::new();
        wait_until("the lease has expired", async || {
            second = claim_steps(&worker, "crm", 1).await;
            !second.is_empty()
        })
        .await;
        assert_eq!(second[0].step, stalled[0].step);
        assert_ne!(second[0].lease, stalled[0].lease);
        // The expired lease counts as a failure, which makes a crashed worker visible.
        assert_eq!((second[0].attempts, second[0].failures), (2, 1));
        assert_eq!(
            worker.finish_steps(&[absent_result(&stalled[0])]).await,
            Ok(vec![false])
        );
        assert_eq!(
            worker
                .renew_leases(
                    &[
                        (stalled[0].step, stalled[0].lease),
                        (second[0].step, second[0].lease)
                    ],
                    LEASE_DURATION
                )
                .await,
            Ok(vec![false, true])
        );
        let mut forged = absent_result(&second[0]);
        forged.lease = Lease(Uuid::now_v7());
        assert_eq!(worker.finish_steps(&[forged]).await, Ok(vec![false]));
        let view = gateway.get_request(request.id).await.unwrap().unwrap();
        assert_eq!(view.steps[0].outcome, None);
        assert_eq!(
            worker
                .finish_steps(&[absent_result(&stalled[0]), absent_result(&second[0])])
                .await,
            Ok(vec![false, true])
        );
    })
    .await;
}

/// A claim does not wait for the synchronous standbys, so a failover can lose it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claim_lost_in_failover_cannot_finish_step() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let superuser = fixture.ledger_superuser("w").await;
        let (_dir, keyring) = test_keyring();
        let (gateway, worker) = (
            fixture.ledger("w", Role::Gateway),
            fixture.ledger("w", Role::Worker),
        );
        let request = encrypt_submission(&keyring, &new_deletion("a@example.org"), 30);
        gateway
            .submit(&[request], &[target("crm", &[REGION])])
            .await
            .unwrap();
        superuser
            .batch_execute("CREATE TABLE public.before AS SELECT * FROM ledger.step")
            .await
            .unwrap();
        let lost = claim_steps(&worker, "crm", 1).await;
        // The new primary has the row as it was before the claim.
        superuser
            .batch_execute(
                "DELETE FROM ledger.step; INSERT INTO ledger.step SELECT * FROM public.before",
            )
            .await
            .unwrap();
        assert_eq!(
            worker.finish_steps(&[absent_result(&lost[0])]).await,
            Ok(vec![false]),
            "the step is not leased"
        );
        let second = claim_steps(&worker, "crm", 1).await;
        // A counter could not serve as the lease ID, because it has the same value for both claims.
        assert_eq!(second[0].attempts, lost[0].attempts);
        assert_eq!(
            worker.finish_steps(&[absent_result(&lost[0])]).await,
            Ok(vec![false])
        );
        assert_eq!(
            worker.finish_steps(&[absent_result(&second[0])]).await,
            Ok(vec![true])
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrently_finished_last_steps_close_the_request() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let superuser = fixture.ledger_superuser("w").await;
        let (_dir, keyring) = test_keyring();
        let (gateway, worker) = (
            fixture.ledger("w", Role::Gateway),
            fixture.ledger("w", Role::Worker),
        );
        let targets = [
            target("a", &[REGION]),
            target("b", &[REGION]),
            target("c", &[REGION]),
        ];
        for round in 0..10 {
            let submissions: Vec<_> = (0..40)
                .map(|n| {
                    encrypt_submission(
                        &keyring,
                        &new_deletion(&format!("{round}-{n}@example.org")),
                        30,
                    )
                })
                .collect();
            gateway.submit(&submissions, &targets).await.unwrap();
            let mut tasks = Vec::new();
            for target in ["a", "b", "c"] {
                let worker = worker.clone();
                tasks.push(tokio::spawn(async move {
                    let mut claimed = claim_steps(&worker, target, 100).await;
                    // Finish the steps in a different order for each target.
                    claimed.sort_by_key(|c| {
                        c.step
                            .request
                            .as_u128()
                            .wrapping_mul(u128::MAX / 3 + u128::from(target.as_bytes()[0]))
                    });
                    for batch in claimed.chunks(13) {
                        let batch: Vec<_> = batch.iter().map(absent_result).collect();
                        assert!(
                            worker
                                .finish_steps(&batch)
                                .await
                                .unwrap()
                                .iter()
                                .all(|b| *b)
                        );
                    }
                }));
            }
            for task in tasks {
                task.await.unwrap();
            }
        }
        let row = superuser
            .query_one(
                "SELECT (SELECT count(*) FROM ledger.request), (SELECT count(*) FROM ledger.step), \
                 (SELECT count(*) FROM ledger.closed), (SELECT count(*) FROM ledger.erased)",
                &[],
            )
            .await
            .unwrap();
        let counts: Vec<i64> = (0..4).map(|i| row.get(i)).collect();
        assert_eq!(counts, [0, 0, 400, 800]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_released_unverified_and_at_risk_steps() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let superuser = fixture.ledger_superuser("w").await;
        let (_dir, keyring) = test_keyring();
        let (gateway, worker) = (
            fixture.ledger("w", Role::Gateway),
            fixture.ledger("w", Role::Worker),
        );
        let observer = fixture.ledger("w", Role::Observer);
        let targets = [target("crm", &[REGION])];
        let mut request = new_deletion("a@example.org");
        request.received_at = now() - Duration::from_secs(86_400 * 9);
        let request = encrypt_submission(&keyring, &request, 10);
        gateway
            .submit(std::slice::from_ref(&request), &targets)
            .await
            .unwrap();
        assert_eq!(
            observer.counts().await.unwrap().steps[0].at_risk,
            0,
            "nothing failed yet"
        );

        let first = claim_steps(&worker, "crm", 1).await;
        // A released step keeps its unverified erasure evidence until a later attempt verifies it.
        let mut released = step_result(&first[0], AttemptResult::Release);
        released.unverified_evidence = Some(sample_evidence());
        assert_eq!(worker.finish_steps(&[released]).await, Ok(vec![true]));
        assert_eq!(
            gateway
                .apply_action(request.id, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::TooLate)
        );
        let second = claim_steps(&worker, "crm", 1).await;
        assert_eq!((second[0].attempts, second[0].failures), (1, 0));
        assert_eq!(second[0].prior_evidence, Some(sample_evidence()));

        // A target-wide failure counts every pending step of the target as failing and reports its
        // cause.
        let ttl = Duration::from_secs(600);
        let failure = Some(("credentials", "no password"));
        worker
            .report_target_health("crm", REGION, failure, ttl)
            .await
            .unwrap();
        let counts = observer.counts().await.unwrap();
        let target_failure = counts.steps[0].target_failure.as_ref().unwrap();
        assert_eq!(
            (
                counts.steps[0].failing,
                target_failure.reason.as_str(),
                target_failure.detail.as_str()
            ),
            (1, "credentials", "no password")
        );
        let view = gateway.get_request(request.id).await.unwrap().unwrap();
        assert_eq!(view.steps[0].target_failure.as_ref(), Some(target_failure));
        worker
            .report_target_health("crm", REGION, None, ttl)
            .await
            .unwrap();
        let counts = observer.counts().await.unwrap();
        assert_eq!(
            (counts.steps[0].failing, &counts.steps[0].target_failure),
            (0, &None)
        );

        // A success without evidence counts as a failed attempt.
        let unverified = step_result(
            &second[0],
            AttemptResult::Done(FinalOutcome::Absent, Evidence::default()),
        );
        assert_eq!(worker.finish_steps(&[unverified]).await, Ok(vec![true]));
        let view = gateway.get_request(request.id).await.unwrap().unwrap();
        assert_eq!(view.steps[0].outcome, None);
        assert_eq!(view.steps[0].last_failure.as_deref(), Some("no-evidence"));
        assert_eq!(
            claim_steps(&worker, "crm", 1).await,
            [],
            "the step is backing off"
        );

        let counts = observer.counts().await.unwrap();
        assert_eq!((counts.steps[0].at_risk, counts.steps[0].waiting), (1, 1));
        assert_eq!(
            (
                counts.requests[0].within_day,
                counts.requests[0].within_week
            ),
            (1, 1)
        );
        assert_eq!(counts.requests[0].overdue, 0);
        assert_eq!(counts.nearest_deadline(), Some(request.answer_by));
        superuser
            .batch_execute(
                "UPDATE ledger.request SET answer_by = now() - interval '1 minute'; \
             UPDATE ledger.step SET deadline = now() - interval '1 minute'",
            )
            .await
            .unwrap();
        let counts = observer.counts().await.unwrap();
        assert_eq!(
            (counts.requests[0].overdue, counts.steps[0].overdue),
            (1, 1)
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purges_old_closed_requests_but_keeps_erased_hashes() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let superuser = fixture.ledger_superuser("w").await;
        let (_dir, keyring) = test_keyring();
        let (gateway, worker) = (
            fixture.ledger("w", Role::Gateway),
            fixture.ledger("w", Role::Worker),
        );
        let submissions: Vec<_> = (0..10)
            .map(|n| encrypt_submission(&keyring, &new_deletion(&format!("{n}@example.org")), 30))
            .collect();
        gateway
            .submit(&submissions, &[target("crm", &[REGION])])
            .await
            .unwrap();
        gateway
            .apply_action(submissions[9].id, "ben", &RequestAction::Withdraw)
            .await
            .unwrap();
        let claimed = claim_steps(&worker, "crm", 100).await;
        let results: Vec<_> = claimed.iter().map(absent_result).collect();
        worker.finish_steps(&results).await.unwrap();
        assert_eq!(worker.purge_closed_requests(1).await, Ok(0));
        assert!(worker.purge_closed_requests(0).await.is_err());
        superuser.execute(
            "UPDATE ledger.closed SET closed_at = now() - interval '25 months' WHERE id = ANY ($1)",
            &[&submissions[5..].iter().map(|f| f.id).collect::<Vec<_>>()],
        )
        .await
        .unwrap();
        assert_eq!(worker.purge_closed_requests(24).await, Ok(5));
        assert_eq!(worker.purge_closed_requests(24).await, Ok(0));
        assert!(
            gateway
                .get_request(submissions[0].id)
                .await
                .unwrap()
                .is_some()
        );
        assert_eq!(gateway.get_request(submissions[9].id).await, Ok(None));
        let erased: i64 = superuser
            .query_one("SELECT count(*) FROM ledger.erased", &[])
            .await
            .unwrap()
            .get(0);
        assert_eq!(erased, 18);
    })
    .await;
}
