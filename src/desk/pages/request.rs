//! Serves the page of one request: its deadline, pending task, available actions, evidence per
//! target and audit history.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use domicile_ledger::acts::{AuditEvent, Letter};
use domicile_ledger::desk::{RequestDetails, TaskKind};
use domicile_ledger::model::RequestState as Stand;
use domicile_ledger::{RequestView, StepState};
use jiff::Timestamp;
use serde::Deserialize;
use uuid::Uuid;

use super::notice::Notice;
use super::person::Person;
use super::steps::Step;
use super::{Guest, Page, Truth, act, away, forbidden, person};
use crate::dates::{Claim, Due, full_day, moment};
use crate::deeds;
use crate::letters::{is_filed_anew, sent};
use crate::offers::Offers;
use crate::state::Desk;
use crate::visitor::Visitor;
use crate::words;

/// A timestamp with its UTC text, which is shown when JavaScript is disabled.
pub(super) struct Moment {
    pub(super) at: Timestamp,
    pub(super) words: String,
}

impl From<Timestamp> for Moment {
    fn from(at: Timestamp) -> Self {
        Self {
            at,
            words: moment(at),
        }
    }
}

struct Task {
    work: &'static str,
    remedy: String,
}

/// The final response to a closed request.
struct ResponseStatus {
    sent: Option<Moment>,
    late: bool,
    contact_expires: Option<Moment>,
}

struct Done {
    who: String,
    what: String,
    details: Vec<(String, String)>,
    at: Moment,
}

/// Whether and how the page shows the data subject.
enum Who {
    /// The identifiers are no longer stored, or the user lacks the verb `identify`.
    Nobody,
    /// The user can reveal the identifiers.
    Hidden,
    Shown(Person),
}

/// The action that the user completed just before the redirect to this page.
struct Before {
    id: Uuid,
    short: String,
    what: String,
    response_pending: bool,
}

#[derive(Template)]
#[template(path = "request.html")]
struct Body {
    id: Uuid,
    identifier_labels: words::IdentifierLabels,
    heading: &'static str,
    status: words::Badge,
    ending: Option<&'static str>,
    due: Due,
    extension: Option<String>,
    received: String,
    channel: &'static str,
    /// The deadline of a pending acknowledgment.
    acknowledgment: Option<Due>,
    acknowledged: Option<Moment>,
    fetch_by: Option<Moment>,
    closed: Option<Moment>,
    late: bool,
    response: Option<ResponseStatus>,
    decided_by: Option<String>,
    laws: Vec<String>,
    task: Option<Task>,
    waits: Option<String>,
    steps: Vec<Step>,
    before: Option<Before>,
    who: Who,
    offers: Offers,
    seen: String,
    among: Option<String>,
    deeds: Vec<Done>,
    invalid_section: Option<InvalidSection>,
}

/// The section of a law that the refusal form rejected.
struct InvalidSection {
    text: String,
    error: &'static str,
}

#[derive(Deserialize)]
pub(super) struct Way {
    /// The request on which the user has just completed an action.
    done: Option<Uuid>,
}

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    Path(id): Path<String>,
    way: Result<Query<Way>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let done = way.ok().and_then(|Query(way)| way.done);
    answer(&desk, &visitor, &id, done, None, &headers).await
}

/// Serves the page with the data subject revealed. This is a POST, so that neither a link nor an
/// automatic reload can trigger the access.
pub(super) async fn page_with_person(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Response {
    if !visitor.may.identify {
        return forbidden(&desk, &visitor, "identify");
    }
    let person = match id.parse() {
        Ok(id) => person::look(&desk, &visitor, id).await,
        Err(_) => return unknown(),
    };
    match person {
        Ok(person) => answer(&desk, &visitor, &id, None, Some(person), &headers).await,
        Err(instead) => *instead,
    }
}

/// The page with the refusal form open, showing the user's input and the error.
pub(super) async fn page_with_invalid_section(
    desk: &Desk,
    visitor: &Visitor,
    id: Uuid,
    text: String,
    error: &'static str,
) -> Response {
    let now = Timestamp::now();
    let (case, truth) = match read(desk, visitor, &id.to_string(), now).await {
        Ok(read) => read,
        Err(instead) => return *instead,
    };
    let page = Page {
        title: &format!("Request {}", super::short(id)),
        tab: None,
        visitor,
        truth,
        // Rejected input is often a sentence about the data subject.
        secret: true,
    };
    let mut body = body(desk, case, None, visitor, now);
    if !body.offers.refuse {
        return act::see(&format!("/requests/{id}"));
    }
    body.invalid_section = Some(InvalidSection { text, error });
    (
        StatusCode::BAD_REQUEST,
        page.answer(desk, &HeaderMap::new(), &body),
    )
        .into_response()
}

/// Checks the verb `get`, and returns the request with the age of its data, or an error page.
pub(super) async fn read(
    desk: &Desk,
    visitor: &Visitor,
    id: &str,
    now: Timestamp,
) -> Result<(RequestDetails, Truth), Box<Response>> {
    if !visitor.may.get {
        return Err(Box::new(forbidden(desk, visitor, "get")));
    }
    let id = id.parse().map_err(|_| unknown())?;
    let read = desk.ledger.get_request(id).await.map_err(|e| away(&e))?;
    let truth = Truth::of(&read, now);
    Ok((read.value.ok_or_else(unknown)?, truth))
}

async fn answer(
    desk: &Desk,
    visitor: &Visitor,
    id: &str,
    done: Option<Uuid>,
    person: Option<Person>,
    headers: &HeaderMap,
) -> Response {
    let now = Timestamp::now();
    let (case, truth) = match read(desk, visitor, id, now).await {
        Ok(read) => read,
        Err(instead) => return *instead,
    };
    let before = match done {
        Some(done) => before_this(desk, done, visitor).await,
        None => None,
    };
    let page = Page {
        title: &format!("Request {}", super::short(case.view.id)),
        tab: None,
        visitor,
        truth,
        secret: person.is_some(),
    };
    let closed = case.view.state.is_terminal();
    let mut body = body(desk, case, before, visitor, now);
    if let Some(mut person) = person {
        if closed {
            // The other identifiers remain stored until a worker re-encrypts the contact.
            person.identifiers = person.identifiers.contact();
        }
        body.who = Who::Shown(person);
    }
    page.answer(desk, headers, &body)
}

/// Returns the latest audit event of a request if `user` caused it.
async fn before_this(desk: &Desk, id: Uuid, visitor: &Visitor) -> Option<Before> {
    let case = desk.ledger.get_request(id).await.ok()?.value?;
    let own = |deed: &&AuditEvent| deed.by.as_ref() == Some(&deeds::recorded(&visitor.user));
    let deed = case.history.first().filter(own)?;
    Some(Before {
        id,
        short: super::short(id),
        what: deeds::what(deed),
        response_pending: case.is_response_pending(),
    })
}

pub(super) fn unknown() -> Response {
    Notice::new("Request not found")
        .says("Enter the full reference number of the request, or the 12-character short form that the desk displays. Closed requests \
         are deleted at the end of their retention period.")
        .with_search()
        .link("/", "Go to tasks")
        .answer(StatusCode::NOT_FOUND)
}

/// Returns the task that the request is waiting for. Must agree with the ledger's task list.
fn work(view: &RequestView) -> Option<TaskKind> {
    match view.state {
        Stand::AwaitingApproval => Some(TaskKind::Approve),
        Stand::Ready => Some(TaskKind::DeliverExport),
        Stand::InReview if view.held => None,
        Stand::InReview if view.kind.is_manual() => Some(TaskKind::ExecuteManually),
        Stand::InReview => Some(TaskKind::ReviewNoMatch),
        Stand::Open => (!unidentified(view).is_empty()).then_some(TaskKind::Resubmit),
        _ => None,
    }
}

/// Returns the targets that need another identifier.
fn unidentified(view: &RequestView) -> Vec<String> {
    let steps = view.steps.iter().filter(|step| {
        step.state != StepState::Done
            && !step.settling
            && step.last_failure.as_deref() == Some("identifier")
    });
    steps.map(|step| step.target.clone()).collect()
}

fn body(
    desk: &Desk,
    case: RequestDetails,
    before: Option<Before>,
    visitor: &Visitor,
    now: Timestamp,
) -> Body {
    let response_pending = case.is_response_pending();
    let work = work(&case.view).or(response_pending.then_some(TaskKind::Respond));
    let takes_another = work == Some(TaskKind::Approve) && deeds::filed_by(&visitor.user, &case.history);
    let mut offers = Offers::of(&case, work, visitor.may, now);
    offers.approve &= !takes_another;
    let seen = act::shown(case.version());
    let among = work.map(|work| act::among(work, &case));
    let RequestDetails {
        view,
        history: deeds,
        response,
        ..
    } = case;
    let acknowledged = sent(&deeds, Letter::Receipt).map(|deed| deed.at);
    let claim = Claim {
        kind: view.kind,
        regimes: &view.regimes,
        received: view.received_at,
        extended: view.extended_to.is_some(),
    };
    let deadline = view.deadline();
    let outcome = view.decision.as_ref().and_then(|d| d.outcome.clone());
    let ended = view.state.is_terminal();
    Body {
        identifier_labels: desk.identifier_labels.clone(),
        id: view.id,
        heading: words::heading(view.kind),
        status: words::status_badge(view.state, outcome.as_deref()),
        ending: ended.then(|| match is_filed_anew(&view) {
            true => {
                "This request was replaced by a new one because it lacked a required identifier. See the replacement request for the \
                 outcome."
            }
            false => words::ending(view.state, outcome.as_deref()),
        }),
        due: claim.due(deadline, now),
        extension: view.extension_reason.as_deref().map(words::extension_reason),
        task: work.map(|work| Task {
            work: words::work(work),
            remedy: if takes_another {
                words::ANOTHER.to_owned()
            } else {
                words::remedy(work, view.kind, &unidentified(&view))
            },
        }),
        waits: waits(&view),
        received: full_day(claim.received_on()),
        channel: words::channel(view.channel),
        acknowledgment: view
            .acknowledge_by
            .filter(|_| !ended && acknowledged.is_none())
            .map(|deadline| claim.acknowledgment_due(deadline, now)),
        acknowledged: acknowledged.map(Moment::from),
        fetch_by: view.fetch_by.map(Moment::from),
        late: view.closed_at.is_some_and(|at| at > deadline),
        closed: view.closed_at.map(Moment::from),
        response: response.map(|response| ResponseStatus {
            sent: response.sent_at.map(Moment::from),
            late: response.sent_at > Some(deadline),
            contact_expires: response.contact_expires_at.map(Moment::from),
        }),
        decided_by: view
            .decision
            .filter(|_| deeds.is_empty())
            .map(|d| deeds::name(&d.by).to_owned()),
        laws: view.regimes.iter().map(|id| words::law(id)).collect(),
        steps: view
            .steps
            .into_iter()
            .map(|step| Step::of(step, ended, now))
            .collect(),
        before,
        who: if visitor.may.identify && (!ended || response_pending) {
            Who::Hidden
        } else {
            Who::Nobody
        },
        offers,
        seen,
        among,
        invalid_section: None,
        deeds: deeds
            .iter()
            .map(|deed| Done {
                who: deeds::who(deed, &visitor.user),
                what: deeds::what(deed),
                details: deeds::details(deed),
                at: deed.at.into(),
            })
            .collect(),
    }
}

/// Explains why a request is still on hold although all of its targets are processed.
fn waits(view: &RequestView) -> Option<String> {
    if !view.held {
        return None;
    }
    let open = view.steps.iter().flat_map(|step| {
        let open = step.omissions.iter().filter(|o| o.accepted.is_none());
        open.map(|o| format!("{} in {}", o.about, step.target))
    });
    let open: Vec<String> = open.collect();
    Some(if open.is_empty() {
        "The workflow's rules have been updated. Processing resumes within a minute.".to_owned()
    } else {
        format!(
            "All systems have been processed, but the workflow's rules do not cover {}. The workflow administrator must add a \
             rule or accept the omission. Processing then resumes automatically.",
            open.join(", ")
        )
    })
}
