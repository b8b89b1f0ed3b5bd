//! Lists the part of a lineage's WAL archive that a caller needs. A large archive has millions of
//! objects, and listing all of them takes minutes.

use domicile_failover::Lsn;
use domicile_shared::target_error::TargetError;

use crate::bucket::{BackupBucket, BucketObject};
use crate::layout::{WalObject, parse_segment_name, segment_name, wal_dir};
use crate::wal_summary::{MAX_SEGMENTS_IN_FLIGHT, WalSummary};

/// Skipping fewer segments than a page holds saves no request.
const MIN_SKIPPED_SEGMENTS: u64 = 1024;
/// Enough segments to show a gap that concurrent uploads have left.
const MIN_TAIL_SEGMENTS: u64 = 2 * MAX_SEGMENTS_IN_FLIGHT;

/// A segment's place in the listing.
#[derive(Clone, Copy)]
struct SegmentKey {
    term: u64,
    timeline: u32,
    number: u64,
}

/// A partial listing of a WAL archive.
pub struct WalListing {
    pub summary: WalSummary,
    segment_bytes: u64,
    /// The listing continues after this name.
    cursor: String,
}

impl WalListing {
    fn new(segment_bytes: u64) -> Self {
        Self {
            summary: WalSummary::new(segment_bytes),
            segment_bytes: segment_bytes.max(1),
            cursor: String::new(),
        }
    }

    /// Lists the WAL from `start` on, the oldest objects, and all timeline history files.
    pub async fn read_from(
        lineage: &BackupBucket,
        segment_bytes: u64,
        start: Lsn,
    ) -> Result<Self, TargetError> {
        let mut listing = Self::new(segment_bytes);
        listing
            .extend(lineage, "wal/", start / listing.segment_bytes)
            .await?;
        Ok(listing)
    }

    /// Lists the end of the archive, which shows where archiving must resume.
    pub async fn read_tail(
        lineage: &BackupBucket,
        segment_bytes: u64,
    ) -> Result<Self, TargetError> {
        let (mut listing, mut last_name) = (Self::new(segment_bytes), String::new());
        for term in lineage.list_dirs("wal/").await?.iter().rev() {
            let dir = format!("wal/{term}");
            listing.cursor = listing.find_last_pages(lineage, &dir).await?;
            listing.extend(lineage, &dir, 0).await?;
            last_name = last_name.max(listing.cursor.clone());
            if listing.summary.spanned_segments() > MIN_TAIL_SEGMENTS {
                break;
            }
        }
        listing.cursor = last_name;
        Ok(listing)
    }

    /// Adds the objects that sort after the listed ones. A segment whose upload was overtaken by that of
    /// a later one does not, and appears as a gap.
    pub async fn read_new(&mut self, lineage: &BackupBucket) -> Result<(), TargetError> {
        self.extend(lineage, "wal/", 0).await
    }

    async fn extend(
        &mut self,
        lineage: &BackupBucket,
        dir: &str,
        first_needed: u64,
    ) -> Result<(), TargetError> {
        let mut pages = lineage.list_pages(dir, &self.cursor);
        while let Some(page) = pages.next_page().await? {
            for object in &page {
                self.summary.add(object);
            }
            let Some(last) = page.last() else { continue };
            self.cursor.clone_from(&last.name);
            if let Some(key) = self.parse(last)
                && pages.position().is_some()
                && key.number + MIN_SKIPPED_SEGMENTS < first_needed
            {
                pages = lineage.list_pages(dir, &self.name_before(key, first_needed));
            }
        }
        Ok(())
    }

    /// Searches exponentially for a name in `dir` that only a few pages follow.
    async fn find_last_pages(
        &self,
        lineage: &BackupBucket,
        dir: &str,
    ) -> Result<String, TargetError> {
        let mut found = String::new();
        let Some(mut last) = self.probe(lineage, dir, "").await? else {
            return Ok(found);
        };
        let (mut step, mut has_overshot) = (MIN_SKIPPED_SEGMENTS, false);
        while step >= MIN_SKIPPED_SEGMENTS {
            let candidate = self.name_before(last, last.number.saturating_add(step));
            match self.probe(lineage, dir, &candidate).await? {
                Some(key) => (found, last) = (candidate, key),
                None => has_overshot = true,
            }
            step = if has_overshot {
                step / 2
            } else {
                step.saturating_mul(2)
            };
        }
        Ok(found)
    }

    /// Returns the last segment on the page after `name`, unless the page is too close to the end.
    async fn probe(
        &self,
        lineage: &BackupBucket,
        dir: &str,
        name: &str,
    ) -> Result<Option<SegmentKey>, TargetError> {
        let mut pages = lineage.list_pages(dir, name);
        let page = pages.next_page().await?.unwrap_or_default();
        let mut keys = page.iter().filter_map(|object| self.parse(object));
        let ends = keys
            .next()
            .zip(keys.next_back())
            .filter(|_| pages.position().is_some());
        Ok(ends.and_then(|(first, last)| {
            (first.number + MIN_TAIL_SEGMENTS < last.number).then_some(last)
        }))
    }

    fn parse(&self, object: &BucketObject) -> Option<SegmentKey> {
        let WalObject { term, file, .. } = WalObject::parse(&object.name)?;
        let (timeline, number) = parse_segment_name(&file, self.segment_bytes)?;
        Some(SegmentKey {
            term,
            timeline,
            number,
        })
    }

    /// Returns the name that sorts just before segment `number` in the term and timeline of `key`.
    fn name_before(&self, key: SegmentKey, number: u64) -> String {
        wal_dir(key.term) + &segment_name(key.timeline, number, self.segment_bytes)
    }
}
