//! Approves, closes or retries many privacy requests at once: the selected ones, or all that wait
//! for one kind of task. A task is manual work, such as an approval.
//!
//! Requests are processed in batches, and processing stops if the browser disconnects. An action
//! never affects more requests than the page showed, nor a request whose state has changed since.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{RawForm, State};
use axum::http::StatusCode;
use axum::response::Response;
use domicile_ledger::actions::BulkOutcome;
use domicile_ledger::desk::TaskKind;
use domicile_ledger::{LedgerError, retry_while_unavailable};
use domicile_requests::actions::RequestAction;
use domicile_requests::model::RequestState;
use jiff::Timestamp;
use tracing::warn;
use uuid::Uuid;

use super::form_values::{from_wire_name, to_wire_name};
use super::notice::Notice;
use super::{LEDGER_TIMEOUT, UserExtension, bad_request, forbidden, ledger_unavailable};
use crate::audit_events;
use crate::state::Desk;
use crate::ui_text;
use crate::user::{Permissions, User};

/// The number of requests per transaction.
const BATCH_SIZE: usize = 500;
/// Above this number of requests, the user must type the number to confirm.
pub(super) const CONFIRMATION_THRESHOLD: u32 = 100;

/// An action that can be applied to many requests with the same kind of task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BulkAction {
    /// The form value.
    pub(super) name: &'static str,
    /// The button label.
    pub(super) label: &'static str,
    /// Follows the count on the result page, as in "3 requests approved".
    past_tense: &'static str,
    /// Requests in any other state are skipped.
    expected_state: RequestState,
}

impl BulkAction {
    /// Returns the bulk actions for `task` that the permissions allow.
    pub(super) fn available(task: TaskKind, permissions: Permissions) -> Vec<Self> {
        match task {
            TaskKind::Approve if permissions.approve => vec![Self {
                name: "approve",
                label: "Approve",
                past_tense: "approved",
                expected_state: RequestState::AwaitingApproval,
            }],
            TaskKind::ReviewNoMatch if permissions.update => vec![
                Self {
                    name: "close",
                    label: "Close as no match",
                    past_tense: "closed",
                    expected_state: RequestState::InReview,
                },
                Self {
                    name: "retry",
                    label: "Search all systems again",
                    past_tense: "queued for a new search",
                    expected_state: RequestState::InReview,
                },
            ],
            _ => Vec::new(),
        }
    }

    fn to_request_action(self) -> RequestAction {
        match self.name {
            "approve" => RequestAction::Approve,
            "retry" => RequestAction::Retry,
            _ => RequestAction::Close { outcome: None },
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct BulkActionForm {
    task: Option<TaskKind>,
    action: String,
    selected: Vec<Uuid>,
    /// For "apply to all": the number of requests that the page showed. Those with the earliest
    /// deadlines are processed.
    total: Option<u16>,
    /// The number that the user typed to confirm.
    typed_total: String,
    /// When the page counted the requests.
    as_of: Option<Timestamp>,
}

impl BulkActionForm {
    /// Parses the URL-encoded form. Returns `None` if a value is invalid.
    fn parse(body: &[u8]) -> Option<Self> {
        let mut form = Self::default();
        for (name, value) in form_urlencoded::parse(body) {
            match &*name {
                "what" => form.task = Some(from_wire_name(&value)?),
                "deed" => form.action = value.into_owned(),
                "r" => form.selected.push(value.parse().ok()?),
                "all" => form.total = Some(value.parse().ok()?),
                "until" => form.as_of = Some(value.parse().ok()?),
                "number" => form.typed_total = value.chars().filter(char::is_ascii_digit).collect(),
                _ => {}
            }
        }
        Some(form)
    }

    /// Returns whether the request was submitted by `as_of`, according to the timestamp in its
    /// UUIDv7.
    fn existed_at_page_load(&self, id: Uuid) -> bool {
        let Some(as_of) = self.as_of else {
            return false;
        };
        id.get_timestamp().is_none_or(|submitted_at| {
            i64::try_from(submitted_at.to_unix().0).is_ok_and(|second| second <= as_of.as_second())
        })
    }

    /// Returns whether the user typed the correct number, or did not need to.
    fn is_confirmed(&self) -> bool {
        let large_total = self
            .total
            .filter(|total| u32::from(*total) > CONFIRMATION_THRESHOLD);
        large_total.is_none_or(|total| self.typed_total == total.to_string())
    }
}

/// Handles `POST /several`: checks the permission and the confirmation, applies the action batch by
/// batch, and reports the counts.
pub(super) async fn apply_bulk_action(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    RawForm(body): RawForm,
) -> Response {
    let Some(form) = BulkActionForm::parse(&body) else {
        return bad_request("/");
    };
    let Some(task) = form.task else {
        return bad_request("/");
    };
    let available = BulkAction::available(task, user.permissions);
    let Some(bulk_action) = available
        .into_iter()
        .find(|bulk_action| bulk_action.name == form.action)
    else {
        let verb = if task == TaskKind::Approve {
            "approve"
        } else {
            "update"
        };
        return forbidden(&desk, &user, verb);
    };
    let back_url = format!("/?what={}", to_wire_name(&task));
    let reject = |message: &str| {
        let notice = Notice::new("No changes were made").paragraph(message);
        notice
            .link(&back_url, "Back to the list")
            .respond(StatusCode::BAD_REQUEST)
    };
    if !form.is_confirmed() {
        return reject("Enter the number of requests to confirm this bulk action.");
    }
    let mut appeals = 0;
    let ids: Vec<Uuid> = match form.total {
        Some(total) => match desk.reader.list_tasks(&[task], None, total).await {
            Ok(list) => {
                // An appeal needs a decision of its own.
                let entries = list.value.entries.iter();
                appeals = entries.clone().filter(|entry| entry.is_appeal).count();
                let ids = entries
                    .filter(|entry| !entry.is_appeal)
                    .map(|entry| entry.id);
                ids.filter(|id| form.existed_at_page_load(*id)).collect()
            }
            Err(e) => return ledger_unavailable(&e),
        },
        None => form.selected,
    };
    if ids.is_empty() && appeals == 0 {
        return reject(match form.total {
            Some(_) => {
                "No requests were changed: those now in the list were submitted after you loaded the list. Review them first."
            }
            None => "Select at least one request.",
        });
    }
    let mut totals = BulkOutcome::default();
    for batch in ids.chunks(BATCH_SIZE) {
        let outcome = apply_to_batch(&desk, &user, bulk_action, batch).await;
        match outcome {
            Ok(outcome) => {
                totals.changed += outcome.changed;
                totals.needs_other_approver += outcome.needs_other_approver;
                totals.skipped += outcome.skipped;
            }
            Err(e) => return result_page(bulk_action, totals, appeals, Some(&e), &back_url),
        }
    }
    result_page(bulk_action, totals, appeals, None, &back_url)
}

/// Applies the action to `ids` in the ledger (the database of requests), and notifies the workers
/// that execute requests if that created work for them.
async fn apply_to_batch(
    desk: &Desk,
    user: &User,
    bulk_action: BulkAction,
    ids: &[Uuid],
) -> Result<BulkOutcome, LedgerError> {
    let actor = audit_events::actor_id(&user.name);
    let (ledger, actor, action) = (&desk.writer, &*actor, &bulk_action.to_request_action());
    let outcome = retry_while_unavailable(LEDGER_TIMEOUT, || {
        ledger.apply_bulk_action(ids, actor, action, bulk_action.expected_state)
    })
    .await?;
    if outcome.changed > 0 && matches!(action, RequestAction::Approve | RequestAction::Retry) {
        desk.notifier.notify();
    }
    Ok(outcome)
}

fn result_page(
    bulk_action: BulkAction,
    totals: BulkOutcome,
    appeals: usize,
    error: Option<&LedgerError>,
    back_url: &str,
) -> Response {
    let mut notice = Notice::new(format!(
        "{} {}",
        ui_text::request_count(totals.changed),
        bulk_action.past_tense
    ));
    if appeals > 0 {
        notice = notice.paragraph(format!(
            "Appeals left out: {appeals}. Decide each on its own page."
        ));
    }
    if totals.needs_other_approver > 0 {
        notice = notice.paragraph(format!(
            "{} skipped: you cannot approve requests that you submitted, or appeals against your decisions. Another user must approve them.",
            ui_text::request_count(totals.needs_other_approver)
        ));
    }
    if totals.skipped > 0 {
        notice = notice.paragraph(format!(
            "{} skipped: already handled by another user, or no longer in need of this action. A request that awaits a selection of \
             accounts must be approved on its own page.",
            ui_text::request_count(totals.skipped)
        ));
    }
    let mut status = StatusCode::OK;
    if let Some(e) = error {
        warn!(error = %e, "failed to complete a bulk action");
        status = StatusCode::SERVICE_UNAVAILABLE;
        notice = notice.paragraph("The ledger stopped responding before all requests were processed. Go back and repeat the action \
            for the rest. No request is processed twice.");
    }
    notice.link(back_url, "Back to the list").respond(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_selected_requests() {
        let id = Uuid::now_v7();
        let body = format!("what=approve&r={id}&deed=approve&x=1");
        let form = BulkActionForm::parse(body.as_bytes()).unwrap();
        assert!(form.is_confirmed());
        assert_eq!(
            (form.task, form.selected),
            (Some(TaskKind::Approve), vec![id])
        );
        assert_eq!(BulkActionForm::parse(b"what=everything"), None);
        assert_eq!(BulkActionForm::parse(b"r=1"), None);
    }

    #[test]
    fn excludes_requests_submitted_after_page_load() {
        let at = |second| Uuid::new_v7(uuid::Timestamp::from_unix(uuid::NoContext, second, 0));
        let form = BulkActionForm::parse(b"all=2&until=2026-12-24T10:00:00.5Z").unwrap();
        let as_of = 1_798_106_400;
        assert!(form.existed_at_page_load(at(as_of)) && !form.existed_at_page_load(at(as_of + 1)));
        let undated = BulkActionForm::parse(b"all=2").unwrap();
        assert!(!undated.existed_at_page_load(at(as_of)));
    }

    #[test]
    fn large_bulk_action_requires_typed_confirmation() {
        let is_confirmed = |body: &str| {
            BulkActionForm::parse(body.as_bytes())
                .unwrap()
                .is_confirmed()
        };
        assert!(is_confirmed("all=100"));
        assert!(is_confirmed("all=1000&number=1%2C000"));
        assert!(!is_confirmed("all=1000&number="));
        assert!(!is_confirmed("all=1000&number=100"));
    }
}
