//! Maintains the outgoing TLS connection to one peer (the instance manager of another PostgreSQL
//! instance), sends the queued messages on it, and reports when the peer is down.
//!
//! A peer is reported as down only after it has closed or refused a connection and a confirming
//! dial has failed too. A timeout alone never causes that report.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::client::TlsStream;
use tracing::{debug, info};

use super::dial::{
    CLOSED_BY_PEER, DialError, DialScope, MIN_CONFIRM_TIMEOUT, PeerConnection, current_generations,
    dial,
};
use super::peer::Peer;
use super::{PeerEvent, SharedState};
use domicile_shared::backoff::Backoff;
use domicile_shared::clock;

/// The minimum time between two `Down` events for the same outage.
const DOWN_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A connection that lasts this long resets the backoff. After a shorter one, the next dial is
/// delayed.
const STABLE_CONNECTION_AGE: Duration = Duration::from_secs(1);
/// The time between the starts of two dials, provided that the first has failed by then. It has
/// jitter, so that instances that lost the same peer do not redial in lockstep.
const DIAL_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(50), Duration::from_millis(500)).with_jitter();
/// How long after the start of an outage an unreachable peer is redialed without a gap.
const FAST_REDIAL_PERIOD: Duration = Duration::from_secs(60);
/// The delay between attempts to replace a working connection.
const RENEWAL_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(50), Duration::from_secs(30)).with_jitter();

/// Why a connection ended.
enum Disconnect {
    /// The peer closed or reset the connection, which suggests that its process has exited.
    ClosedByPeer(String),
    /// A timeout or another error after which the peer may still be running.
    Unreachable(String),
}

/// Maintains a connection to the peer until the task is aborted.
pub(super) async fn run(shared: Arc<SharedState>, peer: Arc<Peer>) {
    let mut dialer = Dialer {
        shared,
        peer,
        reported_up: false,
        reported_down_at: None,
        connect_duration: Duration::ZERO,
    };
    Box::pin(dialer.run()).await;
}

struct Dialer {
    shared: Arc<SharedState>,
    peer: Arc<Peer>,
    /// Whether the peer was reported as up and has not been lost since.
    reported_up: bool,
    /// When the peer was last reported as down in the current outage.
    reported_down_at: Option<Instant>,
    /// How long the last connection took to establish.
    connect_duration: Duration,
}

impl Dialer {
    async fn run(&mut self) {
        let mut backoff = DIAL_BACKOFF;
        // Log at info level only once per outage.
        let mut outage_logged = false;
        let mut unreachable_since = Instant::now();
        loop {
            self.wait_until_dialable().await;
            let started_at = Instant::now();
            let dial_timeout = self.shared.dial_timeout();
            let error = match self.dial(dial_timeout).await {
                Ok(connection) => {
                    outage_logged = false;
                    self.stay_connected(connection, &mut backoff).await;
                    None
                }
                Err(DialError::Refused(reason))
                    if self
                        .reported_down_at
                        .is_none_or(|at| at.elapsed() >= DOWN_REPORT_INTERVAL) =>
                {
                    match self.confirm_by_redial().await {
                        Ok(connection) => {
                            outage_logged = false;
                            self.stay_connected(connection, &mut backoff).await;
                            None
                        }
                        Err(_) => {
                            self.report_down(reason).await;
                            None
                        }
                    }
                }
                Err(error) => Some(error),
            };
            if let Some(error) = error {
                let peer = &self.peer.name;
                if outage_logged {
                    debug!(peer, reason = %error, "cannot reach another instance manager");
                } else {
                    info!(peer, reason = %error, "cannot reach another instance manager");
                    unreachable_since = started_at;
                }
                outage_logged = true;
            }
            // Early in an outage, count the time spent dialing toward the delay, so that a
            // recovered network is noticed promptly. Slow down later, because each dial occupies a
            // connection tracking entry in every router on the path for two minutes.
            let backoff_start = if unreachable_since.elapsed() < FAST_REDIAL_PERIOD {
                started_at
            } else {
                Instant::now()
            };
            tokio::select! {
                () = sleep_until(backoff_start + backoff.next_delay()) => {}
                () = self.peer.addresses_changed.notified() => {}
            }
        }
    }

    /// Waits until a certificate and a peer address are available.
    async fn wait_until_dialable(&self) {
        let mut identity = self.shared.identity.clone();
        if identity.wait_for(Option::is_some).await.is_err() {
            std::future::pending::<()>().await;
        }
        while self.peer.addresses().candidates().is_empty() {
            self.peer.addresses_changed.notified().await;
        }
    }

    /// Runs a connection, reconnecting when the peer closes it, until the peer is down or
    /// unreachable.
    async fn stay_connected(&mut self, mut connection: PeerConnection, backoff: &mut Backoff) {
        self.reported_down_at = None;
        if !self.reported_up {
            info!(peer = self.peer.name, address = %connection.address, "connected to another instance manager");
            let name = self.peer.name.clone();
            self.shared.emit(PeerEvent::Up { name }).await;
            self.reported_up = true;
        }
        loop {
            let started_at = Instant::now();
            let disconnect = self.run_connection(connection).await;
            let was_stable = started_at.elapsed() >= STABLE_CONNECTION_AGE;
            if was_stable {
                backoff.reset();
            }
            match disconnect {
                Disconnect::ClosedByPeer(reason) => {
                    if !was_stable {
                        // Avoid a busy loop if two instances keep dropping each other's
                        // connections.
                        backoff.wait().await;
                    }
                    match self.confirm_by_redial().await {
                        Ok(next) => {
                            debug!(peer = self.peer.name, reason = %reason, "reconnected to another instance manager");
                            connection = next;
                        }
                        Err(error) => {
                            self.report_down(format!("{reason}; {error}")).await;
                            return;
                        }
                    }
                }
                Disconnect::Unreachable(reason) => {
                    info!(peer = self.peer.name, reason = %reason, "lost the connection to another instance manager");
                    self.reported_up = false;
                    return;
                }
            }
        }
    }

    async fn report_down(&mut self, reason: String) {
        if self.reported_down_at.is_none() {
            info!(peer = self.peer.name, reason = %reason, "another instance manager is down");
        }
        self.reported_up = false;
        self.reported_down_at = Some(Instant::now());
        let name = self.peer.name.clone();
        self.shared.emit(PeerEvent::Down { name, reason }).await;
    }

    /// Dials the last known address once more, to confirm a closed or refused connection.
    async fn confirm_by_redial(&mut self) -> Result<PeerConnection, DialError> {
        let dial_timeout = MIN_CONFIRM_TIMEOUT
            .max(self.connect_duration * 2)
            .min(self.shared.dial_timeout());
        let connection = dial(
            self.shared.clone(),
            self.peer.clone(),
            dial_timeout,
            DialScope::LastKnownAddress,
        )
        .await?;
        self.connect_duration = connection.connect_duration;
        Ok(connection)
    }

    async fn dial(&mut self, dial_timeout: Duration) -> Result<PeerConnection, DialError> {
        let connection = dial(
            self.shared.clone(),
            self.peer.clone(),
            dial_timeout,
            DialScope::AllAddresses,
        )
        .await?;
        self.connect_duration = connection.connect_duration;
        Ok(connection)
    }

    /// Sends queued frames until the connection ends. Replaces the connection when the certificate
    /// or the preferred address changes, or when the peer requests it.
    async fn run_connection(&mut self, mut connection: PeerConnection) -> Disconnect {
        let (shared, peer) = (self.shared.clone(), self.peer.clone());
        let mut identity = shared.identity.clone();
        let mut backoff = RENEWAL_BACKOFF;
        let mut renewal_requested = false;
        let mut not_before = Instant::now();
        let mut renewal: Option<Renewal> = None;
        loop {
            let _ = identity.borrow_and_update();
            let outdated =
                renewal_requested || connection.generations != current_generations(&shared, &peer);
            let due = outdated && renewal.is_none();
            if due && Instant::now() >= not_before {
                let dial_timeout = shared.dial_timeout();
                let result = dial(
                    shared.clone(),
                    peer.clone(),
                    dial_timeout,
                    DialScope::AllAddresses,
                );
                renewal = Some(Box::pin(result));
            }
            let PeerConnection { stream, reader, .. } = &mut connection;
            tokio::select! {
                frame = reader.read_frame(stream) => match frame {
                    Ok(Some(_)) => renewal_requested = true,
                    Ok(None) => return Disconnect::ClosedByPeer(CLOSED_BY_PEER.to_owned()),
                    Err(e) => return classify_io_error(&e),
                },
                () = peer.outbox.wait_for_frame() => {
                    if let Some(disconnect) = flush_outbox(&shared, &peer, stream).await {
                        return disconnect;
                    }
                }
                result = wait_for_renewal(&mut renewal) => {
                    renewal = None;
                    match result {
                        Ok(next) => {
                            // Shut down gracefully, so that frames already sent are still
                            // delivered.
                            let _ = timeout(Duration::from_millis(100), stream.shutdown()).await;
                            self.connect_duration = next.connect_duration;
                            debug!(
                                peer = peer.name,
                                address = %next.address,
                                "replaced the connection to another instance manager with a new connection"
                            );
                            connection = next;
                            renewal_requested = false;
                            // Rate-limit renewals, in case the peer keeps requesting them.
                            not_before = Instant::now() + STABLE_CONNECTION_AGE;
                            backoff.reset();
                        }
                        Err(error) => {
                            debug!(
                                peer = peer.name,
                                reason = %error,
                                "failed to replace the connection to another instance manager; keeping the existing connection"
                            );
                            not_before = Instant::now() + backoff.next_delay();
                        }
                    }
                }
                () = sleep_until(not_before), if due && renewal.is_none() => {}
                _ = identity.changed() => {}
                () = peer.addresses_changed.notified() => {}
            }
        }
    }
}

/// A dial in progress whose connection will replace the working one.
type Renewal = Pin<Box<dyn Future<Output = Result<PeerConnection, DialError>> + Send>>;

async fn wait_for_renewal(renewal: &mut Option<Renewal>) -> Result<PeerConnection, DialError> {
    match renewal {
        Some(renewal) => renewal.await,
        None => std::future::pending().await,
    }
}

/// Sends all queued frames that have not expired. Returns the disconnect if a write fails.
async fn flush_outbox(
    shared: &SharedState,
    peer: &Peer,
    stream: &mut TlsStream<TcpStream>,
) -> Option<Disconnect> {
    while let Some(frame) = peer.outbox.pop(clock::boottime_ms()) {
        let write = async {
            stream.write_all(&frame).await?;
            stream.flush().await
        };
        match timeout(shared.detection_timeout(), write).await {
            Ok(Ok(())) => {}
            Ok(Err(e)) => return Some(classify_io_error(&e)),
            Err(_) => {
                return Some(Disconnect::Unreachable(format!(
                    "a write timed out after {:?}",
                    shared.detection_timeout()
                )));
            }
        }
    }
    None
}

fn classify_io_error(e: &io::Error) -> Disconnect {
    match e.kind() {
        // The stream ended without a TLS `close_notify`, as it does when the process is killed.
        ErrorKind::UnexpectedEof => Disconnect::ClosedByPeer(CLOSED_BY_PEER.to_owned()),
        ErrorKind::ConnectionReset
        | ErrorKind::ConnectionAborted
        | ErrorKind::ConnectionRefused
        | ErrorKind::BrokenPipe
        | ErrorKind::WriteZero => {
            Disconnect::ClosedByPeer(format!("the connection was closed: {e}"))
        }
        // A kernel timeout, an unreachable error from a router, or a TLS-level rejection.
        _ => Disconnect::Unreachable(e.to_string()),
    }
}
