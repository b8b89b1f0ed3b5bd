//! Tests the validation of the databases, roles and extensions that a store declares.

use serde_json::{Value, json};

use super::{PRIVACY_DATA_STORE, assert_accepted, assert_rejected};

#[test]
fn rejects_invalid_databases_and_extensions() {
    for databases in [
        json!([{ "name": "billing" }, { "name": "crm", "owner": "reporting", "extensions": ["uuid-ossp"] }]),
        Value::Null,
    ] {
        assert_accepted(PRIVACY_DATA_STORE, "/spec/databases", &databases);
    }
    for (name, expected) in [
        ("app", "same name as the application database"),
        ("postgres", "reserved by PostgreSQL or Domicile"),
        ("domicile_x", "reserved by PostgreSQL or Domicile"),
        ("rights-consumers", "rights-"),
    ] {
        let databases = json!([{ "name": name }]);
        assert_rejected(PRIVACY_DATA_STORE, "/spec/databases", &databases, expected);
    }
    let databases = json!([{ "name": "billing", "owner": "nobody" }]);
    assert_rejected(
        PRIVACY_DATA_STORE,
        "/spec/databases",
        &databases,
        "an owner that is not declared",
    );
    let extensions = json!(["x\"; DROP"]);
    assert_rejected(
        PRIVACY_DATA_STORE,
        "/spec/database/extensions",
        &extensions,
        "doesn't match",
    );
}

#[test]
fn rejects_privileged_memberships_and_reserved_role_names() {
    let role = |name: &str, groups: &[&str]| json!([{ "name": name, "memberOf": groups }]);
    for groups in [&["pg_read_all_data", "pg_monitor"][..], &["app", "billing"]] {
        assert_accepted(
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
        let expected = "cannot include PostgreSQL's or Domicile's built-in roles";
        assert_rejected(
            PRIVACY_DATA_STORE,
            "/spec/roles",
            &role("reporting", &["app", group]),
            expected,
        );
    }
    for (name, expected) in [
        ("postgres", "reserved by PostgreSQL or Domicile"),
        ("pg_x", "reserved by PostgreSQL or Domicile"),
        ("domicile_declared", "reserved by PostgreSQL or Domicile"),
        ("app", "same name as the application role"),
        (
            "rights-consumers-worker",
            "reserved by PostgreSQL or Domicile",
        ),
        ("ends_", "must end with a letter or digit"),
    ] {
        assert_rejected(
            PRIVACY_DATA_STORE,
            "/spec/roles",
            &role(name, &[]),
            expected,
        );
    }
}

#[test]
fn invalid_name_error_lists_permitted_characters() {
    let message = "must contain only lowercase letters, digits, '_' and '-'";
    for name in ["my.app", "MyApp", "1app", "app\n"] {
        for (path, value) in [
            ("/spec/databases", json!([{ "name": name }])),
            ("/spec/roles", json!([{ "name": name }])),
            ("/spec/database/name", json!(name)),
            ("/spec/database/owner", json!(name)),
        ] {
            assert_rejected(PRIVACY_DATA_STORE, path, &value, message);
        }
    }
}
