//! Creates and advances the physical replication slot that retains WAL until it has been uploaded
//! to the backup bucket.
//!
//! Every instance has this slot, because any of them may have to upload the remaining WAL after a
//! promotion. No client streams from it. Like all replication slots, it is limited by
//! `max_slot_wal_keep_size`, so an unreachable bucket cannot fill the volume.

use crate::postgres::session::Session;
use domicile_shared::lsn::format_lsn;

pub const ARCHIVE_SLOT_NAME: &str = domicile_api::names::ARCHIVE_SLOT;

const CREATE_SLOT_SQL: &str = "SELECT CASE WHEN EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1::text::name) \
    THEN NULL ELSE (SELECT slot_name FROM pg_create_physical_replication_slot($1::text::name, true)) END";
const DROP_LOST_SLOT_SQL: &str = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
    WHERE slot_name = $1::text::name AND wal_status = 'lost'";
const ADVANCE_SLOT_SQL: &str = "SELECT pg_replication_slot_advance(slot_name, $2::text::pg_lsn) FROM pg_replication_slots \
    WHERE slot_name = $1::text::name AND restart_lsn < $2::text::pg_lsn";

/// Creates the replication slot if it is missing or invalidated. A new slot retains WAL from the
/// latest checkpoint.
pub async fn ensure(session: &Session) -> anyhow::Result<()> {
    session
        .query_exists(DROP_LOST_SLOT_SQL, &[ARCHIVE_SLOT_NAME])
        .await?;
    session
        .query_exists(CREATE_SLOT_SQL, &[ARCHIVE_SLOT_NAME])
        .await?;
    Ok(())
}

/// Advances the replication slot to `archived_lsn`, which releases the WAL before it.
pub async fn advance(session: &Session, archived_lsn: u64) -> anyhow::Result<()> {
    session
        .query_exists(
            ADVANCE_SLOT_SQL,
            &[ARCHIVE_SLOT_NAME, &format_lsn(archived_lsn)],
        )
        .await?;
    Ok(())
}
