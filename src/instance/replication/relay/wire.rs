//! Encodes and decodes the subset of PostgreSQL's wire protocol that the relay needs.
//!
//! See "Message Formats" and "Streaming Replication Protocol" in PostgreSQL's documentation. The
//! formats are the same in versions 15 to 18. Frames longer than [`MAX_FRAME_SIZE`] are rejected
//! before they are buffered.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use jiff::Timestamp;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::postgres::wal;
use domicile_failover::Lsn;

/// Limits a single frame, not the stream. The largest expected frame is a timeline history.
pub const LIMIT: usize = 4 << 20;
/// Maximum bytes of WAL per XLogData message.
pub const CHUNK: usize = 128 << 10;

/// PostgreSQL's epoch (2000-01-01), in microseconds of Unix time.
const EPOCH: i64 = 946_684_800_000_000;

/// A raw protocol message, including its type byte and length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame(Bytes);

impl Frame {
    /// Returns the message type byte.
    pub fn kind(&self) -> u8 {
        self.0.first().copied().unwrap_or_default()
    }

    /// Returns the message without its header.
    pub fn body(&self) -> &[u8] {
        self.0.get(5..).unwrap_or_default()
    }

    /// Returns the message including its header.
    pub fn whole(&self) -> &[u8] {
        &self.0
    }

    /// Returns the message field of an ErrorResponse.
    pub fn words(&self) -> String {
        let mut rest = self.body();
        while let Some((kind, tail)) = rest.split_first() {
            let (field, tail) = text(tail);
            if *kind == b'M' {
                return field.to_owned();
            }
            rest = tail;
        }
        "error response without a message".to_owned()
    }
}

/// Splits off a NUL-terminated string, and returns it with the remaining bytes.
fn text(bytes: &[u8]) -> (&str, &[u8]) {
    let end = bytes.iter().position(|b| *b == 0).unwrap_or(bytes.len());
    let (text, rest) = bytes.split_at(end);
    (
        std::str::from_utf8(text).unwrap_or_default(),
        rest.get(1..).unwrap_or_default(),
    )
}

/// Reads the next frame, or returns `None` at EOF. Cancel safe.
pub async fn next(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> io::Result<Option<Frame>> {
    while !whole(buffer, 1)? {
        if stream.read_buf(buffer).await? == 0 {
            return ended(buffer);
        }
    }
    let length = 1 + length(buffer, 1).unwrap_or_default();
    Ok(Some(Frame(buffer.split_to(length).freeze())))
}

/// Reads and discards a client's startup packet, which has no type byte.
pub async fn greeting(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> io::Result<()> {
    while !whole(buffer, 0)? {
        if stream.read_buf(buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    buffer.advance(length(buffer, 0).unwrap_or_default());
    Ok(())
}

fn ended<T>(buffer: &BytesMut) -> io::Result<Option<T>> {
    if buffer.is_empty() {
        Ok(None)
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// Reads the length field at `offset`. The length includes the field itself.
fn length(buffer: &[u8], at: usize) -> Option<usize> {
    let field = buffer.get(at..)?.first_chunk::<4>()?;
    usize::try_from(u32::from_be_bytes(*field)).ok()
}

fn whole(buffer: &BytesMut, header: usize) -> io::Result<bool> {
    let Some(length) = length(buffer, header) else {
        return Ok(false);
    };
    if !(4..=LIMIT).contains(&length) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("invalid frame length of {length} bytes; the limit is {LIMIT}"),
        ));
    }
    Ok(buffer.len() >= header + length)
}

/// A replication command from a WAL receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Identify,
    History(u32),
    Start {
        at: Lsn,
        timeline: u32,
    },
    /// Any other command, including a malformed one.
    Other,
}

pub fn command(text: &str) -> Command {
    let mut words = text
        .trim_end_matches(['\0', ';'])
        .split_whitespace()
        .peekable();
    match words.next() {
        Some("IDENTIFY_SYSTEM") => Command::Identify,
        Some("TIMELINE_HISTORY") => words
            .next()
            .and_then(|n| n.parse().ok())
            .map_or(Command::Other, Command::History),
        Some("START_REPLICATION") => start(words).unwrap_or(Command::Other),
        _ => Command::Other,
    }
}

fn start<'a>(words: impl Iterator<Item = &'a str>) -> Option<Command> {
    let mut words = words.peekable();
    if words.next_if_eq(&"SLOT").is_some() {
        words.next()?;
    }
    let _ = words.next_if_eq(&"PHYSICAL");
    let at = wal::parse_lsn(words.next()?)?;
    if words.next()? != "TIMELINE" {
        return None;
    }
    let timeline = words.next()?.parse().ok()?;
    Some(Command::Start { at, timeline })
}

/// Encodes a simple Query message.
pub fn query(command: &str) -> Bytes {
    let mut body = BytesMut::from(command);
    body.put_u8(0);
    frame(b'Q', &body)
}

/// Encodes the startup packet of a physical replication connection.
pub fn startup(user: &str, name: &str) -> Bytes {
    let mut body = BytesMut::new();
    body.put_u32(3 << 16);
    for (key, value) in [
        ("user", user),
        // Physical replication ignores the database, but poolers and old servers require one.
        ("database", "replication"),
        ("replication", "true"),
        ("application_name", name),
    ] {
        for word in [key, value] {
            body.put_slice(word.as_bytes());
            body.put_u8(0);
        }
    }
    body.put_u8(0);
    let mut all = BytesMut::new();
    all.put_u32(u32::try_from(body.len() + 4).unwrap_or(u32::MAX));
    all.put_slice(&body);
    all.freeze()
}

/// The SSLRequest packet.
pub const TLS: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// Encodes a message with the type byte `kind`.
pub fn frame(kind: u8, body: &[u8]) -> Bytes {
    let mut all = BytesMut::with_capacity(5 + body.len());
    all.put_u8(kind);
    all.put_u32(u32::try_from(body.len() + 4).unwrap_or(u32::MAX));
    all.put_slice(body);
    all.freeze()
}

/// Encodes the response to a startup packet: AuthenticationOk, the given ParameterStatus messages,
/// and ReadyForQuery.
pub fn welcome(parameters: &[u8]) -> Bytes {
    let mut all = BytesMut::from(&frame(b'R', &[0; 4])[..]);
    all.put_slice(parameters);
    all.put_slice(&frame(b'Z', b"I"));
    all.freeze()
}

/// Encodes CopyBothResponse, which starts a WAL stream.
pub fn copying() -> Bytes {
    frame(b'W', &[0; 3])
}

/// Encodes CopyDone, which ends a WAL stream.
pub fn copied() -> Bytes {
    frame(b'c', &[])
}

/// Encodes the result that follows CopyDone: the timeline ended at `lsn`, where `next_timeline`
/// starts.
pub fn succeeded(next: u32, at: Lsn) -> Bytes {
    let (next, at) = (next.to_string(), wal::show_lsn(at));
    let row = [
        ("next_tli", NUMBER, Some(&next[..])),
        ("next_tli_startpos", TEXT, Some(&at[..])),
    ];
    rows(&row, &["START_STREAMING", "START_REPLICATION"])
}

/// Encodes the response to `IDENTIFY_SYSTEM`.
pub fn identity(system: &str, timeline: u32, at: Lsn) -> Bytes {
    let (timeline, at) = (timeline.to_string(), wal::show_lsn(at));
    let row = [
        ("systemid", TEXT, Some(system)),
        ("timeline", NUMBER, Some(&timeline[..])),
        ("xlogpos", TEXT, Some(&at[..])),
        ("dbname", TEXT, None),
    ];
    rows(&row, &["IDENTIFY_SYSTEM"])
}

/// A column's type OID and size.
type Type = (u32, i16);
const NUMBER: Type = (20, 8);
const TEXT: Type = (25, -1);

/// Encodes a single-row result, followed by a CommandComplete for each of `command_tags` and
/// ReadyForQuery.
fn rows(row: &[(&str, Type, Option<&str>)], done: &[&str]) -> Bytes {
    let count = u16::try_from(row.len()).unwrap_or_default();
    let (mut columns, mut values) = (BytesMut::new(), BytesMut::new());
    columns.put_u16(count);
    values.put_u16(count);
    for (name, (of, size), value) in row {
        columns.put_slice(name.as_bytes());
        columns.put_u8(0);
        columns.put_u32(0);
        columns.put_u16(0);
        columns.put_u32(*of);
        columns.put_i16(*size);
        columns.put_i32(-1);
        columns.put_u16(0);
        let length = value.map(|v| i32::try_from(v.len()).unwrap_or_default());
        values.put_i32(length.unwrap_or(-1));
        values.put_slice(value.unwrap_or_default().as_bytes());
    }
    let mut all = BytesMut::from(&frame(b'T', &columns)[..]);
    all.put_slice(&frame(b'D', &values));
    for words in done {
        let mut words = BytesMut::from(*words);
        words.put_u8(0);
        all.put_slice(&frame(b'C', &words));
    }
    all.put_slice(&frame(b'Z', b"I"));
    all.freeze()
}

/// Encodes an XLogData message with the WAL from `lsn`. `end` is the end of WAL on the server.
pub fn piece(at: Lsn, end: Lsn, bytes: &[u8]) -> Bytes {
    let mut body = BytesMut::with_capacity(25 + bytes.len());
    body.put_u8(b'w');
    body.put_u64(at);
    body.put_u64(end);
    body.put_i64(Timestamp::now().as_microsecond() - EPOCH);
    body.put_slice(bytes);
    frame(b'd', &body)
}

/// Returns the first two columns of a single-row response, such as the name and content of a
/// history file, or the next timeline and its start LSN.
pub fn row(answer: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut rest = answer;
    while let Some((kind, tail)) = rest.split_first() {
        let length = length(tail, 0)?;
        let (body, after) = (tail.get(4..length)?, tail.get(length..)?);
        if *kind == b'D' {
            let (first, rest) = column(body.get(2..)?)?;
            let (second, _) = column(rest)?;
            return Some((first.to_vec(), second.to_vec()));
        }
        rest = after;
    }
    None
}

fn column(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = length(bytes, 0).filter(|n| *n <= LIMIT)?;
    Some((bytes.get(4..4 + length)?, bytes.get(4 + length..)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(mut bytes: &[u8]) -> Vec<Frame> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let mut buffer = BytesMut::new();
        let mut all = Vec::new();
        while let Some(frame) = runtime.block_on(next(&mut bytes, &mut buffer)).unwrap() {
            all.push(frame);
        }
        all
    }

    #[test]
    fn a_receivers_commands_are_understood() {
        let start = |at, timeline| Command::Start { at, timeline };
        for (text, is) in [
            ("IDENTIFY_SYSTEM\0", Command::Identify),
            ("TIMELINE_HISTORY 7", Command::History(7)),
            (
                "START_REPLICATION 1/3000000 TIMELINE 2",
                start(0x1_0300_0000, 2),
            ),
            (
                "START_REPLICATION SLOT \"s_2\" 0/4000000 TIMELINE 3\0",
                start(0x400_0000, 3),
            ),
            (
                "START_REPLICATION PHYSICAL 0/4000000 TIMELINE 3",
                start(0x400_0000, 3),
            ),
            ("START_REPLICATION 0/4000000", Command::Other),
            ("SHOW wal_segment_size", Command::Other),
            ("TIMELINE_HISTORY x", Command::Other),
            ("", Command::Other),
        ] {
            assert_eq!(command(text), is, "{text}");
        }
    }

    #[test]
    fn what_is_answered_here_is_whole_frames() {
        let kinds = |bytes: &[u8]| -> String {
            frames(bytes).iter().map(|f| char::from(f.kind())).collect()
        };
        let parameter = frame(b'S', b"server_version\x0017.2\0");
        assert_eq!(kinds(&welcome(&parameter)), "RSZ");
        assert_eq!(kinds(&succeeded(3, 0x300_0028)), "TDCCZ");
        assert_eq!(kinds(&[copying(), copied()].concat()), "Wc");
        let data = &frames(&piece(0x300_0000, 0x300_0028, b"abc"))[0];
        assert_eq!((data.kind(), data.body().len()), (b'd', 28));
        assert!(data.body().ends_with(b"abc"));
        // Two columns, like the name and content of a history file.
        assert_eq!(
            row(&succeeded(3, 0x300_0028)),
            Some((b"3".to_vec(), b"0/3000028".to_vec()))
        );
        assert_eq!(kinds(&identity("7", 3, 0x300_0028)), "TDCZ");
        let (system, timeline) = row(&identity("7", 3, 0x300_0028)).unwrap();
        assert_eq!((&system[..], &timeline[..]), (&b"7"[..], &b"3"[..]));
        assert_eq!(row(&copied()), None);
        assert_eq!(row(b"D\0\0\0"), None);
    }

    #[test]
    fn a_length_is_not_believed() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        for (wire, kind) in [
            (&b"Q\xff\xff\xff\xff"[..], io::ErrorKind::InvalidData),
            (b"Q\0\0\0\x03", io::ErrorKind::InvalidData),
            (b"Q\0\0\0\x09ab", io::ErrorKind::UnexpectedEof),
        ] {
            let mut wire = wire;
            let read = runtime.block_on(next(&mut wire, &mut BytesMut::new()));
            assert_eq!(read.unwrap_err().kind(), kind);
        }
        let error = frame(b'E', b"SFATAL\0C57P01\0Mterminating\0\0");
        assert_eq!(frames(&error)[0].words(), "terminating");
    }
}
