//! Benchmarks restores: erased data subjects that reappear, restore time, and data loss (RPO).

use std::time::{Duration, Instant};

use domicile::backup::backups::RecoveryTarget;
use domicile::backup::layout::parse_lsn;
use tokio::process::Command;

use super::figures::Figure;
use super::{FILL, base};
use crate::backup::until_archived;
use crate::bed::{Bed, Node, PORT, bin, until};
use crate::restore::{Backups, erase, erase_all, time};
use crate::rights::{ask, table, wanted};

/// Rounds in the store's history. Each round adds one customer and erases another.
const ROUNDS: usize = 12;
/// Number of data subjects erased between a backup and its restore.
const PEOPLE: i64 = 10_000;

/// Counts erased data subjects that reappear after a PITR, over a history with two failovers, two
/// base backups and a lost ledger.
pub async fn resurrected(restores: usize) -> Figure {
    let bed = Bed::new(2, "Preferred");
    let backups = Backups::new(&bed, 2).await;
    let mut nodes = [Some(bed.start(1)), None];
    bed.until_ready(1).await;
    nodes[1] = Some(bed.start(2));
    bed.until_ready(2).await;
    let mut leader = 0;
    let first = nodes[0].as_ref().unwrap();
    let all = format!(
        "CREATE TABLE customer (id text); INSERT INTO customer SELECT 'gone-' || g FROM generate_series(0, {ROUNDS}) g"
    );
    first.app_sql(&all).await.unwrap();
    ask(&bed, wanted(vec![table("customer", true, &[])]));
    let listed = "SELECT count(*) FROM domicile.erased";
    until("the erasure journal exists", async || {
        first.sql_in("app", listed).await.is_ok()
    })
    .await;
    let line = backups.make(&bed, "s-2").await;
    let mut moments = Vec::new();
    for round in 0..ROUNDS {
        match round {
            3 | 8 => leader = fail_over(&bed, &mut nodes, leader).await,
            5 => {
                base(&bed, &line, "20260202T030405Z").await;
            }
            7 => {
                let node = nodes[leader].as_ref().unwrap();
                let lost = "DROP DATABASE \"rights-consumers\" WITH (FORCE)";
                node.sql(lost).await.unwrap();
            }
            _ => {}
        }
        let node = nodes[leader].as_ref().unwrap();
        let came = format!("INSERT INTO customer VALUES ('kept-{round}')");
        node.app_sql(&came).await.unwrap();
        let at = node
            .sql("SELECT pg_current_wal_insert_lsn()")
            .await
            .unwrap();
        moments.push((RecoveryTarget::Position(parse_lsn(&at).unwrap()), round));
        moments.push((time(node).await, round));
        erase(node, "customer", &format!("gone-{round}")).await;
    }
    moments.push((RecoveryTarget::Latest, ROUNDS - 1));
    until_archived(nodes[leader].as_ref().unwrap(), &line).await;

    let mut found = Vec::new();
    for (moment, round) in moments.iter().cycle().take(restores) {
        let (_bed, node, record) = backups.store(*moment, &[]).await;
        // Customers that were never erased must be restored.
        let kept = "SELECT count(*) FROM customer WHERE id LIKE 'kept-%'";
        let kept = node.app_sql(kept).await.unwrap();
        assert_eq!(kept, (round + 1).to_string(), "{moment:?}: {record:?}");
        let gone = format!(
            "SELECT count(*) FROM customer WHERE id LIKE 'gone-%' AND id <> 'gone-{ROUNDS}'"
        );
        let back: f64 = node.app_sql(&gone).await.unwrap().parse().unwrap();
        if back > 0.0 {
            println!("{back} erased subjects reappeared at {moment:?}: {record:?}");
        }
        found.push(back);
    }
    Figure::new("resurrected", "people", &found).unwrap()
}

/// Switches over to the other instance and returns its index.
async fn fail_over(bed: &Bed, nodes: &mut [Option<Node>; 2], leader: usize) -> usize {
    let next = 1 - leader;
    nodes[leader].take().unwrap().stop().await;
    // The standby needs the old primary's vote for a majority.
    nodes[leader] = Some(bed.start(if leader == 0 { 1 } else { 2 }));
    let new = nodes[next].as_ref().unwrap();
    until("the standby is promoted", async || {
        new.sql("SELECT pg_is_in_recovery()").await.as_deref() == Ok("f")
            && new.app_sql("SELECT 1").await.is_ok()
    })
    .await;
    bed.until_ready(if leader == 0 { 1 } else { 2 }).await;
    next
}

/// Measures the RPO: the seconds between the last commit of a store that is lost entirely and the
/// last commit restored from its bucket.
pub async fn lost_seconds(runs: usize) -> Figure {
    let bed = Bed::new(1, "Preferred");
    let backups = Backups::new(&bed, 1).await;
    let mut node = bed.start(1);
    bed.until_ready(1).await;
    let tables = "CREATE TABLE customer AS SELECT 1 AS id; CREATE TABLE beat (at timestamptz DEFAULT clock_timestamp())";
    node.app_sql(tables).await.unwrap();
    backups.make(&bed, "s-1").await;
    let script = bed.dir.path().join("beat.sql");
    std::fs::write(&script, "INSERT INTO beat DEFAULT VALUES").unwrap();
    let newest = "SELECT extract(epoch FROM max(at)) FROM beat";
    let mut samples = Vec::new();
    for run in 0..runs {
        let mut writer = Command::new(bin().join("pgbench"));
        writer
            .args(["-n", "-T", "3600", "-R", "200", "-U", "postgres", "-f"])
            .arg(&script)
            .args(["-p", &PORT.to_string(), "-h"])
            .arg(&node.config.run_dir)
            .arg("app")
            .kill_on_drop(true);
        let mut writer = writer.spawn().unwrap();
        // Kill the instance at a different point of the partial WAL upload interval in each run.
        tokio::time::sleep(Duration::from_millis(10_000 + 3_700 * run as u64 % 10_000)).await;
        node.kill().await;
        writer.wait().await.unwrap();
        let (_bed, restored, _) = backups.store(RecoveryTarget::Latest, &[]).await;
        let back: f64 = restored.app_sql(newest).await.unwrap().parse().unwrap();
        // The volume, which a real disaster would destroy too, shows the last commit.
        node = bed.start(1);
        let mut had = None;
        until("the killed instance accepts queries again", async || {
            let newest = node.app_sql(newest).await;
            had = newest.ok().and_then(|at| at.parse::<f64>().ok());
            had.is_some()
        })
        .await;
        samples.push(had.unwrap() - back);
    }
    Figure::new("lost-seconds", "s", &samples).unwrap()
}

/// Measures the time to restore 1 GB to a point before 10,000 erasures, replay those erasures, and
/// accept writes.
pub async fn restore_latency(runs: usize) -> Figure {
    let bed = Bed::new(1, "Preferred");
    let backups = Backups::new(&bed, 1).await;
    let node = bed.start(1);
    bed.until_ready(1).await;
    let people = format!(
        "CREATE TABLE customer (id text PRIMARY KEY); INSERT INTO customer SELECT g FROM generate_series(0, {PEOPLE}) g"
    );
    node.app_sql(&people).await.unwrap();
    node.app_sql(FILL).await.unwrap();
    node.app_sql("CREATE INDEX ON big (a); CREATE INDEX ON big (id)")
        .await
        .unwrap();
    ask(&bed, wanted(vec![table("customer", true, &[])]));
    let listed = "SELECT count(*) FROM domicile.erased";
    until("the erasure journal exists", async || {
        node.sql_in("app", listed).await.is_ok()
    })
    .await;
    let size = "SELECT pg_size_pretty(pg_database_size('app'))";
    println!("the database has {}", node.sql(size).await.unwrap());
    let line = backups.make(&bed, "s-1").await;
    let before = time(&node).await;
    let names: Vec<String> = (1..=PEOPLE).map(|n| n.to_string()).collect();
    for batch in names.chunks(256) {
        erase_all(&node, "customer", batch).await;
    }
    until_archived(&node, &line).await;
    let mut samples = Vec::new();
    for _ in 0..runs {
        let begun = Instant::now();
        let (_bed, restored, record) = backups.store(before, &[]).await;
        let write = "INSERT INTO customer VALUES ('new')";
        restored.app_sql(write).await.unwrap();
        samples.push(begun.elapsed().as_secs_f64());
        assert_eq!((record.erased, record.left), (PEOPLE, 0));
        let left = restored.app_sql("SELECT count(*) FROM customer").await;
        assert_eq!(left.as_deref(), Ok("2"));
    }
    Figure::new("restore/latency", "s", &samples).unwrap()
}
