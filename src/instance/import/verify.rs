//! Compares the row count and the sum of row hashes of each table on both sides.

use anyhow::ensure;
use postgres_protocol::escape::escape_literal;
use tokio_postgres::Client;

use super::inventory::Table;
use super::source::{BEGIN_SNAPSHOT_SQL, Source, session_sql};
use super::{ImportContext, preflight, query_value};
use crate::postgres::session::{LocalConnection, execute};
use domicile_shared::postgres::Session;
use domicile_shared::postgres::local::Login;

pub struct Comparison {
    source: Session,
    store: LocalConnection,
    tables: Vec<Table>,
}

impl Comparison {
    pub async fn connect(
        context: &ImportContext,
        source: &Source,
        tables: &[Table],
    ) -> anyhow::Result<Self> {
        let store = context.connect(Login::Import).await?;
        execute(&store.client, &session_sql()).await?;
        Ok(Self {
            source: source.connect_with(&session_sql()).await?,
            store,
            tables: tables.to_vec(),
        })
    }

    /// Fixes the data to compare. Neither side may be accepting writes.
    pub async fn take_snapshots(&self) -> anyhow::Result<()> {
        let sql = format!("{BEGIN_SNAPSHOT_SQL}; SELECT 1; SAVEPOINT unlocked");
        tokio::try_join!(
            execute(&self.source.client, &sql),
            execute(&self.store.client, &sql)
        )
        .map(drop)
    }

    /// Returns a list of the tables that differ, if any do.
    pub async fn run(self) -> anyhow::Result<Option<String>> {
        let mut different = Vec::new();
        let tables = self
            .tables
            .iter()
            .map(|table| (table.name.as_str(), table.columns.as_str()));
        for (name, columns) in Vec::from_iter(tables.chain([("pg_largeobject_metadata", "oid")])) {
            // Hash partitioning depends on this function, so it is the same in every version.
            let sql = format!(
                "SELECT concat(count(*), ' ', sum(hashtextextended(ROW({columns})::text COLLATE \"C\", 0))) FROM ONLY {name}"
            );
            let (source, store) = tokio::try_join!(
                summarize(&self.source.client, &sql),
                summarize(&self.store.client, &sql)
            )?;
            if source != store {
                // After `TRUNCATE` or a rewrite by `ALTER TABLE`, an older snapshot sees no rows.
                let sql = format!(
                    "SELECT EXISTS (SELECT FROM pg_class WHERE oid = {}::regclass AND relfilenode = pg_relation_filenode(oid))",
                    escape_literal(name)
                );
                ensure!(
                    query_value::<bool>(&self.store.client, &sql).await?,
                    "{name} was rewritten before it was compared"
                );
                different.push(name);
            }
        }
        Ok(preflight::list(different))
    }
}

async fn summarize(client: &Client, sql: &str) -> anyhow::Result<String> {
    let summary = query_value(client, sql).await?;
    execute(client, "ROLLBACK TO unlocked").await?;
    Ok(summary)
}
