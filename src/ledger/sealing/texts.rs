//! Encrypts tokens that are sent to a client and later read back, such as cookies.
//!
//! A token is the date of its epoch key, followed by the ciphertext. It decrypts only for the
//! purpose for which it was encrypted.

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use uuid::Uuid;
use zeroize::Zeroizing;

use super::{FRESH, Keyring, SecrecyError, bound, decrypt, encrypt};

/// The length of a date such as `2026-12-05`.
const DAY: usize = 10;

impl Keyring {
    /// Encrypts a token with today's key. Fails if there is no such key.
    pub fn seal_text(&self, purpose: &str, text: &[u8]) -> Result<Vec<u8>, SecrecyError> {
        let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
        let keys = self.keys(FRESH);
        let (day, key) = keys.of_today(today).ok_or(SecrecyError::NoKey(today))?;
        let mut sealed = day.to_string().into_bytes();
        sealed.extend(encrypt(key, text, &place(purpose, day))?);
        Ok(sealed)
    }

    /// Decrypts a token. Fails if its epoch key is unavailable, or if it was modified or encrypted
    /// for another purpose.
    pub fn open_text(
        &self,
        purpose: &str,
        sealed: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, SecrecyError> {
        let (day, sealed) = sealed.split_at_checked(DAY).ok_or(SecrecyError::Sealed)?;
        let day: Option<Date> = std::str::from_utf8(day).ok().and_then(|d| d.parse().ok());
        let day = day.ok_or(SecrecyError::Sealed)?;
        let keys = self.keys(FRESH);
        let key = keys.epochs.get(&day).ok_or(SecrecyError::KeyGone(day))?;
        decrypt(key, sealed, &place(purpose, day))
    }
}

fn place(purpose: &str, day: Date) -> Vec<u8> {
    bound(&format!("text/{purpose}"), Uuid::nil(), Some(day))
}
