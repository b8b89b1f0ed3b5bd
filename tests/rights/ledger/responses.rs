//! Tests the contact addresses of closed requests: which are kept, under which key, and for how
//! long.

use domicile::api::names::rights::Role;
use domicile::api::rights_workflow::Regime;
use domicile::ledger::compliance_metrics::{ReportingYear, current_year};
use domicile::ledger::data_access::{EncryptedSubject, SubjectAccess};
use domicile::ledger::desk::TaskKind;
use domicile::ledger::encryption::Keyring;
use domicile::ledger::{ActionOutcome, AttemptResult};
use domicile::requests::actions::{Letter, Refusal, RefusalReason, RequestAction};
use domicile::requests::model::{
    Channel, Identifiers, PrivacyRequestKind, RequestState, Submission,
};
use domicile::requests::outcome::Disposition;
use domicile::requests::workflow_file::LostKeys;
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use uuid::Uuid;

use super::REGION;
use super::fixture::{encrypt_submission, new_deletion};
use super::ledger_fixture::{LedgerFixture, two_targets, unique_deletion};
use crate::servers::temp_dir;
use crate::with_timeout;

const ADDRESS: &str = "ada@mail.example";
const REFUSE: RequestAction = RequestAction::Refuse(Refusal {
    reason: RefusalReason::Other,
    section: None,
    explanation: None,
});

fn today() -> Date {
    Timestamp::now().to_zoned(TimeZone::UTC).date()
}

impl LedgerFixture {
    async fn tracking_responses() -> Self {
        let fixture = Self::with_targets(&two_targets()).await;
        fixture.worker.track_responses(1, true).await.unwrap();
        fixture
    }

    async fn apply(&self, id: Uuid, action: &RequestAction) {
        assert_eq!(
            self.gateway.apply_action(id, "ben", action).await,
            Ok(ActionOutcome::Applied)
        );
    }

    async fn submit_and_apply(&self, submission: &Submission, action: &RequestAction) -> Uuid {
        let id = self.submit(submission, &two_targets()).await;
        self.apply(id, action).await;
        id
    }

    async fn submit_and_erase(&self, submission: &Submission, found: bool) -> Uuid {
        let id = self.submit(submission, &two_targets()).await;
        for target in ["a", "b"] {
            self.finish_steps(target, Some(found)).await;
        }
        id
    }

    /// Returns the requests that have a pending task of this kind, in the order of submission.
    async fn pending_tasks(&self, kind: TaskKind) -> Vec<Uuid> {
        let reader = self.postgres.reader("w", &[&self.postgres.address]);
        let list = reader.list_tasks(&[kind], None, 100).await.unwrap().value;
        let mut ids: Vec<Uuid> = list.entries.iter().map(|entry| entry.id).collect();
        assert_eq!(list.counts[&kind], u32::try_from(ids.len()).unwrap());
        ids.sort();
        ids
    }

    async fn stored_contact(&self, id: Uuid) -> Option<EncryptedSubject> {
        let console = self.postgres.ledger("w", Role::Desk);
        match console.access_subject(id, "ada").await.unwrap() {
            SubjectAccess::Granted(stored) => Some(stored),
            _ => None,
        }
    }

    async fn contact_rows(&self) -> i64 {
        let row = self
            .superuser
            .query_one("SELECT count(*) FROM ledger.contact", &[]);
        row.await.unwrap().get(0)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contact_is_kept_only_while_response_is_owed() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        fixture.submit_and_erase(&new_deletion(ADDRESS), true).await;
        assert_eq!(
            fixture.contact_rows().await,
            0,
            "the workflow has no desk yet"
        );
        fixture.worker.track_responses(1, true).await.unwrap();
        // A worker with an outdated configuration has no effect.
        fixture.worker.track_responses(0, false).await.unwrap();

        let close = RequestAction::Close {
            outcome: Some("done".to_owned()),
        };
        let owed = [
            fixture.submit_and_erase(&new_deletion(ADDRESS), true).await,
            fixture
                .submit_and_erase(&unique_deletion(false), false)
                .await,
            fixture
                .submit_and_apply(&new_deletion(ADDRESS), &REFUSE)
                .await,
            fixture
                .submit_and_apply(
                    &Submission {
                        kind: PrivacyRequestKind::OptOut,
                        ..new_deletion(ADDRESS)
                    },
                    &close,
                )
                .await,
        ];
        fixture
            .submit_and_apply(&new_deletion(ADDRESS), &RequestAction::Withdraw)
            .await;
        fixture
            .submit_and_erase(
                &Submission {
                    channel: Channel::Registry,
                    ..new_deletion(ADDRESS)
                },
                true,
            )
            .await;
        let replaced = fixture.submit(&new_deletion(ADDRESS), &two_targets()).await;
        let retry = AttemptResult::Retry {
            after: std::time::Duration::ZERO,
            reason: "identifier",
            detail: String::new(),
        };
        fixture.finish_next_step("a", retry).await;
        fixture.finish_steps("b", Some(true)).await;
        let unverified = Submission {
            needs_approval: true,
            ..new_deletion("corrected@example.org")
        };
        let replacement = Some(fixture.submit(&unverified, &two_targets()).await);
        fixture
            .apply(replaced, &RequestAction::Supersede { replacement })
            .await;
        assert!(fixture.state(replaced).await.is_terminal());
        assert_eq!(fixture.pending_tasks(TaskKind::Respond).await, owed);

        fixture
            .apply(
                owed[0],
                &RequestAction::Letter {
                    letter: Letter::Receipt,
                },
            )
            .await;
        fixture
            .apply(
                owed[1],
                &RequestAction::Letter {
                    letter: Letter::Answer,
                },
            )
            .await;
        fixture
            .apply(
                owed[2],
                &RequestAction::Letter {
                    letter: Letter::Refusal,
                },
            )
            .await;
        assert_eq!(
            fixture.pending_tasks(TaskKind::Respond).await,
            [owed[0], owed[3]]
        );
        assert_eq!(fixture.contact_rows().await, 2);

        fixture.worker.track_responses(2, false).await.unwrap();
        fixture.submit_and_erase(&new_deletion(ADDRESS), true).await;
        assert_eq!(fixture.contact_rows().await, 2, "the desk was removed");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_close_keeps_contacts_before_workers_enable_tracking() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let id = fixture
            .submit_and_erase(&unique_deletion(true), false)
            .await;
        assert_eq!(fixture.state(id).await, RequestState::InReview);
        let console = fixture.postgres.ledger("w", Role::Desk);
        let close = RequestAction::Close { outcome: None };
        console
            .apply_bulk_action(&[id], "ada", &close, RequestState::InReview)
            .await
            .unwrap();
        assert_eq!(fixture.pending_tasks(TaskKind::Respond).await, [id]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contact_is_reencrypted_and_releases_old_epoch_key() {
    with_timeout(async {
        let fixture = LedgerFixture::tracking_responses().await;
        // A keyring with only tomorrow's key encrypts the request under a different epoch than the
        // one that the worker uses.
        let submission_day = today().tomorrow().unwrap();
        let single_day = temp_dir();
        for name in ["hash".to_owned(), format!("epoch-{submission_day}")] {
            std::fs::copy(fixture.key_dir.path().join(&name), single_day.path().join(&name)).unwrap();
        }
        let request = encrypt_submission(&Keyring::load(single_day.path()).unwrap(), &new_deletion(ADDRESS), 30);
        let id = request.id;
        fixture.gateway.submit(std::slice::from_ref(&request), &two_targets()).await.unwrap();
        fixture.apply(id, &REFUSE).await;
        assert_eq!(fixture.counts().await.epochs, [submission_day]);

        assert_eq!(fixture.worker.rotate_contacts(&fixture.keyring).await, Ok(1));
        assert_eq!(fixture.worker.rotate_contacts(&fixture.keyring).await, Ok(0));
        let stored = fixture.stored_contact(id).await.unwrap();
        assert_eq!(stored.key_epoch, today());
        assert_eq!(fixture.counts().await.epochs, [today()]);
        let contact = fixture.keyring.decrypt_identifiers(id, stored.key_epoch, &stored.wrapped_key, &stored.ciphertext);
        assert_eq!(contact, Ok(Identifiers::from_iter([("email", ADDRESS)])));
        let old = fixture.keyring.decrypt_identifiers(id, stored.key_epoch, &stored.wrapped_key, &request.ciphertext);
        assert!(old.is_err(), "the contact's key must not decrypt the request in a backup");
        let next_rotation_sql = "SELECT rotate_at - ((epoch + 1)::timestamp AT TIME ZONE 'UTC') BETWEEN '0' AND '10 minutes' FROM ledger.contact";
        assert!(fixture.superuser.query_one(next_rotation_sql, &[]).await.unwrap().get::<_, bool>(0));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contact_expires_after_30_days_without_worker() {
    with_timeout(async {
        let fixture = LedgerFixture::tracking_responses().await;
        let id = fixture.submit_and_apply(&new_deletion(ADDRESS), &REFUSE).await;
        let backdate = async |interval: &str| {
            let sql = format!(
                "UPDATE ledger.contact SET expires_at = expires_at - interval '{interval}', rotate_at = rotate_at - interval '{interval}'"
            );
            fixture.superuser.batch_execute(&sql).await.unwrap();
        };
        backdate("719 hours").await;
        assert!(fixture.stored_contact(id).await.is_some());
        backdate("1 hour").await;
        assert_eq!(fixture.stored_contact(id).await, None);
        assert!(fixture.pending_tasks(TaskKind::Respond).await.is_empty());
        assert!(fixture.counts().await.epochs.is_empty());
        assert_eq!(fixture.worker.rotate_contacts(&fixture.keyring).await, Ok(0));
        assert_eq!(fixture.contact_rows().await, 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_contact_blocks_no_other_and_stays_pending() {
    with_timeout(async {
        let fixture = LedgerFixture::tracking_responses().await;
        let lost = fixture
            .submit_and_apply(&new_deletion(ADDRESS), &REFUSE)
            .await;
        let intact = fixture
            .submit_and_apply(&new_deletion(ADDRESS), &REFUSE)
            .await;
        let day = Date::constant(2020, 1, 1);
        let set_epoch = "UPDATE ledger.contact SET epoch = $1 WHERE request = $2";
        fixture
            .superuser
            .execute(set_epoch, &[&day, &lost])
            .await
            .unwrap();
        let before = fixture.stored_contact(intact).await;
        assert_eq!(
            fixture.worker.rotate_contacts(&fixture.keyring).await,
            Ok(2)
        );
        assert_eq!(
            fixture.worker.rotate_contacts(&fixture.keyring).await,
            Ok(0)
        );
        assert_ne!(fixture.stored_contact(intact).await, before);

        let keys = LostKeys {
            day: Some(day),
            accepted_at: Timestamp::now(),
        };
        fixture
            .worker
            .close_unreadable_requests(&keys)
            .await
            .unwrap();
        assert_eq!(fixture.counts().await.epochs, [today()]);
        assert_eq!(fixture.stored_contact(lost).await, None);
        assert_eq!(
            fixture.pending_tasks(TaskKind::Respond).await,
            [lost, intact]
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_from_version_22_tracks_only_open_requests() {
    with_timeout(async {
        let mut fixture = LedgerFixture::at_version(22).await;
        let [closed, acknowledged, unacknowledged] = [(); 3].map(|()| Uuid::now_v7());
        for id in [closed, acknowledged, unacknowledged] {
            let sql = format!(
                "SELECT gateway.take_in('{{{id}}}', '{{correction}}', '{{us-ca-ccpa}}', '{{api}}', '{{f}}', ARRAY[now()], \
                 ARRAY[now() + interval '14 days'], ARRAY[now() + interval '45 days'], ARRAY[sha256('a')], '{{NULL}}', \
                 ARRAY[sha256('x')], ARRAY[current_date], ARRAY[repeat('k', 61)::bytea], ARRAY[repeat('s', 93)::bytea], \
                 '{{email}}', ARRAY[sha256('a')], '{{t}}', NULL, '{{a}}', '{{{REGION}}}')"
            );
            fixture.superuser.batch_execute(&sql).await.unwrap();
        }
        let sql = format!(
            r#"SELECT gateway.act('{closed}', 'ben', '{{"act": "close", "details": {{"outcome": "done"}}}}');
               SELECT gateway.act('{acknowledged}', 'ben', '{{"act": "letter", "details": {{"letter": "receipt"}}}}')"#
        );
        fixture.superuser.batch_execute(&sql).await.unwrap();

        fixture.postgres.upgrade(&mut fixture.superuser, "w", 22).await;
        fixture.worker.track_responses(1, true).await.unwrap();
        assert_eq!(fixture.pending_tasks(TaskKind::Acknowledge).await, [unacknowledged]);
        fixture.apply(acknowledged, &REFUSE).await;
        assert_eq!(fixture.pending_tasks(TaskKind::Respond).await, [acknowledged]);
        let laws = [Regime::UsCaCcpa];
        let year = ReportingYear::new(current_year(&laws, Timestamp::now()), &laws).unwrap();
        let register = fixture.postgres.ledger("w", Role::Desk).register_page(&year, None, 10).await.unwrap();
        let dispositions: Vec<_> = register.entries.iter().map(|entry| entry.disposition).collect();
        assert_eq!(dispositions, [Disposition::Complied, Disposition::Open, Disposition::Open]);
    })
    .await;
}
