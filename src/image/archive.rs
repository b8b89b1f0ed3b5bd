//! Writes and inspects image archives.
//!
//! Every archive is an OCI image layout. An archive for one architecture is also a docker-archive,
//! so `ctr images import`, `docker load` and `podman load` all accept it. The docker-archive format
//! cannot describe an image with several architectures.

use crate::layer::{CA_BUNDLE, Layer, LayerEntry, binary_layer, host_architecture, write_layer};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read;
use std::path::Path;
use tempfile::TempDir;

const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX_TYPE: &str = "application/vnd.oci.image.index.v1+json";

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
    pub labels: BTreeMap<String, String>,
}

impl ImageConfig {
    /// Returns the configuration that runs the binary at `path` as the non-root user of
    /// [`binary_layer`].
    #[must_use]
    pub fn for_binary(path: &str) -> Self {
        Self {
            entrypoint: vec![path.to_owned()],
            env: vec![
                "PATH=/usr/local/bin:/usr/bin:/bin".into(),
                format!("SSL_CERT_FILE=/{CA_BUNDLE}"),
            ],
            user: "65532:65532".into(),
            ..Self::default()
        }
    }
}

/// The name and digest of the image in an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageSummary {
    /// The fully qualified name, such as `docker.io/library/postgres:17`.
    pub name: String,
    /// The digest of the manifest or index, as a registry would report it.
    pub digest: String,
}

/// Adds the default registry and tag to an image name, as containerd does.
fn full_name(name: &str) -> String {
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

fn config_json(config: &ImageConfig, layer: &Layer) -> Value {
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
    if !config.labels.is_empty() {
        inner.insert("Labels".into(), json!(config.labels));
    }
    json!({
        "architecture": layer.architecture, "os": "linux", "config": inner,
        "rootfs": {"type": "layers", "diff_ids": [layer.diff_id]},
        "history": [{"created_by": "domicile-image"}],
    })
}

fn index_json(manifests: &[Value]) -> Value {
    json!({"schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": manifests})
}

fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replace(':', "/"))
}

fn json_file(path: &str, content: &Value) -> LayerEntry {
    LayerEntry::File(path.to_owned(), 0o644, content.to_string().into_bytes())
}

/// Adds a JSON blob to the entries of an archive. Returns its digest and its OCI descriptor.
fn add_blob(entries: &mut Vec<LayerEntry>, media_type: &str, content: &Value) -> (String, Value) {
    let bytes = content.to_string().into_bytes();
    let digest = format!("sha256:{}", hex::encode(Sha256::digest(&bytes)));
    let descriptor = json!({"mediaType": media_type, "digest": digest, "size": bytes.len()});
    entries.push(LayerEntry::File(blob_path(&digest), 0o644, bytes));
    (digest, descriptor)
}

/// Creates a temporary directory next to `out`, from which a file can be renamed to `out`.
pub fn staging_dir(out: &Path) -> Result<TempDir> {
    let dir = out.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or(Path::new("."));
    fs::create_dir_all(dir)
        .and_then(|()| tempfile::tempdir_in(dir))
        .with_context(|| format!("failed to create a directory in {}", dir.display()))
}

/// Atomically writes the archive of an image that has one layer for each of its architectures.
pub fn write_archive(
    out: &Path,
    name: &str,
    layers: &[Layer],
    config: &ImageConfig,
) -> Result<ImageSummary> {
    let name = full_name(name);
    let architectures: BTreeSet<_> = layers.iter().map(|layer| layer.architecture).collect();
    ensure!(
        !layers.is_empty() && architectures.len() == layers.len(),
        "failed to write {name}: the image needs exactly one binary for each architecture"
    );
    let mut entries = vec![
        json_file("oci-layout", &json!({"imageLayoutVersion": "1.0.0"})),
        LayerEntry::Directory("blobs".into(), 0o755),
        LayerEntry::Directory("blobs/sha256".into(), 0o755),
    ];
    let mut manifests = Vec::new();
    for layer in layers {
        let layer_path = blob_path(&layer.digest);
        let (config_digest, config_descriptor) =
            add_blob(&mut entries, CONFIG_TYPE, &config_json(config, layer));
        let manifest = json!({
            "schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config_descriptor,
            "layers": [{"mediaType": layer.media_type, "digest": layer.digest, "size": layer.size}],
        });
        let (_, mut descriptor) = add_blob(&mut entries, MANIFEST_TYPE, &manifest);
        descriptor["platform"] = json!({"architecture": layer.architecture, "os": "linux"});
        manifests.push(descriptor);
        if layers.len() == 1 {
            let docker_manifest = json!([{
                "Config": blob_path(&config_digest), "RepoTags": [name], "Layers": [layer_path],
            }]);
            entries.push(json_file("manifest.json", &docker_manifest));
        }
        entries.push(LayerEntry::HostFile(layer_path, 0o644, layer.file.clone()));
    }
    // Tools treat each entry of index.json as a separate image, so several architectures need a
    // nested index.
    let mut image = match manifests.as_slice() {
        [manifest] => manifest.clone(),
        several => add_blob(&mut entries, INDEX_TYPE, &index_json(several)).1,
    };
    let tag = name.rsplit(':').next().unwrap_or("latest");
    image["annotations"] =
        json!({"io.containerd.image.name": name, "org.opencontainers.image.ref.name": tag});
    let digest = image["digest"].as_str().unwrap_or_default().to_owned();
    entries.insert(0, json_file("index.json", &index_json(&[image])));

    let staging = staging_dir(out)?;
    let temporary = staging.path().join("archive.tar");
    write_layer(&temporary, &entries)?;
    fs::rename(&temporary, out)
        .with_context(|| format!("failed to move {} into place", out.display()))?;
    Ok(ImageSummary { name, digest })
}

/// Writes the archive of an image for this machine's architecture that contains one binary at
/// `path`, and this machine's `libraries` at their own paths.
pub fn write_binary_image(
    out: &Path,
    name: &str,
    binary: &Path,
    path: &str,
    libraries: &[String],
    config: &ImageConfig,
) -> Result<ImageSummary> {
    let mut entries = binary_layer(binary, path)?;
    entries.extend(
        libraries.iter().map(|file| {
            LayerEntry::HostFile(file.trim_start_matches('/').into(), 0o755, file.into())
        }),
    );
    let staging = staging_dir(out)?;
    let file = staging.path().join("layer.tar");
    write_layer(&file, &entries)?;
    let layer = Layer::open(&file, host_architecture())?;
    write_archive(out, name, &[layer], config)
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

    type Files = BTreeMap<String, Vec<u8>>;

    fn read_files(archive: impl Read) -> Files {
        let mut files = Files::new();
        for entry in tar::Archive::new(archive).entries().unwrap() {
            let mut entry = entry.unwrap();
            let path = entry.path().unwrap().display().to_string();
            entry.read_to_end(files.entry(path).or_default()).unwrap();
        }
        files
    }

    fn sha256(bytes: &[u8]) -> String {
        format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
    }

    /// Returns the blob that a descriptor names, after checking its size and digest.
    fn read_blob<'f>(files: &'f Files, descriptor: &Value) -> &'f [u8] {
        let blob = &files[&blob_path(descriptor["digest"].as_str().unwrap())];
        assert_eq!(descriptor["size"], blob.len());
        assert_eq!(descriptor["digest"], sha256(blob));
        blob
    }

    fn parse(bytes: &[u8]) -> Value {
        serde_json::from_slice(bytes).unwrap()
    }

    #[test]
    fn archive_for_one_architecture_is_reproducible_and_a_docker_archive() {
        let dir = tempfile::tempdir().unwrap();
        let binary = dir.path().join("program");
        fs::write(&binary, b"code").unwrap();
        let config = ImageConfig::for_binary("/bin/program");
        let (a, b) = (dir.path().join("a.tar"), dir.path().join("b.tar"));
        let first =
            write_binary_image(&a, "demo:1", &binary, "/bin/program", &[], &config).unwrap();
        let modified = fs::File::options().write(true).open(&binary).unwrap();
        modified.set_modified(std::time::UNIX_EPOCH).unwrap();
        write_binary_image(&b, "demo:1", &binary, "/bin/program", &[], &config).unwrap();
        assert_eq!(fs::read(&a).unwrap(), fs::read(&b).unwrap());
        assert_eq!(first.name, "docker.io/library/demo:1");
        assert_eq!(inspect(&a).unwrap(), Some(first));
        // No temporary files remain.
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);

        let files = read_files(fs::File::open(&a).unwrap());
        let index = parse(&files["index.json"]);
        let manifest = parse(read_blob(&files, &index["manifests"][0]));
        let docker_manifests = parse(&files["manifest.json"]);
        let docker = &docker_manifests[0];
        assert_eq!(docker["RepoTags"], json!(["docker.io/library/demo:1"]));
        let config = read_blob(&files, &manifest["config"]);
        assert_eq!(files[docker["Config"].as_str().unwrap()], config);
        let layer = read_blob(&files, &manifest["layers"][0]);
        assert_eq!(files[docker["Layers"][0].as_str().unwrap()], layer);
        let content = read_files(layer);
        assert_eq!(content["bin/program"], b"code");
        assert!(!content[CA_BUNDLE].is_empty());
    }

    #[test]
    fn archive_for_two_architectures_is_one_image_with_an_index() {
        let dir = tempfile::tempdir().unwrap();
        let architectures = ["amd64", "arm64"];
        let layers = architectures.map(|architecture| {
            let file = dir.path().join(architecture);
            let program = LayerEntry::File("program".into(), 0o755, architecture.into());
            write_layer(&file, &[program]).unwrap();
            let layer = Layer::open(&file, architecture).unwrap();
            layer.compress().unwrap()
        });
        let mut config = ImageConfig::default();
        config.labels.insert("key".into(), "value".into());
        let out = dir.path().join("image.tar");
        let summary = write_archive(&out, "example.org/demo:1", &layers, &config).unwrap();
        assert_eq!(inspect(&out).unwrap(), Some(summary));

        let files = read_files(fs::File::open(&out).unwrap());
        assert!(!files.contains_key("manifest.json"));
        let layout = parse(&files["index.json"]);
        assert_eq!(layout["manifests"][0]["mediaType"], INDEX_TYPE);
        let index = parse(read_blob(&files, &layout["manifests"][0]));
        for (position, architecture) in architectures.into_iter().enumerate() {
            let descriptor = &index["manifests"][position];
            assert_eq!(descriptor["platform"]["architecture"], architecture);
            let manifest = parse(read_blob(&files, descriptor));
            let image = parse(read_blob(&files, &manifest["config"]));
            assert_eq!(image["architecture"], architecture);
            assert_eq!(image["config"]["Labels"]["key"], "value");
            let mut layer = Vec::new();
            flate2::read::GzDecoder::new(read_blob(&files, &manifest["layers"][0]))
                .read_to_end(&mut layer)
                .unwrap();
            assert_eq!(image["rootfs"]["diff_ids"][0], sha256(&layer));
            let content = read_files(layer.as_slice());
            assert_eq!(content["program"], architecture.as_bytes());
        }

        let twice = [layers[0].clone(), layers[0].clone()];
        let error = write_archive(&out, "demo:1", &twice, &config).unwrap_err();
        assert!(error.to_string().contains("exactly one binary"));
    }
}
