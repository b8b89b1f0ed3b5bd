//! Lists the users who have reached the hourly limit of data subject lookups, and lets a team lead
//! reset a limit.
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

use super::act::{LEDGER, see};
use super::notice::Notice;
use super::{Guest, Page, Truth, away, forbidden, misread};
use crate::deeds;
use crate::state::Desk;

struct Line {
    name: String,
    /// The user's name in the audit log.
    user: String,
    own: bool,
}

#[derive(Template)]
#[template(path = "looks.html")]
struct Body {
    lines: Vec<Line>,
}

#[derive(Deserialize)]
pub(super) struct Sent {
    user: String,
}

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    headers: HeaderMap,
) -> Response {
    if !visitor.may.approve {
        return forbidden(&desk, &visitor, "approve");
    }
    let stopped = match desk.writing.rate_limited_users().await {
        Ok(stopped) => stopped,
        Err(e) => return away(&e),
    };
    let line = |user: String| Line {
        name: deeds::name(&user).to_owned(),
        own: user == deeds::recorded(&visitor.user),
        user,
    };
    let body = Body {
        lines: stopped.into_iter().map(line).collect(),
    };
    let page = Page {
        title: "Lookup limits",
        tab: None,
        visitor: &visitor,
        truth: Truth::now(),
        secret: false,
    };
    page.answer(&desk, &headers, &body)
}

pub(super) async fn permit(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    form: Result<Form<Sent>, FormRejection>,
) -> Response {
    if !visitor.may.approve {
        return forbidden(&desk, &visitor, "approve");
    }
    let Ok(Form(sent)) = form else {
        return misread("/looks");
    };
    let who = deeds::recorded(&visitor.user);
    let (ledger, user, who) = (&desk.writing, &*sent.user, &*who);
    match retry_while_unavailable(LEDGER, || ledger.reset_access_limit(user, who)).await {
        // If nothing changed, the user is no longer limited, and the page shows that.
        Ok(_) => see("/looks"),
        Err(e) => away(&e),
    }
}

/// Returns the page for a user who has reached the limit.
pub(super) fn stopped() -> Response {
    Notice::new("Lookup limit reached")
        .says("You have looked up 500 data subjects in the past hour, which is the limit per user. Try again later, or send the \
            link below to a team lead, who can reset your limit.")
        .link("/looks", "Manage lookup limits")
        .link("/", "Go to tasks")
        .answer(StatusCode::TOO_MANY_REQUESTS)
}
