//! Selects the backup lineage (one unforked WAL history in the bucket) that the local WAL
//! continues.
//!
//! If the archived WAL is not a prefix of the local history, a new lineage is started and the old
//! one is left untouched. That happens, for example, after a user has accepted data loss, or when a
//! store adopts an old volume.

use std::path::Path;

use anyhow::{Context as _, bail};
use jiff::Timestamp;
use tracing::info;

use super::orders::Orders;
use super::{log_folder, position};
use crate::postgres::session::Session;
use crate::postgres::wal::{self, Left};
use crate::restore::again;
use domicile_backup::bucket::Bucket;
use domicile_backup::extent::Extent;
use domicile_backup::layout::{self, BY_HAND, LINE, Line, README};
use domicile_backup::place::Mounted;
use domicile_failover::History;

/// Size limit for reading `line.json`.
const SMALL: usize = 64 << 10;

/// The identity and timeline history of the local WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Own {
    /// The properties that all WAL of a lineage shares.
    pub line: Line,
    /// The current timeline.
    pub timeline: u32,
    /// The earlier timelines, each with the LSN at which it ended.
    pub left: Left,
    /// The terms in which the timelines were written, as far as they are known.
    pub eras: History,
}

const OWN: &str = "SELECT s.system_identifier::text, i.bytes_per_wal_segment::bigint, \
    current_setting('server_version_num')::integer / 10000, pg_walfile_name(pg_current_wal_lsn()) \
    FROM pg_control_system() s, pg_control_init() i";

impl Own {
    /// Reads the history from a running primary.
    pub async fn read(session: &Session, data: &Path, orders: &Orders) -> anyhow::Result<Self> {
        let row = session.row(OWN).await?;
        let file: String = row.try_get(3)?;
        let timeline = file.get(..8).and_then(|t| u32::from_str_radix(t, 16).ok());
        let timeline = timeline.context("PostgreSQL did not report a valid timeline")?;
        let left = if timeline == 1 {
            Left::new()
        } else {
            let left = wal::history(&log_folder(data), timeline);
            left.with_context(|| format!("failed to read the history file of timeline {timeline}"))?
        };
        Ok(Self {
            line: Line {
                system_identifier: row.try_get(0)?,
                segment_bytes: u64::try_from(row.try_get::<_, i64>(1)?)?,
                postgres: u32::try_from(row.try_get::<_, i32>(2)?)?,
                database: orders.database.clone(),
                owner: orders.owner.clone(),
                begun_at: None,
                restored: again::restored(data),
            },
            timeline,
            left,
            eras: History::new(),
        })
    }

    /// Returns whether WAL that ends at `end` on `timeline`, and was written in `term`, is a prefix
    /// of the local WAL.
    #[must_use]
    pub fn goes_on(&self, timeline: u32, end: u64, term: u64) -> bool {
        if !self.may_have_written(timeline, term) {
            return false;
        }
        if timeline == self.timeline {
            return true;
        }
        let left = self.left.iter().find(|(known, _)| *known == timeline);
        left.is_some_and(|(_, at)| end <= *at)
    }

    /// Returns whether `timeline` of the local history can have been written in `term`.
    ///
    /// After accepted data loss, an instance that never saw a timeline can be promoted and reuse
    /// its ID. The terms tell the two apart. A primary can raise its own term, so any term before
    /// the next primary's matches.
    fn may_have_written(&self, timeline: u32, term: u64) -> bool {
        let Some(at) = self.eras.iter().position(|era| era.timeline == timeline) else {
            return true;
        };
        let mut terms = self.eras.iter().skip(at).map(|era| era.term);
        terms.next().is_none_or(|from| from <= term) && terms.next().is_none_or(|next| term < next)
    }

    /// Returns the timeline that has the complete WAL segment ending at `end`.
    #[must_use]
    pub fn timeline_of(&self, end: u64) -> u32 {
        let before = self.left.iter().find(|(_, at)| *at >= end);
        before.map_or(self.timeline, |(timeline, _)| *timeline)
    }

    /// Returns the LSN at which the current timeline began.
    #[must_use]
    pub fn fork(&self) -> u64 {
        self.left.last().map_or(0, |(_, at)| *at)
    }
}

/// Returns the directory of the store's latest lineage, if it has one.
pub async fn newest(bucket: &Bucket, store_uid: &str) -> anyhow::Result<Option<String>> {
    let folders = bucket.folders("").await?;
    let ours = folders.into_iter().filter_map(|folder| {
        let term = layout::line_term(&folder, Some(store_uid))?;
        Some((term, folder))
    });
    Ok(ours.max().map(|(_, folder)| folder))
}

/// Returns the lineage that the local WAL continues, and the LSN at which archiving resumes.
/// Creates a new lineage if the latest one does not match.
pub async fn find_or_begin(
    mounted: &Mounted,
    own: &Own,
    term: u64,
) -> anyhow::Result<(Bucket, Option<u64>)> {
    let open = || Bucket::open(&mounted.place, &mounted.access);
    let store = open()?;
    if let Some(folder) = newest(&store, &mounted.place.store_uid).await? {
        let line = open()?.within(&folder);
        let known = line.get(LINE, SMALL).await?;
        let known: Option<Line> = known.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        // A lifecycle rule may have expired `line.json`. The WAL history alone then decides.
        let same = known.as_ref().is_none_or(|known| {
            known.system_identifier == own.line.system_identifier
                && known.segment_bytes == own.line.segment_bytes
        });
        // Earlier releases did not record the database owner.
        let described = Line {
            owner: own.line.owner.clone(),
            ..known.unwrap_or_else(|| own.line.clone())
        };
        let log = extent(&line, own.line.segment_bytes).await?;
        match (log.newest(), log.end()) {
            (Some((timeline, term)), Some((end, _)))
                if same && own.goes_on(timeline, end, term) =>
            {
                describe(&store, &line, &described).await?;
                return Ok((line, log.goes_on_at()));
            }
            (None, _) if same => {
                describe(&store, &line, &described).await?;
                return Ok((line, None));
            }
            _ => info!(
                line = folder,
                "the latest backups in the bucket do not match this store's WAL history; starting a new lineage (a separate series of \
                 backups)"
            ),
        }
        if layout::line_term(&folder, None).is_some_and(|begun| begun >= term) {
            bail!(
                "the backups in bucket folder {folder} do not match this store's WAL history, which means that another store is \
                 writing to the same prefix; give each cluster its own spec.s3.prefix in its BackupLocation"
            );
        }
    }
    let folder = layout::line_folder(&mounted.place.store_uid, term);
    let line = open()?.within(&folder);
    let begun = Line {
        begun_at: Some(Timestamp::now()),
        ..own.line.clone()
    };
    describe(&store, &line, &begun).await?;
    info!(line = folder, "started a new backup lineage in the bucket");
    Ok((line, None))
}

/// Writes the lineage's metadata and the instructions for a manual restore.
///
/// Lifecycle rules can expire old objects, so they are rewritten whenever archiving starts. That
/// happens daily, because each day has its own key.
async fn describe(store: &Bucket, line: &Bucket, what: &Line) -> anyhow::Result<()> {
    store.put(README, &include_bytes!("readme.txt")[..]).await?;
    let by_hand = &include_bytes!("restore-by-hand.sh")[..];
    store.put(BY_HAND, by_hand).await?;
    line.put(LINE, serde_json::to_vec_pretty(what)?).await?;
    Ok(())
}

/// Lists the lineage's WAL objects and returns the range that they cover.
async fn extent(line: &Bucket, segment_bytes: u64) -> anyhow::Result<Extent> {
    let (mut log, mut pages) = (Extent::new(segment_bytes), line.pages("wal/", ""));
    while let Some(page) = pages.next().await? {
        for object in &page {
            log.add(object);
        }
    }
    Ok(log)
}

/// Returns the received LSN on a standby, or the flush LSN on a primary.
pub async fn received(session: &Session) -> anyhow::Result<u64> {
    let sql = "SELECT CASE WHEN pg_is_in_recovery() THEN greatest(coalesce(pg_last_wal_receive_lsn(), '0/0'), \
        coalesce(pg_last_wal_replay_lsn(), '0/0')) ELSE pg_current_wal_flush_lsn() END::text";
    position(session.row(sql).await?.try_get(0)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_failover::Era;

    #[test]
    fn a_log_goes_on_what_is_its_own_beginning() {
        let own = Own {
            line: Line {
                system_identifier: "7".into(),
                segment_bytes: 100,
                postgres: 17,
                database: "app".into(),
                ..Line::default()
            },
            timeline: 4,
            left: vec![(1, 150), (2, 320)],
            eras: [(5, 2), (1009, 4)]
                .map(|(term, timeline)| Era {
                    term,
                    timeline,
                    start: 1,
                })
                .into(),
        };
        for (timeline, end, term, goes_on) in [
            (4, 9999, 1009, true),
            // The primary raised its own term.
            (4, 9999, 1010, true),
            // Another primary's timeline with the same ID, whose loss was accepted.
            (4, 9999, 8, false),
            (2, 320, 8, true),
            (2, 320, 3, false),
            (2, 321, 8, false),
            (1, 150, 1, true),
            (1, 200, 1, false),
            (3, 1, 8, false),
            (5, 1, 8, false),
        ] {
            assert_eq!(
                own.goes_on(timeline, end, term),
                goes_on,
                "{timeline} {end} {term}"
            );
        }
        let timelines = [100, 200, 300, 400].map(|end| own.timeline_of(end));
        assert_eq!(timelines, [1, 2, 2, 4]);
        assert_eq!(own.fork(), 320);
    }
}
