//! HTTP middleware of the desk that adds security headers to every response and rejects forged
//! requests.
//!
//! The headers restrict the browser to the desk's own resources, disable caching and suppress the
//! referrer. Requests for an unknown host name are rejected, because another site could point its
//! own name at the desk (DNS rebinding). State-changing requests from other origins are rejected
//! too (CSRF).

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use tokio::time::Instant;

use crate::metrics::DeskMetrics;

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
    frame-ancestors 'none'";

/// The host names and the origin under which browsers may reach the desk.
#[derive(Clone)]
pub struct AllowedHosts {
    /// Returns whether a `Host` header value names the desk.
    pub is_allowed: Arc<dyn Fn(&str) -> bool + Send + Sync>,
    /// The desk's own origin, in the format of the `Origin` header.
    pub origin: Option<String>,
}

/// Wraps `pages` in the security middleware, which also records request metrics.
pub fn with_security_layer(
    pages: Router,
    hosts: AllowedHosts,
    metrics: Arc<DeskMetrics>,
) -> Router {
    pages.layer(from_fn_with_state((hosts, metrics), enforce_security))
}

async fn enforce_security(
    State((hosts, metrics)): State<(AllowedHosts, Arc<DeskMetrics>)>,
    request: Request,
    next: Next,
) -> Response {
    let started = Instant::now();
    let mut response =
        match check_request(&hosts, request.method(), request.uri(), request.headers()) {
            Some((status, message)) => (status, message).into_response(),
            None => next.run(request).await,
        };
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    // Static assets set their own `Cache-Control` header.
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    metrics.record_response(response.status(), started.elapsed());
    response
}

/// Returns the status and message with which to reject the request, or `None` to accept it.
fn check_request(
    hosts: &AllowedHosts,
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
) -> Option<(StatusCode, &'static str)> {
    let header_value = |name| {
        headers
            .get(name)
            .and_then(|v: &HeaderValue| v.to_str().ok())
    };
    let host = header_value(header::HOST).or_else(|| uri.authority().map(|a| a.as_str()));
    if !host.is_some_and(|host| (hosts.is_allowed)(host)) {
        return Some((
            StatusCode::MISDIRECTED_REQUEST,
            "The desk is not served at this host name. Open the URL in spec.desk.url of the RightsWorkflow.\n",
        ));
    }
    if [Method::GET, Method::HEAD].contains(method) {
        return None;
    }
    let is_same_origin = match headers.get("sec-fetch-site") {
        Some(site) => site == "same-origin",
        // Older browsers send no `Sec-Fetch-Site`, but they do send `Origin`.
        None => hosts.origin.is_some() && header_value(header::ORIGIN) == hosts.origin.as_deref(),
    };
    (!is_same_origin).then_some((
        StatusCode::FORBIDDEN,
        "The form was submitted from another site and was rejected. No changes were made.\n",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::Body;
    use axum::routing::{get, post};
    use tower::ServiceExt as _;

    async fn send(request: axum::http::request::Builder) -> Response {
        let hosts = AllowedHosts {
            is_allowed: Arc::new(|host| host == "desk.example"),
            origin: Some("https://desk.example".to_owned()),
        };
        let pages = Router::new()
            .route("/", get(async || "page"))
            .route("/act", post(async || "done"));
        let request = request.body(Body::empty()).unwrap();
        with_security_layer(pages, hosts, Arc::default())
            .oneshot(request)
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn accepts_only_same_origin_posts() {
        let post_request = || Request::post("/act").header("host", "desk.example");
        for (request, status) in [
            (post_request().header("sec-fetch-site", "same-origin"), 200),
            (post_request().header("origin", "https://desk.example"), 200),
            (post_request(), 403),
            (post_request().header("origin", "https://evil.example"), 403),
            (post_request().header("sec-fetch-site", "cross-site"), 403),
            // `Sec-Fetch-Site` takes precedence over `Origin`.
            (
                post_request()
                    .header("sec-fetch-site", "same-site")
                    .header("origin", "https://desk.example"),
                403,
            ),
        ] {
            let description = format!("{request:?}");
            assert_eq!(send(request).await.status(), status, "{description}");
        }
    }

    #[tokio::test]
    async fn rejects_unknown_hosts_and_sets_security_headers() {
        let other = send(Request::get("/").header("host", "evil.example")).await;
        assert_eq!(other.status(), StatusCode::MISDIRECTED_REQUEST);
        assert_eq!(send(Request::get("/")).await.status(), 421);
        let page = send(Request::get("/").header("host", "desk.example")).await;
        assert_eq!(page.status(), StatusCode::OK);
        assert_eq!(page.headers()["cache-control"], "no-store");
        let policy = page.headers()["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'; "), "{policy}");
        assert!(!policy.contains("unsafe"), "{policy}");
    }
}
