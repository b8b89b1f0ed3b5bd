//! Handles the gateway's endpoints for legal holds. They read only from the ledger's primary.

use axum::Json;
use axum::extract::{Path, Request as HttpRequest, State};
use axum::http::StatusCode;
use domicile_ledger::casework::{Casework, CaseworkError};
use domicile_ledger::legal_holds::{HOLD_BASES, HoldPlacement, RETENTION_DECISIONS};
use domicile_requests::workflow_file::Workflow;
use jiff::civil::Date;
use serde_json::Value;
use uuid::Uuid;

use super::staff::admit_casework;
use super::{SharedGateway, single_header};
use crate::api_types::legal_holds::{
    HeldSubject, HoldPage, HoldReview, LegalHold, NewHold, RetentionDecision,
};
use crate::auth::Verb;
use crate::limits::{MAX_BODY_BYTES, RequestLimiter};
use crate::problem::{Fault, Problem, ProblemKind};
use crate::strict_json::{FieldReader, parse_body};
use crate::validate::{parse_idempotency_key, parse_subject};

pub(super) const NEW_HOLD_FIELDS: &[&str] = &[
    "identifiers",
    "basis",
    "reference",
    "targets",
    "reviewBy",
    "incomplete",
];

/// Parses a [`NewHold`], from the API or from the desk's form.
pub fn parse_hold(
    body: Value,
    idempotency_key: Option<&str>,
    workflow: &Workflow,
) -> Result<HoldPlacement, Problem> {
    let key = idempotency_key.map(parse_idempotency_key).transpose();
    let idempotency_key =
        key.map_err(|error| Problem::new(ProblemKind::MalformedRequest, error.to_string()))?;
    parse_body(body, NEW_HOLD_FIELDS, |fields, faults| {
        let identifiers =
            fields.take_typed("identifiers", "the identifiers of the data subject", faults);
        let identifiers = identifiers.and_then(|value| {
            parse_subject(value, fields.pointer("identifiers"), workflow, faults)
        });
        let basis = fields.take_enum("basis", HOLD_BASES, faults);
        Some(HoldPlacement {
            reference: fields.take_string("reference", faults).unwrap_or_default(),
            targets: fields.take_if_set("targets", |fields| {
                fields.take_typed("targets", "a list of target names", faults)
            }),
            review_by: take_review_date(fields, faults),
            incomplete: fields.take_bool("incomplete", faults).unwrap_or(false),
            idempotency_key,
            identifiers: identifiers?,
            basis: basis?,
        })
    })
}

fn take_review_date(fields: &mut FieldReader, faults: &mut Vec<Fault>) -> Option<Date> {
    fields.take_if_set("reviewBy", |fields| {
        fields.take_typed("reviewBy", "a date, such as 2027-03-01", faults)
    })
}

fn hold_problem(error: CaseworkError) -> Problem {
    match error {
        CaseworkError::NotFound => Problem::new(
            ProblemKind::UnknownHold,
            "this workflow has no legal hold with this ID",
        ),
        other => other.into(),
    }
}

async fn read_hold(casework: &Casework, id: Uuid) -> Result<Json<LegalHold>, Problem> {
    Ok(Json(
        casework.get_hold(id).await.map_err(hold_problem)?.into(),
    ))
}

/// Place a legal hold.
///
/// After the response, no covered erasure starts until the hold is released. Check `erasures` for those that had already started.
#[utoipa::path(
    post, path = "/v1/holds", tag = "holds", operation_id = "placeHold",
    params(("Idempotency-Key" = Option<String>, Header, description = "Makes a repeated call return the same hold")),
    request_body = NewHold,
    responses(
        (status = 201, description = "The hold is in effect", body = LegalHold),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `hold`)"),
        (status = 409, description = "The idempotency key was used for a different or a released hold, or another workflow erases the same data"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub(super) async fn place(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<(StatusCode, Json<LegalHold>), Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Hold).await?;
    let key = single_header(request.headers(), "idempotency-key")?.map(str::to_owned);
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let workflow = gateway.settings.workflow();
    let id = casework
        .place_hold(&parse_hold(body, key.as_deref(), &workflow)?, &workflow)
        .await?;
    Ok((StatusCode::CREATED, read_hold(&casework, id).await?))
}

/// List the active legal holds.
#[utoipa::path(
    get, path = "/v1/holds", tag = "holds", operation_id = "listHolds",
    params(("after" = Option<Uuid>, Query, description = "The value of `next` in the previous page")),
    responses(
        (status = 200, description = "One page of holds", body = HoldPage),
        (status = 400, description = "The query is invalid"),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `hold`)"),
    ),
)]
pub(super) async fn list(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<Json<HoldPage>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Hold).await?;
    RequestLimiter::reject_large_body(&request)?;
    let after = request
        .uri()
        .query()
        .filter(|query| !query.is_empty())
        .map(|query| {
            let id = query
                .strip_prefix("after=")
                .and_then(|id| Uuid::try_parse(id).ok());
            id.ok_or_else(|| {
                Problem::new(
                    ProblemKind::MalformedRequest,
                    "the only valid parameter is after: set it to the previous page's next",
                )
            })
        });
    let (holds, next) = casework.list_holds(after.transpose()?).await?;
    Ok(Json(HoldPage {
        items: holds.into_iter().map(LegalHold::from).collect(),
        next,
    }))
}

/// Get a legal hold and the erasures that it covers.
#[utoipa::path(
    get, path = "/v1/holds/{id}", tag = "holds", operation_id = "getHold",
    params(("id" = Uuid, Path, description = "The hold ID")),
    responses(
        (status = 200, description = "The hold", body = LegalHold),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `hold`)"),
        (status = 404, description = "The hold does not exist"),
    ),
)]
pub(super) async fn get_hold(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<LegalHold>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Hold).await?;
    let id = Uuid::try_parse(&id).map_err(|_| hold_problem(CaseworkError::NotFound))?;
    RequestLimiter::reject_large_body(&request)?;
    read_hold(&casework, id).await
}

/// Reveal whose data a legal hold covers.
///
/// The access is recorded in the audit log, and counts toward the limit of 500 data subjects per user and hour.
#[utoipa::path(
    post, path = "/v1/holds/{id}/reveal", tag = "holds", operation_id = "revealHold",
    params(("id" = Uuid, Path, description = "The hold ID")),
    responses(
        (status = 200, description = "The data subject", body = HeldSubject),
        (status = 403, description = "The caller is not authorized (requires the RBAC verbs `hold` and `identify`)"),
        (status = 404, description = "The hold does not exist"),
        (status = 409, description = "The hold was released, or its key was lost"),
    ),
)]
pub(super) async fn reveal(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<HeldSubject>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Hold).await?;
    gateway.authorize(&request, Verb::Identify).await?;
    let id = Uuid::try_parse(&id).map_err(|_| hold_problem(CaseworkError::NotFound))?;
    RequestLimiter::reject_large_body(&request)?;
    let identifiers = casework.reveal_hold(id).await.map_err(hold_problem)?;
    Ok(Json(HeldSubject { identifiers }))
}

/// Keep a legal hold, and set the date of its next review.
#[utoipa::path(
    post, path = "/v1/holds/{id}/review", tag = "holds", operation_id = "reviewHold",
    params(("id" = Uuid, Path, description = "The hold ID")),
    request_body = HoldReview,
    responses(
        (status = 200, description = "The date is stored", body = LegalHold),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `hold`)"),
        (status = 404, description = "The hold does not exist"),
        (status = 409, description = "The hold was released"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub(super) async fn review(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<LegalHold>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Hold).await?;
    let id = Uuid::try_parse(&id).map_err(|_| hold_problem(CaseworkError::NotFound))?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let review_by = parse_body(body, &["reviewBy"], |fields, faults| {
        Some(take_review_date(fields, faults))
    })?;
    casework
        .review_hold(id, review_by)
        .await
        .map_err(hold_problem)?;
    read_hold(&casework, id).await
}

/// Release a legal hold.
///
/// The erasures that no other hold covers start immediately. Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/holds/{id}/release", tag = "holds", operation_id = "releaseHold",
    params(("id" = Uuid, Path, description = "The hold ID")),
    responses(
        (status = 200, description = "The hold is released", body = LegalHold),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `hold`)"),
        (status = 404, description = "The hold does not exist"),
    ),
)]
pub(super) async fn release(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<LegalHold>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Hold).await?;
    let id = Uuid::try_parse(&id).map_err(|_| hold_problem(CaseworkError::NotFound))?;
    RequestLimiter::reject_large_body(&request)?;
    casework.release_hold(id).await.map_err(hold_problem)?;
    gateway.settings.notify_workers();
    read_hold(&casework, id).await
}

/// Decide on the data that was retained for a released hold.
///
/// The call erases no data in any target. It ends the task, and deletes the hold's identifiers. Only the first decision is recorded.
#[utoipa::path(
    post, path = "/v1/holds/{id}/decide", tag = "holds", operation_id = "decideRetention",
    params(("id" = Uuid, Path, description = "The hold ID")),
    request_body = RetentionDecision,
    responses(
        (status = 200, description = "A decision is recorded", body = LegalHold),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `hold`)"),
        (status = 404, description = "The hold does not exist"),
        (status = 409, description = "The hold needs no decision, or no new deletion request exists"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub(super) async fn decide(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<LegalHold>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Hold).await?;
    let id = Uuid::try_parse(&id).map_err(|_| hold_problem(CaseworkError::NotFound))?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let decision = parse_body(body, &["decision"], |fields, faults| {
        fields.take_enum("decision", RETENTION_DECISIONS, faults)
    })?;
    casework
        .decide_retention(id, decision)
        .await
        .map_err(hold_problem)?;
    read_hold(&casework, id).await
}
