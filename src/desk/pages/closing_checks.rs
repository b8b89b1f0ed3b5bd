//! Asks for a confirmation before the desk marks an export (the ZIP of a data subject's data) as
//! delivered that was never downloaded, because that deletes it.

use askama::Template;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use uuid::Uuid;

use super::{ledger_unavailable, render_failed, request_not_found};
use crate::state::Desk;

#[derive(Template)]
#[template(path = "confirm_delivery.html")]
struct DeliveryConfirmation<'a> {
    id: Uuid,
    version: &'a str,
}

/// Returns a confirmation page as the error if the request's export is ready and was never
/// downloaded. `version` is the hidden field of the submitted form.
pub(super) async fn check_downloaded(
    desk: &Desk,
    id: Uuid,
    version: &str,
) -> Result<(), Box<Response>> {
    let result = desk.reader.get_request(id).await;
    let details = result.map_err(|e| ledger_unavailable(&e))?.value;
    let details = details.ok_or_else(request_not_found)?;
    if details.view.state.is_terminal()
        || details.history.iter().any(|event| event.action == "fetch")
    {
        return Ok(());
    }
    let page = DeliveryConfirmation { id, version }.render();
    let page = page.map_err(|e| render_failed(&e))?;
    Err(Box::new((StatusCode::CONFLICT, Html(page)).into_response()))
}
