//! `kubectl domicile desk WORKFLOW`: serves the desk of a `RightsWorkflow` on localhost, without an
//! identity provider.
//!
//! A reverse proxy on 127.0.0.1 forwards HTTP requests to a desk pod through `kubectl port-forward`
//! and adds a ServiceAccount token. Access requires the random secret in the printed link, which
//! the browser then stores in a cookie. The proxy rejects other `Host` headers to prevent DNS
//! rebinding. The token is never printed or sent to the browser.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::stream;
use kube::Client;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::ClusterArgs;
use super::gateway_session::{
    ServiceConnection, TOKEN_TTL_SECONDS, create_token, read_client_settings,
};
use super::lookup::get_workflow;
use super::output::print_text;
use super::process::shutdown_token;
use domicile_api::names::rights::{self, FRONT_DESK};

/// Maximum size of a request body. The largest body is a form that carries a spreadsheet.
const MAX_BODY_BYTES: usize = 96 << 20;
/// Age at which the ServiceAccount token is replaced.
const TOKEN_REFRESH_AGE: Duration = Duration::from_secs(TOKEN_TTL_SECONDS.unsigned_abs() / 2);
/// Request headers that are forwarded to the desk. Cookies and credentials are deliberately absent.
const FORWARDED_HEADERS: [HeaderName; 8] = [
    header::ACCEPT,
    header::ACCEPT_LANGUAGE,
    header::CONTENT_TYPE,
    header::IF_NONE_MATCH,
    header::ORIGIN,
    HeaderName::from_static("sec-fetch-dest"),
    HeaderName::from_static("sec-fetch-mode"),
    HeaderName::from_static("sec-fetch-site"),
];
/// Response headers that apply to a single connection and are not forwarded.
const HOP_BY_HOP_HEADERS: [HeaderName; 3] = [
    header::CONNECTION,
    header::CONTENT_LENGTH,
    header::TRANSFER_ENCODING,
];

/// The command line of `desk`.
#[derive(Debug, clap::Args)]
pub struct DeskCommand {
    /// Name of the RightsWorkflow. If omitted, runs the desk server, as the desk's pods do.
    pub workflow: Option<String>,
    #[command(flatten)]
    args: DeskArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl DeskCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let workflow = self.workflow.context(
            "a RightsWorkflow name is required: run `kubectl domicile desk WORKFLOW`. To list workflows, run `kubectl domicile \
             requests -A`",
        )?;
        let (client, namespace) = self.cluster.connect().await?;
        let stop = shutdown_token()?;
        Box::pin(run(
            client,
            &namespace,
            &workflow,
            self.args,
            &self.cluster,
            stop,
            print_text,
        ))
        .await
    }
}

/// Takes the place of the desk server's options in a binary that does not contain that server.
#[derive(Debug, clap::Args)]
#[command(mut_arg("workflow", |arg| arg.help("Name of the RightsWorkflow")))]
pub struct NoDeskServer {}

/// Options of the local proxy for the desk.
#[derive(Clone, Debug, clap::Args)]
pub struct DeskArgs {
    /// ServiceAccount to authenticate to the desk as. It must be bound to the role domicile-desk or domicile-desk-lead.
    #[arg(long = "as-account", value_name = "NAME", default_value = FRONT_DESK)]
    pub account: String,
    /// Local port to listen on. 0 selects a free port.
    #[arg(long, default_value_t = 0)]
    pub port: u16,
}

/// Forwards HTTP requests to a desk through a port-forward.
struct DeskProxy {
    client: Client,
    namespace: String,
    service: String,
    account: String,
    ca_pem: String,
    audience: String,
    cluster: ClusterArgs,
    /// Breaks when its pod terminates, and is then reopened.
    connection: Mutex<Option<Arc<ServiceConnection>>>,
    /// The ServiceAccount token, and the time at which it was created.
    token: Mutex<Option<(String, Instant)>>,
}

/// Access control for the local listener.
#[derive(Clone)]
struct AccessGuard {
    port: u16,
    /// The random value in the printed link, and afterwards in the session cookie.
    secret: Arc<str>,
}

/// Starts the proxy, passes its link to `print`, and serves requests until `stop` is canceled.
pub async fn run(
    client: Client,
    namespace: &str,
    workflow: &str,
    args: DeskArgs,
    cluster: &ClusterArgs,
    stop: CancellationToken,
    print: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let workflow_object = get_workflow(&client, namespace, workflow).await?;
    ensure!(
        workflow_object.spec.desk.is_some(),
        "the desk is not enabled for workflow {workflow}; set `spec.desk: {{}}` and wait until the workflow is Ready"
    );
    let settings = read_client_settings(&client, namespace, workflow).await?;
    let proxy = DeskProxy {
        ca_pem: settings.ca_pem,
        audience: settings.audience,
        client,
        namespace: namespace.to_owned(),
        service: rights::desk_service(workflow),
        account: args.account,
        cluster: cluster.clone(),
        connection: Mutex::default(),
        token: Mutex::default(),
    };
    // Connect now, so that errors appear in the terminal and not in the browser.
    proxy.cached_token().await?;
    proxy.connect(None).await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await;
    let listener = listener.with_context(|| format!("failed to listen on port {}", args.port))?;
    let guard = AccessGuard {
        port: listener.local_addr()?.port(),
        secret: Uuid::new_v4().simple().to_string().into(),
    };
    print(&format!(
        "Serving the desk of workflow {workflow} as ServiceAccount {}. Press Ctrl+C to stop. Open this link:\n  \
         http://127.0.0.1:{}/open/{}\n",
        proxy.account, guard.port, guard.secret
    ))?;
    let app = Router::new()
        .fallback(handle_request)
        .with_state((guard, Arc::new(proxy)));
    let server = axum::serve(listener, app);
    tokio::select! {
        () = stop.cancelled() => Ok(()),
        result = async { server.await } => result.context("the local proxy for the desk failed"),
    }
}

async fn handle_request(
    State((guard, proxy)): State<(AccessGuard, Arc<DeskProxy>)>,
    request: Request,
) -> Response {
    match guard.authorize(request.uri().path(), request.headers()) {
        Ok(()) => proxy.handle(request).await,
        Err(response) => *response,
    }
}

impl AccessGuard {
    /// Checks the `Host` header and the session cookie. The error is the response to send instead
    /// of forwarding: a rejection, or the redirect that sets the cookie.
    fn authorize(&self, path: &str, headers: &HeaderMap) -> Result<(), Box<Response>> {
        let header_value = |name| {
            headers
                .get(name)
                .and_then(|v: &HeaderValue| v.to_str().ok())
        };
        let reject =
            |status, message: &'static str| Err(Box::new((status, message).into_response()));
        let allowed_hosts = ["127.0.0.1", "localhost"].map(|host| format!("{host}:{}", self.port));
        if !header_value(header::HOST)
            .is_some_and(|host| allowed_hosts.iter().any(|allowed| allowed == host))
        {
            return reject(
                StatusCode::MISDIRECTED_REQUEST,
                "Invalid Host header. Open the desk at 127.0.0.1 or localhost.\n",
            );
        }
        // Browsers share cookies between all ports of a host, so the name includes the port.
        let cookie = format!("domicile-desk-{}={}", self.port, self.secret);
        if path.strip_prefix("/open/") == Some(&self.secret) {
            let cookie = format!("{cookie}; Path=/; HttpOnly; SameSite=Strict");
            let headers = [
                (header::LOCATION, "/".to_owned()),
                (header::SET_COOKIE, cookie),
            ];
            return Err(Box::new((StatusCode::SEE_OTHER, headers).into_response()));
        }
        let cookies = header_value(header::COOKIE).unwrap_or_default();
        if cookies
            .split(';')
            .any(|candidate| candidate.trim() == cookie)
        {
            return Ok(());
        }
        reject(
            StatusCode::FORBIDDEN,
            "To sign in, open the link that `kubectl domicile desk` printed.\n",
        )
    }
}

impl DeskProxy {
    async fn handle(&self, request: Request) -> Response {
        match self.forward(request).await {
            Ok(response) => response,
            Err(e) => {
                let message =
                    format!("Failed to reach the desk: {e:#}. Reload the page to try again.\n");
                (StatusCode::BAD_GATEWAY, message).into_response()
            }
        }
    }

    /// Sends the browser's request to the desk with the ServiceAccount token, and returns the
    /// desk's response.
    async fn forward(&self, request: Request) -> anyhow::Result<Response> {
        let (parts, body) = request.into_parts();
        let body = to_bytes(body, MAX_BODY_BYTES)
            .await
            .context("the request body is too large")?;
        let mut headers = parts.headers;
        let headers: HeaderMap = FORWARDED_HEADERS
            .into_iter()
            .filter_map(|name| Some((name.clone(), headers.remove(name)?)))
            .collect();
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let mut connection = self.connect(None).await?;
        let mut first_attempt = true;
        loop {
            let upstream_request = connection
                .client
                .request(
                    parts.method.clone(),
                    format!("{}{path}", connection.base_url),
                )
                .headers(headers.clone())
                .bearer_auth(self.cached_token().await?)
                .body(body.clone());
            match upstream_request.send().await {
                Ok(response) => return Ok(relay_response(response)),
                // The pod may have terminated. Retry once, but only if the request is a GET or was
                // never sent, so that no action runs twice.
                Err(e) if first_attempt && (e.is_connect() || parts.method == Method::GET) => {
                    connection = self.connect(Some(&connection)).await?;
                    first_attempt = false;
                }
                Err(e) => return Err(e.without_url().into()),
            }
        }
    }

    /// Returns the cached connection. Opens a new one if there is none, or if the cached one is
    /// `broken`.
    async fn connect(
        &self,
        broken: Option<&Arc<ServiceConnection>>,
    ) -> anyhow::Result<Arc<ServiceConnection>> {
        let mut cached = self.connection.lock().await;
        if let Some(connection) = &*cached
            && broken.is_none_or(|broken| !Arc::ptr_eq(connection, broken))
        {
            return Ok(connection.clone());
        }
        let opened =
            ServiceConnection::open(&self.namespace, &self.service, &self.ca_pem, &self.cluster);
        let opened = Arc::new(opened.await?);
        *cached = Some(opened.clone());
        Ok(opened)
    }

    async fn cached_token(&self) -> anyhow::Result<String> {
        let mut cached = self.token.lock().await;
        if let Some((token, created)) = &*cached
            && created.elapsed() < TOKEN_REFRESH_AGE
        {
            return Ok(token.clone());
        }
        let new_token =
            create_token(&self.client, &self.namespace, &self.account, &self.audience).await?;
        *cached = Some((new_token.clone(), Instant::now()));
        Ok(new_token)
    }
}

/// Streams the desk's response to the browser.
fn relay_response(mut response: reqwest::Response) -> Response {
    let mut headers = std::mem::take(response.headers_mut());
    for name in HOP_BY_HOP_HEADERS {
        headers.remove(name);
    }
    let status = response.status();
    let chunks = stream::try_unfold(response, async |mut response| {
        let chunk = response.chunk().await?;
        Ok::<_, reqwest::Error>(chunk.map(|chunk| (chunk, response)))
    });
    (status, headers, Body::from_stream(chunks)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guard_requires_local_host_and_secret() {
        let guard = AccessGuard {
            port: 4000,
            secret: "word".into(),
        };
        let authorize = |path: &str, host: &'static str, cookie: &'static str| {
            let headers = [(header::HOST, host), (header::COOKIE, cookie)];
            let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
            let result = guard.authorize(path, &headers.into_iter().collect());
            result.map_err(|response| response.status().as_u16())
        };
        let (local_host, valid_cookie) = ("127.0.0.1:4000", "a=b; domicile-desk-4000=word");
        assert_eq!(authorize("/", local_host, valid_cookie), Ok(()));
        assert_eq!(authorize("/", "localhost:4000", valid_cookie), Ok(()));
        for invalid_host in ["evil.example:4000", "127.0.0.1:4001", "127.0.0.1", ""] {
            assert_eq!(
                authorize("/", invalid_host, valid_cookie),
                Err(421),
                "{invalid_host}"
            );
            assert_eq!(
                authorize("/open/word", invalid_host, ""),
                Err(421),
                "{invalid_host}"
            );
        }
        assert_eq!(authorize("/open/word", local_host, ""), Err(303));
        for invalid_cookie in [
            "",
            "domicile-desk-4000=wor",
            "domicile-desk-4001=word",
            "word",
        ] {
            assert_eq!(
                authorize("/", local_host, invalid_cookie),
                Err(403),
                "{invalid_cookie}"
            );
        }
        assert_eq!(authorize("/open/other", local_host, ""), Err(403));
    }
}
