//! Rewinds a data directory whose WAL has diverged from the primary's with `pg_rewind`, so that the
//! instance can rejoin as a standby without a new clone (`pg_basebackup`). In an election, the
//! standby with the most recent WAL takes the place of the primary.
//!
//! A crashed primary may have WAL that no other instance received. `pg_rewind` fetches only the
//! changed blocks and takes seconds, whereas a clone takes time proportional to the size of the
//! store (the PostgreSQL cluster). Until either finishes, a two-instance store with `durability:
//! Required` accepts no commits.
//!
//! The input is a cleanly shut down data directory, and the result can be started as a standby.
//! After any failure, the instance manager falls back to a clone. A marker
//! ([`RewindState::Started`]) is written to the volume before the rewind starts, so that a
//! partially rewound directory is never mistaken for a valid one. Unlike a clone, a rewind does not
//! keep the old directory. That is safe, because the other instances have all of its acknowledged
//! commits. A rewind also restores redundancy in seconds, where a clone can take hours.
//!
//! # Limitations of `pg_rewind`
//! - It treats two timelines with the same ID and start LSN as identical. Eras (the WAL
//!   ranges that each elected primary wrote) distinguish them, and such a directory is re-cloned.
//! - In PostgreSQL 15 it reads timelines from the control files, which are not updated until the
//!   first checkpoint after a promotion. This module waits for the primary's checkpoint. A
//!   directory that crashed before its own checkpoint is re-cloned.
//! - A standby's control file can lag behind its timeline in every version. This module has it
//!   updated, and gives up if that does not help.
//! - It does not leave all the WAL that its result needs. `rewind_wal` completes it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use tokio_postgres::types::PgLsn;
use tracing::info;

use super::binaries;
use super::conninfo::{self, DATABASE, Upstream};
use super::data_directory;
use super::jobs::{self, CloneSource, JobContext};
use super::peer_session::{PeerSession, QUERY_TIMEOUT};
use super::rewind_wal::{Lineage, PreservedWal};
use super::stat_statements;
use super::volume::{self, RewindState};
use super::wal;
use domicile_failover::{Era, EraHistory, Lsn};
use domicile_shared::lsn::{format_lsn, parse_lsn};
use domicile_shared::{files, tls};

const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(600);
/// Appended to the instance name to form the session's `application_name`.
const APPLICATION_NAME_SUFFIX: &str = "rewind";

/// The address and WAL history of the source of a clone or rewind.
#[derive(Clone, Debug, PartialEq)]
pub struct UpstreamSource {
    pub upstream: Upstream,
    /// Whether the source is a standby, because there is no primary.
    pub is_standby: bool,
    /// The source's major version. Earlier releases do not report it.
    pub major: Option<u32>,
    /// The eras of the source's WAL. A standby's end with one that is only planned.
    pub history: EraHistory,
    /// The last timeline that the source has in common with the local data directory, if any.
    pub shared_timeline: Option<u32>,
}

/// Rewinds the data directory to the primary. `source` holds the connection settings, and `origin`
/// the primary's WAL history.
///
/// # Errors
/// Fails if a rewind is impossible or unnecessary. If the directory was modified, the rewind marker
/// remains on the volume.
pub async fn rewind(
    context: &JobContext,
    source: &CloneSource,
    origin: &UpstreamSource,
    certificate: &tls::Certificate,
) -> anyhow::Result<()> {
    let data = context.volume_root.join(volume::DATA_DIR);
    jobs::remove_leftovers(&context.volume_root).await?;
    let result = try_rewind(context, &data, source, origin, certificate).await;
    let _ = jobs::remove_leftovers(&context.volume_root).await;
    result
}

async fn try_rewind(
    context: &JobContext,
    data_dir: &Path,
    source: &CloneSource,
    origin: &UpstreamSource,
    certificate: &tls::Certificate,
) -> anyhow::Result<()> {
    ensure!(
        wal::is_shut_down_cleanly(data_dir),
        "PostgreSQL was not shut down cleanly"
    );
    let local_timeline =
        binaries::current_timeline(&context.binaries, data_dir, &context.children).await?;
    let switch_points =
        wal::read_history(&data_dir.join("pg_wal"), local_timeline).unwrap_or_default();
    ensure!(
        !is_timeline_ambiguous(local_timeline, &switch_points, origin),
        "pg_rewind cannot distinguish the local timeline {local_timeline} from another timeline with the same ID"
    );
    let primary = PeerSession::connect(
        &source.upstream,
        &source.instance,
        APPLICATION_NAME_SUFFIX,
        certificate,
    )
    .await?;
    if origin.is_standby {
        let timeline = primary.recorded_standby_timeline().await?;
        check_standby_source(timeline, &switch_points, &origin.history)?;
    } else if context.binaries.major < 16 {
        primary.ensure_timeline_checkpointed().await?;
    }
    let pg_wal = data_dir.join("pg_wal");
    let segment_size = wal::segment_size(&pg_wal).context("pg_wal contains no WAL segment")?;
    let start_lsn = primary.flush_lsn().await?;
    let preserved = PreservedWal::create(&context.volume_root, &pg_wal, segment_size)?;

    let downstream = jobs::downstream(context, source, APPLICATION_NAME_SUFFIX, certificate)?;
    let conninfo = conninfo::render_database(&source.upstream, &downstream, DATABASE);
    let mut command = binaries::command(&context.binaries.dir, "pg_rewind");
    command
        .arg("-D")
        .arg(data_dir)
        .arg(format!("--source-server={conninfo}"))
        // Otherwise `pg_rewind` would start PostgreSQL, whose configuration is not in the data
        // directory.
        .arg("--no-ensure-shutdown");
    let label = data_dir.join("backup_label");
    ensure!(
        !label.exists(),
        "the data directory never reached a consistent state (backup_label exists)"
    );
    stat_statements::unlink_query_text_dir(data_dir)?;
    let fingerprint_before = fingerprint_data_dir(data_dir).await?;
    volume::write_state(
        &context.volume_root,
        volume::REWIND_FILE,
        &RewindState::Started,
    )?;
    let stall = Some(source.stall_timeout);
    let rewound = jobs::run_tool(command, "pg_rewind", context, stall, Duration::MAX).await;
    if let Err(e) = rewound {
        // `pg_rewind` usually fails before it changes anything. The directory is then still valid,
        // and is kept until the clone has finished.
        if fingerprint_data_dir(data_dir).await? == fingerprint_before {
            volume::clear_rewind_state(&context.volume_root)?;
        }
        return Err(e);
    }
    let Some(label) = files::read_bounded(&label, 64 << 10)? else {
        volume::clear_rewind_state(&context.volume_root)?;
        bail!("the data directory has not diverged from the primary");
    };

    let (timeline, end_lsn) =
        binaries::min_recovery_point(&context.binaries, data_dir, &context.children).await?;
    primary.wait_for_flush(end_lsn).await?;
    let replay_start = parse_backup_label(&String::from_utf8_lossy(&label))
        .context("failed to parse backup_label")?;
    let local = Lineage {
        ancestors: switch_points,
        timeline: local_timeline,
    };
    let upstream = Lineage {
        ancestors: wal::read_history(&pg_wal, timeline).unwrap_or_default(),
        timeline,
    };
    for name in preserved.restore(&local, &upstream, replay_start..end_lsn, start_lsn)? {
        primary.fetch_segment(&pg_wal, &name, segment_size).await?;
    }
    files::replace_durably(&data_dir.join("standby.signal"), b"", 0o600)?;
    files::sync_parent(&pg_wal.join("any"))?;
    volume::write_state(
        &context.volume_root,
        volume::REWIND_FILE,
        &RewindState::Done,
    )?;
    info!(
        from = format_lsn(replay_start),
        to = format_lsn(end_lsn),
        "rewound the data directory; PostgreSQL will replay WAL from the last common checkpoint"
    );
    Ok(())
}

async fn fingerprint_data_dir(data: &Path) -> anyhow::Result<u64> {
    let data = data.to_owned();
    Ok(tokio::task::spawn_blocking(move || data_directory::fingerprint(&data)).await?)
}

impl PeerSession {
    /// Runs a checkpoint if the primary's control file does not have the current timeline yet.
    async fn ensure_timeline_checkpointed(&self) -> anyhow::Result<()> {
        const TIMELINE_CHECKPOINTED_SQL: &str = "SELECT lpad(upper(to_hex(timeline_id)), 8, '0') = \
            left(pg_walfile_name(pg_current_wal_lsn()), 8) FROM pg_control_checkpoint()";
        let query = self.client.query_one(TIMELINE_CHECKPOINTED_SQL, &[]);
        let row = tokio::time::timeout(QUERY_TIMEOUT, query)
            .await
            .with_context(|| {
                format!("timed out after {QUERY_TIMEOUT:?} reading the primary's timeline")
            })??;
        if !row.try_get(0)? {
            self.checkpoint().await?;
        }
        Ok(())
    }

    /// Returns the timeline that `pg_rewind` will read from a standby's control file.
    async fn recorded_standby_timeline(&self) -> anyhow::Result<u32> {
        const TIMELINE_SQL: &str = "SELECT CASE WHEN current_setting('server_version_num')::int < 160000 THEN timeline_id \
            ELSE greatest(timeline_id, min_recovery_end_timeline) END FROM pg_control_checkpoint(), pg_control_recovery()";
        // The first request may find a restartpoint to make. One that finds none records the replay
        // position and its timeline.
        self.checkpoint().await?;
        self.checkpoint().await?;
        let row = tokio::time::timeout(QUERY_TIMEOUT, self.client.query_one(TIMELINE_SQL, &[]))
            .await
            .with_context(|| {
                format!("timed out after {QUERY_TIMEOUT:?} reading the standby's timeline")
            })??;
        Ok(row.try_get::<_, i32>(0)?.cast_unsigned())
    }

    async fn checkpoint(&self) -> anyhow::Result<()> {
        tokio::time::timeout(CHECKPOINT_TIMEOUT, self.client.batch_execute("CHECKPOINT"))
            .await
            .with_context(|| {
                format!(
                    "timed out after {CHECKPOINT_TIMEOUT:?} waiting for a checkpoint on the source"
                )
            })??;
        Ok(())
    }

    /// Returns the primary's flush LSN. The query assigns a transaction ID, so that PostgreSQL
    /// flushes pending WAL even when no client commits. A standby returns its replay LSN.
    async fn flush_lsn(&self) -> anyhow::Result<Lsn> {
        const FLUSH_LSN_SQL: &str = "SELECT pg_current_wal_flush_lsn(), pg_current_xact_id()::text WHERE NOT pg_is_in_recovery() \
            UNION ALL SELECT pg_last_wal_replay_lsn(), NULL WHERE pg_is_in_recovery()";
        let row = tokio::time::timeout(QUERY_TIMEOUT, self.client.query_one(FLUSH_LSN_SQL, &[]))
            .await
            .with_context(|| {
                format!("timed out after {QUERY_TIMEOUT:?} reading the primary's flush LSN")
            })??;
        Ok(row.try_get::<_, PgLsn>(0)?.into())
    }

    /// Waits until the primary has flushed its WAL up to `lsn`. The rewound directory must not
    /// depend on WAL that the primary could still lose.
    async fn wait_for_flush(&self, lsn: Lsn) -> anyhow::Result<()> {
        let started_at = Instant::now();
        while self.flush_lsn().await? < lsn {
            ensure!(
                started_at.elapsed() < QUERY_TIMEOUT,
                "timed out after {QUERY_TIMEOUT:?} waiting for the primary to flush its WAL"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Downloads a WAL segment into `dir`.
    async fn fetch_segment(&self, dir: &Path, name: &str, segment_size: u64) -> anyhow::Result<()> {
        let path = dir.join(name);
        // The file may be a hard link to a preserved segment.
        let _ = std::fs::remove_file(&path);
        let exists = self.download(&format!("pg_wal/{name}"), &path).await?;
        ensure!(exists, "the primary does not have WAL segment {name}");
        ensure!(
            std::fs::metadata(path)?.len() == segment_size,
            "WAL segment {name} is truncated"
        );
        Ok(())
    }
}

/// Returns whether `pg_rewind` could confuse the local timeline with one of the primary's, because
/// it compares only IDs and start LSNs.
///
/// If a primary fails before any standby has received WAL from its timeline, its successor starts a
/// timeline with the same ID at the same LSN. A rewind would then keep the changes that only the
/// failed primary made.
fn is_timeline_ambiguous(
    local_timeline: u32,
    switch_points: &wal::TimelineHistory,
    origin: &UpstreamSource,
) -> bool {
    // An era has timeline 0 if its primary failed before announcing its timeline.
    let Some(shared) = origin.shared_timeline.filter(|shared| *shared > 0) else {
        return true;
    };
    let local_switch_lsn = switch_points
        .iter()
        .find(|(t, _)| *t == shared)
        .map(|(_, at)| *at);
    let mut eras = origin.history.iter().skip_while(|e| e.timeline != shared);
    let next: Option<&Era> = eras.nth(1);
    let unknown = local_switch_lsn.is_none() || next.is_some_and(|era| era.timeline == 0);
    local_timeline > shared && (unknown || local_switch_lsn == next.map(|era| era.start))
}

/// Checks that `pg_rewind` will find the right point of divergence from a standby whose control
/// file names `recorded_timeline`.
fn check_standby_source(
    recorded_timeline: u32,
    switch_points: &wal::TimelineHistory,
    history: &[Era],
) -> anyhow::Result<()> {
    let [.., last, planned] = history else {
        bail!("the standby's timeline is unknown");
    };
    ensure!(
        last.timeline == recorded_timeline,
        "the standby has not replayed a checkpoint on its timeline yet"
    );
    // The local changes between the standby's end and a later switch point would remain.
    let is_beyond = |(timeline, at): &(u32, Lsn)| *timeline == last.timeline && *at > planned.start;
    ensure!(
        !switch_points.iter().any(is_beyond),
        "the standby's WAL ends before the local timeline begins"
    );
    Ok(())
}

/// Returns the LSN at which replay starts, from the contents of `backup_label`.
fn parse_backup_label(label: &str) -> Option<Lsn> {
    let line = label
        .lines()
        .find_map(|l| l.strip_prefix("START WAL LOCATION: "))?;
    parse_lsn(line.split_once(" (file ")?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_replay_start_from_backup_label() {
        let label = "START WAL LOCATION: 1/3000028 (file 000000020000000100000003)\n\
            CHECKPOINT LOCATION: 1/3000060\nBACKUP METHOD: pg_rewind\nBACKUP FROM: standby\n";
        assert_eq!(parse_backup_label(label), Some(0x1_0300_0028));
        assert_eq!(parse_backup_label("START WAL LOCATION: x"), None);
    }

    #[test]
    fn detects_distinct_timelines_with_same_id() {
        let era = |term, timeline, start| Era {
            term,
            timeline,
            start,
        };
        let is_ambiguous =
            |local_timeline, switch_points: &[(u32, Lsn)], shared, primary_eras: &[Era]| {
                let origin = UpstreamSource {
                    upstream: Upstream {
                        name: "store-1".to_owned(),
                        address: std::net::Ipv4Addr::LOCALHOST.into(),
                        port: 5432,
                    },
                    is_standby: false,
                    major: None,
                    history: primary_eras.to_vec(),
                    shared_timeline: shared,
                };
                is_timeline_ambiguous(local_timeline, &switch_points.to_vec(), &origin)
            };
        // The local instance was the primary in term 2, and term 3 branched off before the end of
        // its WAL.
        let primary_eras = [era(1, 1, 0), era(2, 2, 100), era(3, 3, 200)];
        assert!(!is_ambiguous(2, &[(1, 100)], Some(2), &primary_eras));
        // It was promoted in term 3 and failed. Term 4 started at the same LSN, and term 5 later.
        let primary_eras = [era(1, 1, 0), era(2, 2, 100), era(4, 3, 200), era(5, 4, 300)];
        assert!(is_ambiguous(
            3,
            &[(1, 100), (2, 200)],
            Some(2),
            &primary_eras
        ));
        // With a different start LSN, the point of divergence is unambiguous.
        assert!(!is_ambiguous(
            3,
            &[(1, 100), (2, 190)],
            Some(2),
            &primary_eras
        ));
        // The primary of term 4 also failed before its timeline was known, and was reelected.
        let reelected = [era(1, 1, 0), era(2, 2, 100), era(4, 0, 200), era(5, 4, 300)];
        assert!(is_ambiguous(3, &[(1, 100), (2, 200)], Some(2), &reelected));
        assert!(is_ambiguous(
            4,
            &[(1, 100), (2, 200), (3, 300)],
            Some(0),
            &reelected
        ));
        assert!(
            is_ambiguous(3, &[], Some(2), &primary_eras),
            "no local timeline history"
        );
        assert!(is_ambiguous(2, &[(1, 100)], None, &primary_eras));
    }

    #[test]
    fn rejects_standby_that_would_mislead_pg_rewind() {
        let history = [(2, 2, 100), (4, 3, 200), (6, 0, 300)].map(|(term, timeline, start)| Era {
            term,
            timeline,
            start,
        });
        let is_usable = |recorded, switch_points: &[(u32, Lsn)]| {
            check_standby_source(recorded, &switch_points.to_vec(), &history).is_ok()
        };
        assert!(is_usable(3, &[(1, 100)]));
        assert!(!is_usable(2, &[(1, 100)]));
        assert!(is_usable(3, &[(1, 100), (2, 200), (3, 300)]));
        assert!(!is_usable(3, &[(1, 100), (2, 200), (3, 308)]));
    }
}
