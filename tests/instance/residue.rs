//! Tests that erased data leaves the files of every instance, by searching the volumes for its
//! bytes.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::api::names::rights::{Role, role};

use crate::fixture::{Fixture, Node, psql, wait_until};
use crate::workflow_access::{WORKFLOW, conninfo, consumers_access, request_access, table_access};

/// The string to search for. Every value of an erased data subject contains it.
const CANARY: &str = "Kanarkey";

/// Lists the files under `dir` that contain the canary. Files that PostgreSQL removes during the
/// search are ignored.
async fn files_with_canary(dir: &Path) -> Vec<String> {
    let mut grep = tokio::process::Command::new("grep");
    let output = grep.args(["-rlaF", CANARY, "."]).current_dir(dir).output();
    let output = String::from_utf8(output.await.unwrap().stdout).unwrap();
    let mut files: Vec<String> = output.lines().map(str::to_owned).collect();
    files.sort();
    files
}

async fn checkpoint(nodes: &[&Node]) {
    for node in nodes {
        node.sql("CHECKPOINT").await.unwrap();
    }
}

/// Erases as a worker does: runs `sql` as the worker's role, then the replay check that triggers
/// the cleanup.
async fn erase_as_worker(worker: &str, sql: &str) {
    psql(worker, sql).await.unwrap();
    let replay_check = "SELECT standbys FROM domicile.replayed(pg_current_wal_lsn())";
    psql(worker, replay_check).await.unwrap();
}

#[tokio::test]
async fn tracks_erasures_of_worker_role_from_older_version() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let worker = role(WORKFLOW, Role::Worker);
    let old_role = format!("CREATE ROLE \"{worker}\" LOGIN");
    node.sql(&old_role).await.unwrap();
    node.app_sql("CREATE TABLE customer (id int)")
        .await
        .unwrap();
    request_access(
        &fixture,
        consumers_access(vec![table_access("customer", true, &[])]),
    );
    let worker = conninfo(&fixture, &node, "app", &worker, Some(&worker));
    wait_until("the worker's function calls are tracked", async || {
        psql(&worker, "SHOW track_functions").await.as_deref() == Ok("all")
    })
    .await;
}

#[tokio::test]
async fn erased_data_leaves_all_files_of_all_instances() {
    let fixture = Fixture::new(2, "Preferred").with_fixed_primary();
    let primary = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let standby = fixture.start(2);
    fixture.wait_for_ready(2).await;
    // Long values are stored in TOAST pages. The erased keys sort first in the email index, so none
    // becomes a page boundary key.
    let setup_sql = "CREATE TABLE customer (id int PRIMARY KEY, email text, name text, letter text); \
        CREATE INDEX ON customer (email); ALTER TABLE customer ALTER letter SET STORAGE external; \
        CREATE TABLE visit (customer int REFERENCES customer ON DELETE CASCADE, note text) PARTITION BY HASH (customer); \
        CREATE TABLE visit_0 PARTITION OF visit FOR VALUES WITH (MODULUS 2, REMAINDER 0); \
        CREATE TABLE visit_1 PARTITION OF visit FOR VALUES WITH (MODULUS 2, REMAINDER 1); \
        INSERT INTO customer SELECT g, p || g || '@example.com', p || g, repeat(p || g, 400) \
          FROM generate_series(1, 2000) g, LATERAL (SELECT CASE WHEN g % 400 = 0 THEN 'Kanarkey' ELSE 'Mail' END AS p) q; \
        INSERT INTO visit SELECT id, name FROM customer; \
        CREATE MATERIALIZED VIEW letters AS SELECT id, name FROM customer; \
        CREATE MATERIALIZED VIEW names AS SELECT id, name FROM customer; CREATE UNIQUE INDEX ON names (id); \
        CREATE TABLE archive (id int, text text); ALTER TABLE archive ALTER text SET STORAGE external; \
        INSERT INTO archive SELECT g, repeat('x', 9000) FROM generate_series(1, 2500) g; ANALYZE";
    primary.app_sql(setup_sql).await.unwrap();
    let large_table_sql = "SELECT relfilenode, pg_stat_get_vacuum_count(oid) > 0 FROM pg_class WHERE relname = 'archive'";
    let initial_state = primary.app_sql(large_table_sql).await.unwrap();
    assert!(initial_state.ends_with('f'), "{initial_state}");
    let worker = role(WORKFLOW, Role::Worker);
    let worker = conninfo(&fixture, &primary, "app", &worker, Some(&worker));
    request_access(
        &fixture,
        consumers_access(vec![
            table_access("customer", true, &[]),
            table_access("letters", true, &[]),
            table_access("names", true, &[]),
            table_access("archive", true, &[]),
        ]),
    );
    let access_check = "SELECT count(*) FROM customer, domicile.replayed('0/0')";
    wait_until("the worker may erase", async || {
        psql(&worker, access_check).await.is_ok()
    })
    .await;
    checkpoint(&[&primary, &standby]).await;
    let volumes = [1, 2].map(|i| fixture.path(i, "volume"));
    for volume in &volumes {
        let files = files_with_canary(volume).await;
        assert!(files.len() > 5, "{files:?}");
    }
    // An application may name a data subject in a SQL comment. `pg_stat_statements` keeps that text
    // outside the volume.
    let stats_reset_sql = "SELECT count(*) FROM domicile.pg_stat_statements_info, pg_extension e \
        WHERE split_part(obj_description(e.oid, 'pg_extension'), ' at ', 2)::timestamptz < stats_reset AND extname LIKE 'pg_stat%'";
    for node in [&primary, &standby] {
        wait_until("the initial statement statistics are reset", async || {
            node.sql(stats_reset_sql).await.as_deref() == Ok("1")
        })
        .await;
    }
    let query_text_dirs = [1, 2].map(|i| fixture.path(i, "run/statements"));
    for (node, query_text_dirs) in [&primary, &standby].into_iter().zip(&query_text_dirs) {
        let commented_query = "SELECT count(*) /* for Kanarkey */ FROM customer";
        // A periodic reset may remove the text before it is read.
        wait_until("the query text contains the canary", async || {
            node.app_sql(commented_query).await.unwrap();
            files_with_canary(query_text_dirs).await == ["./pg_stat_tmp/pgss_query_texts.stat"]
        })
        .await;
    }

    let started = Instant::now();
    let lsn_sql = "SELECT pg_current_wal_lsn() - '0/0'";
    let before: u64 = primary.sql(lsn_sql).await.unwrap().parse().unwrap();
    erase_as_worker(&worker, "DELETE FROM customer WHERE email LIKE 'Kanarkey%'").await;
    for (volume, label) in volumes.iter().zip(["the primary", "the standby"]) {
        let mut remaining = Vec::new();
        wait_until(
            &format!("no file of {label} contains the canary"),
            async || {
                let current = files_with_canary(volume).await;
                if current != remaining {
                    println!("{label} after {:?}: {current:?}", started.elapsed());
                    remaining = current;
                }
                remaining.is_empty()
            },
        )
        .await;
    }
    let after: u64 = primary.sql(lsn_sql).await.unwrap().parse().unwrap();
    println!("{} MiB of WAL were written", (after - before) >> 20);
    // A large table is vacuumed online and never rewritten.
    let vacuumed = initial_state.replace('f', "t");
    wait_until("the large table is vacuumed", async || {
        primary.app_sql(large_table_sql).await.as_deref() == Ok(vacuumed.as_str())
    })
    .await;
    // Flush the buffers, to show that no erased data was still in memory.
    checkpoint(&[&primary, &standby]).await;
    for volume in &volumes {
        assert_eq!(files_with_canary(volume).await, [""; 0]);
    }
    for query_text_dirs in &query_text_dirs {
        wait_until("no query text contains the canary", async || {
            files_with_canary(query_text_dirs).await.is_empty()
        })
        .await;
    }
    let problems = fixture.instance_status(1).rights_troubles;
    assert!(
        !problems
            .iter()
            .any(|t| t.message.contains("erased data remains")),
        "{problems:?}"
    );
}

/// An election needs the disk immediately.
#[tokio::test]
#[ignore = "make soak: waits for several check intervals"]
async fn standby_stops_restartpoints_after_primary_dies() {
    let mut fixture = Fixture::new(2, "Preferred").with_fixed_primary();
    fixture.residue_check_interval = Duration::from_secs(4);
    let primary = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let standby = fixture.start(2);
    fixture.wait_for_ready(2).await;
    let setup_sql = "CREATE TABLE customer (id int, name text)";
    primary.app_sql(setup_sql).await.unwrap();
    request_access(
        &fixture,
        consumers_access(vec![table_access("customer", true, &[])]),
    );
    let restartpoint = async || {
        let last = "SELECT redo_lsn FROM pg_control_checkpoint()";
        standby.sql(last).await.unwrap()
    };
    let write = "INSERT INTO customer SELECT g, 'name' FROM generate_series(1, 1000) g";
    let before = restartpoint().await;
    wait_until(
        "the standby performs a restartpoint on its own",
        async || {
            primary.app_sql(write).await.unwrap();
            primary.sql("CHECKPOINT").await.unwrap();
            restartpoint().await != before
        },
    )
    .await;
    // Leave enough WAL for another restartpoint, which is due one check interval from now.
    primary.sql("CHECKPOINT").await.unwrap();
    primary.app_sql(write).await.unwrap();
    let end = primary.sql("SELECT pg_current_wal_flush_lsn()").await;
    let replayed = format!(
        "SELECT pg_last_wal_replay_lsn() >= '{}'::pg_lsn",
        end.unwrap()
    );
    wait_until("the standby has replayed the WAL", async || {
        standby.sql(&replayed).await.as_deref() == Ok("t")
    })
    .await;
    primary.kill().await;
    let last = restartpoint().await;
    // Only waiting can show that no restartpoint happens.
    tokio::time::sleep(2 * fixture.residue_check_interval).await;
    assert_eq!(restartpoint().await, last);
}

/// A slow cleanup is canceled when a session waits for the table's lock, because all other sessions
/// would queue behind that one.
#[tokio::test]
async fn cleanup_yields_to_session_waiting_for_lock() {
    let mut fixture = Fixture::new(1, "Preferred");
    fixture.residue_check_interval = Duration::from_secs(2);
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    // The index expression makes ANALYZE take an hour in every session but this one.
    let setup_sql = "SET shop.fast = 'on'; \
        CREATE FUNCTION pause(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN \
          IF current_setting('shop.fast', true) IS NULL THEN PERFORM pg_sleep(3600); END IF; RETURN id; END $$; \
        CREATE TABLE archive (id int, text text) WITH (autovacuum_enabled = false); \
        ALTER TABLE archive ALTER text SET STORAGE external; CREATE INDEX ON archive (pause(id)); \
        INSERT INTO archive SELECT g, repeat('x', 9000) FROM generate_series(1, 2500) g";
    node.app_sql(setup_sql).await.unwrap();
    request_access(
        &fixture,
        consumers_access(vec![table_access("archive", true, &[])]),
    );
    let analyzing_sql = "SELECT pid || ' ' || query_start FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE '%ANALYZE public.archive'";
    let mut analyzing = String::new();
    wait_until("ANALYZE is running", async || {
        analyzing = node.sql(analyzing_sql).await.unwrap_or_default();
        !analyzing.is_empty()
    })
    .await;
    let change = "SET lock_timeout = '200s'; ALTER TABLE archive ADD note text";
    node.app_sql(change).await.unwrap();
    // The statement was canceled. The cleanup may have started another one since.
    assert_ne!(node.sql(analyzing_sql).await.unwrap(), analyzing);
}

/// Rows that an open transaction can still see cannot be removed. The instance reports that
/// transaction within a day.
#[tokio::test]
#[ignore = "make soak: the blocker is reported only after 240 checks"]
async fn reports_blocking_transaction_and_cleans_up_after_it_ends() {
    let mut fixture = Fixture::new(1, "Preferred");
    fixture.residue_check_interval = Duration::from_millis(250);
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let setup_sql = "CREATE TABLE customer (id int, name text); \
        INSERT INTO customer SELECT g, 'Kanarkey' || g FROM generate_series(1, 10) g";
    node.app_sql(setup_sql).await.unwrap();
    request_access(
        &fixture,
        consumers_access(vec![table_access("customer", true, &[])]),
    );
    let worker = role(WORKFLOW, Role::Worker);
    let worker = conninfo(&fixture, &node, "app", &worker, Some(&worker));
    let access_check = "SELECT count(*) FROM customer, domicile.replayed('0/0')";
    wait_until("the worker may erase", async || {
        psql(&worker, access_check).await.is_ok()
    })
    .await;
    let (reader_conninfo, long_transaction) = (
        node.app_conninfo(""),
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM pg_class; SELECT pg_sleep(1000)",
    );
    let reader = tokio::spawn(async move { psql(&reader_conninfo, long_transaction).await });
    let sleeping_sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    wait_until("the reader holds its snapshot", async || {
        node.sql(sleeping_sql).await.as_deref() == Ok("1")
    })
    .await;
    erase_as_worker(&worker, "DELETE FROM customer").await;
    let expected = "public.customer: a transaction of role app (PID ";
    wait_until("the blocker is reported", async || {
        let problems = fixture.instance_status(1).rights_troubles;
        let cause = "has been open since before the erasure";
        problems
            .iter()
            .any(|t| t.message.contains(expected) && t.message.contains(cause))
    })
    .await;
    let volume = fixture.path(1, "volume");
    assert!(!files_with_canary(&volume).await.is_empty());
    let terminate_sql =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    node.sql(terminate_sql).await.unwrap();
    reader.await.unwrap().unwrap_err();
    // The table is empty now, but its planner statistics must be removed too.
    wait_until("no file contains the canary", async || {
        let remaining = files_with_canary(&volume).await;
        println!("left: {remaining:?}");
        remaining.is_empty()
    })
    .await;
    wait_until("the problem is cleared", async || {
        fixture.instance_status(1).rights_troubles.is_empty()
    })
    .await;
}
