//! Handles the gateway's `POST /v1/bounces/sendgrid`, the receiver for SendGrid's Event Webhook.
//!
//! SendGrid cannot present a Kubernetes token, so its signature authenticates the call. The
//! signature's age is not checked: SendGrid retries for a day, and a repeated report has no effect.
//! Events contain addresses, so no part of the body may be logged or returned.

use std::time::Duration;

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use domicile_requests::actions::{Letter, RequestAction};
use domicile_requests::notices::{SENDGRID_MESSAGE_ID_ARGUMENT, parse_message_id};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use serde_json::Value;
use uuid::Uuid;

use crate::api::{SharedGateway, apply_action, single_header};
use crate::auth::Caller;
use crate::problem::{Problem, ProblemKind};

pub const SIGNATURE_HEADER: &str = "X-Twilio-Email-Event-Webhook-Signature";
const TIMESTAMP_HEADER: &str = "X-Twilio-Email-Event-Webhook-Timestamp";
/// The body is read before its sender is known, so these calls must not take the memory and the
/// slots of authenticated ones.
pub const MAX_CONCURRENT_BATCHES: usize = 4;
/// SendGrid sends a batch once it reaches 768 KB.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// The length of the uncompressed P-256 point with which a DER-encoded public key ends.
const POINT_BYTES: usize = 65;

/// Receive events from SendGrid.
///
/// Records each `dropped` and `bounce` event of a letter like `POST /v1/bounces`, and ignores all other events.
#[utoipa::path(
    post, path = "/v1/bounces/sendgrid", tag = "requests", operation_id = "receiveSendGridEvents",
    request_body(content = Vec<Object>, description = "A batch of SendGrid's Event Webhook"),
    security(("sendGridSignature" = [])),
    responses(
        (status = 204, description = "The bounces are recorded"),
        (status = 400, description = "The body is not a JSON array"),
        (status = 401, description = "The signature is missing or invalid"),
        (status = 403, description = "The workflow does not set `spec.mail.sendgrid`"),
        (status = 413, description = "The body exceeds 1 MiB"),
    ),
)]
pub async fn receive_events(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<StatusCode, Problem> {
    let workflow = gateway.settings.workflow();
    let settings = workflow.mail.as_ref().and_then(|m| m.sendgrid.as_ref());
    let settings = settings.ok_or_else(|| {
        let detail = "the workflow accepts no events from SendGrid: set spec.mail.sendgrid";
        Problem::new(ProblemKind::Forbidden, detail)
    })?;
    let headers = request.headers();
    let header = |name| {
        let value = single_header(headers, name)?;
        value.map(str::to_owned).ok_or_else(invalid_signature)
    };
    let (signature, timestamp) = (header(SIGNATURE_HEADER)?, header(TIMESTAMP_HEADER)?);
    let _batch_permit = gateway.sendgrid_permits.try_acquire().map_err(|_| {
        let detail =
            "the gateway is receiving too many batches of events, and recorded none of this one";
        Problem::retryable(ProblemKind::Overloaded, detail, Duration::from_secs(1))
    })?;
    let (body, _body_permit) = gateway.limiter.read_body(request, MAX_BATCH_BYTES).await?;
    let signed = [timestamp.as_bytes(), &body].concat();
    verify(&settings.verification_key, &signed, &signature).ok_or_else(invalid_signature)?;

    let events: Vec<Value> = serde_json::from_slice(&body).map_err(|_| {
        let detail = "the body must be a JSON array of events";
        Problem::new(ProblemKind::MalformedJson, detail)
    })?;
    let caller = Caller::service("SendGrid");
    for (id, letter) in events.iter().filter_map(undelivered_letter) {
        // An unknown request is no error: several workflows can share one SendGrid account.
        apply_action(&gateway, id, &caller, &RequestAction::Bounce { letter }).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

fn verify(key: &str, signed: &[u8], signature: &str) -> Option<()> {
    let key = BASE64_STANDARD.decode(key).ok()?;
    let point = key.last_chunk::<POINT_BYTES>()?;
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point)
        .verify(signed, &BASE64_STANDARD.decode(signature).ok()?)
        .ok()
}

fn invalid_signature() -> Problem {
    Problem::new(
        ProblemKind::Unauthenticated,
        "the signature is missing or invalid: enable signature verification for the Event Webhook, and copy its key to \
         spec.mail.sendgrid.verificationKey",
    )
}

/// A `bounce` of the type `blocked` counts too, because SendGrid does not retry that email.
fn undelivered_letter(event: &Value) -> Option<(Uuid, Letter)> {
    let text = |field| event.get(field)?.as_str();
    text("event").filter(|name| ["dropped", "bounce"].contains(name))?;
    // SendGrid omits one or the other field from some events.
    [SENDGRID_MESSAGE_ID_ARGUMENT, "smtp-id"]
        .into_iter()
        .find_map(|field| parse_message_id(text(field)?))
}
