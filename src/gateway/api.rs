//! Defines the router, middleware and OpenAPI document of the gateway (the HTTPS API for privacy
//! requests), and the helpers that its handlers share. A gateway serves one `RightsWorkflow`, and
//! keeps all state in the ledger.
//!
//! Every handler authenticates the caller, applies the rate limit, limits the body size and
//! validates the body before it writes to the ledger. A 2xx response is sent only for a durable
//! change. Only a caller who may read a privacy request can learn whether it exists.
//!
//! - `submit`: submits new requests, singly or in bulk
//! - `read`: gets, lists and counts requests
//! - `ownership`: limits a web form to the requests that it submitted
//! - `actions`: acts on a request, for example approves, closes or extends it
//! - `accounts`: selects among the accounts that identity resolution found
//! - `casework`: the assignee, notes and corrected values of a request
//! - `manual_tasks`: lists and completes the tasks of systems without an API
//! - `scans`: start content scans and read their results
//! - `lookups`, `opt_ins`: read and update the suppression list
//! - `legal_holds`: places, lists and releases legal holds
//! - `refuse`, `exceptions`: deny a request in whole or in part
//! - `appeal`: submits an appeal against the decision on a request
//! - `bounces`: records that an email was not delivered
//! - `archive`: downloads the export ZIP of an access request
//! - `releases`, [`portal`]: release an export to the data subject; serve anonymous visitors
//! - `audit_log`: downloads the audit log
//! - `targets`: cancels the work for a system that was removed from the workflow
//! - `staff`, `openapi`: the code and the OpenAPI annotations that handlers share

mod accounts;
mod actions;
mod appeal;
pub mod archive;
mod audit_log;
pub mod bounces;
mod casework;
mod exceptions;
pub mod legal_holds;
pub mod lookups;
mod manual_tasks;
mod openapi;
mod opt_ins;
mod ownership;
pub mod portal;
pub mod read;
mod refuse;
mod releases;
pub mod scans;
mod staff;
mod submit;
mod targets;

pub use submit::MAX_BULK_REQUESTS;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::{Instrument as _, debug, info};
use utoipa::OpenApi as _;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use uuid::Uuid;

use super::auth::{Authenticator, Caller, Peer, Verb};
use super::group_commit::{GroupCommit, SubmitError};
use super::limits::RequestLimiter;
use super::metrics::Metrics;
use super::problem::{Problem, ProblemKind};
use super::settings::GatewaySettings;
use domicile_ledger::log_fields::http_request_span;
use domicile_ledger::{ActionOutcome, Ledger, LedgerError};
use domicile_requests::actions::RequestAction;

/// How long an HTTP request waits for the ledger. A partitioned region makes the ledger unavailable
/// for six seconds, and a request that arrives at the start of that outage should still succeed.
pub const LEDGER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a submission waits for the ledger. A client may never retry it, so it also waits out a
/// slow failover. Load balancers commonly time out after 30 seconds.
pub const SUBMISSION_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for a whole HTTP request, which includes reading the body, the API server reviews and
/// the ledger call.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);
/// `Retry-After` when the ledger was unreachable for [`LEDGER_TIMEOUT`].
const UNAVAILABLE_RETRY_AFTER: Duration = Duration::from_secs(2);
/// `Retry-After` while the workflow is being deleted. The deletion may still be reverted.
const DELETING_RETRY_AFTER: Duration = Duration::from_secs(60);

/// State shared by all API handlers.
#[derive(Debug)]
pub struct Gateway {
    pub settings: GatewaySettings,
    pub authenticator: Authenticator,
    pub limiter: RequestLimiter,
    /// Keeps lookups, which can come with every page view, from crowding out submissions.
    pub lookup_limiter: RequestLimiter,
    pub group_commit: GroupCommit,
    pub metrics: Arc<Metrics>,
    pub counts_cache: read::CountsCache,
    /// Limits the number of concurrent downloads of export ZIPs.
    pub download_permits: Arc<Semaphore>,
    /// Limits the number of concurrent batches of SendGrid's events.
    pub sendgrid_permits: Semaphore,
    pub portal: portal::PortalCapacity,
    /// Set while the workflow is being deleted. New submissions are then rejected.
    pub rejects_new_requests: bool,
    /// Set if the residency policy does not permit exports where the gateway runs.
    pub refuses_exports: bool,
}

pub type SharedGateway = Arc<Gateway>;

impl Gateway {
    /// Authenticates the caller, checks that it has the RBAC verb `verb`, and applies its rate
    /// limit.
    fn admit(
        &self,
        request: &Request,
        verb: Verb,
    ) -> impl Future<Output = Result<Caller, Problem>> + Send {
        let caller = self.authorize(request, verb);
        async move {
            let caller = caller.await?;
            self.limiter
                .check_rate(&caller, std::num::NonZeroU32::MIN)?;
            Ok(caller)
        }
    }

    fn authorize(
        &self,
        request: &Request,
        verb: Verb,
    ) -> impl Future<Output = Result<Caller, Problem>> + Send {
        // The body is not `Sync`, so the future must not borrow the whole request.
        let (headers, peer) = (request.headers(), request.extensions().get::<Peer>());
        async move {
            // Unreachable: the server attaches a `Peer` to every request.
            let peer = peer.ok_or_else(|| {
                Problem::new(
                    ProblemKind::Internal,
                    "failed to determine the client address of the connection",
                )
            })?;
            Box::pin(self.authenticator.authorize(headers, peer, verb)).await
        }
    }

    /// Authorizes and rate-limits a submission through [`Self::admit`] with the verb `create`. Also
    /// fails while the workflow is being deleted.
    fn admit_submission(
        &self,
        request: &Request,
    ) -> impl Future<Output = Result<Caller, Problem>> + Send {
        let caller = self.admit(request, Verb::Create);
        async move {
            let caller = caller.await?;
            self.check_accepts_requests()?;
            Ok(caller)
        }
    }

    fn check_accepts_requests(&self) -> Result<(), Problem> {
        if self.rejects_new_requests {
            return Err(Problem::retryable(
                ProblemKind::WorkflowDeleted,
                "nothing was submitted: the workflow is being deleted and does not accept new requests. If its administrator \
                 reverts the deletion, retry with the same Idempotency-Key",
                DELETING_RETRY_AFTER,
            ));
        }
        Ok(())
    }
}

/// Runs a ledger operation, retrying for up to [`LEDGER_TIMEOUT`] while the ledger is unavailable.
/// The operation must be idempotent.
async fn with_ledger<T, F>(
    settings: &GatewaySettings,
    operation: impl Fn(Ledger) -> F,
) -> Result<T, Problem>
where
    F: Future<Output = Result<T, LedgerError>>,
{
    let result =
        domicile_ledger::retry_while_unavailable(LEDGER_TIMEOUT, || operation(settings.ledger()));
    result.await.map_err(|e| ledger_problem(&e))
}

pub(crate) fn ledger_problem(e: &LedgerError) -> Problem {
    match e {
        LedgerError::Unavailable(_) => ledger_unavailable(),
        LedgerError::ResourceExhausted(resource) => ledger_full(resource),
        LedgerError::Rejected(_) => {
            tracing::error!(error = %e, "ledger query failed");
            ledger_rejected()
        }
    }
}

/// Applies a user action, such as an approval, to the privacy request `id` on behalf of `caller`.
/// If the workflow has a desk (web console), the ledger also starts to track which requests still
/// need a final response to the data subject.
async fn apply_action(
    gateway: &Gateway,
    id: Uuid,
    caller: &Caller,
    action: &RequestAction,
) -> Result<ActionOutcome, Problem> {
    let actor: &str = &caller.name;
    let has_desk = gateway.settings.workflow().has_desk;
    with_ledger(&gateway.settings, |ledger| async move {
        if has_desk {
            ledger.apply_action_tracked(id, actor, action).await
        } else {
            ledger.apply_action(id, actor, action).await
        }
    })
    .await
}

fn ledger_unavailable() -> Problem {
    Problem::retryable(
        ProblemKind::LedgerUnavailable,
        "timed out waiting for the ledger; the operation may or may not have been applied. Retry with the same Idempotency-Key, which \
         ensures that it is applied only once",
        UNAVAILABLE_RETRY_AFTER,
    )
}

/// Like [`ledger_rejected`], this cannot state that nothing changed: the gateway retries while the
/// ledger is unavailable, and an earlier attempt may have committed without a response.
fn ledger_full(resource: &str) -> Problem {
    Problem::retryable(
        ProblemKind::LedgerFull,
        format!(
            "the ledger is out of resources: {resource}. The operation may or may not have been applied. Retry later with the same \
             Idempotency-Key, and notify the administrator of the store that hosts the ledger"
        ),
        Duration::from_secs(10),
    )
}

fn ledger_rejected() -> Problem {
    Problem::new(
        ProblemKind::Internal,
        "the ledger rejected the gateway's query; the operation may or may not have been applied. See the gateway's log for details, and \
         use the same Idempotency-Key if you retry",
    )
}

impl From<SubmitError> for Problem {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::QueueFull => Problem::retryable(
                ProblemKind::Overloaded,
                "the gateway's submission queue is full, and nothing was submitted. Retry with the same Idempotency-Key",
                Duration::from_secs(1),
            ),
            SubmitError::Unavailable => ledger_unavailable(),
            SubmitError::ResourceExhausted(resource) => ledger_full(resource),
            SubmitError::Rejected => ledger_rejected(),
        }
    }
}

/// Parses the request ID in a URL path. A malformed ID is reported as an unknown request.
fn parse_request_id(text: &str) -> Result<Uuid, Problem> {
    Uuid::try_parse(text).map_err(|_| request_not_found())
}

fn request_not_found() -> Problem {
    Problem::new(
        ProblemKind::UnknownRequest,
        "this workflow has no request with this ID. Finished requests are deleted at the end of the workflow's retention period",
    )
}

/// Returns the value of an optional header. Fails if the header is repeated or is not ASCII.
fn single_header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Problem> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    match (value.to_str(), values.next()) {
        (Ok(text), None) => Ok(Some(text)),
        _ => Err(Problem::new(
            ProblemKind::MalformedRequest,
            format!("the {name} header must appear only once and contain only ASCII characters"),
        )),
    }
}

fn api_routes() -> OpenApiRouter<SharedGateway> {
    OpenApiRouter::with_openapi(openapi::ApiDoc::openapi())
        .routes(routes!(submit::submit_request, read::list))
        .routes(routes!(submit::submit_bulk))
        .routes(routes!(read::get_request))
        .routes(routes!(archive::fetch))
        .routes(routes!(releases::release))
        .routes(routes!(releases::revoke))
        .routes(routes!(portal::sessions::send_code))
        .routes(routes!(portal::sessions::check_code))
        .routes(routes!(portal::submissions::submit_request))
        .routes(routes!(portal::submissions::submit_opt_out))
        .routes(routes!(portal::exports::download))
        .routes(routes!(portal::exports::confirm))
        .routes(routes!(actions::withdraw))
        .routes(routes!(actions::approve))
        .routes(routes!(refuse::refuse))
        .routes(routes!(appeal::appeal))
        .routes(routes!(actions::extend))
        .routes(routes!(actions::retry))
        .routes(routes!(actions::close))
        .routes(routes!(actions::supersede))
        .routes(routes!(actions::record_response))
        .routes(routes!(bounces::report))
        .routes(routes!(bounces::sendgrid::receive_events))
        .routes(routes!(accounts::select))
        .routes(routes!(casework::assign))
        .routes(routes!(casework::add_note))
        .routes(routes!(casework::correct))
        .routes(routes!(casework::reveal))
        .routes(routes!(manual_tasks::list, manual_tasks::complete))
        .routes(routes!(manual_tasks::upload))
        .routes(routes!(lookups::look_up))
        .routes(routes!(opt_ins::record))
        .routes(routes!(scans::list))
        .routes(routes!(scans::start))
        .routes(routes!(exceptions::record))
        .routes(routes!(legal_holds::place, legal_holds::list))
        .routes(routes!(legal_holds::get_hold))
        .routes(routes!(legal_holds::reveal))
        .routes(routes!(legal_holds::review))
        .routes(routes!(legal_holds::release))
        .routes(routes!(legal_holds::decide))
        .routes(routes!(targets::retire))
        .routes(routes!(read::counts))
        .routes(routes!(audit_log::fetch))
}

/// Returns the OpenAPI document of the requests API.
#[must_use]
pub fn openapi_document() -> utoipa::openapi::OpenApi {
    openapi::complete(api_routes().into_openapi())
}

/// Builds the API router, including `/openapi.json` and the middleware.
pub fn router(gateway: SharedGateway) -> Router {
    let (router, document) = api_routes().split_for_parts();
    let document = Arc::new(openapi::complete(document));
    router
        .route(
            "/openapi.json",
            get(move || async move { Json(document.as_ref().clone()) }),
        )
        .fallback(async || {
            Problem::new(
                ProblemKind::UnknownPath,
                "the path does not exist; see /openapi.json for the available paths",
            )
        })
        .method_not_allowed_fallback(async || {
            Problem::new(
                ProblemKind::MethodNotAllowed,
                "the path does not support this HTTP method; see /openapi.json for the supported methods",
            )
        })
        .layer(middleware::from_fn_with_state(gateway.clone(), log_request))
        .with_state(gateway)
}

/// Middleware that runs each request in a tracing span and logs its completion.
async fn log_request(
    State(gateway): State<SharedGateway>,
    request: Request,
    next: Next,
) -> Response {
    let method = method_label(&request);
    // Log the route template, never the raw path, which may contain personal data.
    let route = request.extensions().get::<MatchedPath>().cloned();
    let route = route.as_ref().map_or("unknown", MatchedPath::as_str);
    // Submissions and reads are frequent, so they are logged at debug level. New requests are
    // logged separately when they are committed.
    let is_action = method == "POST" && route.contains("{id}");
    let handle = async {
        let response = run_with_limits(&gateway, request, next).await;
        let status = response.status().as_u16();
        let problem = response
            .extensions()
            .get::<ProblemKind>()
            .map(|kind| kind.slug());
        if is_action {
            info!(status, problem, "HTTP request completed");
        } else {
            debug!(status, problem, "HTTP request completed");
        }
        response
    };
    handle.instrument(http_request_span(method, route)).await
}

/// Returns the method name to log. Other methods are not logged verbatim, because a client can send
/// any token as the method.
fn method_label(request: &Request) -> &'static str {
    match *request.method() {
        Method::GET => "GET",
        Method::POST => "POST",
        _ => "other",
    }
}

/// Runs the handler under the concurrency limit and [`REQUEST_TIMEOUT`], and records metrics.
async fn run_with_limits(gateway: &SharedGateway, request: Request, next: Next) -> Response {
    let _in_flight = gateway.metrics.track_request();
    let mut response = match gateway.limiter.try_acquire() {
        Err(problem) => problem.into_response(),
        Ok(_permit) => match timeout(REQUEST_TIMEOUT, next.run(request)).await {
            Ok(response) => response,
            Err(_) => ledger_unavailable().into_response(),
        },
    };
    if let Some(kind) = response.extensions().get::<ProblemKind>() {
        gateway.metrics.record_problem(*kind);
    }
    // Responses are specific to the caller and become stale immediately.
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{api_types, validate};
    use serde_json::Value;

    fn openapi_json() -> Value {
        serde_json::to_value(openapi_document()).unwrap()
    }

    #[test]
    fn openapi_is_3_1_and_every_operation_requires_auth() {
        let doc = openapi_json();
        assert!(doc["openapi"].as_str().unwrap().starts_with("3.1"), "{doc}");
        let paths = doc["paths"].as_object().unwrap();
        assert_eq!(paths.len(), 44, "{:?}", paths.keys());
        for (path, methods) in paths {
            for (method, operation) in methods.as_object().unwrap() {
                let security = operation["security"].to_string();
                let scheme = match path.as_str() {
                    "/v1/bounces/sendgrid" => "sendGridSignature",
                    _ => "bearer",
                };
                assert!(security.contains(scheme), "{method} {path}: {security}");
                for status in ["401", "403", "429", "503"] {
                    assert!(
                        operation["responses"].get(status).is_some(),
                        "{method} {path}: {status} isn't documented"
                    );
                }
            }
        }
    }

    #[test]
    fn ledger_full_problem_names_exhausted_resource() {
        let problem = Problem::from(SubmitError::ResourceExhausted("its disk is full"));
        assert_eq!(problem.kind, ProblemKind::LedgerFull);
        let expected = "the ledger is out of resources: its disk is full.";
        assert!(problem.detail.starts_with(expected));
        assert!(problem.retry_after.is_some());
        let problem = ledger_full("its resource limits are exceeded");
        assert!(problem.detail.contains("its resource limits are exceeded"));
    }

    /// These errors can end a retry that follows a commit whose response was lost.
    #[test]
    fn ledger_problems_leave_the_outcome_open() {
        for error in [
            SubmitError::Unavailable,
            SubmitError::ResourceExhausted("its disk is full"),
            SubmitError::Rejected,
        ] {
            let detail = Problem::from(error).detail;
            assert!(
                detail.contains("may or may not have been applied"),
                "{detail}"
            );
            assert!(detail.contains("same Idempotency-Key"), "{detail}");
        }
    }

    /// The body parsers are hand-written, so their field lists can drift from the OpenAPI schemas.
    #[test]
    fn openapi_schemas_match_parser_fields() {
        let doc = openapi_json();
        for (schema, fields) in [
            ("NewRequest", validate::NEW_REQUEST_FIELDS),
            ("NewHold", legal_holds::NEW_HOLD_FIELDS),
            ("BulkItem", api_types::BULK_ITEM_FIELDS),
            ("Conclusion", api_types::CONCLUSION_FIELDS),
            ("Extension", api_types::EXTENSION_FIELDS),
            ("Refusal", api_types::REFUSAL_FIELDS),
            ("Retirement", api_types::RETIREMENT_FIELDS),
            ("Supersession", api_types::SUPERSESSION_FIELDS),
        ] {
            let properties = doc["components"]["schemas"][schema]["properties"]
                .as_object()
                .unwrap_or_else(|| panic!("{schema} in {doc}"));
            let mut documented: Vec<_> = properties.keys().map(String::as_str).collect();
            let mut parsed = fields.to_vec();
            documented.sort_unstable();
            parsed.sort_unstable();
            assert_eq!(documented, parsed, "{schema}");
        }
    }
}
