//! Calls the gateway's `/v1/portal` endpoints, and reduces their errors to those that a visitor can
//! act on.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use axum::http::{Method, StatusCode};
use domicile_gateway::problem::{ProblemKind, TYPE_URI_PREFIX};
use domicile_requests::portal::{SESSION_HEADER, files};
use domicile_shared::postgres::tls_client_config;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

/// Exceeds the gateway's wait for a failover, and stays below the 30 seconds of common load balancers.
const CALL_TIMEOUT: Duration = Duration::from_secs(27);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delays before the retries of a call that got no response. All calls are idempotent.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];
/// How long the portal refuses a call itself after the gateway has reported the workflow's limit.
const LIMIT_CACHE_TIME: Duration = Duration::from_secs(5);

/// Why a form had no effect, or an unknown one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    Email,
    Regime,
    Kind,
    Purposes,
    Message,
    WrongCode,
    Expired,
    Duplicate,
    NotDownloaded,
    ExportGone,
    AddressLimit,
    ProxyLimit,
    MailboxLimit,
    WorkflowLimit,
    Busy,
    /// The gateway may have carried out the call.
    Unconfirmed,
    Unavailable,
}

impl Failure {
    /// Returns the metric label, the name of the text and the status of the page.
    fn describe(self) -> (&'static str, &'static str, u16) {
        match self {
            Self::Email => ("invalid", "error-email", 422),
            Self::Regime => ("invalid", "error-residence", 422),
            Self::Kind => ("invalid", "error-kind", 422),
            Self::Purposes => ("invalid", "error-purposes", 422),
            Self::Message => ("invalid", "error-message", 422),
            Self::WrongCode => ("wrong-code", "error-code", 422),
            Self::Expired => ("expired", "error-expired", 410),
            Self::Duplicate => ("duplicate", "error-duplicate", 409),
            Self::NotDownloaded => ("not-downloaded", "error-not-downloaded", 409),
            Self::ExportGone => ("export-gone", "error-export-gone", 410),
            Self::AddressLimit => ("address-limit", "error-limit", 429),
            Self::ProxyLimit => ("proxy-limit", "error-limit", 429),
            Self::MailboxLimit => ("mailbox-limit", "error-mailbox-limit", 429),
            Self::WorkflowLimit => ("workflow-limit", "error-limit", 429),
            Self::Busy => ("busy", "error-limit", 429),
            Self::Unconfirmed => ("unavailable", "error-unconfirmed", 503),
            Self::Unavailable => ("unavailable", "error-unavailable", 503),
        }
    }

    pub fn name(self) -> &'static str {
        self.describe().0
    }

    pub fn text(self) -> &'static str {
        self.describe().1
    }

    pub fn status(self) -> StatusCode {
        StatusCode::from_u16(self.describe().2).unwrap_or_default()
    }

    fn from_problem(problem: &Value) -> Self {
        let slug = problem["type"]
            .as_str()
            .and_then(|uri| uri.strip_prefix(TYPE_URI_PREFIX));
        match ProblemKind::ALL
            .iter()
            .find(|kind| Some(kind.slug()) == slug)
        {
            Some(ProblemKind::WrongCode) => Self::WrongCode,
            Some(ProblemKind::SessionExpired) => Self::Expired,
            Some(ProblemKind::KeyReused) => Self::Duplicate,
            Some(ProblemKind::WrongState) => Self::NotDownloaded,
            Some(ProblemKind::ArchiveGone) => Self::ExportGone,
            Some(ProblemKind::MailboxLimit) => Self::MailboxLimit,
            Some(ProblemKind::PortalLimit) => Self::WorkflowLimit,
            Some(ProblemKind::Overloaded | ProblemKind::RateLimited) => Self::Busy,
            Some(ProblemKind::Invalid) if problem["errors"][0]["pointer"] == "/message" => {
                Self::Message
            }
            kind => {
                // The gateway's messages never quote input.
                warn!(
                    problem = slug,
                    detail = problem["detail"].as_str(),
                    "the gateway refused a call"
                );
                match kind {
                    Some(
                        ProblemKind::LedgerUnavailable
                        | ProblemKind::LedgerFull
                        | ProblemKind::Internal,
                    )
                    | None => Self::Unconfirmed,
                    Some(_) => Self::Unavailable,
                }
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Call {
    SendCode,
    /// Has a limit of its own.
    SendExportCode,
    CheckCode,
    Submit,
    OptOut,
    Download,
    ConfirmDownload,
}

impl Call {
    fn endpoint(self) -> (Method, &'static str) {
        match self {
            Self::SendCode | Self::SendExportCode => (Method::POST, "codes"),
            Self::CheckCode => (Method::POST, "sessions"),
            Self::Submit => (Method::POST, "requests"),
            Self::OptOut => (Method::POST, "opt-outs"),
            Self::Download => (Method::GET, "export"),
            Self::ConfirmDownload => (Method::POST, "export/received"),
        }
    }
}

#[derive(Clone)]
struct Credentials {
    ca: Vec<u8>,
    http: reqwest::Client,
    token: String,
}

impl Credentials {
    /// Keeps the connections of `previous` unless the CA has changed.
    fn load(dir: &Path, previous: Option<Self>) -> anyhow::Result<Self> {
        let read = |name| {
            std::fs::read(dir.join(name))
                .with_context(|| format!("failed to read {name} in {}", dir.display()))
        };
        let (ca, token) = (read(files::GATEWAY_CA)?, read(files::TOKEN)?);
        let http = match previous.filter(|previous| previous.ca == ca) {
            Some(previous) => previous.http,
            None => reqwest::Client::builder()
                .tls_backend_preconfigured(tls_client_config(Some(&ca), None)?)
                .no_proxy()
                .connect_timeout(CONNECT_TIMEOUT)
                .build()?,
        };
        let token = String::from_utf8_lossy(&token).trim().to_owned();
        Ok(Self { ca, http, token })
    }
}

pub struct GatewayClient {
    url: String,
    dir: PathBuf,
    credentials: watch::Sender<Credentials>,
    limited_until: Mutex<HashMap<Call, Instant>>,
}

impl GatewayClient {
    pub fn new(url: &str, dir: PathBuf) -> anyhow::Result<Self> {
        Ok(Self {
            url: format!("{url}/v1/portal"),
            credentials: watch::Sender::new(Credentials::load(&dir, None)?),
            dir,
            limited_until: Mutex::default(),
        })
    }

    pub fn reload(&self) -> anyhow::Result<()> {
        let previous = self.credentials.borrow().clone();
        self.credentials
            .send_replace(Credentials::load(&self.dir, Some(previous))?);
        Ok(())
    }

    /// Returns a successful response, whose body is unread. `body` is null for none.
    pub async fn call(
        &self,
        call: Call,
        session: Option<&str>,
        body: &Value,
    ) -> Result<reqwest::Response, Failure> {
        let limits = || {
            self.limited_until
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        if limits()
            .get(&call)
            .is_some_and(|until| *until > Instant::now())
        {
            return Err(Failure::WorkflowLimit);
        }
        let result = timeout(CALL_TIMEOUT, self.send(call, session, body)).await;
        let result = result.unwrap_or(Err(Failure::Unconfirmed));
        if matches!(result, Err(Failure::WorkflowLimit)) {
            limits().insert(call, Instant::now() + LIMIT_CACHE_TIME);
        }
        result
    }

    async fn send(
        &self,
        call: Call,
        session: Option<&str>,
        body: &Value,
    ) -> Result<reqwest::Response, Failure> {
        let Credentials { http, token, .. } = self.credentials.borrow().clone();
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let (method, path) = call.endpoint();
            let mut request = http
                .request(method, format!("{}/{path}", self.url))
                .bearer_auth(&token);
            if let Some(session) = session {
                request = request.header(SESSION_HEADER, session);
            }
            if !body.is_null() {
                request = request.json(body);
            }
            match (request.send().await, delays.next()) {
                (Ok(response), _) if response.status().is_success() => return Ok(response),
                (Ok(response), _) => {
                    return Err(Failure::from_problem(
                        &response.json().await.unwrap_or_default(),
                    ));
                }
                (Err(_), Some(delay)) => sleep(delay).await,
                (Err(error), None) => {
                    warn!(
                        error = format!("{:#}", anyhow::Error::from(error)),
                        "failed to call the gateway"
                    );
                    return Err(Failure::Unconfirmed);
                }
            }
        }
    }
}
