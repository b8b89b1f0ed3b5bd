//! Tests access requests (data exports) with a real gateway, worker and targets.

use std::io::{Cursor, Read as _};

use domicile::ledger::workflow_file::Workflow;
use serde_json::{Value, json};
use tokio_postgres::Client as Postgres;

use crate::ALONE;
use crate::bed::{Bed, REGION, cache, shop};
use crate::checker::held;
use crate::client::{Client as Desk, post};
use crate::people::{Person, people, plant};
use crate::servers::until;

/// Submits an access request, retrying until the gateway accepts it. Returns the URL path of the
/// request.
pub async fn ask(desk: &mut Desk, person: &Person) -> String {
    let identifiers = json!({"customerId": person.id, "email": person.email});
    let body = json!({"kind": "access", "identifiers": identifiers});
    let mut path = String::new();
    until("the access request is accepted", async || {
        let answer = desk
            .try_ask(post("/v1/requests", Some("copy"), &body))
            .await;
        if let Ok(filed) = answer
            && [200, 201].contains(&filed.status)
        {
            path = format!("/v1/requests/{}", filed.id());
        }
        !path.is_empty()
    })
    .await;
    path
}

pub async fn ready(desk: &mut Desk, path: &str) {
    until("the export is ready", async || {
        desk.get(path).await.body["state"] == "ready"
    })
    .await;
}

/// Returns the contents of a file in a ZIP archive.
fn file(archive: &[u8], name: &str) -> Vec<u8> {
    let mut zip = zip::ZipArchive::new(Cursor::new(archive)).unwrap();
    let mut bytes = Vec::new();
    let mut file = zip.by_name(name).unwrap_or_else(|e| panic!("{name}: {e}"));
    file.read_to_end(&mut bytes).unwrap();
    bytes
}

fn records(archive: &[u8], name: &str) -> Vec<Value> {
    serde_json::from_slice(&file(archive, name)).unwrap()
}

/// Replaces the shop's tables with one that has `rows` rows of about 10 kB for the subject, and ten
/// rows for another subject.
///
/// The identifier column is named after the table. If tables shared a column name, each target
/// would report the other tables as omissions.
async fn fill(shop: &Postgres, table: &str, person: &Person, rows: i32) {
    shop.batch_execute(&format!(
        "DROP TABLE IF EXISTS mails, orders, customers;
         CREATE TABLE {table} (n int, {table}_of text, body text); CREATE INDEX ON {table} ({table}_of);
         GRANT SELECT, DELETE ON {table} TO eraser_a;
         INSERT INTO {table} SELECT n, '{}', repeat(md5(n::text), 312) FROM generate_series(1, {rows}) n;
         INSERT INTO {table} SELECT n, 'somebody-else', 'x' FROM generate_series(1, 10) n;",
        person.id
    ))
    .await
    .unwrap();
}

/// Returns a target for `table`, and gives it the shop's credentials.
fn target(bed: &Bed, table: &str) -> Value {
    let credentials = bed.dir.path().join("targets-a");
    let url = std::fs::read(credentials.join("shop/url")).unwrap();
    std::fs::create_dir_all(credentials.join(table)).unwrap();
    std::fs::write(credentials.join(table).join("url"), url).unwrap();
    let column = format!("{table}_of");
    json!({"name": table, "regions": [REGION], "system": {"type": "PostgreSQL",
           "erase": [{"table": table, "where": {column: "customerId"}}]}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_asks_for_a_copy_gets_everything_and_loses_nothing() {
    let _alone = ALONE.read().await;
    let bed = Bed::new(1, &json!([shop(), cache(0)])).await;
    bed.gateway.start();
    bed.start();
    let (asks, others) = people("copy", 3);
    let (shop, mut redis) = (bed.shop_admin().await, bed.redis().await.unwrap());
    plant(&shop, &mut redis, &asks).await;
    plant(&shop, &mut redis, &others).await;
    let mut desk = bed.desk();
    let person = &asks[0];
    let path = ask(&mut desk, person).await;
    ready(&mut desk, &path).await;
    let archive = desk.get(&format!("{path}/archive")).await.bytes;
    for (table, rows) in [("customers", 1), ("orders", 2), ("mails", 1)] {
        let records = records(&archive, &format!("shop/{table}.json"));
        assert_eq!(records.len(), rows, "{table}: {records:?}");
    }
    let page = String::from_utf8(file(&archive, "shop/shop.html")).unwrap();
    assert!(page.contains(&person.id) && !page.contains(&asks[1].id));
    let manifest: Value = serde_json::from_slice(&file(&archive, "manifest.json")).unwrap();
    assert_eq!(manifest["targets"][0]["target"], "cache");
    assert_ne!(manifest["targets"][0]["records"], 0, "{manifest}");
    until("the request is closed", async || {
        desk.get(&path).await.body["state"] == "closed"
    })
    .await;
    for person in asks.iter().chain(&others) {
        assert_eq!(held(&shop, &mut redis, person).await, person.planted());
    }
    assert!(
        !bed.logged().contains("canary-copy"),
        "an identifier is in a log"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_withholds_secrets_and_lists_its_omissions() {
    let _alone = ALONE.read().await;
    let mut accounts = shop();
    accounts["withhold"] = json!(["customers.password_hash"]);
    let mut tokens = cache(0);
    tokens["withhold"] = json!(["*"]);
    let bed = Bed::new(1, &json!([accounts, tokens])).await;
    let mut config: Value = serde_json::from_slice(&std::fs::read(&bed.config).unwrap()).unwrap();
    config["acceptedOmissions"].as_array_mut().unwrap().push(
        json!({"target": "shop", "omission": "subscriber", "reason": "KeptKnowingly", "because": "tax law, ten years"}),
    );
    let workflow: Workflow = serde_json::from_value(config).unwrap();
    std::fs::write(&bed.config, workflow.to_json().unwrap()).unwrap();
    let person = Person::new("withhold".to_owned());
    let (shop, mut redis) = (bed.shop_admin().await, bed.redis().await.unwrap());
    plant(&shop, &mut redis, std::slice::from_ref(&person)).await;
    shop.batch_execute(
        "ALTER TABLE customers ADD password_hash text DEFAULT 'not-a-real-hash', ADD ssn text DEFAULT '000-00-0000';
         CREATE TABLE subscriber (email text PRIMARY KEY)",
    )
    .await
    .unwrap();
    bed.gateway.start();
    bed.start();
    let mut desk = bed.desk();
    let path = ask(&mut desk, &person).await;
    ready(&mut desk, &path).await;
    let request = desk.get(&path).await.body;
    let mut steps = request["steps"].as_array().unwrap().iter();
    let step = steps.find(|step| step["target"] == "shop").unwrap();
    assert_eq!(step["possibleSecrets"], json!(["customers.ssn"]));

    let archive = desk.get(&format!("{path}/archive")).await.bytes;
    let text = |name: &str| String::from_utf8(file(&archive, name)).unwrap();
    for name in zip::ZipArchive::new(Cursor::new(&archive))
        .unwrap()
        .file_names()
    {
        assert!(
            !name.starts_with("cache/") && !text(name).contains("not-a-real-hash"),
            "{name}"
        );
    }
    let customer = &records(&archive, "shop/customers.json")[0];
    assert_eq!(customer["password_hash"], json!({"withheld": true}));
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
const HELD_UP: &str = "pg_locks WHERE locktype = 'advisory' AND objid = 1 AND NOT granted
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";

/// Makes any session that inserts export chunk number `chunk` into the ledger wait until
/// [`abort_blocked_chunk`] is called.
async fn hold_up(ledger: &Postgres, piece: i32) {
    ledger
        .batch_execute(&format!(
            "SELECT pg_advisory_lock(1);
             CREATE FUNCTION public.wait() RETURNS trigger LANGUAGE plpgsql AS
                 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END';
             CREATE TRIGGER wait BEFORE INSERT ON ledger.piece FOR EACH ROW WHEN (NEW.number = {piece})
                 EXECUTE FUNCTION public.wait()"
        ))
        .await
        .unwrap();
}

async fn held_up(ledger: &Postgres) -> bool {
    let anybody = format!("SELECT EXISTS (SELECT FROM {HELD_UP})");
    ledger.query_one(&anybody, &[]).await.unwrap().get(0)
}

/// Terminates the blocked session, so that its chunk is never stored, and removes the block.
async fn let_go(ledger: &Postgres) {
    ledger
        .batch_execute(&format!(
            "SELECT pg_terminate_backend(pid) FROM {HELD_UP};
             DROP FUNCTION public.wait CASCADE;
             SELECT pg_advisory_unlock(1)"
        ))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_dies_in_the_middle_leaves_nothing_half() {
    let _alone = ALONE.read().await;
    let bed = Bed::new(1, &json!([])).await;
    let person = Person::new("half".to_owned());
    fill(&bed.shop_admin().await, "letters", &person, 1_200).await;
    bed.targets(&json!([target(&bed, "letters")]));
    bed.gateway.start();
    let mut desk = bed.desk();
    let path = ask(&mut desk, &person).await;
    let ledger = bed.ledger_admin().await;
    hold_up(&ledger, 3).await;
    bed.start();
    for next in [Some(12), None] {
        until("the worker is blocked on the chunk", async || {
            held_up(&ledger).await
        })
        .await;
        bed.workers[0].process.kill();
        let_go(&ledger).await;
        if let Some(piece) = next {
            hold_up(&ledger, piece).await;
        }
        bed.start();
    }
    ready(&mut desk, &path).await;
    let archive = desk.get(&format!("{path}/archive")).await.bytes;
    let mut all: Vec<i64> = records(&archive, "letters/letters.json")
        .iter()
        .map(|r| r["n"].as_i64().unwrap())
        .collect();
    all.sort_unstable();
    assert_eq!(all, (1..=1_200).collect::<Vec<_>>());
}

/// The worker must stream an export instead of holding all of it in memory. `scripts/bench` selects
/// this test by name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: an export of a hundred megabytes from eight targets"]
async fn a_hundred_megabytes_from_eight_targets_take_little_memory() {
    let _alone = ALONE.write().await;
    let bed = Bed::new(1, &json!([])).await;
    let person = Person::new("large".to_owned());
    let shop = bed.shop_admin().await;
    let tables: Vec<String> = (1..=8).map(|n| format!("part{n}")).collect();
    for table in &tables {
        fill(&shop, table, &person, 1_250).await;
    }
    let targets: Vec<Value> = tables.iter().map(|t| target(&bed, t)).collect();
    bed.targets(&json!(targets));
    bed.gateway.start();
    bed.start();
    let mut desk = bed.desk();
    until("the worker has loaded the targets", async || {
        bed.logged().matches("processing the target").count() >= 8
    })
    .await;
    let before = bed.workers[0].process.most_memory();
    let began = std::time::Instant::now();
    let path = ask(&mut desk, &person).await;
    ready(&mut desk, &path).await;
    let took = began.elapsed();
    let most = bed.workers[0].process.most_memory();
    println!(
        "100 MB from 8 targets ready after {} ms; worker peak RSS {} MiB, baseline {} MiB",
        took.as_millis(),
        most >> 10,
        before >> 10
    );
    let archive = desk.get(&format!("{path}/archive")).await.bytes;
    println!("fetched after {} ms", began.elapsed().as_millis());
    println!(
        "gateway peak RSS {} MiB",
        bed.gateway.most_memory() >> 10
    );
    for table in &tables {
        let records = records(&archive, &format!("{table}/{table}.json"));
        assert_eq!(records.len(), 1_250);
    }
    // Compare with the baseline, because an unoptimized binary itself uses more memory than the
    // exports.
    assert!(most - before < 30 << 10, "{before} KiB, then {most}");
}
