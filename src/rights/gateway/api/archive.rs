//! Handles the download of an access request's export archive.
//!
//! The request is closed only after the client has received the whole archive, so an interrupted
//! download can be retried.

use std::time::Duration;

use axum::extract::{Path, Request as HttpRequest, State};
use axum::response::Response;
use futures::FutureExt as _;
use tracing::Instrument as _;
use uuid::Uuid;

use super::{Shared, act, id_of, patiently, unknown};
use crate::gateway::archive::Contents;
use crate::gateway::auth::{Caller, Verb};
use crate::gateway::limits::Limits;
use crate::gateway::problem::{Problem, ProblemKind};
use crate::gateway::sending::send;
use crate::log_fields::call_is_about;
use domicile_ledger::RequestAction;
use domicile_ledger::model::{PrivacyRequestKind as Asked, RequestState as Stand};
use domicile_rules::deadlines::receipt_date;

/// Maximum number of concurrent archive downloads per gateway. Each takes a blocking thread and a
/// few MiB of memory.
pub const AT_A_TIME: usize = 4;

/// Download the export archive of an access request.
///
/// Returns a ZIP file with the data that the targets hold on the data subject, in human-readable (`index.html`) and machine-readable
/// form. The request must be in state `ready`. The archive can be downloaded only once: after a complete download, the gateway closes the
/// request and deletes the archive. An interrupted download can be retried.
#[utoipa::path(
    get, path = "/v1/requests/{id}/archive", tag = "requests", operation_id = "fetchArchive",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The export archive", body = [u8], content_type = "application/zip"),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "The request does not exist", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "The archive is not ready, or the request is not an access request", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 410, description = "The request has finished, and its archive has been deleted", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn fetch(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let caller = gateway
        .admit(request.headers(), request.extensions().get(), Verb::Fetch)
        .await?;
    Limits::none(&request)?;
    let id = id_of(&id)?;
    let view = patiently(
        &gateway.settings,
        |ledger| async move { ledger.get_request(id).await },
    )
    .await?
    .ok_or_else(unknown)?;
    call_is_about(id);
    if view.kind != Asked::Access {
        let why = "the request is not an access request, so it has no export archive";
        return Err(Problem::new(ProblemKind::WrongState, why));
    }
    let place = gateway.archives.clone().try_acquire_owned().map_err(|_| {
        let why = format!("the gateway is already serving its maximum of {AT_A_TIME} concurrent archive downloads; retry later");
        Problem::passing(ProblemKind::Overloaded, why, Duration::from_secs(10))
    })?;
    let archive = match view.state {
        Stand::Ready => {
            // Write the audit log entry before any data is sent.
            act(&gateway, id, &caller, &RequestAction::Fetch).await?;
            patiently(&gateway.settings, |ledger| async move {
                ledger.get_archive(id).await
            })
            .await?
        }
        open if !open.is_terminal() => {
            let why = "the export archive is not ready yet: check the request's progress with GET /v1/requests/{id}";
            return Err(Problem::new(ProblemKind::WrongState, why));
        }
        _ => None,
    };
    let archive = archive.ok_or_else(|| {
        Problem::new(
            ProblemKind::ArchiveGone,
            "the request has finished, and its export archive has been deleted. If the data subject still needs the data, submit a new \
             access request",
        )
    })?;
    let key = gateway
        .settings
        .keyring()
        .chunk_key(id, archive.key_epoch, &archive.wrapped_key)
        .map_err(|why| {
            tracing::error!(error = %why, "failed to open the export archive");
            Problem::new(
                ProblemKind::Internal,
                format!("failed to open the export archive: {why}"),
            )
        })?;

    let contents = Contents {
        request: id,
        received_at: view.received_at,
        received_on: receipt_date(&view.regimes, view.kind, view.received_at),
        ready_at: archive.ready_at,
        parts: archive.parts,
        omitted: view.export_omissions(),
    };
    let settings = gateway.settings.clone();
    let fetch = move |lane, first| {
        let settings = settings.clone();
        async move {
            let fetching = patiently(&settings, |ledger| async move {
                ledger.read_chunks(id, lane, first).await
            });
            fetching.await.map_err(|problem| problem.detail)
        }
        .boxed()
    };
    let (response, arrived) = send(contents, key, Box::new(fetch), place);
    let closing = async move {
        if arrived.await.is_ok() {
            close(&gateway, id, &caller).await;
        }
    };
    tokio::spawn(closing.in_current_span());
    Ok(response)
}

/// Closes the request after the caller has received the archive.
async fn close(gateway: &Shared, id: Uuid, caller: &Caller) {
    match act(gateway, id, caller, &RequestAction::Close { outcome: None }).await {
        Ok(_) => tracing::info!("export archive downloaded"),
        Err(_) => tracing::warn!(
            "failed to close the request after its export archive was downloaded; the request stays in state ready"
        ),
    }
}
