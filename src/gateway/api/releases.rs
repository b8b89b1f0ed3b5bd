//! Handles the gateway's endpoints that release an export to the data subject, and revoke that.

use axum::extract::{Path, Request as HttpRequest, State};
use domicile_requests::actions::RequestAction;

use super::actions::{ActionResponse, action_response};
use super::archive::check_export_permitted;
use super::portal::no_portal;
use super::{SharedGateway, apply_action, parse_request_id};
use crate::api_types;
use crate::auth::Verb;
use crate::limits::RequestLimiter;

/// Release an export to the data subject.
///
/// Emails the request's recipient a link to the portal, where a code sent to the same address unlocks the download. The request counts as
/// answered once the relay has accepted that letter (`releasedAt`). Review the export at the desk first, which also shows the recipient.
/// Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/requests/{id}/release", tag = "requests", operation_id = "releaseExport",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The letter is queued or sent", body = api_types::Request),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `fetch`)"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The workflow has no portal, no export is ready, or the request has no recipient"),
    ),
)]
pub async fn release(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> ActionResponse {
    let caller = gateway.admit(&request, Verb::Fetch).await?;
    RequestLimiter::reject_large_body(&request)?;
    if gateway.settings.workflow().portal.is_none() {
        return Err(no_portal());
    }
    // The letter would count as the response, although nobody could download the export.
    check_export_permitted(&gateway)?;
    let id = parse_request_id(&id)?;
    let outcome = apply_action(&gateway, id, &caller, &RequestAction::Release).await?;
    let conflict_detail = "it must be in state ready, and Domicile must email its letters (it has notices). Without a recipient, deliver \
        the export yourself";
    action_response(&gateway, id, outcome, conflict_detail).await
}

/// Revoke the release of an export.
///
/// Ends the data subject's access, including any running download. The request no longer counts as answered, and can be released again.
#[utoipa::path(
    post, path = "/v1/requests/{id}/revoke-release", tag = "requests", operation_id = "revokeRelease",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The export is not released", body = api_types::Request),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `fetch`)"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request has no export"),
    ),
)]
pub async fn revoke(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> ActionResponse {
    let caller = gateway.admit(&request, Verb::Fetch).await?;
    RequestLimiter::reject_large_body(&request)?;
    let id = parse_request_id(&id)?;
    let outcome = apply_action(&gateway, id, &caller, &RequestAction::RevokeRelease).await?;
    action_response(&gateway, id, outcome, "it is not in state ready").await
}
