//! The pages on which staff list, place, review and release legal holds. They read only from the
//! ledger's primary, and show a data subject's identifiers only on request.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use axum::{Extension, Form};
use domicile_gateway::api::legal_holds::parse_hold;
use domicile_ledger::casework::{Casework, CaseworkError};
use domicile_ledger::legal_holds::{HoldView, today};
use domicile_requests::model::Identifiers;
use jiff::civil::Date;
use serde::Deserialize;
use serde_json::json;
use uuid::Uuid;

use super::casework::{error_page, open_session};
use super::form_values::{field_values, identifier_values};
use super::notice::Notice;
use super::{Freshness, Page, Tab, UserExtension, forbidden, redirect};
use crate::state::Desk;
use crate::user::User;
use crate::{audit_events, dates, ui_text};

const LIST_URL: &str = "/holds";

#[derive(Template)]
#[template(path = "legal_holds.html")]
struct ListPage {
    holds: Vec<HoldView>,
    next: Option<Uuid>,
    today: Date,
}

#[derive(Template)]
#[template(path = "legal_hold.html")]
struct HoldPage {
    hold: HoldView,
    may_identify: bool,
    identifiers: Option<Identifiers>,
    today: Date,
}

#[derive(Template)]
#[template(path = "new_hold.html")]
struct FormPage<'a> {
    desk: &'a Desk,
    idempotency_key: Uuid,
    today: Date,
}

#[derive(Deserialize)]
pub(super) struct ListParams {
    after: Option<Uuid>,
}

/// Authorizes the user, and converts the errors of `handle` to pages.
async fn with_session<F>(desk: &Desk, user: &User, handle: impl FnOnce(Casework) -> F) -> Response
where
    F: Future<Output = Result<Response, CaseworkError>>,
{
    if !user.permissions.hold {
        return forbidden(desk, user, "hold");
    }
    let session = match open_session(desk, user, LIST_URL) {
        Ok(session) => session,
        Err(rejection) => return *rejection,
    };
    handle(session).await.unwrap_or_else(|error| match error {
        CaseworkError::NotFound => Notice::new("Legal hold not found")
            .link(LIST_URL, "Back")
            .respond(StatusCode::NOT_FOUND),
        error => error_page(&error, LIST_URL),
    })
}

fn render(desk: &Desk, user: &User, title: &str, body: &impl Template) -> Response {
    // A case reference may name a person.
    let page = Page {
        title,
        tab: Some(Tab::Holds),
        user,
        freshness: Freshness::now(),
        has_personal_data: true,
    };
    page.respond(desk, &HeaderMap::new(), body)
}

/// Handles `GET /holds`.
pub(super) async fn list_page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Query(params): Query<ListParams>,
) -> Response {
    let (desk, user) = (&*desk, &user);
    with_session(desk, user, |session| async move {
        let (holds, next) = session.list_holds(params.after).await?;
        Ok(render(
            desk,
            user,
            "Legal holds",
            &ListPage {
                holds,
                next,
                today: today(),
            },
        ))
    })
    .await
}

/// Handles `GET /holds/new`.
pub(super) async fn form_page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
) -> Response {
    if !user.permissions.hold {
        return forbidden(&desk, &user, "hold");
    }
    render(
        &desk,
        &user,
        "New legal hold",
        &FormPage {
            desk: &desk,
            idempotency_key: Uuid::now_v7(),
            today: today(),
        },
    )
}

/// Handles `POST /holds/new`.
pub(super) async fn place(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    let field = |name| field_values(&fields, name).first().copied();
    let identifiers = identifier_values(&fields, &desk.workflow.identifiers);
    let body = json!({
        "identifiers": identifiers, "basis": field("basis"), "reference": field("reference"), "reviewBy": field("reviewBy"),
        "targets": field_values(&fields, "target"), "incomplete": field("incomplete").is_some(),
    });
    let workflow = &desk.workflow;
    let hold = parse_hold(body, field("key"), workflow)
        .map_err(|problem| CaseworkError::invalid("form", problem.detail));
    with_session(&desk, &user, |session| async move {
        let id = session.place_hold(&hold?, workflow).await?;
        Ok(redirect(&format!("{LIST_URL}/{id}")))
    })
    .await
}

/// Handles `GET /holds/{id}`.
pub(super) async fn hold_page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<String>,
) -> Response {
    let (desk, user) = (&*desk, &user);
    with_session(desk, user, |session| async move {
        let id = id.parse().map_err(|_| CaseworkError::NotFound)?;
        Ok(render_hold(desk, user, session.get_hold(id).await?, None))
    })
    .await
}

fn render_hold(
    desk: &Desk,
    user: &User,
    hold: HoldView,
    identifiers: Option<Identifiers>,
) -> Response {
    let page = HoldPage {
        hold,
        may_identify: user.permissions.identify,
        identifiers,
        today: today(),
    };
    render(desk, user, "Legal hold", &page)
}

/// Handles `POST /holds/{id}`. Each form has one field, whose name selects the action.
pub(super) async fn update(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    let (notifier, desk, user) = (&desk.notifier, &*desk, &user);
    with_session(desk, user, |session| async move {
        let id = id.parse().map_err(|_| CaseworkError::NotFound)?;
        let (name, value) = fields.into_iter().next().unwrap_or_default();
        match (&*name, value.parse().ok()) {
            ("reviewBy", Some(date)) => session.review_hold(id, Some(date)).await?,
            ("reveal", _) if !user.permissions.identify => {
                return Ok(forbidden(desk, user, "identify"));
            }
            ("reveal", _) => {
                let identifiers = session.reveal_hold(id).await?;
                return Ok(render_hold(
                    desk,
                    user,
                    session.get_hold(id).await?,
                    Some(identifiers),
                ));
            }
            ("decision", _) => session.decide_retention(id, &value).await?,
            ("release", _) => session.release_hold(id).await.map(|()| notifier.notify())?,
            _ => {
                return Err(CaseworkError::invalid(
                    "form",
                    "enter the date of the next review, or confirm the release",
                ));
            }
        }
        Ok(redirect(&format!("{LIST_URL}/{id}")))
    })
    .await
}
