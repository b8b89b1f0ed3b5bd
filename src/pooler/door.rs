//! Proxies PgBouncer's server connections to the current primary.
//!
//! A new connection is held until a primary accepts its login. Connections to a former primary are
//! closed as soon as another instance serves, even if the former primary is frozen. After the
//! login, the proxy inspects only message boundaries, errors and PgBouncer's reset query.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::anyhow;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use crate::configuration::RESET_MARKER;
use crate::farewell::Said;
use crate::login::{Credentials, Failed, Greeting, Session, greeting};
use crate::way::Way;

const CONNECT: Duration = Duration::from_secs(1);
/// The time that PgBouncer needs to forward a response to its client.
const MOMENT: Duration = Duration::from_millis(1);
const BUFFER: usize = 16 << 10;
const PAUSE: Duration = Duration::from_millis(50);
/// Retry delay after a rejected password, or when the primary has no free connection slots.
const SLOW_PAUSE: Duration = Duration::from_secs(1);
/// The time within which a new password reaches both the primary and this pod.
const NEW_PASSWORD: Duration = Duration::from_secs(120);
/// A login that keeps failing for this long may need an administrator, so it is logged as a warning
/// at this interval.
const WORTH_A_WORD: Duration = Duration::from_secs(10);

/// Flags for requests that PgBouncer has sent since the last response.
#[derive(Debug, Default)]
struct PendingRequests {
    any: AtomicBool,
    reset: AtomicBool,
}

/// Accepts and proxies connections from PgBouncer. Never returns.
pub async fn serve(listener: UnixListener, credentials: Credentials, way: watch::Receiver<Way>) {
    loop {
        match listener.accept().await {
            Ok((client, _)) => {
                tokio::spawn(carry(client, credentials.clone(), way.clone()));
            }
            Err(e) => {
                // Usually caused by running out of file descriptors, so an immediate retry would
                // fail too.
                warn!(error = %e, "the pooler's local proxy to the primary failed to accept a connection from PgBouncer");
                sleep(PAUSE).await;
            }
        }
    }
}

async fn carry(mut client: UnixStream, credentials: Credentials, mut way: watch::Receiver<Way>) {
    let (packet, role) = match greeting(&mut client).await {
        Ok(Greeting::Session { packet, role }) => (packet, role),
        Ok(Greeting::Cancel(packet)) => {
            // Sent even while logins are held: the statement runs on the current primary, not on the next one.
            let primary = way.borrow().to;
            if let Some(primary) = primary
                && let Some(server) = connect(primary).await
                && let Err(e) = credentials.cancel(server, &packet).await
            {
                debug!(
                    error = format!("{e:#}"),
                    "failed to forward a cancel request to the primary"
                );
            }
            return;
        }
        Err(_) => return,
    };
    let entered = tokio::select! {
        entered = enter(&credentials, &mut way, &packet, &role) => entered,
        // PgBouncer sends nothing before its login completes, so a finished read means that it gave
        // up.
        _ = client.read_u8() => return,
    };
    let (mut session, to) = match entered {
        Ok(Some(entered)) => entered,
        Ok(None) => return,
        Err(words) => {
            let _ = client.write_all(&words).await;
            return;
        }
    };
    let Session { stream, said } = &mut session;
    if client.write_all(said).await.is_err() {
        return;
    }
    let (mut asks, mut hears) = client.split();
    let (mut answers, mut takes) = split(stream);
    let asked = PendingRequests::default();
    tokio::select! {
        _ = pass_on(&mut asks, &mut takes, &asked) => {}
        () = repeat(&mut answers, &mut hears, &asked) => {}
        _ = way.wait_for(|way| way.to != Some(to)) => {}
    }
}

/// Logs in to the primary, retrying transient failures, and returns the session and the primary's
/// address. Returns `None` if the pooler is shutting down. An error is an encoded `ErrorResponse`
/// to forward to PgBouncer.
async fn enter(
    credentials: &Credentials,
    way: &mut watch::Receiver<Way>,
    packet: &[u8],
    role: &str,
) -> Result<Option<(Session, SocketAddr)>, Vec<u8>> {
    let begun = Instant::now();
    let mut said = begun;
    loop {
        let Some((server, to)) = reach(way).await else {
            return Ok(None);
        };
        let (why, pause) = match credentials.log_in(server, packet, role).await {
            // The pools may already have been reported as drained.
            Ok(_) if way.borrow().leaves => (anyhow!("a switchover began during the login"), PAUSE),
            Ok(session) => return Ok(Some((session, to))),
            Err(Failed::Password(words)) if begun.elapsed() >= NEW_PASSWORD => return Err(words),
            Err(Failed::Password(_)) => (
                anyhow!(
                    "the primary rejected the password, possibly because a password change is still \
                 propagating"
                ),
                SLOW_PAUSE,
            ),
            Err(Failed::Refused(words)) => return Err(words),
            Err(Failed::Full) => (
                anyhow!("the primary has no free connection slots"),
                SLOW_PAUSE,
            ),
            Err(Failed::Unreached(e)) => (e, PAUSE),
        };
        if said.elapsed() >= WORTH_A_WORD {
            said = Instant::now();
            warn!(
                error = format!("{why:#}"),
                "failed to log in to the primary, clients are waiting"
            );
        } else {
            debug!(
                error = format!("{why:#}"),
                "failed to log in to the primary, will retry"
            );
        }
        sleep(pause).await;
    }
}

/// Forwards PgBouncer's requests to PostgreSQL, and flags them in `pending`.
async fn pass_on(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    asked: &PendingRequests,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        let request = buffer.get(..length).unwrap_or_default();
        asked.any.store(true, Ordering::Relaxed);
        // PgBouncer writes the reset query in one piece, and sends nothing more until it has the response.
        let query = request.strip_suffix(b"\0").unwrap_or_default();
        if query.ends_with(RESET_MARKER.as_bytes()) {
            asked.reset.store(true, Ordering::Relaxed);
        }
        to.write_all(request).await?;
        to.flush().await?;
    }
}

/// Forwards PostgreSQL's responses until the connection ends.
///
/// If it ends right after a response, the return is delayed briefly. Otherwise PgBouncer would
/// treat the client that got the response as still waiting, and disconnect it.
async fn repeat(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    asked: &PendingRequests,
) {
    let (mut buffer, mut all) = (vec![0; BUFFER], Said::default());
    let mut last = Instant::now();
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        if asked.any.swap(false, Ordering::Relaxed) {
            all.note_statement();
        }
        if asked.reset.swap(false, Ordering::Relaxed) {
            all.note_reset();
        }
        let repeated = all.repeated(buffer.get(..length).unwrap_or_default());
        let said = buffer.get(..repeated).unwrap_or_default();
        if !said.is_empty() {
            if to.write_all(said).await.is_err() {
                return;
            }
            last = Instant::now();
        }
        if repeated < length {
            break;
        }
    }
    // Even a zero-length sleep takes a millisecond or two, in which PgBouncer could assign the dead
    // session to a client.
    if let Some(rest) = MOMENT.checked_sub(last.elapsed()) {
        sleep(rest).await;
    }
}

/// Waits for a primary and connects to it. Returns `None` if the pooler is shutting down.
async fn reach(way: &mut watch::Receiver<Way>) -> Option<(TcpStream, SocketAddr)> {
    loop {
        let to = way.wait_for(|way| way.open).await.ok()?.to?;
        if let Some(stream) = connect(to).await {
            return Some((stream, to));
        }
        sleep(PAUSE).await;
    }
}

async fn connect(to: SocketAddr) -> Option<TcpStream> {
    let stream = timeout(CONNECT, TcpStream::connect(to)).await.ok()?.ok()?;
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
    async fn a_login_that_dies_is_begun_again_and_pgbouncer_only_waits() {
        let primary = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (_says, way) = watch::channel(Way {
            to: Some(primary.local_addr().unwrap()),
            open: true,
            leaves: false,
        });
        let nowhere = || "/nonexistent".into();
        let credentials = Credentials {
            server: "s-rw".to_owned(),
            tls: nowhere(),
            app: nowhere(),
            roles: nowhere(),
        };
        let (mut pgbouncer, client) = UnixStream::pair().unwrap();
        tokio::spawn(carry(client, credentials, way));
        let packet = b"\0\0\0\x12\0\x03\0\0user\0app\0\0";
        pgbouncer.write_all(packet).await.unwrap();
        for _ in 0..3 {
            drop(primary.accept().await.unwrap());
        }
        let told = timeout(PAUSE, pgbouncer.read_u8()).await;
        assert!(told.is_err(), "{told:?}");
    }

    /// Until PgBouncer sees the close, it assigns the session to clients, which then get an error.
    #[tokio::test]
    async fn the_end_of_an_idle_session_is_told_without_a_pause() {
        let (postgres, mut answers) = tokio::io::duplex(64);
        let (mut hears, asked) = (tokio::io::sink(), PendingRequests::default());
        let mut repeats = std::pin::pin!(repeat(&mut answers, &mut hears, &asked));
        assert!(timeout(MOMENT * 2, &mut repeats).await.is_err());
        drop(postgres);
        let mut now = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(repeats.poll(&mut now).is_ready());
    }
}
