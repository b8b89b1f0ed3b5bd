//! Measures how fast the desk serves its task list, and its availability while the ledger fails
//! over (`make bench-desk`).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use domicile::api::names::rights::{Role, role};
use domicile::ledger::{EncryptedSubmission, Ledger};
use domicile::requests::model::{Identifiers, PrivacyRequestKind, Submission};
use domicile::rules::deadlines::compute_deadlines;
use domicile::shared::postgres::tls_client_config;
use domicile_test_support::bench_results::{BenchResult, format_table, percentile};
use jiff::{Timestamp, ToSpan as _, Unit};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{env_or, is_selected, portal, write_results};
use crate::claiming::Claiming as _;
use crate::desk::browser::driver::Browser;
use crate::desk::browser::scenario::{DeskServer, sample_targets};
use crate::desk::fixture::{new_desk, read_only_user};
use crate::ledger::failover_pair::FailoverPair;
use crate::ledger::fixture::new_deletion;
use crate::ledger::ledger_fixture::LedgerFixture;
use crate::ledger::{REGION, absent_result};
use crate::servers::TestCa;

/// The number of requests per submission.
const BATCH_SIZE: u32 = 1_000;
const LEASE_DURATION: Duration = Duration::from_secs(30);
/// The interval between page loads during failovers. Idle workers poll at the same interval.
const PAGE_LOAD_INTERVAL: Duration = Duration::from_millis(50);
const PAGE_LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Submits `open` requests with receipt times spread over the last 40 days. 96% are deletions that
/// workers can process; the rest wait for staff.
async fn seed_requests(fixture: &LedgerFixture, open: u32) {
    for offset in (0..open).step_by(BATCH_SIZE as usize) {
        let batch = encrypted_submissions(fixture, offset..open.min(offset + BATCH_SIZE));
        fixture
            .gateway
            .submit(&batch, &sample_targets())
            .await
            .unwrap();
    }
    let vacuum = "VACUUM ANALYZE ledger.request, ledger.step, ledger.closed";
    fixture.superuser.batch_execute(vacuum).await.unwrap();
}

fn encrypted_submissions(fixture: &LedgerFixture, numbers: Range<u32>) -> Vec<EncryptedSubmission> {
    numbers
        .map(|n| {
            let hours = i64::from(n) % 960;
            let received_at = Timestamp::now().checked_sub(hours.hours()).unwrap();
            let filing = Submission {
                kind: match n % 100 {
                    0 => PrivacyRequestKind::Correction,
                    1 => PrivacyRequestKind::OptOut,
                    _ => PrivacyRequestKind::Deletion,
                },
                needs_approval: matches!(n % 100, 2 | 3),
                received_at: received_at.round(Unit::Millisecond).unwrap(),
                identifiers: Identifiers::from_iter([("email", format!("{n}@mail.example"))]),
                ..new_deletion("")
            };
            let clocks =
                compute_deadlines(&filing.regimes, filing.kind, filing.received_at).unwrap();
            let (acknowledge_by, answer_by) = (clocks.acknowledge_by, clocks.answer_by);
            fixture
                .keyring
                .encrypt_submission(&filing, acknowledge_by, answer_by)
                .unwrap()
        })
        .collect()
}

fn http_client() -> reqwest::Client {
    let tls = tls_client_config(Some(TestCa::new().pem.as_bytes()), None).unwrap();
    let client = reqwest::Client::builder().tls_backend_preconfigured(tls);
    client
        .no_proxy()
        .timeout(PAGE_LOAD_TIMEOUT)
        .build()
        .unwrap()
}

/// Measures the milliseconds until the server has delivered the start page, and until Chromium's
/// first contentful paint.
async fn measure_first_page(open: u32, runs: usize) -> Vec<BenchResult> {
    let fixture = LedgerFixture::with_targets(&sample_targets()).await;
    seed_requests(&fixture, open).await;
    let hosts = [&*fixture.postgres.address];
    let site = DeskServer::start(new_desk(&fixture, &hosts, read_only_user(true, true))).await;
    let (http, mut server_times) = (http_client(), Vec::new());
    // The first 20 requests open connections and are not measured.
    for n in 0..runs * 5 + 20 {
        let started_at = Instant::now();
        let page = http.get(&site.url).send().await.unwrap();
        let page = page.error_for_status().unwrap().text().await.unwrap();
        let elapsed = started_at.elapsed();
        assert!(page.contains("id=\"rows\""), "{page}");
        if n >= 20 {
            server_times.push(elapsed.as_secs_f64() * 1e3);
        }
    }
    let (browser, mut paint_times) = (Browser::launch().await, Vec::new());
    for n in 0..runs + 5 {
        browser.navigate(&site.url).await;
        let paint_script = "return new Promise(seen => new PerformanceObserver(list => {
            for (const it of list.getEntries()) if (it.name === 'first-contentful-paint') seen(it.startTime)
        }).observe({ type: 'paint', buffered: true }))";
        let elapsed = browser.execute_script(paint_script).await.as_f64().unwrap();
        if n >= 5 {
            paint_times.push(elapsed);
        }
    }
    let mut results = Vec::new();
    for (name, samples) in [("first/server", server_times), ("first/shown", paint_times)] {
        let p99 = percentile(&samples, 99).unwrap();
        results.push(BenchResult::new(name, "ms", &samples).unwrap());
        results.push(BenchResult::new(&format!("{name}/p99"), "ms", &[p99]).unwrap());
    }
    results
}

/// Measures submission throughput relative to a ledger that does not write the desk's search
/// hashes. The two ledgers alternate, because both slow down as they grow.
async fn measure_submission_ratio(runs: usize) -> BenchResult {
    let (with_search, without_search) = (
        LedgerFixture::with_targets(&sample_targets()).await,
        LedgerFixture::with_targets(&sample_targets()).await,
    );
    let disable_search =
        "CREATE RULE nothing AS ON INSERT TO ledger.subject_index DO INSTEAD NOTHING";
    without_search
        .superuser
        .batch_execute(disable_search)
        .await
        .unwrap();
    let mut ratios = Vec::new();
    for run in 0..u32::try_from(runs).unwrap() {
        let mut elapsed = [Duration::ZERO; 2];
        for (fixture, elapsed) in [&with_search, &without_search]
            .into_iter()
            .zip(&mut elapsed)
        {
            for batch in 0..10 {
                let offset = (run * 10 + batch) * BATCH_SIZE;
                let submissions = encrypted_submissions(fixture, offset..offset + BATCH_SIZE);
                let started_at = Instant::now();
                fixture
                    .gateway
                    .submit(&submissions, &sample_targets())
                    .await
                    .unwrap();
                *elapsed += started_at.elapsed();
            }
        }
        println!(
            "10,000 submissions took {:?}, and {:?} without search hashes",
            elapsed[0], elapsed[1]
        );
        ratios.push(elapsed[1].as_secs_f64() / elapsed[0].as_secs_f64());
    }
    BenchResult::new("filing/ratio", "times", &ratios).unwrap()
}

/// Claims and finishes steps until `stop` is set, ignoring ledger errors.
async fn run_worker(worker: Ledger, target: String, stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::Relaxed) {
        let claimed = worker
            .claim_erasures(&target, REGION, "bench", 100, LEASE_DURATION)
            .await;
        let claimed = claimed.unwrap_or_default();
        if claimed.is_empty() {
            // The ledger is unavailable or has no work.
            sleep(PAGE_LOAD_INTERVAL).await;
        }
        let results: Vec<_> = claimed.iter().map(absent_result).collect();
        // If the result is lost, the step is claimed again when its lease expires.
        let _ = worker.finish_steps(&results).await;
    }
}

/// Measures the percentage of successful page loads while workers process deletions and the primary
/// is killed `kills` times.
async fn measure_availability(open: u32, kills: u32) -> Vec<BenchResult> {
    let fixture = LedgerFixture::with_targets(&sample_targets()).await;
    seed_requests(&fixture, open).await;
    let mut pair = FailoverPair::start(&fixture.postgres, &fixture.postgres.ca).await;
    let hosts = pair.hosts();
    let site = DeskServer::start(new_desk(
        &fixture,
        &[&hosts[0], &hosts[1]],
        read_only_user(true, true),
    ))
    .await;
    let mut database = fixture.postgres.database("w");
    database.hosts = hosts;
    let (name, stop) = (role("w", Role::Worker), Arc::new(AtomicBool::new(false)));
    let mut workers = JoinSet::new();
    for system in sample_targets() {
        let worker =
            Ledger::new(&database, &name, &fixture.postgres.path(&name), 2, "bench").unwrap();
        workers.spawn(run_worker(worker, system.name, stop.clone()));
    }
    let request_id = fixture.superuser.query_one(
        "SELECT id FROM ledger.request WHERE state = 'awaiting-approval' LIMIT 1",
        &[],
    );
    let request_id: uuid::Uuid = request_id.await.unwrap().get(0);
    let pages = [
        "/".to_owned(),
        "/open".to_owned(),
        format!("/requests/{request_id}"),
        "/?what=approve".to_owned(),
    ];
    let loader = tokio::spawn(load_pages(site.url.clone(), pages, stop.clone()));
    let mut recovery_times = Vec::new();
    for _ in 0..kills {
        let started_at = Instant::now();
        pair.fail_over().await;
        recovery_times.push(started_at.elapsed().as_secs_f64());
    }
    stop.store(true, Ordering::Relaxed);
    let (times, failures) = loader.await.unwrap();
    workers.join_all().await;
    println!(
        "{} pages loaded, failures: {failures:?}; a standby was streaming again after {recovery_times:.1?} s",
        times.len()
    );
    let failed: u32 = failures.values().sum();
    let total = f64::from(u32::try_from(times.len()).unwrap() + failed);
    let success_percent = 100.0 - 100.0 * f64::from(failed) / total;
    let p99 = percentile(&times, 99).unwrap();
    vec![
        BenchResult::new("loads", "%", &[success_percent]).unwrap(),
        BenchResult::new("loads/latency", "ms", &times).unwrap(),
        BenchResult::new("loads/latency/p99", "ms", &[p99]).unwrap(),
    ]
}

/// Requests pages at a fixed rate without waiting for earlier responses. Returns the latency of
/// each successful load in milliseconds, and a count for each error message.
async fn load_pages(
    site: String,
    pages: [String; 4],
    stop: Arc<AtomicBool>,
) -> (Vec<f64>, BTreeMap<String, u32>) {
    let (http, mut in_flight) = (http_client(), JoinSet::new());
    let (mut ticker, mut pages) = (interval(PAGE_LOAD_INTERVAL), pages.iter().cycle());
    ticker.set_missed_tick_behavior(MissedTickBehavior::Burst);
    while !stop.load(Ordering::Relaxed) {
        ticker.tick().await;
        let page = http.get(format!("{site}{}", pages.next().unwrap()));
        in_flight.spawn(async move {
            let started_at = Instant::now();
            let page = page
                .send()
                .await
                .and_then(reqwest::Response::error_for_status);
            let text = match page {
                Ok(page) => page.text().await,
                Err(e) => Err(e),
            };
            match text {
                Ok(text) if text.contains("</html>") => {
                    Ok(started_at.elapsed().as_secs_f64() * 1e3)
                }
                Ok(_) => Err("truncated page".to_owned()),
                Err(e) => Err(e.without_url().to_string()),
            }
        });
    }
    let (mut times, mut failures) = (Vec::new(), BTreeMap::new());
    for result in in_flight.join_all().await {
        match result {
            Ok(elapsed) => times.push(elapsed),
            Err(error) => *failures.entry(error).or_insert(0) += 1,
        }
    }
    (times, failures)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-desk"]
async fn pages() {
    let cases = std::env::var("CASES").unwrap_or_default();
    let open = env_or("REQUESTS", 100_000);
    let mut results = Vec::new();
    if is_selected(&cases, "first") {
        results.extend(measure_first_page(open, env_or("RUNS", 200) as usize).await);
    }
    if is_selected(&cases, "loads") {
        results.extend(measure_availability(open, env_or("KILLS", 10)).await);
    }
    if is_selected(&cases, "filing") {
        results.push(measure_submission_ratio(10).await);
    }
    if is_selected(&cases, "portal/lost") {
        results.push(portal::lost().await);
    }
    if is_selected(&cases, "portal/code") {
        results.push(portal::code().await);
    }
    if is_selected(&cases, "portal/lookups") {
        results.extend(portal::lookups().await);
    }
    if is_selected(&cases, "portal/memory") {
        results.push(portal::memory().await);
    }
    assert!(
        !results.is_empty(),
        "CASES are first, loads, filing, portal"
    );
    print!("\n{}", format_table(&results));
    write_results(&results);
}
