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
    let mut found: Vec<Hierarchy> = Vec::new();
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
        if mount.starts_with("/sys/fs/cgroup") && !found.iter().any(|h| h.mount == mount) {
            found.push(Hierarchy { mount, unified });
        }
    }
    found
}

fn hierarchies() -> Result<Vec<Hierarchy>> {
    Ok(parse_mounts(
        &fs::read_to_string("/proc/mounts").context("failed to read /proc/mounts")?,
    ))
}

/// Creates the cgroup `domicile-testbed/NAME` in every hierarchy. `name` may be a nested path.
pub fn create(name: &str) -> Result<()> {
    for h in hierarchies()? {
        let mut folder = h.mount.clone();
        for part in std::iter::once(CGROUP).chain(name.split('/')) {
            let parent = folder.clone();
            folder.push(part);
            if h.unified {
                hand_down(&parent);
            }
            fs::create_dir_all(&folder)
                .with_context(|| format!("failed to create the cgroup {}", folder.display()))?;
            if part == CGROUP {
                weigh(&folder)?;
            }
            // A new v1 cpuset is empty and accepts no processes until it has CPUs and memory nodes.
            for file in ["cpuset.cpus", "cpuset.mems"] {
                let (from, to) = (parent.join(file), folder.join(file));
                if !h.unified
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
const PARTS: u32 = 8;

fn weigh(folder: &Path) -> Result<()> {
    for (file, one) in [("cpu.shares", 1024), ("cpu.weight", 100)] {
        let path = folder.join(file);
        if path.exists() {
            fs::write(&path, (one * PARTS).to_string())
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
fn hand_down(folder: &Path) {
    let controllers = fs::read_to_string(folder.join("cgroup.controllers")).unwrap_or_default();
    for c in controllers.split_whitespace() {
        let _ = fs::write(folder.join("cgroup.subtree_control"), format!("+{c}"));
    }
}

/// Returns the cgroup for a node's system daemons. They share CPU with that node's containers, as
/// on a separate machine, so that a node that handles a lost pod does not starve the other nodes.
#[must_use]
pub fn system_of(node: &Node) -> String {
    format!("{}/{SYSTEM}", node.name)
}

/// Returns the `cgroup.procs` files, one per hierarchy, to which a process writes its PID to join
/// `group`.
pub fn procs(group: &str) -> Result<Vec<PathBuf>> {
    Ok(hierarchies()?
        .into_iter()
        .map(|h| h.mount.join(CGROUP).join(group).join("cgroup.procs"))
        .collect())
}

/// Returns the cgroup directory `root` and all its descendants, children first.
fn folders(top: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    if let Ok(entries) = fs::read_dir(top) {
        for e in entries.flatten() {
            if e.file_type().is_ok_and(|t| t.is_dir()) {
                found.extend(folders(&e.path()));
            }
        }
        found.push(top.to_owned());
    }
    found
}

/// Returns the directories of all existing test bed cgroups, children first.
pub fn remaining() -> Result<Vec<PathBuf>> {
    Ok(hierarchies()?
        .iter()
        .flat_map(|h| folders(&h.mount.join(CGROUP)))
        .collect())
}

/// Returns the PIDs of all processes in the test bed's cgroups.
pub fn processes() -> Result<BTreeSet<i32>> {
    Ok(remaining()?.iter().flat_map(|f| members(f)).collect())
}

fn members(folder: &Path) -> Vec<i32> {
    let text = fs::read_to_string(folder.join("cgroup.procs")).unwrap_or_default();
    text.lines()
        .filter_map(|l| l.trim().parse().ok())
        .filter(|pid| *pid > 0)
        .collect()
}

/// Kills every test bed process and removes the cgroups. Fails if any remain after ten seconds.
pub fn destroy() -> Result<()> {
    let start = Instant::now();
    let me = i32::try_from(std::process::id()).unwrap_or_default();
    loop {
        for folder in remaining()? {
            set_frozen(&folder, false)?;
        }
        for pid in processes()?.into_iter().filter(|p| *p != me) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        for folder in remaining()? {
            let _ = fs::remove_dir(&folder);
        }
        let left = remaining()?;
        if left.is_empty() {
            return Ok(());
        }
        if start.elapsed() > Duration::from_secs(10) {
            anyhow::bail!(
                "failed to remove the cgroups {left:?}; remaining processes: {:?}",
                processes()?
            );
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns a pod's cgroup directories, one per hierarchy that has a freezer. If none has a freezer,
/// returns a single directory from any hierarchy.
fn pod_folders(uid: &str) -> Result<Vec<PathBuf>> {
    let name = format!("pod{uid}");
    let all: Vec<_> = remaining()?
        .into_iter()
        .filter(|f| f.file_name().is_some_and(|n| n.to_string_lossy() == name))
        .collect();
    let freezers: Vec<_> = all
        .iter()
        .filter(|f| freezer_file(f).is_some())
        .cloned()
        .collect();
    Ok(if freezers.is_empty() {
        all.into_iter().take(1).collect()
    } else {
        freezers
    })
}

/// Returns the cgroup's freezer control file, and whether the cgroup is v2.
fn freezer_file(folder: &Path) -> Option<(PathBuf, bool)> {
    let (v1, v2) = (folder.join("freezer.state"), folder.join("cgroup.freeze"));
    if v1.exists() {
        Some((v1, false))
    } else if v2.exists() && folder.join("memory.max").exists() {
        // In a hybrid setup, the v2 hierarchy holds no containers.
        Some((v2, true))
    } else {
        None
    }
}

fn set_frozen(folder: &Path, frozen: bool) -> Result<()> {
    let Some((file, unified)) = freezer_file(folder) else {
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
    let folders_of_pod = pod_folders(uid)?;
    anyhow::ensure!(
        !folders_of_pod.is_empty(),
        "pod {uid} is not running (it has no cgroup)"
    );
    for folder in folders_of_pod {
        if freezer_file(&folder).is_some() {
            let start = Instant::now();
            loop {
                set_frozen(&folder, frozen)?;
                if is_settled(&folder, frozen) {
                    break;
                }
                anyhow::ensure!(
                    start.elapsed() < Duration::from_secs(10),
                    "timed out after 10 s waiting for cgroup {} to freeze or thaw",
                    folder.display()
                );
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        } else {
            let signal = if frozen {
                Signal::SIGSTOP
            } else {
                Signal::SIGCONT
            };
            for pid in folders(&folder).iter().flat_map(|f| members(f)) {
                kill(Pid::from_raw(pid), signal)
                    .with_context(|| format!("failed to send {signal} to process {pid}"))?;
            }
        }
    }
    Ok(())
}

/// Returns the PIDs of a pod, including its pause container. Empty if the pod is not running.
pub fn pod_processes(uid: &str) -> Result<BTreeSet<i32>> {
    let top = pod_folders(uid)?;
    Ok(top
        .iter()
        .flat_map(|f| folders(f))
        .flat_map(|f| members(&f))
        .collect())
}

fn is_settled(folder: &Path, frozen: bool) -> bool {
    let state = fs::read_to_string(folder.join("freezer.state")).unwrap_or_default();
    if state.is_empty() {
        let events = fs::read_to_string(folder.join("cgroup.events")).unwrap_or_default();
        return events.contains("frozen 1") == frozen;
    }
    (state.trim() == "FROZEN") == frozen
}

/// Returns the UIDs of the frozen pods.
pub fn frozen_pods() -> Result<BTreeSet<String>> {
    let mut uids = BTreeSet::new();
    for folder in remaining()? {
        let Some(name) = folder.file_name().and_then(|n| n.to_str()) else {
            continue;
        };
        let Some(uid) = name.strip_prefix("pod") else {
            continue;
        };
        let stopped = match freezer_file(&folder) {
            Some(_) => is_settled(&folder, true),
            None => {
                let pids: Vec<_> = folders(&folder).iter().flat_map(|f| members(f)).collect();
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
pub(crate) fn is_stopped(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit(") ")
        .next()
        .is_some_and(|rest| rest.starts_with('T'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_hierarchies_are_found() {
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
        let found = parse_mounts(text);
        assert_eq!(found.len(), 2);
        assert!(!found[0].unified && found[1].unified);
    }
}
