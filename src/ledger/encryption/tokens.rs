//! Encrypts tokens that a server sends to a client and later reads back, such as the web console's
//! cookies. It uses the same epoch keys (one key per day) that protect privacy requests.
//!
//! A token is the date of its epoch key, followed by the ciphertext. It decrypts only for the
//! purpose for which it was encrypted.

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use uuid::Uuid;
use zeroize::Zeroizing;

use super::{CryptoError, Keyring, RELOAD_INTERVAL, associated_data, decrypt, encrypt};
use crate::KeyedHash;

/// The length of a date such as `2026-12-05`.
const DATE_LEN: usize = 10;

impl Keyring {
    /// Hashes a portal session's token, code or mailbox. The first part names which.
    pub(crate) fn hash_for_verification(&self, parts: &[&str]) -> KeyedHash {
        let keys = self.keys(RELOAD_INTERVAL);
        keys.digest("verification", parts.iter().copied())
    }

    /// Encrypts a token with today's key. Fails if there is no such key.
    pub fn encrypt_token(&self, purpose: &str, plaintext: &[u8]) -> Result<Vec<u8>, CryptoError> {
        let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
        let keys = self.keys(RELOAD_INTERVAL);
        let (day, key) = keys
            .current_epoch_key(today)
            .ok_or(CryptoError::NoCurrentKey(today))?;
        let mut token = day.to_string().into_bytes();
        token.extend(encrypt(&key.cipher, plaintext, &token_aad(purpose, day))?);
        Ok(token)
    }

    /// Decrypts a token. Fails if its epoch key is unavailable, or if it was modified or encrypted
    /// for another purpose.
    pub fn decrypt_token(
        &self,
        purpose: &str,
        token: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, CryptoError> {
        let (day, token) = token
            .split_at_checked(DATE_LEN)
            .ok_or(CryptoError::Decrypt)?;
        let day: Option<Date> = std::str::from_utf8(day).ok().and_then(|d| d.parse().ok());
        let day = day.ok_or(CryptoError::Decrypt)?;
        let keys = self.keys(RELOAD_INTERVAL);
        let key = keys
            .epochs
            .get(&day)
            .ok_or(CryptoError::KeyUnavailable(day))?;
        decrypt(&key.cipher, token, &token_aad(purpose, day))
    }
}

fn token_aad(purpose: &str, day: Date) -> Vec<u8> {
    associated_data(&format!("text/{purpose}"), Uuid::nil(), Some(day))
}
