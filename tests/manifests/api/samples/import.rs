//! Tests the validation of imports and of statement logging.

use serde_json::json;

use super::{
    PRIVACY_DATA_STORE, assert_accepted, assert_rejected, parse_yaml, validation_errors, with_field,
};

#[test]
fn import_is_added_only_at_creation_and_removed_only_once_open() {
    let import = json!({"uriFrom": {"secretKeyRef": {"name": "old", "key": "uri"}}});
    let (mut importing, mut plain) = (
        with_field(PRIVACY_DATA_STORE, "/spec/import", &import),
        parse_yaml(PRIVACY_DATA_STORE),
    );
    for store in [&mut importing, &mut plain] {
        store["spec"].as_object_mut().unwrap().remove("restore");
    }
    assert_eq!(validation_errors(&importing, None), [""; 0]);
    assert_eq!(validation_errors(&importing, Some(&plain)).len(), 1);
    for (reason, errors) in [
        ("Synchronized", 1),
        ("Verifying", 1),
        ("Releasing", 0),
        ("Completed", 0),
    ] {
        plain["status"] = json!({"conditions": [{"type": "Imported", "status": "False", "reason": reason, "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}]});
        assert_eq!(
            validation_errors(&plain, Some(&importing)).len(),
            errors,
            "{reason}"
        );
    }
}

#[test]
fn statement_logging_needs_the_acknowledgment() {
    for mut postgres in [
        json!({"libraries": ["pgaudit"]}),
        json!({"parameters": {"log_min_duration_statement": "1s"}}),
    ] {
        assert_rejected(
            PRIVACY_DATA_STORE,
            "/spec/postgres",
            &postgres,
            "personalDataInLogs",
        );
        postgres["personalDataInLogs"] = json!("Acknowledged");
        assert_accepted(PRIVACY_DATA_STORE, "/spec/postgres", &postgres);
    }
}
