//! Serves the static assets of the desk, which are compiled into the binary: the stylesheet, the
//! script and the icon.

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};

use super::{compute_etag, etag_matches};

pub(super) async fn stylesheet(headers: HeaderMap) -> Response {
    let style = concat!(
        include_str!("../templates/desk.css"),
        include_str!("../templates/acts.css"),
        include_str!("../templates/forms.css"),
        include_str!("../templates/figures.css"),
        include_str!("../templates/data_map.css"),
        include_str!("../templates/overview.css")
    );
    serve_asset(&headers, "text/css", style)
}

pub(super) async fn script(headers: HeaderMap) -> Response {
    serve_asset(
        &headers,
        "text/javascript",
        include_str!("../templates/desk.js"),
    )
}

pub(super) async fn icon(headers: HeaderMap) -> Response {
    serve_asset(
        &headers,
        "image/svg+xml",
        include_str!("../templates/desk.svg"),
    )
}

/// Browsers may cache an asset but must revalidate it on every use, because another release may
/// serve the next request.
fn serve_asset(headers: &HeaderMap, content_type: &'static str, text: &'static str) -> Response {
    let etag = compute_etag(text);
    let response_headers = [
        (header::CACHE_CONTROL, "no-cache".to_owned()),
        (header::ETAG, etag.clone()),
        (
            header::CONTENT_TYPE,
            format!("{content_type}; charset=utf-8"),
        ),
    ];
    if etag_matches(headers, &etag) {
        (StatusCode::NOT_MODIFIED, response_headers).into_response()
    } else {
        (response_headers, text).into_response()
    }
}
