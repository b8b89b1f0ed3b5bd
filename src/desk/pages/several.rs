//! Applies one action to the selected requests, or to all requests with one kind of task.
//!
//! Requests are processed in batches, and processing stops if the browser disconnects. An action
//! never affects more requests than the page showed, nor a request whose state has changed since.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{RawForm, State};
use axum::http::StatusCode;
use axum::response::Response;
use domicile_ledger::acts::BulkOutcome;
use domicile_ledger::desk::TaskKind;
use domicile_ledger::model::RequestState as Stand;
use domicile_ledger::{RequestAction, LedgerError, retry_while_unavailable};
use jiff::Timestamp;
use tracing::warn;
use uuid::Uuid;

use super::act::{LEDGER, of_word, word};
use super::notice::Notice;
use super::{Guest, away, forbidden, misread};
use crate::deeds;
use crate::state::Desk;
use crate::visitor::{Permissions, Visitor};
use crate::words;

/// The number of requests per transaction.
const AT_ONCE: usize = 500;
/// Above this number of requests, the user must type the number to confirm.
pub(super) const MANY: u32 = 100;

/// An action that can be applied to many requests with the same kind of task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Offer {
    /// The form value.
    pub(super) deed: &'static str,
    /// The button label.
    pub(super) label: &'static str,
    /// Follows the count on the result page, as in "3 requests approved".
    done: &'static str,
    /// Requests in any other state are skipped.
    state: Stand,
}

impl Offer {
    /// Returns the bulk actions for `task` that the permissions allow.
    pub(super) fn of(work: TaskKind, may: Permissions) -> Vec<Self> {
        match work {
            TaskKind::Approve if may.approve => vec![Self {
                deed: "approve",
                label: "Approve",
                done: "approved",
                state: Stand::AwaitingApproval,
            }],
            TaskKind::ReviewNoMatch if may.update => vec![
                Self {
                    deed: "close",
                    label: "Close as no match",
                    done: "closed",
                    state: Stand::InReview,
                },
                Self {
                    deed: "retry",
                    label: "Search all systems again",
                    done: "queued for a new search",
                    state: Stand::InReview,
                },
            ],
            _ => Vec::new(),
        }
    }

    fn act(self) -> RequestAction {
        match self.deed {
            "approve" => RequestAction::Approve,
            "retry" => RequestAction::Retry,
            _ => RequestAction::Close { outcome: None },
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Sent {
    what: Option<TaskKind>,
    deed: String,
    ticked: Vec<Uuid>,
    /// For "apply to all": the number of requests that the page showed. Those with the earliest
    /// deadlines are processed.
    all: Option<u16>,
    /// The number that the user typed to confirm.
    number: String,
    /// When the page counted the requests.
    until: Option<Timestamp>,
}

impl Sent {
    fn read(form: &[u8]) -> Option<Self> {
        let mut sent = Self::default();
        for (name, value) in form_urlencoded::parse(form) {
            match &*name {
                "what" => sent.what = Some(of_word(&value)?),
                "deed" => sent.deed = value.into_owned(),
                "r" => sent.ticked.push(value.parse().ok()?),
                "all" => sent.all = Some(value.parse().ok()?),
                "until" => sent.until = Some(value.parse().ok()?),
                "number" => sent.number = value.chars().filter(char::is_ascii_digit).collect(),
                _ => {}
            }
        }
        Some(sent)
    }

    /// Returns whether the request was submitted by `as_of`, according to the timestamp in its
    /// UUIDv7.
    fn has_seen(&self, id: Uuid) -> bool {
        let filed = id.get_timestamp().map(|at| at.to_unix().0);
        let until = self.until.map(|until| until.as_second());
        filed
            .zip(until)
            .is_none_or(|(filed, until)| i64::try_from(filed).is_ok_and(|filed| filed <= until))
    }

    /// Returns whether the user typed the correct number, or did not need to.
    fn is_meant(&self) -> bool {
        let many = self.all.filter(|all| u32::from(*all) > MANY);
        many.is_none_or(|all| self.number == all.to_string())
    }
}

pub(super) async fn act(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    RawForm(form): RawForm,
) -> Response {
    let Some(sent) = Sent::read(&form) else {
        return misread("/");
    };
    let Some(work) = sent.what else {
        return misread("/");
    };
    let offers = Offer::of(work, visitor.may);
    let Some(offer) = offers.into_iter().find(|offer| offer.deed == sent.deed) else {
        let verb = if work == TaskKind::Approve {
            "approve"
        } else {
            "update"
        };
        return forbidden(&desk, &visitor, verb);
    };
    let back = format!("/?what={}", word(&work));
    let nothing = |why: &str| {
        let notice = Notice::new("No changes were made").says(why);
        notice
            .link(&back, "Back to the list")
            .answer(StatusCode::BAD_REQUEST)
    };
    if !sent.is_meant() {
        return nothing("Enter the number of requests to confirm this bulk action.");
    }
    let ids: Vec<Uuid> = match sent.all {
        Some(all) => match desk.ledger.list_tasks(&[work], None, all).await {
            Ok(list) => {
                let ids = list.value.entries.iter().map(|entry| entry.id);
                ids.filter(|id| sent.has_seen(*id)).collect()
            }
            Err(e) => return away(&e),
        },
        None => sent.ticked,
    };
    if ids.is_empty() {
        return nothing(match sent.all {
            Some(_) => {
                "No requests were changed: those now in the list were submitted after you loaded the list. Review them first."
            }
            None => "Select at least one request.",
        });
    }
    let mut tally = BulkOutcome::default();
    for some in ids.chunks(AT_ONCE) {
        let done = act_on(&desk, &visitor, offer, some).await;
        match done {
            Ok(done) => {
                tally.changed += done.changed;
                tally.needs_other_approver += done.needs_other_approver;
                tally.skipped += done.skipped;
            }
            Err(e) => return said(offer, tally, Some(&e), &back),
        }
    }
    said(offer, tally, None, &back)
}

async fn act_on(
    desk: &Desk,
    visitor: &Visitor,
    offer: Offer,
    ids: &[Uuid],
) -> Result<BulkOutcome, LedgerError> {
    let who = deeds::recorded(&visitor.user);
    let (ledger, who, act) = (&desk.writing, &*who, &offer.act());
    let done = retry_while_unavailable(LEDGER, || ledger.apply_bulk_action(ids, who, act, offer.state)).await?;
    if done.changed > 0 && matches!(act, RequestAction::Approve | RequestAction::Retry) {
        desk.waker.notify();
    }
    Ok(done)
}

fn said(offer: Offer, tally: BulkOutcome, broken: Option<&LedgerError>, back: &str) -> Response {
    let mut notice = Notice::new(format!("{} {}", words::requests(tally.changed), offer.done));
    if tally.needs_other_approver > 0 {
        notice = notice.says(format!(
            "{} skipped: you cannot approve requests that you submitted. Another user must approve them.",
            words::requests(tally.needs_other_approver)
        ));
    }
    if tally.skipped > 0 {
        notice = notice.says(format!(
            "{} skipped: already handled by another user, or no longer in need of this action.",
            words::requests(tally.skipped)
        ));
    }
    let mut status = StatusCode::OK;
    if let Some(e) = broken {
        warn!(error = %e, "failed to complete a bulk action");
        status = StatusCode::SERVICE_UNAVAILABLE;
        notice = notice.says("The ledger stopped responding before all requests were processed. Go back and repeat the action \
            for the rest. No request is processed twice.");
    }
    notice.link(back, "Back to the list").answer(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_form_says_which_requests() {
        let id = Uuid::now_v7();
        let form = format!("what=approve&r={id}&deed=approve&x=1");
        let sent = Sent::read(form.as_bytes()).unwrap();
        assert!(sent.is_meant());
        assert_eq!((sent.what, sent.ticked), (Some(TaskKind::Approve), vec![id]));
        assert_eq!(Sent::read(b"what=everything"), None);
        assert_eq!(Sent::read(b"r=1"), None);
    }

    #[test]
    fn who_came_in_since_was_seen_by_nobody() {
        let at = |second| Uuid::new_v7(uuid::Timestamp::from_unix(uuid::NoContext, second, 0));
        let sent = Sent::read(b"all=2&until=2026-12-24T10:00:00.5Z").unwrap();
        let until = 1_798_106_400;
        assert!(sent.has_seen(at(until)) && !sent.has_seen(at(until + 1)));
        // Pages of earlier releases send no `until` field.
        assert!(Sent::read(b"all=2").unwrap().has_seen(at(until + 1)));
    }

    #[test]
    fn many_are_done_only_by_who_says_how_many() {
        let is_meant = |form: &str| Sent::read(form.as_bytes()).unwrap().is_meant();
        assert!(is_meant("all=100"));
        assert!(is_meant("all=1000&number=1%2C000"));
        assert!(!is_meant("all=1000&number="));
        assert!(!is_meant("all=1000&number=100"));
    }
}
