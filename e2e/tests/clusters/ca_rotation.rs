//! Tests a CA rotation under write load, in which one cluster receives each Secret late.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use domicile::operator::common::certificates::{
    CertKeyPair, CertificateUsage, issue_certificate, keys, read_cert_key_pair,
};
use domicile_benchmarks::multi_cluster::STORE;
use domicile_benchmarks::multi_cluster::fixture::{
    CLIENT, Features, Fixture, phase, poll, wait_for_object,
};
use domicile_benchmarks::rights::gateway_client::GatewayEndpoint;
use domicile_test_support::harness::{TestNamespace, condition};
use domicile_testbed::topology::REGIONS;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use serde_json::json;

const POOLER_CLIENT: &str = "pooler-client";
const WRITE_INTERVAL: Duration = Duration::from_secs(2);

async fn generate_secret(scope: &TestNamespace, flags: &[&str]) -> Result<String> {
    let command = [&["shared-secret", STORE, "-n", &scope.namespace], flags].concat();
    scope.harness().testbed.domicile(&command).await
}

async fn apply_secret(scopes: &[TestNamespace], secret: &str) -> Result<()> {
    for scope in scopes {
        let apply = ["apply", "-n", &scope.namespace, "-f", "-"];
        scope
            .harness()
            .testbed
            .kubectl_with_input(&apply, secret)
            .await?;
        // Saves the wait for the next resync.
        let touch =
            json!({ "metadata": { "annotations": { "touched": Timestamp::now().to_string() } } });
        scope.patch(STORE, touch).await?;
    }
    Ok(())
}

async fn wait_for_message(scope: &TestNamespace, expected: &str) -> Result<()> {
    let description = format!("{expected:?} in the condition Certified");
    phase(&format!("waiting for {description}"));
    let reached = wait_for_object(scope.stores(), STORE, &description, |store| {
        condition(store, "Certified").is_some_and(|c| c.2.contains(expected))
    });
    reached.await.map(drop)
}

async fn shared_ca(scope: &TestNamespace) -> Result<CertKeyPair> {
    let secret = scope
        .api::<Secret>()
        .get(&format!("{STORE}-shared"))
        .await?;
    read_cert_key_pair(&secret, keys::ACTIVE)
}

/// Logs in to the coordination database with a certificate from `ca`, and returns psql's output.
async fn log_in_as_operator(scope: &TestNamespace, ca: &CertKeyPair) -> Result<String> {
    let role = "domicile-operator";
    let pair = issue_certificate(CertificateUsage::Client, ca, role, &[], Timestamp::now())?;
    let script = format!(
        "umask 077; cd /dev/shm; echo \"$1\" >crt; echo \"$2\" >key; psql -XAtwc 'SELECT 1' 'host={STORE}-rw user={role} \
         dbname=domicile-coordination sslmode=require sslcert=crt sslkey=key' 2>&1 || true"
    );
    let command = ["sh", "-c", &script, "sh", &pair.certificate, &pair.key];
    Ok(scope.exec(CLIENT, &command).await?.trim().to_owned())
}

async fn rotate(fixture: &Fixture) -> Result<()> {
    let (west, (prompt, late)) = (&fixture.scopes[0], fixture.scopes.split_at(2));
    // The kubelet takes up to 90 seconds to update a mounted Secret.
    let next = generate_secret(west, &["--next-ca", "--grace-period", "100s"]).await?;
    apply_secret(prompt, &next).await?;
    wait_for_message(&late[0], "us-west has a different shared Secret").await?;
    apply_secret(late, &next).await?;
    wait_for_message(west, "loading their new certificates").await?;
    wait_for_message(west, "--finish").await?;

    let finished = generate_secret(west, &["--finish"]).await?;
    apply_secret(prompt, &finished).await?;
    wait_for_message(west, "eu-central still has the previous CA").await?;
    fixture.wait_for_ready().await?;
    apply_secret(late, &finished).await?;
    for scope in &fixture.scopes {
        wait_for_message(scope, "is active and expires on").await?;
    }
    Ok(())
}

/// Commits over new connections from every cluster and through a pooler, until a commit fails.
async fn write_continuously(fixture: &Fixture) -> Result<()> {
    let mut ticker = tokio::time::interval(WRITE_INTERVAL);
    loop {
        ticker.tick().await;
        for (cluster, client) in [(0, CLIENT), (1, CLIENT), (2, CLIENT), (1, POOLER_CLIENT)] {
            let commit =
                fixture.scopes[cluster].client_sql(client, "INSERT INTO beat DEFAULT VALUES");
            commit
                .await
                .with_context(|| format!("a commit of {client} in {} failed", REGIONS[cluster]))?;
        }
    }
}

#[tokio::test]
#[ignore = "make soak: three clusters, each with a control plane"]
async fn rotates_the_ca_without_a_failed_commit() -> Result<()> {
    let features = Features {
        pooler: true,
        backups: false,
        workflow: true,
        subjects: 3,
    };
    let mut fixture = Box::pin(Fixture::create("e2e-rotation", features)).await?;
    let (west, east) = (&fixture.scopes[0], &fixture.scopes[1]);
    let secret = format!("{STORE}-pooler");
    Box::pin(east.start_client_with_secret(POOLER_CLIENT, REGIONS[1].label, STORE, &secret))
        .await?;
    west.client_sql(CLIENT, "CREATE TABLE beat ()").await?;
    let old_ca = shared_ca(west).await?;
    let output = log_in_as_operator(west, &old_ca).await?;
    ensure!(output == "1", "the CA does not authenticate: {output}");

    tokio::select! {
        rotated = Box::pin(rotate(&fixture)) => rotated?,
        failed = Box::pin(write_continuously(&fixture)) => failed?,
    }
    poll("the old CA to be rejected", || async {
        let output = log_in_as_operator(west, &old_ca).await?;
        ensure!(output != "1", "the login succeeded");
        Ok(())
    })
    .await?;
    let output = log_in_as_operator(west, &shared_ca(west).await?).await?;
    ensure!(output == "1", "the new CA does not authenticate: {output}");

    phase("checking that the workflow reconnects with its new certificates");
    let disconnect = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname IS NOT NULL AND client_addr IS NOT NULL";
    fixture
        .sql(fixture.primary(0).await?, "postgres", disconnect)
        .await?;
    for cluster in 0..REGIONS.len() {
        let gateway = GatewayEndpoint::for_workflow(&fixture.scopes[cluster], STORE);
        fixture.gateways[cluster] = Box::pin(gateway).await?;
        Box::pin(fixture.erase(cluster, cluster + 1)).await?;
    }
    Box::pin(fixture.wait_for_ready()).await?;
    Box::pin(fixture.remove()).await
}
