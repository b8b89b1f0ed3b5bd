//! Tests how the desk shows emailed letters, and which of them become tasks.

use domicile::ledger::outbox::NoticeResult;
use domicile::requests::actions::{Letter, RequestAction, SentLetter};
use domicile::requests::model::PrivacyRequestKind;
use domicile::requests::notices::{NoticeFailure, NoticeState, Recipient};

use super::canary_submission;
use super::casework::{assert_contains, post};
use super::fixture::{DeskFixture, team_lead};
use crate::ledger::ledger_fixture::LedgerFixture;
use crate::mail::fixture::advance_and_count;
use crate::with_timeout;

/// Claims the only queued letter as a worker does, and records its acceptance or a bounce.
async fn finish_letter(ledger: &LedgerFixture, state: NoticeState) {
    assert_eq!(
        advance_and_count(&ledger.superuser, "state = 'queued'").await,
        1
    );
    let notice = ledger
        .worker
        .claim_notices(&ledger.keyring, 9)
        .await
        .unwrap()
        .remove(0);
    assert_eq!(notice.recipient.unwrap().as_str(), "agent@agency.test");
    assert!(
        ledger
            .worker
            .claim_notices(&ledger.keyring, 9)
            .await
            .unwrap()
            .is_empty()
    );
    let result = NoticeResult {
        portal_url: None,
        content: Some(SentLetter {
            language: "de".to_owned(),
            body: "Guten Tag".to_owned(),
        }),
        request: notice.request.id,
        letter: notice.letter,
        state,
        failure: (state == NoticeState::Failed).then_some(NoticeFailure::Bounced),
        reply_code: None,
    };
    ledger.worker.finish_notices(&[result]).await.unwrap();
}

/// Reports the bounce of an accepted letter, and completes the resulting task.
async fn handle_late_bounce(fixture: &DeskFixture, id: uuid::Uuid, letter: Letter) {
    let (ledger, path) = (&fixture.ledger, format!("/requests/{id}"));
    let has_task = async || fixture.get("/").await.text.contains(&path);
    let bounce = RequestAction::Bounce { letter };
    assert!(!has_task().await);
    ledger
        .gateway
        .apply_action(id, "relay", &bounce)
        .await
        .unwrap();
    // The worker's result can arrive after the bounce.
    let result = NoticeResult {
        portal_url: None,
        content: None,
        request: id,
        letter,
        state: NoticeState::Accepted,
        failure: None,
        reply_code: None,
    };
    ledger.worker.finish_notices(&[result]).await.unwrap();
    assert!(has_task().await);
    assert!(!fixture.get(&path).await.text.contains("Response sent"));
    let page = fixture.get(&format!("{path}/letters")).await;
    assert!(page.text.contains("was not delivered"), "{page:?}");
    fixture
        .submit_form(&page, &format!("{path}/letter"), "")
        .await;
    ledger
        .gateway
        .apply_action(id, "relay", &bounce)
        .await
        .unwrap();
    assert!(!has_task().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_bounced_and_delayed_emails_are_tasks() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let ledger = &fixture.ledger;
        let mut submission = canary_submission(PrivacyRequestKind::Deletion);
        submission.options.recipient = Recipient::parse("agent@agency.test");
        let id = ledger.submit(&submission, &fixture.targets()).await;
        let path = format!("/requests/{id}");
        let has_task = async || fixture.get("/").await.text.contains(&path);

        let page = fixture.get(&path).await;
        assert!(page.text.contains("The acknowledgment is queued.") && !has_task().await);
        let delay = "UPDATE ledger.notice SET queued_at = now() - interval '5 hours'";
        ledger.superuser.batch_execute(delay).await.unwrap();
        assert!(has_task().await);
        finish_letter(ledger, NoticeState::Accepted).await;
        assert!(!has_task().await);

        // The automatic acknowledgment does not outdate the page.
        let response = fixture
            .submit_form(
                &page,
                &format!("{path}/extend"),
                "reason=complexity&email=yes",
            )
            .await;
        assert_eq!(response.status, 303, "{response:?}");
        finish_letter(ledger, NoticeState::Failed).await;
        assert!(has_task().await);
        assert_eq!(ledger.get_request(id).await.extended_to, None);

        for target in fixture.targets() {
            ledger.finish_steps(&target.name, Some(true)).await;
        }
        assert!(!has_task().await);
        ledger
            .superuser
            .batch_execute("UPDATE ledger.contact SET rotate_at = now()")
            .await
            .unwrap();
        assert_eq!(ledger.worker.rotate_contacts(&ledger.keyring).await, Ok(1));
        finish_letter(ledger, NoticeState::Failed).await;
        let tasks = fixture.get("/?what=respond").await;
        assert!(
            tasks
                .text
                .contains("An email to the data subject was not sent")
        );
        let page = fixture.get(&format!("{path}/letters")).await;
        assert!(
            page.text
                .contains("The final response was not sent: the mail server rejected")
        );
        fixture
            .submit_form(&page, &format!("{path}/letter"), "")
            .await;
        assert!(!has_task().await);

        submission.id = uuid::Uuid::now_v7();
        let id = ledger.submit(&submission, &fixture.targets()).await;
        finish_letter(ledger, NoticeState::Accepted).await;
        handle_late_bounce(&fixture, id, Letter::Receipt).await;
        for target in fixture.targets() {
            ledger.finish_steps(&target.name, Some(true)).await;
        }
        finish_letter(ledger, NoticeState::Accepted).await;
        handle_late_bounce(&fixture, id, Letter::Answer).await;

        submission.id = uuid::Uuid::now_v7();
        let id = ledger.submit(&submission, &fixture.targets()).await;
        ledger
            .gateway
            .apply_action(id, "ada", &RequestAction::Withdraw)
            .await
            .unwrap();
        assert_eq!(
            advance_and_count(&ledger.superuser, "state = 'queued'").await,
            0
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sent_letters_keep_their_text_and_language() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let ledger = &fixture.ledger;
        let mut submission = canary_submission(PrivacyRequestKind::Deletion);
        submission.options.recipient = Recipient::parse("agent@agency.test");
        let path = format!(
            "/requests/{}",
            ledger.submit(&submission, &fixture.targets()).await
        );
        let letters = async || fixture.get(&format!("{path}/letters")).await;
        finish_letter(ledger, NoticeState::Accepted).await;
        let marked = fixture
            .submit_form(&letters().await, &format!("{path}/letter"), "")
            .await;
        assert_eq!(marked.status, 303, "{marked:?}");

        // The extension changes both drafts, and closing withdraws them.
        let extended = fixture
            .submit_form(
                &fixture.get(&path).await,
                &format!("{path}/extend"),
                "reason=complexity",
            )
            .await;
        assert_eq!(extended.status, 303, "{extended:?}");
        for target in fixture.targets() {
            ledger.finish_steps(&target.name, Some(true)).await;
            let page = letters().await.text;
            assert!(
                page.contains(r#"lang="de">Guten Tag"#)
                    && page.contains("of its complexity or the number"),
                "{page}"
            );
            assert!(
                !page.contains("We have received") && !page.contains("request is complex"),
                "{page}"
            );
        }
        let logged = "SELECT FROM ledger.audit_entry WHERE entry ~ 'Guten Tag|Hello'";
        assert_eq!(ledger.superuser.execute(logged, &[]).await.unwrap(), 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn staff_record_a_bounce() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let mut submission = canary_submission(PrivacyRequestKind::Deletion);
        submission.options.recipient = Recipient::parse("agent@agency.test");
        let id = fixture.ledger.submit(&submission, &fixture.targets()).await;
        let path = format!("/requests/{id}");
        assert!(!fixture.get(&path).await.text.contains("Record a bounce"));
        finish_letter(&fixture.ledger, NoticeState::Accepted).await;
        let page = fixture.get(&path).await;
        fixture
            .submit_form(&page, &format!("{path}/bounce"), "letter=receipt")
            .await;
        assert!(fixture.get(&path).await.text.contains("was not delivered"));
        assert!(fixture.get("/").await.text.contains(&path));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explanation_of_a_denial_reaches_the_worker_and_is_kept() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let ledger = &fixture.ledger;
        let mut submission = canary_submission(PrivacyRequestKind::Deletion);
        submission.options.recipient = Recipient::parse("agent@agency.test");
        let id = ledger.submit(&submission, &fixture.targets()).await;
        let path = format!("/requests/{id}");
        let page = fixture.get(&path).await;
        for (reason, status) in [("not-verifiable", 400), ("other", 303), ("other", 303)] {
            let fields = format!("reason={reason}&explanation=it+is+your+ninth.");
            let response = fixture
                .submit_form(&page, &format!("{path}/refuse"), &fields)
                .await;
            assert_eq!(response.status, status, "{response:?}");
        }
        advance_and_count(&ledger.superuser, "state = 'queued'").await;
        let notices = ledger
            .worker
            .claim_notices(&ledger.keyring, 9)
            .await
            .unwrap();
        assert_eq!(notices[0].explanation.as_deref(), Some("it is your ninth"));
        assert_contains(&post(&fixture, &format!("{path}/notes"), "").await, "ninth");
        let leaks = "SELECT FROM ledger.audit_entry WHERE entry ~ 'ninth|explanation'";
        assert_eq!(ledger.superuser.execute(leaks, &[]).await.unwrap(), 0);
    })
    .await;
}
