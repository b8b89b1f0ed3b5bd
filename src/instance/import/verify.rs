//! Compares the row count and the sum of row hashes of each table on both sides.

use anyhow::ensure;
use postgres_protocol::escape::escape_literal;
use tokio_postgres::Client;
use tokio_postgres::types::FromSqlOwned;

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

    /// Returns a list of the tables that differ. If none does, fails unless all were compared.
    pub async fn run(self) -> anyhow::Result<Option<String>> {
        let (mut different, mut first_error) = (Vec::new(), None);
        let tables = self
            .tables
            .iter()
            .map(|table| (table.name.as_str(), table.columns.as_str()));
        for (name, columns) in Vec::from_iter(tables.chain([("pg_largeobject_metadata", "oid")])) {
            // An application of the open store may have changed one table, which must not hide
            // a difference in another.
            match self.is_equal(name, columns).await {
                Ok(true) => {}
                Ok(false) => different.push(name),
                Err(error) => {
                    first_error.get_or_insert(error.context(format!("failed to compare {name}")));
                }
            }
        }
        match (preflight::list(different), first_error) {
            (None, Some(error)) => Err(error),
            (Some(tables), Some(error)) => Ok(Some(format!("{tables} (and {error:#})"))),
            (tables, None) => Ok(tables),
        }
    }

    async fn is_equal(&self, table: &str, columns: &str) -> anyhow::Result<bool> {
        // Hash partitioning depends on this function, so it is the same in every version.
        let sql = format!(
            "SELECT concat(count(*), ' ', sum(hashtextextended(ROW({columns})::text COLLATE \"C\", 0))) FROM ONLY {table}"
        );
        let (source, store) = tokio::join!(
            query_and_unlock::<String>(&self.source.client, &sql),
            query_and_unlock::<String>(&self.store.client, &sql)
        );
        if source? == store? {
            return Ok(true);
        }
        // After `TRUNCATE`, `REPACK` or a rewrite by `ALTER TABLE`, an older snapshot sees no rows.
        let sql = format!(
            "SELECT EXISTS (SELECT FROM pg_class WHERE oid = {}::regclass AND relfilenode = pg_relation_filenode(oid))",
            escape_literal(table)
        );
        for client in [&self.source.client, &self.store.client] {
            ensure!(
                query_and_unlock::<bool>(client, &sql).await?,
                "it was rewritten before it was compared"
            );
        }
        Ok(false)
    }
}

/// The rollback also recovers from an error, and keeps the snapshot.
async fn query_and_unlock<T: FromSqlOwned>(client: &Client, sql: &str) -> anyhow::Result<T> {
    let result = query_value(client, sql).await;
    let unlocked = execute(client, "ROLLBACK TO unlocked").await;
    result.and_then(|value| unlocked.map(|()| value))
}
