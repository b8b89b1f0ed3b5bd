//! Test harness that acts as a kubectl user: creates stores on the test bed, waits for their
//! conditions, and runs SQL as an application would.
//!
//! The harness treats Domicile as a black box and uses none of its Rust types. It waits with
//! watches, not with sleeps.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use domicile_testbed::control_plane::audit_log;
use domicile_testbed::testbed::TestBed;
use futures::TryStreamExt;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PropagationPolicy};
use kube::core::{ApiResource, GroupVersionKind};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

/// The residency policy of the test stores. It permits primaries in us-west, and standbys in
/// us-west and us-east.
pub const POLICY: &str = "e2e-records";
/// Timeout for operations that have no more specific one.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(180);

/// A connection to a test bed on which Domicile and the test residency policy are installed.
#[derive(Clone, Debug)]
pub struct Harness {
    pub testbed: TestBed,
}

impl Harness {
    /// Attaches to the running test bed and applies the test residency policy. Fails if Domicile is
    /// not installed.
    pub async fn attach() -> Result<Self> {
        Self::new(TestBed::attach().await?).await
    }

    /// Like [`Self::attach`], for the cluster of `region` in a multi-cluster test bed.
    pub async fn attach_in_region(region: &str) -> Result<Self> {
        Self::new(TestBed::attach_in_region(region).await?).await
    }

    async fn new(testbed: TestBed) -> Result<Self> {
        let harness = Self { testbed };
        harness
            .testbed
            .apply(
                &json!({
                    "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy",
                    "metadata": { "name": POLICY },
                    "spec": { "basis": "Policy", "citation": "End-to-end tests", "permits": [
                        { "data": "Primary", "regions": ["us-west"] },
                        { "data": "Standby", "regions": ["us-west", "us-east"] },
                        { "data": "Worker", "regions": ["us-west", "us-east"] },
                        { "data": "Gateway", "regions": ["us-west", "us-east"] },
                        { "data": "Backup", "regions": ["us-west"] },
                    ] },
                })
                .to_string(),
            )
            .await
            .context(
                "failed to apply the test policy; check that Domicile is installed on the test bed",
            )?;
        Ok(harness)
    }

    /// Returns a client with cluster administrator permissions.
    #[must_use]
    pub fn client(&self) -> Client {
        self.testbed.client()
    }

    /// Creates an empty namespace that enforces the `restricted` Pod Security Standard. An existing
    /// namespace of that name is deleted first.
    pub async fn fresh_namespace(&self, name: &str) -> Result<TestNamespace> {
        self.scope(name).remove().await?;
        self.ensure_namespace(name).await
    }

    /// Returns a handle to a namespace without creating or changing it.
    #[must_use]
    pub fn scope(&self, name: &str) -> TestNamespace {
        TestNamespace {
            harness: self.clone(),
            namespace: name.to_owned(),
        }
    }

    /// Creates or updates a namespace that enforces the `restricted` Pod Security Standard, keeping
    /// its contents.
    pub async fn ensure_namespace(&self, name: &str) -> Result<TestNamespace> {
        // The previous test may have removed it in the background.
        let namespaces: Api<Namespace> = Api::all(self.client());
        let existing = namespaces.get_opt(name).await?;
        if existing.is_some_and(|n| n.metadata.deletion_timestamp.is_some()) {
            wait_for_namespace_deletion(namespaces, name).await?;
        }
        let namespace = json!({
            "apiVersion": "v1", "kind": "Namespace",
            "metadata": { "name": name, "labels": { "pod-security.kubernetes.io/enforce": "restricted" } },
        });
        self.testbed.apply(&namespace.to_string()).await?;
        Ok(self.scope(name))
    }

    /// Waits until all terminating namespaces have been deleted.
    pub async fn wait_for_terminating_namespaces(&self) -> Result<()> {
        let namespaces: Api<Namespace> = Api::all(self.client());
        let namespace_list = namespaces.list(&ListParams::default()).await?;
        for terminating in namespace_list
            .iter()
            .filter(|n| n.metadata.deletion_timestamp.is_some())
        {
            wait_for_namespace_deletion(namespaces.clone(), &terminating.name_any()).await?;
        }
        Ok(())
    }
}

/// A write request recorded in the API server's audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditedWrite {
    pub user: String,
    /// The API verb, such as `create`, `update`, `patch` or `delete`.
    pub verb: String,
    /// The plural resource name.
    pub resource: String,
    /// The object's name.
    pub object: String,
}

impl Harness {
    /// Returns the writes that the operator's and the instances' ServiceAccounts have made since
    /// `since`, according to the API server's audit log. Includes writes that changed nothing.
    pub fn writes_since(&self, since: jiff::Timestamp) -> Result<Vec<AuditedWrite>> {
        let path = audit_log(self.testbed.layout());
        let log = std::fs::read_to_string(&path)
            .with_context(|| format!("failed to read {}", path.display()))?;
        let mut writes = Vec::new();
        // The last line may still be being written.
        for event in log
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        {
            let text = |pointer: &str| {
                event
                    .pointer(pointer)
                    .and_then(Value::as_str)
                    .unwrap_or_default()
                    .to_owned()
            };
            let user = text("/user/username");
            let is_domicile = user.starts_with("system:serviceaccount:domicile-system:")
                || (user.starts_with("system:serviceaccount:") && user.ends_with("-instance"));
            let received_at: jiff::Timestamp = text("/requestReceivedTimestamp").parse()?;
            if is_domicile && received_at >= since {
                let (resource, object) = (text("/objectRef/resource"), text("/objectRef/name"));
                writes.push(AuditedWrite {
                    user,
                    verb: text("/verb"),
                    resource,
                    object,
                });
            }
        }
        Ok(writes)
    }
}

/// A handle for test operations in one namespace.
#[derive(Clone, Debug)]
pub struct TestNamespace {
    harness: Harness,
    pub namespace: String,
}

fn store_resource() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(
        "domicile.dev",
        "v1alpha1",
        "PrivacyDataStore",
    ))
}

/// Returns the `(status, reason, message)` of the object's condition of the given type.
#[must_use]
pub fn condition(object: &DynamicObject, condition_type: &str) -> Option<(String, String, String)> {
    let conditions = object.data["status"]["conditions"].as_array()?;
    let entry = conditions.iter().find(|c| c["type"] == condition_type)?;
    let text = |key: &str| entry[key].as_str().unwrap_or_default().to_owned();
    Some((text("status"), text("reason"), text("message")))
}

impl TestNamespace {
    /// Returns the API for objects of kind `K` in this namespace.
    #[must_use]
    pub fn api<K>(&self) -> Api<K>
    where
        K: kube::Resource<Scope = kube::core::NamespaceResourceScope>,
        K::DynamicType: Default,
    {
        Api::namespaced(self.harness.client(), &self.namespace)
    }

    #[must_use]
    pub fn harness(&self) -> &Harness {
        &self.harness
    }

    /// Returns the API for this namespace's stores.
    #[must_use]
    pub fn stores(&self) -> Api<DynamicObject> {
        Api::namespaced_with(self.harness.client(), &self.namespace, &store_resource())
    }

    /// Returns the manifest of a small store whose volumes are deleted with it. `customize` is
    /// applied last.
    #[must_use]
    pub fn store_manifest(
        &self,
        name: &str,
        placement: &[(&str, i32)],
        customize: impl FnOnce(&mut Value),
    ) -> Value {
        let placement: Vec<Value> = placement
            .iter()
            .map(|(r, n)| json!({ "region": r, "instances": n }))
            .collect();
        let mut store = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": { "name": name, "namespace": self.namespace },
            "spec": {
                "residencyPolicyRef": { "name": POLICY }, "placement": placement,
                "postgres": { "parameters": { "shared_buffers": "32MB" } },
                "storage": { "size": "1Gi" }, "deletionPolicy": "Delete",
                "resources": { "requests": { "memory": "64Mi" } },
            },
        });
        customize(&mut store);
        store
    }

    /// Applies a manifest with server-side apply.
    pub async fn apply(&self, manifest: &Value) -> Result<()> {
        self.harness
            .testbed
            .apply(&manifest.to_string())
            .await
            .map(drop)
    }

    /// Waits until a store satisfies `predicate`. On timeout, the error includes the store's last
    /// status.
    pub async fn wait_for_store(
        &self,
        name: &str,
        timeout: Duration,
        predicate: impl Fn(&DynamicObject) -> bool,
    ) -> Result<DynamicObject> {
        let mut last_observed = None;
        let result = tokio::time::timeout(
            timeout,
            wait_for(self.stores(), name, |store| {
                last_observed = Some(store.clone());
                predicate(store)
            }),
        )
        .await;
        match result {
            Ok(result) => result,
            Err(_) => bail!(
                "store {}/{name} did not reach the expected state within {timeout:?}: {}",
                self.namespace,
                last_observed.map_or_else(
                    || "the store does not exist".to_owned(),
                    |s| s.data["status"].to_string()
                )
            ),
        }
    }

    /// Waits until a store's condition has the given status and reason for the current generation.
    /// An empty `reason` matches any reason.
    pub async fn wait_for_condition(
        &self,
        store: &str,
        condition_type: &str,
        status: &str,
        reason: &str,
    ) -> Result<DynamicObject> {
        self.wait_for_store(store, DEFAULT_TIMEOUT, |object| {
            let is_current =
                object.data["status"]["observedGeneration"].as_i64() == object.metadata.generation;
            is_current
                && condition(object, condition_type)
                    .is_some_and(|(s, r, _)| s == status && (reason.is_empty() || r == reason))
        })
        .await
    }

    /// Waits until a store's `Ready` condition is true.
    pub async fn wait_for_ready(&self, store: &str) -> Result<DynamicObject> {
        self.wait_for_condition(store, "Ready", "True", "").await
    }

    /// Runs a command in a pod and returns its standard output.
    pub async fn exec(&self, pod: &str, command: &[&str]) -> Result<String> {
        self.harness
            .testbed
            .exec(&self.namespace, pod, command)
            .await
    }

    /// Returns the name of the primary from the store's status.
    pub async fn primary(&self, store: &str) -> Result<String> {
        let object = self.stores().get(store).await?;
        let primary = object.data["status"]["primary"].as_str();
        Ok(primary.context("no primary")?.to_owned())
    }

    /// Runs SQL as the superuser on one instance, over its Unix socket, and returns the trimmed
    /// output.
    pub async fn sql(&self, instance: &str, database: &str, sql: &str) -> Result<String> {
        let psql = [
            "psql",
            "-h",
            "/run/domicile",
            "-U",
            "postgres",
            "-d",
            database,
            "-XAtqv",
            "ON_ERROR_STOP=1",
            "-c",
            sql,
        ];
        Ok(self
            .harness
            .testbed
            .exec(&self.namespace, instance, &psql)
            .await?
            .trim()
            .to_owned())
    }

    /// Starts a client pod in `region`, with the store's application Secret mounted where the
    /// connection URI expects it.
    pub async fn start_client(&self, name: &str, region: &str, store: &str) -> Result<()> {
        let secret = format!("{store}-app");
        self.start_client_with_secret(name, region, store, &secret)
            .await
    }

    /// Like [`Self::start_client`], with a different connection Secret of the store.
    pub async fn start_client_with_secret(
        &self,
        name: &str,
        region: &str,
        store: &str,
        secret: &str,
    ) -> Result<()> {
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": self.namespace },
            "spec": {
                "nodeSelector": { "topology.kubernetes.io/region": region },
                "terminationGracePeriodSeconds": 0,
                "securityContext": { "runAsNonRoot": true, "runAsUser": 10002, "seccompProfile": { "type": "RuntimeDefault" } },
                "containers": [{
                    "name": "psql", "image": "postgres:17", "imagePullPolicy": "IfNotPresent", "command": ["sleep", "infinity"],
                    "env": [{ "name": "URI", "valueFrom": { "secretKeyRef": { "name": secret, "key": "uri" } } }],
                    "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
                    "volumeMounts": [{ "name": "app", "mountPath": format!("/etc/domicile/{store}"), "readOnly": true }],
                }],
                "volumes": [{ "name": "app", "secret": { "secretName": secret } }],
            },
        });
        self.apply(&pod).await?;
        let running = wait_for(self.api::<Pod>(), name, |pod| {
            pod.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Running")
        });
        tokio::time::timeout(DEFAULT_TIMEOUT, running)
            .await
            .with_context(|| format!("timed out waiting for client pod {name} to start"))??;
        Ok(())
    }

    /// Runs SQL from a client pod, using the connection URI in its Secret, and returns the trimmed
    /// output.
    pub async fn client_sql(&self, client: &str, sql: &str) -> Result<String> {
        let psql = [
            "sh",
            "-c",
            "exec psql \"$URI\" -XAtqv ON_ERROR_STOP=1 -c \"$1\"",
            "psql",
            sql,
        ];
        Ok(self
            .harness
            .testbed
            .exec(&self.namespace, client, &psql)
            .await?
            .trim()
            .to_owned())
    }

    /// Deletes a pod and waits until a replacement with the same name is ready.
    pub async fn replace_pod(&self, name: &str, grace_seconds: Option<u32>) -> Result<Pod> {
        let pods = self.api::<Pod>();
        let old_uid = pods.get(name).await?.uid();
        let params = DeleteParams {
            grace_period_seconds: grace_seconds,
            ..DeleteParams::default()
        };
        pods.delete(name, &params).await?;
        tokio::time::timeout(
            DEFAULT_TIMEOUT,
            wait_for(pods, name, |pod| {
                let conditions = pod
                    .status
                    .iter()
                    .flat_map(|s| s.conditions.iter().flatten());
                pod.uid() != old_uid && { conditions }
                    .any(|c| c.type_ == "Ready" && c.status == "True")
            }),
        )
        .await
        .with_context(|| {
            format!("pod {name} was not replaced by a ready pod within {DEFAULT_TIMEOUT:?}")
        })?
    }

    /// Returns the sorted names of the objects of kind `K` that are labeled as belonging to
    /// `store`.
    pub async fn owned_names<K>(&self, store: &str) -> Result<Vec<String>>
    where
        K: kube::Resource<Scope = kube::core::NamespaceResourceScope>
            + Clone
            + std::fmt::Debug
            + serde::de::DeserializeOwned,
        K::DynamicType: Default,
    {
        let selector = ListParams::default().labels(&format!("domicile.dev/store={store}"));
        let mut names: Vec<String> = self
            .api::<K>()
            .list(&selector)
            .await?
            .iter()
            .map(ResourceExt::name_any)
            .collect();
        names.sort();
        Ok(names)
    }

    /// Applies a merge patch to a store.
    pub async fn patch(&self, store: &str, patch: Value) -> Result<()> {
        self.stores()
            .patch(store, &PatchParams::default(), &Patch::Merge(patch))
            .await?;
        Ok(())
    }

    /// Deletes a store with foreground propagation and waits until it is gone.
    pub async fn delete_store(&self, name: &str) -> Result<()> {
        let params = DeleteParams {
            propagation_policy: Some(PropagationPolicy::Foreground),
            ..DeleteParams::default()
        };
        self.stores().delete(name, &params).await?;
        let deleted = wait_for_deletion(self.stores(), name);
        tokio::time::timeout(DEFAULT_TIMEOUT, deleted)
            .await
            .with_context(|| format!("store {name} was not deleted within {DEFAULT_TIMEOUT:?}"))?
    }

    /// Starts deleting the namespace without waiting. [`Harness::wait_for_terminating_namespaces`]
    /// later checks that the deletion completes.
    pub async fn remove_in_background(&self) -> Result<()> {
        let namespaces: Api<Namespace> = Api::all(self.harness.client());
        namespaces
            .delete(&self.namespace, &DeleteParams::default())
            .await?;
        Ok(())
    }

    /// Deletes the namespace, if it exists, and waits until it is gone.
    pub async fn remove(&self) -> Result<()> {
        let namespaces: Api<Namespace> = Api::all(self.harness.client());
        if namespaces.get_opt(&self.namespace).await?.is_none() {
            return Ok(());
        }
        self.remove_in_background().await?;
        wait_for_namespace_deletion(namespaces, &self.namespace).await
    }
}

async fn wait_for_namespace_deletion(namespaces: Api<Namespace>, name: &str) -> Result<()> {
    tokio::time::timeout(DEFAULT_TIMEOUT, wait_for_deletion(namespaces, name))
        .await
        .with_context(|| format!("namespace {name} was not deleted within {DEFAULT_TIMEOUT:?}"))?
}

/// Watches an object until it satisfies `predicate`. Has no timeout, and retries watch errors.
pub async fn wait_for<K>(
    api: Api<K>,
    name: &str,
    mut predicate: impl FnMut(&K) -> bool,
) -> Result<K>
where
    K: kube::Resource + Clone + std::fmt::Debug + serde::de::DeserializeOwned + Send + 'static,
{
    let events = watcher::watch_object(api, name).default_backoff();
    let mut events = std::pin::pin!(events);
    loop {
        match events.try_next().await {
            Ok(Some(Some(object))) if predicate(&object) => return Ok(object),
            Ok(Some(_)) => {}
            Ok(None) => bail!("the watch of {name} ended"),
            // Some tests make the API server temporarily unavailable.
            Err(_) => {}
        }
    }
}

/// Watches an object until it no longer exists. Has no timeout, and retries watch errors.
pub async fn wait_for_deletion<K>(api: Api<K>, name: &str) -> Result<()>
where
    K: kube::Resource + Clone + std::fmt::Debug + serde::de::DeserializeOwned + Send + 'static,
{
    let events = watcher::watch_object(api, name).default_backoff();
    let mut events = std::pin::pin!(events);
    loop {
        match events.try_next().await {
            Ok(Some(None)) => return Ok(()),
            Ok(None) => bail!("the watch of {name} ended"),
            Ok(Some(Some(_))) | Err(_) => {}
        }
    }
}

/// An entry of a store's `status.instances`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
pub struct Instance {
    pub name: String,
    pub region: String,
    pub zone: String,
    pub node: String,
    pub role: String,
    pub ready: bool,
}

/// Returns a store's `status.instances`, sorted by name. Fails if the list is empty or an entry is
/// incomplete.
pub fn instances(store: &DynamicObject) -> Result<Vec<Instance>> {
    let mut entries: Vec<Instance> =
        serde_json::from_value(store.data["status"]["instances"].clone())
            .context("the status lists no instances")?;
    ensure!(!entries.is_empty(), "the status lists no instances");
    entries.sort();
    Ok(entries)
}
