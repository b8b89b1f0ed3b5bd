//! Rewinds a diverged data directory with `pg_rewind`, instead of re-cloning it.
//!
//! A crashed primary may have WAL that no other instance received. `pg_rewind` fetches only the
//! changed blocks and takes seconds, whereas a clone takes time proportional to the size of the
//! store. Until either finishes, a two-instance store with `durability: Required` accepts no
//! commits.
//!
//! The input is a cleanly shut down data directory, and the result can be started as a standby.
//! After any failure, the manager falls back to a clone. A marker ([`Rewind::Begun`]) is written to
//! the volume before the rewind starts, so that a partially rewound directory is never mistaken for
//! a valid one. Unlike a clone, a rewind does not keep the old directory. It contains no
//! acknowledged commit that the other instances lack, and seconds without redundancy are a smaller
//! risk than hours.
//!
//! # Limitations of `pg_rewind`
//! - It treats two timelines with the same ID and start LSN as identical. The eras of the failover
//!   protocol distinguish them, and such a directory is re-cloned.
//! - In PostgreSQL 15 it reads timelines from the control files, which are not updated until the
//!   first checkpoint after a promotion. This module waits for the primary's checkpoint. A
//!   directory that crashed before its own checkpoint is re-cloned.
//! - The result is consistent only with the primary's WAL up to the end of the rewind, but it
//!   copies only the WAL that existed at the start. Standbys start without an upstream, so this
//!   module fetches the rest.
//! - Up to PostgreSQL 16, it removes WAL segments that the primary no longer has, including those
//!   in which replay must begin. This module preserves them outside PGDATA and restores them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use tokio_postgres::Client;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{PgLsn, ToSql};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;
use tracing::info;

use super::conninfo::{self, Upstream};
use super::data_directory;
use super::jobs::{self, CopyFrom, Tools};
use super::programs;
use super::statements;
use super::volume::{self, Rewind};
use super::wal;
use crate::agent::Origin;
use crate::peers;
use domicile_api::names::REPLICATION_ROLE;
use domicile_failover::{Era, Lsn};
use domicile_shared::{files, tls};

const ANSWER: Duration = Duration::from_secs(20);
const CHECKPOINT: Duration = Duration::from_secs(600);
/// How much of a WAL segment is fetched per query.
const CHUNK: u64 = 1 << 20;
/// The database in which the replication role may read the primary's files.
pub const DATABASE: &str = "postgres";
/// The session must not wait for synchronous standbys, and must stay open while `pg_rewind` runs.
const OPTIONS: &str = "-c search_path=pg_catalog -c synchronous_commit=local -c statement_timeout=0 \
    -c idle_session_timeout=0";
/// Appended to the instance name to form the session's `application_name`.
const NAME: &str = "rewind";

/// Rewinds the data directory to the primary in `source`.
///
/// # Errors
/// Fails if a rewind is impossible or unnecessary. If the directory was modified, the rewind marker
/// remains on the volume.
pub async fn rewind(
    tools: &Tools,
    from: &CopyFrom,
    origin: &Origin,
    certificate: &tls::Certificate,
) -> anyhow::Result<()> {
    let data = tools.root.join(volume::DATA);
    jobs::clear(&tools.root).await.map_err(anyhow::Error::msg)?;
    let done = attempt(tools, &data, from, origin, certificate).await;
    // Remove the key, so that no later process can replicate unless the manager allows it.
    let _ = tls::remove_client_key(&tools.run);
    let _ = jobs::clear(&tools.root).await;
    done
}

async fn attempt(
    tools: &Tools,
    data: &Path,
    from: &CopyFrom,
    origin: &Origin,
    certificate: &tls::Certificate,
) -> anyhow::Result<()> {
    ensure!(wal::stopped(data), "PostgreSQL was not shut down cleanly");
    let own = programs::timeline(&tools.programs, data, &tools.children)
        .await
        .map_err(anyhow::Error::msg)?;
    let left = wal::history(&data.join("pg_wal"), own).unwrap_or_default();
    ensure!(
        !mistakable(own, &left, origin),
        "pg_rewind cannot distinguish the local timeline {own} from another timeline with the same ID"
    );
    let primary = Primary::connect(from, certificate).await?;
    if tools.programs.major < 16 {
        primary.checkpoint().await?;
    }
    let pg_wal = data.join("pg_wal");
    let size = wal::segment_size(&pg_wal).context("pg_wal contains no WAL segment")?;
    let begin = primary.end().await?;
    let kept = keep_log(&tools.root, &pg_wal)?;

    certificate.install_client(&tools.run)?;
    let down = jobs::downstream(tools, from, NAME);
    let conninfo = conninfo::render_database(&from.upstream, &down, DATABASE);
    let mut command = programs::command(&tools.programs.dir, "pg_rewind");
    command
        .arg("-D")
        .arg(data)
        .arg(format!("--source-server={conninfo}"))
        // Otherwise `pg_rewind` would start PostgreSQL, whose configuration is not in the data
        // directory.
        .arg("--no-ensure-shutdown");
    let label = data.join("backup_label");
    ensure!(
        !label.exists(),
        "the data directory never reached a consistent state (backup_label exists)"
    );
    statements::end_in_memory(data)?;
    let before = trace(data).await?;
    volume::remember(&tools.root, volume::REWIND, &Rewind::Begun)?;
    let stall = Some(from.stall);
    let rewound = jobs::supervise(command, "pg_rewind", tools, stall, Duration::MAX).await;
    if let Err(e) = rewound {
        // `pg_rewind` usually fails before it changes anything. The directory is then still valid,
        // and is kept until the clone has finished.
        if trace(data).await? == before {
            volume::forget_rewind(&tools.root)?;
        }
        bail!(e);
    }
    let Some(label) = files::read_bounded(&label, 64 << 10)? else {
        volume::forget_rewind(&tools.root)?;
        bail!("the data directory has not diverged from the primary");
    };

    let (timeline, end) = programs::recovery_end(&tools.programs, data, &tools.children)
        .await
        .map_err(anyhow::Error::msg)?;
    primary.flushed(end).await?;
    for at in segments(begin, end, size) {
        primary.fetch(&pg_wal, timeline, at, size).await?;
    }
    let (first, start) =
        begins(&String::from_utf8_lossy(&label)).context("failed to parse backup_label")?;
    let missing = missing(&pg_wal, segments(start, end, size), size)?;
    put_back(&pg_wal, &kept, first, timeline, &missing, size)?;
    files::replace_durably(&data.join("standby.signal"), b"", 0o600)?;
    files::sync_parent(&pg_wal.join("any"))?;
    volume::remember(&tools.root, volume::REWIND, &Rewind::Done)?;
    info!(
        from = wal::show_lsn(start),
        to = wal::show_lsn(end),
        kept = missing.len(),
        "rewound the data directory; PostgreSQL will replay WAL from the last common checkpoint"
    );
    Ok(())
}

async fn trace(data: &Path) -> anyhow::Result<u64> {
    let data = data.to_owned();
    Ok(tokio::task::spawn_blocking(move || data_directory::trace(&data)).await?)
}

/// A SQL connection to the primary as the replication role.
struct Primary {
    client: Client,
    _driver: AbortOnDropHandle<()>,
}

impl Primary {
    async fn connect(from: &CopyFrom, certificate: &tls::Certificate) -> anyhow::Result<Self> {
        let Upstream {
            name,
            address,
            port,
        } = &from.upstream;
        let mut config = tokio_postgres::Config::new();
        config
            .host(name)
            .hostaddr(*address)
            .port(*port)
            .user(REPLICATION_ROLE)
            .dbname(DATABASE)
            .application_name(format!("{}/{NAME}", from.instance))
            .options(OPTIONS)
            .ssl_mode(SslMode::Require)
            .connect_timeout(ANSWER);
        let tls = MakeRustlsConnect::new(peers::client_of(certificate)?);
        let (client, connection) = tokio::time::timeout(ANSWER, config.connect(tls))
            .await
            .with_context(|| format!("timed out after {ANSWER:?} connecting to the primary"))?
            .context("failed to connect to the primary")?;
        let driver = tokio::spawn(async move {
            // A connection failure surfaces as an error of the next query.
            let _ = connection.await;
        });
        Ok(Self {
            client,
            _driver: AbortOnDropHandle::new(driver),
        })
    }

    /// Runs a checkpoint if the primary's control file does not have the current timeline yet.
    async fn checkpoint(&self) -> anyhow::Result<()> {
        const KNOWN: &str = "SELECT lpad(upper(to_hex(timeline_id)), 8, '0') = \
            left(pg_walfile_name(pg_current_wal_lsn()), 8) FROM pg_control_checkpoint()";
        if !self.client.query_one(KNOWN, &[]).await?.try_get(0)? {
            tokio::time::timeout(CHECKPOINT, self.client.batch_execute("CHECKPOINT"))
                .await
                .with_context(|| {
                    format!(
                        "timed out after {CHECKPOINT:?} waiting for a checkpoint on the primary"
                    )
                })??;
        }
        Ok(())
    }

    /// Returns the primary's flush LSN. The query assigns a transaction ID, so that PostgreSQL
    /// flushes pending WAL even when no client commits.
    async fn end(&self) -> anyhow::Result<Lsn> {
        const END: &str = "SELECT pg_current_wal_flush_lsn(), pg_current_xact_id()::text";
        let row = tokio::time::timeout(ANSWER, self.client.query_one(END, &[]))
            .await
            .with_context(|| {
                format!("timed out after {ANSWER:?} reading the primary's flush LSN")
            })??;
        Ok(row.try_get::<_, PgLsn>(0)?.into())
    }

    /// Waits until the primary has flushed its WAL up to `lsn`. The rewound directory must not
    /// depend on WAL that the primary could still lose.
    async fn flushed(&self, end: Lsn) -> anyhow::Result<()> {
        let begun = Instant::now();
        while self.end().await? < end {
            ensure!(
                begun.elapsed() < ANSWER,
                "timed out after {ANSWER:?} waiting for the primary to flush its WAL"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Downloads the WAL segment that starts at `segment_start` into `dir`.
    async fn fetch(&self, to: &Path, timeline: u32, at: Lsn, size: u64) -> anyhow::Result<()> {
        const READ: &str = "SELECT pg_read_binary_file($1, $2, $3, true)";
        let name = wal::segment_name(timeline, at, size);
        let path = format!("pg_wal/{name}");
        let mut whole = Vec::new();
        for offset in (0..size).step_by(usize::try_from(CHUNK)?) {
            let (offset, length) = (i64::try_from(offset)?, i64::try_from(CHUNK.min(size))?);
            let of: [&(dyn ToSql + Sync); 3] = [&path, &offset, &length];
            let row = tokio::time::timeout(ANSWER, self.client.query_one(READ, &of))
                .await
                .with_context(|| {
                    format!(
                        "timed out after {ANSWER:?} reading WAL segment {name} from the primary"
                    )
                })??;
            let bytes: Option<&[u8]> = row.try_get(0)?;
            whole.extend_from_slice(
                bytes.with_context(|| format!("the primary does not have WAL segment {name}"))?,
            );
        }
        ensure!(
            whole.len() as u64 == size,
            "WAL segment {name} is truncated"
        );
        files::replace_durably(&to.join(name), &whole, 0o600)?;
        Ok(())
    }
}

/// Returns whether `pg_rewind` could confuse the local timeline with one of the primary's, because
/// it compares only IDs and start LSNs.
///
/// If a primary fails before any standby has received WAL from its timeline, its successor starts a
/// timeline with the same ID at the same LSN. A rewind would then keep the changes that only the
/// failed primary made.
fn mistakable(own: u32, left: &wal::Left, origin: &Origin) -> bool {
    // An era has timeline 0 if its primary failed before announcing its timeline.
    let Some(shared) = origin.shared.filter(|shared| *shared > 0) else {
        return true;
    };
    let mine = left.iter().find(|(t, _)| *t == shared).map(|(_, at)| *at);
    let mut eras = origin.history.iter().skip_while(|e| e.timeline != shared);
    let next: Option<&Era> = eras.nth(1);
    let unknown = mine.is_none() || next.is_some_and(|era| era.timeline == 0);
    own > shared && (unknown || mine == next.map(|era| era.start))
}

/// Returns the start LSNs of the WAL segments that cover `start..end`.
fn segments(start: Lsn, end: Lsn, size: u64) -> impl Iterator<Item = Lsn> {
    (start - start % size..end).step_by(usize::try_from(size).unwrap_or(usize::MAX))
}

/// Hard-links the WAL segments into a directory next to PGDATA, where `pg_rewind` does not remove
/// them.
fn keep_log(root: &Path, pg_wal: &Path) -> anyhow::Result<PathBuf> {
    let kept = root.join(volume::FRESH);
    tls::make_private(&kept)?;
    for entry in std::fs::read_dir(pg_wal)?.flatten() {
        if entry.file_name().len() == 24 {
            std::fs::hard_link(entry.path(), kept.join(entry.file_name()))?;
        }
    }
    Ok(kept)
}

/// Returns the segments that have no file in `pg_wal` on any timeline.
fn missing(
    pg_wal: &Path,
    segments: impl Iterator<Item = Lsn>,
    size: u64,
) -> anyhow::Result<Vec<Lsn>> {
    let there: BTreeSet<String> = std::fs::read_dir(pg_wal)?
        .flatten()
        .filter_map(|e| Some(e.file_name().to_str()?.get(8..)?.to_owned()))
        .collect();
    let is_there = |at: &Lsn| {
        wal::segment_name(0, *at, size)
            .get(8..)
            .is_some_and(|n| there.contains(n))
    };
    Ok(segments.filter(|at| !is_there(at)).collect())
}

/// Restores the `missing` segments of `timeline` from `preserved_dir`, provided that they belong to
/// the history of `target_timeline`.
fn put_back(
    pg_wal: &Path,
    kept: &Path,
    timeline: u32,
    newest: u32,
    missing: &[Lsn],
    size: u64,
) -> anyhow::Result<()> {
    let Some(last) = missing.last() else {
        return Ok(());
    };
    let history = wal::history(pg_wal, newest).unwrap_or_default();
    let left = history
        .iter()
        .find(|(t, _)| *t == timeline)
        .map(|(_, at)| *at);
    // WAL after the switch point belongs to the diverged history, regardless of its file name.
    ensure!(
        left.is_some_and(|left| last + size <= left),
        "the primary no longer has the WAL that the rewind needs"
    );
    for at in missing {
        let name = wal::segment_name(timeline, *at, size);
        let whole = std::fs::metadata(kept.join(&name)).is_ok_and(|m| m.len() == size);
        // `pg_rewind` may have truncated the file, if the primary still had it at that time.
        ensure!(whole, "WAL segment {name} is missing");
        std::fs::rename(kept.join(&name), pg_wal.join(&name))?;
    }
    Ok(())
}

/// Returns the timeline and LSN at which replay starts, from the contents of `backup_label`.
fn begins(label: &str) -> Option<(u32, Lsn)> {
    let line = label
        .lines()
        .find_map(|l| l.strip_prefix("START WAL LOCATION: "))?;
    let (at, file) = line.split_once(" (file ")?;
    Some((
        u32::from_str_radix(file.get(..8)?, 16).ok()?,
        wal::parse_lsn(at)?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 4 << 20;

    #[test]
    fn where_a_rewound_copy_begins() {
        let label = "START WAL LOCATION: 1/3000028 (file 000000020000000100000003)\n\
            CHECKPOINT LOCATION: 1/3000060\nBACKUP METHOD: pg_rewind\nBACKUP FROM: standby\n";
        assert_eq!(begins(label), Some((2, 0x1_0300_0028)));
        assert_eq!(begins("START WAL LOCATION: x"), None);
    }

    #[test]
    fn two_timelines_of_the_same_number_are_not_taken_for_one() {
        let era = |term, timeline, start| Era {
            term,
            timeline,
            start,
        };
        let mistaken = |own, left: &[(u32, Lsn)], shared, theirs: &[Era]| {
            let origin = Origin {
                upstream: Upstream {
                    name: "store-1".to_owned(),
                    address: std::net::Ipv4Addr::LOCALHOST.into(),
                    port: 5432,
                },
                history: theirs.to_vec(),
                shared,
            };
            mistakable(own, &left.to_vec(), &origin)
        };
        // The local instance was the primary in term 2, and term 3 branched off before the end of
        // its WAL.
        let theirs = [era(1, 1, 0), era(2, 2, 100), era(3, 3, 200)];
        assert!(!mistaken(2, &[(1, 100)], Some(2), &theirs));
        // It was promoted in term 3 and failed. Term 4 started at the same LSN, and term 5 later.
        let theirs = [era(1, 1, 0), era(2, 2, 100), era(4, 3, 200), era(5, 4, 300)];
        assert!(mistaken(3, &[(1, 100), (2, 200)], Some(2), &theirs));
        // With a different start LSN, the point of divergence is unambiguous.
        assert!(!mistaken(3, &[(1, 100), (2, 190)], Some(2), &theirs));
        // The primary of term 4 also failed before its timeline was known, and was reelected.
        let again = [era(1, 1, 0), era(2, 2, 100), era(4, 0, 200), era(5, 4, 300)];
        assert!(mistaken(3, &[(1, 100), (2, 200)], Some(2), &again));
        assert!(mistaken(
            4,
            &[(1, 100), (2, 200), (3, 300)],
            Some(0),
            &again
        ));
        assert!(mistaken(3, &[], Some(2), &theirs), "no local timeline history");
        assert!(mistaken(2, &[(1, 100)], None, &theirs));
    }

    #[test]
    fn the_segments_between_two_places() {
        let of = |start, end| segments(start, end, SIZE).collect::<Vec<_>>();
        assert_eq!(of(5, 6), [0]);
        assert_eq!(of(SIZE - 1, SIZE), [0], "the end LSN is exclusive");
        assert_eq!(of(SIZE, 2 * SIZE + 1), [SIZE, 2 * SIZE]);
    }

    #[test]
    fn only_what_belongs_to_the_primarys_history_is_put_back() {
        let dir = tempfile::tempdir().unwrap();
        let pg_wal = dir.path().join("pg_wal");
        std::fs::create_dir(&pg_wal).unwrap();
        let name = |timeline, number| wal::segment_name(timeline, number * SIZE, SIZE);
        for number in 1..=5 {
            let file = std::fs::File::create(pg_wal.join(name(1, number))).unwrap();
            file.set_len(SIZE).unwrap();
        }
        let kept = keep_log(dir.path(), &pg_wal).unwrap();
        // The timelines diverge in segment 4, which is the only segment of the old timeline that
        // the primary has.
        for number in 1..=5 {
            std::fs::remove_file(pg_wal.join(name(1, number))).unwrap();
        }
        for path in [name(1, 4), name(2, 4), name(2, 5)] {
            std::fs::write(pg_wal.join(path), "theirs").unwrap();
        }
        let left = wal::show_lsn(4 * SIZE + 7);
        std::fs::write(pg_wal.join("00000002.history"), format!("1\t{left}\tno\n")).unwrap();

        let gone = |from: u64, to: u64| {
            missing(&pg_wal, segments(from * SIZE, to * SIZE, SIZE), SIZE).unwrap()
        };
        assert_eq!(gone(2, 6), [2 * SIZE, 3 * SIZE]);
        put_back(&pg_wal, &kept, 1, 2, &gone(2, 6), SIZE).unwrap();
        assert_eq!(gone(2, 6), [0; 0]);
        assert!(!pg_wal.join(name(1, 1)).exists(), "segment 1 is not needed");
        // The primary has also lost the WAL after the point of divergence.
        std::fs::remove_file(pg_wal.join(name(2, 5))).unwrap();
        let refused = put_back(&pg_wal, &kept, 1, 2, &gone(2, 6), SIZE);
        assert!(
            refused
                .unwrap_err()
                .to_string()
                .contains("no longer has the WAL")
        );
        assert!(!pg_wal.join(name(1, 5)).exists());
    }
}
