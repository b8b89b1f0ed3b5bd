//! Builds and signs webhook requests, in which each data subject has an ID that is valid for one
//! message only.
//!
//! Requests follow Standard Webhooks: they have the headers `webhook-id`, `webhook-timestamp` and
//! `webhook-signature`, and the signature is an HMAC-SHA-256 over the first two and the body. No
//! identifier is retained after a request.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domicile_ledger::model::Identifiers;
use ring::{digest, hmac};
use serde::Serialize;
use uuid::Uuid;

use domicile_erasure::needs::required_value;
use domicile_ledger::failure::{TargetError, FailureReason};

const KEY_BEGINS: &str = "whsec_";
/// Shorter keys could be guessed.
const SHORTEST_KEY: usize = 24;
/// Maximum number of remembered messages. A retry of a forgotten message gets a new ID.
const MOST_UNANSWERED: usize = 256;

/// The identifiers that are sent for one data subject: those that the workflow lists, each with all
/// its values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Person<'a>(BTreeMap<&'a str, &'a [String]>);

impl<'a> Person<'a> {
    /// Selects the identifiers in `names`. Fails if one is missing.
    pub fn new(names: &'a [String], identifiers: &'a Identifiers) -> Result<Self, TargetError> {
        let all = names.iter().map(|name| {
            required_value(identifiers, name)?;
            Ok((name.as_str(), identifiers.values(name)))
        });
        Ok(Self(all.collect::<Result<_, TargetError>>()?))
    }
}

#[derive(Serialize)]
struct Body<'a> {
    people: Vec<Entry<'a>>,
}

#[derive(Serialize)]
struct Entry<'a> {
    id: &'a str,
    identifiers: &'a Person<'a>,
}

/// A request to a webhook service.
pub struct Message {
    /// The `webhook-id`, which stays the same across retries.
    pub id: String,
    /// The ID of each data subject in this message, in order.
    pub ids: Vec<String>,
    /// The JSON body.
    pub body: Vec<u8>,
}

impl Message {
    /// Builds the message for these data subjects.
    #[must_use]
    pub fn new(number: Uuid, people: &[&Person<'_>]) -> Self {
        let number = number.simple();
        let ids: Vec<String> = (0..people.len())
            .map(|place| format!("{number}-{place}"))
            .collect();
        let entries = ids.iter().zip(people);
        let people = entries.map(|(id, identifiers)| Entry { id, identifiers });
        let body = Body {
            people: people.collect(),
        };
        Self {
            id: format!("msg_{number}"),
            // Serializing strings and lists of strings cannot fail.
            body: serde_json::to_vec(&body).unwrap_or_default(),
            ids,
        }
    }
}

/// The keys that sign requests. There are several during a key rotation.
pub struct Keys(Vec<hmac::Key>);

impl Keys {
    /// Parses one key per line. Fails if a key is invalid or there is none.
    pub fn parse(text: &str) -> Result<Self, TargetError> {
        let lines = text.lines().map(str::trim).filter(|l| !l.is_empty());
        let keys = lines.map(|line| {
            let bytes = STANDARD.decode(line.strip_prefix(KEY_BEGINS)?).ok()?;
            (bytes.len() >= SHORTEST_KEY).then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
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
    pub fn sign(&self, message: &Message, timestamp: &str) -> String {
        let before = format!("{}.{timestamp}.", message.id);
        let signed = [before.as_bytes(), &message.body].concat();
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
pub struct Unanswered(Mutex<HashMap<Vec<u8>, Uuid>>);

impl Unanswered {
    /// Returns the message ID for this request, and the digest under which it is remembered.
    pub fn number(&self, url: &str, people: &[&Person<'_>]) -> (Uuid, Vec<u8>) {
        let asked = serde_json::to_vec(&(url, people)).unwrap_or_default();
        let asked = digest::digest(&digest::SHA256, &asked).as_ref().to_vec();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= MOST_UNANSWERED && !all.contains_key(&asked) {
            all.clear();
        }
        let number = *all.entry(asked.clone()).or_insert_with(Uuid::now_v7);
        (number, asked)
    }

    /// Forgets a message, so that an identical request later gets a new ID.
    pub fn answered(&self, asked: &[u8]) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.remove(asked);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected signature was computed with Python's `hmac`.
    #[test]
    fn signatures_are_those_of_standard_webhooks() {
        let message = Message {
            id: "msg_1".into(),
            ids: Vec::new(),
            body: br#"{"people":[]}"#.to_vec(),
        };
        let key = "whsec_dGhpcnR5LXR3byBieXRlcywgbm90IHJhbmRvbSBvbmVz";
        let signature = "v1,fGg25uxA4nybI9fGFCIgEJ8eiJwlPU+LL4Pe2jld4D0=";
        let keys = Keys::parse(key).unwrap();
        assert_eq!(keys.sign(&message, "1790000000"), signature);
        let keys = Keys::parse(&format!("{key}\n\n {key}\n")).unwrap();
        let both = format!("{signature} {signature}");
        assert_eq!(keys.sign(&message, "1790000000"), both);
    }

    #[test]
    fn a_key_is_random_and_long() {
        for bad in [
            "",
            "secret",
            "whsec_",
            "whsec_c2hvcnQ=",
            "whsec_!GhpcnR5LXR3byBieXRlcywgbm90IHJhbmRvbSBvbmVz",
            "dGhpcnR5LXR3byBieXRlcywgbm90IHJhbmRvbSBvbmVz",
            "whsec_dGhpcnR5LXR3byBieXRlcywgbm90IHJhbmRvbSBvbmVz\nx",
        ] {
            let failure = Keys::parse(bad).err().unwrap();
            assert_eq!(failure.reason, FailureReason::Credentials);
        }
    }

    #[test]
    fn only_what_is_listed_is_sent() {
        let person = [("email", "a"), ("email", "b"), ("id", "7")];
        let identifiers: Identifiers = person.into_iter().collect();
        let names = ["email".to_owned()];
        let person = Person::new(&names, &identifiers).unwrap();
        let message = Message::new(Uuid::nil(), &[&person]);
        let body: serde_json::Value = serde_json::from_slice(&message.body).unwrap();
        let entry = serde_json::json!({"id": message.ids[0], "identifiers": {"email": ["a", "b"]}});
        assert_eq!(body, serde_json::json!({"people": [entry]}));
        let lacking = Person::new(&names, &Identifiers::default()).unwrap_err();
        assert_eq!(lacking.reason, FailureReason::Identifier);
    }

    #[test]
    fn a_message_is_the_same_until_it_is_answered() {
        let identifiers: Identifiers = [("email", "a")].into_iter().collect();
        let names = ["email".to_owned()];
        let person = Person::new(&names, &identifiers).unwrap();
        let unanswered = Unanswered::default();
        let (first, asked) = unanswered.number("https://a", &[&person]);
        assert_eq!(unanswered.number("https://a", &[&person]).0, first);
        assert_ne!(unanswered.number("https://b", &[&person]).0, first);
        unanswered.answered(&asked);
        assert_ne!(unanswered.number("https://a", &[&person]).0, first);
    }
}
