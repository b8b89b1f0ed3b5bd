//! Downloads the official release archives of the test bed's tools.
//!
//! An archive is used only if it matches the checksum pinned in `e2e/testbed/tools/releases.yaml`.
//! A failed download is not fatal: it is reported within seconds, and the tool is then built from
//! source.

use super::{Tool, create_staging_dir, install_staged};
use crate::layout::cache_dir;
use crate::run::{print_status, run, run_with_progress};
use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Instant;
use tokio::process::Command;

/// The environment variable that sets a mirror URL. The mirror serves each archive under its
/// official host and path, as `wget --force-directories` stores it. The value `none` disables
/// downloads.
const MIRROR_ENV: &str = "DOMICILE_MIRROR";

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Release {
    name: String,
    version: String,
    /// `{arch}` is replaced by the host's architecture, here and in `folder`.
    url: String,
    /// The directory of the binaries in the archive: empty, or a path that ends with a slash.
    folder: String,
    /// The published SHA-256 or SHA-512 checksum, by architecture.
    sums: BTreeMap<String, String>,
}

/// The limits at which a download is abandoned, because building from source would be faster.
#[derive(Clone, Copy, Debug)]
struct DownloadLimits {
    connect_timeout_secs: u32,
    /// The minimum speed, averaged over `speed_window_secs`.
    min_bytes_per_sec: u32,
    speed_window_secs: u32,
}

const DOWNLOAD_LIMITS: DownloadLimits = DownloadLimits {
    connect_timeout_secs: 5,
    min_bytes_per_sec: 500_000,
    speed_window_secs: 15,
};

/// The reason why an archive could not be obtained.
#[derive(Debug, PartialEq, Eq)]
enum FetchError {
    /// The server is unreachable or too slow, so the remaining downloads are skipped.
    Network(String),
    /// This archive is missing or unusable. Others may still work.
    Archive(String),
}

fn pinned_releases() -> Result<Vec<Release>> {
    serde_yaml::from_str(include_str!("../../tools/releases.yaml"))
        .context("failed to parse releases.yaml")
}

/// Returns the host's architecture as release archives name it.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Downloads into the cache those tools for which an archive is available.
pub(super) async fn fetch(tools: &[Tool]) -> Result<()> {
    let mirror = std::env::var(MIRROR_ENV).unwrap_or_default();
    if mirror == "none" {
        return Ok(());
    }
    let releases = pinned_releases()?;
    for tool in tools {
        let Some(release) = releases.iter().find(|r| r.name == tool.name) else {
            continue;
        };
        let (start, staging_dir) = (Instant::now(), create_staging_dir(tool)?);
        let binaries: Vec<_> = tool.binaries.iter().map(|(name, _)| *name).collect();
        let fetched =
            fetch_and_unpack(release, &mirror, &binaries, &staging_dir, DOWNLOAD_LIMITS).await?;
        let label = format!("{} {}", release.name, release.version);
        match fetched {
            Ok(()) => {
                install_staged(tool, &staging_dir)?;
                print_status("ok", &format!("fetched {label}"), Some(start.elapsed()));
            }
            Err(FetchError::Archive(reason)) => {
                print_status("note", &format!("{label}: {reason}"), None);
            }
            Err(FetchError::Network(reason)) => {
                print_status("note", &format!("{label}: {reason}"), None);
                break;
            }
        }
    }
    Ok(())
}

/// Returns the URL of an archive, at its official location or on a mirror.
fn archive_url(release: &Release, mirror: &str) -> String {
    let official = release.url.replace("{arch}", architecture());
    if mirror.is_empty() {
        return official;
    }
    let path = official.trim_start_matches("https://");
    format!("{}/{path}", mirror.trim_end_matches('/'))
}

/// Downloads an archive, verifies its checksum and extracts the binaries. The outer error is for
/// failures that would also break a build, such as a full disk.
async fn fetch_and_unpack(
    release: &Release,
    mirror: &str,
    binaries: &[&str],
    target_dir: &Path,
    limits: DownloadLimits,
) -> Result<Result<(), FetchError>> {
    let url = archive_url(release, mirror);
    let Some(checksum) = release.sums.get(architecture()) else {
        let reason = format!("there is no official archive for {}", architecture());
        return Ok(Err(FetchError::Archive(reason)));
    };
    let archive = target_dir.join("archive");
    if let Err(error) = download(release, &url, &archive, limits).await? {
        return Ok(Err(error));
    }
    let digest = digest(&archive, checksum.len()).await?;
    if digest != *checksum {
        let reason = format!("ignoring {url}: its checksum is {digest}, expected {checksum}");
        return Ok(Err(FetchError::Archive(reason)));
    }
    let binary_dir = release.folder.replace("{arch}", architecture());
    let levels = binary_dir.matches('/').count();
    let mut tar = vec![
        "tar".to_owned(),
        "--extract".to_owned(),
        "--gzip".to_owned(),
        "--no-same-owner".to_owned(),
        format!("--file={}", archive.display()),
        format!("--directory={}", target_dir.display()),
        format!("--strip-components={levels}"),
    ];
    tar.extend(binaries.iter().map(|p| format!("{binary_dir}{p}")));
    if let Err(e) = run(&tar).await {
        return Ok(Err(FetchError::Archive(format!("{url}: {e:#}"))));
    }
    fs::remove_file(&archive).with_context(|| format!("failed to remove {}", archive.display()))?;
    Ok(Ok(()))
}

async fn download(
    release: &Release,
    url: &str,
    destination: &Path,
    limits: DownloadLimits,
) -> Result<Result<(), FetchError>> {
    let description = format!("fetching {} {}", release.name, release.version);
    let log = cache_dir()?.join(format!("log/fetch-{}.log", release.name));
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--location", "--no-progress-meter"])
        .args([
            "--connect-timeout",
            &limits.connect_timeout_secs.to_string(),
        ])
        .args(["--speed-limit", &limits.min_bytes_per_sec.to_string()])
        .args(["--speed-time", &limits.speed_window_secs.to_string()])
        .arg("--output")
        .arg(destination)
        .arg(url);
    let progress = |_: &str| {
        let bytes = fs::metadata(destination).map_or(0, |m| m.len());
        format!("{} MB", bytes / 1_000_000)
    };
    let Err(e) = run_with_progress(&description, &mut curl, &log, progress).await else {
        return Ok(Ok(()));
    };
    let curl_message = fs::read_to_string(&log).unwrap_or_default();
    let curl_message = curl_message.lines().last().unwrap_or_default();
    // The number in `curl: (28) Operation too slow` is curl's exit code: 22 is an HTTP error, and
    // 23 is a local write error.
    let code = curl_message
        .split(['(', ')'])
        .nth(1)
        .and_then(|n| n.parse().ok());
    match code {
        Some(23) => Err(e),
        Some(22) => Ok(Err(FetchError::Archive(format!(
            "{url} is not available ({curl_message})"
        )))),
        _ => Ok(Err(FetchError::Network(format!(
            "failed to download {url} ({curl_message}); set {MIRROR_ENV} to use a mirror"
        )))),
    }
}

/// Returns a file's SHA-256 or SHA-512 digest, selected by the number of hexadecimal digits.
async fn digest(file: &Path, digits: usize) -> Result<String> {
    let program = match digits {
        64 => "sha256sum",
        128 => "sha512sum",
        other => bail!("a checksum of {other} digits is neither SHA-256 nor SHA-512"),
    };
    let path = file.display().to_string();
    let output = run(&[program, &path]).await?;
    let digest = output.split_whitespace().next().unwrap_or_default();
    ensure!(
        !digest.is_empty(),
        "{program} returned no checksum for {path}"
    );
    Ok(digest.to_owned())
}

#[cfg(test)]
mod tests;
