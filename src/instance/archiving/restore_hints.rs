//! Uploads what a restore must know about the time after its recovery target, besides the erasures:
//! which IDs were issued, whether the store's ledgers are in use, and whether the journal is complete.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use jiff::Timestamp;
use tracing::warn;

use super::lineage;
use crate::postgres::session::Session;
use domicile_backup::bucket::BackupBucket;
use domicile_backup::layout::{INTERRUPTION_FILE, SEQUENCES_FILE, WORKFLOWS_MARKER_FILE};
use domicile_backup::mounted_secret::BackupSecret;
use domicile_backup::retention::format_day;
use domicile_backup::source_history::{Interruption, IssuedValue, IssuedValues, LedgerUse};
use domicile_shared::encryption::encrypt;

const MARKER_INTERVAL: Duration = Duration::from_secs(60);
const MAX_MARKER_BYTES: usize = 1 << 10;
/// The pause between two reads of the sequences is at least this many times their duration.
const SEQUENCE_PAUSE_FACTOR: u32 = 100;

/// Selects whether there are ledgers, and whether a workflow is connected to one.
const LEDGERS_SQL: &str = "SELECT EXISTS (SELECT FROM pg_database WHERE datname LIKE 'rights-%'), \
    EXISTS (SELECT FROM pg_stat_activity WHERE datname LIKE 'rights-%' AND usename LIKE 'rights-%')";
/// Selects a page of sequences after the OID `$1`, because reading one locks it until the statement
/// ends. It leaves out those that a migration has locked.
const SEQUENCES_SQL: &str = "SELECT s.oid, s.name, pg_sequence_last_value(s.oid) FROM ( \
      SELECT c.oid, format('%I.%I', n.nspname, c.relname) AS name FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
      WHERE c.relkind = 'S' AND c.relpersistence <> 't' AND c.oid > $1::text::oid \
        AND c.oid NOT IN (SELECT relation FROM pg_locks WHERE relation IS NOT NULL AND mode IN ('ShareRowExclusiveLock', 'AccessExclusiveLock')) \
      ORDER BY 1 LIMIT 500) s";

/// What this primary has uploaded, and when each part is due again.
#[derive(Default)]
pub struct RestoreHints {
    has_ledger_marker: bool,
    ledger_use_due: Option<Instant>,
    interruption_due: Option<Instant>,
    sequences_due: Option<Instant>,
    issued: IssuedValues,
}

fn is_due(at: Option<Instant>) -> bool {
    at.is_none_or(|at| Instant::now() >= at)
}

impl RestoreHints {
    /// Call this only when the bucket has all entries of the journals in `databases`.
    pub async fn upload_due(
        &mut self,
        bucket: &BackupBucket,
        secret: &BackupSecret,
        server: &Session,
        databases: &BTreeMap<String, Session>,
    ) -> anyhow::Result<()> {
        if is_due(self.ledger_use_due) {
            self.upload_ledger_use(bucket, server).await?;
        }
        if databases.is_empty() {
            return Ok(());
        }
        if is_due(self.interruption_due) {
            let (stored, resumed) = (
                bucket.get(INTERRUPTION_FILE, MAX_MARKER_BYTES).await?,
                serde_json::to_vec(&Interruption::default())?,
            );
            if stored.is_some_and(|stored| stored != resumed) {
                bucket.put(INTERRUPTION_FILE, resumed).await?;
            }
            self.interruption_due = Some(Instant::now() + MARKER_INTERVAL);
        }
        if is_due(self.sequences_due) {
            let started = Instant::now();
            let issued = read_issued_values(databases).await;
            let pause = Duration::from_secs(secret.destination.tail_seconds)
                .max(started.elapsed() * SEQUENCE_PAUSE_FACTOR);
            self.sequences_due = Some(Instant::now() + pause.min(MARKER_INTERVAL * 10));
            match issued {
                Ok(issued) if issued == self.issued => {}
                Ok(issued) => {
                    let recipient = secret.recipient(&format_day(Timestamp::now()));
                    let recipient =
                        recipient.context("no backup encryption key is available yet")?;
                    bucket
                        .put(
                            SEQUENCES_FILE,
                            encrypt(recipient, &serde_json::to_vec(&issued)?)?,
                        )
                        .await?;
                    self.issued = issued;
                }
                Err(error) => warn!(error = format!("{error:#}"), "failed to read the sequences"),
            }
        }
        Ok(())
    }

    async fn upload_ledger_use(
        &mut self,
        bucket: &BackupBucket,
        server: &Session,
    ) -> anyhow::Result<()> {
        let row = server.query_one(LEDGERS_SQL).await?;
        let (exists, is_used): (bool, bool) = (row.try_get(0)?, row.try_get(1)?);
        let marker = if is_used {
            serde_json::to_vec(&LedgerUse {
                used_at: Some(Timestamp::now()),
            })?
        } else if exists && !self.has_ledger_marker {
            // Written again, because a lifecycle rule could otherwise expire it.
            bucket
                .get(WORKFLOWS_MARKER_FILE, MAX_MARKER_BYTES)
                .await?
                .unwrap_or_else(|| b"{}".to_vec())
        } else {
            return Ok(());
        };
        bucket.put(WORKFLOWS_MARKER_FILE, marker).await?;
        self.has_ledger_marker = true;
        self.ledger_use_due = is_used.then(|| Instant::now() + MARKER_INTERVAL);
        Ok(())
    }
}

async fn read_issued_values(databases: &BTreeMap<String, Session>) -> anyhow::Result<IssuedValues> {
    let mut issued = IssuedValues::new();
    for (name, session) in databases {
        issued.insert(name.clone(), read_sequences(session).await?);
    }
    Ok(issued)
}

/// Returns the last value of each sequence that has issued one.
pub async fn read_sequences(session: &Session) -> anyhow::Result<Vec<IssuedValue>> {
    let (mut values, mut after) = (Vec::new(), 0_u32);
    loop {
        let rows = session.query(SEQUENCES_SQL, &[&after.to_string()]).await?;
        if rows.is_empty() {
            return Ok(values);
        }
        for row in rows {
            let (oid, name, value): (u32, _, Option<i64>) =
                (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
            values.extend(value.map(|value| IssuedValue { oid, name, value }));
            after = after.max(oid);
        }
    }
}

/// Records in the bucket of `secret` that later erasures do not reach it. The operator records a
/// suspension too, in case the bucket is unreachable.
pub async fn record_interruption(secret: BackupSecret) {
    let record = async {
        let bucket = BackupBucket::open(&secret.destination, &secret.credentials)?;
        if let Some(dir) = lineage::find_latest(&bucket, &secret.destination.store_uid).await? {
            let marker = serde_json::to_vec(&Interruption {
                since: Some(Timestamp::now()),
            })?;
            bucket
                .with_subdir(&dir)
                .put(INTERRUPTION_FILE, marker)
                .await?;
        }
        anyhow::Ok(())
    };
    if let Err(error) = Box::pin(record).await {
        warn!(
            error = format!("{error:#}"),
            "failed to record in the former bucket that its erasure journal ends here"
        );
    }
}
