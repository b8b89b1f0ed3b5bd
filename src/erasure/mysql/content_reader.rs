//! Reads whole MySQL tables by ranges of their primary key.

use std::borrow::Cow;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use mysql_async::consts::ColumnType;
use mysql_async::{Row, Value};
use uuid::Uuid;

use super::catalog::u64_at;
use super::connection::MySqlConnection;
use super::{MySqlAddress, MySqlConnector, quote_identifier};
use crate::bisection::ConnectorError;
use crate::content_scan::reader::{ContentReader, MAX_VALUE_CHARS, RangeEnd, RowRange, RowVisitor};
use crate::credentials::{read_secret, read_target_ca, scan_url_file};
use crate::schema::{Column, TypeClass};
use domicile_api::rights_targets::files;
use domicile_shared::target_error::{FailureReason, TargetError};

const ROWS_PER_PAGE: u64 = 16;
const BINARY_CHARSET: u16 = 63;
/// The scan itself, and MySQL's event scheduler.
const IDLE_THREADS: u64 = 2;

struct KeyReader(MySqlConnection);

impl MySqlConnector {
    pub(super) async fn connect_reader(&self) -> Result<Box<dyn ContentReader>, TargetError> {
        let (mut login, dir) = (self.login.clone(), &self.login.credentials_dir);
        if login.address.is_none() {
            login.address = Some(MySqlAddress {
                url: read_secret(dir, scan_url_file(dir))?,
                ca: read_target_ca(dir, &login.settings)?,
            });
        }
        let mut connection =
            MySqlConnection::open(&login, &self.limits, "domicile-content-scan").await?;
        if self.login.address.is_none() && scan_url_file(dir) == files::SCAN_URL {
            let mut target =
                MySqlConnection::open(&self.login, &self.limits, "domicile-content-scan").await?;
            let (own, expected) =
                futures::try_join!(connection.server_variables(), target.server_variables())
                    .map_err(|error| error.failure)?;
            // Without further privileges, only `read_only` tells a replica from another installation.
            if own.id() != expected.id() && own.ensure_primary().is_ok() {
                return Err(TargetError::new(
                    FailureReason::Refused,
                    "contentScan.urlFrom leads to another writable server: use the target's server, or a replica of it with read_only on",
                ));
            }
        }
        for sql in [
            "SET SESSION TRANSACTION READ ONLY",
            "SET SESSION lock_wait_timeout = 2",
        ] {
            connection
                .execute(sql, "start the content scan")
                .await
                .map_err(|error| error.failure)?;
        }
        Ok(Box::new(KeyReader(connection)))
    }
}

fn to_text(row: &Row, index: usize) -> Cow<'_, str> {
    let is_binary = row.columns_ref().get(index).is_some_and(|c| {
        c.character_set() == BINARY_CHARSET && c.column_type() == ColumnType::MYSQL_TYPE_STRING
    });
    match row.as_ref(index) {
        None | Some(Value::NULL) => "".into(),
        Some(Value::Bytes(bytes)) => match Uuid::from_slice(bytes) {
            Ok(uuid) if is_binary => uuid.to_string().into(),
            _ => String::from_utf8_lossy(bytes),
        },
        Some(other) => other.as_sql(false).into(),
    }
}

impl ContentReader for KeyReader {
    /// The cursor holds the last key as SQL literals. For a table without a usable key, it holds an offset.
    fn read<'a>(
        &'a mut self,
        range: RowRange<'a>,
        visit: RowVisitor<'a>,
    ) -> BoxFuture<'a, Result<RangeEnd, ConnectorError>> {
        async move {
            let RowRange {
                table,
                expressions,
                cursor,
                ..
            } = range;
            // The literal of an enum or a float does not compare as the index sorts.
            let is_ordered = |name: &String| {
                table
                    .column(name)
                    .is_some_and(|c| c.class() != TypeClass::Other || c.type_name == "bytea")
            };
            let key = table
                .primary_key
                .iter()
                .filter(|_| table.primary_key.iter().all(is_ordered));
            let key = Vec::from_iter(key.map(|name| format!("t0.{}", quote_identifier(name))));
            let offset: u64 = cursor
                .first()
                .filter(|_| key.is_empty())
                .and_then(|n| n.parse().ok())
                .unwrap_or(0);
            // Skipping rows costs as much as reading them, so such ranges grow with their offset.
            let limit = (range.pages * ROWS_PER_PAGE).max(offset / 8);
            let after = key
                .iter()
                .zip(cursor)
                .rfold(cursor.is_empty().to_string(), |rest, (name, value)| {
                    format!("({name} > {value} OR {name} = {value} AND {rest})")
                });
            let order = if key.is_empty() {
                String::new()
            } else {
                format!("WHERE {after} ORDER BY {}", key.join(", "))
            };
            let sql = format!(
                "SELECT {} FROM {} AS t0 {order} LIMIT {limit} OFFSET {offset}",
                [expressions, &key].concat().join(", "),
                self.table_sql(table)
            );

            let (mut rows, mut next) = (0, None);
            let on_row = |row: Row| {
                let values =
                    Vec::from_iter((0..expressions.len()).map(|index| to_text(&row, index)));
                visit(&Vec::from_iter(values.iter().map(AsRef::as_ref)));
                rows += 1;
                if rows == limit {
                    let last = (expressions.len()..row.len())
                        .filter_map(|index| Some(row.as_ref(index)?.as_sql(false)));
                    next = Some(if key.is_empty() {
                        vec![(offset + limit).to_string()]
                    } else {
                        last.collect()
                    });
                }
                true
            };
            let timeout = self.0.response_timeout;
            self.0
                .for_each_row(
                    &sql,
                    Vec::new(),
                    timeout,
                    &format!("read {}", table.name),
                    on_row,
                )
                .await?;
            let status = self
                .0
                .catalog_rows("SHOW GLOBAL STATUS LIKE 'Threads_running'", Vec::new())
                .await?;
            Ok(RangeEnd {
                next,
                is_busy: status.iter().any(|row| u64_at(row, 1) > Some(IDLE_THREADS)),
            })
        }
        .boxed()
    }

    fn quote_name(&self, name: &str) -> String {
        quote_identifier(name)
    }

    fn quote_literal(&self, text: &str) -> String {
        Value::from(text).as_sql(false)
    }

    fn text_sql(&self, column: &Column) -> String {
        let name = format!("t0.{}", quote_identifier(&column.name));
        match column.max_length > Some(MAX_VALUE_CHARS) || column.class() == TypeClass::Document {
            true => format!("LEFT({name}, {MAX_VALUE_CHARS})"),
            false => name,
        }
    }

    fn epoch_sql(&self, expression: &str) -> String {
        format!("UNIX_TIMESTAMP({expression})")
    }
}
