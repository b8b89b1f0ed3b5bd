//! Rotates out the WAL segments that still contain erased data.
//!
//! PostgreSQL removes a segment when a checkpoint no longer needs it, which can take weeks in a
//! quiet store. This module advances the WAL with padding messages, small enough not to delay
//! commits, and requests checkpoints when they are cheap. It needs several, because standbys remove
//! their segments only after the second.
//!
//! It never removes or writes a segment directly. It writes no padding while a replication slot
//! retains the WAL, because that would only fill the volume.

use std::time::Duration;

use tokio_postgres::Client;

use super::connect;
use crate::postgres::session::without_words;
use crate::postgres::settings;
use crate::workflows::PostgresSocket;

/// Size of one padding message.
const PIECE: i32 = 256 << 10;
/// Padding messages per poll interval. This limits the write rate to 5 MiB/s at the default
/// interval of 30 seconds.
const PAUSES: u32 = 600;
/// If other sessions have written more WAL than this since the last checkpoint, wait for
/// PostgreSQL's own checkpoint instead of forcing one.
const CHEAP: u64 = 128 << 20;
/// Number of poll intervals to wait for that checkpoint.
const PATIENCE: u32 = 30;
/// Rounds of padding and checkpoint: one for the slots to advance, one to pass `wal_keep_size`, and
/// one for a lagging standby.
const TIMES: u32 = 3;

/// The WAL is not rotated while `wal_keep_size` exceeds this, because it would take as much
/// padding.
const KEPT_MAX: u64 = settings::KEPT_WHERE_ERASED << 20;

/// The result of [`rotate`].
#[derive(Debug, PartialEq, Eq)]
pub enum OldLog {
    /// The old segments have been removed.
    Gone {
        /// Bytes of padding written.
        written: u64,
    },
    /// The old segments are still needed, for the given reason.
    Held(String),
}

/// The current extent of the WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LogPositions {
    end: u64,
    /// The redo point of the last checkpoint.
    redo: u64,
    file: u64,
    /// `wal_keep_size`, in bytes.
    kept: u64,
    /// The start LSN of the oldest segment.
    oldest: u64,
    /// The start LSN of the newest segment, which may be a recycled one with old content.
    newest: u64,
}

impl LogPositions {
    /// Returns the LSN from which a checkpoint removes the WAL before `cutoff_lsn`.
    fn enough(&self, upto: u64) -> u64 {
        upto + self.kept + 2 * self.file
    }

    /// Returns whether all segments start after `cutoff_lsn`.
    fn is_gone(&self, upto: u64) -> bool {
        self.oldest > upto
    }
}

const POSITIONS: &str = "SELECT pg_wal_lsn_diff(pg_current_wal_insert_lsn(), '0/0')::bigint, \
      pg_wal_lsn_diff(c.redo_lsn, '0/0')::bigint, f.size, \
      (SELECT setting::bigint << 20 FROM pg_settings WHERE name = 'wal_keep_size'), min(f.place), max(f.place) \
    FROM pg_control_checkpoint() c, (SELECT s.size, \
        (('x' || substr(w.name, 9, 8))::bit(32)::bigint << 32) + ('x' || substr(w.name, 17, 8))::bit(32)::bigint * s.size AS place \
      FROM pg_ls_waldir() w, (SELECT bytes_per_wal_segment::bigint AS size FROM pg_control_init()) s \
      WHERE w.name ~ '^[0-9A-F]{24}$') f GROUP BY c.redo_lsn, f.size";

/// Describes the oldest slot that retains WAL at or before `$1`. Active slots and the archive slot
/// normally advance by themselves, so they are included only if `$2` is true.
const SLOTS: &str = "SELECT format(CASE WHEN slot_name = 'domicile_archive' THEN 'replication slot %s retains the WAL until it \
        is archived; check the store''s BackedUp condition' \
      WHEN active THEN 'replication slot %s retains the WAL because its consumer is connected but not advancing; \
        fix the consumer or drop the slot' \
      ELSE 'replication slot %s retains the WAL because it is inactive; reconnect its consumer or drop the slot' END, slot_name) \
    FROM pg_replication_slots WHERE ($2 OR NOT active AND slot_name <> 'domicile_archive') AND wal_status <> 'lost' \
      AND pg_wal_lsn_diff(restart_lsn, '0/0') <= $1::bigint ORDER BY restart_lsn LIMIT 1";

fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// Returns the current WAL insert position.
pub async fn end(client: &Client) -> anyhow::Result<u64> {
    let sql = "SELECT pg_wal_lsn_diff(pg_current_wal_insert_lsn(), '0/0')::bigint";
    let row = client
        .query_one(sql, &[])
        .await
        .map_err(|e| without_words(&e))?;
    Ok(unsigned(row.try_get(0)?))
}

async fn positions(client: &Client) -> anyhow::Result<LogPositions> {
    let row = client
        .query_one(POSITIONS, &[])
        .await
        .map_err(|e| without_words(&e))?;
    let number = |i: usize| row.try_get(i).map(unsigned);
    Ok(LogPositions {
        end: number(0)?,
        redo: number(1)?,
        file: number(2)?,
        kept: number(3)?,
        oldest: number(4)?,
        newest: number(5)?,
    })
}

async fn held(client: &Client, upto: u64, in_use: bool) -> anyhow::Result<Option<String>> {
    let upto = i64::try_from(upto)?;
    let row = client.query_opt(SLOTS, &[&upto, &in_use]).await;
    let row = row.map_err(|e| without_words(&e))?;
    Ok(row.map(|r| r.try_get(0)).transpose()?)
}

/// Advances the WAL until no segment contains data from before `cutoff_lsn`.
///
/// If the previous attempt found the WAL retained (`was_retained`), no padding is written until the
/// slot has advanced. Fails if no checkpoint completes in time.
pub async fn turn_over(
    socket: PostgresSocket,
    upto: u64,
    again: bool,
    look: Duration,
) -> anyhow::Result<OldLog> {
    let link = connect(&socket, "postgres").await?;
    let client = &link.client;
    let mut written = 0;
    for time in 0..TIMES {
        let now = positions(client).await?;
        if now.kept > KEPT_MAX {
            let by = "the WAL is retained for an instance that was recently unavailable";
            return Ok(OldLog::Held(by.to_owned()));
        }
        // The slots of standbys that stream without a slot advance after a checkpoint. Active slots
        // advance once more WAL has been written.
        if now.redo > upto
            && let Some(by) = held(client, upto, again || time > 0).await?
        {
            return Ok(OldLog::Held(by));
        }
        let mut to = now.end + now.file;
        if time > 0 {
            to = to.max(now.enough(upto));
        }
        written += go_on(client, to, look).await?;
        checkpoint(client, to - now.file, written, look).await?;
        // Give the standbys time to create a restartpoint, and their slots time to advance.
        tokio::time::sleep(look * 2 + look / 2).await;
    }
    let now = positions(client).await?;
    if now.newest > now.end + now.file {
        // Segments that were recycled before workflows started to erase here keep their old content
        // until they are overwritten.
        written += go_on(client, now.newest + 2 * now.file, look).await?;
    }
    if positions(client).await?.is_gone(upto) {
        return Ok(OldLog::Gone { written });
    }
    let by = held(client, upto, true).await?;
    Ok(OldLog::Held(by.unwrap_or_else(|| {
        "a replication client is lagging far behind".to_owned()
    })))
}

/// Writes padding messages until the WAL reaches `target_lsn`, including the writes of other
/// sessions. Returns the bytes of padding written.
async fn go_on(client: &Client, to: u64, look: Duration) -> anyhow::Result<u64> {
    let message = client
        .prepare(
            "SELECT pg_wal_lsn_diff(pg_logical_emit_message(false, 'domicile', repeat(' ', $1)), '0/0')::bigint",
        )
        .await
        .map_err(|e| without_words(&e))?;
    let mut written = 0;
    let mut at = end(client).await?;
    while at < to {
        let row = client.query_one(&message, &[&PIECE]).await;
        at = unsigned(row.map_err(|e| without_words(&e))?.try_get(0)?);
        written += u64::from(PIECE.unsigned_abs());
        tokio::time::sleep(look / PAUSES).await;
    }
    Ok(written)
}

/// Waits until the redo point has reached `min_redo_lsn`, and forces a checkpoint if that is cheap.
async fn checkpoint(
    client: &Client,
    from: u64,
    written: u64,
    look: Duration,
) -> anyhow::Result<()> {
    for _ in 0..PATIENCE {
        let now = positions(client).await?;
        if now.redo >= from {
            return Ok(());
        }
        if now.end.saturating_sub(now.redo).saturating_sub(written) <= CHEAP {
            return client
                .batch_execute("CHECKPOINT")
                .await
                .map_err(|e| without_words(&e));
        }
        tokio::time::sleep(look).await;
    }
    anyhow::bail!("timed out waiting for PostgreSQL to complete a checkpoint")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_may_hold_what_was_written_before_its_end() {
        let state = LogPositions {
            file: 4,
            kept: 8,
            oldest: 12,
            ..LogPositions::default()
        };
        assert!(state.is_gone(11) && !state.is_gone(12) && !state.is_gone(13));
        assert_eq!(state.enough(10), 26);
    }
}
