//! Fetches an instance's `/status` from its pod IP, with a time limit and a size limit.
//!
//! Like the probes, this uses plain HTTP. The response is therefore unauthenticated, and
//! attestations state that.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Context as _;

use domicile_api::instance_status::Status;
use domicile_api::names;

/// Kept short because reconciliation waits for the response.
const PATIENCE: Duration = Duration::from_secs(1);
/// A status takes a few hundred bytes per instance.
const LARGEST: usize = 64 << 10;

/// Fetches the status of the instance at `address`, waiting at most [`REQUEST_TIMEOUT`].
pub async fn ask(address: IpAddr) -> anyhow::Result<Status> {
    let to = SocketAddr::new(address, names::HTTP_PORT);
    tokio::time::timeout(PATIENCE, get(to))
        .await
        .with_context(|| format!("timed out after {PATIENCE:?} waiting for the instance status"))?
}

async fn get(to: SocketAddr) -> anyhow::Result<Status> {
    crate::common::ask::ask(to, "/status", LARGEST).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::Router;
    use axum::routing::get as route;

    async fn serve(app: Router) -> SocketAddr {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move { axum::serve(listener, app).await });
        address
    }

    #[tokio::test]
    async fn a_status_is_read_and_anything_else_is_an_error() {
        let status = Status {
            instance: "s-1".into(),
            ..Status::default()
        };
        let said = status.clone();
        let app = Router::new().route(
            "/status",
            route(move || async move { axum::Json(said.clone()) }),
        );
        assert_eq!(get(serve(app).await).await.unwrap(), status);
        let app = Router::new().route("/status", route(|| async { "{}x".repeat(LARGEST) }));
        assert!(get(serve(app).await).await.is_err());
        assert!(get(serve(Router::new()).await).await.is_err());
    }
}
