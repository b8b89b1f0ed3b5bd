//! Validates the body of a submission, and collects all of its errors.
//!
//! The caller passes in the current time. Error messages never quote a value. A request that lacks
//! an identifier that a target requires stays open until it is superseded, so it is accepted only
//! as [`SubmissionMode::Incomplete`].

mod identifiers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

use super::problem::{Fault, ProblemKind};
use super::strict_json::{Fields, item};
use domicile_api::rights_workflow::{Regime, NoMatchAction};
use domicile_ledger::model::{Channel, Submission, PrivacyRequestKind, SubjectMessage};
use domicile_ledger::workflow_file::Workflow;
use domicile_rules::deadlines::may_require_approval;
use identifiers::{Values, identifiers};

/// Maximum age of `receivedAt`. It allows for postal delays, but an older date is probably a
/// mistake.
pub const RECEIVED_AGO_MAX: Duration = Duration::from_secs(90 * 86_400);
/// How far a client's clock may be ahead of the gateway's.
pub const AHEAD_MAX: Duration = Duration::from_secs(60);
/// The valid request kinds, as listed in error messages.
const KINDS: &str = "deletion, access, correction, opt-out";
const MESSAGE_MAX: usize = 4_000;
pub const KEY_MAX: usize = 255;

/// A privacy request to submit.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = NewRequest)]
pub struct NewRequest {
    /// The request kind: `deletion`, `access` (an export of the data subject's data), `correction` or `opt-out`. Domicile tracks
    /// corrections and opt-outs and their deadlines, but you carry them out manually.
    #[schema(example = "deletion")]
    pub kind: String,
    /// The privacy laws (regimes) that apply to the request. Each must be configured in the workflow. Defaults to all regimes of the
    /// workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = json!(["us-ca-ccpa"]), min_items = 1)]
    pub regimes: Option<Vec<String>>,
    /// The data subject's identifiers, as a map from identifier name to value. The names must be configured in the workflow. At most 16
    /// identifiers are allowed.
    #[schema(example = json!({"customerId": 4711, "email": ["person@example.com", "person@work.example"]}))]
    pub identifiers: BTreeMap<String, Values>,
    /// The channel through which the request was received: `api` (your own application; the default), `operator` (entered by staff),
    /// `agent` (an authorized agent) or `registry` (a public deletion registry).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "api")]
    pub channel: Option<String>,
    /// When your organization received the request. Set this if the request arrived before you submit it, for example by letter. Legal
    /// deadlines are calculated from this time. It must not be in the future or more than 90 days ago. Defaults to the current time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub received_at: Option<Timestamp>,
    /// Whether a user must approve the request (`POST /v1/requests/{id}/approve`) before it is processed. Legal deadlines keep running
    /// while the request awaits approval. Defaults to false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub needs_approval: Option<bool>,
    /// The data subject's message to the staff who handle the request, for example which data to correct. At most 4,000 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false, max_length = 4000)]
    pub message: Option<String>,
}

impl std::fmt::Debug for NewRequest {
    // Hide the fields, because they include the data subject's identifiers.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NewRequest(..)")
    }
}

/// How a request is submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// As a single request.
    Alone,
    /// As a single request, from a user who has confirmed that a required identifier is not known
    /// yet. The statutory deadline runs regardless.
    Incomplete,
    /// As the item with this index in a bulk submission. Most data subjects on such a list may have
    /// no data in any target.
    InBulk(usize),
}

impl Sent {
    /// Returns the location of the request in the body, as an RFC 6901 JSON pointer.
    #[must_use]
    pub fn pointer(self) -> String {
        match self {
            Self::Alone | Self::Incomplete => String::new(),
            Self::InBulk(n) => format!("/requests/{n}/request"),
        }
    }
}

/// The JSON field names of [`NewRequest`].
pub const FIELDS: &[&str] = &[
    "kind",
    "regimes",
    "identifiers",
    "channel",
    "receivedAt",
    "needsApproval",
    "message",
];

/// Returns the serialized name of a unit enum variant.
pub fn word<T: Serialize>(of: T) -> String {
    match serde_json::to_value(of) {
        Ok(Value::String(s)) => s,
        _ => String::new(),
    }
}

/// Parses a unit enum variant from its serialized name.
pub(super) fn parse_word<T: for<'de> Deserialize<'de>>(text: &str) -> Option<T> {
    T::deserialize(serde::de::value::StrDeserializer::<serde::de::value::Error>::new(text)).ok()
}

/// Validates an idempotency key, or returns a message that describes the valid format.
pub fn key(text: &str) -> Result<String, String> {
    let ok =
        !text.is_empty() && text.len() <= KEY_MAX && text.bytes().all(|b| b.is_ascii_graphic());
    ok.then(|| text.to_owned()).ok_or_else(|| {
        format!("the idempotency key must be 1 to {KEY_MAX} printable ASCII characters without spaces, for example a UUID")
    })
}

/// Converts a request body to a submission, or returns all of its validation errors.
pub fn check(
    body: Value,
    sent: Sent,
    workflow: &Workflow,
    now: Timestamp,
    id: Uuid,
) -> Result<Submission, Vec<Fault>> {
    let mut faults = Vec::new();
    let Some(mut fields) = Fields::of(body, sent.pointer(), &mut faults) else {
        return Err(faults);
    };
    let kind = kind(&mut fields, &mut faults);
    let regimes = regimes(&mut fields, workflow, &mut faults);
    let identifiers = identifiers(&mut fields, workflow, (kind, sent), &mut faults);
    let channel = channel(&mut fields, &mut faults);
    let received_at = received(&mut fields, now, &mut faults);
    let needs_approval = fields
        .boolean("needsApproval", &mut faults)
        .unwrap_or(false);
    if let (true, Some(kind)) = (needs_approval && !regimes.is_empty(), kind)
        && !may_require_approval(&regimes, kind)
    {
        faults.push(Fault::new(
            ProblemKind::ApprovalForbidden,
            fields.pointer("needsApproval"),
            "one of the request's regimes prohibits identity verification for this kind of request, so the request cannot wait for \
             approval, which is the identity check: omit needsApproval",
        ));
    }
    let message = message(&mut fields, &mut faults);
    fields.done(FIELDS, &mut faults);
    match (kind, identifiers, faults.is_empty()) {
        (Some(kind), Some(identifiers), true) => Ok(Submission {
            id,
            kind,
            regimes,
            identifiers,
            channel,
            received_at: received_at.unwrap_or(now),
            needs_approval,
            idempotency_key: None,
            review_if_no_match: reviewed(workflow, channel, sent),
            message,
        }),
        _ => Err(faults),
    }
}

/// Returns whether the request goes to review if no target has data on the data subject.
fn reviewed(workflow: &Workflow, channel: Channel, sent: Sent) -> bool {
    let when = match (sent, channel) {
        (Sent::InBulk(_), _) | (_, Channel::Registry) => workflow.nobody_found.lists,
        (Sent::Alone | Sent::Incomplete, Channel::Api | Channel::Operator | Channel::Agent) => {
            workflow.nobody_found.requests
        }
    };
    when == NoMatchAction::Review
}

fn kind(fields: &mut Fields, faults: &mut Vec<Fault>) -> Option<PrivacyRequestKind> {
    let before = faults.len();
    let Some(text) = fields.string("kind", faults) else {
        if faults.len() == before {
            let why = format!("specify one of {KINDS}");
            fields.missing("kind", &why, faults);
        }
        return None;
    };
    if let Some(kind) = parse_word(&text) {
        return Some(kind);
    }
    faults.push(Fault::new(
        ProblemKind::UnsupportedKind,
        fields.pointer("kind"),
        format!("unknown request kind; valid kinds are: {KINDS}"),
    ));
    None
}

fn regimes(fields: &mut Fields, workflow: &Workflow, faults: &mut Vec<Fault>) -> Vec<Regime> {
    let at = fields.pointer("regimes");
    let before = faults.len();
    let Some(all) = fields.array("regimes", faults) else {
        return if faults.len() == before {
            workflow.regimes.clone()
        } else {
            Vec::new()
        };
    };
    let known = || {
        let known: Vec<String> = workflow.regimes.iter().map(word).collect();
        known.join(", ")
    };
    if all.is_empty() {
        faults.push(Fault::new(
            ProblemKind::UnknownRegime,
            at,
            format!(
                "regimes must not be empty: list at least one regime, or omit the field to apply all regimes of the workflow ({})",
                known()
            ),
        ));
        return Vec::new();
    }
    let mut chosen = BTreeSet::new();
    for (n, value) in all.into_iter().enumerate() {
        let at = format!("{at}/{n}");
        let Some(text) = item(value, at.clone(), faults) else {
            continue;
        };
        match parse_word::<Regime>(&text).filter(|r| workflow.regimes.contains(r)) {
            Some(regime) => {
                chosen.insert(regime);
            }
            None => faults.push(Fault::new(
                ProblemKind::UnknownRegime,
                at,
                format!(
                    "the regime is not configured in workflow {}; valid regimes are: {}",
                    workflow.name,
                    known()
                ),
            )),
        }
    }
    chosen.into_iter().collect()
}

fn channel(fields: &mut Fields, faults: &mut Vec<Fault>) -> Channel {
    let Some(text) = fields.string("channel", faults) else {
        return Channel::Api;
    };
    parse_word(&text).unwrap_or_else(|| {
        faults.push(Fault::new(
            ProblemKind::UnknownChannel,
            fields.pointer("channel"),
            "unknown channel; valid channels are: api, operator, agent, registry",
        ));
        Channel::Api
    })
}

fn received(fields: &mut Fields, now: Timestamp, faults: &mut Vec<Fault>) -> Option<Timestamp> {
    let at = fields.time("receivedAt", faults)?;
    let ago = now.duration_since(at);
    let detail = if ago.is_negative() && ago.unsigned_abs() > AHEAD_MAX {
        "the time of receipt is in the future: specify when the request was received, or omit the field to use the current time"
    } else if !ago.is_negative() && ago.unsigned_abs() > RECEIVED_AGO_MAX {
        "the time of receipt is more than 90 days ago: submit only requests from the last 90 days, and handle older ones manually as \
         overdue"
    } else {
        // Clamp to now: if the client's clock is ahead, a date that has not begun yet would give a
        // later deadline.
        return Some(at.min(now));
    };
    let pointer = fields.pointer("receivedAt");
    faults.push(Fault::new(ProblemKind::InvalidTime, pointer, detail));
    None
}

fn message(fields: &mut Fields, faults: &mut Vec<Fault>) -> Option<SubjectMessage> {
    let text = fields.string("message", faults)?;
    // A web form may send an empty message.
    let text = text.trim();
    let odd = |c: char| c.is_control() && !['\n', '\r', '\t'].contains(&c);
    if text.chars().count() > MESSAGE_MAX || text.chars().any(odd) {
        faults.push(Fault::new(
            ProblemKind::Invalid,
            fields.pointer("message"),
            format!("the message must have at most {MESSAGE_MAX} characters, and no control characters other than line breaks and tabs"),
        ));
    }
    (!text.is_empty()).then(|| SubjectMessage(text.to_owned()))
}

#[cfg(test)]
mod tests;
