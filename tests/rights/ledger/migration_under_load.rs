//! Tests that the schema migration finishes while the clients of the previous release use the
//! ledger, and that none of their calls fails, times out or is lost.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use domicile::api::names::rights::{Role, database, owner};
use domicile::ledger::migrate;
use domicile::ledger::migrate::SCHEMA_VERSION;
use futures::future::join_all;
use tokio_postgres::Client;
use tokio_util::sync::CancellationToken;

use super::fixture::*;
use super::previous_release::{ReleasedClient, connect};
use super::released_ledgers::{erase_sql, execute, publish_targets_sql, submit_sql};
use crate::servers::wait_until;
use crate::with_timeout;

const SEEDED_REQUESTS: i64 = 100_000;
/// The number of requests that are submitted before a migration, and again after it. Each gateway
/// connection makes more than five of these calls, after which PostgreSQL may cache their plans.
const WARM_UP_REQUESTS: usize = 32;

async fn count(client: &Client, rows: &str) -> i64 {
    let sql = format!("SELECT count(*) FROM {rows}");
    client.query_one(&sql, &[]).await.unwrap().get(0)
}

/// Asserts that the ledger has these requests, and lists those that are opt-outs. An opt-out that
/// an earlier release's function stored after the migration's backfill would not be listed.
async fn assert_stored(superuser: &Client, numbers: &[i64]) {
    let sql = "SELECT n FROM unnest($1::bigint[]) n, CAST(md5(n::text) AS uuid) wanted, gateway.view(wanted) v \
        WHERE v IS NULL OR v ->> 'kind' = 'opt-out' AND NOT EXISTS (SELECT FROM ledger.suppression s WHERE s.request = wanted)";
    let rows = superuser.query(sql, &[&numbers]).await.unwrap();
    let lost: Vec<i64> = rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(lost, [0; 0], "these requests or opt-outs were lost");
}

/// The migration and the client lock two tables in opposite order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_does_not_deadlock_with_running_call() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        let mut superuser = fixture.create_ledger_at_version("w", 22).await;
        let observer = fixture.superuser(&database("w")).await;
        let gateway = connect(&fixture, Role::Gateway).await;
        let lock_closed =
            "BEGIN; SELECT gateway.list_ended('closed', '-infinity', md5('')::uuid, 1)";
        gateway.batch_execute(lock_closed).await.unwrap();
        let finish_call = async {
            let waiting = "pg_stat_activity WHERE pid <> pg_backend_pid() \
                AND (wait_event_type = 'Lock' OR query LIKE '%pg_locks%')";
            wait_until("the migration waits for the call", async || {
                count(&observer, waiting).await > 0
            })
            .await;
            execute(&gateway, &submit_sql(22, 1), 10).await;
            gateway.batch_execute("COMMIT").await.unwrap();
        };
        tokio::join!(fixture.upgrade(&mut superuser, "w", 22), finish_call);
        assert_stored(&superuser, &[10]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_survive_failed_and_successful_migration() {
    with_timeout(check_calls_during_migration()).await;
}

async fn check_calls_during_migration() {
    let fixture = PostgresFixture::start(&[]).await;
    let mut superuser = fixture.create_ledger_at_version("w", PREVIOUS_SCHEMA).await;
    let controller = fixture.superuser(&database("w")).await;
    // Pauses a migration after its last change to the tables.
    let pause = format!(
        "CREATE FUNCTION public.pause() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0 \
             AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END'; \
         CREATE TRIGGER pause AFTER INSERT ON ledger.schema_version FOR EACH ROW WHEN (NEW.version = {SCHEMA_VERSION}) \
             EXECUTE FUNCTION public.pause(); \
         SELECT pg_advisory_lock(1)"
    );
    controller.batch_execute(&pause).await.unwrap();
    let clients = ReleasedClient::connect_all(&fixture).await;
    for client in &clients {
        let wait_for_test = "SET lock_timeout = 0; SET statement_timeout = 0";
        client.session.batch_execute(wait_for_test).await.unwrap();
    }
    let (next_number, submitted) = (Cell::new(0), RefCell::new(Vec::new()));
    let running = Cell::new(0);
    let run_round = async |client: &ReleasedClient| {
        let number = next_number.replace(next_number.get() + 10);
        running.set(running.get() + 1);
        let result = client.run_round(number).await;
        result.unwrap_or_else(|error| panic!("{:?}: {error:?}", client.role));
        running.set(running.get() - 1);
        if client.role == Role::Gateway {
            submitted.borrow_mut().push(number);
        }
    };
    // Calls the ledger from every client while a migration is paused, and then runs `resume`.
    let call_during_pause = async |resume: &str| {
        let paused = "pg_locks WHERE locktype = 'advisory' AND objid = 1 AND NOT granted";
        wait_until("the migration is paused", async || {
            count(&controller, paused).await == 1
        })
        .await;
        tokio::join!(biased; join_all(clients.iter().map(&run_round)), async {
            wait_until("all running calls wait", async || {
                count(&controller, "pg_locks WHERE NOT granted").await == running.get() + 1
            })
            .await;
            controller.batch_execute(resume).await.unwrap();
        });
    };

    join_all(clients.iter().map(&run_round)).await;
    let cancel = "SELECT pg_cancel_backend(pid) FROM pg_locks WHERE locktype = 'advisory' AND objid = 1 AND NOT granted";
    let (failed, ()) = tokio::join!(
        migrate(&mut superuser.client, "w"),
        call_during_pause(cancel)
    );
    let message = format!("{:#}", failed.unwrap_err());
    assert!(message.contains("was canceled"), "{message}");
    tokio::join!(
        fixture.upgrade(&mut superuser, "w", i32::try_from(PREVIOUS_SCHEMA).unwrap()),
        call_during_pause("SELECT pg_advisory_unlock(1)")
    );
    join_all(clients.iter().map(&run_round)).await;
    assert_stored(&superuser, &submitted.take()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits until the migration gives up"]
async fn blocked_migration_names_the_cause_and_lets_calls_pass() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        let mut superuser = fixture.create_ledger_at_version("w", PREVIOUS_SCHEMA).await;
        let dump = fixture.superuser(&database("w")).await;
        let lock = "BEGIN; LOCK TABLE ledger.closed IN ACCESS SHARE MODE";
        dump.batch_execute(lock).await.unwrap();
        let clients = ReleasedClient::connect_all(&fixture).await;
        let load = Load::starting_at(0);
        let (failed, _) = tokio::join!(
            async {
                let failed = migrate(&mut superuser.client, "w").await;
                load.stop.cancel();
                failed
            },
            join_all(clients.iter().map(|client| load.run(client)))
        );
        let message = format!("{:#}", failed.unwrap_err());
        assert!(message.contains("such as pg_dump"), "{message}");
        dump.batch_execute("COMMIT").await.unwrap();
        fixture
            .upgrade(&mut superuser, "w", i32::try_from(PREVIOUS_SCHEMA).unwrap())
            .await;
        assert_stored(&superuser, &load.submitted.take()).await;
    })
    .await;
}

/// The state that the clients share while they call the ledger at their intervals.
#[derive(Default)]
struct Load {
    next_number: Cell<i64>,
    submitted: RefCell<Vec<i64>>,
    stop: CancellationToken,
}

impl Load {
    fn starting_at(number: i64) -> Self {
        Self {
            next_number: Cell::new(number),
            ..Self::default()
        }
    }

    /// Calls the ledger until a round that started after `stop` was canceled has ended. A client
    /// that has fallen behind its rate catches up.
    async fn run(&self, client: &ReleasedClient) {
        let mut interval = tokio::time::interval(client.interval);
        loop {
            self.stop.run_until_cancelled(interval.tick()).await;
            let is_last = self.stop.is_cancelled();
            let (number, submits) = (self.next_number.get(), client.role == Role::Gateway);
            self.next_number.set(number + i64::from(submits));
            let result = client.run_round(number).await;
            result.unwrap_or_else(|error| panic!("{:?}: {error:?}", client.role));
            if submits {
                self.submitted.borrow_mut().push(number);
            }
            if is_last {
                return;
            }
        }
    }

    async fn wait_for_submissions(&self, count: usize) {
        let goal = self.submitted.borrow().len() + count;
        wait_until("the gateways have submitted requests", async || {
            self.submitted.borrow().len() >= goal
        })
        .await;
    }
}

/// Creates the database `seeded`: a ledger in which about a tenth of the requests are closed. Open
/// requests make a migration slower than closed ones.
async fn seed_template(fixture: &PostgresFixture, version: usize) {
    let superuser = fixture.create_ledger_at_version("w", version).await;
    if version > 5 {
        execute(&superuser, &publish_targets_sql(version), 0).await;
    }
    if version >= 36 {
        // Lookups return null until a gateway has registered its key.
        execute(&superuser, "SELECT gateway.register_hash_key('key')", 0).await;
    }
    for first in (0..SEEDED_REQUESTS).step_by(1_000) {
        execute(&superuser, &submit_sql(version, 1_000), first).await;
        for target in ["a", "b"] {
            execute(&superuser, &erase_sql(version, target, 100), 0).await;
        }
    }
    superuser.batch_execute("VACUUM ANALYZE").await.unwrap();
    let closed = count(&superuser, "ledger.closed").await;
    let open = count(&superuser, "ledger.request").await;
    assert_eq!((closed, open + closed), (10_000, SEEDED_REQUESTS));
    drop(superuser);
    let rename = format!("ALTER DATABASE \"{}\" RENAME TO seeded", database("w"));
    let postgres = fixture.superuser("postgres").await;
    postgres.batch_execute(&rename).await.unwrap();
}

/// Replaces the ledger with a copy of the database `seeded`.
async fn copy_template(fixture: &PostgresFixture) -> Session {
    let (name, postgres) = (database("w"), fixture.superuser("postgres").await);
    for sql in [
        format!("DROP DATABASE IF EXISTS \"{name}\" WITH (FORCE)"),
        format!(
            "CREATE DATABASE \"{name}\" TEMPLATE seeded OWNER \"{}\" STRATEGY FILE_COPY",
            owner("w")
        ),
    ] {
        postgres.batch_execute(&sql).await.unwrap();
    }
    fixture.superuser(&name).await
}

async fn migrate_copy_under_load(fixture: &PostgresFixture) {
    let mut superuser = copy_template(fixture).await;
    let clients = ReleasedClient::connect_all(fixture).await;
    let (load, load_started) = (Load::starting_at(SEEDED_REQUESTS), Instant::now());
    let migration = async {
        load.wait_for_submissions(WARM_UP_REQUESTS).await;
        let started = Instant::now();
        let from = i32::try_from(PREVIOUS_SCHEMA).unwrap();
        fixture.upgrade(&mut superuser, "w", from).await;
        let duration = started.elapsed();
        load.wait_for_submissions(WARM_UP_REQUESTS).await;
        load.stop.cancel();
        let rate = load.submitted.borrow().len() as f64 / load_started.elapsed().as_secs_f64();
        (duration, rate)
    };
    let calls = join_all(clients.iter().map(|client| load.run(client)));
    let ((duration, rate), _) = tokio::join!(migration, calls);
    let longest_calls = clients.iter().map(|client| client.longest_call.get());
    println!(
        "migrated in {duration:.1?} at {rate:.0} requests/s; the slowest call took {:.1?}",
        longest_calls.max().unwrap()
    );
    assert!(duration < Duration::from_secs(60));
    for client in &clients {
        let (longest, timeout) = (client.longest_call.get(), client.call_timeout);
        assert!(
            longest < timeout,
            "{:?}: a call took {longest:.1?}, but the release times out after {timeout:?}",
            client.role
        );
    }
    assert_stored(&superuser, &load.submitted.take()).await;
}

/// `DOMICILE_MIGRATION_TRIES` sets the number of migrations.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: migrates 100,000 requests 20 times"]
async fn large_ledger_migrates_under_load() {
    let tries = std::env::var("DOMICILE_MIGRATION_TRIES").map_or(20, |n| n.parse().unwrap());
    let fixture = PostgresFixture::start(&[]).await;
    seed_template(&fixture, PREVIOUS_SCHEMA).await;
    for _ in 0..tries {
        with_timeout(migrate_copy_under_load(&fixture)).await;
    }
}

/// No statement of a migration may reach its timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: migrates 100,000 requests of each released schema"]
async fn large_ledger_migrates_from_every_release() {
    for (version, _) in RELEASED_SCHEMAS {
        let fixture = PostgresFixture::start(&[]).await;
        seed_template(&fixture, version).await;
        let mut superuser = copy_template(&fixture).await;
        with_timeout(fixture.upgrade(&mut superuser, "w", i32::try_from(version).unwrap())).await;
        let numbers: Vec<i64> = (0..SEEDED_REQUESTS).collect();
        assert_stored(&superuser, &numbers).await;
    }
}
