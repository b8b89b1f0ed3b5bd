//! Opens the connections of the instance manager and of a restore to the PostgreSQL server in their
//! own pod. [`Login`] states which role a job must use, and `logins` prepares the roles.
//!
//! Every statement of a [`Session`] has a timeout, and its errors contain the SQLSTATE but not
//! PostgreSQL's message, which could quote the statement.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, GenericClient, NoTls, Row, Statement};
use tokio_util::task::AbortOnDropHandle;

use domicile_shared::postgres::local::Login;
use domicile_shared::postgres::pinned;

/// The address of the local PostgreSQL server's Unix socket.
#[derive(Clone, Debug)]
pub struct PostgresSocket {
    /// The directory that contains the socket.
    pub run_dir: PathBuf,
    pub port: u16,
}

impl PostgresSocket {
    /// Writes the dirty buffers while PostgreSQL still serves. With a large `shared_buffers`, that takes
    /// longer than a switchover allows for its shutdown. The shutdown works without it, so errors are ignored.
    pub async fn checkpoint(self, timeout: Duration) {
        let connect =
            Session::connect(&self.run_dir, self.port, "postgres", Duration::from_secs(1));
        if let Ok(session) = Box::pin(connect).await {
            let _ = session.execute_with_timeout("CHECKPOINT", timeout).await;
        }
    }
}

/// The size of the prepared statement cache. There are about a dozen fixed queries. The limit keeps
/// dynamically built SQL from filling PostgreSQL's memory.
const MAX_PREPARED_STATEMENTS: usize = 32;

/// A connection with a statement timeout and a prepared statement cache. It is closed on drop.
pub struct Session {
    client: Client,
    /// Prepared statements by SQL text. A cached statement is planned once and needs one round trip
    /// instead of two.
    prepared: Mutex<HashMap<String, Statement>>,
    _driver: AbortOnDropHandle<()>,
    timeout: Duration,
}

/// A plain connection to any database, for tasks that run their own statements. It is closed on
/// drop.
pub struct LocalConnection {
    pub client: Client,
    driver: AbortOnDropHandle<()>,
}

impl LocalConnection {
    /// Connects to `database` as the superuser within `timeout`, with `options` in addition to the
    /// pinned settings.
    pub async fn connect(
        run_dir: &Path,
        port: u16,
        database: &str,
        options: &str,
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let run_dir = run_dir.to_owned();
        let socket = PostgresSocket { run_dir, port };
        Self::connect_as(Login::Superuser, &socket, database, options, timeout).await
    }

    /// Like [`Self::connect`], with any login.
    pub async fn connect_as(
        login: Login,
        socket: &PostgresSocket,
        database: &str,
        options: &str,
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let mut config = tokio_postgres::Config::new();
        config
            .host_path(&socket.run_dir)
            .port(socket.port)
            .user(login.role())
            .dbname(database)
            .application_name("domicile")
            .options(login.options(options))
            .connect_timeout(timeout);
        let (client, connection) = tokio::time::timeout(timeout, config.connect(NoTls))
            .await
            .with_context(|| format!("timed out after {timeout:?} connecting to PostgreSQL"))??;
        let pin_sql = pinned::after_login_sql(connection.parameter("server_version"));
        let driver = tokio::spawn(async move {
            // A connection failure surfaces as an error of the next statement.
            let _ = connection.await;
        });
        let driver = AbortOnDropHandle::new(driver);
        if let Some(sql) = pin_sql {
            tokio::time::timeout(timeout, client.batch_execute(sql))
                .await
                .with_context(|| query_timeout_message(timeout))??;
        }
        Ok(Self { client, driver })
    }
}

impl Session {
    /// Connects to `database`. `timeout` applies to the connection attempt and to each later
    /// statement.
    pub async fn connect(
        run_dir: &Path,
        port: u16,
        database: &str,
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let LocalConnection { client, driver } =
            LocalConnection::connect(run_dir, port, database, "", timeout).await?;
        Ok(Self {
            client,
            prepared: Mutex::default(),
            _driver: driver,
            timeout,
        })
    }

    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Returns the timeout of each statement.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Runs one or more statements that return no rows.
    pub async fn execute(&self, sql: &str) -> anyhow::Result<()> {
        self.execute_with_timeout(sql, self.timeout).await
    }

    /// Like [`Session::execute`], but with a different timeout.
    pub async fn execute_with_timeout(&self, sql: &str, timeout: Duration) -> anyhow::Result<()> {
        tokio::time::timeout(timeout, self.client.batch_execute(sql))
            .await
            .with_context(|| query_timeout_message(timeout))?
            .map_err(|e| redact_error(&e))
    }

    /// Sets a session setting to a secret value, which appears neither in the statement text nor in
    /// logs.
    pub async fn set_secret(&self, setting: &str, secret: &str) -> anyhow::Result<()> {
        let parameters: [&(dyn ToSql + Sync); 2] = [&setting, &Secret(secret)];
        let query = self
            .client
            .query("SELECT set_config($1, $2, false) IS NULL", &parameters);
        tokio::time::timeout(self.timeout, query)
            .await
            .with_context(|| query_timeout_message(self.timeout))?
            .map_err(|e| redact_error(&e))?;
        Ok(())
    }

    /// Runs a query without parameters that must return exactly one row.
    pub async fn query_one(&self, sql: &str) -> anyhow::Result<Row> {
        let mut rows = self.query_all(sql).await?;
        match (rows.pop(), rows.is_empty()) {
            (Some(row), true) => Ok(row),
            _ => anyhow::bail!("the query did not return exactly one row"),
        }
    }

    /// Runs a query without parameters.
    pub async fn query_all(&self, sql: &str) -> anyhow::Result<Vec<Row>> {
        self.query(sql, &[]).await
    }

    /// Runs a query with text parameters, and returns whether it produced any rows.
    pub async fn query_exists(&self, sql: &str, parameters: &[&str]) -> anyhow::Result<bool> {
        Ok(!self.query(sql, parameters).await?.is_empty())
    }

    /// Runs a query with text parameters.
    pub async fn query(&self, sql: &str, parameters: &[&str]) -> anyhow::Result<Vec<Row>> {
        let parameters: Vec<&(dyn ToSql + Sync)> = parameters
            .iter()
            .map(|p| p as &(dyn ToSql + Sync))
            .collect();
        let response = async {
            let statement = self.prepare_cached(sql).await?;
            self.client.query(&statement, &parameters).await
        };
        tokio::time::timeout(self.timeout, response)
            .await
            .with_context(|| query_timeout_message(self.timeout))?
            .map_err(|e| redact_error(&e))
    }

    async fn prepare_cached(&self, sql: &str) -> Result<Statement, tokio_postgres::Error> {
        let prepared = || self.prepared.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(statement) = prepared().get(sql) {
            return Ok(statement.clone());
        }
        let statement = self.client.prepare(sql).await?;
        let mut prepared = prepared();
        if prepared.len() < MAX_PREPARED_STATEMENTS {
            prepared.insert(sql.to_owned(), statement.clone());
        }
        Ok(statement)
    }
}

/// A text parameter that is redacted in debug logs.
struct Secret<'a>(&'a str);

impl std::fmt::Debug for Secret<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl ToSql for Secret<'_> {
    fn to_sql(
        &self,
        ty: &tokio_postgres::types::Type,
        out: &mut bytes::BytesMut,
    ) -> Result<tokio_postgres::types::IsNull, Box<dyn std::error::Error + Sync + Send>> {
        self.0.to_sql(ty, out)
    }

    fn accepts(ty: &tokio_postgres::types::Type) -> bool {
        <&str as ToSql>::accepts(ty)
    }

    tokio_postgres::types::to_sql_checked!();
}

/// Returns the error message for a query that exceeded `timeout`.
pub(super) fn query_timeout_message(timeout: Duration) -> String {
    format!("timed out after {timeout:?} waiting for PostgreSQL to respond")
}

/// Runs statements that return no rows.
pub async fn execute(client: &impl GenericClient, sql: &str) -> anyhow::Result<()> {
    let result = client.batch_execute(sql).await;
    result.map_err(|e| redact_error(&e))
}

/// Converts the error to one without PostgreSQL's message, which could contain personal data.
#[must_use]
pub fn redact_error(error: &tokio_postgres::Error) -> anyhow::Error {
    anyhow::Error::msg(domicile_shared::postgres::redact_error(error))
}
