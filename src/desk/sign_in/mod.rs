//! Authenticates users, with OpenID Connect or with a Kubernetes token.
//!
//! - `provider`: the OpenID Connect client; `transport`: its HTTP client; `claims`: maps claims to
//!   a user
//! - `session`: a session's content and deadlines; `refresh`: renews sessions with refresh tokens
//! - `cookies`: encrypted cookies, the only place where sessions are stored
//! - `permissions`: a user's RBAC permissions
//! - `notices`: the pages for users who are not admitted
//!
//! Headers that name a user are ignored. Browsers are sent only to the provider and to the desk's
//! own pages. Names, codes and tokens are never logged.

mod claims;
mod cookies;
mod notices;
mod provider;
mod refresh;
mod rights;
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
use domicile_ledger::sealing::Keyring;
use domicile_rights::gateway::auth::bearer_token;
use domicile_rights::gateway::auth::memory::AccessDecision;
use domicile_rights::gateway::auth::questions::{ReviewClient, ReviewScope};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::visitor::{Reception, Visitor};
use claims::Identity;
use cookies::{Cookie, Cookies, ended};
use notices::Notices;
use provider::{AuthRequestSecrets, Provider, SignInError};
use refresh::Refresher;
use rights::{Rights, Who};
use session::Session;

/// Holds a [`Session`]. It is issued only when the provider confirms the user. Each refresh restarts its lifetime, so the session has its
/// own absolute limit.
const SESSION: Cookie = Cookie {
    name: "__Host-desk",
    seconds: 10 * 3600,
};
/// Holds a [`PendingSignIn`].
const PENDING: Cookie = Cookie {
    name: "__Host-begin",
    seconds: 600,
};
/// Holds a [`Postponement`].
const POSTPONED: Cookie = Cookie {
    name: "__Host-postponed",
    seconds: 600,
};
/// The maximum length of the path to return to after sign-in.
const PATH: usize = 1024;
/// The errors with which a provider reports that `prompt=none` is not enough.
const INTERACTION_ERRORS: [&str; 4] = [
    "login_required",
    "interaction_required",
    "consent_required",
    "account_selection_required",
];

pub struct SignInConfig {
    pub client: kube::Client,
    /// The workflow, and the accepted token audiences.
    pub subject: ReviewScope,
    /// `spec.desk` of the RightsWorkflow.
    pub desk: DeskSpec,
    pub secrets: PathBuf,
    /// The directory of the keys that encrypt cookies.
    pub cookie_keys: PathBuf,
}

/// Authenticates the desk's users.
pub struct SignIn {
    rights: Rights,
    notices: Notices,
    /// If unset, only Kubernetes tokens are accepted.
    oidc: Option<Oidc>,
}

struct Oidc {
    provider: Arc<Provider>,
    refresher: Refresher,
    cookies: Cookies,
}

/// An authorization request whose response is outstanding.
#[derive(Deserialize, Serialize)]
struct PendingSignIn {
    #[serde(flatten)]
    secrets: AuthRequestSecrets,
    to: String,
    silently: bool,
}

/// Why a silent re-authentication is not repeated yet.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
enum Postponement {
    /// The desk's own call to the provider failed.
    ObservedOutage,
    /// The callback URL reported an outage. The user can edit that URL, so this never extends a session.
    ReportedOutage,
}

impl SignIn {
    /// Creates the authenticator without connecting to anything. Fails if OpenID Connect is
    /// configured and the cookie keys cannot be read.
    pub fn new(config: SignInConfig) -> anyhow::Result<Self> {
        let origin = config.desk.origin().map(str::to_owned);
        let oidc = match (config.desk.sign_in, origin) {
            (Some(settings), Some(origin)) => {
                let keyring = Keyring::load(&config.cookie_keys).with_context(|| {
                    let dir = config.cookie_keys.display();
                    format!("failed to load the session cookie keys from {dir}")
                })?;
                let of = [&settings.issuer, &settings.client_id, &settings.user_claim];
                let cookies = Cookies::new(keyring, of.map(String::as_str).join(" "));
                let provider = Arc::new(Provider::new(settings, &origin, config.secrets));
                Some(Oidc {
                    provider,
                    refresher: Refresher::default(),
                    cookies,
                })
            }
            _ => None,
        };
        Ok(Self {
            notices: Notices::new(&config.subject),
            rights: Rights::new(ReviewClient::new(config.client, config.subject)),
            oidc,
        })
    }

    /// Authenticates a request.
    ///
    /// # Errors
    /// The response to send instead: a redirect to sign in, or the reason why access is denied.
    pub async fn visitor(&self, request: &Parts) -> Result<Visitor, Response> {
        let navigation = is_navigation(request);
        // A redirect would discard the body of a POST.
        let can_redirect = navigation && request.method == Method::GET;
        let mut mismatch = None;
        let token = bearer_token(&request.headers).ok().flatten();
        // The session takes precedence: a proxy may have added a bearer token of its own.
        let access = if let Some(oidc) = &self.oidc
            && let Some((session, outage)) = oidc.current_session(request)
        {
            let postponed: Option<Postponement> = oidc.cookies.read(&request.headers, POSTPONED);
            let outage = outage || postponed == Some(Postponement::ObservedOutage);
            let now = Timestamp::now().as_second();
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
            let user = oidc.rbac_subject(&session.identity);
            mismatch = session.identity.group_mismatch;
            self.rights.of(user).await
        } else if let Some(token) = token {
            self.rights.of(Who::Bearer(token.to_owned())).await
        } else {
            Some(AccessDecision::Unauthenticated)
        };
        match access {
            Some(AccessDecision::Allowed(visitor)) => Ok(visitor),
            Some(AccessDecision::Denied(visitor)) => {
                Err(self.notices.no_rights(&visitor, mismatch.as_ref()))
            }
            Some(AccessDecision::Unauthenticated) => Err(match &self.oidc {
                Some(_) if can_redirect => redirect_to_sign_in(request, false),
                Some(_) => self.notices.session_expired(navigation),
                None if token.is_some() => self.notices.unknown_token(),
                None => self.notices.no_door(),
            }),
            None => Err(self.notices.server_away()),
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

    /// Sends the browser to the provider, to return to the path `return_to` afterwards.
    async fn authorize(
        &self,
        oidc: &Oidc,
        to: &str,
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
            to: to.to_owned(),
            silently,
        };
        match oidc.cookies.make(PENDING, &pending) {
            Ok(cookie) => with(self.notices.continue_at_provider(&url), [cookie]),
            Err(e) => self.notices.broken(&e),
        }
    }
}

impl Reception for SignIn {
    fn visitor<'a>(&'a self, request: &'a Parts) -> BoxFuture<'a, Result<Visitor, Response>> {
        self.visitor(request).boxed()
    }

    fn signs_out(&self) -> bool {
        self.oidc.is_some()
    }
}

/// The outcome of [`refresh_session`], as a request extension.
type RefreshOutcome = Result<Session, SignInError>;

impl Oidc {
    /// Returns the request's session, and whether refreshing it failed because the provider is unavailable.
    fn current_session(&self, request: &Parts) -> Option<(Session, bool)> {
        let outage = match request.extensions.get::<RefreshOutcome>() {
            Some(Ok(refreshed)) => return Some((refreshed.clone(), false)),
            outcome => matches!(outcome, Some(Err(SignInError::Unavailable(_)))),
        };
        let session: Session = self.cookies.read(&request.headers, SESSION)?;
        let has_ended = session.has_ended(Timestamp::now().as_second());
        (!has_ended).then_some((session, outage))
    }

    /// Returns the user's names in RoleBindings. Groups that the workflow no longer lists are dropped.
    fn rbac_subject(&self, identity: &Identity) -> Who {
        let settings = &self.provider.settings;
        let prefixed = |name: &String| format!("{}{name}", settings.prefix);
        let groups = identity
            .groups
            .iter()
            .filter(|group| settings.groups.contains(group));
        Who::Person {
            groups: groups.map(prefixed).collect(),
            user: prefixed(&identity.user),
        }
    }
}

/// Renews the session with its refresh token. This needs no redirect, so it also works for forms and background requests.
async fn refresh_session(
    State(desk): State<Arc<SignIn>>,
    mut request: Request,
    next: Next,
) -> Response {
    let mut cookie = None;
    if let Some(oidc) = &desk.oidc
        && let Some(session) = oidc.cookies.read::<Session>(request.headers(), SESSION)
        && let Some(token) = session.due_refresh_token(Timestamp::now().as_second())
    {
        // A failure leaves the cookie alone: another replica may just have replaced it, using the same single-use token.
        let outcome: RefreshOutcome = oidc
            .refresher
            .refresh(&oidc.provider, token, &session)
            .await;
        if let Ok(refreshed) = &outcome {
            match oidc.cookies.make(SESSION, refreshed) {
                Ok(header) => cookie = Some(header),
                Err(e) => return desk.notices.broken(&e),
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
    with(response, cookie)
}

#[derive(Deserialize)]
struct SignInParams {
    to: Option<String>,
    silently: Option<String>,
}

/// `/sign-in`: starts the authorization code flow.
async fn sign_in(
    State(desk): State<Arc<SignIn>>,
    headers: HeaderMap,
    Query(params): Query<SignInParams>,
) -> Response {
    let Some(oidc) = &desk.oidc else {
        return desk.notices.no_door();
    };
    let previous: Option<Session> = oidc.cookies.read(&headers, SESSION);
    let to = own_path(params.to.as_deref());
    desk.authorize(oidc, to, params.silently.is_some(), previous.as_ref())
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
    State(desk): State<Arc<SignIn>>,
    headers: HeaderMap,
    Query(params): Query<CallbackParams>,
) -> Response {
    let Some(oidc) = &desk.oidc else {
        return desk.notices.no_door();
    };
    let previous: Option<Session> = oidc.cookies.read(&headers, SESSION);
    let pending: Option<PendingSignIn> = oidc.cookies.read(&headers, PENDING);
    let Some(pending) = pending.filter(|p| params.state.as_ref() == Some(&p.secrets.state)) else {
        // Another tab finished first, or the user went back in the browser's history.
        return match previous {
            Some(_) => see("/"),
            None => desk.notices.begun_elsewhere(),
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
            let interactive = desk
                .authorize(oidc, &pending.to, false, previous.as_ref())
                .await;
            return with(interactive, [ended(SESSION)]);
        }
        Err(SignInError::from_authorization_error(error))
    };
    let now = Timestamp::now().as_second();
    let cookie = match (result, previous) {
        (Ok(session), _) => oidc.cookies.make(SESSION, &session),
        (Err(SignInError::Unavailable(_)), Some(_))
            if pending.silently && params.code.is_some() =>
        {
            oidc.cookies.make(POSTPONED, &Postponement::ObservedOutage)
        }
        (Err(SignInError::Unavailable(_)), Some(session))
            if pending.silently && !session.is_expired(now) =>
        {
            oidc.cookies.make(POSTPONED, &Postponement::ReportedOutage)
        }
        (Err(error), _) => {
            return with(
                desk.notices.sign_in_failed(&error),
                [ended(PENDING), ended(SESSION)],
            );
        }
    };
    match cookie {
        Ok(cookie) => with(see(&pending.to), [ended(PENDING), cookie]),
        Err(e) => desk.notices.broken(&e),
    }
}

/// `/sign-out`: ends the desk's session, and links to the provider's sign-out.
async fn sign_out(State(desk): State<Arc<SignIn>>, headers: HeaderMap) -> Response {
    let Some(oidc) = &desk.oidc else {
        return desk.notices.no_door();
    };
    let session: Option<Session> = oidc.cookies.read(&headers, SESSION);
    let id_token = session.and_then(|session| session.id_token);
    let url = oidc.provider.logout_url(id_token.as_deref()).await;
    with(desk.notices.signed_out(url.as_deref()), [ended(SESSION)])
}

/// Redirects to `/sign-in`, which returns to the requested page.
fn redirect_to_sign_in(request: &Parts, silently: bool) -> Response {
    let to = request.uri.path_and_query().map_or("/", |to| to.as_str());
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("to", to);
    if silently {
        query.append_pair("silently", "yes");
    }
    see(&format!("/sign-in?{}", query.finish()))
}

/// Whether the browser will display the response as a page.
fn is_navigation(request: &Parts) -> bool {
    let header = |name: &str| request.headers.get(name).and_then(|v| v.to_str().ok());
    match header("sec-fetch-mode") {
        Some(mode) => mode == "navigate",
        None => header("accept").is_some_and(|kinds| kinds.contains("text/html")),
    }
}

/// Returns `return_to` if it is a local path outside the sign-in routes, and `/` otherwise. This
/// prevents open redirects.
fn own_path(to: Option<&str>) -> &str {
    let own = |to: &&str| {
        to.starts_with('/')
            // Browsers treat both `//` and `/\` as the start of a host name.
            && !to.starts_with("//")
            && !to.contains('\\')
            && to.len() <= PATH
            && to.bytes().all(|b| b.is_ascii_graphic())
            && !["/sign-in", "/signed-in", "/sign-out"].iter().any(|door| to.starts_with(door))
    };
    to.filter(own).unwrap_or("/")
}

fn see(place: &str) -> Response {
    (StatusCode::SEE_OTHER, [(header::LOCATION, place)]).into_response()
}

fn with(mut response: Response, cookies: impl IntoIterator<Item = HeaderValue>) -> Response {
    for cookie in cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    response
}
