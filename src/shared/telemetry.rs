//! Sets up logging, and builds the HTTP response for metrics.
//!
//! Logs go to stderr in the format of [`log_format`](crate::log_format), filtered by `DOMICILE_LOG`
//! (`tracing`'s filter syntax, default `info`). Callers must log only names, states and counts,
//! never personal data.

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::format::JsonFields;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::log_format::JsonLogFormat;

/// Installs the global logger. Later calls have no effect.
pub fn init() {
    let filter = EnvFilter::try_from_env("DOMICILE_LOG")
        .unwrap_or_else(|_| EnvFilter::new("info,kube=warn,k8s_controller=info"));
    let installed = tracing_subscriber::fmt()
        .fmt_fields(JsonFields::new())
        .event_format(JsonLogFormat::default())
        .with_writer(std::io::stderr)
        .with_env_filter(filter)
        .finish()
        .with(filter_fn(is_safe_to_log))
        .try_init();
    drop(installed);
}

/// Log targets whose debug and trace output contains whole messages or statement parameters.
const SENSITIVE_TARGETS: [&str; 2] = ["async_nats", "tokio_postgres::query"];

/// Returns whether an event may be logged. This check overrides the configured filter.
#[must_use]
pub fn is_safe_to_log(metadata: &Metadata<'_>) -> bool {
    let sensitive = SENSITIVE_TARGETS
        .iter()
        .any(|prefix| metadata.target().starts_with(prefix));
    *metadata.level() <= Level::INFO || !sensitive
}

/// Wraps OpenMetrics text, as encoded by `prometheus-client`, in an HTTP response.
#[must_use]
pub fn metrics_response(text: String) -> Response {
    let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(header::CONTENT_TYPE, content_type)], text).into_response()
}
