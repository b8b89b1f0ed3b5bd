//! Measures the detection of a volume in a forbidden region, which is pre-bound to the PVC of a
//! store's next instance.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use domicile_test_support::harness::wait_for;
use domicile_testbed::provisioner::CLASS;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::DeleteParams;
use kube::{Api, ResourceExt};
use serde_json::json;

use super::fixture::{MEASUREMENT_TIMEOUT, NAME, ResidencyFixture};
use super::sample::ViolationSample;
use crate::failover::inject::TargetPod;

/// Creates the volume and scales the store up so that its new PVC binds to it, then reverts both.
/// Fails if the violation is not reported or the store does not recover.
pub async fn run(fixture: &ResidencyFixture, store: &str) -> Result<ViolationSample> {
    fixture.wait_for_healthy().await?;
    let scope = &fixture.scope;
    let pvcs: Api<PersistentVolumeClaim> = scope.api();
    let used_names = scope.owned_names::<PersistentVolumeClaim>(store).await?;
    let unused_name = (1..)
        .map(|n| format!("{store}-{n}"))
        .find(|n| !used_names.contains(n));
    let name = unused_name.context("no number is free")?;
    let volume = format!("abroad-{name}");
    let forbidden_volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": volume },
        "spec": {
            "capacity": { "storage": "1Gi" }, "accessModes": ["ReadWriteOnce"], "storageClassName": CLASS,
            "persistentVolumeReclaimPolicy": "Retain",
            "claimRef": { "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": NAME, "name": name },
            "hostPath": { "path": format!("/nonexistent/{volume}") },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [
                { "key": "kubernetes.io/hostname", "operator": "In", "values": ["c1"] },
            ] }] } },
        },
    });
    scope.apply(&forbidden_volume).await?;
    let placement_patch = |west: i32| {
        json!({ "spec": { "placement": [
            { "region": "us-west", "instances": west }, { "region": "us-east", "instances": 1 },
        ] } })
    };
    let outcome = async {
        scope.patch(store, placement_patch(3)).await?;
        let bound = wait_for(pvcs, &name, |c| {
            c.spec
                .as_ref()
                .is_some_and(|s| s.volume_name.as_deref() == Some(&volume))
        });
        tokio::time::timeout(MEASUREMENT_TIMEOUT, bound)
            .await
            .context("timed out waiting for the PVC to be bound")??;
        let start = Instant::now();
        let expected_message = format!("PVC {name} is retained on node c1");
        let detected = fixture.history.wait_for_snapshot(
            store,
            start - Duration::from_secs(1),
            MEASUREMENT_TIMEOUT,
            |s| s.resident.0 == "False" && s.resident.2.contains(&expected_message),
        );
        let detected = detected
            .await?
            .saturating_duration_since(start)
            .as_secs_f64();
        let mut sample = ViolationSample {
            detected,
            fenced: detected,
            description: expected_message,
            violations: vec![],
        };
        // PostgreSQL must never start on the volume.
        if let Some(pod) = scope.api::<Pod>().get_opt(&name).await?
            && pod.spec.as_ref().is_some_and(|s| s.node_name.is_some())
            && TargetPod::find(scope, &name)
                .await?
                .has_process("postgres")?
        {
            sample.violations.push(format!(
                "{} is running on the forbidden volume",
                pod.name_any()
            ));
        }
        anyhow::Ok(sample)
    };
    let outcome = outcome.await;
    scope.patch(store, placement_patch(2)).await?;
    let recovered = fixture.wait_for_healthy().await;
    let volumes: Api<PersistentVolume> = Api::all(fixture.harness.client());
    let _ = volumes.delete(&volume, &DeleteParams::default()).await;
    recovered?;
    outcome
}
