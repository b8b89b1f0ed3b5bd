//! Tests the validation of CPU, memory and storage quantities.

use domicile::api::PrivacyDataStore;
use serde_json::{Value, json};

use super::{PRIVACY_DATA_STORE, RIGHTS_WORKFLOW, accepted, changed, refusals, refused};

#[test]
fn amounts_are_taken_as_people_write_them() {
    let (store, flow) = (PRIVACY_DATA_STORE, RIGHTS_WORKFLOW);
    let pool = "/spec/workers/pools/0/resources/requests";
    for (sample, at, values) in [
        (
            store,
            "/spec/resources/requests/cpu",
            json!([1, 0, "0.5", "250m", "2", "1.5"]),
        ),
        (
            store,
            "/spec/resources/limits/memory",
            json!([1_073_741_824, "512Mi", "1.5Gi", "1e9", "500M", 0]),
        ),
        (
            store,
            "/spec/storage/size",
            json!([10_737_418_240_i64, "10Gi", "1Ti", "0.5T"]),
        ),
        (flow, &format!("{pool}/cpu"), json!([1])),
        (flow, &format!("{pool}/memory"), json!([1_073_741_824])),
        (
            store,
            "/spec/postgres/parameters",
            json!([{"max_connections": 200, "jit": "off"}]),
        ),
    ] {
        for value in values.as_array().expect("a list") {
            accepted(sample, at, value);
        }
    }
    let object = changed(
        store,
        "/spec/postgres/parameters",
        &json!({"max_connections": 200}),
    );
    let mut read: PrivacyDataStore = serde_json::from_value(object).expect("numbers are read");
    assert_eq!(
        read.spec
            .postgres
            .parameters
            .remove("max_connections")
            .as_deref(),
        Some("200")
    );
}

#[test]
fn what_can_not_be_an_amount_is_refused_with_what_to_write() {
    let (store, flow) = (PRIVACY_DATA_STORE, RIGHTS_WORKFLOW);
    let pool = "/spec/workers/pools/0/resources/requests";
    for (sample, at, values, says) in [
        (
            store,
            "/spec/resources/requests/cpu",
            json!(["250Mi", "-1", "half", -1, "2 cores"]),
            "such as 250m",
        ),
        (
            store,
            "/spec/resources/limits/memory",
            json!(["512m", 512, "512MB", "1 Gi", "-1Gi"]),
            "as in 512Mi or 2Gi",
        ),
        (
            store,
            "/spec/storage/size",
            json!(["10", 10, "10GB", "0", "10gi", "10m"]),
            "as in 10Gi or 1Ti",
        ),
        (
            flow,
            &format!("{pool}/memory"),
            json!(["64m"]),
            "as in 512Mi or 2Gi",
        ),
        (
            flow,
            "/spec/gateway/resources/requests/memory",
            json!(["64m"]),
            "as in 512Mi or 2Gi",
        ),
    ] {
        for value in values.as_array().expect("a list") {
            refused(sample, at, value, says);
        }
    }
}

#[test]
fn storage_grows_and_shrinks_no_further_than_the_volumes() {
    let with = |size: &Value, held: &Value| {
        let mut object = changed(PRIVACY_DATA_STORE, "/spec/storage/size", size);
        object["spec"]["storage"]["storageClassName"] = json!("other");
        object["status"]["volumeSize"] = held.clone();
        object
    };
    let check =
        |old: &Value, new: &Value, held: &Value| refusals(&with(new, held), Some(&with(old, held)));
    let held = json!("10Gi");
    for (old, new) in [
        ("10Gi", "20Gi"),
        ("10Gi", "10240Mi"),
        ("100Ti", "100Gi"),
        ("10Gi", "10Gi"),
    ] {
        assert_eq!(
            check(&json!(old), &json!(new), &held),
            Vec::<String>::new(),
            "{old} {new}"
        );
    }
    for new in [json!("9Gi"), json!(9_000_000_000_i64)] {
        let found = check(&json!("10Gi"), &new, &held);
        assert!(
            found.len() == 1 && found[0].contains("their current size is 10Gi"),
            "{new}: {found:#?}"
        );
    }
    // An invalid quantity produces only the format error.
    assert_eq!(check(&json!("10Gi"), &json!("9GB"), &held).len(), 1);
    let mut none = with(&json!("5Gi"), &held);
    none["status"]
        .as_object_mut()
        .expect("a status")
        .remove("volumeSize");
    assert_eq!(
        refusals(&none, Some(&with(&json!("10Gi"), &held))),
        Vec::<String>::new()
    );
}
