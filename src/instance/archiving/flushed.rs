//! Determines the LSN up to which the WAL survives any failover.
//!
//! WAL that a synchronous quorum has flushed is part of every later primary's history. Archiving
//! only up to that LSN keeps the archive from forking, even if a partitioned primary continues to
//! write.

use super::position;
use crate::postgres::session::Session;

const FLUSHED: &str = "SELECT pg_current_wal_flush_lsn()::text, current_setting('synchronous_standby_names'), \
    ARRAY(SELECT flush_lsn::text FROM pg_stat_replication \
          WHERE sync_state IN ('quorum', 'sync') AND flush_lsn IS NOT NULL ORDER BY flush_lsn DESC)";

/// Queries the durable LSN on the primary. Returns `None` if too few synchronous standbys are
/// connected.
pub async fn read(session: &Session) -> anyhow::Result<Option<u64>> {
    let row = session.row(FLUSHED).await?;
    let own = position(row.try_get(0)?)?;
    let rule: String = row.try_get(1)?;
    let flushed: Vec<String> = row.try_get(2)?;
    let flushed = flushed.iter().map(|at| position(at));
    let flushed: Vec<u64> = flushed.collect::<Result<_, _>>()?;
    Ok(certain(own, &rule, &flushed))
}

/// Returns the LSN that the primary and a quorum have flushed. `flushed` holds the LSNs of the
/// synchronous standbys in descending order.
fn certain(own: u64, rule: &str, flushed: &[u64]) -> Option<u64> {
    if rule.is_empty() {
        return Some(own);
    }
    let needed: usize = rule.split_whitespace().nth(1)?.parse().ok()?;
    let enough = flushed.get(needed.checked_sub(1)?)?;
    Some(own.min(*enough))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::synchronous_rule::NOBODY;

    #[test]
    fn as_many_standbys_as_a_commit_waits_for_have_it() {
        let rule = "ANY 2 (\"s-2/a\", \"s-3/b\", \"s-4/c\")";
        assert_eq!(certain(100, rule, &[90, 80, 70]), Some(80));
        assert_eq!(certain(75, rule, &[90, 80, 70]), Some(75));
        assert_eq!(certain(100, rule, &[90]), None);
        assert_eq!(certain(100, "", &[]), Some(100));
        assert_eq!(certain(100, NOBODY, &[]), None);
    }
}
