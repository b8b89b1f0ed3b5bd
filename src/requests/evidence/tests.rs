use serde_json::json;
use std::collections::HashSet;
use std::mem::discriminant;

use super::*;

/// Every key and value shape that commits 1344a96, 79ec0e4, 19dc5ed and 62968f6f write.
const RELEASED: &str = r#"[
  {"found": true, "retained": [{"table": "invoice", "rows": 2, "basis": "tax"}], "keys": "00ff",
   "erased": [{"unanswered": true},
     {"rows": {"a": 1}, "position": "0/1", "transactionId": "7", "system": "1", "erasedAt": "2027-01-01T00:00:01.5Z",
      "notedForRestores": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", "sharedRowsKeptIn": ["a"], "cannotHold": ["b"],
      "rowKeys": {"id": "1"}}],
   "probed": {"readAt": "2027-01-01T00:00:02Z", "readFrom": "primary", "standbys": {"showIt": 1, "awayOrBehind": 0},
     "staysInVolumes": ["v"], "staysInExport": true, "excludedInReview": true, "staysInBackups": "text", "unreadableInBackupsAfterDays": 9, "backups": "text",
     "tablesRewrittenWithinDays": 9, "mayStayInLogs": "a",
     "mayStayInFreeSpaceOf": ["a"], "mayStillBeShownBy": ["v"], "notSearchedBy": {"a": ["email"]}}},
  {"standbys": "text", "residue": "text", "mayStillBeShownBy": "text", "replicas": "text", "binaryLogs": "text"},
  {"keys": {"a:{b}": 1}, "shards": [
    {"server": "abc", "replicas": 1, "replicasAcknowledged": 1, "counted": {"written": 1, "snapshotDone": 2}},
    {"counted": {"written": 1, "snapshots": 1, "snapshotDone": 2, "snapshotRunning": true, "rewrites": 0}},
    {"disk": "text", "replicas": {"haveIt": 1, "awayOrBehind": 0}}]},
  {"documents": {"a": 1}, "position": [1798289633, 3], "secondaries": {"showIt": 2, "awayOrBehind": 0},
   "oplog": "not read", "oplogDays": 2, "notRead": ["Online Archive"]},
  {"tombstones": {"a": 1}, "after": {"a": [5, 9]}, "assumed": "text", "leftToRetention": ["b"],
   "replicasAwayOrBehind": 1, "records": {"a": 1}},
  {"messages": {"a": 1}, "bytes": "text", "storage": "files"},
  {"versions": {"a": 1}, "unfinishedUploads": 0, "copiedToOthers": true, "copiedTo": ["b"], "bytes": 3,
   "lockedVersions": 1, "lockedUntil": "2027-02-01T00:00:00Z", "softDeletedUntil": "2027-02-01T00:00:00Z"},
  {"copiedToOthers": "text", "copiedTo": "text"},
  {"answeredAt": "2027-01-01T00:00:00Z", "records": 2, "files": 1},
  {"withheld": {"a.b": 1}, "possibleSecrets": ["a.c"], "unreadableTables": ["b"], "partlyExportedTables": ["c"]},
  {"accounts": 2, "selectedAccounts": 0, "awaitsSelection": true, "contradictory": true, "selectOnlyOne": true,
   "earlierDeletion": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", "approved": true, "sharedIdentifiers": ["email"]},
  {"attestation": "done", "attestedBy": "ada"}, {"attestation": "nothing-held"}, {"attestation": "notified"},
  {"exception": "other", "exceptedBy": "ada"}, {"coverage": "data map"},
  {"ruleDigests": "0a1b2c3d 4e5f6a7b"}, {"lateRules": ["a"]}, {"formerSteps": [{"found": true}]},
  {"reason": "switched-off", "by": "ada", "at": "2027-01-01T00:00:00Z"}, {"reason": "renamed"},
  {"reason": "erased-by-hand"}, {"reason": "filed-anew"}, {"reason": "unresolved"}, {"reason": "rule-removed"}
]"#;

/// Asserts that `ledger.reduce_steps` lists a fact if it limits an outcome.
fn assert_reaches_reports(fact: &Evidence) {
    let sql = include_str!("../../ledger/functions/reports.sql");
    let list = sql
        .lines()
        .find(|line| line.contains("limiting CONSTANT"))
        .unwrap();
    let step = json!({"state": "done", "outcome": {"outcome": "absent"}, "evidence": fact});
    let request = json!({"kind": "deletion", "regimes": [], "state": "closed", "steps": [step]});
    let outcome = crate::outcome::OutcomeInputs::deserialize(request)
        .unwrap()
        .outcome();
    if outcome.is_partial() && !fact.has(FactKind::Erasures) && !fact.has(FactKind::Probe) {
        assert!(
            list.split(['{', ',', '}'])
                .any(|key| fact.contains_key(key)),
            "add to reports.sql: {fact:?}"
        );
    }
}

#[test]
fn released_formats_are_known_and_every_fact_round_trips() {
    let mut samples: Vec<Evidence> = serde_json::from_str(RELEASED).unwrap();
    let mut variants = HashSet::new();
    while let Some(sample) = samples.pop() {
        assert_eq!(Evidence::from_iter(sample.facts()), sample);
        for fact in sample.facts() {
            variants.insert(discriminant(&fact));
            assert_reaches_reports(&Evidence::from([fact.clone()]));
            match fact {
                Fact::Erasures(nested) | Fact::Shards(nested) => samples.extend(nested),
                Fact::Probe(nested) => samples.push(nested),
                Fact::Unknown(key, value) => panic!("{key}: {value}"),
                _ => {}
            }
        }
    }
    assert_eq!(variants.len(), FactKind::ALL.len(), "a fact has no sample");
}

#[test]
fn entries_of_other_writers_are_kept_unchanged() {
    let mut stored = json!({"at": "2027-01-01T01:00:00.12+01:00", "next": [1], "reason": "newer"});
    let mut evidence = Evidence::deserialize(&stored).unwrap();
    assert_eq!(
        Vec::from_iter(evidence.facts()),
        [
            Fact::RetiredAt("2027-01-01T00:00:00.12Z".parse().unwrap()),
            Fact::Unknown("next".into(), json!([1])),
            Fact::Unknown("reason".into(), json!("newer")),
        ]
    );
    evidence.record(Fact::Found(true));
    stored["found"] = json!(true);
    assert_eq!(json!(evidence), stored);
}
