//! Tests user actions on requests: each applies once, the first of two concurrent actions wins, and
//! each is written to the audit log.

use domicile::api::names::rights::Role;
use domicile::ledger::acts::{Acted, Refusal, RefusalReason, Seen};
use domicile::ledger::looks::Looked;
use domicile::ledger::model::{Filing, Kind, State};
use domicile::ledger::{Act, Changed, LedgerError};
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

fn unproven() -> Filing {
    Filing {
        needs_approval: true,
        ..filing("zanzibar.canary@mail.example")
    }
}

fn refused(reason: RefusalReason) -> Act {
    Act::Refuse(Refusal {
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
        let extend = |reason: &str| Act::Extend {
            to,
            reason: reason.to_owned(),
        };
        let act = async |act| desk.gateway.act(id, "user/ben", &act).await;
        assert_eq!(
            act(extend("Mrs. Miller asked")).await,
            Err(LedgerError::Refused("23514".to_owned()))
        );
        for changed in [Changed::Yes, Changed::Already] {
            assert_eq!(act(Act::Approve).await, Ok(changed));
            assert_eq!(act(extend("complexity")).await, Ok(changed));
        }
        // A gateway of an earlier release does not pass the user.
        let old = format!("SELECT gateway.withdraw('{id}')");
        desk.root.batch_execute(&old).await.unwrap();
        assert_eq!(act(Act::Retry).await, Ok(Changed::TooLate));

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
        let shown = Seen {
            state: State::AwaitingApproval,
            entry: 0,
        };
        for _ in 0..20 {
            let id = desk.file(&unproven(), &both()).await;
            let refuse = refused(RefusalReason::NotThePerson);
            let (ada, ben) = tokio::join!(
                console.act_on_seen(id, "ada", &Act::Approve, shown),
                console.act_on_seen(id, "ben", &refuse, shown),
            );
            let (first, second) = match (ada.unwrap(), ben.unwrap()) {
                (Acted::Changed(Changed::Yes), Acted::Moved(Some(by))) => ("ada", by),
                (Acted::Moved(Some(by)), Acted::Changed(Changed::Yes)) => ("ben", by),
                other => panic!("{other:?}"),
            };
            assert_eq!(second.by.as_deref(), Some(first));
            assert_eq!(record(&desk, id).await.len(), 1);
        }
        // A double click, or a retry after a lost response, is applied once.
        let id = desk.file(&unproven(), &both()).await;
        let press = || console.act_on_seen(id, "ada", &Act::Approve, shown);
        let pressed = tokio::join!(press(), press(), press());
        let yes = || Ok(Acted::Changed(Changed::Yes));
        assert_eq!(pressed, (yes(), yes(), yes()));
        assert_eq!(record(&desk, id).await.len(), 1);
        // If workers changed the state in the meantime, the conflict names no user.
        let shown = Seen {
            state: State::Open,
            entry: i64::MAX,
        };
        desk.finish("a", Some(false)).await;
        desk.finish("b", Some(false)).await;
        let late = console.act_on_seen(id, "ada", &Act::Withdraw, shown).await;
        assert_eq!(late, Ok(Acted::Moved(None)));
        let nobody = console
            .act_on_seen(Uuid::nil(), "ada", &Act::Retry, shown)
            .await;
        assert_eq!(nobody, Ok(Acted::Changed(Changed::Unknown)));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_request_ends_with_its_reason_unless_somebody_was_erased() {
    bounded(async {
        let desk = Desk::with(&both()).await;
        let refuse = async |id| {
            let act = Act::Refuse(Refusal {
                reason: RefusalReason::Exempt,
                section: Some("Art. 17(3)(b)".to_owned()),
            });
            desk.gateway.act(id, "ben", &act).await
        };
        for (kind, state) in [
            (Kind::Deletion, State::Withdrawn),
            (Kind::Correction, State::Closed),
        ] {
            let filing = Filing { kind, ..unproven() };
            let id = desk.file(&filing, &both()).await;
            assert_eq!(refuse(id).await, Ok(Changed::Yes));
            assert_eq!(refuse(id).await, Ok(Changed::Already));
            let view = desk.read(id).await;
            let decision = view.decision.unwrap();
            assert_eq!(view.state, state);
            assert_eq!(
                [decision.outcome, decision.reason, decision.section].map(Option::unwrap),
                ["refused", "exempt", "Art. 17(3)(b)"]
            );
            // A refusal is not a withdrawal by the data subject, even where both lead to the same
            // state.
            let withdrawn = desk.gateway.act(id, "ben", &Act::Withdraw).await;
            assert_eq!(withdrawn, Ok(Changed::TooLate));
        }
        let begun = desk.file(&filing("a@mail.example"), &both()).await;
        desk.finish("a", Some(true)).await;
        assert_eq!(refuse(begun).await, Ok(Changed::TooLate));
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
        desk.gateway.act(open, "ben", &Act::Approve).await.unwrap();
        desk.gateway
            .act(ended, "ben", &Act::Withdraw)
            .await
            .unwrap();
        assert_eq!(desk.worker.forget_old(1).await, Ok(0));
        assert_eq!(record(&desk, ended).await.len(), 1);
        desk.root
            .batch_execute(
                "UPDATE ledger.record SET at = at - interval '2 months'; \
                 UPDATE ledger.closed SET closed_at = closed_at - interval '2 months'",
            )
            .await
            .unwrap();
        assert_eq!(desk.worker.forget_old(1).await, Ok(1));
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
        let Looked::At(sealed) = console.look(id, "ada").await.unwrap() else {
            panic!("access was not granted");
        };
        let opened = desk.keyring.open(id, sealed.key_epoch, &sealed.wrapped_key, &sealed.sealed);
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
        assert_eq!(console.look(id, "ada").await, Ok(Looked::TooMany));
        assert!(matches!(console.look(id, "ben").await, Ok(Looked::At(_))));
        // A lead can reset another user's access limit, but not their own.
        assert_eq!(console.stopped().await, Ok(vec!["ada".to_owned()]));
        for (user, who, permitted) in [("ada", "ada", false), ("ben", "ada", false), ("ada", "ben", true), ("ada", "ben", false)] {
            assert_eq!(console.permit(user, who).await, Ok(permitted), "{who} resets the limit of {user}");
        }
        assert!(matches!(console.look(id, "ada").await, Ok(Looked::At(_))));
        assert_eq!(console.stopped().await, Ok(Vec::new()));
        desk.root.batch_execute(many).await.unwrap();
        assert_eq!(console.look(id, "ada").await, Ok(Looked::TooMany));
        desk.gateway.act(id, "ben", &Act::Withdraw).await.unwrap();
        assert_eq!(console.look(id, "ben").await, Ok(Looked::Gone));
    })
    .await;
}
