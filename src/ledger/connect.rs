//! Finds the primary among the PostgreSQL instances that host the ledger (the database of privacy
//! requests), and opens connections to it.
//!
//! All hosts are tried concurrently, and the first connection to a primary wins. tokio-postgres
//! would try them sequentially, and a dead node does not respond, so each failover would cost a
//! `connect_timeout`. Concurrent callers share the result of a search.
//!
//! Connections always use TLS with host name verification. Certificates are reloaded for every
//! connection, so that renewals need no restart. Every wait has a timeout.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::{AsyncMessage, Client};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::error::{CONNECTION_FAILED, LedgerError};
use domicile_shared::backoff::Backoff;
use domicile_shared::postgres::{StoreDatabase, tls_client_config};
use domicile_shared::tls::Certificate;

/// The timeout of one connection attempt, including TLS and authentication.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to search for the primary. The caller then gets the cause of the failure, and decides
/// whether to retry.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between attempts on a host that is not the primary yet. Each attempt costs the host a
/// backend process and a handshake while it is busy with a failover.
const HOST_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(200));
/// How long sent data may remain unacknowledged before the peer counts as dead. Also the delay that
/// an unresponsive host causes its clients.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(3);
/// The idle time before the first TCP keepalive probe, and the interval between probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time for which an abandoned connection waits for the response to its last statement.
const MIN_LINGER: Duration = Duration::from_secs(60);

/// Session settings, sent in the startup packet so that they precede every statement.
/// `statement_timeout` is a backstop for statements that the client has abandoned.
const SESSION_OPTIONS: &str = "-c search_path=pg_catalog -c client_min_messages=warning -c statement_timeout=30s \
    -c lock_timeout=10s -c idle_in_transaction_session_timeout=10s -c default_transaction_isolation=read\\ committed \
    -c default_transaction_read_only=off -c TimeZone=UTC -c DateStyle=ISO -c jit=off";

/// Opens connections to the ledger's primary, and caches which host that is.
#[derive(Debug)]
pub(super) struct PrimaryConnector {
    hosts: Vec<String>,
    config: tokio_postgres::Config,
    tls_dir: PathBuf,
    /// The last error from loading the certificate, so that it is logged only once.
    last_tls_error: Mutex<Option<String>>,
    /// The index in `hosts` of the last known primary.
    primary: Arc<Mutex<Option<usize>>>,
    search_lock: tokio::sync::Mutex<()>,
}

/// A connection to the primary.
pub(super) struct LedgerConnection {
    pub(super) client: Client,
    /// The number of warnings received so far.
    warnings: Arc<AtomicU64>,
    /// Signaled when a `NOTIFY` arrives or the connection closes.
    pub(super) notified: Arc<tokio::sync::Notify>,
    /// The pool's generation counter when the connection was opened. After a connection failure,
    /// the pool increments the counter and discards all older connections.
    pub(super) generation: u64,
    _drop_signal: tokio::sync::oneshot::Sender<()>,
}

impl LedgerConnection {
    fn new(
        (client, connection): ClientAndConnection,
        host: HostHandle,
        generation: u64,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Self {
        let (drop_signal, abandoned) = tokio::sync::oneshot::channel();
        let warnings = Arc::new(AtomicU64::new(0));
        let notified = Arc::new(tokio::sync::Notify::new());
        let driver = drive_connection(
            connection,
            host,
            abandoned,
            warnings.clone(),
            notified.clone(),
            permit,
        );
        tokio::spawn(driver);
        Self {
            client,
            warnings,
            notified,
            generation,
            _drop_signal: drop_signal,
        }
    }

    /// Returns the number of warnings received so far. A statement that is canceled while it waits
    /// for the quorum *succeeds* with a warning: "the transaction has already committed locally,
    /// but might not have been replicated".
    pub(super) fn warning_count(&self) -> u64 {
        self.warnings.load(Ordering::Acquire)
    }
}

impl PrimaryConnector {
    pub(super) fn new(
        database: &StoreDatabase,
        user: &str,
        tls_dir: &Path,
        application_name: &str,
    ) -> anyhow::Result<Self> {
        anyhow::ensure!(
            !database.hosts.is_empty(),
            "workflow.json lists no hosts for the ledger; the operator generates this file"
        );
        let mut config = tokio_postgres::Config::new();
        config
            .port(database.port)
            .dbname(&database.name)
            .user(user)
            .application_name(application_name)
            .options(SESSION_OPTIONS)
            .ssl_mode(SslMode::Require)
            .target_session_attrs(TargetSessionAttrs::ReadWrite)
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_user_timeout(TCP_USER_TIMEOUT)
            .keepalives_idle(KEEPALIVE_INTERVAL)
            .keepalives_interval(KEEPALIVE_INTERVAL)
            .keepalives_retries(3);
        Ok(Self {
            hosts: database.hosts.clone(),
            config,
            tls_dir: tls_dir.to_owned(),
            last_tls_error: Mutex::default(),
            primary: Arc::default(),
            search_lock: tokio::sync::Mutex::default(),
        })
    }

    /// Also accepts connections to standbys.
    pub(super) fn allow_standby(mut self) -> Self {
        self.config.target_session_attrs(TargetSessionAttrs::Any);
        self
    }

    /// Connects to the last known primary, or else searches for the primary for up to
    /// [`SEARCH_TIMEOUT`]. `permit` counts the connection against the pool's limit on server
    /// backends; see `drive_connection`.
    pub(super) async fn connect(
        &self,
        generation: u64,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<LedgerConnection, LedgerError> {
        let tls = self.load_tls_config().map_err(|e| {
            let message = format!("{e:#}");
            let mut last_error = self
                .last_tls_error
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            if last_error.as_ref() != Some(&message) {
                tracing::warn!(error = %message, "failed to load the client certificate for the ledger");
                *last_error = Some(message);
            }
            LedgerError::Unavailable("failed to load the pod's client certificate")
        })?;
        let host_handle = |host| HostHandle {
            index: host,
            primary: self.primary.clone(),
        };
        if let Some((host, connected)) = self.try_cached_primary(&tls).await {
            return Ok(LedgerConnection::new(
                connected,
                host_handle(host),
                generation,
                permit,
            ));
        }
        // Only one caller searches at a time. The others wait, and then reuse its result.
        let search_guard = self.search_lock.lock().await;
        if let Some((host, connected)) = self.try_cached_primary(&tls).await {
            return Ok(LedgerConnection::new(
                connected,
                host_handle(host),
                generation,
                permit,
            ));
        }
        let (host, connected) = Box::pin(self.search_primary(&tls)).await?;
        *self.cached_primary() = Some(host);
        drop(search_guard);
        Ok(LedgerConnection::new(
            connected,
            host_handle(host),
            generation,
            permit,
        ))
    }

    /// Connects to the last known primary, and returns its index in `hosts` with the connection.
    /// Clears the cached host if that fails.
    async fn try_cached_primary(
        &self,
        tls: &MakeRustlsConnect,
    ) -> Option<(usize, ClientAndConnection)> {
        let host = (*self.cached_primary())?;
        let connected = Box::pin(self.connect_host(host, tls)).await.ok();
        if connected.is_none() {
            self.cached_primary().take_if(|cached| *cached == host);
        }
        Some((host, connected?))
    }

    /// Clears the cached primary after a connection failure. The primary may have moved, and the
    /// old host may hang instead of refusing connections.
    pub(super) fn forget_primary(&self) {
        *self.cached_primary() = None;
    }

    fn cached_primary(&self) -> MutexGuard<'_, Option<usize>> {
        self.primary.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tries all hosts concurrently and retries each one independently, so that an unresponsive
    /// host does not delay the retries on the others. Returns the primary's index in `hosts` with
    /// the connection.
    async fn search_primary(
        &self,
        tls: &MakeRustlsConnect,
    ) -> Result<(usize, ClientAndConnection), LedgerError> {
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let try_host = |host, delay, backoff: Backoff| async move {
            sleep(delay).await;
            (host, backoff, self.connect_host(host, tls).await)
        };
        let hosts = 0..self.hosts.len();
        let mut pending: BTreeSet<usize> = hosts.clone().collect();
        let mut attempts: FuturesUnordered<_> = hosts
            .map(|host| try_host(host, Duration::ZERO, HOST_BACKOFF))
            .collect();
        let mut error = LedgerError::Unavailable("no primary was found");
        while let Some((host, mut backoff, attempt)) = attempts.next().await {
            pending.remove(&host);
            match attempt {
                Ok(connected) => return Ok((host, connected)),
                // An error from the primary is more informative than a standby's refusal of a
                // read-write session.
                Err(e @ (LedgerError::ResourceExhausted(_) | LedgerError::Rejected(_))) => {
                    error = e;
                }
                Err(LedgerError::Unavailable(cause)) => {
                    if matches!(error, LedgerError::Unavailable(_)) && cause != CONNECTION_FAILED {
                        error = LedgerError::Unavailable(cause);
                    }
                    let delay = backoff.next_delay();
                    attempts.push(try_host(host, delay, backoff));
                }
            }
            let is_conclusive = !matches!(error, LedgerError::Unavailable(_)) && pending.is_empty();
            if is_conclusive || Instant::now() >= deadline {
                break;
            }
        }
        Err(error)
    }

    async fn connect_host(
        &self,
        host: usize,
        tls: &MakeRustlsConnect,
    ) -> Result<ClientAndConnection, LedgerError> {
        let mut config = self.config.clone();
        config.host(self.hosts.get(host).map_or("", String::as_str));
        match tokio::time::timeout(CONNECT_TIMEOUT, config.connect(tls.clone())).await {
            Ok(Ok(connected)) => Ok(connected),
            Ok(Err(e)) => Err(LedgerError::from(&e)),
            Err(_) => Err(LedgerError::Unavailable(CONNECTION_FAILED)),
        }
    }

    fn load_tls_config(&self) -> anyhow::Result<MakeRustlsConnect> {
        let certificate = Certificate::read(&self.tls_dir)
            .with_context(|| format!("failed to read {}", self.tls_dir.display()))?
            .with_context(|| {
                format!(
                    "directory {} must contain ca.crt, tls.crt and tls.key",
                    self.tls_dir.display()
                )
            })?;
        let pair = (certificate.cert(), certificate.key());
        let mut config =
            tls_client_config(Some(certificate.ca()), Some(pair)).map_err(anyhow::Error::msg)?;
        // A resumed TLS session would keep using a certificate that may no longer be valid.
        config.resumption = rustls::client::Resumption::disabled();
        Ok(MakeRustlsConnect::new(config))
    }
}

type Connection = tokio_postgres::Connection<
    tokio_postgres::Socket,
    <MakeRustlsConnect as tokio_postgres::tls::MakeTlsConnect<tokio_postgres::Socket>>::Stream,
>;

type ClientAndConnection = (Client, Connection);

/// The host of a connection, with a handle to the cached primary.
struct HostHandle {
    index: usize,
    primary: Arc<Mutex<Option<usize>>>,
}

impl HostHandle {
    /// Returns whether another host is now known to be the primary.
    fn is_former_primary(&self) -> bool {
        let primary = self.primary.lock().unwrap_or_else(PoisonError::into_inner);
        primary.is_some_and(|primary| primary != self.index)
    }
}

/// Drives a connection until it closes.
///
/// After the client is dropped, this still waits for the response to the last statement. Closing
/// the socket would not terminate a backend that is waiting for the quorum, so such backends would
/// pile up until the server ran out of connections. `permit` bounds their number. It is held until
/// the connection closes, or until [`MIN_LINGER`] has passed and another host is the primary.
async fn drive_connection(
    mut connection: Connection,
    host: HostHandle,
    abandoned: tokio::sync::oneshot::Receiver<()>,
    warnings: Arc<AtomicU64>,
    notified: Arc<tokio::sync::Notify>,
    permit: Option<OwnedSemaphorePermit>,
) {
    let linger = async {
        let _ = abandoned.await;
        sleep(MIN_LINGER).await;
        while !host.is_former_primary() {
            sleep(KEEPALIVE_INTERVAL).await;
        }
    };
    tokio::pin!(linger);
    loop {
        let message = std::future::poll_fn(|cx| connection.poll_message(cx));
        tokio::select! {
            message = message => match message {
                Some(Ok(AsyncMessage::Notice(_))) => {
                    warnings.fetch_add(1, Ordering::AcqRel);
                }
                Some(Ok(AsyncMessage::Notification(_))) => notified.notify_one(),
                Some(Ok(_)) => {}
                // The caller sees the closed connection as an error on its next statement.
                Some(Err(_)) | None => break,
            },
            () = &mut linger => break,
        }
    }
    drop(connection);
    drop(permit);
    // Wake the listener, so that it notices the closed connection.
    notified.notify_one();
}
