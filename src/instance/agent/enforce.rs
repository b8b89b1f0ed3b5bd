//! Applies a quorum configuration (`synchronous_standby_names`) and verifies that every WAL sender
//! has loaded it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use tokio::time::sleep;

use super::postgres::{LocalPostgres, RECOVERING};
use crate::postgres::session::Session;
use crate::postgres::settings;
use crate::postgres::{proc, wal};
use crate::replication::synchronous_rule;
use domicile_failover::{Lsn, Rule};

/// Interval between checks whether PostgreSQL has loaded the new setting.
const PAUSE: Duration = Duration::from_millis(1);
/// Time that a WAL sender has to show that it has reloaded, before it is terminated. Standbys reply
/// every second.
const RELOAD_LIMIT: Duration = Duration::from_millis(3500);

impl LocalPostgres {
    /// Applies `quorum`, and returns the end of the WAL at a point when the setting is certain to
    /// be in effect.
    pub async fn enforce(&self, rule: &Rule<String>) -> anyhow::Result<Lsn> {
        let text = synchronous_rule::render(rule);
        let changed = synchronous_rule::write(&self.run, &text)?;
        let process = self.server.process().context("PostgreSQL is not running")?;
        let mut held = self.session.lock().await;
        let session = self.connected(&mut held).await?;
        let before: String = session.row(RULE).await?.try_get(0)?;
        if changed || before != text {
            proc::reload(process.pid);
            let begun = Instant::now();
            while session.row(RULE).await?.try_get::<_, String>(0)? != text {
                if begun.elapsed() >= self.limit {
                    bail!(
                        "PostgreSQL did not apply the quorum configuration: {}",
                        settings::RULE_OVERRIDDEN
                    );
                }
                sleep(PAUSE).await;
            }
            let primary = !session.row(RECOVERING).await?.try_get::<_, bool>(0)?;
            if primary {
                if before.is_empty() {
                    // Backends start waiting for standbys only after the checkpointer has seen a
                    // non-empty setting.
                    session
                        .execute_within("CHECKPOINT", Duration::from_secs(60))
                        .await?;
                }
                reloaded(session).await?;
            }
        }
        let position: String = session.row(END).await?.try_get(0)?;
        wal::parse_lsn(&position).context("failed to parse the LSN that PostgreSQL returned")
    }
}

/// Waits until every WAL sender has reloaded the configuration. The caller has signaled the reload
/// and has seen it take effect in `session`.
///
/// A WAL sender that wakes up reloads before it processes a reply, so two further replies prove the
/// reload. A sender that does not show them in time is terminated, and its replacement starts with
/// the new setting.
async fn reloaded(session: &Session) -> anyhow::Result<()> {
    let begun = Instant::now();
    let since: f64 = session.row(NOW).await?.try_get(0)?;
    let mut replies: BTreeMap<i32, (String, u8)> = BTreeMap::new();
    let mut first = true;
    loop {
        let mut open = Vec::new();
        for row in session.rows(SENDERS).await? {
            let pid: i32 = row.try_get(0)?;
            let reply: String = row.try_get(1)?;
            match replies.get_mut(&pid) {
                // A sender that started after the reload has the new setting. One that started
                // earlier and only now begins to stream may not.
                None if !first && row.try_get::<_, f64>(2)? > since => {}
                None => {
                    replies.insert(pid, (reply, 0));
                    open.push(pid);
                }
                Some((last, count)) => {
                    if *last != reply {
                        *last = reply;
                        *count += 1;
                    }
                    if *count < 2 {
                        open.push(pid);
                    }
                }
            }
        }
        first = false;
        if open.is_empty() {
            return Ok(());
        }
        if begun.elapsed() >= RELOAD_LIMIT {
            for pid in open {
                session
                    .execute(&format!("SELECT pg_terminate_backend({pid}, 1000)"))
                    .await?;
            }
            return Ok(());
        }
        sleep(Duration::from_millis(20)).await;
    }
}

const RULE: &str = "SELECT current_setting('synchronous_standby_names')";

const END: &str = "SELECT (CASE WHEN pg_is_in_recovery() THEN coalesce(pg_last_wal_replay_lsn(), '0/0') \
    ELSE pg_current_wal_flush_lsn() END)::text";

const SENDERS: &str = "SELECT pid, coalesce(reply_time, 'epoch')::text, \
    extract(epoch FROM backend_start)::float8 FROM pg_stat_replication WHERE state IN ('streaming', 'catchup')";

const NOW: &str = "SELECT extract(epoch FROM clock_timestamp())::float8";
