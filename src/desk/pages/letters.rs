//! Shows a request's letters as text to copy, from default or custom templates, with a form to mark
//! each as sent.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, header};
use axum::response::Response;
use domicile_ledger::desk::TaskKind;
use domicile_ledger::model::Identifiers;
use jiff::Timestamp;
use serde::Deserialize;
use uuid::Uuid;

use super::request::{Moment, read, unknown};
use super::{Guest, Page, act, forbidden, person, short};
use crate::deeds;
use crate::letters::{Draft, ENGLISH, Own, REASON_PLACEHOLDER, drafts, sent};
use crate::state::Desk;
use crate::visitor::Visitor;
use crate::words;

struct Line {
    title: &'static str,
    text: String,
    /// The text has a placeholder for a reason, which the user must replace.
    needs_reason: bool,
    language: String,
    /// The file name of the missing template, if there is none in the selected language.
    unwritten: Option<String>,
    word: String,
    /// Who marked the letter as sent, and when.
    sent: Option<(String, Moment)>,
}

#[derive(Template)]
#[template(path = "letters.html")]
struct Body {
    id: Uuid,
    short: String,
    mistakes: Vec<String>,
    /// Empty if there is only one language.
    languages: Vec<String>,
    language: String,
    letters: Vec<Line>,
    seen: String,
    /// Set for a final response, after which the next pending one opens.
    among: Option<String>,
    may_say: bool,
    may_show_contact: bool,
    contact: Option<Identifiers>,
    identifier_labels: words::IdentifierLabels,
    /// Whether the deadline has been extended.
    extended: bool,
}

#[derive(Deserialize)]
pub(super) struct Wanted {
    language: Option<String>,
}

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    Path(id): Path<String>,
    wanted: Result<Query<Wanted>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let language = wanted.ok().and_then(|Query(wanted)| wanted.language);
    render(&desk, &visitor, &id, language, None, &headers).await
}

/// The same page with the contact address. A POST, because the access is written to the audit log.
pub(super) async fn page_with_contact(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    Path(id): Path<String>,
    wanted: Result<Query<Wanted>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    if !visitor.may.identify {
        return forbidden(&desk, &visitor, "identify");
    }
    let Ok(request) = id.parse() else {
        return unknown();
    };
    let contact = match person::look(&desk, &visitor, request).await {
        Ok(person) => person.identifiers.contact(),
        Err(instead) => return *instead,
    };
    let language = wanted.ok().and_then(|Query(wanted)| wanted.language);
    render(&desk, &visitor, &id, language, Some(contact), &headers).await
}

async fn render(
    desk: &Desk,
    visitor: &Visitor,
    id: &str,
    wanted: Option<String>,
    contact: Option<Identifiers>,
    headers: &HeaderMap,
) -> Response {
    let now = Timestamp::now();
    let (case, truth) = match read(desk, visitor, id, now).await {
        Ok(read) => read,
        Err(instead) => return *instead,
    };
    let id = case.view.id;
    let own = Own::read(&desk.letters);
    let language = language(&own, wanted.as_deref(), headers);
    let response_pending = case.is_response_pending();
    let line = |draft: Draft| {
        let written = own.text(&language, &draft.names, &draft.facts);
        let unwritten = (written.is_none() && language != ENGLISH)
            .then(|| draft.names.last().map(|name| format!("{name}.{language}")));
        let text = written.unwrap_or_else(|| format!("{}\n{}", draft.text, own.signature()));
        Line {
            title: draft.title,
            language: if unwritten.is_some() {
                ENGLISH.to_owned()
            } else {
                language.clone()
            },
            needs_reason: text.contains(REASON_PLACEHOLDER),
            text,
            unwritten: unwritten.flatten(),
            word: act::word(&draft.letter),
            sent: sent(&case.history, draft.letter)
                .map(|deed| (deeds::who(deed, &visitor.user), deed.at.into())),
        }
    };
    let languages: Vec<String> = own.languages().into_iter().map(str::to_owned).collect();
    let body = Body {
        id,
        short: short(id),
        letters: drafts(&case.view, now).into_iter().map(line).collect(),
        languages: if languages.len() > 1 {
            languages
        } else {
            Vec::new()
        },
        mistakes: own.mistakes,
        language,
        seen: act::shown(case.version()),
        among: response_pending.then(|| act::among(TaskKind::Respond, &case)),
        may_say: visitor.may.update,
        may_show_contact: visitor.may.identify
            && (response_pending || !case.view.state.is_terminal()),
        contact,
        identifier_labels: desk.identifier_labels.clone(),
        extended: case.view.extended_to.is_some(),
    };
    let page = Page {
        title: &format!("Letters for request {}", short(id)),
        tab: None,
        visitor,
        truth,
        secret: body.contact.is_some(),
    };
    page.answer(desk, headers, &body)
}

/// Returns the first available of: the requested language, the browser's preferred languages, a
/// custom language, and English.
fn language(own: &Own, wanted: Option<&str>, headers: &HeaderMap) -> String {
    let there = own.languages();
    let preferred = headers.get(header::ACCEPT_LANGUAGE);
    let preferred = preferred
        .and_then(|value| value.to_str().ok())
        .unwrap_or("");
    let preferred = preferred.split(',').flat_map(|part| {
        let tag = part.split(';').next().unwrap_or("").trim();
        // Fall back from a regional tag such as `de-AT` to its base language.
        [tag, tag.split('-').next().unwrap_or("")]
    });
    let wanted = wanted.into_iter().chain(preferred);
    let found = wanted.into_iter().find(|tag| there.contains(tag));
    let first = || there.iter().find(|tag| **tag != ENGLISH).copied();
    found.or_else(first).unwrap_or(ENGLISH).to_owned()
}
