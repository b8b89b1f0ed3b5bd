//! Handles the form with which staff select the data subject's accounts among those that identity
//! resolution found.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use axum::{Extension, Form};
use domicile_ledger::casework::CaseworkError;

use super::casework::change_request;
use super::{UserExtension, forbidden};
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
    let remedy =
        "either select at least one account, or state that none belongs to the data subject";
    let positions = parse_positions(&fields).ok_or(CaseworkError::invalid("selection", remedy));
    let notifier = &desk.notifier;
    change_request(&desk, &user, &id, |session, id| async move {
        session.select_accounts(id, &positions?).await?;
        notifier.notify();
        Ok(())
    })
    .await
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
