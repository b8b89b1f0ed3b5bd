//! Tests a store's declared databases and roles. Repeated applies by two field managers must change
//! nothing, and passwords must appear only in Secrets.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use domicile_test_support::harness::{condition, wait_for};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::{Value, json};

use super::fixture::{TestNamespace, WAIT_TIMEOUT};

/// How often each field manager applies the same spec.
const APPLY_REPETITIONS: usize = 10;

/// The data of a Secret, decoded as text.
type SecretData = BTreeMap<String, String>;

/// Returns a partial spec that declares extensions, databases and roles.
fn declared_spec() -> Value {
    json!({
        "database": { "extensions": ["citext", "vector"] },
        "databases": [
            { "name": "archive", "owner": "billing" },
            { "name": "billing", "owner": "billing", "extensions": ["pg_trgm", "hstore"] },
        ],
        "roles": [
            { "name": "billing" },
            { "name": "reporting", "memberOf": ["pg_read_all_data", "pg_monitor"], "connectionLimit": 5 },
            { "name": "night_loader", "passwordSecretRef": { "name": "mine", "key": "password" } },
        ],
    })
}

/// Returns `spec` with every list reversed.
fn reversed(spec: &Value) -> Value {
    match spec {
        Value::Array(items) => items.iter().rev().map(reversed).collect(),
        Value::Object(items) => Value::Object(
            items
                .iter()
                .map(|(k, v)| (k.clone(), reversed(v)))
                .collect(),
        ),
        other => other.clone(),
    }
}

/// Applies a partial spec as `field_manager`, and returns the store's resulting generation.
async fn apply_as(namespace: &TestNamespace<'_>, field_manager: &str, spec: &Value) -> Result<i64> {
    let object = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
        "metadata": { "name": "consumers", "namespace": namespace.name }, "spec": spec,
    });
    let params = PatchParams::apply(field_manager).validation_strict();
    let (stores, patch) = (namespace.stores(), Patch::Apply(object));
    let applied = stores.patch("consumers", &params, &patch).await?;
    applied.metadata.generation.context("no generation")
}

fn secret_data(secret: &Secret) -> SecretData {
    let data = secret.data.clone().unwrap_or_default().into_iter();
    data.map(|(k, v)| (k, String::from_utf8_lossy(&v.0).into_owned()))
        .collect()
}

/// Waits until a Secret exists and satisfies `predicate`, and returns its data.
async fn wait_for_secret(
    namespace: &TestNamespace<'_>,
    name: &str,
    predicate: impl Fn(&SecretData) -> bool,
) -> Result<SecretData> {
    let result = wait_for(namespace.api::<Secret>(), name, |s| {
        predicate(&secret_data(s))
    });
    let result = tokio::time::timeout(WAIT_TIMEOUT, result).await;
    let result =
        result.with_context(|| format!("Secret {name} did not reach the expected state"))?;
    Ok(secret_data(&result?))
}

/// Returns the resource versions of Secrets and the UIDs of pods, which a repeated apply must not
/// change.
async fn object_versions(namespace: &TestNamespace<'_>) -> Result<Vec<String>> {
    let secrets = namespace.api::<Secret>();
    let secrets = secrets.list(&ListParams::default()).await?;
    let secrets = secrets.iter();
    let secrets = secrets.map(|s| format!("{} {:?}", s.name_any(), s.resource_version()));
    let pods = namespace.pods().await?;
    let pods = pods
        .iter()
        .map(|p| format!("{} {:?}", p.name_any(), p.uid()));
    Ok(secrets.chain(pods).collect())
}

pub(super) async fn manages_role_secrets_and_applies_idempotently(
    namespace: &TestNamespace<'_>,
) -> Result<()> {
    namespace
        .apply_store("consumers", &[("us-west", 2)])
        .await?;
    namespace.wait_for_placement("consumers", 2).await?;
    apply_as(namespace, "one", &declared_spec()).await?;
    each_role_has_a_secret(namespace).await?;
    repeated_applies_change_nothing(namespace).await?;
    readded_role_keeps_its_password(namespace).await?;
    passwords_follow_their_secrets(namespace).await
}

async fn each_role_has_a_secret(namespace: &TestNamespace<'_>) -> Result<()> {
    let missing = "Secret mine, named in the role's passwordSecretRef, does not exist";
    let reports_missing_secret =
        |s: &_| condition(s, "Declared").is_some_and(|c| c.2.contains(missing));
    let store = namespace
        .wait_for_store("consumers", reports_missing_secret)
        .await?;
    let (status, reason, _) = condition(&store, "Declared").context("no condition")?;
    assert_eq!((&*status, &*reason), ("False", "DeclarationRefused"));

    let password = "a horse\u{e9}@/#";
    let user_secret = json!({ "stringData": { "password": password } });
    namespace
        .apply_core_object("Secret", "mine", user_secret)
        .await?;
    let user_supplied =
        wait_for_secret(namespace, "consumers-role-night-loader", |s| !s.is_empty()).await?;
    assert_eq!(
        (&*user_supplied["password"], &*user_supplied["database"]),
        (password, "app")
    );
    let generated = wait_for_secret(namespace, "consumers-role-billing", |s| !s.is_empty()).await?;
    let credentials = (&*generated["username"], &*generated["database"]);
    assert_eq!(credentials, ("billing", "billing"));
    assert!(
        generated["uri"].starts_with("postgresql://billing:") && generated["password"].len() >= 32
    );
    let app = wait_for_secret(namespace, "consumers-app", |s| !s.is_empty()).await?;
    assert!(app.keys().eq(generated.keys()));

    let instance_passwords =
        wait_for_secret(namespace, "consumers-roles", |s| s.len() == 3).await?;
    assert_eq!(instance_passwords["night_loader"], password);
    assert_eq!(instance_passwords["billing"], generated["password"]);
    // Many users may read the store object, so it must not contain a password.
    let text = serde_json::to_string(&namespace.stores().get("consumers").await?)?;
    let is_leaked = instance_passwords
        .values()
        .any(|p| text.contains(p.as_str()));
    ensure!(!is_leaked, "the store object contains a password");
    Ok(())
}

async fn repeated_applies_change_nothing(namespace: &TestNamespace<'_>) -> Result<()> {
    let generation = apply_as(namespace, "two", &declared_spec()).await?;
    let before = object_versions(namespace).await?;
    for _ in 0..APPLY_REPETITIONS {
        for field_manager in ["one", "two"] {
            assert_eq!(
                apply_as(namespace, field_manager, &declared_spec()).await?,
                generation
            );
        }
    }
    // Apply the lists in a different order, then make a change that the operator is certain to
    // reconcile.
    apply_as(namespace, "two", &reversed(&declared_spec())).await?;
    let patch = json!({ "spec": { "deletionPolicy": "Delete" } });
    let (params, patch) = (PatchParams::default(), Patch::Merge(patch));
    let changed = namespace
        .stores()
        .patch("consumers", &params, &patch)
        .await?;
    let new_generation = changed.metadata.generation;
    let is_reconciled = |s: &kube::api::DynamicObject| {
        s.data["status"]["observedGeneration"].as_i64() == new_generation
    };
    namespace.wait_for_store("consumers", is_reconciled).await?;
    assert_eq!(object_versions(namespace).await?, before);
    Ok(())
}

/// A removed role keeps its Secret in case it is declared again. Meanwhile the instances do not
/// receive its password.
async fn readded_role_keeps_its_password(namespace: &TestNamespace<'_>) -> Result<()> {
    let mut reduced_spec = declared_spec();
    let roles = reduced_spec["roles"].as_array_mut().context("no roles")?;
    roles.retain(|role| role["name"] != "reporting");
    for field_manager in ["one", "two"] {
        apply_as(namespace, field_manager, &reduced_spec).await?;
    }
    wait_for_secret(namespace, "consumers-roles", |s| {
        s.len() == 2 && !s.contains_key("reporting")
    })
    .await?;
    let retained =
        wait_for_secret(namespace, "consumers-role-reporting", |s| !s.is_empty()).await?;
    apply_as(namespace, "one", &declared_spec()).await?;
    let instance_passwords =
        wait_for_secret(namespace, "consumers-roles", |s| s.len() == 3).await?;
    assert_eq!(instance_passwords["reporting"], retained["password"]);
    Ok(())
}

/// A user-supplied password follows its Secret. A generated password is regenerated if its Secret
/// is deleted.
async fn passwords_follow_their_secrets(namespace: &TestNamespace<'_>) -> Result<()> {
    let previous = wait_for_secret(namespace, "consumers-role-billing", |s| !s.is_empty()).await?;
    let user_secret = json!({ "stringData": { "password": "another" } });
    namespace
        .apply_core_object("Secret", "mine", user_secret)
        .await?;
    let secrets = namespace.api::<Secret>();
    secrets
        .delete("consumers-role-billing", &DeleteParams::default())
        .await?;
    let differs = |s: &SecretData| {
        s.get("password")
            .is_some_and(|p| *p != previous["password"])
    };
    let generated = wait_for_secret(namespace, "consumers-role-billing", differs).await?;
    let instance_passwords = wait_for_secret(namespace, "consumers-roles", |s| {
        s.get("billing") == Some(&generated["password"])
            && s.get("night_loader").is_some_and(|p| p == "another")
    });
    instance_passwords.await?;
    let user_supplied =
        wait_for_secret(namespace, "consumers-role-night-loader", |s| !s.is_empty()).await?;
    assert!(user_supplied["uri"].starts_with("postgresql://night_loader:another@"));
    Ok(())
}
