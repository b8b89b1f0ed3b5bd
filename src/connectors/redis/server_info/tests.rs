//! Tests for parsing Redis's `INFO` output.

use super::*;

/// The `INFO` of a Redis 7.0 server without persistence that started a minute ago.
pub const INFO: &str = "# Server\r\nredis_version:7.0.15\r\nrun_id:abc\r\nserver_time_usec:1700000060000000\r\n\
    uptime_in_seconds:60\r\n\r\n\
    # Persistence\r\nrdb_changes_since_last_save:3\r\nrdb_bgsave_in_progress:0\r\nrdb_last_save_time:1700000000\r\n\
    rdb_last_bgsave_status:ok\r\nrdb_saves:0\r\nrdb_last_load_keys_expired:0\r\nrdb_last_load_keys_loaded:0\r\n\
    aof_enabled:0\r\naof_rewrite_in_progress:0\r\naof_last_rewrite_time_sec:-1\r\naof_last_bgrewrite_status:ok\r\n\
    aof_rewrites:0\r\naof_last_write_status:ok\r\n\r\n\
    # Stats\r\nexpired_keys:0\r\nevicted_keys:0\r\n\r\n\
    # Replication\r\nrole:master\r\nconnected_slaves:0\r\nmaster_repl_offset:90\r\nrepl_backlog_active:0\r\n\r\n\
    # Cluster\r\ncluster_enabled:0\r\n";

/// Parses `INFO` after applying these text replacements.
pub fn server_with(changes: &[(&str, &str)]) -> ServerInfo {
    ServerInfo::parse(&info(changes), Timestamp::UNIX_EPOCH, false).unwrap()
}

fn info(changes: &[(&str, &str)]) -> String {
    let mut info = INFO.to_owned();
    for (old, new) in changes {
        assert!(info.contains(old), "{old}");
        info = info.replace(old, new);
    }
    info
}

#[test]
fn accepts_only_primary() {
    let primary = server_with(&[]);
    assert_eq!(primary.run_id, "abc");
    assert_eq!(primary.time.as_second(), 1_700_000_060);
    for (info, reason, expected) in [
        (
            info(&[("role:master", "role:slave")]),
            FailureReason::Refused,
            "is a replica",
        ),
        (String::new(), FailureReason::Protocol, "INFO"),
        (
            "redis_version:1\r\n".to_owned(),
            FailureReason::Protocol,
            "INFO",
        ),
    ] {
        let failure = ServerInfo::parse(&info, Timestamp::UNIX_EPOCH, false).unwrap_err();
        assert_eq!(failure.reason, reason);
        assert!(failure.detail.contains(expected), "{failure}");
    }
}

#[test]
fn snapshot_may_exist_unless_ruled_out() {
    assert!(!server_with(&[]).snapshot.may_exist);
    for (old, new) in [
        ("rdb_saves:0", "rdb_saves:1"),
        ("rdb_bgsave_in_progress:0", "rdb_bgsave_in_progress:1"),
        ("rdb_last_load_keys_loaded:0", "rdb_last_load_keys_loaded:5"),
        (
            "rdb_last_load_keys_expired:0",
            "rdb_last_load_keys_expired:5",
        ),
        // The counters were reset, but the server has saved since it started.
        (
            "rdb_last_save_time:1700000000",
            "rdb_last_save_time:1700000030",
        ),
        // Earlier versions lack these fields.
        ("rdb_last_load_keys_loaded:0\r\n", ""),
        ("rdb_bgsave_in_progress:0\r\n", ""),
        // The server loads the AOF and reports nothing about a snapshot.
        ("aof_enabled:0", "aof_enabled:1"),
    ] {
        assert!(server_with(&[(old, new)]).snapshot.may_exist, "{new}");
    }
}

#[test]
fn assumes_snapshot_when_fields_are_missing() {
    let before_redis_7 = [
        ("rdb_saves:0\r\n", ""),
        ("rdb_last_load_keys_loaded:0\r\n", ""),
        ("rdb_last_load_keys_expired:0\r\n", ""),
    ];
    let assumed = server_with(&before_redis_7).snapshot;
    assert!(assumed.may_exist && assumed.assumed);
    let saved = ("save_time:1700000000", "save_time:1700000030");
    let confirmed = server_with(&[&before_redis_7[..], &[saved]].concat()).snapshot;
    assert!(confirmed.may_exist && !confirmed.assumed);
    assert!(!server_with(&[]).snapshot.assumed);
}

#[test]
fn detects_managed_service() {
    let is_managed_build = |id: &str| {
        let version = format!("redis_version:7.0.15\r\nredis_build_id:{id}");
        server_with(&[("redis_version:7.0.15", &version)]).is_managed
    };
    assert!(!server_with(&[]).is_managed && !is_managed_build("ae4d7c971a948f0"));
    // The build ID of Redis Cloud.
    assert!(is_managed_build(&"0".repeat(40)));
    // A build ID of 0 alone identifies no service.
    assert!(!is_managed_build("0"));
    assert!(server_with(&[("redis_version:7.0.15", "os:Amazon MemoryDB")]).is_managed);
    for omitted_field in ["connected_slaves:0\r\n", "aof_enabled:0\r\n"] {
        assert!(
            server_with(&[(omitted_field, "")]).is_managed,
            "{omitted_field}"
        );
    }
}

#[test]
fn aof_still_exists_after_being_disabled() {
    let never_enabled = server_with(&[]).aof;
    assert!(!never_enabled.enabled && !never_enabled.exists);
    let enabled = server_with(&[("aof_enabled:0", "aof_enabled:1")]).aof;
    assert!(enabled.enabled && enabled.exists);
    let disabled = server_with(&[(
        "aof_last_rewrite_time_sec:-1",
        "aof_last_rewrite_time_sec:0",
    )])
    .aof;
    assert!(!disabled.enabled && disabled.exists);
}

#[test]
fn parses_replica_offsets() {
    let two = "connected_slaves:2\r\nslave0:ip=::1,port=1,state=online,offset=90,lag=0\r\n\
               slave1:ip=127.0.0.1,port=1,state=online,offset=70,lag=1,type=replica";
    let two = server_with(&[("connected_slaves:0", two)]);
    assert_eq!(two.replica_offsets, [Some(90), Some(70)]);
    assert_eq!(
        [
            two.replicas_at_offset(60),
            two.replicas_at_offset(90),
            two.replicas_at_offset(91)
        ],
        [2, 1, 0]
    );
    // One replica in its initial sync, and one without a line of its own.
    let syncing = "connected_slaves:2\r\nslave0:ip=::1,port=1,state=send_bulk,offset=0,lag=0";
    let syncing = server_with(&[("connected_slaves:0", syncing), ("offset:90", "offset:0")]);
    assert_eq!(syncing.replica_offsets, [None, None]);
    assert_eq!(syncing.replicas_at_offset(0), 0);
    assert!(!syncing.replica_disconnected && !server_with(&[]).replica_disconnected);
    assert!(server_with(&[("backlog_active:0", "backlog_active:1")]).replica_disconnected);
}
