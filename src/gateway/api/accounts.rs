//! Handles the gateway's endpoint with which staff select the data subject's accounts among those
//! that identity resolution found.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::{Path, Request as HttpRequest, State};
use utoipa::ToSchema;

use super::staff::{admit_casework, changed_request};
use super::{SharedGateway, parse_request_id};
use crate::api_types;
use crate::auth::Verb;
use crate::limits::MAX_BODY_BYTES;
use crate::problem::Problem;
use crate::strict_json::parse_body;

/// The accounts that belong to the data subject.
#[derive(ToSchema)]
pub struct AccountSelection {
    /// Positions in `candidates`, starting at 1. An empty list states that none of the accounts belongs to the data subject.
    accounts: BTreeSet<i32>,
}

/// Select the data subject's accounts.
///
/// Use this when the evidence of the request's resolve step has `awaitsSelection`. `POST /v1/requests/{id}/reveal` returns the candidates.
/// The selection also approves the request, and cannot be changed. Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/requests/{id}/accounts", tag = "requests", operation_id = "selectAccounts",
    params(("id" = Uuid, Path, description = "The request ID")),
    request_body = AccountSelection,
    responses(
        (status = 200, description = "The selection is stored, and the request is approved", body = api_types::Request),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `approve`)"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request awaits no selection, or another user must approve it"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub async fn select(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<api_types::Request>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Approve).await?;
    let id = parse_request_id(&id)?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let body = parse_body(body, &["accounts"], |fields, faults| {
        let accounts = fields.take_typed(
            "accounts",
            "a list of positions among the candidates, such as [1]",
            faults,
        )?;
        Some(AccountSelection { accounts })
    })?;
    casework.select_accounts(id, &body.accounts).await?;
    gateway.settings.notify_workers();
    changed_request(&gateway, id).await
}
