//! Sign-in as a browser performs it, against a local identity provider over TLS.
//!
//! Both tokio's clock and the wall clock are frozen, so no timeout or expiry depends on the
//! machine's speed.

mod sessions;
mod tokens;

use std::collections::BTreeMap;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use domicile_test_support::identity_provider::{ApiServer, IdentityProvider, Params};
use serde_json::{Value, json};
use tower::ServiceExt as _;

use super::*;

const DESK: &str = "https://desk.example";

/// A desk and one browser. The desk's pages show their path, and the user's name and groups.
struct Fixture {
    auth: Arc<SignIn>,
    provider: Arc<IdentityProvider>,
    server: Arc<ApiServer>,
    cookies: Mutex<BTreeMap<String, String>>,
    dir: tempfile::TempDir,
    _clock_guard: mpsc::Sender<()>,
}

/// Keeps tokio's paused clock from jumping to the next timeout while a test waits for a socket.
/// Tokio does not advance it while a blocking task runs, and this one runs until the guard is
/// dropped. It also ends after ten minutes, so that a hung test runs into its timeouts.
fn hold_clock() -> mpsc::Sender<()> {
    let (guard, dropped) = mpsc::channel();
    tokio::task::spawn_blocking(move || dropped.recv_timeout(Duration::from_secs(600)));
    guard
}

impl Fixture {
    async fn new() -> Self {
        Self::with_spec(|_| {}).await
    }

    async fn with_spec(edit_spec: impl FnOnce(&mut Value)) -> Self {
        let clock_guard = hold_clock();
        let dir = tempfile::tempdir().unwrap();
        let provider = IdentityProvider::start(dir.path()).await;
        let mut spec = json!({"url": DESK, "signIn": provider.settings()});
        edit_spec(&mut spec);
        let keys = dir.path().join("keys");
        std::fs::create_dir(&keys).unwrap();
        // A test may run at midnight.
        let today = clock::now().to_zoned(jiff::tz::TimeZone::UTC).date();
        let days = [today, today.tomorrow().unwrap()].map(|day| format!("epoch-{day}"));
        for name in days.iter().map(String::as_str).chain(["hash"]) {
            std::fs::write(keys.join(name), rand::random::<[u8; 32]>()).unwrap();
        }
        let server = Arc::new(ApiServer::default());
        let config = SignInConfig {
            client: server.client(),
            subject: ReviewScope {
                namespace: "records".into(),
                workflow: "consumers".into(),
                audiences: vec!["domicile".into()],
            },
            desk: serde_json::from_value(spec).unwrap(),
            secrets_dir: dir.path().join("desk"),
            cookie_keys_dir: keys,
        };
        Self {
            auth: Arc::new(SignIn::new(config).unwrap()),
            provider,
            server,
            cookies: Mutex::default(),
            dir,
            _clock_guard: clock_guard,
        }
    }

    /// Sends one request with the browser's cookies, and stores the cookies of the response. `mode` is `Sec-Fetch-Mode`.
    async fn send(&self, method: &str, mode: &str, path: &str) -> Response {
        let cookies = self.cookies.lock().unwrap().clone();
        let cookies: Vec<String> = cookies.iter().map(|(k, v)| format!("{k}={v}")).collect();
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("sec-fetch-mode", mode)
            .header("cookie", cookies.join("; "))
            .body(Body::empty());
        let page = async |State(auth): State<Arc<SignIn>>, request: Parts| {
            let user = auth.authenticate(&request).await;
            user.map(|user| format!("{} {} {}", request.uri, user.name, user.groups.join(",")))
                .into_response()
        };
        let pages = Router::new()
            .route("/", axum::routing::any(page))
            .with_state(self.auth.clone());
        let response = self
            .auth
            .clone()
            .attach(pages)
            .oneshot(request.unwrap())
            .await
            .unwrap();
        for cookie in response.headers().get_all("set-cookie") {
            let cookie = cookie.to_str().unwrap();
            assert!(
                cookie.contains("; Secure; HttpOnly; SameSite=Lax"),
                "{cookie}"
            );
            assert!(cookie.len() < 3100, "{} bytes", cookie.len());
            let (name, rest) = cookie.split_once('=').unwrap();
            let value = rest.split(';').next().unwrap();
            let mut jar = self.cookies.lock().unwrap();
            jar.insert(name.to_owned(), value.to_owned());
            jar.retain(|_, value| !value.is_empty());
        }
        response
    }

    /// Returns the desk path that a response leads to, by a redirect or by way of the provider.
    fn next_path(&self, response: &Response) -> Option<String> {
        let header = |name: &str| Some(response.headers().get(name)?.to_str().unwrap());
        if let Some(location) = header("location") {
            // Chromium blocks a redirect to another origin after a form.
            assert!(location.starts_with('/'), "{location}");
            return Some(location.to_owned());
        }
        let prefix = format!("0; url={}/authorize?", self.provider.issuer);
        let query = header("refresh")?.strip_prefix(&prefix).unwrap();
        let callback = self.provider.authorize(
            form_urlencoded::parse(query.as_bytes())
                .into_owned()
                .collect(),
        );
        Some(callback.strip_prefix(DESK).unwrap().to_owned())
    }

    /// Navigates to `path`, and returns the page at which the browser ends up.
    async fn open(&self, path: &str) -> (StatusCode, String) {
        let mut path = path.to_owned();
        for _ in 0..10 {
            let response = self.send("GET", "navigate", &path).await;
            match self.next_path(&response) {
                Some(next) => path = next,
                None => return (response.status(), body_text(response).await),
            }
        }
        panic!("redirect loop at {path}");
    }

    async fn assert_admitted(&self) {
        let (status, text) = self.open("/").await;
        assert_eq!(status, StatusCode::OK, "{text}");
    }

    /// Returns the statuses of a form submission and of a page's background poll.
    async fn post_and_poll(&self) -> [u16; 2] {
        [
            self.send("POST", "navigate", "/").await,
            self.send("GET", "cors", "/").await,
        ]
        .map(|r| r.status().as_u16())
    }

    /// Simulates that `minutes` pass, for the session and for the cached discovery.
    async fn advance(&self, minutes: i64) {
        self.auth
            .oidc
            .as_ref()
            .unwrap()
            .provider
            .clear_cache()
            .await;
        let mut cookies = self.cookies.lock().unwrap();
        let session = self.provider.backdate_session(
            &self.dir.path().join("keys"),
            &cookies[SESSION_COOKIE.name],
            minutes,
        );
        *cookies = BTreeMap::from([(SESSION_COOKIE.name.to_owned(), session)]);
    }

    fn authorizations(&self) -> Vec<Params> {
        self.provider.with_state(|p| p.authorizations.clone())
    }

    fn set_claim(&self, name: &str, value: Value) {
        self.provider
            .with_state(|p| p.user.as_mut().unwrap()[name] = value);
    }
}

async fn body_text(response: Response) -> String {
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    String::from_utf8(body.to_vec())
        .unwrap()
        .replace("&#39;", "'")
        .replace("&amp;", "&")
}

#[tokio::test(start_paused = true)]
async fn sign_in_returns_to_requested_page() {
    let fixture = Fixture::new().await;
    let (_, page) = fixture.open("/?state=open&kind=deletion").await;
    assert_eq!(
        page,
        "/?state=open&kind=deletion desk:ada@example.com desk:team"
    );
    assert_eq!(fixture.authorizations()[0]["scope"], "openid email groups");
    let names: Vec<String> = fixture.cookies.lock().unwrap().keys().cloned().collect();
    assert_eq!(names, [SESSION_COOKIE.name]);
    // Search for a long word, because the ciphertext can contain any three letters by chance.
    assert!(!format!("{:?}", fixture.cookies).contains("example"));
}

#[tokio::test(start_paused = true)]
async fn sign_out_links_to_the_provider_with_the_id_token() {
    let fixture = Fixture::new().await;
    fixture.assert_admitted().await;
    let page = body_text(fixture.send("POST", "navigate", "/sign-out").await).await;
    let link = format!("{}/logout?id_token_hint=ey", fixture.provider.issuer);
    assert!(
        page.contains(&link) && page.contains("&client_id=desk"),
        "{page}"
    );
    assert_eq!(fixture.post_and_poll().await, [401, 401]);

    // An ID token that is too large for the cookie is dropped.
    fixture.set_claim("padding", json!("x".repeat(3000)));
    fixture.assert_admitted().await;
    let page = body_text(fixture.send("POST", "navigate", "/sign-out").await).await;
    assert!(page.contains("/logout?client_id=desk"), "{page}");
}

#[tokio::test(start_paused = true)]
async fn code_is_valid_only_for_its_own_sign_in() {
    let fixture = Fixture::new().await;
    let start = async || {
        fixture
            .next_path(&fixture.send("GET", "navigate", "/sign-in").await)
            .unwrap()
    };
    let callback = start().await;
    fixture.cookies.lock().unwrap().clear();
    assert_eq!(fixture.open(&callback).await.0, 400, "another browser");
    start().await;
    assert_eq!(fixture.open(&callback).await.0, 400, "another sign-in");
    let callback = format!("{}&iss=https%3A%2F%2Fother.example", start().await);
    assert_eq!(fixture.open(&callback).await.0, 403, "another provider");
    assert!(fixture.cookies.lock().unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn configured_scopes_replace_the_defaults() {
    let fixture = Fixture::with_spec(|spec| {
        spec["signIn"]["scopes"] = json!(["openid", "email", "offline_access"]);
    })
    .await;
    fixture
        .provider
        .with_state(|p| p.authorization_error = Some("invalid_scope"));
    let (status, page) = fixture.open("/").await;
    assert_eq!(
        fixture.authorizations()[0]["scope"],
        "openid email offline_access"
    );
    assert_eq!(status, 403);
    assert!(
        page.contains("invalid_scope") && page.contains("signIn.scopes"),
        "{page}"
    );
}

#[tokio::test(start_paused = true)]
async fn misspelled_issuer_error_names_correct_issuer() {
    let fixture = Fixture::with_spec(|spec| {
        let issuer = &mut spec["signIn"]["issuer"];
        *issuer = json!(format!("{}/", issuer.as_str().unwrap()));
    })
    .await;
    let (status, page) = fixture.open("/").await;
    assert_eq!(status, 403);
    assert!(
        page.contains(&format!(
            "unexpected issuer URI `{}`",
            fixture.provider.issuer
        )),
        "{page}"
    );
}

#[tokio::test(start_paused = true)]
async fn access_denied_page_explains_group_mismatch() {
    let fixture = Fixture::new().await;
    fixture.set_claim("email", json!("o'neil@example.com"));
    for (groups, claim_names, explanation) in [
        (
            json!(["/team", "/staff"]),
            json!({}),
            "include: /team, /staff.",
        ),
        (json!(null), json!({}), "sent no groups"),
        (json!(null), json!({"groups": "src1"}), "too many groups"),
    ] {
        fixture.set_claim("groups", groups);
        fixture.set_claim("_claim_names", claim_names);
        let (status, page) = fixture.open("/sign-in").await;
        assert_eq!(status, 403);
        let command = r"--clusterrole=domicile-desk --user='desk:o'\''neil@example.com'";
        assert!(
            page.contains(explanation) && page.contains(command),
            "{page}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn accepts_bearer_token_and_survives_api_server_outage() {
    let fixture = Fixture::with_spec(|spec| *spec = json!({})).await;
    let authenticate = async |token: &str| {
        let request = Request::get("/").header("authorization", format!("Bearer {token}"));
        let request = request.body(()).unwrap().into_parts().0;
        fixture
            .auth
            .authenticate(&request)
            .await
            .map_err(|r| r.status())
    };
    let clerk = authenticate("clerk-token").await.unwrap();
    assert_eq!(clerk.name, "system:serviceaccount:records:clerk");
    assert_eq!(
        authenticate("nobody's").await,
        Err(StatusCode::UNAUTHORIZED)
    );
    fixture.server.set_unavailable();
    assert_eq!(authenticate("clerk-token").await, Ok(clerk));
    assert_eq!(
        authenticate("another").await,
        Err(StatusCode::SERVICE_UNAVAILABLE)
    );
    let (status, text) = fixture.open("/").await;
    assert_eq!(status, StatusCode::UNAUTHORIZED);
    assert!(
        text.contains("kubectl domicile desk consumers -n records"),
        "{text}"
    );
}

#[test]
fn return_path_rejects_external_and_sign_in_urls() {
    for local in ["/", "/requests?state=open&after=x", "/requests/06GW"] {
        assert_eq!(safe_return_path(Some(local)), local);
    }
    for rejected in [
        "",
        "requests",
        "//evil.example",
        "/\\evil.example",
        "https://evil.example",
        "/a\r\nset-cookie: a",
        "/sign-out",
        "/sign-in?to=/",
    ] {
        assert_eq!(safe_return_path(Some(rejected)), "/", "{rejected}");
    }
    assert_eq!(safe_return_path(None), "/");
}
