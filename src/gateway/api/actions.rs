//! Handles the gateway's `POST /v1/requests/{id}/ACTION` endpoints, with which a user acts on an
//! existing privacy request: withdraw, approve, retry, close, supersede (replace failing work with
//! a new request), record the final response, and extend the deadline.
//!
//! The ledger applies each action, and rejects it if the request's state does not allow it.

use axum::Json;
use axum::body::HttpBody as _;
use axum::extract::{Path, Request as HttpRequest, State};
use jiff::Timestamp;
use uuid::Uuid;

use super::{SharedGateway, apply_action, parse_request_id, request_not_found, with_ledger};
use crate::api_types::{
    self, CONCLUSION_FIELDS, CONCLUSION_OUTCOMES, EXTENSION_FIELDS, EXTENSION_REASONS,
    SUPERSESSION_FIELDS,
};
use crate::auth::{Caller, Verb};
use crate::limits::{MAX_BODY_BYTES, RequestLimiter};
use crate::problem::{Problem, ProblemKind};
use crate::strict_json::parse_body;
use crate::validate::MAX_CLOCK_SKEW;
use domicile_ledger::ActionOutcome;
use domicile_ledger::log_fields::record_request_id;
use domicile_requests::actions::{Letter, RequestAction};
use domicile_requests::deadline_extension::extended_deadline;
use domicile_requests::model::RequestState;
use domicile_requests::view::{RequestView, StepView};

pub(super) type ActionResponse = Result<Json<api_types::Request>, Problem>;

/// Authenticates, authorizes and rate-limits the caller of an action that takes no body. Returns
/// the caller and the parsed request ID.
async fn admit_action(
    gateway: &SharedGateway,
    id: &str,
    request: HttpRequest,
    verb: Verb,
) -> Result<(Caller, Uuid), Problem> {
    let caller = gateway.admit(&request, verb).await?;
    RequestLimiter::reject_large_body(&request)?;
    Ok((caller, parse_request_id(id)?))
}

pub(super) async fn get_request(gateway: &SharedGateway, id: Uuid) -> Result<RequestView, Problem> {
    let view = with_ledger(&gateway.settings, |ledger| async move {
        ledger.get_request(id).await
    });
    view.await?.ok_or_else(request_not_found)
}

/// Withdraw a request.
///
/// Records that the data subject has withdrawn the request, and destroys the key that encrypts its identifiers. A deletion request cannot
/// be withdrawn once a worker may have started to erase data. Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/requests/{id}/withdraw", tag = "requests", operation_id = "withdrawRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The request is withdrawn", body = api_types::Request),
        (status = 403, description = "The caller is not authorized"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request has finished, or erasure has started"),
    ),
)]
pub async fn withdraw(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> ActionResponse {
    let (caller, id) = admit_action(&gateway, &id, request, Verb::Update).await?;
    let action_outcome = apply_action(&gateway, id, &caller, &RequestAction::Withdraw).await?;
    action_response(
        &gateway,
        id,
        action_outcome,
        "it has already finished, or a target has started to erase or change data, which cannot be undone",
    )
    .await
}

/// Approve a request.
///
/// Confirms that the data subject's identity is verified, and starts processing a request that awaits approval (see `needsApproval`).
/// Repeating the call has no further effect. Requires the RBAC verb `approve`. If the workflow enforces the two-person rule, staff cannot
/// approve a request that they submitted themselves.
#[utoipa::path(
    post, path = "/v1/requests/{id}/approve", tag = "requests", operation_id = "approveRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The request is approved", body = api_types::Request),
        (status = 403, description = "The caller is not authorized"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request has already finished without being processed (for example, it was \
            withdrawn), it awaits a selection of accounts, or the two-person rule requires a different user to approve it"),
    ),
)]
pub async fn approve(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> ActionResponse {
    let (caller, id) = admit_action(&gateway, &id, request, Verb::Approve).await?;
    let action_outcome = apply_action(&gateway, id, &caller, &RequestAction::Approve).await?;
    if action_outcome == ActionOutcome::Applied {
        gateway.settings.notify_workers();
    }
    let lookup = match action_outcome {
        ActionOutcome::TooLate => get_request(&gateway, id).await?.resolution(),
        _ => Default::default(),
    };
    let conflict_detail = if lookup.awaits_selection && lookup.earlier_deletion.is_some() {
        "the request named in the evidence as earlierDeletion may have left data under the ID of an erased account. If that account was \
         the data subject's, withdraw this request and submit it again with the ID. Otherwise, call POST /v1/requests/{id}/accounts"
    } else if lookup.awaits_selection {
        "a matching account may belong to another person. Read the candidates with POST /v1/requests/{id}/reveal, and select the data \
         subject's accounts with POST /v1/requests/{id}/accounts"
    } else {
        "it finished without being processed and can no longer be approved. Submit a new request"
    };
    action_response(&gateway, id, action_outcome, conflict_detail).await
}

/// Retry a request.
///
/// Retries the request's failed steps immediately instead of at their scheduled time. A request in state `in-review` is processed again
/// from the start in every target, which is useful after you correct a rule. Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/requests/{id}/retry", tag = "requests", operation_id = "retryRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The failed steps, if any, are scheduled for an immediate retry", body = api_types::Request),
        (status = 403, description = "The caller is not authorized"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request has finished or awaits approval"),
    ),
)]
pub async fn retry(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> ActionResponse {
    let (caller, id) = admit_action(&gateway, &id, request, Verb::Update).await?;
    let action_outcome = apply_action(&gateway, id, &caller, &RequestAction::Retry).await?;
    if action_outcome == ActionOutcome::Applied {
        gateway.settings.notify_workers();
    }
    let conflict_detail = "it cannot be retried because it has finished or awaits approval. If it has finished, submit a new request. \
        Otherwise, approve it";
    action_response(&gateway, id, action_outcome, conflict_detail).await
}

/// Close a request that awaits manual action.
///
/// The audit log records who closed the request. Repeating the call has no further effect. The effect depends on the request:
///
/// - A deletion or access request in review: confirms that you hold no data on the data subject. The request finishes as `nobody-found`.
/// - A request in review whose `heldUp` field is set: cannot be closed, because the rules do not cover some data. Add the missing rules to
///   the workflow, or list the omissions in its `spec.acceptedOmissions`.
/// - A correction or opt-out in review: records that you carried out or refused the request. Specify the outcome in the body. Other kinds
///   of request need no body.
/// - A request in state `ready`: confirms that you have saved the export, or that the data subject has it. The archive is deleted.
///
/// Closing a `ready` request requires the RBAC verb `fetch`, and closing any other requires `update`. The outcome `refused` also requires
/// `approve`.
#[utoipa::path(
    post, path = "/v1/requests/{id}/close", tag = "requests", operation_id = "closeRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    request_body = Option<api_types::Conclusion>,
    responses(
        (status = 200, description = "The request is finished", body = api_types::Request),
        (status = 403, description = "The caller is not authorized"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request cannot be closed for one of these reasons: it is not waiting for manual action; the \
            rules do not cover some data; or a worker must first search a new or changed target"),
        (status = 422, description = "The request is a correction or an opt-out, and the body has no valid outcome"),
    ),
)]
pub async fn close(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> ActionResponse {
    // The verb depends on the request's state, which a caller with neither verb must not learn.
    let caller = match gateway.admit(&request, Verb::Update).await {
        Err(denial) if denial.kind == ProblemKind::Forbidden => gateway
            .admit(&request, Verb::Fetch)
            .await
            .map_err(|other| {
                if other.kind == denial.kind {
                    denial
                } else {
                    other
                }
            })?,
        result => result?,
    };
    let id = parse_request_id(&id)?;
    let view = get_request(&gateway, id).await?;
    record_request_id(id);
    if view.state == RequestState::Ready {
        gateway.authorize(&request, Verb::Fetch).await?;
    } else if !view.state.is_terminal() {
        gateway.authorize(&request, Verb::Update).await?;
    }
    // Checked now, because reading the body consumes the credentials.
    let permission_to_refuse = match view.kind.is_manual() {
        true => gateway.authorize(&request, Verb::Approve).await.map(drop),
        false => Ok(()),
    };
    let outcome = if !view.kind.is_manual() {
        RequestLimiter::reject_large_body(&request)?;
        None
    } else if request.body().is_end_stream() {
        Some(parse_conclusion(serde_json::json!({}))?)
    } else {
        let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
        Some(parse_conclusion(body)?)
    };
    if outcome == Some("refused") {
        permission_to_refuse?;
    }
    let contradicts_steps = outcome.is_some_and(|outcome| outcome != "done")
        && view.state == RequestState::InReview
        && view.steps.iter().any(StepView::has_found_data);
    let contradicts_lookup = outcome == Some("nobody-found")
        && view.state == RequestState::InReview
        && view.resolution().selected_accounts > 0;
    let outcome = outcome.map(str::to_owned);
    let action_outcome = match view.state {
        // It may have become ready since, and the caller was not authorized for that.
        RequestState::Open => ActionOutcome::TooLate,
        _ => apply_action(&gateway, id, &caller, &RequestAction::Close { outcome }).await?,
    };
    let blocker =
        api_types::omission_blocker(&view).filter(|_| view.state == RequestState::InReview);
    let conflict_detail = match &blocker {
        Some(reason) => &reason.detail,
        None if contradicts_steps => {
            "a target has applied part of it, so carry out its manualWork and close it with the outcome done"
        }
        None if contradicts_lookup => {
            "the data subject has an account, so close it with the outcome done or refused"
        }
        None if view.kind.is_manual() && view.state == RequestState::InReview => {
            "the request cannot be closed before identity resolution has finished and every target has received it; for a correction, \
             first submit the accepted values with POST /v1/requests/ID/correct"
        }
        None => {
            "only a request in state ready or in-review can be closed manually; other requests finish automatically once every target is \
             complete. If a target was added or its rules changed during the review, the request has reopened so that the target can be \
             searched"
        }
    };
    action_response(&gateway, id, action_outcome, conflict_detail).await
}

/// Close a request that a new request replaces.
///
/// Use this when a target cannot process a request because an identifier is missing (`lastFailure` is `identifier`). First submit a new
/// request that includes the identifier, then call this operation on the original request. The original closes, and all of its unfinished
/// steps are canceled with outcome `retired`, because a mistyped identifier could select another person. Their evidence records the
/// caller, the time and the reason code `filed-anew`. Repeating the call has no further effect.
///
/// The replacement must be another request of the same kind that was not withdrawn, denied or superseded. Without a body, it is the
/// latest later request that has an identifier of the same data subject.
#[utoipa::path(
    post, path = "/v1/requests/{id}/supersede", tag = "requests", operation_id = "supersedeRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    request_body = Option<api_types::Supersession>,
    responses(
        (status = 200, description = "The request is closed. Its unfinished steps now have outcome `retired`: they \
            will not be retried, and the new request that you submitted replaces them", body = api_types::Request),
        (status = 403, description = "The caller is not authorized"),
        (status = 404, description = "The request does not exist"),
        (status = 400, description = "The body is not valid JSON"),
        (status = 409, description = "No step of the request is failing because of a missing identifier, or it has no valid replacement"),
        (status = 413, description = "The body is too large"),
        (status = 415, description = "The content type is not `application/json`"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub async fn supersede(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> ActionResponse {
    let caller = gateway.admit(&request, Verb::Update).await?;
    let id = parse_request_id(&id)?;
    let replacement = if request.body().is_end_stream() {
        None
    } else {
        let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
        parse_replacement(body)?
    };
    let action = RequestAction::Supersede { replacement };
    let action_outcome = apply_action(&gateway, id, &caller, &action).await?;
    let conflict_detail = "none of its steps is failing because of a missing identifier. Check the steps with GET /v1/requests/{id}";
    action_response(&gateway, id, action_outcome, conflict_detail).await
}

/// Record the final response.
///
/// Call this after your own system has sent the data subject the final response to a finished request. If the workflow has a desk (web
/// console), the request is removed from the desk's task list and the data subject's contact address is deleted. The compliance metrics use
/// the time of your first call as the response time.
#[utoipa::path(
    post, path = "/v1/requests/{id}/responded", tag = "requests", operation_id = "recordResponse",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The ledger has recorded that the data subject was sent a response", body = api_types::Request),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `update`)"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request has not finished yet"),
    ),
)]
pub async fn record_response(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> ActionResponse {
    let (caller, id) = admit_action(&gateway, &id, request, Verb::Update).await?;
    let action_outcome = if get_request(&gateway, id).await?.state.is_terminal() {
        let letter = Letter::Answer;
        apply_action(&gateway, id, &caller, &RequestAction::Letter { letter }).await?
    } else {
        ActionOutcome::TooLate
    };
    let conflict_detail = "it is still open. Record the final response after the request has finished (`closedAt` is set)";
    action_response(&gateway, id, action_outcome, conflict_detail).await
}

/// Extend a request's deadline.
///
/// Extends the deadline by as much as the applicable laws permit. A deadline can be extended only once, and only if you notified the data
/// subject of the extension within the period that the laws set. Pass the time of that notice in `noticeSentAt`. If Domicile emails the
/// request's letters, you can omit `noticeSentAt`. Domicile then sends the notice, and sets `extendedTo` once the relay has accepted it.
/// After the original deadline, the call succeeds only if the notice was marked as sent at the desk before that deadline.
#[utoipa::path(
    post, path = "/v1/requests/{id}/extend", tag = "requests", operation_id = "extendRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    request_body = api_types::Extension,
    responses(
        (status = 200, description = "The deadline is extended, or the extension notice is queued", body = api_types::Request),
        (status = 400, description = "The body is not valid JSON"),
        (status = 403, description = "The caller is not authorized"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request has finished, or its deadline was already extended"),
        (status = 413, description = "The body is too large"),
        (status = 415, description = "The content type is not `application/json`"),
        (status = 422, description = "The applicable laws do not permit the extension, or the body failed validation"),
    ),
)]
pub async fn extend(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> ActionResponse {
    let caller = gateway.admit(&request, Verb::Update).await?;
    let id = parse_request_id(&id)?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let view = get_request(&gateway, id).await;
    let is_mailed = view.as_ref().is_ok_and(|view| !view.notices.is_empty());
    // Without the request, it is unknown whether the body needs `noticeSentAt`.
    let (notice_sent_at, reason) = parse_extension(body, is_mailed || view.is_err())?;
    let view = view?;
    record_request_id(id);
    let conflict_detail =
        "it has finished, or its deadline was already extended (only one extension is allowed)";
    if view.state.is_terminal() {
        return action_response(&gateway, id, ActionOutcome::TooLate, conflict_detail).await;
    }
    let now = Timestamp::now();
    let to = match view.extended_to {
        // Already extended. The ledger distinguishes a retry of the same call from a second
        // extension.
        Some(to) => to,
        None => compute_extension(&view, notice_sent_at.unwrap_or(now), now)?,
    };
    let reason = reason.to_owned();
    let action = match notice_sent_at {
        Some(_) => RequestAction::Extend { to, reason },
        None => RequestAction::AnnounceExtension { to, reason },
    };
    let action_outcome = apply_action(&gateway, id, &caller, &action).await?;
    let conflict_detail = match view.extended_to.or(notice_sent_at) {
        None if view.answer_by < now => {
            "it is too late to email an extension notice. Pass the time of the earlier notice in noticeSentAt"
        }
        _ => conflict_detail,
    };
    action_response(&gateway, id, action_outcome, conflict_detail).await
}

/// Parses the body of a `close` call and returns the outcome of the manually executed request.
fn parse_conclusion(body: serde_json::Value) -> Result<&'static str, Problem> {
    parse_body(body, CONCLUSION_FIELDS, |fields, faults| {
        fields.take_enum("outcome", CONCLUSION_OUTCOMES, faults)
    })
}

/// Parses the body of a `supersede` call and returns the replacement, if it names one.
fn parse_replacement(body: serde_json::Value) -> Result<Option<Uuid>, Problem> {
    if body.is_null() {
        return Ok(None);
    }
    parse_body(body, SUPERSESSION_FIELDS, |fields, faults| {
        Some(fields.take_if_set("replacement", |fields| {
            fields.take_typed("replacement", "a request ID", faults)
        }))
    })
}

/// Parses the body of an `extend` call and returns the time of the notice and the reason.
fn parse_extension(
    body: serde_json::Value,
    is_mailed: bool,
) -> Result<(Option<Timestamp>, &'static str), Problem> {
    // The notice must state the reason, and Domicile has no text for `other`.
    let can_announce = is_mailed && body.get("reason").is_none_or(|reason| reason != "other");
    parse_body(body, EXTENSION_FIELDS, |fields, faults| {
        let notice_sent_at = fields.take_timestamp("noticeSentAt", faults);
        if notice_sent_at.is_none() && !can_announce && faults.is_empty() {
            fields.report_missing(
                "noticeSentAt",
                "specify when the data subject was notified of the extension",
                faults,
            );
        }
        let reason = fields.take_enum("reason", EXTENSION_REASONS, faults);
        Some((notice_sent_at, reason?))
    })
}

/// Returns the extended deadline that the request's regimes (privacy laws) permit.
fn compute_extension(
    view: &RequestView,
    notice_sent_at: Timestamp,
    now: Timestamp,
) -> Result<Timestamp, Problem> {
    // Tolerate a client clock that is slightly ahead.
    let skew = notice_sent_at.duration_since(now);
    let notified_at = if skew.is_positive() && skew.unsigned_abs() <= MAX_CLOCK_SKEW {
        now
    } else {
        notice_sent_at
    };
    extended_deadline(view, notified_at, now)
        .map_err(|error| Problem::new(ProblemKind::ExtensionNotAllowed, error.to_string()))
}

/// Converts the outcome of an action to a response: the current request on success, and a problem
/// otherwise. `conflict_detail` explains why the request's state does not allow the action.
pub(super) async fn action_response(
    gateway: &SharedGateway,
    id: Uuid,
    action_outcome: ActionOutcome,
    conflict_detail: &str,
) -> ActionResponse {
    if action_outcome != ActionOutcome::NotFound {
        record_request_id(id);
    }
    match action_outcome {
        ActionOutcome::NotFound => Err(request_not_found()),
        ActionOutcome::SelfApprovalDenied if get_request(gateway, id).await?.is_appeal() => {
            Err(Problem::new(
                ProblemKind::WrongState,
                "the appeal was not changed: you submitted it or decided the original request, so another user must decide it",
            ))
        }
        ActionOutcome::SelfApprovalDenied => Err(Problem::new(
            ProblemKind::WrongState,
            "the request was not changed: you submitted it, so another user must approve it",
        )),
        ActionOutcome::NoReplacement => Err(Problem::new(
            ProblemKind::WrongState,
            "the request was not changed: it has no valid replacement. Submit a new request of the same kind, and repeat this call \
             with the body {\"replacement\": \"NEW_REQUEST_ID\"}. A withdrawn, denied or superseded request is no replacement",
        )),
        ActionOutcome::TooLate => Err(Problem::new(
            ProblemKind::WrongState,
            format!("the request was not changed: {conflict_detail}"),
        )),
        ActionOutcome::Applied | ActionOutcome::AlreadyApplied => {
            Ok(Json(get_request(gateway, id).await?.into()))
        }
    }
}
