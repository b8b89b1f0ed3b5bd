//! Reads PostgreSQL's resource usage for monitoring: connections, XID age, long transactions and
//! WAL retained by replication slots.
//!
//! The query does not read client identities or query texts, and user-chosen replication slot names
//! are not kept.

use std::collections::BTreeMap;

use super::session::Session;

/// The label for all replication slots that Domicile does not manage. A user-chosen slot name could
/// contain personal data.
pub const OTHER_SLOTS_LABEL: &str = "others";

/// A snapshot of PostgreSQL's resource usage.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ResourceUsage {
    /// Number of client connections.
    pub connections: i64,
    /// `max_connections` minus the reserved connections.
    pub usable_connections: i64,
    /// Age of the oldest open client transaction, or 0 if there is none.
    pub oldest_transaction_seconds: f64,
    /// Number of statements that started more than a second ago and are waiting for synchronous
    /// replication.
    pub waiting_commits: i64,
    /// Age of the oldest unfrozen XID or multixact ID. `None` on a standby.
    pub xid_age: Option<i64>,
    /// Number of deadlocks since the last statistics reset.
    pub deadlocks: u64,
    pub slots: RetainedWal,
}

/// WAL that replication slots retain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetainedWal {
    /// Retained bytes by name of Domicile's own slots. [`OTHER_SLOTS_LABEL`] holds the maximum over
    /// all other slots.
    pub bytes: BTreeMap<String, i64>,
    /// Number of inactive slots that Domicile does not manage.
    pub inactive: usize,
}

/// A slot's name, the bytes of WAL that it retains, and whether it is active.
type SlotRow = (String, i64, bool);

/// The instance manager's own long transactions (vacuum after an erasure) block no client and are
/// excluded. Prepared transactions are read separately, because they belong to no session. A
/// synchronized slot (`synced`, PostgreSQL 17 and later) counts as active, because it is consumed
/// on the primary.
const USAGE_SQL: &str = "SELECT clients.number, \
    current_setting('max_connections')::bigint - current_setting('superuser_reserved_connections')::bigint \
        - coalesce(current_setting('reserved_connections', true), '0')::bigint, \
    coalesce(extract(epoch FROM clock_timestamp() - least(clients.oldest, (SELECT min(prepared) FROM pg_prepared_xacts))), 0)::float8, \
    clients.waiting, \
    CASE WHEN NOT pg_is_in_recovery() THEN \
        (SELECT max(greatest(age(datfrozenxid), mxid_age(datminmxid)))::bigint FROM pg_database) END, \
    (SELECT coalesce(sum(deadlocks), 0)::bigint FROM pg_stat_database), \
    slots.names, slots.held, slots.read \
    FROM (SELECT count(*) AS number, \
        min(xact_start) FILTER (WHERE pid <> pg_backend_pid() AND (application_name <> 'domicile' OR client_addr IS NOT NULL)) AS oldest, \
        count(*) FILTER (WHERE wait_event = 'SyncRep' AND query_start < clock_timestamp() - interval '1 second') AS waiting \
        FROM pg_stat_activity WHERE backend_type = 'client backend') clients, \
    (SELECT coalesce(array_agg(slot_name::text), '{}') AS names, \
        coalesce(array_agg(greatest(pg_wal_lsn_diff(written.upto, restart_lsn), 0)::bigint), '{}') AS held, \
        coalesce(array_agg(active OR coalesce((to_jsonb(s) ->> 'synced')::boolean, false)), '{}') AS read \
        FROM pg_replication_slots s, (SELECT CASE WHEN pg_is_in_recovery() \
            THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) ELSE pg_current_wal_lsn() END AS upto) written \
        WHERE restart_lsn IS NOT NULL AND wal_status <> 'lost') slots";

/// Queries the current usage. `is_own` identifies Domicile's own slots by name.
pub async fn read_usage(
    session: &Session,
    is_own: impl Fn(&str) -> bool,
) -> anyhow::Result<ResourceUsage> {
    let row = session.query_one(USAGE_SQL).await?;
    let deadlocks: i64 = row.try_get(5)?;
    let (names, bytes, active): (Vec<String>, Vec<i64>, Vec<bool>) =
        (row.try_get(6)?, row.try_get(7)?, row.try_get(8)?);
    let slots = names.into_iter().zip(bytes).zip(active);
    Ok(ResourceUsage {
        connections: row.try_get(0)?,
        usable_connections: row.try_get(1)?,
        oldest_transaction_seconds: row.try_get(2)?,
        waiting_commits: row.try_get(3)?,
        xid_age: row.try_get(4)?,
        deadlocks: u64::try_from(deadlocks).unwrap_or(0),
        slots: summarize_slots(
            slots.map(|((name, bytes), active)| (name, bytes, active)),
            is_own,
        ),
    })
}

fn summarize_slots(
    slots: impl Iterator<Item = SlotRow>,
    is_own: impl Fn(&str) -> bool,
) -> RetainedWal {
    let mut retained = RetainedWal::default();
    for (name, bytes, active) in slots {
        let own = is_own(&name);
        retained.inactive += usize::from(!own && !active);
        let name = if own {
            name
        } else {
            OTHER_SLOTS_LABEL.to_owned()
        };
        // Slots retain overlapping WAL, so take the maximum instead of the sum.
        let max_bytes = retained.bytes.entry(name).or_default();
        *max_bytes = bytes.max(*max_bytes);
    }
    retained
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omits_user_chosen_slot_names() {
        let slots = [
            ("s_2", 5, false),
            ("jo_smith", 70, true),
            ("ann_smith", 30, false),
        ];
        let slots = slots.map(|(name, bytes, active)| (name.to_owned(), bytes, active));
        let retained = summarize_slots(slots.into_iter(), |name| name == "s_2");
        let bytes = [(OTHER_SLOTS_LABEL.to_owned(), 70), ("s_2".to_owned(), 5)];
        assert_eq!((retained.bytes, retained.inactive), (bytes.into(), 1));
    }
}
