//! Sends heartbeats to a drill's client pod, and fetches its measurements.
//!
//! The heartbeats keep their own interval, regardless of how slow the Kubernetes API server is.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use domicile_api::drill_progress::{COURSE, Progress, Second};
use domicile_api::names::HTTP_PORT;
use domicile_drill::orders::Orders;
use jiff::SignedDuration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::common::ask::ask;

/// Interval between polls of a drill's state, and between heartbeats. The client stops after eight
/// missed heartbeats.
pub const LOOK: Duration = Duration::from_millis(250);
/// Enough for an hour of per-second samples of about 60 bytes each.
const LARGEST: usize = 512 << 10;

/// The latest response of the client.
#[derive(Clone, Debug)]
pub struct Heard {
    pub progress: Progress,
    at: Instant,
}

impl Heard {
    /// Creates a report that was received just now.
    #[must_use]
    pub fn now(progress: Progress) -> Self {
        Self {
            progress,
            at: Instant::now(),
        }
    }

    /// Returns the time since the report was received.
    #[must_use]
    pub fn ago(&self) -> SignedDuration {
        SignedDuration::try_from(self.at.elapsed()).unwrap_or(SignedDuration::MAX)
    }
}

/// Sends heartbeats that keep the client running until this future is dropped, and publishes each
/// response to `reports`.
pub async fn keep_going(orders: &Orders, heard: &watch::Sender<Option<Heard>>) {
    let mut beat = interval(LOOK);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        beat.tick().await;
        match orders.go_on().await {
            Ok(progress) => drop(heard.send_replace(Some(Heard::now(progress)))),
            // The receiver detects an unresponsive client by the age of the last report.
            Err(error) => {
                tracing::debug!(error = format!("{error:#}"), "drill client did not respond");
            }
        }
    }
}

/// Fetches the client's per-second samples. Returns an empty list on failure.
pub async fn course(address: IpAddr) -> Vec<Second> {
    let to = SocketAddr::new(address, HTTP_PORT);
    match timeout(Duration::from_secs(5), ask(to, COURSE, LARGEST)).await {
        Ok(Ok(seconds)) => seconds,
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
