//! Tests user actions on requests: each applies once, the first of two concurrent actions wins, and
//! each is written to the audit log.

use domicile::api::names::rights::Role;
use domicile::ledger::acts::{ConditionalOutcome, Refusal, RefusalReason, RequestVersion};
use domicile::ledger::looks::SubjectAccess;
use domicile::ledger::model::{Submission, PrivacyRequestKind, RequestState};
use domicile::ledger::{RequestAction, ActionOutcome, LedgerError};
use serde_json::{Value, json};
use uuid::Uuid;

use super::bed::*;
use super::desk::{Desk, both};
use crate::bounded;

/// Returns a request's audit entries in the order in which they were written.
async fn record(desk: &Desk, about: Uuid) -> Vec<Value> {
    let sql = "SELECT entry FROM ledger.record WHERE request = $1 ORDER BY id";
    let rows = desk.root.query(sql, &[&about]).await.unwrap();
    rows.iter()
        .map(|row| serde_json::from_str(row.get(0)).unwrap())
        .collect()
}

fn unproven() -> Submission {
    Submission {
        needs_approval: true,
        ..filing("zanzibar.canary@mail.example")
    }
}

fn refused(reason: RefusalReason) -> RequestAction {
    RequestAction::Refuse(Refusal {
        reason,
        section: None,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_done_is_in_the_record_once_and_what_failed_is_not() {
    bounded(async {
        let desk = Desk::with(&both()).await;
        let id = desk.file(&unproven(), &both()).await;
        let to = now() + std::time::Duration::from_secs(90 * 86_400);
        let extend = |reason: &str| RequestAction::Extend {
            to,
            reason: reason.to_owned(),
        };
        let act = async |act| desk.gateway.apply_action(id, "user/ben", &act).await;
        assert_eq!(
            act(extend("Mrs. Miller asked")).await,
            Err(LedgerError::Rejected("23514".to_owned()))
        );
        for changed in [ActionOutcome::Applied, ActionOutcome::AlreadyApplied] {
            assert_eq!(act(RequestAction::Approve).await, Ok(changed));
            assert_eq!(act(extend("complexity")).await, Ok(changed));
        }
        // A gateway of an earlier release does not pass the user.
        let old = format!("SELECT gateway.withdraw('{id}')");
        desk.root.batch_execute(&old).await.unwrap();
        assert_eq!(act(RequestAction::Retry).await, Ok(ActionOutcome::TooLate));

        let entries = record(&desk, id).await;
        let acts: Vec<_> = entries.iter().map(|e| (&e["act"], &e["by"])).collect();
        let expected = [
            (json!("approve"), json!("user/ben")),
            (json!("extend"), json!("user/ben")),
            (json!("withdraw"), Value::Null),
        ];
        assert_eq!(acts, expected.each_ref().map(|(act, by)| (act, by)));
        assert_eq!(entries[1]["details"]["reason"], "complexity");
        assert_eq!(entries[0]["request"], id.to_string());
        assert!(!format!("{entries:?}").contains("canary"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_who_act_at_once_one_is_told_of_the_other() {
    bounded(async {
        let desk = Desk::with(&both()).await;
        let console = desk.bed.ledger("w", Role::Desk);
        let shown = RequestVersion {
            state: RequestState::AwaitingApproval,
            last_entry_id: 0,
        };
        for _ in 0..20 {
            let id = desk.file(&unproven(), &both()).await;
            let refuse = refused(RefusalReason::NotThePerson);
            let (ada, ben) = tokio::join!(
                console.apply_action_if_unchanged(id, "ada", &RequestAction::Approve, shown),
                console.apply_action_if_unchanged(id, "ben", &refuse, shown),
            );
            let (first, second) = match (ada.unwrap(), ben.unwrap()) {
                (ConditionalOutcome::Attempted(ActionOutcome::Applied), ConditionalOutcome::Conflict(Some(by))) => ("ada", by),
                (ConditionalOutcome::Conflict(Some(by)), ConditionalOutcome::Attempted(ActionOutcome::Applied)) => ("ben", by),
                other => panic!("{other:?}"),
            };
            assert_eq!(second.by.as_deref(), Some(first));
            assert_eq!(record(&desk, id).await.len(), 1);
        }
        // A double click, or a retry after a lost response, is applied once.
        let id = desk.file(&unproven(), &both()).await;
        let press = || console.apply_action_if_unchanged(id, "ada", &RequestAction::Approve, shown);
        let pressed = tokio::join!(press(), press(), press());
        let yes = || Ok(ConditionalOutcome::Attempted(ActionOutcome::Applied));
        assert_eq!(pressed, (yes(), yes(), yes()));
        assert_eq!(record(&desk, id).await.len(), 1);
        // If workers changed the state in the meantime, the conflict names no user.
        let shown = RequestVersion {
            state: RequestState::Open,
            last_entry_id: i64::MAX,
        };
        desk.finish("a", Some(false)).await;
        desk.finish("b", Some(false)).await;
        let late = console.apply_action_if_unchanged(id, "ada", &RequestAction::Withdraw, shown).await;
        assert_eq!(late, Ok(ConditionalOutcome::Conflict(None)));
        let nobody = console
            .apply_action_if_unchanged(Uuid::nil(), "ada", &RequestAction::Retry, shown)
            .await;
        assert_eq!(nobody, Ok(ConditionalOutcome::Attempted(ActionOutcome::NotFound)));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_request_ends_with_its_reason_unless_somebody_was_erased() {
    bounded(async {
        let desk = Desk::with(&both()).await;
        let refuse = async |id| {
            let act = RequestAction::Refuse(Refusal {
                reason: RefusalReason::Exempt,
                section: Some("Art. 17(3)(b)".to_owned()),
            });
            desk.gateway.apply_action(id, "ben", &act).await
        };
        for (kind, state) in [
            (PrivacyRequestKind::Deletion, RequestState::Withdrawn),
            (PrivacyRequestKind::Correction, RequestState::Closed),
        ] {
            let filing = Submission { kind, ..unproven() };
            let id = desk.file(&filing, &both()).await;
            assert_eq!(refuse(id).await, Ok(ActionOutcome::Applied));
            assert_eq!(refuse(id).await, Ok(ActionOutcome::AlreadyApplied));
            let view = desk.read(id).await;
            let decision = view.decision.unwrap();
            assert_eq!(view.state, state);
            assert_eq!(
                [decision.outcome, decision.reason, decision.section].map(Option::unwrap),
                ["refused", "exempt", "Art. 17(3)(b)"]
            );
            // A refusal is not a withdrawal by the data subject, even where both lead to the same
            // state.
            let withdrawn = desk.gateway.apply_action(id, "ben", &RequestAction::Withdraw).await;
            assert_eq!(withdrawn, Ok(ActionOutcome::TooLate));
        }
        let begun = desk.file(&filing("a@mail.example"), &both()).await;
        desk.finish("a", Some(true)).await;
        assert_eq!(refuse(begun).await, Ok(ActionOutcome::TooLate));
        assert_eq!(record(&desk, begun).await, Vec::<Value>::new());
        let row = desk
            .root
            .query_one("SELECT count(*) FROM ledger.erased", &[]);
        assert_eq!(row.await.unwrap().get::<_, i64>(0), 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_record_is_kept_as_long_as_requests_are() {
    bounded(async {
        let desk = Desk::with(&both()).await;
        let (open, ended) = (unproven(), unproven());
        let open = desk.file(&open, &both()).await;
        let ended = desk.file(&ended, &both()).await;
        desk.gateway.apply_action(open, "ben", &RequestAction::Approve).await.unwrap();
        desk.gateway
            .apply_action(ended, "ben", &RequestAction::Withdraw)
            .await
            .unwrap();
        assert_eq!(desk.worker.purge_closed_requests(1).await, Ok(0));
        assert_eq!(record(&desk, ended).await.len(), 1);
        desk.root
            .batch_execute(
                "UPDATE ledger.record SET at = at - interval '2 months'; \
                 UPDATE ledger.closed SET closed_at = closed_at - interval '2 months'",
            )
            .await
            .unwrap();
        assert_eq!(desk.worker.purge_closed_requests(1).await, Ok(1));
        assert_eq!(record(&desk, ended).await.len(), 0);
        let mentions = "SELECT DISTINCT request FROM ledger.mention";
        let left = desk.root.query_one(mentions, &[]).await.unwrap();
        assert_eq!(left.get::<_, Uuid>(0), open);
        assert_eq!(
            record(&desk, open).await.len(),
            1,
            "the entries of an open request are retained"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_sees_who_asked_before_the_look_is_certain() {
    bounded(async {
        let desk = Desk::with(&both()).await;
        let console = desk.bed.ledger("w", Role::Desk);
        let id = desk.file(&unproven(), &both()).await;
        let SubjectAccess::Granted(sealed) = console.access_subject(id, "ada").await.unwrap() else {
            panic!("access was not granted");
        };
        let opened = desk.keyring.decrypt_identifiers(id, sealed.key_epoch, &sealed.wrapped_key, &sealed.ciphertext);
        assert_eq!(opened.unwrap().values("email"), ["zanzibar.canary@mail.example"]);
        assert_eq!(record(&desk, id).await.len(), 1);

        // A transaction that could still roll back its audit entry cannot read the identifiers.
        let person = "SELECT count(*) FROM desk.person((SELECT max(id) FROM ledger.record))";
        let seen = async || -> i64 { desk.root.query_one(person, &[]).await.unwrap().get(0) };
        assert_eq!(seen().await, 1);
        let look = format!("BEGIN; SELECT desk.look('{id}', 'ben')");
        desk.root.batch_execute(&look).await.unwrap();
        assert_eq!(seen().await, 0);
        desk.root.batch_execute("SAVEPOINT s").await.unwrap();
        assert_eq!(seen().await, 0);
        desk.root.batch_execute("ROLLBACK").await.unwrap();
        // A ticket expires after one minute.
        let age = "UPDATE ledger.record SET at = at - interval '2 minutes'";
        desk.root.batch_execute(age).await.unwrap();
        assert_eq!(seen().await, 0);

        let many = "INSERT INTO ledger.record (request, entry) \
             SELECT gen_random_uuid(), '{\"act\": \"look\", \"by\": \"ada\"}' FROM generate_series(1, 500)";
        desk.root.batch_execute(many).await.unwrap();
        assert_eq!(console.access_subject(id, "ada").await, Ok(SubjectAccess::RateLimited));
        assert!(matches!(console.access_subject(id, "ben").await, Ok(SubjectAccess::Granted(_))));
        // A lead can reset another user's access limit, but not their own.
        assert_eq!(console.rate_limited_users().await, Ok(vec!["ada".to_owned()]));
        for (user, who, permitted) in [("ada", "ada", false), ("ben", "ada", false), ("ada", "ben", true), ("ada", "ben", false)] {
            assert_eq!(console.reset_access_limit(user, who).await, Ok(permitted), "{who} resets the limit of {user}");
        }
        assert!(matches!(console.access_subject(id, "ada").await, Ok(SubjectAccess::Granted(_))));
        assert_eq!(console.rate_limited_users().await, Ok(Vec::new()));
        desk.root.batch_execute(many).await.unwrap();
        assert_eq!(console.access_subject(id, "ada").await, Ok(SubjectAccess::RateLimited));
        desk.gateway.apply_action(id, "ben", &RequestAction::Withdraw).await.unwrap();
        assert_eq!(console.access_subject(id, "ben").await, Ok(SubjectAccess::NotFound));
    })
    .await;
}
