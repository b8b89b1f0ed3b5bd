//! The checks and response headers that protect the pages of the desk and the portal.
//!
//! The headers restrict the browser to the site's own resources, and disable caching. Requests for an
//! unknown host name are rejected, because another site could point its own name at the server (DNS
//! rebinding). State-changing requests from other origins are rejected too (CSRF).

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, header};

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
    frame-ancestors 'none'";

/// The host names and the origin under which browsers may reach a site.
#[derive(Clone)]
pub struct AllowedHosts {
    /// Returns whether a `Host` header value names the site.
    pub is_allowed: Arc<dyn Fn(&str) -> bool + Send + Sync>,
    /// The site's own origin, in the format of the `Origin` header.
    pub origin: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    UnknownHost,
    CrossSite,
}

impl AllowedHosts {
    pub fn check(&self, request: &Request) -> Result<(), Rejection> {
        let headers = request.headers();
        let header_value = |name| {
            headers
                .get(name)
                .and_then(|v: &HeaderValue| v.to_str().ok())
        };
        let host =
            header_value(header::HOST).or_else(|| request.uri().authority().map(|a| a.as_str()));
        if !host.is_some_and(|host| (self.is_allowed)(host)) {
            return Err(Rejection::UnknownHost);
        }
        let is_same_origin = match headers.get("sec-fetch-site") {
            Some(site) => site == "same-origin",
            // Older browsers send no `Sec-Fetch-Site`, but they do send `Origin`.
            None => self.origin.is_some() && header_value(header::ORIGIN) == self.origin.as_deref(),
        };
        let is_allowed = is_same_origin || [Method::GET, Method::HEAD].contains(request.method());
        is_allowed.then_some(()).ok_or(Rejection::CrossSite)
    }
}

/// Adds the security headers to a response. A handler's own `Cache-Control` header stays.
pub fn add_headers(headers: &mut HeaderMap) {
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With `no-referrer`, a form's `Origin` is `null`, and older browsers could submit nothing.
        (header::REFERRER_POLICY, "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
}
