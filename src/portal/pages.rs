//! The portal's routes, and what all of its handlers share.
//!
//! Pages work without scripts. No GET changes anything, because mail scanners open links. The only
//! secret, the session's token, is in a cookie. A failed form is shown again with its input.
//!
//! - `visit`: a visitor's language, session and input
//! - `flows`: the handlers

mod flows;
mod visit;

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{StatusCode, header};
use axum::middleware::map_response;
use axum::response::{Html, IntoResponse as _, Response};
use axum::routing::{get, post};
use domicile_gateway::browser_security;
use uuid::Uuid;

use self::visit::Visit;
use crate::Portal;
use crate::gateway_client::Failure;

const MAX_FORM_BYTES: usize = 64 << 10;
const KINDS: [&str; 4] = ["access", "correction", "deletion", "opt-out"];
/// The purposes of an opt-out that need no verification.
const PURPOSES: [&str; 5] = ["sale", "advertising", "profiling", "sensitive", "marketing"];

#[derive(Clone, Debug, PartialEq, Eq)]
enum Screen {
    Start,
    Code { delayed: bool },
    Request,
    Submitted { reference: Uuid },
    OptOut,
    OptedOut,
    Export,
    Download,
    Closed,
    NotFound,
}

impl Screen {
    /// Returns the prefix of the screen's texts, and the path at which a GET shows it or its form.
    fn describe(&self) -> (&'static str, &'static str) {
        match self {
            Self::Start => ("start", "/"),
            Self::Code { .. } => ("code", "/code"),
            Self::Request => ("request", "/request"),
            Self::Submitted { .. } => ("submitted", "/request"),
            Self::OptOut => ("opt-out", "/opt-out"),
            Self::OptedOut => ("opted-out", "/opt-out"),
            Self::Export => ("export", "/"),
            Self::Download => ("download", "/download"),
            Self::Closed => ("closed", "/"),
            Self::NotFound => ("not-found", "/"),
        }
    }
}

#[derive(Template)]
#[template(path = "page.html")]
struct Page<'a> {
    visit: &'a Visit,
    screen: Screen,
    failure: Option<Failure>,
}

impl Page<'_> {
    fn screen_text(&self, suffix: &str) -> &str {
        self.visit
            .text(&format!("{}-{suffix}", self.screen.describe().0))
    }

    /// Returns the attributes that tie a field to the error, if it has caused one.
    fn mark_invalid(&self, failure: Failure) -> &'static str {
        match self.failure == Some(failure) {
            true => r#" aria-invalid="true" aria-errormessage="error""#,
            false => "",
        }
    }
}

impl Visit {
    fn show(&self, screen: Screen) -> Response {
        self.render(screen, None)
    }

    fn show_failure(&self, screen: Screen, failure: Failure) -> Response {
        self.portal.metrics.record_failure(failure);
        (failure.status(), self.render(screen, Some(failure))).into_response()
    }

    fn render(&self, screen: Screen, failure: Option<Failure>) -> Response {
        let page = Page {
            visit: self,
            screen,
            failure,
        }
        .render();
        // Rendering to memory cannot fail.
        page.map(Html)
            .map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
            .into_response()
    }
}

pub fn router(portal: Arc<Portal>) -> Router {
    let not_found = async |visit: Visit| (StatusCode::NOT_FOUND, visit.show(Screen::NotFound));
    Router::new()
        .route("/", get(flows::start).post(flows::send_code))
        .route("/exports/{id}", get(flows::export_link))
        .route("/exports/{id}/", get(flows::export_link))
        .route("/code", get(flows::code_page).post(flows::check_code))
        .route(
            "/request",
            get(flows::request_page).post(flows::submit_request),
        )
        .route("/submitted/{reference}", get(flows::submitted_page))
        .route(
            "/opt-out",
            get(async |visit: Visit| visit.show(Screen::OptOut)).post(flows::opt_out),
        )
        .route("/download", get(flows::download_page).post(flows::download))
        .route("/received", post(flows::confirm_download))
        .route("/style.css", get(stylesheet))
        .route("/logo", get(logo))
        .fallback(not_found)
        .method_not_allowed_fallback(not_found)
        .layer(DefaultBodyLimit::max(MAX_FORM_BYTES))
        .layer(map_response(async |mut response: Response| {
            browser_security::add_headers(response.headers_mut());
            response
        }))
        .with_state(portal)
}

fn asset(media_type: &'static str, body: impl Into<axum::body::Body>) -> Response {
    (
        [
            (header::CONTENT_TYPE, media_type),
            (header::CACHE_CONTROL, "max-age=60"),
        ],
        body.into(),
    )
        .into_response()
}

async fn stylesheet(State(portal): State<Arc<Portal>>) -> Response {
    let style = [
        include_str!("templates/portal.css"),
        &portal.design.borrow().style,
    ]
    .concat();
    asset("text/css; charset=utf-8", style)
}

async fn logo(State(portal): State<Arc<Portal>>) -> Result<Response, StatusCode> {
    let (media_type, image) = portal
        .design
        .borrow()
        .logo
        .clone()
        .ok_or(StatusCode::NOT_FOUND)?;
    Ok(asset(media_type, image))
}
