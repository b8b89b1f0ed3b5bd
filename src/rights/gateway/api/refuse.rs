//! Handles the refusal of a request. The reason is one of a fixed set, which the annual compliance
//! metrics count.

use axum::Json;
use axum::extract::{Path, Request as HttpRequest, State};
use serde_json::Value;

use super::change::done;
use super::{Shared, act, id_of};
use crate::gateway::answers::{self, REFUSAL_FIELDS, REFUSAL_REASONS};
use crate::gateway::auth::Verb;
use crate::gateway::limits::SINGLE;
use crate::gateway::problem::{Fault, Problem, ProblemKind};
use crate::gateway::strict_json::Fields;
use crate::gateway::validate::parse_word;
use domicile_ledger::RequestAction;
use domicile_ledger::acts::{Refusal, RefusalReason, is_legal_citation};

/// Refuse a request.
///
/// Use this when, for example, the data subject's identity cannot be verified. The request finishes, and the key that encrypts its
/// identifiers is destroyed. You must tell the data subject the reason. A request cannot be refused once it has finished or erasure has
/// started. Repeating the call has no further effect. Staff need the RBAC verb `approve`.
#[utoipa::path(
    post, path = "/v1/requests/{id}/refuse", tag = "requests", operation_id = "refuseRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    request_body = answers::Refusal,
    responses(
        (status = 200, description = "The request is refused", body = answers::Request),
        (status = 400, description = "The body is not valid JSON", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "The request does not exist", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "The request has finished, or erasure has started", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 413, description = "The body is too large", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 415, description = "The content type is not `application/json`", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 422, description = "The body failed validation", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn refuse(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<answers::Request>, Problem> {
    let caller = gateway
        .admit(request.headers(), request.extensions().get(), Verb::Update)
        .await?;
    caller.authorize_decision()?;
    let id = id_of(&id)?;
    let (body, _room) = gateway.limits.json(request, SINGLE).await?;
    let refusal = refusal(body)?;
    let changed = act(&gateway, id, &caller, &RequestAction::Refuse(refusal)).await?;
    let too_late = "it has already finished, or erasure has started and cannot be undone";
    done(&gateway, id, changed, too_late).await
}

/// Parses the body of a `refuse` call. `section` is required for an exemption and forbidden
/// otherwise.
fn refusal(body: Value) -> Result<Refusal, Problem> {
    let mut faults = Vec::new();
    let Some(mut fields) = Fields::of(body, String::new(), &mut faults) else {
        return Err(Problem::of(faults));
    };
    let reason = fields.word("reason", REFUSAL_REASONS, &mut faults);
    let reason: Option<RefusalReason> = reason.and_then(parse_word);
    let section = fields.string("section", &mut faults);
    let wrong = match (&section, reason) {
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
    if let Some(why) = wrong {
        faults.push(Fault::new(
            ProblemKind::Invalid,
            fields.pointer("section"),
            why,
        ));
    }
    fields.done(REFUSAL_FIELDS, &mut faults);
    match reason {
        Some(reason) if faults.is_empty() => Ok(Refusal { reason, section }),
        _ => Err(Problem::of(faults)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_exemption_names_its_section_and_nothing_else_does() {
        let right = json!({"reason": "exempt", "section": "Art. 17(3)(b)"});
        assert_eq!(refusal(right).unwrap().section.unwrap(), "Art. 17(3)(b)");
        let right = json!({"reason": "not-verifiable"});
        assert_eq!(refusal(right).unwrap().reason, RefusalReason::NotVerifiable);
        for wrong in [
            json!({"reason": "exempt"}),
            json!({"reason": "exempt", "section": "she is a friend"}),
            json!({"reason": "other", "section": "Art. 17"}),
            json!({"reason": "no wish to"}),
            json!({"reason": "other", "why": "x"}),
            json!({}),
        ] {
            assert!(refusal(wrong.clone()).is_err(), "{wrong}");
        }
    }
}
