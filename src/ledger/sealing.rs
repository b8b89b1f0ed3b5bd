//! Encrypts each request's personal data, and computes keyed hashes of identifiers.
//!
//! This is envelope encryption. Each request has its own key, which encrypts its identifiers, its
//! message and its export. The request key is stored next to the ciphertext, wrapped by the key of
//! the day of submission (the epoch key). Both ciphertexts are bound to the request ID, and are
//! deleted when the request closes. Remnants in the WAL, on standbys and in backups become
//! unreadable when the epoch key is destroyed.
//!
//! Errors and `Debug` output never contain a key or an identifier. This module zeroizes its own
//! buffers, but `ring` does not zeroize the keys that it holds.

mod pieces;
mod texts;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use uuid::Uuid;
use zeroize::Zeroizing;

use super::model::{Filing, Identifiers, Message};
use super::spelling::plain;
use super::types::{Hash, SealedFiling};
pub use pieces::PieceKey;

/// The length of every key, in bytes.
const KEY: usize = 32;
/// How long loaded keys are used before the key files are read again.
const FRESH: Duration = Duration::from_secs(1);
/// Plaintexts are padded to a multiple of this many bytes, so that a ciphertext's length reveals
/// little.
const BLOCK: usize = 64;
/// The first byte of every ciphertext.
const FORM: u8 = 1;
/// The name of the file that holds the HMAC key.
const HASH: &str = "hash";
/// The prefix of an epoch key's file name, which the date follows.
const EPOCH: &str = "epoch-";

/// A failure to encrypt or decrypt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecrecyError {
    /// There is no key for today. The operator creates the keys for today and tomorrow.
    #[error(
        "no encryption key is available for {0}; the operator adds a key for each day to the Secret that holds the workflow's keys"
    )]
    NoKey(Date),
    /// The key for this day was destroyed, or is not mounted in the pod yet.
    #[error(
        "the encryption key for {0} is not mounted in the pod: either it was destroyed, or the Secret update has not reached the pod \
         yet, which takes a minute or two"
    )]
    KeyGone(Date),
    /// The ciphertext was modified, belongs to another request, or was encrypted with another key.
    #[error(
        "failed to decrypt the request data: it was modified, belongs to another request, or was encrypted with a different key"
    )]
    Sealed,
    /// The system's random number generator failed, or the plaintext is too long.
    #[error("failed to encrypt the request data")]
    Encrypt,
}

/// A workflow's keys, reloaded periodically from a directory. Cheap to clone.
#[derive(Clone)]
pub struct Keyring {
    dir: PathBuf,
    known: Arc<Mutex<Known>>,
}

struct Known {
    keys: Arc<Keys>,
    read: Instant,
    /// The last reload error, so that it is logged only once.
    complaint: Option<String>,
}

struct Keys {
    hash: hmac::Key,
    epochs: BTreeMap<Date, LessSafeKey>,
}

/// Identifiers that are encrypted with a request key, and that key wrapped by an epoch key.
pub(crate) struct EncryptedIdentifiers {
    pub(crate) key_epoch: Date,
    pub(crate) wrapped_key: Vec<u8>,
    pub(crate) ciphertext: Vec<u8>,
}

impl std::fmt::Debug for Keyring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Keyring(..)")
    }
}

impl Keyring {
    /// Loads the key files `hash` and `epoch-YYYY-MM-DD` from `dir`. Later changes to the files
    /// take effect without a restart.
    ///
    /// Fails if `hash` is missing or a key is not 32 bytes long.
    pub fn read(dir: &Path) -> anyhow::Result<Self> {
        let keys = Arc::new(Keys::read(dir)?);
        Ok(Self {
            dir: dir.to_owned(),
            known: Arc::new(Mutex::new(Known {
                keys,
                read: Instant::now(),
                complaint: None,
            })),
        })
    }

    /// Returns the keys, reloading them first if they are older than `max_age`. Keeps the cached
    /// keys if the reload fails.
    fn keys(&self, fresh: Duration) -> Arc<Keys> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.read.elapsed() >= fresh {
            match Keys::read(&self.dir) {
                Ok(keys) => {
                    known.keys = Arc::new(keys);
                    known.complaint = None;
                }
                Err(e) => {
                    let words = format!("{e:#}");
                    if known.complaint.as_ref() != Some(&words) {
                        tracing::warn!(error = %words, "failed to reload the encryption keys; continuing with the keys already loaded");
                        known.complaint = Some(words);
                    }
                }
            }
            known.read = Instant::now();
        }
        known.keys.clone()
    }

    /// Returns the keys, reloading them first if the cache lacks this day's key.
    fn keys_with(&self, day: Date) -> Arc<Keys> {
        let keys = self.keys(FRESH);
        if keys.epochs.contains_key(&day) {
            keys
        } else {
            self.keys(Duration::ZERO)
        }
    }

    /// Encrypts a submission's personal data and hashes the values that the ledger compares. The
    /// caller computes the deadlines. Fails if there is no key for today.
    pub fn seal(
        &self,
        filing: &Filing,
        acknowledge_by: Option<Timestamp>,
        answer_by: Timestamp,
    ) -> Result<SealedFiling, SecrecyError> {
        let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
        self.seal_on(today, filing, acknowledge_by, answer_by)
    }

    fn seal_on(
        &self,
        today: Date,
        filing: &Filing,
        acknowledge_by: Option<Timestamp>,
        answer_by: Timestamp,
    ) -> Result<SealedFiling, SecrecyError> {
        let keys = self.keys_with(today);
        let (encrypted, own_key) =
            keys.encrypt_identifiers(filing.id, &filing.identifiers, today)?;
        let message = filing.message.as_ref().map(|message| {
            let text = padded(message.0.clone().into_bytes());
            encrypt(&own_key, &text, &bound("message", filing.id, None))
        });

        let identifiers = || filing.identifiers.iter();
        let hash = |(name, value): (&str, &str)| (name.to_owned(), keys.hash(name, value));
        let mention = |(name, value): (&str, &str)| half(keys.hash(name, &plain(value)));
        Ok(SealedFiling {
            id: filing.id,
            kind: filing.kind,
            regimes: filing.regimes.clone(),
            channel: filing.channel,
            received_at: filing.received_at,
            needs_approval: filing.needs_approval,
            reviewed: filing.reviewed,
            acknowledge_by,
            answer_by,
            subject: keys.subject(&filing.identifiers),
            idempotency: filing
                .idempotency_key
                .as_ref()
                .map(|k| keys.digest("idempotency", [k.as_str()])),
            content: keys.content(filing),
            key_epoch: encrypted.key_epoch,
            wrapped_key: encrypted.wrapped_key,
            sealed: encrypted.ciphertext,
            message: message.transpose()?,
            hashes: identifiers().map(hash).collect(),
            mentions: identifiers().map(mention).collect(),
        })
    }

    /// Encrypts only the [contact address](Identifiers::contact) among a request's identifiers,
    /// under a new key. [`Self::decrypt_identifiers`] decrypts it.
    pub(crate) fn encrypt_contact(
        &self,
        request: Uuid,
        identifiers: &Identifiers,
        today: Date,
    ) -> Result<EncryptedIdentifiers, SecrecyError> {
        let keys = self.keys_with(today);
        let (encrypted, _) = keys.encrypt_identifiers(request, &identifiers.contact(), today)?;
        Ok(encrypted)
    }

    /// Decrypts a request's identifiers. Fails if the epoch key is unavailable, or if the
    /// ciphertext was modified or belongs to another request.
    pub fn open(
        &self,
        request: Uuid,
        key_epoch: Date,
        wrapped_key: &[u8],
        sealed: &[u8],
    ) -> Result<Identifiers, SecrecyError> {
        let own_key = self.own_key(request, key_epoch, wrapped_key)?;
        let text = decrypt(&own_key, sealed, &bound("identifiers", request, None))?;
        // Discard the parser's error, which could quote the plaintext.
        serde_json::from_slice(&text).map_err(|_| SecrecyError::Sealed)
    }

    /// Decrypts the data subject's message. Fails like [`Self::decrypt_identifiers`].
    pub fn open_message(
        &self,
        request: Uuid,
        key_epoch: Date,
        wrapped_key: &[u8],
        sealed: &[u8],
    ) -> Result<Message, SecrecyError> {
        let own_key = self.own_key(request, key_epoch, wrapped_key)?;
        let text = decrypt(&own_key, sealed, &bound("message", request, None))?;
        let text = std::str::from_utf8(&text).map_err(|_| SecrecyError::Sealed)?;
        Ok(Message(text.trim_end().to_owned()))
    }

    fn own_key(
        &self,
        request: Uuid,
        key_epoch: Date,
        wrapped_key: &[u8],
    ) -> Result<LessSafeKey, SecrecyError> {
        let keys = self.keys_with(key_epoch);
        let epoch_key = keys
            .epochs
            .get(&key_epoch)
            .ok_or(SecrecyError::KeyGone(key_epoch))?;
        let own = decrypt(
            epoch_key,
            wrapped_key,
            &bound("key", request, Some(key_epoch)),
        )?;
        key(&own).ok_or(SecrecyError::Sealed)
    }

    /// Returns the keyed hash of one identifier, as stored in `ledger.erased`. The value is not
    /// normalized, so the hash is case-sensitive.
    #[must_use]
    pub fn hash(&self, name: &str, value: &str) -> Hash {
        self.keys(FRESH).hash(name, value)
    }

    /// Returns the days for which a key is available.
    #[must_use]
    pub fn epochs(&self) -> Vec<Date> {
        self.keys(FRESH).epochs.keys().copied().collect()
    }
}

impl Keys {
    fn read(dir: &Path) -> anyhow::Result<Self> {
        let entries =
            std::fs::read_dir(dir).with_context(|| format!("failed to read {}", dir.display()))?;
        let mut epochs = BTreeMap::new();
        for entry in entries {
            let name = entry
                .with_context(|| format!("failed to read {}", dir.display()))?
                .file_name();
            let Some(day) = name.to_str().and_then(|n| n.strip_prefix(EPOCH)) else {
                continue;
            };
            let path = dir.join(&name);
            let day: Date = day.parse().ok().with_context(|| {
                format!(
                    "key file {} has an invalid name: expected epoch-YYYY-MM-DD",
                    path.display()
                )
            })?;
            // The file was removed after the listing, because the kubelet swaps all files at once.
            let Some(bytes) = read_key(&path)? else {
                continue;
            };
            let key = key(&bytes[..]).with_context(|| {
                format!("key file {} is not a valid AES-256 key", path.display())
            })?;
            epochs.insert(day, key);
        }
        let path = dir.join(HASH);
        let Some(bytes) = read_key(&path)? else {
            bail!("key file {} does not exist", path.display());
        };
        Ok(Self {
            hash: hmac::Key::new(hmac::HMAC_SHA256, &bytes[..]),
            epochs,
        })
    }

    /// Returns today's key. Falls back to tomorrow's, because the local clock may be behind, and
    /// then to yesterday's, because the operator may be late.
    ///
    /// Older keys are never used: an unused key is destroyed when it is two days old, and a
    /// submission in flight does not count as a use yet.
    fn of_today(&self, today: Date) -> Option<(Date, &LessSafeKey)> {
        [Ok(today), today.tomorrow(), today.yesterday()]
            .into_iter()
            .filter_map(Result::ok)
            .find_map(|day| self.epochs.get(&day).map(|key| (day, key)))
    }

    /// Encrypts identifiers under a new key, which is wrapped by today's key and also returned.
    fn encrypt_identifiers(
        &self,
        request: Uuid,
        identifiers: &Identifiers,
        today: Date,
    ) -> Result<(EncryptedIdentifiers, LessSafeKey), SecrecyError> {
        let (key_epoch, epoch_key) = self.of_today(today).ok_or(SecrecyError::NoKey(today))?;
        let mut own = Zeroizing::new([0_u8; KEY]);
        SystemRandom::new()
            .fill(&mut own[..])
            .map_err(|_| SecrecyError::Encrypt)?;
        let own_key = key(&own[..]).ok_or(SecrecyError::Encrypt)?;
        let text = serde_json::to_vec(identifiers).map_err(|_| SecrecyError::Encrypt)?;
        let encrypted = EncryptedIdentifiers {
            key_epoch,
            wrapped_key: encrypt(epoch_key, &own[..], &bound("key", request, Some(key_epoch)))?,
            ciphertext: encrypt(
                &own_key,
                &padded(text),
                &bound("identifiers", request, None),
            )?,
        };
        Ok((encrypted, own_key))
    }

    fn hash(&self, name: &str, value: &str) -> Hash {
        self.digest("identifier", [name, value])
    }

    fn subject(&self, identifiers: &Identifiers) -> Hash {
        let parts = identifiers.iter().flat_map(|(name, value)| [name, value]);
        self.digest("subject", parts)
    }

    /// Hashes the kind, channel, laws, approval flag, identifiers and message. The time of receipt
    /// is excluded, so that a later retry has the same hash.
    fn content(&self, filing: &Filing) -> Hash {
        let mut regimes: Vec<String> = filing.regimes.iter().map(super::word).collect();
        regimes.sort();
        regimes.dedup();
        let head = [
            super::word(&filing.kind),
            super::word(&filing.channel),
            regimes.join(","),
        ];
        // Included only if set, so that the hashes of submissions that predate this flag do not
        // change.
        let approval = filing.needs_approval.then_some("needs-approval");
        let message = filing.message.as_ref().map(|m| ["message:", &m.0]);
        let identifiers = filing.identifiers.iter();
        let identifiers = identifiers.flat_map(|(name, value)| [name, value]);
        let head = head.iter().map(String::as_str).chain(approval);
        let all = head.chain(identifiers).chain(message.into_iter().flatten());
        self.digest("content", all)
    }

    /// Computes an HMAC over the parts. Each part is length-prefixed, so that different lists never
    /// have the same encoding. `purpose` provides domain separation.
    fn digest<'a>(&self, purpose: &'a str, parts: impl IntoIterator<Item = &'a str>) -> Hash {
        let mut context = hmac::Context::with_key(&self.hash);
        for part in std::iter::once(purpose).chain(parts) {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part.as_bytes());
        }
        let mut hash = [0; 32];
        hash.copy_from_slice(context.sign().as_ref());
        hash
    }
}

fn half(hash: Hash) -> [u8; 16] {
    let mut half = [0; 16];
    half.copy_from_slice(hash.split_at(16).0);
    half
}

/// Reads a key file. Returns `None` if the file does not exist.
fn read_key(path: &Path) -> anyhow::Result<Option<Zeroizing<Vec<u8>>>> {
    let bytes = domicile_shared::files::read_bounded(path, 4096)
        .with_context(|| format!("failed to read {}", path.display()))?
        .map(Zeroizing::new);
    if let Some(bytes) = &bytes {
        ensure!(
            bytes.len() == KEY,
            "key file {} has {} bytes, but must have exactly {KEY} raw bytes (not base64 or hex)",
            path.display(),
            bytes.len()
        );
    }
    Ok(bytes)
}

/// Pads with trailing spaces, which are insignificant in JSON and at the end of a message.
fn padded(text: Vec<u8>) -> Zeroizing<Vec<u8>> {
    let mut text = Zeroizing::new(text);
    let length = text.len().next_multiple_of(BLOCK);
    text.resize(length, b' ');
    text
}

fn key(bytes: &[u8]) -> Option<LessSafeKey> {
    UnboundKey::new(&AES_256_GCM, bytes)
        .ok()
        .map(LessSafeKey::new)
}

/// Builds the associated data (AAD) that binds a ciphertext to its purpose and request, and a
/// wrapped key also to its epoch.
fn bound(purpose: &str, request: Uuid, epoch: Option<Date>) -> Vec<u8> {
    let day = epoch.map(|e| e.to_string()).unwrap_or_default();
    [
        b"domicile.dev/rights/1/",
        purpose.as_bytes(),
        b"/",
        day.as_bytes(),
        b"/",
        request.as_bytes(),
    ]
    .concat()
}

/// Encrypts with AES-256-GCM. The output is the format version, nonce, ciphertext and tag.
///
/// Random nonces are safe here: an epoch key would have to wrap four billion keys before a
/// collision became a concern, and a request key is used only a few thousand times.
fn encrypt(key: &LessSafeKey, text: &[u8], bound: &[u8]) -> Result<Vec<u8>, SecrecyError> {
    let mut nonce = [0; NONCE_LEN];
    SystemRandom::new()
        .fill(&mut nonce)
        .map_err(|_| SecrecyError::Encrypt)?;
    let mut out = Vec::with_capacity(1 + NONCE_LEN + text.len() + AES_256_GCM.tag_len());
    out.push(FORM);
    out.extend_from_slice(&nonce);
    let mut bytes = Zeroizing::new(text.to_vec());
    let tag = key
        .seal_in_place_separate_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(bound),
            &mut bytes,
        )
        .map_err(|_| SecrecyError::Encrypt)?;
    out.extend_from_slice(&bytes);
    out.extend_from_slice(tag.as_ref());
    Ok(out)
}

fn decrypt(
    key: &LessSafeKey,
    encrypted: &[u8],
    bound: &[u8],
) -> Result<Zeroizing<Vec<u8>>, SecrecyError> {
    let rest = encrypted
        .strip_prefix(&[FORM])
        .ok_or(SecrecyError::Sealed)?;
    let (nonce, rest) = rest
        .split_at_checked(NONCE_LEN)
        .ok_or(SecrecyError::Sealed)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| SecrecyError::Sealed)?;
    let mut bytes = Zeroizing::new(rest.to_vec());
    let length = key
        .open_in_place(nonce, Aad::from(bound), &mut bytes)
        .map_err(|_| SecrecyError::Sealed)?
        .len();
    bytes.truncate(length);
    Ok(bytes)
}

#[cfg(test)]
mod tests;
