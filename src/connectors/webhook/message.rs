//! Builds and signs the requests that ask a webhook service to erase, verify or export data
//! subjects. Each data subject gets an ID that is valid for one message only.
//!
//! Requests follow Standard Webhooks: they have the headers `webhook-id`, `webhook-timestamp` and
//! `webhook-signature`, and the signature is an HMAC-SHA-256 over the first two and the body. No
//! identifier is retained after a request.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domicile_requests::model::Identifiers;
use ring::{digest, hmac};
use serde::Serialize;
use uuid::Uuid;

use domicile_api::rights_targets::OptOutPurpose;
use domicile_erasure::identifiers::required_value;
use domicile_shared::target_error::{FailureReason, TargetError};

const KEY_PREFIX: &str = "whsec_";
/// Shorter keys could be guessed.
const MIN_KEY_BYTES: usize = 24;
/// Maximum number of remembered messages. A retry of a forgotten message gets a new ID.
const MAX_PENDING_MESSAGES: usize = 256;

/// The identifiers that are sent for one data subject: those that the workflow lists, each with all
/// its values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct SubjectIdentifiers<'a> {
    identifiers: BTreeMap<&'a str, &'a [String]>,
    /// Part of the entry's identity, so that different changes never count as duplicates or retries.
    #[serde(flatten)]
    change: Option<RequestedChange<'a>>,
}

/// The purposes of an opt-out, or the values of a correction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RequestedChange<'a> {
    Purposes(&'a [OptOutPurpose]),
    Values(&'a BTreeMap<String, String>),
}

fn waived_error(name: &str) -> TargetError {
    let message = format!(
        "the account lookup found no {name} that belongs only to the data subject, and the service may need all of webhook.identifiers \
         together. If it can search by each alone, list it as one target for each identifier, and submit the request again"
    );
    TargetError::new(FailureReason::Identifier, message)
}

impl<'a> SubjectIdentifiers<'a> {
    /// Selects the identifiers in `names`. Fails if one is missing or waived: the service may
    /// combine them, so that the others alone could select more people.
    pub fn new(names: &'a [String], identifiers: &'a Identifiers) -> Result<Self, TargetError> {
        let selected = names.iter().map(|name| {
            if identifiers.is_waived(name) {
                return Err(waived_error(name));
            }
            required_value(identifiers, name)?;
            Ok((name.as_str(), identifiers.values(name)))
        });
        Ok(Self {
            identifiers: selected.collect::<Result<_, TargetError>>()?,
            change: None,
        })
    }

    #[must_use]
    pub fn with_change(self, change: RequestedChange<'a>) -> Self {
        Self {
            change: Some(change),
            ..self
        }
    }
}

#[derive(Serialize)]
struct RequestBody<'a> {
    /// One entry per data subject.
    people: Vec<RequestEntry<'a>>,
}

#[derive(Serialize)]
struct RequestEntry<'a> {
    id: &'a str,
    #[serde(flatten)]
    identifiers: &'a SubjectIdentifiers<'a>,
}

/// A request to a webhook service.
pub struct WebhookMessage {
    /// The `webhook-id`, which stays the same across retries.
    pub id: String,
    /// The ID of each data subject in this message, in order.
    pub subject_ids: Vec<String>,
    /// The JSON body.
    pub body: Vec<u8>,
}

impl WebhookMessage {
    /// Builds the message for these data subjects.
    #[must_use]
    pub fn new(message_id: Uuid, subjects: &[&SubjectIdentifiers<'_>]) -> Self {
        let message_id = message_id.simple();
        let subject_ids: Vec<String> = (0..subjects.len())
            .map(|position| format!("{message_id}-{position}"))
            .collect();
        let entries = subject_ids.iter().zip(subjects);
        let subjects = entries.map(|(id, identifiers)| RequestEntry { id, identifiers });
        let body = RequestBody {
            people: subjects.collect(),
        };
        Self {
            id: format!("msg_{message_id}"),
            // Serializing strings and lists of strings cannot fail.
            body: serde_json::to_vec(&body).unwrap_or_default(),
            subject_ids,
        }
    }
}

/// The keys that sign requests. There are several during a key rotation.
pub struct SigningKeys(Vec<hmac::Key>);

impl SigningKeys {
    /// Parses one key per line. Fails if a key is invalid or there is none.
    pub fn parse(text: &str) -> Result<Self, TargetError> {
        let lines = text.lines().map(str::trim).filter(|l| !l.is_empty());
        let keys = lines.map(|line| {
            let bytes = STANDARD.decode(line.strip_prefix(KEY_PREFIX)?).ok()?;
            (bytes.len() >= MIN_KEY_BYTES).then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
        });
        let keys: Option<Vec<hmac::Key>> = keys.collect();
        match keys {
            Some(keys) if !keys.is_empty() => Ok(Self(keys)),
            _ => Err(TargetError::new(
                FailureReason::Credentials,
                "failed to parse the webhook signing key (signingKeyFrom): expected whsec_ followed by at least 24 random bytes in \
                 base64, such as whsec_$(openssl rand -base64 32)",
            )),
        }
    }

    /// Returns the value of the `webhook-signature` header.
    #[must_use]
    pub fn sign(&self, message: &WebhookMessage, timestamp: &str) -> String {
        let prefix = format!("{}.{timestamp}.", message.id);
        let signed = [prefix.as_bytes(), &message.body].concat();
        let signatures = self.0.iter().map(|key| {
            let signature = hmac::sign(key, &signed);
            format!("v1,{}", STANDARD.encode(signature))
        });
        signatures.collect::<Vec<_>>().join(" ")
    }
}

/// The IDs of messages without a valid response, keyed by a digest of the request, so that a retry
/// reuses the ID.
#[derive(Default)]
pub struct PendingMessages(Mutex<HashMap<Vec<u8>, Uuid>>);

impl PendingMessages {
    /// Returns the message ID for this request, and the digest under which it is remembered.
    pub fn message_id(&self, url: &str, subjects: &[&SubjectIdentifiers<'_>]) -> (Uuid, Vec<u8>) {
        let request_digest = serde_json::to_vec(&(url, subjects)).unwrap_or_default();
        let request_digest = digest::digest(&digest::SHA256, &request_digest)
            .as_ref()
            .to_vec();
        let mut pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if pending.len() >= MAX_PENDING_MESSAGES && !pending.contains_key(&request_digest) {
            pending.clear();
        }
        let message_id = *pending
            .entry(request_digest.clone())
            .or_insert_with(Uuid::now_v7);
        (message_id, request_digest)
    }

    /// Forgets a message, so that an identical request later gets a new ID.
    pub fn complete(&self, request_digest: &[u8]) {
        let mut pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pending.remove(request_digest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected signature was computed with Python's `hmac`.
    #[test]
    fn signature_follows_standard_webhooks() {
        let message = WebhookMessage {
            id: "msg_1".into(),
            subject_ids: Vec::new(),
            body: br#"{"people":[]}"#.to_vec(),
        };
        let key = "whsec_dGhpcnR5LXR3byBieXRlcywgbm90IHJhbmRvbSBvbmVz";
        let signature = "v1,fGg25uxA4nybI9fGFCIgEJ8eiJwlPU+LL4Pe2jld4D0=";
        let keys = SigningKeys::parse(key).unwrap();
        assert_eq!(keys.sign(&message, "1790000000"), signature);
        let keys = SigningKeys::parse(&format!("{key}\n\n {key}\n")).unwrap();
        let both = format!("{signature} {signature}");
        assert_eq!(keys.sign(&message, "1790000000"), both);
    }

    #[test]
    fn rejects_malformed_or_short_keys() {
        for bad in [
            "",
            "secret",
            "whsec_",
            "whsec_c2hvcnQ=",
            "whsec_!GhpcnR5LXR3byBieXRlcywgbm90IHJhbmRvbSBvbmVz",
            "dGhpcnR5LXR3byBieXRlcywgbm90IHJhbmRvbSBvbmVz",
            "whsec_dGhpcnR5LXR3byBieXRlcywgbm90IHJhbmRvbSBvbmVz\nx",
        ] {
            let failure = SigningKeys::parse(bad).err().unwrap();
            assert_eq!(failure.reason, FailureReason::Credentials);
        }
    }

    #[test]
    fn sends_only_listed_identifiers() {
        let subject = [("email", "a"), ("email", "b"), ("id", "7")];
        let identifiers: Identifiers = subject.into_iter().collect();
        let names = ["email".to_owned()];
        let subject = SubjectIdentifiers::new(&names, &identifiers).unwrap();
        let message = WebhookMessage::new(Uuid::nil(), &[&subject]);
        let body: serde_json::Value = serde_json::from_slice(&message.body).unwrap();
        let entry =
            serde_json::json!({"id": message.subject_ids[0], "identifiers": {"email": ["a", "b"]}});
        assert_eq!(body, serde_json::json!({"people": [entry]}));
        let failure = SubjectIdentifiers::new(&names, &Identifiers::default()).unwrap_err();
        assert_eq!(failure.reason, FailureReason::Identifier);
    }

    #[test]
    fn reuses_message_id_until_completed() {
        let identifiers: Identifiers = [("email", "a")].into_iter().collect();
        let names = ["email".to_owned()];
        let subject = SubjectIdentifiers::new(&names, &identifiers).unwrap();
        let pending = PendingMessages::default();
        let (first, request_digest) = pending.message_id("https://a", &[&subject]);
        assert_eq!(pending.message_id("https://a", &[&subject]).0, first);
        assert_ne!(pending.message_id("https://b", &[&subject]).0, first);
        pending.complete(&request_digest);
        assert_ne!(pending.message_id("https://a", &[&subject]).0, first);
    }
}
