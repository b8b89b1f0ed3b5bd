//! Encrypts the notes and corrected values that staff add to a privacy request, with the request's
//! own key.

use jiff::civil::Date;
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::{
    CANDIDATES_PURPOSE, CryptoError, Keyring, RELOAD_INTERVAL, associated_data, decrypt, encrypt,
    pad,
};
use crate::{ClaimedStep, KeyedHash};
use domicile_requests::evidence::{Evidence, Fact, FactKind};
use domicile_requests::model::Identifiers;
use domicile_requests::resolution::details::AccountDetails;

/// The purpose of the ciphertext of row keys.
const ROW_KEYS: &str = "keys";

/// A request's key as the ledger stores it: wrapped by the key of the day `epoch`.
pub(crate) struct WrappedKey {
    pub(crate) request: Uuid,
    pub(crate) epoch: Date,
    pub(crate) bytes: Vec<u8>,
}

impl ClaimedStep {
    pub(crate) fn request_key(&self) -> WrappedKey {
        WrappedKey {
            request: self.step.request,
            epoch: self.key_epoch,
            bytes: self.wrapped_key.clone(),
        }
    }
}

impl Keyring {
    /// Encrypts a value as JSON, bound to its request and to `purpose`.
    pub(crate) fn encrypt_json(
        &self,
        key: &WrappedKey,
        purpose: &str,
        value: &impl Serialize,
    ) -> Result<Vec<u8>, CryptoError> {
        let request_key = self.unwrap_request_key(key.request, key.epoch, &key.bytes)?;
        let plaintext = serde_json::to_vec(value).map_err(|_| CryptoError::Encrypt)?;
        let aad = associated_data(purpose, key.request, None);
        encrypt(&request_key, &pad(plaintext), &aad)
    }

    pub(crate) fn decrypt_json<T: DeserializeOwned>(
        &self,
        key: &WrappedKey,
        purpose: &str,
        ciphertext: &[u8],
    ) -> Result<T, CryptoError> {
        let request_key = self.unwrap_request_key(key.request, key.epoch, &key.bytes)?;
        let aad = associated_data(purpose, key.request, None);
        let plaintext = decrypt(&request_key, ciphertext, &aad)?;
        // Discard the parser's error, which could quote the plaintext.
        serde_json::from_slice(&plaintext).map_err(|_| CryptoError::Decrypt)
    }

    /// Decrypts the accounts that a lookup found, with the identifiers' current names, and the
    /// details of each.
    pub(crate) fn decrypt_candidates(
        &self,
        key: &WrappedKey,
        ciphertext: &[u8],
    ) -> Result<(Vec<Identifiers>, Vec<AccountDetails>), CryptoError> {
        let stored: Vec<Identifiers> = self.decrypt_json(key, CANDIDATES_PURPOSE, ciphertext)?;
        let (mut accounts, details): (Vec<_>, Vec<_>) =
            stored.iter().map(AccountDetails::split).unzip();
        for account in &mut accounts {
            account.rename(&self.scheme().renames);
        }
        Ok((accounts, details))
    }

    /// Adds the keys of a step's erased rows to its evidence, encrypted. The ledger takes them out.
    pub fn attach_row_keys(
        &self,
        step: &ClaimedStep,
        keys: &Identifiers,
        evidence: &mut Evidence,
    ) -> Result<(), CryptoError> {
        let ciphertext = self.encrypt_json(&step.request_key(), ROW_KEYS, keys)?;
        evidence.record(Fact::EncryptedRowKeys(hex::encode(ciphertext)));
        Ok(())
    }

    /// Takes the keys that an earlier attempt attached out of a claimed step's evidence.
    pub fn detach_row_keys(
        &self,
        step: &ClaimedStep,
        evidence: &mut Evidence,
    ) -> Result<Identifiers, CryptoError> {
        let Some(attached) = evidence.remove(FactKind::EncryptedRowKeys) else {
            return Ok(Identifiers::default());
        };
        let ciphertext = attached.as_str().and_then(|text| hex::decode(text).ok());
        self.decrypt_json(
            &step.request_key(),
            ROW_KEYS,
            &ciphertext.ok_or(CryptoError::Decrypt)?,
        )
    }

    /// Hashes a user's input, so that the ledger can recognize a repeated call. Equal input for
    /// different requests has different hashes.
    pub(crate) fn hash_input(&self, request: Uuid, parts: &[&str]) -> KeyedHash {
        let request = request.to_string();
        let parts = std::iter::once(request.as_str()).chain(parts.iter().copied());
        self.keys(RELOAD_INTERVAL).digest("staff-input", parts)
    }
}
