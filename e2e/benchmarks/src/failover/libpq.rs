//! Runs PostgreSQL's own clients with the application Secret's URI: psql to measure the downtime
//! that libpq sees, and pgbench to generate load.

use std::convert::Infallible;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile_test_support::servers::postgres_bin_dir;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::client::RECONNECT_BACKOFF;
use super::event::{monotonic_nanos, seconds_between};
use super::target::ConnectionTarget;

/// A commit that waits for the synchronous standbys and needs no table.
const COMMIT_SQL: &str = "select pg_logical_emit_message(true, 'bench', 'x');\n";
const COMMIT_INTERVAL: Duration = Duration::from_millis(20);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
const ERRORS_FILE: &str = "psql.log";
const LOAD_CLIENTS: &str = "8";

/// Starts libpq clients in a network namespace.
pub struct LibpqClients {
    netns: PathBuf,
    /// The URI without its password, which must not appear in the process list.
    uri: String,
    password: String,
    /// The clients' working directory, with the CA bundle and the pgbench script.
    dir: TempDir,
}

impl LibpqClients {
    /// Adds only the hosts' addresses and the path of the CA bundle to `uri`.
    pub fn new(netns: PathBuf, uri: &str, target: &ConnectionTarget) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let ca = target.ca.as_deref().unwrap_or_default();
        std::fs::write(dir.path().join("ca.crt"), ca)?;
        std::fs::write(dir.path().join("commit.sql"), COMMIT_SQL)?;
        let addresses: Vec<String> = target.hosts.iter().map(|h| h.address.to_string()).collect();
        let uri = uri.replace(&format!(":{}@", target.password), "@");
        Ok(Self {
            netns,
            uri: format!("{uri}&hostaddr={}&sslrootcert=ca.crt", addresses.join(",")),
            password: target.password.clone(),
            dir,
        })
    }

    fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", self.netns.display()))
            .arg(postgres_bin_dir().join(program))
            .args(arguments)
            .arg(&self.uri)
            .env("PGPASSWORD", &self.password)
            .current_dir(self.dir.path())
            .kill_on_drop(true);
        command
    }

    /// Commits as fast as possible for `duration`. Fails if a session is interrupted.
    pub async fn generate_load(&self, duration: Duration) -> Result<()> {
        let seconds = duration.as_secs().to_string();
        let arguments = ["-n", "-f", "commit.sql", "-c", LOAD_CLIENTS, "-T", &seconds];
        let output = self.command("pgbench", &arguments).output().await?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "pgbench failed: {}", errors.trim());
        Ok(())
    }

    /// Runs `fault` while psql commits. Also returns psql's longest time without a commit, in
    /// seconds.
    pub async fn measure_gap<T>(&self, fault: impl Future<Output = T>) -> Result<(T, f64)> {
        let (sender, mut commits) = watch::channel(Vec::new());
        let observe = async {
            wait_for_next_commit(&mut commits, "before").await?;
            let outcome = fault.await;
            wait_for_next_commit(&mut commits, "after").await?;
            anyhow::Ok(outcome)
        };
        let outcome = tokio::select! {
            outcome = observe => outcome.with_context(|| self.last_errors())?,
            Err(error) = self.commit_forever(&sender) => return Err(error),
        };
        let times = sender.borrow();
        let gaps = times.windows(2).map(|t| seconds_between(t[0], t[1]));
        Ok((outcome, gaps.fold(0.0, f64::max)))
    }

    fn last_errors(&self) -> String {
        let errors = std::fs::read_to_string(self.dir.path().join(ERRORS_FILE));
        let errors = errors.unwrap_or_default();
        let last: Vec<&str> = errors.lines().rev().take(6).collect();
        format!("psql's errors, newest first: {last:?}")
    }

    /// Records the time of each commit, and restarts psql when it exits. The only timeouts are
    /// those of the URI.
    async fn commit_forever(&self, commits: &watch::Sender<Vec<u64>>) -> Result<Infallible> {
        let errors = std::fs::File::create(self.dir.path().join(ERRORS_FILE))?;
        loop {
            let mut psql = self
                .command("psql", &["-XAtq", "-v", "ON_ERROR_STOP=1"])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(errors.try_clone()?)
                .spawn()
                .context("failed to start psql")?;
            let mut input = psql.stdin.take().context("no standard input")?;
            let output = psql.stdout.take().context("no standard output")?;
            let mut rows = BufReader::new(output).lines();
            while input.write_all(COMMIT_SQL.as_bytes()).await.is_ok()
                && rows.next_line().await?.is_some()
            {
                let now = monotonic_nanos()?;
                commits.send_modify(|times| times.push(now));
                sleep(COMMIT_INTERVAL).await;
            }
            sleep(RECONNECT_BACKOFF).await;
        }
    }
}

async fn wait_for_next_commit(commits: &mut watch::Receiver<Vec<u64>>, when: &str) -> Result<()> {
    commits.mark_unchanged();
    timeout(COMMIT_TIMEOUT, commits.changed())
        .await
        .with_context(|| {
            format!(
                "timed out after {COMMIT_TIMEOUT:?} waiting for psql to commit {when} the fault"
            )
        })??;
    Ok(())
}
