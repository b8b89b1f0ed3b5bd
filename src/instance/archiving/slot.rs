//! Manages the replication slot that retains WAL until it is archived.
//!
//! Every instance has this slot, because any of them may have to upload the remaining WAL after a
//! promotion. No client streams from it. Like all slots, it is limited by `max_slot_wal_keep_size`,
//! so an unreachable bucket cannot fill the volume.

use crate::postgres::session::Session;
use crate::postgres::wal::show_lsn;

pub const SLOT: &str = domicile_api::names::ARCHIVE_SLOT;

const MAKE: &str = "SELECT CASE WHEN EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1::text::name) \
    THEN NULL ELSE (SELECT slot_name FROM pg_create_physical_replication_slot($1::text::name, true)) END";
const DROP_LOST: &str = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
    WHERE slot_name = $1::text::name AND wal_status = 'lost'";
const ADVANCE: &str = "SELECT pg_replication_slot_advance(slot_name, $2::text::pg_lsn) FROM pg_replication_slots \
    WHERE slot_name = $1::text::name AND restart_lsn < $2::text::pg_lsn";

/// Creates the slot if it is missing or invalidated. A new slot retains WAL from the latest
/// checkpoint.
pub async fn have(session: &Session) -> anyhow::Result<()> {
    session.any(DROP_LOST, &[SLOT]).await?;
    session.any(MAKE, &[SLOT]).await?;
    Ok(())
}

/// Advances the slot to `archived_lsn`, which releases the WAL before it.
pub async fn advance(session: &Session, upto: u64) -> anyhow::Result<()> {
    session.any(ADVANCE, &[SLOT, &show_lsn(upto)]).await?;
    Ok(())
}
