//! Proxies one WAL receiver's connection to its upstream. This is part of the relay, a standby's
//! local proxy for replication from a distant instance. It saves round trips after a failover by
//! pipelining the receiver's commands and serving WAL from local files.
//!
//! A route is the relay's socket for one upstream, to which successive receivers connect. A
//! receiver may connect early, before the standby is allowed to stream from that upstream. The
//! relay allows streaming by setting `RouteState::local_end`.
//!
//! The proxy never acknowledges WAL. Its own responses hold only data that the standby already has,
//! or the system identifier for an early receiver. It sends local WAL only if that is a prefix of
//! the upstream's WAL. Local WAL is sent once per route, so that a retry after a failure is a plain
//! passthrough.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, bail, ensure};
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::sync::{OnceCell, SetOnce};

use super::protocol::{self, Frame, ReplicationCommand};
use super::session::RelaySession;
use crate::postgres::wal;
use domicile_failover::{Era, Lsn, held_eras};
use domicile_shared::lsn::{format_lsn, parse_lsn};

/// The end of a standby's local WAL, which is a prefix of its upstream's WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalWalEnd {
    pub lsn: Lsn,
    /// The timeline whose segments hold the WAL before `lsn`, without a gap.
    pub timeline: u32,
    /// The upstream's timeline, if it starts exactly at `lsn`.
    pub next_timeline: Option<u32>,
}

impl LocalWalEnd {
    /// Locates the local WAL end `end` in the upstream's `history` of eras (the WAL ranges that
    /// each elected primary wrote). Returns `None` if it is unknown which segments are complete up
    /// to `end`, or what the upstream will send.
    #[must_use]
    pub fn from_history(history: &[Era], end: Lsn) -> Option<Self> {
        let held = held_eras(history, end);
        let last = held.last().filter(|e| e.start < end && e.timeline > 0)?;
        let next_timeline = match history.get(held.len()..)? {
            [next_era, later @ ..] if next_era.start == end => {
                // With later eras, the receiver would send more commands than can be pipelined, and
                // there is no WAL to stream at the very end of a timeline.
                Some(Some(next_era.timeline).filter(|t| *t > 0 && later.is_empty())?)
            }
            _ => None,
        };
        Some(Self {
            lsn: end,
            timeline: last.timeline,
            next_timeline,
        })
    }
}

/// The state that all connections on one route to an upstream share.
pub struct RouteState {
    /// The timeline on which the receiver starts, if known. A receiver that connects before
    /// streaming is allowed is told that the upstream is on this timeline. It learns the next
    /// timeline later.
    pub timeline: Option<u32>,
    /// The end of the local WAL, or `None` if it is unknown. Until it is set, nothing is sent to
    /// the upstream and the receiver waits.
    pub local_end: SetOnce<Option<LocalWalEnd>>,
    /// Whether a connection has already used `local_end`.
    pub local_end_used: AtomicBool,
    /// Whether the route is closed. Nothing is forwarded afterwards.
    pub closed: AtomicBool,
    /// The receiver's replication slot, or empty if it uses none.
    pub slot: String,
}

/// The upstream's responses to commands that were pipelined on the receiver's behalf.
struct PrefetchedResponses {
    timeline: u32,
    /// The raw response to `IDENTIFY_SYSTEM`.
    identity: Vec<u8>,
    /// The raw response to `TIMELINE_HISTORY`.
    history: Vec<u8>,
    /// The parent timeline and LSN at which `timeline` forked.
    local_end: LocalWalEnd,
}

/// A WAL receiver's connection, paired with its upstream session.
struct ProxyConnection<'a, R, S> {
    receiver: R,
    receiver_buffer: BytesMut,
    session: RelaySession<S>,
    route: &'a RouteState,
    pgdata: &'a Path,
    prefetched: Option<PrefetchedResponses>,
}

/// Proxies a WAL receiver until either side disconnects.
///
/// The receiver's commands are pipelined to the upstream while PostgreSQL is still starting the
/// receiver. A receiver that connects before streaming is allowed is kept waiting. After an error,
/// PostgreSQL starts a new receiver.
pub async fn serve<R, S>(
    receiver: impl Future<Output = anyhow::Result<R>>,
    mut session: RelaySession<S>,
    route: &RouteState,
    pgdata: &Path,
) -> anyhow::Result<()>
where
    R: AsyncRead + AsyncWrite + Unpin,
    S: AsyncRead + AsyncWrite + Unpin,
{
    let startup_response = protocol::encode_startup_response(&session.parameters);
    let system_identifier = session.system_identifier.clone();
    // Both futures below need the decision whether to prefetch, which can be made only once.
    let decision = OnceCell::new();
    let timeline_switch = || decision.get_or_init(|| claim_timeline_switch(route));
    let handshake = async {
        let (mut receiver, mut receiver_buffer) = (receiver.await?, BytesMut::new());
        protocol::skip_startup_packet(&mut receiver, &mut receiver_buffer).await?;
        receiver.write_all(&startup_response).await?;
        let pending_frame = identify_while_waiting(
            &mut receiver,
            &mut receiver_buffer,
            route,
            &system_identifier,
        )
        .await?;
        let pending_frame = match timeline_switch().await {
            Some((local_end, next_timeline))
                if requests_finished_timeline(
                    &protocol::parse_command(&query_text(&pending_frame)),
                    local_end,
                ) =>
            {
                send_end_of_timeline(
                    &mut receiver,
                    &mut receiver_buffer,
                    local_end.lsn,
                    *next_timeline,
                )
                .await?;
                None
            }
            _ => Some(pending_frame),
        };
        anyhow::Ok((receiver, receiver_buffer, pending_frame))
    };
    let prefetch = async {
        let Some((local_end, timeline)) = *timeline_switch().await else {
            return Ok(None);
        };
        pipeline_commands(&mut session, route, local_end.lsn, timeline).await?;
        read_prefetched(&mut session, local_end, timeline)
            .await
            .map(Some)
    };
    let ((receiver, receiver_buffer, mut pending_frame), prefetched) =
        tokio::try_join!(handshake, prefetch)?;
    let mut connection = ProxyConnection {
        receiver,
        receiver_buffer,
        session,
        route,
        pgdata,
        prefetched,
    };
    loop {
        let frame = match pending_frame.take() {
            Some(frame) => frame,
            None => match protocol::read_frame(
                &mut connection.receiver,
                &mut connection.receiver_buffer,
            )
            .await?
            {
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
        if route.closed.load(Ordering::SeqCst) {
            return Ok(());
        }
        if !connection.handle_command(&query_text(&frame)).await? {
            return Ok(());
        }
    }
}

/// Returns the text of a Query message.
fn query_text(frame: &Frame) -> String {
    let text = String::from_utf8_lossy(frame.body());
    text.trim_end_matches('\0').to_owned()
}

/// Responds locally to `IDENTIFY_SYSTEM` until streaming is allowed. Returns the first message that
/// it does not handle.
async fn identify_while_waiting<R: AsyncRead + AsyncWrite + Unpin>(
    receiver: &mut R,
    receiver_buffer: &mut BytesMut,
    route: &RouteState,
    system_identifier: &str,
) -> anyhow::Result<Frame> {
    loop {
        let frame = protocol::read_frame(receiver, receiver_buffer).await?;
        // A receiver that has disconnected must not use up the prefetched responses.
        let frame = frame.context("the WAL receiver disconnected")?;
        let early_timeline = route.timeline.filter(|_| route.local_end.get().is_none());
        match early_timeline {
            // Only while waiting. Later, both the upstream and the receiver may be on another
            // timeline.
            Some(timeline)
                if protocol::parse_command(&query_text(&frame))
                    == ReplicationCommand::IdentifySystem =>
            {
                let identity = protocol::encode_identify_system(system_identifier, timeline, 0);
                receiver.write_all(&identity).await?;
            }
            _ => return Ok(frame),
        }
    }
}

/// Returns whether `command` requests the timeline that ended at the local WAL end. There is then
/// nothing to stream, and no round trip is needed.
fn requests_finished_timeline(command: &ReplicationCommand, local_end: &LocalWalEnd) -> bool {
    matches!(command, ReplicationCommand::StartReplication { lsn, timeline } if *timeline == local_end.timeline && *lsn <= local_end.lsn)
}

/// Sends the receiver an empty stream, followed by the next timeline and its start LSN.
async fn send_end_of_timeline<R: AsyncRead + AsyncWrite + Unpin>(
    receiver: &mut R,
    receiver_buffer: &mut BytesMut,
    switch_point: Lsn,
    next_timeline: u32,
) -> anyhow::Result<()> {
    let empty_stream = [protocol::encode_copy_both(), protocol::encode_copy_done()].concat();
    receiver.write_all(&empty_stream).await?;
    while protocol::read_frame(receiver, receiver_buffer)
        .await?
        .context("the WAL receiver disconnected")?
        .kind()
        != b'c'
    {}
    receiver
        .write_all(&protocol::encode_end_of_timeline(
            next_timeline,
            switch_point,
        ))
        .await?;
    Ok(())
}

impl<R, S> ProxyConnection<'_, R, S>
where
    R: AsyncRead + AsyncWrite + Unpin,
    S: AsyncRead + AsyncWrite + Unpin,
{
    /// Handles one replication command. Returns false if either side has disconnected.
    async fn handle_command(&mut self, text: &str) -> anyhow::Result<bool> {
        match (protocol::parse_command(text), &self.prefetched) {
            // The receiver sends this before each timeline.
            (ReplicationCommand::IdentifySystem, Some(_)) => self.send_prefetched_identity().await,
            (ReplicationCommand::TimelineHistory(timeline), Some(prefetched))
                if timeline == prefetched.timeline =>
            {
                self.receiver.write_all(&prefetched.history).await?;
                Ok(true)
            }
            (command, Some(prefetched))
                if requests_finished_timeline(&command, &prefetched.local_end) =>
            {
                let (lsn, next_timeline) = (prefetched.local_end.lsn, prefetched.timeline);
                send_end_of_timeline(
                    &mut self.receiver,
                    &mut self.receiver_buffer,
                    lsn,
                    next_timeline,
                )
                .await?;
                Ok(true)
            }
            (ReplicationCommand::StartReplication { lsn, timeline }, Some(prefetched))
                if timeline == prefetched.timeline && lsn <= prefetched.local_end.lsn =>
            {
                let local_end = prefetched.local_end;
                self.prefetched = None;
                let segment = self.local_segment_path(lsn, local_end).with_context(|| {
                    let (lsn, end) = (format_lsn(lsn), format_lsn(local_end.lsn));
                    format!("the WAL receiver asked to stream from {lsn}, but the local WAL ends at {end}")
                })?;
                self.receiver
                    .write_all(&protocol::encode_copy_both())
                    .await?;
                self.send_local_wal(&segment, lsn, local_end.lsn).await?;
                self.wait_for_stream_start().await?;
                self.forward_stream(timeline).await
            }
            (ReplicationCommand::StartReplication { lsn, timeline }, None) => {
                // Serve the start of the segment locally, and request only the rest from the
                // upstream.
                let local_end = *self.route.local_end.wait().await;
                let local_end = local_end
                    .filter(|local_end| local_end.timeline == timeline && lsn < local_end.lsn);
                match local_end.and_then(|local_end| {
                    Some((self.local_segment_path(lsn, local_end)?, local_end.lsn))
                }) {
                    Some((segment, end))
                        if !self.route.local_end_used.swap(true, Ordering::Relaxed) =>
                    {
                        self.session
                            .send_commands(&[&start_replication_command(self.route, end, timeline)])
                            .await?;
                        self.receiver
                            .write_all(&protocol::encode_copy_both())
                            .await?;
                        self.send_local_wal(&segment, lsn, end).await?;
                        self.wait_for_stream_start().await?;
                    }
                    _ => self.session.send_commands(&[text]).await?,
                }
                self.forward_stream(timeline).await
            }
            (_, None) => self.forward_command(text).await,
            // The pipelined `START_REPLICATION` is already streaming, so no other command can be
            // sent. The next connection does not prefetch.
            (_, Some(_)) => bail!(
                "the WAL receiver sent the replication command {text:?}, which does not match the commands that the instance manager \
                 had already sent to the primary on its behalf"
            ),
        }
    }

    async fn forward_command(&mut self, text: &str) -> anyhow::Result<bool> {
        self.session.send_commands(&[text]).await?;
        let response = self.session.read_response().await?;
        self.receiver.write_all(&response).await?;
        Ok(true)
    }

    async fn send_prefetched_identity(&mut self) -> anyhow::Result<bool> {
        let prefetched = self
            .prefetched
            .as_ref()
            .context("the relay has no cached IDENTIFY_SYSTEM response")?;
        self.receiver.write_all(&prefetched.identity).await?;
        Ok(true)
    }

    /// Returns the path of the local segment that starts at `start_lsn`, if the local WAL ends in
    /// it.
    fn local_segment_path(&self, start_lsn: Lsn, end: LocalWalEnd) -> Option<PathBuf> {
        let wal_dir = self.pgdata.join("pg_wal");
        let segment_bytes = wal::segment_size(&wal_dir)?;
        let local_bytes = end.lsn.checked_sub(start_lsn)?;
        (start_lsn.is_multiple_of(segment_bytes) && local_bytes <= segment_bytes)
            .then(|| wal_dir.join(wal::segment_name(end.timeline, start_lsn, segment_bytes)))
    }

    /// Sends the local WAL from `lsn`, the start of the segment at `path`, up to `end`.
    async fn send_local_wal(&mut self, path: &Path, mut lsn: Lsn, end: Lsn) -> anyhow::Result<()> {
        if lsn == end {
            return Ok(());
        }
        let name = path.display();
        let mut file = tokio::fs::File::open(path)
            .await
            .with_context(|| format!("failed to open {name}"))?;
        let mut buffer = vec![0; protocol::WAL_CHUNK_SIZE];
        while lsn < end {
            let remaining = usize::try_from(end - lsn).unwrap_or(usize::MAX);
            let chunk = buffer
                .get_mut(..remaining.min(protocol::WAL_CHUNK_SIZE))
                .unwrap_or_default();
            file.read_exact(chunk).await?;
            // Segments are recycled. Their stale content must not be sent as WAL.
            ensure!(
                wal::has_valid_page_addresses(chunk, lsn),
                "WAL segment {name} is incomplete before {}",
                format_lsn(end)
            );
            self.receiver
                .write_all(&protocol::encode_xlog_data(lsn, end, chunk))
                .await?;
            lsn += chunk.len() as u64;
        }
        Ok(())
    }

    /// Waits for the upstream's CopyBothResponse and drops it, because the receiver has already
    /// been sent one.
    async fn wait_for_stream_start(&mut self) -> anyhow::Result<()> {
        loop {
            let frame = self.session.read_frame().await?;
            match frame.kind() {
                b'W' => return Ok(()),
                b'S' | b'N' => {}
                _ => {
                    self.receiver.write_all(frame.as_bytes()).await?;
                    bail!(
                        "the upstream did not start streaming: {}",
                        frame.error_message()
                    );
                }
            }
        }
    }

    /// Forwards WAL and standby feedback until `timeline` ends. Returns false if either side has
    /// disconnected.
    async fn forward_stream(&mut self, timeline: u32) -> anyhow::Result<bool> {
        let (session, receiver_buffer) = (&mut self.session, &mut self.receiver_buffer);
        let (mut upstream_reader, mut upstream_writer) = split(&mut session.stream);
        let (mut receiver_reader, mut receiver_writer) = split(&mut self.receiver);
        let mut upstream_done = false;
        loop {
            tokio::select! {
                frame = protocol::read_frame(&mut upstream_reader, &mut session.buffer), if !upstream_done => {
                    let Some(frame) = frame? else { return Ok(false) };
                    receiver_writer.write_all(frame.as_bytes()).await?;
                    upstream_done = frame.kind() == b'c';
                    if frame.kind() == b'E' {
                        return Ok(false);
                    }
                }
                frame = protocol::read_frame(&mut receiver_reader, receiver_buffer) => {
                    let Some(frame) = frame? else { return Ok(false) };
                    if self.route.closed.load(Ordering::SeqCst) {
                        return Ok(false);
                    }
                    upstream_writer.write_all(frame.as_bytes()).await?;
                    upstream_writer.flush().await?;
                    if frame.kind() == b'c' {
                        break;
                    }
                }
            }
        }
        drop((upstream_reader, upstream_writer));
        if !upstream_done {
            // The receiver ended the stream first.
            return Ok(false);
        }
        let response = self.session.read_response().await?;
        let next_timeline =
            protocol::parse_first_two_columns(&response).and_then(|(next_timeline, lsn)| {
                let text = |bytes: Vec<u8>| String::from_utf8(bytes).ok();
                Some((
                    text(next_timeline)?.parse::<u32>().ok()?,
                    parse_lsn(&text(lsn)?)?,
                ))
            });
        let Some((next_timeline, lsn)) = next_timeline else {
            self.receiver.write_all(&response).await?;
            return Ok(true);
        };
        // Usually the upstream has just been promoted, and commits are waiting for the new
        // timeline's WAL.
        pipeline_commands(&mut self.session, self.route, lsn, next_timeline).await?;
        self.receiver.write_all(&response).await?;
        let local_end = LocalWalEnd {
            lsn,
            timeline,
            next_timeline: Some(next_timeline),
        };
        self.prefetched = Some(read_prefetched(&mut self.session, local_end, next_timeline).await?);
        Ok(true)
    }
}

/// Waits until streaming is allowed. If the upstream's timeline starts exactly at the local WAL
/// end, returns that end and the timeline's ID. Only the first call on a route can return `Some`.
async fn claim_timeline_switch(route: &RouteState) -> Option<(LocalWalEnd, u32)> {
    let local_end = (*route.local_end.wait().await)?;
    let timeline = local_end.next_timeline?;
    (!route.local_end_used.swap(true, Ordering::Relaxed)).then_some((local_end, timeline))
}

fn start_replication_command(route: &RouteState, lsn: Lsn, timeline: u32) -> String {
    let slot = match route.slot.as_str() {
        "" => String::new(),
        slot => format!("SLOT \"{slot}\" "),
    };
    format!(
        "START_REPLICATION {slot}{} TIMELINE {timeline}",
        format_lsn(lsn)
    )
}

/// Pipelines the commands that the receiver will send, which takes one round trip instead of four.
async fn pipeline_commands<S: AsyncRead + AsyncWrite + Unpin>(
    session: &mut RelaySession<S>,
    route: &RouteState,
    lsn: Lsn,
    timeline: u32,
) -> anyhow::Result<()> {
    let history = format!("TIMELINE_HISTORY {timeline}");
    let start = start_replication_command(route, lsn, timeline);
    let commands = ["IDENTIFY_SYSTEM", &history, &start];
    Ok(session.send_commands(&commands).await?)
}

/// Reads the responses to the pipelined commands up to the stream, and verifies the upstream's
/// switch point.
async fn read_prefetched<S: AsyncRead + AsyncWrite + Unpin>(
    session: &mut RelaySession<S>,
    local_end: LocalWalEnd,
    timeline: u32,
) -> anyhow::Result<PrefetchedResponses> {
    let identity = session.read_response().await?;
    let history = session.read_response().await?;
    let (_, text) = protocol::parse_first_two_columns(&history)
        .context("the upstream returned no timeline history")?;
    let switch_points = wal::parse_history(&String::from_utf8_lossy(&text));
    let switch_point = switch_points
        .and_then(|mut f| f.pop())
        .context("the timeline history of the upstream has no switch point")?;
    // The failover protocol compared eras and found the local WAL to be a prefix of the upstream's.
    // PostgreSQL's own history must confirm that the upstream forked exactly where the local WAL
    // ends.
    ensure!(
        switch_point == (local_end.timeline, local_end.lsn),
        "the upstream forked from timeline {} at {}, but the local WAL ends on timeline {} at {}",
        switch_point.0,
        format_lsn(switch_point.1),
        local_end.timeline,
        format_lsn(local_end.lsn)
    );
    Ok(PrefetchedResponses {
        timeline,
        identity,
        history,
        local_end,
    })
}
