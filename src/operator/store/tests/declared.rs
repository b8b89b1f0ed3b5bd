//! Tests the Secrets and the `Declared` condition of a store with declared databases and roles.

use serde_json::{Value, json};

use super::super::app_secret::{AppSecret, UnusablePassword};
use super::super::role_secrets::ObservedRoleSecret;
use super::super::step::Step;
use super::world::{World, sample_world};
use domicile_api::conditions::{self, reasons};
use domicile_api::privacy_data_store::{InstanceStatus, declared_fingerprint};

fn declare(world: &mut World, databases: &Value, roles: &Value) {
    world.update_store(|s| {
        s.spec.databases = serde_json::from_value(databases.clone()).unwrap();
        s.spec.roles = serde_json::from_value(roles.clone()).unwrap();
        s.metadata.generation = s.metadata.generation.map(|g| g + 1);
    });
}

/// Returns a running store to whose spec databases and roles have just been added.
fn world_with_declarations() -> World {
    let mut world = sample_world();
    world.settle();
    declare(
        &mut world,
        &json!([{ "name": "archive", "owner": "billing" }, { "name": "billing", "owner": "billing" }, { "name": "crm" }]),
        &json!([{ "name": "billing" }, { "name": "reporting" }]),
    );
    world
}

/// Returns the role Secrets that the next plan writes, and whether it also syncs the passwords.
fn planned_secrets(world: &World) -> (Vec<AppSecret>, bool) {
    let mut secrets = Vec::new();
    let mut syncs_passwords = false;
    for step in world.plan().steps {
        match step {
            Step::WriteRoleSecret(secret) => secrets.push(*secret),
            Step::SyncRolePasswords => syncs_passwords = true,
            _ => {}
        }
    }
    (secrets, syncs_passwords)
}

/// Updates the primary's report, then plans and writes the status. `update` receives the current
/// fingerprint of the declarations.
fn report_from_primary(world: &mut World, update: impl Fn(&mut InstanceStatus, Option<String>)) {
    let fingerprint = declared_fingerprint(&world.observed.store.spec);
    world.update_store(|s| {
        let mut entries = s.status.iter_mut().flat_map(|s| &mut s.instances);
        let primary = entries.find(|e| e.name == "consumers-1").unwrap();
        update(primary, fingerprint.clone());
    });
    let plan = world.plan();
    world.write_status(&plan);
}

fn status_and_reason(world: &World, kind: &str) -> (String, String) {
    let (status, reason, _) = world.condition(kind);
    (status, reason)
}

fn declaration_refused() -> (String, String) {
    ("False".into(), reasons::DECLARATION_REFUSED.into())
}

#[test]
fn writes_each_role_secret_once() {
    let mut world = world_with_declarations();
    let (secrets, syncs_passwords) = planned_secrets(&world);
    let logins: Vec<_> = secrets
        .iter()
        .map(|s| (&*s.username, &*s.database))
        .collect();
    assert_eq!(logins, [("billing", "billing"), ("reporting", "app")]);
    assert!(syncs_passwords);
    let before = world.snapshot();
    world.settle();
    assert_eq!(world.snapshot(), before, "nothing else is touched");

    // Reordering the lists, as another tool might, changes nothing.
    declare(
        &mut world,
        &json!([{ "name": "crm" }, { "name": "billing", "owner": "billing" }, { "name": "archive", "owner": "billing" }]),
        &json!([{ "name": "reporting" }, { "name": "billing" }]),
    );
    assert_eq!(world.plan().steps.len(), 0);

    // A user deletes a Secret.
    world.observed.secrets.roles.by_role.remove("billing");
    assert_eq!(planned_secrets(&world).0.len(), 1);
}

#[test]
fn missing_password_blocks_only_its_role() {
    let mut world = world_with_declarations();
    let unusable = |has_fallback| ObservedRoleSecret {
        secret_hash: None,
        unusable: Some(UnusablePassword {
            message: "Secret mine does not exist".into(),
            has_fallback,
        }),
    };
    let by_role = &mut world.observed.secrets.roles.by_role;
    by_role.insert("reporting".into(), unusable(false));
    let (secrets, _) = planned_secrets(&world);
    assert_eq!(secrets.len(), 1);
    assert_eq!(secrets[0].username, "billing");
    world.settle();
    assert_eq!(
        status_and_reason(&world, conditions::DECLARED),
        declaration_refused()
    );
    let (_, _, message) = world.condition(conditions::DECLARED);
    assert!(
        message.contains(
            "role reporting: Secret mine does not exist; the role cannot log in until this is fixed"
        ),
        "{message}"
    );
}

#[test]
fn store_is_not_ready_until_primary_applies_declarations() {
    let mut world = world_with_declarations();
    world.settle();
    let updating = ("False".to_owned(), reasons::UPDATING.to_owned());
    assert_eq!(status_and_reason(&world, conditions::DECLARED), updating);
    assert_eq!(status_and_reason(&world, conditions::READY), updating);

    report_from_primary(&mut world, |primary, fingerprint| {
        primary.declared = fingerprint;
    });
    assert_eq!(world.condition(conditions::DECLARED).0, "True");
    assert_eq!(world.condition(conditions::READY).0, "True");

    // A new primary has not checked the declarations yet, but the objects that were applied still
    // exist.
    report_from_primary(&mut world, |primary, _| primary.declared = None);
    assert_eq!(world.condition(conditions::READY).0, "True");

    report_from_primary(&mut world, |primary, fingerprint| {
        primary.declared = fingerprint;
        primary.declared_troubles =
            vec!["extension vectro of database app isn't in the image".into()];
    });
    assert_eq!(
        status_and_reason(&world, conditions::DECLARED),
        declaration_refused()
    );
    assert_eq!(
        status_and_reason(&world, conditions::READY),
        declaration_refused()
    );

    // The same spec change sets an image with the extension, but the primary is replaced last.
    world.update_store(|s| s.spec.postgres.image = "postgres:17-vector".into());
    let plan = world.plan();
    world.write_status(&plan);
    assert_eq!(status_and_reason(&world, conditions::DECLARED), updating);
    assert_eq!(world.condition(conditions::STALLED).0, "False");
}

#[test]
fn reports_databases_removed_from_spec_until_they_are_dropped() {
    let mut world = world_with_declarations();
    world.settle();
    declare(&mut world, &json!([]), &json!([]));
    report_from_primary(&mut world, |primary, _| {
        primary.left_databases = vec!["crm".into()];
    });
    let (status, _, message) = world.condition(conditions::DECLARED);
    assert_eq!(status, "True");
    assert!(
        message.ends_with("are retained with their data: crm"),
        "{message}"
    );
    report_from_primary(&mut world, |primary, _| primary.left_databases.clear());
    let status = world.observed.store.status.as_ref().unwrap();
    assert!(
        status
            .conditions
            .iter()
            .all(|c| c.type_ != conditions::DECLARED)
    );
}
