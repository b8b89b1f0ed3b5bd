//! Compresses and encrypts an uploaded spreadsheet of privacy requests, or its import results, so
//! that the desk can carry it from page to page in a hidden form field.
//!
//! The payload is encrypted with the keys of the desk's `RightsWorkflow`, bound to one user, and
//! stored only in that user's page. Any desk replica can therefore decrypt it, none has to keep it,
//! and a browser's page cache holds no plaintext.

use std::io::Read as _;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domicile_ledger::encryption::Keyring;

/// Large enough for a spreadsheet plus the result columns.
const MAX_DECOMPRESSED_BYTES: u64 = 512 << 20;
/// A fast zstd level, because the user is waiting.
const COMPRESSION_LEVEL: i32 = 1;

#[derive(Clone, Copy, Debug)]
pub(super) enum PayloadKind {
    /// The file as it was uploaded.
    Spreadsheet,
    /// The spreadsheet with the result of each row.
    Results,
}

impl PayloadKind {
    /// Returns the string that binds a ciphertext to this kind of payload and to `user`.
    fn purpose(self, user: &str) -> String {
        let name = match self {
            Self::Spreadsheet => "table",
            Self::Results => "results",
        };
        format!("desk/{name}/{user}")
    }
}

/// Returns the payload in Base64. Fails if there is no encryption key for today.
pub(super) fn encrypt(
    keyring: &Keyring,
    kind: PayloadKind,
    user: &str,
    bytes: &[u8],
) -> anyhow::Result<String> {
    let compressed =
        zstd::encode_all(bytes, COMPRESSION_LEVEL).context("failed to compress the spreadsheet")?;
    let ciphertext = keyring.encrypt_token(&kind.purpose(user), &compressed)?;
    Ok(STANDARD.encode(ciphertext))
}

/// Reverses [`encrypt`]. Fails if the payload was made for another user or kind, or if its daily
/// key has expired.
pub(super) fn decrypt(
    keyring: &Keyring,
    kind: PayloadKind,
    user: &str,
    payload: &[u8],
) -> anyhow::Result<Vec<u8>> {
    let ciphertext = STANDARD
        .decode(payload)
        .context("the form data is not valid Base64")?;
    let compressed = keyring.decrypt_token(&kind.purpose(user), &ciphertext)?;
    let mut bytes = Vec::new();
    let decoder = zstd::Decoder::new(&compressed[..])?;
    decoder
        .take(MAX_DECOMPRESSED_BYTES)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}
