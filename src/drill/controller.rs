//! Sends the operator's commands over HTTPS to the drill client, the load generator of a failover
//! drill. A command either continues the load, or stops it and verifies the result. This module
//! runs in the operator.
//!
//! A command is sent only to a peer that presents the certificate issued for this run of the drill.
//! Commands are not retried, because the operator repeats them at short intervals.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use domicile_api::drill_progress::{
    CHECK, CONTROL_PORT, HEARTBEAT, HEARTBEAT_TIMEOUT_SECONDS, Progress,
};

use crate::identity::RunCertificate;

/// Half of the heartbeat timeout, which leaves time for a second attempt. With a shorter timeout,
/// no TLS handshake would finish on a node that is busy with the failover.
const COMMAND_TIMEOUT: Duration = Duration::from_millis(HEARTBEAT_TIMEOUT_SECONDS * 500);
/// A progress report with a minute of samples takes a few kilobytes.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// The operator's handle for controlling a drill client.
pub struct DrillClientHandle {
    address: SocketAddr,
    run: String,
    server_name: ServerName<'static>,
    tls: TlsConnector,
    certificate: CertificateDer<'static>,
}

impl DrillClientHandle {
    /// Creates a handle to the client of `run` at its pod IP. `ca`, `cert` and `key` are `ca.crt`,
    /// `tls.crt` and `tls.key` from the run's Secret.
    pub fn new(ip: IpAddr, run: &str, ca: &[u8], cert: &[u8], key: &[u8]) -> anyhow::Result<Self> {
        let certificate = RunCertificate { ca, cert, key };
        Ok(Self {
            address: SocketAddr::new(ip, CONTROL_PORT),
            run: run.to_owned(),
            server_name: ServerName::try_from(run.to_owned())
                .with_context(|| format!("invalid drill run name {run}"))?,
            tls: certificate.client_tls_config()?.into(),
            certificate: certificate.leaf()?,
        })
    }

    /// Tells the client to start or continue its load. After [`HEARTBEAT_TIMEOUT_SECONDS`]
    /// without a call, the client stops the load permanently.
    pub async fn continue_load(&self) -> anyhow::Result<Progress> {
        self.send_command(HEARTBEAT).await
    }

    /// Tells the client to stop its load and verify the result. Repeat the call until the progress
    /// reports completion.
    pub async fn request_check(&self) -> anyhow::Result<Progress> {
        self.send_command(CHECK).await
    }

    async fn send_command(&self, path: &str) -> anyhow::Result<Progress> {
        let result = tokio::time::timeout(COMMAND_TIMEOUT, self.post(path)).await;
        result
            .with_context(|| format!("timed out after {COMMAND_TIMEOUT:?}"))
            .flatten()
            .with_context(|| {
                format!(
                    "failed to send a command to the drill client at {}",
                    self.address
                )
            })
    }

    async fn post(&self, path: &str) -> anyhow::Result<Progress> {
        let stream = TcpStream::connect(self.address).await?;
        let stream = self.tls.connect(self.server_name.clone(), stream).await?;
        let peer_certificates = stream.get_ref().1.peer_certificates();
        ensure!(
            peer_certificates.and_then(<[_]>::first) == Some(&self.certificate),
            "the peer's certificate is not the one issued for run {}",
            self.run
        );
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake::<_, Body>(TokioIo::new(stream)).await?;
        let request = Request::post(path)
            .header(header::HOST, &self.run)
            .body(Body::empty())?;
        let exchange = async {
            let response = sender.send_request(request).await?;
            let status = response.status();
            ensure!(status == StatusCode::OK, "unexpected HTTP status {status}");
            let body = to_bytes(Body::new(response.into_body()), MAX_RESPONSE_BYTES).await?;
            Ok(serde_json::from_slice(&body)?)
        };
        tokio::pin!(exchange);
        tokio::select! {
            result = &mut exchange => result,
            // The connection finishes first if the peer closes it immediately. The response can
            // still be read.
            _ = connection => exchange.await,
        }
    }
}
