//! Serves the static assets: the stylesheet, the script and the icon.

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};

use super::{has, tag};

pub(super) async fn style(headers: HeaderMap) -> Response {
    let style = concat!(
        include_str!("../templates/desk.css"),
        include_str!("../templates/acts.css"),
        include_str!("../templates/forms.css"),
        include_str!("../templates/figures.css"),
        include_str!("../templates/overview.css")
    );
    file(&headers, "text/css", style)
}

pub(super) async fn script(headers: HeaderMap) -> Response {
    file(
        &headers,
        "text/javascript",
        include_str!("../templates/desk.js"),
    )
}

pub(super) async fn icon(headers: HeaderMap) -> Response {
    file(
        &headers,
        "image/svg+xml",
        include_str!("../templates/desk.svg"),
    )
}

/// Browsers may cache an asset but must revalidate it on every use, because another release may
/// serve the next request.
fn file(headers: &HeaderMap, kind: &'static str, text: &'static str) -> Response {
    let tag = tag(text);
    let about = [
        (header::CACHE_CONTROL, "no-cache".to_owned()),
        (header::ETAG, tag.clone()),
        (header::CONTENT_TYPE, format!("{kind}; charset=utf-8")),
    ];
    if has(headers, &tag) {
        (StatusCode::NOT_MODIFIED, about).into_response()
    } else {
        (about, text).into_response()
    }
}
