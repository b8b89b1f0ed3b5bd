//! Tests the validation of the databases, roles and extensions that a store declares.

use serde_json::{Value, json};

use super::{PRIVACY_DATA_STORE, accepted, refused};

#[test]
fn what_cannot_be_made_is_refused() {
    for databases in [
        json!([{ "name": "billing" }, { "name": "crm", "owner": "reporting", "extensions": ["uuid-ossp"] }]),
        Value::Null,
    ] {
        accepted(PRIVACY_DATA_STORE, "/spec/databases", &databases);
    }
    for (name, says) in [
        ("app", "same name as the application database"),
        ("postgres", "reserved by PostgreSQL or Domicile"),
        ("domicile_x", "reserved by PostgreSQL or Domicile"),
        ("rights-consumers", "use my_app instead of my-app"),
    ] {
        let databases = json!([{ "name": name }]);
        refused(PRIVACY_DATA_STORE, "/spec/databases", &databases, says);
    }
    let databases = json!([{ "name": "billing", "owner": "nobody" }]);
    refused(
        PRIVACY_DATA_STORE,
        "/spec/databases",
        &databases,
        "an owner that is not declared",
    );
    let extensions = json!(["x\"; DROP"]);
    refused(
        PRIVACY_DATA_STORE,
        "/spec/database/extensions",
        &extensions,
        "doesn't match",
    );
}

#[test]
fn a_role_that_could_get_around_the_promises_is_refused() {
    let role = |name: &str, groups: &[&str]| json!([{ "name": name, "memberOf": groups }]);
    for groups in [&["pg_read_all_data", "pg_monitor"][..], &["app", "billing"]] {
        accepted(
            PRIVACY_DATA_STORE,
            "/spec/roles",
            &role("reporting", groups),
        );
    }
    for group in [
        "pg_read_server_files",
        "pg_write_server_files",
        "pg_execute_server_program",
        "pg_write_all_data",
        "postgres",
        "domicile_replication",
        "domicile_rights",
    ] {
        let says = "cannot include PostgreSQL's or Domicile's built-in roles";
        refused(
            PRIVACY_DATA_STORE,
            "/spec/roles",
            &role("reporting", &["app", group]),
            says,
        );
    }
    for (name, says) in [
        ("postgres", "reserved by PostgreSQL or Domicile"),
        ("pg_x", "reserved by PostgreSQL or Domicile"),
        ("domicile_declared", "reserved by PostgreSQL or Domicile"),
        ("app", "same name as the application role"),
        ("rights-consumers-worker", "use my_app instead of my-app"),
        ("ends_", "must not end with '_'"),
    ] {
        refused(PRIVACY_DATA_STORE, "/spec/roles", &role(name, &[]), says);
    }
}

#[test]
fn the_error_for_an_invalid_name_lists_the_permitted_characters() {
    let message = "must contain only lowercase letters, digits and '_'";
    for name in ["my-app", "MyApp", "1app", "app\n"] {
        for (path, value) in [
            ("/spec/databases", json!([{ "name": name }])),
            ("/spec/roles", json!([{ "name": name }])),
            ("/spec/database/name", json!(name)),
            ("/spec/database/owner", json!(name)),
        ] {
            refused(PRIVACY_DATA_STORE, path, &value, message);
        }
    }
}
