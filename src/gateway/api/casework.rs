//! Handles the gateway's endpoints for the work of staff on one open privacy request: its assignee,
//! its notes, the values of a correction, and the audited read of this data.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Path, Request as HttpRequest, State};
use domicile_ledger::case_files::UNPAIRED_TASK;
use domicile_ledger::casework::CaseworkError;
use domicile_ledger::log_fields::record_request_id;
use domicile_requests::model::{CorrectionValues, Identifiers};
use domicile_requests::resolution::details::AccountDetails;
use jiff::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;

use super::actions::get_request;
use super::staff::{admit_casework, changed_request};
use super::{SharedGateway, parse_request_id};
use crate::api_types;
use crate::auth::Verb;
use crate::limits::{MAX_BODY_BYTES, RequestLimiter};
use crate::problem::Problem;
use crate::strict_json::parse_body;

/// The assignee that stands for the caller.
pub(super) const CALLER_ALIAS: &str = "me";

/// The new assignee of a request.
#[derive(ToSchema)]
pub struct Assignment {
    /// A user name, or `me` for the caller. Omit the field to remove the assignee.
    #[schema(example = "ada@example.com", max_length = 254)]
    assignee: Option<String>,
}

/// A note to add to a request.
#[derive(ToSchema)]
pub struct NewNote {
    /// Plain text, which may contain personal data.
    #[schema(min_length = 1, max_length = 2000)]
    text: String,
}

/// The values that staff have accepted for a correction.
#[derive(ToSchema)]
pub struct Correction {
    /// The new value of each of 1 to 20 fields. A name has at most 64 characters, and a value at most 500. An empty value clears the field.
    values: BTreeMap<String, String>,
}

/// The personal data that staff need for their work on a request.
#[derive(Serialize, ToSchema)]
pub struct CaseFile {
    /// For each manual target with an open task, the identifiers that the target needs. An identifier has a string or a list of strings.
    #[schema(value_type = Object)]
    tasks: BTreeMap<String, Identifiers>,
    /// The accepted values of a correction.
    #[serde(skip_serializing_if = "Option::is_none")]
    correction: Option<BTreeMap<String, String>>,
    /// The notes, oldest first.
    notes: Vec<Note>,
    /// The identifiers of each matching account, while the request awaits a selection of accounts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>, required = false)]
    candidates: Vec<Identifiers>,
    /// The values of `spec.resolve.displayColumns` by column, for each of `candidates` in the same order, or a `warning` if no
    /// account has the candidate's ID. Absent if there are none.
    #[serde(rename = "candidateDetails", skip_serializing_if = "has_no_details")]
    #[schema(value_type = Vec<Object>, required = false)]
    candidate_details: Vec<AccountDetails>,
}

fn has_no_details(details: &[AccountDetails]) -> bool {
    details.iter().all(AccountDetails::is_empty)
}

/// A staff note.
#[derive(Serialize, ToSchema)]
pub struct Note {
    /// The author, as named in the audit log.
    by: String,
    /// When the note was added.
    #[schema(value_type = String, format = DateTime)]
    at: Timestamp,
    /// The text of the note.
    text: String,
}

/// Assign a request.
///
/// Sets or removes the staff member who is responsible for an unfinished request. The assignment does not change any permission.
#[utoipa::path(
    post, path = "/v1/requests/{id}/assign", tag = "requests", operation_id = "assignRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    request_body = Assignment,
    responses(
        (status = 200, description = "The assignee is set", body = api_types::Request),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `update`)"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request has finished"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub async fn assign(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<api_types::Request>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Update).await?;
    let id = parse_request_id(&id)?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let body = parse_body(body, &["assignee"], |fields, faults| {
        let assignee = fields.take_string("assignee", faults);
        Some(Assignment { assignee })
    })?;
    let assignee = match body.assignee.as_deref() {
        Some(CALLER_ALIAS) => Some(casework.actor.as_str()),
        other => other,
    };
    casework.assign(id, assignee).await?;
    changed_request(&gateway, id).await
}

/// Add a note to a request.
///
/// The note is encrypted, and is deleted when the request finishes. Repeating the latest note has no further effect.
#[utoipa::path(
    post, path = "/v1/requests/{id}/notes", tag = "requests", operation_id = "addNote",
    params(("id" = Uuid, Path, description = "The request ID")),
    request_body = NewNote,
    responses(
        (status = 200, description = "The note is stored", body = api_types::Request),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `update`)"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request has finished, or has 100 notes"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub async fn add_note(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<api_types::Request>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Update).await?;
    let id = parse_request_id(&id)?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let body = parse_body(body, &["text"], |fields, faults| {
        let text = fields.take_string("text", faults).unwrap_or_default();
        Some(NewNote { text })
    })?;
    casework.add_note(id, &body.text).await?;
    changed_request(&gateway, id).await
}

/// Enter the accepted values of a correction.
///
/// The values are encrypted, and go to each webhook with a `correctURL` and to each manual target that takes corrections. The request
/// finishes when all of them have, so correct any other system first. Different values replace the earlier ones and go to every target
/// again. Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/requests/{id}/correct", tag = "requests", operation_id = "correctRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    request_body = Correction,
    responses(
        (status = 200, description = "The values are stored", body = api_types::Request),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `update`)"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request is not an approved, unfinished correction, no target takes \
            corrections, or a worker is sending the previous values"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub async fn correct(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<api_types::Request>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Update).await?;
    let id = parse_request_id(&id)?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let body = parse_body(body, &["values"], |fields, faults| {
        let values = fields.take_typed("values", "an object whose values are strings", faults)?;
        Some(Correction { values })
    })?;
    casework
        .enter_correction(id, &CorrectionValues(body.values))
        .await?;
    gateway.settings.notify_workers();
    changed_request(&gateway, id).await
}

/// Read the notes, corrected values, candidate accounts and task identifiers of a request.
///
/// The audit log records each call before any data is returned. A caller can read the data of 500 requests per hour.
#[utoipa::path(
    post, path = "/v1/requests/{id}/reveal", tag = "requests", operation_id = "revealRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The decrypted data", body = CaseFile),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `identify`)"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request has finished, and its data has been deleted, or the \
            values for an open task can combine into another person's key"),
    ),
)]
pub async fn reveal(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<CaseFile>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Identify).await?;
    RequestLimiter::reject_large_body(&request)?;
    let id = parse_request_id(&id)?;
    let view = get_request(&gateway, id).await?;
    record_request_id(id);
    let file = casework.read_case_files(&[id]).await?.remove(&id);
    let file = file.ok_or(CaseworkError::Conflict(
        "the request has finished, and its personal data has been deleted",
    ))?;
    let workflow = gateway.settings.workflow();
    let tasks = view.steps.iter().filter_map(|step| {
        let target = workflow
            .manual_target(&step.target)
            .filter(|_| step.is_open_task())?;
        let identifiers = file.identifiers(&target.identifiers);
        Some(identifiers.map(|identifiers| (step.target.clone(), identifiers)))
    });
    let tasks: Option<_> = tasks.collect();
    let tasks = tasks.ok_or(CaseworkError::Conflict(UNPAIRED_TASK))?;
    let notes = file.notes.into_iter().map(|note| Note {
        by: note.by,
        at: note.at,
        text: note.text,
    });
    Ok(Json(CaseFile {
        tasks,
        correction: file.correction.map(|values| values.0),
        notes: notes.collect(),
        candidates: file.candidates,
        candidate_details: file.candidate_details,
    }))
}
