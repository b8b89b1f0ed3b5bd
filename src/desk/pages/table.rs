//! Imports requests from an uploaded spreadsheet.
//!
//! The page previews how `domicile-table` parsed the file. The user resolves any ambiguities, and
//! the requests are then submitted exactly as previewed. Nothing is submitted while an ambiguity
//! remains.
//!
//! Replicas keep no state between these steps: the file travels encrypted in a hidden form field.
//! Personal data never appears in a URL, a page title or a log.

mod carried;
mod choices;
mod filing;
mod shown;
mod upload;

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::Extension;
use axum::body::{Body as Bytes, Bytes as Piece};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use domicile_ledger::sealing::Keyring;
use domicile_ledger::workflow_file::Workflow;
use domicile_rights::gateway::validate::MAX_RECEIPT_AGE;
use domicile_table::grid::BYTES_MAX;
use domicile_table::settings::{Doubt, Facts, Settings};
use domicile_table::{NoTable, Understood, understand};
use futures::stream;
use jiff::Timestamp;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tracing::warn;
use uuid::Uuid;

use self::carried::Thing;
use self::choices::Choices;
use self::shown::{Control, Kept, Question, Shown};
use super::file::closed;
use super::notice::Notice;
use super::person::keyring;
use super::{Choice, Guest, Page, Tab, Truth, failed};
use crate::state::Desk;
use crate::visitor::Visitor;

const ADDRESS: &str = "/file/table";
/// How long an upload waits for other imports to finish. Imports are serialized to limit memory
/// use.
const TURN: Duration = Duration::from_secs(30);

#[derive(Template)]
#[template(path = "table.html")]
struct Body {
    /// An error in the file or in the user's choices.
    said: Option<String>,
    most: usize,
    preview: Option<Preview>,
}

struct Preview {
    /// `None` if an ambiguity must be resolved before the file can be parsed.
    shown: Option<Shown>,
    questions: Vec<Question>,
    kept: Vec<Kept>,
    channels: Vec<Choice>,
    laws: Vec<Choice>,
    /// The digest of the previewed choices. A submission is accepted only if its choices have the
    /// same digest.
    agreed: String,
    /// A unique string that is replaced with the encrypted file when the page is streamed.
    carried: String,
}

impl Preview {
    /// Returns how many requests can be submitted, which is zero while questions remain.
    fn ready(&self) -> usize {
        let shown = self.shown.as_ref().filter(|_| self.questions.is_empty());
        shown.map_or(0, |shown| shown.to_file)
    }
}

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    headers: HeaderMap,
) -> Response {
    if let Some(instead) = closed(&desk, &visitor) {
        return instead;
    }
    outer(&visitor).answer(&desk, &headers, &nothing(None))
}

/// Returns the page with only the upload form.
fn nothing(said: Option<String>) -> Body {
    Body {
        said,
        most: BYTES_MAX,
        preview: None,
    }
}

fn outer(visitor: &Visitor) -> Page<'_> {
    Page {
        title: "Import requests",
        tab: Some(Tab::File),
        visitor,
        truth: Truth::now(),
        secret: true,
    }
}

/// An uploaded spreadsheet with the user's choices.
struct Table {
    bytes: Piece,
    choices: Choices,
    settings: Settings,
    channel: String,
}

pub(super) async fn look_or_file(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    headers: HeaderMap,
    request: Request,
) -> Response {
    if let Some(instead) = closed(&desk, &visitor) {
        return instead;
    }
    match answer(&desk, visitor, &headers, request).await {
        Ok(response) | Err(response) => *response,
    }
}

/// Both variants hold a response, so that `?` can return an error page.
async fn answer(
    desk: &Arc<Desk>,
    visitor: Visitor,
    headers: &HeaderMap,
    request: Request,
) -> Result<Box<Response>, Box<Response>> {
    let place = turn(desk).await?;
    let sent = upload::read(request).await?;
    let keyring = keyring(desk, ADDRESS)?;
    let again = |said: &str| {
        let page = outer(&visitor).answer(desk, headers, &nothing(Some(said.to_owned())));
        Box::new((StatusCode::UNPROCESSABLE_ENTITY, page).into_response())
    };
    let bytes = match (&sent.file, &sent.carried) {
        (Some(file), _) => file.clone(),
        (None, Some(carried)) => carried::open(&keyring, Thing::Table, &visitor.user, carried)
            .map(Piece::from)
            .map_err(|_| again("This import has expired. Choose the file again."))?,
        (None, None) => return Err(again("Choose a file first.")),
    };
    let choices = Choices::of(&sent.fields);
    let table = Table {
        settings: choices.settings().map_err(|why| again(&why))?,
        channel: sent.field("channel").unwrap_or("operator").to_owned(),
        bytes,
        choices,
    };
    let agreed = table.choices.digest(&table.channel);
    let is_agreed = sent.field("do") == Some("file") && sent.field("agreed") == Some(&agreed);
    let facts = facts(&desk.rules, Timestamp::now());
    let read = tokio::task::spawn_blocking(move || {
        let understood = understand(&table.bytes, &table.settings, &facts);
        (understood, table)
    });
    let Ok((understood, table)) = read.await else {
        warn!("failed to parse a spreadsheet: the parser task stopped unexpectedly");
        return Err(again(
            "The spreadsheet could not be read. Save it as CSV and try again.",
        ));
    };
    let doubts = match understood {
        Ok(understood) if is_agreed && understood.doubts.is_empty() => {
            let work = filing::Work::new(
                desk.clone(),
                visitor.clone(),
                keyring,
                understood,
                table.channel,
            );
            return work.answer(sent, place).map(Box::new);
        }
        Ok(understood) => Ok(understood),
        Err(NoTable(doubt)) if doubt.settled_by.is_empty() => return Err(again(&doubt.what)),
        Err(NoTable(doubt)) => Err(doubt),
    };
    let carried = carried::seal(&keyring, Thing::Table, &visitor.user, &table.bytes);
    let carried = carried.map_err(|why| {
        warn!(error = format!("{why:#}"), "failed to encrypt an uploaded spreadsheet");
        again("The workflow's encryption key for today is missing. Ask the workflow administrator to check the operator's logs.")
    })?;
    let body = Body {
        said: None,
        most: BYTES_MAX,
        preview: Some(preview(desk, &table, &doubts, agreed)),
    };
    let mark = body.preview.as_ref().map_or("", |preview| &preview.carried);
    let text = body.render().map_err(|e| Box::new(failed(&e)))?;
    let parts = outer(&visitor).parts(desk, &text, mark)?;
    let pieces = [parts.0, carried, parts.1]
        .map(|piece| Ok::<_, std::convert::Infallible>(Piece::from(piece)));
    Ok(Box::new(html(Bytes::from_stream(stream::iter(pieces)))))
}

fn html(body: Bytes) -> Response {
    ([(header::CONTENT_TYPE, "text/html; charset=utf-8")], body).into_response()
}

/// Waits for permission to hold a spreadsheet in this process's memory.
async fn turn(desk: &Desk) -> Result<OwnedSemaphorePermit, Box<Response>> {
    let place = timeout(TURN, desk.tables.clone().acquire_owned()).await;
    place.ok().and_then(Result::ok).ok_or_else(|| {
        let notice = Notice::new("Another import is in progress")
            .says("The desk processes one spreadsheet at a time. None of your requests were submitted. Try again in a minute.")
            .link(ADDRESS, "Back");
        Box::new(notice.answer(StatusCode::SERVICE_UNAVAILABLE))
    })
}

/// Returns the properties of the workflow that the spreadsheet parser needs.
fn facts(rules: &Workflow, now: Timestamp) -> Facts {
    let targets = rules.targets.iter();
    Facts {
        identifiers: rules.identifiers.clone(),
        regimes: rules.regimes.clone(),
        needs: targets
            .map(|t| (t.name.clone(), t.system.requirements()))
            .collect(),
        days_ago_max: i64::try_from(MAX_RECEIPT_AGE.as_secs() / 86_400).unwrap_or_default(),
        now,
    }
}

fn preview(
    desk: &Desk,
    table: &Table,
    read: &Result<Understood, Doubt>,
    agreed: String,
) -> Preview {
    let Table {
        choices, settings, ..
    } = table;
    let understood = read.as_ref().ok();
    let doubts = match read {
        Ok(understood) => understood.doubts.as_slice(),
        Err(doubt) => std::slice::from_ref(doubt),
    };
    let labels = &desk.identifier_labels;
    Preview {
        questions: shown::questions(doubts, understood, labels),
        kept: shown::kept(choices, understood, labels),
        channels: shown::channels(&table.channel),
        laws: shown::laws(&desk.rules.regimes, choices.of_setting("regime").next()),
        shown: understood.map(|it| Shown::of(it, choices, settings, &desk.identifiers, labels)),
        agreed,
        carried: Uuid::new_v4().to_string(),
    }
}

/// Handles a GET of the results URL, which accepts only forms.
pub(super) async fn to_page() -> Response {
    (StatusCode::SEE_OTHER, [(header::LOCATION, ADDRESS)]).into_response()
}

/// Decrypts the results CSV from the submitted form and serves it as a download.
pub(super) async fn results(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    request: Request,
) -> Response {
    let opened = async {
        let _place = turn(&desk).await?;
        let sent = upload::read(request).await?;
        let keyring: Keyring = keyring(&desk, ADDRESS)?;
        let carried = sent.carried.unwrap_or_default();
        carried::open(&keyring, Thing::Results, &visitor.user, &carried).map_err(|_| {
            let notice = Notice::new("These results have expired")
                .says(
                    "Import the spreadsheet again to get the results. Requests that were already submitted are not duplicated.",
                )
                .link(ADDRESS, "Import requests");
            Box::new(notice.answer(StatusCode::GONE))
        })
    };
    match opened.await {
        Ok(text) => {
            let about = [
                (header::CONTENT_TYPE, "text/csv; charset=utf-8"),
                (
                    header::CONTENT_DISPOSITION,
                    "attachment; filename=\"results.csv\"",
                ),
            ];
            (about, text).into_response()
        }
        Err(instead) => *instead,
    }
}
