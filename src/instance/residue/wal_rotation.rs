//! Makes the primary remove the WAL segments that still contain personal data that a privacy
//! request has erased.
//!
//! PostgreSQL removes a segment when a checkpoint no longer needs it, which can take weeks in a
//! quiet store. This module advances the WAL with padding messages, small enough not to delay
//! commits, and requests checkpoints when they are cheap. Several checkpoints are needed, because
//! standbys remove their segments only after the second one.
//!
//! It never removes or writes a segment directly. It writes no padding while a replication slot
//! retains the WAL, because that would only fill the volume.

use std::time::Duration;

use tokio_postgres::Client;

use super::connect;
use crate::postgres::session::{PostgresSocket, redact_error};
use crate::postgres::settings;

/// Size of one padding message.
const PADDING_MESSAGE_BYTES: i32 = 256 << 10;
/// Padding messages per poll interval (the time between two checks for new erasures). This limits
/// the write rate to 5 MiB/s at the default interval of 30 seconds.
const MESSAGES_PER_POLL: u32 = 600;
/// If other sessions have written more WAL than this since the last checkpoint, wait for
/// PostgreSQL's own checkpoint instead of forcing one.
const MAX_FORCED_CHECKPOINT_BYTES: u64 = 128 << 20;
/// Number of poll intervals to wait for that checkpoint.
const CHECKPOINT_WAIT_POLLS: u32 = 30;
/// Rounds of padding and checkpoint: one for the replication slots to advance, one to pass
/// `wal_keep_size`, and one for a lagging standby.
const ROTATION_ROUNDS: u32 = 3;

/// The WAL is not rotated while `wal_keep_size` exceeds this, because it would take as much
/// padding.
const MAX_WAL_KEEP_BYTES: u64 = settings::ERASURE_WAL_KEEP_MIB << 20;

/// The result of [`rotate`].
#[derive(Debug, PartialEq, Eq)]
pub enum RotationOutcome {
    /// The old segments have been removed.
    Removed {
        /// Bytes of padding written.
        written: u64,
    },
    /// The old segments are still needed, for the given reason.
    Retained(String),
}

/// The current extent of the WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct WalPositions {
    insert_lsn: u64,
    /// The redo point of the last checkpoint.
    redo_lsn: u64,
    segment_bytes: u64,
    /// `wal_keep_size`, in bytes.
    keep_bytes: u64,
    /// The start LSN of the oldest segment.
    oldest_segment: u64,
    /// The start LSN of the newest segment, which may be a recycled one with old content.
    newest_segment: u64,
}

impl WalPositions {
    /// Returns the LSN that the WAL must reach before a checkpoint removes the WAL before
    /// `cutoff_lsn`.
    fn removal_lsn(&self, cutoff_lsn: u64) -> u64 {
        cutoff_lsn + self.keep_bytes + 2 * self.segment_bytes
    }

    /// Returns whether all segments start after `cutoff_lsn`.
    fn is_removed(&self, cutoff_lsn: u64) -> bool {
        self.oldest_segment > cutoff_lsn
    }
}

const WAL_POSITIONS_SQL: &str = "SELECT pg_wal_lsn_diff(pg_current_wal_insert_lsn(), '0/0')::bigint, \
      pg_wal_lsn_diff(c.redo_lsn, '0/0')::bigint, f.size, \
      (SELECT setting::bigint << 20 FROM pg_settings WHERE name = 'wal_keep_size'), min(f.place), max(f.place) \
    FROM pg_control_checkpoint() c, (SELECT s.size, \
        (('x' || substr(w.name, 9, 8))::bit(32)::bigint << 32) + ('x' || substr(w.name, 17, 8))::bit(32)::bigint * s.size AS place \
      FROM pg_ls_waldir() w, (SELECT bytes_per_wal_segment::bigint AS size FROM pg_control_init()) s \
      WHERE w.name ~ '^[0-9A-F]{24}$') f GROUP BY c.redo_lsn, f.size";

/// Describes the oldest replication slot that retains WAL at or before `$1`. Active slots and the
/// slot for WAL archiving normally advance by themselves, so they are included only if `$2` is
/// true.
const RETAINING_SLOT_SQL: &str = "SELECT format(CASE WHEN slot_name = 'domicile_archive' THEN 'replication slot %s retains the WAL until it \
        is archived; check the store''s BackedUp condition' \
      WHEN active THEN 'replication slot %s retains the WAL because its consumer is connected but not advancing; \
        fix the consumer or drop the slot' \
      ELSE 'replication slot %s retains the WAL because it is inactive; reconnect its consumer or drop the slot' END, slot_name) \
    FROM pg_replication_slots WHERE ($2 OR NOT active AND slot_name <> 'domicile_archive') AND wal_status <> 'lost' \
      AND pg_wal_lsn_diff(restart_lsn, '0/0') <= $1::bigint ORDER BY restart_lsn LIMIT 1";

fn to_unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// Returns the current WAL insert position.
pub async fn current_insert_lsn(client: &Client) -> anyhow::Result<u64> {
    let sql = "SELECT pg_wal_lsn_diff(pg_current_wal_insert_lsn(), '0/0')::bigint";
    let row = client
        .query_one(sql, &[])
        .await
        .map_err(|e| redact_error(&e))?;
    Ok(to_unsigned(row.try_get(0)?))
}

async fn read_positions(client: &Client) -> anyhow::Result<WalPositions> {
    let row = client
        .query_one(WAL_POSITIONS_SQL, &[])
        .await
        .map_err(|e| redact_error(&e))?;
    let column = |i: usize| row.try_get(i).map(to_unsigned);
    Ok(WalPositions {
        insert_lsn: column(0)?,
        redo_lsn: column(1)?,
        segment_bytes: column(2)?,
        keep_bytes: column(3)?,
        oldest_segment: column(4)?,
        newest_segment: column(5)?,
    })
}

async fn find_retaining_slot(
    client: &Client,
    cutoff_lsn: u64,
    include_active: bool,
) -> anyhow::Result<Option<String>> {
    let cutoff_lsn = i64::try_from(cutoff_lsn)?;
    let row = client
        .query_opt(RETAINING_SLOT_SQL, &[&cutoff_lsn, &include_active])
        .await;
    let row = row.map_err(|e| redact_error(&e))?;
    Ok(row.map(|r| r.try_get(0)).transpose()?)
}

/// Advances the WAL until no segment contains data from before `cutoff_lsn`.
///
/// If the previous attempt found the WAL retained (`was_retained`), no padding is written until the
/// slot has advanced. Fails if no checkpoint completes in time.
pub async fn rotate(
    socket: PostgresSocket,
    cutoff_lsn: u64,
    was_retained: bool,
    poll_interval: Duration,
) -> anyhow::Result<RotationOutcome> {
    let connection = connect(&socket, "postgres").await?;
    let client = &connection.client;
    let mut written = 0;
    for round in 0..ROTATION_ROUNDS {
        let positions = read_positions(client).await?;
        if positions.keep_bytes > MAX_WAL_KEEP_BYTES {
            let reason = "the WAL is retained for an instance that was recently unavailable";
            return Ok(RotationOutcome::Retained(reason.to_owned()));
        }
        // Active slots advance once more WAL has been written.
        if positions.redo_lsn > cutoff_lsn
            && let Some(reason) =
                find_retaining_slot(client, cutoff_lsn, was_retained || round > 0).await?
        {
            return Ok(RotationOutcome::Retained(reason));
        }
        let mut target_lsn = positions.insert_lsn + positions.segment_bytes;
        if round > 0 {
            target_lsn = target_lsn.max(positions.removal_lsn(cutoff_lsn));
        }
        written += pad_wal(client, target_lsn, poll_interval).await?;
        ensure_checkpoint(
            client,
            target_lsn - positions.segment_bytes,
            written,
            poll_interval,
        )
        .await?;
        // Give the standbys time to create a restartpoint, and their slots time to advance.
        tokio::time::sleep(poll_interval * 2 + poll_interval / 2).await;
    }
    let positions = read_positions(client).await?;
    if positions.newest_segment > positions.insert_lsn + positions.segment_bytes {
        // Segments that were recycled before workflows started to erase here keep their old content
        // until they are overwritten.
        written += pad_wal(
            client,
            positions.newest_segment + 2 * positions.segment_bytes,
            poll_interval,
        )
        .await?;
    }
    if read_positions(client).await?.is_removed(cutoff_lsn) {
        return Ok(RotationOutcome::Removed { written });
    }
    let reason = find_retaining_slot(client, cutoff_lsn, true).await?;
    Ok(RotationOutcome::Retained(reason.unwrap_or_else(|| {
        "a replication client is lagging far behind".to_owned()
    })))
}

/// Writes padding messages until the WAL reaches `target_lsn`, including the writes of other
/// sessions. Returns the bytes of padding written.
async fn pad_wal(client: &Client, target_lsn: u64, poll_interval: Duration) -> anyhow::Result<u64> {
    let statement = client
        .prepare(
            "SELECT pg_wal_lsn_diff(pg_logical_emit_message(false, 'domicile', repeat(' ', $1)), '0/0')::bigint",
        )
        .await
        .map_err(|e| redact_error(&e))?;
    let mut written = 0;
    let mut lsn = current_insert_lsn(client).await?;
    while lsn < target_lsn {
        let row = client
            .query_one(&statement, &[&PADDING_MESSAGE_BYTES])
            .await;
        lsn = to_unsigned(row.map_err(|e| redact_error(&e))?.try_get(0)?);
        written += u64::from(PADDING_MESSAGE_BYTES.unsigned_abs());
        tokio::time::sleep(poll_interval / MESSAGES_PER_POLL).await;
    }
    Ok(written)
}

/// Waits until the redo point has reached `min_redo_lsn`, and forces a checkpoint if that is cheap.
async fn ensure_checkpoint(
    client: &Client,
    min_redo_lsn: u64,
    written: u64,
    poll_interval: Duration,
) -> anyhow::Result<()> {
    for _ in 0..CHECKPOINT_WAIT_POLLS {
        let positions = read_positions(client).await?;
        if positions.redo_lsn >= min_redo_lsn {
            return Ok(());
        }
        if positions
            .insert_lsn
            .saturating_sub(positions.redo_lsn)
            .saturating_sub(written)
            <= MAX_FORCED_CHECKPOINT_BYTES
        {
            return client
                .batch_execute("CHECKPOINT")
                .await
                .map_err(|e| redact_error(&e));
        }
        tokio::time::sleep(poll_interval).await;
    }
    anyhow::bail!("timed out waiting for PostgreSQL to complete a checkpoint")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cutoff_is_removed_only_once_oldest_segment_starts_after_it() {
        let positions = WalPositions {
            segment_bytes: 4,
            keep_bytes: 8,
            oldest_segment: 12,
            ..WalPositions::default()
        };
        assert!(positions.is_removed(11) && !positions.is_removed(12) && !positions.is_removed(13));
        assert_eq!(positions.removal_lsn(10), 26);
    }
}
