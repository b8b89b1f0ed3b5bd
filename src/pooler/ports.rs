//! Serves a pooler's health probes and metrics.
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

use crate::console::Console;
use crate::way::Way;
use domicile_shared::telemetry;

/// Returns the routes `/livez`, `/readyz` and `/metrics`.
pub fn router(
    console: Console,
    way: watch::Receiver<Way>,
    discovered: watch::Receiver<bool>,
    stop: CancellationToken,
) -> Router {
    let ready = console.clone();
    Router::new()
        .route("/livez", get(async || "alive\n"))
        .route(
            "/readyz",
            get(async move || {
                if stop.is_cancelled() {
                    return unfit("shutting down");
                }
                if !*discovered.borrow() {
                    return unfit("waiting for DNS to list this pooler");
                }
                match ready.order("SHOW VERSION").await {
                    Ok(_) => "ready\n".into_response(),
                    Err(e) => unfit(&format!("{e:#}")),
                }
            }),
        )
        .route("/metrics", get(async move || metrics(&console, &way).await))
}

fn unfit(why: &str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response()
}

async fn metrics(console: &Console, way: &watch::Receiver<Way>) -> Response {
    let pools = match console.pools().await {
        Ok(pools) => pools,
        Err(e) => return unfit(&format!("{e:#}")),
    };
    let mut registry = Registry::with_prefix("domicile_pooler");
    let open = i64::from(way.borrow().open);
    for (name, help, value) in [
        (
            "clients_active",
            "Number of clients in a transaction",
            pools.active,
        ),
        (
            "clients_waiting",
            "Number of clients waiting for a connection to PostgreSQL",
            pools.waiting,
        ),
        (
            "connections",
            "Number of connections from the pooler to PostgreSQL",
            pools.connections,
        ),
        (
            "primary_reached",
            "1 if a primary is available for new connections, 0 otherwise",
            open,
        ),
    ] {
        let gauge: Gauge = Gauge::default();
        gauge.set(value);
        registry.register(name, help, gauge);
    }
    let mut text = String::new();
    match encode(&mut text, &registry) {
        Ok(()) => telemetry::metrics(text),
        Err(e) => unfit(&e.to_string()),
    }
}
