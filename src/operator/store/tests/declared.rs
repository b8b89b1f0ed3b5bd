//! Tests the Secrets and the `Declared` condition of a store with declared databases and roles.

use serde_json::{Value, json};

use super::super::app_secret::{AppSecret, Unusable};
use super::super::role_secrets::RoleSeen;
use super::super::step::Step;
use super::world::{World, sample};
use domicile_api::conditions::{self, reasons};
use domicile_api::privacy_data_store::{InstanceStatus, declared_fingerprint};

fn declare(world: &mut World, databases: &Value, roles: &Value) {
    world.store(|s| {
        s.spec.databases = serde_json::from_value(databases.clone()).unwrap();
        s.spec.roles = serde_json::from_value(roles.clone()).unwrap();
        s.metadata.generation = s.metadata.generation.map(|g| g + 1);
    });
}

/// Returns a running store to whose spec databases and roles have just been added.
fn declared() -> World {
    let mut world = sample();
    world.settle();
    declare(
        &mut world,
        &json!([{ "name": "archive", "owner": "billing" }, { "name": "billing", "owner": "billing" }, { "name": "crm" }]),
        &json!([{ "name": "billing" }, { "name": "reporting" }]),
    );
    world
}

/// Returns the role Secrets that the next plan writes, and whether it also syncs the passwords.
fn written(world: &World) -> (Vec<AppSecret>, bool) {
    let mut all = Vec::new();
    let mut handed_over = false;
    for step in world.plan().steps {
        match step {
            Step::WriteRoleSecret(secret) => all.push(*secret),
            Step::HandOverPasswords => handed_over = true,
            _ => {}
        }
    }
    (all, handed_over)
}

/// Updates the primary's report, then plans and writes the status. `update` receives the current
/// fingerprint of the declarations.
fn tell(world: &mut World, say: impl Fn(&mut InstanceStatus, Option<String>)) {
    let fingerprint = declared_fingerprint(&world.seen.store.spec);
    world.store(|s| {
        let mut entries = s.status.iter_mut().flat_map(|s| &mut s.instances);
        let primary = entries.find(|e| e.name == "consumers-1").unwrap();
        say(primary, fingerprint.clone());
    });
    let plan = world.plan();
    world.say(&plan);
}

fn says(world: &World, kind: &str) -> (String, String) {
    let (status, reason, _) = world.condition(kind);
    (status, reason)
}

fn refused() -> (String, String) {
    ("False".into(), reasons::DECLARATION_REFUSED.into())
}

#[test]
fn each_role_has_a_secret_that_is_written_once() {
    let mut world = declared();
    let (secrets, handed_over) = written(&world);
    let of: Vec<_> = secrets
        .iter()
        .map(|s| (&*s.username, &*s.database))
        .collect();
    assert_eq!(of, [("billing", "billing"), ("reporting", "app")]);
    assert!(handed_over);
    let pods = world.digest();
    world.settle();
    assert_eq!(world.digest(), pods, "nothing else is touched");

    // Reordering the lists, as another tool might, changes nothing.
    declare(
        &mut world,
        &json!([{ "name": "crm" }, { "name": "billing", "owner": "billing" }, { "name": "archive", "owner": "billing" }]),
        &json!([{ "name": "reporting" }, { "name": "billing" }]),
    );
    assert_eq!(world.plan().steps.len(), 0);

    // A user deletes a Secret.
    world.seen.roles.seen.remove("billing");
    assert_eq!(written(&world).0.len(), 1);
}

#[test]
fn a_password_that_is_missing_holds_up_its_role_alone() {
    let mut world = declared();
    let unusable = |goes_on| RoleSeen {
        secret: None,
        unusable: Some(Unusable {
            words: "Secret mine does not exist".into(),
            goes_on,
        }),
    };
    let seen = &mut world.seen.roles.seen;
    seen.insert("reporting".into(), unusable(false));
    let (secrets, _) = written(&world);
    assert_eq!(secrets.len(), 1);
    assert_eq!(secrets[0].username, "billing");
    world.settle();
    assert_eq!(says(&world, conditions::DECLARED), refused());
    let (_, _, words) = world.condition(conditions::DECLARED);
    assert!(
        words.contains(
            "role reporting: Secret mine does not exist; the role cannot log in until this is fixed"
        ),
        "{words}"
    );
}

#[test]
fn what_the_primary_has_yet_to_make_keeps_the_store_from_being_ready() {
    let mut world = declared();
    world.settle();
    let updating = ("False".to_owned(), reasons::UPDATING.to_owned());
    assert_eq!(says(&world, conditions::DECLARED), updating);
    assert_eq!(says(&world, conditions::READY), updating);

    tell(&mut world, |primary, now| primary.declared = now);
    assert_eq!(world.condition(conditions::DECLARED).0, "True");
    assert_eq!(world.condition(conditions::READY).0, "True");

    // A new primary has not checked the declarations yet, but the objects that were applied still
    // exist.
    tell(&mut world, |primary, _| primary.declared = None);
    assert_eq!(world.condition(conditions::READY).0, "True");

    tell(&mut world, |primary, now| {
        primary.declared = now;
        primary.declared_troubles =
            vec!["extension vectro of database app isn't in the image".into()];
    });
    assert_eq!(says(&world, conditions::DECLARED), refused());
    assert_eq!(says(&world, conditions::READY), refused());

    // The same spec change sets an image with the extension, but the primary is replaced last.
    world.store(|s| s.spec.postgres.image = "postgres:17-vector".into());
    let plan = world.plan();
    world.say(&plan);
    assert_eq!(says(&world, conditions::DECLARED), updating);
    assert_eq!(world.condition(conditions::STALLED).0, "False");
}

#[test]
fn a_store_tells_of_databases_that_left_its_spec_until_they_are_dropped() {
    let mut world = declared();
    world.settle();
    declare(&mut world, &json!([]), &json!([]));
    tell(&mut world, |primary, _| {
        primary.left_databases = vec!["crm".into()];
    });
    let (status, _, words) = world.condition(conditions::DECLARED);
    assert_eq!(status, "True");
    assert!(
        words.ends_with("are retained with their data: crm"),
        "{words}"
    );
    tell(&mut world, |primary, _| primary.left_databases.clear());
    let status = world.seen.store.status.as_ref().unwrap();
    assert!(
        status
            .conditions
            .iter()
            .all(|c| c.type_ != conditions::DECLARED)
    );
}
