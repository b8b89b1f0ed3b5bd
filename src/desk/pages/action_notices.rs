//! Renders the error pages for an action on a privacy request, such as an approval, that was
//! rejected or that the ledger database did not confirm.

use axum::http::StatusCode;
use axum::response::Response;
use domicile_ledger::LedgerError;
use domicile_requests::actions::AuditEvent;
use jiff::Timestamp;
use tracing::warn;
use uuid::Uuid;

use super::notice::Notice;
use crate::audit_events;
use crate::user::User;

/// The reason why a form was rejected, as a sentence for the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InvalidFormError(pub(super) &'static str);

/// Reports that the request changed after the page was loaded.
pub(super) fn version_conflict(
    id: Uuid,
    last_event: Option<&AuditEvent>,
    user: &User,
    now: Timestamp,
) -> Response {
    let message = match last_event {
        Some(event) => {
            let actor = audit_events::describe_actor(event, &user.name);
            format!(
                "{actor} {} {}.",
                audit_events::describe_action(event),
                audit_events::format_relative_time(event.at, now)
            )
        }
        None => "The status of the request changed after you opened the page.".to_owned(),
    };
    conflict(id, message)
}

/// Returns the 409 page for an action that the request's state no longer permits.
pub(super) fn wrong_state(id: Uuid) -> Response {
    let message = "This action is no longer available. The request is closed or processing has started, and deleted data cannot be restored.";
    conflict(id, message)
}

pub(super) fn invalid_form(id: Uuid, message: &str) -> Response {
    with_back_links(id, Notice::new("No changes were made").paragraph(message))
        .respond(StatusCode::BAD_REQUEST)
}

/// Returns the 409 page "No changes were made", with `message` as the reason.
pub(super) fn conflict(id: Uuid, message: impl Into<String>) -> Response {
    with_back_links(id, Notice::new("No changes were made").paragraph(message))
        .respond(StatusCode::CONFLICT)
}

/// Returns the 503 page for a failed ledger call, after which the action may or may not be applied.
pub(super) fn outcome_unknown(id: Uuid, e: &LedgerError) -> Response {
    warn!(error = %e, "failed to confirm an action on a request");
    let notice = Notice::new("The action could not be confirmed").paragraph(
        "The ledger did not respond in time, so the action may or may not have been applied. Go back and try again. The action \
         is never applied twice.",
    );
    with_back_links(id, notice).respond(StatusCode::SERVICE_UNAVAILABLE)
}

fn with_back_links(id: Uuid, notice: Notice) -> Notice {
    notice
        .link(format!("/requests/{id}"), "View the request")
        .link("/", "Go to tasks")
}
