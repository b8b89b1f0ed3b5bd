//! Builds the seed: a containerd root directory with the images already unpacked, from which each
//! node's root is cloned.
//!
//! Unpacking the same layers on every node takes 20 seconds, and hard-linking them takes one. Files
//! that containerd never modifies (layers and blobs) are linked, and its databases are copied. A
//! seed is cached under a hash of its inputs and is immutable.

use crate::cgroups;
use crate::daemon::{self, Daemon};
use crate::images::Archives;
use crate::layout::{Layout, cache, write_atomically};
use crate::node::{answers, containerd_config};
use crate::run::{run, succeeds, until};
use crate::tools::{build_lock, hex};
use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const NAME: &str = "seed-containerd";

/// Returns the seed directory for these archives, building it unless it is cached.
pub async fn ensure(layout: &Layout, archives: &Archives) -> Result<PathBuf> {
    let mut hash = Sha256::new();
    // Archive names include a hash of their inputs. The on-disk format can differ between
    // containerd versions.
    hash.update(run(&["containerd", "--version"]).await?);
    for archive in archives.all() {
        hash.update(archive.file_name().unwrap_or_default().as_encoded_bytes());
    }
    let folder = cache()?
        .join("img")
        .join(format!("seed-{}", &hex(&hash.finalize())[..12]));
    if folder.is_dir() {
        return Ok(folder);
    }
    let _lock = build_lock().await?;
    let work = cache()?.join("img/seed.unfinished");
    if work.exists() {
        fs::remove_dir_all(&work)
            .with_context(|| format!("failed to remove {}", work.display()))?;
    }
    fs::create_dir_all(&work).with_context(|| format!("failed to create {}", work.display()))?;
    let made = fill(layout, archives, &work).await;
    daemon::stop(layout, NAME, Duration::from_secs(10)).await?;
    made?;
    fs::rename(work.join("containerd"), &folder)
        .with_context(|| format!("failed to move {} into place", folder.display()))?;
    fs::remove_dir_all(&work).with_context(|| format!("failed to remove {}", work.display()))?;
    Ok(folder)
}

async fn fill(layout: &Layout, archives: &Archives, work: &Path) -> Result<()> {
    // Keep the socket outside the cache directory, because socket paths are limited to 107
    // characters.
    let socket = layout.root().join("seed.sock");
    let config = work.join("containerd.toml");
    write_atomically(&config, containerd_config(work, &socket).as_bytes())?;
    let containerd = Daemon {
        name: NAME.into(),
        netns: None,
        command: ["containerd", "-c", &config.display().to_string()]
            .map(str::to_owned)
            .to_vec(),
        cgroup: Some(cgroups::SYSTEM.into()),
    };
    daemon::ensure(layout, &containerd).await?;
    answers(layout, NAME, &socket).await?;
    let socket = socket.display().to_string();
    let ctr = ["ctr", "-a", &socket, "-n", "k8s.io", "images"];
    let mut count = 0;
    for archive in archives.all() {
        let file = archive.display().to_string();
        run(&[&ctr[..], &["import", &file]].concat()).await?;
        count += 1;
    }
    // The CRI plugin registers an image asynchronously, and then also lists it by digest.
    until(
        "waiting for the images",
        Duration::from_secs(10),
        Duration::from_millis(100),
        || async {
            let listed = run(&[&ctr[..], &["ls", "-q"]].concat()).await?;
            let known = listed.lines().filter(|l| l.starts_with("sha256:")).count();
            ensure!(
                known >= count,
                "the CRI plugin lists {known} of {count} images"
            );
            Ok(())
        },
    )
    .await
}

/// Clones the seed as a node's containerd root directory, unless `root` already exists.
pub async fn plant(seed: &Path, root: &Path) -> Result<()> {
    if root.exists() {
        return Ok(());
    }
    let unfinished = root.with_extension("unfinished");
    let _ = fs::remove_dir_all(&unfinished);
    let (from, to) = (seed.display().to_string(), unfinished.display().to_string());
    // Hard links cannot cross file systems, so fall back to copying.
    if !succeeds(&["cp", "-al", &from, &to]).await {
        let _ = fs::remove_dir_all(&unfinished);
        run(&["cp", "-a", &from, &to]).await?;
    }
    for database in databases(&unfinished) {
        let own = database.with_extension("own");
        fs::copy(&database, &own)
            .and_then(|_| fs::rename(&own, &database))
            .with_context(|| format!("failed to copy {}", database.display()))?;
    }
    fs::rename(&unfinished, root)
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
    async fn layers_are_shared_and_databases_are_not() {
        let folder = tempfile::tempdir().unwrap();
        let (seed, root) = (folder.path().join("seed"), folder.path().join("root"));
        let (layer, database) = ("content/blobs/sha256/aa", "bolt/meta.db");
        for file in [layer, database] {
            fs::create_dir_all(seed.join(file).parent().unwrap()).unwrap();
            fs::write(seed.join(file), "x").unwrap();
        }
        plant(&seed, &root).await.unwrap();
        let inode = |p: PathBuf| fs::metadata(p).unwrap().ino();
        assert_eq!(inode(seed.join(layer)), inode(root.join(layer)));
        assert_ne!(inode(seed.join(database)), inode(root.join(database)));

        // An existing root directory is left unchanged.
        fs::write(root.join(database), "y").unwrap();
        plant(&seed, &root).await.unwrap();
        assert_eq!(fs::read_to_string(root.join(database)).unwrap(), "y");
    }
}
