//! Connects to whichever host is the primary of a PostgreSQL cluster. Used for the clusters that
//! Domicile manages, including their databases of privacy requests, and for external databases from
//! which personal data is erased or exported.
//!
//! `PgConnector` holds the connection settings and opens a `Session`. The child module `url` parses
//! `postgresql://` URLs, `pinned` lists the settings that sessions do not inherit, and `local` the
//! logins inside a store's pod.
//!
//! All hosts are tried concurrently, because a hung server still accepts TCP connections and would
//! delay sequential attempts. TCP connections use TLS unless the URL sets `sslmode=disable`, and
//! the certificate must match the host name. Errors never include the server's message, which may
//! quote values, or the URL, which contains a password.

pub mod addresses;
pub mod local;
pub mod pinned;
mod tls;
mod url;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::{AsyncMessage, Client, Config, Connection, NoTls, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

pub use self::tls::{TlsConfigError, tls_client_config};
pub use self::url::DatabaseAddress;
use self::url::{UrlError, named_hosts, parse_url};
use crate::tls_error::TlsHandshakeError;

/// The location of a database in a store (a PostgreSQL cluster that Domicile manages).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreDatabase {
    /// Host names of the instances, any of which may be the primary. Their certificates contain
    /// these names.
    pub hosts: Vec<String>,
    /// PostgreSQL's port.
    pub port: u16,
    /// Name of the database.
    pub name: String,
    /// Retained volumes of instances that the store no longer has. Erasures do not reach the data
    /// on them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_volumes: Vec<String>,
}

impl StoreDatabase {
    /// Returns the host names without their ordinals, and the database name. This pair identifies
    /// the database even after instances are added or removed. The hosts of other Kubernetes
    /// clusters are ignored, so that the pair is the same in every cluster.
    #[must_use]
    pub fn stable_identity(&self) -> (BTreeSet<String>, &str) {
        let store = |host: &String| {
            let (instance, rest) = host.split_once('.').unwrap_or((host, ""));
            let store = instance
                .rsplit_once('-')
                .map_or(instance, |(store, _)| store);
            format!("{store}.{rest}")
        };
        let is_service = |host: &String| host.ends_with(".svc");
        let has_services = self.hosts.iter().any(is_service);
        let local = self.hosts.iter().filter(|h| is_service(h) || !has_services);
        (local.map(store).collect(), &self.name)
    }
}

/// Why a connection failed. Messages may name hosts, files and roles, but contain no secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// A file or URL in the configuration is invalid.
    #[error("{0}")]
    Setup(String),
    /// Authentication failed, or TLS cannot be established with the server.
    #[error("{0}")]
    Credentials(String),
    /// The server responded, but the database does not exist.
    #[error("{0}")]
    NoDatabase(String),
    /// No primary responded.
    #[error("{0}")]
    Unreachable(String),
}

impl ConnectError {
    /// Ranks errors by how informative they are. The highest-ranking error of all hosts is
    /// reported.
    fn specificity(&self) -> u8 {
        match self {
            Self::Unreachable(_) => 0,
            Self::Setup(_) => 1,
            Self::NoDatabase(_) => 2,
            Self::Credentials(_) => 3,
        }
    }
}

/// The PEM files with which a client authenticates to a store. Does not implement `Debug`, which
/// would print the key.
pub struct ClientIdentity {
    /// CA bundle for verifying the servers' certificates.
    pub ca: Vec<u8>,
    pub certificate: Vec<u8>,
    pub key: Vec<u8>,
}

/// Opens connections to the primary of one database.
pub struct PgConnector {
    /// Connection parameters, without the hosts.
    config: Config,
    hosts: Vec<NamedHost>,
    /// Whether each host is one instance. The name of an external host may cover several servers.
    is_store: bool,
    /// Whether sessions have the [`pinned`] settings.
    is_pinned: bool,
    tls: Option<MakeRustlsConnect>,
    /// The hint to include in an error about an unknown CA.
    unknown_ca_remedy: &'static str,
    /// Replaces the URL's password.
    tokens: Option<LoginTokens>,
    server: TargetSessionAttrs,
}

/// Passwords that are each valid for one host only, such as the IAM tokens of Amazon RDS.
pub struct LoginTokens {
    /// The token for each of [`PgConnector::endpoints`].
    pub by_endpoint: BTreeMap<String, String>,
    /// The hint to include in an error about a rejected token.
    pub remedy: String,
}

/// One host. Its certificate is verified against `name`.
struct NamedHost {
    name: String,
    address: Option<std::net::IpAddr>,
    port: u16,
}

impl NamedHost {
    fn endpoint(&self) -> String {
        format!("{}:{}", self.name, self.port)
    }
}

/// A connection to a primary. Dropping it closes the connection.
pub struct Session {
    pub client: Client,
    /// The host that the session is connected to.
    pub host: String,
    /// Set when a commit returned without the acknowledgment of its synchronous standbys.
    unreplicated: Arc<AtomicBool>,
    /// Signaled when a `NOTIFY` arrives or the connection closes.
    notified: Arc<tokio::sync::Notify>,
    /// The task that drives the connection's I/O.
    driver: tokio::task::JoinHandle<()>,
}

impl Drop for Session {
    fn drop(&mut self) {
        // Abort instead of closing gracefully, which would hang on an unresponsive server.
        self.driver.abort();
    }
}

impl Session {
    /// Returns whether, since the last call, a commit returned without the acknowledgment of its
    /// synchronous standbys. If the wait is canceled, PostgreSQL only emits a warning and reports
    /// the commit as successful.
    pub fn take_unreplicated(&self) -> bool {
        self.unreplicated.swap(false, Ordering::AcqRel)
    }

    /// Waits until a `NOTIFY` has arrived since the last call, or until the connection closes.
    pub async fn wait_for_notification(&self) {
        self.notified.notified().await;
    }
}

impl PgConnector {
    /// Creates a connector for a store's database that authenticates as `role` with the certificate
    /// in `tls_dir` (`ca.crt`, `tls.crt`, `tls.key`). Fails if a file is missing or invalid.
    pub fn for_store(
        database: &StoreDatabase,
        role: &str,
        tls_dir: &Path,
        application_name: &str,
    ) -> Result<Self, ConnectError> {
        let read = |name: &str| {
            let path = tls_dir.join(name);
            std::fs::read(&path)
                .map_err(|e| ConnectError::Setup(format!("failed to read {}: {e}", path.display())))
        };
        let identity = ClientIdentity {
            ca: read("ca.crt")?,
            certificate: read("tls.crt")?,
            key: read("tls.key")?,
        };
        Self::for_store_with_identity(database, role, &identity, application_name).map_err(
            |error| match error {
                ConnectError::Setup(message) => {
                    ConnectError::Setup(format!("{}: {message}", tls_dir.display()))
                }
                other => other,
            },
        )
    }

    /// Like [`PgConnector::for_store`], with a certificate that is held in memory.
    pub fn for_store_with_identity(
        database: &StoreDatabase,
        role: &str,
        identity: &ClientIdentity,
        application_name: &str,
    ) -> Result<Self, ConnectError> {
        let pair = (&identity.certificate[..], &identity.key[..]);
        let tls = tls_client_config(Some(&identity.ca), Some(pair));
        Self::for_store_with_tls(database, role, tls, application_name)
    }

    /// Like [`PgConnector::for_store`], with a role's name and password instead of a certificate.
    pub fn for_store_with_password(
        database: &StoreDatabase,
        (role, password): (&str, &[u8]),
        ca: &[u8],
        application_name: &str,
    ) -> Result<Self, ConnectError> {
        let tls = tls_client_config(Some(ca), None);
        let mut connector = Self::for_store_with_tls(database, role, tls, application_name)?;
        connector.config.password(password);
        Ok(connector)
    }

    fn for_store_with_tls(
        database: &StoreDatabase,
        role: &str,
        tls: Result<ClientConfig, TlsConfigError>,
        application_name: &str,
    ) -> Result<Self, ConnectError> {
        let tls_config = tls.map_err(|error| ConnectError::Setup(error.to_string()))?;
        let mut config = Config::new();
        config
            .user(role)
            .dbname(&database.name)
            .application_name(application_name)
            .options(pinned::APPLICATION_OPTIONS.as_str())
            .ssl_mode(SslMode::Require);
        let hosts = database.hosts.iter().map(|name| NamedHost {
            name: name.clone(),
            address: None,
            port: database.port,
        });
        Ok(Self {
            config,
            hosts: hosts.collect(),
            is_store: true,
            is_pinned: true,
            tls: Some(tls_connector(tls_config)),
            unknown_ca_remedy: "check that ca.crt contains the store's CA certificate",
            tokens: None,
            server: TargetSessionAttrs::ReadWrite,
        })
    }

    /// Creates a connector from a `postgresql://` URL. The server's certificate is verified against
    /// `ca` (PEM), or against the system roots if `ca` is `None`.
    ///
    /// Errors never quote the URL, because it contains a password.
    pub fn from_url(
        url: &str,
        ca: Option<&[u8]>,
        application_name: &str,
    ) -> Result<Self, ConnectError> {
        let parsed = parse_url(url, ca.is_some())?;
        let hosts = named_hosts(&parsed)?;
        let user = parsed.get_user().ok_or(UrlError::NoUser)?;
        let mut config = Config::new();
        config
            .user(user)
            .dbname(parsed.get_dbname().unwrap_or(user))
            .application_name(parsed.get_application_name().unwrap_or(application_name))
            .ssl_mode(parsed.get_ssl_mode())
            .ssl_negotiation(parsed.get_ssl_negotiation())
            .channel_binding(parsed.get_channel_binding());
        if let Some(password) = parsed.get_password() {
            config.password(password);
        }
        if let Some(options) = parsed.get_options() {
            config.options(options);
        }
        let tls = if parsed.get_ssl_mode() == SslMode::Disable {
            None
        } else {
            config.ssl_mode(SslMode::Require);
            let tls_config = tls_client_config(ca, None).map_err(|error| {
                ConnectError::Setup(format!(
                    "failed to load the database's CA certificate: {error}"
                ))
            })?;
            Some(tls_connector(tls_config))
        };
        Ok(Self {
            config,
            hosts,
            is_store: false,
            is_pinned: false,
            tls,
            unknown_ca_remedy: "put the CA certificate (PEM) in a Secret and reference its key in caFrom",
            tokens: None,
            server: TargetSessionAttrs::ReadWrite,
        })
    }

    /// Creates a connector for a local server, given the directory and port of its Unix socket.
    #[must_use]
    pub fn from_socket(
        socket_dir: &Path,
        port: u16,
        database: &str,
        role: &str,
        application_name: &str,
    ) -> Self {
        let mut config = Config::new();
        config
            .user(role)
            .dbname(database)
            .application_name(application_name)
            .options(pinned::APPLICATION_OPTIONS.as_str())
            .ssl_mode(SslMode::Disable);
        Self {
            config,
            hosts: vec![NamedHost {
                // The driver treats a host that starts with a slash as a socket directory.
                name: socket_dir.display().to_string(),
                address: None,
                port,
            }],
            is_store: false,
            is_pinned: true,
            tls: None,
            unknown_ca_remedy: "",
            tokens: None,
            server: TargetSessionAttrs::ReadWrite,
        }
    }

    #[must_use]
    pub fn host_count(&self) -> usize {
        self.hosts.len()
    }

    /// Returns each host as `HOST:PORT`.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.hosts.iter().map(NamedHost::endpoint).collect()
    }

    /// Returns the connection parameters, without the hosts.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    #[must_use]
    pub fn with_tokens(mut self, tokens: LoginTokens) -> Self {
        self.tokens = Some(tokens);
        self
    }

    /// Uses [`pinned::options`] with these overrides (`-c name=value ...`), instead of any options
    /// from the URL.
    #[must_use]
    pub fn with_options(mut self, overrides: &str) -> Self {
        self.config.options(pinned::options(overrides));
        self.is_pinned = true;
        self
    }

    /// Makes [`Self::connect_primary`] select a standby or any host instead.
    #[must_use]
    pub fn with_server(mut self, server: TargetSessionAttrs) -> Self {
        self.server = server;
        self
    }

    /// Connects to whichever host is the primary. If none accepts within `timeout`, returns the
    /// most specific error.
    pub async fn connect_primary(&self, timeout: Duration) -> Result<Session, ConnectError> {
        let mut attempts: FuturesUnordered<_> = self
            .hosts
            .iter()
            .map(|host| async move {
                let result = tokio::time::timeout(timeout, self.connect_host(host)).await;
                result.unwrap_or_else(|_| {
                    Err(ConnectError::Unreachable(format!(
                        "timed out after {timeout:?} connecting to {}",
                        host.name
                    )))
                })
            })
            .collect();
        let mut best_error = ConnectError::Unreachable("no database host is configured".into());
        let mut first = true;
        while let Some(result) = attempts.next().await {
            match result {
                Ok(session) => return Ok(session),
                Err(error) if first || error.specificity() > best_error.specificity() => {
                    best_error = error;
                }
                Err(_) => {}
            }
            first = false;
        }
        Err(best_error)
    }

    async fn connect_host(&self, host: &NamedHost) -> Result<Session, ConnectError> {
        let mut config = self.config.clone();
        config
            .host(&host.name)
            .port(host.port)
            .target_session_attrs(self.server);
        if let Some(address) = host.address {
            config.hostaddr(address);
        }
        if let Some(tokens) = &self.tokens
            && let Some(token) = tokens.by_endpoint.get(&host.endpoint())
        {
            config.password(token);
        }
        let map_error = |e| classify_connect_error(&e, host, self);
        let (pin_sql, session) = match &self.tls {
            Some(tls) => {
                let resolved = if self.is_store {
                    addresses::resolve(&host.name).await
                } else {
                    Vec::new()
                };
                // Boxed because the TLS handshake's future is large.
                let connecting = Box::pin(addresses::connect_to_any(&config, &resolved, tls));
                let (client, connection) = connecting.await.map_err(map_error)?;
                let pin_sql = pinned::after_login_sql(connection.parameter("server_version"));
                (pin_sql, spawn_session(client, connection, host))
            }
            None => {
                let connecting = Box::pin(config.connect(NoTls));
                let (client, connection) = connecting.await.map_err(map_error)?;
                let pin_sql = pinned::after_login_sql(connection.parameter("server_version"));
                (pin_sql, spawn_session(client, connection, host))
            }
        };
        if let Some(sql) = pin_sql.filter(|_| self.is_pinned) {
            session.client.batch_execute(sql).await.map_err(map_error)?;
        }
        Ok(session)
    }
}

/// Spawns the task that drives `connection` and watches it for notifications and for canceled waits
/// on synchronous standbys.
fn spawn_session<S>(
    client: Client,
    mut connection: Connection<Socket, S>,
    host: &NamedHost,
) -> Session
where
    S: tokio_postgres::tls::TlsStream + Unpin + Send + 'static,
{
    let unreplicated = Arc::new(AtomicBool::new(false));
    let flag = unreplicated.clone();
    let notified = Arc::new(tokio::sync::Notify::new());
    let notifier = notified.clone();
    let driver = tokio::spawn(async move {
        let mut messages =
            futures::stream::poll_fn(move |context| connection.poll_message(context));
        // A closed connection surfaces as an error on the next statement.
        while let Some(Ok(message)) = messages.next().await {
            match &message {
                AsyncMessage::Notice(notice) if notice.routine() == Some("SyncRepWaitForLSN") => {
                    flag.store(true, Ordering::Release);
                }
                AsyncMessage::Notification(_) => notifier.notify_one(),
                _ => {}
            }
        }
        // Wake the listener, because no more notifications will arrive.
        notifier.notify_one();
    });
    Session {
        client,
        host: host.name.clone(),
        unreplicated,
        notified,
        driver,
    }
}

/// Describes an error by its SQLSTATE only, because PostgreSQL's own messages may quote values.
#[must_use]
pub fn redact_error(error: &tokio_postgres::Error) -> String {
    match sqlstate(error) {
        Some(code) => format!(
            "PostgreSQL rejected a statement: {}",
            describe_sqlstate(code.code())
        ),
        None => "the connection to PostgreSQL failed".to_owned(),
    }
}

/// Formats a SQLSTATE, with an explanation if users can act on it.
fn describe_sqlstate(code: &str) -> String {
    let meaning = match code {
        "25006" => "the server is read-only",
        "3F000" => "a schema does not exist",
        "40P01" => "the statement deadlocked with another session",
        "42501" => "permission denied",
        "42601" => "syntax error",
        "42703" => "a column does not exist",
        "42883" => "a function or operator does not exist for the given argument types",
        "42P01" => "a table does not exist",
        "53100" => "the disk is full",
        "53300" => "too many connections",
        "55000" => {
            "the server or an object is not in the required state, for example during recovery"
        }
        "55P03" => "another session holds a conflicting lock",
        "57014" => "the statement timed out or was canceled",
        _ => return format!("error {code}"),
    };
    format!("{meaning} ({code})")
}

/// Returns the error's SQLSTATE, which is safe to report. Returns `None` if the error did not come
/// from the server.
#[must_use]
pub fn sqlstate(error: &tokio_postgres::Error) -> Option<&SqlState> {
    error.as_db_error().map(DbError::code)
}

/// Maps a failed connection attempt to a `ConnectError`, without quoting the server's message.
fn classify_connect_error(
    error: &tokio_postgres::Error,
    host: &NamedHost,
    connector: &PgConnector,
) -> ConnectError {
    let (name, config) = (&host.name, &connector.config);
    let role = config.get_user().unwrap_or_default();
    let Some(code) = sqlstate(error) else {
        // Without a SQLSTATE, report only text that comes from the driver or the operating system.
        let cause = std::error::Error::source(error);
        let io = cause.and_then(|c| c.downcast_ref::<std::io::Error>());
        let tls = io
            .and_then(|io| io.get_ref())
            .and_then(|e| e.downcast_ref::<rustls::Error>());
        if let Some(rustls::Error::AlertReceived(_)) = tls {
            return ConnectError::Credentials(format!("{name} rejected the client certificate"));
        }
        if let Some(TlsHandshakeError { message, permanent }) =
            TlsHandshakeError::from_error(error, connector.unknown_ca_remedy)
        {
            let message = format!("{name} {message}");
            return if permanent {
                ConnectError::Credentials(message)
            } else {
                ConnectError::Unreachable(message)
            };
        }
        return match io {
            _ if cause.is_some_and(|c| c.to_string() == "server does not support TLS") => {
                ConnectError::Credentials(format!(
                    "{name} does not support TLS; enable TLS on the server, or add ?sslmode=disable to the URL"
                ))
            }
            Some(io) if io.kind() == std::io::ErrorKind::PermissionDenied => {
                ConnectError::Unreachable(format!(
                    "{name} is read-only: it is a standby, or default_transaction_read_only is on"
                ))
            }
            Some(io) => ConnectError::Unreachable(format!("{name}: {}", io.kind())),
            _ if cause.is_some_and(|c| c.to_string() == "password missing") => {
                ConnectError::Credentials(format!(
                    "{name} requires a password for role {role}, but none was provided"
                ))
            }
            _ if error.to_string() == "authentication error" => ConnectError::Credentials(format!(
                "{name} offers no usable authentication method for role {role}; check pg_hba.conf and the URL's channel_binding"
            )),
            _ => ConnectError::Unreachable(format!("{name}: {error}")),
        };
    };
    let database = config.get_dbname().unwrap_or_default();
    match code.code() {
        "28000" | "28P01" => ConnectError::Credentials(format!(
            "{name} rejected the login of role {role} (error {}); {}",
            code.code(),
            connector.tokens.as_ref().map_or(
                "check the credentials against the server's roles and pg_hba.conf",
                |tokens| &tokens.remedy
            )
        )),
        "42501" => ConnectError::Credentials(format!(
            "{name}: role {role} is not permitted to connect to database {database}; {}",
            if connector.is_store {
                "the store admits it by itself, but during an import only after the cutover"
            } else {
                "run GRANT CONNECT for it"
            }
        )),
        "3D000" => {
            ConnectError::NoDatabase(format!("database {database} does not exist on {name}"))
        }
        code => ConnectError::Unreachable(format!(
            "{name} is not accepting connections (error {code})"
        )),
    }
}

fn tls_connector(mut config: ClientConfig) -> MakeRustlsConnect {
    // PostgreSQL 17 and later require ALPN for direct TLS negotiation. Older versions ignore it.
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    // PostgreSQL never resumes TLS sessions, and an empty session cache takes 14 KB.
    config.resumption = rustls::client::Resumption::disabled();
    MakeRustlsConnect::new(config)
}

#[cfg(test)]
mod tests;
