//! Creates the PostgreSQL extensions that the `PrivacyDataStore`'s spec lists for a database, and
//! reports those that the container image lacks.
//!
//! Extensions are created by the superuser, together with their dependencies, in the schema
//! `public` unless they specify their own. They are never dropped or updated.

use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;
use tracing::info;

use super::connect;
use crate::postgres::session::redact_error;
use crate::workflows::PostgresSocket;

/// Selects the extensions in `$1` that are not installed in the database.
const MISSING_EXTENSIONS_SQL: &str = "SELECT w.name FROM unnest($1::text[]) WITH ORDINALITY AS w(name, place) \
    WHERE NOT EXISTS (SELECT FROM pg_extension e WHERE e.extname = w.name::name) ORDER BY w.place";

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
        // With `CASCADE`, PostgreSQL applies `SCHEMA` only to extensions that do not specify their
        // own.
        let sql = format!(
            "CREATE EXTENSION IF NOT EXISTS {} SCHEMA public CASCADE",
            escape_identifier(&name)
        );
        if let Err(e) = connection.client.batch_execute(&sql).await {
            errors.push(format!(
                "failed to create extension {name} in database {database} ({}); to see the full PostgreSQL error, run: kubectl domicile \
                 psql STORE --admin --database {database} -- -c 'create extension \"{name}\" cascade'",
                redact_error(&e)
            ));
        }
    }
    Ok(errors)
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
