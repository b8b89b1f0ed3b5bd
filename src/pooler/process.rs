//! Starts and stops the PgBouncer child process of the connection pooler, writes its configuration
//! and password files, and forwards its log output.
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

use crate::configuration::{
    PgBouncerVersion, PoolSettings, TRACKED_PARAMETERS, parse_version, render_auth_file,
};
use domicile_shared::files;
use domicile_shared::tls::{Credentials, RolePasswords};

/// Directories in which common images install PgBouncer.
const SEARCH_DIRS: [&str; 5] = [
    "/usr/sbin",
    "/usr/bin",
    "/usr/local/bin",
    "/opt/pgbouncer",
    "/opt/pgbouncer/bin",
];
/// How long a shutdown waits for transactions in progress.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);
/// Open file limit for this process and for PgBouncer, enough for both sides of every connection.
/// Many systems default to about 1,000.
const OPEN_FILE_LIMIT: u64 = 65_536;

/// A PgBouncer executable and its version.
#[derive(Clone, Debug)]
pub struct PgBouncerBinary {
    pub path: PathBuf,
    pub version: PgBouncerVersion,
}

/// Raises the open file limit of this process and its children.
pub fn raise_open_file_limit() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| {
        setrlimit(
            Resource::RLIMIT_NOFILE,
            hard.min(soft.max(OPEN_FILE_LIMIT)),
            hard,
        )
    });
    if let Err(e) = raised {
        warn!(error = %e, "failed to raise the open file limit, which may limit the number of clients");
    }
}

impl PgBouncerBinary {
    /// Uses the PgBouncer at `explicit`, or searches this image for one. Fails if there is none or
    /// its version cannot be determined.
    pub async fn find(explicit: Option<PathBuf>) -> anyhow::Result<Self> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let dirs = std::env::split_paths(&path).chain(SEARCH_DIRS.map(PathBuf::from));
        let mut candidates = dirs.map(|dir| dir.join("pgbouncer"));
        let Some(path) = explicit.or_else(|| candidates.find(|path| path.is_file())) else {
            bail!(
                "pgbouncer was not found in the image; set spec.pooler.image to an image that contains it"
            );
        };
        let output = Command::new(&path).arg("--version").output().await;
        let output = output.with_context(|| format!("failed to run {}", path.display()))?;
        let text = String::from_utf8_lossy(&output.stdout);
        let version = parse_version(&text).with_context(|| {
            format!("failed to parse the output of {} --version", path.display())
        })?;
        Ok(Self { path, version })
    }

    /// Writes the configuration and starts PgBouncer. Fails if this version does not support the
    /// settings.
    pub fn start(&self, settings: &PoolSettings<'_>) -> anyhow::Result<Child> {
        ensure!(
            settings.tracked_parameters.is_empty() || self.version >= TRACKED_PARAMETERS,
            "spec.pooler.trackExtraParameters requires PgBouncer {}, but the image has {}: use a newer spec.pooler.image",
            TRACKED_PARAMETERS,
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
        if let Some(stderr) = child.stderr.take() {
            tokio::spawn(forward_logs(stderr));
        }
        Ok(child)
    }
}

/// Writes `pgbouncer.ini` and returns its path.
pub fn write_configuration(
    settings: &PoolSettings<'_>,
    peers: &BTreeMap<u16, IpAddr>,
) -> anyhow::Result<PathBuf> {
    let file = settings.run_dir.join("pgbouncer.ini");
    files::replace(&file, settings.render(peers).as_bytes(), 0o600)
        .with_context(|| format!("failed to write {}", file.display()))?;
    Ok(file)
}

/// Logs each line of PgBouncer's output, without its timestamp and process ID.
async fn forward_logs(stderr: impl AsyncRead + Unpin) {
    let mut lines = BufReader::new(stderr).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let message = line
            .split_once("] ")
            .map_or(line.as_str(), |(_, message)| message);
        info!(target: "pgbouncer", "{message}");
    }
}

/// Reads the passwords of the application role and of the roles declared in the `PrivacyDataStore`
/// spec, keyed by role.
pub fn read_passwords(
    app_secret_dir: &Path,
    roles: &Path,
) -> anyhow::Result<BTreeMap<String, String>> {
    let secret_path = app_secret_dir.display();
    let credentials = Credentials::read(app_secret_dir)
        .with_context(|| format!("failed to read {secret_path}"))?;
    let credentials = credentials.with_context(|| {
        format!("the Secret mounted at {secret_path} does not contain a username and password")
    })?;
    let roles = RolePasswords::read(roles)
        .with_context(|| format!("failed to read {}", roles.display()))?;
    let mut passwords = roles.0;
    passwords.insert(credentials.username, credentials.password);
    Ok(passwords)
}

/// Writes PgBouncer's `auth_file`, and returns whether its content changed.
pub fn write_auth_file(
    app_secret_dir: &Path,
    roles_dir: &Path,
    run_dir: &Path,
) -> anyhow::Result<bool> {
    let passwords = read_passwords(app_secret_dir, roles_dir)?;
    let text = render_auth_file(
        passwords
            .iter()
            .map(|(name, password)| (name.as_str(), password.as_str())),
    );
    let path = run_dir.join("users.txt");
    if files::read_bounded(&path, 1 << 20)?.as_deref() == Some(text.as_bytes()) {
        return Ok(false);
    }
    files::replace(&path, text.as_bytes(), 0o600)?;
    Ok(true)
}

/// Stops PgBouncer once its transactions have finished, or kills it after `SHUTDOWN_TIMEOUT`.
pub async fn shut_down(mut child: Child) {
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
    if let Some(pid) = pid {
        // In every PgBouncer version, SIGINT means: start no new transactions, then exit.
        let _ = kill(Pid::from_raw(pid), Signal::SIGINT);
    }
    if timeout(SHUTDOWN_TIMEOUT, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracked_parameters_on_an_old_version_name_the_field_and_the_remedy() {
        let (version, missing_path) = (PgBouncerVersion(1, 19, 1), Path::new("/nonexistent"));
        let pgbouncer = PgBouncerBinary {
            path: missing_path.into(),
            version,
        };
        let started = pgbouncer.start(&PoolSettings {
            version,
            proxy_dir: missing_path,
            listen: ([127, 0, 0, 1], 5432).into(),
            connections: 1,
            run_dir: missing_path,
            tls_dir: missing_path,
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
