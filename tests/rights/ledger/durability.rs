//! Tests that acknowledged writes are durable, and that the ledger acknowledges no write before the
//! synchronous standbys have it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use domicile::api::names::rights::Role;
use domicile::ledger::{ActionOutcome, LedgerError, SubmitResult};
use domicile::requests::actions::RequestAction;
use domicile::requests::model::RequestState;
use uuid::Uuid;

use super::fixture::*;
use super::{REGION, absent_result, claim_steps};
use crate::servers::wait_until;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn acknowledged_requests_survive_sigkill() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let (_dir, keyring) = test_keyring();
        let gateway = fixture.ledger("w", Role::Gateway);
        let targets = Arc::new([target("crm", &[REGION]), target("cache", &[REGION])]);
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(std::sync::Mutex::new(Vec::<Uuid>::new()));
        let mut tasks = Vec::new();
        for task in 0..6 {
            let (gateway, keyring, targets) = (gateway.clone(), keyring.clone(), targets.clone());
            let (stop, acknowledged) = (stop.clone(), acknowledged.clone());
            tasks.push(tokio::spawn(async move {
                let mut duplicates = 0;
                for n in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let submissions: Vec<_> = (0..1 + task * 3)
                        .map(|i| encrypt_submission(&keyring, &new_deletion(&format!("{task}-{n}-{i}@example.org")), 30))
                        .collect();
                    // Retry the same batch until it is acknowledged, as a gateway does.
                    loop {
                        match gateway.submit(&submissions, &targets[..]).await {
                            Ok(submitted) => {
                                for (submitted, submission) in submitted.iter().zip(&submissions) {
                                    match submitted {
                                        SubmitResult::Created => {}
                                        SubmitResult::Duplicate(id) if *id == submission.id => duplicates += 1,
                                        other => panic!("{other:?}"),
                                    }
                                    acknowledged.lock().unwrap().push(submission.id);
                                }
                                break;
                            }
                            Err(LedgerError::Unavailable(_)) => {}
                            Err(e) => panic!("{e}"),
                        }
                    }
                }
                duplicates
            }));
        }
        let submitted = || acknowledged.lock().unwrap().len();
        for _ in 0..3 {
            let before = submitted();
            wait_until("more requests are acknowledged", async || submitted() > before + 200).await;
            fixture.kill();
            fixture.start_process().await;
        }
        let before = submitted();
        wait_until("submissions resume", async || submitted() > before + 200).await;
        stop.store(true, Ordering::Relaxed);
        for task in tasks {
            task.await.unwrap();
        }
        let acknowledged = acknowledged.lock().unwrap().clone();
        let superuser = fixture
            .superuser(&domicile::api::names::rights::database("w"))
            .await;
        let rows = superuser
            .query(
                "SELECT r.id, count(s.queue) FROM ledger.request r LEFT JOIN ledger.step s ON s.request = r.id GROUP BY 1",
                &[],
            )
            .await
            .unwrap();
        let step_counts: std::collections::HashMap<Uuid, i64> =
            rows.iter().map(|r| (r.get(0), r.get(1))).collect();
        for id in &acknowledged {
            assert_eq!(step_counts.get(id), Some(&2), "{id}");
        }
        assert_eq!(step_counts.len(), acknowledged.len(), "every stored request was acknowledged, because every call was retried");
    })
    .await;
}

/// Requires a synchronous standby that does not exist, so that no commit is confirmed.
const MISSING_SYNC_STANDBY: &[(&str, &str)] = &[("synchronous_standby_names", "ghost")];

async fn disable_sync_replication(fixture: &PostgresFixture) {
    let superuser = fixture.superuser("postgres").await;
    superuser
        .batch_execute("ALTER SYSTEM SET synchronous_standby_names = ''")
        .await
        .unwrap();
    superuser
        .batch_execute("SELECT pg_reload_conf()")
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn submission_is_not_acknowledged_before_quorum_confirms() {
    with_timeout(submit_without_quorum(0)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "make soak: waits for the submit timeout twice"]
async fn abandoned_submissions_do_not_accumulate_backends() {
    with_timeout(submit_without_quorum(40)).await;
}

async fn submit_without_quorum(abandoned_calls: usize) {
    let fixture = PostgresFixture::with_ledger("w", MISSING_SYNC_STANDBY).await;
    let superuser = fixture.ledger_superuser("w").await;
    let (_dir, keyring) = test_keyring();
    let gateway = fixture.ledger("w", Role::Gateway);
    let targets = Arc::new([target("crm", &[REGION])]);
    let request = encrypt_submission(&keyring, &new_deletion("a@example.org"), 30);
    let sync_rep_waiters = async || -> i64 {
        superuser
            .query_one(
                "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
                &[],
            )
            .await
            .unwrap()
            .get(0)
    };
    let submit = || {
        let (gateway, targets, request) = (gateway.clone(), targets.clone(), request.clone());
        tokio::spawn(async move { gateway.submit(&[request], &targets[..]).await })
    };
    // If a statement is canceled while it waits for the standby, PostgreSQL reports success
    // with a warning.
    let first_attempt = submit();
    wait_until("the commit waits for the standby", async || {
        sync_rep_waiters().await == 1
    })
    .await;
    superuser
        .batch_execute(
            "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
        )
        .await
        .unwrap();
    let result = first_attempt.await.unwrap();
    assert_eq!(
        result,
        Err(LedgerError::Unavailable(
            "the synchronous standbys did not confirm the commit"
        ))
    );
    // The request is now visible, but a retry must also wait for the standby before it is
    // acknowledged as a duplicate.
    assert!(gateway.get_request(request.id).await.unwrap().is_some());
    let retry = submit();
    wait_until("the commit waits for the standby", async || {
        sync_rep_waiters().await == 1
    })
    .await;
    let result = retry.await.unwrap();
    assert!(
        matches!(result, Err(LedgerError::Unavailable(_))),
        "{result:?}"
    );
    // Abandoned calls do not accumulate: their backends are limited to twice the pool size.
    let tasks: Vec<_> = (0..abandoned_calls).map(|_| submit()).collect();
    for task in tasks {
        assert!(task.await.unwrap().is_err());
    }
    let waiters = sync_rep_waiters().await;
    assert!(waiters <= 16, "{waiters}");
    disable_sync_replication(&fixture).await;
    wait_until("the retry is acknowledged", async || {
        gateway
            .submit(std::slice::from_ref(&request), &targets[..])
            .await
            == Ok(vec![SubmitResult::Duplicate(request.id)])
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn claims_commit_locally_but_results_wait_for_quorum() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let (_dir, keyring) = test_keyring();
        let (gateway, worker) = (
            fixture.ledger("w", Role::Gateway),
            fixture.ledger("w", Role::Worker),
        );
        let submissions: Vec<_> = (0..3)
            .map(|n| encrypt_submission(&keyring, &new_deletion(&format!("{n}@example.org")), 30))
            .collect();
        gateway
            .submit(&submissions, &[target("crm", &[REGION])])
            .await
            .unwrap();
        fixture.require_missing_standby().await;
        let claimed = claim_steps(&worker, "crm", 1).await;
        assert_eq!(claimed.len(), 1);
        let renewed = worker
            .renew_leases(
                &[(claimed[0].step, claimed[0].lease)],
                super::LEASE_DURATION,
            )
            .await;
        assert_eq!(renewed, Ok(vec![true]));
        let results = [absent_result(&claimed[0])];
        let (finish_outcome, withdraw_outcome) = tokio::join!(
            worker.finish_steps(&results),
            gateway.apply_action(submissions[2].id, "ben", &RequestAction::Withdraw)
        );
        assert!(
            matches!(finish_outcome, Err(LedgerError::Unavailable(_))),
            "{finish_outcome:?}"
        );
        assert!(
            matches!(withdraw_outcome, Err(LedgerError::Unavailable(_))),
            "{withdraw_outcome:?}"
        );
        disable_sync_replication(&fixture).await;
        wait_until("both commits are visible", async || {
            let state = async |id| {
                gateway
                    .get_request(id)
                    .await
                    .ok()
                    .flatten()
                    .map(|v| v.state)
            };
            state(submissions[0].id).await == Some(RequestState::Closed)
                && state(submissions[2].id).await == Some(RequestState::Withdrawn)
        })
        .await;
        assert_eq!(
            worker.finish_steps(&[absent_result(&claimed[0])]).await,
            Ok(vec![false]),
            "a repeated result is ignored"
        );
        assert_eq!(
            gateway
                .apply_action(submissions[2].id, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::AlreadyApplied)
        );
    })
    .await;
}

/// Each function sets the `synchronous_commit` level that it needs, even if the session has
/// another.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn functions_set_their_own_synchronous_commit_level() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let mut superuser = fixture.ledger_superuser("w").await;
        let withdraw = r#"gateway.act('00000000-0000-7000-8000-000000000000', 'ben', '{"act": "withdraw"}')"#;
        for (call, initial, expected) in [
            (withdraw, "off", "on"),
            (withdraw, "remote_apply", "remote_apply"),
            ("worker.finish_steps('{}')", "local", "on"),
            ("worker.claim_steps('t', 'r', 'erase', 'w', 1, 1, NULL)", "on", "local"),
        ] {
            let transaction = superuser.client.transaction().await.unwrap();
            transaction
                .batch_execute(&format!("SET LOCAL synchronous_commit = {initial}; SELECT * FROM {call}"))
                .await
                .unwrap();
            let row = transaction
                .query_one(
                    "SELECT current_setting('synchronous_commit'), pg_current_xact_id_if_assigned()::text",
                    &[],
                )
                .await
                .unwrap();
            assert_eq!(row.get::<_, &str>(0), expected, "{call}");
            // A transaction without an XID commits without waiting for standbys.
            assert!(expected == "local" || row.get::<_, Option<&str>>(1).is_some(), "{call}");
        }
    })
    .await;
}
