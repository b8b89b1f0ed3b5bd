//! Tests updates to `spec.restore` of a store that is not yet initialized.

use serde_json::{Value, json};

use super::{PRIVACY_DATA_STORE, validation_errors, with_field};

#[test]
fn rejects_removing_restore_while_it_runs() {
    let status = |reason: &str| json!({ "backup": { "reason": reason, "message": "" } });
    let mut initialized = status("Restoring");
    initialized["systemIdentifier"] = json!("7");
    for (status, is_rejected) in [
        (status("Restoring"), true),
        (status("Starting"), false),
        (status("RestoreFails"), false),
        (json!({}), false),
        (initialized, false),
    ] {
        let old = with_field(PRIVACY_DATA_STORE, "/status", &status);
        let mut new = with_field(PRIVACY_DATA_STORE, "/spec/restore", &Value::Null);
        new["status"] = status.clone();
        let errors = validation_errors(&new, Some(&old));
        if is_rejected {
            assert!(
                errors.len() == 1
                    && errors[0].contains("the store would start with an empty database"),
                "{errors:#?}"
            );
        } else {
            assert_eq!(errors, Vec::<String>::new(), "{status}");
        }
        // Updates that keep `spec.restore` are accepted. That includes correcting the recovery
        // target, below.
        assert_eq!(validation_errors(&old, Some(&old)), Vec::<String>::new());
    }
    let old = with_field(PRIVACY_DATA_STORE, "/status", &status("Restoring"));
    let mut new = old.clone();
    new["spec"]["restore"]["to"] = json!({ "type": "Latest" });
    assert_eq!(validation_errors(&new, Some(&old)), Vec::<String>::new());
}
