//! Reads whole PostgreSQL tables by ranges of pages, on a standby if a current one is available.

use std::pin::pin;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryStreamExt as _};
use postgres_protocol::escape::escape_literal;
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, SimpleQueryMessage};

use super::connection::TargetConnection;
use super::error::ConnectorError;
use super::login::ScanLogin;
use super::statements::quote_ident;
use super::{ConnectionSource, PostgreSqlConnector, with_timeout};
use crate::content_scan::reader::{ContentReader, MAX_VALUE_CHARS, RangeEnd, RowRange, RowVisitor};
use crate::schema::Column;
use domicile_shared::target_error::{FailureReason, TargetError};

const APPLICATION_NAME: &str = "domicile-content-scan";
const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Selects the pages of the table `$1` with the OID `$2`, or of its largest partition, a value that changes with a rewrite,
/// whether the table is partitioned, why it cannot be read, and whether another client is active.
const TABLE_STATE_SQL: &str = "SELECT max(pg_relation_size(c.oid)) / current_setting('block_size')::int8, \
       concat(sum(c.relfilenode::int8)), bool_or(c.relkind = 'p'), \
       CASE WHEN $1::regclass::oid <> $2 THEN 'the table was replaced, or the scan''s URL leads to another database' \
       WHEN bool_or(c.relkind = 'f') THEN 'a partition is on another server' \
         WHEN current_setting('server_version_num')::int < 140000 THEN 'the content scan requires PostgreSQL 14 or later' \
         WHEN pg_is_in_recovery() AND bool_or(c.relpersistence = 'u') THEN 'a standby has no unlogged tables' \
         WHEN NOT has_table_privilege($1::regclass, 'SELECT') THEN 'the scan''s role lacks SELECT on it: grant that, or in a store scan again in a minute' \
         WHEN row_security_active($1::regclass) THEN 'the scan''s role needs BYPASSRLS to see all rows' END, \
       EXISTS (SELECT FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND datid IS NOT NULL AND usesysid IS NOT NULL \
         AND (backend_xid IS NOT NULL OR backend_xmin IS NOT NULL)) \
     FROM pg_class AS c WHERE c.oid = ANY (ARRAY(SELECT relid::oid FROM pg_partition_tree($1::regclass)) || $1::regclass::oid)";

struct PageReader {
    primary: TargetConnection,
    standby: Option<TargetConnection>,
    /// The table that the standby failed to read, for example because of a recovery conflict.
    primary_table: Option<u32>,
    begin_sql: String,
    timeout: Duration,
}

impl PostgreSqlConnector {
    pub(super) async fn connect_reader(
        &self,
        role: &str,
    ) -> Result<Box<dyn ContentReader>, TargetError> {
        let connect = |server| self.connect_as(APPLICATION_NAME, Some(ScanLogin { role, server }));
        let is_store = matches!(self.source, ConnectionSource::Store { .. });
        let primary = connect(if is_store {
            TargetSessionAttrs::ReadWrite
        } else {
            TargetSessionAttrs::Any
        })
        .await?;
        let mut standby = None;
        if is_store && let Ok(connection) = connect(TargetSessionAttrs::ReadOnly).await {
            // A lagging standby would still show the rows of completed erasures.
            let replay = wait_for_replay(&primary.session.client, &connection.session.client);
            standby = matches!(
                tokio::time::timeout(self.limits.replication, replay).await,
                Ok(Ok(()))
            )
            .then_some(connection);
        }
        // With stale statistics, the planner could prefer to read the whole table for each range.
        let settings = "SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL enable_seqscan = off; SET LOCAL jit = off";
        Ok(Box::new(PageReader {
            primary,
            standby,
            primary_table: None,
            begin_sql: format!("{}; {settings}", self.begin_read_only_sql()),
            timeout: self.limits.response,
        }))
    }
}

async fn wait_for_replay(primary: &Client, standby: &Client) -> Result<(), tokio_postgres::Error> {
    let lsn: String = primary
        .query_one(
            "SELECT pg_catalog.pg_current_wal_flush_lsn()::pg_catalog.text",
            &[],
        )
        .await?
        .try_get(0)?;
    let sql = format!(
        "SELECT pg_catalog.pg_last_wal_replay_lsn() OPERATOR(pg_catalog.>=) {}",
        escape_literal(&lsn)
    );
    while !standby.query_one(&sql, &[]).await?.try_get(0)? {
        tokio::time::sleep(REPLAY_POLL_INTERVAL).await;
    }
    Ok(())
}

impl PageReader {
    async fn read_pages(
        &self,
        client: &Client,
        range: &RowRange<'_>,
        visit: RowVisitor<'_>,
        action: &str,
    ) -> Result<RangeEnd, ConnectorError> {
        let failed = |error| ConnectorError::from_postgres(&error, action);
        let table = self.table_sql(range.table);
        let state = async {
            client.batch_execute(&self.begin_sql).await?;
            let row = client
                .query_typed_one(
                    TABLE_STATE_SQL,
                    &[(&table, Type::TEXT), (&range.table.oid, Type::OID)],
                )
                .await?;
            Ok((
                row.try_get(0)?,
                row.try_get(1)?,
                row.try_get(2)?,
                row.try_get(3)?,
                row.try_get(4)?,
            ))
        };
        let (pages, files, is_partitioned, refusal, is_busy): (
            i64,
            String,
            bool,
            Option<String>,
            bool,
        ) = state.await.map_err(failed)?;
        if let Some(cause) = refusal {
            return Err(ConnectorError::for_batch(TargetError::new(
                FailureReason::Refused,
                format!("failed to {action}: {cause}"),
            )));
        }
        let start: u64 = match range.cursor {
            [_, earlier] if *earlier != files => {
                return Ok(RangeEnd {
                    next: Some(Vec::new()),
                    is_busy,
                });
            }
            [page, _] => page.parse().unwrap_or_default(),
            _ if pages == 0 => {
                return Ok(RangeEnd {
                    next: None,
                    is_busy,
                });
            }
            _ => 0,
        };
        // A range covers the same pages of every partition.
        let partitions = if is_partitioned {
            range.table.descendants.len().max(1)
        } else {
            1
        };
        let end = start + range.pages.div_ceil(partitions as u64);
        let sql = format!(
            "SELECT {} FROM {}{table} AS t0 WHERE t0.ctid >= '({start},0)' AND t0.ctid < '({end},0)'",
            range.expressions.join(", "),
            if is_partitioned { "" } else { "ONLY " }
        );
        let mut messages = pin!(client.simple_query_raw(&sql).await.map_err(failed)?);
        while let Some(message) = messages.try_next().await.map_err(failed)? {
            if let SimpleQueryMessage::Row(row) = message {
                let mut values = Vec::with_capacity(row.len());
                for index in 0..row.len() {
                    values.push(row.try_get(index).map_err(failed)?.unwrap_or_default());
                }
                visit(&values);
            }
        }
        Ok(RangeEnd {
            next: (end < pages.unsigned_abs()).then(|| vec![end.to_string(), files]),
            is_busy,
        })
    }
}

impl ContentReader for PageReader {
    fn read<'a>(
        &'a mut self,
        range: RowRange<'a>,
        visit: RowVisitor<'a>,
    ) -> BoxFuture<'a, Result<RangeEnd, ConnectorError>> {
        async move {
            let standby = self
                .standby
                .as_ref()
                .filter(|_| self.primary_table != Some(range.table.oid));
            let (client, action) = (
                &standby.unwrap_or(&self.primary).session.client,
                format!("read {}", range.table.name),
            );
            let transaction = async {
                let result = self.read_pages(client, &range, visit, &action).await;
                client
                    .batch_execute("ROLLBACK")
                    .await
                    .map_err(|error| ConnectorError::from_postgres(&error, &action))?;
                result
            };
            let result = with_timeout(self.timeout, transaction, &action).await?;
            if result.is_err() {
                self.primary_table = Some(range.table.oid);
            }
            result
        }
        .boxed()
    }

    fn quote_name(&self, name: &str) -> String {
        quote_ident(name)
    }

    fn quote_literal(&self, text: &str) -> String {
        escape_literal(text)
    }

    /// `concat` calls a type's output function, whereas a cast could run the application's code. A value
    /// below 16 KiB cannot decompress to more than the limit.
    fn text_sql(&self, column: &Column) -> String {
        let name = format!("t0.{}", quote_ident(&column.name));
        if column.max_length.is_some() || !column.holds_text() {
            return name;
        }
        let text = if column.type_name == "text" {
            name.clone()
        } else {
            format!("concat({name})")
        };
        format!(
            "CASE WHEN pg_column_size({name}) < 16384 THEN {text} ELSE left({text}, {MAX_VALUE_CHARS}) END"
        )
    }

    fn epoch_sql(&self, expression: &str) -> String {
        format!("date_part('epoch', {expression})")
    }
}
