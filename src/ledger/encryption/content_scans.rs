//! Encrypts the row keys of a content scan. A finding can outlast every daily key, so its key is derived from
//! the hash key.

use ring::aead::LessSafeKey;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{CryptoError, Keyring, RELOAD_INTERVAL, aes_key, decrypt, encrypt, pad};
use crate::KeyedHash;

impl Keyring {
    /// Returns a function like [`Self::hash`] that takes no lock, for hashing millions of values.
    pub fn hasher(&self) -> impl Fn(&str, &str) -> KeyedHash + Sync + use<> {
        let keys = self.keys(RELOAD_INTERVAL);
        move |name, value| keys.hash(name, value)
    }

    fn scan_key(&self, target: &str) -> Option<LessSafeKey> {
        aes_key(
            &self
                .keys(RELOAD_INTERVAL)
                .digest("content-scan-key", [target]),
        )
    }

    pub(crate) fn encrypt_scan_data(
        &self,
        target: &str,
        value: &impl Serialize,
    ) -> Result<Vec<u8>, CryptoError> {
        let (key, plaintext) = self
            .scan_key(target)
            .zip(serde_json::to_vec(value).ok())
            .ok_or(CryptoError::Encrypt)?;
        encrypt(&key, &pad(plaintext), &[])
    }

    pub(crate) fn decrypt_scan_data<T: DeserializeOwned>(
        &self,
        target: &str,
        ciphertext: &[u8],
    ) -> Option<T> {
        serde_json::from_slice(&decrypt(&self.scan_key(target)?, ciphertext, &[]).ok()?).ok()
    }
}
