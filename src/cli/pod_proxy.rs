//! Queries a pod's HTTP port through the API server's pod proxy.

use std::time::Duration;

use kube::Client;
use serde::de::DeserializeOwned;

use super::errors;
use domicile_api::names;

/// Timeout for a status request to a pod.
const POD_STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Fetches `/status` from an instance or a drill's client pod through the API server's pod proxy.
pub(super) async fn fetch_pod_status<S: DeserializeOwned>(
    client: &Client,
    namespace: &str,
    pod: &str,
) -> Result<S, String> {
    let path = format!(
        "/api/v1/namespaces/{namespace}/pods/{pod}:{}/proxy/status",
        names::HTTP_PORT
    );
    let request = axum::http::Request::get(path)
        .body(Vec::new())
        .map_err(|e| e.to_string())?;
    match tokio::time::timeout(POD_STATUS_TIMEOUT, client.request::<S>(request)).await {
        Ok(Ok(status)) => Ok(status),
        Ok(Err(kube::Error::Api(status))) if status.reason == "NotFound" => {
            Err(format!("pod {pod} not found"))
        }
        Ok(Err(error)) => Err(errors::format_kube_error(&error)),
        Err(_) => Err(format!(
            "timed out after {}s waiting for a response from pod {pod}",
            POD_STATUS_TIMEOUT.as_secs()
        )),
    }
}
