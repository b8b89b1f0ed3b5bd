//! Finds the transaction or replication slot that holds back the xmin horizon, and so keeps
//! `VACUUM` from removing the rows that a privacy request has erased.
//!
//! PostgreSQL does not remove a row version that a snapshot could still see. This module only
//! describes the holder, and never terminates it.

use tokio_postgres::Client;

use crate::postgres::session::redact_error;

/// Describes the oldest holder whose xmin precedes the XID `$1`.
///
/// Every snapshot is as old as the oldest writing transaction in any database. Among equally old
/// holders, the query therefore prefers a writer, and then the one that started first. `VACUUM`
/// holds nothing back. If `$2` is true, the `catalog_xmin` of logical slots counts too.
const XMIN_HOLDER_SQL: &str = "WITH holder AS ( \
      SELECT age(CASE WHEN age(backend_xid) > age(backend_xmin) THEN backend_xid ELSE coalesce(backend_xmin, backend_xid) END) AS age, \
        coalesce(age(backend_xid) >= coalesce(age(backend_xmin), 0), false) AS writes, xact_start AS since, \
        datname IS NULL OR datname = current_database() AS here, \
        format('a transaction of role %s (PID %s) has been open since before the erasure; finish it, or run \
          SELECT pg_terminate_backend(%s)', \
          coalesce(usename, backend_type), pid, pid) AS words \
      FROM pg_stat_activity a WHERE pid <> pg_backend_pid() \
        AND NOT EXISTS (SELECT FROM pg_stat_progress_vacuum v WHERE v.pid = a.pid) \
      UNION ALL SELECT age(transaction), true, prepared, database = current_database(), \
        'a prepared transaction has been open since before the erasure; run COMMIT PREPARED or ROLLBACK PREPARED \
          (see pg_prepared_xacts)' \
      FROM pg_prepared_xacts \
      UNION ALL SELECT greatest(age(xmin), CASE WHEN $2 THEN age(catalog_xmin) END), false, NULL, true, \
        format('replication slot %s retains old row versions for its consumer', slot_name) FROM pg_replication_slots) \
    SELECT words FROM holder, (SELECT max(age) AS most FROM holder WHERE here) oldest \
    WHERE age = most AND most > age(($1::bigint % 4294967296)::text::xid) ORDER BY writes DESC, since LIMIT 1";

/// Returns a description of the holder that may still see rows erased before `xid_horizon`, if
/// there is one. Set `for_catalog` for rows of system catalogs.
pub async fn find_xmin_holder(
    client: &Client,
    xid_horizon: i64,
    for_catalog: bool,
) -> anyhow::Result<Option<String>> {
    let row = client
        .query_opt(XMIN_HOLDER_SQL, &[&xid_horizon, &for_catalog])
        .await;
    let row = row.map_err(|e| redact_error(&e))?;
    Ok(row.map(|r| r.try_get(0)).transpose()?)
}
