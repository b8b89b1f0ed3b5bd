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

use crate::bed::{Bed, cache, shop};
use crate::people::{Person, file, plant, targets};
use crate::servers::until;
use crate::{ALONE, checker, drained};

/// The number of requests that are submitted whenever the backlog is empty.
const ASKING: usize = 24;

/// Slows down every deletion, so that SIGTERM reaches a worker in the middle of a batch.
const SLOW: &str = "
    CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.1); RETURN NULL; END $$;
    CREATE TRIGGER slow BEFORE DELETE ON customers FOR EACH STATEMENT EXECUTE FUNCTION slow();";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_asked_to_end_loses_nothing_and_has_nothing_done_twice() {
    scale_in(100).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: a thousand workers are stopped in the middle of a batch"]
async fn a_thousand_are_asked_to_end() {
    scale_in(1_000).await;
}

/// The state shared by the loops that restart the two workers.
struct Crowd<'a> {
    bed: &'a Bed,
    ledger: Client,
    asked: Mutex<BTreeMap<Uuid, Person>>,
    /// The number of shutdowns that remain.
    left: AtomicUsize,
}

async fn scale_in(times: usize) {
    let _alone = ALONE.read().await;
    let bed = Bed::new(2, &serde_json::json!([shop(), cache(0)])).await;
    checker::install(&bed).await;
    bed.shop_admin().await.batch_execute(SLOW).await.unwrap();
    let others: Vec<Person> = (0..9).map(|n| Person::new(format!("other-{n}"))).collect();
    plant(
        &bed.shop_admin().await,
        &mut bed.redis().await.unwrap(),
        &others,
    )
    .await;
    let seed: u64 = rand::random::<u32>().into();
    println!("seed {seed}");
    let crowd = Crowd {
        ledger: bed.ledger_admin().await,
        bed: &bed,
        asked: Mutex::default(),
        left: AtomicUsize::new(times),
    };
    let began = Instant::now();
    tokio::join!(crowd.come_and_go(0, seed), crowd.come_and_go(1, seed + 1));
    let took = began.elapsed();
    let asked = crowd.asked.into_inner().unwrap();
    bed.start();
    drained(&bed, &asked).await;
    println!(
        "{times} workers stopped within {:.1} s, while {} subjects were erased from two targets",
        took.as_secs_f64(),
        asked.len()
    );
    checker::check_ends(&bed, &asked, &others).await;
    checker::check_once(&bed, &asked).await;
    // The workers must have reported their batch durations, from which the autoscaler computes the
    // number of workers.
    let sql = "SELECT longest FROM ledger.pace WHERE target = 'shop' AND spent > 0 AND fresh > 0";
    let longest: f64 = bed
        .ledger_admin()
        .await
        .query_one(sql, &[])
        .await
        .unwrap()
        .get(0);
    assert!(longest >= 0.1, "{longest} s, but every batch takes at least 0.1 s");
}

impl Crowd<'_> {
    /// Repeatedly starts the worker at `index`, and sends it SIGTERM while it holds leases.
    async fn come_and_go(&self, place: usize, seed: u64) {
        let mut dice = StdRng::seed_from_u64(seed);
        let worker = &self.bed.workers[place];
        let name = ["a", "b"][place];
        let counted = |left: usize| left.checked_sub(1);
        loop {
            worker.process.start();
            until("the worker holds a lease", async || {
                self.see_to_work().await;
                self.left.load(Ordering::Relaxed) == 0 || self.held(name).await > 0
            })
            .await;
            let order = (Ordering::Relaxed, Ordering::Relaxed);
            if self.left.fetch_update(order.0, order.1, counted).is_err() {
                return;
            }
            // Vary the point in the batch at which the signal arrives.
            tokio::time::sleep(Duration::from_millis(dice.random_range(0..120))).await;
            worker.process.signal(Signal::SIGTERM);
            until("the worker has exited", async || worker.process.ended().is_some()).await;
            assert_eq!(worker.process.ended(), Some(true), "the worker must exit successfully");
            assert_eq!(
                self.held(name).await,
                0,
                "the worker must complete or release its steps"
            );
        }
    }

    async fn held(&self, name: &str) -> i64 {
        let sql = "SELECT count(*) FROM ledger.step WHERE state = 'leased' AND worker = $1";
        self.ledger.query_one(sql, &[&name]).await.unwrap().get(0)
    }

    /// Submits more requests if all steps are done.
    async fn see_to_work(&self) {
        let sql = "SELECT count(*) FROM ledger.step WHERE state <> 'done'";
        let open: i64 = self.ledger.query_one(sql, &[]).await.unwrap().get(0);
        if open > 0 {
            return;
        }
        let people: Vec<Person> = (0..ASKING)
            .map(|_| Person::new(format!("canary-{}", Uuid::new_v4())))
            .collect();
        let mut redis = self.bed.redis().await.unwrap();
        plant(&self.bed.shop_admin().await, &mut redis, &people).await;
        let wanted = targets(&serde_json::json!([shop(), cache(0)]));
        let asked = file(self.bed, &wanted, &people).await;
        self.asked.lock().unwrap().extend(asked);
    }
}
