//! Downloads the official release archives of the test bed's tools.
//!
//! An archive is used only if it matches the checksum pinned in `e2e/tools/releases.yaml`. A failed
//! download is not fatal: it is reported within seconds, and the tool is then built from source.

use super::{Tool, finish, unfinished};
use crate::layout::cache;
use crate::run::{run, run_long, say};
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
struct Patience {
    connect: u32,
    /// The minimum speed, averaged over `speed_window_secs`.
    speed: u32,
    slow: u32,
}

const PATIENCE: Patience = Patience {
    connect: 5,
    speed: 500_000,
    slow: 15,
};

/// The reason why an archive could not be obtained.
#[derive(Debug, PartialEq, Eq)]
enum Trouble {
    /// The server is unreachable or too slow, so the remaining downloads are skipped.
    Network(String),
    /// This archive is missing or unusable. Others may still work.
    Archive(String),
}

fn releases() -> Result<Vec<Release>> {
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
    let releases = releases()?;
    for tool in tools {
        let Some(release) = releases.iter().find(|r| r.name == tool.name) else {
            continue;
        };
        let (start, folder) = (Instant::now(), unfinished(tool)?);
        let programs: Vec<_> = tool.programs.iter().map(|(name, _)| *name).collect();
        let fetched = unpack(release, &mirror, &programs, &folder, PATIENCE).await?;
        let what = format!("{} {}", release.name, release.version);
        match fetched {
            Ok(()) => {
                finish(tool, &folder)?;
                say("ok", &format!("fetched {what}"), Some(start.elapsed()));
            }
            Err(Trouble::Archive(why)) => say("note", &format!("{what}: {why}"), None),
            Err(Trouble::Network(why)) => {
                say("note", &format!("{what}: {why}"), None);
                break;
            }
        }
    }
    Ok(())
}

/// Returns the URL of an archive, at its official location or on a mirror.
fn address(release: &Release, mirror: &str) -> String {
    let official = release.url.replace("{arch}", architecture());
    if mirror.is_empty() {
        return official;
    }
    let path = official.trim_start_matches("https://");
    format!("{}/{path}", mirror.trim_end_matches('/'))
}

/// Downloads an archive, verifies its checksum and extracts the binaries. The outer error is for
/// failures that would also break a build, such as a full disk.
async fn unpack(
    release: &Release,
    mirror: &str,
    programs: &[&str],
    into: &Path,
    patience: Patience,
) -> Result<Result<(), Trouble>> {
    let url = address(release, mirror);
    let Some(sum) = release.sums.get(architecture()) else {
        let why = format!("there is no official archive for {}", architecture());
        return Ok(Err(Trouble::Archive(why)));
    };
    let archive = into.join("archive");
    if let Err(trouble) = download(release, &url, &archive, patience).await? {
        return Ok(Err(trouble));
    }
    let digest = digest(&archive, sum.len()).await?;
    if digest != *sum {
        let why = format!("ignoring {url}: its checksum is {digest}, expected {sum}");
        return Ok(Err(Trouble::Archive(why)));
    }
    let folder = release.folder.replace("{arch}", architecture());
    let levels = folder.matches('/').count();
    let mut tar = vec![
        "tar".to_owned(),
        "--extract".to_owned(),
        "--gzip".to_owned(),
        "--no-same-owner".to_owned(),
        format!("--file={}", archive.display()),
        format!("--directory={}", into.display()),
        format!("--strip-components={levels}"),
    ];
    tar.extend(programs.iter().map(|p| format!("{folder}{p}")));
    if let Err(e) = run(&tar).await {
        return Ok(Err(Trouble::Archive(format!("{url}: {e:#}"))));
    }
    fs::remove_file(&archive).with_context(|| format!("failed to remove {}", archive.display()))?;
    Ok(Ok(()))
}

async fn download(
    release: &Release,
    url: &str,
    to: &Path,
    patience: Patience,
) -> Result<Result<(), Trouble>> {
    let what = format!("fetching {} {}", release.name, release.version);
    let log = cache()?.join(format!("log/fetch-{}.log", release.name));
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--location", "--no-progress-meter"])
        .args(["--connect-timeout", &patience.connect.to_string()])
        .args(["--speed-limit", &patience.speed.to_string()])
        .args(["--speed-time", &patience.slow.to_string()])
        .arg("--output")
        .arg(to)
        .arg(url);
    let come = |_: &str| {
        let bytes = fs::metadata(to).map_or(0, |m| m.len());
        format!("{} MB", bytes / 1_000_000)
    };
    let Err(e) = run_long(&what, &mut curl, &log, come).await else {
        return Ok(Ok(()));
    };
    let said = fs::read_to_string(&log).unwrap_or_default();
    let said = said.lines().last().unwrap_or_default();
    // The number in `curl: (28) Operation too slow` is curl's exit code: 22 is an HTTP error, and
    // 23 is a local write error.
    let code = said.split(['(', ')']).nth(1).and_then(|n| n.parse().ok());
    match code {
        Some(23) => Err(e),
        Some(22) => Ok(Err(Trouble::Archive(format!(
            "{url} is not available ({said})"
        )))),
        _ => Ok(Err(Trouble::Network(format!(
            "failed to download {url} ({said}); set {MIRROR_ENV} to use a mirror"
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
    let said = run(&[program, &path]).await?;
    let digest = said.split_whitespace().next().unwrap_or_default();
    ensure!(
        !digest.is_empty(),
        "{program} returned no checksum for {path}"
    );
    Ok(digest.to_owned())
}

#[cfg(test)]
mod tests;
