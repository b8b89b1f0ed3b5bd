//! Opens PostgreSQL sessions for the benchmark clients, with TLS, timeouts and a count of server
//! warnings.
//!
//! A statement that times out is not canceled implicitly. The session is dropped instead, which
//! leaves the statement's outcome unknown.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{self, Poll};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use domicile_testbed::net::client_socket;
use domicile_testbed::topology::Cluster;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinHandle;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_postgres::{
    AsyncMessage, CancelToken, Client, Connection, NoTls, SimpleQueryMessage, error::Severity,
};

use super::target::{ConnectionTarget, Host};

/// SQL expression for the timeline that a primary writes WAL on. It changes at promotion, not only
/// at the next checkpoint.
pub const TIMELINE_SQL: &str =
    "pg_catalog.left(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 8)";

/// Opens sessions to the servers of a cluster.
#[derive(Clone)]
pub struct Connector {
    target: Arc<ConnectionTarget>,
    tls: Option<tokio_rustls::TlsConnector>,
    cluster: Cluster,
}

/// The role that a server reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerRole {
    /// The timeline that the server writes on, or `None` if it is a standby.
    pub timeline: Option<u32>,
    /// Whether the server rejects writes.
    pub read_only: bool,
}

impl ServerRole {
    /// Returns the timeline if libpq would accept the server for `target_session_attrs=read-write`.
    #[must_use]
    pub fn writable_timeline(self) -> Option<u32> {
        self.timeline.filter(|_| !self.read_only)
    }
}

/// An open session. Dropping it closes the socket without a Terminate message, as if the client had
/// crashed.
pub struct Session {
    // Declared first, so that it is aborted before dropping the client can send Terminate.
    driver: ConnectionTask,
    client: Client,
    warnings: Arc<AtomicU64>,
}

/// The task that drives the connection. It is aborted on drop.
struct ConnectionTask(JoinHandle<()>);

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// How long a graceful close may take.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

impl Connector {
    /// Creates a connector. Fails if the target's CA certificate is invalid.
    pub fn new(target: ConnectionTarget) -> Result<Self> {
        let tls = target.ca.as_deref().map(tls_config).transpose()?;
        Ok(Self {
            target: Arc::new(target),
            tls,
            cluster: Cluster::ALL_REGIONS,
        })
    }

    /// Connects from inside one Kubernetes cluster of a multi-cluster test bed.
    #[must_use]
    pub fn in_cluster(self, cluster: Cluster) -> Self {
        Self { cluster, ..self }
    }

    #[must_use]
    pub fn target(&self) -> &ConnectionTarget {
        &self.target
    }

    async fn connect_tcp(&self, host: &Host) -> Result<TcpStream> {
        let socket = if host.address.is_ipv4() {
            client_socket(self.cluster)?
        } else {
            TcpSocket::new_v6()?
        };
        socket.set_nodelay(true)?;
        // As in libpq, the timeout also applies to the handshake.
        let timeout = Duration::from_millis(self.target.tcp_user_timeout_ms);
        socket2::SockRef::from(&socket).set_tcp_user_timeout(Some(timeout))?;
        Ok(socket.connect((host.address, host.port).into()).await?)
    }

    fn tls(&self, host: &Host) -> Result<Option<RustlsConnect>> {
        let Some(connector) = self.tls.clone() else {
            return Ok(None);
        };
        let name = ServerName::try_from(host.name.clone()).context("the host's name")?;
        Ok(Some(RustlsConnect { connector, name }))
    }

    /// Opens a session and queries the server's role. The target's `connect_timeout` covers both
    /// steps, as in libpq.
    pub async fn connect_with_role(&self, host: &Host) -> Result<(Session, ServerRole)> {
        let timeout = self.target.connect_timeout();
        tokio::time::timeout(timeout, self.connect_with_role_inner(host))
            .await
            .context("no session in time")?
    }

    /// Opens a session without querying the server's role.
    pub async fn connect(&self, host: &Host, timeout: Duration) -> Result<Session> {
        tokio::time::timeout(timeout, self.connect_inner(host))
            .await
            .context("no session in time")?
    }

    async fn connect_with_role_inner(&self, host: &Host) -> Result<(Session, ServerRole)> {
        let session = self.connect_inner(host).await?;
        let role = session.query_role().await?;
        Ok((session, role))
    }

    async fn connect_inner(&self, host: &Host) -> Result<Session> {
        let mut config = tokio_postgres::Config::new();
        config
            .user(&self.target.user)
            .password(&self.target.password)
            .dbname(&self.target.database)
            .application_name("failover-bench");
        let stream = self.connect_tcp(host).await.context("connecting")?;
        let warnings = Arc::new(AtomicU64::new(0));
        let (client, driver) = if let Some(tls) = self.tls(host)? {
            config.ssl_mode(SslMode::Require);
            let (client, connection) = config.connect_raw(stream, tls).await?;
            (
                client,
                tokio::spawn(drive(connection, Arc::clone(&warnings))),
            )
        } else {
            config.ssl_mode(SslMode::Disable);
            let (client, connection) = config.connect_raw(stream, NoTls).await?;
            (
                client,
                tokio::spawn(drive(connection, Arc::clone(&warnings))),
            )
        };
        Ok(Session {
            driver: ConnectionTask(driver),
            client,
            warnings,
        })
    }

    /// Sends a cancel request for a session's current statement. Only the `cancelled` case uses
    /// this.
    pub async fn cancel(&self, host: &Host, token: &CancelToken) -> Result<()> {
        let stream = self.connect_tcp(host).await?;
        match self.tls(host)? {
            Some(tls) => token.cancel_query_raw(stream, tls).await?,
            None => token.cancel_query_raw(stream, NoTls).await?,
        }
        Ok(())
    }
}

/// Drives a connection until it closes, and counts the server's warnings. Messages arrive in order,
/// so a warning is counted before the caller sees the response that it accompanies.
async fn drive<S, T>(mut connection: Connection<S, T>, warnings: Arc<AtomicU64>)
where
    S: AsyncRead + AsyncWrite + Unpin,
    T: AsyncRead + AsyncWrite + Unpin,
{
    loop {
        match std::future::poll_fn(|cx| connection.poll_message(cx)).await {
            Some(Ok(AsyncMessage::Notice(notice))) => {
                if notice.parsed_severity() == Some(Severity::Warning) {
                    warnings.fetch_add(1, Ordering::SeqCst);
                }
            }
            Some(Ok(_)) => {}
            // The statement in progress reports the closed connection as an error.
            Some(Err(_)) | None => return,
        }
    }
}

impl Session {
    pub async fn query_role(&self) -> Result<ServerRole> {
        let sql = format!(
            "select pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('transaction_read_only'), \
             case when pg_catalog.pg_is_in_recovery() then '0' else {TIMELINE_SQL} end"
        );
        let rows = self.query_rows(&sql).await?;
        let Some([recovery, read_only, timeline]) =
            rows.first().and_then(|r| <&[_; 3]>::try_from(&r[..]).ok())
        else {
            bail!("the server did not report its role");
        };
        let timeline = u32::from_str_radix(timeline, 16).context("the server's timeline")?;
        Ok(ServerRole {
            timeline: (recovery == "f").then_some(timeline),
            read_only: read_only != "off",
        })
    }

    /// Runs a simple query and returns its rows as text.
    pub async fn query_rows(&self, sql: &str) -> Result<Vec<Vec<String>>> {
        let mut rows = Vec::new();
        for message in self.client.simple_query(sql).await? {
            if let SimpleQueryMessage::Row(row) = message {
                rows.push(
                    (0..row.len())
                        .map(|i| row.get(i).unwrap_or_default().to_owned())
                        .collect(),
                );
            }
        }
        Ok(rows)
    }

    /// Commits one statement and returns whether the server sent a warning.
    ///
    /// Succeeds only if the server confirmed the commit: a simple query completes after its commit,
    /// and this waits for ReadyForQuery. After an error, the statement may or may not be committed.
    pub async fn commit(&self, sql: &str) -> Result<bool> {
        let warnings_before = self.warnings.load(Ordering::SeqCst);
        self.client.batch_execute(sql).await?;
        Ok(self.warnings.load(Ordering::SeqCst) != warnings_before)
    }

    /// Like [`Session::commit`], for a statement that returns [`TIMELINE_SQL`]. Returns the
    /// timeline and whether the server sent a warning, or `None` if a standby rejected the write.
    pub async fn commit_if_primary(&self, sql: &str) -> Result<Option<(u32, bool)>> {
        let warnings_before = self.warnings.load(Ordering::SeqCst);
        let rows = match self.query_rows(sql).await {
            Ok(rows) => rows,
            Err(e) => {
                let code = e.downcast_ref::<tokio_postgres::Error>();
                let code = code.and_then(tokio_postgres::Error::code);
                if code == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) {
                    return Ok(None);
                }
                return Err(e);
            }
        };
        let timeline = rows.first().and_then(|row| row.first());
        let timeline = timeline.and_then(|text| u32::from_str_radix(text, 16).ok());
        let warned = self.warnings.load(Ordering::SeqCst) != warnings_before;
        Ok(Some((timeline.context("the server's timeline")?, warned)))
    }

    /// Closes the session gracefully.
    pub async fn close(self) {
        let Self {
            mut driver, client, ..
        } = self;
        drop(client);
        // If the connection does not close in time, dropping the driver aborts it.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, &mut driver.0).await;
    }

    /// Returns the token for canceling this session's statements.
    #[must_use]
    pub fn cancel_token(&self) -> CancelToken {
        self.client.cancel_token()
    }
}

/// Returns a TLS connector that trusts only the given PEM-encoded CA bundle.
pub fn tls_config(ca: &str) -> Result<tokio_rustls::TlsConnector> {
    let mut roots = rustls::RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca.as_bytes()) {
        roots
            .add(certificate.context("failed to read the CA certificate")?)
            .context("invalid CA certificate")?;
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .context("TLS versions")?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config).into())
}

/// Adapts rustls to `tokio_postgres` for one server name.
struct RustlsConnect {
    connector: tokio_rustls::TlsConnector,
    name: ServerName<'static>,
}

impl TlsConnect<TcpStream> for RustlsConnect {
    type Stream = RustlsStream;
    type Error = std::io::Error;
    type Future = Pin<Box<dyn Future<Output = std::io::Result<RustlsStream>> + Send>>;

    fn connect(self, stream: TcpStream) -> Self::Future {
        Box::pin(async move {
            self.connector
                .connect(self.name, stream)
                .await
                .map(|s| RustlsStream(Box::new(s)))
        })
    }
}

/// Adapts a rustls stream to `tokio_postgres`.
struct RustlsStream(Box<tokio_rustls::client::TlsStream<TcpStream>>);

impl TlsStream for RustlsStream {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

impl AsyncRead for RustlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut *self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for RustlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut *self.0).poll_write(cx, bytes)
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut *self.0).poll_flush(cx)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut *self.0).poll_shutdown(cx)
    }
}
