//! The forms on the page of a privacy request with which staff assign it, add notes, enter the
//! values of a correction and complete its manual tasks, and the handlers of the first three.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Form};
use domicile_api::rights_targets::ManualTarget;
use domicile_ledger::case_files::CaseFile;
use domicile_ledger::casework::{Casework, CaseworkError};
use domicile_ledger::desk::RequestDetails;
use domicile_requests::model::PrivacyRequestKind;
use tracing::warn;
use uuid::Uuid;

use super::notice::Notice;
use super::subject_data::load_keyring;
use super::{UserExtension, forbidden, lookup_limits, redirect_after_action, request_not_found};
use crate::audit_events::{actor_id, display_name};
use crate::dates::format_timestamp;
use crate::state::Desk;
use crate::ui_text::capitalize;
use crate::user::User;

/// The values of `casework.html`.
pub(super) struct CaseworkForms {
    pub(super) can_update: bool,
    pub(super) user_name: String,
    pub(super) assignee: Option<String>,
    pub(super) note_count: u32,
    /// The denied requests whose notes the user can read here, each with its button's label.
    pub(super) denial_notes: Vec<(Uuid, &'static str)>,
    pub(super) accepts_correction: bool,
    /// Whether a target has yet to receive the corrected values.
    pub(super) awaits_values: bool,
    pub(super) is_access: bool,
    /// The manual targets with an open task, by name.
    pub(super) tasks: BTreeMap<String, ManualTarget>,
    pub(super) has_unpaired_task: bool,
}

impl CaseworkForms {
    pub(super) fn new(desk: &Desk, details: &RequestDetails, user: &User) -> Self {
        let view = &details.view;
        let is_open = !view.state.is_terminal();
        let steps = view
            .steps
            .iter()
            .filter(|step| is_open && step.is_open_task());
        let tasks = steps.filter_map(|step| {
            let target = desk.workflow.manual_target(&step.target)?;
            Some((step.target.clone(), target.clone()))
        });
        let work = || view.steps.iter().filter(|step| !step.is_resolution());
        let is_sent = work().next().is_some() && work().all(|step| step.outcome.is_some());
        let own = details
            .has_denial_notes
            .then_some((view.id, "Show notes on the denial"));
        let original = view
            .appeal
            .original
            .filter(|_| details.original_has_notes)
            .map(|id| (id, "Show notes on the original denial"));
        Self {
            denial_notes: own
                .into_iter()
                .chain(original)
                .filter(|_| user.permissions.identify)
                .collect(),
            can_update: is_open && user.permissions.update,
            user_name: display_name(&user.name).to_owned(),
            assignee: view.assignee.clone(),
            note_count: view.note_count,
            accepts_correction: details.accepts_correction,
            awaits_values: details.accepts_correction && !is_sent,
            is_access: view.kind == PrivacyRequestKind::Access,
            tasks: tasks.collect(),
            has_unpaired_task: false,
        }
    }

    /// Removes the tasks whose identifiers could select another person.
    pub(super) fn withhold_unpaired_tasks(&mut self, file: &CaseFile) {
        let count = self.tasks.len();
        self.tasks
            .retain(|_, target| file.identifiers(&target.identifiers).is_some());
        self.has_unpaired_task = self.tasks.len() < count;
    }
}

/// Returns a session in the name of `user`, whom the caller has authorized.
pub(super) fn open_session(
    desk: &Desk,
    user: &User,
    back_url: &str,
) -> Result<Casework, Box<Response>> {
    Ok(Casework {
        ledger: desk.writer.clone(),
        keyring: load_keyring(desk, back_url)?,
        actor: actor_id(&user.name),
    })
}

pub(super) fn error_page(error: &CaseworkError, back_url: &str) -> Response {
    let unchanged = Notice::new("No changes were made").paragraph(capitalize(&format!("{error}.")));
    let (notice, status) = match error {
        CaseworkError::NotFound => return request_not_found(),
        CaseworkError::RateLimited => return lookup_limits::limit_reached(),
        CaseworkError::Invalid { .. } => (unchanged, StatusCode::BAD_REQUEST),
        CaseworkError::Conflict(_) => (unchanged, StatusCode::CONFLICT),
        CaseworkError::Crypto(_) | CaseworkError::Ledger(_) => {
            warn!(%error, "failed to confirm an action on a request");
            let notice = Notice::new("The action could not be confirmed")
                .paragraph(capitalize(&format!("{error}.")))
                .paragraph("Go back and try again. The action is never applied twice.");
            (notice, StatusCode::SERVICE_UNAVAILABLE)
        }
    };
    notice.link(back_url, "Back").respond(status)
}

/// Applies `change` to the request `id` for an authorized user, and returns to the request's page.
pub(super) async fn change_request<F: Future<Output = Result<(), CaseworkError>>>(
    desk: &Desk,
    user: &User,
    id: &str,
    change: impl FnOnce(Casework, Uuid) -> F,
) -> Response {
    let Ok(id) = id.parse::<Uuid>() else {
        return request_not_found();
    };
    let back_url = format!("/requests/{id}");
    let session = match open_session(desk, user, &back_url) {
        Ok(session) => session,
        Err(rejection) => return *rejection,
    };
    match change(session, id).await {
        Ok(()) => redirect_after_action(id),
        Err(error) => error_page(&error, &back_url),
    }
}

/// Handles `POST /requests/{id}/casework`. Each form has one field, whose name selects the action.
pub(super) async fn update(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    if !user.permissions.update {
        return forbidden(&desk, &user, "update");
    }
    let (name, value) = fields.into_iter().next().unwrap_or_default();
    let notifier = &desk.notifier;
    change_request(&desk, &user, &id, |session, id| async move {
        match (&*name, value.trim()) {
            ("assignee", "") => session.assign(id, None).await,
            ("assignee", assignee) => session.assign(id, Some(assignee)).await,
            ("note", text) => session.add_note(id, text).await,
            ("values", _) => {
                let values = domicile_ledger::corrections::parse_correction(&value)?;
                session.enter_correction(id, &values).await?;
                notifier.notify();
                Ok(())
            }
            _ => Err(CaseworkError::invalid("form", "reload the page")),
        }
    })
    .await
}

/// Handles `POST /requests/{id}/notes`. A POST, because the access is written to the audit log.
pub(super) async fn show_notes(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<String>,
) -> Response {
    if !user.permissions.identify {
        return forbidden(&desk, &user, "identify");
    }
    let Ok(id) = id.parse::<Uuid>() else {
        return request_not_found();
    };
    let back_url = format!("/requests/{id}");
    let session = match open_session(&desk, &user, &back_url) {
        Ok(session) => session,
        Err(rejection) => return *rejection,
    };
    let file = match session.read_case_files(&[id]).await {
        Ok(mut files) => files.remove(&id),
        Err(error) => return error_page(&error, &back_url),
    };
    let page = Notice::new("Notes").link(back_url, "View the request");
    let Some(file) = file else {
        return page
            .paragraph("The notes are no longer stored.")
            .respond(StatusCode::GONE);
    };
    let notes = file.notes.iter().map(|note| {
        let (author, time) = (display_name(&note.by), format_timestamp(note.at));
        format!("{author}, {time}: {}", note.text)
    });
    notes.fold(page, Notice::paragraph).respond(StatusCode::OK)
}
