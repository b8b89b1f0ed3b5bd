//! Tests clients outside the Kubernetes cluster, by connecting from the host.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use domicile_benchmarks::failover::inject::request_switchover;
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, TestNamespace, wait_for_deletion};
use domicile_testbed::run::run;
use k8s_openapi::api::core::v1::{Secret, Service};
use serde_json::json;

use crate::relax_failure_detection;

/// Returns the data of the external connection Secret, and writes its CA certificate to `dir`.
async fn export_connection_secret(
    scope: &TestNamespace,
    dir: &Path,
) -> Result<BTreeMap<String, String>> {
    let secret = scope.api::<Secret>().get("books-external").await?;
    let data = secret.data.context("the Secret is empty")?.into_iter();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let data: BTreeMap<String, String> = data.map(|(k, v)| (k, text(v.0))).collect();
    std::fs::write(dir.join("ca.crt"), &data["ca.crt"])?;
    Ok(data)
}

/// Runs `sql` with the connection string from the Secret. Host names resolve to the load balancer
/// addresses, as they would with ExternalDNS.
async fn query_externally(
    scope: &TestNamespace,
    secret: &BTreeMap<String, String>,
    dir: &Path,
    sql: &str,
) -> Result<String> {
    let (mut addresses, services) = (Vec::new(), scope.api::<Service>());
    for host in secret["hosts"].split(',') {
        let instance = host.split('.').next().unwrap_or_default();
        let service = services.get(&format!("{instance}-external")).await?;
        let status = service.status.and_then(|s| s.load_balancer);
        let ingress = status.and_then(|s| s.ingress).unwrap_or_default();
        let address = ingress.first().and_then(|i| i.ip.clone());
        addresses.push(address.context("no address")?);
    }
    let uri = secret["uri"].replace("/etc/domicile/books", &dir.display().to_string());
    let uri = format!("{uri}&hostaddr={}", addresses.join(","));
    Ok(run(&["psql", &uri, "-XAtc", sql]).await?.trim().to_owned())
}

#[tokio::test]
#[ignore = "make soak: creates a store behind load balancers and switches it over"]
async fn external_clients_reach_primary_with_verified_hostnames() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-external").await?;
    let placement = json!([{ "region": "us-west", "instances": 2 }]);
    let manifest = scope.store_manifest("books", &[], |store| {
        relax_failure_detection(store);
        let spec = store["spec"].as_object_mut().into_iter();
        spec.for_each(|spec| drop(spec.remove("placement")));
        store["spec"]["clusters"] = json!([{
            "name": "west", "placement": placement, "address": "{instance}.db.example.com",
            "service": { "type": "LoadBalancer" },
        }]);
    });
    scope.apply(&manifest).await?;
    scope.wait_for_ready("books").await?;
    let dir = tempfile::tempdir()?;
    let secret = export_connection_secret(&scope, dir.path()).await?;
    let query = |sql| query_externally(&scope, &secret, dir.path(), sql);
    let is_primary = "select not pg_is_in_recovery(), inet_server_addr() is not null";
    ensure!(query(is_primary).await? == "t|t", "connected to a standby");
    query("create table seen (id int); insert into seen values (1)").await?;

    let primary = scope.primary("books").await?;
    let next = ["books-1", "books-2"].into_iter().find(|n| *n != primary);
    let next = next.context("no standby")?;
    request_switchover(&scope, "books", next).await?;
    let is_switched_over = |s: &kube::api::DynamicObject| s.data["status"]["primary"] == next;
    scope
        .wait_for_store("books", DEFAULT_TIMEOUT, is_switched_over)
        .await?;
    let output = query("insert into seen values (2) returning (select count(*) from seen)").await?;
    ensure!(output.starts_with('1'), "{output}");

    // TLS verification must fail for a host name that is not in the certificate.
    let mut wrong_host = secret.clone();
    let uri = wrong_host["uri"].replace("db.example.com", "db.example.net");
    wrong_host.insert("uri".to_owned(), uri);
    let result = query_externally(&scope, &wrong_host, dir.path(), "select 1").await;
    let message = format!(
        "{:#}",
        result.err().context("the host name was not verified")?
    );
    ensure!(message.contains("does not match host name"), "{message}");

    // Reverting to a plain placement removes the external Services and keeps the data.
    scope
        .patch(
            "books",
            json!({ "spec": { "clusters": null, "placement": placement } }),
        )
        .await?;
    wait_for_deletion(scope.api::<Service>(), "books-1-external").await?;
    scope.wait_for_ready("books").await?;
    let primary = scope.primary("books").await?;
    ensure!(
        scope
            .sql(&primary, "app", "select count(*) from seen")
            .await?
            == "2"
    );
    scope.remove_in_background().await
}
