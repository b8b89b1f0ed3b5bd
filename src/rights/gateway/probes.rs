//! Serves the gateway's health probes, metrics and request counts over plain HTTP. None of them
//! contain secrets or personal data.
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

use super::answers::Tally;
use super::metrics::Metrics;
use super::serve::Phase;
use domicile_shared::telemetry;

/// State shared by the probe handlers.
#[derive(Clone)]
pub struct View {
    /// The latest request counts, or `None` until the ledger has been reached.
    pub counted: watch::Receiver<Option<Arc<Tally>>>,
    /// The shutdown phase of the API server.
    pub phase: watch::Receiver<Phase>,
    pub metrics: Arc<Metrics>,
}

pub fn router(view: View) -> Router {
    Router::new()
        .route("/livez", get(async || "alive\n"))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/counts", get(counts))
        .with_state(view)
}

async fn readyz(State(view): State<View>) -> (StatusCode, &'static str) {
    if *view.phase.borrow() != Phase::Serving {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "the gateway is shutting down\n",
        )
    } else if view.counted.borrow().is_some() {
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
async fn counts(State(view): State<View>) -> Response {
    let counted = view.counted.borrow().clone();
    match counted {
        Some(tally) => axum::Json(&*tally).into_response(),
        None => (
            StatusCode::SERVICE_UNAVAILABLE,
            "not yet connected to the ledger\n",
        )
            .into_response(),
    }
}

async fn metrics(State(view): State<View>) -> Response {
    telemetry::metrics_response(view.metrics.text())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::{Body, to_bytes};
    use axum::http::Request;
    use tower::ServiceExt as _;

    #[tokio::test]
    async fn ready_from_the_first_sight_of_the_ledger_until_it_leaves() {
        let (counted_tx, counted) = watch::channel(None);
        let (phase_tx, phase) = watch::channel(Phase::Serving);
        let view = View {
            counted,
            phase,
            metrics: Arc::default(),
        };
        let ask = async |path: &str| {
            let request = Request::get(path).body(Body::empty()).unwrap();
            let response = router(view.clone()).oneshot(request).await.unwrap();
            let status = response.status().as_u16();
            let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
            (status, String::from_utf8(body.to_vec()).unwrap())
        };
        assert_eq!(ask("/readyz").await.0, 503);
        assert_eq!(ask("/counts").await.0, 503);
        counted_tx.send_replace(Some(Arc::new(Tally {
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
        assert_eq!(ask("/readyz").await.0, 200);
        let (status, text) = ask("/counts").await;
        assert_eq!(status, 200);
        assert_eq!(serde_json::from_str::<Tally>(&text).unwrap().open, 3);
        phase_tx.send_replace(Phase::Leaving);
        assert_eq!(ask("/readyz").await.0, 503);
        assert_eq!(ask("/livez").await.0, 200);
        assert!(ask("/metrics").await.1.ends_with("# EOF\n"));
    }
}
