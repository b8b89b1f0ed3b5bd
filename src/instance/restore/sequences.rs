//! Advances the sequences of a restored database, so that no new row receives an ID that a request, a
//! legal hold or the suppression list refers to.

use anyhow::Context as _;

use super::recovery::RecoveredPostgres;
use crate::postgres::session::redact_error;
use domicile_backup::source_history::IssuedValue;

/// How many values the sequence of a primary key skips, because the source store may have issued more
/// than is known, and may still be running. It is at most a thousandth of the remaining values.
const MAX_SKIPPED_KEYS: i64 = 1_000_000;

/// Selects each ascending sequence that does not cycle, its maximum, and whether a primary key owns it.
const SEQUENCES_SQL: &str = "SELECT c.oid, format('%I.%I', n.nspname, c.relname), s.seqmax, EXISTS ( \
      SELECT FROM pg_depend d JOIN pg_index i ON i.indrelid = d.refobjid AND i.indisprimary AND d.refobjsubid = ANY (i.indkey) \
      WHERE d.classid = c.tableoid AND d.objid = c.oid AND d.refclassid = c.tableoid) \
    FROM pg_sequence s JOIN pg_class c ON c.oid = s.seqrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE s.seqincrement > 0 AND NOT s.seqcycle AND c.relpersistence <> 't'";

/// Also skips the range of each of the source's `descendants`.
pub async fn advance(
    server: &RecoveredPostgres,
    database: &str,
    issued: &[IssuedValue],
    descendants: usize,
) -> anyhow::Result<()> {
    let ranges = i64::try_from(descendants.min(99) + 1)?;
    let connection = server.connect(database).await?;
    let client = &connection.client;
    let advance = async {
        for row in client.query(SEQUENCES_SQL, &[]).await? {
            let (oid, name, max, is_key): (u32, String, i64, bool) = (
                row.try_get(0)?,
                row.try_get(1)?,
                row.try_get(2)?,
                row.try_get(3)?,
            );
            let restored: i64 = client
                .query_one(&format!("SELECT last_value FROM {name}"), &[])
                .await?
                .try_get(0)?;
            let known = issued
                .iter()
                .filter(|i| i.oid == oid || i.name == name)
                .map(|i| i.value.min(max))
                .max();
            if is_key || known >= Some(restored) {
                let last = known.unwrap_or(restored).max(restored);
                let skipped = if is_key {
                    (max.saturating_sub(last) / 1000).min(MAX_SKIPPED_KEYS) * ranges
                } else {
                    0
                };
                client
                    .execute(
                        "SELECT setval($1::oid::regclass, $2)",
                        &[&oid, &(last + skipped)],
                    )
                    .await?;
            }
        }
        Ok(())
    };
    let advanced = advance.await.map_err(|e| redact_error(&e));
    advanced.with_context(|| format!("failed to advance the sequences of database {database}"))
}
