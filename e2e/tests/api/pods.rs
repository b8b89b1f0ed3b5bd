//! Tests stores under cluster constraints (quotas and limit ranges), with user-supplied passwords,
//! and with invalid pod settings.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::condition;
use domicile_testbed::run::wait_until;
use k8s_openapi::api::core::v1::{ResourceQuota, Secret};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::fixture::{ApiFixture, POLL_INTERVAL, TestNamespace, WAIT_TIMEOUT};

/// Requires a running operator, the Regions and the `records` policy.
pub(super) async fn respects_cluster_constraints(fixture: &ApiFixture) -> Result<()> {
    tokio::try_join!(
        respects_resource_quotas(fixture),
        reports_load_balancer_quota(fixture),
        uses_supplied_passwords(fixture),
        validates_pod_settings(fixture)
    )
    .map(drop)
}

async fn apply_quota(namespace: &TestNamespace<'_>, memory: &str) -> Result<()> {
    let hard = json!({ "limits.cpu": "4", "limits.memory": memory, "requests.cpu": "4", "requests.memory": "4Gi" });
    namespace
        .apply_core_object("ResourceQuota", "all", json!({ "spec": { "hard": hard } }))
        .await?;
    let quotas = namespace.api::<ResourceQuota>();
    wait_until(
        "the quota to take effect",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            let status = quotas.get("all").await?.status;
            ensure!(status.is_some_and(|s| s.hard.is_some()), "no status");
            Ok(())
        },
    )
    .await
}

/// A store with explicit resources starts under a ResourceQuota and a LimitRange. If it exceeds the
/// quota, its `Ready` condition contains the API server's error.
async fn respects_resource_quotas(fixture: &ApiFixture) -> Result<()> {
    let namespace = fixture.create_namespace("limited").await?;
    let minimum = json!({ "type": "Container", "min": { "memory": "64Mi" } });
    let limits = json!({ "spec": { "limits": [minimum] } });
    namespace
        .apply_core_object("LimitRange", "minimum", limits)
        .await?;
    apply_quota(&namespace, "4Gi").await?;
    let mut store = namespace.store_manifest("consumers", &[("us-west", 2)]);
    store["spec"]["resources"] = json!({ "requests": { "cpu": "50m", "memory": "128Mi" }, "limits": { "cpu": "500m", "memory": "256Mi" } });
    fixture.apply(&store).await?;
    namespace.wait_for_placement("consumers", 2).await?;

    // The quota fits only the first of three instances.
    let namespace = fixture.create_namespace("over-quota").await?;
    apply_quota(&namespace, "300Mi").await?;
    store["metadata"]["namespace"] = json!("over-quota");
    store["spec"]["placement"] =
        json!([{ "region": "us-west", "instances": 2 }, { "region": "us-east", "instances": 1 }]);
    fixture.apply(&store).await?;
    let blocked_store = namespace
        .wait_for_store("consumers", |s| {
            condition(s, "Ready").is_some_and(|c| c.1 == "Refused")
        })
        .await?;
    let (_, _, message) = condition(&blocked_store, "Ready").context("no condition")?;
    ensure!(message.contains("exceeded quota: all"), "{message}");
    // The second pod is rejected, but the third instance must still get its certificate.
    let secrets = namespace.api::<Secret>();
    wait_until(
        "the third instance's certificate",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async { Ok(secrets.get("consumers-3-tls").await?) },
    )
    .await?;
    ensure!(
        namespace.pods().await?.len() == 1,
        "expected exactly one pod within the quota"
    );
    Ok(())
}

/// If a quota forbids load balancers, the store's instances are still placed and the `Ready`
/// condition reports the error.
async fn reports_load_balancer_quota(fixture: &ApiFixture) -> Result<()> {
    let namespace = fixture.create_namespace("no-load-balancers").await?;
    let hard = json!({ "spec": { "hard": { "services.loadbalancers": "0" } } });
    namespace
        .apply_core_object("ResourceQuota", "none", hard)
        .await?;
    let quotas = namespace.api::<ResourceQuota>();
    wait_until(
        "the quota to take effect",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            let status = quotas.get("none").await?.status;
            ensure!(status.is_some_and(|s| s.hard.is_some()), "no status");
            Ok(())
        },
    )
    .await?;
    let mut store = namespace.store_manifest("consumers", &[]);
    let spec = store["spec"].as_object_mut().context("no spec")?;
    spec.remove("placement");
    spec.insert(
        "clusters".to_owned(),
        json!([{
            "name": "west", "placement": [{ "region": "us-west", "instances": 2 }],
            "address": "{instance}.db.example.com", "service": { "type": "LoadBalancer" },
        }]),
    );
    fixture.apply(&store).await?;
    namespace.wait_for_placement("consumers", 2).await?;
    let reports_quota =
        |s: &_| condition(s, "Ready").is_some_and(|c| c.2.contains("exceeded quota: none"));
    namespace
        .wait_for_store("consumers", reports_quota)
        .await
        .map(drop)
}

/// A user-supplied password reaches the connection URIs, however it is supplied.
async fn uses_supplied_passwords(fixture: &ApiFixture) -> Result<()> {
    let namespace = fixture.create_namespace("passwords").await?;
    let store_with_secret = |name: &str, secret_name: Option<&str>| {
        let mut store = namespace.store_manifest(name, &[("us-west", 1)]);
        store["spec"]["durability"] = json!("Preferred");
        if let Some(secret_name) = secret_name {
            store["spec"]["database"] = json!({ "passwordSecretRef": { "name": secret_name } });
        }
        store
    };
    let login = |password: &str| json!({ "type": "kubernetes.io/basic-auth", "stringData": { "username": "app", "password": password } });
    namespace
        .apply_core_object("Secret", "vault.login", login("S3cure/p@ss#1\n"))
        .await?;
    fixture
        .apply(&store_with_secret("named", Some("vault.login")))
        .await?;
    let secret = wait_for_password(&namespace, "named-app", "S3cure%2Fp%40ss%231").await?;
    ensure!(
        secret["password"] == "S3cure/p@ss#1",
        "the trailing newline was not removed"
    );

    // Edited manually, with the trailing newline that `echo` adds.
    let secrets = namespace.api::<Secret>();
    let patch = Patch::Merge(json!({ "stringData": { "password": "summer 2026\n" } }));
    fixture.apply(&store_with_secret("generated", None)).await?;
    wait_until("the Secret", WAIT_TIMEOUT, POLL_INTERVAL, || async {
        Ok(secrets.get("generated-app").await?)
    })
    .await?;
    secrets
        .patch("generated-app", &PatchParams::default(), &patch)
        .await?;
    let secret = wait_for_password(&namespace, "generated-app", "summer%202026").await?;
    ensure!(
        secret["password"] == "summer 2026",
        "the trailing newline was not removed"
    );

    // A Secret that predates the store is left untouched until the store references it.
    namespace
        .apply_core_object("Secret", "mine-app", login("mine2026"))
        .await?;
    fixture.apply(&store_with_secret("mine", None)).await?;
    let stalled_store = namespace
        .wait_for_store("mine", |s| {
            condition(s, "Stalled").is_some_and(|c| c.1 == "NameTaken")
        })
        .await?;
    let (_, _, message) = condition(&stalled_store, "Stalled").context("no condition")?;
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
    fixture
        .apply(&store_with_secret("mine", Some("mine-app")))
        .await?;
    wait_for_password(&namespace, "mine-app", "mine2026").await?;
    ensure!(
        secrets.get("mine-app").await?.owner_references().is_empty(),
        "the Secret would be deleted with the store"
    );

    fixture
        .apply(&store_with_secret("early", Some("later")))
        .await?;
    let is_stalled = |s: &_| condition(s, "Stalled").is_some_and(|c| c.1 == "PasswordUnusable");
    namespace.wait_for_store("early", is_stalled).await?;
    ensure!(
        secrets.get_opt("early-app").await?.is_none(),
        "the operator generated a password"
    );
    Ok(())
}

/// Waits until every URI in the Secret contains the `encoded` password, and returns the Secret's
/// data.
async fn wait_for_password(
    namespace: &TestNamespace<'_>,
    name: &str,
    encoded: &str,
) -> Result<BTreeMap<String, String>> {
    let secrets = namespace.api::<Secret>();
    wait_until(
        "the password to appear in the URIs",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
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
        },
    )
    .await
}

/// Checks the API server's validation errors for invalid database and toleration settings.
async fn validates_pod_settings(fixture: &ApiFixture) -> Result<()> {
    let target = fixture.create_namespace("invalid-settings").await?;
    let store = target.store_manifest("consumers", &[("us-west", 2)]);
    fixture.apply(&store).await?;
    let change = |field: &str, value: Value| {
        let mut changed = store.clone();
        if let Some(target) = changed.pointer_mut("/spec") {
            target[field] = value;
        }
        changed
    };
    let dotted = json!({ "imagePullSecrets": [{ "name": "registry.example.com" }] });
    fixture.apply(&change("postgres", dotted)).await?;
    let tolerations = |toleration: Value| change("tolerations", json!([toleration]));
    fixture
        .apply(&tolerations(
            json!({ "key": "dedicated", "operator": "Exists" }),
        ))
        .await?;
    for (invalid, expected) in [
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
        let error = fixture
            .apply(&invalid)
            .await
            .err()
            .context("the invalid store was accepted")?;
        let error = format!("{error:#}");
        ensure!(error.contains(expected), "{error}");
    }
    Ok(())
}
