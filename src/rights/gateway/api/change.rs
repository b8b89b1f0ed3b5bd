//! Handles user actions on an existing request: withdraw, approve, retry, close, supersede, record
//! the response, and extend the deadline.

use axum::Json;
use axum::body::HttpBody as _;
use axum::extract::{Path, Request as HttpRequest, State};
use jiff::Timestamp;
use uuid::Uuid;

use super::{Shared, act, id_of, patiently, unknown};
use crate::gateway::answers::{
    self, CONCLUSION_FIELDS, CONCLUSIONS, EXTENSION_FIELDS, EXTENSION_REASONS,
};
use crate::gateway::auth::{Caller, Verb};
use crate::gateway::limits::{Limits, SINGLE};
use crate::gateway::problem::{Problem, ProblemKind};
use crate::gateway::strict_json::Fields;
use crate::gateway::validate::AHEAD_MAX;
use crate::log_fields::call_is_about;
use domicile_ledger::acts::Letter;
use domicile_ledger::extension::extended_deadline;
use domicile_ledger::model::RequestState as Stand;
use domicile_ledger::{RequestAction, ActionOutcome, RequestView};

type Answer = Result<Json<answers::Request>, Problem>;

/// Admits the caller for an action that takes no body, and parses the request ID.
async fn admitted(
    gateway: &Shared,
    id: &str,
    request: HttpRequest,
) -> Result<(Caller, Uuid), Problem> {
    let caller = gateway
        .admit(request.headers(), request.extensions().get(), Verb::Update)
        .await?;
    Limits::none(&request)?;
    Ok((caller, id_of(id)?))
}

async fn read(gateway: &Shared, id: Uuid) -> Result<RequestView, Problem> {
    let view = patiently(
        &gateway.settings,
        |ledger| async move { ledger.get_request(id).await },
    );
    view.await?.ok_or_else(unknown)
}

/// Withdraw a request.
///
/// Records that the data subject has withdrawn the request, and destroys the key that encrypts its identifiers. A deletion request cannot
/// be withdrawn once a worker may have started to erase data. Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/requests/{id}/withdraw", tag = "requests", operation_id = "withdrawRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The request is withdrawn", body = answers::Request),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "The request does not exist", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "The request has finished, or erasure has started", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn withdraw(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Answer {
    let (caller, id) = admitted(&gateway, &id, request).await?;
    let changed = act(&gateway, id, &caller, &RequestAction::Withdraw).await?;
    done(
        &gateway,
        id,
        changed,
        "it has already finished, or erasure has started and cannot be undone",
    )
    .await
}

/// Approve a request.
///
/// Confirms that the data subject's identity is verified, and starts processing a request that awaits approval (see `needsApproval`).
/// Repeating the call has no further effect. Staff need the RBAC verb `approve`. If the workflow enforces the two-person rule, they cannot
/// approve a request that they submitted themselves.
#[utoipa::path(
    post, path = "/v1/requests/{id}/approve", tag = "requests", operation_id = "approveRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The request is approved", body = answers::Request),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "The request does not exist", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "The request has already finished without being processed (for example, it was \
            withdrawn), or the two-person rule requires a different user to approve it", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn approve(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Answer {
    let (caller, id) = admitted(&gateway, &id, request).await?;
    caller.authorize_decision()?;
    let changed = act(&gateway, id, &caller, &RequestAction::Approve).await?;
    if changed == ActionOutcome::Applied {
        gateway.settings.wake();
    }
    let too_late =
        "it finished without being processed and can no longer be approved. Submit a new request";
    done(&gateway, id, changed, too_late).await
}

/// Retry a request.
///
/// Retries the request's failed steps immediately instead of at their scheduled time. A request in state `in-review` is processed again
/// from the start in every target, which is useful after you correct a rule. Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/requests/{id}/retry", tag = "requests", operation_id = "retryRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The failed steps, if any, are scheduled for an immediate retry", body = answers::Request),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "The request does not exist", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "The request has finished or awaits approval", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn retry(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Answer {
    let (caller, id) = admitted(&gateway, &id, request).await?;
    let changed = act(&gateway, id, &caller, &RequestAction::Retry).await?;
    if changed == ActionOutcome::Applied {
        gateway.settings.wake();
    }
    let too_late = "it cannot be retried because it has finished or awaits approval. If it has finished, submit a new request. \
        Otherwise, approve it";
    done(&gateway, id, changed, too_late).await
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
/// - A request in state `ready`: confirms that the data subject has the export, although the gateway did not register a complete
///   download. The archive is deleted.
#[utoipa::path(
    post, path = "/v1/requests/{id}/close", tag = "requests", operation_id = "closeRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    request_body = Option<answers::Conclusion>,
    responses(
        (status = 200, description = "The request is finished", body = answers::Request),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "The request does not exist", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "The request cannot be closed for one of these reasons: it is not waiting for manual action; the \
            rules do not cover some data; or a worker must first search a new or changed target", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 422, description = "The request is a correction or an opt-out, and the body has no valid outcome", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn close(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Answer {
    let caller = gateway
        .admit(request.headers(), request.extensions().get(), Verb::Update)
        .await?;
    let id = id_of(&id)?;
    let view = read(&gateway, id).await?;
    call_is_about(id);
    let outcome = if !view.kind.is_manual() {
        Limits::none(&request)?;
        None
    } else if request.body().is_end_stream() {
        Some(conclusion(serde_json::json!({}))?)
    } else {
        let (body, _room) = gateway.limits.json(request, SINGLE).await?;
        Some(conclusion(body)?)
    };
    if outcome == Some("refused") {
        caller.authorize_decision()?;
    }
    if view.state == Stand::Ready {
        caller.authorize_delivery()?;
    }
    let outcome = outcome.map(str::to_owned);
    let changed = act(&gateway, id, &caller, &RequestAction::Close { outcome }).await?;
    let left_out = answers::left_out(&view).filter(|_| view.state == Stand::InReview);
    let too_late = match &left_out {
        Some(why) => &why.detail,
        None => {
            "only a request in state ready or in-review can be closed manually; other requests finish automatically once every target is \
             complete. If a target was added or its rules changed during the review, the request has reopened so that the target can be \
             searched"
        }
    };
    done(&gateway, id, changed, too_late).await
}

/// Mark failing steps as superseded by a new request.
///
/// Use this when a target cannot process a request because an identifier is missing (`lastFailure` is `identifier`). First submit a new
/// request that includes the identifier, then call this operation on the original request. The steps that fail for this reason are canceled
/// with outcome `retired`. Their evidence records the caller, the time and the reason code `filed-anew`. The other steps of the original
/// request continue. Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/requests/{id}/supersede", tag = "requests", operation_id = "supersedeRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The steps that failed for lack of an identifier now have outcome `retired`: they \
            will not be retried, and the new request that you submitted replaces them", body = answers::Request),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "The request does not exist", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "No step of the request is failing because of a missing identifier", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn supersede(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Answer {
    let (caller, id) = admitted(&gateway, &id, request).await?;
    let changed = act(&gateway, id, &caller, &RequestAction::Supersede).await?;
    let too_late = "none of its steps is failing because of a missing identifier. Check the steps with GET /v1/requests/{id}";
    done(&gateway, id, changed, too_late).await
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
        (status = 200, description = "The ledger has recorded that the data subject was sent a response", body = answers::Request),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `update`)", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "The request does not exist", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "The request has not finished yet", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn responded(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Answer {
    let (caller, id) = admitted(&gateway, &id, request).await?;
    let changed = if read(&gateway, id).await?.state.is_terminal() {
        let letter = Letter::Answer;
        act(&gateway, id, &caller, &RequestAction::Letter { letter }).await?
    } else {
        ActionOutcome::TooLate
    };
    let still_open = "it is still open. Record the final response after the request has finished (`closedAt` is set)";
    done(&gateway, id, changed, still_open).await
}

/// Extend a request's deadline.
///
/// Extends the deadline by as much as the applicable laws permit. A deadline can be extended only once, and only if you notified the data
/// subject of the extension within the period that the laws set. Pass the time of that notice in `noticeSentAt`.
#[utoipa::path(
    post, path = "/v1/requests/{id}/extend", tag = "requests", operation_id = "extendRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    request_body = answers::Extension,
    responses(
        (status = 200, description = "The deadline is extended", body = answers::Request),
        (status = 400, description = "The body is not valid JSON", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "The request does not exist", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "The request has finished, or its deadline was already extended", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 413, description = "The body is too large", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 415, description = "The content type is not `application/json`", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 422, description = "The applicable laws do not permit the extension, or the body failed validation", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn extend(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Answer {
    let caller = gateway
        .admit(request.headers(), request.extensions().get(), Verb::Update)
        .await?;
    let id = id_of(&id)?;
    let (body, _room) = gateway.limits.json(request, SINGLE).await?;
    let (notice, reason) = extension(body)?;
    let view = read(&gateway, id).await?;
    call_is_about(id);
    let too_late =
        "it has finished, or its deadline was already extended (only one extension is allowed)";
    if view.state.is_terminal() {
        return done(&gateway, id, ActionOutcome::TooLate, too_late).await;
    }
    let to = match view.extended_to {
        // Already extended. The ledger distinguishes a retry of the same call from a second
        // extension.
        Some(to) => to,
        None => extended(&view, notice, Timestamp::now())?,
    };
    let reason = reason.to_owned();
    let changed = act(&gateway, id, &caller, &RequestAction::Extend { to, reason }).await?;
    done(&gateway, id, changed, too_late).await
}

/// Parses the body of a `close` call and returns the outcome of the manually executed request.
fn conclusion(body: serde_json::Value) -> Result<&'static str, Problem> {
    let mut faults = Vec::new();
    let Some(mut fields) = Fields::of(body, String::new(), &mut faults) else {
        return Err(Problem::of(faults));
    };
    let outcome = fields.word("outcome", CONCLUSIONS, &mut faults);
    fields.done(CONCLUSION_FIELDS, &mut faults);
    match outcome {
        Some(outcome) if faults.is_empty() => Ok(outcome),
        _ => Err(Problem::of(faults)),
    }
}

/// Parses the body of an `extend` call and returns the time of the notice and the reason.
fn extension(body: serde_json::Value) -> Result<(Timestamp, &'static str), Problem> {
    let mut faults = Vec::new();
    let Some(mut fields) = Fields::of(body, String::new(), &mut faults) else {
        return Err(Problem::of(faults));
    };
    let notice = fields.time("noticeSentAt", &mut faults);
    if notice.is_none() && faults.is_empty() {
        fields.missing(
            "noticeSentAt",
            "specify when the data subject was notified of the extension",
            &mut faults,
        );
    }
    let reason = fields.word("reason", EXTENSION_REASONS, &mut faults);
    fields.done(EXTENSION_FIELDS, &mut faults);
    match (notice, reason) {
        (Some(notice), Some(reason)) if faults.is_empty() => Ok((notice, reason)),
        _ => Err(Problem::of(faults)),
    }
}

/// Returns the extended deadline that the request's regimes permit.
fn extended(view: &RequestView, notice: Timestamp, now: Timestamp) -> Result<Timestamp, Problem> {
    // Tolerate a client clock that is slightly ahead.
    let ahead = notice.duration_since(now);
    let told = if ahead.is_positive() && ahead.unsigned_abs() <= AHEAD_MAX {
        now
    } else {
        notice
    };
    extended_deadline(view, told, now).map_err(|why| Problem::new(ProblemKind::NoExtension, why))
}

/// Converts the outcome of an action to a response: the current request on success, and a problem
/// otherwise. `conflict_detail` explains why the request's state does not allow the action.
pub(super) async fn done(gateway: &Shared, id: Uuid, changed: ActionOutcome, too_late: &str) -> Answer {
    if changed != ActionOutcome::NotFound {
        call_is_about(id);
    }
    match changed {
        ActionOutcome::NotFound => Err(unknown()),
        ActionOutcome::SelfApprovalDenied => Err(Problem::new(
            ProblemKind::WrongState,
            "the request was not changed: you submitted it, so another user must approve it",
        )),
        ActionOutcome::TooLate => Err(Problem::new(
            ProblemKind::WrongState,
            format!("the request was not changed: {too_late}"),
        )),
        ActionOutcome::Applied | ActionOutcome::AlreadyApplied => Ok(Json(read(gateway, id).await?.into())),
    }
}
