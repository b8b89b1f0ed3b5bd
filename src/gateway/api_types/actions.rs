//! The JSON bodies that extend, close, supersede or refuse a request, or retire a target.

use jiff::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;
use uuid::Uuid;

/// The reason for a deadline extension, and when the data subject was notified.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Extension)]
pub struct Extension {
    /// When the data subject was notified of the extension and its reason. Omit it to have Domicile email the notice, which requires a
    /// request with `notices` and a reason other than `other`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub notice_sent_at: Option<Timestamp>,
    /// The reason for the extension: `complexity`, `number-of-requests` or `other`.
    #[schema(example = "complexity")]
    pub reason: String,
}

/// The JSON field names of [`Extension`].
pub const EXTENSION_FIELDS: &[&str] = &["noticeSentAt", "reason"];
/// Valid extension reasons. Free text is not accepted, because it could contain the data subject's
/// name.
pub const EXTENSION_REASONS: &[&str] = &["complexity", "number-of-requests", "other"];

/// The outcome of a correction or an opt-out, which is carried out manually.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Conclusion)]
pub struct Conclusion {
    /// The outcome: `done` (you carried out the request), `refused` (a law permits the refusal, and the data subject was told why) or
    /// `nobody-found` (you hold no data on the data subject).
    #[schema(example = "done")]
    pub outcome: String,
}

/// The JSON field names of [`Conclusion`].
pub const CONCLUSION_FIELDS: &[&str] = &["outcome"];
/// Valid values of a conclusion's `outcome`.
pub const CONCLUSION_OUTCOMES: &[&str] = &["done", "refused", "nobody-found"];

/// The request that replaces a superseded one.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Supersession)]
pub struct Supersession {
    /// The ID of the new request. Required unless it has an identifier of the same data subject as the original.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub replacement: Option<Uuid>,
}

/// The JSON field names of [`Supersession`].
pub const SUPERSESSION_FIELDS: &[&str] = &["replacement"];

/// The grounds for refusing a request.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Refusal)]
pub struct Refusal {
    /// The reason for the refusal: `not-verifiable` (the requester's identity cannot be verified), `not-the-person` (the requester is not
    /// the data subject), `exempt` (a legal exemption applies) or `other`.
    #[schema(example = "not-verifiable")]
    pub reason: String,
    /// The section of the law that grants the exemption. Required if `reason` is `exempt`, and not allowed otherwise.
    #[schema(
        required = false,
        example = "Civ. Code 1798.105(d)(8)",
        max_length = 40
    )]
    pub section: Option<String>,
    /// Completes the sentence "We have denied your request because" in the denial notice. Allowed only if `reason` is `other`. It is
    /// stored encrypted, as the request's last note.
    #[schema(required = false, max_length = 2000)]
    pub explanation: Option<String>,
}

/// The JSON field names of [`Refusal`].
pub const REFUSAL_FIELDS: &[&str] = &["reason", "section", "explanation"];
/// Valid refusal reasons.
pub const REFUSAL_REASONS: &[&str] = &["not-verifiable", "not-the-person", "exempt", "other"];

/// The reason for retiring a target that was removed from the workflow.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Retirement)]
pub struct Retirement {
    /// Why the target was removed: `switched-off` (the system was decommissioned, with all its data), `renamed` (the workflow lists the
    /// system under another name) or `erased-by-hand` (the data was erased manually).
    #[schema(example = "switched-off")]
    pub reason: String,
}

/// The JSON field names of [`Retirement`].
pub const RETIREMENT_FIELDS: &[&str] = &["reason"];
/// Valid reasons for retiring a target.
pub const RETIREMENT_REASONS: &[&str] = &["switched-off", "renamed", "erased-by-hand"];

/// The result of retiring a target.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Retired)]
pub struct Retired {
    /// The number of requests in which this call canceled the step for the retired target.
    pub requests: u64,
    /// True if no request is waiting for the target any longer. If false, the call reached its time limit: repeat it to process the
    /// remaining requests.
    pub complete: bool,
}
