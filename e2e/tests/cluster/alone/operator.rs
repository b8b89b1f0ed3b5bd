//! Tests that killing the operator while it creates a store leaks no objects.

use anyhow::{Context, Result};
use domicile_test_support::harness::{Harness, wait_for};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use kube::Api;
use kube::api::{DeleteParams, ListParams};

use crate::{DEFAULT_PLACEMENT, wait_for_store_cleanup};

#[tokio::test]
#[ignore = "make soak: kills the operator during the creation of three stores"]
async fn operator_killed_during_creation_leaks_nothing() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-killed").await?;
    let operators: Api<Pod> = Api::namespaced(harness.client(), "domicile-system");
    let force_delete = DeleteParams {
        grace_period_seconds: Some(0),
        ..DeleteParams::default()
    };
    // Kill the operator at different stages: after the first Secret, the first PVC and the first
    // pod.
    for (n, stage) in ["secret", "PVC", "pod"].iter().enumerate() {
        let store = format!("killed{n}");
        scope
            .apply(&scope.store_manifest(&store, &DEFAULT_PLACEMENT, |_| {}))
            .await?;
        let first = format!("{store}-1");
        match *stage {
            "secret" => {
                drop(wait_for(scope.api::<Secret>(), &format!("{store}-ca"), |_| true).await?);
            }
            "PVC" => {
                drop(wait_for(scope.api::<PersistentVolumeClaim>(), &first, |_| true).await?);
            }
            _ => drop(wait_for(scope.api::<Pod>(), &first, |_| true).await?),
        }
        operators
            .delete_collection(&force_delete, &ListParams::default())
            .await?;
        scope
            .wait_for_ready(&store)
            .await
            .with_context(|| format!("killed after the first {stage}"))?;

        let instances: Vec<String> = (1..=3).map(|i| format!("{store}-{i}")).collect();
        assert_eq!(scope.owned_names::<Pod>(&store).await?, instances);
        assert_eq!(
            scope.owned_names::<PersistentVolumeClaim>(&store).await?,
            instances
        );
        let instance_names_and = |extra: &[&str]| {
            let mut names = instances.clone();
            names.extend(extra.iter().map(|e| format!("{store}-{e}")));
            names.sort();
            names
        };
        assert_eq!(
            scope.owned_names::<Service>(&store).await?,
            instance_names_and(&["ro", "rw"])
        );
        let mut secrets: Vec<String> = instances.iter().map(|i| format!("{i}-tls")).collect();
        secrets.extend([format!("{store}-app"), format!("{store}-ca")]);
        secrets.sort();
        assert_eq!(scope.owned_names::<Secret>(&store).await?, secrets);
        for owned in [
            scope.owned_names::<ServiceAccount>(&store).await?,
            scope.owned_names::<Role>(&store).await?,
            scope.owned_names::<RoleBinding>(&store).await?,
        ] {
            assert_eq!(owned, [format!("{store}-instance")]);
        }
    }
    // Deleting the stores removes everything, including the PVCs, as the deletion policy specifies.
    for n in 0..3 {
        let store = format!("killed{n}");
        scope.delete_store(&store).await?;
        wait_for_store_cleanup(&scope, &store).await?;
    }
    scope.remove().await
}
