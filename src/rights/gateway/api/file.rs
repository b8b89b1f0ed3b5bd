//! Handles single and bulk submissions of privacy requests.

use axum::Json;
use axum::extract::{Request as HttpRequest, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use serde_json::Value;
use std::num::NonZeroU32;
use tokio::time::Instant;

use super::{LEDGER, Shared, only, patiently};
use crate::gateway::answers::{self, BULK_ITEM_FIELDS, BulkResult, ItemResult};
use crate::gateway::auth::Caller;
use crate::gateway::group_commit::log_new;
use crate::gateway::limits::{BULK, SINGLE};
use crate::gateway::metrics::{FilingOutcome, Labels};
use crate::gateway::preparation::{self, Prepared, idempotency_key};
use crate::gateway::problem::{Fault, Problem, ProblemKind};
use crate::gateway::strict_json::Fields;
use crate::gateway::validate::{self, Sent};
use crate::log_fields::call_is_about;
use domicile_ledger::sealing::Keyring;
use domicile_ledger::workflow_file::Workflow;
use domicile_ledger::{SubmitResult, EncryptedSubmission};

/// Maximum number of requests in a bulk submission.
pub const BULK_MAX: usize = 1000;

/// A prepared submission with its metric labels.
struct Counted {
    it: Prepared,
    labels: Labels,
    /// The request awaits approval at the caller's choice and not under the two-person rule, so the caller may approve it.
    self_approvable: bool,
}

/// Validates and encrypts a submission, and applies the two-person rule to staff.
fn prepare(
    body: Value,
    sent: Sent,
    key: Option<&str>,
    caller: &Caller,
    workflow: &Workflow,
    keyring: &Keyring,
) -> Result<Counted, Problem> {
    let key = key.map(|key| idempotency_key(&caller.name, key));
    let mut it = preparation::prepare(body, sent, key, workflow, keyring)?;
    let second_person = caller.staff.is_some()
        && workflow.requires_two_person_approval(it.filing.kind, &it.filing.regimes);
    let self_approvable = it.filing.needs_approval && !second_person;
    // Set after the content hash is computed: a retry must still match if the rule or the caller's role changed in between.
    it.filing.needs_approval |= second_person;
    it.sealed.needs_approval |= second_person;
    let labels = Labels::of(&it.filing, it.clocks.governing);
    Ok(Counted {
        it,
        labels,
        self_approvable,
    })
}

/// Submits the requests in one transaction. If the caller is staff, each request gets an audit log
/// entry.
async fn submit(
    gateway: &Shared,
    caller: &Caller,
    requests: &[&Counted],
) -> Result<Vec<SubmitResult>, Problem> {
    let sealed: Vec<EncryptedSubmission> = requests.iter().map(|r| r.it.sealed.clone()).collect();
    if caller.staff.is_none() {
        let until = Instant::now() + LEDGER;
        return Ok(gateway.group_commit.file_together(sealed, until).await?);
    }
    let self_approvable = requests.iter().filter(|r| r.self_approvable);
    let self_approvable: Vec<_> = self_approvable.map(|r| r.it.filing.id).collect();
    let workflow = gateway.settings.workflow();
    let (sealed, targets, self_approvable) = (&sealed, &workflow.targets, &self_approvable);
    let filed = patiently(&gateway.settings, |ledger| async move {
        ledger
            .submit_audited(sealed, targets, &caller.name, self_approvable)
            .await
    })
    .await?;
    log_new(sealed, &filed);
    Ok(filed)
}

fn key_reused() -> Problem {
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
        (status = 201, description = "The request was created and is durably stored", body = answers::Request, headers(("Location" = String, description = "The path of the request"))),
        (status = 200, description = "The request was already submitted with the same idempotency key and content", body = answers::Request, headers(("Location" = String, description = "The path of the request"))),
        (status = 400, description = "The body is not valid JSON, or a header is malformed", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "The idempotency key was already used for a request with different content", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 413, description = "The body is too large", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 415, description = "The content type is not `application/json`", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 422, description = "The body failed validation; `errors` lists every error", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded. Nothing was submitted; retry after the `Retry-After` interval", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable, the ledger is out of resources, or the workflow is being deleted. Retry after the `Retry-After` interval without changing any idempotency key", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn one(State(gateway): State<Shared>, request: HttpRequest) -> Result<Response, Problem> {
    let began = Instant::now();
    let caller = gateway
        .admit_filing(request.headers(), request.extensions().get())
        .await?;
    let key = only(request.headers(), "idempotency-key")?
        .map(validate::key)
        .transpose()
        .map_err(|why| Problem::new(ProblemKind::MalformedRequest, why))?;
    let (body, room) = gateway.limits.json(request, SINGLE).await?;
    let prepared = prepare(
        body,
        Sent::Alone,
        key.as_deref(),
        &caller,
        &gateway.settings.workflow(),
        &gateway.settings.keyring(),
    )?;
    drop(room);
    // A group commit mixes callers, so it cannot name the submitter in the audit log.
    let filed = if caller.staff.is_some() {
        let filed = submit(&gateway, &caller, &[&prepared]).await;
        filed.and_then(|mut filed| filed.pop().ok_or_else(super::broken))
    } else {
        let filed = gateway
            .group_commit
            .file(prepared.it.sealed, Instant::now() + LEDGER);
        filed.await.map_err(Problem::from)
    };
    let Prepared { filing, clocks, .. } = prepared.it;
    let (metrics, labels, id) = (&gateway.metrics, &prepared.labels, filing.id);
    let filed = filed.inspect_err(|_| metrics.filed(labels, FilingOutcome::Unavailable))?;
    match filed {
        SubmitResult::Conflict(_) => {
            metrics.filed(labels, FilingOutcome::Conflict);
            Err(key_reused())
        }
        SubmitResult::Duplicate(first) if first != id => {
            call_is_about(first);
            metrics.filed(labels, FilingOutcome::Repeated);
            let view = patiently(&gateway.settings, |ledger| async move {
                ledger.get_request(first).await
            })
            .await?
            .ok_or_else(super::unknown)?;
            Ok(answer(StatusCode::OK, view.into()))
        }
        // A duplicate with its own ID is also new: an earlier attempt committed, but its response
        // was lost.
        SubmitResult::Created | SubmitResult::Duplicate(_) => {
            // Only the debug-level completion line uses the span field, and there may be thousands
            // of submissions per second.
            if tracing::enabled!(tracing::Level::DEBUG) {
                call_is_about(id);
            }
            metrics.filed(labels, FilingOutcome::Accepted);
            metrics.accepted_after(began.elapsed());
            gateway.settings.wake();
            let request = answers::Request::filed(&filing, &clocks);
            Ok(answer(StatusCode::CREATED, request))
        }
    }
}

fn answer(status: StatusCode, request: answers::Request) -> Response {
    let location = format!("/v1/requests/{}", request.id);
    (status, [(header::LOCATION, location)], Json(request)).into_response()
}

/// Submit requests in bulk.
///
/// Stores all valid requests in a single transaction. Each request has its own result, and an invalid request does not prevent the others
/// from being accepted.
#[utoipa::path(
    post, path = "/v1/requests/bulk", tag = "requests", operation_id = "fileRequests",
    request_body = answers::Bulk,
    responses(
        (status = 200, description = "One result per request. A result with status 201 means that the request is durably stored", body = BulkResult),
        (status = 400, description = "The body is not valid JSON", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 413, description = "The body is too large", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 415, description = "The content type is not `application/json`", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 422, description = "The body is not a valid list of 1 to 1,000 requests", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded. Nothing was submitted; retry after the `Retry-After` interval", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable, the ledger is out of resources, or the workflow is being deleted. Retry after the `Retry-After` interval without changing any idempotency key", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn bulk(
    State(gateway): State<Shared>,
    request: HttpRequest,
) -> Result<Json<BulkResult>, Problem> {
    let began = Instant::now();
    let caller = gateway
        .admit_filing(request.headers(), request.extensions().get())
        .await?;
    let (body, room) = gateway.limits.json(request, BULK).await?;
    let items = items(body)?;
    let more = u32::try_from(items.len().saturating_sub(1)).unwrap_or(u32::MAX);
    if let Some(more) = NonZeroU32::new(more) {
        gateway.limits.count(&caller, more)?;
    }
    let (workflow, keyring) = (gateway.settings.workflow(), gateway.settings.keyring());
    let submitter = caller.clone();
    let prepare_all = move || -> Vec<Result<Counted, Problem>> {
        items
            .into_iter()
            .enumerate()
            .map(|(n, item)| {
                let (body, key) = parts_of(item, n)?;
                let sent = Sent::InBulk(n);
                prepare(body, sent, key.as_deref(), &caller, &workflow, &keyring)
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
    drop(room);
    let valid: Vec<&Counted> = prepared.iter().flatten().collect();
    let filed = if valid.is_empty() {
        Vec::new()
    } else {
        submit(&gateway, &submitter, &valid)
            .await
            .inspect_err(|_| {
                for p in &valid {
                    gateway.metrics.filed(&p.labels, FilingOutcome::Unavailable);
                }
            })?
    };
    let result = result(prepared, filed, &gateway, began);
    if result.accepted > 0 {
        gateway.settings.wake();
    }
    Ok(Json(result))
}

/// Extracts the list of items from a bulk body and checks its length.
fn items(body: Value) -> Result<Vec<Value>, Problem> {
    let mut faults = Vec::new();
    let items = Fields::of(body, String::new(), &mut faults).and_then(|mut fields| {
        let items = fields.array("requests", &mut faults);
        if items.is_none() && faults.is_empty() {
            fields.missing(
                "requests",
                "provide an array of 1 to 1,000 requests",
                &mut faults,
            );
        }
        fields.done(&["requests"], &mut faults);
        items
    });
    if let Some(n) = items.as_ref().map(Vec::len)
        && !(1..=BULK_MAX).contains(&n)
    {
        let detail = format!(
            "a bulk submission must contain 1 to {BULK_MAX} requests, but this one has {n}; split larger lists into \
             several submissions"
        );
        faults.push(Fault::new(ProblemKind::Invalid, "/requests", detail));
    }
    match items {
        Some(items) if faults.is_empty() => Ok(items),
        _ => Err(Problem::of(faults)),
    }
}

/// Splits item `n` of a bulk submission into its request body and its idempotency key.
fn parts_of(item: Value, n: usize) -> Result<(Value, Option<String>), Problem> {
    let mut faults = Vec::new();
    let at = format!("/requests/{n}");
    let Some(mut fields) = Fields::of(item, at, &mut faults) else {
        return Err(Problem::of(faults));
    };
    let key = fields
        .string("idempotencyKey", &mut faults)
        .map(|text| validate::key(&text));
    if let Some(Err(why)) = &key {
        let pointer = fields.pointer("idempotencyKey");
        faults.push(Fault::new(ProblemKind::Invalid, pointer, why));
    }
    let request = fields.take("request");
    if request.is_none() {
        fields.missing(
            "request",
            "provide an object in the same format as the body of POST /v1/requests",
            &mut faults,
        );
    }
    fields.done(BULK_ITEM_FIELDS, &mut faults);
    match request {
        Some(request) if faults.is_empty() => Ok((request, key.and_then(Result::ok))),
        _ => Err(Problem::of(faults)),
    }
}

/// Builds the bulk response and records metrics. `submit_results` has one entry for each `Ok` item
/// of `prepared`, in the same order.
fn result(
    prepared: Vec<Result<Counted, Problem>>,
    filed: Vec<SubmitResult>,
    gateway: &super::Gateway,
    began: Instant,
) -> BulkResult {
    let (mut filed, took) = (filed.into_iter(), began.elapsed());
    let mut all = BulkResult {
        accepted: 0,
        repeated: 0,
        refused: 0,
        results: Vec::with_capacity(prepared.len()),
    };
    let refused = |problem: Problem| {
        gateway.metrics.refused(problem.kind);
        ItemResult {
            status: problem.kind.status(),
            id: None,
            answer_by: None,
            awaiting_approval: false,
            problem: Some(problem.document()),
        }
    };
    for item in prepared {
        let one = match item {
            Err(problem) => {
                all.refused += 1;
                refused(problem)
            }
            Ok(p) => match filed.next() {
                Some(SubmitResult::Duplicate(first)) if first != p.it.filing.id => {
                    all.repeated += 1;
                    gateway.metrics.filed(&p.labels, FilingOutcome::Repeated);
                    ItemResult {
                        status: 200,
                        id: Some(first),
                        answer_by: None,
                        awaiting_approval: false,
                        problem: None,
                    }
                }
                Some(SubmitResult::Created | SubmitResult::Duplicate(_)) => {
                    all.accepted += 1;
                    gateway.metrics.filed(&p.labels, FilingOutcome::Accepted);
                    gateway.metrics.accepted_after(took);
                    ItemResult {
                        status: 201,
                        id: Some(p.it.filing.id),
                        answer_by: Some(p.it.clocks.answer_by),
                        awaiting_approval: p.it.filing.needs_approval,
                        problem: None,
                    }
                }
                Some(SubmitResult::Conflict(_)) => {
                    all.refused += 1;
                    gateway.metrics.filed(&p.labels, FilingOutcome::Conflict);
                    refused(key_reused())
                }
                // Unreachable: the ledger returns one result per submission.
                None => {
                    all.refused += 1;
                    refused(super::broken())
                }
            },
        };
        all.results.push(one);
    }
    all
}
