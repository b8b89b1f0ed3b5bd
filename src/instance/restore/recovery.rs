//! The WAL replay phase of a restore: runs PostgreSQL on an extracted base backup until it has
//! replayed the archived WAL up to the recovery target and is promoted.
//!
//! The server listens only on a Unix socket that only this process can use, and starts no workers
//! that connect to other servers. It runs with `fsync` off, because an interrupted restore starts
//! over.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use jiff::Timestamp;
use tracing::info;

use super::SQL_TIMEOUT;
use super::wal_server::{WalServer, WalSource};
use crate::postgres::hba;
use crate::postgres::jobs::{JobContext, validate_parameters};
use crate::postgres::logs::LogEvents;
use crate::postgres::postmaster::{self, Postmaster, RunMode, ShutdownMode};
use crate::postgres::session::{LocalConnection, PostgresSocket};
use crate::postgres::{binaries, settings};
use domicile_api::names::{POSTGRES_PORT, SUPERUSER};
use domicile_backup::base_backup::RecoveryTarget;
use domicile_shared::lsn::format_lsn;
use domicile_shared::{files, tls};

/// Interval between checks whether recovery has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for the fatal log message after PostgreSQL has exited.
const FATAL_MESSAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a clean shutdown, which checkpoints all modified data.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1800);
/// PostgreSQL's fatal error if the WAL ends before the recovery target.
const TARGET_NOT_REACHED_MESSAGE: &str =
    "recovery ended before configured recovery target was reached";
/// Holds the user's `ALTER SYSTEM` settings. They would override the recovery configuration, so the
/// file is emptied until the server has stopped.
const AUTO_CONF_FILE: &str = "postgresql.auto.conf";

/// A running PostgreSQL server that has finished recovery.
pub struct RecoveredPostgres {
    /// The directory of its Unix socket.
    pub run_dir: PathBuf,
    /// The time of the last replayed commit, or `None` if no commit was replayed.
    pub last_commit: Option<Timestamp>,
    /// The last replayed LSN.
    pub lsn: String,
    /// Whether the WAL ended before the recovery target.
    pub ended_early: bool,
    postmaster: Postmaster,
    pgdata: PathBuf,
    saved_auto_conf: Vec<u8>,
}

/// Recovers `pgdata` up to `recovery_target`, or to the end of the WAL if that is earlier.
pub async fn recover(
    tools: &JobContext,
    pgdata: &Path,
    run_dir: &Path,
    source: WalSource,
    recovery_target: RecoveryTarget,
    shared_buffers: Option<&str>,
) -> anyhow::Result<RecoveredPostgres> {
    Box::pin(run_recovery(
        tools,
        pgdata,
        run_dir,
        source,
        recovery_target,
        shared_buffers,
    ))
    .await
    .context("WAL recovery failed")
}

async fn run_recovery(
    tools: &JobContext,
    pgdata: &Path,
    run_dir: &Path,
    source: WalSource,
    recovery_target: RecoveryTarget,
    shared_buffers: Option<&str>,
) -> anyhow::Result<RecoveredPostgres> {
    tls::create_private_dir(&run_dir.join("conf"))?;
    let saved_auto_conf = files::read_bounded(&pgdata.join(AUTO_CONF_FILE), 1 << 20)?;
    files::replace(&pgdata.join(AUTO_CONF_FILE), b"", 0o600)?;
    files::replace(&pgdata.join("recovery.signal"), b"", 0o600)?;
    // A backup from a standby contains this file, which would make PostgreSQL wait for more WAL
    // forever.
    match std::fs::remove_file(pgdata.join("standby.signal")) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(e.into()),
        _ => {}
    }
    // Name the timeline explicitly: PostgreSQL's search for the latest one stops at the first
    // history file that the bucket lacks.
    let timeline = source.wal.latest_timeline();
    let wal_server = WalServer::serve(source, run_dir, pgdata)?;
    let read_minimums = || binaries::control_settings(&tools.binaries, pgdata, &tools.children);
    let mut minimums = read_minimums().await?;
    let mut ended_early = false;
    let requested = shared_buffers.map(|value| ("shared_buffers".to_owned(), value.to_owned()));
    let parameters = validate_parameters(tools, requested.into_iter().collect())
        .await
        .accepted;
    let postmaster = loop {
        let target = (!ended_early).then_some(recovery_target);
        let mut conf = render_config(run_dir, &wal_server.restore_command(), timeline, target);
        for (name, value) in &parameters {
            let _ = writeln!(conf, "{name} = {}", settings::quote(value));
        }
        for (name, value) in settings::raised_parameters(&parameters, &minimums) {
            let _ = writeln!(conf, "{name} = {value}");
        }
        write_auth_config(run_dir)?;
        files::replace(
            &run_dir.join("conf/postgresql.conf"),
            conf.as_bytes(),
            0o600,
        )?;
        let exit = match start_and_wait(tools, pgdata, run_dir).await? {
            Ok(postmaster) => break postmaster,
            Err(exit) => exit,
        };
        // The WAL may have raised a parameter such as `max_prepared_transactions`, and then used it.
        let highest = settings::highest_minimums(read_minimums().await?, &minimums);
        if !ended_early && exit.message.contains(TARGET_NOT_REACHED_MESSAGE) {
            info!("the WAL archive ends before the recovery target; replaying all available WAL");
            ended_early = true;
        } else if highest == minimums {
            bail!(wal_server.last_error().unwrap_or(exit.message));
        }
        minimums = highest;
    };
    let connection =
        LocalConnection::connect(run_dir, POSTGRES_PORT, "postgres", "", SQL_TIMEOUT).await?;
    let replay_status = "SELECT pg_last_xact_replay_timestamp(), pg_last_wal_replay_lsn()::text";
    let replay_status = connection.client.query_one(replay_status, &[]).await?;
    let lsn: Option<String> = replay_status.try_get(1)?;
    Ok(RecoveredPostgres {
        run_dir: run_dir.to_owned(),
        last_commit: replay_status.try_get(0)?,
        lsn: lsn.unwrap_or_else(|| format_lsn(0)),
        ended_early,
        postmaster,
        pgdata: pgdata.to_owned(),
        saved_auto_conf: saved_auto_conf.unwrap_or_default(),
    })
}

/// PostgreSQL exited before it accepted writes.
struct EarlyExitError {
    /// Its last fatal log message, or else its exit status.
    message: String,
}

/// Starts PostgreSQL and waits until it accepts writes. The outer error means that it could not be
/// started.
async fn start_and_wait(
    tools: &JobContext,
    pgdata: &Path,
    run_dir: &Path,
) -> anyhow::Result<Result<Postmaster, EarlyExitError>> {
    let log_events = Arc::new(LogEvents::default());
    let mode = RunMode::Bootstrap;
    let mut postmaster = Postmaster::start(
        &tools.binaries,
        pgdata,
        run_dir,
        mode,
        &log_events,
        &tools.children,
    )?;
    let pid = postmaster.pid();
    loop {
        if let Ok(status) = tokio::time::timeout(POLL_INTERVAL, postmaster.wait_for_exit()).await {
            let fatal_logged = async {
                while log_events.last_fatal().is_none() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            let _ = tokio::time::timeout(FATAL_MESSAGE_TIMEOUT, fatal_logged).await;
            let status = status.map_or_else(String::new, |status| format!(" ({status})"));
            let message = log_events
                .last_fatal()
                .unwrap_or_else(|| format!("PostgreSQL ended{status}"));
            return Ok(Err(EarlyExitError { message }));
        }
        if postmaster::accepts_writes(pgdata, pid) {
            return Ok(Ok(postmaster));
        }
    }
}

/// Writes `pg_hba.conf` and `pg_ident.conf`, which admit only this OS user.
fn write_auth_config(run_dir: &Path) -> anyhow::Result<()> {
    let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let user = hba::user_name(&passwd, nix::unistd::geteuid().as_raw());
    let user = user.unwrap_or_else(|| SUPERUSER.to_owned());
    let hba_conf = "local all all peer map=domicile\n".to_owned();
    let ident_conf = hba::render_local_logins(&user);
    for (name, text) in [("pg_hba.conf", hba_conf), ("pg_ident.conf", ident_conf)] {
        files::replace(&run_dir.join("conf").join(name), text.as_bytes(), 0o600)
            .with_context(|| format!("failed to write {name}"))?;
    }
    Ok(())
}

fn render_config(
    run_dir: &Path,
    restore_command: &str,
    timeline: Option<u32>,
    target: Option<RecoveryTarget>,
) -> String {
    let path = |name: &str| run_dir.join(name).display().to_string();
    let mut parameters = vec![
        ("listen_addresses", String::new()),
        ("port", POSTGRES_PORT.to_string()),
        ("unix_socket_directories", run_dir.display().to_string()),
        ("unix_socket_permissions", "0700".to_owned()),
        ("hba_file", path("conf/pg_hba.conf")),
        ("ident_file", path("conf/pg_ident.conf")),
        ("restore_command", restore_command.to_owned()),
        (
            "recovery_target_timeline",
            timeline.map_or_else(|| "latest".to_owned(), |number| number.to_string()),
        ),
    ];
    match target {
        None | Some(RecoveryTarget::Latest) => {}
        Some(RecoveryTarget::Time(at)) => {
            // Use a numeric offset, because time zone names are not loaded yet when PostgreSQL
            // parses this setting.
            let at = at.strftime("%Y-%m-%d %H:%M:%S%.6f+00");
            parameters.push(("recovery_target_time", at.to_string()));
        }
        Some(RecoveryTarget::Position(at)) => {
            parameters.push(("recovery_target_lsn", format_lsn(at)));
            // Replay the records before this LSN, but not one that starts at it.
            parameters.push(("recovery_target_inclusive", "off".to_owned()));
        }
    }
    let fixed = [
        ("recovery_target_action", "promote"),
        ("timezone", "UTC"),
        settings::NO_HUGE_PAGES,
        ("wal_level", "logical"),
        // No client connects before recovery has finished.
        ("hot_standby", "off"),
        ("fsync", "off"),
        ("full_page_writes", "off"),
        ("wal_recycle", "off"),
        ("max_wal_size", "512MB"),
        ("min_wal_size", "64MB"),
        ("checkpoint_timeout", "30min"),
        ("autovacuum", "off"),
        ("restart_after_crash", "off"),
        ("max_logical_replication_workers", "0"),
        ("shared_preload_libraries", ""),
        ("logging_collector", "off"),
        ("log_destination", "stderr"),
        ("lc_messages", "C"),
        ("log_line_prefix", settings::LOG_LINE_PREFIX),
        ("log_min_messages", "warning"),
        ("log_min_error_statement", "panic"),
        ("log_parameter_max_length_on_error", "0"),
        ("log_error_verbosity", "terse"),
    ];
    parameters.extend(fixed.map(|(name, value)| (name, value.to_owned())));
    let lines = parameters
        .iter()
        .map(|(name, value)| format!("{name} = {}\n", settings::quote(value)));
    lines.collect()
}

impl RecoveredPostgres {
    #[must_use]
    pub fn socket(&self) -> PostgresSocket {
        PostgresSocket {
            run_dir: self.run_dir.clone(),
            port: POSTGRES_PORT,
        }
    }

    /// Connects to `database` as the superuser.
    pub async fn connect(&self, database: &str) -> anyhow::Result<LocalConnection> {
        LocalConnection::connect(&self.run_dir, POSTGRES_PORT, database, "", SQL_TIMEOUT)
            .await
            .with_context(|| format!("failed to connect to the restored database {database}"))
    }

    /// Shuts the server down cleanly and restores `postgresql.auto.conf`, which leaves a complete
    /// data directory.
    pub async fn stop(&mut self) -> anyhow::Result<()> {
        self.postmaster.stop(ShutdownMode::Fast);
        let exit = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.postmaster.wait_for_exit()).await;
        match exit {
            Ok(Some(status)) if status.success() => {}
            Ok(status) => {
                let status = status.map_or_else(String::new, |status| status.to_string());
                bail!("the restored PostgreSQL server did not shut down cleanly: {status}");
            }
            Err(_) => {
                bail!(
                    "timed out after {}s waiting for the restored PostgreSQL server to shut down",
                    SHUTDOWN_TIMEOUT.as_secs()
                );
            }
        }
        files::replace(
            &self.pgdata.join(AUTO_CONF_FILE),
            &self.saved_auto_conf,
            0o600,
        )
        .with_context(|| format!("failed to write {AUTO_CONF_FILE}"))
    }
}
