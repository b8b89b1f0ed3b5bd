//! The form with which staff deny a deletion request at some of its targets.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use axum::{Extension, Form};
use domicile_ledger::exceptions::Exception;
use domicile_requests::model::PrivacyRequestKind;
use domicile_requests::view::{RequestView, StepState};

use super::casework::change_request;
use super::form_values::field_values;
use super::{UserExtension, forbidden};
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
    let exception = Exception {
        targets: field_values(&fields, "target")
            .into_iter()
            .map(str::to_owned)
            .collect(),
        section: field_values(&fields, "provision").concat(),
        reason: field_values(&fields, "purpose").concat(),
    };
    let workflow = &desk.workflow;
    change_request(&desk, &user, &id, |session, id| async move {
        session.record_exception(id, &exception, workflow).await
    })
    .await
}
