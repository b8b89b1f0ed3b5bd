//! Manages the test bed's cgroups in all mounted hierarchies (v1, v2 or hybrid).
//!
//! Every test bed process runs below [`CGROUP`]. This lets `down` find processes that have no PID
//! file, and makes it possible to freeze a pod. The only change made outside that cgroup is to
//! enable v2 controllers for child cgroups.

use crate::topology::{CGROUP, Node};
use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A mounted cgroup hierarchy.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Hierarchy {
    mount: PathBuf,
    unified: bool,
}

/// Parses the cgroup hierarchies from the contents of `/proc/mounts`.
fn parse_mounts(mounts: &str) -> Vec<Hierarchy> {
    let mut hierarchies: Vec<Hierarchy> = Vec::new();
    for line in mounts.lines() {
        let mut fields = line.split(' ');
        let (Some(_), Some(mount), Some(kind)) = (fields.next(), fields.next(), fields.next())
        else {
            continue;
        };
        let unified = match kind {
            "cgroup" => false,
            "cgroup2" => true,
            _ => continue,
        };
        let mount = PathBuf::from(mount);
        if mount.starts_with("/sys/fs/cgroup") && !hierarchies.iter().any(|h| h.mount == mount) {
            hierarchies.push(Hierarchy { mount, unified });
        }
    }
    hierarchies
}

fn hierarchies() -> Result<Vec<Hierarchy>> {
    Ok(parse_mounts(
        &fs::read_to_string("/proc/mounts").context("failed to read /proc/mounts")?,
    ))
}

/// Creates the cgroup `domicile-testbed/NAME` in every hierarchy. `name` may be a nested path.
pub fn create(name: &str) -> Result<()> {
    for hierarchy in hierarchies()? {
        let mut dir = hierarchy.mount.clone();
        for part in std::iter::once(CGROUP).chain(name.split('/')) {
            let parent = dir.clone();
            dir.push(part);
            if hierarchy.unified {
                enable_subtree_controllers(&parent);
            }
            fs::create_dir_all(&dir)
                .with_context(|| format!("failed to create the cgroup {}", dir.display()))?;
            if part == CGROUP {
                raise_cpu_weight(&dir)?;
            }
            // A new v1 cpuset is empty and accepts no processes until it has CPUs and memory nodes.
            for file in ["cpuset.cpus", "cpuset.mems"] {
                let (from, to) = (parent.join(file), dir.join(file));
                if !hierarchy.unified
                    && to.exists()
                    && fs::read_to_string(&to).is_ok_and(|v| v.trim().is_empty())
                {
                    let value = fs::read_to_string(&from)
                        .with_context(|| format!("failed to read {}", from.display()))?;
                    fs::write(&to, value.trim())
                        .with_context(|| format!("failed to write {}", to.display()))?;
                }
            }
        }
    }
    Ok(())
}

/// CPU weight of the test bed relative to a single thread outside it: one unit each for the six
/// nodes, the control plane and the network.
///
/// With the default weight, the whole cluster gets a fraction of the CPU time of the benchmark
/// clients, and stalls for tenths of a second in every failover.
const CPU_WEIGHT_FACTOR: u32 = 8;

fn raise_cpu_weight(dir: &Path) -> Result<()> {
    for (file, default_weight) in [("cpu.shares", 1024), ("cpu.weight", 100)] {
        let path = dir.join(file);
        if path.exists() {
            fs::write(&path, (default_weight * CPU_WEIGHT_FACTOR).to_string())
                .with_context(|| format!("failed to write {}", path.display()))?;
        }
    }
    Ok(())
}

/// Name of the cgroup for processes outside containers: one for the control plane, and one per
/// node.
pub const SYSTEM: &str = "system";
/// Name of the cgroup for the relay that adds latency between regions.
pub const NETWORK: &str = "network";

/// Enables all controllers of a v2 cgroup for its children. Failures are ignored, because the
/// kubelet reports any missing controller that it needs.
fn enable_subtree_controllers(dir: &Path) {
    let controllers = fs::read_to_string(dir.join("cgroup.controllers")).unwrap_or_default();
    for controller in controllers.split_whitespace() {
        let _ = fs::write(dir.join("cgroup.subtree_control"), format!("+{controller}"));
    }
}

/// Returns the cgroup for a node's system daemons. They share CPU with that node's containers, as
/// on a separate machine, so that a node that handles a lost pod does not starve the other nodes.
#[must_use]
pub fn node_system_cgroup(node: &Node) -> String {
    format!("{}/{SYSTEM}", node.name)
}

/// Returns the `cgroup.procs` files, one per hierarchy, to which a process writes its PID to join
/// `group`.
pub fn procs_files(group: &str) -> Result<Vec<PathBuf>> {
    Ok(hierarchies()?
        .into_iter()
        .map(|h| h.mount.join(CGROUP).join(group).join("cgroup.procs"))
        .collect())
}

/// Returns the cgroup directory `root` and all its descendants, children first.
fn subtree_dirs(root: &Path) -> Vec<PathBuf> {
    let mut dirs = Vec::new();
    if let Ok(entries) = fs::read_dir(root) {
        for entry in entries.flatten() {
            if entry.file_type().is_ok_and(|t| t.is_dir()) {
                dirs.extend(subtree_dirs(&entry.path()));
            }
        }
        dirs.push(root.to_owned());
    }
    dirs
}

/// Returns the directories of all existing test bed cgroups, children first.
pub fn list_all() -> Result<Vec<PathBuf>> {
    Ok(hierarchies()?
        .iter()
        .flat_map(|h| subtree_dirs(&h.mount.join(CGROUP)))
        .collect())
}

/// Returns the PIDs of all processes in the test bed's cgroups.
pub fn processes() -> Result<BTreeSet<i32>> {
    Ok(list_all()?.iter().flat_map(|f| member_pids(f)).collect())
}

fn member_pids(dir: &Path) -> Vec<i32> {
    let text = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    text.lines()
        .filter_map(|l| l.trim().parse().ok())
        .filter(|pid| *pid > 0)
        .collect()
}

/// Kills every test bed process and removes the cgroups. Fails if any remain after ten seconds.
pub fn destroy() -> Result<()> {
    let start = Instant::now();
    let own_pid = i32::try_from(std::process::id()).unwrap_or_default();
    loop {
        for dir in list_all()? {
            set_frozen(&dir, false)?;
        }
        for pid in processes()?.into_iter().filter(|p| *p != own_pid) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        for dir in list_all()? {
            let _ = fs::remove_dir(&dir);
        }
        let remaining_dirs = list_all()?;
        if remaining_dirs.is_empty() {
            return Ok(());
        }
        if start.elapsed() > Duration::from_secs(10) {
            anyhow::bail!(
                "failed to remove the cgroups {remaining_dirs:?}; remaining processes: {:?}",
                processes()?
            );
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns a pod's cgroup directories, one per hierarchy that has a freezer. If none has a freezer,
/// returns a single directory from any hierarchy.
fn pod_dirs(uid: &str) -> Result<Vec<PathBuf>> {
    let name = format!("pod{uid}");
    let dirs: Vec<_> = list_all()?
        .into_iter()
        .filter(|f| f.file_name().is_some_and(|n| n.to_string_lossy() == name))
        .collect();
    let freezers: Vec<_> = dirs
        .iter()
        .filter(|f| freezer_file(f).is_some())
        .cloned()
        .collect();
    Ok(if freezers.is_empty() {
        dirs.into_iter().take(1).collect()
    } else {
        freezers
    })
}

/// Returns the cgroup's freezer control file, and whether the cgroup is v2.
fn freezer_file(dir: &Path) -> Option<(PathBuf, bool)> {
    let (v1, v2) = (dir.join("freezer.state"), dir.join("cgroup.freeze"));
    if v1.exists() {
        Some((v1, false))
    } else if v2.exists() && dir.join("memory.max").exists() {
        // In a hybrid setup, the v2 hierarchy holds no containers.
        Some((v2, true))
    } else {
        None
    }
}

fn set_frozen(dir: &Path, frozen: bool) -> Result<()> {
    let Some((file, unified)) = freezer_file(dir) else {
        return Ok(());
    };
    let value = match (unified, frozen) {
        (true, true) => "1",
        (true, false) => "0",
        (false, true) => "FROZEN",
        (false, false) => "THAWED",
    };
    match fs::write(&file, value) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other.with_context(|| format!("failed to write {value} to {}", file.display())),
    }
}

/// Freezes or thaws all processes of a pod, and waits up to ten seconds for the change. Falls back
/// to SIGSTOP and SIGCONT if there is no freezer.
pub async fn freeze_pod(uid: &str, frozen: bool) -> Result<()> {
    let dirs = pod_dirs(uid)?;
    anyhow::ensure!(
        !dirs.is_empty(),
        "pod {uid} is not running (it has no cgroup)"
    );
    for dir in dirs {
        if freezer_file(&dir).is_some() {
            let start = Instant::now();
            loop {
                set_frozen(&dir, frozen)?;
                if has_freezer_state(&dir, frozen) {
                    break;
                }
                anyhow::ensure!(
                    start.elapsed() < Duration::from_secs(10),
                    "timed out after 10 s waiting for cgroup {} to freeze or thaw",
                    dir.display()
                );
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        } else {
            let signal = if frozen {
                Signal::SIGSTOP
            } else {
                Signal::SIGCONT
            };
            for pid in subtree_dirs(&dir).iter().flat_map(|f| member_pids(f)) {
                kill(Pid::from_raw(pid), signal)
                    .with_context(|| format!("failed to send {signal} to process {pid}"))?;
            }
        }
    }
    Ok(())
}

/// Returns the PIDs of a pod, including its pause container. Empty if the pod is not running.
pub fn pod_processes(uid: &str) -> Result<BTreeSet<i32>> {
    let roots = pod_dirs(uid)?;
    Ok(roots
        .iter()
        .flat_map(|f| subtree_dirs(f))
        .flat_map(|f| member_pids(&f))
        .collect())
}

fn has_freezer_state(dir: &Path, frozen: bool) -> bool {
    let state = fs::read_to_string(dir.join("freezer.state")).unwrap_or_default();
    if state.is_empty() {
        let events = fs::read_to_string(dir.join("cgroup.events")).unwrap_or_default();
        return events.contains("frozen 1") == frozen;
    }
    (state.trim() == "FROZEN") == frozen
}

/// Returns the UIDs of the frozen pods.
pub fn frozen_pods() -> Result<BTreeSet<String>> {
    let mut uids = BTreeSet::new();
    for dir in list_all()? {
        let Some(name) = dir.file_name().and_then(|n| n.to_str()) else {
            continue;
        };
        let Some(uid) = name.strip_prefix("pod") else {
            continue;
        };
        let stopped = match freezer_file(&dir) {
            Some(_) => has_freezer_state(&dir, true),
            None => {
                let pids: Vec<_> = subtree_dirs(&dir)
                    .iter()
                    .flat_map(|f| member_pids(f))
                    .collect();
                !pids.is_empty() && pids.iter().all(|p| is_stopped(*p))
            }
        };
        if stopped && uid.len() == 36 {
            uids.insert(uid.to_owned());
        }
    }
    Ok(uids)
}

/// Returns whether a process has been stopped by a signal.
pub fn is_stopped(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit(") ")
        .next()
        .is_some_and(|rest| rest.starts_with('T'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_v1_and_v2_hierarchies() {
        let text = "cgroup2 /sys/fs/cgroup cgroup2 rw 0 0\nproc /proc proc rw 0 0\n";
        assert_eq!(
            parse_mounts(text),
            [Hierarchy {
                mount: "/sys/fs/cgroup".into(),
                unified: true
            }]
        );
        let text = "cgroup /sys/fs/cgroup/memory cgroup rw,memory 0 0\n\
                    cgroup /sys/fs/cgroup/memory cgroup rw,memory 0 0\n\
                    cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n\
                    cgroup /elsewhere/cpu cgroup rw,cpu 0 0\n";
        let mounts = parse_mounts(text);
        assert_eq!(mounts.len(), 2);
        assert!(!mounts[0].unified && mounts[1].unified);
    }
}
