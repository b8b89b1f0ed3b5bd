//! Lists the collections, records and files of one target's export, so that staff can review it
//! without saving it. Unlike the archive, the list includes the items that are left out.

use std::io;

use domicile_ledger::ArchivePart;
use domicile_requests::export_format::{Frame, malformed_export};
use serde_json::Value;

use super::ChunkSource;
use super::part_reader::PartReader;

const MAX_ITEMS_PER_PAGE: usize = 100;
/// A page also ends after this many bytes of records. It never shows only part of a record.
const MAX_RECORD_BYTES_PER_PAGE: usize = 512 << 10;
/// Listing a file requires reading it, so a page ends after this many bytes of files.
const MAX_FILE_BYTES_PER_PAGE: usize = 64 << 20;

/// Where a page starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    pub position: i64,
    /// The position of the collection that the page continues.
    pub collection: Option<i64>,
    /// Whether to skip the rest of that collection.
    pub skips_collection: bool,
}

pub enum Item {
    Collection(String),
    Record(Value),
    File { name: String, bytes: usize },
}

#[derive(Default)]
pub struct Page {
    /// Each item with its position.
    pub items: Vec<(i64, Item)>,
    pub next: Option<Cursor>,
}

pub fn read_page(
    chunks: &mut dyn ChunkSource,
    part: &ArchivePart,
    cursor: Cursor,
) -> io::Result<Page> {
    let mut page = Page::default();
    let mut collection = cursor.collection;
    if let Some(position) = collection.filter(|_| !cursor.skips_collection) {
        let Some((_, Frame::Collection(name))) =
            PartReader::new(chunks, part, position).next_frame()?
        else {
            return Err(malformed_export());
        };
        page.items.push((position, Item::Collection(name)));
    }
    let mut reader = PartReader::new(chunks, part, cursor.position);
    let (mut record_bytes, mut file_bytes) = (0, 0);
    while let Some((position, frame)) = reader.next_frame()? {
        let is_full = page.items.len() >= MAX_ITEMS_PER_PAGE
            || record_bytes >= MAX_RECORD_BYTES_PER_PAGE
            || file_bytes >= MAX_FILE_BYTES_PER_PAGE;
        let item = match frame {
            Frame::Bytes(more) => {
                let Some((_, Item::File { bytes, .. })) = page.items.last_mut() else {
                    return Err(malformed_export());
                };
                *bytes += more.len();
                file_bytes += more.len();
                continue;
            }
            _ if is_full => {
                let collection = collection.filter(|_| matches!(frame, Frame::Record(_)));
                page.next = Some(Cursor {
                    position,
                    collection,
                    skips_collection: false,
                });
                break;
            }
            Frame::Record(_) if cursor.skips_collection && page.items.is_empty() => continue,
            Frame::Record(json) => {
                record_bytes += json.len();
                Item::Record(serde_json::from_slice(&json).map_err(|_| malformed_export())?)
            }
            Frame::Collection(name) => {
                collection = Some(position);
                Item::Collection(name)
            }
            Frame::File(name) => Item::File { name, bytes: 0 },
        };
        page.items.push((position, item));
    }
    Ok(page)
}

/// Returns the content of the file at `position`, or `None` if it exceeds `max_bytes`.
pub fn read_file(
    chunks: &mut dyn ChunkSource,
    part: &ArchivePart,
    position: i64,
    max_bytes: usize,
) -> io::Result<Option<Vec<u8>>> {
    let mut reader = PartReader::new(chunks, part, position);
    let Some((_, Frame::File(_))) = reader.next_frame()? else {
        return Err(malformed_export());
    };
    let mut content = Vec::new();
    while let Some((_, Frame::Bytes(bytes))) = reader.next_frame()? {
        if content.len() + bytes.len() > max_bytes {
            return Ok(None);
        }
        content.extend(bytes);
    }
    Ok(Some(content))
}
