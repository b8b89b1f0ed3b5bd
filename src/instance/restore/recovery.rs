//! Runs PostgreSQL on an extracted base backup until it has replayed the WAL up to the recovery
//! target and is promoted.
//!
//! The server listens only on a Unix socket that only this process can use, and starts no workers
//! that connect to other servers. It runs with `fsync` off, because an interrupted restore starts
//! over.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use tracing::info;

use super::STATEMENT;
use super::gate::ROLE;
use super::log_files::{LogFiles, Source};
use crate::postgres::hba;
use crate::postgres::jobs::Tools;
use crate::postgres::logs::Signs;
use crate::postgres::postmaster::{self, Postmaster, RunMode, Stop};
use crate::postgres::session::Link;
use crate::postgres::{programs, settings};
use domicile_api::names::{POSTGRES_PORT, SUPERUSER};
use domicile_backup::backups::Moment;
use domicile_backup::layout::show_lsn;
use domicile_shared::{files, tls};

/// Interval between checks whether recovery has finished.
const POLL: Duration = Duration::from_millis(20);
/// How long to wait for the fatal log message after PostgreSQL has exited.
const LAST_WORDS: Duration = Duration::from_secs(2);
/// Timeout for a clean shutdown, which checkpoints all modified data.
const STOP: Duration = Duration::from_secs(1800);
/// PostgreSQL's fatal error if the WAL ends before the recovery target.
const TOO_EARLY: &str = "recovery ended before configured recovery target was reached";
/// Holds the user's `ALTER SYSTEM` settings. They would override the recovery configuration, so the
/// file is emptied until the server has stopped.
const BY_HAND: &str = "postgresql.auto.conf";

/// A running PostgreSQL server that has finished recovery.
pub struct RecoveredPostgres {
    /// The directory of its Unix socket.
    pub run: PathBuf,
    /// The time of the last replayed commit, or `None` if no commit was replayed.
    pub last_commit: Option<Timestamp>,
    /// The last replayed LSN.
    pub lsn: String,
    /// Whether the WAL ended before the recovery target.
    pub ended_early: bool,
    postmaster: Postmaster,
    data: PathBuf,
    by_hand: Vec<u8>,
}

/// Recovers `pgdata` up to `recovery_target`, or to the end of the WAL if that is earlier.
pub async fn recover(
    tools: &Tools,
    data: &Path,
    run: &Path,
    source: Source,
    moment: Moment,
) -> Result<RecoveredPostgres, String> {
    Box::pin(recover_all(tools, data, run, source, moment))
        .await
        .map_err(|e| format!("WAL recovery failed: {e:#}"))
}

async fn recover_all(
    tools: &Tools,
    data: &Path,
    run: &Path,
    source: Source,
    moment: Moment,
) -> anyhow::Result<RecoveredPostgres> {
    tls::make_private(&run.join("conf"))?;
    let by_hand = files::read_bounded(&data.join(BY_HAND), 1 << 20)?;
    files::replace(&data.join(BY_HAND), b"", 0o600)?;
    files::replace(&data.join("recovery.signal"), b"", 0o600)?;
    // A backup from a standby contains this file, which would make PostgreSQL wait for more WAL
    // forever.
    match std::fs::remove_file(data.join("standby.signal")) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(e.into()),
        _ => {}
    }
    // Name the timeline explicitly: PostgreSQL's search for the latest one stops at the first
    // history file that the bucket lacks.
    let timeline = source.log.timeline();
    let log = LogFiles::serve(source, run, data)?;
    let floors = programs::control_settings(&tools.programs, data, &tools.children).await;
    let floors = floors.map_err(anyhow::Error::msg)?;
    let floors = settings::floors(&std::collections::BTreeMap::new(), &floors);
    let mut ended_early = false;
    let postmaster = loop {
        let target = (!ended_early).then_some(moment);
        let mut conf = configuration(run, &log.command(), timeline, target);
        for (name, value) in &floors {
            let _ = writeln!(conf, "{name} = {value}");
        }
        write_access(run)?;
        files::replace(&run.join("conf/postgresql.conf"), conf.as_bytes(), 0o600)?;
        match start(tools, data, run).await? {
            Ok(postmaster) => break postmaster,
            Err(why) if !ended_early && why.contains(TOO_EARLY) => {
                info!(
                    "the WAL archive ends before the recovery target; replaying all available WAL"
                );
                ended_early = true;
            }
            Err(why) => anyhow::bail!(log.trouble().unwrap_or(why)),
        }
    };
    let link = Link::connect(run, POSTGRES_PORT, "postgres", "", STATEMENT).await?;
    let facts = "SELECT pg_last_xact_replay_timestamp(), pg_last_wal_replay_lsn()::text";
    let facts = link.client.query_one(facts, &[]).await?;
    let lsn: Option<String> = facts.try_get(1)?;
    Ok(RecoveredPostgres {
        run: run.to_owned(),
        last_commit: facts.try_get(0)?,
        lsn: lsn.unwrap_or_else(|| show_lsn(0)),
        ended_early,
        postmaster,
        data: data.to_owned(),
        by_hand: by_hand.unwrap_or_default(),
    })
}

/// Starts PostgreSQL and waits until it accepts writes. If it exits first, the inner result holds
/// its fatal error message.
async fn start(
    tools: &Tools,
    data: &Path,
    run: &Path,
) -> anyhow::Result<Result<Postmaster, String>> {
    let signs = Arc::new(Signs::default());
    let mode = RunMode::Founding;
    let mut postmaster =
        Postmaster::start(&tools.programs, data, run, mode, &signs, &tools.children)?;
    let pid = postmaster.pid();
    loop {
        if let Ok(status) = tokio::time::timeout(POLL, postmaster.ended()).await {
            let said = async {
                while signs.last_fatal().is_none() {
                    tokio::time::sleep(POLL).await;
                }
            };
            let _ = tokio::time::timeout(LAST_WORDS, said).await;
            let status = status.map_or_else(String::new, |status| format!(" ({status})"));
            let why = signs.last_fatal();
            return Ok(Err(
                why.unwrap_or_else(|| format!("PostgreSQL ended{status}"))
            ));
        }
        if postmaster::accepts_writes(data, pid) {
            return Ok(Ok(postmaster));
        }
    }
}

/// Writes `pg_hba.conf` and `pg_ident.conf`, which admit only this OS user, as the superuser or the
/// restore role.
fn write_access(run: &Path) -> anyhow::Result<()> {
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let user = hba::user_name(&users, nix::unistd::geteuid().as_raw());
    let user = user.unwrap_or_else(|| SUPERUSER.to_owned());
    let access = format!("local all {SUPERUSER},{ROLE} peer map=restore\n");
    let names = format!("restore \"{user}\" {SUPERUSER}\nrestore \"{user}\" {ROLE}\n");
    for (name, text) in [("pg_hba.conf", access), ("pg_ident.conf", names)] {
        files::replace(&run.join("conf").join(name), text.as_bytes(), 0o600)
            .with_context(|| format!("failed to write {name}"))?;
    }
    Ok(())
}

fn configuration(
    run: &Path,
    restore_command: &str,
    timeline: Option<u32>,
    target: Option<Moment>,
) -> String {
    let path = |name: &str| run.join(name).display().to_string();
    let mut all = vec![
        ("listen_addresses", String::new()),
        ("port", POSTGRES_PORT.to_string()),
        ("unix_socket_directories", run.display().to_string()),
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
        None | Some(Moment::Latest) => {}
        Some(Moment::Time(at)) => {
            // Use a numeric offset, because time zone names are not loaded yet when PostgreSQL
            // parses this setting.
            let at = at.strftime("%Y-%m-%d %H:%M:%S%.6f+00");
            all.push(("recovery_target_time", at.to_string()));
        }
        Some(Moment::Position(at)) => {
            all.push(("recovery_target_lsn", show_lsn(at)));
            // Replay the records before this LSN, but not one that starts at it.
            all.push(("recovery_target_inclusive", "off".to_owned()));
        }
    }
    let fixed = [
        ("recovery_target_action", "promote"),
        ("timezone", "UTC"),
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
    all.extend(fixed.map(|(name, value)| (name, value.to_owned())));
    let lines = all
        .iter()
        .map(|(name, value)| format!("{name} = {}\n", settings::quote(value)));
    lines.collect()
}

impl RecoveredPostgres {
    /// Shuts the server down cleanly and restores `postgresql.auto.conf`, which leaves a complete
    /// data directory.
    pub async fn stop(&mut self) -> Result<(), String> {
        self.postmaster.stop(Stop::Fast);
        let ended = tokio::time::timeout(STOP, self.postmaster.ended()).await;
        match ended {
            Ok(Some(status)) if status.success() => {}
            Ok(status) => {
                let status = status.map_or_else(String::new, |status| status.to_string());
                return Err(format!(
                    "the restored PostgreSQL server did not shut down cleanly: {status}"
                ));
            }
            Err(_) => {
                return Err(format!(
                    "timed out after {}s waiting for the restored PostgreSQL server to shut down",
                    STOP.as_secs()
                ));
            }
        }
        files::replace(&self.data.join(BY_HAND), &self.by_hand, 0o600)
            .map_err(|e| format!("failed to write {BY_HAND}: {e}"))
    }
}
