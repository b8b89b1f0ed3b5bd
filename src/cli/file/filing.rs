//! Submits the requests of a spreadsheet to a gateway in batches, with retries.
//!
//! Each request has an idempotency key derived from its row, so an interrupted import can be run
//! again without creating duplicates.

use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::cli::gateway_session::{GatewaySession, TOKEN_SECONDS};
use domicile_api::rights_workflow::Regime;
use domicile_rights::gateway::api::MAX_BULK_REQUESTS;
use domicile_table::requests::ImportedRequest;
use domicile_table::results::{RowOutcome, SubmissionOutcomes};

/// Maximum size of a batch. The gateway accepts bodies of up to 4 MiB.
const BULK_BYTES: usize = 3 << 20;
/// How long a batch is retried while the gateway is unreachable or overloaded.
const PATIENCE: Duration = Duration::from_secs(120);
/// Delay before a retry if the response has no `Retry-After` header.
const PAUSE: Duration = Duration::from_secs(1);
/// Age at which the gateway session is reopened, before its token expires.
const RENEWED: Duration = Duration::from_secs(TOKEN_SECONDS.unsigned_abs() / 2);

/// The reason in the results of a submitted row that another user must approve.
pub const AWAITING_APPROVAL: &str = "awaiting approval";

/// The gateway's response to a batch.
#[derive(Debug)]
pub struct Answer {
    /// HTTP status code.
    pub status: u16,
    /// The `Retry-After` header, in seconds.
    pub retry_after: Option<u64>,
    pub body: Value,
}

/// Settings that apply to all requests of an import.
#[derive(Clone, Copy, Debug)]
pub struct Terms<'t> {
    /// The channel through which the requests were received.
    pub channel: &'t str,
    /// The workflow's privacy laws.
    pub laws: &'t [Regime],
}

/// The result of submitting a spreadsheet.
#[derive(Debug, Default)]
pub struct Filed {
    /// The gateway's response to each request that was sent.
    pub outcomes: SubmissionOutcomes,
    /// The error that ended the import before all requests were sent.
    pub stopped: Option<String>,
}

/// Submits `requests` in batches through `send`, and stops at the first batch that fails.
pub async fn file(
    requests: &[(u32, &ImportedRequest)],
    terms: &Terms<'_>,
    send: impl AsyncFn(&Value) -> anyhow::Result<Answer>,
    stop: &CancellationToken,
) -> Filed {
    let mut filed = Filed::default();
    let mut left = requests;
    while !left.is_empty() {
        let (body, count) = bulk(left, terms);
        let (now, later) = left.split_at(count);
        match patiently(&body, &send, stop).await {
            Ok(results) if results.len() == count => {
                let of_rows = now.iter().zip(&results);
                filed.outcomes.extend(
                    of_rows.map(|((row, request), result)| ((*row, request.kind), outcome(result))),
                );
            }
            Ok(_) => {
                filed.stopped = Some(
                    "failed to parse the gateway's response; use the kubectl-domicile version that matches the gateway"
                        .to_owned(),
                );
                break;
            }
            Err(why) => {
                filed.stopped = Some(format!("{why:#}"));
                break;
            }
        }
        left = later;
    }
    filed
}

/// Builds the body for as many of the remaining requests as fit in a batch, and returns it with
/// their number.
fn bulk(left: &[(u32, &ImportedRequest)], terms: &Terms<'_>) -> (Value, usize) {
    let now = jiff::Timestamp::now();
    let (mut all, mut bytes) = (Vec::new(), 0);
    for (_, request) in left.iter().take(MAX_BULK_REQUESTS) {
        let item = json!({
            "request": request.to_gateway_body(terms.channel, terms.laws, now),
            "idempotencyKey": request.idempotency_key(),
        });
        bytes += item.to_string().len() + 1;
        if bytes > BULK_BYTES && !all.is_empty() {
            break;
        }
        all.push(item);
    }
    let count = all.len();
    (json!({ "requests": all }), count)
}

/// Sends a batch and retries transient failures for up to [`RETRY_TIMEOUT`]. The idempotency keys
/// make retries safe.
async fn patiently(
    body: &Value,
    send: &impl AsyncFn(&Value) -> anyhow::Result<Answer>,
    stop: &CancellationToken,
) -> anyhow::Result<Vec<Value>> {
    let until = Instant::now() + PATIENCE;
    loop {
        anyhow::ensure!(!stop.is_cancelled(), "the import was interrupted");
        let (why, pause) = match send(body).await {
            Ok(answer) if answer.status == 200 => {
                let results = answer.body["results"].as_array().cloned();
                return results.context(
                    "failed to parse the gateway's response; use the kubectl-domicile version that matches the gateway",
                );
            }
            Ok(answer) => {
                let detail = answer.body["detail"].as_str().unwrap_or("no reason given");
                let why = anyhow::anyhow!(
                    "the gateway rejected the request ({}): {detail}",
                    answer.status
                );
                if answer.retry_after.is_none() && answer.status != 408 {
                    return Err(why);
                }
                (why, answer.retry_after.map_or(PAUSE, Duration::from_secs))
            }
            Err(why) => (why, PAUSE),
        };
        if Instant::now() + pause > until {
            return Err(why);
        }
        tokio::select! {
            () = sleep(pause) => {}
            () = stop.cancelled() => {}
        }
    }
}

/// Converts the gateway's result for one request into the row's entry in the results file.
fn outcome(result: &Value) -> RowOutcome {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let reference = text(&result["id"]);
    match result["status"].as_u64() {
        Some(201) => RowOutcome {
            reference,
            result: "filed".to_owned(),
            reason: if result["awaitingApproval"] == true {
                AWAITING_APPROVAL.to_owned()
            } else {
                String::new()
            },
        },
        Some(200) => RowOutcome {
            reference,
            result: "filed before".to_owned(),
            reason: String::new(),
        },
        status => RowOutcome {
            reference,
            result: "not filed".to_owned(),
            reason: match status {
                Some(409) => {
                    "already submitted with a different message, channel or set of laws".to_owned()
                }
                _ => text(&result["problem"]["detail"]),
            },
        },
    }
}

/// A gateway session that is reopened after a failure and before its token expires.
pub struct RenewedSession<O> {
    open: O,
    present: Mutex<Option<(GatewaySession, Instant)>>,
}

impl<O: AsyncFn() -> anyhow::Result<GatewaySession>> RenewedSession<O> {
    /// Creates a session that calls `open` when it needs a connection.
    pub fn new(open: O) -> Self {
        Self {
            open,
            present: Mutex::default(),
        }
    }

    /// Posts one batch. Fails only if the session cannot be opened or the gateway does not respond.
    pub async fn send(&self, body: &Value) -> anyhow::Result<Answer> {
        let mut present = self.present.lock().await;
        let session = match present.take() {
            Some((session, opened)) if opened.elapsed() < RENEWED => (session, opened),
            _ => ((self.open)().await?, Instant::now()),
        };
        let answer = session.0.post("/v1/requests/bulk", body).await?;
        // Cache the session only after a success, because a failure may mean that its pod has
        // terminated.
        *present = Some(session);
        let after = answer.headers().get("retry-after");
        let retry_after = after.and_then(|after| after.to_str().ok()?.parse().ok());
        Ok(Answer {
            status: answer.status().as_u16(),
            retry_after,
            body: answer.json().await.unwrap_or_default(),
        })
    }
}
