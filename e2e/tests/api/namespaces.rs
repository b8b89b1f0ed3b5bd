//! Tests that no reference makes the operator read another namespace, by the API server's audit log.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use domicile::shared::encryption::KeyPair;
use domicile_test_support::harness::wait_for;
use domicile_testbed::control_plane::{AUDITED_NAMESPACE, audit_log};
use domicile_testbed::run::wait_until;
use kube::Api;
use kube::api::DynamicObject;
use regex::Regex;
use serde_json::{Value, json};

use super::fixture::{
    ApiFixture, POLL_INTERVAL, TestNamespace, WAIT_TIMEOUT, domicile_resource, repo_root,
};

const KINDS: [&str; 4] = [
    "BackupLocation",
    "FailoverDrill",
    "PrivacyDataStore",
    "RightsWorkflow",
];
/// The name of objects that exist only in the audited namespace.
const FOREIGN: &str = "foreign";

fn is_reference(field: &str) -> bool {
    field.ends_with("Ref") || field == "imagePullSecrets"
}

/// Collects the names of the reference fields in a CRD's schema, and checks that none of them can
/// express a namespace.
fn collect_from_schema(schema: &Value, found: &mut BTreeSet<String>) -> Result<()> {
    for (field, schema) in schema["properties"].as_object().into_iter().flatten() {
        let schema = schema.get("items").unwrap_or(schema);
        assert_ne!(field, "namespace");
        if is_reference(field) {
            let pattern = schema["properties"]["name"]["pattern"].as_str();
            let pattern = Regex::new(pattern.with_context(|| format!("{field} has no pattern"))?)?;
            assert!(
                !["a/b", "..", "a%2Fb"]
                    .iter()
                    .any(|name| pattern.is_match(name)),
                "{field}"
            );
            found.insert(field.clone());
        }
        collect_from_schema(schema, found)?;
    }
    Ok(())
}

/// Returns specs that use every reference field. Each refers to the audited namespace's objects
/// where it can, and otherwise to what lets the operator get that far.
fn specs() -> [(&'static str, &'static str, Value); 10] {
    let foreign = json!({ "name": FOREIGN });
    let key = json!({ "secretKeyRef": { "name": FOREIGN, "key": "key" } });
    let store = |mut spec: Value| {
        spec["residencyPolicyRef"] = json!({ "name": "records" });
        spec["placement"] = json!([{ "region": "us-west", "instances": 2 }]);
        spec["storage"] = json!({ "size": "1Gi" });
        spec
    };
    let workflow = |store: &str| {
        json!({
            "ledgerRef": { "name": store }, "residencyPolicyRef": { "name": "requests" }, "regimes": ["us-va"], "identifiers": ["id"],
            "imagePullSecrets": [foreign], "workers": { "pools": [{ "region": "us-west", "max": 2 }] },
            "desk": { "certificateFrom": { "secretRef": foreign }, "lettersFrom": { "configMapRef": foreign } },
            "targets": [
                { "name": "a", "type": "PostgreSQL", "postgresql": { "storeRef": { "name": store }, "erase": [{ "table": "t", "where": { "id": "id" } }] } },
                { "name": "b", "type": "Redis", "region": "us-west", "redis": { "urlFrom": key, "keys": ["session:{id}"] } },
            ],
        })
    };
    let mut with_file = workflow("plain");
    let file =
        json!({ "configMapKeyRef": { "name": FOREIGN, "key": "key" }, "sha256": "0".repeat(64) });
    with_file["targets"][0]["postgresql"] =
        json!({ "storeRef": { "name": "plain" }, "rulesFrom": file });
    let cluster = |name: &str, first: i32| {
        json!({
            "name": name, "firstInstance": first, "address": format!("{{instance}}.{name}.invalid"),
            "placement": [{ "region": "us-west", "instances": 1 }],
        })
    };
    let witnessed = json!({
        "residencyPolicyRef": { "name": "records" }, "storage": { "size": "1Gi" }, "sharedSecretRef": foreign,
        "clusters": [cluster("west", 1), cluster("east", 101)],
        "witness": { "s3": { "bucket": "witness", "endpoint": "https://bucket.invalid", "signingRegion": "us-west-2",
                             "accessKeyIdFrom": key, "secretAccessKeyFrom": key } },
    });
    let source = format!("{AUDITED_NAMESPACE}/consumers");
    [
        (
            "BackupLocation",
            "bucket",
            json!({ "region": "us-west", "type": "S3", "s3": {
            "bucket": "backups", "endpoint": "https://bucket.invalid", "signingRegion": "us-west-2", "accessKeyIdFrom": key, "secretAccessKeyFrom": key } }),
        ),
        (
            "PrivacyDataStore",
            "plain",
            store(
                json!({ "backup": { "locationRef": foreign }, "postgres": { "imagePullSecrets": [foreign] } }),
            ),
        ),
        (
            "PrivacyDataStore",
            "passwords",
            store(
                json!({ "database": { "passwordSecretRef": foreign }, "sharedSecretRef": foreign }),
            ),
        ),
        (
            "PrivacyDataStore",
            "restored",
            store(
                json!({ "restore": { "locationRef": { "name": "source" }, "store": source, "keysSecretRef": { "name": "keys" } } }),
            ),
        ),
        ("PrivacyDataStore", "witnessed", witnessed),
        ("RightsWorkflow", "secrets", workflow("plain")),
        ("RightsWorkflow", "stores", workflow(FOREIGN)),
        ("RightsWorkflow", "rules", with_file),
        ("FailoverDrill", "store", json!({ "storeRef": foreign })),
        (
            "FailoverDrill",
            "workflow",
            json!({ "storeRef": { "name": "plain" }, "workflowRef": foreign }),
        ),
    ]
}

fn assert_specs_cover_all_references() -> Result<()> {
    for kind in KINDS {
        let file = format!("crds/domicile.dev_{}.yaml", domicile_resource(kind).plural);
        let crd: Value = serde_yaml::from_slice(&std::fs::read(repo_root().join(file))?)?;
        let mut fields = BTreeSet::new();
        let schema = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        collect_from_schema(&schema["properties"]["spec"], &mut fields)?;
        let used = specs().into_iter().filter(|spec| spec.0 == kind);
        let used = String::from_iter(used.map(|spec| spec.2.to_string()));
        for field in fields {
            ensure!(
                used.contains(&format!("\"{field}\"")),
                "no {kind} in the test uses {field}"
            );
        }
    }
    Ok(())
}

/// Returns the URIs that the operator has read in the audited namespace.
fn audited_reads(fixture: &ApiFixture) -> Result<Vec<String>> {
    let log = std::fs::read_to_string(audit_log(fixture.server().layout()))?;
    // The last line may still be being written.
    let events = log
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let reads = events.filter(|event| {
        // Kubernetes' own clients identify themselves, and the test only writes.
        let agent = event["userAgent"].as_str().unwrap_or_default();
        event["objectRef"]["namespace"] == AUDITED_NAMESPACE
            && event["objectRef"]["resource"] != "serviceaccounts"
            && ["get", "list", "watch"]
                .iter()
                .any(|verb| event["verb"] == *verb)
            && !agent.starts_with("kube-")
    });
    Ok(reads.map(|event| event["requestURI"].to_string()).collect())
}

async fn apply(namespace: &TestNamespace<'_>, kind: &str, name: &str, spec: &Value) -> Result<()> {
    let metadata = json!({ "name": name, "namespace": namespace.name });
    let object = json!({ "apiVersion": "domicile.dev/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec });
    namespace.fixture.apply(&object).await.map(drop)
}

async fn wait_for_restore_reason(
    tenant: &TestNamespace<'_>,
    reason: &str,
) -> Result<DynamicObject> {
    let has_reason = |store: &DynamicObject| store.data["status"]["backup"]["reason"] == reason;
    tenant.wait_for_store("restored", has_reason).await
}

/// Requires a running operator, the Regions, and the policies `records` and `requests`.
pub(super) async fn reads_nothing_for_another_namespace(fixture: &ApiFixture) -> Result<()> {
    assert_specs_cover_all_references()?;
    let audited = fixture.create_namespace(AUDITED_NAMESPACE).await?;
    let tenant = fixture.create_namespace("curious").await?;
    let data = |value: &str| json!({ "stringData": { "key": value } });
    audited
        .apply_core_object("Secret", FOREIGN, data("secret"))
        .await?;
    audited
        .apply_core_object("ConfigMap", FOREIGN, json!({}))
        .await?;
    // The restore has valid credentials and a valid key, but not one of the source's.
    tenant
        .apply_core_object("Secret", "keys", data(KeyPair::new().private()))
        .await?;
    let location = specs()[0].2.to_string().replace(FOREIGN, "keys");
    apply(
        &tenant,
        "BackupLocation",
        "source",
        &serde_json::from_str(&location)?,
    )
    .await?;
    for (kind, name, spec) in specs() {
        apply(&tenant, kind, name, &spec).await?;
    }
    for (kind, name, _) in specs() {
        let api = Api::namespaced_with(fixture.client(), &tenant.name, &domicile_resource(kind));
        let reconciled = wait_for(api, name, |o: &DynamicObject| {
            o.data["status"]["observedGeneration"] == 1
        });
        let reconciled = tokio::time::timeout(WAIT_TIMEOUT, reconciled).await;
        reconciled.with_context(|| format!("{kind} {name} has no status"))??;
    }
    wait_for_restore_reason(&tenant, "Starting").await?;
    assert_eq!(audited_reads(fixture)?, [""; 0]);

    // The source exists and is erased from, which the restore must learn only with the source's key.
    audited.apply_store("consumers", &[("us-west", 2)]).await?;
    super::workflows::create_workflow(&audited).await?;
    let key = KeyPair::new();
    let labels = json!({ "app.kubernetes.io/managed-by": "domicile.dev", "domicile.dev/store": "consumers" });
    let metadata = json!({ "name": "consumers-backup-keys", "namespace": AUDITED_NAMESPACE, "labels": labels });
    let keys = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": { "key": key.private() } });
    fixture.apply(&keys).await?;
    wait_until(
        "the log to show reads",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            ensure!(
                audited_reads(fixture)?
                    .concat()
                    .contains("rightsworkflows/consumers")
            );
            Ok(())
        },
    )
    .await?;
    let (kind, name, mut spec) = specs()[3].clone();
    spec["restore"]["locationRef"]["name"] = json!("missing");
    apply(&tenant, kind, name, &spec).await?;
    // The operator checks the location after the source's workflows.
    wait_for_restore_reason(&tenant, "LocationNotFound").await?;
    tenant
        .apply_core_object("Secret", "keys", data(key.private()))
        .await?;
    let store = wait_for_restore_reason(&tenant, "NotATarget").await?;
    ensure!(
        store.data["status"]
            .to_string()
            .contains("RightsWorkflow consumers")
    );
    Ok(())
}
