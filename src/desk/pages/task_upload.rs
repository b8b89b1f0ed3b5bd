//! Receives the file with which a user completes the manual task of an access request.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::{Path, Request, State};
use axum::http::header;
use axum::response::Response;
use domicile_ledger::casework::CaseworkError;
use multer::{Constraints, Multipart, SizeLimit};
use tokio::time::timeout;

use super::casework::change_request;
use super::{UserExtension, forbidden};
use crate::state::Desk;

/// The file is held in memory, and stored in one transaction.
pub(super) const MAX_UPLOAD_MIB: u64 = 16;
/// Long enough for a slow connection.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// How long an upload waits for another upload or a spreadsheet import.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Handles `POST /tasks/{target}/files/{id}`.
pub(super) async fn upload(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path((target, id)): Path<(String, String)>,
    request: Request,
) -> Response {
    if !user.permissions.update {
        return forbidden(&desk, &user, "update");
    }
    let permits = &desk.import_permits;
    change_request(&desk, &user, &id, |session, id| async move {
        // Uploads share the memory that is set aside for spreadsheet imports.
        let Ok(_permit) = timeout(PERMIT_TIMEOUT, permits.acquire()).await else {
            let cause = "the desk is processing another file; try again in a minute";
            return Err(CaseworkError::Conflict(cause));
        };
        match timeout(UPLOAD_TIMEOUT, read_file(request)).await {
            Ok(Ok((name, content))) => session.upload_export(id, &target, &name, &content).await,
            Ok(Err(
                multer::Error::FieldSizeExceeded { .. } | multer::Error::StreamSizeExceeded { .. },
            )) => {
                let remedy = format!("the maximum size is {MAX_UPLOAD_MIB} MiB; compress the file");
                Err(CaseworkError::invalid("file", remedy))
            }
            Ok(Err(_)) | Err(_) => {
                let remedy = "the upload was interrupted or timed out; upload the file again";
                Err(CaseworkError::invalid("file", remedy))
            }
        }
    })
    .await
}

/// Returns the name and the content of the file in a multipart form that has no other field.
async fn read_file(request: Request) -> multer::Result<(String, Bytes)> {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    let content_type = content_type.and_then(|value| value.to_str().ok());
    let boundary = multer::parse_boundary(content_type.unwrap_or_default())?;
    let sizes = SizeLimit::new()
        .per_field(MAX_UPLOAD_MIB << 20)
        .whole_stream((MAX_UPLOAD_MIB + 1) << 20);
    let body = request.into_body().into_data_stream();
    let mut form =
        Multipart::with_constraints(body, boundary, Constraints::new().size_limit(sizes));
    let field = form
        .next_field()
        .await?
        .ok_or(multer::Error::IncompleteStream)?;
    let name = field.file_name().unwrap_or_default().to_owned();
    Ok((name, field.bytes().await?))
}
