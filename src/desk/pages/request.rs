//! Serves the page of one privacy request. It shows the deadline, the manual task that the request
//! waits for, the available actions, the audit history, and the evidence of what was done at each
//! target.
//!
//! The data comes from the ledger. The data subject's identifiers stay hidden until the user
//! reveals them.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use domicile_ledger::desk::{RequestDetails, TaskKind};
use domicile_requests::actions::Letter;
use domicile_requests::model::{Omission, OptOutSource, RequestState};
use domicile_requests::notices::NoticeState;
use domicile_requests::operations::WaitingFor;
use domicile_requests::resolution::ResolutionSummary;
use domicile_requests::view::{AppealLinks, RequestView, StepState};
use jiff::Timestamp;
use serde::Deserialize;
use uuid::Uuid;

use super::casework::CaseworkForms;
use super::exceptions::eligible_targets;
use super::form_values::encode_version;
use super::steps::StepRow;
use super::subject_data::DataSubject;
use super::{
    Freshness, Page, UserExtension, forbidden, ledger_unavailable, redirect, request_not_found,
    subject_data,
};
use crate::audit_events;
use crate::available_actions::AvailableActions;
use crate::dates::{DeadlineContext, DisplayTime, DueDate, format_date};
use crate::email_status;
use crate::letters::find_sent_event;
use crate::state::Desk;
use crate::ui_text;
use crate::user::User;

struct PendingTask {
    title: &'static str,
    instructions: String,
}

/// The final response to a closed request.
struct ResponseStatus {
    sent: Option<DisplayTime>,
    late: bool,
    contact_expires: Option<DisplayTime>,
}

/// An audit log event of the request, formatted for display.
struct ActivityRow {
    actor: String,
    action: String,
    /// Labels and values.
    details: Vec<(String, String)>,
    time: DisplayTime,
}

/// Whether and how the page shows the data subject.
enum SubjectDisplay {
    /// The identifiers are no longer stored, or the user lacks the verb `identify`.
    Unavailable,
    /// The user can reveal the identifiers.
    Hidden,
    Revealed(DataSubject),
}

/// The action that the user completed on this request just before the redirect to this page.
struct PreviousAction {
    /// `None` while the standby that responds lacks it.
    action: Option<String>,
    response_pending: bool,
}

impl PreviousAction {
    fn new(details: &RequestDetails, user: &User) -> Self {
        let actor = audit_events::actor_id(&user.name);
        let mut events = details.history.iter();
        Self {
            action: events
                .find(|event| event.by.as_ref() == Some(&actor))
                .map(audit_events::describe_action),
            response_pending: details.is_response_pending()
                && !email_status::is_queued(&details.view),
        }
    }
}

#[derive(Template)]
#[template(path = "request.html")]
struct RequestPage {
    id: Uuid,
    identifier_labels: ui_text::IdentifierLabels,
    heading: &'static str,
    appeal: AppealLinks,
    can_appeal: bool,
    status: ui_text::Badge,
    outcome_text: Option<&'static str>,
    due: DueDate,
    extension_reason: Option<String>,
    received: String,
    channel: &'static str,
    /// Empty unless the request is an opt-out.
    purposes: String,
    /// The deadline of a pending acknowledgment.
    acknowledgment: Option<DueDate>,
    acknowledged: Option<DisplayTime>,
    /// Whether Domicile emails the request's letters.
    is_mailed: bool,
    unsent_emails: Vec<String>,
    /// The emails for which the user can record a bounce.
    accepted_emails: Vec<(String, &'static str)>,
    export_expires: Option<DisplayTime>,
    released_at: Option<DisplayTime>,
    closed_at: Option<DisplayTime>,
    /// Whether the request was released or else closed after its deadline.
    late: bool,
    response: Option<ResponseStatus>,
    decided_by: Option<String>,
    laws: Vec<String>,
    task: Option<PendingTask>,
    hold_reason: Option<String>,
    steps: Vec<StepRow>,
    previous_action: Option<PreviousAction>,
    subject: SubjectDisplay,
    actions: AvailableActions,
    casework: CaseworkForms,
    can_select_accounts: bool,
    resolution: ResolutionSummary,
    on_legal_hold: bool,
    awaits_exception_review: bool,
    awaited_access: Option<Uuid>,
    exception_targets: Vec<String>,
    can_finish_with_omissions: bool,
    has_no_match: bool,
    /// The encoded version of the request, by which a form from an outdated page is rejected.
    version: String,
    history: Vec<ActivityRow>,
    invalid_section: Option<InvalidSection>,
}

/// An invalid legal citation that the user entered in the form that denies a request.
struct InvalidSection {
    text: String,
    error: &'static str,
}

#[derive(Deserialize)]
pub(super) struct RequestParams {
    /// Present if the user has just completed an action on this request.
    done: Option<String>,
}

/// Handles `GET /requests/{id}`.
pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<String>,
    params: Result<Query<RequestParams>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let has_acted = params.is_ok_and(|Query(params)| params.done.is_some());
    render(&desk, &user, &id, has_acted, None, &headers).await
}

/// Serves the page with the data subject revealed. This is a POST, so that neither a link nor an
/// automatic reload can trigger the access.
pub(super) async fn page_with_subject(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Response {
    if !user.permissions.identify {
        return forbidden(&desk, &user, "identify");
    }
    let subject = match id.parse() {
        Ok(id) => subject_data::reveal_subject(&desk, &user, id).await,
        Err(_) => return request_not_found(),
    };
    match subject {
        Ok(subject) => render(&desk, &user, &id, false, Some(subject), &headers).await,
        Err(rejection) => *rejection,
    }
}

/// Serves the page again after the user tried to deny the request with an invalid section of a law.
/// The form is open, and shows the user's input `text` and the `error`.
pub(super) async fn page_with_invalid_section(
    desk: &Desk,
    user: &User,
    id: Uuid,
    text: String,
    error: &'static str,
) -> Response {
    let now = Timestamp::now();
    let (details, freshness) = match load_request(desk, user, &id.to_string(), now).await {
        Ok(loaded) => loaded,
        Err(rejection) => return *rejection,
    };
    let page = Page {
        title: &format!("Request {}", ui_text::short_reference(id)),
        tab: None,
        user,
        freshness,
        // Rejected input is often a sentence about the data subject.
        has_personal_data: true,
    };
    let mut body = build_page(desk, details, None, user, now);
    if !body.actions.refuse {
        return redirect(&format!("/requests/{id}"));
    }
    body.invalid_section = Some(InvalidSection { text, error });
    (
        StatusCode::BAD_REQUEST,
        page.respond(desk, &HeaderMap::new(), &body),
    )
        .into_response()
}

/// Checks the verb `get`, and returns the request with the age of its data, or an error page.
pub(super) async fn load_request(
    desk: &Desk,
    user: &User,
    id: &str,
    now: Timestamp,
) -> Result<(RequestDetails, Freshness), Box<Response>> {
    if !user.permissions.get {
        return Err(Box::new(forbidden(desk, user, "get")));
    }
    let id = id.parse().map_err(|_| request_not_found())?;
    let result = desk
        .reader
        .get_request(id)
        .await
        .map_err(|e| ledger_unavailable(&e))?;
    let freshness = Freshness::from_read(&result, now);
    Ok((result.value.ok_or_else(request_not_found)?, freshness))
}

async fn render(
    desk: &Desk,
    user: &User,
    id: &str,
    has_acted: bool,
    subject: Option<DataSubject>,
    headers: &HeaderMap,
) -> Response {
    let now = Timestamp::now();
    let (details, freshness) = match load_request(desk, user, id, now).await {
        Ok(loaded) => loaded,
        Err(rejection) => return *rejection,
    };
    let previous_action = has_acted.then(|| PreviousAction::new(&details, user));
    let page = Page {
        title: &format!("Request {}", ui_text::short_reference(details.view.id)),
        tab: None,
        user,
        freshness,
        has_personal_data: subject.is_some(),
    };
    let closed = details.view.state.is_terminal();
    let mut body = build_page(desk, details, previous_action, user, now);
    if let Some(mut subject) = subject {
        if closed {
            // The other identifiers remain stored until a worker re-encrypts the contact.
            subject.identifiers = subject.identifiers.contact();
        }
        body.casework.withhold_unpaired_tasks(&subject.case_file);
        body.subject = SubjectDisplay::Revealed(subject);
    }
    page.respond(desk, headers, &body)
}

/// Returns the task that the request is waiting for. Must agree with the ledger's task list.
fn pending_task(view: &RequestView) -> Option<TaskKind> {
    match view.state {
        RequestState::AwaitingApproval => Some(TaskKind::Approve),
        RequestState::Ready => {
            let is_released = view
                .release()
                .is_some_and(|notice| notice.state != NoticeState::Delayed);
            (!is_released).then_some(TaskKind::DeliverExport)
        }
        RequestState::InReview if view.held => None,
        RequestState::InReview if view.kind.is_manual() => Some(TaskKind::ExecuteManually),
        RequestState::InReview => Some(TaskKind::ReviewNoMatch),
        RequestState::Open => {
            (!targets_missing_identifier(view).is_empty()).then_some(TaskKind::Resubmit)
        }
        _ => None,
    }
}

/// Returns the targets whose step (the request's work at that target) last failed because the
/// request lacks an identifier that the target needs.
fn targets_missing_identifier(view: &RequestView) -> Vec<String> {
    let steps = view.steps.iter().filter(|step| {
        step.state != StepState::Done
            && !step.settling
            && step.last_failure.as_deref() == Some("identifier")
    });
    steps.map(|step| step.target.clone()).collect()
}

/// Converts a stored request to the values of the page, with the actions that `user` may take.
fn build_page(
    desk: &Desk,
    details: RequestDetails,
    previous_action: Option<PreviousAction>,
    user: &User,
    now: Timestamp,
) -> RequestPage {
    let response_pending = details.is_response_pending();
    let must_respond = response_pending && !email_status::is_queued(&details.view);
    let task = pending_task(&details.view).or(must_respond.then_some(TaskKind::Respond));
    let resolution = details.view.resolution();
    let needs_other_approver = task == Some(TaskKind::Approve)
        && !resolution.approved
        && audit_events::needs_second_approver(&user.name, &details.history);
    let mut actions = AvailableActions::new(&details, task, user.permissions, now);
    actions.approve &= !needs_other_approver;
    let decided_original = details
        .view
        .appeal
        .original_deciders
        .contains(&audit_events::actor_id(&user.name));
    if decided_original {
        (actions.approve, actions.refuse) = (false, false);
        actions.close.retain(|close| close.outcome != "refused");
    }
    let can_select_accounts = actions.approve;
    actions.approve &= !resolution.awaits_selection;
    let casework = CaseworkForms::new(desk, &details, user);
    if casework.awaits_values {
        actions.close.retain(|close| close.outcome != "done");
    }
    let version = encode_version(details.version());
    let RequestDetails {
        view,
        history,
        response,
        ..
    } = details;
    let acknowledged = find_sent_event(&history, Letter::Receipt).map(|event| event.at);
    let context = DeadlineContext {
        kind: view.kind,
        regimes: &view.regimes,
        received_at: view.received_at,
        extended: view.extended_to.is_some(),
    };
    let deadline = view.deadline();
    let outcome = view.outcome();
    let cause_of_wait = view.cause_of_wait();
    let is_closed = view.state.is_terminal();
    RequestPage {
        identifier_labels: desk.identifier_labels.clone(),
        id: view.id,
        on_legal_hold: view.waiting_for == Some(WaitingFor::Hold),
        awaits_exception_review: view.waiting_for == Some(WaitingFor::Exception),
        awaited_access: view.awaited_access,
        can_finish_with_omissions: user.permissions.approve && view.held,
        has_no_match: !view.steps.iter().any(|step| step.has_found_data()),
        exception_targets: if user.permissions.approve && !decided_original {
            eligible_targets(&view)
        } else {
            Vec::new()
        },
        is_mailed: !view.notices.is_empty(),
        unsent_emails: email_status::describe_unsent(&view),
        accepted_emails: if user.permissions.update {
            email_status::list_accepted(&view)
        } else {
            Vec::new()
        },
        heading: ui_text::request_heading(view.kind),
        appeal: view.appeal.clone(),
        can_appeal: user.permissions.create && view.is_appealable(),
        status: ui_text::status_badge(view.state, outcome.disposition()),
        outcome_text: is_closed.then(|| ui_text::outcome_text(&outcome)),
        due: context.due_date(deadline, now),
        extension_reason: view
            .extension_reason
            .as_deref()
            .map(ui_text::extension_reason_label),
        task: task.map(|task| PendingTask {
            title: ui_text::task_label(task),
            instructions: if needs_other_approver {
                ui_text::NEEDS_OTHER_APPROVER.to_owned()
            } else if task == TaskKind::Approve && decided_original {
                ui_text::NEEDS_OTHER_REVIEWER.to_owned()
            } else if resolution.awaits_selection && resolution.earlier_deletion.is_some() {
                ui_text::SUPPLY_ACCOUNT_ID.to_owned()
            } else if resolution.awaits_selection && resolution.contradictory {
                ui_text::CONTRADICTORY_IDENTIFIERS.to_owned()
            } else if resolution.awaits_selection && !resolution.found {
                ui_text::NO_ACCOUNT.to_owned()
            } else if resolution.awaits_selection {
                ui_text::SELECT_ACCOUNTS.to_owned()
            } else if task == TaskKind::Approve && view.is_appeal() {
                ui_text::DECIDE_APPEAL.to_owned()
            } else if task == TaskKind::ExecuteManually && casework.awaits_values {
                ui_text::ENTER_CORRECTION.to_owned()
            } else {
                ui_text::task_instructions(task, &view, &targets_missing_identifier(&view))
            },
        }),
        hold_reason: hold_reason(&view),
        received: format_date(context.receipt_date()),
        channel: match view.source() {
            Some(OptOutSource::Gpc) => "Global Privacy Control signal",
            Some(OptOutSource::Portal) => "Portal, without verification",
            None if history.iter().any(|event| event.action == "verify-mailbox") => {
                "Portal, with a verified mailbox"
            }
            None => ui_text::channel_label(view.channel),
        },
        released_at: view.released_at().map(DisplayTime::from),
        purposes: ui_text::purposes_label(&view.purposes),
        acknowledgment: view
            .acknowledge_by
            .filter(|_| !is_closed && acknowledged.is_none())
            .map(|deadline| context.acknowledgment_due_date(deadline, now)),
        acknowledged: acknowledged.map(DisplayTime::from),
        export_expires: view.fetch_by.map(DisplayTime::from),
        late: view.released_at().or(view.closed_at) > Some(deadline),
        closed_at: view.closed_at.map(DisplayTime::from),
        response: response.map(|response| ResponseStatus {
            sent: response.sent_at.map(DisplayTime::from),
            late: response.sent_at > Some(deadline),
            contact_expires: response.contact_expires_at.map(DisplayTime::from),
        }),
        decided_by: view
            .decision
            .filter(|_| history.is_empty())
            .map(|d| audit_events::display_name(&d.by).to_owned()),
        laws: view
            .regimes
            .iter()
            .map(|id| ui_text::law_title(id))
            .collect(),
        steps: view
            .steps
            .into_iter()
            .map(|step| StepRow::new(step, is_closed, cause_of_wait, now))
            .collect(),
        previous_action,
        subject: if user.permissions.identify && (!is_closed || response_pending) {
            SubjectDisplay::Hidden
        } else {
            SubjectDisplay::Unavailable
        },
        actions,
        casework,
        can_select_accounts,
        resolution,
        version,
        invalid_section: None,
        history: history
            .iter()
            .map(|event| ActivityRow {
                actor: audit_events::describe_actor(event, &user.name),
                action: audit_events::describe_action(event),
                details: audit_events::describe_details(event),
                time: event.at.into(),
            })
            .collect(),
    }
}

/// Explains why a request is on hold after all of its targets are processed. The cause is an
/// omission: data that a target's erasure rules do not cover. An administrator must add a rule or
/// accept the omission.
fn hold_reason(view: &RequestView) -> Option<String> {
    if !view.held {
        return None;
    }
    let unaccepted = view.steps.iter().flat_map(|step| {
        let unaccepted = step.omissions.iter().filter(|o| o.accepted.is_none());
        unaccepted.map(|o| format!("{} in {}", o.about, step.target))
    });
    let unaccepted: Vec<String> = unaccepted.collect();
    let mut omissions = view.steps.iter().flat_map(|step| &step.omissions);
    Some(if unaccepted.is_empty() {
        "The workflow's rules have been updated. Processing resumes within a minute.".to_owned()
    } else if let Some(remedy) = omissions.find_map(Omission::late_rule_remedy) {
        format!(
            "All systems have been processed, but data may remain: {}. Tell the workflow administrator that {remedy}.",
            unaccepted.join(", ")
        )
    } else {
        format!(
            "All systems have been processed, but the workflow's rules do not cover {}. The workflow administrator must add a \
             rule or accept the omission. Processing then resumes automatically.",
            unaccepted.join(", ")
        )
    })
}
