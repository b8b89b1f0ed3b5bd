//! Parses and validates a webhook service's responses to erase requests and to probe requests,
//! which ask whether a data subject's data is gone.
//!
//! A response must have exactly one entry for each ID of the request, and no unknown fields. Its
//! text is never forwarded, because it may contain personal data.

use jiff::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use domicile_shared::target_error::{FailureReason, TargetError};

/// One data subject's entry in an erase response.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EraseEntry {
    id: String,
    pub state: EraseState,
}

/// The result of an erasure, as the service reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EraseState {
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
pub struct ProbeEntry {
    id: String,
    pub state: ProbeState,
    /// The time until which the service's own backups or replicas may retain the data.
    #[serde(default)]
    pub until: Option<Timestamp>,
}

/// Whether the service has data about a data subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProbeState {
    Gone,
    StillThere,
}

/// A response entry that refers to one data subject.
pub trait ResponseEntry: Clone + DeserializeOwned {
    /// Returns the data subject's ID in the request.
    fn id(&self) -> &str;
}

impl ResponseEntry for EraseEntry {
    fn id(&self) -> &str {
        &self.id
    }
}

impl ResponseEntry for ProbeEntry {
    fn id(&self) -> &str {
        &self.id
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ResponseBody<S> {
    /// One entry per data subject.
    people: Vec<S>,
}

/// Parses a response and returns its entries in the order of `ids`. Fails unless it has exactly one
/// entry per ID.
pub fn parse_response<S: ResponseEntry>(
    ids: &[String],
    body: &[u8],
) -> Result<Vec<S>, TargetError> {
    let response: ResponseBody<S> = serde_json::from_slice(body).map_err(|e| {
        let (line, column) = (e.line(), e.column());
        invalid_response(&format!(
            "invalid JSON or unexpected content at line {line}, column {column}"
        ))
    })?;
    let (actual, expected) = (response.people.len(), ids.len());
    if actual != expected {
        return Err(invalid_response(&format!(
            "it has {actual} entries in the people array, expected {expected}"
        )));
    }
    let entry_for = |id: &String| {
        let actual = response.people.iter().find(|entry| entry.id() == id);
        actual.cloned().ok_or_else(|| {
            invalid_response(
                "an id from the request is missing, and another id is duplicated or unknown",
            )
        })
    };
    ids.iter().map(entry_for).collect()
}

/// Returns the failure for a response that violates the webhook contract. A single data subject may
/// have caused it.
pub fn invalid_response(problem: &str) -> TargetError {
    let message = format!("invalid webhook response: {problem} (see docs/targets/webhook.md)");
    TargetError::new(FailureReason::Refused, message).mark_maybe_applied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_states(body: &str) -> Result<Vec<ProbeState>, TargetError> {
        let ids = ["1-0".to_owned(), "1-1".to_owned()];
        let result = parse_response::<ProbeEntry>(&ids, body.as_bytes());
        result.map(|entries| entries.into_iter().map(|entry| entry.state).collect())
    }

    #[test]
    fn accepts_entries_in_any_order() {
        let body = r#" {"people": [{"state": "still-there", "id": "1-1"},
            {"id": "1-0", "state": "gone", "until": "2027-01-20T00:00:00+01:00"}]}"#;
        assert_eq!(
            parse_states(body).unwrap(),
            [ProbeState::Gone, ProbeState::StillThere]
        );
    }

    #[test]
    fn rejects_responses_that_violate_contract() {
        let gone = |id: &str| format!(r#"{{"id": "{id}", "state": "gone"}}"#);
        let (a, b) = (gone("1-0"), gone("1-1"));
        for entries in [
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
            let failure = parse_states(&format!(r#"{{"people": [{entries}]}}"#)).unwrap_err();
            assert_eq!(failure.reason, FailureReason::Refused, "{entries}");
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
            assert!(parse_states(&body).is_err(), "{body}");
        }
        assert!(parse_states(&format!(r#"{{"people": {both}}}"#)).is_ok());
    }
}
