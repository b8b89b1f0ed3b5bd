//! Submits the privacy requests that `kubectl domicile import` has read from a spreadsheet to a
//! gateway (the HTTPS API for privacy requests), in batches and with retries.
//!
//! Each request has an idempotency key derived from its row, so an interrupted import can be run
//! again without creating duplicates.

use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::gateway_session::{GatewaySession, TOKEN_TTL_SECONDS};
use domicile_api::rights_workflow::Regime;
use domicile_gateway::api::MAX_BULK_REQUESTS;
use domicile_spreadsheet::requests::ImportedRequest;
use domicile_spreadsheet::results::{AWAITING_APPROVAL, RowOutcome, SubmissionOutcomes};

/// An import is audited and subject to two-person approval, whichever role its account has.
pub const BULK_PATH: &str = "/v1/requests/bulk?staff=true";
/// Maximum size of a batch. The gateway accepts bodies of up to 4 MiB.
const MAX_BATCH_BYTES: usize = 3 << 20;
/// How long a batch is retried while the gateway is unreachable or overloaded.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// Delay before a retry if the response has no `Retry-After` header.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Age at which the gateway session is reopened, before its token expires.
const SESSION_REFRESH_AGE: Duration = Duration::from_secs(TOKEN_TTL_SECONDS.unsigned_abs() / 2);

/// The gateway's response to a batch.
#[derive(Debug)]
pub struct GatewayResponse {
    /// HTTP status code.
    pub status: u16,
    /// The `Retry-After` header, in seconds.
    pub retry_after: Option<u64>,
    pub body: Value,
}

/// Settings that apply to all requests of an import.
#[derive(Clone, Copy, Debug)]
pub struct SubmitOptions<'t> {
    /// The channel through which the requests were received.
    pub channel: &'t str,
    /// The workflow's privacy laws.
    pub laws: &'t [Regime],
}

/// The result of submitting a spreadsheet.
#[derive(Debug, Default)]
pub struct SubmissionReport {
    /// The gateway's response to each request that was sent.
    pub outcomes: SubmissionOutcomes,
    /// The error that ended the import before all requests were sent.
    pub stopped: Option<String>,
}

/// Submits `requests`, each paired with its row number, in batches through `send`. Stops at the
/// first batch that fails.
pub async fn submit_all(
    requests: &[(u32, &ImportedRequest)],
    options: &SubmitOptions<'_>,
    send: impl AsyncFn(&Value) -> anyhow::Result<GatewayResponse>,
    stop: &CancellationToken,
) -> SubmissionReport {
    let mut report = SubmissionReport::default();
    let mut remaining = requests;
    while !remaining.is_empty() {
        let (body, count) = build_batch(remaining, options);
        let (batch, rest) = remaining.split_at(count);
        match send_with_retry(&body, &send, stop).await {
            Ok(results) if results.len() == count => {
                let row_results = batch.iter().zip(&results);
                report.outcomes.extend(
                    row_results.map(|((row, request), result)| {
                        ((*row, request.kind), parse_outcome(result))
                    }),
                );
            }
            Ok(_) => {
                report.stopped = Some(
                    "failed to parse the gateway's response; use the kubectl-domicile version that matches the gateway"
                        .to_owned(),
                );
                break;
            }
            Err(error) => {
                report.stopped = Some(format!("{error:#}"));
                break;
            }
        }
        remaining = rest;
    }
    report
}

/// Builds the body for as many of the remaining requests as fit in a batch, and returns it with
/// their number.
fn build_batch(
    remaining: &[(u32, &ImportedRequest)],
    options: &SubmitOptions<'_>,
) -> (Value, usize) {
    let now = jiff::Timestamp::now();
    let (mut items, mut bytes) = (Vec::new(), 0);
    for (_, request) in remaining.iter().take(MAX_BULK_REQUESTS) {
        let item = json!({
            "request": request.to_gateway_body(options.channel, options.laws, now),
            "idempotencyKey": request.idempotency_key(),
        });
        bytes += item.to_string().len() + 1;
        if bytes > MAX_BATCH_BYTES && !items.is_empty() {
            break;
        }
        items.push(item);
    }
    let count = items.len();
    (json!({ "requests": items }), count)
}

/// Sends a batch and retries transient failures for up to [`RETRY_TIMEOUT`]. The idempotency keys
/// make retries safe.
async fn send_with_retry(
    body: &Value,
    send: &impl AsyncFn(&Value) -> anyhow::Result<GatewayResponse>,
    stop: &CancellationToken,
) -> anyhow::Result<Vec<Value>> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        anyhow::ensure!(!stop.is_cancelled(), "the import was interrupted");
        let (error, delay) = match send(body).await {
            Ok(response) if response.status == 200 => {
                let results = response.body["results"].as_array().cloned();
                return results.context(
                    "failed to parse the gateway's response; use the kubectl-domicile version that matches the gateway",
                );
            }
            Ok(response) => {
                let detail = response.body["detail"]
                    .as_str()
                    .unwrap_or("no reason given");
                let error = anyhow::anyhow!(
                    "the gateway rejected the request ({}): {detail}",
                    response.status
                );
                if response.retry_after.is_none() && response.status != 408 {
                    return Err(error);
                }
                (
                    error,
                    response
                        .retry_after
                        .map_or(DEFAULT_RETRY_DELAY, Duration::from_secs),
                )
            }
            Err(error) => (error, DEFAULT_RETRY_DELAY),
        };
        if Instant::now() + delay > deadline {
            return Err(error);
        }
        tokio::select! {
            () = sleep(delay) => {}
            () = stop.cancelled() => {}
        }
    }
}

/// Converts the gateway's result for one request into the row's entry in the results file, where
/// "filed" means submitted.
fn parse_outcome(result: &Value) -> RowOutcome {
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
pub struct ReconnectingSession<O> {
    open: O,
    /// The open session, and the time at which it was opened.
    cached: Mutex<Option<(GatewaySession, Instant)>>,
}

impl<O: AsyncFn() -> anyhow::Result<GatewaySession>> ReconnectingSession<O> {
    /// Creates a session that calls `open` when it needs a connection.
    pub fn new(open: O) -> Self {
        Self {
            open,
            cached: Mutex::default(),
        }
    }

    /// Posts one batch. Fails only if the session cannot be opened or the gateway does not respond.
    pub async fn send(&self, body: &Value) -> anyhow::Result<GatewayResponse> {
        let mut cached = self.cached.lock().await;
        let session = match cached.take() {
            Some((session, opened)) if opened.elapsed() < SESSION_REFRESH_AGE => (session, opened),
            _ => ((self.open)().await?, Instant::now()),
        };
        let response = session.0.post(BULK_PATH, body).await?;
        // Cache the session only after a success, because a failure may mean that its pod has
        // terminated.
        *cached = Some(session);
        let header = response.headers().get("retry-after");
        let retry_after = header.and_then(|header| header.to_str().ok()?.parse().ok());
        Ok(GatewayResponse {
            status: response.status().as_u16(),
            retry_after,
            body: response.json().await.unwrap_or_default(),
        })
    }
}
