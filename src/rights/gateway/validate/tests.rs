//! Tests the validation of submissions.

use super::identifiers::{EACH_MAX, VALUE_MAX};
use super::*;
use domicile_ledger::model::Identifiers;
use proptest::prelude::*;
use serde_json::json;

fn workflow() -> Workflow {
    serde_json::from_value(json!({
        "name": "consumers", "namespace": "records",
        "regimes": ["us-ca-ccpa", "eu-gdpr"],
        "identifiers": ["customerId", "email"],
        "promptnessSeconds": 10, "closedRequestsMonths": 24,
        "ledger": {"hosts": ["s-1"], "port": 5432, "name": "rights-consumers"},
        "targets": [{"name": "accounts", "regions": ["here"], "system": {"type": "PostgreSQL",
            "erase": [{"table": "customer", "where": {"id": "customerId"}}]}}],
    }))
    .unwrap()
}

fn now() -> Timestamp {
    "2026-03-01T12:00:00Z".parse().unwrap()
}

fn of(body: Value) -> Result<Submission, Vec<Fault>> {
    check(body, Sent::Alone, &workflow(), now(), Uuid::nil())
}

#[test]
fn what_is_left_out_has_a_meaning() {
    let filing = of(json!({"kind": "deletion", "identifiers": {"customerId": "1"}})).unwrap();
    assert_eq!(filing.regimes, workflow().regimes);
    assert_eq!(filing.channel, Channel::Api);
    assert_eq!(filing.received_at, now());
    assert!(!filing.needs_approval);
    let nulls = json!({"kind": "deletion", "identifiers": {"customerId": "1"}, "regimes": null,
        "channel": null, "receivedAt": null, "needsApproval": null});
    assert_eq!(of(nulls).unwrap(), filing);
}

#[test]
fn either_alternative_identifier_is_accepted() {
    let mut workflow = workflow();
    workflow.identifiers.push("phone".into());
    workflow.targets[0].system = serde_json::from_value(json!({"type": "PostgreSQL", "erase": [
        {"table": "customer", "where": {"id": "customerId"}},
        {"table": "customer", "where": {"email": "email"}},
        {"table": "orders", "follow": {"customer_id": "customer"}},
    ]}))
    .unwrap();
    let submit = |name: &str| {
        let body = json!({"kind": "deletion", "identifiers": {name: "1"}});
        check(body, Sent::Alone, &workflow, now(), Uuid::nil())
    };
    assert!(submit("email").is_ok() && submit("customerId").is_ok());
    let fault = submit("phone").unwrap_err().remove(0);
    assert_eq!(fault.kind, ProblemKind::MissingIdentifier);
    assert!(fault.detail.contains("without customerId or email"));
}

#[test]
fn what_a_person_wrote_has_bounds() {
    let wrote = |text: &str| {
        of(json!({"kind": "correction", "identifiers": {"customerId": "1"}, "message": text}))
    };
    let kept = wrote(" I moved.\r\n\tTo 4 Main Street ").unwrap();
    assert_eq!(kept.message.unwrap().0, "I moved.\r\n\tTo 4 Main Street");
    assert_eq!(wrote("  ").unwrap().message, None);
    assert!(wrote(&"é".repeat(MESSAGE_MAX)).is_ok());
    for wrong in [&"é".repeat(MESSAGE_MAX + 1), "\u{1b}[31m"] {
        assert_eq!(wrote(wrong).unwrap_err()[0].pointer, "/message");
    }
}

#[test]
fn all_that_is_wrong_is_said_at_once() {
    let faults = of(json!({"identifiers": {"phone": "1"}, "channel": 3, "x": 1})).unwrap_err();
    let found: Vec<_> = faults
        .iter()
        .map(|f| (f.kind, f.pointer.as_str()))
        .collect();
    let wanted = [
        (ProblemKind::MissingField, ""),
        (ProblemKind::UnknownIdentifier, "/identifiers"),
        (ProblemKind::WrongType, "/channel"),
        (ProblemKind::UnknownField, ""),
    ];
    assert_eq!(found, wanted);
}

#[test]
fn the_bounds_of_time() {
    let at = |ago: i64| {
        let received = Timestamp::from_second(now().as_second() - ago).unwrap();
        of(json!({"kind": "deletion", "identifiers": {"customerId": "1"}, "receivedAt": received}))
            .map(|filing| filing.received_at)
    };
    let days = 86_400;
    assert!(at(0).is_ok() && at(90 * days).is_ok());
    // A client clock that is ahead must not move the deadline to a later day.
    assert_eq!(at(-60).unwrap(), now());
    assert!(at(-61).is_err() && at(90 * days + 1).is_err());
}

#[test]
fn the_same_regime_twice_is_one() {
    let body = json!({"kind": "deletion", "identifiers": {"customerId": "1"},
        "regimes": ["eu-gdpr", "eu-gdpr"]});
    assert_eq!(of(body).unwrap().regimes, [Regime::EuGdpr]);
}

fn identified(customer: &Value) -> Result<Identifiers, Vec<Fault>> {
    of(json!({"kind": "deletion", "identifiers": {"customerId": customer}})).map(|f| f.identifiers)
}

#[test]
fn a_whole_number_is_its_digits_and_a_list_has_no_order() {
    assert_eq!(identified(&json!(4711)), identified(&json!("4711")));
    assert_eq!(identified(&json!(-1)).unwrap().values("customerId"), ["-1"]);
    let all = identified(&json!(["b", 2, "a", "2", "a"])).unwrap();
    assert_eq!(all.values("customerId"), ["2", "a", "b"]);
    assert_eq!(Ok(all), identified(&json!(["a", "b", 2])));
    assert_eq!(identified(&json!(["a", "a"])), identified(&json!("a")));
}

#[test]
fn what_is_no_value_is_refused_where_it_is_and_says_what_to_do() {
    let many = |n: usize| (0..n).map(|n| json!(format!("c-{n}"))).collect::<Value>();
    assert!(identified(&many(EACH_MAX)).is_ok());
    for (value, at, words) in [
        (json!(1.0), "", "send it as a string"),
        (json!(1e3), "", "send it as a string"),
        (json!(null), "", "is null: omit the identifier"),
        (json!(true), "", "a string, an integer or a list"),
        (json!([]), "", "the list of identifier values is empty"),
        (json!(" \u{200b}"), "", "the identifier value is empty"),
        (json!(["a", ""]), "/1", "the identifier value is empty"),
        (json!(["a", ["b"]]), "/1", "got an array"),
        (json!([null]), "/0", "is null: omit the identifier"),
        (
            many(EACH_MAX + 1),
            "",
            "submit a separate request for each data subject",
        ),
    ] {
        let faults = identified(&value).unwrap_err();
        let [fault] = faults.as_slice() else {
            panic!("{value}: {faults:?}");
        };
        assert_eq!(
            fault.pointer,
            format!("/identifiers/customerId{at}"),
            "{value}"
        );
        assert!(fault.detail.contains(words), "{value}: {fault:?}");
    }
}

#[test]
fn a_request_has_no_more_values_than_one_person() {
    let mut workflow = workflow();
    workflow.identifiers = (0..5).map(|n| format!("i{n}")).collect();
    workflow.targets.clear();
    let with = |each: usize| {
        let values: Vec<usize> = (0..each).collect();
        let all: BTreeMap<&String, _> = workflow.identifiers.iter().map(|i| (i, &values)).collect();
        let body = json!({"kind": "deletion", "identifiers": all});
        check(body, Sent::Alone, &workflow, now(), Uuid::nil())
    };
    assert!(with(6).is_ok());
    let faults = with(7).unwrap_err();
    assert!(
        faults[0]
            .detail
            .contains("at most 32 identifier values in total, but this one has 35"),
        "{faults:?}"
    );
}

/// A worker searches at most 100 combinations, so a request with more would fail forever.
#[test]
fn a_request_has_no_more_combinations_than_a_worker_looks_for() {
    let mut workflow = workflow();
    workflow.identifiers = ["a", "b", "c"].map(str::to_owned).to_vec();
    let keys = json!({"type": "Redis", "keys": ["{a}:{b}", "{a}:{b}:{c}"]});
    workflow.targets[0].system = serde_json::from_value(keys).unwrap();
    let with = |a: usize| {
        let values = |n: usize| (0..n).collect::<Vec<_>>();
        let all = json!({"a": values(a), "b": values(5), "c": values(5)});
        let body = json!({"kind": "deletion", "identifiers": all});
        check(body, Sent::Alone, &workflow, now(), Uuid::nil())
    };
    assert!(with(4).is_ok());
    let faults = with(5).unwrap_err();
    assert_eq!(
        (faults.len(), faults[0].kind),
        (1, ProblemKind::InvalidIdentifier)
    );
    let detail = &faults[0].detail;
    assert!(
        detail.contains("accounts cannot process the request"),
        "{detail}"
    );
    assert!(
        detail.contains("125 combinations of a and b and c"),
        "{detail}"
    );
}

#[test]
fn who_comes_on_a_list_is_reviewed_as_lists_are() {
    let looked_at = |channel: &str, sent| {
        let body =
            json!({"kind": "deletion", "identifiers": {"customerId": 1}, "channel": channel});
        check(body, sent, &workflow(), now(), Uuid::nil())
            .unwrap()
            .review_if_no_match
    };
    for channel in ["api", "operator", "agent"] {
        assert!(looked_at(channel, Sent::Alone), "{channel}");
        assert!(!looked_at(channel, Sent::InBulk(0)), "{channel}");
    }
    assert!(!looked_at("registry", Sent::Alone));
}

/// Generates arbitrary JSON that sometimes uses valid field names.
fn anything() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        "\\PC{0,20}".prop_map(Value::from),
        Just(json!("deletion")),
        Just(json!("eu-gdpr")),
    ];
    let name = prop_oneof![
        prop::sample::select(vec![
            "kind",
            "regimes",
            "identifiers",
            "channel",
            "receivedAt",
            "needsApproval",
            "customerId",
            "email"
        ])
        .prop_map(str::to_owned),
        "[a-z]{1,8}",
    ];
    leaf.prop_recursive(4, 40, 8, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
            prop::collection::btree_map(name.clone(), inner, 0..8)
                .prop_map(|m| Value::Object(m.into_iter().collect())),
        ]
    })
}

proptest! {
    /// Any body either yields a submission that the targets can execute, or is rejected with at
    /// least one fault.
    #[test]
    fn a_filing_can_be_carried_out_or_is_refused(body in anything()) {
        match of(body) {
            Err(faults) => prop_assert!(!faults.is_empty()),
            Ok(filing) => {
                prop_assert_eq!(filing.kind, PrivacyRequestKind::Deletion);
                prop_assert!(!filing.regimes.is_empty());
                for target in &workflow().targets {
                    for name in target.system.required() {
                        prop_assert!(!filing.identifiers.values(&name)[0].trim().is_empty());
                    }
                }
            }
        }
    }

    /// A value is either kept unchanged or rejected, and no fault quotes it.
    #[test]
    fn values_are_kept_as_they_are(value in "\\PC{1,600}", other in "[qx]{12}") {
        let body = json!({"kind": "deletion", "identifiers": {"customerId": value, "email": other}});
        match of(body) {
            Ok(filing) => {
                prop_assert!(value.len() <= VALUE_MAX);
                prop_assert_eq!(&filing.identifiers.values("customerId")[0], &value);
            }
            Err(faults) => prop_assert!(value.len() > VALUE_MAX || value.trim().is_empty(), "{:?}", faults),
        }
        let wrong = json!({"kind": other, "identifiers": {other.clone(): value}, "regimes": [other], "channel": other,
            "receivedAt": other, "needsApproval": other, other.clone(): other});
        let said = format!("{:?}", of(wrong).unwrap_err());
        prop_assert!(!said.contains(&other), "{}", said);
    }

    #[test]
    fn control_characters_are_refused(before in "\\PC{0,10}", control in 0u32..32, after in "\\PC{0,10}") {
        let value = format!("{before}{}{after}", char::from_u32(control).unwrap());
        let body = json!({"kind": "deletion", "identifiers": {"customerId": value}});
        prop_assert!(of(body).is_err());
    }

    #[test]
    fn a_key_is_printable_or_none(text in "\\PC{0,300}") {
        let ok = !text.is_empty() && text.len() <= KEY_MAX && text.bytes().all(|b| (33..127).contains(&b));
        prop_assert_eq!(key(&text).is_ok(), ok);
    }
}
