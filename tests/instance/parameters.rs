//! Tests that no parameter and no default of a database or role takes a store down, and that every
//! change can be reverted.

mod rollout;
mod sweep;

use domicile::api::labels::PROMOTE;
use domicile::api::names::rights::{Role, database, role};
use domicile::backup::base_backup::RecoveryTarget;
use domicile::instance::postgres::procfs::ProcessId;
use domicile::ledger::Ledger;
use domicile::shared::postgres::{PgConnector, StoreDatabase};
use nix::sys::signal::Signal;
use uuid::Uuid;

use self::rollout::{RunningStore, query};
use crate::backup::wait_for_archive;
use crate::cli_blocked::run_pod_query;
use crate::fixture::{Fixture, PORT, WAIT_TIMEOUT, captured_logs, wait_until};
use crate::restore::{BackupFixture, current_time_target};
use crate::with_timeout;
use crate::workflow_access::{WORKFLOW, consumers_access, request_access, table_access};

const RAISED: &[(&str, &str)] = &[
    // PostgreSQL also reads hexadecimal numbers.
    ("max_connections", "0xC8"),
    ("max_locks_per_transaction", "128"),
    ("max_prepared_transactions", "5"),
    ("max_worker_processes", "12"),
];
const LIMITS_SQL: &str = "SELECT string_agg(setting, ' ' ORDER BY name) FROM pg_settings WHERE name IN \
    ('max_connections', 'max_locks_per_transaction', 'max_prepared_transactions', 'max_worker_processes')";
const RAISED_LIMITS: &str = "200 128 5 12";
const DEFAULT_LIMITS: &str = "100 64 0 8";
const PREPARE_SQL: &str = "BEGIN; INSERT INTO prepared VALUES (1); PREPARE TRANSACTION 'p'";
const SHUTDOWN_ERROR: &str = "did not shut down cleanly";

/// Defaults that each break a session that inherits them.
const HOSTILE_PARAMETERS: &[(&str, &str)] = &[
    ("array_nulls", "off"),
    ("client_encoding", "MULE_INTERNAL"),
    ("default_table_access_method", "missing"),
    ("default_transaction_isolation", "serializable"),
    ("exit_on_error", "on"),
    ("idle_in_transaction_session_timeout", "1"),
    ("idle_session_timeout", "1"),
    ("quote_all_identifiers", "on"),
    ("search_path", ""),
    ("session_replication_role", "replica"),
    ("standard_conforming_strings", "off"),
    ("statement_timeout", "1"),
    ("track_counts", "off"),
    ("transaction_timeout", "1s"),
];
const HOSTILE_DEFAULTS_SQL: &str = "DO $$ DECLARE object text; BEGIN \
    FOREACH object IN ARRAY ARRAY['DATABASE postgres', 'DATABASE app', 'ROLE postgres', 'ROLE domicile_replication'] LOOP \
      EXECUTE format('ALTER %1$s SET default_transaction_read_only = on; ALTER %1$s SET role = app; \
        ALTER %1$s SET local_preload_libraries = missing', object); \
    END LOOP; END $$";
/// Outlasts the hostile timeouts, and returns the settings that only a superuser can change.
const SLOW_SQL: &str = "SELECT current_setting('session_replication_role') FROM pg_sleep(1.1)";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_sessions_ignore_defaults_of_server_database_and_role() {
    with_timeout(Box::pin(async {
        let fixture = Fixture::new(3, "Required").on_postgres_17();
        let mut store = RunningStore::start(fixture, 3).await;
        store.nodes[0].sql(HOSTILE_DEFAULTS_SQL).await.unwrap();
        store.request(HOSTILE_PARAMETERS);
        store.finish_rollout(false).await.unwrap();
        store.kill_primary().await;
        store.commit().await;

        let access = consumers_access(vec![table_access("customer", true, &[])]);
        request_access(&store.fixture, access);
        let primary = &store.nodes[store.primary().await];
        let login = |client: Role, name: String| {
            let (role, hosts) = (
                role(WORKFLOW, client),
                vec![primary.config.address.to_string()],
            );
            let tls_dir = store.fixture.dir.path().join(&role);
            store.fixture.ca.write_tls_secret(&tls_dir, &role);
            let database = StoreDatabase {
                hosts,
                port: PORT,
                name,
                kept_volumes: Vec::new(),
            };
            (database, role, tls_dir)
        };
        let (ledger, gateway, tls_dir) = login(Role::Gateway, database(WORKFLOW));
        let ledger = Ledger::new(&ledger, &gateway, &tls_dir, 1, "test").unwrap();
        wait_until("the gateway can read the ledger", async || {
            ledger.get_request(Uuid::nil()).await == Ok(None)
        })
        .await;
        let (app, worker, tls_dir) = login(Role::Worker, "app".to_owned());
        let connector = PgConnector::for_store(&app, &worker, &tls_dir, "test").unwrap();
        wait_until("the worker can erase", async || {
            let Ok(session) = connector.connect_primary(WAIT_TIMEOUT).await else {
                return false;
            };
            session
                .client
                .batch_execute("DELETE FROM public.customer")
                .await
                .is_ok()
        })
        .await;
        let session = connector.connect_primary(WAIT_TIMEOUT).await.unwrap();
        let (as_worker, as_manager, as_plugin) = tokio::join!(
            session.client.query_one(SLOW_SQL, &[]),
            query(primary, SLOW_SQL),
            run_pod_query(primary, "app", "SELECT current_user FROM pg_sleep(1.1)"),
        );
        assert_eq!(as_worker.unwrap().get::<_, &str>(0), "origin");
        assert_eq!(as_manager.as_deref(), Some("origin"));
        assert_eq!(as_plugin, "postgres\n");
        store.finish().await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for the restart of an unresponsive standby"]
async fn changed_parameters_reach_instance_whose_status_query_fails() {
    with_timeout(Box::pin(async {
        let fixture = Fixture::new(2, "Preferred").with_fixed_primary();
        let mut store = RunningStore::start(fixture, 2).await;
        // Only the status query of a standby calls this function.
        let rename = "ALTER FUNCTION pg_get_wal_replay_pause_state RENAME TO missing";
        store.nodes[0].sql(rename).await.unwrap();
        wait_until("the status query fails", async || {
            // An open session keeps using its prepared statement.
            let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                WHERE application_name = 'domicile' AND backend_start < now() - interval '1 second'";
            store.nodes[1].sql(terminate).await.unwrap();
            let message = store.fixture.instance_status(2).message;
            message.is_some_and(|message| message.contains("42883"))
        })
        .await;
        let postmaster = store.nodes[1].postmaster_pid();
        store.request(&[("work_mem", "7MB"), ("shared_buffers", "24MB")]);
        let standby = &store.nodes[1];
        let wait_for_setting = async |name: &str, value: &str| {
            wait_until(&format!("{name} is {value}"), async || {
                standby.sql(&format!("SHOW {name}")).await.as_deref() == Ok(value)
            })
            .await;
        };
        wait_for_setting("work_mem", "7MB").await;
        assert_eq!(standby.postmaster_pid(), postmaster);
        wait_for_setting("shared_buffers", "24MB").await;
        store.finish().await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_instance_lowers_limits_once_that_is_safe() {
    with_timeout(Box::pin(async {
        let mut store = RunningStore::start(Fixture::new(1, "Preferred"), 1).await;
        store.request(RAISED);
        store.finish_rollout(false).await.unwrap();
        store.assert_all(LIMITS_SQL, RAISED_LIMITS).await;
        let node = &store.nodes[0];
        node.sql("CREATE TABLE prepared (id int)").await.unwrap();
        node.sql(PREPARE_SQL).await.unwrap();
        let postmaster = node.postmaster_pid();
        for (parameters, message) in [
            (&[("max_connections", "2oo")][..], "PostgreSQL rejected"),
            (&[("max_connections", "12")], "a value below 13"),
            (&[], "below the number of prepared transactions"),
        ] {
            store.request(parameters);
            store.fixture.wait_for_message(1, message).await;
        }
        let node = &store.nodes[0];
        // The statement ALTER SYSTEM is disabled from PostgreSQL 17 on.
        let overrides = store.fixture.path(1, "volume/data/postgresql.auto.conf");
        std::fs::write(&overrides, "max_connections = 200\n").unwrap();
        node.sql("COMMIT PREPARED 'p'").await.unwrap();
        let remedy = "run ALTER SYSTEM RESET max_connections";
        store.fixture.wait_for_message(1, remedy).await;
        assert_eq!(node.postmaster_pid(), postmaster);
        std::fs::write(&overrides, "").unwrap();
        store.finish_rollout(false).await.unwrap();
        store.assert_all(LIMITS_SQL, DEFAULT_LIMITS).await;
        assert_eq!(store.fixture.instance_status(1).parameters_trouble, None);

        // `initdb` runs PostgreSQL with the configuration that it leaves in the data directory.
        let conf = std::fs::read_to_string(store.fixture.path(1, "volume/data/postgresql.conf"));
        assert!(conf.unwrap().contains("\nhuge_pages = off"));
        store
            .assert_all("SELECT current_setting('huge_pages')", "off")
            .await;
        store.finish().await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: kills the primary in each phase of a rollout"]
async fn three_instances_raise_and_lower_limits_while_primary_is_killed() {
    let mut store = RunningStore::start(Fixture::new(3, "Required"), 3).await;
    for phase in ["no kill", "at once", "during a restart", "after a restart"] {
        println!("{phase}");
        store.request(RAISED);
        // The next primary may have higher or lower values than the remaining standby.
        assert_eq!(store.restart_next(false).await, Ok(true));
        store.kill_primary().await;
        store.finish_rollout(false).await.unwrap();
        store.assert_all(LIMITS_SQL, RAISED_LIMITS).await;

        // A standby that is killed after the decrease replays this transaction again.
        let index = store.primary().await;
        let table = "CREATE TABLE IF NOT EXISTS prepared (id int)";
        for sql in [table, PREPARE_SQL, "COMMIT PREPARED 'p'"] {
            store.nodes[index].sql(sql).await.unwrap();
        }
        let postmaster = store.nodes[index].postmaster_pid();
        let term = store.fixture.store().status.unwrap().term;
        store.request(&[]);
        match phase {
            "at once" => store.kill_primary().await,
            "during a restart" => {
                wait_until("the primary has stopped", async || {
                    store.nodes[index].postmaster_pid() != postmaster
                })
                .await;
                store.kill(index).await;
            }
            "after a restart" => {
                let standby = (index + 1) % 3;
                let instance = u32::try_from(standby + 1).unwrap();
                store
                    .fixture
                    .wait_for_message(instance, "pending restart")
                    .await;
                store.kill(standby).await;
                store.kill_primary().await;
            }
            _ => {}
        }
        store.finish_rollout(false).await.unwrap();
        store.assert_all(LIMITS_SQL, DEFAULT_LIMITS).await;
        if phase == "no kill" {
            assert_eq!(store.fixture.store().status.unwrap().term, term);
        }
    }
    store.finish().await;
}

/// Raises and reverts the limits, and returns the primary's index once its restart is stuck before
/// the shutdown checkpoint.
async fn revert_with_stuck_shutdown(store: &mut RunningStore) -> usize {
    store.request(RAISED);
    store.finish_rollout(false).await.unwrap();
    let index = store.primary().await;
    let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'autovacuum launcher'";
    let pid = store.nodes[index].sql(sql).await.unwrap().parse().unwrap();
    let launcher = ProcessId::from_pid(pid).unwrap();
    launcher.signal(Signal::SIGSTOP).unwrap();
    store.request(&[]);
    let pid_file = store.nodes[index].config.volume.join("data/postmaster.pid");
    wait_until("the primary is shutting down", async || {
        std::fs::read_to_string(&pid_file).is_ok_and(|text| text.contains("stopping"))
    })
    .await;
    index
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for a shutdown to time out"]
async fn single_instance_serves_with_previous_limits_after_shutdown_times_out() {
    let mut store = RunningStore::start(Fixture::new(1, "Preferred"), 1).await;
    revert_with_stuck_shutdown(&mut store).await;
    store.fixture.wait_for_message(1, SHUTDOWN_ERROR).await;
    store.commit().await;
    store.assert_all(LIMITS_SQL, RAISED_LIMITS).await;

    store.request(&[("work_mem", "7MB")]);
    store.finish_rollout(false).await.unwrap();
    store.assert_all(LIMITS_SQL, DEFAULT_LIMITS).await;
    store.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for a shutdown to time out"]
async fn next_primary_lowers_limits_after_restart_is_terminated_or_times_out() {
    let mut store = RunningStore::start(Fixture::new(3, "Required"), 3).await;
    let index = revert_with_stuck_shutdown(&mut store).await;
    store.restart(index).await;
    assert!(!captured_logs().contains("switchover before shutdown did not complete"));
    store.finish_rollout(false).await.unwrap();
    store.assert_all(LIMITS_SQL, DEFAULT_LIMITS).await;

    // Unlike SIGTERM, a requested switchover must not abort the restart.
    let index = revert_with_stuck_shutdown(&mut store).await;
    let target = store.nodes[(index + 1) % 3].config.instance.clone();
    store.fixture.update_store(|o| {
        o.metadata.annotations = Some([(PROMOTE.to_owned(), target)].into());
    });
    wait_until("the shutdown times out", async || {
        captured_logs().contains(SHUTDOWN_ERROR)
    })
    .await;
    store
        .fixture
        .update_store(|o| o.metadata.annotations = None);
    store.finish_rollout(false).await.unwrap();
    store.assert_all(LIMITS_SQL, DEFAULT_LIMITS).await;
    store.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: restores a store twice"]
async fn restores_across_raised_and_lowered_limits() {
    with_timeout(Box::pin(async {
        let fixture = Fixture::new(1, "Preferred");
        let backups = BackupFixture::new(&fixture, 1).await;
        let mut store = RunningStore::start(fixture, 1).await;
        let table = "CREATE TABLE prepared (id int)";
        store.nodes[0].sql(table).await.unwrap();
        let lineage = backups.take_base_backup(&store.fixture, "s-1").await;
        store.request(RAISED);
        store.finish_rollout(false).await.unwrap();
        for sql in [PREPARE_SQL, "COMMIT PREPARED 'p'"] {
            store.nodes[0].sql(sql).await.unwrap();
        }
        let while_raised = current_time_target(&store.nodes[0]).await;
        store.request(&[]);
        store.finish_rollout(false).await.unwrap();
        wait_for_archive(&store.nodes[0], &lineage).await;

        for (target, rows) in [(while_raised, "1"), (RecoveryTarget::Latest, "2")] {
            let (fixture, node, _) = backups.restore_and_start(target, &[]).await;
            let mut restored = RunningStore::from_nodes(fixture, vec![node]);
            restored.request(&[]);
            assert_eq!(restored.restart_next(false).await, Ok(false));
            restored.assert_all(LIMITS_SQL, DEFAULT_LIMITS).await;
            restored
                .assert_all("SELECT count(*)::text FROM public.prepared", "1")
                .await;
            let count = restored.app_sql("SELECT count(*) FROM customer").await;
            assert_eq!(count.as_deref(), Ok(rows));
            restored.finish().await;
        }
        store.finish().await;
    }))
    .await;
}
