//! The case `scan` of `make bench-rights`: what a worker's content scan finds, its speed relative to `COPY`, and its memory.

use std::process::Stdio;
use std::time::{Duration, Instant};

use domicile::ledger::encryption::Keyring;
use domicile::requests::content_scan::{ScanState, ScanStatus};
use domicile_test_support::bench_results::{BenchResult, format_table};
use tokio::process::Command;

use super::{env_or, write_results};
use crate::connectors::sql_fixture::SqlFixture;
use crate::verification::deployment::{Deployment, spawn_worker};

const ERASED_SUBJECTS: u32 = 1_000_000;
const PLANTED: u32 = 1_000;
const ROWS_PER_INSERT: u32 = 100_000;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const SCHEMA: &str = "CREATE TABLE customer (id int PRIMARY KEY, email text UNIQUE);
    INSERT INTO customer SELECT n, 'current' || n || '@example.com' FROM generate_series(1, 100000) n;
    CREATE TABLE event (id serial PRIMARY KEY, customer_id int NOT NULL, body text, payload jsonb, tags text[])";
const RULES: &str = "{resolve: {target: shop, table: customer, where: {email: email}, yields: {customerId: id}}, contentScan: {}, dataMap: [],
    erase: [{table: customer, where: {id: customerId}}, {table: event, follow: {customer_id: customer}}]}";

async fn list_erased_subjects(shop: &Deployment) {
    let (keyring, ledger) = (
        Keyring::load(&shop.ledger.keys_dir()).unwrap(),
        shop.ledger.superuser().await,
    );
    for sql in [
        "SET log_min_duration_statement = -1",
        "ALTER SYSTEM SET log_min_duration_statement = -1",
        "SELECT pg_reload_conf()",
    ] {
        ledger.batch_execute(sql).await.unwrap();
    }
    let hashes = (1..=ERASED_SUBJECTS).flat_map(|n| {
        [
            keyring.hash("email", &format!("erased{n}@example.com")),
            keyring.hash("customerId", &(ERASED_SUBJECTS + n).to_string()),
        ]
    });
    let sql = "INSERT INTO ledger.suppression (hash, request, since, erased, purposes) \
        SELECT hash, lpad(to_hex((n + 1) / 2), 32, '0')::uuid, now(), true, '{}' FROM unnest($1::bytea[]) WITH ORDINALITY AS h (hash, n)";
    ledger
        .execute(
            sql,
            &[&Vec::from_iter(hashes.map(|hash| hash[..16].to_vec()))],
        )
        .await
        .unwrap();
    ledger
        .batch_execute("VACUUM ANALYZE ledger.suppression")
        .await
        .unwrap();
}

/// Adds rows of about 1 KiB. Each has a UUID and one address, which is its customer's or a guest's in turn.
async fn grow(app: &SqlFixture, mebibytes: u32) {
    while app
        .query_value(&format!(
            "SELECT pg_relation_size('event') >> 20 < {mebibytes}"
        ))
        .await
        .starts_with('t')
    {
        app.execute(&format!("INSERT INTO event (customer_id, body, payload, tags)
             SELECT n, repeat('The parcel arrived on 2026-03-14, and the box was damaged. ', 12),
                 jsonb_build_object('trace', md5(n::text)::uuid, 'status', 'open', 'total', n,
                     'from', CASE n % 2 WHEN 0 THEN 'current' || n ELSE 'guest' || random() END || '@example.com'),
                 ARRAY['support', 'web', 'batch-' || n]
             FROM generate_series(1, {ROWS_PER_INSERT}) n")).await;
    }
    for sql in ["VACUUM ANALYZE event", "CHECKPOINT"] {
        app.execute(sql).await;
    }
}

/// Returns the seconds that `psql` takes to copy the scanned columns, over TLS like the worker.
async fn measure_copy(app: &SqlFixture) -> f64 {
    let mut psql = Command::new("psql");
    psql.arg(format!("{}?sslmode=require", app.url()))
        .args(["-Xc", "COPY customer TO STDOUT; COPY event TO STDOUT"])
        .env_remove("HOME")
        .stdout(Stdio::null());
    let started_at = Instant::now();
    assert!(psql.status().await.unwrap().success());
    started_at.elapsed().as_secs_f64()
}

/// Scans with a new worker. Returns the result, the seconds from claim to result, and the peak resident memory in MiB.
async fn measure_scan(shop: &mut Deployment) -> (ScanStatus, f64, f64) {
    shop.worker = spawn_worker(&shop.ledger);
    shop.start_scan().await;
    while matches!(
        shop.scan_status().await.state,
        ScanState::Pending | ScanState::Running
    ) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let status = shop.scan_status().await;
    assert_eq!(status.shortfall(), None);
    let seconds = shop
        .ledger
        .superuser()
        .await
        .query_one(
            "SELECT date_part('epoch', finished_at - started_at) FROM ledger.content_scan",
            &[],
        )
        .await
        .unwrap()
        .get(0);
    let process =
        std::fs::read_to_string(format!("/proc/{}/status", shop.worker.id().unwrap())).unwrap();
    let peak: f64 = process
        .split_once("VmHWM:")
        .unwrap()
        .1
        .split_whitespace()
        .next()
        .unwrap()
        .parse()
        .unwrap();
    (status, seconds, peak / 1024.0)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-rights"]
async fn content_scan() {
    let (app, size) = (
        SqlFixture::postgresql(SCHEMA).await,
        env_or("SCAN_MIB", 5 << 10),
    );
    let mut shop = Deployment::start(&app, RULES).await;
    list_erased_subjects(&shop).await;
    grow(&app, size / 10).await;
    let (_, _, small_memory) = measure_scan(&mut shop).await;
    grow(&app, size).await;
    let (mut ratios, mut speeds, mut memory, mut false_findings) =
        (Vec::new(), Vec::new(), Vec::new(), 0);
    for _ in 0..env_or("RUNS", 5) {
        let (copy_seconds, (status, seconds, peak)) =
            (measure_copy(&app).await, measure_scan(&mut shop).await);
        ratios.push(copy_seconds / seconds);
        speeds.push(f64::from(size) / seconds);
        memory.push(peak);
        false_findings += status.findings.len();
    }
    app.execute(&format!("UPDATE event SET body = concat(body, CASE n % 3 WHEN 0 THEN 'Reply to <' || upper(address) || '>.' END),
             payload = payload || jsonb_build_object('cc', ARRAY[CASE n % 3 WHEN 1 THEN E'Hello,\\n' || address END]),
             tags = tags || CASE n % 3 WHEN 2 THEN address END
         FROM generate_series(1, {PLANTED}) n, concat('erased', n * 997, '@example.com') address
         WHERE id = n * (SELECT max(id) / {PLANTED} FROM event)")).await;
    let found: u64 = measure_scan(&mut shop)
        .await
        .0
        .open_tasks()
        .map(|finding| finding.rows)
        .sum();
    let results = [
        ("found", "share", vec![found as f64 / f64::from(PLANTED)]),
        ("false-findings", "findings", vec![false_findings as f64]),
        ("ratio", "ratio", ratios),
        ("speed", "MiB/s", speeds),
        ("memory/small", "MiB", vec![small_memory]),
        ("memory", "MiB", memory),
    ];
    let results = results.map(|(name, unit, values)| {
        BenchResult::new(&format!("scan/{name}"), unit, &values).unwrap()
    });
    print!("\n{}", format_table(&results));
    write_results(&results);
    assert_eq!((found, false_findings), (PLANTED.into(), 0));
}
