//! Determines the LSN up to which the primary's WAL survives any failover, and may therefore be
//! uploaded to the WAL archive.
//!
//! WAL that a synchronous quorum has flushed is part of every later primary's history. Archiving
//! only up to that LSN keeps the WAL archive from forking, even if a partitioned primary continues
//! to write.

use super::parse_reported_lsn;
use crate::postgres::session::Session;

const FLUSH_POSITIONS_SQL: &str = "SELECT pg_current_wal_flush_lsn()::text, current_setting('synchronous_standby_names'), \
    ARRAY(SELECT flush_lsn::text FROM pg_stat_replication \
          WHERE sync_state IN ('quorum', 'sync') AND flush_lsn IS NOT NULL ORDER BY flush_lsn DESC)";

/// Queries the durable LSN on the primary. Returns `None` if too few synchronous standbys are
/// connected.
pub async fn query(session: &Session) -> anyhow::Result<Option<u64>> {
    let row = session.query_one(FLUSH_POSITIONS_SQL).await?;
    let primary_lsn = parse_reported_lsn(row.try_get(0)?)?;
    let standby_names: String = row.try_get(1)?;
    let flushed: Vec<String> = row.try_get(2)?;
    let flushed = flushed.iter().map(|lsn| parse_reported_lsn(lsn));
    let flushed: Vec<u64> = flushed.collect::<Result<_, _>>()?;
    Ok(quorum_flush_lsn(primary_lsn, &standby_names, &flushed))
}

/// Returns the LSN that the primary and a quorum have flushed. `flushed` holds the LSNs of the
/// synchronous standbys in descending order.
fn quorum_flush_lsn(primary_lsn: u64, standby_names: &str, flushed: &[u64]) -> Option<u64> {
    if standby_names.is_empty() {
        return Some(primary_lsn);
    }
    let needed: usize = standby_names.split_whitespace().nth(1)?.parse().ok()?;
    let quorum_lsn = flushed.get(needed.checked_sub(1)?)?;
    Some(primary_lsn.min(*quorum_lsn))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::synchronous_standbys::UNSATISFIABLE_QUORUM;

    #[test]
    fn durable_lsn_requires_quorum_of_standbys() {
        let standby_names = "ANY 2 (\"s-2/a\", \"s-3/b\", \"s-4/c\")";
        assert_eq!(
            quorum_flush_lsn(100, standby_names, &[90, 80, 70]),
            Some(80)
        );
        assert_eq!(quorum_flush_lsn(75, standby_names, &[90, 80, 70]), Some(75));
        assert_eq!(quorum_flush_lsn(100, standby_names, &[90]), None);
        assert_eq!(quorum_flush_lsn(100, "", &[]), Some(100));
        assert_eq!(quorum_flush_lsn(100, UNSATISFIABLE_QUORUM, &[]), None);
    }
}
