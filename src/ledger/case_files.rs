//! Reads the personal data that staff need for their work on an open privacy request: its notes,
//! its corrected values and the identifiers for its manual tasks. As in [`crate::data_access`], the
//! audit entry is committed first, and counts toward the user's hourly limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio_postgres::types::Type;
use uuid::Uuid;

use crate::casework::{Casework, CaseworkError};
use crate::corrections::CORRECTION_PURPOSE;
use crate::data_access::EncryptedSubject;
use crate::encryption::{CryptoError, Keyring, WrappedKey};
use crate::notes::{NOTE_PURPOSE, Note};
use crate::pool::Query;
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_requests::model::{CorrectionValues, Identifiers};
use domicile_requests::resolution::details::AccountDetails;

/// Explains why [`CaseFile::identifiers`] withholds the identifiers of a task.
pub const UNPAIRED_TASK: &str = "Do not carry out this task: the request's values can combine into the key of another person's \
    account. Submit a separate request for each account, with one value for each part of its key, and then supersede this one.";

/// Returns the tickets, or NULL if the user has reached the limit.
const LOG_ACCESS_QUERY: Query = Query {
    sql: "SELECT staff.log_access($1, $2)",
    types: &[Type::UUID_ARRAY, Type::TEXT],
    timeout: Duration::from_secs(10),
};
const READ_CASE_FILES_QUERY: Query = Query {
    sql: "SELECT * FROM staff.case_files($1)",
    types: &[Type::INT8_ARRAY],
    timeout: Duration::from_secs(5),
};

/// The decrypted data of one request. It has no `Debug`, so that it cannot be logged.
pub struct CaseFile {
    identifiers: Identifiers,
    scheme: Arc<IdentifierScheme>,
    pub correction: Option<CorrectionValues>,
    /// Oldest first.
    pub notes: Vec<Note>,
    /// The matching accounts, while staff must select among them.
    pub candidates: Vec<Identifiers>,
    /// The details of each of `candidates`.
    pub candidate_details: Vec<AccountDetails>,
}

impl CaseFile {
    /// Decrypts a request's data. `encrypted.ciphertext` is empty if the ledger has withheld the
    /// identifiers.
    pub fn decrypt(
        keyring: &Keyring,
        request: Uuid,
        encrypted: &EncryptedSubject,
    ) -> Result<Self, CryptoError> {
        let key = WrappedKey {
            request,
            epoch: encrypted.key_epoch,
            bytes: encrypted.wrapped_key.clone(),
        };
        let correction = encrypted.correction.as_ref();
        let correction = correction.map(|c| keyring.decrypt_json(&key, CORRECTION_PURPOSE, c));
        let notes = encrypted.notes.iter();
        let notes = notes.map(|note| keyring.decrypt_json(&key, NOTE_PURPOSE, note));
        let candidates = encrypted.candidates.as_ref();
        let candidates = candidates.map(|c| keyring.decrypt_candidates(&key, c));
        let (candidates, candidate_details) = candidates.transpose()?.unwrap_or_default();
        Ok(Self {
            scheme: keyring.scheme(),
            candidates,
            candidate_details,
            identifiers: match &*encrypted.ciphertext {
                [] => Identifiers::default(),
                bytes => keyring.decrypt_identifiers(request, key.epoch, &key.bytes, bytes)?,
            },
            correction: correction.transpose()?,
            notes: notes.collect::<Result<_, _>>()?,
        })
    }

    /// Returns the identifiers with these names, which are those that a manual target needs. Returns
    /// `None` if staff could not tell which values belong together. The gateway rejects such a
    /// request, but it may be older than a rule.
    #[must_use]
    pub fn identifiers(&self, names: &[String]) -> Option<Identifiers> {
        let all = self.identifiers.iter();
        let needed: Identifiers = all
            .filter(|(name, _)| names.iter().any(|needed| needed == name))
            .collect();
        self.scheme.check_pairing(&needed).is_ok().then_some(needed)
    }
}

impl Casework {
    /// Logs the access to each request, and then returns its data. Omits closed requests without kept
    /// notes, and those that exceed the user's hourly limit. Fails if the user had already reached the limit.
    pub async fn read_case_files(
        &self,
        ids: &[Uuid],
    ) -> Result<BTreeMap<Uuid, CaseFile>, CaseworkError> {
        let tickets: Option<Vec<i64>> = self
            .query_value(&LOG_ACCESS_QUERY, &[&ids, &self.actor])
            .await?;
        let tickets = tickets.ok_or(CaseworkError::RateLimited)?;
        let mut files = BTreeMap::new();
        for row in self.query(&READ_CASE_FILES_QUERY, &[&tickets]).await? {
            let id = row.try_get("id")?;
            let encrypted = EncryptedSubject {
                key_epoch: row.try_get("epoch")?,
                wrapped_key: row.try_get("wrapped_key")?,
                ciphertext: row.try_get("identifiers")?,
                message: None,
                correction: row.try_get("correction")?,
                notes: row.try_get("notes")?,
                candidates: row.try_get("candidates")?,
            };
            files.insert(id, CaseFile::decrypt(&self.keyring, id, &encrypted)?);
        }
        Ok(files)
    }
}
