//! Proxies one WAL receiver's connection to its upstream.
//!
//! The proxy responds locally only with what the standby already has, and, before the upstream
//! serves, with the system identifier. It never acknowledges WAL. It serves local WAL only if that
//! is a prefix of the upstream's WAL, and only once per route, so that a retry after a failure is a
//! plain passthrough.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, bail, ensure};
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::sync::{OnceCell, SetOnce};

use super::session::RelaySession;
use super::wire::{self, Command, Frame};
use crate::postgres::wal;
use domicile_failover::{Era, Lsn, held};

/// The end of a standby's local WAL, which is a prefix of its upstream's WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Level {
    pub at: Lsn,
    /// The timeline whose segments hold the WAL before `lsn`, without a gap.
    pub timeline: u32,
    /// The upstream's timeline, if it starts exactly at `lsn`.
    pub begins: Option<u32>,
}

impl Level {
    /// Locates the local WAL end `end` in the upstream's `history`. Returns `None` if it is unknown
    /// which segments are complete up to `end`, or what the upstream will send.
    #[must_use]
    pub fn of(history: &[Era], end: Lsn) -> Option<Self> {
        let held = held(history, end);
        let last = held.last().filter(|e| e.start < end && e.timeline > 0)?;
        let begins = match history.get(held.len()..)? {
            [next, later @ ..] if next.start == end => {
                // With later eras, the receiver would send more commands than can be pipelined, and
                // there is no WAL to stream at the very end of a timeline.
                Some(Some(next.timeline).filter(|t| *t > 0 && later.is_empty())?)
            }
            _ => None,
        };
        Some(Self {
            at: end,
            timeline: last.timeline,
            begins,
        })
    }
}

/// The state that all connections on one route to an upstream share.
pub struct Way {
    /// The timeline on which the receiver starts, if known. A receiver that connects before the
    /// upstream serves gets it as the upstream's timeline, and learns the next timeline later.
    pub timeline: Option<u32>,
    /// The end of the local WAL. Until it is set, nothing is sent to the upstream and the receiver
    /// waits.
    pub level: SetOnce<Option<Level>>,
    /// Whether a connection has already used `local_end`.
    pub spent: AtomicBool,
    /// Whether the route is closed. Nothing is forwarded afterwards.
    pub closed: AtomicBool,
    /// The receiver's replication slot, or empty if it uses none.
    pub slot: String,
}

/// The upstream's responses to commands that were pipelined on the receiver's behalf.
struct Ahead {
    timeline: u32,
    /// The raw response to `IDENTIFY_SYSTEM`.
    identity: Vec<u8>,
    /// The raw response to `TIMELINE_HISTORY`.
    history: Vec<u8>,
    /// The parent timeline and LSN at which `timeline` forked.
    level: Level,
}

/// A WAL receiver's connection, paired with its upstream session.
struct Passage<'a, R, S> {
    receiver: R,
    inbox: BytesMut,
    session: RelaySession<S>,
    way: &'a Way,
    data: &'a Path,
    ahead: Option<Ahead>,
}

/// Proxies a WAL receiver until either side disconnects.
///
/// The receiver's commands are pipelined to the upstream while PostgreSQL is still starting the
/// receiver. A receiver that connects before the upstream serves is kept waiting. After an error,
/// PostgreSQL starts a new receiver.
pub async fn serve<R, S>(
    receiver: impl Future<Output = anyhow::Result<R>>,
    mut session: RelaySession<S>,
    way: &Way,
    data: &Path,
) -> anyhow::Result<()>
where
    R: AsyncRead + AsyncWrite + Unpin,
    S: AsyncRead + AsyncWrite + Unpin,
{
    let welcome = wire::welcome(&session.parameters);
    let system = session.system.clone();
    // Both futures below need the decision whether to prefetch, which can be made only once.
    let decided = OnceCell::new();
    let begins = || decided.get_or_init(|| begins(way));
    let greeted = async {
        let (mut receiver, mut inbox) = (receiver.await?, BytesMut::new());
        wire::greeting(&mut receiver, &mut inbox).await?;
        receiver.write_all(&welcome).await?;
        let asks = introduced(&mut receiver, &mut inbox, way, &system).await?;
        let asks = match begins().await {
            Some((level, next)) if ends(&wire::command(&words(&asks)), level) => {
                ended(&mut receiver, &mut inbox, level.at, *next).await?;
                None
            }
            _ => Some(asks),
        };
        anyhow::Ok((receiver, inbox, asks))
    };
    let asked = async {
        let Some((level, timeline)) = *begins().await else {
            return Ok(None);
        };
        ask_ahead(&mut session, way, level.at, timeline).await?;
        read_answers(&mut session, level, timeline).await.map(Some)
    };
    let ((receiver, inbox, mut asks), ahead) = tokio::try_join!(greeted, asked)?;
    let mut passage = Passage {
        receiver,
        inbox,
        session,
        way,
        data,
        ahead,
    };
    loop {
        let frame = match asks.take() {
            Some(frame) => frame,
            None => match wire::next(&mut passage.receiver, &mut passage.inbox).await? {
                Some(frame) => frame,
                None => return Ok(()),
            },
        };
        match frame.kind() {
            b'Q' => {}
            b'X' => return Ok(()),
            // A late message for a stream that has already ended.
            _ => continue,
        }
        if way.closed.load(Ordering::SeqCst) {
            return Ok(());
        }
        if !passage.answer(&words(&frame)).await? {
            return Ok(());
        }
    }
}

/// Returns the text of a Query message.
fn words(frame: &Frame) -> String {
    let text = String::from_utf8_lossy(frame.body());
    text.trim_end_matches('\0').to_owned()
}

/// Responds locally to `IDENTIFY_SYSTEM` while the upstream is not serving yet. Returns the first
/// message that it does not handle.
async fn introduced<R: AsyncRead + AsyncWrite + Unpin>(
    receiver: &mut R,
    inbox: &mut BytesMut,
    way: &Way,
    system: &str,
) -> anyhow::Result<Frame> {
    loop {
        let frame = wire::next(receiver, inbox).await?;
        // A receiver that has disconnected must not use up the prefetched responses.
        let frame = frame.context("the WAL receiver disconnected")?;
        let early = way.timeline.filter(|_| way.level.get().is_none());
        match early {
            // Only while waiting. Later, both the upstream and the receiver may be on another
            // timeline.
            Some(timeline) if wire::command(&words(&frame)) == Command::Identify => {
                let identity = wire::identity(system, timeline, 0);
                receiver.write_all(&identity).await?;
            }
            _ => return Ok(frame),
        }
    }
}

/// Returns whether `command` requests the timeline that ended at the local WAL end. There is then
/// nothing to stream, and no round trip is needed.
fn ends(command: &Command, known: &Level) -> bool {
    matches!(command, Command::Start { at, timeline } if *timeline == known.timeline && *at <= known.at)
}

/// Sends the receiver an empty stream, followed by the next timeline and its start LSN.
async fn ended<R: AsyncRead + AsyncWrite + Unpin>(
    receiver: &mut R,
    inbox: &mut BytesMut,
    at: Lsn,
    next: u32,
) -> anyhow::Result<()> {
    let ends = [wire::copying(), wire::copied()].concat();
    receiver.write_all(&ends).await?;
    while wire::next(receiver, inbox)
        .await?
        .context("the WAL receiver disconnected")?
        .kind()
        != b'c'
    {}
    receiver.write_all(&wire::succeeded(next, at)).await?;
    Ok(())
}

impl<R, S> Passage<'_, R, S>
where
    R: AsyncRead + AsyncWrite + Unpin,
    S: AsyncRead + AsyncWrite + Unpin,
{
    /// Handles one replication command. Returns false if either side has disconnected.
    async fn answer(&mut self, text: &str) -> anyhow::Result<bool> {
        match (wire::command(text), &self.ahead) {
            // The receiver sends this before each timeline.
            (Command::Identify, Some(_)) => self.identified().await,
            (Command::History(timeline), Some(known)) if timeline == known.timeline => {
                self.receiver.write_all(&known.history).await?;
                Ok(true)
            }
            (command, Some(known)) if ends(&command, &known.level) => {
                let (at, next) = (known.level.at, known.timeline);
                ended(&mut self.receiver, &mut self.inbox, at, next).await?;
                Ok(true)
            }
            (Command::Start { at, timeline }, Some(known))
                if timeline == known.timeline && at <= known.level.at =>
            {
                let level = known.level;
                self.ahead = None;
                let file = self.file(at, level).with_context(|| {
                    let (at, end) = (wal::show_lsn(at), wal::show_lsn(level.at));
                    format!("the WAL receiver asked to stream from {at}, but the local WAL ends at {end}")
                })?;
                self.receiver.write_all(&wire::copying()).await?;
                self.beginning(&file, at, level.at).await?;
                self.begun().await?;
                self.stream(timeline).await
            }
            (Command::Start { at, timeline }, None) => {
                // Serve the start of the segment locally, and request only the rest from the
                // upstream.
                let level = *self.way.level.wait().await;
                let level = level.filter(|level| level.timeline == timeline && at < level.at);
                match level.and_then(|level| Some((self.file(at, level)?, level.at))) {
                    Some((file, end)) if !self.way.spent.swap(true, Ordering::Relaxed) => {
                        self.session.ask(&[&start(self.way, end, timeline)]).await?;
                        self.receiver.write_all(&wire::copying()).await?;
                        self.beginning(&file, at, end).await?;
                        self.begun().await?;
                    }
                    _ => self.session.ask(&[text]).await?,
                }
                self.stream(timeline).await
            }
            (_, None) => self.passed(text).await,
            // The pipelined `START_REPLICATION` is already streaming, so no other command can be
            // sent. The next connection does not prefetch.
            (_, Some(_)) => bail!(
                "the WAL receiver sent the replication command {text:?}, which does not match the commands that the instance manager \
                 had already sent to the primary on its behalf"
            ),
        }
    }

    async fn passed(&mut self, text: &str) -> anyhow::Result<bool> {
        self.session.ask(&[text]).await?;
        let answer = self.session.answer().await?;
        self.receiver.write_all(&answer).await?;
        Ok(true)
    }

    async fn identified(&mut self) -> anyhow::Result<bool> {
        let known = self
            .ahead
            .as_ref()
            .context("the relay has no cached IDENTIFY_SYSTEM response")?;
        self.receiver.write_all(&known.identity).await?;
        Ok(true)
    }

    /// Returns the path of the local segment that starts at `start_lsn`, if the local WAL ends in
    /// it.
    fn file(&self, at: Lsn, end: Level) -> Option<PathBuf> {
        let folder = self.data.join("pg_wal");
        let size = wal::segment_size(&folder)?;
        let held = end.at.checked_sub(at)?;
        (at.is_multiple_of(size) && held <= size)
            .then(|| folder.join(wal::segment_name(end.timeline, at, size)))
    }

    /// Sends the local WAL from `lsn`, the start of the segment at `path`, up to `end`.
    async fn beginning(&mut self, path: &Path, mut at: Lsn, end: Lsn) -> anyhow::Result<()> {
        if at == end {
            return Ok(());
        }
        let name = path.display();
        let mut file = tokio::fs::File::open(path)
            .await
            .with_context(|| format!("failed to open {name}"))?;
        let mut buffer = vec![0; wire::CHUNK];
        while at < end {
            let left = usize::try_from(end - at).unwrap_or(usize::MAX);
            let chunk = buffer.get_mut(..left.min(wire::CHUNK)).unwrap_or_default();
            file.read_exact(chunk).await?;
            // Segments are recycled. Their stale content must not be sent as WAL.
            ensure!(
                wal::in_place(chunk, at),
                "WAL segment {name} is incomplete before {}",
                wal::show_lsn(end)
            );
            self.receiver
                .write_all(&wire::piece(at, end, chunk))
                .await?;
            at += chunk.len() as u64;
        }
        Ok(())
    }

    /// Waits for the upstream's CopyBothResponse and drops it, because the receiver has already
    /// been sent one.
    async fn begun(&mut self) -> anyhow::Result<()> {
        loop {
            let frame = self.session.frame().await?;
            match frame.kind() {
                b'W' => return Ok(()),
                b'S' | b'N' => {}
                _ => {
                    self.receiver.write_all(frame.whole()).await?;
                    bail!("the upstream did not start streaming: {}", frame.words());
                }
            }
        }
    }

    /// Forwards WAL and standby feedback until `timeline` ends. Returns false if either side has
    /// disconnected.
    async fn stream(&mut self, timeline: u32) -> anyhow::Result<bool> {
        let (session, inbox) = (&mut self.session, &mut self.inbox);
        let (mut from, mut to) = split(&mut session.stream);
        let (mut said, mut tell) = split(&mut self.receiver);
        let mut over = false;
        loop {
            tokio::select! {
                frame = wire::next(&mut from, &mut session.buffer), if !over => {
                    let Some(frame) = frame? else { return Ok(false) };
                    tell.write_all(frame.whole()).await?;
                    over = frame.kind() == b'c';
                    if frame.kind() == b'E' {
                        return Ok(false);
                    }
                }
                frame = wire::next(&mut said, inbox) => {
                    let Some(frame) = frame? else { return Ok(false) };
                    if self.way.closed.load(Ordering::SeqCst) {
                        return Ok(false);
                    }
                    to.write_all(frame.whole()).await?;
                    to.flush().await?;
                    if frame.kind() == b'c' {
                        break;
                    }
                }
            }
        }
        drop((from, to));
        if !over {
            // The receiver ended the stream first.
            return Ok(false);
        }
        let answer = self.session.answer().await?;
        let next = wire::row(&answer).and_then(|(next, at)| {
            let text = |bytes: Vec<u8>| String::from_utf8(bytes).ok();
            Some((
                text(next)?.parse::<u32>().ok()?,
                wal::parse_lsn(&text(at)?)?,
            ))
        });
        let Some((next, at)) = next else {
            self.receiver.write_all(&answer).await?;
            return Ok(true);
        };
        // Usually the upstream has just been promoted, and commits are waiting for the new
        // timeline's WAL.
        ask_ahead(&mut self.session, self.way, at, next).await?;
        self.receiver.write_all(&answer).await?;
        let level = Level {
            at,
            timeline,
            begins: Some(next),
        };
        self.ahead = Some(read_answers(&mut self.session, level, next).await?);
        Ok(true)
    }
}

/// Waits until the upstream serves. Returns the local WAL end and the upstream's timeline if that
/// timeline starts there, but only once per route.
async fn begins(way: &Way) -> Option<(Level, u32)> {
    let level = (*way.level.wait().await)?;
    let timeline = level.begins?;
    (!way.spent.swap(true, Ordering::Relaxed)).then_some((level, timeline))
}

fn start(way: &Way, at: Lsn, timeline: u32) -> String {
    let slot = match way.slot.as_str() {
        "" => String::new(),
        slot => format!("SLOT \"{slot}\" "),
    };
    format!(
        "START_REPLICATION {slot}{} TIMELINE {timeline}",
        wal::show_lsn(at)
    )
}

/// Pipelines the commands that the receiver will send, which takes one round trip instead of four.
async fn ask_ahead<S: AsyncRead + AsyncWrite + Unpin>(
    session: &mut RelaySession<S>,
    way: &Way,
    at: Lsn,
    timeline: u32,
) -> anyhow::Result<()> {
    let history = format!("TIMELINE_HISTORY {timeline}");
    let start = start(way, at, timeline);
    let all = ["IDENTIFY_SYSTEM", &history, &start];
    Ok(session.ask(&all).await?)
}

/// Reads the responses to the pipelined commands up to the stream, and verifies the upstream's
/// switch point.
async fn read_answers<S: AsyncRead + AsyncWrite + Unpin>(
    session: &mut RelaySession<S>,
    level: Level,
    timeline: u32,
) -> anyhow::Result<Ahead> {
    let identity = session.answer().await?;
    let history = session.answer().await?;
    let (_, text) = wire::row(&history).context("the upstream returned no timeline history")?;
    let forks = wal::parse_history(&String::from_utf8_lossy(&text));
    let fork = forks
        .and_then(|mut f| f.pop())
        .context("the timeline history of the upstream has no switch point")?;
    // The failover protocol compared eras and found the local WAL to be a prefix of the upstream's.
    // PostgreSQL's own history must confirm that the upstream forked exactly where the local WAL
    // ends.
    ensure!(
        fork == (level.timeline, level.at),
        "the upstream forked from timeline {} at {}, but the local WAL ends on timeline {} at {}",
        fork.0,
        wal::show_lsn(fork.1),
        level.timeline,
        wal::show_lsn(level.at)
    );
    Ok(Ahead {
        timeline,
        identity,
        history,
        level,
    })
}
