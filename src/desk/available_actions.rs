//! Decides which buttons the desk shows on the page of a privacy request. The buttons depend on the
//! request's state, its pending task and the user's permissions. A task is manual work that a
//! request waits for.
//!
//! This module applies no action. The ledger makes the final decision, because another user or a
//! worker pod may change the request first.

use domicile_ledger::desk::{RequestDetails, TaskKind};
use domicile_requests::deadline_extension::extended_deadline;
use domicile_requests::evidence::{Evidence, FactKind};
use domicile_requests::model::{PrivacyRequestKind, RequestState};
use domicile_requests::view::{RequestView, StepState, StepView};
use jiff::Timestamp;

use crate::dates::DeadlineContext;
use crate::user::Permissions;

/// A button that closes a request that is waiting for a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CloseAction {
    /// The last path segment of the form's URL.
    pub action: &'static str,
    /// The outcome to record in the audit log. Empty if the request's state implies it.
    pub outcome: &'static str,
    /// The button label.
    pub label: &'static str,
}

/// The actions that the request page offers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AvailableActions {
    pub approve: bool,
    pub download_export: bool,
    pub review_export: bool,
    pub revoke_release: bool,
    pub close: Vec<CloseAction>,
    /// Submit a replacement request with the identifier that a target (a system that holds personal
    /// data) needs.
    pub resubmit: bool,
    /// Mark the request as replaced by another one.
    pub supersede: bool,
    /// Retry failed steps. Holds the button label.
    pub retry: Option<&'static str>,
    /// Extend the deadline. Holds the new deadline, formatted.
    pub extend: Option<String>,
    /// Record that the requester withdrew the request.
    pub withdraw: bool,
    /// Deny the request.
    pub refuse: bool,
}

impl AvailableActions {
    /// Returns the actions that are available to a user with these permissions.
    #[must_use]
    pub fn new(
        details: &RequestDetails,
        task: Option<TaskKind>,
        permissions: Permissions,
        now: Timestamp,
    ) -> Self {
        let view = &details.view;
        if view.state.is_terminal() {
            return Self::default();
        }
        let untouched = has_changed_nothing(view);
        Self {
            approve: permissions.approve && task == Some(TaskKind::Approve),
            download_export: permissions.fetch && task == Some(TaskKind::DeliverExport),
            review_export: permissions.fetch && view.state == RequestState::Ready,
            revoke_release: permissions.fetch && view.release().is_some(),
            close: close_actions(view, task, permissions),
            resubmit: permissions.create && task == Some(TaskKind::Resubmit),
            supersede: permissions.update && task == Some(TaskKind::Resubmit),
            retry: retry_label(view, task).filter(|_| permissions.update),
            extend: extended_due_date(details, now).filter(|_| permissions.update),
            withdraw: permissions.update && untouched,
            refuse: permissions.approve && untouched,
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Returns the buttons that complete `task` by closing the request. The outcome `nobody-found`
/// means that no data matched, and the action `hand-over` marks an export as delivered.
fn close_actions(
    view: &RequestView,
    task: Option<TaskKind>,
    permissions: Permissions,
) -> Vec<CloseAction> {
    let close = |outcome, label| CloseAction {
        action: "close",
        outcome,
        label,
    };
    let no_match = if view.steps.iter().any(StepView::has_unselected_match) {
        "Close as not verifiable"
    } else {
        "Close as no match"
    };
    match task {
        Some(TaskKind::ReviewNoMatch) if permissions.update => vec![close("", no_match)],
        Some(TaskKind::ExecuteManually) if permissions.update => {
            let mut actions = vec![match view.kind {
                PrivacyRequestKind::OptOut => close("done", "Mark opt-out as completed"),
                _ => close("done", "Mark correction as completed"),
            }];
            if !view.steps.iter().any(StepView::has_found_data)
                && view.resolution().selected_accounts == 0
            {
                actions.push(close("nobody-found", no_match));
            }
            actions
        }
        Some(TaskKind::DeliverExport) if permissions.fetch => vec![CloseAction {
            action: "hand-over",
            ..close("", "Mark export as delivered")
        }],
        _ => Vec::new(),
    }
}

/// Returns the label of the retry button, or `None` if there is nothing to retry.
fn retry_label(view: &RequestView, task: Option<TaskKind>) -> Option<&'static str> {
    let is_waiting = |step: &StepView| step.state == StepState::Waiting && !step.settling;
    match task {
        Some(TaskKind::ReviewNoMatch) => Some("Search all systems again"),
        _ if view.state == RequestState::Open && view.steps.iter().any(is_waiting) => {
            Some("Retry now")
        }
        _ => None,
    }
}

/// Returns the formatted deadline after an extension, or `None` if the deadline cannot be extended.
fn extended_due_date(details: &RequestDetails, now: Timestamp) -> Option<String> {
    let view = &details.view;
    if view.extended_to.is_some() || view.released_at().is_some() {
        return None;
    }
    let new_deadline = extended_deadline(view, now, now).ok()?;
    let context = DeadlineContext {
        kind: view.kind,
        regimes: &view.regimes,
        received_at: view.received_at,
        extended: true,
    };
    Some(context.due_date(new_deadline, now).day)
}

/// Returns true if `view` shows that the request has changed no data yet.
///
/// A step is the request's work at one target. These steps may have changed data:
///
/// - a step that a worker is executing (`Leased`)
/// - a step that awaits its second verification (`settling`)
/// - a completed step, unless its evidence shows that no data was found
fn has_changed_nothing(view: &RequestView) -> bool {
    let untouched = |step: &StepView| match step.state {
        _ if step.is_resolution() => true,
        _ if step.is_unresolved() => step
            .evidence
            .as_ref()
            .is_some_and(|e| !e.has(FactKind::Erasures)),
        StepState::Leased => false,
        StepState::Done => step.evidence.as_ref().and_then(Evidence::found) == Some(false),
        _ => !step.settling,
    };
    view.kind == PrivacyRequestKind::Access || view.steps.iter().all(untouched)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn partly_applied_opt_out_cannot_be_withdrawn() {
        let view = json!({
            "id": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", "kind": "opt-out", "regimes": ["eu-gdpr"], "channel": "api", "state": "in-review",
            "received_at": "2026-11-02T10:00:00Z", "answer_by": "2026-12-02T21:59:59Z",
            "steps": [{"target": "shop", "state": "done", "operation": "opt-out", "evidence": {"found": true}}],
        });
        assert!(!has_changed_nothing(&serde_json::from_value(view).unwrap()));
    }

    /// The law requires only that the notice is sent in time, and the audit log shows when it was
    /// sent.
    #[test]
    fn allows_late_extension_if_notice_was_sent_in_time() {
        let can_extend = |notice_at: Option<&str>| {
            let details = json!({
                "id": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", "kind": "deletion", "regimes": ["eu-gdpr"], "channel": "api", "state": "open",
                "received_at": "2026-11-02T10:00:00Z", "answer_by": "2026-12-02T21:59:59Z", "steps": [], "deeds": [], "last_entry": 0,
                "extension_notice_at": notice_at,
            });
            let now = "2026-12-10T10:00:00Z".parse().unwrap();
            extended_due_date(&serde_json::from_value(details).unwrap(), now).is_some()
        };
        assert!(can_extend(Some("2026-11-20T10:00:00Z")));
        assert!(!can_extend(Some("2026-12-09T10:00:00Z")));
        assert!(!can_extend(None));
    }
}
