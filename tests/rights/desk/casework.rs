//! Tests manual tasks, corrections, assignees and notes at the desk. They share one server.

use axum::body::Body;
use axum::http::Request;
use domicile::api::rights_workflow::Regime;
use domicile::requests::model::{PrivacyRequestKind, RequestState};
use uuid::Uuid;

use super::canary_submission;
use super::fixture::{CANARY, DeskFixture, PageResponse, named_desk, read_only_user, team_lead};
use crate::ledger::fixture::{manual_target, targets_with_composite_key};
use crate::log::captured_logs;
use crate::with_timeout;

const TASKS: &str = "/tasks/vendor";
const COMPLETE: &str = "/tasks/vendor/complete";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn staff_complete_tasks_correct_assign_and_add_notes() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        let targets = [manual_target("vendor")];
        fixture
            .ledger
            .worker
            .publish_targets(2, &targets)
            .await
            .unwrap();
        let [lead, reader] = [team_lead("ada"), read_only_user(true, true)]
            .map(|user| named_desk(&fixture.ledger, "w", &targets, &[Regime::EuGdpr], user));
        fixture.set_desk(lead);
        Box::pin(tasks_are_completed_in_bulk(&fixture)).await;
        Box::pin(upload_completes_access_request(&fixture)).await;
        let id = Box::pin(correction_gets_values_assignee_and_note(&fixture)).await;

        fixture.set_desk(reader);
        assert_contains(&fixture.get(TASKS).await, &id.to_string());
        for path in [
            TASKS,
            COMPLETE,
            &format!("{TASKS}/files/{id}"),
            &format!("/requests/{id}/casework"),
        ] {
            assert_eq!(post(&fixture, path, "").await.status, 403, "{path}");
        }
        assert!(!captured_logs().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn task_whose_values_combine_into_other_keys_is_withheld() {
    let mut fixture = DeskFixture::new().await;
    let targets = targets_with_composite_key();
    fixture
        .ledger
        .worker
        .publish_targets(2, &targets)
        .await
        .unwrap();
    let desk = named_desk(
        &fixture.ledger,
        "w",
        &targets,
        &[Regime::EuGdpr],
        team_lead("ada"),
    );
    fixture.set_desk(desk);
    let mut submission = canary_submission(PrivacyRequestKind::Deletion);
    let values = [
        ("shop", "1"),
        ("shop", "2"),
        ("customerId", "7"),
        ("customerId", CANARY),
    ];
    submission.identifiers = values.into_iter().collect();
    let id = fixture.ledger.submit(&submission, &targets).await;

    let list = post(&fixture, TASKS, "").await;
    assert_contains(&list, "Do not carry out this task");
    assert!(!list.text.contains(CANARY) && !list.text.contains(r#"name="selected""#));
    let page = post(&fixture, &format!("/requests/{id}"), "").await;
    assert_contains(&page, "Do not carry out this task");
    assert!(!page.text.contains(COMPLETE));
}

#[track_caller]
pub(super) fn assert_contains(page: &PageResponse, expected: &str) {
    assert!(page.text.contains(expected), "{expected}: {}", page.text);
}

async fn submit(fixture: &DeskFixture, kind: PrivacyRequestKind) -> Uuid {
    fixture
        .ledger
        .submit(&canary_submission(kind), &[manual_target("vendor")])
        .await
}

pub(super) async fn post(fixture: &DeskFixture, path: &str, form: &str) -> PageResponse {
    let request = Request::post(path).header("content-type", "application/x-www-form-urlencoded");
    fixture
        .send(request.body(Body::from(form.to_owned())).unwrap())
        .await
}

async fn tasks_are_completed_in_bulk(fixture: &DeskFixture) {
    let first = submit(fixture, PrivacyRequestKind::Deletion).await;
    let second = submit(fixture, PrivacyRequestKind::Deletion).await;
    assert_contains(&fixture.get("/").await, "2 requests to carry out in vendor");
    for path in ["/", "/?what=manual"] {
        let tasks = fixture.get(path).await;
        assert_contains(&tasks, &format!("/requests/{first}"));
        assert_contains(&tasks, "Carry out the request in vendor");
        assert_contains(&tasks, "Manual task <b>2</b>");
    }
    let list = fixture.get(TASKS).await;
    assert_contains(&list, "Admin &gt; Users");
    assert!(!list.text.contains(CANARY));
    assert_eq!(
        post(fixture, TASKS, "").await.text.matches(CANARY).count(),
        2
    );
    let lookups = "SELECT FROM ledger.audit_entry WHERE entry::jsonb ->> 'act' = 'look'";
    assert_eq!(
        fixture
            .ledger
            .superuser
            .execute(lookups, &[])
            .await
            .unwrap(),
        2
    );

    let form = format!(
        "selected={first}&selected={second}&selected={}&result=done",
        Uuid::nil()
    );
    assert_contains(
        &fixture.submit_form(&list, COMPLETE, &form).await,
        "2 of 3 tasks completed",
    );
    assert_eq!(fixture.ledger.state(second).await, RequestState::Closed);
    assert_contains(
        &fixture.get(&format!("/requests/{first}")).await,
        "Done (not verified)",
    );
    assert_contains(
        &fixture.get(&format!("/requests/{first}/letters")).await,
        "have not verified",
    );

    let id = submit(fixture, PrivacyRequestKind::Deletion).await;
    let page = fixture.get(&format!("/requests/{id}")).await;
    assert_eq!(
        fixture
            .submit_form(&page, COMPLETE, "result=notified")
            .await
            .status,
        303
    );
    let review = fixture.get(&format!("/requests/{id}")).await;
    fixture
        .submit_form(&review, &format!("/requests/{id}/close"), "")
        .await;
    let letters = fixture.get(&format!("/requests/{id}/letters")).await;
    assert_contains(&letters, "We have instructed");
    assert!(!letters.text.contains("We have deleted"));
}

async fn upload_completes_access_request(fixture: &DeskFixture) {
    let id = submit(fixture, PrivacyRequestKind::Access).await;
    let path = format!("{TASKS}/files/{id}");
    assert_contains(&fixture.get(&format!("/requests/{id}")).await, &path);
    let upload = |content: &str| {
        let body = format!(
            "--b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"tickets.csv\"\r\n\r\n{content}\r\n--b--\r\n"
        );
        let request =
            Request::post(&path).header("content-type", "multipart/form-data; boundary=b");
        request.body(Body::from(body)).unwrap()
    };
    assert_contains(
        &fixture.send(upload(&"a".repeat(17 << 20))).await,
        "the maximum size is 16 MiB",
    );
    assert_eq!(fixture.send(upload(CANARY)).await.status, 303);

    // The desk can read a request's key at any time, so chunks require an audited download.
    let chunks = "SELECT FROM ledger.export_chunk p, desk.export_chunks(p.request, p.queue, 0, 1)";
    assert_eq!(
        fixture.ledger.superuser.execute(chunks, &[]).await.unwrap(),
        0
    );
    assert_contains(
        &post(fixture, &format!("/requests/{id}/copy"), "").await,
        "vendor/files/tickets.csv",
    );
    assert_eq!(
        fixture.ledger.superuser.execute(chunks, &[]).await.unwrap(),
        1
    );
}

async fn correction_gets_values_assignee_and_note(fixture: &DeskFixture) -> Uuid {
    let id = submit(fixture, PrivacyRequestKind::Correction).await;
    let (url, action) = (
        format!("/requests/{id}"),
        format!("/requests/{id}/casework"),
    );
    let page = fixture.get(&url).await;
    assert_contains(&page, "Enter corrected values");
    assert!(!page.text.contains("Mark correction as completed"));
    assert_contains(
        &fixture.get("/open?assignee=me").await,
        "No matching requests",
    );
    assert_contains(
        &post(fixture, &action, "values=a:1%0D%0Ab").await,
        "line 2 needs a colon",
    );
    assert_contains(
        &post(fixture, &action, "values=a:1%0D%0Aa:2").await,
        "line 2 repeats",
    );
    for form in [
        format!("values=city:+{CANARY}+town"),
        format!("note=<b>{CANARY}"),
        "assignee=ada@example.com".to_owned(),
    ] {
        assert_eq!(post(fixture, &action, &form).await.status, 303, "{form}");
    }
    assert_contains(&fixture.get("/open?assignee=me").await, &url);
    let page = fixture.get(&url).await;
    assert_contains(&page, "and notes (1)");
    assert!(!page.text.contains(CANARY));
    assert_contains(
        &post(fixture, &url, "").await,
        &format!("&lt;b&gt;{CANARY}"),
    );
    assert_contains(&post(fixture, TASKS, "").await, &format!("{CANARY} town"));
    id
}
