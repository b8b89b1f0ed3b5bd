//! Shuts down the primary cleanly for a switchover.
//!
//! The shutdown waits until the final checkpoint is on disk and the successor has received it. It
//! does not wait for other standbys, which can stream the rest from the successor. The end of the
//! WAL is reported only if PostgreSQL itself recorded a clean shutdown.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use tokio::time::sleep;
use tracing::warn;

use super::postgres::LocalPostgres;
use crate::postgres::kill;
use crate::postgres::proc::Proc;
use crate::postgres::processes;
use crate::postgres::session::Session;
use crate::postgres::wal;
use domicile_failover::Lsn;

const PAUSE: Duration = Duration::from_millis(2);

/// The primary's WAL sender processes. During shutdown, each exits once its standby has confirmed
/// the last record.
#[derive(Default)]
struct Senders {
    /// The sender that serves the successor, until its exit has been observed.
    heir: Option<Proc>,
    others: Vec<Proc>,
    /// The senders that serve logical replication consumers.
    logical: Vec<Proc>,
}

impl Senders {
    async fn read(session: &Session, heir: Option<&str>) -> anyhow::Result<Self> {
        let mut all = Self::default();
        for row in session.rows(SENDERS).await? {
            let Some(sender) = Proc::of(u32::try_from(row.try_get::<_, i32>(0)?)?) else {
                continue;
            };
            if row.try_get(2)? {
                all.logical.push(sender);
            } else if Some(row.try_get::<_, &str>(1)?) == heir {
                all.heir = Some(sender);
            } else {
                all.others.push(sender);
            }
        }
        Ok(all)
    }

    /// Terminates the other senders once the successor has all WAL. A distant or stalled standby
    /// would otherwise delay the shutdown.
    fn dismiss(&mut self, complete: impl FnOnce() -> bool) {
        if self.heir.take_if(|heir| !heir.alive()).is_none() {
            return;
        }
        if !complete() {
            // The successor's connection broke before the shutdown checkpoint was written, so wait
            // for all standbys.
            return;
        }
        for other in self.others.drain(..) {
            if let Err(e) = other.signal(Signal::SIGTERM) {
                warn!(error = %e, "failed to terminate a WAL sender");
            }
        }
    }
}

impl LocalPostgres {
    /// Shuts down PostgreSQL so that `successor` (or every connected standby, if there is none)
    /// receives all WAL. Returns the end of the WAL if the shutdown was clean.
    pub async fn stop_cleanly(&self, limit: Duration, heir: Option<String>) -> Option<Lsn> {
        let begun = Instant::now();
        let mut senders = Senders::default();
        let _notice = {
            let mut last = None;
            let mut held = self.session.lock().await;
            if let Ok(session) = self.connected(&mut held).await {
                senders = Senders::read(session, heir.as_deref())
                    .await
                    .unwrap_or_default();
                // Checkpoint now to shorten the shutdown checkpoint, during which clients cannot
                // connect. This is the last statement because a checkpoint that times out still
                // blocks the session.
                let done = session.execute_within("CHECKPOINT", limit / 2).await;
                last = done.is_ok().then_some(session);
            }
            let notice = self.poolers.give_notice(last).await;
            *held = None;
            notice
        };
        let stopped = self.server.stops(None);
        let Some(mut family) = stopped.filter(|f| f.postmaster().alive()) else {
            return wal::clean_end(&self.data);
        };
        let process = family.postmaster();
        let _ = process.signal(Signal::SIGINT);
        // The shutdown checkpoint would wait until each logical consumer has confirmed everything, which some never do. They resume
        // from their slots.
        for sender in &senders.logical {
            let _ = sender.signal(Signal::SIGTERM);
        }
        while process.alive() {
            if begun.elapsed() >= limit {
                warn!(timeout = ?limit, "fast shutdown of PostgreSQL timed out; forcing an immediate shutdown");
                let _ = self.stop_now().await;
                return None;
            }
            senders.dismiss(|| wal::clean_end(&self.data).is_some());
            if self.is_all_but_over(process)
                && let Err(e) = kill::finish(&mut family, limit).await
            {
                warn!(
                    error = format!("{e:#}"),
                    "failed to kill the remaining PostgreSQL processes"
                );
            }
            sleep(PAUSE).await;
        }
        wal::clean_end(&self.data)
    }

    /// Returns whether all WAL is on disk and on the standbys, and the only remaining backends
    /// belong to clients that connected during the shutdown. PostgreSQL rejects such a client only
    /// after receiving its startup packet. That is slow for a distant client and takes a minute for
    /// a silent one, during which the store would have no primary.
    fn is_all_but_over(&self, postmaster: Proc) -> bool {
        // If the processes cannot be listed, let the shutdown take its normal course.
        wal::clean_end(&self.data).is_some() && processes::only_unnamed(postmaster).unwrap_or(false)
    }
}

/// Only a logical WAL sender is connected to a database.
const SENDERS: &str = "SELECT pid, r.application_name, a.datid IS NOT NULL FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid) \
    WHERE r.state = 'streaming' OR a.datid IS NOT NULL";
