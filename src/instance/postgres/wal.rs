//! Reads WAL positions, segment names and timeline histories from the files in PGDATA.
//!
//! The offsets into the control file and the WAL are the same in PostgreSQL 15 to 18
//! (src/include/catalog/pg_control.h, access/xlogrecord.h, access/xlog_internal.h). The end of the
//! WAL is reported only after a clean shutdown. After a crash, it is known only once PostgreSQL has
//! recovered.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;

use domicile_failover::Lsn;
use domicile_shared::files;

const SHUT_DOWN: u32 = 1;
const SHUT_DOWN_IN_RECOVERY: u32 = 2;
const PAGE: u64 = 8192;

/// Returns whether the database cluster was shut down cleanly, as a primary or as a standby.
#[must_use]
pub fn stopped(data: &Path) -> bool {
    let control = files::read_bounded(&data.join("global/pg_control"), 64 << 10);
    let state = control
        .ok()
        .flatten()
        .and_then(|c| Some(u32::from_ne_bytes(*c.get(16..)?.first_chunk::<4>()?)));
    matches!(state, Some(SHUT_DOWN | SHUT_DOWN_IN_RECOVERY))
}

/// Returns the end of the shutdown checkpoint record, which is the end of the WAL, if the database
/// cluster was shut down cleanly as a primary.
#[must_use]
pub fn clean_end(data: &Path) -> Option<Lsn> {
    let control = files::read_bounded(&data.join("global/pg_control"), 64 << 10).ok()??;
    let u32_at = |at: usize| Some(u32::from_ne_bytes(*control.get(at..)?.first_chunk::<4>()?));
    let u64_at = |at: usize| Some(u64::from_ne_bytes(*control.get(at..)?.first_chunk::<8>()?));
    if u32_at(16)? != SHUT_DOWN {
        return None;
    }
    let checkpoint = u64_at(32)?;
    let timeline = u32_at(48)?;
    let wal = data.join("pg_wal");
    let segment = segment_size(&wal)?;
    let name = segment_name(timeline, checkpoint, segment);
    let mut file = File::open(wal.join(name)).ok()?;
    file.seek(SeekFrom::Start(checkpoint % segment)).ok()?;
    let mut length = [0; 4];
    file.read_exact(&mut length).ok()?;
    Some(record_end(
        checkpoint,
        u64::from(u32::from_ne_bytes(length)),
        segment,
    ))
}

/// Returns the file name of the WAL segment that contains `lsn`.
#[must_use]
pub fn segment_name(timeline: u32, at: Lsn, segment: u64) -> String {
    let number = at / segment;
    let per_id = 0x1_0000_0000 / segment;
    format!(
        "{timeline:08X}{:08X}{:08X}",
        number / per_id,
        number % per_id
    )
}

/// Returns the size of the first WAL segment found. All segments have the same size.
#[must_use]
pub fn segment_size(wal: &Path) -> Option<u64> {
    std::fs::read_dir(wal)
        .ok()?
        .flatten()
        .find(|e| {
            let name = e.file_name();
            name.len() == 24
                && name
                    .to_str()
                    .is_some_and(|n| n.bytes().all(|b| b.is_ascii_hexdigit()))
        })
        .and_then(|e| Some(e.metadata().ok()?.len()))
        .filter(|size| size.is_power_of_two() && *size >= PAGE)
}

/// Returns the end LSN of a record of `length` bytes at `start`, allowing for page headers and
/// alignment.
fn record_end(start: Lsn, length: u64, segment: u64) -> Lsn {
    let mut at = start;
    let mut left = length;
    loop {
        let room = PAGE - at % PAGE;
        if left <= room {
            return (at + left).next_multiple_of(8);
        }
        left -= room;
        at += room;
        at += if at.is_multiple_of(segment) { 40 } else { 24 };
    }
}

/// Returns whether every page header in `bytes` has the address that it should have if `bytes`
/// starts at `lsn`, which must be a page boundary.
#[must_use]
pub fn in_place(bytes: &[u8], at: Lsn) -> bool {
    at.is_multiple_of(PAGE)
        && bytes
            .chunks(usize::try_from(PAGE).unwrap_or(usize::MAX))
            .zip((at..).step_by(usize::try_from(PAGE).unwrap_or(usize::MAX)))
            .all(|(page, at)| {
                let said = page.get(8..16).and_then(|b| b.first_chunk::<8>());
                // A partial last page still starts with its header.
                said.is_none_or(|said| u64::from_ne_bytes(*said) == at)
            })
}

/// Formats an LSN in PostgreSQL's `X/X` notation.
#[must_use]
pub fn show_lsn(at: Lsn) -> String {
    format!("{:X}/{:X}", at >> 32, at & 0xFFFF_FFFF)
}

/// Parses an LSN in PostgreSQL's `X/X` notation.
#[must_use]
pub fn parse_lsn(text: &str) -> Option<Lsn> {
    let (high, low) = text.split_once('/')?;
    let high = u64::from_str_radix(high, 16).ok()?;
    let low = u64::from_str_radix(low, 16).ok()?;
    (low <= 0xFFFF_FFFF && high <= 0xFFFF_FFFF).then_some((high << 32) | low)
}

/// The ancestors of a timeline, oldest first, each with its switch point to the next timeline.
pub type Left = Vec<(u32, Lsn)>;

/// Reads a timeline's history file. Returns `None` if the file is missing or any line is malformed,
/// because an incomplete history must not be used.
#[must_use]
pub fn history(wal: &Path, timeline: u32) -> Option<Left> {
    let path = wal.join(format!("{timeline:08X}.history"));
    let bytes = files::read_bounded(&path, 1 << 20).ok()??;
    // The reason column is free text in an unknown encoding. Only the LSNs matter.
    parse_history(&String::from_utf8_lossy(&bytes))
}

/// Parses the content of a timeline history file. Returns `None` if any line is malformed.
#[must_use]
pub fn parse_history(text: &str) -> Option<Left> {
    let lines = text.lines().map(str::trim);
    lines
        .filter(|l| !l.is_empty() && !l.starts_with('#'))
        .map(|line| {
            let mut words = line.split_whitespace();
            Some((words.next()?.parse().ok()?, parse_lsn(words.next()?)?))
        })
        .collect()
}

/// Returns the highest timeline that has a history file.
#[must_use]
pub fn newest_history(data: &Path) -> Option<u32> {
    let files = std::fs::read_dir(data.join("pg_wal")).ok()?.flatten();
    files
        .filter_map(|file| {
            let name = file.file_name();
            u32::from_str_radix(name.to_str()?.strip_suffix(".history")?, 16).ok()
        })
        .max()
}

/// Returns the LSN at which `timeline` forked from its parent.
#[must_use]
pub fn fork(data: &Path, timeline: u32) -> Option<Lsn> {
    let (_, at) = history(&data.join("pg_wal"), timeline)?.pop()?;
    Some(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_positions() {
        let segment = 16 << 20;
        assert_eq!(
            segment_name(2, 0x1_0300_0028, segment),
            "000000020000000100000003"
        );
        assert_eq!(parse_lsn("1/3000028"), Some(0x1_0300_0028));
        assert_eq!(parse_lsn("1"), None);
        assert_eq!(show_lsn(0x1_0300_0028), "1/3000028");
    }

    #[test]
    fn a_page_says_where_it_is() {
        let page = |at: u64| {
            let mut page = vec![0; 8192];
            page[8..16].copy_from_slice(&at.to_ne_bytes());
            page
        };
        let two = [page(0x300_0000), page(0x300_2000)].concat();
        assert!(in_place(&two, 0x300_0000));
        assert!(in_place(&two[..8192 + 40], 0x300_0000));
        assert!(!in_place(&two, 0x400_0000));
        assert!(!in_place(&two[100..], 0x300_0064));
        let recycled = [page(0x300_0000), page(0x100_2000)].concat();
        assert!(!in_place(&recycled, 0x300_0000));
    }

    #[test]
    fn a_history_is_understood_whole_or_not_at_all() {
        let text = "1\t0/1B86FA8\tno recovery target specified\n\n# x\n2\t1/5055E40\tno\n";
        let all = vec![(1, 0x1B8_6FA8), (2, 0x1_0505_5E40)];
        assert_eq!(parse_history(text), Some(all));
        for half in [
            "1\t0/1B86FA8\tno\n2",
            "1\t0/1B86FA8\tno\n2\tx\tno",
            "y\t0/1\tno",
        ] {
            assert_eq!(parse_history(half), None, "{half}");
        }
        assert_eq!(parse_history(""), Some(Vec::new()));
    }

    #[test]
    fn a_record_ends_behind_the_headers_it_crosses() {
        let segment = 16 << 20;
        assert_eq!(record_end(0x300_0028, 114, segment), 0x300_00A0);
        // Eight bytes fit on the page, and the next page's header follows.
        assert_eq!(record_end(0x300_1FF8, 114, segment), 0x300_2000 + 24 + 112);
        assert_eq!(record_end(0x3FF_FFF8, 114, segment), 0x400_0000 + 40 + 112);
    }
}
