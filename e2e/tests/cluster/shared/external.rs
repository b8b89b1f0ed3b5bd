//! Tests clients outside the Kubernetes cluster, by connecting from the host.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use e2e::failover::inject::promote;
use e2e::harness::{Harness, PATIENCE, Scope, gone};
use e2e::run::run;
use k8s_openapi::api::core::v1::{Secret, Service};
use serde_json::json;

use crate::patient;

/// Returns the data of the external connection Secret, and writes its CA certificate to `dir`.
async fn take_along(scope: &Scope, folder: &Path) -> Result<BTreeMap<String, String>> {
    let secret = scope.api::<Secret>().get("books-external").await?;
    let data = secret.data.context("the Secret is empty")?.into_iter();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let data: BTreeMap<String, String> = data.map(|(k, v)| (k, text(v.0))).collect();
    std::fs::write(folder.join("ca.crt"), &data["ca.crt"])?;
    Ok(data)
}

/// Runs `sql` with the connection string from the Secret. Host names resolve to the load balancer
/// addresses, as they would with ExternalDNS.
async fn ask(
    scope: &Scope,
    secret: &BTreeMap<String, String>,
    folder: &Path,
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
    let uri = secret["uri"].replace("/etc/domicile/books", &folder.display().to_string());
    let uri = format!("{uri}&hostaddr={}", addresses.join(","));
    Ok(run(&["psql", &uri, "-XAtc", sql]).await?.trim().to_owned())
}

#[tokio::test]
async fn clients_outside_find_the_primary_by_names_that_verify() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-external").await?;
    let placement = json!([{ "region": "us-west", "instances": 2 }]);
    let manifest = scope.manifest("books", &[], |store| {
        patient(store);
        let spec = store["spec"].as_object_mut().into_iter();
        spec.for_each(|spec| drop(spec.remove("placement")));
        store["spec"]["clusters"] = json!([{
            "name": "west", "placement": placement, "address": "{instance}.db.example.com",
            "service": { "type": "LoadBalancer" },
        }]);
    });
    scope.apply(&manifest).await?;
    scope.wait_ready("books").await?;
    let folder = tempfile::tempdir()?;
    let secret = take_along(&scope, folder.path()).await?;
    let ask = |sql| ask(&scope, &secret, folder.path(), sql);
    let is_primary = "select not pg_is_in_recovery(), inet_server_addr() is not null";
    ensure!(ask(is_primary).await? == "t|t", "connected to a standby");
    ask("create table seen (id int); insert into seen values (1)").await?;

    let primary = scope.primary("books").await?;
    let next = ["books-1", "books-2"].into_iter().find(|n| *n != primary);
    let next = next.context("no standby")?;
    promote(&scope, "books", next).await?;
    let handed_over = |s: &kube::api::DynamicObject| s.data["status"]["primary"] == next;
    scope.wait("books", PATIENCE, handed_over).await?;
    let seen = ask("insert into seen values (2) returning (select count(*) from seen)").await?;
    ensure!(seen.starts_with('1'), "{seen}");

    // TLS verification must fail for a host name that is not in the certificate.
    let mut wrong = secret.clone();
    let uri = wrong["uri"].replace("db.example.com", "db.example.net");
    wrong.insert("uri".to_owned(), uri);
    let refused = self::ask(&scope, &wrong, folder.path(), "select 1").await;
    let words = format!("{:#}", refused.err().context("the host name was not verified")?);
    ensure!(words.contains("does not match host name"), "{words}");

    // Reverting to a plain placement removes the external Services and keeps the data.
    scope
        .patch(
            "books",
            json!({ "spec": { "clusters": null, "placement": placement } }),
        )
        .await?;
    gone(scope.api::<Service>(), "books-1-external").await?;
    scope.wait_ready("books").await?;
    let primary = scope.primary("books").await?;
    ensure!(
        scope
            .sql(&primary, "app", "select count(*) from seen")
            .await?
            == "2"
    );
    scope.leave().await
}
