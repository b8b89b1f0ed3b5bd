//! A store in three clusters with optional poolers, backups and a workflow, for the benchmark and
//! the end-to-end tests. A cluster is identified by its index in [`REGIONS`].
//!
//! Only [`Fixture::remove`] deletes the namespaces, so they remain for inspection after a failure.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use domicile_test_support::harness::{TestNamespace, condition, wait_for};
use domicile_test_support::object_store::{secret, secret_key_ref};
use domicile_testbed::layout::Layout;
use domicile_testbed::object_store::{Bucket, SIGNING_REGION, endpoint};
use domicile_testbed::run::wait_until;
use domicile_testbed::topology::REGIONS;
use futures::future::try_join_all;
use jiff::{SignedDuration, Timestamp};
use kube::Api;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams};
use serde_json::{Value, json};

use super::{
    BACKUP_REGION, POLICY_NAME, STORE, apply_shared_secret, create_namespaces, instance_region,
    manifest,
};
use crate::rights::gateway_client::GatewayEndpoint;
use crate::rights::subjects;
pub use crate::rights::subjects::store_target;
use crate::rights::workflow::workflows;

/// Name of the client pod in each cluster.
pub const CLIENT: &str = "client";
/// Name of the BackupLocation.
pub const LOCATION: &str = "vault";
/// Name of the workflow's target for the store itself.
pub const STORE_TARGET: &str = "accounts";
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default)]
pub struct Features {
    pub pooler: bool,
    pub backups: bool,
    /// A workflow with the store's name, and with a gateway, a desk and a worker in each cluster.
    pub workflow: bool,
    /// The number of data subjects in the store. Their IDs start at 1.
    pub subjects: usize,
}

pub struct Fixture {
    pub scopes: Vec<TestNamespace>,
    /// The gateway of each cluster. Empty without a workflow.
    pub gateways: Vec<GatewayEndpoint>,
    pub features: Features,
    pub(super) bucket: Option<Bucket>,
}

/// Prints a progress line with the time in UTC, which the pods' logs also use.
pub fn phase(description: &str) {
    println!("{} {description}", Timestamp::now().strftime("%T"));
}

/// Polls until `check` succeeds. On timeout, returns its last error.
pub async fn poll<T, F>(description: &str, check: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let description = format!("waiting for {description}");
    Box::pin(wait_until(&description, WAIT_TIMEOUT, POLL_INTERVAL, check)).await
}

/// Waits until an object satisfies `predicate`. On timeout, the error lists its conditions.
pub async fn wait_for_object(
    api: Api<DynamicObject>,
    name: &str,
    description: &str,
    predicate: impl Fn(&DynamicObject) -> bool,
) -> Result<DynamicObject> {
    let mut conditions = " none, because the object could not be read".to_owned();
    let watch = wait_for(api, name, |object| {
        conditions = format_conditions(object);
        predicate(object)
    });
    let result = tokio::time::timeout(WAIT_TIMEOUT, Box::pin(watch)).await;
    result.with_context(|| {
        format!("timed out after {WAIT_TIMEOUT:?} waiting for {description}; conditions of {name}:{conditions}")
    })?
}

pub(super) fn format_conditions(object: &DynamicObject) -> String {
    let conditions = object.data["status"]["conditions"].as_array();
    let lines = conditions.into_iter().flatten().map(|entry| {
        let [kind, status, reason, message] =
            ["type", "status", "reason", "message"].map(|key| entry[key].as_str().unwrap_or(""));
        format!("\n  {kind}={status} ({reason}): {message}")
    });
    lines.collect()
}

/// Returns whether all `conditions` are true for the object's current generation.
pub(super) fn has_conditions(object: &DynamicObject, conditions: &[&str]) -> bool {
    let is_true = |kind: &&str| condition(object, kind).is_some_and(|c| c.0 == "True");
    object.data["status"]["observedGeneration"].as_i64() == object.metadata.generation
        && conditions.iter().all(is_true)
}

fn location_manifest(namespace: &str) -> Value {
    json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "BackupLocation",
        "metadata": { "name": LOCATION, "namespace": namespace },
        "spec": { "region": BACKUP_REGION, "type": "S3", "s3": {
            "bucket": namespace, "endpoint": endpoint(), "signingRegion": SIGNING_REGION,
            "accessKeyIdFrom": secret_key_ref("id"), "secretAccessKeyFrom": secret_key_ref("secret"),
        } },
    })
}

fn workflow_manifest(namespace: &str) -> Value {
    let mut workflow = subjects::workflow_manifest(namespace, STORE, POLICY_NAME, REGIONS[0].name);
    let pools = REGIONS.map(|region| json!({ "region": region.name, "min": 1, "max": 1 }));
    let spec = &mut workflow["spec"];
    spec["targets"] = json!([store_target(STORE_TARGET, STORE)]);
    spec["gateway"]["replicas"] = json!({ "min": 1, "max": 1 });
    spec["desk"] = json!({ "replicas": 1 });
    spec["workers"]["pools"] = json!(pools);
    workflow
}

impl Fixture {
    /// Applies the same manifests in a fresh namespace of each cluster, and waits until everything
    /// is ready.
    pub async fn create(namespace: &str, features: Features) -> Result<Self> {
        phase(&format!(
            "creating the namespace {namespace} in each cluster"
        ));
        let mut fixture = Self {
            scopes: Box::pin(create_namespaces(namespace)).await?,
            gateways: Vec::new(),
            features,
            bucket: None,
        };
        Box::pin(fixture.create_store(namespace)).await?;
        if features.workflow {
            phase("creating the workflow");
            for scope in &fixture.scopes {
                scope.apply(&workflow_manifest(namespace)).await?;
            }
        }
        fixture.wait_for_ready().await?;
        for scope in fixture.scopes.iter().filter(|_| features.workflow) {
            let gateway = Box::pin(GatewayEndpoint::for_workflow(scope, STORE)).await?;
            fixture.gateways.push(gateway);
        }
        Ok(fixture)
    }

    async fn create_store(&mut self, namespace: &str) -> Result<()> {
        phase("creating the store");
        let mut store = manifest(&self.scopes[0], STORE, &REGIONS);
        if self.features.pooler {
            store["spec"]["pooler"] = json!({
                "image": "pgbouncer:1", "instances": 1, "connections": 4,
                "resources": { "requests": { "cpu": "100m" } },
            });
        }
        if self.features.backups {
            self.bucket = Some(Bucket::create(&Layout::system(), namespace).await?);
            for scope in &self.scopes {
                scope.apply(&secret(namespace)).await?;
                scope.apply(&location_manifest(namespace)).await?;
            }
            // No scheduled base backup may fall into the run.
            let an_hour_ago = Timestamp::now() - SignedDuration::from_hours(1);
            let schedule = an_hour_ago.strftime("0 %-H * * *").to_string();
            store["spec"]["backup"] =
                json!({ "locationRef": { "name": LOCATION }, "schedule": schedule });
        }
        apply_shared_secret(&self.scopes, STORE).await?;
        for scope in &self.scopes {
            scope.apply(&store).await?;
        }
        self.wait_in_all("store", TestNamespace::stores, &["Ready"])
            .await?;
        let clusters = self.scopes.iter().zip(REGIONS);
        try_join_all(clusters.map(|(scope, r)| scope.start_client(CLIENT, r.label, STORE))).await?;
        subjects::populate_tables(&self.scopes[0], CLIENT, self.features.subjects).await
    }

    async fn wait_in_all(
        &self,
        kind: &str,
        api: fn(&TestNamespace) -> Api<DynamicObject>,
        conditions: &[&str],
    ) -> Result<()> {
        let expected = format!("the {kind}'s conditions {}", conditions.join(", "));
        phase(&format!("waiting for {expected}"));
        for (scope, region) in self.scopes.iter().zip(REGIONS) {
            let description = format!("{expected} in {region}");
            wait_for_object(api(scope), STORE, &description, |o| {
                has_conditions(o, conditions)
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until the store and all its features are healthy in every cluster.
    pub async fn wait_for_ready(&self) -> Result<()> {
        // After a brief partition, the conditions may still describe the time before it.
        poll("both standbys to stream", || async {
            let sql = "SELECT count(*) >= 2 FROM pg_stat_replication WHERE state = 'streaming'";
            let primary = self.primary(0).await?;
            let is_complete = self.sql(primary, "postgres", sql).await? == "t";
            ensure!(is_complete, "{} lacks a standby", REGIONS[primary]);
            Ok(())
        })
        .await?;
        let mut conditions = vec!["Ready", "Durable", "ClustersAgree"];
        conditions.extend(self.features.backups.then_some("BackedUp"));
        self.wait_in_all("store", TestNamespace::stores, &conditions)
            .await?;
        if self.features.workflow {
            self.wait_in_all("workflow", workflows, &["Ready"]).await?;
        }
        Ok(())
    }

    /// Returns the primary's cluster, according to the store's status in `cluster`.
    pub async fn primary(&self, cluster: usize) -> Result<usize> {
        let region = instance_region(&self.scopes[cluster].primary(STORE).await?)?;
        REGIONS
            .iter()
            .position(|r| *r == region)
            .context("no primary")
    }

    /// Runs SQL as the superuser on the instance in `cluster`.
    pub async fn sql(&self, cluster: usize, database: &str, sql: &str) -> Result<String> {
        let instance = format!("{STORE}-{}", cluster * 100 + 1);
        self.scopes[cluster].sql(&instance, database, sql).await
    }

    /// Queries the ledger on the instance in `cluster`, which may be a standby.
    pub async fn query_ledger(&self, cluster: usize, sql: &str) -> Result<String> {
        self.sql(cluster, &format!("rights-{STORE}"), sql).await
    }

    /// Partitions a cluster, including its API server and operator, until [`Self::heal`].
    pub async fn lose(&self, cluster: usize) -> Result<()> {
        phase(&format!("partitioning the cluster {}", REGIONS[cluster]));
        let testbed = &self.scopes[0].harness().testbed;
        testbed.partition_region(REGIONS[cluster].name).await
    }

    pub async fn heal(&self) -> Result<()> {
        phase("reconnecting all clusters");
        self.scopes[0]
            .harness()
            .testbed
            .heal_keeping_latency()
            .await
    }

    /// Appends a target to the workflow in each of `clusters`.
    pub async fn add_target(&self, clusters: &[usize], target: Value) -> Result<()> {
        for &cluster in clusters {
            let api = workflows(&self.scopes[cluster]);
            let mut targets = api.get(STORE).await?.data["spec"]["targets"].take();
            targets
                .as_array_mut()
                .context("no targets")?
                .push(target.clone());
            let patch = Patch::Merge(json!({ "spec": { "targets": targets } }));
            api.patch(STORE, &PatchParams::default(), &patch).await?;
        }
        Ok(())
    }

    /// Submits an erasure request in `cluster`, waits until it is closed, and returns its ID.
    pub async fn erase(&self, cluster: usize, subject: usize) -> Result<String> {
        let (key, request) = (subject.to_string(), subjects::erasure_request(subject));
        let mut client = self.gateways[cluster].client();
        let id = Box::pin(client.submit(&key, &request, WAIT_TIMEOUT)).await?;
        self.wait_for_request(cluster, &id, |request| request["state"] == "closed")
            .await?;
        Ok(id)
    }

    /// Waits until the gateway in `cluster` reports a request that satisfies `predicate`.
    pub async fn wait_for_request(
        &self,
        cluster: usize,
        id: &str,
        predicate: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let path = format!("/v1/requests/{id}");
        poll(&format!("request {id} in {}", REGIONS[cluster]), || async {
            let mut client = self.gateways[cluster].client();
            let body = client.request("GET", &path, None, None).await?.body;
            ensure!(predicate(&body), "{body}");
            Ok(body)
        })
        .await
    }

    /// Deletes the workflow in all clusters at once, and then the namespaces and the bucket.
    pub async fn remove(&self) -> Result<()> {
        phase("cleaning up");
        // The workflow needs its ledger to finish, so it is deleted before the store.
        for scope in self.scopes.iter().filter(|_| self.features.workflow) {
            workflows(scope)
                .delete(STORE, &DeleteParams::default())
                .await?;
        }
        for (scope, region) in self.scopes.iter().zip(REGIONS) {
            poll(&format!("the workflow's deletion in {region}"), || async {
                match workflows(scope).get_opt(STORE).await? {
                    Some(workflow) => bail!("conditions:{}", format_conditions(&workflow)),
                    None => Ok(()),
                }
            })
            .await?;
        }
        try_join_all(self.scopes.iter().map(|scope| scope.remove())).await?;
        if let Some(bucket) = &self.bucket {
            bucket.delete().await?;
        }
        Ok(())
    }
}
