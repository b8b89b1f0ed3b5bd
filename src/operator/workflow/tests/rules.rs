//! Tests that the workers' findings and failures appear in the workflow's conditions, verbatim and
//! only once.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde_json::json;

use super::super::report::news;
use super::super::tally::{Failing, Tally};
use super::with_requests;
use super::world::World;
use domicile_api::conditions::{READY, REVIEWED, RULES_COMPLETE, STALLED, TARGETS_READY, reasons};
use domicile_ledger::Counts;
use domicile_ledger::model::{Finding, Weight};

fn finds(world: &mut World, target: &str, weight: Weight, detail: &str) {
    let finding = Finding::new(weight, detail);
    world.ledger.findings.insert((target.to_owned(), finding));
}

fn said(world: &mut World, kind: &str) -> (String, String, String) {
    world.run();
    world.settle();
    world.condition(kind)
}

fn conditions(world: &World) -> Vec<Condition> {
    world.seen.workflow.status.clone().unwrap().conditions
}

const NOT_NULL: &str = "invoice.name is NOT NULL: give it a value in clearWith";

#[test]
fn rules_that_cannot_work_are_told_before_the_first_request_and_forgotten_when_mended() {
    let mut world = with_requests(0);
    assert_eq!(said(&mut world, TARGETS_READY).0, "True");
    finds(&mut world, "accounts", Weight::Fails, NOT_NULL);
    let (status, reason, message) = said(&mut world, TARGETS_READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::TARGET_NOT_READY)
    );
    assert_eq!(message, format!("target accounts: {NOT_NULL}"));
    assert_eq!(world.condition(READY).0, "True", "the other targets are still processed");
    assert_eq!(world.condition(STALLED).0, "False");
    // When requests fail for the same cause, it is not reported twice.
    world.ledger.refusing = vec![Failing {
        target: "accounts".into(),
        reason: "refused".into(),
        detail: NOT_NULL.into(),
    }];
    assert_eq!(
        said(&mut world, TARGETS_READY).2,
        format!(
            "target accounts is failing for some privacy requests: {NOT_NULL} (error category: refused)"
        )
    );
    world.ledger.refusing.clear();
    world.ledger.findings.clear();
    assert_eq!(said(&mut world, TARGETS_READY).0, "True");
    // Without credentials, the workers' finding would only repeat that they are missing.
    finds(&mut world, "sessions", Weight::Fails, "no credentials");
    world.seen.named_secrets.insert("sessions".into(), None);
    let message = said(&mut world, TARGETS_READY).2;
    assert!(!message.contains("no credentials"), "{message}");
}

#[test]
fn what_rules_leave_out_is_a_condition_of_its_own_and_advice_makes_nothing_false() {
    let mut world = with_requests(0);
    finds(
        &mut world,
        "accounts",
        Weight::Advice,
        "customer needs an index",
    );
    let (status, _, message) = said(&mut world, RULES_COMPLETE);
    assert_eq!(status, "True");
    assert!(
        message.ends_with("Recommendation for target accounts: customer needs an index"),
        "{message}"
    );
    finds(
        &mut world,
        "accounts",
        Weight::LeavesOut,
        "materialized view letters",
    );
    // A finding for a removed target, which the workers clear only later.
    finds(&mut world, "former", Weight::LeavesOut, "something");
    let (status, reason, message) = said(&mut world, RULES_COMPLETE);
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
    assert_eq!(world.condition(TARGETS_READY).0, "True", "an omission is not a target issue");
    for n in 0..20 {
        finds(
            &mut world,
            "accounts",
            Weight::LeavesOut,
            &format!("view {n:02}"),
        );
    }
    let message = said(&mut world, RULES_COMPLETE).2;
    let rest = "view 06; and 13 more (`kubectl domicile requests WORKFLOW` lists all findings). Privacy requests";
    assert!(message.contains(rest), "{message}");
}

#[test]
fn a_deferred_finding_is_reported_without_claiming_that_requests_wait() {
    let mut world = with_requests(0);
    let finding = Finding::new(Weight::LeavesOut, "its rows remain").about("comments");
    world
        .ledger
        .findings
        .insert(("accounts".into(), finding.deferrable()));
    let (status, _, message) = said(&mut world, RULES_COMPLETE);
    assert_eq!(status, "False");
    assert!(
        message.starts_with("target accounts, omission `comments`: its rows remain. These omissions were first detected after an upgrade"),
        "{message}"
    );
    finds(
        &mut world,
        "accounts",
        Weight::LeavesOut,
        "materialized view letters",
    );
    let message = said(&mut world, RULES_COMPLETE).2;
    assert!(
        message.contains("Privacy requests stay open until"),
        "{message}"
    );
}

#[test]
fn what_somebody_has_accepted_makes_nothing_false_and_what_isnt_found_is_told() {
    let mut world = with_requests(0);
    let history = Finding::new(Weight::LeavesOut, "trigger note fills it: list it");
    let history = history.about("audit.orders_history");
    world
        .ledger
        .findings
        .insert(("accounts".into(), history.clone()));
    let accept = |world: &mut World, omission: &str| {
        let accepted =
            json!([{ "target": "accounts", "omission": omission, "reason": "NobodyInIt" }]);
        world.workflow(|w| {
            w.spec.accepted_omissions = serde_json::from_value(accepted).unwrap();
        });
    };
    accept(&mut world, "orders_history");
    let (status, _, message) = said(&mut world, RULES_COMPLETE);
    assert_eq!(status, "False");
    assert!(
        message
            .starts_with("target accounts, omission `audit.orders_history`: trigger note fills it")
            && message.ends_with("match no current omission: orders_history in target accounts"),
        "{message}"
    );
    // An omission can be accepted by its name or by its message, which predates names.
    for omission in ["audit.orders_history", &history.detail] {
        accept(&mut world, omission);
        let (status, _, message) = said(&mut world, RULES_COMPLETE);
        assert_eq!(status, "True", "{message}");
        assert!(
            message.ends_with("in target accounts (reason: NobodyInIt)"),
            "{message}"
        );
    }
    // An acceptance does not apply to other targets.
    finds(&mut world, "sessions", Weight::LeavesOut, &history.detail);
    assert_eq!(said(&mut world, RULES_COMPLETE).0, "False");
}

#[test]
fn an_acceptance_that_quotes_the_legacy_text_keeps_rules_complete_true() {
    const LEGACY: &str = "trigger note fills it: list it";
    let mut world = with_requests(0);
    // The finding arrives as JSON, as it does from the ledger.
    let counts = json!({
        "at": "2027-01-01T00:00:00Z", "epochs": [], "requests": [], "steps": [],
        "findings": [{
            "target": "accounts", "region": "us-west", "weight": "leaves-out", "about": "audit.history",
            "detail": "no rule covers the table", "legacyDetail": LEGACY,
        }],
    });
    let counts: Counts = serde_json::from_value(counts).unwrap();
    world.ledger.findings = Tally::from(&counts).findings;
    let (status, _, message) = said(&mut world, RULES_COMPLETE);
    assert_eq!(status, "False");
    assert!(!message.contains(LEGACY), "{message}");

    let accepted = json!([{ "target": "accounts", "omission": LEGACY, "reason": "NobodyInIt" }]);
    world.workflow(|w| {
        w.spec.accepted_omissions = serde_json::from_value(accepted).unwrap();
    });
    let (status, _, message) = said(&mut world, RULES_COMPLETE);
    assert_eq!(status, "True", "{message}");
    assert_eq!(
        message,
        format!(
            "all omissions are accepted in spec.acceptedOmissions: {LEGACY} in target accounts (reason: NobodyInIt)"
        )
    );
}

#[test]
fn a_target_that_refuses_some_people_is_told_with_the_cause() {
    let mut world = with_requests(2);
    world.ledger.refusing = vec![Failing {
        target: "accounts".into(),
        reason: "refused".into(),
        detail: "loan refers to patron: list it".into(),
    }];
    let (status, reason, message) = said(&mut world, TARGETS_READY);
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
fn requests_that_wait_for_a_retired_target_are_told_with_the_way_out() {
    let mut world = with_requests(2);
    world.ledger.retired = ["oldcache".to_owned()].into();
    let (status, reason, message) = said(&mut world, TARGETS_READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::TARGET_RETIRED)
    );
    assert!(message.contains("/v1/targets/oldcache/retire"), "{message}");
}

#[test]
fn requests_in_review_wait_for_a_person_who_is_told() {
    let mut world = with_requests(2);
    assert_eq!(said(&mut world, REVIEWED).0, "True");
    world.ledger.in_review = true;
    let (status, reason, _) = said(&mut world, REVIEWED);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::IN_REVIEW)
    );
}

#[test]
fn an_event_tells_a_reason_when_it_appears_and_only_then() {
    let mut world = with_requests(0);
    said(&mut world, READY);
    let before = conditions(&world);
    assert!(news(&[], &before).is_empty(), "a healthy workflow emits no warning");
    finds(&mut world, "accounts", Weight::Fails, NOT_NULL);
    said(&mut world, READY);
    let after = conditions(&world);
    let told = news(&before, &after);
    assert_eq!(told.len(), 1);
    assert_eq!(told[0].reason, reasons::TARGET_NOT_READY);
    assert!(told[0].note.as_ref().unwrap().contains(NOT_NULL));
    assert!(news(&after, &after).is_empty());
    assert!(news(&after, &before).is_empty());
    // A message that `Ready` reports already has its own event.
    world.seen.named_secrets.insert("sessions".into(), None);
    world.ledger.findings.clear();
    said(&mut world, READY);
    assert!(news(&after, &conditions(&world)).is_empty());
}
