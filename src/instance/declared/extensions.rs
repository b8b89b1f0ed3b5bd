//! Creates the declared extensions of a database, and reports those that the image lacks.
//!
//! Extensions are created by the superuser, together with their dependencies, in the schema
//! `public` unless they specify their own. They are never dropped or updated.

use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;
use tracing::info;

use super::connect;
use crate::postgres::session::without_words;
use crate::workflows::PostgresSocket;

/// Selects the extensions in `$1` that are not installed in the database.
const MISSING: &str = "SELECT w.name FROM unnest($1::text[]) WITH ORDINALITY AS w(name, place) \
    WHERE NOT EXISTS (SELECT FROM pg_extension e WHERE e.extname = w.name::name) ORDER BY w.place";

/// Creates the missing extensions, and returns a message for each one that failed. Returns an error
/// only if the extensions cannot be listed.
pub(super) async fn make(
    socket: &PostgresSocket,
    database: &str,
    names: &[String],
) -> anyhow::Result<Vec<String>> {
    let link = connect(socket, database).await?;
    let missing = column(&link.client, MISSING, &[&names]).await?;
    if missing.is_empty() {
        return Ok(Vec::new());
    }
    let known = "SELECT name::text FROM pg_available_extensions";
    let known = column(&link.client, known, &[]).await?;
    let mut troubles = Vec::new();
    for name in missing {
        if !known.contains(&name) {
            troubles.push(lacking(database, &name, &known));
            continue;
        }
        info!(database, extension = %name, "creating a declared extension");
        // With `CASCADE`, PostgreSQL applies `SCHEMA` only to extensions that do not specify their
        // own.
        let sql = format!(
            "CREATE EXTENSION IF NOT EXISTS {} SCHEMA public CASCADE",
            escape_identifier(&name)
        );
        if let Err(e) = link.client.batch_execute(&sql).await {
            troubles.push(format!(
                "failed to create extension {name} in database {database} ({}); to see the full PostgreSQL error, run: kubectl domicile \
                 psql STORE --admin --database {database} -- -c 'create extension \"{name}\" cascade'",
                without_words(&e)
            ));
        }
    }
    Ok(troubles)
}

async fn column(
    client: &Client,
    sql: &str,
    of: &[&(dyn tokio_postgres::types::ToSql + Sync)],
) -> anyhow::Result<Vec<String>> {
    let rows = client.query(sql, of).await;
    let rows = rows.map_err(|e| without_words(&e))?;
    let names = rows.iter().map(|row| row.try_get(0));
    Ok(names.collect::<Result<_, _>>()?)
}

/// Builds the error message for an extension that the image lacks, and suggests a similar name if
/// there is one.
fn lacking(database: &str, name: &str, known: &[String]) -> String {
    let near = known
        .iter()
        .map(|known| (strsim::damerau_levenshtein(name, known), known))
        .min()
        .filter(|(slips, _)| *slips <= 1 + name.len() / 4);
    let meant = near.map_or_else(String::new, |(_, known)| {
        format!(" (did you mean {known}?)")
    });
    format!(
        "extension {name} of database {database} is not available in the image{meant}; set spec.postgres.image to an image that \
         includes it, or remove it from the list of extensions"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slip_is_told_from_an_image_that_lacks_something() {
        let known = ["pg_trgm", "hstore", "vector"].map(str::to_owned);
        let said = |name: &str| lacking("app", name, &known);
        assert!(said("pgtrgm").contains("(did you mean pg_trgm?)"));
        assert!(said("vectro").contains("did you mean vector?"));
        assert!(!said("postgis").contains("did you mean"));
        assert!(said("postgis").contains("set spec.postgres.image to an image that includes it"));
    }
}
