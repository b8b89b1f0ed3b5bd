//! Submits the requests of a spreadsheet in batches while streaming progress to the browser.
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
use domicile_ledger::model::PrivacyRequestKind;
use domicile_ledger::sealing::Keyring;
use domicile_ledger::{SubmitResult, LedgerError, MAX_SUBMISSIONS_PER_BATCH, EncryptedSubmission};
use domicile_rights::gateway::delivery::DeliveryTracker;
use domicile_rights::gateway::preparation::{PreparedSubmission, scoped_idempotency_key, prepare_submission};
use domicile_rights::gateway::problem::Problem;
use domicile_rights::gateway::validate::SubmissionMode as Way;
use domicile_table::Understood;
use domicile_table::requests::Request;
use domicile_table::results::{self, Outcome, Submissions};
use domicile_table::rows::Fate;
use futures::{FutureExt as _, stream};
use jiff::Timestamp;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::carried::{self, Thing};
use super::upload::Sent;
use super::{html, outer};
use crate::pages::file::file_all;
use crate::pages::short;
use crate::state::Desk;
use crate::visitor::Visitor;
use crate::words::capitalize;

/// The number of result rows on the page. The results file has all of them.
const LINES: usize = 100;
/// Marks where the streamed content goes in the layout.
const MARK: &str = "<!--results-->";

/// An import in progress.
pub(super) struct Work {
    desk: Arc<Desk>,
    visitor: Visitor,
    keyring: Keyring,
    table: Arc<Understood>,
    channel: String,
    /// The indices of the rows that are to be submitted.
    requests: Vec<usize>,
    /// How many of `request_indices` have been processed.
    sent: usize,
    outcomes: Submissions,
    /// Set when a ledger call fails.
    stopped: bool,
}

struct Line {
    row: u32,
    result: String,
    reference: String,
    short: String,
    reason: String,
}

#[derive(Template)]
#[template(path = "table_results.html")]
struct Results<'a> {
    new: usize,
    before: usize,
    left: usize,
    lines: Vec<Line>,
    more: bool,
    carried: String,
    /// The form fields and payload with which to submit the rest after a ledger failure.
    again: Option<(&'a [(String, String)], &'a str)>,
}

/// The state of the streamed response body.
struct Answer {
    work: Work,
    form: Sent,
    before: Option<String>,
    after: Option<String>,
    delivery: DeliveryTracker,
    _place: OwnedSemaphorePermit,
}

impl Work {
    pub(super) fn new(
        desk: Arc<Desk>,
        visitor: Visitor,
        keyring: Keyring,
        table: Understood,
        channel: String,
    ) -> Self {
        let rows = table.rows.iter().enumerate();
        let requests = rows.filter(|(_, (_, fate))| matches!(fate, Fate::File(_)));
        Self {
            desk,
            visitor,
            keyring,
            channel,
            requests: requests.map(|(at, _)| at).collect(),
            table: Arc::new(table),
            sent: 0,
            outcomes: Submissions::new(),
            stopped: false,
        }
    }

    /// Returns a response that submits the requests as its body is read. `form` is the form that
    /// started the import.
    pub(super) fn answer(
        self,
        form: Sent,
        place: OwnedSemaphorePermit,
    ) -> Result<Response, Box<Response>> {
        let (before, after) = outer(&self.visitor).parts(&self.desk, MARK, MARK)?;
        let (delivery, _) = DeliveryTracker::new();
        let answer = Answer {
            work: self,
            form,
            before: Some(before),
            after: Some(after),
            delivery: delivery.clone(),
            _place: place,
        };
        let pieces = stream::unfold(answer, |answer| answer.next().boxed());
        let mut response = html(Body::from_stream(pieces));
        // A large import may exceed the maximum connection age.
        response.extensions_mut().insert(delivery);
        let close = header::HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
        Ok(response)
    }

    fn is_done(&self) -> bool {
        self.stopped || self.sent == self.requests.len()
    }

    async fn go_on(&mut self) {
        let some = self.requests.iter().skip(self.sent).take(MAX_SUBMISSIONS_PER_BATCH);
        let some: Vec<usize> = some.copied().collect();
        let count = some.len();
        let (desk, keyring) = (self.desk.clone(), self.keyring.clone());
        let (table, channel) = (self.table.clone(), self.channel.clone());
        // Encrypting up to a thousand requests would block the async runtime's thread.
        let prepared = spawn_blocking(move || {
            let rows = some.iter().filter_map(|at| table.rows.get(*at));
            let requests = rows.filter_map(|(row, fate)| match fate {
                Fate::File(request) => Some((*row, request)),
                _ => None,
            });
            let each = requests.enumerate();
            each.map(|(n, (row, request))| {
                (
                    (row, request.kind),
                    prepared(&desk, &keyring, request, &channel, n),
                )
            })
            .collect::<Vec<_>>()
        });
        match self.file(prepared.await.unwrap_or_default()).await {
            Ok(()) => self.sent += count,
            Err(e) => {
                warn!(error = %e, "failed to submit all requests of a spreadsheet");
                self.stopped = true;
            }
        }
    }

    async fn file(
        &mut self,
        prepared: Vec<((u32, PrivacyRequestKind), Result<PreparedSubmission, Problem>)>,
    ) -> Result<(), LedgerError> {
        let ready = prepared.iter().filter_map(|(_, one)| one.as_ref().ok());
        let sealed: Vec<EncryptedSubmission> = ready.map(|one| one.encrypted.clone()).collect();
        let filed = file_all(&self.desk, &self.visitor, &sealed).await?;
        let mut filed = filed.into_iter();
        for (key, one) in prepared {
            let outcome = match one {
                Ok(one) => filed.next().map(|filed| outcome(filed, &one)),
                Err(problem) => Some(not_filed(String::new(), problem.detail)),
            };
            self.outcomes.extend(outcome.map(|outcome| (key, outcome)));
        }
        Ok(())
    }

    fn progress(&self) -> String {
        format!(
            "<p class=\"progress\">Processed {} of {} requests.</p>\n",
            self.sent,
            self.requests.len()
        )
    }

    /// Renders the results section, which follows the last batch.
    async fn results(&mut self, form: &Sent) -> String {
        let (table, sent) = (self.table.clone(), std::mem::take(&mut self.outcomes));
        let (keyring, user) = (self.keyring.clone(), self.visitor.user.clone());
        let stopped = self.stopped;
        let again = stopped.then(|| {
            let carried = form.carried.as_deref().unwrap_or_default();
            (
                form.fields.clone(),
                String::from_utf8_lossy(carried).into_owned(),
            )
        });
        let page = spawn_blocking(move || {
            let unsent = "the ledger did not respond: import the spreadsheet again";
            let all = results::of_all_rows(&table, &sent, unsent);
            let separator = table.separator.unwrap_or(',');
            let text = results::write(&table.grid, table.header, separator, &all)?;
            let carried = carried::seal(&keyring, Thing::Results, &user, &text)?;
            let again = again.as_ref();
            let again = again.map(|(fields, carried)| (fields.as_slice(), carried.as_str()));
            let requests = results::of_all_requests(&table, &sent, unsent);
            anyhow::Ok(page(&table, &sent, &requests, carried, again).render()?)
        });
        match page.await {
            Ok(Ok(page)) => page,
            failed => {
                let why = failed.map(|page| page.map(|_| ()));
                warn!(error = ?why, "failed to render the results of a spreadsheet import");
                "<p>The results could not be displayed. Import the spreadsheet again. Requests that were already submitted are \
                 not duplicated.</p>"
                    .to_owned()
            }
        }
    }
}

impl Answer {
    async fn next(mut self) -> Option<(Result<Bytes, Infallible>, Self)> {
        self.delivery.record_progress();
        let piece = if let Some(before) = self.before.take() {
            before
        } else if !self.work.is_done() {
            self.work.go_on().await;
            self.work.progress()
        } else {
            let after = self.after.take()?;
            self.work.results(&self.form).await + &after
        };
        Some((Ok(piece.into()), self))
    }
}

/// Validates and encrypts the request of one row.
fn prepared(
    desk: &Desk,
    keyring: &Keyring,
    request: &Request,
    channel: &str,
    n: usize,
) -> Result<PreparedSubmission, Problem> {
    let mut body = request.body(channel, &desk.rules.regimes, Timestamp::now());
    if desk.takes_another(request.kind, &request.laws) {
        body["needsApproval"] = true.into();
    }
    // Use the same idempotency key as `kubectl domicile file`, so that imports through the desk and
    // the CLI deduplicate against each other.
    let client = format!("user/system:serviceaccount:{}:{FRONT_DESK}", desk.namespace);
    let key = scoped_idempotency_key(&client, &request.key());
    prepare_submission(body, Way::Bulk(n), Some(key), &desk.rules, keyring)
}

fn outcome(filed: SubmitResult, prepared: &PreparedSubmission) -> Outcome {
    let id = prepared.submission.id;
    let (reference, result) = match filed {
        SubmitResult::Duplicate(first) if first != id => (first, "filed before"),
        SubmitResult::Created | SubmitResult::Duplicate(_) => (id, "filed"),
        SubmitResult::Conflict(first) => {
            let why = "already submitted with a different message, channel or set of laws";
            return not_filed(first.to_string(), why.to_owned());
        }
    };
    Outcome {
        reference: reference.to_string(),
        result: result.to_owned(),
        reason: String::new(),
    }
}

fn not_filed(reference: String, reason: String) -> Outcome {
    Outcome {
        reference,
        result: "not filed".to_owned(),
        reason,
    }
}

fn page<'a>(
    table: &Understood,
    sent: &Submissions,
    all: &[(u32, Outcome)],
    carried: String,
    again: Option<(&'a [(String, String)], &'a str)>,
) -> Results<'a> {
    let count = |result: &str| sent.values().filter(|o| o.result == result).count();
    let (new, before) = (count("filed"), count("filed before"));
    let meant = table.rows.iter();
    let meant = meant.filter(|(_, fate)| matches!(fate, Fate::File(_) | Fate::Not(..)));
    // Rows that need attention come first.
    let (left, others): (Vec<_>, Vec<_>) = all.iter().partition(|(_, o)| o.result == "not filed");
    let lines = left.into_iter().chain(others).take(LINES);
    Results {
        new,
        before,
        left: meant.count() - new - before,
        lines: lines.map(line).collect(),
        more: all.len() > LINES,
        carried,
        again,
    }
}

fn line((row, outcome): &(u32, Outcome)) -> Line {
    Line {
        row: *row,
        // The values in the results file are an interface, which the CLI shares.
        result: match outcome.result.as_str() {
            "filed" => "Submitted".to_owned(),
            "filed before" => "Already submitted".to_owned(),
            "not filed" => "Not submitted".to_owned(),
            other => capitalize(other),
        },
        short: outcome.reference.parse().map(short).unwrap_or_default(),
        reference: outcome.reference.clone(),
        reason: outcome.reason.clone(),
    }
}
