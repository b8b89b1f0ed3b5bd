//! Handles the gateway's `GET /v1/record`, which downloads the audit log: the hash-chained list of
//! what users did with privacy requests. "Record" is the API's name for the audit log. The entries
//! come from the ledger.

use axum::extract::{Request as HttpRequest, State};
use axum::response::Response;
use futures::FutureExt as _;

use super::{SharedGateway, with_ledger};
use crate::audit_log_stream::stream_audit_log;
use crate::auth::Verb;
use crate::limits::RequestLimiter;
use crate::problem::Problem;

/// Download the audit log.
///
/// Returns every user action on a request and every access to a data subject's data since the workflow was created, as one line of JSON
/// per entry. Verify the file with `kubectl domicile verify`. The audit log does not identify data subjects.
#[utoipa::path(
    get, path = "/v1/record", tag = "requests", operation_id = "fetchRecord",
    responses(
        (status = 200, description = "The audit log", body = String, content_type = "application/jsonl"),
        (status = 403, description = "The caller is not authorized"),
    ),
)]
pub async fn fetch(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<Response, Problem> {
    gateway.admit(&request, Verb::Audit).await?;
    RequestLimiter::reject_large_body(&request)?;
    let settings = gateway.settings.clone();
    let fetch = move |after| {
        let settings = settings.clone();
        async move {
            let entries = with_ledger(&settings, |ledger| async move {
                ledger.read_audit_log(after).await
            });
            entries.await
        }
        .boxed()
    };
    let workflow = gateway.settings.workflow();
    stream_audit_log(&workflow.namespace, &workflow.name, Box::new(fetch)).await
}
