//! A handle to a running test bed, for tests and the command line: API access and fault injection.
//!
//! The handle holds only a client. Several handles can be used at once, also from several
//! processes, provided that each heals the faults it injects.

use crate::faults::{Faults, Partition};
use crate::layout::{Layout, cache_dir};
use crate::run::{domicile_binary, run, run_with_input};
use crate::tools::{self, HELM, KUBERNETES};
use crate::topology::{Cluster, NODES, Node, Region, Shape};
use crate::{cgroups, control_plane, images, lifecycle};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client, ResourceExt};
use std::path::{Path, PathBuf};

/// A running test bed.
#[derive(Clone)]
pub struct TestBed {
    layout: Layout,
    client: Client,
}

impl std::fmt::Debug for TestBed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TestBed")
            .field("layout", &self.layout)
            .finish_non_exhaustive()
    }
}

impl TestBed {
    /// Attaches to the test bed that is running on this host.
    pub async fn attach() -> Result<Self> {
        let layout = Layout::system();
        ensure!(
            lifecycle::is_up(&layout),
            "the test bed is not running; start it with 'make demo' or 'testbed up'"
        );
        // With one cluster per region, any cluster serves for operations on the whole test bed.
        let first = lifecycle::cluster_layouts(&layout).into_iter().next();
        let first = first.context("the test bed has no cluster")?;
        let client = control_plane::client(&first.kubeconfig()).await?;
        Ok(Self { layout, client })
    }

    /// Attaches to the cluster of `region` in a multi-cluster test bed.
    pub async fn attach_in_region(region: &str) -> Result<Self> {
        let layout = Layout::system().for_cluster(Cluster::for_region(find_region(region)?));
        let exists = layout.kubeconfig().exists();
        ensure!(
            exists,
            "region {region} has no cluster of its own; start the test bed with 'testbed up --shape routed'"
        );
        let client = control_plane::client(&layout.kubeconfig()).await?;
        Ok(Self { layout, client })
    }

    /// Attaches to this host's test bed, starting it if necessary. The test bed keeps running after
    /// the handle is dropped.
    pub async fn start() -> Result<Self> {
        let layout = Layout::system();
        if !lifecycle::is_up(&layout) {
            lifecycle::up(&layout, Shape::One).await?;
        }
        Self::attach().await
    }

    /// Returns a client with cluster administrator permissions.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Returns the path of the administrator's kubeconfig.
    #[must_use]
    pub fn kubeconfig(&self) -> PathBuf {
        self.layout.kubeconfig()
    }

    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns the active network faults.
    pub fn faults(&self) -> Result<Faults> {
        Faults::read(&self.layout)
    }

    async fn update_faults(&self, change: impl FnOnce(&mut Faults) -> Result<()>) -> Result<()> {
        // Serialize the read-modify-write, or concurrent updates would overwrite each other.
        let _lock = tools::lock(
            &cache_dir()?.join("faults.lock"),
            "another fault injection command",
        )
        .await?;
        let mut faults = self.faults()?;
        change(&mut faults)?;
        faults.apply(&self.layout).await
    }

    /// Silently drops the inbound traffic, the outbound traffic, or both, of a node and its pods.
    pub async fn partition_node(&self, node: &str, direction: Partition) -> Result<()> {
        let node = find_node(node)?;
        self.update_faults(|f| {
            f.nodes.insert(node.name.to_owned(), direction);
            Ok(())
        })
        .await
    }

    /// Removes a node's network partition.
    pub async fn heal_node(&self, node: &str) -> Result<()> {
        let node = find_node(node)?;
        self.update_faults(|f| {
            f.nodes.remove(node.name);
            Ok(())
        })
        .await
    }

    /// Silently drops the traffic into and out of a region. The control plane of a single-cluster
    /// test bed is outside every region.
    pub async fn partition_region(&self, region: &str) -> Result<()> {
        let region = find_region(region)?;
        self.update_faults(|f| {
            f.regions.insert(region.name.to_owned());
            Ok(())
        })
        .await
    }

    /// Removes a region's network partition.
    pub async fn heal_region(&self, region: &str) -> Result<()> {
        let region = find_region(region)?;
        self.update_faults(|f| {
            f.regions.remove(region.name);
            Ok(())
        })
        .await
    }

    /// Sets the one-way latency between two regions, in both directions. Zero removes it.
    pub async fn set_latency(&self, a: &str, b: &str, milliseconds: u64) -> Result<()> {
        let (a, b) = (find_region(a)?, find_region(b)?);
        self.update_faults(|f| f.set_latency(a, b, milliseconds))
            .await
    }

    /// Removes all partitions and thaws all frozen pods. Latencies are kept.
    pub async fn heal_keeping_latency(&self) -> Result<()> {
        self.update_faults(|f| {
            f.nodes.clear();
            f.regions.clear();
            Ok(())
        })
        .await?;
        Self::resume_processes().await
    }

    /// Removes all partitions and latencies, and thaws all frozen pods.
    pub async fn heal_all(&self) -> Result<()> {
        self.update_faults(|f| {
            *f = Faults::default();
            Ok(())
        })
        .await?;
        Self::resume_processes().await
    }

    async fn resume_processes() -> Result<()> {
        for uid in cgroups::frozen_pods()? {
            cgroups::freeze_pod(&uid, false).await?;
        }
        Ok(())
    }

    /// Freezes all processes of a pod, and returns once they have stopped.
    pub async fn freeze(&self, namespace: &str, pod: &str) -> Result<()> {
        cgroups::freeze_pod(&self.pod_uid(namespace, pod).await?, true).await
    }

    /// Resumes a frozen pod.
    pub async fn thaw(&self, namespace: &str, pod: &str) -> Result<()> {
        cgroups::freeze_pod(&self.pod_uid(namespace, pod).await?, false).await
    }

    async fn pod_uid(&self, namespace: &str, pod: &str) -> Result<String> {
        let api: Api<Pod> = Api::namespaced(self.client(), namespace);
        let object = api
            .get(pod)
            .await
            .with_context(|| format!("failed to get pod {namespace}/{pod}"))?;
        object
            .uid()
            .with_context(|| format!("pod {namespace}/{pod} has no UID"))
    }

    /// Imports an image archive on every node that lacks that image. Returns the number of such
    /// nodes.
    pub async fn load_image(&self, archive: &Path) -> Result<usize> {
        lifecycle::load_image(&self.layout, archive).await
    }

    /// Imports an image archive on one node.
    pub async fn load_image_on_node(&self, archive: &Path, node: &str) -> Result<usize> {
        let node = find_node(node)?;
        let layout = lifecycle::layout_for_node(&self.layout, node)?;
        images::load(&layout, archive, [node]).await
    }

    /// Runs kubectl as the administrator and returns its standard output.
    pub async fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.run_tool(&KUBERNETES, "kubectl", arguments, None).await
    }

    /// Applies manifests with server-side apply.
    pub async fn apply(&self, manifests: &str) -> Result<String> {
        self.run_tool(
            &KUBERNETES,
            "kubectl",
            &["apply", "--server-side", "-f", "-"],
            Some(manifests),
        )
        .await
    }

    /// Like [`Self::kubectl`], with `input` on standard input.
    pub async fn kubectl_with_input(&self, arguments: &[&str], input: &str) -> Result<String> {
        self.run_tool(&KUBERNETES, "kubectl", arguments, Some(input))
            .await
    }

    /// Deletes the objects in the manifests, ignoring those that do not exist.
    pub async fn delete(&self, manifests: &str) -> Result<()> {
        let arguments = ["delete", "--ignore-not-found", "-f", "-"];
        self.run_tool(&KUBERNETES, "kubectl", &arguments, Some(manifests))
            .await
            .map(drop)
    }

    /// Runs a command in a pod and returns its standard output.
    pub async fn exec(&self, namespace: &str, pod: &str, command: &[&str]) -> Result<String> {
        self.kubectl(&[&["exec", "-n", namespace, pod, "--"], command].concat())
            .await
    }

    /// Runs Helm as the administrator and returns its standard output.
    pub async fn helm(&self, arguments: &[&str]) -> Result<String> {
        self.run_tool(&HELM, "helm", arguments, None).await
    }

    /// Runs the `domicile` binary that was built with the tests, as the administrator, and returns
    /// its standard output.
    pub async fn domicile(&self, arguments: &[&str]) -> Result<String> {
        let kubeconfig = format!("KUBECONFIG={}", self.kubeconfig().display());
        let binary = domicile_binary()?.display().to_string();
        run(&[&["env", &kubeconfig, &binary], arguments].concat()).await
    }

    async fn run_tool(
        &self,
        tool: &tools::Tool,
        binary: &str,
        arguments: &[&str],
        input: Option<&str>,
    ) -> Result<String> {
        let binary = tool.path(binary)?.display().to_string();
        let kubeconfig = self.kubeconfig().display().to_string();
        let command = [&[binary.as_str(), "--kubeconfig", &kubeconfig], arguments].concat();
        if input.is_some() {
            run_with_input(&command, input).await
        } else {
            run(&command).await
        }
    }
}

fn find_node(name: &str) -> Result<&'static Node> {
    Node::find(name).with_context(|| {
        format!(
            "unknown node {name}; available nodes: {}",
            NODES.map(|n| n.name).join(", ")
        )
    })
}

/// Finds a region by name or label. The error lists the available regions.
pub fn find_region(name: &str) -> Result<Region> {
    let available = || crate::topology::REGIONS.map(|r| r.name).join(", ");
    Region::find(name)
        .with_context(|| format!("unknown region {name}; available regions: {}", available()))
}
