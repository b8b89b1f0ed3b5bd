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

use super::passage::{self, Level, Way};
use super::session::RelaySession;
use super::wire::{self, Frame};
use crate::postgres::wal;
use domicile_failover::{Era, Lsn};

/// The WAL segment size in these tests: eight pages.
const SIZE: u64 = 64 << 10;
const PAGE: usize = 8 << 10;
const BEGIN: Lsn = 0x300_0000;
/// The end of the local WAL, in the third page.
const END: Lsn = BEGIN + 20_000;
const PATIENCE: Duration = Duration::from_secs(10);

/// A scripted WAL receiver or upstream.
struct End {
    stream: DuplexStream,
    buffer: BytesMut,
}

impl End {
    fn new(stream: DuplexStream) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
        }
    }

    async fn says(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    /// Returns the next frame, or `None` at EOF.
    async fn hears(&mut self) -> Option<Frame> {
        hears(&mut self.stream, &mut self.buffer).await
    }

    /// Asserts that the next frames have these message types.
    async fn kinds(&mut self, kinds: &str) {
        for kind in kinds.chars() {
            let frame = self.hears().await.unwrap();
            assert_eq!(char::from(frame.kind()), kind, "expected {kinds}");
        }
    }

    async fn asks(&mut self, command: &str) {
        self.says(&wire::query(command)).await;
    }

    async fn is_asked(&mut self, command: &str) {
        let frame = self.hears().await.unwrap();
        assert_eq!(frame.kind(), b'Q');
        let text = String::from_utf8_lossy(frame.body()).into_owned();
        assert_eq!(text.trim_end_matches('\0'), command);
    }

    /// Receives an XLogData message, and returns its start LSN and WAL bytes.
    async fn piece(&mut self) -> (Lsn, Vec<u8>) {
        let frame = self.hears().await.unwrap();
        assert_eq!(frame.kind(), b'd');
        let (head, bytes) = frame.body().split_at(25);
        let at = u64::from_be_bytes(head[1..9].try_into().unwrap());
        (at, bytes.to_vec())
    }
}

async fn hears(stream: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> Option<Frame> {
    timeout(PATIENCE, wire::next(stream, buffer))
        .await
        .unwrap()
        .unwrap()
}

/// A proxy task between a scripted receiver and a scripted upstream.
struct Scene {
    receiver: End,
    upstream: End,
    way: Arc<Way>,
    folder: Arc<tempfile::TempDir>,
    task: JoinHandle<anyhow::Result<()>>,
}

impl Scene {
    /// Connects a receiver to an open route with the given local WAL end.
    async fn new(level: Option<Level>) -> Self {
        Self::of(None, SetOnce::new_with(Some(level))).await
    }

    /// Connects a receiver before its upstream serves.
    async fn early() -> Self {
        Self::of(Some(1), SetOnce::new()).await
    }

    async fn of(timeline: Option<u32>, level: SetOnce<Option<Level>>) -> Self {
        let folder = Arc::new(tempfile::tempdir().unwrap());
        std::fs::create_dir(folder.path().join("pg_wal")).unwrap();
        let way = Arc::new(Way {
            timeline,
            level,
            spent: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            slot: "s_2".to_owned(),
        });
        Self::on(way, folder).await
    }

    async fn on(way: Arc<Way>, folder: Arc<tempfile::TempDir>) -> Self {
        let (receiver, theirs) = duplex(1 << 20);
        let (upstream, session) = duplex(1 << 20);
        let session = RelaySession {
            address: IpAddr::V4(Ipv4Addr::LOCALHOST),
            stream: session,
            buffer: BytesMut::new(),
            parameters: wire::frame(b'S', b"server_version\x0017.2\0").to_vec(),
            system: "7".to_owned(),
        };
        let task = tokio::spawn({
            let (way, folder) = (way.clone(), folder.clone());
            async move { passage::serve(async { Ok(theirs) }, session, &way, folder.path()).await }
        });
        let mut scene = Self {
            receiver: End::new(receiver),
            upstream: End::new(upstream),
            way,
            folder,
            task,
        };
        let greeting = wire::startup("domicile_replication", "s-2/volume");
        scene.receiver.says(&greeting).await;
        scene.receiver.kinds("RSZ").await;
        scene
    }

    /// Disconnects, and connects a new receiver and session on the same route. Also returns the
    /// result of the previous proxy task.
    async fn another(self) -> (Self, anyhow::Result<()>) {
        let Self {
            receiver,
            upstream,
            way,
            folder,
            task,
        } = self;
        drop((receiver, upstream));
        let ended = timeout(PATIENCE, task).await.unwrap().unwrap();
        (Self::on(way, folder).await, ended)
    }

    /// Writes the local WAL segment and returns its content.
    fn file(&self) -> Vec<u8> {
        write_file(self.folder.path(), BEGIN)
    }

    /// Sends the receiver's `IDENTIFY_SYSTEM`, then calls [`Self::expect_prefetch`].
    async fn asked_ahead(&mut self, end: Lsn, history: &[u8]) {
        self.receiver.asks("IDENTIFY_SYSTEM").await;
        self.ahead(end, history).await;
    }

    /// Expects the pipelined commands for timeline 2 from `end`, and responds with an identity and
    /// `history`.
    async fn ahead(&mut self, end: Lsn, history: &[u8]) {
        self.upstream.is_asked("IDENTIFY_SYSTEM").await;
        self.upstream.is_asked("TIMELINE_HISTORY 2").await;
        let end = wal::show_lsn(end);
        let start = format!("START_REPLICATION SLOT \"s_2\" {end} TIMELINE 2");
        self.upstream.is_asked(&start).await;
        self.upstream.says(&identity()).await;
        self.upstream.says(history).await;
    }

    /// Asserts that the command `start` is forwarded unchanged, and starts the stream.
    async fn streams(&mut self, start: &str) {
        self.receiver.asks(start).await;
        self.upstream.is_asked(start).await;
        self.upstream.says(&wire::copying()).await;
        self.receiver.kinds("W").await;
    }

    /// Streams the new timeline from the start of the segment, and asserts that the local WAL
    /// arrives before the upstream responds.
    async fn goes_on(&mut self, file: &[u8]) {
        let (receiver, upstream) = (&mut self.receiver, &mut self.upstream);
        receiver.asks("IDENTIFY_SYSTEM").await;
        receiver.kinds("TDCZ").await;
        receiver.asks(TWO).await;
        receiver.kinds("W").await;
        let (at, bytes) = receiver.piece().await;
        assert_eq!((at, &bytes[..]), (BEGIN, &file[..20_000]));
        upstream.says(&wire::copying()).await;
        upstream.says(&wire::piece(END, END + 3, b"abc")).await;
        assert_eq!(receiver.piece().await, (END, b"abc".to_vec()));
    }

    /// Asserts that the receiver's pending command is neither forwarded nor answered. Nothing else
    /// can produce traffic here.
    async fn nobody_hears(&mut self) {
        let (receiver, upstream) = (&mut self.receiver, &mut self.upstream);
        for end in [receiver, upstream] {
            let heard = timeout(
                Duration::from_millis(50),
                wire::next(&mut end.stream, &mut end.buffer),
            );
            assert!(heard.await.is_err());
        }
    }

    async fn ended(self) -> anyhow::Result<()> {
        self.another().await.1
    }
}

/// Writes the timeline 1 segment at [`SEGMENT_START`]. Its first page has the correct address. The
/// other pages are addressed as if the segment started at `base_address`.
fn write_file(data: &Path, says: Lsn) -> Vec<u8> {
    let mut bytes: Vec<u8> = (0..SIZE).map(|n| u8::try_from(n % 251).unwrap()).collect();
    for (page, said) in bytes.chunks_mut(PAGE).zip((says..).step_by(PAGE)) {
        page[8..16].copy_from_slice(&said.to_ne_bytes());
    }
    bytes[8..16].copy_from_slice(&BEGIN.to_ne_bytes());
    let name = wal::segment_name(1, BEGIN, SIZE);
    std::fs::write(data.join("pg_wal").join(name), &bytes).unwrap();
    bytes
}

fn level(at: Lsn) -> Level {
    Level {
        at,
        timeline: 1,
        begins: Some(2),
    }
}

/// Encodes a response with one row.
fn answer(columns: &[&[u8]]) -> Vec<u8> {
    let mut row = BytesMut::new();
    row.put_u16(u16::try_from(columns.len()).unwrap());
    for column in columns {
        row.put_u32(u32::try_from(column.len()).unwrap());
        row.put_slice(column);
    }
    let mut all = wire::frame(b'T', &[0, 0]).to_vec();
    all.extend_from_slice(&wire::frame(b'D', &row));
    all.extend_from_slice(&wire::frame(b'C', b"SELECT 1\0"));
    all.extend_from_slice(&wire::frame(b'Z', b"I"));
    all
}

/// Encodes a response to `TIMELINE_HISTORY`.
fn history(text: &str) -> Vec<u8> {
    answer(&[b"00000002.history", text.as_bytes()])
}

fn identity() -> Vec<u8> {
    answer(&[b"7", b"2", b"0/3004E20"])
}

fn refusal() -> Vec<u8> {
    let mut all = wire::frame(b'E', b"SERROR\0Mrequested WAL is gone\0\0").to_vec();
    all.extend_from_slice(&wire::frame(b'Z', b"I"));
    all
}

/// The receiver's commands to stream from the start of the segment, on its own timeline and on the
/// upstream's.
const ONE: &str = "START_REPLICATION SLOT \"s_2\" 0/3000000 TIMELINE 1";
const TWO: &str = "START_REPLICATION SLOT \"s_2\" 0/3000000 TIMELINE 2";
const HISTORY: &str = "1\t0/3004E20\tno recovery target specified\n";

#[tokio::test]
async fn what_a_receiver_asks_is_there_already_and_what_the_copy_has_comes_from_it() {
    let mut scene = Scene::new(Some(level(END))).await;
    let file = scene.file();
    scene.asked_ahead(END, &history(HISTORY)).await;
    let receiver = &mut scene.receiver;
    receiver.kinds("TDCZ").await;
    receiver.asks("TIMELINE_HISTORY 2").await;
    receiver.kinds("TDCZ").await;
    // The receiver's own timeline ended at the local WAL end.
    receiver.asks(ONE).await;
    receiver.kinds("Wc").await;
    receiver.says(&wire::copied()).await;
    receiver.kinds("TDCCZ").await;
    scene.goes_on(&file).await;
    // Standby feedback is forwarded unchanged.
    let status = wire::frame(b'd', b"r and what it has flushed");
    scene.receiver.says(&status).await;
    let heard = scene.upstream.hears().await.unwrap();
    assert_eq!(heard.whole(), &status[..]);
    scene.ended().await.unwrap();
}

/// The receiver is already running when the upstream starts to serve, and learns the end of its own
/// timeline before the upstream responds.
#[tokio::test]
async fn a_receiver_may_come_before_its_upstream_serves() {
    let mut scene = Scene::early().await;
    let file = scene.file();
    for _ in 0..2 {
        scene.receiver.asks("IDENTIFY_SYSTEM").await;
        let identity = [scene.receiver.hears().await, scene.receiver.hears().await];
        let row = identity[1].as_ref().and_then(|row| wire::row(row.whole()));
        assert_eq!(row, Some((b"7".to_vec(), b"1".to_vec())));
        scene.receiver.kinds("CZ").await;
    }
    scene.receiver.asks(ONE).await;
    scene.nobody_hears().await;

    scene.way.level.set(Some(level(END))).unwrap();
    scene.receiver.kinds("Wc").await;
    scene.receiver.says(&wire::copied()).await;
    scene.receiver.kinds("TDCCZ").await;
    scene.receiver.asks("TIMELINE_HISTORY 2").await;
    scene.ahead(END, &history(HISTORY)).await;
    scene.receiver.kinds("TDCZ").await;
    scene.goes_on(&file).await;

    // The next receiver starts on the new timeline, so its `IDENTIFY_SYSTEM` must reach the
    // upstream.
    let (mut scene, _) = scene.another().await;
    scene.receiver.asks("IDENTIFY_SYSTEM").await;
    scene.upstream.is_asked("IDENTIFY_SYSTEM").await;
    scene.ended().await.unwrap_err();
}

/// The receiver has learned that a new timeline starts at the local WAL end, but must not get that
/// timeline's history.
#[tokio::test]
async fn a_fork_elsewhere_gives_nothing_to_a_receiver_that_came_early() {
    let mut scene = Scene::early().await;
    scene.file();
    scene.receiver.asks(ONE).await;
    scene.way.level.set(Some(level(END))).unwrap();
    scene.receiver.kinds("Wc").await;
    scene.receiver.says(&wire::copied()).await;
    scene.receiver.kinds("TDCCZ").await;
    scene.receiver.asks("TIMELINE_HISTORY 2").await;
    scene.ahead(END, &history("1\t0/3004E28\tx\n")).await;
    assert_eq!(scene.receiver.hears().await, None);
    scene.ended().await.unwrap_err();
}

/// The expected upstream serves, but its timeline starts after the local WAL end, so the standby is
/// missing WAL.
#[tokio::test]
async fn a_receiver_that_came_early_is_sent_what_its_copy_lacks() {
    let mut scene = Scene::early().await;
    let file = scene.file();
    scene.receiver.asks("IDENTIFY_SYSTEM").await;
    scene.receiver.kinds("TDCZ").await;
    scene.receiver.asks(ONE).await;
    scene.nobody_hears().await;
    let lacks = Level {
        begins: None,
        ..level(END)
    };
    scene.way.level.set(Some(lacks)).unwrap();
    let rest = format!(
        "START_REPLICATION SLOT \"s_2\" {} TIMELINE 1",
        wal::show_lsn(END)
    );
    scene.upstream.is_asked(&rest).await;
    scene.receiver.kinds("W").await;
    assert_eq!(
        scene.receiver.piece().await,
        (BEGIN, file[..20_000].to_vec())
    );
    scene.upstream.says(&wire::copying()).await;
    scene.ended().await.unwrap();
}

#[tokio::test]
async fn at_a_files_boundary_the_whole_file_is_the_copys_or_nothing() {
    for begins in [BEGIN, BEGIN + SIZE] {
        let asks = wal::show_lsn(begins);
        let mut scene = Scene::new(Some(level(BEGIN + SIZE))).await;
        let file = scene.file();
        let forked = history("1\t0/3010000\tx\n");
        scene.asked_ahead(BEGIN + SIZE, &forked).await;
        scene.receiver.kinds("TDCZ").await;
        let start = format!("START_REPLICATION {asks} TIMELINE 2");
        scene.receiver.asks(&start).await;
        scene.receiver.kinds("W").await;
        if begins == BEGIN {
            assert_eq!(scene.receiver.piece().await, (BEGIN, file));
        }
        scene.upstream.says(&wire::copying()).await;
        let piece = wire::piece(BEGIN + SIZE, BEGIN + SIZE + 1, b"x");
        scene.upstream.says(&piece).await;
        assert_eq!(
            scene.receiver.piece().await,
            (BEGIN + SIZE, b"x".to_vec()),
            "{asks}"
        );
        scene.ended().await.unwrap();
    }
}

/// The failover protocol considers the local WAL a prefix of the upstream's, but PostgreSQL's
/// history disagrees. No local WAL may be sent ahead of the upstream's.
#[tokio::test]
async fn a_fork_elsewhere_gives_a_receiver_nothing_and_the_next_goes_without_this() {
    for text in [
        "1\t0/3004E28\tx\n",
        "2\t0/3004E20\tx\n",
        "1\t0/3004E20\tx\n3\t0/3004E28\tx\n",
        "not a history",
        "",
    ] {
        let mut scene = Scene::new(Some(level(END))).await;
        scene.file();
        scene.asked_ahead(END, &history(text)).await;
        assert_eq!(scene.receiver.hears().await, None, "{text:?}");
        let (mut scene, ended) = scene.another().await;
        ended.unwrap_err();
        scene.receiver.asks("IDENTIFY_SYSTEM").await;
        scene.upstream.is_asked("IDENTIFY_SYSTEM").await;
        scene.upstream.says(&identity()).await;
        scene.receiver.kinds("TDCZ").await;
        scene.receiver.asks(ONE).await;
        scene.upstream.is_asked(ONE).await;
        scene.ended().await.unwrap();
    }
}

#[tokio::test]
async fn a_history_that_is_refused_is_no_history() {
    let mut scene = Scene::new(Some(level(END))).await;
    scene.file();
    scene.asked_ahead(END, &refusal()).await;
    assert_eq!(scene.receiver.hears().await, None);
    let why = scene.ended().await.unwrap_err();
    assert!(why.to_string().contains("no timeline history"), "{why:#}");
}

#[tokio::test]
async fn a_stream_that_is_refused_ends_with_the_upstreams_own_words() {
    let mut scene = Scene::new(Some(level(END))).await;
    scene.file();
    scene.asked_ahead(END, &history(HISTORY)).await;
    scene.receiver.kinds("TDCZ").await;
    scene.receiver.asks(TWO).await;
    scene.receiver.kinds("W").await;
    scene.receiver.piece().await;
    scene.upstream.says(&refusal()).await;
    let refused = scene.receiver.hears().await.unwrap();
    assert_eq!(refused.words(), "requested WAL is gone");
    assert_eq!(scene.receiver.hears().await, None);
    let why = scene.ended().await.unwrap_err();
    assert!(why.to_string().contains("requested WAL is gone"), "{why:#}");
}

/// PostgreSQL recycles segments, so the bytes after the received WAL are stale. In this test,
/// everything from the second page on is stale.
#[tokio::test]
async fn what_a_file_held_before_never_becomes_a_part_of_the_log() {
    let mut scene = Scene::new(Some(level(END))).await;
    write_file(scene.folder.path(), BEGIN - SIZE);
    scene.asked_ahead(END, &history(HISTORY)).await;
    scene.receiver.kinds("TDCZ").await;
    scene.receiver.asks(TWO).await;
    scene.receiver.kinds("W").await;
    assert_eq!(scene.receiver.hears().await, None, "no stale WAL is sent");
    let (mut scene, ended) = scene.another().await;
    let why = ended.unwrap_err();
    assert!(why.to_string().contains("is incomplete before"), "{why:#}");
    // The next receiver gets the whole segment from the upstream.
    scene.receiver.asks(TWO).await;
    scene.upstream.is_asked(TWO).await;
    scene.ended().await.unwrap();
}

#[tokio::test]
async fn a_copy_without_the_file_is_sent_all_of_it() {
    let mut scene = Scene::new(Some(level(END))).await;
    scene.asked_ahead(END, &history(HISTORY)).await;
    scene.receiver.kinds("TDCZ").await;
    scene.receiver.asks(TWO).await;
    assert_eq!(scene.receiver.hears().await, None);
    let (mut scene, ended) = scene.another().await;
    ended.unwrap_err();
    scene.receiver.asks(TWO).await;
    scene.upstream.is_asked(TWO).await;
    scene.ended().await.unwrap();
}

#[tokio::test]
async fn an_upstream_that_is_promoted_is_asked_for_the_rest_at_once() {
    let mut scene = Scene::new(None).await;
    let file = scene.file();
    scene.streams(ONE).await;
    let Scene {
        receiver, upstream, ..
    } = &mut scene;
    let pieces = wire::piece(BEGIN, END, &file[..20_000]);
    upstream.says(&pieces).await;
    receiver.kinds("d").await;
    upstream.says(&wire::copied()).await;
    receiver.kinds("c").await;
    // Pending feedback is forwarded before CopyDone.
    receiver.says(&wire::frame(b'd', b"r flushed")).await;
    receiver.says(&wire::copied()).await;
    upstream.kinds("dc").await;
    upstream.says(&wire::succeeded(2, END)).await;
    // The receiver gets this before the upstream has responded to the pipelined commands.
    receiver.kinds("TDCCZ").await;
    scene.ahead(END, &history(HISTORY)).await;
    scene.goes_on(&file).await;
    scene.ended().await.unwrap();
}

#[tokio::test]
async fn a_receiver_that_wants_no_more_ends_its_way() {
    let mut scene = Scene::new(None).await;
    scene.streams(ONE).await;
    scene.receiver.says(&wire::copied()).await;
    scene.upstream.kinds("c").await;
    assert_eq!(scene.receiver.hears().await, None);
    scene.ended().await.unwrap();
}

#[tokio::test]
async fn nothing_goes_a_way_that_was_closed() {
    let mut scene = Scene::new(None).await;
    scene.streams(ONE).await;
    scene.way.closed.store(true, Ordering::SeqCst);
    // In particular, acknowledgments must not be forwarded.
    scene.receiver.says(&wire::frame(b'd', b"r flushed")).await;
    assert_eq!(scene.upstream.hears().await, None);
    let (mut scene, ended) = scene.another().await;
    ended.unwrap();
    scene.receiver.asks("IDENTIFY_SYSTEM").await;
    assert_eq!(scene.upstream.hears().await, None);
    scene.ended().await.unwrap();
}

#[tokio::test]
async fn a_receiver_that_asks_for_something_else_is_not_given_what_was_asked_ahead() {
    for other in [
        "START_REPLICATION 0/3010000 TIMELINE 2",
        "START_REPLICATION 0/3000000 TIMELINE 3",
        "TIMELINE_HISTORY 3",
        "BASE_BACKUP",
    ] {
        let mut scene = Scene::new(Some(level(END))).await;
        scene.file();
        scene.asked_ahead(END, &history(HISTORY)).await;
        scene.receiver.kinds("TDCZ").await;
        scene.receiver.asks(other).await;
        assert_eq!(scene.receiver.hears().await, None, "{other}");
        scene.ended().await.unwrap_err();
    }
}

#[test]
fn what_an_upstream_is_asked_ahead_is_what_it_goes_on_with() {
    let eras = |all: &[(u32, Lsn)]| {
        let era = |(term, (timeline, start)): (u64, &(u32, Lsn))| Era {
            term,
            timeline: *timeline,
            start: *start,
        };
        (1..).zip(all).map(era).collect::<Vec<_>>()
    };
    let begins = |all: &[(u32, Lsn)]| Level::of(&eras(all), END).map(|l| (l.timeline, l.begins));
    assert_eq!(begins(&[(1, 0), (2, END)]), Some((1, Some(2))));
    assert_eq!(begins(&[(1, 0)]), Some((1, None)));
    assert_eq!(begins(&[(1, 0), (2, END + 8)]), Some((1, None)));
    // The upstream has started yet another timeline, or has not been promoted yet.
    assert_eq!(begins(&[(1, 0), (2, END), (3, END + 8)]), None);
    assert_eq!(begins(&[(1, 0), (0, END)]), None);
    assert_eq!(begins(&[(0, 0)]), None);
}
