//! The failover agent's operation that sets `synchronous_standby_names` in the local PostgreSQL,
//! and verifies that every WAL sender has loaded it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use tokio::time::sleep;

use super::postgres::{IN_RECOVERY_SQL, LocalPostgres};
use crate::postgres::procfs;
use crate::postgres::session::Session;
use crate::postgres::settings;
use crate::replication::synchronous_standbys;
use domicile_failover::{Lsn, SyncQuorum};
use domicile_shared::lsn::parse_lsn;

/// Interval between checks whether PostgreSQL has loaded the new setting.
const RELOAD_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Time that a WAL sender has to show that it has reloaded, before it is terminated. Standbys reply
/// every second.
const WAL_SENDER_RELOAD_TIMEOUT: Duration = Duration::from_millis(3500);

impl LocalPostgres {
    /// Applies `quorum`, and returns the end of the WAL at a point when the setting is certain to
    /// be in effect.
    pub async fn enforce_quorum(&self, quorum: &SyncQuorum<String>) -> anyhow::Result<Lsn> {
        let setting = synchronous_standbys::render(quorum);
        let changed = synchronous_standbys::write_conf(&self.run_dir, &setting)?;
        let process = self
            .server
            .live_postmaster()
            .context("PostgreSQL is not running")?;
        let mut session_guard = self.session.lock().await;
        let session = self.ensure_session(&mut session_guard).await?;
        let previous: String = session
            .query_one(SYNC_STANDBY_NAMES_SQL)
            .await?
            .try_get(0)?;
        if changed || previous != setting {
            procfs::reload_postmaster(process.pid);
            let started_at = Instant::now();
            while session
                .query_one(SYNC_STANDBY_NAMES_SQL)
                .await?
                .try_get::<_, String>(0)?
                != setting
            {
                if started_at.elapsed() >= self.statement_timeout {
                    bail!(
                        "PostgreSQL did not apply the quorum configuration: {}",
                        settings::SYNC_NAMES_OVERRIDDEN_HINT
                    );
                }
                sleep(RELOAD_POLL_INTERVAL).await;
            }
            let is_primary = !session
                .query_one(IN_RECOVERY_SQL)
                .await?
                .try_get::<_, bool>(0)?;
            if is_primary {
                if previous.is_empty() {
                    // Backends start waiting for standbys only after the checkpointer has seen a
                    // non-empty setting.
                    session
                        .execute_with_timeout("CHECKPOINT", Duration::from_secs(60))
                        .await?;
                }
                wait_for_wal_sender_reload(session).await?;
            }
        }
        let position: String = session.query_one(WAL_END_SQL).await?.try_get(0)?;
        parse_lsn(&position).context("failed to parse the LSN that PostgreSQL returned")
    }
}

/// Waits until every WAL sender has reloaded the configuration. The caller has signaled the reload
/// and has seen it take effect in `session`.
///
/// A WAL sender that wakes up reloads before it processes a reply, so two further replies prove the
/// reload. A sender that does not show them in time is terminated, and its replacement starts with
/// the new setting.
async fn wait_for_wal_sender_reload(session: &Session) -> anyhow::Result<()> {
    let started_at = Instant::now();
    let reloaded_at: f64 = session.query_one(CURRENT_EPOCH_SQL).await?.try_get(0)?;
    let mut replies: BTreeMap<i32, (String, u8)> = BTreeMap::new();
    let mut is_first_poll = true;
    loop {
        let mut unconfirmed = Vec::new();
        for row in session.query_all(WAL_SENDER_REPLIES_SQL).await? {
            let pid: i32 = row.try_get(0)?;
            let reply: String = row.try_get(1)?;
            match replies.get_mut(&pid) {
                // A sender that started after the reload has the new setting. One that started
                // earlier and only now begins to stream may not.
                None if !is_first_poll && row.try_get::<_, f64>(2)? > reloaded_at => {}
                None => {
                    replies.insert(pid, (reply, 0));
                    unconfirmed.push(pid);
                }
                Some((last, count)) => {
                    if *last != reply {
                        *last = reply;
                        *count += 1;
                    }
                    if *count < 2 {
                        unconfirmed.push(pid);
                    }
                }
            }
        }
        is_first_poll = false;
        if unconfirmed.is_empty() {
            return Ok(());
        }
        if started_at.elapsed() >= WAL_SENDER_RELOAD_TIMEOUT {
            for pid in unconfirmed {
                session
                    .execute(&format!("SELECT pg_terminate_backend({pid}, 1000)"))
                    .await?;
            }
            return Ok(());
        }
        sleep(Duration::from_millis(20)).await;
    }
}

const SYNC_STANDBY_NAMES_SQL: &str = "SELECT current_setting('synchronous_standby_names')";

const WAL_END_SQL: &str = "SELECT (CASE WHEN pg_is_in_recovery() THEN coalesce(pg_last_wal_replay_lsn(), '0/0') \
    ELSE pg_current_wal_flush_lsn() END)::text";

const WAL_SENDER_REPLIES_SQL: &str = "SELECT pid, coalesce(reply_time, 'epoch')::text, \
    extract(epoch FROM backend_start)::float8 FROM pg_stat_replication WHERE state IN ('streaming', 'catchup')";

const CURRENT_EPOCH_SQL: &str = "SELECT extract(epoch FROM clock_timestamp())::float8";
