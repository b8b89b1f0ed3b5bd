//! Tests for the Redis persistence checks.

use super::super::server::tests::server;
use super::*;

fn words(changes: &[(&str, &str)], said: bool) -> Vec<(Severity, &'static str)> {
    let known = [
        "cannot write its append-only file",
        "RDB snapshot failed",
        "hours old",
        "BGREWRITEAOF",
        "replicas may keep",
        "managed Redis service",
    ];
    let findings = look_at_copies(&server(changes), said);
    let word = |detail: &str| {
        known
            .into_iter()
            .find(|word| detail.contains(word))
            .unwrap()
    };
    findings
        .iter()
        .map(|f| (f.severity, word(&f.detail)))
        .collect()
}

#[test]
fn a_server_that_would_bring_people_back_is_told_of() {
    let old = ("rdb_last_load_keys_loaded:0", "rdb_last_load_keys_loaded:9");
    let hours = ("time_usec:1700000060", "time_usec:1700009000");
    let failed = ("bgsave_status:ok", "bgsave_status:err");
    assert_eq!(words(&[], false), []);
    assert_eq!(words(&[old], false), []);
    assert_eq!(words(&[old, hours], false), [(Severity::Blocking, "hours old")]);
    assert_eq!(
        words(&[old, failed], false),
        [(Severity::Blocking, "RDB snapshot failed")]
    );
    // Nothing has changed since the snapshot.
    assert_eq!(
        words(&[old, hours, ("last_save:3", "last_save:0")], false),
        []
    );
    let (log, unwritten) = (
        ("aof_enabled:0", "aof_enabled:1"),
        ("write_status:ok", "write_status:err"),
    );
    assert_eq!(words(&[log, old, hours], true), []);
    assert_eq!(
        words(&[log, unwritten], true),
        [(Severity::Blocking, "cannot write its append-only file")]
    );
}

#[test]
fn what_is_assumed_is_said_unless_the_target_says_it() {
    let log = ("aof_enabled:0", "aof_enabled:1");
    let away = ("backlog_active:0", "backlog_active:1");
    let advice = |word| (Severity::Advice, word);
    assert_eq!(
        words(&[log, away], false),
        [advice("BGREWRITEAOF"), advice("replicas may keep")]
    );
    assert_eq!(words(&[log, away], true), []);
    let hosted = [("connected_slaves:0\r\n", "")];
    assert_eq!(words(&hosted, false), [advice("managed Redis service")]);
    assert_eq!(words(&hosted, true), []);
}
