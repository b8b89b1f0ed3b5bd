//! Measures how fast the desk serves its task list, and its availability while the ledger fails
//! over (`make bench-desk`).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use domicile::api::names::rights::{Role, role};
use domicile::ledger::model::{Submission, Identifiers, PrivacyRequestKind};
use domicile::ledger::{Ledger, EncryptedSubmission};
use domicile::rules::deadlines::clocks;
use domicile::shared::postgres::tls_client_config;
use jiff::{Timestamp, ToSpan as _, Unit};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::figures::{Figure, hundredth, table};
use super::{is_wanted, publish, setting};
use crate::desk::bed::{desk, visitor};
use crate::desk::browser::driver::Browser;
use crate::desk::browser::scene::{Site, systems};
use crate::ledger::bed::{Bed, filing};
use crate::ledger::desk::Desk;
use crate::ledger::{HERE, absent};
use crate::postgres_server::{Server, connect};
use crate::servers::{Authority, until};

/// The number of requests per submission.
const BATCH: u32 = 1_000;
const LEASE: Duration = Duration::from_secs(30);
/// The interval between page loads during failovers. Idle workers poll at the same interval.
const EVERY: Duration = Duration::from_millis(50);
const PATIENCE: Duration = Duration::from_secs(10);

/// Submits `open` requests with receipt times spread over the last 40 days. 96% are deletions that
/// workers can process; the rest wait for staff.
async fn fill(ledger: &Desk, open: u32) {
    for begin in (0..open).step_by(BATCH as usize) {
        let some = sealed(ledger, begin..open.min(begin + BATCH));
        ledger.gateway.submit(&some, &systems()).await.unwrap();
    }
    let tidy = "VACUUM ANALYZE ledger.request, ledger.step, ledger.closed";
    ledger.root.batch_execute(tidy).await.unwrap();
}

fn sealed(ledger: &Desk, numbers: Range<u32>) -> Vec<EncryptedSubmission> {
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
                ..filing("")
            };
            let clocks = compute_deadlines(&filing.regimes, filing.kind, filing.received_at).unwrap();
            let (first, last) = (clocks.acknowledge_by, clocks.answer_by);
            ledger.keyring.encrypt_submission(&filing, first, last).unwrap()
        })
        .collect()
}

fn client() -> reqwest::Client {
    let tls = tls_client_config(Some(Authority::new().pem.as_bytes()), None).unwrap();
    let client = reqwest::Client::builder().tls_backend_preconfigured(tls);
    client.no_proxy().timeout(PATIENCE).build().unwrap()
}

/// Measures the milliseconds until the server has delivered the start page, and until Chromium's
/// first contentful paint.
async fn first(open: u32, runs: usize) -> Vec<Figure> {
    let ledger = Desk::with(&systems()).await;
    fill(&ledger, open).await;
    let hosts = [&*ledger.bed.address];
    let site = Site::open(desk(&ledger, &hosts, visitor(true, true))).await;
    let (http, mut server) = (client(), Vec::new());
    // The first 20 requests open connections and are not measured.
    for n in 0..runs * 5 + 20 {
        let began = Instant::now();
        let page = http.get(&site.address).send().await.unwrap();
        let page = page.error_for_status().unwrap().text().await.unwrap();
        let took = began.elapsed();
        assert!(page.contains("id=\"rows\""), "{page}");
        if n >= 20 {
            server.push(took.as_secs_f64() * 1e3);
        }
    }
    let (browser, mut shown) = (Browser::open().await, Vec::new());
    for n in 0..runs + 5 {
        browser.go(&site.address).await;
        let painted = "return new Promise(seen => new PerformanceObserver(list => {
            for (const it of list.getEntries()) if (it.name === 'first-contentful-paint') seen(it.startTime)
        }).observe({ type: 'paint', buffered: true }))";
        let took = browser.run(painted).await.as_f64().unwrap();
        if n >= 5 {
            shown.push(took);
        }
    }
    let mut all = Vec::new();
    for (name, samples) in [("first/server", server), ("first/shown", shown)] {
        let p99 = hundredth(&samples, 99).unwrap();
        all.push(Figure::new(name, "ms", &samples).unwrap());
        all.push(Figure::new(&format!("{name}/p99"), "ms", &[p99]).unwrap());
    }
    all
}

/// Measures submission throughput relative to a ledger that does not write the desk's search
/// hashes. The two ledgers alternate, because both slow down as they grow.
async fn filing_ratio(runs: usize) -> Figure {
    let (ours, without) = (Desk::with(&systems()).await, Desk::with(&systems()).await);
    let nothing = "CREATE RULE nothing AS ON INSERT TO ledger.mention DO INSTEAD NOTHING";
    without.root.batch_execute(nothing).await.unwrap();
    let mut ratios = Vec::new();
    for run in 0..u32::try_from(runs).unwrap() {
        let mut took = [Duration::ZERO; 2];
        for (ledger, took) in [&ours, &without].into_iter().zip(&mut took) {
            for batch in 0..10 {
                let begin = (run * 10 + batch) * BATCH;
                let some = sealed(ledger, begin..begin + BATCH);
                let began = Instant::now();
                ledger.gateway.submit(&some, &systems()).await.unwrap();
                *took += began.elapsed();
            }
        }
        println!(
            "10,000 submissions took {:?}, and {:?} without search hashes",
            took[0], took[1]
        );
        ratios.push(took[1].as_secs_f64() / took[0].as_secs_f64());
    }
    Figure::new("filing/ratio", "times", &ratios).unwrap()
}

/// A primary and a standby that swap roles at each failover.
struct Turns<'a> {
    ledger: &'a Desk,
    standby: Server,
    /// Whether the original standby is currently the primary.
    turned: bool,
}

impl Turns<'_> {
    fn both(&self) -> (&Server, &Server) {
        let first: &Server = &self.ledger.bed;
        if self.turned {
            (&self.standby, first)
        } else {
            (first, &self.standby)
        }
    }

    /// Kills the primary, promotes the standby, and re-clones the old primary as the new standby.
    async fn kill(&mut self) {
        let (primary, standby) = self.both();
        primary.kill();
        let client = connect(&standby.as_superuser("postgres")).await.unwrap();
        let promoted = client.query_one("SELECT pg_promote()", &[]).await.unwrap();
        assert!(promoted.get::<_, bool>(0));
        std::fs::remove_dir_all(primary.data()).unwrap();
        Bed::copy(standby, primary).await;
        until("the new standby is streaming", async || {
            let streams = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND replay_lag IS NOT NULL";
            client.query_one(streams, &[]).await.unwrap().get::<_, i64>(0) == 1
        })
        .await;
        self.turned = !self.turned;
    }
}

/// Claims and finishes steps until `stop` is set, ignoring ledger errors.
async fn work(worker: Ledger, target: String, ended: Arc<AtomicBool>) {
    while !ended.load(Ordering::Relaxed) {
        let claimed = worker.claim_erasures(&target, HERE, "bench", 100, LEASE).await;
        let claimed = claimed.unwrap_or_default();
        if claimed.is_empty() {
            // The ledger is unavailable or has no work.
            sleep(EVERY).await;
        }
        let done: Vec<_> = claimed.iter().map(absent).collect();
        // If the result is lost, the step is claimed again when its lease expires.
        let _ = worker.finish_steps(&done).await;
    }
}

/// Measures the percentage of successful page loads while workers process deletions and the primary
/// is killed `kills` times.
async fn loads(open: u32, kills: u32) -> Vec<Figure> {
    let ledger = Desk::with(&systems()).await;
    fill(&ledger, open).await;
    let standby = ledger.bed.standby().await;
    let hosts = [&*ledger.bed.address, &standby.address].map(str::to_owned);
    let site = Site::open(desk(
        &ledger,
        &hosts.each_ref().map(|h| &**h),
        visitor(true, true),
    ))
    .await;
    let mut database = ledger.bed.database("w");
    database.hosts = hosts.to_vec();
    let (name, ended) = (role("w", Role::Worker), Arc::new(AtomicBool::new(false)));
    let mut working = JoinSet::new();
    for system in systems() {
        let worker = Ledger::new(&database, &name, &ledger.bed.path(&name), 2, "bench").unwrap();
        working.spawn(work(worker, system.name, ended.clone()));
    }
    let one = ledger.root.query_one(
        "SELECT id FROM ledger.request WHERE state = 'awaiting-approval' LIMIT 1",
        &[],
    );
    let one: uuid::Uuid = one.await.unwrap().get(0);
    let pages = [
        "/".to_owned(),
        "/open".to_owned(),
        format!("/requests/{one}"),
        "/?what=approve".to_owned(),
    ];
    let reading = tokio::spawn(read(site.address.clone(), pages, ended.clone()));
    let mut turns = Turns {
        ledger: &ledger,
        standby,
        turned: false,
    };
    let mut took = Vec::new();
    for _ in 0..kills {
        let began = Instant::now();
        turns.kill().await;
        took.push(began.elapsed().as_secs_f64());
    }
    ended.store(true, Ordering::Relaxed);
    let (times, failures) = reading.await.unwrap();
    working.join_all().await;
    println!(
        "{} pages loaded, failures: {failures:?}; a standby was streaming again after {took:.1?} s",
        times.len()
    );
    let failed: u32 = failures.values().sum();
    let all = f64::from(u32::try_from(times.len()).unwrap() + failed);
    let share = 100.0 - 100.0 * f64::from(failed) / all;
    let p99 = hundredth(&times, 99).unwrap();
    vec![
        Figure::new("loads", "%", &[share]).unwrap(),
        Figure::new("loads/latency", "ms", &times).unwrap(),
        Figure::new("loads/latency/p99", "ms", &[p99]).unwrap(),
    ]
}

/// Requests pages at a fixed rate without waiting for earlier responses. Returns the latency of
/// each successful load in milliseconds, and a count for each error message.
async fn read(
    site: String,
    pages: [String; 4],
    ended: Arc<AtomicBool>,
) -> (Vec<f64>, BTreeMap<String, u32>) {
    let (http, mut under_way) = (client(), JoinSet::new());
    let (mut pace, mut pages) = (interval(EVERY), pages.iter().cycle());
    pace.set_missed_tick_behavior(MissedTickBehavior::Burst);
    while !ended.load(Ordering::Relaxed) {
        pace.tick().await;
        let page = http.get(format!("{site}{}", pages.next().unwrap()));
        under_way.spawn(async move {
            let began = Instant::now();
            let page = page
                .send()
                .await
                .and_then(reqwest::Response::error_for_status);
            let text = match page {
                Ok(page) => page.text().await,
                Err(e) => Err(e),
            };
            match text {
                Ok(text) if text.contains("</html>") => Ok(began.elapsed().as_secs_f64() * 1e3),
                Ok(_) => Err("truncated page".to_owned()),
                Err(e) => Err(e.without_url().to_string()),
            }
        });
    }
    let (mut times, mut failures) = (Vec::new(), BTreeMap::new());
    for heard in under_way.join_all().await {
        match heard {
            Ok(took) => times.push(took),
            Err(why) => *failures.entry(why).or_insert(0) += 1,
        }
    }
    (times, failures)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-desk"]
async fn pages() {
    let cases = std::env::var("CASES").unwrap_or_default();
    let open = setting("REQUESTS", 100_000);
    let mut all = Vec::new();
    if is_wanted(&cases, "first") {
        all.extend(first(open, setting("RUNS", 200) as usize).await);
    }
    if is_wanted(&cases, "loads") {
        all.extend(loads(open, setting("KILLS", 10)).await);
    }
    if is_wanted(&cases, "filing") {
        all.push(filing_ratio(10).await);
    }
    assert!(!all.is_empty(), "CASES are first, loads, filing");
    print!("\n{}", table(&all));
    publish(&all);
}
