//! Tests the proxy between a scripted WAL receiver and a scripted upstream. They cover races that
//! cannot be arranged with a real PostgreSQL, and responses that it never sends.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{BufMut as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::SetOnce;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::protocol::{self, Frame};
use super::proxy::{self, LocalWalEnd, RouteState};
use super::session::RelaySession;
use crate::postgres::wal;
use domicile_failover::{Era, Lsn};
use domicile_shared::lsn::format_lsn;

/// The WAL segment size in these tests: eight pages.
const SEGMENT_SIZE: u64 = 64 << 10;
const PAGE_SIZE: usize = 8 << 10;
const SEGMENT_START: Lsn = 0x300_0000;
/// The end of the local WAL, in the third page.
const LOCAL_END: Lsn = SEGMENT_START + 20_000;
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// A scripted WAL receiver or upstream.
struct ScriptedPeer {
    stream: DuplexStream,
    buffer: BytesMut,
}

impl ScriptedPeer {
    fn new(stream: DuplexStream) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
        }
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    /// Returns the next frame, or `None` at EOF.
    async fn recv(&mut self) -> Option<Frame> {
        recv_frame(&mut self.stream, &mut self.buffer).await
    }

    /// Asserts that the next frames have these message types.
    async fn expect_frames(&mut self, kinds: &str) {
        for kind in kinds.chars() {
            let frame = self.recv().await.unwrap();
            assert_eq!(char::from(frame.kind()), kind, "expected {kinds}");
        }
    }

    async fn send_query(&mut self, command: &str) {
        self.send(&protocol::encode_query(command)).await;
    }

    async fn expect_query(&mut self, command: &str) {
        let frame = self.recv().await.unwrap();
        assert_eq!(frame.kind(), b'Q');
        let text = String::from_utf8_lossy(frame.body()).into_owned();
        assert_eq!(text.trim_end_matches('\0'), command);
    }

    /// Receives an XLogData message, and returns its start LSN and WAL bytes.
    async fn recv_wal(&mut self) -> (Lsn, Vec<u8>) {
        let frame = self.recv().await.unwrap();
        assert_eq!(frame.kind(), b'd');
        let (header, bytes) = frame.body().split_at(25);
        let lsn = u64::from_be_bytes(header[1..9].try_into().unwrap());
        (lsn, bytes.to_vec())
    }
}

async fn recv_frame(stream: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> Option<Frame> {
    timeout(TEST_TIMEOUT, protocol::read_frame(stream, buffer))
        .await
        .unwrap()
        .unwrap()
}

/// A proxy task between a scripted receiver and a scripted upstream.
struct ProxyFixture {
    receiver: ScriptedPeer,
    upstream: ScriptedPeer,
    route: Arc<RouteState>,
    pgdata: Arc<tempfile::TempDir>,
    task: JoinHandle<anyhow::Result<()>>,
}

impl ProxyFixture {
    /// Connects a receiver to an open route with the given local WAL end.
    async fn new(local_end: Option<LocalWalEnd>) -> Self {
        Self::with_new_route(None, SetOnce::new_with(Some(local_end))).await
    }

    /// Connects a receiver before its upstream serves.
    async fn with_early_receiver() -> Self {
        Self::with_new_route(Some(1), SetOnce::new()).await
    }

    async fn with_new_route(
        timeline: Option<u32>,
        local_end: SetOnce<Option<LocalWalEnd>>,
    ) -> Self {
        let pgdata = Arc::new(tempfile::tempdir().unwrap());
        std::fs::create_dir(pgdata.path().join("pg_wal")).unwrap();
        let route = Arc::new(RouteState {
            timeline,
            local_end,
            local_end_used: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            slot: "s_2".to_owned(),
        });
        Self::connect(route, pgdata).await
    }

    async fn connect(route: Arc<RouteState>, pgdata: Arc<tempfile::TempDir>) -> Self {
        let (receiver, proxy_side) = duplex(1 << 20);
        let (upstream, session) = duplex(1 << 20);
        let session = RelaySession {
            address: IpAddr::V4(Ipv4Addr::LOCALHOST),
            stream: session,
            buffer: BytesMut::new(),
            parameters: protocol::encode_frame(b'S', b"server_version\x0017.2\0").to_vec(),
            system_identifier: "7".to_owned(),
        };
        let task = tokio::spawn({
            let (route, pgdata) = (route.clone(), pgdata.clone());
            async move { proxy::serve(async { Ok(proxy_side) }, session, &route, pgdata.path()).await }
        });
        let mut fixture = Self {
            receiver: ScriptedPeer::new(receiver),
            upstream: ScriptedPeer::new(upstream),
            route,
            pgdata,
            task,
        };
        let startup_packet = protocol::encode_startup("domicile_replication", "s-2/volume");
        fixture.receiver.send(&startup_packet).await;
        fixture.receiver.expect_frames("RSZ").await;
        fixture
    }

    /// Disconnects, and connects a new receiver and session on the same route. Also returns the
    /// result of the previous proxy task.
    async fn reconnect(self) -> (Self, anyhow::Result<()>) {
        let Self {
            receiver,
            upstream,
            route,
            pgdata,
            task,
        } = self;
        drop((receiver, upstream));
        let result = timeout(TEST_TIMEOUT, task).await.unwrap().unwrap();
        (Self::connect(route, pgdata).await, result)
    }

    /// Writes the local WAL segment and returns its content.
    fn write_segment(&self) -> Vec<u8> {
        write_segment_file(self.pgdata.path(), SEGMENT_START)
    }

    /// Sends the receiver's `IDENTIFY_SYSTEM`, then calls [`Self::expect_prefetch`].
    async fn identify_and_expect_prefetch(&mut self, end: Lsn, history: &[u8]) {
        self.receiver.send_query("IDENTIFY_SYSTEM").await;
        self.expect_prefetch(end, history).await;
    }

    /// Expects the pipelined commands for timeline 2 from `end`, and responds with an identity and
    /// `history`.
    async fn expect_prefetch(&mut self, end: Lsn, history: &[u8]) {
        self.upstream.expect_query("IDENTIFY_SYSTEM").await;
        self.upstream.expect_query("TIMELINE_HISTORY 2").await;
        let end = format_lsn(end);
        let start = format!("START_REPLICATION SLOT \"s_2\" {end} TIMELINE 2");
        self.upstream.expect_query(&start).await;
        self.upstream.send(&identity_response()).await;
        self.upstream.send(history).await;
    }

    /// Asserts that the command `start` is forwarded unchanged, and starts the stream.
    async fn start_passthrough_stream(&mut self, start: &str) {
        self.receiver.send_query(start).await;
        self.upstream.expect_query(start).await;
        self.upstream.send(&protocol::encode_copy_both()).await;
        self.receiver.expect_frames("W").await;
    }

    /// Streams the new timeline from the start of the segment, and asserts that the local WAL
    /// arrives before the upstream responds.
    async fn stream_new_timeline(&mut self, segment: &[u8]) {
        let (receiver, upstream) = (&mut self.receiver, &mut self.upstream);
        receiver.send_query("IDENTIFY_SYSTEM").await;
        receiver.expect_frames("TDCZ").await;
        receiver.send_query(START_TIMELINE_2).await;
        receiver.expect_frames("W").await;
        let (lsn, bytes) = receiver.recv_wal().await;
        assert_eq!((lsn, &bytes[..]), (SEGMENT_START, &segment[..20_000]));
        upstream.send(&protocol::encode_copy_both()).await;
        upstream
            .send(&protocol::encode_xlog_data(
                LOCAL_END,
                LOCAL_END + 3,
                b"abc",
            ))
            .await;
        assert_eq!(receiver.recv_wal().await, (LOCAL_END, b"abc".to_vec()));
    }

    /// Asserts that the receiver's pending command is neither forwarded nor answered. Nothing else
    /// can produce traffic here. Needs a paused clock, which advances only once all tasks are idle.
    async fn assert_no_traffic(&mut self) {
        let (receiver, upstream) = (&mut self.receiver, &mut self.upstream);
        for peer in [receiver, upstream] {
            let received = timeout(
                Duration::from_millis(50),
                protocol::read_frame(&mut peer.stream, &mut peer.buffer),
            );
            assert!(received.await.is_err());
        }
    }

    async fn finish(self) -> anyhow::Result<()> {
        self.reconnect().await.1
    }
}

/// Writes the timeline 1 segment at [`SEGMENT_START`]. Its first page has the correct address. The
/// other pages are addressed as if the segment started at `base_address`.
fn write_segment_file(pgdata: &Path, base_address: Lsn) -> Vec<u8> {
    let mut bytes: Vec<u8> = (0..SEGMENT_SIZE)
        .map(|n| u8::try_from(n % 251).unwrap())
        .collect();
    for (page, page_address) in bytes
        .chunks_mut(PAGE_SIZE)
        .zip((base_address..).step_by(PAGE_SIZE))
    {
        page[8..16].copy_from_slice(&page_address.to_ne_bytes());
    }
    bytes[8..16].copy_from_slice(&SEGMENT_START.to_ne_bytes());
    let name = wal::segment_name(1, SEGMENT_START, SEGMENT_SIZE);
    std::fs::write(pgdata.join("pg_wal").join(name), &bytes).unwrap();
    bytes
}

fn local_end_at(lsn: Lsn) -> LocalWalEnd {
    LocalWalEnd {
        lsn,
        timeline: 1,
        next_timeline: Some(2),
    }
}

/// Encodes a response with one row.
fn row_response(columns: &[&[u8]]) -> Vec<u8> {
    let mut row = BytesMut::new();
    row.put_u16(u16::try_from(columns.len()).unwrap());
    for column in columns {
        row.put_u32(u32::try_from(column.len()).unwrap());
        row.put_slice(column);
    }
    let mut response = protocol::encode_frame(b'T', &[0, 0]).to_vec();
    response.extend_from_slice(&protocol::encode_frame(b'D', &row));
    response.extend_from_slice(&protocol::encode_frame(b'C', b"SELECT 1\0"));
    response.extend_from_slice(&protocol::encode_frame(b'Z', b"I"));
    response
}

/// Encodes a response to `TIMELINE_HISTORY`.
fn history_response(text: &str) -> Vec<u8> {
    row_response(&[b"00000002.history", text.as_bytes()])
}

fn identity_response() -> Vec<u8> {
    row_response(&[b"7", b"2", b"0/3004E20"])
}

fn error_response() -> Vec<u8> {
    let mut response = protocol::encode_frame(b'E', b"SERROR\0Mrequested WAL is gone\0\0").to_vec();
    response.extend_from_slice(&protocol::encode_frame(b'Z', b"I"));
    response
}

/// The receiver's commands to stream from the start of the segment, on its own timeline and on the
/// upstream's.
const START_TIMELINE_1: &str = "START_REPLICATION SLOT \"s_2\" 0/3000000 TIMELINE 1";
const START_TIMELINE_2: &str = "START_REPLICATION SLOT \"s_2\" 0/3000000 TIMELINE 2";
const HISTORY: &str = "1\t0/3004E20\tno recovery target specified\n";

#[tokio::test]
async fn serves_prefetched_responses_and_local_wal() {
    let mut fixture = ProxyFixture::new(Some(local_end_at(LOCAL_END))).await;
    let segment = fixture.write_segment();
    fixture
        .identify_and_expect_prefetch(LOCAL_END, &history_response(HISTORY))
        .await;
    let receiver = &mut fixture.receiver;
    receiver.expect_frames("TDCZ").await;
    receiver.send_query("TIMELINE_HISTORY 2").await;
    receiver.expect_frames("TDCZ").await;
    // The receiver's own timeline ended at the local WAL end.
    receiver.send_query(START_TIMELINE_1).await;
    receiver.expect_frames("Wc").await;
    receiver.send(&protocol::encode_copy_done()).await;
    receiver.expect_frames("TDCCZ").await;
    fixture.stream_new_timeline(&segment).await;
    // Standby feedback is forwarded unchanged.
    let status = protocol::encode_frame(b'd', b"r and what it has flushed");
    fixture.receiver.send(&status).await;
    let received = fixture.upstream.recv().await.unwrap();
    assert_eq!(received.as_bytes(), &status[..]);
    fixture.finish().await.unwrap();
}

/// The receiver is already running when the upstream starts to serve, and learns the end of its own
/// timeline before the upstream responds.
#[tokio::test(start_paused = true)]
async fn accepts_receiver_before_upstream_serves() {
    let mut fixture = ProxyFixture::with_early_receiver().await;
    let segment = fixture.write_segment();
    for _ in 0..2 {
        fixture.receiver.send_query("IDENTIFY_SYSTEM").await;
        let identity = [fixture.receiver.recv().await, fixture.receiver.recv().await];
        let row = identity[1]
            .as_ref()
            .and_then(|row| protocol::parse_first_two_columns(row.as_bytes()));
        assert_eq!(row, Some((b"7".to_vec(), b"1".to_vec())));
        fixture.receiver.expect_frames("CZ").await;
    }
    fixture.receiver.send_query(START_TIMELINE_1).await;
    fixture.assert_no_traffic().await;

    fixture
        .route
        .local_end
        .set(Some(local_end_at(LOCAL_END)))
        .unwrap();
    fixture.receiver.expect_frames("Wc").await;
    fixture.receiver.send(&protocol::encode_copy_done()).await;
    fixture.receiver.expect_frames("TDCCZ").await;
    fixture.receiver.send_query("TIMELINE_HISTORY 2").await;
    fixture
        .expect_prefetch(LOCAL_END, &history_response(HISTORY))
        .await;
    fixture.receiver.expect_frames("TDCZ").await;
    fixture.stream_new_timeline(&segment).await;

    // The next receiver starts on the new timeline, so its `IDENTIFY_SYSTEM` must reach the
    // upstream.
    let (mut fixture, _) = fixture.reconnect().await;
    fixture.receiver.send_query("IDENTIFY_SYSTEM").await;
    fixture.upstream.expect_query("IDENTIFY_SYSTEM").await;
    fixture.finish().await.unwrap_err();
}

/// The receiver has learned that a new timeline starts at the local WAL end, but must not get that
/// timeline's history.
#[tokio::test]
async fn disconnects_early_receiver_on_switch_point_mismatch() {
    let mut fixture = ProxyFixture::with_early_receiver().await;
    fixture.write_segment();
    fixture.receiver.send_query(START_TIMELINE_1).await;
    fixture
        .route
        .local_end
        .set(Some(local_end_at(LOCAL_END)))
        .unwrap();
    fixture.receiver.expect_frames("Wc").await;
    fixture.receiver.send(&protocol::encode_copy_done()).await;
    fixture.receiver.expect_frames("TDCCZ").await;
    fixture.receiver.send_query("TIMELINE_HISTORY 2").await;
    fixture
        .expect_prefetch(LOCAL_END, &history_response("1\t0/3004E28\tx\n"))
        .await;
    assert_eq!(fixture.receiver.recv().await, None);
    fixture.finish().await.unwrap_err();
}

/// The expected upstream serves, but its timeline starts after the local WAL end, so the standby is
/// missing WAL.
#[tokio::test(start_paused = true)]
async fn streams_missing_wal_to_early_receiver() {
    let mut fixture = ProxyFixture::with_early_receiver().await;
    let segment = fixture.write_segment();
    fixture.receiver.send_query("IDENTIFY_SYSTEM").await;
    fixture.receiver.expect_frames("TDCZ").await;
    fixture.receiver.send_query(START_TIMELINE_1).await;
    fixture.assert_no_traffic().await;
    let lagging = LocalWalEnd {
        next_timeline: None,
        ..local_end_at(LOCAL_END)
    };
    fixture.route.local_end.set(Some(lagging)).unwrap();
    let start_at_local_end = format!(
        "START_REPLICATION SLOT \"s_2\" {} TIMELINE 1",
        format_lsn(LOCAL_END)
    );
    fixture.upstream.expect_query(&start_at_local_end).await;
    fixture.receiver.expect_frames("W").await;
    assert_eq!(
        fixture.receiver.recv_wal().await,
        (SEGMENT_START, segment[..20_000].to_vec())
    );
    fixture.upstream.send(&protocol::encode_copy_both()).await;
    fixture.finish().await.unwrap();
}

#[tokio::test]
async fn serves_whole_segment_or_nothing_at_segment_boundary() {
    for start_lsn in [SEGMENT_START, SEGMENT_START + SEGMENT_SIZE] {
        let start_lsn_text = format_lsn(start_lsn);
        let mut fixture = ProxyFixture::new(Some(local_end_at(SEGMENT_START + SEGMENT_SIZE))).await;
        let segment = fixture.write_segment();
        let history = history_response("1\t0/3010000\tx\n");
        fixture
            .identify_and_expect_prefetch(SEGMENT_START + SEGMENT_SIZE, &history)
            .await;
        fixture.receiver.expect_frames("TDCZ").await;
        let start = format!("START_REPLICATION {start_lsn_text} TIMELINE 2");
        fixture.receiver.send_query(&start).await;
        fixture.receiver.expect_frames("W").await;
        if start_lsn == SEGMENT_START {
            assert_eq!(fixture.receiver.recv_wal().await, (SEGMENT_START, segment));
        }
        fixture.upstream.send(&protocol::encode_copy_both()).await;
        let xlog_data = protocol::encode_xlog_data(
            SEGMENT_START + SEGMENT_SIZE,
            SEGMENT_START + SEGMENT_SIZE + 1,
            b"x",
        );
        fixture.upstream.send(&xlog_data).await;
        assert_eq!(
            fixture.receiver.recv_wal().await,
            (SEGMENT_START + SEGMENT_SIZE, b"x".to_vec()),
            "{start_lsn_text}"
        );
        fixture.finish().await.unwrap();
    }
}

/// The failover protocol considers the local WAL a prefix of the upstream's, but PostgreSQL's
/// history disagrees. No local WAL may be sent ahead of the upstream's.
#[tokio::test]
async fn falls_back_to_passthrough_on_switch_point_mismatch() {
    for text in [
        "1\t0/3004E28\tx\n",
        "2\t0/3004E20\tx\n",
        "1\t0/3004E20\tx\n3\t0/3004E28\tx\n",
        "not a history",
        "",
    ] {
        let mut fixture = ProxyFixture::new(Some(local_end_at(LOCAL_END))).await;
        fixture.write_segment();
        fixture
            .identify_and_expect_prefetch(LOCAL_END, &history_response(text))
            .await;
        assert_eq!(fixture.receiver.recv().await, None, "{text:?}");
        let (mut fixture, result) = fixture.reconnect().await;
        result.unwrap_err();
        fixture.receiver.send_query("IDENTIFY_SYSTEM").await;
        fixture.upstream.expect_query("IDENTIFY_SYSTEM").await;
        fixture.upstream.send(&identity_response()).await;
        fixture.receiver.expect_frames("TDCZ").await;
        fixture.receiver.send_query(START_TIMELINE_1).await;
        fixture.upstream.expect_query(START_TIMELINE_1).await;
        fixture.finish().await.unwrap();
    }
}

#[tokio::test]
async fn fails_if_upstream_rejects_timeline_history() {
    let mut fixture = ProxyFixture::new(Some(local_end_at(LOCAL_END))).await;
    fixture.write_segment();
    fixture
        .identify_and_expect_prefetch(LOCAL_END, &error_response())
        .await;
    assert_eq!(fixture.receiver.recv().await, None);
    let error = fixture.finish().await.unwrap_err();
    assert!(
        error.to_string().contains("no timeline history"),
        "{error:#}"
    );
}

#[tokio::test]
async fn forwards_upstream_error_if_stream_is_rejected() {
    let mut fixture = ProxyFixture::new(Some(local_end_at(LOCAL_END))).await;
    fixture.write_segment();
    fixture
        .identify_and_expect_prefetch(LOCAL_END, &history_response(HISTORY))
        .await;
    fixture.receiver.expect_frames("TDCZ").await;
    fixture.receiver.send_query(START_TIMELINE_2).await;
    fixture.receiver.expect_frames("W").await;
    fixture.receiver.recv_wal().await;
    fixture.upstream.send(&error_response()).await;
    let error_frame = fixture.receiver.recv().await.unwrap();
    assert_eq!(error_frame.error_message(), "requested WAL is gone");
    assert_eq!(fixture.receiver.recv().await, None);
    let error = fixture.finish().await.unwrap_err();
    assert!(
        error.to_string().contains("requested WAL is gone"),
        "{error:#}"
    );
}

/// PostgreSQL recycles segments, so the bytes after the received WAL are stale. In this test,
/// everything from the second page on is stale.
#[tokio::test]
async fn never_serves_stale_content_of_recycled_segment() {
    let mut fixture = ProxyFixture::new(Some(local_end_at(LOCAL_END))).await;
    write_segment_file(fixture.pgdata.path(), SEGMENT_START - SEGMENT_SIZE);
    fixture
        .identify_and_expect_prefetch(LOCAL_END, &history_response(HISTORY))
        .await;
    fixture.receiver.expect_frames("TDCZ").await;
    fixture.receiver.send_query(START_TIMELINE_2).await;
    fixture.receiver.expect_frames("W").await;
    assert_eq!(fixture.receiver.recv().await, None, "no stale WAL is sent");
    let (mut fixture, result) = fixture.reconnect().await;
    let error = result.unwrap_err();
    assert!(
        error.to_string().contains("is incomplete before"),
        "{error:#}"
    );
    // The next receiver gets the whole segment from the upstream.
    fixture.receiver.send_query(START_TIMELINE_2).await;
    fixture.upstream.expect_query(START_TIMELINE_2).await;
    fixture.finish().await.unwrap();
}

#[tokio::test]
async fn falls_back_to_passthrough_if_local_segment_is_missing() {
    let mut fixture = ProxyFixture::new(Some(local_end_at(LOCAL_END))).await;
    fixture
        .identify_and_expect_prefetch(LOCAL_END, &history_response(HISTORY))
        .await;
    fixture.receiver.expect_frames("TDCZ").await;
    fixture.receiver.send_query(START_TIMELINE_2).await;
    assert_eq!(fixture.receiver.recv().await, None);
    let (mut fixture, result) = fixture.reconnect().await;
    result.unwrap_err();
    fixture.receiver.send_query(START_TIMELINE_2).await;
    fixture.upstream.expect_query(START_TIMELINE_2).await;
    fixture.finish().await.unwrap();
}

#[tokio::test]
async fn prefetches_new_timeline_when_upstream_is_promoted() {
    let mut fixture = ProxyFixture::new(None).await;
    let segment = fixture.write_segment();
    fixture.start_passthrough_stream(START_TIMELINE_1).await;
    let ProxyFixture {
        receiver, upstream, ..
    } = &mut fixture;
    let xlog_data = protocol::encode_xlog_data(SEGMENT_START, LOCAL_END, &segment[..20_000]);
    upstream.send(&xlog_data).await;
    receiver.expect_frames("d").await;
    upstream.send(&protocol::encode_copy_done()).await;
    receiver.expect_frames("c").await;
    // Pending feedback is forwarded before CopyDone.
    receiver
        .send(&protocol::encode_frame(b'd', b"r flushed"))
        .await;
    receiver.send(&protocol::encode_copy_done()).await;
    upstream.expect_frames("dc").await;
    upstream
        .send(&protocol::encode_end_of_timeline(2, LOCAL_END))
        .await;
    // The receiver gets this before the upstream has responded to the pipelined commands.
    receiver.expect_frames("TDCCZ").await;
    fixture
        .expect_prefetch(LOCAL_END, &history_response(HISTORY))
        .await;
    fixture.stream_new_timeline(&segment).await;
    fixture.finish().await.unwrap();
}

#[tokio::test]
async fn disconnects_when_receiver_ends_stream() {
    let mut fixture = ProxyFixture::new(None).await;
    fixture.start_passthrough_stream(START_TIMELINE_1).await;
    fixture.receiver.send(&protocol::encode_copy_done()).await;
    fixture.upstream.expect_frames("c").await;
    assert_eq!(fixture.receiver.recv().await, None);
    fixture.finish().await.unwrap();
}

#[tokio::test]
async fn forwards_nothing_on_closed_route() {
    let mut fixture = ProxyFixture::new(None).await;
    fixture.start_passthrough_stream(START_TIMELINE_1).await;
    fixture.route.closed.store(true, Ordering::SeqCst);
    // In particular, acknowledgments must not be forwarded.
    fixture
        .receiver
        .send(&protocol::encode_frame(b'd', b"r flushed"))
        .await;
    assert_eq!(fixture.upstream.recv().await, None);
    let (mut fixture, result) = fixture.reconnect().await;
    result.unwrap();
    fixture.receiver.send_query("IDENTIFY_SYSTEM").await;
    assert_eq!(fixture.upstream.recv().await, None);
    fixture.finish().await.unwrap();
}

#[tokio::test]
async fn rejects_command_that_does_not_match_prefetch() {
    for command in [
        "START_REPLICATION 0/3010000 TIMELINE 2",
        "START_REPLICATION 0/3000000 TIMELINE 3",
        "TIMELINE_HISTORY 3",
        "BASE_BACKUP",
    ] {
        let mut fixture = ProxyFixture::new(Some(local_end_at(LOCAL_END))).await;
        fixture.write_segment();
        fixture
            .identify_and_expect_prefetch(LOCAL_END, &history_response(HISTORY))
            .await;
        fixture.receiver.expect_frames("TDCZ").await;
        fixture.receiver.send_query(command).await;
        assert_eq!(fixture.receiver.recv().await, None, "{command}");
        fixture.finish().await.unwrap_err();
    }
}

#[test]
fn derives_next_timeline_from_era_history() {
    let eras = |history: &[(u32, Lsn)]| {
        let era = |(term, (timeline, start)): (u64, &(u32, Lsn))| Era {
            term,
            timeline: *timeline,
            start: *start,
        };
        (1..).zip(history).map(era).collect::<Vec<_>>()
    };
    let timelines = |history: &[(u32, Lsn)]| {
        LocalWalEnd::from_history(&eras(history), LOCAL_END).map(|l| (l.timeline, l.next_timeline))
    };
    assert_eq!(timelines(&[(1, 0), (2, LOCAL_END)]), Some((1, Some(2))));
    assert_eq!(timelines(&[(1, 0)]), Some((1, None)));
    assert_eq!(timelines(&[(1, 0), (2, LOCAL_END + 8)]), Some((1, None)));
    // The upstream has started yet another timeline, or has not been promoted yet.
    assert_eq!(
        timelines(&[(1, 0), (2, LOCAL_END), (3, LOCAL_END + 8)]),
        None
    );
    assert_eq!(timelines(&[(1, 0), (0, LOCAL_END)]), None);
    assert_eq!(timelines(&[(0, 0)]), None);
}
