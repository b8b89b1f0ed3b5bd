//! The search page of the desk: finds a data subject's privacy requests by one identifier, such as
//! an email address. The ledger receives only hashes of the value.
//!
//! The search covers the common variants of the value. The form uses POST so that the value never
//! appears in a URL, and the results have a URL of their own. The value is never displayed again.

use std::sync::Arc;

use askama::Template;
use axum::extract::rejection::{FormRejection, QueryRejection};
use axum::extract::{Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use axum::{Extension, Form};
use domicile_ledger::desk::RequestRow;
use domicile_ledger::{LedgerError, retry_while_unavailable};
use domicile_requests::identifier_variants::{
    code_variants, normalize, phone_variants, text_variants, trim, trimmed_text_variants,
};
use serde::Deserialize;
use tracing::warn;
use uuid::Uuid;

use super::subject_data::load_keyring;
use super::tasks::deadline_context;
use super::{
    Freshness, LEDGER_TIMEOUT, Page, Tab, UserExtension, forbidden, ledger_unavailable,
    lookup_limits, redirect,
};
use crate::audit_events;
use crate::dates::format_date;
use crate::state::Desk;
use crate::ui_text::{self, short_reference};

pub(super) struct SearchResultRow {
    pub(super) id: Uuid,
    pub(super) short_reference: String,
    pub(super) received: String,
    pub(super) kind: String,
    pub(super) status: ui_text::Badge,
}

impl From<&RequestRow> for SearchResultRow {
    fn from(entry: &RequestRow) -> Self {
        Self {
            id: entry.id,
            short_reference: short_reference(entry.id),
            received: format_date(deadline_context(entry).receipt_date()),
            kind: ui_text::row_kind_label(entry),
            status: ui_text::status_badge(entry.state, entry.disposition()),
        }
    }
}

#[derive(Template)]
#[template(path = "find.html")]
struct SubjectSearchPage<'a> {
    identifiers: &'a [String],
    identifier_labels: &'a ui_text::IdentifierLabels,
    /// `None` before the first search.
    results: Option<Vec<SearchResultRow>>,
}

#[derive(Deserialize)]
pub(super) struct SubjectSearchForm {
    identifier: String,
    value: String,
}

/// The result of a search: its ID in the ledger, or [`RATE_LIMITED`] or [`LEDGER_UNAVAILABLE`].
#[derive(Deserialize)]
pub(super) struct SearchResultParams {
    #[serde(rename = "look")]
    search_id: Option<String>,
}

const RATE_LIMITED: &str = "many";
const LEDGER_UNAVAILABLE: &str = "away";

/// Handles `GET /find`: shows the form, and the results of the search that the `look` parameter
/// names.
pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    params: Result<Query<SearchResultParams>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    if !user.permissions.identify {
        return forbidden(&desk, &user, "identify");
    }
    // Fail early, before the user enters an identifier.
    if let Err(rejection) = load_keyring(&desk, "/") {
        return *rejection;
    }
    let params = params.ok().and_then(|Query(params)| params.search_id);
    let results = match params.as_deref() {
        Some(RATE_LIMITED) => return lookup_limits::limit_reached(),
        Some(LEDGER_UNAVAILABLE) => {
            return ledger_unavailable(&LedgerError::Unavailable(
                "the search for a data subject failed",
            ));
        }
        Some(search_id) => {
            let actor = audit_events::actor_id(&user.name);
            match desk
                .writer
                .search_results(search_id.parse().unwrap_or(0), &actor)
                .await
            {
                Ok(results) => results,
                Err(e) => return ledger_unavailable(&e),
            }
        }
        None => None,
    };
    let page = Page {
        title: "Find data subject",
        tab: Some(Tab::Find),
        user: &user,
        freshness: Freshness::now(),
        has_personal_data: false,
    };
    let body = SubjectSearchPage {
        identifiers: &desk.identifiers,
        identifier_labels: &desk.identifier_labels,
        results: results.map(|results| results.iter().map(SearchResultRow::from).collect()),
    };
    page.respond(&desk, &headers, &body)
}

/// Handles `POST /find`: runs the search and redirects to its results. It redirects on errors too,
/// because browsers store the form data of the page that they display.
pub(super) async fn search(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    form: Result<Form<SubjectSearchForm>, FormRejection>,
) -> Response {
    if !user.permissions.identify {
        return redirect("/find");
    }
    let is_known_identifier =
        |input: &SubjectSearchForm| desk.identifiers.contains(&input.identifier);
    let Some(Form(input)) = form.ok().filter(|Form(input)| is_known_identifier(input)) else {
        return redirect("/find");
    };
    let Ok(keyring) = load_keyring(&desk, "/find") else {
        return redirect("/find");
    };
    let hashes = search_variants(&input.value);
    let hashes = hashes
        .iter()
        .flat_map(|value| keyring.hash_under_all_names(&input.identifier, value));
    let hashes: Vec<_> = hashes.collect();
    let actor = audit_events::actor_id(&user.name);
    let (ledger, actor, hashes) = (&desk.writer, &*actor, &*hashes);
    match retry_while_unavailable(LEDGER_TIMEOUT, || ledger.search_subject(hashes, actor)).await {
        Ok(Some(search_id)) => redirect(&format!("/find?look={search_id}")),
        Ok(None) => redirect(&format!("/find?look={RATE_LIMITED}")),
        Err(e) => {
            warn!(error = %e, "failed to search for a data subject");
            redirect(&format!("/find?look={LEDGER_UNAVAILABLE}"))
        }
    }
}

/// Returns the spellings of `value` to search for, such as its lowercase form and its phone number
/// formats. Also returns each spelling in normalized form, which matches any formatting.
fn search_variants(value: &str) -> Vec<String> {
    let trimmed = trim(value);
    let lowercase = trimmed.to_lowercase();
    let mut variants = vec![value.to_owned(), lowercase.clone()];
    for text in [trimmed, &lowercase] {
        variants.extend(text_variants(text));
        variants.extend(trimmed_text_variants(text));
    }
    variants.extend(code_variants(trimmed));
    variants.extend(phone_variants(trimmed, None));
    let normalized: Vec<String> = variants.iter().map(|value| normalize(value)).collect();
    variants.extend(normalized);
    variants.sort_unstable();
    variants.dedup();
    variants.retain(|value| !trim(value).is_empty());
    variants
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_covers_case_and_whitespace_variants() {
        let variants = search_variants(" Ada@Example.com ");
        for variant in [" Ada@Example.com ", "Ada@Example.com", "ada@example.com"] {
            assert!(
                variants.iter().any(|value| value == variant),
                "{variant}: {variants:?}"
            );
        }
        assert_eq!(search_variants("  "), Vec::<String>::new());
    }
}
