//! Lists the users who have reached the hourly limit of lookups, and lets a team lead (a user with
//! the RBAC verb `approve`) reset a limit. A lookup views a data subject's identifiers or searches
//! by one. The route calls lookups `looks`.
//!
//! Users cannot reset their own limit.

use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::extract::rejection::FormRejection;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use axum::{Extension, Form};
use domicile_ledger::retry_while_unavailable;
use serde::Deserialize;

use super::notice::Notice;
use super::{
    Freshness, LEDGER_TIMEOUT, Page, UserExtension, bad_request, forbidden, ledger_unavailable,
    redirect,
};
use crate::audit_events;
use crate::state::Desk;

struct LimitedUser {
    name: String,
    /// The user's name in the audit log.
    actor_id: String,
    is_current_user: bool,
}

#[derive(Template)]
#[template(path = "looks.html")]
struct LookupLimitsPage {
    users: Vec<LimitedUser>,
}

#[derive(Deserialize)]
pub(super) struct ResetLimitForm {
    user: String,
}

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    headers: HeaderMap,
) -> Response {
    if !user.permissions.approve {
        return forbidden(&desk, &user, "approve");
    }
    let limited = match desk.writer.rate_limited_users().await {
        Ok(limited) => limited,
        Err(e) => return ledger_unavailable(&e),
    };
    let to_row = |actor_id: String| LimitedUser {
        name: audit_events::display_name(&actor_id).to_owned(),
        is_current_user: actor_id == audit_events::actor_id(&user.name),
        actor_id,
    };
    let body = LookupLimitsPage {
        users: limited.into_iter().map(to_row).collect(),
    };
    let page = Page {
        title: "Lookup limits",
        tab: None,
        user: &user,
        freshness: Freshness::now(),
        has_personal_data: false,
    };
    page.respond(&desk, &headers, &body)
}

pub(super) async fn reset_limit(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    form: Result<Form<ResetLimitForm>, FormRejection>,
) -> Response {
    if !user.permissions.approve {
        return forbidden(&desk, &user, "approve");
    }
    let Ok(Form(input)) = form else {
        return bad_request("/looks");
    };
    let actor = audit_events::actor_id(&user.name);
    let (ledger, limited_user, actor) = (&desk.writer, &*input.user, &*actor);
    match retry_while_unavailable(LEDGER_TIMEOUT, || {
        ledger.reset_access_limit(limited_user, actor)
    })
    .await
    {
        // If nothing changed, the user is no longer limited, and the page shows that.
        Ok(_) => redirect("/looks"),
        Err(e) => ledger_unavailable(&e),
    }
}

/// Returns the page for a user who has reached the limit.
pub(super) fn limit_reached() -> Response {
    Notice::new("Lookup limit reached")
        .paragraph("You have looked up 500 data subjects in the past hour, which is the limit per user. Try again later, or send the \
            link below to a team lead, who can reset your limit.")
        .link("/looks", "Manage lookup limits")
        .link("/", "Go to tasks")
        .respond(StatusCode::TOO_MANY_REQUESTS)
}
