//! The proxy inside a pooler pod: accepts PgBouncer's server connections on a Unix socket, and
//! forwards them to the current PostgreSQL primary.
//!
//! A new connection is held until a primary accepts its login. Connections to a former primary are
//! closed as soon as another instance serves, even if the former primary hangs. After the login,
//! the proxy inspects only message boundaries, errors, notices, command tags and PgBouncer's reset
//! query.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::anyhow;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::{RwLock, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use crate::canceled_commits::encode_unconfirmed_error;
use crate::configuration::RESET_MARKER;
use crate::login::{
    Authenticator, LoginError, ServerSession, StartupRequest, read_startup_request,
};
use crate::routing::Route;
use crate::socket::{self, SocketWriter};
use crate::termination_filter::{TerminationFilter, Verdict};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that PgBouncer needs to forward a response to its client.
const FORWARD_GRACE_PERIOD: Duration = Duration::from_millis(1);
const BUFFER_BYTES: usize = 16 << 10;
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Retry delay after a rejected password, or when the primary has no free connection slots.
const SLOW_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time within which a new password reaches both the primary and this pod.
const PASSWORD_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(120);
/// A login that keeps failing for this long may need an administrator, so it is logged as a warning
/// at this interval.
const WARN_INTERVAL: Duration = Duration::from_secs(10);
/// The length field and the request code that precede the key in a `CancelRequest`.
const CANCEL_HEADER_BYTES: usize = 8;

/// The open sessions, by their cancel keys.
type Sessions = Mutex<HashMap<Vec<u8>, Arc<SessionState>>>;

#[derive(Default)]
struct SessionState {
    filter: Mutex<TerminationFilter>,
    /// Read-locked while a cancel request is being delivered.
    cancel_gate: RwLock<()>,
}

impl SessionState {
    /// Runs the `delivery` of a cancel request, and records it in the filter.
    async fn cancel(&self, delivery: impl Future<Output = anyhow::Result<()>>) {
        let _gate = self.cancel_gate.read().await;
        lock(&self.filter).commits.begin_cancel();
        match delivery.await {
            Ok(()) => lock(&self.filter).commits.finish_cancel(),
            // The request stays in flight, because it may still arrive.
            Err(e) => debug!(
                error = format!("{e:#}"),
                "failed to forward a cancel request to the primary"
            ),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Accepts and proxies connections from PgBouncer. Never returns.
pub async fn serve(
    listener: UnixListener,
    authenticator: Authenticator,
    route: watch::Receiver<Route>,
) {
    let sessions = Arc::new(Sessions::default());
    loop {
        match listener.accept().await {
            Ok((client, _)) => {
                tokio::spawn(proxy_connection(
                    client,
                    authenticator.clone(),
                    route.clone(),
                    sessions.clone(),
                ));
            }
            Err(e) => {
                // Usually caused by running out of file descriptors, so an immediate retry would
                // fail too.
                warn!(error = %e, "the pooler's local proxy to the primary failed to accept a connection from PgBouncer");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Handles one connection from PgBouncer: forwards a cancel request, or logs in and then copies
/// data in both directions until either side closes or the primary changes.
async fn proxy_connection(
    mut client: UnixStream,
    authenticator: Authenticator,
    mut route: watch::Receiver<Route>,
    sessions: Arc<Sessions>,
) {
    let (packet, role) = match read_startup_request(&mut client).await {
        Ok(StartupRequest::Session { packet, role }) => (packet, role),
        Ok(StartupRequest::Cancel(packet)) => {
            // Sent even while logins are held: the statement runs on the current primary, not on
            // the next one.
            let primary = route.borrow().primary;
            if let Some(primary) = primary
                && let Some(server) = connect(primary).await
            {
                let key = packet.get(CANCEL_HEADER_BYTES..).unwrap_or_default();
                // The statement of a closed session may still be running.
                let state = lock(&sessions).get(key).cloned().unwrap_or_default();
                state
                    .cancel(Box::pin(authenticator.forward_cancel(server, &packet)))
                    .await;
            }
            return;
        }
        Err(_) => return,
    };
    let login = tokio::select! {
        login = log_in_with_retries(&authenticator, &mut route, &packet, &role) => login,
        // PgBouncer sends nothing before its login completes, so a finished read means that it gave
        // up.
        _ = client.read_u8() => return,
    };
    let (mut session, primary_addr) = match login {
        Ok(Some(login)) => login,
        Ok(None) => return,
        Err(error_response) => {
            let _ = client.write_all(&error_response).await;
            return;
        }
    };
    let ServerSession {
        stream,
        startup_response,
        cancel_key,
    } = &mut session;
    let (mut client_reader, mut client_writer) = match socket::split(client) {
        Ok(halves) => halves,
        Err(e) => {
            warn!(error = %e, "failed to set up a connection from PgBouncer");
            return;
        }
    };
    if client_writer.write_all(startup_response).await.is_err() {
        return;
    }
    let (mut server_reader, mut server_writer) = split(stream);
    let state = Arc::<SessionState>::default();
    lock(&sessions).insert(cancel_key.clone(), Arc::clone(&state));
    tokio::select! {
        _ = forward_requests(&mut client_reader, &mut server_writer, &state) => {}
        () = forward_responses(&mut server_reader, &mut client_writer, &state.filter) => {}
        _ = route.wait_for(|route| route.primary != Some(primary_addr)) => {}
    }
    lock(&sessions).remove(cancel_key);
}

/// Logs in to the primary, retrying transient failures, and returns the session and the primary's
/// address. Returns `None` if the pooler is shutting down. An error is an encoded `ErrorResponse`
/// to forward to PgBouncer.
async fn log_in_with_retries(
    authenticator: &Authenticator,
    route: &mut watch::Receiver<Route>,
    packet: &[u8],
    role: &str,
) -> Result<Option<(ServerSession, SocketAddr)>, Vec<u8>> {
    let start = Instant::now();
    let mut last_warning = start;
    loop {
        let Some((server, address)) = connect_to_primary(route).await else {
            return Ok(None);
        };
        let login = Box::pin(authenticator.log_in(server, packet, role));
        let Some(login) = while_primary(route, address, login).await else {
            continue;
        };
        let (error, delay) = match login {
            // The pools may already have been reported as drained.
            Ok(_) if route.borrow().switchover_pending => {
                (anyhow!("a switchover began during the login"), RETRY_DELAY)
            }
            Ok(session) => return Ok(Some((session, address))),
            Err(LoginError::InvalidPassword(error_response))
                if start.elapsed() >= PASSWORD_PROPAGATION_TIMEOUT =>
            {
                return Err(error_response);
            }
            Err(LoginError::InvalidPassword(_)) => (
                anyhow!(
                    "the primary rejected the password, possibly because a password change is still \
                 propagating"
                ),
                SLOW_RETRY_DELAY,
            ),
            Err(LoginError::Rejected(error_response)) => return Err(error_response),
            Err(LoginError::TooManyConnections) => (
                anyhow!("the primary has no free connection slots"),
                SLOW_RETRY_DELAY,
            ),
            Err(LoginError::Transient(e)) => (e, RETRY_DELAY),
        };
        if last_warning.elapsed() >= WARN_INTERVAL {
            last_warning = Instant::now();
            warn!(
                error = format!("{error:#}"),
                "failed to log in to the primary, clients are waiting"
            );
        } else {
            debug!(
                error = format!("{error:#}"),
                "failed to log in to the primary, will retry"
            );
        }
        while_primary(route, address, sleep(delay)).await;
    }
}

/// Runs `future`, or returns `None` as soon as the primary is no longer at `address`.
///
/// PgBouncer opens one connection per pool at a time, so an attempt that waits for a lost primary
/// would delay all clients of the pool.
async fn while_primary<T>(
    route: &mut watch::Receiver<Route>,
    address: SocketAddr,
    future: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        Ok(_) = route.wait_for(|route| route.primary != Some(address)) => None,
        output = future => Some(output),
    }
}

/// Forwards PgBouncer's requests to PostgreSQL, and records them in the filter.
async fn forward_requests(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    SessionState {
        filter,
        cancel_gate,
    }: &SessionState,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        let request = buffer.get(..length).unwrap_or_default();
        // PostgreSQL can abort a statement before it acknowledges the cancel request. The result of a
        // query that is sent in between would have to be withheld.
        drop(cancel_gate.write().await);
        lock(filter).record_requests(request);
        // PgBouncer writes the reset query in one piece, and sends nothing more until it has the
        // response.
        let query = request.strip_suffix(b"\0").unwrap_or_default();
        if query.ends_with(RESET_MARKER.as_bytes()) {
            lock(filter).record_reset();
        }
        to.write_all(request).await?;
        to.flush().await?;
    }
}

/// Forwards PostgreSQL's responses until the connection ends.
///
/// If it ends right after a response, the return is delayed briefly. Otherwise PgBouncer would
/// treat the client that got the response as still waiting, and disconnect it.
async fn forward_responses(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut SocketWriter,
    filter: &Mutex<TerminationFilter>,
) {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut last_forwarded = Instant::now();
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let verdict = lock(filter).inspect(buffer.get(..length).unwrap_or_default());
        let forward_len = match verdict {
            Verdict::Forward => length,
            Verdict::Close(kept) => kept,
            Verdict::Unconfirmed(kept) => {
                warn!("withheld the result of a canceled transaction, which may not be replicated");
                buffer.truncate(kept);
                buffer.extend(encode_unconfirmed_error());
                buffer.len()
            }
        };
        let response = buffer.get(..forward_len).unwrap_or_default();
        if !response.is_empty() {
            if to.write_all(response).await.is_err() {
                return;
            }
            last_forwarded = Instant::now();
        }
        if verdict != Verdict::Forward {
            break;
        }
    }
    // Even a zero-length sleep takes a millisecond or two, in which PgBouncer could assign the dead
    // session to a client.
    if let Some(remaining) = FORWARD_GRACE_PERIOD.checked_sub(last_forwarded.elapsed()) {
        sleep(remaining).await;
    }
}

/// Waits for a primary and connects to it. Returns `None` if the pooler is shutting down.
async fn connect_to_primary(route: &mut watch::Receiver<Route>) -> Option<(TcpStream, SocketAddr)> {
    loop {
        let address = route
            .wait_for(|route| route.accepting)
            .await
            .ok()?
            .primary?;
        if let Some(stream) = while_primary(route, address, connect(address))
            .await
            .flatten()
        {
            return Some((stream, address));
        }
        while_primary(route, address, sleep(RETRY_DELAY)).await;
    }
}

async fn connect(address: SocketAddr) -> Option<TcpStream> {
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
        .await
        .ok()?
        .ok()?;
    // The protocol consists of small messages that each wait for a response.
    let _ = stream.set_nodelay(true);
    Some(stream)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    /// After a failed login, PgBouncer would reject the next client.
    #[tokio::test]
    async fn retries_dropped_login_while_pgbouncer_waits() {
        let primary = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (_route_tx, route) = watch::channel(Route {
            primary: Some(primary.local_addr().unwrap()),
            accepting: true,
            switchover_pending: false,
        });
        let missing_path = || "/nonexistent".into();
        let authenticator = Authenticator {
            server_name: "s-rw".to_owned(),
            tls_dir: missing_path(),
            app_secret_dir: missing_path(),
            roles_dir: missing_path(),
        };
        let (mut pgbouncer, client) = UnixStream::pair().unwrap();
        tokio::spawn(proxy_connection(
            client,
            authenticator,
            route,
            Arc::default(),
        ));
        let packet = b"\0\0\0\x12\0\x03\0\0user\0app\0\0";
        pgbouncer.write_all(packet).await.unwrap();
        for _ in 0..3 {
            drop(primary.accept().await.unwrap());
        }
        // The next attempt shows that the proxy has handled all three failures.
        let _attempt = primary.accept().await.unwrap();
        let response = io::Read::read(&mut pgbouncer.into_std().unwrap(), &mut [0]);
        assert_eq!(
            response.map_err(|e| e.kind()),
            Err(io::ErrorKind::WouldBlock)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn abandons_attempt_only_for_another_primary() {
        let [old, new] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let (route_tx, mut route) = watch::channel(Route {
            primary: Some(old),
            accepting: true,
            switchover_pending: false,
        });
        let mut attempt = std::pin::pin!(while_primary(&mut route, old, sleep(CONNECT_TIMEOUT)));
        // The primary may only be slow.
        route_tx.send_modify(|route| route.accepting = false);
        assert!(timeout(RETRY_DELAY, &mut attempt).await.is_err());
        route_tx.send_modify(|route| route.primary = Some(new));
        assert_eq!(timeout(RETRY_DELAY, attempt).await, Ok(None));
    }

    #[tokio::test(start_paused = true)]
    async fn query_after_cancel_succeeds_despite_late_acknowledgment() {
        const QUERY: &[u8] = b"Q\0\0\0\x0bCOMMIT\0";
        let (state, mut query, mut forwarded) = (SessionState::default(), QUERY, Vec::new());
        let cancel = state.cancel(async {
            sleep(RETRY_DELAY).await;
            Ok(())
        });
        let ((), result) =
            tokio::join!(cancel, forward_requests(&mut query, &mut forwarded, &state));
        result.unwrap();
        assert_eq!(forwarded, QUERY);
        let verdict = lock(&state.filter).inspect(b"C\0\0\0\x0bCOMMIT\0Z\0\0\0\x05I");
        assert_eq!(verdict, Verdict::Forward);
    }

    /// Until PgBouncer sees the close, it assigns the session to clients, which then get an error.
    #[tokio::test(start_paused = true)]
    async fn closes_idle_session_without_delay() {
        let (postgres, mut server_reader) = tokio::io::duplex(64);
        let (_pgbouncer, client) = UnixStream::pair().unwrap();
        let (_, mut client_writer) = socket::split(client).unwrap();
        let filter = Mutex::default();
        let mut forwarding = std::pin::pin!(forward_responses(
            &mut server_reader,
            &mut client_writer,
            &filter
        ));
        assert!(
            timeout(FORWARD_GRACE_PERIOD * 2, &mut forwarding)
                .await
                .is_err()
        );
        drop(postgres);
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(forwarding.poll(&mut context).is_ready());
    }
}
