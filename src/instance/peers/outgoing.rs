//! Maintains the outgoing connection to one peer, and reports when the peer is down.
//!
//! A peer is reported as down only after it has closed or refused a connection and a confirming
//! dial has failed too. A timeout alone never causes that report.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng as _;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_rustls::client::TlsStream;
use tracing::{debug, info};

use super::dial::{CLOSED, CONFIRM, DialFailure, PeerConnection, Where, dial, generations};
use super::peer::Peer;
use super::{PeerEvent, Shared};

/// The minimum time between two `Down` events for the same outage.
const AGAIN: Duration = Duration::from_secs(1);
/// A connection that lasts this long resets the backoff. After a shorter one, the next dial is
/// delayed.
const STEADY: Duration = Duration::from_secs(1);
/// The maximum time between the starts of two dials, provided that the first has failed by then.
const PAUSE: Duration = Duration::from_millis(500);
/// How long after the start of an outage an unreachable peer is redialed without a gap.
const HOPE: Duration = Duration::from_secs(60);
/// The maximum delay between attempts to replace a working connection.
const RENEWAL_PAUSE: Duration = Duration::from_secs(30);

/// Why a connection ended.
enum End {
    /// The peer closed or reset the connection, which suggests that its process has exited.
    Sign(String),
    /// A timeout or another error after which the peer may still be running.
    Silent(String),
}

/// Exponential backoff with jitter, starting at 50 ms.
struct Backoff {
    next: Duration,
    longest: Duration,
}

impl Backoff {
    fn new(longest: Duration) -> Self {
        let next = Duration::from_millis(50);
        Self { next, longest }
    }

    fn pause(&mut self) -> Duration {
        let pause = self.next;
        self.next = (pause * 2).min(self.longest);
        // Add jitter, so that instances that lost the same peer do not redial in lockstep.
        pause.mul_f64(rand::rng().random_range(0.75..1.25))
    }
}

/// Maintains a connection to the peer until the task is aborted.
pub(super) async fn run(shared: Arc<Shared>, peer: Arc<Peer>) {
    let mut outgoing = Outgoing {
        shared,
        peer,
        up: false,
        down: None,
        took: Duration::ZERO,
    };
    Box::pin(outgoing.run()).await;
}

struct Outgoing {
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    /// Whether the peer was reported as up and has not been lost since.
    up: bool,
    /// When the peer was last reported as down in the current outage.
    down: Option<Instant>,
    /// How long the last connection took to establish.
    took: Duration,
}

impl Outgoing {
    async fn run(&mut self) {
        let mut backoff = Backoff::new(PAUSE);
        // Log at info level only once per outage.
        let mut said = false;
        let mut silent = Instant::now();
        loop {
            self.ready().await;
            let begun = Instant::now();
            let bound = self.shared.dial();
            let failure = match self.dial(bound).await {
                Ok(connection) => {
                    said = false;
                    self.keep(connection, &mut backoff).await;
                    None
                }
                Err(DialFailure::Refused(why))
                    if self.down.is_none_or(|at| at.elapsed() >= AGAIN) =>
                {
                    match self.confirm().await {
                        Ok(connection) => {
                            said = false;
                            self.keep(connection, &mut backoff).await;
                            None
                        }
                        Err(_) => {
                            self.report_down(why).await;
                            None
                        }
                    }
                }
                Err(failure) => Some(failure),
            };
            if let Some(failure) = failure {
                let (peer, why) = (&self.peer.name, failure.words());
                if said {
                    debug!(peer, reason = %why, "cannot reach another instance manager");
                } else {
                    info!(peer, reason = %why, "cannot reach another instance manager");
                    silent = begun;
                }
                said = true;
            }
            // Early in an outage, count the time spent dialing toward the delay, so that a
            // recovered network is noticed promptly. Slow down later, because each dial occupies a
            // connection tracking entry in every router on the path for two minutes.
            let from = if silent.elapsed() < HOPE {
                begun
            } else {
                Instant::now()
            };
            tokio::select! {
                () = sleep_until(from + backoff.pause()) => {}
                () = self.peer.moved.notified() => {}
            }
        }
    }

    /// Waits until a certificate and a peer address are available.
    async fn ready(&self) {
        let mut identity = self.shared.identity.clone();
        if identity.wait_for(Option::is_some).await.is_err() {
            std::future::pending::<()>().await;
        }
        while self.peer.addresses().list().is_empty() {
            self.peer.moved.notified().await;
        }
    }

    /// Runs a connection, reconnecting when the peer closes it, until the peer is down or
    /// unreachable.
    async fn keep(&mut self, mut connection: PeerConnection, backoff: &mut Backoff) {
        self.down = None;
        if !self.up {
            info!(peer = self.peer.name, address = %connection.address, "connected to another instance manager");
            let name = self.peer.name.clone();
            self.shared.tell(PeerEvent::Up { name }).await;
            self.up = true;
        }
        loop {
            let begun = Instant::now();
            let end = self.hold(connection).await;
            let steady = begun.elapsed() >= STEADY;
            if steady {
                *backoff = Backoff::new(PAUSE);
            }
            match end {
                End::Sign(why) => {
                    if !steady {
                        // Avoid a busy loop if two instances keep dropping each other's
                        // connections.
                        sleep(backoff.pause()).await;
                    }
                    match self.confirm().await {
                        Ok(next) => {
                            debug!(peer = self.peer.name, reason = %why, "reconnected to another instance manager");
                            connection = next;
                        }
                        Err(more) => {
                            self.report_down(format!("{why}; {}", more.words())).await;
                            return;
                        }
                    }
                }
                End::Silent(why) => {
                    info!(peer = self.peer.name, reason = %why, "lost the connection to another instance manager");
                    self.up = false;
                    return;
                }
            }
        }
    }

    async fn report_down(&mut self, why: String) {
        if self.down.is_none() {
            info!(peer = self.peer.name, reason = %why, "another instance manager is down");
        }
        self.up = false;
        self.down = Some(Instant::now());
        let name = self.peer.name.clone();
        self.shared.tell(PeerEvent::Down { name, why }).await;
    }

    /// Dials the last known address once more, to confirm a closed or refused connection.
    async fn confirm(&mut self) -> Result<PeerConnection, DialFailure> {
        let bound = CONFIRM.max(self.took * 2).min(self.shared.dial());
        let made = dial(self.shared.clone(), self.peer.clone(), bound, Where::Last).await?;
        self.took = made.took;
        Ok(made)
    }

    async fn dial(&mut self, bound: Duration) -> Result<PeerConnection, DialFailure> {
        let made = dial(self.shared.clone(), self.peer.clone(), bound, Where::Any).await?;
        self.took = made.took;
        Ok(made)
    }

    /// Sends queued frames until the connection ends. Replaces the connection when the certificate
    /// or the preferred address changes, or when the peer requests it.
    async fn hold(&mut self, mut connection: PeerConnection) -> End {
        let (shared, peer) = (self.shared.clone(), self.peer.clone());
        let mut identity = shared.identity.clone();
        let mut backoff = Backoff::new(RENEWAL_PAUSE);
        let mut asked = false;
        let mut not_before = Instant::now();
        let mut renewal: Option<Renewal> = None;
        loop {
            let _ = identity.borrow_and_update();
            let outdated = asked || connection.made_for != generations(&shared, &peer);
            let due = outdated && renewal.is_none();
            if due && Instant::now() >= not_before {
                let bound = shared.dial();
                let made = dial(shared.clone(), peer.clone(), bound, Where::Any);
                renewal = Some(Box::pin(made));
            }
            let PeerConnection { stream, reader, .. } = &mut connection;
            tokio::select! {
                frame = reader.next(stream) => match frame {
                    Ok(Some(_)) => asked = true,
                    Ok(None) => return End::Sign(CLOSED.to_owned()),
                    Err(e) => return end(&e),
                },
                () = peer.outbox.filled() => {
                    if let Some(end) = write(&shared, &peer, stream).await {
                        return end;
                    }
                }
                made = made(&mut renewal) => {
                    renewal = None;
                    match made {
                        Ok(next) => {
                            // Shut down gracefully, so that frames already sent are still
                            // delivered.
                            let _ = timeout(Duration::from_millis(100), stream.shutdown()).await;
                            self.took = next.took;
                            debug!(
                                peer = peer.name,
                                address = %next.address,
                                "replaced the connection to another instance manager with a new connection"
                            );
                            connection = next;
                            asked = false;
                            // Rate-limit renewals, in case the peer keeps requesting them.
                            not_before = Instant::now() + STEADY;
                            backoff = Backoff::new(RENEWAL_PAUSE);
                        }
                        Err(failure) => {
                            debug!(
                                peer = peer.name,
                                reason = %failure.words(),
                                "failed to replace the connection to another instance manager; keeping the existing connection"
                            );
                            not_before = Instant::now() + backoff.pause();
                        }
                    }
                }
                () = sleep_until(not_before), if due && renewal.is_none() => {}
                _ = identity.changed() => {}
                () = peer.moved.notified() => {}
            }
        }
    }
}

type Renewal = Pin<Box<dyn Future<Output = Result<PeerConnection, DialFailure>> + Send>>;

async fn made(renewal: &mut Option<Renewal>) -> Result<PeerConnection, DialFailure> {
    match renewal {
        Some(renewal) => renewal.await,
        None => std::future::pending().await,
    }
}

/// Sends all queued frames that have not expired. Returns the disconnect if a write fails.
async fn write(shared: &Shared, peer: &Peer, stream: &mut TlsStream<TcpStream>) -> Option<End> {
    while let Some(frame) = peer.outbox.take() {
        let write = async {
            stream.write_all(&frame).await?;
            stream.flush().await
        };
        match timeout(shared.detection(), write).await {
            Ok(Ok(())) => {}
            Ok(Err(e)) => return Some(end(&e)),
            Err(_) => {
                return Some(End::Silent(format!(
                    "a write timed out after {:?}",
                    shared.detection()
                )));
            }
        }
    }
    None
}

fn end(e: &io::Error) -> End {
    use io::ErrorKind as Kind;
    match e.kind() {
        // The stream ended without a TLS `close_notify`, as it does when the process is killed.
        Kind::UnexpectedEof => End::Sign(CLOSED.to_owned()),
        Kind::ConnectionReset
        | Kind::ConnectionAborted
        | Kind::ConnectionRefused
        | Kind::BrokenPipe
        | Kind::WriteZero => End::Sign(format!("the connection was closed: {e}")),
        // A kernel timeout, an unreachable error from a router, or a TLS-level rejection.
        _ => End::Silent(e.to_string()),
    }
}
