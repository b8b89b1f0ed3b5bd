//! Serves the operator's health probes and metrics over HTTP. The handlers never call the API
//! server.

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::common::metrics::Metrics;

/// The state that the HTTP handlers share.
#[derive(Clone)]
pub struct HealthState {
    ready: Arc<AtomicBool>,
    metrics: Metrics,
}

impl HealthState {
    /// Creates the state of a process that is not ready yet.
    #[must_use]
    pub fn new(metrics: Metrics) -> Self {
        Self {
            ready: Arc::default(),
            metrics,
        }
    }

    /// Marks the process as ready. Call this once the caches have synced.
    pub fn set_ready(&self) {
        self.ready.store(true, Ordering::Relaxed);
    }
}

/// Binds `address` and returns the server future, which the caller must drive.
pub async fn serve(
    address: SocketAddr,
    health: HealthState,
) -> anyhow::Result<impl Future<Output = std::io::Result<()>>> {
    let listener = tokio::net::TcpListener::bind(address).await?;
    Ok(async move { axum::serve(listener, router(health)).await })
}

fn router(health: HealthState) -> Router {
    Router::new()
        .route("/livez", get(|| async { "ok" }))
        .route("/readyz", get(handle_readyz))
        .route("/metrics", get(handle_metrics))
        .with_state(health)
}

async fn handle_readyz(State(health): State<HealthState>) -> (StatusCode, &'static str) {
    if health.ready.load(Ordering::Relaxed) {
        (StatusCode::OK, "ok")
    } else {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "waiting for the caches of Regions, ResidencyPolicies, nodes and stores to sync",
        )
    }
}

async fn handle_metrics(State(health): State<HealthState>) -> Response {
    domicile_shared::telemetry::metrics_response(health.metrics.render(jiff::Timestamp::now()))
}
