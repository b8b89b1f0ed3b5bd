//! Handles the gateway's `GET /v1/requests/{id}/archive`, which downloads the result of an access
//! request: a ZIP file of the data subject's personal data. The archive is built from encrypted
//! chunks in the ledger.
//!
//! A complete transfer may have reached only a proxy, so it leaves the request open. The client closes
//! the request once it has saved the archive.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Request as HttpRequest, State};
use axum::response::Response;
use futures::FutureExt as _;
use uuid::Uuid;

use super::{SharedGateway, apply_action, parse_request_id, request_not_found, with_ledger};
use crate::archive::ArchiveContents;
use crate::archive_stream::{LedgerChunkSource, stream_archive};
use crate::auth::Verb;
use crate::limits::RequestLimiter;
use crate::problem::{Problem, ProblemKind};
use domicile_ledger::log_fields::record_request_id;
use domicile_ledger::{ExportArchive, Ledger, LedgerError};
use domicile_requests::actions::RequestAction;
use domicile_requests::model::{PrivacyRequestKind, RequestState};

/// Maximum number of concurrent archive downloads per gateway. Each takes a blocking thread and a
/// few MiB of memory.
pub const MAX_CONCURRENT_DOWNLOADS: usize = 4;

/// Download the export archive of an access request.
///
/// Returns a ZIP file with the data that the targets hold on the data subject, in human-readable (`index.html`) and machine-readable
/// form. The request must be in state `ready`. This operation is for integrations that deliver exports themselves. The download can be
/// repeated. After you have saved the archive, call `POST /v1/requests/{id}/close`, which counts as the response to the data subject and
/// deletes the archive. To have Domicile deliver the export, review it at the desk and release it instead.
#[utoipa::path(
    get, path = "/v1/requests/{id}/archive", tag = "requests", operation_id = "fetchArchive",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The export archive", body = [u8], content_type = "application/zip"),
        (status = 403, description = "The caller is not authorized"),
        (status = 404, description = "The request does not exist"),
        (status = 409, description = "The archive is not ready, or the request is not an access request"),
        (status = 410, description = "The request has finished, and its archive has been deleted"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable, or the residency policy does not permit exports in the gateway's region"),
    ),
)]
pub async fn fetch(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let caller = gateway.admit(&request, Verb::Fetch).await?;
    RequestLimiter::reject_large_body(&request)?;
    check_export_permitted(&gateway)?;
    let id = parse_request_id(&id)?;
    let view = with_ledger(&gateway.settings, |ledger| async move {
        ledger.get_request(id).await
    })
    .await?
    .ok_or_else(request_not_found)?;
    record_request_id(id);
    if view.kind != PrivacyRequestKind::Access {
        let reason = "the request is not an access request, so it has no export archive";
        return Err(Problem::new(ProblemKind::WrongState, reason));
    }
    let permit = gateway.download_permits.clone().try_acquire_owned().map_err(|_| {
        let reason = format!("the gateway is already serving its maximum of {MAX_CONCURRENT_DOWNLOADS} concurrent archive downloads; retry later");
        Problem::retryable(ProblemKind::Overloaded, reason, Duration::from_secs(10))
    })?;
    let archive = match view.state {
        RequestState::Ready => {
            // Write the audit log entry before any data is sent.
            apply_action(&gateway, id, &caller, &RequestAction::Fetch).await?;
            with_ledger(&gateway.settings, |ledger| async move {
                ledger.get_archive(id).await
            })
            .await?
        }
        state if !state.is_terminal() => {
            let reason = "the export archive is not ready yet: check the request's progress with GET /v1/requests/{id}";
            return Err(Problem::new(ProblemKind::WrongState, reason));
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
    let chunks = open_chunks(
        &gateway,
        id,
        &archive,
        move |ledger, queue, first| async move { ledger.read_chunks(id, queue, first).await },
    )?;
    tracing::info!("sending the export archive");
    let contents = ArchiveContents::new(&view, archive);
    Ok(stream_archive(contents, chunks, permit, Arc::default()))
}

pub(super) fn check_export_permitted(gateway: &SharedGateway) -> Result<(), Problem> {
    if gateway.refuses_exports {
        return Err(Problem::new(
            ProblemKind::ExportNotPermitted,
            "failed to serve the export archive: the residency policy does not permit Export in the gateway's region. Ask the workflow's \
             administrator to permit a Region for both Gateway and Export",
        ));
    }
    Ok(())
}

/// Unwraps the key of an export. `read` fetches the chunks of a queue from a given number on.
pub(super) fn open_chunks<F>(
    gateway: &SharedGateway,
    id: Uuid,
    archive: &ExportArchive,
    read: impl Fn(Ledger, i32, i32) -> F + Copy + Send + Sync + 'static,
) -> Result<LedgerChunkSource, Problem>
where
    F: Future<Output = Result<Vec<(i32, Vec<u8>)>, LedgerError>> + Send + 'static,
{
    let settings = gateway.settings.clone();
    let key = settings
        .keyring()
        .chunk_key(id, archive.key_epoch, &archive.wrapped_key);
    let key = key.map_err(|reason| {
        tracing::error!(error = %reason, "failed to open the export archive");
        Problem::new(
            ProblemKind::Internal,
            format!("failed to open the export archive: {reason}"),
        )
    })?;
    let fetch = move |queue, first| {
        let settings = settings.clone();
        async move {
            let chunks = with_ledger(&settings, |ledger| read(ledger, queue, first)).await;
            chunks.map_err(|problem| anyhow::Error::msg(problem.detail))
        }
        .boxed()
    };
    Ok(LedgerChunkSource::new(key, Box::new(fetch)))
}
