//! The hashes of legal holds, and the rewrapping of keys that outlive their daily key.

use jiff::civil::Date;
use uuid::{Builder, Uuid};

use super::{
    CryptoError, Keyring, RELOAD_INTERVAL, WrappedKey, associated_data, encrypt, truncate_hash,
};
use crate::key_pins::KeyFingerprint;
use domicile_requests::model::Identifiers;

impl Keyring {
    /// Returns the same ID each time that a user repeats an idempotency key.
    pub(crate) fn derive_hold_id(&self, actor: &str, idempotency_key: &str) -> Uuid {
        let hash = self
            .keys(RELOAD_INTERVAL)
            .digest("hold-id", [actor, idempotency_key]);
        Builder::from_custom_bytes(truncate_hash(hash)).into_uuid()
    }

    /// Returns the search hashes of the values as written, and the fingerprint of their key.
    pub(crate) fn hash_spellings(&self, spellings: &Identifiers) -> (Vec<Vec<u8>>, KeyFingerprint) {
        let (keys, scheme) = (self.keys(RELOAD_INTERVAL), self.scheme());
        let mut hashes = Vec::new();
        for (name, value) in spellings.iter() {
            // Open requests may predate a rename.
            let names = scheme.names_of_value(name, value).into_iter();
            hashes.extend(names.map(|name| truncate_hash(keys.hash(name, value)).to_vec()));
        }
        (hashes, keys.hash_fingerprint)
    }

    /// Wraps a key with today's key, whose fingerprint it also returns. All ciphertexts stay valid.
    pub(crate) fn rewrap(
        &self,
        key: &WrappedKey,
        today: Date,
    ) -> Result<(WrappedKey, KeyFingerprint), CryptoError> {
        let request = key.request;
        let plaintext = self.unwrap_key_bytes(request, key.epoch, &key.bytes)?;
        let keys = self.keys_for_day(today);
        let (epoch, epoch_key) = keys
            .current_epoch_key(today)
            .ok_or(CryptoError::NoCurrentKey(today))?;
        let bytes = encrypt(
            &epoch_key.cipher,
            &plaintext,
            &associated_data("key", request, Some(epoch)),
        )?;
        Ok((
            WrappedKey {
                request,
                epoch,
                bytes,
            },
            epoch_key.fingerprint,
        ))
    }
}
