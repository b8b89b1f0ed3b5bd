//! Databases, roles and extensions that a store declares.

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
        ("app", "has the name of the application's"),
        ("postgres", "PostgreSQL's or Domicile's own"),
        ("domicile_x", "PostgreSQL's or Domicile's own"),
        ("rights-consumers", "write my_app instead of my-app"),
    ] {
        let databases = json!([{ "name": name }]);
        refused(PRIVACY_DATA_STORE, "/spec/databases", &databases, says);
    }
    let databases = json!([{ "name": "billing", "owner": "nobody" }]);
    refused(
        PRIVACY_DATA_STORE,
        "/spec/databases",
        &databases,
        "an owner that isn't declared",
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
        let says = "can't be a member of PostgreSQL's or Domicile's own";
        refused(
            PRIVACY_DATA_STORE,
            "/spec/roles",
            &role("reporting", &["app", group]),
            says,
        );
    }
    for (name, says) in [
        ("postgres", "PostgreSQL's or Domicile's own"),
        ("pg_x", "PostgreSQL's or Domicile's own"),
        ("domicile_declared", "PostgreSQL's or Domicile's own"),
        ("app", "has the name of the application's"),
        ("rights-consumers-worker", "write my_app instead of my-app"),
        ("ends_", "not ending with '_'"),
    ] {
        refused(PRIVACY_DATA_STORE, "/spec/roles", &role(name, &[]), says);
    }
}

#[test]
fn the_error_for_an_invalid_name_lists_the_permitted_characters() {
    let message = "use only lower-case letters, digits and '_'";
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
