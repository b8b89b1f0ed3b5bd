//! Tests worker processes against a real ledger and real targets, including under injected faults.
//!
//! `DOMICILE_SCHEDULES` sets the number of fault schedules (default: 3). `DOMICILE_SEED` sets the
//! seed of the first schedule; each schedule prints its seed when it starts.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::large_futures,
    reason = "tests fail by panicking, and each test is a single future that is polled in place"
)]

#[path = "../rights/gateway/client.rs"]
#[allow(
    dead_code,
    reason = "shared with the gateway's own tests, which use more of it"
)]
mod client;
#[path = "../servers/clusters.rs"]
mod clusters;
#[path = "../servers/mod.rs"]
mod servers;
#[path = "../servers/volume.rs"]
mod volume;

mod bed;
mod changes;
mod checker;
mod copies;
mod faults;
mod logs;
mod people;
mod relay;
mod scaling;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::unistd::User;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::sync::RwLock;
use uuid::Uuid;

use bed::{Bed, cache, redis_target, shop, shop_and_cache};
use checker::held;
use people::{Person, ask, file, people, plant, targets};
use servers::until;

/// Tests that assert on durations take the write lock, so that they have the CPU to themselves. All
/// others take the read lock.
static ALONE: RwLock<()> = RwLock::const_new(());

/// Starts the mount helper before the process drops root. Logging is not set up, because the tests
/// only inspect the logs of the gateway and the workers.
fn prepare(user: Option<&User>) {
    if let Some(user) = user {
        volume::prepare(user.uid.as_raw(), user.gid.as_raw());
    }
}

/// Waits until none of the requests is open, and returns the time that took.
async fn drained(bed: &Bed, asked: &BTreeMap<Uuid, Person>) -> Duration {
    let ids: Vec<Uuid> = asked.keys().copied().collect();
    let ledger = bed.ledger_admin().await;
    until("no request is open", async || {
        checker::open(&ledger, &ids).await.unwrap() == 0
    })
    .await
}

/// Returns the target, state and failure count of each step of a request, ordered by target.
async fn state(bed: &Bed, id: Uuid) -> Vec<(String, String, i32)> {
    let rows = bed
        .ledger_admin()
        .await
        .query(
            "SELECT l.target, s.state, s.failures FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
             WHERE s.request = $1 ORDER BY 1",
            &[&id],
        )
        .await
        .unwrap();
    rows.iter()
        .map(|r| (r.get(0), r.get(1), r.get(2)))
        .collect()
}

fn only(asked: &BTreeMap<Uuid, Person>) -> Uuid {
    *asked.keys().next().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_person_is_gone_with_proof_at_once() {
    let _alone = ALONE.read().await;
    let wanted = serde_json::json!([shop(), cache(0)]);
    let bed = Bed::new(1, &wanted).await;
    checker::install(&bed).await;
    bed.start();
    let (asks, others) = people("one", 12);
    let (shop, mut redis) = (bed.shop_admin().await, bed.redis().await.unwrap());
    plant(&shop, &mut redis, &asks).await;
    plant(&shop, &mut redis, &others).await;
    until("the worker is ready", async || {
        bed.workers[0]
            .get("/readyz")
            .await
            .is_some_and(|(s, _)| s == 200)
    })
    .await;
    let wanted = targets(&wanted);
    let mut all = BTreeMap::new();
    let mut took = Vec::new();
    for person in &asks {
        let asked = file(&bed, &wanted, std::slice::from_ref(person)).await;
        took.push(drained(&bed, &asked).await);
        all.extend(asked);
    }
    took.sort();
    println!("accepted -> closed, one at a time: {took:?}");
    checker::check(&bed, &all, &others).await;
    let worker = &bed.workers[0];
    assert_eq!(
        worker.metric("rights_propagation_seconds_count", "").await,
        2.0 * all.len() as f64
    );
    assert_eq!(worker.get("/livez").await.unwrap().0, 200);
}

/// A late writer repopulates the cache after the worker has erased it and verified that it is
/// empty.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_that_is_filled_again_is_erased_again() {
    let _alone = ALONE.read().await;
    let wanted = serde_json::json!([shop(), cache(2)]);
    let bed = Bed::new(1, &wanted).await;
    checker::install(&bed).await;
    bed.start();
    let (asks, others) = people("late", 3);
    let (shop, mut redis) = (bed.shop_admin().await, bed.redis().await.unwrap());
    plant(&shop, &mut redis, &asks).await;
    let asked = file(&bed, &targets(&wanted), &asks).await;
    let late = &asks[1];
    until("the cache is empty", async || {
        held(&shop, &mut redis, late).await.1 == 0
    })
    .await;
    let key = &late.keys()[0];
    redis::cmd("SET")
        .arg(key)
        .arg("stale")
        .exec_async(&mut redis)
        .await
        .unwrap();
    drained(&bed, &asked).await;
    let resurrections = bed.workers[0]
        .metric("rights_resurrections_total", "sink=\"cache\"")
        .await;
    assert_eq!(resurrections, 1.0);
    checker::check(&bed, &asked, &[]).await;
    drop(others);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_target_that_is_away_starves_nobody_and_is_found_again_at_once() {
    let _alone = ALONE.write().await;
    let nowhere = redis_target("nowhere", 0, &["x:{customerId}"]);
    let wanted = serde_json::json!([shop(), cache(0), nowhere]);
    let bed = Bed::new(1, &wanted).await;
    bed.start();
    let (asks, _) = people("away", 40);
    let (shop, mut redis) = (bed.shop_admin().await, bed.redis().await.unwrap());
    plant(&shop, &mut redis, &asks).await;
    let asked = file(&bed, &targets(&wanted), &asks).await;
    let ledger = bed.ledger_admin().await;
    let done = async |target: &'static str| -> i64 {
        let sql = "SELECT count(*) FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane
                   WHERE l.target = $1 AND s.state = 'done'";
        ledger.query_one(sql, &[&target]).await.unwrap().get(0)
    };
    let people = i64::try_from(asked.len()).unwrap();
    let took = until("the reachable targets are done", async || {
        done("shop").await + done("cache").await == 2 * people
    })
    .await;
    println!(
        "{people} subjects erased from two targets, with a third unreachable, in {} ms",
        took.as_millis()
    );
    assert_eq!(done("nowhere").await, 0);
    let worker = &bed.workers[0];
    assert!(
        worker
            .metric("rights_breaker_state", "sink=\"nowhere\"")
            .await
            > 0.0
    );
    let failures: i32 = ledger
        .query_one("SELECT max(failures) FROM ledger.step", &[])
        .await
        .unwrap()
        .get(0);
    assert_eq!(
        failures, 0,
        "an unreachable target must not count as a step failure"
    );
    let why = "SELECT trouble || ': ' || detail FROM ledger.lane
               WHERE target = 'nowhere' AND troubled_until > now()";
    until("the ledger records why the steps are waiting", async || {
        let rows = ledger.query(why, &[]).await.unwrap();
        rows.first()
            .is_some_and(|row| row.get::<_, String>(0).starts_with("unreachable: "))
    })
    .await;
    // Correct the URL to make the target reachable. The worker reads the credentials for every new
    // connection.
    let url = format!("redis://:r-secret@127.0.0.1:{}", bed.redis_port);
    std::fs::write(bed.dir.path().join("targets-a/nowhere/url"), url).unwrap();
    let took = drained(&bed, &asked).await;
    println!(
        "all closed {} ms after the target became reachable",
        took.as_millis()
    );
    assert!(took < Duration::from_secs(15));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_person_who_makes_the_target_fail_holds_up_nobody() {
    let _alone = ALONE.read().await;
    let wanted = serde_json::json!([shop()]);
    let bed = Bed::new(1, &wanted).await;
    let (asks, _) = people("poison", 60);
    let (shop, mut redis) = (bed.shop_admin().await, bed.redis().await.unwrap());
    plant(&shop, &mut redis, &asks).await;
    let poison = &asks[17];
    shop.batch_execute(&format!(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             IF OLD.id = '{}' THEN RAISE EXCEPTION 'no: %', OLD.id; END IF; RETURN OLD; END $$;
         CREATE TRIGGER refuse BEFORE DELETE ON customers FOR EACH ROW EXECUTE FUNCTION refuse();",
        poison.id
    ))
    .await
    .unwrap();
    let asked = file(&bed, &targets(&wanted), &asks).await;
    bed.start();
    let (bad, good): (BTreeMap<_, _>, BTreeMap<_, _>) =
        asked.into_iter().partition(|(_, p)| p.id == poison.id);
    let took = drained(&bed, &good).await;
    println!(
        "{} subjects erased despite one failing subject, in {} ms",
        good.len(),
        took.as_millis()
    );
    let id = only(&bad);
    until(
        "the failing step has failed more than once",
        async || state(&bed, id).await[0].2 > 1,
    )
    .await;
    assert!(
        !bed.logged().contains(&poison.id),
        "the worker logged an identifier that the server's error quoted"
    );
    // The failing step does not block later requests either.
    let (more, _) = people("after", 5);
    plant(&shop, &mut redis, &more).await;
    let asked = file(&bed, &targets(&wanted), &more).await;
    drained(&bed, &asked).await;
    shop.batch_execute("DROP TRIGGER refuse ON customers")
        .await
        .unwrap();
    drained(&bed, &bad).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn targets_come_and_go_without_a_restart() {
    let _alone = ALONE.read().await;
    let late = redis_target("late", 0, &["late:{customerId}"]);
    let both = serde_json::json!([cache(0), late]);
    let one = serde_json::json!([cache(0)]);
    let elsewhere = {
        let mut late = late.clone();
        late["regions"] = serde_json::json!(["there"]);
        serde_json::json!([cache(0), late])
    };
    let bed = Bed::new(1, &one).await;
    bed.start();
    let (asks, _) = people("come", 3);
    let asked = file(&bed, &targets(&both), &asks[..1]).await;
    let id = only(&asked);
    until("the step for the configured target is done", async || {
        state(&bed, id).await[0].1 == "done"
    })
    .await;
    assert_eq!(state(&bed, id).await[1].1, "ready");
    bed.targets(&both);
    drained(&bed, &asked).await;

    // Move the target to another region. The worker must not process steps that are submitted for
    // that region.
    bed.targets(&elsewhere);
    until("the worker stops processing the target", async || {
        bed.logged().contains("stopped processing the target")
    })
    .await;
    let asked = file(&bed, &targets(&elsewhere), &asks[1..2]).await;
    let id = only(&asked);
    until("the step for the remaining target is done", async || {
        state(&bed, id).await[0].1 == "done"
    })
    .await;
    // The worker polls every second, so it would have claimed the step within this time.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!(state(&bed, id).await[1].1, "ready");
    // An invalid configuration is logged once, and the previous configuration stays in effect.
    std::fs::write(&bed.config, "{").unwrap();
    until("the configuration error is logged", async || {
        bed.logged().contains("failed to load the configuration")
    })
    .await;
    let asked = file(&bed, &targets(&one), &asks[2..]).await;
    let id = only(&asked);
    until("the step is done despite the invalid configuration", async || {
        state(&bed, id).await[0].1 == "done"
    })
    .await;
    assert_eq!(
        bed.logged()
            .matches("failed to load the configuration")
            .count(),
        1
    );
}

/// A worker releases its leases on SIGTERM, so that other workers need not wait for them to expire.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_is_asked_to_end_holds_nothing() {
    let _alone = ALONE.read().await;
    let wanted = serde_json::json!([shop()]);
    let bed = Bed::new(1, &wanted).await;
    let (asks, _) = people("stop", 200);
    let (shop, mut redis) = (bed.shop_admin().await, bed.redis().await.unwrap());
    plant(&shop, &mut redis, &asks).await;
    // Lock a table so that steps are still in progress when the signal arrives.
    shop.batch_execute("BEGIN; LOCK TABLE mails IN ACCESS EXCLUSIVE MODE")
        .await
        .unwrap();
    let asked = file(&bed, &targets(&wanted), &asks).await;
    bed.start();
    let ledger = bed.ledger_admin().await;
    let leased = async || -> i64 {
        let sql = "SELECT count(*) FROM ledger.step WHERE state = 'leased'";
        ledger.query_one(sql, &[]).await.unwrap().get(0)
    };
    until("steps are leased", async || leased().await > 0).await;
    let began = Instant::now();
    bed.workers[0].process.signal(Signal::SIGTERM);
    until("the worker has exited", async || {
        bed.workers[0].process.ended().is_some()
    })
    .await;
    assert_eq!(bed.workers[0].process.ended(), Some(true));
    println!(
        "exited {} ms after SIGTERM",
        began.elapsed().as_millis()
    );
    assert_eq!(leased().await, 0);
    shop.batch_execute("COMMIT").await.unwrap();
    bed.start();
    drained(&bed, &asked).await;
}

/// A ledger session that starts on a full disk fails with a PostgreSQL error that is unrelated to
/// the submitted request. The gateway must report that as a temporary failure and not reject the
/// request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_no_session_can_begin_nobody_is_refused() {
    let _alone = ALONE.read().await;
    let wanted = serde_json::json!([cache(0)]);
    let bed = Bed::new(1, &wanted).await;
    let Some(volume) = &bed.volume else {
        println!("skipped: mounting a volume is not permitted here");
        return;
    };
    bed.gateway.start();
    let mut desk = bed.desk();
    let (asks, _) = people("full", 2);
    let mut asked = ask(&mut desk, &asks[..1]).await;
    bed.ledger.process.kill();
    bed.ledger.up().await;
    // The first session in a database writes the relation cache file, and a ledger client may have
    // reconnected already. Removing the file frees space, so repeat until the volume is full and no
    // file remains.
    tokio::task::block_in_place(|| {
        loop {
            volume.fill();
            if !bed.ledger.forget_catalogs() {
                return;
            }
        }
    });
    let room = async {
        until("a session fails on the full disk", async || {
            bed.ledger.log().contains("could not write init file")
        })
        .await;
        volume.empty();
        bed.ledger.up().await;
    };
    let (more, ()) = tokio::join!(ask(&mut desk, &asks[1..]), room);
    asked.extend(more);
    bed.start();
    drained(&bed, &asked).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_fails_nothing_is_lost_and_nothing_closed_without_proof() {
    fail(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: twenty schedules of faults"]
async fn whatever_fails_again_and_again() {
    fail(20).await;
}

/// Runs the given number of fault schedules in sequence, and checks the invariants after each.
async fn fail(schedules: u64) {
    let _alone = ALONE.write().await;
    let number =
        |name: &str, default: u64| std::env::var(name).map_or(default, |v| v.parse().unwrap());
    let schedules = number("DOMICILE_SCHEDULES", schedules);
    let first = number("DOMICILE_SEED", rand::random::<u32>().into());
    let wanted = shop_and_cache();
    let bed = Bed::new(2, &wanted).await;
    checker::install(&bed).await;
    bed.start();
    bed.gateway.start();
    let mut desk = bed.desk();
    let (mut slowest, mut zombies) = (Duration::ZERO, 0.0);
    for seed in first..first + schedules {
        let mut rng = StdRng::seed_from_u64(seed);
        let faults = faults::draw(&mut rng);
        println!("schedule DOMICILE_SEED={seed} DOMICILE_SCHEDULES=1: {faults:?}");
        let (mut asks, others) = people(&format!("{seed:x}"), 60);
        let (last, _) = people(&format!("{seed:x}-last"), 1);
        let shop = bed.shop_admin().await;
        let mut redis = bed.redis().await.unwrap();
        for some in [&asks, &others, &last] {
            plant(&shop, &mut redis, some).await;
        }
        // Submit half of the requests before the faults, and the rest in small batches during them.
        let later = asks.split_off(asks.len() / 2);
        let mut asked = ask(&mut desk, &asks).await;
        let filing = async {
            let mut asked = BTreeMap::new();
            for few in later.chunks(5) {
                asked.extend(ask(&mut desk, few).await);
                tokio::time::sleep(Duration::from_millis(400)).await;
            }
            asked
        };
        let happening = futures::future::join_all(faults.iter().map(|f| faults::happen(&bed, *f)));
        let (more, _) = tokio::join!(filing, happening);
        asked.extend(more);

        // With the faults over, a new request must complete, and so must all earlier ones.
        bed.start();
        let one_more = ask(&mut desk, &last[..1]).await;
        let normal = drained(&bed, &one_more).await;
        let rest = drained(&bed, &asked).await;
        println!(
            "  after the faults: a new request closed after {} ms (including 1000 ms of cache settle time), all after {} ms",
            normal.as_millis(),
            (normal + rest).as_millis()
        );
        slowest = slowest.max(normal + rest);
        asked.extend(one_more);
        checker::check(&bed, &asked, &others).await;
        assert_eq!(bed.gateway.ended(), None, "the gateway exited unexpectedly");
        for worker in &bed.workers {
            zombies += worker.metric("rights_outdated_results_total", "").await;
        }
    }
    println!(
        "{schedules} schedules; slowest recovery: {} ms; outdated results (cumulative): {zombies}",
        slowest.as_millis()
    );
    // The recovery objective is five seconds. The bound leaves a margin for a slow machine.
    assert!(slowest < Duration::from_secs(45));
}

/// Prints the throughput but does not assert on it, because the build is not optimized.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: five thousand requests at once"]
async fn five_thousand_requests() {
    let _alone = ALONE.write().await;
    let wanted = serde_json::json!([shop(), cache(0)]);
    let bed = Bed::new(1, &wanted).await;
    let asks: Vec<Person> = (0..5_000)
        .map(|n| Person::new(format!("many-{n}")))
        .collect();
    let (shop, mut redis) = (bed.shop_admin().await, bed.redis().await.unwrap());
    plant(&shop, &mut redis, &asks).await;
    let filed_for = targets(&wanted);
    let mut asked = BTreeMap::new();
    let began = Instant::now();
    for some in asks.chunks(500) {
        asked.extend(file(&bed, &filed_for, some).await);
    }
    println!("5000 requests submitted in {} ms", began.elapsed().as_millis());
    bed.start();
    let began = Instant::now();
    drained(&bed, &asked).await;
    let took = began.elapsed().as_secs_f64();
    println!(
        "5000 requests, 10000 steps drained in {took:.2} s from the worker's start: {:.0} steps/s",
        10_000.0 / took
    );
    for person in asks.iter().step_by(97) {
        assert_eq!(held(&shop, &mut redis, person).await, (0, 0));
    }
}
