//! Tests starting and stopping workers while requests are in progress, as the autoscaler does.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio_postgres::Client;
use uuid::Uuid;

use crate::fixture::{WorkerFixture, cache_target, shop_target};
use crate::servers::wait_until;
use crate::subjects::{TestSubject, parse_targets, seed_data, submit_to_ledger};
use crate::{checker, wait_for_requests_to_end};

/// The number of requests that are submitted whenever the backlog is empty.
const REQUESTS_PER_REFILL: usize = 24;

/// Slows down every deletion, so that SIGTERM reaches a worker in the middle of a batch.
const SLOW_DELETE_SQL: &str = "
    CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.1); RETURN NULL; END $$;
    CREATE TRIGGER slow BEFORE DELETE ON customers FOR EACH STATEMENT EXECUTE FUNCTION slow();";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scale_in_neither_loses_nor_repeats_steps() {
    run_scale_in(20).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: a thousand workers are stopped in the middle of a batch"]
async fn soak_thousand_scale_ins() {
    run_scale_in(1_000).await;
}

/// The state shared by the loops that restart the two workers.
struct WorkerChurn<'a> {
    fixture: &'a WorkerFixture,
    ledger: Client,
    requests: Mutex<BTreeMap<Uuid, TestSubject>>,
    /// The number of shutdowns that remain.
    remaining_shutdowns: AtomicUsize,
}

async fn run_scale_in(shutdowns: usize) {
    let fixture = WorkerFixture::new(2, &serde_json::json!([shop_target(), cache_target(0)])).await;
    checker::install(&fixture).await;
    fixture
        .shop_admin()
        .await
        .batch_execute(SLOW_DELETE_SQL)
        .await
        .unwrap();
    let bystanders: Vec<TestSubject> = (0..9)
        .map(|n| TestSubject::new(format!("other-{n}")))
        .collect();
    seed_data(
        &fixture.shop_admin().await,
        &mut fixture.connect_redis().await.unwrap(),
        &bystanders,
    )
    .await;
    let seed: u64 = rand::random::<u32>().into();
    println!("seed {seed}");
    let churn = WorkerChurn {
        ledger: fixture.ledger_admin().await,
        fixture: &fixture,
        requests: Mutex::default(),
        remaining_shutdowns: AtomicUsize::new(shutdowns),
    };
    let start = Instant::now();
    tokio::join!(
        churn.restart_repeatedly(0, seed),
        churn.restart_repeatedly(1, seed + 1)
    );
    let elapsed = start.elapsed();
    let requests = churn.requests.into_inner().unwrap();
    fixture.start_workers();
    wait_for_requests_to_end(&fixture, &requests).await;
    println!(
        "{shutdowns} workers stopped within {:.1} s, while {} subjects were erased from two targets",
        elapsed.as_secs_f64(),
        requests.len()
    );
    checker::assert_erasures_complete(&fixture, &requests, &bystanders).await;
    checker::assert_executed_once(&fixture, &requests).await;
    // The workers must have reported their batch durations, from which the autoscaler computes the
    // number of workers.
    let sql =
        "SELECT longest FROM ledger.service_time WHERE target = 'shop' AND spent > 0 AND fresh > 0";
    let ledger = fixture.ledger_admin().await;
    let mut report = None;
    wait_until("the batch durations are reported", async || {
        report = ledger.query_opt(sql, &[]).await.unwrap();
        report.is_some()
    })
    .await;
    let longest: f64 = report.unwrap().get(0);
    assert!(
        longest >= 0.1,
        "{longest} s, but every batch takes at least 0.1 s"
    );
}

impl WorkerChurn<'_> {
    /// Repeatedly starts the worker at `index`, and sends it SIGTERM while it holds leases.
    async fn restart_repeatedly(&self, index: usize, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        let worker = &self.fixture.workers[index];
        let name = ["a", "b"][index];
        let decrement = |remaining: usize| remaining.checked_sub(1);
        loop {
            worker.process.start();
            wait_until("the worker holds a lease", async || {
                self.refill_backlog().await;
                self.remaining_shutdowns.load(Ordering::Relaxed) == 0
                    || self.count_leases(name).await > 0
            })
            .await;
            if self
                .remaining_shutdowns
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, decrement)
                .is_err()
            {
                return;
            }
            // Vary the point in the batch at which the signal arrives.
            tokio::time::sleep(Duration::from_millis(rng.random_range(0..120))).await;
            worker.process.signal(Signal::SIGTERM);
            wait_until("the worker has exited", async || {
                worker.process.exit_success().is_some()
            })
            .await;
            assert_eq!(
                worker.process.exit_success(),
                Some(true),
                "the worker must exit successfully"
            );
            assert_eq!(
                self.count_leases(name).await,
                0,
                "the worker must complete or release its steps"
            );
        }
    }

    async fn count_leases(&self, name: &str) -> i64 {
        let sql = "SELECT count(*) FROM ledger.step WHERE state = 'leased' AND worker = $1";
        self.ledger.query_one(sql, &[&name]).await.unwrap().get(0)
    }

    /// Submits more requests if all steps are done.
    async fn refill_backlog(&self) {
        let sql = "SELECT count(*) FROM ledger.step WHERE state <> 'done'";
        let open: i64 = self.ledger.query_one(sql, &[]).await.unwrap().get(0);
        if open > 0 {
            return;
        }
        let subjects: Vec<TestSubject> = (0..REQUESTS_PER_REFILL)
            .map(|_| TestSubject::new(format!("canary-{}", Uuid::new_v4())))
            .collect();
        let mut redis = self.fixture.connect_redis().await.unwrap();
        seed_data(&self.fixture.shop_admin().await, &mut redis, &subjects).await;
        let targets = parse_targets(&serde_json::json!([shop_target(), cache_target(0)]));
        let requests = submit_to_ledger(self.fixture, &targets, &subjects).await;
        self.requests.lock().unwrap().extend(requests);
    }
}
