//! Tests what the content scan finds, what it excuses, and how it reports its own gaps.

use domicile::api::rights_targets::files;
use serde_json::json;

use super::deployment::{Deployment, spawn_worker};
use crate::connectors::sql_fixture::SqlFixture;
use crate::servers::wait_until;

pub const SHOP: &str = "
    CREATE TABLE customer (id int PRIMARY KEY, email varchar(80) UNIQUE, created_at date);
    CREATE TABLE note (id int PRIMARY KEY, customer_id int NOT NULL, body text, FOREIGN KEY (customer_id) REFERENCES customer (id));
    CREATE TABLE invoice (id int PRIMARY KEY, recipient text);
    CREATE TABLE event (id int PRIMARY KEY, payload json);
    INSERT INTO customer VALUES (1, 'eva@example.com', '2020-01-01'), (2, 'bob@example.com', '2020-01-01'), (3, 'cy@example.com', '2020-01-01');
    INSERT INTO note VALUES (1, 1, 'I am eva@example.com'), (2, 2, 'I am bob@example.com');
    INSERT INTO invoice VALUES (1, 'eva@example.com'), (2, 'bob@example.com')";

pub const RULES: &str = "
resolve: {target: shop, table: customer, where: {email: email}, yields: {customerId: id}}
contentScan: {signedUpAt: {customer: created_at}}
erase: [{table: customer, where: {id: customerId}}, {table: note, follow: {customer_id: customer}}]
dataMap:
- {table: invoice, subjectData: Retained, because: '=tax <law>'}
- {table: event, subjectData: None}
";

pub const IMPORT: &str = r#"INSERT INTO event VALUES (7, '{"to": ["Eva@Example.com"]}'), (8, '{"to": "reva@example.com"}')"#;
const NOTHING: [&str; 0] = [];

async fn assert_finds_erased_subjects(app: SqlFixture) {
    let mut shop = Deployment::start(&app, RULES).await;
    let request = shop
        .erase(json!({"email": "eva@example.com"}))
        .await
        .unwrap();
    assert!(request.to_string().contains("=tax <law>"), "{request}");
    assert_eq!(shop.scan_findings().await, NOTHING);

    app.execute(IMPORT).await;
    app.execute("INSERT INTO customer VALUES (4, 'eva@example.com', '2020-01-01'); INSERT INTO note VALUES (3, 3, 'Ask eva@example.com.')").await;
    let found = ["customer.email", "event.payload", "note.body"]
        .map(|column| format!("ErasedSubjects {column} 1"));
    assert_eq!(shop.scan_findings().await, found);
    assert_eq!(
        json!(shop.scan_status().await.findings[0].requests),
        json!([request["id"]])
    );
    wait_until("the metric counts the rows", async || {
        shop.gateway
            .metric("rights_scan_erased_subject_rows{sink=\"shop\"}")
            .await
            == Some(3.0)
    })
    .await;

    // After a new sign-up, the same rows are those of a current customer, whose erasure would miss them.
    app.execute("UPDATE customer SET created_at = '2037-01-01' WHERE id = 4")
        .await;
    assert_eq!(
        shop.scan_findings().await,
        [
            "UncoveredIdentifiers event.payload 1",
            "UncoveredIdentifiers note.body 1"
        ]
    );
    for text in [shop.worker_log(), shop.client.get("/v1/scans").await.text] {
        assert!(!text.to_lowercase().contains("@example"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_scan_finds_erased_subjects_until_they_sign_up_again() {
    assert_finds_erased_subjects(SqlFixture::postgresql(SHOP).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_scan_finds_erased_subjects_until_they_sign_up_again() {
    assert_finds_erased_subjects(SqlFixture::mariadb(SHOP).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn false_declaration_holds_requests_until_the_map_is_corrected() {
    let app = SqlFixture::postgresql(&format!("{SHOP}; {IMPORT}")).await;
    let mut shop = Deployment::start(&app, RULES).await;
    assert_eq!(
        shop.scan_findings().await,
        ["UncoveredIdentifiers event.payload 1"]
    );
    let id = shop.submit(json!({"email": "eva@example.com"})).await;
    shop.wait_for_state(&id, "in-review").await.unwrap();
    // Her account is gone, and her request has not closed.
    assert_eq!(
        shop.scan_findings().await,
        ["UncoveredIdentifiers event.payload 1"]
    );

    shop.ledger.kube.grant("reader", &["get", "list"]);
    shop.change(&app, &RULES.replace("None", "Possible"));
    let request = shop
        .wait_for_state(&id, "closed")
        .await
        .unwrap()
        .to_string();
    assert!(
        request.contains("PossibleData") && request.contains("not-covered"),
        "{request}"
    );
    assert_eq!(
        shop.client.post("/v1/scans/other", &json!({})).await.status,
        404
    );
    assert_eq!(
        shop.gateway
            .client("reader-token")
            .post("/v1/scans/shop", &json!({}))
            .await
            .status,
        403
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_table_keeps_its_findings_and_makes_the_scan_partial() {
    let app = SqlFixture::postgresql(SHOP).await;
    let mut shop = Deployment::start(
        &app,
        &RULES.replace("{signedUpAt", "{schedule: '0 0 1 1 *', signedUpAt"),
    )
    .await;
    shop.wait_for_row("SELECT FROM ledger.content_scan WHERE finished_at IS NOT NULL")
        .await;
    shop.erase(json!({"email": "eva@example.com"}))
        .await
        .unwrap();
    app.execute(IMPORT).await;
    let findings = shop.scan().await.findings;
    assert_eq!(findings.len(), 1);

    app.execute("ALTER TABLE event ENABLE ROW LEVEL SECURITY")
        .await;
    let partial = shop.scan().await;
    assert!(
        partial.shortfall().unwrap().contains("BYPASSRLS"),
        "{partial:?}"
    );
    assert_eq!(partial.findings, findings);

    app.execute("ALTER TABLE customer DROP created_at").await;
    assert!(app.findings(RULES).await.contains("signedUpAt?"));
    let failed = shop.scan().await;
    assert!(
        failed
            .error
            .unwrap()
            .contains("correct contentScan.signedUpAt")
    );
    assert_eq!(failed.findings, findings);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_worker_resumes_a_scan_and_counts_each_row_once() {
    let app = SqlFixture::postgresql(SHOP).await;
    let mut shop = Deployment::start(&app, RULES).await;
    shop.erase(json!({"email": "eva@example.com"}))
        .await
        .unwrap();
    app.execute("CREATE TABLE archive (id int, tags text[]) PARTITION BY LIST ((id % 2));
         CREATE TABLE even PARTITION OF archive FOR VALUES IN (0); CREATE TABLE odd PARTITION OF archive DEFAULT;
         INSERT INTO archive SELECT n, ARRAY[repeat('x', 200), CASE n % 999 WHEN 0 THEN 'eva@example.com' END] FROM generate_series(1, 9999) n").await;
    app.execute(IMPORT).await;
    let lock = app.as_postgresql().server.connect_as_superuser().await;
    lock.batch_execute("BEGIN; LOCK event").await.unwrap();
    shop.start_scan().await;
    shop.wait_for_row("SELECT FROM ledger.content_scan WHERE (progress -> 'rows')::int > 9999")
        .await;
    shop.worker.kill().await.unwrap();

    // A scan that started over would not find these rows.
    lock.batch_execute("TRUNCATE archive; COMMIT")
        .await
        .unwrap();
    shop.wait_for_row("UPDATE ledger.content_scan SET lease_until = now()")
        .await;
    shop.worker = spawn_worker(&shop.ledger);
    shop.wait_for_row("SELECT FROM ledger.content_scan WHERE finished_at IS NOT NULL")
        .await;
    assert_eq!(
        Vec::from_iter(shop.scan_status().await.findings.iter().map(|f| f.rows)),
        [10, 1]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_for_a_json_field_covers_only_the_rows_that_have_it() {
    let events = r#"INSERT INTO event VALUES (1, '{"by": {"id": 1}, "to": "eva@example.com"}'), (2, '{"by": {"id": "1"}}'),
        (3, '{"by": {"id": 11}}'), (4, '{"id": 1, "to": "bob@example.com"}')"#;
    for app in SqlFixture::both(&format!("{SHOP}; {events}")).await {
        let mut shop = Deployment::start(
            &app,
            &RULES.replace(
                "erase: [",
                "erase: [{table: event, follow: {payload: customer}, jsonPath: by.id}, ",
            ),
        )
        .await;
        assert_eq!(
            shop.scan_findings().await,
            ["UncoveredIdentifiers event.payload 1"]
        );
        let id = shop.submit(json!({"email": "eva@example.com"})).await;
        shop.wait_for_state(&id, "in-review").await.unwrap();
        assert_eq!(app.query_value("SELECT sum(id) FROM event").await, "7");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_reads_bytes_and_reports_a_foreign_table() {
    let app = SqlFixture::postgresql(SHOP).await;
    let mut shop = Deployment::start(&app, RULES).await;
    shop.erase(json!({"email": "eva@example.com"}))
        .await
        .unwrap();
    app.execute(r"CREATE TABLE job (args bytea); INSERT INTO job VALUES ('\200\017eva@example.com\000');
        CREATE FOREIGN DATA WRAPPER crm; CREATE SERVER crm FOREIGN DATA WRAPPER crm; CREATE FOREIGN TABLE lead (email text) SERVER crm").await;
    let status = shop.scan().await;
    assert_eq!(status.findings[0].column, "args");
    assert!(
        status.shortfall().unwrap().contains("foreign table lead"),
        "{status:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_refuses_another_server_until_it_is_the_target() {
    let (apps, others) = tokio::join!(
        SqlFixture::both(SHOP),
        SqlFixture::both("CREATE TABLE earlier (id int)")
    );
    others[1].execute("SET GLOBAL server_id = 77").await;
    for (app, other) in apps.iter().zip(&others) {
        other.execute(&format!("{SHOP}; {IMPORT}")).await;
        let mut shop = Deployment::start(app, RULES).await;
        let credentials = shop.ledger.path("shop");
        std::fs::write(credentials.join("ca.crt"), [app.ca(), other.ca()].concat()).unwrap();
        std::fs::write(credentials.join(files::SCAN_URL), other.url()).unwrap();
        let error = shop.scan().await.error.unwrap();
        assert!(error.contains("leads to another"), "{error}");
        std::fs::remove_file(credentials.join(files::SCAN_URL)).unwrap();
        assert_eq!(shop.scan_findings().await, NOTHING);

        // The tests' PostgreSQL servers are copies of one, so they have the same identity.
        if matches!(app, SqlFixture::PostgreSql(_)) {
            continue;
        }
        std::fs::write(credentials.join(files::URL), other.url()).unwrap();
        shop.worker = spawn_worker(&shop.ledger);
        shop.wait_for_row("SELECT FROM ledger.scan_finding").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_rules_outdate_a_scan_and_a_rename_keeps_its_findings() {
    let app = SqlFixture::postgresql(SHOP).await;
    let mut shop = Deployment::start(&app, RULES).await;
    assert_eq!(shop.scan_findings().await, NOTHING);
    shop.change(&app, &RULES.replace("Retained", "None"));
    wait_until("the scan is outdated", async || {
        shop.scan_status().await.shortfall().is_some()
    })
    .await;
    assert_eq!(
        shop.scan_findings().await,
        ["UncoveredIdentifiers invoice.recipient 2"]
    );

    // Without `contentScan`, no new scan can bring the finding back.
    let mut renamed = json!(shop.workflow);
    renamed["revision"] = json!(9);
    renamed["resolve"]["target"] = json!("store");
    json_patch::merge(
        &mut renamed["targets"][0],
        &json!({"name": "store", "system": {"contentScan": null}}),
    );
    std::os::unix::fs::symlink("shop", shop.ledger.path("store")).unwrap();
    std::fs::write(shop.ledger.path("workflow.json"), renamed.to_string()).unwrap();
    shop.wait_for_row(
        "SELECT FROM ledger.all_findings() WHERE target = 'store' AND findings::text ~ 'content scan'",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_that_is_added_for_a_finding_releases_the_waiting_request() {
    let app = SqlFixture::postgresql(&format!(
        r#"{SHOP}; INSERT INTO event VALUES (1, '{{"by": 1, "to": "eva@example.com"}}')"#
    ))
    .await;
    let mut shop = Deployment::start(&app, RULES).await;
    shop.scan().await;
    let id = shop.submit(json!({"email": "eva@example.com"})).await;
    shop.wait_for_state(&id, "in-review").await.unwrap();
    shop.change(
        &app,
        &RULES.replace(
            "erase: [",
            "erase: [{table: event, follow: {payload: customer}, jsonPath: by}, ",
        ),
    );
    shop.wait_for_state(&id, "closed").await.unwrap();
    assert_eq!(app.query_value("SELECT count(*) FROM event").await, "0");
}
