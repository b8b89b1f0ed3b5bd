//! Maintains the schema `domicile` in the application's database: the erasure journal (the table
//! `domicile.erased`, which a restore replays), and the function with which workers check the
//! standbys' progress.
//!
//! The application owns that database, so it can create objects with these names first. They are
//! used only if a superuser owns them. The schema is created when a workflow first needs it, so
//! that a dump of another store can still be restored into a new one.
//!
//! - `access`: who may read and write the journal
//! - `additional`: the same schema in the additional databases from which workflows erase
//! - `adoption`: takes over a journal that an earlier release left to another owner

pub mod access;
pub mod additional;
pub mod adoption;

use postgres_protocol::escape::escape_literal;
use tokio_postgres::{GenericClient, Transaction};
use tracing::info;
use uuid::Uuid;

use crate::postgres::session::{execute, redact_error};
use domicile_api::names::REPLICATION_ROLE;
use domicile_requests::erasure_journal::INSERT_ENTRY_SQL;

pub const SCHEMA: &str = "domicile";
/// The function that reports how many standbys have replayed an LSN.
pub const REPLAYED_FUNCTION: &str = "domicile.replayed(pg_lsn)";
/// Rows per `INSERT` into the journal.
const INSERT_BATCH_SIZE: usize = 500;

/// `sealed` is the encrypted entry. `object` is the number of the bucket object that contains the
/// row, or NULL until it is uploaded. The indexes serve the archiver, which polls for those rows and
/// for the highest number.
const CREATE_JOURNAL_SQL: &str = "CREATE TABLE IF NOT EXISTS domicile.erased (id uuid PRIMARY KEY, sealed bytea NOT NULL, \
     erased_at timestamptz NOT NULL DEFAULT now(), object bigint); \
     CREATE INDEX IF NOT EXISTS erased_new ON domicile.erased (erased_at) WHERE object IS NULL; \
     CREATE INDEX IF NOT EXISTS erased_object ON domicile.erased (object);";

/// Returns no row if the schema does not exist, and otherwise three booleans:
///
/// 1. Superusers own the schema, the journal and the functions.
/// 2. The functions have the bodies `$1` and `$2`, and the journal has its trigger.
/// 3. The schema contains only Domicile's objects, in their expected shape, and nothing else depends
///    on them.
const STATE_SQL: &str = "WITH own_function AS (SELECT * FROM pg_proc p WHERE p.pronamespace = to_regnamespace('domicile') \
      AND (p.proname, p.proargtypes::text) IN (('replayed', 'pg_lsn'::regtype::oid::text), ('authenticate_entry', ''))), \
    journal AS (SELECT * FROM pg_class c WHERE c.relnamespace = to_regnamespace('domicile') AND c.relname = 'erased') \
    SELECT NOT EXISTS (SELECT FROM pg_roles r WHERE NOT r.rolsuper \
        AND r.oid IN (SELECT n.nspowner UNION SELECT proowner FROM own_function UNION SELECT relowner FROM journal)), \
      (SELECT count(*) = 2 FROM own_function WHERE (prosrc = $1 AND prosecdef) OR prosrc = $2) \
        AND EXISTS (SELECT FROM pg_trigger t JOIN journal j ON j.oid = t.tgrelid \
          WHERE t.tgname = 'authenticate_entry' AND t.tgenabled = 'O'), \
      EXISTS (SELECT FROM own_function p WHERE p.prosecdef \
          AND pg_get_function_result(p.oid) = 'TABLE(standbys integer, replayed integer)') \
        AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid IN (SELECT oid FROM own_function) \
          AND (d.classid, d.objid) NOT IN (SELECT t.tableoid, t.oid FROM pg_trigger t JOIN journal j ON j.oid = t.tgrelid)) \
        AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = n.oid \
          AND (d.classid::regclass, d.objid) NOT IN (SELECT 'pg_proc'::regclass, oid FROM own_function \
            UNION ALL SELECT 'pg_class'::regclass, oid FROM journal)) \
        AND NOT EXISTS (SELECT FROM pg_depend d JOIN journal j ON j.oid = d.refobjid \
          WHERE d.refclassid = 'pg_class'::regclass AND d.deptype = 'n') \
        AND NOT EXISTS (SELECT FROM journal j WHERE j.relkind <> 'r' OR 'id,sealed,erased_at,object' IS DISTINCT FROM \
          (SELECT string_agg(a.attname, ',' ORDER BY a.attnum) FROM pg_attribute a WHERE a.attrelid = j.oid AND a.attnum > 0)) \
    FROM pg_namespace n WHERE n.nspname = 'domicile'";

/// The state of the schema `domicile`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchemaState {
    Missing,
    Current,
    /// Superusers own it, but an object is missing or comes from an earlier release.
    Outdated,
    /// Another role owns it, but it holds only Domicile's objects, as after a `pg_restore`.
    Replaceable,
    /// Another role owns it, and replacing it would drop that role's objects.
    Foreign,
}

/// A row of the journal.
pub struct StoredEntry {
    pub id: Uuid,
    pub sealed: Vec<u8>,
    /// `None` is the current time.
    pub erased_at: Option<jiff::Timestamp>,
    pub object: Option<i64>,
}

/// Returns the body of `domicile.replayed`. It counts only streaming standbys, because the position
/// of a disconnected one is unknown. Workers may not read `pg_stat_replication` directly, because it
/// would show who else is connected.
fn replayed_body() -> String {
    format!(
        " SELECT count(*)::integer, (count(*) FILTER (WHERE r.replay_lsn >= $1))::integer \
         FROM pg_catalog.pg_stat_replication r WHERE r.state = 'streaming' AND r.usename = '{REPLICATION_ROLE}' "
    )
}

/// Returns the body of the journal's trigger function. The application's triggers run with a
/// worker's privileges, but cannot choose the statement that the client has sent. So an entry that
/// passes comes from the client that authenticated as the worker.
fn authenticate_body() -> String {
    format!(
        "BEGIN IF current_query() = {} THEN RETURN NULL; END IF; \
         IF (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) THEN RETURN NULL; END IF; \
         RAISE insufficient_privilege USING MESSAGE = 'permission denied: only workers can add erasure journal entries'; END",
        escape_literal(INSERT_ENTRY_SQL)
    )
}

/// Reads the state from the catalogs, without touching the objects.
pub async fn inspect(client: &impl GenericClient) -> anyhow::Result<SchemaState> {
    let (replayed, authenticate) = (replayed_body(), authenticate_body());
    let row = client
        .query_opt(STATE_SQL, &[&replayed, &authenticate])
        .await;
    let Some(row) = row.map_err(|e| redact_error(&e))? else {
        return Ok(SchemaState::Missing);
    };
    Ok(match (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?) {
        (true, true, _) => SchemaState::Current,
        (true, false, _) => SchemaState::Outdated,
        (false, _, true) => SchemaState::Replaceable,
        (false, _, false) => SchemaState::Foreign,
    })
}

/// Updates a schema that superusers own. If it `is_needed`, also creates or replaces it. Returns the
/// resulting state.
pub async fn ensure(transaction: &Transaction<'_>, is_needed: bool) -> anyhow::Result<SchemaState> {
    // `CREATE SCHEMA` fails if another role has just taken the name, and `DROP` without `CASCADE` if
    // it has just added an object.
    let create = "CREATE SCHEMA domicile; REVOKE ALL ON SCHEMA domicile FROM PUBLIC;";
    let schema_sql = match inspect(transaction).await? {
        SchemaState::Outdated => String::new(),
        SchemaState::Missing if is_needed => create.to_owned(),
        SchemaState::Replaceable if is_needed => {
            info!(
                schema = SCHEMA,
                "recreating a Domicile schema that another role owns"
            );
            format!(
                "DROP TABLE IF EXISTS domicile.erased; DROP FUNCTION IF EXISTS {REPLAYED_FUNCTION}, domicile.authenticate_entry(); \
                 DROP SCHEMA domicile; {create}"
            )
        }
        unchanged => return Ok(unchanged),
    };
    let sql = format!(
        "{schema_sql} {CREATE_JOURNAL_SQL} \
         CREATE OR REPLACE FUNCTION domicile.replayed(\"position\" pg_lsn) RETURNS TABLE(standbys integer, replayed integer) \
           LANGUAGE sql STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS {}; \
         CREATE OR REPLACE FUNCTION domicile.authenticate_entry() RETURNS trigger \
           LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS {}; \
         REVOKE ALL ON FUNCTION {REPLAYED_FUNCTION}, domicile.authenticate_entry() FROM PUBLIC; \
         CREATE OR REPLACE TRIGGER authenticate_entry BEFORE INSERT ON domicile.erased \
           FOR EACH STATEMENT EXECUTE FUNCTION domicile.authenticate_entry()",
        escape_literal(&replayed_body()),
        escape_literal(&authenticate_body())
    );
    execute(transaction, &sql).await?;
    Ok(SchemaState::Current)
}

/// Adds entries to the journal, whose schema must be [`SchemaState::Current`].
pub async fn insert(transaction: &Transaction<'_>, entries: &[StoredEntry]) -> anyhow::Result<()> {
    const INSERT_SQL: &str = "INSERT INTO domicile.erased SELECT id, sealed, coalesce(erased_at, now()), object \
        FROM unnest($1::uuid[], $2::bytea[], $3::timestamptz[], $4::bigint[]) AS u(id, sealed, erased_at, object) ON CONFLICT DO NOTHING";
    for batch in entries.chunks(INSERT_BATCH_SIZE) {
        let ids = Vec::from_iter(batch.iter().map(|entry| entry.id));
        let sealed = Vec::from_iter(batch.iter().map(|entry| &entry.sealed));
        let times = Vec::from_iter(batch.iter().map(|entry| entry.erased_at));
        let objects = Vec::from_iter(batch.iter().map(|entry| entry.object));
        let inserted = transaction
            .execute(INSERT_SQL, &[&ids, &sealed, &times, &objects])
            .await;
        inserted.map_err(|e| redact_error(&e))?;
    }
    Ok(())
}

/// Describes [`SchemaState::Foreign`] and its remedy.
#[must_use]
pub fn conflict_message() -> String {
    format!(
        "Domicile needs the schema name {SCHEMA}, but a schema that it does not own has that name; rename it with ALTER SCHEMA {SCHEMA} \
         RENAME TO new_name"
    )
}
