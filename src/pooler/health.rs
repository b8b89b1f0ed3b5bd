//! Serves the health probes and metrics of the connection pooler.
//!
//! A pooler stays ready while there is no primary, because clients are meant to wait in it.

use axum::Router;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::console::AdminConsole;
use crate::routing::Route;
use domicile_shared::telemetry;

/// Returns the routes `/livez`, `/readyz` and `/metrics`. Readiness requires `discovered`. That
/// flag is set once DNS lists this pooler for the other poolers, or the wait for that is over.
pub fn router(
    console: AdminConsole,
    route: watch::Receiver<Route>,
    discovered: watch::Receiver<bool>,
    stop: CancellationToken,
) -> Router {
    let probe_console = console.clone();
    Router::new()
        .route("/livez", get(async || "alive\n"))
        .route(
            "/readyz",
            get(async move || {
                if stop.is_cancelled() {
                    return unavailable("shutting down");
                }
                if !*discovered.borrow() {
                    return unavailable("waiting for DNS to list this pooler");
                }
                match probe_console.execute("SHOW VERSION").await {
                    Ok(_) => "ready\n".into_response(),
                    Err(e) => unavailable(&format!("{e:#}")),
                }
            }),
        )
        .route(
            "/metrics",
            get(async move || metrics(&console, &route).await),
        )
}

fn unavailable(reason: &str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response()
}

async fn metrics(console: &AdminConsole, route: &watch::Receiver<Route>) -> Response {
    let stats = match console.pool_stats().await {
        Ok(stats) => stats,
        Err(e) => return unavailable(&format!("{e:#}")),
    };
    let mut registry = Registry::with_prefix("domicile_pooler");
    let primary_available = i64::from(route.borrow().accepting);
    for (name, help, value) in [
        (
            "clients_active",
            "Number of clients in a transaction",
            stats.active,
        ),
        (
            "clients_waiting",
            "Number of clients waiting for a connection to PostgreSQL",
            stats.waiting,
        ),
        (
            "connections",
            "Number of connections from the pooler to PostgreSQL",
            stats.connections,
        ),
        (
            "primary_reached",
            "1 if a primary is available for new connections, 0 otherwise",
            primary_available,
        ),
    ] {
        let gauge: Gauge = Gauge::default();
        gauge.set(value);
        registry.register(name, help, gauge);
    }
    let mut text = String::new();
    match encode(&mut text, &registry) {
        Ok(()) => telemetry::metrics_response(text),
        Err(e) => unavailable(&e.to_string()),
    }
}
