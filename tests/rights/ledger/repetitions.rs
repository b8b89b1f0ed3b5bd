//! Tests which submissions an open request answers, and which become requests of their own.

use domicile::api::rights_targets::OptOutPurpose::{Marketing, Sale};
use domicile::api::rights_workflow::Regime;
use domicile::ledger::SubmitResult::{Conflict, Created, Duplicate};
use domicile::ledger::{EncryptedSubmission, SubmitResult};
use domicile::requests::model::{
    Channel, PrivacyRequestKind, RequestState, SubjectMessage, Submission,
};
use domicile::requests::notices::Recipient;
use jiff::Timestamp;
use uuid::Uuid;

use super::fixture::{encrypt_submission, new_deletion};
use super::ledger_fixture::{LedgerFixture, two_targets, unique_deletion};
use crate::servers::wait_until;
use crate::with_timeout;

type Change = fn(&mut Submission);

fn again(original: &Submission) -> Submission {
    Submission {
        id: Uuid::now_v7(),
        received_at: Timestamp::now(),
        ..original.clone()
    }
}

async fn import_all(fixture: &LedgerFixture, submissions: &[Submission]) -> Vec<SubmitResult> {
    let encrypted = Vec::from_iter(submissions.iter().map(|submission| EncryptedSubmission {
        may_repeat: true,
        ..encrypt_submission(&fixture.keyring, submission, 30)
    }));
    let results = fixture.gateway.submit(&encrypted, &two_targets()).await;
    results.unwrap()
}

async fn import(fixture: &LedgerFixture, submission: &Submission) -> SubmitResult {
    import_all(fixture, std::slice::from_ref(submission)).await[0]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_rows_of_one_batch_are_one_request() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let unverified = Submission {
            needs_approval: true,
            ..again(&new_deletion("ana@x.example"))
        };
        let verified = again(&new_deletion("ANA@x.example"));
        let from_agent = Submission {
            channel: Channel::Agent,
            ..again(&verified)
        };
        let (id, agent_id) = (unverified.id, from_agent.id);
        let batch = [verified, unverified, again(&from_agent), from_agent];
        assert_eq!(
            import_all(&fixture, &batch).await,
            [Duplicate(id), Created, Duplicate(agent_id), Created]
        );
        // The verified row has approved the other.
        assert_eq!(fixture.finish_steps("a", Some(true)).await, 2);
        assert_eq!(fixture.finish_steps("b", Some(true)).await, 2);
        let retried = import_all(&fixture, &batch).await;
        assert_eq!(retried, [id, id, agent_id, agent_id].map(Duplicate));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_submissions_are_one_request() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let database = fixture.postgres.database("w").name;
        let blocker = fixture.postgres.superuser(&database).await;
        // Stops a submission after it has searched for an equal request, and before its commit.
        let lock = "BEGIN; LOCK ledger.subject_index IN SHARE MODE";
        blocker.batch_execute(lock).await.unwrap();
        let await_blocked = async |count: u64| {
            let sql = "SELECT FROM pg_locks WHERE NOT granted";
            let is_blocked = async || fixture.superuser.execute(sql, &[]).await.unwrap() == count;
            wait_until("the submissions wait", is_blocked).await;
        };
        let first = unique_deletion(true);
        let submit_second = async {
            await_blocked(1).await;
            import(&fixture, &again(&first)).await
        };
        let release = async {
            await_blocked(2).await;
            blocker.batch_execute("COMMIT").await.unwrap();
        };
        let results = tokio::join!(import(&fixture, &first), submit_second, release);
        assert_eq!(results, (Created, Duplicate(first.id), ()));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_after_a_closed_one_runs_and_its_letter_agrees_with_the_first() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let letter = async |address: &str, found: bool| {
            let deletion = Submission {
                review_if_no_match: false,
                ..again(&new_deletion(address))
            };
            assert_eq!(import(&fixture, &deletion).await, Created);
            for target in ["a", "b"] {
                assert_eq!(fixture.finish_steps(target, Some(found)).await, 1);
            }
            let view = fixture.get_request(deletion.id).await;
            let draft = domicile_letters::available_drafts(&view, Timestamp::now())
                .pop()
                .unwrap();
            (draft.template_names.concat(), draft.text)
        };
        // Neither another person's erasure nor a deletion without a match explains anything.
        letter("bo@x.example", true).await;
        for _ in 0..2 {
            let (template, text) = letter("ana@x.example", false).await;
            assert_eq!(template, "answer-nobody-found");
            assert!(text.contains("found no personal data"), "{text}");
        }
        // The data subject signs up twice.
        for _ in 0..2 {
            let (_, text) = letter("ana@x.example", true).await;
            assert!(
                text.contains("We have deleted your personal data"),
                "{text}"
            );
        }
        let (template, text) = letter("Ana@x.example", false).await;
        assert_eq!(template, "answer-deletion");
        assert!(text.contains("at your earlier request"), "{text}");
        assert!(!text.contains("no personal data"), "{text}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repetition_that_asks_for_more_is_a_new_request() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let changes: [(&str, Change); 9] = [
            ("kind", |s| s.kind = PrivacyRequestKind::Access),
            ("law", |s| s.regimes.push(Regime::UsCaCcpa)),
            ("deadline", |s| {
                s.received_at -= std::time::Duration::from_secs(86_400);
            }),
            ("channel", |s| s.channel = Channel::Agent),
            ("identifier", |s| s.identifiers.add("customerId", "4712")),
            ("purpose", |s| s.options.purposes.push(Marketing)),
            ("message", |s| {
                s.message = Some(SubjectMessage("And my orders".to_owned()));
            }),
            ("recipient", |s| {
                s.options.recipient = Recipient::parse("lawyer@x.example");
            }),
            ("portal", |s| s.options.mailbox_verified = true),
        ];
        for (case, change) in changes {
            let mut original = unique_deletion(true);
            original.kind = PrivacyRequestKind::OptOut;
            original.options.purposes = vec![Sale];
            fixture.submit(&original, &two_targets()).await;
            assert_eq!(
                import(&fixture, &again(&original)).await,
                Duplicate(original.id)
            );
            let mut changed = again(&original);
            change(&mut changed);
            assert_eq!(import(&fixture, &changed).await, Created, "{case}");
        }

        let mut correction = unique_deletion(true);
        correction.kind = PrivacyRequestKind::Correction;
        correction.message = Some(SubjectMessage("Lind, not Lund".to_owned()));
        fixture.submit(&correction, &two_targets()).await;
        assert_eq!(
            import(&fixture, &again(&correction)).await,
            Duplicate(correction.id)
        );
        correction.message = None;
        assert_eq!(import(&fixture, &again(&correction)).await, Created);

        // Only addresses are the same in any case.
        let mut deletion = unique_deletion(true);
        deletion.identifiers = [("customerId", "aB")].into_iter().collect();
        fixture.submit(&deletion, &two_targets()).await;
        deletion.identifiers = [("customerId", "Ab")].into_iter().collect();
        assert_eq!(import(&fixture, &again(&deletion)).await, Created);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_verified_repetition_makes_a_request_act() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let unverified = Submission {
            needs_approval: true,
            ..new_deletion("ana@x.example")
        };
        let id = fixture.submit(&unverified, &two_targets()).await;
        assert_eq!(import(&fixture, &again(&unverified)).await, Duplicate(id));
        assert_eq!(fixture.state(id).await, RequestState::AwaitingApproval);
        let verified = new_deletion("ANA@x.example");
        let row = Submission {
            idempotency_key: Some("row".to_owned()),
            ..again(&verified)
        };
        assert_eq!(import(&fixture, &row).await, Duplicate(id));
        assert_eq!(fixture.finish_steps("a", Some(true)).await, 1);

        // The data subject may have signed up again since that erasure.
        assert_eq!(import(&fixture, &again(&row)).await, Duplicate(id));
        assert_eq!(
            fixture.finish_steps("a", Some(true)).await,
            0,
            "a retry is no repetition"
        );
        assert_eq!(import(&fixture, &again(&verified)).await, Duplicate(id));
        assert_eq!(fixture.finish_steps("a", Some(true)).await, 1);
        let later = again(&unverified);
        assert_eq!(import(&fixture, &later).await, Created);
        let withdraw = "SELECT ledger.withdraw($1, NULL)";
        fixture
            .superuser
            .execute(withdraw, &[&later.id])
            .await
            .unwrap();

        assert_eq!(fixture.finish_steps("b", Some(true)).await, 1);
        assert_eq!(fixture.state(id).await, RequestState::Closed);
        assert_eq!(import(&fixture, &again(&row)).await, Duplicate(id));
        assert_eq!(
            import(
                &fixture,
                &Submission {
                    channel: Channel::Agent,
                    ..again(&row)
                }
            )
            .await,
            Conflict(id)
        );
        assert_eq!(import(&fixture, &again(&verified)).await, Created);
    })
    .await;
}
