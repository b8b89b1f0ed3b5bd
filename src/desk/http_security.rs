//! HTTP middleware of the desk that adds security headers to every response and rejects forged
//! requests, as described in [`browser_security`].

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
pub use domicile_gateway::browser_security::AllowedHosts;
use domicile_gateway::browser_security::{self, Rejection};
use tokio::time::Instant;

use crate::metrics::DeskMetrics;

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
    let mut response = match hosts.check(&request) {
        Ok(()) => next.run(request).await,
        Err(Rejection::UnknownHost) => (
            StatusCode::MISDIRECTED_REQUEST,
            "The desk is not served at this host name. Open the URL in spec.desk.url of the RightsWorkflow.\n",
        )
            .into_response(),
        Err(Rejection::CrossSite) => (
            StatusCode::FORBIDDEN,
            "The form was submitted from another site and was rejected. No changes were made.\n",
        )
            .into_response(),
    };
    browser_security::add_headers(response.headers_mut());
    metrics.record_response(response.status(), started.elapsed());
    response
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
