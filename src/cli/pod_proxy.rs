//! Lets CLI commands query the HTTP port of a Domicile pod through the API server's pod proxy.

use std::time::Duration;

use axum::http::{self, Request};
use kube::Client;
use serde::de::DeserializeOwned;

use super::errors::FetchError;
use domicile_api::names;
use domicile_gateway::api_types::RequestCounts;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Builds a GET request for `path`, which starts with a slash, on the pod's HTTP port.
pub(super) fn proxy_request(
    namespace: &str,
    pod: &str,
    path: &str,
) -> http::Result<Request<Vec<u8>>> {
    let port = names::HTTP_PORT;
    Request::get(format!(
        "/api/v1/namespaces/{namespace}/pods/{pod}:{port}/proxy{path}"
    ))
    .body(Vec::new())
}

/// Fetches `/status` from the pod of a PostgreSQL instance, or from the pod that generates the load
/// of a failover drill (a chaos test).
pub(super) async fn fetch_pod_status<S: DeserializeOwned>(
    client: &Client,
    namespace: &str,
    pod: &str,
) -> Result<S, FetchError> {
    fetch_json(client, namespace, pod, "/status")
        .await?
        .map_err(|error| match error {
            kube::Error::Api(status) if status.reason == "NotFound" => {
                FetchError::new(format!("pod {pod} not found"))
            }
            error => error.into(),
        })
}

/// Fetches `/counts`, the statistics on privacy requests, from a pod of a gateway (the API for
/// those requests).
pub(super) async fn fetch_pod_counts(
    client: &Client,
    namespace: &str,
    pod: &str,
) -> Result<RequestCounts, FetchError> {
    Ok(fetch_json(client, namespace, pod, "/counts").await??)
}

/// Fetches and deserializes `path`. The outer error means that the request could not be built or
/// timed out. The inner result is the API server's.
async fn fetch_json<T: DeserializeOwned>(
    client: &Client,
    namespace: &str,
    pod: &str,
    path: &str,
) -> Result<kube::Result<T>, FetchError> {
    let request =
        proxy_request(namespace, pod, path).map_err(|error| FetchError::new(error.to_string()))?;
    tokio::time::timeout(RESPONSE_TIMEOUT, client.request(request))
        .await
        .map_err(|_| {
            FetchError::new(format!(
                "timed out after {}s waiting for a response from pod {pod}",
                RESPONSE_TIMEOUT.as_secs()
            ))
        })
}
