//! Tests erasure against Redis snapshots, append-only files and replicas. A subject counts as
//! absent only when none of them can bring the data back.

use std::path::Path;
use std::time::Duration;

use domicile::api::rights_targets;
use domicile::connectors::{Connector, Presence, build_connector};
use domicile::requests::evidence::{Evidence, Fact};
use domicile::requests::model::Identifiers;
use jiff::{SignedDuration, Timestamp};
use nix::sys::signal::Signal;
use serde_json::json;

use super::redis::{KEY_TEMPLATES, RedisFixture, target};
use super::suite::{
    LAGGING_REPLICA_LIMITS, TEST_LIMITS, TargetFixture, erase_ok, probe, test_subject,
};
use crate::servers::wait_until;

/// Probes a single subject.
async fn probe_one(
    connector: &dyn Connector,
    subjects: &[Identifiers; 1],
    evidence: &[Evidence],
) -> Presence {
    let mut presences = probe(connector, subjects, evidence).await.unwrap();
    presences.remove(0).unwrap()
}

/// Asserts that the subject is absent. Returns the evidence and the time until which files may
/// still hold the data.
async fn expect_absent(
    connector: &dyn Connector,
    subjects: &[Identifiers; 1],
    evidence: &[Evidence],
) -> (Evidence, Option<Timestamp>) {
    match probe_one(connector, subjects, evidence).await {
        Presence::Absent {
            evidence,
            residue_until,
        } => (evidence, residue_until),
        other => panic!("{other:?}"),
    }
}

/// Asserts that the erasure is not durable yet. Returns the evidence and the delay until the next
/// probe.
async fn expect_not_durable(
    connector: &dyn Connector,
    subjects: &[Identifiers; 1],
    evidence: &[Evidence],
) -> (Evidence, Duration) {
    match probe_one(connector, subjects, evidence).await {
        Presence::NotDurable {
            evidence,
            retry_after,
        } => (evidence, retry_after),
        other => panic!("{other:?}"),
    }
}

/// Returns the evidence with its erasure time moved `hours` into the past.
fn backdate(evidence: &[Evidence], hours: i64) -> [Evidence; 1] {
    let mut evidence = evidence[0].clone();
    let erased_at: Timestamp = serde_json::from_value(evidence["erasedAt"].clone()).unwrap();
    let backdated = erased_at - SignedDuration::from_hours(hours);
    evidence.record(Fact::ErasedAt(backdated));
    [evidence]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_is_not_durable_until_next_snapshot() {
    // Redis has this save point by default.
    let mut fixture = RedisFixture::with_args(&["--save", "3600 1"]).await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    fixture.server.save().await;
    let connector = fixture.connector();
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(fixture.count_remaining(&subjects[0]).await, 0);
    let (probe_evidence, retry) = expect_not_durable(&*connector, &subjects, &evidence).await;
    assert_eq!(
        probe_evidence["disk"],
        "persistence files may predate the erasure"
    );
    assert!(retry <= Duration::from_secs(60));

    fixture.stop_server().await;
    fixture.start_server().await;
    assert!(
        fixture.count_remaining(&subjects[0]).await > 0,
        "the snapshot was read"
    );
    assert_eq!(
        probe_one(&*connector, &subjects, &evidence).await,
        Presence::Present
    );
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0].found(), Some(true));
    expect_not_durable(&*connector, &subjects, &evidence).await;

    // A retry finds nothing, which does not make the erasure durable either.
    let retry = erase_ok(&*fixture.connector(), &subjects).await;
    assert_eq!(retry[0].found(), Some(false));
    expect_not_durable(&*connector, &subjects, &retry).await;

    fixture.server.save().await;
    let (probe_evidence, residue_until) = expect_absent(&*connector, &subjects, &retry).await;
    assert_eq!(
        probe_evidence["disk"],
        "persistence files hold only data that is still in memory"
    );
    assert_eq!(residue_until, None);
    // A subject that never existed needs no new snapshot. Redis would not write one without a
    // change.
    let unknown_subjects = [test_subject(2)];
    let no_match = erase_ok(&*connector, &unknown_subjects).await;
    assert_eq!(
        expect_absent(&*connector, &unknown_subjects, &no_match)
            .await
            .1,
        None
    );
    fixture.stop_server().await;
    fixture.start_server().await;
    assert_eq!(fixture.count_remaining(&subjects[0]).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_started_before_erasure_still_holds_subject() {
    let mut fixture = RedisFixture::new().await;
    let subjects = [test_subject(1)];
    for subject in (1..40).map(test_subject) {
        fixture.seed(&subject).await;
    }
    // The delay is in microseconds per key. It leaves time to suspend the snapshot.
    let slow_down_snapshots = ["CONFIG", "SET", "rdb-key-save-delay", "10000"];
    fixture.server.run_command(&slow_down_snapshots).await;
    fixture.server.run_command(&["BGSAVE"]).await;
    fixture.server.signal_snapshot_process(Signal::SIGSTOP);
    let connector = fixture.connector();
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(
        fixture.server.info_field("rdb_bgsave_in_progress").await,
        "1"
    );
    expect_not_durable(&*connector, &subjects, &evidence).await;
    fixture.server.signal_snapshot_process(Signal::SIGCONT);
    fixture.server.wait_for_save().await;
    expect_not_durable(&*connector, &subjects, &evidence).await;
    fixture.stop_server().await;
    fixture.start_server().await;
    assert!(fixture.count_remaining(&subjects[0]).await > 0);

    let evidence = erase_ok(&*connector, &subjects).await;
    fixture.server.save().await;
    assert_eq!(
        expect_absent(&*connector, &subjects, &evidence).await.1,
        None
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_overdue_snapshot_if_acl_allows_bgsave() {
    let fixture = RedisFixture::new().await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    fixture.server.save().await;
    let evidence = erase_ok(&*fixture.connector(), &subjects).await;
    let old_evidence = backdate(&evidence, 2);
    // The ACL of earlier releases lacks BGSAVE: the erasure stays pending and no snapshot is
    // written.
    let (_, retry_after) =
        expect_not_durable(&*fixture.connector(), &subjects, &old_evidence).await;
    assert_eq!(retry_after, Duration::from_secs(3600));
    assert_eq!(fixture.server.info_field("rdb_saves").await, "1");

    let permissions = ["+info", "+scan", "+unlink", "+exists", "+wait", "+bgsave"];
    fixture.server.set_worker_acl("~*", &permissions).await;
    let connector = fixture.connector();
    // The connector requests no snapshot while the server may still write one on its own schedule.
    expect_not_durable(&*connector, &subjects, &evidence).await;
    assert_eq!(fixture.server.info_field("rdb_saves").await, "1");
    expect_not_durable(&*connector, &subjects, &old_evidence).await;
    wait_until("the snapshot is written", async || {
        matches!(
            probe_one(&*connector, &subjects, &old_evidence).await,
            Presence::Absent {
                residue_until: None,
                ..
            }
        )
    })
    .await;
    assert_eq!(fixture.server.info_field("rdb_saves").await, "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn append_only_file_holds_subject_until_rewritten() {
    let mut fixture = RedisFixture::with_args(&["--appendonly", "yes"]).await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    let connector = fixture.connector();
    let evidence = erase_ok(&*connector, &subjects).await;
    // The erasure reaches the disk within a minute.
    let (_, retry_after) = expect_not_durable(&*connector, &subjects, &evidence).await;
    assert!(retry_after <= Duration::from_secs(60));
    let is_in_30_days = |deadline: Option<Timestamp>| {
        let remaining = deadline.unwrap().duration_since(Timestamp::now());
        (29 * 24..=30 * 24).contains(&remaining.as_hours())
    };
    let (probe_evidence, residue_until) =
        expect_absent(&*connector, &subjects, &backdate(&evidence, 1)).await;
    assert!(is_in_30_days(residue_until), "{residue_until:?}");
    assert_eq!(
        probe_evidence["disk"],
        "persistence files may predate the erasure"
    );
    assert!(
        probe_evidence["residue"]
            .as_str()
            .unwrap()
            .contains("no time limit")
    );
    // The erasure is durable at once if the worker may read that `appendfsync` is `always`.
    let permissions = [
        "+info",
        "+scan",
        "+unlink",
        "+exists",
        "+wait",
        "+config|get",
    ];
    fixture.server.set_worker_acl("~*", &permissions).await;
    let fsync_always = ["CONFIG", "SET", "appendfsync", "always"];
    fixture.server.run_command(&fsync_always).await;
    assert!(is_in_30_days(
        expect_absent(&*fixture.connector(), &subjects, &evidence)
            .await
            .1
    ));

    fixture.server.run_command(&["BGREWRITEAOF"]).await;
    wait_until("the append-only file is rewritten", async || {
        fixture.server.info_field("aof_rewrites").await == "1"
            && fixture.server.info_field("aof_rewrite_in_progress").await == "0"
    })
    .await;
    // An older snapshot may exist that the server does not report.
    assert!(is_in_30_days(
        expect_absent(&*connector, &subjects, &backdate(&evidence, 1))
            .await
            .1
    ));
    fixture.server.save().await;
    assert_eq!(
        expect_absent(&*connector, &subjects, &evidence).await.1,
        None
    );
    fixture.stop_server().await;
    fixture.start_server().await;
    assert_eq!(fixture.count_remaining(&subjects[0]).await, 0);
}

/// Reproduces a server on which `appendonly` was enabled later: the old snapshot is still on disk,
/// but `INFO` does not report it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_beside_append_only_file_may_hold_subject() {
    let mut fixture = RedisFixture::with_args(&["--appendonly", "yes"]).await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    fixture.server.save().await;
    fixture.stop_server().await;
    fixture.start_server().await;
    assert_eq!(fixture.server.info_field("rdb_saves").await, "0");
    let connector = fixture.connector();
    let evidence = erase_ok(&*connector, &subjects).await;
    fixture.server.run_command(&["BGREWRITEAOF"]).await;
    wait_until("the append-only file is rewritten", async || {
        fixture.server.info_field("aof_rewrites").await == "1"
            && fixture.server.info_field("aof_rewrite_in_progress").await == "0"
    })
    .await;
    let (probe_evidence, residue_until) =
        expect_absent(&*connector, &subjects, &backdate(&evidence, 1)).await;
    assert!(residue_until.is_some());
    assert_eq!(
        probe_evidence["disk"],
        "persistence files may predate the erasure"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_is_not_durable_until_replicas_have_it() {
    let fixture = RedisFixture::new().await;
    let connector = fixture.connector();
    let _replica = fixture.stale_replica_connector().await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    wait_until("the replica is online", async || {
        fixture
            .server
            .info_field("slave0")
            .await
            .contains("state=online")
    })
    .await;
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0]["replicas"], 1);
    assert_eq!(evidence[0]["replicasAcknowledged"], 1);
    // The connector cannot see the replica's own files.
    let (probe_evidence, residue_until) = expect_absent(&*connector, &subjects, &evidence).await;
    assert_eq!(
        probe_evidence["replicas"],
        json!({"haveIt": 1, "awayOrBehind": 0})
    );
    assert!(residue_until.is_some());

    fixture.freeze_replica();
    fixture.seed(&subjects[0]).await;
    let impatient_connector = || fixture.connector_with(&[], LAGGING_REPLICA_LIMITS);
    let evidence = erase_ok(&*impatient_connector(), &subjects).await;
    assert_eq!(evidence[0]["replicasAcknowledged"], 0);
    let (probe_evidence, _) = expect_not_durable(&*connector, &subjects, &evidence).await;
    assert_eq!(
        probe_evidence["replicas"],
        json!({"haveIt": 0, "awayOrBehind": 1})
    );
    // A retry on another connection removes nothing, but the replica still lacks the erasure.
    let retry = erase_ok(&*impatient_connector(), &subjects).await;
    assert_eq!(retry[0].found(), Some(false));
    assert_eq!(retry[0]["replicasAcknowledged"], 0);
    expect_not_durable(&*connector, &subjects, &retry).await;

    fixture.thaw_replica();
    wait_until("the replica has the erasure", async || {
        matches!(
            probe_one(&*connector, &subjects, &retry).await,
            Presence::Absent { .. }
        )
    })
    .await;

    // A replica that is disconnected during the erasure cannot acknowledge it, and may return as
    // the primary.
    fixture.stop_replica();
    wait_until("the replica is disconnected", async || {
        fixture.server.info_field("connected_slaves").await == "0"
    })
    .await;
    fixture.seed(&subjects[0]).await;
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0]["replicas"], 0);
    let (probe_evidence, _) = expect_not_durable(&*connector, &subjects, &evidence).await;
    assert_eq!(
        probe_evidence["replicas"],
        json!({"haveIt": 0, "awayOrBehind": 1})
    );
    // After an hour the replica is assumed to be shut down. Its files may still hold the data.
    assert!(
        expect_absent(&*connector, &subjects, &backdate(&evidence, 2))
            .await
            .1
            .is_some()
    );
}

/// Redis does not count an eviction as a change, so an erasure finds no match while the snapshot
/// still holds the subject.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evicted_subject_remains_in_snapshot() {
    let mut fixture = RedisFixture::with_args(&["--maxmemory-policy", "allkeys-lru"]).await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    fixture.server.save().await;
    let limit_memory = ["CONFIG", "SET", "maxmemory", "1"];
    fixture.server.run_command(&limit_memory).await;
    wait_until("the keys are evicted", async || {
        fixture.count_remaining(&subjects[0]).await == 0
    })
    .await;
    let unlimit_memory = ["CONFIG", "SET", "maxmemory", "0"];
    fixture.server.run_command(&unlimit_memory).await;
    let connector = fixture.connector();
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0].found(), Some(false));
    expect_not_durable(&*connector, &subjects, &evidence).await;
    fixture.stop_server().await;
    fixture.start_server().await;
    assert!(
        fixture.count_remaining(&subjects[0]).await > 0,
        "the snapshot was read"
    );
}

/// Memorystore reports an ordinary server, but only the service can write a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn declared_managed_service_needs_no_snapshot_and_always_has_residue() {
    let mut args = vec!["--rename-command", "SAVE", "SERVICE-BACKUP"];
    for command in ["BGSAVE", "BGREWRITEAOF", "CONFIG", "LASTSAVE", "WAIT"] {
        args.extend(["--rename-command", command, ""]);
    }
    let fixture = RedisFixture::with_args(&args).await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    fixture.server.run_command(&["SERVICE-BACKUP"]).await;
    let url = json!({"secretKeyRef": {"name": "cache", "key": "url"}});
    let redis = json!({"urlFrom": url, "keys": KEY_TEMPLATES, "managed": true});
    let declared: rights_targets::Target =
        serde_json::from_value(json!({"name": "cache", "type": "Redis", "redis": redis})).unwrap();
    let mut target = target("cache", &[]);
    target.system = declared.system(None, &[]).unwrap();
    target.residue_days = Some(7);
    let credentials = fixture.credentials.path();
    let connector =
        build_connector(&target, Path::new("/"), credentials, "x", TEST_LIMITS).unwrap();

    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(fixture.count_remaining(&subjects[0]).await, 0);
    assert_eq!(connector.check().await.unwrap(), []);
    expect_not_durable(&*connector, &subjects, &evidence).await;
    let evidence = backdate(&evidence, 2);
    expect_not_durable(&*fixture.connector(), &subjects, &evidence).await;
    // A newer backup does not replace the older ones.
    for _ in 0..2 {
        let (proof, until) = expect_absent(&*connector, &subjects, &evidence).await;
        let read_at: Timestamp = serde_json::from_value(proof["readAt"].clone()).unwrap();
        assert_eq!(until, Some(read_at + SignedDuration::from_hours(7 * 24)));
        assert_eq!(
            proof["disk"],
            "unknown: the managed service's snapshots and backups may predate the erasure"
        );
        fixture.server.run_command(&["SERVICE-BACKUP"]).await;
    }
}
