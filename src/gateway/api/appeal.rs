//! Handles the gateway's `POST /v1/requests/{id}/appeal`, with which a data subject's appeal against
//! the decision on a privacy request is submitted.

use std::collections::BTreeMap;

use axum::extract::{Path, Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

use super::ownership::RequestReader;
use super::submit::response_with_location;
use super::{SharedGateway, ledger_rejected, parse_request_id, with_ledger};
use crate::api_types;
use crate::appeals::{APPEAL_FIELDS, prepare_appeal};
use crate::group_commit::log_accepted;
use crate::limits::MAX_BODY_BYTES;
use crate::problem::{Problem, ProblemKind};
use crate::strict_json::parse_body;
use crate::validate::{SubmissionMode, Values};
use domicile_ledger::SubmitResult;

/// An appeal to submit. It inherits the kind, purposes and regimes of the original request.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewAppeal {
    /// The data subject's identifiers, as in a new request. At least one must belong to the original request.
    pub identifiers: BTreeMap<String, Values>,
    /// The channel through which the appeal was received, as in a new request.
    pub channel: Option<String>,
    /// When your organization received the appeal. Its deadline is calculated from this time. Defaults to the current time.
    #[schema(format = DateTime)]
    pub received_at: Option<String>,
    /// The data subject's reasons for the appeal. At most 4,000 characters.
    #[schema(max_length = 4000)]
    pub message: Option<String>,
    /// The address to which the letters are emailed, as in a new request.
    pub contact: Option<String>,
}

/// Appeal the decision on a request.
///
/// Creates a request of the same kind that awaits approval. Approve it to carry it out, or refuse it to uphold the decision. A user who
/// decided the original request can do neither. Repeating the call has no further effect. Requires the RBAC verb `create`.
#[utoipa::path(
    post, path = "/v1/requests/{id}/appeal", tag = "requests", operation_id = "appealRequest",
    params(("id" = Uuid, Path, description = "The ID of the original request")),
    request_body = NewAppeal,
    responses(
        (status = 201, description = "The appeal was created and is durably stored", body = api_types::Request, headers(("Location" = String, description = "The path of the appeal"))),
        (status = 200, description = "The same appeal was already submitted", body = api_types::Request, headers(("Location" = String, description = "The path of the appeal"))),
        (status = 400, description = "The body is not valid JSON"),
        (status = 403, description = "The caller is not authorized"),
        (status = 404, description = "The request does not exist, or the caller may not read it"),
        (status = 409, description = "The request has no result, is an appeal, or already has a different appeal"),
        (status = 413, description = "The body is too large"),
        (status = 415, description = "The content type is not `application/json`"),
        (status = 422, description = "The body failed validation, or no identifier belongs to the original request"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable, or the workflow is being drained for its deletion"),
    ),
)]
pub async fn appeal(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let caller = gateway.admit_submission(&request).await?;
    let id = parse_request_id(&id)?;
    let reader = RequestReader::new(&caller, &request);
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    reject_unknown_fields(body.clone())?;
    let original = reader.get_request(&gateway, id).await?;
    let settings = &gateway.settings;
    let (ledger, workflow, keyring) = (settings.ledger(), settings.workflow(), settings.keyring());
    let prepared = prepare_appeal(
        &ledger,
        &original,
        &body,
        SubmissionMode::Single,
        &workflow,
        &keyring,
    )
    .await?;
    let appeal = &prepared.submission;
    let two_person_rule = caller.staff.is_some()
        && workflow.requires_two_person_approval(appeal.kind, &appeal.regimes);
    let self_approvable = (!two_person_rule).then_some(appeal.id);
    let (batch, targets, actor) = (&[prepared.encrypted], &workflow.targets, &caller.name);
    let results = with_ledger(settings, |ledger| async move {
        ledger
            .submit_audited(batch, targets, actor, self_approvable.as_slice())
            .await
    })
    .await?;
    log_accepted(batch, &results);
    let (status, id) = match results.first().ok_or_else(ledger_rejected)? {
        SubmitResult::Conflict(other) => return Err(already_appealed(*other)),
        SubmitResult::Duplicate(other) if *other != appeal.id => (StatusCode::OK, *other),
        SubmitResult::Created | SubmitResult::Duplicate(_) => (StatusCode::CREATED, appeal.id),
    };
    settings.notify_workers();
    match reader.get_request(&gateway, id).await {
        Ok(view) => Ok(response_with_location(status, view.into())),
        // Another caller has submitted the same appeal.
        Err(problem) if problem.kind == ProblemKind::UnknownRequest => Err(already_appealed(id)),
        Err(problem) => Err(problem),
    }
}

fn already_appealed(appeal: Uuid) -> Problem {
    let detail = format!(
        "the request already has the appeal {appeal}: to replace that appeal, withdraw it first"
    );
    Problem::new(ProblemKind::WrongState, detail)
}

fn reject_unknown_fields(body: Value) -> Result<(), Problem> {
    parse_body(body, APPEAL_FIELDS, |fields, _| {
        for name in APPEAL_FIELDS {
            fields.take(name);
        }
        Some(())
    })
}
