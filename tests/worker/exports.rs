//! Tests access requests (data exports) with a real gateway, worker and targets.

use std::io::{Cursor, Read as _};

use domicile::requests::workflow_file::Workflow;
use serde_json::{Value, json};
use tokio_postgres::Client;

use crate::checker::count_subject_data;
use crate::fixture::{REGION, WorkerFixture, cache_target, shop_target};
use crate::gateway_client::{GatewayClient, post_request};
use crate::servers::wait_until;
use crate::subjects::{TestSubject, generate_subjects, seed_data};

/// Submits an access request, retrying until the gateway accepts it. Returns the URL path of the
/// request.
pub async fn submit_access_request(client: &mut GatewayClient, subject: &TestSubject) -> String {
    let identifiers = json!({"customerId": subject.id, "email": subject.email});
    let body = json!({"kind": "access", "identifiers": identifiers});
    let mut path = String::new();
    wait_until("the access request is accepted", async || {
        let result = client
            .try_send(post_request("/v1/requests", Some("export"), &body))
            .await;
        if let Ok(response) = result
            && [200, 201].contains(&response.status)
        {
            path = format!("/v1/requests/{}", response.id());
        }
        !path.is_empty()
    })
    .await;
    path
}

pub async fn wait_for_export(client: &mut GatewayClient, path: &str) {
    wait_until("the export is ready", async || {
        client.get(path).await.body["state"] == "ready"
    })
    .await;
}

/// Returns the contents of a file in a ZIP archive.
fn read_archive_file(archive: &[u8], name: &str) -> Vec<u8> {
    let mut zip = zip::ZipArchive::new(Cursor::new(archive)).unwrap();
    let mut bytes = Vec::new();
    let mut file = zip.by_name(name).unwrap_or_else(|e| panic!("{name}: {e}"));
    file.read_to_end(&mut bytes).unwrap();
    bytes
}

fn read_archive_records(archive: &[u8], name: &str) -> Vec<Value> {
    serde_json::from_slice(&read_archive_file(archive, name)).unwrap()
}

/// Replaces the shop's tables with one that has `rows` rows of about 10 kB for the subject, and ten
/// rows for another subject.
async fn create_large_table(shop: &Client, table: &str, subject: &TestSubject, rows: i32) {
    shop.batch_execute(&format!(
        "DROP TABLE IF EXISTS mails, orders, customers;
         CREATE TABLE {table} (n int, {table}_of text, body text); CREATE INDEX ON {table} ({table}_of);
         GRANT SELECT, DELETE ON {table} TO eraser_a;
         INSERT INTO {table} SELECT n, '{}', repeat(md5(n::text), 312) FROM generate_series(1, {rows}) n;
         INSERT INTO {table} SELECT n, 'bystander', 'x' FROM generate_series(1, 10) n;",
        subject.id
    ))
    .await
    .unwrap();
}

/// Returns a target for `table`, and gives it the shop's credentials.
fn table_target(fixture: &WorkerFixture, table: &str) -> Value {
    let credentials = fixture.dir.path().join("targets-a");
    let url = std::fs::read(credentials.join("shop/url")).unwrap();
    std::fs::create_dir_all(credentials.join(table)).unwrap();
    std::fs::write(credentials.join(table).join("url"), url).unwrap();
    let column = format!("{table}_of");
    json!({"name": table, "regions": [REGION], "system": {"type": "PostgreSQL",
           "dataMap": [{"table": "part*", "subjectData": "None"}],
           "erase": [{"table": table, "where": {column: "customerId"}}]}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_contains_all_subject_data_and_erases_nothing() {
    let fixture = WorkerFixture::new(1, &json!([shop_target(), cache_target(0)])).await;
    fixture.gateway.start();
    fixture.start_workers();
    let (subjects, bystanders) = generate_subjects("export", 3);
    let (shop, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&shop, &mut redis, &subjects).await;
    seed_data(&shop, &mut redis, &bystanders).await;
    let mut client = fixture.gateway_client();
    let subject = &subjects[0];
    let path = submit_access_request(&mut client, subject).await;
    wait_for_export(&mut client, &path).await;
    let archive = client.get(&format!("{path}/archive")).await.bytes;
    for (table, rows) in [("customers", 1), ("orders", 2), ("mails", 1)] {
        let records = read_archive_records(&archive, &format!("shop/{table}.json"));
        assert_eq!(records.len(), rows, "{table}: {records:?}");
    }
    let page = String::from_utf8(read_archive_file(&archive, "shop/shop.html")).unwrap();
    assert!(page.contains(&subject.id) && !page.contains(&subjects[1].id));
    let manifest: Value =
        serde_json::from_slice(&read_archive_file(&archive, "manifest.json")).unwrap();
    assert_eq!(manifest["targets"][0]["target"], "cache");
    assert_ne!(manifest["targets"][0]["records"], 0, "{manifest}");
    let closed = client.post(&format!("{path}/close"), &Value::Null).await;
    assert_eq!(closed.body["state"], "closed");
    assert_eq!(
        client.get(&path).await.body["steps"][0]["evidence"]["keys"],
        json!({"profile:{customerId}": 1, "session:{customerId}:*": 1})
    );
    for subject in subjects.iter().chain(&bystanders) {
        assert_eq!(
            count_subject_data(&shop, &mut redis, subject).await,
            subject.seeded_counts()
        );
    }
    assert!(
        !fixture.logs().contains("canary-export"),
        "an identifier is in a log"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_withholds_secrets_and_lists_omissions() {
    let mut tokens = cache_target(0);
    tokens["withhold"] = json!(["*"]);
    let fixture = WorkerFixture::new(1, &json!([shop_target(), tokens])).await;
    let mut config: Value =
        serde_json::from_slice(&std::fs::read(&fixture.config_path).unwrap()).unwrap();
    config["acceptedOmissions"].as_array_mut().unwrap().push(
        json!({"target": "shop", "omission": "subscriber", "reason": "KeptKnowingly", "because": "tax law, ten years"}),
    );
    let workflow: Workflow = serde_json::from_value(config).unwrap();
    std::fs::write(&fixture.config_path, workflow.to_json().unwrap()).unwrap();
    let subject = TestSubject::new("withhold".to_owned());
    let (shop, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&shop, &mut redis, std::slice::from_ref(&subject)).await;
    shop.batch_execute(
        "ALTER TABLE customers ADD password_hash text DEFAULT 'not-a-real-hash', ADD ssn text DEFAULT '000-00-0000';
         CREATE TABLE subscriber (email text PRIMARY KEY)",
    )
    .await
    .unwrap();
    fixture.gateway.start();
    fixture.start_workers();
    let mut client = fixture.gateway_client();
    let path = submit_access_request(&mut client, &subject).await;
    wait_for_export(&mut client, &path).await;
    let archive = client.get(&format!("{path}/archive")).await.bytes;
    let text = |name: &str| String::from_utf8(read_archive_file(&archive, name)).unwrap();
    for name in zip::ZipArchive::new(Cursor::new(&archive))
        .unwrap()
        .file_names()
    {
        assert!(
            !name.starts_with("cache/") && !text(name).contains("not-a-real-hash"),
            "{name}"
        );
    }
    let customer = &read_archive_records(&archive, "shop/customers.json")[0];
    assert_eq!(customer["password_hash"], json!({"withheld": true}));
    assert_eq!(customer["ssn"], json!({"withheld": true}));
    assert!(text("shop/shop.html").contains("<td><em>withheld</em></td>"));
    let index = text("index.html");
    for expected in [
        "<td>cache: see below</td>",
        "<li>All data in cache: we hold ",
        "<li>customers.password_hash (shop): we hold 1 item, withheld",
        "<li>subscriber (shop): not searched. Reason: tax law, ten years</li>",
    ] {
        assert!(index.contains(expected), "{expected}: {index}");
    }
    let manifest: Value = serde_json::from_str(&text("manifest.json")).unwrap();
    let withheld = json!({"target": "shop", "name": "customers.password_hash", "cause": "withheld", "count": 1});
    assert_eq!(manifest["omitted"][1], withheld);
}

/// A `FROM` clause that selects the sessions in this database that [`block_chunk`] is blocking.
const BLOCKED_SESSIONS_SQL: &str =
    "pg_locks WHERE locktype = 'advisory' AND objid = 1 AND NOT granted
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";

/// Makes any session that inserts export chunk number `chunk` into the ledger wait until
/// [`abort_blocked_chunk`] is called.
async fn block_chunk(ledger: &Client, chunk: i32) {
    ledger
        .batch_execute(&format!(
            "SELECT pg_advisory_lock(1);
             CREATE FUNCTION public.wait() RETURNS trigger LANGUAGE plpgsql AS
                 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END';
             CREATE TRIGGER wait BEFORE INSERT ON ledger.export_chunk FOR EACH ROW WHEN (NEW.number = {chunk})
                 EXECUTE FUNCTION public.wait()"
        ))
        .await
        .unwrap();
}

async fn is_chunk_blocked(ledger: &Client) -> bool {
    let sql = format!("SELECT EXISTS (SELECT FROM {BLOCKED_SESSIONS_SQL})");
    ledger.query_one(&sql, &[]).await.unwrap().get(0)
}

/// Terminates the blocked session, so that its chunk is never stored, and removes the block.
async fn abort_blocked_chunk(ledger: &Client) {
    ledger
        .batch_execute(&format!(
            "SELECT pg_terminate_backend(pid) FROM {BLOCKED_SESSIONS_SQL};
             DROP FUNCTION public.wait CASCADE;
             SELECT pg_advisory_unlock(1)"
        ))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_is_complete_after_worker_is_killed_midway() {
    let fixture = WorkerFixture::new(1, &json!([])).await;
    let subject = TestSubject::new("half".to_owned());
    create_large_table(&fixture.shop_admin().await, "letters", &subject, 1_200).await;
    fixture.set_targets(&json!([table_target(&fixture, "letters")]));
    fixture.gateway.start();
    let mut client = fixture.gateway_client();
    let path = submit_access_request(&mut client, &subject).await;
    let ledger = fixture.ledger_admin().await;
    block_chunk(&ledger, 3).await;
    fixture.start_workers();
    for next_chunk in [Some(12), None] {
        wait_until("the worker is blocked on the chunk", async || {
            is_chunk_blocked(&ledger).await
        })
        .await;
        fixture.workers[0].process.kill();
        abort_blocked_chunk(&ledger).await;
        if let Some(chunk) = next_chunk {
            block_chunk(&ledger, chunk).await;
        }
        fixture.start_workers();
    }
    wait_for_export(&mut client, &path).await;
    let archive = client.get(&format!("{path}/archive")).await.bytes;
    let mut row_numbers: Vec<i64> = read_archive_records(&archive, "letters/letters.json")
        .iter()
        .map(|r| r["n"].as_i64().unwrap())
        .collect();
    row_numbers.sort_unstable();
    assert_eq!(row_numbers, (1..=1_200).collect::<Vec<_>>());
}

/// The worker must stream an export instead of holding all of it in memory. `scripts/bench` selects
/// this test by name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: an export of a hundred megabytes from eight targets"]
async fn a_hundred_megabytes_from_eight_targets_take_little_memory() {
    let fixture = WorkerFixture::new(1, &json!([])).await;
    let subject = TestSubject::new("large".to_owned());
    let shop = fixture.shop_admin().await;
    let tables: Vec<String> = (1..=8).map(|n| format!("part{n}")).collect();
    for table in &tables {
        create_large_table(&shop, table, &subject, 1_250).await;
    }
    let targets: Vec<Value> = tables.iter().map(|t| table_target(&fixture, t)).collect();
    fixture.set_targets(&json!(targets));
    fixture.gateway.start();
    fixture.start_workers();
    let mut client = fixture.gateway_client();
    wait_until("the worker has loaded the targets", async || {
        fixture.logs().matches("processing the target").count() >= 8
    })
    .await;
    let baseline_kib = fixture.workers[0].process.peak_rss_kib();
    let start = std::time::Instant::now();
    let path = submit_access_request(&mut client, &subject).await;
    wait_for_export(&mut client, &path).await;
    let elapsed = start.elapsed();
    let peak_kib = fixture.workers[0].process.peak_rss_kib();
    println!(
        "100 MB from 8 targets ready after {} ms; worker peak RSS {} MiB, baseline {} MiB",
        elapsed.as_millis(),
        peak_kib >> 10,
        baseline_kib >> 10
    );
    let archive = client.get(&format!("{path}/archive")).await.bytes;
    println!("fetched after {} ms", start.elapsed().as_millis());
    println!(
        "gateway peak RSS {} MiB",
        fixture.gateway.peak_rss_kib() >> 10
    );
    for table in &tables {
        let records = read_archive_records(&archive, &format!("{table}/{table}.json"));
        assert_eq!(records.len(), 1_250);
    }
    // Compare with the baseline, because an unoptimized binary itself uses more memory than the
    // exports.
    assert!(
        peak_kib - baseline_kib < 30 << 10,
        "{baseline_kib} KiB, then {peak_kib}"
    );
}
