//! Emails a code to a visitor's mailbox, and opens a session once the visitor has entered it.

use std::time::Duration;

use axum::Json;
use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use domicile_ledger::verification::{CodeCheck, EncryptedCode, Mailbox, QueueResult};
use rand::Rng as _;
use serde::Serialize;
use utoipa::ToSchema;
use uuid::Uuid;

use super::{Visit, session_expired, take_email, take_language, workflow_limit_reached};
use crate::api::SharedGateway;
use crate::problem::{Problem, ProblemKind};
use crate::strict_json::parse_body;

/// The mailbox to verify. Set either `email` or `request`.
#[derive(Serialize, ToSchema)]
pub struct CodeRequest {
    /// The address of a visitor who wants to submit a request.
    email: Option<String>,
    /// The ID in the link to an export. The code goes to that request's recipient, if the export is released.
    request: Option<Uuid>,
    /// The language of the email, such as `de`.
    language: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub struct QueuedCode {
    /// Whether earlier codes have waited for the SMTP relay for over a minute. If so, tell the visitor.
    delayed: bool,
}

#[derive(Serialize, ToSchema)]
pub struct EnteredCode {
    /// The eight digits. Spaces and hyphens are ignored.
    code: String,
}

#[derive(Serialize, ToSchema)]
pub struct Session {
    /// What the session permits: `submit` or `export`.
    purpose: &'static str,
}

/// Email a code to a visitor.
///
/// The code is valid for 15 minutes and five attempts, and only with the token of this call. Repeating the call with the same token sends
/// no second email. The response is the same for known and unknown addresses and exports.
#[utoipa::path(
    post, path = "/v1/portal/codes", tag = "portal", operation_id = "sendCode",
    params(("Portal-Session" = String, Header, description = "A new token: 32 random bytes in hexadecimal, which only this visitor gets")),
    request_body = CodeRequest,
    responses(
        (status = 202, description = "The code is queued", body = QueuedCode),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `portal`)"),
        (status = 409, description = "The workflow has no portal, or the token was used for another mailbox"),
        (status = 422, description = "The body failed validation"),
        (status = 429, description = "The mailbox or the workflow has had too many codes, or the gateway is overloaded"),
    ),
)]
pub async fn send_code(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<(StatusCode, Json<QueuedCode>), Problem> {
    let mut visit = Visit::admit(gateway, request, true).await?;
    let is_export = !visit.body["request"].is_null();
    let names = [if is_export { "request" } else { "email" }, "language"];
    let (mailbox, language) = parse_body(visit.body.take(), &names, |fields, faults| {
        let language = take_language(fields, faults);
        let mailbox = match is_export {
            true => fields
                .take_typed("request", "a request ID", faults)
                .map(Mailbox::Export),
            false => take_email(fields, faults).map(Mailbox::Address),
        };
        Some((mailbox?, language))
    })?;
    if !is_export {
        visit.gateway.check_accepts_requests()?;
    }
    let code = format!("{:08}", rand::rng().random_range(0..100_000_000));
    let keyring = visit.gateway.settings.keyring();
    let code = &EncryptedCode::new(&keyring, visit.session()?, &mailbox, &code, language).map_err(
        |error| {
            tracing::error!(%error, "failed to encrypt a code");
            Problem::new(ProblemKind::Internal, error.to_string())
        },
    )?;
    let limit = visit.portal.codes_per_hour;
    match visit
        .query(|ledger| async move { ledger.queue_code(code, limit).await })
        .await?
    {
        result @ (QueueResult::Queued | QueueResult::Delayed) => {
            visit.gateway.metrics.record_code("requested");
            let delayed = result == QueueResult::Delayed;
            Ok((StatusCode::ACCEPTED, Json(QueuedCode { delayed })))
        }
        QueueResult::Conflict => Err(Problem::new(
            ProblemKind::KeyReused,
            "the token was used for another mailbox: generate a new one for each code",
        )),
        QueueResult::MailboxLimit => Err(Problem::retryable(
            ProblemKind::MailboxLimit,
            "the mailbox has had 3 codes within an hour, or 10 within a day: offer the visitor your other methods",
            Duration::from_secs(3_600),
        )),
        QueueResult::WorkflowLimit => Err(workflow_limit_reached()),
    }
}

/// Check a code.
///
/// The right code opens a session of 30 minutes for the token.
#[utoipa::path(
    post, path = "/v1/portal/sessions", tag = "portal", operation_id = "checkCode",
    params(("Portal-Session" = String, Header, description = "The visitor's token")),
    request_body = EnteredCode,
    responses(
        (status = 200, description = "The session is open", body = Session),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `portal`)"),
        (status = 410, description = "The code has expired, or was entered wrongly five times"),
        (status = 422, description = "The code is wrong"),
    ),
)]
pub async fn check_code(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<Json<Session>, Problem> {
    let mut visit = Visit::admit(gateway, request, true).await?;
    let mut code: String = parse_body(visit.body.take(), &["code"], |fields, faults| {
        fields.take_typed("code", "a string with the emailed code", faults)
    })?;
    code.retain(|c| !c.is_whitespace() && c != '-');
    let (session, keyring, code) = (visit.session()?, &visit.gateway.settings.keyring(), &code);
    let check =
        visit.query(|ledger| async move { ledger.check_code(keyring, session, code).await });
    let purpose = match check.await? {
        CodeCheck::Submit => "submit",
        CodeCheck::Export => "export",
        CodeCheck::Wrong => {
            return Err(Problem::new(
                ProblemKind::WrongCode,
                "this is not the code that was sent for the token",
            ));
        }
        CodeCheck::Expired => return Err(session_expired()),
    };
    visit.gateway.metrics.record_code("confirmed");
    Ok(Json(Session { purpose }))
}
