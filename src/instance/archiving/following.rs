//! Retains WAL on a standby until the primary has archived it.
//!
//! The standby lists the bucket itself to track the archive's progress, because no other instance
//! may be available when the WAL is needed.

use std::time::{Duration, Instant};

use super::{line, slot};
use crate::postgres::session::Session;
use domicile_backup::bucket::Bucket;
use domicile_backup::extent::Extent;
use domicile_backup::place::Mounted;

const EVERY: Duration = Duration::from_secs(15);

/// Tracks the end of the WAL archive, and advances the standby's archive slot to it.
#[derive(Default)]
pub struct BucketFollower {
    looked: Option<Instant>,
    /// The lineage's directory, and the last object that was listed in it.
    seen: Option<(String, String)>,
    end: u64,
}

impl BucketFollower {
    pub async fn turn(&mut self, session: &Session, mounted: &Mounted) -> anyhow::Result<()> {
        if self.looked.is_some_and(|at| at.elapsed() < EVERY) {
            return Ok(());
        }
        self.looked = Some(Instant::now());
        // Create the slot first, because the bucket may be unreachable.
        slot::have(session).await?;
        let bytes = "SELECT bytes_per_wal_segment::bigint FROM pg_control_init()";
        let bytes = u64::try_from(session.row(bytes).await?.try_get::<_, i64>(0)?)?;
        let store = Bucket::open(&mounted.place, &mounted.access)?;
        let Some(folder) = line::newest(&store, &mounted.place.store_uid).await? else {
            return Ok(());
        };
        let after = match &self.seen {
            Some((known, last)) if *known == folder => last.clone(),
            _ => String::new(),
        };
        let (mut log, mut last) = (Extent::new(bytes), after.clone());
        let line = store.within(&folder);
        let mut pages = line.pages("wal/", &after);
        while let Some(page) = pages.next().await? {
            for object in page {
                log.add(&object);
                last = object.name;
            }
        }
        let end = if after.is_empty() {
            log.goes_on_at()
        } else if log.gap(self.end).is_some() {
            // The missing segments may have arrived since, but sort before the cursor. List from
            // the start next time.
            self.seen = None;
            return Ok(());
        } else {
            log.end().map(|(end, _)| end)
        };
        self.end = self.end.max(end.unwrap_or(0));
        self.seen = Some((folder, last));
        slot::advance(session, self.end).await
    }
}
