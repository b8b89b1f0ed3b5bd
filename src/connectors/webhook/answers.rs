//! Parses and validates the responses of a webhook service.
//!
//! A response must have exactly one entry for each ID of the request, and no unknown fields. Its
//! text is never forwarded, because it may contain personal data.

use jiff::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use domicile_ledger::failure::{TargetError, FailureReason};

/// One data subject's entry in an erase response.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Erased {
    id: String,
    pub state: Erasure,
}

/// The result of an erasure, as the service reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Erasure {
    /// The service had data and has deleted it.
    Erased,
    /// The service had no data.
    NotFound,
    /// The deletion is in progress. A probe reports when it is complete.
    Started,
    /// The service cannot delete the data, at least for now.
    Refused,
}

/// One data subject's entry in a probe response.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Probed {
    id: String,
    pub state: Being,
    /// The time until which the service's own backups or replicas may retain the data.
    #[serde(default)]
    pub until: Option<Timestamp>,
}

/// Whether the service has data about a data subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Being {
    Gone,
    StillThere,
}

/// A response entry that refers to one data subject.
pub trait OfPerson: Clone + DeserializeOwned {
    /// Returns the data subject's ID in the request.
    fn id(&self) -> &str;
}

impl OfPerson for Erased {
    fn id(&self) -> &str {
        &self.id
    }
}

impl OfPerson for Probed {
    fn id(&self) -> &str {
        &self.id
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Answer<S> {
    people: Vec<S>,
}

/// Parses a response and returns its entries in the order of `ids`. Fails unless it has exactly one
/// entry per ID.
pub fn understand<S: OfPerson>(ids: &[String], body: &[u8]) -> Result<Vec<S>, TargetError> {
    let answer: Answer<S> = serde_json::from_slice(body).map_err(|e| {
        let (line, column) = (e.line(), e.column());
        odd(&format!(
            "invalid JSON or unexpected content at line {line}, column {column}"
        ))
    })?;
    let (said, asked) = (answer.people.len(), ids.len());
    if said != asked {
        return Err(odd(&format!(
            "it has {said} entries in the people array, expected {asked}"
        )));
    }
    let of = |id: &String| {
        let said = answer.people.iter().find(|one| one.id() == id);
        said.cloned().ok_or_else(|| {
            odd("an id from the request is missing, and another id is duplicated or unknown")
        })
    };
    ids.iter().map(of).collect()
}

/// Returns the failure for a response that violates the webhook contract. A single data subject may
/// have caused it.
pub fn odd(what: &str) -> TargetError {
    let words = format!("invalid webhook response: {what} (see docs/targets/webhook.md)");
    TargetError::new(FailureReason::Refused, words).mark_maybe_applied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probed(body: &str) -> Result<Vec<Being>, TargetError> {
        let ids = ["1-0".to_owned(), "1-1".to_owned()];
        let answer = understand::<Probed>(&ids, body.as_bytes());
        answer.map(|all| all.into_iter().map(|one| one.state).collect())
    }

    #[test]
    fn answers_have_any_order() {
        let body = r#" {"people": [{"state": "still-there", "id": "1-1"},
            {"id": "1-0", "state": "gone", "until": "2027-01-20T00:00:00+01:00"}]}"#;
        assert_eq!(probed(body).unwrap(), [Being::Gone, Being::StillThere]);
    }

    #[test]
    fn whatever_else_is_said_is_no_answer() {
        let gone = |id: &str| format!(r#"{{"id": "{id}", "state": "gone"}}"#);
        let (a, b) = (gone("1-0"), gone("1-1"));
        for people in [
            a.clone(),
            format!("{a}, {a}"),
            format!("{a}, {b}, {b}"),
            format!("{a}, {}", gone("2-1")),
            format!("{a}, {}", gone("1-1 ")),
            format!(r#"{a}, {{"id": "1-1"}}"#),
            format!(r#"{a}, {{"id": "1-1", "state": "erased"}}"#),
            format!(r#"{a}, {{"id": "1-1", "state": "still-there", "state": "gone"}}"#),
            format!(r#"{a}, {{"id": "1-1", "state": "gone", "untill": "2027-01-20T00:00:00Z"}}"#),
            format!(r#"{a}, {{"id": "1-1", "state": "gone", "until": "soon"}}"#),
            format!(r#"{a}, {{"id": "1-1", "state": true}}"#),
        ] {
            let failure = probed(&format!(r#"{{"people": [{people}]}}"#)).unwrap_err();
            assert_eq!(failure.reason, FailureReason::Refused, "{people}");
            assert!(!failure.detail.contains("1-"), "{failure}");
        }
        let both = format!("[{a}, {b}]");
        for body in [
            String::new(),
            "{}".into(),
            "gone".into(),
            both.clone(),
            format!(r#"{{"people": {both}"#),
            format!(r#"{{"people": {both}}} {{}}"#),
            format!(r#"{{"people": {both}, "error": "none"}}"#),
            format!(r#"{{"people": {both}, "people": {both}}}"#),
        ] {
            assert!(probed(&body).is_err(), "{body}");
        }
        assert!(probed(&format!(r#"{{"people": {both}}}"#)).is_ok());
    }
}
