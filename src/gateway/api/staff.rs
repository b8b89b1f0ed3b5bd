//! The steps that the handlers for staff share: admission, the response, and error conversion.

use std::time::Duration;

use axum::Json;
use axum::extract::Request as HttpRequest;
use domicile_ledger::casework::{Casework, CaseworkError};
use domicile_ledger::log_fields::record_request_id;
use uuid::Uuid;

use super::actions::{ActionResponse, get_request};
use super::{SharedGateway, ledger_problem, request_not_found};
use crate::auth::Verb;
use crate::problem::{Fault, Problem, ProblemKind};

/// `Retry-After` at the hourly limit of viewed data subjects.
const LOOKUP_LIMIT_RETRY_AFTER: Duration = Duration::from_secs(600);

/// Authorizes the caller for `verb`, and returns a session in its name.
pub(super) fn admit_casework(
    gateway: &SharedGateway,
    request: &HttpRequest,
    verb: Verb,
) -> impl Future<Output = Result<Casework, Problem>> + Send {
    let caller = gateway.admit(request, verb);
    async move { Ok(open_casework(gateway, &caller.await?.name)) }
}

/// Returns a session in the name of an authorized caller.
pub(super) fn open_casework(gateway: &SharedGateway, actor: &str) -> Casework {
    Casework {
        actor: actor.to_owned(),
        ledger: gateway.settings.ledger(),
        keyring: gateway.settings.keyring().as_ref().clone(),
    }
}

/// Returns the response to a successful change.
pub(super) async fn changed_request(gateway: &SharedGateway, id: Uuid) -> ActionResponse {
    record_request_id(id);
    Ok(Json(get_request(gateway, id).await?.into()))
}

impl From<CaseworkError> for Problem {
    fn from(error: CaseworkError) -> Self {
        let detail = error.to_string();
        match error {
            CaseworkError::Invalid { field, .. } => Self::from_faults(vec![Fault::new(
                ProblemKind::Invalid,
                format!("/{field}"),
                detail,
            )]),
            CaseworkError::NotFound => request_not_found(),
            CaseworkError::Conflict(_) => Self::new(ProblemKind::WrongState, detail),
            CaseworkError::RateLimited => {
                Self::retryable(ProblemKind::RateLimited, detail, LOOKUP_LIMIT_RETRY_AFTER)
            }
            CaseworkError::Crypto(error) => {
                tracing::error!(%error, "failed to use the encryption key of a request");
                Self::new(ProblemKind::Internal, detail)
            }
            CaseworkError::Ledger(error) => ledger_problem(&error),
        }
    }
}
