//! Handles the form with which staff select the data subject's accounts among those that identity
//! resolution found.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use axum::{Extension, Form};
use domicile_ledger::casework::CaseworkError;
use uuid::Uuid;

use super::casework::{error_page, open_session};
use super::{UserExtension, forbidden, redirect, request_not_found};
use crate::state::Desk;

/// Handles `POST /requests/{id}/accounts`.
pub(super) async fn select(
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
    let Some(positions) = parse_positions(&fields) else {
        let remedy =
            "either select at least one account, or state that none belongs to the data subject";
        return error_page(&CaseworkError::invalid("selection", remedy), &back_url);
    };
    let session = match open_session(&desk, &user, &back_url) {
        Ok(session) => session,
        Err(rejection) => return *rejection,
    };
    if let Err(error) = session.select_accounts(id, &positions).await {
        return error_page(&error, &back_url);
    }
    desk.notifier.notify();
    redirect(&back_url)
}

/// An empty selection must be explicit, because it cannot be changed.
fn parse_positions(fields: &[(String, String)]) -> Option<BTreeSet<i32>> {
    let accounts = fields.iter().filter(|(name, _)| name == "account");
    match &*Vec::from_iter(accounts.map(|(_, value)| value.as_str())) {
        [] => None,
        ["none"] => Some(BTreeSet::new()),
        values => values.iter().map(|value| value.parse().ok()).collect(),
    }
}
