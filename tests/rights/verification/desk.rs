//! Tests the data map page, the tasks of content scans, and finishing a request despite omissions.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use domicile::api::names::rights::{Role, role};
use domicile::desk::state::Desk;
use domicile::desk::user::User;
use serde_json::json;

use super::content_scan::{IMPORT, RULES, SHOP};
use super::deployment::Deployment;
use crate::connectors::sql_fixture::SqlFixture;
use crate::desk::fixture::{FixedAuthenticator, PageResponse, read_only_user, send, team_lead};

impl Deployment {
    pub fn desk(&self, user: User) -> Arc<Desk> {
        let (name, tls) = (
            role(&self.workflow.name, Role::Desk),
            self.ledger.path("desk"),
        );
        self.ledger.ca.write_tls_secret(&tls, &name);
        Arc::new(
            Desk::new(
                &self.workflow,
                &tls,
                &self.ledger.keys_dir(),
                Arc::new(FixedAuthenticator(user)),
            )
            .unwrap(),
        )
    }

    /// Starts a workflow whose scan has found an erased customer.
    pub async fn with_finding() -> (SqlFixture, Self) {
        let app = SqlFixture::postgresql(SHOP).await;
        let mut shop = Self::start(&app, RULES).await;
        shop.erase(json!({"email": "eva@example.com"}))
            .await
            .unwrap();
        app.execute(IMPORT).await;
        shop.scan().await;
        (app, shop)
    }

    async fn call_desk(&self, user: User, method: &str, path: &str, form: &str) -> PageResponse {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", "application/x-www-form-urlencoded");
        send(
            domicile::desk::pages::router(self.desk(user)),
            request.body(Body::from(form.to_owned())).unwrap(),
        )
        .await
    }

    async fn page(&self, path: &str) -> String {
        self.call_desk(team_lead("ada"), "GET", path, "").await.text
    }

    /// Posts a form as a team lead, after checking that a reader may not.
    async fn post(&self, path: &str, form: &str) -> PageResponse {
        assert_eq!(
            self.call_desk(read_only_user(true, true), "POST", path, form)
                .await
                .status,
            403,
            "{path}"
        );
        self.call_desk(team_lead("ada"), "POST", path, form).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finding_is_a_task_until_it_is_dismissed_and_returns_with_another_subject() {
    const TASK: &str = "Erased data subjects were found in shop";
    let (app, mut shop) = Deployment::with_finding().await;
    let (page, csv) = (
        shop.page("/data-map").await,
        shop.page("/data-map.csv").await,
    );
    assert!(
        page.contains("Erased data subjects in event.payload")
            && page.contains("<title>note</title>")
            && !page.contains("<law>"),
        "{page}"
    );
    for row in [
        "shop,PostgreSQL,customer,Deleted,customerId",
        "note,Deleted,link to customer",
        "invoice,Retained,,,Rows: retained (=tax <law>)",
        "in payload (rows: 1)",
    ] {
        assert!(csv.replace('"', "").contains(row), "{csv}");
    }
    assert!(shop.page("/").await.contains(TASK));

    let form = format!(
        "target=shop&table=event&column=payload&fingerprint={}",
        shop.scan_status().await.findings[0].fingerprint
    );
    assert!(
        shop.post("/findings/rows", &form)
            .await
            .text
            .contains("id=7")
    );
    assert_eq!(shop.post("/findings/dismiss", &form).await.status, 303);
    assert_eq!(shop.scan().await.open_tasks().count(), 0);
    assert!(!shop.page("/").await.contains(TASK));

    assert!(
        shop.page("/data-map.csv")
            .await
            .contains("(rows: 1), dismissed")
    );
    shop.erase(json!({"email": "bob@example.com"}))
        .await
        .unwrap();
    app.execute(
        r#"UPDATE event SET payload = '["eva@example.com", "bob@example.com"]' WHERE id = 7"#,
    )
    .await;
    assert_eq!(shop.post("/data-map/shop", "").await.status, 303);
    shop.wait_for_row("SELECT FROM ledger.scan_finding WHERE dismissed_by IS NULL")
        .await;
    shop.post("/findings/dismiss", &form).await;
    assert!(
        shop.page("/").await.contains(TASK),
        "an outdated form dismisses nothing"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn staff_can_finish_a_request_with_its_omissions_stated() {
    let app = SqlFixture::postgresql(&format!("{SHOP}; CREATE TABLE widget (size int)")).await;
    let mut shop = Deployment::start(&app, RULES).await;
    let id = shop.submit(json!({"email": "eva@example.com"})).await;
    shop.wait_for_state(&id, "in-review").await.unwrap();
    assert_eq!(app.query_value("SELECT count(*) FROM customer").await, "2");
    assert!(shop.page("/data-map").await.contains("Not mapped"));

    let action = format!("/requests/{id}/omissions");
    assert!(
        shop.page(&format!("/requests/{id}"))
            .await
            .contains(&format!("{action}\"><button>Finish and"))
    );
    assert_eq!(shop.post(&action, "").await.status, 303);
    let request = shop
        .wait_for_state(&id, "closed")
        .await
        .unwrap()
        .to_string();
    assert!(
        request.contains("widget") && request.contains("not-covered"),
        "{request}"
    );

    let id = shop.submit(json!({"customerId": "9"})).await;
    shop.wait_for_state(&id, "in-review").await.unwrap();
    assert!(
        shop.page(&format!("/requests/{id}"))
            .await
            .contains("Close with no match and")
    );
    shop.post(&format!("/requests/{id}/omissions"), "").await;
    shop.wait_for_row("SELECT FROM ledger.closed WHERE state = 'nobody-found' AND decision ? 'by'")
        .await;
}
