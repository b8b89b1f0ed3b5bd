//! Creates a store that spans several Kubernetes clusters, one per region, by following the steps
//! in the manual.
//!
//! [`mod@bench`] measures such a store.

pub mod bench;
mod rate;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use crate::harness::{Harness, Scope};
use crate::object_store::{self, ObjectStore, SIGNING_REGION, from_secret};
use crate::topology::{REGIONS, Region};

/// Name of the multi-cluster store.
pub const STORE: &str = "books";
/// Host name of the witness's object store. For a two-cluster store it runs in the third cluster,
/// which has no instance.
const WITNESS: &str = "objects.example.com";
const BUCKET: &str = "witness";
const EVERYWHERE: &str = "everywhere";

/// Returns a ResidencyPolicy that permits every region.
fn policy() -> Value {
    let everywhere: Vec<&str> = REGIONS.iter().map(|r| r.name).collect();
    json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": EVERYWHERE },
        "spec": { "basis": "Policy", "citation": "End-to-end tests", "permits": [
            { "data": "Primary", "regions": everywhere }, { "data": "Standby", "regions": everywhere },
        ] },
    })
}

/// Returns the manifest of a store with one cluster in each of `regions`. The first cluster
/// bootstraps the database.
fn manifest(scope: &Scope, regions: &[Region]) -> Value {
    let clusters = regions.iter().zip([1, 101, 201]).map(|(region, first)| {
        // Stores in other namespaces use the same instance names, so the address includes the
        // namespace.
        let address = format!("{{instance}}.{}.{}.example.com", scope.namespace, region.name);
        json!({
            "name": region.name, "firstInstance": first, "address": address,
            "placement": [{ "region": region.name, "instances": 1 }], "service": { "type": "LoadBalancer" },
        })
    });
    let clusters: Vec<Value> = clusters.collect();
    scope.manifest(STORE, &[], |store| {
        let spec = &mut store["spec"];
        spec.as_object_mut().map(|spec| spec.remove("placement"));
        spec["residencyPolicyRef"]["name"] = json!(EVERYWHERE);
        spec["sharedSecretRef"] = json!({ "name": format!("{STORE}-shared") });
        spec["clusters"] = json!(clusters);
        if regions.len() == 2 {
            spec["durability"] = json!("Preferred");
            spec["witness"] = json!({ "s3": {
                "bucket": BUCKET, "endpoint": format!("http://{WITNESS}:9000"), "signingRegion": SIGNING_REGION,
                "accessKeyIdFrom": from_secret("id"), "secretAccessKeyFrom": from_secret("secret"),
            } });
        }
    })
}

/// Creates the store in a fresh namespace of each cluster and waits until it is ready. Returns the
/// namespaces in the order of [`REGIONS`].
pub async fn found(namespace: &str) -> Result<Vec<Scope>> {
    let scopes = scopes(namespace).await?;
    found_over(&scopes).await?;
    Ok(scopes)
}

/// Like [`create_store`], but uses only the first two clusters, with a witness bucket in the third.
/// Returns the store's namespaces and the witness's namespace.
pub async fn found_with_witness(namespace: &str) -> Result<(Vec<Scope>, Scope)> {
    let mut scopes = scopes(namespace).await?;
    let (third, [.., region]) = (scopes.pop().context("no cluster")?, REGIONS);
    let objects = ObjectStore {
        region: region.label,
        bucket: BUCKET,
        outside: Some(WITNESS),
    };
    objects.start(&third).await?;
    for scope in &scopes {
        scope.apply(&object_store::secret(namespace)).await?;
    }
    found_over(&scopes).await?;
    Ok((scopes, third))
}

/// Applies the policy and creates a fresh namespace in each cluster.
async fn scopes(namespace: &str) -> Result<Vec<Scope>> {
    let mut scopes = Vec::new();
    for region in REGIONS {
        let harness = Harness::attach_in(region.name).await?;
        harness.bed.apply(&policy().to_string()).await?;
        scopes.push(harness.namespace(namespace).await?);
    }
    Ok(scopes)
}

async fn found_over(scopes: &[Scope]) -> Result<()> {
    let first = scopes.first().context("no cluster")?;
    let shared = ["shared-secret", STORE, "-n", &first.namespace];
    let shared = first.harness().bed.domicile(&shared).await?;
    let regions = REGIONS.get(..scopes.len()).context("too many clusters")?;
    for scope in scopes {
        let apply = ["apply", "-n", &scope.namespace, "-f", "-"];
        scope.harness().bed.pipe(&apply, &shared).await?;
        scope.apply(&manifest(scope, regions)).await?;
    }
    until_ready(scopes).await
}

/// Returns the region of an instance. Each cluster numbers its instances in its own block of 100.
fn region_of(instance: &str) -> Result<Region> {
    let number = instance.rsplit('-').next().and_then(|n| n.parse().ok());
    let region = number.and_then(|n: usize| REGIONS.get(n / 100));
    region
        .copied()
        .with_context(|| format!("no cluster has {instance:?}"))
}

/// Waits until the store is Ready and Durable in every cluster. With `durability: Preferred`, it
/// becomes Durable only after it is Ready.
pub async fn until_ready(scopes: &[Scope]) -> Result<()> {
    for scope in scopes {
        scope.wait_ready(STORE).await?;
        scope.wait_condition(STORE, "Durable", "True", "").await?;
    }
    Ok(())
}
