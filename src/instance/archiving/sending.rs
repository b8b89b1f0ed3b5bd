//! Uploads WAL from the primary to the bucket.
//!
//! Complete segments are uploaded concurrently as soon as they are durable. The current segment is
//! uploaded every `tailSeconds` if it has grown, padded with zeros. The uploader never forces a WAL
//! switch, which would stream the padding to every standby.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::StreamExt as _;
use jiff::Timestamp;
use tracing::{info, warn};

use super::line::{self, Own};
use super::orders::{ArchivingState, Orders};
use super::{flushed, log_folder, slot};
use crate::postgres::session::Session;
use crate::postgres::wal;
use domicile_backup::bucket::Bucket;
use domicile_backup::layout::{LogObject, segment, segment_name};
#[cfg(doc)]
use domicile_backup::log::Log;
use domicile_backup::place::Mounted;
use domicile_backup::{pack, retention};

/// Number of segments that are uploaded concurrently.
const AT_ONCE: usize = 4;
/// Limits the length of one tick, so that the archiver's other work is not starved.
const IN_A_TURN: usize = 16;

/// Uploads the primary's WAL to one lineage.
pub struct LogSender {
    bucket: Bucket,
    mounted: Mounted,
    term: u64,
    own: Own,
    folder: PathBuf,
    /// All WAL before this LSN is archived in complete segments.
    next: u64,
    /// The end of the archived WAL, including the partial segment.
    begun: u64,
    begun_at: Option<Instant>,
    told_history: bool,
    sent: u64,
}

impl LogSender {
    /// Selects the lineage and determines where archiving resumes.
    pub async fn begin(
        session: &Session,
        mounted: &Mounted,
        orders: &Orders,
        data: &Path,
    ) -> anyhow::Result<Self> {
        let term = orders.term;
        let mut own = Own::read(session, data, orders).await?;
        own.eras.clone_from(&orders.eras);
        // Create the slot first, so that the existing WAL is retained until it is uploaded.
        slot::have(session).await?;
        let (bucket, end) = line::find_or_begin(mounted, &own, term).await?;
        let bytes = own.line.segment_bytes;
        let folder = log_folder(data);
        let oldest = oldest(&folder, bytes).context("pg_wal contains no WAL segments")?;
        let wanted = end.map_or(oldest, |end| end / bytes * bytes);
        if wanted < oldest {
            warn!(
                from = wal::show_lsn(wanted),
                to = wal::show_lsn(oldest),
                "WAL was removed before it was archived; the archive has a gap and a new base backup is required"
            );
        }
        info!(
            from = wal::show_lsn(wanted.max(oldest)),
            "starting WAL archiving"
        );
        Ok(Self {
            bucket,
            mounted: mounted.clone(),
            term,
            folder,
            next: wanted.max(oldest),
            begun: end.unwrap_or(0),
            begun_at: None,
            told_history: own.timeline == 1,
            sent: 0,
            own,
        })
    }

    /// Returns the bucket, scoped to the lineage's directory.
    pub fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    /// Uploads the durable WAL that is not archived yet, and updates `status`.
    pub async fn turn(
        &mut self,
        session: &Session,
        state: &mut ArchivingState,
    ) -> anyhow::Result<()> {
        let Some(certain) = flushed::read(session).await? else {
            return Ok(());
        };
        let bytes = self.own.line.segment_bytes;
        let tail = Duration::from_secs(self.mounted.place.tail_seconds);
        let before = (self.next, self.begun);
        // Upload the timeline history first, because a restore needs to know where the timelines
        // forked.
        if !self.told_history && certain > self.own.fork() {
            let file = format!("{:08X}.history", self.own.timeline);
            let history = std::fs::read(self.folder.join(&file))
                .context("failed to read the timeline history file")?;
            self.keep(file, None, history).await?;
            self.told_history = true;
        }
        let whole = (certain.saturating_sub(self.next) / bytes) as usize;
        let places: Vec<u64> = (0..whole.min(IN_A_TURN) as u64)
            .map(|n| self.next + n * bytes)
            .collect();
        let this = &*self;
        let mut sending = futures::stream::iter(places)
            .map(|at| this.send_file(at))
            .buffered(AT_ONCE);
        let mut upto = self.next;
        let mut failed = None;
        while let Some(sent) = sending.next().await {
            match sent {
                Ok(at) => upto = at + bytes,
                // Stop here: when the next uploader resumes, it detects a missing segment only
                // among the last few ([`Log::goes_on_at`]).
                Err(why) => {
                    failed = Some(why);
                    break;
                }
            }
        }
        drop(sending);
        self.sent += upto - self.next;
        self.next = upto;
        self.begun = self.begun.max(upto);
        let due = self.begun_at.is_none_or(|at| at.elapsed() >= tail);
        let fits = certain > self.next && certain < self.next + bytes;
        if failed.is_none() && due && fits && certain > self.begun && certain > self.own.fork() {
            self.send_begun(certain).await?;
            self.begun = certain;
            self.begun_at = Some(Instant::now());
        }
        if before != (self.next, self.begun) {
            // The slot may have been invalidated by a write load that filled the volume.
            slot::have(session).await?;
            slot::advance(session, self.begun).await?;
        }
        state.archived = Some(self.begun);
        state.behind = certain.saturating_sub(self.begun);
        state.sent = self.sent;
        failed.map_or(Ok(()), Err)
    }

    /// Uploads the complete segment that starts at `start_lsn`, and returns that LSN.
    async fn send_file(&self, at: u64) -> anyhow::Result<u64> {
        let bytes = self.own.line.segment_bytes;
        let timeline = self.own.timeline_of(at + bytes);
        let file = segment_name(timeline, at / bytes, bytes);
        let content = self.read(file.clone(), at, bytes).await?;
        self.keep(file, None, content).await?;
        Ok(at)
    }

    /// Uploads the current segment up to `end_lsn`, padded with zeros.
    async fn send_begun(&self, upto: u64) -> anyhow::Result<()> {
        let bytes = self.own.line.segment_bytes;
        let file = segment_name(self.own.timeline, self.next / bytes, bytes);
        let mut content = self.read(file.clone(), self.next, upto - self.next).await?;
        content.resize(usize::try_from(bytes)?, 0);
        self.keep(file, Some(upto - self.next), content).await
    }

    /// Reads the first `length` bytes of a segment, and verifies that they belong at `start_lsn`.
    async fn read(&self, file: String, at: u64, length: u64) -> anyhow::Result<Vec<u8>> {
        let path = self.folder.join(&file);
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
        let whole = content.len() as u64 == length && belongs_there(&content, at);
        anyhow::ensure!(
            whole,
            "WAL segment {file} is truncated or has been recycled"
        );
        Ok(content)
    }

    async fn keep(&self, file: String, upto: Option<u64>, content: Vec<u8>) -> anyhow::Result<()> {
        let today = retention::day(Timestamp::now());
        let recipient = self.mounted.recipient(&today);
        let recipient = recipient.context("no backup encryption key is available yet")?;
        let recipient = recipient.to_owned();
        let packed = tokio::task::spawn_blocking(move || pack::pack(&recipient, &content)).await?;
        let packed = packed.map_err(anyhow::Error::msg)?;
        let object = LogObject {
            term: self.term,
            file,
            upto,
        };
        Ok(self.bucket.put(&object.name(), packed).await?)
    }
}

/// Returns whether `content` is the WAL that starts at `lsn`. Every page header holds its own
/// address, except in the pages that a WAL switch leaves empty.
fn belongs_there(content: &[u8], at: u64) -> bool {
    const PAGE: usize = 8192;
    let mut pages = content.chunks(PAGE).zip((at..).step_by(PAGE));
    let first = content.get(..PAGE.min(content.len())).unwrap_or_default();
    wal::in_place(first, at)
        && pages.all(|(page, at)| {
            let empty = page
                .get(..24)
                .is_some_and(|head| head.iter().all(|b| *b == 0));
            empty || wal::in_place(page, at)
        })
}

/// Returns the start LSN of the oldest segment in `dir`.
fn oldest(folder: &Path, bytes: u64) -> Option<u64> {
    let files = std::fs::read_dir(folder).ok()?.flatten();
    let numbers = files.filter_map(|file| {
        let (_, number) = segment(file.file_name().to_str()?, bytes)?;
        Some(number)
    });
    numbers.min().map(|number| number * bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_was_left_early_has_empty_pages_and_no_others() {
        let page = |at: u64| {
            let mut page = vec![1; 8192];
            page[8..16].copy_from_slice(&at.to_ne_bytes());
            page
        };
        let empty = vec![0; 8192];
        let at = 0x40_0000;
        assert!(belongs_there(
            &[page(at), page(at + 8192), empty.clone()].concat(),
            at
        ));
        assert!(!belongs_there(&[page(at), page(8192)].concat(), at));
        assert!(!belongs_there(&[empty, page(at + 8192)].concat(), at));
    }
}
