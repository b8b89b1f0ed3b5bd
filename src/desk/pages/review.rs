//! The review of an export: shows its records and files, leaves out those that concern other people,
//! and leads to the release.
//!
//! Every view is a POST and an audit entry, and the browser stores nothing. Every button saves the
//! page's checkboxes first, so that a marked item cannot be released by mistake.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use askama::Template;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Form};
use domicile_gateway::archive::ChunkSource;
use domicile_gateway::archive::review::{self, Cursor, Item};
use domicile_ledger::actions::ConditionalOutcome;
use domicile_ledger::data_access::ExportAccess;
use domicile_ledger::{ActionOutcome, ArchivePart, retry_while_unavailable};
use domicile_requests::actions::RequestAction;
use domicile_requests::export_omissions::is_withheld_marker;
use jiff::Timestamp;
use serde_json::Value;
use uuid::Uuid;

use super::action_notices::{conflict, outcome_unknown};
use super::form_values::{encode_version, field_values};
use super::request::load_request;
use super::subject_data::{OpenExport, data_unavailable, open_export};
use super::{Freshness, LEDGER_TIMEOUT, Page, UserExtension, bad_request, forbidden};
use crate::audit_events;
use crate::state::Desk;
use crate::ui_text::short_reference;
use crate::user::User;

const MAX_VIEWED_FILE_BYTES: usize = 16 << 20;

type Fields = Vec<(String, String)>;

#[derive(Template)]
#[template(path = "review.html")]
struct ReviewPage {
    id: Uuid,
    /// `None` until the user starts the review.
    review: Option<Review>,
}

struct Review {
    parts: Vec<ArchivePart>,
    /// The part on this page. `None` on the summary.
    queue: Option<i32>,
    rows: Vec<Row>,
    /// The values and labels of the buttons that continue the review.
    next: Vec<(String, &'static str)>,
    is_released: bool,
    has_portal: bool,
    recipient: Option<String>,
    possible_secrets: Vec<String>,
    version: String,
}

struct Row {
    position: i64,
    is_excluded: bool,
    item: Item,
}

/// Returns the names and values of a record's fields.
fn record_fields(record: &Value) -> Vec<(&str, String)> {
    let format = |value: &Value| match value {
        Value::String(text) => text.clone(),
        _ if is_withheld_marker(value) => "(withheld)".to_owned(),
        _ => value.to_string(),
    };
    match record {
        Value::Object(fields) => Vec::from_iter(
            fields
                .iter()
                .map(|(name, value)| (name.as_str(), format(value))),
        ),
        other => vec![("value", format(other))],
    }
}

/// Encodes a place in the export as `QUEUE.POSITION[.COLLECTION[.1]]`.
fn encode_place(queue: i32, cursor: Cursor) -> String {
    let collection = cursor.collection.map(|position| format!(".{position}"));
    let skip = if cursor.skips_collection { ".1" } else { "" };
    format!(
        "{queue}.{}{}{skip}",
        cursor.position,
        collection.unwrap_or_default()
    )
}

fn decode_place(text: &str) -> Option<(i32, Cursor)> {
    let (queue, rest) = text.split_once('.')?;
    let numbers: Option<Vec<i64>> = rest
        .split('.')
        .map(|n| n.parse().ok().filter(|n| *n >= 0))
        .collect();
    let numbers = numbers?;
    let cursor = Cursor {
        position: *numbers.first()?,
        collection: numbers.get(1).copied(),
        skips_collection: numbers.len() > 2,
    };
    Some((queue.parse().ok()?, cursor))
}

fn respond(desk: &Desk, user: &User, headers: &HeaderMap, body: &ReviewPage) -> Response {
    let page = Page {
        title: &format!("Export of request {}", short_reference(body.id)),
        tab: None,
        user,
        freshness: Freshness::now(),
        has_personal_data: body.review.is_some(),
    };
    page.respond(desk, headers, body)
}

/// Handles `GET /requests/{id}/review`, which shows no data.
pub(super) async fn start_page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<Uuid>,
    headers: HeaderMap,
) -> Response {
    if !user.permissions.fetch {
        return forbidden(&desk, &user, "fetch");
    }
    respond(&desk, &user, &headers, &ReviewPage { id, review: None })
}

/// Handles `POST /requests/{id}/review`: saves the checkboxes, and shows the place in the field `go`.
pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<Uuid>,
    Form(fields): Form<Fields>,
) -> Response {
    if !user.permissions.fetch {
        return forbidden(&desk, &user, "fetch");
    }
    let review = async {
        save_exclusions(&desk, &user, id, &fields).await?;
        let export = open_export(&desk, &user, id, ExportAccess::Review).await?;
        build_review(&desk, export, field_values(&fields, "go").first().copied()).await
    };
    match review.await {
        Ok(review) => respond(
            &desk,
            &user,
            &HeaderMap::new(),
            &ReviewPage {
                id,
                review: Some(review),
            },
        ),
        Err(rejection) => *rejection,
    }
}

/// Applies only what the user changed on the page, so that colleagues can review at the same time.
async fn save_exclusions(
    desk: &Desk,
    user: &User,
    id: Uuid,
    fields: &Fields,
) -> Result<(), Box<Response>> {
    let numbers = |name| {
        BTreeSet::<i64>::from_iter(
            field_values(fields, name)
                .iter()
                .filter_map(|n| n.parse().ok()),
        )
    };
    let (before, after) = (numbers("was-excluded"), numbers("excluded"));
    let queue = numbers("queue")
        .first()
        .and_then(|queue| i32::try_from(*queue).ok());
    let Some(queue) = queue.filter(|_| before != after) else {
        return Ok(());
    };
    let action = &RequestAction::Exclude {
        queue,
        excluded: Vec::from_iter(&after - &before),
        restored: Vec::from_iter(&before - &after),
    };
    let (details, _) = load_request(desk, user, &id.to_string(), Timestamp::now()).await?;
    let actor = &audit_events::actor_id(&user.name);
    let apply = || {
        desk.writer
            .apply_action_if_unchanged(id, actor, action, details.version(), None)
    };
    let message = match retry_while_unavailable(LEDGER_TIMEOUT, apply)
        .await
        .map_err(|e| outcome_unknown(id, &e))?
    {
        ConditionalOutcome::Attempted(ActionOutcome::Applied | ActionOutcome::AlreadyApplied) => {
            return Ok(());
        }
        ConditionalOutcome::Attempted(_) => {
            "Your selection was not saved, because the export has been released or deleted. To change a released export, revoke its release."
        }
        ConditionalOutcome::Conflict(_) => {
            "Your selection was not saved, because the request has just changed. Reload this page to try again."
        }
    };
    Err(Box::new(conflict(id, message)))
}

async fn build_review(
    desk: &Desk,
    export: OpenExport,
    go: Option<&str>,
) -> Result<Review, Box<Response>> {
    let (view, parts) = (&export.details.view, export.contents.parts.clone());
    let with_data = || parts.iter().filter(|part| part.chunk_count > 0);
    let place = match go {
        None => with_data()
            .next()
            .map(|part| (part.queue, Cursor::default())),
        Some(text) => decode_place(text),
    };
    let mut review = Review {
        parts: parts.clone(),
        queue: place.map(|(queue, _)| queue),
        rows: Vec::new(),
        next: Vec::new(),
        is_released: view.release().is_some(),
        has_portal: desk.workflow.portal.is_some(),
        recipient: export
            .recipient
            .as_ref()
            .map(|address| address.as_str().to_owned()),
        possible_secrets: Vec::from_iter(
            view.steps.iter().flat_map(|step| step.possible_secrets()),
        ),
        version: encode_version(export.details.version()),
    };
    let Some((queue, cursor)) = place else {
        return Ok(review);
    };
    let (page, excluded) = read_part(export, queue, move |chunks, part| {
        Ok((
            review::read_page(chunks, part, cursor)?,
            part.excluded.clone(),
        ))
    })
    .await?;
    review.rows = Vec::from_iter(page.items.into_iter().map(|(position, item)| Row {
        position,
        is_excluded: excluded.contains(&position),
        item,
    }));
    review.next = match (
        page.next,
        with_data().skip_while(|part| part.queue != queue).nth(1),
    ) {
        (Some(next), _) => {
            let skip = next.collection.map(|_| Cursor {
                skips_collection: true,
                ..next
            });
            let skip = skip.map(|cursor| {
                (
                    encode_place(queue, cursor),
                    "Save and skip the rest of this table",
                )
            });
            Vec::from_iter(
                [(encode_place(queue, next), "Save and show more")]
                    .into_iter()
                    .chain(skip),
            )
        }
        (None, Some(part)) => vec![(
            encode_place(part.queue, Cursor::default()),
            "Save and show the next system",
        )],
        (None, None) => vec![("summary".to_owned(), "Save and finish")],
    };
    Ok(review)
}

/// Runs `read` on a blocking thread.
async fn read_part<T: Send + 'static>(
    export: OpenExport,
    queue: i32,
    read: impl FnOnce(&mut dyn ChunkSource, &ArchivePart) -> io::Result<T> + Send + 'static,
) -> Result<T, Box<Response>> {
    let OpenExport {
        contents,
        mut chunks,
        permit,
        ..
    } = export;
    let id = contents.request;
    let part = contents.parts.into_iter().find(|part| part.queue == queue);
    let part = part.ok_or_else(|| bad_request(&format!("/requests/{id}")))?;
    let result = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        read(&mut chunks, &part)
    });
    result
        .await
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| {
            data_unavailable(
                id,
                &format!("The export cannot be shown: {error}."),
                StatusCode::SERVICE_UNAVAILABLE,
            )
        })
}

/// Handles `POST /requests/{id}/review/file`, which shows one exported file in the browser.
pub(super) async fn show_file(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<Uuid>,
    Form(fields): Form<Fields>,
) -> Response {
    if !user.permissions.fetch {
        return forbidden(&desk, &user, "fetch");
    }
    let Some((queue, cursor)) = field_values(&fields, "go")
        .first()
        .and_then(|place| decode_place(place))
    else {
        return bad_request(&format!("/requests/{id}"));
    };
    let content = async {
        let export = open_export(&desk, &user, id, ExportAccess::Review).await?;
        read_part(export, queue, move |chunks, part| {
            review::read_file(chunks, part, cursor.position, MAX_VIEWED_FILE_BYTES)
        })
        .await
    };
    match content
        .await
        .map(|content| content.and_then(|bytes| Some((inert_media_type(&bytes)?, bytes))))
    {
        Ok(Some((media_type, bytes))) => {
            ([(header::CONTENT_TYPE, media_type)], bytes).into_response()
        }
        Ok(None) => {
            let message = "The desk shows text, images and PDF files of up to 16 MiB. To check this file, download the export.";
            *data_unavailable(id, message, StatusCode::UNSUPPORTED_MEDIA_TYPE)
        }
        Err(rejection) => *rejection,
    }
}

/// Returns a type under which a browser shows the content without running it in the desk's origin. HTML
/// and SVG therefore count as plain text.
fn inert_media_type(content: &[u8]) -> Option<&'static str> {
    match content {
        [0x89, b'P', b'N', b'G', ..] => Some("image/png"),
        [0xff, 0xd8, 0xff, ..] => Some("image/jpeg"),
        [b'G', b'I', b'F', b'8', ..] => Some("image/gif"),
        [
            b'R',
            b'I',
            b'F',
            b'F',
            _,
            _,
            _,
            _,
            b'W',
            b'E',
            b'B',
            b'P',
            ..,
        ] => Some("image/webp"),
        [b'%', b'P', b'D', b'F', b'-', ..] => Some("application/pdf"),
        _ => str::from_utf8(content)
            .is_ok()
            .then_some("text/plain; charset=utf-8"),
    }
}
