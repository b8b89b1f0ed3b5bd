//! Handles `POST /v1/opt-ins`, which records that a data subject has consented to purposes that they
//! had opted out of.

use std::time::Duration;

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use domicile_api::rights_targets::OptOutPurpose;
use domicile_ledger::suppression::{Consent, LookupKey, OptInOutcome};
use jiff::Timestamp;
use utoipa::ToSchema;

use super::{SharedGateway, with_ledger};
use crate::auth::Verb;
use crate::limits::MAX_BODY_BYTES;
use crate::problem::{Fault, Problem, ProblemKind};
use crate::strict_json::parse_body;
use crate::validate::{LookupKeyParser, MAX_CLOCK_SKEW, Values, parse_purposes};

const PENDING_RETRY_AFTER: Duration = Duration::from_secs(60);

/// A data subject's consent.
#[derive(ToSchema)]
#[schema(rename_all = "camelCase")]
pub struct OptIn {
    /// All identifiers of the data subject. Send the parts of a composite identifier, such as a tenant and an ID, together.
    #[schema(value_type = BTreeMap<String, Values>, example = json!({"customerId": 4711}))]
    identifiers: Vec<LookupKey>,
    /// The purposes to which the data subject has consented.
    #[schema(value_type = Vec<String>, example = json!(["sale"]), min_items = 1)]
    purposes: Vec<OptOutPurpose>,
    /// When the data subject consented. Set this so that a retry cannot override a later opt-out. Defaults to the current time.
    #[schema(value_type = Option<String>, format = DateTime)]
    consented_at: Option<Timestamp>,
}

/// Record an opt-in.
///
/// Removes purposes from the suppression list. The call changes no target, so reset your own flags after it has succeeded. A
/// refusal reveals an opt-out, so it is recorded in the audit log.
#[utoipa::path(
    post, path = "/v1/opt-ins", tag = "opt-outs", operation_id = "recordOptIn",
    request_body = OptIn,
    responses(
        (status = 204, description = "None of the purposes is suppressed for these identifiers any more"),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `update`)"),
        (status = 409, description = "An opt-out is newer than the consent or, if the response has `Retry-After`, is still open"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub async fn record(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<StatusCode, Problem> {
    let now = Timestamp::now();
    let caller = gateway.admit(&request, Verb::Update).await?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let workflow = gateway.settings.workflow();
    let body = parse_body(
        body,
        &["identifiers", "purposes", "consentedAt"],
        |fields, faults| {
            let identifiers =
                fields.take_typed("identifiers", "the identifiers of the data subject", faults);
            let identifiers = identifiers.and_then(|value| {
                LookupKeyParser::new(&workflow).parse(value, fields.pointer("identifiers"), faults)
            });
            let purposes = parse_purposes(fields, faults);
            let consented_at = fields.take_timestamp("consentedAt", faults);
            if consented_at.is_some_and(|at| {
                at > now && at.duration_since(now).unsigned_abs() > MAX_CLOCK_SKEW
            }) {
                let detail =
                    "the time of consent is in the future: specify when the data subject consented";
                faults.push(Fault::new(
                    ProblemKind::InvalidTime,
                    fields.pointer("consentedAt"),
                    detail,
                ));
            }
            Some(OptIn {
                identifiers: identifiers?,
                purposes: purposes?,
                consented_at,
            })
        },
    )?;
    let consent = &Consent {
        keys: body.identifiers,
        purposes: body.purposes,
        given_at: body
            .consented_at
            .unwrap_or(now)
            .min(now)
            .max(Timestamp::UNIX_EPOCH),
    };
    let (keyring, actor) = (&gateway.settings.keyring(), &caller.name);
    let outcome = with_ledger(&gateway.settings, |ledger| async move {
        ledger.opt_in(keyring, consent, actor).await
    })
    .await?;
    match outcome {
        OptInOutcome::Lifted | OptInOutcome::Unlisted => Ok(StatusCode::NO_CONTENT),
        OptInOutcome::Newer => Err(Problem::new(
            ProblemKind::WrongState,
            "the opt-in was not recorded, because the data subject opted out after consentedAt: a new consent is required",
        )),
        OptInOutcome::Pending => Err(Problem::retryable(
            ProblemKind::WrongState,
            "the opt-in was not recorded, because an opt-out of this data subject is still open: retry after that request is closed or withdrawn",
            PENDING_RETRY_AFTER,
        )),
    }
}
