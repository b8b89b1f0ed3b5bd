//! Validates the JSON body of a new privacy request against the workflow, and collects all errors.
//! The workflow is the `RightsWorkflow` resource, which lists the permitted privacy laws and
//! identifier names. The child module `identifiers` validates the data subject's identifiers.
//!
//! The caller passes in the current time. Error messages never quote a value.
//!
//! A target may require an identifier, such as a customer ID. A request that lacks this identifier
//! is accepted only as [`SubmissionMode::Incomplete`], because the request stays open until a user
//! replaces it with a complete one.

mod identifiers;
mod lookup_keys;
mod opt_outs;
mod recipient;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

use super::problem::{Fault, ProblemKind};
use super::strict_json::{FieldReader, expect_string};
use domicile_api::rights_targets::OptOutPurpose;
use domicile_api::rights_workflow::{NoMatchAction, Regime};
use domicile_requests::model::{
    Channel, PrivacyRequestKind, SubjectMessage, Submission, SubmissionOptions,
};
use domicile_requests::workflow_file::Workflow;
use domicile_rules::deadlines::may_require_approval;
use identifiers::parse_identifiers;
pub use identifiers::{Values, parse_subject};
pub use lookup_keys::LookupKeyParser;
pub use opt_outs::parse_purposes;

/// Maximum age of `receivedAt`. It allows for postal delays, but an older date is probably a
/// mistake.
pub const MAX_RECEIPT_AGE: Duration = Duration::from_secs(90 * 86_400);
/// How far a client's clock may be ahead of the gateway's.
pub const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);
/// The valid request kinds, as listed in error messages.
const VALID_KINDS: &str = "deletion, access, correction, opt-out";
const MAX_MESSAGE_CHARS: usize = 4_000;
pub const MAX_IDEMPOTENCY_KEY_LEN: usize = 255;

/// A privacy request to submit.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = NewRequest)]
pub struct NewRequest {
    /// The request kind: `deletion`, `access` (an export of the data subject's data), `correction` or `opt-out`.
    #[schema(example = "deletion")]
    pub kind: String,
    /// The uses of personal data that an opt-out stops: `sale`, `advertising`, `profiling`, `sensitive` (a request to limit), `marketing`
    /// or, on its own, `processing`. Defaults to `sale` and `advertising`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false, min_items = 1)]
    pub purposes: Option<Vec<String>>,
    /// `gpc` if an opt-out comes from a Global Privacy Control signal. A repeat then returns the original request, whatever its idempotency key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub source: Option<String>,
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
    /// while the request awaits approval. Defaults to false, except for an opt-out with the purpose `processing`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub needs_approval: Option<bool>,
    /// The data subject's message to the staff who handle the request, for example which data to correct. At most 4,000 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false, max_length = 4000)]
    pub message: Option<String>,
    /// The address to which Domicile emails the request's letters, such as an authorized agent's. Requires the workflow's `spec.mail`.
    /// Defaults to the data subject's email address, unless there are several or `channel` is `agent` or `registry`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false, max_length = 254)]
    pub contact: Option<String>,
}

impl std::fmt::Debug for NewRequest {
    // Hide the fields, because they include the data subject's identifiers.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NewRequest(..)")
    }
}

/// How a request is submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubmissionMode {
    /// As a single request.
    Single,
    /// As a single request, from a user who has confirmed that a required identifier is not known
    /// yet. The statutory deadline runs regardless.
    Incomplete,
    /// As the item with this index in a bulk submission. Often no target has data on the subjects
    /// of such a list, so the workflow has a separate policy for them (`nobodyFound.lists`).
    Bulk(usize),
}

impl SubmissionMode {
    /// Returns the location of the request in the body, as an RFC 6901 JSON pointer.
    #[must_use]
    pub fn pointer(self) -> String {
        match self {
            Self::Single | Self::Incomplete => String::new(),
            Self::Bulk(n) => format!("/requests/{n}/request"),
        }
    }
}

/// The JSON field names of [`NewRequest`].
pub const NEW_REQUEST_FIELDS: &[&str] = &[
    "kind",
    "purposes",
    "source",
    "regimes",
    "identifiers",
    "channel",
    "receivedAt",
    "needsApproval",
    "message",
    "contact",
];

/// Returns the serialized name of a unit enum variant.
pub fn wire_name<T: Serialize>(variant: T) -> String {
    match serde_json::to_value(variant) {
        Ok(Value::String(s)) => s,
        _ => String::new(),
    }
}

/// Parses a unit enum variant from its serialized name.
pub(super) fn parse_wire_name<T: for<'de> Deserialize<'de>>(text: &str) -> Option<T> {
    T::deserialize(serde::de::value::StrDeserializer::<serde::de::value::Error>::new(text)).ok()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the idempotency key must be 1 to {MAX_IDEMPOTENCY_KEY_LEN} printable ASCII characters without \
     spaces, for example a UUID"
)]
pub struct IdempotencyKeyError;

pub fn parse_idempotency_key(text: &str) -> Result<String, IdempotencyKeyError> {
    let is_valid = !text.is_empty()
        && text.len() <= MAX_IDEMPOTENCY_KEY_LEN
        && text.bytes().all(|b| b.is_ascii_graphic());
    is_valid.then(|| text.to_owned()).ok_or(IdempotencyKeyError)
}

/// Returns whether a request body reports a preference signal.
pub(crate) fn is_signal(body: &Value) -> bool {
    body.get("source").is_some_and(|source| source == "gpc")
}

/// Converts a request body to a submission, or returns all of its validation errors.
pub fn validate_submission(
    body: Value,
    mode: SubmissionMode,
    workflow: &Workflow,
    now: Timestamp,
    id: Uuid,
) -> Result<Submission, Vec<Fault>> {
    let mut faults = Vec::new();
    let is_signal = is_signal(&body);
    let Some(mut fields) = FieldReader::new(body, mode.pointer(), &mut faults) else {
        return Err(faults);
    };
    let kind = parse_kind(&mut fields, &mut faults);
    let regimes = parse_regimes(&mut fields, workflow, &mut faults);
    let options = opt_outs::parse_opt_out(&mut fields, kind, &mut faults);
    let identifiers = parse_identifiers(
        &mut fields,
        workflow,
        kind,
        &options.purposes,
        mode,
        &mut faults,
    );
    let channel = parse_channel(&mut fields, &mut faults);
    let received_at = parse_received_at(&mut fields, now, &mut faults);
    // This purpose can lock an account. The laws that forbid verification do so for other purposes.
    let stops_processing = options.purposes.contains(&OptOutPurpose::Processing);
    let needs_approval = fields
        .take_bool("needsApproval", &mut faults)
        .unwrap_or(stops_processing);
    if let (true, Some(kind)) = (
        needs_approval && !stops_processing && !regimes.is_empty(),
        kind,
    ) && !may_require_approval(&regimes, kind)
    {
        faults.push(Fault::new(
            ProblemKind::ApprovalForbidden,
            fields.pointer("needsApproval"),
            "one of the request's regimes prohibits identity verification for this kind of request, so the request cannot wait for \
             approval, which is the identity check: omit needsApproval",
        ));
    }
    let message = parse_message(&mut fields, &mut faults);
    let recipient = recipient::parse_recipient(
        &mut fields,
        workflow,
        identifiers.as_ref(),
        channel,
        is_signal,
        &mut faults,
    );
    fields.reject_unknown(NEW_REQUEST_FIELDS, &mut faults);
    match (kind, identifiers, faults.is_empty()) {
        (Some(kind), Some(identifiers), true) => Ok(Submission {
            id,
            kind,
            regimes,
            channel,
            received_at: received_at.unwrap_or(now),
            needs_approval,
            idempotency_key: None,
            review_if_no_match: needs_review_if_no_match(workflow, channel, mode),
            options: SubmissionOptions {
                recipient,
                resolve_at: workflow.resolve_target_for(&identifiers),
                ..options
            },
            identifiers,
            message,
        }),
        _ => Err(faults),
    }
}

/// Returns whether the request goes to review if no target has data on the data subject.
fn needs_review_if_no_match(workflow: &Workflow, channel: Channel, mode: SubmissionMode) -> bool {
    let policy = match (mode, channel) {
        (SubmissionMode::Bulk(_), _) | (_, Channel::Registry) => workflow.nobody_found.lists,
        (
            SubmissionMode::Single | SubmissionMode::Incomplete,
            Channel::Api | Channel::Operator | Channel::Agent,
        ) => workflow.nobody_found.requests,
    };
    policy == NoMatchAction::Review
}

fn parse_kind(fields: &mut FieldReader, faults: &mut Vec<Fault>) -> Option<PrivacyRequestKind> {
    let fault_count = faults.len();
    let Some(text) = fields.take_string("kind", faults) else {
        if faults.len() == fault_count {
            let hint = format!("specify one of {VALID_KINDS}");
            fields.report_missing("kind", &hint, faults);
        }
        return None;
    };
    if let Some(kind) = parse_wire_name(&text) {
        return Some(kind);
    }
    faults.push(Fault::new(
        ProblemKind::UnsupportedKind,
        fields.pointer("kind"),
        format!("unknown request kind; valid kinds are: {VALID_KINDS}"),
    ));
    None
}

fn parse_regimes(
    fields: &mut FieldReader,
    workflow: &Workflow,
    faults: &mut Vec<Fault>,
) -> Vec<Regime> {
    let pointer = fields.pointer("regimes");
    let fault_count = faults.len();
    let Some(items) = fields.take_array("regimes", faults) else {
        return if faults.len() == fault_count {
            workflow.regimes.clone()
        } else {
            Vec::new()
        };
    };
    let valid_regimes = || {
        let valid_regimes: Vec<String> = workflow.regimes.iter().map(wire_name).collect();
        valid_regimes.join(", ")
    };
    if items.is_empty() {
        faults.push(Fault::new(
            ProblemKind::UnknownRegime,
            pointer,
            format!(
                "regimes must not be empty: list at least one regime, or omit the field to apply all regimes of the workflow ({})",
                valid_regimes()
            ),
        ));
        return Vec::new();
    }
    let mut chosen = BTreeSet::new();
    for (n, value) in items.into_iter().enumerate() {
        let pointer = format!("{pointer}/{n}");
        let Some(text) = expect_string(value, pointer.clone(), faults) else {
            continue;
        };
        match parse_wire_name::<Regime>(&text).filter(|r| workflow.regimes.contains(r)) {
            Some(regime) => {
                chosen.insert(regime);
            }
            None => faults.push(Fault::new(
                ProblemKind::UnknownRegime,
                pointer,
                format!(
                    "the regime is not configured in workflow {}; valid regimes are: {}",
                    workflow.name,
                    valid_regimes()
                ),
            )),
        }
    }
    chosen.into_iter().collect()
}

fn parse_channel(fields: &mut FieldReader, faults: &mut Vec<Fault>) -> Channel {
    let Some(text) = fields.take_string("channel", faults) else {
        return Channel::Api;
    };
    parse_wire_name(&text).unwrap_or_else(|| {
        faults.push(Fault::new(
            ProblemKind::UnknownChannel,
            fields.pointer("channel"),
            "unknown channel; valid channels are: api, operator, agent, registry",
        ));
        Channel::Api
    })
}

fn parse_received_at(
    fields: &mut FieldReader,
    now: Timestamp,
    faults: &mut Vec<Fault>,
) -> Option<Timestamp> {
    let received_at = fields.take_timestamp("receivedAt", faults)?;
    let age = now.duration_since(received_at);
    let detail = if age.is_negative() && age.unsigned_abs() > MAX_CLOCK_SKEW {
        "the time of receipt is in the future: specify when the request was received, or omit the field to use the current time"
    } else if !age.is_negative() && age.unsigned_abs() > MAX_RECEIPT_AGE {
        "the time of receipt is more than 90 days ago: submit only requests from the last 90 days, and handle older ones manually as \
         overdue"
    } else {
        // Clamp to now: if the client's clock is ahead, a date that has not begun yet would give a
        // later deadline.
        return Some(received_at.min(now));
    };
    let pointer = fields.pointer("receivedAt");
    faults.push(Fault::new(ProblemKind::InvalidTime, pointer, detail));
    None
}

fn parse_message(fields: &mut FieldReader, faults: &mut Vec<Fault>) -> Option<SubjectMessage> {
    let text = fields.take_string("message", faults)?;
    // A web form may send an empty message.
    let text = text.trim();
    let is_forbidden_control = |c: char| c.is_control() && !['\n', '\r', '\t'].contains(&c);
    if text.chars().count() > MAX_MESSAGE_CHARS || text.chars().any(is_forbidden_control) {
        faults.push(Fault::new(
            ProblemKind::Invalid,
            fields.pointer("message"),
            format!("the message must have at most {MAX_MESSAGE_CHARS} characters, and no control characters other than line breaks and tabs"),
        ));
    }
    (!text.is_empty()).then(|| SubjectMessage(text.to_owned()))
}

#[cfg(test)]
mod tests;
