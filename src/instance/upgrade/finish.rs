//! The work on an upgraded primary that already serves.

use std::collections::BTreeSet;

use anyhow::Context as _;

use super::{connect, list_databases, query_strings};
use crate::postgres::logins::ensure_role_sql;
use crate::postgres::session::{PostgresSocket, execute};
use domicile_shared::postgres::local::Login;

/// Before PostgreSQL 18, an upgrade keeps no statistics. It never keeps extended ones.
const UNANALYZED_SQL: &str = "SELECT c.oid::regclass::text FROM pg_class c WHERE c.oid >= 16384 AND c.relkind IN ('r', 'm', 'p') \
    AND c.relpersistence <> 't' AND (c.reltuples < 0 OR EXISTS (SELECT FROM pg_statistic_ext e WHERE e.stxrelid = c.oid \
      AND NOT EXISTS (SELECT FROM pg_statistic_ext_data d WHERE d.stxoid = e.oid))) \
    AND (c.relkind = 'p' OR pg_relation_size(c.oid) > 0)";
/// From PostgreSQL 18, text search uses the database's locale provider, which can split words differently. The built-in
/// provider follows the Unicode version of PostgreSQL itself.
const ADVICE_SQL: &str = "SELECT format('Extension %I has a newer version', name) FROM pg_available_extensions \
      WHERE installed_version <> default_version \
    UNION SELECT format('Reindex the full-text and trigram indexes in database %I', datname) FROM pg_database, pg_index \
      WHERE datname = current_database() AND datlocprovider <> 'c' AND current_setting('server_version_num')::int >= 180000 \
      AND indexrelid >= 16384 AND pg_get_indexdef(indexrelid) ~ 'to_tsvector|_trgm_ops' \
    UNION SELECT format('Reindex the indexes that use lower, upper or normalize in database %I', datname) FROM pg_database, pg_index \
      WHERE datname = current_database() AND indexrelid >= 16384 AND (pg_get_indexdef(indexrelid) ~ 'NORMALIZE|normalized?\"?[(]' \
        OR pg_get_indexdef(indexrelid) ~ '(lower|upper|initcap)[(]' AND (datlocprovider = 'b' OR pg_get_indexdef(indexrelid) ~ 'pg_c_utf8'))";
/// Domicile installs this extension itself.
const UPDATE_OWN_EXTENSION_SQL: &str = "DO $$ BEGIN IF EXISTS (SELECT FROM pg_extension WHERE extname = 'pg_stat_statements') \
    THEN ALTER EXTENSION pg_stat_statements UPDATE; END IF; END $$";

/// Analyzes the tables that lack statistics, with the same privileges as autovacuum. Returns what is left to the administrator.
pub(crate) async fn finish(socket: &PostgresSocket) -> anyhow::Result<BTreeSet<String>> {
    let server = connect(socket, "postgres").await?;
    execute(&server.client, &ensure_role_sql(Login::Cleanup)).await?;
    execute(&server.client, UPDATE_OWN_EXTENSION_SQL).await?;
    let mut advice = BTreeSet::new();
    for database in list_databases(&server).await? {
        let catalog = connect(socket, &database).await?;
        advice.extend(query_strings(&catalog, ADVICE_SQL).await?);
        for table in query_strings(&catalog, UNANALYZED_SQL).await? {
            let sql = format!("SET statement_timeout = 0; ANALYZE (SKIP_LOCKED) {table}");
            let analyzed = execute(&catalog.client, &sql).await;
            analyzed
                .with_context(|| format!("failed to analyze {table} in database {database}"))?;
        }
    }
    Ok(advice)
}
