//! Requests, leases and finishes content scans. `functions/content_scans.sql` describes each call.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use serde::Deserialize;
use tokio_postgres::types::{Json, Type};
use uuid::Uuid;

use crate::encryption::Keyring;
use crate::json::{decode_error, decode_json};
use crate::pool::Query;
use crate::{KeyedHash, Ledger, LedgerError};
use domicile_requests::content_scan::{Erasure, ScanCheckpoint, ScanStatus};

const TIMEOUT: Duration = Duration::from_secs(15);
const HASHES_PER_CALL: usize = 2_000;

const REQUEST_QUERY: Query = Query {
    sql: "SELECT staff.request_scans($1, $2)",
    types: &[Type::TEXT_ARRAY, Type::TEXT],
    timeout: TIMEOUT,
};
const STATUS_QUERY: Query = Query {
    sql: "SELECT shared.content_scans()",
    types: &[],
    timeout: TIMEOUT,
};
const TIME_QUERY: Query = Query {
    sql: "SELECT pg_catalog.now()",
    types: &[],
    timeout: TIMEOUT,
};
const CLAIM_QUERY: Query = Query {
    sql: "SELECT * FROM worker.claim_scan($1, $2, $3, $4)",
    types: &[Type::TEXT, Type::TEXT, Type::TIMESTAMPTZ, Type::UUID],
    timeout: TIMEOUT,
};
const SAVE_QUERY: Query = Query {
    sql: "SELECT worker.save_scan($1, $2, $3, $4)",
    types: &[Type::UUID, Type::JSONB, Type::BYTEA, Type::TEXT],
    timeout: TIMEOUT,
};
const FINISH_QUERY: Query = Query {
    sql: "SELECT worker.finish_scan($1, $2, $3, $4, $5)",
    types: &[
        Type::UUID,
        Type::JSONB,
        Type::JSONB,
        Type::BYTEA_ARRAY,
        Type::TEXT_ARRAY,
    ],
    timeout: TIMEOUT,
};
const LIST_QUERY: Query = Query {
    sql: "SELECT * FROM worker.list_erased($1, $2)",
    types: &[Type::TEXT, Type::TEXT],
    timeout: TIMEOUT,
};
const CONFIRM_QUERY: Query = Query {
    sql: "SELECT * FROM worker.confirm_erasures($1, $2)",
    types: &[Type::TEXT, Type::BYTEA_ARRAY],
    timeout: TIMEOUT,
};
const FINDING_QUERY: Query = Query {
    sql: "SELECT desk.act_on_finding($1, $2, $3, $4, $5, $6)",
    types: &[
        Type::TEXT,
        Type::TEXT,
        Type::TEXT,
        Type::INT8,
        Type::TEXT,
        Type::TEXT,
    ],
    timeout: TIMEOUT,
};

/// A worker's exclusive claim on the scan of one target.
pub struct ScanLease<'a> {
    ledger: &'a Ledger,
    keys: &'a Keyring,
    target: &'a str,
    id: Uuid,
    pub started_at: Timestamp,
    /// Where to continue.
    pub checkpoint: ScanCheckpoint,
}

/// A finding about erased data subjects, as a user has seen it.
#[derive(Clone, Debug, Deserialize)]
pub struct FindingRef {
    pub target: String,
    pub table: String,
    pub column: String,
    pub fingerprint: i64,
}

impl Ledger {
    pub async fn request_scans(&self, targets: &[String], actor: &str) -> Result<(), LedgerError> {
        self.pool
            .query(&REQUEST_QUERY, &[&targets, &actor])
            .await
            .map(drop)
    }

    pub async fn content_scans(&self) -> Result<Vec<ScanStatus>, LedgerError> {
        let rows = self.pool.query(&STATUS_QUERY, &[]).await?;
        decode_json(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }

    /// Returns the time of the ledger's server, by which schedules run.
    pub async fn current_time(&self) -> Result<Timestamp, LedgerError> {
        let rows = self.pool.query(&TIME_QUERY, &[]).await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }

    /// Returns a lease if a scan is due, and no other worker has one.
    pub async fn claim_scan<'a>(
        &'a self,
        keys: &'a Keyring,
        target: &'a str,
        rules_digest: &str,
        scheduled_at: Option<Timestamp>,
    ) -> Result<Option<ScanLease<'a>>, LedgerError> {
        let id = Uuid::now_v7();
        let rows = self
            .pool
            .query(&CLAIM_QUERY, &[&target, &rules_digest, &scheduled_at, &id])
            .await?;
        let Some(row) = rows.first() else {
            return Ok(None);
        };
        let (stored, complete_since, key): (Option<&[u8]>, Option<Timestamp>, Option<&[u8]>) =
            (row.try_get(1)?, row.try_get(2)?, row.try_get(3)?);
        let checkpoint = stored
            .and_then(|stored| keys.decrypt_scan_data(target, stored))
            .unwrap_or_else(|| {
                let mut start = ScanCheckpoint::default();
                let limitations = &mut start.progress.limitations;
                limitations.extend(
                    complete_since
                        .map(|at| format!("the ledger may lack erasures from before {at:.0}")),
                );
                limitations.extend(
                    key.filter(|key| **key != keys.hash_key_fingerprint())
                        .map(|_| "the worker has another hash key than the ledger".to_owned()),
                );
                start
            });
        Ok(Some(ScanLease {
            ledger: self,
            keys,
            target,
            id,
            started_at: row.try_get(0)?,
            checkpoint,
        }))
    }

    /// Returns the keys of a finding's first rows, and records the access. Returns `None` if the finding has
    /// changed, or its key is lost.
    pub async fn read_finding_rows(
        &self,
        keys: &Keyring,
        finding: &FindingRef,
        actor: &str,
    ) -> Result<Option<Vec<String>>, LedgerError> {
        let encrypted = self.act_on_finding(finding, "scan-rows", actor).await?;
        Ok(encrypted.and_then(|encrypted| keys.decrypt_scan_data(&finding.target, &encrypted)))
    }

    /// Returns false if the finding has changed.
    pub async fn dismiss_finding(
        &self,
        finding: &FindingRef,
        actor: &str,
    ) -> Result<bool, LedgerError> {
        Ok(self
            .act_on_finding(finding, "scan-dismiss", actor)
            .await?
            .is_some())
    }

    async fn act_on_finding(
        &self,
        finding: &FindingRef,
        action: &str,
        actor: &str,
    ) -> Result<Option<Vec<u8>>, LedgerError> {
        let FindingRef {
            target,
            table,
            column,
            fingerprint,
        } = finding;
        let rows = self
            .pool
            .query(
                &FINDING_QUERY,
                &[target, table, column, fingerprint, &action, &actor],
            )
            .await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }
}

impl ScanLease<'_> {
    /// Passes the first 8 bytes of each hash that may belong to an erased data subject to `visit`.
    pub async fn list_erased(&self, visit: impl FnMut(&[u8])) -> Result<(), LedgerError> {
        // A purge moves hashes from the first source to the second.
        self.list_hashes(&["closed", "purged", "exact"], visit)
            .await
    }

    /// Like [`Self::list_erased`], for the deletion requests that are still open.
    pub async fn list_erasing(&self, visit: impl FnMut(&[u8])) -> Result<(), LedgerError> {
        self.list_hashes(&["open"], visit).await
    }

    async fn list_hashes(
        &self,
        sources: &[&str],
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), LedgerError> {
        for source in sources {
            let mut after: Option<String> = None;
            loop {
                let rows = self
                    .ledger
                    .pool
                    .query(&LIST_QUERY, &[&source, &after])
                    .await?;
                let row = rows.first().ok_or_else(decode_error)?;
                row.try_get::<_, Option<&[u8]>>(0)?
                    .unwrap_or_default()
                    .chunks(8)
                    .for_each(&mut visit);
                after = row.try_get(1)?;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    pub async fn confirm_erasures(
        &self,
        hashes: &BTreeSet<KeyedHash>,
    ) -> Result<BTreeMap<KeyedHash, Erasure>, LedgerError> {
        let (hashes, mut erasures) = (
            Vec::from_iter(hashes.iter().map(|hash| &hash[..])),
            BTreeMap::new(),
        );
        for chunk in hashes.chunks(HASHES_PER_CALL) {
            for row in self
                .ledger
                .pool
                .query(&CONFIRM_QUERY, &[&self.target, &chunk])
                .await?
            {
                let hash = row
                    .try_get::<_, &[u8]>(0)?
                    .try_into()
                    .map_err(|_| decode_error())?;
                erasures.insert(
                    hash,
                    Erasure {
                        request: row.try_get(1)?,
                        at: row.try_get(2)?,
                    },
                );
            }
        }
        Ok(erasures)
    }

    /// Renews the lease, and returns false if it is lost.
    pub async fn save(
        &self,
        checkpoint: Option<&ScanCheckpoint>,
        failure: Option<&str>,
    ) -> Result<bool, LedgerError> {
        let encrypted = checkpoint
            .map(|checkpoint| self.encrypt(checkpoint))
            .transpose()?;
        let progress = checkpoint.map(|checkpoint| Json(&checkpoint.progress));
        let rows = self
            .ledger
            .pool
            .query(&SAVE_QUERY, &[&self.id, &progress, &encrypted, &failure])
            .await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }

    pub async fn finish(&self, result: &ScanCheckpoint) -> Result<(), LedgerError> {
        let findings = Json(Vec::from_iter(
            result.findings.iter().map(|located| &located.finding),
        ));
        let row_keys: Vec<Vec<u8>> = result
            .findings
            .iter()
            .map(|located| self.encrypt(&located.row_keys))
            .collect::<Result<_, _>>()?;
        self.ledger
            .pool
            .query(
                &FINISH_QUERY,
                &[
                    &self.id,
                    &Json(&result.progress),
                    &findings,
                    &row_keys,
                    &result.unread,
                ],
            )
            .await
            .map(drop)
    }

    fn encrypt(&self, value: &impl serde::Serialize) -> Result<Vec<u8>, LedgerError> {
        self.keys
            .encrypt_scan_data(self.target, value)
            .map_err(|_| LedgerError::Unavailable("failed to encrypt row keys"))
    }
}
