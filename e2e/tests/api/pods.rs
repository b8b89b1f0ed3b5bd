//! Tests stores under cluster constraints (quotas and limit ranges), with user-supplied passwords,
//! and with invalid pod settings.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use e2e::harness::condition;
use e2e::run::until;
use k8s_openapi::api::core::v1::{ResourceQuota, Secret};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::world::{PATIENCE, PAUSE, Place, World};

/// Requires a running operator, the Regions and the `records` policy.
pub(super) async fn come_to_be_under_the_rules_of_a_cluster(world: &World) -> Result<()> {
    tokio::try_join!(
        quotas(world),
        balancers(world),
        passwords(world),
        words(world)
    )
    .map(drop)
}

async fn quota(place: &Place<'_>, memory: &str) -> Result<()> {
    let hard = json!({ "limits.cpu": "4", "limits.memory": memory, "requests.cpu": "4", "requests.memory": "4Gi" });
    place
        .make("ResourceQuota", "all", json!({ "spec": { "hard": hard } }))
        .await?;
    let quotas = place.within::<ResourceQuota>();
    until("the quota to take effect", PATIENCE, PAUSE, || async {
        let status = quotas.get("all").await?.status;
        ensure!(status.is_some_and(|s| s.hard.is_some()), "no status");
        Ok(())
    })
    .await
}

/// A store with explicit resources starts under a ResourceQuota and a LimitRange. If it exceeds the
/// quota, its `Ready` condition contains the API server's error.
async fn quotas(world: &World) -> Result<()> {
    let place = world.place("limited").await?;
    let least = json!({ "type": "Container", "min": { "memory": "64Mi" } });
    let limits = json!({ "spec": { "limits": [least] } });
    place.make("LimitRange", "least", limits).await?;
    quota(&place, "4Gi").await?;
    let mut store = place.manifest("consumers", &[("us-west", 2)]);
    store["spec"]["resources"] = json!({ "requests": { "cpu": "50m", "memory": "128Mi" }, "limits": { "cpu": "500m", "memory": "256Mi" } });
    world.apply(&store).await?;
    place.placed("consumers", 2).await?;

    // The quota fits only the first of three instances.
    let place = world.place("crowded").await?;
    quota(&place, "300Mi").await?;
    store["metadata"]["namespace"] = json!("crowded");
    store["spec"]["placement"] =
        json!([{ "region": "us-west", "instances": 2 }, { "region": "us-east", "instances": 1 }]);
    world.apply(&store).await?;
    let refused = place
        .wait("consumers", |s| {
            condition(s, "Ready").is_some_and(|c| c.1 == "Refused")
        })
        .await?;
    let (_, _, message) = condition(&refused, "Ready").context("no condition")?;
    ensure!(message.contains("exceeded quota: all"), "{message}");
    // The second pod is rejected, but the third instance must still get its certificate.
    let secrets = place.within::<Secret>();
    until("the third instance's certificate", PATIENCE, PAUSE, || async {
        Ok(secrets.get("consumers-3-tls").await?)
    })
    .await?;
    ensure!(place.pods().await?.len() == 1, "expected exactly one pod within the quota");
    Ok(())
}

/// If a quota forbids load balancers, the store's instances are still placed and the `Ready`
/// condition reports the error.
async fn balancers(world: &World) -> Result<()> {
    let place = world.place("unbalanced").await?;
    let hard = json!({ "spec": { "hard": { "services.loadbalancers": "0" } } });
    place.make("ResourceQuota", "none", hard).await?;
    let quotas = place.within::<ResourceQuota>();
    until("the quota to take effect", PATIENCE, PAUSE, || async {
        let status = quotas.get("none").await?.status;
        ensure!(status.is_some_and(|s| s.hard.is_some()), "no status");
        Ok(())
    })
    .await?;
    let mut store = place.manifest("consumers", &[]);
    let spec = store["spec"].as_object_mut().context("no spec")?;
    spec.remove("placement");
    spec.insert(
        "clusters".to_owned(),
        json!([{
            "name": "west", "placement": [{ "region": "us-west", "instances": 2 }],
            "address": "{instance}.db.example.com", "service": { "type": "LoadBalancer" },
        }]),
    );
    world.apply(&store).await?;
    place.placed("consumers", 2).await?;
    let refused =
        |s: &_| condition(s, "Ready").is_some_and(|c| c.2.contains("exceeded quota: none"));
    place.wait("consumers", refused).await.map(drop)
}

/// A user-supplied password reaches the connection URIs, however it is supplied.
async fn passwords(world: &World) -> Result<()> {
    let place = world.place("passwords").await?;
    let with = |name: &str, named: Option<&str>| {
        let mut store = place.manifest(name, &[("us-west", 1)]);
        store["spec"]["durability"] = json!("Preferred");
        if let Some(named) = named {
            store["spec"]["database"] = json!({ "passwordSecretRef": { "name": named } });
        }
        store
    };
    let login = |password: &str| json!({ "type": "kubernetes.io/basic-auth", "stringData": { "username": "app", "password": password } });
    place
        .make("Secret", "vault.login", login("S3cure/p@ss#1\n"))
        .await?;
    world.apply(&with("named", Some("vault.login"))).await?;
    let secret = has(&place, "named-app", "S3cure%2Fp%40ss%231").await?;
    ensure!(
        secret["password"] == "S3cure/p@ss#1",
        "the trailing newline was not removed"
    );

    // Edited manually, with the trailing newline that `echo` adds.
    let secrets = place.within::<Secret>();
    let patch = Patch::Merge(json!({ "stringData": { "password": "summer 2026\n" } }));
    world.apply(&with("made", None)).await?;
    until("the Secret", PATIENCE, PAUSE, || async {
        Ok(secrets.get("made-app").await?)
    })
    .await?;
    secrets
        .patch("made-app", &PatchParams::default(), &patch)
        .await?;
    let secret = has(&place, "made-app", "summer%202026").await?;
    ensure!(
        secret["password"] == "summer 2026",
        "the trailing newline was not removed"
    );

    // A Secret that predates the store is left untouched until the store references it.
    place.make("Secret", "mine-app", login("mine2026")).await?;
    world.apply(&with("mine", None)).await?;
    let taken = place
        .wait("mine", |s| {
            condition(s, "Stalled").is_some_and(|c| c.1 == "NameTaken")
        })
        .await?;
    let (_, _, message) = condition(&taken, "Stalled").context("no condition")?;
    ensure!(
        message.contains("reference the Secret in spec.database.passwordSecretRef"),
        "{message}"
    );
    ensure!(
        secrets
            .get("mine-app")
            .await?
            .data
            .is_some_and(|d| d.len() == 2),
        "the operator modified the Secret"
    );
    world.apply(&with("mine", Some("mine-app"))).await?;
    has(&place, "mine-app", "mine2026").await?;
    ensure!(
        secrets.get("mine-app").await?.owner_references().is_empty(),
        "the Secret would be deleted with the store"
    );

    world.apply(&with("early", Some("later"))).await?;
    let waits = |s: &_| condition(s, "Stalled").is_some_and(|c| c.1 == "PasswordUnusable");
    place.wait("early", waits).await?;
    ensure!(
        secrets.get_opt("early-app").await?.is_none(),
        "the operator generated a password"
    );
    Ok(())
}

/// Waits until every URI in the Secret contains the `encoded` password, and returns the Secret's
/// data.
async fn has(place: &Place<'_>, name: &str, encoded: &str) -> Result<BTreeMap<String, String>> {
    let secrets = place.within::<Secret>();
    until("the password to appear in the URIs", PATIENCE, PAUSE, || async {
        let data = secrets.get(name).await?.data.unwrap_or_default();
        let text = data
            .into_iter()
            .map(|(k, v)| Ok((k, String::from_utf8(v.0)?)));
        let data: BTreeMap<String, String> = text.collect::<Result<_>>()?;
        for key in ["uri", "database-url", "jdbc-uri"] {
            let uri = data.get(key).with_context(|| format!("no {key}"))?;
            ensure!(uri.contains(encoded), "wrong password in {key}");
        }
        Ok(data)
    })
    .await
}

/// Checks the API server's validation errors for invalid database and toleration settings.
async fn words(world: &World) -> Result<()> {
    let place = world.place("words").await?;
    let store = place.manifest("consumers", &[("us-west", 2)]);
    world.apply(&store).await?;
    let change = |at: &str, value: Value| {
        let mut changed = store.clone();
        if let Some(place) = changed.pointer_mut("/spec") {
            place[at] = value;
        }
        changed
    };
    let dotted = json!({ "imagePullSecrets": [{ "name": "registry.example.com" }] });
    world.apply(&change("postgres", dotted)).await?;
    let tolerations = |one: Value| change("tolerations", json!([one]));
    world
        .apply(&tolerations(
            json!({ "key": "dedicated", "operator": "Exists" }),
        ))
        .await?;
    for (wrong, said) in [
        (
            change("database", json!({ "name": "other" })),
            "spec.database.name and spec.database.owner cannot be changed",
        ),
        (
            tolerations(json!({ "effect": "NoSchedule" })),
            "without a key must use the operator Exists",
        ),
        (
            tolerations(json!({ "key": "a", "operator": "Exists", "value": "b" })),
            "value must be unset when operator is Exists",
        ),
        (
            tolerations(json!({ "key": "a", "tolerationSeconds": 5 })),
            "set effect to NoExecute",
        ),
    ] {
        let refused = world.apply(&wrong).await.err().context("the invalid store was accepted")?;
        let refused = format!("{refused:#}");
        ensure!(refused.contains(said), "{refused}");
    }
    Ok(())
}
