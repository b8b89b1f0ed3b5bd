//! Tests updates to `spec.restore` of a store that is not yet initialized.

use serde_json::{Value, json};

use super::{PRIVACY_DATA_STORE, changed, refusals};

#[test]
fn a_restore_that_runs_is_not_dropped() {
    let status = |reason: &str| json!({ "backup": { "reason": reason, "message": "" } });
    let mut founded = status("Restoring");
    founded["systemIdentifier"] = json!("7");
    for (status, kept) in [
        (status("Restoring"), true),
        (status("Starting"), false),
        (status("RestoreFails"), false),
        (json!({}), false),
        (founded, false),
    ] {
        let old = changed(PRIVACY_DATA_STORE, "/status", &status);
        let mut new = changed(PRIVACY_DATA_STORE, "/spec/restore", &Value::Null);
        new["status"] = status.clone();
        let found = refusals(&new, Some(&old));
        if kept {
            assert!(
                found.len() == 1
                    && found[0].contains("the store would start with an empty database"),
                "{found:#?}"
            );
        } else {
            assert_eq!(found, Vec::<String>::new(), "{status}");
        }
        // Updates that keep `spec.restore` are accepted. That includes correcting the recovery
        // target, below.
        assert_eq!(refusals(&old, Some(&old)), Vec::<String>::new());
    }
    let old = changed(PRIVACY_DATA_STORE, "/status", &status("Restoring"));
    let mut new = old.clone();
    new["spec"]["restore"]["to"] = json!({ "type": "Latest" });
    assert_eq!(refusals(&new, Some(&old)), Vec::<String>::new());
}
