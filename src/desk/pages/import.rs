//! The import page of the desk, at `/file/table`: creates privacy requests in bulk from an uploaded
//! spreadsheet.
//!
//! The page previews how `domicile-spreadsheet` parsed the file. The user resolves any ambiguities,
//! and the requests are then submitted exactly as previewed. An ambiguity is something that the
//! parser cannot decide, such as the order of day and month. Nothing is submitted while one
//! remains.
//!
//! - `upload`: reads the multipart form and limits its size
//! - `choices`: converts the form's fields to parser settings
//! - `preview`: builds the preview and its questions
//! - `payload`: encrypts the file for the hidden form field
//! - `submission`: stores the requests and streams the progress
//!
//! Desk replicas keep no state between these pages: the file travels encrypted in a hidden form
//! field. Personal data never appears in a URL, a page title or a log.

mod choices;
mod payload;
mod preview;
mod submission;
mod upload;

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use domicile_gateway::validate::MAX_RECEIPT_AGE;
use domicile_ledger::encryption::Keyring;
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_requests::workflow_file::Workflow;
use domicile_spreadsheet::grid::MAX_FILE_BYTES;
use domicile_spreadsheet::settings::{Ambiguity, ImportSettings, WorkflowContext};
use domicile_spreadsheet::{ParsedSpreadsheet, SpreadsheetError, parse_spreadsheet};
use futures::stream;
use jiff::Timestamp;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tracing::warn;
use uuid::Uuid;

use self::choices::ImportChoices;
use self::payload::PayloadKind;
use self::preview::{InputControl, PreviousAnswer, Question, SheetPreview};
use super::notice::Notice;
use super::subject_data::load_keyring;
use super::submit::{approval, submission_rejection};
use super::{FormOption, Freshness, Page, Tab, UserExtension, render_failed};
use crate::state::Desk;
use crate::user::User;

const IMPORT_PATH: &str = "/file/table";
/// How long an upload waits for other imports to finish. Imports are serialized to limit memory
/// use.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Template)]
#[template(path = "table.html")]
struct ImportPage {
    /// An error in the file or in the user's choices.
    error: Option<String>,
    max_file_bytes: usize,
    preview: Option<ImportPreview>,
}

struct ImportPreview {
    /// `None` if an ambiguity must be resolved before the file can be parsed.
    sheet: Option<SheetPreview>,
    questions: Vec<Question>,
    previous_answers: Vec<PreviousAnswer>,
    channels: Vec<FormOption>,
    laws: Vec<FormOption>,
    /// Whether the user can state that the identities are verified.
    offers_statement: bool,
    /// The digest of the previewed choices. A submission is accepted only if its choices have the
    /// same digest.
    choices_digest: String,
    /// A unique string that is replaced with the encrypted file when the page is streamed.
    payload_marker: String,
}

impl ImportPreview {
    /// Returns how many requests can be submitted, which is zero while questions remain.
    fn submittable_count(&self) -> usize {
        let sheet = self.sheet.as_ref().filter(|_| self.questions.is_empty());
        sheet.map_or(0, |sheet| sheet.submittable_count)
    }

    fn submits_deletions(&self) -> bool {
        self.questions.is_empty() && self.sheet.as_ref().is_some_and(|sheet| sheet.has_deletions)
    }
}

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    headers: HeaderMap,
) -> Response {
    if let Some(rejection) = submission_rejection(&desk, &user) {
        return rejection;
    }
    page_layout(&user).respond(&desk, &headers, &upload_page(None))
}

/// Returns the page with only the upload form.
fn upload_page(message: Option<String>) -> ImportPage {
    ImportPage {
        error: message,
        max_file_bytes: MAX_FILE_BYTES,
        preview: None,
    }
}

fn page_layout(user: &User) -> Page<'_> {
    Page {
        title: "Import requests",
        tab: Some(Tab::File),
        user,
        freshness: Freshness::now(),
        has_personal_data: true,
    }
}

/// An uploaded spreadsheet with the user's choices.
struct Upload {
    bytes: Bytes,
    choices: ImportChoices,
    settings: ImportSettings,
    /// How the requests reached the organization. The default, `operator`, means by mail, by phone
    /// or in person.
    channel: String,
}

/// Handles the import form. Submits the requests if the user confirmed a preview with the same
/// choices and no ambiguity remains. Otherwise shows the preview.
pub(super) async fn preview_or_submit(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    headers: HeaderMap,
    request: Request,
) -> Response {
    if let Some(rejection) = submission_rejection(&desk, &user) {
        return rejection;
    }
    match handle_upload(&desk, user, &headers, request).await {
        Ok(response) | Err(response) => *response,
    }
}

/// Parses the uploaded spreadsheet, and previews or submits it. To submit, the form sends
/// `do=file`, and the digest of the previewed choices in the field `agreed`.
///
/// `Ok` and `Err` both hold a response, so that `?` can return an error page.
async fn handle_upload(
    desk: &Arc<Desk>,
    user: User,
    headers: &HeaderMap,
    request: Request,
) -> Result<Box<Response>, Box<Response>> {
    let permit = acquire_import_permit(desk).await?;
    let form = upload::read_form(request).await?;
    let keyring = load_keyring(desk, IMPORT_PATH)?;
    let retry_page = |message: &str| {
        let page =
            page_layout(&user).respond(desk, headers, &upload_page(Some(message.to_owned())));
        Box::new((StatusCode::UNPROCESSABLE_ENTITY, page).into_response())
    };
    let bytes = match (&form.file, &form.payload) {
        (Some(file), _) => file.clone(),
        (None, Some(payload)) => {
            payload::decrypt(&keyring, PayloadKind::Spreadsheet, &user.name, payload)
                .map(Bytes::from)
                .map_err(|_| retry_page("This import has expired. Choose the file again."))?
        }
        (None, None) => return Err(retry_page("Choose a file first.")),
    };
    let choices = ImportChoices::from_fields(&form.fields);
    let upload = Upload {
        settings: choices
            .to_settings()
            .map_err(|error| retry_page(&error.to_string()))?,
        channel: form.field("channel").unwrap_or("operator").to_owned(),
        bytes,
        choices,
    };
    let choices_digest = upload.choices.digest(&upload.channel);
    let is_confirmed =
        form.field("do") == Some("file") && form.field("agreed") == Some(&choices_digest);
    let context = parser_context(&desk.workflow, Timestamp::now());
    let parse_task = tokio::task::spawn_blocking(move || {
        let parsed = parse_spreadsheet(&upload.bytes, &upload.settings, &context);
        (parsed, upload)
    });
    let Ok((parsed, upload)) = parse_task.await else {
        warn!("failed to parse a spreadsheet: the parser task stopped unexpectedly");
        return Err(retry_page(
            "The spreadsheet could not be read. Save it as CSV and try again.",
        ));
    };
    let parse_result = match parsed {
        Ok(parsed) if is_confirmed && parsed.ambiguities.is_empty() => {
            let job = submission::ImportJob::new(
                desk.clone(),
                user.clone(),
                keyring,
                parsed,
                upload.channel,
                form.field("verified").is_some(),
            );
            return job.into_streaming_response(form, permit).map(Box::new);
        }
        Ok(parsed) => Ok(parsed),
        Err(SpreadsheetError(ambiguity)) if ambiguity.choices.is_empty() => {
            return Err(retry_page(&ambiguity.message));
        }
        Err(SpreadsheetError(ambiguity)) => Err(ambiguity),
    };
    let payload = payload::encrypt(
        &keyring,
        PayloadKind::Spreadsheet,
        &user.name,
        &upload.bytes,
    );
    let payload = payload.map_err(|error| {
        warn!(error = format!("{error:#}"), "failed to encrypt an uploaded spreadsheet");
        retry_page("The workflow's encryption key for today is missing. Ask the workflow administrator to check the operator's logs.")
    })?;
    let body = ImportPage {
        error: None,
        max_file_bytes: MAX_FILE_BYTES,
        preview: Some(build_preview(
            desk,
            &user,
            &upload,
            &parse_result,
            choices_digest,
        )),
    };
    let marker = body
        .preview
        .as_ref()
        .map_or("", |preview| &preview.payload_marker);
    let text = body.render().map_err(|e| Box::new(render_failed(&e)))?;
    let parts = page_layout(&user).render_split(desk, &text, marker)?;
    let chunks = [parts.0, payload, parts.1]
        .map(|chunk| Ok::<_, std::convert::Infallible>(Bytes::from(chunk)));
    Ok(Box::new(html_response(Body::from_stream(stream::iter(
        chunks,
    )))))
}

fn html_response(body: Body) -> Response {
    ([(header::CONTENT_TYPE, "text/html; charset=utf-8")], body).into_response()
}

/// Waits for permission to hold a spreadsheet in this process's memory.
async fn acquire_import_permit(desk: &Desk) -> Result<OwnedSemaphorePermit, Box<Response>> {
    let permit = timeout(PERMIT_TIMEOUT, desk.import_permits.clone().acquire_owned()).await;
    permit.ok().and_then(Result::ok).ok_or_else(|| {
        let notice = Notice::new("Another import is in progress")
            .paragraph("The desk processes one spreadsheet at a time. None of your requests were submitted. Try again in a minute.")
            .link(IMPORT_PATH, "Back");
        Box::new(notice.respond(StatusCode::SERVICE_UNAVAILABLE))
    })
}

/// Returns what the spreadsheet parser needs to know about the workflow (the `RightsWorkflow` that
/// this desk serves).
fn parser_context(workflow: &Workflow, now: Timestamp) -> WorkflowContext {
    let targets = workflow.targets.iter();
    WorkflowContext {
        identifiers: workflow.identifiers.clone(),
        scheme: IdentifierScheme::new(workflow),
        regimes: workflow.regimes.clone(),
        requirements: targets
            .map(|t| {
                (
                    t.name.clone(),
                    t.system
                        .requirements()
                        .with_resolution(workflow.resolve.as_ref()),
                )
            })
            .collect(),
        max_age_days: i64::try_from(MAX_RECEIPT_AGE.as_secs() / 86_400).unwrap_or_default(),
        now,
    }
}

fn build_preview(
    desk: &Desk,
    user: &User,
    upload: &Upload,
    parse_result: &Result<ParsedSpreadsheet, Ambiguity>,
    choices_digest: String,
) -> ImportPreview {
    let Upload {
        choices, settings, ..
    } = upload;
    let parsed = parse_result.as_ref().ok();
    let ambiguities = match parse_result {
        Ok(parsed) => parsed.ambiguities.as_slice(),
        Err(ambiguity) => std::slice::from_ref(ambiguity),
    };
    let labels = &desk.identifier_labels;
    ImportPreview {
        questions: preview::ambiguity_questions(ambiguities, parsed, labels),
        previous_answers: preview::previous_answers(choices, parsed, labels),
        channels: preview::channel_options(&upload.channel),
        laws: preview::law_options(&desk.workflow.regimes, choices.values("regime").next()),
        sheet: parsed
            .map(|sheet| SheetPreview::new(sheet, choices, settings, &desk.identifiers, labels)),
        offers_statement: approval::offers_statement(desk, user),
        choices_digest,
        payload_marker: Uuid::new_v4().to_string(),
    }
}

/// Handles a GET of the results URL, which accepts only forms.
pub(super) async fn redirect_to_import() -> Response {
    (StatusCode::SEE_OTHER, [(header::LOCATION, IMPORT_PATH)]).into_response()
}

/// Decrypts the results CSV from the submitted form and serves it as a download.
pub(super) async fn download_results(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    request: Request,
) -> Response {
    let decrypted = async {
        let _permit = acquire_import_permit(&desk).await?;
        let form = upload::read_form(request).await?;
        let keyring: Keyring = load_keyring(&desk, IMPORT_PATH)?;
        let payload = form.payload.unwrap_or_default();
        payload::decrypt(&keyring, PayloadKind::Results, &user.name, &payload).map_err(|_| {
            let notice = Notice::new("These results have expired")
                .paragraph(
                    "Import the spreadsheet again to get the results. Requests that were already submitted are not duplicated.",
                )
                .link(IMPORT_PATH, "Import requests");
            Box::new(notice.respond(StatusCode::GONE))
        })
    };
    match decrypted.await {
        Ok(text) => {
            let headers = [
                (header::CONTENT_TYPE, "text/csv; charset=utf-8"),
                (
                    header::CONTENT_DISPOSITION,
                    "attachment; filename=\"results.csv\"",
                ),
            ];
            (headers, text).into_response()
        }
        Err(rejection) => *rejection,
    }
}
