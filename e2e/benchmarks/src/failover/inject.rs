//! Injects and removes faults other than network faults: signals, pod deletions, lost data
//! directories, full volumes, and outages of the API server or the operator.
//!
//! Signals are sent only to processes in the target pod's cgroup.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, TestNamespace, wait_for};
use domicile_testbed::cgroups;
use domicile_testbed::control_plane::{self, ControlPlaneConfig};
use domicile_testbed::daemon;
use domicile_testbed::run::{run, wait_until};
use domicile_testbed::testbed::TestBed;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{DeleteParams, EvictParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

const API_SERVER: &str = "kube-apiserver";
const OPERATOR_DEPLOYMENT: &str = "domicile-operator";
const OPERATOR_NAMESPACE: &str = "domicile-system";
/// Mount point of an instance's volume, relative to the container's root (see
/// docs/dev/instance.md).
const VOLUME_MOUNT: &str = "var/lib/domicile";
/// Name of the file that fills a volume.
const FILLER_FILE: &str = "fill";

/// A pod to inject faults into. It is looked up in advance, so that faults also work while the API
/// server is down.
#[derive(Clone, Debug)]
pub struct TargetPod {
    pub pod: String,
    pub node: String,
    uid: String,
}

impl TargetPod {
    /// Looks up a pod. Fails if it does not exist or is not scheduled.
    pub async fn find(scope: &TestNamespace, pod: &str) -> Result<Self> {
        let object = scope.api::<Pod>().get(pod).await?;
        Ok(Self {
            pod: pod.to_owned(),
            node: object
                .spec
                .as_ref()
                .and_then(|s| s.node_name.clone())
                .with_context(|| format!("pod {pod} is not scheduled"))?,
            uid: object.uid().context("a pod without uid")?,
        })
    }

    fn list_processes(&self) -> Result<Vec<ProcessInfo>> {
        let pids = cgroups::pod_processes(&self.uid)?;
        Ok(pids.into_iter().filter_map(ProcessInfo::read).collect())
    }

    /// Like [`Self::list_processes`], but fails if the pod has no processes.
    fn require_processes(&self) -> Result<Vec<ProcessInfo>> {
        let processes = self.list_processes()?;
        ensure!(!processes.is_empty(), "the pod {} has no process", self.pod);
        Ok(processes)
    }

    /// Returns the postmaster: the `postgres` process whose parent is not `postgres`.
    fn postmaster(&self) -> Result<ProcessInfo> {
        let processes = self.require_processes()?;
        let is_postgres = |pid: i32| {
            processes
                .iter()
                .any(|p| p.pid == pid && p.name == "postgres")
        };
        processes
            .iter()
            .find(|p| p.name == "postgres" && !is_postgres(p.parent))
            .cloned()
            .with_context(|| format!("no PostgreSQL runs in {}", self.pod))
    }

    /// Returns the path of the pod's network namespace. Fails if PostgreSQL is not running in the
    /// pod.
    pub fn netns(&self) -> Result<PathBuf> {
        Ok(super::process::process_netns_path(self.postmaster()?.pid))
    }

    /// Returns whether the host's process list has a process named `name` in this pod. Failing to
    /// list the pod's cgroups is an error, not `false`.
    pub fn has_process(&self, name: &str) -> Result<bool> {
        Ok(self.list_processes()?.iter().any(|p| p.name == name))
    }

    /// Sends SIGKILL to the postmaster.
    pub fn kill_postmaster(&self) -> Result<()> {
        send_signal(self.postmaster()?.pid, Signal::SIGKILL)
    }

    /// Sends SIGTERM to the container's main process, as the kubelet does when it stops a pod.
    /// Works without the API server.
    pub fn terminate(&self) -> Result<()> {
        send_signal(self.postmaster()?.parent, Signal::SIGTERM)
    }

    /// Sends SIGKILL to every process of the pod, including the pause container, as in a node
    /// reboot. Fails if there are none.
    pub fn kill(&self) -> Result<()> {
        for process in self.require_processes()? {
            // The process may already have exited along with its parent.
            let _ = send_signal(process.pid, Signal::SIGKILL);
        }
        Ok(())
    }

    /// Sends SIGSTOP or SIGCONT to every process, and fails if there are none. Unlike a frozen
    /// process, a suspended one can be killed.
    pub fn set_suspended(&self, suspended: bool) -> Result<()> {
        self.require_processes()?;
        self.set_suspended_by_title("", suspended)
    }

    /// Sends SIGSTOP or SIGCONT to the processes whose title contains `pattern`, such as
    /// "walreceiver". Succeeds if none match.
    pub fn set_suspended_by_title(&self, pattern: &str, suspended: bool) -> Result<()> {
        let signal = if suspended {
            Signal::SIGSTOP
        } else {
            Signal::SIGCONT
        };
        for process in self.list_processes()? {
            let title = std::fs::read(format!("/proc/{}/cmdline", process.pid));
            if String::from_utf8_lossy(&title.unwrap_or_default()).contains(pattern) {
                let _ = send_signal(process.pid, signal);
            }
        }
        Ok(())
    }

    /// Freezes or thaws the pod's cgroup.
    pub async fn set_frozen(&self, frozen: bool) -> Result<()> {
        cgroups::freeze_pod(&self.uid, frozen).await
    }

    /// Returns the path of the pod's volume through `/proc/PID/root`.
    fn volume_path(&self) -> Result<PathBuf> {
        let pid = self.postmaster()?.pid;
        Ok(PathBuf::from(format!("/proc/{pid}/root")).join(VOLUME_MOUNT))
    }

    /// Removes the data directory and kills every process of the pod.
    pub fn wipe_pgdata(&self) -> Result<()> {
        let data = self.volume_path()?.join("data");
        let first_attempt = std::fs::remove_dir_all(&data);
        if first_attempt.is_err() {
            // PostgreSQL creates files concurrently, so remove the rest in a second attempt.
            std::fs::remove_dir_all(&data).with_context(|| format!("failed to remove {data:?}"))?;
        }
        self.kill()
    }

    /// Fills the volume completely, and returns the path of the file to remove afterwards. Fails if
    /// the volume has no size limit.
    pub async fn fill_volume(&self, testbed: &TestBed) -> Result<PathBuf> {
        let filler = self.volume_path()?.join(FILLER_FILE);
        let mounted = mounted_volumes(testbed, &self.node)?;
        ensure!(
            !mounted.is_empty(),
            "the volumes of {} have no size limit: filling one would fill the machine's disk",
            self.node
        );
        // dd is expected to fail with "No space left on device".
        let output_arg = format!("of={}", filler.display());
        let _ = run(&["dd", "if=/dev/zero", &output_arg, "bs=64k"]).await;
        // Return the path on the host, because the container may be gone when the file is removed.
        mounted
            .into_iter()
            .map(|m| m.join(FILLER_FILE))
            .find(|f| f.exists())
            .context("the filler file is not on a size-limited volume")
    }

    /// Deletes the pod. `grace` overrides its grace period, in seconds.
    pub async fn delete(&self, scope: &TestNamespace, grace: Option<u32>) -> Result<()> {
        let params = DeleteParams {
            grace_period_seconds: grace,
            ..DeleteParams::default()
        };
        scope.api::<Pod>().delete(&self.pod, &params).await?;
        Ok(())
    }

    /// Evicts the pod as a drain does, retrying for up to 30 seconds while the PodDisruptionBudget
    /// forbids it.
    pub async fn evict(&self, scope: &TestNamespace) -> Result<()> {
        let pods = scope.api::<Pod>();
        wait_until(
            "waiting for the eviction",
            Duration::from_secs(30),
            Duration::from_millis(500),
            || async {
                pods.evict(&self.pod, &EvictParams::default()).await?;
                Ok(())
            },
        )
        .await
    }
}

#[derive(Clone, Debug)]
struct ProcessInfo {
    pid: i32,
    parent: i32,
    name: String,
}

impl ProcessInfo {
    fn read(pid: i32) -> Option<Self> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (name, parent) = parse_stat(&stat)?;
        Some(Self { pid, parent, name })
    }
}

/// Parses the command name and the parent PID from the contents of `/proc/PID/stat`.
fn parse_stat(stat: &str) -> Option<(String, i32)> {
    let (head, tail) = stat.rsplit_once(") ")?;
    let (_, name) = head.split_once('(')?;
    Some((name.to_owned(), tail.split(' ').nth(1)?.parse().ok()?))
}

fn send_signal(pid: i32, signal: Signal) -> Result<()> {
    kill(Pid::from_raw(pid), signal)
        .with_context(|| format!("failed to send {signal} to process {pid}"))
}

/// Requests a switchover to `instance`.
pub async fn request_switchover(scope: &TestNamespace, store: &str, instance: &str) -> Result<()> {
    let annotation = json!({ "metadata": { "annotations": { "domicile.dev/promote": instance } } });
    scope.patch(store, annotation).await
}

/// Changes the store's pod template, and waits until the operator has replaced every pod.
pub async fn replace_pods(scope: &TestNamespace, store: &str) -> Result<()> {
    let resource = scope.stores().get(store).await?;
    let generation = resource.metadata.generation.unwrap_or_default();
    let requests = json!({ "memory": format!("{}Mi", 128 + generation) });
    scope
        .patch(
            store,
            json!({ "spec": { "resources": { "requests": requests } } }),
        )
        .await?;
    scope.wait_for_ready(store).await.map(drop)
}

/// Stops the API server without a grace period.
pub async fn stop_api_server(testbed: &TestBed) -> Result<()> {
    daemon::stop(testbed.layout(), API_SERVER, Duration::ZERO).await
}

/// Starts the API server unless it is running, and waits until it is ready.
pub async fn start_api_server(testbed: &TestBed) -> Result<()> {
    let layout = testbed.layout();
    let (pki, config) = (
        control_plane::pki(layout),
        ControlPlaneConfig::for_cluster(layout.cluster()),
    );
    control_plane::start_etcd_and_api_server(layout, &pki, &config).await?;
    control_plane::wait_for_api_server(layout, &testbed.client()).await?;
    // The scheduler exits if its cache is inconsistent with the API server after an outage. Restart
    // it, as a real control plane would.
    control_plane::start_controllers(layout, &pki, &config).await
}

/// Returns the desired replica count of the operator's Deployment, but at least 1.
pub async fn operator_replicas(testbed: &TestBed) -> Result<i32> {
    let deployments: Api<Deployment> = Api::namespaced(testbed.client(), OPERATOR_NAMESPACE);
    let deployment = deployments.get(OPERATOR_DEPLOYMENT).await?;
    Ok(deployment.spec.replicas.unwrap_or(1).max(1))
}

/// Scales the operator and waits until exactly `replicas` pods exist and are ready.
pub async fn scale_operator(testbed: &TestBed, replicas: i32) -> Result<()> {
    let deployments: Api<Deployment> = Api::namespaced(testbed.client(), OPERATOR_NAMESPACE);
    let patch = Patch::Merge(json!({ "spec": { "replicas": replicas } }));
    deployments
        .patch(OPERATOR_DEPLOYMENT, &PatchParams::default(), &patch)
        .await?;
    let scaled = wait_for(deployments, OPERATOR_DEPLOYMENT, |d: &Deployment| {
        d.status.as_ref().is_some_and(|s| {
            s.ready_replicas.unwrap_or(0) == replicas && s.replicas.unwrap_or(0) == replicas
        })
    });
    tokio::time::timeout(DEFAULT_TIMEOUT, scaled)
        .await
        .context("failed to scale the operator")??;
    Ok(())
}

/// Returns the volumes of a node that are separate mounts, which are the size-limited ones.
fn mounted_volumes(testbed: &TestBed, node: &str) -> Result<Vec<PathBuf>> {
    let dir = testbed.layout().volumes(node);
    let text =
        std::fs::read_to_string("/proc/self/mountinfo").context("failed to read the mounts")?;
    Ok(text
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .map(PathBuf::from)
        .filter(|mount| mount.parent() == Some(dir.as_path()))
        .collect())
}

/// Limits the size of an instance's volume by deleting the pod and moving its files onto a tmpfs.
/// The operator must be scaled to zero, or it would recreate the pod too early.
pub async fn limit_volume_size(
    scope: &TestNamespace,
    testbed: &TestBed,
    pod: &str,
    size: &str,
) -> Result<()> {
    let pvc = scope.api::<PersistentVolumeClaim>().get(pod).await?;
    let volume = pvc.spec.and_then(|s| s.volume_name);
    let volume = volume.context("the PVC is not bound")?;
    let volume = Api::<PersistentVolume>::all(testbed.client())
        .get(&volume)
        .await?;
    let path = volume.spec.and_then(|s| s.local).map(|l| l.path);
    let path = PathBuf::from(path.context("the volume is not a local volume")?);
    let pods = scope.api::<Pod>();
    if pods.get_opt(pod).await?.is_some() {
        pods.delete(pod, &DeleteParams::default()).await?;
    }
    wait_until(
        "waiting for the pod to be deleted",
        DEFAULT_TIMEOUT,
        Duration::from_millis(200),
        || async {
            ensure!(pods.get_opt(pod).await?.is_none(), "{pod} still exists");
            Ok(())
        },
    )
    .await?;
    let staging = path.with_extension("aside");
    let (from, to) = (path.display().to_string(), staging.display().to_string());
    run(&["cp", "-a", &from, &to]).await?;
    let options = format!("size={size},mode=0700");
    run(&[
        "mount",
        "-t",
        "tmpfs",
        "-o",
        &options,
        "domicile-e2e",
        &from,
    ])
    .await?;
    run(&["sh", "-c", "cp -a \"$1\"/. \"$2\"", "cp", &to, &from]).await?;
    std::fs::remove_dir_all(&staging)
        .with_context(|| format!("failed to remove {}", staging.display()))
}

/// Unmounts the file systems that [`limit_volume_size`] created, discarding their contents.
pub async fn unmount_limited_volumes(testbed: &TestBed) -> Result<()> {
    for node in domicile_testbed::topology::NODES {
        for mount in mounted_volumes(testbed, node.name)? {
            unmount(&mount).await?;
        }
    }
    Ok(())
}

async fn unmount(mount: &Path) -> Result<()> {
    // Unmount lazily, because a terminating container may still use the mount.
    run(&["umount", "--lazy", &mount.display().to_string()]).await?;
    Ok(())
}

/// Makes a primary write WAL until its volume is full, for at most eight seconds.
pub async fn write_wal(scope: &TestNamespace, instance: &str) {
    let sql = "do $$ begin for i in 1..100000 loop \
        perform pg_logical_emit_message(false, 'fill', repeat('x', 1000000)); end loop; end $$";
    // The statement is expected to fail.
    let _ = tokio::time::timeout(Duration::from_secs(8), scope.sql(instance, "app", sql)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stat_despite_parentheses_in_name() {
        assert_eq!(
            parse_stat("42 (a ) b) S 7 1 1"),
            Some(("a ) b".to_owned(), 7))
        );
        assert_eq!(parse_stat("nonsense"), None);
    }
}
