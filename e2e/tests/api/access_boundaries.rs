//! Tests that a namespace's users gain nothing through the objects that Domicile creates for them.

use anyhow::{Context, Result, ensure};
use domicile_testbed::run::wait_until;
use serde_json::{Value, json};

use super::fixture::{ApiFixture, POLL_INTERVAL, WAIT_TIMEOUT};

/// Requires the workflow of `workflows::recreates_deleted_objects`.
pub(super) async fn deletes_orphaned_bindings(fixture: &ApiFixture) -> Result<()> {
    let kubectl = async |command: &str| fixture.kubectl(&Vec::from_iter(command.split(' '))).await;
    let list = "get clusterrolebindings -l domicile.dev/workflow=consumers -o name";
    ensure!(kubectl(list).await?.contains(":workflows:consumers"));
    // A paused workflow does not get its finalizer back.
    let abandon = r#"{"metadata":{"finalizers":null,"annotations":{"domicile.dev/pause":"true"}}}"#;
    kubectl(&format!(
        "patch rwf consumers -n workflows --type=merge -p {abandon}"
    ))
    .await?;
    kubectl("delete rwf consumers -n workflows --timeout=30s").await?;
    wait_until(
        "the bindings' deletion",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            let bindings = kubectl(list).await?;
            ensure!(!bindings.contains(":workflows:consumers"), "{bindings}");
            Ok(())
        },
    )
    .await
}

/// Requires a running operator and the admission policies.
pub(super) async fn admission_limits_tenants(fixture: &ApiFixture) -> Result<()> {
    let namespace = fixture.create_namespace("tenant").await?;
    namespace
        .apply_store("consumers", &[("us-west", 2)])
        .await?;
    namespace.wait_for_placement("consumers", 2).await?;
    // kubectl reads the subresource before it patches it.
    for command in [
        "create role reader -n tenant --verb=get --resource=privacydatastores/status",
        "create rolebinding reader -n tenant --role=reader --serviceaccount=tenant:consumers-instance",
    ] {
        fixture.kubectl(&Vec::from_iter(command.split(' '))).await?;
    }
    let as_instance = "--as=system:serviceaccount:tenant:consumers-instance";
    let status = format!("pds consumers --subresource=status {as_instance}");
    let slice = format!("endpointslice consumers-rw {as_instance}");
    let patch = async |object: &str, path: &str, value: &Value| {
        let patch = json!([{ "op": "add", "path": path, "value": value }]).to_string();
        let flags = [
            "patch",
            "-n",
            "tenant",
            "--dry-run=server",
            "--type=json",
            "-p",
            &patch,
        ];
        fixture
            .kubectl(&Vec::from_iter(flags.into_iter().chain(object.split(' '))))
            .await
    };
    let parameters = json!({ "parameters": { "domicile.backups_rest": "on" } });
    for (object, path, value, refusal) in [
        (
            &*status,
            "/status/rights",
            json!([{ "workflow": "w" }]),
            "an instance can change only",
        ),
        (
            &status,
            "/status/instances/0/region",
            json!("us-east"),
            "only the operator",
        ),
        (
            &status,
            "/status/instances/0/mayBePrimary",
            json!(false),
            "only the operator",
        ),
        (&slice, "/ports/0/port", json!(22), "only the endpoints"),
        (
            &slice,
            "/metadata/labels/kubernetes.io~1service-name",
            json!("other"),
            "only the endpoints",
        ),
        (
            "pds consumers",
            "/spec/postgres",
            parameters,
            "are reserved",
        ),
    ] {
        // The API server loads policies asynchronously.
        wait_until(path, WAIT_TIMEOUT, POLL_INTERVAL, || async {
            let error = patch(object, path, &value)
                .await
                .err()
                .context("it was admitted")?;
            ensure!(error.to_string().contains(refusal), "{error}");
            Ok(())
        })
        .await?;
    }
    let failover = json!({ "term": 2, "primary": "consumers-1", "reason": "Founding" });
    for (object, path, value) in [
        (&status, "/status/instances/0/ready", json!(true)),
        (&status, "/status/lastFailover", failover),
        (&slice, "/endpoints", json!([{ "addresses": ["10.0.0.1"] }])),
    ] {
        patch(object, path, &value).await?;
    }
    let mut store = namespace.store_manifest("owned", &[("us-west", 2)]);
    for (owner, refusal) in [
        ("domicile_rights", "are reserved"),
        ("public", "PostgreSQL reserves"),
    ] {
        store["spec"]["database"] = json!({ "owner": owner });
        let error = fixture.apply(&store).await.err();
        let error = error.with_context(|| format!("the owner {owner} was admitted"))?;
        ensure!(error.to_string().contains(refusal), "{error}");
    }
    Ok(())
}
