//! Gives a user of the desk access to the personal data of a privacy request. Decrypts the data
//! subject's identifiers and message, and serves the export ZIP that an access request produces.
//!
//! The ledger writes each access to the audit log before it returns data. Identifiers appear only
//! on the requested page. A download does not mark the export as delivered, because the user
//! reviews it first.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use domicile_gateway::archive::ArchiveContents;
use domicile_gateway::archive_stream::stream_archive;
use domicile_ledger::case_files::CaseFile;
use domicile_ledger::data_access::SubjectAccess;
use domicile_ledger::encryption::{CryptoError, Keyring};
use domicile_ledger::retry_while_unavailable;
use domicile_requests::model::{Identifiers, SubjectMessage};
use domicile_rules::deadlines::receipt_date;
use futures::FutureExt as _;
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
    match stream_export(&desk, &user, id).await {
        Ok(response) => response,
        Err(rejection) => *rejection,
    }
}

/// Records the download in the audit log, and returns a response that decrypts and streams the
/// export.
async fn stream_export(desk: &Desk, user: &User, id: Uuid) -> Result<Response, Box<Response>> {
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
        retry_while_unavailable(LEDGER_TIMEOUT, || ledger.access_archive(id, actor)).await;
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
    let contents = ArchiveContents {
        request: id,
        received_at: details.view.received_at,
        received_on: receipt_date(
            &details.view.regimes,
            details.view.kind,
            details.view.received_at,
        ),
        ready_at: archive.ready_at,
        parts: archive.parts,
        omitted: details.view.export_omissions(),
    };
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
    let (response, _) = stream_archive(contents, key, Box::new(fetch), permit);
    Ok(response)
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

fn data_unavailable(id: Uuid, message: &str, status: StatusCode) -> Box<Response> {
    let notice = Notice::new("Data unavailable").paragraph(message);
    let link = format!("/requests/{id}");
    Box::new(notice.link(link, "Back to the request").respond(status))
}
