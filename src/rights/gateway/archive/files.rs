//! Writes the files of an export archive as a streaming ZIP, and records each file's size and
//! SHA-256 for the manifest.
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

use super::names::Names;

/// The manifest entry of a completed file.
#[derive(Debug, Serialize)]
pub struct WrittenFile {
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
struct Open {
    path: String,
    name: Option<String>,
    bytes: u64,
    hash: Context,
}

/// A writer that discards all output once `aborted` is set. `ZipWriter` writes the central
/// directory when it is dropped, which would make a truncated archive look complete.
struct Valve<W> {
    out: W,
    shut: Rc<Cell<bool>>,
}

impl<W: Write> Write for Valve<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.shut.get() {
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
pub struct ArchiveFiles<W: Write> {
    zip: ZipWriter<StreamWriter<Valve<W>>>,
    shut: Rc<Cell<bool>>,
    options: SimpleFileOptions,
    pub names: Names,
    open: Option<Open>,
    /// The files that are complete.
    pub written: Vec<WrittenFile>,
}

impl<W: Write> ArchiveFiles<W> {
    /// Creates an empty archive whose files all have the modification time `modified_at`.
    pub fn new(out: W, at: Timestamp) -> Self {
        let shut = Rc::new(Cell::new(false));
        // Extracted files must not be readable by other users of the machine.
        let options = SimpleFileOptions::default()
            .compression_method(CompressionMethod::Deflated)
            .unix_permissions(0o600);
        Self {
            zip: ZipWriter::new_stream(Valve {
                out,
                shut: shut.clone(),
            }),
            shut,
            options: match date_time(at) {
                Some(at) => options.last_modified_time(at),
                None => options,
            },
            names: Names::default(),
            open: None,
            written: Vec::new(),
        }
    }

    /// Finishes the current file and starts a new one. `path` must come from [`PathAllocator`].
    pub fn begin(&mut self, path: String, name: Option<String>) -> io::Result<()> {
        self.end();
        self.zip.start_file(path.as_str(), self.options)?;
        self.open = Some(Open {
            path,
            name,
            bytes: 0,
            hash: Context::new(&SHA256),
        });
        Ok(())
    }

    /// Finishes the current file, if any, and records its manifest entry.
    pub fn end(&mut self) {
        if let Some(open) = self.open.take() {
            let hash = open.hash.finish();
            self.written.push(WrittenFile {
                path: open.path,
                name: open.name,
                bytes: open.bytes,
                sha256: hash.as_ref().iter().map(|b| format!("{b:02x}")).collect(),
            });
        }
    }

    /// Writes the central directory and returns the underlying writer.
    pub fn finish(mut self) -> io::Result<W> {
        self.end();
        Ok(self.zip.finish()?.into_inner().out)
    }

    /// Drops the archive without writing the central directory.
    pub fn abandon(self) {
        self.shut.set(true);
    }
}

impl<W: Write> Write for ArchiveFiles<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.zip.write(bytes)?;
        if let Some(open) = &mut self.open {
            open.hash.update(bytes.get(..written).unwrap_or_default());
            open.bytes += written as u64;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.zip.flush()
    }
}

fn date_time(at: Timestamp) -> Option<DateTime> {
    let at = at.to_zoned(TimeZone::UTC);
    let part = |n: i8| u8::try_from(n).ok();
    DateTime::from_date_and_time(
        u16::try_from(at.year()).ok()?,
        part(at.month())?,
        part(at.day())?,
        part(at.hour())?,
        part(at.minute())?,
        part(at.second())?,
    )
    .ok()
}
