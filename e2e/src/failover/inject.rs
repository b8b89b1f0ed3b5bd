//! Injects and removes faults other than network faults: signals, pod deletions, lost data
//! directories, full volumes, and outages of the API server or the operator.
//!
//! Signals are sent only to processes in the target pod's cgroup.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{DeleteParams, EvictParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::cgroups;
use crate::control::{self, Place};
use crate::daemon;
use crate::harness::{PATIENCE, Scope, wait_for};
use crate::run::{run, until};
use crate::testbed::TestBed;

const API_SERVER: &str = "kube-apiserver";
const OPERATOR: &str = "domicile-operator";
const SYSTEM: &str = "domicile-system";
/// Mount point of an instance's volume, relative to the container's root (see
/// docs/dev/instance.md).
const VOLUME: &str = "var/lib/domicile";
/// Name of the file that fills a volume.
const FILL: &str = "fill";

/// A pod to inject faults into. It is looked up in advance, so that faults also work while the API
/// server is down.
#[derive(Clone, Debug)]
pub struct Victim {
    pub pod: String,
    pub node: String,
    uid: String,
}

impl Victim {
    /// Looks up a pod. Fails if it does not exist or is not scheduled.
    pub async fn find(scope: &Scope, pod: &str) -> Result<Self> {
        let found = scope.api::<Pod>().get(pod).await?;
        Ok(Self {
            pod: pod.to_owned(),
            node: found
                .spec
                .as_ref()
                .and_then(|s| s.node_name.clone())
                .with_context(|| format!("pod {pod} is not scheduled"))?,
            uid: found.uid().context("a pod without uid")?,
        })
    }

    fn found(&self) -> Result<Vec<Process>> {
        let all = cgroups::pod_processes(&self.uid)?;
        Ok(all.into_iter().filter_map(Process::read).collect())
    }

    /// Like [`Self::list_processes`], but fails if the pod has no processes.
    fn processes(&self) -> Result<Vec<Process>> {
        let all = self.found()?;
        ensure!(!all.is_empty(), "the pod {} has no process", self.pod);
        Ok(all)
    }

    /// Returns the postmaster: the `postgres` process whose parent is not `postgres`.
    fn postmaster(&self) -> Result<Process> {
        let all = self.processes()?;
        let postgres = |pid: i32| all.iter().any(|p| p.pid == pid && p.name == "postgres");
        all.iter()
            .find(|p| p.name == "postgres" && !postgres(p.parent))
            .cloned()
            .with_context(|| format!("no PostgreSQL runs in {}", self.pod))
    }

    /// Returns the path of the pod's network namespace. Fails if PostgreSQL is not running in the
    /// pod.
    pub fn netns(&self) -> Result<PathBuf> {
        Ok(super::process::of_process(self.postmaster()?.pid))
    }

    /// Returns whether the host's process list has a process named `name` in this pod. Failing to
    /// list the pod's cgroups is an error, not `false`.
    pub fn runs(&self, program: &str) -> Result<bool> {
        Ok(self.found()?.iter().any(|p| p.name == program))
    }

    /// Sends SIGKILL to the postmaster.
    pub fn kill_postmaster(&self) -> Result<()> {
        send(self.postmaster()?.pid, Signal::SIGKILL)
    }

    /// Sends SIGTERM to the container's main process, as the kubelet does when it stops a pod.
    /// Works without the API server.
    pub fn terminate(&self) -> Result<()> {
        send(self.postmaster()?.parent, Signal::SIGTERM)
    }

    /// Sends SIGKILL to every process of the pod, including the pause container, as in a node
    /// reboot. Fails if there are none.
    pub fn kill(&self) -> Result<()> {
        for process in self.processes()? {
            // The process may already have exited along with its parent.
            let _ = send(process.pid, Signal::SIGKILL);
        }
        Ok(())
    }

    /// Sends SIGSTOP or SIGCONT to every process, and fails if there are none. Unlike a frozen
    /// process, a suspended one can be killed.
    pub fn stall(&self, stalled: bool) -> Result<()> {
        self.processes()?;
        self.stall_titled("", stalled)
    }

    /// Sends SIGSTOP or SIGCONT to the processes whose title contains `pattern`, such as
    /// "walreceiver". Succeeds if none match.
    pub fn stall_titled(&self, part: &str, stalled: bool) -> Result<()> {
        let signal = if stalled {
            Signal::SIGSTOP
        } else {
            Signal::SIGCONT
        };
        for process in self.found()? {
            let title = std::fs::read(format!("/proc/{}/cmdline", process.pid));
            if String::from_utf8_lossy(&title.unwrap_or_default()).contains(part) {
                let _ = send(process.pid, signal);
            }
        }
        Ok(())
    }

    /// Freezes or thaws the pod's cgroup.
    pub async fn freeze(&self, frozen: bool) -> Result<()> {
        cgroups::freeze_pod(&self.uid, frozen).await
    }

    /// Returns the path of the pod's volume through `/proc/PID/root`.
    fn volume(&self) -> Result<PathBuf> {
        let pid = self.postmaster()?.pid;
        Ok(PathBuf::from(format!("/proc/{pid}/root")).join(VOLUME))
    }

    /// Removes the data directory and kills every process of the pod.
    pub fn wipe(&self) -> Result<()> {
        let data = self.volume()?.join("data");
        let first = std::fs::remove_dir_all(&data);
        if first.is_err() {
            // PostgreSQL creates files concurrently, so remove the rest in a second attempt.
            std::fs::remove_dir_all(&data).with_context(|| format!("failed to remove {data:?}"))?;
        }
        self.kill()
    }

    /// Fills the volume completely, and returns the path of the file to remove afterwards. Fails if
    /// the volume has no size limit.
    pub async fn fill(&self, bed: &TestBed) -> Result<PathBuf> {
        let inside = self.volume()?.join(FILL);
        let mounted = volumes(bed, &self.node)?;
        ensure!(
            !mounted.is_empty(),
            "the volumes of {} have no size limit: filling one would fill the machine's disk",
            self.node
        );
        // dd is expected to fail with "No space left on device".
        let of = format!("of={}", inside.display());
        let _ = run(&["dd", "if=/dev/zero", &of, "bs=64k"]).await;
        // Return the path on the host, because the container may be gone when the file is removed.
        mounted
            .into_iter()
            .map(|m| m.join(FILL))
            .find(|f| f.exists())
            .context("the filler file is not on a size-limited volume")
    }

    /// Deletes the pod. `grace` overrides its grace period, in seconds.
    pub async fn delete(&self, scope: &Scope, grace: Option<u32>) -> Result<()> {
        let params = DeleteParams {
            grace_period_seconds: grace,
            ..DeleteParams::default()
        };
        scope.api::<Pod>().delete(&self.pod, &params).await?;
        Ok(())
    }

    /// Evicts the pod as a drain does, retrying for up to 30 seconds while the PodDisruptionBudget
    /// forbids it.
    pub async fn evict(&self, scope: &Scope) -> Result<()> {
        let pods = scope.api::<Pod>();
        until(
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
struct Process {
    pid: i32,
    parent: i32,
    name: String,
}

impl Process {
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

fn send(pid: i32, signal: Signal) -> Result<()> {
    kill(Pid::from_raw(pid), signal)
        .with_context(|| format!("failed to send {signal} to process {pid}"))
}

/// Requests a switchover to `instance`.
pub async fn promote(scope: &Scope, store: &str, instance: &str) -> Result<()> {
    let annotation = json!({ "metadata": { "annotations": { "domicile.dev/promote": instance } } });
    scope.patch(store, annotation).await
}

/// Stops the API server without a grace period.
pub async fn stop_api(bed: &TestBed) -> Result<()> {
    daemon::stop(bed.layout(), API_SERVER, Duration::ZERO).await
}

/// Starts the API server unless it is running, and waits until it is ready.
pub async fn start_api(bed: &TestBed) -> Result<()> {
    let layout = bed.layout();
    let (pki, place) = (control::pki(layout), Place::of(layout.cluster()));
    control::start_storage(layout, &pki, &place).await?;
    control::ready(layout, &bed.client()).await?;
    // The scheduler exits if its cache is inconsistent with the API server after an outage. Restart
    // it, as a real control plane would.
    control::start_controllers(layout, &pki, &place).await
}

/// Returns the desired replica count of the operator's Deployment, but at least 1.
pub async fn operators(bed: &TestBed) -> Result<i32> {
    let deployments: Api<Deployment> = Api::namespaced(bed.client(), SYSTEM);
    let found = deployments.get(OPERATOR).await?;
    Ok(found.spec.replicas.unwrap_or(1).max(1))
}

/// Scales the operator and waits until exactly `replicas` pods exist and are ready.
pub async fn scale_operator(bed: &TestBed, replicas: i32) -> Result<()> {
    let deployments: Api<Deployment> = Api::namespaced(bed.client(), SYSTEM);
    let patch = Patch::Merge(json!({ "spec": { "replicas": replicas } }));
    deployments
        .patch(OPERATOR, &PatchParams::default(), &patch)
        .await?;
    let settled = wait_for(deployments, OPERATOR, |d: &Deployment| {
        d.status.as_ref().is_some_and(|s| {
            s.ready_replicas.unwrap_or(0) == replicas && s.replicas.unwrap_or(0) == replicas
        })
    });
    tokio::time::timeout(PATIENCE, settled)
        .await
        .context("failed to scale the operator")??;
    Ok(())
}

/// Returns the volumes of a node that are separate mounts, which are the size-limited ones.
fn volumes(bed: &TestBed, node: &str) -> Result<Vec<PathBuf>> {
    let folder = bed.layout().volumes(node);
    let text =
        std::fs::read_to_string("/proc/self/mountinfo").context("failed to read the mounts")?;
    Ok(text
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .map(PathBuf::from)
        .filter(|mount| mount.parent() == Some(folder.as_path()))
        .collect())
}

/// Limits the size of an instance's volume by deleting the pod and moving its files onto a tmpfs.
/// The operator must be scaled to zero, or it would recreate the pod too early.
pub async fn bound_volume(scope: &Scope, bed: &TestBed, pod: &str, size: &str) -> Result<()> {
    let claim = scope.api::<PersistentVolumeClaim>().get(pod).await?;
    let volume = claim.spec.and_then(|s| s.volume_name);
    let volume = volume.context("the PVC is not bound")?;
    let volume = Api::<PersistentVolume>::all(bed.client())
        .get(&volume)
        .await?;
    let path = volume.spec.and_then(|s| s.local).map(|l| l.path);
    let path = PathBuf::from(path.context("the volume is not a local volume")?);
    let pods = scope.api::<Pod>();
    if pods.get_opt(pod).await?.is_some() {
        pods.delete(pod, &DeleteParams::default()).await?;
    }
    until(
        "waiting for the pod to be deleted",
        PATIENCE,
        Duration::from_millis(200),
        || async {
            ensure!(pods.get_opt(pod).await?.is_none(), "{pod} still exists");
            Ok(())
        },
    )
    .await?;
    let aside = path.with_extension("aside");
    let (from, to) = (path.display().to_string(), aside.display().to_string());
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
    std::fs::remove_dir_all(&aside).with_context(|| format!("failed to remove {}", aside.display()))
}

/// Unmounts the file systems that [`limit_volume_size`] created, discarding their contents.
pub async fn unbound_volumes(bed: &TestBed) -> Result<()> {
    for node in crate::topology::NODES {
        for mount in volumes(bed, node.name)? {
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
pub async fn write_wal(scope: &Scope, instance: &str) {
    let sql = "do $$ begin for i in 1..100000 loop \
        perform pg_logical_emit_message(false, 'fill', repeat('x', 1000000)); end loop; end $$";
    // The statement is expected to fail.
    let _ = tokio::time::timeout(Duration::from_secs(8), scope.sql(instance, "app", sql)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_parents_are_read_past_strange_names() {
        assert_eq!(
            parse_stat("42 (a ) b) S 7 1 1"),
            Some(("a ) b".to_owned(), 7))
        );
        assert_eq!(parse_stat("nonsense"), None);
    }
}
