//! Renews a batch's lease in the ledger while the batch runs, and abandons the lease at shutdown.
//!
//! The futures here never complete. Callers race them against the work, which either finishes or
//! observes that its lease has ended.

use std::convert::Infallible;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::backoff;
use super::clock::Moment;
use super::lease::{self, Lease};
use super::metrics::OfTarget;
use domicile_ledger::{ClaimedStep, Ledger, StepId};

/// How long running work may continue after shutdown begins.
pub const GRACE: Duration = Duration::from_secs(8);
/// Range of the delay between attempts to reach the ledger.
pub const LEDGER_AGAIN: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_millis(500));

/// Returns the ID and the lease token of each step.
pub fn leases(steps: &[ClaimedStep]) -> Vec<(StepId, domicile_ledger::Lease)> {
    steps.iter().map(|step| (step.step, step.lease)).collect()
}

/// Renews the steps' leases periodically. Abandons `lease` if the ledger refuses to renew any of
/// them.
pub async fn keep(
    ledger: &Ledger,
    lease: &Lease,
    held: &[(StepId, domicile_ledger::Lease)],
    metrics: OfTarget<'_>,
) -> Infallible {
    let mut pause = lease::RENEW;
    loop {
        tokio::time::sleep(pause).await;
        let sent = Moment::now();
        match ledger.renew_leases(held, lease::LENGTH).await {
            Ok(kept) if kept.iter().all(|kept| *kept) => {
                lease.renewed(sent);
                pause = lease::RENEW;
            }
            Ok(_) => {
                // The lease of at least one step has expired, and another worker may have claimed
                // it.
                lease.give_up();
                return std::future::pending().await;
            }
            Err(error) => {
                metrics.ledger_error("renew");
                debug!(%error, "failed to renew a lease");
                pause = backoff::pick(LEDGER_AGAIN, &mut rand::rng());
            }
        }
    }
}

/// Abandons the lease [`SHUTDOWN_GRACE_PERIOD`] after `stop` is canceled.
pub async fn give_up_when_stopped(lease: &Lease, stop: &CancellationToken) -> Infallible {
    stop.cancelled().await;
    tokio::time::sleep(GRACE).await;
    lease.give_up();
    std::future::pending().await
}
