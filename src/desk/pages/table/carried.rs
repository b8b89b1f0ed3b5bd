//! Compresses and encrypts a spreadsheet or its results for a hidden form field.
//!
//! The payload is encrypted with the workflow's keys, bound to one user, and stored only in that
//! user's page. Any replica can therefore decrypt it, none has to keep it, and a browser's page
//! cache holds no plaintext.

use std::io::Read as _;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domicile_ledger::sealing::Keyring;

/// Large enough for a spreadsheet plus the result columns.
const MOST: u64 = 512 << 20;
/// A fast zstd level, because the user is waiting.
const EFFORT: i32 = 1;

#[derive(Clone, Copy, Debug)]
pub(super) enum Thing {
    /// The file as it was uploaded.
    Table,
    /// The spreadsheet with the result of each row.
    Results,
}

impl Thing {
    fn purpose(self, user: &str) -> String {
        let what = match self {
            Self::Table => "table",
            Self::Results => "results",
        };
        format!("desk/{what}/{user}")
    }
}

/// Returns the payload in Base64. Fails if there is no encryption key for today.
pub(super) fn seal(
    keyring: &Keyring,
    thing: Thing,
    user: &str,
    bytes: &[u8],
) -> anyhow::Result<String> {
    let packed = zstd::encode_all(bytes, EFFORT).context("failed to compress the spreadsheet")?;
    let sealed = keyring.encrypt_token(&thing.purpose(user), &packed)?;
    Ok(STANDARD.encode(sealed))
}

/// Reverses [`encrypt`]. Fails if the payload was made for another user or kind, or if its daily
/// key has expired.
pub(super) fn open(
    keyring: &Keyring,
    thing: Thing,
    user: &str,
    carried: &[u8],
) -> anyhow::Result<Vec<u8>> {
    let sealed = STANDARD
        .decode(carried)
        .context("the form data is not valid Base64")?;
    let packed = keyring.decrypt_token(&thing.purpose(user), &sealed)?;
    let mut bytes = Vec::new();
    let unpacked = zstd::Decoder::new(&packed[..])?;
    unpacked.take(MOST).read_to_end(&mut bytes)?;
    Ok(bytes)
}
