//! The steps that the handlers under `/v1/portal` share. They act for anonymous visitors of the portal,
//! or of a company's own website.
//!
//! No response depends on whether an address belongs to a customer, or whether an export exists before
//! its code is confirmed. None contains a request's view, which would reveal legal holds. Visitors have
//! their own small share of the gateway, so that a flood cannot delay its other callers.
//!
//! - `sessions`: sends and checks codes
//! - `submissions`: requests and opt-outs
//! - `exports`: downloads

pub(super) mod exports;
pub(super) mod sessions;
pub(super) mod submissions;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use axum::extract::Request as HttpRequest;
use axum::http::HeaderMap;
use domicile_ledger::verification::SessionKey;
use domicile_ledger::{Ledger, LedgerError, retry_while_unavailable};
use domicile_requests::notices::Recipient;
use domicile_requests::portal::{Portal, SESSION_HEADER};
use domicile_requests::workflow_file::Workflow;
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{SUBMISSION_TIMEOUT, SharedGateway, ledger_problem, single_header};
use crate::auth::Verb;
use crate::problem::{Fault, Problem, ProblemKind};
use crate::strict_json::FieldReader;

const MAX_BODY_BYTES: usize = 64 << 10;
const MAX_CONCURRENT_CALLS: usize = 128;
/// Visitors may use this many of the gateway's connections to the ledger.
const MAX_CONCURRENT_QUERIES: usize = 3;
const MAX_CONCURRENT_DOWNLOADS: usize = 8;

/// The visitors' share of a gateway.
#[derive(Debug)]
pub struct PortalCapacity {
    calls: Arc<Semaphore>,
    queries: Semaphore,
    downloads: Arc<Semaphore>,
    /// Aborts the running download of each export.
    running_downloads: Mutex<HashMap<Uuid, Weak<CancellationToken>>>,
}

impl Default for PortalCapacity {
    fn default() -> Self {
        Self {
            calls: Arc::new(Semaphore::new(MAX_CONCURRENT_CALLS)),
            queries: Semaphore::new(MAX_CONCURRENT_QUERIES),
            downloads: Arc::new(Semaphore::new(MAX_CONCURRENT_DOWNLOADS)),
            running_downloads: Mutex::default(),
        }
    }
}

/// An admitted call.
struct Visit {
    gateway: SharedGateway,
    workflow: Arc<Workflow>,
    portal: Portal,
    headers: HeaderMap,
    /// Null for a call without a body.
    body: Value,
    _permit: OwnedSemaphorePermit,
}

impl Visit {
    async fn admit(
        gateway: SharedGateway,
        request: HttpRequest,
        has_body: bool,
    ) -> Result<Self, Problem> {
        gateway.admit(&request, Verb::Portal).await?;
        let workflow = gateway.settings.workflow();
        let portal = workflow.portal.clone().ok_or_else(no_portal)?;
        let permit = gateway
            .portal
            .calls
            .clone()
            .try_acquire_owned()
            .map_err(|_| busy())?;
        let headers = request.headers().clone();
        let body = match has_body {
            true => gateway.limiter.read_json(request, MAX_BODY_BYTES).await?.0,
            false => Value::Null,
        };
        Ok(Self {
            gateway,
            workflow,
            portal,
            headers,
            body,
            _permit: permit,
        })
    }

    fn token(&self) -> Result<&str, Problem> {
        let token = single_header(&self.headers, SESSION_HEADER)?;
        let token =
            token.filter(|token| token.len() == 64 && token.bytes().all(|b| b.is_ascii_hexdigit()));
        token.ok_or_else(|| {
            let detail = "the Portal-Session header must hold 64 hexadecimal digits: generate 32 random bytes for each code";
            Problem::new(ProblemKind::MalformedRequest, detail)
        })
    }

    fn session(&self) -> Result<SessionKey, Problem> {
        Ok(SessionKey::new(
            &self.gateway.settings.keyring(),
            self.token()?,
        ))
    }

    /// Runs an idempotent operation, and waits out a failover.
    async fn query<T, F>(&self, operation: impl Fn(Ledger) -> F) -> Result<T, Problem>
    where
        F: Future<Output = Result<T, LedgerError>>,
    {
        let attempt = || async {
            let _permit = self.gateway.portal.queries.acquire().await;
            operation(self.gateway.settings.ledger()).await
        };
        let result = retry_while_unavailable(SUBMISSION_TIMEOUT, attempt).await;
        result.map_err(|error| ledger_problem(&error))
    }
}

fn take_email(fields: &mut FieldReader, faults: &mut Vec<Fault>) -> Option<Recipient> {
    let expected = "one ASCII email address without a name, such as person@example.com";
    let address: String = fields.take_typed("email", expected, faults)?;
    let recipient = Recipient::parse(address.trim());
    if recipient.is_none() {
        let detail = format!("email must be {expected}");
        faults.push(Fault::new(ProblemKind::InvalidIdentifier, "/email", detail));
    }
    recipient
}

fn take_language(fields: &mut FieldReader, faults: &mut Vec<Fault>) -> Option<String> {
    let tag = fields.take_string("language", faults)?;
    if !domicile_letters::is_language_tag(&tag) {
        let detail = "language must be a tag such as de or pt-BR";
        faults.push(Fault::new(ProblemKind::Invalid, "/language", detail));
    }
    Some(tag)
}

pub(super) fn no_portal() -> Problem {
    let detail = "the workflow has no portal: set spec.portal, with replicas: 0 if your own website serves the pages";
    Problem::new(ProblemKind::NoPortal, detail)
}

fn busy() -> Problem {
    let detail = "the gateway is serving its maximum number of visitors, and no changes were made";
    Problem::retryable(ProblemKind::Overloaded, detail, Duration::from_secs(5))
}

fn workflow_limit_reached() -> Problem {
    let detail =
        "the workflow has reached spec.portal.codesPerHour: offer the visitor your other methods";
    Problem::retryable(ProblemKind::PortalLimit, detail, Duration::from_secs(60))
}

fn session_expired() -> Problem {
    let detail =
        "the token has no valid code or session for this call: send a new code with a new token";
    Problem::new(ProblemKind::SessionExpired, detail)
}
