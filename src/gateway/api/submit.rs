//! Handles the gateway's `POST /v1/requests` and `POST /v1/requests/bulk`: validates and encrypts
//! new privacy requests, and stores them in the ledger.
//!
//! A caller is either a service integration or staff (a user with the RBAC verb `identify`).
//! Submissions by staff get an audit log entry, and may fall under the two-person rule, which
//! requires a different user to approve the request.

use axum::Json;
use axum::extract::{Query, Request as HttpRequest, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use serde_json::Value;
use std::num::NonZeroU32;
use std::time::Duration;
use tokio::time::Instant;

use super::ownership::RequestReader;
use super::{SUBMISSION_TIMEOUT, SharedGateway, ledger_problem, single_header};
use crate::api_types::{self, BULK_ITEM_FIELDS, BulkResult, ItemResult};
use crate::auth::{Caller, Verb};
use crate::bulk_queue::BulkPermit;
use crate::group_commit::log_accepted;
use crate::limits::{MAX_BODY_BYTES, MAX_BULK_BODY_BYTES};
use crate::metrics::{SubmissionLabels, SubmissionOutcome};
use crate::preparation::{self, PreparedSubmission, scoped_idempotency_key};
use crate::problem::{Fault, Problem, ProblemKind};
use crate::strict_json::FieldReader;
use crate::validate::{self, SubmissionMode};
use domicile_ledger::encryption::Keyring;
use domicile_ledger::log_fields::record_request_id;
use domicile_ledger::{EncryptedSubmission, SubmitResult, retry_while_unavailable};
use domicile_requests::model::PrivacyRequestKind;
use domicile_requests::workflow_file::Workflow;
use domicile_rules::deadlines::needs_verification;

/// Maximum number of requests in a bulk submission.
pub const MAX_BULK_REQUESTS: usize = 1000;
/// A queued bulk submission with less time left is rejected, because a timeout during its commit
/// would leave the outcome unknown.
const MIN_BULK_COMMIT_TIME: Duration = Duration::from_secs(5);

/// The query parameters of a bulk submission.
#[derive(serde::Deserialize)]
struct BulkParams {
    #[serde(default)]
    staff: bool,
}

/// A validated and encrypted submission that is not stored yet, with its metric labels.
struct PendingSubmission {
    prepared: PreparedSubmission,
    labels: SubmissionLabels,
    /// Whether the request waits for an approval that its own submitter may give. That is the case
    /// unless the two-person rule applies.
    self_approvable: bool,
}

/// Validates and encrypts a submission, and applies the two-person rule to staff. `key` is the
/// client's idempotency key.
fn prepare_for_caller(
    body: Value,
    mode: SubmissionMode,
    key: Option<&str>,
    caller: &Caller,
    workflow: &Workflow,
    keyring: &Keyring,
) -> Result<PendingSubmission, Problem> {
    // Encryption adds a signal's content to its key, so that a repeat creates no request.
    let key = if validate::is_signal(&body) {
        Some("signal")
    } else {
        key
    };
    let key = key.map(|key| scoped_idempotency_key(&caller.name, key));
    let mut prepared = preparation::prepare_submission(body, mode, key, workflow, keyring)?;
    let two_person_rule = caller.staff.is_some()
        && workflow
            .requires_two_person_approval(prepared.submission.kind, &prepared.submission.regimes);
    let is_unverified = caller.staff.is_some_and(|staff| !staff.approve)
        && needs_verification(&prepared.submission.regimes, prepared.submission.kind);
    // Set after the content hash is computed: a retry must still match if the rule or the caller's
    // role changed in between.
    prepared.submission.needs_approval |= two_person_rule || is_unverified;
    prepared.encrypted.needs_approval = prepared.submission.needs_approval;
    prepared.encrypted.submitter = Some(caller.name.clone());
    let self_approvable = prepared.submission.needs_approval && !two_person_rule;
    let labels = SubmissionLabels::new(&prepared.submission, prepared.deadlines.governing);
    Ok(PendingSubmission {
        prepared,
        labels,
        self_approvable,
    })
}

/// Submits the requests in one transaction. If the caller is staff, each request gets an audit log
/// entry.
async fn submit_all(
    gateway: &SharedGateway,
    caller: &Caller,
    requests: &[&PendingSubmission],
    deadline: Instant,
    bulk_permit: Option<BulkPermit>,
) -> Result<Vec<SubmitResult>, Problem> {
    let encrypted: Vec<EncryptedSubmission> = requests
        .iter()
        .map(|r| r.prepared.encrypted.clone())
        .collect();
    if caller.staff.is_none() {
        return Ok(gateway
            .group_commit
            .submit_batch(encrypted, deadline, bulk_permit)
            .await?);
    }
    let self_approvable = requests.iter().filter(|r| r.self_approvable);
    let self_approvable: Vec<_> = self_approvable.map(|r| r.prepared.submission.id).collect();
    let workflow = gateway.settings.workflow();
    let (encrypted, targets, self_approvable) = (&encrypted, &workflow.targets, &self_approvable);
    let max_wait = deadline.saturating_duration_since(Instant::now());
    let results = retry_while_unavailable(max_wait, || async move {
        let ledger = gateway.settings.ledger();
        ledger
            .submit_audited(encrypted, targets, &caller.name, self_approvable)
            .await
    })
    .await
    .map_err(|e| ledger_problem(&e))?;
    log_accepted(encrypted, &results);
    Ok(results)
}

fn key_reused_problem() -> Problem {
    Problem::new(
        ProblemKind::KeyReused,
        "the Idempotency-Key was already used for a request with different content, so nothing was submitted. Use a unique key for \
         each request, and do not change the content when you retry",
    )
}

/// Submit a request.
///
/// A 201 response means that the request is durably stored. To retry safely, send an `Idempotency-Key` header, such as a UUID. If you
/// receive no response, send the same request with the same key again. The gateway stores the request only once, and responds to the
/// retry with 200 and the ID of the original request.
#[utoipa::path(
    post, path = "/v1/requests", tag = "requests", operation_id = "fileRequest",
    params(("Idempotency-Key" = Option<String>, Header, description = "A key of 1 to 255 printable ASCII characters, chosen by the \
        client. Different callers can use the same key without conflict")),
    request_body = validate::NewRequest,
    responses(
        (status = 201, description = "The request was created and is durably stored", body = api_types::Request, headers(("Location" = String, description = "The path of the request"))),
        (status = 200, description = "The request was already submitted with the same idempotency key and content, or repeats an open opt-out of the caller", body = api_types::Request, headers(("Location" = String, description = "The path of the request"))),
        (status = 400, description = "The body is not valid JSON, or a header is malformed"),
        (status = 403, description = "The caller is not authorized"),
        (status = 409, description = "The idempotency key was already used for a request with different content"),
        (status = 413, description = "The body is too large"),
        (status = 415, description = "The content type is not `application/json`"),
        (status = 422, description = "The body failed validation; `errors` lists every error"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded. Nothing was submitted; retry after the `Retry-After` interval"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable, the ledger is out of resources, or the workflow is being drained for its deletion. Retry after the `Retry-After` interval without changing any idempotency key"),
    ),
)]
pub async fn submit_request(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let started_at = Instant::now();
    let caller = gateway.admit_submission(&request).await?;
    let key = single_header(request.headers(), "idempotency-key")?
        .map(validate::parse_idempotency_key)
        .transpose()
        .map_err(|error| Problem::new(ProblemKind::MalformedRequest, error.to_string()))?;
    let reader = RequestReader::new(&caller, &request);
    let (body, body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let mut pending = prepare_for_caller(
        body,
        SubmissionMode::Single,
        key.as_deref(),
        &caller,
        &gateway.settings.workflow(),
        &gateway.settings.keyring(),
    )?;
    drop(body_permit);
    // An opt-out needs no login, so a form has nothing from which to derive a lasting key. A
    // signal's key already has its content.
    let submission = &pending.prepared.submission;
    if submission.kind == PrivacyRequestKind::OptOut && submission.options.source.is_none() {
        pending.prepared.encrypted.may_repeat = true;
        pending.prepared.encrypted.repeats_only_own = true;
    }
    let deadline = Instant::now() + SUBMISSION_TIMEOUT;
    // A group commit mixes callers, so it cannot name the submitter in the audit log.
    let result = if caller.staff.is_some() {
        let result = submit_all(&gateway, &caller, &[&pending], deadline, None).await;
        result.and_then(|mut result| result.pop().ok_or_else(super::ledger_rejected))
    } else {
        let result = gateway
            .group_commit
            .submit(caller.name, pending.prepared.encrypted, deadline);
        result.await.map_err(Problem::from)
    };
    let PreparedSubmission {
        submission,
        deadlines,
        ..
    } = pending.prepared;
    let (metrics, labels, id) = (&gateway.metrics, &pending.labels, submission.id);
    let result = result
        .inspect_err(|_| metrics.record_submission(labels, SubmissionOutcome::Unavailable))?;
    match result {
        SubmitResult::Conflict(_) => {
            metrics.record_submission(labels, SubmissionOutcome::Conflict);
            Err(key_reused_problem())
        }
        SubmitResult::Duplicate(original_id) if original_id != id => {
            record_request_id(original_id);
            metrics.record_submission(labels, SubmissionOutcome::Repeated);
            let view = reader.get_request(&gateway, original_id).await?;
            Ok(response_with_location(StatusCode::OK, view.into()))
        }
        // A duplicate with its own ID is also new: an earlier attempt committed, but its response
        // was lost.
        SubmitResult::Created | SubmitResult::Duplicate(_) => {
            // Only the debug-level completion line uses the span field, and there may be thousands
            // of submissions per second.
            if tracing::enabled!(tracing::Level::DEBUG) {
                record_request_id(id);
            }
            metrics.record_submission(labels, SubmissionOutcome::Accepted);
            metrics.observe_accept_duration(started_at.elapsed());
            gateway.settings.notify_workers();
            let request = api_types::Request::from_submission(
                &submission,
                &deadlines,
                &gateway.settings.workflow().targets,
            );
            Ok(response_with_location(StatusCode::CREATED, request))
        }
    }
}

pub(super) fn response_with_location(status: StatusCode, request: api_types::Request) -> Response {
    let location = format!("/v1/requests/{}", request.id);
    (status, [(header::LOCATION, location)], Json(request)).into_response()
}

/// Submit requests in bulk.
///
/// Stores all valid requests in a single transaction. Each request has its own result, and an invalid request does not prevent the others
/// from being accepted. A request that repeats an open one, or another of the list, gets status 200 and that request's ID. Without the
/// RBAC verb `list`, only the caller's own requests count.
#[utoipa::path(
    post, path = "/v1/requests/bulk", tag = "requests", operation_id = "fileRequests",
    params(("staff" = Option<bool>, Query, description = "Whether staff entered the requests, as for a spreadsheet import. They are then \
        audited and subject to two-person approval, even if the caller lacks the RBAC verb `identify`")),
    request_body = api_types::Bulk,
    responses(
        (status = 200, description = "One result per request. A result with status 201 means that the request is durably stored", body = BulkResult),
        (status = 400, description = "The body is not valid JSON"),
        (status = 403, description = "The caller is not authorized"),
        (status = 413, description = "The body is too large"),
        (status = 415, description = "The content type is not `application/json`"),
        (status = 422, description = "The body is not a valid list of 1 to 1,000 requests"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded. Nothing was submitted; retry after the `Retry-After` interval"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable, the ledger is out of resources, or the workflow is being drained for its deletion. Retry after the `Retry-After` interval without changing any idempotency key"),
    ),
)]
pub async fn submit_bulk(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<Json<BulkResult>, Problem> {
    let started_at = Instant::now();
    let mut caller = gateway.admit_submission(&request).await?;
    let params = Query::<BulkParams>::try_from_uri(request.uri()).map_err(|_| {
        let detail = "the staff parameter must be true or false";
        Problem::new(ProblemKind::MalformedRequest, detail)
    })?;
    // This needs no permission, because it only adds controls.
    if params.staff {
        caller.staff.get_or_insert_default();
    }
    // A repetition gets the ID of a request that another caller may have submitted.
    let repeats_only_own = match gateway.authorize(&request, Verb::List).await {
        Err(denial) if denial.kind == ProblemKind::Forbidden => true,
        result => result.map(|_| false)?,
    };
    let (body, body_permit) = gateway
        .limiter
        .read_json(request, MAX_BULK_BODY_BYTES)
        .await?;
    let items = parse_bulk_items(body)?;
    let extra_requests = u32::try_from(items.len().saturating_sub(1)).unwrap_or(u32::MAX);
    if let Some(extra_requests) = NonZeroU32::new(extra_requests) {
        gateway.limiter.check_rate(&caller, extra_requests)?;
    }
    let deadline = Instant::now() + SUBMISSION_TIMEOUT;
    let bulk_permit = gateway
        .limiter
        .acquire_bulk(items.len(), deadline - MIN_BULK_COMMIT_TIME)
        .await?;
    let (workflow, keyring) = (gateway.settings.workflow(), gateway.settings.keyring());
    let submitter = caller.clone();
    let prepare_all = move || -> Vec<Result<PendingSubmission, Problem>> {
        items
            .into_iter()
            .enumerate()
            .map(|(n, item)| {
                let (body, key) = parse_bulk_item(item, n)?;
                let mode = SubmissionMode::Bulk(n);
                let mut pending =
                    prepare_for_caller(body, mode, key.as_deref(), &caller, &workflow, &keyring)?;
                pending.prepared.encrypted.may_repeat = true;
                pending.prepared.encrypted.repeats_only_own = repeats_only_own;
                Ok(pending)
            })
            .collect()
    };
    // Encrypting up to 1,000 requests would block other tasks on this runtime thread.
    let prepared = tokio::task::spawn_blocking(prepare_all)
        .await
        .map_err(|_| {
            Problem::new(
                ProblemKind::Internal,
                "failed to prepare the bulk submission because of an internal error; nothing was submitted",
            )
        })?;
    drop(body_permit);
    let valid: Vec<&PendingSubmission> = prepared.iter().flatten().collect();
    let results = if valid.is_empty() {
        Vec::new()
    } else {
        submit_all(&gateway, &submitter, &valid, deadline, Some(bulk_permit))
            .await
            .inspect_err(|_| {
                for p in &valid {
                    gateway
                        .metrics
                        .record_submission(&p.labels, SubmissionOutcome::Unavailable);
                }
            })?
    };
    let result = build_bulk_result(prepared, results, &gateway, started_at);
    if result.accepted > 0 {
        gateway.settings.notify_workers();
    }
    Ok(Json(result))
}

/// Extracts the list of items from a bulk body and checks its length.
fn parse_bulk_items(body: Value) -> Result<Vec<Value>, Problem> {
    let mut faults = Vec::new();
    let items = FieldReader::new(body, String::new(), &mut faults).and_then(|mut fields| {
        let items = fields.take_array("requests", &mut faults);
        if items.is_none() && faults.is_empty() {
            fields.report_missing(
                "requests",
                "provide an array of 1 to 1,000 requests",
                &mut faults,
            );
        }
        fields.reject_unknown(&["requests"], &mut faults);
        items
    });
    if let Some(n) = items.as_ref().map(Vec::len)
        && !(1..=MAX_BULK_REQUESTS).contains(&n)
    {
        let detail = format!(
            "a bulk submission must contain 1 to {MAX_BULK_REQUESTS} requests, but this one has {n}; split larger lists into \
             several submissions"
        );
        faults.push(Fault::new(ProblemKind::Invalid, "/requests", detail));
    }
    match items {
        Some(items) if faults.is_empty() => Ok(items),
        _ => Err(Problem::from_faults(faults)),
    }
}

/// Splits item `n` of a bulk submission into its request body and its idempotency key.
fn parse_bulk_item(item: Value, n: usize) -> Result<(Value, Option<String>), Problem> {
    let mut faults = Vec::new();
    let item_pointer = format!("/requests/{n}");
    let Some(mut fields) = FieldReader::new(item, item_pointer, &mut faults) else {
        return Err(Problem::from_faults(faults));
    };
    let key = fields
        .take_string("idempotencyKey", &mut faults)
        .map(|text| validate::parse_idempotency_key(&text));
    if let Some(Err(error)) = &key {
        let pointer = fields.pointer("idempotencyKey");
        faults.push(Fault::new(ProblemKind::Invalid, pointer, error.to_string()));
    }
    let request = fields.take("request");
    if request.is_none() {
        fields.report_missing(
            "request",
            "provide an object in the same format as the body of POST /v1/requests",
            &mut faults,
        );
    }
    fields.reject_unknown(BULK_ITEM_FIELDS, &mut faults);
    match request {
        Some(request) if faults.is_empty() => Ok((request, key.and_then(Result::ok))),
        _ => Err(Problem::from_faults(faults)),
    }
}

/// Builds the bulk response and records metrics. `submit_results` has one entry for each `Ok` item
/// of `prepared`, in the same order.
fn build_bulk_result(
    prepared: Vec<Result<PendingSubmission, Problem>>,
    submit_results: Vec<SubmitResult>,
    gateway: &super::Gateway,
    started_at: Instant,
) -> BulkResult {
    let (mut submit_results, elapsed) = (submit_results.into_iter(), started_at.elapsed());
    let mut response = BulkResult {
        accepted: 0,
        repeated: 0,
        refused: 0,
        results: Vec::with_capacity(prepared.len()),
    };
    let reject = |problem: Problem| {
        gateway.metrics.record_problem(problem.kind);
        ItemResult {
            status: problem.kind.status(),
            id: None,
            answer_by: None,
            awaiting_approval: false,
            problem: Some(problem.to_document()),
        }
    };
    for item in prepared {
        let item_result = match item {
            Err(problem) => {
                response.refused += 1;
                reject(problem)
            }
            Ok(pending) => match submit_results.next() {
                Some(SubmitResult::Duplicate(original_id))
                    if original_id != pending.prepared.submission.id =>
                {
                    response.repeated += 1;
                    gateway
                        .metrics
                        .record_submission(&pending.labels, SubmissionOutcome::Repeated);
                    ItemResult {
                        status: 200,
                        id: Some(original_id),
                        answer_by: None,
                        awaiting_approval: false,
                        problem: None,
                    }
                }
                Some(SubmitResult::Created | SubmitResult::Duplicate(_)) => {
                    response.accepted += 1;
                    gateway
                        .metrics
                        .record_submission(&pending.labels, SubmissionOutcome::Accepted);
                    gateway.metrics.observe_accept_duration(elapsed);
                    ItemResult {
                        status: 201,
                        id: Some(pending.prepared.submission.id),
                        answer_by: Some(pending.prepared.deadlines.answer_by),
                        awaiting_approval: pending.prepared.submission.needs_approval,
                        problem: None,
                    }
                }
                Some(SubmitResult::Conflict(_)) => {
                    response.refused += 1;
                    gateway
                        .metrics
                        .record_submission(&pending.labels, SubmissionOutcome::Conflict);
                    reject(key_reused_problem())
                }
                // Unreachable: the ledger returns one result per submission.
                None => {
                    response.refused += 1;
                    reject(super::ledger_rejected())
                }
            },
        };
        response.results.push(item_result);
    }
    response
}
