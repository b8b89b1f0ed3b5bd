//! Finds and removes what the test bed leaves in locations that it shares with the host: mounts,
//! shim sockets, CNI caches and log symlinks.
//!
//! Removal is limited to entries that can be attributed to the test bed, and to stale sockets.

use crate::cgroups;
use crate::layout::Layout;
use crate::net;
use crate::run::run;
use crate::topology::SUPERNET;
use anyhow::{Context, Result};
use nix::mount::{MntFlags, umount2};
use std::fs;
use std::path::{Path, PathBuf};

const SHIM_SOCKETS: &str = "/run/containerd/s";
const CNI_RESULTS: &str = "/var/lib/cni/results";
const CONTAINER_LOGS: &str = "/var/log/containers";
const DEVICE_PLUGINS: &str = "/var/lib/kubelet/device-plugins";

/// Directories that the components create outside the state directory, innermost first.
pub const SHARED_DIRS: [&str; 8] = [
    SHIM_SOCKETS,
    "/run/containerd",
    CNI_RESULTS,
    "/var/lib/cni/cache",
    "/var/lib/cni",
    CONTAINER_LOGS,
    DEVICE_PLUGINS,
    "/var/lib/kubelet",
];

/// Parses text in the format of `/proc/self/mountinfo` and returns the mount points under `dir`,
/// most recent first.
fn mounts_below(mountinfo: &str, dir: &Path) -> Vec<PathBuf> {
    let mut mount_points: Vec<_> = mountinfo
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .map(|point| PathBuf::from(unescape(point)))
        .filter(|point| point.starts_with(dir))
        .collect();
    mount_points.reverse();
    mount_points
}

/// Decodes the three-digit octal escapes that the kernel uses for whitespace and backslashes.
fn unescape(text: &str) -> String {
    let mut parts = text.split('\\');
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part
            .get(..3)
            .and_then(|digits| u8::from_str_radix(digits, 8).ok())
        {
            Some(byte) => {
                out.push(char::from(byte));
                out.push_str(&part[3..]);
            }
            None => {
                out.push('\\');
                out.push_str(part);
            }
        }
    }
    out
}

fn mounts(layout: &Layout) -> Result<Vec<PathBuf>> {
    let text = fs::read_to_string("/proc/self/mountinfo").context("failed to read the mounts")?;
    Ok(mounts_below(&text, layout.root()))
}

/// Unmounts everything under the state directory.
pub fn unmount(layout: &Layout) -> Result<()> {
    // Mounts can be stacked, so repeat until none is left.
    for _ in 0..20 {
        let points = mounts(layout)?;
        if points.is_empty() {
            return Ok(());
        }
        for point in points {
            match umount2(&point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
                Ok(()) | Err(nix::errno::Errno::EINVAL | nix::errno::Errno::ENOENT) => {}
                Err(e) => {
                    return Err(e)
                        .with_context(|| format!("failed to unmount {}", point.display()));
                }
            }
        }
    }
    anyhow::bail!("failed to unmount {:?}", mounts(layout)?)
}

fn list_dir(dir: &str) -> Vec<PathBuf> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|e| e.path())
        .collect()
}

/// Returns the shim and kubelet sockets that no longer have a listener.
fn stale_sockets() -> Vec<PathBuf> {
    let is_stale = |p: &PathBuf| {
        std::os::unix::net::UnixStream::connect(p)
            .is_err_and(|e| e.kind() == std::io::ErrorKind::ConnectionRefused)
    };
    let sockets = list_dir(SHIM_SOCKETS)
        .into_iter()
        .chain(list_dir(DEVICE_PLUGINS));
    sockets.filter(is_stale).collect()
}

/// Returns the cached CNI results of pods whose network namespaces were in the state directory.
fn cni_results(layout: &Layout) -> Vec<PathBuf> {
    let root = format!("\"{}/", layout.root().display());
    let belongs_to_testbed =
        |p: &PathBuf| fs::read_to_string(p).is_ok_and(|text| text.contains(&root));
    list_dir(CNI_RESULTS)
        .into_iter()
        .filter(belongs_to_testbed)
        .collect()
}

fn log_links(layout: &Layout) -> Vec<PathBuf> {
    let belongs_to_testbed =
        |p: &PathBuf| fs::read_link(p).is_ok_and(|target| target.starts_with(layout.root()));
    list_dir(CONTAINER_LOGS)
        .into_iter()
        .filter(belongs_to_testbed)
        .collect()
}

async fn routes() -> Result<Vec<String>> {
    let output = run(&["ip", "-o", "route", "show", SUPERNET]).await?;
    Ok(output.lines().map(str::to_owned).collect())
}

/// Removes the files and routes that the components left outside the state directory.
pub async fn remove_shared(layout: &Layout) -> Result<()> {
    for path in stale_sockets()
        .into_iter()
        .chain(cni_results(layout))
        .chain(log_links(layout))
    {
        fs::remove_file(&path).with_context(|| format!("failed to remove {}", path.display()))?;
    }
    for route in routes().await? {
        let route_args: Vec<_> = route.split_whitespace().collect();
        run(&[&["ip", "route", "del"], &route_args[..]].concat()).await?;
    }
    Ok(())
}

/// Describes the component processes whose arguments refer to this state directory, in any cgroup.
fn processes(layout: &Layout) -> Vec<String> {
    let root = layout.root().display().to_string();
    let component_names = [
        "etcd",
        "kube-",
        "kubelet",
        "containerd",
        "testbed",
        "runc",
        "sh",
    ];
    let own_pid = std::process::id();
    let mut leftovers = Vec::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry
            .file_name()
            .to_str()
            .and_then(|n| n.parse::<u32>().ok())
        else {
            continue;
        };
        let raw = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let argv: Vec<_> = raw
            .split(|b| *b == 0)
            .map(String::from_utf8_lossy)
            .collect();
        let binary = argv
            .first()
            .and_then(|p| p.rsplit('/').next())
            .unwrap_or_default();
        let is_component = component_names
            .iter()
            .any(|o| binary == *o || (*o != "sh" && binary.starts_with(o)));
        if pid != own_pid
            && is_component
            && argv
                .iter()
                .skip(1)
                .any(|arg| arg.contains(&format!("{root}/")))
        {
            leftovers.push(format!("process {pid}: {}", argv.join(" ").trim()));
        }
    }
    leftovers
}

/// Describes every test bed resource that exists on the host. The list should be empty after
/// `down`.
pub async fn list(layout: &Layout) -> Result<Vec<String>> {
    let mut leftovers = processes(layout);
    leftovers.extend(
        cgroups::processes()?
            .into_iter()
            .map(|p| format!("process {p} in a test bed cgroup")),
    );
    leftovers.extend(
        mounts(layout)?
            .into_iter()
            .map(|p| format!("mount {}", p.display())),
    );
    leftovers.extend(
        net::namespaces()
            .into_iter()
            .map(|n| format!("network namespace {n}")),
    );
    leftovers.extend(net::links().into_iter().map(|l| format!("link {l}")));
    leftovers.extend(routes().await?.into_iter().map(|r| format!("route {r}")));
    leftovers.extend(
        cgroups::list_all()?
            .into_iter()
            .map(|p| format!("cgroup {}", p.display())),
    );
    for path in stale_sockets()
        .into_iter()
        .chain(cni_results(layout))
        .chain(log_links(layout))
    {
        leftovers.push(format!("file {}", path.display()));
    }
    if layout.root().exists() {
        leftovers.push(format!("directory {}", layout.root().display()));
    }
    Ok(leftovers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_only_mounts_under_directory_innermost_first() {
        let text = "1 0 8:1 / / rw - ext4 /dev/vda rw\n\
                    2 1 0:5 / /state/nodes/w1 rw - tmpfs tmpfs rw\n\
                    3 1 0:5 / /state/nodes/w1/a\\040b rw - tmpfs tmpfs rw\n\
                    4 1 0:5 / /statement rw - tmpfs tmpfs rw\n";
        let mount_points = mounts_below(text, Path::new("/state"));
        assert_eq!(
            mount_points,
            [
                PathBuf::from("/state/nodes/w1/a b"),
                PathBuf::from("/state/nodes/w1")
            ]
        );
    }
}
