//! The form with which staff deny a deletion request at some of its targets.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use axum::{Extension, Form};
use domicile_ledger::exceptions::Exception;
use domicile_ledger::model::PrivacyRequestKind;
use domicile_ledger::{RequestView, StepState};
use uuid::Uuid;

use super::casework::{error_page, open_session};
use super::form_values::field_values;
use super::{UserExtension, forbidden, redirect, request_not_found};
use crate::state::Desk;

/// Returns the targets that the form offers.
pub(super) fn eligible_targets(view: &RequestView) -> Vec<String> {
    if view.kind != PrivacyRequestKind::Deletion || view.state.is_terminal() {
        return Vec::new();
    }
    let erasures = view
        .steps
        .iter()
        .filter(|step| !step.is_resolution() && !step.settling && !step.retired);
    let pending =
        erasures.filter(|step| !matches!(step.state, StepState::Done | StepState::Leased));
    pending.map(|step| step.target.clone()).collect()
}

/// Handles `POST /requests/{id}/exceptions`.
pub(super) async fn record(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    if !user.permissions.approve {
        return forbidden(&desk, &user, "approve");
    }
    let Ok(id) = id.parse::<Uuid>() else {
        return request_not_found();
    };
    let back_url = format!("/requests/{id}");
    let session = match open_session(&desk, &user, &back_url) {
        Ok(session) => session,
        Err(rejection) => return *rejection,
    };
    let exception = Exception {
        targets: field_values(&fields, "target")
            .into_iter()
            .map(str::to_owned)
            .collect(),
        section: field_values(&fields, "provision").concat(),
        reason: field_values(&fields, "purpose").concat(),
    };
    match session
        .record_exception(id, &exception, &desk.workflow)
        .await
    {
        Ok(()) => redirect(&back_url),
        Err(error) => error_page(&error, &back_url),
    }
}
