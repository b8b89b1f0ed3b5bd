//! Removes erased personal data (residue) from a standby's WAL segments and query texts. The
//! standby follows the primary's checkpoints and `pg_stat_statements` resets.
//!
//! A standby removes WAL segments at a restartpoint. PostgreSQL creates a restartpoint only every
//! few minutes. Segments are removed only if the replication slots of other instances have advanced
//! since the previous restartpoint. This module requests restartpoints soon after the primary's
//! checkpoints, when they are cheap.
//!
//! This module acts only while WAL is being replayed, and stops once the primary has failed. A
//! restartpoint keeps the disk busy for seconds, which would delay persisting this instance's vote
//! in the election of a new primary.

use std::time::{Duration, Instant};

use futures::FutureExt as _;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::connect;
use crate::postgres::session::{PostgresSocket, redact_error};
use crate::postgres::stat_statements;

/// Returns whether the standby is streaming and has replayed little since the last restartpoint. A
/// restartpoint does nothing unless the primary has written a new checkpoint.
const RESTARTPOINT_IS_CHEAP_SQL: &str = "SELECT EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming') \
    AND pg_wal_lsn_diff(pg_last_wal_replay_lsn(), redo_lsn) BETWEEN 1 AND 268435456 FROM pg_control_checkpoint()";

/// Drives the residue cleanup on a standby.
#[derive(Debug, Default)]
pub struct StandbyCleaner {
    last_lsn: String,
    last_poll: Option<Instant>,
    /// The primary's reset marker at the time this standby last reset `pg_stat_statements`.
    reset_marker: Option<String>,
    /// The running cleanup, which returns the current reset marker.
    task: Option<AbortOnDropHandle<anyhow::Result<Option<String>>>>,
}

impl StandbyCleaner {
    /// Collects a finished task, and starts a new one if it is due and `lsn`, the replay position,
    /// has changed.
    pub fn tick(
        &mut self,
        socket: &PostgresSocket,
        lsn: &str,
        poll_interval: Duration,
        now: Instant,
    ) {
        if let Some(task) = self.task.take_if(|task| task.is_finished()) {
            match task.now_or_never() {
                Some(Ok(Ok(reset_marker))) => self.reset_marker = reset_marker,
                Some(Ok(Err(e))) => {
                    debug!(error = format!("{e:#}"), "failed to create a restartpoint");
                }
                _ => {}
            }
        }
        let last_poll = *self.last_poll.get_or_insert(now);
        let due = now.saturating_duration_since(last_poll) >= poll_interval;
        if due && self.task.is_none() && self.last_lsn != lsn {
            self.last_poll = Some(now);
            lsn.clone_into(&mut self.last_lsn);
            let task = clean_standby(socket.clone(), self.reset_marker.clone());
            self.task = Some(AbortOnDropHandle::new(tokio::spawn(task)));
        }
    }
}

/// Resets `pg_stat_statements` if the primary has, and requests a restartpoint if that is cheap.
/// Returns the current reset marker.
async fn clean_standby(
    socket: PostgresSocket,
    last_marker: Option<String>,
) -> anyhow::Result<Option<String>> {
    let connection = connect(&socket, "postgres").await?;
    let reset_marker =
        stat_statements::reset_on_standby(&connection.client, last_marker.as_deref()).await;
    let reset_marker = reset_marker.unwrap_or_else(|e| {
        warn!(
            error = format!("{e:#}"),
            "failed to reset statement statistics that may contain erased personal data, will retry"
        );
        last_marker
    });
    let row = connection
        .client
        .query_one(RESTARTPOINT_IS_CHEAP_SQL, &[])
        .await;
    if row.map_err(|e| redact_error(&e))?.try_get(0)? {
        let result = connection.client.batch_execute("CHECKPOINT").await;
        result.map_err(|e| redact_error(&e))?;
    }
    Ok(reset_marker)
}
