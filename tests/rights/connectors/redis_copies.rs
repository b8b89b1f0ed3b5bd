//! Tests erasure against Redis snapshots, append-only files and replicas. A subject counts as
//! absent only when none of them can bring the data back.

use std::time::Duration;

use domicile::connectors::{Connector, Presence};
use domicile::ledger::model::{Evidence, Identifiers};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use super::redis::Redis;
use super::suite::{World, erased, person, probe};
use crate::servers::until;

/// Probes a single subject.
async fn look(c: &dyn Connector, people: &[Identifiers; 1], evidence: &[Evidence]) -> Presence {
    let mut seen = probe(c, people, evidence).await.unwrap();
    seen.remove(0).unwrap()
}

/// Asserts that the subject is absent. Returns the evidence and the time until which files may
/// still hold the data.
async fn gone(
    c: &dyn Connector,
    people: &[Identifiers; 1],
    evidence: &[Evidence],
) -> (Evidence, Option<Timestamp>) {
    match look(c, people, evidence).await {
        Presence::Absent { evidence, residue_until: bounded } => (evidence, bounded),
        other => panic!("{other:?}"),
    }
}

/// Asserts that the erasure is not durable yet. Returns the evidence and the delay until the next
/// probe.
async fn returning(
    c: &dyn Connector,
    people: &[Identifiers; 1],
    evidence: &[Evidence],
) -> (Evidence, Duration) {
    match look(c, people, evidence).await {
        Presence::NotDurable { evidence, retry_after: again } => (evidence, again),
        other => panic!("{other:?}"),
    }
}

/// Returns the evidence with its erasure time moved `hours` into the past.
fn earlier(evidence: &[Evidence], hours: i64) -> [Evidence; 1] {
    let mut evidence = evidence[0].clone();
    let at: Timestamp = serde_json::from_value(evidence.0["erasedAt"].clone()).unwrap();
    let before = at - SignedDuration::from_hours(hours);
    evidence.0.insert("erasedAt".into(), json!(before));
    [evidence]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_comes_back_after_a_crash_was_never_said_to_be_gone() {
    // Redis has this save point by default.
    let mut world = Redis::with(&["--save", "3600 1"]).await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    world.server.save().await;
    let c = world.connector();
    let evidence = erased(&*c, &people).await;
    assert_eq!(world.left(&people[0]).await, 0);
    let (seen, again) = returning(&*c, &people, &evidence).await;
    assert_eq!(seen.0["disk"], "persistence files may predate the erasure");
    assert!(again <= Duration::from_secs(60));

    world.down().await;
    world.up().await;
    assert!(world.left(&people[0]).await > 0, "the snapshot was read");
    assert_eq!(look(&*c, &people, &evidence).await, Presence::Present);
    let evidence = erased(&*c, &people).await;
    assert_eq!(evidence[0].found(), Some(true));
    returning(&*c, &people, &evidence).await;

    // A retry finds nothing, which does not make the erasure durable either.
    let again = erased(&*world.connector(), &people).await;
    assert_eq!(again[0].found(), Some(false));
    returning(&*c, &people, &again).await;

    world.server.save().await;
    let (seen, bounded) = gone(&*c, &people, &again).await;
    assert_eq!(
        seen.0["disk"],
        "persistence files hold only data that is still in memory"
    );
    assert_eq!(bounded, None);
    // A subject that never existed needs no new snapshot. Redis would not write one without a
    // change.
    let strangers = [person(2)];
    let nothing = erased(&*c, &strangers).await;
    assert_eq!(gone(&*c, &strangers, &nothing).await.1, None);
    world.down().await;
    world.up().await;
    assert_eq!(world.left(&people[0]).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_was_begun_before_the_erasure_still_has_them() {
    let mut world = Redis::new().await;
    let people = [person(1)];
    for one in (1..40).map(person) {
        world.plant(&one).await;
    }
    // The delay is in microseconds per key. It makes the snapshot outlast the erasure.
    let slow = ["CONFIG", "SET", "rdb-key-save-delay", "10000"];
    world.server.run_command(&slow).await;
    world.server.run_command(&["BGSAVE"]).await;
    let c = world.connector();
    let evidence = erased(&*c, &people).await;
    assert_eq!(world.server.says("rdb_bgsave_in_progress").await, "1");
    returning(&*c, &people, &evidence).await;
    world.server.await_save().await;
    returning(&*c, &people, &evidence).await;
    world.down().await;
    world.up().await;
    assert!(world.left(&people[0]).await > 0);

    let evidence = erased(&*c, &people).await;
    world.server.save().await;
    assert_eq!(gone(&*c, &people, &evidence).await.1, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_never_saves_is_asked_to_if_its_user_may() {
    let world = Redis::new().await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    world.server.save().await;
    let evidence = erased(&*world.connector(), &people).await;
    let long_ago = earlier(&evidence, 2);
    // The ACL of earlier releases lacks BGSAVE: the erasure stays pending and no snapshot is
    // written.
    let (_, again) = returning(&*world.connector(), &people, &long_ago).await;
    assert_eq!(again, Duration::from_secs(3600));
    assert_eq!(world.server.says("rdb_saves").await, "1");

    let rights = ["+info", "+scan", "+unlink", "+exists", "+wait", "+bgsave"];
    world.server.user_with("~*", &rights).await;
    let c = world.connector();
    // The connector requests no snapshot while the server may still write one on its own schedule.
    returning(&*c, &people, &evidence).await;
    assert_eq!(world.server.says("rdb_saves").await, "1");
    returning(&*c, &people, &long_ago).await;
    until("the snapshot is written", async || {
        matches!(
            look(&*c, &people, &long_ago).await,
            Presence::Absent { residue_until: None, .. }
        )
    })
    .await;
    assert_eq!(world.server.says("rdb_saves").await, "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_only_file_has_them_until_it_is_written_anew() {
    let mut world = Redis::with(&["--appendonly", "yes"]).await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    let c = world.connector();
    let evidence = erased(&*c, &people).await;
    // The erasure reaches the disk within a minute.
    let (_, again) = returning(&*c, &people, &evidence).await;
    assert!(again <= Duration::from_secs(60));
    let month = |until: Option<Timestamp>| {
        let left = until.unwrap().duration_since(Timestamp::now());
        (29 * 24..=30 * 24).contains(&left.as_hours())
    };
    let (seen, bounded) = gone(&*c, &people, &earlier(&evidence, 1)).await;
    assert!(month(bounded), "{bounded:?}");
    assert_eq!(seen.0["disk"], "persistence files may predate the erasure");
    assert!(seen.0["residue"].as_str().unwrap().contains("assumed"));
    // The erasure is durable at once if the worker may read that `appendfsync` is `always`.
    let rights = [
        "+info",
        "+scan",
        "+unlink",
        "+exists",
        "+wait",
        "+config|get",
    ];
    world.server.user_with("~*", &rights).await;
    let always = ["CONFIG", "SET", "appendfsync", "always"];
    world.server.run_command(&always).await;
    assert!(month(gone(&*world.connector(), &people, &evidence).await.1));

    world.server.run_command(&["BGREWRITEAOF"]).await;
    until("the append-only file is rewritten", async || {
        world.server.says("aof_rewrites").await == "1"
            && world.server.says("aof_rewrite_in_progress").await == "0"
    })
    .await;
    // An older snapshot may exist that the server does not report.
    assert!(month(gone(&*c, &people, &earlier(&evidence, 1)).await.1));
    world.server.save().await;
    assert_eq!(gone(&*c, &people, &evidence).await.1, None);
    world.down().await;
    world.up().await;
    assert_eq!(world.left(&people[0]).await, 0);
}

/// Reproduces a server on which `appendonly` was enabled later: the old snapshot is still on disk,
/// but `INFO` does not report it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_beside_an_append_only_file_may_have_them() {
    let mut world = Redis::with(&["--appendonly", "yes"]).await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    world.server.save().await;
    world.down().await;
    world.up().await;
    assert_eq!(world.server.says("rdb_saves").await, "0");
    let c = world.connector();
    let evidence = erased(&*c, &people).await;
    world.server.run_command(&["BGREWRITEAOF"]).await;
    until("the append-only file is rewritten", async || {
        world.server.says("aof_rewrites").await == "1"
            && world.server.says("aof_rewrite_in_progress").await == "0"
    })
    .await;
    let (seen, bounded) = gone(&*c, &people, &earlier(&evidence, 1)).await;
    assert!(bounded.is_some());
    assert_eq!(seen.0["disk"], "persistence files may predate the erasure");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_lacks_the_erasure_may_be_promoted() {
    let world = Redis::new().await;
    let connector = world.connector();
    let _replica = world.stale().await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    until("the replica is online", async || {
        world.server.says("slave0").await.contains("state=online")
    })
    .await;
    let evidence = erased(&*connector, &people).await;
    assert_eq!(evidence[0].0["replicas"], 1);
    assert_eq!(evidence[0].0["replicasAcknowledged"], 1);
    // The connector cannot see the replica's own files.
    let (seen, bounded) = gone(&*connector, &people, &evidence).await;
    assert_eq!(seen.0["replicas"], json!({"haveIt": 1, "awayOrBehind": 0}));
    assert!(bounded.is_some());

    world.freeze_replica();
    world.plant(&people[0]).await;
    let evidence = erased(&*connector, &people).await;
    assert_eq!(evidence[0].0["replicasAcknowledged"], 0);
    let (seen, _) = returning(&*connector, &people, &evidence).await;
    assert_eq!(seen.0["replicas"], json!({"haveIt": 0, "awayOrBehind": 1}));
    // A retry on another connection removes nothing, but the replica still lacks the erasure.
    let again = erased(&*world.connector(), &people).await;
    assert_eq!(again[0].found(), Some(false));
    assert_eq!(again[0].0["replicasAcknowledged"], 0);
    returning(&*connector, &people, &again).await;

    world.thaw_replica();
    until("the replica has the erasure", async || {
        matches!(
            look(&*connector, &people, &again).await,
            Presence::Absent { .. }
        )
    })
    .await;

    // A replica that is disconnected during the erasure cannot acknowledge it, and may return as
    // the primary.
    world.stop_replica();
    until("the replica is disconnected", async || {
        world.server.says("connected_slaves").await == "0"
    })
    .await;
    world.plant(&people[0]).await;
    let evidence = erased(&*connector, &people).await;
    assert_eq!(evidence[0].0["replicas"], 0);
    let (seen, _) = returning(&*connector, &people, &evidence).await;
    assert_eq!(seen.0["replicas"], json!({"haveIt": 0, "awayOrBehind": 1}));
    // After an hour the replica is assumed to be shut down. Its files may still hold the data.
    assert!(
        gone(&*connector, &people, &earlier(&evidence, 2))
            .await
            .1
            .is_some()
    );
}

/// Redis does not count an eviction as a change, so an erasure finds no match while the snapshot
/// still holds the subject.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_was_evicted_is_in_the_snapshot() {
    let mut world = Redis::with(&["--maxmemory-policy", "allkeys-lru"]).await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    world.server.save().await;
    for most in ["1", "0"] {
        let room = ["CONFIG", "SET", "maxmemory", most];
        world.server.run_command(&room).await;
        until("the keys are evicted", async || {
            world.left(&people[0]).await == 0
        })
        .await;
    }
    let c = world.connector();
    let evidence = erased(&*c, &people).await;
    assert_eq!(evidence[0].found(), Some(false));
    returning(&*c, &people, &evidence).await;
    world.down().await;
    world.up().await;
    assert!(world.left(&people[0]).await > 0, "the snapshot was read");
}
