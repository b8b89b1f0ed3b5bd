//! Implements the benchmark clients: a writer that models an application, probes, and sessions
//! inside a server's pod.
//!
//! Each client reports its observations as events in chronological order, and leaves their
//! evaluation to the caller. Clients never retry a row, and cancel a statement only if the spec
//! requests it.

mod probe;

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::event::{ClientEvent, ClientKind, SentRow, monotonic_nanos};
use super::session::{Connector, Session, TIMELINE_SQL};
use super::target::{ConnectionTarget, Host};

/// The configuration of a client process. Each kind of client runs only if its timing is set.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClientSpec {
    pub target: ConnectionTarget,
    /// The prefix of every row key, which keeps the rows of different runs apart.
    pub run: String,
    /// A single session that commits one row after another.
    #[serde(default)]
    pub writer: Option<ClientTiming>,
    /// A new session to each host at every interval.
    #[serde(default)]
    pub probe: Option<ClientTiming>,
    /// Two sessions to each host, one that commits and one that reads.
    #[serde(default)]
    pub inside: Option<ClientTiming>,
    /// Like the committing session of `inside`, but a slow commit is canceled instead of dropping
    /// the connection.
    #[serde(default)]
    pub cancelling: Option<ClientTiming>,
}

/// The interval and timeout of a client's operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientTiming {
    /// Time from the start of one operation to the start of the next.
    pub interval_ms: u64,
    /// Time after which the client gives up and drops its connection.
    pub timeout_ms: u64,
}

impl ClientTiming {
    /// Timing of the writer.
    pub const WRITER: ClientTiming = ClientTiming {
        interval_ms: 5,
        timeout_ms: 1000,
    };
    /// Default timing of the probes.
    pub const PROBE: ClientTiming = ClientTiming {
        interval_ms: 40,
        timeout_ms: 1000,
    };
    /// Probes that two slow cores can sustain. Logins arrive whether or not earlier ones have
    /// finished, so the default rate can starve the cluster that it measures.
    pub const LIGHT_PROBE: ClientTiming = ClientTiming {
        interval_ms: 160,
        ..Self::PROBE
    };
    /// Timing of the sessions inside a pod. The timeout applies to statements, not to logins.
    pub const INSIDE: ClientTiming = ClientTiming {
        interval_ms: 10,
        timeout_ms: 250,
    };

    pub(super) fn interval(self) -> Duration {
        Duration::from_millis(self.interval_ms)
    }

    pub(super) fn timeout(self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }
}

/// How long the writer waits before it tries the host list again.
pub(super) const RECONNECT_BACKOFF: Duration = Duration::from_millis(100);

/// The connector and the event channel that all clients of a process share.
#[derive(Clone)]
struct ClientContext {
    connector: Connector,
    events: UnboundedSender<ClientEvent>,
}

impl ClientContext {
    fn emit(&self, event: ClientEvent) {
        // The receiver is only gone when the process is about to exit.
        let _ = self.events.send(event);
    }

    fn emit_session(&self, kind: ClientKind, host: &Host, error: Option<String>) -> Result<()> {
        self.emit(ClientEvent::Session {
            client: kind,
            at: monotonic_nanos()?,
            host: host.name.clone(),
            error,
        });
        Ok(())
    }
}

/// Generates a client's row keys from its name and an increasing sequence number.
#[derive(Clone)]
struct KeyGenerator {
    kind: ClientKind,
    name: Arc<str>,
    next_seq: Arc<AtomicU64>,
}

impl KeyGenerator {
    fn new(kind: ClientKind, name: &str) -> Self {
        Self {
            kind,
            name: name.into(),
            next_seq: Arc::default(),
        }
    }
}

/// Returns the next row and the INSERT statement for it.
fn next_row(
    context: &ClientContext,
    keys: &KeyGenerator,
    host: &Host,
    timeline: u32,
) -> Result<(SentRow, String)> {
    let seq = keys.next_seq.fetch_add(1, Ordering::SeqCst);
    let sql = format!(
        "insert into {} (writer, seq) values ('{}', {seq})",
        context.connector.target().table,
        keys.name
    );
    let sent = monotonic_nanos()?;
    let row = SentRow {
        client: keys.kind,
        writer: keys.name.to_string(),
        seq,
        sent,
        at: sent,
        host: host.name.clone(),
        timeline,
    };
    Ok((row, sql))
}

/// Waits for the response to a commit and emits the outcome. Returns whether the session is still
/// usable.
///
/// `response` yields the timeline that the row was written on, and whether the server sent a
/// warning. It yields `None` if a standby rejected the write, in which case no event is emitted.
async fn record_outcome(
    context: &ClientContext,
    mut row: SentRow,
    limit: Duration,
    response: impl Future<Output = Result<Option<(u32, bool)>>>,
) -> Result<bool> {
    let response = timeout(limit, response).await;
    row.at = monotonic_nanos()?;
    let error = match response {
        Ok(Ok(None)) => return Ok(true),
        Ok(Ok(Some((timeline, warned)))) => {
            row.timeline = timeline;
            context.emit(ClientEvent::Acknowledged { row, warned });
            return Ok(true);
        }
        Ok(Err(e)) => format!("{e:#}"),
        Err(_) => "no answer in time".to_owned(),
    };
    context.emit(ClientEvent::Unknown { row, error });
    Ok(false)
}

/// Commits one row on a primary and emits the outcome. Returns whether the session is still usable.
async fn commit_row(
    context: &ClientContext,
    keys: &KeyGenerator,
    session: &Session,
    host: &Host,
    timeline: u32,
    limit: Duration,
) -> Result<bool> {
    let (row, sql) = next_row(context, keys, host, timeline)?;
    let response = async { Ok(Some((timeline, session.commit(&sql).await?))) };
    record_outcome(context, row, limit, response).await
}

/// Like [`commit_row`], for a server whose role and timeline are unknown.
async fn commit_row_if_primary(
    context: &ClientContext,
    keys: &KeyGenerator,
    session: &Session,
    host: &Host,
    limit: Duration,
) -> Result<bool> {
    let (row, sql) = next_row(context, keys, host, 0)?;
    let sql = format!("{sql} returning {TIMELINE_SQL}");
    record_outcome(context, row, limit, session.commit_if_primary(&sql)).await
}

/// Runs the writer: a single session to the primary, which is found as libpq does with a multi-host
/// URI.
async fn run_writer(
    context: ClientContext,
    keys: KeyGenerator,
    timing: ClientTiming,
) -> Result<()> {
    loop {
        for host in context.connector.target().hosts.clone() {
            let (session, timeline) = match context.connector.connect_with_role(&host).await {
                Ok((session, identity)) => match identity.writable_timeline() {
                    Some(timeline) => (session, timeline),
                    None => {
                        session.close().await;
                        continue;
                    }
                },
                Err(e) => {
                    context.emit_session(ClientKind::Writer, &host, Some(format!("{e:#}")))?;
                    continue;
                }
            };
            context.emit_session(ClientKind::Writer, &host, None)?;
            let mut next = Instant::now();
            while commit_row(&context, &keys, &session, &host, timeline, timing.timeout()).await? {
                next = (next + timing.interval()).max(Instant::now());
                sleep_until(next).await;
            }
            // After a session fails, start again from the first host, as drivers do.
            break;
        }
        sleep(RECONNECT_BACKOFF).await;
    }
}

/// Commits rows on one server whenever it is a primary, reconnecting after each failure.
async fn run_local_writer(
    context: ClientContext,
    keys: KeyGenerator,
    host: Host,
    timing: ClientTiming,
) -> Result<()> {
    loop {
        if let Ok((session, identity)) = context.connector.connect_with_role(&host).await
            && let Some(timeline) = identity.timeline
        {
            while commit_row(&context, &keys, &session, &host, timeline, timing.timeout()).await? {
                sleep(timing.interval()).await;
            }
        }
        sleep(timing.interval()).await;
    }
}

/// Repeatedly queries one server's role, reconnecting after each failure.
async fn run_local_reader(context: ClientContext, host: Host, timing: ClientTiming) -> Result<()> {
    loop {
        if let Ok((session, _)) = context.connector.connect_with_role(&host).await {
            loop {
                let sent = monotonic_nanos()?;
                let Ok(Ok(identity)) = timeout(timing.timeout(), session.query_role()).await else {
                    break;
                };
                context.emit(ClientEvent::Read {
                    client: ClientKind::Inside,
                    sent,
                    at: monotonic_nanos()?,
                    host: host.name.clone(),
                    timeline: identity.timeline,
                });
                sleep(timing.interval()).await;
            }
        }
        sleep(timing.interval()).await;
    }
}

/// Like [`run_local_writer`], but cancels a slow commit and then waits for its response.
async fn run_canceling_writer(
    context: ClientContext,
    keys: KeyGenerator,
    host: Host,
    timing: ClientTiming,
) -> Result<()> {
    const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);
    loop {
        if let Ok((session, identity)) = context.connector.connect_with_role(&host).await
            && let Some(timeline) = identity.timeline
        {
            let token = session.cancel_token();
            loop {
                let mut commit = std::pin::pin!(commit_row(
                    &context,
                    &keys,
                    &session,
                    &host,
                    timeline,
                    CANCEL_TIMEOUT
                ));
                let usable = match timeout(timing.timeout(), &mut commit).await {
                    Ok(usable) => usable?,
                    Err(_) => {
                        // The result of the cancellation shows in the response to the commit.
                        let _ =
                            timeout(CANCEL_TIMEOUT, context.connector.cancel(&host, &token)).await;
                        commit.await?
                    }
                };
                if !usable {
                    break;
                }
                sleep(timing.interval()).await;
            }
        }
        sleep(timing.interval()).await;
    }
}

/// Runs the clients in `spec` until `shutdown` resolves, and sends their events to `events`.
pub async fn run(
    spec: ClientSpec,
    events: UnboundedSender<ClientEvent>,
    shutdown: impl Future<Output = ()>,
) -> Result<()> {
    let context = ClientContext {
        connector: Connector::new(spec.target)?,
        events,
    };
    let hosts = context.connector.target().hosts.clone();
    let mut tasks = tokio::task::JoinSet::new();
    let name = |kind: &str| format!("{}/{kind}", spec.run);
    if let Some(timing) = spec.writer {
        let keys = KeyGenerator::new(ClientKind::Writer, &name("writer"));
        tasks.spawn(run_writer(context.clone(), keys, timing));
    }
    for host in hosts {
        let keys = |client_kind, kind: &str| {
            KeyGenerator::new(client_kind, &name(&format!("{kind}-{}", host.name)))
        };
        if let Some(timing) = spec.probe {
            let keys = keys(ClientKind::Probe, "probe");
            tasks.spawn(probe::run_probes(
                context.clone(),
                keys,
                host.clone(),
                timing,
            ));
        }
        if let Some(timing) = spec.inside {
            let keys = keys(ClientKind::Inside, "inside");
            tasks.spawn(run_local_writer(
                context.clone(),
                keys,
                host.clone(),
                timing,
            ));
            tasks.spawn(run_local_reader(context.clone(), host.clone(), timing));
        }
        if let Some(timing) = spec.cancelling {
            let keys = keys(ClientKind::Cancelling, "cancelling");
            tasks.spawn(run_canceling_writer(
                context.clone(),
                keys,
                host.clone(),
                timing,
            ));
        }
    }
    let result = async {
        while let Some(joined) = tasks.join_next().await {
            joined.context("a client")??;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        result = result => result,
        () = shutdown => Ok(()),
    }?;
    tasks.shutdown().await;
    context.emit(ClientEvent::End {
        at: monotonic_nanos()?,
    });
    Ok(())
}

/// Runs `bench client`: reads the spec from the first line of stdin, writes one event per line to
/// stdout, and exits when stdin closes.
pub async fn serve() -> Result<()> {
    let mut line = String::new();
    std::io::stdin()
        .read_line(&mut line)
        .context("failed to read the spec from standard input")?;
    let spec: ClientSpec = serde_json::from_str(&line).context("the spec on standard input")?;
    let (shutdown_tx, shutdown_rx) = oneshot::channel();
    // Use plain threads, because the runtime would wait for blocking tasks at shutdown.
    std::thread::spawn(move || {
        // A read error also triggers the shutdown, because it means that the parent is gone.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        let _ = shutdown_tx.send(());
    });
    let (sender, receiver) = unbounded_channel();
    let printer = std::thread::spawn(move || print_events(receiver));
    run(spec, sender, async {
        let _ = shutdown_rx.await;
    })
    .await?;
    match printer.join() {
        Ok(result) => result,
        Err(_) => anyhow::bail!("writing events failed"),
    }
}

fn print_events(mut events: UnboundedReceiver<ClientEvent>) -> Result<()> {
    let mut output = std::io::stdout().lock();
    while let Some(event) = events.blocking_recv() {
        let line = serde_json::to_string(&event)? + "\n";
        output
            .write_all(line.as_bytes())
            .context("failed to write an event")?;
    }
    output.flush().context("failed to write an event")
}
