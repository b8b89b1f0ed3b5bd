//! Rewraps the keys of legal holds and of their requests with the current daily key. A hold can
//! last for years, and an old daily key would keep all of that day's requests readable in backups.
//! Also hashes a hold's identifiers again after the hash key was replaced.

use std::time::Duration;

use jiff::civil::Date;
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use crate::casework::CaseworkError;
use crate::encryption::{Keyring, WrappedKey};
use crate::pool::Query;
use crate::{Ledger, LedgerError};

const OUTDATED_KEYS_QUERY: Query = Query {
    sql: "SELECT id, epoch, wrapped_key, spellings FROM worker.outdated_hold_keys($1, $2, $3, 500)",
    types: &[Type::BYTEA, Type::DATE, Type::UUID],
    timeout: Duration::from_secs(20),
};
const REPLACE_KEY_QUERY: Query = Query {
    sql: "SELECT worker.replace_hold_key($1, $2, $3, $4, $5, $6) WHERE shared.require_pinned_keys(ARRAY[$6, $7])",
    types: &[
        Type::UUID,
        Type::BYTEA,
        Type::DATE,
        Type::BYTEA,
        Type::BYTEA_ARRAY,
        Type::BYTEA,
        Type::BYTEA,
    ],
    timeout: Duration::from_secs(5),
};

impl Ledger {
    /// Moves all holds and their requests to the current keys, and skips unreadable ones. Safe to
    /// run concurrently.
    pub async fn rotate_hold_keys(
        &self,
        keyring: &Keyring,
        today: Date,
    ) -> Result<(), LedgerError> {
        let hash_key = keyring.hash_key_fingerprint().to_vec();
        let mut after = Uuid::nil();
        loop {
            let rows = self
                .pool
                .query(&OUTDATED_KEYS_QUERY, &[&hash_key, &today, &after])
                .await?;
            let Some(last) = rows.last() else {
                return Ok(());
            };
            after = last.try_get(0)?;
            let mut last_error = None;
            for row in &rows {
                match self.replace_hold_key(keyring, row, today).await {
                    Err(CaseworkError::Ledger(error)) => return Err(error),
                    result => last_error = result.err().or(last_error),
                }
            }
            if let Some(error) = last_error {
                tracing::warn!(%error, "failed to re-encrypt a legal hold or its request");
            }
        }
    }

    async fn replace_hold_key(
        &self,
        keyring: &Keyring,
        row: &Row,
        today: Date,
    ) -> Result<(), CaseworkError> {
        let old = WrappedKey {
            request: row.try_get(0)?,
            epoch: row.try_get(1)?,
            bytes: row.try_get(2)?,
        };
        let (new, epoch_key) = keyring.rewrap(&old, today)?;
        let ciphertext: Option<&[u8]> = row.try_get(3)?;
        let spellings = ciphertext
            .map(|bytes| keyring.decrypt_identifiers(old.request, old.epoch, &old.bytes, bytes));
        let (hashes, hash_key) =
            keyring.hash_spellings(&spellings.transpose()?.unwrap_or_default());
        let params: [&(dyn ToSql + Sync); 7] = [
            &old.request,
            &old.bytes,
            &new.epoch,
            &new.bytes,
            &ciphertext.and(Some(hashes)),
            &hash_key.as_slice(),
            &epoch_key.as_slice(),
        ];
        self.pool.query(&REPLACE_KEY_QUERY, &params).await?;
        Ok(())
    }
}
