//! Middleware that adds security headers to every response and rejects forged requests.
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

use crate::metrics::Metrics;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
    frame-ancestors 'none'";

/// The host names and the origin under which browsers may reach the desk.
#[derive(Clone)]
pub struct Names {
    /// Returns whether a `Host` header value names the desk.
    pub is_at: Arc<dyn Fn(&str) -> bool + Send + Sync>,
    /// The desk's own origin, in the format of the `Origin` header.
    pub origin: Option<String>,
}

/// Wraps `pages` in the security middleware, which also records request metrics.
pub fn guarded(pages: Router, names: Names, metrics: Arc<Metrics>) -> Router {
    pages.layer(from_fn_with_state((names, metrics), guard))
}

async fn guard(
    State((names, metrics)): State<(Names, Arc<Metrics>)>,
    request: Request,
    next: Next,
) -> Response {
    let began = Instant::now();
    let mut answer = match refusal(&names, request.method(), request.uri(), request.headers()) {
        Some((status, why)) => (status, why).into_response(),
        None => next.run(request).await,
    };
    let headers = answer.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    // Static assets set their own `Cache-Control` header.
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    metrics.answered(answer.status(), began.elapsed());
    answer
}

/// Returns the status and message with which to reject the request, or `None` to accept it.
fn refusal(
    names: &Names,
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
) -> Option<(StatusCode, &'static str)> {
    let text = |name| {
        headers
            .get(name)
            .and_then(|v: &HeaderValue| v.to_str().ok())
    };
    let host = text(header::HOST).or_else(|| uri.authority().map(|a| a.as_str()));
    if !host.is_some_and(|host| (names.is_at)(host)) {
        return Some((
            StatusCode::MISDIRECTED_REQUEST,
            "The desk is not served at this host name. Open the URL in spec.desk.url of the RightsWorkflow.\n",
        ));
    }
    if [Method::GET, Method::HEAD].contains(method) {
        return None;
    }
    let own = match headers.get("sec-fetch-site") {
        Some(site) => site == "same-origin",
        // Older browsers send no `Sec-Fetch-Site`, but they do send `Origin`.
        None => names.origin.is_some() && text(header::ORIGIN) == names.origin.as_deref(),
    };
    (!own).then_some((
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

    async fn ask(request: axum::http::request::Builder) -> Response {
        let names = Names {
            is_at: Arc::new(|host| host == "desk.example"),
            origin: Some("https://desk.example".to_owned()),
        };
        let pages = Router::new()
            .route("/", get(async || "page"))
            .route("/act", post(async || "done"));
        let request = request.body(Body::empty()).unwrap();
        guarded(pages, names, Arc::default())
            .oneshot(request)
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn only_the_desks_own_pages_can_act() {
        let act = || Request::post("/act").header("host", "desk.example");
        for (request, status) in [
            (act().header("sec-fetch-site", "same-origin"), 200),
            (act().header("origin", "https://desk.example"), 200),
            (act(), 403),
            (act().header("origin", "https://evil.example"), 403),
            (act().header("sec-fetch-site", "cross-site"), 403),
            // `Sec-Fetch-Site` takes precedence over `Origin`.
            (
                act()
                    .header("sec-fetch-site", "same-site")
                    .header("origin", "https://desk.example"),
                403,
            ),
        ] {
            let shown = format!("{request:?}");
            assert_eq!(ask(request).await.status(), status, "{shown}");
        }
    }

    #[tokio::test]
    async fn other_names_lead_nowhere_and_nothing_is_kept() {
        let other = ask(Request::get("/").header("host", "evil.example")).await;
        assert_eq!(other.status(), StatusCode::MISDIRECTED_REQUEST);
        assert_eq!(ask(Request::get("/")).await.status(), 421);
        let page = ask(Request::get("/").header("host", "desk.example")).await;
        assert_eq!(page.status(), StatusCode::OK);
        assert_eq!(page.headers()["cache-control"], "no-store");
        let policy = page.headers()["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'; "), "{policy}");
        assert!(!policy.contains("unsafe"), "{policy}");
    }
}
