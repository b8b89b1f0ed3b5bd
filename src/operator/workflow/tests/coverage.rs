//! Tests that the workers' findings and failures appear in the workflow's conditions, verbatim and
//! only once.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde_json::json;

use super::super::ledger_summary::{LedgerSummary, TargetFailure};
use super::super::report::warning_events;
use super::fake_cluster::FakeCluster;
use super::{cluster_with_requests, settled_cluster};
use domicile_api::conditions::{READY, REVIEWED, RULES_COMPLETE, STALLED, TARGETS_READY, reasons};
use domicile_ledger::LedgerCounts;
use domicile_requests::model::{Finding, Severity};

fn add_finding(cluster: &mut FakeCluster, target: &str, severity: Severity, detail: &str) {
    let finding = Finding::new(severity, detail);
    cluster.ledger.findings.insert((target.to_owned(), finding));
}

fn settled_condition(cluster: &mut FakeCluster, kind: &str) -> (String, String, String) {
    cluster.tick();
    cluster.settle();
    cluster.condition(kind)
}

fn conditions(cluster: &FakeCluster) -> Vec<Condition> {
    cluster.observed.workflow.status.clone().unwrap().conditions
}

const NOT_NULL_FINDING: &str = "invoice.name is NOT NULL: give it a value in clearWith";

#[test]
fn reports_broken_rules_before_first_request_until_fixed() {
    let mut cluster = cluster_with_requests(0);
    assert_eq!(settled_condition(&mut cluster, TARGETS_READY).0, "True");
    add_finding(
        &mut cluster,
        "accounts",
        Severity::Blocking,
        NOT_NULL_FINDING,
    );
    let (status, reason, message) = settled_condition(&mut cluster, TARGETS_READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::TARGET_NOT_READY)
    );
    assert_eq!(message, format!("target accounts: {NOT_NULL_FINDING}"));
    assert_eq!(
        cluster.condition(READY).0,
        "True",
        "the other targets are still processed"
    );
    assert_eq!(cluster.condition(STALLED).0, "False");
    // When requests fail for the same cause, it is not reported twice.
    cluster.ledger.partially_failing = vec![TargetFailure {
        target: "accounts".into(),
        reason: "refused".into(),
        detail: NOT_NULL_FINDING.into(),
    }];
    assert_eq!(
        settled_condition(&mut cluster, TARGETS_READY).2,
        format!(
            "target accounts is failing for some privacy requests: {NOT_NULL_FINDING} (error category: refused)"
        )
    );
    cluster.ledger.partially_failing.clear();
    cluster.ledger.findings.clear();
    assert_eq!(settled_condition(&mut cluster, TARGETS_READY).0, "True");
    // Without credentials, the workers' finding would only repeat that they are missing.
    add_finding(
        &mut cluster,
        "sessions",
        Severity::Blocking,
        "no credentials",
    );
    cluster
        .observed
        .referenced_secrets
        .insert("sessions".into(), None);
    let message = settled_condition(&mut cluster, TARGETS_READY).2;
    assert!(!message.contains("no credentials"), "{message}");
}

#[test]
fn omission_that_blocks_erasures_makes_targets_unready_until_accepted() {
    let mut cluster = cluster_with_requests(0);
    let finding = Finding::overreach("partial key of entry", "add the tenant");
    cluster
        .ledger
        .findings
        .insert(("accounts".to_owned(), finding));
    let (status, reason, message) = settled_condition(&mut cluster, TARGETS_READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::TARGET_NOT_READY)
    );
    assert!(message.contains("`partial key of entry`"), "{message}");
    assert_eq!(cluster.condition(READY).0, "True");

    let accepted = json!([{"target": "accounts", "omission": "partial key of entry", "reason": "NoPersonalData"}]);
    cluster.update_workflow(|w| {
        w.spec.accepted_omissions = serde_json::from_value(accepted).unwrap();
    });
    assert_eq!(settled_condition(&mut cluster, TARGETS_READY).0, "True");
}

#[test]
fn omissions_make_rules_incomplete_but_advice_does_not() {
    let mut cluster = cluster_with_requests(0);
    add_finding(
        &mut cluster,
        "accounts",
        Severity::Advice,
        "customer needs an index",
    );
    let (status, _, message) = settled_condition(&mut cluster, RULES_COMPLETE);
    assert_eq!(status, "True");
    assert!(
        message.ends_with("Recommendation for target accounts: customer needs an index"),
        "{message}"
    );
    add_finding(
        &mut cluster,
        "accounts",
        Severity::Omission,
        "materialized view letters",
    );
    // A finding for a removed target, which the workers clear only later.
    add_finding(&mut cluster, "former", Severity::Omission, "something");
    let (status, reason, message) = settled_condition(&mut cluster, RULES_COMPLETE);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::RULES_LEAVE_OUT)
    );
    assert!(
        message.starts_with(
            "target accounts: materialized view letters. Privacy requests stay open until"
        ),
        "{message}"
    );
    assert_eq!(
        cluster.condition(TARGETS_READY).0,
        "True",
        "an omission is not a target issue"
    );
    for n in 0..20 {
        add_finding(
            &mut cluster,
            "accounts",
            Severity::Omission,
            &format!("view {n:02}"),
        );
    }
    let message = settled_condition(&mut cluster, RULES_COMPLETE).2;
    let rest = "view 06; and 13 more (`kubectl domicile requests WORKFLOW` lists all findings). Privacy requests";
    assert!(message.contains(rest), "{message}");
}

#[test]
fn honors_accepted_omissions_and_reports_unmatched_ones() {
    let mut cluster = cluster_with_requests(0);
    let history = Finding::new(Severity::Omission, "trigger note fills it: list it");
    let history = history.with_object("audit.orders_history");
    cluster
        .ledger
        .findings
        .insert(("accounts".into(), history.clone()));
    let accept = |cluster: &mut FakeCluster, omission: &str| {
        let accepted =
            json!([{ "target": "accounts", "omission": omission, "reason": "NobodyInIt" }]);
        cluster.update_workflow(|w| {
            w.spec.accepted_omissions = serde_json::from_value(accepted).unwrap();
        });
    };
    accept(&mut cluster, "orders_history");
    let (status, _, message) = settled_condition(&mut cluster, RULES_COMPLETE);
    assert_eq!(status, "False");
    assert!(
        message
            .starts_with("target accounts, omission `audit.orders_history`: trigger note fills it")
            && message.ends_with("match no current omission: orders_history in target accounts"),
        "{message}"
    );
    // An omission can be accepted by its name or by its message, which predates names.
    for omission in ["audit.orders_history", &history.detail] {
        accept(&mut cluster, omission);
        let (status, _, message) = settled_condition(&mut cluster, RULES_COMPLETE);
        assert_eq!(status, "True", "{message}");
        assert!(
            message.ends_with("in target accounts (reason: NoPersonalData)"),
            "{message}"
        );
    }
    // An acceptance does not apply to other targets.
    add_finding(
        &mut cluster,
        "sessions",
        Severity::Omission,
        &history.detail,
    );
    assert_eq!(settled_condition(&mut cluster, RULES_COMPLETE).0, "False");
}

#[test]
fn acceptance_that_quotes_a_former_text_is_reported_with_the_name_to_use() {
    const FORMER_TEXT: &str = "trigger note fills it: list it";
    let mut cluster = cluster_with_requests(0);
    // Ledgers have stored findings with both texts.
    let counts = json!({
        "at": "2027-01-01T00:00:00Z", "epochs": [], "requests": [], "steps": [],
        "findings": [{
            "target": "accounts", "region": "us-west", "weight": "leaves-out", "about": "audit.history",
            "detail": "no rule covers the table", "legacyDetail": FORMER_TEXT,
        }],
    });
    let counts: LedgerCounts = serde_json::from_value(counts).unwrap();
    cluster.ledger.findings = LedgerSummary::from(&counts).findings;
    let mut accept = |omission: &str| {
        let accepted =
            json!([{ "target": "accounts", "omission": omission, "reason": "NobodyInIt" }]);
        cluster.update_workflow(|w| {
            w.spec.accepted_omissions = serde_json::from_value(accepted).unwrap();
        });
        settled_condition(&mut cluster, RULES_COMPLETE)
    };
    let (status, _, message) = accept(FORMER_TEXT);
    assert_eq!(status, "False");
    assert!(message.contains("omission `audit.history`"), "{message}");
    assert!(message.contains(FORMER_TEXT), "{message}");

    let (status, _, message) = accept("audit.history");
    assert_eq!(status, "True", "{message}");
    assert_eq!(
        message,
        "all omissions are accepted in spec.acceptedOmissions: audit.history in target accounts (reason: NoPersonalData)"
    );
}

#[test]
fn reports_partially_failing_target_with_cause() {
    let mut cluster = cluster_with_requests(2);
    cluster.ledger.partially_failing = vec![TargetFailure {
        target: "accounts".into(),
        reason: "refused".into(),
        detail: "loan refers to patron: list it".into(),
    }];
    let (status, reason, message) = settled_condition(&mut cluster, TARGETS_READY);
    assert_eq!(
        (status.as_str(), reason.as_str(), message.as_str()),
        (
            "False",
            reasons::REQUESTS_FAIL,
            "target accounts is failing for some privacy requests: loan refers to patron: list it (error category: refused)"
        )
    );
}

#[test]
fn reports_requests_waiting_for_removed_target_with_remedy() {
    let mut cluster = cluster_with_requests(2);
    cluster.ledger.retired = ["oldcache".to_owned()].into();
    let (status, reason, message) = settled_condition(&mut cluster, TARGETS_READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::TARGET_RETIRED)
    );
    assert!(message.contains("/v1/targets/oldcache/retire"), "{message}");
}

#[test]
fn reports_requests_awaiting_manual_review() {
    let mut cluster = cluster_with_requests(2);
    assert_eq!(settled_condition(&mut cluster, REVIEWED).0, "True");
    cluster.ledger.in_review = true;
    let (status, reason, _) = settled_condition(&mut cluster, REVIEWED);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::IN_REVIEW)
    );
}

#[test]
fn emits_warning_event_only_when_reason_first_appears() {
    let mut cluster = cluster_with_requests(0);
    settled_condition(&mut cluster, READY);
    let before = conditions(&cluster);
    assert!(
        warning_events(&[], &before).is_empty(),
        "a healthy workflow emits no warning"
    );
    add_finding(
        &mut cluster,
        "accounts",
        Severity::Blocking,
        NOT_NULL_FINDING,
    );
    settled_condition(&mut cluster, READY);
    let after = conditions(&cluster);
    let events = warning_events(&before, &after);
    assert_eq!(events.len(), 1);
    assert_eq!(events[0].reason, reasons::TARGET_NOT_READY);
    assert!(events[0].note.as_ref().unwrap().contains(NOT_NULL_FINDING));
    assert!(warning_events(&after, &after).is_empty());
    assert!(warning_events(&after, &before).is_empty());
    // A message that `Ready` reports already has its own event.
    cluster
        .observed
        .referenced_secrets
        .insert("sessions".into(), None);
    cluster.ledger.findings.clear();
    settled_condition(&mut cluster, READY);
    assert!(warning_events(&after, &conditions(&cluster)).is_empty());
}

#[test]
fn erasures_are_verified_only_by_a_complete_scan_without_open_findings() {
    let mut cluster = settled_cluster();
    cluster.update_workflow(|w| {
        w.spec.targets[0].postgresql.as_mut().unwrap().content_scan = Some(Default::default());
    });
    let finding = json!({"kind": "erased-subjects", "table": "log", "column": "line", "rows": 2, "requests": [], "fingerprint": 1});
    for (last, findings, status, message) in [
        (json!(null), json!([]), "Unknown", "no scan has finished"),
        (
            json!({"limitations": ["log is locked"]}),
            json!([]),
            "Unknown",
            "log is locked",
        ),
        (json!({}), json!([finding]), "False", "log.line (rows: 2)"),
        (json!({}), json!([]), "True", "2027-01-01"),
        (
            json!({"startedAt": "2026-12-31T23:00:00Z"}),
            json!([]),
            "True",
            "last written before 2026-12-31T23",
        ),
    ] {
        let target = &cluster.observed.workflow.spec.targets[0].name;
        let scans = json!([{"target": target, "state": "idle", "last": last, "finishedAt": "2027-01-01T00:00:00Z", "findings": findings}]);
        cluster.ledger.scans = serde_json::from_value(scans).unwrap();
        cluster.settle();
        let condition = cluster.condition(domicile_api::conditions::ERASURES_VERIFIED);
        assert!(
            condition.0 == status && condition.2.contains(message),
            "{condition:?}"
        );
    }
}
