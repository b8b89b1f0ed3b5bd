//! Serves the read-only HTTP endpoints of the instance manager: Kubernetes probes, metrics, status,
//! and the endpoint that connection poolers poll to find the primary.
//!
//! The responses contain no secrets. Handlers never query PostgreSQL or the API server. They return
//! what the control loop last published, so a probe cannot hang.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::metrics::Metrics;
use super::poolers::PollResponder;
use domicile_api::instance_status::Status;
use domicile_api::pooling::{PRIMARY, PoolerPoll};
use domicile_shared::http::serve_routes;
use domicile_shared::telemetry;

/// The control loop counts as stalled if its last tick is older than this. All waits within a tick
/// have much shorter timeouts.
pub const STALL_THRESHOLD: Duration = Duration::from_secs(30);

/// Why an instance is not ready. The text is shown by `/readyz` and in the store's status.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct NotReadyError {
    pub reason: String,
}

impl NotReadyError {
    pub fn new(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
        }
    }
}

/// The state that the control loop publishes after each tick.
#[derive(Clone, Debug)]
pub struct StatusSnapshot {
    pub last_tick: Instant,
    pub ready: Result<(), NotReadyError>,
    /// The response of `/status`.
    pub status: Status,
}

/// The state that the handlers share.
#[derive(Clone)]
pub struct ProbeState {
    pub primary: PollResponder,
    /// The control loop's latest snapshot.
    pub snapshot: watch::Receiver<StatusSnapshot>,
    pub metrics: Arc<Metrics>,
}

pub fn router(state: ProbeState) -> Router {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/startupz", get(startupz))
        .route("/metrics", get(metrics))
        .route("/status", get(status))
        .route(PRIMARY, get(primary))
        .with_state(state)
}

fn probe_response(status: StatusCode, text: &str) -> Response {
    (status, format!("{text}\n")).into_response()
}

async fn livez(State(state): State<ProbeState>) -> Response {
    let age = state.snapshot.borrow().last_tick.elapsed();
    if age < STALL_THRESHOLD {
        return probe_response(StatusCode::OK, "alive");
    }
    let reason = format!(
        "the control loop of the instance manager last ran {}s ago",
        age.as_secs()
    );
    probe_response(StatusCode::SERVICE_UNAVAILABLE, &reason)
}

async fn readyz(State(state): State<ProbeState>) -> Response {
    let snapshot = state.snapshot.borrow().clone();
    if snapshot.last_tick.elapsed() >= STALL_THRESHOLD {
        let reason = "the control loop of the instance manager is stalled";
        return probe_response(StatusCode::SERVICE_UNAVAILABLE, reason);
    }
    match snapshot.ready {
        Ok(()) => probe_response(StatusCode::OK, "ready"),
        Err(error) => probe_response(StatusCode::SERVICE_UNAVAILABLE, &error.reason),
    }
}

/// Succeeds as soon as the control loop runs. Cloning or recovery can take hours, and killing the
/// container would only restart it. A clone that makes no progress times out by itself, and other
/// blockers are reported in the status.
async fn startupz(state: State<ProbeState>) -> Response {
    livez(state).await
}

async fn metrics(State(state): State<ProbeState>) -> Response {
    telemetry::metrics_response(state.metrics.render())
}

async fn status(State(state): State<ProbeState>) -> Response {
    axum::Json(state.snapshot.borrow().status.clone()).into_response()
}

async fn primary(State(state): State<ProbeState>, Query(params): Query<PoolerPoll>) -> Response {
    axum::Json(state.primary.respond(params)).into_response()
}

/// Serves the endpoints until the future is dropped.
pub async fn serve(listener: TcpListener, state: ProbeState) {
    serve_routes(listener, router(state)).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::{Body, to_bytes};
    use axum::http::Request;
    use domicile_api::pooling::PrimaryStatus;

    async fn http_get(snapshot: StatusSnapshot, path: &str) -> (u16, String) {
        use tower::ServiceExt as _;
        let (_tx, snapshot) = watch::channel(snapshot);
        let state = ProbeState {
            primary: PollResponder::new(|_| PrimaryStatus::default()),
            snapshot,
            metrics: Arc::new(Metrics::default()),
        };
        let request = Request::get(path).body(Body::empty()).unwrap();
        let response = router(state).oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    fn unready_snapshot() -> StatusSnapshot {
        StatusSnapshot {
            last_tick: Instant::now(),
            ready: Err(NotReadyError::new("no heartbeat from s-1")),
            status: Status::default(),
        }
    }

    #[tokio::test]
    async fn probes_reflect_last_published_snapshot() {
        assert_eq!(http_get(unready_snapshot(), "/livez").await.0, 200);
        assert_eq!(
            http_get(unready_snapshot(), "/readyz").await,
            (503, "no heartbeat from s-1\n".into())
        );
        assert_eq!(http_get(unready_snapshot(), "/startupz").await.0, 200);
        let stale = StatusSnapshot {
            last_tick: Instant::now().checked_sub(STALL_THRESHOLD).unwrap(),
            ready: Ok(()),
            ..unready_snapshot()
        };
        assert_eq!(http_get(stale.clone(), "/livez").await.0, 503);
        assert_eq!(http_get(stale, "/readyz").await.0, 503);
        assert!(
            http_get(unready_snapshot(), "/metrics")
                .await
                .1
                .contains("# EOF")
        );
        assert!(
            http_get(unready_snapshot(), "/status")
                .await
                .1
                .contains("\"role\":\"Starting\"")
        );
        assert_eq!(http_get(unready_snapshot(), "/other").await.0, 404);
    }
}
