//! Tests legal holds at the desk, and how its pages, letters and metrics report retained data.

use domicile::api::rights_workflow::Regime;
use domicile::ledger::AttemptResult;
use domicile::ledger::legal_holds::today;
use domicile::requests::model::{FinalOutcome, PrivacyRequestKind, RequestState};
use jiff::ToSpan as _;
use serde_json::json;

use super::canary_submission;
use super::casework::{assert_contains, post};
use super::fixture::{CANARY, DeskFixture, named_desk, team_lead};
use crate::ledger::REGION;
use crate::ledger::fixture::target;
use crate::log::captured_logs;
use crate::with_timeout;

const EXCEPTION: &str = "provision=Art.+17(3)(e)&purpose=legal-claims&target=a";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn staff_place_holds_and_letters_name_retained_data() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        for path in ["/holds", "/holds/new", "/holds/1"] {
            assert_eq!(fixture.get(path).await.status, 403, "{path}");
        }
        for path in ["/holds/new", "/holds/1", "/requests/1/exceptions"] {
            assert_eq!(post(&fixture, path, "").await.status, 403, "{path}");
        }
        fixture.set_user(team_lead("ada"));
        let [first, second] = [PrivacyRequestKind::Deletion; 2].map(canary_submission);
        let form = format!("basis=litigation&reference=Case+7&target=a&target=b&identifier.email={}", first.identifiers.values("email")[0]);
        assert_contains(&post(&fixture, "/holds/new", "basis=other").await, "valid identifiers are: email");
        let placed = post(&fixture, "/holds/new", &form).await;
        let hold = placed.headers["location"].to_str().unwrap();
        let denied = format!("/requests/{}", fixture.ledger.submit(&first, &fixture.targets()).await);
        let partial = format!("/requests/{}", fixture.ledger.submit(&second, &fixture.targets()).await);
        assert_contains(&fixture.get(hold).await, &denied);

        fixture.ledger.superuser.batch_execute("UPDATE ledger.legal_hold SET review_by = current_date - 2").await.unwrap();
        assert_contains(&fixture.get("/").await, "1 legal hold to review");
        assert_contains(&fixture.get("/holds").await, "Review due");
        assert_contains(&fixture.get(&denied).await, "On legal hold");
        assert_eq!(post(&fixture, hold, &format!("reviewBy={}", today() + 7.days())).await.status, 303);
        assert_contains(&fixture.get("/holds").await, "Active");

        assert_eq!(post(&fixture, &format!("{denied}/exceptions"), &format!("{EXCEPTION}&target=b")).await.status, 303);
        let page = fixture.get(&format!("{denied}/letters")).await;
        let letter = page.text.split_once("Hello,").unwrap().1.split_once("Sincerely").unwrap().0;
        assert!(letter.contains("We have not deleted") && letter.contains("defend legal claims"), "{letter}");
        assert!(!letter.contains("hold") && !letter.contains("Case 7"), "{letter}");

        assert_eq!(post(&fixture, &format!("{partial}/exceptions"), EXCEPTION).await.status, 303);
        assert_eq!(post(&fixture, hold, "release=on").await.status, 303);
        let evidence = json!({"found": true, "retained": [{"table": "invoice", "rows": 2, "basis": "AO 147"}]});
        let result = AttemptResult::Done(FinalOutcome::Absent, serde_json::from_value(evidence).unwrap());
        fixture.ledger.finish_next_step("b", result).await;
        assert_contains(&fixture.get(&partial).await, "Retained in invoice: AO 147");
        assert_contains(&fixture.get(&format!("{partial}/letters")).await, "AO 147, for the &quot;invoice&quot; records");
        Box::pin(renamed_target_keeps_its_data(&mut fixture)).await;
        assert!(!captured_logs().contains(CANARY));
    })
    .await;
}

async fn renamed_target_keeps_its_data(fixture: &mut DeskFixture) {
    let [excepted, held] = [PrivacyRequestKind::Deletion; 2].map(canary_submission);
    let path = format!(
        "/requests/{}",
        fixture.ledger.submit(&excepted, &fixture.targets()).await
    );
    let form = format!("{path}/exceptions");
    assert_eq!(post(fixture, &form, EXCEPTION).await.status, 303);
    assert_eq!(post(fixture, &form, "").await.status, 409);
    let hold = format!(
        "basis=other&reference=8&target=a&identifier.email={}",
        held.identifiers.values("email")[0]
    );
    let hold = post(fixture, "/holds/new", &hold).await;

    let targets = ["a2", "b", "c"].map(|name| target(name, &[REGION]));
    fixture.set_desk(named_desk(
        &fixture.ledger,
        "w",
        &targets,
        &[Regime::EuGdpr],
        team_lead("ada"),
    ));
    let ledger = &fixture.ledger;
    ledger.worker.publish_targets(2, &targets).await.unwrap();
    ledger.submit(&held, &targets).await;
    assert_eq!(ledger.finish_steps("b", Some(true)).await, 2);
    assert_eq!(ledger.finish_steps("a2", Some(true)).await, 0);
    post(
        fixture,
        hold.headers["location"].to_str().unwrap(),
        "release=on",
    )
    .await;
    for name in ["a2", "c"] {
        assert_eq!(ledger.finish_steps(name, Some(true)).await, 1);
    }
    assert_eq!(ledger.state(held.id).await, RequestState::Closed);

    assert_contains(&fixture.get("/").await, "Review the exception");
    assert_eq!(
        post(fixture, &form, &format!("{EXCEPTION}2")).await.status,
        303
    );
    assert_contains(&fixture.get(&path).await, "Delete in the waiting systems");
    for _ in 0..2 {
        assert_eq!(post(fixture, &form, "").await.status, 303);
    }
    assert_eq!(ledger.finish_steps("c", Some(true)).await, 1);
    assert_eq!(ledger.state(excepted.id).await, RequestState::Closed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_deletion_and_retained_data_are_tasks() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let ledger = &fixture.ledger;
        for decision in ["keep", "resubmitted"] {
            let mut deletion = canary_submission(PrivacyRequestKind::Deletion);
            let email = &deletion.identifiers.values("email")[0];
            let form =
                format!("basis=other&reference=7&target=a&target=b&identifier.email={email}");
            let placed = post(&fixture, "/holds/new", &form).await;
            let hold = placed.headers["location"].to_str().unwrap();
            let path = format!(
                "/requests/{}",
                ledger.submit(&deletion, &fixture.targets()).await
            );
            assert_contains(&fixture.get("/?what=on-hold").await, &path);
            assert_contains(&fixture.get("/open").await, "On legal hold");
            let exception = format!("{EXCEPTION}&target=b");
            post(&fixture, &format!("{path}/exceptions"), &exception).await;
            assert!(!fixture.get("/?what=on-hold").await.text.contains(&path));
            assert_eq!(post(&fixture, hold, "decision=keep").await.status, 409);

            post(&fixture, hold, "release=on").await;
            assert_contains(&fixture.get("/").await, hold);
            assert!(!fixture.get(hold).await.text.contains(CANARY));
            assert_contains(&post(&fixture, hold, "reveal=on").await, CANARY);
            assert_eq!(ledger.finish_steps("a", Some(true)).await, 0);
            let form = format!("decision={decision}");
            if decision == "resubmitted" {
                assert_eq!(post(&fixture, hold, &form).await.status, 409);
                deletion.id = uuid::Uuid::now_v7();
                ledger.submit(&deletion, &fixture.targets()).await;
            }
            assert_eq!(post(&fixture, hold, &form).await.status, 303);
            assert!(!fixture.get("/").await.text.contains(hold));
            assert_eq!(post(&fixture, hold, "reveal=on").await.status, 409);
        }
    })
    .await;
}
