//! The JSON bodies of a bulk submission.

use jiff::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::problem::ProblemDocument;
use crate::validate::NewRequest;

/// A bulk submission of privacy requests.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Bulk)]
pub struct Bulk {
    /// The requests to submit, from 1 to 1,000.
    #[schema(min_items = 1, max_items = 1000)]
    pub requests: Vec<BulkItem>,
}

/// One request in a bulk submission.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = BulkItem)]
pub struct BulkItem {
    /// The request, in the same format as the body of `POST /v1/requests`.
    pub request: NewRequest,
    /// The idempotency key of this request. Equivalent to the `Idempotency-Key` header of a single submission.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false, max_length = 255)]
    pub idempotency_key: Option<String>,
}

/// The JSON field names of [`BulkItem`].
pub const BULK_ITEM_FIELDS: &[&str] = &["request", "idempotencyKey"];

/// The result of a bulk submission.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = BulkResult)]
pub struct BulkResult {
    /// The number of new requests that were durably stored.
    pub accepted: usize,
    /// The number of requests that had already been submitted.
    pub repeated: usize,
    /// The number of requests that were rejected.
    pub refused: usize,
    /// One result per request, in the order of submission.
    pub results: Vec<ItemResult>,
}

/// The result for one request of a bulk submission.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ItemResult)]
pub struct ItemResult {
    /// The HTTP status that a single submission would return: 201 (created), 200 (already submitted), 409 or 422.
    #[schema(example = 201)]
    pub status: u16,
    /// The request ID. For a request that had already been submitted, the ID of the original request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub id: Option<Uuid>,
    /// The legal deadline for responding to the data subject. Present only for a new request.
    #[serde(rename = "answerBy", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub answer_by: Option<Timestamp>,
    /// Present, and true, if the request is new and awaits approval.
    #[serde(
        rename = "awaitingApproval",
        skip_serializing_if = "std::ops::Not::not"
    )]
    #[schema(required = false)]
    pub awaiting_approval: bool,
    /// The reason why the request was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub problem: Option<ProblemDocument>,
}
