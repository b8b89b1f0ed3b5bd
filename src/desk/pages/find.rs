//! Searches for a data subject's requests by one identifier.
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
use domicile_ledger::spelling::{code_variants, normalize, phone_variants, text_variants, trim, trimmed_text_variants};
use domicile_ledger::{LedgerError, retry_while_unavailable};
use serde::Deserialize;
use tracing::warn;
use uuid::Uuid;

use super::act::{LEDGER, see};
use super::person::keyring;
use super::to_do::claim;
use super::{Guest, Page, Tab, Truth, away, forbidden, looks, short};
use crate::dates::full_day;
use crate::deeds;
use crate::state::Desk;
use crate::words;

pub(super) struct Line {
    pub(super) id: Uuid,
    pub(super) short: String,
    pub(super) received: String,
    pub(super) kind: &'static str,
    pub(super) status: words::Badge,
}

impl From<&RequestRow> for Line {
    fn from(entry: &RequestRow) -> Self {
        Self {
            id: entry.id,
            short: short(entry.id),
            received: full_day(claim(entry).received_on()),
            kind: words::kind(entry.kind),
            status: words::status_badge(entry.state, entry.outcome.as_deref()),
        }
    }
}

#[derive(Template)]
#[template(path = "find.html")]
struct Body<'a> {
    identifiers: &'a [String],
    identifier_labels: &'a words::IdentifierLabels,
    /// `None` before the first search.
    found: Option<Vec<Line>>,
}

#[derive(Deserialize)]
pub(super) struct Sent {
    identifier: String,
    value: String,
}

/// The result of a search: its ID in the ledger, or [`RATE_LIMITED`] or [`LEDGER_UNAVAILABLE`].
#[derive(Deserialize)]
pub(super) struct Wanted {
    look: Option<String>,
}

const MANY: &str = "many";
const AWAY: &str = "away";

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    wanted: Result<Query<Wanted>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    if !visitor.may.identify {
        return forbidden(&desk, &visitor, "identify");
    }
    // Fail early, before the user enters an identifier.
    if let Err(instead) = keyring(&desk, "/") {
        return *instead;
    }
    let wanted = wanted.ok().and_then(|Query(wanted)| wanted.look);
    let found = match wanted.as_deref() {
        Some(MANY) => return looks::stopped(),
        Some(AWAY) => {
            return away(&LedgerError::Unavailable(
                "the search for a data subject failed",
            ));
        }
        Some(look) => {
            let who = deeds::recorded(&visitor.user);
            match desk.writing.search_results(look.parse().unwrap_or(0), &who).await {
                Ok(found) => found,
                Err(e) => return away(&e),
            }
        }
        None => None,
    };
    let page = Page {
        title: "Find data subject",
        tab: Some(Tab::Find),
        visitor: &visitor,
        truth: Truth::now(),
        secret: false,
    };
    let body = Body {
        identifiers: &desk.identifiers,
        identifier_labels: &desk.identifier_labels,
        found: found.map(|found| found.iter().map(Line::from).collect()),
    };
    page.answer(&desk, &headers, &body)
}

/// Always redirects, because browsers store the form data of the page that they display.
pub(super) async fn search(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    form: Result<Form<Sent>, FormRejection>,
) -> Response {
    if !visitor.may.identify {
        return see("/find");
    }
    let known = |sent: &Sent| desk.identifiers.contains(&sent.identifier);
    let Some(Form(sent)) = form.ok().filter(|Form(sent)| known(sent)) else {
        return see("/find");
    };
    let Ok(keyring) = keyring(&desk, "/find") else {
        return see("/find");
    };
    let hashes = spellings(&sent.value);
    let hashes = hashes
        .iter()
        .map(|value| keyring.hash(&sent.identifier, value));
    let hashes: Vec<_> = hashes.collect();
    let who = deeds::recorded(&visitor.user);
    let (ledger, who, hashes) = (&desk.writing, &*who, &*hashes);
    match retry_while_unavailable(LEDGER, || ledger.search_subject(hashes, who)).await {
        Ok(Some(look)) => see(&format!("/find?look={look}")),
        Ok(None) => see(&format!("/find?look={MANY}")),
        Err(e) => {
            warn!(error = %e, "failed to search for a data subject");
            see(&format!("/find?look={AWAY}"))
        }
    }
}

/// Returns the variants in which a request may contain `value`, plus their normalized forms, which
/// match any formatting.
fn spellings(value: &str) -> Vec<String> {
    let trimmed = trim(value);
    let small = trimmed.to_lowercase();
    let mut all = vec![value.to_owned(), small.clone()];
    for of in [trimmed, &small] {
        all.extend(text_variants(of));
        all.extend(trimmed_text_variants(of));
    }
    all.extend(code_variants(trimmed));
    all.extend(phone_variants(trimmed, None));
    let found_by: Vec<String> = all.iter().map(|value| normalize(value)).collect();
    all.extend(found_by);
    all.sort_unstable();
    all.dedup();
    all.retain(|value| !trim(value).is_empty());
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_typed_is_looked_for_as_others_may_have_typed_it() {
        let all = spellings(" Ada@Example.com ");
        for way in [" Ada@Example.com ", "Ada@Example.com", "ada@example.com"] {
            assert!(all.iter().any(|value| value == way), "{way}: {all:?}");
        }
        assert_eq!(spellings("  "), Vec::<String>::new());
    }
}
