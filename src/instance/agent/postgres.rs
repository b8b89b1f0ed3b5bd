//! The failover agent's operations on the local PostgreSQL: detach (stop the WAL receiver, or
//! PostgreSQL itself on a primary), follow (stream from an upstream), promote, and status queries.
//! An upstream with high latency is called *distant*, and is reached through the *relay*, a local
//! proxy that opens replication connections in advance.
//!
//! Quorum changes are in `enforce_quorum`, and the switchover shutdown is in `clean_shutdown`. Each
//! operation is bounded in time and can be canceled at any point in favor of a detach. A detach
//! therefore inspects the actual processes, and never reports success while a process that could
//! acknowledge a commit is alive.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::poolers::Poolers;
use crate::postgres::conninfo::Upstream;
use crate::postgres::data_directory;
use crate::postgres::process_state::PostgresProcess;
use crate::postgres::process_tree;
use crate::postgres::procfs::{self, ProcessId};
use crate::postgres::session::Session;
use crate::postgres::settings;
use crate::postgres::wal;
use crate::replication::relay::{LocalWalEnd, Relay};
use crate::replication::wal_receiver;
use domicile_failover::Lsn;
use domicile_shared::backoff::Backoff;
use domicile_shared::lsn::parse_lsn;
use domicile_shared::tls::Certificate;

/// Poll interval for state changes that take a few milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const REPLAY_POLL_BACKOFF: Backoff = Backoff::new(POLL_INTERVAL, Duration::from_millis(20));
/// How long the WAL receiver may take to stop before PostgreSQL is stopped instead.
const RECEIVER_STOP_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a vote waits for received WAL to be replayed. After that, the vote is sent without a
/// WAL position, and the candidate requests it again.
const REPLAY_TIMEOUT: Duration = Duration::from_millis(800);

/// The local PostgreSQL server and the resources that operations on it need.
#[derive(Clone)]
pub struct LocalPostgres {
    pub server: PostgresProcess,
    /// This instance's voter ID, as it appears in `synchronous_standby_names`.
    pub me: String,
    /// This instance's name.
    pub instance: String,
    /// Directory for sockets and configuration files.
    pub run_dir: PathBuf,
    /// PGDATA.
    pub data_dir: PathBuf,
    pub port: u16,
    pub statement_timeout: Duration,
    /// The session, which is reused across operations.
    pub session: Arc<tokio::sync::Mutex<Option<Session>>>,
    /// The replication slots of the other instances, which must exist before a promotion.
    pub slots: Vec<String>,
    /// Relays the replication connection to a distant upstream.
    pub relay: Arc<Relay>,
    /// The connection poolers to notify before a switchover.
    pub poolers: Poolers,
}

/// The primary's view of its streaming standbys.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReplicationStatus {
    /// The primary's flush LSN.
    pub position: Lsn,
    /// The flush LSN of each standby, by voter ID.
    pub flushed: BTreeMap<String, Lsn>,
}

impl LocalPostgres {
    /// Makes the next operation open a new session. Called when an operation was canceled or
    /// PostgreSQL has exited.
    pub fn reset_session(&mut self) {
        self.session = Arc::default();
    }

    /// Ensures that this instance acknowledges nothing any more, and retries until that is true.
    /// Returns the end of the local WAL, if it can be determined now.
    pub async fn detach(&self) -> Option<Lsn> {
        loop {
            match self.try_detach().await {
                Ok(end) => return end,
                // The detach must not be reported before it has succeeded. A process that cannot be
                // killed is blocked on disk I/O.
                Err(e) => warn!(
                    error = format!("{e:#}"),
                    "failed to stop WAL streaming on this instance; retrying"
                ),
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    async fn try_detach(&self) -> anyhow::Result<Option<Lsn>> {
        self.relay.close();
        wal_receiver::clear_upstream(&self.run_dir).context("failed to clear primary_conninfo")?;
        let Some(process) = self.server.live_postmaster() else {
            self.stop_immediately().await?;
            return Ok(wal::shutdown_end_lsn(&self.data_dir));
        };
        if self.server.is_writable() {
            self.stop_immediately().await?;
            return Ok(None);
        }
        let detach_duration =
            match wal_receiver::detach(&self.run_dir, process, RECEIVER_STOP_TIMEOUT).await {
                Ok(elapsed) => elapsed,
                Err(e) => {
                    warn!(
                        error = format!("{e:#}"),
                        "failed to stop the WAL receiver; stopping PostgreSQL instead"
                    );
                    self.stop_immediately().await?;
                    return Ok(None);
                }
            };
        let started_at = Instant::now();
        let replay_result = tokio::time::timeout(REPLAY_TIMEOUT, self.wait_for_replay()).await;
        // Votes, and therefore failovers, wait for both phases. Log their durations, which cannot
        // be reconstructed later.
        info!(
            cut_milliseconds = detach_duration.as_millis(),
            replay_milliseconds = started_at.elapsed().as_millis(),
            replayed = matches!(replay_result, Ok(Ok(_))),
            "stopped streaming WAL from the upstream instance"
        );
        Ok(replay_result.ok().and_then(Result::ok))
    }

    /// Stops all PostgreSQL processes with an immediate shutdown.
    pub(super) async fn stop_immediately(&self) -> anyhow::Result<()> {
        self.stop_with_timeout(None, Duration::from_secs(10)).await
    }

    async fn stop_with_timeout(
        &self,
        only: Option<ProcessId>,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let Some(mut process_tree) = self.server.begin_agent_stop(only) else {
            return Ok(());
        };
        // A locked session belongs to a canceled operation. The shutdown closes it.
        if let Ok(mut session) = self.session.try_lock() {
            *session = None;
        }
        let elapsed = process_tree::stop_immediately(&mut process_tree, timeout).await?;
        if !elapsed.is_zero() {
            info!(
                milliseconds = elapsed.as_millis(),
                "stopped PostgreSQL with an immediate shutdown"
            );
        }
        Ok(())
    }

    /// Terminates the processes of `postmaster`, but not those of a postmaster that was started
    /// later. Processes that remain after `timeout` have been sent a kill signal, and die before
    /// they can do anything else.
    pub async fn terminate(&self, postmaster: ProcessId, timeout: Duration) {
        if let Err(e) = self.stop_with_timeout(Some(postmaster), timeout).await {
            warn!(error = format!("{e:#}"), "failed to stop PostgreSQL");
        }
    }

    /// Ensures that the standby has no upstream.
    ///
    /// An upstream may have been configured after the previous postmaster exited, but before the
    /// agent learned of the exit. The standby would then keep streaming and never finish its
    /// replay.
    pub fn ensure_no_upstream(&self) -> anyhow::Result<()> {
        if wal_receiver::is_upstream_cleared(&self.run_dir)? {
            // Any receiver that used the relay exited with the previous postmaster.
            self.relay.close();
            return Ok(());
        }
        warn!(
            "primary_conninfo is set although this standby must not stream WAL at the moment; clearing the setting"
        );
        self.remove_upstream()
    }

    /// Clears the upstream and reloads PostgreSQL. WAL that was already received is kept.
    pub fn remove_upstream(&self) -> anyhow::Result<()> {
        self.relay.close();
        wal_receiver::clear_upstream(&self.run_dir)?;
        let process = self
            .server
            .live_postmaster()
            .context("PostgreSQL is not running")?;
        procfs::reload_postmaster(process.pid);
        Ok(())
    }

    /// Starts a WAL receiver for a distant `upstream` that is about to be promoted. Returns `false`
    /// if the upstream is not distant.
    ///
    /// The relay passes no data until [`LocalPostgres::follow`] is called. `timeline` is the last
    /// timeline of the local WAL, if known.
    pub fn start_early_receiver(
        &self,
        upstream: &Upstream,
        timeout_seconds: u32,
        timeline: Option<u32>,
    ) -> anyhow::Result<bool> {
        let process = self
            .server
            .live_postmaster()
            .context("PostgreSQL is not running")?;
        let slot = settings::slot_name(&self.instance);
        let Some(socket_dir) = self.relay.prepare(upstream, &slot, timeline) else {
            return Ok(false);
        };
        let written = wal_receiver::set_upstream_via_relay(
            &self.run_dir,
            &socket_dir,
            upstream.port,
            &self.me,
            &self.instance,
            timeout_seconds,
        );
        if let Err(e) = written {
            // No receiver will connect, so the relay must not keep waiting for one.
            self.relay.close();
            return Err(e.into());
        }
        procfs::reload_postmaster(process.pid);
        Ok(true)
    }

    /// Waits until a standby without an upstream has replayed all its WAL, and returns the replay
    /// LSN. Fails if PostgreSQL is not a standby.
    pub async fn wait_for_replay(&self) -> anyhow::Result<Lsn> {
        let mut backoff = REPLAY_POLL_BACKOFF;
        loop {
            let (recovering, idle, replayed) = {
                let mut session_guard = self.session.lock().await;
                let session = self.ensure_session(&mut session_guard).await?;
                let row = session.query_one(REPLAY_STATUS_SQL).await?;
                let replayed: String = row.try_get(2)?;
                (
                    row.try_get::<_, bool>(0)?,
                    row.try_get::<_, bool>(1)?,
                    parse_lsn(&replayed)
                        .context("failed to parse the LSN that PostgreSQL returned")?,
                )
            };
            if !recovering {
                bail!("PostgreSQL is not running as a standby");
            }
            if idle {
                return Ok(replayed);
            }
            backoff.wait().await;
        }
    }

    /// Returns the LSN up to which the standby has received WAL.
    pub async fn query_received_lsn(&self) -> anyhow::Result<Lsn> {
        let mut session_guard = self.session.lock().await;
        let session = self.ensure_session(&mut session_guard).await?;
        let row = session.query_one(RECEIVED_LSN_SQL).await?;
        let text: String = row.try_get(0)?;
        parse_lsn(&text).context("failed to parse the LSN that PostgreSQL returned")
    }

    /// Configures the standby to stream from `upstream`, through the relay if the upstream is
    /// distant. `wal_end` is the end of the local WAL, if known. With `use_slot`, the WAL receiver
    /// uses this instance's replication slot on the upstream.
    pub fn follow(
        &self,
        certificate: &Certificate,
        upstream: &Upstream,
        timeout_seconds: u32,
        use_slot: bool,
        wal_end: Option<LocalWalEnd>,
    ) -> anyhow::Result<()> {
        let process = self
            .server
            .live_postmaster()
            .context("PostgreSQL is not running")?;
        if self.server.is_writable() {
            bail!("PostgreSQL is not running as a standby");
        }
        let instance = if use_slot { &self.instance } else { "" };
        match self
            .relay
            .open(upstream, &settings::slot_name(instance), wal_end)
        {
            Some(socket_dir) => {
                let written = wal_receiver::set_upstream_via_relay(
                    &self.run_dir,
                    &socket_dir,
                    upstream.port,
                    &self.me,
                    instance,
                    timeout_seconds,
                );
                // Close the relay if PostgreSQL could not be pointed at it.
                if !written.inspect_err(|_| self.relay.close())? {
                    info!(
                        upstream = upstream.name,
                        address = %upstream.address,
                        "following the upstream over the prepared connection: this standby's WAL receiver was started in advance"
                    );
                    return Ok(());
                }
            }
            None => wal_receiver::set_upstream(
                &self.run_dir,
                certificate,
                upstream,
                &self.me,
                instance,
                timeout_seconds,
                data_directory::major_version(&self.data_dir),
            )?,
        }
        procfs::reload_postmaster(process.pid);
        info!(upstream = upstream.name, address = %upstream.address, "configured this standby to stream WAL from the upstream instance");
        Ok(())
    }

    /// Promotes the standby under the quorum configuration that is already in effect. Returns the
    /// new timeline and the LSN at which it forked.
    ///
    /// After an error, the promotion may still be in progress. Only a detach rules that out.
    pub async fn promote(&self) -> anyhow::Result<(u32, Lsn)> {
        let mut session_guard = self.session.lock().await;
        let session = self.ensure_session(&mut session_guard).await?;
        // The replication slots already exist unless this standby is very new. A standby that
        // requests a missing slot loses half a second.
        for slot in &self.slots {
            if let Err(e) = session
                .query_exists(ENSURE_SLOT_SQL, &[slot.as_str()])
                .await
            {
                // The manager also creates these slots, and may be doing so concurrently.
                warn!(
                    slot,
                    error = format!("{e:#}"),
                    "failed to create the replication slot"
                );
            }
        }
        wait_for_checkpointer(session).await?;
        self.server.mark_writable();
        let _ = session
            .query_exists("SELECT pg_promote(wait => false)", &[])
            .await?;
        while session
            .query_one(IN_RECOVERY_SQL)
            .await?
            .try_get::<_, bool>(0)?
        {
            sleep(POLL_INTERVAL).await;
        }
        let name: String = session
            .query_one("SELECT pg_walfile_name(pg_current_wal_lsn())")
            .await?
            .try_get(0)?;
        let timeline = name
            .get(..8)
            .and_then(|t| u32::from_str_radix(t, 16).ok())
            .context("failed to parse the timeline from the current WAL file name")?;
        let start = wal::switch_point(&self.data_dir, timeline)
            .context("failed to read the history file of the new timeline")?;
        Ok((timeline, start))
    }

    /// Returns the flush LSNs of the primary and its streaming standbys.
    pub async fn query_replication_status(&self) -> anyhow::Result<ReplicationStatus> {
        let mut session_guard = self.session.lock().await;
        let session = self.ensure_session(&mut session_guard).await?;
        let mut status = ReplicationStatus::default();
        for row in session.query_all(STANDBY_POSITIONS_SQL).await? {
            let position: String = row.try_get(0)?;
            status.position =
                parse_lsn(&position).context("failed to parse the LSN that PostgreSQL returned")?;
            let name: Option<String> = row.try_get(1)?;
            let flushed: Option<String> = row.try_get(2)?;
            if let (Some(name), Some(flushed)) = (name, flushed.and_then(|f| parse_lsn(&f))) {
                status.flushed.insert(name, flushed);
            }
        }
        Ok(status)
    }

    /// Returns the shared SQL session, connecting first if it is missing or closed.
    pub(super) async fn ensure_session<'a>(
        &self,
        session_guard: &'a mut Option<Session>,
    ) -> anyhow::Result<&'a Session> {
        if session_guard.as_ref().is_some_and(Session::is_closed) {
            *session_guard = None;
        }
        if session_guard.is_none() {
            let process = self
                .server
                .live_postmaster()
                .context("PostgreSQL is not running")?;
            // Avoid connecting too early, which would add noise to PostgreSQL's log.
            let pid = u32::try_from(process.pid)?;
            if !crate::postgres::postmaster::accepts_connections(&self.data_dir, pid) {
                bail!("PostgreSQL is not accepting connections yet");
            }
            *session_guard = Some(
                Session::connect(&self.run_dir, self.port, "postgres", self.statement_timeout)
                    .await?,
            );
        }
        session_guard
            .as_ref()
            .context("not connected to PostgreSQL")
    }
}

/// Waits until the checkpointer has initialized synchronous replication. Before that, PostgreSQL
/// releases older than May 2025 acknowledge commits without waiting for standbys. A promotion does
/// not wait for the checkpointer by itself.
async fn wait_for_checkpointer(session: &Session) -> anyhow::Result<()> {
    let (started_at, timeout) = (Instant::now(), session.timeout());
    while !session.query_exists(CHECKPOINTER_STARTED_SQL, &[]).await? {
        if started_at.elapsed() >= timeout {
            bail!("timed out after {timeout:?} waiting for PostgreSQL's checkpointer to start");
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The checkpointer has these wait events only in its main loop, which follows the initialization.
const CHECKPOINTER_STARTED_SQL: &str = "SELECT 1 FROM pg_stat_activity WHERE backend_type = 'checkpointer' \
    AND (wait_event_type IN ('Activity', 'IO') OR wait_event = 'CheckpointWriteDelay')";

pub(super) const IN_RECOVERY_SQL: &str = "SELECT pg_is_in_recovery()";

/// Replay is idle when the startup process has exhausted the local WAL files and is waiting to
/// retry.
const REPLAY_STATUS_SQL: &str = "SELECT pg_is_in_recovery(), \
    coalesce((SELECT wait_event = 'RecoveryRetrieveRetryInterval' FROM pg_stat_activity \
        WHERE backend_type = 'startup'), false), \
    coalesce(pg_last_wal_replay_lsn(), '0/0')::text";

const RECEIVED_LSN_SQL: &str = "SELECT greatest(coalesce(pg_last_wal_receive_lsn(), '0/0'), \
    coalesce(pg_last_wal_replay_lsn(), '0/0'))::text";

const STANDBY_POSITIONS_SQL: &str = "SELECT pg_current_wal_flush_lsn()::text, r.application_name, r.flush_lsn::text \
    FROM (SELECT 1) one LEFT JOIN pg_stat_replication r ON r.state = 'streaming'";

/// Creates a replication slot if it is missing. The slot reserves WAL from the last restartpoint,
/// because the former primary may have to rewind to where the histories diverged.
pub const ENSURE_SLOT_SQL: &str = "SELECT CASE WHEN EXISTS (SELECT 1 FROM pg_replication_slots WHERE slot_name = $1::text::name) \
    THEN NULL ELSE (SELECT slot_name FROM pg_create_physical_replication_slot($1::text::name, true)) END";
