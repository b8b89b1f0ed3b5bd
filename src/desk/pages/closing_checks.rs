//! Checks that the desk makes before two actions that close a privacy request and cannot be undone:
//!
//! - Marking an export (the ZIP of a data subject's data) as delivered deletes it. If it was
//!   never downloaded, the user must confirm.
//! - Marking a request as replaced needs a valid replacement request.

use askama::Template;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use domicile_ledger::desk::RequestDetails;
use domicile_requests::model::RequestState;
use domicile_requests::view::RequestView;
use uuid::Uuid;

use super::action_notices::{InvalidFormError, invalid_form};
use super::{ledger_unavailable, render_failed, request_not_found};
use crate::state::Desk;

#[derive(Template)]
#[template(path = "confirm_delivery.html")]
struct DeliveryConfirmation<'a> {
    id: Uuid,
    version: &'a str,
}

async fn read_request(desk: &Desk, id: Uuid) -> Result<Option<RequestDetails>, Box<Response>> {
    Ok(desk
        .reader
        .get_request(id)
        .await
        .map_err(|e| ledger_unavailable(&e))?
        .value)
}

/// Returns a confirmation page as the error if the request's export is ready and was never
/// downloaded. `version` is the hidden field of the submitted form.
pub(super) async fn check_downloaded(
    desk: &Desk,
    id: Uuid,
    version: &str,
) -> Result<(), Box<Response>> {
    let details = read_request(desk, id)
        .await?
        .ok_or_else(request_not_found)?;
    if details.view.state.is_terminal()
        || details.history.iter().any(|event| event.action == "fetch")
    {
        return Ok(());
    }
    let page = DeliveryConfirmation { id, version }.render();
    let page = page.map_err(|e| render_failed(&e))?;
    Err(Box::new((StatusCode::CONFLICT, Html(page)).into_response()))
}

/// Returns an error page unless `reference` names a request that can replace the request `id`.
pub(super) async fn check_replacement(
    desk: &Desk,
    id: Uuid,
    reference: Option<&str>,
) -> Result<(), Box<Response>> {
    let reject = |message: &str| Box::new(invalid_form(id, message));
    let reference = reference.and_then(|text| text.trim().parse().ok());
    let reference = reference.ok_or_else(|| {
        reject(
            "Enter the full reference of the replacement request, as shown when it was submitted.",
        )
    })?;
    let original = read_request(desk, id)
        .await?
        .ok_or_else(request_not_found)?;
    let replacement = read_request(desk, reference).await?.ok_or_else(|| {
        reject("No request has this reference. Submit the replacement request first.")
    })?;
    validate_replacement(&original.view, &replacement.view).map_err(|error| reject(error.0))
}

fn validate_replacement(
    original: &RequestView,
    replacement: &RequestView,
) -> Result<(), InvalidFormError> {
    // Request IDs are UUIDv7, so they sort by the time of submission.
    if replacement.id <= original.id {
        Err(InvalidFormError(
            "The replacement must be another request, submitted after this one.",
        ))
    } else if replacement.kind != original.kind {
        Err(InvalidFormError(
            "The replacement must be the same type of request as this one.",
        ))
    } else if matches!(
        replacement.state,
        RequestState::Withdrawn | RequestState::Unreadable
    ) {
        Err(InvalidFormError(
            "That request was closed without being fulfilled. Submit a new replacement request.",
        ))
    } else {
        Ok(())
    }
}
