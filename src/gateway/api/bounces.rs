//! Handles the gateway's `POST /v1/bounces`, which reports that an email was not delivered although
//! the SMTP relay had accepted it. [`sendgrid`] receives the same report in SendGrid's format.

pub mod sendgrid;

use axum::Json;
use axum::extract::{Request as HttpRequest, State};
use domicile_requests::actions::RequestAction;
use domicile_requests::notices::parse_message_id;
use serde::Serialize;
use utoipa::ToSchema;

use super::actions::action_response;
use super::{SharedGateway, apply_action};
use crate::api_types;
use crate::auth::Verb;
use crate::limits::MAX_BODY_BYTES;
use crate::problem::{Fault, Problem, ProblemKind};
use crate::strict_json::parse_body;

/// An email to a data subject that was not delivered.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Bounce {
    /// The `Message-ID` of the email that Domicile sent. The angle brackets are optional.
    #[schema(example = "<019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11.answer@example.com>")]
    message_id: String,
}

/// Report a bounced email.
///
/// The letter no longer counts as sent, and becomes a task at the desk. Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/bounces", tag = "requests", operation_id = "reportBounce",
    request_body = Bounce,
    responses(
        (status = 200, description = "The bounce is recorded", body = api_types::Request),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `update`)"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "Domicile has not emailed this letter"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub async fn report(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<Json<api_types::Request>, Problem> {
    let caller = gateway.admit(&request, Verb::Update).await?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let message_id: String = parse_body(body, &["messageId"], |fields, faults| {
        fields.take_typed("messageId", "the Message-ID of the email", faults)
    })?;
    let (id, letter) = parse_message_id(&message_id).ok_or_else(|| {
        let detail = "messageId must have the form <REQUEST_ID.LETTER@DOMAIN>: use the Message-ID of the returned email, not that of \
            the bounce message";
        Problem::from_faults(vec![Fault::new(ProblemKind::Invalid, "/messageId", detail)])
    })?;
    let outcome = apply_action(&gateway, id, &caller, &RequestAction::Bounce { letter }).await?;
    let conflict_detail =
        "Domicile has not emailed this letter. Compare messageId with the request's notices";
    action_response(&gateway, id, outcome, conflict_detail).await
}
