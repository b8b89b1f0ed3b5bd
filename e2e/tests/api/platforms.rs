//! Validates the examples in `config/platforms`, with the commands from their pages in the manual.
//!
//! No operator may run against this API server, because it would contact the examples' cloud
//! endpoints.

use anyhow::{Context, Result, ensure};
use domicile::api::{BackupLocation, names};
use domicile_testbed::run::{step, wait_until};
use domicile_testbed::tools::{self, HELM};
use kube::Api;
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};

use super::fixture::{ApiFixture, POLL_INTERVAL, WAIT_TIMEOUT, repo_root};
use super::without_node_labels::rejects_indistinguishable_regions;

/// The group and kind of the platforms' own resources in the examples.
pub(super) const PLATFORM_KINDS: [(&str, &str); 5] = [
    ("cloud.google.com", "BackendConfig"),
    ("gateway.networking.k8s.io", "BackendTLSPolicy"),
    ("gateway.networking.k8s.io", "Gateway"),
    ("gateway.networking.k8s.io", "HTTPRoute"),
    ("route.openshift.io", "Route"),
];

#[tokio::test]
async fn accepts_platform_examples() -> Result<()> {
    tools::ensure(&[HELM]).await?;
    let fixture = ApiFixture::without_crds().await?;
    install_schemaless_crds(&fixture, &PLATFORM_KINDS).await?;
    fixture.install_crds().await?;
    fixture.create_namespace("domicile-system").await?;
    step("admission policies", enforce_admission(&fixture)).await?;
    for platform in ["eks", "gke", "aks", "openshift"] {
        step(platform, check_example(&fixture, platform)).await?;
    }
    step("Region labels", rejects_indistinguishable_regions(&fixture)).await?;
    fixture.shut_down()
}

async fn kubectl(fixture: &ApiFixture, arguments: &str) -> Result<String> {
    fixture.kubectl(&Vec::from_iter(arguments.split(' '))).await
}

/// Has the API server validate the manifests without storing them, and returns kubectl's output.
pub(super) async fn dry_run(fixture: &ApiFixture, manifests: &[u8]) -> Result<String> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, manifests)?;
    let path = file.path().to_string_lossy();
    fixture
        .kubectl(&[
            "apply",
            "--server-side",
            "--dry-run=server",
            "--validate=strict",
            "-f",
            &path,
        ])
        .await
}

pub(super) async fn install_schemaless_crds(
    fixture: &ApiFixture,
    kinds: &[(&str, &str)],
) -> Result<()> {
    for (group, kind) in kinds {
        let plural = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind)).plural;
        let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
        let crd = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.{group}"), "annotations": { "api-approved.kubernetes.io": "unapproved" } },
            "spec": {
                "group": group, "scope": "Namespaced", "names": { "kind": kind, "plural": plural },
                "versions": [{ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } }],
            },
        });
        fixture.apply(&crd).await?;
    }
    Ok(())
}

/// Installs the admission policies, and waits until they enforce the examples' residency policy.
async fn enforce_admission(fixture: &ApiFixture) -> Result<()> {
    kubectl(fixture, "apply -k config/admission").await?;
    kubectl(fixture, "apply -f config/admission/region-labels.yaml").await?;
    kubectl(fixture, "apply --server-side -k config/platforms/base").await?;
    let move_store = r#"-n records patch pds consumers --dry-run=server --type=merge -p {"spec":{"placement":[{"region":"forbidden","instances":3}]}}"#;
    wait_until("the rejection", WAIT_TIMEOUT, POLL_INTERVAL, || async {
        let error = kubectl(fixture, move_store).await.err();
        let message = error.context("the store was admitted")?.to_string();
        ensure!(message.contains("forbidden is not permitted"), "{message}");
        Ok(())
    })
    .await?;
    // The policies skip an unchanged store, so the first example must create it.
    kubectl(fixture, "-n records delete pds consumers")
        .await
        .map(drop)
}

async fn check_example(fixture: &ApiFixture, platform: &str) -> Result<()> {
    let values = check_chart(fixture, platform).await?;
    let page = std::fs::read_to_string(repo_root().join(format!("docs/install/{platform}.md")))?;
    for arguments in page
        .lines()
        .filter_map(|line| line.strip_prefix("kubectl apply "))
    {
        kubectl(fixture, &format!("apply --validate=strict {arguments}")).await?;
    }
    for grant in [
        "operator domicile-system domicile-operator".to_owned(),
        format!("instance records {}", names::instance_account("consumers")),
        format!("worker records {}", names::rights::workers("consumers")),
    ] {
        ensure!(
            page.contains(&format!("\ngrant {grant}")),
            "no grant {grant}"
        );
    }

    let locations = Api::<BackupLocation>::namespaced(fixture.client(), "records");
    let location = locations.get("backups").await?;
    let bucket = location.spec.bucket().context("no bucket")?.config;
    assert_eq!(
        values["workloadIdentity"]["allowedBuckets"],
        json!([{ "namespace": "records", "bucket": bucket.uri() }])
    );
    // The Bucket column precedes Age, and reads a different field for each provider.
    let table = kubectl(fixture, "-n records get backuplocations").await?;
    assert_eq!(table.split_whitespace().nth_back(1), Some(&*bucket.bucket));

    let objects = "rwf/consumers pds/consumers backuplocation/backups storageclass/domicile";
    kubectl(fixture, &format!("-n records delete {objects}"))
        .await
        .map(drop)
}

/// Renders the chart with the platform's values, validates the result, and returns the values.
async fn check_chart(fixture: &ApiFixture, platform: &str) -> Result<Value> {
    let values = repo_root().join(format!("config/platforms/{platform}/values.yaml"));
    // The CRDs and admission policies are already installed, and are slow to validate.
    let arguments = "template domicile charts/domicile -n domicile-system --set crds.install=false,admission.enabled=false -f";
    let output = tokio::process::Command::new(HELM.path("helm")?)
        .args(arguments.split(' '))
        .arg(&values)
        .current_dir(repo_root())
        .output()
        .await?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let applied = dry_run(fixture, &output.stdout).await?;
    ensure!(
        applied.contains("serviceaccount/domicile-operator "),
        "{applied}"
    );
    Ok(serde_yaml::from_str(&std::fs::read_to_string(values)?)?)
}
