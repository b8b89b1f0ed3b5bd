//! The form with which staff record a consent that arrived outside the application, such as by letter.

use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use axum::{Extension, Form};
use domicile_api::rights_targets::OptOutPurpose;
use domicile_gateway::problem::Problem;
use domicile_gateway::validate::LookupKeyParser;
use domicile_ledger::casework::{Casework, CaseworkError};
use domicile_ledger::legal_holds::today;
use domicile_ledger::retry_while_unavailable;
use domicile_ledger::suppression::{Consent, OptInOutcome};
use jiff::Timestamp;
use jiff::civil::Date;
use serde_json::json;

use super::casework::{error_page, open_session};
use super::form_values::{field_values, from_wire_name, identifier_values};
use super::notice::Notice;
use super::{FormOption, Freshness, LEDGER_TIMEOUT, Page, Tab, UserExtension, forbidden, redirect};
use crate::state::Desk;
use crate::ui_text::purposes_label;

const FORM_URL: &str = "/opt-in";

#[derive(Template)]
#[template(path = "opt_in.html")]
struct FormPage<'a> {
    desk: &'a Desk,
    purposes: Vec<FormOption>,
    today: Date,
}

/// Handles `GET /opt-in`.
pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    headers: HeaderMap,
) -> Response {
    if !user.permissions.update {
        return forbidden(&desk, &user, "update");
    }
    let page = Page {
        title: "Record an opt-in",
        tab: Some(Tab::File),
        user: &user,
        freshness: Freshness::now(),
        has_personal_data: false,
    };
    let purposes = OptOutPurpose::ALL
        .map(|purpose| FormOption::new(purpose.as_str(), purposes_label(&[purpose]), false));
    let body = FormPage {
        desk: &desk,
        purposes: purposes.into(),
        today: today(),
    };
    page.respond(&desk, &headers, &body)
}

/// Handles `POST /opt-in`. It redirects, because browsers store the form data of the page that they display.
pub(super) async fn record(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    if !user.permissions.update {
        return forbidden(&desk, &user, "update");
    }
    let Casework {
        ledger,
        keyring,
        actor,
    } = match open_session(&desk, &user, FORM_URL) {
        Ok(session) => session,
        Err(rejection) => return *rejection,
    };
    let consent = match parse_consent(&desk, &fields) {
        Ok(consent) => consent,
        Err(error) => return error_page(&error, FORM_URL),
    };
    let outcome =
        retry_while_unavailable(LEDGER_TIMEOUT, || ledger.opt_in(&keyring, &consent, &actor));
    let error = match outcome.await {
        Ok(OptInOutcome::Lifted) => return redirect("/opt-in/recorded"),
        Ok(OptInOutcome::Unlisted) => CaseworkError::Conflict(
            "these identifiers have no opt-out for the selected purposes: either one is misspelled, or the opt-in is already recorded \
             and only the flags in your systems remain to be reset",
        ),
        Ok(OptInOutcome::Newer) => CaseworkError::Conflict(
            "the data subject opted out later, so a new consent is required; if both were on one day, enter the time of the consent",
        ),
        Ok(OptInOutcome::Pending) => CaseworkError::Conflict(
            "an opt-out of this data subject is still open; close or withdraw it first",
        ),
        Err(error) => error.into(),
    };
    error_page(&error, FORM_URL)
}

/// Handles `GET /opt-in/recorded`.
pub(super) async fn confirmation() -> Response {
    Notice::new("Opt-in recorded")
        .paragraph("The selected purposes are not suppressed for the identifiers that you entered.")
        .paragraph("No system was changed. Reset the opt-out flags in your systems.")
        .link("/", "Go to tasks")
        .respond(StatusCode::OK)
}

fn parse_consent(desk: &Desk, fields: &[(String, String)]) -> Result<Consent, CaseworkError> {
    let identifiers = json!(identifier_values(fields, &desk.workflow.identifiers));
    let mut faults = Vec::new();
    let keys = LookupKeyParser::new(&desk.workflow)
        .parse(identifiers, "/identifiers".to_owned(), &mut faults)
        .filter(|_| faults.is_empty());
    let purposes: Option<Vec<_>> = field_values(fields, "purpose")
        .into_iter()
        .map(from_wire_name)
        .collect();
    // Without a time, an opt-out of the same day prevails.
    let time = field_values(fields, "time").concat();
    let time = if time.is_empty() { "00:00" } else { &time };
    let given_at = format!("{}T{time}Z", field_values(fields, "date").concat())
        .parse()
        .ok();
    Ok(Consent {
        keys: keys
            .ok_or_else(|| CaseworkError::invalid("form", Problem::from_faults(faults).detail))?,
        purposes: purposes
            .filter(|purposes| !purposes.is_empty())
            .ok_or_else(|| CaseworkError::invalid("purposes", "select at least one"))?,
        given_at: given_at
            .filter(|at| (Timestamp::UNIX_EPOCH..=Timestamp::now()).contains(at))
            .ok_or_else(|| CaseworkError::invalid("date", "enter a date and time in the past"))?,
    })
}
