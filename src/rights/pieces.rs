//! Encodes and decodes exported data as a stream of frames, which the ledger stores in fixed-size
//! chunks.
//!
//! Workers write the format and gateways read it. The reader may be from a later release than the
//! writer. Each frame is a one-byte tag, a four-byte big-endian length and a payload:
//!
//! | Tag | Payload |
//! |---|---|
//! | `c` | The name of the collection that the following records belong to |
//! | `r` | A record, as JSON |
//! | `f` | The name of a file |
//! | `b` | More bytes of the current file |

use std::io;

/// Size of a chunk. Only the last chunk of an export may be smaller.
pub const PIECE: usize = 256 << 10;
/// Maximum size of a record. A larger record is exported as a file, so that readers need not buffer
/// it whole.
pub const RECORD: usize = 1 << 20;
/// Size of a frame's tag and length.
const HEAD: usize = 5;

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
pub enum Tag {
    Collection = b'c',
    Record = b'r',
    File = b'f',
    Bytes = b'b',
}

/// Appends a frame to `stream`. `content` must not exceed [`MAX_RECORD_BYTES`].
pub fn write(stream: &mut Vec<u8>, tag: Tag, content: &[u8]) {
    let length = u32::try_from(content.len()).unwrap_or(u32::MAX);
    stream.push(tag as u8);
    stream.extend_from_slice(&length.to_be_bytes());
    stream.extend_from_slice(content);
}

/// Decodes frames from a sequence of chunks.
#[derive(Default)]
pub struct Frames {
    stream: Vec<u8>,
    read: usize,
}

impl Frames {
    /// Appends the next chunk.
    pub fn add(&mut self, piece: &[u8]) {
        self.stream.drain(..self.read);
        self.read = 0;
        self.stream.extend_from_slice(piece);
    }

    /// Returns the next frame, or `None` if the buffered input has no complete frame. Fails if the
    /// input is malformed.
    pub fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        let rest = self.stream.get(self.read..).unwrap_or_default();
        let Some((&[tag, a, b, c, d], content)) = rest.split_first_chunk::<HEAD>() else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
        if length > RECORD {
            return Err(malformed());
        }
        let Some(content) = content.get(..length) else {
            return Ok(None);
        };
        let content = content.to_vec();
        self.read += HEAD + length;
        let name = |content| String::from_utf8(content).map_err(|_| malformed());
        Ok(Some(match tag {
            b'c' => Frame::Collection(name(content)?),
            b'r' => Frame::Record(content),
            b'f' => Frame::File(name(content)?),
            b'b' => Frame::Bytes(content),
            _ => return Err(malformed()),
        }))
    }

    /// Returns whether all input has been consumed, so that no partial frame remains.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.read == self.stream.len()
    }
}

/// Returns the error for an export that cannot be decoded.
#[must_use]
pub fn malformed() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the export's stored chunks are malformed",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn frame() -> impl Strategy<Value = Frame> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..40);
        prop_oneof![
            ".{0,9}".prop_map(Frame::Collection),
            bytes().prop_map(Frame::Record),
            ".{0,9}".prop_map(Frame::File),
            bytes().prop_map(Frame::Bytes),
        ]
    }

    fn write_all(frames: &[Frame]) -> Vec<u8> {
        let mut stream = Vec::new();
        for frame in frames {
            match frame {
                Frame::Collection(name) => write(&mut stream, Tag::Collection, name.as_bytes()),
                Frame::Record(json) => write(&mut stream, Tag::Record, json),
                Frame::File(name) => write(&mut stream, Tag::File, name.as_bytes()),
                Frame::Bytes(bytes) => write(&mut stream, Tag::Bytes, bytes),
            }
        }
        stream
    }

    proptest! {
        #[test]
        fn what_is_written_is_read_however_it_is_cut(frames in prop::collection::vec(frame(), 0..20), piece in 1usize..60) {
            let (mut reader, mut read) = (Frames::default(), Vec::new());
            for piece in write_all(&frames).chunks(piece) {
                reader.add(piece);
                while let Some(frame) = reader.next_frame().unwrap() {
                    read.push(frame);
                }
            }
            prop_assert!(reader.is_whole());
            prop_assert_eq!(read, frames);
        }

        #[test]
        fn anything_else_is_an_error_or_frames(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut reader = Frames::default();
            reader.add(&bytes);
            while let Ok(Some(_)) = reader.next_frame() {}
        }
    }
}
