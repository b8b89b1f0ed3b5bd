//! Uploads the erasure journal to the backup bucket, so that a restore can re-apply the erasures
//! made after its recovery target. The journal is the table `domicile.erased`, an encrypted list of
//! erased data subjects. The upload runs in the primary's archiver process.
//!
//! Workers (the pods that execute privacy requests) insert a row with each erasure; its column
//! `sealed` holds the ciphertext. The primary uploads the rows and records the object number in
//! each. Objects are numbered without gaps, and `written.json` holds the highest number. A row is
//! marked as archived only after `written.json` covers it. The rows cannot be decrypted here.
//!
//! This module also writes the marker that tells a restore that this PostgreSQL cluster contains
//! ledgers (the databases of privacy requests, named `rights-*`).

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::json;

use super::STATEMENT_TIMEOUT;
use super::wal_uploader::WalUploader;
use crate::postgres::session::Session;
use domicile_backup::bucket::BackupBucket;
use domicile_backup::erasure_journal::{JOURNAL_TRUSTED_SQL, JournalWatermark, WATERMARK_FILE};
use domicile_backup::layout;

/// Must match the `LIMIT` in `PENDING_ROWS_SQL`. Each row can cover hundreds of data subjects.
const MAX_ROWS_PER_OBJECT: usize = 200;
/// Size limit for reading `written.json`.
const MAX_WATERMARK_BYTES: usize = 1 << 10;
/// Interval for checking whether the table exists, and for deleting expired rows.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(5);

const LEDGERS_EXIST_SQL: &str =
    "SELECT EXISTS (SELECT FROM pg_database WHERE datname LIKE 'rights-%')";
const PENDING_ROWS_SQL: &str = "SELECT id::text, sealed FROM domicile.erased WHERE object IS NULL ORDER BY erased_at, id LIMIT 200";
const MARK_ARCHIVED_SQL: &str = "UPDATE domicile.erased SET object = $1::text::bigint WHERE id::text = ANY ($2::text::text[]) RETURNING 1";
const LAST_OBJECT_NUMBER_SQL: &str = "SELECT coalesce(max(object), 0)::bigint FROM domicile.erased";
const DELETE_EXPIRED_ROWS_SQL: &str = "DELETE FROM domicile.erased WHERE object < (SELECT max(object) FROM domicile.erased) AND erased_at < $1::text::date - 1 RETURNING 1";

/// Uploads new journal rows from the primary.
pub struct JournalUploader {
    /// The primary's election term, which is part of each object's name.
    term: u64,
    /// The number of the last object, from any term.
    last_number: u64,
    /// The content of `written.json`: the highest object number and its upload time. `None` until
    /// this backup lineage (one unforked WAL history) has a journal object.
    watermark: Option<JournalWatermark>,
    /// Whether this uploader has written `written.json`. It is rewritten after each start, because
    /// a lifecycle rule could otherwise expire it.
    watermark_uploaded: bool,
    /// The name of the application's database, and the session on it.
    session: Option<(String, Session)>,
    last_housekeeping: Option<Instant>,
    /// A table that another role owns does not count, because it could run that role's code.
    table_exists: bool,
    ledger_marker_uploaded: bool,
}

impl JournalUploader {
    /// Creates an uploader that continues after the highest object number in the bucket.
    pub async fn new(wal_uploader: &WalUploader, term: u64) -> anyhow::Result<Self> {
        let mut watermark: Option<JournalWatermark> = None;
        let mut pages = wal_uploader.bucket().list_pages("erased/", "");
        while let Some(page) = pages.next_page().await? {
            let listed = page.iter().filter_map(|object| {
                let erased = layout::parse_journal_number(&object.name)?;
                let at = object.last_modified;
                Some(JournalWatermark { erased, at })
            });
            watermark = listed
                .chain(watermark)
                .max_by_key(|watermark| watermark.erased);
        }
        let stored = wal_uploader
            .bucket()
            .get(WATERMARK_FILE, MAX_WATERMARK_BYTES)
            .await?;
        let stored =
            stored.and_then(|stored| serde_json::from_slice::<JournalWatermark>(&stored).ok());
        let watermark = watermark
            .into_iter()
            .chain(stored)
            .max_by_key(|watermark| watermark.erased);
        Ok(Self {
            term,
            last_number: watermark.map_or(0, |watermark| watermark.erased),
            watermark,
            watermark_uploaded: false,
            session: None,
            last_housekeeping: None,
            table_exists: false,
            ledger_marker_uploaded: false,
        })
    }

    /// Uploads the rows that are not archived yet. Archived rows from before `oldest_day` may be
    /// deleted.
    pub async fn upload_pending(
        &mut self,
        bucket: &BackupBucket,
        run_dir: &Path,
        port: u16,
        database: &str,
        oldest_day: Option<&str>,
    ) -> anyhow::Result<()> {
        let is_usable =
            |(name, session): &(String, Session)| name == database && !session.is_closed();
        if !self.session.as_ref().is_some_and(is_usable) {
            let session = Session::connect(run_dir, port, database, STATEMENT_TIMEOUT).await?;
            self.session = Some((database.to_owned(), session));
            self.last_housekeeping = None;
        }
        let (_, session) = self
            .session
            .as_ref()
            .context("not connected to PostgreSQL")?;
        if self
            .last_housekeeping
            .is_none_or(|at| at.elapsed() >= HOUSEKEEPING_INTERVAL)
        {
            self.last_housekeeping = Some(Instant::now());
            let trusted: Option<bool> = session.query_one(JOURNAL_TRUSTED_SQL).await?.try_get(0)?;
            self.table_exists = trusted == Some(true);
            if !self.ledger_marker_uploaded
                && session.query_one(LEDGERS_EXIST_SQL).await?.try_get(0)?
            {
                bucket.put(layout::WORKFLOWS_MARKER_FILE, "{}").await?;
                self.ledger_marker_uploaded = true;
            }
            if self.table_exists {
                let last: i64 = session
                    .query_one(LAST_OBJECT_NUMBER_SQL)
                    .await?
                    .try_get(0)?;
                self.last_number = self.last_number.max(u64::try_from(last)?);
                if let Some(day) = oldest_day {
                    session
                        .query_exists(DELETE_EXPIRED_ROWS_SQL, &[day])
                        .await?;
                }
            }
        }
        if let Some(watermark) = self.watermark.filter(|_| !self.watermark_uploaded) {
            bucket
                .put(WATERMARK_FILE, serde_json::to_vec(&watermark)?)
                .await?;
            self.watermark_uploaded = true;
        }
        if !self.table_exists {
            return Ok(());
        }
        loop {
            let rows = session.query_all(PENDING_ROWS_SQL).await?;
            if rows.is_empty() {
                return Ok(());
            }
            let (mut ids, mut entries) = (Vec::new(), Vec::new());
            for row in &rows {
                let (id, ciphertext): (String, Vec<u8>) = (row.try_get(0)?, row.try_get(1)?);
                entries.push(json!({ "id": id, "sealed": STANDARD.encode(ciphertext) }));
                ids.push(id);
            }
            let number = self.last_number + 1;
            let object = serde_json::to_vec(&json!({ "rows": entries }))?;
            bucket
                .put(&layout::journal_object_path(self.term, number), object)
                .await?;
            self.last_number = number;
            let watermark = JournalWatermark {
                erased: number,
                at: Timestamp::now(),
            };
            self.watermark = Some(watermark);
            bucket
                .put(WATERMARK_FILE, serde_json::to_vec(&watermark)?)
                .await?;
            self.watermark_uploaded = true;
            let ids = format!("{{{}}}", ids.join(","));
            session
                .query_exists(MARK_ARCHIVED_SQL, &[&number.to_string(), &ids])
                .await?;
            if rows.len() < MAX_ROWS_PER_OBJECT {
                return Ok(());
            }
        }
    }
}
