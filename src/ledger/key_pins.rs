//! Pins the fingerprints of a workflow's keys in the ledger of a multi-cluster store.
//!
//! A forced promotion can lose the registration of a key, and the surviving clusters then create
//! another key with the same name. The pods of a returning cluster still have the superseded key.
//! The ledger refuses data under a key that is not pinned, because no other cluster could read it.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use tokio_postgres::types::{Json, Type};

use super::error::{COMMIT_UNCONFIRMED, LedgerError};
use super::json::decode_error;
use domicile_shared::postgres::Session;

/// Identifies a key without revealing it.
pub type KeyFingerprint = [u8; 16];

pub(crate) fn fingerprint(key: &[u8]) -> KeyFingerprint {
    let digest = Sha256::new_with_prefix("domicile.dev/key-fingerprint/1/").chain_update(key);
    let mut prefix = [0; 16];
    prefix.copy_from_slice(&digest.finalize()[..16]);
    prefix
}

/// Returns the fingerprint of a key in hexadecimal.
#[must_use]
pub fn key_fingerprint(key: &[u8]) -> String {
    hex::encode(fingerprint(key))
}

/// Returns whether [`pin_keys`] would change nothing. Requires an observer session.
pub async fn are_keys_pinned(
    session: &Session,
    fingerprints: &BTreeMap<String, String>,
) -> Result<bool, LedgerError> {
    let sql = "SELECT observer.are_keys_pinned($1)";
    let rows = session
        .client
        .query_typed(sql, &[(&Json(fingerprints), Type::JSONB)])
        .await?;
    Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
}

/// Pins a [`key_fingerprint`] for each key name. Other names keep their pins. Requires an observer
/// session.
pub async fn pin_keys(
    session: &Session,
    fingerprints: &BTreeMap<String, String>,
) -> Result<(), LedgerError> {
    let sql = "SELECT observer.pin_keys($1)";
    session.client.execute(sql, &[&Json(fingerprints)]).await?;
    if session.take_unreplicated() {
        return Err(LedgerError::Unavailable(COMMIT_UNCONFIRMED));
    }
    Ok(())
}
