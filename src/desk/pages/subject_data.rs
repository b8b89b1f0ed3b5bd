//! Gives a user of the desk access to the personal data of a privacy request. Decrypts the data
//! subject's identifiers and message, and serves the export ZIP that an access request produces.
//!
//! The ledger writes each access to the audit log before it returns data. Identifiers appear only
//! on the requested page. Neither a review nor a download marks the export as delivered.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use domicile_gateway::archive::ArchiveContents;
use domicile_gateway::archive_stream::{LedgerChunkSource, stream_archive};
use domicile_ledger::case_files::CaseFile;
use domicile_ledger::data_access::{ExportAccess, SubjectAccess};
use domicile_ledger::desk::RequestDetails;
use domicile_ledger::encryption::{CryptoError, Keyring};
use domicile_ledger::retry_while_unavailable;
use domicile_requests::model::{Identifiers, SubjectMessage};
use domicile_requests::notices::Recipient;
use futures::FutureExt as _;
use tokio::sync::OwnedSemaphorePermit;
use tracing::warn;
use uuid::Uuid;

use super::notice::Notice;
use super::{
    LEDGER_TIMEOUT, UserExtension, forbidden, ledger_unavailable, lookup_limits, request_not_found,
};
use crate::audit_events;
use crate::state::Desk;
use crate::user::User;

/// The decrypted personal data that came with a request.
pub(super) struct DataSubject {
    pub(super) identifiers: Identifiers,
    /// The message that came with the request.
    pub(super) message: Option<SubjectMessage>,
    /// The notes and corrected values that staff have added.
    pub(super) case_file: CaseFile,
}

/// Returns the decrypted data subject of a request, or an error page.
pub(super) async fn reveal_subject(
    desk: &Desk,
    user: &User,
    id: Uuid,
) -> Result<DataSubject, Box<Response>> {
    let actor = audit_events::actor_id(&user.name);
    let (ledger, actor) = (&desk.writer, &*actor);
    let access = retry_while_unavailable(LEDGER_TIMEOUT, || ledger.access_subject(id, actor)).await;
    let encrypted = match access.map_err(|e| ledger_unavailable(&e))? {
        SubjectAccess::Granted(encrypted) => encrypted,
        SubjectAccess::NotFound => {
            let error = "The request is closed, and its identifiers and contact address are no longer stored.";
            return Err(data_unavailable(id, error, StatusCode::GONE));
        }
        SubjectAccess::RateLimited => {
            warn!("blocked a data subject lookup: the user reached the hourly limit");
            return Err(Box::new(lookup_limits::limit_reached()));
        }
    };
    let keyring = load_keyring(desk, &format!("/requests/{id}"))?;
    let (epoch, key) = (encrypted.key_epoch, &*encrypted.wrapped_key);
    let decrypt = || {
        let message = encrypted.message.as_ref();
        let message = message.map(|m| keyring.decrypt_message(id, epoch, key, m));
        Ok(DataSubject {
            identifiers: keyring.decrypt_identifiers(id, epoch, key, &encrypted.ciphertext)?,
            message: message.transpose()?,
            case_file: CaseFile::decrypt(&keyring, id, &encrypted)?,
        })
    };
    decrypt().map_err(|error| decryption_failed(id, &error))
}

/// Serves the export of an access request as a download.
pub(super) async fn download_export(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<String>,
) -> Response {
    if !user.permissions.fetch {
        return forbidden(&desk, &user, "fetch");
    }
    let Ok(id) = id.parse::<Uuid>() else {
        return request_not_found();
    };
    match open_export(&desk, &user, id, ExportAccess::Download).await {
        Ok(export) => stream_archive(
            export.contents,
            export.chunks,
            export.permit,
            Arc::default(),
        ),
        Err(rejection) => *rejection,
    }
}

/// An export that a user may read.
pub(super) struct OpenExport {
    pub(super) details: RequestDetails,
    pub(super) contents: ArchiveContents,
    pub(super) chunks: LedgerChunkSource,
    /// The address to which a release would go.
    pub(super) recipient: Option<Recipient>,
    pub(super) permit: OwnedSemaphorePermit,
}

/// Records the access in the audit log, and unwraps the export's key.
pub(super) async fn open_export(
    desk: &Desk,
    user: &User,
    id: Uuid,
    access: ExportAccess,
) -> Result<OpenExport, Box<Response>> {
    if desk.refuses_exports {
        let error = "The residency policy does not permit exports in the region where the desk runs. Ask the workflow administrator to \
                     permit a Region for both Gateway and Export.";
        return Err(data_unavailable(id, error, StatusCode::SERVICE_UNAVAILABLE));
    }
    let permit = desk.export_permits.clone().try_acquire_owned().map_err(|_| {
        let error = "The desk is already serving the maximum number of export downloads. Try again in a moment.";
        data_unavailable(id, error, StatusCode::SERVICE_UNAVAILABLE)
    })?;
    let result = desk
        .reader
        .get_request(id)
        .await
        .map_err(|e| ledger_unavailable(&e))?;
    let details = result.value.ok_or_else(request_not_found)?;
    let actor = audit_events::actor_id(&user.name);
    let (ledger, actor) = (&desk.writer, &*actor);
    let archive =
        retry_while_unavailable(LEDGER_TIMEOUT, || ledger.access_archive(id, actor, access)).await;
    let archive = archive.map_err(|e| ledger_unavailable(&e))?;
    // The omissions come from `details`, which a lagging standby may have returned from before the
    // export finished.
    let archive = archive
        .filter(|_| details.view.fetch_by.is_some())
        .ok_or_else(|| {
            let error =
                "No export is available. It is not ready yet, or it was deleted when the request was closed.";
            data_unavailable(id, error, StatusCode::GONE)
        })?;
    let keyring = load_keyring(desk, &format!("/requests/{id}"))?;
    let key = keyring.chunk_key(id, archive.key_epoch, &archive.wrapped_key);
    let key = key.map_err(|error| decryption_failed(id, &error))?;
    let recipient = archive.recipient.as_ref().and_then(|ciphertext| {
        keyring
            .decrypt_recipient(id, archive.key_epoch, &archive.wrapped_key, ciphertext)
            .ok()
    });
    let ledger = desk.writer.clone();
    let fetch = move |queue, first_chunk| {
        let ledger = ledger.clone();
        async move {
            let fetched = retry_while_unavailable(LEDGER_TIMEOUT, || {
                ledger.read_chunks_for_desk(id, queue, first_chunk)
            })
            .await;
            fetched.map_err(anyhow::Error::from)
        }
        .boxed()
    };
    Ok(OpenExport {
        contents: ArchiveContents::new(&details.view, archive),
        chunks: LedgerChunkSource::new(key, Box::new(fetch)),
        details,
        recipient,
        permit,
    })
}

/// Loads the workflow's encryption keys. On failure, returns an error page that links to
/// `back_url`.
pub(super) fn load_keyring(desk: &Desk, back_url: &str) -> Result<Keyring, Box<Response>> {
    let keyring =
        Keyring::load(&desk.keys_dir).inspect(|keyring| keyring.configure(&desk.workflow));
    keyring.map_err(|e| {
        warn!(error = format!("{e:#}"), "failed to read the encryption keys of the workflow");
        let message = "The desk cannot read the workflow's encryption keys. Ask the workflow administrator to check the desk's logs.";
        let notice = Notice::new("Encryption keys unavailable").paragraph(message).link(back_url, "Back");
        Box::new(notice.respond(StatusCode::SERVICE_UNAVAILABLE))
    })
}

fn decryption_failed(id: Uuid, error: &CryptoError) -> Box<Response> {
    warn!(error = %error, "failed to decrypt the data of a request");
    let error = format!("The data of this request cannot be shown: {error}.");
    data_unavailable(id, &error, StatusCode::SERVICE_UNAVAILABLE)
}

pub(super) fn data_unavailable(id: Uuid, message: &str, status: StatusCode) -> Box<Response> {
    let notice = Notice::new("Data unavailable").paragraph(message);
    let link = format!("/requests/{id}");
    Box::new(notice.link(link, "Back to the request").respond(status))
}
