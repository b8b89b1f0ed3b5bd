//! Benchmarks of erasures in large tables (`make bench-lifecycle`).

use std::time::{Duration, Instant, SystemTime};

use domicile_test_support::bench_results::percentile;
use domicile_test_support::bench_run::{Samples, env_or, is_selected};
use serde_json::json;
use tokio_postgres::Client;

use crate::checker::count_open_requests;
use crate::fixture::{WorkerFixture, shop_target};
use crate::servers::wait_until;
use crate::slow_erasures::{exists, submit};
use crate::wait_for_requests_to_end;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make bench-lifecycle"]
async fn lifecycle() {
    let (runs, rows, mut samples) = (
        env_or("RUNS", 3),
        env_or("ROWS", 10_000_000),
        Samples::default(),
    );
    for _ in (0..runs).filter(|_| is_selected("subject")) {
        measure_large_subject(rows, &mut samples).await;
    }
    if is_selected("latency") {
        let sql = |rows| {
            format!(
                "INSERT INTO mails (address) SELECT 'canary-' || g / 10 || '@example.org' FROM generate_series(1, {rows}) g"
            )
        };
        let (small, large) = (
            start_shop(&sql(rows / 20)).await,
            start_shop(&sql(rows * 5)).await,
        );
        for run in 0..runs {
            let latency = median_latency(&large, rows / 2, run).await;
            samples.add("erasure/latency", "s", latency);
            samples.add(
                "erasure/latency-ratio",
                "times",
                latency / median_latency(&small, rows / 200, run).await,
            );
        }
    }
}

async fn start_shop(load_sql: &str) -> (WorkerFixture, Client) {
    let mut target = shop_target();
    target["system"]["dataMap"] =
        json!([{"table": "mails", "columns": ["order_n"], "subjectData": "None"}]);
    let fixture = WorkerFixture::new(1, &json!([target])).await;
    let shop = fixture.shop_admin().await;
    // The load skips the checks of foreign keys.
    for sql in [
        &format!("SET LOCAL session_replication_role = replica; {load_sql}"),
        "VACUUM (ANALYZE)",
        "CHECKPOINT",
    ] {
        shop.batch_execute(sql).await.unwrap();
    }
    fixture.start_workers();
    wait_for_requests_to_end(&fixture, &submit(&fixture, [u32::MAX]).await).await;
    (fixture, shop)
}

/// Erases 100 of the shop's `subjects`, one after another.
async fn median_latency((fixture, shop): &(WorkerFixture, Client), subjects: u32, run: u32) -> f64 {
    let (ledger, mut latencies) = (fixture.ledger_admin().await, Vec::new());
    for number in (0..100).map(|index| subjects / 100 * index + run) {
        let (started_at, ids) = (
            Instant::now(),
            Vec::from_iter(submit(fixture, [number]).await.into_keys()),
        );
        while count_open_requests(&ledger, &ids).await.unwrap() > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        latencies.push(started_at.elapsed().as_secs_f64());
        assert!(
            !exists(
                shop,
                &format!("FROM mails WHERE address = 'canary-{number}@example.org'")
            )
            .await
        );
    }
    percentile(&latencies, 50).unwrap()
}

async fn measure_large_subject(rows: u32, samples: &mut Samples) {
    const ATTEMPT_SQL: &str = "SELECT min(xact_start) FROM pg_stat_activity WHERE usename = 'eraser_a' AND backend_xid IS NOT NULL AND xact_start < now() - interval '1 s'";
    let load_sql = format!(
        "INSERT INTO customers SELECT 'canary-' || g FROM generate_series(0, 100) g; \
         INSERT INTO orders (customer_id) SELECT 'canary-0' FROM generate_series(1, {rows}); ALTER TABLE mails ADD order_n bigint UNIQUE REFERENCES orders"
    );
    let baseline = {
        let (_fixture, shop) = start_shop(&load_sql).await;
        let started_at = Instant::now();
        shop.batch_execute("DELETE FROM orders WHERE customer_id = 'canary-0'; DELETE FROM customers WHERE id = 'canary-0'").await.unwrap();
        started_at.elapsed()
    };
    let (fixture, shop) = start_shop(&load_sql).await;
    let (ledger, submitted_at) = (fixture.ledger_admin().await, SystemTime::now());
    let [large, others] = [submit(&fixture, [0]).await, submit(&fixture, 1..=100).await]
        .map(|requests| Vec::from_iter(requests.into_keys()));
    let mut attempt_at = submitted_at;
    wait_until("the subject is erased", async || {
        attempt_at = shop
            .query_one(ATTEMPT_SQL, &[])
            .await
            .unwrap()
            .get::<_, Option<SystemTime>>(0)
            .unwrap_or(attempt_at);
        count_open_requests(&ledger, &large).await.unwrap() == 0
    })
    .await;
    samples.add(
        "erasure/large-ratio",
        "times",
        attempt_at.elapsed().unwrap().div_duration_f64(baseline),
    );
    samples.add(
        "erasure/large-time",
        "s",
        submitted_at.elapsed().unwrap().as_secs_f64(),
    );
    samples.add(
        "erasure/others-open",
        "count",
        u32::try_from(count_open_requests(&ledger, &others).await.unwrap())
            .unwrap()
            .into(),
    );
    assert!(!exists(&shop, "FROM orders").await);
}
