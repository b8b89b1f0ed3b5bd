//! Discovers the ledger's primary and opens connections to it.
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

use super::error::{CONNECTION, LedgerError};
use domicile_shared::postgres::Database;
use domicile_shared::postgres::client_config;
use domicile_shared::tls::Certificate;

/// The timeout of one connection attempt, including TLS and authentication.
const ATTEMPT: Duration = Duration::from_secs(2);
/// How long to search for the primary. The caller then gets the cause of the failure, and decides
/// whether to retry.
const SEARCH: Duration = Duration::from_secs(2);
/// The initial delay between attempts on a host that is not the primary yet. Each attempt costs the
/// host a backend process and a handshake while it is busy with a failover.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// How long sent data may remain unacknowledged before the peer counts as dead. Also the delay that
/// a frozen host causes its clients.
const UNACKNOWLEDGED: Duration = Duration::from_secs(3);
/// The idle time before the first TCP keepalive probe, and the interval between probes.
const SILENCE: Duration = Duration::from_secs(1);
/// The minimum time for which an abandoned connection waits for the response to its last statement.
const LINGER: Duration = Duration::from_secs(60);

/// Session settings, sent in the startup packet so that they precede every statement.
/// `statement_timeout` is a backstop for statements that the client has abandoned.
const OPTIONS: &str = "-c search_path=pg_catalog -c client_min_messages=warning -c statement_timeout=30s \
    -c lock_timeout=10s -c idle_in_transaction_session_timeout=10s -c default_transaction_isolation=read\\ committed \
    -c default_transaction_read_only=off -c TimeZone=UTC -c DateStyle=ISO -c jit=off";

/// Opens connections to the ledger's primary, and caches which host that is.
#[derive(Debug)]
pub(super) struct Route {
    hosts: Vec<String>,
    config: tokio_postgres::Config,
    tls: PathBuf,
    /// The last error from loading the certificate, so that it is logged only once.
    complaint: Mutex<Option<String>>,
    /// The index in `hosts` of the last known primary.
    found: Arc<Mutex<Option<usize>>>,
    searching: tokio::sync::Mutex<()>,
}

/// A connection to the primary.
pub(super) struct Link {
    pub(super) client: Client,
    /// The number of warnings received so far.
    warnings: Arc<AtomicU64>,
    /// Signaled when a `NOTIFY` arrives or the connection closes.
    pub(super) notified: Arc<tokio::sync::Notify>,
    /// The pool generation in which the connection was opened.
    pub(super) generation: u64,
    _gone: tokio::sync::oneshot::Sender<()>,
}

impl Link {
    fn new(
        (client, connection): Connected,
        at: Host,
        generation: u64,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Self {
        let (gone, abandoned) = tokio::sync::oneshot::channel();
        let warnings = Arc::new(AtomicU64::new(0));
        let notified = Arc::new(tokio::sync::Notify::new());
        let driven = drive(
            connection,
            at,
            abandoned,
            warnings.clone(),
            notified.clone(),
            permit,
        );
        tokio::spawn(driven);
        Self {
            client,
            warnings,
            notified,
            generation,
            _gone: gone,
        }
    }

    /// Returns the number of warnings received so far. A statement that is canceled while it waits
    /// for the quorum *succeeds* with a warning: "the transaction has already committed locally,
    /// but might not have been replicated".
    pub(super) fn warnings(&self) -> u64 {
        self.warnings.load(Ordering::Acquire)
    }
}

impl Route {
    pub(super) fn new(
        database: &Database,
        user: &str,
        tls: &Path,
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
            .options(OPTIONS)
            .ssl_mode(SslMode::Require)
            .target_session_attrs(TargetSessionAttrs::ReadWrite)
            .connect_timeout(ATTEMPT)
            .tcp_user_timeout(UNACKNOWLEDGED)
            .keepalives_idle(SILENCE)
            .keepalives_interval(SILENCE)
            .keepalives_retries(3);
        Ok(Self {
            hosts: database.hosts.clone(),
            config,
            tls: tls.to_owned(),
            complaint: Mutex::default(),
            found: Arc::default(),
            searching: tokio::sync::Mutex::default(),
        })
    }

    /// Also accepts connections to standbys.
    pub(super) fn or_standby(mut self) -> Self {
        self.config.target_session_attrs(TargetSessionAttrs::Any);
        self
    }

    /// Connects to the last known primary, or else searches for the primary for up to
    /// [`SEARCH_TIMEOUT`].
    pub(super) async fn connect(
        &self,
        generation: u64,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<Link, LedgerError> {
        let tls = self.tls().map_err(|e| {
            let words = format!("{e:#}");
            let mut complaint = self
                .complaint
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            if complaint.as_ref() != Some(&words) {
                tracing::warn!(error = %words, "failed to load the client certificate for the ledger");
                *complaint = Some(words);
            }
            LedgerError::Unavailable("failed to load the pod's client certificate")
        })?;
        let at = |host| Host {
            number: host,
            found: self.found.clone(),
        };
        if let Some((host, connected)) = self.revisit(&tls).await {
            return Ok(Link::new(connected, at(host), generation, permit));
        }
        // Only one caller searches at a time. The others wait, and then reuse its result.
        let search = self.searching.lock().await;
        if let Some((host, connected)) = self.revisit(&tls).await {
            return Ok(Link::new(connected, at(host), generation, permit));
        }
        let (host, connected) = Box::pin(self.search(&tls)).await?;
        *self.found() = Some(host);
        drop(search);
        Ok(Link::new(connected, at(host), generation, permit))
    }

    /// Connects to the last known primary. Clears the cached host if that fails.
    async fn revisit(&self, tls: &MakeRustlsConnect) -> Option<(usize, Connected)> {
        let host = (*self.found())?;
        let connected = Box::pin(self.attempt(host, tls)).await.ok();
        if connected.is_none() {
            self.found().take_if(|found| *found == host);
        }
        Some((host, connected?))
    }

    /// Clears the cached primary after a connection failure. The primary may have moved, and the
    /// old host may hang instead of refusing connections.
    pub(super) fn leave(&self) {
        *self.found() = None;
    }

    fn found(&self) -> MutexGuard<'_, Option<usize>> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tries all hosts concurrently and retries each one independently, so that an unresponsive
    /// host does not delay the retries on the others.
    async fn search(&self, tls: &MakeRustlsConnect) -> Result<(usize, Connected), LedgerError> {
        let deadline = Instant::now() + SEARCH;
        let ask = |host, pause| async move {
            sleep(pause).await;
            (host, pause, self.attempt(host, tls).await)
        };
        let all = 0..self.hosts.len();
        let mut unheard: BTreeSet<usize> = all.clone().collect();
        let mut attempts: FuturesUnordered<_> = all.map(|host| ask(host, Duration::ZERO)).collect();
        let mut worst = LedgerError::Unavailable("no primary was found");
        while let Some((host, pause, attempt)) = attempts.next().await {
            unheard.remove(&host);
            match attempt {
                Ok(connected) => return Ok((host, connected)),
                // An error from the primary is more informative than a standby's refusal of a
                // read-write session.
                Err(e @ (LedgerError::Full(_) | LedgerError::Refused(_))) => worst = e,
                Err(LedgerError::Unavailable(why)) => {
                    if matches!(worst, LedgerError::Unavailable(_)) && why != CONNECTION {
                        worst = LedgerError::Unavailable(why);
                    }
                    attempts.push(ask(host, (pause * 2).clamp(PAUSE, PAUSE_MAX)));
                }
            }
            let answered = !matches!(worst, LedgerError::Unavailable(_)) && unheard.is_empty();
            if answered || Instant::now() >= deadline {
                break;
            }
        }
        Err(worst)
    }

    async fn attempt(
        &self,
        host: usize,
        tls: &MakeRustlsConnect,
    ) -> Result<Connected, LedgerError> {
        let mut config = self.config.clone();
        config.host(self.hosts.get(host).map_or("", String::as_str));
        match tokio::time::timeout(ATTEMPT, config.connect(tls.clone())).await {
            Ok(Ok(connected)) => Ok(connected),
            Ok(Err(e)) => Err(LedgerError::from(&e)),
            Err(_) => Err(LedgerError::Unavailable(CONNECTION)),
        }
    }

    fn tls(&self) -> anyhow::Result<MakeRustlsConnect> {
        let certificate = Certificate::read(&self.tls)
            .with_context(|| format!("failed to read {}", self.tls.display()))?
            .with_context(|| {
                format!(
                    "directory {} must contain ca.crt, tls.crt and tls.key",
                    self.tls.display()
                )
            })?;
        let pair = (certificate.cert(), certificate.key());
        let mut config =
            client_config(Some(certificate.ca()), Some(pair)).map_err(anyhow::Error::msg)?;
        // A resumed TLS session would keep using a certificate that may no longer be valid.
        config.resumption = rustls::client::Resumption::disabled();
        Ok(MakeRustlsConnect::new(config))
    }
}

type Connection = tokio_postgres::Connection<
    tokio_postgres::Socket,
    <MakeRustlsConnect as tokio_postgres::tls::MakeTlsConnect<tokio_postgres::Socket>>::Stream,
>;

type Connected = (Client, Connection);

/// The host of a connection, with a handle to the cached primary.
struct Host {
    number: usize,
    found: Arc<Mutex<Option<usize>>>,
}

impl Host {
    /// Returns whether another host is now known to be the primary.
    fn is_former(&self) -> bool {
        let found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        found.is_some_and(|found| found != self.number)
    }
}

/// Drives a connection until it closes.
///
/// After the client is dropped, this still waits for the response to the last statement. Closing
/// the socket would not terminate a backend that is waiting for the quorum, so such backends would
/// pile up until the server ran out of connections. `permit` bounds their number. It is held until
/// the connection closes, or until [`MIN_LINGER`] has passed and another host is the primary.
async fn drive(
    mut connection: Connection,
    at: Host,
    abandoned: tokio::sync::oneshot::Receiver<()>,
    warnings: Arc<AtomicU64>,
    notified: Arc<tokio::sync::Notify>,
    permit: Option<OwnedSemaphorePermit>,
) {
    let limit = async {
        let _ = abandoned.await;
        sleep(LINGER).await;
        while !at.is_former() {
            sleep(SILENCE).await;
        }
    };
    tokio::pin!(limit);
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
            () = &mut limit => break,
        }
    }
    drop(connection);
    drop(permit);
    // Wake the listener, so that it notices the closed connection.
    notified.notify_one();
}
