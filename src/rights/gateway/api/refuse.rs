//! Refusing a request, for a reason that yearly reports count.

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
use domicile_ledger::Act;
use domicile_ledger::acts::{Refusal, RefusalReason, is_section};

/// Refuse a request.
///
/// Nobody can make sure that the person is who they say they are, say. It ends, and its identifiers' key is destroyed: tell the person
/// why. Possible for as long as it can be withdrawn. A repetition changes nothing. Staff need the verb `approve`.
#[utoipa::path(
    post, path = "/v1/requests/{id}/refuse", tag = "requests", operation_id = "refuseRequest",
    params(("id" = Uuid, Path, description = "The request's id")),
    request_body = answers::Refusal,
    responses(
        (status = 200, description = "It is refused", body = answers::Request),
        (status = 400, description = "No JSON", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 401, description = "Nobody known asks", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "Who asks may not", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "There is none", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "It is too late: it has ended, or erasing has begun", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 413, description = "The body is too large", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 415, description = "The body isn't said to be JSON", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 422, description = "The content isn't valid", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "Too much at a time", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the API server can't be reached", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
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
    let changed = act(&gateway, id, &caller, &Act::Refuse(refusal)).await?;
    let too_late = "it has ended, or erasing has begun, and what is erased can't be brought back";
    done(&gateway, id, changed, too_late).await
}

/// Why, as a body says it.
fn refusal(body: Value) -> Result<Refusal, Problem> {
    let mut faults = Vec::new();
    let Some(mut fields) = Fields::of(body, String::new(), &mut faults) else {
        return Err(Problem::of(faults));
    };
    let reason = fields.word("reason", REFUSAL_REASONS, &mut faults);
    let reason: Option<RefusalReason> = reason.and_then(parse_word);
    let section = fields.string("section", &mut faults);
    let wrong = match (&section, reason) {
        (None, Some(RefusalReason::Exempt)) => Some("say which section of a law permits it"),
        (Some(_), Some(reason)) if reason != RefusalReason::Exempt => Some(
            "only a request that a law exempts is refused by a section of it: leave the field out",
        ),
        (Some(section), _) if !is_section(section) => Some(
            "name a section of a law, in at most 40 characters, such as Civ. Code 1798.105(d)(8): a sentence could be about the person",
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
