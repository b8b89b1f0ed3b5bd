//! Handles the forms that apply an action to one request.
//!
//! Each form carries the version of the request that the page showed, and the action is rejected if
//! the request has changed since. Afterwards the user sees the next task, or the reason why nothing
//! changed.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::FormRejection;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Form};
use domicile_ledger::acts::{ConditionalOutcome, AuditEvent, Refusal, RefusalReason, RequestVersion, is_legal_citation};
use domicile_ledger::desk::{RequestDetails, TaskKind};
use domicile_ledger::extension::extended_deadline;
use domicile_ledger::model::RequestState as Stand;
use domicile_ledger::{RequestAction, ActionOutcome, Cursor, LedgerError, retry_while_unavailable};
use jiff::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tracing::warn;
use uuid::Uuid;

use super::notice::Notice;
use super::{Guest, away, closing_checks, forbidden, nowhere, place, place_of, request};
use crate::deeds;
use crate::letters::told_of_extension;
use crate::state::Desk;
use crate::visitor::{Permissions, Visitor};
use crate::words;

/// How long an action waits for the ledger. The gateway uses the same timeout.
pub(super) const LEDGER: Duration = Duration::from_secs(10);

#[derive(Debug, Deserialize)]
pub(super) struct Sent {
    /// The version of the request that the page showed. See [`encode_version`].
    seen: String,
    /// The request's position in the task list. See [`encode_task_position`].
    among: Option<String>,
    reason: Option<String>,
    section: Option<String>,
    outcome: Option<String>,
    letter: Option<String>,
    /// The reference of the request that replaces this one.
    replacement: Option<String>,
    /// Present if the user confirmed the deletion of an export that was never downloaded.
    confirmed: Option<String>,
}

/// Encodes a request's version for a hidden form field.
pub(super) fn shown(seen: RequestVersion) -> String {
    format!("{}.{}", word(&seen.state), seen.last_entry_id)
}

fn seen(text: &str) -> Option<RequestVersion> {
    let (state, entry) = text.split_once('.')?;
    Some(RequestVersion {
        state: of_word(state)?,
        last_entry_id: entry.parse().ok().filter(|entry| *entry >= 0)?,
    })
}

/// Encodes a request's position in the task list, so that the next task can open after the action.
pub(super) fn among(work: TaskKind, case: &RequestDetails) -> String {
    let here = Cursor {
        at: case.view.deadline(),
        id: case.view.id,
    };
    format!("{}.{}", word(&work), place(here))
}

/// Returns the name under which serde serializes a unit variant.
pub(super) fn word<T: serde::Serialize>(value: &T) -> String {
    let value = serde_json::to_value(value).unwrap_or_default();
    value.as_str().unwrap_or_default().to_owned()
}

pub(super) fn of_word<T: DeserializeOwned>(word: &str) -> Option<T> {
    serde_json::from_value(word.into()).ok()
}

/// Returns the RBAC verb that an action requires, and whether the user has it. Returns `None` for
/// an unknown action.
fn verb(deed: &str, may: Permissions) -> Option<(&'static str, bool)> {
    match deed {
        "approve" | "refuse" => Some(("approve", may.approve)),
        "withdraw" | "extend" | "retry" | "close" | "supersede" | "letter" => {
            Some(("update", may.update))
        }
        "hand-over" => Some(("fetch", may.fetch)),
        _ => None,
    }
}

pub(super) async fn act(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    Path((id, deed)): Path<(String, String)>,
    form: Result<Form<Sent>, FormRejection>,
) -> Response {
    let (Some((verb, may)), Ok(id)) = (verb(&deed, visitor.may), id.parse::<Uuid>()) else {
        return nowhere().await;
    };
    if !may {
        return forbidden(&desk, &visitor, verb);
    }
    let Ok(Form(sent)) = form else {
        return incomplete(
            id,
            "The form is incomplete. Reload the request and try again.",
        );
    };
    let Some(seen) = seen(&sent.seen) else {
        return incomplete(
            id,
            "The form is missing the status of the request. Reload the request and try again.",
        );
    };
    // Closing a ready request deletes its export, whichever route is used.
    if deed == "close" && seen.state == Stand::Ready && !visitor.may.fetch {
        return forbidden(&desk, &visitor, "fetch");
    }
    let act = match &*deed {
        "extend" => match extension(&desk, id, &sent).await {
            Ok(act) => act,
            Err(instead) => return *instead,
        },
        _ => match said(&deed, &sent) {
            Ok(act) => act,
            Err(why) if deed == "refuse" && sent.reason.as_deref() == Some("exempt") => {
                let section = sent.section.unwrap_or_default();
                return request::page_with_invalid_section(&desk, &visitor, id, section, why).await;
            }
            Err(why) => return incomplete(id, why),
        },
    };
    let checked = match act {
        RequestAction::Supersede => {
            closing_checks::check_replacement(&desk, id, sent.replacement.as_deref()).await
        }
        // The `close` route also closes a request whose export is ready.
        RequestAction::Close { .. } if seen.state == Stand::Ready && sent.confirmed.is_none() => {
            closing_checks::check_downloaded(&desk, id, &sent.seen, sent.among.as_deref()).await
        }
        _ => Ok(()),
    };
    if let Err(instead) = checked {
        return *instead;
    }
    let who = deeds::recorded(&visitor.user);
    let (ledger, who, act) = (&desk.writing, &*who, &act);
    let acted = retry_while_unavailable(LEDGER, || ledger.apply_action_if_unchanged(id, who, act, seen)).await;
    match acted {
        Ok(ConditionalOutcome::Attempted(ActionOutcome::Applied | ActionOutcome::AlreadyApplied)) => {
            if matches!(act, RequestAction::Approve | RequestAction::Retry) {
                desk.waker.notify();
            }
            onwards(&desk, &visitor, id, sent.among.as_deref()).await
        }
        Ok(ConditionalOutcome::Attempted(ActionOutcome::TooLate)) => too_late(id),
        Ok(ConditionalOutcome::Attempted(ActionOutcome::NotFound)) => request::unknown(),
        Ok(ConditionalOutcome::Attempted(ActionOutcome::SelfApprovalDenied)) => undone(id, words::ANOTHER),
        Ok(ConditionalOutcome::Conflict(by)) => moved(id, by.as_ref(), &visitor, Timestamp::now()),
        Err(e) => uncertain(id, &e),
    }
}

/// Parses an action that depends only on the form, not on the stored request.
fn said(deed: &str, sent: &Sent) -> Result<RequestAction, &'static str> {
    // Treat an empty field as missing.
    let given = |field: &Option<String>| {
        let text = field.as_deref().map(str::trim);
        text.filter(|text| !text.is_empty()).map(str::to_owned)
    };
    Ok(match deed {
        "approve" => RequestAction::Approve,
        "withdraw" => RequestAction::Withdraw,
        "retry" => RequestAction::Retry,
        "supersede" => RequestAction::Supersede,
        "hand-over" => RequestAction::Close { outcome: None },
        "letter" => {
            let letter = sent.letter.as_deref().and_then(of_word);
            RequestAction::Letter {
                letter: letter.ok_or("The form does not specify which letter you sent.")?,
            }
        }
        "close" => {
            let outcome = given(&sent.outcome);
            let known = outcome
                .as_deref()
                .is_none_or(|o| ["done", "nobody-found"].contains(&o));
            if !known {
                return Err("The form does not specify a valid outcome for the request.");
            }
            RequestAction::Close { outcome }
        }
        _ => {
            let reason = sent.reason.as_deref().and_then(of_word);
            let reason: RefusalReason = reason.ok_or("Select a reason for the denial.")?;
            let section = given(&sent.section).filter(|_| reason == RefusalReason::Exempt);
            if reason == RefusalReason::Exempt && !section.as_deref().is_some_and(is_legal_citation) {
                return Err(
                    "Enter the legal provision for the exemption, such as Civ. Code 1798.105(d)(8).",
                );
            }
            RequestAction::Refuse(Refusal { reason, section })
        }
    })
}

/// Builds an extension to the latest deadline that the request's laws permit.
async fn extension(desk: &Desk, id: Uuid, sent: &Sent) -> Result<RequestAction, Box<Response>> {
    let reason = sent.reason.as_deref();
    let reason = reason.filter(|r| ["complexity", "number-of-requests", "other"].contains(r));
    let reason =
        reason.ok_or_else(|| Box::new(incomplete(id, "Select a reason for the extension.")))?;
    let case = match desk.ledger.get_request(id).await {
        Ok(read) => read.value.ok_or_else(|| Box::new(request::unknown()))?,
        Err(e) => return Err(Box::new(away(&e))),
    };
    // The audit log may show that the extension notice was sent earlier.
    let told = told_of_extension(&case.history, Timestamp::now());
    let to = match case.view.extended_to {
        // The ledger distinguishes a resubmitted form from a second extension.
        Some(to) => to,
        None => extended_deadline(&case.view, told, told).map_err(|why| {
            let why = format!("The response deadline cannot be extended: {why}.");
            Box::new(undone(id, why))
        })?,
    };
    Ok(RequestAction::Extend {
        to,
        reason: reason.to_owned(),
    })
}

/// Redirects to the next request with the same kind of task, or back to this request if there is
/// none.
async fn onwards(desk: &Desk, visitor: &Visitor, id: Uuid, among: Option<&str>) -> Response {
    let here = among.and_then(|among| {
        let (work, place) = among.split_once('.')?;
        Some((of_word::<TaskKind>(work)?, place_of(place)?))
    });
    let Some((work, after)) = here.filter(|_| visitor.may.list) else {
        return see(&format!("/requests/{id}?done={id}"));
    };
    // Try later tasks first, then wrap around to those that were skipped.
    for after in [Some(after), None] {
        let Ok(list) = desk.ledger.list_tasks(&[work], after, 2).await else {
            break;
        };
        // A lagging standby may still list the completed task.
        if let Some(next) = list.value.entries.iter().find(|entry| entry.id != id) {
            return see(&format!("/requests/{}?done={id}", next.id));
        }
    }
    see(&format!("/requests/{id}?done={id}"))
}

/// Handles a GET of an action's URL, which happens when the user opens the URL of a form's result
/// page.
pub(super) async fn to_request(Path((id, _)): Path<(String, String)>) -> Response {
    match id.parse::<Uuid>() {
        Ok(id) => see(&format!("/requests/{id}")),
        Err(_) => nowhere().await,
    }
}

/// Handles a GET of the bulk action URL.
pub(super) async fn to_list() -> Response {
    see("/")
}

pub(super) fn see(place: &str) -> Response {
    (StatusCode::SEE_OTHER, [(header::LOCATION, place)]).into_response()
}

/// Reports that the request changed after the page was loaded.
fn moved(id: Uuid, by: Option<&AuditEvent>, visitor: &Visitor, now: Timestamp) -> Response {
    let what = match by {
        Some(deed) => {
            let who = deeds::who(deed, &visitor.user);
            format!("{who} {} {}.", deeds::what(deed), deeds::ago(deed.at, now))
        }
        None => "The status of the request changed after you opened the page.".to_owned(),
    };
    undone(id, what)
}

fn too_late(id: Uuid) -> Response {
    let why = "This action is no longer available. The request is closed or processing has started, and deleted data cannot be restored.";
    undone(id, why)
}

pub(super) fn incomplete(id: Uuid, why: &str) -> Response {
    back_to(id, Notice::new("No changes were made").says(why)).answer(StatusCode::BAD_REQUEST)
}

fn undone(id: Uuid, why: impl Into<String>) -> Response {
    back_to(id, Notice::new("No changes were made").says(why)).answer(StatusCode::CONFLICT)
}

fn uncertain(id: Uuid, e: &LedgerError) -> Response {
    warn!(error = %e, "failed to confirm an action on a request");
    let notice = Notice::new("The action could not be confirmed").says(
        "The ledger did not respond in time, so the action may or may not have been applied. Go back and try again. The action \
         is never applied twice.",
    );
    back_to(id, notice).answer(StatusCode::SERVICE_UNAVAILABLE)
}

fn back_to(id: Uuid, notice: Notice) -> Notice {
    notice
        .link(format!("/requests/{id}"), "View the request")
        .link("/", "Go to tasks")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(reason: &str, section: &str) -> Sent {
        Sent {
            seen: String::new(),
            among: None,
            reason: Some(reason.to_owned()),
            section: Some(section.to_owned()),
            outcome: None,
            letter: None,
            replacement: None,
            confirmed: None,
        }
    }

    #[test]
    fn how_a_request_was_shown_is_read_back() {
        let was = RequestVersion {
            state: Stand::AwaitingApproval,
            last_entry_id: 17,
        };
        assert_eq!(shown(was), "awaiting-approval.17");
        assert_eq!(seen(&shown(was)), Some(was));
        for wrong in ["", "open", "open.", "open.-1", "nothing.0", "open.0.1"] {
            assert_eq!(seen(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_refusal_has_a_reason_that_counts_and_no_sentence() {
        let refused = |reason, section| said("refuse", &sent(reason, section));
        let exempt = Refusal {
            reason: RefusalReason::Exempt,
            section: Some("Civ. Code 1798.105(d)(8)".to_owned()),
        };
        assert_eq!(
            refused("exempt", " Civ. Code 1798.105(d)(8) "),
            Ok(RequestAction::Refuse(exempt))
        );
        let unknown = Refusal {
            reason: RefusalReason::NotVerifiable,
            section: None,
        };
        assert_eq!(refused("not-verifiable", "x"), Ok(RequestAction::Refuse(unknown)));
        for section in [
            "",
            "she is a friend",
            "4 \u{202e}",
            "17, since Mrs Miller of Main Street 4 asked",
        ] {
            assert!(refused("exempt", section).is_err(), "{section}");
        }
        assert!(refused("no wish to", "").is_err());
    }
}
