//! Tests for determining where erased Redis keys may remain.

use super::super::server_info::tests::server_with;
use super::*;

const WITH_SNAPSHOT: (&str, &str) = ("rdb_last_load_keys_loaded:0", "rdb_last_load_keys_loaded:9");
const WITH_AOF: (&str, &str) = ("aof_enabled:0", "aof_enabled:1");
const BEFORE_REDIS_7: [(&str, &str); 4] = [
    ("rdb_saves:0\r\n", ""),
    ("rdb_last_load_keys_loaded:0\r\n", ""),
    ("rdb_last_load_keys_expired:0\r\n", ""),
    ("aof_rewrites:0\r\n", ""),
];

/// Assesses the residue, given the changes to `INFO` at the erasure and at the probe.
fn residue_state(at_erasure: &[(&str, &str)], at_probe: &[(&str, &str)]) -> ResidueState {
    let checkpoint = ErasureCheckpoint::from_server_info(&server_with(at_erasure));
    let parsed = ErasureCheckpoint::from_evidence(&checkpoint.to_evidence());
    assert_eq!(
        parsed.as_ref(),
        Some(&checkpoint),
        "the checkpoint round-trips through the evidence"
    );
    assess_residue(&server_with(at_probe), Some(&checkpoint), false)
}

fn expect_may_reappear(residue_state: ResidueState) -> (u64, bool) {
    match residue_state {
        ResidueState::MayReappear {
            recheck_after,
            snapshot_overdue,
        } => (recheck_after.as_secs(), snapshot_overdue),
        other => panic!("{other:?}"),
    }
}

/// Returns the change to `INFO` that advances the server's clock by `seconds`.
fn advance_clock(seconds: u64) -> (&'static str, String) {
    (
        "time_usec:1700000060",
        format!("time_usec:{}", 1_700_000_060 + seconds),
    )
}

#[test]
fn nothing_remains_without_persistence_or_replicas() {
    assert_eq!(residue_state(&[], &[]), ResidueState::Nothing);
    assert_eq!(
        assess_residue(&server_with(&[]), None, false),
        ResidueState::Nothing
    );
    // With a persistence file but no checkpoint, the result is unknown.
    assert_eq!(
        assess_residue(&server_with(&[WITH_SNAPSHOT]), None, false),
        ResidueState::Unknown
    );
}

#[test]
fn managed_server_always_has_residue() {
    let hosted = "redis_version:7.0.15\r\nredis_build_id:0000000000000000000000000000000000000000";
    let hosted = ("redis_version:7.0.15", hosted);
    assert_eq!(
        expect_may_reappear(residue_state(&[hosted], &[hosted])),
        (60, false)
    );
    let (old, minute) = advance_clock(60);
    assert_eq!(
        residue_state(&[hosted], &[hosted, (old, &minute)]),
        ResidueState::Files
    );
    assert_eq!(
        assess_residue(&server_with(&[hosted]), None, false),
        ResidueState::Unknown
    );
}

#[test]
fn elasticache_waits_for_replicas_but_not_for_snapshots_and_is_never_clean() {
    let os = (
        "run_id:abc",
        "run_id:abc\r\nos:Amazon ElastiCache\r\nredis_build_id:0",
    );
    let after = |seconds, changes: &[(&str, &str)]| {
        let (old, new) = advance_clock(seconds);
        let at_erasure = [&[os], changes].concat();
        residue_state(&at_erasure, &[&at_erasure[..], &[(old, &new)]].concat())
    };
    assert_eq!(expect_may_reappear(after(0, &[])), (60, false));
    assert_eq!(after(60, &[]), ResidueState::Files);
    assert_eq!(after(60, &[WITH_SNAPSHOT]), ResidueState::Files);
    let replica = |offset| format!("connected_slaves:1\r\nslave0:state=online,offset={offset}");
    let (current, lagging) = (replica(90), replica(89));
    let none = "connected_slaves:0";
    assert_eq!(after(60, &[(none, &current)]), ResidueState::Files);
    assert_eq!(
        expect_may_reappear(after(120, &[(none, &lagging)])),
        (120, false)
    );
    assert_eq!(after(3600, &[(none, &lagging)]), ResidueState::Files);
}

#[test]
fn snapshot_must_start_after_erasure() {
    let saves = |n: &'static str| ("rdb_saves:0", n);
    let running = ("in_progress:0\r\nrdb_last", "in_progress:1\r\nrdb_last");
    assert_eq!(
        expect_may_reappear(residue_state(&[WITH_SNAPSHOT], &[WITH_SNAPSHOT])),
        (30, false)
    );
    assert_eq!(
        residue_state(&[WITH_SNAPSHOT], &[WITH_SNAPSHOT, saves("rdb_saves:1")]),
        ResidueState::Nothing
    );
    // The first snapshot after the erasure counts only once it is complete, even if the next one is
    // in progress.
    expect_may_reappear(residue_state(
        &[WITH_SNAPSHOT],
        &[WITH_SNAPSHOT, saves("rdb_saves:1"), running],
    ));
    let next = [WITH_SNAPSHOT, saves("rdb_saves:2"), running];
    assert_eq!(
        residue_state(&[WITH_SNAPSHOT], &next),
        ResidueState::Nothing
    );
    // Started before the erasure and finished after it.
    let at_erasure = [WITH_SNAPSHOT, saves("rdb_saves:1"), running];
    expect_may_reappear(residue_state(
        &at_erasure,
        &[WITH_SNAPSHOT, saves("rdb_saves:1")],
    ));
    assert_eq!(
        residue_state(&at_erasure, &[WITH_SNAPSHOT, saves("rdb_saves:2")]),
        ResidueState::Nothing
    );
    // The snapshot failed.
    let failed = ("bgsave_status:ok", "bgsave_status:err");
    expect_may_reappear(residue_state(
        &[WITH_SNAPSHOT],
        &[WITH_SNAPSHOT, saves("rdb_saves:1"), failed],
    ));
}

#[test]
fn unchanged_snapshot_holds_only_keys_in_memory() {
    let unchanged = ("last_save:3", "last_save:0");
    assert_eq!(
        residue_state(&[WITH_SNAPSHOT, unchanged], &[WITH_SNAPSHOT, unchanged]),
        ResidueState::Nothing
    );
    // Expired keys remain in the file but are not loaded.
    let expired = ("expired_keys:0", "expired_keys:1");
    let at_erasure = [WITH_SNAPSHOT, unchanged, expired];
    assert_eq!(residue_state(&at_erasure, &at_erasure), ResidueState::Files);
    let rewritten = ("aof_rewrites:0", "aof_rewrites:1");
    assert_eq!(
        residue_state(
            &[WITH_SNAPSHOT, unchanged, WITH_AOF],
            &[WITH_SNAPSHOT, unchanged, WITH_AOF, rewritten]
        ),
        ResidueState::Files
    );
    // Evicted keys are loaded.
    let evicted = ("evicted_keys:0", "evicted_keys:1");
    expect_may_reappear(residue_state(
        &[WITH_SNAPSHOT, unchanged, evicted],
        &[WITH_SNAPSHOT, unchanged, evicted],
    ));
}

#[test]
fn falls_back_to_save_time_without_counters() {
    let done = ("save_time:1700000000", "save_time:1700000070");
    let running = ("in_progress:0\r\nrdb_last", "in_progress:1\r\nrdb_last");
    fn with<'a>(more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        [&BEFORE_REDIS_7[..], more].concat()
    }
    expect_may_reappear(residue_state(&BEFORE_REDIS_7, &BEFORE_REDIS_7));
    assert_eq!(
        residue_state(&BEFORE_REDIS_7, &with(&[done])),
        ResidueState::Nothing
    );
    // The server has written no snapshot and may have none, so the wait is bounded.
    let (old, new) = advance_clock(3_600);
    assert_eq!(
        residue_state(&BEFORE_REDIS_7, &with(&[(old, &new)])),
        ResidueState::Files
    );
    // It is unknown which of the snapshots has finished.
    expect_may_reappear(residue_state(&with(&[running]), &with(&[done, running])));
    assert_eq!(
        residue_state(&with(&[running]), &with(&[done])),
        ResidueState::Unknown
    );
}

#[test]
fn recheck_delay_grows_until_snapshot_is_overdue() {
    for (seconds, expected) in [
        (0, (30, false)),
        (100, (100, false)),
        (3_599, (3_599, false)),
        (9_000, (3_600, true)),
    ] {
        let (old, new) = advance_clock(seconds);
        assert_eq!(
            expect_may_reappear(residue_state(
                &[WITH_SNAPSHOT],
                &[WITH_SNAPSHOT, (old, &new)]
            )),
            expected
        );
    }
}

#[test]
fn aof_includes_erasure_once_flushed() {
    assert_eq!(
        expect_may_reappear(residue_state(&[WITH_AOF], &[WITH_AOF])),
        (60, false)
    );
    let checkpoint = ErasureCheckpoint::from_server_info(&server_with(&[WITH_AOF]));
    assert_eq!(
        assess_residue(&server_with(&[WITH_AOF]), Some(&checkpoint), true),
        ResidueState::Files
    );
    let (old, new) = advance_clock(60);
    assert_eq!(
        residue_state(&[WITH_AOF], &[WITH_AOF, (old, &new)]),
        ResidueState::Files
    );
    let write_failed = ("write_status:ok", "write_status:err");
    assert_eq!(
        expect_may_reappear(residue_state(
            &[WITH_AOF],
            &[WITH_AOF, (old, &new), write_failed]
        )),
        (1, false)
    );
    let rewritten = ("aof_rewrites:0", "aof_rewrites:1");
    // An earlier process may have left a snapshot, which a restart does not load.
    assert_eq!(
        residue_state(&[WITH_AOF], &[WITH_AOF, rewritten]),
        ResidueState::Files
    );
    let saved = ("rdb_saves:0", "rdb_saves:1");
    assert_eq!(
        residue_state(&[WITH_AOF], &[WITH_AOF, rewritten, saved]),
        ResidueState::Nothing
    );
    // A disabled AOF is no longer updated, and a restart loads the snapshot if there is one.
    let off = ("rewrite_time_sec:-1", "rewrite_time_sec:0");
    assert_eq!(
        expect_may_reappear(residue_state(&[off], &[off])),
        (30, false)
    );
    let (old, new) = advance_clock(3_600);
    assert_eq!(
        residue_state(&[off], &[off, (old, &new)]),
        ResidueState::Files
    );
}

#[test]
fn keys_may_reappear_until_replica_applies_erasure() {
    let replica_at = |offset: u32| {
        let replica = format!(
            "connected_slaves:1\r\nslave0:ip=::1,port=1,state=online,offset={offset},lag=0"
        );
        ("connected_slaves:0", replica)
    };
    let (old, lagging) = replica_at(89);
    let (_, caught_up) = replica_at(90);
    assert_eq!(
        expect_may_reappear(residue_state(&[(old, &lagging)], &[(old, &lagging)])),
        (30, false)
    );
    // The replica's own files are not visible, but may exist.
    assert_eq!(
        residue_state(&[(old, &lagging)], &[(old, &caught_up)]),
        ResidueState::Files
    );
    // The replica disconnected before it applied the erasure, or before the erasure.
    expect_may_reappear(residue_state(&[(old, &lagging)], &[]));
    let disconnected = ("backlog_active:0", "backlog_active:1");
    expect_may_reappear(residue_state(&[disconnected], &[disconnected]));
    let (time, hour) = advance_clock(3_600);
    assert_eq!(
        residue_state(&[disconnected], &[disconnected, (time, &hour)]),
        ResidueState::Files
    );
}

#[test]
fn legacy_evidence_has_no_checkpoint() {
    let legacy = serde_json::json!({"server": "abc", "replicas": 0, "replicasAcknowledged": 0, "keys": {"a:{b}": 1}});
    assert_eq!(
        ErasureCheckpoint::from_evidence(&serde_json::from_value(legacy).unwrap()),
        None
    );
}
