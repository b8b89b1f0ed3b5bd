//! Creates the PostgreSQL extensions that the `PrivacyDataStore`'s spec lists for a database, and
//! reports those that the container image lacks.
//!
//! Extensions are created by the superuser, together with their dependencies, in the schema
//! `public` unless they specify their own. They are never dropped or updated.
//!
//! An extension's script resolves names in its target schema, where the database's owner could have
//! put a function for the superuser to call. So the script runs in a private schema if the extension
//! can be moved afterward. Otherwise, the target schemas are searched for such functions first.

use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use tracing::info;

use super::connect;
use crate::postgres::session::{PostgresSocket, execute, redact_error};

/// Selects the extensions in `$1` that are not installed in the database.
const MISSING_EXTENSIONS_SQL: &str = "SELECT w.name FROM unnest($1::text[]) WITH ORDINALITY AS w(name, place) \
    WHERE NOT EXISTS (SELECT FROM pg_extension e WHERE e.extname = w.name::name) ORDER BY w.place";

/// Describes the installation of the extension `$1` and those that it requires:
///
/// 1. All scripts can run without a user's schema in their search path.
/// 2. All extensions that must be created are trusted.
/// 3. The schemas in the scripts' search paths.
const INSTALLATION_SQL: &str = "WITH RECURSIVE available AS (SELECT v.*, n.nspname AS installed_in FROM pg_available_extensions a \
      JOIN pg_available_extension_versions v ON v.name = a.name AND v.version = a.default_version \
      LEFT JOIN (pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace) ON e.extname = a.name), \
    needed AS (SELECT * FROM available WHERE name = $1::text::name \
      UNION SELECT a.* FROM available a JOIN needed ON a.name = ANY (needed.requires) AND needed.installed_in IS NULL) \
    SELECT coalesce(bool_and(coalesce(coalesce(installed_in, schema) = 'pg_catalog', relocatable)), false), \
      coalesce(bool_and(trusted OR installed_in IS NOT NULL), false), \
      coalesce(array_agg(coalesce(installed_in, schema, 'public')::text), '{}') FROM needed";
/// Selects a function, operator or type in the schemas `$1` that no superuser owns, and that a script
/// could resolve instead of a built-in or an extension's function or operator.
const OVERLOADS_SQL: &str = "WITH object(class, oid, name, namespace, owner) AS ( \
      SELECT tableoid, oid, proname, pronamespace, proowner FROM pg_proc \
      UNION ALL SELECT tableoid, oid, oprname, oprnamespace, oprowner FROM pg_operator \
      UNION ALL SELECT tableoid, oid, typname, typnamespace, typowner FROM pg_type WHERE typtype IN ('d', 'r', 'm')) \
    SELECT pg_describe_object(o.class, o.oid, 0) FROM object o JOIN pg_roles r ON r.oid = o.owner AND NOT r.rolsuper \
    JOIN pg_namespace n ON n.oid = o.namespace AND n.nspname = ANY ($1::text[]::name[]) \
    WHERE o.name IN (SELECT b.name FROM object b WHERE b.namespace = 'pg_catalog'::regnamespace \
      OR (b.class, b.oid) IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')) LIMIT 1";

/// Creates the missing extensions, and returns a message for each one that failed. Returns an error
/// only if the extensions cannot be listed.
pub(super) async fn create_missing(
    socket: &PostgresSocket,
    database: &str,
    names: &[String],
) -> anyhow::Result<Vec<String>> {
    let connection = connect(socket, database).await?;
    let missing = query_strings(&connection.client, MISSING_EXTENSIONS_SQL, &[&names]).await?;
    if missing.is_empty() {
        return Ok(Vec::new());
    }
    let available = "SELECT name::text FROM pg_available_extensions";
    let available = query_strings(&connection.client, available, &[]).await?;
    let mut errors = Vec::new();
    for name in missing {
        if !available.contains(&name) {
            errors.push(unavailable_message(database, &name, &available));
            continue;
        }
        info!(database, extension = %name, "creating a declared extension");
        let failure = format!("failed to create extension {name} in database {database}");
        match create(&connection.client, &name).await {
            Ok(None) => {}
            Ok(Some(overload)) => errors.push(format!(
                "{failure}: its script runs as the superuser and could call {overload}, which has the name of a built-in or an \
                 extension's object but another owner; rename it"
            )),
            Err(e) => errors.push(format!(
                "{failure} ({e:#}); to see the full PostgreSQL error, run: kubectl domicile \
                 psql STORE --admin --database {database} -- -c 'create extension \"{name}\" cascade'"
            )),
        }
    }
    Ok(errors)
}

/// Creates an extension, or returns the object because of which it is not safe to.
async fn create(client: &Client, name: &str) -> anyhow::Result<Option<String>> {
    let row = client.query_one(INSTALLATION_SQL, &[&name]).await;
    let row = row.map_err(|e| redact_error(&e))?;
    let (is_movable, is_trusted, schemas): (bool, bool, Vec<String>) =
        (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
    // With `CASCADE`, PostgreSQL applies `SCHEMA` only to extensions that do not specify their own.
    let create_sql = |schema: &str| {
        format!(
            "CREATE EXTENSION IF NOT EXISTS {} SCHEMA {schema} CASCADE",
            escape_identifier(name)
        )
    };
    if is_movable {
        // The statements form one transaction, so no other session sees the schema.
        let staging = format!("domicile_staging_{:016x}", rand::random::<u64>());
        let sql = format!(
            "CREATE SCHEMA {staging}; {}; DO $$DECLARE moved name; BEGIN \
               FOR moved IN SELECT extname FROM pg_extension WHERE extnamespace = '{staging}'::regnamespace LOOP \
                 EXECUTE format('ALTER EXTENSION %I SET SCHEMA public', moved); END LOOP; END$$; DROP SCHEMA {staging}",
            create_sql(&staging)
        );
        match client.batch_execute(&sql).await {
            // An extension can forbid moving those that it requires.
            Err(e) if e.code() == Some(&SqlState::FEATURE_NOT_SUPPORTED) => {}
            result => return result.map(|()| None).map_err(|e| redact_error(&e)),
        }
    }
    // The owner could run a trusted extension's script itself.
    if !is_trusted
        && let Some(overload) = query_strings(client, OVERLOADS_SQL, &[&schemas])
            .await?
            .pop()
    {
        return Ok(Some(overload));
    }
    execute(client, &create_sql("public")).await.map(|()| None)
}

async fn query_strings(
    client: &Client,
    sql: &str,
    params: &[&(dyn tokio_postgres::types::ToSql + Sync)],
) -> anyhow::Result<Vec<String>> {
    let rows = client.query(sql, params).await;
    let rows = rows.map_err(|e| redact_error(&e))?;
    let names = rows.iter().map(|row| row.try_get(0));
    Ok(names.collect::<Result<_, _>>()?)
}

/// Builds the error message for an extension that the image lacks, and suggests a similar name if
/// there is one.
fn unavailable_message(database: &str, name: &str, available: &[String]) -> String {
    let closest = available
        .iter()
        .map(|available| (strsim::damerau_levenshtein(name, available), available))
        .min()
        .filter(|(distance, _)| *distance <= 1 + name.len() / 4);
    let suggestion = closest.map_or_else(String::new, |(_, available)| {
        format!(" (did you mean {available}?)")
    });
    format!(
        "extension {name} of database {database} is not available in the image{suggestion}; set spec.postgres.image to an image that \
         includes it, or remove it from the list of extensions"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_name_only_for_typos() {
        let available = ["pg_trgm", "hstore", "vector"].map(str::to_owned);
        let message = |name: &str| unavailable_message("app", name, &available);
        assert!(message("pgtrgm").contains("(did you mean pg_trgm?)"));
        assert!(message("vectro").contains("did you mean vector?"));
        assert!(!message("postgis").contains("did you mean"));
        assert!(
            message("postgis").contains("set spec.postgres.image to an image that includes it")
        );
    }
}
