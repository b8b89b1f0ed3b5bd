//! Tests that the standard names of enum values mean the same as the original ones.

use domicile::api::{FailoverDrill, RightsWorkflow};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::drills::FAILOVER_DRILL;
use super::{RIGHTS_WORKFLOW, assert_accepted, assert_rejected, with_field};

const RULES: &str = "/spec/targets/0/postgresql/erase";

/// Digests, evidence and signed reports contain the serialized form, which must not depend on the name that the user typed.
fn assert_alias<K: Serialize + DeserializeOwned>(
    sample: &str,
    pointer: &str,
    standard: &Value,
    original: &Value,
) {
    for value in [standard, original] {
        assert_accepted(sample, pointer, value);
        let parsed: K =
            serde_json::from_value(with_field(sample, pointer, value)).expect("a valid object");
        assert_eq!(json!(parsed).pointer(pointer), Some(original));
    }
}

#[test]
fn standard_values_are_accepted_and_serialized_as_the_original_ones() {
    assert_alias::<FailoverDrill>(
        FAILOVER_DRILL,
        "/spec/fault/type",
        &json!("Switchover"),
        &json!("HandOver"),
    );
    let omission = |reason: &str| json!([{"target": "accounts", "omission": "audit.log", "reason": reason, "because": "tax law"}]);
    for (standard, original) in [
        ("NoPersonalData", "NobodyInIt"),
        ("ErasedSeparately", "ErasedOtherwise"),
        ("Retained", "KeptKnowingly"),
    ] {
        assert_alias::<RightsWorkflow>(
            RIGHTS_WORKFLOW,
            "/spec/acceptedOmissions",
            &omission(standard),
            &omission(original),
        );
    }
    let rule = |like: &str| json!([{"table": "users", "where": {"email": "email"}, "compare": [{"column": "email", "like": like}]}]);
    let parsed: RightsWorkflow =
        serde_json::from_value(with_field(RIGHTS_WORKFLOW, RULES, &rule("CaseInsensitive")))
            .unwrap();
    assert_eq!(
        json!(parsed).pointer(RULES).unwrap()[0]["compare"][0]["like"],
        "AnyCase"
    );
    assert_accepted(RIGHTS_WORKFLOW, RULES, &rule("CaseInsensitive"));
}

#[test]
fn only_an_omission_without_personal_data_needs_no_justification() {
    let omission =
        |reason: &str| json!([{"target": "accounts", "omission": "audit.log", "reason": reason}]);
    assert_accepted(
        RIGHTS_WORKFLOW,
        "/spec/acceptedOmissions",
        &omission("NoPersonalData"),
    );
    for reason in ["ErasedSeparately", "Retained"] {
        assert_rejected(
            RIGHTS_WORKFLOW,
            "/spec/acceptedOmissions",
            &omission(reason),
            "'because' is required",
        );
    }
}
