//! Fetches a PostgreSQL instance's `/status` from its pod IP, with a time limit and a size limit.
//! The operator uses it as evidence in attestations.
//!
//! Like the kubelet's probes, this uses plain HTTP. The response is therefore unauthenticated, and
//! attestations state that.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Context as _;

use domicile_api::instance_status::Status;
use domicile_api::names;

/// Kept short because reconciliation waits for the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// A status takes a few hundred bytes per instance.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// Fetches the status of the instance at `address`, waiting at most [`REQUEST_TIMEOUT`].
pub async fn fetch_status(address: IpAddr) -> anyhow::Result<Status> {
    let endpoint = SocketAddr::new(address, names::HTTP_PORT);
    tokio::time::timeout(REQUEST_TIMEOUT, get_status(endpoint))
        .await
        .with_context(|| {
            format!("timed out after {REQUEST_TIMEOUT:?} waiting for the instance status")
        })?
}

async fn get_status(endpoint: SocketAddr) -> anyhow::Result<Status> {
    crate::common::pod_http::get_json(endpoint, "/status", MAX_RESPONSE_BYTES).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::Router;
    use axum::routing::get;

    async fn serve(app: Router) -> SocketAddr {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move { axum::serve(listener, app).await });
        address
    }

    #[tokio::test]
    async fn parses_status_and_rejects_other_responses() {
        let status = Status {
            instance: "s-1".into(),
            ..Status::default()
        };
        let response = status.clone();
        let app = Router::new().route(
            "/status",
            get(move || async move { axum::Json(response.clone()) }),
        );
        assert_eq!(get_status(serve(app).await).await.unwrap(), status);
        let app = Router::new().route(
            "/status",
            get(|| async { "{}x".repeat(MAX_RESPONSE_BYTES) }),
        );
        assert!(get_status(serve(app).await).await.is_err());
        assert!(get_status(serve(Router::new()).await).await.is_err());
    }
}
