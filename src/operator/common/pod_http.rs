//! Lets the operator fetch JSON from a pod's IP address over plain HTTP.
//!
//! The response is not authenticated: it comes from any process that has the address. Requests
//! carry no body or credentials.

use std::net::SocketAddr;

use anyhow::ensure;
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;

/// Sends a GET request and parses a JSON response of at most `max_bytes`. The caller must apply a
/// timeout.
pub async fn get_json<T: DeserializeOwned>(
    address: SocketAddr,
    path: &str,
    max_bytes: usize,
) -> anyhow::Result<T> {
    let stream = TcpStream::connect(address).await?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake::<_, Body>(TokioIo::new(stream)).await?;
    let request = Request::get(path)
        .header(header::HOST, address.to_string())
        .body(Body::empty())?;
    let exchange = async {
        let response = sender.send_request(request).await?;
        ensure!(
            response.status() == StatusCode::OK,
            "the pod returned HTTP status {}",
            response.status()
        );
        let body = to_bytes(Body::new(response.into_body()), max_bytes).await?;
        Ok(serde_json::from_slice(&body)?)
    };
    tokio::pin!(exchange);
    tokio::select! {
        result = &mut exchange => result,
        // The connection finishes first if the peer closes immediately. The buffered response can
        // still be read.
        _ = connection => exchange.await,
    }
}
