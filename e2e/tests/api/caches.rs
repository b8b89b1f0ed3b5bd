//! Tests that the operator reconciles an unchanged store from its caches.

use anyhow::{Result, ensure};
use domicile_test_support::harness::{condition, wait_for};
use domicile_test_support::instance_simulator;
use domicile_testbed::run::wait_until;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::DeleteParams;

use super::fixture::{ApiFixture, POLL_INTERVAL, WAIT_TIMEOUT};

/// Returns how often the Roles of a namespace were listed, as every live reconciliation does once.
async fn live_reconciliations(fixture: &ApiFixture) -> Result<u64> {
    let metrics = fixture.kubectl(&["get", "--raw", "/metrics"]).await?;
    let parts = [
        "apiserver_request_total{",
        r#"resource="roles",scope="namespace""#,
        r#"verb="LIST""#,
    ];
    let series = metrics
        .lines()
        .filter(|line| parts.iter().all(|part| line.contains(part)));
    Ok(series
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum())
}

#[tokio::test]
#[ignore = "make soak: restarts the operator on its own API server"]
async fn restarted_operator_uses_its_caches_until_a_pod_is_deleted() -> Result<()> {
    let fixture = ApiFixture::new().await?;
    fixture.apply_regions().await?;
    fixture.apply_policy().await?;
    fixture.start_operator("one")?;
    tokio::spawn(instance_simulator::run(fixture.client()));
    let namespace = fixture.create_namespace("cached").await?;
    namespace
        .apply_store("consumers", &[("us-west", 3)])
        .await?;
    namespace
        .wait_for_store("consumers", |s| {
            condition(s, "Ready").is_some_and(|c| c.0 == "True")
        })
        .await?;

    // The first restart may still find work from the store's creation, such as an attestation.
    let log = fixture.server().layout().logs().join("one.log");
    wait_until(
        "a restart without live reads",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            fixture.stop_operator("one").await?;
            std::fs::remove_file(&log)?;
            let before = live_reconciliations(&fixture).await?;
            fixture.start_operator("one")?;
            wait_until(
                "the initial reconciliation",
                WAIT_TIMEOUT,
                POLL_INTERVAL,
                || async {
                    ensure!(
                        std::fs::read_to_string(&log)?
                            .matches("finished the initial reconciliation")
                            .count()
                            == 3
                    );
                    Ok(())
                },
            )
            .await?;
            ensure!(before > 0 && live_reconciliations(&fixture).await? == before);
            Ok(())
        },
    )
    .await?;

    let pods = namespace.api::<Pod>();
    let old_uid = pods.get("consumers-2").await?.uid();
    pods.delete("consumers-2", &DeleteParams::default().grace_period(0))
        .await?;
    tokio::time::timeout(
        WAIT_TIMEOUT,
        wait_for(pods, "consumers-2", |pod| pod.uid() != old_uid),
    )
    .await??;
    fixture.shut_down()
}
