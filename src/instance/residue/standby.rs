//! Removes residue on a standby, by following the primary's checkpoints and `pg_stat_statements`
//! resets.
//!
//! A standby removes WAL segments at a restartpoint. PostgreSQL creates one only every few minutes,
//! and removes nothing until the slots of other instances have advanced after the previous one.
//! This module requests restartpoints soon after the primary's checkpoints, when they are cheap.
//!
//! It does nothing while no WAL is replayed, or after the primary has failed: a restartpoint keeps
//! the disk busy for seconds, which would delay persisting a vote.

use std::time::{Duration, Instant};

use futures::FutureExt as _;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::connect;
use crate::postgres::session::without_words;
use crate::postgres::statements;
use crate::workflows::PostgresSocket;

/// Returns whether the standby is streaming and has replayed little since the last restartpoint. A
/// restartpoint does nothing unless the primary has written a new checkpoint.
const CHEAP: &str = "SELECT EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming') \
    AND pg_wal_lsn_diff(pg_last_wal_replay_lsn(), redo_lsn) BETWEEN 1 AND 268435456 FROM pg_control_checkpoint()";

/// Drives the residue cleanup on a standby.
#[derive(Debug, Default)]
pub struct RestartpointMaker {
    position: String,
    looked: Option<Instant>,
    /// The primary's reset marker at the time this standby last reset `pg_stat_statements`.
    forgotten: Option<String>,
    work: Option<AbortOnDropHandle<anyhow::Result<Option<String>>>>,
}

impl RestartpointMaker {
    /// Collects a finished task, and starts a new one if it is due and `lsn`, the replay position,
    /// has changed.
    pub fn turn(&mut self, socket: &PostgresSocket, position: &str, look: Duration, now: Instant) {
        if let Some(work) = self.work.take_if(|work| work.is_finished()) {
            match work.now_or_never() {
                Some(Ok(Ok(forgotten))) => self.forgotten = forgotten,
                Some(Ok(Err(e))) => {
                    debug!(error = format!("{e:#}"), "failed to create a restartpoint");
                }
                _ => {}
            }
        }
        let looked = *self.looked.get_or_insert(now);
        let due = now.saturating_duration_since(looked) >= look;
        if due && self.work.is_none() && self.position != position {
            self.looked = Some(now);
            position.clone_into(&mut self.position);
            let work = follow(socket.clone(), self.forgotten.clone());
            self.work = Some(AbortOnDropHandle::new(tokio::spawn(work)));
        }
    }
}

/// Resets `pg_stat_statements` if the primary has, and requests a restartpoint if that is cheap.
/// Returns the current reset marker.
async fn follow(socket: PostgresSocket, known: Option<String>) -> anyhow::Result<Option<String>> {
    let link = connect(&socket, "postgres").await?;
    let forgotten = statements::forget_as_primary(&link.client, known.as_deref()).await;
    let forgotten = forgotten.unwrap_or_else(|e| {
        warn!(
            error = format!("{e:#}"),
            "failed to reset statement statistics that may contain erased personal data, will retry"
        );
        known
    });
    let row = link.client.query_one(CHEAP, &[]).await;
    if row.map_err(|e| without_words(&e))?.try_get(0)? {
        let done = link.client.batch_execute("CHECKPOINT").await;
        done.map_err(|e| without_words(&e))?;
    }
    Ok(forgotten)
}
