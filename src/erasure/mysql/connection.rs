//! A MySQL connection with fixed session settings and a timeout on every statement.
//!
//! The session settings override the server's defaults. A connection must not be reused after a
//! statement whose response was not read.

use std::collections::HashMap;
use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Params, Row, Value};
use tokio::time::Instant;

use super::catalog::{Catalog, CatalogRows, ForeignKeyRows, QualifiedName, catalog_queries};
use super::error::{map_driver_error, timeout_error};
use super::login::MySqlLogin;
use crate::bisection::ConnectorError;
use crate::connector::ConnectorLimits;
use crate::credentials::CredentialsVersion;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Selects UTC, enables foreign key checks, lifts row limits, and makes the server reject values
/// instead of adjusting them. The fixed `sql_mode` also keeps strings as they are. `wait_timeout`
/// ends the transaction of a client that has vanished.
const SESSION_SETUP_SQL: &str = "SET SESSION time_zone = '+00:00', sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', autocommit = 1, \
     foreign_key_checks = 1, unique_checks = 1, sql_safe_updates = 0, sql_big_selects = 1, \
     sql_select_limit = 18446744073709551615, wait_timeout = 120";
/// Reads the global variables for [`ServerVariables`]. Variables that the server does not have are
/// omitted.
const SERVER_VARIABLES_SQL: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('server_uuid', 'server_uid', 'hostname', 'port', 'server_id', \
     'read_only', 'log_bin', 'binlog_format', 'binlog_expire_logs_seconds', 'expire_logs_days', \
     'binlog_expire_logs_auto_purge', 'slave_connections_needed_for_purge', 'aurora_version', 'basedir', \
     'rpl_semi_sync_master_enabled', 'rpl_semi_sync_source_enabled', 'innodb_flush_log_at_trx_commit')";

/// An open session. In its methods, `action` completes the error message "failed to ...".
pub struct MySqlConnection {
    conn: Conn,
    pub credentials: CredentialsVersion,
    /// The default database for unqualified table names.
    pub database: String,
    pub response_timeout: Duration,
    pub idle_since: Instant,
}

/// The global variables of a server, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerVariables(HashMap<String, String>);

impl ServerVariables {
    #[must_use]
    pub fn new(variables: HashMap<String, String>) -> Self {
        Self(variables)
    }

    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns a string that identifies the server. It combines several variables, because no
    /// single one is unique: a copy of the data directory has the same ID.
    #[must_use]
    pub fn id(&self) -> String {
        let parts = ["server_uuid", "server_uid", "hostname", "port", "server_id"];
        let parts = parts.map(|name| self.get(name));
        let present: Vec<&str> = parts.into_iter().filter(|id| !id.is_empty()).collect();
        present.join("/")
    }

    /// Fails if the server is read-only. It is then a replica, which may lag behind the primary.
    pub fn ensure_primary(&self) -> Result<(), TargetError> {
        if matches!(self.get("read_only"), "OFF" | "0") {
            return Ok(());
        }
        let message = "the server has read_only set, so it is a replica or is about to become one: the target's URL must point to the \
                     primary";
        Err(TargetError::new(FailureReason::Unreachable, message))
    }

    /// Returns whether committed transactions survive a crash.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.get("innodb_flush_log_at_trx_commit") == "1"
    }

    /// Returns whether the binary log is statement-based.
    fn has_statement_binlog(&self) -> bool {
        self.get("log_bin") == "ON" && self.get("binlog_format") == "STATEMENT"
    }

    /// Returns whether commits wait for a replica.
    #[must_use]
    pub fn is_semi_synchronous(&self) -> bool {
        let names = [
            "rpl_semi_sync_master_enabled",
            "rpl_semi_sync_source_enabled",
        ];
        names.iter().any(|name| self.get(name) == "ON")
    }

    /// Returns whether the server is Amazon RDS or Aurora, which have their own binary log
    /// retention.
    #[must_use]
    pub fn is_rds(&self) -> bool {
        !self.get("aurora_version").is_empty() || self.get("basedir").starts_with("/rdsdbbin")
    }

    /// Returns whether expired binary logs are kept.
    #[must_use]
    pub fn is_auto_purge_disabled(&self) -> bool {
        self.get("binlog_expire_logs_auto_purge") == "OFF"
    }

    /// Returns the number of replicas that must be connected for expired binary logs to be purged.
    #[must_use]
    pub fn replicas_needed_for_purge(&self) -> u32 {
        let needed = self.get("slave_connections_needed_for_purge");
        needed.parse().unwrap_or(0)
    }

    /// Returns the configured binary log expiry in days. Zero means never, and `None` means that
    /// binary logging is off.
    #[must_use]
    pub fn binlog_expiry_days(&self) -> Option<u32> {
        let number = |name: &str| self.get(name).parse::<f64>().unwrap_or(0.0);
        let seconds =
            number("binlog_expire_logs_seconds").max(number("expire_logs_days") * 86_400.0);
        let days = (seconds / 86_400.0).ceil().clamp(0.0, 36_600.0);
        let days = days as u32;
        (self.get("log_bin") == "ON").then_some(days)
    }
}

impl MySqlConnection {
    /// Returns the host and port in the target's URL.
    #[must_use]
    pub fn endpoint(&self) -> String {
        let options = self.conn.opts();
        format!("{}:{}", options.ip_or_hostname(), options.tcp_port())
    }

    /// Reads the credentials, connects and sets up the session. `program_name` is sent as a
    /// connection attribute.
    pub async fn open(
        login: &MySqlLogin,
        limits: &ConnectorLimits,
        program_name: &str,
    ) -> Result<Self, TargetError> {
        let credentials = CredentialsVersion::read(&login.credentials_dir);
        let (conn, database) = login.connect(limits.connect, program_name).await?;
        let action = "connect to the server";
        let mut connection = Self {
            conn,
            credentials,
            database,
            response_timeout: limits.response,
            idle_since: Instant::now(),
        };
        for sql in [
            "SET NAMES utf8mb4",
            SESSION_SETUP_SQL,
            "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
        ] {
            connection
                .execute(sql, action)
                .await
                .map_err(|f| f.failure)?;
        }
        Ok(connection)
    }

    /// Executes a statement that has no parameters, and discards its result.
    pub async fn execute(&mut self, sql: &str, action: &str) -> Result<(), ConnectorError> {
        let result = tokio::time::timeout(self.response_timeout, self.conn.query_drop(sql)).await;
        let result = result.map_err(|_| timeout_error(action, self.response_timeout))?;
        result.map_err(|e| map_driver_error(&e, action))
    }

    /// Reads the global variables that describe the server's identity, role, durability and binary
    /// log.
    pub async fn server_variables(&mut self) -> Result<ServerVariables, ConnectorError> {
        let action = "read the server variables";
        let query = self.conn.query::<(String, String), _>(SERVER_VARIABLES_SQL);
        let query = tokio::time::timeout(self.response_timeout, query).await;
        let variables = query
            .map_err(|_| timeout_error(action, self.response_timeout))?
            .map_err(|e| map_driver_error(&e, action))?;
        Ok(ServerVariables::new(variables.into_iter().collect()))
    }

    /// Begins an erasure transaction that waits at most `lock_timeout` for each lock.
    pub async fn begin_transaction(
        &mut self,
        variables: &ServerVariables,
        lock_timeout: Duration,
    ) -> Result<(), ConnectorError> {
        let action = "begin a transaction";
        // The server takes whole seconds, with a minimum of one.
        let seconds = lock_timeout.as_secs_f32().ceil().max(1.0);
        let set_timeouts = format!(
            "SET SESSION innodb_lock_wait_timeout = {seconds:.0}, lock_wait_timeout = {seconds:.0}"
        );
        self.execute(&set_timeouts, action).await?;
        if variables.has_statement_binlog() {
            // Statement-based binary logging does not support READ COMMITTED.
            let level = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ";
            self.execute(level, action).await?;
        }
        self.execute("START TRANSACTION", action).await
    }

    /// Reads the columns, keys and indexes of these tables.
    pub async fn read_catalog(
        &mut self,
        names: &[QualifiedName],
        foreign_keys: &ForeignKeyRows,
    ) -> Result<Catalog, ConnectorError> {
        let (queries, parameters) = catalog_queries(names);
        let mut results: [Vec<Vec<Value>>; 4] = Default::default();
        for (query, rows) in queries.iter().zip(&mut results) {
            *rows = self.catalog_rows(query, parameters.clone()).await?;
        }
        let [tables, columns, keys, indexes] = results.each_ref().map(Vec::as_slice);
        let rows = CatalogRows {
            tables,
            columns,
            keys,
            indexes,
        };
        Ok(Catalog::new(names, rows, foreign_keys, &self.database))
    }

    /// Returns all rows of a catalog query.
    pub async fn catalog_rows(
        &mut self,
        sql: &str,
        parameters: Vec<Value>,
    ) -> Result<Vec<Vec<Value>>, ConnectorError> {
        let mut rows = Vec::new();
        let on_row = |row: Row| {
            rows.push(row.unwrap());
            true
        };
        self.for_each_row(
            sql,
            parameters,
            self.response_timeout,
            "read the table definitions",
            on_row,
        )
        .await?;
        Ok(rows)
    }

    /// Runs a query, and passes each row to `on_row` until that returns false. `timeout` covers the
    /// whole result set.
    pub async fn for_each_row(
        &mut self,
        sql: &str,
        parameters: Vec<Value>,
        timeout: Duration,
        action: &str,
        mut on_row: impl FnMut(Row) -> bool + Send,
    ) -> Result<(), ConnectorError> {
        let conn = &mut self.conn;
        let query = async move {
            let mut rows = conn.exec_iter(sql, positional_params(parameters)).await?;
            while let Some(row) = rows.next().await? {
                if !on_row(row) {
                    break;
                }
            }
            rows.drop_result().await
        };
        let query = tokio::time::timeout(timeout, Box::pin(query)).await;
        query
            .map_err(|_| timeout_error(action, timeout))?
            .map_err(|e| map_driver_error(&e, action))
    }

    /// Executes a statement that modifies rows, and returns the number of affected rows.
    pub async fn execute_dml(
        &mut self,
        sql: &str,
        parameters: Vec<Value>,
        timeout: Duration,
        action: &str,
    ) -> Result<u64, ConnectorError> {
        let result = self.conn.exec_drop(sql, positional_params(parameters));
        let result = tokio::time::timeout(timeout, result).await;
        result
            .map_err(|_| timeout_error(action, timeout))?
            .map_err(|e| map_driver_error(&e, action))?;
        Ok(self.conn.affected_rows())
    }

    /// Returns the driver's connection, for callers that stream a result set at their own pace.
    pub fn raw_connection(&mut self) -> &mut Conn {
        &mut self.conn
    }
}

/// Converts positional parameters to the driver's type.
pub fn positional_params(parameters: Vec<Value>) -> Params {
    if parameters.is_empty() {
        Params::Empty
    } else {
        Params::Positional(parameters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server_with(variables: &[(&str, &str)]) -> ServerVariables {
        let variables = variables
            .iter()
            .map(|(n, v)| ((*n).to_owned(), (*v).to_owned()));
        ServerVariables::new(variables.collect())
    }

    #[test]
    fn computes_binlog_expiry_from_variables() {
        let days = |variables: &[(&str, &str)]| {
            let mut with_binlog = vec![("log_bin", "ON")];
            with_binlog.extend(variables);
            server_with(&with_binlog).binlog_expiry_days()
        };
        assert_eq!(days(&[("binlog_expire_logs_seconds", "2592000")]), Some(30));
        assert_eq!(days(&[("binlog_expire_logs_seconds", "1")]), Some(1));
        assert_eq!(days(&[("expire_logs_days", "7.000000")]), Some(7));
        assert_eq!(days(&[("expire_logs_days", "0.000000")]), Some(0));
        assert_eq!(
            server_with(&[("log_bin", "OFF")]).binlog_expiry_days(),
            None
        );
    }

    #[test]
    fn identifies_server_and_rejects_replica() {
        let variables = [("hostname", "h"), ("port", "3306"), ("server_id", "1")];
        assert_eq!(server_with(&variables).id(), "h/3306/1");
        assert!(
            server_with(&[("read_only", "ON")])
                .ensure_primary()
                .is_err()
        );
        // A server that does not report `read_only` is rejected too.
        assert!(server_with(&[]).ensure_primary().is_err());
        assert!(
            server_with(&[("read_only", "OFF")])
                .ensure_primary()
                .is_ok()
        );
    }
}
