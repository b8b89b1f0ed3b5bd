//! Provides and caches the binaries that the test bed runs, such as Kubernetes, etcd and Helm.
//!
//! Each tool is one release of one project, either downloaded as an official archive (`release`) or
//! built from source (`build`). A tool is added to the cache atomically.

mod build;
mod release;

use crate::layout::cache_dir;
use crate::run::print_status;
use anyhow::{Context, Result};
use nix::fcntl::{Flock, FlockArg};
use sha2::{Digest, Sha256};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The binaries of one release of a project.
#[derive(Clone, Copy, Debug)]
pub struct Tool {
    name: &'static str,
    version: &'static str,
    /// The name of each binary and the Go package it is built from. A package that starts with a
    /// dot is relative to `e2e/testbed/tools/programs`.
    binaries: &'static [(&'static str, &'static str)],
}

pub const KUBERNETES: Tool = Tool {
    name: "kubernetes",
    version: "v1.37.2",
    binaries: &[
        ("kube-apiserver", "./kubernetes"),
        ("kube-controller-manager", "./kubernetes"),
        ("kube-scheduler", "./kubernetes"),
        ("kube-proxy", "./kubernetes"),
        ("kubelet", "./kubernetes"),
        ("kubectl", "k8s.io/kubernetes/cmd/kubectl"),
    ],
};
pub const ETCD: Tool = Tool {
    name: "etcd",
    version: "v3.7.4",
    binaries: &[("etcd", "./etcd")],
};
pub const COREDNS: Tool = Tool {
    name: "coredns",
    version: "v1.15.0",
    binaries: &[("coredns", "./coredns")],
};
pub const HELM: Tool = Tool {
    name: "helm",
    version: "v4.3.1",
    binaries: &[("helm", "helm.sh/helm/v4/cmd/helm")],
};
pub const METRICS_SERVER: Tool = Tool {
    name: "metrics-server",
    version: "v0.9.0",
    binaries: &[(
        "metrics-server",
        "sigs.k8s.io/metrics-server/cmd/metrics-server",
    )],
};
/// kwok, which simulates nodes. Its stage definitions are in `stages.yaml` next to the binary.
pub const KWOK: Tool = Tool {
    name: "kwok",
    version: "v0.8.0",
    binaries: &[("kwok", "sigs.k8s.io/kwok/cmd/kwok")],
};

/// Acquires the lock that serializes builds. The lock is released on drop.
pub async fn build_lock() -> Result<Flock<fs::File>> {
    lock(&cache_dir()?.join("build.lock"), "another build").await
}

/// Acquires an exclusive file lock. If the lock is taken, prints that it is waiting for `holder`.
pub async fn lock(path: &Path, holder: &str) -> Result<Flock<fs::File>> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    }
    let file =
        fs::File::create(path).with_context(|| format!("failed to create {}", path.display()))?;
    let file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(guard) => return Ok(guard),
        Err((file, _)) => file,
    };
    print_status(
        "...",
        &format!("waiting for {holder} to finish ({})", path.display()),
        None,
    );
    tokio::task::spawn_blocking(move || {
        Flock::lock(file, FlockArg::LockExclusive)
            .map_err(|(_, e)| anyhow::Error::from(e).context("failed to acquire a lock"))
    })
    .await
    .context("failed to wait for a lock")?
}

impl Tool {
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the name of the tool's cache directory.
    ///
    /// The key depends on the version and on our own sources. It does not depend on library
    /// versions, because a release is the same whether it was downloaded or built.
    #[must_use]
    pub fn cache_key(&self) -> String {
        let mut hash = Sha256::new();
        hash.update(std::env::consts::ARCH);
        for (name, package) in self.binaries {
            let source = build::local_source(package).unwrap_or_default();
            for part in [*name, *package, source] {
                hash.update(part.len().to_le_bytes());
                hash.update(part);
            }
        }
        let digest = hex::encode(hash.finalize());
        format!("{}-{}-{}", self.name, self.version, &digest[..12])
    }

    fn dir(&self) -> Result<PathBuf> {
        Ok(cache_dir()?.join("bin").join(self.cache_key()))
    }

    /// Returns the cache path of one of the tool's binaries, which need not exist yet.
    pub fn path(&self, binary: &str) -> Result<PathBuf> {
        Ok(self.dir()?.join(binary))
    }

    #[must_use]
    pub fn is_cached(&self) -> bool {
        self.dir().is_ok_and(|f| f.is_dir())
    }
}

/// Returns the cache path of a binary of any tool. Fails if no tool provides that binary.
pub fn binary_path(binary: &str) -> Result<PathBuf> {
    let tools = [KUBERNETES, ETCD, COREDNS, HELM, METRICS_SERVER, KWOK];
    let provides_binary = |tool: &&Tool| tool.binaries.iter().any(|(name, _)| *name == binary);
    let tool = tools
        .iter()
        .find(provides_binary)
        .with_context(|| format!("the test bed does not provide a binary named {binary}"))?;
    tool.path(binary)
}

/// Downloads or builds the tools that are not cached yet.
pub async fn ensure(tools: &[Tool]) -> Result<()> {
    let missing = |tools: &[Tool]| -> Vec<Tool> {
        let missing = tools.iter().filter(|t| !t.is_cached());
        missing.copied().collect()
    };
    if missing(tools).is_empty() {
        return Ok(());
    }
    let _lock = lock(&cache_dir()?.join("programs.lock"), "another build").await?;
    let pending = missing(tools);
    remove_staging_dirs(&cache_dir()?.join("bin"));
    release::fetch(&pending).await?;
    let pending = missing(&pending);
    if pending.is_empty() {
        return Ok(());
    }
    let start = Instant::now();
    build::build(&pending).await?;
    let names: Vec<_> = pending.iter().map(Tool::name).collect();
    print_status(
        "ok",
        &format!("built {}", names.join(", ")),
        Some(start.elapsed()),
    );
    Ok(())
}

/// Creates an empty staging directory next to the tool's cache directory. `install_staged` renames
/// it into place.
fn create_staging_dir(tool: &Tool) -> Result<PathBuf> {
    let dir = cache_dir()?
        .join("bin")
        .join(format!("{}.unfinished", tool.cache_key()));
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
    Ok(dir)
}

fn install_staged(tool: &Tool, staging_dir: &Path) -> Result<()> {
    let dir = tool.dir()?;
    fs::rename(staging_dir, &dir)
        .with_context(|| format!("failed to move {} into place", dir.display()))
}

/// Removes the staging directories that interrupted builds left behind.
fn remove_staging_dirs(bin: &Path) {
    for entry in fs::read_dir(bin).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().ends_with(".unfinished") {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_key_depends_on_version_and_sources() {
        assert!(KUBERNETES.cache_key().starts_with("kubernetes-v1.37.2-"));
        let other = Tool {
            binaries: &[("etcd", "./coredns")],
            ..ETCD
        };
        assert_ne!(other.cache_key(), ETCD.cache_key());
        assert_eq!(ETCD.cache_key(), ETCD.cache_key());
    }

    #[test]
    fn finds_binary_by_name() {
        assert_eq!(binary_path("helm").unwrap(), HELM.path("helm").unwrap());
        assert!(
            binary_path("tiller")
                .unwrap_err()
                .to_string()
                .contains("tiller")
        );
    }
}
