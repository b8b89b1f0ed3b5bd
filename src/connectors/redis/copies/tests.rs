//! Tests for determining where erased Redis keys may remain.

use super::super::server::tests::server;
use super::*;

const SNAPSHOT: (&str, &str) = ("rdb_last_load_keys_loaded:0", "rdb_last_load_keys_loaded:9");
const LOG: (&str, &str) = ("aof_enabled:0", "aof_enabled:1");
const BEFORE_7: [(&str, &str); 4] = [
    ("rdb_saves:0\r\n", ""),
    ("rdb_last_load_keys_loaded:0\r\n", ""),
    ("rdb_last_load_keys_expired:0\r\n", ""),
    ("aof_rewrites:0\r\n", ""),
];

/// Assesses the remnants, given the changes to `INFO` at the erasure and at the probe.
fn after(then: &[(&str, &str)], now: &[(&str, &str)]) -> Left {
    let mark = Mark::of(&server(then));
    let read = Mark::read(&Evidence(mark.evidence()));
    assert_eq!(
        read.as_ref(),
        Some(&mark),
        "the checkpoint round-trips through the evidence"
    );
    left(&server(now), Some(&mark), false)
}

fn returning(left: Left) -> (u64, bool) {
    match left {
        Left::Returning { again, overdue } => (again.as_secs(), overdue),
        other => panic!("{other:?}"),
    }
}

/// Returns the change to `INFO` that advances the server's clock by `seconds`.
fn later(seconds: u64) -> (&'static str, String) {
    (
        "time_usec:1700000060",
        format!("time_usec:{}", 1_700_000_060 + seconds),
    )
}

#[test]
fn nothing_is_left_where_nothing_is_kept() {
    assert_eq!(after(&[], &[]), Left::Nothing);
    assert_eq!(left(&server(&[]), None, false), Left::Nothing);
    // With a persistence file but no checkpoint, the result is unknown.
    assert_eq!(left(&server(&[SNAPSHOT]), None, false), Left::Unknown);
}

#[test]
fn who_was_erased_from_a_hosted_server_is_never_absent() {
    let hosted = "redis_version:7.0.15\r\nredis_build_id:0000000000000000000000000000000000000000";
    let hosted = ("redis_version:7.0.15", hosted);
    assert_eq!(returning(after(&[hosted], &[hosted])), (60, false));
    let (old, minute) = later(60);
    assert_eq!(after(&[hosted], &[hosted, (old, &minute)]), Left::Files);
    assert_eq!(left(&server(&[hosted]), None, false), Left::Unknown);
}

#[test]
fn a_snapshot_must_have_begun_after_the_erasure() {
    let begun = |n: &'static str| ("rdb_saves:0", n);
    let running = ("in_progress:0\r\nrdb_last", "in_progress:1\r\nrdb_last");
    assert_eq!(returning(after(&[SNAPSHOT], &[SNAPSHOT])), (30, false));
    assert_eq!(
        after(&[SNAPSHOT], &[SNAPSHOT, begun("rdb_saves:1")]),
        Left::Nothing
    );
    // The first snapshot after the erasure counts only once it is complete, even if the next one is
    // in progress.
    returning(after(
        &[SNAPSHOT],
        &[SNAPSHOT, begun("rdb_saves:1"), running],
    ));
    let next = [SNAPSHOT, begun("rdb_saves:2"), running];
    assert_eq!(after(&[SNAPSHOT], &next), Left::Nothing);
    // Started before the erasure and finished after it.
    let then = [SNAPSHOT, begun("rdb_saves:1"), running];
    returning(after(&then, &[SNAPSHOT, begun("rdb_saves:1")]));
    assert_eq!(
        after(&then, &[SNAPSHOT, begun("rdb_saves:2")]),
        Left::Nothing
    );
    // The snapshot failed.
    let failed = ("bgsave_status:ok", "bgsave_status:err");
    returning(after(
        &[SNAPSHOT],
        &[SNAPSHOT, begun("rdb_saves:1"), failed],
    ));
}

#[test]
fn a_snapshot_without_changes_has_nobody_who_isnt_in_memory() {
    let same = ("last_save:3", "last_save:0");
    assert_eq!(after(&[SNAPSHOT, same], &[SNAPSHOT, same]), Left::Nothing);
    // Expired keys remain in the file but are not loaded.
    let expired = ("expired_keys:0", "expired_keys:1");
    let then = [SNAPSHOT, same, expired];
    assert_eq!(after(&then, &then), Left::Files);
    let rewritten = ("aof_rewrites:0", "aof_rewrites:1");
    assert_eq!(
        after(&[SNAPSHOT, same, LOG], &[SNAPSHOT, same, LOG, rewritten]),
        Left::Files
    );
    // Evicted keys are loaded.
    let evicted = ("evicted_keys:0", "evicted_keys:1");
    returning(after(
        &[SNAPSHOT, same, evicted],
        &[SNAPSHOT, same, evicted],
    ));
}

#[test]
fn a_server_that_doesnt_count_is_judged_by_when_a_snapshot_was_done() {
    let done = ("save_time:1700000000", "save_time:1700000070");
    let running = ("in_progress:0\r\nrdb_last", "in_progress:1\r\nrdb_last");
    fn with<'a>(more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        [&BEFORE_7[..], more].concat()
    }
    returning(after(&BEFORE_7, &BEFORE_7));
    assert_eq!(after(&BEFORE_7, &with(&[done])), Left::Nothing);
    // The server has written no snapshot and may have none, so the wait is bounded.
    let (old, new) = later(3_600);
    assert_eq!(after(&BEFORE_7, &with(&[(old, &new)])), Left::Files);
    // It is unknown which of the snapshots has finished.
    returning(after(&with(&[running]), &with(&[done, running])));
    assert_eq!(after(&with(&[running]), &with(&[done])), Left::Unknown);
}

#[test]
fn looks_become_rarer_and_a_snapshot_that_doesnt_come_is_overdue() {
    for (seconds, expected) in [
        (0, (30, false)),
        (100, (100, false)),
        (3_599, (3_599, false)),
        (9_000, (3_600, true)),
    ] {
        let (old, new) = later(seconds);
        assert_eq!(
            returning(after(&[SNAPSHOT], &[SNAPSHOT, (old, &new)])),
            expected
        );
    }
}

#[test]
fn a_log_has_the_erasure_when_it_is_on_the_disk() {
    assert_eq!(returning(after(&[LOG], &[LOG])), (60, false));
    let mark = Mark::of(&server(&[LOG]));
    assert_eq!(left(&server(&[LOG]), Some(&mark), true), Left::Files);
    let (old, new) = later(60);
    assert_eq!(after(&[LOG], &[LOG, (old, &new)]), Left::Files);
    let unwritten = ("write_status:ok", "write_status:err");
    assert_eq!(
        returning(after(&[LOG], &[LOG, (old, &new), unwritten])),
        (1, false)
    );
    let rewritten = ("aof_rewrites:0", "aof_rewrites:1");
    // An earlier process may have left a snapshot, which a restart does not load.
    assert_eq!(after(&[LOG], &[LOG, rewritten]), Left::Files);
    let saved = ("rdb_saves:0", "rdb_saves:1");
    assert_eq!(after(&[LOG], &[LOG, rewritten, saved]), Left::Nothing);
    // A disabled AOF is no longer updated, and a restart loads the snapshot if there is one.
    let off = ("rewrite_time_sec:-1", "rewrite_time_sec:0");
    assert_eq!(returning(after(&[off], &[off])), (30, false));
    let (old, new) = later(3_600);
    assert_eq!(after(&[off], &[off, (old, &new)]), Left::Files);
}

#[test]
fn a_replica_may_be_promoted_until_it_has_the_erasure() {
    let at = |offset: u32| {
        let one = format!(
            "connected_slaves:1\r\nslave0:ip=::1,port=1,state=online,offset={offset},lag=0"
        );
        ("connected_slaves:0", one)
    };
    let (old, behind) = at(89);
    let (_, follows) = at(90);
    assert_eq!(
        returning(after(&[(old, &behind)], &[(old, &behind)])),
        (30, false)
    );
    // The replica's own files are not visible, but may exist.
    assert_eq!(after(&[(old, &behind)], &[(old, &follows)]), Left::Files);
    // The replica disconnected before it applied the erasure, or before the erasure.
    returning(after(&[(old, &behind)], &[]));
    let away = ("backlog_active:0", "backlog_active:1");
    returning(after(&[away], &[away]));
    let (time, long) = later(3_600);
    assert_eq!(after(&[away], &[away, (time, &long)]), Left::Files);
}

#[test]
fn what_an_earlier_release_wrote_says_too_little() {
    let earlier = serde_json::json!({"server": "abc", "replicas": 0, "replicasAcknowledged": 0, "keys": {"a:{b}": 1}});
    assert_eq!(
        Mark::read(&Evidence(earlier.as_object().unwrap().clone())),
        None
    );
}
