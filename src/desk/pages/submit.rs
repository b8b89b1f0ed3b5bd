//! Serves the form in which a user submits a privacy request for a data subject who wrote, called
//! or came in person. The form is at `/file`, and its confirmation page at `/filed/{id}`.
//!
//! The form keeps its values until the ledger accepts the request. It carries an idempotency key,
//! so submitting it repeatedly creates one request. Validation and deadlines are those of the
//! gateway (the HTTPS API for requests). Personal data never appears in a URL.
//!
//! - `form`: parses and validates the form's fields
//! - `approval`: decides which requests wait for an approval
//! - `duplicates`: finds an open request of the same type for the same data subject

pub(super) mod approval;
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
use domicile_api::rights_targets::OptOutPurpose;
use domicile_gateway::api::SUBMISSION_TIMEOUT;
use domicile_gateway::appeals::prepare_appeal;
use domicile_gateway::preparation::{
    PreparedSubmission, prepare_submission, scoped_idempotency_key,
};
use domicile_gateway::problem::ProblemKind;
use domicile_gateway::validate::SubmissionMode;
use domicile_ledger::desk::RequestDetails;
use domicile_ledger::log_fields::RequestIds;
use domicile_ledger::{EncryptedSubmission, LedgerError, SubmitResult, retry_while_unavailable};
use domicile_requests::actions::RequestAction;
use domicile_requests::model::{Channel, PrivacyRequestKind, RequestState};
use domicile_rules::deadlines::rules;
use domicile_spreadsheet::rows::MAX_MESSAGE_CHARS;
use jiff::Timestamp;
use serde::Deserialize;
use tokio::time::sleep;
use tracing::{info, warn};
use uuid::Uuid;

use self::duplicates::find_open_duplicate;
use self::form::{FieldError, IDENTIFIER_FIELD_PREFIX, SubmissionForm};
use super::form_values::{from_wire_name, to_wire_name};
use super::notice::Notice;
use super::request::load_request;
use super::subject_data::load_keyring;
use super::{
    FormOption, Freshness, Page, Tab, UserExtension, forbidden, ledger_unavailable,
    request_not_found,
};
use crate::audit_events;
use crate::dates::{DeadlineContext, DisplayTime, DueDate};
use crate::state::Desk;
use crate::ui_text::{self, short_reference};
use crate::user::User;

/// How many times a new request is read while waiting for it to reach a standby.
const MAX_READ_ATTEMPTS: usize = 10;
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(200);

const THIRD_USER_WARNING: &str = "If you record this appeal, a third person must approve it: neither you nor the user who decided \
    the original request can. If your team has only two approvers, ask that user to record the appeal.";

/// The form field for one identifier.
struct IdentifierField {
    /// The HTML field name.
    name: String,
    label: String,
    value: String,
    error: Option<String>,
    /// The target systems that cannot be searched without this identifier, comma-separated.
    required_by: String,
}

#[derive(Template)]
#[template(path = "file.html")]
struct SubmitPage<'a> {
    /// A warning, or the reason why the previous submission failed.
    alert: Option<String>,
    errors: &'a [FieldError],
    idempotency_key: &'a str,
    appeal_of: Option<Uuid>,
    kinds: Vec<FormOption>,
    purposes: Vec<FormOption>,
    /// Empty if the workflow has only one law.
    laws: Vec<FormOption>,
    received: &'a str,
    channels: Vec<FormOption>,
    identifiers: Vec<IdentifierField>,
    /// Whether the checkbox that confirms a missing identifier is checked. `None` hides the
    /// checkbox, because any single identifier is enough to search all targets.
    incomplete: Option<bool>,
    /// Whether the user states that the identity is verified. `None` hides the checkbox.
    verified: Option<bool>,
    message: &'a str,
    max_message_chars: usize,
    /// `None` hides the field, because the workflow sends no email.
    contact: Option<&'a str>,
}

impl SubmitPage<'_> {
    fn field_error(&self, field: &str) -> Option<&str> {
        let mut errors = self.errors.iter();
        errors
            .find(|error| error.field == field)
            .map(|error| error.message.as_str())
    }
}

#[derive(Default, Deserialize)]
pub(super) struct SubmitParams {
    /// The request to replace because it lacks an identifier.
    #[serde(rename = "again")]
    replaces: Option<Uuid>,
    /// The request whose decision is appealed.
    appeal: Option<Uuid>,
}

/// Shows the form: empty, or prefilled from the request that the new one replaces.
pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    params: Result<Query<SubmitParams>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    if let Some(rejection) = submission_rejection(&desk, &user) {
        return rejection;
    }
    let mut form = SubmissionForm::new(new_idempotency_key());
    let Query(params) = params.unwrap_or_default();
    form.appeal_of = params.appeal;
    let mut warning = None;
    if let Some(original_id) = params.appeal {
        match load_request(&desk, &user, &original_id.to_string(), Timestamp::now()).await {
            Ok((original, _)) => {
                form.prefill_from(&original.view);
                warning = needs_third_user(&desk, &user, &original).then_some(THIRD_USER_WARNING);
            }
            Err(rejection) => return *rejection,
        }
    } else if let Some(original_id) = params.replaces.filter(|_| user.permissions.get) {
        match desk.reader.get_request(original_id).await {
            Ok(result) => {
                if let Some(details) = result.value {
                    form.prefill_from(&details.view);
                }
            }
            Err(e) => return ledger_unavailable(&e),
        }
    }
    render_form(&desk, &user, &headers, &form, warning, &[])
}

/// Returns whether recording an appeal would exclude one more approver than `ledger.record_appeal` does.
fn needs_third_user(desk: &Desk, user: &User, original: &RequestDetails) -> bool {
    let view = &original.view;
    let exceptions = original
        .history
        .iter()
        .filter(|event| event.action == "except");
    let mut deciders = Vec::from_iter(exceptions.filter_map(|event| event.by.as_ref()));
    deciders.extend(view.decision.iter().map(|decision| &decision.by));
    let laws = Vec::from_iter(view.regimes.iter().filter_map(|law| from_wire_name(law)));
    user.permissions.approve
        && desk.requires_two_person_approval(view.kind, &laws)
        && !deciders.is_empty()
        && !deciders.contains(&&audit_events::actor_id(&user.name))
}

/// Returns an error page if the user may not submit requests or the workflow is being deleted.
pub(super) fn submission_rejection(desk: &Desk, user: &User) -> Option<Response> {
    if !user.permissions.create {
        return Some(forbidden(desk, user, "create"));
    }
    let message =
        "This workflow is being deleted. If that is a mistake, contact the workflow administrator.";
    desk.rejects_new_requests.then(|| {
        Notice::new("New requests are not accepted")
            .paragraph(message)
            .link("/", "Go to tasks")
            .respond(StatusCode::SERVICE_UNAVAILABLE)
    })
}

fn new_idempotency_key() -> String {
    Uuid::new_v4().simple().to_string()
}

/// Validates, encrypts and stores the request, and redirects to the confirmation page. If a field
/// is invalid or the ledger does not accept the request, shows the form again with its values.
pub(super) async fn submit_request(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    headers: HeaderMap,
    RawForm(body): RawForm,
) -> Response {
    if let Some(rejection) = submission_rejection(&desk, &user) {
        return rejection;
    }
    let mut form = SubmissionForm::parse(&body);
    let form_with_error =
        |form: &SubmissionForm, status: StatusCode, alert: &str, errors: &[FieldError]| {
            let page = render_form(&desk, &user, &headers, form, Some(alert), errors);
            (status, page).into_response()
        };
    let prepared = match validate_and_encrypt(&desk, &user, &form).await {
        Ok(prepared) => prepared,
        Err(PrepareError::InvalidFields(errors)) => {
            let alert = "The request was not submitted. Correct the following:";
            return form_with_error(&form, StatusCode::UNPROCESSABLE_ENTITY, alert, &errors);
        }
        Err(PrepareError::Rejected(response)) => return *response,
    };
    let id = prepared.submission.id;
    match submit_batch(&desk, &user, &[&prepared], form.verified)
        .await
        .as_deref()
    {
        Ok([SubmitResult::Created]) => redirect_to_receipt(
            id,
            find_open_duplicate(&desk, &user, &prepared.submission, id).await,
        ),
        Ok([SubmitResult::Duplicate(existing_id)]) => redirect_to_receipt(
            *existing_id,
            find_open_duplicate(&desk, &user, &prepared.submission, *existing_id).await,
        ),
        Ok([SubmitResult::Conflict(existing_id)]) if form.appeal_of.is_some() => {
            let alert = format!(
                "The request already has the appeal {}, so this one was not saved. To replace that appeal, withdraw it first.",
                short_reference(*existing_id)
            );
            form_with_error(&form, StatusCode::CONFLICT, &alert, &[])
        }
        Ok([SubmitResult::Conflict(existing_id)]) => {
            let alert = format!(
                "You already submitted this form as request {}, with different values. That request is unchanged, and the new \
                 values were not saved. To create a separate request with the new values, submit the form again.",
                short_reference(*existing_id)
            );
            form.idempotency_key = new_idempotency_key();
            form_with_error(&form, StatusCode::CONFLICT, &alert, &[])
        }
        other => {
            if let Err(e) = other {
                warn!(error = %e, "failed to confirm the submission of a request");
            }
            let alert = "The ledger did not respond in time, so the request may or may not have been saved. Submit the form \
                again. This does not create a duplicate.";
            form_with_error(&form, StatusCode::SERVICE_UNAVAILABLE, alert, &[])
        }
    }
}

enum PrepareError {
    InvalidFields(Vec<FieldError>),
    Rejected(Box<Response>),
}

async fn validate_and_encrypt(
    desk: &Desk,
    user: &User,
    form: &SubmissionForm,
) -> Result<PreparedSubmission, PrepareError> {
    let request = form
        .to_request(&desk.workflow, Timestamp::now(), |kind, laws| {
            desk.requires_two_person_approval(kind, laws)
        })
        .map_err(PrepareError::InvalidFields)?;
    let keyring = load_keyring(desk, "/file").map_err(PrepareError::Rejected)?;
    let key = scoped_idempotency_key(&audit_events::actor_id(&user.name), &form.idempotency_key);
    let mode = if form.incomplete {
        SubmissionMode::Incomplete
    } else {
        SubmissionMode::Single
    };
    let mut prepared = if let Some(id) = form.appeal_of {
        let loaded = load_request(desk, user, &id.to_string(), Timestamp::now()).await;
        let original = loaded.map_err(PrepareError::Rejected)?.0.view;
        prepare_appeal(
            &desk.writer,
            &original,
            &request,
            mode,
            &desk.workflow,
            &keyring,
        )
        .await
    } else {
        prepare_submission(request, mode, Some(key), &desk.workflow, &keyring)
    };
    if let Ok(prepared) = &mut prepared {
        approval::require_approval(desk, prepared);
    }
    prepared.map_err(|problem| {
        if problem.faults.is_empty() {
            let notice = Notice::new("The request was not submitted").paragraph(problem.detail);
            let notice = notice.link("/file", "Back");
            let status = match problem.kind {
                ProblemKind::WrongState => StatusCode::CONFLICT,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            PrepareError::Rejected(Box::new(notice.respond(status)))
        } else {
            PrepareError::InvalidFields(problem.faults.iter().map(FieldError::from_fault).collect())
        }
    })
}

/// Submits requests in one batch and records the user in the audit log. The caller must check the
/// user's permission. With `is_verified`, the user also approves the deletions, if permitted. If
/// that fails, they wait until the form is sent again.
pub(super) async fn submit_batch(
    desk: &Desk,
    user: &User,
    prepared: &[&PreparedSubmission],
    is_verified: bool,
) -> Result<Vec<SubmitResult>, LedgerError> {
    let encrypted: Vec<EncryptedSubmission> =
        prepared.iter().map(|item| item.encrypted.clone()).collect();
    let actor = audit_events::actor_id(&user.name);
    let (ledger, targets, actor) = (&desk.writer, &*desk.workflow.targets, &*actor);
    let results = retry_while_unavailable(SUBMISSION_TIMEOUT, || {
        ledger.submit_from_desk(&encrypted, targets, actor)
    })
    .await?;
    let pairs = encrypted.iter().zip(&results);
    let created = pairs.filter(|(_, results)| **results == SubmitResult::Created);
    let created = RequestIds(created.map(|(encrypted, _)| encrypted.id));
    if !created.is_empty() {
        info!(request = %created, "request accepted");
        desk.notifier.notify();
    }
    let verified: Vec<Uuid> = prepared
        .iter()
        .zip(&results)
        .filter(|(item, _)| is_verified && approval::is_approved_by_statement(desk, user, item))
        .filter_map(|(item, result)| match result {
            SubmitResult::Created => Some(item.submission.id),
            SubmitResult::Duplicate(id) => Some(*id),
            SubmitResult::Conflict(_) => None,
        })
        .collect();
    if !verified.is_empty() {
        retry_while_unavailable(SUBMISSION_TIMEOUT, || {
            ledger.apply_bulk_action(
                &verified,
                actor,
                &RequestAction::Approve,
                RequestState::AwaitingApproval,
            )
        })
        .await?;
        desk.notifier.notify();
    }
    Ok(results)
}

fn redirect_to_receipt(id: Uuid, duplicate: Option<Uuid>) -> Response {
    let query = duplicate.map(|other| format!("?duplicate={other}"));
    let location = format!("/filed/{id}{}", query.unwrap_or_default());
    (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response()
}

fn purpose_options(form: &SubmissionForm) -> Vec<FormOption> {
    let options = OptOutPurpose::ALL.map(|purpose| {
        let is_selected = form.purposes.iter().any(|name| name == purpose.as_str());
        FormOption::new(
            purpose.as_str(),
            ui_text::purposes_label(&[purpose]),
            is_selected,
        )
    });
    options.into()
}

fn render_form(
    desk: &Desk,
    user: &User,
    headers: &HeaderMap,
    form: &SubmissionForm,
    alert: Option<&str>,
    errors: &[FieldError],
) -> Response {
    let option = |value: String, label: &str, selected: &str| {
        let is_selected = value == selected;
        FormOption::new(value, label, is_selected)
    };
    let kinds = [
        PrivacyRequestKind::Deletion,
        PrivacyRequestKind::Access,
        PrivacyRequestKind::Correction,
        PrivacyRequestKind::OptOut,
    ];
    let channels = [
        Channel::Operator,
        Channel::Agent,
        Channel::Api,
        Channel::Registry,
    ];
    let regimes = desk
        .workflow
        .regimes
        .iter()
        .filter(|_| desk.workflow.regimes.len() > 1);
    let (targets, resolution) = (&desk.workflow.targets, desk.workflow.resolve.as_ref());
    let identifier_fields = desk.identifiers.iter().map(|identifier| {
        let name = format!("{IDENTIFIER_FIELD_PREFIX}{identifier}");
        let requiring = targets.iter().filter(|t| {
            t.system
                .requirements()
                .with_resolution(resolution)
                .requires(identifier)
        });
        let required_by: Vec<&str> = requiring.map(|t| t.name.as_str()).collect();
        IdentifierField {
            error: errors
                .iter()
                .find(|error| error.field == name)
                .map(|error| error.message.clone()),
            value: form
                .identifiers
                .get(identifier)
                .cloned()
                .unwrap_or_default(),
            label: desk.identifier_labels.label(identifier),
            required_by: required_by.join(", "),
            name,
        }
    });
    let can_be_incomplete = targets.iter().any(|target| {
        let requirements = target.system.requirements().with_resolution(resolution);
        let mut identifiers = desk.identifiers.iter();
        identifiers.any(|only| requirements.missing(|name| name == only).is_some())
    });
    let body = SubmitPage {
        alert: alert.map(str::to_owned),
        errors,
        idempotency_key: &form.idempotency_key,
        appeal_of: form.appeal_of,
        kinds: kinds
            .map(|kind| option(to_wire_name(&kind), ui_text::kind_label(kind), &form.kind))
            .into(),
        purposes: purpose_options(form),
        laws: regimes
            .map(|law| option(to_wire_name(law), rules(*law).title, &form.law))
            .collect(),
        received: &form.received,
        channels: channels
            .map(|channel| {
                option(
                    to_wire_name(&channel),
                    ui_text::channel_label(channel),
                    &form.channel,
                )
            })
            .into(),
        identifiers: identifier_fields.collect(),
        incomplete: can_be_incomplete.then_some(form.incomplete),
        verified: approval::offers_statement(desk, user).then_some(form.verified),
        contact: desk.workflow.mail.as_ref().map(|_| form.contact.as_str()),
        message: &form.message,
        max_message_chars: MAX_MESSAGE_CHARS,
    };
    let page = Page {
        title: form.appeal_of.map_or("New request", |_| "Record an appeal"),
        tab: Some(Tab::File),
        user,
        freshness: Freshness::now(),
        has_personal_data: true,
    };
    page.respond(desk, headers, &body)
}

/// The confirmation page, with the reference for the requester and the deadline.
#[derive(Template)]
#[template(path = "filed.html")]
struct ReceiptPage {
    id: Uuid,
    due: DueDate,
    acknowledge_by: Option<DisplayTime>,
    needs_approval: bool,
    /// Whether the user could give that approval.
    may_approve: bool,
    can_view_request: bool,
    duplicate: Option<Uuid>,
}

#[derive(Deserialize)]
pub(super) struct ReceiptParams {
    /// An open request of the same type for the same data subject.
    duplicate: Option<Uuid>,
}

pub(super) async fn receipt_page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<String>,
    params: Result<Query<ReceiptParams>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let Ok(id) = id.parse::<Uuid>() else {
        return request_not_found();
    };
    let details = match read_new_request(&desk, id).await {
        Ok(Some(details)) => details,
        Ok(None) => return request_not_found(),
        Err(e) => return ledger_unavailable(&e),
    };
    // Without the verb `get`, users can see only the requests that they submitted.
    if !user.permissions.get
        && audit_events::find_submission(&user.name, &details.history).is_none()
    {
        return forbidden(&desk, &user, "get");
    }
    let view = details.view;
    let context = DeadlineContext {
        kind: view.kind,
        regimes: &view.regimes,
        received_at: view.received_at,
        extended: view.extended_to.is_some(),
    };
    let body = ReceiptPage {
        id,
        due: context.due_date(view.deadline(), Timestamp::now()),
        acknowledge_by: view
            .acknowledge_by
            .filter(|_| view.notices.is_empty())
            .map(DisplayTime::from),
        needs_approval: view.state == RequestState::AwaitingApproval,
        may_approve: user.permissions.approve
            && !audit_events::needs_second_approver(&user.name, &details.history)
            && !view
                .appeal
                .original_deciders
                .contains(&audit_events::actor_id(&user.name)),
        can_view_request: user.permissions.get,
        duplicate: params.ok().and_then(|Query(params)| params.duplicate),
    };
    let page = Page {
        title: &format!("Request {} submitted", short_reference(id)),
        tab: Some(Tab::File),
        user: &user,
        freshness: Freshness::now(),
        has_personal_data: false,
    };
    page.respond(&desk, &headers, &body)
}

/// Reads a request that was just committed on the primary, retrying while the standby that responds
/// lacks it.
async fn read_new_request(desk: &Desk, id: Uuid) -> Result<Option<RequestDetails>, LedgerError> {
    for _ in 1..MAX_READ_ATTEMPTS {
        if let Some(details) = desk.reader.get_request(id).await?.value {
            return Ok(Some(details));
        }
        sleep(READ_RETRY_INTERVAL).await;
    }
    Ok(desk.reader.get_request(id).await?.value)
}
