//! Encodes and decodes the subset of PostgreSQL's wire protocol that the relay (a standby's local
//! proxy for replication from a distant instance) needs.
//!
//! See "Message Formats" and "Streaming Replication Protocol" in PostgreSQL's documentation. The
//! formats are the same in versions 15 to 19. Frames longer than [`MAX_FRAME_SIZE`] are rejected
//! before they are buffered.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use jiff::Timestamp;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use domicile_failover::Lsn;
use domicile_shared::lsn::{format_lsn, parse_lsn};
use domicile_shared::postgres::pinned::REPLICATION_OPTIONS;

/// Limits a single frame, not the stream. The largest expected frame is a timeline history.
pub const MAX_FRAME_SIZE: usize = 4 << 20;
/// Maximum bytes of WAL per XLogData message.
pub const WAL_CHUNK_SIZE: usize = 128 << 10;

/// PostgreSQL's epoch (2000-01-01), in microseconds of Unix time.
const POSTGRES_EPOCH_MICROS: i64 = 946_684_800_000_000;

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
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the message field of an ErrorResponse.
    pub fn error_message(&self) -> String {
        let mut rest = self.body();
        while let Some((kind, tail)) = rest.split_first() {
            let (field, tail) = split_cstring(tail);
            if *kind == b'M' {
                return field.to_owned();
            }
            rest = tail;
        }
        "error response without a message".to_owned()
    }
}

/// Splits off a NUL-terminated string, and returns it with the remaining bytes.
fn split_cstring(bytes: &[u8]) -> (&str, &[u8]) {
    let end = bytes.iter().position(|b| *b == 0).unwrap_or(bytes.len());
    let (text, rest) = bytes.split_at(end);
    (
        std::str::from_utf8(text).unwrap_or_default(),
        rest.get(1..).unwrap_or_default(),
    )
}

/// Reads the next frame, or returns `None` at EOF. Cancel safe.
pub async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> io::Result<Option<Frame>> {
    while !has_complete_frame(buffer, 1)? {
        if stream.read_buf(buffer).await? == 0 {
            return check_clean_eof(buffer);
        }
    }
    let length = 1 + read_length(buffer, 1).unwrap_or_default();
    Ok(Some(Frame(buffer.split_to(length).freeze())))
}

/// Reads and discards a client's startup packet, which has no type byte.
pub async fn skip_startup_packet(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> io::Result<()> {
    while !has_complete_frame(buffer, 0)? {
        if stream.read_buf(buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    buffer.advance(read_length(buffer, 0).unwrap_or_default());
    Ok(())
}

fn check_clean_eof<T>(buffer: &BytesMut) -> io::Result<Option<T>> {
    if buffer.is_empty() {
        Ok(None)
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// Reads the length field at `offset`. The length includes the field itself.
fn read_length(buffer: &[u8], offset: usize) -> Option<usize> {
    let field = buffer.get(offset..)?.first_chunk::<4>()?;
    usize::try_from(u32::from_be_bytes(*field)).ok()
}

fn has_complete_frame(buffer: &BytesMut, length_offset: usize) -> io::Result<bool> {
    let Some(length) = read_length(buffer, length_offset) else {
        return Ok(false);
    };
    if !(4..=MAX_FRAME_SIZE).contains(&length) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("invalid frame length of {length} bytes; the limit is {MAX_FRAME_SIZE}"),
        ));
    }
    Ok(buffer.len() >= length_offset + length)
}

/// A replication command from a WAL receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicationCommand {
    IdentifySystem,
    TimelineHistory(u32),
    StartReplication {
        lsn: Lsn,
        timeline: u32,
    },
    /// Any other command, including a malformed one.
    Other,
}

pub fn parse_command(text: &str) -> ReplicationCommand {
    let mut tokens = text
        .trim_end_matches(['\0', ';'])
        .split_whitespace()
        .peekable();
    match tokens.next() {
        Some("IDENTIFY_SYSTEM") => ReplicationCommand::IdentifySystem,
        Some("TIMELINE_HISTORY") => tokens.next().and_then(|n| n.parse().ok()).map_or(
            ReplicationCommand::Other,
            ReplicationCommand::TimelineHistory,
        ),
        Some("START_REPLICATION") => {
            parse_start_replication(tokens).unwrap_or(ReplicationCommand::Other)
        }
        _ => ReplicationCommand::Other,
    }
}

fn parse_start_replication<'a>(
    tokens: impl Iterator<Item = &'a str>,
) -> Option<ReplicationCommand> {
    let mut tokens = tokens.peekable();
    if tokens.next_if_eq(&"SLOT").is_some() {
        tokens.next()?;
    }
    let _ = tokens.next_if_eq(&"PHYSICAL");
    let lsn = parse_lsn(tokens.next()?)?;
    if tokens.next()? != "TIMELINE" {
        return None;
    }
    let timeline = tokens.next()?.parse().ok()?;
    Some(ReplicationCommand::StartReplication { lsn, timeline })
}

/// Encodes a simple Query message.
pub fn encode_query(command: &str) -> Bytes {
    let mut body = BytesMut::from(command);
    body.put_u8(0);
    encode_frame(b'Q', &body)
}

/// Encodes the startup packet of a physical replication connection.
pub fn encode_startup(user: &str, application_name: &str) -> Bytes {
    let mut body = BytesMut::new();
    body.put_u32(3 << 16);
    for (key, value) in [
        ("user", user),
        // Physical replication ignores the database, but poolers and old servers require one.
        ("database", "replication"),
        ("replication", "true"),
        ("application_name", application_name),
        ("options", REPLICATION_OPTIONS),
    ] {
        for text in [key, value] {
            body.put_slice(text.as_bytes());
            body.put_u8(0);
        }
    }
    body.put_u8(0);
    let mut bytes = BytesMut::new();
    bytes.put_u32(u32::try_from(body.len() + 4).unwrap_or(u32::MAX));
    bytes.put_slice(&body);
    bytes.freeze()
}

/// The SSLRequest packet.
pub const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// Encodes a message with the type byte `kind`.
pub fn encode_frame(kind: u8, body: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(5 + body.len());
    bytes.put_u8(kind);
    bytes.put_u32(u32::try_from(body.len() + 4).unwrap_or(u32::MAX));
    bytes.put_slice(body);
    bytes.freeze()
}

/// Encodes the response to a startup packet: AuthenticationOk, the given ParameterStatus messages,
/// and ReadyForQuery.
pub fn encode_startup_response(parameters: &[u8]) -> Bytes {
    let mut bytes = BytesMut::from(&encode_frame(b'R', &[0; 4])[..]);
    bytes.put_slice(parameters);
    bytes.put_slice(&encode_frame(b'Z', b"I"));
    bytes.freeze()
}

/// Encodes CopyBothResponse, which starts a WAL stream.
pub fn encode_copy_both() -> Bytes {
    encode_frame(b'W', &[0; 3])
}

/// Encodes CopyDone, which ends a WAL stream.
pub fn encode_copy_done() -> Bytes {
    encode_frame(b'c', &[])
}

/// Encodes the result that follows CopyDone: the timeline ended at `lsn`, where `next_timeline`
/// starts.
pub fn encode_end_of_timeline(next_timeline: u32, lsn: Lsn) -> Bytes {
    let (next_timeline, lsn) = (next_timeline.to_string(), format_lsn(lsn));
    let row = [
        ("next_tli", INT8, Some(&next_timeline[..])),
        ("next_tli_startpos", TEXT, Some(&lsn[..])),
    ];
    encode_row_response(&row, &["START_STREAMING", "START_REPLICATION"])
}

/// Encodes the response to `IDENTIFY_SYSTEM`.
pub fn encode_identify_system(system_identifier: &str, timeline: u32, lsn: Lsn) -> Bytes {
    let (timeline, lsn) = (timeline.to_string(), format_lsn(lsn));
    let row = [
        ("systemid", TEXT, Some(system_identifier)),
        ("timeline", INT8, Some(&timeline[..])),
        ("xlogpos", TEXT, Some(&lsn[..])),
        ("dbname", TEXT, None),
    ];
    encode_row_response(&row, &["IDENTIFY_SYSTEM"])
}

/// A column's type OID and size.
type ColumnType = (u32, i16);
const INT8: ColumnType = (20, 8);
const TEXT: ColumnType = (25, -1);

/// Encodes a single-row result, followed by a CommandComplete for each of `command_tags` and
/// ReadyForQuery.
fn encode_row_response(row: &[(&str, ColumnType, Option<&str>)], command_tags: &[&str]) -> Bytes {
    let count = u16::try_from(row.len()).unwrap_or_default();
    let (mut columns, mut values) = (BytesMut::new(), BytesMut::new());
    columns.put_u16(count);
    values.put_u16(count);
    for (name, (type_oid, size), value) in row {
        columns.put_slice(name.as_bytes());
        columns.put_u8(0);
        columns.put_u32(0);
        columns.put_u16(0);
        columns.put_u32(*type_oid);
        columns.put_i16(*size);
        columns.put_i32(-1);
        columns.put_u16(0);
        let length = value.map(|v| i32::try_from(v.len()).unwrap_or_default());
        values.put_i32(length.unwrap_or(-1));
        values.put_slice(value.unwrap_or_default().as_bytes());
    }
    let mut bytes = BytesMut::from(&encode_frame(b'T', &columns)[..]);
    bytes.put_slice(&encode_frame(b'D', &values));
    for tag in command_tags {
        let mut tag = BytesMut::from(*tag);
        tag.put_u8(0);
        bytes.put_slice(&encode_frame(b'C', &tag));
    }
    bytes.put_slice(&encode_frame(b'Z', b"I"));
    bytes.freeze()
}

/// Encodes an XLogData message with the WAL from `lsn`. `end` is the end of WAL on the server.
pub fn encode_xlog_data(lsn: Lsn, end: Lsn, bytes: &[u8]) -> Bytes {
    let mut body = BytesMut::with_capacity(25 + bytes.len());
    body.put_u8(b'w');
    body.put_u64(lsn);
    body.put_u64(end);
    body.put_i64(Timestamp::now().as_microsecond() - POSTGRES_EPOCH_MICROS);
    body.put_slice(bytes);
    encode_frame(b'd', &body)
}

/// Returns the first two columns of a single-row response, such as the name and content of a
/// history file, or the next timeline and its start LSN.
pub fn parse_first_two_columns(response: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut rest = response;
    while let Some((kind, tail)) = rest.split_first() {
        let length = read_length(tail, 0)?;
        let (body, after) = (tail.get(4..length)?, tail.get(length..)?);
        if *kind == b'D' {
            let (first, rest) = split_column(body.get(2..)?)?;
            let (second, _) = split_column(rest)?;
            return Some((first.to_vec(), second.to_vec()));
        }
        rest = after;
    }
    None
}

fn split_column(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = read_length(bytes, 0).filter(|n| *n <= MAX_FRAME_SIZE)?;
    Some((bytes.get(4..4 + length)?, bytes.get(4 + length..)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all_frames(mut bytes: &[u8]) -> Vec<Frame> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let mut buffer = BytesMut::new();
        let mut frames = Vec::new();
        while let Some(frame) = runtime
            .block_on(read_frame(&mut bytes, &mut buffer))
            .unwrap()
        {
            frames.push(frame);
        }
        frames
    }

    #[test]
    fn parses_replication_commands() {
        let start = |lsn, timeline| ReplicationCommand::StartReplication { lsn, timeline };
        for (text, expected) in [
            ("IDENTIFY_SYSTEM\0", ReplicationCommand::IdentifySystem),
            ("TIMELINE_HISTORY 7", ReplicationCommand::TimelineHistory(7)),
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
            ("START_REPLICATION 0/4000000", ReplicationCommand::Other),
            ("SHOW wal_segment_size", ReplicationCommand::Other),
            ("TIMELINE_HISTORY x", ReplicationCommand::Other),
            ("", ReplicationCommand::Other),
        ] {
            assert_eq!(parse_command(text), expected, "{text}");
        }
    }

    #[test]
    fn encodes_well_formed_responses() {
        let kinds = |bytes: &[u8]| -> String {
            read_all_frames(bytes)
                .iter()
                .map(|f| char::from(f.kind()))
                .collect()
        };
        let parameter = encode_frame(b'S', b"server_version\x0017.2\0");
        assert_eq!(kinds(&encode_startup_response(&parameter)), "RSZ");
        assert_eq!(kinds(&encode_end_of_timeline(3, 0x300_0028)), "TDCCZ");
        assert_eq!(
            kinds(&[encode_copy_both(), encode_copy_done()].concat()),
            "Wc"
        );
        let data = &read_all_frames(&encode_xlog_data(0x300_0000, 0x300_0028, b"abc"))[0];
        assert_eq!((data.kind(), data.body().len()), (b'd', 28));
        assert!(data.body().ends_with(b"abc"));
        // Two columns, like the name and content of a history file.
        assert_eq!(
            parse_first_two_columns(&encode_end_of_timeline(3, 0x300_0028)),
            Some((b"3".to_vec(), b"0/3000028".to_vec()))
        );
        assert_eq!(kinds(&encode_identify_system("7", 3, 0x300_0028)), "TDCZ");
        let (system, timeline) =
            parse_first_two_columns(&encode_identify_system("7", 3, 0x300_0028)).unwrap();
        assert_eq!((&system[..], &timeline[..]), (&b"7"[..], &b"3"[..]));
        assert_eq!(parse_first_two_columns(&encode_copy_done()), None);
        assert_eq!(parse_first_two_columns(b"D\0\0\0"), None);
    }

    #[test]
    fn rejects_invalid_frame_lengths() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        for (input, kind) in [
            (&b"Q\xff\xff\xff\xff"[..], io::ErrorKind::InvalidData),
            (b"Q\0\0\0\x03", io::ErrorKind::InvalidData),
            (b"Q\0\0\0\x09ab", io::ErrorKind::UnexpectedEof),
        ] {
            let mut input = input;
            let result = runtime.block_on(read_frame(&mut input, &mut BytesMut::new()));
            assert_eq!(result.unwrap_err().kind(), kind);
        }
        let error = encode_frame(b'E', b"SFATAL\0C57P01\0Mterminating\0\0");
        assert_eq!(read_all_frames(&error)[0].error_message(), "terminating");
    }
}
