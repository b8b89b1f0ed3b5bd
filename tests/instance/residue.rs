//! Tests that erased data leaves the files of every instance, by searching the volumes for its
//! bytes.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::api::names::rights::{Role, role};

use crate::bed::{Bed, Node, psql, until};
use crate::rights::{WORKFLOW, ask, conninfo, table, wanted};

/// The string to search for. Every value of an erased data subject contains it.
const CANARY: &str = "Kanarkey";

/// Lists the files under `dir` that contain the canary. Files that PostgreSQL removes during the
/// search are ignored.
async fn found(dir: &Path) -> Vec<String> {
    let mut grep = tokio::process::Command::new("grep");
    let output = grep.args(["-rlaF", CANARY, "."]).current_dir(dir).output();
    let output = String::from_utf8(output.await.unwrap().stdout).unwrap();
    let mut all: Vec<String> = output.lines().map(str::to_owned).collect();
    all.sort();
    all
}

async fn checkpoint(nodes: &[&Node]) {
    for node in nodes {
        node.sql("CHECKPOINT").await.unwrap();
    }
}

/// Erases as a worker does: runs `sql` as the worker's role, then the replay check that triggers
/// the cleanup.
async fn erase(worker: &str, sql: &str) {
    psql(worker, sql).await.unwrap();
    let asked = "SELECT standbys FROM domicile.replayed(pg_current_wal_lsn())";
    psql(worker, asked).await.unwrap();
}

#[tokio::test]
async fn erasures_are_tracked_for_a_worker_role_that_an_older_version_created() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    let worker = role(WORKFLOW, Role::Worker);
    let old_role = format!("CREATE ROLE \"{worker}\" LOGIN");
    node.sql(&old_role).await.unwrap();
    node.app_sql("CREATE TABLE customer (id int)")
        .await
        .unwrap();
    ask(&bed, wanted(vec![table("customer", true, &[])]));
    let worker = conninfo(&bed, &node, "app", &worker, Some(&worker));
    until("the worker's function calls are tracked", async || {
        psql(&worker, "SHOW track_functions").await.as_deref() == Ok("all")
    })
    .await;
}

#[tokio::test]
async fn no_file_of_any_instance_keeps_what_was_erased() {
    let bed = Bed::new(2, "Preferred").only_first();
    let primary = bed.start(1);
    bed.until_ready(1).await;
    let standby = bed.start(2);
    bed.until_ready(2).await;
    // Long values are stored in TOAST pages. The erased keys sort first in the email index, so none
    // becomes a page boundary key.
    let fill = "CREATE TABLE customer (id int PRIMARY KEY, email text, name text, letter text); \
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
    primary.app_sql(fill).await.unwrap();
    let large = "SELECT relfilenode, pg_stat_get_vacuum_count(oid) > 0 FROM pg_class WHERE relname = 'archive'";
    let file = primary.app_sql(large).await.unwrap();
    assert!(file.ends_with('f'), "{file}");
    let worker = role(WORKFLOW, Role::Worker);
    let worker = conninfo(&bed, &primary, "app", &worker, Some(&worker));
    ask(
        &bed,
        wanted(vec![
            table("customer", true, &[]),
            table("letters", true, &[]),
            table("names", true, &[]),
            table("archive", true, &[]),
        ]),
    );
    let may = "SELECT count(*) FROM customer, domicile.replayed('0/0')";
    until("the worker may erase", async || {
        psql(&worker, may).await.is_ok()
    })
    .await;
    checkpoint(&[&primary, &standby]).await;
    let volumes = [1, 2].map(|i| bed.path(i, "volume"));
    for volume in &volumes {
        let there = found(volume).await;
        assert!(there.len() > 5, "{there:?}");
    }
    // An application may name a data subject in a SQL comment. `pg_stat_statements` keeps that text
    // outside the volume.
    let forgotten = "SELECT count(*) FROM domicile.pg_stat_statements_info, pg_extension e \
        WHERE split_part(obj_description(e.oid, 'pg_extension'), ' at ', 2)::timestamptz < stats_reset AND extname LIKE 'pg_stat%'";
    for node in [&primary, &standby] {
        until("the initial statement statistics are reset", async || {
            node.sql(forgotten).await.as_deref() == Ok("1")
        })
        .await;
    }
    let texts = [1, 2].map(|i| bed.path(i, "run/statements"));
    for (node, texts) in [&primary, &standby].into_iter().zip(&texts) {
        let asks = "SELECT count(*) /* for Kanarkey */ FROM customer";
        node.app_sql(asks).await.unwrap();
        assert_eq!(found(texts).await, ["./pg_stat_tmp/pgss_query_texts.stat"]);
    }

    let begun = Instant::now();
    let wal = "SELECT pg_current_wal_lsn() - '0/0'";
    let before: u64 = primary.sql(wal).await.unwrap().parse().unwrap();
    erase(&worker, "DELETE FROM customer WHERE email LIKE 'Kanarkey%'").await;
    for (volume, who) in volumes.iter().zip(["the primary", "the standby"]) {
        let mut left = Vec::new();
        until(&format!("no file of {who} contains the canary"), async || {
            let now = found(volume).await;
            if now != left {
                println!("{who} after {:?}: {now:?}", begun.elapsed());
                left = now;
            }
            left.is_empty()
        })
        .await;
    }
    let after: u64 = primary.sql(wal).await.unwrap().parse().unwrap();
    println!("{} MiB of WAL were written", (after - before) >> 20);
    // A large table is vacuumed online and never rewritten.
    let vacuumed = file.replace('f', "t");
    until("the large table is vacuumed", async || {
        primary.app_sql(large).await.as_deref() == Ok(vacuumed.as_str())
    })
    .await;
    // Flush the buffers, to show that no erased data was still in memory.
    checkpoint(&[&primary, &standby]).await;
    for volume in &volumes {
        assert_eq!(found(volume).await, [""; 0]);
    }
    for texts in &texts {
        until("no query text contains the canary", async || {
            found(texts).await.is_empty()
        })
        .await;
    }
    let told = bed.entry(1).rights_troubles;
    assert!(
        !told
            .iter()
            .any(|t| t.message.contains("erased data remains")),
        "{told:?}"
    );
}

/// An election needs the disk immediately.
#[tokio::test]
async fn a_standby_leaves_the_disk_alone_once_its_primary_is_dead() {
    let mut bed = Bed::new(2, "Preferred").only_first();
    bed.residue = Duration::from_secs(4);
    let primary = bed.start(1);
    bed.until_ready(1).await;
    let standby = bed.start(2);
    bed.until_ready(2).await;
    let fill = "CREATE TABLE customer (id int, name text)";
    primary.app_sql(fill).await.unwrap();
    ask(&bed, wanted(vec![table("customer", true, &[])]));
    let restartpoint = async || {
        let last = "SELECT redo_lsn FROM pg_control_checkpoint()";
        standby.sql(last).await.unwrap()
    };
    let write = "INSERT INTO customer SELECT g, 'somebody' FROM generate_series(1, 1000) g";
    let before = restartpoint().await;
    until("the standby performs a restartpoint on its own", async || {
        primary.app_sql(write).await.unwrap();
        primary.sql("CHECKPOINT").await.unwrap();
        restartpoint().await != before
    })
    .await;
    // Leave enough WAL for another restartpoint, which is due one check interval from now.
    primary.sql("CHECKPOINT").await.unwrap();
    primary.app_sql(write).await.unwrap();
    let end = primary.sql("SELECT pg_current_wal_flush_lsn()").await;
    let replayed = format!(
        "SELECT pg_last_wal_replay_lsn() >= '{}'::pg_lsn",
        end.unwrap()
    );
    until("the standby has replayed the WAL", async || {
        standby.sql(&replayed).await.as_deref() == Ok("t")
    })
    .await;
    primary.kill().await;
    let last = restartpoint().await;
    // Only waiting can show that no restartpoint happens.
    tokio::time::sleep(2 * bed.residue).await;
    assert_eq!(restartpoint().await, last);
}

/// A slow cleanup is canceled when a session waits for the table's lock, because all other sessions
/// would queue behind that one.
#[tokio::test]
async fn who_changes_a_table_needn_t_wait_until_it_is_clean() {
    let mut bed = Bed::new(1, "Preferred");
    bed.residue = Duration::from_secs(2);
    let node = bed.start(1);
    bed.until_ready(1).await;
    // The index expression makes ANALYZE take an hour in every session but this one.
    let fill = "SET shop.fast = 'on'; \
        CREATE FUNCTION pause(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN \
          IF current_setting('shop.fast', true) IS NULL THEN PERFORM pg_sleep(3600); END IF; RETURN id; END $$; \
        CREATE TABLE archive (id int, text text) WITH (autovacuum_enabled = false); \
        ALTER TABLE archive ALTER text SET STORAGE external; CREATE INDEX ON archive (pause(id)); \
        INSERT INTO archive SELECT g, repeat('x', 9000) FROM generate_series(1, 2500) g";
    node.app_sql(fill).await.unwrap();
    ask(&bed, wanted(vec![table("archive", true, &[])]));
    let works = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE '%ANALYZE public.archive'";
    until("ANALYZE is running", async || {
        node.sql(works).await.as_deref() == Ok("1")
    })
    .await;
    let change = "SET lock_timeout = '20s'; ALTER TABLE archive ADD note text";
    node.app_sql(change).await.unwrap();
    // The cleanup backs off before it retries.
    assert_eq!(node.sql(works).await.as_deref(), Ok("0"));
}

/// Rows that an open transaction can still see cannot be removed. The instance reports that
/// transaction within a day.
#[tokio::test]
#[ignore = "make soak: the blocker is reported only after 240 checks"]
async fn who_is_in_the_way_is_told_and_then_the_rows_go() {
    let mut bed = Bed::new(1, "Preferred");
    bed.residue = Duration::from_millis(250);
    let node = bed.start(1);
    bed.until_ready(1).await;
    let fill = "CREATE TABLE customer (id int, name text); \
        INSERT INTO customer SELECT g, 'Kanarkey' || g FROM generate_series(1, 10) g";
    node.app_sql(fill).await.unwrap();
    ask(&bed, wanted(vec![table("customer", true, &[])]));
    let worker = role(WORKFLOW, Role::Worker);
    let worker = conninfo(&bed, &node, "app", &worker, Some(&worker));
    let may = "SELECT count(*) FROM customer, domicile.replayed('0/0')";
    until("the worker may erase", async || {
        psql(&worker, may).await.is_ok()
    })
    .await;
    let (at, reads) = (
        node.app(""),
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM pg_class; SELECT pg_sleep(1000)",
    );
    let reader = tokio::spawn(async move { psql(&at, reads).await });
    let sleeps = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    until("the reader holds its snapshot", async || {
        node.sql(sleeps).await.as_deref() == Ok("1")
    })
    .await;
    erase(&worker, "DELETE FROM customer").await;
    let says = "public.customer: a transaction of role app (PID ";
    until("the blocker is reported", async || {
        let troubles = bed.entry(1).rights_troubles;
        let cause = "has been open since before the erasure";
        troubles
            .iter()
            .any(|t| t.message.contains(says) && t.message.contains(cause))
    })
    .await;
    let volume = bed.path(1, "volume");
    assert!(!found(&volume).await.is_empty());
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    node.sql(end).await.unwrap();
    reader.await.unwrap().unwrap_err();
    // The table is empty now, but its planner statistics must be removed too.
    until("no file contains the canary", async || {
        let left = found(&volume).await;
        println!("left: {left:?}");
        left.is_empty()
    })
    .await;
    until("the problem is cleared", async || {
        bed.entry(1).rights_troubles.is_empty()
    })
    .await;
}
