//! Builds the seed: a containerd root directory with the images already unpacked, from which each
//! node's root is cloned.
//!
//! Unpacking the same layers on every node takes 20 seconds, and hard-linking them takes one. Files
//! that containerd never modifies (layers and blobs) are linked, and its databases are copied. A
//! seed is cached under a hash of its inputs and is immutable.

use crate::cgroups;
use crate::containerd::{containerd_config, wait_for_containerd};
use crate::daemon::{self, Daemon};
use crate::images::Archives;
use crate::layout::{Layout, cache_dir, write_atomically};
use crate::run::{run, succeeds, wait_until};
use crate::tools::build_lock;
use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const DAEMON_NAME: &str = "seed-containerd";

/// Returns the seed directory for these archives, building it unless it is cached.
pub async fn ensure(layout: &Layout, archives: &Archives) -> Result<PathBuf> {
    let mut hash = Sha256::new();
    // Archive names include a hash of their inputs. The on-disk format can differ between
    // containerd versions.
    hash.update(run(&["containerd", "--version"]).await?);
    for archive in archives.paths() {
        hash.update(archive.file_name().unwrap_or_default().as_encoded_bytes());
    }
    let seed_dir = cache_dir()?
        .join("img")
        .join(format!("seed-{}", &hex::encode(hash.finalize())[..12]));
    if seed_dir.is_dir() {
        return Ok(seed_dir);
    }
    let _lock = build_lock().await?;
    let work_dir = cache_dir()?.join("img/seed.unfinished");
    if work_dir.exists() {
        fs::remove_dir_all(&work_dir)
            .with_context(|| format!("failed to remove {}", work_dir.display()))?;
    }
    fs::create_dir_all(&work_dir)
        .with_context(|| format!("failed to create {}", work_dir.display()))?;
    let result = import_archives(layout, archives, &work_dir).await;
    daemon::stop(layout, DAEMON_NAME, Duration::from_secs(10)).await?;
    result?;
    fs::rename(work_dir.join("containerd"), &seed_dir)
        .with_context(|| format!("failed to move {} into place", seed_dir.display()))?;
    fs::remove_dir_all(&work_dir)
        .with_context(|| format!("failed to remove {}", work_dir.display()))?;
    Ok(seed_dir)
}

async fn import_archives(layout: &Layout, archives: &Archives, work_dir: &Path) -> Result<()> {
    // Keep the socket outside the cache directory, because socket paths are limited to 107
    // characters.
    let socket = layout.root().join("seed.sock");
    let config = work_dir.join("containerd.toml");
    write_atomically(&config, containerd_config(work_dir, &socket).as_bytes())?;
    let containerd = Daemon {
        name: DAEMON_NAME.into(),
        netns: None,
        command: ["containerd", "-c", &config.display().to_string()]
            .map(str::to_owned)
            .to_vec(),
        cgroup: Some(cgroups::SYSTEM.into()),
    };
    daemon::ensure_running(layout, &containerd).await?;
    wait_for_containerd(layout, DAEMON_NAME, &socket).await?;
    let socket = socket.display().to_string();
    let ctr = ["ctr", "-a", &socket, "-n", "k8s.io", "images"];
    let mut count = 0;
    for archive in archives.paths() {
        let file = archive.display().to_string();
        run(&[&ctr[..], &["import", &file]].concat()).await?;
        count += 1;
    }
    // The CRI plugin registers an image asynchronously, and then also lists it by digest.
    wait_until(
        "waiting for the images",
        Duration::from_secs(10),
        Duration::from_millis(100),
        || async {
            let listing = run(&[&ctr[..], &["ls", "-q"]].concat()).await?;
            let registered = listing.lines().filter(|l| l.starts_with("sha256:")).count();
            ensure!(
                registered >= count,
                "the CRI plugin lists {registered} of {count} images"
            );
            Ok(())
        },
    )
    .await
}

/// Clones the seed as a node's containerd root directory, unless `root` already exists.
pub async fn clone_seed(seed: &Path, root: &Path) -> Result<()> {
    if root.exists() {
        return Ok(());
    }
    let staging = root.with_extension("unfinished");
    let _ = fs::remove_dir_all(&staging);
    let (from, to) = (seed.display().to_string(), staging.display().to_string());
    // Hard links cannot cross file systems, so fall back to copying.
    if !succeeds(&["cp", "-al", &from, &to]).await {
        let _ = fs::remove_dir_all(&staging);
        run(&["cp", "-a", &from, &to]).await?;
    }
    for database in databases(&staging) {
        let private_copy = database.with_extension("own");
        fs::copy(&database, &private_copy)
            .and_then(|_| fs::rename(&private_copy, &database))
            .with_context(|| format!("failed to copy {}", database.display()))?;
    }
    fs::rename(&staging, root)
        .with_context(|| format!("failed to move {} into place", root.display()))
}

/// Returns the database files of containerd and its snapshotters, each of which is in its plugin's
/// directory.
fn databases(root: &Path) -> Vec<PathBuf> {
    let plugins = fs::read_dir(root).into_iter().flatten().flatten();
    let files = plugins.flat_map(|p| fs::read_dir(p.path()).into_iter().flatten().flatten());
    files
        .map(|f| f.path())
        .filter(|p| p.extension().is_some_and(|e| e == "db"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[tokio::test]
    async fn links_layers_and_copies_databases() {
        let dir = tempfile::tempdir().unwrap();
        let (seed, root) = (dir.path().join("seed"), dir.path().join("root"));
        let (layer, database) = ("content/blobs/sha256/aa", "bolt/meta.db");
        for file in [layer, database] {
            fs::create_dir_all(seed.join(file).parent().unwrap()).unwrap();
            fs::write(seed.join(file), "x").unwrap();
        }
        clone_seed(&seed, &root).await.unwrap();
        let inode = |p: PathBuf| fs::metadata(p).unwrap().ino();
        assert_eq!(inode(seed.join(layer)), inode(root.join(layer)));
        assert_ne!(inode(seed.join(database)), inode(root.join(database)));

        // An existing root directory is left unchanged.
        fs::write(root.join(database), "y").unwrap();
        clone_seed(&seed, &root).await.unwrap();
        assert_eq!(fs::read_to_string(root.join(database)).unwrap(), "y");
    }
}
