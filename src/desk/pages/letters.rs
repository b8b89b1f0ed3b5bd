//! The letters page of the desk. Shows the letters to the data subject of a privacy request as text
//! to copy, from default or custom templates, with a form to mark each as sent.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, header};
use axum::response::Response;
use domicile_ledger::LedgerError;
use domicile_ledger::actions::RequestVersion;
use domicile_requests::actions::{Letter, SentLetter};
use domicile_requests::model::Identifiers;
use jiff::Timestamp;
use serde::Deserialize;
use uuid::Uuid;

use super::request::load_request;
use super::{Page, UserExtension, forbidden, form_values, request_not_found, subject_data};
use crate::audit_events;
use crate::dates::DisplayTime;
use crate::email_status;
use crate::letters::{
    CustomTemplates, DEFAULT_LANGUAGE, RenderedLetter, available_drafts, find_sent_event,
    negotiate_language,
};
use crate::state::Desk;
use crate::ui_text::{self, short_reference};
use crate::user::User;

struct LetterView {
    title: &'static str,
    /// Unset if the letter was sent and its text is stored.
    draft: Option<RenderedLetter>,
    stored: Option<SentLetter>,
    /// The file name of the missing template, if there is none in the selected language.
    missing_template: Option<String>,
    /// The form value that identifies the letter.
    name: String,
    /// Who marked the letter as sent, and when.
    sent: Option<(String, DisplayTime)>,
}

#[derive(Template)]
#[template(path = "letters.html")]
struct LettersPage {
    id: Uuid,
    short_reference: String,
    template_errors: Vec<String>,
    is_mailed: bool,
    unsent_emails: Vec<String>,
    /// Empty if there is only one language.
    languages: Vec<String>,
    language: String,
    letters: Vec<LetterView>,
    /// The encoded version of the request, by which a form from an outdated page is rejected.
    version: String,
    response_pending: bool,
    can_mark_sent: bool,
    can_show_contact: bool,
    contact: Option<Identifiers>,
    identifier_labels: ui_text::IdentifierLabels,
    can_extend: bool,
}

#[derive(Deserialize)]
pub(super) struct LanguageParams {
    language: Option<String>,
}

/// Handles `GET /requests/{id}/letters`.
pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<String>,
    params: Result<Query<LanguageParams>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let language = params.ok().and_then(|Query(params)| params.language);
    render(&desk, &user, &id, language, None, &headers).await
}

/// The same page with the contact address. A POST, because the access is written to the audit log.
pub(super) async fn page_with_contact(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<String>,
    params: Result<Query<LanguageParams>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    if !user.permissions.identify {
        return forbidden(&desk, &user, "identify");
    }
    let Ok(request) = id.parse() else {
        return request_not_found();
    };
    let contact = match subject_data::reveal_subject(&desk, &user, request).await {
        Ok(subject) => subject.identifiers.contact(),
        Err(rejection) => return *rejection,
    };
    let language = params.ok().and_then(|Query(params)| params.language);
    render(&desk, &user, &id, language, Some(contact), &headers).await
}

async fn render(
    desk: &Desk,
    user: &User,
    id: &str,
    requested_language: Option<String>,
    contact: Option<Identifiers>,
    headers: &HeaderMap,
) -> Response {
    let now = Timestamp::now();
    let (details, freshness) = match load_request(desk, user, id, now).await {
        Ok(loaded) => loaded,
        Err(rejection) => return *rejection,
    };
    let id = details.view.id;
    let templates = CustomTemplates::load(&desk.letters_dir);
    let language = select_language(&templates, requested_language.as_deref(), headers);
    let response_pending = details.is_response_pending();
    let drafts = available_drafts(&details.view, now);
    let to_view = |letter: Letter| {
        let sent = find_sent_event(&details.history, letter);
        let stored = sent.and_then(|event| event.content.clone());
        let draft = drafts
            .iter()
            .find(|draft| draft.letter == letter && stored.is_none());
        let rendered = draft.map(|draft| draft.render(&templates, &language));
        let is_untranslated = rendered
            .as_ref()
            .is_some_and(|text| text.language != language);
        let template_name = draft
            .filter(|_| is_untranslated)
            .and_then(|draft| draft.template_names.last());
        (draft.is_some() || stored.is_some()).then(|| LetterView {
            title: letter.title(),
            draft: rendered,
            stored,
            missing_template: template_name.map(|name| format!("{name}.{language}")),
            name: form_values::to_wire_name(&letter),
            sent: sent.map(|event| {
                (
                    audit_events::describe_actor(event, &user.name),
                    event.at.into(),
                )
            }),
        })
    };
    let languages: Vec<String> = templates
        .languages()
        .into_iter()
        .map(str::to_owned)
        .collect();
    let body = LettersPage {
        id,
        short_reference: short_reference(id),
        letters: Letter::ALL.into_iter().filter_map(to_view).collect(),
        languages: if languages.len() > 1 {
            languages
        } else {
            Vec::new()
        },
        template_errors: templates.errors,
        is_mailed: !details.view.notices.is_empty(),
        unsent_emails: email_status::describe_unsent(&details.view),
        language,
        version: form_values::encode_version(details.version()),
        response_pending,
        can_mark_sent: user.permissions.update,
        can_show_contact: user.permissions.identify
            && (response_pending || !details.view.state.is_terminal()),
        contact,
        identifier_labels: desk.identifier_labels.clone(),
        can_extend: details.view.extended_to.is_none() && !details.view.state.is_terminal(),
    };
    let page = Page {
        title: &format!("Letters for request {}", short_reference(id)),
        tab: None,
        user,
        freshness,
        has_personal_data: body.contact.is_some(),
    };
    page.respond(desk, headers, &body)
}

/// Returns a letter as the page showed it, or `None` if the user had to complete it, or the request
/// has changed since.
pub(super) async fn shown_letter(
    desk: &Desk,
    id: Uuid,
    version: RequestVersion,
    letter: Letter,
    language: &str,
) -> Result<Option<SentLetter>, LedgerError> {
    let details = desk.reader.get_request(id).await?.value;
    let progress = |version: RequestVersion| (version.state.is_terminal(), version.last_entry_id);
    if details
        .as_ref()
        .is_some_and(|details| progress(details.version()) < progress(version))
    {
        return Err(LedgerError::Unavailable(
            "the standby that responded is behind",
        ));
    }
    let details = details.filter(|details| details.version() == version);
    let mut drafts = details
        .iter()
        .flat_map(|details| available_drafts(&details.view, Timestamp::now()));
    let draft = drafts.find(|draft| draft.letter == letter);
    let rendered =
        draft.map(|draft| draft.render(&CustomTemplates::load(&desk.letters_dir), language));
    Ok(rendered
        .filter(RenderedLetter::is_complete)
        .map(SentLetter::from))
}

/// Selects a language that has templates. Tries the requested language, then the browser's
/// preferred languages, then any language other than English. Falls back to English.
fn select_language(
    templates: &CustomTemplates,
    requested: Option<&str>,
    headers: &HeaderMap,
) -> String {
    let available = templates.languages();
    let preferred = headers.get(header::ACCEPT_LANGUAGE);
    let found = negotiate_language(
        &available,
        requested,
        preferred.and_then(|value| value.to_str().ok()),
    );
    let first_custom = || {
        available
            .iter()
            .find(|tag| **tag != DEFAULT_LANGUAGE)
            .copied()
    };
    found
        .or_else(first_custom)
        .unwrap_or(DEFAULT_LANGUAGE)
        .to_owned()
}
