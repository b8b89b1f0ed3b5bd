//! Builds and caches the test bed's container images, and imports them on the nodes.
//!
//! All images are built locally, because the test bed has no container registry.

use crate::layout::{Layout, cache_dir, temporary_path};
use crate::run::{last_line, run, run_with_progress, succeeds};
use crate::tools::{COREDNS, METRICS_SERVER, Tool, build_lock};
use crate::topology::Node;
use anyhow::{Context, Result, ensure};
use domicile_image::{ImageConfig, ImageSummary, Layer, LayerEntry, host_architecture};
use futures::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};
use std::fs;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// The pod sandbox image.
pub const SANDBOX: &str = "pause:1";
/// A shell and basic utilities, for probe pods.
pub const BUSYBOX: &str = "busybox:1";
/// The cluster's DNS server.
pub const DNS: &str = "coredns:1";
/// The Kubernetes metrics server.
pub const METRICS: &str = "metrics-server:1";
/// Redis, used as a target of privacy requests.
pub const REDIS: &str = "redis:8";
/// NATS, used as a target of privacy requests.
pub const NATS: &str = "nats:2";
/// OpenSearch, used as a target of privacy requests. This image is large.
pub const OPENSEARCH: &str = "opensearchproject/opensearch:3.5.0";

const PAUSE_SOURCE: &str = include_str!("../tools/pause/pause.c");

/// The `mmdebstrap` arguments shared by all Debian-based images.
const MMDEBSTRAP_ARGS: &[&str] = &[
    "--mode=root",
    "--format=tar",
    "--variant=minbase",
    "--skip=output/dev",
    "--aptopt=Acquire::Languages \"none\"",
    "--dpkgopt=path-exclude=/usr/share/doc/*",
    "--dpkgopt=path-exclude=/usr/share/info/*",
    "--dpkgopt=path-exclude=/usr/share/lintian/*",
    "--dpkgopt=path-exclude=/usr/share/locale/*",
    "--dpkgopt=path-exclude=/usr/share/man/*",
];

/// Additional `mmdebstrap` arguments for PostgreSQL images.
///
/// The images mirror the official `postgres` image: UID and GID 999, binaries in `PATH`,
/// libnss-wrapper for other users, and no initialized cluster. The JIT libraries (160 MB) are
/// omitted, since PostgreSQL runs without them.
const POSTGRES_MMDEBSTRAP_ARGS: &[&str] = &[
    "--dpkgopt=path-exclude=/usr/lib/llvm*",
    "--dpkgopt=path-exclude=/usr/lib/*/libLLVM*",
    "--dpkgopt=path-exclude=/usr/lib/*/libz3*",
    "--dpkgopt=path-exclude=/usr/lib/postgresql/*/lib/llvmjit*",
    "--dpkgopt=path-exclude=/usr/lib/postgresql/*/lib/bitcode/*",
    "--essential-hook=echo 'postgres:x:999:' >>\"$1/etc/group\"",
    "--essential-hook=echo 'postgres:x:999:999::/var/lib/postgresql:/bin/bash' >>\"$1/etc/passwd\"",
    "--essential-hook=mkdir -p \"$1/etc/postgresql-common\"; \
     echo 'create_main_cluster = false' >\"$1/etc/postgresql-common/createcluster.conf\"",
    "--customize-hook=cd \"$1\" && rm -rf usr/share/postgresql/*/man usr/share/i18n var/cache/debconf \
     var/lib/apt/lists/* var/lib/systemd var/log/* etc/redis/redis.conf",
    "--customize-hook=install -d -m 3777 -o 999 -g 999 \"$1/run/postgresql\"",
    "--customize-hook=install -d -m 1777 -o 999 -g 999 \"$1/var/lib/postgresql/data\"",
];

/// Returns the cache path of an archive, keyed by a hash of its build inputs and the CPU
/// architecture.
fn archive_path(name: &str, parts: &[&[u8]]) -> Result<PathBuf> {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part.len().to_le_bytes());
        hash.update(part);
    }
    hash.update(std::env::consts::ARCH);
    Ok(cache_dir()?.join("img").join(format!(
        "{name}-{}.tar",
        &hex::encode(hash.finalize())[..12]
    )))
}

/// The image archives that every node receives.
#[derive(Clone, Debug)]
pub struct Archives(Vec<PathBuf>);

impl Archives {
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().map(PathBuf::as_path)
    }
}

/// Builds the Debian-based images that are not cached yet.
pub async fn ensure_debian_images() -> Result<Vec<PathBuf>> {
    let _lock = build_lock().await?;
    build_server_images().await
}

/// Builds PostgreSQL, PgBouncer, Redis and NATS as one layer under four names, so that the layer is
/// built once and stored once per node.
async fn build_server_images() -> Result<Vec<PathBuf>> {
    let server_config = |binary: &str| ImageConfig {
        command: vec![binary.into()],
        env: vec!["PATH=/usr/sbin:/usr/bin:/bin".into()],
        user: "65534".into(),
        ..ImageConfig::default()
    };
    let images = [
        ("postgres:17", postgres_config(17)),
        (REDIS, server_config("redis-server")),
        (NATS, server_config("nats-server")),
        ("pgbouncer:1", server_config("pgbouncer")),
    ];
    let packages = "--include=pgbouncer,postgresql-17,libnss-wrapper,redis-server,nats-server";
    build_debian_images(&images, &postgres_mmdebstrap_args(packages, "trixie")).await
}

/// Returns the archive of `postgres:15`, the oldest supported version, which also has an older C
/// library. Builds it on first use.
pub async fn ensure_oldest_postgres() -> Result<PathBuf> {
    let _lock = build_lock().await?;
    let packages = "--include=postgresql-15,libnss-wrapper";
    let args = postgres_mmdebstrap_args(packages, "bookworm");
    let archives = build_debian_images(&[("postgres:15", postgres_config(15))], &args).await?;
    archives
        .into_iter()
        .next()
        .context("the build produced no image")
}

/// Returns the archives of `postgres:15-bookworm` and `postgres:18-bookworm`, for an upgrade. Debian lacks
/// version 18, so it comes from the conda-forge environment that `scripts/setup` installs.
pub async fn ensure_upgrade_pair() -> Result<Vec<PathBuf>> {
    const PREFIX: &str = "/opt/domicile/postgresql-18";
    ensure!(
        Path::new(PREFIX).exists(),
        "{PREFIX} does not exist; run scripts/setup"
    );
    let _lock = build_lock().await?;
    let mut args = postgres_mmdebstrap_args("--include=postgresql-15,libnss-wrapper", "bookworm");
    // A security update can be more recent than conda-forge's 18, which then cannot restore its catalogs.
    args.insert(0, "--aptopt=APT::Default-Release \"bookworm\"");
    let mut archives =
        build_debian_images(&[("postgres:15-bookworm", postgres_config(15))], &args).await?;
    // Only the system libraries of version 15 stay, as the official images share theirs.
    let replace_hook = format!(
        "--customize-hook=cd \"$1\" && rm -r usr/lib/postgresql/15 usr/share/postgresql/15 && mkdir -p .{PREFIX} && \
         cp -a {PREFIX}/bin {PREFIX}/lib {PREFIX}/share .{PREFIX} && ln -s {PREFIX} usr/lib/postgresql/18"
    );
    args.insert(args.len() - 1, &replace_hook);
    archives.extend(
        build_debian_images(&[("postgres:18-bookworm", postgres_config(18))], &args).await?,
    );
    Ok(archives)
}

/// Builds the default images that are not cached yet. The cluster binaries must already be in the
/// cache.
pub async fn ensure_all() -> Result<Archives> {
    let _lock = build_lock().await?;
    let mut archives = vec![
        build_pause().await?,
        build_busybox().await?,
        build_tool_image(&COREDNS, DNS)?,
    ];
    archives.extend(build_server_images().await?);
    Ok(Archives(archives))
}

/// Builds the metrics server image unless it is cached. Its binary must already be in the cache.
pub async fn ensure_metrics_server() -> Result<PathBuf> {
    let _lock = build_lock().await?;
    build_tool_image(&METRICS_SERVER, METRICS)
}

async fn build_pause() -> Result<PathBuf> {
    let out = archive_path("pause", &[PAUSE_SOURCE.as_bytes()])?;
    if !out.exists() {
        let (source, binary) = (
            temporary_path(&out.with_extension("c")),
            temporary_path(&out.with_extension("bin")),
        );
        fs::create_dir_all(out.parent().unwrap_or(Path::new("/")))?;
        fs::write(&source, PAUSE_SOURCE).context("failed to write pause.c")?;
        let (from, to) = (source.display().to_string(), binary.display().to_string());
        run(&["gcc", "-static", "-Os", "-s", "-x", "c", "-o", &to, &from]).await?;
        let config = ImageConfig {
            entrypoint: vec!["/pause".into()],
            user: "65535".into(),
            ..ImageConfig::default()
        };
        domicile_image::write_binary_image(&out, SANDBOX, &binary, "/pause", &[], &config)?;
        let _ = fs::remove_file(source);
        let _ = fs::remove_file(binary);
    }
    Ok(out)
}

async fn build_busybox() -> Result<PathBuf> {
    let binary = Path::new("/bin/busybox");
    let content = fs::read(binary)
        .context("failed to read /bin/busybox (run scripts/setup to install it)")?;
    let out = archive_path("busybox", &[&content])?;
    if !out.exists() {
        let mut entries = domicile_image::binary_layer(binary, "/bin/busybox")?;
        for applet in run(&["/bin/busybox", "--list"])
            .await?
            .lines()
            .filter(|a| *a != "busybox")
        {
            entries.push(LayerEntry::Symlink(
                format!("bin/{applet}"),
                "busybox".into(),
            ));
        }
        let layer = temporary_path(&out.with_extension("layer"));
        fs::create_dir_all(out.parent().unwrap_or(Path::new("/")))?;
        domicile_image::write_layer(&layer, &entries)?;
        let config = ImageConfig {
            command: vec!["sh".into()],
            env: vec!["PATH=/bin".into()],
            ..ImageConfig::default()
        };
        let layers = [Layer::open(&layer, host_architecture())?];
        domicile_image::write_archive(&out, BUSYBOX, &layers, &config)?;
        let _ = fs::remove_file(layer);
    }
    Ok(out)
}

/// Builds an image whose entrypoint is the binary that has the tool's name.
fn build_tool_image(tool: &Tool, image: &str) -> Result<PathBuf> {
    let name = tool.name();
    let out = archive_path(name, &[tool.cache_key().as_bytes()])?;
    if !out.exists() {
        let config = ImageConfig {
            entrypoint: vec![format!("/{name}")],
            user: "65532".into(),
            ..ImageConfig::default()
        };
        domicile_image::write_binary_image(
            &out,
            image,
            &tool.path(name)?,
            &format!("/{name}"),
            &[],
            &config,
        )?;
    }
    Ok(out)
}

/// Builds an OpenSearch image on Debian's Java runtime, with OpenSearch at the same path as in the
/// official image. `conda_env` is a conda-forge environment that contains the `opensearch` package.
pub async fn ensure_opensearch(conda_env: &Path) -> Result<PathBuf> {
    let source_dir = conda_env.join("libexec/opensearch");
    ensure!(
        source_dir.exists(),
        "{} does not exist",
        source_dir.display()
    );
    let _lock = build_lock().await?;
    let config = ImageConfig {
        env: vec![
            "PATH=/usr/bin:/bin".into(),
            "JAVA_HOME=/usr/lib/jvm/default-java".into(),
        ],
        user: "1000".into(),
        ..ImageConfig::default()
    };
    let copy_hook = format!(
        "--customize-hook=to=\"$1/usr/share/opensearch\"; mkdir -p \"$to\" && cp -a '{}/.' \"$to\" && \
         mkdir -p \"$to/data\" \"$to/plugins\" && chown -R 1000:1000 \"$to\"",
        source_dir.display()
    );
    // The Java package creates links in the man page directory, which the image excludes.
    let man_dir_hook = "--essential-hook=mkdir -p \"$1/usr/share/man/man1\"";
    let args = [
        "--include=default-jre-headless",
        man_dir_hook,
        &copy_hook,
        "trixie",
    ];
    let archives = build_debian_images(&[(OPENSEARCH, config)], &args).await?;
    archives
        .into_iter()
        .next()
        .context("the build produced no image")
}

/// Returns the runtime configuration of a PostgreSQL image.
fn postgres_config(major: u32) -> ImageConfig {
    ImageConfig {
        command: vec!["postgres".into()],
        env: vec![
            format!(
                "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/postgresql/{major}/bin"
            ),
            "LANG=C.UTF-8".to_owned(),
            format!("PG_MAJOR={major}"),
            "PGDATA=/var/lib/postgresql/data".to_owned(),
        ],
        stop_signal: "SIGINT".into(),
        ..ImageConfig::default()
    }
}

fn postgres_mmdebstrap_args<'a>(packages: &'a str, release: &'a str) -> Vec<&'a str> {
    [POSTGRES_MMDEBSTRAP_ARGS, &[packages, release]].concat()
}

/// Builds one Debian root file system and writes an archive of it for each of `images`, unless all
/// are cached.
async fn build_debian_images(
    images: &[(&str, ImageConfig)],
    extra_args: &[&str],
) -> Result<Vec<PathBuf>> {
    let args = [MMDEBSTRAP_ARGS, extra_args].concat();
    let text = args.join("\n");
    let archives = images.iter().map(|(name, _)| {
        let short = name.split(':').next().unwrap_or(name);
        let short = short.rsplit('/').next().unwrap_or(short);
        archive_path(short, &[text.as_bytes()])
    });
    let archives: Vec<PathBuf> = archives.collect::<Result<_>>()?;
    if archives.iter().all(|a| a.exists()) {
        return Ok(archives);
    }
    ensure!(
        succeeds(&["mmdebstrap", "--version"]).await,
        "mmdebstrap is not installed; run scripts/setup"
    );
    let names: Vec<_> = images.iter().map(|(name, _)| *name).collect();
    let description = format!("building the image {}", names.join(", "));
    let log = names[0].replace([':', '/'], "-");
    let log = cache_dir()?.join(format!("log/image-{log}.log"));
    let rootfs = temporary_path(&archives[0].with_extension("layer.tar"));
    fs::create_dir_all(rootfs.parent().unwrap_or(Path::new("/")))?;
    let mut command = Command::new("mmdebstrap");
    command
        .args(args)
        .arg(&rootfs)
        .env("LC_ALL", "C.UTF-8")
        .env("DEBIAN_FRONTEND", "noninteractive");
    // Use a fixed timestamp, so that the same packages produce the same image.
    command.env("SOURCE_DATE_EPOCH", "1700000000");
    run_with_progress(&description, &mut command, &log, last_line).await?;
    let layers = [Layer::open(&rootfs, host_architecture())?];
    for ((name, config), archive) in images.iter().zip(&archives) {
        domicile_image::write_archive(archive, name, &layers, config)?;
    }
    let _ = fs::remove_file(rootfs);
    Ok(archives)
}

/// Imports an archive into a node's containerd, unless the node already has the image with that
/// digest. Returns whether it imported the archive.
pub async fn import(
    layout: &Layout,
    node: &Node,
    archive: &Path,
    summary: Option<&ImageSummary>,
) -> Result<bool> {
    let socket = layout.containerd_socket(node.name).display().to_string();
    let ctr = ["ctr", "-a", &socket, "-n", "k8s.io", "images"];
    if let Some(s) = summary {
        let listing = run(&[&ctr[..], &["ls", &format!("name=={}", s.name)]].concat()).await?;
        if listing.contains(&s.digest) {
            return Ok(false);
        }
    }
    let file = archive.display().to_string();
    run(&[&ctr[..], &["import", &file]].concat())
        .await
        .with_context(|| format!("failed to import {file} on {}", node.name))?;
    Ok(true)
}

/// Imports an archive on the given nodes. Returns the number of nodes that did not have the image
/// yet.
pub async fn load<'n>(
    layout: &Layout,
    archive: &Path,
    nodes: impl IntoIterator<Item = &'n Node>,
) -> Result<usize> {
    let summary = domicile_image::inspect(archive)?;
    // The concurrency can exceed the number of CPUs, because an import spends half its time on disk
    // I/O.
    let results: Vec<bool> = stream::iter(nodes)
        .map(|node| import(layout, node, archive, summary.as_ref()))
        .buffer_unordered(3)
        .try_collect()
        .await?;
    Ok(results.into_iter().filter(|imported| *imported).count())
}
