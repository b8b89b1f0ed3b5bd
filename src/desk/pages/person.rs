//! Decrypts a request's identifiers and message, and serves its export.
//!
//! The ledger writes each access to the audit log before it returns data. Identifiers appear only
//! on the requested page. A download does not mark the export as delivered, because the user
//! reviews it first.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use domicile_ledger::looks::SubjectAccess;
use domicile_ledger::model::{Identifiers, SubjectMessage};
use domicile_ledger::retry_while_unavailable;
use domicile_ledger::sealing::{Keyring, CryptoError};
use domicile_rights::gateway::archive::ArchiveContents;
use domicile_rights::gateway::sending::stream_archive;
use domicile_rules::deadlines::receipt_date;
use futures::FutureExt as _;
use tracing::warn;
use uuid::Uuid;

use super::act::LEDGER;
use super::notice::Notice;
use super::request::unknown;
use super::{Guest, away, forbidden, looks};
use crate::deeds;
use crate::state::Desk;
use crate::visitor::Visitor;

pub(super) struct Person {
    pub(super) identifiers: Identifiers,
    /// The message that came with the request.
    pub(super) message: Option<SubjectMessage>,
}

/// Returns the decrypted data subject of a request, or an error page.
pub(super) async fn look(
    desk: &Desk,
    visitor: &Visitor,
    id: Uuid,
) -> Result<Person, Box<Response>> {
    let who = deeds::recorded(&visitor.user);
    let (ledger, who) = (&desk.writing, &*who);
    let looked = retry_while_unavailable(LEDGER, || ledger.access_subject(id, who)).await;
    let sealed = match looked.map_err(|e| away(&e))? {
        SubjectAccess::Granted(sealed) => sealed,
        SubjectAccess::NotFound => {
            let why = "The request is closed, and its identifiers and contact address are no longer stored.";
            return Err(refused(id, why, StatusCode::GONE));
        }
        SubjectAccess::RateLimited => {
            warn!("blocked a data subject lookup: the user reached the hourly limit");
            return Err(Box::new(looks::stopped()));
        }
    };
    let keyring = keyring(desk, &format!("/requests/{id}"))?;
    let (epoch, key) = (sealed.key_epoch, &*sealed.wrapped_key);
    let opened = || {
        let message = sealed.message.as_ref();
        let message = message.map(|m| keyring.decrypt_message(id, epoch, key, m));
        Ok(Person {
            identifiers: keyring.decrypt_identifiers(id, epoch, key, &sealed.ciphertext)?,
            message: message.transpose()?,
        })
    };
    opened().map_err(|why| unreadable(id, &why))
}

/// Serves the export of an access request as a download.
pub(super) async fn copy(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    Path(id): Path<String>,
) -> Response {
    if !visitor.may.fetch {
        return forbidden(&desk, &visitor, "fetch");
    }
    let Ok(id) = id.parse::<Uuid>() else {
        return unknown();
    };
    match copied(&desk, &visitor, id).await {
        Ok(response) => response,
        Err(instead) => *instead,
    }
}

async fn copied(desk: &Desk, visitor: &Visitor, id: Uuid) -> Result<Response, Box<Response>> {
    let place = desk.copies.clone().try_acquire_owned().map_err(|_| {
        let why = "The desk is already serving the maximum number of export downloads. Try again in a moment.";
        refused(id, why, StatusCode::SERVICE_UNAVAILABLE)
    })?;
    let read = desk.ledger.get_request(id).await.map_err(|e| away(&e))?;
    let case = read.value.ok_or_else(unknown)?;
    let who = deeds::recorded(&visitor.user);
    let (ledger, who) = (&desk.writing, &*who);
    let archive = retry_while_unavailable(LEDGER, || ledger.access_archive(id, who)).await;
    let archive = archive.map_err(|e| away(&e))?;
    // The omissions come from `details`, which a lagging standby may have returned from before the
    // export finished.
    let archive = archive
        .filter(|_| case.view.fetch_by.is_some())
        .ok_or_else(|| {
            let why =
                "No export is available. It is not ready yet, or it was deleted when the request was closed.";
            refused(id, why, StatusCode::GONE)
        })?;
    let keyring = keyring(desk, &format!("/requests/{id}"))?;
    let key = keyring.chunk_key(id, archive.key_epoch, &archive.wrapped_key);
    let key = key.map_err(|why| unreadable(id, &why))?;
    let contents = ArchiveContents {
        request: id,
        received_at: case.view.received_at,
        received_on: receipt_date(&case.view.regimes, case.view.kind, case.view.received_at),
        ready_at: archive.ready_at,
        parts: archive.parts,
        omitted: case.view.export_omissions(),
    };
    let ledger = desk.writing.clone();
    let fetch = move |lane, first| {
        let ledger = ledger.clone();
        async move {
            let fetched = retry_while_unavailable(LEDGER, || ledger.read_chunks_for_desk(id, lane, first)).await;
            fetched.map_err(|e| e.to_string())
        }
        .boxed()
    };
    let (response, _) = stream_archive(contents, key, Box::new(fetch), place);
    Ok(response)
}

/// Loads the workflow's encryption keys. On failure, returns an error page that links to
/// `back_url`.
pub(super) fn keyring(desk: &Desk, back: &str) -> Result<Keyring, Box<Response>> {
    Keyring::load(&desk.keys).map_err(|e| {
        warn!(error = format!("{e:#}"), "failed to read the encryption keys of the workflow");
        let why = "The desk cannot read the workflow's encryption keys. Ask the workflow administrator to check the desk's logs.";
        let notice = Notice::new("Encryption keys unavailable").says(why).link(back, "Back");
        Box::new(notice.answer(StatusCode::SERVICE_UNAVAILABLE))
    })
}

fn unreadable(id: Uuid, why: &CryptoError) -> Box<Response> {
    warn!(error = %why, "failed to decrypt the data of a request");
    let why = format!("The data of this request cannot be shown: {why}.");
    refused(id, &why, StatusCode::SERVICE_UNAVAILABLE)
}

fn refused(id: Uuid, why: &str, status: StatusCode) -> Box<Response> {
    let notice = Notice::new("Data unavailable").says(why);
    let link = format!("/requests/{id}");
    Box::new(notice.link(link, "Back to the request").answer(status))
}
