//! Compresses and encrypts the primary's WAL segments, and uploads them to the backup bucket.
//!
//! Complete segments are uploaded concurrently as soon as they are durable (flushed by the
//! synchronous quorum). The current segment is uploaded every `spec.backup.tailSeconds` if it has
//! grown, padded with zeros. The uploader never forces a WAL switch, which would stream the padding
//! to every standby.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::StreamExt as _;
use jiff::Timestamp;
use tracing::{info, warn};

use super::configuration::with_shared_settings;
use super::control::{ArchiverDirective, ArchiverStatus};
use super::lineage::{self, LocalWalHistory};
use super::{durable_lsn, slot, wal_dir};
use crate::postgres::session::Session;
use crate::postgres::wal;
use domicile_backup::bucket::BackupBucket;
use domicile_backup::layout::{WalObject, parse_segment_name, segment_name};
use domicile_backup::mounted_secret::BackupSecret;
#[cfg(doc)]
use domicile_backup::wal_summary::WalSummary;
use domicile_backup::{codec, retention};
use domicile_shared::lsn::format_lsn;

/// Number of segments that are uploaded concurrently.
const UPLOAD_CONCURRENCY: usize = 4;
/// Limits the length of one tick, so that the archiver's other work is not starved.
const MAX_SEGMENTS_PER_TICK: usize = 16;

/// Uploads the primary's WAL to one backup lineage (a bucket directory with one unforked WAL
/// history and its base backups).
pub struct WalUploader {
    bucket: BackupBucket,
    destination: BackupSecret,
    /// The primary's election term, which is part of each object's name.
    term: u64,
    history: LocalWalHistory,
    wal_dir: PathBuf,
    /// All WAL before this LSN is archived in complete segments.
    next_segment_lsn: u64,
    /// The end of the archived WAL, including the partial segment.
    archived_lsn: u64,
    partial_uploaded_at: Option<Instant>,
    history_file_uploaded: bool,
    uploaded_bytes: u64,
}

impl WalUploader {
    /// Selects the lineage and determines where archiving resumes.
    pub async fn new(
        session: &Session,
        destination: &BackupSecret,
        directive: &ArchiverDirective,
        data: &Path,
    ) -> anyhow::Result<Self> {
        let history = LocalWalHistory::query(session, data, directive).await?;
        // Create the replication slot first, so that the existing WAL is retained until it is
        // uploaded.
        slot::ensure(session).await?;
        Self::resume(destination, history, directive.term, data).await
    }

    async fn resume(
        destination: &BackupSecret,
        history: LocalWalHistory,
        term: u64,
        data: &Path,
    ) -> anyhow::Result<Self> {
        let (bucket, end) = lineage::find_or_create(destination, &history, term).await?;
        let segment_bytes = history.metadata.segment_bytes;
        let dir = wal_dir(data);
        let oldest =
            oldest_segment_lsn(&dir, segment_bytes).context("pg_wal contains no WAL segments")?;
        let resume_lsn = end.map_or(oldest, |end| end / segment_bytes * segment_bytes);
        if resume_lsn < oldest {
            warn!(
                from = format_lsn(resume_lsn),
                to = format_lsn(oldest),
                "WAL was removed before it was archived; the archive has a gap and a new base backup is required"
            );
        }
        info!(
            from = format_lsn(resume_lsn.max(oldest)),
            "starting WAL archiving"
        );
        Ok(Self {
            bucket,
            destination: destination.clone(),
            term,
            wal_dir: dir,
            next_segment_lsn: resume_lsn.max(oldest),
            archived_lsn: end.unwrap_or(0),
            partial_uploaded_at: None,
            history_file_uploaded: history.timeline == 1,
            uploaded_bytes: 0,
            history,
        })
    }

    /// Returns the bucket, scoped to the lineage's directory.
    pub fn bucket(&self) -> &BackupBucket {
        &self.bucket
    }

    /// Uploads the durable WAL that is not archived yet, and updates `status`.
    pub async fn upload_pending(
        &mut self,
        session: &Session,
        status: &mut ArchiverStatus,
    ) -> anyhow::Result<()> {
        let Some(durable) = durable_lsn::query(session).await? else {
            return Ok(());
        };
        let before = (self.next_segment_lsn, self.archived_lsn);
        let uploaded = self.upload_towards(durable).await;
        if before != (self.next_segment_lsn, self.archived_lsn) {
            // The replication slot may have been invalidated by a write load that filled the
            // volume.
            slot::ensure(session).await?;
            slot::advance(session, self.archived_lsn).await?;
        }
        status.archived = Some(self.archived_lsn);
        status.behind = durable.saturating_sub(self.archived_lsn);
        status.sent = self.uploaded_bytes;
        uploaded
    }

    /// Uploads the next part of the WAL before `durable`.
    async fn upload_towards(&mut self, durable: u64) -> anyhow::Result<()> {
        let segment_bytes = self.history.metadata.segment_bytes;
        let partial_interval = Duration::from_secs(self.destination.destination.tail_seconds);
        // Upload the timeline history first, because a restore needs to know where the timelines
        // forked.
        if !self.history_file_uploaded && durable > self.history.fork_lsn() {
            let file = format!("{:08X}.history", self.history.timeline);
            let history = std::fs::read(self.wal_dir.join(&file))
                .context("failed to read the timeline history file")?;
            self.encrypt_and_upload(file, None, history).await?;
            self.history_file_uploaded = true;
        }
        let complete_segments =
            (durable.saturating_sub(self.next_segment_lsn) / segment_bytes) as usize;
        let start_lsns: Vec<u64> = (0..complete_segments.min(MAX_SEGMENTS_PER_TICK) as u64)
            .map(|n| self.next_segment_lsn + n * segment_bytes)
            .collect();
        let this = &*self;
        let mut uploads = futures::stream::iter(start_lsns)
            .map(|start_lsn| this.upload_segment(start_lsn))
            .buffered(UPLOAD_CONCURRENCY);
        let mut uploaded_to = self.next_segment_lsn;
        let mut failed = None;
        while let Some(result) = uploads.next().await {
            match result {
                Ok(start_lsn) => uploaded_to = start_lsn + segment_bytes,
                // Stop here: when the next uploader resumes, it detects a missing segment only
                // among the last few ([`WalSummary::resume_lsn`]).
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            }
        }
        drop(uploads);
        self.uploaded_bytes += uploaded_to - self.next_segment_lsn;
        self.next_segment_lsn = uploaded_to;
        self.archived_lsn = self.archived_lsn.max(uploaded_to);
        let due = self
            .partial_uploaded_at
            .is_none_or(|at| at.elapsed() >= partial_interval);
        let within_segment =
            durable > self.next_segment_lsn && durable < self.next_segment_lsn + segment_bytes;
        if failed.is_none()
            && due
            && within_segment
            && durable > self.archived_lsn
            && durable > self.history.fork_lsn()
        {
            self.upload_partial_segment(durable).await?;
            self.archived_lsn = durable;
            self.partial_uploaded_at = Some(Instant::now());
        }
        failed.map_or(Ok(()), Err)
    }

    /// Uploads the complete segment that starts at `start_lsn`, and returns that LSN.
    async fn upload_segment(&self, start_lsn: u64) -> anyhow::Result<u64> {
        let segment_bytes = self.history.metadata.segment_bytes;
        let timeline = self.history.timeline_of_segment(start_lsn + segment_bytes);
        let file = segment_name(timeline, start_lsn / segment_bytes, segment_bytes);
        let content = self
            .read_segment(file.clone(), start_lsn, segment_bytes)
            .await?;
        self.encrypt_and_upload(file, None, content).await?;
        Ok(start_lsn)
    }

    /// Uploads the current segment up to `end_lsn`, padded with zeros.
    async fn upload_partial_segment(&self, end_lsn: u64) -> anyhow::Result<()> {
        let segment_bytes = self.history.metadata.segment_bytes;
        let file = segment_name(
            self.history.timeline,
            self.next_segment_lsn / segment_bytes,
            segment_bytes,
        );
        let mut content = self
            .read_segment(
                file.clone(),
                self.next_segment_lsn,
                end_lsn - self.next_segment_lsn,
            )
            .await?;
        content.resize(usize::try_from(segment_bytes)?, 0);
        self.encrypt_and_upload(file, Some(end_lsn - self.next_segment_lsn), content)
            .await
    }

    /// Reads the first `length` bytes of a segment, and verifies that they belong at `start_lsn`.
    async fn read_segment(
        &self,
        file: String,
        start_lsn: u64,
        length: u64,
    ) -> anyhow::Result<Vec<u8>> {
        let path = self.wal_dir.join(&file);
        let read = move || {
            use std::io::Read as _;
            let mut content = Vec::with_capacity(usize::try_from(length).unwrap_or(0));
            let opened = std::fs::File::open(path)?;
            opened.take(length).read_to_end(&mut content)?;
            std::io::Result::Ok(content)
        };
        let content = tokio::task::spawn_blocking(read).await?;
        let content = content.with_context(|| format!("failed to read WAL segment {file}"))?;
        // A segment that PostgreSQL has recycled holds the content of another position.
        let is_valid =
            content.len() as u64 == length && has_expected_page_addresses(&content, start_lsn);
        anyhow::ensure!(
            is_valid,
            "WAL segment {file} is truncated or has been recycled"
        );
        Ok(content)
    }

    /// Uploads the WAL file named `file`. For a partial segment, `partial_length` is the number of
    /// bytes before the padding.
    async fn encrypt_and_upload(
        &self,
        file: String,
        partial_length: Option<u64>,
        content: Vec<u8>,
    ) -> anyhow::Result<()> {
        let today = retention::format_day(Timestamp::now());
        let recipient = self.destination.recipient(&today);
        let recipient = recipient.context("no backup encryption key is available yet")?;
        let recipient = recipient.to_owned();
        let packed =
            tokio::task::spawn_blocking(move || codec::compress_and_encrypt(&recipient, &content))
                .await??;
        let object = WalObject {
            term: self.term,
            file,
            partial_len: partial_length,
        };
        Ok(self.bucket.put(&object.name(), packed).await?)
    }
}

/// Completes the lineage of a primary that stops for a major version upgrade.
pub struct FinalWalUpload {
    destination: BackupSecret,
    history: LocalWalHistory,
    term: u64,
    data: PathBuf,
}

impl FinalWalUpload {
    /// Call this while PostgreSQL runs.
    pub async fn prepare(
        session: &Session,
        destination: &BackupSecret,
        directive: &ArchiverDirective,
        data: &Path,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            destination: with_shared_settings(destination.clone(), directive.shared.as_ref()),
            history: LocalWalHistory::query(session, data, directive).await?,
            term: directive.term,
            data: data.to_owned(),
        })
    }

    /// Uploads the WAL up to `end`. The archiver must not be running.
    pub async fn run(&self, end: u64) -> anyhow::Result<()> {
        let history = self.history.clone();
        let mut uploader =
            WalUploader::resume(&self.destination, history, self.term, &self.data).await?;
        while uploader.archived_lsn < end {
            let before = (uploader.next_segment_lsn, uploader.archived_lsn);
            uploader.upload_towards(end).await?;
            anyhow::ensure!(
                before != (uploader.next_segment_lsn, uploader.archived_lsn),
                "the upload made no progress"
            );
        }
        Ok(())
    }
}

/// Returns whether `content` is the WAL that starts at `lsn`. Every page header holds its own
/// address, except in the pages that a WAL switch leaves empty.
fn has_expected_page_addresses(content: &[u8], lsn: u64) -> bool {
    const WAL_PAGE_SIZE: usize = 8192;
    let mut pages = content
        .chunks(WAL_PAGE_SIZE)
        .zip((lsn..).step_by(WAL_PAGE_SIZE));
    let first = content
        .get(..WAL_PAGE_SIZE.min(content.len()))
        .unwrap_or_default();
    wal::has_valid_page_addresses(first, lsn)
        && pages.all(|(page, lsn)| {
            let empty = page
                .get(..24)
                .is_some_and(|head| head.iter().all(|b| *b == 0));
            empty || wal::has_valid_page_addresses(page, lsn)
        })
}

/// Returns the start LSN of the oldest segment in `dir`.
fn oldest_segment_lsn(dir: &Path, segment_bytes: u64) -> Option<u64> {
    let files = std::fs::read_dir(dir).ok()?.flatten();
    let numbers = files.filter_map(|file| {
        let (_, number) = parse_segment_name(file.file_name().to_str()?, segment_bytes)?;
        Some(number)
    });
    numbers.min().map(|number| number * segment_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_empty_pages_after_switch_but_not_recycled_pages() {
        let page = |lsn: u64| {
            let mut page = vec![1; 8192];
            page[8..16].copy_from_slice(&lsn.to_ne_bytes());
            page
        };
        let empty = vec![0; 8192];
        let lsn = 0x40_0000;
        assert!(has_expected_page_addresses(
            &[page(lsn), page(lsn + 8192), empty.clone()].concat(),
            lsn
        ));
        assert!(!has_expected_page_addresses(
            &[page(lsn), page(8192)].concat(),
            lsn
        ));
        assert!(!has_expected_page_addresses(
            &[empty, page(lsn + 8192)].concat(),
            lsn
        ));
    }
}
