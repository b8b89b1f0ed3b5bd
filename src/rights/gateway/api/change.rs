//! Changes: withdraw, approve, extend, retry, close, supersede, record the response.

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
use domicile_ledger::extension::extendable_to;
use domicile_ledger::model::State as Stand;
use domicile_ledger::{Act, Changed, RequestView};

type Answer = Result<Json<answers::Request>, Problem>;

/// Who asks for a change that needs no body, and of which request.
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
        |ledger| async move { ledger.read(id).await },
    );
    view.await?.ok_or_else(unknown)
}

/// Withdraw a request.
///
/// The person takes it back. Possible until something of theirs may have been erased; its identifiers' key is destroyed. A
/// repetition changes nothing.
#[utoipa::path(
    post, path = "/v1/requests/{id}/withdraw", tag = "requests", operation_id = "withdrawRequest",
    params(("id" = Uuid, Path, description = "The request's id")),
    responses(
        (status = 200, description = "It is withdrawn", body = answers::Request),
        (status = 401, description = "Nobody known asks", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "Who asks may not", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "There is none", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "It is too late: erasing has begun, or is done", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "Too much at a time", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the API server can't be reached", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn withdraw(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Answer {
    let (caller, id) = admitted(&gateway, &id, request).await?;
    let changed = act(&gateway, id, &caller, &Act::Withdraw).await?;
    done(
        &gateway,
        id,
        changed,
        "it has ended, or erasing has begun, and what is erased can't be brought back",
    )
    .await
}

/// Approve a request.
///
/// For one that was filed with `needsApproval`: the person is who they say they are. It is carried out now. A
/// repetition changes nothing. Staff need the verb `approve`, and cannot approve a request that they submitted under the two-person rule.
#[utoipa::path(
    post, path = "/v1/requests/{id}/approve", tag = "requests", operation_id = "approveRequest",
    params(("id" = Uuid, Path, description = "The request's id")),
    responses(
        (status = 200, description = "It is approved", body = answers::Request),
        (status = 401, description = "Nobody known asks", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "Who asks may not", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "There is none", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "It has ended without being carried out", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "Too much at a time", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the API server can't be reached", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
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
    let changed = act(&gateway, id, &caller, &Act::Approve).await?;
    if changed == Changed::Yes {
        gateway.settings.wake();
    }
    let too_late = "it has ended without being carried out: file it anew";
    done(&gateway, id, changed, too_late).await
}

/// Try a request again.
///
/// At once, what failed and would be tried later. One in review is carried out from the beginning at every target: a rule was
/// corrected, say. A repetition changes nothing.
#[utoipa::path(
    post, path = "/v1/requests/{id}/retry", tag = "requests", operation_id = "retryRequest",
    params(("id" = Uuid, Path, description = "The request's id")),
    responses(
        (status = 200, description = "What failed is tried now, or nothing waits for another try", body = answers::Request),
        (status = 401, description = "Nobody known asks", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "Who asks may not", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "There is none", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "It has ended, or awaits its approval", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "Too much at a time", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the API server can't be reached", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn retry(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Answer {
    let (caller, id) = admitted(&gateway, &id, request).await?;
    let changed = act(&gateway, id, &caller, &Act::Retry).await?;
    if changed == Changed::Yes {
        gateway.settings.wake();
    }
    let too_late = "it has ended, or awaits its approval: file it anew, or approve it";
    done(&gateway, id, changed, too_late).await
}

/// Close a request that waits for a person.
///
/// Its record says who closed it. A repetition changes nothing.
///
/// - In review, a deletion or an access request: you have looked, and there is nobody to be found. It ends as `nobody-found`.
/// - In review with `heldUp`: nobody can close it by itself. What the rules leave out is completed, or accepted, in the workflow.
/// - In review, a correction or an opt-out: you have carried it out in your systems, or refused it. The body says which; no other
///   request needs one.
/// - `ready`: the person has the copy, though this gateway didn't see it arrive. The archive is deleted.
#[utoipa::path(
    post, path = "/v1/requests/{id}/close", tag = "requests", operation_id = "closeRequest",
    params(("id" = Uuid, Path, description = "The request's id")),
    request_body = Option<answers::Conclusion>,
    responses(
        (status = 200, description = "It has ended", body = answers::Request),
        (status = 401, description = "Nobody known asks", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "Who asks may not", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "There is none", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "It waits for nobody, the rules leave something out, or it must be looked for at a target that is new or has other rules", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 422, description = "A correction or an opt-out, and the body doesn't say what came of it", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "Too much at a time", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the API server can't be reached", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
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
    let outcome = if !view.kind.is_by_hand() {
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
    let changed = act(&gateway, id, &caller, &Act::Close { outcome }).await?;
    let left_out = answers::left_out(&view).filter(|_| view.state == Stand::InReview);
    let too_late = match &left_out {
        Some(why) => &why.detail,
        None => {
            "only a request that is ready or in review can be closed by a person, and any other ends by itself when it is done at every \
             target. One in review is open again if a target came to the workflow since, or got other rules: nobody has looked there yet"
        }
    };
    done(&gateway, id, changed, too_late).await
}

/// End what fails for want of an identifier, since the person was filed anew.
///
/// For a request that a target can't serve without an identifier that it lacks (`lastFailure` is `identifier`): file the person
/// again, with it, and then say so here. The steps that fail for that end as `retired`, with the reason `filed-anew`, who said it
/// and when as evidence; the others are carried out. A repetition changes nothing.
#[utoipa::path(
    post, path = "/v1/requests/{id}/supersede", tag = "requests", operation_id = "supersedeRequest",
    params(("id" = Uuid, Path, description = "The request's id")),
    responses(
        (status = 200, description = "What failed for that has ended", body = answers::Request),
        (status = 401, description = "Nobody known asks", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "Who asks may not", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "There is none", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "None of its steps fails for want of an identifier", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "Too much at a time", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the API server can't be reached", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn supersede(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Answer {
    let (caller, id) = admitted(&gateway, &id, request).await?;
    let changed = act(&gateway, id, &caller, &Act::Supersede).await?;
    let too_late = "none of its steps fails for want of an identifier: GET the request to see what it waits for";
    done(&gateway, id, changed, too_late).await
}

/// Record the final response.
///
/// Call this after your own system has sent the data subject the final response to a closed request. In a workflow with a desk, the
/// request leaves the to-do list, its contact address is deleted, and the metrics use the time of the first call.
#[utoipa::path(
    post, path = "/v1/requests/{id}/responded", tag = "requests", operation_id = "recordResponse",
    params(("id" = Uuid, Path, description = "The request's id")),
    responses(
        (status = 200, description = "The response is recorded", body = answers::Request),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller lacks the verb update", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "The request does not exist", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "The request is still open", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "Rate limit exceeded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the API server can't be reached", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn responded(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Answer {
    let (caller, id) = admitted(&gateway, &id, request).await?;
    let changed = if read(&gateway, id).await?.state.has_ended() {
        let letter = Letter::Answer;
        act(&gateway, id, &caller, &Act::Letter { letter }).await?
    } else {
        Changed::TooLate
    };
    let still_open = "the request is still open: record the final response once it has `closedAt`";
    done(&gateway, id, changed, still_open).await
}

/// Extend a request's deadline.
///
/// Once, as far as the laws of the request permit, if the person was told in time (`noticeSentAt`).
#[utoipa::path(
    post, path = "/v1/requests/{id}/extend", tag = "requests", operation_id = "extendRequest",
    params(("id" = Uuid, Path, description = "The request's id")),
    request_body = answers::Extension,
    responses(
        (status = 200, description = "It is extended", body = answers::Request),
        (status = 400, description = "No JSON", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 401, description = "Nobody known asks", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "Who asks may not", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "There is none", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "It has ended", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 413, description = "The body is too large", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 415, description = "The body isn't said to be JSON", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 422, description = "The laws of the request don't permit it, or the content isn't valid", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "Too much at a time", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the API server can't be reached", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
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
    let too_late = "it has ended, or was extended before, which is possible once";
    if view.state.has_ended() {
        return done(&gateway, id, Changed::TooLate, too_late).await;
    }
    let to = match view.extended_to {
        // The ledger tells a repetition from a second time.
        Some(to) => to,
        None => extended(&view, notice, Timestamp::now())?,
    };
    let reason = reason.to_owned();
    let changed = act(&gateway, id, &caller, &Act::Extend { to, reason }).await?;
    done(&gateway, id, changed, too_late).await
}

/// What came of a request that a person carried out, as a body says it.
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

/// What an extension's body says.
fn extension(body: serde_json::Value) -> Result<(Timestamp, &'static str), Problem> {
    let mut faults = Vec::new();
    let Some(mut fields) = Fields::of(body, String::new(), &mut faults) else {
        return Err(Problem::of(faults));
    };
    let notice = fields.time("noticeSentAt", &mut faults);
    if notice.is_none() && faults.is_empty() {
        fields.missing("noticeSentAt", "say when the person was told", &mut faults);
    }
    let reason = fields.word("reason", EXTENSION_REASONS, &mut faults);
    fields.done(EXTENSION_FIELDS, &mut faults);
    match (notice, reason) {
        (Some(notice), Some(reason)) if faults.is_empty() => Ok((notice, reason)),
        _ => Err(Problem::of(faults)),
    }
}

/// Until when the request's laws permit to extend it.
fn extended(view: &RequestView, notice: Timestamp, now: Timestamp) -> Result<Timestamp, Problem> {
    // A client's clock may be ahead.
    let ahead = notice.duration_since(now);
    let told = if ahead.is_positive() && ahead.unsigned_abs() <= AHEAD_MAX {
        now
    } else {
        notice
    };
    extendable_to(view, told, now).map_err(|why| Problem::new(ProblemKind::NoExtension, why))
}

/// What became of a change, and the request as it is now.
pub(super) async fn done(gateway: &Shared, id: Uuid, changed: Changed, too_late: &str) -> Answer {
    if changed != Changed::Unknown {
        call_is_about(id);
    }
    match changed {
        Changed::Unknown => Err(unknown()),
        Changed::Own => Err(Problem::new(
            ProblemKind::WrongState,
            "nothing was changed: you submitted this request, so another user must approve it",
        )),
        Changed::TooLate => Err(Problem::new(
            ProblemKind::WrongState,
            format!("nothing was changed: {too_late}"),
        )),
        Changed::Yes | Changed::Already => Ok(Json(read(gateway, id).await?.into())),
    }
}
