//! Tests step claims: the earliest deadline goes first, each step goes to one worker, and only the
//! current lease can finish it.

use std::collections::HashSet;
use std::time::Duration;

use domicile::api::names::rights::Role;
use domicile::ledger::model::Evidence;
use domicile::ledger::model::FinalOutcome;
use domicile::ledger::{RequestAction, ActionOutcome, ClaimedStep, AttemptResult, Lease};
use uuid::Uuid;

use super::bed::*;
use super::{HERE, LEASE, absent, claim, evidence, finished};
use crate::bounded;
use crate::servers::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn eight_that_claim_at_once_never_get_the_same_and_keep_the_order() {
    bounded(async {
        let bed = Bed::start(&[]).await;
        bed.workflow("w").await;
        let (_dir, keyring) = keys();
        let gateway = bed.ledger("w", Role::Gateway);
        let targets = [target("crm", &[HERE])];
        let received = now();
        for batch in 0..4_u64 {
            let filings: Vec<_> = (0..500_u64)
                .map(|n| {
                    let mut it = filing(&format!("{batch}-{n}@example.org"));
                    it.received_at = received;
                    let due =
                        received + Duration::from_secs(86_400 + (n * 7_919 + batch * 13) % 5_000);
                    keyring.encrypt_submission(&it, None, due).unwrap()
                })
                .collect();
            gateway.submit(&filings, &targets).await.unwrap();
        }
        let worker = bed.ledger("w", Role::Worker);
        let mut tasks = Vec::new();
        for n in 0..8 {
            let worker = worker.clone();
            tasks.push(tokio::spawn(async move {
                let mut mine: Vec<ClaimedStep> = Vec::new();
                loop {
                    let some = worker
                        .claim_erasures("crm", HERE, &format!("w{n}"), 10, LEASE)
                        .await
                        .unwrap();
                    if some.is_empty() {
                        break mine;
                    }
                    mine.extend(some);
                }
            }));
        }
        let mut seen = HashSet::new();
        for task in tasks {
            let mine = task.await.unwrap();
            // No request was submitted in the meantime, so each worker receives deadlines in
            // ascending order.
            assert!(mine.windows(2).all(|w| w[0].deadline <= w[1].deadline));
            for claimed in mine {
                assert!(seen.insert(claimed.step), "a step was claimed twice");
            }
        }
        assert_eq!(seen.len(), 2_000);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_deadline_then_by_receipt_also_across_regions_that_changed() {
    bounded(async {
        let bed = Bed::start(&[]).await;
        bed.workflow("w").await;
        let (_dir, keyring) = keys();
        let (gateway, worker) = (
            bed.ledger("w", Role::Gateway),
            bed.ledger("w", Role::Worker),
        );
        let now = now();
        let mut expected = Vec::new();
        for (n, (due, received)) in [(3, 0), (1, 9), (2, 5), (1, 4), (2, 8), (3, 1)]
            .into_iter()
            .enumerate()
        {
            let mut it = filing(&format!("{n}@example.org"));
            it.received_at = now + Duration::from_secs(received);
            let due = now + Duration::from_secs(86_400 * due);
            let it = keyring.encrypt_submission(&it, None, due).unwrap();
            // The target's regions change between submissions and are listed in a different order.
            let regions: &[&str] = if n % 2 == 0 {
                &[HERE]
            } else {
                &["there", HERE]
            };
            gateway
                .submit(std::slice::from_ref(&it), &[target("crm", regions)])
                .await
                .unwrap();
            expected.push((due, it.received_at, it.id));
        }
        expected.sort();
        let mut got = Vec::new();
        for _ in 0..3 {
            got.extend(
                claim(&worker, "crm", 2)
                    .await
                    .iter()
                    .map(|c| c.step.request),
            );
        }
        assert_eq!(got, expected.iter().map(|e| e.2).collect::<Vec<_>>());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_that_ran_out_is_anothers_and_the_first_changes_nothing() {
    bounded(async {
        let bed = Bed::start(&[]).await;
        bed.workflow("w").await;
        let (_dir, keyring) = keys();
        let (gateway, worker) = (
            bed.ledger("w", Role::Gateway),
            bed.ledger("w", Role::Worker),
        );
        let it = sealed(&keyring, &filing("a@example.org"), 30);
        gateway
            .submit(std::slice::from_ref(&it), &[target("crm", &[HERE])])
            .await
            .unwrap();
        let short = Duration::from_millis(100);
        let stalled = worker
            .claim_erasures("crm", HERE, "stalled", 1, short)
            .await
            .unwrap();
        let mut second = Vec::new();
        until("the lease has expired", async || {
            second = claim(&worker, "crm", 1).await;
            !second.is_empty()
        })
        .await;
        assert_eq!(second[0].step, stalled[0].step);
        assert_ne!(second[0].lease, stalled[0].lease);
        // The expired lease counts as a failure, which makes a crashed worker visible.
        assert_eq!((second[0].attempts, second[0].failures), (2, 1));
        assert_eq!(worker.finish_steps(&[absent(&stalled[0])]).await, Ok(vec![false]));
        assert_eq!(
            worker
                .renew_leases(
                    &[
                        (stalled[0].step, stalled[0].lease),
                        (second[0].step, second[0].lease)
                    ],
                    LEASE
                )
                .await,
            Ok(vec![false, true])
        );
        let mut guessed = absent(&second[0]);
        guessed.lease = Lease(Uuid::now_v7());
        assert_eq!(worker.finish_steps(&[guessed]).await, Ok(vec![false]));
        let view = gateway.get_request(it.id).await.unwrap().unwrap();
        assert_eq!(view.steps[0].outcome, None);
        assert_eq!(
            worker
                .finish_steps(&[absent(&stalled[0]), absent(&second[0])])
                .await,
            Ok(vec![false, true])
        );
    })
    .await;
}

/// A claim does not wait for the synchronous standbys, so a failover can lose it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_that_a_failover_forgot_counts_for_nothing() {
    bounded(async {
        let bed = Bed::start(&[]).await;
        let root = bed.workflow("w").await;
        let (_dir, keyring) = keys();
        let (gateway, worker) = (
            bed.ledger("w", Role::Gateway),
            bed.ledger("w", Role::Worker),
        );
        let it = sealed(&keyring, &filing("a@example.org"), 30);
        gateway
            .submit(&[it], &[target("crm", &[HERE])])
            .await
            .unwrap();
        root.batch_execute("CREATE TABLE public.before AS SELECT * FROM ledger.step")
            .await
            .unwrap();
        let forgotten = claim(&worker, "crm", 1).await;
        // The new primary has the row as it was before the claim.
        root.batch_execute(
            "DELETE FROM ledger.step; INSERT INTO ledger.step SELECT * FROM public.before",
        )
        .await
        .unwrap();
        assert_eq!(
            worker.finish_steps(&[absent(&forgotten[0])]).await,
            Ok(vec![false]),
            "the step is not leased"
        );
        let second = claim(&worker, "crm", 1).await;
        // A counter could not serve as the lease ID, because it has the same value for both claims.
        assert_eq!(second[0].attempts, forgotten[0].attempts);
        assert_eq!(
            worker.finish_steps(&[absent(&forgotten[0])]).await,
            Ok(vec![false])
        );
        assert_eq!(worker.finish_steps(&[absent(&second[0])]).await, Ok(vec![true]));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_last_two_steps_finished_at_once_close_the_request() {
    bounded(async {
        let bed = Bed::start(&[]).await;
        let root = bed.workflow("w").await;
        let (_dir, keyring) = keys();
        let (gateway, worker) = (
            bed.ledger("w", Role::Gateway),
            bed.ledger("w", Role::Worker),
        );
        let targets = [
            target("a", &[HERE]),
            target("b", &[HERE]),
            target("c", &[HERE]),
        ];
        for round in 0..10 {
            let filings: Vec<_> = (0..40)
                .map(|n| sealed(&keyring, &filing(&format!("{round}-{n}@example.org")), 30))
                .collect();
            gateway.submit(&filings, &targets).await.unwrap();
            let mut tasks = Vec::new();
            for target in ["a", "b", "c"] {
                let worker = worker.clone();
                tasks.push(tokio::spawn(async move {
                    let mut claimed = claim(&worker, target, 100).await;
                    // Finish the steps in a different order than they were claimed.
                    claimed.sort_by_key(|c| {
                        c.step
                            .request
                            .as_u128()
                            .wrapping_mul(u128::MAX / 3 + target.len() as u128)
                    });
                    for some in claimed.chunks(13) {
                        let some: Vec<_> = some.iter().map(absent).collect();
                        assert!(worker.finish_steps(&some).await.unwrap().iter().all(|b| *b));
                    }
                }));
            }
            for task in tasks {
                task.await.unwrap();
            }
        }
        let row = root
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
async fn given_back_untouched_unproven_and_raised() {
    bounded(async {
        let bed = Bed::start(&[]).await;
        let root = bed.workflow("w").await;
        let (_dir, keyring) = keys();
        let (gateway, worker) = (
            bed.ledger("w", Role::Gateway),
            bed.ledger("w", Role::Worker),
        );
        let observer = bed.ledger("w", Role::Observer);
        let targets = [target("crm", &[HERE])];
        let mut it = filing("a@example.org");
        it.received_at = now() - Duration::from_secs(86_400 * 9);
        let it = sealed(&keyring, &it, 10);
        gateway
            .submit(std::slice::from_ref(&it), &targets)
            .await
            .unwrap();
        assert_eq!(
            observer.counts().await.unwrap().steps[0].at_risk,
            0,
            "nothing failed yet"
        );

        let first = claim(&worker, "crm", 1).await;
        // A released step keeps its unverified erasure evidence until a later attempt verifies it.
        let mut back = finished(&first[0], AttemptResult::Release);
        back.unverified_evidence = Some(evidence());
        assert_eq!(worker.finish_steps(&[back]).await, Ok(vec![true]));
        assert_eq!(
            gateway.apply_action(it.id, "ben", &RequestAction::Withdraw).await,
            Ok(ActionOutcome::TooLate)
        );
        let second = claim(&worker, "crm", 1).await;
        assert_eq!((second[0].attempts, second[0].failures), (1, 0));
        assert_eq!(second[0].prior_evidence, Some(evidence()));

        // A target-wide failure counts every pending step of the target as failing and reports its
        // cause.
        let lasts = Duration::from_secs(60);
        let trouble = Some(("credentials", "no password"));
        worker.report_target_health("crm", HERE, trouble, lasts).await.unwrap();
        let counts = observer.counts().await.unwrap();
        let held_up = counts.steps[0].target_failure.as_ref().unwrap();
        assert_eq!(
            (
                counts.steps[0].failing,
                held_up.reason.as_str(),
                held_up.detail.as_str()
            ),
            (1, "credentials", "no password")
        );
        let view = gateway.get_request(it.id).await.unwrap().unwrap();
        assert_eq!(view.steps[0].target_failure.as_ref(), Some(held_up));
        worker.report_target_health("crm", HERE, None, lasts).await.unwrap();
        let counts = observer.counts().await.unwrap();
        assert_eq!(
            (counts.steps[0].failing, &counts.steps[0].target_failure),
            (0, &None)
        );

        // A success without evidence counts as a failed attempt.
        let unproven = finished(&second[0], AttemptResult::Done(FinalOutcome::Absent, Evidence::default()));
        assert_eq!(worker.finish_steps(&[unproven]).await, Ok(vec![true]));
        let view = gateway.get_request(it.id).await.unwrap().unwrap();
        assert_eq!(view.steps[0].outcome, None);
        assert_eq!(view.steps[0].last_failure.as_deref(), Some("no-evidence"));
        assert_eq!(claim(&worker, "crm", 1).await, [], "the step is backing off");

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
        assert_eq!(counts.nearest_deadline(), Some(it.answer_by));
        root.batch_execute(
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
async fn old_records_are_forgotten_and_who_was_erased_is_not() {
    bounded(async {
        let bed = Bed::start(&[]).await;
        let root = bed.workflow("w").await;
        let (_dir, keyring) = keys();
        let (gateway, worker) = (
            bed.ledger("w", Role::Gateway),
            bed.ledger("w", Role::Worker),
        );
        let filings: Vec<_> = (0..10)
            .map(|n| sealed(&keyring, &filing(&format!("{n}@example.org")), 30))
            .collect();
        gateway
            .submit(&filings, &[target("crm", &[HERE])])
            .await
            .unwrap();
        gateway
            .apply_action(filings[9].id, "ben", &RequestAction::Withdraw)
            .await
            .unwrap();
        let claimed = claim(&worker, "crm", 100).await;
        let all: Vec<_> = claimed.iter().map(absent).collect();
        worker.finish_steps(&all).await.unwrap();
        assert_eq!(worker.purge_closed_requests(1).await, Ok(0));
        assert!(worker.purge_closed_requests(0).await.is_err());
        root.execute(
            "UPDATE ledger.closed SET closed_at = now() - interval '25 months' WHERE id = ANY ($1)",
            &[&filings[5..].iter().map(|f| f.id).collect::<Vec<_>>()],
        )
        .await
        .unwrap();
        assert_eq!(worker.purge_closed_requests(24).await, Ok(5));
        assert_eq!(worker.purge_closed_requests(24).await, Ok(0));
        assert!(gateway.get_request(filings[0].id).await.unwrap().is_some());
        assert_eq!(gateway.get_request(filings[9].id).await, Ok(None));
        let erased: i64 = root
            .query_one("SELECT count(*) FROM ledger.erased", &[])
            .await
            .unwrap()
            .get(0);
        assert_eq!(erased, 18);
    })
    .await;
}
