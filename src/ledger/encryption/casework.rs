//! Encrypts the notes and corrected values that staff add to a privacy request, with the request's
//! own key.

use jiff::civil::Date;
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::{CryptoError, Keyring, RELOAD_INTERVAL, associated_data, decrypt, encrypt, pad};
use crate::types::KeyedHash;

/// A request's key as the ledger stores it: wrapped by the key of the day `epoch`.
pub(crate) struct WrappedKey {
    pub(crate) request: Uuid,
    pub(crate) epoch: Date,
    pub(crate) bytes: Vec<u8>,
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

    /// Hashes a user's input, so that the ledger can recognize a repeated call. Equal input for
    /// different requests has different hashes.
    pub(crate) fn hash_input(&self, request: Uuid, parts: &[&str]) -> KeyedHash {
        let request = request.to_string();
        let parts = std::iter::once(request.as_str()).chain(parts.iter().copied());
        self.keys(RELOAD_INTERVAL).digest("staff-input", parts)
    }
}
