//! Serves the form for submitting a request on behalf of a data subject who wrote, called or came
//! in person, and its confirmation page.
//!
//! The form keeps its values until the request is accepted. It carries an idempotency key, so
//! submitting it repeatedly creates one request. Validation and deadlines follow the gateway's
//! rules. Personal data never appears in a URL.

mod duplicates;
mod form;

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, RawForm, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use domicile_ledger::desk::RequestDetails;
use domicile_ledger::model::{Channel, PrivacyRequestKind, RequestState as Stand};
use domicile_ledger::{SubmitResult, LedgerError, EncryptedSubmission, retry_while_unavailable};
use domicile_rights::gateway::preparation::{PreparedSubmission, scoped_idempotency_key, prepare_submission};
use domicile_rights::gateway::validate::SubmissionMode;
use domicile_rights::log_fields::RequestIds;
use domicile_rules::deadlines::rules;
use domicile_table::rows::MAX_MESSAGE_CHARS;
use jiff::Timestamp;
use serde::Deserialize;
use tokio::time::sleep;
use tracing::{info, warn};
use uuid::Uuid;

use self::duplicates::find_open_duplicate;
use self::form::{Form, WHO, Wrong};
use super::act::{LEDGER, word};
use super::notice::Notice;
use super::person::keyring;
use super::request::{Moment, unknown};
use super::{Choice, Guest, Page, Tab, Truth, away, forbidden, short};
use crate::dates::{Claim, Due};
use crate::deeds;
use crate::state::Desk;
use crate::visitor::Visitor;
use crate::words;

/// How many times a new request is read while waiting for it to reach a standby.
const TRIES: usize = 10;
const PAUSE: Duration = Duration::from_millis(200);

/// The form field for one identifier.
struct Field {
    /// The HTML field name.
    name: String,
    label: String,
    value: String,
    wrong: Option<String>,
    /// The targets that cannot be searched without this identifier, comma-separated.
    needed_by: String,
}

#[derive(Template)]
#[template(path = "file.html")]
struct Body<'a> {
    /// The reason why the previous submission failed.
    said: Option<String>,
    wrong: &'a [Wrong],
    key: &'a str,
    kinds: Vec<Choice>,
    /// Empty if the workflow has only one law.
    laws: Vec<Choice>,
    received: &'a str,
    channels: Vec<Choice>,
    who: Vec<Field>,
    /// The state of the checkbox for incomplete requests. `None` if every identifier satisfies all targets on its own.
    incomplete: Option<bool>,
    message: &'a str,
    max_message_chars: usize,
}

impl Body<'_> {
    fn why(&self, field: &str) -> Option<&str> {
        let mut wrong = self.wrong.iter();
        wrong.find(|w| w.field == field).map(|w| w.why.as_str())
    }
}

#[derive(Default, Deserialize)]
pub(super) struct Wanted {
    /// The request to replace because it lacks an identifier.
    again: Option<Uuid>,
}

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    wanted: Result<Query<Wanted>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    if let Some(instead) = closed(&desk, &visitor) {
        return instead;
    }
    let mut form = Form::new(new_key());
    let again = wanted.ok().and_then(|Query(wanted)| wanted.again);
    if let Some(first) = again.filter(|_| visitor.may.get) {
        match desk.ledger.get_request(first).await {
            Ok(read) => {
                if let Some(case) = read.value {
                    form.ask_again(&case.view);
                }
            }
            Err(e) => return away(&e),
        }
    }
    show(&desk, &visitor, &headers, &form, None, &[])
}

/// Returns an error page if the user may not submit requests or the workflow is being deleted.
pub(super) fn closed(desk: &Desk, visitor: &Visitor) -> Option<Response> {
    if !visitor.may.create {
        return Some(forbidden(desk, visitor, "create"));
    }
    let why =
        "This workflow is being deleted. If that is a mistake, contact the workflow administrator.";
    desk.closing.then(|| {
        Notice::new("New requests are not accepted")
            .says(why)
            .link("/", "Go to tasks")
            .answer(StatusCode::SERVICE_UNAVAILABLE)
    })
}

fn new_key() -> String {
    Uuid::new_v4().simple().to_string()
}

pub(super) async fn file(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    headers: HeaderMap,
    RawForm(sent): RawForm,
) -> Response {
    if let Some(instead) = closed(&desk, &visitor) {
        return instead;
    }
    let mut form = Form::read(&sent);
    let again = |form: &Form, status: StatusCode, said: &str, wrong: &[Wrong]| {
        let page = show(&desk, &visitor, &headers, form, Some(said), wrong);
        (status, page).into_response()
    };
    let prepared = match prepared(&desk, &visitor, &form) {
        Ok(prepared) => prepared,
        Err(Refused::Wrong(wrong)) => {
            let said = "The request was not submitted. Correct the following:";
            return again(&form, StatusCode::UNPROCESSABLE_ENTITY, said, &wrong);
        }
        Err(Refused::Instead(response)) => return *response,
    };
    let id = prepared.submission.id;
    match file_all(&desk, &visitor, &[prepared.encrypted])
        .await
        .as_deref()
    {
        Ok([SubmitResult::Created]) => see(
            id,
            find_open_duplicate(&desk, &visitor, &prepared.submission, id).await,
        ),
        Ok([SubmitResult::Duplicate(first)]) => see(
            *first,
            find_open_duplicate(&desk, &visitor, &prepared.submission, *first).await,
        ),
        Ok([SubmitResult::Conflict(first)]) => {
            let said = format!(
                "You already submitted this form as request {}, with different values. That request is unchanged, and the new \
                 values were not saved. To create a separate request with the new values, submit the form again.",
                short(*first)
            );
            form.key = new_key();
            again(&form, StatusCode::CONFLICT, &said, &[])
        }
        other => {
            if let Err(e) = other {
                warn!(error = %e, "failed to confirm the submission of a request");
            }
            let said = "The ledger did not respond in time, so the request may or may not have been saved. Submit the form \
                again. This does not create a duplicate.";
            again(&form, StatusCode::SERVICE_UNAVAILABLE, said, &[])
        }
    }
}

enum Refused {
    Wrong(Vec<Wrong>),
    Instead(Box<Response>),
}

fn prepared(desk: &Desk, visitor: &Visitor, form: &Form) -> Result<PreparedSubmission, Refused> {
    let request = form
        .request(&desk.rules, Timestamp::now(), |kind, laws| {
            desk.takes_another(kind, laws)
        })
        .map_err(Refused::Wrong)?;
    let keyring = keyring(desk, "/file").map_err(Refused::Instead)?;
    let key = scoped_idempotency_key(&deeds::recorded(&visitor.user), &form.key);
    let sent = if form.incomplete {
        SubmissionMode::Incomplete
    } else {
        SubmissionMode::Single
    };
    prepare_submission(request, sent, Some(key), &desk.rules, &keyring).map_err(|problem| {
        if problem.faults.is_empty() {
            let notice = Notice::new("The request was not submitted").says(problem.detail);
            let notice = notice.link("/file", "Back");
            Refused::Instead(Box::new(notice.answer(StatusCode::SERVICE_UNAVAILABLE)))
        } else {
            Refused::Wrong(problem.faults.iter().map(Wrong::of).collect())
        }
    })
}

/// Submits requests in one batch and records the user in the audit log. The caller must check the
/// user's permission.
pub(super) async fn file_all(
    desk: &Desk,
    visitor: &Visitor,
    sealed: &[EncryptedSubmission],
) -> Result<Vec<SubmitResult>, LedgerError> {
    let who = deeds::recorded(&visitor.user);
    let (ledger, targets, who) = (&desk.writing, &*desk.rules.targets, &*who);
    let filed = retry_while_unavailable(LEDGER, || ledger.submit_from_desk(sealed, targets, who)).await?;
    let each = sealed.iter().zip(&filed);
    let new = each.filter(|(_, filed)| **filed == SubmitResult::Created);
    let new = RequestIds(new.map(|(sealed, _)| sealed.id));
    if !new.is_empty() {
        info!(request = %new, "request accepted");
        desk.waker.notify();
    }
    Ok(filed)
}

fn see(id: Uuid, duplicate: Option<Uuid>) -> Response {
    let query = duplicate.map(|other| format!("?duplicate={other}"));
    let place = format!("/filed/{id}{}", query.unwrap_or_default());
    (StatusCode::SEE_OTHER, [(header::LOCATION, place)]).into_response()
}

fn show(
    desk: &Desk,
    visitor: &Visitor,
    headers: &HeaderMap,
    form: &Form,
    said: Option<&str>,
    wrong: &[Wrong],
) -> Response {
    let choice = |value: String, label: &str, chosen: &str| {
        let is_chosen = value == chosen;
        Choice::new(value, label, is_chosen)
    };
    let kinds = [PrivacyRequestKind::Deletion, PrivacyRequestKind::Access, PrivacyRequestKind::Correction, PrivacyRequestKind::OptOut];
    let channels = [
        Channel::Operator,
        Channel::Agent,
        Channel::Api,
        Channel::Registry,
    ];
    let regimes = desk
        .rules
        .regimes
        .iter()
        .filter(|_| desk.rules.regimes.len() > 1);
    let targets = &desk.rules.targets;
    let who = desk.identifiers.iter().map(|identifier| {
        let name = format!("{WHO}{identifier}");
        let needs = targets
            .iter()
            .filter(|t| t.system.requirements().requires(identifier));
        let needed_by: Vec<&str> = needs.map(|t| t.name.as_str()).collect();
        Field {
            wrong: wrong
                .iter()
                .find(|w| w.field == name)
                .map(|w| w.why.clone()),
            value: form.who.get(identifier).cloned().unwrap_or_default(),
            label: desk.identifier_labels.label(identifier),
            needed_by: needed_by.join(", "),
            name,
        }
    });
    let can_be_incomplete = targets.iter().any(|target| {
        let requirements = target.system.requirements();
        let mut each = desk.identifiers.iter();
        each.any(|only| requirements.missing(|name| name == only).is_some())
    });
    let body = Body {
        said: said.map(str::to_owned),
        wrong,
        key: &form.key,
        kinds: kinds
            .map(|kind| choice(word(&kind), words::kind(kind), &form.kind))
            .into(),
        laws: regimes
            .map(|law| choice(word(law), rules(*law).title, &form.law))
            .collect(),
        received: &form.received,
        channels: channels
            .map(|channel| choice(word(&channel), words::channel(channel), &form.channel))
            .into(),
        who: who.collect(),
        incomplete: can_be_incomplete.then_some(form.incomplete),
        message: &form.message,
        max_message_chars: MAX_MESSAGE_CHARS,
    };
    let page = Page {
        title: "New request",
        tab: Some(Tab::File),
        visitor,
        truth: Truth::now(),
        secret: true,
    };
    page.answer(desk, headers, &body)
}

/// The confirmation page, with the reference for the requester and the deadline.
#[derive(Template)]
#[template(path = "filed.html")]
struct Receipt {
    id: Uuid,
    due: Due,
    acknowledge_by: Option<Moment>,
    /// Whether another user must approve the request.
    waits: bool,
    may_get: bool,
    duplicate: Option<Uuid>,
}

#[derive(Deserialize)]
pub(super) struct ReceiptParams {
    /// An open request of the same type for the same data subject.
    duplicate: Option<Uuid>,
}

pub(super) async fn filed(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    Path(id): Path<String>,
    params: Result<Query<ReceiptParams>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let Ok(id) = id.parse::<Uuid>() else {
        return unknown();
    };
    let case = match just_filed(&desk, id).await {
        Ok(Some(case)) => case,
        Ok(None) => return unknown(),
        Err(e) => return away(&e),
    };
    // Without the verb `get`, users can see only the requests that they submitted.
    if !visitor.may.get && !deeds::filed_by(&visitor.user, &case.history) {
        return forbidden(&desk, &visitor, "get");
    }
    let view = case.view;
    let claim = Claim {
        kind: view.kind,
        regimes: &view.regimes,
        received: view.received_at,
        extended: view.extended_to.is_some(),
    };
    let body = Receipt {
        id,
        due: claim.due(view.deadline(), Timestamp::now()),
        acknowledge_by: view.acknowledge_by.map(Moment::from),
        waits: view.state == Stand::AwaitingApproval,
        may_get: visitor.may.get,
        duplicate: params.ok().and_then(|Query(params)| params.duplicate),
    };
    let page = Page {
        title: &format!("Request {} submitted", short(id)),
        tab: Some(Tab::File),
        visitor: &visitor,
        truth: Truth::now(),
        secret: false,
    };
    page.answer(&desk, &headers, &body)
}

/// Reads a request that was just committed on the primary, retrying while the standby that responds
/// lacks it.
async fn just_filed(desk: &Desk, id: Uuid) -> Result<Option<RequestDetails>, LedgerError> {
    for _ in 1..TRIES {
        if let Some(case) = desk.ledger.get_request(id).await?.value {
            return Ok(Some(case));
        }
        sleep(PAUSE).await;
    }
    Ok(desk.ledger.get_request(id).await?.value)
}
