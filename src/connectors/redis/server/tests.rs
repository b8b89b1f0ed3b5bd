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
pub fn server(changes: &[(&str, &str)]) -> Server {
    Server::understand(&info(changes), Timestamp::UNIX_EPOCH).unwrap()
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
fn a_primary_is_one_that_says_so() {
    let primary = server(&[]);
    assert_eq!(primary.run_id, "abc");
    assert_eq!(primary.at.as_second(), 1_700_000_060);
    for (info, reason, words) in [
        (
            info(&[("role:master", "role:slave")]),
            FailureReason::Refused,
            "is a replica",
        ),
        (
            info(&[("cluster_enabled:0", "cluster_enabled:1")]),
            FailureReason::Refused,
            "cluster",
        ),
        (String::new(), FailureReason::Protocol, "INFO"),
        ("redis_version:1\r\n".to_owned(), FailureReason::Protocol, "INFO"),
    ] {
        let failure = Server::understand(&info, Timestamp::UNIX_EPOCH).unwrap_err();
        assert_eq!(failure.reason, reason);
        assert!(failure.detail.contains(words), "{failure}");
    }
}

#[test]
fn a_snapshot_is_there_unless_the_server_shows_that_there_is_none() {
    assert!(!server(&[]).snapshot.there);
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
        assert!(server(&[(old, new)]).snapshot.there, "{new}");
    }
}

#[test]
fn a_snapshot_is_guessed_where_a_server_says_too_little() {
    let earlier = [
        ("rdb_saves:0\r\n", ""),
        ("rdb_last_load_keys_loaded:0\r\n", ""),
        ("rdb_last_load_keys_expired:0\r\n", ""),
    ];
    let guessed = server(&earlier).snapshot;
    assert!(guessed.there && guessed.guessed);
    let saved = ("save_time:1700000000", "save_time:1700000030");
    let known = server(&[&earlier[..], &[saved]].concat()).snapshot;
    assert!(known.there && !known.guessed);
    assert!(!server(&[]).snapshot.guessed);
}

#[test]
fn a_hosted_server_doesnt_tell_of_its_copies() {
    let build = |id: &str| {
        let version = format!("redis_version:7.0.15\r\nredis_build_id:{id}");
        server(&[("redis_version:7.0.15", &version)]).hides_copies
    };
    assert!(!server(&[]).hides_copies && !build("ae4d7c971a948f0"));
    // The build ID of Redis Cloud.
    assert!(build(&"0".repeat(40)));
    // Amazon's servers have the build ID 0 and report all fields.
    assert!(!build("0"));
    for said in ["connected_slaves:0\r\n", "aof_enabled:0\r\n"] {
        assert!(server(&[(said, "")]).hides_copies, "{said}");
    }
}

#[test]
fn a_log_is_there_that_was_switched_off_while_the_server_ran() {
    let off = server(&[]).log;
    assert!(!off.on && !off.there);
    let on = server(&[("aof_enabled:0", "aof_enabled:1")]).log;
    assert!(on.on && on.there);
    let left = server(&[(
        "aof_last_rewrite_time_sec:-1",
        "aof_last_rewrite_time_sec:0",
    )])
    .log;
    assert!(!left.on && left.there);
}

#[test]
fn replicas_say_how_far_they_are() {
    let two = "connected_slaves:2\r\nslave0:ip=::1,port=1,state=online,offset=90,lag=0\r\n\
               slave1:ip=127.0.0.1,port=1,state=online,offset=70,lag=1,type=replica";
    let two = server(&[("connected_slaves:0", two)]);
    assert_eq!(two.replicas, [Some(90), Some(70)]);
    assert_eq!(
        [two.followers(60), two.followers(90), two.followers(91)],
        [2, 1, 0]
    );
    // One replica in its initial sync, and one without a line of its own.
    let filled = "connected_slaves:2\r\nslave0:ip=::1,port=1,state=send_bulk,offset=0,lag=0";
    let filled = server(&[("connected_slaves:0", filled), ("offset:90", "offset:0")]);
    assert_eq!(filled.replicas, [None, None]);
    assert_eq!(filled.followers(0), 0);
    assert!(!filled.replica_away && !server(&[]).replica_away);
    assert!(server(&[("backlog_active:0", "backlog_active:1")]).replica_away);
}
