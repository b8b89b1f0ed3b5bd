//! Builds the ZIP file with a data subject's personal data that answers an access request.
//!
//! The file holds the data from each target in human-readable and machine-readable form. Workers
//! store each target's export in chunks, which are this module's input. A collection is a group of
//! records, such as a table.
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
//!
//! - `html`: renders records as HTML pages
//! - `part_reader`: decodes one target's chunks, without the items that staff left out
//! - [`review`]: lists the items for staff, page by page
//! - `paths`: assigns safe, unique file names
//! - `zip_writer`: streams the ZIP file and records each file's size and hash

mod html;
mod part_reader;
mod paths;
pub mod review;
mod zip_writer;

use std::io::{self, Write};

use jiff::Timestamp;
use jiff::civil::Date;
use serde::Serialize;
use serde_json::Value;
use uuid::Uuid;
use zeroize::Zeroizing;

use domicile_ledger::{ArchivePart, ExportArchive};
use domicile_requests::export_format::{Frame, malformed_export};
use domicile_requests::export_omissions::ExportOmission;
use domicile_requests::view::RequestView;
use domicile_rules::deadlines::receipt_date;
use domicile_shared::html::escape_html;
use html::{HtmlTable, link};
use part_reader::PartReader;
use zip_writer::{ArchiveWriter, ManifestEntry};

/// A new HTML page starts once this many bytes of records are on the current one. Browsers render
/// large tables slowly.
const MAX_PAGE_BYTES: u64 = 2 << 20;

/// A source of decrypted export chunks. Each chunk is read twice: once for the JSON files and once
/// for the HTML pages.
pub trait ChunkSource {
    /// Returns chunk `number` (from 0) of one target's export. `queue` is `ArchivePart::queue`, the
    /// ID that distinguishes the parts of an archive.
    fn read_chunk(&mut self, queue: i32, number: i32) -> io::Result<Zeroizing<Vec<u8>>>;
}

/// Describes the export ZIP to build.
#[derive(Clone, Debug)]
pub struct ArchiveContents {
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

impl ArchiveContents {
    #[must_use]
    pub fn new(view: &RequestView, archive: ExportArchive) -> Self {
        Self {
            request: view.id,
            received_at: view.received_at,
            received_on: receipt_date(&view.regimes, view.kind, view.received_at),
            ready_at: archive.ready_at,
            parts: archive.parts,
            omitted: view.export_omissions(),
        }
    }
}

/// A target's entry in the manifest and the index page.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct TargetSummary {
    target: String,
    exported_at: Timestamp,
    records: u64,
    files: u64,
    /// The archive paths of the target's HTML pages.
    #[serde(skip)]
    pages: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Manifest<'a> {
    request: Uuid,
    received_at: Timestamp,
    ready_at: Timestamp,
    targets: &'a [TargetSummary],
    omitted: &'a [ExportOmission],
    files: &'a [ManifestEntry],
}

/// Writes the export ZIP to `out`. Fails if a chunk is missing or malformed, or if `out` fails. The
/// output is then not a valid ZIP file.
pub fn write_archive<W: Write>(
    out: W,
    contents: &ArchiveContents,
    chunks: &mut dyn ChunkSource,
) -> io::Result<W> {
    let mut archive = ArchiveWriter::new(out, contents.ready_at);
    match write_entries(&mut archive, contents, chunks) {
        Ok(()) => archive.finish(),
        Err(error) => {
            archive.abort();
            Err(error)
        }
    }
}

fn write_entries<W: Write>(
    archive: &mut ArchiveWriter<W>,
    contents: &ArchiveContents,
    chunks: &mut dyn ChunkSource,
) -> io::Result<()> {
    let index_path = archive.paths.allocate("", "index.html", "");
    let manifest_path = archive.paths.allocate("", "manifest.json", "");
    let mut targets = Vec::new();
    for part in &contents.parts {
        let dir = format!("{}/", archive.paths.allocate("", &part.target, ""));
        let mut summary = TargetSummary {
            target: part.target.clone(),
            exported_at: part.exported_at,
            records: 0,
            files: 0,
            pages: Vec::new(),
        };
        let first_entry = archive.entries.len();
        write_data_files(
            archive,
            &dir,
            &mut PartReader::new(chunks, part, 0),
            &mut summary,
        )?;
        if summary.records + summary.files > 0 {
            let paths = archive
                .entries
                .get(first_entry..)
                .unwrap_or_default()
                .iter();
            let paths = paths.filter(|w| w.name.is_some()).map(|w| w.path.clone());
            let paths: Vec<String> = paths.collect();
            write_html_pages(
                archive,
                &dir,
                &mut PartReader::new(chunks, part, 0),
                &paths,
                &mut summary,
            )?;
        }
        targets.push(summary);
    }
    archive.start_file(index_path, None)?;
    write_index(archive, contents, &targets)?;
    archive.finish_file();
    let entries = std::mem::take(&mut archive.entries);
    archive.start_file(manifest_path, None)?;
    let manifest = Manifest {
        request: contents.request,
        received_at: contents.received_at,
        ready_at: contents.ready_at,
        targets: &targets,
        omitted: &contents.omitted,
        files: &entries,
    };
    serde_json::to_writer_pretty(archive, &manifest)?;
    Ok(())
}

/// Writes each collection as a JSON array, and each exported file unchanged.
fn write_data_files<W: Write>(
    archive: &mut ArchiveWriter<W>,
    dir: &str,
    reader: &mut PartReader<'_>,
    summary: &mut TargetSummary,
) -> io::Result<()> {
    // `Some` while a JSON array is open, and `Some(true)` once it has a record.
    let mut open_array: Option<bool> = None;
    while let Some(frame) = reader.next_included()? {
        if open_array.is_some() && matches!(frame, Frame::Collection(_) | Frame::File(_)) {
            archive.write_all(b"\n]\n")?;
            open_array = None;
        }
        match frame {
            Frame::Collection(name) => {
                let path = archive.paths.allocate(dir, &name, ".json");
                archive.start_file(path, None)?;
                archive.write_all(b"[")?;
                open_array = Some(false);
            }
            Frame::Record(json) => {
                let has_records = open_array.replace(true).ok_or_else(malformed_export)?;
                archive.write_all(if has_records { b",\n" } else { b"\n" })?;
                archive.write_all(&json)?;
                summary.records += 1;
            }
            Frame::File(name) => {
                let path = archive.paths.allocate(&format!("{dir}files/"), &name, "");
                archive.start_file(path, Some(name))?;
                summary.files += 1;
            }
            Frame::Bytes(_) if open_array.is_some() => return Err(malformed_export()),
            Frame::Bytes(bytes) => archive.write_all(&bytes)?,
        }
    }
    if open_array.is_some() {
        archive.write_all(b"\n]\n")?;
    }
    archive.finish_file();
    Ok(())
}

/// Writes the records as HTML pages, with links to the exported files. `paths` holds the archive
/// paths of those files, in frame order.
fn write_html_pages<W: Write>(
    archive: &mut ArchiveWriter<W>,
    dir: &str,
    reader: &mut PartReader<'_>,
    paths: &[String],
    summary: &mut TargetSummary,
) -> io::Result<()> {
    let target = reader.part.target.clone();
    let mut paths = paths.iter();
    let mut collection: Option<String> = None;
    let mut table = HtmlTable::default();
    let mut page_bytes = u64::MAX;
    while let Some(frame) = reader.next_included()? {
        if matches!(frame, Frame::Bytes(_)) {
            continue;
        }
        if page_bytes >= MAX_PAGE_BYTES {
            table.close(archive)?;
            let path = archive.paths.allocate(dir, &target, ".html");
            archive.start_file(path.clone(), None)?;
            summary.pages.push(path);
            html::start_page(archive, &target)?;
            if let Some(name) = &collection {
                write_heading(archive, name)?;
            }
            page_bytes = 0;
        }
        match frame {
            Frame::Collection(name) => {
                table.close(archive)?;
                write_heading(archive, &name)?;
                collection = Some(name);
            }
            Frame::Record(json) => {
                page_bytes += json.len() as u64;
                let record: Value =
                    serde_json::from_slice(&json).map_err(|_| malformed_export())?;
                table.write_record(archive, record)?;
            }
            Frame::File(name) => {
                table.close(archive)?;
                let path = paths.next().and_then(|path| path.strip_prefix(dir));
                let path = path.ok_or_else(malformed_export)?;
                writeln!(archive, "<p>{}</p>", link(path, &name))?;
                page_bytes += 2 * name.len() as u64;
            }
            Frame::Bytes(_) => {}
        }
    }
    table.close(archive)?;
    archive.finish_file();
    Ok(())
}

fn write_heading(out: &mut impl Write, name: &str) -> io::Result<()> {
    writeln!(out, "<h2>{}</h2>", escape_html(name))
}

fn write_index(
    out: &mut impl Write,
    contents: &ArchiveContents,
    targets: &[TargetSummary],
) -> io::Result<()> {
    html::start_page(out, "Your data")?;
    writeln!(
        out,
        "<p>On {}, you asked for a copy of your data. This archive contains the data that we found as of {}.</p>\n<table>\n\
         <tr><th>System</th><th>Records</th><th>Files</th><th>Retrieved on</th></tr>",
        contents.received_on,
        format_date(contents.ready_at),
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
            format_date(target.exported_at)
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

fn format_date(at: Timestamp) -> String {
    at.strftime("%Y-%m-%d").to_string()
}

#[cfg(test)]
mod tests;
