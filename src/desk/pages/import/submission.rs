//! Writes the privacy requests of an imported spreadsheet to the ledger database in batches, while
//! streaming progress to the browser. This is the last stage of an import.
//!
//! The response starts immediately and reports each batch, so that proxies do not time out.
//! Submission stops if the browser disconnects. Each request's idempotency key is derived from its
//! row, so repeating an interrupted import creates no duplicates.

use std::convert::Infallible;
use std::sync::Arc;

use askama::Template;
use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::Response;
use domicile_api::names::rights::FRONT_DESK;
use domicile_gateway::bulk_queue::BulkQueue;
use domicile_gateway::delivery::DeliveryTracker;
use domicile_gateway::preparation::{
    PreparedSubmission, prepare_submission, scoped_idempotency_key,
};
use domicile_gateway::problem::Problem;
use domicile_gateway::validate::SubmissionMode;
use domicile_ledger::encryption::Keyring;
use domicile_ledger::{LedgerError, MAX_SUBMISSIONS_PER_BATCH, SubmitResult};
use domicile_requests::model::PrivacyRequestKind;
use domicile_spreadsheet::ParsedSpreadsheet;
use domicile_spreadsheet::requests::ImportedRequest;
use domicile_spreadsheet::results::{self, AWAITING_APPROVAL, RowOutcome, SubmissionOutcomes};
use domicile_spreadsheet::rows::RowDisposition;
use futures::{FutureExt as _, stream};
use jiff::Timestamp;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::payload::{self, PayloadKind};
use super::upload::ImportForm;
use super::{html_response, page_layout};
use crate::pages::submit::{approval, submit_batch};
use crate::state::Desk;
use crate::ui_text::{capitalize, short_reference};
use crate::user::User;

/// The number of result rows on the page. The results file has all of them.
const MAX_DISPLAYED_ROWS: usize = 100;
/// Marks where the streamed content goes in the layout.
const CONTENT_MARKER: &str = "<!--results-->";

/// An import in progress.
pub(super) struct ImportJob {
    desk: Arc<Desk>,
    user: User,
    keyring: Keyring,
    sheet: Arc<ParsedSpreadsheet>,
    channel: String,
    /// The user states that the requesters' identities are verified.
    is_verified: bool,
    /// The indices of the rows that are to be submitted.
    request_indices: Vec<usize>,
    /// How many of `request_indices` have been processed.
    processed: usize,
    outcomes: SubmissionOutcomes,
    bulk_queue: BulkQueue,
    /// Set when a ledger call fails.
    aborted: bool,
}

struct ResultRow {
    row: u32,
    result: String,
    reference: String,
    short_reference: String,
    reason: String,
}

#[derive(Template)]
#[template(path = "table_results.html")]
struct ResultsPage<'a> {
    submitted: usize,
    awaiting_approval: usize,
    already_submitted: usize,
    not_submitted: usize,
    rows: Vec<ResultRow>,
    has_more_rows: bool,
    payload: String,
    /// The form fields and payload with which to submit the rest after a ledger failure.
    retry_form: Option<(&'a [(String, String)], &'a str)>,
}

/// The state of the streamed response body.
struct ResponseStream {
    job: ImportJob,
    form: ImportForm,
    page_head: Option<String>,
    page_tail: Option<String>,
    delivery: DeliveryTracker,
    _permit: OwnedSemaphorePermit,
}

impl ImportJob {
    pub(super) fn new(
        desk: Arc<Desk>,
        user: User,
        keyring: Keyring,
        sheet: ParsedSpreadsheet,
        channel: String,
        is_verified: bool,
    ) -> Self {
        Self {
            desk,
            user,
            keyring,
            channel,
            is_verified,
            request_indices: sheet.submission_order(),
            sheet: Arc::new(sheet),
            processed: 0,
            outcomes: SubmissionOutcomes::new(),
            bulk_queue: BulkQueue::default(),
            aborted: false,
        }
    }

    /// Returns a response that submits the requests as its body is read. `form` is the form that
    /// started the import.
    pub(super) fn into_streaming_response(
        self,
        form: ImportForm,
        permit: OwnedSemaphorePermit,
    ) -> Result<Response, Box<Response>> {
        let (page_head, page_tail) =
            page_layout(&self.user).render_split(&self.desk, CONTENT_MARKER, CONTENT_MARKER)?;
        let delivery = DeliveryTracker::default();
        let state = ResponseStream {
            job: self,
            form,
            page_head: Some(page_head),
            page_tail: Some(page_tail),
            delivery: delivery.clone(),
            _permit: permit,
        };
        let chunks = stream::unfold(state, |state| state.next_chunk().boxed());
        let mut response = html_response(Body::from_stream(chunks));
        // A large import may exceed the maximum connection age.
        response.extensions_mut().insert(delivery);
        let close = header::HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
        Ok(response)
    }

    fn is_done(&self) -> bool {
        self.aborted || self.processed == self.request_indices.len()
    }

    /// Validates, encrypts and submits the next batch. A ledger error aborts the import.
    async fn process_next_batch(&mut self) {
        let batch = self
            .request_indices
            .iter()
            .skip(self.processed)
            .take(MAX_SUBMISSIONS_PER_BATCH);
        let batch: Vec<usize> = batch.copied().collect();
        let count = batch.len();
        let _permit = self.bulk_queue.acquire(count).await;
        let (desk, keyring) = (self.desk.clone(), self.keyring.clone());
        let (sheet, channel) = (self.sheet.clone(), self.channel.clone());
        // Encrypting up to a thousand requests would block the async runtime's thread.
        let prepared = spawn_blocking(move || {
            let rows = batch.iter().filter_map(|index| sheet.rows.get(*index));
            let requests = rows.filter_map(|(row, disposition)| match disposition {
                RowDisposition::Submit(request) => Some((*row, request)),
                _ => None,
            });
            let numbered = requests.enumerate();
            numbered
                .map(|(n, (row, request))| {
                    (
                        (row, request.kind),
                        prepare_row(&desk, &keyring, request, &channel, n),
                    )
                })
                .collect::<Vec<_>>()
        });
        match self.submit(prepared.await.unwrap_or_default()).await {
            Ok(()) => self.processed += count,
            Err(e) => {
                warn!(error = %e, "failed to submit all requests of a spreadsheet");
                self.aborted = true;
            }
        }
    }

    /// Submits the valid requests of a batch and records the outcome of each entry. An entry is a
    /// row number and request type, with the encrypted request or its validation error.
    async fn submit(
        &mut self,
        prepared: Vec<(
            (u32, PrivacyRequestKind),
            Result<PreparedSubmission, Problem>,
        )>,
    ) -> Result<(), LedgerError> {
        let ready = prepared.iter().filter_map(|(_, item)| item.as_ref().ok());
        let ready: Vec<&PreparedSubmission> = ready.collect();
        let results = submit_batch(&self.desk, &self.user, &ready, self.is_verified).await?;
        let mut results = results.into_iter();
        for (key, item) in prepared {
            let outcome = match item {
                Ok(item) => {
                    let is_approved = self.is_verified
                        && approval::is_approved_by_statement(&self.desk, &self.user, &item);
                    results
                        .next()
                        .map(|result| row_outcome(result, &item, is_approved))
                }
                Err(problem) => Some(not_submitted(String::new(), problem.detail)),
            };
            self.outcomes.extend(outcome.map(|outcome| (key, outcome)));
        }
        Ok(())
    }

    fn render_progress(&self) -> String {
        format!(
            "<p class=\"progress\">Processed {} of {} requests.</p>\n",
            self.processed,
            self.request_indices.len()
        )
    }

    /// Renders the results section, which follows the last batch.
    async fn render_results(&mut self, form: &ImportForm) -> String {
        let (sheet, outcomes) = (self.sheet.clone(), std::mem::take(&mut self.outcomes));
        let (keyring, user_name) = (self.keyring.clone(), self.user.name.clone());
        let aborted = self.aborted;
        let retry_form = aborted.then(|| {
            let payload = form.payload.as_deref().unwrap_or_default();
            (
                form.fields.clone(),
                String::from_utf8_lossy(payload).into_owned(),
            )
        });
        let page = spawn_blocking(move || {
            let unsent_reason = "the ledger did not respond: import the spreadsheet again";
            let row_results = results::outcomes_by_row(&sheet, &outcomes, unsent_reason);
            let separator = sheet.separator.unwrap_or(',');
            let text = results::write_results(&sheet.grid, sheet.header, separator, &row_results)?;
            let payload = payload::encrypt(&keyring, PayloadKind::Results, &user_name, &text)?;
            let retry_form = retry_form.as_ref();
            let retry_form =
                retry_form.map(|(fields, payload)| (fields.as_slice(), payload.as_str()));
            let requests = results::outcomes_by_request(&sheet, &outcomes, unsent_reason);
            anyhow::Ok(results_page(&sheet, &outcomes, &requests, payload, retry_form).render()?)
        });
        match page.await {
            Ok(Ok(page)) => page,
            failed => {
                let error = failed.map(|page| page.map(|_| ()));
                warn!(error = ?error, "failed to render the results of a spreadsheet import");
                "<p>The results could not be displayed. Import the spreadsheet again. Requests that were already submitted are \
                 not duplicated.</p>"
                    .to_owned()
            }
        }
    }
}

impl ResponseStream {
    /// Produces the next part of the page: its head, a progress line per batch, and then the
    /// results.
    async fn next_chunk(mut self) -> Option<(Result<Bytes, Infallible>, Self)> {
        self.delivery.record_progress();
        let chunk = if let Some(page_head) = self.page_head.take() {
            page_head
        } else if !self.job.is_done() {
            self.job.process_next_batch().await;
            self.job.render_progress()
        } else {
            let page_tail = self.page_tail.take()?;
            self.job.render_results(&self.form).await + &page_tail
        };
        Some((Ok(chunk.into()), self))
    }
}

/// Validates and encrypts the request of one row. `n` is its position in the batch.
fn prepare_row(
    desk: &Desk,
    keyring: &Keyring,
    request: &ImportedRequest,
    channel: &str,
    n: usize,
) -> Result<PreparedSubmission, Problem> {
    let mut body = request.to_gateway_body(channel, &desk.workflow.regimes, Timestamp::now());
    if desk.requires_two_person_approval(request.kind, &request.laws) {
        body["needsApproval"] = true.into();
    }
    // Use the same idempotency key as `kubectl domicile import`, so that imports through the desk and
    // the CLI deduplicate against each other.
    let client = format!("user/system:serviceaccount:{}:{FRONT_DESK}", desk.namespace);
    let key = scoped_idempotency_key(&client, &request.idempotency_key());
    let mut prepared = prepare_submission(
        body,
        SubmissionMode::Bulk(n),
        Some(key),
        &desk.workflow,
        keyring,
    )?;
    approval::require_approval(desk, &mut prepared);
    prepared.encrypted.may_repeat = true;
    Ok(prepared)
}

/// Converts the ledger's response to the values of the results file, in which `filed` means
/// submitted.
fn row_outcome(
    submit_result: SubmitResult,
    prepared: &PreparedSubmission,
    is_approved: bool,
) -> RowOutcome {
    let id = prepared.submission.id;
    let (reference, result) = match submit_result {
        SubmitResult::Duplicate(existing_id) if existing_id != id => (existing_id, "filed before"),
        SubmitResult::Created | SubmitResult::Duplicate(_) => (id, "filed"),
        SubmitResult::Conflict(existing_id) => {
            let message = "already submitted with a different message, channel or set of laws";
            return not_submitted(existing_id.to_string(), message.to_owned());
        }
    };
    let is_waiting = reference == id && prepared.submission.needs_approval && !is_approved;
    RowOutcome {
        reference: reference.to_string(),
        result: result.to_owned(),
        reason: if is_waiting { AWAITING_APPROVAL } else { "" }.to_owned(),
    }
}

fn not_submitted(reference: String, reason: String) -> RowOutcome {
    RowOutcome {
        reference,
        result: "not filed".to_owned(),
        reason,
    }
}

fn results_page<'a>(
    sheet: &ParsedSpreadsheet,
    outcomes: &SubmissionOutcomes,
    row_results: &[(u32, RowOutcome)],
    payload: String,
    retry_form: Option<(&'a [(String, String)], &'a str)>,
) -> ResultsPage<'a> {
    let count = |result: &str| outcomes.values().filter(|o| o.result == result).count();
    let (submitted, already_submitted) = (count("filed"), count("filed before"));
    let candidates = sheet.rows.iter();
    let candidates = candidates.filter(|(_, disposition)| {
        matches!(
            disposition,
            RowDisposition::Submit(_) | RowDisposition::Invalid(..)
        )
    });
    // Rows that need attention come first.
    let (failed, others): (Vec<_>, Vec<_>) = row_results
        .iter()
        .partition(|(_, o)| o.result == "not filed");
    let rows = failed.into_iter().chain(others).take(MAX_DISPLAYED_ROWS);
    ResultsPage {
        submitted,
        awaiting_approval: outcomes
            .values()
            .filter(|o| o.reason == AWAITING_APPROVAL)
            .count(),
        already_submitted,
        not_submitted: candidates.count() - submitted - already_submitted,
        rows: rows
            .map(|(row, outcome)| result_row(*row, outcome))
            .collect(),
        has_more_rows: row_results.len() > MAX_DISPLAYED_ROWS,
        payload,
        retry_form,
    }
}

fn result_row(row: u32, outcome: &RowOutcome) -> ResultRow {
    ResultRow {
        row,
        // The values in the results file are an interface, which the CLI shares.
        result: match outcome.result.as_str() {
            "filed" => "Submitted".to_owned(),
            "filed before" => "Already submitted".to_owned(),
            "not filed" => "Not submitted".to_owned(),
            other => capitalize(other),
        },
        short_reference: outcome
            .reference
            .parse()
            .map(short_reference)
            .unwrap_or_default(),
        reference: outcome.reference.clone(),
        reason: outcome.reason.clone(),
    }
}
