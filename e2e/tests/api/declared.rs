//! Tests a store's declared databases and roles. Repeated applies by two field managers must change
//! nothing, and passwords must appear only in Secrets.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use e2e::harness::{condition, wait_for};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::{Value, json};

use super::world::{PATIENCE, Place};

/// How often each field manager applies the same spec.
const TIMES: usize = 10;

/// The data of a Secret, decoded as text.
type Content = BTreeMap<String, String>;

/// Returns a partial spec that declares extensions, databases and roles.
fn whole() -> Value {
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
        Value::Array(all) => all.iter().rev().map(reversed).collect(),
        Value::Object(all) => {
            Value::Object(all.iter().map(|(k, v)| (k.clone(), reversed(v))).collect())
        }
        other => other.clone(),
    }
}

/// Applies a partial spec as `field_manager`, and returns the store's resulting generation.
async fn apply(place: &Place<'_>, tool: &str, spec: &Value) -> Result<i64> {
    let object = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
        "metadata": { "name": "consumers", "namespace": place.namespace }, "spec": spec,
    });
    let params = PatchParams::apply(tool).validation_strict();
    let (stores, patch) = (place.stores(), Patch::Apply(object));
    let applied = stores.patch("consumers", &params, &patch).await?;
    applied.metadata.generation.context("no generation")
}

fn content(secret: &Secret) -> Content {
    let data = secret.data.clone().unwrap_or_default().into_iter();
    data.map(|(k, v)| (k, String::from_utf8_lossy(&v.0).into_owned()))
        .collect()
}

/// Waits until a Secret exists and satisfies `predicate`, and returns its data.
async fn secret(place: &Place<'_>, name: &str, is: impl Fn(&Content) -> bool) -> Result<Content> {
    let found = wait_for(place.within::<Secret>(), name, |s| is(&content(s)));
    let found = tokio::time::timeout(PATIENCE, found).await;
    let found = found.with_context(|| format!("Secret {name} did not reach the expected state"))?;
    Ok(content(&found?))
}

/// Returns the resource versions of Secrets and the UIDs of pods, which a repeated apply must not
/// change.
async fn versions(place: &Place<'_>) -> Result<Vec<String>> {
    let secrets = place.within::<Secret>();
    let secrets = secrets.list(&ListParams::default()).await?;
    let secrets = secrets.iter();
    let secrets = secrets.map(|s| format!("{} {:?}", s.name_any(), s.resource_version()));
    let pods = place.pods().await?;
    let pods = pods
        .iter()
        .map(|p| format!("{} {:?}", p.name_any(), p.uid()));
    Ok(secrets.chain(pods).collect())
}

pub(super) async fn roles_have_secrets_and_stay_as_two_tools_apply_them(
    place: &Place<'_>,
) -> Result<()> {
    place.store("consumers", &[("us-west", 2)]).await?;
    place.placed("consumers", 2).await?;
    apply(place, "one", &whole()).await?;
    each_role_has_a_secret(place).await?;
    repeated_applies_change_nothing(place).await?;
    who_leaves_comes_back_with_the_same_password(place).await?;
    passwords_are_changed_by_their_secrets(place).await
}

async fn each_role_has_a_secret(place: &Place<'_>) -> Result<()> {
    let missing = "Secret mine, named in the role's passwordSecretRef, does not exist";
    let waits = |s: &_| condition(s, "Declared").is_some_and(|c| c.2.contains(missing));
    let store = place.wait("consumers", waits).await?;
    let (status, reason, _) = condition(&store, "Declared").context("no condition")?;
    assert_eq!((&*status, &*reason), ("False", "DeclarationRefused"));

    let password = "a horse\u{e9}@/#";
    let mine = json!({ "stringData": { "password": password } });
    place.make("Secret", "mine", mine).await?;
    let own = secret(place, "consumers-role-night-loader", |s| !s.is_empty()).await?;
    assert_eq!((&*own["password"], &*own["database"]), (password, "app"));
    let made = secret(place, "consumers-role-billing", |s| !s.is_empty()).await?;
    let of = (&*made["username"], &*made["database"]);
    assert_eq!(of, ("billing", "billing"));
    assert!(made["uri"].starts_with("postgresql://billing:") && made["password"].len() >= 32);
    let app = secret(place, "consumers-app", |s| !s.is_empty()).await?;
    assert!(app.keys().eq(made.keys()));

    let handed = secret(place, "consumers-roles", |s| s.len() == 3).await?;
    assert_eq!(handed["night_loader"], password);
    assert_eq!(handed["billing"], made["password"]);
    // Many users may read the store object, so it must not contain a password.
    let text = serde_json::to_string(&place.stores().get("consumers").await?)?;
    let told = handed.values().any(|p| text.contains(p.as_str()));
    ensure!(!told, "the store object contains a password");
    Ok(())
}

async fn repeated_applies_change_nothing(place: &Place<'_>) -> Result<()> {
    let generation = apply(place, "two", &whole()).await?;
    let before = versions(place).await?;
    for _ in 0..TIMES {
        for tool in ["one", "two"] {
            assert_eq!(apply(place, tool, &whole()).await?, generation);
        }
    }
    // Apply the lists in a different order, then make a change that the operator is certain to
    // reconcile.
    apply(place, "two", &reversed(&whole())).await?;
    let patch = json!({ "spec": { "failover": { "detectionSeconds": 4 } } });
    let (params, patch) = (PatchParams::default(), Patch::Merge(patch));
    let changed = place.stores().patch("consumers", &params, &patch).await?;
    let now = changed.metadata.generation;
    let looked =
        |s: &kube::api::DynamicObject| s.data["status"]["observedGeneration"].as_i64() == now;
    place.wait("consumers", looked).await?;
    assert_eq!(versions(place).await?, before);
    Ok(())
}

/// A removed role keeps its Secret in case it is declared again. Meanwhile the instances do not
/// receive its password.
async fn who_leaves_comes_back_with_the_same_password(place: &Place<'_>) -> Result<()> {
    let mut fewer = whole();
    let roles = fewer["roles"].as_array_mut().context("no roles")?;
    roles.retain(|role| role["name"] != "reporting");
    for tool in ["one", "two"] {
        apply(place, tool, &fewer).await?;
    }
    secret(place, "consumers-roles", |s| {
        s.len() == 2 && !s.contains_key("reporting")
    })
    .await?;
    let kept = secret(place, "consumers-role-reporting", |s| !s.is_empty()).await?;
    apply(place, "one", &whole()).await?;
    let handed = secret(place, "consumers-roles", |s| s.len() == 3).await?;
    assert_eq!(handed["reporting"], kept["password"]);
    Ok(())
}

/// A user-supplied password follows its Secret. A generated password is regenerated if its Secret
/// is deleted.
async fn passwords_are_changed_by_their_secrets(place: &Place<'_>) -> Result<()> {
    let was = secret(place, "consumers-role-billing", |s| !s.is_empty()).await?;
    let mine = json!({ "stringData": { "password": "another" } });
    place.make("Secret", "mine", mine).await?;
    let secrets = place.within::<Secret>();
    secrets
        .delete("consumers-role-billing", &DeleteParams::default())
        .await?;
    let differs = |s: &Content| s.get("password").is_some_and(|p| *p != was["password"]);
    let made = secret(place, "consumers-role-billing", differs).await?;
    let handed = secret(place, "consumers-roles", |s| {
        s.get("billing") == Some(&made["password"])
            && s.get("night_loader").is_some_and(|p| p == "another")
    });
    handed.await?;
    let own = secret(place, "consumers-role-night-loader", |s| !s.is_empty()).await?;
    assert!(own["uri"].starts_with("postgresql://night_loader:another@"));
    Ok(())
}
