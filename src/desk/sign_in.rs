//! Authenticates the users of the desk, with an OpenID Connect identity provider or with a
//! Kubernetes bearer token, and checks their Kubernetes RBAC permissions.
//!
//! - `provider`: the OpenID Connect client; `transport`: its HTTP client; `claims`: maps claims to
//!   a user
//! - `session`: a session's content and deadlines; `refresh`: renews sessions with refresh tokens
//! - `cookies`: encrypted cookies, the only place where sessions are stored
//! - `clock`: the time against which sessions, cookies and ID tokens expire
//! - `permissions`: a user's RBAC permissions
//! - `error`: why a sign-in failed; `notices`: the pages for users who are not admitted
//!
//! Headers that name a user are ignored. Browsers are sent only to the provider and to the desk's
//! own pages. Names, codes and tokens are never logged.

mod claims;
mod clock;
mod cookies;
mod error;
mod notices;
mod permissions;
mod provider;
mod refresh;
mod session;
#[cfg(test)]
mod tests;
mod transport;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use axum::Router;
use axum::extract::{Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use domicile_api::rights_desk::DeskSpec;
use domicile_gateway::auth::bearer_token;
use domicile_gateway::auth::cache::AccessDecision;
use domicile_gateway::auth::review_client::{ReviewClient, ReviewScope};
use domicile_ledger::encryption::Keyring;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::user::{Authenticator, User};
use claims::Identity;
use cookies::{CookieCodec, CookieSpec, removal_header};
use error::SignInError;
use notices::SignInNotices;
use permissions::{PermissionChecker, Principal};
use provider::{AuthRequestSecrets, Provider};
use refresh::Refresher;
use session::Session;

/// Holds a [`Session`]. The cookie is issued only when the provider confirms the user. Each refresh
/// restarts the cookie's lifetime, so the session stores an absolute limit of its own.
const SESSION_COOKIE: CookieSpec = CookieSpec {
    name: "__Host-desk",
    max_age_seconds: 10 * 3600,
};
/// Holds a [`PendingSignIn`].
const PENDING_COOKIE: CookieSpec = CookieSpec {
    name: "__Host-begin",
    max_age_seconds: 600,
};
/// Holds a [`Postponement`].
const POSTPONED_COOKIE: CookieSpec = CookieSpec {
    name: "__Host-postponed",
    max_age_seconds: 600,
};
/// The maximum length of the path to return to after sign-in.
const MAX_RETURN_PATH_BYTES: usize = 1024;
/// The errors with which a provider reports that `prompt=none` is not enough.
const INTERACTION_ERRORS: [&str; 4] = [
    "login_required",
    "interaction_required",
    "consent_required",
    "account_selection_required",
];

pub struct SignInConfig {
    pub client: kube::Client,
    /// The `RightsWorkflow` on which permissions are checked, and the accepted token audiences.
    pub subject: ReviewScope,
    /// `spec.desk` of the RightsWorkflow.
    pub desk: DeskSpec,
    /// The directory with the OpenID Connect client secret and the provider's CA bundle.
    pub secrets_dir: PathBuf,
    /// The directory of the keys that encrypt cookies.
    pub cookie_keys_dir: PathBuf,
}

/// Authenticates the desk's users.
pub struct SignIn {
    permissions: PermissionChecker,
    notices: SignInNotices,
    /// If unset, only Kubernetes tokens are accepted.
    oidc: Option<Oidc>,
}

struct Oidc {
    provider: Arc<Provider>,
    refresher: Refresher,
    cookies: CookieCodec,
}

/// An authorization request whose response is outstanding.
#[derive(Deserialize, Serialize)]
struct PendingSignIn {
    #[serde(flatten)]
    secrets: AuthRequestSecrets,
    #[serde(rename = "to")]
    return_to: String,
    /// Whether the provider was asked not to prompt the user (`prompt=none`).
    silently: bool,
}

/// Why the last silent re-authentication failed. While a cookie holds this value, the desk does not
/// renew the session ahead of its expiry. A silent re-authentication is a redirect through the
/// provider with `prompt=none`.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
enum Postponement {
    /// The desk's own call to the provider failed. An expired session stays usable meanwhile.
    ObservedOutage,
    /// The callback URL reported an outage. The user can edit that URL, so this never extends a
    /// session.
    ReportedOutage,
}

impl SignIn {
    /// Creates the authenticator without connecting to anything. Fails if OpenID Connect is
    /// configured and the cookie keys cannot be read.
    pub fn new(config: SignInConfig) -> anyhow::Result<Self> {
        let origin = config.desk.origin().map(str::to_owned);
        let oidc = match (config.desk.sign_in, origin) {
            (Some(settings), Some(origin)) => {
                let keyring = Keyring::load(&config.cookie_keys_dir).with_context(|| {
                    let dir = config.cookie_keys_dir.display();
                    format!("failed to load the session cookie keys from {dir}")
                })?;
                let binding = [&settings.issuer, &settings.client_id, &settings.user_claim];
                let cookies = CookieCodec::new(keyring, binding.map(String::as_str).join(" "));
                let provider = Arc::new(Provider::new(settings, &origin, config.secrets_dir));
                Some(Oidc {
                    provider,
                    refresher: Refresher::default(),
                    cookies,
                })
            }
            _ => None,
        };
        Ok(Self {
            notices: SignInNotices::new(&config.subject),
            permissions: PermissionChecker::new(ReviewClient::new(config.client, config.subject)),
            oidc,
        })
    }

    /// Authenticates a request.
    ///
    /// # Errors
    /// The response to send instead: a redirect to sign in, or the reason why access is denied.
    pub async fn authenticate(&self, request: &Parts) -> Result<User, Response> {
        let navigation = is_navigation(request);
        // A redirect would discard the body of a POST.
        let can_redirect = navigation && request.method == Method::GET;
        let mut mismatch = None;
        let token = bearer_token(&request.headers).ok().flatten();
        // The session takes precedence: a proxy may have added a bearer token of its own.
        let access = if let Some(oidc) = &self.oidc
            && let Some((session, outage)) = oidc.current_session(request)
        {
            let postponed: Option<Postponement> =
                oidc.cookies.read(&request.headers, POSTPONED_COOKIE);
            let outage = outage || postponed == Some(Postponement::ObservedOutage);
            let now = clock::now().as_second();
            let renew_early = can_redirect && postponed.is_none() && session.expires_soon(now);
            if (session.is_expired(now) || renew_early)
                && !outage
                && oidc.provider.is_available().await
            {
                return Err(if can_redirect {
                    redirect_to_sign_in(request, true)
                } else {
                    self.notices.session_expired(navigation)
                });
            }
            let principal = oidc.rbac_subject(&session.identity);
            mismatch = session.identity.group_mismatch;
            self.permissions.check(principal).await
        } else if let Some(token) = token {
            self.permissions
                .check(Principal::Bearer(token.to_owned()))
                .await
        } else {
            Some(AccessDecision::Unauthenticated)
        };
        match access {
            Some(AccessDecision::Allowed(user)) => Ok(user),
            Some(AccessDecision::Denied(user)) => {
                Err(self.notices.access_denied(&user, mismatch.as_ref()))
            }
            Some(AccessDecision::Unauthenticated) => Err(match &self.oidc {
                Some(_) if can_redirect => redirect_to_sign_in(request, false),
                Some(_) => self.notices.session_expired(navigation),
                None if token.is_some() => self.notices.invalid_token(),
                None => self.notices.sso_not_configured(),
            }),
            None => Err(self.notices.api_server_unavailable()),
        }
    }

    /// Adds session renewal to `pages`, and the routes for signing in and out.
    pub fn attach(self: Arc<Self>, pages: Router) -> Router {
        let routes = Router::new()
            .route("/sign-in", get(sign_in))
            .route("/signed-in", get(callback))
            .route("/sign-out", post(sign_out))
            .with_state(self.clone());
        pages
            .layer(from_fn_with_state(self, refresh_session))
            .merge(routes)
    }

    /// Sends the browser to the provider, to return to the path `return_to` afterwards. `silently`
    /// forbids the provider to prompt the user, and `previous` supplies the login hint.
    async fn authorize(
        &self,
        oidc: &Oidc,
        return_to: &str,
        silently: bool,
        previous: Option<&Session>,
    ) -> Response {
        let login_hint = previous.and_then(|session| session.identity.login_hint.as_deref());
        let (url, secrets) = match oidc
            .provider
            .authorization_request(silently, login_hint)
            .await
        {
            Ok(request) => request,
            Err(error) => return self.notices.sign_in_failed(&error),
        };
        let pending = PendingSignIn {
            secrets,
            return_to: return_to.to_owned(),
            silently,
        };
        match oidc.cookies.issue(PENDING_COOKIE, &pending) {
            Ok(cookie) => with_cookies(self.notices.continue_at_provider(&url), [cookie]),
            Err(e) => self.notices.cookie_key_unavailable(&e),
        }
    }
}

impl Authenticator for SignIn {
    fn authenticate<'a>(&'a self, request: &'a Parts) -> BoxFuture<'a, Result<User, Response>> {
        self.authenticate(request).boxed()
    }

    fn supports_sign_out(&self) -> bool {
        self.oidc.is_some()
    }
}

/// The outcome of [`refresh_session`], as a request extension.
type RefreshOutcome = Result<Session, SignInError>;

impl Oidc {
    /// Returns `(session, outage)`, or `None` if the request has no session within its absolute
    /// limit. `outage` is true if a refresh failed because the provider is unavailable.
    fn current_session(&self, request: &Parts) -> Option<(Session, bool)> {
        let outage = match request.extensions.get::<RefreshOutcome>() {
            Some(Ok(refreshed)) => return Some((refreshed.clone(), false)),
            outcome => matches!(outcome, Some(Err(SignInError::Unavailable(_)))),
        };
        let session: Session = self.cookies.read(&request.headers, SESSION_COOKIE)?;
        let is_past_max_lifetime = session.is_past_max_lifetime(clock::now().as_second());
        (!is_past_max_lifetime).then_some((session, outage))
    }

    /// Returns the user's names in RoleBindings. Groups that the workflow no longer lists are
    /// dropped.
    fn rbac_subject(&self, identity: &Identity) -> Principal {
        let settings = &self.provider.settings;
        let prefixed = |name: &String| format!("{}{name}", settings.prefix);
        let groups = identity
            .groups
            .iter()
            .filter(|group| settings.groups.contains(group));
        Principal::OidcUser {
            groups: groups.map(prefixed).collect(),
            user: prefixed(&identity.user),
        }
    }
}

/// Renews the session with its refresh token. This needs no redirect, so it also works for forms
/// and background requests.
async fn refresh_session(
    State(auth): State<Arc<SignIn>>,
    mut request: Request,
    next: Next,
) -> Response {
    let mut cookie = None;
    if let Some(oidc) = &auth.oidc
        && let Some(session) = oidc
            .cookies
            .read::<Session>(request.headers(), SESSION_COOKIE)
        && let Some(token) = session.due_refresh_token(clock::now().as_second())
    {
        // A failure leaves the cookie alone: another replica may just have replaced it, using the
        // same single-use token.
        let outcome: RefreshOutcome = oidc
            .refresher
            .refresh(&oidc.provider, token, &session)
            .await;
        if let Ok(refreshed) = &outcome {
            match oidc.cookies.issue(SESSION_COOKIE, refreshed) {
                Ok(header) => cookie = Some(header),
                Err(e) => return auth.notices.cookie_key_unavailable(&e),
            }
        }
        request.extensions_mut().insert(outcome);
    }
    let mut response = next.run(request).await;
    if cookie.is_some() {
        // Static files are cacheable otherwise, and no cache may store a session.
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    with_cookies(response, cookie)
}

#[derive(Deserialize)]
struct SignInParams {
    to: Option<String>,
    silently: Option<String>,
}

/// `/sign-in`: starts the authorization code flow.
async fn sign_in(
    State(auth): State<Arc<SignIn>>,
    headers: HeaderMap,
    Query(params): Query<SignInParams>,
) -> Response {
    let Some(oidc) = &auth.oidc else {
        return auth.notices.sso_not_configured();
    };
    let previous: Option<Session> = oidc.cookies.read(&headers, SESSION_COOKIE);
    let return_to = safe_return_path(params.to.as_deref());
    auth.authorize(
        oidc,
        return_to,
        params.silently.is_some(),
        previous.as_ref(),
    )
    .await
}

#[derive(Deserialize)]
struct CallbackParams {
    state: Option<String>,
    code: Option<String>,
    error: Option<String>,
    iss: Option<String>,
}

/// `/signed-in`: handles the provider's authorization response.
async fn callback(
    State(auth): State<Arc<SignIn>>,
    headers: HeaderMap,
    Query(params): Query<CallbackParams>,
) -> Response {
    let Some(oidc) = &auth.oidc else {
        return auth.notices.sso_not_configured();
    };
    let previous: Option<Session> = oidc.cookies.read(&headers, SESSION_COOKIE);
    let pending: Option<PendingSignIn> = oidc.cookies.read(&headers, PENDING_COOKIE);
    let Some(pending) = pending.filter(|p| params.state.as_ref() == Some(&p.secrets.state)) else {
        // Another tab finished first, or the user went back in the browser's history.
        return match previous {
            Some(_) => redirect("/"),
            None => auth.notices.sign_in_expired(),
        };
    };
    let result = if params
        .iss
        .is_some_and(|iss| iss != oidc.provider.settings.issuer)
    {
        Err(SignInError::Rejected(
            "the response is from another identity provider".to_owned(),
        ))
    } else if let Some(code) = &params.code {
        oidc.provider.exchange_code(code, &pending.secrets).await
    } else {
        let error = params.error.as_deref().unwrap_or_default();
        if pending.silently && INTERACTION_ERRORS.contains(&error) {
            let interactive = auth
                .authorize(oidc, &pending.return_to, false, previous.as_ref())
                .await;
            return with_cookies(interactive, [removal_header(SESSION_COOKIE)]);
        }
        Err(SignInError::from_authorization_error(error))
    };
    let now = clock::now().as_second();
    let cookie = match (result, previous) {
        (Ok(session), _) => oidc.cookies.issue(SESSION_COOKIE, &session),
        (Err(SignInError::Unavailable(_)), Some(_))
            if pending.silently && params.code.is_some() =>
        {
            oidc.cookies
                .issue(POSTPONED_COOKIE, &Postponement::ObservedOutage)
        }
        (Err(SignInError::Unavailable(_)), Some(session))
            if pending.silently && !session.is_expired(now) =>
        {
            oidc.cookies
                .issue(POSTPONED_COOKIE, &Postponement::ReportedOutage)
        }
        (Err(error), _) => {
            return with_cookies(
                auth.notices.sign_in_failed(&error),
                [
                    removal_header(PENDING_COOKIE),
                    removal_header(SESSION_COOKIE),
                ],
            );
        }
    };
    match cookie {
        Ok(cookie) => with_cookies(
            redirect(&pending.return_to),
            [removal_header(PENDING_COOKIE), cookie],
        ),
        Err(e) => auth.notices.cookie_key_unavailable(&e),
    }
}

/// `/sign-out`: ends the desk's session, and links to the provider's sign-out.
async fn sign_out(State(auth): State<Arc<SignIn>>, headers: HeaderMap) -> Response {
    let Some(oidc) = &auth.oidc else {
        return auth.notices.sso_not_configured();
    };
    let session: Option<Session> = oidc.cookies.read(&headers, SESSION_COOKIE);
    let id_token = session.and_then(|session| session.id_token);
    let url = oidc.provider.logout_url(id_token.as_deref()).await;
    with_cookies(
        auth.notices.signed_out(url.as_deref()),
        [removal_header(SESSION_COOKIE)],
    )
}

/// Redirects to `/sign-in`, which returns to the requested page. `silently` forbids the provider to
/// prompt the user.
fn redirect_to_sign_in(request: &Parts, silently: bool) -> Response {
    let return_to = request
        .uri
        .path_and_query()
        .map_or("/", |return_to| return_to.as_str());
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("to", return_to);
    if silently {
        query.append_pair("silently", "yes");
    }
    redirect(&format!("/sign-in?{}", query.finish()))
}

/// Whether the browser will display the response as a page.
fn is_navigation(request: &Parts) -> bool {
    let header = |name: &str| request.headers.get(name).and_then(|v| v.to_str().ok());
    match header("sec-fetch-mode") {
        Some(mode) => mode == "navigate",
        None => header("accept").is_some_and(|media_types| media_types.contains("text/html")),
    }
}

/// Returns `return_to` if it is a local path outside the sign-in routes, and `/` otherwise. This
/// prevents open redirects.
fn safe_return_path(return_to: Option<&str>) -> &str {
    let is_local = |return_to: &&str| {
        return_to.starts_with('/')
            // Browsers treat both `//` and `/\` as the start of a host name.
            && !return_to.starts_with("//")
            && !return_to.contains('\\')
            && return_to.len() <= MAX_RETURN_PATH_BYTES
            && return_to.bytes().all(|b| b.is_ascii_graphic())
            && !["/sign-in", "/signed-in", "/sign-out"].iter().any(|route| return_to.starts_with(route))
    };
    return_to.filter(is_local).unwrap_or("/")
}

fn redirect(location: &str) -> Response {
    (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response()
}

fn with_cookies(
    mut response: Response,
    cookies: impl IntoIterator<Item = HeaderValue>,
) -> Response {
    for cookie in cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    response
}
