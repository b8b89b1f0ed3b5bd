//! Lists and completes the open tasks of one manual target: a system without an API, in which staff
//! carry out privacy requests. Identifiers stay hidden until the user reveals them.

use std::collections::BTreeMap;
use std::sync::Arc;

use askama::Template;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::Response;
use axum::{Extension, Form};
use domicile_api::rights_targets::ManualTarget;
use domicile_ledger::case_files::CaseFile;
use domicile_ledger::casework::CaseworkError;
use domicile_ledger::manual_tasks::TASK_NOT_COMPLETED;
use domicile_requests::model::PrivacyRequestKind;
use jiff::Timestamp;
use serde::Deserialize;
use uuid::Uuid;

use super::casework::{error_page, open_session};
use super::form_values::from_wire_name;
use super::lists::ListRow;
use super::notice::Notice;
use super::{
    Freshness, Page, Tab, UserExtension, bad_request, decode_cursor, encode_cursor, forbidden,
    ledger_unavailable, page_not_found, redirect,
};
use crate::state::Desk;
use crate::ui_text::{purposes_label, short_reference};
use crate::user::Permissions;

/// Revealing a full page uses a fifth of a user's hourly lookups.
const TASKS_PER_PAGE: u16 = 100;

#[derive(Deserialize)]
pub(super) struct PageParams {
    after: Option<String>,
}

struct ManualTaskRow {
    request: ListRow,
    needs_file: bool,
    purposes: String,
    /// The labels and values of the revealed identifiers and corrected values.
    revealed: Option<Vec<(String, String)>>,
    /// Whether the identifiers are withheld, because they could select another person.
    is_unpaired: bool,
}

#[derive(Template)]
#[template(path = "manual_tasks.html")]
struct ManualTasksPage<'a> {
    name: &'a str,
    target: &'a ManualTarget,
    permissions: Permissions,
    rows: Vec<ManualTaskRow>,
    next_cursor: Option<String>,
}

/// Handles `/tasks/{target}`. A POST also reveals the identifiers of the listed tasks, so that
/// neither a link nor an automatic reload can trigger the access.
pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(name): Path<String>,
    Query(params): Query<PageParams>,
    method: Method,
    headers: HeaderMap,
) -> Response {
    let reveal = method == Method::POST;
    if !user.permissions.list {
        return forbidden(&desk, &user, "list");
    }
    if reveal && !user.permissions.identify {
        return forbidden(&desk, &user, "identify");
    }
    let Some(target) = desk.workflow.manual_target(&name) else {
        return page_not_found().await;
    };
    let url = format!("/tasks/{name}");
    let after = match params.after.as_deref().map(decode_cursor) {
        Some(None) => return bad_request(&url),
        after => after.flatten(),
    };
    let limit = u32::from(TASKS_PER_PAGE) + 1;
    let mut entries = match desk.writer.list_manual_tasks(&name, after, limit).await {
        Ok(entries) => entries,
        Err(e) => return ledger_unavailable(&e),
    };
    let has_more = entries.len() > usize::from(TASKS_PER_PAGE);
    entries.truncate(usize::from(TASKS_PER_PAGE));
    let mut files = BTreeMap::new();
    if reveal {
        let session = match open_session(&desk, &user, &url) {
            Ok(session) => session,
            Err(rejection) => return *rejection,
        };
        let ids: Vec<Uuid> = entries.iter().map(|entry| entry.id).collect();
        files = match session.read_case_files(&ids).await {
            Ok(files) => files,
            Err(error) => return error_page(&error, &url),
        };
    }
    let now = Timestamp::now();
    let rows = entries.iter().map(|entry| {
        let revealed = files
            .get(&entry.id)
            .map(|file| describe_task(&desk, target, file));
        ManualTaskRow {
            request: ListRow::new(entry, now),
            needs_file: entry.kind == PrivacyRequestKind::Access,
            purposes: purposes_label(&Vec::from_iter(
                entry.purposes.iter().filter_map(|p| from_wire_name(p)),
            )),
            is_unpaired: matches!(revealed, Some(None)),
            revealed: revealed.flatten(),
        }
    });
    let body = ManualTasksPage {
        name: &name,
        target,
        permissions: user.permissions,
        rows: rows.collect(),
        next_cursor: entries
            .last()
            .filter(|_| has_more)
            .map(|last| encode_cursor(last.cursor())),
    };
    let page = Page {
        title: &format!("Tasks in {name}"),
        tab: Some(Tab::ToDo),
        user: &user,
        freshness: Freshness::now(),
        has_personal_data: reveal,
    };
    page.respond(&desk, &headers, &body)
}

fn describe_task(
    desk: &Desk,
    target: &ManualTarget,
    file: &CaseFile,
) -> Option<Vec<(String, String)>> {
    let identifiers = file.identifiers(&target.identifiers)?;
    let labeled = identifiers
        .iter()
        .map(|(name, value)| (desk.identifier_labels.label(name), value.to_owned()));
    let corrected = file.correction.iter().flat_map(|values| &values.0);
    let corrected = corrected.map(|(name, value)| (format!("New value of {name}"), value.clone()));
    Some(labeled.chain(corrected).collect())
}

/// Handles `POST /tasks/{target}/complete`, from the list or from the page of a request.
pub(super) async fn complete(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(name): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    if !user.permissions.update {
        return forbidden(&desk, &user, "update");
    }
    if desk.workflow.manual_target(&name).is_none() {
        return page_not_found().await;
    }
    let mut back_url = format!("/tasks/{name}");
    let mut page_of = None;
    let (mut ids, mut result) = (Vec::new(), None);
    for (field, value) in &fields {
        match (field.as_str(), value.parse::<Uuid>()) {
            ("result", _) => result = from_wire_name(value),
            ("selected", Ok(id)) => ids.push(id),
            ("request", Ok(id)) => {
                ids.push(id);
                page_of = Some(id);
                back_url = format!("/requests/{id}");
            }
            _ => return bad_request(&back_url),
        }
    }
    let Some(result) = result else {
        return error_page(
            &CaseworkError::invalid("result", "select a result"),
            &back_url,
        );
    };
    let session = match open_session(&desk, &user, &back_url) {
        Ok(session) => session,
        Err(rejection) => return *rejection,
    };
    match session.complete_tasks(&ids, &name, result).await {
        Ok(skipped) if skipped.is_empty() => {
            page_of.map_or_else(|| redirect(&back_url), super::redirect_after_action)
        }
        Ok(skipped) => {
            let completed = ids.len().saturating_sub(skipped.len());
            let references: Vec<String> = skipped.into_iter().map(short_reference).collect();
            Notice::new(format!("{completed} of {} tasks completed", ids.len()))
                .paragraph(format!("Skipped: {}.", references.join(", ")))
                .paragraph(format!("In each case, {TASK_NOT_COMPLETED}."))
                .link(back_url, "Back")
                .respond(StatusCode::CONFLICT)
        }
        Err(error) => error_page(&error, &back_url),
    }
}
