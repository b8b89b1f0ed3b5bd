//! Serves the instance manager's read-only HTTP endpoints: probes, metrics, status, and the primary
//! status for poolers.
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
use super::poolers::PoolerWord;
use domicile_api::instance_status::Status;
use domicile_api::pooling::{PRIMARY, PrimaryWord};
use domicile_shared::http::serve_routes;
use domicile_shared::telemetry;

/// The control loop counts as stalled if its last tick is older than this. All waits within a tick
/// have much shorter timeouts.
pub const STUCK_AFTER: Duration = Duration::from_secs(30);

/// The state that the control loop publishes after each tick.
#[derive(Clone, Debug)]
pub struct Published {
    pub turn: Instant,
    /// `Ok` if the instance is ready, otherwise the reason why it is not.
    pub ready: Result<(), String>,
    /// The response of `/status`.
    pub status: Status,
}

/// The state that the handlers share.
#[derive(Clone)]
pub struct View {
    /// Computes the response to a pooler's poll.
    pub primary: Arc<dyn Fn(PoolerWord) -> PrimaryWord + Send + Sync>,
    /// The control loop's latest snapshot.
    pub published: watch::Receiver<Published>,
    pub metrics: Arc<Metrics>,
}

pub fn router(view: View) -> Router {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/startupz", get(startupz))
        .route("/metrics", get(metrics))
        .route("/status", get(status))
        .route(PRIMARY, get(primary))
        .with_state(view)
}

fn answer(result: Result<&str, String>) -> Response {
    match result {
        Ok(text) => (StatusCode::OK, format!("{text}\n")).into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

async fn livez(State(view): State<View>) -> Response {
    let age = view.published.borrow().turn.elapsed();
    answer(if age < STUCK_AFTER {
        Ok("alive")
    } else {
        Err(format!(
            "the control loop of the instance manager last ran {}s ago",
            age.as_secs()
        ))
    })
}

async fn readyz(State(view): State<View>) -> Response {
    let published = view.published.borrow().clone();
    answer(if published.turn.elapsed() >= STUCK_AFTER {
        Err("the control loop of the instance manager is stalled".to_owned())
    } else {
        published.ready.map(|()| "ready")
    })
}

/// Succeeds as soon as the control loop runs. Cloning or recovery can take hours, and killing the
/// container would only restart it. A clone that makes no progress times out by itself, and other
/// blockers are reported in the status.
async fn startupz(view: State<View>) -> Response {
    livez(view).await
}

async fn metrics(State(view): State<View>) -> Response {
    telemetry::metrics(view.metrics.text())
}

async fn status(State(view): State<View>) -> Response {
    axum::Json(view.published.borrow().status.clone()).into_response()
}

async fn primary(State(view): State<View>, Query(word): Query<PoolerWord>) -> Response {
    axum::Json((view.primary)(word)).into_response()
}

/// Serves the endpoints until the future is dropped.
pub async fn serve(listener: TcpListener, view: View) {
    serve_routes(listener, router(view)).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::{Body, to_bytes};
    use axum::http::Request;

    async fn ask(published: Published, path: &str) -> (u16, String) {
        use tower::ServiceExt as _;
        let (_tx, published) = watch::channel(published);
        let view = View {
            primary: Arc::new(|_| PrimaryWord::default()),
            published,
            metrics: Arc::new(Metrics::default()),
        };
        let request = Request::get(path).body(Body::empty()).unwrap();
        let response = router(view).oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    fn published() -> Published {
        Published {
            turn: Instant::now(),
            ready: Err("streams from nobody".into()),
            status: Status::default(),
        }
    }

    #[tokio::test]
    async fn probes_say_what_the_last_turn_left() {
        assert_eq!(ask(published(), "/livez").await.0, 200);
        assert_eq!(
            ask(published(), "/readyz").await,
            (503, "streams from nobody\n".into())
        );
        assert_eq!(ask(published(), "/startupz").await.0, 200);
        let old = Published {
            turn: Instant::now().checked_sub(STUCK_AFTER).unwrap(),
            ready: Ok(()),
            ..published()
        };
        assert_eq!(ask(old.clone(), "/livez").await.0, 503);
        assert_eq!(ask(old, "/readyz").await.0, 503);
        assert!(ask(published(), "/metrics").await.1.contains("# EOF"));
        assert!(
            ask(published(), "/status")
                .await
                .1
                .contains("\"role\":\"Starting\"")
        );
        assert_eq!(ask(published(), "/other").await.0, 404);
    }
}
