//! Serves the Kubernetes health probes of the desk, and its OpenMetrics metrics for HTTP latency
//! and errors.
//!
//! Label values never come from browser input. A test checks that docs/reference/metrics.md lists every
//! metric.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use domicile_gateway::server::ServerPhase;
use domicile_shared::telemetry;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use tokio::sync::watch;

use crate::state::Desk;

const LATENCY_BUCKETS_SECONDS: [f64; 9] = [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0];

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct PageLabels {
    result: &'static str,
}

/// The metrics of one desk process.
#[derive(Debug)]
pub struct DeskMetrics {
    page_latency: Family<PageLabels, Histogram>,
    /// Attempts to view or search for a data subject that a user's hourly limit blocked. Exported
    /// as `rights_desk_stopped_looks_total`.
    blocked_lookups: Counter,
    registry: Registry,
}

impl Default for DeskMetrics {
    fn default() -> Self {
        let page_latency: Family<PageLabels, Histogram> =
            Family::new_with_constructor(|| Histogram::new(LATENCY_BUCKETS_SECONDS));
        let mut registry = Registry::with_prefix("rights");
        registry.register_with_unit(
            "desk_page",
            "Latency of HTTP requests to the desk, by result: shown (2xx and 3xx), refused (4xx) or failed (5xx)",
            Unit::Seconds,
            page_latency.clone(),
        );
        let blocked_lookups = Counter::default();
        registry.register(
            "desk_stopped_looks",
            "Data subject lookups that were blocked because the user reached the limit of 500 per hour",
            blocked_lookups.clone(),
        );
        Self {
            page_latency,
            blocked_lookups,
            registry,
        }
    }
}

impl DeskMetrics {
    /// Records the status and latency of a response.
    pub fn record_response(&self, status: StatusCode, latency: Duration) {
        let result = match status.as_u16() {
            500.. => "failed",
            400.. => "refused",
            _ => "shown",
        };
        let page_latency = self.page_latency.get_or_create(&PageLabels { result });
        page_latency.observe(latency.as_secs_f64());
        // Only the lookup limit responds with 429.
        if status == StatusCode::TOO_MANY_REQUESTS {
            self.blocked_lookups.inc();
        }
    }

    /// Encodes all metrics in the OpenMetrics text format.
    #[must_use]
    pub fn encode_text(&self) -> String {
        let mut text = String::new();
        // Writing to a `String` cannot fail.
        let _ = encode(&mut text, &self.registry);
        text
    }
}

/// The state of the probe and metrics handlers.
#[derive(Clone)]
pub struct ProbeState {
    pub desk: Arc<Desk>,
    pub metrics: Arc<DeskMetrics>,
    /// The server's shutdown phase.
    pub phase: watch::Receiver<ServerPhase>,
}

/// Returns the readiness route alone. The HTTPS port serves it too, for any host name, because load
/// balancers check the port to which they forward, and address the pod by its IP address.
pub fn readiness_router(state: ProbeState) -> Router {
    Router::new()
        .route("/readyz", get(readyz))
        .with_state(state)
}

/// Returns the routes for probes and metrics. They are served over plain HTTP and expose no
/// sensitive data.
pub fn router(state: ProbeState) -> Router {
    Router::new()
        .route("/livez", get(async || "alive\n"))
        .route(
            "/metrics",
            get(async |State(state): State<ProbeState>| {
                telemetry::metrics_response(state.metrics.encode_text())
            }),
        )
        .with_state(state.clone())
        .merge(readiness_router(state))
}

/// Reports ready from the first successful read of the ledger (the database of privacy requests)
/// until shutdown begins.
async fn readyz(State(state): State<ProbeState>) -> (StatusCode, &'static str) {
    let unavailable = StatusCode::SERVICE_UNAVAILABLE;
    if *state.phase.borrow() != ServerPhase::Serving {
        (unavailable, "shutting down\n")
    } else if state.desk.is_ready() {
        (StatusCode::OK, "ready\n")
    } else {
        (
            unavailable,
            "not connected to the ledger yet: check that the ledger store is running and that its primary has created the \
             ledger database\n",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_responses_by_result_and_documents_every_metric() {
        let metrics = DeskMetrics::default();
        for status in [200, 304, 303, 403, 404, 429, 503] {
            let status = StatusCode::from_u16(status).unwrap();
            metrics.record_response(status, Duration::from_millis(20));
        }
        let text = metrics.encode_text();
        for line in [
            r#"rights_desk_page_seconds_count{result="shown"} 3"#,
            r#"rights_desk_page_seconds_count{result="refused"} 3"#,
            r#"rights_desk_page_seconds_bucket{le="0.025",result="failed"} 1"#,
            "rights_desk_stopped_looks_total 1",
        ] {
            assert!(text.contains(line), "{line} in\n{text}");
        }
        let doc = include_str!("../../docs/reference/metrics.md");
        for name in [
            "rights_desk_page_seconds",
            "rights_desk_stopped_looks_total",
        ] {
            assert!(doc.contains(name), "{name}");
        }
    }
}
