//! Reads WAL positions, segment names and timeline histories from the files in PGDATA.
//!
//! The offsets into the control file and the WAL are the same in PostgreSQL 15 to 19
//! (src/include/catalog/pg_control.h, access/xlogrecord.h, access/xlog_internal.h). The end of the
//! WAL is reported only after a clean shutdown. After a crash, it is known only once PostgreSQL has
//! recovered.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;

use domicile_failover::Lsn;
use domicile_shared::files;
use domicile_shared::lsn::parse_lsn;

const DB_SHUTDOWNED: u32 = 1;
const DB_SHUTDOWNED_IN_RECOVERY: u32 = 2;
const WAL_PAGE_SIZE: u64 = 8192;

/// Returns whether the database cluster was shut down cleanly, as a primary or as a standby.
#[must_use]
pub fn is_shut_down_cleanly(pgdata: &Path) -> bool {
    let control = files::read_bounded(&pgdata.join("global/pg_control"), 64 << 10);
    let state = control
        .ok()
        .flatten()
        .and_then(|c| Some(u32::from_ne_bytes(*c.get(16..)?.first_chunk::<4>()?)));
    matches!(state, Some(DB_SHUTDOWNED | DB_SHUTDOWNED_IN_RECOVERY))
}

/// Returns the end of the shutdown checkpoint record, which is the end of the WAL, if the database
/// cluster was shut down cleanly as a primary.
#[must_use]
pub fn shutdown_end_lsn(pgdata: &Path) -> Option<Lsn> {
    let control = files::read_bounded(&pgdata.join("global/pg_control"), 64 << 10).ok()??;
    let u32_at = |offset: usize| {
        Some(u32::from_ne_bytes(
            *control.get(offset..)?.first_chunk::<4>()?,
        ))
    };
    let u64_at = |offset: usize| {
        Some(u64::from_ne_bytes(
            *control.get(offset..)?.first_chunk::<8>()?,
        ))
    };
    if u32_at(16)? != DB_SHUTDOWNED {
        return None;
    }
    let checkpoint = u64_at(32)?;
    let timeline = u32_at(48)?;
    let wal_dir = pgdata.join("pg_wal");
    let segment_bytes = segment_size(&wal_dir)?;
    let name = segment_name(timeline, checkpoint, segment_bytes);
    let mut file = File::open(wal_dir.join(name)).ok()?;
    file.seek(SeekFrom::Start(checkpoint % segment_bytes))
        .ok()?;
    let mut length = [0; 4];
    file.read_exact(&mut length).ok()?;
    Some(record_end(
        checkpoint,
        u64::from(u32::from_ne_bytes(length)),
        segment_bytes,
    ))
}

/// Returns the file name of the WAL segment that contains `lsn`.
#[must_use]
pub fn segment_name(timeline: u32, lsn: Lsn, segment_bytes: u64) -> String {
    let segment_number = lsn / segment_bytes;
    let segments_per_id = 0x1_0000_0000 / segment_bytes;
    format!(
        "{timeline:08X}{:08X}{:08X}",
        segment_number / segments_per_id,
        segment_number % segments_per_id
    )
}

/// Returns the size of the first WAL segment found. All segments have the same size.
#[must_use]
pub fn segment_size(wal_dir: &Path) -> Option<u64> {
    std::fs::read_dir(wal_dir)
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
        .filter(|size| size.is_power_of_two() && *size >= WAL_PAGE_SIZE)
}

/// Returns the end LSN of a record of `length` bytes at `start`, allowing for page headers and
/// alignment.
fn record_end(start: Lsn, length: u64, segment_bytes: u64) -> Lsn {
    let mut lsn = start;
    let mut remaining = length;
    loop {
        let page_space = WAL_PAGE_SIZE - lsn % WAL_PAGE_SIZE;
        if remaining <= page_space {
            return (lsn + remaining).next_multiple_of(8);
        }
        remaining -= page_space;
        lsn += page_space;
        lsn += if lsn.is_multiple_of(segment_bytes) {
            40
        } else {
            24
        };
    }
}

/// Returns whether every page header in `bytes` has the address that it should have if `bytes`
/// starts at `lsn`, which must be a page boundary.
#[must_use]
pub fn has_valid_page_addresses(bytes: &[u8], lsn: Lsn) -> bool {
    lsn.is_multiple_of(WAL_PAGE_SIZE)
        && bytes
            .chunks(usize::try_from(WAL_PAGE_SIZE).unwrap_or(usize::MAX))
            .zip((lsn..).step_by(usize::try_from(WAL_PAGE_SIZE).unwrap_or(usize::MAX)))
            .all(|(page, lsn)| {
                let page_address = page.get(8..16).and_then(|b| b.first_chunk::<8>());
                // A partial last page still starts with its header.
                page_address.is_none_or(|page_address| u64::from_ne_bytes(*page_address) == lsn)
            })
}

/// The ancestors of a timeline, oldest first, each with its switch point to the next timeline.
pub type TimelineHistory = Vec<(u32, Lsn)>;

/// Reads a timeline's history file. Returns `None` if the file is missing or any line is malformed,
/// because an incomplete history must not be used.
#[must_use]
pub fn read_history(wal_dir: &Path, timeline: u32) -> Option<TimelineHistory> {
    let path = wal_dir.join(format!("{timeline:08X}.history"));
    let bytes = files::read_bounded(&path, 1 << 20).ok()??;
    // The reason column is free text in an unknown encoding. Only the LSNs matter.
    parse_history(&String::from_utf8_lossy(&bytes))
}

/// Parses the content of a timeline history file. Returns `None` if any line is malformed.
///
/// After PITR to a point before a failover, PostgreSQL also lists the timelines that it never reached,
/// with their later switch points. No ancestor extends past its successor, so those are lowered.
#[must_use]
pub fn parse_history(text: &str) -> Option<TimelineHistory> {
    let lines = text.lines().map(str::trim);
    let mut history: TimelineHistory = lines
        .filter(|l| !l.is_empty() && !l.starts_with('#'))
        .map(|line| {
            let mut fields = line.split_whitespace();
            Some((fields.next()?.parse().ok()?, parse_lsn(fields.next()?)?))
        })
        .collect::<Option<_>>()?;
    let mut end = Lsn::MAX;
    for (_, switch_lsn) in history.iter_mut().rev() {
        end = end.min(*switch_lsn);
        *switch_lsn = end;
    }
    Some(history)
}

/// Returns the highest timeline that has a history file.
#[must_use]
pub fn latest_timeline(pgdata: &Path) -> Option<u32> {
    let files = std::fs::read_dir(pgdata.join("pg_wal")).ok()?.flatten();
    files
        .filter_map(|file| {
            let name = file.file_name();
            u32::from_str_radix(name.to_str()?.strip_suffix(".history")?, 16).ok()
        })
        .max()
}

/// Returns the LSN at which `timeline` forked from its parent.
#[must_use]
pub fn switch_point(pgdata: &Path, timeline: u32) -> Option<Lsn> {
    let (_, lsn) = read_history(&pgdata.join("pg_wal"), timeline)?.pop()?;
    Some(lsn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_segment_names() {
        let segment_bytes = 16 << 20;
        assert_eq!(
            segment_name(2, 0x1_0300_0028, segment_bytes),
            "000000020000000100000003"
        );
    }

    #[test]
    fn validates_page_addresses() {
        let page = |lsn: u64| {
            let mut page = vec![0; 8192];
            page[8..16].copy_from_slice(&lsn.to_ne_bytes());
            page
        };
        let two_pages = [page(0x300_0000), page(0x300_2000)].concat();
        assert!(has_valid_page_addresses(&two_pages, 0x300_0000));
        assert!(has_valid_page_addresses(
            &two_pages[..8192 + 40],
            0x300_0000
        ));
        assert!(!has_valid_page_addresses(&two_pages, 0x400_0000));
        assert!(!has_valid_page_addresses(&two_pages[100..], 0x300_0064));
        let recycled = [page(0x300_0000), page(0x100_2000)].concat();
        assert!(!has_valid_page_addresses(&recycled, 0x300_0000));
    }

    #[test]
    fn timelines_that_a_restore_never_reached_end_at_its_recovery_target() {
        let text = "1\t0/10\tno\n2\t0/30\tno\n3\t0/40\tno\n4\t0/20\tbefore\n5\t0/28\tno\n";
        let expected = vec![(1, 0x10), (2, 0x20), (3, 0x20), (4, 0x20), (5, 0x28)];
        assert_eq!(parse_history(text), Some(expected));
    }

    #[test]
    fn rejects_partially_malformed_history() {
        let text = "1\t0/1B86FA8\tno recovery target specified\n\n# x\n2\t1/5055E40\tno\n";
        let expected = vec![(1, 0x1B8_6FA8), (2, 0x1_0505_5E40)];
        assert_eq!(parse_history(text), Some(expected));
        for malformed in [
            "1\t0/1B86FA8\tno\n2",
            "1\t0/1B86FA8\tno\n2\tx\tno",
            "y\t0/1\tno",
        ] {
            assert_eq!(parse_history(malformed), None, "{malformed}");
        }
        assert_eq!(parse_history(""), Some(Vec::new()));
    }

    #[test]
    fn record_end_includes_crossed_page_headers() {
        let segment_bytes = 16 << 20;
        assert_eq!(record_end(0x300_0028, 114, segment_bytes), 0x300_00A0);
        // Eight bytes fit on the page, and the next page's header follows.
        assert_eq!(
            record_end(0x300_1FF8, 114, segment_bytes),
            0x300_2000 + 24 + 112
        );
        assert_eq!(
            record_end(0x3FF_FFF8, 114, segment_bytes),
            0x400_0000 + 40 + 112
        );
    }
}
