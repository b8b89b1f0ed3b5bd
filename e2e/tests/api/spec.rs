//! Tests CRD validation on a real API server.
//!
//! Invalid values are rejected with helpful messages, objects that an earlier release accepted can
//! still be updated, and the API server adds no defaults to applied lists.

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::{condition, wait_for};
use domicile_testbed::run::{step, wait_until};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::fixture::{ApiFixture, POLL_INTERVAL, TestNamespace, WAIT_TIMEOUT};
use super::{declared, drill_command};

/// Uses its own fixture because it modifies the CRDs.
#[tokio::test]
async fn accepts_valid_specs_and_explains_invalid_ones() -> Result<()> {
    let fixture = ApiFixture::new().await?;
    let namespace = fixture.create_namespace("shelf").await?;
    fixture.apply_policy().await?;
    step(
        "quantities and typos",
        validates_quantities_and_parameters(&namespace),
    )
    .await?;
    step("restores", rejects_ineffective_restore_changes(&namespace)).await?;
    step("list defaults", adds_no_defaults_to_list_items(&namespace)).await?;
    step(
        "validation ratcheting",
        ratchets_new_validation_rules(&namespace),
    )
    .await?;
    // Run this before the operator starts, because the step writes the drill's status itself.
    let drills = drill_command::follows_drill_to_completion(&namespace);
    step("kubectl domicile drill", drills).await?;
    fixture.apply_regions().await?;
    fixture.start_operator("one")?;
    step(
        "volumes",
        expands_volumes_if_storage_class_allows(&namespace),
    )
    .await?;
    let namespace = fixture.create_namespace("declared").await?;
    let declared = declared::manages_role_secrets_and_applies_idempotently(&namespace);
    step("databases and roles", Box::pin(declared)).await?;
    fixture.shut_down()
}

async fn expect_rejection(namespace: &TestNamespace<'_>, object: &Value) -> Result<String> {
    let error = namespace.fixture.apply(object).await.err();
    Ok(format!(
        "{:#}",
        error.context("the invalid object was accepted")?
    ))
}

async fn validates_quantities_and_parameters(namespace: &TestNamespace<'_>) -> Result<()> {
    let store_with = |path: &str, value: Value| -> Result<Value> {
        let mut store = namespace.store_manifest("plain", &[("us-west", 2)]);
        store["spec"]["resources"] =
            json!({ "requests": { "cpu": 1 }, "limits": { "memory": 1_073_741_824 } });
        store["spec"]["postgres"] = json!({ "parameters": { "max_connections": 200 } });
        *store.pointer_mut(path).context("no such field")? = value;
        Ok(store)
    };
    let store = store_with("/spec/resources/requests/cpu", json!(1))?;
    let applied = namespace.fixture.apply(&store).await?;
    assert_eq!(applied.data["spec"]["resources"]["requests"]["cpu"], 1);
    for (path, value, expected) in [
        (
            "/spec/resources/limits/memory",
            json!("512m"),
            "as in 512Mi or 2Gi",
        ),
        ("/spec/storage/size", json!("10"), "as in 10Gi or 1Ti"),
        ("/spec/storage/size", json!("10GB"), "as in 10Gi or 1Ti"),
        (
            "/spec/postgres/parameters",
            json!({ "work_mem": "8MB", "recovery_min_apply_delay": "10min" }),
            "parameters [\"recovery_min_apply_delay\"] are managed by Domicile and cannot be set",
        ),
    ] {
        let message = expect_rejection(namespace, &store_with(path, value)?).await?;
        ensure!(message.contains(expected), "{message}");
    }
    let message = expect_rejection(namespace, &json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": "garbled" },
        "spec": { "citation": "\u{FFFD} 4 der B\u{FFFD}chereiordnung", "permits": [{ "data": "Primary", "regions": ["us-west"] }] },
    })).await?;
    ensure!(message.contains("save it as UTF-8"), "{message}");
    Ok(())
}

/// A restore requires a new store. An initialized store would silently ignore `spec.restore`, so
/// the change is rejected.
async fn rejects_ineffective_restore_changes(namespace: &TestNamespace<'_>) -> Result<()> {
    let store = |name: &str, restore: Value| {
        let mut store = namespace.store_manifest(name, &[("us-west", 2)]);
        if !restore.is_null() {
            store["spec"]["restore"] = restore;
        }
        store
    };
    let restore_to =
        |to: Value| json!({ "locationRef": { "name": "west" }, "store": "old", "to": to });
    let patch_status = async |name: &str, status_json: &str| {
        let target_args = ["-n", &namespace.name, "patch", "pds", name];
        let status = ["--subresource=status", "--type=merge", "-p", status_json];
        let patch = [&target_args[..], &status].concat();
        namespace.fixture.kubectl(&patch).await
    };
    let mark_initialized =
        async |name: &str| patch_status(name, r#"{"status":{"systemIdentifier":"7"}}"#).await;
    let spaced = json!({ "type": "Time", "time": "2026-11-22 09:41:00" });
    let message = expect_rejection(namespace, &store("restored", restore_to(spaced))).await?;
    ensure!(
        message.contains("use RFC 3339 with a time zone, such as 2026-11-22T09:41:00Z"),
        "{message}"
    );

    namespace
        .fixture
        .apply(&store("initialized", Value::Null))
        .await?;
    mark_initialized("initialized").await?;
    let latest = restore_to(json!({ "type": "Latest" }));
    let message = expect_rejection(namespace, &store("initialized", latest.clone())).await?;
    ensure!(message.contains("restore into a new store"), "{message}");

    // A restore that is in progress cannot be removed from the spec either.
    namespace
        .fixture
        .apply(&store("restoring", latest.clone()))
        .await?;
    let status_json = r#"{"status":{"backup":{"reason":"Restoring","message":"m"}}}"#;
    patch_status("restoring", status_json).await?;
    let message = expect_rejection(namespace, &store("restoring", Value::Null)).await?;
    ensure!(
        message.contains("the store would start with an empty database"),
        "{message}"
    );

    // The database name may change until the restore is done, because the user may only then learn
    // the name in the backup.
    let mut restored = store("restored", latest);
    namespace.fixture.apply(&restored).await?;
    restored["spec"]["database"] = json!({ "name": "webshop", "owner": "web" });
    namespace.fixture.apply(&restored).await?;
    mark_initialized("restored").await?;
    namespace.fixture.apply(&restored).await?;
    let mut changed = restored.clone();
    changed["spec"]["restore"]["to"] = json!({ "type": "Time", "time": "2026-11-22T09:41:00Z" });
    let message = expect_rejection(namespace, &changed).await?;
    ensure!(message.contains("restore into a new store"), "{message}");
    let mut changed = restored.clone();
    changed["spec"]["database"]["owner"] = json!("app");
    let message = expect_rejection(namespace, &changed).await?;
    ensure!(message.contains("owner cannot be changed"), "{message}");
    let spec = restored["spec"].as_object_mut().context("no spec")?;
    spec.remove("restore");
    namespace.fixture.apply(&restored).await?;
    Ok(())
}

/// GitOps tools compare a list as a whole, so a default that the API server adds to a list item
/// would be a permanent diff.
async fn adds_no_defaults_to_list_items(namespace: &TestNamespace<'_>) -> Result<()> {
    let workflow = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow", "metadata": { "name": "flow", "namespace": namespace.name },
        "spec": {
            "ledgerRef": { "name": "plain" }, "residencyPolicyRef": { "name": "records" },
            "regimes": ["us-va"], "identifiers": ["email"],
            "targets": [
                { "name": "a", "type": "PostgreSQL", "postgresql": {
                    "storeRef": { "name": "plain" }, "erase": [
                        { "table": "customer", "where": { "email": "email" } },
                        { "table": "shop.Kunden-Aufträge", "where": { "e-mail": "email" }, "only": { "Art": 7 },
                          "compare": [{ "column": "e-mail", "like": "AnyCase" }],
                          "clearColumns": ["e-mail", "Straße, Nr."], "clearWith": { "Straße, Nr.": "gone" } },
                        { "table": "\"eu.orders\"", "follow": { "100 %": "shop.Kunden-Aufträge" } }] } },
                { "name": "b", "type": "S3", "region": "us-west", "s3": {
                    "bucket": "uploads", "objects": ["{email}.png"],
                    "accessKeyIdFrom": { "secretKeyRef": { "name": "s", "key": "id" } },
                    "secretAccessKeyFrom": { "secretKeyRef": { "name": "s", "key": "key" } } } },
                { "name": "c", "type": "Webhook", "region": "us-west", "webhook": {
                    "eraseURL": "https://c.example", "probeURL": "https://c.example", "identifiers": ["email"],
                    "signingKeyFrom": { "secretKeyRef": { "name": "s", "key": "hmac" } } } },
            ],
            "workers": { "pools": [{ "region": "us-west", "max": 2 }] },
        },
    });
    let applied = namespace.fixture.apply(&workflow).await?;
    for list in ["/spec/targets", "/spec/workers/pools"] {
        assert_eq!(applied.data.pointer(list), workflow.pointer(list), "{list}");
    }
    Ok(())
}

/// Validation rules that an earlier release lacked apply only to changed fields, and do not block
/// other updates.
async fn ratchets_new_validation_rules(namespace: &TestNamespace<'_>) -> Result<()> {
    let fixture = namespace.fixture;
    let crd = "crd/privacydatastores.domicile.dev";
    let schema = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
    let remove: Vec<Value> = ["storage/properties/size", "postgres/properties/parameters"]
        .iter()
        .map(|path| json!({ "op": "remove", "path": format!("{schema}/{path}/x-kubernetes-validations") }))
        .collect();
    let patch = serde_json::to_string(&remove)?;
    fixture
        .kubectl(&["patch", crd, "--type=json", "-p", &patch])
        .await?;
    let mut old = namespace.store_manifest("old", &[("us-west", 2)]);
    old["spec"]["storage"]["size"] = json!("10");
    old["spec"]["postgres"] = json!({ "parameters": { "recovery_min_apply_delay": "10min" } });
    wait_until(
        "the relaxed CRD to take effect",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async { fixture.apply(&old).await.map(drop) },
    )
    .await?;
    fixture
        .kubectl(&["apply", "--server-side", "--force-conflicts", "-f", "crds"])
        .await?;
    let mut new = old.clone();
    new["metadata"]["name"] = json!("new");
    // Probe with a dry run. A store that the relaxed CRD still admitted would be exempt from the
    // rules, and never be rejected.
    let (dry_run, new) = (PatchParams::apply("tests").dry_run(), Patch::Apply(new));
    wait_until(
        "the current CRD to take effect",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            let result = namespace.stores().patch("new", &dry_run, &new).await;
            let error = result.err().context("the invalid store was accepted")?;
            ensure!(error.to_string().contains("as in 10Gi or 1Ti"), "{error}");
            Ok(())
        },
    )
    .await?;
    old["spec"]["failover"] = json!({ "detectionSeconds": 5 });
    let applied = fixture.apply(&old).await?;
    assert_eq!(applied.data["spec"]["failover"]["detectionSeconds"], 5);
    let status = json!({ "status": { "summary": "0/2" } });
    namespace
        .stores()
        .patch_status("old", &PatchParams::default(), &Patch::Merge(status))
        .await?;
    // The invalid fields can be corrected.
    old["spec"]["storage"]["size"] = json!("1Gi");
    old["spec"]["postgres"] = json!({ "parameters": { "work_mem": "8MB" } });
    fixture.apply(&old).await.map(drop)
}

async fn expands_volumes_if_storage_class_allows(namespace: &TestNamespace<'_>) -> Result<()> {
    namespace
        .apply_store("consumers", &[("us-west", 2)])
        .await?;
    let provisioned = |status: &'static str, reason: &'static str| {
        namespace.wait_for_store("consumers", move |s| {
            condition(s, "Provisioned").is_some_and(|c| c.0 == status && c.1 == reason)
        })
    };
    provisioned("True", "AsSpecified").await?;
    let request_size = |size: &str| {
        let patch = json!({ "spec": { "storage": { "size": size } } });
        async move {
            let params = PatchParams::default();
            namespace
                .stores()
                .patch("consumers", &params, &Patch::Merge(patch))
                .await
        }
    };
    request_size("2Gi").await?;
    let store = provisioned("False", "VolumeCannotGrow").await?;
    let (_, _, message) = condition(&store, "Provisioned").context("no condition")?;
    ensure!(
        message.contains("StorageClass local does not allow volume expansion"),
        "{message}"
    );
    // An expansion that never happened can be reverted, but a size below the current one is
    // rejected.
    request_size("1Gi").await?;
    let error = request_size("512Mi")
        .await
        .err()
        .context("the smaller size was accepted")?;
    ensure!(
        error
            .to_string()
            .contains("cannot shrink, and their current size is 1Gi"),
        "{error}"
    );

    let allow_expansion = r#"{"allowVolumeExpansion":true}"#;
    namespace
        .fixture
        .kubectl(&[
            "patch",
            "storageclass",
            domicile_testbed::provisioner::CLASS,
            "-p",
            allow_expansion,
        ])
        .await?;
    request_size("2Gi").await?;
    let pvcs = namespace.api::<PersistentVolumeClaim>();
    for name in ["consumers-1", "consumers-2"] {
        let grown = wait_for(pvcs.clone(), name, |pvc| {
            let pvc = serde_json::to_value(pvc).unwrap_or_default();
            pvc["spec"]["resources"]["requests"]["storage"] == "2Gi"
        });
        tokio::time::timeout(WAIT_TIMEOUT, grown)
            .await
            .with_context(|| format!("{name} was not expanded"))??;
    }
    // There is no CSI driver here to complete the resize.
    provisioned("False", "Resizing").await.map(drop)
}
