//! Handles the gateway's endpoint that denies a deletion request at some of its targets.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::{Path, Request as HttpRequest, State};
use domicile_ledger::exceptions::Exception;
use utoipa::ToSchema;

use super::staff::{admit_casework, changed_request};
use super::{SharedGateway, parse_request_id};
use crate::api_types;
use crate::auth::Verb;
use crate::limits::MAX_BODY_BYTES;
use crate::problem::Problem;
use crate::strict_json::parse_body;

/// A decision to retain the data at some targets. The final response states all three fields.
#[derive(ToSchema)]
pub struct NewException {
    /// The names of the targets.
    targets: BTreeSet<String>,
    /// The legal provision. It must not contain personal data.
    #[schema(example = "GDPR Art. 17(3)(b)", max_length = 40, required = false)]
    section: String,
    /// `legal-obligation`, `legal-claims`, `contract`, `security`, `free-expression`, `research` or `other`.
    #[schema(required = false)]
    reason: String,
}

/// Record an exception to a deletion request.
///
/// The steps at these targets end with the outcome `excepted`, which cannot be undone. Repeating the call has no further effect. All three
/// fields are required, except that the body `{"targets": []}` starts the remaining erasures of a request with `waitingFor: exception`.
#[utoipa::path(
    post, path = "/v1/requests/{id}/exceptions", tag = "requests", operation_id = "recordException",
    params(("id" = Uuid, Path, description = "The request ID")),
    request_body = NewException,
    responses(
        (status = 200, description = "The exception is stored", body = api_types::Request),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `approve`)"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "A target has no pending erasure, or another user must decide the appeal"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub async fn record(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<api_types::Request>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Approve).await?;
    let id = parse_request_id(&id)?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let body = parse_body(body, &["targets", "section", "reason"], |fields, faults| {
        Some(NewException {
            section: fields.take_string("section", faults).unwrap_or_default(),
            reason: fields.take_string("reason", faults).unwrap_or_default(),
            targets: fields.take_typed("targets", "a list of target names", faults)?,
        })
    })?;
    let exception = Exception {
        targets: body.targets,
        section: body.section,
        reason: body.reason,
    };
    let workflow = gateway.settings.workflow();
    casework.record_exception(id, &exception, &workflow).await?;
    changed_request(&gateway, id).await
}
