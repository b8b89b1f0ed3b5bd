//! Submits the requests of visitors. The identifier and the recipient of a request come from the
//! session, never from the body. Only opt-outs need no session, because laws forbid verifying them.

use axum::Json;
use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use domicile_api::rights_targets::OptOutPurpose;
use domicile_api::rights_workflow::Regime;
use domicile_ledger::SubmitResult;
use domicile_ledger::legal_holds::today;
use domicile_requests::model::{OptOutSource, PrivacyRequestKind, Submission};
use domicile_requests::notices::Recipient;
use domicile_requests::portal::is_offered;
use domicile_rules::deadlines::may_require_approval;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;
use utoipa::ToSchema;
use uuid::Uuid;

use super::{Visit, no_portal, session_expired, take_email, take_language, workflow_limit_reached};
use crate::api::{SUBMISSION_TIMEOUT, SharedGateway};
use crate::metrics::{SubmissionLabels, SubmissionOutcome};
use crate::preparation::{prepare_validated, scoped_idempotency_key};
use crate::problem::{Fault, Problem, ProblemKind};
use crate::strict_json::{FieldReader, parse_body};
use crate::validate::{SubmissionMode, validate_submission, wire_name};

/// The submitter of all visitors' requests, and the scope of their idempotency keys. The
/// names of callers contain a slash.
const CALLER: &str = "portal";

/// A request for the verified address.
#[derive(Serialize, ToSchema)]
pub struct VerifiedRequest {
    /// `deletion`, `access`, `correction` or `opt-out`.
    kind: String,
    /// The law of the visitor's residence, from the workflow's regimes.
    regime: String,
    /// The purposes of an opt-out.
    purposes: Option<Vec<String>>,
    /// The visitor's message to staff. At most 4,000 characters.
    message: Option<String>,
    /// The language of the letters, such as `de`.
    language: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub struct Reference {
    /// The request ID, which the letters state too.
    id: Uuid,
}

/// An opt-out for an unverified address.
#[derive(Serialize, ToSchema)]
pub struct VisitorOptOut {
    email: String,
    /// The law of the visitor's residence, from the workflow's regimes.
    regime: String,
    /// Any purposes but `processing`. Defaults to `sale` and `advertising`.
    purposes: Option<Vec<String>>,
}

/// Submit a request for a verified mailbox.
///
/// A 201 response means that the request is durably stored. A session can submit one request of each kind, and repeating the call returns
/// the same ID, as does repeating an open request of the same mailbox in a later session. The request awaits approval unless
/// `spec.portal.autoApprove` lists its kind.
#[utoipa::path(
    post, path = "/v1/portal/requests", tag = "portal", operation_id = "submitVerifiedRequest",
    params(("Portal-Session" = String, Header, description = "The visitor's token")),
    request_body = VerifiedRequest,
    responses(
        (status = 201, description = "The request is durably stored", body = Reference),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `portal`)"),
        (status = 409, description = "The session has submitted a different request of this kind"),
        (status = 410, description = "The token has no session for submitting requests"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub async fn submit_request(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<(StatusCode, Json<Reference>), Problem> {
    let mut visit = Visit::admit(gateway, request, true).await?;
    let names = ["kind", "regime", "purposes", "message", "language"];
    let (body, language) = parse_body(visit.body.take(), &names, |fields, faults| {
        let body = json!({
            "kind": fields.take("kind"), "regimes": [take_regime(&visit, fields, faults)],
            "purposes": fields.take("purposes"), "message": fields.take("message"),
        });
        Some((body, take_language(fields, faults)))
    })?;
    let session = visit.session()?;
    let stored = visit.query(|ledger| async move { ledger.verified_address(session).await });
    let stored = stored.await?.ok_or_else(session_expired)?;
    let address = session.decrypt_address(&visit.gateway.settings.keyring(), &stored);
    let mut submission = validate(&visit, body, &address.map_err(|_| session_expired())?)?;
    let kind = submission.kind;
    if kind != PrivacyRequestKind::OptOut {
        submission.needs_approval = !visit.portal.auto_approve.contains(&kind)
            && may_require_approval(&submission.regimes, kind);
    }
    submission.options.language = language;
    submission.options.mailbox_verified = true;
    let id = store(&visit, submission, &format!("{}/{kind}", visit.token()?)).await?;
    Ok((StatusCode::CREATED, Json(Reference { id })))
}

/// Submit a visitor's opt-out.
///
/// A 204 response means that the opt-out is durably stored. Anyone can type any address, so Domicile sends no email. Equal opt-outs on one
/// day are stored once.
#[utoipa::path(
    post, path = "/v1/portal/opt-outs", tag = "portal", operation_id = "submitVisitorOptOut",
    request_body = VisitorOptOut,
    responses(
        (status = 204, description = "The opt-out is durably stored"),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `portal`)"),
        (status = 422, description = "The body failed validation"),
        (status = 429, description = "The workflow has had too many opt-outs from visitors, or the gateway is overloaded"),
    ),
)]
pub async fn submit_opt_out(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<StatusCode, Problem> {
    let mut visit = Visit::admit(gateway, request, true).await?;
    let (body, address) = parse_body(
        visit.body.take(),
        &["email", "regime", "purposes"],
        |fields, faults| {
            let body = json!({"kind": "opt-out", "regimes": [take_regime(&visit, fields, faults)], "purposes": fields.take("purposes")});
            Some((body, take_email(fields, faults)?))
        },
    )?;
    let mut submission = validate(&visit, body, &address)?;
    if submission
        .options
        .purposes
        .contains(&OptOutPurpose::Processing)
    {
        let detail = "the purpose processing can lock an account, so it needs a verified mailbox: use POST /v1/portal/requests";
        return Err(Problem::from_faults(vec![Fault::new(
            ProblemKind::Invalid,
            "/purposes",
            detail,
        )]));
    }
    (submission.options.source, submission.options.recipient) = (Some(OptOutSource::Portal), None);
    let limit = visit.portal.codes_per_hour;
    if !visit
        .query(|ledger| async move { ledger.count_portal_opt_out(limit).await })
        .await?
    {
        return Err(workflow_limit_reached());
    }
    // The source adds the content to the key. A later repeat must count, because it may be for a new account.
    store(&visit, submission, &today().to_string()).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn take_regime(visit: &Visit, fields: &mut FieldReader, faults: &mut Vec<Fault>) -> Option<Regime> {
    let offered = Vec::from_iter(
        visit
            .workflow
            .regimes
            .iter()
            .copied()
            .filter(|regime| is_offered(*regime)),
    );
    let name = fields.take_string("regime", faults);
    let regime = offered
        .iter()
        .find(|regime| Some(wire_name(regime)) == name);
    if regime.is_none() {
        let detail = format!(
            "regime must be one of {}",
            Vec::from_iter(offered.iter().map(wire_name)).join(", ")
        );
        faults.push(Fault::new(ProblemKind::UnknownRegime, "/regime", detail));
    }
    regime.copied()
}

/// Validates a body in the format of `POST /v1/requests`, with `address` as its only identifier.
fn validate(visit: &Visit, mut body: Value, address: &Recipient) -> Result<Submission, Problem> {
    visit.gateway.check_accepts_requests()?;
    let mail = visit.workflow.mail.as_ref().ok_or_else(no_portal)?;
    body["identifiers"] = json!({ &mail.email_identifier: address.as_str() });
    validate_submission(
        body,
        SubmissionMode::Single,
        &visit.workflow,
        Timestamp::now(),
        Uuid::now_v7(),
    )
    .map_err(Problem::from_faults)
}

/// Stores a submission unless `key` has one already, and returns the stored request's ID.
async fn store(visit: &Visit, mut submission: Submission, key: &str) -> Result<Uuid, Problem> {
    let gateway = &visit.gateway;
    submission.idempotency_key = Some(scoped_idempotency_key(CALLER, key));
    let mut prepared = prepare_validated(
        submission,
        SubmissionMode::Single,
        &gateway.settings.keyring(),
    )?;
    prepared.encrypted.may_repeat = prepared.submission.options.mailbox_verified;
    prepared.encrypted.submitter = Some(CALLER.into());
    let labels = SubmissionLabels::new(&prepared.submission, prepared.deadlines.governing);
    let (id, deadline) = (prepared.submission.id, Instant::now() + SUBMISSION_TIMEOUT);
    let (outcome, result) = match gateway
        .group_commit
        .submit(CALLER.into(), prepared.encrypted, deadline)
        .await
    {
        Ok(SubmitResult::Duplicate(original)) if original != id => {
            (SubmissionOutcome::Repeated, Ok(original))
        }
        Ok(SubmitResult::Created | SubmitResult::Duplicate(_)) => {
            gateway.settings.notify_workers();
            (SubmissionOutcome::Accepted, Ok(id))
        }
        Ok(SubmitResult::Conflict(_)) => {
            let detail = "the session has already submitted a different request of this kind";
            (
                SubmissionOutcome::Conflict,
                Err(Problem::new(ProblemKind::KeyReused, detail)),
            )
        }
        Err(error) => (SubmissionOutcome::Unavailable, Err(error.into())),
    };
    gateway.metrics.record_submission(&labels, outcome);
    result
}
