//! Tests user actions on requests: each applies once, the first of two concurrent actions wins, and
//! each is written to the audit log.

use domicile::api::names::rights::Role;
use domicile::ledger::actions::{ConditionalOutcome, RequestVersion};
use domicile::ledger::data_access::SubjectAccess;
use domicile::ledger::{ActionOutcome, LedgerError};
use domicile::requests::actions::{Refusal, RefusalReason, RequestAction};
use domicile::requests::model::{PrivacyRequestKind, RequestState, Submission};
use serde_json::{Value, json};
use uuid::Uuid;

use super::fixture::*;
use super::ledger_fixture::{LedgerFixture, two_targets};
use crate::with_timeout;

/// Returns a request's audit entries in the order in which they were written.
async fn audit_entries(fixture: &LedgerFixture, request_id: Uuid) -> Vec<Value> {
    let sql = "SELECT entry FROM ledger.audit_entry WHERE request = $1 ORDER BY id";
    let rows = fixture.superuser.query(sql, &[&request_id]).await.unwrap();
    rows.iter()
        .map(|row| serde_json::from_str(row.get(0)).unwrap())
        .collect()
}

fn unverified_deletion() -> Submission {
    Submission {
        needs_approval: true,
        ..new_deletion("zanzibar.canary@mail.example")
    }
}

fn refuse_action(reason: RefusalReason) -> RequestAction {
    RequestAction::Refuse(Refusal {
        reason,
        section: None,
        explanation: None,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audits_each_applied_action_once_and_no_failed_action() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let id = fixture.submit(&unverified_deletion(), &two_targets()).await;
        let to = now() + std::time::Duration::from_secs(90 * 86_400);
        let extend = |reason: &str| RequestAction::Extend {
            to,
            reason: reason.to_owned(),
        };
        let action = async |action| fixture.gateway.apply_action(id, "user/ben", &action).await;
        assert_eq!(
            action(extend("Mrs. Miller asked")).await,
            Err(LedgerError::Rejected("23514".to_owned()))
        );
        for outcome in [ActionOutcome::Applied, ActionOutcome::AlreadyApplied] {
            assert_eq!(action(RequestAction::Approve).await, Ok(outcome));
            assert_eq!(action(extend("complexity")).await, Ok(outcome));
        }
        assert_eq!(
            action(RequestAction::Withdraw).await,
            Ok(ActionOutcome::Applied)
        );
        assert_eq!(
            action(RequestAction::Retry).await,
            Ok(ActionOutcome::TooLate)
        );

        let entries = audit_entries(&fixture, id).await;
        let actions: Vec<_> = entries.iter().map(|e| (&e["act"], &e["by"])).collect();
        let expected = [
            (json!("approve"), json!("user/ben")),
            (json!("extend"), json!("user/ben")),
            (json!("withdraw"), json!("user/ben")),
        ];
        assert_eq!(
            actions,
            expected.each_ref().map(|(action, by)| (action, by))
        );
        assert_eq!(entries[1]["details"]["reason"], "complexity");
        assert_eq!(entries[0]["request"], id.to_string());
        assert!(!format!("{entries:?}").contains("canary"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_action_conflicts_and_names_the_other_user() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let console = fixture.postgres.ledger("w", Role::Desk);
        let version = RequestVersion {
            state: RequestState::AwaitingApproval,
            last_entry_id: 0,
        };
        for _ in 0..20 {
            let id = fixture.submit(&unverified_deletion(), &two_targets()).await;
            let refuse = refuse_action(RefusalReason::NotThePerson);
            let (ada, ben) = tokio::join!(
                console.apply_action_if_unchanged(
                    id,
                    "ada",
                    &RequestAction::Approve,
                    version,
                    None
                ),
                console.apply_action_if_unchanged(id, "ben", &refuse, version, None),
            );
            let (winner, conflict) = match (ada.unwrap(), ben.unwrap()) {
                (
                    ConditionalOutcome::Attempted(ActionOutcome::Applied),
                    ConditionalOutcome::Conflict(Some(by)),
                ) => ("ada", by),
                (
                    ConditionalOutcome::Conflict(Some(by)),
                    ConditionalOutcome::Attempted(ActionOutcome::Applied),
                ) => ("ben", by),
                other => panic!("{other:?}"),
            };
            assert_eq!(conflict.by.as_deref(), Some(winner));
            assert_eq!(audit_entries(&fixture, id).await.len(), 1);
        }
        // A double click, or a retry after a lost response, is applied once.
        let id = fixture.submit(&unverified_deletion(), &two_targets()).await;
        let approve =
            || console.apply_action_if_unchanged(id, "ada", &RequestAction::Approve, version, None);
        let outcomes = tokio::join!(approve(), approve(), approve());
        let applied = || Ok(ConditionalOutcome::Attempted(ActionOutcome::Applied));
        assert_eq!(outcomes, (applied(), applied(), applied()));
        assert_eq!(audit_entries(&fixture, id).await.len(), 1);
        // If workers changed the state in the meantime, the conflict names no user.
        let version = RequestVersion {
            state: RequestState::Open,
            last_entry_id: i64::MAX,
        };
        fixture.finish_steps("a", Some(false)).await;
        fixture.finish_steps("b", Some(false)).await;
        let late = console
            .apply_action_if_unchanged(id, "ada", &RequestAction::Withdraw, version, None)
            .await;
        assert_eq!(late, Ok(ConditionalOutcome::Conflict(None)));
        let unknown = console
            .apply_action_if_unchanged(Uuid::nil(), "ada", &RequestAction::Retry, version, None)
            .await;
        assert_eq!(
            unknown,
            Ok(ConditionalOutcome::Attempted(ActionOutcome::NotFound))
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusal_closes_request_with_reason_unless_data_was_erased() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let refuse = async |id| {
            let action = RequestAction::Refuse(Refusal {
                reason: RefusalReason::Exempt,
                section: Some("Art. 17(3)(b)".to_owned()),
                explanation: None,
            });
            fixture.gateway.apply_action(id, "ben", &action).await
        };
        for (kind, state) in [
            (PrivacyRequestKind::Deletion, RequestState::Withdrawn),
            (PrivacyRequestKind::Correction, RequestState::Closed),
        ] {
            let submission = Submission {
                kind,
                ..unverified_deletion()
            };
            let id = fixture.submit(&submission, &two_targets()).await;
            assert_eq!(refuse(id).await, Ok(ActionOutcome::Applied));
            assert_eq!(refuse(id).await, Ok(ActionOutcome::AlreadyApplied));
            let view = fixture.get_request(id).await;
            let decision = view.decision.unwrap();
            assert_eq!(view.state, state);
            assert_eq!(
                [decision.outcome, decision.reason, decision.section].map(Option::unwrap),
                ["refused", "exempt", "Art. 17(3)(b)"]
            );
            // A refusal is not a withdrawal by the data subject, even where both lead to the same
            // state.
            let withdrawn = fixture
                .gateway
                .apply_action(id, "ben", &RequestAction::Withdraw)
                .await;
            assert_eq!(withdrawn, Ok(ActionOutcome::TooLate));
        }
        let partly_erased = fixture
            .submit(&new_deletion("a@mail.example"), &two_targets())
            .await;
        fixture.finish_steps("a", Some(true)).await;
        assert_eq!(refuse(partly_erased).await, Ok(ActionOutcome::TooLate));
        assert_eq!(
            audit_entries(&fixture, partly_erased).await,
            Vec::<Value>::new()
        );
        let row = fixture
            .superuser
            .query_one("SELECT count(*) FROM ledger.erased", &[]);
        assert_eq!(row.await.unwrap().get::<_, i64>(0), 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_entries_are_retained_as_long_as_their_request() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let (open, closed) = (unverified_deletion(), unverified_deletion());
        let open = fixture.submit(&open, &two_targets()).await;
        let closed = fixture.submit(&closed, &two_targets()).await;
        fixture
            .gateway
            .apply_action(open, "ben", &RequestAction::Approve)
            .await
            .unwrap();
        fixture
            .gateway
            .apply_action(closed, "ben", &RequestAction::Withdraw)
            .await
            .unwrap();
        assert_eq!(fixture.worker.purge_closed_requests(1).await, Ok(0));
        assert_eq!(audit_entries(&fixture, closed).await.len(), 1);
        fixture
            .superuser
            .batch_execute(
                "UPDATE ledger.audit_entry SET at = at - interval '2 months'; \
                 UPDATE ledger.closed SET closed_at = closed_at - interval '2 months'",
            )
            .await
            .unwrap();
        assert_eq!(fixture.worker.purge_closed_requests(1).await, Ok(1));
        assert_eq!(audit_entries(&fixture, closed).await.len(), 0);
        let search_hashes_sql = "SELECT DISTINCT request FROM ledger.subject_index";
        let remaining = fixture
            .superuser
            .query_one(search_hashes_sql, &[])
            .await
            .unwrap();
        assert_eq!(remaining.get::<_, Uuid>(0), open);
        assert_eq!(
            audit_entries(&fixture, open).await.len(),
            1,
            "the entries of an open request are retained"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subject_access_requires_committed_audit_entry_and_is_limited() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let console = fixture.postgres.ledger("w", Role::Desk);
        let id = fixture.submit(&unverified_deletion(), &two_targets()).await;
        let SubjectAccess::Granted(encrypted) = console.access_subject(id, "ada").await.unwrap() else {
            panic!("access was not granted");
        };
        let decrypted = fixture.keyring.decrypt_identifiers(id, encrypted.key_epoch, &encrypted.wrapped_key, &encrypted.ciphertext);
        assert_eq!(decrypted.unwrap().values("email"), ["zanzibar.canary@mail.example"]);
        assert_eq!(audit_entries(&fixture, id).await.len(), 1);

        // A transaction that could still roll back its audit entry cannot read the identifiers.
        let read_subject_sql = "SELECT count(*) FROM desk.read_identifiers((SELECT max(id) FROM ledger.audit_entry))";
        let readable_rows = async || -> i64 { fixture.superuser.query_one(read_subject_sql, &[]).await.unwrap().get(0) };
        assert_eq!(readable_rows().await, 1);
        let log_access_sql = format!("BEGIN; SELECT desk.log_identifier_access('{id}', 'ben')");
        fixture.superuser.batch_execute(&log_access_sql).await.unwrap();
        assert_eq!(readable_rows().await, 0);
        fixture.superuser.batch_execute("SAVEPOINT s").await.unwrap();
        assert_eq!(readable_rows().await, 0);
        fixture.superuser.batch_execute("ROLLBACK").await.unwrap();
        // A ticket expires after one minute.
        let backdate = "UPDATE ledger.audit_entry SET at = at - interval '2 minutes'";
        fixture.superuser.batch_execute(backdate).await.unwrap();
        assert_eq!(readable_rows().await, 0);

        let exhaust_limit = "INSERT INTO ledger.audit_entry (request, entry) \
             SELECT gen_random_uuid(), '{\"act\": \"look\", \"by\": \"ada\"}' FROM generate_series(1, 500)";
        fixture.superuser.batch_execute(exhaust_limit).await.unwrap();
        assert_eq!(console.access_subject(id, "ada").await, Ok(SubjectAccess::RateLimited));
        assert!(matches!(console.access_subject(id, "ben").await, Ok(SubjectAccess::Granted(_))));
        // A lead can reset another user's access limit, but not their own.
        assert_eq!(console.rate_limited_users().await, Ok(vec!["ada".to_owned()]));
        for (user, actor, permitted) in [("ada", "ada", false), ("ben", "ada", false), ("ada", "ben", true), ("ada", "ben", false)] {
            assert_eq!(console.reset_access_limit(user, actor).await, Ok(permitted), "{actor} resets the limit of {user}");
        }
        assert!(matches!(console.access_subject(id, "ada").await, Ok(SubjectAccess::Granted(_))));
        assert_eq!(console.rate_limited_users().await, Ok(Vec::new()));
        fixture.superuser.batch_execute(exhaust_limit).await.unwrap();
        assert_eq!(console.access_subject(id, "ada").await, Ok(SubjectAccess::RateLimited));
        fixture.gateway.apply_action(id, "ben", &RequestAction::Withdraw).await.unwrap();
        assert_eq!(console.access_subject(id, "ben").await, Ok(SubjectAccess::NotFound));
    })
    .await;
}
