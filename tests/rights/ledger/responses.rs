//! Tests the contact addresses of closed requests: which are kept, under which key, and for how
//! long.

use domicile::api::names::rights::Role;
use domicile::api::rights_workflow::Regime;
use domicile::ledger::acts::{Letter, Refusal, RefusalReason};
use domicile::ledger::desk::TaskKind;
use domicile::ledger::figures::{Disposition, ReportingYear, current_year};
use domicile::ledger::looks::{SubjectAccess, EncryptedSubject};
use domicile::ledger::model::{Channel, Submission, Identifiers, PrivacyRequestKind, RequestState};
use domicile::ledger::sealing::Keyring;
use domicile::ledger::workflow_file::LostKeys;
use domicile::ledger::{RequestAction, ActionOutcome, AttemptResult};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use serde_json::Value;
use uuid::Uuid;

use super::HERE;
use super::bed::{filing, sealed};
use super::desk::{Desk, both, reviewed};
use crate::bounded;
use crate::servers::folder;

const ADDRESS: &str = "ada@mail.example";
const REFUSE: RequestAction = RequestAction::Refuse(Refusal {
    reason: RefusalReason::Other,
    section: None,
});

fn today() -> Date {
    Timestamp::now().to_zoned(TimeZone::UTC).date()
}

impl Desk {
    async fn tracking_responses() -> Self {
        let desk = Self::with(&both()).await;
        desk.worker.track_responses(1, true).await.unwrap();
        desk
    }

    async fn apply(&self, id: Uuid, act: &RequestAction) {
        assert_eq!(self.gateway.apply_action(id, "ben", act).await, Ok(ActionOutcome::Applied));
    }

    async fn submit_and_apply(&self, filing: &Submission, act: &RequestAction) -> Uuid {
        let id = self.file(filing, &both()).await;
        self.apply(id, act).await;
        id
    }

    async fn submit_and_erase(&self, filing: &Submission, found: bool) -> Uuid {
        let id = self.file(filing, &both()).await;
        for target in ["a", "b"] {
            self.finish(target, Some(found)).await;
        }
        id
    }

    /// Returns the requests that have a pending task of this kind, in the order of submission.
    async fn pending(&self, work: TaskKind) -> Vec<Uuid> {
        let instances = self.bed.instances("w", &[&self.bed.address]);
        let list = instances.list_tasks(&[work], None, 100).await.unwrap().value;
        let mut ids: Vec<Uuid> = list.entries.iter().map(|entry| entry.id).collect();
        assert_eq!(list.counts[&work], u32::try_from(ids.len()).unwrap());
        ids.sort();
        ids
    }

    async fn stored_contact(&self, id: Uuid) -> Option<EncryptedSubject> {
        let console = self.bed.ledger("w", Role::Desk);
        match console.access_subject(id, "ada").await.unwrap() {
            SubjectAccess::Granted(stored) => Some(stored),
            _ => None,
        }
    }

    async fn contact_rows(&self) -> i64 {
        let row = self
            .root
            .query_one("SELECT count(*) FROM ledger.contact", &[]);
        row.await.unwrap().get(0)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_contact_is_kept_only_while_a_response_is_owed() {
    bounded(async {
        let desk = Desk::with(&both()).await;
        desk.submit_and_erase(&filing(ADDRESS), true).await;
        assert_eq!(desk.contact_rows().await, 0, "the workflow has no desk yet");
        desk.worker.track_responses(1, true).await.unwrap();
        // A worker with an outdated configuration has no effect.
        desk.worker.track_responses(0, false).await.unwrap();

        let done = RequestAction::Close {
            outcome: Some("done".to_owned()),
        };
        let owed = [
            desk.submit_and_erase(&filing(ADDRESS), true).await,
            desk.submit_and_erase(&reviewed(false), false).await,
            desk.submit_and_apply(&filing(ADDRESS), &REFUSE).await,
            desk.submit_and_apply(
                &Submission {
                    kind: PrivacyRequestKind::OptOut,
                    ..filing(ADDRESS)
                },
                &done,
            )
            .await,
        ];
        desk.submit_and_apply(&filing(ADDRESS), &RequestAction::Withdraw)
            .await;
        desk.submit_and_erase(
            &Submission {
                channel: Channel::Registry,
                ..filing(ADDRESS)
            },
            true,
        )
        .await;
        let replaced = desk.file(&filing(ADDRESS), &both()).await;
        let retry = AttemptResult::Retry {
            after: std::time::Duration::ZERO,
            reason: "identifier",
            detail: String::new(),
        };
        desk.end_first("a", retry).await;
        desk.finish("b", Some(true)).await;
        desk.apply(replaced, &RequestAction::Supersede).await;
        assert!(desk.state(replaced).await.is_terminal());
        assert_eq!(desk.pending(TaskKind::Respond).await, owed);

        desk.apply(
            owed[0],
            &RequestAction::Letter {
                letter: Letter::Receipt,
            },
        )
        .await;
        desk.apply(
            owed[1],
            &RequestAction::Letter {
                letter: Letter::Answer,
            },
        )
        .await;
        desk.apply(
            owed[2],
            &RequestAction::Letter {
                letter: Letter::Refusal,
            },
        )
        .await;
        assert_eq!(desk.pending(TaskKind::Respond).await, [owed[0], owed[3]]);
        assert_eq!(desk.contact_rows().await, 2);

        desk.worker.track_responses(2, false).await.unwrap();
        desk.submit_and_erase(&filing(ADDRESS), true).await;
        assert_eq!(desk.contact_rows().await, 2, "the desk was removed");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bulk_close_keeps_contacts_before_any_worker_has_reported_the_desk() {
    bounded(async {
        let desk = Desk::with(&both()).await;
        let id = desk.submit_and_erase(&reviewed(true), false).await;
        assert_eq!(desk.state(id).await, RequestState::InReview);
        let console = desk.bed.ledger("w", Role::Desk);
        let close = RequestAction::Close { outcome: None };
        console
            .apply_bulk_action(&[id], "ada", &close, RequestState::InReview)
            .await
            .unwrap();
        assert_eq!(desk.pending(TaskKind::Respond).await, [id]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_contact_gets_its_own_key_and_releases_the_old_days_key() {
    bounded(async {
        let desk = Desk::tracking_responses().await;
        // A keyring with only tomorrow's key encrypts the request under a different epoch than the
        // one that the worker uses.
        let submission_day = today().tomorrow().unwrap();
        let single_day = folder();
        for name in ["hash".to_owned(), format!("epoch-{submission_day}")] {
            std::fs::copy(desk.keys.path().join(&name), single_day.path().join(&name)).unwrap();
        }
        let request = sealed(&Keyring::load(single_day.path()).unwrap(), &filing(ADDRESS), 30);
        let id = request.id;
        desk.gateway.submit(std::slice::from_ref(&request), &both()).await.unwrap();
        desk.apply(id, &REFUSE).await;
        assert_eq!(desk.counts().await.epochs, [submission_day]);

        assert_eq!(desk.worker.rotate_contacts(&desk.keyring).await, Ok(1));
        assert_eq!(desk.worker.rotate_contacts(&desk.keyring).await, Ok(0));
        let stored = desk.stored_contact(id).await.unwrap();
        assert_eq!(stored.key_epoch, today());
        assert_eq!(desk.counts().await.epochs, [today()]);
        let contact = desk.keyring.decrypt_identifiers(id, stored.key_epoch, &stored.wrapped_key, &stored.ciphertext);
        assert_eq!(contact, Ok(Identifiers::from_iter([("email", ADDRESS)])));
        let old = desk.keyring.decrypt_identifiers(id, stored.key_epoch, &stored.wrapped_key, &request.ciphertext);
        assert!(old.is_err(), "the contact's key must not decrypt the request in a backup");
        let next = "SELECT rotate_at - ((epoch + 1)::timestamp AT TIME ZONE 'UTC') BETWEEN '0' AND '10 minutes' FROM ledger.contact";
        assert!(desk.root.query_one(next, &[]).await.unwrap().get::<_, bool>(0));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_contact_expires_after_30_days_even_without_a_worker() {
    bounded(async {
        let desk = Desk::tracking_responses().await;
        let id = desk.submit_and_apply(&filing(ADDRESS), &REFUSE).await;
        let age = async |interval: &str| {
            let sql = format!(
                "UPDATE ledger.contact SET expires_at = expires_at - interval '{interval}', rotate_at = rotate_at - interval '{interval}'"
            );
            desk.root.batch_execute(&sql).await.unwrap();
        };
        age("719 hours").await;
        assert!(desk.stored_contact(id).await.is_some());
        age("1 hour").await;
        assert_eq!(desk.stored_contact(id).await, None);
        assert!(desk.pending(TaskKind::Respond).await.is_empty());
        assert!(desk.counts().await.epochs.is_empty());
        assert_eq!(desk.worker.rotate_contacts(&desk.keyring).await, Ok(0));
        assert_eq!(desk.contact_rows().await, 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreadable_contact_blocks_no_other_and_its_response_stays_pending() {
    bounded(async {
        let desk = Desk::tracking_responses().await;
        let lost = desk.submit_and_apply(&filing(ADDRESS), &REFUSE).await;
        let intact = desk.submit_and_apply(&filing(ADDRESS), &REFUSE).await;
        let day = Date::constant(2020, 1, 1);
        let lose = "UPDATE ledger.contact SET epoch = $1 WHERE request = $2";
        desk.root.execute(lose, &[&day, &lost]).await.unwrap();
        let before = desk.stored_contact(intact).await;
        assert_eq!(desk.worker.rotate_contacts(&desk.keyring).await, Ok(2));
        assert_eq!(desk.worker.rotate_contacts(&desk.keyring).await, Ok(0));
        assert_ne!(desk.stored_contact(intact).await, before);

        let keys = LostKeys {
            day: Some(day),
            accepted_at: Timestamp::now(),
        };
        desk.worker.close_unreadable_requests(&keys).await.unwrap();
        assert_eq!(desk.counts().await.epochs, [today()]);
        assert_eq!(desk.stored_contact(lost).await, None);
        assert_eq!(desk.pending(TaskKind::Respond).await, [lost, intact]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_from_version_22_tracks_open_requests_and_not_closed_ones() {
    bounded(async {
        let mut desk = Desk::of_schema(22).await;
        let [closed, acknowledged, unacknowledged] = [(); 3].map(|()| Uuid::now_v7());
        for id in [closed, acknowledged, unacknowledged] {
            let sql = format!(
                "SELECT gateway.take_in('{{{id}}}', '{{correction}}', '{{us-ca-ccpa}}', '{{api}}', '{{f}}', ARRAY[now()], \
                 ARRAY[now() + interval '14 days'], ARRAY[now() + interval '45 days'], ARRAY[sha256('a')], '{{NULL}}', \
                 ARRAY[sha256('x')], ARRAY[current_date], ARRAY[repeat('k', 61)::bytea], ARRAY[repeat('s', 93)::bytea], \
                 '{{email}}', ARRAY[sha256('a')], '{{t}}', NULL, '{{a}}', '{{{HERE}}}')"
            );
            desk.root.batch_execute(&sql).await.unwrap();
        }
        let sql = format!(
            r#"SELECT gateway.act('{closed}', 'ben', '{{"act": "close", "details": {{"outcome": "done"}}}}');
               SELECT gateway.act('{acknowledged}', 'ben', '{{"act": "letter", "details": {{"letter": "receipt"}}}}')"#
        );
        desk.root.batch_execute(&sql).await.unwrap();

        desk.bed.upgrade(&mut desk.root, "w", 22).await;
        desk.worker.track_responses(1, true).await.unwrap();
        assert_eq!(desk.pending(TaskKind::Acknowledge).await, [unacknowledged]);
        desk.apply(acknowledged, &REFUSE).await;
        assert_eq!(desk.pending(TaskKind::Respond).await, [acknowledged]);
        let laws = [Regime::UsCaCcpa];
        let year = ReportingYear::new(current_year(&laws, Timestamp::now()), &laws).unwrap();
        let register = desk.bed.ledger("w", Role::Desk).register_page(&year, None, 10).await.unwrap();
        let answers: Vec<_> = register.entries.iter().map(|entry| entry.disposition).collect();
        assert_eq!(answers, [Disposition::Complied, Disposition::Open, Disposition::Open]);

        // A desk of schema version 22 fails to parse the count of a task kind that it does not
        // know.
        let old_call = "SELECT desk.to_do('{carry-out}', '-infinity', $1, 10, 10) -> 'counts'";
        let counts: Value = desk.root.query_one(old_call, &[&Uuid::nil()]).await.unwrap().get(0);
        let expected = serde_json::json!({"approve": 0, "nobody-found": 0, "carry-out": 1, "hand-over": 0, "file-again": 0});
        assert_eq!(counts, expected);
    })
    .await;
}
