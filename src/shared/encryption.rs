//! Public-key encryption in the age format (<https://age-encryption.org/v1>), for example of
//! backups. The `age` tool can decrypt the output from version 1.3 on. In age's terms, a public key
//! is a recipient and a private key is an identity.
//!
//! The keys are post-quantum, because a file that is copied today could otherwise be decrypted long
//! after it should have become unreadable. Private keys never appear in errors or logs.

use std::io::{Read, Write};
use std::str::FromStr as _;
use std::sync::atomic::{AtomicUsize, Ordering};

use age::pq::{Identity, Recipient};
use age::secrecy::ExposeSecret as _;
use zeroize::Zeroizing;

/// An invalid key, or a failure to encrypt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    #[error("a backup key is not a valid age private key")]
    InvalidBackupKey,
    #[error("failed to parse an age private key")]
    InvalidPrivateKey,
    #[error("invalid age public key: {0}")]
    InvalidPublicKey(String),
    #[error("failed to encrypt: {0}")]
    Encrypt(String),
}

/// A failure to decrypt. The message is a sentence fragment ("is not ..."): callers put the file's
/// name before it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptionError {
    #[error("is not a valid age-encrypted file: {0}")]
    InvalidFile(String),
    #[error("is encrypted with a key that was not provided")]
    NoMatchingKey,
}

/// An age private key and its public key.
pub struct KeyPair {
    private: Zeroizing<String>,
    /// The public key (recipient), which starts with `age1pq1`.
    pub public: String,
}

impl KeyPair {
    /// Generates a random key pair.
    #[must_use]
    #[allow(clippy::new_without_default)]
    pub fn new() -> Self {
        let identity = Identity::generate();
        Self {
            private: Zeroizing::new(identity.to_string().expose_secret().to_owned()),
            public: identity.to_public().to_string(),
        }
    }

    /// Returns the private key as one line of text.
    #[must_use]
    pub fn private(&self) -> &str {
        &self.private
    }
}

/// Derives the public key from a private key.
pub fn derive_public_key(private: &str) -> Result<String, EncryptionError> {
    let identity =
        Identity::from_str(private.trim()).map_err(|_| EncryptionError::InvalidBackupKey)?;
    Ok(identity.to_public().to_string())
}

/// Returns a writer that encrypts to `recipient`. The caller must call `finish`, or the output
/// cannot be decrypted.
pub fn encrypting_writer<W: Write>(
    recipient: &str,
    output: W,
) -> Result<age::stream::StreamWriter<W>, EncryptionError> {
    let recipient = Recipient::from_str(recipient.trim())
        .map_err(|e| EncryptionError::InvalidPublicKey(e.to_string()))?;
    let recipients = std::iter::once(&recipient as &dyn age::Recipient);
    age::Encryptor::with_recipients(recipients)
        .map_err(|e| EncryptionError::Encrypt(e.to_string()))?
        .wrap_output(output)
        .map_err(|e| EncryptionError::Encrypt(e.to_string()))
}

/// Encrypts an in-memory buffer to `recipient`.
pub fn encrypt(recipient: &str, plaintext: &[u8]) -> Result<Vec<u8>, EncryptionError> {
    let mut ciphertext = Vec::with_capacity(plaintext.len() + 512);
    let mut writer = encrypting_writer(recipient, &mut ciphertext)?;
    writer
        .write_all(plaintext)
        .and_then(|()| writer.finish())
        .map_err(|e| EncryptionError::Encrypt(e.to_string()))?;
    Ok(ciphertext)
}

/// A set of private keys to try for decryption.
pub struct Keyring {
    identities: Vec<Identity>,
    /// Index of the key that matched last. It is tried first, because consecutive files usually
    /// have the same recipient.
    last_match: AtomicUsize,
}

impl Keyring {
    /// Parses the private keys. Fails if any of them is invalid.
    pub fn new<T: AsRef<str>>(
        private: impl IntoIterator<Item = T>,
    ) -> Result<Self, EncryptionError> {
        let identities = private.into_iter().map(|key| {
            Identity::from_str(key.as_ref().trim()).map_err(|_| EncryptionError::InvalidPrivateKey)
        });
        Ok(Self {
            identities: identities.collect::<Result<_, _>>()?,
            last_match: AtomicUsize::new(0),
        })
    }

    pub fn public_keys(&self) -> impl Iterator<Item = String> {
        self.identities
            .iter()
            .map(|key| key.to_public().to_string())
    }

    /// Returns a reader that decrypts `ciphertext`. Fails if it is not an age file or no key
    /// matches. Tampering surfaces as a read error.
    pub fn decrypt<R: Read>(
        &self,
        ciphertext: R,
    ) -> Result<age::stream::StreamReader<R>, DecryptionError> {
        let decryptor = age::Decryptor::new(ciphertext)
            .map_err(|e| DecryptionError::InvalidFile(e.to_string()))?;
        let last = self
            .last_match
            .load(Ordering::Relaxed)
            .min(self.identities.len());
        let (earlier, remaining) = self.identities.split_at(last);
        let matched_index = AtomicUsize::new(usize::MAX);
        let indexes = (last..self.identities.len()).chain(0..last);
        let candidates: Vec<TrackingIdentity<'_>> = remaining
            .iter()
            .chain(earlier)
            .zip(indexes)
            .map(|(key, index)| TrackingIdentity {
                key,
                index,
                matched_index: &matched_index,
            })
            .collect();
        let identities = candidates.iter().map(|key| key as &dyn age::Identity);
        let reader = decryptor
            .decrypt(identities)
            .map_err(|_| DecryptionError::NoMatchingKey)?;
        let matched_index = matched_index.load(Ordering::Relaxed);
        if matched_index != usize::MAX {
            self.last_match.store(matched_index, Ordering::Relaxed);
        }
        Ok(reader)
    }
}

/// Wraps a key to record its index if it matches.
struct TrackingIdentity<'a> {
    key: &'a Identity,
    index: usize,
    matched_index: &'a AtomicUsize,
}

impl age::Identity for TrackingIdentity<'_> {
    fn unwrap_stanza(
        &self,
        stanza: &age_core::format::Stanza,
    ) -> Option<Result<age_core::format::FileKey, age::DecryptError>> {
        let unwrapped = age::Identity::unwrap_stanza(self.key, stanza);
        if matches!(unwrapped, Some(Ok(_))) {
            self.matched_index.store(self.index, Ordering::Relaxed);
        }
        unwrapped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decrypts_with_any_key_and_remembers_last_match() {
        let pairs: Vec<KeyPair> = (0..3).map(|_| KeyPair::new()).collect();
        let keys = Keyring::new(pairs.iter().map(KeyPair::private)).unwrap();
        for (index, pair) in pairs.iter().enumerate() {
            assert_eq!(derive_public_key(pair.private()).unwrap(), pair.public);
            let ciphertext = encrypt(&pair.public, b"text").unwrap();
            let mut plaintext = String::new();
            keys.decrypt(&ciphertext[..])
                .unwrap()
                .read_to_string(&mut plaintext)
                .unwrap();
            assert_eq!(plaintext, "text");
            assert_eq!(keys.last_match.load(Ordering::Relaxed), index);
            let others = pairs.iter().filter(|other| other.public != pair.public);
            let others = Keyring::new(others.map(KeyPair::private)).unwrap();
            assert!(others.decrypt(&ciphertext[..]).is_err());
        }
        assert!(encrypt("age1x", b"").is_err());
    }
}
