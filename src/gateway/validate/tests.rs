//! Tests the validation of submissions.

use super::identifiers::{MAX_VALUE_BYTES, MAX_VALUES_PER_IDENTIFIER};
use super::*;
use domicile_requests::model::Identifiers;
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

fn validate_single(body: Value) -> Result<Submission, Vec<Fault>> {
    validate_submission(
        body,
        SubmissionMode::Single,
        &workflow(),
        now(),
        Uuid::nil(),
    )
}

#[test]
fn applies_defaults_to_omitted_and_null_fields() {
    let submission =
        validate_single(json!({"kind": "deletion", "identifiers": {"customerId": "1"}})).unwrap();
    assert_eq!(submission.regimes, workflow().regimes);
    assert_eq!(submission.channel, Channel::Api);
    assert_eq!(submission.received_at, now());
    assert!(!submission.needs_approval);
    let nulls = json!({"kind": "deletion", "identifiers": {"customerId": "1"}, "regimes": null,
        "channel": null, "receivedAt": null, "needsApproval": null});
    assert_eq!(validate_single(nulls).unwrap(), submission);
}

#[test]
fn lookup_keys_combine_identifiers_that_are_not_unique_by_themselves() {
    let mut workflow = workflow();
    let system = json!({"type": "PostgreSQL", "erase": [
        {"table": "customer", "where": {"shop": "shop", "id": "customerId"}},
        {"table": "orders", "where": {"shop": "shop"}, "follow": {"buyer": "customer"}},
        {"table": "guest", "where": {"shop": "shop", "email": "email"}},
        {"table": "newsletter", "where": {"email": "email"}},
    ]});
    workflow.targets[0].system = serde_json::from_value(system).unwrap();
    workflow.identifiers.extend(["shop".into(), "phone".into()]);
    let parser = LookupKeyParser::new(&workflow);
    for (subject, expected) in [
        (json!({"shop": "a"}), Value::Null),
        (json!({"customerId": "1", "email": "e"}), Value::Null),
        (json!({"phone": "p"}), json!([{"phone": "p"}])),
        (json!({"shop": "a", "email": "e"}), json!([{"email": "e"}])),
        (
            json!({"shop": "a", "customerId": [1, 2]}),
            json!([{"shop": "a", "customerId": "1"}, {"shop": "a", "customerId": "2"}]),
        ),
    ] {
        let mut faults = Vec::new();
        assert_eq!(
            json!(parser.parse(subject, String::new(), &mut faults)),
            expected
        );
        assert_eq!(faults.len(), usize::from(expected.is_null()));
    }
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
        validate_submission(body, SubmissionMode::Single, &workflow, now(), Uuid::nil())
    };
    assert!(submit("email").is_ok() && submit("customerId").is_ok());
    let fault = submit("phone").unwrap_err().remove(0);
    assert_eq!(fault.kind, ProblemKind::MissingIdentifier);
    assert!(fault.detail.contains("without customerId or email"));
}

#[test]
fn trims_message_and_enforces_its_limits() {
    let with_message = |text: &str| {
        validate_single(
            json!({"kind": "correction", "identifiers": {"customerId": "1"}, "message": text}),
        )
    };
    let submission = with_message(" I moved.\r\n\tTo 4 Main Street ").unwrap();
    assert_eq!(
        submission.message.unwrap().0,
        "I moved.\r\n\tTo 4 Main Street"
    );
    assert_eq!(with_message("  ").unwrap().message, None);
    assert!(with_message(&"é".repeat(MAX_MESSAGE_CHARS)).is_ok());
    for invalid in [&"é".repeat(MAX_MESSAGE_CHARS + 1), "\u{1b}[31m"] {
        assert_eq!(with_message(invalid).unwrap_err()[0].pointer, "/message");
    }
}

#[test]
fn reports_all_faults_at_once() {
    let faults =
        validate_single(json!({"identifiers": {"phone": "1"}, "channel": 3, "x": 1})).unwrap_err();
    let actual: Vec<_> = faults
        .iter()
        .map(|f| (f.kind, f.pointer.as_str()))
        .collect();
    let expected = [
        (ProblemKind::MissingField, ""),
        (ProblemKind::UnknownIdentifier, "/identifiers"),
        (ProblemKind::WrongType, "/channel"),
        (ProblemKind::UnknownField, ""),
    ];
    assert_eq!(actual, expected);
}

#[test]
fn enforces_received_at_range() {
    let received_ago = |ago: i64| {
        let received = Timestamp::from_second(now().as_second() - ago).unwrap();
        validate_single(
            json!({"kind": "deletion", "identifiers": {"customerId": "1"}, "receivedAt": received}),
        )
        .map(|submission| submission.received_at)
    };
    let days = 86_400;
    assert!(received_ago(0).is_ok() && received_ago(90 * days).is_ok());
    // A client clock that is ahead must not move the deadline to a later day.
    assert_eq!(received_ago(-60).unwrap(), now());
    assert!(received_ago(-61).is_err() && received_ago(90 * days + 1).is_err());
}

#[test]
fn deduplicates_regimes() {
    let body = json!({"kind": "deletion", "identifiers": {"customerId": "1"},
        "regimes": ["eu-gdpr", "eu-gdpr"]});
    assert_eq!(validate_single(body).unwrap().regimes, [Regime::EuGdpr]);
}

fn parse_customer_id(customer: &Value) -> Result<Identifiers, Vec<Fault>> {
    validate_single(json!({"kind": "deletion", "identifiers": {"customerId": customer}}))
        .map(|f| f.identifiers)
}

#[test]
fn normalizes_integers_and_list_order() {
    assert_eq!(
        parse_customer_id(&json!(4711)),
        parse_customer_id(&json!("4711"))
    );
    assert_eq!(
        parse_customer_id(&json!(-1)).unwrap().values("customerId"),
        ["-1"]
    );
    let parsed = parse_customer_id(&json!(["b", 2, "a", "2", "a"])).unwrap();
    assert_eq!(parsed.values("customerId"), ["2", "a", "b"]);
    assert_eq!(Ok(parsed), parse_customer_id(&json!(["a", "b", 2])));
    assert_eq!(
        parse_customer_id(&json!(["a", "a"])),
        parse_customer_id(&json!("a"))
    );
}

#[test]
fn rejects_invalid_values_with_pointer_and_remedy() {
    let many = |n: usize| (0..n).map(|n| json!(format!("c-{n}"))).collect::<Value>();
    assert!(parse_customer_id(&many(MAX_VALUES_PER_IDENTIFIER)).is_ok());
    for (value, pointer_suffix, message) in [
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
            many(MAX_VALUES_PER_IDENTIFIER + 1),
            "",
            "submit a separate request for each data subject",
        ),
    ] {
        let faults = parse_customer_id(&value).unwrap_err();
        let [fault] = faults.as_slice() else {
            panic!("{value}: {faults:?}");
        };
        assert_eq!(
            fault.pointer,
            format!("/identifiers/customerId{pointer_suffix}"),
            "{value}"
        );
        assert!(fault.detail.contains(message), "{value}: {fault:?}");
    }
}

#[test]
fn limits_total_number_of_identifier_values() {
    let mut workflow = workflow();
    workflow.identifiers = (0..5).map(|n| format!("i{n}")).collect();
    workflow.targets.clear();
    let validate_with = |per_identifier: usize| {
        let values: Vec<usize> = (0..per_identifier).collect();
        let identifiers: BTreeMap<&String, _> =
            workflow.identifiers.iter().map(|i| (i, &values)).collect();
        let body = json!({"kind": "deletion", "identifiers": identifiers});
        validate_submission(body, SubmissionMode::Single, &workflow, now(), Uuid::nil())
    };
    assert!(validate_with(6).is_ok());
    let faults = validate_with(7).unwrap_err();
    assert!(
        faults[0]
            .detail
            .contains("at most 32 identifier values in total, but this one has 35"),
        "{faults:?}"
    );
}

/// A worker searches at most 100 combinations, so a request with more would fail forever.
#[test]
fn rejects_more_combinations_than_a_worker_accepts() {
    let mut workflow = workflow();
    workflow.identifiers = ["a", "b", "c"].map(str::to_owned).to_vec();
    let keys = json!({"type": "Redis", "keys": ["{a}:{b}", "{a}:{b}:{c}"]});
    workflow.targets[0].system = serde_json::from_value(keys).unwrap();
    let validate_with = |a: usize| {
        let values = |n: usize| Vec::from_iter((0..n).map(|i| format!("{i}@x.example")));
        let identifiers = json!({"a": values(a), "b": values(5), "c": values(5)});
        let body = json!({"kind": "deletion", "identifiers": identifiers});
        validate_submission(body, SubmissionMode::Single, &workflow, now(), Uuid::nil())
    };
    assert!(validate_with(4).is_ok());
    let faults = validate_with(5).unwrap_err();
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
fn bulk_and_registry_requests_use_list_review_policy() {
    let is_reviewed = |channel: &str, mode| {
        let body =
            json!({"kind": "deletion", "identifiers": {"customerId": 1}, "channel": channel});
        validate_submission(body, mode, &workflow(), now(), Uuid::nil())
            .unwrap()
            .review_if_no_match
    };
    for channel in ["api", "operator", "agent"] {
        assert!(is_reviewed(channel, SubmissionMode::Single), "{channel}");
        assert!(!is_reviewed(channel, SubmissionMode::Bulk(0)), "{channel}");
    }
    assert!(!is_reviewed("registry", SubmissionMode::Single));
}

/// Generates arbitrary JSON that sometimes uses valid field names.
fn arbitrary_json() -> impl Strategy<Value = Value> {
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
    fn arbitrary_body_is_executable_or_rejected(body in arbitrary_json()) {
        match validate_single(body) {
            Err(faults) => prop_assert!(!faults.is_empty()),
            Ok(submission) => {
                prop_assert_eq!(submission.kind, PrivacyRequestKind::Deletion);
                prop_assert!(!submission.regimes.is_empty());
                for target in &workflow().targets {
                    for name in target.system.required() {
                        prop_assert!(!submission.identifiers.values(&name)[0].trim().is_empty());
                    }
                }
            }
        }
    }

    /// A value is either kept unchanged or rejected, and no fault quotes it.
    #[test]
    fn values_are_preserved_and_never_quoted_in_faults(value in "\\PC{1,600}", other in "[qx]{12}") {
        let body = json!({"kind": "deletion", "identifiers": {"customerId": value, "email": other}});
        match validate_single(body) {
            Ok(submission) => {
                prop_assert!(value.len() <= MAX_VALUE_BYTES);
                prop_assert_eq!(&submission.identifiers.values("customerId")[0], &value);
            }
            Err(faults) => prop_assert!(value.len() > MAX_VALUE_BYTES || value.trim().is_empty(), "{:?}", faults),
        }
        let invalid = json!({"kind": other, "identifiers": {other.clone(): value}, "regimes": [other], "channel": other,
            "receivedAt": other, "needsApproval": other, other.clone(): other});
        let message = format!("{:?}", validate_single(invalid).unwrap_err());
        prop_assert!(!message.contains(&other), "{}", message);
    }

    #[test]
    fn rejects_control_characters(before in "\\PC{0,10}", control in 0u32..32, after in "\\PC{0,10}") {
        let value = format!("{before}{}{after}", char::from_u32(control).unwrap());
        let body = json!({"kind": "deletion", "identifiers": {"customerId": value}});
        prop_assert!(validate_single(body).is_err());
    }

    #[test]
    fn idempotency_key_must_be_printable_ascii(text in "\\PC{0,300}") {
        let is_valid = !text.is_empty() && text.len() <= MAX_IDEMPOTENCY_KEY_LEN && text.bytes().all(|b| (33..127).contains(&b));
        prop_assert_eq!(parse_idempotency_key(&text).is_ok(), is_valid);
    }
}
