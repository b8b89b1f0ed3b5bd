//! Maintains the erasure journal in the additional databases of a store. Workers reach these with the
//! login of a declared role, which therefore adds the entries.

use std::collections::BTreeSet;

use anyhow::ensure;
use tokio_postgres::Client;

use super::{SchemaState, conflict_message};
use crate::postgres::session::{execute, redact_error};

/// Selects the databases in which a role has privileges on columns, as it has on the journal.
const CANDIDATES_SQL: &str = "SELECT DISTINCT d.datname::text FROM pg_shdepend s JOIN pg_database d ON d.oid = s.dbid \
    WHERE s.deptype = 'a' AND s.objsubid > 0 AND d.datallowconn";

/// Builds the statements that let only the roles `$1` add entries, and the database's owner read them
/// for `pg_dump`. Also selects how many of those roles exist, and the two fields of [`RestrictedWriters`].
///
/// A restore replays an entry on any table. A role without the owner's privileges would gain some
/// that way, so only an administrator can grant it this one.
const CHANGES_SQL: &str = "SELECT coalesce(string_agg(concat( \
      CASE WHEN x.writes AND x.acts_as_owner AND NOT x.may_write THEN format('GRANT USAGE ON SCHEMA domicile TO %I; \
          GRANT INSERT (id, sealed), SELECT (id, object) ON domicile.erased TO %1$I;', x.rolname) \
        WHEN x.may_write AND NOT x.writes THEN format('REVOKE INSERT (id, sealed) ON domicile.erased FROM %I CASCADE;', x.rolname) END, \
      CASE WHEN x.owns AND NOT has_table_privilege(x.oid, 'domicile.erased', 'SELECT') \
        THEN format('GRANT USAGE ON SCHEMA domicile TO %I; GRANT SELECT ON domicile.erased TO %1$I;', x.rolname) END), ''), ''), \
      count(*) FILTER (WHERE x.writes), bool_or(x.writes AND NOT x.acts_as_owner AND x.may_write) IS TRUE, \
      (bool_or(x.writes AND NOT x.acts_as_owner AND NOT x.may_write) AND current_setting('domicile.sealed_for', true) <> '') IS TRUE \
    FROM (SELECT r.oid, r.rolname, r.rolname = ANY ($1::text[]) AS writes, \
        r.oid = d.datdba AS owns, pg_has_role(r.oid, d.datdba, 'USAGE') AS acts_as_owner, \
        EXISTS (SELECT FROM pg_attribute a, aclexplode(a.attacl) p WHERE a.attrelid = 'domicile.erased'::regclass \
          AND p.grantee = r.oid AND p.privilege_type = 'INSERT') AS may_write \
      FROM pg_roles r, pg_database d WHERE NOT r.rolsuper AND d.datname = current_database()) x";

/// The state of the workers' roles that lack the privileges of the database's owner.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestrictedWriters {
    /// An administrator has let one add entries.
    pub any_granted: bool,
    /// One cannot erase, because the store has backups and it cannot add entries.
    pub any_blocked: bool,
}

/// Returns the databases in which a role may still be able to add entries.
pub async fn list_candidates(client: &Client) -> anyhow::Result<BTreeSet<String>> {
    let rows = client
        .query(CANDIDATES_SQL, &[])
        .await
        .map_err(|e| redact_error(&e))?;
    Ok(rows
        .iter()
        .map(|row| row.try_get(0))
        .collect::<Result<_, _>>()?)
}

/// Creates the journal if there are `writers`, and lets no other role add entries.
pub async fn reconcile(
    client: &mut Client,
    writers: &BTreeSet<&String>,
) -> anyhow::Result<RestrictedWriters> {
    let transaction = client.transaction().await.map_err(|e| redact_error(&e))?;
    if super::ensure(&transaction, !writers.is_empty()).await? != SchemaState::Current {
        ensure!(writers.is_empty(), conflict_message());
        return Ok(RestrictedWriters::default());
    }
    let row = transaction
        .query_one(CHANGES_SQL, &[&Vec::from_iter(writers)])
        .await;
    let row = row.map_err(|e| redact_error(&e))?;
    execute(&transaction, row.try_get(0)?).await?;
    transaction.commit().await.map_err(|e| redact_error(&e))?;
    ensure!(
        usize::try_from(row.try_get::<_, i64>(1)?)? == writers.len(),
        "the role in the target's URL does not exist yet"
    );
    Ok(RestrictedWriters {
        any_granted: row.try_get(2)?,
        any_blocked: row.try_get(3)?,
    })
}
