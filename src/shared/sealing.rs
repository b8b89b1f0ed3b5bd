//! Public-key encryption in the age format (<https://age-encryption.org/v1>), which the `age` tool
//! can decrypt from version 1.3 on.
//!
//! The keys are post-quantum, because a file that is copied today could otherwise be decrypted long
//! after it should have become unreadable. Private keys never appear in errors or logs.

use std::io::{Read, Write};
use std::str::FromStr as _;
use std::sync::atomic::{AtomicUsize, Ordering};

use age::pq::{Identity, Recipient};
use age::secrecy::ExposeSecret as _;
use zeroize::Zeroizing;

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
pub fn public_half(private: &str) -> Result<String, String> {
    let identity = Identity::from_str(private.trim());
    let identity =
        identity.map_err(|_| "a backup key is not a valid age private key".to_owned())?;
    Ok(identity.to_public().to_string())
}

/// Returns a writer that encrypts to `recipient`. The caller must call `finish`, or the output
/// cannot be decrypted.
pub fn sealing<W: Write>(recipient: &str, to: W) -> Result<age::stream::StreamWriter<W>, String> {
    let recipient = Recipient::from_str(recipient.trim());
    let recipient = recipient.map_err(|why| format!("invalid age public key: {why}"))?;
    let all = std::iter::once(&recipient as &dyn age::Recipient);
    let encryptor = age::Encryptor::with_recipients(all);
    let encryptor = encryptor.map_err(|e| format!("failed to encrypt: {e}"))?;
    encryptor
        .wrap_output(to)
        .map_err(|e| format!("failed to encrypt: {e}"))
}

/// Encrypts an in-memory buffer to `recipient`.
pub fn seal(recipient: &str, plain: &[u8]) -> Result<Vec<u8>, String> {
    let mut sealed = Vec::with_capacity(plain.len() + 512);
    let mut writer = sealing(recipient, &mut sealed)?;
    let written = writer.write_all(plain).and_then(|()| writer.finish());
    written.map_err(|e| format!("failed to encrypt: {e}"))?;
    Ok(sealed)
}

/// A set of private keys to try for decryption.
pub struct Keys {
    all: Vec<Identity>,
    /// Index of the key that matched last. It is tried first, because consecutive files usually
    /// have the same recipient.
    last: AtomicUsize,
}

impl Keys {
    /// Parses the private keys. Fails if any of them is invalid.
    pub fn new<T: AsRef<str>>(private: impl IntoIterator<Item = T>) -> Result<Self, String> {
        let all = private.into_iter().map(|key| {
            let identity = Identity::from_str(key.as_ref().trim());
            identity.map_err(|_| "failed to parse an age private key".to_owned())
        });
        Ok(Self {
            all: all.collect::<Result<_, _>>()?,
            last: AtomicUsize::new(0),
        })
    }

    pub fn public(&self) -> impl Iterator<Item = String> {
        self.all.iter().map(|key| key.to_public().to_string())
    }

    /// Returns a reader that decrypts `ciphertext`. Fails if it is not an age file or no key
    /// matches. Tampering surfaces as a read error.
    pub fn open<R: Read>(&self, sealed: R) -> Result<age::stream::StreamReader<R>, String> {
        let decryptor = age::Decryptor::new(sealed)
            .map_err(|e| format!("is not a valid age-encrypted file: {e}"))?;
        let last = self.last.load(Ordering::Relaxed).min(self.all.len());
        let (before, from) = self.all.split_at(last);
        let found = AtomicUsize::new(usize::MAX);
        let numbers = (last..self.all.len()).chain(0..last);
        let tried: Vec<Tried<'_>> = from
            .iter()
            .chain(before)
            .zip(numbers)
            .map(|(key, number)| Tried {
                key,
                number,
                found: &found,
            })
            .collect();
        let all = tried.iter().map(|key| key as &dyn age::Identity);
        let opened = decryptor
            .decrypt(all)
            .map_err(|_| "is encrypted with a key that was not provided".to_owned())?;
        let found = found.load(Ordering::Relaxed);
        if found != usize::MAX {
            self.last.store(found, Ordering::Relaxed);
        }
        Ok(opened)
    }
}

/// Wraps a key to record its index if it matches.
struct Tried<'a> {
    key: &'a Identity,
    number: usize,
    found: &'a AtomicUsize,
}

impl age::Identity for Tried<'_> {
    fn unwrap_stanza(
        &self,
        stanza: &age_core::format::Stanza,
    ) -> Option<Result<age_core::format::FileKey, age::DecryptError>> {
        let unwrapped = age::Identity::unwrap_stanza(self.key, stanza);
        if matches!(unwrapped, Some(Ok(_))) {
            self.found.store(self.number, Ordering::Relaxed);
        }
        unwrapped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_of_the_keys_opens_and_the_last_is_tried_first() {
        let pairs: Vec<KeyPair> = (0..3).map(|_| KeyPair::new()).collect();
        let keys = Keys::new(pairs.iter().map(KeyPair::private)).unwrap();
        for (number, pair) in pairs.iter().enumerate() {
            assert_eq!(public_half(pair.private()).unwrap(), pair.public);
            let sealed = seal(&pair.public, b"text").unwrap();
            let mut plain = String::new();
            keys.open(&sealed[..])
                .unwrap()
                .read_to_string(&mut plain)
                .unwrap();
            assert_eq!(plain, "text");
            assert_eq!(keys.last.load(Ordering::Relaxed), number);
            let others = pairs.iter().filter(|other| other.public != pair.public);
            let others = Keys::new(others.map(KeyPair::private)).unwrap();
            assert!(others.open(&sealed[..]).is_err());
        }
        assert!(seal("age1x", b"").is_err());
    }
}
