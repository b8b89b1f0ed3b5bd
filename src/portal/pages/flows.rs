//! Handles the three flows: a request after a code, an opt-out without one, and a download after a code.

use axum::body::Body;
use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use domicile_gateway::delivery::DeliveryTracker;
use domicile_requests::notices::Recipient;
use rand::Rng as _;
use serde_json::{Value, json};

use super::visit::{Visit, session_cookie};
use super::{KINDS, PURPOSES, Screen};
use crate::gateway_client::{Call, Failure};

/// Returns the screen on which the visitor asks for a code.
fn first_screen(visit: &Visit) -> Screen {
    if visit.export.is_some() {
        Screen::Export
    } else {
        Screen::Start
    }
}

/// Shows a form again, or the first screen if the visitor needs a new code.
fn retry(visit: &Visit, screen: Screen, failure: Failure) -> Response {
    let screen = if matches!(failure, Failure::Expired | Failure::ExportGone) {
        first_screen(visit)
    } else {
        screen
    };
    visit.show_failure(screen, failure)
}

/// Redirects, so that the next screen survives a reload. A draft must not be in a URL, so a screen that
/// carries one is shown directly.
fn continue_to(visit: &Visit, screen: Screen) -> Response {
    if !visit.draft().is_empty() {
        return visit.show(screen);
    }
    let delayed = if screen == (Screen::Code { delayed: true }) {
        "&delayed=1"
    } else {
        ""
    };
    Redirect::to(&(visit.url(screen.describe().1) + delayed)).into_response()
}

/// Shows a screen that needs a session, or else the first one.
fn show_with_session(visit: &Visit, screen: Screen) -> Response {
    visit.show(if visit.session.is_some() {
        screen
    } else {
        first_screen(visit)
    })
}

pub(super) async fn start(visit: Visit) -> Response {
    visit.show(first_screen(&visit))
}

pub(super) async fn export_link(Path(id): Path<String>, mut visit: Visit) -> Response {
    visit.export = id.parse().ok();
    match visit.export {
        Some(_) => visit.show(Screen::Export),
        None => (StatusCode::NOT_FOUND, visit.show(Screen::NotFound)).into_response(),
    }
}

pub(super) async fn code_page(visit: Visit) -> Response {
    let screen = Screen::Code {
        delayed: visit.field("delayed") == "1",
    };
    match visit.session {
        Some(_) => visit.show(screen),
        None => retry(&visit, screen, Failure::Expired),
    }
}

pub(super) async fn request_page(visit: Visit) -> Response {
    show_with_session(&visit, Screen::Request)
}

pub(super) async fn download_page(visit: Visit) -> Response {
    show_with_session(&visit, Screen::Download)
}

fn email(visit: &Visit) -> Result<&str, Failure> {
    let address = visit.field("email").trim();
    Recipient::parse(address)
        .map(|_| address)
        .ok_or(Failure::Email)
}

fn regime(visit: &Visit) -> Result<&str, Failure> {
    let regime = visit.field("regime");
    let is_offered = visit.residences().iter().any(|(name, _)| name == regime);
    is_offered.then_some(regime).ok_or(Failure::Regime)
}

pub(super) async fn send_code(mut visit: Visit) -> Response {
    // A new token for each code, so that nobody can plant one.
    let token = hex::encode(rand::rng().random::<[u8; 32]>());
    let cookie = match visit.export {
        Some(id) => session_cookie(&token, &id.to_string()),
        None => {
            visit.address = visit.field("email").trim().to_owned();
            session_cookie(&token, &visit.address)
        }
    };
    visit.session = Some(token);
    let queued = async {
        let (call, body) = match visit.export {
            Some(id) => (
                Call::SendExportCode,
                json!({"request": id, "language": visit.chosen_language()}),
            ),
            None => (
                Call::SendCode,
                json!({"email": email(&visit)?, "language": visit.chosen_language()}),
            ),
        };
        visit.call_for_json(call, &body).await
    };
    match queued.await {
        Ok(queued) => {
            let screen = Screen::Code {
                delayed: queued["delayed"] == true,
            };
            ([(header::SET_COOKIE, cookie)], continue_to(&visit, screen)).into_response()
        }
        Err(failure) => retry(&visit, first_screen(&visit), failure),
    }
}

pub(super) async fn check_code(visit: Visit) -> Response {
    match visit
        .call_for_json(Call::CheckCode, &json!({"code": visit.field("code")}))
        .await
    {
        Ok(session) if session["purpose"] == "export" => continue_to(&visit, Screen::Download),
        Ok(_) => continue_to(&visit, Screen::Request),
        Err(failure) => retry(&visit, Screen::Code { delayed: false }, failure),
    }
}

pub(super) async fn submit_request(visit: Visit) -> Response {
    let stored = async {
        let (regime, kind) = (regime(&visit)?, visit.field("kind"));
        let body = json!({
            "kind": KINDS.contains(&kind).then_some(kind).ok_or(Failure::Kind)?,
            "regime": regime,
            "purposes": (kind == "opt-out").then_some(["processing"]),
            // Browsers count a line break as one character, but send two.
            "message": visit.field("message").replace("\r\n", "\n"),
            "language": visit.chosen_language(),
        });
        visit.call_for_json(Call::Submit, &body).await
    };
    match stored.await {
        // A reload must not send the form again, also once the session has expired.
        Ok(stored) => {
            let reference = stored["id"].as_str().unwrap_or_default();
            Redirect::to(&visit.url(&format!("/submitted/{reference}"))).into_response()
        }
        Err(failure) => retry(&visit, Screen::Request, failure),
    }
}

/// Shows the reference in the URL without looking it up, so the page reveals nothing.
pub(super) async fn submitted_page(Path(reference): Path<String>, visit: Visit) -> Response {
    match reference.parse() {
        Ok(reference) => visit.show(Screen::Submitted { reference }),
        Err(_) => (StatusCode::NOT_FOUND, visit.show(Screen::NotFound)).into_response(),
    }
}

pub(super) async fn opt_out(visit: Visit) -> Response {
    let stored = async {
        let purposes = Vec::from_iter(
            PURPOSES
                .into_iter()
                .filter(|purpose| visit.has_value("purpose", purpose)),
        );
        let body = json!({
            "email": email(&visit)?,
            "regime": regime(&visit)?,
            "purposes": (!purposes.is_empty()).then_some(purposes).ok_or(Failure::Purposes)?,
        });
        visit.call(Call::OptOut, &body).await
    };
    match stored.await {
        Ok(_) => visit.show(Screen::OptedOut),
        Err(failure) => retry(&visit, Screen::OptOut, failure),
    }
}

/// Relays the export at the visitor's pace. An error ends the response without its last chunk, so that
/// the browser reports a failed download.
pub(super) async fn download(visit: Visit) -> Response {
    let archive = match visit.portal.refuses_exports {
        true => {
            tracing::warn!(
                "refused a download: the residency policy does not permit Export in every region of the gateways"
            );
            Err(Failure::Unavailable)
        }
        false => visit.call(Call::Download, &Value::Null).await,
    };
    let archive = match archive {
        Ok(archive) => archive,
        Err(failure) => return retry(&visit, Screen::Download, failure),
    };
    let mut response = Response::default();
    for name in [header::CONTENT_TYPE, header::CONTENT_DISPOSITION] {
        response.headers_mut().extend(
            archive
                .headers()
                .get(&name)
                .map(|value| (name, value.clone())),
        );
    }
    // The server ends a long response unless it makes progress.
    let progress = DeliveryTracker::default();
    response.extensions_mut().insert(progress.clone());
    let next = async |(mut archive, progress): (reqwest::Response, DeliveryTracker)| {
        progress.record_progress();
        reqwest::Result::Ok(
            archive
                .chunk()
                .await?
                .map(|bytes| (bytes, (archive, progress))),
        )
    };
    *response.body_mut() =
        Body::from_stream(futures::stream::try_unfold((archive, progress), next));
    response
}

pub(super) async fn confirm_download(mut visit: Visit) -> Response {
    match visit.call(Call::ConfirmDownload, &Value::Null).await {
        Ok(_) => {
            visit.export = None;
            visit.show(Screen::Closed)
        }
        Err(failure) => retry(&visit, Screen::Download, failure),
    }
}
