//! Handles the gateway's `POST /v1/requests/{id}/refuse`, with which a user declines a data
//! subject's privacy request, for example because the requester's identity cannot be verified.
//!
//! The reason is one of a fixed set, because the annual compliance metrics count refusals by
//! reason.

use axum::Json;
use axum::extract::{Path, Request as HttpRequest, State};
use serde_json::Value;

use super::actions::action_response;
use super::staff::open_casework;
use super::{SharedGateway, apply_action, parse_request_id};
use crate::api_types::{self, REFUSAL_FIELDS, REFUSAL_REASONS};
use crate::auth::Verb;
use crate::limits::MAX_BODY_BYTES;
use crate::problem::{Fault, Problem, ProblemKind};
use crate::strict_json::parse_body;
use crate::validate::parse_wire_name;
use domicile_requests::actions::{Refusal, RefusalReason, RequestAction, is_legal_citation};

/// Refuse a request.
///
/// Use this when, for example, the data subject's identity cannot be verified. The request finishes, and its notes are kept for
/// 180 days. You must tell the data subject the reason. A request cannot be refused once it has finished or erasure has
/// started. Repeating the call has no further effect. Requires the RBAC verb `approve`.
#[utoipa::path(
    post, path = "/v1/requests/{id}/refuse", tag = "requests", operation_id = "refuseRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    request_body = api_types::Refusal,
    responses(
        (status = 200, description = "The request is refused", body = api_types::Request),
        (status = 400, description = "The body is not valid JSON"),
        (status = 403, description = "The caller is not authorized"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The request has finished, or erasure has started"),
        (status = 413, description = "The body is too large"),
        (status = 415, description = "The content type is not `application/json`"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub async fn refuse(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<api_types::Request>, Problem> {
    let caller = gateway.admit(&request, Verb::Approve).await?;
    let id = parse_request_id(&id)?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let (mut refusal, explanation) = parse_refusal(body)?;
    if let Some(text) = explanation {
        open_casework(&gateway, &caller.name)
            .explain_refusal(id, &mut refusal, &text)
            .await?;
    }
    let outcome = apply_action(&gateway, id, &caller, &RequestAction::Refuse(refusal)).await?;
    let conflict_detail = "it has already finished, or a target has started to erase or change data, which cannot be undone";
    action_response(&gateway, id, outcome, conflict_detail).await
}

/// Parses the body of a `refuse` call. `section` is required for an exemption and forbidden
/// otherwise. Also returns the plaintext of the explanation.
fn parse_refusal(body: Value) -> Result<(Refusal, Option<String>), Problem> {
    parse_body(body, REFUSAL_FIELDS, |fields, faults| {
        let reason = fields.take_enum("reason", REFUSAL_REASONS, faults);
        let reason: Option<RefusalReason> = reason.and_then(parse_wire_name);
        let section = fields.take_string("section", faults);
        let section_error = match (&section, reason) {
            (None, Some(RefusalReason::Exempt)) => Some(
                "section is required when the reason is exempt: cite the section of the law that \
                 grants the exemption",
            ),
            (Some(_), Some(reason)) if reason != RefusalReason::Exempt => {
                Some("section is allowed only when the reason is exempt: omit the field")
            }
            (Some(section), _) if !is_legal_citation(section) => Some(
                "section must be a legal citation of at most 40 characters, such as Civ. Code 1798.105(d)(8). Free text is rejected \
                 because it could contain personal data",
            ),
            _ => None,
        };
        if let Some(detail) = section_error {
            faults.push(Fault::new(
                ProblemKind::Invalid,
                fields.pointer("section"),
                detail,
            ));
        }
        let explanation = fields.take_string("explanation", faults);
        let refusal = Refusal {
            reason: reason?,
            section,
            explanation: None,
        };
        Some((refusal, explanation))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn section_is_required_for_exemption_and_rejected_otherwise() {
        let valid = json!({"reason": "exempt", "section": "Art. 17(3)(b)"});
        assert_eq!(
            parse_refusal(valid).unwrap().0.section.unwrap(),
            "Art. 17(3)(b)"
        );
        let valid = json!({"reason": "not-verifiable"});
        assert_eq!(
            parse_refusal(valid).unwrap().0.reason,
            RefusalReason::NotVerifiable
        );
        for invalid in [
            json!({"reason": "exempt"}),
            json!({"reason": "exempt", "section": "she is a friend"}),
            json!({"reason": "other", "section": "Art. 17"}),
            json!({"reason": "unknown-reason"}),
            json!({"reason": "other", "why": "x"}),
            json!({}),
        ] {
            assert!(parse_refusal(invalid.clone()).is_err(), "{invalid}");
        }
    }
}
