//! Tests opening a request by the reference that a letter or a list shows.

use domicile::requests::actions::RequestAction;
use domicile::requests::model::{PrivacyRequestKind, Submission};
use uuid::Uuid;

use super::canary_submission;
use super::fixture::{CANARY, DeskFixture, desk_with_second_identifier, read_only_user, team_lead};
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn opens_request_by_reference() {
    with_timeout(async {
        let fixture = DeskFixture::new().await;
        let id = fixture
            .ledger
            .submit(
                &canary_submission(PrivacyRequestKind::Access),
                &fixture.targets(),
            )
            .await;
        let list = fixture.get("/open").await;
        let search = async |text: &str| {
            let response = fixture
                .submit_form(&list, "/find/reference", &format!("reference={text}"))
                .await;
            response.headers["location"].to_str().unwrap().to_owned()
        };
        let dictated = id.to_string().to_uppercase().replace('-', "+") + ".";
        for text in [id.to_string(), dictated] {
            assert_eq!(search(&text).await, format!("/requests/{id}"));
        }
        let unknown = search(CANARY).await;
        assert!(!unknown.contains(CANARY));
        assert_eq!(fixture.get(&unknown).await.status, 404);
    })
    .await;
}

/// Searches from the header of the task list, and returns the redirect's target.
async fn search(fixture: &DeskFixture, text: &str) -> String {
    let (page, fields) = (fixture.get("/").await, format!("reference={text}"));
    let response = fixture.submit_form(&page, "/find/reference", &fields).await;
    response.headers["location"].to_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_reference_finds_open_and_closed_requests() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        let targets = fixture.targets();
        let first = fixture
            .ledger
            .submit(&canary_submission(PrivacyRequestKind::Access), &targets)
            .await;
        let short = first.to_string()[24..].to_uppercase();
        assert_eq!(search(&fixture, &short).await, format!("/requests/{first}"));
        let unknown = fixture.get(&search(&fixture, "000000000000").await).await;
        assert_eq!(unknown.status, 404);
        assert!(unknown.text.contains("action=\"/find/reference\""));

        // One millisecond later, with the same last 12 digits.
        let same_suffix = Submission {
            id: Uuid::from_u128(first.as_u128() + (1 << 80)),
            ..canary_submission(PrivacyRequestKind::OptOut)
        };
        let second = fixture.ledger.submit(&same_suffix, &targets).await;
        let withdrawn =
            fixture
                .ledger
                .gateway
                .apply_action(second, "ben", &RequestAction::Withdraw);
        withdrawn.await.unwrap();
        let other = fixture
            .ledger
            .submit(&canary_submission(PrivacyRequestKind::Access), &targets)
            .await;
        let results = search(&fixture, &short).await;
        let page = fixture.get(&results).await.text;
        let listed = [first, second, other].map(|id| page.contains(&format!("/requests/{id}")));
        assert_eq!(listed, [true, true, false], "{page}");

        // Without the verb `get`, a short reference does not reveal the full one.
        let tasks = fixture.get("/").await;
        fixture.set_user(read_only_user(true, false));
        let fields = format!("reference={short}");
        let denied = fixture
            .submit_form(&tasks, "/find/reference", &fields)
            .await;
        assert_eq!(denied.headers["location"], "/requests/unknown");
        assert_eq!(fixture.get(&results).await.status, 403);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn search_without_a_match_points_to_the_identifier_type() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_desk(desk_with_second_identifier(
            &fixture.ledger,
            team_lead("ada"),
        ));
        let submission = canary_submission(PrivacyRequestKind::Access);
        let id = fixture.ledger.submit(&submission, &fixture.targets()).await;
        let email = &submission.identifiers.values("email")[0];
        let form = fixture.get("/find").await;
        for (name, is_found) in [("customerId", false), ("email", true)] {
            let fields = format!("identifier={name}&value={email}");
            let response = fixture.submit_form(&form, "/find", &fields).await;
            let page = fixture
                .get(response.headers["location"].to_str().unwrap())
                .await;
            assert_eq!(page.text.contains(&id.to_string()), is_found);
            assert_eq!(page.text.contains("Only the identifier type"), !is_found);
        }
    })
    .await;
}
