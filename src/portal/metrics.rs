//! Serves the portal's probes and Prometheus metrics.

use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use domicile_gateway::server::ServerPhase;
use domicile_shared::telemetry;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::sync::watch;

use crate::Portal;
use crate::gateway_client::Failure;

pub struct Metrics {
    registry: Registry,
    failures: Family<[(&'static str, &'static str); 1], Counter>,
    pub text_errors: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("rights_portal");
        let (failures, text_errors) = (Family::<_, Counter>::default(), Gauge::default());
        registry.register(
            "failures",
            "Number of forms that failed or were refused, by reason",
            failures.clone(),
        );
        registry.register(
            "text_errors",
            "Number of entries in spec.portal.textsFrom that are invalid and ignored",
            text_errors.clone(),
        );
        // These series start at zero, so that alerts detect the first failure.
        for failure in [Failure::ProxyLimit, Failure::Unavailable] {
            failures
                .get_or_create(&[("reason", failure.name())])
                .inc_by(0);
        }
        Self {
            registry,
            failures,
            text_errors,
        }
    }
}

impl Metrics {
    pub fn record_failure(&self, failure: Failure) {
        self.failures
            .get_or_create(&[("reason", failure.name())])
            .inc();
    }
}

pub fn router(portal: Arc<Portal>) -> Router {
    let metrics = async move || {
        let mut text = String::new();
        // Writing to a String cannot fail.
        let _ = encode(&mut text, &portal.metrics.registry);
        telemetry::metrics_response(text)
    };
    Router::new()
        .route("/livez", get(async || "alive\n"))
        .route("/metrics", get(metrics))
}

/// The portal stays ready without a gateway, because its pages then show the other methods.
pub fn readiness_router(phase: watch::Receiver<ServerPhase>) -> Router {
    let readiness = async move || match *phase.borrow() {
        ServerPhase::Serving => (StatusCode::OK, "ready\n"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "shutting down\n"),
    };
    Router::new().route("/readyz", get(readiness))
}
