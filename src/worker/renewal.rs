//! Renews a worker's leases in the ledger while a batch runs, and abandons them at shutdown.
//!
//! The futures here never complete. Callers race them against the work, which either finishes or
//! observes that its lease has ended.

use std::convert::Infallible;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::backoff::LEDGER_RETRY_DELAY;
use super::clock::BootInstant;
use super::lease::{self, LocalLease};
use super::metrics::TargetMetrics;
use domicile_ledger::{Ledger, StepId};

/// How long running work may continue after shutdown begins.
pub const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(8);

/// Periodically renews `held_leases`, the ledger's leases on the steps of a batch. `lease` is the
/// worker's local view of all of them. It is extended after each renewal, and abandoned if the
/// ledger refuses to renew even one step.
pub async fn keep_renewing(
    ledger: &Ledger,
    lease: &LocalLease,
    held_leases: &[(StepId, domicile_ledger::Lease)],
    metrics: TargetMetrics<'_>,
) -> Infallible {
    let mut delay = lease::RENEW_INTERVAL;
    loop {
        tokio::time::sleep(delay).await;
        let sent_at = BootInstant::now();
        match ledger
            .renew_leases(held_leases, lease::LEASE_DURATION)
            .await
        {
            Ok(renewed) if renewed.iter().all(|renewed| *renewed) => {
                lease.extend(sent_at);
                delay = lease::RENEW_INTERVAL;
            }
            Ok(_) => {
                // The lease of at least one step has expired, and another worker may have claimed
                // it.
                lease.abandon();
                return std::future::pending().await;
            }
            Err(error) => {
                metrics.record_ledger_error("renew");
                debug!(%error, "failed to renew a lease");
                delay = LEDGER_RETRY_DELAY.sample(&mut rand::rng());
            }
        }
    }
}

/// Abandons the lease [`SHUTDOWN_GRACE_PERIOD`] after `stop` is canceled.
pub async fn abandon_on_shutdown(lease: &LocalLease, stop: &CancellationToken) -> Infallible {
    stop.cancelled().await;
    tokio::time::sleep(SHUTDOWN_GRACE_PERIOD).await;
    lease.abandon();
    std::future::pending().await
}
