//! Encodes and decodes an export (the personal data that is collected from one system for an access
//! request) as a stream of frames. The ledger stores the stream
//! in fixed-size chunks. A collection is a group of records, such as a table.
//!
//! Workers write the format, and gateways (the API servers) read it to build the ZIP download. The
//! reader may be from a later release than the writer. Each frame is a one-byte tag, a four-byte
//! big-endian length and a payload:
//!
//! | Tag | Payload |
//! |---|---|
//! | `c` | The name of the collection that the following records belong to |
//! | `r` | A record, as JSON |
//! | `f` | The name of a file |
//! | `b` | More bytes of the current file |

use std::io;

/// Size of a chunk. Only the last chunk of an export may be smaller.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Maximum size of a record. A larger record is exported as a file, so that readers need not buffer
/// it whole.
pub const MAX_RECORD_BYTES: usize = 1 << 20;
/// Size of a frame's tag and length.
const FRAME_HEADER_BYTES: usize = 5;

/// A decoded frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// Starts the collection with this name.
    Collection(String),
    /// A JSON record of the current collection.
    Record(Vec<u8>),
    /// Starts the file with this name.
    File(String),
    /// More bytes of the current file.
    Bytes(Vec<u8>),
}

/// The first byte of a frame, which identifies the [`Frame`] variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameTag {
    Collection = b'c',
    Record = b'r',
    File = b'f',
    Bytes = b'b',
}

/// Appends a frame to `stream`. `content` must not exceed [`MAX_RECORD_BYTES`].
pub fn write_frame(stream: &mut Vec<u8>, tag: FrameTag, content: &[u8]) {
    let length = u32::try_from(content.len()).unwrap_or(u32::MAX);
    stream.push(tag as u8);
    stream.extend_from_slice(&length.to_be_bytes());
    stream.extend_from_slice(content);
}

/// Decodes frames from a sequence of chunks.
#[derive(Default)]
pub struct FrameDecoder {
    buffer: Vec<u8>,
    position: usize,
}

impl FrameDecoder {
    /// Appends the next chunk.
    pub fn push_chunk(&mut self, chunk: &[u8]) {
        self.buffer.drain(..self.position);
        self.position = 0;
        self.buffer.extend_from_slice(chunk);
    }

    /// Returns the next frame, or `None` if the buffered input has no complete frame. Fails if the
    /// input is malformed.
    pub fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        let rest = self.buffer.get(self.position..).unwrap_or_default();
        let Some((&[tag, a, b, c, d], content)) = rest.split_first_chunk::<FRAME_HEADER_BYTES>()
        else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
        if length > MAX_RECORD_BYTES {
            return Err(malformed_export());
        }
        let Some(content) = content.get(..length) else {
            return Ok(None);
        };
        let content = content.to_vec();
        self.position += FRAME_HEADER_BYTES + length;
        let decode_name = |content| String::from_utf8(content).map_err(|_| malformed_export());
        Ok(Some(match tag {
            b'c' => Frame::Collection(decode_name(content)?),
            b'r' => Frame::Record(content),
            b'f' => Frame::File(decode_name(content)?),
            b'b' => Frame::Bytes(content),
            _ => return Err(malformed_export()),
        }))
    }

    /// Returns the number of bytes that no returned frame has covered.
    #[must_use]
    pub fn unread_bytes(&self) -> usize {
        self.buffer.len() - self.position
    }
}

/// Returns the error for an export that cannot be decoded.
#[must_use]
pub fn malformed_export() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the export's stored chunks are malformed",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn arbitrary_frame() -> impl Strategy<Value = Frame> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..40);
        prop_oneof![
            ".{0,9}".prop_map(Frame::Collection),
            bytes().prop_map(Frame::Record),
            ".{0,9}".prop_map(Frame::File),
            bytes().prop_map(Frame::Bytes),
        ]
    }

    fn encode_frames(frames: &[Frame]) -> Vec<u8> {
        let mut stream = Vec::new();
        for frame in frames {
            match frame {
                Frame::Collection(name) => {
                    write_frame(&mut stream, FrameTag::Collection, name.as_bytes());
                }
                Frame::Record(json) => write_frame(&mut stream, FrameTag::Record, json),
                Frame::File(name) => write_frame(&mut stream, FrameTag::File, name.as_bytes()),
                Frame::Bytes(bytes) => write_frame(&mut stream, FrameTag::Bytes, bytes),
            }
        }
        stream
    }

    proptest! {
        #[test]
        fn frames_round_trip_for_any_chunk_size(frames in prop::collection::vec(arbitrary_frame(), 0..20), chunk in 1usize..60) {
            let (mut decoder, mut decoded) = (FrameDecoder::default(), Vec::new());
            for chunk in encode_frames(&frames).chunks(chunk) {
                decoder.push_chunk(chunk);
                while let Some(frame) = decoder.next_frame().unwrap() {
                    decoded.push(frame);
                }
            }
            prop_assert_eq!(decoder.unread_bytes(), 0);
            prop_assert_eq!(decoded, frames);
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut decoder = FrameDecoder::default();
            decoder.push_chunk(&bytes);
            while let Ok(Some(_)) = decoder.next_frame() {}
        }
    }
}
