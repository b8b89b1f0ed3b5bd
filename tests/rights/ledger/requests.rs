//! Tests submitting, reading, changing and listing requests, and a request's full lifecycle.

use std::time::Duration;

use domicile::api::names::rights::Role;
use domicile::ledger::{
    ActionOutcome, AttemptResult, Cursor, LedgerError, ListFilter, SubmitResult,
};
use domicile::requests::actions::RequestAction;
use domicile::requests::evidence::Evidence;
use domicile::requests::model::{FinalOutcome, RequestState};
use domicile::requests::view::StepState;
use uuid::Uuid;

use super::fixture::*;
use super::{REGION, absent_result, claim_steps, sample_evidence, step_result};
use crate::claiming::Claiming as _;
use crate::servers::wait_until;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_request_leaves_only_keyed_hashes_of_the_subject() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let superuser = fixture.ledger_superuser("w").await;
        let (_dir, keyring) = test_keyring();
        let (gateway, worker) = (
            fixture.ledger("w", Role::Gateway),
            fixture.ledger("w", Role::Worker),
        );
        let observer = fixture.ledger("w", Role::Observer);
        let targets = [
            target("crm", &[REGION, "there"]),
            target("cache", &[REGION]),
        ];
        let submission = new_deletion("canary@example.org");
        let request = encrypt_submission(&keyring, &submission, 30);
        assert_eq!(
            gateway
                .submit(std::slice::from_ref(&request), &targets)
                .await,
            Ok(vec![SubmitResult::Created])
        );

        let view = gateway.get_request(request.id).await.unwrap().unwrap();
        assert_eq!((view.state, view.steps.len()), (RequestState::Open, 2));
        assert_eq!(view.deadline(), request.answer_by);
        assert!(view.steps.iter().all(|s| s.state == StepState::Ready));
        assert_eq!(gateway.get_request(Uuid::now_v7()).await, Ok(None));

        // A step cannot be claimed from another region or for another target.
        assert_eq!(
            worker
                .claim_erasures("cache", "there", "w", 9, super::LEASE_DURATION)
                .await,
            Ok(vec![])
        );
        assert_eq!(claim_steps(&worker, "nothing", 9).await, []);
        let crm = worker
            .claim_erasures("crm", "there", "w", 9, super::LEASE_DURATION)
            .await
            .unwrap();
        let cache = claim_steps(&worker, "cache", 9).await;
        let decrypted = keyring
            .decrypt_identifiers(
                crm[0].step.request,
                crm[0].key_epoch,
                &crm[0].wrapped_key,
                &crm[0].ciphertext,
            )
            .unwrap();
        assert_eq!(decrypted, submission.identifiers);
        assert_eq!(claim_steps(&worker, "crm", 9).await, []);
        assert_eq!(
            worker
                .renew_leases(&[(crm[0].step, crm[0].lease)], super::LEASE_DURATION)
                .await,
            Ok(vec![true])
        );

        // One step fails and is retried later. The other waits for its settle time.
        let delay = Duration::from_millis(50);
        let results = [
            step_result(
                &crm[0],
                AttemptResult::Retry {
                    after: delay,
                    reason: "unreachable",
                    detail: "nobody answers".to_owned(),
                },
            ),
            step_result(
                &cache[0],
                AttemptResult::Settle {
                    after: delay,
                    erasure: Evidence::default(),
                },
            ),
        ];
        assert_eq!(worker.finish_steps(&results).await, Ok(vec![true, true]));
        assert_eq!(
            worker.finish_steps(&results).await,
            Ok(vec![false, false]),
            "repeated results are ignored"
        );
        let view = gateway.get_request(request.id).await.unwrap().unwrap();
        let step = |target: &str| view.steps.iter().find(|s| s.target == target).unwrap();
        assert_eq!(step("crm").last_failure.as_deref(), Some("unreachable"));
        assert!(step("cache").settling);
        let counts = observer.counts().await.unwrap();
        assert_eq!((counts.open(), counts.epochs), (1, vec![request.key_epoch]));
        assert_eq!((counts.steps[0].settling, counts.steps[1].failing), (1, 1));
        assert_eq!(counts.steps[1].at_risk, 0);

        let mut reclaimed = Vec::new();
        wait_until("both steps are due again", async || {
            reclaimed.extend(claim_steps(&worker, "crm", 9).await);
            reclaimed.extend(claim_steps(&worker, "cache", 9).await);
            reclaimed.len() == 2
        })
        .await;
        assert_eq!(reclaimed.iter().filter(|c| c.settling).count(), 1);
        assert_eq!(reclaimed.iter().map(|c| c.failures).sum::<u32>(), 1);
        assert_ne!(reclaimed[0].lease, reclaimed[1].lease);
        let until = now() + Duration::from_secs(86_400);
        let bounded = step_result(
            &reclaimed[0],
            AttemptResult::Done(FinalOutcome::Bounded { until }, sample_evidence()),
        );
        assert_eq!(worker.finish_steps(&[bounded]).await, Ok(vec![true]));
        assert_eq!(
            gateway
                .get_request(request.id)
                .await
                .unwrap()
                .unwrap()
                .state,
            RequestState::Open
        );
        assert_eq!(
            worker.finish_steps(&[absent_result(&reclaimed[1])]).await,
            Ok(vec![true])
        );

        let view = gateway.get_request(request.id).await.unwrap().unwrap();
        assert_eq!(view.state, RequestState::Closed);
        assert!(view.closed_at.is_some());
        assert!(
            view.steps
                .iter()
                .all(|s| s.evidence == Some(sample_evidence()))
        );
        let outcomes = view.steps.iter().filter_map(|s| s.outcome.clone());
        assert_eq!(outcomes.filter(|o| *o == FinalOutcome::Absent).count(), 1);
        assert_eq!(observer.counts().await.unwrap().epochs, []);

        // Only the keyed hashes in `ledger.erased` remain of the data subject.
        let rows = superuser
            .query("SELECT name, hash FROM ledger.erased ORDER BY name", &[])
            .await
            .unwrap();
        let erased: Vec<(String, Vec<u8>)> = rows.iter().map(|r| (r.get(0), r.get(1))).collect();
        let expected: Vec<(String, Vec<u8>)> = submission
            .identifiers
            .iter()
            .map(|(n, v)| (n.to_owned(), keyring.hash(n, v).to_vec()))
            .collect();
        assert_eq!(erased, expected);
        for table in [
            "request",
            "step",
            "closed",
            "queue",
            "erased",
            "schema_version",
        ] {
            let rows = superuser
                .query(&format!("SELECT t::text FROM ledger.{table} t"), &[])
                .await
                .unwrap();
            for row in rows {
                let text: String = row.get(0);
                for secret in [&request.ciphertext, &request.wrapped_key] {
                    assert!(!text.contains(&hex::encode(secret)), "{table}");
                }
                assert!(!text.contains("canary"), "{table}");
            }
        }
        assert!(!fixture.log().contains("canary"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn submission_is_idempotent_before_and_after_closing() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let (_dir, keyring) = test_keyring();
        let (gateway, worker) = (
            fixture.ledger("w", Role::Gateway),
            fixture.ledger("w", Role::Worker),
        );
        let targets = [target("crm", &[REGION])];
        let keyed = |email: &str, key: &str| {
            let mut submission = new_deletion(email);
            submission.idempotency_key = Some(key.to_owned());
            encrypt_submission(&keyring, &submission, 30)
        };
        let first = keyed("a@example.org", "k1");
        // One call contains a new request, a duplicate, different content under the same key, and a
        // repeated ID.
        let (duplicate, conflicting) = (keyed("a@example.org", "k1"), keyed("b@example.org", "k1"));
        let second = keyed("c@example.org", "k2");
        let batch = [
            first.clone(),
            duplicate,
            conflicting.clone(),
            second.clone(),
            second.clone(),
        ];
        let expected = vec![
            SubmitResult::Created,
            SubmitResult::Duplicate(first.id),
            SubmitResult::Conflict(first.id),
            SubmitResult::Created,
            SubmitResult::Duplicate(second.id),
        ];
        assert_eq!(gateway.submit(&batch, &targets).await, Ok(expected));
        // Without an idempotency key, the ID identifies duplicates and conflicts.
        let keyless = encrypt_submission(&keyring, &new_deletion("d@example.org"), 30);
        assert_eq!(
            gateway
                .submit(std::slice::from_ref(&keyless), &targets)
                .await,
            Ok(vec![SubmitResult::Created])
        );
        let mut forged = encrypt_submission(&keyring, &new_deletion("e@example.org"), 30);
        forged.id = keyless.id;
        assert_eq!(
            gateway.submit(&[keyless.clone(), forged], &targets).await,
            Ok(vec![
                SubmitResult::Duplicate(keyless.id),
                SubmitResult::Conflict(keyless.id)
            ])
        );
        // Each request has one step, however often it was submitted.
        assert_eq!(claim_steps(&worker, "crm", 100).await.len(), 3);

        // Duplicates are still detected after a request is closed or withdrawn.
        let resubmitted = keyed("a@example.org", "k1");
        let third = keyed("f@example.org", "k3");
        gateway
            .submit(std::slice::from_ref(&third), &targets)
            .await
            .unwrap();
        assert_eq!(
            gateway
                .apply_action(third.id, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::Applied)
        );
        let view = gateway.get_request(first.id).await.unwrap().unwrap();
        assert_eq!(view.steps[0].state, StepState::Leased);
        let superuser = fixture
            .superuser(&domicile::api::names::rights::database("w"))
            .await;
        superuser
            .batch_execute(
                "UPDATE ledger.step SET due_at = now() - interval '1 hour' WHERE state = 'leased'",
            )
            .await
            .unwrap();
        let claimed = claim_steps(&worker, "crm", 100).await;
        let results: Vec<_> = claimed.iter().map(absent_result).collect();
        assert_eq!(worker.finish_steps(&results).await.unwrap(), [true; 3]);
        assert_eq!(
            gateway
                .submit(
                    &[
                        resubmitted,
                        conflicting,
                        keyed("f@example.org", "k3"),
                        keyless.clone(),
                        third.clone()
                    ],
                    &targets
                )
                .await,
            Ok(vec![
                SubmitResult::Duplicate(first.id),
                SubmitResult::Conflict(first.id),
                SubmitResult::Duplicate(third.id),
                SubmitResult::Duplicate(keyless.id),
                SubmitResult::Duplicate(third.id),
            ])
        );
        assert_eq!(claim_steps(&worker, "crm", 100).await, []);
        assert_eq!(
            gateway.submit(&[keyless], &[]).await,
            Err(LedgerError::Rejected("DR001".to_owned()))
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_duplicate_submissions_create_one_request() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let (_dir, keyring) = test_keyring();
        let gateway = fixture.ledger("w", Role::Gateway);
        let worker = fixture.ledger("w", Role::Worker);
        let targets = std::sync::Arc::new([target("crm", &[REGION])]);
        let mut tasks = Vec::new();
        for task in 0..8_u32 {
            // Each task submits the same ten idempotency keys in a different order.
            let submissions: Vec<_> = (0..10_u32)
                .map(|n| {
                    let n = (n * 7 + task * 3) % 10;
                    let mut submission = new_deletion(&format!("{n}@example.org"));
                    submission.idempotency_key = Some(format!("k{n}"));
                    encrypt_submission(&keyring, &submission, 30)
                })
                .collect();
            let (gateway, targets) = (gateway.clone(), targets.clone());
            tasks.push(tokio::spawn(async move {
                loop {
                    match gateway.submit(&submissions, &targets[..]).await {
                        Ok(submitted) => break (submissions, submitted),
                        Err(LedgerError::Unavailable(_)) => {}
                        Err(e) => panic!("{e}"),
                    }
                }
            }));
        }
        let (mut created, mut duplicates) = (Vec::new(), Vec::new());
        for task in tasks {
            let (submissions, submitted) = task.await.unwrap();
            for (submission, submitted) in submissions.iter().zip(submitted) {
                match submitted {
                    SubmitResult::Created => created.push(submission.id),
                    SubmitResult::Duplicate(id) => duplicates.push(id),
                    SubmitResult::Conflict(_) => panic!("a conflict"),
                }
            }
        }
        assert_eq!((created.len(), duplicates.len()), (10, 70));
        assert!(duplicates.iter().all(|id| created.contains(id)));
        assert_eq!(claim_steps(&worker, "crm", 100).await.len(), 10);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_of_1000_submissions_is_atomic() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let superuser = fixture.ledger_superuser("w").await;
        let (_dir, keyring) = test_keyring();
        let gateway = fixture.ledger("w", Role::Gateway);
        let targets = [target("crm", &[REGION]), target("cache", &[REGION])];
        let mut submissions: Vec<_> = (0..1_000)
            .map(|n| encrypt_submission(&keyring, &new_deletion(&format!("{n}@example.org")), 30))
            .collect();
        submissions[700].hashes.clear();
        let rejected = gateway.submit(&submissions, &targets).await;
        assert_eq!(rejected, Err(LedgerError::Rejected("23502".to_owned())));
        let count =
            async |sql: &str| -> i64 { superuser.query_one(sql, &[]).await.unwrap().get(0) };
        assert_eq!(count("SELECT count(*) FROM ledger.request").await, 0);
        submissions[700] = encrypt_submission(&keyring, &new_deletion("700@example.org"), 30);
        let submitted = gateway.submit(&submissions, &targets).await.unwrap();
        assert_eq!(submitted, vec![SubmitResult::Created; 1_000]);
        assert_eq!(
            count("SELECT count(DISTINCT xmin::text) FROM ledger.request").await,
            1
        );
        assert_eq!(count("SELECT count(*) FROM ledger.step").await, 2_000);
        submissions.push(encrypt_submission(
            &keyring,
            &new_deletion("1@example.org"),
            30,
        ));
        assert_eq!(
            gateway.submit(&submissions, &targets).await,
            Err(LedgerError::Rejected("DR004".to_owned()))
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn approves_extends_and_withdraws_requests() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let (_dir, keyring) = test_keyring();
        let (gateway, worker) = (
            fixture.ledger("w", Role::Gateway),
            fixture.ledger("w", Role::Worker),
        );
        let targets = [target("crm", &[REGION]), target("cache", &[REGION])];
        let submit = async |email: &str, days: i64, needs_approval: bool| {
            let mut submission = new_deletion(email);
            submission.needs_approval = needs_approval;
            let submission = encrypt_submission(&keyring, &submission, days);
            assert_eq!(
                gateway
                    .submit(std::slice::from_ref(&submission), &targets)
                    .await,
                Ok(vec![SubmitResult::Created])
            );
            submission
        };
        // Workers cannot claim a request before it is approved.
        let request = submit("a@example.org", 10, true).await;
        assert_eq!(claim_steps(&worker, "crm", 9).await, []);
        let view = gateway.get_request(request.id).await.unwrap().unwrap();
        assert_eq!(
            (view.state, view.steps[0].state),
            (RequestState::AwaitingApproval, StepState::Parked)
        );
        assert_eq!(
            gateway
                .apply_action(request.id, "ben", &RequestAction::Approve)
                .await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(
            gateway
                .apply_action(request.id, "ben", &RequestAction::Approve)
                .await,
            Ok(ActionOutcome::AlreadyApplied)
        );

        // An extended request is ordered by its new deadline.
        let sooner = submit("b@example.org", 20, false).await;
        let to = sooner.answer_by + Duration::from_secs(86_400);
        assert_eq!(
            gateway
                .apply_action(
                    request.id,
                    "ben",
                    &RequestAction::Extend {
                        to,
                        reason: "complexity".to_owned()
                    }
                )
                .await,
            Ok(ActionOutcome::Applied)
        );
        let same_deadline = to;
        assert_eq!(
            gateway
                .apply_action(
                    request.id,
                    "ben",
                    &RequestAction::Extend {
                        to: same_deadline,
                        reason: "complexity".to_owned()
                    }
                )
                .await,
            Ok(ActionOutcome::AlreadyApplied)
        );
        assert_eq!(
            gateway
                .apply_action(
                    request.id,
                    "ben",
                    &RequestAction::Extend {
                        to: to + Duration::from_secs(1),
                        reason: "complexity".to_owned()
                    }
                )
                .await,
            Ok(ActionOutcome::TooLate)
        );
        assert_eq!(
            gateway
                .apply_action(
                    sooner.id,
                    "ben",
                    &RequestAction::Extend {
                        to: sooner.received_at,
                        reason: "complexity".to_owned()
                    }
                )
                .await,
            Err(LedgerError::Rejected("DR002".to_owned()))
        );
        assert_eq!(
            gateway
                .apply_action(
                    sooner.id,
                    "ben",
                    &RequestAction::Extend {
                        to,
                        reason: "Mrs. Miller asked".to_owned()
                    }
                )
                .await,
            Err(LedgerError::Rejected("23514".to_owned()))
        );
        let listed = gateway
            .list_requests(&ListFilter::default(), None, 10)
            .await
            .unwrap();
        let ids: Vec<Uuid> = listed.iter().map(|l| l.id).collect();
        assert_eq!(ids, [sooner.id, request.id]);
        assert!(listed[1].extended);
        assert_eq!(
            claim_steps(&worker, "crm", 1).await[0].step.request,
            sooner.id
        );

        // A request cannot be withdrawn while a step is leased, or after a step has erased data.
        assert_eq!(
            gateway
                .apply_action(sooner.id, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::TooLate)
        );
        let cache = claim_steps(&worker, "cache", 1).await;
        let settle = AttemptResult::Settle {
            after: Duration::from_secs(60),
            erasure: Evidence::default(),
        };
        worker
            .finish_steps(&[step_result(&cache[0], settle)])
            .await
            .unwrap();
        assert_eq!(
            gateway
                .apply_action(sooner.id, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::TooLate)
        );
        // A request whose steps have only failed can be withdrawn.
        let crm = claim_steps(&worker, "crm", 1).await;
        assert_eq!(crm[0].step.request, request.id);
        assert_eq!(
            gateway
                .apply_action(request.id, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::TooLate)
        );
        let retry = AttemptResult::Retry {
            after: Duration::ZERO,
            reason: "unreachable",
            detail: String::new(),
        };
        worker
            .finish_steps(&[step_result(&crm[0], retry)])
            .await
            .unwrap();
        assert_eq!(
            gateway
                .apply_action(request.id, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(
            gateway
                .apply_action(request.id, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::AlreadyApplied)
        );
        assert_eq!(
            gateway
                .apply_action(request.id, "ben", &RequestAction::Approve)
                .await,
            Ok(ActionOutcome::TooLate)
        );
        assert_eq!(
            gateway
                .apply_action(
                    request.id,
                    "ben",
                    &RequestAction::Extend {
                        to,
                        reason: "x".to_owned()
                    }
                )
                .await,
            Ok(ActionOutcome::TooLate)
        );
        let unknown = Uuid::now_v7();
        assert_eq!(
            gateway
                .apply_action(unknown, "ben", &RequestAction::Withdraw)
                .await,
            Ok(ActionOutcome::NotFound)
        );
        assert_eq!(
            gateway
                .apply_action(unknown, "ben", &RequestAction::Approve)
                .await,
            Ok(ActionOutcome::NotFound)
        );
        assert_eq!(
            gateway
                .apply_action(
                    unknown,
                    "ben",
                    &RequestAction::Extend {
                        to,
                        reason: "x".to_owned()
                    }
                )
                .await,
            Ok(ActionOutcome::NotFound)
        );
        assert_eq!(claim_steps(&worker, "crm", 9).await, []);
        let view = gateway.get_request(request.id).await.unwrap().unwrap();
        assert_eq!(view.state, RequestState::Withdrawn);
        assert!(view.steps.iter().any(|s| s.failures == 1));
        let superuser = fixture
            .superuser(&domicile::api::names::rights::database("w"))
            .await;
        let erased: i64 = superuser
            .query_one("SELECT count(*) FROM ledger.erased", &[])
            .await
            .unwrap()
            .get(0);
        assert_eq!(erased, 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paginates_lists_without_gaps() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let (_dir, keyring) = test_keyring();
        let (gateway, worker) = (
            fixture.ledger("w", Role::Gateway),
            fixture.ledger("w", Role::Worker),
        );
        let targets = [target("crm", &[REGION])];
        // Many requests share a deadline, and half of them need approval.
        let received = now();
        let submissions: Vec<_> = (0..50_u32)
            .map(|n| {
                let mut submission = new_deletion(&format!("{n}@example.org"));
                submission.received_at = received;
                submission.needs_approval = n % 2 == 0;
                encrypt_submission(&keyring, &submission, 10 + i64::from(n % 3))
            })
            .collect();
        gateway.submit(&submissions, &targets).await.unwrap();
        let list_all = async |filter: ListFilter, page_size: u32| {
            let (mut requests, mut after): (Vec<_>, Option<Cursor>) = (Vec::new(), None);
            loop {
                let rows = gateway
                    .list_requests(&filter, after, page_size)
                    .await
                    .unwrap();
                assert!(rows.len() <= page_size as usize);
                let Some(last) = rows.last() else { break };
                after = Some(last.cursor());
                requests.extend(rows);
            }
            requests
        };
        let requests = list_all(ListFilter::default(), 7).await;
        let mut expected: Vec<_> = submissions.iter().map(|f| (f.answer_by, f.id)).collect();
        expected.sort();
        let listed: Vec<_> = requests.iter().map(|l| (l.deadline, l.id)).collect();
        assert_eq!(listed, expected);
        let filter_by = |state, due_before| ListFilter { state, due_before };
        assert_eq!(
            list_all(filter_by(Some(RequestState::Open), None), 4)
                .await
                .len(),
            25
        );
        let before = received + Duration::from_secs(86_400 * 11 - 60);
        assert_eq!(list_all(filter_by(None, Some(before)), 4).await.len(), 17);

        for claimed in claim_steps(&worker, "crm", 100).await {
            worker
                .finish_steps(&[absent_result(&claimed)])
                .await
                .unwrap();
        }
        let closed = list_all(filter_by(Some(RequestState::Closed), None), 4).await;
        assert_eq!(closed.len(), 25);
        assert!(closed.windows(2).all(|w| w[0].closed_at <= w[1].closed_at));
        assert!(closed.iter().all(|l| l.steps_done == 1));
        assert_eq!(
            list_all(filter_by(Some(RequestState::Withdrawn), None), 4)
                .await
                .len(),
            0
        );
    })
    .await;
}
