//! The operator's connection to the client pod of a failover drill. That pod generates write load
//! and measures downtime. This module sends it the heartbeats that keep it running, and fetches its
//! measurements.
//!
//! The heartbeats keep their own interval, regardless of how slow the Kubernetes API server is.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use domicile_api::drill_progress::{Progress, Second, TIME_SERIES};
use domicile_api::names::HTTP_PORT;
use domicile_drill::controller::DrillClientHandle;
use jiff::SignedDuration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::common::pod_http::get_json;

/// Interval between polls of a drill's state, and between heartbeats.
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Enough for an hour of per-second samples of about 60 bytes each.
const MAX_TIME_SERIES_BYTES: usize = 512 << 10;

/// The latest response of the client.
#[derive(Clone, Debug)]
pub struct ClientReport {
    pub progress: Progress,
    received_at: Instant,
}

impl ClientReport {
    /// Creates a report that was received just now.
    #[must_use]
    pub fn new(progress: Progress) -> Self {
        Self {
            progress,
            received_at: Instant::now(),
        }
    }

    /// Returns the time since the report was received.
    #[must_use]
    pub fn age(&self) -> SignedDuration {
        SignedDuration::try_from(self.received_at.elapsed()).unwrap_or(SignedDuration::MAX)
    }
}

/// Sends heartbeats that keep the client running until this future is dropped, and publishes each
/// response to `reports`.
pub async fn send_heartbeats(
    client: &DrillClientHandle,
    reports: &watch::Sender<Option<ClientReport>>,
) {
    let mut ticker = interval(POLL_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticker.tick().await;
        match client.continue_load().await {
            Ok(progress) => drop(reports.send_replace(Some(ClientReport::new(progress)))),
            // The receiver detects an unresponsive client by the age of the last report.
            Err(error) => {
                tracing::debug!(error = format!("{error:#}"), "drill client did not respond");
            }
        }
    }
}

/// Fetches the client's per-second samples. Returns an empty list on failure.
pub async fn fetch_time_series(address: IpAddr) -> Vec<Second> {
    let socket_address = SocketAddr::new(address, HTTP_PORT);
    match timeout(
        Duration::from_secs(5),
        get_json(socket_address, TIME_SERIES, MAX_TIME_SERIES_BYTES),
    )
    .await
    {
        Ok(Ok(samples)) => samples,
        Ok(Err(error)) => {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to fetch the time series from the drill client"
            );
            Vec::new()
        }
        Err(_) => Vec::new(),
    }
}
