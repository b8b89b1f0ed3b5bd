//! Uploads the erasure journal to the backup bucket, so that a restore can re-apply the erasures
//! made after its recovery target. The journal is the table `domicile.erased`, an encrypted list of
//! erased data subjects. The upload runs in the primary's archiver process.
//!
//! Workers (the pods that execute privacy requests) insert a row with each erasure; its column
//! `sealed` holds the ciphertext. The primary uploads the rows and records the object number in
//! each. Objects are numbered without gaps, and `written.json` holds the highest number. A row is
//! marked as archived only after `written.json` covers it. The rows cannot be decrypted here.
//!
//! Each database from which a workflow erases has its own table, and all share the numbers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use tracing::debug;

use super::control::ArchiverDirective;
use super::restore_hints::RestoreHints;
use super::wal_uploader::WalUploader;
use super::{ArchiveArgs, STATEMENT_TIMEOUT};
use crate::postgres::session::Session;
use domicile_backup::bucket::BackupBucket;
use domicile_backup::erasure_journal::{
    JOURNAL_TRUSTED_SQL, JournalBatch, JournalRow, JournalWatermark, WATERMARK_FILE,
};
use domicile_backup::layout;
use domicile_backup::mounted_secret::BackupSecret;

/// Must match the `LIMIT` in `PENDING_ROWS_SQL`. Each row can cover hundreds of data subjects.
const MAX_ROWS_PER_OBJECT: usize = 200;
/// Size limit for reading `written.json`.
const MAX_WATERMARK_BYTES: usize = 1 << 10;
/// Interval for checking whether the table exists, and for deleting expired rows.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(5);

const PENDING_ROWS_SQL: &str =
    "SELECT id, sealed FROM domicile.erased WHERE object IS NULL ORDER BY erased_at, id LIMIT 200";
const MARK_ARCHIVED_SQL: &str = "UPDATE domicile.erased SET object = $1::text::bigint WHERE id::text = ANY ($2::text::text[]) RETURNING 1";
const DATABASE_OID_SQL: &str = "SELECT oid FROM pg_database WHERE datname = current_database()";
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
    /// A session on each database that has the table. A table that another role owns does not count,
    /// because it could run that role's code.
    sessions: BTreeMap<String, Session>,
    last_housekeeping: Option<Instant>,
    hints: RestoreHints,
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
            sessions: BTreeMap::new(),
            last_housekeeping: None,
            hints: RestoreHints::default(),
        })
    }

    /// Uploads the rows that are not archived yet, and then the [`RestoreHints`]. `server` is a session
    /// on any database.
    pub async fn upload_pending(
        &mut self,
        (bucket, secret): (&BackupBucket, &BackupSecret),
        server: &Session,
        args: &ArchiveArgs,
        directive: &ArchiverDirective,
    ) -> anyhow::Result<()> {
        let is_due = self
            .last_housekeeping
            .is_none_or(|at| at.elapsed() >= HOUSEKEEPING_INTERVAL);
        if is_due || self.sessions.values().any(Session::is_closed) {
            self.last_housekeeping = Some(Instant::now());
            let mut previous = std::mem::take(&mut self.sessions);
            let oldest_day = secret.destination.oldest_day.as_deref();
            for name in std::iter::once(&directive.database).chain(&directive.additional_databases)
            {
                let session = match previous.remove(name).filter(|session| !session.is_closed()) {
                    Some(session) => Ok(session),
                    None => {
                        Session::connect(&args.run_dir, args.port, name, STATEMENT_TIMEOUT).await
                    }
                };
                match session {
                    Ok(session) => self.keep_house(name, session, oldest_day).await?,
                    // Its erasures wait meanwhile, but WAL archiving must not.
                    Err(error) if *name != directive.database => {
                        debug!(%error, "failed to connect to an additional database");
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        if let Some(watermark) = self.watermark.filter(|_| !self.watermark_uploaded) {
            bucket
                .put(WATERMARK_FILE, serde_json::to_vec(&watermark)?)
                .await?;
            self.watermark_uploaded = true;
        }
        for name in Vec::from_iter(self.sessions.keys().cloned()) {
            while self
                .upload_object(bucket, &name, name == directive.database)
                .await?
            {}
        }
        self.hints
            .upload_due(bucket, secret, server, &self.sessions)
            .await
    }

    /// Keeps the session if its database has the table, and deletes archived rows from before
    /// `oldest_day`.
    async fn keep_house(
        &mut self,
        database: &str,
        session: Session,
        oldest_day: Option<&str>,
    ) -> anyhow::Result<()> {
        if session
            .query_one(JOURNAL_TRUSTED_SQL)
            .await?
            .try_get::<_, Option<bool>>(0)?
            != Some(true)
        {
            return Ok(());
        }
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
        self.sessions.insert(database.to_owned(), session);
        Ok(())
    }

    /// Uploads pending rows of one database, and returns whether there may be more.
    async fn upload_object(
        &mut self,
        bucket: &BackupBucket,
        database: &str,
        is_application: bool,
    ) -> anyhow::Result<bool> {
        let Some(session) = self.sessions.get(database) else {
            return Ok(false);
        };
        let mut rows = Vec::new();
        for row in session.query_all(PENDING_ROWS_SQL).await? {
            rows.push(JournalRow {
                id: row.try_get(0)?,
                sealed: row.try_get(1)?,
            });
        }
        if rows.is_empty() {
            return Ok(false);
        }
        let ids = Vec::from_iter(rows.iter().map(|row| row.id.to_string()));
        let mut batch = JournalBatch::default();
        if is_application {
            batch.rows = rows;
        } else {
            let oid = session.query_one(DATABASE_OID_SQL).await?.try_get(0)?;
            batch.oids.insert(database.to_owned(), oid);
            batch.databases.insert(database.to_owned(), rows);
        }
        let number = self.last_number + 1;
        bucket
            .put(
                &layout::journal_object_path(self.term, number),
                serde_json::to_vec(&batch)?,
            )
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
        let id_array = format!("{{{}}}", ids.join(","));
        session
            .query_exists(MARK_ARCHIVED_SQL, &[&number.to_string(), &id_array])
            .await?;
        Ok(ids.len() == MAX_ROWS_PER_OBJECT)
    }
}
