//! Reads one target's export frame by frame, fetching chunks on demand. A frame is a collection name,
//! a record, a file name or some bytes of a file.
//!
//! A frame's position is its chunk number and its offset in that chunk. Finished exports never change,
//! so positions identify the items that staff leave out, and reading can start at any of them.

use std::io;

use domicile_ledger::ArchivePart;
use domicile_requests::export_format::{Frame, FrameDecoder, malformed_export};

use super::ChunkSource;

/// Positions are stored, so this must not change. It exceeds the size of any chunk.
const POSITIONS_PER_CHUNK: i64 = 1 << 20;

pub(super) struct PartReader<'a> {
    chunks: &'a mut dyn ChunkSource,
    pub(super) part: &'a ArchivePart,
    next_chunk: i32,
    /// The bytes to skip in the first chunk.
    start_offset: usize,
    /// The position after the last byte that the decoder has received.
    decoded_until: i64,
    decoder: FrameDecoder,
    /// Whether the current collection or file is left out.
    is_excluded: bool,
}

impl<'a> PartReader<'a> {
    pub(super) fn new(
        chunks: &'a mut dyn ChunkSource,
        part: &'a ArchivePart,
        position: i64,
    ) -> Self {
        Self {
            chunks,
            part,
            next_chunk: i32::try_from(position / POSITIONS_PER_CHUNK).unwrap_or(i32::MAX),
            start_offset: usize::try_from(position % POSITIONS_PER_CHUNK).unwrap_or(usize::MAX),
            decoded_until: position,
            decoder: FrameDecoder::default(),
            is_excluded: false,
        }
    }

    /// Returns the next frame with its position.
    pub(super) fn next_frame(&mut self) -> io::Result<Option<(i64, Frame)>> {
        // Chunks are added only to complete a frame, so all unread bytes are from the latest one.
        let position = match self.decoder.unread_bytes() {
            0 if self.start_offset == 0 => i64::from(self.next_chunk) * POSITIONS_PER_CHUNK,
            unread => self.decoded_until - unread as i64,
        };
        loop {
            if let Some(frame) = self.decoder.next_frame()? {
                return Ok(Some((position, frame)));
            }
            if self.next_chunk >= self.part.chunk_count {
                return match self.decoder.unread_bytes() {
                    0 => Ok(None),
                    _ => Err(malformed_export()),
                };
            }
            let chunk = self.chunks.read_chunk(self.part.queue, self.next_chunk)?;
            let rest = chunk.get(std::mem::take(&mut self.start_offset)..);
            self.decoder.push_chunk(rest.ok_or_else(malformed_export)?);
            self.decoded_until =
                i64::from(self.next_chunk) * POSITIONS_PER_CHUNK + chunk.len() as i64;
            self.next_chunk += 1;
        }
    }

    /// Returns the next frame that staff have not left out.
    pub(super) fn next_included(&mut self) -> io::Result<Option<Frame>> {
        while let Some((position, frame)) = self.next_frame()? {
            let is_listed = self.part.excluded.contains(&position);
            if matches!(frame, Frame::Collection(_) | Frame::File(_)) {
                self.is_excluded = is_listed;
            }
            if !self.is_excluded && !is_listed {
                return Ok(Some(frame));
            }
        }
        Ok(None)
    }
}
