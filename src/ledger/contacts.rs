//! Re-encrypts the contact addresses that the ledger keeps for closed requests until staff have
//! sent the data subject the final response.
//!
//! Re-encryption drops the data subject's other identifiers and moves the address to the current
//! day's key, so that older daily keys can be destroyed.
//!
//! `functions/responses.sql` decides which addresses are kept and for how long. Workers run the
//! re-encryption.

use std::time::Duration;

use jiff::civil::Date;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::pool::Query;
use crate::encryption::Keyring;

/// Contacts per transaction.
const BATCH_SIZE: i32 = 500;

const TRACK_RESPONSES_QUERY: Query = Query {
    sql: "SELECT worker.track_responses($1, $2)",
    types: &[Type::INT8, Type::BOOL],
    timeout: Duration::from_secs(5),
};
/// `epoch` is the day whose key wraps `wrapped_key`, and `sealed` is the ciphertext.
const CLAIM_CONTACTS_QUERY: Query = Query {
    sql: "SELECT request, epoch, wrapped_key, sealed, today FROM worker.claim_contacts($1)",
    types: &[Type::INT4],
    timeout: Duration::from_secs(20),
};
const REPLACE_CONTACTS_QUERY: Query = Query {
    sql: "SELECT worker.replace_contacts($1, $2, $3, $4) WHERE shared.require_pinned_keys($5)",
    types: &[
        Type::UUID_ARRAY,
        Type::DATE_ARRAY,
        Type::BYTEA_ARRAY,
        Type::BYTEA_ARRAY,
        Type::BYTEA_ARRAY,
    ],
    timeout: Duration::from_secs(20),
};

impl Ledger {
    /// Sets whether the workflow has a desk (web console), and therefore whether requests that
    /// close from now on keep a contact address. `revision` is the version of the workflow's
    /// configuration. The call is ignored if the ledger has a later one.
    pub async fn track_responses(&self, revision: i64, has_desk: bool) -> Result<(), LedgerError> {
        let params: [&(dyn ToSql + Sync); 2] = [&revision, &has_desk];
        self.pool.query(&TRACK_RESPONSES_QUERY, &params).await?;
        Ok(())
    }

    /// Deletes expired contacts and re-encrypts one batch of those that are due. Returns the number
    /// of contacts claimed, including unreadable ones. Call it again until that is 0.
    pub async fn rotate_contacts(&self, keyring: &Keyring) -> Result<usize, LedgerError> {
        let rows = self
            .pool
            .query(&CLAIM_CONTACTS_QUERY, &[&BATCH_SIZE])
            .await?;
        let (mut requests, mut epochs) = (Vec::new(), Vec::new());
        let (mut wrapped_keys, mut ciphertexts) = (Vec::new(), Vec::new());
        let mut fingerprints = Vec::new();
        let mut last_error = None;
        for row in &rows {
            let (request, today): (Uuid, Date) = (row.try_get(0)?, row.try_get(4)?);
            let stored = keyring.decrypt_identifiers(
                request,
                row.try_get(1)?,
                row.try_get(2)?,
                row.try_get(3)?,
            );
            match stored.and_then(|stored| keyring.encrypt_contact(request, &stored, today)) {
                Ok(contact) => {
                    requests.push(request);
                    epochs.push(contact.key_epoch);
                    fingerprints.push(contact.epoch_fingerprint.to_vec());
                    wrapped_keys.push(contact.wrapped_key);
                    ciphertexts.push(contact.ciphertext);
                }
                Err(error) => last_error = Some(error),
            }
        }
        if let Some(error) = last_error {
            let contacts = rows.len() - requests.len();
            tracing::warn!(contacts, %error, "failed to re-encrypt contact addresses; retrying in ten minutes");
        }
        if !requests.is_empty() {
            let params: [&(dyn ToSql + Sync); 5] = [
                &requests,
                &epochs,
                &wrapped_keys,
                &ciphertexts,
                &fingerprints,
            ];
            self.pool.query(&REPLACE_CONTACTS_QUERY, &params).await?;
        }
        Ok(rows.len())
    }
}
