//! `kubectl domicile desk WORKFLOW`: serves a workflow's desk (web console) on localhost, without
//! an identity provider.
//!
//! A reverse proxy on 127.0.0.1 forwards requests to the desk and adds a ServiceAccount token.
//! Access requires the random secret in the printed link, which the browser then stores in a
//! cookie. The proxy rejects other `Host` headers to prevent DNS rebinding. The token is never
//! printed or sent to the browser.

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

use super::gateway_session::{TOKEN_SECONDS, Way, authority, token};
use super::{ClusterArgs, requests};
use domicile_api::names::rights::{self, FRONT_DESK};

/// Maximum size of a request body. The largest body is a form that carries a spreadsheet.
const BODY: usize = 96 << 20;
/// Age at which the ServiceAccount token is replaced.
const RENEWED: Duration = Duration::from_secs(TOKEN_SECONDS.unsigned_abs() / 2);
/// Request headers that are forwarded to the desk. Cookies and credentials are deliberately absent.
const HANDED_ON: [HeaderName; 8] = [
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
const OF_CONNECTIONS: [HeaderName; 3] = [
    header::CONNECTION,
    header::CONTENT_LENGTH,
    header::TRANSFER_ENCODING,
];

/// How a desk is opened.
#[derive(Clone, Debug, clap::Args)]
pub struct OpenDesk {
    /// ServiceAccount to authenticate to the desk as. It must be bound to the role domicile-desk or domicile-requests.
    #[arg(long = "as-account", value_name = "NAME", default_value = FRONT_DESK)]
    pub account: String,
    /// Local port to listen on. 0 selects a free port.
    #[arg(long, default_value_t = 0)]
    pub port: u16,
}

/// Forwards HTTP requests to a desk through a port-forward.
struct Desk {
    client: Client,
    namespace: String,
    service: String,
    account: String,
    authority: String,
    cluster: ClusterArgs,
    /// Breaks when its pod terminates, and is then reopened.
    way: Mutex<Option<Arc<Way>>>,
    token: Mutex<Option<(String, Instant)>>,
}

/// Access control for the local listener.
#[derive(Clone)]
struct Guard {
    port: u16,
    word: Arc<str>,
}

/// Starts the proxy, passes its link to `print`, and serves requests until `stop` is canceled.
pub async fn run(
    client: Client,
    namespace: &str,
    workflow: &str,
    args: OpenDesk,
    cluster: &ClusterArgs,
    stop: CancellationToken,
    say: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let found = requests::get(&client, namespace, workflow).await?;
    ensure!(
        found.spec.desk.is_some(),
        "the desk is not enabled for workflow {workflow}; set `spec.desk: {{}}` and wait until the workflow is Ready"
    );
    let desk = Desk {
        authority: authority(&client, namespace, workflow).await?,
        client,
        namespace: namespace.to_owned(),
        service: rights::desk_service(workflow),
        account: args.account,
        cluster: cluster.clone(),
        way: Mutex::default(),
        token: Mutex::default(),
    };
    // Connect now, so that errors appear in the terminal and not in the browser.
    desk.token().await?;
    desk.way(None).await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await;
    let listener = listener.with_context(|| format!("failed to listen on port {}", args.port))?;
    let guard = Guard {
        port: listener.local_addr()?.port(),
        word: Uuid::new_v4().simple().to_string().into(),
    };
    say(&format!(
        "Serving the desk of workflow {workflow} as ServiceAccount {}. Press Ctrl+C to stop. Open this link:\n  \
         http://127.0.0.1:{}/open/{}\n",
        desk.account, guard.port, guard.word
    ))?;
    let app = Router::new()
        .fallback(answer)
        .with_state((guard, Arc::new(desk)));
    let serving = axum::serve(listener, app);
    tokio::select! {
        () = stop.cancelled() => Ok(()),
        ended = async { serving.await } => ended.context("the local proxy for the desk failed"),
    }
}

async fn answer(State((guard, desk)): State<(Guard, Arc<Desk>)>, request: Request) -> Response {
    match guard.look(request.uri().path(), request.headers()) {
        Ok(()) => desk.ask(request).await,
        Err(instead) => *instead,
    }
}

impl Guard {
    /// Checks the `Host` header and the session cookie. The error is the response to send instead
    /// of forwarding: a rejection, or the redirect that sets the cookie.
    fn look(&self, path: &str, headers: &HeaderMap) -> Result<(), Box<Response>> {
        let text = |name| {
            headers
                .get(name)
                .and_then(|v: &HeaderValue| v.to_str().ok())
        };
        let refuse = |status, why: &'static str| Err(Box::new((status, why).into_response()));
        let own = ["127.0.0.1", "localhost"].map(|host| format!("{host}:{}", self.port));
        if !text(header::HOST).is_some_and(|host| own.iter().any(|own| own == host)) {
            return refuse(
                StatusCode::MISDIRECTED_REQUEST,
                "Invalid Host header. Open the desk at 127.0.0.1 or localhost.\n",
            );
        }
        // Browsers share cookies between all ports of a host, so the name includes the port.
        let cookie = format!("domicile-desk-{}={}", self.port, self.word);
        if path.strip_prefix("/open/") == Some(&self.word) {
            let cookie = format!("{cookie}; Path=/; HttpOnly; SameSite=Strict");
            let headers = [
                (header::LOCATION, "/".to_owned()),
                (header::SET_COOKIE, cookie),
            ];
            return Err(Box::new((StatusCode::SEE_OTHER, headers).into_response()));
        }
        let cookies = text(header::COOKIE).unwrap_or_default();
        if cookies.split(';').any(|one| one.trim() == cookie) {
            return Ok(());
        }
        refuse(
            StatusCode::FORBIDDEN,
            "To sign in, open the link that `kubectl domicile desk` printed.\n",
        )
    }
}

impl Desk {
    async fn ask(&self, request: Request) -> Response {
        match self.hand_on(request).await {
            Ok(response) => response,
            Err(e) => {
                let why =
                    format!("Failed to reach the desk: {e:#}. Reload the page to try again.\n");
                (StatusCode::BAD_GATEWAY, why).into_response()
            }
        }
    }

    async fn hand_on(&self, request: Request) -> anyhow::Result<Response> {
        let (parts, body) = request.into_parts();
        let body = to_bytes(body, BODY)
            .await
            .context("the request body is too large")?;
        let mut headers = parts.headers;
        let headers: HeaderMap = HANDED_ON
            .into_iter()
            .filter_map(|name| Some((name.clone(), headers.remove(name)?)))
            .collect();
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let mut way = self.way(None).await?;
        let mut first = true;
        loop {
            let asked = way
                .client
                .request(parts.method.clone(), format!("{}{path}", way.place))
                .headers(headers.clone())
                .bearer_auth(self.token().await?)
                .body(body.clone());
            match asked.send().await {
                Ok(answer) => return Ok(handed_back(answer)),
                // The pod may have terminated. Retry once, but only if the request is a GET or was
                // never sent, so that no action runs twice.
                Err(e) if first && (e.is_connect() || parts.method == Method::GET) => {
                    way = self.way(Some(&way)).await?;
                    first = false;
                }
                Err(e) => return Err(e.without_url().into()),
            }
        }
    }

    /// Returns the cached connection. Opens a new one if there is none, or if the cached one is
    /// `broken`.
    async fn way(&self, broken: Option<&Arc<Way>>) -> anyhow::Result<Arc<Way>> {
        let mut present = self.way.lock().await;
        if let Some(way) = &*present
            && broken.is_none_or(|broken| !Arc::ptr_eq(way, broken))
        {
            return Ok(way.clone());
        }
        let opened = Way::open(
            &self.namespace,
            &self.service,
            &self.authority,
            &self.cluster,
        );
        let opened = Arc::new(opened.await?);
        *present = Some(opened.clone());
        Ok(opened)
    }

    async fn token(&self) -> anyhow::Result<String> {
        let mut present = self.token.lock().await;
        if let Some((token, made)) = &*present
            && made.elapsed() < RENEWED
        {
            return Ok(token.clone());
        }
        let made = token(&self.client, &self.namespace, &self.account).await?;
        *present = Some((made.clone(), Instant::now()));
        Ok(made)
    }
}

/// Streams the desk's response to the browser.
fn handed_back(mut answer: reqwest::Response) -> Response {
    let mut headers = std::mem::take(answer.headers_mut());
    for name in OF_CONNECTIONS {
        headers.remove(name);
    }
    let status = answer.status();
    let pieces = stream::try_unfold(answer, async |mut answer| {
        let piece = answer.chunk().await?;
        Ok::<_, reqwest::Error>(piece.map(|piece| (piece, answer)))
    });
    (status, headers, Body::from_stream(pieces)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_has_the_word_comes_in_at_this_address_alone() {
        let guard = Guard {
            port: 4000,
            word: "word".into(),
        };
        let look = |path: &str, host: &'static str, cookie: &'static str| {
            let headers = [(header::HOST, host), (header::COOKIE, cookie)];
            let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
            let seen = guard.look(path, &headers.into_iter().collect());
            seen.map_err(|response| response.status().as_u16())
        };
        let (here, known) = ("127.0.0.1:4000", "a=b; domicile-desk-4000=word");
        assert_eq!(look("/", here, known), Ok(()));
        assert_eq!(look("/", "localhost:4000", known), Ok(()));
        for other in ["evil.example:4000", "127.0.0.1:4001", "127.0.0.1", ""] {
            assert_eq!(look("/", other, known), Err(421), "{other}");
            assert_eq!(look("/open/word", other, ""), Err(421), "{other}");
        }
        assert_eq!(look("/open/word", here, ""), Err(303));
        for stranger in [
            "",
            "domicile-desk-4000=wor",
            "domicile-desk-4001=word",
            "word",
        ] {
            assert_eq!(look("/", here, stranger), Err(403), "{stranger}");
        }
        assert_eq!(look("/open/other", here, ""), Err(403));
    }
}
