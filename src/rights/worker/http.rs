//! Serves the worker's health probes and metrics over HTTP. The endpoints are read-only and expose
//! no personal data.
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

use super::clock::Moment;
use super::metrics::Metrics;
use domicile_shared::telemetry;

/// The main loop counts as stalled after this time. It ticks at least every few seconds, whatever
/// the state of the targets and the ledger.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// The health that the worker's main loop publishes.
#[derive(Clone, Debug)]
pub struct Health {
    /// When the main loop last ran.
    pub turn: Moment,
    /// `Err` holds the reason why the worker is not ready.
    pub ready: Result<(), &'static str>,
}

/// State shared by the probe handlers.
#[derive(Clone)]
pub struct View {
    pub health: watch::Receiver<Health>,
    pub metrics: Arc<Metrics>,
}

pub fn router(view: View) -> Router {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(view)
}

fn answer(result: Result<&'static str, &'static str>) -> Response {
    match result {
        Ok(text) => (StatusCode::OK, format!("{text}\n")).into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

fn turning(health: &Health) -> Result<&'static str, &'static str> {
    if Moment::now().since(health.turn) < STUCK_AFTER {
        Ok("alive")
    } else {
        Err("the worker's main loop has stalled")
    }
}

async fn livez(State(view): State<View>) -> Response {
    answer(turning(&view.health.borrow()))
}

async fn readyz(State(view): State<View>) -> Response {
    let health = view.health.borrow().clone();
    answer(turning(&health).and_then(|_| health.ready.map(|()| "ready")))
}

async fn metrics(State(view): State<View>) -> Response {
    telemetry::metrics_response(view.metrics.text())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::{Body, to_bytes};
    use axum::http::Request;

    async fn ask(health: Health, path: &str) -> (u16, String) {
        use tower::ServiceExt as _;
        let (_tx, health) = watch::channel(health);
        let view = View {
            health,
            metrics: Arc::new(Metrics::default()),
        };
        let request = Request::get(path).body(Body::empty()).unwrap();
        let response = router(view).oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn a_worker_without_its_ledger_is_alive_and_not_ready() {
        let health = Health {
            turn: Moment::now(),
            ready: Err("the ledger is not responding"),
        };
        assert_eq!(ask(health.clone(), "/livez").await.0, 200);
        let (status, why) = ask(health, "/readyz").await;
        assert_eq!(
            (status, why.as_str()),
            (503, "the ledger is not responding\n")
        );
    }

    #[tokio::test]
    async fn a_worker_that_no_longer_turns_is_stuck() {
        let health = Health {
            turn: Moment(Moment::now().0.saturating_sub(31_000)),
            ready: Ok(()),
        };
        for path in ["/livez", "/readyz"] {
            assert_eq!(ask(health.clone(), path).await.0, 503);
        }
    }

    #[tokio::test]
    async fn metrics_are_open_metrics() {
        let health = Health {
            turn: Moment::now(),
            ready: Ok(()),
        };
        let (status, text) = ask(health, "/metrics").await;
        assert_eq!(status, 200);
        assert!(text.ends_with("# EOF\n"), "{text}");
    }
}
