//! Serves the worker's Kubernetes health probes and metrics over HTTP. The endpoints are read-only
//! and expose no personal data.
//!
//! The handlers never call the ledger or a target, so a probe cannot hang. An outage of the ledger
//! or a target does not fail the liveness probe, because a restart would not help. An unreachable
//! ledger makes the worker unready.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use tokio::sync::watch;

use super::clock::BootInstant;
use super::metrics::Metrics;
use domicile_shared::telemetry;

/// The main loop counts as stalled after this time. It ticks at least every few seconds, whatever
/// the state of the targets and the ledger.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The health that the worker's main loop publishes.
#[derive(Clone, Debug)]
pub struct WorkerHealth {
    /// When the main loop last ran.
    pub last_tick: BootInstant,
    pub ready: Result<(), HealthError>,
}

/// The reason why a health probe fails, which is also the body of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HealthError {
    #[error("the configuration has not been loaded yet")]
    Starting,
    #[error("no valid configuration is available")]
    NoValidConfig,
    #[error("the ledger is not responding")]
    LedgerUnreachable,
    #[error("the worker is shutting down")]
    ShuttingDown,
    #[error("the worker's main loop has stalled")]
    Stalled,
}

/// State shared by the probe handlers.
#[derive(Clone)]
pub struct ProbeState {
    pub health: watch::Receiver<WorkerHealth>,
    pub metrics: Arc<Metrics>,
}

pub fn router(state: ProbeState) -> Router {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(state)
}

fn probe_response(result: Result<(), HealthError>, success: &str) -> Response {
    match result {
        Ok(()) => (StatusCode::OK, format!("{success}\n")).into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

fn check_liveness(health: &WorkerHealth) -> Result<(), HealthError> {
    if BootInstant::now().duration_since(health.last_tick) < STALL_TIMEOUT {
        Ok(())
    } else {
        Err(HealthError::Stalled)
    }
}

async fn livez(State(state): State<ProbeState>) -> Response {
    probe_response(check_liveness(&state.health.borrow()), "alive")
}

async fn readyz(State(state): State<ProbeState>) -> Response {
    let health = state.health.borrow().clone();
    probe_response(check_liveness(&health).and(health.ready), "ready")
}

async fn metrics(State(state): State<ProbeState>) -> Response {
    telemetry::metrics_response(state.metrics.render())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::{Body, to_bytes};
    use axum::http::Request;

    async fn send_get(health: WorkerHealth, path: &str) -> (u16, String) {
        use tower::ServiceExt as _;
        let (_tx, health) = watch::channel(health);
        let state = ProbeState {
            health,
            metrics: Arc::new(Metrics::default()),
        };
        let request = Request::get(path).body(Body::empty()).unwrap();
        let response = router(state).oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn worker_without_ledger_is_live_but_not_ready() {
        let health = WorkerHealth {
            last_tick: BootInstant::now(),
            ready: Err(HealthError::LedgerUnreachable),
        };
        assert_eq!(send_get(health.clone(), "/livez").await.0, 200);
        let (status, reason) = send_get(health, "/readyz").await;
        assert_eq!(
            (status, reason.as_str()),
            (503, "the ledger is not responding\n")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_main_loop_fails_both_probes() {
        let health = WorkerHealth {
            last_tick: BootInstant(BootInstant::now().0.saturating_sub(31_000)),
            ready: Ok(()),
        };
        for path in ["/livez", "/readyz"] {
            assert_eq!(send_get(health.clone(), path).await.0, 503);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn serves_openmetrics_text() {
        let health = WorkerHealth {
            last_tick: BootInstant::now(),
            ready: Ok(()),
        };
        let (status, text) = send_get(health, "/metrics").await;
        assert_eq!(status, 200);
        assert!(text.ends_with("# EOF\n"), "{text}");
    }
}
