//! Starts and stops the PgBouncer process, writes its files, and forwards its log output.
//!
//! PgBouncer is never restarted here. If it exits, the container exits too, and the kubelet reports
//! that.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::configuration::{PoolSettings, Version, users};
use domicile_shared::files;
use domicile_shared::tls::{Credentials, Passwords};

/// Directories in which common images install PgBouncer.
const PLACES: [&str; 5] = [
    "/usr/sbin",
    "/usr/bin",
    "/usr/local/bin",
    "/opt/pgbouncer",
    "/opt/pgbouncer/bin",
];
/// How long a shutdown waits for transactions in progress.
const LAST_TRANSACTIONS: Duration = Duration::from_secs(20);
/// Open file limit for this process and for PgBouncer, enough for both sides of every connection.
/// Many systems default to about 1,000.
const OPEN_FILES: u64 = 65_536;

/// A PgBouncer executable and its version.
#[derive(Clone, Debug)]
pub struct Program {
    pub path: PathBuf,
    pub version: Version,
}

/// Raises the open file limit of this process and its children.
pub fn allow_open_files() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| {
        setrlimit(
            Resource::RLIMIT_NOFILE,
            hard.min(soft.max(OPEN_FILES)),
            hard,
        )
    });
    if let Err(e) = raised {
        warn!(error = %e, "failed to raise the open file limit, which may limit the number of clients");
    }
}

impl Program {
    /// Uses the PgBouncer at `explicit`, or searches this image for one. Fails if there is none or
    /// its version cannot be determined.
    pub async fn find(explicit: Option<PathBuf>) -> anyhow::Result<Self> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let folders = std::env::split_paths(&path).chain(PLACES.map(PathBuf::from));
        let mut all = folders.map(|folder| folder.join("pgbouncer"));
        let Some(path) = explicit.or_else(|| all.find(|path| path.is_file())) else {
            bail!(
                "pgbouncer was not found in the image; set spec.pooler.image to an image that contains it"
            );
        };
        let said = Command::new(&path).arg("--version").output().await;
        let said = said.with_context(|| format!("failed to run {}", path.display()))?;
        let text = String::from_utf8_lossy(&said.stdout);
        let version = Version::of(&text).with_context(|| {
            format!("failed to parse the output of {} --version", path.display())
        })?;
        Ok(Self { path, version })
    }

    /// Writes the configuration and starts PgBouncer. Fails if this version does not support the
    /// settings.
    pub fn start(&self, settings: &PoolSettings<'_>) -> anyhow::Result<Child> {
        ensure!(
            settings.tracked_parameters.is_empty() || self.version >= Version::TRACKED_PARAMETERS,
            "spec.pooler.trackExtraParameters requires PgBouncer {}, but the image has {}: use a newer spec.pooler.image",
            Version::TRACKED_PARAMETERS,
            self.version
        );
        let file = write_configuration(settings, &BTreeMap::new())?;
        let mut child = Command::new(&self.path)
            .arg(&file)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("failed to start {}", self.path.display()))?;
        if let Some(said) = child.stderr.take() {
            tokio::spawn(repeat(said));
        }
        Ok(child)
    }
}

/// Writes `pgbouncer.ini` and returns its path.
pub fn write_configuration(
    settings: &PoolSettings<'_>,
    peers: &BTreeMap<u16, IpAddr>,
) -> anyhow::Result<PathBuf> {
    let file = settings.run.join("pgbouncer.ini");
    files::replace(&file, settings.text(peers).as_bytes(), 0o600)
        .with_context(|| format!("failed to write {}", file.display()))?;
    Ok(file)
}

/// Logs each line of PgBouncer's output, without its timestamp and process ID.
async fn repeat(said: impl AsyncRead + Unpin) {
    let mut lines = BufReader::new(said).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let words = line
            .split_once("] ")
            .map_or(line.as_str(), |(_, words)| words);
        info!(target: "pgbouncer", "{words}");
    }
}

/// Reads the passwords of the application role and of the store's declared roles, keyed by role.
pub fn passwords(secret: &Path, roles: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let place = secret.display();
    let known = Credentials::read(secret).with_context(|| format!("failed to read {place}"))?;
    let known = known.with_context(|| {
        format!("the Secret mounted at {place} does not contain a username and password")
    })?;
    let roles =
        Passwords::read(roles).with_context(|| format!("failed to read {}", roles.display()))?;
    let mut all = roles.0;
    all.insert(known.username, known.password);
    Ok(all)
}

/// Writes PgBouncer's `auth_file`, and returns whether its content changed.
pub fn write_users(secret: &Path, roles: &Path, run: &Path) -> anyhow::Result<bool> {
    let all = passwords(secret, roles)?;
    let text = users(
        all.iter()
            .map(|(name, password)| (name.as_str(), password.as_str())),
    );
    let path = run.join("users.txt");
    if files::read_bounded(&path, 1 << 20)?.as_deref() == Some(text.as_bytes()) {
        return Ok(false);
    }
    files::replace(&path, text.as_bytes(), 0o600)?;
    Ok(true)
}

/// Stops PgBouncer once its transactions have finished, or kills it after [`SHUTDOWN_TIMEOUT`].
pub async fn end(mut child: Child) {
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
    if let Some(pid) = pid {
        // In every PgBouncer version, SIGINT means: start no new transactions, then exit.
        let _ = kill(Pid::from_raw(pid), Signal::SIGINT);
    }
    if timeout(LAST_TRANSACTIONS, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracked_parameters_on_an_old_version_name_the_field_and_the_remedy() {
        let (version, nowhere) = (Version(1, 19, 1), Path::new("/nonexistent"));
        let program = Program {
            path: nowhere.into(),
            version,
        };
        let started = program.start(&PoolSettings {
            version,
            door: nowhere,
            listen: ([127, 0, 0, 1], 5432).into(),
            connections: 1,
            run: nowhere,
            tls: nowhere,
            peer_id: None,
            ignored_parameters: &[],
            tracked_parameters: &["search_path".to_owned()],
        });
        assert_eq!(
            started.unwrap_err().to_string(),
            "spec.pooler.trackExtraParameters requires PgBouncer 1.20.0, but the image has 1.19.1: use a newer spec.pooler.image"
        );
    }
}
