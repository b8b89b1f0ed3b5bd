//! Tests the databases of failover drills: which roles can connect, and that nothing remains after
//! a drill.

use domicile::api::names::drills::{CONNECTIONS, GROUP_ROLE};

use crate::fixture::{Fixture, Node, poll_until, psql, wait_until};
use crate::workflow_access::conninfo;

const DRILL_RUN: &str = "drill-0badf00d";

fn set_drills(fixture: &Fixture, runs: &[&str]) {
    let runs = runs.iter().map(|r| (*r).to_owned()).collect();
    fixture.update_store(|o| o.status.as_mut().unwrap().drills = runs);
}

/// Waits until the instance is ready and reports exactly these drill databases.
async fn wait_for_drills(fixture: &Fixture, instance: u32, runs: &[&str]) {
    let entry = || fixture.instance_status(instance);
    let reported = poll_until(async || entry().ready == Some(true) && entry().drills == runs).await;
    assert!(reported, "expected {runs:?}, got {:?}", entry());
}

/// Lists the roles, databases and session users whose names start with `drill-`.
async fn drill_objects(node: &Node) -> String {
    let sql = "SELECT concat_ws(' ', (SELECT string_agg(rolname, ',' ORDER BY rolname) FROM pg_roles WHERE rolname LIKE 'drill-%'), \
        (SELECT string_agg(datname, ',' ORDER BY datname) FROM pg_database WHERE datname LIKE 'drill-%'), \
        (SELECT string_agg(usename, ',') FROM pg_stat_activity WHERE usename LIKE 'drill-%'))";
    node.sql(sql).await.unwrap()
}

#[tokio::test]
async fn drill_database_accepts_only_the_drill_role() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    set_drills(&fixture, &[DRILL_RUN, "drill-00000001"]);
    wait_for_drills(&fixture, 1, &["drill-00000001", DRILL_RUN]).await;

    let drill_conninfo = conninfo(&fixture, &node, DRILL_RUN, DRILL_RUN, Some(DRILL_RUN));
    let sql =
        "CREATE TABLE t (id bigint PRIMARY KEY); INSERT INTO t VALUES (1); SELECT count(*) FROM t";
    assert_eq!(psql(&drill_conninfo, sql).await.as_deref(), Ok("1"));
    let limit = format!(
        "SELECT rolconnlimit, rolpassword IS NULL FROM pg_authid WHERE rolname = '{DRILL_RUN}'"
    );
    assert_eq!(node.sql(&limit).await, Ok(format!("{CONNECTIONS}|t")));
    let journal_recipient = psql(&drill_conninfo, "SHOW domicile.sealed_for").await;
    assert_eq!(
        journal_recipient.as_deref(),
        Ok(""),
        "a drill has no erasure journal"
    );

    let other = "drill-00000001";
    for (database, user, certificate) in [
        ("app", DRILL_RUN, Some(DRILL_RUN)),
        ("postgres", DRILL_RUN, Some(DRILL_RUN)),
        (other, DRILL_RUN, Some(DRILL_RUN)),
        (DRILL_RUN, DRILL_RUN, Some(other)),
        (DRILL_RUN, DRILL_RUN, None),
        (DRILL_RUN, other, Some(other)),
        (DRILL_RUN, "app", None),
    ] {
        let client = conninfo(&fixture, &node, database, user, certificate);
        let result = psql(&client, "SELECT 1").await;
        assert!(result.is_err(), "{database} as {user} by {certificate:?}");
    }

    // Dropping the database terminates its sessions.
    let session = tokio::spawn(async move { psql(&drill_conninfo, "SELECT pg_sleep(600)").await });
    wait_until("the drill role has a session", async || {
        let sleeping = "SELECT usename FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        node.sql(sleeping).await.as_deref() == Ok(DRILL_RUN)
    })
    .await;
    set_drills(&fixture, &[other]);
    wait_for_drills(&fixture, 1, &[other]).await;
    assert!(session.await.unwrap().is_err());
    assert_eq!(drill_objects(&node).await, format!("{other} {other}"));
}

#[tokio::test]
#[ignore = "make soak: waits for the backoff after each conflict"]
async fn keeps_user_objects_with_drill_like_names() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    set_drills(&fixture, &[DRILL_RUN]);
    wait_for_drills(&fixture, 1, &[DRILL_RUN]).await;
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
    let user_objects = "drill-22222222,drill-of-ours drill-11111111,drill-22222222";
    set_drills(&fixture, &[]);
    wait_for_drills(&fixture, 1, &[]).await;
    assert_eq!(drill_objects(&node).await, user_objects);

    // If a drill needs one of these names, the instance reports the conflict instead of adopting
    // the object.
    set_drills(&fixture, &["drill-22222222"]);
    fixture
        .wait_for_message(1, "already exists and does not belong to a drill")
        .await;
    set_drills(&fixture, &["drill-11111111"]);
    fixture
        .wait_for_message(1, "failed to create failover drill database drill-11111111")
        .await;
    assert_eq!(fixture.instance_status(1).drills, [""; 0]);
    set_drills(&fixture, &[]);
    wait_until("the status message is cleared", async || {
        fixture.instance_status(1).message.is_none()
    })
    .await;
    assert_eq!(drill_objects(&node).await, user_objects);
}

/// A drill database that exists at startup may be years old, because a restored backup contains the
/// drill that ran at the time.
#[tokio::test]
async fn drops_stale_drill_database_at_startup() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    set_drills(&fixture, &[DRILL_RUN]);
    wait_for_drills(&fixture, 1, &[DRILL_RUN]).await;
    node.stop().await;
    set_drills(&fixture, &[]);
    let node = fixture.start(1);
    wait_for_drills(&fixture, 1, &[]).await;
    assert_eq!(drill_objects(&node).await, "");
}

#[tokio::test]
async fn new_primary_reports_drill_database_and_drops_it_afterwards() {
    let fixture = Fixture::new(3, "Required");
    let mut nodes: Vec<Node> = (1..=3).map(|n| fixture.start(n)).collect();
    fixture.wait_for_sync_standbys(&nodes[0], &[2, 3]).await;
    set_drills(&fixture, &[DRILL_RUN]);
    wait_for_drills(&fixture, 1, &[DRILL_RUN]).await;
    let drill_conninfo = conninfo(&fixture, &nodes[0], DRILL_RUN, DRILL_RUN, Some(DRILL_RUN));
    psql(
        &drill_conninfo,
        "CREATE TABLE t (id int); INSERT INTO t VALUES (7)",
    )
    .await
    .unwrap();
    assert_eq!(
        (
            fixture.instance_status(2).drills,
            fixture.instance_status(3).drills
        ),
        (vec![], vec![])
    );

    nodes.remove(0).kill().await;
    let mut primary = 0;
    wait_until("another instance is primary", async || {
        let is_primary = |n: &u32| {
            fixture.instance_status(*n).ready == Some(true)
                && !fixture.instance_status(*n).drills.is_empty()
        };
        primary = [2, 3].into_iter().find(is_primary).unwrap_or(0);
        primary != 0
    })
    .await;
    let node = &nodes[usize::try_from(primary).unwrap() - 2];
    let drill_conninfo = conninfo(&fixture, node, DRILL_RUN, DRILL_RUN, Some(DRILL_RUN));
    assert_eq!(
        psql(&drill_conninfo, "SELECT id FROM t").await.as_deref(),
        Ok("7")
    );
    set_drills(&fixture, &[]);
    wait_for_drills(&fixture, primary, &[]).await;
    assert_eq!(drill_objects(node).await, "");
}
