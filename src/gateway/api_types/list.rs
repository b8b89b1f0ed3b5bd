//! The JSON bodies of a list of requests.

use domicile_ledger::RequestSummary;
use jiff::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::validate::wire_name;

/// One page of a list of requests.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Page)]
pub struct Page {
    /// The requests. Unfinished requests are sorted by deadline, and finished requests by the time they finished.
    pub items: Vec<Entry>,
    /// The cursor to pass as `after` to get the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub next: Option<String>,
}

/// The summary of a request in a list.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Entry)]
pub struct Entry {
    /// The request ID.
    pub id: Uuid,
    /// The request kind: `deletion`, `access`, `correction` or `opt-out`.
    pub kind: String,
    /// The request state. See `state` in the `Request` schema.
    pub state: String,
    /// The privacy laws (regimes) that apply to the request.
    pub regimes: Vec<String>,
    /// The channel through which the request was received: `api`, `operator`, `agent` or `registry`.
    pub channel: String,
    /// When the request was received. Legal deadlines are calculated from this time.
    #[schema(value_type = String, format = DateTime)]
    pub received_at: Timestamp,
    /// The deadline for acknowledging receipt to the data subject. Omitted if no applicable law requires an acknowledgment.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub acknowledge_by: Option<Timestamp>,
    /// The current legal deadline, including any extension.
    #[schema(value_type = String, format = DateTime)]
    pub deadline: Timestamp,
    /// Whether the deadline was extended.
    pub extended: bool,
    /// When the request finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub closed_at: Option<Timestamp>,
    /// The total number of steps (one per target).
    pub steps: u32,
    /// The number of completed steps.
    pub steps_done: u32,
    /// The number of steps that have failed and are not yet complete.
    pub steps_failing: u32,
}

impl From<RequestSummary> for Entry {
    fn from(summary: RequestSummary) -> Self {
        Self {
            id: summary.id,
            kind: wire_name(summary.kind),
            state: wire_name(summary.state),
            regimes: summary.regimes,
            channel: wire_name(summary.channel),
            received_at: summary.received_at,
            acknowledge_by: summary.acknowledge_by,
            deadline: summary.deadline,
            extended: summary.extended,
            closed_at: summary.closed_at,
            steps: summary.steps,
            steps_done: summary.steps_done,
            steps_failing: summary.steps_failing,
        }
    }
}
