//! Defines the paths in the test bed's state directory and cache directory.
//!
//! `testbed down` deletes the state directory and keeps the cache directory.

use crate::topology::{Cluster, Region};
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};

/// The environment variable that overrides the state directory.
pub const STATE_ENV: &str = "DOMICILE_TESTBED_DIR";

/// The subdirectory that holds the state directories of per-region clusters.
const CLUSTERS_DIR: &str = "clusters";

/// The state directory of a test bed, or of one of its clusters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    root: PathBuf,
    cluster: Cluster,
}

impl Layout {
    /// Returns the layout of this host's test bed.
    #[must_use]
    pub fn system() -> Self {
        let root = std::env::var_os(STATE_ENV)
            .filter(|v| !v.is_empty())
            .map_or_else(|| PathBuf::from("/var/lib/domicile-testbed"), PathBuf::from);
        Self {
            root,
            cluster: Cluster::ALL_REGIONS,
        }
    }

    /// Returns the layout rooted at `root`, which is a custom state directory or the root of a
    /// layout from [`Layout::for_cluster`].
    #[must_use]
    pub fn at(root: &Path) -> Self {
        let name = root.file_name().and_then(|name| name.to_str());
        let parent = root.parent().and_then(Path::file_name);
        let region = name.filter(|_| parent == Some(CLUSTERS_DIR.as_ref()));
        let cluster = region.and_then(Region::find).map(Cluster::for_region);
        Self {
            root: root.to_owned(),
            cluster: cluster.unwrap_or(Cluster::ALL_REGIONS),
        }
    }

    /// Returns the layout of one of this test bed's clusters.
    #[must_use]
    pub fn for_cluster(&self, cluster: Cluster) -> Self {
        let testbed_root = self.testbed_root();
        let root = match cluster.region {
            Some(region) => testbed_root.join(CLUSTERS_DIR).join(region.name),
            None => testbed_root.to_owned(),
        };
        Self { root, cluster }
    }

    /// Returns the cluster that this directory belongs to.
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        self.cluster
    }

    /// Returns the state directory of the whole test bed.
    fn testbed_root(&self) -> &Path {
        let levels_up = if self.cluster.region.is_some() { 2 } else { 0 };
        self.root.ancestors().nth(levels_up).unwrap_or(&self.root)
    }

    /// The file that records how the regions are divided into clusters.
    #[must_use]
    pub fn shape_file(&self) -> PathBuf {
        self.testbed_root().join("shape.json")
    }

    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The administrator's kubeconfig.
    #[must_use]
    pub fn kubeconfig(&self) -> PathBuf {
        self.root.join("kubeconfig")
    }

    /// The directory for keys, certificates and the components' kubeconfigs.
    #[must_use]
    pub fn pki(&self) -> PathBuf {
        self.root.join("pki")
    }

    /// The directory with one log file per component.
    #[must_use]
    pub fn logs(&self) -> PathBuf {
        self.root.join("log")
    }

    /// The directory with one PID file per daemon.
    #[must_use]
    pub fn pids(&self) -> PathBuf {
        self.root.join("pid")
    }

    /// The etcd data directory.
    #[must_use]
    pub fn etcd(&self) -> PathBuf {
        self.root.join("etcd")
    }

    /// A node's state directory.
    #[must_use]
    pub fn node(&self, node: &str) -> PathBuf {
        self.root.join("nodes").join(node)
    }

    /// The directory that holds a node's volumes.
    #[must_use]
    pub fn volumes(&self, node: &str) -> PathBuf {
        self.node(node).join("volumes")
    }

    /// The socket of a node's containerd.
    #[must_use]
    pub fn containerd_socket(&self, node: &str) -> PathBuf {
        self.node(node).join("run/containerd.sock")
    }

    /// The file that records the active network partitions and latencies.
    #[must_use]
    pub fn faults_file(&self) -> PathBuf {
        self.testbed_root().join("faults.json")
    }

    /// The file that records the host state that `up` found and `down` restores.
    #[must_use]
    pub fn restore_file(&self) -> PathBuf {
        self.testbed_root().join("restore.json")
    }

    /// The copy of the `testbed` binary that the test bed's own daemons run.
    #[must_use]
    pub fn testbed_binary(&self) -> PathBuf {
        self.testbed_root().join("testbed")
    }

    /// The marker file that shows that `up` has finished.
    #[must_use]
    pub fn completion_marker(&self) -> PathBuf {
        self.testbed_root().join("complete")
    }
}

/// Returns the cache directory for built binaries and images, which survives `down`.
pub fn cache_dir() -> Result<PathBuf> {
    let base = match std::env::var_os("XDG_CACHE_HOME").filter(|v| !v.is_empty()) {
        Some(dir) => PathBuf::from(dir),
        None => PathBuf::from(
            std::env::var_os("HOME").context("neither XDG_CACHE_HOME nor HOME is set")?,
        )
        .join(".cache"),
    };
    Ok(base.join("domicile"))
}

/// Writes a file through a temporary file and a rename, so that readers never see partial content.
/// Creates missing parent directories.
pub fn write_atomically(path: &Path, content: &[u8]) -> Result<()> {
    let dir = path
        .parent()
        .with_context(|| format!("{} has no parent directory", path.display()))?;
    std::fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let temporary = temporary_path(path);
    std::fs::write(&temporary, content)
        .and_then(|()| std::fs::rename(&temporary, path))
        .with_context(|| format!("failed to write {}", path.display()))
}

/// Returns a temporary path next to `path` that is unique to this process.
#[must_use]
pub fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".tmp{}", std::process::id()));
    path.with_file_name(name)
}
