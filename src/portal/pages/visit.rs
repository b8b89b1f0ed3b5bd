//! Extracts a visitor's language, session and input from an HTTP request, and rejects forged forms.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Form;
use axum::extract::{FromRequest, Query, Request};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use domicile_gateway::auth::Peer;
use domicile_gateway::browser_security::AllowedHosts;
use domicile_gateway::limits::BODY_READ_TIMEOUT;
use domicile_gateway::validate::wire_name;
use domicile_letters::{DEFAULT_LANGUAGE, negotiate_language};
use serde_json::Value;
use uuid::Uuid;

use super::Screen;
use crate::Portal;
use crate::gateway_client::{Call, Failure};
use crate::texts::{Design, RESIDENCE_PREFIX};

/// The prefix keeps other sites under the company's domain from setting the cookie.
const SESSION_COOKIE: &str = "__Host-session";
/// Covers a code's 15 minutes and its session's 30, and lets the page survive a closed browser.
const COOKIE_SECONDS: u32 = 45 * 60;
/// The fields of a request form, which follow the visitor through a new verification.
const DRAFT_FIELDS: [&str; 3] = ["regime", "kind", "message"];

type Fields = Vec<(String, String)>;

pub(super) struct Visit {
    pub(super) portal: Arc<Portal>,
    pub(super) design: Arc<Design>,
    pub(super) language: String,
    /// The request whose link the visitor followed. The gateway serves what the session is for, whatever this says.
    pub(super) export: Option<Uuid>,
    /// The token in the cookie, if that is for this page's address or export.
    pub(super) session: Option<String>,
    /// The address that the session is for. Empty for an export.
    pub(super) address: String,
    /// The form, or for a GET the query.
    fields: Fields,
    pub(super) is_form: bool,
    peer: IpAddr,
    headers: HeaderMap,
}

impl FromRequest<Arc<Portal>> for Visit {
    type Rejection = Response;

    async fn from_request(request: Request, portal: &Arc<Portal>) -> Result<Self, Response> {
        let query = Query::<Fields>::try_from_uri(request.uri())
            .map(|query| query.0)
            .unwrap_or_default();
        let headers = request.headers().clone();
        let design = portal.design.borrow().clone();
        let accepted = headers
            .get(header::ACCEPT_LANGUAGE)
            .and_then(|value| value.to_str().ok());
        let offered = design.languages.keys().map(String::as_str).collect();
        let cookies = headers
            .get_all(header::COOKIE)
            .iter()
            .filter_map(|value| value.to_str().ok());
        let cookie = cookies.flat_map(|line| line.split(';')).find_map(|cookie| {
            cookie
                .trim()
                .strip_prefix(SESSION_COOKIE)?
                .strip_prefix('=')
        });
        let cookie = cookie.and_then(parse_cookie);
        let mut visit = Self {
            portal: portal.clone(),
            language: negotiate_language(&offered, find(&query, "lang"), accepted)
                .unwrap_or(DEFAULT_LANGUAGE)
                .to_owned(),
            export: find(&query, "export").and_then(|id| id.parse().ok()),
            session: None,
            address: String::new(),
            fields: Vec::from_iter(query.into_iter().filter(|(name, _)| name == "delayed")),
            is_form: request.method() == Method::POST,
            peer: request
                .extensions()
                .get::<Peer>()
                .map_or(IpAddr::from([0; 4]), |peer| peer.address),
            design,
            headers,
        };
        // Any host name is safe, because the pages are public and the cookie is bound to its host.
        let hosts = AllowedHosts {
            is_allowed: Arc::new(|_| true),
            origin: Some(portal.config.url.clone()),
        };
        if hosts.check(&request).is_err() {
            return Err((StatusCode::FORBIDDEN, visit.show(Screen::Start)).into_response());
        }
        if visit.is_form {
            match tokio::time::timeout(BODY_READ_TIMEOUT, Form::from_request(request, portal)).await
            {
                Ok(Ok(Form(fields))) => visit.fields = fields,
                Ok(Err(error)) if error.status() == StatusCode::PAYLOAD_TOO_LARGE => {
                    return Err((
                        error.status(),
                        visit.show_failure(Screen::Request, Failure::Message),
                    )
                        .into_response());
                }
                _ => {
                    return Err(
                        (StatusCode::BAD_REQUEST, visit.show(Screen::Start)).into_response()
                    );
                }
            }
        }
        // All tabs share the cookie, so an older tab's form must not act for the address or export of a newer one.
        if let Some((token, owner)) = cookie {
            let is_own = match visit.export {
                Some(id) => owner == id.to_string(),
                None => owner.contains('@') && (!visit.is_form || owner == visit.field("email")),
            };
            visit.session = is_own.then_some(token);
            if is_own && visit.export.is_none() {
                visit.address = owner;
            }
        }
        Ok(visit)
    }
}

/// Returns the cookie for a token and its owner, which is an address or the ID of an export.
pub(super) fn session_cookie(token: &str, owner: &str) -> String {
    let owner = hex::encode(owner);
    format!(
        "{SESSION_COOKIE}={token}.{owner}; Max-Age={COOKIE_SECONDS}; Path=/; Secure; HttpOnly; SameSite=Lax"
    )
}

fn parse_cookie(value: &str) -> Option<(String, String)> {
    let (token, owner) = value.split_once('.')?;
    let owner = String::from_utf8(hex::decode(owner).ok()?).ok()?;
    (token.len() == 64 && hex::decode(token).is_ok()).then(|| (token.to_owned(), owner))
}

fn find<'a>(fields: &'a Fields, name: &str) -> Option<&'a str> {
    fields
        .iter()
        .find(|(field, _)| field == name)
        .map(|(_, value)| value.as_str())
}

impl Visit {
    /// Returns a field's value, which is empty if it is missing.
    pub(super) fn field(&self, name: &str) -> &str {
        find(&self.fields, name).unwrap_or_default()
    }

    pub(super) fn has_value(&self, name: &str, value: &str) -> bool {
        self.fields
            .iter()
            .any(|field| field.0 == name && field.1 == value)
    }

    pub(super) fn draft(&self) -> Vec<(&str, &str)> {
        Vec::from_iter(
            DRAFT_FIELDS
                .into_iter()
                .filter_map(|name| Some((name, find(&self.fields, name)?))),
        )
    }

    pub(super) fn text(&self, name: &str) -> &str {
        let texts = self.design.languages.get(&self.language);
        texts
            .and_then(|texts| texts.get(name))
            .map_or("", String::as_str)
    }

    pub(super) fn direction(&self) -> &'static str {
        match self.language.split('-').next() {
            Some("ar" | "ckb" | "dv" | "fa" | "he" | "ps" | "sd" | "ug" | "ur" | "yi") => "rtl",
            _ => "ltr",
        }
    }

    /// Returns each regime with the name of its place, sorted by that name.
    pub(super) fn residences(&self) -> Vec<(String, &str)> {
        let regimes = self.portal.config.regimes.iter().map(wire_name);
        let mut places = Vec::from_iter(regimes.map(|regime| {
            (
                regime.clone(),
                self.text(&format!("{RESIDENCE_PREFIX}{regime}")),
            )
        }));
        places.sort_by_key(|(_, place)| *place);
        places
    }

    /// Returns the language for emails. Without a choice of languages, the workflow's own applies.
    pub(super) fn chosen_language(&self) -> Option<&str> {
        (self.design.languages.len() > 1).then_some(&self.language)
    }

    /// Returns a URL that keeps the visitor's language and export.
    pub(super) fn url(&self, path: &str) -> String {
        self.url_in(path, &self.language)
    }

    pub(super) fn url_in(&self, path: &str, language: &str) -> String {
        let export = self.export.map(|id| format!("&export={id}"));
        format!("{path}?lang={language}{}", export.unwrap_or_default())
    }

    /// Calls the gateway within the limit of the visitor's IP address.
    pub(super) async fn call(
        &self,
        call: Call,
        body: &Value,
    ) -> Result<reqwest::Response, Failure> {
        if self.session.is_none() && call != Call::OptOut {
            return Err(Failure::Expired);
        }
        self.portal.limiter.check(self.peer, &self.headers)?;
        self.portal
            .gateway
            .call(call, self.session.as_deref(), body)
            .await
    }

    pub(super) async fn call_for_json(&self, call: Call, body: &Value) -> Result<Value, Failure> {
        self.call(call, body)
            .await?
            .json()
            .await
            .map_err(|_| Failure::Unconfirmed)
    }
}
