//! Writes container image archives without a container engine.
//!
//! Each archive is both an OCI image layout and a docker-archive, so `ctr images import`,
//! `docker load` and `podman load` all accept it. The output is reproducible: the same input always
//! gives the same bytes.

use crate::layout::temporary_path;
use anyhow::{Context, Result};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

/// The runtime configuration of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageConfig {
    pub entrypoint: Vec<String>,
    /// Default arguments (`Cmd`), which a pod can override.
    pub command: Vec<String>,
    /// Environment variables, as `NAME=value`.
    pub env: Vec<String>,
    /// User name or UID. If empty, the container runs as root.
    pub user: String,
    /// If empty, the container starts in `/`.
    pub working_dir: String,
    /// If empty, the stop signal is SIGTERM.
    pub stop_signal: String,
}

/// The name and digest of the image in an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageSummary {
    /// The fully qualified name, such as `docker.io/library/postgres:17`.
    pub name: String,
    /// The manifest digest, as a registry would report it.
    pub digest: String,
}

/// An entry of an image layer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LayerEntry {
    /// A directory: path and mode.
    Directory(String, u32),
    /// A file: path, mode and content.
    File(String, u32, Vec<u8>),
    /// A file copied from the host: path, mode and source path.
    HostFile(String, u32, PathBuf),
    /// A symbolic link: path and target.
    Symlink(String, String),
}

/// Adds the default registry and tag to an image name, as containerd does.
#[must_use]
pub fn full_name(name: &str) -> String {
    let tagged = if name
        .rsplit('/')
        .next()
        .is_some_and(|last| last.contains(':'))
    {
        name.to_owned()
    } else {
        format!("{name}:latest")
    };
    match tagged.split_once('/') {
        None => format!("docker.io/library/{tagged}"),
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => tagged,
        Some(_) => format!("docker.io/{tagged}"),
    }
}

/// Writes a layer as a tar file. All entries are owned by root and have a zero modification time.
pub fn write_layer(out: &Path, entries: &[LayerEntry]) -> Result<()> {
    let file =
        fs::File::create(out).with_context(|| format!("failed to create {}", out.display()))?;
    let mut tar = tar::Builder::new(std::io::BufWriter::new(file));
    for entry in entries {
        let mut header = tar::Header::new_gnu();
        header.set_mtime(0);
        match entry {
            LayerEntry::Directory(path, mode) => {
                header.set_entry_type(tar::EntryType::Directory);
                header.set_mode(*mode);
                header.set_size(0);
                tar.append_data(&mut header, format!("{path}/"), std::io::empty())?;
            }
            LayerEntry::File(path, mode, content) => {
                header.set_mode(*mode);
                header.set_size(content.len() as u64);
                tar.append_data(&mut header, path, content.as_slice())?;
            }
            LayerEntry::HostFile(path, mode, source_path) => {
                let source = fs::File::open(source_path)
                    .with_context(|| format!("failed to open {}", source_path.display()))?;
                header.set_mode(*mode);
                header.set_size(source.metadata()?.len());
                tar.append_data(&mut header, path, source)?;
            }
            LayerEntry::Symlink(path, target) => {
                header.set_entry_type(tar::EntryType::Symlink);
                header.set_mode(0o777);
                header.set_size(0);
                tar.append_link(&mut header, path, target)?;
            }
        }
    }
    tar.into_inner()
        .and_then(|mut w| w.flush())
        .with_context(|| format!("failed to write {}", out.display()))
}

/// Returns the layer entries for an image with one static binary: the binary, a non-root user,
/// `/tmp`, and the host's CA certificates if it has any.
#[must_use]
pub fn binary_layer(binary: &Path, path: &str) -> Vec<LayerEntry> {
    let mut entries = vec![
        LayerEntry::Directory("etc".into(), 0o755),
        LayerEntry::File(
            "etc/passwd".into(),
            0o644,
            b"root:x:0:0:root:/:/sbin/nologin\nnonroot:x:65532:65532:nonroot:/:/sbin/nologin\n"
                .to_vec(),
        ),
        LayerEntry::File(
            "etc/group".into(),
            0o644,
            b"root:x:0:\nnonroot:x:65532:\n".to_vec(),
        ),
        LayerEntry::Directory("tmp".into(), 0o1777),
    ];
    let certificates = PathBuf::from("/etc/ssl/certs/ca-certificates.crt");
    if certificates.exists() {
        entries.push(LayerEntry::Directory("etc/ssl".into(), 0o755));
        entries.push(LayerEntry::Directory("etc/ssl/certs".into(), 0o755));
        entries.push(LayerEntry::HostFile(
            "etc/ssl/certs/ca-certificates.crt".into(),
            0o644,
            certificates,
        ));
    }
    let path = path.trim_start_matches('/');
    let mut parents: Vec<_> = Path::new(path)
        .ancestors()
        .skip(1)
        .filter(|p| !p.as_os_str().is_empty())
        .collect();
    parents.reverse();
    entries.extend(
        parents
            .into_iter()
            .map(|p| LayerEntry::Directory(p.display().to_string(), 0o755)),
    );
    entries.push(LayerEntry::HostFile(
        path.to_owned(),
        0o755,
        binary.to_owned(),
    ));
    entries
}

fn digest_and_size(path: &Path) -> Result<(String, u64)> {
    let mut file =
        fs::File::open(path).with_context(|| format!("failed to open {}", path.display()))?;
    let (mut hash, mut size, mut buffer) = (Sha256::new(), 0_u64, vec![0; 1 << 20]);
    loop {
        match file
            .read(&mut buffer)
            .with_context(|| format!("failed to read {}", path.display()))?
        {
            0 => return Ok((hex::encode(hash.finalize()), size)),
            n => {
                hash.update(&buffer[..n]);
                size += n as u64;
            }
        }
    }
}

fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn config_json(config: &ImageConfig, layer: &str) -> Value {
    let mut inner = serde_json::Map::new();
    for (key, list) in [
        ("Entrypoint", &config.entrypoint),
        ("Cmd", &config.command),
        ("Env", &config.env),
    ] {
        if !list.is_empty() {
            inner.insert(key.into(), json!(list));
        }
    }
    for (key, text) in [
        ("User", &config.user),
        ("WorkingDir", &config.working_dir),
        ("StopSignal", &config.stop_signal),
    ] {
        if !text.is_empty() {
            inner.insert(key.into(), json!(text));
        }
    }
    json!({
        "architecture": architecture(), "os": "linux", "config": inner,
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{layer}")]},
        "history": [{"created_by": "testbed image"}],
    })
}

/// Atomically writes the archive of a single-layer image. `layer` is an uncompressed tar file.
pub fn write(out: &Path, name: &str, layer: &Path, config: &ImageConfig) -> Result<ImageSummary> {
    let name = full_name(name);
    let (layer_digest, layer_size) = digest_and_size(layer)?;
    let config = serde_json::to_vec(&config_json(config, &layer_digest))?;
    let config_digest = hex::encode(Sha256::digest(&config));
    let manifest = serde_json::to_vec(&json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": {
            "mediaType": "application/vnd.oci.image.config.v1+json",
            "digest": format!("sha256:{config_digest}"), "size": config.len(),
        },
        "layers": [{
            "mediaType": "application/vnd.oci.image.layer.v1.tar",
            "digest": format!("sha256:{layer_digest}"), "size": layer_size,
        }],
    }))?;
    let manifest_digest = hex::encode(Sha256::digest(&manifest));
    let tag = name.rsplit(':').next().unwrap_or("latest");
    let index = serde_json::to_vec(&json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": [{
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "digest": format!("sha256:{manifest_digest}"), "size": manifest.len(),
            "platform": {"architecture": architecture(), "os": "linux"},
            "annotations": {"io.containerd.image.name": name, "org.opencontainers.image.ref.name": tag},
        }],
    }))?;
    let blob = |digest: &str| format!("blobs/sha256/{digest}");
    let docker_manifest = serde_json::to_vec(&json!([{
        "Config": blob(&config_digest), "RepoTags": [name], "Layers": [blob(&layer_digest)],
    }]))?;

    if let Some(dir) = out.parent().filter(|f| !f.as_os_str().is_empty()) {
        fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    }
    let temporary = temporary_path(out);
    write_layer(
        &temporary,
        &[
            LayerEntry::File("index.json".into(), 0o644, index),
            LayerEntry::File("manifest.json".into(), 0o644, docker_manifest),
            LayerEntry::File(
                "oci-layout".into(),
                0o644,
                br#"{"imageLayoutVersion":"1.0.0"}"#.to_vec(),
            ),
            LayerEntry::Directory("blobs".into(), 0o755),
            LayerEntry::Directory("blobs/sha256".into(), 0o755),
            LayerEntry::File(blob(&config_digest), 0o644, config),
            LayerEntry::File(blob(&manifest_digest), 0o644, manifest),
            LayerEntry::HostFile(blob(&layer_digest), 0o644, layer.to_owned()),
        ],
    )?;
    fs::rename(&temporary, out)
        .with_context(|| format!("failed to move {} into place", out.display()))?;
    Ok(ImageSummary {
        name,
        digest: format!("sha256:{manifest_digest}"),
    })
}

/// Writes the archive of an image that contains one static binary at `path`.
pub fn write_binary_image(
    out: &Path,
    name: &str,
    binary: &Path,
    path: &str,
    config: &ImageConfig,
) -> Result<ImageSummary> {
    if let Some(dir) = out.parent().filter(|f| !f.as_os_str().is_empty()) {
        fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    }
    let layer = temporary_path(&out.with_extension("layer"));
    let result = write_layer(&layer, &binary_layer(binary, path))
        .and_then(|()| write(out, name, &layer, config));
    let _ = fs::remove_file(&layer);
    result
}

/// Returns the name and digest of the image in an archive, or `None` if the archive has no OCI
/// index that names exactly one image.
pub fn inspect(archive: &Path) -> Result<Option<ImageSummary>> {
    let file =
        fs::File::open(archive).with_context(|| format!("failed to open {}", archive.display()))?;
    let mut tar = tar::Archive::new(file);
    for entry in tar
        .entries_with_seek()
        .with_context(|| format!("failed to read {}", archive.display()))?
    {
        let mut entry = entry.with_context(|| format!("failed to read {}", archive.display()))?;
        if entry.path()?.as_os_str() != "index.json" {
            continue;
        }
        let mut text = String::new();
        entry.read_to_string(&mut text)?;
        let index: Value = serde_json::from_str(&text).context("failed to parse index.json")?;
        let manifests = index["manifests"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let [manifest] = manifests else {
            return Ok(None);
        };
        let name = manifest["annotations"]["io.containerd.image.name"].as_str();
        return Ok(name
            .zip(manifest["digest"].as_str())
            .map(|(n, d)| ImageSummary {
                name: n.into(),
                digest: d.into(),
            }));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn qualifies_names_like_containerd() {
        assert_eq!(full_name("postgres:17"), "docker.io/library/postgres:17");
        assert_eq!(
            full_name("domicile/operator"),
            "docker.io/domicile/operator:latest"
        );
        assert_eq!(full_name("localhost:5000/a:1"), "localhost:5000/a:1");
        assert_eq!(full_name("example.org/a/b"), "example.org/a/b:latest");
    }

    #[test]
    fn archive_is_reproducible_and_digests_match_blobs() {
        let dir = tempfile::tempdir().unwrap();
        let binary = dir.path().join("program");
        fs::write(&binary, b"\x7fELF pretend").unwrap();
        let config = ImageConfig {
            entrypoint: vec!["/bin/program".into()],
            user: "65532".into(),
            ..ImageConfig::default()
        };
        let (a, b) = (dir.path().join("a.tar"), dir.path().join("b.tar"));
        let first = write_binary_image(&a, "demo:1", &binary, "/bin/program", &config).unwrap();
        let second = write_binary_image(&b, "demo:1", &binary, "/bin/program", &config).unwrap();
        assert_eq!(fs::read(&a).unwrap(), fs::read(&b).unwrap());
        assert_eq!(first, second);
        assert_eq!(inspect(&a).unwrap(), Some(first.clone()));
        assert_eq!(first.name, "docker.io/library/demo:1");

        let mut blobs = 0;
        let mut tar = tar::Archive::new(fs::File::open(&a).unwrap());
        for entry in tar.entries().unwrap() {
            let mut entry = entry.unwrap();
            let path = entry.path().unwrap().display().to_string();
            if let Some(digest) = path.strip_prefix("blobs/sha256/").filter(|d| !d.is_empty()) {
                let mut content = Vec::new();
                entry.read_to_end(&mut content).unwrap();
                assert_eq!(hex::encode(Sha256::digest(&content)), digest);
                blobs += 1;
            }
        }
        assert_eq!(blobs, 3);
        // No temporary files remain.
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    }

    #[test]
    fn layer_lists_directories_before_their_contents() {
        let entries = binary_layer(Path::new("/bin/true"), "/usr/local/bin/domicile");
        let names: Vec<_> = entries
            .iter()
            .map(|e| match e {
                LayerEntry::Directory(p, _)
                | LayerEntry::File(p, _, _)
                | LayerEntry::HostFile(p, _, _)
                | LayerEntry::Symlink(p, _) => p.as_str(),
            })
            .collect();
        let tail = &names[names.len() - 4..];
        assert_eq!(
            tail,
            [
                "usr",
                "usr/local",
                "usr/local/bin",
                "usr/local/bin/domicile"
            ]
        );
    }
}
