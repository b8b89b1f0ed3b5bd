//! Tests for the Redis persistence checks.

use super::super::server_info::tests::server_with;
use super::*;

fn summarize_findings(
    changes: &[(&str, &str)],
    has_residue_days: bool,
) -> Vec<(Severity, &'static str)> {
    let phrases = [
        "cannot write its append-only file",
        "RDB snapshot failed",
        "hours old",
        "BGREWRITEAOF",
        "replicas may keep",
        "managed Redis service",
    ];
    let findings = check_persistence(&server_with(changes), has_residue_days);
    let phrase = |detail: &str| {
        phrases
            .into_iter()
            .find(|phrase| detail.contains(phrase))
            .unwrap()
    };
    findings
        .iter()
        .map(|f| (f.severity, phrase(&f.detail)))
        .collect()
}

#[test]
fn reports_server_that_would_restore_erased_keys() {
    let snapshot = ("rdb_last_load_keys_loaded:0", "rdb_last_load_keys_loaded:9");
    let hours_later = ("time_usec:1700000060", "time_usec:1700009000");
    let failed = ("bgsave_status:ok", "bgsave_status:err");
    assert_eq!(summarize_findings(&[], false), []);
    assert_eq!(summarize_findings(&[snapshot], false), []);
    assert_eq!(
        summarize_findings(&[snapshot, hours_later], false),
        [(Severity::Blocking, "hours old")]
    );
    assert_eq!(
        summarize_findings(&[snapshot, failed], false),
        [(Severity::Blocking, "RDB snapshot failed")]
    );
    let elasticache = ("run_id:abc", "run_id:abc\r\nos:Amazon ElastiCache");
    assert_eq!(
        summarize_findings(&[snapshot, hours_later, elasticache], true),
        []
    );
    // Nothing has changed since the snapshot.
    assert_eq!(
        summarize_findings(
            &[snapshot, hours_later, ("last_save:3", "last_save:0")],
            false
        ),
        []
    );
    let (aof, write_failed) = (
        ("aof_enabled:0", "aof_enabled:1"),
        ("write_status:ok", "write_status:err"),
    );
    assert_eq!(summarize_findings(&[aof, snapshot, hours_later], true), []);
    assert_eq!(
        summarize_findings(&[aof, write_failed], true),
        [(Severity::Blocking, "cannot write its append-only file")]
    );
}

#[test]
fn advises_residue_days_unless_set() {
    let aof = ("aof_enabled:0", "aof_enabled:1");
    let replica_disconnected = ("backlog_active:0", "backlog_active:1");
    let advice = |phrase| (Severity::Advice, phrase);
    assert_eq!(
        summarize_findings(&[aof, replica_disconnected], false),
        [advice("BGREWRITEAOF"), advice("replicas may keep")]
    );
    assert_eq!(summarize_findings(&[aof, replica_disconnected], true), []);
    let hosted = [("connected_slaves:0\r\n", "")];
    assert_eq!(
        summarize_findings(&hosted, false),
        [advice("managed Redis service")]
    );
    assert_eq!(summarize_findings(&hosted, true), []);
}
