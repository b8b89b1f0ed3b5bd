//! Serves a released export to the holder of its session.
//!
//! A complete transfer may have reached only a proxy, so it leaves the request open. The request closes
//! when the visitor confirms that download, or when the export expires after it.

use std::sync::{Arc, PoisonError};

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use domicile_ledger::ActionOutcome;
use domicile_ledger::log_fields::record_request_id;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{PortalCapacity, Visit, busy, session_expired};
use crate::api::archive::{check_export_permitted, open_chunks};
use crate::api::{SharedGateway, with_ledger};
use crate::archive::ArchiveContents;
use crate::archive_stream::stream_archive;
use crate::problem::{Problem, ProblemKind};

impl PortalCapacity {
    /// Aborts any earlier download of an export, which a proxy can keep open after the visitor has
    /// given up. Returns the token that aborts the new one.
    fn replace_download(&self, id: Uuid) -> Arc<CancellationToken> {
        let mut running = self
            .running_downloads
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        running.retain(|_, abort| abort.strong_count() > 0);
        let abort = Arc::default();
        if let Some(earlier) = running
            .insert(id, Arc::downgrade(&abort))
            .and_then(|earlier| earlier.upgrade())
        {
            earlier.cancel();
        }
        abort
    }
}

/// Download a released export.
///
/// Each download is written to the audit log. It can be repeated, and aborts an earlier one that is still running.
#[utoipa::path(
    get, path = "/v1/portal/export", tag = "portal", operation_id = "downloadReleasedExport",
    params(("Portal-Session" = String, Header, description = "The visitor's token")),
    responses(
        (status = 200, description = "The export archive", body = [u8], content_type = "application/zip"),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `portal`)"),
        (status = 410, description = "The token has no session for an export, or the export is no longer released"),
    ),
)]
pub async fn download(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let visit = Visit::admit(gateway, request, false).await?;
    let (gateway, session) = (&visit.gateway, visit.session()?);
    check_export_permitted(gateway)?;
    let permit = gateway
        .portal
        .downloads
        .clone()
        .try_acquire_owned()
        .map_err(|_| busy())?;
    let logged = visit.query(|ledger| async move { ledger.log_portal_download(session).await });
    let (id, ticket) = logged.await?.ok_or_else(session_expired)?;
    record_request_id(id);
    let gone = || {
        Problem::new(
            ProblemKind::ArchiveGone,
            "the export is no longer available",
        )
    };
    let ticket = ticket.ok_or_else(gone)?;
    let read = |ledger: domicile_ledger::Ledger| async move {
        Ok(ledger
            .get_request(id)
            .await?
            .zip(ledger.get_archive(id).await?))
    };
    let (view, archive) = visit.query(read).await?.ok_or_else(gone)?;
    let mut chunks = open_chunks(
        gateway,
        id,
        &archive,
        move |ledger, queue, first| async move {
            ledger.read_released_chunks(ticket, queue, first).await
        },
    )?;
    let settings = gateway.settings.clone();
    chunks.completion = Some(Box::pin(async move {
        let finish = |ledger: domicile_ledger::Ledger| async move {
            ledger.finish_portal_download(ticket).await
        };
        let is_valid = with_ledger(&settings, finish)
            .await
            .map_err(|problem| anyhow::Error::msg(problem.detail))?;
        anyhow::ensure!(is_valid, "the release was revoked during the download");
        Ok(())
    }));
    let abort = gateway.portal.replace_download(id);
    Ok(stream_archive(
        ArchiveContents::new(&view, archive),
        chunks,
        permit,
        abort,
    ))
}

/// Confirm that the visitor has saved the export.
///
/// Closes the request and deletes the export. Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/portal/export/received", tag = "portal", operation_id = "confirmDownload",
    params(("Portal-Session" = String, Header, description = "The visitor's token")),
    responses(
        (status = 204, description = "The request is closed"),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `portal`)"),
        (status = 409, description = "The export was not downloaded"),
        (status = 410, description = "The token has no session for an export"),
    ),
)]
pub async fn confirm(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<StatusCode, Problem> {
    let visit = Visit::admit(gateway, request, false).await?;
    let session = visit.session()?;
    match visit
        .query(|ledger| async move { ledger.confirm_portal_download(session).await })
        .await?
    {
        ActionOutcome::Applied | ActionOutcome::AlreadyApplied => Ok(StatusCode::NO_CONTENT),
        ActionOutcome::NotFound => Err(session_expired()),
        ActionOutcome::TooLate
        | ActionOutcome::SelfApprovalDenied
        | ActionOutcome::NoReplacement => Err(Problem::new(
            ProblemKind::WrongState,
            "the request was not changed: download the export first",
        )),
    }
}
