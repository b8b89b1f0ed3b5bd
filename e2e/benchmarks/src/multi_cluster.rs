//! Creates a store that spans several Kubernetes clusters, one per region, by following the steps
//! in the manual.
//!
//! [`fixture`] adds poolers, backups and a workflow, and [`mod@bench`] measures such stores.

pub mod archive;
pub mod bench;
mod commit_rate;
pub mod fixture;
mod key_destruction;
pub mod load;
pub mod outage;
pub mod recovery;

use anyhow::{Context as _, Result};
use domicile_test_support::harness::{Harness, TestNamespace};
use domicile_test_support::object_store::{self, ObjectStore, SIGNING_REGION, secret_key_ref};
use domicile_testbed::layout::Layout;
use domicile_testbed::lifecycle::current_shape;
use domicile_testbed::object_store::endpoint;
use domicile_testbed::testbed::TestBed;
use domicile_testbed::topology::{REGIONS, Region, Shape};
use serde_json::{Value, json};

/// Name of the multi-cluster store.
pub const STORE: &str = "books";
/// Host name of the witness's object store. For a two-cluster store it runs in the third cluster,
/// which has no instance.
const WITNESS_HOST: &str = "objects.example.com";
const WITNESS_BUCKET: &str = "witness";
pub const POLICY_NAME: &str = "everywhere";
/// The Region of the test bed's object store. It has no cluster.
const BACKUP_REGION: &str = "us-central";

/// Applies a ResidencyPolicy that permits every cluster's region, and backups in a further Region.
async fn apply_policy(harness: &Harness) -> Result<()> {
    let backup_region = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "Region", "metadata": { "name": BACKUP_REGION },
        "spec": {
            "jurisdictions": ["US", "US-OH"], "nodes": { "labels": { "topology.kubernetes.io/region": "us-east-2" } },
            "buckets": { "endpoints": [endpoint()] },
        },
    });
    let all_regions = REGIONS.map(|r| r.name);
    let policy = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": POLICY_NAME },
        "spec": { "basis": "Policy", "citation": "End-to-end tests", "permits": [
            { "data": "Primary", "regions": all_regions }, { "data": "Standby", "regions": all_regions },
            { "data": "Gateway", "regions": all_regions }, { "data": "Worker", "regions": all_regions },
            { "data": "Backup", "regions": [BACKUP_REGION] },
        ] },
    });
    harness.testbed.apply(&backup_region.to_string()).await?;
    harness.testbed.apply(&policy.to_string()).await.map(drop)
}

/// Returns the manifest of a store with one cluster in each of `regions`. The first cluster
/// bootstraps the database. If the test bed routes pod traffic, the store uses no load balancers.
#[must_use]
pub fn manifest(scope: &TestNamespace, name: &str, regions: &[Region]) -> Value {
    let service_type = match current_shape(&Layout::system()) {
        Shape::Routed => "Headless",
        _ => "LoadBalancer",
    };
    let clusters = regions.iter().zip([1, 101, 201]).map(|(region, first_instance)| {
        // Stores in other namespaces use the same instance names, so the address includes the
        // namespace.
        let address = format!("{{instance}}.{}.{}.example.com", scope.namespace, region.name);
        json!({
            "name": region.name, "firstInstance": first_instance, "address": address,
            "placement": [{ "region": region.name, "instances": 1 }], "service": { "type": service_type },
        })
    });
    let clusters: Vec<Value> = clusters.collect();
    scope.store_manifest(name, &[], |store| {
        let spec = &mut store["spec"];
        spec.as_object_mut().map(|spec| spec.remove("placement"));
        spec["residencyPolicyRef"]["name"] = json!(POLICY_NAME);
        spec["sharedSecretRef"] = json!({ "name": format!("{name}-shared") });
        spec["clusters"] = json!(clusters);
        if regions.len() == 2 {
            spec["durability"] = json!("Preferred");
            spec["witness"] = json!({ "s3": {
                "bucket": WITNESS_BUCKET, "endpoint": format!("http://{WITNESS_HOST}:9000"), "signingRegion": SIGNING_REGION,
                "accessKeyIdFrom": secret_key_ref("id"), "secretAccessKeyFrom": secret_key_ref("secret"),
            } });
        }
    })
}

/// Creates the store in a fresh namespace of each cluster and waits until it is ready. Returns the
/// namespaces in the order of [`REGIONS`].
pub async fn create_store(namespace: &str) -> Result<Vec<TestNamespace>> {
    let scopes = create_namespaces(namespace).await?;
    create_store_in(&scopes).await?;
    Ok(scopes)
}

/// Like [`create_store`], but uses only the first two clusters, with a witness bucket in the third.
/// Returns the store's namespaces and the witness's namespace.
pub async fn create_store_with_witness(
    namespace: &str,
) -> Result<(Vec<TestNamespace>, TestNamespace)> {
    let mut scopes = create_namespaces(namespace).await?;
    let (witness_scope, [.., region]) = (scopes.pop().context("no cluster")?, REGIONS);
    let witness_store = ObjectStore {
        region: region.label,
        bucket: WITNESS_BUCKET,
        external_hostname: Some(WITNESS_HOST),
    };
    witness_store.start(&witness_scope).await?;
    for scope in &scopes {
        scope.apply(&object_store::secret(namespace)).await?;
    }
    create_store_in(&scopes).await?;
    Ok((scopes, witness_scope))
}

/// Applies the policy and creates a fresh namespace in each cluster.
pub async fn create_namespaces(namespace: &str) -> Result<Vec<TestNamespace>> {
    // A failed run can leave a partition, and a workflow whose open requests block its deletion.
    TestBed::attach().await?.heal_keeping_latency().await?;
    let abandon = "domicile.dev/abandon-requests=true";
    let abandon = [
        "annotate",
        "rwf",
        "--all",
        "--overwrite",
        "-n",
        namespace,
        abandon,
    ];
    let mut scopes = Vec::new();
    for region in REGIONS {
        let harness = Harness::attach_in_region(region.name).await?;
        apply_policy(&harness).await?;
        harness.testbed.kubectl(&abandon).await?;
        scopes.push(harness.fresh_namespace(namespace).await?);
    }
    Ok(scopes)
}

/// Generates the shared Secret of `store` in the first cluster, and applies it in all clusters.
pub async fn apply_shared_secret(scopes: &[TestNamespace], store: &str) -> Result<()> {
    let first = scopes.first().context("no cluster")?;
    let shared_secret = ["shared-secret", store, "-n", &first.namespace];
    let shared_secret = first.harness().testbed.domicile(&shared_secret).await?;
    for scope in scopes {
        let apply = ["apply", "-n", &scope.namespace, "-f", "-"];
        scope
            .harness()
            .testbed
            .kubectl_with_input(&apply, &shared_secret)
            .await?;
    }
    Ok(())
}

async fn create_store_in(scopes: &[TestNamespace]) -> Result<()> {
    apply_shared_secret(scopes, STORE).await?;
    let regions = REGIONS.get(..scopes.len()).context("too many clusters")?;
    for scope in scopes {
        scope.apply(&manifest(scope, STORE, regions)).await?;
    }
    wait_for_ready(scopes).await
}

/// Returns the region of an instance. Each cluster numbers its instances in its own block of 100.
fn instance_region(instance: &str) -> Result<Region> {
    let number = instance.rsplit('-').next().and_then(|n| n.parse().ok());
    let region = number.and_then(|n: usize| REGIONS.get(n / 100));
    region
        .copied()
        .with_context(|| format!("no cluster has {instance:?}"))
}

/// Waits until the store is Ready and Durable in every cluster. With `durability: Preferred`, it
/// becomes Durable only after it is Ready.
pub async fn wait_for_ready(scopes: &[TestNamespace]) -> Result<()> {
    for scope in scopes {
        scope.wait_for_ready(STORE).await?;
        scope
            .wait_for_condition(STORE, "Durable", "True", "")
            .await?;
    }
    Ok(())
}
