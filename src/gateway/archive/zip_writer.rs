//! Writes the files of an export archive (a data subject's personal data, for an access request) as
//! a streaming ZIP, and records each file's size and SHA-256 for the archive's `manifest.json`.
//!
//! No file is buffered whole, and file contents are opaque to this module.

use std::cell::Cell;
use std::io::{self, Write};
use std::rc::Rc;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use ring::digest::{Context, SHA256};
use serde::Serialize;
use zip::write::{SimpleFileOptions, StreamWriter};
use zip::{CompressionMethod, DateTime, ZipWriter};

use super::paths::PathAllocator;

/// The manifest entry of a completed file.
#[derive(Debug, Serialize)]
pub struct ManifestEntry {
    /// Path within the archive.
    pub path: String,
    /// The original name, if the entry is a file or object in the target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Uncompressed size.
    pub bytes: u64,
    /// Hex-encoded digest of the contents.
    pub sha256: String,
}

/// The file that is currently being written.
struct OpenFile {
    path: String,
    name: Option<String>,
    bytes: u64,
    hash: Context,
}

/// A writer that discards all output once `aborted` is set. `ZipWriter` writes the central
/// directory when it is dropped, which would make a truncated archive look complete.
struct AbortableWriter<W> {
    out: W,
    aborted: Rc<Cell<bool>>,
}

impl<W: Write> Write for AbortableWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.aborted.get() {
            Ok(bytes.len())
        } else {
            self.out.write(bytes)
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// A streaming ZIP writer. Writes go to the most recently started file.
pub struct ArchiveWriter<W: Write> {
    zip: ZipWriter<StreamWriter<AbortableWriter<W>>>,
    aborted: Rc<Cell<bool>>,
    options: SimpleFileOptions,
    pub paths: PathAllocator,
    current: Option<OpenFile>,
    /// The files that are complete.
    pub entries: Vec<ManifestEntry>,
}

impl<W: Write> ArchiveWriter<W> {
    /// Creates an empty archive whose files all have the modification time `modified_at`.
    pub fn new(out: W, modified_at: Timestamp) -> Self {
        let aborted = Rc::new(Cell::new(false));
        // Extracted files must not be readable by other users of the machine.
        let options = SimpleFileOptions::default()
            .compression_method(CompressionMethod::Deflated)
            .unix_permissions(0o600);
        Self {
            zip: ZipWriter::new_stream(AbortableWriter {
                out,
                aborted: aborted.clone(),
            }),
            aborted,
            options: match to_zip_time(modified_at) {
                Some(modified_at) => options.last_modified_time(modified_at),
                None => options,
            },
            paths: PathAllocator::default(),
            current: None,
            entries: Vec::new(),
        }
    }

    /// Finishes the current file and starts a new one. `path` must come from [`PathAllocator`].
    /// `name` is the original name of a file that was exported unchanged, and `None` for a
    /// generated file.
    pub fn start_file(&mut self, path: String, name: Option<String>) -> io::Result<()> {
        self.finish_file();
        self.zip.start_file(path.as_str(), self.options)?;
        self.current = Some(OpenFile {
            path,
            name,
            bytes: 0,
            hash: Context::new(&SHA256),
        });
        Ok(())
    }

    /// Finishes the current file, if any, and records its manifest entry.
    pub fn finish_file(&mut self) {
        if let Some(file) = self.current.take() {
            let hash = file.hash.finish();
            self.entries.push(ManifestEntry {
                path: file.path,
                name: file.name,
                bytes: file.bytes,
                sha256: hex::encode(hash),
            });
        }
    }

    /// Writes the central directory and returns the underlying writer.
    pub fn finish(mut self) -> io::Result<W> {
        self.finish_file();
        Ok(self.zip.finish()?.into_inner().out)
    }

    /// Drops the archive without writing the central directory.
    pub fn abort(self) {
        self.aborted.set(true);
    }
}

impl<W: Write> Write for ArchiveWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.zip.write(bytes)?;
        if let Some(file) = &mut self.current {
            file.hash.update(bytes.get(..written).unwrap_or_default());
            file.bytes += written as u64;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.zip.flush()
    }
}

fn to_zip_time(at: Timestamp) -> Option<DateTime> {
    let at = at.to_zoned(TimeZone::UTC);
    let to_u8 = |n: i8| u8::try_from(n).ok();
    DateTime::from_date_and_time(
        u16::try_from(at.year()).ok()?,
        to_u8(at.month())?,
        to_u8(at.day())?,
        to_u8(at.hour())?,
        to_u8(at.minute())?,
        to_u8(at.second())?,
    )
    .ok()
}
