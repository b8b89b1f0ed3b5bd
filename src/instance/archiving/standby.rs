//! Retains WAL on a standby, with a replication slot, until the primary has uploaded it to the
//! backup bucket. After a promotion, the standby can then upload the rest.
//!
//! The standby lists the bucket itself to track the progress of WAL archiving, because no other
//! instance may be available when the WAL is needed.

use std::time::{Duration, Instant};

use super::{lineage, slot};
use crate::postgres::session::Session;
use domicile_backup::bucket::BackupBucket;
use domicile_backup::mounted_secret::BackupSecret;
use domicile_backup::wal_listing::WalListing;

const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// Tracks the end of the WAL archive, and advances the standby's replication slot for WAL archiving
/// to it.
#[derive(Default)]
pub struct ArchiveTracker {
    last_poll_at: Option<Instant>,
    /// The bucket directory of the current backup lineage (one unforked WAL history), and the end
    /// of its archive.
    listing: Option<(String, WalListing)>,
    archived_lsn: u64,
}

impl ArchiveTracker {
    /// Lists the newly archived WAL and advances the slot to its end, at most once per
    /// `POLL_INTERVAL`.
    pub async fn poll_if_due(
        &mut self,
        session: &Session,
        destination: &BackupSecret,
    ) -> anyhow::Result<()> {
        if self
            .last_poll_at
            .is_some_and(|at| at.elapsed() < POLL_INTERVAL)
        {
            return Ok(());
        }
        self.last_poll_at = Some(Instant::now());
        // Create the replication slot first, because the bucket may be unreachable.
        slot::ensure(session).await?;
        let bytes = "SELECT bytes_per_wal_segment::bigint FROM pg_control_init()";
        let bytes = u64::try_from(session.query_one(bytes).await?.try_get::<_, i64>(0)?)?;
        let store_bucket = BackupBucket::open(&destination.destination, &destination.credentials)?;
        let Some(lineage_dir) =
            lineage::find_latest(&store_bucket, &destination.destination.store_uid).await?
        else {
            return Ok(());
        };
        let lineage = store_bucket.with_subdir(&lineage_dir);
        let listing = match self.listing.take() {
            Some((dir, mut listing)) if dir == lineage_dir => {
                listing.read_new(&lineage).await?;
                if listing.summary.first_gap(self.archived_lsn).is_some() {
                    // The missing segments may have arrived since, so start a new listing next time.
                    return Ok(());
                }
                listing
            }
            _ => WalListing::read_tail(&lineage, bytes).await?,
        };
        self.archived_lsn = self
            .archived_lsn
            .max(listing.summary.resume_lsn().unwrap_or(0));
        self.listing = Some((lineage_dir, listing));
        slot::advance(session, self.archived_lsn).await
    }
}
