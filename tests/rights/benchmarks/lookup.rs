//! The case `lookup` of `make bench-rights`: the latency of lookups in a large suppression list, and
//! their success rate across failovers.

use std::time::Duration;

use domicile::ledger::encryption::Keyring;
use domicile_test_support::bench_results::{BenchResult, format_table, percentile};
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{env_or, write_results};
use crate::gateway::fixture::{GatewayFixture, RunningGateway};
use crate::gateway_client::{GatewayClient, GatewayResponse};
use crate::ledger::failover_pair::FailoverPair;
use crate::with_timeout;

const LOOKUP_INTERVAL: Duration = Duration::from_millis(5);
/// A response that arrives later after its scheduled start counts as a failure.
const RESPONSE_DEADLINE: Duration = Duration::from_secs(1);
const BATCH_SIZE: u32 = 1_000;

async fn start_fixture() -> GatewayFixture {
    let fixture = GatewayFixture::new().await;
    fixture.kube.grant("website", &["create", "lookup"]);
    let superuser = fixture.superuser().await;
    for sql in [
        "ALTER SYSTEM SET log_min_duration_statement = -1",
        "SELECT pg_reload_conf()",
    ] {
        superuser.batch_execute(sql).await.unwrap();
    }
    fixture
}

async fn look_up(
    client: &mut GatewayClient,
    customers: impl IntoIterator<Item = u32>,
) -> GatewayResponse {
    let subjects: Value = customers
        .into_iter()
        .map(|id| json!({"customerId": id}))
        .collect();
    client
        .post("/v1/lookups", &json!({"subjects": subjects}))
        .await
}

fn count_listed(response: &GatewayResponse) -> usize {
    let results = response.body["results"]
        .as_array()
        .unwrap_or_else(|| panic!("{response:?}"));
    results
        .iter()
        .filter(|result| result["optedOut"] != json!([]))
        .count()
}

/// Lists the customers with an even ID below `customers`, and fills the list up with hashes that are
/// spread evenly over the key space.
async fn fill_list(fixture: &GatewayFixture, entries: u32, customers: u32) {
    let keyring = Keyring::load(&fixture.keys_dir()).unwrap();
    let hashes = Vec::from_iter(
        (0..customers)
            .step_by(2)
            .map(|id| keyring.hash("customerId", &id.to_string())[..16].to_vec()),
    );
    let sql = "INSERT INTO ledger.suppression (hash, request, since, purposes) \
        SELECT hash, encode(hash, 'hex')::uuid, now(), '{sale,advertising}' FROM ( \
            SELECT substring(int8send((n << 32) / $1::int8) FROM 5) || int8send(n) || int4send(0) \
            FROM (SELECT generate_series(0, $1::int8 - 1)) s (n) UNION ALL SELECT unnest($2::bytea[])) h (hash)";
    let superuser = fixture.superuser().await;
    superuser
        .execute(sql, &[&i64::from(entries - customers / 2), &hashes])
        .await
        .unwrap();
    for sql in ["VACUUM ANALYZE ledger.suppression", "CHECKPOINT"] {
        superuser.batch_execute(sql).await.unwrap();
    }
}

async fn measure_latency(entries: u32, lookups: u32) -> [BenchResult; 2] {
    let fixture = start_fixture().await;
    fill_list(&fixture, entries, lookups * 2).await;
    let gateway = fixture.start_gateway(&[]).await;
    let mut client = gateway.client("website-token");
    let mut millis = Vec::new();
    for id in 0..lookups {
        let start = Instant::now();
        let response = look_up(&mut client, [id]).await;
        millis.push(start.elapsed().as_secs_f64() * 1e3);
        assert_eq!(count_listed(&response), usize::from(id.is_multiple_of(2)));
    }
    let mut rates = Vec::new();
    for first in (lookups..lookups * 2).step_by(BATCH_SIZE as usize) {
        let start = Instant::now();
        let response = look_up(&mut client, first..first + BATCH_SIZE).await;
        rates.push(f64::from(BATCH_SIZE) / start.elapsed().as_secs_f64());
        assert_eq!(count_listed(&response), BATCH_SIZE as usize / 2);
    }
    [
        BenchResult::new("lookup/latency", "ms", &[percentile(&millis, 99).unwrap()]).unwrap(),
        BenchResult::new("lookup/rate", "subjects/s", &rates).unwrap(),
    ]
}

#[derive(Clone, Copy, Debug, Default)]
struct LookupCounts {
    sent: u32,
    failed: u32,
    late: u32,
}

/// Looks up the customers on a fixed schedule until the receiver is dropped. Panics if a result
/// lacks an opt-out that was acknowledged before its `asOf`.
fn spawn_lookups(
    gateway: &RunningGateway,
    customers: u32,
    acknowledged: watch::Receiver<Vec<Timestamp>>,
) -> watch::Receiver<LookupCounts> {
    let mut client = gateway.client("website-token");
    let (sender, counts) = watch::channel(LookupCounts::default());
    tokio::spawn(async move {
        let mut schedule = tokio::time::interval(LOOKUP_INTERVAL);
        loop {
            let due_at = schedule.tick().await;
            let response = tokio::select! {
                biased;
                () = sender.closed() => return,
                response = look_up(&mut client, 0..customers) => response,
            };
            if response.status == 200 {
                let as_of: Timestamp = response.body["asOf"].as_str().unwrap().parse().unwrap();
                let expected = acknowledged.borrow().partition_point(|at| *at < as_of);
                assert!(count_listed(&response) >= expected, "{response:?}");
            }
            sender.send_modify(|counts| {
                counts.sent += 1;
                counts.failed += u32::from(response.status != 200);
                counts.late +=
                    u32::from(response.status == 200 && due_at.elapsed() > RESPONSE_DEADLINE);
            });
        }
    });
    counts
}

/// Runs lookups for the duration `phase` before each failover, and again while there is no primary.
async fn run_failovers(failovers: u32, phase: Duration) -> LookupCounts {
    let fixture = start_fixture().await;
    let mut pair = FailoverPair::start_synchronous(&fixture.postgres, &fixture.ca).await;
    let mut workflow = fixture.workflow();
    workflow.ledger.hosts = pair.hosts();
    std::fs::write(
        fixture.dir.path().join("workflow.json"),
        serde_json::to_vec(&workflow).unwrap(),
    )
    .unwrap();
    let gateway = fixture.start_gateway(&[]).await;
    let acknowledged = watch::Sender::new(Vec::new());
    let mut counts = spawn_lookups(&gateway, failovers, acknowledged.subscribe());
    let mut run_phase = async || {
        let (start, sent_before) = (Instant::now(), counts.borrow().sent);
        // The first lookup may have started in the previous phase.
        let is_over =
            |counts: &LookupCounts| counts.sent >= sent_before + 2 && start.elapsed() >= phase;
        *counts.wait_for(is_over).await.unwrap()
    };
    for id in 0..failovers {
        run_phase().await;
        let opt_out = json!({"kind": "opt-out", "identifiers": {"customerId": id}});
        assert_eq!(
            gateway
                .client("website-token")
                .submit(None, &opt_out)
                .await
                .status,
            201
        );
        acknowledged.send_modify(|times| times.push(Timestamp::now()));
        pair.primary().kill();
        run_phase().await;
        pair.fail_over().await;
    }
    run_phase().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_succeed_without_a_primary() {
    with_timeout(async { assert_eq!(run_failovers(1, Duration::ZERO).await.failed, 0) }).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-rights"]
async fn latency_and_success() {
    let counts = run_failovers(env_or("KILLS", 10), Duration::from_secs(2)).await;
    let success = 100.0 - 100.0 * f64::from(counts.failed + counts.late) / f64::from(counts.sent);
    let mut results = vec![BenchResult::new("lookup/success", "%", &[success]).unwrap()];
    results.extend(measure_latency(env_or("ENTRIES", 10_000_000), 10_000).await);
    print!("\n{counts:?}\n{}", format_table(&results));
    write_results(&results);
}
