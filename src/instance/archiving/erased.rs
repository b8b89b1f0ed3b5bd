//! Uploads the erasure journal (`domicile.erased`) to the backup bucket, so that a restore can
//! replay later erasures.
//!
//! Workers insert an encrypted row with each erasure. The primary uploads the rows and records the
//! object number in each. Objects are numbered without gaps, and `written.json` holds the highest
//! number. A row is marked as archived only after `written.json` covers it. The rows cannot be
//! decrypted here.
//!
//! This module also writes the marker that tells a restore that the store contains workflow
//! ledgers.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::json;

use super::STATEMENT;
use super::sending::LogSender;
use crate::postgres::session::Session;
use domicile_backup::bucket::Bucket;
use domicile_backup::erased::{WRITTEN, WrittenUpTo};
use domicile_backup::layout;

/// Must match the `LIMIT` in `PENDING_ROWS_SQL`. Each row can cover hundreds of data subjects.
const MOST: usize = 200;
/// Size limit for reading `written.json`.
const SMALL: usize = 1 << 10;
/// Interval for checking whether the table exists, and for deleting expired rows.
const SELDOM: Duration = Duration::from_secs(5);

const THERE: &str = "SELECT to_regclass('domicile.erased') IS NOT NULL, EXISTS (SELECT FROM pg_database WHERE datname LIKE 'rights-%')";
const NEW: &str = "SELECT id::text, sealed FROM domicile.erased WHERE object IS NULL ORDER BY erased_at, id LIMIT 200";
const KEPT: &str = "UPDATE domicile.erased SET object = $1::text::bigint WHERE id::text = ANY ($2::text::text[]) RETURNING 1";
const LAST: &str = "SELECT coalesce(max(object), 0)::bigint FROM domicile.erased";
const OLD: &str = "DELETE FROM domicile.erased WHERE object < (SELECT max(object) FROM domicile.erased) AND erased_at < $1::text::date - 1 RETURNING 1";

/// Uploads new journal rows from the primary.
pub struct Exporter {
    term: u64,
    /// The number of the last object, from any term.
    last: u64,
    /// The end of this lineage's journal, or `None` if it has no objects.
    written: Option<WrittenUpTo>,
    /// Whether this uploader has written `written.json`. It is rewritten after each start, because
    /// a lifecycle rule could otherwise expire it.
    written_said: bool,
    session: Option<(String, Session)>,
    looked: Option<Instant>,
    there: bool,
    ledgers_said: bool,
}

impl Exporter {
    /// Creates an uploader that continues after the highest object number in the bucket.
    pub async fn begin(sender: &LogSender, term: u64) -> anyhow::Result<Self> {
        let mut written: Option<WrittenUpTo> = None;
        let mut pages = sender.bucket().pages("erased/", "");
        while let Some(page) = pages.next().await? {
            let there = page.iter().filter_map(|object| {
                let erased = layout::erased_number(&object.name)?;
                let at = object.written;
                Some(WrittenUpTo { erased, at })
            });
            written = there.chain(written).max_by_key(|written| written.erased);
        }
        let said = sender.bucket().get(WRITTEN, SMALL).await?;
        let said = said.and_then(|said| serde_json::from_slice::<WrittenUpTo>(&said).ok());
        let written = written
            .into_iter()
            .chain(said)
            .max_by_key(|written| written.erased);
        Ok(Self {
            term,
            last: written.map_or(0, |written| written.erased),
            written,
            written_said: false,
            session: None,
            looked: None,
            there: false,
            ledgers_said: false,
        })
    }

    /// Uploads the rows that are not archived yet. Archived rows from before `oldest_day` may be
    /// deleted.
    pub async fn turn(
        &mut self,
        bucket: &Bucket,
        (run, port): (&Path, u16),
        database: &str,
        oldest: Option<&str>,
    ) -> anyhow::Result<()> {
        let known = |(name, session): &(String, Session)| name == database && !session.closed();
        if !self.session.as_ref().is_some_and(known) {
            let session = Session::connect(run, port, database, STATEMENT).await?;
            self.session = Some((database.to_owned(), session));
            self.looked = None;
        }
        let (_, session) = self
            .session
            .as_ref()
            .context("not connected to PostgreSQL")?;
        if self.looked.is_none_or(|at| at.elapsed() >= SELDOM) {
            self.looked = Some(Instant::now());
            let row = session.row(THERE).await?;
            self.there = row.try_get(0)?;
            if row.try_get(1)? && !self.ledgers_said {
                bucket.put(layout::WORKFLOWS, "{}").await?;
                self.ledgers_said = true;
            }
            if self.there {
                let last: i64 = session.row(LAST).await?.try_get(0)?;
                self.last = self.last.max(u64::try_from(last)?);
                if let Some(day) = oldest {
                    session.any(OLD, &[day]).await?;
                }
            }
        }
        if let Some(written) = self.written.filter(|_| !self.written_said) {
            bucket.put(WRITTEN, serde_json::to_vec(&written)?).await?;
            self.written_said = true;
        }
        if !self.there {
            return Ok(());
        }
        loop {
            let rows = session.rows(NEW).await?;
            if rows.is_empty() {
                return Ok(());
            }
            let (mut ids, mut all) = (Vec::new(), Vec::new());
            for row in &rows {
                let (id, sealed): (String, Vec<u8>) = (row.try_get(0)?, row.try_get(1)?);
                all.push(json!({ "id": id, "sealed": STANDARD.encode(sealed) }));
                ids.push(id);
            }
            let number = self.last + 1;
            let object = serde_json::to_vec(&json!({ "rows": all }))?;
            bucket
                .put(&layout::erased(self.term, number), object)
                .await?;
            self.last = number;
            let written = WrittenUpTo {
                erased: number,
                at: Timestamp::now(),
            };
            self.written = Some(written);
            bucket.put(WRITTEN, serde_json::to_vec(&written)?).await?;
            self.written_said = true;
            let ids = format!("{{{}}}", ids.join(","));
            session.any(KEPT, &[&number.to_string(), &ids]).await?;
            if rows.len() < MOST {
                return Ok(());
            }
        }
    }
}
