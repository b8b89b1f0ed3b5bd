//! The test fixture: an API server with the CRDs installed, a volume provisioner, and operator
//! processes.
//!
//! Starting the API server takes longer than most checks, so checks share a fixture where they can,
//! each in its own namespace. Dropping the fixture stops all of its processes.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::api::ApiServer;
use e2e::figures::{self, Figure};
use e2e::harness::wait_for;
use e2e::run::{product, until};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use kube::api::{DynamicObject, ListParams, Patch, PatchParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Api, Client, ResourceExt};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::operators::{Operators, Start, end};

/// The timeout for any single wait. It allows for a busy machine and is not a performance target.
pub(super) const PATIENCE: Duration = Duration::from_secs(90);
/// The interval for polling state that cannot be watched.
pub(super) const PAUSE: Duration = Duration::from_millis(100);

pub(super) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the API resource for one of Domicile's kinds.
pub(super) fn kind(name: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk("domicile.dev", "v1alpha1", name))
}

/// Merges `rows` into the residency benchmark results, keeping the rows that other tests wrote.
pub(super) fn publish(rows: &[Figure]) -> Result<()> {
    figures::merge(&root().join("target/figures/residency.json"), rows)
}

/// An API server with a volume provisioner and the operators that a test has started.
pub(super) struct World {
    // Declared first so that the operators are dropped before the API server.
    operators: Operators,
    server: ApiServer,
    provisioner: tokio::task::JoinHandle<Result<()>>,
}

impl Drop for World {
    fn drop(&mut self) {
        self.provisioner.abort();
    }
}

impl World {
    /// Starts an API server with the CRDs and a StorageClass, but without admission policies or an
    /// operator.
    pub(super) async fn new() -> Result<Self> {
        let world = Self::without_kinds().await?;
        world.install_kinds().await?;
        Ok(world)
    }

    /// Starts an API server with only a StorageClass.
    pub(super) async fn without_kinds() -> Result<Self> {
        let server = ApiServer::start().await?;
        let layout = server.layout().clone();
        let world = Self {
            server,
            operators: Operators::new(),
            provisioner: tokio::spawn(async move { e2e::provisioner::serve(&layout).await }),
        };
        world
            .apply(&json!({
                "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
                "metadata": { "name": e2e::provisioner::CLASS, "annotations": { "storageclass.kubernetes.io/is-default-class": "true" } },
                "provisioner": e2e::provisioner::NAME, "volumeBindingMode": "WaitForFirstConsumer",
            }))
            .await?;
        Ok(world)
    }

    /// Installs Domicile's CRDs and waits until they are established.
    pub(super) async fn install_kinds(&self) -> Result<()> {
        self.kubectl(&["apply", "--server-side", "-f", "crds"])
            .await?;
        // Unlike `apply`, `wait` would otherwise recurse into crds/released.
        let established = [
            "--for=condition=Established",
            "--timeout=60s",
            "--recursive=false",
        ];
        self.kubectl(&[&["wait"], &established[..], &["-f", "crds"]].concat())
            .await?;
        Ok(())
    }

    pub(super) fn server(&self) -> &ApiServer {
        &self.server
    }

    pub(super) fn client(&self) -> Client {
        self.server.client()
    }

    /// Drops the fixture, and checks that etcd has exited and the working directory is removed.
    pub(super) fn end(self) -> Result<()> {
        let root = self.server.layout().root().to_owned();
        let etcd =
            e2e::daemon::record(self.server.layout(), "etcd").context("no record of etcd")?;
        ensure!(etcd.alive(), "etcd exited before shutdown");
        drop(self);
        ensure!(!etcd.alive(), "etcd is still running");
        ensure!(!root.exists(), "{} was not removed", root.display());
        Ok(())
    }

    /// Runs kubectl in the repository root and returns its stdout.
    pub(super) async fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let program = e2e::tools::KUBERNETES.path("kubectl")?;
        let output = tokio::process::Command::new(&program)
            .arg("--kubeconfig")
            .arg(self.server.kubeconfig())
            .args(arguments)
            .current_dir(root())
            .kill_on_drop(true)
            .output();
        said(arguments, &output.await?)
    }

    /// Runs a `domicile` command and returns its stdout.
    pub(super) async fn domicile(&self, arguments: &[&str]) -> Result<String> {
        let output = tokio::process::Command::new(product()?)
            .args(arguments)
            .env("KUBECONFIG", self.server.kubeconfig())
            .output();
        said(
            arguments,
            &output
                .await
                .context("build it first (scripts/cargo build)")?,
        )
    }

    /// Spawns a `domicile` command with piped output, so that the caller can read it while the
    /// command runs.
    pub(super) fn begin(&self, arguments: &[&str]) -> Result<tokio::process::Child> {
        let mut command = tokio::process::Command::new(product()?);
        command
            .args(arguments)
            .env("KUBECONFIG", self.server.kubeconfig())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
            .spawn()
            .context("build it first (scripts/cargo build)")
    }

    /// Applies an object with server-side apply and strict field validation, as a user would.
    pub(super) async fn apply(&self, object: &Value) -> Result<DynamicObject> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let version = text(&object["apiVersion"]);
        let (group, version) = version.rsplit_once('/').unwrap_or(("", &version));
        let kind = GroupVersionKind::gvk(group, version, &text(&object["kind"]));
        let resource = ApiResource::from_gvk(&kind);
        let api: Api<DynamicObject> = match object["metadata"]["namespace"].as_str() {
            Some(namespace) => Api::namespaced_with(self.client(), namespace, &resource),
            None => Api::all_with(self.client(), &resource),
        };
        let params = PatchParams::apply("tests").validation_strict();
        let name = text(&object["metadata"]["name"]);
        Ok(api.patch(&name, &params, &Patch::Apply(object)).await?)
    }

    /// Starts an operator process, with its Lease in the `default` namespace. It appends to the log
    /// of any earlier operator with the same identity.
    pub(super) fn operator(&self, identity: &str, port: u16) -> Result<()> {
        self.operator_with(identity, port, &[])
    }

    /// Starts an operator with additional environment variables, as the Helm chart would set them.
    pub(super) fn operator_with(
        &self,
        identity: &str,
        port: u16,
        variables: &[(&str, &str)],
    ) -> Result<()> {
        let (http, grace) = (format!("127.0.0.1:{port}"), e2e::drift::GRACE.as_secs());
        // Many cases run concurrently and each may stop a store, so raise the limit on stopped
        // stores and shorten the grace period.
        let arguments = format!(
            "operator --image domicile:test --lease-namespace default --identity {identity} --http {http} \
             --residency-grace {grace}s --residency-most-stopped 100"
        );
        let kubeconfig = self.server.kubeconfig().display().to_string();
        let variables = [("KUBECONFIG", kubeconfig.as_str())]
            .iter()
            .chain(variables)
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let start = Start {
            arguments: arguments.split_whitespace().map(str::to_owned).collect(),
            variables,
            log: self.server.layout().logs().join(format!("{identity}.log")),
        };
        self.operators.start(identity, start)
    }

    /// Kills an operator with SIGKILL, so that it cannot release its Lease.
    pub(super) fn kill(&self, identity: &str) -> Result<()> {
        end(&mut self.operators.take(identity)?)
    }

    /// Stops an operator with SIGTERM, as Kubernetes does, so that it releases its Lease.
    pub(super) async fn stop(&self, identity: &str) -> Result<()> {
        let mut operator = self.operators.take(identity)?;
        kill(Pid::from_raw(operator.id().try_into()?), Signal::SIGTERM)?;
        until("the operator to exit", PATIENCE, PAUSE, || {
            let ended = operator.try_wait().map_err(Into::into);
            std::future::ready(ended.and_then(|status| status.context("the operator is still running")))
        })
        .await
        .map(drop)
    }

    pub(super) fn all(&self, of: &str) -> Api<DynamicObject> {
        Api::all_with(self.client(), &kind(of))
    }

    pub(super) async fn regions(&self) -> Result<()> {
        self.kubectl(&["apply", "-f", "config/samples/10-regions.yaml"])
            .await
            .map(drop)
    }

    /// Applies the `records` policy, which permits primaries in us-west and standbys in us-west and
    /// us-east.
    pub(super) async fn policy(&self) -> Result<()> {
        self.apply(&json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": "records" },
            "spec": { "basis": "Contract", "citation": "Annex 2", "permits": [
                { "data": "Primary", "regions": ["us-west"] }, { "data": "Standby", "regions": ["us-west", "us-east"] },
            ] },
        }))
        .await
        .map(drop)
    }

    /// Creates a namespace and waits until pods can be created in it.
    pub(super) async fn place(&self, name: &str) -> Result<Place<'_>> {
        let place = Place {
            world: self,
            namespace: name.to_owned(),
        };
        let namespace =
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } });
        self.apply(&namespace).await?;
        place.open().await?;
        Ok(place)
    }
}

/// A namespace in an [`ApiFixture`], with helpers for the stores in it.
pub(super) struct Place<'a> {
    pub(super) world: &'a World,
    pub(super) namespace: String,
}

impl Place<'_> {
    pub(super) fn stores(&self) -> Api<DynamicObject> {
        let kind = kind("PrivacyDataStore");
        Api::namespaced_with(self.world.client(), &self.namespace, &kind)
    }

    pub(super) fn within<K>(&self) -> Api<K>
    where
        K: kube::Resource<Scope = kube::core::NamespaceResourceScope>,
        K::DynamicType: Default,
    {
        Api::namespaced(self.world.client(), &self.namespace)
    }

    async fn open(&self) -> Result<()> {
        let accounts = self.within::<ServiceAccount>();
        until("the default ServiceAccount", PATIENCE, PAUSE, || async {
            accounts.get("default").await.map_err(Into::into)
        })
        .await
        .map(drop)
    }

    /// Applies an object of a core (`v1`) kind.
    pub(super) async fn make(&self, kind: &str, name: &str, mut content: Value) -> Result<()> {
        content["apiVersion"] = json!("v1");
        content["kind"] = json!(kind);
        content["metadata"] = json!({ "name": name, "namespace": self.namespace });
        self.world.apply(&content).await.map(drop)
    }

    /// Creates or updates a store under the `records` policy.
    pub(super) async fn store(&self, name: &str, placement: &[(&str, i32)]) -> Result<()> {
        let store = self.manifest(name, placement);
        self.world.apply(&store).await.map(drop)
    }

    pub(super) fn manifest(&self, name: &str, placement: &[(&str, i32)]) -> Value {
        let placement: Vec<Value> = placement
            .iter()
            .map(|(r, n)| json!({ "region": r, "instances": n }))
            .collect();
        json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": { "name": name, "namespace": self.namespace },
            "spec": { "residencyPolicyRef": { "name": "records" }, "placement": placement, "storage": { "size": "1Gi" } },
        })
    }

    pub(super) async fn wait(
        &self,
        store: &str,
        wanted: impl Fn(&DynamicObject) -> bool,
    ) -> Result<DynamicObject> {
        let mut last = Value::Null;
        let found = tokio::time::timeout(
            PATIENCE,
            wait_for(self.stores(), store, |s| {
                last = s.data["status"].clone();
                wanted(s)
            }),
        )
        .await;
        found.map_err(|_| anyhow::anyhow!("store {store} did not reach the expected state: {last}"))?
    }

    /// Waits until the store has this many instances, each assigned to a node.
    pub(super) async fn placed(&self, store: &str, instances: usize) -> Result<DynamicObject> {
        self.wait(store, |s| {
            let all = s.data["status"]["instances"].as_array();
            all.is_some_and(|all| {
                all.len() == instances && all.iter().all(|i| i["node"].is_string())
            })
        })
        .await
    }

    pub(super) async fn pods(&self) -> Result<Vec<Pod>> {
        let all = self.within::<Pod>().list(&ListParams::default()).await?;
        let mut pods = all.items;
        pods.sort_by_key(ResourceExt::name_any);
        Ok(pods)
    }

    /// Writes the status that an instance of the `consumers` store would report. `store_status`
    /// holds the store-wide fields that only the primary reports.
    pub(super) async fn say(&self, name: &str, entry: Value, store: Value) -> Result<()> {
        let mut status = store;
        status["instances"] = json!([entry]);
        status["instances"][0]["name"] = json!(name);
        let patch = json!({ "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "status": status });
        let params = PatchParams::apply(&format!("domicile-instance/{name}")).force();
        self.stores()
            .patch_status("consumers", &params, &Patch::Apply(patch))
            .await?;
        Ok(())
    }

    pub(super) async fn annotate(&self, annotation: &str, value: &str) -> Result<()> {
        let patch = json!({ "metadata": { "annotations": { annotation: value } } });
        self.stores()
            .patch("consumers", &PatchParams::default(), &Patch::Merge(patch))
            .await?;
        Ok(())
    }

    pub(super) async fn notes(&self, reason: &str) -> Result<Vec<String>> {
        let events: Api<k8s_openapi::api::events::v1::Event> = self.within();
        Ok(events
            .list(&ListParams::default())
            .await?
            .into_iter()
            .filter(|e| e.reason.as_deref() == Some(reason))
            .filter_map(|e| e.note)
            .collect())
    }
}

fn said(arguments: &[&str], output: &std::process::Output) -> Result<String> {
    ensure!(
        output.status.success(),
        "{}: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
