//! The test fixture: an API server with the CRDs installed, a volume provisioner, and operator
//! processes.
//!
//! Starting the API server takes longer than most checks, so checks share a fixture where they can,
//! each in its own namespace. Dropping the fixture stops all of its processes.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile_test_support::bench_results::{self, BenchResult};
use domicile_test_support::harness::wait_for;
use domicile_testbed::api_server::ApiServer;
use domicile_testbed::run::{domicile_binary, wait_until};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use kube::api::{DynamicObject, ListParams, Patch, PatchParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Api, Client, ResourceExt};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::operator_processes::{LaunchConfig, OperatorProcesses, kill_and_wait};

/// The timeout for any single wait. It allows for a busy machine and is not a performance target.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The interval for polling state that cannot be watched.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn repo_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the API resource for one of Domicile's kinds.
pub(super) fn domicile_resource(name: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk("domicile.dev", "v1alpha1", name))
}

/// Merges `rows` into the residency benchmark results, keeping the rows that other tests wrote.
pub(super) fn publish_results(rows: &[BenchResult]) -> Result<()> {
    bench_results::merge(&repo_root().join("target/figures/residency.json"), rows)
}

/// An API server with a volume provisioner and the operators that a test has started.
pub(super) struct ApiFixture {
    // Declared first so that the operators are dropped before the API server.
    operators: OperatorProcesses,
    server: ApiServer,
    provisioner: tokio::task::JoinHandle<Result<()>>,
}

impl Drop for ApiFixture {
    fn drop(&mut self) {
        self.provisioner.abort();
    }
}

impl ApiFixture {
    /// Starts an API server with the CRDs and a StorageClass, but without admission policies or an
    /// operator.
    pub(super) async fn new() -> Result<Self> {
        let fixture = Self::without_crds().await?;
        fixture.install_crds().await?;
        Ok(fixture)
    }

    /// Starts an API server with only a StorageClass.
    pub(super) async fn without_crds() -> Result<Self> {
        let server = ApiServer::start().await?;
        let layout = server.layout().clone();
        let fixture = Self {
            server,
            operators: OperatorProcesses::new(),
            provisioner: tokio::spawn(async move {
                domicile_testbed::provisioner::serve(&layout).await
            }),
        };
        fixture
            .apply(&json!({
                "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
                "metadata": { "name": domicile_testbed::provisioner::CLASS, "annotations": { "storageclass.kubernetes.io/is-default-class": "true" } },
                "provisioner": domicile_testbed::provisioner::NAME, "volumeBindingMode": "WaitForFirstConsumer",
            }))
            .await?;
        Ok(fixture)
    }

    /// Installs Domicile's CRDs and waits until they are established.
    pub(super) async fn install_crds(&self) -> Result<()> {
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
    pub(super) fn shut_down(self) -> Result<()> {
        let root = self.server.layout().root().to_owned();
        let etcd = domicile_testbed::daemon::read_record(self.server.layout(), "etcd")
            .context("no record of etcd")?;
        ensure!(etcd.is_alive(), "etcd exited before shutdown");
        drop(self);
        ensure!(!etcd.is_alive(), "etcd is still running");
        ensure!(!root.exists(), "{} was not removed", root.display());
        Ok(())
    }

    /// Runs kubectl in the repository root and returns its stdout.
    pub(super) async fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let kubectl = domicile_testbed::tools::KUBERNETES.path("kubectl")?;
        let output = tokio::process::Command::new(&kubectl)
            .arg("--kubeconfig")
            .arg(self.server.kubeconfig())
            .args(arguments)
            .current_dir(repo_root())
            .kill_on_drop(true)
            .output();
        checked_stdout(arguments, &output.await?)
    }

    /// Runs a `domicile` command and returns its stdout.
    pub(super) async fn domicile(&self, arguments: &[&str]) -> Result<String> {
        let output = tokio::process::Command::new(domicile_binary()?)
            .args(arguments)
            .env("KUBECONFIG", self.server.kubeconfig())
            .output();
        checked_stdout(
            arguments,
            &output
                .await
                .context("build it first (scripts/cargo build)")?,
        )
    }

    /// Spawns a `domicile` command with piped output, so that the caller can read it while the
    /// command runs.
    pub(super) fn spawn_domicile(&self, arguments: &[&str]) -> Result<tokio::process::Child> {
        let mut command = tokio::process::Command::new(domicile_binary()?);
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
    pub(super) fn start_operator(&self, identity: &str) -> Result<()> {
        self.start_operator_with_env(identity, &[])
    }

    /// Starts an operator with additional environment variables, as the Helm chart would set them.
    pub(super) fn start_operator_with_env(
        &self,
        identity: &str,
        env: &[(&str, &str)],
    ) -> Result<()> {
        let grace = domicile_test_support::drift::GRACE_PERIOD.as_secs();
        // Many cases run concurrently and each may stop a store, so raise the limit on stopped
        // stores and shorten the grace period.
        let arguments = format!(
            "operator --image domicile:test --lease-namespace default --identity {identity} --http 127.0.0.1:0 \
             --residency-grace {grace}s --residency-most-stopped 100"
        );
        let kubeconfig = self.server.kubeconfig().display().to_string();
        let env = [("KUBECONFIG", kubeconfig.as_str())]
            .iter()
            .chain(env)
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let launch = LaunchConfig {
            arguments: arguments.split_whitespace().map(str::to_owned).collect(),
            env,
            log_path: self.server.layout().logs().join(format!("{identity}.log")),
        };
        self.operators.start(identity, launch)
    }

    /// Kills an operator with SIGKILL, so that it cannot release its Lease.
    pub(super) fn kill_operator(&self, identity: &str) -> Result<()> {
        kill_and_wait(&mut self.operators.take(identity)?)
    }

    /// Stops an operator with SIGTERM, as Kubernetes does, so that it releases its Lease.
    pub(super) async fn stop_operator(&self, identity: &str) -> Result<()> {
        let mut operator = self.operators.take(identity)?;
        kill(Pid::from_raw(operator.id().try_into()?), Signal::SIGTERM)?;
        wait_until("the operator to exit", WAIT_TIMEOUT, POLL_INTERVAL, || {
            let exit_status = operator.try_wait().map_err(Into::into);
            std::future::ready(
                exit_status.and_then(|status| status.context("the operator is still running")),
            )
        })
        .await
        .map(drop)
    }

    pub(super) fn cluster_api(&self, kind: &str) -> Api<DynamicObject> {
        Api::all_with(self.client(), &domicile_resource(kind))
    }

    pub(super) async fn apply_regions(&self) -> Result<()> {
        self.kubectl(&["apply", "-f", "config/samples/10-regions.yaml"])
            .await
            .map(drop)
    }

    /// Applies the `records` policy, which permits primaries in us-west and standbys in us-west and
    /// us-east.
    pub(super) async fn apply_policy(&self) -> Result<()> {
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
    pub(super) async fn create_namespace(&self, name: &str) -> Result<TestNamespace<'_>> {
        let test_namespace = TestNamespace {
            fixture: self,
            name: name.to_owned(),
        };
        let namespace =
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } });
        self.apply(&namespace).await?;
        test_namespace.wait_for_service_account().await?;
        Ok(test_namespace)
    }
}

/// A namespace in an [`ApiFixture`], with helpers for the stores in it.
pub(super) struct TestNamespace<'a> {
    pub(super) fixture: &'a ApiFixture,
    pub(super) name: String,
}

impl TestNamespace<'_> {
    pub(super) fn stores(&self) -> Api<DynamicObject> {
        let kind = domicile_resource("PrivacyDataStore");
        Api::namespaced_with(self.fixture.client(), &self.name, &kind)
    }

    pub(super) fn api<K>(&self) -> Api<K>
    where
        K: kube::Resource<Scope = kube::core::NamespaceResourceScope>,
        K::DynamicType: Default,
    {
        Api::namespaced(self.fixture.client(), &self.name)
    }

    async fn wait_for_service_account(&self) -> Result<()> {
        let accounts = self.api::<ServiceAccount>();
        wait_until(
            "the default ServiceAccount",
            WAIT_TIMEOUT,
            POLL_INTERVAL,
            || async { accounts.get("default").await.map_err(Into::into) },
        )
        .await
        .map(drop)
    }

    /// Applies an object of a core (`v1`) kind.
    pub(super) async fn apply_core_object(
        &self,
        kind: &str,
        name: &str,
        mut content: Value,
    ) -> Result<()> {
        content["apiVersion"] = json!("v1");
        content["kind"] = json!(kind);
        content["metadata"] = json!({ "name": name, "namespace": self.name });
        self.fixture.apply(&content).await.map(drop)
    }

    /// Creates or updates a store under the `records` policy.
    pub(super) async fn apply_store(&self, name: &str, placement: &[(&str, i32)]) -> Result<()> {
        let store = self.store_manifest(name, placement);
        self.fixture.apply(&store).await.map(drop)
    }

    pub(super) fn store_manifest(&self, name: &str, placement: &[(&str, i32)]) -> Value {
        let placement: Vec<Value> = placement
            .iter()
            .map(|(r, n)| json!({ "region": r, "instances": n }))
            .collect();
        json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": { "name": name, "namespace": self.name },
            "spec": { "residencyPolicyRef": { "name": "records" }, "placement": placement, "storage": { "size": "1Gi" } },
        })
    }

    pub(super) async fn wait_for_store(
        &self,
        store: &str,
        predicate: impl Fn(&DynamicObject) -> bool,
    ) -> Result<DynamicObject> {
        let mut last_status = Value::Null;
        let result = tokio::time::timeout(
            WAIT_TIMEOUT,
            wait_for(self.stores(), store, |s| {
                last_status = s.data["status"].clone();
                predicate(s)
            }),
        )
        .await;
        result.map_err(|_| {
            anyhow::anyhow!("store {store} did not reach the expected state: {last_status}")
        })?
    }

    /// Waits until the store has this many instances, each assigned to a node.
    pub(super) async fn wait_for_placement(
        &self,
        store: &str,
        instances: usize,
    ) -> Result<DynamicObject> {
        self.wait_for_store(store, |s| {
            let entries = s.data["status"]["instances"].as_array();
            entries.is_some_and(|entries| {
                entries.len() == instances && entries.iter().all(|i| i["node"].is_string())
            })
        })
        .await
    }

    pub(super) async fn pods(&self) -> Result<Vec<Pod>> {
        let list = self.api::<Pod>().list(&ListParams::default()).await?;
        let mut pods = list.items;
        pods.sort_by_key(ResourceExt::name_any);
        Ok(pods)
    }

    /// Writes the status that an instance of the `consumers` store would report. `store_status`
    /// holds the store-wide fields that only the primary reports.
    pub(super) async fn report_instance_status(
        &self,
        name: &str,
        entry: Value,
        store_status: Value,
    ) -> Result<()> {
        let mut status = store_status;
        status["instances"] = json!([entry]);
        status["instances"][0]["name"] = json!(name);
        let patch = json!({ "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "status": status });
        let params = PatchParams::apply(&format!("domicile-instance/{name}")).force();
        self.stores()
            .patch_status("consumers", &params, &Patch::Apply(patch))
            .await?;
        Ok(())
    }

    pub(super) async fn annotate_store(&self, annotation: &str, value: &str) -> Result<()> {
        let patch = json!({ "metadata": { "annotations": { annotation: value } } });
        self.stores()
            .patch("consumers", &PatchParams::default(), &Patch::Merge(patch))
            .await?;
        Ok(())
    }

    /// Waits until there is an event with this reason, and returns the notes of all such events.
    pub(super) async fn wait_for_events(&self, reason: &str) -> Result<Vec<String>> {
        wait_until("an event", WAIT_TIMEOUT, POLL_INTERVAL, || async {
            let notes = self.event_notes(reason).await?;
            ensure!(!notes.is_empty(), "no event has the reason {reason}");
            Ok(notes)
        })
        .await
    }

    pub(super) async fn event_notes(&self, reason: &str) -> Result<Vec<String>> {
        let events: Api<k8s_openapi::api::events::v1::Event> = self.api();
        Ok(events
            .list(&ListParams::default())
            .await?
            .into_iter()
            .filter(|e| e.reason.as_deref() == Some(reason))
            .filter_map(|e| e.note)
            .collect())
    }
}

fn checked_stdout(arguments: &[&str], output: &std::process::Output) -> Result<String> {
    ensure!(
        output.status.success(),
        "{}: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
