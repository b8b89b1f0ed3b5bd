//! Handles the forms with which a user of the desk acts on one privacy request, for example to
//! approve, deny, extend or close it.
//!
//! Each form carries the version of the request that the page showed, and the ledger rejects the
//! action if the request has changed since. Afterwards the user sees the same request, or the
//! reason why nothing changed.

use std::sync::Arc;

use axum::extract::rejection::FormRejection;
use axum::extract::{Path, State};
use axum::response::Response;
use axum::{Extension, Form};
use domicile_ledger::actions::ConditionalOutcome;
use domicile_ledger::{ActionOutcome, retry_while_unavailable};
use domicile_requests::actions::{Refusal, RefusalReason, RequestAction, is_legal_citation};
use domicile_requests::deadline_extension::extended_deadline;
use domicile_requests::model::RequestState;
use jiff::Timestamp;
use serde::Deserialize;
use uuid::Uuid;

use super::action_notices::{
    InvalidFormError, conflict, invalid_form, outcome_unknown, version_conflict, wrong_state,
};
use super::casework::{error_page, open_session};
use super::form_values::{decode_version, from_wire_name};
use super::{
    LEDGER_TIMEOUT, UserExtension, closing_checks, forbidden, ledger_unavailable, letters,
    page_not_found, redirect, redirect_after_action, request, request_not_found,
};
use crate::audit_events;
use crate::state::Desk;
use crate::ui_text;
use crate::user::Permissions;

/// The fields of all action forms. Each action uses only some of them.
#[derive(Deserialize)]
pub(super) struct ActionForm {
    /// The version of the request that the page showed. See [`super::form_values::encode_version`].
    #[serde(rename = "seen")]
    version: String,
    /// The reason code of a denial or an extension.
    reason: Option<String>,
    /// The legal provision under which a request is denied as exempt.
    section: Option<String>,
    /// The text of a denial for another reason.
    explanation: Option<String>,
    /// How a request is closed: `done` (fulfilled) or `nobody-found` (no data matched).
    outcome: Option<String>,
    /// Present if Domicile should email the extension notice.
    email: Option<String>,
    /// The letter to mark as sent or bounced.
    letter: Option<String>,
    /// The language in which the page showed it.
    language: Option<String>,
    /// The reference of the request that replaces this one.
    replacement: Option<String>,
    /// Present if the user confirmed the deletion of an export that was never downloaded.
    confirmed: Option<String>,
}

/// Returns the RBAC verb that an action requires, and whether the user has it. Returns `None` for
/// an unknown action. `refuse` denies a request, `supersede` marks it as replaced, `letter` marks a
/// letter as sent, and `hand-over` marks an export as delivered.
fn required_verb(action_name: &str, permissions: Permissions) -> Option<(&'static str, bool)> {
    match action_name {
        "approve" | "refuse" => Some(("approve", permissions.approve)),
        "withdraw" | "extend" | "retry" | "close" | "supersede" | "letter" | "bounce" => {
            Some(("update", permissions.update))
        }
        "hand-over" | "release" | "revoke-release" => Some(("fetch", permissions.fetch)),
        _ => None,
    }
}

/// Handles `POST /requests/{id}/{action}`: checks the permission and the form, applies the action
/// in the ledger, and redirects to the request.
pub(super) async fn apply_action(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path((id, action_name)): Path<(String, String)>,
    submitted: Result<Form<ActionForm>, FormRejection>,
) -> Response {
    let (Some((verb, is_allowed)), Ok(id)) = (
        required_verb(&action_name, user.permissions),
        id.parse::<Uuid>(),
    ) else {
        return page_not_found().await;
    };
    if !is_allowed {
        return forbidden(&desk, &user, verb);
    }
    let Ok(Form(form)) = submitted else {
        return invalid_form(
            id,
            "The form is incomplete. Reload the request and try again.",
        );
    };
    let Some(version) = decode_version(&form.version) else {
        return invalid_form(
            id,
            "The form is missing the status of the request. Reload the request and try again.",
        );
    };
    // Closing a ready request deletes its export, whichever route is used.
    if action_name == "close" && version.state == RequestState::Ready && !user.permissions.fetch {
        return forbidden(&desk, &user, "fetch");
    }
    let mut action = match &*action_name {
        "extend" => match build_extension(&desk, id, &form).await {
            Ok(action) => action,
            Err(rejection) => return *rejection,
        },
        _ => match parse_action(&action_name, &form) {
            Ok(action) => action,
            Err(InvalidFormError(message))
                if action_name == "refuse" && form.reason.as_deref() == Some("exempt") =>
            {
                let section = form.section.unwrap_or_default();
                return request::page_with_invalid_section(&desk, &user, id, section, message)
                    .await;
            }
            Err(InvalidFormError(message)) => return invalid_form(id, message),
        },
    };
    if let RequestAction::Refuse(refusal) = &mut action
        && let Some(text) = form
            .explanation
            .as_deref()
            .filter(|text| !text.trim().is_empty())
    {
        let back_url = format!("/requests/{id}");
        let session = match open_session(&desk, &user, &back_url) {
            Ok(session) => session,
            Err(rejection) => return *rejection,
        };
        if let Err(error) = session.explain_refusal(id, refusal, text).await {
            return error_page(&error, &back_url);
        }
    }
    let checked = match action {
        RequestAction::Release if desk.workflow.portal.is_none() => Err(Box::new(conflict(
            id,
            "This workflow has no portal. Download the export and deliver it yourself.",
        ))),
        RequestAction::Release if desk.refuses_exports => Err(Box::new(conflict(
            id,
            "The residency policy does not permit downloads in the portal's region. Ask the workflow's administrator.",
        ))),
        // The `close` route also closes a request whose export is ready.
        RequestAction::Close { .. }
            if version.state == RequestState::Ready && form.confirmed.is_none() =>
        {
            closing_checks::check_downloaded(&desk, id, &form.version).await
        }
        _ => Ok(()),
    };
    if let Err(rejection) = checked {
        return *rejection;
    }
    let content = match (&action, &form.language) {
        (RequestAction::Letter { letter }, Some(language)) => {
            match retry_while_unavailable(LEDGER_TIMEOUT, || {
                letters::shown_letter(&desk, id, version, *letter, language)
            })
            .await
            {
                Ok(content) => content,
                Err(e) => return ledger_unavailable(&e),
            }
        }
        _ => None,
    };
    let actor = audit_events::actor_id(&user.name);
    let (ledger, actor, action) = (&desk.writer, &*actor, &action);
    let outcome = retry_while_unavailable(LEDGER_TIMEOUT, || {
        ledger.apply_action_if_unchanged(id, actor, action, version, content.as_ref())
    })
    .await;
    match outcome {
        Ok(ConditionalOutcome::Attempted(
            ActionOutcome::Applied | ActionOutcome::AlreadyApplied,
        )) => {
            if matches!(action, RequestAction::Approve | RequestAction::Retry) {
                desk.notifier.notify();
            }
            redirect_after_action(id)
        }
        Ok(ConditionalOutcome::Attempted(ActionOutcome::TooLate)) => wrong_state(id),
        Ok(ConditionalOutcome::Attempted(ActionOutcome::NotFound)) => request_not_found(),
        Ok(ConditionalOutcome::Attempted(ActionOutcome::SelfApprovalDenied)) => {
            conflict(id, ui_text::NEEDS_OTHER_APPROVER)
        }
        Ok(ConditionalOutcome::Attempted(ActionOutcome::NoReplacement)) => invalid_form(
            id,
            "This reference names no valid replacement. Submit a new request of the same type, and enter its reference. A withdrawn, \
             denied or replaced request does not count.",
        ),
        Ok(ConditionalOutcome::Conflict(last_event)) => {
            version_conflict(id, last_event.as_ref(), &user, Timestamp::now())
        }
        Err(e) => outcome_unknown(id, &e),
    }
}

/// Parses an action that depends only on the form, not on the stored request.
fn parse_action(action_name: &str, form: &ActionForm) -> Result<RequestAction, InvalidFormError> {
    // Treat an empty field as missing.
    let non_empty = |field: &Option<String>| {
        let text = field.as_deref().map(str::trim);
        text.filter(|text| !text.is_empty()).map(str::to_owned)
    };
    Ok(match action_name {
        "approve" => RequestAction::Approve,
        "withdraw" => RequestAction::Withdraw,
        "retry" => RequestAction::Retry,
        "supersede" => {
            let reference = non_empty(&form.replacement).and_then(|text| text.parse().ok());
            let replacement = reference.ok_or(InvalidFormError(
                "Enter the full reference of the replacement request, as shown when it was submitted.",
            ))?;
            RequestAction::Supersede {
                replacement: Some(replacement),
            }
        }
        "hand-over" => RequestAction::Close { outcome: None },
        "release" => RequestAction::Release,
        "revoke-release" => RequestAction::RevokeRelease,
        "letter" => {
            let letter = form.letter.as_deref().and_then(from_wire_name);
            RequestAction::Letter {
                letter: letter.ok_or(InvalidFormError(
                    "The form does not specify which letter you sent.",
                ))?,
            }
        }
        "bounce" => RequestAction::Bounce {
            letter: form
                .letter
                .as_deref()
                .and_then(from_wire_name)
                .ok_or(InvalidFormError("Select the email that bounced."))?,
        },
        "close" => {
            let outcome = non_empty(&form.outcome);
            let is_valid = outcome
                .as_deref()
                .is_none_or(|o| ["done", "nobody-found"].contains(&o));
            if !is_valid {
                return Err(InvalidFormError(
                    "The form does not specify a valid outcome for the request.",
                ));
            }
            RequestAction::Close { outcome }
        }
        _ => {
            let reason = form.reason.as_deref().and_then(from_wire_name);
            let reason: RefusalReason =
                reason.ok_or(InvalidFormError("Select a reason for the denial."))?;
            let section = non_empty(&form.section).filter(|_| reason == RefusalReason::Exempt);
            if reason == RefusalReason::Exempt && !section.as_deref().is_some_and(is_legal_citation)
            {
                return Err(InvalidFormError(
                    "Enter the legal provision for the exemption, such as Civ. Code 1798.105(d)(8).",
                ));
            }
            RequestAction::Refuse(Refusal {
                reason,
                section,
                explanation: None,
            })
        }
    })
}

/// Builds an extension to the latest deadline that the request's laws permit.
async fn build_extension(
    desk: &Desk,
    id: Uuid,
    form: &ActionForm,
) -> Result<RequestAction, Box<Response>> {
    let reason = form.reason.as_deref();
    let reason = reason.filter(|r| ["complexity", "number-of-requests", "other"].contains(r));
    let reason =
        reason.ok_or_else(|| Box::new(invalid_form(id, "Select a reason for the extension.")))?;
    let details = match desk.reader.get_request(id).await {
        Ok(result) => result.value.ok_or_else(|| Box::new(request_not_found()))?,
        Err(e) => return Err(Box::new(ledger_unavailable(&e))),
    };
    let now = Timestamp::now();
    let new_deadline = match details.view.extended_to {
        // The ledger distinguishes a resubmitted form from a second extension.
        Some(new_deadline) => new_deadline,
        None => extended_deadline(&details.view, now, now).map_err(|error| {
            let error = format!("The response deadline cannot be extended: {error}.");
            Box::new(conflict(id, error))
        })?,
    };
    let (to, reason) = (new_deadline, reason.to_owned());
    match form.email {
        None => Ok(RequestAction::Extend { to, reason }),
        Some(_) if reason == "other" => Err(Box::new(invalid_form(
            id,
            "The extension notice must state your reason. Send the notice yourself, then confirm it.",
        ))),
        Some(_) => Ok(RequestAction::AnnounceExtension { to, reason }),
    }
}

/// Handles a GET of an action's URL, which happens when the user opens the URL of a form's result
/// page.
pub(super) async fn redirect_to_request(Path((id, _)): Path<(String, String)>) -> Response {
    match id.parse::<Uuid>() {
        Ok(id) => redirect(&format!("/requests/{id}")),
        Err(_) => page_not_found().await,
    }
}

/// Handles a GET of the bulk action URL.
pub(super) async fn redirect_to_tasks() -> Response {
    redirect("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denial_form(reason: &str, section: &str) -> ActionForm {
        ActionForm {
            version: String::new(),
            reason: Some(reason.to_owned()),
            section: Some(section.to_owned()),
            outcome: None,
            email: None,
            explanation: None,
            letter: None,
            language: None,
            replacement: None,
            confirmed: None,
        }
    }

    #[test]
    fn denial_requires_known_reason_and_rejects_free_text() {
        let refused = |reason, section| parse_action("refuse", &denial_form(reason, section));
        let exempt = Refusal {
            reason: RefusalReason::Exempt,
            section: Some("Civ. Code 1798.105(d)(8)".to_owned()),
            explanation: None,
        };
        assert_eq!(
            refused("exempt", " Civ. Code 1798.105(d)(8) "),
            Ok(RequestAction::Refuse(exempt))
        );
        let not_verifiable = Refusal {
            reason: RefusalReason::NotVerifiable,
            section: None,
            explanation: None,
        };
        assert_eq!(
            refused("not-verifiable", "x"),
            Ok(RequestAction::Refuse(not_verifiable))
        );
        for section in [
            "",
            "she is a friend",
            "4 \u{202e}",
            "17, since Mrs Miller of Main Street 4 asked",
        ] {
            assert!(refused("exempt", section).is_err(), "{section}");
        }
        assert!(refused("unknown-reason", "").is_err());
    }
}
