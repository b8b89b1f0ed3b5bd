//! The failover agent's clean shutdown of the primary's PostgreSQL for a switchover. The successor
//! is the standby that is to become the next primary.
//!
//! The shutdown waits until the final checkpoint is on disk and the successor has received it. It
//! does not wait for other standbys, which can stream the rest from the successor. The end of the
//! WAL is reported only if PostgreSQL itself recorded a clean shutdown.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use tokio::time::sleep;
use tracing::warn;

use super::postgres::LocalPostgres;
use crate::poolers::SwitchoverNotice;
use crate::postgres::process_kind;
use crate::postgres::process_tree;
use crate::postgres::procfs::ProcessId;
use crate::postgres::session::{PostgresSocket, Session};
use crate::postgres::wal;
use domicile_failover::Lsn;

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Whether PostgreSQL may keep serving while the shutdown is prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// It serves during a checkpoint, and while the poolers' transactions finish.
    Normal,
    /// It stops serving at once, because the instance is being stopped in a forbidden location.
    Urgent,
}

/// The primary's WAL sender processes. During shutdown, each exits once its standby has confirmed
/// the last record.
#[derive(Default)]
struct WalSenders {
    /// The sender that serves the successor, until its exit has been observed.
    successor: Option<ProcessId>,
    others: Vec<ProcessId>,
    /// The senders that serve logical replication consumers.
    logical: Vec<ProcessId>,
}

impl WalSenders {
    async fn query(session: &Session, successor: Option<&str>) -> anyhow::Result<Self> {
        let mut senders = Self::default();
        for row in session.query_all(WAL_SENDERS_SQL).await? {
            let Some(sender) = ProcessId::from_pid(u32::try_from(row.try_get::<_, i32>(0)?)?)
            else {
                continue;
            };
            if row.try_get(2)? {
                senders.logical.push(sender);
            } else if Some(row.try_get::<_, &str>(1)?) == successor {
                senders.successor = Some(sender);
            } else {
                senders.others.push(sender);
            }
        }
        Ok(senders)
    }

    /// Terminates the other senders once the successor has all WAL. A distant or stalled standby
    /// would otherwise delay the shutdown.
    fn terminate_others_when_done(&mut self, is_wal_complete: impl FnOnce() -> bool) {
        if self
            .successor
            .take_if(|successor| !successor.is_alive())
            .is_none()
        {
            return;
        }
        if !is_wal_complete() {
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
    pub async fn shut_down_cleanly(
        &self,
        timeout: Duration,
        successor: Option<String>,
        urgency: Urgency,
    ) -> Option<Lsn> {
        self.shut_down_with_notice(timeout, successor, Duration::ZERO, urgency)
            .await
            .0
    }

    /// Like [`Self::shut_down_cleanly`], but also returns the notice that keeps the poolers paused.
    pub(super) async fn shut_down_with_notice(
        &self,
        timeout: Duration,
        successor: Option<String>,
        consumer_timeout: Duration,
        urgency: Urgency,
    ) -> (Option<Lsn>, Option<SwitchoverNotice>) {
        let mut started_at = Instant::now();
        let mut senders = WalSenders::default();
        let notice = {
            let mut usable_session = None;
            let mut session_guard = self.session.lock().await;
            if let Ok(session) = self.ensure_session(&mut session_guard).await {
                senders = WalSenders::query(session, successor.as_deref())
                    .await
                    .unwrap_or_default();
                // Without the pause, the next primary repeats the copy of an import.
                let socket = PostgresSocket {
                    run_dir: self.run_dir.clone(),
                    port: self.port,
                };
                let _ = tokio::time::timeout(
                    timeout / 5,
                    Box::pin(crate::import::pause(session, socket)),
                )
                .await;
                // Checkpoint now to shorten the shutdown checkpoint, during which clients cannot
                // connect. This is the last statement because a checkpoint that times out still
                // blocks the session.
                if urgency == Urgency::Normal {
                    let checkpoint = session
                        .execute_with_timeout("CHECKPOINT", timeout / 2)
                        .await;
                    usable_session = checkpoint.is_ok().then_some(session);
                }
            }
            let announced_at = Instant::now();
            let notice = match urgency {
                Urgency::Normal => self.poolers.announce_switchover(usable_session).await,
                Urgency::Urgent => None,
            };
            // Waiting for the poolers must not use up the time for a clean shutdown.
            started_at += announced_at.elapsed();
            *session_guard = None;
            notice
        };
        let stopped = self.server.begin_agent_stop(None);
        let Some(mut process_tree) = stopped.filter(|f| f.postmaster().is_alive()) else {
            return (wal::shutdown_end_lsn(&self.data_dir), notice);
        };
        let process = process_tree.postmaster();
        let _ = process.signal(Signal::SIGINT);
        let signaled_at = Instant::now();
        while process.is_alive() {
            // The shutdown checkpoint would wait until each logical consumer has confirmed
            // everything, which some never do. They resume from their replication slots.
            if signaled_at.elapsed() >= consumer_timeout {
                for sender in senders.logical.drain(..) {
                    let _ = sender.signal(Signal::SIGTERM);
                }
            }
            if started_at.elapsed() >= timeout {
                warn!(timeout = ?timeout, "fast shutdown of PostgreSQL timed out; forcing an immediate shutdown");
                let _ = self.stop_immediately().await;
                return (None, notice);
            }
            senders.terminate_others_when_done(|| wal::shutdown_end_lsn(&self.data_dir).is_some());
            if self.has_only_unauthenticated_backends(process)
                && let Err(e) = process_tree::kill_all(&mut process_tree, timeout).await
            {
                warn!(
                    error = format!("{e:#}"),
                    "failed to kill the remaining PostgreSQL processes"
                );
            }
            sleep(EXIT_POLL_INTERVAL).await;
        }
        (wal::shutdown_end_lsn(&self.data_dir), notice)
    }

    /// Returns whether all WAL is on disk and on the standbys, and the only remaining backends
    /// belong to clients that connected during the shutdown. PostgreSQL rejects such a client only
    /// after receiving its startup packet. That is slow for a distant client and takes a minute for
    /// a silent one, during which there would be no primary.
    fn has_only_unauthenticated_backends(&self, postmaster: ProcessId) -> bool {
        // If the processes cannot be listed, let the shutdown take its normal course.
        wal::shutdown_end_lsn(&self.data_dir).is_some()
            && process_kind::has_only_untitled_children(postmaster).unwrap_or(false)
    }
}

/// Only a logical WAL sender is connected to a database.
const WAL_SENDERS_SQL: &str = "SELECT pid, r.application_name, a.datid IS NOT NULL FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid) \
    WHERE r.state = 'streaming' OR a.datid IS NOT NULL";
