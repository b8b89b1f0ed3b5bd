//! Tests that a store's CA can be rotated while clients keep connecting.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, condition};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{DynamicObject, Patch, PatchParams};
use serde_json::json;

use crate::{DEFAULT_PLACEMENT, relax_failure_detection};

#[tokio::test]
#[ignore = "make soak: waits three times for pods to receive new certificates"]
async fn rotates_ca_without_locking_out_clients() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-ca-rotation").await?;
    scope
        .apply(&scope.store_manifest("consumers", &DEFAULT_PLACEMENT, relax_failure_detection))
        .await?;
    let before = scope.wait_for_ready("consumers").await?;
    scope.start_client("east", "us-east-1", "consumers").await?;
    scope
        .client_sql("east", "create table seen (id int primary key)")
        .await?;
    let ca_bundle = || async {
        let secret = scope.api::<Secret>().get("consumers-app").await?;
        let data = secret.data.context("the Secret is empty")?;
        let ca = data.get("ca.crt").context("no ca.crt")?;
        let end = "-----END CERTIFICATE-----";
        let certificates = String::from_utf8(ca.0.clone())?;
        let certificates = certificates
            .split_inclusive(end)
            .map(|c| c.trim().to_owned());
        anyhow::Ok(certificates.filter(|c| !c.is_empty()).collect::<Vec<_>>())
    };
    let old = ca_bundle().await?;
    ensure!(old.len() == 1, "{old:?}");
    // The overlap period is long enough for the kubelet to deliver the new CA to clients.
    let annotation =
        json!({ "metadata": { "annotations": { "domicile.dev/rotate-authority": "45s" } } });
    scope.patch("consumers", annotation).await?;
    let started_at = tokio::time::Instant::now();
    let rotated = async {
        let has_reason = |s: &DynamicObject, reason: &str| {
            condition(s, "Certified").is_some_and(|c| c.0 == "True" && c.1 == reason)
        };
        scope
            .wait_for_store("consumers", DEFAULT_TIMEOUT, |s| has_reason(s, "Rotating"))
            .await?;
        println!(
            "announced after {:.1} s",
            started_at.elapsed().as_secs_f64()
        );
        let both = ca_bundle().await?;
        ensure!(both.len() == 2 && both.contains(&old[0]), "{both:?}");
        scope
            .wait_for_store("consumers", DEFAULT_TIMEOUT + DEFAULT_TIMEOUT, |s| {
                has_reason(s, "AsSpecified")
            })
            .await
    };
    let writes = async {
        // Open new sessions continuously. Each verifies the server against the CA bundle currently
        // mounted in the pod.
        let mut failures = 0;
        for n in 1..10_000 {
            let sql = format!("insert into seen values ({n}) on conflict do nothing");
            while let Err(e) = scope.client_sql("east", &sql).await {
                let message = format!("{e:#}");
                // Connection timeouts do not count, because two seconds per session is short on a
                // busy machine. Never tolerate a TLS or authentication error.
                failures += u32::from(!message.contains("timeout expired"));
                let locked_out = ["certificate", "SSL", "authentication"];
                ensure!(
                    failures <= 3 && !locked_out.iter().any(|w| message.contains(w)),
                    "insert {n}, {failures} failed: {message}"
                );
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        anyhow::Ok(())
    };
    let secret_refresher = async {
        // The kubelet refreshes a pod's Secrets about once a minute, but immediately when the pod
        // changes.
        let pods = scope.api::<Pod>();
        for n in 0.. {
            let patch = json!({ "metadata": { "annotations": { "e2e/touched": n.to_string() } } });
            for name in ["consumers-1", "consumers-2", "consumers-3", "east"] {
                pods.patch(name, &PatchParams::default(), &Patch::Merge(&patch))
                    .await?;
            }
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        anyhow::Ok(())
    };
    let after = tokio::select! {
        after = rotated => after?,
        refresher_result = secret_refresher => { refresher_result?; anyhow::bail!("the rotation did not finish") }
        writer_result = writes => { writer_result?; anyhow::bail!("the rotation did not finish") }
    };
    println!("rotated after {:.1} s", started_at.elapsed().as_secs_f64());
    let new = ca_bundle().await?;
    ensure!(new.len() == 1 && new != old, "{new:?}");
    for key in ["term", "primary"] {
        assert_eq!(
            after.data["status"][key], before.data["status"][key],
            "{key}"
        );
    }
    let signer = after.data["status"]["instances"][0]["signedBy"].clone();
    assert_ne!(signer, before.data["status"]["instances"][0]["signedBy"]);
    for entry in after.data["status"]["instances"]
        .as_array()
        .into_iter()
        .flatten()
    {
        assert_eq!(entry["trusts"], json!([signer]), "{entry}");
        assert_eq!(entry["signedBy"], signer, "{entry}");
    }
    // New connections trust only the new CA. Replace a pod to check that it can still rejoin.
    scope.replace_pod("consumers-2", Some(0)).await?;
    scope.wait_for_ready("consumers").await?;
    scope
        .client_sql("east", "insert into seen values (0)")
        .await?;
    scope.remove().await
}
