//! Builds the export archive of an access request: a ZIP file with the data in human-readable and
//! machine-readable form.
//!
//! | Path | Contents |
//! |---|---|
//! | `index.html` | Overview of the targets, and the data that is omitted |
//! | `TARGET/TARGET.html` | The target's data as tables, split into several pages if large |
//! | `TARGET/COLLECTION.json` | The same data as JSON, one file per collection |
//! | `TARGET/files/…` | Exported files, unchanged |
//! | `manifest.json` | Size and SHA-256 of every other file, and each target's export time |
//!
//! Memory use is limited to one chunk, one record and the list of files. The caller provides all
//! I/O.

mod files;
mod names;
mod pages;

use std::io::{self, Write};

use jiff::Timestamp;
use jiff::civil::Date;
use serde::Serialize;
use serde_json::Value;
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::pieces::{Frame, Frames, malformed};
use domicile_ledger::ArchivePart;
use domicile_ledger::export_omissions::ExportOmission;
use domicile_shared::html::escape_html;
use files::{ArchiveFiles, WrittenFile};
use pages::{HtmlTable, link};

/// A new HTML page starts once this many bytes of records are on the current one. Browsers render
/// large tables slowly.
const PAGE: u64 = 2 << 20;

/// A source of decrypted export chunks. Each chunk is read twice: once for the JSON files and once
/// for the HTML pages.
pub trait ArchivePieces {
    /// Returns chunk `number` of the archive part that `queue` identifies.
    fn piece(&mut self, lane: i32, number: i32) -> io::Result<Zeroizing<Vec<u8>>>;
}

/// Describes the archive to build.
#[derive(Clone, Debug)]
pub struct Contents {
    pub request: Uuid,
    pub received_at: Timestamp,
    /// The date of receipt in the time zone of the governing law.
    pub received_on: Date,
    /// When the last target was exported.
    pub ready_at: Timestamp,
    /// One part per target.
    pub parts: Vec<ArchivePart>,
    /// The data that the archive does not contain.
    pub omitted: Vec<ExportOmission>,
}

/// A target's entry in the manifest and the index page.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    target: String,
    exported_at: Timestamp,
    records: u64,
    files: u64,
    #[serde(skip)]
    pages: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Manifest<'a> {
    request: Uuid,
    received_at: Timestamp,
    ready_at: Timestamp,
    targets: &'a [Summary],
    omitted: &'a [ExportOmission],
    files: &'a [WrittenFile],
}

/// Writes the archive to `out`. Fails if a chunk is missing or malformed, or if `out` fails. The
/// output is then not a valid ZIP file.
pub fn write<W: Write>(
    out: W,
    contents: &Contents,
    pieces: &mut dyn ArchivePieces,
) -> io::Result<W> {
    let mut files = ArchiveFiles::new(out, contents.ready_at);
    match write_all(&mut files, contents, pieces) {
        Ok(()) => files.finish(),
        Err(error) => {
            files.abandon();
            Err(error)
        }
    }
}

fn write_all<W: Write>(
    files: &mut ArchiveFiles<W>,
    contents: &Contents,
    pieces: &mut dyn ArchivePieces,
) -> io::Result<()> {
    let index = files.names.path("", "index.html", "");
    let manifest = files.names.path("", "manifest.json", "");
    let mut targets = Vec::new();
    for part in &contents.parts {
        let folder = format!("{}/", files.names.path("", &part.target, ""));
        let mut summary = Summary {
            target: part.target.clone(),
            exported_at: part.exported_at,
            records: 0,
            files: 0,
            pages: Vec::new(),
        };
        let first = files.written.len();
        for_programs(files, &folder, &mut Reader::new(pieces, part), &mut summary)?;
        if summary.records + summary.files > 0 {
            let paths = files.written.get(first..).unwrap_or_default().iter();
            let paths = paths.filter(|w| w.name.is_some()).map(|w| w.path.clone());
            let paths: Vec<String> = paths.collect();
            for_people(
                files,
                &folder,
                &mut Reader::new(pieces, part),
                &paths,
                &mut summary,
            )?;
        }
        targets.push(summary);
    }
    files.begin(index, None)?;
    write_index(files, contents, &targets)?;
    files.end();
    let written = std::mem::take(&mut files.written);
    files.begin(manifest, None)?;
    let all = Manifest {
        request: contents.request,
        received_at: contents.received_at,
        ready_at: contents.ready_at,
        targets: &targets,
        omitted: &contents.omitted,
        files: &written,
    };
    serde_json::to_writer_pretty(files, &all)?;
    Ok(())
}

/// Reads the frames of one archive part, fetching chunks on demand.
struct Reader<'a> {
    pieces: &'a mut dyn ArchivePieces,
    part: &'a ArchivePart,
    number: i32,
    frames: Frames,
}

impl<'a> Reader<'a> {
    fn new(pieces: &'a mut dyn ArchivePieces, part: &'a ArchivePart) -> Self {
        Self {
            pieces,
            part,
            number: 0,
            frames: Frames::default(),
        }
    }

    fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        loop {
            if let Some(frame) = self.frames.next_frame()? {
                return Ok(Some(frame));
            }
            if self.number == self.part.chunk_count {
                let whole = self.frames.is_whole();
                return if whole { Ok(None) } else { Err(malformed()) };
            }
            let piece = self.pieces.piece(self.part.queue, self.number)?;
            self.frames.add(&piece);
            self.number += 1;
        }
    }
}

/// Writes each collection as a JSON array, and each exported file unchanged.
fn for_programs<W: Write>(
    files: &mut ArchiveFiles<W>,
    folder: &str,
    part: &mut Reader<'_>,
    summary: &mut Summary,
) -> io::Result<()> {
    // `Some` while a JSON array is open, and `Some(true)` once it has a record.
    let mut list: Option<bool> = None;
    while let Some(frame) = part.next_frame()? {
        if list.is_some() && matches!(frame, Frame::Collection(_) | Frame::File(_)) {
            files.write_all(b"\n]\n")?;
            list = None;
        }
        match frame {
            Frame::Collection(name) => {
                let path = files.names.path(folder, &name, ".json");
                files.begin(path, None)?;
                files.write_all(b"[")?;
                list = Some(false);
            }
            Frame::Record(json) => {
                let before = list.replace(true).ok_or_else(malformed)?;
                files.write_all(if before { b",\n" } else { b"\n" })?;
                files.write_all(&json)?;
                summary.records += 1;
            }
            Frame::File(name) => {
                let path = files.names.path(&format!("{folder}files/"), &name, "");
                files.begin(path, Some(name))?;
                summary.files += 1;
            }
            Frame::Bytes(_) if list.is_some() => return Err(malformed()),
            Frame::Bytes(bytes) => files.write_all(&bytes)?,
        }
    }
    if list.is_some() {
        files.write_all(b"\n]\n")?;
    }
    files.end();
    Ok(())
}

/// Writes the records as HTML pages, with links to the exported files. `paths` holds the archive
/// paths of those files, in frame order.
fn for_people<W: Write>(
    files: &mut ArchiveFiles<W>,
    folder: &str,
    part: &mut Reader<'_>,
    paths: &[String],
    summary: &mut Summary,
) -> io::Result<()> {
    let target = part.part.target.clone();
    let mut paths = paths.iter();
    let mut collection: Option<String> = None;
    let mut table = HtmlTable::default();
    let mut length = u64::MAX;
    while let Some(frame) = part.next_frame()? {
        if matches!(frame, Frame::Bytes(_)) {
            continue;
        }
        if length >= PAGE {
            table.end(files)?;
            let path = files.names.path(folder, &target, ".html");
            files.begin(path.clone(), None)?;
            summary.pages.push(path);
            pages::begin(files, &target)?;
            if let Some(name) = &collection {
                heading(files, name)?;
            }
            length = 0;
        }
        match frame {
            Frame::Collection(name) => {
                table.end(files)?;
                heading(files, &name)?;
                collection = Some(name);
            }
            Frame::Record(json) => {
                length += json.len() as u64;
                let record: Value = serde_json::from_slice(&json).map_err(|_| malformed())?;
                table.record(files, record)?;
            }
            Frame::File(name) => {
                table.end(files)?;
                let path = paths.next().and_then(|path| path.strip_prefix(folder));
                let path = path.ok_or_else(malformed)?;
                writeln!(files, "<p>{}</p>", link(path, &name))?;
                length += 2 * name.len() as u64;
            }
            Frame::Bytes(_) => {}
        }
    }
    table.end(files)?;
    files.end();
    Ok(())
}

fn heading(out: &mut impl Write, name: &str) -> io::Result<()> {
    writeln!(out, "<h2>{}</h2>", escape_html(name))
}

fn write_index(out: &mut impl Write, contents: &Contents, targets: &[Summary]) -> io::Result<()> {
    pages::begin(out, "Your data")?;
    writeln!(
        out,
        "<p>On {}, you asked for a copy of your data. This archive contains the data that we found as of {}.</p>\n<table>\n\
         <tr><th>System</th><th>Records</th><th>Files</th><th>Retrieved on</th></tr>",
        contents.received_on,
        day(contents.ready_at),
    )?;
    for target in targets {
        let incomplete = contents.omitted.iter().any(|o| o.target == target.target);
        let name = match target.pages.split_first() {
            None if incomplete => format!("{}: see below", escape_html(&target.target)),
            None => format!("{}: no data found", escape_html(&target.target)),
            Some((first, more)) => {
                let more = more.iter().zip(2..);
                let more = more.map(|(path, n)| format!(" {}", link(path, &format!("page {n}"))));
                link(first, &target.target) + &more.collect::<String>()
            }
        };
        writeln!(
            out,
            "<tr><td>{name}</td><td>{}</td><td>{}</td><td>{}</td></tr>",
            target.records,
            target.files,
            day(target.exported_at)
        )?;
    }
    writeln!(
        out,
        "</table>\n<p>Files that end in <code>.json</code> contain the same data in a machine-readable format. \
         {} lists every file with its size and SHA-256 checksum.</p>",
        link("manifest.json", "manifest.json")
    )?;
    if contents.omitted.is_empty() {
        return Ok(());
    }
    writeln!(out, "<h2>Not included</h2>\n<ul>")?;
    for omission in &contents.omitted {
        writeln!(out, "<li>{}</li>", escape_html(&omission.to_string()))?;
    }
    writeln!(out, "</ul>")
}

fn day(at: Timestamp) -> String {
    at.strftime("%Y-%m-%d").to_string()
}

#[cfg(test)]
mod tests;
