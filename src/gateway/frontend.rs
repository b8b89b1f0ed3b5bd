//! Runs the two servers of a gateway, desk or portal: HTTPS for clients, and plain HTTP for probes and
//! metrics. Drains the first at shutdown.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::metrics::Metrics;
use crate::server::{ConnectionLimits, HttpServer, ServerPhase};

/// How long to wait for in-flight requests at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(25);
const PROBE_LIMITS: ConnectionLimits = ConnectionLimits {
    max_connections: 32,
    max_age: Duration::from_secs(60),
};

/// The addresses that the servers listen on.
#[derive(Clone, Copy, Debug)]
pub struct ListenAddresses {
    /// Serves clients.
    pub https: SocketAddr,
    /// Serves probes and metrics.
    pub http: SocketAddr,
}

pub struct Frontend {
    pub addresses: ListenAddresses,
    pub tls: watch::Receiver<Arc<ServerConfig>>,
    pub app: Router,
    pub probes: Router,
    pub limits: ConnectionLimits,
    /// Receives the phase of the HTTPS server, from which the probes derive readiness.
    pub phase: watch::Sender<ServerPhase>,
    pub metrics: Option<Arc<Metrics>>,
    /// How long to keep serving at shutdown, until load balancers have stopped routing to this pod.
    pub leave_seconds: u64,
}

impl Frontend {
    /// Serves until `stop` is canceled and in-flight requests have finished. Calls `on_listening` once
    /// both ports are bound.
    pub async fn run(
        self,
        stop: CancellationToken,
        on_listening: impl FnOnce(ListenAddresses),
    ) -> anyhow::Result<()> {
        let bind = async |address: SocketAddr| {
            let listener = TcpListener::bind(address).await;
            listener.with_context(|| format!("failed to listen on {address}"))
        };
        let (https, http) = (
            bind(self.addresses.https).await?,
            bind(self.addresses.http).await?,
        );
        on_listening(ListenAddresses {
            https: https.local_addr()?,
            http: http.local_addr()?,
        });
        // The probe server never drains, so that probes can observe the shutdown.
        let (_probe_phase_tx, probe_phase) = watch::channel(ServerPhase::Serving);
        let probes = HttpServer {
            listener: http,
            tls: None,
            app: self.probes,
            limits: PROBE_LIMITS,
            phase: probe_phase,
            metrics: None,
        };
        let server = HttpServer {
            listener: https,
            tls: Some(self.tls),
            app: self.app,
            limits: self.limits,
            phase: self.phase.subscribe(),
            metrics: self.metrics,
        };
        let _probes = AbortOnDropHandle::new(tokio::spawn(probes.run()));
        let mut server = AbortOnDropHandle::new(tokio::spawn(server.run()));
        info!("accepting requests");

        tokio::select! {
            () = stop.cancelled() => {}
            _ = &mut server => anyhow::bail!("the HTTPS server stopped unexpectedly"),
        }
        info!("shutting down; the readiness probe now fails");
        self.phase.send_replace(ServerPhase::Draining);
        sleep(Duration::from_secs(self.leave_seconds)).await;
        self.phase.send_replace(ServerPhase::Closing);
        if timeout(DRAIN_TIMEOUT, server).await.is_err() {
            warn!(
                "timed out waiting for in-flight requests at shutdown; aborting them without acknowledgment"
            );
        }
        Ok(())
    }
}
