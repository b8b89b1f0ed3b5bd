//! Handles the gateway's `POST /v1/targets/{name}/retire`.
//!
//! When an administrator removes a target from the workflow (the `RightsWorkflow` resource), open
//! privacy requests keep waiting for their step at that target. Retiring the target cancels those
//! steps in the ledger, so that the requests can finish.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Request as HttpRequest, State};
use tokio::time::Instant;

use super::{SharedGateway, with_ledger};
use crate::api_types::{self, RETIREMENT_FIELDS, RETIREMENT_REASONS};
use crate::auth::Verb;
use crate::limits::MAX_BODY_BYTES;
use crate::problem::{Problem, ProblemKind};
use crate::strict_json::parse_body;

/// How long one call keeps canceling steps before it responds. A large backlog takes several calls.
const RETIRE_TIME_BUDGET: Duration = Duration::from_secs(8);
/// `Retry-After` while the workers have not yet registered the removal of the target.
const PROPAGATION_RETRY_AFTER: Duration = Duration::from_secs(10);

/// Retire a target that was removed from the workflow.
///
/// Cancels the target's pending steps with outcome `retired`. Their evidence records the reason, the caller and the time. Requests that are
/// complete in all other targets then finish. Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/targets/{name}/retire", tag = "targets", operation_id = "retireTarget",
    params(("name" = String, Path, description = "The name that the target had in the workflow")),
    request_body = api_types::Retirement,
    responses(
        (status = 200, description = "The target's pending steps were canceled with outcome `retired`. If `complete` \
            is false, some steps remain: repeat the call", body = api_types::Retired),
        (status = 400, description = "The body is not valid JSON"),
        (status = 403, description = "The caller is not authorized"),
        (status = 404, description = "The name is not a valid target name"),
        (status = 409, description = "The target is still in the workflow"),
        (status = 413, description = "The body is too large"),
        (status = 415, description = "The content type is not `application/json`"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub async fn retire(
    State(gateway): State<SharedGateway>,
    Path(name): Path<String>,
    request: HttpRequest,
) -> Result<Json<api_types::Retired>, Problem> {
    let caller = gateway.admit(&request, Verb::Update).await?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    if !is_valid_target_name(&name) {
        return Err(Problem::new(
            ProblemKind::UnknownTarget,
            "invalid target name: a name consists of 1 to 63 lowercase letters, digits and hyphens, as in spec.targets",
        ));
    }
    let reason = parse_retirement_reason(body)?;
    let is_in_workflow = || {
        gateway
            .settings
            .workflow()
            .targets
            .iter()
            .any(|t| t.name == name)
    };
    if is_in_workflow() {
        return Err(Problem::new(
            ProblemKind::TargetInUse,
            "the target is still in the workflow, so workers are processing its steps: remove it from spec.targets before you retire it",
        ));
    }
    let (name, actor): (&str, &str) = (&name, &caller.name);
    let (started_at, mut requests) = (Instant::now(), 0);
    loop {
        let retired = with_ledger(&gateway.settings, |ledger| async move {
            ledger.retire_target(name, reason, actor).await
        })
        .await?;
        let Some(retired) = retired else {
            return Err(Problem::retryable(
                ProblemKind::TargetInUse,
                "the workers have not yet registered the removal of this target: retry in a few seconds",
                PROPAGATION_RETRY_AFTER,
            ));
        };
        requests += retired;
        let complete = retired == 0;
        if complete || started_at.elapsed() > RETIRE_TIME_BUDGET {
            return Ok(Json(api_types::Retired { requests, complete }));
        }
    }
}

/// Returns whether `name` is a valid target name. Invalid names are never sent to the ledger.
fn is_valid_target_name(name: &str) -> bool {
    let is_lower_alnum = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    (1..=63).contains(&name.len())
        && name.bytes().all(|b| is_lower_alnum(b) || b == b'-')
        && !name.starts_with('-')
        && !name.ends_with('-')
}

/// Parses the body of a `retire` call and returns the reason.
fn parse_retirement_reason(body: serde_json::Value) -> Result<&'static str, Problem> {
    parse_body(body, RETIREMENT_FIELDS, |fields, faults| {
        fields.take_enum("reason", RETIREMENT_REASONS, faults)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn validates_target_names() {
        for good in ["a", "old-cache", "7"] {
            assert!(is_valid_target_name(good), "{good}");
        }
        let long = "a".repeat(64);
        for bad in ["", "-a", "a-", "A", "a b", "a\0", "é", &long] {
            assert!(!is_valid_target_name(bad), "{bad:?}");
        }
    }

    #[test]
    fn accepts_only_known_retirement_reasons() {
        assert_eq!(
            parse_retirement_reason(json!({"reason": "renamed"})),
            Ok("renamed")
        );
        for (body, kind) in [
            (json!({"reason": "because of Ann"}), ProblemKind::Invalid),
            (json!({"reason": 1}), ProblemKind::WrongType),
            (json!({}), ProblemKind::MissingField),
            (
                json!({"reason": "renamed", "who": "me"}),
                ProblemKind::UnknownField,
            ),
            (json!("renamed"), ProblemKind::WrongType),
        ] {
            let problem = parse_retirement_reason(body.clone()).unwrap_err();
            assert_eq!(problem.kind, kind, "{body}");
            assert!(!format!("{problem:?}").contains("Ann"));
        }
    }
}
