//! Tests that the operator promptly recreates a workflow's deleted objects, even though no ledger
//! is reachable.

use std::time::Duration;

use anyhow::{Context, Result};
use domicile_test_support::harness::wait_for;
use kube::api::{DeleteParams, DynamicObject};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Api, ResourceExt};
use serde_json::json;

use super::fixture::{ApiFixture, TestNamespace, WAIT_TIMEOUT};

/// Shorter than the 60-second resync interval, so that only a watch-triggered reconcile passes.
const RECREATE_TIMEOUT: Duration = Duration::from_secs(40);

/// The group, version, kind and name of owned objects whose deletion triggers no other reconcile.
/// The ClusterRoleBindings are cluster-scoped.
const OWNED_OBJECTS: [(&str, &str, &str, &str); 9] = [
    ("", "v1", "Service", "consumers-gateway"),
    ("", "v1", "Service", "consumers-desk"),
    ("", "v1", "ServiceAccount", "consumers-rights-gateway"),
    ("", "v1", "ConfigMap", "consumers-gateway-ca"),
    (
        "networking.k8s.io",
        "v1",
        "NetworkPolicy",
        "consumers-rights-gateway",
    ),
    (
        "policy",
        "v1",
        "PodDisruptionBudget",
        "consumers-rights-gateway",
    ),
    (
        "autoscaling",
        "v2",
        "HorizontalPodAutoscaler",
        "consumers-rights-gateway",
    ),
    (
        "rbac.authorization.k8s.io",
        "v1",
        "ClusterRoleBinding",
        "domicile-rights-gateway:workflows:consumers",
    ),
    (
        "rbac.authorization.k8s.io",
        "v1",
        "ClusterRoleBinding",
        "domicile-rights-gateway:workflows:consumers:desk",
    ),
];

/// Requires a running operator, the Regions and the `records` policy.
pub(super) async fn recreates_deleted_objects(fixture: &ApiFixture) -> Result<()> {
    let namespace = fixture.create_namespace("workflows").await?;
    namespace
        .apply_store("consumers", &[("us-west", 2)])
        .await?;
    create_workflow(&namespace).await?;
    for (group, version, kind, name) in OWNED_OBJECTS {
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
        let api: Api<DynamicObject> = if kind == "ClusterRoleBinding" {
            Api::all_with(fixture.client(), &resource)
        } else {
            Api::namespaced_with(fixture.client(), &namespace.name, &resource)
        };
        let created = tokio::time::timeout(WAIT_TIMEOUT, wait_for(api.clone(), name, |_| true));
        let old_uid = created
            .await
            .with_context(|| format!("{kind} {name} was not created"))??
            .uid();
        api.delete(name, &DeleteParams::default()).await?;
        let recreated = wait_for(api, name, |o| o.uid() != old_uid);
        tokio::time::timeout(RECREATE_TIMEOUT, recreated)
            .await
            .with_context(|| format!("{kind} {name} was not recreated"))??;
    }
    Ok(())
}

/// Creates a workflow whose keys Secret already exists, so that the operator does not wait for the
/// ledger.
pub(super) async fn create_workflow(namespace: &TestNamespace<'_>) -> Result<()> {
    let (fixture, namespace_name) = (namespace.fixture, &namespace.name);
    let permits = [
        json!({ "data": "Gateway", "regions": ["us-west"] }),
        json!({ "data": "Worker", "regions": ["us-west"] }),
    ];
    let objects = [
        json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": "requests" },
            "spec": { "basis": "Contract", "citation": "Annex 3", "permits": permits },
        }),
        json!({
            "apiVersion": "v1", "kind": "Secret", "stringData": { "hash": "h".repeat(32) },
            "metadata": { "name": "consumers-rights-keys", "namespace": namespace_name, "labels": {
                "app.kubernetes.io/managed-by": "domicile.dev", "domicile.dev/workflow": "consumers",
            } },
        }),
        json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
            "metadata": { "name": "consumers", "namespace": namespace_name },
            "spec": {
                "ledgerRef": { "name": "consumers" }, "residencyPolicyRef": { "name": "requests" },
                "regimes": ["us-va"], "identifiers": ["id"],
                "targets": [{ "name": "accounts", "type": "PostgreSQL", "postgresql": {
                    "storeRef": { "name": "consumers" }, "erase": [{ "table": "customer", "where": { "id": "id" } }],
                } }],
                "desk": {}, "workers": { "pools": [{ "region": "us-west", "max": 2 }] },
            },
        }),
    ];
    for object in &objects {
        fixture.apply(object).await?;
    }
    Ok(())
}
