//! Tests how the desk records, decides and reports an appeal.

use std::sync::Arc;

use domicile::requests::model::PrivacyRequestKind;

use super::canary_submission;
use super::casework::post;
use super::fixture::{
    CANARY, DeskFixture, PageResponse, auditor, desk_with_second_identifier, team_lead,
};
use crate::with_timeout;

#[track_caller]
pub(super) fn assert_shows(page: &PageResponse, text: &str) {
    assert!(page.text.contains(text), "{text}: {}", page.text);
}

/// Returns the ID of the request whose receipt the response redirects to.
pub(super) fn submitted_id(response: &PageResponse) -> String {
    assert_eq!(response.status, 303, "{response:?}");
    response.headers["location"]
        .to_str()
        .unwrap()
        .replace("/filed/", "")
}

async fn deny(fixture: &DeskFixture, id: &str) {
    let page = fixture.get(&format!("/requests/{id}")).await;
    let response = fixture
        .submit_form(
            &page,
            &format!("/requests/{id}/refuse"),
            "reason=not-verifiable",
        )
        .await;
    assert_eq!(response.status, 303, "{response:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appeal_is_decided_by_another_user_and_counted_separately() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let fields = format!("channel=operator&who.email={CANARY}%40mail.example");
        let form = fixture.get("/file").await;
        let original = submitted_id(
            &fixture
                .submit_form(&form, "/file", &format!("kind=correction&{fields}"))
                .await,
        );
        deny(&fixture, &original).await;

        fixture.set_user(team_lead("ben"));
        let form_path = format!("/file?appeal={original}");
        assert_shows(
            &fixture.get(&format!("/requests/{original}")).await,
            &form_path,
        );
        let form = fixture.get(&form_path).await;
        let form = fixture
            .submit_form(
                &form,
                "/file",
                "channel=operator&who.email=other%40mail.example",
            )
            .await;
        assert_shows(&form, "belongs to the original request");
        let appeal = submitted_id(&fixture.submit_form(&form, "/file", &fields).await);
        let path = format!("/requests/{appeal}");
        let page = fixture.get(&format!("/requests/{original}")).await;
        assert_shows(&page, &path);
        assert_shows(&page, "You recorded an appeal");
        assert_shows(&fixture.get("/").await, "Decide appeal");
        assert_shows(&fixture.get("/open").await, "Appeal: Correction");
        assert!(!fixture.get("/ended").await.text.contains("Appeal: "));
        let list = fixture.get("/?what=approve").await;
        let applied = fixture
            .submit_form(&list, "/several", "deed=approve&all=1")
            .await;
        assert_shows(&applied, "Appeals left out: 1.");
        assert_shows(&fixture.get(&path).await, "/approve");

        fixture.set_user(team_lead("ada"));
        let page = fixture.get(&path).await;
        assert_shows(&page, "another user must decide this appeal");
        assert!(!page.text.contains("/approve") && !page.text.contains("/refuse"));
        let while_open = fixture.get("/figures.csv").await;

        fixture.set_user(team_lead("ben"));
        deny(&fixture, &appeal).await;
        assert_shows(&fixture.get("/ended").await, "Appeal: Correction");
        let letter = fixture.get(&format!("{path}/letters")).await;
        assert_shows(&letter, "We have denied your appeal because");
        assert_shows(&letter, "complaint");
        assert!(!letter.text.contains("To appeal"));

        fixture.set_user(auditor());
        assert_shows(
            &fixture.get("/register.csv").await,
            &format!("appeal of {original}"),
        );
        for metrics in [while_open, fixture.get("/figures.csv").await] {
            assert_shows(&metrics, "Appeals,received,0,0,1,");
            assert!(!metrics.text.contains("received,0,0,2"), "{}", metrics.text);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn form_warns_if_the_appeal_would_need_a_third_user() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let deletion = canary_submission(PrivacyRequestKind::Deletion);
        let id = fixture.ledger.submit(&deletion, &fixture.targets()).await;
        deny(&fixture, &id.to_string()).await;
        for (name, kind, warns) in [
            ("ben", "deletion", true),
            ("ada", "deletion", false),
            ("ben", "access", false),
        ] {
            let desk = desk_with_second_identifier(&fixture.ledger, team_lead(name));
            let kinds = [serde_json::from_value(kind.into()).unwrap()];
            let desk = Arc::into_inner(desk)
                .unwrap()
                .with_two_person_approval(&kinds);
            fixture.set_desk(Arc::new(desk));
            let form = fixture.get(&format!("/file?appeal={id}")).await;
            assert_eq!(form.text.contains("a third person"), warns, "{name} {kind}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reviewer_reads_the_notes_of_a_denial_until_they_expire() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let fields = "channel=operator&who.email=a%40mail.example";
        let form = fixture.get("/file").await;
        let id = submitted_id(
            &fixture
                .submit_form(&form, "/file", &format!("kind=correction&{fields}"))
                .await,
        );
        let path = format!("/requests/{id}");
        post(
            &fixture,
            &format!("{path}/casework"),
            &format!("note={CANARY}"),
        )
        .await;
        deny(&fixture, &id).await;
        // The contact address gets a key of its own.
        let ledger = &fixture.ledger;
        assert_eq!(ledger.worker.rotate_contacts(&ledger.keyring).await, Ok(1));
        assert_shows(&post(&fixture, &path, "").await, "a@mail.example");

        let notes = format!("{path}/notes");
        fixture.set_user(auditor());
        assert_eq!(post(&fixture, &notes, "").await.status, 403);
        fixture.set_user(team_lead("ben"));
        let form = fixture.get(&format!("/file?appeal={id}")).await;
        let appeal = submitted_id(&fixture.submit_form(&form, "/file", fields).await);
        let page = fixture.get(&format!("/requests/{appeal}")).await;
        assert!(!page.text.contains(CANARY));
        assert_shows(&fixture.submit_form(&page, &notes, "").await, CANARY);
        let superuser = &fixture.ledger.superuser;
        let reads = "SELECT FROM ledger.audit_entry WHERE entry::jsonb -> 'details' ? 'notes'";
        assert_eq!(superuser.execute(reads, &[]).await.unwrap(), 1);

        let expire = "UPDATE ledger.closed_case SET expires_at = now()";
        superuser.batch_execute(expire).await.unwrap();
        assert_eq!(post(&fixture, &notes, "").await.status, 410);
    })
    .await;
}
