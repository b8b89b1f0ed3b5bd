//! Finds a privacy request in the desk by its reference: the full request ID from a letter, or the
//! ID's last 12 hexadecimal digits, which lists show.

use std::sync::Arc;

use askama::Template;
use axum::extract::rejection::{FormRejection, QueryRejection};
use axum::extract::{Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use axum::{Extension, Form};
use domicile_ledger::LedgerError;
use domicile_ledger::desk::RequestRow;
use serde::Deserialize;
use tracing::warn;
use uuid::Uuid;

use super::subject_search::SearchResultRow;
use super::{
    Freshness, PAGE_SIZE, Page, UserExtension, forbidden, ledger_unavailable, redirect,
    request_not_found,
};
use crate::state::Desk;
use crate::ui_text::short_reference;

/// Shows "Request not found", or "Permission denied" to a user without the verb `get`.
const NOT_FOUND_URL: &str = "/requests/unknown";

#[derive(Debug, PartialEq, Eq)]
enum Reference {
    Full(Uuid),
    /// The last 12 hexadecimal digits of an ID, in lowercase.
    Short(String),
}

impl Reference {
    /// Ignores case, spacing and punctuation, which vary when a reference is dictated or copied
    /// from a letter.
    fn parse(text: &str) -> Option<Self> {
        let digits = text.replace(|c: char| !c.is_alphanumeric(), "");
        if digits.len() == 12 && digits.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Some(Self::Short(digits.to_ascii_lowercase()));
        }
        digits.parse().ok().map(Self::Full)
    }
}

#[derive(Deserialize)]
pub(super) struct SearchForm {
    reference: String,
}

#[derive(Deserialize)]
pub(super) struct MatchesParams {
    /// One of the requests that share a short reference.
    like: Option<Uuid>,
    /// Present if the search failed.
    failed: Option<String>,
}

#[derive(Template)]
#[template(path = "reference_matches.html")]
struct MatchesPage {
    reference: String,
    results: Vec<SearchResultRow>,
}

/// Handles the search form. Always redirects, and never to a URL that contains the input: a user
/// may type a data subject's identifier by mistake, and browsers store both URLs and the form data
/// of the page that they show.
pub(super) async fn search(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    form: Result<Form<SearchForm>, FormRejection>,
) -> Response {
    let reference = form
        .ok()
        .and_then(|Form(form)| Reference::parse(&form.reference));
    let suffix = match reference {
        Some(Reference::Full(id)) => return redirect(&format!("/requests/{id}")),
        Some(Reference::Short(suffix)) if user.permissions.get => suffix,
        _ => return redirect(NOT_FOUND_URL),
    };
    match find_requests(&desk, &suffix).await.as_deref() {
        Ok([]) => redirect(NOT_FOUND_URL),
        Ok([only]) => redirect(&format!("/requests/{}", only.id)),
        Ok([first, ..]) => redirect(&format!("/find/reference?like={}", first.id)),
        Err(error) => {
            warn!(%error, "failed to search for a short reference");
            redirect("/find/reference?failed=1")
        }
    }
}

/// Lists the requests that share a short reference.
pub(super) async fn matches_page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    params: Result<Query<MatchesParams>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    if !user.permissions.get {
        return forbidden(&desk, &user, "get");
    }
    let Ok(Query(params)) = params else {
        return request_not_found();
    };
    if params.failed.is_some() {
        return ledger_unavailable(&LedgerError::Unavailable("the search by reference failed"));
    }
    let Some(reference) = params.like.map(short_reference) else {
        return request_not_found();
    };
    let results = match find_requests(&desk, &reference).await {
        Ok(entries) if entries.is_empty() => return request_not_found(),
        Ok(entries) => entries.iter().map(SearchResultRow::from).collect(),
        Err(e) => return ledger_unavailable(&e),
    };
    let page = Page {
        title: "Search results",
        tab: None,
        user: &user,
        freshness: Freshness::now(),
        has_personal_data: false,
    };
    page.respond(&desk, &headers, &MatchesPage { reference, results })
}

async fn find_requests(desk: &Desk, suffix: &str) -> Result<Vec<RequestRow>, LedgerError> {
    // Slow queries run one at a time, so that they cannot occupy the connections that user actions
    // need.
    let _permit = desk.slow_query_permits.acquire().await;
    desk.writer.find_by_id_suffix(suffix, PAGE_SIZE).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_and_short_references_are_parsed() {
        let id = "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11";
        assert_eq!(
            Reference::parse(id),
            Some(Reference::Full(id.parse().unwrap()))
        );
        assert_eq!(
            Reference::parse(" 2F7F 6A1F-3C11."),
            Some(Reference::Short(short_reference(id.parse().unwrap())))
        );
        for invalid in ["", "2f7f6a1f3c1", "2f7f6a1f3c1g", "ada@example.com"] {
            assert_eq!(Reference::parse(invalid), None, "{invalid}");
        }
    }
}
