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

mod account_lookups;
mod benchmarks;
mod checker;
mod config_changes;
mod exports;
mod faults;
mod fixture;
mod hold_identifiers;
mod logs;
mod multi_cluster;
mod one_account;
mod operations;
mod relay;
mod scaling;
mod slow_erasures;
mod subjects;
mod throttling;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use domicile_test_support::process::TestProcess;
use domicile_test_support::{clusters, gateway_client, volume};
use nix::sys::signal::Signal;
use nix::unistd::User;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use uuid::Uuid;

use checker::count_subject_data;
use fixture::{WorkerFixture, cache_target, redis_target, shop_and_cache_targets, shop_target};
use servers::wait_until;
use subjects::{
    TestSubject, generate_subjects, parse_targets, seed_data, submit_to_gateway, submit_to_ledger,
};

static TEST_PROCESS: TestProcess =
    TestProcess::new(env!("CARGO_BIN_EXE_domicile"), init_test_process);

/// The shared server helpers, and those that need this crate's `TEST_PROCESS`.
mod servers {
    pub use domicile_test_support::servers::*;

    pub fn domicile_binary() -> std::path::PathBuf {
        crate::TEST_PROCESS.domicile_binary()
    }

    pub fn temp_dir() -> tempfile::TempDir {
        crate::TEST_PROCESS.temp_dir()
    }
}

/// Starts the mount helper before the process drops root. Logging is not set up, because the tests
/// only inspect the logs of the gateway and the workers.
fn init_test_process(user: Option<&User>) {
    domicile_test_support::bench_run::open_results_file();
    if let Some(user) = user {
        volume::start_mount_helper(user.uid.as_raw(), user.gid.as_raw());
    }
}

/// Waits until none of the requests is open, and returns the time that took.
async fn wait_for_requests_to_end(
    fixture: &WorkerFixture,
    requests: &BTreeMap<Uuid, TestSubject>,
) -> Duration {
    let ids: Vec<Uuid> = requests.keys().copied().collect();
    let ledger = fixture.ledger_admin().await;
    wait_until("no request is open", async || {
        checker::count_open_requests(&ledger, &ids).await.unwrap() == 0
    })
    .await
}

/// Returns the target, state and failure count of each step of a request, ordered by target.
async fn step_states(fixture: &WorkerFixture, id: Uuid) -> Vec<(String, String, i32)> {
    let rows = fixture
        .ledger_admin()
        .await
        .query(
            "SELECT l.target, s.state, s.failures FROM ledger.step s JOIN ledger.queue l ON l.id = s.queue
             WHERE s.request = $1 ORDER BY 1",
            &[&id],
        )
        .await
        .unwrap();
    rows.iter()
        .map(|r| (r.get(0), r.get(1), r.get(2)))
        .collect()
}

fn first_request_id(requests: &BTreeMap<Uuid, TestSubject>) -> Uuid {
    *requests.keys().next().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erases_subjects_one_at_a_time_with_evidence() {
    let target_specs = serde_json::json!([shop_target(), cache_target(0)]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    checker::install(&fixture).await;
    fixture.start_workers();
    let (subjects, bystanders) = generate_subjects("one", 12);
    let (shop, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&shop, &mut redis, &subjects).await;
    seed_data(&shop, &mut redis, &bystanders).await;
    wait_until("the worker is ready", async || {
        fixture.workers[0]
            .get("/readyz")
            .await
            .is_some_and(|(s, _)| s == 200)
    })
    .await;
    let target_specs = parse_targets(&target_specs);
    let mut all_requests = BTreeMap::new();
    let mut durations = Vec::new();
    for subject in &subjects {
        let requests =
            submit_to_ledger(&fixture, &target_specs, std::slice::from_ref(subject)).await;
        durations.push(wait_for_requests_to_end(&fixture, &requests).await);
        all_requests.extend(requests);
    }
    durations.sort();
    println!("accepted -> closed, one at a time: {durations:?}");
    checker::assert_invariants(&fixture, &all_requests, &bystanders).await;
    let worker = &fixture.workers[0];
    // The worker updates its metrics after the ledger's commit.
    let step_count = 2.0 * all_requests.len() as f64;
    let observed = async || worker.metric("rights_propagation_seconds_count", "").await;
    wait_until("every step is observed", async || {
        observed().await >= step_count
    })
    .await;
    assert_eq!(observed().await, step_count);
    assert_eq!(worker.get("/livez").await.unwrap().0, 200);
}

/// While the database still has the rows, the application can refill the cache at any time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_cache_again_after_the_other_targets_are_done() {
    let target_specs = serde_json::json!([shop_target(), cache_target(1)]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    checker::install(&fixture).await;
    let (subjects, bystanders) = generate_subjects("slow", 1);
    let shop = fixture.shop_admin().await;
    let mut redis = fixture.connect_redis().await.unwrap();
    seed_data(&shop, &mut redis, &subjects).await;
    seed_data(&shop, &mut redis, &bystanders).await;
    let refuse = "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION ''no''; END';
        CREATE TRIGGER refuse BEFORE DELETE ON customers FOR EACH ROW EXECUTE FUNCTION refuse()";
    shop.batch_execute(refuse).await.unwrap();
    fixture.start_workers();
    let requests = submit_to_ledger(&fixture, &parse_targets(&target_specs), &subjects).await;
    let ledger = fixture.ledger_admin().await;
    wait_until("the second read has not completed the step", async || {
        let sql = "SELECT FROM ledger.step WHERE state = 'waiting' AND settling AND attempts > 1";
        ledger.query(sql, &[]).await.unwrap().len() == subjects.len()
    })
    .await;
    let refill = redis::Cmd::set(&subjects[0].redis_keys()[0], "stale");
    refill.exec_async(&mut redis).await.unwrap();
    shop.batch_execute("DROP TRIGGER refuse ON customers")
        .await
        .unwrap();
    let ids: Vec<Uuid> = requests.keys().copied().collect();
    wait_until("the request ends", async || {
        checker::count_open_requests(&ledger, &ids).await.unwrap() == 0
    })
    .await;
    checker::assert_invariants(&fixture, &requests, &bystanders).await;
}

/// A late writer repopulates the cache after the worker has erased it and verified that it is
/// empty.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erases_cache_again_after_late_write() {
    let target_specs = serde_json::json!([shop_target(), cache_target(3_600)]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    checker::install(&fixture).await;
    fixture.start_workers();
    let (subjects, bystanders) = generate_subjects("late", 3);
    let (shop, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&shop, &mut redis, &subjects).await;
    seed_data(&shop, &mut redis, &bystanders).await;
    let requests = submit_to_ledger(&fixture, &parse_targets(&target_specs), &subjects).await;
    let repopulated_subject = &subjects[1];
    let ledger = fixture.ledger_admin().await;
    wait_until("every step in the cache is settling", async || {
        let sql = "SELECT FROM ledger.step WHERE state = 'waiting' AND settling";
        ledger.query(sql, &[]).await.unwrap().len() == subjects.len()
    })
    .await;
    let key = &repopulated_subject.redis_keys()[0];
    redis::cmd("SET")
        .arg(key)
        .arg("stale")
        .exec_async(&mut redis)
        .await
        .unwrap();
    let shorter = serde_json::json!([shop_target(), cache_target(1)]);
    fixture.write_revision(2, &shorter, None);
    let ids: Vec<Uuid> = requests.keys().copied().collect();
    wait_until(
        "the requests end once the settle time is skipped",
        async || {
            let sql =
                "UPDATE ledger.step SET due_at = now() WHERE state = 'waiting' AND due_at > now()";
            ledger.execute(sql, &[]).await.unwrap();
            checker::count_open_requests(&ledger, &ids).await.unwrap() == 0
        },
    )
    .await;
    let resurrections = fixture.workers[0]
        .metric("rights_resurrections_total", "sink=\"cache\"")
        .await;
    assert_eq!(resurrections, 1.0);
    checker::assert_invariants(&fixture, &requests, &bystanders).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_target_does_not_block_others_and_recovers_promptly() {
    let unreachable_target = redis_target("nowhere", 0, &["x:{customerId}"]);
    let target_specs = serde_json::json!([shop_target(), cache_target(0), unreachable_target]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    fixture.start_workers();
    let (subjects, _) = generate_subjects("away", 40);
    let (shop, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&shop, &mut redis, &subjects).await;
    let requests = submit_to_ledger(&fixture, &parse_targets(&target_specs), &subjects).await;
    let ledger = fixture.ledger_admin().await;
    let count_done = async |target: &'static str| -> i64 {
        let sql = "SELECT count(*) FROM ledger.step s JOIN ledger.queue l ON l.id = s.queue
                   WHERE l.target = $1 AND s.state = 'done'";
        ledger.query_one(sql, &[&target]).await.unwrap().get(0)
    };
    let subject_count = i64::try_from(requests.len()).unwrap();
    let elapsed = wait_until("the reachable targets are done", async || {
        count_done("shop").await + count_done("cache").await == 2 * subject_count
    })
    .await;
    println!(
        "{subject_count} subjects erased from two targets, with a third unreachable, in {} ms",
        elapsed.as_millis()
    );
    assert_eq!(count_done("nowhere").await, 0);
    let worker = &fixture.workers[0];
    wait_until("the circuit breaker opens", async || {
        worker
            .metric("rights_breaker_state", "sink=\"nowhere\"")
            .await
            > 0.0
    })
    .await;
    let failures: i32 = ledger
        .query_one("SELECT max(failures) FROM ledger.step", &[])
        .await
        .unwrap()
        .get(0);
    assert_eq!(
        failures, 0,
        "an unreachable target must not count as a step failure"
    );
    let select_error = "SELECT failure || ': ' || detail FROM ledger.queue
               WHERE target = 'nowhere' AND failure_expires_at > now()";
    wait_until("the ledger records why the steps are waiting", async || {
        let rows = ledger.query(select_error, &[]).await.unwrap();
        rows.first()
            .is_some_and(|row| row.get::<_, String>(0).starts_with("unreachable: "))
    })
    .await;
    // Correct the URL to make the target reachable. The worker reads the credentials for every new
    // connection.
    let url = format!("redis://:r-secret@127.0.0.1:{}", fixture.redis_port);
    std::fs::write(fixture.dir.path().join("targets-a/nowhere/url"), url).unwrap();
    let elapsed = wait_for_requests_to_end(&fixture, &requests).await;
    println!(
        "all closed {} ms after the target became reachable",
        elapsed.as_millis()
    );
    // Generous for a stalled machine, but far below the longest retry delay of a step.
    assert!(elapsed < Duration::from_secs(60));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_subject_does_not_block_other_requests() {
    let target_specs = serde_json::json!([shop_target()]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    let (subjects, _) = generate_subjects("poison", 60);
    let (shop, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&shop, &mut redis, &subjects).await;
    let poison_subject = &subjects[17];
    shop.batch_execute(&format!(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             IF OLD.id = '{}' THEN RAISE EXCEPTION 'no: %', OLD.id; END IF; RETURN OLD; END $$;
         CREATE TRIGGER refuse BEFORE DELETE ON customers FOR EACH ROW EXECUTE FUNCTION refuse();",
        poison_subject.id
    ))
    .await
    .unwrap();
    let requests = submit_to_ledger(&fixture, &parse_targets(&target_specs), &subjects).await;
    fixture.start_workers();
    let (failing_requests, other_requests): (BTreeMap<_, _>, BTreeMap<_, _>) = requests
        .into_iter()
        .partition(|(_, p)| p.id == poison_subject.id);
    let elapsed = wait_for_requests_to_end(&fixture, &other_requests).await;
    println!(
        "{} subjects erased despite one failing subject, in {} ms",
        other_requests.len(),
        elapsed.as_millis()
    );
    let id = first_request_id(&failing_requests);
    wait_until("the failing step has failed more than once", async || {
        step_states(&fixture, id).await[0].2 > 1
    })
    .await;
    assert!(
        !fixture.logs().contains(&poison_subject.id),
        "the worker logged an identifier that the server's error quoted"
    );
    // The failing step does not block later requests either.
    let (later_subjects, _) = generate_subjects("after", 5);
    seed_data(&shop, &mut redis, &later_subjects).await;
    let requests = submit_to_ledger(&fixture, &parse_targets(&target_specs), &later_subjects).await;
    wait_for_requests_to_end(&fixture, &requests).await;
    shop.batch_execute("DROP TRIGGER refuse ON customers")
        .await
        .unwrap();
    wait_for_requests_to_end(&fixture, &failing_requests).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reloads_targets_without_restart() {
    let late_target = redis_target("late", 0, &["late:{customerId}"]);
    let both_targets = serde_json::json!([cache_target(0), late_target]);
    let cache_only = serde_json::json!([cache_target(0)]);
    let late_in_other_region = {
        let mut late_target = late_target.clone();
        late_target["regions"] = serde_json::json!(["there"]);
        serde_json::json!([cache_target(0), late_target])
    };
    let fixture = WorkerFixture::new(1, &cache_only).await;
    fixture.start_workers();
    let (subjects, _) = generate_subjects("come", 3);
    let requests = submit_to_ledger(&fixture, &parse_targets(&both_targets), &subjects[..1]).await;
    let id = first_request_id(&requests);
    wait_until("the step for the configured target is done", async || {
        step_states(&fixture, id).await[0].1 == "done"
    })
    .await;
    assert_eq!(step_states(&fixture, id).await[1].1, "ready");
    fixture.set_targets(&both_targets);
    wait_for_requests_to_end(&fixture, &requests).await;

    // Move the target to another region. The worker must not process steps that are submitted for
    // that region.
    fixture.set_targets(&late_in_other_region);
    wait_until("the worker stops processing the target", async || {
        fixture.logs().contains("stopped processing the target")
    })
    .await;
    let requests = submit_to_ledger(
        &fixture,
        &parse_targets(&late_in_other_region),
        &subjects[1..2],
    )
    .await;
    let id = first_request_id(&requests);
    wait_until("the step for the remaining target is done", async || {
        step_states(&fixture, id).await[0].1 == "done"
    })
    .await;
    // The worker polls every second, so it would have claimed the step within this time.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!(step_states(&fixture, id).await[1].1, "ready");
    // An invalid configuration is logged once, and the previous configuration stays in effect.
    let temp_path = fixture.config_path.with_extension("new");
    std::fs::write(&temp_path, "{").unwrap();
    std::fs::rename(&temp_path, &fixture.config_path).unwrap();
    wait_until("the configuration error is logged", async || {
        fixture.logs().contains("failed to load the configuration")
    })
    .await;
    let requests = submit_to_ledger(&fixture, &parse_targets(&cache_only), &subjects[2..]).await;
    let id = first_request_id(&requests);
    wait_until(
        "the step is done despite the invalid configuration",
        async || step_states(&fixture, id).await[0].1 == "done",
    )
    .await;
    assert_eq!(
        fixture
            .logs()
            .matches("failed to load the configuration")
            .count(),
        1
    );
}

/// A worker releases its leases on SIGTERM, so that other workers need not wait for them to expire.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn releases_leases_on_sigterm() {
    let target_specs = serde_json::json!([shop_target()]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    let (subjects, _) = generate_subjects("stop", 200);
    let (shop, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&shop, &mut redis, &subjects).await;
    // Lock a table so that steps are still in progress when the signal arrives.
    shop.batch_execute("BEGIN; LOCK TABLE mails IN ACCESS EXCLUSIVE MODE")
        .await
        .unwrap();
    let requests = submit_to_ledger(&fixture, &parse_targets(&target_specs), &subjects).await;
    fixture.start_workers();
    let ledger = fixture.ledger_admin().await;
    let count_leased = async || -> i64 {
        let sql = "SELECT count(*) FROM ledger.step WHERE state = 'leased'";
        ledger.query_one(sql, &[]).await.unwrap().get(0)
    };
    wait_until("steps are leased", async || count_leased().await > 0).await;
    let start = Instant::now();
    fixture.workers[0].process.signal(Signal::SIGTERM);
    wait_until("the worker has exited", async || {
        fixture.workers[0].process.exit_success().is_some()
    })
    .await;
    assert_eq!(fixture.workers[0].process.exit_success(), Some(true));
    println!("exited {} ms after SIGTERM", start.elapsed().as_millis());
    assert_eq!(count_leased().await, 0);
    shop.batch_execute("COMMIT").await.unwrap();
    fixture.start_workers();
    wait_for_requests_to_end(&fixture, &requests).await;
}

/// A ledger session that starts on a full disk fails with a PostgreSQL error that is unrelated to
/// the submitted request. The gateway must report that as a temporary failure and not reject the
/// request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn does_not_reject_requests_while_ledger_disk_is_full() {
    let target_specs = serde_json::json!([cache_target(0)]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    let volume = &fixture.volume;
    fixture.gateway.start();
    let mut client = fixture.gateway_client();
    let (subjects, _) = generate_subjects("full", 2);
    let mut requests = submit_to_gateway(&mut client, &subjects[..1]).await;
    fixture.ledger.process.kill();
    fixture.ledger.ensure_running().await;
    // The first session in a database writes the relation cache file, and a ledger client may have
    // reconnected already. Removing the file frees space, so repeat until the volume is full and no
    // file remains.
    tokio::task::block_in_place(|| {
        loop {
            volume.fill();
            if !fixture.ledger.remove_relcache_files() {
                return;
            }
        }
    });
    let recover_disk = async {
        wait_until("a session fails on the full disk", async || {
            fixture.ledger.log().contains("could not write init file")
        })
        .await;
        volume.free_space();
        fixture.ledger.ensure_running().await;
    };
    let (later_requests, ()) =
        tokio::join!(submit_to_gateway(&mut client, &subjects[1..]), recover_disk);
    requests.extend(later_requests);
    fixture.start_workers();
    wait_for_requests_to_end(&fixture, &requests).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fault_schedules_lose_no_request_and_close_none_without_evidence() {
    run_fault_schedules(3, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: twenty schedules of faults"]
async fn soak_twenty_fault_schedules() {
    let slowest_recovery = run_fault_schedules(20, rand::random::<u32>().into()).await;
    // The recovery objective is five seconds. The bound leaves a margin for a slow machine.
    assert!(slowest_recovery < Duration::from_secs(45));
}

/// Runs the given number of fault schedules in sequence, and checks the invariants after each.
/// Returns the longest time that the requests took to end after a schedule's faults.
async fn run_fault_schedules(schedules: u64, first_seed: u64) -> Duration {
    let env_or =
        |name: &str, default: u64| std::env::var(name).map_or(default, |v| v.parse().unwrap());
    let schedules = env_or("DOMICILE_SCHEDULES", schedules);
    let first_seed = env_or("DOMICILE_SEED", first_seed);
    let target_specs = shop_and_cache_targets();
    let fixture = WorkerFixture::new(2, &target_specs).await;
    checker::install(&fixture).await;
    fixture.start_workers();
    fixture.gateway.start();
    let mut client = fixture.gateway_client();
    let (mut slowest_recovery, mut outdated_results) = (Duration::ZERO, 0.0);
    for seed in first_seed..first_seed + schedules {
        let mut rng = StdRng::seed_from_u64(seed);
        let faults = faults::generate_schedule(&mut rng);
        println!("schedule DOMICILE_SEED={seed} DOMICILE_SCHEDULES=1: {faults:?}");
        let (mut subjects, bystanders) = generate_subjects(&format!("{seed:x}"), 60);
        let (final_subjects, _) = generate_subjects(&format!("{seed:x}-last"), 1);
        let shop = fixture.shop_admin().await;
        let mut redis = fixture.connect_redis().await.unwrap();
        for batch in [&subjects, &bystanders, &final_subjects] {
            seed_data(&shop, &mut redis, batch).await;
        }
        // Submit half of the requests before the faults, and the rest in small batches during them.
        let later_subjects = subjects.split_off(subjects.len() / 2);
        let mut requests = submit_to_gateway(&mut client, &subjects).await;
        let submission = async {
            let mut requests = BTreeMap::new();
            for chunk in later_subjects.chunks(5) {
                requests.extend(submit_to_gateway(&mut client, chunk).await);
                tokio::time::sleep(Duration::from_millis(400)).await;
            }
            requests
        };
        let injection =
            futures::future::join_all(faults.iter().map(|f| faults::inject(&fixture, *f)));
        let (later_requests, _) = tokio::join!(submission, injection);
        requests.extend(later_requests);

        // With the faults over, a new request must complete, and so must all earlier ones.
        fixture.start_workers();
        let final_request = submit_to_gateway(&mut client, &final_subjects[..1]).await;
        let final_request_time = wait_for_requests_to_end(&fixture, &final_request).await;
        let backlog_time = wait_for_requests_to_end(&fixture, &requests).await;
        println!(
            "  after the faults: a new request closed after {} ms (including 1000 ms of cache settle time), all after {} ms",
            final_request_time.as_millis(),
            (final_request_time + backlog_time).as_millis()
        );
        slowest_recovery = slowest_recovery.max(final_request_time + backlog_time);
        requests.extend(final_request);
        checker::assert_invariants(&fixture, &requests, &bystanders).await;
        assert_eq!(
            fixture.gateway.exit_success(),
            None,
            "the gateway exited unexpectedly"
        );
        // The counters are cumulative.
        outdated_results = 0.0;
        for worker in &fixture.workers {
            outdated_results += worker.metric("rights_outdated_results_total", "").await;
        }
    }
    println!(
        "{schedules} schedules; slowest recovery: {} ms; outdated results (cumulative): {outdated_results}",
        slowest_recovery.as_millis()
    );
    slowest_recovery
}

/// Prints the throughput but does not assert on it, because the build is not optimized.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: five thousand requests at once"]
async fn soak_five_thousand_requests() {
    let target_specs = serde_json::json!([shop_target(), cache_target(0)]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    let subjects: Vec<TestSubject> = (0..5_000)
        .map(|n| TestSubject::new(format!("many-{n}")))
        .collect();
    let (shop, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&shop, &mut redis, &subjects).await;
    let targets = parse_targets(&target_specs);
    let mut requests = BTreeMap::new();
    let start = Instant::now();
    for batch in subjects.chunks(500) {
        requests.extend(submit_to_ledger(&fixture, &targets, batch).await);
    }
    println!(
        "5000 requests submitted in {} ms",
        start.elapsed().as_millis()
    );
    fixture.start_workers();
    let start = Instant::now();
    wait_for_requests_to_end(&fixture, &requests).await;
    let elapsed = start.elapsed().as_secs_f64();
    println!(
        "5000 requests, 10000 steps drained in {elapsed:.2} s from the worker's start: {:.0} steps/s",
        10_000.0 / elapsed
    );
    for subject in subjects.iter().step_by(97) {
        assert_eq!(count_subject_data(&shop, &mut redis, subject).await, (0, 0));
    }
}
