//! Finds the primary among the PostgreSQL instances that host the ledger, and opens connections to
//! it.
//!
//! All hosts are tried concurrently, and the first connection to a primary wins. tokio-postgres
//! would try them sequentially, and a dead node does not respond, so each failover would cost a
//! `connect_timeout`. Concurrent callers share the result of a search.
//!
//! A frozen or partitioned primary returns no error. While a call is overdue, the other hosts are
//! therefore polled for a successor: a primary on a later timeline. Finding one closes every
//! connection to the old primary. A primary that is merely slow has no successor, so its calls
//! continue.
//!
//! Connections always use TLS with host name verification. Certificates are reloaded for every
//! connection, so that renewals need no restart. Every wait has a timeout.

mod pace;
mod spares;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use futures::stream::{FuturesUnordered, StreamExt as _};
use scopeguard::ScopeGuard;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_postgres::config::SslMode;
use tokio_postgres::{AsyncMessage, Client};
use tokio_postgres_rustls::MakeRustlsConnect;

use self::pace::SearchPace;
use self::spares::SpareConnections;
use super::error::{CONNECTION_FAILED, LedgerError};
use domicile_shared::backoff::Backoff;
use domicile_shared::postgres::addresses::{TlsConnection, connect_to_any, resolve};
use domicile_shared::postgres::{StoreDatabase, pinned, tls_client_config};
use domicile_shared::tls::Certificate;

/// The timeout of one connection attempt, including TLS and authentication.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to search for the primary. The caller then gets the cause of the failure, and decides
/// whether to retry.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between attempts on a host that refuses connections. Each attempt costs the host a
/// backend process and a handshake while it is busy with a failover.
const HOST_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(200));
/// How often a search checks whether a standby has been promoted, on a connection that stays open.
const PROMOTION_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the primary may take to respond before the search for a successor starts. Shorter than
/// the shortest failure detection time of a store.
const OVERDUE_AFTER: Duration = Duration::from_millis(750);
/// How long sent data may remain unacknowledged before the peer counts as dead.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(3);
/// The idle time before the first TCP keepalive probe, and the interval between probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time for which an abandoned connection waits for the response to its last statement.
const MIN_LINGER: Duration = Duration::from_secs(60);

/// Overrides of the pinned session settings. `statement_timeout` is a backstop for statements that
/// the client has abandoned.
const SESSION_OPTIONS: &str =
    "-c statement_timeout=30s -c lock_timeout=10s -c idle_in_transaction_session_timeout=10s";

/// Returns a primary's timeline, and null on a standby.
const TIMELINE_SQL: &str = "SELECT CASE WHEN NOT pg_is_in_recovery() \
    THEN ('x' || left(pg_walfile_name(pg_current_wal_insert_lsn()), 8))::bit(32)::bigint END";

/// A host that was found to be the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Primary {
    /// The index in the list of hosts.
    host: usize,
    timeline: i64,
}

impl Primary {
    fn succeeds(self, other: Self) -> bool {
        self.timeline > other.timeline
    }
}

/// Opens connections to the ledger's primary, and caches which host that is.
#[derive(Debug)]
pub(super) struct PrimaryConnector {
    hosts: Vec<String>,
    config: tokio_postgres::Config,
    /// The role to use if the server refuses the one in `config`, and whether it worked last.
    fallback_role: Option<(String, AtomicBool)>,
    tls_dir: PathBuf,
    /// The last error from loading the certificate, so that it is logged only once.
    last_tls_error: Mutex<Option<String>>,
    allows_standby: bool,
    /// The last known primary.
    primary: watch::Sender<Option<Primary>>,
    search_lock: tokio::sync::Mutex<()>,
    successor_search_lock: tokio::sync::Mutex<()>,
    spares: SpareConnections<ClientAndConnection>,
    pace: SearchPace,
}

/// A connection to the primary.
pub(super) struct LedgerConnection {
    pub(super) client: Client,
    pub(super) primary: Primary,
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
        let primary = host.connected;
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
            primary,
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
            .options(pinned::options(SESSION_OPTIONS))
            .ssl_mode(SslMode::Require)
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_user_timeout(TCP_USER_TIMEOUT)
            .keepalives_idle(KEEPALIVE_INTERVAL)
            .keepalives_interval(KEEPALIVE_INTERVAL)
            .keepalives_retries(3);
        Ok(Self {
            hosts: database.hosts.clone(),
            config,
            fallback_role: None,
            tls_dir: tls_dir.to_owned(),
            last_tls_error: Mutex::default(),
            allows_standby: false,
            primary: watch::Sender::new(None),
            search_lock: tokio::sync::Mutex::default(),
            successor_search_lock: tokio::sync::Mutex::default(),
            spares: SpareConnections::new(),
            pace: SearchPace::default(),
        })
    }

    /// Also accepts connections to standbys.
    pub(super) fn allow_standby(mut self) -> Self {
        self.allows_standby = true;
        self
    }

    /// Logs in as `role` where the server refuses the regular one.
    pub(super) fn set_fallback_role(&mut self, role: String) {
        self.fallback_role = Some((role, AtomicBool::new(false)));
    }

    /// Names the client's Kubernetes cluster in every session. The name is a DNS label, so it needs
    /// no escaping.
    pub(super) fn set_cluster(&mut self, cluster: &str) {
        let overrides = format!("{SESSION_OPTIONS} -c domicile.cluster={cluster}");
        self.config.options(pinned::options(&overrides));
    }

    /// Makes the next caller search all hosts immediately, unless another primary is already known.
    /// If `failed` is unreachable, trying it first would delay that caller by [`OVERDUE_AFTER`].
    pub(super) fn forget_primary(&self, failed: Primary) {
        self.primary
            .send_if_modified(|latest| latest.take_if(|l| *l == failed).is_some());
    }

    /// Records that the primary has answered a query, so that the next search runs at full speed.
    pub(super) fn record_response(&self) {
        self.pace.end_outage();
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
        let (primary, connected) = Box::pin(self.connect_primary(&tls)).await?;
        let host = self.host_handle(primary);
        Ok(LedgerConnection::new(connected, host, generation, permit))
    }

    /// Returns once `primary` has a successor. Run this concurrently with a call to `primary`. It
    /// contacts no host during the first [`OVERDUE_AFTER`].
    pub(super) async fn wait_for_successor(&self, primary: Primary) {
        let search = async {
            sleep(OVERDUE_AFTER).await;
            let _guard = self.successor_search_lock.lock().await;
            let mut backoff = Backoff::new(PROMOTION_POLL_INTERVAL, OVERDUE_AFTER);
            loop {
                if self.hosts.len() > 1
                    && let Ok(tls) = self.load_tls_config()
                    && let Ok((successor, connected)) =
                        Box::pin(self.search_primary(&tls, Some(primary))).await
                {
                    self.spares.put(successor.host, connected);
                    return;
                }
                sleep(backoff.next_delay()).await;
            }
        };
        tokio::select! {
            biased;
            () = self.host_handle(primary).wait_until_superseded() => {}
            () = search => {}
        }
    }

    fn host_handle(&self, connected: Primary) -> HostHandle {
        HostHandle {
            connected,
            latest: self.primary.subscribe(),
        }
    }

    async fn connect_primary(
        &self,
        tls: &MakeRustlsConnect,
    ) -> Result<(Primary, ClientAndConnection), LedgerError> {
        loop {
            if let Some(found) = self.try_cached_primary(tls).await {
                return Ok(found);
            }
            // Only one caller searches at a time. The others wait, and then reuse its result. They
            // connect without the lock, because a handshake with another region is slow.
            let _guard = self.search_lock.lock().await;
            if self.primary.borrow().is_none() {
                return self.search_primary(tls, None).await;
            }
        }
    }

    /// Connects to the last known primary. Clears the cached host if that fails.
    async fn try_cached_primary(
        &self,
        tls: &MakeRustlsConnect,
    ) -> Option<(Primary, ClientAndConnection)> {
        let cached = (*self.primary.borrow())?;
        let attempt = tokio::select! {
            biased;
            () = self.wait_for_successor(cached) => return None,
            attempt = Box::pin(self.probe_host(cached.host, tls)) => attempt,
        };
        let found = attempt
            .ok()
            .and_then(|(primary, connected)| Some((primary?, connected)));
        self.primary.send_modify(|latest| {
            if *latest == Some(cached) {
                *latest = found.as_ref().map(|(primary, _)| *primary);
            }
        });
        found
    }

    /// Tries all hosts concurrently and retries each one independently, so that an unresponsive
    /// host does not delay the retries on the others. Caches the primary that it finds. With a
    /// `predecessor`, accepts only its successor on another host, and leaves the timeout to the
    /// caller.
    async fn search_primary(
        &self,
        tls: &MakeRustlsConnect,
        predecessor: Option<Primary>,
    ) -> Result<(Primary, ClientAndConnection), LedgerError> {
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let try_host = |host, delay, backoff: Backoff| async move {
            sleep(delay).await;
            (host, backoff, self.probe_host(host, tls).await)
        };
        let mut pending: BTreeSet<usize> = (0..self.hosts.len()).collect();
        if let Some(predecessor) = predecessor {
            pending.remove(&predecessor.host);
        }
        let mut attempts: FuturesUnordered<_> = pending
            .iter()
            .map(|host| try_host(*host, Duration::ZERO, HOST_BACKOFF))
            .collect();
        let mut error = LedgerError::Unavailable("no primary was found");
        while let Some((host, mut backoff, attempt)) = attempts.next().await {
            pending.remove(&host);
            match attempt {
                Ok((Some(primary), connected))
                    if predecessor.is_none_or(|old| primary.succeeds(old)) =>
                {
                    // A concurrent search may already have found this primary's successor.
                    self.primary.send_modify(|latest| {
                        *latest = latest.filter(|l| l.succeeds(primary)).or(Some(primary));
                    });
                    return Ok((primary, connected));
                }
                Ok((_, open)) => {
                    let pause = self.pace.pause(PROMOTION_POLL_INTERVAL);
                    self.spares.put_for(host, open, pause);
                    attempts.push(try_host(host, pause, backoff));
                }
                // An error from the primary is more informative than the absence of a primary.
                Err(e @ (LedgerError::ResourceExhausted(_) | LedgerError::Rejected(_))) => {
                    error = e;
                }
                Err(LedgerError::Unavailable(cause)) => {
                    if matches!(error, LedgerError::Unavailable(_)) && cause != CONNECTION_FAILED {
                        error = LedgerError::Unavailable(cause);
                    }
                    let pause = self.pace.pause(backoff.next_delay());
                    attempts.push(try_host(host, pause, backoff));
                }
            }
            let is_conclusive = !matches!(error, LedgerError::Unavailable(_)) && pending.is_empty();
            if is_conclusive || (predecessor.is_none() && Instant::now() >= deadline) {
                break;
            }
        }
        Err(error)
    }

    /// Checks whether a host is the primary, on a spare connection or else on a new one.
    async fn probe_host(
        &self,
        host: usize,
        tls: &MakeRustlsConnect,
    ) -> Result<(Option<Primary>, ClientAndConnection), LedgerError> {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let timed_out = |_| LedgerError::Unavailable(CONNECTION_FAILED);
        let connect = async {
            if let Some(spare) = self.spares.take(host) {
                return Ok(spare);
            }
            let name = self.hosts.get(host).map_or("", String::as_str);
            pin_settings(Box::pin(self.log_in(name, tls)).await?).await
        };
        let connected = timeout_at(deadline, connect).await.map_err(timed_out)??;
        if self.allows_standby {
            return Ok((Some(Primary { host, timeline: 0 }), connected));
        }
        // The connection is kept if this future is dropped, but not if the query fails.
        let mut guard = scopeguard::guard(connected, |spare| self.spares.put(host, spare));
        let result = timeout_at(deadline, query_timeline(&mut guard)).await;
        let connected = ScopeGuard::into_inner(guard);
        let timeline = result.map_err(timed_out)??;
        Ok((
            timeline.map(|timeline| Primary { host, timeline }),
            connected,
        ))
    }

    /// Logs in with the role that worked last, and with the other one if the server refuses it.
    async fn log_in(
        &self,
        host: &str,
        tls: &MakeRustlsConnect,
    ) -> Result<ClientAndConnection, tokio_postgres::Error> {
        let addresses = &resolve(host).await;
        let attempt = |role: Option<&str>| {
            let mut config = self.config.clone();
            config.host(host);
            if let Some(role) = role {
                config.user(role);
            }
            async move { connect_to_any(&config, addresses, tls).await }
        };
        let Some((fallback, is_preferred)) = &self.fallback_role else {
            return attempt(None).await;
        };
        let falls_back = is_preferred.load(Ordering::Relaxed);
        match attempt(falls_back.then_some(fallback)).await {
            Err(error) if is_login_refusal(&error) => {
                let connected = attempt((!falls_back).then_some(fallback)).await?;
                is_preferred.store(!falls_back, Ordering::Relaxed);
                Ok(connected)
            }
            result => result,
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

type ClientAndConnection = (Client, TlsConnection);

/// Returns whether the server refused the role. It asks a role that it does not know for a password,
/// which the driver reports as a configuration error.
fn is_login_refusal(error: &tokio_postgres::Error) -> bool {
    match error.code() {
        Some(code) => matches!(code.code(), "28000" | "28P01" | "42501"),
        None => error.to_string().starts_with("invalid configuration"),
    }
}

/// Pins the settings that cannot be startup options.
async fn pin_settings(
    (client, mut connection): ClientAndConnection,
) -> Result<ClientAndConnection, LedgerError> {
    if let Some(sql) = pinned::after_login_sql(connection.parameter("server_version")) {
        tokio::select! {
            result = client.batch_execute(sql) => result?,
            _ = &mut connection => return Err(LedgerError::Unavailable(CONNECTION_FAILED)),
        }
    }
    Ok((client, connection))
}

/// Returns the timeline of a primary, or `None` for a standby.
async fn query_timeline(
    (client, connection): &mut ClientAndConnection,
) -> Result<Option<i64>, LedgerError> {
    let rows = tokio::select! {
        rows = client.query_typed(TIMELINE_SQL, &[]) => rows?,
        _ = connection => return Err(LedgerError::Unavailable(CONNECTION_FAILED)),
    };
    Ok(rows.first().map_or(Ok(None), |row| row.try_get(0))?)
}

/// The host of a connection, with a handle to the cached primary.
#[derive(Clone)]
struct HostHandle {
    connected: Primary,
    latest: watch::Receiver<Option<Primary>>,
}

impl HostHandle {
    /// Returns whether another host is now known to be the primary, on any timeline.
    fn is_former_primary(&self) -> bool {
        self.latest
            .borrow()
            .is_some_and(|latest| latest.host != self.connected.host)
    }

    /// Returns once any caller has found a successor.
    async fn wait_until_superseded(mut self) {
        let is_successor =
            |latest: &Option<Primary>| latest.is_some_and(|latest| latest.succeeds(self.connected));
        if self.latest.wait_for(is_successor).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Drives a connection until it closes or its primary has a successor.
///
/// After the client is dropped, this still waits for the response to the last statement. Closing
/// the socket would not terminate a backend that is waiting for the quorum, so such backends would
/// pile up until the server ran out of connections. `permit` bounds their number. It is held until
/// the connection closes, or until [`MIN_LINGER`] has passed and another host is the primary.
async fn drive_connection(
    mut connection: TlsConnection,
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
    let superseded = host.clone().wait_until_superseded();
    tokio::pin!(linger, superseded);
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
            () = &mut superseded => break,
        }
    }
    drop(connection);
    drop(permit);
    // Wake the listener, so that it notices the closed connection.
    notified.notify_one();
}
