//! A MySQL connection with fixed session settings and a timeout on every statement.
//!
//! The session settings override the server's defaults. A connection must not be reused after a
//! statement whose response was not read.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Params, Row, Value};

use super::address::options;
use super::catalogue::{Catalogue, ForeignKeyRows, Name, questions};
use super::fault::{fault, late};
use domicile_erasure::connector::ConnectorLimits;
use domicile_erasure::credentials::read_url_and_ca;
use domicile_erasure::halving::ConnectorError;
use domicile_ledger::failure::{TargetError, FailureReason};

/// Selects UTC, enables foreign key checks, lifts row limits, and makes the server reject values
/// instead of adjusting them. The fixed `sql_mode` also keeps strings as they are. `wait_timeout`
/// ends the transaction of a client that has vanished.
const SESSION: &str = "SET SESSION time_zone = '+00:00', sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', autocommit = 1, \
     foreign_key_checks = 1, unique_checks = 1, sql_safe_updates = 0, sql_big_selects = 1, \
     sql_select_limit = 18446744073709551615, wait_timeout = 120";
/// Reads the global variables for [`ServerVariables`]. Variables that the server does not have are
/// omitted.
const SERVER: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('server_uuid', 'server_uid', 'hostname', 'port', 'server_id', \
     'read_only', 'log_bin', 'binlog_format', 'binlog_expire_logs_seconds', 'expire_logs_days', \
     'binlog_expire_logs_auto_purge', 'slave_connections_needed_for_purge', 'aurora_version', 'basedir', \
     'rpl_semi_sync_master_enabled', 'rpl_semi_sync_source_enabled', 'innodb_flush_log_at_trx_commit')";

pub struct Connection {
    conn: Conn,
    /// The default database for unqualified table names.
    pub database: String,
    pub answer: Duration,
}

/// The global variables of a server, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Server(HashMap<String, String>);

impl Server {
    #[must_use]
    pub fn new(variables: HashMap<String, String>) -> Self {
        Self(variables)
    }

    fn says(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns a string that identifies the server. It combines several variables, because no
    /// single one is unique: a copy of the data directory has the same ID.
    #[must_use]
    pub fn id(&self) -> String {
        let all = ["server_uuid", "server_uid", "hostname", "port", "server_id"];
        let all = all.map(|name| self.says(name));
        let known: Vec<&str> = all.into_iter().filter(|id| !id.is_empty()).collect();
        known.join("/")
    }

    /// Fails if the server is read-only. It is then a replica, which may lag behind the primary.
    pub fn refuse_replica(&self) -> Result<(), TargetError> {
        if matches!(self.says("read_only"), "OFF" | "0") {
            return Ok(());
        }
        let words = "the server has read_only set, so it is a replica or is about to become one: the target's URL must point to the \
                     primary";
        Err(TargetError::new(FailureReason::Unreachable, words))
    }

    /// Returns whether committed transactions survive a crash.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.says("innodb_flush_log_at_trx_commit") == "1"
    }

    /// Returns whether the binary log is statement-based.
    fn logs_statements(&self) -> bool {
        self.says("log_bin") == "ON" && self.says("binlog_format") == "STATEMENT"
    }

    /// Returns whether commits wait for a replica.
    #[must_use]
    pub fn awaits_replicas(&self) -> bool {
        let names = [
            "rpl_semi_sync_master_enabled",
            "rpl_semi_sync_source_enabled",
        ];
        names.iter().any(|name| self.says(name) == "ON")
    }

    /// Returns whether the server is Amazon RDS or Aurora, which have their own binary log
    /// retention.
    #[must_use]
    pub fn is_amazons(&self) -> bool {
        !self.says("aurora_version").is_empty() || self.says("basedir").starts_with("/rdsdbbin")
    }

    /// Returns whether expired binary logs are kept.
    #[must_use]
    pub fn keeps_old_logs(&self) -> bool {
        self.says("binlog_expire_logs_auto_purge") == "OFF"
    }

    /// Returns the number of replicas that must be connected for expired binary logs to be purged.
    #[must_use]
    pub fn replicas_needed(&self) -> u32 {
        let needed = self.says("slave_connections_needed_for_purge");
        needed.parse().unwrap_or(0)
    }

    /// Returns the configured binary log expiry in days. Zero means never, and `None` means that
    /// binary logging is off.
    #[must_use]
    pub fn log_days(&self) -> Option<u32> {
        let number = |name: &str| self.says(name).parse::<f64>().unwrap_or(0.0);
        let seconds =
            number("binlog_expire_logs_seconds").max(number("expire_logs_days") * 86_400.0);
        let days = (seconds / 86_400.0).ceil().clamp(0.0, 36_600.0);
        let days = days as u32;
        (self.says("log_bin") == "ON").then_some(days)
    }
}

impl Connection {
    /// Reads the credentials, connects and sets up the session. `program_name` is sent as a
    /// connection attribute.
    pub async fn open(credentials: &Path, limits: &ConnectorLimits, name: &str) -> Result<Self, TargetError> {
        let (url, authority) = read_url_and_ca(credentials)?;
        let (options, database) = options(&url, authority, name)?;
        let doing = "connect to the server";
        let conn = tokio::time::timeout(limits.connect, Conn::new(options)).await;
        let conn = conn.map_err(|_| {
            let timeout = limits.connect;
            let words = format!("failed to connect to MySQL: timed out after {timeout:?}");
            TargetError::new(FailureReason::Unreachable, words)
        })?;
        let mut connection = Self {
            conn: conn.map_err(|e| fault(&e, doing).failure)?,
            database,
            answer: limits.response,
        };
        for sql in [
            "SET NAMES utf8mb4",
            SESSION,
            "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
        ] {
            connection.run(sql, doing).await.map_err(|f| f.failure)?;
        }
        Ok(connection)
    }

    /// Executes a statement that has no parameters, and discards its result.
    pub async fn run(&mut self, sql: &str, doing: &str) -> Result<(), ConnectorError> {
        let answer = tokio::time::timeout(self.answer, self.conn.query_drop(sql)).await;
        let answer = answer.map_err(|_| late(doing, self.answer))?;
        answer.map_err(|e| fault(&e, doing))
    }

    pub async fn server(&mut self) -> Result<Server, ConnectorError> {
        let doing = "read the server variables";
        let asked = self.conn.query::<(String, String), _>(SERVER);
        let asked = tokio::time::timeout(self.answer, asked).await;
        let variables = asked
            .map_err(|_| late(doing, self.answer))?
            .map_err(|e| fault(&e, doing))?;
        Ok(Server::new(variables.into_iter().collect()))
    }

    /// Begins an erasure transaction that waits at most `lock_timeout` for each lock.
    pub async fn begin(&mut self, server: &Server, lock: Duration) -> Result<(), ConnectorError> {
        let doing = "begin a transaction";
        // The server takes whole seconds, with a minimum of one.
        let seconds = lock.as_secs_f32().ceil().max(1.0);
        let wait = format!(
            "SET SESSION innodb_lock_wait_timeout = {seconds:.0}, lock_wait_timeout = {seconds:.0}"
        );
        self.run(&wait, doing).await?;
        if server.logs_statements() {
            // Statement-based binary logging does not support READ COMMITTED.
            let level = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ";
            self.run(level, doing).await?;
        }
        self.run("START TRANSACTION", doing).await
    }

    /// Reads the columns, keys and indexes of these tables.
    pub async fn read_catalog(
        &mut self,
        names: &[Name],
        foreign_keys: &ForeignKeyRows,
    ) -> Result<Catalogue, ConnectorError> {
        let (questions, parameters) = questions(names);
        let mut answers: [Vec<Vec<Value>>; 4] = Default::default();
        for (question, rows) in questions.iter().zip(&mut answers) {
            *rows = self.catalog_rows(question, parameters.clone()).await?;
        }
        let answers = answers.each_ref().map(Vec::as_slice);
        Ok(Catalogue::new(names, answers, foreign_keys, &self.database))
    }

    /// Returns all rows of a catalog query.
    pub async fn catalog_rows(
        &mut self,
        sql: &str,
        parameters: Vec<Value>,
    ) -> Result<Vec<Vec<Value>>, ConnectorError> {
        let mut rows = Vec::new();
        let take = |row: Row| {
            rows.push(row.unwrap());
            true
        };
        self.each(
            sql,
            parameters,
            self.answer,
            "read the table definitions",
            take,
        )
        .await?;
        Ok(rows)
    }

    /// Runs a query, and passes each row to `on_row` until that returns false. `timeout` covers the
    /// whole result set.
    pub async fn each(
        &mut self,
        sql: &str,
        parameters: Vec<Value>,
        within: Duration,
        doing: &str,
        mut take: impl FnMut(Row) -> bool + Send,
    ) -> Result<(), ConnectorError> {
        let conn = &mut self.conn;
        let read = async move {
            let mut rows = conn.exec_iter(sql, positional(parameters)).await?;
            while let Some(row) = rows.next().await? {
                if !take(row) {
                    break;
                }
            }
            rows.drop_result().await
        };
        let read = tokio::time::timeout(within, Box::pin(read)).await;
        read.map_err(|_| late(doing, within))?
            .map_err(|e| fault(&e, doing))
    }

    /// Executes a statement that modifies rows, and returns the number of affected rows.
    pub async fn change(
        &mut self,
        sql: &str,
        parameters: Vec<Value>,
        within: Duration,
        doing: &str,
    ) -> Result<u64, ConnectorError> {
        let changed = self.conn.exec_drop(sql, positional(parameters));
        let changed = tokio::time::timeout(within, changed).await;
        changed
            .map_err(|_| late(doing, within))?
            .map_err(|e| fault(&e, doing))?;
        Ok(self.conn.affected_rows())
    }

    /// Returns the driver's connection, for callers that stream a result set at their own pace.
    pub fn driver(&mut self) -> &mut Conn {
        &mut self.conn
    }
}

/// Converts positional parameters to the driver's type.
pub fn positional(parameters: Vec<Value>) -> Params {
    if parameters.is_empty() {
        Params::Empty
    } else {
        Params::Positional(parameters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(says: &[(&str, &str)]) -> Server {
        let says = says.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned()));
        Server::new(says.collect())
    }

    #[test]
    fn logs_are_kept_as_long_as_the_server_says() {
        let days = |says: &[(&str, &str)]| {
            let mut all = vec![("log_bin", "ON")];
            all.extend(says);
            server(&all).log_days()
        };
        assert_eq!(days(&[("binlog_expire_logs_seconds", "2592000")]), Some(30));
        assert_eq!(days(&[("binlog_expire_logs_seconds", "1")]), Some(1));
        assert_eq!(days(&[("expire_logs_days", "7.000000")]), Some(7));
        assert_eq!(days(&[("expire_logs_days", "0.000000")]), Some(0));
        assert_eq!(server(&[("log_bin", "OFF")]).log_days(), None);
    }

    #[test]
    fn a_server_is_known_and_a_replica_refused() {
        let says = [("hostname", "h"), ("port", "3306"), ("server_id", "1")];
        assert_eq!(server(&says).id(), "h/3306/1");
        assert!(server(&[("read_only", "ON")]).refuse_replica().is_err());
        // A server that does not report `read_only` is rejected too.
        assert!(server(&[]).refuse_replica().is_err());
        assert!(server(&[("read_only", "OFF")]).refuse_replica().is_ok());
    }
}
