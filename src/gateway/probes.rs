//! Serves the Kubernetes liveness and readiness probes, the metrics and the privacy request counts
//! of the gateway (the HTTPS API for privacy requests) over plain HTTP. None of them contain
//! secrets or personal data.
//!
//! The gateway is ready once it has reached the ledger, until it starts to shut down. A later
//! ledger outage does not affect readiness: every replica would become unready, and clients would
//! get a refused connection instead of an explanation with `Retry-After`. The handlers only read
//! in-memory state, so a probe cannot hang.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use tokio::sync::watch;

use super::api_types::RequestCounts;
use super::metrics::Metrics;
use super::server::ServerPhase;
use domicile_shared::telemetry;

/// State shared by the probe handlers.
#[derive(Clone)]
pub struct ProbeState {
    /// The latest request counts, or `None` until the ledger has been reached.
    pub counts: watch::Receiver<Option<Arc<RequestCounts>>>,
    /// The shutdown phase of the gateway's HTTPS server.
    pub phase: watch::Receiver<ServerPhase>,
    pub metrics: Arc<Metrics>,
}

/// Returns the readiness route alone. The HTTPS port serves it too, without authentication, because
/// load balancers check the port to which they forward.
pub fn readiness_router(state: ProbeState) -> Router {
    Router::new()
        .route("/readyz", get(readyz))
        .with_state(state)
}

pub fn router(state: ProbeState) -> Router {
    Router::new()
        .route("/livez", get(async || "alive\n"))
        .route("/metrics", get(metrics))
        .route("/counts", get(counts))
        .with_state(state.clone())
        .merge(readiness_router(state))
}

async fn readyz(State(state): State<ProbeState>) -> (StatusCode, &'static str) {
    if *state.phase.borrow() != ServerPhase::Serving {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "the gateway is shutting down\n",
        )
    } else if state.counts.borrow().is_some() {
        (StatusCode::OK, "ready\n")
    } else {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "not yet connected to the ledger: check that the store is running and that its primary has created the ledger database\n",
        )
    }
}

/// Returns the latest request counts. `kubectl domicile requests` calls this through the Kubernetes
/// API server's proxy.
async fn counts(State(state): State<ProbeState>) -> Response {
    let latest = state.counts.borrow().clone();
    match latest {
        Some(snapshot) => axum::Json(&*snapshot).into_response(),
        None => (
            StatusCode::SERVICE_UNAVAILABLE,
            "not yet connected to the ledger\n",
        )
            .into_response(),
    }
}

async fn metrics(State(state): State<ProbeState>) -> Response {
    telemetry::metrics_response(state.metrics.render())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::{Body, to_bytes};
    use axum::http::Request;
    use tower::ServiceExt as _;

    #[tokio::test]
    async fn ready_from_first_ledger_contact_until_shutdown() {
        let (counts_tx, counts) = watch::channel(None);
        let (phase_tx, phase) = watch::channel(ServerPhase::Serving);
        let state = ProbeState {
            counts,
            phase,
            metrics: Arc::default(),
        };
        let fetch = async |path: &str| {
            let request = Request::get(path).body(Body::empty()).unwrap();
            let response = router(state.clone()).oneshot(request).await.unwrap();
            let status = response.status().as_u16();
            let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
            (status, String::from_utf8(body.to_vec()).unwrap())
        };
        assert_eq!(fetch("/readyz").await.0, 503);
        assert_eq!(fetch("/counts").await.0, 503);
        counts_tx.send_replace(Some(Arc::new(RequestCounts {
            scans: Vec::new(),
            overdue_residue: Vec::new(),
            at: jiff::Timestamp::UNIX_EPOCH,
            open: 3,
            nearest_deadline: None,
            requests: Vec::new(),
            others: Vec::new(),
            ended: Vec::new(),
            targets: Vec::new(),
            held: 0,
            findings: Vec::new(),
        })));
        assert_eq!(fetch("/readyz").await.0, 200);
        let (status, text) = fetch("/counts").await;
        assert_eq!(status, 200);
        assert_eq!(
            serde_json::from_str::<RequestCounts>(&text).unwrap().open,
            3
        );
        phase_tx.send_replace(ServerPhase::Draining);
        assert_eq!(fetch("/readyz").await.0, 503);
        assert_eq!(fetch("/livez").await.0, 200);
        assert!(fetch("/metrics").await.1.ends_with("# EOF\n"));
    }
}
