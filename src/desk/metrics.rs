//! Serves the desk's health probes and its OpenMetrics metrics for request latency and errors.
//!
//! Label values never come from browser input. A test checks that docs/metrics.md lists every
//! metric.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use domicile_rights::gateway::serve::ServerPhase;
use domicile_shared::telemetry;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use tokio::sync::watch;

use crate::state::Desk;

const SECONDS: [f64; 9] = [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0];

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct PageLabels {
    result: &'static str,
}

#[derive(Debug)]
pub struct Metrics {
    pages: Family<PageLabels, Histogram>,
    stopped: Counter,
    registry: Registry,
}

impl Default for Metrics {
    fn default() -> Self {
        let pages: Family<PageLabels, Histogram> =
            Family::new_with_constructor(|| Histogram::new(SECONDS));
        let mut registry = Registry::with_prefix("rights");
        registry.register_with_unit(
            "desk_page",
            "Latency of HTTP requests to the desk, by result: shown (2xx and 3xx), refused (4xx) or failed (5xx)",
            Unit::Seconds,
            pages.clone(),
        );
        let stopped = Counter::default();
        registry.register(
            "desk_stopped_looks",
            "Data subject lookups that were blocked because the user reached the limit of 500 per hour",
            stopped.clone(),
        );
        Self {
            pages,
            stopped,
            registry,
        }
    }
}

impl Metrics {
    /// Records the status and latency of a response.
    pub fn answered(&self, status: StatusCode, took: Duration) {
        let result = match status.as_u16() {
            500.. => "failed",
            400.. => "refused",
            _ => "shown",
        };
        let pages = self.pages.get_or_create(&PageLabels { result });
        pages.observe(took.as_secs_f64());
        // Only the lookup limit responds with 429.
        if status == StatusCode::TOO_MANY_REQUESTS {
            self.stopped.inc();
        }
    }

    /// Encodes all metrics in the OpenMetrics text format.
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a `String` cannot fail.
        let _ = encode(&mut text, &self.registry);
        text
    }
}

/// The state of the probe and metrics handlers.
#[derive(Clone)]
pub struct View {
    pub desk: Arc<Desk>,
    pub metrics: Arc<Metrics>,
    /// The server's shutdown phase.
    pub phase: watch::Receiver<ServerPhase>,
}

/// Returns the routes for probes and metrics. They are served over plain HTTP and expose no
/// sensitive data.
pub fn router(view: View) -> Router {
    Router::new()
        .route("/livez", get(async || "alive\n"))
        .route("/readyz", get(readyz))
        .route(
            "/metrics",
            get(async |State(view): State<View>| telemetry::metrics_response(view.metrics.text())),
        )
        .with_state(view)
}

async fn readyz(State(view): State<View>) -> (StatusCode, &'static str) {
    let away = StatusCode::SERVICE_UNAVAILABLE;
    if *view.phase.borrow() != ServerPhase::Serving {
        (away, "shutting down\n")
    } else if view.desk.is_ready() {
        (StatusCode::OK, "ready\n")
    } else {
        (
            away,
            "not connected to the ledger yet: check that the ledger store is running and that its primary has created the \
             ledger database\n",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_told_apart_by_what_came_of_them_and_every_metric_is_documented() {
        let metrics = Metrics::default();
        for status in [200, 304, 303, 403, 404, 429, 503] {
            let status = StatusCode::from_u16(status).unwrap();
            metrics.answered(status, Duration::from_millis(20));
        }
        let text = metrics.text();
        for line in [
            r#"rights_desk_page_seconds_count{result="shown"} 3"#,
            r#"rights_desk_page_seconds_count{result="refused"} 3"#,
            r#"rights_desk_page_seconds_bucket{le="0.025",result="failed"} 1"#,
            "rights_desk_stopped_looks_total 1",
        ] {
            assert!(text.contains(line), "{line} in\n{text}");
        }
        let doc = include_str!("../../docs/metrics.md");
        for name in [
            "rights_desk_page_seconds",
            "rights_desk_stopped_looks_total",
        ] {
            assert!(doc.contains(name), "{name}");
        }
    }
}
