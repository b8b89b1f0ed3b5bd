//! Determines which actions a user can take on a request, and their button labels.
//!
//! This module applies no action. Another user or a worker may change the request first, so the
//! ledger makes the final decision.

use domicile_ledger::desk::{RequestDetails, TaskKind};
use domicile_ledger::extension::extended_deadline;
use domicile_ledger::model::{Evidence, PrivacyRequestKind, RequestState};
use domicile_ledger::{RequestView, StepState, StepView};
use jiff::Timestamp;

use crate::dates::Claim;
use crate::letters::told_of_extension;
use crate::visitor::Permissions;

/// A button that closes a request that is waiting for a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// The last path segment of the form's URL.
    pub deed: &'static str,
    /// The outcome to record in the audit log. Empty if the request's state implies it.
    pub outcome: &'static str,
    /// The button label.
    pub label: &'static str,
}

/// The actions that the request page offers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offers {
    pub approve: bool,
    pub copy: bool,
    pub ends: Vec<End>,
    /// Submit a replacement request with the identifier that a target needs.
    pub resubmit: bool,
    /// Mark the request as replaced by another one.
    pub supersede: bool,
    /// Retry failed steps. Holds the button label.
    pub retry: Option<&'static str>,
    /// Extend the deadline. Holds the new deadline, formatted.
    pub extend: Option<String>,
    /// Record that the requester withdrew the request.
    pub withdraw: bool,
    pub refuse: bool,
}

impl Offers {
    /// Returns the actions that are available to a user with these permissions.
    #[must_use]
    pub fn of(case: &RequestDetails, work: Option<TaskKind>, may: Permissions, now: Timestamp) -> Self {
        let view = &case.view;
        if view.state.is_terminal() {
            return Self::default();
        }
        let untouched = is_untouched(view);
        Self {
            approve: may.approve && work == Some(TaskKind::Approve),
            copy: may.fetch && work == Some(TaskKind::DeliverExport),
            ends: ends(view.kind, work, may),
            resubmit: may.create && work == Some(TaskKind::Resubmit),
            supersede: may.update && work == Some(TaskKind::Resubmit),
            retry: retry(view, work).filter(|_| may.update),
            extend: extension(case, now).filter(|_| may.update),
            withdraw: may.update && untouched,
            refuse: may.approve && untouched,
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

fn ends(kind: PrivacyRequestKind, work: Option<TaskKind>, may: Permissions) -> Vec<End> {
    let end = |outcome, label| End {
        deed: "close",
        outcome,
        label,
    };
    match work {
        Some(TaskKind::ReviewNoMatch) if may.update => vec![end("", "Close as no match")],
        Some(TaskKind::ExecuteManually) if may.update => vec![
            match kind {
                PrivacyRequestKind::OptOut => end("done", "Mark opt-out as completed"),
                _ => end("done", "Mark correction as completed"),
            },
            end("nobody-found", "Close as no match"),
        ],
        Some(TaskKind::DeliverExport) if may.fetch => vec![End {
            deed: "hand-over",
            ..end("", "Mark export as delivered")
        }],
        _ => Vec::new(),
    }
}

fn retry(view: &RequestView, work: Option<TaskKind>) -> Option<&'static str> {
    let waits = |step: &StepView| step.state == StepState::Waiting && !step.settling;
    match work {
        Some(TaskKind::ReviewNoMatch) => Some("Search all systems again"),
        _ if view.state == RequestState::Open && view.steps.iter().any(waits) => Some("Retry now"),
        _ => None,
    }
}

/// Returns the formatted deadline after an extension, or `None` if the deadline cannot be extended.
fn extension(case: &RequestDetails, now: Timestamp) -> Option<String> {
    let (view, told) = (&case.view, told_of_extension(&case.history, now));
    if view.extended_to.is_some() {
        return None;
    }
    let to = extended_deadline(view, told, told).ok()?;
    let claim = Claim {
        kind: view.kind,
        regimes: &view.regimes,
        received: view.received_at,
        extended: true,
    };
    Some(claim.due(to, now).day)
}

/// Returns whether no data has been erased yet, as far as `view` shows.
fn is_untouched(view: &RequestView) -> bool {
    let untouched = |step: &StepView| match step.state {
        StepState::Leased => false,
        StepState::Done => {
            let found = step.evidence.as_ref().map(|e| e.0.get(Evidence::FOUND));
            found.flatten() == Some(&false.into())
        }
        _ => !step.settling,
    };
    view.kind != PrivacyRequestKind::Deletion || view.steps.iter().all(untouched)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The law requires only that the notice is sent in time, and the audit log shows when it was
    /// sent.
    #[test]
    fn who_was_told_in_time_can_be_extended_afterwards() {
        let offered = |deeds: Value| {
            let case = json!({
                "id": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", "kind": "deletion", "regimes": ["eu-gdpr"], "channel": "api", "state": "open",
                "received_at": "2026-11-02T10:00:00Z", "answer_by": "2026-12-02T21:59:59Z", "steps": [], "deeds": deeds, "last_entry": 0,
            });
            let now = "2026-12-10T10:00:00Z".parse().unwrap();
            extension(&serde_json::from_value(case).unwrap(), now).is_some()
        };
        let told =
            |at: &str| json!([{ "at": at, "act": "letter", "details": { "letter": "extension" } }]);
        assert!(offered(told("2026-11-20T10:00:00Z")));
        assert!(!offered(told("2026-12-09T10:00:00Z")));
        assert!(!offered(json!([])));
    }
}
