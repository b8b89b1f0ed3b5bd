//! Implements the benchmark clients: a writer that models an application, probes, and sessions
//! inside a server's pod.
//!
//! Each client reports its observations as events in chronological order, and leaves their
//! evaluation to the caller. Clients never retry a row, and cancel a statement only if the spec
//! requests it.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::event::{Event, Row, Who, now};
use super::probe;
use super::session::{Connector, Session, TIMELINE};
use super::target::{Host, Target};

/// The configuration of a client process. Each kind of client runs only if its timing is set.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Spec {
    pub target: Target,
    /// The prefix of every row key, which keeps the rows of different runs apart.
    pub run: String,
    /// A single session that commits one row after another.
    #[serde(default)]
    pub writer: Option<Pace>,
    /// A new session to each host at every interval.
    #[serde(default)]
    pub probe: Option<Pace>,
    /// Two sessions to each host, one that commits and one that reads.
    #[serde(default)]
    pub inside: Option<Pace>,
    /// Like the committing session of `inside`, but a slow commit is canceled instead of dropping
    /// the connection.
    #[serde(default)]
    pub cancelling: Option<Pace>,
}

/// The interval and timeout of a client's operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pace {
    /// Time from the start of one operation to the start of the next.
    pub every_ms: u64,
    /// Time after which the client gives up and drops its connection.
    pub limit_ms: u64,
}

impl Pace {
    /// Timing of the writer.
    pub const WRITER: Pace = Pace {
        every_ms: 5,
        limit_ms: 1000,
    };
    /// Default timing of the probes.
    pub const PROBE: Pace = Pace {
        every_ms: 40,
        limit_ms: 1000,
    };
    /// Timing of the sessions inside a pod.
    pub const INSIDE: Pace = Pace {
        every_ms: 10,
        limit_ms: 250,
    };

    pub(super) fn every(self) -> Duration {
        Duration::from_millis(self.every_ms)
    }

    pub(super) fn limit(self) -> Duration {
        Duration::from_millis(self.limit_ms)
    }
}

/// How long the writer waits before it tries the host list again.
const BETWEEN_ROUNDS: Duration = Duration::from_millis(100);

/// The connector and the event channel that all clients of a process share.
#[derive(Clone)]
pub(super) struct Desk {
    pub(super) connector: Connector,
    events: UnboundedSender<Event>,
}

impl Desk {
    pub(super) fn tell(&self, event: Event) {
        // The receiver is only gone when the process is about to exit.
        let _ = self.events.send(event);
    }

    fn session(&self, who: Who, host: &Host, why: Option<String>) -> Result<()> {
        self.tell(Event::Session {
            who,
            at: now()?,
            host: host.name.clone(),
            why,
        });
        Ok(())
    }
}

/// Generates a client's row keys from its name and an increasing sequence number.
#[derive(Clone)]
pub(super) struct Keys {
    who: Who,
    name: Arc<str>,
    next: Arc<AtomicU64>,
}

impl Keys {
    pub(super) fn new(who: Who, name: &str) -> Self {
        Self {
            who,
            name: name.into(),
            next: Arc::default(),
        }
    }
}

/// Returns the next row and the INSERT statement for it.
fn row(desk: &Desk, keys: &Keys, host: &Host, timeline: u32) -> Result<(Row, String)> {
    let seq = keys.next.fetch_add(1, Ordering::SeqCst);
    let sql = format!(
        "insert into {} (writer, seq) values ('{}', {seq})",
        desk.connector.target().table,
        keys.name
    );
    let sent = now()?;
    let row = Row {
        who: keys.who,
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
async fn account(
    desk: &Desk,
    mut row: Row,
    limit: Duration,
    answer: impl Future<Output = Result<Option<(u32, bool)>>>,
) -> Result<bool> {
    let answer = timeout(limit, answer).await;
    row.at = now()?;
    let why = match answer {
        Ok(Ok(None)) => return Ok(true),
        Ok(Ok(Some((timeline, warned)))) => {
            row.timeline = timeline;
            desk.tell(Event::Acknowledged { row, warned });
            return Ok(true);
        }
        Ok(Err(e)) => format!("{e:#}"),
        Err(_) => "no answer in time".to_owned(),
    };
    desk.tell(Event::Unknown { row, why });
    Ok(false)
}

/// Commits one row on a primary and emits the outcome. Returns whether the session is still usable.
pub(super) async fn write(
    desk: &Desk,
    keys: &Keys,
    session: &Session,
    host: &Host,
    timeline: u32,
    limit: Duration,
) -> Result<bool> {
    let (row, sql) = row(desk, keys, host, timeline)?;
    let answer = async { Ok(Some((timeline, session.commit(&sql).await?))) };
    account(desk, row, limit, answer).await
}

/// Like [`commit_row`], for a server whose role and timeline are unknown.
pub(super) async fn write_anywhere(
    desk: &Desk,
    keys: &Keys,
    session: &Session,
    host: &Host,
    limit: Duration,
) -> Result<bool> {
    let (row, sql) = row(desk, keys, host, 0)?;
    let sql = format!("{sql} returning {TIMELINE}");
    account(desk, row, limit, session.commit_somewhere(&sql)).await
}

/// Runs the writer: a single session to the primary, which is found as libpq does with a multi-host
/// URI.
async fn writer(desk: Desk, keys: Keys, pace: Pace) -> Result<()> {
    loop {
        for host in desk.connector.target().hosts.clone() {
            let limit = desk.connector.target().connect_timeout();
            let (session, timeline) = match desk.connector.open(&host, limit).await {
                Ok((session, identity)) => match identity.writable() {
                    Some(timeline) => (session, timeline),
                    None => {
                        session.close().await;
                        continue;
                    }
                },
                Err(e) => {
                    desk.session(Who::Writer, &host, Some(format!("{e:#}")))?;
                    continue;
                }
            };
            desk.session(Who::Writer, &host, None)?;
            let mut next = Instant::now();
            while write(&desk, &keys, &session, &host, timeline, pace.limit()).await? {
                next = (next + pace.every()).max(Instant::now());
                sleep_until(next).await;
            }
            // After a session fails, start again from the first host, as drivers do.
            break;
        }
        sleep(BETWEEN_ROUNDS).await;
    }
}

/// Commits rows on one server whenever it is a primary, reconnecting after each failure.
async fn inside(desk: Desk, keys: Keys, host: Host, pace: Pace) -> Result<()> {
    loop {
        if let Ok((session, identity)) = desk.connector.open(&host, pace.limit()).await
            && let Some(timeline) = identity.timeline
        {
            while write(&desk, &keys, &session, &host, timeline, pace.limit()).await? {
                sleep(pace.every()).await;
            }
        }
        sleep(pace.every()).await;
    }
}

/// Repeatedly queries one server's role, reconnecting after each failure.
async fn reader(desk: Desk, host: Host, pace: Pace) -> Result<()> {
    loop {
        if let Ok((session, _)) = desk.connector.open(&host, pace.limit()).await {
            loop {
                let sent = now()?;
                let Ok(Ok(identity)) = timeout(pace.limit(), session.identity()).await else {
                    break;
                };
                desk.tell(Event::Read {
                    who: Who::Inside,
                    sent,
                    at: now()?,
                    host: host.name.clone(),
                    timeline: identity.timeline,
                });
                sleep(pace.every()).await;
            }
        }
        sleep(pace.every()).await;
    }
}

/// Like [`run_local_writer`], but cancels a slow commit and then waits for its response.
async fn cancelling(desk: Desk, keys: Keys, host: Host, pace: Pace) -> Result<()> {
    const PATIENCE: Duration = Duration::from_secs(2);
    loop {
        if let Ok((session, identity)) = desk.connector.open(&host, pace.limit()).await
            && let Some(timeline) = identity.timeline
        {
            let token = session.cancel_token();
            loop {
                let mut row =
                    std::pin::pin!(write(&desk, &keys, &session, &host, timeline, PATIENCE));
                let usable = match timeout(pace.limit(), &mut row).await {
                    Ok(usable) => usable?,
                    Err(_) => {
                        // The result of the cancellation shows in the response to the commit.
                        let _ = timeout(PATIENCE, desk.connector.cancel(&host, &token)).await;
                        row.await?
                    }
                };
                if !usable {
                    break;
                }
                sleep(pace.every()).await;
            }
        }
        sleep(pace.every()).await;
    }
}

/// Runs the clients in `spec` until `shutdown` resolves, and sends their events to `events`.
pub async fn run(
    spec: Spec,
    events: UnboundedSender<Event>,
    end: impl Future<Output = ()>,
) -> Result<()> {
    let desk = Desk {
        connector: Connector::new(spec.target)?,
        events,
    };
    let hosts = desk.connector.target().hosts.clone();
    let mut tasks = tokio::task::JoinSet::new();
    let name = |kind: &str| format!("{}/{kind}", spec.run);
    if let Some(pace) = spec.writer {
        let keys = Keys::new(Who::Writer, &name("writer"));
        tasks.spawn(writer(desk.clone(), keys, pace));
    }
    for host in hosts {
        let keys = |who, kind: &str| Keys::new(who, &name(&format!("{kind}-{}", host.name)));
        if let Some(pace) = spec.probe {
            let keys = keys(Who::Probe, "probe");
            tasks.spawn(probe::probes(desk.clone(), keys, host.clone(), pace));
        }
        if let Some(pace) = spec.inside {
            let keys = keys(Who::Inside, "inside");
            tasks.spawn(inside(desk.clone(), keys, host.clone(), pace));
            tasks.spawn(reader(desk.clone(), host.clone(), pace));
        }
        if let Some(pace) = spec.cancelling {
            let keys = keys(Who::Cancelling, "cancelling");
            tasks.spawn(cancelling(desk.clone(), keys, host.clone(), pace));
        }
    }
    let failed = async {
        while let Some(ended) = tasks.join_next().await {
            ended.context("a client")??;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        failed = failed => failed,
        () = end => Ok(()),
    }?;
    tasks.shutdown().await;
    desk.tell(Event::End { at: now()? });
    Ok(())
}

/// Runs `bench client`: reads the spec from the first line of stdin, writes one event per line to
/// stdout, and exits when stdin closes.
pub async fn serve() -> Result<()> {
    let mut line = String::new();
    std::io::stdin()
        .read_line(&mut line)
        .context("failed to read the spec from standard input")?;
    let spec: Spec = serde_json::from_str(&line).context("the spec on standard input")?;
    let (ended, end) = oneshot::channel();
    // Use plain threads, because the runtime would wait for blocking tasks at shutdown.
    std::thread::spawn(move || {
        // A read error also triggers the shutdown, because it means that the parent is gone.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        let _ = ended.send(());
    });
    let (sender, receiver) = unbounded_channel();
    let printer = std::thread::spawn(move || print(receiver));
    run(spec, sender, async {
        let _ = end.await;
    })
    .await?;
    match printer.join() {
        Ok(printed) => printed,
        Err(_) => anyhow::bail!("writing events failed"),
    }
}

fn print(mut events: UnboundedReceiver<Event>) -> Result<()> {
    let mut output = std::io::stdout().lock();
    while let Some(event) = events.blocking_recv() {
        let line = serde_json::to_string(&event)? + "\n";
        output
            .write_all(line.as_bytes())
            .context("failed to write an event")?;
    }
    output.flush().context("failed to write an event")
}
