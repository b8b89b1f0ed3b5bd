//! Encrypts the personal data of each privacy request before it is stored in the ledger. Also
//! computes keyed hashes (HMACs) of identifiers, such as email addresses, so that the ledger can
//! compare them without seeing them.
//!
//! This is envelope encryption. Each request has its own key, which encrypts its identifiers, its
//! message and its export. The request key is stored next to the ciphertext, wrapped by the key of
//! the day of submission (the epoch key). The wrapped key and the ciphertext are bound to the
//! request ID, and are deleted when the request closes. Remnants in the WAL, on standbys and in
//! backups become unreadable when the epoch key is destroyed.
//!
//! Errors and `Debug` output never contain a key or an identifier. This module zeroizes its own
//! buffers, but `ring` does not zeroize the keys that it holds.
//!
//! - `casework`: encrypts notes and corrected values with the request key
//! - `chunks`: encrypts the chunks of an export with the request key
//! - `legal_holds`: hashes the identifiers of holds, and rewraps keys
//! - `subjects`: hashes that relate the requests of one data subject
//! - `tokens`: encrypts tokens, such as the web console's cookies, with an epoch key

mod casework;
mod chunks;
mod content_scans;
mod legal_holds;
mod subjects;
mod tokens;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use domicile_api::rights_targets::OptOutPurpose;
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use uuid::Uuid;
use zeroize::Zeroizing;

use super::json::variant_name;
use super::key_pins::{KeyFingerprint, fingerprint};
use super::{EncryptedSubmission, KeyedHash};
pub(crate) use casework::WrappedKey;
pub use chunks::ChunkKey;
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_requests::identifier_variants::{fold, normalize};
use domicile_requests::model::{Identifiers, SubjectMessage, Submission};
use domicile_requests::notices::Recipient;
use domicile_requests::workflow_file::Workflow;

/// The length of every key, in bytes.
const KEY_LEN: usize = 32;
/// How long loaded keys are used before the key files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Binds the ciphertext of a request's or a hold's identifiers to its use.
pub(crate) const IDENTIFIERS_PURPOSE: &str = "identifiers";
/// Binds the ciphertext of the candidate accounts to its use.
pub(crate) const CANDIDATES_PURPOSE: &str = "candidates";
/// Plaintexts are padded to a multiple of this many bytes, so that a ciphertext's length reveals
/// little.
const PADDING_BLOCK_LEN: usize = 64;
/// The first byte of every ciphertext.
const FORMAT_VERSION: u8 = 1;
/// The name of the file that holds the HMAC key.
const HASH_KEY_FILE: &str = "hash";
/// The prefix of an epoch key's file name, which the date follows.
const EPOCH_FILE_PREFIX: &str = "epoch-";

/// A failure to encrypt or decrypt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CryptoError {
    /// There is no key for today. The operator creates the keys for today and tomorrow.
    #[error(
        "no encryption key is available for {0}; the operator adds a key for each day to the Secret that holds the workflow's keys"
    )]
    NoCurrentKey(Date),
    /// The key for this day was destroyed, or is not mounted in the pod yet.
    #[error(
        "the encryption key for {0} is not mounted in the pod: either it was destroyed, or the Secret update has not reached the pod \
         yet, which takes a minute or two"
    )]
    KeyUnavailable(Date),
    /// The ciphertext was modified, belongs to another request, or was encrypted with another key.
    #[error(
        "failed to decrypt the request data: it was modified, belongs to another request, or was encrypted with a different key"
    )]
    Decrypt,
    /// The system's random number generator failed, or the plaintext is too long.
    #[error("failed to encrypt the request data")]
    Encrypt,
}

/// The HMAC key and the daily epoch keys of one `RightsWorkflow`, reloaded periodically from a
/// directory. Cheap to clone.
#[derive(Clone)]
pub struct Keyring {
    dir: PathBuf,
    cache: Arc<Mutex<KeyCache>>,
}

struct KeyCache {
    keys: Arc<KeySet>,
    scheme: Arc<IdentifierScheme>,
    loaded_at: Instant,
    /// The last reload error, so that it is logged only once.
    last_error: Option<String>,
}

struct KeySet {
    /// The key for all keyed hashes.
    hash: hmac::Key,
    hash_fingerprint: KeyFingerprint,
    /// The key of each day (UTC), which wraps that day's request keys.
    epochs: BTreeMap<Date, EpochKey>,
}

struct EpochKey {
    cipher: LessSafeKey,
    fingerprint: KeyFingerprint,
}

/// Identifiers that are encrypted with a request key, and that key wrapped by an epoch key.
pub(crate) struct EncryptedIdentifiers {
    pub(crate) key_epoch: Date,
    pub(crate) epoch_fingerprint: KeyFingerprint,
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
    pub fn load(dir: &Path) -> anyhow::Result<Self> {
        let keys = Arc::new(KeySet::load(dir)?);
        Ok(Self {
            dir: dir.to_owned(),
            cache: Arc::new(Mutex::new(KeyCache {
                keys,
                scheme: Arc::default(),
                loaded_at: Instant::now(),
                last_error: None,
            })),
        })
    }

    /// Makes this keyring and its clones follow the workflow's use of identifiers.
    pub fn configure(&self, workflow: &Workflow) {
        let scheme = Arc::new(IdentifierScheme::new(workflow));
        self.cache
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .scheme = scheme;
    }

    #[must_use]
    pub fn scheme(&self) -> Arc<IdentifierScheme> {
        let cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        cache.scheme.clone()
    }

    /// Returns the keys, reloading them first if they are older than `max_age`. Keeps the cached
    /// keys if the reload fails.
    fn keys(&self, max_age: Duration) -> Arc<KeySet> {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.loaded_at.elapsed() >= max_age {
            match KeySet::load(&self.dir) {
                Ok(keys) => {
                    cache.keys = Arc::new(keys);
                    cache.last_error = None;
                }
                Err(e) => {
                    let message = format!("{e:#}");
                    if cache.last_error.as_ref() != Some(&message) {
                        tracing::warn!(error = %message, "failed to reload the encryption keys; continuing with the keys already loaded");
                        cache.last_error = Some(message);
                    }
                }
            }
            cache.loaded_at = Instant::now();
        }
        cache.keys.clone()
    }

    /// Returns the keys, reloading them first if the cache lacks this day's key.
    fn keys_for_day(&self, day: Date) -> Arc<KeySet> {
        let keys = self.keys(RELOAD_INTERVAL);
        if keys.epochs.contains_key(&day) {
            keys
        } else {
            self.keys(Duration::ZERO)
        }
    }

    /// Encrypts a submission's personal data and hashes the values that the ledger compares. The
    /// caller computes the deadlines. Fails if there is no key for today.
    pub fn encrypt_submission(
        &self,
        submission: &Submission,
        acknowledge_by: Option<Timestamp>,
        answer_by: Timestamp,
    ) -> Result<EncryptedSubmission, CryptoError> {
        let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
        self.encrypt_submission_on(today, submission, acknowledge_by, answer_by)
    }

    fn encrypt_submission_on(
        &self,
        today: Date,
        submission: &Submission,
        acknowledge_by: Option<Timestamp>,
        answer_by: Timestamp,
    ) -> Result<EncryptedSubmission, CryptoError> {
        let keys = self.keys_for_day(today);
        let (encrypted, request_key) =
            keys.encrypt_identifiers(submission.id, &submission.identifiers, today)?;
        let message = submission.message.as_ref().map(|message| {
            let plaintext = pad(message.0.clone().into_bytes());
            encrypt(
                &request_key,
                &plaintext,
                &associated_data("message", submission.id, None),
            )
        });

        let identifiers = || submission.identifiers.iter();
        let hash = |(name, value): (&str, &str)| (name.to_owned(), keys.hash(name, value));
        let search_hash =
            |(name, value): (&str, &str)| truncate_hash(keys.hash(name, &normalize(value)));
        let scheme = self.scheme();
        let folded_hashes = identifiers()
            .flat_map(|(name, value)| hold_forms(&scheme, name, value))
            .map(|(name, form)| truncate_hash(keys.hash(name, &form)));
        let mut options = submission.options.to_json();
        let canonical_hashes = Vec::from_iter(identifiers().filter_map(|(name, value)| {
            let canonical = scheme.canonical(name, value)?;
            Some(hex::encode(truncate_hash(keys.hash(name, &canonical))))
        }));
        if !canonical_hashes.is_empty() {
            options.insert("spellings".to_owned(), canonical_hashes.into());
        }
        if let Some(recipient) = &submission.options.recipient {
            // In the format of identifiers, because it becomes the closed request's contact address.
            let contact = serde_json::json!({ Recipient::IDENTIFIER: recipient.as_str() });
            let context = associated_data(IDENTIFIERS_PURPOSE, submission.id, None);
            let ciphertext = encrypt(
                &request_key,
                &pad(contact.to_string().into_bytes()),
                &context,
            )?;
            options.insert("recipient".to_owned(), hex::encode(ciphertext).into());
        }
        let canonical = scheme.canonical_identifiers(&submission.identifiers);
        // A browser sends its signal on every visit, so a signal's content is part of its key, in any
        // spelling.
        let content_hash = match submission.options.source {
            Some(_) => keys.content_hash(submission, &canonical),
            None => keys.content_hash(submission, &submission.identifiers),
        };
        let signal = submission.options.source.map(|_| hex::encode(content_hash));
        Ok(EncryptedSubmission {
            options,
            id: submission.id,
            kind: submission.kind,
            regimes: submission.regimes.clone(),
            channel: submission.channel,
            received_at: submission.received_at,
            needs_approval: submission.needs_approval,
            review_if_no_match: submission.review_if_no_match,
            acknowledge_by,
            answer_by,
            subject_hash: keys.subject_hash(&canonical, submission.options.recipient.as_ref()),
            subject_keys: self.subject_keys(&submission.identifiers),
            may_repeat: false,
            repeats_only_own: false,
            submitter: None,
            idempotency_hash: submission.idempotency_key.as_ref().map(|k| {
                keys.digest(
                    "idempotency",
                    std::iter::once(k.as_str()).chain(signal.as_deref()),
                )
            }),
            content_hash,
            key_fingerprints: [keys.hash_fingerprint, encrypted.epoch_fingerprint],
            key_epoch: encrypted.key_epoch,
            wrapped_key: encrypted.wrapped_key,
            ciphertext: encrypted.ciphertext,
            message: message.transpose()?,
            hashes: identifiers().map(hash).collect(),
            search_hashes: identifiers().map(search_hash).collect(),
            folded_hashes: Vec::from_iter(folded_hashes),
        })
    }

    /// Encrypts only the [contact address](Identifiers::contact) among a request's identifiers,
    /// under a new key. [`Self::decrypt_identifiers`] decrypts it.
    pub(crate) fn encrypt_contact(
        &self,
        request: Uuid,
        identifiers: &Identifiers,
        today: Date,
    ) -> Result<EncryptedIdentifiers, CryptoError> {
        self.encrypt_under_new_key(request, &identifiers.contact(), today)
    }

    pub(crate) fn encrypt_under_new_key(
        &self,
        owner: Uuid,
        identifiers: &Identifiers,
        today: Date,
    ) -> Result<EncryptedIdentifiers, CryptoError> {
        let (encrypted, _) =
            self.keys_for_day(today)
                .encrypt_identifiers(owner, identifiers, today)?;
        Ok(encrypted)
    }

    /// Decrypts a request's identifiers, and gives them their current names. Fails if the epoch key is
    /// unavailable, or if the ciphertext was modified or belongs to another request.
    pub fn decrypt_identifiers(
        &self,
        request: Uuid,
        key_epoch: Date,
        wrapped_key: &[u8],
        ciphertext: &[u8],
    ) -> Result<Identifiers, CryptoError> {
        let request_key = self.unwrap_request_key(request, key_epoch, wrapped_key)?;
        let plaintext = decrypt(
            &request_key,
            ciphertext,
            &associated_data(IDENTIFIERS_PURPOSE, request, None),
        )?;
        // Discard the parser's error, which could quote the plaintext.
        let mut identifiers: Identifiers =
            serde_json::from_slice(&plaintext).map_err(|_| CryptoError::Decrypt)?;
        identifiers.rename(&self.scheme().renames);
        Ok(identifiers)
    }

    /// Decrypts the data subject's message. Fails like [`Self::decrypt_identifiers`].
    pub fn decrypt_message(
        &self,
        request: Uuid,
        key_epoch: Date,
        wrapped_key: &[u8],
        ciphertext: &[u8],
    ) -> Result<SubjectMessage, CryptoError> {
        let request_key = self.unwrap_request_key(request, key_epoch, wrapped_key)?;
        let plaintext = decrypt(
            &request_key,
            ciphertext,
            &associated_data("message", request, None),
        )?;
        let plaintext = std::str::from_utf8(&plaintext).map_err(|_| CryptoError::Decrypt)?;
        Ok(SubjectMessage(plaintext.trim_end().to_owned()))
    }

    fn unwrap_request_key(
        &self,
        request: Uuid,
        key_epoch: Date,
        wrapped_key: &[u8],
    ) -> Result<LessSafeKey, CryptoError> {
        aes_key(&self.unwrap_key_bytes(request, key_epoch, wrapped_key)?)
            .ok_or(CryptoError::Decrypt)
    }

    fn unwrap_key_bytes(
        &self,
        request: Uuid,
        key_epoch: Date,
        wrapped_key: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, CryptoError> {
        let keys = self.keys_for_day(key_epoch);
        let epoch_key = keys
            .epochs
            .get(&key_epoch)
            .ok_or(CryptoError::KeyUnavailable(key_epoch))?;
        decrypt(
            &epoch_key.cipher,
            wrapped_key,
            &associated_data("key", request, Some(key_epoch)),
        )
    }

    /// Returns the keyed hash of one identifier, as stored in `ledger.erased`. The value is not
    /// normalized, so the hash is case-sensitive.
    #[must_use]
    pub fn hash(&self, name: &str, value: &str) -> KeyedHash {
        self.keys(RELOAD_INTERVAL).hash(name, value)
    }

    /// Returns the hashes of a value under the identifier's current name and its former ones.
    #[must_use]
    pub fn hash_under_all_names(&self, name: &str, value: &str) -> Vec<KeyedHash> {
        let scheme = self.scheme();
        Vec::from_iter(scheme.names(name).map(|name| self.hash(name, value)))
    }

    pub(crate) fn hash_key_fingerprint(&self) -> KeyFingerprint {
        self.keys(RELOAD_INTERVAL).hash_fingerprint
    }

    /// Returns the days for which a key is available.
    #[must_use]
    pub fn epochs(&self) -> Vec<Date> {
        self.keys(RELOAD_INTERVAL).epochs.keys().copied().collect()
    }
}

/// Returns the names and forms of a value that only legal holds match: without separators, and as it
/// was hashed before a rename.
pub(crate) fn hold_forms<'a>(
    scheme: &'a IdentifierScheme,
    name: &'a str,
    value: &str,
) -> Vec<(&'a str, String)> {
    let folded = fold(value);
    let mut forms = Vec::from_iter(
        scheme
            .names(name)
            .filter_map(|n| Some((n, folded.clone()?))),
    );
    forms.extend(scheme.names(name).skip(1).map(|n| (n, normalize(value))));
    forms
}

impl KeySet {
    fn load(dir: &Path) -> anyhow::Result<Self> {
        let entries =
            std::fs::read_dir(dir).with_context(|| format!("failed to read {}", dir.display()))?;
        let mut epochs = BTreeMap::new();
        for entry in entries {
            let name = entry
                .with_context(|| format!("failed to read {}", dir.display()))?
                .file_name();
            let Some(day) = name
                .to_str()
                .and_then(|n| n.strip_prefix(EPOCH_FILE_PREFIX))
            else {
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
            let cipher = aes_key(&bytes[..]).with_context(|| {
                format!("key file {} is not a valid AES-256 key", path.display())
            })?;
            epochs.insert(
                day,
                EpochKey {
                    cipher,
                    fingerprint: fingerprint(&bytes),
                },
            );
        }
        let path = dir.join(HASH_KEY_FILE);
        let Some(bytes) = read_key(&path)? else {
            bail!("key file {} does not exist", path.display());
        };
        Ok(Self {
            hash: hmac::Key::new(hmac::HMAC_SHA256, &bytes[..]),
            hash_fingerprint: fingerprint(&bytes),
            epochs,
        })
    }

    /// Returns today's key. Falls back to tomorrow's, because the local clock may be behind, and
    /// then to yesterday's, because the operator may be late.
    ///
    /// Older keys are never used: an unused key is destroyed when it is two days old, and a
    /// submission in flight does not count as a use yet.
    fn current_epoch_key(&self, today: Date) -> Option<(Date, &EpochKey)> {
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
    ) -> Result<(EncryptedIdentifiers, LessSafeKey), CryptoError> {
        let (key_epoch, epoch_key) = self
            .current_epoch_key(today)
            .ok_or(CryptoError::NoCurrentKey(today))?;
        let mut key_bytes = Zeroizing::new([0_u8; KEY_LEN]);
        SystemRandom::new()
            .fill(&mut key_bytes[..])
            .map_err(|_| CryptoError::Encrypt)?;
        let request_key = aes_key(&key_bytes[..]).ok_or(CryptoError::Encrypt)?;
        let plaintext = serde_json::to_vec(identifiers).map_err(|_| CryptoError::Encrypt)?;
        let encrypted = EncryptedIdentifiers {
            key_epoch,
            epoch_fingerprint: epoch_key.fingerprint,
            wrapped_key: encrypt(
                &epoch_key.cipher,
                &key_bytes[..],
                &associated_data("key", request, Some(key_epoch)),
            )?,
            ciphertext: encrypt(
                &request_key,
                &pad(plaintext),
                &associated_data("identifiers", request, None),
            )?,
        };
        Ok((encrypted, request_key))
    }

    fn hash(&self, name: &str, value: &str) -> KeyedHash {
        self.digest("identifier", [name, value])
    }

    /// Hashes the kind, channel, laws, approval flag, identifiers and message. The time of receipt
    /// is excluded, so that a later retry has the same hash.
    fn content_hash(&self, submission: &Submission, identifiers: &Identifiers) -> KeyedHash {
        let mut regimes: Vec<String> = submission.regimes.iter().map(variant_name).collect();
        regimes.sort();
        regimes.dedup();
        let head = [
            variant_name(&submission.kind),
            variant_name(&submission.channel),
            regimes.join(","),
        ];
        // Included only if set, so that the hashes of submissions that predate this flag do not
        // change.
        let approval = submission.needs_approval.then_some("needs-approval");
        let message = submission.message.as_ref().map(|m| ["message:", &m.0]);
        let identifiers = identifiers.iter().flat_map(|(name, value)| [name, value]);
        let head = head.iter().map(String::as_str).chain(approval);
        let parts = head.chain(identifiers).chain(message.into_iter().flatten());
        // A recipient among the identifiers may depend on the workflow, which can change before a retry.
        let contact = submission.options.recipient.iter().map(Recipient::as_str);
        let contact = contact.filter(|address| {
            submission
                .identifiers
                .iter()
                .all(|(_, value)| value != *address)
        });
        let parts = parts.chain(contact.flat_map(|address| ["contact:", address]));
        // The default purposes add nothing, so that an opt-out from an earlier release still matches.
        let purposes = &submission.options.purposes;
        let purposes = purposes
            .iter()
            .filter(|_| *purposes != OptOutPurpose::DEFAULT);
        let parts = parts
            .chain(purposes.flat_map(|purpose| -> [&str; 2] { ["purpose:", purpose.as_str()] }));
        self.digest("content", parts)
    }

    /// Computes an HMAC over the parts. Each part is length-prefixed, so that different lists never
    /// have the same encoding. `purpose` provides domain separation.
    fn digest<'a>(&self, purpose: &'a str, parts: impl IntoIterator<Item = &'a str>) -> KeyedHash {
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

fn truncate_hash(hash: KeyedHash) -> [u8; 16] {
    let mut prefix = [0; 16];
    prefix.copy_from_slice(hash.split_at(16).0);
    prefix
}

/// Reads a key file. Returns `None` if the file does not exist.
fn read_key(path: &Path) -> anyhow::Result<Option<Zeroizing<Vec<u8>>>> {
    let bytes = domicile_shared::files::read_bounded(path, 4096)
        .with_context(|| format!("failed to read {}", path.display()))?
        .map(Zeroizing::new);
    if let Some(bytes) = &bytes {
        ensure!(
            bytes.len() == KEY_LEN,
            "key file {} has {} bytes, but must have exactly {KEY_LEN} raw bytes (not base64 or hex)",
            path.display(),
            bytes.len()
        );
    }
    Ok(bytes)
}

/// Pads with trailing spaces, which are insignificant in JSON and at the end of a message.
pub(crate) fn pad(plaintext: Vec<u8>) -> Zeroizing<Vec<u8>> {
    let mut plaintext = Zeroizing::new(plaintext);
    let length = plaintext.len().next_multiple_of(PADDING_BLOCK_LEN);
    plaintext.resize(length, b' ');
    plaintext
}

fn aes_key(bytes: &[u8]) -> Option<LessSafeKey> {
    UnboundKey::new(&AES_256_GCM, bytes)
        .ok()
        .map(LessSafeKey::new)
}

/// Builds the associated data (AAD) that binds a ciphertext to its purpose and request, and a
/// wrapped key also to its epoch.
fn associated_data(purpose: &str, request: Uuid, epoch: Option<Date>) -> Vec<u8> {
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
fn encrypt(key: &LessSafeKey, plaintext: &[u8], aad: &[u8]) -> Result<Vec<u8>, CryptoError> {
    let mut nonce = [0; NONCE_LEN];
    SystemRandom::new()
        .fill(&mut nonce)
        .map_err(|_| CryptoError::Encrypt)?;
    let mut out = Vec::with_capacity(1 + NONCE_LEN + plaintext.len() + AES_256_GCM.tag_len());
    out.push(FORMAT_VERSION);
    out.extend_from_slice(&nonce);
    let mut bytes = Zeroizing::new(plaintext.to_vec());
    let tag = key
        .seal_in_place_separate_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(aad),
            &mut bytes,
        )
        .map_err(|_| CryptoError::Encrypt)?;
    out.extend_from_slice(&bytes);
    out.extend_from_slice(tag.as_ref());
    Ok(out)
}

fn decrypt(
    key: &LessSafeKey,
    encrypted: &[u8],
    aad: &[u8],
) -> Result<Zeroizing<Vec<u8>>, CryptoError> {
    let rest = encrypted
        .strip_prefix(&[FORMAT_VERSION])
        .ok_or(CryptoError::Decrypt)?;
    let (nonce, rest) = rest
        .split_at_checked(NONCE_LEN)
        .ok_or(CryptoError::Decrypt)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| CryptoError::Decrypt)?;
    let mut bytes = Zeroizing::new(rest.to_vec());
    let length = key
        .open_in_place(nonce, Aad::from(aad), &mut bytes)
        .map_err(|_| CryptoError::Decrypt)?
        .len();
    bytes.truncate(length);
    Ok(bytes)
}

#[cfg(test)]
mod tests;
