//! Framing of the messages between the instance managers of a PostgreSQL cluster, inside TLS: a
//! four-byte big-endian length, followed by the body.
//!
//! The reader rejects a length above [`MAX_MESSAGE_BYTES`] before it allocates a buffer for the
//! body.

use std::io;
use std::net::SocketAddr;

use bytes::{Buf as _, BytesMut};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The maximum size of a frame's body.
pub const MAX_MESSAGE_BYTES: usize = 64 << 10;
const HEADER_BYTES: usize = 4;

/// The first frame that each side sends.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(super) struct Hello {
    /// The address at which the sender accepts peer connections.
    pub(super) address: SocketAddr,
}

impl Hello {
    pub(super) fn to_frame(&self) -> io::Result<Vec<u8>> {
        let body = serde_json::to_vec(self)?;
        encode_frame(&body).ok_or_else(|| io::Error::other("the hello message is too long"))
    }

    pub(super) fn parse(body: &[u8]) -> io::Result<Self> {
        Ok(serde_json::from_slice(body)?)
    }
}

/// An empty frame, with which the accepting side asks the dialer to replace the connection.
pub(super) const RENEW_FRAME: [u8; HEADER_BYTES] = [0; HEADER_BYTES];

/// Encodes `body` as a frame. Returns `None` if it exceeds [`MAX_MESSAGE_BYTES`].
pub(super) fn encode_frame(body: &[u8]) -> Option<Vec<u8>> {
    let length = u32::try_from(body.len())
        .ok()
        .filter(|_| body.len() <= MAX_MESSAGE_BYTES)?;
    let mut frame = Vec::with_capacity(HEADER_BYTES + body.len());
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(body);
    Some(frame)
}

/// Reassembles frames from a byte stream.
#[derive(Debug, Default)]
pub(super) struct FrameReader {
    buffer: BytesMut,
}

impl FrameReader {
    /// Returns the body of the next frame, or `None` at the end of the stream. This method is
    /// cancel safe.
    pub(super) async fn read_frame(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<Option<Vec<u8>>> {
        loop {
            if let Some(body) = self.take_buffered_frame()? {
                return Ok(Some(body));
            }
            if stream.read_buf(&mut self.buffer).await? == 0 {
                return if self.buffer.is_empty() {
                    Ok(None)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
            }
        }
    }

    fn take_buffered_frame(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(header) = self.buffer.first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_be_bytes(*header)).unwrap_or(usize::MAX);
        if length > MAX_MESSAGE_BYTES {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("a frame of {length} bytes exceeds the limit of {MAX_MESSAGE_BYTES} bytes"),
            ));
        }
        let frame_len = HEADER_BYTES + length;
        if self.buffer.len() < frame_len {
            self.buffer.reserve(frame_len - self.buffer.len());
            return Ok(None);
        }
        self.buffer.advance(HEADER_BYTES);
        let body = self.buffer.split_to(length).to_vec();
        if self.buffer.is_empty() {
            // Release the buffer, so that one large message does not pin memory for the life of the
            // connection.
            self.buffer = BytesMut::new();
        }
        Ok(Some(body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap()
            .block_on(future)
    }

    proptest! {
        #[test]
        fn frames_round_trip_across_arbitrary_chunks(
            bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 0..10),
            chunk_sizes in prop::collection::vec(1..50usize, 1..40),
        ) {
            let wire: Vec<u8> = bodies.iter().flat_map(|b| encode_frame(b).unwrap()).collect();
            let mut reader = FrameReader::default();
            let mut rest = wire.as_slice();
            let mut decoded = Vec::new();
            for chunk_size in chunk_sizes.iter().cycle() {
                if rest.is_empty() {
                    break;
                }
                let (chunk, remainder) = rest.split_at((*chunk_size).min(rest.len()));
                rest = remainder;
                reader.buffer.extend_from_slice(chunk);
                while let Some(body) = reader.take_buffered_frame().unwrap() {
                    decoded.push(body);
                }
            }
            prop_assert_eq!(decoded, bodies);
        }
    }

    #[test]
    fn rejects_oversized_and_truncated_frames() {
        assert!(encode_frame(&vec![0; MAX_MESSAGE_BYTES]).is_some());
        assert!(encode_frame(&vec![0; MAX_MESSAGE_BYTES + 1]).is_none());
        let read = |mut wire: &[u8]| block_on(FrameReader::default().read_frame(&mut wire));
        let oversized = u32::try_from(MAX_MESSAGE_BYTES + 1).unwrap().to_be_bytes();
        assert_eq!(
            read(&oversized).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
        assert_eq!(read(&[]).unwrap(), None);
        assert_eq!(
            read(&[0, 0, 0, 9, 1]).unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
        assert_eq!(read(&RENEW_FRAME).unwrap(), Some(Vec::new()));
    }

    #[test]
    fn hello_wire_format_matches_release_19dc5ed() {
        let frame = b"\0\0\0\x1c{\"address\":\"192.0.2.1:8009\"}";
        let hello = Hello::parse(&frame[HEADER_BYTES..]).unwrap();
        assert_eq!(hello.to_frame().unwrap(), frame);
    }
}
