//! Creates the stores, workflows, nodes and other pods of the operator benchmark, and makes the
//! writes of the scheduler, the kubelets, a volume provisioner and the built-in controllers.
//!
//! The operator is stopped during those writes, so that it reconciles each store once for all of
//! them. Every phase skips the work that an earlier run has done.

use std::collections::HashSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use domicile_test_support::instance_simulator;
use domicile_testbed::run::{step, wait_until};
use futures::{StreamExt, TryStreamExt};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::cluster::{Cluster, HANG_TIMEOUT};
use super::instances::{InstanceId, STORES_PER_NAMESPACE, dns_server, status_server};
use super::ledger::ledger_server;
use super::process::OperatorProcess;

const GROUP: &str = "/apis/domicile.dev/v1alpha1";
pub const STORES: &str = "/apis/domicile.dev/v1alpha1/privacydatastores";
const OTHER_PODS_PER_STORE: u32 = 5;
/// This many stores share one node in each zone.
const STORES_PER_NODE_GROUP: u32 = 50;
const ZONES: [&str; 5] = [
    "us-west-2a",
    "us-west-2b",
    "us-west-2c",
    "us-east-1a",
    "us-east-1b",
];
const CONCURRENCY: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The operator attests a change no sooner than this after the previous attestation.
const MIN_ATTESTATION_INTERVAL: Duration = Duration::from_secs(30);

pub struct Fleet<'a> {
    cluster: &'a Cluster,
    binary: &'a Path,
    servers: JoinSet<()>,
    /// The number of stores whose servers are running.
    served: u32,
}

async fn for_each<T, F: Future<Output = Result<()>>>(
    items: impl IntoIterator<Item = T>,
    work: impl FnMut(T) -> F,
) -> Result<()> {
    futures::stream::iter(items)
        .map(Ok)
        .try_for_each_concurrent(CONCURRENCY, work)
        .await
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn is_true(object: &Value, condition: &str) -> bool {
    items(&object["status"]["conditions"]).any(|c| c["type"] == condition && c["status"] == "True")
}

fn node_name(zone: &str, store: u32) -> String {
    format!("{zone}-{}", store / STORES_PER_NODE_GROUP)
}

fn custom_resource(kind: &str, name: &str, spec: &Value) -> Value {
    json!({ "apiVersion": "domicile.dev/v1alpha1", "kind": kind, "metadata": { "name": name }, "spec": spec })
}

/// Returns the status that a kubelet reports for a ready pod.
fn running_status(pod: &Value, address: &str) -> Value {
    let now = jiff::Timestamp::now().to_string();
    let conditions = [
        "PodScheduled",
        "PodReadyToStartContainers",
        "Initialized",
        "ContainersReady",
        "Ready",
    ]
    .map(|kind| json!({ "type": kind, "status": "True", "lastTransitionTime": now }));
    let containers = |field: &str, state: Value| -> Vec<Value> {
        items(&pod["spec"][field]).map(|container| json!({
            "name": container["name"], "image": container["image"], "imageID": container["image"], "ready": true, "restartCount": 0,
            "containerID": format!("containerd://{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>()), "state": state,
        })).collect()
    };
    json!({ "status": {
        "phase": "Running", "conditions": conditions, "podIP": address, "podIPs": [{ "ip": address }], "startTime": now,
        "initContainerStatuses": containers("initContainers", json!({ "terminated": { "exitCode": 0, "reason": "Completed" } })),
        "containerStatuses": containers("containers", json!({ "running": { "startedAt": now } })),
    } })
}

impl<'a> Fleet<'a> {
    pub async fn new(cluster: &'a Cluster, binary: &'a Path) -> Result<Self> {
        // Each instance has its own listeners.
        let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files)?;
        let mut servers = JoinSet::new();
        servers.spawn(dns_server().await?);
        // Admission rejects requests until the API server has discovered the new CRDs.
        wait_until(
            "the Regions and the policy",
            Duration::from_secs(90),
            POLL_INTERVAL,
            || create_shared_objects(cluster),
        )
        .await?;
        Ok(Self {
            cluster,
            binary,
            servers,
            served: 0,
        })
    }

    /// Grows the fleet, and returns once all of its stores and workflows are ready.
    pub async fn grow_to(&mut self, stores: u32) -> Result<()> {
        let (cluster, workflows) = (self.cluster, stores.div_ceil(STORES_PER_NAMESPACE));
        let existing = cluster.count(STORES).await?;
        ensure!(
            existing <= stores,
            "the API server already has {existing} stores"
        );
        if existing < stores {
            for_each(
                (0..stores).step_by(STORES_PER_NODE_GROUP as usize),
                |store| create_nodes(cluster, store),
            )
            .await?;
            let first = (existing / STORES_PER_NAMESPACE).saturating_sub(2 * CONCURRENCY as u32);
            step(
                &format!("create {stores} stores"),
                for_each(first..workflows, |tenant| {
                    create_tenant(cluster, tenant, stores)
                }),
            )
            .await?;
        }
        let is_provisioned =
            async || Ok(cluster.count("/api/v1/persistentvolumeclaims").await? == 3 * stores);
        let mut attestable_at = Instant::now();
        if self
            .run_operator("let the operator create their objects", is_provisioned)
            .await?
        {
            attestable_at = Instant::now() + MIN_ATTESTATION_INTERVAL;
        }
        step("start the instances", start_instances(cluster)).await?;
        step(
            "report the status of the instances",
            report_instances(cluster, stores),
        )
        .await?;
        self.start_servers(stores).await?;
        if cluster.count(&format!("{GROUP}/rightsworkflows")).await? < workflows {
            step(
                "create the workflows",
                for_each(0..workflows, |tenant| create_workflow(cluster, tenant)),
            )
            .await?;
        }
        tokio::time::sleep_until(attestable_at.into()).await;
        // Each workflow has a gateway and a worker Deployment, and the chart has one.
        let is_deployed =
            async || Ok(cluster.count("/apis/apps/v1/deployments").await? > 2 * workflows);
        self.run_operator("let the operator deploy the workflows", is_deployed)
            .await?;
        step("start their pods", start_deployments(cluster)).await?;
        let operator = OperatorProcess::start(cluster, self.binary).await?;
        step("let the operator settle", async {
            operator.wait_until_reconciled().await?;
            wait_until(
                "the fleet to be ready",
                Duration::from_secs(120),
                3 * POLL_INTERVAL,
                || check_ready(cluster),
            )
            .await
        })
        .await
    }

    /// Runs the operator until `is_done`. Returns whether it had to be started.
    async fn run_operator(
        &self,
        description: &str,
        is_done: impl AsyncFn() -> Result<bool>,
    ) -> Result<bool> {
        if is_done().await? {
            return Ok(false);
        }
        let operator = OperatorProcess::start(self.cluster, self.binary).await?;
        step(description, async {
            operator.wait_until_reconciled().await?;
            operator.wait_until(POLL_INTERVAL, is_done).await?;
            Ok(true)
        })
        .await
    }

    async fn start_servers(&mut self, stores: u32) -> Result<()> {
        for instance in (self.served..stores).flat_map(InstanceId::all_of) {
            self.servers.spawn(status_server(instance).await?);
            if instance.store.is_multiple_of(STORES_PER_NAMESPACE) {
                let path = format!(
                    "/api/v1/namespaces/{}/secrets/{instance}-tls",
                    instance.namespace()
                );
                self.servers
                    .spawn(ledger_server(instance, self.cluster.get(&path).await?).await?);
            }
        }
        self.served = stores;
        Ok(())
    }
}

async fn create_shared_objects(cluster: &Cluster) -> Result<()> {
    for (name, label) in [("us-west", "us-west-2"), ("us-east", "us-east-1")] {
        let spec = json!({ "jurisdictions": ["US"], "nodes": { "labels": { "topology.kubernetes.io/region": label } } });
        cluster
            .create(
                &format!("{GROUP}/regions"),
                custom_resource("Region", name, &spec),
            )
            .await?;
    }
    let permits = ["Primary", "Standby", "Worker", "Gateway"]
        .map(|data| json!({ "data": data, "regions": ["us-west", "us-east"] }));
    let spec = json!({ "basis": "Contract", "citation": "Annex 2", "permits": permits });
    cluster
        .create(
            &format!("{GROUP}/residencypolicies"),
            custom_resource("ResidencyPolicy", "records", &spec),
        )
        .await?;
    let class = json!({ "metadata": { "name": "zonal" }, "provisioner": "disk.example.com", "volumeBindingMode": "WaitForFirstConsumer" });
    cluster
        .create("/apis/storage.k8s.io/v1/storageclasses", class)
        .await?;
    cluster
        .create(
            &format!("{GROUP}/namespaces/default/privacydatastores?dryRun=All"),
            store_manifest("probe"),
        )
        .await
}

fn store_manifest(name: &str) -> Value {
    custom_resource(
        "PrivacyDataStore",
        name,
        &json!({
            "residencyPolicyRef": { "name": "records" }, "storage": { "size": "1Gi", "storageClassName": "zonal" },
            "placement": [{ "region": "us-west", "instances": 2 }, { "region": "us-east", "instances": 1 }],
        }),
    )
}

async fn create_nodes(cluster: &Cluster, first_store: u32) -> Result<()> {
    for zone in ZONES {
        let name = node_name(zone, first_store);
        let labels = json!({
            "topology.kubernetes.io/region": zone.trim_end_matches(char::is_alphabetic), "topology.kubernetes.io/zone": zone,
            "kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64",
        });
        let status = json!({ "conditions": [{ "type": "Ready", "status": "True" }] });
        cluster
            .create(
                "/api/v1/nodes",
                json!({ "metadata": { "name": name, "labels": labels }, "status": status }),
            )
            .await?;
        // Admission taints every new node as not ready.
        cluster
            .patch(
                &format!("/api/v1/nodes/{name}"),
                json!({ "spec": { "taints": null } }),
            )
            .await?;
    }
    Ok(())
}

/// Creates a namespace with its stores and its other pods.
async fn create_tenant(cluster: &Cluster, tenant: u32, total_stores: u32) -> Result<()> {
    let first = InstanceId::primary(tenant * STORES_PER_NAMESPACE);
    let namespace = first.namespace();
    cluster
        .create(
            "/api/v1/namespaces",
            json!({ "metadata": { "name": namespace } }),
        )
        .await?;
    cluster
        .create(
            &format!("/api/v1/namespaces/{namespace}/serviceaccounts"),
            json!({ "metadata": { "name": "default" } }),
        )
        .await?;
    for store in first.store..total_stores.min(first.store + STORES_PER_NAMESPACE) {
        for (number, zone) in (0..OTHER_PODS_PER_STORE).zip(ZONES) {
            let pod = json!({
                "metadata": { "name": format!("app{store}-{number}"), "labels": { "app": "shop" } },
                "spec": { "nodeName": node_name(zone, store), "containers": [{ "name": "app", "image": "shop:1" }] },
            });
            cluster
                .create(&format!("/api/v1/namespaces/{namespace}/pods"), pod)
                .await?;
        }
        let manifest = store_manifest(&InstanceId::primary(store).store_name());
        cluster
            .create(
                &format!("{GROUP}/namespaces/{namespace}/privacydatastores"),
                manifest,
            )
            .await?;
    }
    Ok(())
}

/// Creates a workflow whose ledger is in the first store of its namespace.
async fn create_workflow(cluster: &Cluster, tenant: u32) -> Result<()> {
    let first = InstanceId::primary(tenant * STORES_PER_NAMESPACE);
    let (namespace, ledger) = (first.namespace(), first.store_name());
    let spec = json!({
        "ledgerRef": { "name": ledger }, "residencyPolicyRef": { "name": "records" }, "regimes": ["eu-gdpr"], "identifiers": ["customerId"],
        "targets": [{ "name": "accounts", "type": "PostgreSQL", "postgresql": {
            "storeRef": { "name": ledger }, "erase": [{ "table": "customer", "where": { "id": "customerId" } }],
        } }],
        "gateway": { "replicas": { "min": 2, "max": 4 } }, "workers": { "pools": [{ "region": "us-west", "min": 1, "max": 4 }] },
    });
    cluster
        .create(
            &format!("{GROUP}/namespaces/{namespace}/rightsworkflows"),
            custom_resource("RightsWorkflow", "requests", &spec),
        )
        .await
}

async fn start_instances(cluster: &Cluster) -> Result<()> {
    let pods = cluster
        .list("/api/v1/pods?labelSelector=domicile.dev/instance")
        .await?;
    for_each(pods.iter().filter(|pod| !is_true(pod, "Ready")), |pod| {
        start_instance(cluster, pod)
    })
    .await
}

async fn start_deployments(cluster: &Cluster) -> Result<()> {
    let deployments = cluster
        .list("/apis/apps/v1/deployments?labelSelector=domicile.dev/workflow")
        .await?;
    let pending = deployments
        .iter()
        .filter(|deployment| deployment["status"]["readyReplicas"].is_null());
    for_each(pending, |deployment| start_deployment(cluster, deployment)).await
}

/// Provisions an instance's volume, schedules its pod, and reports the pod as ready.
async fn start_instance(cluster: &Cluster, pod: &Value) -> Result<()> {
    let name = text(&pod["metadata"]["name"]);
    let instance =
        InstanceId::parse(name).context("the API server has a store from another source")?;
    let namespace = instance.namespace();
    let core = format!("/api/v1/namespaces/{namespace}");
    if pod["spec"]["nodeName"].is_null() {
        let pvc_path = format!("{core}/persistentvolumeclaims/{name}");
        let pvc: Value = cluster.get(&pvc_path).await?;
        let (zone, volume) = (
            text(&pvc["metadata"]["labels"]["domicile.dev/zone"]),
            format!("pvc-{}", text(&pvc["metadata"]["uid"])),
        );
        let (capacity, modes) = (
            &pvc["spec"]["resources"]["requests"],
            &pvc["spec"]["accessModes"],
        );
        let in_zone = json!({ "matchExpressions": [{ "key": "topology.kubernetes.io/zone", "operator": "In", "values": [zone] }] });
        cluster.create("/api/v1/persistentvolumes", json!({ "metadata": { "name": volume }, "spec": {
            "capacity": capacity, "accessModes": modes, "storageClassName": "zonal", "claimRef": { "namespace": namespace, "name": name },
            "csi": { "driver": "disk.example.com", "volumeHandle": volume }, "nodeAffinity": { "required": { "nodeSelectorTerms": [in_zone] } },
        } })).await?;
        cluster
            .patch(&pvc_path, json!({ "spec": { "volumeName": volume } }))
            .await?;
        cluster.patch(&format!("{pvc_path}/status"), json!({ "status": { "phase": "Bound", "capacity": capacity, "accessModes": modes } })).await?;
        // The slice of the instance's Service. The API server rejects loopback addresses in it.
        let slice = json!({ "metadata": { "name": name, "labels": pod["metadata"]["labels"] }, "addressType": "IPv4", "endpoints": [] });
        cluster
            .create(
                &format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"),
                slice,
            )
            .await?;
        let binding = json!({ "metadata": { "name": name }, "target": { "name": node_name(zone, instance.store) } });
        cluster
            .create(&format!("{core}/pods/{name}/binding"), binding)
            .await?;
    }
    cluster
        .patch(
            &format!("{core}/pods/{name}/status"),
            running_status(pod, &instance.address().to_string()),
        )
        .await
}

/// Creates the ready pods of a workflow's Deployment.
async fn start_deployment(cluster: &Cluster, deployment: &Value) -> Result<()> {
    let (namespace, name) = (
        text(&deployment["metadata"]["namespace"]),
        text(&deployment["metadata"]["name"]),
    );
    let first = InstanceId::primary(
        namespace.trim_start_matches("tenant").parse::<u32>()? * STORES_PER_NAMESPACE,
    );
    let replicas = if name.ends_with("gateway") { 2 } else { 1 };
    for zone in &ZONES[..replicas] {
        let (mut pod, pods) = (
            deployment["spec"]["template"].clone(),
            format!("/api/v1/namespaces/{namespace}/pods"),
        );
        pod["metadata"]["name"] = json!(format!("{name}-{zone}"));
        pod["spec"]["nodeName"] = json!(node_name(zone, first.store));
        let status = running_status(&pod, &first.address().to_string());
        cluster.create(&pods, pod).await?;
        cluster
            .patch(&format!("{pods}/{name}-{zone}/status"), status)
            .await?;
    }
    let status = json!({ "status": { "replicas": replicas, "readyReplicas": replicas } });
    cluster
        .patch(
            &format!("/apis/apps/v1/namespaces/{namespace}/deployments/{name}/status"),
            status,
        )
        .await
}

/// Runs the instance simulator until every instance has reported.
async fn report_instances(cluster: &Cluster, stores: u32) -> Result<()> {
    let has_reported = |store: &Value| {
        items(&store["status"]["instances"])
            .filter(|i| i["ready"] == true)
            .count()
            == 3
    };
    let all = cluster.list(STORES).await?;
    let done: HashSet<&str> = all
        .iter()
        .filter(|store| has_reported(store))
        .map(|store| text(&store["metadata"]["name"]))
        .collect();
    let reported = async {
        for store in (0..stores)
            .map(InstanceId::primary)
            .filter(|store| !done.contains(&*store.store_name()))
        {
            let path = format!(
                "{GROUP}/namespaces/{}/privacydatastores/{}",
                store.namespace(),
                store.store_name()
            );
            wait_until(
                "the instances to report",
                HANG_TIMEOUT,
                POLL_INTERVAL,
                || async {
                    ensure!(
                        has_reported(&cluster.get(&path).await?),
                        "{} has an instance without a status",
                        store.store_name()
                    );
                    Ok(())
                },
            )
            .await?;
        }
        Ok(())
    };
    tokio::select! {
        result = reported => result,
        () = instance_simulator::run(cluster.client.clone()) => bail!("the instance simulator has stopped"),
    }
}

async fn check_ready(cluster: &Cluster) -> Result<()> {
    for (resource, condition) in [
        ("rightsworkflows", "BacklogKnown"),
        ("privacydatastores", "Attested"),
    ] {
        for object in cluster.list(&format!("{GROUP}/{resource}")).await? {
            ensure!(
                is_true(&object, "Ready") && is_true(&object, condition),
                "{} is not ready: {}",
                object["metadata"]["name"],
                object["status"]
            );
        }
    }
    Ok(())
}
