//! Tests the databases of failover drills: which roles can connect, and that nothing remains after
//! a drill.

use domicile::api::names::drills::{CONNECTIONS, GROUP_ROLE};

use crate::bed::{Bed, Node, in_time, psql, until};
use crate::rights::conninfo;

const RUN: &str = "drill-0badf00d";

fn name(bed: &Bed, runs: &[&str]) {
    let runs = runs.iter().map(|r| (*r).to_owned()).collect();
    bed.change(|o| o.status.as_mut().unwrap().drills = runs);
}

/// Waits until the instance is ready and reports exactly these drill databases.
async fn until_there(bed: &Bed, instance: u32, runs: &[&str]) {
    let entry = || bed.entry(instance);
    let there = in_time(async || entry().ready == Some(true) && entry().drills == runs).await;
    assert!(there, "expected {runs:?}, got {:?}", entry());
}

/// Lists the roles, databases and session users whose names start with `drill-`.
async fn left(node: &Node) -> String {
    let all = "SELECT concat_ws(' ', (SELECT string_agg(rolname, ',' ORDER BY 1) FROM pg_roles WHERE rolname LIKE 'drill-%'), \
        (SELECT string_agg(datname, ',' ORDER BY 1) FROM pg_database WHERE datname LIKE 'drill-%'), \
        (SELECT string_agg(usename, ',') FROM pg_stat_activity WHERE usename LIKE 'drill-%'))";
    node.sql(all).await.unwrap()
}

#[tokio::test]
async fn a_drill_has_a_database_that_nobody_else_may_enter() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    name(&bed, &[RUN, "drill-00000001"]);
    until_there(&bed, 1, &["drill-00000001", RUN]).await;

    let own = conninfo(&bed, &node, RUN, RUN, Some(RUN));
    let sql =
        "CREATE TABLE t (id bigint PRIMARY KEY); INSERT INTO t VALUES (1); SELECT count(*) FROM t";
    assert_eq!(psql(&own, sql).await.as_deref(), Ok("1"));
    let limit =
        format!("SELECT rolconnlimit, rolpassword IS NULL FROM pg_authid WHERE rolname = '{RUN}'");
    assert_eq!(node.sql(&limit).await, Ok(format!("{CONNECTIONS}|t")));
    let sealed = psql(&own, "SHOW domicile.sealed_for").await;
    assert_eq!(
        sealed.as_deref(),
        Ok(""),
        "a drill has no erasure journal"
    );

    let other = "drill-00000001";
    for (database, user, certificate) in [
        ("app", RUN, Some(RUN)),
        ("postgres", RUN, Some(RUN)),
        (other, RUN, Some(RUN)),
        (RUN, RUN, Some(other)),
        (RUN, RUN, None),
        (RUN, other, Some(other)),
        (RUN, "app", None),
    ] {
        let at = conninfo(&bed, &node, database, user, certificate);
        let entered = psql(&at, "SELECT 1").await;
        assert!(entered.is_err(), "{database} as {user} by {certificate:?}");
    }

    // Dropping the database terminates its sessions.
    let hangs = tokio::spawn(async move { psql(&own, "SELECT pg_sleep(600)").await });
    until("the drill role has a session", async || {
        left(&node).await.ends_with(&format!(" {RUN}"))
    })
    .await;
    name(&bed, &[other]);
    until_there(&bed, 1, &[other]).await;
    assert!(hangs.await.unwrap().is_err());
    assert_eq!(left(&node).await, format!("{other} {other}"));
}

#[tokio::test]
async fn what_only_looks_like_a_drill_stays() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    name(&bed, &[RUN]);
    until_there(&bed, 1, &[RUN]).await;
    // Objects that a user created: a database, a role with its own database, and a role that was
    // added to the drill group.
    for sql in [
        "CREATE DATABASE \"drill-11111111\" OWNER app",
        "CREATE ROLE \"drill-22222222\" LOGIN",
        "CREATE DATABASE \"drill-22222222\" OWNER \"drill-22222222\"",
        &format!("CREATE ROLE \"drill-of-ours\" IN ROLE {GROUP_ROLE}"),
    ] {
        node.sql(sql).await.unwrap();
    }
    let others = "drill-22222222,drill-of-ours drill-11111111,drill-22222222";
    name(&bed, &[]);
    until_there(&bed, 1, &[]).await;
    assert_eq!(left(&node).await, others);

    // If a drill needs one of these names, the instance reports the conflict instead of adopting
    // the object.
    name(&bed, &["drill-22222222"]);
    bed.until_message(1, "already exists and does not belong to a drill")
        .await;
    name(&bed, &["drill-11111111"]);
    bed.until_message(1, "failed to create failover drill database drill-11111111")
        .await;
    assert_eq!(bed.entry(1).drills, [""; 0]);
    name(&bed, &[]);
    until("the status message is cleared", async || bed.entry(1).message.is_none()).await;
    assert_eq!(left(&node).await, others);
}

/// A drill database that exists at startup may be years old, because a restored backup contains the
/// drill that ran at the time.
#[tokio::test]
async fn one_that_ended_while_nobody_served_is_dropped_at_the_start() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    name(&bed, &[RUN]);
    until_there(&bed, 1, &[RUN]).await;
    node.stop().await;
    name(&bed, &[]);
    let node = bed.start(1);
    until_there(&bed, 1, &[]).await;
    assert_eq!(left(&node).await, "");
}

#[tokio::test]
async fn a_new_primary_says_what_is_there_and_drops_it_when_it_is_over() {
    let bed = Bed::new(3, "Required");
    let mut nodes: Vec<Node> = (1..=3).map(|n| bed.start(n)).collect();
    bed.until_members(&nodes[0], &[2, 3]).await;
    name(&bed, &[RUN]);
    until_there(&bed, 1, &[RUN]).await;
    let own = conninfo(&bed, &nodes[0], RUN, RUN, Some(RUN));
    psql(&own, "CREATE TABLE t (id int); INSERT INTO t VALUES (7)")
        .await
        .unwrap();
    assert_eq!((bed.entry(2).drills, bed.entry(3).drills), (vec![], vec![]));

    nodes.remove(0).kill().await;
    let mut primary = 0;
    until("another instance is primary", async || {
        let is = |n: &u32| bed.entry(*n).ready == Some(true) && !bed.entry(*n).drills.is_empty();
        primary = [2, 3].into_iter().find(is).unwrap_or(0);
        primary != 0
    })
    .await;
    let node = &nodes[usize::try_from(primary).unwrap() - 2];
    let own = conninfo(&bed, node, RUN, RUN, Some(RUN));
    assert_eq!(psql(&own, "SELECT id FROM t").await.as_deref(), Ok("7"));
    name(&bed, &[]);
    until_there(&bed, primary, &[]).await;
    assert_eq!(left(node).await, "");
}
